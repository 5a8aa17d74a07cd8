"""What users of two servers do with each other. In each check, Alice is on the first server and Bob on the second."""

import asyncio
import contextlib
import http.client
import secrets
import urllib.parse

import slixmpp
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from harness.endpoint import Account, Endpoint
from harness.lab import Server
from harness.node import SECRET
from harness.omemo import OmemoClient
from harness.slix import Inbox
from harness.wait import TIMEOUT_S
from user import PASSWORD, Clients, User, unique

PUBSUB = "http://jabber.org/protocol/pubsub"
MUC = "http://jabber.org/protocol/muc"
DISCO_INFO = "<query xmlns='http://jabber.org/protocol/disco#info'/>"
PING = "<ping xmlns='urn:xmpp:ping'/>"
MOOD = "http://jabber.org/protocol/mood"


async def archive(user: User, room: str | None = None) -> list[str | None]:
    """The texts in the archive of the user or a room (XEP-0313)."""
    query = unique("query")
    await user.ask("set", room, f"<query xmlns='urn:xmpp:mam:2' queryid='{query}'/>")
    bodies = (stanza.findall(f"result[@queryid='{query}']/forwarded/message/body") for stanza in user.stanzas)
    return [body.text for found in bodies for body in found]


async def enter(user: User, room: str, nick: str) -> None:
    user.send(f"<presence to='{room}/{nick}'><x xmlns='{MUC}'/></presence>")
    await user.expect_presence(f"{room}/{nick}", more="[x/status/@code='110']")


async def create_room(owner: User) -> str:
    """Creates a room on the owner's server, which the owner enters as `bob`."""
    room = f"{unique('room')}@conference.{owner.server.domain}"
    await enter(owner, room, "bob")
    await owner.ask("set", room, f"<query xmlns='{MUC}#owner'><x xmlns='jabber:x:data' type='submit'/></query>")
    return room


async def exchange(clients: Clients, here: Server, there: Server) -> None:
    """Streams between the domains, and between a domain and a service, are authenticated."""
    alice, bob = await clients.user(here), await clients.user(there)
    alice.send_message(bob.bare, "question")
    await bob.expect_message(alice.full, "question")
    bob.send_message(alice.full, "answer")
    await alice.expect_message(bob.full, "answer")
    await alice.ask("get", there.domain, PING)
    await alice.ask("get", f"conference.{there.domain}", DISCO_INFO, "/iq/query/identity[@category='conference']")
    await alice.ask("get", f"nobody@{there.domain}/none", PING, "/iq/error/service-unavailable")


async def messages(clients: Clients, here: Server, there: Server) -> None:
    """Messages arrive in order, are copied and archived on both sides, get receipts, and wait for an absent user."""
    alice, bob = await clients.user(here), await clients.user(there)
    alices_other, bobs_other = await clients.device(alice), await clients.device(bob)
    for device in (alices_other, bobs_other):
        await device.ask("set", None, "<enable xmlns='urn:xmpp:carbons:2'/>")
    texts = [f"text{number}" for number in range(20)]
    for text in texts:
        alice.send_message(bob.full, text, "<request xmlns='urn:xmpp:receipts'/>")
    for text in texts:
        assert (await bob.expect("/message[body]")).findtext("body") == text
        await alices_other.expect(f"/message/sent/forwarded/message[body='{text}']")
        await bobs_other.expect(f"/message/received/forwarded/message[body='{text}']")
    bob.send(f"<message to='{alice.full}'><received xmlns='urn:xmpp:receipts' id='text0'/></message>")
    await alice.expect(f"/message[@from='{bob.full}']/received[@id='text0']")
    for user in (alice, bob):
        assert (archived := await archive(user)) == texts, f"{user.bare} has archived {archived}"
    await bob.log_out()
    await bobs_other.log_out()
    alice.send_message(bob.bare, "later")
    await alice.ask("get", there.domain, PING)
    await (await clients.device(bob)).expect_message(alice.full, "later")


async def presence(clients: Clients, here: Server, there: Server) -> None:
    """Contacts see changes, new and lost sessions, and the end of the subscription."""
    alice, bob = await clients.contacts(here, there)
    alice.send("<presence><show>away</show></presence>")
    await bob.expect_presence(alice.full, more="[show='away']")
    phone = await clients.device(alice)
    await phone.expect_presence(bob.full)
    await bob.expect_presence(phone.full)
    phone.client.abort()
    await bob.expect_presence(phone.full, "unavailable")
    alice.stanzas.clear()
    bob.stanzas.clear()
    removal = f"<query xmlns='jabber:iq:roster'><item jid='{bob.bare}' subscription='remove'/></query>"
    await alice.ask("set", None, removal)
    await bob.expect(f"/iq/query/item[@jid='{alice.bare}'][@subscription='none']")
    await bob.expect(f"/presence[starts-with(@from, '{alice.bare}')][@type='unavailable']")


async def directed_presence(clients: Clients, here: Server, there: Server) -> None:
    """A stranger who got presence learns of the end of the session (RFC 6121 §4.6.3)."""
    alice, bob = await clients.user(here), await clients.user(there)
    alice.send(f"<presence to='{bob.full}'/>")
    await bob.expect_presence(alice.full)
    await alice.log_out()
    await bob.expect_presence(alice.full, "unavailable")


async def blocking(clients: Clients, here: Server, there: Server) -> None:
    """Nothing of a blocked contact arrives until it is unblocked (XEP-0191)."""
    alice, bob = await clients.contacts(here, there)
    await alice.ask("set", None, f"<block xmlns='urn:xmpp:blocking'><item jid='{bob.bare}'/></block>")
    # The presence of §3.3 and §3.4 is demanded of Althing only.
    if here.domain == "althing.test":
        await bob.expect_presence(alice.full, "unavailable")
    bob.send_message(alice.bare, "blocked")
    await bob.ask("get", alice.full, PING, "/iq[@type='error']")
    await alice.ask("set", None, f"<unblock xmlns='urn:xmpp:blocking'><item jid='{bob.bare}'/></unblock>")
    if here.domain == "althing.test":
        await bob.expect_presence(alice.full)
    bob.send_message(alice.bare, "unblocked")
    await alice.expect_message(bob.full, "unblocked")
    assert not alice.has("/message[body='blocked']")


async def vcards(clients: Clients, here: Server, there: Server) -> None:
    """A contact reads a vCard with a large photo (XEP-0054)."""
    alice, bob = await clients.contacts(here, there)
    photo = "QUJD" * 20_000
    card = f"<FN>Bob</FN><PHOTO><TYPE>image/png</TYPE><BINVAL>{photo}</BINVAL></PHOTO>"
    await bob.ask("set", None, f"<vCard xmlns='vcard-temp'>{card}</vCard>")
    answer = await alice.ask("get", bob.bare, "<vCard xmlns='vcard-temp'/>", "/iq/vCard[FN='Bob']")
    assert "".join(answer.findtext("vCard/PHOTO/BINVAL", "").split()) == photo


async def publish(user: User, service: str | None, node: str, text: str) -> None:
    item = f"<item id='{text}'><mood xmlns='{MOOD}'><happy/><text>{text}</text></mood></item>"
    await user.ask("set", service, f"<pubsub xmlns='{PUBSUB}'><publish node='{node}'>{item}</publish></pubsub>")


async def personal_eventing(clients: Clients, here: Server, there: Server) -> None:
    """A contact that shows interest gets the last item and later ones, and a stranger gets none (XEP-0163)."""
    alice, bob = await clients.contacts(here, there)
    await publish(bob, None, MOOD, "earlier")
    phone = User(here, alice.bare, "phone", False)
    clients.streams.append(phone.client)
    phone.client.register_plugin("xep_0115")
    await phone.client.log_in(online=False)
    await phone.client.plugin["xep_0030"].add_feature(f"{MOOD}+notify")
    await phone.client.plugin["xep_0115"].update_caps(broadcast=False)
    phone.client.send_presence()
    if there.domain == "ejabberd.test":
        # It sends no last item to other servers. After two round trips it has the answer to its query of the features.
        await bob.expect_presence(phone.full)
        for _ in range(2):
            await phone.ask("get", bob.full, PING)
    else:
        await phone.expect(f"/message[@from='{bob.bare}']/event/items/item[@id='earlier']")
    await publish(bob, None, MOOD, "later")
    await phone.expect(f"/message[@from='{bob.bare}']/event/items/item[@id='later']")
    request = f"<pubsub xmlns='{PUBSUB}'><items node='{MOOD}'/></pubsub>"
    await alice.ask("get", bob.bare, request, "/iq/pubsub/items/item[@id='later']")
    await (await clients.user(here)).ask("get", bob.bare, request, "/iq[@type='error']")


async def pubsub(clients: Clients, here: Server, there: Server) -> None:
    """Alice subscribes to a node of the other server's service (XEP-0060)."""
    alice, bob = (
        await clients.user(here),
        await clients.user(there, "admin" if there.domain == "prosody.test" else None),
    )
    service, node = f"pubsub.{there.domain}", unique("node")
    await bob.ask("set", service, f"<pubsub xmlns='{PUBSUB}'><create node='{node}'/></pubsub>")
    await alice.ask("set", service, f"<pubsub xmlns='{PUBSUB}'><subscribe node='{node}' jid='{alice.bare}'/></pubsub>")
    await publish(bob, service, node, "news")
    await alice.expect(f"/message[@from='{service}']/event/items/item[@id='news']")
    request = f"<pubsub xmlns='{PUBSUB}'><items node='{node}'/></pubsub>"
    await alice.ask("get", service, request, "/iq/pubsub/items/item[@id='news']")


async def rooms(clients: Clients, here: Server, there: Server) -> None:
    """Alice is in a room of the other server until her connection breaks (XEP-0045)."""
    alice, bob = await clients.user(here), await clients.user(there)
    room = await create_room(bob)
    bob.send_message(room, "history", kind="groupchat")
    await bob.expect_message(f"{room}/bob", "history")
    bob.send(f"<message to='{room}'><x xmlns='{MUC}#user'><invite to='{alice.bare}'/></x></message>")
    await alice.expect(f"/message[@from='{room}']/x/invite")
    await enter(alice, room, "alice")
    await alice.expect_presence(f"{room}/bob")
    await alice.expect_message(f"{room}/bob", "history")
    await bob.expect_presence(f"{room}/alice")
    for number in range(5):
        alice.send_message(room, f"alice{number}", kind="groupchat")
        bob.send_message(room, f"bob{number}", kind="groupchat")
    live = "/message[@type='groupchat'][body]"
    orders = [[(await user.expect(live)).findtext("body") for _ in range(10)] for user in (alice, bob)]
    assert orders[0] == orders[1], orders
    assert (archived := await archive(alice, room)) == ["history", *orders[0]], archived
    alice.send_message(f"{room}/bob", "whisper")
    await bob.expect_message(f"{room}/alice", "whisper")
    bob.send_message(f"{room}/alice", "reply")
    await alice.expect_message(f"{room}/bob", "reply")
    await alice.ask("get", f"{room}/alice", PING)
    alice.client.abort()
    await bob.expect_presence(f"{room}/alice", "unavailable")


async def emoji(clients: Clients, here: Server, there: Server) -> None:
    """Bob gets the texts of a user who has chosen a nickname with an emoji, which RFC 6122 refuses."""
    alice, kim, bob = await clients.user(here), await clients.user(here), await clients.user(there)
    room = await create_room(alice)
    await enter(bob, room, "guest")
    kim.send(f"<presence to='{room}/Kim \N{HORSE}'><x xmlns='{MUC}'/></presence>")
    kim.send_message(room, "neigh", kind="groupchat")
    await bob.expect_message(f"{room}/Kim", "neigh")


async def push(clients: Clients, here: Server, there: Server) -> None:
    """A push service behind the other server is notified of a message for the absent Alice (XEP-0357)."""
    address = f"push.{there.domain}"
    component = slixmpp.ComponentXMPP(address, SECRET)
    clients.streams.append(component)
    service = Inbox(component, lambda: address)
    component.connect(there.endpoints[0].address, 5347)
    await component.wait_until("session_start", TIMEOUT_S)
    alice, bob = await clients.user(here), await clients.user(there)
    await alice.ask("set", None, f"<enable xmlns='urn:xmpp:push:0' jid='{address}' node='phone'/>")
    await alice.log_out()
    bob.send_message(alice.bare, "wake")
    await service.expect("/iq[@type='set']/pubsub/publish[@node='phone']/item/notification")


def transfer(endpoint: Endpoint, method: str, url: str, headers: dict[str, str], body: bytes | None = None) -> bytes:
    """An HTTPS request to a node, whichever address the host of the URL has."""
    parts = urllib.parse.urlsplit(url)
    with contextlib.closing(http.client.HTTPConnection(parts.netloc)) as connection:
        connection.sock = endpoint.secure(endpoint.connect(parts.port or 443), parts.hostname)
        connection.request(method, parts._replace(scheme="", netloc="").geturl(), body, headers)
        answer = connection.getresponse()
        assert answer.status in (200, 201), f"{method} {url}: {answer.status}"
        return answer.read()


async def omemo(clients: Clients, here: Server, there: Server) -> None:
    """Contacts exchange encrypted messages (XEP-0384), and a picture that Alice has uploaded (XEP-0454)."""
    alice, bob = await clients.contacts(here, there)
    picture, key, nonce = b"\x89PNG\r\n\x1a\n" + secrets.token_bytes(100_000), secrets.token_bytes(32), bytes(12)
    sealed = AESGCM(key).encrypt(nonce, picture, None)
    request = f"<request xmlns='urn:xmpp:http:upload:0' filename='picture.png' size='{len(sealed)}'/>"
    await bob.ask("get", f"upload.{here.domain}", request, "/iq[@type='error']")
    slot = await alice.ask("get", f"upload.{here.domain}", request)
    put, get = (url.attrib["url"] for name in ("put", "get") for url in slot.iter(name))
    headers = {header.attrib["name"]: header.text or "" for header in slot.iter("header")}
    await asyncio.to_thread(transfer, alice.endpoint, "PUT", put, headers, sealed)
    await alice.log_out()
    await bob.log_out()

    one, other = [await OmemoClient(user.endpoint, Account(user.bare, PASSWORD)).log_in() for user in (alice, bob)]
    clients.streams += [one, other]
    await one.learn_devices()
    await other.learn_devices()
    assert await one.exchange("question", other) == "question"
    assert await other.exchange("answer", one) == "answer"
    link = await one.exchange(f"{get.replace('https', 'aesgcm', 1)}#{(nonce + key).hex()}", other)
    url, _, secret = link.replace("aesgcm", "https", 1).partition("#")
    downloaded = await asyncio.to_thread(transfer, here.endpoints[0], "GET", url, {})
    assert AESGCM(bytes.fromhex(secret)[12:]).decrypt(bytes.fromhex(secret)[:12], downloaded, None) == picture
    await one.log_out()
    await other.log_out()


# Checks that run with Althing as the first server, and as the second.
BOTH_WAYS = [exchange, messages, presence, directed_presence, blocking, vcards, personal_eventing, pubsub, rooms, omemo]
# Checks that run with Althing as the first server.
ONE_WAY = [emoji, push]
