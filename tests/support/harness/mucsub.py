"""Users of room subscriptions (MucSub), and the back end that manages their rooms."""

import secrets
from typing import Any
from xml.etree.ElementTree import Element

from . import xmpp
from .api import Api
from .client import Client
from .endpoint import DOMAIN, Account, Endpoint

MUCSUB = "urn:xmpp:mucsub:0"
MUC = "http://jabber.org/protocol/muc"
NODES = "urn:xmpp:mucsub:nodes:"
MESSAGES, SUBJECT = f"{NODES}messages", f"{NODES}subject"
SERVICE = f"conference.{DOMAIN}"
# The path from an event to the room's message.
INNER = "{*}event/{*}items/{*}item/{jabber:client}message"
BODY = "{jabber:client}body"


def command(api: Api, name: str, /, **arguments: object) -> Any:
    """Calls one of ejabberd's commands, which must succeed."""
    return api.post(f"/api/{name}", arguments)


def parts(room: str) -> dict[str, str]:
    """A room's address as the arguments of a command."""
    name, _, service = room.partition("@")
    return {"room": name, "service": service}


def create_room(api: Api, **options: str) -> str:
    """Creates a room that allows subscriptions. `options` have ejabberd's names."""
    room = f"{secrets.token_hex(4)}@{SERVICE}"
    options = {"allow_subscription": "true"} | options
    command(api, "create_room_with_opts", **parts(room), host=DOMAIN, options=options)
    return room


def subscribers(api: Api, room: str) -> set[str]:
    return set(command(api, "get_subscribers", **parts(room)))


def bodies(stanzas: list[Element]) -> list[str]:
    """The bodies of the room messages in the events among these stanzas."""
    return [body.text or "" for stanza in stanzas for body in stanza.iterfind(f"{INNER}/{BODY}")]


class App:
    """An available session that keeps the messages that it receives."""

    def __init__(self, endpoint: Endpoint, account: Account) -> None:
        self.account, self.jid = account, account.jid
        self.client = Client(endpoint, domain=account.domain).open().log_in(account)
        self.messages: list[Element] = []
        self.client.send("<presence/>")
        self.sync()

    def ask(self, kind: str, payload: str, to: str | None = None) -> Element:
        response = self.client.ask(kind, payload, to)
        self.messages += [stanza for stanza in self.client.skipped if xmpp.name(stanza) == "message"]
        return response

    def sync(self) -> None:
        self.ask("get", xmpp.PING, self.account.domain)

    def try_subscribe(self, room: str, nick: str, *nodes: str, attributes: str = "") -> str:
        """Returns `result`, or the condition of the error."""
        events = "".join(f"<event node='{node}'/>" for node in nodes or [MESSAGES])
        request = f"<subscribe xmlns='{MUCSUB}' nick='{nick}' {attributes}>{events}</subscribe>"
        return xmpp.outcome(self.ask("set", request, room))

    def subscribe(self, room: str, nick: str, *nodes: str, attributes: str = "") -> None:
        assert self.try_subscribe(room, nick, *nodes, attributes=attributes) == "result"

    def unsubscribe(self, room: str, attributes: str = "") -> str:
        return xmpp.outcome(self.ask("set", f"<unsubscribe xmlns='{MUCSUB}' {attributes}/>", room))

    def subscriptions(self, entity: str = SERVICE) -> list[tuple[str | None, str | None, set[str | None]]]:
        """The address, nickname and nodes of each entry in the list of the service or a room."""
        response = self.ask("get", f"<subscriptions xmlns='{MUCSUB}'/>", entity)
        assert xmpp.outcome(response) == "result"
        return [(it.get("jid"), it.get("nick"), {event.get("node") for event in it}) for it in response[0]]

    def join(self, room: str, nick: str) -> str:
        """Returns the condition of an error, or else an empty string."""
        self.client.send(f"<presence to='{room}/{nick}'><x xmlns='{MUC}'><history maxchars='0'/></x></presence>")
        return xmpp.outcome(self._own_presence(f"{room}/{nick}"))

    def leave(self, room: str, nick: str) -> None:
        self.client.send(f"<presence to='{room}/{nick}' type='unavailable'/>")
        while self._own_presence(f"{room}/{nick}").get("type") != "unavailable":
            pass

    def _own_presence(self, occupant: str) -> Element:
        while (stanza := self._receive()).get("from") != occupant or xmpp.name(stanza) != "presence":
            pass
        return stanza

    def _receive(self) -> Element:
        stanza = self.client.receive()
        self.messages += [stanza] if xmpp.name(stanza) == "message" else []
        return stanza

    def post(self, room: str, body: str, more: str = "") -> None:
        self.client.send(f"<message to='{room}' type='groupchat' id='{body}'><body>{body}</body>{more}</message>")

    def until(self, path: str) -> Element:
        """The first message, received so far or later, that has an element with this path."""
        while not (found := [message for message in self.messages if message.find(path) is not None]):
            self._receive()
        return found[0]

    def event(self, body: str) -> Element:
        """Waits for the event with this message."""
        return self.until(f"{INNER}[{BODY}='{body}']")

    def refusal(self, room: str, body: str) -> str:
        """Posts a message, and returns the condition of the error."""
        self.post(room, body)
        return xmpp.outcome(self.until(f".[@id='{body}'][@type='error']"))

    def archive(self) -> list[Element]:
        """The messages in the account's own archive, oldest first."""
        results: list[Element] = []
        while True:
            after = f"<after>{results[-1].get('id')}</after>" if results else ""
            page = f"<set xmlns='http://jabber.org/protocol/rsm'><max>100</max>{after}</set>"
            response = self.ask("set", f"<query xmlns='urn:xmpp:mam:2'>{page}</query>")
            results += [it for stanza in self.client.skipped for it in stanza.iterfind("{urn:xmpp:mam:2}result")]
            if response[0].get("complete") == "true":
                return [message for it in results for message in it.iterfind("{*}forwarded/{*}message")]
