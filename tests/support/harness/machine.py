"""A machine without a network, on which a node and other programs run with the configurations in the manual."""

import ctypes
import json
import pathlib
import re
import socket
import subprocess
import textwrap
import time

from .node import ROOT, Node
from .wait import TIMEOUT_S

# The check warns about the addresses for documentation, since they are not public. These exist only in the namespace.
OWN, OTHER, SILENT = "11.0.0.2", "11.0.0.3", "11.0.1.1"
PRIVATE = "192.168.1.5"
NAME_SERVER = "127.0.0.53"
RECORDS = [
    f"host-record=example.org,{OWN}",
    "cname=conference.example.org,example.org",
    "cname=pubsub.example.org,example.org",
]
CLONE_NEWNS, CLONE_NEWNET = 0x20000, 0x40000000


def shell(command: str) -> None:
    subprocess.run(command, shell=True, check=True, timeout=TIMEOUT_S)


def recipe(page: str, first_line: str) -> str:
    """The block of code in a page of the manual that begins with this line."""
    text = (ROOT / "docs/operators" / page).read_text()
    found = re.search(rf"^( {{4,}}){re.escape(first_line)}\n(\1.*\n)*", text, re.MULTILINE)
    assert found, f"{page} has no block that begins with {first_line}"
    return textwrap.dedent(found[0])


def nginx_arguments(directory: pathlib.Path, site: str) -> list[str]:
    """Writes a configuration with `site` as its `http` block. Returns the arguments that run it in the foreground."""
    kinds = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
    (directory / "nginx.conf").write_text(
        f"""
        daemon off; master_process off; user root; pid {directory}/nginx.pid; events {{}}
        http {{
            access_log off; {" ".join(f"{kind}_temp_path {directory}/{kind};" for kind in kinds)}
            {site}
        }}
        """
    )
    return ["-e", "stderr", "-c", str(directory / "nginx.conf")]


def isolate(directory: pathlib.Path) -> pathlib.Path:
    """Moves this process into new namespaces. Returns the file that is their /etc/hosts."""
    if ctypes.CDLL(None).unshare(CLONE_NEWNS | CLONE_NEWNET) != 0:
        raise PermissionError("these tests need root, for a network namespace")
    (directory / "resolv.conf").write_text(f"nameserver {NAME_SERVER}\n")
    (directory / "hosts").touch()
    shell("mount --make-rprivate / && ip link set lo up")
    shell(f"mount --bind {directory}/resolv.conf /etc/resolv.conf && mount --bind {directory}/hosts /etc/hosts")
    # Packets for SILENT leave by a cable that leads nowhere.
    shell("ip link add near type veth peer name far && ip link set near up && ip link set far up")
    shell(f"ip address add {OWN}/16 dev near && ip address add {OTHER}/32 dev near")
    shell(f"ip address add {PRIVATE}/32 dev near && ip neighbour add {SILENT} lladdr 02:00:00:00:00:01 dev near")
    return directory / "hosts"


class Machine:
    """A node, and the programs around it."""

    def __init__(self, directory: pathlib.Path, hosts: pathlib.Path, domain: str = "example.org") -> None:
        self.directory, self.hosts = directory, hosts
        self.programs: dict[str, subprocess.Popen[bytes]] = {}
        hosts.write_text("127.0.0.1 localhost\n")
        self.node = Node(directory, domain=domain, address="127.0.0.1")
        self.file = self.node.config_file

    def start(self, listen: str = 'web_tls = ["[::]:443"]', more: str = "federation.enabled = true") -> None:
        """Starts the node with further keys of `[listen]`, and further keys before that section."""
        self.node.end()
        self.file.write_text(
            f"""
            xmpp.domains = ["{self.node.domain}"]
            node.data_dir = "data"
            limits.connections = 100
            tls = {{ certificate = "certs/server.pem", key = "certs/server.key" }}
            {more}
            [listen]
            http = "127.0.0.1:5280"
            {listen}
            """
        )
        self.node.start()

    def spawn(self, name: str, address: tuple[str, int], *arguments: str) -> None:
        """Starts a program instead of an earlier one with this name, and waits for its TCP port."""
        self.end(name)
        with open(self.directory / f"{name}.log", "ab") as log:
            self.programs[name] = subprocess.Popen([name, *arguments], stdout=log, stderr=log)
        deadline = time.monotonic() + TIMEOUT_S
        while True:
            with socket.socket() as probe:
                if probe.connect_ex(address) == 0:
                    return
            is_alive = self.programs[name].poll() is None
            assert is_alive and time.monotonic() < deadline, (self.directory / f"{name}.log").read_text()
            time.sleep(0.05)

    def end(self, name: str) -> None:
        if program := self.programs.pop(name, None):
            program.terminate()
            program.wait(TIMEOUT_S)

    def close(self) -> None:
        """Ends the node and all programs."""
        self.node.end()
        for name in list(self.programs):
            self.end(name)
        print(self.node.log[-3000:])

    def localize(self, config: str) -> str:
        """A configuration from the manual, with the certificate and domain of this machine."""
        config = config.replace("/etc/ssl/example.org", f"{self.directory}/certs/server")
        return config.replace("example.org", self.node.domain)

    def dns(self, *records: str) -> None:
        """Serves these lines of dnsmasq as all that exists."""
        options = ["keep-in-foreground", "conf-file=/dev/null", "pid-file=", "no-resolv", "no-hosts", "local=/#/"]
        options += ["bind-interfaces", f"listen-address={NAME_SERVER}", *records]
        self.spawn("dnsmasq", (NAME_SERVER, 53), *(f"--{option}" for option in options))

    def nginx(self, site: str) -> None:
        """Runs nginx with this content of its `http` block."""
        self.spawn("nginx", (OWN, 443), *nginx_arguments(self.directory, self.localize(site)))

    def coturn(self, settings: str, address: str = OWN) -> None:
        """Runs coturn with Debian's defaults and these settings."""
        file = self.directory / "turnserver.conf"
        file.write_text(f"{pathlib.Path('/etc/turnserver.conf').read_text()}\n{settings}\nlistening-ip={address}\n")
        database = f"--userdb={self.directory}/turndb"
        self.spawn("turnserver", (address, 3478), "-c", str(file), "--pidfile=", "--log-file=stdout", database)

    def run(self, *words: str, code: int = 0) -> str:
        """Runs a command, and returns all its output with single spaces."""
        done = self.node.execute(*words, code=code)
        print(done.stdout + done.stderr)
        return " ".join((done.stdout + done.stderr).split())

    def check(self, *words: str, code: int = 0) -> str:
        """Runs `althing check`, and trusts the authority of the node."""
        return self.run("check", *words, "--ca", self.node.authority, code=code)

    def verdicts(self) -> dict[str, set[str]]:
        """The verdicts of each part of the whole check, which has to pass."""
        verdicts: dict[str, set[str]] = {}
        for line in json.loads(self.check("--json"))["checks"]:
            verdicts.setdefault(line["part"], set()).add(line["verdict"])
        return verdicts
