"""Nodes of Althing as processes."""

import json
import os
import pathlib
import random
import signal
import socket
import subprocess
from collections.abc import Iterable
from typing import Any, cast

from .certificates import Authority, server_names
from .compat import Self, add_note, tomllib
from .endpoint import DOMAIN, Account, Endpoint
from .wait import TIMEOUT_S, eventually, until

# The secret of all components of the tests.
SECRET = "the tests know this secret"
ROOT = pathlib.Path(__file__).resolve().parents[3]
CLUSTER_PORT = 5275
# The port for `listen.web`, in tests that set it.
WEB_PORT = 5282
Table = dict[str, Any]
_reservations: list[socket.socket] = []


def binary() -> str:
    """The `althing` binary: ALTHING_BIN, or the newest build below target/."""
    if path := os.environ.get("ALTHING_BIN"):
        return path
    target = pathlib.Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target"))
    built = [path for path in (target / "debug/althing", target / "release/althing") if path.is_file()]
    if not built:
        raise FileNotFoundError("no `althing` below target/: run `cargo build --bin althing`, or set ALTHING_BIN")
    return str(max(built, key=lambda path: path.stat().st_mtime))


def is_training() -> bool:
    """Whether this is a workload of `make pgo`."""
    return "LLVM_PROFILE_FILE" in os.environ


def save_profiles(processes: Iterable[subprocess.Popen[bytes] | None]) -> None:
    """During the training of `make pgo`, shuts down the nodes among these processes: a killed one writes no profile."""
    if not is_training():
        return
    running = [process for process in processes if process and process.poll() is None]
    nodes = [process for process in running if cast(list[str], process.args)[0] == binary()]
    for node in nodes:
        node.terminate()
    for node in nodes:
        assert node.wait(4 * TIMEOUT_S) >= 0, f"{node.args!r} was ended by a signal, and has written no profile"


def reserve_address(reservation: socket.socket, address: str) -> bool:
    """Reserves an address until this Unix socket is closed. Returns false if another test has it."""
    try:
        # A name in the abstract namespace of unix(7) has one owner, and ends with it.
        reservation.bind(f"\0althing-test-{address}")
    except OSError:
        return False
    return True


def free_address() -> str:
    """An address on loopback that no other test gets while this process runs. All its ports are the caller's."""
    reservation = socket.socket(socket.AF_UNIX)
    _reservations.append(reservation)
    for _ in range(100):
        # 127.0 belongs to `althing dev`, 127.1 to 127.200 to the Rust tests, and 127.201 to the releases' fixtures.
        address = f"127.{random.randint(202, 251)}.{random.randint(0, 249)}.{random.randint(1, 250)}"
        if reserve_address(reservation, address):
            return address
    raise OSError("no free address in 127.0.0.0/8")


def _merged(base: Table, overlay: Table) -> Table:
    nested = {key: _merged(base.get(key, {}), value) for key, value in overlay.items() if isinstance(value, dict)}
    return base | overlay | nested


def inline(value: object) -> str:
    """A value as TOML."""
    if isinstance(value, dict):
        quoted = lambda key: key if key.isidentifier() or key.startswith('"') else inline(key)
        return "{" + ", ".join(f"{quoted(key)} = {inline(item)}" for key, item in value.items()) + "}"
    return f"[{', '.join(map(inline, value))}]" if isinstance(value, list) else json.dumps(value, ensure_ascii=False)


def to_toml(sections: Table) -> str:
    return "".join(
        f"[{name}]\n" + "".join(f"{key} = {inline(value)}\n" for key, value in section.items())
        for name, section in sections.items()
    )


class Node(Endpoint):
    """A node in `directory`, where its data survives restarts. It runs inside of a `with` block.

    `config` is TOML whose keys replace those of the usual configuration. `{address}` in it stands for the address.
    """

    def __init__(
        self, directory: str | pathlib.Path, config: str = "", domain: str = DOMAIN, address: str | None = None
    ) -> None:
        self.directory = pathlib.Path(directory)
        self.ca = Authority(self.directory / "certs")
        self.ca.issue(server_names(domain))
        super().__init__(address or free_address(), str(self.ca.path), domain)
        self.certificate, self.key = (str(self.ca.directory / name) for name in ("server.pem", "server.key"))
        self.config_file = self.directory / "althing.toml"
        # Additional environment variables of the server process.
        self.environment: dict[str, str] = {}
        self.process: subprocess.Popen[bytes] | None = None
        usual = f"""
            xmpp.domains = ["{domain}"]
            node = {{ name = "node-0", data_dir = "{self.directory / "data"}" }}
            tls = {{ certificate = "{self.certificate}", key = "{self.key}" }}
            # The minimum. Debug builds, slixmpp and xmpp.js are slow at PBKDF2.
            auth.scram_iterations = 4096
            registration = {{ enabled = true, unlimited_on_loopback = true }}
            # Many tests flood from one account.
            limits = {{ account_stanzas_per_second = 0, account_bytes_per_second = 0 }}
            [listen]
            c2s = ["{self.address}:{self.c2s}"]
            c2s_tls = ["{self.address}:{self.c2s_tls}"]
            http = "{self.address}:{self.http}"
            web_tls = ["{self.address}:{self.web_tls}"]
            [components]
            listen = ["{self.address}:{self.components}"]
            external = [
                {{ domain = "gateway.{DOMAIN}", name = "The gateway", secret = "{SECRET}" }},
                {{ domain = "irc.{DOMAIN}", name = "IRC", secret = "{SECRET}" }},
            ]
            """
        self.settings = _merged(self._parse(usual), self._parse(config))
        self.configure()

    def _parse(self, config: str) -> Table:
        return tomllib.loads(config.replace("{address}", self.address))

    def configure(self, config: str = "") -> None:
        """Writes the configuration with these further keys, which replace those of an earlier call."""
        self.config_file.write_text(to_toml(_merged(self.settings, self._parse(config))))

    @property
    def log(self) -> str:
        """The whole log so far."""
        path = self.directory / "log"
        return path.read_text(errors="replace") if path.exists() else ""

    def until_logged(self, *parts: str, times: int = 1) -> list[str]:
        """Waits until at least `times` log lines contain all of `parts`, and returns all such lines."""
        matching = lambda: [line for line in self.log.splitlines() if all(part in line for part in parts)]
        return eventually(matching, lambda lines: len(lines) >= times, f"{times} log lines with {parts}")

    def _ask(self, request: str, **fields: object) -> Table:
        """Sends a request to the admin socket, which is much cheaper than starting a command."""
        with socket.socket(socket.AF_UNIX) as admin, admin.makefile() as responses:
            admin.settimeout(TIMEOUT_S)
            admin.connect(str(self.directory / self.settings["node"]["data_dir"] / "admin.sock"))
            admin.sendall(json.dumps({"request": request, **fields}).encode() + b"\n")
            return json.loads(responses.readline())

    def operate(self, name: str) -> Table:
        """The output of an operation without input."""
        response = self._ask("operation.1", name=name, input={})
        assert "output" in response, response
        return response["output"]

    def until_written(self) -> None:
        """Waits until the node has finished the writes that follow its responses so far, such as login times."""
        until(lambda: self.operate("poll_background_writes"), "the node's background writes")

    def members(self) -> list[Table]:
        """The cluster members as this node sees them."""
        return self._ask("cluster_status.1")["members"]

    def command(self, *words: object) -> list[str]:
        """The command line of `althing` with the configuration of this node."""
        return [binary(), *map(str, words), "--config", str(self.config_file)]

    def execute(self, *words: object, code: int | None = 0, stdin: str = "") -> subprocess.CompletedProcess[str]:
        """Runs a command, which must end with `code` unless that is None."""
        done = subprocess.run(self.command(*words), input=stdin, capture_output=True, text=True, timeout=2 * TIMEOUT_S)
        assert code in (None, done.returncode), f"{words}: exit code {done.returncode}\n{done.stdout}{done.stderr}"
        return done

    def run(self, *words: object, fails: bool = False, stdin: str = "") -> str:
        """Runs a command. Returns its standard output, or its standard error if it `fails`."""
        done = self.execute(*words, code=None, stdin=stdin)
        assert (done.returncode != 0) == fails, done
        return done.stderr if fails else done.stdout

    def rows(self, *words: object) -> list[Any]:
        """The lines that a command prints with `--json`."""
        return [json.loads(line) for line in self.run(*words, "--json").splitlines()]

    def add_user(self, account: Account | str = "user") -> Account:
        """Adds this account, or a unique one with this prefix."""
        account = Account.unique(account) if isinstance(account, str) else account
        creation = {"user": account.jid, "password": account.password, "only": "create"}
        try:
            response = self._ask("operation.1", name="put_user", input=creation)
        except TimeoutError:
            raise
        except OSError:
            response = None
        if response is None or response.get("reason", "").startswith("no request that this release knows"):
            # The command also works on a stopped node, and in releases before 0.4.0, which have no operations.
            self.run("user", "add", account.jid, "--password-stdin", stdin=account.password)
        else:
            assert response.get("output", {}).get("created"), f"{account.jid} was not added: {response}"
        return account

    def start(self) -> None:
        """Starts the process and waits until it serves."""
        self.spawn()
        self.until_ready()

    def spawn(self) -> None:
        """Starts the process."""
        assert self.process is None, "the node still runs"
        with open(self.directory / "log", "ab") as log:
            command = self.command("run", "--exit-with-parent")
            environment = os.environ | self.environment
            self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=log, stderr=log, env=environment)

    def until_ready(self) -> None:
        """Waits until the node serves."""
        process = self.process
        assert process, "the node does not run"
        try:
            until(lambda: process.poll() is not None or self.is_ready(), "the node serves")
            assert process.returncode is None, f"the node has ended with {process.returncode}"
        except AssertionError as error:
            add_note(error, self.log[-4000:])
            raise

    def end(self, sign: signal.Signals = signal.SIGKILL) -> None:
        """Ends the process by this signal and waits until it is gone."""
        if self.process:
            self.process.send_signal(sign)
            # This also closes its standard input.
            self.process.communicate(timeout=TIMEOUT_S)
            self.process = None

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        if isinstance(error, Exception):
            add_note(error, f"the end of the log:\n{self.log[-4000:]}")
        save_profiles([self.process])
        self.end()


class Cluster:
    """One server below `directory`, whose first three nodes are the replicas. It runs inside of a `with` block."""

    def __init__(
        self,
        directory: str | pathlib.Path,
        config: str = "",
        size: int = 3,
        kind: type[Node] = Node,
        addresses: list[str] | None = None,
    ) -> None:
        directory = pathlib.Path(directory)
        addresses = addresses or [free_address() for _ in range(size)]
        members = {f"node-{number}": address for number, address in enumerate(addresses)}
        peers = directory / "peers"
        command = [binary(), "cert", "cluster", "--dir", str(peers), "--name", *members]
        subprocess.run(command, check=True, capture_output=True, timeout=TIMEOUT_S)
        self.nodes = [kind(directory / name, config, address=address) for name, address in members.items()]
        for name, node in zip(members, self.nodes):
            node.settings["node"]["name"] = name
            node.settings["cluster"] = {
                "enabled": True,
                "listen": f"{node.address}:{CLUSTER_PORT}",
                "initial": [f"{founder}={address}:{CLUSTER_PORT}" for founder, address in members.items()][:3],
                "ca": f"{peers}/ca.pem",
                "certificate": f"{peers / name}.pem",
                "key": f"{peers / name}.key",
            }
            if node in self.nodes[3:]:
                node.settings["cluster"]["advertise"] = f"{node.address}:{CLUSTER_PORT}"
            node.configure()

    def start(self) -> None:
        """Starts the nodes that do not run, and waits until all are serving and see each other as up."""
        for node in self.nodes:
            if not node.process:
                node.spawn()
        for node in self.nodes:
            node.until_ready()
        count_up = lambda members: sum(member["state"] == "up" and member["connected"] for member in members)
        for node in self.nodes:
            eventually(node.members, lambda members: count_up(members) >= len(self.nodes), "all nodes are up")
            # The upload service attaches up to a second after its node is ready.
            if tomllib.loads(node.config_file.read_text()).get("upload", {}).get("enabled", True):
                node.until_metric("althing_components")

    def until_written(self) -> None:
        """Waits for the background writes of the nodes that run."""
        for node in self.nodes:
            if node.process:
                node.until_written()

    def end(self) -> None:
        """Ends the nodes that run."""
        save_profiles(node.process for node in self.nodes)
        for node in self.nodes:
            node.end()

    @property
    def log(self) -> str:
        """The ends of the logs."""
        return "\n".join(node.log[-1300:] for node in self.nodes)

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        if isinstance(error, Exception):
            add_note(error, f"the end of the log:\n{self.log[-4000:]}")
        self.end()
