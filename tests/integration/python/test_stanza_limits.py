"""A stanza beyond the limits costs its sender only that stanza, and one within them costs no node its lease."""

import contextlib
import pathlib

import pytest

from harness.bosh import BoshClient
from harness.client import Client, session
from harness.released import ReleasedNode, needs_release
from harness.xmpp import ENABLE, PING, SM, bind2, chat, iq, name, outcome, plain, resume

pytestmark = pytest.mark.gate

PASTE = f"<body>{'x' * 300_000}</body>"
EXCESSES = {
    "bytes": PASTE,
    "depth": "<a>" * 64 + "</a>" * 64,
    "children": "<a/>" * 4_097,
    "attributes": "<a " + " ".join(f"a{number}=''" for number in range(65)) + "/>",
    "value": f"<img src='{'x' * 70_000}'/>",
    "namespace": f"<a xmlns='{'x' * 257}'/>",
}


def message(to, id, content, kind="chat"):
    return f"<message xmlns='jabber:client' to='{to}' type='{kind}' id='{id}'>{content}</message>"


def newcomer(node, transport="tls"):
    account = node.add_user()
    client = BoshClient([node]) if transport == "bosh" else Client(node, transport)
    client.open().send(plain(account, bind2()))
    client.success()
    return client


def expect_acknowledgement(client, count):
    handled = 0
    while handled < count:
        client.send(f"<r xmlns='{SM}'/>")
        handled = int(client.next("a").get("h"))
    assert handled == count


@pytest.mark.parametrize("transport", ["tls", "websocket", "bosh"])
def test_a_stanza_beyond_any_limit_is_bounced_and_counted_and_the_next_one_arrives(cluster, transport):
    node = cluster.nodes[0]
    ben = newcomer(node)
    ann = newcomer(node, transport)
    ann.send(ENABLE)
    ann.next("enabled")
    declaration = "<?xml version='1.0'?>" if transport == "websocket" else ""
    for limit, content in EXCESSES.items():
        ann.send(declaration + message(ben.jid, limit, content), message(ben.jid, "next", f"<body>{limit}</body>"))
        error = ann.message()
        assert (outcome(error), error.get("id"), error.get("from")) == ("policy-violation", limit, ben.jid)
        assert "at most" in error.findtext("{*}error/{*}text")
        assert ben.body() == limit
    expect_acknowledgement(ann, 2 * len(EXCESSES))


def test_a_stream_that_is_resumed_on_another_node_survives_the_resent_stanza(cluster):
    account = cluster.nodes[0].add_user()
    ann = session(cluster.nodes[0], account, bind2())
    ann.send(f"<enable xmlns='{SM}' resume='true'/>")
    stream = ann.next("enabled").get("id")
    paste = message(ann.jid, "paste", PASTE)
    ann.send(paste[:-100])
    ann.drop()
    ann = session(cluster.nodes[1], account, resume(stream), then=(paste,))
    assert outcome(ann.message()) == "policy-violation"
    expect_acknowledgement(ann, 1)


def test_no_request_is_left_without_a_response_and_no_error_gets_one(cluster):
    ann = newcomer(cluster.nodes[0])
    ben = newcomer(cluster.nodes[0])
    assert outcome(ann.ask("set", f"<vCard xmlns='vcard-temp'>{PASTE}</vCard>")) == "policy-violation"
    ann.send(f"<presence>{PASTE}</presence>")
    assert outcome(ann.next("presence")) == "policy-violation"
    ben.send(f"<presence to='{ann.jid}'/>")
    ann.next("presence")
    ann.send(iq("get", PING, ben.jid))
    ben.next("iq")
    ben.send(message(ann.jid, "error", PASTE, "error"), iq("result", PASTE, ann.jid))
    assert outcome(ann.next("iq")) == "policy-violation"
    ben.sync()


def test_a_websocket_message_beyond_the_hard_limit_ends_the_stream_at_its_header(cluster):
    ann = newcomer(cluster.nodes[0], "websocket")
    ann.socket.sendall(b"\x81\xff" + ((4 << 20) + 1).to_bytes(8, "big") + bytes(4))
    assert name(ann.stream_error()[0]) == "policy-violation"


def cpu_ticks(directory):
    """User and system time of a process or thread (proc(5))."""
    return sum(map(int, (directory / "stat").read_text().rpartition(")")[2].split()[11:13]))


def test_expensive_stanzas_keep_their_order_and_spare_the_thread_of_raft_and_leases(cluster):
    ann = newcomer(cluster.nodes[0])
    ben = newcomer(cluster.nodes[1])
    process = pathlib.Path(f"/proc/{cluster.nodes[1].process.pid}")

    def consensus_ticks():
        ticks = 0
        for thread in (process / "task").iterdir():
            # Blocking threads come and go.
            with contextlib.suppress(OSError):
                ticks += cpu_ticks(thread) if (thread / "comm").read_text() == "cluster\n" else 0
        return ticks

    process_before = cpu_ticks(process)
    consensus_before = consensus_ticks()
    content = "<a b='' c='' d='' e='' f='' g='' h='' i=''/>" * 4_000
    while (total := cpu_ticks(process) - process_before) < 100:
        ann.send(message(ben.jid, "large", content, "headline"), message(ben.jid, "small", "", "headline"))
        assert [ben.message().get("id") for _ in range(2)] == ["large", "small"]
    assert consensus_ticks() - consensus_before < total * 0.4


@needs_release
def test_a_quotation_that_is_resent_after_an_upgrade_is_stored_once(tmp_path):
    """Releases differ in how they write `>`, but not in the id that they derive from a message."""
    with ReleasedNode(tmp_path) as node:
        ann = node.add_user()
        ben = node.add_user()
        quotation = chat(ben.jid, "> quoted", "<origin-id xmlns='urn:xmpp:sid:0' id='1'/>")
        sender = session(node, ann, bind2(ENABLE), then=(quotation,))
        expect_acknowledgement(sender, 1)
        node.change_release(is_upgraded=True)
        node.until_ready()
        sender = session(node, ann, bind2(ENABLE), then=(quotation, chat(ben.jid, "next")))
        expect_acknowledgement(sender, 2)
        reader = Client(node).open().log_in(ben)
        reader.send("<presence/>")
        assert [reader.body(), reader.body()] == ["> quoted", "next"]
