"""A client for any XMPP server. It has no TLS and no parser, so that it leaves the processors to the server."""

import base64
import concurrent.futures
import functools
import hashlib
import hmac
import re
import secrets
import socket
from collections.abc import Callable, Iterable
from typing import TypeVar

from lab import Server

STEP_S = 60
# Clients that log in or query at the same time.
THREADS = 12
PASSWORD = "benchmark"
MANAGEMENT = b"xmlns='urn:xmpp:sm:3'"
SASL = "xmlns='urn:ietf:params:xml:ns:xmpp-sasl'"
ERROR = re.compile(rb"<(error|failure|failed|stream:error)[ >]")
Item = TypeVar("Item")
Value = TypeVar("Value")


def encode(data: bytes) -> str:
    return base64.b64encode(data).decode()


@functools.cache
def client_key(salt: str, iterations: str) -> bytes:
    """RFC 5802 §3. Clients may keep it."""
    salted = hashlib.pbkdf2_hmac("sha1", PASSWORD.encode(), base64.b64decode(salt), int(iterations))
    return hmac.digest(salted, b"Client Key", "sha1")


def in_parallel(work: Callable[[Item], Value], items: Iterable[Item], threads: int = THREADS) -> list[Value]:
    with concurrent.futures.ThreadPoolExecutor(threads) as pool:
        return list(pool.map(work, items))


class Stream:
    """A connection for the account with this number. The accounts are spread evenly over the nodes."""

    def __init__(self, server: Server, account: int) -> None:
        place = server.places[account % len(server.places)]
        self.user, self.domain = f"user{account}", server.domain
        self.socket = socket.create_connection((place.address, place.c2s), STEP_S)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.unread = b""
        self.open()

    def open(self) -> None:
        streams = "xmlns='jabber:client' xmlns:stream='http://etherx.jabber.org/streams'"
        self.ask(f"<stream:stream {streams} to='{self.domain}' version='1.0'>", "</stream:features>")

    def receive(self) -> bytes:
        chunk = self.socket.recv(1 << 16)
        if not chunk:
            raise ConnectionError(f"{self.user} was disconnected: {self.unread!r}")
        return chunk

    def ask(self, text: str, answer: str) -> re.Match[bytes]:
        """Sends the text, and drops all up to the end of the answer."""
        self.socket.sendall(text.encode())
        while not ERROR.search(self.unread):
            if found := re.search(answer.encode(), self.unread):
                self.unread = self.unread[found.end() :]
                return found
            try:
                self.unread += self.receive()
            except TimeoutError:
                break
        raise ConnectionError(f"{self.user} has expected {answer}, but got: {self.unread[-2000:]!r}")

    def close(self) -> None:
        """Ends the stream, and waits until the server has done so too."""
        with self.socket:
            self.ask("</stream:stream>", "</stream:stream>")


def register(server: Server, accounts: int) -> None:
    """Creates the accounts with the numbers below this one (XEP-0077). Each costs the server some 10 to 20 ms."""

    def create(account: int) -> None:
        stream = Stream(server, account)
        fields = f"<username>{stream.user}</username><password>{PASSWORD}</password>"
        with stream.socket:
            stream.ask(f"<iq type='set' id='r'><query xmlns='jabber:iq:register'>{fields}</query></iq>", "type=.result")

    in_parallel(create, range(accounts))


class Client(Stream):
    """A session of an existing account."""

    def __init__(self, server: Server, account: int, has_management: bool = False) -> None:
        """Logs in, binds a resource and sends presence. With `has_management`, it enables XEP-0198."""
        super().__init__(server, account)
        self.has_management = has_management
        # The counts of XEP-0198.
        self.sent = self.handled = self.acknowledged = 0
        # Messages that it has sent and received.
        self.messages = 0
        # Its messages are done when these arrivals and the acknowledgement have come.
        self.awaited = 0
        self.is_acknowledged = True

        # A server may still be ending the last session of the account, so no resource is used twice.
        resource = secrets.token_hex(4)
        self.jid = f"{self.user}@{self.domain}/{resource}".encode()
        self._authenticate()
        self.open()
        bind = f"<bind xmlns='urn:ietf:params:xml:ns:xmpp-bind'><resource>{resource}</resource></bind>"
        self.ask(f"<iq type='set' id='b'>{bind}</iq>", "</iq>")
        # Pending messages can come before the presence, and stay unread.
        self.unread = self.ask("<presence/>", "<presence").string
        if has_management:
            self.ask(f"<enable {MANAGEMENT.decode()} resume='true'/>", "<enabled[^>]*>")

    def _authenticate(self) -> None:
        """SCRAM-SHA-1 (RFC 5802), which all servers have. With PLAIN, the server would run PBKDF2 at each login."""
        first = f"n={self.user},r={secrets.token_hex(12)}"
        auth = f"<auth {SASL} mechanism='SCRAM-SHA-1'>{encode(f'n,,{first}'.encode())}</auth>"
        challenge = base64.b64decode(self.ask(auth, "<challenge[^>]*>([^<]+)</challenge>")[1]).decode()
        fields = dict(field.split("=", 1) for field in challenge.split(","))
        key, final = client_key(fields["s"], fields["i"]), f"c=biws,r={fields['r']}"
        signature = hmac.digest(hashlib.sha1(key).digest(), f"{first},{challenge},{final}".encode(), "sha1")
        proof = encode(bytes(one ^ other for one, other in zip(key, signature)))
        self.ask(f"<response {SASL}>{encode(f'{final},p={proof}'.encode())}</response>", "</success>")

    def acknowledge(self) -> None:
        self.socket.sendall(b"<a %s h='%d'/>" % (MANAGEMENT, self.handled))
        self.acknowledged = self.handled

    def count_archive(self) -> int:
        """The number of messages in its archive (XEP-0313, XEP-0059 §2.7)."""
        page = "<set xmlns='http://jabber.org/protocol/rsm'><max>0</max></set>"
        query = f"<iq type='set' id='c'><query xmlns='urn:xmpp:mam:2'>{page}</query></iq>"
        self.sent, self.handled = self.sent + 1, self.handled + 1
        timeout_s = self.socket.gettimeout()
        self.socket.settimeout(STEP_S)
        count = int(self.ask(query, r"<count>(\d+)</count>.*</iq>")[1])
        self.socket.settimeout(timeout_s)
        return count
