"""However a room is created, the site's defaults fill what its creator leaves unsaid."""

from collections.abc import Iterator

import pytest

from harness.endpoint import DOMAIN
from harness.mucsub import SERVICE, App, command, parts
from harness.node import Node
from harness.restapi import CONFIG, RestApi

DEFAULTS = """
[rooms]
default_public = false
default_members_only = true
default_moderated = true
default_archived = false
"""
EXPECTED = {"public": False, "members_only": True, "moderated": True, "archived": False}


@pytest.fixture(scope="module")
def rest(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RestApi]:
    with Node(tmp_path_factory.mktemp("defaults"), CONFIG + DEFAULTS) as node:
        yield RestApi(node)


def options(rest: RestApi, name: str) -> dict[str, bool]:
    stored = rest.api.get(f"/v1/rooms/{name}@{SERVICE}")["options"]
    return {option: stored[option] for option in EXPECTED}


def test_every_new_room_gets_the_sites_defaults(rest: RestApi) -> None:
    node, owner = rest.node, App(rest.node, rest.node.add_user())
    owner.join(f"joined@{SERVICE}", "Owner")
    owner.subscribe(f"subscribed@{SERVICE}", "Owner")
    node.run("room", "create", f"command@{SERVICE}", "--owner", owner.jid)
    node.run("room", "create", f"private@{SERVICE}", "--owner", owner.jid, "--private")
    rest.api.put(f"/v1/rooms/api@{SERVICE}", {})
    rest.api.put(f"/v1/rooms/plain@{SERVICE}", {"private": False})
    command(rest.api, "create_room", **parts(f"ejabberd@{SERVICE}"), host=DOMAIN)
    rest.call("POST", "chatrooms", {"roomName": "openfire", "persistent": True})

    for name in ("joined", "subscribed", "command", "private", "api", "plain", "ejabberd", "openfire"):
        assert options(rest, name) == EXPECTED, name


def test_explicit_options_win_and_existing_rooms_keep_theirs(rest: RestApi) -> None:
    chosen = {"members_only": False, "moderated": False}
    rest.api.put(f"/v1/rooms/open@{SERVICE}", {"options": chosen, "private": False})
    rest.api.put(f"/v1/rooms/open@{SERVICE}", {"private": False})
    rest.call("POST", "chatrooms", {"roomName": "hall", "persistent": True, "membersOnly": False, "moderated": False})
    assert options(rest, "open") == options(rest, "hall") == EXPECTED | chosen
