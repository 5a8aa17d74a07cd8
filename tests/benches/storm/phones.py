"""The phones whose sessions are on one node. Each node's phones have their own process."""

import asyncio
import collections
import contextlib
import dataclasses
import gc
import random
import re
import time
from multiprocessing.connection import Connection

from day import stanzas
from day.ledger import Delivery, Ledger
from day.phone import TRACKED, Phone, for_each
from day.plan import is_sleeper
from day.stream import attribute
from harness import xmpp
from harness.endpoint import Endpoint
from harness.wait import TIMEOUT_S
from sleepers import PUSH_SERVICE
from storm.cluster import Users

# Of this many phones with a session on a surviving node, one is connected through the killed node.
RELAYED_ONE_IN = 8
# Of this many returning phones, one is sent a message right after the kill.
MESSAGED_ONE_IN = 20
ATTEMPTS = 5
MAX_RETRY_DELAY_S = 2
# Handshakes are most of the generator's work. With thousands in lockstep, its own backlog would exceed the login
# timeout. There is no limit on the phones that are past authentication.
HANDSHAKES_AT_ONCE = 500
CONDITION = re.compile(r"<([\w-]+) xmlns='urn:ietf:params:xml:ns:xmpp-(?:stanzas|streams)'")


@dataclasses.dataclass
class Returns:
    """What became of the phones that had to reconnect."""

    outcomes: collections.Counter[str] = dataclasses.field(default_factory=collections.Counter)
    # The errors of failed attempts.
    failures: collections.Counter[str] = dataclasses.field(default_factory=collections.Counter)
    # Seconds until each phone was online again.
    seconds: list[float] = dataclasses.field(default_factory=list)
    stranded: int = 0
    # Errors that reached phones which were online, such as a closed connection.
    errors: list[str] = dataclasses.field(default_factory=list)
    lost_messages: int = 0


def describe(error: str) -> str:
    """Without names and ids, so that equal errors can be counted."""
    condition = CONDITION.search(error)
    return condition[1] if condition else re.sub(r"\d+", "N", error)[:80]


class StormPhone(Phone):
    def __init__(self, user: int, node: Endpoint, ledger: Ledger, has_room: bool) -> None:
        super().__init__(user, [node], ledger)
        self._has_room = has_room

    async def arrive(self) -> None:
        """The login before the storm. To shorten the setup, the phone uses no TLS and is inactive from the start."""
        self.has_tls = False
        await self.log_in()
        self.write(stanzas.INACTIVE)
        await self._start_session()
        self.rest()

    async def relay_through(self, node: Endpoint) -> None:
        self.disconnect()
        self._endpoints = [node]
        await self._authenticate()
        assert await self._resume(), f"user{self.user} cannot resume its stream"

    def expect_disconnection(self) -> None:
        self._is_online = False

    async def come_back(self, nodes: list[Endpoint], handshakes: asyncio.Semaphore) -> str:
        """One attempt. Returns its outcome."""
        self.disconnect()
        self._endpoints = nodes
        self.has_tls = True
        async with handshakes:
            await self._authenticate()
        # A sleeping app may have been closed, and then has no stream to resume.
        tries_resumption = self._stream_id and not is_sleeper(self.user)
        if tries_resumption and await self._resume():
            return "resumptions"
        self.logins += 1
        self._stream_id = ""
        await self._exchange(xmpp.bind(stanzas.RESOURCE), "bind")
        await self.ask("get", "<query xmlns='jabber:iq:roster'/>")
        await self._start_session()
        return "logins after a refused resumption" if tries_resumption else "logins"

    async def _resume(self) -> bool:
        response = await self._exchange(xmpp.resume(self._stream_id, self._handled), "resumed")
        self._is_online = response.startswith("<resumed")
        return self._is_online

    async def _start_session(self) -> None:
        self._sent = 0
        self._unacknowledged = []
        enabled = await self._exchange(xmpp.ENABLE, "enabled")
        if self._has_room:
            await self.appear()
        else:
            self.send(f"<presence>{self.capabilities.element}</presence>")
        await self.ask("set", f"<enable xmlns='urn:xmpp:push:0' jid='{PUSH_SERVICE}' node='{self.user}'/>")
        self._stream_id = attribute(enabled, "id")
        self._is_online = True

    def _handle_error(self, element: str) -> None:
        if element.startswith("<failed") and "<item-not-found" in element:
            self._answer("resumed", element)
        elif self._is_online:
            super()._handle_error(element)
        else:
            for answer in self._answers.values():
                if not answer.done():
                    answer.set_exception(ConnectionError(element))


class Fleet:
    def __init__(self, users: Users, nodes: list[Endpoint], home: int) -> None:
        self._nodes = nodes
        self._home = home
        self._ledger = Ledger()
        self._returns = Returns()
        self._handshakes = asyncio.Semaphore(HANDSHAKES_AT_ONCE)
        self._random = random.Random(home)
        self._phones = [
            StormPhone(user, nodes[home], self._ledger, users.have_rooms) for user in users.with_phone_on(home)
        ]

    async def follow(self, parent: Connection) -> None:
        """Each step responds to the parent, and the next one waits for it. Connections are served meanwhile."""
        await for_each(self._phones, StormPhone.arrive)
        parent.send(None)

        victim: int = await asyncio.to_thread(parent.recv)
        returning = await self._prepare(victim)
        recipients = [phone.user for phone in self._random.sample(returning, len(returning) // MESSAGED_ONE_IN)]
        arrivals = [self._ledger.expect(Delivery(user, TRACKED)) for user in recipients]
        parent.send(recipients)

        killed_at: float = await asyncio.to_thread(parent.recv)
        await asyncio.gather(*(self._bring_back(phone, victim, killed_at) for phone in returning))
        parent.send(None)

        await asyncio.to_thread(parent.recv)
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(asyncio.gather(*arrivals), TIMEOUT_S)
        self._returns.lost_messages = len(self._ledger.awaited)
        self._returns.errors = [describe(error) for error in self._ledger.errors]
        parent.send(self._returns)
        # Thousands of disconnections would disturb the others, who may still be waiting for messages.
        await asyncio.Future()

    async def _prepare(self, victim: int) -> list[StormPhone]:
        """Returns the phones that depend on the victim."""
        returning = self._phones
        if victim != self._home:
            connected = [phone for phone in self._phones if not is_sleeper(phone.user)]
            returning = self._random.sample(connected, len(self._phones) // RELAYED_ONE_IN)
            await for_each(returning, lambda phone: phone.relay_through(self._nodes[victim]))
        for phone in returning:
            phone.expect_disconnection()
        return returning

    async def _bring_back(self, phone: StormPhone, victim: int, killed_at: float) -> None:
        survivors = [node for number, node in enumerate(self._nodes) if number != victim]
        for _ in range(ATTEMPTS):
            try:
                outcome = await phone.come_back(survivors, self._handshakes)
            except OSError as error:
                self._returns.failures[describe(str(error))] += 1
                phone.disconnect()
                await asyncio.sleep(self._random.uniform(0, MAX_RETRY_DELAY_S))
            else:
                self._returns.outcomes[outcome] += 1
                self._returns.seconds.append(time.monotonic() - killed_at)
                return
        self._returns.stranded += 1


def run(parent: Connection, users: Users, nodes: list[Endpoint], home: int) -> None:
    gc.disable()
    asyncio.run(Fleet(users, nodes, home).follow(parent))
