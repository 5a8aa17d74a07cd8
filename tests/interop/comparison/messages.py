"""Scripts about chats: delivery, archives, uploads, push notifications and calls."""

import contextlib
import functools
import http.client
import urllib.parse
from xml.etree.ElementTree import Element, SubElement

from harness import xmpp
from player import Play, Side
from rooms import PRIVATE_GROUP, affiliate, create, invite, join
from stanzas import (
    CARBONS,
    COMPOSING,
    ENCRYPTED,
    INFO,
    MAM,
    PUBSUB,
    STORE,
    befriend,
    form,
    history,
    message,
    text,
)

RECEIPT = "<received xmlns='urn:xmpp:receipts' id='my-hello'/>"
MARKER = "<displayed xmlns='urn:xmpp:chat-markers:0' id='my-hello'/>"
REACTION = "<reactions xmlns='urn:xmpp:reactions:0' id='my-hello'><reaction>+</reaction></reactions>"
REQUESTS = "<request xmlns='urn:xmpp:receipts'/><markable xmlns='urn:xmpp:chat-markers:0'/>"
UPLOAD, CALL = "urn:xmpp:http:upload:0", "urn:xmpp:jingle-message:0"
FILE = b"the content"
# What apps send besides plain text.
VARIANTS = {
    "chat state": message("$bob", COMPOSING),
    "receipt": message("$bob", RECEIPT, id="receipt"),
    "stored receipt": message("$bob", RECEIPT + STORE, "normal", "stored-receipt"),
    "marker": message("$bob", MARKER + STORE, id="marker"),
    "reaction": message("$bob", REACTION + STORE, id="reaction"),
    "correction": text("$bob", "hullo", "<replace xmlns='urn:xmpp:message-correct:0' id='my-hello'/>"),
    "encrypted message": message("$bob", ENCRYPTED + STORE, id="encrypted"),
    "normal message": text("$bob", "normal", kind="normal"),
    "headline": text("$bob", "headline", kind="headline"),
    "message that is not to be stored": text("$bob", "volatile", "<no-store xmlns='urn:xmpp:hints'/>"),
    "invitation": message("$bob", "<x xmlns='jabber:x:conference' jid='$room'/>", "normal", "invitation"),
}


def chats(play: Play) -> None:
    alice, tablet, bob, phone = devices = [
        play.online(address) for address in ("alice/phone", "alice/tablet", "bob/desk", "bob/phone")
    ]
    befriend(alice, bob)
    for device in devices:
        device.set("", CARBONS)
    alice.send("to an account", text("$bob", "hello", f"{REQUESTS}<origin-id xmlns='urn:xmpp:sid:0' id='my-hello'/>"))
    alice.send("to a device", text("$bob/desk", "direct"))
    alice.send("to a device that is gone", text("$bob/gone", "late"))
    for title, stanza in VARIANTS.items():
        alice.send(title, stanza.replace("'$bob'", "'$bob/desk'"))
    private = "<private xmlns='urn:xmpp:carbons:2'/><no-copy xmlns='urn:xmpp:hints'/>"
    alice.send("without copies", text("$bob/desk", "secret", private))
    alice.send("forged id", text("$bob/desk", "forged", "<stanza-id xmlns='urn:xmpp:sid:0' by='$bob' id='my-id'/>"))
    alice.send("note to self", text("$alice", "note"))
    alice.send("to an own device", text("$alice/tablet", "link"))
    alice.send("to a missing account", text("$nobody", "anyone"))
    alice.send("to a malformed address", text("a@b@$domain", "typo"))
    alice.send("group message to an account", text("$bob", "group", kind="groupchat"))
    phone.send("", "<presence><priority>-1</priority></presence>")
    alice.send("with a negative priority", text("$bob", "desk"))


def offline(play: Play) -> None:
    alice, bob = play.online("alice/phone"), play.online("bob/desk")
    befriend(alice, bob)
    bob.close()
    for title, stanza in {"text": text("$bob", "hello", REQUESTS), **VARIANTS}.items():
        alice.send(title, stanza)
        play.online("bob/desk", f"login after the {title}").close()
    alice.send("", text("$bob", "later"))
    bob = play.connect("bob/desk")
    bob.set("archive before presence", history("<max>1</max><before/>"))
    bob.send("presence after the archive", "<presence/>")


def archive(play: Play) -> None:
    alice, bob, carol = map(play.online, ("alice/phone", "bob/desk", "carol/phone"))
    befriend(alice, bob)
    bob.set("empty", history())
    bob.set("last page of an empty archive", history("<max>1</max><before/>"))
    bob.get("form", f"<query xmlns='{MAM}'/>")
    bob.get("preferences", f"<prefs xmlns='{MAM}'/>")
    for sender, word in ((alice, "first"), (carol, "second"), (alice, "third")):
        sender.send("", text("$bob", word))
        play.remember(word, "{*}stanza-id", "id")
    bob.set("all", history())
    bob.set("first page", history("<max>2</max>"))
    bob.set("next page", history("<max>2</max><after>$second</after>"))
    bob.set("after the last message", history("<max>2</max><after>$third</after>"))
    bob.set("last page", history("<max>2</max><before/>"))
    bob.set("previous page", history("<max>2</max><before>$second</before>"))
    bob.set("only the count", history("<max>0</max>"))
    bob.set("after an unknown id", history("<after>1</after>"))
    bob.set("with a contact", history(**{"with": "$carol"}))
    bob.set("since a time", history(start="2001-01-01T00:00:00Z"))
    bob.set("until a time", history(end="2001-01-01T00:00:00.000Z"))
    bob.set("malformed time", history(start="yesterday"))
    alice.set("of another user", history(), "$bob")
    for title, stanza in VARIANTS.items():
        alice.send("", stanza, text("$bob", "end"))
        bob.set(f"after the {title}", history("<max>2</max><before/>"))
    alice.send("", text("$carol", "sent"))
    alice.set("sent messages", history(**{"with": "$carol"}))
    alice.send("", text("$alice", "note"))
    alice.set("notes to self", history(**{"with": "$alice"}))
    preferences = lambda mode: f"<prefs xmlns='{MAM}' default='{mode}'><always/><never/></prefs>"
    bob.set("only contacts", preferences("roster"))
    carol.send("message of a stranger", text("$bob", "unarchived"))
    bob.set("nothing", preferences("never"))
    alice.send("message of a contact", text("$bob", "unarchived"))


def transfer(slots: dict[Side, Element], method: str, media_type: str, side: Side) -> None:
    """Records the response to an HTTP request, with the body and headers of a download."""
    (target,) = slots[side].iterfind("{*}put" if method == "PUT" else "{*}get")
    headers = {it.attrib["name"]: it.text or "" for it in target} | {"Content-Type": media_type}
    parts, body = urllib.parse.urlsplit(target.attrib["url"]), FILE if method == "PUT" else None
    with contextlib.closing(http.client.HTTPConnection(parts.netloc)) as connection:
        connection.sock = side.endpoint.secure(side.endpoint.connect(side.endpoint.web_tls), parts.hostname)
        connection.request(method, parts._replace(scheme="", netloc="").geturl(), body, headers)
        response = connection.getresponse()
        element = Element("http", status=str(response.status))
        if method != "PUT" and response.status < 300:
            element.text = response.read().decode()
            for header in ("Content-Type", "Content-Length"):
                SubElement(element, "header", name=header).text = response.getheader(header)
    side.record("alice/phone", element)


def uploads(play: Play) -> None:
    alice = play.online("alice/phone")
    alice.get("service", INFO, "upload.$domain")

    def request(title: str, attributes: str) -> None:
        alice.get(title, f"<request xmlns='{UPLOAD}' {attributes}/>", "upload.$domain")

    request("too large", "filename='film.mp4' size='99999999999'")
    request("without a size", "filename='a.png'")
    for kind, name, media_type in (
        ("picture", "a b ü.png", "image/png"),
        ("voice message", "voice.m4a", "audio/mp4"),
        ("file with encryption", "a.jpg", "application/octet-stream"),
        ("document", "a.pdf", "application/pdf"),
    ):
        request(f"slot for a {kind}", f"filename='{name}' size='{len(FILE)}' content-type='{media_type}'")
        slots = {side: side.find("{*}slot") for side in play.sides}
        for title, method in (
            (f"{kind} before its upload", "GET"),
            (f"upload a {kind}", "PUT"),
            (f"size of a {kind}", "HEAD"),
            (f"download a {kind}", "GET"),
        ):
            play.step(title, functools.partial(transfer, slots, method, media_type))


def _call(verb: str, content: str = "") -> str:
    """XEP-0353."""
    return f"<{verb} xmlns='{CALL}' id='my-call'>{content}</{verb}>{STORE}"


PROPOSAL = _call("propose", "<description xmlns='urn:xmpp:jingle:apps:rtp:1' media='audio'/>")


def push(play: Play) -> None:
    play.component("push")
    alice, bob = map(play.online, ("alice/phone", "bob/phone"))
    befriend(alice, bob)
    service = "xmlns='urn:xmpp:push:0' jid='push.$domain' node='phone'"
    enable = f"<enable {service}>{form(f'{PUBSUB}#publish-options', secret='sesame')}</enable>"
    bob.set("enable without a service", "<enable xmlns='urn:xmpp:push:0'/>")
    bob.set("enable", enable)
    bob.set("enable again", enable)
    alice.send("connected", text("$bob", "hello"))
    create(alice, **PRIVATE_GROUP)
    alice.set("", affiliate("$bob", "member"), "$room")
    bob.send("", join("bob"))
    play.enable_resumption(bob)

    def alert(title: str, stanza: str) -> None:
        """Prosody delays some notifications, so this waits for one."""

        def action(side: Side) -> None:
            side.send(alice.address, stanza)
            side.read_until("push", lambda it: it.find(".//{*}notification") is not None)

        play.step(title, action, alice.address)

    for title, stanza in (
        ("text", text("$bob", "wake")),
        ("encrypted message", VARIANTS["encrypted message"]),
        ("group message", text("$room", "all", kind="groupchat")),
        ("call", message("$bob", PROPOSAL)),
    ):
        bob.drop()
        alert(f"{title} to a lost connection", stanza)
        play.resume(bob, f"resumption after the {title}")
    bob.close()
    alert("text after a logout", text("$bob", "wake"))
    alert("invitation after a logout", invite("$bob"))
    alert("call after a logout", message("$bob", PROPOSAL))
    alice.send("chat state after a logout", VARIANTS["chat state"])
    bob = play.online("bob/phone")
    bob.set("disable", f"<disable {service}/>")
    bob.close()
    alice.send("text after that", text("$bob", "silent"))


def calls(play: Play) -> None:
    alice, tablet, bob, phone = devices = [
        play.online(address) for address in ("alice/phone", "alice/tablet", "bob/desk", "bob/phone")
    ]
    befriend(alice, bob)
    for device in devices:
        device.set("", CARBONS)
    alice.get("relays", "<services xmlns='urn:xmpp:extdisco:2'/>", "$domain")
    alice.get("TURN relays", "<services xmlns='urn:xmpp:extdisco:2' type='turn'/>", "$domain")
    relay = "<service host='turn.example.org' type='turn'/>"
    alice.get("credentials", f"<credentials xmlns='urn:xmpp:extdisco:2'>{relay}</credentials>", "$domain")
    alice.send("propose", message("$bob", PROPOSAL))
    bob.send("ring", message("$alice/phone", _call("ringing")))
    bob.send("accept", message("$bob", f"<accept xmlns='{CALL}' id='my-call'/>", "normal"))
    bob.send("proceed", message("$alice/phone", _call("proceed")))
    jingle = "<jingle xmlns='urn:xmpp:jingle:1' action='session-initiate' sid='my-call'/>"
    alice.send("initiate", xmpp.iq("set", jingle, "$bob/desk", "my-jingle"))
    bob.send("acknowledge", xmpp.iq("result", "", "$alice/phone", "my-jingle"))
    alice.set("initiate with a device that is gone", jingle, "$bob/gone")
    alice.send("finish", message("$bob/desk", _call("finish")))
    phone.send("reject", message("$alice/phone", _call("reject")))
    carol = play.online("carol/phone")
    carol.send("initiate as a stranger", xmpp.iq("set", jingle, "$bob/desk", "my-jingle"))
    bob.close()
    phone.close()
    alice.send("propose to an offline user", message("$bob", PROPOSAL))
    alice.send("retract", message("$bob", _call("retract")))
    bob = play.online("bob/desk", "missed call")
    bob.set("missed call in the archive", history("<max>2</max><before/>"))


SCRIPTS = [chats, offline, archive, uploads, push, calls]
