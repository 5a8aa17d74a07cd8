"""Three database hosts under Patroni, configured as the manual says, and one etcd."""

import contextlib
import json
import os
import pathlib
import signal
import subprocess
import urllib.request
from collections.abc import Iterator

from harness.machine import recipe
from harness.node import free_address
from harness.postgres import LAUNCHER, PORT
from harness.wait import TIMEOUT_S, until

API_PORT, ETCD_PORT, ETCD_PEER_PORT = 8008, 2379, 2380
# The leader lock lasts 30 s, and each step of a recovery takes a cycle of 10 s.
RECOVERY_TIMEOUT_S = 120 + TIMEOUT_S
# All processes of a host end together, and with the test. PostgreSQL refuses to run under the user id of root.
AS_HOST = (
    "setpriv --pdeathsig KILL unshare --map-user 65534 --map-group 65534 --ipc --pid --mount-proc --kill-child".split()
)


def postgres_programs() -> str:
    return subprocess.check_output([LAUNCHER, "programs"], text=True).strip()


def signal_tree(pid: int, sign: signal.Signals) -> None:
    """Signals a process, and then its descendants."""
    with contextlib.suppress(ProcessLookupError):
        os.kill(pid, sign)
    for child in subprocess.run(["pgrep", "-P", str(pid)], capture_output=True).stdout.split():
        signal_tree(int(child), sign)


class Host:
    """A command and its descendants, which fail together like a machine."""

    process: subprocess.Popen[bytes]

    def __init__(self, directory: pathlib.Path) -> None:
        directory.mkdir()
        self.directory, self.name, self.address = directory, directory.name, free_address()
        self.command: list[str] = []

    def start(self) -> None:
        # Without the caller's other variables, which could name a real cluster.
        environment = {"PATH": os.environ["PATH"], "HOME": str(self.directory)}
        with open(self.directory / "log", "ab") as log:
            command = [*AS_HOST, *self.command]
            self.process = subprocess.Popen(command, cwd=self.directory, env=environment, stdout=log, stderr=log)

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    @contextlib.contextmanager
    def killed(self) -> Iterator[None]:
        self.kill()
        try:
            yield
        finally:
            self.start()

    @contextlib.contextmanager
    def frozen(self) -> Iterator[None]:
        """The kernel keeps accepting connections and data, so only timeouts reveal this failure."""
        signal_tree(self.process.pid, signal.SIGSTOP)
        try:
            yield
        finally:
            signal_tree(self.process.pid, signal.SIGCONT)


class Etcd(Host):
    def __init__(self, directory: pathlib.Path) -> None:
        super().__init__(directory)
        clients, peers = (f"http://{self.address}:{port}" for port in (ETCD_PORT, ETCD_PEER_PORT))
        self.command = [
            *("etcd", "--listen-client-urls", clients, "--advertise-client-urls", clients),
            *("--listen-peer-urls", peers, "--initial-advertise-peer-urls", peers),
            f"--initial-cluster=default={peers}",
        ]


class Member(Host):
    def __init__(self, directory: pathlib.Path, etcd: Etcd) -> None:
        super().__init__(directory)
        listen = lambda port: dict.fromkeys(("listen", "connect_address"), f"{self.address}:{port}")
        site = {
            "scope": "chat",
            "name": self.name,
            "etcd3": {"host": f"{etcd.address}:{ETCD_PORT}"},
            "restapi": listen(API_PORT),
            # A frozen host must not reset the real machine.
            "watchdog": {"mode": "off"},
            "bootstrap": {"initdb": ["no-sync"]},
            "postgresql": {
                **listen(PORT),
                "bin_dir": postgres_programs(),
                "data_dir": str(directory / "data"),
                "authentication": {"superuser": {"username": "postgres"}, "replication": {"username": "replicator"}},
                "pg_hba": ["host all,replication all 127.0.0.0/8 trust"],
                "basebackup": ["no-sync", {"checkpoint": "fast"}],
                # A killed host leaves no files outside of its folder.
                "parameters": {"unix_socket_directories": "", "dynamic_shared_memory_type": "mmap"},
            },
        }
        # Patroni merges the files of a folder, so the recipe is used verbatim.
        (directory / "site.yml").write_text(json.dumps(site))
        (directory / "manual.yml").write_text(recipe("postgresql.md", "bootstrap:"))
        self.command = ["patroni", str(directory)]

    def request(self, path: str, body: dict[str, str] | None = None, timeout_s: float = 2) -> None:
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        data = json.dumps(body).encode() if body else None
        opener.open(f"http://{self.address}:{API_PORT}/{path}", data, timeout_s).close()

    def has_role(self, role: str) -> bool:
        """`role` is the name of one of Patroni's health checks."""
        try:
            self.request(role)
        except OSError:
            return False
        return True

    def sql(self, statements: str) -> str:
        url = f"postgresql://postgres@{self.address}:{PORT}/postgres"
        command = [f"{postgres_programs()}/psql", "-XAtq", "--set=ON_ERROR_STOP=1", url]
        return subprocess.check_output(command, input=statements, text=True, env={}, timeout=TIMEOUT_S).strip()

    @contextlib.contextmanager
    def read_only(self) -> Iterator[None]:
        self.sql("ALTER SYSTEM SET default_transaction_read_only = on; SELECT pg_reload_conf()")
        try:
            yield
        finally:
            self.sql("ALTER SYSTEM RESET default_transaction_read_only; SELECT pg_reload_conf()")


class Patroni:
    def __init__(self, directory: pathlib.Path) -> None:
        self.etcd = Etcd(directory / "etcd")
        self.members = [Member(directory / f"db-{number}", self.etcd) for number in (1, 2, 3)]
        self.url = f"postgresql://althing@{','.join(member.address for member in self.members)}/althing"

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        with contextlib.ExitStack() as stack:
            for host in (self.etcd, *self.members):
                host.start()
                stack.callback(host.kill)
            self.until_healthy().sql("CREATE USER althing; CREATE DATABASE althing OWNER althing")
            yield

    def until_primary(self, other_than: Member | None = None) -> Member:
        candidates = [member for member in self.members if member is not other_than]
        return until(lambda: [it for it in candidates if it.has_role("primary")], "a primary", RECOVERY_TIMEOUT_S)[0]

    def until_healthy(self) -> Member:
        """Waits until both standbys are synchronous, and returns the primary."""
        until(lambda: sum(it.has_role("quorum") for it in self.members) == 2, "two standbys", RECOVERY_TIMEOUT_S)
        primary = self.until_primary()
        count = "SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'quorum'"
        until(lambda: primary.sql(count) == "2", "both standbys are streaming", RECOVERY_TIMEOUT_S)
        return primary
