"""A server, a router and two browsers, each in a network namespace. The network leads nowhere else.

This process is the server. Its changes to /etc and /var/lib are in memory, so all commands use their default paths.
"""

import contextlib
import ctypes
import json
import os
import pathlib
import re
import shlex
import signal
import subprocess
import sys
from collections.abc import Iterator

from harness.certificates import Authority, server_names
from harness.endpoint import Account, Endpoint
from harness.lab import is_listening
from harness.machine import CLONE_NEWNET, CLONE_NEWNS, OWN, PRIVATE, recipe, shell
from harness.node import ROOT, binary
from harness.wait import TIMEOUT_S, until

DOMAIN = "example.org"
ADMIN = Account(f"admin@{DOMAIN}", "secret")
# The first three bytes of each browser's address.
BROWSERS = {"chromium": "11.0.2", "firefox": "11.0.3"}
OWN_V6 = "2a00:1::2"
PAGE_PORT = 8000


class Network:
    """With `has_nat`, the server has only a private IPv4 address, and Firefox's network blocks UDP."""

    def __init__(self, directory: pathlib.Path, has_nat: bool) -> None:
        self.directory, self.has_nat = directory, has_nat
        self.address = PRIVATE if has_nat else OWN
        self.authority = Authority(directory / "certs")
        self.server = Endpoint(self.address, str(self.authority.path), DOMAIN)
        self.cleanup = contextlib.ExitStack()

    @classmethod
    @contextlib.contextmanager
    def open(cls, directory: pathlib.Path, has_nat: bool) -> Iterator["Network"]:
        """The network, with Althing's package files installed and nothing running."""
        if ctypes.CDLL(None).unshare(CLONE_NEWNS | CLONE_NEWNET) != 0:
            raise PermissionError("these tests need root, for network namespaces")
        network = cls(directory, has_nat)
        with network.cleanup:
            network._mount()
            network._connect()
            network._install()
            yield network

    def _mount(self) -> None:
        # An empty /run also hides the host's systemd.
        shell("mount --make-rprivate / && mount -t tmpfs none /run")
        self.cleanup.callback(shell, "umount --lazy /etc /var/lib /run")
        for folder in ("/etc", "/var/lib"):
            shell(f"mkdir -p /run/upper{folder} /run/work{folder}")
            layers = f"lowerdir={folder},upperdir=/run/upper{folder},workdir=/run/work{folder}"
            shell(f"mount -t overlay -o {layers} none {folder}")
        shell("rm -rf /etc/resolv.conf /etc/althing /var/lib/althing && touch /etc/resolv.conf")
        # Chromium looks up TURN servers with a final dot.
        pathlib.Path("/etc/hosts").write_text(f"127.0.0.1 localhost\n{OWN} {DOMAIN} {DOMAIN}.\n")

    def _connect(self) -> None:
        shell("ip netns add router && ip netns exec router sh -c 'echo 1 > /proc/sys/net/ipv4/ip_forward'")
        for host, address in {"server": self.address, **{name: f"{net}.2" for name, net in BROWSERS.items()}}.items():
            ip, gateway = "ip" if host == "server" else f"ip -n {host}", f"{address.rpartition('.')[0]}.1"
            if host != "server":
                shell(f"ip netns add {host}")
            shell(f"{ip} link add eth0 type veth peer {host} netns router")
            shell(f"ip -n router address add {gateway}/24 dev {host} && ip -n router link set {host} up")
            shell(f"{ip} address add {address}/24 dev eth0 && {ip} link set eth0 up && {ip} link set lo up")
            shell(f"{ip} route add default via {gateway}")
        shell(f"ip address add {OWN_V6}/64 dev eth0 nodad")
        # Only the web port and the ports in the manual are open, and the browsers cannot reach each other.
        both, udp = re.findall(r"allow ([\d:]+)", recipe("calls.md", "ufw allow 3478"))
        rules = f"""
            table ip router {{
                chain incoming {{
                    type nat hook prerouting priority dstnat
                    iifname != "server" ip daddr {OWN} dnat to {self.address}
                }}
                chain outgoing {{
                    type nat hook postrouting priority srcnat
                    ip saddr {PRIVATE} snat to {OWN}
                }}
                chain firewall {{
                    type filter hook forward priority filter; policy drop
                    {'iifname "firefox" ip protocol udp reject' if self.has_nat else ""}
                    iifname "server" accept
                    oifname "server" tcp dport {{ 443, {both} }} accept
                    oifname "server" udp dport {{ {both}, {udp.replace(":", "-")} }} accept
                }}
            }}
            """
        subprocess.run(["ip", "netns", "exec", "router", "nft", "-f", "-"], input=rules, text=True, check=True)

    def _install(self) -> None:
        shell("id althing >/dev/null 2>&1 || useradd --system --user-group althing")
        shell("install -d -m 2750 -g althing /etc/althing && install -d -m 700 -o althing -g althing /var/lib/althing")
        self.authority.issue(server_names(DOMAIN))
        shell(f"install -m 640 -g althing -t /etc/althing {self.authority.directory}/server.*")

    def althing(self, *words: str, code: int = 0) -> str:
        """Runs a command that may read a password, and returns all its output."""
        done = subprocess.run(
            [binary(), *words], input=ADMIN.password, text=True, capture_output=True, timeout=2 * TIMEOUT_S
        )
        print(done.stdout + done.stderr)
        assert done.returncode == code, words
        return done.stdout + done.stderr

    def init(self, *words: str, code: int = 0) -> str:
        files = ["--certificate", "/etc/althing/server.pem", "--key", "/etc/althing/server.key"]
        return self.althing("init", DOMAIN, "--password-stdin", *files, *words, code=code)

    def _spawn(self, name: str, *words: str, user: str | None = None) -> None:
        log = self.directory / f"{name}.log"
        with open(log, "ab") as out:
            process = subprocess.Popen(
                words,
                stdin=subprocess.DEVNULL,
                stdout=out,
                stderr=out,
                user=user,
                group=user,
                extra_groups=[],
                env=os.environ | {"HOME": str(self.directory)},
                start_new_session=True,
            )

        @self.cleanup.callback
        def end() -> None:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()
            print(f"the end of the log of {name}:\n{log.read_text(errors='replace')[-2000:]}")

    def start_althing(self) -> None:
        self._spawn("althing", binary(), "run")
        until(Endpoint("127.0.0.1").is_ready, "Althing serves")

    def start_coturn(self) -> None:
        """Runs the command of Debian's service, as its user."""
        unit = dict(re.findall(r"(\w+)=(.*)", pathlib.Path("/lib/systemd/system/coturn.service").read_text()))
        self._spawn("coturn", *shlex.split(unit["ExecStart"]), user=unit["User"])
        until(lambda: is_listening(self.address, 3478), "coturn listens")

    def start_browser(self, name: str, query: str) -> None:
        """Opens call.html, from a web server on the browser's own host."""
        inside, profile = ["ip", "netns", "exec", name], self.directory / name
        profile.mkdir()
        serve = ["-u", "-m", "http.server", "-b", "127.0.0.1", "-d", f"{ROOT}/tests/interop/calls", str(PAGE_PORT)]
        self._spawn(f"{name}-page", *inside, sys.executable, *serve)
        until(lambda: "Serving" in (self.directory / f"{name}-page.log").read_text(), "the page is served")
        command = self._chromium(profile) if name == "chromium" else self._firefox(profile)
        self._spawn(name, *inside, *command, f"http://127.0.0.1:{PAGE_PORT}/call.html?{query}")

    def _chromium(self, profile: pathlib.Path) -> list[str]:
        options = "headless no-sandbox disable-gpu no-first-run disable-background-networking disable-component-update"
        options += " use-fake-device-for-media-stream use-fake-ui-for-media-stream ignore-certificate-errors"
        # Without this, a headless Chromium may exit when the page has loaded.
        options += " remote-debugging-port=0"
        return ["chromium", f"--user-data-dir={profile}", *(f"--{option}" for option in options.split())]

    def _firefox(self, profile: pathlib.Path) -> list[str]:
        policies = pathlib.Path("/etc/firefox/policies/policies.json")
        policies.parent.mkdir(parents=True, exist_ok=True)
        policies.write_text(json.dumps({"policies": {"Certificates": {"Install": [str(self.authority.path)]}}}))
        settings = ("media.navigator.streams.fake", "media.navigator.permission.disabled")
        (profile / "user.js").write_text("".join(f'user_pref("{name}", true);\n' for name in settings))
        return ["firefox-esr", "--headless", "--no-remote", "--profile", str(profile)]
