"""`althing why` also explains what went right: logins, acknowledged messages and calls."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from harness.client import Client
from harness.endpoint import Account
from harness.node import Node
from harness.wait import eventually
from harness.xmpp import ENABLE, PING, resume

JINGLE_MESSAGE = "urn:xmpp:jingle-message:0"


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    with Node(tmp_path_factory.mktemp("why-successes")) as started:
        yield started


def connect(node: Node, account: Account, resource: str, priority: int = 0) -> Client:
    client = Client(node).open().log_in(account, resource=resource)
    client.send(f"<presence><priority>{priority}</priority></presence>")
    client.ask("get", PING, client.domain)
    return client


def manage(client: Client) -> str | None:
    """Turns on stream management, and returns the id for a resumption."""
    client.send(ENABLE)
    return client.next("enabled", skip=("presence", "r")).get("id")


def records(node: Node, topic: str, *words: str) -> list[dict[str, Any]]:
    return [record for record in node.rows("why", *words)[0]["records"] if record["topic"] == topic]


def until_summaries(node: Node, topic: str, words: tuple[str, ...], expected: dict[str, int]) -> None:
    counts = lambda: {record["summary"]: record["count"] for record in records(node, topic, *words)}
    eventually(counts, lambda found: found == expected, str(expected))


def test_logins_and_resumptions_name_the_device_and_are_no_failures(node: Node) -> None:
    ann = node.add_user()
    phone = Client(node, "websocket").open().log_in(ann, resource="phone")
    stream_id = manage(phone)
    (login,) = records(node, "stream", ann.jid)
    assert (login["summary"], login["detail"]) == ("phone: logged in", "PLAIN over WebSocket") and login["address"]

    again = Client(node).open().authenticate(ann)
    again.send(resume(stream_id))
    again.next("resumed")
    assert "phone: resumed its session" in node.run("why", ann.jid)
    assert ann.jid not in node.run("why")


def test_each_device_shows_whose_messages_it_has_acknowledged(node: Node) -> None:
    ann, ben, cy = node.add_user(), node.add_user(), node.add_user()
    sender, phone, laptop = connect(node, ann, "pc"), connect(node, ben, "phone", 5), connect(node, ben, "laptop")
    laptop.ask("set", "<enable xmlns='urn:xmpp:carbons:2'/>")
    phone.sync()
    manage(phone)

    sender.send(f"<message to='{ben.jid}' type='chat'><received xmlns='urn:xmpp:receipts' id='1'/></message>")
    sender.chat(ben.jid, "one", "two")
    assert [phone.body() for _ in range(3)] == [None, "one", "two"]
    expected = {f"laptop: message from {ann.jid} was sent": 2}
    until_summaries(node, "delivery", (ben.jid, "--with", ann.jid), expected)

    # The receipt is no message, and the second chat is not acknowledged yet.
    phone.send("<a xmlns='urn:xmpp:sm:3' h='2'/>")
    expected[f"phone: message from {ann.jid} was acknowledged"] = 1
    until_summaries(node, "delivery", (ben.jid, "--with", ann.jid), expected)
    assert "a carbon copy to the connection" in node.run("why", ben.jid, "--with", ann.jid)
    assert records(node, "delivery", ben.jid, "--with", cy.jid) == []

    # The sender's side has the same answer. Without a peer, nobody learns who has written.
    assert f"message to {phone.jid} was acknowledged" in node.run("why", ann.jid, "--with", ben.jid)
    text = node.run("why", ben.jid, "--since", "1h")
    assert "phone: message was acknowledged" in text
    assert [record["from"] for record in records(node, "delivery", ben.jid)] == [None, None]

    node.run("user", "delete", ann.jid, "--yes")
    assert records(node, "delivery", ben.jid) == []


def test_a_message_that_waited_names_the_device_that_took_it(node: Node) -> None:
    ann, ben = node.add_user(), node.add_user()
    sender = connect(node, ann, "pc")
    sender.chat(ben.jid, "hello")
    sender.sync()

    tablet = connect(node, ben, "old-tablet")
    until_summaries(node, "delivery", (ben.jid, "--with", ann.jid), {f"old-tablet: message from {ann.jid} was sent": 1})
    tablet.close()


def test_a_call_names_the_device_that_declined_it_and_never_its_text(node: Node) -> None:
    ann, ben = node.add_user(), node.add_user()
    caller, laptop = connect(node, ann, "phone"), connect(node, ben, "laptop")
    caller.send(f"<message to='{ben.jid}' type='chat'><propose xmlns='{JINGLE_MESSAGE}' id='1'/></message>")
    laptop.message()

    reason = "<reason xmlns='urn:xmpp:jingle:1'><busy/><text>pepper</text></reason>"
    for to in (ben.jid, caller.jid):
        laptop.send(
            f"<message to='{to}' type='chat'><reject xmlns='{JINGLE_MESSAGE}' id='1'>{reason}</reject></message>"
        )
    caller.send(f"<message to='{ben.jid}' type='chat'><retract xmlns='urn:xmpp:message-retract:1' id='2'/></message>")
    caller.ask("get", PING, caller.domain)

    expected = {f"call with {ben.jid} was started by {caller.jid}": 1, f"call was declined by {laptop.jid}": 1}
    until_summaries(node, "call", (ann.jid,), expected)
    text = node.run("why", ben.jid)
    assert "busy" in text and "pepper" not in text and text.count("was declined") == 1


def test_what_is_as_it_should_be_takes_no_line(tmp_path: Path) -> None:
    with Node(tmp_path) as node:
        ann = node.add_user()
        client = connect(node, ann, "phone")
        text = node.run("why", ann.jid)
        assert "Now" not in text and "phone: logged in" in text

        # The node's start is a gap only if it lies in the requested period.
        assert "since it started" in text
        assert node.rows("why", ann.jid, "--since", "0s")[0]["nodes"][0]["complete"]
        client.close()
