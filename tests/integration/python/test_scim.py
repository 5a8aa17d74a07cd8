"""The bundled plug-in `scim`, as identity providers use it."""

import concurrent.futures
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
from harness.scim import CONFIG, Scim
from harness.sources import attempt, begin_plain
from harness.wait import until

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


def test_a_claim_with_other_groups_does_not_undo_provisioned_memberships(node, provider, scim, browser):
    ann = provider.add(groups=["an object id"])
    scim.create(userName=ann.jid)
    node.execute("group", "create", "Staff", "--domain", DOMAIN, code=None)
    node.run("group", "add", "Staff", ann.jid, "--domain", DOMAIN)
    assert browser.log_in(ann, "account").status == 200
    assert ann.jid in node.run("group", "show", "Staff", "--domain", DOMAIN)
    node.run("group", "delete", "Staff", "--domain", DOMAIN)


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


def test_earlier_and_renamed_people_are_found(provider, scim, browser):
    earlier, renamed, late = (provider.add() for _ in range(3))
    paths = [scim.create(userName=f"maiden-{late.jid}")]
    assert scim.replace(paths[0], userName=late.jid) == 200
    for person in (earlier, renamed, late):
        assert browser.log_in(person, "account").status == 200
    paths += [*scim.find(userName=earlier.jid), *scim.find(externalId=renamed.claims["sub"])]
    assert scim.create(userName=f"new-{renamed.jid}", externalId=renamed.claims["sub"]) == paths[2]
    assert scim.find(userName=renamed.jid) == []
    for person, path in zip((late, earlier, renamed), paths, strict=True):
        assert scim.replace(path, userName=f"newest-{person.jid}") == 200
        assert scim.find(userName=f"newest-{person.jid}") == [path]
        assert scim.replace(path, active=False) == 200 and user(scim, person.jid)["disabled"]


def test_an_unlinked_account_cannot_appear_to_be_deactivated(node, scim):
    account = node.add_user()
    [path] = scim.find(userName=account.jid)
    assert scim.replace(path, active=False) == scim.request("DELETE", path).status == 409
    refusal = scim.request("POST", "/Users", {"userName": account.jid, "active": False})
    assert "althing user disable" in refusal.json["detail"]
    assert scim.get(path)["active"] and user(scim, account.jid)["sign_on"] is None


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
    staff = lambda: [bool(user(scim, person.jid)["groups"]) for person in people]
    group = scim.create("/Groups", displayName="team", members=[ann])
    assert scim.request("POST", "/Groups", {"displayName": "Team"}).status == 409
    assert scim.patch(group, {"op": "Add", "path": "members", "value": [ben | {"$ref": None}, zoe]}) == 204
    assert staff() == [False] * 3
    assert scim.replace(group, id=id_of(group), displayName="staff") == 204
    assert browser.log_in(people[0], "console").status == 403
    assert staff() == [True] * 3
    assert scim.patch(group, {"op": "Remove", "path": "members", "value": [ann]}) == 204
    assert scim.patch(group, {"op": "remove", "path": f'members[value eq "{ben["value"]}"]'}) == 204
    assert staff() == [False, False, True]
    assert [scim.find("/Groups", id=id_of(group), members=each["value"]) for each in (ann, zoe)] == [[], [group]]
    assert "members" not in scim.get(group, excludedAttributes="members")

    scim.node.run("user", "delete", people.pop().jid)
    until(lambda: scim.get(group)["members"] == [], "the deleted account has left the group")
    assert scim.request("PUT", group, {"displayName": "other", "externalId": "staff", "members": [ben]}).status == 200
    assert staff() == [False, True]
    assert scim.request("DELETE", group).status == 204 and staff() == [False, False]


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


@pytest.mark.slow
def test_ten_thousand_users_stay_within_the_limits_of_a_plugin(tmp_path, provider):
    with Node(tmp_path, CONFIG + provider.config()) as node, concurrent.futures.ThreadPoolExecutor(8) as pool:
        scim = Scim(node)
        paths = list(pool.map(lambda number: scim.create(userName=f"first.last{number:05}"), range(10_000)))
        page = scim.get("/Users", startIndex=9_901, count=1_000)
        assert page["totalResults"] == 10_000
        assert [each["id"] for each in page["Resources"]] == list(map(id_of, paths[-100:]))
        group, members = scim.create("/Groups", displayName="all"), [{"value": id_of(path)} for path in paths]
        # Small batches, because a debug build's JavaScript engine is not optimized.
        for start in range(0, len(members), 50):
            assert scim.patch(group, {"op": "add", "path": "members", "value": members[start : start + 50]}) == 204
        assert len(scim.request("PUT", group, {"displayName": "all", "members": members[1:]}).json["members"]) == 9_999
