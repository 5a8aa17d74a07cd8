"""Round trips and processor time of a client that connects again: by FAST, and by SCRAM with and without SASL2.

Phones connect with direct TLS, log in, and either resume their stream or bind a resource with carbon copies and stream
management. A round trip is counted whenever a phone has sent something and has to wait for the answer. The processor
time is that of all nodes; it includes the TLS handshake and the end of the connection. The ways take turns, so that
other load on the machine affects all alike.
"""

import asyncio
import base64
import functools
import itertools
import os
import pathlib
import re
import statistics
import tempfile
import time
import uuid
from collections.abc import Awaitable, Callable

from harness.endpoint import DOMAIN, Account
from harness.node import Cluster, Node
from harness.wait import TIMEOUT_S
from harness.xmpp import (
    ENABLE,
    FAST,
    SASL,
    SASL2,
    STREAM_END,
    Scram,
    agent,
    auth,
    authenticate,
    bind,
    bind2,
    request_token,
    response,
    resume,
    stream_header,
    token_message,
)
from usage import cpu_s

PHONES = 12
SECONDS = float(os.environ.get("ALTHING_BENCH_SECONDS", "3"))
ROUNDS = 3
PASSWORD = "benchmark"
TOKEN_MECHANISM = "HT-SHA-256-NONE"
CARBONS = "<enable xmlns='urn:xmpp:carbons:2'/>"
FEATURES = "</stream:features>|<stream:features/>"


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
        self.account, self.device = Account(f"{user}@{DOMAIN}", PASSWORD), agent(uuid.uuid4())
        self.endpoints = itertools.cycle([(node, node.tls_context()) for node in nodes])
        self.token = self.stream_id = ""

    async def visit(self, way: "Way", resumes: bool, stays: bool) -> int:
        """Connects and logs in. If the session `stays`, the connection breaks. Returns the round trips after TLS."""
        node, context = next(self.endpoints)
        async with asyncio.timeout(TIMEOUT_S):
            streams = await asyncio.open_connection(node.address, node.c2s_tls, ssl=context, server_hostname=DOMAIN)
            connection = Connection(*streams)
            connection.send(stream_header(DOMAIN, self.account.jid))
            await way(self, connection, resumes)
            round_trips = connection.round_trips
            if not stays:
                connection.send(STREAM_END)
                await connection.expect(STREAM_END)
        connection.writer.transport.abort()
        return round_trips

    async def _until_online(self, connection: Connection, resumes: bool) -> None:
        if resumes:
            await connection.expect("<resumed ")
        else:
            self.stream_id = (await connection.expect(r"<enabled [^>]*\bid=['\"]([^'\"]+)['\"]"))[1]

    async def _scram(self, connection: Connection, profile: str, start: Callable[[bytes], None]) -> None:
        """SCRAM-SHA-256 (RFC 7677) up to the proof. `start` sends the first message."""
        scram = Scram(self.account, "SCRAM-SHA-256")
        start(scram.first)
        challenge = base64.b64decode((await connection.expect("<challenge[^>]*>([^<]+)</challenge>"))[1]).decode()
        connection.send(response(profile, scram.final(challenge)))

    def _authenticate(self, connection: Connection, mechanism: str, resumes: bool, more: str, message: bytes) -> None:
        """XEP-0388 lets a client that remembers the features send this with its stream header."""
        inline = self.device, more, resume(self.stream_id) if resumes else "", bind2(CARBONS, ENABLE, tag="phone")
        connection.send(authenticate(mechanism, message, *inline))

    async def _until_success(self, connection: Connection, resumes: bool) -> None:
        success = (await connection.expect("(?s)<success.*</success>"))[0]
        if token := re.search(r"<token [^>]*\btoken=['\"]([^'\"]+)", success):
            self.token = token[1]
        assert ("<resumed " if resumes else "<enabled ") in success, success
        connection.received = success + connection.received
        await self._until_online(connection, resumes)

    async def by_token(self, connection: Connection, resumes: bool) -> None:
        """XEP-0484."""
        message = token_message(self.account.user, self.token)
        self._authenticate(connection, TOKEN_MECHANISM, resumes, f"<fast xmlns='{FAST}'/>", message)
        await self._until_success(connection, resumes)

    async def by_sasl2(self, connection: Connection, resumes: bool) -> None:
        """XEP-0388. The first login asks for a token."""
        more = "" if self.token else request_token(TOKEN_MECHANISM)
        start = functools.partial(self._authenticate, connection, "SCRAM-SHA-256", resumes, more)
        await self._scram(connection, SASL2, start)
        await self._until_success(connection, resumes)

    async def by_sasl(self, connection: Connection, resumes: bool) -> None:
        """RFC 6120 §6 and §7: each step waits for the one before."""
        await connection.expect(FEATURES)
        start = lambda message: connection.send(auth("SCRAM-SHA-256", message))
        await self._scram(connection, SASL, start)
        await connection.expect("</success>")
        connection.send(stream_header(DOMAIN, self.account.jid))
        await connection.expect(FEATURES)
        if resumes:
            connection.send(resume(self.stream_id))
        else:
            connection.send(bind())
            await connection.expect("</iq>")
            connection.send(f"<iq type='set' id='c'>{CARBONS}</iq>{ENABLE}")
            await connection.expect("<iq [^>]*type=.result")
        await self._until_online(connection, resumes)

    async def no_login(self, connection: Connection, _resumes: bool) -> None:
        """What every way pays."""
        await connection.expect(FEATURES)


Way = Callable[[Phone, Connection, bool], Awaitable[None]]
REFERENCE = "SASL, SCRAM"
WAYS: dict[str, Way] = {"FAST": Phone.by_token, "SASL2, SCRAM": Phone.by_sasl2, REFERENCE: Phone.by_sasl}


async def measure(nodes: list[Node], phones: list[Phone], way: Way, resumes: bool) -> tuple[float, list[int]]:
    """Microseconds of processor time for a connection, and the round trips of each."""
    if resumes:
        await asyncio.gather(*(phone.visit(way, resumes=False, stays=True) for phone in phones))
    round_trips: list[int] = []
    processes = [node.process for node in nodes if node.process]
    before, end = cpu_s(processes), time.monotonic() + SECONDS

    async def repeat(phone: Phone) -> None:
        while time.monotonic() < end:
            round_trips.append(await phone.visit(way, resumes, stays=resumes))

    await asyncio.gather(*map(repeat, phones))
    cost = (cpu_s(processes) - before) * 1e6 / len(round_trips)
    if resumes:
        await asyncio.gather(*(phone.visit(way, resumes=True, stays=False) for phone in phones))
    return cost, round_trips


async def compare(nodes: list[Node]) -> None:
    """Prints the figures of a running server."""
    phones = [Phone(f"user{number}", nodes) for number in range(PHONES)]
    for phone in phones:
        nodes[0].add_user(phone.account)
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
            with server:
                asyncio.run(compare(nodes))


if __name__ == "__main__":
    main()
