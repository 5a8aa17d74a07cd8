"""Shared roster groups on both stores: their cost, and changed contacts. `make test-groups` has 5,000 members."""

import concurrent.futures
import contextlib
import os
import secrets

import pytest

from harness.api import API, Api, create_key
from harness.client import Client
from harness.console import Console
from harness.endpoint import DOMAIN
from harness.node import Node, free_address
from harness.postgres import PORT, SUPERUSER, Postgres, is_installed
from harness.round_trips import CountingProxy
from harness.xmpp import PING, name, outcome

MEMBERS = int(os.environ.get("ALTHING_GROUP_MEMBERS", "70"))
# A client gets up to 64 pushes at once.
CONFIG = f"""{API}
xmpp.domains = ["{DOMAIN}", "a.test", "b.test"]
invitations.enabled = true
limits = {{ outbox_bytes = 65536, stanza_bytes = 65536, block_entries = 10, block_bytes = 4096, roster_items = 5 }}
"""
ROSTER = "jabber:iq:roster"


@pytest.fixture(scope="module", params=["embedded", "postgres"])
def node(request, tmp_path_factory):
    with contextlib.ExitStack() as stack:
        config, proxy = CONFIG, None
        if request.param == "postgres":
            if not is_installed():
                pytest.skip("PostgreSQL is not installed: apt install postgresql")
            proxy = CountingProxy(stack.enter_context(Postgres(free_address(), "fsync = off")))
            url = f"postgresql://{SUPERUSER}@{proxy.address}:{PORT}/postgres?sslmode=disable"
            config += f'storage = {{ backend = "postgres", url = "{url}" }}\n'
        node = stack.enter_context(Node(tmp_path_factory.mktemp("groups"), config))
        node.api, node.proxy = Api(node), proxy
        yield node


def described(item):
    return (item.get("subscription"), *(group.text for group in item))


class Member:
    """A new account with an available client that has asked for its roster."""

    def __init__(self, node):
        self.node, self.account = node, node.add_user()
        self.jid = self.account.jid
        self.log_in()

    def log_in(self):
        self.client = Client(self.node).open().log_in(self.account)
        self.pushed, self.available = self.roster(), set()
        self.client.send("<presence/>")

    def ask_roster(self, version=""):
        return self.ask("get", f"<query xmlns='{ROSTER}' ver='{version}'/>").find("{*}query")

    def roster(self):
        return {item.get("jid"): described(item) for item in self.ask_roster()}

    def ask(self, kind, payload):
        answer = self.client.ask(kind, payload)
        assert outcome(answer) == "result"
        for stanza in self.client.skipped:
            self.note(stanza)
        return answer

    def edit(self, contact, attributes="", groups=""):
        self.ask("set", f"<query xmlns='{ROSTER}'><item jid='{contact.jid}' {attributes}>{groups}</item></query>")

    def note(self, stanza):
        sender = stanza.get("from", "").split("/")[0]
        if name(stanza) == "presence" and sender != self.jid and stanza.get("type") in (None, "unavailable"):
            (self.available.discard if stanza.get("type") else self.available.add)(sender)
        for item in stanza.iterfind(f"{{{ROSTER}}}query/*"):
            self.pushed[item.get("jid")] = described(item)
            if item.get("subscription") == "remove":
                del self.pushed[item.get("jid")]

    def expect(self, roster, available):
        """Waits until pushes and presence have led to this state. The server and its API have the same roster."""
        roster = {getattr(contact, "jid", contact): item for contact, item in roster.items()}
        while (self.pushed, self.available) != (roster, {member.jid for member in available}):
            self.note(self.client.receive())
        assert self.roster() == roster
        listed = self.node.api.items(f"/v1/users/{self.jid}/contacts", limit=max(1, len(roster) // 3 % 500))
        assert {item["contact"]: (item["subscription"], *item["groups"]) for item in listed} == roster
        assert self.node.api.get(f"/v1/users/{self.jid}")["contacts"] == len(roster)


def create_group(node, *members):
    group = secrets.token_hex(4)
    node.api.put(f"/v1/groups/{group}")
    for member in members:
        set_member(node, "PUT", group, member)
    return group


def set_member(node, method, group, member):
    assert node.api.request(method, f"/v1/groups/{group}/members/{member.jid}").status == 200


def round_trips(proxy, work, undo=lambda: None):
    """The fewest of several runs: some prepare statements, or meet periodic work."""
    counts = []
    for _ in range(4):
        proxy.round_trips = proxy.writer_round_trips = 0
        work()
        counts.append(proxy.round_trips + proxy.writer_round_trips)
        undo()
    return min(counts)


@pytest.mark.gate
def test_the_size_of_a_group_does_not_change_its_cost(node):
    group, others = create_group(node), [f"member-{number}@{DOMAIN}" for number in range(MEMBERS)]
    with concurrent.futures.ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda jid: node.api.put(f"/v1/users/{jid}", {}), others))
    for jid in others:
        node.api.put(f"/v1/groups/{group}/members/{jid}")
    everybody = dict.fromkeys(others, ("both", group))
    ann, ben = Member(node), Member(node)
    for member in (ann, ben):
        set_member(node, "PUT", group, member)
        assert name(member.client.next("error", skip=("presence",))[0]) == "reset"
        member.log_in()
    ann.expect(everybody | {ben: ("both", group)}, [ben])
    ben.expect(everybody | {ann: ("both", group)}, [ann])
    ben.client.close()
    ann.expect(everybody | {ben: ("both", group)}, [])
    counts = [row["contacts"] for row in node.rows("user", "list", "--long") if group in row["groups"]]
    assert counts == [MEMBERS + 1] * (MEMBERS + 2)

    if node.proxy:
        join, leave = (lambda method=method: set_member(node, method, group, ben) for method in ("PUT", "DELETE"))
        costs = {
            "leave": round_trips(node.proxy, leave, join),
            "login": round_trips(node.proxy, ben.log_in, lambda: ben.client.close()),
            "presence": round_trips(node.proxy, lambda: (ann.client.send("<presence/>"), ann.ask("get", PING))),
        }
        leave()
        costs["join"] = round_trips(node.proxy, join, leave)
        print(costs)
        assert costs["presence"] == 0 and max(costs.values()) <= 12, costs
    set_member(node, "DELETE", group, ben)
    ann.expect(everybody, [])
    assert node.run("group", "delete", group) == f"{group}: deleted\n"
    assert name(ann.client.next("error", skip=("presence",))[0]) == "reset"
    ann.log_in()
    ann.expect({}, [])


def test_what_users_change_stays_and_what_groups_gave_goes(node):
    ann, ben, cat = Member(node), Member(node), Member(node)
    one = create_group(node, ann, ben, cat)
    ann.expect({ben: ("both", one), cat: ("both", one)}, [ben, cat])
    ann.edit(ben, "name='Ben'", f"<group>Mine</group><group>{one}</group>")
    ann.edit(cat, "subscription='remove'")
    ann.expect({ben: ("both", "Mine", one)}, [ben])
    cat.expect({ann: ("none", one), ben: ("both", one)}, [ben])
    ann.client.close()
    ann.log_in()
    ann.expect({ben: ("both", "Mine", one)}, [ben])

    # Adding a member again restores its contacts.
    set_member(node, "PUT", one, cat)
    cat.expect({ann: ("both", one), ben: ("both", one)}, [ann, ben])
    two = create_group(node, ann, ben)
    set_member(node, "DELETE", one, ben)
    ann.expect({ben: ("both", "Mine", two), cat: ("both", one)}, [ben, cat])
    ben.expect({ann: ("both", two)}, [ann])
    set_member(node, "DELETE", two, ben)
    ann.expect({ben: ("none", "Mine"), cat: ("both", one)}, [cat])
    ben.expect({}, [])

    # The next owner of a name inherits nothing.
    node.api.delete(f"/v1/users/{cat.jid}")
    node.api.put(f"/v1/users/{cat.jid}", {})
    ann.expect({ben: ("none", "Mine")}, [])
    assert node.api.items(f"/v1/users/{cat.jid}/contacts") == []


def test_a_client_keeps_its_roster_only_while_its_groups_are_unchanged(node):
    ann, ben = Member(node), Member(node)
    versions = [ann.ask_roster().get("ver")]
    group = create_group(node, ann)
    for method, member in (("PUT", ben), ("DELETE", ann)):
        ann.client.close()
        set_member(node, method, group, member)
        ann.log_in()
        assert all(ann.ask_roster(version) is not None for version in versions)
        versions.append(ann.ask_roster().get("ver"))
        assert ann.ask_roster(versions[-1]) is None


def test_members_count_as_contacts_for_privacy_lists_and_personal_eventing(node):
    ann, ben, cat = Member(node), Member(node), Member(node)
    pubsub = "<pubsub xmlns='http://jabber.org/protocol/pubsub'>{}</pubsub>"
    ann.ask("set", pubsub.format("<publish node='n'><item><x xmlns='x'/></item></publish>"))
    hidden = create_group(node, ann)
    rule = f"<item type='group' value='{hidden}' action='deny' order='1'><presence-out/></item>"
    set_member(node, "PUT", hidden, cat)
    cat.expect({ann: ("both", hidden)}, [ann])
    for request in (f"<list name='l'>{rule}</list>", "<default name='l'/>"):
        ann.ask("set", f"<query xmlns='jabber:iq:privacy'>{request}</query>")
    cat.expect({ann: ("both", hidden)}, [])
    assert outcome(ben.client.ask("get", pubsub.format("<items node='n'/>"), ann.jid)) != "result"
    team = create_group(node, ann, ben)
    ann.client.close()
    ann.log_in()
    ben.expect({ann: ("both", team)}, [ann])
    assert outcome(ben.client.ask("get", pubsub.format("<items node='n'/>"), ann.jid)) == "result"
    cat.roster()
    assert cat.available == set()


def test_a_domain_manages_its_own_groups_and_sees_no_others(node):
    scopes = ("--scope=users:read", "--scope=users:write")
    a, b = (Api(node, create_key(node, "--domain", domain, *scopes)) for domain in ("a.test", "b.test"))
    for api, domain in [(a, "a.test"), (b, "b.test")]:
        for group in ("Sales", "x" * 128):
            assert api.put(f"/v1/groups/{group}", {"domain": domain})["changed"]
        for user in (f"ann@{domain}", f"ben@{domain}"):
            api.put(f"/v1/users/{user}", {})
            api.put(f"/v1/groups/Sales/members/{user}", {"domain": domain})
    [contact] = a.items("/v1/users/ann@a.test/contacts")
    assert (contact["contact"], contact["groups"]) == ("ben@a.test", ["Sales"])
    assert a.get("/v1/users/ann@a.test")["groups"] == ["Sales"]
    assert a.post("/v1/invitations", {"groups": ["Sales"]})["groups"] == ["Sales"]
    listed = a.items("/v1/groups", domain="a.test", limit=1)
    assert [(group["domain"], group["members"]) for group in listed] == [("a.test", 2), ("a.test", 0)]
    assert a.get("/v1/groups", domain="a.test", after="\x1fb.test\x1fA")["items"] == []
    for path in ("", "?domain=b.test", "/Sales", "/Sales?domain=b.test"):
        assert a.request("GET", f"/v1/groups{path}").error == "forbidden"
    assert a.request("GET", "/v1/groups/%1Fb.test%1FSales?domain=a.test").error == "invalid"
    assert "belongs to a.test" in node.run("group", "add", "Sales", "ann@b.test", "--domain=a.test", fails=True)
    assert node.rows("group", "list", "--domain=b.test")[0] == {"name": "Sales", "domain": "b.test", "members": 2}

    console = Console(node)
    assert "group=Sales&amp;domain=a.test" in console.get("/console/groups").text
    assert "ben@a.test" in console.get("/console/groups", group="Sales", domain="a.test").text
    assert console.post("/console/groups", task="delete", group="Sales", domain="a.test").status == 303
    assert a.items("/v1/users/ann@a.test/contacts") == []
    assert node.api.request("DELETE", "/v1/groups/Sales").error == "not-found"
    assert len(b.items("/v1/users/ann@b.test/contacts")) == 1


def test_a_domain_group_and_a_server_wide_group_share_a_roster_group(node):
    ann, ben = Member(node), Member(node)
    group = create_group(node, ann, ben)
    node.run("group", "create", group, "--domain", DOMAIN)
    node.run("group", "add", group, ann.jid, ben.jid, "--domain", DOMAIN)
    ann.expect({ben: ("both", group)}, [ben])
    # A changed item is stored.
    item = f"<item jid='{ben.jid}' name='Ben'><group>{group}</group></item>"
    ann.ask("set", f"<query xmlns='{ROSTER}'>{item}</query>")
    node.run("group", "delete", group)
    ann.expect({ben: ("both", group)}, [ben])
    node.run("group", "delete", group, "--domain", DOMAIN)
    ann.expect({ben: ("none",)}, [])
    ben.expect({}, [])


def set_visible(node, group, visible):
    node.api.put(f"/v1/groups/{group}/visibility", {"visible": visible})


@pytest.mark.gate
def test_non_members_see_a_visible_group(node):
    ann, ben = Member(node), Member(node)
    sales, shop = create_group(node, ann), create_group(node, ben)
    assert "all registered users" in node.run("group", "visibility", sales, "domain")
    ben.expect({ann: ("to", sales)}, [ann])
    ann.expect({}, [])
    set_visible(node, shop, True)
    ann.expect({ben: ("both", shop)}, [ben])
    ben.expect({ann: ("both", sales)}, [ann])

    new, both = Member(node), {ann: ("to", sales), ben: ("to", shop)}
    new.expect(both, [ann, ben])
    for action, available in (("block", [ben]), ("unblock", [ann, ben])):
        ann.ask("set", f"<{action} xmlns='urn:xmpp:blocking'><item jid='{new.jid}'/></{action}>")
        new.expect(both, available)
    for presence, available in (("<presence type='unavailable'/>", [ben]), ("<presence/>", [ann, ben])):
        ann.client.send(presence)
        new.expect(both, available)
    node.api.put("/v1/users/outsider@b.test", {})
    assert node.api.items("/v1/users/outsider@b.test/contacts") == []

    removal = f"<query xmlns='{ROSTER}'><item jid='{ann.jid}' subscription='remove'/></query>"
    assert outcome(new.client.ask("set", removal)) == "not-allowed"
    new.edit(ann, groups="<group>Own</group>")
    set_member(node, "PUT", sales, ben)
    new.expect({ann: ("to", "Own", sales), ben: ("to", sales, shop)}, [ann, ben])
    version = new.ask_roster().get("ver")
    node.api.delete(f"/v1/groups/{shop}")
    new.expect({ann: ("to", "Own", sales), ben: ("to", sales)}, [ann, ben])
    set_visible(node, sales, False)
    new.expect({ann: ("none", "Own")}, [])
    ben.expect({ann: ("both", sales)}, [ann])
    new.log_in()
    assert len(new.ask_roster(version)) == 1
    node.api.put(f"/v1/groups/{shop}")
    assert node.api.get(f"/v1/groups/{shop}/visibility") == {"visible": False}


def test_visibility_survives_imports_exports_and_backups(tmp_path):
    def key(name):
        return f'{{<<"{name}">>,<<"{DOMAIN}">>}}'

    def contacts(node):
        return [item["contact"] for item in Api(node).items(f"/v1/users/cem@{DOMAIN}/contacts")]

    tables = {"passwd": "us,password", "sr_group": "group_host,opts", "sr_user": "us,group_host"}
    rows = ["{tables,[" + ",".join(f"{{{table},[{{attributes,[{it}]}}]}}" for table, it in tables.items()) + "]}"]
    rows += [f'{{passwd,{key(user)},<<"secret">>}}' for user in ("ann", "ben", "cem")]
    rows += [f"{{sr_user,{key(user)},{key(group)}}}" for user, group in (("ann", "sales"), ("ben", "board"))]
    for group, options in (
        ("sales", ""),
        ("board", '{displayed_groups,[<<"board">>]}'),
        ("users", '{all_users,true},{displayed_groups,[<<"sales">>,<<"missing">>]}'),
    ):
        rows.append(f"{{sr_group,{key(group)},[{options}]}}")
    (tmp_path / "dump").write_text(".\n".join([*rows, ""]))
    with Node(tmp_path / "old", API) as old:
        assert "visible to all users" in old.run("import", tmp_path / "dump")
        old.run("backup", tmp_path / "backup")
        old.run("export", tmp_path / "export.xml")
        old.run("group", "visibility", "sales", "members")
        assert "only in the source" in old.run("import", tmp_path / "dump")
        assert contacts(old) == []
    for command, source in (("restore", "backup"), ("import", "export.xml")):
        with Node(tmp_path / command, API) as new:
            new.run(command, tmp_path / source)
            assert contacts(new) == [f"ann@{DOMAIN}"]


def test_guests_do_not_see_a_visible_group(tmp_path):
    with Node(tmp_path, f'{API}\nauth.anonymous_hosts = ["{DOMAIN}"]') as node:
        node.api = Api(node)
        ann, guest = Member(node), Client(node).open().begin("ANONYMOUS", b"trace")
        guest.success()
        guest.open().bind()
        guest.send("<presence/>")
        set_visible(node, create_group(node, ann), True)
        ann.client.send("<presence><show>away</show></presence>")
        ann.roster()
        assert len(guest.ask("get", f"<query xmlns='{ROSTER}'/>")[0]) == 0
        assert not any(ann.jid in stanza.get("from", "") for stanza in guest.skipped)
