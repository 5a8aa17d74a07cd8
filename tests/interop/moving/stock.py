"""Althing replaces Debian's ejabberd and Prosody with their stock configurations (docs/operators/moving.md)."""

import contextlib
import pathlib
import shutil
import ssl
import subprocess
from collections.abc import Iterator

from harness.bosh import BoshClient
from harness.certificates import Authority
from harness.client import Client, Stream
from harness.endpoint import Account, Endpoint
from harness.lab import START_S, is_answering
from harness.node import Node
from harness.wait import until
from old_servers import COMMAND_S, OldLab

ALICE, BOB = Account("alice@localhost", "alice's secret"), Account("bob@localhost", "bob's secret")
ROSTER = "<query xmlns='jabber:iq:roster'>{}</query>"
CONFIGS = {"ejabberd": "/etc/ejabberd/ejabberd.yml", "prosody": "/etc/prosody/prosody.cfg.lua"}


class Pinning(Endpoint):
    """Clients that trust one certificate, whatever its name: Debian's for ejabberd is not for the domain."""

    def tls_context(self) -> ssl.SSLContext:
        context = super().tls_context()
        context.check_hostname = False
        return context


class WebSocket(Client):
    """Declares the namespace in each frame (RFC 7395 §3.3.3)."""

    def send(self, *elements: str) -> None:
        super().send(*(element.replace("<iq ", "<iq xmlns='jabber:client' ", 1) for element in elements))


class StockLab(OldLab):
    @contextlib.contextmanager
    def fresh(self, old: str) -> Iterator[None]:
        """Covers the package's directories with a copy of its configuration and no data, in this mount namespace."""
        self._run("cp", "-a", f"/etc/{old}", "etc")
        covers = {f"/etc/{old}": self.directory / "etc"}
        for parent in ("/var/lib", "/var/log", "/run"):
            pathlib.Path(parent, old).mkdir(exist_ok=True)
            covers[f"{parent}/{old}"] = self._folder(parent.rpartition("/")[2], old)
        with contextlib.ExitStack() as mounts:
            for place, cover in covers.items():
                self._run("mount", "--bind", str(cover), place)
                mounts.callback(self._run, "umount", "--lazy", place)
            yield

    def start(self, old: str) -> Endpoint:
        """Starts the server with two accounts, and returns the settings of its clients."""
        if old == "ejabberd":
            self._spawn(old, ["/usr/sbin/ejabberdctl", "foreground-quiet"], old, HOME="/var/lib/ejabberd")
            clients: Endpoint = Pinning("127.0.0.1", "/etc/ejabberd/ejabberd.pem", web_tls=5443)
        else:
            # The package has no certificate, and refuses logins until the operator supplies one.
            authority = Authority(self.directory / "ca")
            authority.issue(["localhost"])
            for source, name in (("server.pem", "localhost.crt"), ("server.key", "localhost.key")):
                shutil.copy(authority.directory / source, f"/etc/prosody/certs/{name}")
            self._spawn(old, ["prosody", "-F"], old)
            clients = Endpoint("127.0.0.1", str(authority.path))
        until(lambda: is_answering("127.0.0.1"), f"{old} serves", START_S)
        for account in (ALICE, BOB):
            self._run(f"{old}ctl", "register", account.user, account.domain, account.password)
        return clients


def connections(old: str, clients: Endpoint) -> Iterator[Stream]:
    """A stream on each of the ways that the stock configuration offers."""
    yield Client(clients, "starttls")
    if old == "ejabberd":
        yield Client(clients, "tls")
        yield WebSocket(clients, "websocket", path="/ws")
        yield BoshClient([clients], path="/bosh")


def check_clients(old: str, clients: Endpoint) -> None:
    for stream in connections(old, clients):
        roster = stream.open().log_in(ALICE, "SCRAM-SHA-1").ask("get", ROSTER.format(""))
        assert [item.get("name") for item in roster.iterfind(".//{*}item")] == ["Bob"]
    stranger = Client(clients, "starttls").open()
    # ejabberd ends the stream.
    with contextlib.suppress(ConnectionError):
        assert stranger.register(Account("eve@localhost", "eve's secret")) != "result"


def replace(old: str) -> None:
    with StockLab.open("certs") as servers, servers.fresh(old):
        clients = servers.start(old)
        alice = Client(clients, "starttls").open().log_in(ALICE)
        alice.ask("set", ROSTER.format(f"<item jid='{BOB.jid}' name='Bob'/>"))
        alice.chat(BOB.jid, "before the move")
        alice.sync()
        check_clients(old, clients)

        node = Node(servers.directory / "new", address="127.0.0.1")
        node.config_file.unlink()
        # Like the service's user, this one cannot read the old server's key.
        (node.directory / "data").mkdir()
        shutil.chown(node.directory / "data", "nobody", "nogroup")
        printed = node.run("init", "--from", CONFIGS[old], "--data-dir", node.directory / "data")
        commands = [line.split() for line in printed.partition("\n1. ")[2].splitlines() if line.startswith("     ")]
        for words in commands:
            if words[0] == "systemctl" and words[-1] == old:
                stop = ["ejabberdctl", "stop"] if old == "ejabberd" else ["kill", str(servers.processes[old].pid)]
                subprocess.run(stop, check=True, timeout=COMMAND_S)
                servers.processes[old].wait(COMMAND_S)
            elif words[0] == "ejabberdctl":
                subprocess.run(words, check=True, timeout=COMMAND_S)
            elif words[:2] == ["althing", "import"]:
                node.run(*words[1:3])
        with node:
            check_clients(old, clients)
            bob = Client(clients, "starttls").open().log_in(BOB)
            bob.send("<presence/>")
            assert bob.wait_for("{*}body").findtext("{*}body") == "before the move"
        print(f"ok: Debian's {old} is replaced", flush=True)
