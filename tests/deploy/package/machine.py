"""An empty Debian machine with systemd, in a network of its own that has a DNS server and a certificate authority."""

import contextlib
import json
import os
import pathlib
import pty
import shutil
import signal
import subprocess
import sys
import tempfile
import termios
import time
from collections.abc import Callable, Iterator

from harness.certificates import Authority
from harness.node import ROOT

WAIT_S = 240
POLL_S = 0.1
# RFC 5737. The network leads nowhere else.
OUTSIDE, ADDRESS = "198.51.100.1", "198.51.100.2"
ACME_DIRECTORY = "https://authority.test:14000/dir"
# Program -> Debian package.
PROGRAMS = {
    "debootstrap": "debootstrap",
    "systemd-nspawn": "systemd-container",
    "pebble": "pebble",
    "dnsmasq": "dnsmasq-base",
    "ip": "iproute2",
    "curl": "curl",
    "openssl": "openssl",
    "lintian": "lintian",
    "profanity": "profanity",
    "tmux": "tmux",
}
# The machine has no mirror, so what is installed later waits in apt's cache.
DOWNLOADS = ("ufw", "ca-certificates", "man-db", "coturn")
INSIDE = "ALTHING_PACKAGE_INSIDE"
SUITE = os.environ.get("ALTHING_DEBIAN", "bookworm")
DEBIAN = pathlib.Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve() / f"debian-{SUITE}"


def run(*words: object) -> str:
    """Runs a program outside the machine, and returns its output."""
    done = subprocess.run(list(map(str, words)), stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    assert done.returncode == 0, f"{words}: exit code {done.returncode}\n{done.stdout}"
    return done.stdout


def until(what: str, is_reached: Callable[[], object]) -> None:
    deadline = time.monotonic() + WAIT_S
    while not is_reached():
        assert time.monotonic() < deadline, f"not within {WAIT_S} s: {what}"
        time.sleep(POLL_S)


def prepare(programs: dict[str, str] = PROGRAMS) -> None:
    """Installs the missing tools, and makes the Debian root once."""
    if missing := [package for program, package in programs.items() if shutil.which(program) is None]:
        print("installing", *missing, flush=True)
        run("apt-get", "update")
        run("env", "DEBIAN_FRONTEND=noninteractive", "apt-get", "install", "-y", "--no-install-recommends", *missing)
    if not DEBIAN.exists():
        print(f"making {DEBIAN}; this takes a few minutes, once", flush=True)
        part = DEBIAN.with_suffix(".part")
        run("rm", "-rf", "--one-file-system", part)
        part.mkdir(parents=True)
        run("unshare", "--mount", "debootstrap", "--variant=minbase", "--include=systemd-sysv,dbus", SUITE, part)
        run("chroot", part, "apt-get", "update")
        part.rename(DEBIAN)
    run("chroot", DEBIAN, "apt-get", "install", "-y", "--download-only", *DOWNLOADS)


def enter_namespaces() -> None:
    """Runs this program again with its own network, mounts, processes and control group, and exits with its code."""
    if INSIDE in os.environ:
        return
    mounts = subprocess.run(["findmnt", "-nt", "cgroup2", "-o", "TARGET"], capture_output=True, text=True).stdout
    if os.geteuid() != 0 or not mounts:
        print("SKIPPED: a machine with systemd needs root and control groups of version 2")
        sys.exit(0)
    prepare()
    group = pathlib.Path(mounts.split()[0], f"althing-package-{os.getpid()}")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    group.mkdir()
    try:
        unshare = ["unshare", "--net", "--pid", "--cgroup", "--mount-proc", "--kill-child"]
        join = ["sh", "-c", 'echo $$ > "$0" && exec "$@"', str(group / "cgroup.procs")]
        code = subprocess.run([*join, *unshare, sys.executable, *sys.argv], env={**os.environ, INSIDE: "1"}).returncode
    finally:
        until("the machine ends", lambda: "populated 0" in (group / "cgroup.events").read_text())
        for folder, _, _ in os.walk(group, topdown=False):
            os.rmdir(folder)
    sys.exit(code)


class Machine:
    """The machine and its network. Its changes are in memory."""

    def __init__(self, directory: pathlib.Path) -> None:
        self.directory = directory
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.authority = directory / "authority.pem"
        self.pid = 0

    @classmethod
    @contextlib.contextmanager
    def open(cls) -> Iterator["Machine"]:
        with tempfile.TemporaryDirectory(prefix="althing-package-") as directory:
            machine = cls(pathlib.Path(directory))
            try:
                machine._start_network()
                machine._start_authority()
                machine._boot()
                yield machine
            except BaseException:
                if machine.pid:
                    print(machine.attempt("journalctl --no-pager -n 40 -u althing")[1])
                raise
            finally:
                # The machine itself ends with this process, the first of its namespace.
                for process in machine.processes.values():
                    process.kill()

    def _spawn(self, name: str, *words: object, **variables: str) -> None:
        with open(self.directory / f"{name}.log", "ab") as log:
            self.processes[name] = subprocess.Popen(
                list(map(str, words)), stdin=subprocess.DEVNULL, stdout=log, stderr=log, env={**os.environ, **variables}
            )

    def _start_network(self) -> None:
        run("mount", "-t", "tmpfs", "none", "/run")
        run("mount", "-t", "cgroup2", "none", "/sys/fs/cgroup")
        for command in (
            "link set lo up",
            "netns add machine",
            "link add outside type veth peer eth0 netns machine",
            f"address add {OUTSIDE}/24 dev outside",
            "link set outside up",
            f"-n machine address add {ADDRESS}/24 dev eth0",
            "-n machine link set eth0 up",
            "-n machine link set lo up",
        ):
            run("ip", *command.split())
        (self.directory / "resolv.conf").write_text(f"nameserver {OUTSIDE}\n")
        resolver = pathlib.Path("/etc/resolv.conf").resolve()
        # It may be a link into /run, which is empty now.
        if not resolver.exists():
            resolver.parent.mkdir(parents=True, exist_ok=True)
            resolver.touch()
        run("mount", "--bind", self.directory / "resolv.conf", resolver)
        self.serve_dns([])

    def serve_dns(self, records: list[str]) -> None:
        """Serves these options of dnsmasq, and the name of the authority."""
        if former := self.processes.get("dns"):
            former.terminate()
            former.wait()
        options = ["no-resolv", "no-hosts", "local=/#/", f"listen-address={OUTSIDE}", "bind-interfaces", "pid-file="]
        options += [f"host-record=authority.test,{OUTSIDE}", "conf-file=/dev/null", *records]
        self._spawn("dns", "dnsmasq", "--keep-in-foreground", *(f"--{option}" for option in options))
        lookup = ["getent", "hosts", "authority.test"]
        until("DNS answers", lambda: subprocess.run(lookup, capture_output=True).returncode == 0)

    def _start_authority(self) -> None:
        """Pebble validates on port 80, as a public authority does."""
        ca = Authority(self.directory, "root")
        ca.issue(["authority.test"], "own")
        own, key, root = self.directory / "own.pem", self.directory / "own.key", ca.path
        ports = {"listenAddress": f"{OUTSIDE}:14000", "managementListenAddress": f"{OUTSIDE}:15000", "httpPort": 80}
        config = self.directory / "pebble.json"
        config.write_text(json.dumps({"pebble": {**ports, "certificate": str(own), "privateKey": str(key)}}))
        self._spawn("pebble", "pebble", "-config", config, "-dnsserver", f"{OUTSIDE}:53", PEBBLE_VA_NOSLEEP="1")
        fetch = [
            "curl",
            "-sf",
            "--cacert",
            str(root),
            "-o",
            str(self.authority),
            "https://authority.test:15000/roots/0",
        ]
        until("the authority answers", lambda: subprocess.run(fetch).returncode == 0)
        # The clients outside trust only this authority.
        trusted = self.directory / "trusted"
        trusted.mkdir()
        shutil.copy(self.authority, trusted / "ca-certificates.crt")
        run("openssl", "rehash", trusted)
        run("mount", "--bind", trusted, "/etc/ssl/certs")

    def _boot(self) -> None:
        options = [
            "--boot",
            "--volatile=overlay",
            "--register=no",
            "--keep-unit",
            "--link-journal=no",
            "--timezone=off",
        ]
        options += ["--resolv-conf=copy-host", "--network-namespace-path=/run/netns/machine", "--machine=debian"]
        self._spawn("machine", "systemd-nspawn", "--directory", DEBIAN, *options, SYSTEMD_NSPAWN_LOCK="0")
        parent = self.processes["machine"]

        def has_booted() -> bool:
            assert parent.poll() is None, (self.directory / "machine.log").read_text()
            for child in subprocess.run(
                ["pgrep", "-xP", str(parent.pid), "systemd"], capture_output=True
            ).stdout.split():
                self.pid = int(child)
            return bool(self.pid) and self.attempt("systemctl is-active multi-user.target")[0] == 0

        until("the machine boots", has_booted)
        # The authority of this network is to the machine what Let's Encrypt is to a real one.
        self.put("usr/local/share/ca-certificates/pebble.crt", self.authority.read_bytes())
        self.put("usr/local/share/ca-certificates/directory.crt", (self.directory / "root.pem").read_bytes())
        variable = f"[Service]\nEnvironment=ALTHING__ACME__DIRECTORY={ACME_DIRECTORY}\n"
        self.put("etc/systemd/system/althing.service.d/authority.conf", variable.encode())

    def put(self, path: str, content: bytes) -> None:
        """Writes a file of the machine."""
        file = pathlib.Path(f"/proc/{self.pid}/root", path)
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_bytes(content)

    def attempt(self, command: str, answers: dict[str, str] | None = None) -> tuple[int, str]:
        """Types a command as root in /srv, and answers its prompts. Returns the exit code and the output."""
        variables = {
            "PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin",
            "TERM": "dumb",
            "LANG": "C.UTF-8",
            "PAGER": "cat",
            "ALTHING__ACME__DIRECTORY": ACME_DIRECTORY,
        }
        enter = ["nsenter", "--all", "--target", str(self.pid), "sh", "-c", f"cd /srv && {command}"]
        child, terminal = pty.fork()
        if child == 0:
            os.execvpe("timeout", ["timeout", "--foreground", str(WAIT_S), *enter], variables)
        shown = b""
        # Linux reports the end of a terminal as an error.
        with contextlib.suppress(OSError):
            while part := os.read(terminal, 65536):
                shown += part
                for prompt, answer in (answers or {}).items():
                    if shown.rstrip(b" ").endswith(prompt.encode()):
                        if prompt.endswith(":"):
                            until("a password is hidden", lambda: not termios.tcgetattr(terminal)[3] & termios.ECHO)
                        os.write(terminal, f"{answer}\n".encode())
        code = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
        os.close(terminal)
        return code, shown.decode(errors="replace").replace("\r\n", "\n")

    def do(self, command: str, answers: dict[str, str] | None = None) -> str:
        """As `attempt`, for a command that has to succeed."""
        code, shown = self.attempt(command, answers)
        assert code == 0, f"{command}: exit code {code}\n{shown}"
        return shown
