"""The account of a bot: its life cycle, its presence, its rooms, and what reaches its inbox."""

import json
import secrets
import signal
from urllib.parse import urlencode

import pytest

from harness.api import API, Api
from harness.client import Client
from harness.directory_story import PASSWORD, configuration, populate, sync
from harness.endpoint import Account
from harness.health import until_condition
from harness.ldap import MockDirectory
from harness.node import Cluster, Node
from harness.oidc import Browser, Provider
from harness.postgres import both_stores, store_config
from harness.sources import attempt
from harness.wait import until
from harness.xmpp import PING, chat, outcome

MUC = "http://jabber.org/protocol/muc"
# A bot's inbox depends on none of these.
CONFIG = f"""{API}
    offline.enabled = false
    offline.messages = 10
    registration.enabled = true
"""
HANDLER = """async (message, chat) => {
    if (message.body === "wait") await new Promise((resolve) => chat.signal.addEventListener("abort", resolve));
    await chat.reply(`VERSION ${message.body.split(" ").at(-1)}`);
}"""


def source(*bots, version="re"):
    calls = [f"plugin.bot({json.dumps(bot)}, {HANDLER.replace('VERSION', version)});" for bot in bots]
    return "export const manifest = { api: 1 };\nexport default function (plugin) {\n" + "\n".join(calls) + "\n}\n"


class User(Client):
    def __init__(self, node, account=None):
        super().__init__(node)
        self.account = account or node.add_user()
        self.bare = self.account.jid
        self.open().log_in(self.account).send("<presence/>")
        self.ask("get", PING)

    def expect(self, kind, sender, type=None):
        """The next such stanza from this address."""
        while True:
            stanza = self.receive()
            if (stanza.tag.split("}")[1], stanza.get("from"), stanza.get("type")) == (kind, sender, type):
                return stanza

    def answer(self, bot, text):
        self.chat(bot, text)
        return self.text(bot.split("/")[0])

    def text(self, sender):
        """The next body from this address."""
        while (message := self.wait_for("{jabber:client}body")).get("from") != sender or message.get("type") == "error":
            pass
        return message.findtext("{*}body")

    def join(self, room, nick, password=""):
        self.send(f"<presence to='{room}/{nick}'><x xmlns='{MUC}'><password>{password}</password></x></presence>")
        self.wait_for("{jabber:client}subject")

    def create(self, **options):
        room = f"room{secrets.token_hex(4)}@conference.localhost"
        self.join(room, "owner")
        fields = [f"<field var='muc#roomconfig_{key}'><value>{value}</value></field>" for key, value in options.items()]
        form = f"<x xmlns='jabber:x:data' type='submit'>{''.join(fields)}</x>"
        assert outcome(self.ask("set", f"<query xmlns='{MUC}#owner'>{form}</query>", room)) == "result"
        return room

    def invite(self, room, bot, nick="Helper"):
        self.send(f"<message to='{room}'><x xmlns='{MUC}#user'><invite to='{bot}'/></x></message>")
        if nick:
            self.expect("presence", f"{room}/{nick}")

    def invite_directly(self, room, bot, more=""):
        self.send(f"<message to='{bot}'><x xmlns='jabber:x:conference' jid='{room}' {more}/></message>")

    def say(self, room, text, more=""):
        self.send(
            f"<message to='{room}' type='groupchat' id='{secrets.token_hex(4)}'><body>{text}</body>{more}</message>"
        )

    def subscribe(self, bot):
        self.send(f"<presence to='{bot}' type='subscribe'/>")
        self.expect("presence", f"{bot}/bot")


class Server:
    def __init__(self, node):
        self.node, self.api = node, Api(node)
        self.bot = f"helper{secrets.token_hex(4)}@localhost"

    def put(self, *bots, name="test", version="re", **fields):
        return self.api.request("PUT", f"/v1/plugins/{name}", {"source": source(*bots, version=version)} | fields)

    def install(self, *others, **fields):
        response = self.put({"user": self.bot, "name": "Helper"}, *others, **fields)
        assert response.status == 200, response

    def until_logged(self, text):
        until(lambda: any(text in line["text"] for line in self.api.get("/v1/plugins/test/log")["lines"]), text)

    def is_disabled(self):
        return bool(self.api.get(f"/v1/users/{self.bot}")["disabled"])

    def occupants(self, room):
        return {occupant["nick"] for occupant in self.api.items(f"/v1/rooms/{room}/occupants")}


@pytest.fixture(scope="module", params=both_stores())
def node(request, tmp_path_factory):
    with store_config(request.param) as store, Node(tmp_path_factory.mktemp("bots"), CONFIG + store) as started:
        yield started


@pytest.fixture
def server(node):
    server = Server(node)
    yield server
    for plugin in server.api.items("/v1/plugins"):
        server.api.delete(f"/v1/plugins/{plugin['name']}")


def test_a_bot_is_online_under_its_name_and_stays_so_during_an_update(server):
    server.install()
    ann, bot = User(server.node), server.bot
    ann.subscribe(bot)
    assert ann.ask("get", "<vCard xmlns='vcard-temp'/>", bot).findtext(".//{*}FN") == "Helper"
    info = ann.ask("get", "<query xmlns='http://jabber.org/protocol/disco#info'/>", f"{bot}/bot")
    assert info.find(".//{*}identity").get("type") == "bot"
    assert outcome(ann.ask("get", "<query xmlns='urn:example:other'/>", f"{bot}/bot")) == "service-unavailable"
    assert [ann.answer(to, to) for to in (bot, f"{bot}/bot")] == [f"re {bot}", f"re {bot}/bot"]
    ann.send(chat(bot, "secret", "<no-store xmlns='urn:xmpp:hints'/>"))
    assert outcome(ann.wait_for("{jabber:client}error")) == "not-acceptable"
    sessions = server.api.items("/v1/sessions", user=bot)
    server.install(version="new")
    assert ann.answer(bot, "again") == "new again"
    assert [it["since"] for it in server.api.items("/v1/sessions", user=bot)] == [sessions[0]["since"]]


@pytest.mark.slow_with("postgres")
def test_nobody_logs_in_to_a_bot_or_registers_its_address(server):
    server.install()
    user, account = f"/v1/users/{server.bot}", Account(server.bot.split("@")[0], "a long password")
    for method, path, body in [
        ("PUT", user, {"password": account.password}),
        ("POST", f"{user}/tokens", {}),
        ("POST", f"{user}/reset-link", {}),
    ]:
        assert server.api.request(method, path, body).error == "conflict", path
    server.api.delete(user)
    assert "no account" in until_condition(server.node, "plugin", "warning")["summary"]
    assert Client(server.node).open().register(account) != "result"
    server.node.run("plugin", "enable", "test")
    assert User(server.node).answer(server.bot, "back") == "re back"
    until_condition(server.node, "plugin", None)


@pytest.mark.gate
def test_a_directory_neither_disables_a_bot_nor_lets_a_namesake_in(tmp_path):
    directory = MockDirectory()
    populate(directory)
    with Node(tmp_path, API + configuration(directory)) as node:
        server = Server(node)
        server.install()
        assert sync(node)["left"] == 0
        directory.add_user(server.bot.split("@")[0], PASSWORD)
        sync(node)
        assert attempt(node, server.bot, PASSWORD) == "not-authorized"
        assert User(node, Account("ann", PASSWORD)).answer(server.bot, "hello") == "re hello"
    directory.shutdown()


@pytest.mark.gate
def test_single_sign_on_gives_nobody_a_bot_and_no_bot_a_person(tmp_path):
    with Provider() as provider, Node(tmp_path, f"{API}\nweb.chat = true\n{provider.config()}") as node:
        server, person = Server(node), provider.add()
        server.install()
        Browser(node, provider).log_in(provider.add(server.bot.split("@")[0]))
        node.until_logged("cannot use single sign-on")
        until(lambda: server.api.items("/v1/sessions", user=server.bot), "the bot is online")
        Browser(node, provider).log_in(person)
        assert "single sign-on" in str(server.put({"user": person.jid}, adopt=[person.jid]))


def test_an_installation_checks_the_address(server):
    server.install()
    for bots, fields, problem in [
        ([{"user": "localhost"}], {}, "not an address"),
        ([{"user": "a@example.net"}], {}, "not in a domain of this server"),
        ([{"user": "a@localhost", "name": "two\nlines"}], {}, "one line"),
        ([{"user": "a@localhost"}] * 2, {}, "twice"),
        ([{"user": server.bot}], {"adopt": [server.bot]}, "already runs"),
        ([], {"adopt": ["a@localhost"]}, "no such bot"),
    ]:
        assert problem in str(server.put(*bots, name="other", **fields))
    assert len(server.api.items("/v1/plugins")) == 1


def test_only_the_operator_hands_over_an_account(server, tmp_path):
    owner, ann = User(server.node), User(server.node)
    server.bot = owner.bare
    (tmp_path / "test.js").write_text(source({"user": owner.bare}))
    assert f"--adopt {owner.bare}" in server.node.run("plugin", "add", tmp_path / "test.js", fails=True)
    owner.sync()
    server.node.run("plugin", "add", tmp_path / "test.js", "--adopt", owner.bare)
    owner.stream_error()
    assert Client(server.node).open().send_password(owner.account).result() == "not-authorized"
    assert ann.answer(owner.bare, "hello") == "re hello"


@pytest.mark.slow_with("postgres")
def test_the_account_follows_its_plugin(server):
    server.install()
    ann, bot = User(server.node), server.bot
    ann.subscribe(bot)
    server.node.run("plugin", "disable", "test")
    ann.expect("presence", f"{bot}/bot", "unavailable")
    ben = User(server.node)
    ben.send(f"<presence to='{bot}' type='subscribe'/>")
    ann.chat(bot, "queued")
    server.node.run("plugin", "enable", "test")
    ben.expect("presence", f"{bot}/bot")
    assert ann.text(bot) == "re queued"

    server.node.run("user", "disable", bot)
    assert "althing user enable" in until_condition(server.node, "plugin", "notice")["fix"]
    server.install(version="new")
    assert server.is_disabled()
    server.node.run("user", "enable", bot)
    assert ann.answer(bot, "enabled") == "new enabled"

    assert server.put().status == 200
    assert server.is_disabled()
    server.node.run("plugin", "rollback", "test")
    assert ann.answer(bot, "rolled-back") == "new rolled-back"

    server.node.run("plugin", "remove", "test")
    assert server.is_disabled()
    assert server.put({"user": bot}).error == "conflict"
    server.install(adopt=[bot])
    assert ann.answer(bot, "adopted") == "re adopted"


@pytest.mark.parametrize(("is_enabled", "has_password"), [(True, True), (True, False), (False, True)])
def test_a_dropped_bot_does_not_take_its_account_back_from_a_person(server, is_enabled, has_password):
    server.install()
    bot, account = server.bot, Account(server.bot.split("@")[0], "a long password")
    assert server.put().status == 200
    server.node.run("user", "enable", bot)
    if has_password:
        assert server.api.request("PUT", f"/v1/users/{bot}", {"password": account.password}).status == 200
    if not is_enabled:
        server.node.run("user", "disable", bot)
    assert f"--adopt {bot}" in server.node.run("plugin", "rollback", "test", fails=True)
    assert server.put({"user": bot}).error == "conflict"
    assert server.is_disabled() != is_enabled
    server.install(adopt=[bot])
    assert User(server.node).answer(bot, "adopted") == "re adopted"
    assert server.put().status == 200
    server.node.run("user", "enable", bot)
    assert Client(server.node).open().send_password(account).result() == "not-authorized"


def test_a_dropped_bot_is_disabled_before_the_update_is_stored(server):
    server.install()
    assert server.put().status == 200
    # A crash between the two must not leave an enabled account without a bot.
    disabled = f"because its bot was removed jid={server.bot}"
    until(lambda: "plug-in started" in server.node.log.partition(disabled)[2], "the update starts after that")


def test_adoption_ends_the_reset_link_of_an_account_without_a_password(server):
    server.install()
    server.node.run("plugin", "remove", "test")
    server.node.run("user", "enable", server.bot)
    token = server.api.post(f"/v1/users/{server.bot}/reset-link", {})["url"].rpartition("/")[2]
    browser = Browser(server.node, None)
    assert browser.request(f"/invite/{token}").status == 200
    server.install(adopt=[server.bot])
    assert browser.request(f"/invite/{token}").status == 404


def test_a_restored_password_opens_neither_the_account_page_nor_the_console(tmp_path):
    config = f"{API}\nweb.chat = true\n"
    with Node(tmp_path / "node", config) as node:
        server, account, browser = Server(node), node.add_user(), Browser(node, None)
        server.bot, form = account.jid, urlencode({"user": account.jid, "password": account.password})
        node.run("backup", tmp_path / "backup")
        assert browser.request("/account/login", form).status == 303
        server.install(adopt=[account.jid])
        server.api.delete(f"/v1/users/{account.jid}")
        node.run("restore", "--user", account.jid, tmp_path / "backup")
        node.configure(f'{config}xmpp.admins = ["{account.jid}"]')
        node.run("reload")
        assert "Download my data" not in browser.request("/account").text
        assert "Wrong user name or password" in browser.request("/account/login", form).text
        assert browser.request("/console/login", form).status == 403

        node.run("plugin", "remove", "test")
        node.run("user", "enable", account.jid)
        assert [browser.request(f"/{page}/login", form).status for page in ("account", "console")] == [303, 303]


def test_one_user_cannot_fill_the_inbox(server):
    server.install()
    ann, ben = User(server.node), User(server.node)
    room = ann.create()
    ann.invite(room, server.bot)
    ben.join(room, "ben")
    ann.chat(server.bot, *["wait"] * 60)
    assert outcome(ann.wait_for("{jabber:client}error")) == "resource-constraint"
    ann.say(room, "Helper: beyond-the-share")
    assert ben.text(f"{room}/owner") == "Helper: beyond-the-share"
    assert ben.answer(server.bot, "direct") == "re direct"
    ben.say(room, "Helper: public")
    assert ben.text(f"{room}/Helper") == "re public"


def test_a_bot_gets_only_new_mentions_and_replies_of_people(server):
    other = f"other{server.bot}"
    server.install({"user": other, "name": "Second"})
    ann = User(server.node)
    room = ann.create(membersonly=1)
    helper = f"{room}/Helper"
    ann.say(room, "Helper: history")
    ann.invite(room, server.bot)
    ann.invite(room, other, "Second")
    ann.say(room, "Helpers are not meant")
    ann.say(room, "Helper: corrected", "<replace xmlns='urn:xmpp:message-correct:0' id='earlier'/>")
    ann.say(room, "@helper one")
    while (reply := ann.wait_for("{jabber:client}body")).get("from") != helper:
        pass
    assert reply.findtext("{*}body") == "re one"
    replied = reply.find("{urn:xmpp:sid:0}stanza-id").get("id")
    for text, more in [
        ("two", f"<reply xmlns='urn:xmpp:reply:0' to='{helper}' id='unknown'/>"),
        ("three", f"<reply xmlns='urn:xmpp:reply:0' id='{replied}'/>"),
        ("four", f"<reference xmlns='urn:xmpp:reference:0' type='mention' uri='xmpp:{server.bot}'/>"),
    ]:
        ann.say(room, text, more)
        assert ann.text(helper) == f"re {text}"
    # Each bot now says the name of the other one, which must not begin a loop.
    ann.say(room, "Second Helper")
    assert ann.text(helper) == "re Helper"
    ann.say(room, "Helper Second")
    assert ann.text(helper) == "re Second"
    ann.say(room, "Helper: last")
    assert ann.text(helper) == "re last"
    ann.chat(helper, "whisper")
    assert outcome(ann.wait_for("{jabber:client}error")) == "not-acceptable"


def test_a_bot_finds_a_nickname_and_stays_out_after_a_kick(server):
    server.install()
    ann, ben = User(server.node), User(server.node)
    room = ann.create(passwordprotectedroom=1, roomsecret="sesame")
    ben.join(room, "Helper", "sesame")
    ann.invite(room, server.bot, "Helper (2)")
    ann.say(room, "Helper (2): hello")
    assert ann.text(f"{room}/Helper (2)") == "re hello"

    ben.invite_directly(room, server.bot, "password='wrong'")
    assert ben.answer(server.bot, "handled") == "re handled"
    server.api.delete(f"/v1/users/{server.bot}/sessions")
    ann.expect("presence", f"{room}/Helper (2)", "unavailable")
    ann.expect("presence", f"{room}/Helper (2)")

    kick = f"<query xmlns='{MUC}#admin'><item nick='Helper (2)' role='none'/></query>"
    assert outcome(ann.ask("set", kick, room)) == "result"
    server.until_logged(f"stays out of {room}")
    server.node.run("plugin", "disable", "test")
    until(lambda: not server.api.items("/v1/sessions", user=server.bot), "the bot is offline")
    server.node.run("plugin", "enable", "test")
    ann.invite(ann.create(), server.bot)
    assert server.occupants(room) == {"owner", "Helper"}
    ann.invite(room, server.bot, "Helper (2)")


@pytest.mark.parametrize("name", ["Helper", "\N{BRAILLE PATTERN BLANK}"], ids=["taken", "invisible"])
def test_a_bot_that_is_invited_to_many_rooms_at_once_skips_no_nickname(server, name):
    assert server.put({"user": server.bot, "name": name}).status == 200
    nick = "Helper (2)" if name == "Helper" else server.bot.split("@")[0]
    ann, ben = User(server.node), User(server.node)
    rooms = [ann.create() for _ in range(15)]
    for room in rooms:
        ben.join(room, "Helper")
    # Each invitation makes the bot repeat the requests that are still unanswered.
    for room in rooms:
        ann.invite(room, server.bot, None)
    for room in rooms:
        until(lambda room=room: len(server.occupants(room)) == 3, "the bot has entered")
    assert [server.occupants(room) for room in rooms] == [{"owner", "Helper", nick}] * len(rooms)
    assert not [line for line in server.api.get("/v1/plugins/test/log")["lines"] if "stays out" in line["text"]]


def test_a_bot_stays_out_of_an_encrypted_group_and_leaves_with_its_plugin(server):
    server.install()
    ann, bot = User(server.node), server.bot
    room = ann.create(membersonly=1)
    member = f"/v1/rooms/{room}/members/{bot}"
    members = lambda: {it["user"] for it in server.api.items(f"/v1/rooms/{room}/members")}
    ann.say(room, "OMEMO", "<encrypted xmlns='eu.siacs.conversations.axolotl'><payload>AA</payload></encrypted>")
    assert ann.text(f"{room}/owner") == "OMEMO"
    grant = f"<query xmlns='{MUC}#admin'><item jid='{bot}' affiliation='member'/></query>"
    assert outcome(ann.ask("set", grant, room)) == "not-allowed"
    ann.invite(room, bot, None)
    assert "encrypted messages" in ann.text(room)
    ann.invite_directly(room, bot)
    assert "encrypted messages" in ann.text(bot)
    assert server.api.request("PUT", member, {"invite": True}).error == "conflict"
    assert members() == {ann.bare}

    for _ in range(20):
        ann.say(room, "plain")
    assert [ann.text(f"{room}/owner") for _ in range(20)] == ["plain"] * 20
    assert outcome(ann.ask("set", grant, room)) == "result"
    server.api.put(member, {"invite": True})
    ann.expect("presence", f"{room}/Helper")
    server.api.delete("/v1/plugins/test")
    assert members() == {ann.bare}


def test_a_room_that_ends_with_a_removed_bot_causes_no_warning(server):
    server.install()
    ann = User(server.node)
    room = ann.create(membersonly=1)
    ann.invite(room, server.bot)
    ann.send(f"<presence to='{room}/owner' type='unavailable'/>")
    ann.expect("presence", f"{room}/owner", "unavailable")
    server.api.delete("/v1/plugins/test")
    until(lambda: server.api.request("GET", f"/v1/rooms/{room}").status == 404, "the temporary room has ended")
    assert f"stays a member of a room jid={server.bot}" not in server.node.log


def test_invitations_of_strangers_are_limited(server):
    server.install()
    ann, ben = User(server.node), User(server.node)
    closed = ann.create(membersonly=1)
    for room, reason in [
        ("absent@conference.localhost", f"absent@conference.localhost: {ben.bare} is neither"),
        (closed, f"{closed}: {ben.bare} is neither"),
        ("lobby@rooms.example.net", "not a room of this server"),
    ]:
        ben.invite_directly(room, server.bot)
        server.until_logged(reason)
    assert server.api.request("GET", "/v1/rooms/absent@conference.localhost").error == "not-found"
    for _ in range(20):
        ben.invite(ben.create(), server.bot)
    ben.invite(ben.create(), server.bot, None)
    server.until_logged("already invited it to 20 rooms")
    ann.invite(closed, server.bot)


@pytest.mark.gate
def test_a_restore_brings_back_the_account_its_rooms_and_its_queue(tmp_path):
    config = CONFIG.replace("offline.enabled = false", "")
    with Node(tmp_path / "old", config) as node:
        old = Server(node)
        old.install()
        ann = User(node)
        room = ann.create(persistentroom=1)
        ann.invite(room, old.bot)
        node.run("plugin", "disable", "test")
        ann.chat(old.bot, "queued")
        until(lambda: old.api.items(f"/v1/users/{ann.bare}/messages"), "the question is stored")
        node.run("backup", tmp_path / "backup")
    with Node(tmp_path / "new", config) as node:
        node.run("restore", tmp_path / "backup")
        new, ann = Server(node), User(node, ann.account)
        node.run("plugin", "enable", "test")
        assert ann.text(old.bot) == "re queued"
        until(lambda: "Helper" in new.occupants(room), "the bot is in its room")

        new.api.delete(f"/v1/users/{old.bot}")
        until_condition(node, "plugin", "warning")
        node.run("restore", "--user", old.bot, tmp_path / "backup")
        until_condition(node, "plugin", None)
        ann.chat(old.bot, "undeleted")
        until(lambda: ann.text(old.bot) == "re undeleted")


def test_an_adopted_account_does_not_answer_its_old_messages(tmp_path):
    with Node(tmp_path, API) as node:
        server, ann = Server(node), User(node)
        server.bot = node.add_user().jid
        ann.chat(server.bot, "old")
        until(lambda: server.api.items(f"/v1/users/{server.bot}/messages"), "the message is stored")
        server.install(adopt=[server.bot])
        assert ann.answer(server.bot, "new") == "re new"


@pytest.mark.slow
@pytest.mark.parametrize("store", both_stores())
def test_another_node_takes_over_the_bot_and_its_rooms(tmp_path, store):
    with store_config(store) as settings, Cluster(tmp_path, CONFIG + settings) as cluster:
        server = Server(cluster.nodes[0])
        server.install()

        def host():
            [session] = until(lambda: Api(cluster.nodes[0]).items("/v1/sessions", user=server.bot), "the bot is online")
            return next(node for node in cluster.nodes if node.settings["node"]["name"] == session["node"])

        first = host()
        ann = User(next(node for node in reversed(cluster.nodes) if node is not first))
        room = ann.create()
        ann.invite(room, server.bot)
        for sign in (signal.SIGKILL, signal.SIGTERM):
            assert host() is first
            first.end(sign)
            ann.chat(server.bot, "meanwhile")
            assert ann.text(server.bot) == "re meanwhile"
            until(lambda: is_answered(ann, room), "the bot is back in the room")
            cluster.start()
            until(lambda: host() is first, "the first node hosts the bot again")
            until(lambda: is_answered(ann, room), "the bot is back in the room")


def is_answered(user, room):
    word = secrets.token_hex(4)
    user.say(room, f"Helper: {word}")
    return any(it.findtext("{*}body") == f"re {word}" for it in iter(lambda: user.poll(1), None))
