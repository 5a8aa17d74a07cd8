"""Upgrades of a company that uses single sign-on, with the plug-in `scim` as an earlier release has installed it."""

import os
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from urllib.parse import urlencode

import pytest

from harness.api import Api, create_key
from harness.endpoint import DOMAIN, Account
from harness.node import Cluster
from harness.oidc import Browser, Person, Provider
from harness.released import Node07, needs_0_7
from harness.scim import CONFIG, Scim, members, room_members
from harness.sources import attempt
from harness.wait import eventually, until

pytestmark = [pytest.mark.slow, needs_0_7]

# At least 50.
COMPANY_SIZE = int(os.environ.get("ALTHING_TEST_COMPANY_SIZE", "500"))
KINDS = ["new", "unlinked", "deactivated", "suspended", "disabled", *["claims"] * 3, *["linked"] * 17]
LOCKED_OUT = ("deactivated", "suspended", "disabled")
TEAMS = ["sales", "support", "board"]
# The group at the provider that fills each room and roster group.
MAPPING = {name: name for name in (*TEAMS, "all")}


@pytest.fixture
def provider():
    with Provider() as started:
        # A node that stops during a refresh must not lose the token.
        started.rotates = False
        yield started


def room(name):
    return f"{name}@conference.{DOMAIN}"


def work_email(jid):
    return f"{jid.split('@')[0]}@mail.test"


def provision(scim, jid, **attributes):
    return scim.create(userName=jid, emails=[{"type": "work", "value": work_email(jid)}], **attributes)


def retry(request, expected):
    """Repeats a request after 503, as a provider does."""
    assert eventually(request, lambda status: status != 503, "a response other than 503") == expected


def in_parallel(work, items):
    with ThreadPoolExecutor(4) as pool:
        return list(pool.map(work, items))


def until_emails_are_indexed(scim):
    search = "/Users?" + urlencode({"filter": 'emails eq "nobody"'})
    retry(lambda: scim.request("GET", search).status, 200)


@dataclass(eq=False)
class Employee:
    person: Person
    kind: str
    groups: set[str]
    path: str = ""
    password: str = ""

    @property
    def jid(self):
        return self.person.jid


class Company:
    """Makes changes at the provider and the server, and knows who should have access and be in which room."""

    def __init__(self, cluster, provider):
        self.nodes = cluster.nodes
        self.provider = provider
        self.scim = Scim(self.nodes[0])
        self.api = self.scim.api
        self.mapping = MAPPING
        self.employees = []
        self.groups = {}

    def of_kind(self, kind):
        return [each for each in self.employees if each.kind == kind]

    def configure(self, refresh_interval_s=60):
        rooms = {room(name): group for name, group in self.mapping.items()}
        config = self.provider.config(rooms=rooms, roster_groups=self.mapping, refresh_interval_s=refresh_interval_s)
        for node in self.nodes:
            node.configure(config)
            node.run("reload")

    def hire(self, node, name, kind, groups):
        """Creates the account. Its SCIM groups are left to the caller."""
        scim = self.scim.on(node)
        person = self.provider.add(name, groups=sorted(groups) if kind == "claims" else None)
        employee = Employee(person, kind, groups)
        if kind == "unlinked":
            employee.password = node.add_user(Account(person.jid, "from before the provider")).password
            [employee.path] = scim.find(userName=person.jid)
        elif kind != "claims":
            employee.path = provision(scim, person.jid, externalId=person.claims["sub"])
        if kind not in ("new", "unlinked"):
            self.connect_phone(node, employee)
        self.employees.append(employee)
        return employee

    def connect_phone(self, node, employee):
        browser = Browser(node, self.provider)
        browser.person = employee.person
        employee.password = browser.device_password()

    def set_up(self):
        self.configure()

        def hire(number):
            groups = {"all", TEAMS[number % len(TEAMS)]}
            self.hire(self.nodes[number % 3], f"first.last{number}", KINDS[number % len(KINDS)], groups)

        in_parallel(hire, range(COMPANY_SIZE - 1))
        for name in MAPPING:
            self.groups[name] = self.scim.create("/Groups", displayName=name, externalId=f"id-{name}")
            paths = [each.path for each in self.employees if each.path and name in each.groups]
            retry(lambda name=name, paths=paths: self.scim.change_members(self.groups[name], "replace", *paths), 204)
        self.guest = self.hire(self.nodes[0], "guest", "guest", set())
        self.api.put(f"/v1/rooms/{room('board')}/members/{self.guest.jid}", {})

        for employee in self.of_kind("deactivated"):
            assert self.scim.replace(employee.path, active=False) == 200
        for employee in self.of_kind("disabled"):
            self.api.put(f"/v1/users/{employee.jid}", {"disabled": True})
        for employee in self.of_kind("suspended"):
            employee.person.disabled = True
        self.configure(refresh_interval_s=5)
        is_suspended = lambda employee: self.api.get(f"/v1/users/{employee.jid}")["sign_on"]["suspended"]
        until(lambda: all(map(is_suspended, self.of_kind("suspended"))), "the suspensions")
        self.configure()

    def provision_changes(self, node):
        """Someone joins, someone leaves, and someone changes teams."""
        scim = self.scim.on(node)
        retry(lambda: scim.request("GET", "/Users?count=1").status, 200)
        leaver, mover = [each for each in self.of_kind("linked") if each.groups != {"all", "board"}][:2]
        joiner = self.hire(node, f"joiner{len(self.employees)}", "linked", {"all", "sales"})
        for name in joiner.groups:
            retry(lambda name=name: scim.change_members(self.groups[name], "add", joiner.path), 204)
        retry(lambda: scim.replace(leaver.path, active=False), 200)
        leaver.kind = "deactivated"
        [team] = mover.groups - {"all"}
        retry(lambda: scim.change_members(self.groups[team], "remove", mover.path), 204)
        retry(lambda: scim.change_members(self.groups["board"], "add", mover.path), 204)
        mover.groups = {"all", "board"}

    def wrong_memberships(self, has_leavers_in_rosters):
        """The addresses that each room or roster group lacks or should not have.

        Leavers keep their rooms. The earlier release has also kept them in roster groups.
        """
        leavers = {each.jid for each in self.employees if each.kind in ("deactivated", "suspended")}
        wrong = {}
        for name, group in self.mapping.items():
            expected = {each.jid for each in self.employees if group in each.groups and each.kind != "unlinked"}
            guests = {self.guest.jid} if name == "board" else set()
            wrong[room(name)] = room_members(self.api, room(name)) ^ (expected | guests)
            roster = {each["user"] for each in self.api.get(f"/v1/groups/{name}", domain=DOMAIN)["members"]}
            wrong[name] = (roster - leavers if has_leavers_in_rosters else roster) ^ (expected - leavers)
        return {name: jids for name, jids in wrong.items() if jids}

    def has_access(self, number):
        employee = self.employees[number]
        if not employee.password:
            return not self.api.get(f"/v1/users/{employee.jid}")["disabled"]
        return attempt(self.nodes[number % 3], employee.jid, employee.password) == "success"

    def check(self, has_leavers_in_rosters=True):
        eventually(lambda: self.wrong_memberships(has_leavers_in_rosters), lambda wrong: not wrong, "the memberships")
        access = in_parallel(self.has_access, range(len(self.employees)))
        pairs = zip(self.employees, access, strict=True)
        assert [(each.jid, each.kind) for each, is_in in pairs if is_in == (each.kind in LOCKED_OUT)] == []


def check_reach(company, key):
    """The key can change a person's groups, and deactivate them."""
    api = Api(company.nodes[0], key)
    people = f"/v1/domains/{DOMAIN}/people"
    person = api.post(people, {"user_name": Account.unique("contractor").jid})
    api.put(f"{people}/{person['id']}", {"groups": ["board"]})
    until(lambda: person["user"] in room_members(company.api, room("board")), "the key fills the room")
    assert not api.put(f"{people}/{person['id']}", {"groups": [], "active": False})["active"]


def test_nobody_gains_or_loses_access_or_a_room_in_an_upgrade(tmp_path, provider):
    with Cluster(tmp_path, CONFIG + provider.config(), kind=Node07) as cluster:
        first = cluster.nodes[0]
        company = Company(cluster, provider)
        old_key = create_key(first, "--scope", "users:read,users:write", name="personnel")
        company.set_up()
        check_reach(company, old_key)
        company.check()

        # This release does not run beside 0.7.0.
        cluster.end()
        for node in cluster.nodes:
            node.change_release(is_upgraded=True)
        cluster.start()
        for node in cluster.nodes:
            company.provision_changes(node)
        company.check()
        for node in cluster.nodes:
            node.until_switched()
        check_reach(company, old_key)
        listed = lambda: " ".join(each["summary"] for each in first.operate("get_health")["conditions"])
        eventually(listed, lambda text: "personnel" in text and "plug-in scim" in text, "health lists both keys")
        company.provision_changes(first)
        company.check()

        first.run("plugin", "add", "scim")
        company.provision_changes(cluster.nodes[1])
        company.check()
        check_reach(company, old_key)
        eventually(listed, lambda text: "personnel" in text and "plug-in scim" not in text, "health lists one key")
        until_emails_are_indexed(company.scim)
        provisioned = [each for each in company.employees if each.path and each.kind != "unlinked"]
        found = in_parallel(lambda each: company.scim.find_by_email(work_email(each.jid)), provisioned)
        assert found == [[each.path] for each in provisioned]

        company.mapping = MAPPING | {"sales": "support"}
        company.configure()
        # The server has stored the unmapped claims only since the upgrade.
        in_parallel(lambda each: company.connect_phone(first, each), company.of_kind("claims"))
        company.check(has_leavers_in_rosters=False)

        for employee in company.of_kind("new"):
            company.connect_phone(first, employee)
        for employee in company.of_kind("unlinked"):
            browser = Browser(first, provider)
            browser.submit(browser.log_in(employee.person, "account").form(password=""), password=employee.password)
            employee.kind = "linked"
        for employee in company.of_kind("deactivated"):
            assert company.scim.replace(employee.path, active=True) == 200
            company.connect_phone(first, employee)
            employee.kind = "linked"
        company.check(has_leavers_in_rosters=False)


def test_the_updated_plugin_takes_over_unfinished_changes_without_a_request(tmp_path, provider):
    names = ["old", "new", "partial", "later"]
    with Node07(tmp_path, CONFIG + provider.config(rooms={room(name): name for name in names})) as node:
        scim = Scim(node)
        # The earlier version stops after about 500 members.
        jids = [f"user{number}@{DOMAIN}" for number in range(540)]
        paths = in_parallel(lambda jid: provision(scim, jid), jids)
        renamed = scim.create("/Groups", displayName="old")
        retry(lambda: scim.change_members(renamed, "replace", *paths), 204)
        partial = {"displayName": "partial", "members": members(paths)}
        unfinished = [scim.request("PUT", renamed, partial | {"displayName": "new"})]
        unfinished.append(scim.request("POST", "/Groups", partial))
        assert [response.status for response in unfinished] == [503, 503]
        # On a busy machine, a limit stops it instead, after it has applied up to 16 changes without recording them.
        unrecorded = 16 if any(response.json is None for response in unfinished) else 0
        scim.create("/Groups", displayName="unmapped", members=members(paths[:3]))
        rooms = lambda: {name: room_members(scim.api, room(name)) for name in names}
        before = rooms()
        assert before["old"] and before["new"] and len(before["partial"]) < len(jids)

        node.change_release(is_upgraded=True)
        node.until_ready()
        node.until_switched()
        node.run("plugin", "add", "scim")
        node.configure(provider.config(rooms={room(name): name.replace("later", "unmapped") for name in names}))
        node.run("reload")

        def is_applied():
            now = rooms()
            assert max(len(now[name] ^ before[name]) for name in ("old", "new", "partial")) <= unrecorded
            return now["later"] == set(jids[:3])

        until(is_applied, "the changed mapping is applied")
        retry(lambda: scim.replace(renamed, displayName="new"), 204)
        retry(lambda: scim.request("POST", "/Groups", partial).status, 201)
        expected = {"old": set(), "new": set(jids), "partial": set(jids), "later": set(jids[:3])}
        until(lambda: rooms() == expected, "the retries complete both changes")
        until_emails_are_indexed(scim)
        assert in_parallel(lambda jid: scim.find_by_email(work_email(jid)), jids) == [[path] for path in paths]
