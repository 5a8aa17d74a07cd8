"""What a retraction removes, and what counts against the inbox of an absent user."""

import secrets
from xml.etree.ElementTree import tostring

import pytest

from harness.api import API, Api, create_key
from harness.client import Client, register, session
from harness.endpoint import DOMAIN
from harness.node import SECRET, Cluster, Node
from harness.postgres import store_config
from harness.wait import until
from harness.xmpp import PING, bind2, outcome

pytestmark = pytest.mark.gate

# A contact can leave 10 messages, all strangers 8, and one stranger 4.
CONFIG = API + "offline.messages = 20\n"
RECEIPTS = [
    "<received xmlns='urn:xmpp:receipts' id='x'/><store xmlns='urn:xmpp:hints'/>",
    "<displayed xmlns='urn:xmpp:chat-markers:0' id='x'/><thread>t</thread>",
]
RETRACT = "{urn:xmpp:message-retract:1}retract"


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    with store_config() as store, Cluster(tmp_path_factory.mktemp("stored-chats"), store + CONFIG) as cluster:
        cluster.nodes[0].run("events", "enable", "message")
        yield cluster.nodes


@pytest.fixture(scope="module")
def api(nodes):
    return Api(nodes[2], create_key(nodes[0]))


@pytest.fixture
def ann(nodes):
    return register(Client(nodes[0]).open(), "ann")


@pytest.fixture
def ben(nodes):
    return register(Client(nodes[0]).open(), "ben")


@pytest.fixture
def sender(nodes, ann):
    return session(nodes[0], ann, bind2())


def body(text):
    return f"<body>{text}</body>"


def replace(id):
    return f"<replace xmlns='urn:xmpp:message-correct:0' id='{id}'/>"


def retraction(id):
    return f"<retract xmlns='urn:xmpp:message-retract:1' id='{id}'/>"


def origin(id):
    return f"<origin-id xmlns='urn:xmpp:sid:0' id='{id}'/>"


def write(client, to, *messages, source=""):
    """Sends pairs of id and content, and returns the ids that are refused."""
    sender, source = source or client.jid, source and f"from='{source}'"
    client.send(*(f"<message {source} to='{to}' type='chat' id='{id}'>{xml}</message>" for id, xml in messages))
    barriers = [
        # A request to the same account waits until the messages are committed.
        f"<iq {source} to='{to.split('/')[0]}/absent' type='get' id='done'>{PING}</iq>",
        # Its response can overtake an error that the sender's session has queued, but a message cannot.
        f"<message {source} to='{sender}' type='headline' id='done'/>",
    ]
    refused = []
    for barrier in barriers:
        client.send(barrier)
        while (stanza := client.receive()).get("id") != "done":
            refused += [stanza.get("id")] * (stanza.get("type") == "error")
    return refused


def texts(count):
    return [(f"t{number}", body("text")) for number in range(count)]


def receipts(count):
    return [(f"r{number}", RECEIPTS[number % 2]) for number in range(count)]


def archive(api, user):
    return api.items(f"/v1/users/{user.jid}/messages")


def retract(api, sender, to, id):
    api.post("/v1/retractions", {"from": sender.jid, "to": getattr(to, "jid", to), "id": id})


def online(node, user, *features):
    client = session(node, user, bind2(*features))
    client.send("<presence/>")
    client.next("presence", skip=("r", "a"))
    return client


def pending(node, user):
    """The messages that a user gets at login."""
    client = session(node, user, bind2())
    client.send("<presence/>")
    client.chat(user.jid, "end")
    messages = []
    while (message := client.message()).findtext("{*}body") != "end":
        messages.append(message)
    return messages


def enter(client, room, nick):
    client.send(f"<presence to='{room}/{nick}'><x xmlns='http://jabber.org/protocol/muc'/></presence>")
    client.wait_for("{jabber:client}subject")
    return client


@pytest.fixture
def room(nodes, ben):
    room = f"room-{secrets.token_hex(4)}@conference.{DOMAIN}"
    nodes[0].run("room", "create", room, "--owner", ben.jid)
    return room


@pytest.mark.parametrize("named", ["a", "origin", "c", "archive id", "api"])
def test_a_retraction_removes_all_versions_and_nothing_else(nodes, api, sender, ann, ben, named):
    api.put(f"/v1/users/{ben.jid}/contacts/{ann.jid}")
    secret = secrets.token_hex(8)
    versions = [("a", origin("origin")), ("b", replace("a")), ("c", replace("b")), ("d", replace("origin"))]
    write(sender, ben.jid, ("a", body("kept")), *((id, body(secret) + more) for id, more in versions))
    api.post("/v1/messages", {"from": ben.jid, "to": ann.jid, "body": "reply", "xml": replace("a")})
    id = archive(api, ann)[3]["id"]
    # The second time must not hit the earlier message with the same id.
    for _ in range(2):
        if named == "api":
            retract(api, ann, ben, id)
        else:
            write(sender, ben.jid, ("r", retraction(id if named == "archive id" else named)))
    delivered = pending(nodes[1], ben)
    for place in (archive(api, ann), archive(api, ben), list(map(tostring, delivered))):
        assert secret not in str(place) and "kept" in str(place)
    assert "reply" in str(archive(api, ann)) and secret not in str(api.get("/v1/events"))
    if named == "api":
        assert [message.find(RETRACT).get("id") for message in delivered[1:]] == ["a", "a"]


@pytest.mark.slow
def test_a_correction_is_found_beyond_the_first_page(nodes, api, ann, ben):
    # Without presence, each marker would search the archive for its message.
    sender = online(nodes[0], ann)
    write(sender, ben.jid, ("a", body("secret")), *receipts(520), ("b", body("secret") + replace("a")))
    assert str(archive(api, ben)[-1]).count("secret")
    write(sender, ben.jid, ("r", retraction("a")))
    assert "secret" not in str(archive(api, ben))


def test_the_api_spares_a_later_message_with_the_same_id(nodes, api, sender, ann, ben):
    client = online(nodes[1], ben)
    later = [("1", body("kept")), ("2", body("kept too") + replace("1"))]
    write(sender, ben.jid, ("1", body("one")), ("1", body("two") + origin("unique")), *later)
    first, second = (message["id"] for message in archive(api, ann)[:2])
    for id, named in ((first, first), (second, "unique")):
        retract(api, ann, ben, id)
        assert client.wait_for(RETRACT).find(RETRACT).get("id") == named
    assert [message.get("body") for message in archive(api, ben)[:4]] == [None, None, "kept", "kept too"]


def test_a_sender_cannot_prevent_a_retraction_by_the_api(nodes, api, sender, ann, ben):
    client = online(nodes[1], ben)
    write(sender, ben.jid, ("scam", body("scam")))
    assert client.body() == "scam"
    client.send("<presence type='unavailable'/>")
    client.sync()
    until(lambda: write(sender, ben.jid, *texts(1)), "a full share")
    assert outcome(sender.ask("set", f"<block xmlns='urn:xmpp:blocking'><item jid='{ben.jid}'/></block>")) == "result"
    id = archive(api, ann)[0]["id"]
    retract(api, ann, ben, id)
    api.put(f"/v1/users/{ann.jid}", {"disabled": True})
    retract(api, ann, ben, id)
    assert [message.find(RETRACT).get("id") for message in pending(nodes[1], ben)[-2:]] == ["scam"] * 2
    disguised = {"from": ann.jid, "to": ben.jid, "body": "more", "xml": retraction("scam")}
    assert api.request("POST", "/v1/messages", disguised).error == "conflict"


@pytest.mark.parametrize("own", [{}, {"id": "own"}])
def test_a_post_is_corrected_by_the_id_of_the_response(nodes, api, ann, ben, room, own):
    client = enter(online(nodes[1], ben), room, "ben")
    post = {"from": ann.jid, "to": room, "body": "secret"}
    id = api.post("/v1/messages", post | own)["id"]
    assert client.message().get("id") == own.get("id", id)
    api.post("/v1/messages", post | {"xml": replace(id)})
    api.put(f"/v1/users/{ann.jid}", {"disabled": True})
    retract(api, ann, room, id)
    until(lambda: "secret" not in str(api.items(f"/v1/rooms/{room}/messages")), "the tombstones")


def test_a_private_message_in_a_room_goes_with_its_corrections(nodes, api, sender, ann, ben, room):
    client = enter(online(nodes[1], ben), room, "ben")
    messages = [("a", body("secret")), ("k", body("kept")), ("b", body("secret") + replace("a"))]
    write(enter(sender, room, "ann"), f"{room}/ben", *messages, ("r", retraction("a")))
    client.wait_for(RETRACT)
    for user in (ann, ben):
        assert [message.get("body") for message in archive(api, user)[:3]] == [None, "kept", None]


@pytest.mark.parametrize(("is_contact", "kept", "share"), [(True, 20, 10), (False, 8, 4)])
def test_receipts_have_their_own_quota(nodes, api, sender, ann, ben, is_contact, kept, share):
    if is_contact:
        api.put(f"/v1/users/{ben.jid}/contacts/{ann.jid}")
    assert write(sender, ben.jid, *receipts(30), *texts(share + 1)) == [f"t{share}"]
    disguised = [("text", RECEIPTS[0] + body("text")), ("large", RECEIPTS[0] * 40)]
    assert sorted(write(sender, ben.jid, *disguised)) == ["large", "text"]
    assert len(archive(api, ben)) == 30 + share
    assert [message.get("id") for message in pending(nodes[1], ben)] == [id for id, _ in receipts(kept) + texts(share)]


def test_receipts_for_a_disconnected_session_have_their_own_quota(nodes, api, sender, ben):
    online(nodes[1], ben, "<enable xmlns='urn:xmpp:sm:3' resume='true'/>").drop()
    # The quotas apply once the session's own buffer is crowded.
    padded = [("r0", RECEIPTS[0] + f"<thread>{'t' * 1500}</thread>")] * 50
    until(lambda: write(sender, ben.jid, *padded), "a refused receipt")
    refused = write(sender, ben.jid, *texts(10))
    while "last" not in refused:
        refused += write(sender, ben.jid, ("last", RECEIPTS[0]))
    assert set(refused) <= {"r0", "last"}


def test_a_disconnected_session_with_a_full_backlog_loses_no_chat_and_no_retry(nodes, api, sender, ann, ben):
    api.put(f"/v1/users/{ben.jid}/contacts/{ann.jid}")
    online(nodes[1], ben, "<enable xmlns='urn:xmpp:sm:3' resume='true'/>").drop()
    chats = ((str(number), body("x" * 5000) + origin(number)) for number in range(1000))
    accepted = []
    while not write(sender, ben.jid, chat := next(chats)):
        accepted.append(chat[0])
    assert len(accepted) >= 200
    assert [message.get("id") for message in pending(nodes[1], ben)] == accepted
    until(lambda: not write(sender, ben.jid, chat), "space in the inbox")
    assert len(archive(api, ben)) == len(accepted) + 2


def test_a_contact_behind_a_bridge_retracts_only_its_own_messages(nodes, api, ben):
    bridge = Client(nodes[0], "component", f"irc.{DOMAIN}").handshake(SECRET)
    author, other, private = f"a@irc.{DOMAIN}/1", f"b@irc.{DOMAIN}", "<x xmlns='http://jabber.org/protocol/muc#user'/>"
    write(bridge, ben.jid, ("1", body("other")), source=other)
    write(bridge, ben.jid, ("2", body("occupant") + private), source=author)
    versions = [("1", body("secret")), ("c", body("secret too") + replace("1"))]
    write(bridge, ben.jid, *versions, ("r1", retraction("1")), ("r2", retraction("2")), source=author)
    bridge.close()
    assert [message["body"] for message in archive(api, ben) if message.get("body")] == ["other", "occupant"]
    assert [message.get("id") for message in pending(nodes[1], ben)] == ["1", "2", "r1", "r2"]


def test_only_registered_users_learn_that_an_account_is_deleted(tmp_path):
    with Node(tmp_path, f'auth.anonymous_hosts = ["{DOMAIN}"]') as node:
        user, deleted = node.add_user(), node.add_user()
        node.run("user", "delete", deleted.jid)
        guest = Client(node).open().begin("ANONYMOUS", b"trace")
        guest.success()
        bridge = Client(node, "component", f"gateway.{DOMAIN}").handshake(SECRET)
        client = session(node, user, bind2())
        client.chat(deleted.jid, "text")
        assert outcome(client.message()) == "service-unavailable"
        guest.open().bind()
        # An error can follow the response that ends a round, so there are two.
        for _ in range(2):
            assert write(guest, deleted.jid, *texts(1)) == []
            assert write(bridge, deleted.jid, *texts(1), source=f"a@gateway.{DOMAIN}/1") == []


def test_a_bridge_is_no_stranger_and_leaves_space_for_contacts(nodes, api, sender, ann, ben):
    api.put(f"/v1/users/{ben.jid}/contacts/{ann.jid}")
    bridge = Client(nodes[0], "component", f"gateway.{DOMAIN}").handshake(SECRET)
    refused = [len(write(bridge, ben.jid, *texts(11), source=f"{name}@gateway.{DOMAIN}")) for name in "abc"]
    assert refused == [1, 1, 11]
    assert write(sender, ben.jid, *texts(10)) == []
