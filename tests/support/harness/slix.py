"""slixmpp, for the tests whose point is a real library. The wrapper waits for what it expects, with deadlines."""

import asyncio
import copy
import functools
import itertools
import logging
import sys
from collections.abc import Callable, Container
from typing import Any
from xml.etree import ElementTree
from xml.etree.ElementTree import Element

import slixmpp
from slixmpp.xmlstream import StanzaBase, XMLStream
from slixmpp.xmlstream.handler import Callback
from slixmpp.xmlstream.matcher import StanzaPath

from .compat import Self
from .endpoint import Account, Endpoint
from .wait import TIMEOUT_S
from .xmpp import iq, name

AVAILABLE = ("available", "away", "chat", "dnd", "xa")
_numbers = itertools.count()
logging.getLogger("slixmpp").setLevel(logging.ERROR)


def once(stream: XMLStream, event: str) -> asyncio.Future[Any]:
    """A future that ends with the next event of this name."""
    future = asyncio.get_running_loop().create_future()
    stream.add_event_handler(event, lambda data: None if future.done() else future.set_result(data), disposable=True)
    return future


class SlixClient(slixmpp.ClientXMPP):
    """A client of one account. Stanzas that arrive wait in `messages` and `presences` until asked for.

    Without an endpoint, it finds the server by DNS and trusts the authorities of the system.
    """

    def __init__(
        self,
        endpoint: Endpoint | None,
        account: Account,
        direct_tls: bool = False,
        register: bool = False,
        resource: str = "slix",
    ) -> None:
        context = endpoint.tls_context() if endpoint else None
        super().__init__(f"{account.jid}/{resource}", account.password, ssl_context=context)
        self.endpoint, self.direct_tls = endpoint, direct_tls
        self.messages: asyncio.Queue[Any] = asyncio.Queue()
        self.presences: asyncio.Queue[Any] = asyncio.Queue()
        if endpoint:
            self.enable_plaintext, self.enable_starttls, self.enable_direct_tls = False, not direct_tls, direct_tls
        self.auto_authorize, self.auto_subscribe = None, False
        if sys.version_info < (3, 11):
            # The last slixmpp for Python 3.10 tries SCRAM-PLUS without binding data, which uses up the login attempts.
            self.plugin["feature_mechanisms"].use_mechs = {"SCRAM-SHA-512", "SCRAM-SHA-256", "SCRAM-SHA-1", "PLAIN"}
        self.register_plugin("xep_0030")
        self.register_plugin("xep_0199")
        if register:
            self.register_plugin("xep_0077", {"force_registration": True})
            self.add_event_handler("register", self.register_account)
        self.register_handler(Callback("all presence", StanzaPath("presence"), self.presences.put_nowait))
        self.add_event_handler("message", self.messages.put_nowait)

    async def register_account(self, _form: object) -> None:
        request = self.make_iq_set()
        request["register"]["username"], request["register"]["password"] = self.boundjid.user, self.password
        await request.send(timeout=TIMEOUT_S)

    async def log_in(self, online: bool = True) -> Self:
        """Connects, logs in and binds; then asks for the roster and, if `online`, sends presence."""
        started, failures = once(self, "session_start"), {once(self, "failed_all_auth"): "no mechanism worked"}
        if self.endpoint:
            failures[once(self, "connection_failed")] = "no connection"
            self.connect(self.endpoint.address, self.endpoint.c2s_tls if self.direct_tls else self.endpoint.c2s)
        else:
            self.connect()
        await asyncio.wait([started, *failures], timeout=TIMEOUT_S, return_when=asyncio.FIRST_COMPLETED)
        if not started.done():
            reasons = [f"{reason}: {failure.result()}" for failure, reason in failures.items() if failure.done()]
            raise ConnectionError(f"{self.boundjid}: {reasons or 'the login takes too long'}")
        await self.get_roster(timeout=TIMEOUT_S)
        if online:
            self.send_presence()
            await self.presence_from(self.boundjid.full)
        return self

    async def log_out(self) -> None:
        """Closes the stream in order."""
        await self.disconnect(wait=TIMEOUT_S)

    async def presence_from(self, jid: str, kinds: Container[str] = AVAILABLE) -> Any:
        """The next presence of one of these kinds from this bare or full JID; others before it are dropped."""
        while True:
            try:
                got = await asyncio.wait_for(self.presences.get(), TIMEOUT_S)
            except asyncio.TimeoutError:
                raise AssertionError(f"{self.boundjid}: no presence {kinds} from {jid}") from None
            sender = got["from"].full if "/" in jid else got["from"].bare
            if sender == jid and got["type"] in kinds:
                return got

    async def message(self) -> Any:
        """The next message."""
        return await asyncio.wait_for(self.messages.get(), TIMEOUT_S)

    async def contact(self, jid: str, subscription: str) -> Any:
        """The roster's item of `jid` once the subscription is as expected: name, groups and so on.

        The item is from the library's copy, because the server may answer that nothing has changed (RFC 6121 §2.6).
        """

        async def poll() -> Any:
            while True:
                await self.get_roster(timeout=TIMEOUT_S)
                if self.client_roster.has_jid(jid) and self.client_roster[jid]["subscription"] == subscription:
                    return self.client_roster[jid]

        return await asyncio.wait_for(poll(), TIMEOUT_S)


async def befriend(alice: SlixClient, bob: SlixClient) -> None:
    """Subscribes both ways, and waits until each has seen the other's presence."""
    for one, other in ((alice, bob), (bob, alice)):
        one.send_presence(pto=other.boundjid.bare, ptype="subscribe")
        await other.presence_from(one.boundjid.bare, ("subscribe",))
        other.send_presence(pto=one.boundjid.bare, ptype="subscribed")
        await one.presence_from(other.boundjid.bare, ("subscribed",))
        await one.presence_from(other.boundjid.full)
    await alice.contact(bob.boundjid.bare, "both")
    await bob.contact(alice.boundjid.bare, "both")


@functools.cache
def _selector(path: str) -> Any:
    # The import is slow, and few tests need it.
    import elementpath

    return elementpath.Selector(path)


def matches(stanza: Element, path: str) -> bool:
    """Whether an XPath finds something in a document that consists of the stanza."""
    return bool(_selector(path).select(ElementTree.ElementTree(stanza)))


class Inbox:
    """The stanzas that a stream has received and that nobody has expected yet. Their names have no namespaces."""

    def __init__(self, stream: XMLStream, owner: Callable[[], str]) -> None:
        self.stream, self.owner = stream, owner
        self.stanzas: list[Element] = []
        self.changed = asyncio.Event()
        stream.add_filter("in", self._take)

    def _take(self, stanza: StanzaBase) -> StanzaBase:
        xml = copy.deepcopy(stanza.xml)
        for element in xml.iter():
            element.tag = name(element)
        if xml.tag in ("message", "presence", "iq"):
            self.stanzas.append(xml)
            self.changed.set()
        return stanza

    def send(self, xml: str) -> None:
        """Sends text, in order with the stanzas of the library."""
        self.stream.send(xml)

    def has(self, path: str) -> bool:
        """Whether such a stanza has arrived."""
        return any(matches(stanza, path) for stanza in self.stanzas)

    async def expect(self, path: str) -> Element:
        """Waits for the oldest such stanza and removes it."""

        async def arrival() -> Element:
            while not (found := [stanza for stanza in self.stanzas if matches(stanza, path)]):
                self.changed.clear()
                await self.changed.wait()
            self.stanzas.remove(found[0])
            return found[0]

        try:
            return await asyncio.wait_for(arrival(), TIMEOUT_S)
        except asyncio.TimeoutError:
            last = "\n".join(ElementTree.tostring(stanza, "unicode")[:600] for stanza in self.stanzas[-5:])
            raise AssertionError(f"{self.owner()} has not received {path}; the last stanzas:\n{last}") from None

    async def ask(self, kind: str, to: str | None, payload: str, path: str = "/iq[@type='result']") -> Element:
        """Sends a request and returns the answer, which has to match the path."""
        request = f"request{next(_numbers)}"
        self.send(iq(kind, payload, to, request))
        answer = await self.expect(f"/iq[@id='{request}']")
        text = ElementTree.tostring(answer, "unicode")
        assert matches(answer, path), f"{self.owner()}: the answer to {payload} is not {path}: {text}"
        return answer
