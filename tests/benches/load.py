"""A load generator for any XMPP server: many clients with stream management that send each other chat messages.

It needs little processor time: one thread, no TLS, and one regular expression instead of a parser. A message is done
when the server has acknowledged it (XEP-0198) and its receiver has got it. An error, a lost message or a second copy
ends the benchmark.
"""

import base64
import collections
import concurrent.futures
import dataclasses
import random
import re
import select
import socket
import time
from collections.abc import Callable, Iterable
from typing import TypeVar

from lab import Place, Server

STEP_S = 60
# Clients that log in or query at the same time.
THREADS = 12
# After this time without data, the server has no more requests for acknowledgements.
QUIET_S = 0.3
PASSWORD = "benchmark"
BODY = b"x" * 100
MANAGEMENT = b"xmlns='urn:xmpp:sm:3'"
TAGS = re.compile(
    rb"<(?:message(?: [^>]*)? id=.(?P<message>\d+)|a(?: [^>]*)? h=.(?P<ack>\d+)|(?P<request>r )"
    rb"|(?P<other>presence|iq|message)[ >/]|(?P<error>error|stream:error)[ >])"
)
Item = TypeVar("Item")
Value = TypeVar("Value")


@dataclasses.dataclass(frozen=True)
class Load:
    """Senders take turns. Each writes `burst` messages to a random receiver, and asks for their acknowledgement."""

    # The most messages that are not done. Without a rate, so many are always on their way.
    in_flight: int
    # Messages a second. Their latency counts from the time at which they were due, so a stall hides nothing.
    rate: float | None = None
    burst: int = 1


@dataclasses.dataclass
class Result:
    """What a run has done."""

    messages: int = 0
    # Without the warm-up and the wait for the last messages.
    per_second: float = 0
    # Seconds from sending to arrival, for each message after the warm-up.
    latencies: list[float] = dataclasses.field(default_factory=list)


class Client:
    """A session with an account of its own."""

    def __init__(self, place: Place, domain: str, user: str) -> None:
        """Registers, logs in, sends presence and enables stream management."""
        self.jid = f"{user}@{domain}/r".encode()
        self.socket = socket.create_connection((place.address, place.c2s), STEP_S)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.unread = b""
        # The counts of XEP-0198.
        self.sent = self.handled = self.acknowledged = 0
        # Messages that it has sent and received.
        self.messages = 0
        # Its burst is done when these arrivals and the acknowledgement have come.
        self.awaited = 0
        self.is_acknowledged = True
        self.due = 0.0

        streams = "xmlns='jabber:client' xmlns:stream='http://etherx.jabber.org/streams'"
        header, prefix = f"<stream:stream {streams} to='{domain}' version='1.0'>", "urn:ietf:params:xml:ns:xmpp"
        account = (
            f"<query xmlns='jabber:iq:register'><username>{user}</username><password>{PASSWORD}</password></query>"
        )
        secret = base64.b64encode(f"\0{user}\0{PASSWORD}".encode()).decode()
        self._ask(header, "</stream:features>")
        self._ask(f"<iq type='set' id='r'>{account}</iq>", "type=.result")
        self._ask(f"<auth xmlns='{prefix}-sasl' mechanism='PLAIN'>{secret}</auth>", "<success")
        self._ask(header, "</stream:features>")
        self._ask(f"<iq type='set' id='b'><bind xmlns='{prefix}-bind'><resource>r</resource></bind></iq>", "</iq>")
        self._ask("<presence/>", "<presence")
        self._ask(f"<enable {MANAGEMENT.decode()} resume='true'/>", "<enabled[^>]*>")

    def receive(self) -> bytes:
        chunk = self.socket.recv(1 << 16)
        if not chunk:
            raise ConnectionError(f"{self.jid!r} was disconnected: {self.unread!r}")
        return chunk

    def acknowledge(self) -> None:
        self.socket.sendall(b"<a %s h='%d'/>" % (MANAGEMENT, self.handled))
        self.acknowledged = self.handled

    def _ask(self, text: str, answer: str) -> re.Match[bytes]:
        """Sends the text, and drops all up to the end of the answer."""
        self.socket.settimeout(STEP_S)
        self.socket.sendall(text.encode())
        while not (found := re.search(answer.encode(), self.unread)):
            if re.search(rb"<(error|failure|failed|stream:error)[ >]", self.unread):
                raise ConnectionError(f"{self.jid!r} has expected {answer}, but got: {self.unread!r}")
            self.unread += self.receive()
        self.unread = self.unread[found.end() :]
        # With a timeout, each read and write would need a second system call.
        self.socket.setblocking(False)
        return found

    def count_archive(self) -> int:
        """The number of messages in its archive (XEP-0313, XEP-0059 §2.7)."""
        page = "<set xmlns='http://jabber.org/protocol/rsm'><max>0</max></set>"
        query = f"<iq type='set' id='c'><query xmlns='urn:xmpp:mam:2'>{page}</query></iq>"
        self.sent, self.handled = self.sent + 1, self.handled + 1
        return int(self._ask(query, r"<count>(\d+)</count>.*</iq>")[1])


def in_parallel(work: Callable[[Item], Value], items: Iterable[Item]) -> list[Value]:
    with concurrent.futures.ThreadPoolExecutor(THREADS) as pool:
        return list(pool.map(work, items))


class Crowd:
    """Clients that are spread evenly over the nodes of a server. They stay connected between runs."""

    def __init__(self, server: Server, accounts: int) -> None:
        places = server.places
        self.clients = in_parallel(
            lambda n: Client(places[n % len(places)], server.domain, f"user{n}"), range(accounts)
        )
        # All messages so far. The number is also the `id` of the next one.
        self.messages = 0
        self._random = random.Random(1)
        self._idle = collections.deque(self.clients)
        # The sender and the receiver of each message that has not arrived yet.
        self._on_the_way: dict[int, tuple[Client, Client]] = {}
        self._by_descriptor = {client.socket.fileno(): client for client in self.clients}
        self._poller = select.epoll()
        for descriptor in self._by_descriptor:
            self._poller.register(descriptor, select.EPOLLIN)

    def run(self, load: Load, seconds: float, warm_up_s: float = 0) -> Result:
        """Sends for this time after the warm-up, and waits until all messages are done."""
        bursts = load.in_flight // load.burst
        assert bursts <= len(self.clients), "the load needs more accounts"
        start, first = time.monotonic(), self.messages
        begin, end = start + warm_up_s, start + warm_up_s + seconds
        result, done = Result(), 0
        while (now := time.monotonic()) < end:
            wake = end
            while len(self.clients) - len(self._idle) < bursts:
                due = start + (self.messages - first) / load.rate if load.rate else now
                if due > now:
                    wake = due
                    break
                self._send(self._idle.popleft(), load.burst, due)
            idle = len(self._idle)
            self._read(wake - now, begin, result)
            if begin <= time.monotonic() < end:
                done += (len(self._idle) - idle) * load.burst
        while len(self._idle) < len(self.clients):
            if time.monotonic() > end + STEP_S:
                missing, senders = len(self._on_the_way), len(self.clients) - len(self._idle)
                raise TimeoutError(f"{missing} messages have not arrived, and {senders} senders still wait")
            self._read(QUIET_S, begin, result)
        while self._read(QUIET_S, begin, result):
            pass
        for client in self.clients:
            if client.acknowledged < client.handled:
                client.acknowledge()
        result.messages, result.per_second = self.messages - first, done / seconds
        return result

    def _send(self, sender: Client, count: int, due: float) -> None:
        while (receiver := self._random.choice(self.clients)) is sender:
            pass
        text = b""
        for number in range(self.messages, self.messages + count):
            self._on_the_way[number] = sender, receiver
            text += b"<message to='%s' type='chat' id='%d'><body>%s</body></message>" % (receiver.jid, number, BODY)
        sender.socket.sendall(text + b"<r %s/>" % MANAGEMENT)
        self.messages += count
        sender.messages += count
        sender.sent += count
        sender.awaited, sender.is_acknowledged, sender.due = count, False, due

    def _read(self, timeout_s: float, begin: float, result: Result) -> bool:
        """Handles what arrives within this time. Returns whether there was anything."""
        ready = self._poller.poll(timeout_s)
        now = time.monotonic()
        for descriptor, _ in ready:
            client = self._by_descriptor[descriptor]
            data = client.unread + client.receive()
            length = data.rfind(b">") + 1
            client.unread = data[length:]
            for tag in TAGS.finditer(data, 0, length):
                match tag.lastgroup:
                    case "message":
                        sender, receiver = self._on_the_way.pop(int(tag["message"]), (None, None))
                        if sender is None or receiver is not client:
                            raise ConnectionError(f"{client.jid!r} has got a copy or an error: {data[tag.start() :]!r}")
                        client.handled += 1
                        client.messages += 1
                        sender.awaited -= 1
                        if sender.due >= begin:
                            result.latencies.append(now - sender.due)
                        self._release(sender)
                    case "ack" if not client.is_acknowledged:
                        if int(tag["ack"]) == client.sent:
                            client.is_acknowledged = True
                            self._release(client)
                    case "request":
                        client.acknowledge()
                    case "other":
                        client.handled += 1
                    case "error":
                        raise ConnectionError(f"{client.jid!r} has got an error: {data!r}")
        return bool(ready)

    def _release(self, sender: Client) -> None:
        if sender.is_acknowledged and not sender.awaited:
            self._idle.append(sender)

    def check_archives(self) -> None:
        """Fails unless the archive of each account has all messages that it has sent and received."""
        for client, count in zip(self.clients, in_parallel(Client.count_archive, self.clients)):
            assert count == client.messages, f"{client.jid!r} has {count} of {client.messages} messages in its archive"

    def close(self) -> None:
        self._poller.close()
        for client in self.clients:
            client.socket.close()
