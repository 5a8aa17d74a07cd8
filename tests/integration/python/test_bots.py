"""The conversations of a bot: order, streamed replies, history, failures and reruns (promise 26)."""

import json
import pathlib
import secrets
import threading
import time
from xml.sax.saxutils import escape

import pytest

from harness import push_server
from harness.api import API, Api
from harness.client import Client
from harness.endpoint import Account
from harness.health import until_condition
from harness.node import Cluster, Node, free_address
from harness.postgres import Postgres, both_stores, is_installed, store_config
from harness.push_services import PushServices
from harness.wait import TIMEOUT_S, until
from harness.xmpp import ENABLE, PING, chat, name, outcome

BOT = "helper@localhost"
SORRY = "Sorry, I could not answer that. Please try again later."
STATES, CORRECT = "{http://jabber.org/protocol/chatstates}", "urn:xmpp:message-correct:0"
JOIN = "<x xmlns='http://jabber.org/protocol/muc'><history maxstanzas='0'/></x>"
# The first word of a message selects what the bot does. `gate` waits until someone sends "open" with the same word.
SOURCE = """
export const manifest = { api: 1 };
const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));
export default function (plugin) {
  const gate = async (key) => { while (!(await plugin.store.get(key))) await sleep(200); };
  const runs = (message) => plugin.store.update(message.id, (count = 0) => count + 1);
  const actions = {
    open: (key) => plugin.store.set(key, true),
    echo: (text, chat) => chat.reply(text),
    who: (_, chat, message) => chat.reply(JSON.stringify(message)),
    history: async (count, chat) => chat.reply(JSON.stringify(await chat.history(Number(count)))),
    async wait(key, chat) {
      console.log(`waiting for ${key}`);
      await gate(key);
      await chat.reply(`passed ${key}`);
    },
    stream: (key, chat) => chat.reply((async function* () {
      chat.signal.addEventListener("abort", () => console.log(`aborted ${key}`));
      for (const [index, word] of ["one", " two"].entries()) { yield word; await gate(key + index); }
      yield " VERSION";
    })()),
    broken: (key, chat) => chat.reply((async function* () {
      yield "half";
      await gate(key);
      throw new Error("broken off");
    })()),
    async flaky(_, chat, message) {
      const run = await runs(message);
      chat.reply("same");
      await chat.reply(`run ${run}`);
      if (run < 2) throw new Error("flaky");
    },
    long: (_, chat) => chat.reply("<word> ".repeat(3000) + "😀".repeat(9000) + "\\0"),
    endless: (_, chat) => chat.reply((async function* () {
      for (let count = 1; ; count++) {
        yield "x".repeat(16001);
        // The draft of one message too many becomes due during this pause.
        if (count === 100) await sleep(1500);
      }
    })()).catch((error) => console.log(error.message)),
    empty: (_, chat) => chat.reply(" "),
    returns: () => "forgotten",
    hopeless() { throw Object.assign(new Error("no credit"), { retry: false }); },
    async slow(text, chat) {
      await chat.reply((async function* () {
        for (let second = 0; second < 40; second++) { yield "."; await sleep(1000); }
        yield text;
      })());
    },
  };
  plugin.bot({ user: "helper@localhost", name: "Helper" }, (message, chat) => {
    const [action, ...words] = message.body.split(" ");
    return actions[action]?.(words.join(" "), chat, message);
  });
}
"""


class User(Client):
    """A client that shows the bot's messages as Conversations does: only the last one can be corrected."""

    def __init__(self, node, account=None, bot=BOT):
        super().__init__(node, domain=account and account.domain)
        self.account, self.bot = account or node.add_user(), bot
        self.shown, self.last_id, self.is_final = [], None, True
        self.open().log_in(self.account).send("<presence/>")
        self.ask("get", PING)

    def say(self, *texts):
        self.chat(BOT, *texts)

    def see(self, message):
        """Shows a stanza, and returns whether it is the final version of a reply."""
        body, replace = message.findtext("{*}body"), message.find("{*}replace")
        if name(message) != "message" or body is None or message.get("from") != self.bot:
            return False
        if replace is not None and replace.get("id") == self.last_id:
            self.shown[-1] = body
        else:
            self.shown.append(body)
            self.last_id = message.get("id")
        self.is_final = message.find(f"{STATES}active") is not None
        return self.is_final

    def from_bot(self):
        while name(message := self.receive()) != "message" or message.get("from") != self.bot:
            pass
        self.see(message)
        return message

    def until_shown(self, text):
        while (message := self.from_bot()).findtext("{*}body") != text:
            pass
        return message

    def reply(self):
        while not self.see(self.receive()):
            pass
        return self.shown[-1]

    def history(self, count=20, to=BOT, kind="chat", prefix=""):
        self.send(f"<message to='{to}' type='{kind}'><body>{prefix}history {count}</body></message>")
        return [(line["sender"], line["body"]) for line in json.loads(self.reply())]

    def archived(self, room=None):
        """The bot's texts in the archive of this user or a room."""
        assert outcome(self.ask("set", "<query xmlns='urn:xmpp:mam:2'/>", room)) == "result"
        messages = [found for result in self.skipped for found in result.iterfind(".//{*}forwarded/{*}message")]
        return [message.findtext("{*}body") for message in messages if message.get("from") == self.bot]


class Server:
    def __init__(self, node):
        self.node, self.api = node, Api(node)
        self.install()
        self.opener = User(node)

    def install(self, version="three"):
        self.api.put("/v1/plugins/bot", {"source": SOURCE.replace("VERSION", version)})

    def open(self, key):
        self.opener.say(f"open {key}")

    def until_logged(self, text):
        until(lambda: any(text in line["text"] for line in self.api.get("/v1/plugins/bot/log")["lines"]), text)

    def room(self, *users, is_private):
        room = f"{secrets.token_hex(4)}@conference.localhost"
        for number, user in enumerate(users):
            user.bot = f"{room}/Helper"
            user.send(f"<presence to='{room}/user{number}'>{JOIN}</presence>")
            user.wait_for("{*}subject")
            if number == 0:
                form = f"<field var='muc#roomconfig_membersonly'><value>{int(is_private)}</value></field>"
                query = f"<x xmlns='jabber:x:data' type='submit'>{form}</x>"
                answer = user.ask("set", f"<query xmlns='http://jabber.org/protocol/muc#owner'>{query}</query>", room)
                assert outcome(answer) == "result"
                invites = "".join(f"<invite to='{to}'/>" for to in [BOT, *(it.account.jid for it in users[1:])])
                user.send(
                    f"<message to='{room}'><x xmlns='http://jabber.org/protocol/muc#user'>{invites}</x></message>"
                )
                while user.receive().get("from") != user.bot:
                    pass
        return room


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with store_config() as store, Node(tmp_path_factory.mktemp("bots"), API + store) as node:
        yield Server(node)


@pytest.fixture
def key():
    return secrets.token_hex(4)


def groupchat(room, text):
    return f"<message to='{room}' type='groupchat'><body>{text}</body></message>"


# Promise 26.
def test_a_waiting_conversation_keeps_its_order_and_delays_no_other(server, key):
    ann, ben = User(server.node), User(server.node)
    ann.say(f"wait {key}", "echo second", "history 9", "echo later")
    server.until_logged(f"waiting for {key}")
    ben.say("who")
    message = json.loads(ben.reply())
    assert message.pop("id") and message == {"sender": ben.account.jid, "body": "who"}
    server.node.until_metric('althing_bot_backlog_messages{plugin="bot"}', lambda count: count == 4)
    server.open(key)
    first, second, history, last = (ann.reply() for _ in range(4))
    assert (first, second, last) == (f"passed {key}", "second", "later")
    # Each reply follows its question, although all questions were archived first.
    assert [line["body"] for line in json.loads(history)] == [f"wait {key}", first, "echo second", second, "history 9"]
    server.node.until_metric('althing_bot_backlog_messages{plugin="bot"}', lambda count: count == 0)


def test_a_streamed_reply_is_one_message_whose_first_and_final_versions_are_stored(server, key):
    ann = User(server.node)
    ann.say(f"stream {key}")
    assert ann.from_bot().find(f"{STATES}composing") is not None
    first = ann.until_shown("one")
    server.open(f"{key}0")
    draft = ann.until_shown("one two")
    server.open(f"{key}1")
    final = ann.until_shown("one two three")
    assert [version.find("{*}replace").get("id") for version in (draft, final)] == [first.get("id")] * 2
    assert len({version.get("id") for version in (first, draft, final)}) == 3
    assert (ann.shown, ann.is_final, ann.archived()) == (["one two three"], True, ["one", "one two three"])
    assert ann.history(2) == [(BOT, "one two three"), (ann.account.jid, "history 2")]


def test_a_draft_that_a_lost_device_never_got_does_not_overwrite_the_final_text(server, key):
    desk = User(server.node)
    phone = User(server.node, desk.account)
    phone.send(ENABLE)
    phone.say(f"stream {key}")
    phone.until_shown("one")
    server.open(f"{key}0")
    phone.until_shown("one two")
    server.open(f"{key}1")
    phone.reply()
    # It has acknowledged nothing.
    phone.close()
    desk.until_shown("one two three")
    desk.say("echo last")
    desk.until_shown("last")
    assert desk.shown == ["one two three", "last"]


@pytest.mark.parametrize("is_private", [True, False])
def test_only_a_private_room_gets_drafts_and_its_users_do_not_wait_for_each_other(server, key, is_private):
    ann, ben = User(server.node), User(server.node)
    room = server.room(ann, ben, is_private=is_private)
    ann.send(groupchat(room, "good morning"), groupchat(room, f"Helper: stream {key}"))
    assert ben.from_bot().find(f"{STATES}composing") is not None
    if is_private:
        ben.until_shown("one")
    server.open(f"{key}0")
    if is_private:
        ben.until_shown("one two")
    else:
        assert ben.poll(1.5) is None
    server.open(f"{key}1")
    assert (ben.reply(), ben.shown) == ("one two three", ["one two three"])
    assert ben.archived(room) == ["one"] * is_private + ["one two three"]
    history = ben.history(4, room, "groupchat", "@helper ")
    assert history == [
        (ann.account.jid, "good morning"),
        (ann.account.jid, f"Helper: stream {key}"),
        (BOT, "one two three"),
        (ben.account.jid, "history 4"),
    ]
    ann.send(groupchat(room, f"Helper, wait {key}"))
    server.until_logged(f"waiting for {key}")
    ben.send(groupchat(room, "Helper: who"))
    message = json.loads(ben.reply())
    assert message.pop("id") and message.pop("nick")
    assert message == {"sender": ben.account.jid, "body": "who", "room": room}
    server.open(key)
    assert ben.reply() == f"passed {key}"


def test_a_reply_has_its_quotation_apart_and_the_history_keeps_it(server):
    ann = User(server.node)
    room = server.room(ann, is_private=True)
    marks = "<fallback xmlns='urn:xmpp:fallback:0' for='urn:xmpp:reply:0'><body start='0' end='11'/></fallback>"

    def reply(text):
        ann.send(f"<message to='{room}' type='groupchat'><body>&gt; Helper 🚀\n{text}</body>{marks}</message>")

    reply("echo the name is only quoted")
    reply("Helper: who")
    message = json.loads(ann.reply())
    assert (message["body"], message["quote"], "indirect" in message) == ("who", "Helper 🚀", False)
    ann.send(groupchat(room, "who is my helper"))
    assert json.loads(ann.reply())["indirect"] is True
    reply("Helper: history 9")
    history = json.loads(ann.reply())
    assert [line["nick"] for line in history] == ["user0", "user0", "Helper", "user0", "Helper", "user0"]
    assert history[-1] == {"sender": ann.account.jid, "nick": "user0", "body": "> Helper 🚀\nHelper: history 9"}


@pytest.mark.slow
def test_a_room_that_refuses_its_archive_gives_no_history(server):
    ann = User(server.node)
    room = server.room(ann, is_private=True)
    ann.send(groupchat(room, "secret"))
    history = lambda: [body for _, body in ann.history(9, room, "groupchat", "Helper: ")]
    assert history() == ["secret", "history 9"]
    for user in BOT, ann.account.jid:
        veto = f'plugin.before("room.join", (it) => it.user === "{user}" ? plugin.refuse() : undefined);'
        source = f"export const manifest = {{ api: 1 }}; export default (plugin) => {{ {veto} }};"
        server.api.put("/v1/plugins/veto", {"source": source})
        assert history() == ["history 9"]
    server.api.delete("/v1/plugins/veto")
    assert history()[0] == "secret"
    server.api.put(f"/v1/rooms/{room}", {"options": {"archived": False}})
    assert history() == ["history 9"]


@pytest.mark.slow
def test_an_error_that_no_retry_helps_gets_one_apology(tmp_path):
    with Node(tmp_path, API) as node:
        server, ann = Server(node), User(node)
        ann.say("hopeless")
        assert ann.reply() == SORRY
        assert "no credit" in until_condition(node, "plugin", "warning")["summary"]
        assert sum("no credit" in line["text"] for line in server.api.get("/v1/plugins/bot/log")["lines"]) == 1


def test_history_has_corrections_applied_and_nothing_retracted_or_encrypted(server):
    ann = User(server.node)
    send = lambda id, body, more="": ann.send(chat(BOT, body, more).replace("<message", f"<message id='{id}'"))
    send("a", "tpyo")
    send("b", "echo typo", f"<replace xmlns='{CORRECT}' id='a'/>")
    # Conversations before 2.6.1 names the previous correction.
    send("c", "echo typo, fixed", f"<replace xmlns='{CORRECT}' id='b'/>")
    send("d", "secret")
    send("e", "secret, fixed", f"<replace xmlns='{CORRECT}' id='d'/>")
    send("f", "echo retracted", "<retract xmlns='urn:xmpp:message-retract:1' id='d'/>")
    send("g", "echo orphan", f"<replace xmlns='{CORRECT}' id='unknown'/>")
    send("h", "echo 👍", "<reactions xmlns='urn:xmpp:reactions:0' id='a'><reaction>👍</reaction></reactions>")
    send("i", "echo OMEMO", "<encrypted xmlns='eu.siacs.conversations.axolotl'><payload>AA</payload></encrypted>")
    notice = ann.reply()
    assert "encrypted" in notice
    # A user cannot correct what the bot has said.
    send("j", "echo forged", f"<replace xmlns='{CORRECT}' id='{ann.last_id}'/>")
    assert [body for _, body in ann.history()] == ["echo typo, fixed", notice, "history 20"]
    assert len(ann.shown) == 2


def test_the_next_owner_of_a_name_gets_no_history_and_no_replies(server, key):
    ann = User(server.node)
    ann.say("echo private", f"wait {key}", "echo queued")
    assert ann.reply() == "private"
    server.until_logged(f"waiting for {key}")
    server.node.until_metric('althing_bot_backlog_messages{plugin="bot"}', lambda count: count == 2)
    server.api.delete(f"/v1/users/{ann.account.jid}")
    server.api.put(f"/v1/users/{ann.account.jid}", {"password": ann.account.password})
    successor = User(server.node, ann.account)
    server.open(key)
    assert successor.history() == [(ann.account.jid, "history 20")]
    assert len(successor.shown) == 1


def test_a_bot_gets_no_history_of_the_previous_owner_of_its_name(server):
    ann, person = User(server.node), server.node.add_user()
    ann.chat(person.jid, "private")
    ann.ask("get", PING)
    server.api.delete(f"/v1/users/{person.jid}")
    server.api.put("/v1/plugins/heir", {"source": SOURCE.replace(BOT, person.jid)})
    ann.bot = person.jid
    ann.chat(person.jid, "echo new")
    assert ann.reply() == "new"
    assert [body for _, body in ann.history(to=person.jid)] == ["echo new", "new", "history 20"]
    server.api.delete("/v1/plugins/heir")


def test_history_keeps_no_parsed_stanzas(server):
    ann, status = User(server.node), pathlib.Path(f"/proc/{server.node.process.pid}/status")
    peak_mib = lambda: int(status.read_text().partition("VmHWM:")[2].split()[0]) >> 10
    ann.say("echo first")
    assert ann.reply() == "first"
    filler = f"<store xmlns='urn:xmpp:hints'/><x xmlns='urn:example'>{'<a/>' * 4000}</x>"
    ignored = lambda: sum(server.node.samples('althing_bot_messages_total{plugin="bot",result="ignored"} '))
    # A sender can have 50 messages in a bot's inbox. If the bot fell behind, the question would be refused.
    for _ in range(6):
        expected = ignored() + 25
        for _ in range(25):
            ann.send(f"<message to='{BOT}' type='chat'>{filler}</message>")
            ann.ask("get", PING)
        until(lambda expected=expected: ignored() >= expected, "the bot has read its inbox")
    before = peak_mib()
    assert [body for _, body in ann.history()] == ["echo first", "first", "history 20"]
    assert peak_mib() - before < 30


def test_a_direct_invitation_counts_only_from_an_occupant_a_member_or_the_server(server):
    ann, ben = User(server.node), User(server.node)
    room = server.room(ann, is_private=False)
    invitation = f"<message to='{BOT}'><x xmlns='jabber:x:conference' jid='{room}'/></message>"

    def administer(item):
        query = f"<query xmlns='http://jabber.org/protocol/muc#admin'><item {item}/></query>"
        assert outcome(ann.ask("set", query, room)) == "result"

    def until_logged(text, times):
        lines = lambda: server.api.get("/v1/plugins/bot/log")["lines"]
        until(lambda: sum(text in line["text"] for line in lines()) == times, text)

    def kick(times):
        until(lambda: "Helper" in [it["nick"] for it in server.api.items(f"/v1/rooms/{room}/occupants")], "the bot")
        administer("nick='Helper' role='none'")
        until_logged(f"stays out of {room}", times)

    kick(1)
    for times, affiliation in enumerate(["none", "outcast"], 1):
        administer(f"jid='{ben.account.jid}' affiliation='{affiliation}'")
        ben.send(invitation)
        until_logged(f"{room}: {ben.account.jid} is neither", times)
    administer(f"jid='{ben.account.jid}' affiliation='member'")
    ben.send(invitation)
    kick(2)
    administer(f"jid='{ben.account.jid}' affiliation='none'")
    ben.send(f"<presence to='{room}/ben'>{JOIN}</presence>")
    ben.wait_for("{*}subject")
    ben.send(invitation)
    kick(3)
    for to in [room, f"absent{room}"]:
        xml = f"<x xmlns='jabber:x:conference' jid='{to}'/><store xmlns='urn:xmpp:hints'/>"
        server.api.post("/v1/messages", {"from": "localhost", "to": BOT, "type": "normal", "xml": xml})
    # A bot creates no room.
    server.until_logged(f"absent{room} until it is invited again: it was refused with not-allowed")
    kick(4)


def test_a_long_reply_continues_in_more_messages(server):
    ann = User(server.node)
    ann.say("long")
    parts = [ann.reply() for _ in range(3)]
    assert "".join(parts) == "<word> " * 3000 + "😀" * 9000 + "\ufffd" and parts[0].endswith("<word> ")
    ann.say("endless", f"echo {escape('<last>')}")
    ann.until_shown("<last>")
    assert len(ann.shown) == 3 + 100 + 1
    server.until_logged("at most 100 replies")


def test_a_rerun_replaces_its_replies_and_the_third_failure_is_told(server, key):
    ann, ben, cleo, dan = (User(server.node) for _ in range(4))
    for user, text in (ann, "flaky"), (ben, f"broken {key}"), (cleo, "empty"), (dan, "returns"):
        user.say(text, "echo next")
    ben.until_shown("half")
    server.open(key)
    for user, expected in (ann, ["same", "run 2"]), (ben, [SORRY]), (cleo, [SORRY]), (dan, [SORRY]):
        user.until_shown("next")
        assert user.shown == [*expected, "next"]
    for text in "broken off", "the reply is empty", "not return it":
        server.until_logged(text)
    assert "failed calls" in until_condition(server.node, "plugin", "warning")["summary"]
    server.node.until_metric('althing_bot_messages_total{plugin="bot",result="failed"}', lambda count: count == 3)


def test_updates_abort_the_signal_and_are_no_failures(server, key):
    ann = User(server.node)
    ann.say(f"stream {key}")
    ann.until_shown("one")
    for version in "a", "b", "three":
        server.install(version)
        while ann.from_bot().find(f"{STATES}composing") is None:
            pass
    server.until_logged(f"aborted {key}")
    server.open(f"{key}0")
    server.open(f"{key}1")
    assert (ann.reply(), ann.shown) == ("one two three", ["one two three"])


def test_a_user_who_leaves_or_blocks_the_bot_causes_no_failure(server, key):
    ann, ben = User(server.node), User(server.node)
    ann.say(f"stream {key}")
    ben.say(f"wait {key}")
    assert outcome(ben.ask("set", f"<block xmlns='urn:xmpp:blocking'><item jid='{BOT}'/></block>")) == "result"
    ann.close()
    for suffix in "", "0", "1":
        server.open(key + suffix)
    assert User(server.node, ann.account).reply() == "one two three"
    server.node.until_metric('althing_bot_backlog_messages{plugin="bot"}', lambda count: count == 0)


def test_a_retracted_question_is_skipped_and_a_refused_reply_is_told(server, key):
    hook = 'plugin.before("message", (it) => it.body === "forbidden" ? plugin.refuse() : undefined);'
    source = f"export const manifest = {{ api: 1 }}; export default (plugin) => {{ {hook} }};"
    server.api.put("/v1/plugins/censor", {"source": source})
    ann = User(server.node)
    ann.say(f"wait {key}")
    ann.send(f"<message to='{BOT}' type='chat' id='a'><body>echo mistake</body></message>")
    server.node.until_metric('althing_bot_backlog_messages{plugin="bot"}', lambda count: count == 2)
    ann.send(f"<message to='{BOT}' type='chat' id='b'><retract xmlns='urn:xmpp:message-retract:1' id='a'/></message>")
    ann.say("echo forbidden", "echo last")
    server.node.until_metric('althing_bot_backlog_messages{plugin="bot"}', lambda count: count == 4)
    server.open(key)
    ann.until_shown("last")
    server.api.delete("/v1/plugins/censor")
    assert ann.shown == [f"passed {key}", SORRY, "last"]


@pytest.mark.slow
@pytest.mark.skipif(not is_installed(), reason="PostgreSQL is not installed: apt install postgresql")
def test_outages_of_the_database_are_no_failures(tmp_path, key):
    with Postgres(free_address(), "fsync = off") as database:
        database.sql("CREATE DATABASE chat")
        with Node(tmp_path, API + f'storage = {{ backend = "postgres", url = "{database.url("chat")}" }}') as node:
            server, ann = Server(node), User(node)
            ann.say(f"stream {key}")
            ann.until_shown("one")
            for outages in 1, 2, 3:
                database.stop("immediate")
                until(lambda count=outages: node.log.count("will run again") >= count, "the run ends", 4 * TIMEOUT_S)
                database.start()
                while ann.from_bot().find(f"{STATES}composing") is None:
                    pass
            server.open(f"{key}0")
            server.open(f"{key}1")
            assert (ann.reply(), ann.shown) == ("one two three", ["one two three"])


@pytest.mark.gate
def test_a_remote_user_gets_the_indicator_and_the_final_text(tmp_path, key):
    near, far = Node(tmp_path / "near", API), Node(tmp_path / "far", "components.external = []", "far.test")
    for own, other in (near, far), (far, near):
        own.configure(f"""
            [federation]
            enabled = true
            listen = ["{{address}}:5269"]
            listen_tls = []
            ca = "{other.authority}"
            hosts = ["{other.domain}={other.address}:5269"]
        """)
    with near, far:
        server, eve = Server(near), User(far, far.add_user(Account("eve@far.test", "a long password")))
        eve.say(f"stream {key}")
        assert eve.from_bot().find(f"{STATES}composing") is not None
        server.open(f"{key}0")
        assert eve.poll(1.5) is None
        server.open(f"{key}1")
        assert (eve.reply(), eve.archived()) == ("one two three", ["one two three"])
        assert eve.history(2) == [(BOT, "one two three"), ("eve@far.test", "history 2")]


@pytest.mark.gate
def test_a_streamed_reply_alerts_once(tmp_path, key):
    with (
        PushServices(tmp_path / "push") as services,
        push_server.trusting(Node(tmp_path / "node", push_server.config(services)), services) as node,
    ):
        server, pushes = Server(node), push_server.Server(node, services)
        ann = pushes.user()
        device = pushes.closed_browser(ann)
        ask = lambda text: pushes.send(ann, BOT, text)
        ask(f"stream {key}")
        assert "one" in json.dumps(device.next())
        server.open(f"{key}0")
        server.open(f"{key}1")
        ask("echo afterwards")
        assert "afterwards" in json.dumps(device.next())
        assert len(device.attempts) == 2


# Promise 26.
@pytest.mark.slow
def test_conversations_beyond_the_maximum_wait_and_health_says_so(tmp_path, key):
    with Node(tmp_path, API) as node:
        server = Server(node)
        accounts = [Account.unique("u") for _ in range(257)]
        for account in accounts:
            server.api.put(f"/v1/users/{account.jid}", {"password": account.password})
        ask = lambda account: server.api.post("/v1/messages", {"from": account.jid, "to": BOT, "body": "wait all"})
        for account in accounts[:255]:
            ask(account)
        server.opener.say("echo free")
        assert server.opener.reply() == "free"
        for account in accounts[255:]:
            ask(account)
        assert "1 of its conversations" in until_condition(node, "plugin", "warning")["summary"]


# Promise 26.
@pytest.mark.slow
@pytest.mark.parametrize("store", both_stores())
def test_a_hundred_users_get_each_slow_reply_once_despite_a_killed_node_and_an_update(tmp_path, store):
    with store_config(store) as config, Cluster(tmp_path, API + config) as cluster:
        server = Server(cluster.nodes[0])
        server.opener.say("echo ready")
        server.opener.reply()
        has_calls = lambda: [node["node"] for node in server.api.items("/v1/plugins")[0]["nodes"] if node["calls"]]
        (host,) = until(has_calls, "the first call is counted")
        others = [node for node in cluster.nodes if node.settings["node"]["name"] != host]
        (host,) = (node for node in cluster.nodes if node not in others)
        server.api = Api(others[0], server.api.key)
        users = [User(others[number % 2]) for number in range(100)]
        expected = ["." * 40 + word for word in ("first", "second")] + ["end"]

        def read(user):
            user.timeout_s = 4 * TIMEOUT_S
            user.until_shown("end")

        readers = [threading.Thread(target=read, args=[user], daemon=True) for user in users]
        began = time.monotonic()
        for user, reader in zip(users, readers):
            user.say("slow first", "slow second", "echo end")
            reader.start()
        until(lambda: all(user.shown and len(user.shown[0]) > 5 for user in users), "all replies have begun")
        host.end()
        until(lambda: all(len(user.shown) > 1 for user in users), "all second replies have begun", 4 * TIMEOUT_S)
        server.install("updated")
        until(lambda: not any(reader.is_alive() for reader in readers), "all replies", 4 * TIMEOUT_S)
        print(f"all replies after {time.monotonic() - began:.0f} s")
        for user in users:
            assert user.shown == expected
            assert [text for text in user.archived() if text.strip(".")] == expected
