"""The bundled plug-in `restapi`, which serves Openfire's REST API."""

import base64
import random
from concurrent.futures import ThreadPoolExecutor
from xml.etree import ElementTree

import pytest

from harness.client import Client
from harness.endpoint import DOMAIN, Account
from harness.node import ROOT, Node
from harness.oidc import Provider
from harness.restapi import CONFIG, RestApi
from harness.scim import Scim
from harness.wait import until
from harness.xmpp import name, outcome

pytestmark = pytest.mark.gate

ROOMS = f"conference.{DOMAIN}"
ANY_FORMAT = {"Accept": "*/*"}


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Node(tmp_path_factory.mktemp("restapi"), CONFIG + f'xmpp.admins = ["admin@{DOMAIN}"]\n') as started:
        yield started


@pytest.fixture(scope="module")
def rest(node):
    return RestApi(node)


def create(rest, prefix, **fields):
    account = Account.unique(prefix)
    assert (
        rest.request("POST", "users", {"username": account.user, "password": account.password, **fields}).status == 201
    )
    return account


def address(account):
    return f"{account.user}@{DOMAIN}"


def roster(rest, account):
    items = rest.call("GET", f"users/{account.user}/roster")["rosterItem"]
    return {item["jid"]: item["subscriptionType"] for item in items}


def enter(client, room):
    """Returns the condition of the error, or an empty string."""
    occupant = f"{room}@{ROOMS}/me"
    client.send(f"<presence to='{occupant}'><x xmlns='http://jabber.org/protocol/muc'/></presence>")
    while name(stanza := client.receive()) != "presence" or stanza.get("from") != occupant:
        pass
    return outcome(stanza)


def test_a_request_needs_the_secret_and_a_listed_address(node, rest):
    def basic(password):
        return "Basic " + base64.b64encode(f"admin:{password}".encode()).decode()

    for wrong in ("", rest.secret[:-1], rest.secret + "0", basic("wrong"), "Basic ?", f"Bearer {rest.api.key}"):
        assert rest.refusal("GET", "users", Authorization=wrong).startswith("401 ")
    rest.call("GET", "users", Authorization=basic(rest.secret))

    # The last network begins with the same bits as 127.0.0.0/8.
    elsewhere = RestApi(node, "elsewhere", addresses="192.0.2.7, 128.0.0.0/1, ::1, 7f00::/8")
    assert '"addresses"' in elsewhere.refusal("GET", "users", **{"X-Forwarded-For": "192.0.2.7"})
    mistakes = [{"settings": {"addresses": text}} for text in (None, ",", "10.0.0.0/33", "10.0.0.0/", "a.example")]
    for change in (*mistakes, {"secrets": {"secret": "short"}}, {"domains": []}, {"settings": {"ignore": "password"}}):
        assert rest.api.request("PUT", "/v1/plugins/elsewhere", change).error == "invalid", change


def test_what_is_not_supported_says_so(rest):
    ann = create(rest, "ann")
    for method, path, body in [
        ("GET", "system/properties", None),
        ("POST", "messages/users", {"body": "Hello"}),
        ("GET", f"users/{ann.user}/vcard", None),
        ("PUT", f"users/{ann.user}", {"username": "renamed"}),
        ("PUT", f"users/{ann.user}", {"expires": "tomorrow"}),
        ("GET", "chatrooms?servicename=other", None),
        ("POST", "chatrooms/lobby/members/group/staff", None),
    ]:
        assert "not supported" in rest.refusal(method, path, body), path


@pytest.mark.quick
def test_a_user_is_created_locked_out_and_deleted(node, rest):
    ann = create(rest, "ann", name="Ann", email="ann@mail.example", properties=[{"key": "desk", "value": "7"}])
    path = f"users/{ann.user}"
    assert rest.refusal("POST", "users", {"username": ann.user, "password": "another one"}).startswith(
        "409 UserAlready"
    )
    assert [user["email"] for user in rest.call("GET", "users?propertyKey=desk")["users"]] == ["ann@mail.example"]
    profile = rest.api.get(f"/v1/users/{address(ann)}/profile")
    assert (profile["full_name"], profile["email"]) == ("Ann", None)

    client = Client(node).open().log_in(ann, resource="phone")
    (session,) = rest.call("GET", f"sessions/{ann.user}")["sessions"]
    assert session["sessionId"] == f"{address(ann)}/phone"
    rest.call("POST", f"lockouts/{ann.user}")
    client.stream_error()
    rest.call("PUT", path, {"password": ann.password})
    assert Client(node).open().send_password(ann).result() == "account-disabled"
    rest.call("DELETE", f"lockouts/{ann.user}")
    Client(node).open().log_in(ann)

    rest.call("DELETE", path)
    for method, missing in (
        ("GET", path),
        ("DELETE", path),
        ("POST", f"lockouts/{ann.user}"),
        ("GET", f"{path}/roster"),
    ):
        assert rest.refusal(method, missing).startswith("404 UserNotFoundException")
    rest.call("POST", "users", {"username": ann.user, "password": "another one"})
    assert rest.call("GET", path) == {"username": ann.user, "properties": []}


@pytest.mark.slow
def test_ending_a_lockout_overrides_the_operator_but_not_the_identity_provider(tmp_path):
    with Provider() as provider, Node(tmp_path, CONFIG + provider.config()) as node:
        rest, scim = RestApi(node), Scim(node)
        ann, lockout = f"ann@{DOMAIN}", "lockouts/ann"
        person = scim.create(userName=ann)
        is_disabled = lambda: rest.api.get(f"/v1/users/{ann}")["disabled"]
        # An imported lockout is such a disabled account.
        node.run("user", "disable", ann)
        assert [rest.request("DELETE", lockout).status for _ in range(2)] == [200, 200]
        assert not is_disabled()

        assert scim.replace(person, userName=ann, active=False) == 200
        assert [rest.request("POST", lockout).status for _ in range(2)] == [201, 201]
        assert rest.refusal("DELETE", lockout).startswith("409 NotAllowedException")
        assert is_disabled()
        rest.call("POST", lockout)
        assert scim.replace(person, userName=ann, active=True) == 200
        assert is_disabled()
        rest.call("DELETE", lockout)
        assert not is_disabled()


@pytest.mark.slow
def test_a_lockout_ends_with_its_account(node, rest):
    ann = create(rest, "ann")
    account = {"username": ann.user, "password": ann.password}
    rest.call("POST", f"lockouts/{ann.user}")
    assert rest.refusal("POST", "users", account).startswith("409 ")
    assert Client(node).open().send_password(ann).result() == "account-disabled"
    rest.call("DELETE", f"users/{ann.user}")
    assert rest.refusal("DELETE", f"lockouts/{ann.user}").startswith("404 ")
    rest.call("POST", "users", account)
    Client(node).open().log_in(ann)


def test_xml_is_the_default_and_the_older_json_is_read(rest):
    ann = create(rest, "ann", properties={"property": {"@key": "desk", "@value": "7"}})
    path = f"users/{ann.user}"
    assert rest.call("GET", path, **ANY_FORMAT).find("properties/property").attrib == {"key": "desk", "value": "7"}
    body = "<?xml version='1.0'?>\n<user><!-- <a> --><name>A &amp; <![CDATA[<B>]]>&#x21;</name>\n<properties/></user>"
    rest.call("PUT", path, body)
    assert rest.call("GET", path) == {"username": ann.user, "name": "A & <B>!", "properties": []}
    assert rest.call("GET", f"users?search={ann.user}", **ANY_FORMAT).findtext("user/name") == "A & <B>!"
    for wrong in ("<user>", "<group/>", "<user/><user/>", "<!DOCTYPE user><user/>", "<user><name>&a;</name></user>"):
        assert rest.refusal("PUT", path, wrong).startswith("400 "), wrong
    assert rest.refusal("PUT", path, "<user>" * 5000).startswith("400 ")
    assert rest.refusal("PUT", path, f"<user>{'<a/>' * 20000}</user>").startswith("413 ")
    assert rest.request("PUT", path, "<user>", **ANY_FORMAT).json.findtext("exception") == "IllegalArgumentException"


@pytest.mark.slow
def test_any_text_survives_xml_and_damaged_xml_is_no_failure(rest):
    path = f"users/{create(rest, 'ann').user}"
    generator = random.Random(1)
    pieces = [*"<>&\"'/=; aä😀", "]]>", "&amp;", "&#", "<!--", "<?", "<![CDATA[", "</email>", "<__proto__/>"]
    for _ in range(300):
        text = "".join(generator.choices(pieces, k=6))
        user = ElementTree.Element("user")
        ElementTree.SubElement(user, "email").text = text
        ElementTree.SubElement(ElementTree.SubElement(user, "properties"), "property", key=text, value=text)
        body = ElementTree.tostring(user, encoding=generator.choice(["unicode", "ascii"]))
        body = body if isinstance(body, str) else body.decode()
        rest.call("PUT", path, body)
        stored = rest.call("GET", path, **ANY_FORMAT)
        assert (stored.findtext("email"), stored.find("properties/property").get("value")) == (text, text)
        cut = generator.randrange(len(body))
        damaged = body[:cut] + generator.choice(pieces) + body[cut + generator.randrange(4) :]
        assert rest.request("PUT", path, damaged).status in (200, 400), damaged


def test_each_side_of_a_contact_has_its_own_requests(node, rest):
    ann, ben = create(rest, "ann"), create(rest, "ben")
    rest.call("POST", f"users/{ann.user}/roster", {"jid": address(ben), "subscriptionType": 3})
    assert (roster(rest, ann), roster(rest, ben)) == ({address(ben): 3}, {})
    item = f"<rosterItem><jid>{address(ann)}</jid><subscriptionType>3</subscriptionType></rosterItem>"
    rest.call("POST", f"users/{ben.user}/roster", item)
    assert rest.refusal("POST", f"users/{ben.user}/roster", item).startswith("409 ")

    watcher, watched = (Client(node).open().log_in(account) for account in (ann, ben))
    watcher.send("<presence/>")
    watcher.sync()
    watched.send("<presence><status>here</status></presence>")
    watcher.wait_for("{jabber:client}status")
    rest.call("DELETE", f"users/{ben.user}/roster/{address(ann)}")
    while watcher.receive().get("type") != "unavailable":
        pass
    assert (roster(rest, ann), roster(rest, ben)) == ({address(ben): 0}, {})
    rest.call("DELETE", f"users/{ann.user}/roster/{address(ben)}")


def test_only_a_shared_group_makes_contacts(rest):
    ann, ben = create(rest, "ann"), create(rest, "ben")
    group = {
        "name": "Sales/EU",
        "description": "",
        "admins": [address(ann)],
        "members": [address(ben)],
        "shared": False,
    }
    path = "groups/Sales%2FEU"
    rest.call("POST", "groups", group)
    assert rest.call("GET", path) == group
    assert roster(rest, ann) == {}
    rest.call("PUT", path, group | {"shared": True})
    until(lambda: roster(rest, ann) == {address(ben): 3}, "the members are contacts")
    assert rest.call("GET", path) == group | {"shared": True}
    assert "SharedGroupException" in rest.refusal("DELETE", f"users/{ann.user}/roster/{address(ben)}")
    rest.call("PUT", path, group)
    assert (roster(rest, ann), rest.call("GET", path)) == ({}, group)
    assert rest.call("GET", f"users/{ben.user}/groups") == {"groupnames": ["Sales/EU"]}

    rest.api.delete(f"/v1/users/{address(ben)}")
    until(lambda: rest.call("GET", path)["members"] == [], "the deleted user has left the group")
    rest.call("DELETE", path)
    rest.call("POST", "groups", {"name": "Sales/EU"})
    assert rest.call("GET", f"users/{ann.user}/groups") == {"groupnames": []}


@pytest.mark.slow
def test_a_restored_user_returns_to_its_groups(tmp_path):
    with Node(tmp_path, CONFIG) as node:
        rest = RestApi(node)
        source = (ROOT / "server/plugins/bundled/restapi.js").read_text()
        rest.api.put("/v1/plugins/restapi", {"source": source.replace('every("1d"', 'every("1s"')})
        ann = create(rest, "ann", email="ann@mail.example")
        rest.call("POST", f"users/{ann.user}/groups/staff")
        node.run("backup", tmp_path / "backup")
        rest.call("DELETE", f"users/{ann.user}")
        assert rest.call("GET", "groups/staff")["members"] == []
        node.run("restore", "--user", address(ann), tmp_path / "backup")
        assert rest.call("GET", f"users/{ann.user}")["email"] == "ann@mail.example"
        until(lambda: rest.call("GET", "groups/staff")["members"] == [address(ann)], "the group lists the user")


def test_concurrent_requests_fill_one_new_group(rest):
    accounts = [create(rest, "user") for _ in range(6)]
    with ThreadPoolExecutor(len(accounts)) as pool:
        list(pool.map(lambda account: rest.call("POST", f"users/{account.user}/groups/new"), accounts))
    assert set(rest.call("GET", "groups/new")["members"]) == set(map(address, accounts))


def test_a_server_wide_group_from_an_import_is_managed(rest):
    ann = create(rest, "ann")
    rest.api.put("/v1/groups/imported", {})
    assert {"name": "imported", "shared": True} in rest.call("GET", "groups")["groups"]
    rest.call("POST", f"users/{ann.user}/groups", "<groups><groupname>imported</groupname></groups>")
    assert [member["user"] for member in rest.api.get("/v1/groups/imported")["members"]] == [address(ann)]
    rest.call("DELETE", f"users/{ann.user}/groups/imported")
    assert rest.call("GET", "groups/imported")["members"] == []


def test_a_room_admits_only_its_current_members(node, rest):
    ann, ben = create(rest, "ann"), create(rest, "ben")
    room = {"roomName": "team", "subject": "Plans", "membersOnly": "true", "members": {"member": address(ann)}}
    owners = [address(create(rest, "owner"))]
    rest.call("POST", "chatrooms", room | {"persistent": True, "owners": owners})
    assert "team" not in [room["roomName"] for room in rest.call("GET", "chatrooms")["chatRooms"]]
    member, stranger = (Client(node).open().log_in(account, resource="phone") for account in (ann, ben))
    assert (enter(stranger, "team"), enter(member, "team")) == ("registration-required", "")
    assert member.wait_for("{jabber:client}subject").findtext("{*}subject") == "Plans"
    (occupant,) = rest.call("GET", "chatrooms/team/occupants")["occupants"]
    assert (occupant["userAddress"], occupant["affiliation"]) == (f"{address(ann)}/phone", "member")

    rest.call("PUT", "chatrooms/team", {"roomName": "team", "membersOnly": True, "persistent": True, "owners": owners})
    assert rest.call("GET", "chatrooms/team/occupants")["occupants"] == []
    assert rest.call("GET", "chatrooms/team")["subject"] == ""
    rest.call("POST", f"chatrooms/team/outcasts/{ben.user}")
    assert rest.refusal("DELETE", f"chatrooms/team/members/{ben.user}").startswith("409 ")
    assert enter(stranger, "team") == "forbidden"
    assert rest.refusal("POST", f"chatrooms/missing/members/{ben.user}").startswith("404 RoomNotFoundException")


def test_writing_back_a_room_keeps_its_password_and_bans(node, rest):
    room = {"roomName": "vault", "password": "sesame", "persistent": True, "outcasts": ["spam.example"]}
    rest.call("POST", "chatrooms", room)
    before = rest.call("GET", "chatrooms/vault")
    rest.call("PUT", "chatrooms/vault", before)
    xml = rest.call("GET", "chatrooms/vault", **ANY_FORMAT)
    rest.call("PUT", "chatrooms/vault", ElementTree.tostring(xml, encoding="unicode"))
    assert rest.call("GET", "chatrooms/vault") == before
    assert before["outcasts"] == ["spam.example"]
    assert enter(Client(node).open().log_in(create(rest, "ben")), "vault") == "not-authorized"


def test_updating_a_room_does_not_delete_its_archive(rest):
    room = f"diary@{ROOMS}"
    rest.api.put(f"/v1/rooms/{room}", {})
    rest.api.post("/v1/messages", {"from": room, "to": room, "body": "Keep this"})
    assert "not supported" in rest.refusal("PUT", "chatrooms/diary", {"roomName": "diary", "logEnabled": False})
    rest.call("PUT", "chatrooms/diary", {"roomName": "diary"})
    assert rest.call("GET", "chatrooms/diary")["logEnabled"] is True
    assert [message["body"] for message in rest.api.items(f"/v1/rooms/{room}/messages")] == ["Keep this"]


def test_a_restriction_is_refused_unless_the_operator_ignores_it(node, rest):
    restrictions = {
        "canChangeNickname": False,
        "loginRestrictedToNickname": True,
        "registrationEnabled": False,
        "broadcastPresenceRoles": ["moderator"],
        "outcastGroups": ["guests"],
        "persistent": False,
        "subject": "Nobody can set this",
    }
    for field, value in restrictions.items():
        assert "not supported" in rest.refusal("POST", "chatrooms", {"roomName": "strict", field: value}), field
    assert rest.refusal("GET", "chatrooms/strict").startswith("404 ")

    lenient = RestApi(node, "lenient", ignore="canChangeNickname")
    room = {"roomName": "strict", "persistent": True, "canChangeNickname": False}
    assert "loginRestricted" in lenient.refusal("POST", "chatrooms", room | {"loginRestrictedToNickname": True})
    lenient.call("POST", "chatrooms", room)
    assert lenient.call("GET", "chatrooms/strict")["canChangeNickname"] is True
    assert "not applied: canChangeNickname" in node.run("plugin", "logs", "lenient")


def test_an_owner_s_rules_for_nicknames_are_reported_and_kept(node, rest):
    ann = create(rest, "ann")
    rest.call("POST", "chatrooms", {"roomName": "named", "persistent": True, "owners": [address(ann)]})
    fields = {
        "x-muc#roomconfig_canchangenick": 0,
        "x-muc#roomconfig_reservednick": 1,
        "x-muc#roomconfig_registration": 0,
        "muc#roomconfig_presencebroadcast": "moderator",
    }
    form = "".join(f"<field var='{var}'><value>{value}</value></field>" for var, value in fields.items())
    query = (
        f"<query xmlns='http://jabber.org/protocol/muc#owner'><x xmlns='jabber:x:data' type='submit'>{form}</x></query>"
    )
    assert outcome(Client(node).open().log_in(ann).ask("set", query, f"named@{ROOMS}")) == "result"

    room = rest.call("GET", "chatrooms/named")
    lifted = {
        "canChangeNickname": True,
        "loginRestrictedToNickname": False,
        "registrationEnabled": True,
        "broadcastPresenceRoles": ["moderator", "visitor"],
    }
    assert [room[field] for field in lifted] == [False, True, False, ["moderator"]]
    rest.call("PUT", "chatrooms/named", room)
    for field, value in lifted.items():
        assert f"not supported: {field}" in rest.refusal("PUT", "chatrooms/named", room | {field: value})
    assert rest.call("GET", "chatrooms/named") == room


def test_the_secret_does_not_control_an_administrator(rest):
    rest.api.put(f"/v1/users/admin@{DOMAIN}", {"password": "a long password"})
    assert rest.refusal("PUT", "users/admin", {"password": "taken over"}).startswith("403 ")
    rest.api.put(f"/v1/rooms/old@{ROOMS}", {"members": [{"user": f"admin@{DOMAIN}", "affiliation": "owner"}]})
    rest.call("PUT", "chatrooms/old", {"roomName": "old", "persistent": True})
    assert rest.call("GET", "chatrooms/old/owners") == {"owners": [f"admin@{DOMAIN}"]}
