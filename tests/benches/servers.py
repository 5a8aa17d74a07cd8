"""Starts the servers of a benchmark. Clients need no TLS and meet no rate limits."""

import contextlib
import dataclasses
import functools
import itertools
import os
import pathlib
import resource
import subprocess
import sys
import time
import typing
from collections.abc import Callable, Iterable, Iterator

from harness.api import PORT as API_PORT
from harness.endpoint import Endpoint
from harness.lab import INSIDE, POLL_S, START_S, Lab, Server, enter_namespaces, install, is_answering
from harness.node import binary, save_profiles
from harness.postgres import SUPERUSER, Postgres

# A file of each Debian package that the lab itself does not need.
DATABASE_PACKAGES = {
    "postgresql": "usr/lib/postgresql/*/bin/initdb",
    "erlang-p1-pgsql": "usr/lib/erlang/lib/p1_pgsql-*",
}
DATABASE_ADDRESS = "127.0.0.1"
EJABBERD_SCHEMA = pathlib.Path("/usr/share/ejabberd/sql/pg.sql")
ERLANG_COOKIE = ("-setcookie", "lab")
_addresses = (f"127.0.1.{number}" for number in itertools.count(1))

# The other servers run without theirs too.
NO_RATE_LIMITS = "limits.account_stanzas_per_second = 0\nlimits.account_bytes_per_second = 0"


def enter_lab(packages: dict[str, str]) -> None:
    """Installs these packages, enters the namespaces of the lab, and allows as many sockets as the system does."""
    if os.geteuid() == 0 and INSIDE not in os.environ:
        install(packages)
    enter_namespaces()
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))


def report(progress: str) -> None:
    print(f"({progress})", file=sys.stderr, flush=True)


def node_name(address: str) -> str:
    return f"node-{address.rpartition('.')[2]}"


def metric(server: Server, series: str) -> float:
    """The sum of a series over the nodes of Althing."""
    values = [value for endpoint in server.endpoints for value in endpoint.samples(f"{series} ")]
    assert values, f"no node has the metric {series}"
    return sum(values)


@dataclasses.dataclass(frozen=True)
class Database:
    """A database in the PostgreSQL of the lab."""

    name: str
    server: Postgres
    standby: Postgres | None = None

    @property
    def servers(self) -> list[Postgres]:
        return [self.server, self.standby] if self.standby else [self.server]

    @property
    def url(self) -> str:
        return f"{self.server.url(self.name)}?sslmode=disable"

    def sql(self, statements: str) -> str:
        """Runs the statements one by one, and returns their rows."""
        return self.server.sql(statements, self.name)

    def create_another(self, name: str) -> "Database":
        self.sql(f"CREATE DATABASE {name}")
        return Database(name, self.server)

    def vacuum(self) -> None:
        """Does the work that PostgreSQL would do some minutes later."""
        tables = self.sql("SELECT string_agg(relname, ', ') FROM pg_stat_user_tables")
        self.sql(f"VACUUM {tables}; CHECKPOINT")


@dataclasses.dataclass
class BenchServer(Server):
    """A server that can be started again with its data."""

    # Each starts one of its processes.
    launchers: list[Callable[[], subprocess.Popen[bytes]]]
    is_serving: Callable[[], bool]
    # The nodes that `BenchLab.grow` can add.
    reserve: list[tuple[Endpoint, Callable[[], subprocess.Popen[bytes]]]] = dataclasses.field(default_factory=list)


class BenchLab(Lab):
    """Each method returns when its server serves. Several can run side by side."""

    start_timeout_s = START_S

    def _until(self, is_serving: Callable[[], object], processes: list[subprocess.Popen[bytes]]) -> None:
        deadline = time.monotonic() + self.start_timeout_s
        while not is_serving():
            if any(process.poll() is not None for process in processes) or time.monotonic() > deadline:
                raise RuntimeError(f"a server does not serve\n{self.log_ends()}")
            time.sleep(POLL_S)

    def _start(self, server: BenchServer) -> BenchServer:
        server.processes = [launch() for launch in server.launchers]
        self._until(server.is_serving, server.processes)
        return server

    def grow(self, server: BenchServer, nodes: int) -> None:
        """Starts the nodes that `start_althing` has only configured, until this many run."""
        added = server.reserve[: nodes - len(server.processes)]
        del server.reserve[: len(added)]
        for _, launch in added:
            server.launchers.append(launch)
            server.processes.append(launch())

        # Clients choose among the endpoints, so a node is listed only when it is ready.
        for endpoint, _ in added:
            self._until(endpoint.is_ready, server.processes)
            server.endpoints.append(endpoint)

    def restart(self, server: BenchServer) -> None:
        for process in server.processes:
            process.terminate()
        for process in server.processes:
            process.wait(START_S)
        self._start(server)

    @contextlib.contextmanager
    def start_postgres(self) -> Iterator[Database]:
        """PostgreSQL with its defaults, so each commit is flushed. Only `Database.vacuum` vacuums."""
        with Postgres(DATABASE_ADDRESS, "autovacuum = off") as server:
            yield Database("postgres", server)

    def start_althing(
        self,
        nodes: int = 1,
        database: Database | None = None,
        program: str | None = None,
        variables: dict[str, str] | None = None,
        hosts: Iterable[str] = _addresses,
        keys_of: Callable[[str], str] = lambda address: "",
        while_starting: Callable[[BenchServer], None] = lambda server: None,
        reserve: int = 0,
        is_balanced: bool = False,
        has_api: bool = False,
    ) -> BenchServer:
        """Althing with the embedded store, or with this database. The program can be that of an earlier release.

        The nodes take their addresses from `hosts`. `keys_of` gives further dotted keys for the node at an address.
        `while_starting` is called again and again until all nodes are ready. `reserve` additional nodes are configured
        for `grow`. Balancing is off by default, because most clients of the benchmarks do not reconnect.
        """
        domain, program = "althing.test", os.path.abspath(program or binary())
        keys = subprocess.run([program, "reference", "config"], check=True, capture_output=True, text=True).stdout
        hosts = itertools.islice(hosts, nodes + reserve)
        addresses = {node_name(address): address for address in hosts}
        peers = self.directory / f"peers-{next(iter(addresses))}"
        command = [program, "cert", "cluster", "--dir", str(peers), "--name", *addresses]
        subprocess.run(command, check=True, capture_output=True)
        launchers: list[Callable[[], subprocess.Popen[bytes]]] = []
        for name, address in addresses.items():
            storage = f'storage = {{ backend = "postgres", url = "{database.url}" }}' if database else ""
            config = f"""
                xmpp.domains = ["{domain}"]
                node = {{ name = "{name}", data_dir = "{self.directory / name}/data" }}
                tls = {{ certificate = "{self.certificates / domain}.pem", key = "{self.certificates / domain}.key" }}
                auth = {{ allow_plaintext = true, scram_iterations = 4096 }}
                registration = {{ enabled = true, unlimited_on_loopback = true }}
                log.filter = "warn"
                {storage}
                {keys_of(address)}
                # The clients write to each other without being contacts.
                {"offline.strangers_per_hour = 0" if "| `strangers_per_hour`" in keys else ""}
                {NO_RATE_LIMITS if "| `account_stanzas_per_second`" in keys else ""}
                [listen]
                c2s = ["{address}:5222"]
                c2s_tls = ["{address}:5223"]
                http = "{address}:5280"
                web_tls = ["{address}:5281"]
                {f'api = ["{address}:{API_PORT}"]' if has_api else ""}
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
                {"balance = false" if "| `balance`" in keys and not is_balanced else ""}
                """
            path = self._write(f"{name}.toml", config + (cluster if nodes > 1 else ""))
            command = [program, "run", "--config", str(path)]
            launchers.append(functools.partial(self._spawn, name, command, None, **variables or {}))
        endpoints = [Endpoint(address, str(self.issuer), domain) for address in addresses.values()]

        def is_ready() -> bool:
            while_starting(server)
            return all(endpoint.is_ready() for endpoint in server.endpoints)

        server = BenchServer(domain, endpoints[:nodes], [], launchers[:nodes], is_ready)
        server.reserve = list(zip(endpoints, launchers))[nodes:]
        return self._start(server)

    def start_prosody(self) -> BenchServer:
        """Prosody with its archive in files, which it does not flush."""
        domain, address = "prosody.test", next(_addresses)
        name = f"prosody-{address}"
        modules = "roster saslauth disco ping register carbons blocklist smacks mam".split()
        config = f"""
            data_path = "{self.directory / name}"
            certificates = "{self.certificates}"
            log = {{ warn = "*stdout" }}
            interfaces = {{ "{address}" }}
            modules_enabled = {{ {", ".join(map(repr, modules))} }}
            modules_disabled = {{ "s2s" }}
            authentication = "internal_hashed"
            default_iteration_count = 4096
            allow_registration = true
            c2s_require_encryption = false
            -- Nagle's algorithm would delay some messages by 40 ms.
            network_settings = {{ nagle = false }}
            VirtualHost "{domain}"
            """
        command = ["prosody", "-F", "--config", str(self._write(f"{name}.lua", config))]
        return self._start_peer(domain, address, functools.partial(self._spawn, name, command, "prosody"))

    def _start_peer(self, domain: str, address: str, launch: Callable[[], subprocess.Popen[bytes]]) -> BenchServer:
        endpoints = [Endpoint(address, str(self.issuer), domain)]
        return self._start(BenchServer(domain, endpoints, [], [launch], lambda: is_answering(address)))

    def start_ejabberd(
        self, database: Database, has_api: bool = False, more_modules: dict[str, str] | None = None
    ) -> BenchServer:
        """ejabberd with its archive in this database. All other data stays in Mnesia, where it costs least.

        Its API needs no login, which would cost the hash of a password in each request. `more_modules` has the
        options of additional modules.
        """
        domain, address = "ejabberd.test", next(_addresses)
        api = f"{{ip: {address}, port: {API_PORT}, module: ejabberd_http, request_handlers: {{/api: mod_http_api}}}}"
        database.sql(EJABBERD_SCHEMA.read_text())
        config = f"""
            hosts: [{domain}]
            loglevel: warning
            acme: {{auto: false}}
            certfiles: [{self.certificates / domain}.pem, {self.certificates / domain}.key]
            registration_timeout: infinity
            auth_password_format: scram
            sql_type: pgsql
            sql_server: {DATABASE_ADDRESS}
            sql_database: {database.name}
            sql_username: {SUPERUSER}
            listen:
              - {{ip: {address}, port: 5222, module: ejabberd_c2s, backlog: 128}}
              {f"- {api}" if has_api else ""}
            api_permissions: {{loopback: {{who: {{ip: 127.0.0.0/8}}, what: "*"}}}}
            modules:
              mod_mam: {{db_type: sql, default: always}}
            """
        modules = "blocking carboncopy disco offline ping privacy register roster stream_mgmt".split()
        modules += ["admin_extra"] if has_api else []
        options = dict.fromkeys(modules, "") | (more_modules or {})
        config += "".join(f"  mod_{module}: {{{text}}}\n            " for module, text in options.items())
        return self.start_ejabberd_with(self._write(f"ejabberd-{address}.yml", config), domain, address)

    def start_ejabberd_nodes(self, configs: dict[str, pathlib.Path], domain: str) -> BenchServer:
        """An ejabberd cluster with a node at each address."""
        names = [f"{config.stem}@localhost" for config in configs.values()]
        first, *others = (
            self.start_ejabberd_with(config, domain, address, "-sname", name, *ERLANG_COOKIE)
            for name, (address, config) in zip(names, configs.items())
        )
        for name, other in zip(names[1:], others):
            is_loaded = functools.partial(is_erlang_result, "true", name, "ejabberd, is_loaded, []")
            self._until(is_loaded, other.processes)
            if not is_erlang_result("ok", name, f"ejabberd_cluster, join, ['{names[0]}']"):
                raise RuntimeError(f"{name} has not joined the cluster\n{self.log_ends()}")
            self._until(other.is_serving, other.processes)
            first.endpoints += other.endpoints
            first.processes += other.processes
            first.launchers += other.launchers
        return first

    def start_ejabberd_with(self, config: pathlib.Path, domain: str, address: str, *flags: str) -> BenchServer:
        name = config.stem
        # Idle schedulers would spin, which counts as processor time.
        command = "erl -noinput +sbwt none +sbwtdcpu none +sbwtdio none -s ejabberd -mnesia dir".split()
        launch = functools.partial(
            self._spawn,
            name,
            [*command, '"spool"', *flags],
            "ejabberd",
            ERL_LIBS=str(next(pathlib.Path("/usr/lib").glob("*/ejabberd-*")).parent),
            EJABBERD_CONFIG_PATH=str(config),
            EJABBERD_LOG_PATH=str(self.directory / name / "ejabberd.log"),
        )
        return self._start_peer(domain, address, launch)


def is_erlang_result(expected: str, node: str, call: str) -> bool:
    """Calls a function on an Erlang node. `call` is the module, the function and the list of arguments."""
    script = f"io:write(rpc:call('{node}', {call})), halt()."
    command = ["erl", "-noinput", "-hidden", "-sname", "control@localhost", *ERLANG_COOKIE, "-eval", script]
    return subprocess.check_output(command, text=True, timeout=START_S).endswith(expected)


def administer(server: Server, command: str, *arguments: str) -> str:
    """Runs a command of `althing` with the program and the configuration of the first node. Returns its output."""
    program, _, *config = typing.cast(list[str], server.processes[0].args)
    done = subprocess.run([program, *command.split(), *config, *arguments], capture_output=True, text=True)
    if done.returncode != 0:
        raise RuntimeError(f"{program} {command} has failed: {done.stderr}")
    return done.stdout


def stop(server: Server) -> None:
    save_profiles(server.processes)
    for process in server.processes:
        process.kill()
        process.wait()
