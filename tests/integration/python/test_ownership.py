"""Rooms and pubsub nodes that others use survive their owner, and can be transferred."""

import pytest

from harness.api import API, Api, create_key
from harness.client import session
from harness.console import Console
from harness.endpoint import DOMAIN, Account
from harness.node import Node
from harness.wait import until
from harness.xmpp import bind2, outcome

PUBSUB, SERVICE, OTHER = "http://jabber.org/protocol/pubsub", f"pubsub.{DOMAIN}", "other.test"
WHITELIST = (
    "<configure><x xmlns='jabber:x:data' type='submit'>"
    "<field var='pubsub#access_model'><value>whitelist</value></field></x></configure>"
)


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Node(tmp_path_factory.mktemp("ownership"), f'{API}xmpp.domains = ["{DOMAIN}", "{OTHER}"]') as started:
        yield started


def pubsub(node, account, kind, content, namespace=PUBSUB):
    client = session(node, account, bind2())
    return outcome(client.ask(kind, f"<pubsub xmlns='{namespace}'>{content}</pubsub>", SERVICE))


def owns_node(node, account, name):
    return pubsub(node, account, "get", f"<affiliations node='{name}'/>", f"{PUBSUB}#owner") == "result"


def new_owner(node, is_private=False):
    """Returns an account and its room. It also owns a pubsub node that is named after it."""
    owner = node.add_user()
    room = f"{owner.user}@conference.{DOMAIN}"
    node.run("room", "create", room, "--owner", owner.jid, f"membersonly={int(is_private)}")
    assert pubsub(node, owner, "set", f"<create node='{owner.user}'/>{WHITELIST * is_private}") == "result"
    return owner, room


def members(node, room):
    return {member["user"]: member["affiliation"] for member in Api(node).items(f"/v1/rooms/{room}/members")}


def test_open_rooms_and_nodes_stay_without_an_owner(node):
    (ann, room), ben, api = new_owner(node), node.add_user(), Api(node)
    api.post("/v1/messages", {"from": ann.jid, "to": room, "body": "minutes"})
    member = f"<affiliations node='{ann.user}'><affiliation jid='{ben.jid}' affiliation='member'/></affiliations>"
    assert pubsub(node, ann, "set", member, f"{PUBSUB}#owner") == "result"
    notes = node.execute("user", "delete", ann.jid).stderr
    assert f"{room}: kept without an owner" in notes and f"{SERVICE}: kept without an owner" in notes
    node.run("user", "delete", ben.jid)
    namesake = node.add_user(Account(ann.jid, "another person"))
    assert [message["body"] for message in api.items(f"/v1/rooms/{room}/messages")] == ["minutes"]
    assert pubsub(node, namesake, "get", f"<items node='{ann.user}'/>") == "result"
    assert members(node, room) == {} and not owns_node(node, namesake, ann.user)
    node.run("room", "affiliate", room, namesake.jid, "owner")


def test_rooms_and_nodes_that_admit_no_other_user_are_deleted(node):
    (ann, room), api = new_owner(node, is_private=True), Api(node)
    assert node.execute("user", "delete", ann.jid).stderr.count("no other user had access") == 2
    until(lambda: api.request("GET", f"/v1/rooms/{room}").error == "not-found", "the room is gone")
    assert pubsub(node, node.add_user(), "get", f"<items node='{ann.user}'/>") == "item-not-found"


def test_the_command_transfers_before_it_deletes(node):
    (ann, room), ben = new_owner(node, is_private=True), node.add_user()
    for wrong in (ann.jid, f"nobody@{DOMAIN}"):
        assert "was not deleted" in node.run("user", "delete", ann.jid, "--transfer-to", wrong, fails=True)
    assert node.run("user", "delete", ann.jid, "--transfer-to", ben.jid).count("transferred") == 2
    assert members(node, room) == {ben.jid: "owner"} and owns_node(node, ben, ann.user)


def test_a_stopped_server_refuses_to_transfer_a_room(own_node):
    (ann, room), ben = new_owner(own_node), own_node.add_user()
    own_node.end()
    error = own_node.run("user", "delete", ann.jid, "--transfer-to", ben.jid, fails=True)
    assert "requires a running server" in error
    assert f"{room}: kept" in own_node.execute("user", "delete", ann.jid).stderr


def test_the_console_offers_a_transfer(node):
    (ann, room), ben, console = new_owner(node), node.add_user(), Console(node)
    page = console.post("/console/user", task="delete", user=ann.jid)
    assert room in page.text and SERVICE in page.text and members(node, room) == {ann.jid: "owner"}
    console.post("/console/user", task="delete-owner", user=ann.jid, to=ben.jid)
    assert members(node, room) == {ben.jid: "owner"}


def test_a_transfer_skips_shared_rooms_and_other_domains(node):
    (ann, room), ben = new_owner(node), node.add_user()
    path, foreign = f"/v1/users/{ann.jid}/ownership", f"team@conference.{OTHER}"
    node.run("room", "create", foreign, "--owner", ann.jid)
    node.run("room", "affiliate", room, ben.jid, "owner")
    weak = Api(node, create_key(node, "--scope", "rooms:write"))
    assert weak.request("POST", path, {"to": ben.jid}).error == "forbidden"
    api = Api(node, create_key(node, "--scope", "rooms:write,users:write", "--domain", DOMAIN))
    assert api.post(path, {"to": ben.jid})["items"] == [{"address": SERVICE, "node": ann.user, "kept": True}]
    assert [item["address"] for item in Api(node).get(path)["items"]] == [foreign]
