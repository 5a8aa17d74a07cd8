"""Accounts that cause much work are slowed down without a rate limit, and lose nothing."""

import contextlib
import threading
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

from harness import xmpp
from harness.client import Client, session
from harness.node import SECRET, Node
from harness.wait import until

pytestmark = pytest.mark.gate

PAUSES = "althing_account_pauses_total"
ITEM = "<publish node='n'><item id='one'><text xmlns='urn:example:flood'/></item></publish>"


@pytest.fixture
def small_node(tmp_path):
    with Node(tmp_path, "[runtime]\nworkers = 1") as node:
        yield node


def log_in(node, account):
    return Client(node).open().log_in(account)


def attach_gateway(node):
    return Client(node, "component", f"gateway.{node.domain}").handshake(SECRET)


@contextlib.contextmanager
def repeating(jobs, interval_s=0):
    """Repeats each job in a thread of its own."""
    done = threading.Event()

    def repeat(work):
        while not done.wait(interval_s):
            work()

    with ThreadPoolExecutor(len(jobs)) as pool:
        results = pool.map(repeat, jobs)
        try:
            yield
        finally:
            done.set()
            list(results)


@contextlib.contextmanager
def quiet_user(node):
    """Another account pings the server twice a second, and is not slowed down."""
    account = node.add_user("quiet")
    with repeating([log_in(node, account).sync], interval_s=0.5):
        yield
    assert not any(row["slowed"] for row in top(node) if row["account"] == account.jid)


def top(node):
    return node.rows("stats", "--top")[0]["accounts"]


def ask_all(client, kind, payload, count):
    """Sends requests in one write, and expects their results in order."""
    ids = [str(number) for number in range(count)]
    client.send(*(xmpp.iq(kind, payload, id=id) for id in ids))
    answers = [client.next("iq", skip=("message", "presence")) for _ in ids]
    assert [(answer.get("id"), answer.get("type")) for answer in answers] == [(id, "result") for id in ids]


def repeat_until_slowed(node, prepare, count=2):
    """Each of `count` accounts repeats the work that `prepare` returns for it. Two of them make the node busy."""
    accounts = [node.add_user() for _ in range(count)]
    jobs = [prepare(account) for account in accounts]
    with quiet_user(node), repeating(jobs):
        until(lambda: node.metric(PAUSES), "an account pauses")
        until(lambda: any(row["slowed"] and row["work_ms_per_second"] for row in top(node)[:count]), "it is listed")
        assert {row["account"] for row in top(node)[:count]} == {account.jid for account in accounts}


def query_missing_room(node, client, count):
    """Each query counts as 4 ms of the 500 ms allowance, and is cheap to answer."""
    client.send(xmpp.iq("set", "<query xmlns='urn:xmpp:mam:2'/>", f"room@conference.{node.domain}") * count)
    for _ in range(count):
        client.next("iq")


@pytest.mark.parametrize(
    "payload",
    ["<query xmlns='urn:xmpp:mam:2'/>", f"<pubsub xmlns='http://jabber.org/protocol/pubsub'>{ITEM}</pubsub>"],
    ids=["archive", "publication"],
)
def test_requests_are_slowed_and_answered(small_node, payload):
    def prepare(account):
        client = log_in(small_node, account)
        query_missing_room(small_node, client, 110)
        assert not small_node.metric(PAUSES)
        return partial(ask_all, client, "set", payload, 60)

    repeat_until_slowed(small_node, prepare)


def test_large_messages_are_slowed_and_arrive(small_node):
    text = "x" * 250_000

    def write(client):
        client.send(f"<message to='{client.jid}' type='headline'><body>{text}</body></message>")
        assert client.body() == text

    def prepare(account):
        client = log_in(small_node, account)
        query_missing_room(small_node, client, 110)
        return partial(write, client)

    repeat_until_slowed(small_node, prepare)


def test_a_heavy_account_does_not_pause_on_an_idle_node(tmp_path):
    with Node(tmp_path, "runtime.workers = 4") as node, quiet_user(node):
        query_missing_room(node, log_in(node, node.add_user()), 250)
        assert not node.metric(PAUSES)


@pytest.mark.slow
def test_logins_are_slowed_and_succeed(small_node):
    def log_in_often(account):
        for _ in range(20):
            log_in(small_node, account).close()

    repeat_until_slowed(small_node, lambda account: partial(log_in_often, account), count=1)


def test_texts_to_rooms_are_slowed_and_arrive(small_node):
    rooms = iter([f"room{number}@conference.{small_node.domain}" for number in range(100)])
    texts = [str(number) for number in range(80)]

    def write(client):
        room = next(rooms)
        client.send(f"<presence to='{room}/me'><x xmlns='http://jabber.org/protocol/muc'/></presence>")
        client.wait_for("{*}subject")
        client.send(*(f"<message to='{room}' type='groupchat'><body>{text}</body></message>" for text in texts))
        assert [client.body() for _ in texts] == texts

    repeat_until_slowed(small_node, lambda account: partial(write, log_in(small_node, account)))


def test_a_burst_of_presence_is_counted_and_disconnects_no_receiver(small_node):
    account = small_node.add_user()
    sender, receiver = log_in(small_node, account), log_in(small_node, account)
    receiver.send("<presence/>")
    receiver.sync()
    sender.send("<presence/>" * 3000, "<presence><status>last</status></presence>")
    for client in (receiver, sender):
        client.wait_for("{*}status")
    assert top(small_node)[0]["work_ms_per_second"] > 1


def test_a_receiver_that_falls_behind_gets_the_last_presence_of_each_sender(tmp_path):
    with Node(tmp_path, "[runtime]\nworkers = 1\n[limits]\nmailbox_stanzas = 16") as node:
        account = node.add_user()
        receiver, *senders = clients = [log_in(node, account) for _ in range(5)]
        for client in clients:
            client.send("<presence/>")
            client.sync()
        for sender in senders:
            sender.send(*(f"<presence id='{number}'><status>{'x' * 900}</status></presence>" for number in range(100)))
        last = {sender.jid: -1 for sender in senders}
        while min(last.values()) < 99:
            presence = receiver.wait_for("{*}status")
            assert int(presence.get("id")) > last[presence.get("from")]
            last[presence.get("from")] = int(presence.get("id"))
        assert not node.metric("althing_mailbox_full_total")


def test_a_burst_after_the_login_does_not_pause(small_node):
    with quiet_user(small_node):
        ask_all(log_in(small_node, small_node.add_user()), "get", "<prefs xmlns='urn:xmpp:mam:2'/>", 1000)
    assert not small_node.metric(PAUSES)


@pytest.mark.slow
def test_many_sessions_of_an_account_do_not_fill_the_queue_of_a_module(own_node):
    account = own_node.add_user()
    clients = [log_in(own_node, account) for _ in range(80)]
    for client in clients:
        client.send(xmpp.iq("set", f"<pubsub xmlns='http://jabber.org/protocol/pubsub'>{ITEM}</pubsub>") * 64)
    assert {xmpp.outcome(client.next("iq")) for client in clients for _ in range(64)} == {"result"}


def test_a_message_that_waits_for_the_record_of_its_stream_takes_a_turn(own_node):
    account = own_node.add_user()
    client = log_in(own_node, account)
    client.send(xmpp.ENABLE, xmpp.chat(account.jid, "first"))
    until(lambda: own_node.metric("althing_message_wait_seconds_count"), "the turn is measured")


@pytest.mark.parametrize("start", ["", xmpp.ENABLE], ids=["plain", "resumable"])
def test_each_chat_of_a_burst_passes_the_router_once(tmp_path, start):
    with Node(tmp_path, "[log]\nfilter = 'info,althing_engine::routing::router=debug'") as node:
        sender, receiver = (log_in(node, node.add_user(name)) for name in ("alice", "bob"))
        texts = [str(number) for number in range(200)]
        sender.send(start, *(xmpp.chat(receiver.jid, text) for text in texts))
        assert [receiver.body() for _ in texts] == texts

        def passes():
            return sum("routing::router" in line and receiver.jid in line for line in node.log.splitlines())

        until(lambda: passes() >= len(texts), "the log is written")
        assert passes() == len(texts)
        until(lambda: any(node.samples("althing_admission_wait_seconds_count")), "a wait is measured")


@pytest.mark.parametrize("end", ["", xmpp.STREAM_END], ids=["open", "closed"])
@pytest.mark.parametrize("limit", ["stanzas_per_second = 10", "bytes_per_second = 1000"])
def test_stanzas_that_arrive_with_the_bind_are_charged(tmp_path, limit, end):
    with Node(tmp_path, f"[limits]\naccount_burst_s = 1\naccount_{limit}") as node:
        receiver, texts = log_in(node, node.add_user("bob")), [str(number) for number in range(15)]
        chats = [xmpp.chat(receiver.jid, text) for text in texts]
        with session(node, node.add_user("alice"), xmpp.bind2(), then=(*chats, end)).socket:
            assert [receiver.body() for _ in texts] == texts
        node.until_metric(PAUSES)


def test_the_contacts_of_a_gateway_do_not_disconnect_their_user(tmp_path):
    with Node(tmp_path, "[runtime]\nworkers = 1\n[limits]\nmailbox_stanzas = 16") as node:
        account = node.add_user()
        client, gateway = log_in(node, account), attach_gateway(node)
        client.send("<presence/>")
        client.sync()
        contacts = [f"{number}@{gateway.domain}/r" for number in range(500)]
        gateway.send(*(f"<presence from='{it}' to='{account.jid}'><show>away</show></presence>" for it in contacts))
        assert [client.wait_for("{*}show").get("from") for _ in contacts] == contacts


def test_a_receiver_runs_during_a_burst_of_a_gateway(tmp_path):
    with Node(tmp_path, "[runtime]\nworkers = 1\n[limits]\nmailbox_stanzas = 256") as node:
        client, gateway = log_in(node, node.add_user()), attach_gateway(node)
        ids = [str(number) for number in range(600)]
        gateway.send(*(f"<message type='headline' to='{client.jid}' id='{id}'/>" for id in ids))
        assert [client.message().get("id") for _ in ids] == ids
