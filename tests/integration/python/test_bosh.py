"""BOSH (XEP-0124, XEP-0206) on three nodes. Some tests run twice: all requests at one node, and each at another."""

import contextlib
import json
import signal

import pytest

from harness.bosh import BOSH, CREATION, BoshClient, Request
from harness.client import register, session
from harness.endpoint import DOMAIN
from harness.node import WEB_PORT, Cluster
from harness.wait import until
from harness.xmpp import ENABLE, PING, SM, bind2, chat, iq, names, outcome, plain, resume

pytestmark = pytest.mark.gate

PING_SERVER = iq("get", PING, DOMAIN)
CONFIG = f"""
listen.web = ["{{address}}:{WEB_PORT}"]
limits.connections_per_ip = 2
web.trusted_proxies = ["127.0.0.0/8"]
web.allowed_origins = ["https://page.example"]
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("bosh"), CONFIG) as started:
        yield started


@pytest.fixture(params=["one node", "three nodes"])
def nodes(request, cluster):
    return cluster.nodes[:1] if request.param == "one node" else cluster.nodes


@contextlib.contextmanager
def short_inactivity(node):
    """Sessions that begin on the node meanwhile may be without a request for only 2 s."""
    node.configure("web.bosh_inactivity_s = 2")
    node.run("reload")
    yield
    node.configure()
    node.run("reload")


def add_user(node):
    """Registers an account by BOSH (XEP-0077)."""
    client = BoshClient([node]).open()
    assert "register" in names(client.features)
    return register(client, "bosh")


def log_in(nodes, account, **options):
    """An available session."""
    client = BoshClient(nodes, **options).open().log_in(account, resource="web")
    exchange(client, "presence", "<presence/>")
    return client


def exchange(client, expected, payload):
    """Sends the payload, and returns the next element, which must have the name `expected`."""
    client.send(payload)
    return client.next(expected, skip=("r", "a", "presence"))


def deliver(sender, to, *texts):
    """Sends messages, and waits until the server has handled them."""
    sender.chat(to, *texts)
    sender.sync()


@pytest.fixture(scope="module")
def friend(cluster):
    """Another user, on TCP."""
    started = session(cluster.nodes[0], add_user(cluster.nodes[0]), bind2())
    yield started
    started.drop()


@pytest.mark.quick
def test_a_user_chats_and_is_listed_and_leaves_with_last_words(cluster, nodes, friend):
    account = add_user(nodes[0])
    client = log_in(nodes, account, path="/http-bind/")
    created = client.created.attrib
    assert [created[key] for key in ("wait", "hold", "requests", "ver", "from")] == ["45", "1", "2", "1.6", DOMAIN]
    assert created["{urn:xmpp:xbosh}restartlogic"] == "true"
    offered = " ".join(client.created[0].itertext())
    assert "SCRAM-SHA-256" in offered and "-PLUS" not in offered and "starttls" not in names(client.created[0])
    held = client.hold()
    deliver(friend, account.jid, "a &amp; &lt;b>")
    assert held.answer().findtext("{jabber:client}message/{jabber:client}body") == "a & <b>"
    listed = json.loads(cluster.nodes[1].run("session", "list", account.jid, "--json"))
    assert (listed["transport"], listed["tls"]) == ("bosh", True)
    held = client.hold()
    large = "x" * 200_000
    last = client.request(
        chat(friend.jid, large) + chat(friend.jid, large) + chat(friend.jid, "bye"), "type='terminate'"
    )
    assert held.condition() is None and last.answer().get("condition") is None
    assert [friend.body() for _ in range(3)] == [large, large, "bye"]
    assert client.request().condition() == "item-not-found"


@pytest.mark.quick
def test_requests_count_once_and_in_order_and_a_lost_answer_comes_again(nodes, friend):
    client = log_in(nodes, add_user(nodes[0]))
    first, second = client.wrap(chat(friend.jid, "1")), client.wrap(chat(friend.jid, "2"))
    held = client.post(second)
    assert len(client.post(first).answer()) == 0
    assert [friend.body(), friend.body()] == ["1", "2"]
    # A client or a proxy repeats a request that is held, after its own timeout.
    again = client.post(second)
    assert held.answer().get("type") == "error"
    deliver(friend, client.jid, "for you")
    assert names(again.answer()) == ["message"]
    once_more = client.post(second)
    once_more.answer()
    assert once_more.text == again.text
    exchange(client, "iq", chat(friend.jid, "3") + PING_SERVER)
    assert friend.body() == "3"
    client.rid += 2
    assert client.request().condition() == "item-not-found"


def test_a_page_that_is_loaded_again_misses_no_message(nodes, friend):
    client = log_in(nodes, add_user(nodes[0]))
    # Only on the owner does the end of the connection show that the session knows.
    client.nodes, others = iter(nodes[:1] * 2), client.nodes
    client.hold().abort()
    deliver(friend, client.jid, "meanwhile")
    client.nodes = others
    assert client.body() == "meanwhile"
    if len(nodes) > 1:
        task = 'althing_tasks_run_total{kind="AbandonBoshRequest",outcome="done"}'
        client.nodes = iter(nodes[1:2] * 2)
        client.hold().abort()
        until(lambda: sum(nodes[0].samples(task)) == 1)
        deliver(friend, client.jid, "elsewhere")
        client.nodes = others
        assert client.body() == "elsewhere"


def test_what_was_never_confirmed_is_not_delivered(cluster, friend):
    account = add_user(cluster.nodes[0])
    with short_inactivity(cluster.nodes[2]):
        client = log_in(cluster.nodes[::-1], account)
    held = client.hold()
    deliver(friend, account.jid, "lost on its way")
    assert names(held.answer()) == ["message"]
    friend.send(chat(account.jid, "never fetched") + iq("get", PING, client.jid))
    assert outcome(friend.next("iq")) == "recipient-unavailable"
    assert client.request().condition() == "item-not-found"
    client = log_in(cluster.nodes, account)
    assert [client.body(), client.body()] == ["lost on its way", "never fetched"]
    # This request confirms them.
    assert client.request(attributes="type='terminate'").condition() is None
    deliver(friend, account.jid, "new")
    assert log_in(cluster.nodes, account).body() == "new"


def test_a_stream_is_resumed_after_its_session_was_inactive(cluster, friend):
    owner, failed = cluster.nodes[2], "althing_bosh_sessions_failed_total"
    account = add_user(owner)
    with short_inactivity(cluster.nodes[2]):
        client = log_in(cluster.nodes[::-1], account)
    before, stream = sum(owner.samples(failed)), exchange(client, "enabled", ENABLE).get("id")
    deliver(friend, client.jid, "meanwhile")
    until(lambda: sum(owner.samples(failed)) > before)
    client = BoshClient(cluster.nodes).open().authenticate(account)
    exchange(client, "resumed", resume(stream))
    assert client.body() == "meanwhile"


def test_a_backlog_arrives_whole_and_in_order(cluster, friend):
    nodes = cluster.nodes
    account = add_user(nodes[0])
    texts = [f"{number} {'é' * 20_000}" for number in range(10)]
    deliver(friend, account.jid, *texts)
    client = log_in(nodes, account)
    assert [client.body() for _ in texts] == texts


def test_the_first_request_may_log_in_by_sasl2(nodes):
    account = add_user(nodes[-1])
    client = BoshClient(nodes, payload=plain(account, bind2(ENABLE)))
    assert "bound" in names(client.next("success", skip=("features",)))
    client.next("features")
    client.sync()
    until(lambda: exchange(client, "a", f"<r xmlns='{SM}'/>").get("h") == "1")


@pytest.mark.quick
def test_errors_say_what_is_wrong(cluster):
    nodes = cluster.nodes

    def ask(body):
        return Request(nodes[-1], body).condition()

    assert BoshClient(nodes, CREATION.replace(DOMAIN, "other.example")).created.get("condition") == "host-unknown"
    for bad in ("", "<html/>", "<body rid='1'/>", f"<body xmlns='{BOSH}'/>", f"<body xmlns='{BOSH}' rid='1'><a>"):
        assert ask(bad.replace("rid='1'>", "rid='1' ver='1.6'>")) == "bad-request"
    sid = BoshClient(nodes).sid
    for unknown in ("", "é" * 24, "0" * 48, sid[:16] + "0" * 32):
        assert ask(f"<body xmlns='{BOSH}' rid='1' sid='{unknown}'/>") == "item-not-found"
    assert BoshClient(nodes).request("<a>" + "x" * 11_000 + "</a>").condition() == "policy-violation"
    assert BoshClient(nodes, f"to='{DOMAIN}'").request("<a></b>").condition(400) == "bad-request"
    account = add_user(nodes[0])
    client = log_in(nodes, account)
    held = client.hold()
    client = log_in(nodes, account)
    assert held.condition() == "remote-stream-error" and "<conflict " in held.text
    held = client.hold()
    assert client.request(" " * 600_000).condition() == held.condition() == "policy-violation"


def test_only_a_named_origin_may_send_credentials(own_node):
    own_node.configure('web.allowed_origins = ["*", "https://page.example"]')
    own_node.run("reload")
    for host, allowed in (("page.example", "true"), (f"{DOMAIN}:8080", "true"), ("other.example", None)):
        headers = {"Origin": f"https://{host}", "Access-Control-Request-Headers": "authorization,content-type"}
        preflight = Request(own_node, "", headers, "OPTIONS").response().headers
        assert preflight["access-control-allow-headers"] == "authorization,content-type"
        post = Request(own_node, f"<body xmlns='{BOSH}' rid='1' {CREATION}/>", headers).response().headers
        for response in (preflight, post):
            assert response["access-control-allow-origin"] == (headers["Origin"] if allowed else "*")
            assert response["access-control-allow-credentials"] == allowed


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
    assert "mechanisms" not in names(BoshClient([node], port=WEB_PORT).open().features)
    node.until_logged("cannot log in over bosh without TLS")

    proxy = {"port": WEB_PORT, "headers": {"X-Forwarded-For": "192.0.2.7", "X-Forwarded-Proto": "https"}}
    account = add_user(node)
    client = log_in(cluster.nodes, account, **proxy)
    for other in cluster.nodes:
        without_tls = f"<body xmlns='{BOSH}' rid='{client.rid + 1}' sid='{client.sid}'/>"
        assert Request(other, without_tls, port=WEB_PORT).condition() == "policy-violation"
    assert "192.0.2.7" in node.run("session", "list", account.jid)
    BoshClient([node], **proxy)
    assert Request(node, creation, **proxy).answer(503).get("type") == "error"
    held = client.hold()
    node.run("ban", "add", "192.0.2.7")
    assert held.condition() == "remote-stream-error"
    assert client.request().response().status == 403


def test_a_stream_is_resumed_after_its_node_has_stopped_and_ends_if_it_is_killed(cluster, friend):
    """The last test, because it ends nodes."""
    first, owner, _ = cluster.nodes
    account = add_user(first)
    client = log_in([owner] + [first] * 99, account)
    stream = exchange(client, "enabled", ENABLE).get("id")
    held = client.hold()
    owner.end(signal.SIGTERM)
    assert held.condition() == "system-shutdown"
    assert client.request().condition() == "item-not-found"
    deliver(friend, client.jid, "meanwhile")
    owner.start()
    client = BoshClient([owner] + [first] * 99).open().authenticate(account)
    exchange(client, "resumed", resume(stream))
    assert client.body() == "meanwhile"
    held = log_in([owner] + [first] * 99, add_user(first)).hold()
    owner.end()
    assert held.condition() == "remote-connection-failed"
