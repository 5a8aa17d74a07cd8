"""Phones whose sessions wait without a connection (XEP-0198), so that the pods can move them for balance."""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from xml.etree.ElementTree import Element

from harness.client import Client
from harness.xmpp import ENABLE, SM, name, resume
from release import require
from service import DOMAIN, Server, end, text_of

ACCOUNTS = [f"sleeper{number}" for number in range(10)]
# Each of three pods keeps 100 sessions in any case.
PHONES = 480
# The first phones each occupy a room of their own.
ROOMS = 40
MUC = "http://jabber.org/protocol/muc"
PING = "<iq type='get' id='ping'><ping xmlns='urn:xmpp:ping'/></iq>"


class Phone:
    def __init__(self, server: Server, number: int) -> None:
        self.server, self.user, self.resource = server, ACCOUNTS[number % len(ACCOUNTS)], f"phone{number}"
        self.jid = f"{self.user}@{DOMAIN}/{self.resource}"
        self.room = f"den{number}@conference.{DOMAIN}" if number < ROOMS else None
        self.stream_id, self.handled = "", 0

    def read_until(self, stream: Client, identifier: str) -> list[Element]:
        """The stanzas before the one with this id."""
        stanzas: list[Element] = []
        while True:
            element = stream.receive()
            require("error" not in (name(element), element.get("type")), f"{self.jid} got {text_of(element)}")
            if not element.tag.startswith(f"{{{SM}}}"):
                self.handled += 1
                if element.get("id") == identifier:
                    return stanzas
                stanzas.append(element)

    def log_in(self) -> None:
        stream = self.server.authenticate(self.user).bind(self.resource)
        stream.send(ENABLE)
        self.stream_id = stream.next("enabled").attrib["id"]
        if self.room:
            instant = f"<query xmlns='{MUC}#owner'><x xmlns='jabber:x:data' type='submit'/></query>"
            stream.send(f"<presence to='{self.room}/owner'><x xmlns='{MUC}'/></presence>")
            stream.send(f"<iq type='set' id='open' to='{self.room}'>{instant}</iq>")
            self.read_until(stream, "open")
        stream.drop()

    def wake(self, text: str) -> Client:
        """Resumes the stream, which must bring this text once, and checks that the phone is still in its room."""
        stream = self.server.authenticate(self.user)
        stream.send(resume(self.stream_id, self.handled))
        require(name(stream.next("resumed", "failed")) == "resumed", f"{self.jid} cannot resume")
        stream.send(PING)
        texts = [body for stanza in self.read_until(stream, "ping") if (body := stanza.findtext("{*}body"))]
        require(texts == [text], f"{self.jid} got {texts} instead of '{text}'")
        if self.room:
            stream.send(f"<message type='groupchat' to='{self.room}' id='{text}'><body>{text}</body></message>")
            self.read_until(stream, text)
        return stream


class Sleepers:
    def __init__(self, server: Server) -> None:
        self.server = server
        self.phones = [Phone(server, number) for number in range(PHONES)]
        self.for_each(Phone.log_in)

    def for_each(self, action: Callable[[Phone], None]) -> None:
        with ThreadPoolExecutor(4) as pool:
            list(pool.map(action, self.phones))

    def send(self, text: str) -> None:
        """Sends each phone a headline. Headlines are not stored, so it is lost unless it moves with the session."""
        stream = self.server.authenticate(ACCOUNTS[0]).bind("sender")
        for phone in self.phones:
            stream.send(f"<message type='headline' to='{phone.jid}'><body>{text}</body></message>")
        stream.send(PING)
        stream.next("iq")
        end(stream)
