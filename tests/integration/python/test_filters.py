"""The rules of [filters]: the recipes of the manual, ways around them, and URLs that answer badly or not at all."""

import base64
import hmac
import http.server
import json
import re
import secrets
import signal
import threading
import time

import pytest

from harness.api import API, Api
from harness.client import Client, register, session
from harness.endpoint import DOMAIN, Account
from harness.node import ROOT, SECRET, Node, free_address
from harness.postgres import store_config
from harness.wait import TIMEOUT_S, until
from harness.xmpp import ENABLE, PING, SM, bind2, chat, name, outcome, resume

pytestmark = pytest.mark.gate

PUPILS, TEACHERS, GATEWAY = f"pupils.{DOMAIN}", f"teachers.{DOMAIN}", f"gateway.{DOMAIN}"
MUC_USER = "http://jabber.org/protocol/muc#user"
KEY = bytes(range(32))
MANUAL = (ROOT / "docs/developers/filters.md").read_text().replace("example.org", DOMAIN)
WORDS, LINKS, SCHOOL, ASK = re.findall(r"```toml\n(.*?)```", MANUAL, re.DOTALL)
NONSENSE = {
    "page": (200, b"<html>It works</html>"),
    "empty": (200, b""),
    "unknown": (200, b'{"action": "maybe"}'),
    "no body": (200, b'{"action": "rewrite"}'),
    "no XML": (200, b'{"action": "rewrite", "body": "\\u0000"}'),
    "huge": (200, b'{"action": "pass", "more": "%s"}' % (b"x" * 500_000)),
    "status": (500, b'{"action": "pass"}'),
}


class Hook(http.server.ThreadingHTTPServer):
    """Answers as the text of a message says. One with `hold` gets its answer when `gate` is set."""

    request_queue_size = 256

    def __init__(self, address=None):
        super().__init__((address or free_address(), 8080), Handler)
        self.url = f"http://{self.server_address[0]}:8080/filter"
        self.questions, self.gate = [], threading.Event()
        threading.Thread(target=self.serve_forever, args=(0.02,), daemon=True).start()

    def __exit__(self, *_):
        self.gate.set()
        self.shutdown()
        self.server_close()

    def handle_error(self, *_):
        """The node closes a connection when it gives up."""

    def texts(self):
        return [question["text"] for question in self.questions]

    def answer(self, question):
        self.questions.append(question)
        text = question["text"]
        if "hold" in text:
            self.gate.wait(TIMEOUT_S)
        answer = {"action": "pass"}
        if "deny" in text:
            answer = {"action": "refuse", "reason": "<no>"}
        elif "darn" in text:
            answer = {"action": "rewrite", "body": question["body"].replace("darn", "<&>")}
        elif "random" in text:
            answer = {"action": "rewrite", "body": secrets.token_hex(8)}
        return NONSENSE.get(text, (200, json.dumps(answer).encode()))


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_POST(self):
        body = self.rfile.read(int(self.headers["content-length"]))
        signed = f"{self.headers['webhook-id']}.{self.headers['webhook-timestamp']}.".encode() + body
        signature = "v1," + base64.b64encode(hmac.digest(KEY, signed, "sha256")).decode()
        is_signed = self.headers["webhook-signature"] == signature
        status, answer = self.server.answer(json.loads(body) | {"is_signed": is_signed})
        self.send_response(status)
        self.send_header("content-length", str(len(answer)))
        self.end_headers()
        self.wfile.write(answer)

    def log_message(self, *_):
        pass


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    config = API + f"xmpp.domains = {json.dumps([DOMAIN, PUPILS, TEACHERS])}"
    with store_config() as store, Node(tmp_path_factory.mktemp("filters"), store + config) as started:
        (started.directory / "filter.secret").write_text(f"whsec_{base64.b64encode(KEY).decode()}\n")
        yield started


@pytest.fixture
def hook():
    with Hook() as started:
        yield started


def use(node, rules):
    node.configure(rules)
    node.run("reload")


def asking(url, outage="refuse", timeout_ms=10_000, **keys):
    """A rule with a new name, so that its counters begin at zero."""
    keys = {
        "name": secrets.token_hex(4),
        "action": "ask",
        "url": url,
        "outage": outage,
        "timeout_ms": timeout_ms,
    } | keys
    return "[[filters.rules]]\n" + "".join(f"{key} = {json.dumps(value)}\n" for key, value in keys.items())


def count(node, rule, result):
    return node.metric(f'althing_filter_matches_total{{result="{result}",rule="{rule}"}}')


def online(node, account=None, domain=DOMAIN):
    if account is None:
        account = Account(f"user-{secrets.token_hex(4)}@{domain}", "password")
        assert Client(node, domain=domain).open().register(account) == "result"
    client = session(node, account, bind2())
    client.account, client.bare = account, account.jid
    client.send("<presence/>")
    client.next("presence")
    return client


def send(client, *stanzas):
    """The conditions of the errors for these stanzas."""
    client.send(*stanzas)
    client.ask("get", PING, client.domain)
    return [outcome(stanza) for stanza in client.skipped if stanza.get("type") == "error"]


def message(to, content, kind="normal"):
    return f"<message to='{to}' type='{kind}'>{content}</message>"


def room_of(node, *clients, room=None):
    room = room or f"room-{secrets.token_hex(4)}@conference.{DOMAIN}"
    node.run("room", "create", room, "--owner", clients[0].bare)
    for number, client in enumerate(clients):
        enter(client, room, number)
    return room


def enter(client, room, nick):
    client.send(f"<presence to='{room}/{nick}'><x xmlns='http://jabber.org/protocol/muc'/></presence>")
    client.wait_for("{jabber:client}subject")


def archive(client, room=None):
    assert outcome(client.ask("set", "<query xmlns='urn:xmpp:mam:2'/>", room)) == "result"
    results = [result for stanza in client.skipped for result in stanza.iterfind("{urn:xmpp:mam:2}result")]
    return [result.findtext(".//{jabber:client}body") for result in results]


def xhtml(content):
    body = f"<body xmlns='http://www.w3.org/1999/xhtml'>{content}</body>"
    return f"<html xmlns='http://jabber.org/protocol/xhtml-im'>{body}</html>"


def multicast(text, *addresses):
    listed = "".join(f"<address type='bcc' jid='{address}'/>" for address in addresses)
    return chat(DOMAIN, text, f"<addresses xmlns='http://jabber.org/protocol/address'>{listed}</addresses>")


def invitation(room, to, reason=""):
    return message(room, f"<x xmlns='{MUC_USER}'><invite to='{to}'><reason>{reason}</reason></invite></x>")


@pytest.mark.quick
def test_no_form_of_a_message_gets_around_a_word(node):
    others = "".join(
        f"[[filters.rules]]\nname = 'w{n}'\ntext = '(?i)\\bword{n}\\b'\naction = 'drop'\n" for n in range(100)
    )
    use(node, others + WORDS)
    ann, ben = online(node), online(node)
    room, to, before = room_of(node, ann, ben), ben.bare, count(node, "words", "refuse")
    stanzas = [
        chat(to, "A CASINO!"),
        chat(to, "cas\u180bi\u3164no"),
        chat(to, "hello", f"<x xmlns='jabber:x:conference' jid='{room}' reason='data:image/ casino'/>"),
        f"<message to='{room}'><x xmlns='http://jabber.org/protocol/muc#user'><invite to='{to}'>"
        "<reason xmlns='urn:xmpp:bob'>casino</reason></invite></x></message>",
        chat(to, "ca\u200bsi\u00adno für dich"),
        chat(to, "\uff43\uff41\uff53\uff49\uff4e\uff4f"),
        chat(to, "ca<i xmlns='urn:x'>si</i>no"),
        chat(to, "ca<i xmlns='urn:x'>hidden</i>sino"),
        chat(to, "hello", "<body xml:lang='de'>casino</body>"),
        chat(to, "hello", xhtml("<p>a</p><p>ca<strong>si</strong>no</p>")),
        chat(to, "hello", xhtml("<a href='https://casino.test'>here</a>")),
        chat(to, "hello", "<x xmlns='jabber:x:oob'><url>https://casino.test/</url></x>"),
        chat(to, "casino", "<replace xmlns='urn:xmpp:message-correct:0' id='1'/>"),
        chat(to, "casino", "<active xmlns='http://jabber.org/protocol/chatstates'/>"),
        message(ben.jid, "<subject>casino</subject>", "headline"),
        message(to, f"<x xmlns='jabber:x:conference' jid='{room}' reason='casino'/>"),
        message(to, f"<x xmlns='jabber:x:conference' jid='casino@{GATEWAY}'/>"),
        message(room, "<body>casino</body>", "groupchat"),
        message(room, "<subject>casino</subject>", "groupchat"),
        chat(f"{room}/1", "casino"),
        invitation(room, to, "casino"),
        multicast("casino", to),
        f"<presence to='{to}' type='subscribe'><status>casino</status></presence>",
    ]
    for stanza in stanzas:
        assert send(ann, stanza) == ["policy-violation"], stanza
    assert ann.skipped[-1].findtext("{*}error/{*}text") == "Please choose other words."
    assert count(node, "words", "refuse") == before + len(stanzas)
    encrypted = "<encrypted xmlns='urn:xmpp:omemo:2'><payload>a+casino/b</payload></encrypted>"
    assert send(ann, chat(to, "word57"), chat(to, "casinos, word570"), chat(to, "secret", encrypted)) == []
    assert [ben.body(), ben.body()] == archive(ben) == archive(ann) == ["casinos, word570", "secret"]
    assert count(node, "w57", "drop") == 1


@pytest.mark.quick
def test_only_contacts_send_links_and_strangers_are_reported(node):
    use(node, LINKS)
    ann, ben, link = online(node), online(node), "see https://example.org"
    # Neither the sender's own roster nor its request makes it a contact.
    ann.ask("set", f"<query xmlns='jabber:iq:roster'><item jid='{ben.bare}'/></query>")
    assert send(ann, f"<presence to='{ben.bare}' type='subscribe'/>", chat(ben.bare, "hello")) == []
    assert ben.body() == "hello"
    assert (
        send(ann, chat(ben.bare, link), message(ben.jid, f"<body>{link}</body>", "groupchat"))
        == ["policy-violation"] * 2
    )
    node.until_written()
    report = node.rows("report", "list")[0]
    assert (report["rule"], report["text"]) == ("report-links", link) and report["about"].startswith(ann.bare)
    ben.ask("set", f"<query xmlns='jabber:iq:roster'><item jid='{ann.bare}'/></query>")
    ann.chat(ben.bare, link)
    assert ben.body() == link


def test_pupils_reach_only_teachers_and_their_class(node):
    use(node, SCHOOL)
    teacher, pupil, other, outsider = (online(node, domain=domain) for domain in (TEACHERS, PUPILS, PUPILS, DOMAIN))
    room = room_of(node, teacher, pupil, other, outsider, room=f"class@conference.{DOMAIN}")
    for sender, stanza in [
        (pupil, chat(other.bare, "no")),
        (pupil, chat(f"{room}/2", "no")),
        (pupil, multicast("no", teacher.bare, other.bare)),
        (outsider, chat(pupil.jid.upper(), "no")),
        (outsider, multicast("no", pupil.bare)),
        (outsider, invitation(room, pupil.bare)),
        (outsider, chat(f"{room}/1", "no")),
        (outsider, f"<presence to='{pupil.bare}' type='subscribe'/>"),
    ]:
        assert send(sender, stanza) == ["policy-violation"], stanza
    for sender, receiver in [(pupil, teacher), (teacher, pupil)]:
        sender.chat(receiver.bare, "yes")
        assert receiver.body() == "yes"
    pupil.send(message(room, "<body>all</body>", "groupchat"))
    assert other.body() == "all"


@pytest.mark.quick
def test_a_rule_is_checked_and_tried_before_it_is_in_force(node, hook):
    use(node, WORDS)
    rule = "[[filters.rules]]\nname = 'a'\naction = 'drop'\n"
    for rules, error in [
        (rule + "text = '(a'", "unclosed group"),
        (rule + "from = ['*@example.org']", "is not a valid address"),
        (rule + "to = []", "matches nothing"),
        (rule + "kind = ['chat']", "unknown field"),
        (rule + f"url = '{hook.url}'", "have no effect"),
        (rule + rule, "has this name"),
        (rule.replace("drop", "ask") + f"url = '{hook.url}'", "outage is missing"),
        (asking(hook.url, secret_file="missing"), "secret_file"),
    ]:
        node.configure(rules)
        assert error in node.run("check-config", fails=True)
    node.configure(rule + "text = '(a'")
    node.run("reload", fails=True)
    nested = rule.replace("'a'", "'b'") + "text = 'buy(?: +)?now'\n"
    node.configure(LINKS + asking(hook.url, name="hook") + nested + rule + "from = ['*.spam.test']")
    test = ("filter", "test", "--to", f"ben@{DOMAIN}", "--from")
    assert node.run(*test, "a@b.test", "--kind", "subscription", "www.a.test").splitlines() == [
        "rule report-links: report",
        "rule links: refuse",
        "verdict: refuse (Only contacts can send links.)",
    ]
    for sender, text, verdict in [
        ("a@b.test", "www.a.test", "pass"),
        ("a@b.test", "darn", "rewrite"),
        ("a@x.y.spam.test/r", "hi", "drop"),
        ("a@nospam.test", "hi", "pass"),
        ("a@b.test", "buynow", "drop"),
    ]:
        assert node.rows(*test, sender, "--contact", text)[0]["verdict"] == verdict
    ann = online(node)
    assert send(ann, chat(ann.bare, "casino")) == ["policy-violation"]


@pytest.mark.quick
def test_a_url_is_asked_once_and_passes_refuses_or_rewrites(node, hook):
    use(node, ASK.replace(f"https://app.{DOMAIN}/filter", hook.url) + WORDS)
    ann, ben = online(node), online(node)
    tablet = online(node, ben.account)
    state = message(ben.bare, "<composing xmlns='http://jabber.org/protocol/chatstates'/>", "chat")
    link = "<x xmlns='jabber:x:oob'><url>https://a.test/</url></x>"
    assert send(ann, state, chat(ben.bare, "Look", link)) == []
    [question] = hook.questions
    assert question.keys() - {"is_signed"} == json.loads(re.search(r"```json\n(.*?)```", MANUAL, re.DOTALL)[1]).keys()
    assert (question["from"], question["to"], question["kinds"]) == (ann.jid, ben.bare, ["chat"])
    assert (question["body"], question["text"], question["is_signed"]) == ("Look", "Look\nhttps://a.test/", True)
    assert send(ann, chat(ben.bare, "deny")) == ["policy-violation"]
    assert ann.skipped[-1].findtext("{*}error/{*}text") == "<no>"
    assert send(ann, chat(ben.bare, "darn casino")) == ["policy-violation"]
    ann.send(chat(ben.bare, "oh darn", "<body xml:lang='de'>darn</body>" + xhtml("darn") + "<thread>t</thread>"))
    for client in (ben, tablet):
        assert [client.body(), client.body()] == [None, "Look"]
        assert [name(child) for child in client.message()] == ["body", "thread", "stanza-id"]
    assert archive(ann) == archive(ben) == ["Look", "oh <&>"]
    assert len(hook.questions) == 4 and count(node, "moderation", "rewrite") == 2


@pytest.mark.quick
def test_messages_of_the_api_are_filtered(node, hook):
    use(node, asking(hook.url))
    api, ann, ben = Api(node), online(node), online(node)
    room = room_of(node, ann)

    def post(to, text):
        body = {"from": ann.bare, "to": to, "body": text}
        return api.request("POST", "/v1/messages", body, {"Idempotency-Key": to + text}).error

    for to in (ben.bare, room):
        assert [post(to, text) for text in ("deny", "page", "darn", "darn")] == ["conflict", "unavailable", None, None]
    assert archive(ben) == archive(ann, room) == ["<&>"]
    assert hook.texts().count("darn") == 2


@pytest.mark.parametrize("is_component", [False, True])
def test_a_flood_is_asked_about_side_by_side_keeps_its_order_and_delays_nobody(node, hook, is_component):
    use(node, asking(hook.url, at_once=32))
    ann, ben, eve = online(node), online(node), online(node)
    texts = ["hold 0", "quick"] + [f"hold {number}" for number in range(1, 30)]
    if is_component:
        sender, address = Client(node, "component", GATEWAY).handshake(SECRET), f"bot@{GATEWAY}"
    else:
        sender, address = ann, ann.jid
        ann.send(ENABLE)
        ann.next("enabled")
    stanzas = [chat(ben.bare, text).replace("<message", f"<message from='{address}'") for text in texts + ["deny"]]
    sender.send(*stanzas, *([] if is_component else [f"<r xmlns='{SM}'/>"]))
    until(lambda: len(hook.questions) == 5, "an eighth of at_once is open")
    eve.chat(ben.bare, "meanwhile")
    assert ben.body() == "meanwhile"
    assert len(hook.questions) == 6 and sender.poll(0) is None
    hook.gate.set()
    assert [ben.body() for _ in texts] == texts
    assert sender.message().find("{*}error/{*}policy-violation") is not None
    sender.close()


def test_the_wait_for_a_turn_is_no_outage(node, hook):
    use(node, asking(hook.url, timeout_ms=1000, at_once=1, name="narrow"))
    ann, ben, texts, answer = online(node), online(node), [str(number) for number in range(30)], hook.answer
    hook.answer = lambda question: time.sleep(0.05) or answer(question)
    assert send(ann, *(chat(ben.bare, text) for text in texts)) == []
    assert [ben.body() for _ in texts] == texts and count(node, "narrow", "outage") == 0


@pytest.mark.parametrize("outage", ["pass", "refuse"])
def test_nonsense_and_silence_give_the_configured_result(node, hook, outage):
    use(node, asking(hook.url, outage, timeout_ms=700))
    ann, ben, texts = online(node), online(node), [*NONSENSE, "hold 1", "hold 2", "hold 3", "hold 4"]
    began = time.monotonic()
    errors = send(ann, *(chat(ben.bare, text) for text in texts))
    assert time.monotonic() - began < TIMEOUT_S / 2
    assert errors == (["resource-constraint"] * len(texts) if outage == "refuse" else [])
    assert archive(ben) == ([] if outage == "refuse" else texts)
    # One sender cannot make the URL count as down.
    assert send(ben, chat(ann.bare, "deny")) == ["policy-violation"]


def test_several_senders_cannot_make_a_healthy_url_count_as_down(node, hook):
    use(node, asking(hook.url, "pass"))
    ann, ben, answer = online(node), online(node), hook.answer
    hook.answer = lambda question: (502, b"") if question["text"] == "crash" else answer(question)
    for client in (ann, ben, ann):
        assert send(client, chat(client.bare, "crash")) == []
    assert send(ben, chat(ann.bare, "deny")) == ["policy-violation"]


def test_a_url_that_hangs_is_not_asked_for_each_message(node, hook):
    use(node, asking(hook.url, "pass", timeout_ms=300))
    ann, ben, answer = online(node), online(node), hook.answer
    hook.answer = lambda question: answer(question | {"text": "hold"} if question["id"] == "probe" else question)
    for client in (ann, ben):
        assert send(client, *[chat(client.bare, "hold")] * 2) == []
    for _ in range(20):
        assert send(ann, message(ann.jid, "<body>hold</body>", "headline")) == []
    assert len(hook.questions) < 12
    until(lambda: send(ann, chat(ben.bare, "deny")), "the URL is asked again")
    assert send(ben, *[chat(ann.bare, "deny")] * 5) == ["policy-violation"] * 5


def test_a_url_that_is_down_concerns_only_its_rule_and_comes_back(node):
    address, ann, ben = free_address(), online(node), online(node)
    use(node, asking(f"http://{address}:8080/filter", to=[ben.bare], name="down"))
    assert send(ann, *[chat(ben.bare, "hi")] * 10) == ["resource-constraint"] * 10
    assert send(ben, chat(ann.bare, "hi")) == [] and ann.body() == "hi"
    until(lambda: count(node, "down", "outage") == 10)
    node.until_logged("returned no verdict")
    with Hook(address):
        until(lambda: send(ann, chat(ben.bare, "back")) == [], "the URL is asked again")
    assert archive(ben) == ["hi", "back"]


def test_a_repeated_message_is_recognized_however_it_is_rewritten(node, hook):
    use(node, asking(hook.url))
    ann, ben = online(node), online(node)
    room, again = room_of(node, ann, ben), online(node, ann.account)
    enter(again, room, 0)
    for client in (ann, again):
        send(client, message(room, "<body>random</body><origin-id xmlns='urn:xmpp:sid:0' id='1'/>", "groupchat"))
    assert hook.texts() == ["random"] * 2 and len(archive(ben, room)) == 1


def test_messages_of_another_server_are_filtered_where_they_come_in(tmp_path, hook):
    addresses = {domain: free_address() for domain in ("one.test", "two.test")}
    hosts = [
        f"{prefix}{domain}={address}:5269" for domain, address in addresses.items() for prefix in ("", "conference.")
    ]
    config = f"""[federation]
        enabled = true
        listen = ["{{address}}:5269"]
        listen_tls = []
        hosts = {json.dumps(hosts)}
        ca = "{tmp_path / "partners.pem"}"
        """
    one, two = (Node(tmp_path / domain, config, domain, address) for domain, address in addresses.items())
    (tmp_path / "partners.pem").write_text(one.ca.path.read_text() + two.ca.path.read_text())
    two.configure(asking(hook.url, **{"from": ["one.test", "*.one.test"]}))
    with one, two:
        ann, ben = online(one, domain="one.test"), online(two, domain="two.test")
        repeated = chat(ben.bare, "random", "<origin-id xmlns='urn:xmpp:sid:0' id='1'/>")
        ann.send(repeated, repeated, chat(ben.bare, "deny"), chat(ben.bare, "darn"))
        assert outcome(ann.message()) == "policy-violation"
        assert len(ben.body()) == 16 and ben.body() == "<&>" and len(archive(ben)) == 2
        room = room_of(one, ann, ben, room="room@conference.one.test")
        ann.send(*(message(room, f"<body>{text}</body>", "groupchat") for text in ("deny", "still here")))
        assert ben.body() == "still here"


@pytest.mark.parametrize("end", [None, signal.SIGKILL], ids=["move", "kill"])
def test_a_resumption_during_a_verdict_loses_and_doubles_nothing(cluster, hook, end):
    for each in cluster.nodes:
        use(each, asking(hook.url))
    home, away, other = cluster.nodes
    account, ben = register(Client(home).open()), online(away)
    ann = session(home, account, bind2())
    ann.send(ENABLE)
    stream, texts = ann.next("enabled").get("id"), ["darn 0", "1", "hold darn 2", "3", "hold 4", "5"]
    ann.chat(ben.bare, *texts)
    assert [ben.body(), ben.body()] == ["<&> 0", "1"]
    until(lambda: len(hook.questions) == len(texts))
    if end:
        home.end(end)
    again = Client(other).open().authenticate(account)
    again.send(resume(stream))
    answer = again.next("resumed", "failed")
    assert (name(answer), answer.get("h")) == ("failed" if end else "resumed", "2")
    if end:
        again.bind()
    hook.gate.set()
    assert send(again, *(chat(ben.bare, text) for text in texts[2:])) == []
    expected = [text.replace("darn", "<&>") for text in texts]
    assert [ben.body() for _ in texts[2:]] == expected[2:]
    assert archive(ben) == archive(again) == expected
