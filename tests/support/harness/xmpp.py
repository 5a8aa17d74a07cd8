"""The elements of streams and logins as text, SCRAM, and views of parsed elements. Nothing here reads or writes."""

import base64
import functools
import hashlib
import hmac
import secrets
from typing import NamedTuple
from xml.etree.ElementTree import Element

from .endpoint import Account

SASL, SASL2 = "urn:ietf:params:xml:ns:xmpp-sasl", "urn:xmpp:sasl:2"
BIND2, FAST, SM = "urn:xmpp:bind:0", "urn:xmpp:fast:0", "urn:xmpp:sm:3"
ENABLE = f"<enable xmlns='{SM}' resume='true'/>"
PING = "<ping xmlns='urn:xmpp:ping'/>"
STREAM_END = "</stream:stream>"


def b64(data: bytes) -> str:
    return base64.b64encode(data).decode()


def name(element: Element) -> str:
    """The local name of an element."""
    return element.tag.rpartition("}")[2]


def names(element: Element) -> list[str]:
    """The local names of the children."""
    return [name(child) for child in element]


def outcome(stanza: Element) -> str:
    """The condition of a stanza error, or else the type of the stanza."""
    error = stanza.find("{jabber:client}error")
    return stanza.get("type", "") if error is None else name(error[0])


def stream_header(domain: str, sender: str | None = None, transport: str = "tcp") -> str:
    """RFC 6120 §4.7. The transports `websocket` (RFC 7395 §3.3.2) and `component` (XEP-0114) have their own."""
    attributes = f"to='{domain}'" + (f" from='{sender}'" if sender else "")
    if transport == "websocket":
        return f"<open xmlns='urn:ietf:params:xml:ns:xmpp-framing' {attributes} version='1.0'/>"
    content = "xmlns='jabber:component:accept'" if transport == "component" else "xmlns='jabber:client' version='1.0'"
    return f"<stream:stream {content} xmlns:stream='http://etherx.jabber.org/streams' {attributes}>"


def iq(kind: str, payload: str, to: str | None = None, id: str = "request") -> str:
    return f"<iq type='{kind}' id='{id}'" + (f" to='{to}'" if to else "") + f">{payload}</iq>"


def chat(to: str, text: str, more: str = "") -> str:
    return f"<message to='{to}' type='chat'><body>{text}</body>{more}</message>"


def registration(account: Account) -> str:
    """The payload that creates an account or changes its password (XEP-0077)."""
    fields = f"<username>{account.user}</username><password>{account.password}</password>"
    return f"<query xmlns='jabber:iq:register'>{fields}</query>"


def bind(resource: str | None = None) -> str:
    """The request of RFC 6120 §7."""
    inside = f"<resource>{resource}</resource>" if resource else ""
    return iq("set", f"<bind xmlns='urn:ietf:params:xml:ns:xmpp-bind'>{inside}</bind>", id="bind")


def bind2(*children: str, tag: str = "Test") -> str:
    """The inline request of XEP-0386."""
    return f"<bind xmlns='{BIND2}'><tag>{tag}</tag>{''.join(children)}</bind>"


def resume(stream_id: str, handled: int = 0) -> str:
    return f"<resume xmlns='{SM}' previd='{stream_id}' h='{handled}'/>"


def auth(mechanism: str, message: bytes) -> str:
    """Begins a login by RFC 6120 §6."""
    return f"<auth xmlns='{SASL}' mechanism='{mechanism}'>{b64(message)}</auth>"


def authenticate(mechanism: str, message: bytes | None, *children: str) -> str:
    """Begins a login by SASL2 (XEP-0388)."""
    initial = "" if message is None else f"<initial-response>{b64(message)}</initial-response>"
    return f"<authenticate xmlns='{SASL2}' mechanism='{mechanism}'>{initial}{''.join(children)}</authenticate>"


def response(profile: str, message: bytes) -> str:
    return f"<response xmlns='{profile}'>{b64(message)}</response>"


def plain_message(account: Account) -> bytes:
    return f"\0{account.user}\0{account.password}".encode()


def plain(account: Account, *children: str) -> str:
    """A login by SASL2 and PLAIN."""
    return authenticate("PLAIN", plain_message(account), *children)


def agent(id: object, device: str | None = None) -> str:
    inside = "<software>Test</software>" + (f"<device>{device}</device>" if device else "")
    return f"<user-agent id='{id}'>{inside}</user-agent>"


def request_token(mechanism: str) -> str:
    return f"<request-token xmlns='{FAST}' mechanism='{mechanism}'/>"


def token_message(user: str, token: str, binding: bytes = b"") -> bytes:
    """The message of a client in the mechanisms HT-SHA-256 (XEP-0484)."""
    return f"{user}\0".encode() + hmac.digest(token.encode(), b"Initiator" + binding, "sha256")


def token_verifier(token: str, binding: bytes = b"") -> str:
    """The answer of the server to `token_message`, in Base64."""
    return b64(hmac.digest(token.encode(), b"Responder" + binding, "sha256"))


class ScramKeys(NamedTuple):
    """RFC 5802 §3."""

    client: bytes
    stored: bytes
    server: bytes


@functools.cache
def scram_keys(digest: str, password: str, salt: bytes, iterations: int) -> ScramKeys:
    """Clients may keep these."""
    salted = hashlib.pbkdf2_hmac(digest, password.encode(), salt, iterations)
    client = hmac.digest(salted, b"Client Key", digest)
    return ScramKeys(client, hashlib.new(digest, client).digest(), hmac.digest(salted, b"Server Key", digest))


class Scram:
    """The client's side of one exchange (RFC 5802). `binding` is the data of tls-server-end-point, for -PLUS."""

    def __init__(self, account: Account, mechanism: str, binding: bytes = b"") -> None:
        self._password, self._digest = account.password, f"sha{mechanism.split('-')[2]}"
        header = b"p=tls-server-end-point,," if binding else b"n,,"
        self._binding, self._bare = header + binding, f"n={account.user},r={secrets.token_hex(12)}"
        self.first = header + self._bare.encode()
        # The attributes of the challenge, and the last message that the server has to send, in Base64.
        self.attributes: dict[str, str] = {}
        self.verifier = ""

    def final(self, challenge: str) -> bytes:
        """The message with the proof."""
        self.attributes = dict(part.split("=", 1) for part in challenge.split(","))
        salt, iterations = base64.b64decode(self.attributes["s"]), int(self.attributes["i"])
        keys = scram_keys(self._digest, self._password, salt, iterations)
        final = f"c={b64(self._binding)},r={self.attributes['r']}"
        signed = f"{self._bare},{challenge},{final}".encode()
        self.verifier = b64(f"v={b64(hmac.digest(keys.server, signed, self._digest))}".encode())
        proof = bytes(a ^ b for a, b in zip(keys.client, hmac.digest(keys.stored, signed, self._digest)))
        return f"{final},p={b64(proof)}".encode()
