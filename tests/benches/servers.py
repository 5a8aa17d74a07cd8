"""Starts the servers of a benchmark, and measures their processor time. Clients need no TLS and meet no rate limits."""

import contextlib
import dataclasses
import itertools
import os
import pathlib
import signal
import subprocess
import time
from collections.abc import Callable, Iterator

from lab import POLL_S, START_S, Lab, Place, Server, get, is_answering
from node import binary

# A file of each Debian package that the lab itself does not need.
DATABASE_PACKAGES = {
    "postgresql": "usr/lib/postgresql/*/bin/initdb",
    "erlang-p1-pgsql": "usr/lib/erlang/lib/p1_pgsql-*",
}
DATABASE_ADDRESS = "127.0.0.1"
DATABASE_USER = "bench"
_addresses = (f"127.0.1.{number}" for number in itertools.count(1))


def cpu_s(processes: list[subprocess.Popen[bytes]]) -> float:
    """The user and system time of these processes and of all their descendants, also the ended ones (proc(5))."""
    stats: dict[int, list[str]] = {}
    # The time of a process moves to its parent when it ends. If that happens meanwhile, all are read again.
    while (ids := {int(name) for name in os.listdir("/proc") if name.isdigit()}) != set(stats):
        stats = {}
        for pid in ids:
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                stats[pid] = pathlib.Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()

    def ticks(pid: int) -> int:
        children = [child for child, fields in stats.items() if int(fields[1]) == pid]
        return sum(map(int, stats[pid][11:15])) + sum(map(ticks, children))

    return sum(ticks(process.pid) for process in processes) / os.sysconf("SC_CLK_TCK")


def metric(server: Server, series: str) -> float:
    """The sum of a series over the nodes of Althing."""
    lines = [line for place in server.places for line in (get(place.address, "/metrics") or "").splitlines()]
    values = [float(line.split()[-1]) for line in lines if line.startswith(series + " ")]
    assert values, f"no node has the metric {series}"
    return sum(values)


def postgres_program(name: str) -> str:
    """A program of the newest installed PostgreSQL."""
    return str(max(pathlib.Path("/usr/lib/postgresql").glob(f"*/bin/{name}"), key=lambda path: float(path.parts[4])))


@dataclasses.dataclass(frozen=True)
class Database:
    """A database in the PostgreSQL of the lab."""

    name: str
    process: subprocess.Popen[bytes]

    @property
    def url(self) -> str:
        return f"postgresql://{DATABASE_USER}@{DATABASE_ADDRESS}:5432/{self.name}?sslmode=disable"

    def sql(self, statements: str) -> str:
        """Runs the statements one by one, and returns their rows."""
        command = [postgres_program("psql"), "-XAtq", "--set=ON_ERROR_STOP=1", self.url]
        done = subprocess.run(command, input=statements, capture_output=True, text=True, env={})
        if done.returncode != 0:
            raise RuntimeError(f"the database {self.name} has refused a statement: {done.stderr}")
        return done.stdout.strip()

    def create_another(self, name: str) -> "Database":
        self.sql(f"CREATE DATABASE {name}")
        return Database(name, self.process)

    def vacuum(self) -> None:
        """Does the work that PostgreSQL would do some minutes later."""
        tables = self.sql("SELECT string_agg(relname, ', ') FROM pg_stat_user_tables")
        self.sql(f"VACUUM {tables}; CHECKPOINT")


class BenchLab(Lab):
    """Each method returns when its server serves. Several can run side by side."""

    def _until(self, is_serving: Callable[[], object], processes: list[subprocess.Popen[bytes]]) -> None:
        deadline = time.monotonic() + START_S
        while not is_serving():
            if any(process.poll() is not None for process in processes) or time.monotonic() > deadline:
                raise RuntimeError(f"a server does not serve\n{self.log_ends()}")
            time.sleep(POLL_S)

    @contextlib.contextmanager
    def start_postgres(self) -> Iterator[Database]:
        """PostgreSQL with its defaults, so each commit is flushed. Only `Database.vacuum` vacuums."""
        create = f"{postgres_program('initdb')} -D data -U {DATABASE_USER} -A trust -E UTF8 --no-locale --no-sync"
        start = f"{postgres_program('postgres')} -D data -h {DATABASE_ADDRESS} -p 5432 -k '' -c autovacuum=off"
        database = Database("postgres", self._spawn("postgres", ["sh", "-c", f"{create} && exec {start}"], "postgres"))
        try:
            is_ready = [postgres_program("pg_isready"), "--quiet", f"--dbname={database.url}"]
            self._until(lambda: subprocess.run(is_ready).returncode == 0, [database.process])
            yield database
        finally:
            # After SIGKILL, its shared memory would stay.
            database.process.send_signal(signal.SIGQUIT)
            database.process.wait()

    def start_althing(self, nodes: int = 1, database: Database | None = None) -> Server:
        """Althing with the embedded store, or with this database."""
        domain, program = "althing.test", os.path.abspath(binary())
        addresses = {f"node-{address.rpartition('.')[2]}": address for address in itertools.islice(_addresses, nodes)}
        peers = self.directory / f"peers-{next(iter(addresses))}"
        command = [program, "cert", "cluster", "--dir", str(peers), "--name", *addresses]
        subprocess.run(command, check=True, capture_output=True)
        processes = []
        for name, address in addresses.items():
            storage = f'storage = {{ backend = "postgres", url = "{database.url}" }}' if database else ""
            config = f"""
                xmpp.domains = ["{domain}"]
                node = {{ name = "{name}", data_dir = "{self.directory / name}/data" }}
                tls = {{ certificate = "{self.certificates / domain}.crt", key = "{self.certificates / domain}.key" }}
                auth = {{ allow_plaintext = true, scram_iterations = 4096 }}
                registration = {{ enabled = true, unlimited_on_loopback = true }}
                log.filter = "warn"
                {storage}
                [listen]
                c2s = ["{address}:5222"]
                c2s_tls = []
                http = "{address}:5280"
                web_tls = ["{address}:5281"]
                """
            cluster = f"""
                [cluster]
                enabled = true
                listen = "{address}:5275"
                advertise = "{address}:5275"
                initial = {[f"{one}={at}:5275" for one, at in addresses.items()][:3]}
                ca = "{peers}/ca.pem"
                certificate = "{peers / name}.pem"
                key = "{peers / name}.key"
                # The clients do not reconnect.
                balance = false
                """
            path = self._write(f"{name}.toml", config + (cluster if nodes > 1 else ""))
            processes.append(self._spawn(name, [program, "run", "--config", str(path)]))
        self._until(lambda: all(get(address, "/readyz") is not None for address in addresses.values()), processes)
        return Server(domain, [Place(address, str(self.issuer)) for address in addresses.values()], processes)

    def start_ejabberd(self, database: Database) -> Server:
        """ejabberd with its archive in this database. All other data stays in Mnesia, where it costs least."""
        domain, address = "ejabberd.test", next(_addresses)
        database.sql(pathlib.Path("/usr/share/ejabberd/sql/pg.sql").read_text())
        config = f"""
            hosts: [{domain}]
            loglevel: warning
            acme: {{auto: false}}
            certfiles: [{self.certificates / domain}.crt, {self.certificates / domain}.key]
            registration_timeout: infinity
            sql_type: pgsql
            sql_server: {DATABASE_ADDRESS}
            sql_database: {database.name}
            sql_username: {DATABASE_USER}
            listen: [{{ip: {address}, port: 5222, module: ejabberd_c2s, backlog: 128}}]
            modules:
              mod_mam: {{db_type: sql, default: always}}
            """
        modules = "blocking carboncopy disco offline ping privacy register roster stream_mgmt".split()
        config += "".join(f"  mod_{module}: {{}}\n            " for module in modules)
        name = f"ejabberd-{address}"
        # Idle schedulers would spin, which counts as processor time.
        command = "erl -noinput +sbwt none +sbwtdcpu none +sbwtdio none -s ejabberd -mnesia dir".split()
        process = self._spawn(
            name,
            [*command, '"spool"'],
            "ejabberd",
            ERL_LIBS=str(next(pathlib.Path("/usr/lib").glob("*/ejabberd-*")).parent),
            EJABBERD_CONFIG_PATH=str(self._write(f"{name}.yml", config)),
            EJABBERD_LOG_PATH=str(self.directory / name / "ejabberd.log"),
        )
        self._until(lambda: is_answering(address), [process])
        return Server(domain, [Place(address, str(self.issuer))], [process])


def stop(server: Server) -> None:
    for process in server.processes:
        process.kill()
        process.wait()
