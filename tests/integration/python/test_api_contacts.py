"""The HTTP API for contacts, block lists, profiles and avatars, as the clients of the users see it."""

import concurrent.futures
import hashlib

import pytest

from harness import xmpp
from harness.api import API, Api, create_key
from harness.client import Client, register
from harness.endpoint import DOMAIN, Account
from harness.node import SECRET, Cluster
from harness.wait import until

pytestmark = pytest.mark.gate

OTHER, BOSS = "other.example", f"boss@{DOMAIN}"
CONFIG = API + f'xmpp = {{ domains = ["{DOMAIN}", "{OTHER}"], admins = ["{BOSS}"] }}\nlimits.roster_items = 5\n'
ROSTER, BLOCKING, PUBSUB = "jabber:iq:roster", "urn:xmpp:blocking", "http://jabber.org/protocol/pubsub"
NICK, METADATA, DATA = "http://jabber.org/protocol/nick", "urn:xmpp:avatar:metadata", "urn:xmpp:avatar:data"
CHANGED, UNCHANGED = {"changed": True}, {"changed": False}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("contacts"), CONFIG) as started:
        yield started


@pytest.fixture(scope="module")
def api(cluster):
    return Api(cluster.nodes[0])


class User(Client):
    """An available client of a new account, which has asked for its roster and its block list."""

    def __init__(self, node):
        super().__init__(node)
        self.passed_over = []
        account = register(self.open())
        self.bare, self.path = account.jid, f"/v1/users/{account.jid}"
        self.log_in(account)
        self.version = self.ask("get", f"<query xmlns='{ROSTER}' ver=''/>")[0].get("ver")
        self.ask("get", f"<blocklist xmlns='{BLOCKING}'/>")
        self.send("<presence/>")
        self.sync()

    def take(self, is_wanted):
        """The first such stanza. Others stay for later calls, because a push and a presence arrive in any order."""
        while not (found := [stanza for stanza in self.passed_over if is_wanted(stanza)]):
            self.passed_over.append(self.receive())
        self.passed_over.remove(found[0])
        return found[0]

    def wait_for(self, path):
        return self.take(lambda stanza: stanza.find(path) is not None)

    def push(self):
        return self.wait_for(f"{{{ROSTER}}}query")[0][0]

    def presence_of(self, other, kind=None):
        wanted = ("presence", other.jid, kind)
        return self.take(lambda stanza: (xmpp.name(stanza), stanza.get("from"), stanza.get("type")) == wanted)

    def vcard_of(self, other):
        return self.ask("get", "<vCard xmlns='vcard-temp'/>", other.bare)[0]

    def subscribe(self, other, node):
        request = f"<pubsub xmlns='{PUBSUB}'><subscribe node='{node}' jid='{self.jid}'/></pubsub>"
        assert xmpp.outcome(self.ask("set", request, other.bare)) == "result"


@pytest.fixture
def ann(cluster):
    return User(cluster.nodes[1])


@pytest.fixture
def ben(cluster):
    return User(cluster.nodes[2])


def subscriptions(api, user):
    return {item["contact"]: item["subscription"] for item in api.items(f"{user.path}/contacts", limit=2)}


def befriend(api, ann, ben):
    api.put(f"{ann.path}/contacts/{ben.bare}")
    ann.presence_of(ben)
    ben.presence_of(ann)


@pytest.mark.quick
def test_one_call_makes_contacts_who_see_each_other_and_one_ends_that(api, ann, ben):
    path, body = f"{ann.path}/contacts/{ben.bare}", {"name": "B <&> \u00fc", "groups": ["a", "b"]}
    assert api.put(path, body) == CHANGED
    item = ann.push()
    assert item.attrib == {"jid": ben.bare, "name": body["name"], "subscription": "both"}
    assert [group.text for group in item] == ["a", "b"]
    assert ben.push().attrib == {"jid": ann.bare, "subscription": "both"}
    ann.presence_of(ben)
    ben.presence_of(ann)
    assert api.put(path, body) == api.put(path) == UNCHANGED
    assert len(ann.ask("get", f"<query xmlns='{ROSTER}' ver='{int(ann.version) + 1}'/>")) == 0
    assert {xmpp.name(stanza) for stanza in ann.skipped} <= {"presence"}
    pending = {"pending_out": False, "pending_in": False}
    assert api.items(f"{ann.path}/contacts") == [{"contact": ben.bare, "subscription": "both"} | body | pending]

    api.put(path, {"subscription": "to", "name": ""})
    assert ann.push().attrib == {"jid": ben.bare, "subscription": "to"}
    ben.presence_of(ann, "unavailable")
    assert ben.push().get("subscription") == "from"

    assert api.delete(path) == CHANGED
    assert ann.push().get("subscription") == ben.push().get("subscription") == "remove"
    ann.presence_of(ben, "unavailable")
    assert subscriptions(api, ann) == subscriptions(api, ben) == {}
    assert api.request("DELETE", path).error == "not-found"


def test_two_calls_for_one_side_each_equal_one_for_both(api, ann, ben):
    api.put(f"{ann.path}/contacts/{ben.bare}", {"one_sided": True})
    assert (subscriptions(api, ann), subscriptions(api, ben)) == ({ben.bare: "both"}, {})
    api.put(f"{ben.path}/contacts/{ann.bare}", {"one_sided": True})
    for user, other in ((ann, ben), (ben, ann)):
        user.push()
        user.presence_of(other)
    api.delete(f"{ann.path}/contacts/{ben.bare}", one_sided=True)
    assert (subscriptions(api, ann), subscriptions(api, ben)) == ({}, {ann.bare: "both"})


def test_a_call_grants_a_waiting_request(api, ann, ben):
    ben.send(f"<presence type='subscribe' to='{ann.bare}'/>")
    while ann.next("presence").get("type") != "subscribe":
        pass
    assert [item["pending_out"] for item in api.items(f"{ben.path}/contacts")] == [True]
    assert subscriptions(api, ann) == {}
    befriend(api, ann, ben)
    for user in (ann, ben):
        (item,) = api.items(f"{user.path}/contacts")
        assert not item["pending_out"] and not item["pending_in"]


def test_a_contact_elsewhere_decides_for_itself(cluster, api, ann):
    gateway, bot = Client(cluster.nodes[0], "component", f"gateway.{DOMAIN}").handshake(SECRET), f"bot@gateway.{DOMAIN}"
    path = f"{ann.path}/contacts/{bot}"

    def until_presence(kind):
        while gateway.receive().get("type") != kind:
            pass

    for wanted in ("to", "from", "both"):
        assert api.request("PUT", path, {"subscription": wanted}).error == "conflict"
    assert subscriptions(api, ann) == {}
    api.put(path, {"name": "Bot"})
    gateway.send(f"<presence type='subscribe' from='{bot}' to='{ann.bare}'/>")
    until(lambda: api.items(f"{ann.path}/contacts")[0]["pending_in"], "the request is listed")
    assert [api.put(path, {"subscription": "from"}) for _ in range(2)] == [CHANGED, UNCHANGED]
    until_presence("subscribed")
    until_presence(None)
    api.put(path, {"subscription": "none"})
    until_presence("unsubscribed")
    api.put(path, {"subscription": "both", "one_sided": True})
    api.delete(path)
    until_presence("unsubscribe")
    until_presence("unsubscribed")
    gateway.close()


def test_a_full_roster_changes_neither_side(api, ann, ben):
    contacts = [f"c{number}@example.net" for number in range(5)]
    for contact in contacts:
        api.put(f"{ben.path}/contacts/{contact}")
    assert api.request("PUT", f"{ann.path}/contacts/{ben.bare}").error == "full"
    assert (subscriptions(api, ann), list(subscriptions(api, ben))) == ({}, contacts)


def test_a_contact_outlasts_a_shared_group(cluster, api, ann, ben):
    node = cluster.nodes[0]
    node.run("group", "create", "Team")
    for user in (ann, ben):
        node.run("group", "add", "Team", user.bare)
    api.put(f"{ann.path}/contacts/{ben.bare}")
    node.run("group", "remove", "Team", ben.bare)
    for user in (ann, ben):
        assert [(item["subscription"], item["groups"]) for item in api.items(f"{user.path}/contacts")] == [("both", [])]


def test_the_key_needs_the_right_to_change_each_side(cluster, api, ann):
    limited = Api(api.node, create_key(api.node, "--scope", "users:write", "--domain", DOMAIN))
    for contact in (f"eve@{OTHER}", BOSS):
        api.node.add_user(Account(contact, "pass-word"))
        path = f"{ann.path}/contacts/{contact}"
        assert [limited.request(method, path).error for method in ("PUT", "DELETE")] == ["forbidden"] * 2
        limited.put(path, {"one_sided": True})
        assert api.items(f"/v1/users/{contact}/contacts") == []


def test_unusable_requests_change_nothing(api, ann, ben):
    contact, nobody = f"{ann.path}/contacts/{ben.bare}", f"nobody@{DOMAIN}"
    picture = {"media_type": "image/png", "data": "YQ=="}
    for path, body, kind in [
        (f"{ann.path}/contacts/{ann.bare}", {}, "invalid"),
        (f"{contact}%2Fphone", {}, "invalid"),
        (f"{ann.path}/contacts/{nobody}", {}, "not-found"),
        (contact, {"name": "a\0"}, "invalid"),
        (contact, {"name": "a" * 1024}, "invalid"),
        (contact, {"groups": [""]}, "invalid"),
        (contact, {"groups": ["a", "a"]}, "invalid"),
        (contact, {"groups": [str(number) * 1000 for number in range(9)]}, "invalid"),
        (f"{ann.path}/blocks/@", {}, "invalid"),
        (f"{ann.path}/profile", {"title": "\uffff"}, "invalid"),
        (f"{ann.path}/profile", {"nickname": "a" * 1024}, "invalid"),
        (f"{ann.path}/profile", {"nickname": "a", "description": "<" * 70_000}, "too-large"),
        (f"{ann.path}/avatar", picture | {"media_type": "text/html"}, "invalid"),
        (f"{ann.path}/avatar", picture | {"data": "?"}, "invalid"),
        (f"{ann.path}/avatar", picture | {"data": ""}, "invalid"),
        (f"{ann.path}/avatar", picture | {"data": "A" * 262_144}, "too-large"),
        *[(f"/v1/users/{nobody}/{rest}", {}, "not-found") for rest in ("profile", "blocks/a.b", "contacts/a.b")],
        (f"/v1/users/{nobody}/avatar", picture, "not-found"),
    ]:
        assert api.request("PUT", path, body).error == kind, (path, str(body)[:80])
    for rest in ("contacts", "blocks", "profile", "avatar"):
        assert api.request("GET", f"/v1/users/{nobody}/{rest}").error == "not-found"
    assert set(api.get(f"{ann.path}/profile").values()) == {None}
    assert subscriptions(api, ann) == subscriptions(api, ben) == {}


@pytest.mark.quick
def test_a_block_applies_at_once(api, ann, ben):
    befriend(api, ann, ben)
    path = f"{ann.path}/blocks/{ben.bare}"
    assert [api.put(path), api.put(path)] == [CHANGED, UNCHANGED]
    assert ann.wait_for(f"{{{BLOCKING}}}block")[0][0].get("jid") == ben.bare
    ben.presence_of(ann, "unavailable")
    assert xmpp.outcome(ann.ask("get", xmpp.PING, ben.jid)) == "not-acceptable"
    for address in ("spam.example", "x@example.net%2Fa%20b"):
        api.put(f"{ann.path}/blocks/{address}")
    listed = [item["address"] for item in api.items(f"{ann.path}/blocks", limit=2)]
    assert listed == sorted([ben.bare, "spam.example", "x@example.net/a b"])
    assert api.delete(path) == CHANGED
    ann.wait_for(f"{{{BLOCKING}}}unblock")
    ben.presence_of(ann)
    assert api.request("DELETE", path).error == "not-found"


@pytest.mark.quick
def test_a_profile_keeps_what_a_client_has_stored(api, ann, ben):
    befriend(api, ann, ben)
    mails = "<EMAIL><WORK/><USERID>a@a.example</USERID></EMAIL><EMAIL><USERID>b@a.example</USERID></EMAIL>"
    ann.ask("set", f"<vCard xmlns='vcard-temp'><BDAY>2000-01-01</BDAY><TITLE>Old</TITLE>{mails}</vCard>")
    path = f"{ann.path}/profile"
    body = {"full_name": "Ann <b>\r\n", "given_name": "Ann", "nickname": "an", "email": "c@a.example", "title": ""}
    assert [api.put(path, body), api.put(path, body), api.put(path, api.get(path))] == [CHANGED, UNCHANGED, UNCHANGED]
    assert {field: text or "" for field, text in api.get(path).items() if field in body} == body
    vcard = ben.vcard_of(ann)
    texts = [vcard.findtext(f".//{{*}}{name}") for name in ("FN", "GIVEN", "NICKNAME", "BDAY", "TITLE", "WORK")]
    assert texts == [body["full_name"], "Ann", "an", "2000-01-01", None, ""]
    assert [mail.text for mail in vcard.iterfind(".//{*}USERID")] == ["c@a.example", "b@a.example"]
    ben.subscribe(ann, NICK)
    api.put(path, {"nickname": "annie"})
    ben.wait_for(f".//{{{NICK}}}nick[.='annie']")
    assert [api.put(path, {"nickname": "", "email": ""}) for _ in range(2)] == [CHANGED, UNCHANGED]
    assert (api.get(path)["nickname"], api.get(path)["email"]) == (None, None)


def test_changes_of_a_profile_at_the_same_time_all_count(cluster, api, ann):
    fields = ["full_name", "given_name", "family_name", "phone", "organization", "url"]
    apis = [Api(node, api.key) for node in cluster.nodes] * 2
    with concurrent.futures.ThreadPoolExecutor(len(fields)) as pool:
        list(pool.map(lambda own, field: own.put(f"{ann.path}/profile", {field: field}), apis, fields))
    assert {field for field, text in api.get(f"{ann.path}/profile").items() if text == field} == set(fields)


def test_old_and_new_clients_get_the_avatar(api, ann, ben):
    befriend(api, ann, ben)
    path, picture = f"{ann.path}/avatar", bytes(range(256)) * 400
    body, digest = {"media_type": "image/png", "data": xmpp.b64(picture)}, hashlib.sha1(picture).hexdigest()
    api.put(f"{ann.path}/profile", {"full_name": "Ann"})
    assert [api.put(path, body), api.put(path, body)] == [CHANGED, UNCHANGED]
    ben.wait_for(f"{{vcard-temp:x:update}}x/{{*}}photo[.='{digest}']")
    assert api.get(path) == body | {"hash": digest}
    assert ben.vcard_of(ann).findtext(".//{*}BINVAL") == body["data"]
    read = f"<pubsub xmlns='{PUBSUB}'><items node='{DATA}'><item id='{digest}'/></items></pubsub>"
    assert ben.ask("get", read, ann.bare).findtext(f".//{{{DATA}}}data") == body["data"]
    ben.subscribe(ann, METADATA)
    api.put(path, body | {"media_type": "image/webp"})
    ben.wait_for(f".//{{{METADATA}}}info[@type='image/webp']")
    assert api.delete(path) == CHANGED
    while len(ben.wait_for(f".//{{{METADATA}}}metadata").find(f".//{{{METADATA}}}metadata")):
        pass
    assert xmpp.names(ben.vcard_of(ann)) == ["FN"]
    assert [api.request(method, path).error for method in ("GET", "DELETE")] == ["not-found"] * 2
