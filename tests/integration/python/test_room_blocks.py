"""A block holds for what this server's rooms pass on: private messages, calls and invitations."""

from collections.abc import Iterator
from typing import Any

import pytest

from harness import xmpp
from harness.api import API, Api
from harness.mucsub import MUC, App, create_room
from harness.node import Node
from harness.postgres import store_config

CALL = "<jingle xmlns='urn:xmpp:jingle:1' action='session-initiate' sid='{}'/>"


@pytest.fixture(scope="module")
def api(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Api]:
    with store_config() as store, Node(tmp_path_factory.mktemp("blocks"), API + store) as node:
        yield Api(node)


def online(api: Api) -> App:
    return App(api.node, api.node.add_user())


def set_block(app: App, action: str, other: App) -> None:
    request = f"<{action} xmlns='urn:xmpp:blocking'><item jid='{other.jid}'/></{action}>"
    assert xmpp.outcome(app.ask("set", request)) == "result"


def wait_for_room(app: App, room: str) -> None:
    """Returns when the room has handled the app's earlier stanzas."""
    app.ask("get", "<query xmlns='http://jabber.org/protocol/disco#info'/>", room)


def whisper(app: App, occupant: str, body: str) -> None:
    app.client.send(f"<message to='{occupant}' type='chat'><body>{body}</body></message>")
    wait_for_room(app, occupant.partition("/")[0])


def mediate(app: App, room: str, action: str, reason: str, *recipients: App) -> None:
    items = "".join(f"<{action} to='{it.jid}'><reason>{reason}</reason></{action}>" for it in recipients)
    app.client.send(f"<message to='{room}'><x xmlns='{MUC}#user'>{items}</x></message>")
    wait_for_room(app, room)


def texts(messages: list[Any], path: str) -> list[str]:
    return [element.text for message in messages for element in message.iterfind(path)]


def has_errors(app: App) -> bool:
    return any(message.get("type") == "error" for message in app.messages)


@pytest.mark.parametrize("is_subscriber", [False, True])
def test_a_blocked_occupant_cannot_write_privately(api: Api, is_subscriber: bool) -> None:
    room, ann, eve = create_room(api), online(api), online(api)
    (ann.subscribe if is_subscriber else ann.join)(room, "Ann")
    eve.join(room, "Eve")
    set_block(ann, "block", eve)
    whisper(eve, f"{room}/Ann", "blocked")
    assert "sender_blocked" in api.node.run("why", ann.jid, "--json")

    set_block(ann, "unblock", eve)
    whisper(eve, f"{room}/Ann", "allowed")
    ann.until("{*}body")
    assert texts(ann.messages, "{*}body") == texts(ann.archive(), "{*}body") == ["allowed"]
    assert not has_errors(eve)


def test_a_blocked_occupant_cannot_call(api: Api) -> None:
    room, ann, eve = create_room(api), online(api), online(api)
    ann.join(room, "Ann")
    eve.join(room, "Eve")
    set_block(ann, "block", eve)
    response = eve.ask("set", CALL.format("blocked"), f"{room}/Ann")
    assert (xmpp.outcome(response), response.get("from")) == ("service-unavailable", f"{room}/Ann")
    assert [error.get("by") for error in response.iterfind("{*}error")] == [None]

    set_block(ann, "unblock", eve)
    eve.client.send(f"<iq type='set' id='2' to='{room}/Ann'>{CALL.format('allowed')}</iq>")
    assert [call.get("sid") for call in ann.client.wait_for("{*}jingle")] == ["allowed"]


def test_a_blocked_users_invitation_neither_arrives_nor_makes_a_member(api: Api) -> None:
    ann, ben, eve = online(api), online(api), online(api)
    room = create_room(api, members_only="true", affiliations=f"owner={eve.jid}")
    set_block(ann, "block", eve)
    mediate(eve, room, "invite", "blocked", ann, ben)
    ben.until(".//{*}invite")
    assert {member["user"] for member in api.items(f"/v1/rooms/{room}/members")} == {eve.jid, ben.jid}

    set_block(ann, "unblock", eve)
    mediate(eve, room, "invite", "allowed", ann)
    ann.until(".//{*}invite")
    assert texts(ann.messages, ".//{*}reason") == ["allowed"] and not has_errors(eve)


def test_a_blocked_user_cannot_write_by_declining_an_invitation(api: Api) -> None:
    room, ann, ben, eve = create_room(api), online(api), online(api), online(api)
    ann.join(room, "Ann")
    set_block(ann, "block", eve)
    mediate(eve, room, "decline", "blocked", ann)
    mediate(ben, room, "decline", "allowed", ann)
    ann.until(".//{*}decline")
    assert texts(ann.messages, ".//{*}reason") == ["allowed"]
