"""The client of one user: login, stream management (XEP-0198), client state (XEP-0352), and sleep."""

import asyncio
import base64
import contextlib
import re
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from typing import TypeVar

from day import stanzas
from day.ledger import Delivery, Ledger
from day.plan import AWAKE_S, is_sleeper
from day.stream import Stream, TlsStream, attribute, content
from harness import xmpp
from harness.endpoint import Account, Endpoint
from sessions import PASSWORD

ANSWER_TIMEOUT_S = 120
PHONES_AT_ONCE = 50
# Messages whose arrival is checked have ids with this prefix.
TRACKED = "day-"
CHAT_STATE_ID = "state"
REQUEST_ACKNOWLEDGEMENT = f"<r xmlns='{xmpp.SM}'/>"
NODE = re.compile(r"<items [^>]*node='([^']*)")


class Phone:
    def __init__(self, user: int, endpoints: list[Endpoint], ledger: Ledger) -> None:
        self.user, self._endpoints, self._ledger = user, endpoints, ledger
        self.capabilities = stanzas.WITHOUT_NOTIFICATIONS
        self.has_tls = True
        self._is_online = False
        self.logins = 0
        self._is_active = False
        self._stream: Stream | None = None
        self._stream_id = ""
        self._connections = self._requests = self._handled = self._acknowledged = 0
        # The number of stanzas sent with stream management, and the last of them, which the server may still lack.
        self._sent = 0
        self._unacknowledged: list[str] = []
        # The count that ends `send_acknowledged`. A lower one responds to an earlier request.
        self._awaited_count = 0
        # By the id of a request, or by the name of another element.
        self._answers: dict[str, asyncio.Future[str]] = {}
        self._results: list[str] = []
        self._lock = asyncio.Lock()
        self._rest_timer: asyncio.TimerHandle | None = None

    def connection(self) -> Stream | None:
        """The stream, if messages can arrive on it now."""
        return self._stream if self._is_online else None

    def write(self, text: str) -> None:
        assert self._stream, f"user{self.user} has no connection"
        self._stream.write(text)

    def _track(self, stanza: str) -> str:
        """Keeps a stanza for resending, and returns it. It must be written before any other."""
        self._sent += 1
        self._unacknowledged.append(stanza)
        return stanza

    def send(self, stanza: str) -> None:
        self.write(self._track(stanza))

    def has_unacknowledged_message(self) -> bool:
        return any(attribute(stanza, "id").startswith(TRACKED) for stanza in self._unacknowledged)

    async def _exchange(self, text: str, key: str) -> str:
        answer = self._answers[key] = asyncio.Future()
        self.write(text)
        try:
            async with asyncio.timeout(ANSWER_TIMEOUT_S):
                return await answer
        except TimeoutError:
            raise TimeoutError(f"user{self.user} has no answer to {text[:200]}") from None
        finally:
            del self._answers[key]

    async def ask(self, kind: str, payload: str, to: str | None = None) -> str:
        self._requests += 1
        id = f"q{self._requests}"
        return await self._exchange(self._track(xmpp.iq(kind, payload, to, id)), id)

    async def ping(self) -> None:
        await self.ask("get", xmpp.PING, stanzas.DOMAIN)

    def send_message(self, message: str) -> None:
        """Requests an acknowledgement after it, as Conversations and Monal do."""
        self.write(self._track(message) + REQUEST_ACKNOWLEDGEMENT)

    async def send_acknowledged(self, message: str) -> None:
        """As `send_message`, and waits for the acknowledgement."""
        text = self._track(message) + REQUEST_ACKNOWLEDGEMENT
        self._awaited_count = self._sent
        await self._exchange(text, "a")

    async def read_archive(self, query: str, room: str | None = None) -> list[str]:
        """The ids that the senders have given to the messages."""
        self._results = []
        await self.ask("set", query, room)
        return self._results

    async def read_newest(self, count: int, owner: str) -> list[str]:
        """As `read_archive`, for at least this many of the newest messages. A server limits the size of a page."""
        self._results = []
        before = ""
        while len(self._results) < count:
            query = stanzas.archive_query(f"<max>{count}</max><before>{before}</before>")
            before = content(await self.ask("set", query, owner), "first")
            if not before:
                break
        return self._results

    def _choose_endpoint(self) -> Endpoint:
        """Each connection goes to the next node, as behind a load balancer."""
        self._connections += 1
        nodes = len(self._endpoints)
        # Sleepers have odd numbers. Without the shift, they would use only half of an even number of nodes.
        shift = self.user // nodes
        return self._endpoints[(self.user + shift + self._connections) % nodes]

    async def _authenticate(self) -> None:
        endpoint = self._choose_endpoint()
        stream = TlsStream(self._handle, endpoint.domain) if self.has_tls else Stream(self._handle)
        await stream.connect(endpoint.address, endpoint.c2s_tls if self.has_tls else endpoint.c2s)
        self._stream = stream
        account = Account(stanzas.jid(self.user), PASSWORD)
        header, scram = xmpp.stream_header(account.domain), xmpp.Scram(account, "SCRAM-SHA-1")
        await self._exchange(header, "stream:features")
        challenge = await self._exchange(xmpp.auth("SCRAM-SHA-1", scram.first), "challenge")
        proof = scram.final(base64.b64decode(content(challenge, "challenge")).decode())
        await self._exchange(xmpp.response(xmpp.SASL, proof), "success")
        await self._exchange(header, "stream:features")

    async def log_in(self) -> None:
        self.logins += 1
        await self._authenticate()
        await self._exchange(xmpp.bind(stanzas.RESOURCE), "bind")

    async def enable_features(self) -> None:
        self._sent, self._unacknowledged = 0, []
        self._stream_id = attribute(await self._exchange(xmpp.ENABLE, "enabled"), "id")
        await asyncio.gather(
            self.ask("set", "<enable xmlns='urn:xmpp:carbons:2'/>"),
            self.ask("set", f"<enable xmlns='urn:xmpp:push:0' jid='{stanzas.PUSH_SERVICE}' node='{self.user}'/>"),
        )

    async def appear(self) -> None:
        """Sends presence, and enters the room."""
        caps, occupant = self.capabilities.element, f"{stanzas.room(self.user)}/user{self.user}"
        join = f"<presence to='{occupant}'><x xmlns='{stanzas.MUC}'><history maxchars='0'/></x>{caps}</presence>"
        await self._exchange(self._track(f"<presence>{caps}</presence>") + self._track(join), "presence")
        self._is_online = True

    async def log_out(self) -> None:
        assert self._stream
        self._is_online = False
        if self._stream_id:
            self.write(self._acknowledge())
        await asyncio.wait_for(self._stream.end(), ANSWER_TIMEOUT_S)

    @contextlib.asynccontextmanager
    async def awake(self) -> AsyncIterator[None]:
        """Makes the phone connected and active, for one action at a time."""
        async with self._lock:
            if self._rest_timer:
                self._rest_timer.cancel()
            if not self._stream:
                start = time.monotonic()
                await self._authenticate()
                await self._exchange(xmpp.resume(self._stream_id, self._handled), "resumed")
                self._ledger.record("resumption", start, time.monotonic())
                self._is_online = True
            if not self._is_active:
                self._is_active = True
                self.write(stanzas.ACTIVE)
            yield
            self._rest_timer = asyncio.get_running_loop().call_later(AWAKE_S / self._ledger.speed, self.rest)

    async def wake(self) -> None:
        async with self.awake():
            pass

    async def keep_alive(self) -> None:
        """Sends a ping without becoming active."""
        async with self._lock:
            await self.ping()

    def rest(self) -> None:
        self._is_active = False
        self.write((self._acknowledge() if self._acknowledged < self._handled else "") + stanzas.INACTIVE)
        if is_sleeper(self.user):
            self.disconnect()

    def disconnect(self) -> None:
        if self._rest_timer:
            self._rest_timer.cancel()
        if self._stream:
            self._stream.disconnect()
        self._stream, self._is_online = None, False

    def _acknowledge(self) -> str:
        self._acknowledged = self._handled
        return f"<a xmlns='{xmpp.SM}' h='{self._handled}'/>"

    def _handle(self, name: str, element: str) -> None:
        self._handled += name in ("message", "presence", "iq")
        if name in ("failure", "failed", "stream:error") or "<error " in element:
            self._handle_error(element)
        elif name == "presence":
            self._ledger.count("presences")
            if "code='110'" in element:
                self._answer(name, element)
        elif name == "message":
            self._handle_message(element)
        elif name == "r":
            self.write(self._acknowledge())
        elif name == "iq" and attribute(element, "type") == "result":
            self._answer(attribute(element, "id"), element)
        elif name == "iq":
            payload = self.capabilities.answer if stanzas.DISCO in element else ""
            self.send(xmpp.iq("result", payload, attribute(element, "from"), attribute(element, "id")))
        else:
            if name == "enabled":
                self._handled = self._acknowledged = 0
            elif name in ("a", "resumed"):
                self._drop_acknowledged(int(attribute(element, "h")))
            # XEP-0198 §5.
            if name == "resumed" and self._unacknowledged:
                self._ledger.count("resends")
                self.write("".join(self._unacknowledged))
            if name != "a" or int(attribute(element, "h")) >= self._awaited_count:
                self._answer(name, element)

    def _drop_acknowledged(self, handled: int) -> None:
        count = handled - (self._sent - len(self._unacknowledged))
        if 0 <= count <= len(self._unacknowledged):
            del self._unacknowledged[:count]
        else:
            self._ledger.errors.append(
                f"user{self.user} has sent {self._sent} stanzas, but the server counts {handled}"
            )

    def _answer(self, key: str, element: str) -> None:
        if (answer := self._answers.get(key)) and not answer.done():
            answer.set_result(element)

    def _handle_error(self, element: str) -> None:
        # A server may refuse a chat state for a user who is between two sessions (RFC 6121 §8.5.2.2.1).
        if attribute(element, "id") == CHAT_STATE_ID and "<service-unavailable" in element:
            return
        error = f"user{self.user} has got {element[:200]} … {element[-300:]}"
        self._ledger.errors.append(error)
        for answer in self._answers.values():
            if not answer.done():
                answer.set_exception(ConnectionError(error))

    def _handle_message(self, element: str) -> None:
        ledger = self._ledger
        if "<forwarded" in element:
            ledger.count("messages from archives")
            self._results.append(attribute(element[element.index("<message", 1) :], "id"))
            # Only a phone that has changed its session may need the archive for a message of the run.
            if self.logins > 1:
                ledger.settle(Delivery(self.user, self._results[-1]))
        elif node := NODE.search(element):
            ledger.count("PEP notifications")
            ledger.settle(Delivery(self.user, f"{attribute(element, 'from')} {node[1]}"))
        elif (id := attribute(element, "id")).startswith(TRACKED):
            ledger.count("messages")
            if not ledger.settle(Delivery(self.user, id)) and self.logins == 1:
                ledger.errors.append(f"user{self.user} has got a second copy of {element[:500]}")


AnyPhone = TypeVar("AnyPhone", bound=Phone)


async def for_each(phones: Iterable[AnyPhone], work: Callable[[AnyPhone], Awaitable[None]]) -> None:
    remaining = iter(phones)

    async def take_turns() -> None:
        for phone in remaining:
            await work(phone)

    await asyncio.gather(*(take_turns() for _ in range(PHONES_AT_ONCE)))
