"""Round trips and processor time of a client that connects again: by FAST, and by SCRAM with and without SASL2.

Phones connect with direct TLS, log in, and either resume their stream or bind a resource with carbon copies and stream
management. A round trip is counted whenever a phone has sent something and has to wait for the answer. The processor
time is that of all nodes; it includes the TLS handshake and the end of the connection. The ways take turns, so that
other load on the machine affects all alike.
"""

import asyncio
import base64
import functools
import hashlib
import hmac
import itertools
import os
import pathlib
import re
import secrets
import ssl
import statistics
import subprocess
import tempfile
import time
import uuid
from collections.abc import Awaitable, Callable

from harness.node import DOMAIN, Cluster, Node, binary

PHONES = 12
SECONDS = float(os.environ.get("ALTHING_BENCH_SECONDS", "3"))
ROUNDS = 3
STEP_S = 60
PASSWORD = "benchmark"
TOKEN_MECHANISM = "HT-SHA-256-NONE"
SASL = "xmlns='urn:ietf:params:xml:ns:xmpp-sasl'"
SASL2 = "xmlns='urn:xmpp:sasl:2'"
FAST = "xmlns='urn:xmpp:fast:0'"
CARBONS = "<enable xmlns='urn:xmpp:carbons:2'/>"
MANAGEMENT = "<enable xmlns='urn:xmpp:sm:3' resume='true'/>"
FEATURES = "</stream:features>|<stream:features/>"


def encode(data: bytes) -> str:
    return base64.b64encode(data).decode()


def sign(key: bytes, text: str) -> bytes:
    return hmac.digest(key, text.encode(), "sha256")


@functools.cache
def client_key(salt: str, iterations: str) -> bytes:
    """RFC 5802 §3. Clients may keep it."""
    return sign(hashlib.pbkdf2_hmac("sha256", PASSWORD.encode(), base64.b64decode(salt), int(iterations)), "Client Key")


class Connection:
    """Counts its round trips. It parses no XML, so that it leaves the processors to the server."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader, self.writer = reader, writer
        self.unsent = self.received = ""
        self.round_trips = 0

    def send(self, text: str) -> None:
        """The text leaves when the next answer is needed."""
        self.unsent += text

    async def expect(self, pattern: str) -> re.Match[str]:
        """Waits for text that matches, and drops all up to its end."""
        if self.unsent:
            self.writer.write(self.unsent.encode())
            self.unsent = ""
            self.round_trips += 1
        while not (found := re.search(pattern, self.received)):
            chunk = await self.reader.read(1 << 16)
            self.received += chunk.decode()
            if not chunk or re.search("<(failure|failed|stream:error|error)[ >/]", self.received):
                raise ConnectionError(f"expected {pattern}, but got: {self.received}")
        self.received = self.received[found.end() :]
        return found


class Phone:
    """A device with an account of its own. Each connection goes to the next node."""

    def __init__(self, user: str, nodes: list[Node]) -> None:
        self.user, self.device = user, uuid.uuid4()
        self.places = itertools.cycle([(node, ssl.create_default_context(cafile=node.authority)) for node in nodes])
        self.token = self.stream_id = ""

    async def visit(self, way: "Way", resumes: bool, stays: bool) -> int:
        """Connects and logs in. If the session `stays`, the connection breaks. Returns the round trips after TLS."""
        node, context = next(self.places)
        async with asyncio.timeout(STEP_S):
            streams = await asyncio.open_connection(node.address, node.c2s_tls, ssl=context, server_hostname=DOMAIN)
            connection = Connection(*streams)
            self._open_stream(connection)
            await way(self, connection, resumes)
            round_trips = connection.round_trips
            if not stays:
                connection.send("</stream:stream>")
                await connection.expect("</stream:stream>")
        connection.writer.transport.abort()
        return round_trips

    def _open_stream(self, connection: Connection) -> None:
        names = "xmlns='jabber:client' xmlns:stream='http://etherx.jabber.org/streams'"
        connection.send(f"<stream:stream {names} from='{self.user}@{DOMAIN}' to='{DOMAIN}' version='1.0'>")

    def _resume(self) -> str:
        return f"<resume xmlns='urn:xmpp:sm:3' previd='{self.stream_id}' h='0'/>"

    async def _until_online(self, connection: Connection, resumes: bool) -> None:
        if resumes:
            await connection.expect("<resumed ")
        else:
            self.stream_id = (await connection.expect(r"<enabled [^>]*\bid=['\"]([^'\"]+)['\"]"))[1]

    async def _scram(self, connection: Connection, namespace: str, start: Callable[[str], None]) -> None:
        """SCRAM-SHA-256 (RFC 7677) up to the proof. `start` sends the first message."""
        first = f"n={self.user},r={secrets.token_hex(12)}"
        start(encode(f"n,,{first}".encode()))
        challenge = base64.b64decode((await connection.expect("<challenge[^>]*>([^<]+)</challenge>"))[1]).decode()
        fields = dict(field.split("=", 1) for field in challenge.split(","))
        key, final = client_key(fields["s"], fields["i"]), f"c=biws,r={fields['r']}"
        signature = sign(hashlib.sha256(key).digest(), f"{first},{challenge},{final}")
        proof = encode(bytes(one ^ other for one, other in zip(key, signature)))
        connection.send(f"<response {namespace}>{encode(f'{final},p={proof}'.encode())}</response>")

    def _authenticate(self, connection: Connection, mechanism: str, resumes: bool, more: str, response: str) -> None:
        """XEP-0388 lets a client that remembers the features send this with its stream header."""
        connection.send(
            f"<authenticate {SASL2} mechanism='{mechanism}'><initial-response>{response}</initial-response>"
            f"<user-agent id='{self.device}'><software>benchmark</software></user-agent>{more}"
            f"{self._resume() if resumes else ''}"
            f"<bind xmlns='urn:xmpp:bind:0'><tag>phone</tag>{CARBONS}{MANAGEMENT}</bind></authenticate>"
        )

    async def _until_success(self, connection: Connection, resumes: bool) -> None:
        success = (await connection.expect("(?s)<success.*</success>"))[0]
        if token := re.search(r"<token [^>]*\btoken=['\"]([^'\"]+)", success):
            self.token = token[1]
        assert ("<resumed " if resumes else "<enabled ") in success, success
        connection.received = success + connection.received
        await self._until_online(connection, resumes)

    async def by_token(self, connection: Connection, resumes: bool) -> None:
        """XEP-0484."""
        response = encode(f"{self.user}\0".encode() + sign(self.token.encode(), "Initiator"))
        self._authenticate(connection, TOKEN_MECHANISM, resumes, f"<fast {FAST}/>", response)
        await self._until_success(connection, resumes)

    async def by_sasl2(self, connection: Connection, resumes: bool) -> None:
        """XEP-0388. The first login asks for a token."""
        more = "" if self.token else f"<request-token {FAST} mechanism='{TOKEN_MECHANISM}'/>"
        start = functools.partial(self._authenticate, connection, "SCRAM-SHA-256", resumes, more)
        await self._scram(connection, SASL2, start)
        await self._until_success(connection, resumes)

    async def by_sasl(self, connection: Connection, resumes: bool) -> None:
        """RFC 6120 §6 and §7: each step waits for the one before."""
        await connection.expect(FEATURES)
        start = lambda response: connection.send(f"<auth {SASL} mechanism='SCRAM-SHA-256'>{response}</auth>")
        await self._scram(connection, SASL, start)
        await connection.expect("</success>")
        self._open_stream(connection)
        await connection.expect(FEATURES)
        if resumes:
            connection.send(self._resume())
        else:
            connection.send("<iq type='set' id='b'><bind xmlns='urn:ietf:params:xml:ns:xmpp-bind'/></iq>")
            await connection.expect("</iq>")
            connection.send(f"<iq type='set' id='c'>{CARBONS}</iq>{MANAGEMENT}")
            await connection.expect("<iq [^>]*type=.result")
        await self._until_online(connection, resumes)

    async def no_login(self, connection: Connection, _resumes: bool) -> None:
        """What every way pays."""
        await connection.expect(FEATURES)


Way = Callable[[Phone, Connection, bool], Awaitable[None]]
REFERENCE = "SASL, SCRAM"
WAYS: dict[str, Way] = {"FAST": Phone.by_token, "SASL2, SCRAM": Phone.by_sasl2, REFERENCE: Phone.by_sasl}


def cpu_s(nodes: list[Node]) -> float:
    """The processor time that the nodes have used, in user and system mode (proc(5))."""
    stats = [pathlib.Path(f"/proc/{node.process.pid}/stat").read_text() for node in nodes]
    ticks = sum(int(field) for stat in stats for field in stat.rpartition(")")[2].split()[11:13])
    return ticks / os.sysconf("SC_CLK_TCK")


async def measure(nodes: list[Node], phones: list[Phone], way: Way, resumes: bool) -> tuple[float, list[int]]:
    """Microseconds of processor time for a connection, and the round trips of each."""
    if resumes:
        await asyncio.gather(*(phone.visit(way, resumes=False, stays=True) for phone in phones))
    round_trips: list[int] = []
    before, end = cpu_s(nodes), time.monotonic() + SECONDS

    async def repeat(phone: Phone) -> None:
        while time.monotonic() < end:
            round_trips.append(await phone.visit(way, resumes, stays=resumes))

    await asyncio.gather(*map(repeat, phones))
    cost = (cpu_s(nodes) - before) * 1e6 / len(round_trips)
    if resumes:
        await asyncio.gather(*(phone.visit(way, resumes=True, stays=False) for phone in phones))
    return cost, round_trips


async def compare(nodes: list[Node]) -> None:
    """Prints the figures of a running server."""
    phones = [Phone(f"user{number}", nodes) for number in range(PHONES)]
    for phone in phones:
        command = [binary(), "user", "add", "--config", str(nodes[0].directory / "althing.toml"), "--password-stdin"]
        subprocess.run(
            [*command, f"{phone.user}@{DOMAIN}"], input=PASSWORD.encode(), check=True, stdout=subprocess.PIPE
        )
        await phone.visit(Phone.by_sasl2, resumes=False, stays=False)
    for title, resumes in (("resumed stream", True), ("new session", False)):
        ways = WAYS if resumes else {**WAYS, "no login": Phone.no_login}
        costs: dict[str, list[float]] = {name: [] for name in ways}
        trips: dict[str, list[int]] = {name: [] for name in ways}
        for name in list(ways) * ROUNDS:
            cost, round_trips = await measure(nodes, phones, ways[name], resumes)
            costs[name].append(cost)
            trips[name] += round_trips
        print(f"  {title:16} round trips  µs of processor time       ratio  connections")
        for name, rounds in costs.items():
            counted = " or ".join(map(str, sorted(set(trips[name]))))
            median, spread = statistics.median(rounds), f"({min(rounds):.0f} to {max(rounds):.0f})"
            ratio = median / statistics.median(costs[REFERENCE])
            print(
                f"    {name:14} {counted:>11} {median:7.0f} {spread:19} {ratio:5.2f} {len(trips[name]):12}", flush=True
            )


def main() -> None:
    print(f"{PHONES} clients at once; medians of {ROUNDS} times {SECONDS:g} s")
    with tempfile.TemporaryDirectory(prefix="althing-logins-") as directory:
        node, cluster = Node(pathlib.Path(directory) / "single"), Cluster(directory)
        for title, server, nodes in (("one node", node, [node]), ("three nodes", cluster, cluster.nodes)):
            print(title, flush=True)
            try:
                server.start()
                asyncio.run(compare(nodes))
            finally:
                server.end()


if __name__ == "__main__":
    main()
