"""BOSH (XEP-0124, XEP-0206) on three nodes. Some tests run twice: all requests at one node, and each at another."""

import json
import signal
import subprocess
import time
import urllib.request

import pytest

from harness import client as sasl2_client
from harness.bosh import BOSH, CREATION, Client, Request
from harness.client import ENABLE, SM, bind, name, names, plain
from harness.node import DOMAIN, Cluster, binary
from harness.slix import STEP_S, fresh

WEB = 5282
PING = f"<iq type='get' id='ping' to='{DOMAIN}'><ping xmlns='urn:xmpp:ping'/></iq>"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    """Sessions of the last node may be without a request for only 2 s."""
    started = Cluster(tmp_path_factory.mktemp("bosh"))
    for node in started.nodes:
        path = node.directory / "althing.toml"
        text = path.read_text().replace("[listen]", f'[listen]\nweb = ["{node.address}:{WEB}"]')
        text += "\n[auth]\nscram_iterations = 4096\n[limits]\nconnections_per_ip = 2\n"
        text += '[web]\ntrusted_proxies = ["127.0.0.0/8"]\nallowed_origins = ["https://page.example"]\n'
        path.write_text(text + ("bosh_inactivity_s = 2\n" if node is started.nodes[2] else ""))
    started.start()
    yield started
    started.end()


@pytest.fixture(params=["one node", "three nodes"])
def nodes(request, cluster):
    return cluster.nodes[:1] if request.param == "one node" else cluster.nodes


def althing(node, *words):
    command = [binary(), *words, "--config", str(node.directory / "althing.toml")]
    return subprocess.run(command, text=True, check=True, capture_output=True, timeout=STEP_S).stdout


def add_user(node):
    """Registers an account by BOSH (XEP-0077)."""
    account, client = fresh("bosh"), Client([node])
    assert "register" in names(client.next("features"))
    fields = f"<username>{account[0].partition('@')[0]}</username><password>{account[1]}</password>"
    request = f"<iq type='set' id='r'><query xmlns='jabber:iq:register'>{fields}</query></iq>"
    assert client.next("iq", request).get("type") == "result"
    return account


def until(condition):
    deadline = time.monotonic() + STEP_S
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.02)


def metric(node, sample):
    with urllib.request.urlopen(f"http://{node.address}:{node.http}/metrics", timeout=STEP_S) as page:
        return sum(float(line.split()[-1]) for line in page.read().decode().splitlines() if line.startswith(sample))


def chat(to, text):
    return f"<message to='{to}' type='chat'><body>{text}</body></message>"


class Friend(sasl2_client.Client):
    """Another user, on TCP."""

    def __init__(self, node):
        super().__init__(node)
        self.open(plain(add_user(node), bind()))
        self.success()

    def tell(self, to, text):
        self.send(chat(to, text) + PING)
        self.next("iq")


@pytest.fixture(scope="module")
def friend(cluster):
    started = Friend(cluster.nodes[0])
    yield started
    started.drop()


def test_a_user_chats_and_is_listed_and_leaves_with_last_words(cluster, nodes, friend):
    account = add_user(nodes[0])
    client = Client(nodes, path="/http-bind/").log_in(account)
    created = client.created.attrib
    assert [created[key] for key in ("wait", "hold", "requests", "ver", "from")] == ["45", "1", "2", "1.6", DOMAIN]
    assert created["{urn:xmpp:xbosh}restartlogic"] == "true"
    offered = " ".join(client.created[0].itertext())
    assert "SCRAM-SHA-256" in offered and "-PLUS" not in offered and "starttls" not in names(client.created[0])
    held = client.hold()
    friend.tell(account[0], "a &amp; &lt;b>")
    assert held.answer().findtext("{jabber:client}message/{jabber:client}body") == "a & <b>"
    listed = json.loads(althing(cluster.nodes[1], "session", "list", account[0], "--json"))
    assert (listed["transport"], listed["tls"]) == ("bosh", True)
    held = client.hold()
    large = "x" * 200_000
    last = client.send(chat(friend.jid, large) + chat(friend.jid, large) + chat(friend.jid, "bye"), "type='terminate'")
    assert held.condition() is None and last.answer().get("condition") is None
    assert [friend.body() for _ in range(3)] == [large, large, "bye"]
    assert client.send().condition() == "item-not-found"


def test_requests_count_once_and_in_order_and_a_lost_answer_comes_again(nodes, friend):
    client = Client(nodes).log_in(add_user(nodes[0]))
    first, second = client.body(chat(friend.jid, "1")), client.body(chat(friend.jid, "2"))
    held = client.post(second)
    assert len(client.post(first).answer()) == 0
    assert [friend.body(), friend.body()] == ["1", "2"]
    # A client or a proxy loses its patience with a request that is held.
    again = client.post(second)
    assert held.answer().get("type") == "error"
    friend.tell(client.jid, "for you")
    assert names(again.answer()) == ["message"]
    once_more = client.post(second)
    once_more.answer()
    assert once_more.text == again.text
    client.next("iq", chat(friend.jid, "3") + PING)
    assert friend.body() == "3"
    client.rid += 2
    assert client.send().condition() == "item-not-found"


def test_a_page_that_is_loaded_again_misses_no_message(nodes, friend):
    client = Client(nodes).log_in(add_user(nodes[0]))
    # Only on the owner does the end of the connection show that the session knows.
    client.nodes, others = iter(nodes[:1] * 2), client.nodes
    client.hold().abort()
    friend.tell(client.jid, "meanwhile")
    client.nodes = others
    assert client.text() == "meanwhile"
    if len(nodes) > 1:
        task = 'althing_tasks_run_total{kind="AbandonBoshRequest",outcome="done"}'
        client.nodes = iter(nodes[1:2] * 2)
        client.hold().abort()
        until(lambda: metric(nodes[0], task) == 1)
        friend.tell(client.jid, "elsewhere")
        client.nodes = others
        assert client.text() == "elsewhere"


def test_what_was_never_confirmed_is_not_delivered(cluster, friend):
    account = add_user(cluster.nodes[0])
    client = Client(cluster.nodes[::-1]).log_in(account)
    held = client.hold()
    friend.tell(account[0], "lost on its way")
    assert names(held.answer()) == ["message"]
    friend.send(chat(account[0], "never fetched") + PING.replace(DOMAIN, client.jid))
    assert name(friend.next("iq").find("{jabber:client}error")[0]) == "recipient-unavailable"
    assert client.send().condition() == "item-not-found"
    client = Client(cluster.nodes).log_in(account)
    assert [client.text(), client.text()] == ["lost on its way", "never fetched"]
    # This request confirms them.
    assert client.send(attributes="type='terminate'").condition() is None
    friend.tell(account[0], "new")
    assert Client(cluster.nodes).log_in(account).text() == "new"


def test_a_stream_is_resumed_after_its_session_was_inactive(cluster, friend):
    owner, failed = cluster.nodes[2], "althing_bosh_sessions_failed_total"
    account = add_user(owner)
    client = Client(cluster.nodes[::-1]).log_in(account)
    before, stream = metric(owner, failed), client.next("enabled", ENABLE).get("id")
    friend.tell(client.jid, "meanwhile")
    until(lambda: metric(owner, failed) > before)
    client = Client(cluster.nodes).authenticate(account)
    client.next("resumed", f"<resume xmlns='{SM}' previd='{stream}' h='0'/>")
    assert client.text() == "meanwhile"


def test_a_backlog_arrives_whole_and_in_order(cluster, friend):
    nodes = cluster.nodes
    account = add_user(nodes[0])
    texts = [f"{number} {'é' * 20_000}" for number in range(10)]
    friend.send(*(chat(account[0], text) for text in texts), PING)
    friend.next("iq")
    client = Client(nodes).log_in(account)
    assert [client.text() for _ in texts] == texts


def test_the_first_request_may_log_in_by_sasl2(nodes):
    account = add_user(nodes[-1])
    client = Client(nodes, payload=plain(account, bind(ENABLE)))
    assert "bound" in names(client.next("success", skip=("features",)))
    assert client.next("iq", PING, skip=("features",)).get("type") == "result"
    until(lambda: client.next("a", f"<r xmlns='{SM}'/>").get("h") == "1")


def test_errors_say_what_is_wrong(cluster):
    nodes = cluster.nodes

    def ask(body):
        return Request(nodes[-1], body).condition()

    assert Client(nodes, CREATION.replace(DOMAIN, "other.example")).created.get("condition") == "host-unknown"
    for bad in ("", "<html/>", "<body rid='1'/>", f"<body xmlns='{BOSH}'/>", f"<body xmlns='{BOSH}' rid='1'><a>"):
        assert ask(bad.replace("rid='1'>", "rid='1' ver='1.6'>")) == "bad-request"
    sid = Client(nodes).sid
    for unknown in ("", "é" * 24, "0" * 48, sid[:16] + "0" * 32):
        assert ask(f"<body xmlns='{BOSH}' rid='1' sid='{unknown}'/>") == "item-not-found"
    assert Client(nodes).send("<a>" + "x" * 11_000 + "</a>").condition() == "policy-violation"
    assert Client(nodes, f"to='{DOMAIN}'").send("<a></b>").condition(400) == "bad-request"
    account = add_user(nodes[0])
    client = Client(nodes).log_in(account)
    held = client.hold()
    client = Client(nodes).log_in(account)
    assert held.condition() == "remote-stream-error" and "<conflict " in held.text
    held = client.hold()
    assert client.send(" " * 600_000).condition() == held.condition() == "policy-violation"


def test_origins_proxies_tls_bans_and_limits(cluster):
    node, creation = cluster.nodes[0], f"<body xmlns='{BOSH}' rid='1' {CREATION}/>"
    for suffix in ("", ".json"):
        request = Request(node, "", method="GET", path=f"/.well-known/host-meta{suffix}")
        request.response()
        assert "alt-connections:xbosh" in request.text and f"https://{DOMAIN}:5281/http-bind" in request.text
    for method, body in (("OPTIONS", ""), ("POST", creation.replace("text/xml", "text/html"))):
        response = Request(node, body, {"Origin": "https://page.example"}, method).response()
        assert (response.status, response.headers["access-control-allow-origin"]) == (200, "https://page.example")
        assert "html" not in response.headers["content-type"]
        response = Request(node, body, {"Origin": "https://other.example"}, method).response()
        assert (response.status, response.headers["access-control-allow-origin"]) == (403, None)
    assert "mechanisms" not in names(Client([node], port=WEB).next("features"))
    assert "bosh without tls offers no login" in node.log

    proxy = {"port": WEB, "headers": {"X-Forwarded-For": "192.0.2.7", "X-Forwarded-Proto": "https"}}
    account = add_user(node)
    client = Client(cluster.nodes, **proxy).log_in(account)
    for other in cluster.nodes:
        without_tls = f"<body xmlns='{BOSH}' rid='{client.rid + 1}' sid='{client.sid}'/>"
        assert Request(other, without_tls, port=WEB).condition() == "policy-violation"
    assert "192.0.2.7" in althing(node, "session", "list", account[0])
    Client([node], **proxy)
    assert Request(node, creation, **proxy).answer(503).get("type") == "error"
    held = client.hold()
    althing(node, "ban", "add", "192.0.2.7")
    assert held.condition() == "remote-stream-error"
    assert client.send().response().status == 403


def test_a_stream_is_resumed_after_its_node_has_stopped_and_ends_if_it_is_killed(cluster, friend):
    """The last test, because it ends nodes."""
    first, owner, _ = cluster.nodes
    account = add_user(first)
    client = Client([owner] + [first] * 99).log_in(account)
    stream = client.next("enabled", ENABLE).get("id")
    held = client.hold()
    owner.end(signal.SIGTERM)
    assert held.condition() == "system-shutdown"
    assert client.send().condition() == "item-not-found"
    friend.tell(client.jid, "meanwhile")
    owner.start()
    client = Client([owner] + [first] * 99).authenticate(account)
    client.next("resumed", f"<resume xmlns='{SM}' previd='{stream}' h='0'/>")
    assert client.text() == "meanwhile"
    held = Client([owner] + [first] * 99).log_in(add_user(first)).hold()
    owner.end()
    assert held.condition() == "remote-connection-failed"
