"""Promise 31 for stanzas: `althing why` names the cause of each message that did not arrive, and never its text."""

import collections
import http.server
import json
import secrets
import threading

import pytest

from harness.client import Client, session
from harness.endpoint import DOMAIN, Account
from harness.node import SECRET, Cluster, Node, free_address
from harness.postgres import store_config
from harness.wait import eventually, until
from harness.xmpp import PING, bind2, name, outcome

ISLAND, GATEWAY = f"island.{DOMAIN}", f"gateway.{DOMAIN}"
MUC = "http://jabber.org/protocol/muc"
PRIVATE = "private-words"
RULES = """
[[filters.rules]]
name = "shortlinks"
text = "short-link"
action = "drop"
[[filters.rules]]
name = "swearing"
text = "swear-word"
action = "refuse"
"""
PLUGIN = """
export const manifest = { api: 1 };
export default function (plugin) {
  plugin.before("message", (message) => {
    const text = message.text ?? "";
    if (text.includes("plugin-drop")) return plugin.drop();
    if (text.includes("plugin-refuse")) return plugin.refuse(`you wrote ${text}`);
    if (text.includes("plugin-throw")) throw new Error(text);
  });
}
"""


class Moderation(http.server.BaseHTTPRequestHandler):
    """A filter's web service, which quotes the messages that it refuses."""

    def do_POST(self):
        text = json.loads(self.rfile.read(int(self.headers["content-length"])))["text"]
        answer = b"nonsense" if "broken" in text else json.dumps({"action": "refuse", "reason": text}).encode()
        self.send_response(200)
        self.send_header("content-length", str(len(answer)))
        self.end_headers()
        self.wfile.write(answer)

    def log_message(self, *_):
        pass


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    service = http.server.ThreadingHTTPServer((free_address(), 8080), Moderation)
    threading.Thread(target=service.serve_forever, args=(0.02,), daemon=True).start()
    config = f"""
        xmpp.domains = ["{DOMAIN}", "{ISLAND}"]
        xmpp.hosts = [{{ domain = "{ISLAND}", isolated = true }}]
        offline = {{ messages = 5, strangers_per_hour = 3 }}
        federation.enabled = false
        log.filter = "info,althing_engine::routing=debug"
        {RULES}
        [[filters.rules]]
        name = "moderation"
        text = "ask-service"
        action = "ask"
        url = "http://{service.server_address[0]}:8080/"
        outage = "refuse"
        timeout_ms = 10000
        """
    with service, store_config() as store, Node(tmp_path_factory.mktemp("why"), store + config) as started:
        (started.directory / "guard.js").write_text(PLUGIN)
        started.run("plugin", "add", started.directory / "guard.js")
        yield started
        service.shutdown()


def online(node, account=None):
    account = account or node.add_user()
    client = session(node, account, bind2())
    client.bare = account.jid
    client.send("<presence/>")
    client.ask("get", PING, client.domain)
    return client


def message(to, id, text="hello", kind="chat", sender=None):
    origin = f" from='{sender}'" if sender else ""
    return f"<message to='{to}' id='{id}' type='{kind}'{origin}><body>{text} {PRIVATE}</body></message>"


def send(client, to, text="hello", **more):
    """Sends a message, and returns its id."""
    id = secrets.token_hex(6)
    client.send(message(to, id, text, **more))
    return id


def block(client, peer):
    request = f"<block xmlns='urn:xmpp:blocking'><item jid='{peer}'/></block>"
    assert outcome(client.ask("set", request)) == "result"


def records(node, user):
    (explanation,) = node.rows("why", user)
    assert PRIVATE not in json.dumps(explanation)
    return explanation["records"]


def findings(node, *words):
    (explanation,) = node.rows("why", *words)
    return {finding["finding"]: finding["text"] for finding in explanation["findings"]}


def record_of(node, user, id):
    """The only record about the stanza with this id."""
    found = lambda: [row for row in records(node, user) if row["id"] == id]
    is_specific = lambda rows: any(row["reason"] != "refused" for row in rows)
    (row,) = eventually(found, is_specific, f"a record of {id}")
    return row


@pytest.mark.parametrize(
    ("text", "reason", "detail"),
    [
        ("short-link", "filter_dropped", "shortlinks"),
        ("swear-word", "filter_refused", "swearing"),
        ("ask-service", "filter_service_refused", "moderation"),
        ("ask-service broken", "filter_service_failed", "moderation"),
        ("plugin-drop", "plugin_dropped", "guard"),
        ("plugin-refuse", "plugin_refused", "guard"),
    ],
)
def test_the_rule_or_plugin_is_named_to_both_parties_and_in_the_debug_log(node, text, reason, detail):
    ann, ben = online(node), node.add_user()
    id = send(ann, ben.jid, text)

    row = record_of(node, ben.jid, id)
    assert (row["reason"], row["detail"], row["count"]) == (reason, detail, 1)
    assert row["from"].startswith(ann.bare) and row["to"] == ben.jid
    assert record_of(node, ann.bare, id)["reason"] == reason
    node.until_logged(id, reason, detail)


@pytest.mark.parametrize("text", ["ask-service", "plugin-refuse"])
def test_a_routed_error_that_quotes_the_message_leaves_no_text(node, text):
    ben = node.add_user()
    gateway = Client(node, "component", GATEWAY).handshake(SECRET)
    id = send(gateway, ben.jid, text, sender=f"ann@{GATEWAY}")
    assert PRIVATE in "".join(gateway.message().itertext())
    gateway.close()

    # Another cause with the same id would hide the general record, so the log shows what it holds.
    (line,) = node.until_logged(id, 'reason="refused"')
    assert PRIVATE not in line
    assert record_of(node, ben.jid, id)["reason"].endswith("_refused")


@pytest.mark.parametrize("devices", [0, 1, 2])
def test_a_blocked_chat_counts_once_wherever_the_recipient_is(node, devices):
    ann, account = online(node), node.add_user()
    ben = online(node, account)
    block(ben, ann.bare)
    ben.close()
    connected = [online(node, account) for _ in range(devices)]

    id = send(ann, account.jid)
    record_of(node, account.jid, id)
    for client in connected:
        client.ask("get", PING, DOMAIN)
    row = record_of(node, account.jid, id)
    assert (row["reason"], row["count"]) == ("sender_blocked", 1)


def test_the_senders_own_block_and_a_privacy_list(node):
    ann, ben, cy = online(node), online(node), online(node)
    block(ann, ben.bare)
    assert record_of(node, ann.bare, send(ann, ben.bare))["reason"] == "recipient_blocked"

    for request in (
        "<list name='quiet'><item action='deny' order='1'><message/></item></list>",
        "<active name='quiet'/>",
    ):
        assert outcome(cy.ask("set", f"<query xmlns='jabber:iq:privacy'>{request}</query>")) == "result"
    row = record_of(node, cy.bare, send(ann, cy.bare))
    assert (row["reason"], row["detail"]) == ("privacy_list_denied", "active")


@pytest.mark.parametrize(
    ("to", "reason"),
    [
        (f"nobody@{DOMAIN}", "no_account"),
        (f"someone@{ISLAND}", "isolated"),
        (f"someone@irc.{DOMAIN}", "component_offline"),
        ("someone@elsewhere.invalid", "federation_off"),
    ],
)
def test_an_address_that_cannot_be_reached(node, to, reason):
    ann = online(node)
    assert record_of(node, ann.bare, send(ann, to))["reason"] == reason


def test_quotas_and_limits(node):
    ann, ben = online(node), node.add_user()
    ids = [send(ann, ben.jid) for _ in range(6)]
    row = record_of(node, ben.jid, ids[-1])
    assert row["reason"] == "inbox_full" and "offline.messages (now 5)" in row["fix"]
    assert record_of(node, ben.jid, send(ann, ben.jid, kind="headline"))["reason"] == "recipient_offline"

    ids = [send(ann, node.add_user().jid) for _ in range(3)]
    row = record_of(node, ann.bare, ids[-1])
    assert (row["reason"], row["detail"]) == ("stranger_limit", "offline.strangers_per_hour")
    assert "(offline.strangers_per_hour, now 3)" in row["explanation"]


def test_a_room_names_its_reason(node):
    owner, ann, room = online(node), online(node), f"{secrets.token_hex(4)}@conference.{DOMAIN}"
    join = lambda id, nick: f"<presence id='{id}' to='{room}/{nick}'><x xmlns='{MUC}'/></presence>"
    owner.send(join("create", "owner"))
    owner.wait_for("{*}subject")
    form = (
        "<x xmlns='jabber:x:data' type='submit'><field var='muc#roomconfig_moderatedroom'><value>1</value></field></x>"
    )
    assert outcome(owner.ask("set", f"<query xmlns='{MUC}#owner'>{form}</query>", room)) == "result"

    ann.send(join("enter", "ann"))
    ann.wait_for("{*}subject")
    row = record_of(node, ann.bare, send(ann, room, kind="groupchat"))
    assert row["reason"] == "room_refused" and "no voice" in row["detail"]

    ban = f"<query xmlns='{MUC}#admin'><item jid='{ann.bare}' affiliation='outcast'/></query>"
    assert outcome(owner.ask("set", ban, room)) == "result"
    ann.send(join("again", "ann"))
    row = record_of(node, ann.bare, "again")
    assert row["reason"] == "room_refused" and "banned" in row["detail"]


def test_a_subscription_request_is_recorded_but_routine_stanzas_are_not(node):
    ann, ben = online(node), online(node)
    block(ben, ann.bare)
    ann.send(
        f"<message to='{ben.bare}' type='chat'><composing xmlns='http://jabber.org/protocol/chatstates'/></message>",
        f"<message to='{ben.bare}'><received xmlns='urn:xmpp:receipts' id='1'/></message>",
        f"<presence to='{ben.bare}'/>",
    )
    assert outcome(ann.ask("get", PING, ben.jid)) == "service-unavailable"
    ann.send(f"<presence to='{ben.bare}' type='subscribe' id='request'/>")

    assert record_of(node, ben.bare, "request")["reason"] == "sender_blocked"
    assert [row["id"] for row in records(node, ben.bare) if row["id"]] == ["request"]
    assert sum(row["count"] for row in records(node, ben.bare) if row["reason"] == "sender_blocked") == 1


@pytest.mark.gate
def test_remote_servers(tmp_path):
    addresses = {domain: free_address() for domain in ("near.test", "far.test", "down.test")}
    config = f"""{RULES}
        [federation]
        enabled = true
        listen = ["{{address}}:5269"]
        listen_tls = []
        allow = {json.dumps(list(addresses))}
        hosts = {json.dumps([f"{domain}={address}:5269" for domain, address in addresses.items()])}
        ca = "{tmp_path / "partners.pem"}"
        message_timeout_s = 5
        """
    near, far = (Node(tmp_path / domain, config, domain, addresses[domain]) for domain in ("near.test", "far.test"))
    near.settings["filters"]["rules"] = []
    near.configure()
    (tmp_path / "partners.pem").write_text(near.ca.path.read_text() + far.ca.path.read_text())

    with near, far:
        ann = online(near, near.add_user(Account("ann@near.test", "password")))
        ben = far.add_user(Account("ben@far.test", "password"))
        unreachable = send(ann, "cy@down.test")
        queued = until(lambda: findings(near, ann.bare).get("queued"), "the chat is queued")
        assert "down.test" in queued and "1 message" in queued and "5 s (federation.message_timeout_s)" in queued
        assert "queued" in findings(near, ann.bare, "--with", "cy@down.test") and "queued" in findings(
            near, "down.test"
        )
        assert "queued" not in findings(near, ann.bare, "--with", "dee@down.test")

        ann.send(f"<message to='{ben.jid}' type='chat'><reject xmlns='urn:xmpp:jingle-message:0' id='1'/></message>")
        declined = lambda: [row["from"] for row in records(far, ben.jid) if row["reason"] == "call_declined"]
        until(lambda: declined() == [ann.jid], "the remote server knows who declined")

        refused = send(ann, ben.jid, "swear-word")
        assert record_of(far, ben.jid, refused)["reason"] == "filter_refused"
        row = record_of(near, ann.bare, refused)
        assert (row["reason"], row["detail"]) == ("remote_refused", "policy-violation")

        row = record_of(near, ann.bare, send(ann, "dee@other.test"))
        assert row["reason"] == "remote_not_sent" and "does not exchange stanzas with other.test" in row["detail"]
        row = record_of(near, ann.bare, unreachable)
        assert row["reason"] == "remote_unreachable" and "down.test cannot be reached" in row["detail"]


def flood(cluster):
    """Floods with mixed causes. Returns the number of chats that have not arrived, by sender and recipient."""
    friend, blocker, away = (online(node) for node in cluster.nodes)
    senders = [online(node) for node in cluster.nodes]
    for sender in senders:
        block(blocker, sender.bare)
        block(away, sender.bare)
    away.close()

    chats = [(friend.bare, text) for text in ("hello", "short-link", "swear-word")]
    chats += [(to, "hello") for to in (blocker.bare, away.bare, f"nobody@{DOMAIN}", f"someone@irc.{DOMAIN}")]
    lost = collections.Counter()
    for sender in senders:
        sender.send(*(message(to, secrets.token_hex(6), text) for to, text in chats * 50), message(friend.bare, "last"))
        lost.update((sender.bare, to) for to, _ in [*chats * 50, (friend.bare, "")])

    finished = 0
    while finished < len(senders):
        chat = friend.message()
        lost[chat.get("from").partition("/")[0], friend.bare] -= 1
        finished += chat.get("id") == "last"
    blocker.ask("get", PING, DOMAIN)
    assert "message" not in map(name, blocker.skipped)
    return lost


def unexplained(node, lost):
    """The lost chats that no record counts. A reported gap explains all of a sender's."""
    left = collections.Counter(lost)
    for sender in {sender for sender, _ in lost}:
        (explanation,) = node.rows("why", sender)
        has_gap = any(member["incomplete_until"] for member in explanation["nodes"])
        for pair in left:
            if pair[0] == sender:
                counted = sum(row["count"] for row in explanation["records"] if row["to"] == pair[1])
                left[pair] = 0 if has_gap else left[pair] - counted
    return {pair: count for pair, count in left.items() if count}


@pytest.mark.gate
def test_every_chat_that_a_flood_loses_is_counted_on_any_node(tmp_path):
    with Cluster(tmp_path, RULES) as cluster:
        lost = flood(cluster)
        assert lost.total() == 3 * 6 * 50
        for node in cluster.nodes:
            eventually(lambda node=node: unexplained(node, lost), lambda left: not left, "every chat is explained")

        # The check fails if nothing is remembered.
        for node in cluster.nodes:
            node.configure("why.retention_s = 0")
            node.run("reload")
        lost = flood(cluster)
        until(lambda: unexplained(cluster.nodes[0], lost) == dict(lost), "no chat is explained")
