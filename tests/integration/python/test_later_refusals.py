"""A restore to an earlier point undoes no later refusal (promise 15)."""

import signal

import pytest

from harness.api import API, Api, create_key
from harness.backups import continuous, write_point
from harness.client import Client
from harness.endpoint import DOMAIN, Account
from harness.node import Cluster, Node
from harness.oidc import Browser, Provider
from harness.postgres import store_config
from harness.sources import attempt
from harness.wait import until
from harness.xmpp import outcome

pytestmark = pytest.mark.gate

CONFIG = API + "rooms.service = true\ninvitations.enabled = true\n"
BOARD, NOTES, LOBBY = (f"{name}@conference.{DOMAIN}" for name in ("board", "notes", "lobby"))
PUBSUB = "http://jabber.org/protocol/pubsub"
NEW_PASSWORD = "the second password"


@pytest.fixture
def folder(tmp_path):
    return tmp_path / "backups"


@pytest.fixture
def node(tmp_path, folder):
    with Node(tmp_path / "node", CONFIG + continuous(folder)) as started:
        yield started


def logs_in(node, account, password=None):
    return attempt(node, account.jid, password or account.password) == "success"


def set_password(node, account):
    node.run("user", "passwd", account.jid, "--password-stdin", stdin=NEW_PASSWORD)


def ask(node, account, kind, payload, to=None):
    client = Client(node).open().log_in(account)
    response = client.ask(kind, payload, to)
    client.close()
    return response


def members(api, room):
    return {member["user"]: member["affiliation"] for member in api.items(f"/v1/rooms/{room}/members")}


def contacts(node, account):
    items = ask(node, account, "get", "<query xmlns='jabber:iq:roster'/>").findall(".//{*}item")
    return {item.get("jid"): item.get("subscription", "none") for item in items}


def texts(api, path):
    return [message["body"] for message in api.items(f"/v1/{path}/messages") if message.get("body")]


def roll_back(node, time, *options):
    write_point(node)
    node.end(signal.SIGTERM)
    (result,) = node.rows("restore", "--rollback", "--at", time, *options)
    node.start()
    return result


class Site:
    """A server with each kind of access, which `refuse` then ends."""

    def __init__(self, node):
        self.api = Api(node)
        self.owner, self.ann, self.ben, self.cleo, self.dan = map(node.add_user, ["own", "ann", "ben", "cleo", "dan"])
        self.key, self.retired_key = create_key(node, name="shop"), create_key(node, name="app")
        self.invitation = self.api.post("/v1/invitations", {})["id"]
        for room in BOARD, NOTES:
            node.run("room", "create", room, "--owner", self.owner.jid, "--private")
            node.run("room", "affiliate", room, self.cleo.jid, "member")
        node.run("room", "affiliate", BOARD, self.dan.jid, "admin")
        node.run("room", "create", LOBBY, "--owner", self.owner.jid)
        node.run("group", "create", "staff")
        node.run("group", "add", "staff", self.owner.jid, self.cleo.jid, self.ann.jid)
        # A renamed contact is stored, and no longer derived from the group.
        renamed = f"<item jid='{self.cleo.jid}' name='Cleo'><group>staff</group></item>"
        assert outcome(ask(node, self.owner, "set", f"<query xmlns='jabber:iq:roster'>{renamed}</query>")) == "result"
        self.api.put(f"/v1/users/{self.owner.jid}/contacts/{self.dan.jid}", {"subscription": "both"})
        self.change_node(node, f"<pubsub xmlns='{PUBSUB}'><create node='diary'/></pubsub>")
        self.affiliate(node, "member")
        node.run("domain", "add", "tenant.test", "--admin", "boss@tenant.test")

    def change_node(self, node, payload):
        assert outcome(ask(node, self.owner, "set", payload)) == "result"

    def affiliate(self, node, affiliation):
        entry = f"<affiliation jid='{self.dan.jid}' affiliation='{affiliation}'/>"
        self.change_node(
            node, f"<pubsub xmlns='{PUBSUB}#owner'><affiliations node='diary'>{entry}</affiliations></pubsub>"
        )

    def refuse(self, node):
        set_password(node, self.ann)
        node.run("user", "disable", self.ben.jid)
        node.run("api-key", "revoke", "shop")
        node.run("api-key", "revoke", "app", "--keep-sessions")
        node.run("invite", "revoke", self.invitation)
        node.run("room", "affiliate", BOARD, self.cleo.jid, "none")
        node.run("room", "affiliate", BOARD, self.dan.jid, "member")
        node.run("room", "affiliate", LOBBY, "troll@far.test", "outcast")
        node.run("room", "set", LOBBY, "membersonly=true")
        node.run("room", "mute", BOARD, "loud@far.test")
        node.run("room", "set", LOBBY, "readonly=true")
        node.run("group", "remove", "staff", self.cleo.jid)
        self.api.delete(f"/v1/users/{self.owner.jid}/contacts/{self.dan.jid}")
        self.affiliate(node, "none")
        ask(node, self.owner, "set", "<block xmlns='urn:xmpp:blocking'><item jid='troll@far.test'/></block>")
        node.run("domain", "change", "tenant.test", "--no-admins")
        node.run("ban", "add", "192.0.2.7")
        node.run("spam", "block", "spam.test")

    def access(self, node):
        """Whether each kind of access works."""
        api = Api(node, self.api.key)
        affiliations = f"<pubsub xmlns='{PUBSUB}#owner'><affiliations node='diary'/></pubsub>"
        blocked = ask(node, self.owner, "get", "<blocklist xmlns='urn:xmpp:blocking'/>")
        roster = contacts(node, self.owner)
        return {
            "password": logs_in(node, self.ann),
            "account": logs_in(node, self.ben),
            "key": Api(node, self.key).request("GET", "/v1/users").status == 200,
            "retired key": Api(node, self.retired_key).request("GET", "/v1/users").status == 200,
            "invitation": self.invitation in node.run("invite", "list"),
            "membership": self.cleo.jid in members(api, BOARD),
            "room admin": members(api, BOARD)[self.dan.jid] == "admin",
            "room without a ban": "troll@far.test" not in members(api, LOBBY),
            "open room": not api.get(f"/v1/rooms/{LOBBY}")["options"]["members_only"],
            "voice": not api.items(f"/v1/rooms/{BOARD}/mutes"),
            "writable room": not api.get(f"/v1/rooms/{LOBBY}")["options"]["read_only"],
            "group": self.cleo.jid in node.run("group", "show", "staff"),
            "presence in the group": roster.get(self.cleo.jid) == "both",
            "presence": roster.get(self.dan.jid) == "both",
            "node": ask(node, self.owner, "get", affiliations).find(f".//*[@jid='{self.dan.jid}']") is not None,
            "unblocked address": blocked.find(".//{*}item") is None,
            "domain admin": "boss@tenant.test" in str(api.get("/v1/domains")),
            "network": "192.0.2.7" not in node.run("ban", "list"),
            "server": "spam.test" not in node.run("spam", "blocked"),
        }

    def working(self, node):
        return [kind for kind, works in self.access(node).items() if works]


@pytest.mark.quick
def test_a_rollback_undoes_the_mistake_and_no_refusal(node):
    site = Site(node)
    everything = list(site.access(node))
    assert site.working(node) == everything
    point = write_point(node)
    node.run("room", "destroy", NOTES)
    site.refuse(node)
    assert site.working(node) == []

    write_point(node)
    preview = node.execute("restore", "--check", "--at", point).stderr
    named = [site.ann.jid, site.ben.jid, "shop", site.invitation, f"{site.cleo.jid} in {BOARD}", "spam.test"]
    assert [name for name in named if name not in preview] == [] and NOTES not in preview

    roll_back(node, point)
    assert site.working(node) == [] and logs_in(node, site.ann, NEW_PASSWORD)
    assert members(site.api, NOTES) == {site.owner.jid: "owner", site.cleo.jid: "member"}
    assert contacts(node, site.owner)[site.ann.jid] == "both" and contacts(node, site.cleo) == {}
    assert contacts(node, site.dan) == {site.owner.jid: "none"}

    result = roll_back(node, point, "--old-access")
    assert site.working(node) == everything
    assert result["reopened_accounts"]["disabled"] == [site.ben.jid] and not result["kept_refusals"]


# Promise 35.
@pytest.mark.slow
@pytest.mark.parametrize("way", ["init", "cluster", "postgres"])
def test_every_restore_keeps_the_refusals(tmp_path, node, folder, way):
    site = Site(node)
    erased = node.add_user()
    point = write_point(node)
    site.refuse(node)
    node.run("user", "erase", erased.jid)
    # The refusals are then compared across two bases.
    node.configure("backup.files = false")
    node.run("reload")
    until(lambda: write_point(node) and len({it.parent for it in folder.glob("chain-*/*.point")}) == 2, "a new chain")
    node.end()

    def check(restored):
        restored.until_ready()
        assert site.working(restored) == []
        until(lambda: erased.jid not in restored.run("user", "list"), "the erasure is repeated")

    if way == "init":
        new = Node(tmp_path / "new", CONFIG)
        init = ["init", "--replace", "--restore", folder, "--at", point, "--data-dir", new.directory / "data"]
        new.run(*init, "--certificate", new.certificate, "--key", new.key)
        new.configure()
        with new:
            check(new)
    elif way == "cluster":
        with Cluster(tmp_path / "cluster", CONFIG) as cluster:
            cluster.nodes[0].run("restore", "--at", point, folder)
            check(cluster.nodes[1])
    else:
        with store_config("postgres") as storage, Node(tmp_path / "new", storage + CONFIG) as new:
            new.run("restore", "--at", point, folder)
            check(new)


def test_a_successor_leaves_nothing_on_the_account_or_room_that_comes_back(node):
    api, ann, ben = Api(node), node.add_user("ann"), node.add_user("ben")
    for room in BOARD, NOTES:
        node.run("room", "create", room, "--owner", ann.jid, "--private")
        node.run("room", "affiliate", room, ben.jid, "member")
    point = write_point(node)

    node.run("user", "delete", ben.jid)
    successor = node.add_user(Account(ben.jid, "another person's password"))
    node.run("user", "disable", successor.jid)
    node.run("room", "destroy", NOTES)
    until(lambda: node.execute("room", "create", NOTES, "--owner", ann.jid, code=None).returncode == 0, "a new room")
    node.run("room", "affiliate", NOTES, "troll@far.test", "outcast")
    passing = node.add_user()
    node.run("user", "delete", passing.jid)

    result = roll_back(node, point)
    assert not result["kept_refusals"] and result["reopened_accounts"]["deleted"] == [ben.jid]
    assert logs_in(node, ben) and not logs_in(node, successor)
    assert members(api, BOARD) == members(api, NOTES) == {ann.jid: "owner", ben.jid: "member"}
    # Only the name that does not come back remembers its deletion.
    assert api.delete(f"/v1/users/{passing.jid}/deletion")["changed"]


def test_a_link_stays_void_where_a_later_member_was_removed(node):
    ann = node.add_user("ann")
    node.run("room", "create", BOARD, "--owner", ann.jid, "--private")
    node.run("group", "create", "staff")
    node.run("invite", "--room", BOARD, "--group", "staff", "--max-uses", "9", "--no-contact")
    places = lambda: [row["rooms"] + row["groups"] for row in node.rows("invite", "list")]
    point = write_point(node)

    newcomer = node.add_user()
    node.run("room", "affiliate", BOARD, newcomer.jid, "member")
    node.run("group", "add", "staff", newcomer.jid)
    assert places() == [[BOARD, "staff"]]
    node.run("room", "affiliate", BOARD, newcomer.jid, "none")
    node.run("group", "remove", "staff", newcomer.jid)

    roll_back(node, point)
    assert places() == [[]]


def test_a_room_that_was_handed_over_keeps_an_owner_and_its_archive(node):
    api, ann, ben = Api(node), node.add_user("ann"), node.add_user("ben")
    for room in BOARD, NOTES:
        node.run("room", "create", room, "--owner", ann.jid, "--private")
        api.post("/v1/messages", {"from": ann.jid, "to": room, "body": "the minutes"})
    point = write_point(node)
    for room, heir in (BOARD, ben), (NOTES, node.add_user("newcomer")):
        node.run("room", "affiliate", room, heir.jid, "owner")
        node.run("room", "affiliate", room, ann.jid, "none")

    roll_back(node, point)
    assert members(api, BOARD) == {ben.jid: "owner"} and members(api, NOTES) == {}
    node.run("room", "affiliate", NOTES, ben.jid, "owner")
    assert texts(api, f"rooms/{BOARD}") == texts(api, f"rooms/{NOTES}") == ["the minutes"]


def test_erasures_are_repeated_even_without_an_account(node):
    api = Api(node)
    ann, erased, leaver = map(node.add_user, ["ann", "erased", "leaver"])
    node.run("room", "create", LOBBY, "--owner", ann.jid)
    for author in ann, erased, leaver:
        api.post("/v1/messages", {"from": author.jid, "to": LOBBY, "body": author.user})
    node.run("user", "delete", leaver.jid)
    point = write_point(node)
    for user in erased, leaver:
        node.run("user", "erase", user.jid)

    result = roll_back(node, point, "--old-access")
    assert result["kept_refusals"] == {"erasures": [erased.jid, leaver.jid]}
    assert not logs_in(node, erased)
    node.until_logged("an erasure was repeated", times=2)
    assert texts(api, f"rooms/{LOBBY}") == [ann.user] and erased.jid not in node.run("user", "list")

    roll_back(node, point, "--undo-erasure")
    assert logs_in(node, erased) and len(texts(api, f"rooms/{LOBBY}")) == 3


def test_after_a_break_in_neither_password_works(node, folder):
    victim, other = node.add_user(), node.add_user()
    point = write_point(node)
    assert "needs a later point" in node.run("restore", "--check", "--void-passwords", folder, fails=True)
    set_password(node, victim)

    assert roll_back(node, point, "--void-passwords")["voided_passwords"] == [victim.jid]
    assert not logs_in(node, victim) and not logs_in(node, victim, NEW_PASSWORD) and logs_in(node, other)
    set_password(node, victim)
    assert logs_in(node, victim, NEW_PASSWORD)


def test_undoing_a_rollback_takes_nothing_that_it_has_lost_for_a_refusal(node):
    api, ann, ben, cleo = Api(node), node.add_user("ann"), node.add_user("ben"), node.add_user("cleo")
    node.run("room", "create", BOARD, "--owner", ann.jid, "--private")
    early = write_point(node)
    node.run("room", "affiliate", BOARD, ben.jid, "member")
    key = create_key(node)
    late = write_point(node)

    roll_back(node, early)
    node.run("user", "disable", cleo.jid)
    result = roll_back(node, late)
    assert result["kept_refusals"] == {"holds": [cleo.jid]}
    assert members(Api(node, key), BOARD) == members(api, BOARD) == {ann.jid: "owner", ben.jid: "member"}


def test_the_refusals_before_a_damaged_point_are_kept(tmp_path, node, folder):
    ann = node.add_user()
    point = write_point(node)
    node.run("user", "disable", ann.jid)
    write_point(node)
    node.add_user()
    write_point(node)
    node.end()
    newest = max(folder.glob("chain-*/*.point"))
    newest.write_bytes(bytes(newest.stat().st_size))

    new = Node(tmp_path / "new", CONFIG)
    assert "warning: the newest point cannot be read" in new.execute("restore", "--at", point, folder).stderr
    assert new.run("user", "list", "--disabled").split()[0] == ann.jid


def test_revoked_device_passwords_and_reassignments_stay(tmp_path, folder):
    def device_of(person):
        browser = Browser(node, provider)
        browser.person = person
        return Account(person.jid, browser.device_password())

    def enters(person):
        page = Browser(node, provider).log_in(person, "account")
        return page.status == 200 and person.jid in page.text

    with Provider() as provider, Node(tmp_path / "node", CONFIG + provider.config() + continuous(folder)) as node:
        ann, ben, leaver = provider.add(), provider.add(), provider.add()
        lost, kept, returned = map(device_of, (ann, ben, leaver))
        point = write_point(node)
        node.run("user", "revoke", ann.jid, "--all")
        node.run("directory", "adopt", leaver.jid)
        successor = provider.add(returned.user)
        assert enters(successor)

        assert roll_back(node, point)["kept_refusals"]["reassignments"] == [leaver.jid]
        assert [logs_in(node, device) for device in (lost, kept, returned)] == [False, True, False]
        assert not enters(leaver) and enters(successor)
