"""slixmpp's own stream management (XEP-0198): a connection is cut, the stream resumed; nothing lost, nothing twice."""

import asyncio
import signal
from xml.etree.ElementTree import Element

import pytest

from harness.endpoint import Account
from harness.slix import SlixClient, befriend, once
from harness.wait import TIMEOUT_S

MESSAGES = 100
ROUNDS = 5


async def cut(client):
    """Closes the connection without ending the stream."""
    gone = once(client, "disconnected")
    client.transport.abort()
    await asyncio.wait_for(gone, TIMEOUT_S)


async def resume(client, node):
    """Comes back at `node`, by the stream of before."""
    resumed, failed = once(client, "session_resumed"), once(client, "sm_failed")
    client.ssl_context.load_verify_locations(cafile=node.authority)
    client.connect(node.address, node.c2s)
    await asyncio.wait([resumed, failed], timeout=TIMEOUT_S, return_when=asyncio.FIRST_COMPLETED)
    assert resumed.done(), "the stream was not resumed"


async def numbers(client, sender, first, count):
    """The next messages are these, in order."""
    for number in range(first, first + count):
        got = await client.message()
        assert (got["from"], got["body"]) == (sender, f"number {number}"), got


async def conversation(home, away, nodes):
    """Alice is cut off again and again, and comes back at one node after the other."""
    alice, bob = (
        SlixClient(home, Account.unique("alice"), register=True),
        SlixClient(away, Account.unique("bob"), register=True),
    )
    alice.register_plugin("xep_0198")
    enabled = once(alice, "sm_enabled")
    await alice.log_in()
    await bob.log_in()
    assert (await asyncio.wait_for(enabled, TIMEOUT_S))["resume"]
    await befriend(alice, bob)
    while not bob.presences.empty():
        bob.presences.get_nowait()
    address = alice.boundjid
    for turn in range(ROUNDS):
        first = turn * MESSAGES
        for number in range(first, first + MESSAGES):
            alice.send_message(mto=bob.boundjid, mbody=f"number {number}", mtype="chat")
            bob.send_message(mto=alice.boundjid, mbody=f"number {number}", mtype="chat")
        # Some of hers are on their way, some of his have come: nobody has acknowledged anything.
        await alice.message()
        await cut(alice)
        bob.send_message(mto=alice.boundjid, mbody=f"number {first + MESSAGES}", mtype="chat")
        await resume(alice, nodes[turn % len(nodes)])
        assert alice.boundjid == address
        await numbers(alice, bob.boundjid, first + 1, MESSAGES - 1)
        last = await alice.message()
        assert last["body"] == f"number {first + MESSAGES}"
        await numbers(bob, alice.boundjid, first, MESSAGES)
    for client in (alice, bob):
        await client.plugin["xep_0199"].ping(timeout=TIMEOUT_S)
        assert client.messages.empty(), "something came twice"
    assert bob.presences.empty(), "a contact noticed"
    # Its end is its end: a contact hears of it, once.
    await alice.log_out()
    await bob.presence_from(address.full, ("unavailable",))
    await bob.log_out()


def test_r3_a_stream_is_resumed(node, run_async):
    run_async(conversation(node, node, [node]))


def test_r3_a_stream_is_resumed_on_another_node(cluster, run_async):
    first, second, third = cluster.nodes
    run_async(conversation(first, second, [second, third, first]))


@pytest.mark.gate
def test_r3_a_stream_goes_on_when_its_node_stops(cluster, run_async):
    """SIGTERM: the session waits on another node, and a contact notices nothing."""

    async def attempt():
        home, away, other = cluster.nodes
        alice, bob = (
            SlixClient(home, Account.unique("alice"), register=True),
            SlixClient(away, Account.unique("bob"), register=True),
        )
        alice.register_plugin("xep_0198")
        await alice.log_in()
        await bob.log_in()
        await befriend(alice, bob)
        while not bob.presences.empty():
            bob.presences.get_nowait()
        address, gone = alice.boundjid, once(alice, "disconnected")
        for number in range(MESSAGES):
            bob.send_message(mto=address, mbody=f"number {number}", mtype="chat")
        await alice.message()
        await asyncio.to_thread(home.end, signal.SIGTERM)
        await asyncio.wait_for(gone, TIMEOUT_S)
        bob.send_message(mto=address, mbody=f"number {MESSAGES}", mtype="chat")
        await resume(alice, other)
        assert alice.boundjid == address
        await numbers(alice, bob.boundjid, 1, MESSAGES)
        alice.send_message(mto=bob.boundjid, mbody="number 0", mtype="chat")
        await numbers(bob, address, 0, 1)
        await alice.plugin["xep_0199"].ping(timeout=TIMEOUT_S)
        assert alice.messages.empty(), "something came twice"
        assert bob.presences.empty(), "a contact noticed"
        for client in (alice, bob):
            await client.log_out()

    run_async(attempt())


def stanza_id(message, account):
    """The id that the account's server has given a message (XEP-0359)."""
    ids = [found for found in message.xml.findall("{urn:xmpp:sid:0}stanza-id") if found.get("by") == account]
    assert len(ids) == 1, message
    return ids[0].get("id")


async def first_copies(client, count, name, got):
    """Messages `number 0` and on, each known by its name; repeated ones have the same name, and are passed over."""
    bodies = {}
    while len(bodies) < count:
        message = got.pop(0) if got else await client.message()
        was = bodies.setdefault(name(message), message["body"])
        assert was == message["body"], "one name stands for two messages"
    assert list(bodies.values()) == [f"number {number}" for number in range(count)]
    return bodies


@pytest.mark.gate
def test_r4_a_crash_tells_how_far_it_came_and_brings_what_was_pending(cluster, run_async):
    """SIGKILL: the stream is lost, but not what it had taken or was to bring. The client learns the number (0198 §5),
    sends what is above it once more, and tells by their ids what it has got twice."""

    async def attempt():
        home, away, other = cluster.nodes
        alice, bob = (
            SlixClient(home, Account.unique("alice"), register=True),
            SlixClient(away, Account.unique("bob"), register=True),
        )
        alice.register_plugin("xep_0198")
        enabled = once(alice, "sm_enabled")
        await alice.log_in()
        await bob.log_in()
        await asyncio.wait_for(enabled, TIMEOUT_S)
        management = alice.plugin["xep_0198"]
        written, acknowledged = [], []
        alice.add_event_handler("stanza_acked", acknowledged.append)
        gone, failed = once(alice, "disconnected"), once(alice, "sm_failed")
        alice.add_event_handler("disconnected", lambda _: written.extend(management.unacked_queue), disposable=True)

        for number in range(MESSAGES):
            bob.send_message(mto=alice.boundjid, mbody=f"number {number}", mtype="chat")
            alice.send_message(mto=bob.boundjid, mbody=f"number {number}", mtype="chat")
        management.request_ack()
        while not any(stanza.name == "message" for stanza in acknowledged):
            await alice.plugin["xep_0199"].ping(timeout=TIMEOUT_S)
        before = [await alice.message()]
        # Messages and whatever else.
        safe = len(acknowledged)
        await asyncio.to_thread(home.end, signal.SIGKILL)
        await asyncio.wait_for(gone, TIMEOUT_S)
        bob.send_message(mto=alice.boundjid, mbody=f"number {MESSAGES}", mtype="chat")

        alice.endpoint = other
        alice.ssl_context.load_verify_locations(cafile=other.authority)
        await alice.log_in()
        handled = int((await asyncio.wait_for(failed, TIMEOUT_S)).xml.get("h"))
        assert handled >= safe, "less than what was acknowledged"
        for number, stanza in written:
            if number > handled and stanza.name == "message":
                stanza.send()

        ids = await first_copies(bob, MESSAGES, lambda message: message["id"], [])
        pending = await first_copies(
            alice, MESSAGES + 1, lambda message: stanza_id(message, alice.boundjid.bare), before
        )
        for client, known in ((alice, pending), (bob, ids)):
            await client.plugin["xep_0199"].ping(timeout=TIMEOUT_S)
            while not client.messages.empty():
                again = client.messages.get_nowait()
                assert any(again["body"] == body for body in known.values()), again
        for client in (alice, bob):
            await client.log_out()

    run_async(attempt())


@pytest.mark.gate
def test_r4_who_does_not_come_back_in_time_binds_anew(node, run_async):
    """What was not acknowledged goes to another resource, with the time of its delivery (XEP-0203)."""

    async def attempt():
        account = Account.unique("alice")
        alice, bob = SlixClient(node, account, register=True), SlixClient(node, Account.unique("bob"), register=True)
        alice.register_plugin("xep_0198")
        await alice.log_in()
        await bob.log_in()
        tablet = SlixClient(node, account, resource="tablet")
        await tablet.log_in()
        await cut(alice)
        # Delivered to a session without a connection. Unless it is private, the tablet gets it after half a second.
        private = bob.make_message(mto=alice.boundjid, mbody="for you", mtype="chat")
        private.xml.append(Element("{urn:xmpp:carbons:2}private"))
        private.send()
        # Once the tablet has this one, the first is late for it. Only a late message is sure to carry its time.
        bob.send_message(mto=tablet.boundjid, mbody="for the tablet", mtype="chat")
        assert (await tablet.message())["body"] == "for the tablet"
        # Another client takes the address, and is not available: the one that waits to be resumed ends.
        again = SlixClient(node, account)
        await again.log_in(online=False)
        got = await tablet.message()
        assert (got["body"], got["from"]) == ("for you", bob.boundjid)
        assert got.xml.find("{urn:xmpp:delay}delay") is not None
        with pytest.raises(AssertionError, match="not resumed"):
            await resume(alice, node)
        assert again.messages.empty()
        for client in (again, tablet, bob):
            await client.log_out()
        alice.abort()

    run_async(attempt())
