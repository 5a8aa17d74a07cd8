"""The rate limit of accounts, and `althing stats --top`."""

import re
import signal
import time

import pytest

from harness import xmpp
from harness.bosh import BoshClient
from harness.client import Client, session
from harness.node import Node
from harness.wait import until

pytestmark = pytest.mark.gate

LIMITS = "[limits]\naccount_burst_s = 1\n"
PAUSES = "althing_account_pauses_total"


class WebSocketClient(Client):
    """Gives each stanza its namespace (RFC 7395 §3.3.3)."""

    def __init__(self, node):
        super().__init__(node, "websocket")

    def send(self, *elements):
        super().send(*(re.sub("^<(iq|message)", r"<\1 xmlns='jabber:client'", element) for element in elements))


CLIENTS = {"tls": Client, "websocket": WebSocketClient, "bosh": lambda node: BoshClient([node])}


def log_in(node, account):
    return Client(node).open().log_in(account, resource="only")


def top(node, account):
    (report,) = node.rows("stats", "--top")
    return next((row for row in report["accounts"] if row["account"] == account.jid), None)


def send_too_much(node, client, receiver):
    """Sends a message that takes an hour at one byte per second, and waits for the pause."""
    before = node.metric(PAUSES)
    client.chat(f"{receiver.jid}/only", "x" * 3600)
    until(lambda: node.metric(PAUSES) > before, "the connection pauses")


@pytest.mark.quick
def test_the_sessions_of_an_account_share_a_rate_and_lose_nothing(tmp_path):
    with Node(tmp_path, LIMITS + "account_stanzas_per_second = 20") as node:
        alice, bob = node.add_user("alice"), node.add_user("bob")
        receiver = log_in(node, bob)
        senders = {name: Client(node).open().log_in(alice, resource=name) for name in "abc"}
        texts = {name: [f"{name}{number}" for number in range(25)] for name in senders}
        start = time.monotonic()
        for name, sender in senders.items():
            sender.chat(f"{bob.jid}/only", *texts[name])
        received = [receiver.body() for _ in range(75)]
        assert time.monotonic() - start >= (75 - 20) / 20
        assert sorted(received, key=lambda text: text[0]) == sum(texts.values(), [])


def test_a_slowed_account_is_named_stays_connected_and_is_freed_by_a_reload(own_node):
    node = own_node
    alice, bob = node.add_user("alice"), node.add_user("bob")
    receiver, sender = log_in(node, bob), session(node, alice, xmpp.bind2(xmpp.ENABLE))
    row = until(lambda: receiver.sync() or top(node, bob), "an account is named without a limit")
    assert row["stanzas_per_second"] and row["bytes_per_second"] and not row["slowed"]

    node.configure(LIMITS + "account_bytes_per_second = 1")
    node.run("reload")
    send_too_much(node, sender, bob)
    assert top(node, alice)["slowed"]
    assert alice.jid in node.run("stats", "--top")

    node.configure(LIMITS + "account_bytes_per_second = 1\nack_timeout_s = 3")
    node.run("reload")
    node.run("announce", "--user", alice.jid, "to be acknowledged")
    sender.next("r", skip=("message", "presence"))
    assert sender.poll(4) is None, "the stream has ended for a late acknowledgement"

    node.configure()
    node.run("reload")
    assert receiver.body() == "x" * 3600


def test_a_pause_delays_neither_a_resumption_nor_the_stop(tmp_path):
    with Node(tmp_path, LIMITS + "account_bytes_per_second = 1") as node:
        alice = node.add_user("alice")
        first = Client(node).open(xmpp.plain(alice, xmpp.bind2(xmpp.ENABLE)))
        stream_id = first.success().find(f".//{{{xmpp.SM}}}enabled").get("id")
        send_too_much(node, first, alice)
        second = Client(node).open(xmpp.plain(alice, xmpp.resume(stream_id)))
        assert second.success().find(f"{{{xmpp.SM}}}resumed").get("h") == "0"
        send_too_much(node, second, alice)
        node.end(signal.SIGTERM)
        assert "system-shutdown" in xmpp.names(second.stream_error())


@pytest.mark.parametrize("transport", CLIENTS)
def test_each_transport_pauses_and_passes_a_stanza_above_the_burst(tmp_path, transport):
    with Node(tmp_path, LIMITS + "account_bytes_per_second = 20000") as node:
        receiver = log_in(node, node.add_user("bob"))
        sender = CLIENTS[transport](node).open().log_in(node.add_user("alice"))
        texts = ["x" * 50_000, *"abc"]
        start = time.monotonic()
        # BOSH answers the request when the ping has its result.
        sender.send(*(xmpp.chat(receiver.jid, text) for text in texts), xmpp.iq("get", xmpp.PING, node.domain))
        assert [receiver.body() for _ in texts] == texts
        assert xmpp.outcome(sender.next("iq")) == "result"
        assert time.monotonic() - start >= (50_000 - 20_000) / 20_000
        node.until_metric(PAUSES)


@pytest.mark.parametrize("transport", CLIENTS)
def test_the_end_of_a_stream_in_a_pause_loses_nothing(tmp_path, transport):
    with Node(tmp_path, LIMITS + "account_stanzas_per_second = 10") as node:
        receiver = log_in(node, node.add_user("bob"))
        sender = CLIENTS[transport](node).open().log_in(node.add_user("alice"))
        texts = [str(number) for number in range(20)]
        chats = [xmpp.chat(receiver.jid, text) for text in texts]
        if transport == "bosh":
            sender.request("".join(chats), "type='terminate'").condition()
        else:
            close = "<close xmlns='urn:ietf:params:xml:ns:xmpp-framing'/>"
            sender.send(*chats, close if transport == "websocket" else xmpp.STREAM_END)
        assert [receiver.body() for _ in texts] == texts
        node.until_metric(PAUSES)


def test_requests_for_acknowledgements_do_not_count_as_stanzas(tmp_path):
    with Node(tmp_path, LIMITS + "account_stanzas_per_second = 1") as node:
        client = session(node, node.add_user(), xmpp.bind2(xmpp.ENABLE))
        client.send(f"<r xmlns='{xmpp.SM}'/>" * 50)
        client.next("a")
        client.sync()
        assert not node.metric(PAUSES)
