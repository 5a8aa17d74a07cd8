"""Bookmarks in the HTTP API, as old and new clients see them."""

import pytest

from harness.api import API, Api
from harness.client import Client
from harness.node import Node
from harness.pep import PUBSUB
from harness.xmpp import outcome

NODE, TEAM, OLD = "urn:xmpp:bookmarks:1", "team@rooms.example", "old@rooms.example"


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Node(tmp_path_factory.mktemp("bookmarks"), API) as started:
        yield started


def private(content=""):
    return f"<query xmlns='jabber:iq:private'><storage xmlns='storage:bookmarks'>{content}</storage></query>"


def test_clients_are_notified_of_a_bookmark_and_of_its_removal(node):
    api, ann = Api(node), node.add_user("ann")
    client, path = Client(node).open().log_in(ann), f"/v1/users/{ann.jid}/bookmarks"
    assert api.put(f"{path}/{TEAM}", {"name": "R&D"}) == {"changed": True}
    assert api.put(f"{path}/{TEAM}", {}) == {"changed": False}
    subscribe = f"<pubsub xmlns='{PUBSUB}'><subscribe node='{NODE}' jid='{ann.jid}'/></pubsub>"
    client.send("<presence/>")
    assert outcome(client.ask("set", subscribe)) == "result"

    api.put(f"{path}/{TEAM}", {"nick": "Ann"})
    item = client.wait_for(".//{*}nick").find(".//{*}item")
    assert (item.get("id"), item[0].attrib) == (TEAM, {"name": "R&D", "autojoin": "true"})
    assert api.items(path) == [{"room": TEAM, "name": "R&D", "nick": "Ann", "autojoin": True, "notify": None}]

    api.delete(f"{path}/{TEAM}")
    assert client.wait_for(".//{*}retract").find(".//{*}retract").get("id") == TEAM
    assert api.request("DELETE", f"{path}/{TEAM}").error == "not-found"
    assert api.request("PUT", f"/v1/users/nobody@{ann.domain}/bookmarks/{TEAM}", {}).error == "not-found"


def test_what_an_old_client_has_stored_is_preserved(node):
    api, ann = Api(node), node.add_user("ann")
    client, path = Client(node).open().log_in(ann), f"/v1/users/{ann.jid}/bookmarks"
    client.ask("set", private(f"<conference jid='{OLD}' autojoin='1'><password>secret</password></conference>"))
    api.put(f"{path}/{OLD}", {"autojoin": False})
    api.put(f"{path}/{TEAM}", {})
    stored = client.ask("get", private()).iterfind(".//{*}conference")
    found = {it.get("jid"): (it.get("autojoin"), it.findtext("{*}password")) for it in stored}
    assert found == {OLD: ("false", "secret"), TEAM: ("true", None)}
    assert [item["room"] for item in api.items(path, limit=1)] == [OLD, TEAM]


def test_a_bookmark_is_found_under_another_spelling_of_its_room(node):
    api, ann = Api(node), node.add_user("ann")
    client, path = Client(node).open().log_in(ann), f"/v1/users/{ann.jid}/bookmarks"
    item = f"<item id='Team@Rooms.Example'><conference xmlns='{NODE}' name='Team'/></item>"
    publish = f"<pubsub xmlns='{PUBSUB}'><publish node='{NODE}'>{item}</publish></pubsub>"
    assert outcome(client.ask("set", publish)) == "result"
    api.put(f"{path}/{TEAM}", {"nick": "Ann"})
    assert api.items(path) == [{"room": TEAM, "name": "Team", "nick": "Ann", "autojoin": True, "notify": None}]
    api.delete(f"{path}/{TEAM}")
    assert api.items(path) == []
