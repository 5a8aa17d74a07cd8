"""Slash commands of plug-ins, and the room's check of a sender before any hook."""

import json
import secrets
from xml.etree import ElementTree

import pytest

from harness.client import Client
from harness.endpoint import Account
from harness.node import Cluster, Node
from harness.postgres import both_stores, store_config
from harness.wait import until
from harness.xmpp import PING, iq, outcome
from test_plugins import CONFIG, GATEWAY, JOIN, SECRET, Server, refusal, source

NODE = "urn:althing:commands:0"
LIST = f"<query xmlns='http://jabber.org/protocol/disco#items' node='{NODE}'/>"
COMMANDS = """
    plugin.command("say", { description: "Say <it>" }, (command) => command.reply(`said ${command.text}`));
    plugin.command("who", (command) => command.reply(JSON.stringify(command), { private: true }));
"""
# A poll in the style of 0.6.0, which acts in a hook.
POLL = """
    plugin.before("message", async (message) => {
      if (!message.body?.startsWith("/poll")) return;
      const room = message.recipient;
      await plugin.api.sendMessage({ from: room, to: room, body: `Poll${message.body.slice(5)}` });
      return plugin.drop();
    });
"""
SENDS = {"scopes": ["messages:send"]}


@pytest.fixture(scope="module", params=both_stores())
def node(request, tmp_path_factory):
    with store_config(request.param) as store, Node(tmp_path_factory.mktemp("commands"), CONFIG + store) as started:
        yield started


@pytest.fixture
def server(node):
    server = Server(node)
    yield server
    for plugin in server.api.items("/v1/plugins"):
        server.api.delete(f"/v1/plugins/{plugin['name']}")


embedded = pytest.mark.parametrize("node", ["embedded"], indirect=True)


def create_room(server, owner, *members, **options):
    room = f"{secrets.token_hex(6)}@conference.localhost"
    members = [{"user": owner.bare, "affiliation": "owner"}, *({"user": member.bare} for member in members)]
    options = {"members_only": False, "shows_addresses": False} | options
    server.api.put(f"/v1/rooms/{room}", {"members": members, "options": options})
    return room


def entry(room, nick, sender=""):
    return f"<presence {sender} to='{room}/{nick}'>{JOIN}</presence>"


def enter(room, **clients):
    for nick, client in clients.items():
        client.send(entry(room, nick))
        client.wait_for("{*}subject")


def say(to, text, more="", kind="groupchat", sender=""):
    return f"<message {sender} to='{to}' type='{kind}' id='sent'><body>{text}</body>{more}</message>"


def bodies(client, count):
    return [client.wait_for("{*}body").findtext("{*}body") for _ in range(count)]


def error(client):
    return refusal(client.wait_for("{*}error"))


def set_role(moderator, room, nick, role):
    query = f"<query xmlns='http://jabber.org/protocol/muc#admin'><item nick='{nick}' role='{role}'/></query>"
    assert outcome(moderator.ask("set", query, room)) == "result"


def archive(server, room):
    return [message["body"] for message in server.api.items(f"/v1/rooms/{room}/messages")]


def listed(client, room):
    return {item.get("node"): item.get("name") for item in client.ask("get", LIST, room).findall(".//{*}item")}


def test_a_command_is_reflected_to_its_sender_and_only_public_replies_are_shared(server):
    server.install(COMMANDS)
    ann, ben = server.user(), server.user()
    room = create_room(server, ann)
    phone = Client(server.node).open().log_in(ben.account)
    enter(room, ann=ann, ben=ben)
    enter(room, ben=phone)
    assert listed(ben, room) == {"say": "Say <it>", "who": ""}

    ben.send(say(room, "/who am I"))
    for client in (ben, phone):
        reflection, reply = client.message(), client.message()
        assert (reflection.get("from"), reflection.get("id")) == (f"{room}/ben", "sent")
        assert (reply.get("from"), reply.get("type")) == (room, "groupchat")
        for message in (reflection, reply):
            assert message.find(f"{{{NODE}}}private") is not None and message.find("{*}stanza-id") is None
        expected = {"sender": ben.bare, "nick": "ben", "role": "participant", "room": room, "text": "am I"}
        assert json.loads(reply.findtext("{*}body")) == expected

    ben.send(say(room, "/say hello"))
    public = ann.message()
    assert (public.get("from"), public.findtext("{*}body")) == (room, "said hello")
    assert ben.bare not in ElementTree.tostring(public, "unicode"), "the room is anonymous"
    assert bodies(ben, 2) == ["/say hello", "said hello"]
    assert archive(server, room) == ["said hello"]

    marks = "<fallback xmlns='urn:xmpp:fallback:0' for='urn:xmpp:reply:0'><body start='0' end='7'/></fallback>"
    ben.send(say(room, "&gt; said\n/say again", marks))
    assert bodies(ann, 1) == ["said again"]


@embedded
def test_what_is_a_command_and_what_is_an_ordinary_message(server):
    server.install(COMMANDS + 'plugin.command("würfel", (command) => command.reply("/say \\x1b[1mloop\\ud800"));')
    ann, ben = server.user(), server.user()
    room = create_room(server, ann)
    enter(room, ann=ann, ben=ben)
    commands = {
        "/say": "said ",
        "  /SAY  a  b ": "said a  b",
        "/say\nfirst\n\nsecond": "said first\n\nsecond",
        "/say\u00a0&lt;b>&amp;": "said <b>&",
        "/Würfel": "/say [1mloop\ufffd",
    }
    for text, reply in commands.items():
        ann.send(say(room, text))
        assert bodies(ben, 1) == [reply]
    ordinary = ["/me waves", "/", "/ say", "//say", "/say/that", "/sayonara", "/sa", "and /say", "> /say\nwhy?"]
    ann.send(*(say(room, text, f"<private xmlns='{NODE}'/>") for text in ordinary))
    received = [ben.message() for _ in ordinary]
    assert [message.findtext("{*}body") for message in received] == ordinary
    assert all(message.find("{*}private") is None for message in received)

    ann.send(say(room, "/say edited", "<replace xmlns='urn:xmpp:message-correct:0' id='sent'/>"))
    assert error(ann)[0] == "bad-request"
    ann.send(say(room, "/say " + "long " * 20_000))
    assert error(ann)[0] == "policy-violation"
    ann.send(say(f"{room}/ben", "/say whispered", kind="chat"))
    assert bodies(ben, 1) == ["/say whispered"]
    server.api.post("/v1/messages", {"from": ann.bare, "to": room, "body": "/say posted"})
    assert bodies(ben, 1) == ["/say posted"]


@embedded
def test_a_command_that_is_resent_runs_once(server):
    server.install(COMMANDS)
    ann, ben = server.user(), server.user()
    room = create_room(server, ann)
    again = Client(server.node).open().log_in(ann.account)
    enter(room, ann=ann, ben=ben)
    command = say(room, "/say once", "<origin-id xmlns='urn:xmpp:sid:0' id='first'/>")
    ann.send(command)
    assert bodies(ben, 1) == ["said once"]
    again.send(entry(room, "ann"), command, say(room, "/say end"))
    assert bodies(ben, 1) == ["said end"]


@pytest.mark.parametrize("style", ["command", "hook"])
def test_nothing_runs_for_a_sender_whom_the_room_refuses(server, style):
    command = 'plugin.command("poll", (command) => command.reply(`Poll ${command.text}`));'
    server.install(POLL if style == "hook" else command, manifest=SENDS)
    ann, ben, eve = server.user(), server.user(), server.user()
    room = create_room(server, ann, ben, members_only=True)
    enter(room, ann=ann)
    eve.send(say(room, "/poll outside"))
    refused = eve.wait_for("{*}error")
    assert refusal(refused) == ("not-acceptable", "you are not in the room")
    assert refused.find("{*}error").get("type") == "cancel"
    assert outcome(eve.ask("get", LIST, room)) == "forbidden"
    invitation = f"<x xmlns='http://jabber.org/protocol/muc#user'><invite to='{eve.bare}'/></x>"
    for stanza, condition in [
        (say(room, "/poll as chat", kind="chat"), "bad-request"),
        (say(room, "/poll invited", invitation, kind="normal"), "not-acceptable"),
        (say(f"{room}/ann", "/poll whispered", kind="chat"), "not-acceptable"),
        (say(f"{room}/ann", "/poll misaddressed"), "bad-request"),
        (say("missing@conference.localhost", "/poll nowhere"), "item-not-found"),
    ]:
        eve.send(stanza)
        assert error(eve)[0] == condition, stanza
    eve.send(entry(room, "eve"), say(room, "/poll behind a join"))
    assert [error(eve)[0], error(eve)[0]] == ["registration-required", "not-acceptable"]
    post = {"from": eve.bare, "to": room, "body": "/poll posted"}
    assert server.api.request("POST", "/v1/messages", post).error == "conflict"
    gateway = Client(server.node, "component", GATEWAY).handshake(SECRET)
    gateway.send(say(room, "/poll bridged", sender=f"from='eve@{GATEWAY}/x'"))
    gateway.wait_for("{*}error/{*}not-acceptable")
    gateway.close()

    # A member need not wait for the response to the join.
    ben.send(entry(room, "ben"), say(room, "/poll joined"))
    assert bodies(ann, 1) == ["Poll joined"]
    for role, condition in [("visitor", "forbidden"), ("none", "not-acceptable")]:
        set_role(ann, room, "ben", role)
        ben.wait_for(f".//{{*}}item[@role='{role}']")
        ben.send(say(room, f"/poll as {role}"))
        assert error(ben)[0] == condition
    ann.send(say(room, "/poll last"))
    until(lambda: "Poll last" in archive(server, room), "the last poll")
    assert archive(server, room) == ["Poll joined", "Poll last"]


@embedded
def test_a_hook_sees_every_message_that_follows_a_join(server):
    server.install('plugin.before("message", { element: "body" }, (message) => { message.body += "!"; });')
    ann = server.user()
    room = create_room(server, ann)
    enter(room, ann=ann)
    gateway = Client(server.node, "component", GATEWAY).handshake(SECRET)
    texts = [str(number) for number in range(5)]
    for nick, client, sender in [("ben", server.user(), ""), ("eve", gateway, f"from='eve@{GATEWAY}/x'")]:
        ping = iq("get", PING, "localhost").replace("<iq", f"<iq {sender}")
        client.send(say(room, "early", sender=sender), ping, entry(room, nick, sender))
        client.send(*(say(room, text, sender=sender) for text in texts))
        assert bodies(ann, len(texts)) == [f"{text}!" for text in texts]
    gateway.close()


@embedded
def test_a_failure_or_refusal_is_told_only_to_its_user(server):
    server.install(
        """
        plugin.command("throw", () => { throw new Error("a secret detail"); });
        plugin.command("spin", () => { for (;;); });
        plugin.command("text", () => "forgotten");
        plugin.command("typo", (command) => command.reply("for one", { privat: true }));
        plugin.command("deny", (command) => plugin.refuse(`Not for a ${command.role}`));
        plugin.command("count", (command) => { for (const text of ["1", "2", "3"]) command.reply(text); });
        """
    )
    ann, ben = server.user(), server.user()
    room = create_room(server, ann)
    enter(room, ann=ann, ben=ben)
    for name in ("throw", "spin", "text", "typo"):
        ann.send(say(room, f"/{name}"))
        assert bodies(ann, 2) == [f"/{name}", f"/{name} failed."]
    ann.send(say(room, "/deny"))
    assert bodies(ann, 2) == ["/deny", "Not for a moderator"]
    ann.send(say(room, "/count"))
    assert bodies(ben, 3) == ["1", "2", "3"]
    log = "\n".join(server.log())
    assert "command /throw" in log and "a secret detail" in log and "command.reply()" in log


@embedded
@pytest.mark.slow
def test_slow_commands_delay_neither_the_room_nor_hooks_nor_other_users(server):
    hang = 'plugin.command("hang", () => new Promise((resolve) => setTimeout(resolve, 60_000)));'
    server.install(COMMANDS + hang + 'plugin.before("message", (message) => { message.body = message.body; });')
    ann, ben = server.user(), server.user()
    room = create_room(server, ann)
    enter(room, ann=ann, ben=ben)
    ann.send(*[say(room, "/hang")] * 17, say(room, "still here"))
    assert bodies(ben, 1) == ["still here"]
    ben.send(say(room, "/say mine"))
    assert bodies(ben, 2) == ["/say mine", "said mine"]
    seen = []

    def has_all():
        while (stanza := ann.poll(0.1)) is not None:
            seen.append(stanza.findtext("{*}body") or "")
        return seen.count("/hang did not finish in time.") == 16

    until(has_all, "the deadline", 90)
    assert sum("too many commands" in text for text in seen) == 1


@embedded
def test_a_name_belongs_to_one_plugin(server):
    server.install(COMMANDS)
    for body, message in [
        ('plugin.command("say", () => {});', "the plug-in test already has the command /say"),
        ('plugin.command("a", () => {}); plugin.command("a", () => {});', "twice"),
        *((f'plugin.command("{name}", () => {{}});', "not a command name") for name in ("me", "/a", "A", "a b", "")),
        ('plugin.command("a", { descripton: "" }, () => {});', "did you mean"),
        ('plugin.command("a", { description: "\\0" }, () => {});', "one line"),
    ]:
        response = server.api.request("PUT", "/v1/plugins/other", {"source": source(body)})
        assert response.status == 422 and message in str(response), body
    ann = server.user()
    room = create_room(server, ann)
    enter(room, ann=ann)
    server.api.delete("/v1/plugins/test")
    assert listed(ann, room) == {}
    ann.send(say(room, "/say gone"))
    assert ann.message().find("{*}stanza-id") is not None


@pytest.mark.gate
def test_users_of_a_remote_server_run_commands(tmp_path):
    near, far = Node(tmp_path / "near", CONFIG), Node(tmp_path / "far", "components.external = []", "far.test")
    for own, other, domains in [(near, far, ["far.test"]), (far, near, ["localhost", "conference.localhost"])]:
        own.configure(f"""
            [federation]
            enabled = true
            listen = ["{{address}}:5269"]
            listen_tls = []
            ca = "{other.authority}"
            hosts = {json.dumps([f"{domain}={other.address}:5269" for domain in domains])}
        """)
    with near, far:
        server = Server(near)
        server.install(COMMANDS + POLL, manifest=SENDS)
        ann, eve = server.user(), Client(far, domain="far.test").open()
        eve.log_in(account := far.add_user(Account("eve@far.test", "a long password")))
        room = create_room(server, ann)
        enter(room, ann=ann)
        eve.send(say(room, "/poll outside"), say(room, "/say outside"))
        assert [error(eve)[0], error(eve)[0]] == ["not-acceptable"] * 2
        eve.send(entry(room, "eve"), say(room, "/who"))
        reflection, reply = bodies(eve, 2)
        assert (reflection, json.loads(reply)["sender"]) == ("/who", account.jid)
        eve.send(say(room, "/poll inside"), say(room, "/say hello"))
        assert bodies(ann, 2) == ["Poll inside", "said hello"]


@pytest.mark.slow
def test_a_command_runs_once_on_three_nodes_and_after_one_is_killed(tmp_path):
    with Cluster(tmp_path, CONFIG) as cluster:
        servers = [Server(node) for node in cluster.nodes]
        servers[0].install(COMMANDS + POLL, manifest=SENDS)
        ann, ben, eve = servers[0].user(), servers[1].user(), servers[1].user()
        # Enough rooms that each node is likely to run one.
        rooms = [create_room(servers[0], ann) for _ in range(9)]
        for room in rooms:
            enter(room, ann=ann, ben=ben)
        for text in ("before", "after"):
            for room in rooms:
                eve.send(say(room, "/poll outside"))
                assert error(eve)[0] == "not-acceptable"
                ben.send(say(room, "/who"))
                assert json.loads(bodies(ben, 2)[1])["room"] == room
                ben.send(say(room, f"/say {text}"))
                assert bodies(ann, 1) == bodies(ben, 2)[1:] == [f"said {text}"]
            cluster.nodes[2].end()
        assert all(archive(servers[0], room) == ["said before", "said after"] for room in rooms)
