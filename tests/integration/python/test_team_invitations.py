"""Invitations that serve several people, and bring them into groups and rooms."""

import json
import re
import urllib.parse
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness.api import API, Api, create_key
from harness.client import Client
from harness.console import Console, Visitor
from harness.endpoint import DOMAIN, Account
from harness.node import Cluster, Node
from harness.oidc import Browser
from harness.postgres import both_stores, store_config
from harness.xmpp import outcome

OTHER = "tenant.test"
PASSWORD = "a long password"
ADMIN, HELPER = (Account(f"{name}@{DOMAIN}", PASSWORD) for name in ("admin", "helper"))
CONFIG = f"""{API}
    xmpp.domains = ["{DOMAIN}", "{OTHER}"]
    xmpp.admins = ["absent@{DOMAIN}", "{ADMIN.jid}"]
    registration.enabled = false
    invitations.enabled = true
    console.roles = [{{ role = "help_desk", accounts = ["{HELPER.jid}"] }}]
"""
BOOKMARKS = "<pubsub xmlns='http://jabber.org/protocol/pubsub'><items node='urn:xmpp:bookmarks:1'/></pubsub>"
OLD_BOOKMARKS = "<query xmlns='jabber:iq:private'><storage xmlns='storage:bookmarks'/></query>"


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with store_config() as store, Node(tmp_path_factory.mktemp("team-invitations"), store + CONFIG) as started:
        started.add_user(ADMIN)
        yield started


@pytest.fixture(scope="module")
def api(node):
    return Api(node)


def create_room(api, name, domain=DOMAIN, /, **options):
    """A new members-only room."""
    room = f"{name}@conference.{domain}"
    api.put(f"/v1/rooms/{room}", {"options": options})
    return room


def members(api, room):
    return {member["user"]: member["affiliation"] for member in api.items(f"/v1/rooms/{room}/members")}


def invite(node, *words):
    return json.loads(node.run("invite", "--json", *words))


def listed(node, invitation):
    return next(row for row in node.rows("invite", "list", "--all") if row["id"] == invitation["id"])


def present(node, invitation):
    """A client that has presented the token, and the server's response."""
    token = invitation["uri"].split("preauth=")[1]
    client = Client(node).open()
    return client, outcome(client.ask("set", f"<preauth xmlns='urn:xmpp:pars:0' token='{token}'/>"))


def register(node, invitation, name):
    client, result = present(node, invitation)
    return client.register(Account(f"{name}@{DOMAIN}", PASSWORD)) if result == "result" else result


def open_page(node, invitation, **form):
    path = urllib.parse.urlsplit(invitation["url"]).path
    return Browser(node, None).request(path, urllib.parse.urlencode(form) if form else None)


def log_in(node, name):
    return Client(node).open().log_in(Account(f"{name}@{DOMAIN}", PASSWORD))


def contacts(client):
    roster = client.ask("get", "<query xmlns='jabber:iq:roster'/>")
    return {item.get("jid") for item in roster.findall(".//{*}item") if item.get("subscription") == "both"}


@pytest.mark.gate
def test_one_link_brings_a_team_into_its_group_and_rooms(node, api):
    rooms = [create_room(api, "team", name="Team"), create_room(api, "lunch")]
    node.run("group", "create", "Team")
    invitation = invite(node, "--max-uses", "2", "--group", "Team", "--room", rooms[0], "--room", rooms[1])
    assert "limited number of people" in open_page(node, invitation).text
    assert register(node, invitation, "ann") == "result"
    assert register(node, invitation, "ann") == "conflict"
    row = listed(node, invitation)
    assert (row["state"], row["uses"], row["max_uses"], row["rooms"]) == ("open", 1, 2, rooms)
    assert open_page(node, invitation, username="ben", password=PASSWORD).status == 200
    assert open_page(node, invitation).status == 410
    assert register(node, invitation, "third") == "item-not-found"
    assert re.search(rf"{invitation['id']} +used .* 2/2 ", node.run("invite", "list", "--all"))

    for name, colleague in [("ann", "ben"), ("ben", "ann")]:
        client = log_in(node, name)
        assert contacts(client) == {f"{colleague}@{DOMAIN}"}
        items = client.ask("get", BOOKMARKS).findall(".//{*}item")
        assert {item.get("id"): item[0].attrib for item in items} == {
            rooms[0]: {"autojoin": "true", "name": "Team"},
            rooms[1]: {"autojoin": "true"},
        }
        assert {item.get("jid") for item in client.ask("get", OLD_BOOKMARKS).findall(".//{*}conference")} == {*rooms}
        client.send(f"<presence to='{rooms[0]}/{name}'><x xmlns='http://jabber.org/protocol/muc'/></presence>")
        client.wait_for(".//{*}status[@code='110']")
        client.drop()


@pytest.mark.gate
def test_the_plain_command_makes_the_administrator_a_contact(node, api):
    assert register(node, invite(node), "friend") == "result"
    assert contacts(log_in(node, "friend")) == {ADMIN.jid}
    assert invite(node, "--no-contact")["contact"] is None
    assert invite(node, "--domain", OTHER)["contact"] is None
    assert api.post("/v1/invitations", {})["contact"] is None


@pytest.mark.gate
def test_an_invitation_grants_only_what_its_creator_could_grant(node, api):
    room, foreign = create_room(api, "board"), create_room(api, "board", OTHER)
    users_only = Api(node, create_key(node, "--scope", "users:write", "--scope", "users:provision"))
    own_domain = Api(node, create_key(node, "--scope", "all", "--domain", DOMAIN))
    for caller, body, reason in [
        (users_only, {"rooms": [room]}, "rooms:write"),
        (users_only, {"admin_contact": True}, "xmpp.admins"),
        (own_domain, {"rooms": [room, foreign]}, OTHER),
    ]:
        response = caller.request("POST", "/v1/invitations", body)
        assert response.error == "forbidden" and reason in response.json["detail"], body
    assert users_only.post("/v1/invitations", {"max_uses": 3})["max_uses"] == 3
    own = own_domain.post("/v1/invitations", {"rooms": [room]})
    hidden = api.post("/v1/invitations", {"rooms": [foreign]})
    visible = {row["id"] for row in own_domain.items("/v1/invitations")}
    assert own["id"] in visible and hidden["id"] not in visible


@pytest.mark.slow
def test_the_console_offers_rooms_only_to_roles_that_may_add_members(node, api):
    room, path = create_room(api, "console"), "/console/invitations"
    console, help_desk = Console(node), Visitor(node)
    page = console.submit(console.get(path).form(task="create"), rooms=f"{room}, {room}", max_uses="7")
    assert "It works for 7 people" in page.text
    assert re.search(rf"0 of 7.*?<td>{room}</td>", console.get(path).text)

    node.add_user(HELPER)
    assert help_desk.post("/console/login", user=HELPER.jid, password=PASSWORD).status == 303
    form = help_desk.get(path).form(task="create")
    assert "rooms" not in dict(form.fields)
    assert help_desk.submit(form, rooms=room).status == 403
    assert help_desk.submit(form, max_uses="3").status == 200


@pytest.mark.slow
def test_a_link_that_could_not_work_is_refused(node, api):
    locked = create_room(api, "locked", password="secret")
    for words, reason in [
        (["--max-uses", "0"], "1 to 1000"),
        (["--max-uses", "1001"], "1 to 1000"),
        (["--max-uses", "2", "--user", "bob"], "cannot reserve a name"),
        (["--room", f"missing@conference.{DOMAIN}"], "does not exist"),
        (["--room", "team@conference.elsewhere.test"], "not a room of this server"),
        (["--room", locked], "has a password"),
        (["--room", locked] * 21, "at most 20 rooms"),
    ]:
        assert reason in node.run("invite", *words, fails=True)


@pytest.mark.slow
def test_bans_and_later_changes_are_respected(node, api):
    guarded, destroyed, kept = (create_room(api, name) for name in ("guarded", "destroyed", "kept"))
    troll = f"troll@{DOMAIN}"
    api.put(f"/v1/rooms/{guarded}/members/{troll}", {"affiliation": "outcast"})
    invitation = invite(node, "--max-uses", "5", "--room", f"{guarded},{destroyed},{kept}")
    api.delete(f"/v1/rooms/{destroyed}")
    assert register(node, invitation, "troll") == "result"
    assert members(api, guarded) == {troll: "outcast"}
    assert [row["room"] for row in api.items(f"/v1/users/{troll}/bookmarks")] == [kept]
    node.until_logged("cannot add an invitee to a room", destroyed)
    assert register(node, invitation, "absent") == "conflict"

    api.delete(f"/v1/users/{troll}")
    assert listed(node, invitation)["uses"] == 1
    late, _ = present(node, invitation)
    node.run("invite", "revoke", invitation["id"])
    assert late.register(Account(f"late@{DOMAIN}", PASSWORD)) == "item-not-found"


@pytest.mark.slow
def test_connected_colleagues_learn_of_a_newcomer(node, api):
    room = create_room(api, "office", shows_addresses=True)
    node.run("group", "create", "Office")
    invitation = invite(node, "--max-uses", "2", "--group", "Office", "--room", room)
    assert register(node, invitation, "early") == "result"
    early = log_in(node, "early")
    assert contacts(early) == set()
    early.send("<presence/>", f"<presence to='{room}/early'><x xmlns='http://jabber.org/protocol/muc'/></presence>")
    early.wait_for("{*}subject")
    assert register(node, invitation, "later") == "result"
    # One is a roster push, and the other tells the room's occupants whom to encrypt for.
    announcements = [early.wait_for(f".//{{*}}item[@jid='later@{DOMAIN}']") for _ in range(2)]
    assert {stanza.tag.rpartition("}")[2] for stanza in announcements} == {"iq", "message"}


@pytest.mark.slow
def test_a_link_follows_its_contact(node, api):
    contact = node.add_user("lead")
    invitation = invite(node, "--max-uses", "5", "--contact", contact.jid)
    assert register(node, invitation, "one") == "result"
    waiting, _ = present(node, invitation)
    node.run("user", "disable", contact.jid)
    assert waiting.register(Account(f"two@{DOMAIN}", PASSWORD)) == "item-not-found"
    node.run("user", "enable", contact.jid)
    assert register(node, invitation, "two") == "result"
    assert listed(node, invitation)["uses"] == 2
    api.delete(f"/v1/users/{contact.jid}")
    assert register(node, invitation, "three") == "item-not-found"


@pytest.mark.slow
@pytest.mark.parametrize("store", both_stores())
def test_a_restore_keeps_the_rooms_and_the_remaining_uses(tmp_path, store):
    with Node(tmp_path / "first", CONFIG) as node:
        room = create_room(Api(node), "team")
        invitation = invite(node, "--max-uses", "2", "--room", room)
        assert register(node, invitation, "ann") == "result"
        node.run("backup", tmp_path / "backup")
    with store_config(store) as config, Node(tmp_path / "second", config + CONFIG) as restored:
        restored.run("restore", tmp_path / "backup")
        assert [register(restored, invitation, name) for name in ("ben", "third")] == ["result", "item-not-found"]
        assert set(members(Api(restored), room)) == {f"ann@{DOMAIN}", f"ben@{DOMAIN}"}


@pytest.mark.slow
@pytest.mark.parametrize("store", both_stores())
def test_concurrent_registrations_on_all_nodes_never_exceed_the_limit(tmp_path, store):
    with store_config(store) as config, Cluster(tmp_path, config + CONFIG) as cluster:
        api = Api(cluster.nodes[0])
        for turn, node in enumerate(cluster.nodes):
            room = create_room(api, f"race-{turn}")
            invitation = invite(node, "--max-uses", "5", "--room", room)
            clients = [present(each, invitation)[0] for each in cluster.nodes * 4]
            accounts = [Account(f"racer-{turn}-{number}@{DOMAIN}", PASSWORD) for number in range(len(clients))]
            with ThreadPoolExecutor(len(clients)) as pool:
                results = list(pool.map(Client.register, clients, accounts))
            assert sorted(results) == ["item-not-found"] * 7 + ["result"] * 5
            winners = {account.jid for account, result in zip(accounts, results) if result == "result"}
            assert members(api, room) == dict.fromkeys(winners, "member")
            assert node.run("user", "list").count(f"racer-{turn}-") == 5
