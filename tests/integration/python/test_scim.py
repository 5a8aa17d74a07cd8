"""The bundled plug-in `scim`, as identity providers use it."""

import random
import secrets
from urllib.parse import quote

import pytest

from harness import postgres
from harness.api import Api, create_key
from harness.client import Client
from harness.endpoint import DOMAIN, Account
from harness.node import Node
from harness.oidc import Browser, Provider
from harness.scim import CONFIG, Scim, members
from harness.sources import attempt, begin_plain
from harness.wait import eventually, until

pytestmark = pytest.mark.gate

SETTINGS = f"""{CONFIG}
xmpp.admins = ["boss@{DOMAIN}", "deputy@{DOMAIN}"]
sources.local_accounts = ["bot@{DOMAIN}"]
console.roles = [{{ role = "auditor", groups = ["staff"] }}]
"""


@pytest.fixture(scope="module")
def provider():
    with Provider() as started:
        yield started


@pytest.fixture(scope="module", params=postgres.both_stores())
def node(request, tmp_path_factory, provider):
    config = SETTINGS + provider.config(roster_groups={"Staff": "staff"})
    with postgres.store_config(request.param) as store, Node(tmp_path_factory.mktemp("scim"), config + store) as node:
        yield node


@pytest.fixture(scope="module")
def scim(node):
    return Scim(node)


@pytest.fixture
def browser(node, provider):
    return Browser(node, provider)


def phone(browser, person):
    browser.person = person
    return Account(person.jid, browser.device_password())


def user(scim, jid):
    return scim.api.get(f"/v1/users/{quote(jid)}")


def id_of(path):
    return path.split("/")[-1]


def until_staff(scim, people, expected):
    """Waits until `expected` says who is in the roster group."""
    observe = lambda: [bool(user(scim, person.jid)["groups"]) for person in people]
    eventually(observe, lambda found: found == expected, f"the roster group has {expected}")


# Promise 24.
@pytest.mark.quick
def test_a_person_joins_leaves_and_returns(node, provider, scim, browser):
    ann = provider.add()
    assert scim.request("POST", "/Users", {"userName": ann.jid}, token="wrong").status == 401
    assert scim.find(userName=ann.jid) == []
    path = scim.create(userName=ann.jid, externalId="not-her-sub", displayName="Ann Lee", password="from Okta")
    assert scim.find(userName=ann.jid.upper()) == scim.find(externalId="not-her-sub") == [path]
    assert scim.request("POST", "/Users", {"userName": ann.jid}).json["scimType"] == "uniqueness"
    assert "Ann Lee" in scim.api.get(f"/v1/users/{ann.jid}/profile").values()
    assert "password" not in scim.get(path) and attempt(node, ann.jid, "from Okta") == "not-authorized"

    device = phone(browser, ann)
    client = Client(node).open().log_in(device)
    for _ in range(2):
        assert scim.patch(path, {"op": "Replace", "path": "active", "value": "False"}) == 200
    client.stream_error()
    assert attempt(node, ann.jid, device.password) == "account-disabled"
    assert scim.replace(path, title="Gone") == 200 and scim.get(path)["active"] is False

    # The provider may have matched a successor by name.
    assert scim.replace(path, active=True) == 200
    assert browser.log_in(provider.add(device.user), "account").status == 403
    assert "suspended" in "".join(begin_plain(node, ann.jid, device.password).stream_error().itertext())
    browser.log_in(ann, "account")
    Client(node).open().log_in(device)


def test_a_person_renamed_before_their_first_login_leaves_no_account_to_a_namesake(provider, scim, browser):
    namesake = provider.add()
    assert scim.replace(scim.create(userName=namesake.jid), userName=provider.add().jid) == 200
    assert "belongs to another person" in browser.log_in(namesake, "account").text


def test_claims_and_provisioned_groups_add_up(provider, scim, browser):
    ann = provider.add(groups=["an object id"])
    path = scim.create(userName=ann.jid)
    group = scim.create("/Groups", displayName=ann.jid, externalId="staff", members=members([path]))
    assert browser.log_in(ann, "account").status == 200
    until_staff(scim, [ann], [True])
    ann.claims["groups"] = ["staff"]
    assert browser.log_in(ann, "account").status == 200
    assert scim.request("DELETE", group).status == 204 and user(scim, ann.jid)["groups"]
    ann.claims["groups"] = ["an object id"]
    assert browser.log_in(ann, "account").status == 200
    until_staff(scim, [ann], [False])


def test_a_leaver_is_in_no_roster_group_until_they_return(provider, scim):
    ann = provider.add()
    path = scim.create(userName=ann.jid, externalId=ann.jid)
    group = scim.create("/Groups", displayName=ann.jid, externalId="staff", members=members([path]))
    for active in (True, False, True):
        assert scim.replace(path, active=active) == 200
        until_staff(scim, [ann], [active])
    assert scim.request("DELETE", path).status == 204 and scim.members_of(group) == set()
    assert scim.create(userName=ann.jid, externalId=ann.jid) == path
    until_staff(scim, [ann], [False])


def test_a_leavers_account_is_kept_and_not_revived_by_a_successor(provider, scim):
    jid = provider.add().jid
    path, successor = (
        scim.create(userName=jid, externalId="old"),
        {"userName": jid, "externalId": "new", "active": True},
    )
    assert scim.replace(path, active=False) == 200
    assert scim.request("PUT", path, successor).status == 409
    total = scim.get("/Users", count=0)["totalResults"]
    assert [scim.request(method, path).status for method in ("DELETE", "DELETE", "GET")] == [204, 404, 404]
    assert scim.find(userName=jid) == [] and scim.get("/Users", count=0)["totalResults"] == total - 1
    assert "has left" in scim.request("POST", "/Users", successor).json["detail"]
    assert user(scim, jid)["disabled"]
    assert scim.create(userName=jid, externalId="old") == path and not user(scim, jid)["disabled"]

    scim.node.run("user", "delete", jid)
    assert scim.create(**successor) != path
    assert scim.request("DELETE", path).status == 404


@pytest.mark.parametrize("operator_is_first", [True, False])
def test_it_enables_only_what_it_has_disabled(provider, scim, operator_is_first):
    jid = provider.add().jid
    path = scim.create(userName=jid, active=operator_is_first)
    scim.api.put(f"/v1/users/{jid}", {"disabled": True})
    assert [scim.replace(path, active=active) for active in (False, True)] == [200, 200]
    assert user(scim, jid)["disabled"]


def test_a_bad_attribute_or_a_help_desk_does_not_let_a_leaver_in(provider, scim):
    jid = provider.add().jid
    path = scim.create(userName=jid, externalId=jid)
    assert scim.replace(path, title=7, active=False) == 400 and user(scim, jid)["disabled"]
    scim.api.put(f"/v1/users/{jid}", {"disabled": False})
    assert user(scim, jid)["sign_on"]["suspended"]
    assert scim.request("PUT", path, {"userName": jid, "title": "x" * 6000, "active": False}).status == 413
    assert user(scim, jid)["disabled"]
    # Okta can rename a person in this way.
    assert scim.create(userName=f"new-{jid}", externalId=jid) == path and not user(scim, jid)["disabled"]


def test_earlier_and_renamed_people_are_found(tmp_path, provider):
    # Once an external id has equalled `sub`, a domain refuses the logins of the other tests, whose ids differ.
    with Node(tmp_path, CONFIG + provider.config()) as node:
        scim = Scim(node)
        earlier, renamed, late = (provider.add() for _ in range(3))
        paths = [scim.create(userName=f"maiden-{late.jid}")]
        assert scim.replace(paths[0], userName=late.jid) == 200
        for person in (earlier, renamed, late):
            assert Browser(node, provider).log_in(person, "account").status == 200
        paths += [*scim.find(userName=earlier.jid), *scim.find(externalId=renamed.claims["sub"])]
        assert scim.create(userName=f"new-{renamed.jid}", externalId=renamed.claims["sub"]) == paths[2]
        assert scim.find(userName=renamed.jid) == []
        for person, path in zip((late, earlier, renamed), paths, strict=True):
            assert scim.replace(path, userName=f"newest-{person.jid}") == 200
            assert scim.find(userName=f"newest-{person.jid}") == [path]
            assert scim.replace(path, active=False) == 200 and user(scim, person.jid)["disabled"]


def test_an_unlinked_account_is_deactivated_and_gets_its_groups_once_it_is_linked(node, provider, scim, browser):
    account = node.add_user()
    path = scim.create(userName=account.jid)
    scim.create("/Groups", displayName=account.jid, externalId="staff", members=members([path]))
    client = Client(node).open().log_in(account)
    assert scim.replace(path, active=False) == 200 and scim.get(path)["active"] is False
    client.stream_error()
    assert attempt(node, *account) == "account-disabled"
    # Without an id, the provider may mean a namesake.
    assert scim.replace(path, active=True) == 409 and attempt(node, *account) == "account-disabled"
    node.run("user", "enable", account.jid)
    assert scim.replace(path, active=True) == 200 and not user(scim, account.jid)["disabled"]
    assert not user(scim, account.jid)["groups"]
    person = provider.add(account.user)
    browser.submit(browser.log_in(person, "account").form(password=""), password=account.password)
    until_staff(scim, [person], [True])


def test_administrators_can_be_deactivated_but_not_created_or_taken_over(node, provider, scim, browser):
    for name, status in (("deputy", 409), ("bot", 409), ("ann@other.test", 400)):
        assert scim.request("POST", "/Users", {"userName": name}).status == status
    boss, other = provider.add("boss"), provider.add()
    lesser = Api(node, create_key(node, "--scope", "users:write"))
    assert lesser.request("DELETE", f"/v1/users/{other.jid}/binding").status == 403
    assert browser.log_in(boss, "account").status == 403
    node.run("directory", "adopt", boss.jid)
    path = scim.create(userName=boss.jid, externalId=other.claims["sub"])
    assert boss.jid not in browser.log_in(other, "account").text
    client = Client(node).open().log_in(phone(browser, boss))
    assert scim.request("DELETE", path).status == 204
    client.stream_error()


def test_groups_fill_rosters_and_grant_no_role(provider, scim, browser):
    people = [provider.add(), provider.add(), provider.add("zoë")]
    ann, ben, zoe = ({"value": id_of(scim.create(userName=person.jid))} for person in people)
    group = scim.create("/Groups", displayName="team", members=[ann])
    assert scim.request("POST", "/Groups", {"displayName": "Team"}).status == 409
    assert scim.patch(group, {"op": "Add", "path": "members", "value": [ben | {"$ref": None}, zoe]}) == 204
    until_staff(scim, people, [False] * 3)
    assert scim.replace(group, id=id_of(group), displayName="staff") == 204
    assert browser.log_in(people[0], "console").status == 403
    until_staff(scim, people, [True] * 3)
    assert scim.patch(group, {"op": "Remove", "path": "members", "value": [ann]}) == 204
    assert scim.patch(group, {"op": "remove", "path": f'members[value eq "{ben["value"]}"]'}) == 204
    until_staff(scim, people, [False, False, True])
    assert [scim.find("/Groups", id=id_of(group), members=each["value"]) for each in (ann, zoe)] == [[], [group]]
    assert "members" not in scim.get(group, excludedAttributes="members")

    scim.node.run("user", "delete", people.pop().jid)
    until(lambda: scim.get(group)["members"] == [], "the deleted account has left the group")
    assert scim.request("PUT", group, {"displayName": "other", "externalId": "staff", "members": [ben]}).status == 200
    until_staff(scim, people, [False, True])
    assert scim.request("DELETE", group).status == 204
    until_staff(scim, people, [False, False])


def test_a_name_that_two_groups_share_lasts_until_both_are_left(provider, scim):
    ann = provider.add()
    path = scim.create(userName=ann.jid)
    shared = {"externalId": "staff", "members": members([path, "/Users/no such id"])}
    left, renamed, deleted, last = (scim.create("/Groups", displayName=f"{n} {ann.jid}", **shared) for n in range(4))
    assert scim.members_of(last) == {path}
    assert scim.change_members(left, "remove", path) == scim.replace(renamed, externalId="other") == 204
    assert scim.request("DELETE", deleted).status == 204
    until_staff(scim, [ann], [True])
    assert scim.change_members(last, "remove", path) == 204
    until_staff(scim, [ann], [False])


def test_a_failed_patch_changes_nothing_but_deactivates(provider, scim):
    ann, ben = provider.add(), provider.add()
    path, other = (scim.create(userName=person.jid, title="Clerk") for person in (ann, ben))
    group = scim.create("/Groups", displayName=ann.jid, externalId="staff", members=members([path]))
    scim.create("/Groups", displayName=ben.jid)
    observe = lambda: [scim.get(path), scim.get(group), scim.api.get(f"/v1/users/{ann.jid}/profile")]
    before = observe()
    replace = lambda name, value: {"op": "replace", "path": name, "value": value}
    malformed = [{"op": "move"}, replace("emails[", "a"), replace("displayName", 7)]

    for mistake in (*malformed, replace("displayName", ben.jid)):
        assert scim.patch(group, replace("members", members([other])), replace("externalId", "x"), mistake) >= 400
    until_staff(scim, [ann, ben], [True, False])
    changes = {"title": "Boss", "externalId": ann.jid, "name.givenName": "Ann", "emails.value": ann.jid}
    steps = [replace(name, value) for name, value in changes.items()]
    for mistake in (*malformed, replace("userName", ben.jid), replace("displayName", "Ann\0")):
        assert scim.patch(path, *steps, mistake) in (400, 409), mistake
        assert observe() == before and scim.find(emails=ann.jid) == [], mistake
        assert scim.patch(path, *steps, mistake, replace("active", "False")) in (400, 409), mistake
        assert scim.get(path) == before[0] | {"active": False}, mistake
        assert scim.patch(path, replace("active", True), mistake) in (400, 409), mistake
        assert user(scim, ann.jid)["disabled"] and scim.replace(path, active=True) == 200


def test_users_are_found_by_email_address(provider, scim):
    ann = provider.add()
    work, home, new = (f"{name}/{ann.jid}" for name in ("work", "home", "new"))
    emails = [{"type": "work", "value": work}, {"type": "home", "value": home}]
    path = scim.create(userName=ann.jid, emails=emails)
    assert scim.find_by_email(work.upper()) == scim.find(**{'emails[type eq "work"]': work}) == [path]
    assert scim.find_by_email(home) == scim.find_by_email(ann.jid) == []
    assert scim.find(**{"emails.value": home}) == scim.find(userName=ann.jid, emails=home) == [path]
    assert scim.patch(path, {"op": "Replace", "path": 'emails[type eq "work"].value', "value": new}) == 200
    assert scim.find_by_email(work) == [] and scim.find_by_email(new) == [path]

    ben = provider.add()
    other = scim.create(userName=ben.jid, emails=[{"type": "work", "value": new}])
    assert sorted(scim.find_by_email(new)) == sorted([path, other])
    assert scim.request("DELETE", path).status == 204 and scim.find_by_email(new) == [other]
    scim.node.run("user", "delete", ben.jid)
    assert scim.find_by_email(new) == []


def test_entras_paths_and_paging(provider, scim):
    path, _ = (scim.create(userName=provider.add().jid, name={"givenName": "Ann"}) for _ in range(2))
    enterprise = "urn:ietf:params:scim:schemas:extension:enterprise:2.0:User"
    values = {'emails[type eq "work"].value': "a@example.org", "name.familyName": "Lee", f"{enterprise}:manager": "7"}
    assert scim.patch(path, *({"op": "Add", "path": key, "value": value} for key, value in values.items())) == 200
    found = scim.get(path, attributes="emails,name")
    assert found["emails"] == [{"type": "work", "value": "a@example.org"}] and "userName" not in found
    assert found["name"] == {"givenName": "Ann", "familyName": "Lee"}
    assert scim.replace(path, active="no") == 400
    assert scim.request("GET", "/Users?filter=title+pr").json["scimType"] == "invalidFilter"
    assert scim.get("/Users", startIndex=2, count=1)["Resources"] == scim.get("/Users", count=2)["Resources"][1:]


@pytest.mark.parametrize("rounds", [25, pytest.param(2000, marks=pytest.mark.slow)])
def test_random_requests_cause_no_server_error(provider, scim, rounds):
    choose = random.Random(1)
    words = ["active", "emails", "members", "name", "userName", "id", "[", "]", ".", "value", " eq ", '"a"', '"', "\\"]
    words += [" and ", '[type eq "a"]', '[value eq "a"]', "__proto__", "urn:", "\0", "\ud800"]
    values = [None, True, 1, "", "False", [], {}, [None], [[]], [{"value": "a"}], {"value": 1}, {"toString": 1}]
    text = lambda: "".join(choose.choices(words, k=choose.randint(0, 3)))
    paths = [scim.create(userName=provider.add().jid), scim.create("/Groups", displayName=secrets.token_hex(4))]
    for _ in range(rounds):
        path, value = choose.choice(paths), choose.choice(values)
        operation = {"op": choose.choice(["add", "replace", "remove", value]), "path": text(), "value": value}
        assert scim.patch(path, operation) < 500, operation
        query = {choose.choice(["filter", "attributes", "count"]): choose.choice([text(), value])}
        assert scim.request("POST", path.replace(id_of(path), ".search"), query).status < 500, query
