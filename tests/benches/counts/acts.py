"""The actions that are counted, and the users who perform them."""

import dataclasses
import itertools
import secrets
from collections.abc import Callable
from xml.etree.ElementTree import Element

from counts.deployment import Roles
from harness import xmpp
from harness.client import Client
from harness.endpoint import DOMAIN, Account
from harness.node import Node
from harness.wait import until

MECHANISM = "SCRAM-SHA-256"
MUC = "http://jabber.org/protocol/muc"
ACK_REQUEST = f"<r xmlns='{xmpp.SM}'/>"
ROSTER = "<query xmlns='jabber:iq:roster'/>"
INSTANT_ROOM = f"<query xmlns='{MUC}#owner'><x xmlns='jabber:x:data' type='submit'/></query>"
COMPOSING = "<composing xmlns='http://jabber.org/protocol/chatstates'/>"
STANZAS = ("iq", "message", "presence")
TEXT_BYTES = 700


class Phone:
    """A client with a resumable stream (XEP-0198) over direct TLS."""

    def __init__(self, node: Node, name: str) -> None:
        self.account = node.add_user(Account(f"{name}@{DOMAIN}", secrets.token_hex(8)))
        self.node = node
        self.log_in()

    def log_in(self) -> None:
        """Binds a resource, fetches the roster and becomes available."""
        self.client = Client(self.node).open().log_in(self.account, MECHANISM, "phone")
        self.client.send(xmpp.ENABLE)
        self.stream_id = self.client.next("enabled").attrib["id"]
        self.handled = 0

        self.request("get", ROSTER)
        self.client.send("<presence/>")
        self.receive("presence", self.client.jid)

    def resume(self, node: Node) -> None:
        self.client, jid = Client(node).open().authenticate(self.account, MECHANISM), self.client.jid
        self.client.jid = jid
        self.client.send(xmpp.resume(self.stream_id, self.handled))
        self.client.next("resumed")

    def read_until(self, is_expected: Callable[[Element], bool]) -> Element:
        """Returns the next element that is expected, and counts the stanzas up to it."""
        while True:
            element = self.client.receive()
            self.handled += xmpp.name(element) in STANZAS
            assert element.get("type") != "error", xmpp.outcome(element)
            if is_expected(element):
                return element

    def receive(self, kind: str, sender: str) -> Element:
        return self.read_until(lambda element: (xmpp.name(element), element.get("from")) == (kind, sender))

    def request(self, kind: str, payload: str, to: str | None = None) -> None:
        self.client.send(xmpp.iq(kind, payload, to))
        self.read_until(lambda element: element.get("id") == "request")

    def send_message(self, to: str, kind: str) -> None:
        text = secrets.token_hex(TEXT_BYTES // 2)
        message = f"<message to='{to}' type='{kind}' id='{secrets.token_hex(8)}'><body>{text}</body></message>"
        self.client.send(message, ACK_REQUEST)

    def acknowledge(self) -> None:
        self.client.send(f"<a xmlns='{xmpp.SM}' h='{self.handled}'/>")

    def catch_up(self) -> None:
        """Reads and acknowledges everything that the server has sent."""
        self.request("get", xmpp.PING, DOMAIN)
        self.acknowledge()


class Users:
    """A user and six contacts, two for each role, who also share a room.

    The user's session is on the follower that leads nothing. The room and the chats' recipient are on the other one.
    """

    _numbers = itertools.count(100)

    def __init__(self, roles: Roles) -> None:
        self.roles = roles
        self.user = Phone(roles.follower, f"user{next(self._numbers)}")
        nodes = [roles.other_follower, roles.store_leader, roles.follower] * 2
        self.contacts = [Phone(node, f"user{next(self._numbers)}") for node in nodes]
        self.everyone = [self.user, *self.contacts]
        self.room = ""

        for contact in self.contacts:
            _subscribe(self.user, contact)
            _subscribe(contact, self.user)

    def catch_up(self) -> None:
        for phone in self.everyone:
            phone.catch_up()

    def chat(self) -> None:
        recipient = self.contacts[0]
        self.user.send_message(recipient.account.jid, "chat")
        self.user.read_until(lambda element: xmpp.name(element) == "a")
        recipient.receive("message", self.user.client.jid)

    def acknowledge_chat(self) -> None:
        """The server stores this with the next chat's commit, as it does under load."""
        self.contacts[0].acknowledge()

    def send_chat_state(self) -> None:
        """The state is not stored, but the count that `<r/>` asks for is."""
        recipient = self.contacts[0]
        self.user.client.send(f"<message to='{recipient.account.jid}' type='chat'>{COMPOSING}</message>", ACK_REQUEST)
        self.user.read_until(lambda element: xmpp.name(element) == "a")
        self._deliver([recipient], "message", self.user.client.jid)

    def change_presence(self) -> None:
        self.user.client.send(f"<presence><status>{secrets.token_hex(8)}</status></presence>")
        self._deliver(self.everyone, "presence", self.user.client.jid)

    def log_out(self) -> None:
        self.user.client.close()
        self._deliver(self.contacts, "presence", self.user.client.jid)

    def log_in(self) -> None:
        self.user.log_in()
        self._deliver(self.contacts, "presence", self.user.client.jid)
        self.user.acknowledge()

    def disconnect(self) -> None:
        """First returns to the session's node, because repeated resumptions at the other one would move it."""
        self.user.client.drop()
        self.user.resume(self.roles.follower)
        self.user.client.drop()

    def resume(self) -> None:
        """Behind a load balancer, the new connection usually reaches another node."""
        self.user.resume(self.roles.other_follower)

    def enter_room(self) -> None:
        self.room = self._create_room(self.roles.other_follower)
        for contact in self.contacts:
            self._join(contact, self.room)

    def send_to_room(self) -> None:
        self.user.send_message(self.room, "groupchat")
        self._deliver(self.everyone, "message", f"{self.room}/{self.user.account.user}")

    def _create_room(self, host: Node) -> str:
        """A room's name determines its node, so this tries names."""
        nodes = {phone.node for phone in self.everyone}
        count_rooms = lambda: {node: node.metric("althing_rooms") for node in nodes}
        while True:
            room = f"room{next(self._numbers)}@conference.{DOMAIN}"
            before = count_rooms()
            self._join(self.user, room)
            self.user.request("set", INSTANT_ROOM, room)

            def find_host(before: dict[Node, float] = before) -> list[Node]:
                return [node for node, rooms in count_rooms().items() if rooms > before[node]]

            if host in until(find_host, "a node reports the new room"):
                return room

    def _join(self, phone: Phone, room: str) -> None:
        phone.client.send(f"<presence to='{room}/{phone.account.user}'><x xmlns='{MUC}'/></presence>")
        phone.read_until(lambda element: element.find("{jabber:client}subject") is not None)

    def _deliver(self, recipients: list[Phone], kind: str, sender: str) -> None:
        for phone in recipients:
            phone.receive(kind, sender)
            phone.acknowledge()


def _subscribe(subscriber: Phone, contact: Phone) -> None:
    subscriber.client.send(f"<presence type='subscribe' to='{contact.account.jid}'/>")
    contact.read_until(lambda element: element.get("type") == "subscribe")
    contact.client.send(f"<presence type='subscribed' to='{subscriber.account.jid}'/>")
    subscriber.receive("presence", contact.client.jid)


Step = Callable[[Users], None]


@dataclasses.dataclass(frozen=True)
class Act:
    """The steps of an action. Only `perform` runs while the nodes are counted."""

    perform: Step
    # Runs once.
    set_up: Step | None = None
    # Runs before each repetition, and the nodes finish its work.
    prepare: Step | None = None
    # Runs just before each repetition, which includes its deferred work.
    lead_in: Step | None = None


# The resumption is last, because it leaves the user's connection on another node than the session.
ACTS = {
    "chat": Act(Users.chat, lead_in=Users.acknowledge_chat),
    "chat state": Act(Users.send_chat_state),
    "presence": Act(Users.change_presence),
    "login": Act(Users.log_in, prepare=Users.log_out),
    "room message": Act(Users.send_to_room, set_up=Users.enter_room),
    "resumption": Act(Users.resume, prepare=Users.disconnect),
}
