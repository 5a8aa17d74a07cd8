"""The settings in which one domain differs from the rest of the server."""

import concurrent.futures
import json
import secrets
import signal
import urllib.parse

import pytest

from harness.api import API, Api, create_key
from harness.client import Client, session
from harness.console import Console
from harness.endpoint import DOMAIN, Account
from harness.node import Cluster, Node, free_address
from harness.wait import until
from harness.xmpp import bind2, name, outcome

pytestmark = pytest.mark.gate

PASSWORD = "a password"
INFO = "<query xmlns='http://jabber.org/protocol/disco#info'/>"
MAM = "urn:xmpp:mam:2"


@pytest.fixture(scope="module")
def cluster_of_module(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("domain-settings"), API) as started:
        yield started


@pytest.fixture
def domain(cluster):
    added = f"d{secrets.token_hex(4)}.test"
    cluster.nodes[0].run("domain", "add", added, "--admin", f"boss@{added}")
    return added


def change(node, domain, *words):
    node.run("domain", "settings", domain, *words)


def own(node, domain):
    [found] = node.rows("domain", "settings", domain)
    return {row["name"]: row["own_value"] for row in found["settings"] if row["own_value"] is not None}


def online(node, jid):
    return session(node, node.add_user(Account(jid, PASSWORD)), bind2(), then=("<presence/>",))


def stranger(node, domain):
    return Client(node, domain=domain).open()


def offers(node, domain):
    """The namespaces of the stream features for registration."""
    client = stranger(node, domain)
    client.drop()
    return {feature.tag[1:].partition("}")[0] for feature in client.features if name(feature) == "register"}


def features(client, to):
    return {feature.get("var") for feature in client.ask("get", INFO, to).iterfind(".//{*}feature")}


def archived(client):
    assert outcome(client.ask("set", f"<query xmlns='{MAM}'/>")) == "result"
    return [body.text for stanza in client.skipped for body in stanza.iterfind("{*}result//{*}body")]


def enter(client, room):
    client.send(f"<presence to='{room}/nick'><x xmlns='http://jabber.org/protocol/muc'/></presence>")
    while name(stanza := client.receive()) != "presence" or stanza.get("from") != f"{room}/nick":
        pass
    return outcome(stanza) or "entered"


def slot(client, service, size):
    wanted = f"<request xmlns='urn:xmpp:http:upload:0' filename='a' size='{size}'/>"
    return outcome(client.ask("get", wanted, service))


@pytest.mark.quick
def test_registration_and_invitations_of_a_configured_domain_change_on_all_nodes(cluster, domain):
    first, second, third = cluster.nodes
    usual = offers(third, DOMAIN)
    change(first, DOMAIN, "registration=false")
    try:
        second.run("reload")
        for node in cluster.nodes:
            assert (offers(node, DOMAIN), offers(node, domain)) == (set(), usual)
        change(second, DOMAIN, "invitations=true")
        assert "urn:xmpp:ibr-token:0" in offers(third, DOMAIN) - offers(third, domain)
        assert stranger(third, DOMAIN).register(Account.unique("ann")) == "not-allowed"
        assert stranger(third, domain).register(Account(f"ann@{domain}", PASSWORD)) == "result"
        third.run("invite", "--domain", DOMAIN)
        assert "invitations are off" in third.run("invite", "--domain", domain, fails=True)
    finally:
        change(first, DOMAIN, "--reset", "registration", "--reset", "invitations")
    assert offers(third, DOMAIN) == usual and own(second, DOMAIN) == {}


def test_no_way_of_creating_an_account_passes_the_limit(cluster, domain):
    first, second, _ = cluster.nodes
    change(first, domain, "max_accounts=2", "invitations=true")
    api = Api(second, create_key(second, "--scope", "users:write", "--domain", domain))
    uri = api.post("/v1/invitations", {"domain": domain})["uri"]
    token = urllib.parse.unquote(uri.partition("preauth=")[2].partition(";")[0])

    def create(user):
        return api.request("PUT", f"/v1/users/{user}@{domain}", {"password": PASSWORD}).error

    users = [f"user{number}" for number in range(6)]
    with concurrent.futures.ThreadPoolExecutor(len(users)) as pool:
        errors = list(pool.map(create, users))
    assert (errors.count(None), errors.count("full")) == (2, 4)
    assert create("althing-check-1") == "full"
    assert stranger(first, domain).register(Account(f"ann@{domain}", PASSWORD)) == "not-allowed"

    def accept():
        invitee = stranger(first, domain)
        assert outcome(invitee.ask("set", f"<preauth xmlns='urn:xmpp:pars:0' token='{token}'/>")) == "result"
        return invitee.register(Account(f"ben@{domain}", PASSWORD))

    assert accept() == "not-allowed"
    api.delete(f"/v1/users/{users[errors.index(None)]}@{domain}")
    assert accept() == "result"


def test_only_the_operator_changes_settings_and_wrong_ones_change_nothing(cluster, domain):
    node, path = cluster.nodes[0], f"/v1/domains/{domain}/settings"
    api, limited = Api(node), Api(node, create_key(node, "--scope", "all", "--domain", domain))
    assert [api.put(path, {"max_accounts": 5})["changed"] for _ in range(2)] == [True, False]
    for body in ({"max_accounts": 6}, {"reset": ["max_accounts"]}):
        assert limited.request("PUT", path, body).error == "forbidden"
    for body in ({"room_creators": "all"}, {"reset": ["colour"]}, {"archive": True, "reset": ["archive"]}):
        assert api.request("PUT", path, body | {"max_accounts": 7}).error == "invalid"
    for word, expected in {"archive": "NAME=VALUE", "archive=off": "true or false", "a=1": "max_accounts"}.items():
        assert expected in node.run("domain", "settings", domain, word, fails=True)
    node.run("domain", "settings", "unknown.test", "archive=false", fails=True)
    assert own(node, domain) == {"max_accounts": "5"}
    assert "federation.enabled" in node.execute("domain", "settings", domain, "federation=true").stderr


@pytest.mark.quick
def test_rooms_and_uploads_follow_the_domain(cluster, domain):
    first, second, _ = cluster.nodes
    ann, boss, cat = (online(second, jid) for jid in (f"ann@{domain}", f"boss@{domain}", f"c-{domain}@{DOMAIN}"))
    change(first, domain, "room_creators=admins", "upload_max_bytes_per_user=100000")
    assert enter(ann, f"one@conference.{domain}") == "not-allowed"
    assert enter(boss, f"two@conference.{domain}") == enter(cat, f"{domain}@conference.{DOMAIN}") == "entered"

    def announced():
        return ann.ask("get", INFO, f"upload.{domain}").findtext(".//{*}field[@var='max-file-size']/{*}value")

    until(lambda: announced() == "100000")
    assert slot(ann, f"upload.{domain}", 100_000) == "result"
    # The service of another domain is no way around the limit.
    assert [slot(client, f"upload.{DOMAIN}", 100_001) for client in (ann, cat)] == ["not-acceptable", "result"]


def test_only_the_domain_without_archives_stops_archiving(cluster, domain):
    first, second, third = cluster.nodes
    ann, cat = online(second, f"ann@{domain}"), online(third, f"c-{domain}@{DOMAIN}")
    change(first, domain, "archive=false")
    for sender, recipient, text in ((ann, cat, "one"), (cat, ann, "two")):
        sender.chat(recipient.jid, text)
        assert recipient.body() == text
    assert MAM in features(cat, cat.jid.partition("/")[0]) - features(ann, f"ann@{domain}")
    assert outcome(ann.ask("set", f"<query xmlns='{MAM}'/>")) == "service-unavailable"
    change(first, domain, "--reset", "archive")
    assert (archived(ann), archived(cat)) == ([], ["one", "two"])


def test_the_console_changes_and_resets_a_setting(cluster, domain):
    node, path = cluster.nodes[0], "/console/domains/settings"
    console = Console(node)
    form = console.get(path, domain=domain).form(task="set", setting="max_accounts")
    assert console.submit(form, value="9").status == 303
    assert own(node, domain) == {"max_accounts": "9"}
    assert console.submit(console.get(path, domain=domain).form(task="reset")).status == 303
    assert own(node, domain) == {}


def test_the_next_owner_of_a_name_inherits_no_settings(cluster, domain):
    node = cluster.nodes[0]
    change(node, domain, "archive=false")
    node.run("domain", "remove", domain)
    node.run("domain", "add", domain)
    assert own(node, domain) == {}


def test_settings_are_in_backups_and_move_with_the_domain(tmp_path):
    with Node(tmp_path / "old") as old:
        old.run("domain", "add", "shop.test")
        old.add_user(Account("ann@shop.test", PASSWORD))
        change(old, "shop.test", "max_accounts=1", "room_creators=admins")
        change(old, DOMAIN, "registration=false")
        old.run("backup", tmp_path / "backup")
        old.run("export", "--domain", "shop.test", tmp_path / "shop.xml")
        old.end(signal.SIGTERM)
        old.start()
        assert offers(old, DOMAIN) == set()
    wanted = {"max_accounts": "1", "room_creators": "admins"}
    with Node(tmp_path / "restored") as restored:
        restored.run("restore", tmp_path / "backup")
        assert (own(restored, "shop.test"), own(restored, DOMAIN)) == (wanted, {"registration": "false"})
    with Node(tmp_path / "new") as new:
        new.run("import", tmp_path / "shop.xml")
        assert (own(new, "shop.test"), own(new, DOMAIN)) == (wanted, {})


def test_one_domain_stops_federating(tmp_path):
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
        ann, ben = online(one, "ann@one.test"), online(two, "ben@two.test")
        change(one, "one.test", "federation=false")
        ann.chat(ben.jid, "refused")
        assert outcome(ann.message()) == "not-allowed"
        with one.connect(5269) as remote:
            remote.sendall(
                b"<stream:stream xmlns='jabber:server' xmlns:stream='http://etherx.jabber.org/streams'"
                b" from='two.test' to='one.test' version='1.0'>"
            )
            received = b""
            while b"host-unknown" not in received:
                assert (data := remote.recv(4096)) and b"features" not in data, received + data
                received += data
        change(one, "one.test", "--reset", "federation")
        ann.chat(ben.jid, "hello")
        assert ben.body() == "hello"
        two.end()
        ann.chat(ben.jid, "queued")
        ann.sync()
        change(one, "one.test", "federation=false")
        assert outcome(ann.message()) in ("remote-server-not-found", "not-allowed")
