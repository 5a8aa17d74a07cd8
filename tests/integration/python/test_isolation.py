"""Isolated domains, and the removal of a domain with its data."""

import json
import secrets
import signal
from xml.etree.ElementTree import tostring

import pytest

from harness.api import API, Api, create_key
from harness.client import Client, session
from harness.console import Console
from harness.endpoint import DOMAIN, Account
from harness.node import Cluster, Node, free_address
from harness.wait import until
from harness.xmpp import PING, bind2, chat, name, outcome

pytestmark = pytest.mark.gate

PUBSUB = "http://jabber.org/protocol/pubsub"
ITEMS = "<query xmlns='http://jabber.org/protocol/disco#items'/>"
INFO = "<query xmlns='http://jabber.org/protocol/disco#info'/>"
PUSH, SECRET = "push.shared.test", "a very long secret"
CONFIG = f"""{API}
    invitations.enabled = true
    push.body = true
    xmpp.admins = ["root@{DOMAIN}"]
    components.external = [{{ domain = "{PUSH}", secret = "{SECRET}" }}]
    """


@pytest.fixture(scope="module")
def cluster_of_module(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("isolation"), CONFIG) as started:
        yield started


@pytest.fixture(scope="module")
def api(cluster_of_module):
    return Api(cluster_of_module.nodes[0])


@pytest.fixture
def domain(api):
    added = f"d{secrets.token_hex(4)}.test"
    api.put(f"/v1/domains/{added}", {})
    return added


def online(node, account):
    client = session(node, account, bind2(), then=("<presence/>",))
    client.bare = account.jid
    client.ask("get", "<query xmlns='jabber:iq:roster'/>")
    return client


@pytest.fixture
def user(cluster, api):
    """Logs a new user in. Consecutive users are on different nodes."""
    clients = []

    def log_in(domain=DOMAIN, local=None):
        account = Account(f"{local or 'u' + secrets.token_hex(4)}@{domain}", "a password")
        api.put(f"/v1/users/{account.jid}", {"password": account.password})
        clients.append(online(cluster.nodes[len(clients) % 3], account))
        return clients[-1]

    yield log_in
    for client in clients:
        client.drop()


def isolate(api, domain, isolated=True):
    change = api.put(f"/v1/domains/{domain}", {"isolated": isolated})
    assert (change["changed"], change["domain"]["isolated"], change["unanswered"]) == (True, isolated, 0)


def read_until(client, *texts):
    """All XML that arrives until it contains each of the texts."""
    seen = ""
    while not all(text in seen for text in texts):
        seen += tostring(client.receive(), "unicode")
    return seen


def refusal(client, stanza):
    client.send(stanza)
    return name(client.wait_for("{*}error").find("{*}error")[0])


def join(client, room):
    return f"<presence to='{room}/{client.bare}'><x xmlns='http://jabber.org/protocol/muc'/></presence>"


def room_with(api, domain, *members):
    room = f"r{secrets.token_hex(4)}@conference.{domain}"
    api.put(f"/v1/rooms/{room}", {"options": {"members_only": True}})
    for member in members:
        api.put(f"/v1/rooms/{room}/members/{member.bare}", {"affiliation": "owner"})
        member.send(join(member, room))
        member.wait_for("{*}subject")
    return room


def say(client, room, text):
    client.send(f"<message to='{room}' type='groupchat'><body>{text}</body></message>")
    read_until(client, text)


def pubsub(client, request, to=None, kind="set", namespace=PUBSUB):
    response = client.ask(kind, f"<pubsub xmlns='{namespace}'>{request}</pubsub>", to)
    assert outcome(response) == "result", tostring(response)
    return response


def report(client, text):
    item = f"<report xmlns='urn:xmpp:reporting:1' reason='urn:xmpp:reporting:abuse'><text>{text}</text></report>"
    client.ask("set", f"<block xmlns='urn:xmpp:blocking'><item jid='pest@far.test'>{item}</item></block>")


def subscriptions(api, client):
    return [item["subscription"] for item in api.items(f"/v1/users/{client.bare}/contacts")]


@pytest.mark.quick
def test_no_stanza_crosses_the_boundary(cluster, api, user, domain):
    cluster.nodes[1].run("domain", "change", domain, "--isolated")
    assert "added,isolated" in cluster.nodes[2].run("domain", "list")
    inside, outside = user(domain), user()
    for sender, target, error in [(inside, outside, "policy-violation"), (outside, inside, "service-unavailable")]:
        colleague, room = user(target.domain), room_with(api, target.domain, target)
        target.ask("set", "<vCard xmlns='vcard-temp'><FN>A name</FN></vCard>")
        for to, request in [
            (target.bare, "<vCard xmlns='vcard-temp'/>"),
            (target.domain, ITEMS),
            (f"conference.{target.domain}", ITEMS),
            (f"pubsub.{target.domain}", ITEMS),
            (f"upload.{target.domain}", INFO),
            (room, INFO),
        ]:
            until(lambda: outcome(colleague.ask("get", request, to)) == "result", to)  # noqa: B023
            assert outcome(sender.ask("get", request, to)) == error, to
        address = f"<addresses xmlns='http://jabber.org/protocol/address'><address type='to' jid='{target.bare}'/>"
        sender.send(f"<message to='{target.jid}' type='error'/>", f"<iq to='{target.jid}' type='result' id='1'/>")
        for stanza in [
            chat(target.bare, "hello"),
            chat(sender.domain, "hello", f"{address}</addresses>"),
            join(sender, room),
            f"<presence to='{target.jid}'/>",
            *(f"<presence to='{target.bare}' type='{kind}'/>" for kind in ("subscribe", "probe", "unavailable")),
        ]:
            assert refusal(sender, stanza) == error, stanza
        invitation = f"<x xmlns='http://jabber.org/protocol/muc#user'><invite to='{target.bare}'/></x>"
        own_room = room_with(api, sender.domain, sender)
        assert refusal(sender, f"<message to='{own_room}'>{invitation}</message>") == "item-not-found"

        api.put(f"/v1/groups/{room}", {})
        api.put(f"/v1/groups/{room}/members/{target.bare}", {})
        for method, path, body in [
            ("POST", "/v1/messages", {"from": sender.bare, "to": target.bare, "body": "hello"}),
            ("POST", "/v1/messages", {"from": sender.domain, "to": target.bare, "body": "hello"}),
            ("PUT", f"/v1/users/{sender.bare}/contacts/{target.bare}", {}),
            ("PUT", f"/v1/rooms/{room}/members/{sender.bare}", {}),
            ("PUT", f"/v1/groups/{room}/members/{sender.bare}", {}),
        ]:
            assert "isolation" in str(api.request(method, path, body)), path
        colleague.chat(target.jid, "the end")
        assert sender.bare not in read_until(target, "the end") and not subscriptions(api, sender)

    cluster.nodes[1].run("domain", "change", domain, "--no-isolated")
    outside.chat(inside.jid, "open again")
    read_until(inside, "open again")


def test_isolation_ends_occupancies(api, user, domain):
    inside, outside = user(domain), user()
    rooms = {host: room_with(api, host.domain, inside, outside) for host in (inside, outside)}
    isolate(api, domain)
    for host, guest in ((inside, outside), (outside, inside)):
        api.post("/v1/messages", {"from": host.bare, "to": rooms[host], "body": f"secret of {host.bare}"})
        assert len(api.items(f"/v1/rooms/{rooms[host]}/occupants")) == 1
        assert rooms[host] in str(api.get(f"/v1/users/{host.bare}/conversations"))
        assert rooms[host] not in str(api.get(f"/v1/users/{guest.bare}/conversations"))
    for host, guest in ((inside, outside), (outside, inside)):
        assert f"secret of {host.bare}" not in read_until(guest, 'code="110"', 'code="301"', f"secret of {guest.bare}")


def test_isolation_ends_subscriptions_and_mixed_groups(api, user, domain):
    inside, contact, member, colleague = user(domain), user(), user(), user()
    service = f"pubsub.{domain}"
    pubsub(inside, "<create node='news'/>", service)
    pubsub(contact, f"<subscribe node='news' jid='{contact.bare}'/>", service)
    is_open = "<x xmlns='jabber:x:data' type='submit'><field var='pubsub#access_model'><value>open</value></field></x>"
    pubsub(contact, f"<create node='blog'/><configure>{is_open}</configure>")
    for reader in (inside, colleague):
        pubsub(reader, f"<subscribe node='blog' jid='{reader.bare}'/>", contact.bare)
    api.put(f"/v1/users/{inside.bare}/contacts/{contact.bare}", {})
    api.put(f"/v1/groups/{domain}", {})
    for client in (inside, member, colleague):
        api.put(f"/v1/groups/{domain}/members/{client.bare}", {})
    for client in (contact, member):
        read_until(client, inside.jid)

    isolate(api, domain)
    inside.send("<presence><status>secret</status></presence>")
    for client in (contact, member):
        assert "secret" not in read_until(client, '"unavailable"')
    until(lambda: subscriptions(api, inside) == subscriptions(api, contact) == ["none"], "the end of the subscriptions")
    assert subscriptions(api, member) == ["both"]
    listed = pubsub(inside, "<subscriptions node='news'/>", service, "get", f"{PUBSUB}#owner")
    assert listed.find(".//{*}subscription") is None
    pubsub(contact, "<publish node='blog'><item><entry xmlns='urn:test'>a post</entry></item></publish>")
    read_until(colleague, "a post")
    inside.chat(inside.bare, "the end")
    assert "a post" not in read_until(inside, "the end")


def test_push_and_abuse_reports_cross_the_boundary(cluster, api, user, domain):
    phone, other_phone, colleague, root = user(domain), user(), user(domain), user(local="root")
    room = room_with(api, DOMAIN, phone, other_phone, root)
    service = Client(cluster.nodes[0], "component", PUSH).handshake(SECRET)
    isolate(api, domain)
    command = "<command xmlns='http://jabber.org/protocol/commands' node='register-push-fcm'/>"
    phone.send(f"<iq type='set' id='registered' to='{PUSH}'>{command}</iq>")
    service.wait_for("{*}command")
    service.send(f"<iq type='result' id='registered' from='{PUSH}' to='{phone.jid}'/>")
    read_until(phone, "registered")
    intrusion = f"<message type='chat' from='{PUSH}' to='{phone.jid}'><body>hello</body></message>"
    assert refusal(service, intrusion) == "service-unavailable"
    assert PUSH not in {item.get("jid") for item in phone.ask("get", ITEMS, domain)[0]}

    for client in (phone, other_phone):
        enable = f"<enable xmlns='urn:xmpp:push:0' jid='{PUSH}' node='{client.bare}'/>"
        assert outcome(client.ask("set", enable)) == "result"
        client.close()
    until(lambda: len(api.items(f"/v1/rooms/{room}/occupants")) == 1, "the departure of both phones")
    say(root, room, "room text")
    assert phone.bare not in read_until(service, other_phone.bare)
    colleague.chat(phone.bare, "chat text")
    while phone.bare not in (push := tostring(service.receive(), "unicode")):
        pass
    assert "chat text" in push
    service.drop()

    report(colleague, "a complaint")
    read_until(root, "a complaint")


def test_ownership_does_not_cross_the_boundary(api, user, domain):
    owner, colleague, outside = user(domain), user(domain), user()
    earlier, path = room_with(api, DOMAIN, owner), f"/v1/users/{owner.bare}/ownership"
    pubsub(colleague, "<create node='news'/>", f"pubsub.{domain}")
    isolate(api, domain)
    assert api.request("POST", f"/v1/users/{colleague.bare}/ownership", {"to": outside.bare}).error == "conflict"
    room = room_with(api, domain, owner)
    for affiliation, result in (("owner", "not-allowed"), ("none", "result")):
        item = f"<item jid='{outside.bare}' affiliation='{affiliation}'/>"
        query = f"<query xmlns='http://jabber.org/protocol/muc#admin'>{item}</query>"
        assert outcome(owner.ask("set", query, room)) == result
    assert [item["address"] for item in api.post(path, {"to": colleague.bare})["items"]] == [room]
    assert [item["address"] for item in api.get(path)["items"]] == [earlier]


def test_the_console_isolates_a_domain(cluster, api):
    console = Console(cluster.nodes[0])
    for task, isolated in (("add", True), ("open", False), ("isolate", True)):
        assert console.post("/console/domains", task=task, domain="console.test", isolated="--isolated").status == 303
        assert api.put("/v1/domains/console.test", {})["domain"]["isolated"] == isolated
    assert "--no-isolated console.test" in console.get("/console/domains").text


@pytest.mark.parametrize("is_served", [True, False])
def test_the_next_owner_of_a_purged_domain_inherits_nothing(cluster, api, user, domain, is_served):
    node, path = cluster.nodes[0], f"/v1/domains/{domain}"
    node.run("events", "enable", "all")
    ben, ann = user(domain), user()
    say(ben, room_with(api, domain, ben), "old words")
    ben.chat(ann.jid, "old words")
    report(ben, "old words")
    pubsub(ben, "<create node='news'/>", f"pubsub.{domain}")
    node.run("invite", "--domain", domain)
    node.run("group", "create", "Sales", "--domain", domain)
    former = Api(node, create_key(node, "--scope", "all", "--domain", domain))
    until(lambda: all("old words" in str(former.get(f"/v1/{it}")) for it in ("events", "reports")), "the records")
    isolate(api, domain)
    kinds = "accounts, rooms, pubsub nodes, API keys, invitations, groups, abuse reports"
    assert kinds in node.run("domain", "remove", domain, fails=True)
    if not is_served:
        api.delete(path, keep_data=True)
        assert api.put(path, {})["domain"]["isolated"] and "old words" in str(former.get("/v1/events"))
        api.delete(path, keep_data=True)

    assert node.run("domain", "remove", domain, "--purge") == f"{domain}: removed\n"
    assert former.request("GET", "/v1/events").status == 401
    assert not api.put(path, {})["domain"]["isolated"]
    heir = Api(node, create_key(node, "--scope", "all", "--domain", domain))
    assert [heir.items(f"/v1/{it}") for it in ("users", "rooms", "reports")] == [[], [], []]
    newcomer = user(domain)
    events = until(lambda: heir.get("/v1/events")["items"], "the first event")
    assert {event["subject"] for event in events} == {newcomer.bare}
    assert "old words" in str(api.get(f"/v1/users/{ann.bare}/messages"))


def test_a_purge_spares_a_key_that_other_domains_use(cluster, api, user, domain):
    ben = user(domain)
    create_key(cluster.nodes[0], "--scope", "all", "--domain", domain, "--domain", DOMAIN)
    assert "also covers other domains" in cluster.nodes[0].run("domain", "remove", domain, "--purge", fails=True)
    assert api.request("DELETE", f"/v1/domains/{domain}?purge=true&keep_data=true").error == "invalid"
    ben.sync()


def test_erasure_covers_the_rooms_of_a_removed_domain(cluster, api, user, domain):
    ann, amy = user(), user()
    ann.chat(f"{room_with(api, domain, ann, amy)}/{amy.bare}", "private words")
    until(lambda: "private words" in str(api.get(f"/v1/users/{amy.bare}/messages")), "the archived message")
    api.delete(f"/v1/domains/{domain}", keep_data=True)
    cluster.nodes[0].run("user", "erase", ann.bare)
    assert "private words" not in str(api.get(f"/v1/users/{amy.bare}/messages"))


def test_remote_servers_are_outside_and_isolation_survives_reload_and_restart(tmp_path):
    addresses = {"one.test": free_address(), "two.test": free_address()}
    config = f"""[federation]
        enabled = true
        listen = ["{{address}}:5269"]
        listen_tls = []
        allow = {json.dumps(list(addresses))}
        hosts = {json.dumps([f"{domain}={address}:5269" for domain, address in addresses.items()])}
        ca = "{tmp_path / "partners.pem"}"
        """
    one, two = (Node(tmp_path / domain, config, domain, address) for domain, address in addresses.items())
    (tmp_path / "partners.pem").write_text(one.ca.path.read_text() + two.ca.path.read_text())
    with one, two:
        one.run("domain", "add", "added.test", "--isolated")
        ann, ben = (online(node, node.add_user(Account(f"user@{node.domain}", "a password"))) for node in (one, two))
        ben.send(f"<presence to='{ann.bare}' type='subscribe'/>")
        read_until(ann, '"subscribe"')
        ann.send(f"<presence to='{ben.bare}' type='subscribed'/>")
        read_until(ben, ann.jid)

        one.configure('xmpp.hosts = [{ domain = "one.test", isolated = true }]\n' + config)
        one.run("reload")
        read_until(ben, '"unsubscribed"', '"unavailable"')
        assert refusal(ann, chat(ben.jid, "hello")) == "policy-violation"
        assert refusal(ben, chat(ann.jid, "hello")) == "service-unavailable"
        assert outcome(ben.ask("get", ITEMS, "conference.one.test")) == "service-unavailable"
        assert outcome(ben.ask("get", PING, "one.test")) == outcome(ann.ask("get", INFO, "two.test")) == "result"
        assert "message" not in map(name, ann.skipped)

        cat = one.add_user(Account("cat@added.test", "a password"))
        assert refusal(online(one, cat), chat(ben.jid, "hello")) == "policy-violation"
        one.end(signal.SIGKILL)
        one.start()
        assert refusal(online(one, cat), chat(ben.jid, "hello")) == "policy-violation"
