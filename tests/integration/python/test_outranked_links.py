"""A removal outranks an older invitation link, and so does the revocation of the API key that created it."""

import json
import subprocess
import urllib.parse
from collections.abc import Iterator
from pathlib import Path

import pytest

from harness.api import API, Api, create_key
from harness.client import Client
from harness.console import Console, Page
from harness.endpoint import DOMAIN, Account
from harness.node import Cluster, Node
from harness.oidc import Browser
from harness.postgres import store_config
from harness.released import ReleasedNode, needs_release
from harness.xmpp import outcome

CONFIG = f"{API}\ninvitations.enabled = true\n"
COMMANDS = "http://jabber.org/protocol/commands"
MUC_ADMIN = "http://jabber.org/protocol/muc#admin"
PASSWORD = "a long password"


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    with store_config() as store, Node(tmp_path_factory.mktemp("outranked-links"), store + CONFIG) as started:
        yield started


def open_page(node: Node, link: dict, **form: str) -> Page:
    path = urllib.parse.urlsplit(link["url"]).path
    return Browser(node, None).request(path, urllib.parse.urlencode(form) if form else None)


def log_in(node: Node, account: Account) -> Client:
    return Client(node).open().log_in(account)


class Team:
    """A private room and a shared group, with a link to both."""

    def __init__(self, node: Node) -> None:
        self.node, self.api, self.owner = node, Api(node), node.add_user()
        self.group = self.owner.user
        self.room = f"{self.group}@conference.{DOMAIN}"
        node.run("group", "create", self.group)
        node.run("room", "create", self.room, "--owner", self.owner.jid, "--private")
        self.link = self.invite()

    def invite(self) -> dict:
        words = ["--max-uses", "20", "--group", self.group, "--room", self.room]
        return json.loads(self.node.run("invite", "--json", *words))

    def sign_up(self, link: dict | None = None) -> Account:
        account = Account(Account.unique("new").jid, PASSWORD)
        assert open_page(self.node, link or self.link, username=account.user, password=PASSWORD).status == 200
        return account

    def places(self, account: Account) -> set[str]:
        members = self.api.items(f"/v1/rooms/{self.room}/members")
        is_in_room = any(row["user"] == account.jid and row["affiliation"] != "outcast" for row in members)
        is_in_group = account.jid in self.node.run("group", "show", self.group)
        return {place for place, is_in in [("room", is_in_room), ("group", is_in_group)] if is_in}

    def admits(self, link: dict | None = None) -> set[str]:
        return self.places(self.sign_up(link))

    def affiliate(self, sender: Account, jid: str, affiliation: str, condition: str = "") -> str:
        query = f"<query xmlns='{MUC_ADMIN}'><item jid='{jid}' affiliation='{affiliation}'/>{condition}</query>"
        return outcome(log_in(self.node, sender).ask("set", query, self.room))


def accept(client: Client, link: dict) -> None:
    command = f"<command xmlns='{COMMANDS}' node='urn:althing:commands:invite-accept'"
    form = f"<x xmlns='jabber:x:data' type='submit'><field var='link'><value>{link['url']}</value></field></x>"
    response = client.ask("set", f"{command}/>", DOMAIN)
    while outcome(response) == "result" and response[0].get("status") == "executing":
        response = client.ask("set", f"{command} sessionid='{response[0].get('sessionid')}'>{form}</command>", DOMAIN)


def notes_of(node: Node, *words: str) -> str:
    return subprocess.run(node.command(*words), capture_output=True, text=True, check=True).stderr


# Promise 35.
@pytest.mark.gate
def test_a_removed_member_returns_neither_by_her_name_nor_by_another(node: Node) -> None:
    team = Team(node)
    dora, ben = team.sign_up(), node.add_user()
    accept(log_in(node, ben), team.link)
    assert team.places(dora) == team.places(ben) == {"room", "group"}

    assert team.link["id"] in notes_of(node, "room", "affiliate", team.room, dora.jid, "none")
    assert team.admits() == {"group"}
    assert team.link["id"] in notes_of(node, "group", "remove", team.group, dora.jid)
    accept(log_in(node, dora), team.link)
    assert team.places(dora) == team.admits() == set()
    assert team.places(ben) == {"room", "group"}

    assert team.group not in open_page(node, team.link).text
    [listed] = [row for row in node.rows("invite", "list") if row["id"] == team.link["id"]]
    assert (listed["groups"], listed["rooms"]) == ([], [])
    assert team.admits(team.invite()) == {"room", "group"}


@pytest.mark.gate
def test_every_way_of_removing_voids_the_room(node: Node) -> None:
    team, console = Team(node), Console(node)

    def remove_in_console(jid: str) -> None:
        done = console.post("/console/room", task="remove", room=team.room, user=jid)
        assert "no longer admit" in console.get(done.headers["Location"]).text

    for remove in [
        lambda jid: team.affiliate(team.owner, jid, "none"),
        lambda jid: team.affiliate(team.owner, jid, "outcast"),
        lambda _: team.affiliate(team.owner, "spam.test", "outcast"),
        lambda jid: team.api.delete(f"/v1/rooms/{team.room}/members/{jid}"),
        remove_in_console,
    ]:
        link = team.invite()
        member = team.sign_up(link)
        assert "room" in team.places(member)
        remove(member.jid)
        assert team.admits(link) == {"group"}


@pytest.mark.gate
def test_an_invitee_cannot_close_the_link_by_leaving(node: Node) -> None:
    team = Team(node)
    leaver, admin, deleted = (team.sign_up() for _ in range(3))
    leave = "<query xmlns='jabber:iq:register'><remove/></query>"
    assert outcome(log_in(node, leaver).ask("set", leave, team.room)) == "result"
    assert team.affiliate(team.owner, admin.jid, "admin") == team.affiliate(admin, admin.jid, "none") == "result"
    team.api.delete(f"/v1/users/{deleted.jid}")

    # These remove nobody.
    assert not notes_of(node, "room", "affiliate", team.room, leaver.jid, "none")
    assert not notes_of(node, "group", "remove", team.group, team.owner.jid)
    assert team.admits() == {"room", "group"}


@pytest.mark.gate
def test_a_link_admits_nobody_to_a_later_group_with_the_same_name(node: Node) -> None:
    team = Team(node)
    team.api.delete(f"/v1/groups/{team.group}")
    node.run("group", "create", team.group)
    assert team.admits() == {"room"}
    assert team.admits(team.invite()) == {"room", "group"}


@pytest.mark.gate
@pytest.mark.parametrize("options", [[], ["--keep-sessions"]])
def test_a_revoked_key_voids_its_unused_invitations(node: Node, options: list[str]) -> None:
    name = Account.unique("shop").user
    shop, other = Api(node, create_key(node, name=name)), Api(node)
    reserving, shared, used = (shop.post("/v1/invitations", body) for body in ({"user": name}, {"max_uses": 5}, {}))
    kept = other.post("/v1/invitations", {})
    for index, link in enumerate((shared, used)):
        assert open_page(node, link, username=f"{name}-{index}", password=PASSWORD).status == 200

    node.run("api-key", "revoke", name, *options)
    assert [open_page(node, link).status for link in (reserving, shared, used, kept)] == [404, 404, 410, 200]
    assert open_page(node, shared, username=f"{name}-late", password=PASSWORD).status == 404
    listed = {row["id"] for row in node.rows("invite", "list", "--all")}
    assert [link["id"] in listed for link in (reserving, shared, used, kept)] == [False, False, True, True]
    assert open_page(node, kept, username=name, password=PASSWORD).status == 200, "the name is free again"


@pytest.mark.gate
def test_the_web_chat_makes_no_mistyped_name_a_member(node: Node) -> None:
    team, ben = Team(node), node.add_user()
    condition = "<existing-accounts xmlns='urn:althing:members:0'/>"
    wanted = {f"bne@{DOMAIN}": "item-not-found", ben.jid: "result", "friend@remote.test": "result"}
    assert {jid: team.affiliate(team.owner, jid, "member", condition) for jid in wanted} == wanted
    assert f"bne@{DOMAIN}" not in node.run("room", "show", team.room)
    assert team.affiliate(ben, f"bne@{DOMAIN}", "member", condition) == "forbidden"


@pytest.mark.slow
def test_a_removal_outlasts_a_restore(tmp_path: Path) -> None:
    with Node(tmp_path / "first", CONFIG) as first:
        team = Team(first)
        dora = team.sign_up()
        first.run("room", "affiliate", team.room, dora.jid, "none")
        first.run("group", "remove", team.group, dora.jid)
        newer = team.invite()
        first.run("backup", tmp_path / "backup")
    with store_config() as store, Node(tmp_path / "second", store + CONFIG) as second:
        second.run("restore", tmp_path / "backup")
        team.node, team.api = second, Api(second)
        assert (team.admits(), team.admits(newer)) == (set(), {"room", "group"})


@pytest.mark.slow
@needs_release
def test_a_link_of_an_earlier_release_lasts_until_the_first_removal(tmp_path: Path) -> None:
    with Cluster(tmp_path, CONFIG, kind=ReleasedNode) as cluster:
        team = Team(cluster.nodes[0])
        for node in cluster.nodes:
            node.change_release(is_upgraded=True)
            cluster.start()
            dora = team.sign_up()
            assert team.places(dora) == {"room", "group"}
        for node in cluster.nodes:
            node.until_switched()

        assert team.admits() == {"room", "group"}
        team.node.run("room", "affiliate", team.room, dora.jid, "none")
        team.node.run("group", "remove", team.group, dora.jid)
        assert team.admits() == set()
