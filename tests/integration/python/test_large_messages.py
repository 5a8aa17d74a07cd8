"""A message of the default stanza limit is stored like any other, also if escaping makes it several times as long."""

import json
import secrets

import pytest

from harness import postgres
from harness.api import API, Api
from harness.client import Client, session
from harness.endpoint import DOMAIN, Account
from harness.node import Cluster, Node, free_address
from harness.wait import until
from harness.xmpp import PING, bind2, outcome

pytestmark = pytest.mark.gate

STANZA_BYTES = 256 << 10
# A large message uses up the burst of a room, and the next one would wait.
CONFIG = API + "rooms.messages_per_minute = 0\n"
CARBONS = "<enable xmlns='urn:xmpp:carbons:2'/>"
# The content, and the character that fills it. The server writes each `'` of an attribute as six bytes.
PLAIN = ("<body>{}</body>", "x")
ESCAPED = ('<body>quotes</body><x xmlns="urn:example" a="{0}" b="{0}" c="{0}" d="{0}"/>', "'")


class Large:
    """A message that lacks at most three bytes of the limit."""

    def __init__(self, to, kind="chat", shape=ESCAPED):
        content, character = shape
        template = f"<message to='{to}' type='{kind}' id='large'>{content}</message>"
        self.filling = character * ((STANZA_BYTES - len(template.format(""))) // content.count("{"))
        self.xml = template.format(self.filling)

    def is_in(self, stanza):
        return any(self.filling in (it.text, it.get("d")) for it in stanza.iter())


@pytest.fixture(scope="module", params=postgres.both_stores())
def nodes(request, tmp_path_factory):
    with (
        postgres.store_config(request.param) as store,
        Cluster(tmp_path_factory.mktemp("large"), store + CONFIG) as cluster,
    ):
        cluster.nodes[0].run("events", "enable", "message")
        yield cluster.nodes


def online(node, account, *features):
    client = session(node, account, bind2(*features))
    client.send("<presence/>")
    client.next("presence")
    return client


def send(client, message, to):
    """Returns the error conditions. A request to the same account waits until the message is committed."""
    client.send(message.xml)
    client.ask("get", PING, f"{to}/absent")
    return [outcome(stanza) for stanza in client.skipped if stanza.get("type") == "error"]


def archive(client, of=None):
    """The first page, which has only one message if that is large."""
    assert outcome(client.ask("set", "<query xmlns='urn:xmpp:mam:2'/>", of)) == "result"
    return [stanza for stanza in client.skipped if stanza.find("{*}result") is not None]


def enter(client, room, nick):
    """Returns the history."""
    client.send(f"<presence to='{room}/{nick}'><x xmlns='http://jabber.org/protocol/muc'/></presence>")
    history = []
    while (message := client.message()).find("{*}subject") is None:
        history.append(message)
    return history


def new_room(node, owner):
    room = f"{secrets.token_hex(4)}@conference.{node.domain}"
    node.run("room", "create", room, "--owner", owner.jid)
    return room


@pytest.mark.parametrize("shape", [PLAIN, ESCAPED], ids=["plain", "escaped"])
def test_a_chat_is_copied_kept_for_an_offline_user_and_archived(nodes, shape):
    ann, ben = nodes[0].add_user(), nodes[0].add_user()
    desk, phone, message = online(nodes[1], ann, CARBONS), online(nodes[0], ann), Large(ben.jid, shape=shape)
    assert send(phone, message, ben.jid) == []
    assert message.is_in(desk.message())
    reader = online(nodes[2], ben)
    assert message.is_in(reader.message())
    assert message.is_in(*archive(reader)) and message.is_in(*archive(phone))


def test_the_api_sends_and_reports_a_large_message(nodes):
    ann, ben, api, text = nodes[0].add_user(), nodes[0].add_user(), Api(nodes[1]), "y" * 250_000
    read = {"after": api.get("/v1/events", after="now")["next"]}
    id = api.post("/v1/messages", {"from": ann.jid, "to": ben.jid, "body": text})["id"]
    assert [message["body"] for message in api.items(f"/v1/users/{ben.jid}/messages")] == [text]

    def is_reported():
        page = api.get("/v1/events", **read)
        read["after"] = page["next"]
        return any(id in str(event) and text in str(event) for event in page["items"])

    until(is_reported, "the event with the text")


@pytest.mark.parametrize("shape", [PLAIN, pytest.param(ESCAPED, marks=pytest.mark.slow)], ids=["plain", "escaped"])
def test_a_room_sends_and_archives_a_large_message_and_keeps_its_history(nodes, shape):
    ann, ben = nodes[0].add_user(), nodes[0].add_user()
    room, author, reader = new_room(nodes[0], ann), online(nodes[0], ann), online(nodes[1], ben)
    enter(author, room, "ann")
    enter(reader, room, "ben")
    post, private = Large(room, "groupchat", shape), Large(f"{room}/ben", shape=shape)
    small = lambda text: f"<message to='{room}' type='groupchat'><body>{text}</body></message>"
    author.send(post.xml, small("after"), private.xml)
    assert post.is_in(reader.message()) and reader.body() == "after" and private.is_in(reader.message())
    assert post.is_in(*archive(reader, room)) and private.is_in(*archive(reader))

    author.send(small("before"), post.xml)
    assert reader.body() == "before" and post.is_in(reader.message())
    history = enter(online(nodes[2], nodes[0].add_user()), room, "late")
    # A message that is larger than the whole history is left out of it.
    assert [post.is_in(message) for message in history] == [False, False, True][: 3 if shape is PLAIN else 2]


@pytest.mark.slow
def test_backups_and_exports_keep_large_messages(tmp_path):
    with Node(tmp_path / "source", CONFIG) as node:
        ann, ben = node.add_user(), node.add_user()
        room, author = new_room(node, ann), online(node, ann)
        enter(author, room, "ann")
        chat, post = Large(ben.jid, shape=PLAIN), Large(room, "groupchat")
        author.send(post.xml)
        assert post.is_in(author.message()) and send(author, chat, ben.jid) == []
        node.run("backup", tmp_path / "restore")
        node.run("export", "--domain", DOMAIN, tmp_path / "import")
    for command, size in (("restore", 3), ("import", 1)):
        with Cluster(tmp_path / command[0], size=size) as cluster:
            cluster.nodes[0].run(command, tmp_path / command)
            reader = Client(cluster.nodes[0]).open().log_in(ben)
            reader.send("<presence/>")
            assert chat.is_in(reader.message()), command
            assert chat.is_in(*archive(reader)) and post.is_in(*archive(reader, room)), command


def test_remote_users_get_large_messages_and_retractions_or_the_sender_an_error(tmp_path):
    addresses = {domain: free_address() for domain in ("one.test", "two.test")}
    hosts = json.dumps([f"{domain}={address}:5269" for domain, address in addresses.items()])
    ca = tmp_path / "partners.pem"
    config = f"""[federation]
        enabled = true
        listen = ["{{address}}:5269"]
        listen_tls = []
        hosts = {hosts}
        ca = "{ca}"
        """
    one, two = (Node(tmp_path / domain, CONFIG + config, domain, address) for domain, address in addresses.items())
    ca.write_text(one.ca.path.read_text() + two.ca.path.read_text())
    with one, two:
        ann, ben = one.add_user(Account("ann@one.test", "password")), two.add_user(Account("ben@two.test", "password"))
        author, reader, room = online(one, ann), online(two, ben), new_room(one, ann)
        enter(author, room, "ann")
        enter(reader, room, "ben")
        chat, post = Large(ben.jid, shape=PLAIN), Large(room, "groupchat", PLAIN)
        author.send(chat.xml)
        assert chat.is_in(reader.message()) and chat.is_in(*archive(reader)) and chat.is_in(*archive(author))
        retract = "<retract xmlns='urn:xmpp:message-retract:1' id='large'/>"
        author.send(f"<message to='{ben.jid}' type='chat' id='undo'>{retract}</message>")
        assert reader.message().get("id") == "undo" and archive(reader)[0].find(".//{*}retracted") is not None
        author.send(post.xml)
        assert post.is_in(author.message()) and post.is_in(reader.message())
        # Remote servers accept 512 KiB.
        for refused in (Large(ben.jid), Large(room, "groupchat"), Large(f"{room}/ben")):
            author.send(refused.xml)
            assert outcome(author.message()) == "policy-violation"
