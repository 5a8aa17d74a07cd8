"""A club's first day: private rooms, the links that an organizer creates in a client, and members with accounts."""

import json
import re
import urllib.parse

import pytest

from harness.api import API, Api
from harness.client import Client
from harness.console import Console
from harness.endpoint import DOMAIN, Account
from harness.node import ROOT, Cluster, Node
from harness.oidc import Browser
from harness.postgres import store_config
from harness.released import ReleasedNode, needs_release
from harness.wait import until
from harness.xmpp import outcome

OTHER = "tenant.test"
PASSWORD = "a long password"
ADMIN = Account(f"admin@{DOMAIN}", PASSWORD)
BOSS = Account(f"boss@{OTHER}", PASSWORD)
CONFIG = f"""{API}
    xmpp.domains = ["{DOMAIN}", "{OTHER}"]
    xmpp.admins = ["{ADMIN.jid}"]
    xmpp.hosts = [{{ domain = "{OTHER}", admins = ["{BOSS.jid}"] }}]
    invitations = {{ enabled = true, by_users = false }}
    web.chat = true
"""
COMMANDS = "http://jabber.org/protocol/commands"
MUC = "http://jabber.org/protocol/muc"
INVITE = "urn:xmpp:invite#invite"
TEAM, ACCEPT, RESET = (f"urn:althing:commands:{name}" for name in ("invite-team", "invite-accept", "reset-link"))


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with store_config() as store, Node(tmp_path_factory.mktemp("club"), store + CONFIG) as started:
        started.add_user(ADMIN)
        started.add_user(BOSS)
        yield started


@pytest.fixture(scope="module")
def api(node):
    return Api(node)


def log_in(node, account):
    return Client(node, domain=account.jid.partition("@")[2]).open().log_in(account)


def submission(answers):
    fields = ""
    for name, values in answers.items():
        listed = values if isinstance(values, list) else [values]
        fields += f"<field var='{name}'>{''.join(f'<value>{value}</value>' for value in listed)}</field>"
    return f"<x xmlns='jabber:x:data' type='submit'>{fields}</x>"


def run(client, command, *forms):
    """Submits the forms of an ad-hoc command, and returns the last response."""
    response = client.ask("set", f"<command xmlns='{COMMANDS}' node='{command}'/>", client.domain)
    for answers in forms:
        if outcome(response) != "result":
            break
        head = f"<command xmlns='{COMMANDS}' node='{command}' sessionid='{response[0].get('sessionid')}'>"
        response = client.ask("set", f"{head}{submission(answers)}</command>", client.domain)
    return response


def fields(response):
    assert outcome(response) == "result"
    found = response.findall(".//{*}field")
    return {field.get("var"): [value.text for value in field.findall("{*}value")] for field in found}


def link_of(response):
    return fields(response)["landing-url"][0]


def accept(client, link):
    return run(client, ACCEPT, {"link": link}, {})


def invite(node, *words):
    return json.loads(node.run("invite", "--json", *words))


def uses(node, invitation):
    return next(row["uses"] for row in node.rows("invite", "list", "--all") if row["id"] == invitation["id"])


def open_page(node, link, **form):
    path = urllib.parse.urlsplit(link).path
    return Browser(node, None).request(path, urllib.parse.urlencode(form) if form else None)


def create_room(node, name, *options, owner=ADMIN):
    room = f"{name}@conference.{owner.jid.partition('@')[2]}"
    node.run("room", "create", room, "--owner", owner.jid, "--private", *options)
    return room


def members(api, room):
    return {member["user"] for member in api.items(f"/v1/rooms/{room}/members")}


def contacts(client):
    roster = client.ask("get", "<query xmlns='jabber:iq:roster'/>")
    return {item.get("jid") for item in roster.findall(".//{*}item") if item.get("subscription") == "both"}


@pytest.mark.gate
def test_a_private_room_is_the_same_from_the_command_line_console_api_and_web_chat(node, api):
    by_api, by_console, by_page = (f"{name}@conference.{DOMAIN}" for name in ("api", "console", "page"))
    by_command = create_room(node, "command")
    api.put(f"/v1/rooms/{by_api}", {})
    console = Console(node)
    console.submit(console.get("/console/rooms").form(task="create"), room=by_console, owner=ADMIN.jid)

    definition = re.search(r"PRIVATE_ROOM = \{(.*)\}", (ROOT / "server/web/lib/group.js").read_text())[1]
    options = {f"muc#roomconfig_{name}": value for name, value in re.findall(r'(\w+): "?(\w+)', definition)}
    client = log_in(node, ADMIN)
    client.send(f"<presence to='{by_page}/admin'><x xmlns='{MUC}'/></presence>")
    client.wait_for(".//{*}status[@code='110']")
    assert outcome(client.ask("set", f"<query xmlns='{MUC}#owner'>{submission(options)}</query>", by_page)) == "result"

    expected = api.get(f"/v1/rooms/{by_api}")["options"]
    assert expected["members_only"] and expected["shows_addresses"] and not expected["public"]
    for room in (by_command, by_console, by_page):
        assert api.get(f"/v1/rooms/{room}")["options"] == expected, room
    assert "already exists" in node.run("room", "create", by_api, "--owner", ADMIN.jid, "--private", fails=True)


@pytest.mark.gate
def test_an_organizer_invites_new_and_existing_users_from_a_client(node, api):
    room = create_room(node, "choir", "roomname=Sing <along>")
    organizer = log_in(node, ADMIN)
    assert room in [value.text for value in run(organizer, TEAM).findall(".//{*}option/{*}value")]
    link = link_of(run(organizer, TEAM, {"max_uses": 2, "group": "Choir", "rooms": room}))
    page = open_page(node, link).text
    assert "Choir" in page and "Sing &lt;along&gt;" in page and f"/chat/#invite={link.rpartition('/')[2]}" in page
    assert open_page(node, link, username="newcomer", password=PASSWORD).status == 200

    carol = node.add_user("carol")
    client = log_in(node, carol)
    offer = fields(run(client, ACCEPT, {"link": link}))
    assert offer == {"contact": [ADMIN.jid], "groups": ["Choir"], "rooms": ["Sing <along>"]}
    assert contacts(client) == set(), "nothing changes before the user consents"
    assert fields(accept(client, link)) == {"rooms": [room]}

    assert contacts(log_in(node, carol)) == {ADMIN.jid, f"newcomer@{DOMAIN}"}
    assert contacts(log_in(node, ADMIN)) >= {carol.jid, f"newcomer@{DOMAIN}"}
    assert members(api, room) == {ADMIN.jid, carol.jid, f"newcomer@{DOMAIN}"}
    assert [row["room"] for row in api.items(f"/v1/users/{carol.jid}/bookmarks")] == [room]
    assert open_page(node, link).status == 410
    assert link.rpartition("/")[2] not in node.log


@pytest.mark.gate
def test_a_link_admits_nobody_to_a_later_room_with_the_same_address(node, api):
    room, kept = create_room(node, "board"), create_room(node, "lounge")
    link = invite(node, "--max-uses", "5", "--room", f"{room},{kept}")["url"]
    api.delete(f"/v1/rooms/{room}")
    owner = node.add_user("owner")
    # The address is free once the old room's rows are deleted.
    body = {"only_create": True, "options": {"name": "Confidential"}, "members": [{"user": owner.jid}]}
    until(lambda: api.request("PUT", f"/v1/rooms/{room}", body).status < 300, "the room is created again")

    assert "Confidential" not in open_page(node, link).text
    assert open_page(node, link, username="stranger", password=PASSWORD).status == 200
    assert fields(accept(log_in(node, node.add_user("dave")), link)) == {"rooms": [kept]}
    assert members(api, room) == {owner.jid}
    assert len(members(api, kept)) == 3
    node.until_logged("another room has its address", room)


@pytest.mark.gate
def test_only_an_administrator_of_the_account_creates_its_reset_link(node):
    forgetful = node.add_user("forgetful")
    user = log_in(node, forgetful)
    assert [outcome(run(user, command)) for command in (TEAM, RESET)] == ["forbidden"] * 2
    assert outcome(run(log_in(node, BOSS), RESET, {"accountjid": forgetful.jid})) == "forbidden"

    admin = log_in(node, ADMIN)
    assert outcome(run(admin, RESET, {"accountjid": f"nobody@{DOMAIN}"})) == "item-not-found"
    link = link_of(run(admin, RESET, {"accountjid": forgetful.jid}))
    assert outcome(accept(user, link)) == "item-not-found"
    assert open_page(node, link, password="another password").status == 200
    log_in(node, Account(forgetful.jid, "another password"))


@pytest.mark.gate
def test_a_reset_link_ends_while_its_creator_is_disabled(node):
    target = node.add_user("target")
    link = link_of(run(log_in(node, ADMIN), RESET, {"accountjid": target.jid}))
    node.run("user", "disable", ADMIN.jid)
    try:
        assert open_page(node, link, password="another password").status == 404
    finally:
        node.run("user", "enable", ADMIN.jid)
    log_in(node, target)


@pytest.mark.slow
def test_accepting_again_takes_no_place_and_lifts_no_ban(node, api):
    guarded, room = create_room(node, "guarded"), create_room(node, "open")
    erin = node.add_user("erin")
    node.run("room", "affiliate", guarded, erin.jid, "outcast")
    invitation = invite(node, "--max-uses", "5", "--contact", ADMIN.jid, "--room", f"{guarded},{room}")
    client = log_in(node, erin)
    for _ in range(2):
        response = accept(client, invitation["url"])
        assert fields(response) == {"rooms": [room]}
        assert "banned" in response.findtext(".//{*}note")

    assert fields(accept(log_in(node, ADMIN), invitation["url"])) == {"rooms": [guarded, room]}
    assert uses(node, invitation) == 1
    affiliations = {row["user"]: row["affiliation"] for row in api.items(f"/v1/rooms/{guarded}/members")}
    assert affiliations == {ADMIN.jid: "owner", erin.jid: "outcast"}


@pytest.mark.slow
def test_accepting_keeps_the_title_of_a_bookmark(node, api):
    room, gil = create_room(node, "garden", "roomname=Garden"), node.add_user("gil")
    api.put(f"/v1/users/{gil.jid}/bookmarks/{room}", {"name": "My plot", "autojoin": False})
    assert fields(accept(log_in(node, gil), invite(node, "--room", room)["url"])) == {"rooms": [room]}
    [bookmark] = api.items(f"/v1/users/{gil.jid}/bookmarks")
    assert (bookmark["name"], bookmark["autojoin"]) == ("My plot", True)


@pytest.mark.slow
def test_a_refused_team_link_removes_only_the_group_that_it_has_created(node, api):
    node.run("group", "create", "Elders")
    organizer = log_in(node, ADMIN)
    for group in ("Elders", "Juniors"):
        assert outcome(run(organizer, TEAM, {"max_uses": 0, "group": group})) != "result"
    listed = node.run("group", "list")
    assert "Elders" in listed and "Juniors" not in listed


@pytest.mark.slow
def test_an_unsuitable_link_is_refused_and_stays_open(node):
    client = log_in(node, node.add_user("fay"))
    for words in (["--user", "reserved"], ["--no-contact"], ["--contact", BOSS.jid]):
        invitation = invite(node, *words)
        assert outcome(accept(client, invitation["url"])) == "not-acceptable", words
        assert uses(node, invitation) == 0
    assert "#invite=" not in open_page(node, invite(node, "--user", "named")["url"]).text

    revoked = invite(node)
    node.run("invite", "revoke", revoked["id"])
    for link in (revoked["url"], "no link", "0" * 24):
        assert outcome(accept(client, link)) == "item-not-found"
    assert contacts(client) == set()


@pytest.mark.slow
def test_the_link_of_an_ordinary_user_adds_one_contact(node):
    gus, hal, ida = (node.add_user(name) for name in ("gus", "hal", "ida"))
    link = link_of(run(log_in(node, gus), INVITE))
    assert "&amp;invite=" in open_page(node, link).text
    assert outcome(accept(log_in(node, hal), f"Join me at {link}.")) == "result"
    assert outcome(accept(log_in(node, ida), link)) == "item-not-found"
    assert contacts(log_in(node, gus)) == {hal.jid}


@pytest.mark.slow
def test_a_domain_administrator_invites_only_into_that_domain(node, api):
    own, foreign = create_room(node, "own", owner=BOSS), create_room(node, "foreign")
    node.run("room", "affiliate", foreign, BOSS.jid, "member")
    boss = log_in(node, BOSS)
    assert outcome(run(boss, TEAM, {"max_uses": 2, "rooms": foreign})) == "bad-request"
    for number in ("0", "1001", "-1", "many"):
        assert outcome(run(boss, TEAM, {"max_uses": number})) == "not-acceptable", number
    assert outcome(boss.ask("set", f"<command xmlns='{COMMANDS}' node='{TEAM}'/>", DOMAIN)) == "forbidden"

    for _ in range(2):
        assert link_of(run(boss, TEAM, {"max_uses": 2, "group": "Staff", "rooms": own}))
    assert [row.get("domain") for row in api.items("/v1/groups") if row["group"] == "Staff"] == [OTHER]


@pytest.mark.slow
@needs_release
def test_the_links_of_an_earlier_release_can_be_accepted_after_a_rolling_upgrade(tmp_path):
    with Cluster(tmp_path, f"{API}invitations.enabled = true", kind=ReleasedNode) as cluster:
        first, *others = cluster.nodes
        first.add_user(ADMIN)
        carol, room = first.add_user("carol"), f"team@conference.{DOMAIN}"
        first.run("room", "create", room, "--owner", ADMIN.jid, "membersonly=true")
        before = invite(first, "--max-uses", "5", "--room", room)

        first.change_release(is_upgraded=True)
        cluster.start()
        private = create_room(first, "private")
        during = invite(first, "--max-uses", "5", "--room", private)
        assert open_page(first, during["url"], username="newcomer", password=PASSWORD).status == 200

        for node in others:
            node.change_release(is_upgraded=True)
            cluster.start()
        for node in cluster.nodes:
            node.until_switched()
        for node, invitation, expected in zip(others, (before, during), (room, private)):
            assert fields(accept(log_in(node, carol), invitation["url"])) == {"rooms": [expected]}
        assert members(Api(first), private) == {ADMIN.jid, carol.jid, f"newcomer@{DOMAIN}"}
