"""Domains that are added while the server runs, and the settings of single domains."""

import contextlib
import http.client
import json
import secrets
import signal
import urllib.parse

import pytest

from harness import postgres
from harness.api import API, Api, create_key
from harness.certificates import server_names
from harness.client import Client, session
from harness.endpoint import DOMAIN, Account
from harness.node import Cluster, Node, free_address
from harness.wait import until
from harness.xmpp import bind2, name, outcome

pytestmark = pytest.mark.gate

ADMIN = "http://jabber.org/protocol/admin#"
ROOM_COMMAND = "urn:althing:commands:room-"
PUBSUB = "http://jabber.org/protocol/pubsub"
CONFIG = f"""{API}
    invitations.enabled = true
    xmpp.admins = ["root@{DOMAIN}"]
    xmpp.hosts = [{{ domain = "{DOMAIN}", admins = ["boss@{DOMAIN}"] }}]
    """


@pytest.fixture(scope="module")
def cluster_of_module(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("domains"), CONFIG) as started:
        yield started


@pytest.fixture(scope="module")
def api(cluster_of_module):
    return Api(cluster_of_module.nodes[0])


@pytest.fixture
def domain():
    return f"d{secrets.token_hex(4)}.test"


def account(api, jid):
    api.put(f"/v1/users/{jid}", {"password": "a password"})
    return Account(jid, "a password")


def online(node, user):
    return session(node, user, bind2(), then=("<presence/>",))


def enter(client, room):
    """Returns `entered`, or the condition of the error."""
    occupant = f"{room}/{client.jid.partition('/')[0]}"
    client.send(f"<presence to='{occupant}'><x xmlns='http://jabber.org/protocol/muc'/></presence>")
    while name(stanza := client.receive()) != "presence" or stanza.get("from") != occupant:
        pass
    return outcome(stanza) if stanza.get("type") == "error" else "entered"


def say(client, room, text, *listeners):
    client.send(f"<message to='{room}' type='groupchat'><body>{text}</body></message>")
    for listener in (client, *listeners):
        while listener.body() != text:
            pass


def services(client):
    answer = client.ask("get", "<query xmlns='http://jabber.org/protocol/disco#items'/>", client.domain)
    return {item.get("jid") for item in answer[0]}


def command(client, node, to=None, **fields):
    """Runs an ad-hoc command, and returns the last answer."""
    head = f"<command xmlns='http://jabber.org/protocol/commands' node='{node}'"
    answer = client.ask("set", f"{head}/>", to or client.domain)
    if answer.get("type") == "error" or answer[0].get("status") == "completed":
        return answer
    values = "".join(f"<field var='{var}'><value>{value}</value></field>" for var, value in fields.items())
    form = f"<x xmlns='jabber:x:data' type='submit'>{values}</x>"
    return client.ask("set", f"{head} sessionid='{answer[0].get('sessionid')}'>{form}</command>", to or client.domain)


def web(node, method, url, body=None, headers=None):
    """Sends a request for `url` to the node, and returns the status and the body."""
    parts = urllib.parse.urlsplit(url)
    with contextlib.closing(http.client.HTTPConnection(parts.netloc)) as connection:
        connection.sock = node.secure(node.connect(node.web_tls))
        connection.request(method, parts.path, body, headers or {})
        response = connection.getresponse()
        return response.status, response.read()


def greeting(node, domain):
    """`features`, or the condition of the stream error."""
    client = Client(node, domain=domain)
    try:
        return name(client.open().features)
    except ConnectionError as error:
        return "host-unknown" if "host-unknown" in str(error) else error
    finally:
        client.drop()


def listed(node, domain):
    return next((row for row in node.rows("domain", "list") if row["domain"] == domain), None)


@pytest.mark.quick
def test_an_added_domain_has_all_services_on_all_nodes(cluster, api, domain):
    first, second, third = cluster.nodes
    assert greeting(second, domain) == "host-unknown"
    rooms, news, files = f"groups.{domain}", f"news-of-{domain}", f"files-of-{domain}"
    done = first.execute("domain", "add", domain.upper(), "--rooms", rooms, "--pubsub", news, "--upload", files)
    assert done.stdout == f"{domain}: added\n" and "no certificate" in done.stderr
    assert "has already been added" in second.run("domain", "add", domain, fails=True)

    ann = online(second, third.add_user(Account(f"ann@{domain}", "a password")))
    ben = online(third, account(api, f"ben@{domain}"))
    Client(first, "websocket", domain).open().authenticate(Account(f"ben@{domain}", "a password")).drop()
    cat = online(first, account(api, f"cat@{DOMAIN}"))
    cat.chat(ann.jid, "hello")
    assert ann.body() == "hello"
    until(lambda: services(ann) == {rooms, news, files}, "the services of the domain")
    assert not services(cat) & {rooms, news, files}

    room = f"team@{rooms}"
    Api(second, create_key(first, "--scope", "rooms:write", "--domain", domain)).put(f"/v1/rooms/{room}", {})
    api.put(f"/v1/rooms/{room}", {"members": [{"user": f"ann@{domain}"}, {"user": f"ben@{domain}"}]})
    assert [enter(client, room) for client in (ann, ben)] == ["entered"] * 2
    say(ann, room, "in the room", ben)
    assert enter(ann, f"team@conference.{domain}") != "entered"
    assert outcome(ann.ask("set", f"<pubsub xmlns='{PUBSUB}'><create node='n'/></pubsub>", news)) == "result"

    slot = ann.ask("get", "<request xmlns='urn:xmpp:http:upload:0' filename='a.txt' size='2'/>", files)
    put = slot.find(".//{*}put")
    assert put.get("url").startswith(f"https://{domain}:")
    assert web(second, "PUT", put.get("url"), b"hi", {"Authorization": put[0].text})[0] == 201
    assert web(third, "GET", slot.find(".//{*}get").get("url")) == (200, b"hi")
    assert domain.encode() in web(third, "GET", f"https://{domain}/.well-known/host-meta")[1]

    link = json.loads(first.run("invite", "--domain", domain, "--json"))["url"]
    assert web(second, "GET", link)[0] == 200
    for option, kind in (("--rooms", "rooms"), ("--pubsub", "nodes")):
        assert f"there are {kind} at" in first.run("domain", "change", domain, option, "else.test", fails=True)
    first.run("domain", "change", domain, "--upload", f"share.{domain}")
    until(lambda: services(ann) == {rooms, news, f"share.{domain}"}, "the new address")

    # Nothing is deleted by a removal.
    assert "accounts, rooms, pubsub nodes, API keys" in first.run("domain", "remove", domain, fails=True)
    assert "kept until" in first.run("domain", "remove", domain, "--keep-data")
    assert ann.wait_for("{*}host-gone") is not None
    assert [greeting(node, domain) for node in cluster.nodes] == ["host-unknown"] * 3
    assert web(second, "GET", link)[0] == 404
    assert listed(third, domain)["state"] == "removed"
    assert "is in use" in first.run("domain", "add", "other.test", "--rooms", rooms, fails=True)
    third.run("domain", "add", domain)
    ann = online(first, Account(f"ann@{domain}", "a password"))
    assert enter(ann, room) == "entered"
    while ann.body() != "in the room":
        pass


def test_rooms_outlast_restarts_and_an_absent_node_learns_the_domain(cluster, api, domain):
    first, second, third = cluster.nodes
    third.end(signal.SIGTERM)
    api.put(f"/v1/domains/{domain}", {})
    ann, rooms = online(first, account(api, f"ann@{domain}")), [f"r{n}@conference.{domain}" for n in range(8)]
    assert [enter(ann, room) for room in rooms] == ["entered"] * 8
    third.start()
    assert greeting(third, domain) == "features"
    second.end(signal.SIGTERM)
    second.start()
    for room in rooms:
        say(ann, room, room)
    second.run("reload")
    assert greeting(second, domain) == "features"


def test_an_administrator_of_a_domain_has_no_power_elsewhere(cluster, api, domain):
    first, second, _ = cluster.nodes
    api.put(f"/v1/domains/{domain}", {"admins": [f"Kim@{domain}", f"later@{domain}"]})
    assert Client(second, domain=domain).open().register(Account(f"later@{domain}", "a password")) == "conflict"
    writer = Api(first, create_key(first, "--scope", "users:write", "--domain", domain))
    assert writer.request("PUT", f"/v1/users/kim@{domain}", {"password": "taken over"}).error == "forbidden"
    owner = Api(first, create_key(first, "--scope", "all", "--domain", domain))
    assert owner.request("PUT", f"/v1/domains/{domain}", {}).error == "forbidden"
    kim, own, other = online(second, account(owner, f"kim@{domain}")), f"ann@{domain}", f"other@{DOMAIN}"
    account(api, own), account(api, other)

    for node in ("get-user-roster", "get-user-lastlogin", "end-user-session", "disable-user", "delete-user"):
        assert outcome(command(kim, ADMIN + node, accountjids=other)) == "forbidden", node
        assert outcome(command(kim, ADMIN + node, accountjids=own)) == "result", node
    for node in ("change-user-password", "user-stats"):
        assert outcome(command(kim, ADMIN + node, accountjid=other, password="taken over")) == "forbidden", node
    for node in ("get-online-users-num", "get-registered-users-list", "announce"):
        assert outcome(command(kim, ADMIN + node, DOMAIN)) == "forbidden", node
    assert (
        command(kim, ADMIN + "get-registered-users-num").findtext(".//{*}field[@var='registeredusersnum']/{*}value")
        == "1"
    )
    assert outcome(kim.ask("get", "<query xmlns='http://jabber.org/protocol/stats'/>", domain)) == "forbidden"

    ours, theirs = f"closed@conference.{domain}", f"closed@conference.{DOMAIN}"
    configuration = "<query xmlns='http://jabber.org/protocol/muc#owner'/>"
    for room, expected in ((ours, "result"), (theirs, "forbidden")):
        api.put(f"/v1/rooms/{room}", {})
        assert outcome(kim.ask("get", configuration, room)) == expected
        assert outcome(command(kim, ROOM_COMMAND + "show", room=room)) == expected
    lines = command(kim, ROOM_COMMAND + "list").findall(".//{*}field[@var='rooms']/{*}value")
    assert [line.text.split()[0] for line in lines] == [ours]
    assert outcome(command(kim, ROOM_COMMAND + "list", after=f"a@conference.{DOMAIN}")) == "forbidden"

    # The administrator of a domain cannot become one of the server.
    boss, root = online(first, account(api, f"boss@{DOMAIN}")), f"root@{DOMAIN}"
    passwords = {"password": "taken over", "password-verify": "taken over"}
    assert outcome(command(boss, ADMIN + "add-user", accountjid=root, **passwords)) == "forbidden"
    assert outcome(command(boss, "urn:xmpp:invite#create-account", username="root")) == "conflict"
    assert outcome(command(boss, ADMIN + "add-user", accountjid=f"new@{DOMAIN}", **passwords)) == "result"

    first.run("domain", "change", domain, "--no-admins")
    assert outcome(command(kim, ADMIN + "get-online-users-num")) == "forbidden"


def test_an_invitation_does_not_outlast_its_domain(cluster, domain):
    cluster.nodes[0].run("domain", "add", domain)
    cluster.nodes[0].run("invite", "--domain", domain)
    assert "invitations" in cluster.nodes[0].run("domain", "remove", domain, fails=True)


def test_wrong_requests_change_nothing(cluster, api, domain):
    path = f"/v1/domains/{domain}"
    for target, body, error in [
        (DOMAIN, {}, "conflict"),
        (f"conference.{DOMAIN}", {}, "conflict"),
        (f"irc.{DOMAIN}", {}, "conflict"),
        ("a@b.test", {}, "invalid"),
        ("192.0.2.1", {}, "invalid"),
        ("a." * 124 + "test", {}, "invalid"),
        (domain, {"rooms": f"pubsub.{DOMAIN}"}, "conflict"),
        (domain, {"rooms": domain}, "conflict"),
        (domain, {"upload": ""}, "invalid"),
        (domain, {"admins": [f"root@{DOMAIN}"]}, "invalid"),
        (domain, {"admins": [f"{n}@{domain}" for n in range(21)]}, "invalid"),
        (domain, {"admins": [f"{n}{'a' * 1000}@{domain}" for n in range(5)]}, "too-large"),
        (domain, {"retention_days": 36501}, "invalid"),
        (domain, {"only": "change"}, "not-found"),
    ]:
        assert api.request("PUT", f"/v1/domains/{target}", body).error == error, (target, body)
    assert api.request("DELETE", f"/v1/domains/{DOMAIN}").error == "conflict"
    assert api.request("DELETE", path).error == "not-found"

    assert api.put(path, {"retention_days": 0})["created"]
    again = api.put(path, {})
    assert (again["created"], again["changed"], again["domain"]["retention_days"]) == (False, False, 0)
    assert api.put(path, {"reset_retention": True})["domain"]["retention_days"] is None
    assert {DOMAIN, domain} <= {item["domain"] for item in api.items("/v1/domains", limit=1)}
    assert api.delete(path) == {"kept": [], "unanswered": 0}
    assert listed(cluster.nodes[1], domain) is None


@pytest.mark.parametrize("backend", ["embedded", "postgres"])
@pytest.mark.slow
def test_a_backup_has_the_added_domains(tmp_path, backend):
    with contextlib.ExitStack() as stack:
        config = ""
        if backend == "postgres":
            if not postgres.is_installed():
                pytest.skip("PostgreSQL is not installed: apt install postgresql")
            database = stack.enter_context(postgres.Postgres(free_address()))
            config = f'storage = {{ backend = "postgres", url = "{database.url("postgres")}" }}'
        old = stack.enter_context(Node(tmp_path / "old", config))
        old.run("domain", "add", "bücher.test", "--rooms", "groups.test", "--retention-days", "30")
        old.end(signal.SIGTERM)
        ann = old.add_user(Account("ann@xn--bcher-kva.test", "a password"))
        old.start()
        old.run("room", "create", "team@groups.test", "--owner", ann.jid)
        old.run("backup", tmp_path / "backup")
        before = old.rows("domain", "list")
    with Node(tmp_path / "new") as new:
        new.run("restore", tmp_path / "backup")
        assert new.rows("domain", "list") == before
        assert online(new, ann).jid.startswith("ann@bücher.test/")
        assert [row["room"] for row in new.rows("room", "list")] == ["team@groups.test"]

        # The file cannot take an address away by a reload. At a start it wins, and the list says so.
        new.configure('components.external = [{ domain = "groups.test", secret = "a very long secret" }]')
        assert "added domain bücher.test" in new.run("reload", fails=True)
        new.end(signal.SIGTERM)
        new.start()
        assert listed(new, "bücher.test")["state"] == "refused"


def test_other_servers_reach_an_added_domain_and_its_rooms(tmp_path):
    here, there = free_address(), free_address()
    addresses = {"one.test": here, "added.test": here, "groups.test": here, "two.test": there}
    config = f"""[federation]
        enabled = true
        listen = ["{{address}}:5269"]
        listen_tls = []
        allow = {json.dumps(list(addresses))}
        hosts = {json.dumps([f"{domain}={address}:5269" for domain, address in addresses.items()])}
        ca = "{tmp_path / "partners.pem"}"
        """
    one, two = (Node(tmp_path / domain, config, domain, addresses[domain]) for domain in ("one.test", "two.test"))
    one.ca.issue([*server_names("one.test"), *server_names("added.test"), "groups.test"])
    (tmp_path / "partners.pem").write_text(one.ca.path.read_text() + two.ca.path.read_text())
    with one, two:
        assert one.rows("domain", "add", "added.test", "--rooms", "groups.test")[0]["domain"]["has_certificate"]
        ann = online(one, one.add_user(Account("ann@added.test", "a password")))
        ben = online(two, two.add_user(Account("ben@two.test", "a password")))
        for sender, receiver in ((ann, ben), (ben, ann)):
            sender.chat(receiver.jid, "hello")
            assert receiver.body() == "hello"
        one.run("room", "create", "team@groups.test", "--owner", "ann@added.test", "membersonly=false")
        assert enter(ben, "team@groups.test") == "entered"
        say(ben, "team@groups.test", "from afar")


def test_imported_rooms_keep_their_address(tmp_path):
    node = Node(tmp_path, f'xmpp.hosts = [{{ domain = "{DOMAIN}", rooms = "Groups.{DOMAIN}" }}]')
    room = f"family@groups.{DOMAIN}"
    for path, text in {
        f"{DOMAIN}/accounts/ann.dat": 'return { ["password"] = "a password"; };',
        f"groups%2e{DOMAIN}/config/family.dat": f'return {{ ["_jid"] = "{room}"; ["ann@{DOMAIN}"] = "owner";'
        ' ["_data"] = { ["persistent"] = true; ["members_only"] = true; }; };',
    }.items():
        (tmp_path / "old" / path).parent.mkdir(parents=True)
        (tmp_path / "old" / path).write_text(text)
    node.run("import", tmp_path / "old")
    with node:
        assert enter(online(node, Account(f"ann@{DOMAIN}", "a password")), room) == "entered"
        assert enter(online(node, node.add_user()), room) == "registration-required"
