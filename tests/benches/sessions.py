"""Sessions for load on any XMPP server. They have no TLS, and no parser after the login, to save processor time."""

import concurrent.futures
import re
import secrets
from collections.abc import Callable, Iterable
from typing import TypeVar

from harness.client import Client
from harness.endpoint import Account
from harness.lab import Server
from harness.wait import TIMEOUT_S
from harness.xmpp import ENABLE, STREAM_END

# Clients that log in or query at the same time.
THREADS = 12
PASSWORD = "benchmark"
MANAGEMENT = b"xmlns='urn:xmpp:sm:3'"
ERROR = re.compile(rb"<(error|failure|failed|stream:error)[ >]")
Item = TypeVar("Item")
Value = TypeVar("Value")


def in_parallel(work: Callable[[Item], Value], items: Iterable[Item], threads: int = THREADS) -> list[Value]:
    with concurrent.futures.ThreadPoolExecutor(threads) as pool:
        return list(pool.map(work, items))


def connect(server: Server, number: int) -> tuple[Client, Account]:
    """An open stream, and the account with this number. The accounts are spread evenly over the nodes."""
    client = Client(server.endpoints[number % len(server.endpoints)], "tcp").open()
    return client, Account(f"user{number}@{server.domain}", PASSWORD)


def register(server: Server, accounts: int) -> None:
    """Creates the accounts with the numbers below this one (XEP-0077). Each costs the server some 10 to 20 ms."""

    def create(number: int) -> None:
        client, account = connect(server, number)
        with client.socket:
            if (result := client.register(account)) != "result":
                raise ConnectionError(f"{account.jid} is not registered: {result}")

    in_parallel(create, range(accounts))


class Session:
    """A session of an existing account."""

    def __init__(self, server: Server, number: int, has_management: bool = False) -> None:
        """Logs in, binds a resource and sends presence. With `has_management`, it enables XEP-0198."""
        self.has_management = has_management
        # The counts of XEP-0198.
        self.sent = self.handled = self.acknowledged = 0
        # Messages that it has sent and received.
        self.messages = 0
        # Its messages are done when these arrivals and the acknowledgement have come.
        self.awaited = 0
        self.is_acknowledged = True

        client, account = connect(server, number)
        # All servers have SCRAM-SHA-1. With PLAIN, the server would run PBKDF2 at each login.
        # A server may still be ending the last session of the account, so no resource is used twice.
        client.log_in(account, "SCRAM-SHA-1", secrets.token_hex(4))
        self.socket, self.user, self.jid, self.unread = client.socket, account.user, client.jid.encode(), b""
        # Pending messages can come before the presence, and stay unread.
        self.unread = self.ask("<presence/>", "<presence").string
        if has_management:
            self.ask(ENABLE, "<enabled[^>]*>")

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
            self.ask(STREAM_END, STREAM_END)

    def acknowledge(self) -> None:
        self.socket.sendall(b"<a %s h='%d'/>" % (MANAGEMENT, self.handled))
        self.acknowledged = self.handled

    def count_archive(self) -> int:
        """The number of messages in its archive (XEP-0313, XEP-0059 §2.7)."""
        page = "<set xmlns='http://jabber.org/protocol/rsm'><max>0</max></set>"
        query = f"<iq type='set' id='c'><query xmlns='urn:xmpp:mam:2'>{page}</query></iq>"
        self.sent, self.handled = self.sent + 1, self.handled + 1
        timeout_s = self.socket.gettimeout()
        self.socket.settimeout(TIMEOUT_S)
        count = int(self.ask(query, r"<count>(\d+)</count>.*</iq>")[1])
        self.socket.settimeout(timeout_s)
        return count
