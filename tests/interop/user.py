"""A slixmpp client that sends XML text, and waits for stanzas by XPath."""

import asyncio
import copy
import functools
import itertools
import os
from collections.abc import Callable
from xml.etree import ElementTree
from xml.etree.ElementTree import Element

import elementpath
from slixmpp.xmlstream import StanzaBase, XMLStream

from harness.slix import Person
from lab import Server

STEP_S = int(os.environ.get("ALTHING_TEST_DEADLINE_S", "30"))
PASSWORD = "password of the tests"
_numbers = itertools.count()
_selector = functools.cache(elementpath.Selector)


def unique(prefix: str) -> str:
    """A name that was not used before."""
    return f"{prefix}{next(_numbers)}"


def matches(stanza: Element, path: str) -> bool:
    """Whether an XPath finds something in a document that consists of the stanza."""
    return bool(_selector(path).select(ElementTree.ElementTree(stanza)))


class Inbox:
    """The stanzas that a stream has received and that nobody has expected yet. Their names have no namespaces."""

    def __init__(self, stream: XMLStream, name: Callable[[], str]) -> None:
        self.stream, self.name = stream, name
        self.stanzas: list[Element] = []
        self.changed = asyncio.Event()
        stream.add_filter("in", self._take)

    def _take(self, stanza: StanzaBase) -> StanzaBase:
        xml = copy.deepcopy(stanza.xml)
        for element in xml.iter():
            element.tag = element.tag.rpartition("}")[2]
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
        try:
            async with asyncio.timeout(STEP_S):
                while not (found := [stanza for stanza in self.stanzas if matches(stanza, path)]):
                    self.changed.clear()
                    await self.changed.wait()
        except TimeoutError:
            last = "\n".join(ElementTree.tostring(stanza, "unicode")[:600] for stanza in self.stanzas[-5:])
            raise AssertionError(f"{self.name()} has not received {path}; the last stanzas:\n{last}") from None
        self.stanzas.remove(found[0])
        return found[0]

    async def ask(self, kind: str, to: str | None, payload: str, path: str = "/iq[@type='result']") -> Element:
        """Sends a request and returns the answer, which has to match the path."""
        request, address = unique("request"), f" to='{to}'" if to else ""
        self.send(f"<iq type='{kind}' id='{request}'{address}>{payload}</iq>")
        answer = await self.expect(f"/iq[@id='{request}']")
        text = ElementTree.tostring(answer, "unicode")
        assert matches(answer, path), f"{self.name()}: the answer to {payload} is not {path}: {text}"
        return answer


class User(Inbox):
    """A client that is online."""

    def __init__(self, server: Server, bare: str, resource: str, register: bool) -> None:
        self.server, self.bare, self.full = server, bare, f"{bare}/{resource}"
        # The clients of a cluster are on different nodes.
        self.place = server.places[next(_numbers) % len(server.places)]
        self.client = Person(self.place, (bare, PASSWORD), register=register, resource=resource)
        # The library's SCRAM would take a third of the time of all checks.
        self.client.plugin["feature_mechanisms"].use_mech = "PLAIN"
        super().__init__(self.client, lambda: self.full)

    def say(self, to: str, text: str, more: str = "", kind: str = "chat") -> None:
        """Sends a message whose id and body are the text."""
        self.send(f"<message to='{to}' type='{kind}' id='{text}'><body>{text}</body>{more}</message>")

    async def hear(self, sender: str, text: str) -> Element:
        """Waits for a message."""
        return await self.expect(f"/message[@from='{sender}'][not(@type='error')][body='{text}']")

    async def see(self, sender: str, kind: str | None = None, more: str = "") -> Element:
        """Waits for presence of this type."""
        condition = f"@type='{kind}'" if kind else "not(@type)"
        return await self.expect(f"/presence[@from='{sender}'][{condition}]{more}")

    async def leave(self) -> None:
        """Closes the stream in order."""
        await self.client.leave()


class Scene:
    """The clients of one check."""

    def __init__(self) -> None:
        self.streams: list[XMLStream] = []

    async def _arrive(self, user: User) -> User:
        self.streams.append(user.client)
        await user.client.arrive()
        return user

    async def user(self, server: Server, name: str | None = None) -> User:
        """A client of a new account."""
        return await self._arrive(User(server, f"{name or unique('user')}@{server.domain}", "first", True))

    async def device(self, user: User) -> User:
        """Another client of an account."""
        return await self._arrive(User(user.server, user.bare, unique("device"), False))

    async def contacts(self, here: Server, there: Server) -> tuple[User, User]:
        """Clients of two new accounts that are subscribed to each other (RFC 6121 §3.1)."""
        alice, bob = await self.user(here), await self.user(there)
        for one, other in ((alice, bob), (bob, alice)):
            one.send(f"<presence to='{other.bare}' type='subscribe'/>")
            await other.see(one.bare, "subscribe")
            other.send(f"<presence to='{one.bare}' type='subscribed'/>")
            await one.see(other.full)
        for one, other in ((alice, bob), (bob, alice)):
            await one.expect(f"/iq/query/item[@jid='{other.bare}'][@subscription='both']")
        return alice, bob

    def close(self) -> None:
        """Closes the connections that are still open."""
        for stream in self.streams:
            stream.abort()
