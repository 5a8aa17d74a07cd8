"""Single sign-on over accounts that exist already, and memberships from several sources."""

import pytest

from harness import postgres
from harness.api import Api, create_key
from harness.company import PASSWORD, ROOM, ROSTER_GROUP, Company
from harness.endpoint import DOMAIN, Account
from harness.health import until_condition
from harness.node import Node
from harness.oidc import Browser
from harness.scim import Scim
from harness.sources import available
from harness.wait import until

pytestmark = pytest.mark.gate

IN, OUT = (True, True), (False, False)


@pytest.fixture(scope="module")
def local(tmp_path_factory):
    """A company with local accounts, in which one provisioned person has logged in."""
    with Company(tmp_path_factory.mktemp("local"), has_directory=False) as company:
        pilot = company.provider.add(groups=["planners"])
        company.assign(pilot)
        assert company.log_in(pilot)
        yield company


@pytest.fixture(scope="module", params=postgres.both_stores())
def mixed(request, tmp_path_factory):
    with (
        postgres.store_config(request.param) as store,
        Company(tmp_path_factory.mktemp("ldap"), store=store) as company,
    ):
        yield company


def old_account(company):
    """Someone who has used a local password, and has never logged in at the provider."""
    person = company.provider.add()
    company.api.put(f"/v1/users/{person.jid}", {"password": PASSWORD})
    return person, Account(person.jid, PASSWORD)


def hire(company, **claims):
    person = company.provider.add(**claims)
    name = person.claims["preferred_username"]
    company.directory.add_user(name, PASSWORD)
    company.synchronize()
    return person, name


def members(*paths):
    return [{"value": path.split("/")[-1]} for path in paths]


# Promise 29.
@pytest.mark.quick
def test_a_leaver_who_never_used_single_sign_on_loses_access(local):
    ann, account = old_account(local)
    phone = available(local.node, *account)
    assert ann.jid in until_condition(local.node, "people", "warning")["summary"]
    path = local.assign(ann)
    until_condition(local.node, "people", "notice")
    assert path.split("/")[-1] in [user["id"] for user in local.scim.get("/Users")["Resources"]]
    assert local.scim.replace(path, active=False) == 200
    phone.stream_error()
    assert not local.works(account) and local.log_in(ann, PASSWORD) is None
    assert local.scim.replace(path, active=True) == 200 and local.works(account)


def test_a_successor_does_not_revive_the_password_of_an_unlinked_leaver(local):
    ann, account = old_account(local)
    [path] = local.scim.find(userName=ann.jid)
    assert local.scim.replace(path, active=False) == 200
    for change in ({"active": True}, {"active": True, "externalId": "new"}, {"active": False, "externalId": "new"}):
        assert local.scim.replace(path, **change) == 409 and not local.works(account), change

    ben, account = old_account(local)
    path = local.assign(ben)
    assert [local.scim.replace(path, active=active) for active in (False, True)] == [200, 200]
    phone = available(local.node, *account)
    # Only this second request shows that the provider has matched someone else.
    successor = f"successor of {ben.jid}"
    assert local.scim.replace(path, externalId=successor) == 409
    phone.stream_error()
    assert not local.works(account) and local.scim.get(path)["active"] is False
    local.node.run("user", "enable", ben.jid)
    assert local.scim.replace(path, externalId=successor) == 200 and local.works(account)


def test_an_unlinked_leaver_stays_one_after_an_export(local, tmp_path):
    ann, account = old_account(local)
    path = local.assign(ann)
    assert local.scim.replace(path, active=False) == 200
    local.node.run("export", "--user", ann.jid, tmp_path / "export.xml")
    with Node(tmp_path / "new", local.config()) as new:
        scim = Scim(new)
        new.run("import", tmp_path / "export.xml")
        assert scim.get(path)["active"] is False
        # The new server has not seen yet that SCIM's ids are more than nicknames, which a namesake would share.
        assert scim.replace(path, active=True) == 409
        assert scim.request("POST", "/Users", {"userName": ann.jid, "externalId": ann.claims["sub"]}).status == 409
        pilot = local.provider.add()
        scim.create(userName=pilot.jid, externalId=pilot.claims["sub"])
        assert Browser(new, local.provider).log_in(pilot, "account").status == 200
        assert scim.replace(path, active=True) == 200
        available(new, *account)


def test_an_id_gets_a_used_account_only_with_its_password_or_an_operators_link(local):
    (ann, account), (ben, _) = old_account(local), old_account(local)
    group = local.scim.create("/Groups", displayName="planners", members=members(*map(local.assign, (ann, ben))))
    assert local.log_in(ann) is None and local.memberships(ann.jid) == OUT
    assert local.log_in(local.provider.add(account.user), PASSWORD) is None

    assert local.log_in(ben, PASSWORD) == ben.jid and local.memberships(ben.jid) == IN
    assert f"{ann.jid}: linked" in local.node.run("directory", "link", "--all", DOMAIN)
    assert local.works(account) and local.memberships(ann.jid) == IN
    assert local.log_in(ann) == ann.jid
    assert local.scim.request("DELETE", group).status == 204


# Promise 29.
@pytest.mark.quick
def test_a_provisioned_account_goes_to_its_id_and_not_to_a_namesake(local):
    ann = local.provider.add()
    local.assign(ann)
    assert local.log_in(local.provider.add(ann.claims["preferred_username"])) is None
    ann.claims["email"] = f"married-{ann.jid}"
    assert local.log_in(ann) == ann.jid


def test_provisioning_gives_a_newcomers_groups_to_no_earlier_holder_of_the_name(local):
    ann = local.provider.add()
    assert local.log_in(ann)
    refusal = local.scim.request("POST", "/Users", {"userName": ann.jid, "externalId": "a newcomer"})
    assert refusal.status == 409 and "another id" in refusal.json["detail"]


def test_a_renamed_leaver_gets_no_new_account_at_a_new_issuer(tmp_path):
    with Company(tmp_path, has_directory=False) as company:
        ann = company.provider.add()
        path = company.assign(ann)
        assert company.log_in(ann)
        ann.claims["email"] = f"married-{ann.jid}"
        assert company.scim.replace(path, userName=ann.claims["email"], active=False) == 200
        company.change_issuer()
        assert company.log_in(ann) is None
        company.node.run("directory", "adopt", "--all", DOMAIN)
        assert company.log_in(ann) is None and company.scim.replace(path, active=True) == 200
        assert company.log_in(company.provider.add(ann.claims["preferred_username"])) is None
        assert company.log_in(ann) == ann.jid


def test_a_room_follows_its_mapping_but_a_typo_empties_nothing(tmp_path):
    with Company(tmp_path, has_directory=False, refresh_interval_s=3600, roster_groups={}) as company:
        ann, ben, cy = (company.provider.add(groups=[group]) for group in ("planners", "planners", "board"))
        assert all(map(company.log_in, (ann, ben, cy)))
        in_room = lambda: [company.memberships(person.jid)[0] for person in (ann, ben, cy)]
        company.reconfigure(rooms={ROOM: "baord"})
        assert ROOM in until_condition(company.node, "people", "warning")["summary"]
        assert in_room() == [True, True, False]
        company.reconfigure(rooms={ROOM: "board"})
        until(lambda: in_room() == [False, False, True], "the room has the new group")
        until_condition(company.node, "people", None)


def test_a_leaver_leaves_the_shared_roster_and_returns(local):
    ann = local.provider.add(groups=["planners"])
    path = local.assign(ann)
    assert local.log_in(ann) and local.memberships(ann.jid) == IN
    assert local.scim.replace(path, active=False) == 200 and local.memberships(ann.jid) == (True, False)
    assert local.scim.replace(path, active=True) == 200 and local.memberships(ann.jid) == IN
    assert local.log_in(ann)
    ann.disabled = True
    until(lambda: local.memberships(ann.jid) == (True, False), "the refused person has left the roster")


def test_a_member_stays_while_ldap_a_claim_or_scim_names_them(mixed):
    ann, name = hire(mixed, groups=["planners"])
    group = mixed.scim.create("/Groups", displayName="planners", members=members(mixed.assign(ann)))
    mixed.set_directory_group(name)
    assert mixed.log_in(ann, PASSWORD)

    def leave_scim_group():
        assert mixed.scim.request("DELETE", group).status == 204

    def drop_claim():
        ann.claims["groups"] = []
        assert mixed.log_in(ann)

    for leave in (mixed.set_directory_group, drop_claim):
        leave()
        mixed.synchronize()
        assert mixed.memberships(ann.jid) == IN
    leave_scim_group()
    until(lambda: mixed.memberships(ann.jid) == OUT, f"no source keeps the person in {ROSTER_GROUP}")


def test_a_new_employee_in_the_directory_needs_no_password(mixed):
    ann, _ = hire(mixed)
    assert mixed.log_in(ann) is None
    mixed.assign(ann)
    assert mixed.log_in(ann) == ann.jid


def test_the_directory_holds_only_people_whom_it_has_listed(mixed):
    contractor = mixed.provider.add()
    employee, name = hire(mixed)
    assert mixed.log_in(contractor) and mixed.log_in(employee, PASSWORD)
    mixed.directory.delete(mixed.directory.user_dn(name))
    mixed.synchronize()
    assert mixed.log_in(contractor) and not mixed.log_in(employee)


def test_a_returning_directory_entry_does_not_undo_a_deactivation(mixed):
    ann, name = hire(mixed)
    path = mixed.assign(ann)
    mixed.directory.lock(name, True)
    mixed.synchronize()
    assert mixed.scim.replace(path, active=False) == 200
    mixed.directory.lock(name, False)
    mixed.synchronize()
    assert not mixed.works(Account(ann.jid, PASSWORD))
    assert mixed.scim.replace(path, active=True) == 200 and mixed.log_in(ann) == ann.jid


def test_a_successor_inherits_no_scim_group(local):
    ann = local.provider.add()
    group = local.scim.create("/Groups", displayName="planners", members=members(local.assign(ann)))
    assert local.log_in(ann) and local.memberships(ann.jid) == IN
    local.node.run("directory", "adopt", ann.jid)
    assert local.log_in(local.provider.add(ann.claims["preferred_username"])) == ann.jid
    assert local.memberships(ann.jid) == OUT
    assert local.scim.request("DELETE", group).status == 204


def test_a_renaming_sends_no_groups_to_another_person(local):
    ann, ben = local.provider.add(), local.provider.add()
    path = local.assign(ann)
    assert local.log_in(ben)
    lesser = Api(local.node, create_key(local.node, "--scope", "users:write"))
    person = f"/v1/domains/{DOMAIN}/people/{path.split('/')[-1]}"
    for change in ({"user_name": ben.jid}, {"external_id": "a new employee"}):
        assert lesser.request("PUT", person, change).status == 403
    assert [lesser.request("PUT", person, {"active": active}).status for active in (False, True)] == [200, 403]
    assert local.scim.replace(path, active=True) == 200
    assert local.scim.replace(path, userName=ben.jid) == 200
    group = local.scim.create("/Groups", displayName="planners", members=members(path))
    # The response waits only two seconds for rooms and roster groups.
    until(lambda: local.memberships(ann.jid) == IN, "the group is applied")
    assert local.memberships(ben.jid) == OUT
    assert local.scim.request("DELETE", group).status == 204


def test_an_import_keeps_the_groups_of_both_sources(tmp_path):
    settings = {"rooms": {}, "roster_groups": {"Board": "board", ROSTER_GROUP: "planners"}}
    with Company(tmp_path, has_directory=False, **settings) as company:
        ann = company.provider.add(groups=["board"])
        company.scim.create("/Groups", displayName="planners", members=members(company.assign(ann)))
        assert company.log_in(ann)
        company.node.run("export", "--domain", DOMAIN, tmp_path / "export.xml")
        company.node.run("export", "--user", ann.jid, tmp_path / "account.xml")
        company.node.end()
        company.node = company.enter_context(Node(tmp_path / "new", company.config()))
        company.scim = Scim(company.node)
        # As in a long import, the server fills SCIM's group before the import has reached the groups.
        company.node.run("import", tmp_path / "account.xml")
        until(lambda: company.api.get(f"/v1/users/{ann.jid}")["groups"], "SCIM's group is applied")
        company.node.run("import", tmp_path / "export.xml")
        assert company.log_in(ann)
        assert len(company.api.get(f"/v1/users/{ann.jid}")["groups"]) == 2


def test_a_person_renamed_in_the_directory_keeps_the_account_and_leaves_under_both_names(mixed):
    ann, name = hire(mixed)
    path = mixed.assign(ann)
    assert mixed.log_in(ann)
    mixed.directory.change(mixed.directory.user_dn(name), uid=[f"married-{name}"])
    mixed.synchronize()
    ann.claims["email"] = f"married-{ann.jid}"
    assert mixed.scim.replace(path, userName=ann.claims["email"]) == 200
    assert mixed.log_in(ann) == ann.jid
    assert mixed.api.request("GET", f"/v1/users?prefix=married-{name}").json["items"] == []
    assert mixed.scim.replace(path, active=False) == 200
    assert not mixed.works(Account(ann.claims["email"], PASSWORD))
    assert mixed.scim.replace(path, active=True) == 200 and mixed.log_in(ann) == ann.jid

    for is_locked in (True, False):
        mixed.directory.lock(name, is_locked)
        mixed.synchronize()
        assert mixed.log_in(ann) == (None if is_locked else ann.jid)
    newcomer = f"newcomer-{name}"
    mixed.directory.add_user(newcomer, PASSWORD)
    mixed.directory.change(mixed.directory.user_dn(newcomer), uid=[name])
    mixed.synchronize()
    assert mixed.log_in(ann) == ann.jid and not mixed.works(Account(ann.jid, PASSWORD))


def test_a_namesake_in_another_mail_domain_gets_no_account(tmp_path):
    with Company(tmp_path, has_directory=False, mail_domains=["de.test"]) as company:
        waiting, linked = company.provider.add("ann"), company.provider.add("ben")
        company.scim.create(userName=waiting.jid)
        assert company.log_in(company.provider.add("ann", email="ann@de.test", preferred_username=waiting.jid)) is None
        assert company.log_in(waiting) and company.log_in(linked)
        assert company.scim.find(userName="ben@de.test") == []
        namesake = {"userName": "ben@de.test", "externalId": "someone else", "active": False}
        assert company.scim.request("POST", "/Users", namesake).status == 409
        assert company.log_in(linked)
