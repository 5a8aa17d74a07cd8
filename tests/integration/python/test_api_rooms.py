"""Rooms in the HTTP API, on three nodes."""

import secrets
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness.api import API, Api, create_key
from harness.client import Client
from harness.endpoint import DOMAIN, Account
from harness.node import Cluster
from harness.xmpp import name

pytestmark = pytest.mark.gate

OTHER, ADMIN = "other.test", f"root@{DOMAIN}"
CONFIG = API + f'xmpp.domains = ["{DOMAIN}", "{OTHER}"]\nxmpp.admins = ["{ADMIN}"]\nrooms.affiliations = 5\n'


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("rooms"), CONFIG) as started:
        yield started


@pytest.fixture(scope="module")
def api(cluster):
    return Api(cluster.nodes[0])


def new_room(domain=DOMAIN):
    room = f"{secrets.token_hex(4)}@conference.{domain}"
    return room, f"/v1/rooms/{room}"


def online(node, account):
    client = Client(node).open().log_in(account)
    client.send("<presence/>")
    return client


def enter(client, room, nick):
    """Returns `entered`, or the condition of the error."""
    client.send(f"<presence to='{room}/{nick}'><x xmlns='http://jabber.org/protocol/muc'/></presence>")
    while name(stanza := client.receive()) != "presence" or stanza.get("from") != f"{room}/{nick}":
        pass
    return name(stanza.find("{*}error")[0]) if stanza.get("type") == "error" else "entered"


def members(api, path):
    return {item["user"]: item["affiliation"] for item in api.items(f"{path}/members", limit=1)}


@pytest.mark.quick
def test_one_call_creates_a_private_room_and_invites_its_members(cluster, api):
    first, second, third = cluster.nodes
    ann, ben, stranger = (first.add_user(user) for user in ("ann", "ben", "stranger"))
    (room, path), anns = new_room(), online(second, ann)
    body = {
        "options": {"name": "R&D <1>", "max_occupants": 7, "private_messages": "nobody"},
        "members": [{"user": ann.jid, "affiliation": "owner"}, {"user": ben.jid}],
        "invite": True,
    }
    assert api.put(path, body) == {"room": room, "created": True}
    bens = online(third, ben)
    for client, nick in ((anns, "Ann"), (bens, "Ben 1")):
        assert client.wait_for(".//{*}invite").find("{jabber:x:conference}x").get("jid") == room
        assert enter(client, room, nick) == "entered"
    assert enter(online(first, stranger), room, "Eve") == "registration-required"
    assert api.put(path, body)["created"] is False
    assert api.request("PUT", path, {"only_create": True}).error == "conflict"

    shown = Api(third, api.key).get(path)
    assert (shown["owners"], shown["members"], shown["occupants"]) == ([ann.jid], 2, 2)
    assert shown["options"].items() >= (body["options"] | {"public": False, "persistent": True}).items()
    occupants = [(item["nick"], item["role"], item["clients"]) for item in api.items(f"{path}/occupants", limit=1)]
    assert occupants == [("Ann", "moderator", [anns.jid]), ("Ben 1", "participant", [bens.jid])]
    assert [item["room"] for item in api.items(f"/v1/users/{ben.jid}/rooms")] == [room]

    api.delete(f"{path}/occupants/Ben%201", reason="a pause")
    assert bens.wait_for(".//{*}status[@code='307']").findtext(".//{*}reason") == "a pause"
    assert enter(bens, room, "Ben") == "entered"
    api.put(f"{path}/members/{ben.jid}", {"affiliation": "outcast"})
    bens.wait_for(".//{*}status[@code='301']")
    assert members(api, path) == {ann.jid: "owner", ben.jid: "outcast"}
    assert [api.delete(f"{path}/members/{ben.jid}")["changed"] for _ in range(2)] == [True, False]

    api.delete(path, reason="the end")
    assert anns.wait_for(".//{*}destroy").findtext(".//{*}reason") == "the end"
    assert [api.request(method, path).error for method in ("GET", "DELETE")] == ["not-found"] * 2
    assert enter(anns, room, "Ann") == "gone"
    assert api.put(path)["created"] and members(api, path) == {}


def test_only_a_room_of_the_api_stays_without_owner_and_members(cluster, api):
    ann, (_, path), (other, other_path) = cluster.nodes[0].add_user(), new_room(), new_room()
    api.put(path, {"members": [{"user": ann.jid, "affiliation": "owner"}]})
    api.delete(f"{path}/members/{ann.jid}")
    assert api.get(path)["members"] == 0
    cluster.nodes[0].run("room", "create", other, "--owner", ann.jid)
    assert api.request("DELETE", f"{other_path}/members/{ann.jid}").error == "conflict"


def test_a_refused_call_changes_nothing(api):
    (_, path), (_, absent), remote = new_room(), new_room(), {"user": "ann@example.com"}
    api.put(path, {"options": {"password": "sesame"}})
    before = api.get(path)
    assert before["options"]["has_password"] and "sesame" not in str(before)
    for options, users, error in [
        ({"name": "\0"}, [], "invalid"),
        ({"name": "x" * 1025}, [], "invalid"),
        ({"persistent": False}, [], "invalid"),
        ({"archived": "INVALID"}, [], "malformed"),
        ({}, [f"nobody@{DOMAIN}"], "not-found"),
        ({}, ["example.com"], "invalid"),
        ({}, ["ANN@example.com"], "invalid"),
        ({}, [f"{number}@example.com" for number in range(5)], "full"),
        ({}, [f"{number}@example.com" for number in range(100)], "invalid"),
    ]:
        body = {"options": {"public": True} | options, "members": [remote, *({"user": user} for user in users)]}
        assert [api.request("PUT", target, body).error for target in (path, absent)] == [error] * 2, body
    assert api.get(path) == before
    for part in ("", "/members", "/occupants"):
        assert api.request("GET", absent + part).error == "not-found"
    assert api.request("PUT", f"{absent}/members/ann@example.com").error == "not-found"
    assert api.request("DELETE", f"{path}/occupants/nobody").error == "not-found"
    api.put(path, {"options": {"password": ""}})
    assert not api.get(path)["options"]["has_password"]


def test_of_simultaneous_calls_one_creates_the_room_and_all_have_their_effect(cluster, api):
    _, path = new_room()

    def put(node):
        return Api(node, api.key).put(path, {"members": [{"user": f"a@{node.address}"}]})["created"]

    with ThreadPoolExecutor() as pool:
        assert sorted(pool.map(put, cluster.nodes)) == [False, False, True]
    assert len(members(api, path)) == 3


def test_a_key_of_one_domain_sees_and_changes_only_its_own(cluster, api):
    node = cluster.nodes[0]
    ann, foreign = node.add_user(), node.add_user(Account(f"ben@{OTHER}", "secret-password"))
    own, others = sorted(new_room() for _ in range(3)), sorted(new_room(OTHER) for _ in range(2))
    for _, path in own + others:
        api.put(path, {"members": [{"user": ann.jid}]})
    limited = Api(node, create_key(node, "--scope", "all", "--domain", DOMAIN))
    for caller, expected in ((api, own + others), (limited, own)):
        for limit in (1, 3, 100):
            rooms = [item["room"] for item in caller.items(f"/v1/users/{ann.jid}/rooms", limit=limit)]
            assert rooms == [room for room, _ in expected]
    assert [item["room"] for item in api.items("/v1/rooms", domain=OTHER, limit=1)] == [room for room, _ in others]
    assert limited.items("/v1/rooms", limit=2) == api.items("/v1/rooms", domain=DOMAIN)
    assert limited.request("GET", f"/v1/rooms?after={others[0][0]}").error == "forbidden"
    for user in (foreign.jid, ADMIN):
        assert limited.request("PUT", own[0][1], {"members": [{"user": user}]}).error == "forbidden"
    limited.put(f"{own[0][1]}/members/{foreign.jid}", {"affiliation": "outcast"})
