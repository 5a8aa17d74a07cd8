"""Messages that an application sends and retracts by the HTTP API, as the clients of the users see them."""

import concurrent.futures
import json
import secrets

import pytest

from harness.api import API, Api, create_key
from harness.client import Client, register, session
from harness.endpoint import DOMAIN, Account
from harness.node import SECRET, Cluster, Node, free_address
from harness.xmpp import bind2, name, outcome

pytestmark = pytest.mark.gate

CONFIG = API + f'xmpp.domains = ["{DOMAIN}", "second.test"]\noffline.messages = 20\noffline.strangers_per_hour = 2\n'
GATEWAY = f"gateway.{DOMAIN}"
BODY, STANZA_ID, OCCUPANT_ID = ".//{jabber:client}body", ".//{*}stanza-id", "{*}occupant-id"
CARBONS = "<enable xmlns='urn:xmpp:carbons:2'/>"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("api-messages"), CONFIG) as started:
        yield started


@pytest.fixture(scope="module")
def apis(cluster):
    key = create_key(cluster.nodes[0], "--scope", "messages:send")
    return [Api(node, key) for node in cluster.nodes]


@pytest.fixture
def api(apis):
    return apis[0]


@pytest.fixture
def ann(cluster):
    return register(Client(cluster.nodes[0]).open(), "ann")


@pytest.fixture
def ben(cluster):
    return register(Client(cluster.nodes[0]).open(), "ben")


def online(node, account, priority=0):
    client = session(node, account, bind2(CARBONS))
    client.send(f"<presence><priority>{priority}</priority></presence>")
    client.next("presence")
    return client


def request(api, sender, to, key=None, path="/v1/messages", **fields):
    body = {"from": getattr(sender, "jid", sender), "to": getattr(to, "jid", to)} | fields
    return api.request("POST", path, body, None if key is None else {"Idempotency-Key": key})


def send(*arguments, **fields):
    response = request(*arguments, **fields)
    assert response.status == 200, response.json
    return response.json


def retract(api, sender, to, id, key=None):
    return request(api, sender, to, key, "/v1/retractions", id=id)


def archive(client, room=None):
    """The messages of an archive, by their ids."""
    assert outcome(client.ask("set", "<query xmlns='urn:xmpp:mam:2'/>", room)) == "result"
    results = [result for stanza in client.skipped for result in stanza.iterfind("{urn:xmpp:mam:2}result")]
    return {result.get("id"): result.find(".//{jabber:client}message") for result in results}


def texts(client, room=None):
    return [message.findtext(BODY) for message in archive(client, room).values()]


def create_room(node, owner, *options):
    room = f"room-{secrets.token_hex(4)}@conference.{node.domain}"
    node.run("room", "create", room, "--owner", owner.jid, *options, stdin="secret")
    return room


def enter(client, room, nick):
    client.send(f"<presence to='{room}/{nick}'><x xmlns='http://jabber.org/protocol/muc'/></presence>")
    client.wait_for("{jabber:client}subject")
    return client


def enable_push(client):
    """Returns the name of the node that notifications name."""
    node = secrets.token_hex(4)
    assert outcome(client.ask("set", f"<enable xmlns='urn:xmpp:push:0' jid='{GATEWAY}' node='{node}'/>")) == "result"
    return node


@pytest.mark.quick
def test_a_message_is_in_both_archives_and_on_all_devices_once(cluster, api, ann, ben):
    own, phone, tablet = online(cluster.nodes[1], ann), online(cluster.nodes[2], ben, 1), online(cluster.nodes[0], ben)
    text = 'a < b & "c"\r\n]]> \U0001f600'
    sent = send(api, ann, ben, body=text, subject="News", id="first")
    message = phone.message()
    assert message.attrib == {"from": ann.jid, "to": ben.jid, "type": "chat", "id": "first"}
    assert (message.findtext(BODY), message.findtext("{*}subject"), sent["repeated"]) == (text, "News", False)
    assert message.find(STANZA_ID).attrib == {"by": ben.jid, "id": sent["id"]}
    for client, way in [(own, "sent"), (tablet, "received")]:
        assert client.message().find("{urn:xmpp:carbons:2}" + way).find(STANZA_ID).get("id") == sent["id"]
    for client in (own, phone, tablet):
        client.sync()
        assert list(archive(client)) == [sent["id"]]


def test_json_and_xml_wait_for_an_absent_user_without_forgeries(cluster, api, ann, ben):
    payload = {"order": [1, None], "text": "\0<\uffff"}
    forged = f"<stanza-id xmlns='urn:xmpp:sid:0' by='{ben.jid}' id='forged'/><x xmlns='urn:example'><y/></x>"
    sent = send(api, ann, ben, json=payload, xml=forged)
    client = online(cluster.nodes[1], ben)
    message = client.message()
    assert json.loads(message.findtext("{urn:xmpp:json:0}json")) == payload
    assert message.find("{urn:example}x/{urn:example}y") is not None
    assert [element.get("id") for element in message.iterfind(STANZA_ID)] == list(archive(client)) == [sent["id"]]


def test_messages_that_are_not_stored_need_a_session(cluster, apis, ann, ben):
    notice = {"key": secrets.token_hex(8), "type": "headline", "body": "soon"}
    assert request(apis[0], DOMAIN, ben, **notice).error == "conflict"
    own, client = online(cluster.nodes[0], ann), online(cluster.nodes[0], ben)
    assert [send(api, DOMAIN, ben, **notice)["repeated"] for api in apis] == [False, True, True]
    send(apis[0], ann, client.jid, xml="<composing xmlns='http://jabber.org/protocol/chatstates'/>")
    assert client.message().get("from") == DOMAIN
    assert name(client.message()[0]) == "composing"
    assert own.message().find("{*}sent//{*}composing") is not None
    assert texts(client) == []


def test_a_component_gets_messages_and_push_notifications(cluster, api, ann, ben):
    assert request(api, ann, f"bot@irc.{DOMAIN}", body="hi").error == "unavailable"
    gateway = Client(cluster.nodes[0], "component", GATEWAY).handshake(SECRET)
    for _ in range(2):
        send(api, ann, f"bot@{GATEWAY}", "to the bot", body="hi")
    assert gateway.message().findtext("{*}body") == "hi"
    assert texts(online(cluster.nodes[0], ann)) == ["hi"]

    phone = online(cluster.nodes[0], ben)
    node = enable_push(phone)
    phone.close()
    send(api, ann, ben, body="wake up")
    assert gateway.next("iq").find(".//{*}publish").get("node") == node

    member = register(Client(cluster.nodes[0]).open())
    room = create_room(api.node, member, "membersonly=true")
    phone = enter(online(cluster.nodes[0], member), room, "member")
    node = enable_push(phone)
    phone.close()
    send(api, room, room, body="news for members")
    gateway.wait_for(f".//{{*}}publish[@node='{node}']")
    gateway.close()


def test_only_the_block_list_of_the_sender_is_told(cluster, api, ann, ben):
    client = online(cluster.nodes[1], ben)
    client.ask("set", f"<block xmlns='urn:xmpp:blocking'><item jid='{ann.jid}'/></block>")
    assert request(api, ben, ann, body="no").error == "conflict"
    send(api, ann, ben, body="blocked")
    send(api, DOMAIN, ben, body="notice")
    assert (client.body(), texts(client)) == ("notice", ["notice"])


def test_strangers_are_not_counted_but_an_inbox_gets_full(cluster, api, ann, ben):
    for _ in range(3):
        send(api, ann, register(Client(cluster.nodes[0]).open()), body="hi")
    errors = [request(api, ann, ben, f"{ben.jid} {number}", body="hi").error for number in range(6)]
    assert errors == [None] * 4 + ["full"] * 2
    client = online(cluster.nodes[0], ben)
    assert not send(api, ann, ben, f"{ben.jid} 5", body="hi")["repeated"]
    assert len(texts(client)) == 5


def test_what_cannot_be_sent_is_an_error(cluster, api, ann, ben):
    nobody, disabled = Account.unique("nobody"), register(Client(cluster.nodes[0]).open())
    api.node.run("user", "disable", disabled.jid)
    room = f"missing@conference.{DOMAIN}"
    for sender, to, kind in [
        (ann, nobody, "not-found"),
        (nobody, ben, "not-found"),
        (ann, room, "not-found"),
        (room, room, "not-found"),
        (disabled, ben, "conflict"),
        (ann, disabled, "conflict"),
        (ann, "ben@elsewhere.test", "conflict"),
        ("ann@elsewhere.test", ben, "invalid"),
        (ann.jid + "/phone", ben, "invalid"),
        (room, ben, "invalid"),
        (DOMAIN, room, "invalid"),
        (ann, room + "/nick", "invalid"),
        (ann, DOMAIN, "invalid"),
        (ann, f"conference.{DOMAIN}", "invalid"),
        (ann, "", "invalid"),
    ]:
        assert request(api, sender, to, body="hi").error == kind, (sender, to)
    for fields, kind in [
        ({}, "invalid"),
        ({"xml": ""}, "invalid"),
        ({"body": "\0"}, "invalid"),
        ({"body": "hi", "id": ""}, "invalid"),
        ({"body": "hi", "type": "groupchat"}, "invalid"),
        ({"body": "hi", "type": "error"}, "malformed"),
        ({"body": "hi", "key": "k" * 256}, "invalid"),
        ({"body": "<" * 70_000}, "too-large"),
        ({"xml": "<a>"}, "invalid"),
        ({"xml": "text<a/>"}, "invalid"),
        ({"xml": "<a/></message><message>"}, "invalid"),
        ({"xml": "<a>" * 100 + "</a>" * 100}, "invalid"),
    ]:
        assert request(api, ann, ben, **fields).error == kind, fields
    assert texts(online(api.node, ann)) == []


def test_a_key_for_one_domain_does_not_reach_another(cluster, ann):
    api = Api(cluster.nodes[0], create_key(cluster.nodes[0], "--scope", "messages:send", "--domain", DOMAIN))
    for sender, to in [(ann, "ben@second.test"), (ann, "room@conference.second.test"), ("second.test", ann)]:
        assert request(api, sender, to, body="hi").error == "forbidden"
    send(api, DOMAIN, ann, body="hi")


# Promise 12.
@pytest.mark.parametrize("is_for_room", [False, True])
def test_simultaneous_repetitions_on_all_nodes_send_once(cluster, apis, ann, ben, is_for_room):
    client, room = online(cluster.nodes[1], ben), create_room(cluster.nodes[0], ann) if is_for_room else None
    if room:
        enter(client, room, "ben")
    keys = [secrets.token_hex(8) for _ in range(5)]
    with concurrent.futures.ThreadPoolExecutor(6) as pool:
        for key in keys:
            results = list(pool.map(lambda api, key=key: send(api, ann, room or ben, key, body=key), apis * 2))
            assert len({(result["id"], result["time"]) for result in results}) == 1
            assert [result["repeated"] for result in results].count(False) == 1
    assert [client.body() for _ in keys] == keys
    client.sync()
    assert texts(client, room) == keys
    for to, body in [(room or ben, "other"), (ann, keys[0])]:
        assert request(apis[0], ann, to, keys[0], body=body).error == "idempotency-key-reused"
    assert not send(Api(cluster.nodes[0]), ann, room or ben, keys[0], body="of another API key")["repeated"]


@pytest.mark.quick
def test_members_and_the_room_post_without_entering(cluster, apis, ann, ben):
    node = cluster.nodes[0]
    room = create_room(node, ben, "membersonly=true")
    client = enter(online(cluster.nodes[2], ben), room, "Benjamin")
    assert "only members" in request(apis[0], ann, room, body="outsider").json["detail"]
    node.run("room", "affiliate", room, ann.jid, "member")
    forged = "<occupant-id xmlns='urn:xmpp:occupant-id:0' id='forged'/>"
    senders = [(ann, f"{room}/{ann.user}"), (ben, f"{room}/Benjamin"), (room, room)]
    occupant_ids = []
    for api, (sender, address) in zip(apis, senders):
        sent = send(api, sender, room, body="hi", xml=forged)
        message = client.wait_for("{jabber:client}body")
        assert (message.get("from"), message.get("type")) == (address, "groupchat")
        assert message.find(STANZA_ID).get("id") == sent["id"] == list(archive(client, room))[-1]
        occupant_ids += [element.get("id") for element in message.iterfind(OCCUPANT_ID)]
    enter(online(node, ann), room, "Ann")
    assert client.next("presence").find(OCCUPANT_ID).get("id") == occupant_ids[0]
    assert len(set(occupant_ids)) == 3 and "forged" not in occupant_ids
    send(apis[0], ben, room, subject="Plans")
    assert client.message().findtext("{*}subject") == "Plans"
    node.run("room", "affiliate", room, ann.jid, "outcast")
    assert "banned" in request(apis[0], ann, room, body="again").json["detail"]
    for option in ("moderatedroom=true", "--password-stdin"):
        assert request(apis[0], ann, create_room(node, ben, option), body="hi").error == "conflict"


def test_a_retraction_leaves_tombstones_in_both_archives(cluster, apis, ann, ben):
    own, client = online(cluster.nodes[0], ann), online(cluster.nodes[1], ben)
    own.send(f"<message to='{ben.jid}' type='chat' id='by-client'><body>one</body></message>")
    assert client.body() == "one"
    send(apis[0], ann, ben, body="two")
    names = ["by-client", client.message().get("id")]
    ids = list(archive(client))
    assert retract(apis[0], ben, ann, ids[0]).error == "not-found"
    assert retract(apis[0], ann, ben, "unknown").error == "not-found"
    for id, named in zip(ids, names):
        assert [retract(api, ann, ben, id, key=id).json["repeated"] for api in apis] == [False, True, True]
        assert client.message().find("{*}retract").get("id") == named
    for messages in (archive(own), archive(client)):
        assert len(messages) == 4
        assert [[name(child) for child in messages[id]] for id in ids] == [["retracted"]] * 2


def test_authors_and_the_room_retract_in_a_room(cluster, api, ann, ben):
    room = create_room(api.node, ben)
    client = enter(online(cluster.nodes[1], ben), room, "ben")
    ids = [send(api, ann, room, body=text)["id"] for text in ("one", "two")]
    assert retract(api, ben, room, ids[0]).error == "conflict"
    for sender, id in zip((ann, room), ids):
        assert retract(api, sender, room, "f" * 32).error == "not-found"
        assert [retract(api, sender, room, id, key=id).json["repeated"] for _ in range(2)] == [False, True]
        message = client.wait_for("{urn:xmpp:message-retract:1}retract")
        assert message.find("{*}retract").get("id") == id
        assert (message.find("{*}retract/{*}moderated") is not None) == (sender == room)
    messages = archive(client, room)
    assert len(messages) == 4 and [messages[id].findtext(BODY) for id in ids] == [None, None]


def test_users_of_another_server_get_messages_and_posts_once(tmp_path):
    addresses = {domain: free_address() for domain in ("one.test", "two.test")}
    hosts = json.dumps([f"{domain}={address}:5269" for domain, address in addresses.items()])
    config = (
        API
        + f"""[federation]
        enabled = true
        listen = ["{{address}}:5269"]
        listen_tls = []
        hosts = {hosts}
        block = ["blocked.two.test"]
        ca = "{tmp_path / "partners.pem"}"
        """
    )
    one, two = (Node(tmp_path / domain, config, domain, address) for domain, address in addresses.items())
    (tmp_path / "partners.pem").write_text(one.ca.path.read_text() + two.ca.path.read_text())
    with one, two:
        ann, ben = one.add_user(Account("ann@one.test", "password")), two.add_user(Account("ben@two.test", "password"))
        api, own, client = Api(one), online(one, ann), online(two, ben)
        assert request(api, ann, "ben@blocked.two.test", body="hi").error == "conflict"
        for text in ("one", "one", "two"):
            send(api, ann, ben, text, body=text)
        send(api, "one.test", ben, "notice", body="notice")
        # Between servers, only the messages of one sender keep their order.
        messages = sorted((client.message() for _ in range(3)), key=lambda message: message.get("from"))
        received = [(message.get("from"), message.findtext(BODY)) for message in messages]
        assert received == [(ann.jid, "one"), (ann.jid, "two"), ("one.test", "notice")]
        assert [own.body() for _ in range(2)] == texts(own) == ["one", "two"]
        room = create_room(one, ann)
        enter(client, room, "ben")
        for text in ("three", "three", "four"):
            send(api, ann, room, text, body=text)
        assert [client.body() for _ in range(2)] == ["three", "four"]
