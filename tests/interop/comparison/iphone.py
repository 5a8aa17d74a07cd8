"""Scripts with an app that has the habits of Monal 6. They compare what its user sees, not the stanzas behind it.

- Each new stream purges the offline messages (XEP-0013) without asking about them.
- The archive is read only after an id that the app has seen. Without one, the app merely notes the newest id.
- Each `<a/>` is followed by another `<r/>` while any stanza is unacknowledged (XEP-0198).
- Unacknowledged messages are sent again on the next stream, whatever their size.

The peers disagree about the purge: with Prosody the user sees the pending chats, and with ejabberd only those that
follow a known id in the archive. Althing must show them all.
"""

import collections
import contextlib
import itertools
from collections.abc import Callable, Iterator, Sequence
from xml.etree.ElementTree import Element

from harness import xmpp
from harness.client import Client
from harness.xmpp import name
from player import Play, Side
from stanzas import CARBONS, INFO, MAM, history, message, text

ADDRESS = "bob/iphone"
PURGE = "<offline xmlns='http://jabber.org/protocol/offline'><purge/></offline>"
PAGE_MESSAGES = 50
# The real app never gives up.
MAX_CONNECTIONS = 3
# With more requests than this for one stanza, the app is spinning.
MAX_REQUESTS_PER_STANZA = 5
# Above the limit of all three servers, which is 256 KiB.
PASTE_BYTES = 300_000


class App:
    """The app on one server."""

    client: Client

    def __init__(self, side: Side) -> None:
        self.side = side
        # The texts that have appeared since the app was opened.
        self.screen: list[str] = []
        self.last_id: str | None = None
        self.seen_ids: set[str] = set()
        self.unacknowledged: collections.deque[str] = collections.deque()
        self.responses: dict[str, Element] = {}
        # Messages wait here until the app has caught up.
        self.incoming: list[Element] = []
        self.handled = self.acknowledged = self.requests = 0
        self.is_request_open = False
        self._numbers = itertools.count()

    def use(self, stanzas: Sequence[str]) -> None:
        """Opens the app, sends each stanza after the acknowledgement of the last, and ends the stream."""
        self.screen = []
        drafts = collections.deque(stanzas)
        for _ in range(MAX_CONNECTIONS):
            with contextlib.suppress(ConnectionError), self._connect():
                while drafts:
                    self._send(drafts.popleft())
                    self._read_until(lambda: not self.unacknowledged)
                self._ask("get", xmpp.PING, "$domain")
                self._read_until(lambda: not self.unacknowledged)
                self._show_incoming()
                self._acknowledge()
                self.client.close()
                break
        else:
            self.side.record(ADDRESS, Element("stuck"))
        if self.requests > MAX_REQUESTS_PER_STANZA * (self.acknowledged + len(self.unacknowledged)):
            self.side.record(ADDRESS, Element("spinning"))
        # In one element, so that the order counts.
        self.side.record(ADDRESS, Element("screen", texts=" ".join(self.screen)))

    @contextlib.contextmanager
    def _connect(self) -> Iterator[None]:
        self.client = Client(self.side.endpoint, "starttls").open()
        with self.client.socket:
            self.client.authenticate(self.side.account(ADDRESS)).bind(ADDRESS.partition("/")[2])
            self.client.send(xmpp.ENABLE)
            self.client.next("enabled")
            self.handled = self.acknowledged = self.requests = 0
            self.is_request_open = False
            unsent = [stanza for stanza in self.unacknowledged if stanza.startswith("<message")]
            self.unacknowledged.clear()
            self._post("get", "<query xmlns='jabber:iq:roster'/>")
            discovery = self._post("get", INFO, "$bob")
            self._post("set", PURGE)
            for stanza in ("<presence/>", *unsent):
                self._send(stanza)
            self._post("set", CARBONS)
            assert self._response(discovery).find(f".//{{*}}feature[@var='{MAM}']") is not None, "no archive"
            self._catch_up()
            yield

    def _catch_up(self) -> None:
        is_new = self.last_id is None
        while True:
            page = "<max>1</max><before/>" if is_new else f"<max>{PAGE_MESSAGES}</max><after>{self.last_id}</after>"
            end = self._ask("set", history(page)).find("{*}fin")
            assert end is not None, f"{self.side.endpoint.domain} refuses {page}"
            for stanza in list(self.incoming):
                if (result := stanza.find("{*}result")) is not None:
                    self.incoming.remove(stanza)
                    if not is_new:
                        self._show(result, result.get("id"))
            self.last_id = end.findtext(".//{*}last") or self.last_id
            if is_new or end.get("complete") == "true":
                return

    def _show_incoming(self) -> None:
        for stanza in self.incoming:
            if stanza.get("type") == "error":
                self.screen.append(f"undelivered:{stanza.get('id')}")
            else:
                mark = stanza.find("{*}stanza-id")
                self._show(stanza, None if mark is None else mark.get("id"))
        self.incoming.clear()

    def _show(self, element: Element, id: str | None) -> None:
        if id in self.seen_ids:
            return
        if id:
            self.seen_ids.add(id)
            self.last_id = id
        # The app's own messages are on the screen already.
        is_own = any(it.get("from", "").startswith(self.side.values["bob"]) for it in element.iterfind(".//{*}message"))
        if not is_own and (body := element.findtext(".//{*}body")):
            self.screen.append(body)

    def _ask(self, kind: str, payload: str, to: str | None = None) -> Element:
        return self._response(self._post(kind, payload, to))

    def _post(self, kind: str, payload: str, to: str | None = None) -> str:
        id = f"request-{next(self._numbers)}"
        self._send(xmpp.iq(kind, payload, to, id))
        return id

    def _response(self, id: str) -> Element:
        self._read_until(lambda: id in self.responses)
        return self.responses.pop(id)

    def _send(self, stanza: str) -> None:
        self.unacknowledged.append(stanza)
        self._write(self.side.fill(stanza))
        self._request_acknowledgement()

    def _request_acknowledgement(self) -> None:
        if self.unacknowledged and not self.is_request_open:
            self.is_request_open = True
            self.requests += 1
            self._write(f"<r xmlns='{xmpp.SM}'/>")

    def _acknowledge(self) -> None:
        self._write(f"<a xmlns='{xmpp.SM}' h='{self.handled}'/>")

    def _write(self, xml: str) -> None:
        # The next read notices a closed connection, after the server's last elements.
        with contextlib.suppress(OSError):
            self.client.send(xml)

    def _read_until(self, is_done: Callable[[], bool]) -> None:
        while not is_done():
            element = self.client.receive()
            self.handled += name(element) in ("iq", "message", "presence")
            match name(element):
                case "r":
                    self._acknowledge()
                case "a":
                    self._settle(int(element.attrib["h"]))
                case "iq":
                    self.responses[element.attrib["id"]] = element
                case "message":
                    self.incoming.append(element)
                case "error":
                    raise ConnectionError(name(element[0]))

    def _settle(self, count: int) -> None:
        assert 0 <= count - self.acknowledged <= len(self.unacknowledged), f"h={count} after {self.acknowledged}"
        for _ in range(count - self.acknowledged):
            self.unacknowledged.popleft()
        self.acknowledged = count
        self.is_request_open = False
        self._request_acknowledgement()


class Phone:
    """The app on all servers."""

    def __init__(self, play: Play) -> None:
        play.register("bob")
        self.play = play
        self.apps = {side: App(side) for side in play.sides}

    def use(self, title: str, *stanzas: str, shows: Sequence[str] = ()) -> None:
        """A step. With Althing, the screen must have `shows` even where the peers disagree."""
        self.play.step(title, lambda side: self.apps[side].use(stanzas))
        screen = self.apps[self.play.sides[0]].screen
        assert screen == list(shows), f"{title}: the app shows {screen}"


def _chat(to: str, word: str) -> str:
    return text(to, word, f"<origin-id xmlns='urn:xmpp:sid:0' id='my-{word}'/>")


def iphone_welcome(play: Play) -> None:
    alice = play.online("alice/desk")
    phone = Phone(play)
    alice.send("", _chat("$bob", "welcome"), _chat("$bob", "aboard"))
    phone.use("first login with pending chats", shows=["welcome", "aboard"])
    phone.use("nothing new")
    words = [f"chat{number}" for number in range(PAGE_MESSAGES + 2)]
    alice.send("", *(_chat("$bob", word) for word in words))
    phone.use("two pages after a known id", shows=words)
    alice.send("", text("$bob", "unarchived", "<no-permanent-store xmlns='urn:xmpp:hints'/>"))
    phone.use("pending chat that is not to be archived", shows=["unarchived"])


def iphone_empty(play: Play) -> None:
    alice = play.online("alice/desk")
    phone = Phone(play)
    phone.use("first login with an empty archive")
    alice.send("", _chat("$bob", "hello"))
    phone.use("first chat after the end of the stream", shows=["hello"])


def iphone_reply(play: Play) -> None:
    alice = play.online("alice/desk")
    phone = Phone(play)
    phone.use("own chat before any other", _chat("$alice", "question"))
    alice.send("", _chat("$bob", "reply"))
    phone.use("reply after the end of the stream", shows=["reply"])


def iphone_sending(play: Play) -> None:
    alice = play.online("alice/desk")
    phone = Phone(play)
    phone.use("repeated origin id", *(_chat("$alice", word) for word in ("on", "off", "on")))
    alice.set("archive with the repetition", history())
    paste = message("$alice", f"<body>{'x' * PASTE_BYTES}</body>", id="paste")
    phone.use("oversized paste", paste, _chat("$alice", "next"), shows=["undelivered:my-paste"])


SCRIPTS = [iphone_welcome, iphone_empty, iphone_reply, iphone_sending]
