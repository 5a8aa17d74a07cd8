"""Plays each step of a script on all servers, and records what their clients receive.

In what a script sends, and in what is recorded, `$domain`, `$room` and the names of accounts, such as `$alice`, stand
for their addresses on each server.
"""

import collections
import contextlib
import dataclasses
import hashlib
import itertools
import os
import select
import string
import time
from collections.abc import Callable, Sequence
from xml.etree import ElementTree
from xml.etree.ElementTree import Element

from facts import OWN_ID, Facts, differences, facts_of
from harness import xmpp
from harness.client import Client
from harness.endpoint import Account, Endpoint
from harness.node import SECRET
from harness.wait import TIMEOUT_S
from harness.xmpp import name
from known import Known

DISCO = "http://jabber.org/protocol/disco"
PASSWORD = "a password for all"
ACCOUNTS = ("alice", "bob", "carol", "dave", "nobody")
FENCE = "fence-"
# Servers send some notifications in the background, where no fence follows them. A step ends after this much silence.
QUIET_S = 0.05
# How long a fence waits for a room that may be ending.
ROOM_TIMEOUT_S = 5
# How long a step with unexpected differences waits for late stanzas.
PATIENCE_S = float(os.environ.get("ALTHING_COMPARISON_PATIENCE_S", 5))


@dataclasses.dataclass
class Connection:
    """A client on one server."""

    client: Client
    # Its features (XEP-0115).
    features: Sequence[str] = ()
    # Whether it may send requests now.
    is_bound: bool = False
    # Whether stream management is enabled (XEP-0198), and the number of stanzas since then.
    is_managed: bool = False
    handled: int = 0


class Side:
    """The clients of a script on one server."""

    def __init__(self, endpoint: Endpoint, script: str) -> None:
        self.endpoint, domain = endpoint, endpoint.domain
        self.values = {account: f"{account}.{script}@{domain}" for account in ACCOUNTS}
        self.values |= {"room": f"{script}@conference.{domain}", "domain": domain}
        self.connections: dict[str, Connection] = {}
        # What each client has received in this step.
        self.received: list[tuple[str, Element]] = []
        # `Connection.handled` of the last connection that was lost.
        self.handled = 0
        self._fences = itertools.count()

    def fill(self, text: str) -> str:
        return string.Template(text).substitute(self.values)

    def account(self, client: str) -> Account:
        return Account(self.values[client.partition("/")[0]], PASSWORD)

    def send(self, client: str, *elements: str) -> None:
        self.connections[client].client.send(*map(self.fill, elements))

    def record(self, client: str, element: Element) -> None:
        self.received.append((client, element))

    def with_names(self, element: Element) -> Element:
        """A copy with names in place of the values that differ between servers."""
        text = ElementTree.tostring(element, "unicode")
        for key, value in sorted(self.values.items(), key=lambda item: -len(item[1])):
            # Other values than addresses can be short enough to occur by chance.
            is_address = self.endpoint.domain in value
            for start, end in [("", "")] if is_address else [('id="', '"'), (">", "<")]:
                text = text.replace(f"{start}{value}{end}", f"{start}${key}{end}")
        for account in ACCOUNTS:
            text = text.replace(self.account(account).user, account)
        return ElementTree.fromstring(text)

    def find(self, path: str) -> Element:
        """The first element with this path in the last step, as it was received."""
        found = [it for _, element in self.received for it in element.iterfind(path)]
        assert found, f"{self.endpoint.domain} has not sent {path}"
        return found[0]

    def facts(self) -> Facts:
        account = lambda client: "$" + client.partition("/")[0]
        return collections.Counter(
            fact
            for client, element in self.received
            for fact in facts_of(client, account(client), self.with_names(element))
        )

    def read(self, client: str, timeout_s: float) -> Element | None:
        """Handles the next element. Requests that any app responds to by itself are not recorded."""
        connection = self.connections[client]
        try:
            element = connection.client.poll(timeout_s)
        except ConnectionError:
            self.connections.pop(client).client.drop()
            return Element("closed")
        if element is None:
            return None
        connection.handled += name(element) in ("iq", "message", "presence")
        if name(element) == "enabled":
            connection.handled = 0
        connection.is_managed |= name(element) in ("enabled", "resumed")
        is_request = name(element) == "iq" and element.get("type") in ("get", "set")
        if is_request and not element.attrib["id"].startswith(OWN_ID):
            self._respond(connection, element)
            if element.get("type") == "get":
                return element
        # Otherwise it would depend on timing which stanzas are pending when a connection is lost.
        if connection.is_managed and name(element) in ("r", "message", "presence"):
            connection.client.send(f"<a xmlns='{xmpp.SM}' h='{connection.handled}'/>")
        if name(element) not in ("r", "a") and not element.get("id", "").startswith(FENCE):
            self.record(client, element)
        return element

    def _respond(self, connection: Connection, request: Element) -> None:
        response = Element("iq", type="result", id=request.attrib["id"])
        if sender := request.get("from"):
            response.set("to", sender)
        if connection.client.transport == "component":
            response.set("from", request.attrib["to"])
        if (asked := request.find(f"{{{DISCO}#info}}query")) is not None:
            query = ElementTree.SubElement(response, "query", asked.attrib, xmlns=f"{DISCO}#info")
            ElementTree.SubElement(query, "identity", category="client", type="phone")
            query.extend(Element("feature", var=feature) for feature in connection.features)
        connection.client.send(ElementTree.tostring(response, "unicode"))

    def read_until(self, client: str, is_last: Callable[[Element], bool], timeout_s: float = TIMEOUT_S) -> None:
        while client in self.connections:
            if (element := self.read(client, timeout_s)) is None:
                raise TimeoutError(f"{client} gets no response from {self.endpoint.domain}")
            if is_last(element):
                return

    def fence(self, client: str, target: str, timeout_s: float = TIMEOUT_S) -> None:
        """Waits until an entity has handled all earlier stanzas of the client."""
        if client not in self.connections or not self.connections[client].is_bound:
            return
        id = f"{FENCE}{next(self._fences)}"
        # If the server has closed the connection, its last elements are still to be read.
        with contextlib.suppress(OSError):
            self.send(client, xmpp.iq("get", f"<query xmlns='{DISCO}#items'/>", target, id))
        self.read_until(client, lambda element: element.get("id") == id, timeout_s)

    def read_pending(self) -> None:
        for client in list(self.connections):
            while client in self.connections and self.read(client, 0) is not None:
                pass


class Play:
    """One script on Althing and its peers, in this order."""

    def __init__(self, script: str, endpoints: Sequence[Endpoint], known: Known, is_verbose: bool) -> None:
        self.script, self.known, self.is_verbose = script, known, is_verbose
        self.sides = [Side(endpoint, script) for endpoint in endpoints]
        self.steps = self.failures = 0
        self._registered: set[str] = set()

    def step(self, title: str, action: Callable[[Side], object], actor: str = "") -> None:
        """Does something on each server, and compares the effects. A step without a title only prepares others."""
        for side in self.sides:
            side.received = []
            action(side)
        self._settle(actor)
        if not title:
            self._wait(self._has_caught_up)
            return
        title = f"{self.script}: {title}"
        self._wait(lambda: self.known.is_expected(title, self._differences()))
        unlisted = self.known.check_off(title, self._differences())
        self.steps += 1
        self.failures += len(unlisted)
        if unlisted or self.is_verbose:
            print(f"{'DIFFERENT' if unlisted else 'ok'}: {title}", *unlisted, sep="\n  ")
            for side in self.sides:
                server = "althing" if side is self.sides[0] else side.endpoint.domain
                for client, element in side.received:
                    print(f"    {server} {client}: {_plain(side.with_names(element))}", flush=True)

    def _differences(self) -> list[str]:
        return differences(*(side.facts() for side in self.sides))

    def _has_caught_up(self) -> bool:
        """Whether Althing has sent the stanzas that all peers have. A late one would count for the next step."""
        stanzas = (Facts({fact: n for fact, n in side.facts().items() if len(fact) == 2}) for side in self.sides)
        return self.known.is_expected("", [it for it in differences(*stanzas) if it.startswith("missing")])

    def _wait(self, is_done: Callable[[], bool]) -> None:
        deadline = time.monotonic() + PATIENCE_S
        while not is_done() and time.monotonic() < deadline:
            self._settle()

    def _settle(self, actor: str = "") -> None:
        """Reads until no client receives anything more."""
        count = lambda: sum(len(side.received) for side in self.sides)
        for side in self.sides:
            # In ejabberd, a room that is ending drops the requests in its queue.
            with contextlib.suppress(TimeoutError):
                side.fence(actor, "$room", ROOM_TIMEOUT_S)
            side.fence(actor, "$domain")
        while True:
            for side in self.sides:
                for client in list(side.connections):
                    side.fence(client, "$domain")
            before = count()
            select.select(
                [it.client.socket for side in self.sides for it in side.connections.values()], [], [], QUIET_S
            )
            for side in self.sides:
                side.read_pending()
            if count() == before:
                return

    def register(self, *accounts: str) -> None:
        for account in set(accounts) - self._registered:
            self._registered.add(account)
            for side in self.sides:
                client = Client(side.endpoint, "starttls").open()
                assert client.register(side.account(account)) == "result"
                client.drop()

    def connect(self, address: str, title: str = "", features: Sequence[str] = ()) -> "Device":
        """Logs in as `account/resource`, and fetches the roster."""
        self.register(address.partition("/")[0])
        device = Device(self, address, features)

        def log_in(side: Side) -> None:
            device.authenticate(side).bind(address.partition("/")[2])
            side.connections[address].is_bound = True
            side.send(address, xmpp.iq("get", "<query xmlns='jabber:iq:roster'/>", id=f"{OWN_ID}roster"))

        self.step(title, log_in, address)
        return device

    def online(self, address: str, title: str = "", features: Sequence[str] = ()) -> "Device":
        """Logs in, and sends initial presence. The title is for that step."""
        device = self.connect(address, features=features)
        device.send(title, f"<presence>{device.capabilities()}</presence>")
        return device

    def component(self, label: str) -> None:
        """Connects the component `label.$domain`, which accepts every request."""
        for side in self.sides:
            client = Client(side.endpoint, "component", f"{label}.{side.endpoint.domain}").handshake(SECRET)
            side.connections[label] = Connection(client)

    def remember(self, key: str, path: str, attribute: str) -> None:
        """Calls an attribute of the first element with this path in the last step `$key`."""
        for side in self.sides:
            side.values[key] = side.find(path).attrib[attribute]

    def enable_resumption(self, device: "Device", title: str = "") -> None:
        """XEP-0198 §3."""
        device.exchange(title, xmpp.ENABLE, "enabled")
        self.remember("stream", ".[@resume]", "id")

    def resume(self, device: "Device", title: str = "") -> None:
        """XEP-0198 §5."""

        def action(side: Side) -> None:
            device.authenticate(side).send(xmpp.resume(side.values["stream"], side.handled))
            side.connections[device.address].handled = side.handled
            side.read_until(device.address, lambda it: name(it) in ("resumed", "failed"))
            side.connections[device.address].is_bound = True

        self.step(title, action, device.address)

    def close(self) -> None:
        for side in self.sides:
            for connection in side.connections.values():
                connection.client.drop()


@dataclasses.dataclass
class Device:
    """A client on all servers. Each method with a title is a step."""

    play: Play
    address: str
    features: Sequence[str] = ()

    @property
    def account(self) -> str:
        return "$" + self.address.partition("/")[0]

    def capabilities(self) -> str:
        """XEP-0115 §5.1."""
        digest = hashlib.sha1("".join(f"{it}<" for it in ["client/phone//", *sorted(self.features)]).encode()).digest()
        element = f"<c xmlns='http://jabber.org/protocol/caps' hash='sha-1' node='urn:app' ver='{xmpp.b64(digest)}'/>"
        return element if self.features else ""

    def open(self, side: Side) -> Client:
        """Opens a stream."""
        side.connections[self.address] = Connection(Client(side.endpoint, "starttls").open(), self.features)
        return side.connections[self.address].client

    def authenticate(self, side: Side) -> Client:
        return self.open(side).authenticate(side.account(self.address))

    def send(self, title: str, *elements: str) -> None:
        self.play.step(title, lambda side: side.send(self.address, *elements), self.address)

    def exchange(self, title: str, element: str, *responses: str) -> None:
        """Sends an element, and waits for one with any of these names."""

        def action(side: Side) -> None:
            side.send(self.address, element)
            side.read_until(self.address, lambda it: name(it) in responses)

        self.play.step(title, action, self.address)

    def ask(self, title: str, kind: str, payload: str, to: str | None = None) -> None:
        def action(side: Side) -> None:
            side.send(self.address, xmpp.iq(kind, payload, to, f"{OWN_ID}request"))
            side.read_until(self.address, lambda it: it.get("id") == f"{OWN_ID}request")
            # If one server refused a preparation, the peers would no longer agree, and later steps would prove nothing.
            assert title or side.received[-1][1].get("type") == "result", f"{side.endpoint.domain} refuses {payload}"

        self.play.step(title, action, self.address)

    def get(self, title: str, payload: str, to: str | None = None) -> None:
        self.ask(title, "get", payload, to)

    def set(self, title: str, payload: str, to: str | None = None) -> None:
        self.ask(title, "set", payload, to)

    def close(self, title: str = "") -> None:
        self.play.step(title, lambda side: side.connections.pop(self.address).client.close())

    def drop(self, title: str = "") -> None:
        """Loses the connection."""

        def action(side: Side) -> None:
            connection = side.connections.pop(self.address)
            side.handled = connection.handled
            connection.client.drop()

        self.play.step(title, action)


def _plain(element: Element, inherited: str = "jabber:client") -> str:
    """XML without prefixes, for people."""
    namespace = element.tag[1:].partition("}")[0] if element.tag.startswith("{") else inherited
    attributes = ({"xmlns": namespace} if namespace != inherited else {}) | element.attrib
    start = " ".join([name(element), *(f"{name(Element(key))}='{value}'" for key, value in attributes.items())])
    content = (element.text or "") + "".join(_plain(child, namespace) for child in element)
    return f"<{start}>{content}</{name(element)}>" if content else f"<{start}/>"
