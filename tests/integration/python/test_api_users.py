"""Users, login tokens and sessions by the HTTP API on three nodes, and the same operations on a stopped server."""

import base64
import json
import urllib.parse
import uuid

import pytest

from harness import xmpp
from harness.api import API, Api, create_key
from harness.client import Client, session
from harness.endpoint import DOMAIN, Account
from harness.node import Cluster, Node
from harness.wait import until

pytestmark = pytest.mark.gate

OTHER, THIRD = "other.test", "third.test"
CONFIG = f"""{API}
xmpp.domains = ["{DOMAIN}", "{OTHER}", "{THIRD}"]
auth.wrong_passwords_per_account_burst = 8
auth.wrong_passwords_per_account_per_hour = 1
"""
HT = "HT-SHA-256-NONE"


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("users"), CONFIG) as started:
        yield started.nodes


@pytest.fixture(scope="module")
def api(nodes):
    return Api(nodes[0])


def path(account, rest=""):
    return f"/v1/users/{urllib.parse.quote(account.jid, safe='@')}{rest}"


def create(api, domain=DOMAIN):
    unique = Account.unique("user")
    account = Account(f"{unique.user}@{domain}", unique.password)
    assert api.put(path(account), {"password": account.password}) == {"created": True, "changed": True}
    return account


def connect(node, account):
    return Client(node, domain=account.domain).open()


def login(node, account, mechanism="PLAIN"):
    client = connect(node, account)
    result = client.send_password(account, mechanism).result()
    client.drop()
    return result


def with_token(api, account, **body):
    return Account(account.jid, api.post(path(account, "/tokens"), body)["token"])


def device(node, account):
    return session(node, account, xmpp.agent(uuid.uuid4(), "Phone"), xmpp.request_token(HT), xmpp.bind2())


def test_a_new_password_replaces_the_old_one_on_all_nodes_immediately(nodes, api):
    """One of the nodes is a spare follower, which gets its entries late."""
    for node in nodes * 3:
        old = create(api)
        new, client = Account(old.jid, "another password"), connect(node, old)
        api.put(path(old), {"password": new.password})
        assert client.send_password(old, "PLAIN").result() == "not-authorized"
        assert login(node, new, "SCRAM-SHA-256") == "success"
        client.drop()


@pytest.mark.quick
@pytest.mark.parametrize("password", ["a-&()|<>\\'\"", "za\u017c\u00f3\u0142\u0107 \u5bc6\u7801"])
def test_a_user_is_created_changed_and_deleted(nodes, api, password):
    account = Account(f"\u00e4+{uuid.uuid4().hex}%#?@{DOMAIN}", password)
    assert api.request("PUT", path(account), {"password": password, "only": "change"}).error == "not-found"
    assert api.put(path(account), {"password": password, "only": "create"})["created"]
    assert api.put(path(account), {"password": "other", "only": "create"}) == {"created": False, "changed": False}
    client = connect(nodes[1], account).log_in(account)
    until(lambda: api.get(path(account))["sessions"] == 1)
    assert api.put(path(account), {"disabled": True}) == {"created": False, "changed": True}
    assert xmpp.name(client.stream_error()[0]) == "not-authorized"
    assert login(nodes[2], account) == "account-disabled" and api.get(path(account))["disabled"]
    assert api.put(path(account), {"disabled": False, "password": "new"})["changed"]
    assert [login(nodes[2], Account(account.jid, it)) for it in (password, "new")] == ["not-authorized", "success"]
    assert api.get(path(account, "/usage"))["items"][0]["data"] == "accounts"
    assert [api.delete(path(account))["changed"] for _ in range(2)] == [True, False]
    for rest in ("", "/usage", "/devices"):
        assert api.request("GET", path(account, rest)).error == "not-found"


@pytest.mark.parametrize("password", ["", "a\0b", "x" * 2000])
def test_an_unusable_password_creates_nobody(api, password):
    account = Account.unique("user")
    assert api.request("PUT", path(account), {"password": password}).error == "invalid"
    assert api.request("GET", path(account)).error == "not-found"


def test_only_a_different_password_or_a_revocation_ends_a_device(nodes, api):
    account = create(api)
    phone, tablet = device(nodes[1], account), device(nodes[2], account)
    assert api.put(path(account), {"password": account.password}) == {"created": False, "changed": False}
    devices = api.get(path(account, "/devices"))["items"]
    assert [(it["name"], it["state"]) for it in devices] == [("Phone", "connected")] * 2
    (chosen,) = (it["id"] for it in devices if it["sessions"] == [phone.jid])
    assert api.delete(path(account, "/devices"), device=chosen) == {"devices": 1, "sessions": 1, "unanswered": 0}
    phone.stream_error()
    tablet.sync()
    assert api.put(path(account), {"password": "new"})["changed"]
    tablet.stream_error()
    assert api.request("DELETE", path(account, "/devices?device=x")).error == "invalid"


def test_pages_cross_domains_and_show_a_key_only_its_own(nodes, api):
    own = [create(api, domain) for domain in (OTHER, OTHER, OTHER, THIRD, THIRD)]
    foreign = create(api)
    clients = [connect(nodes[1], account).log_in(account, resource="r") for account in (*own, foreign)]
    limited = Api(nodes[0], create_key(nodes[0], "--scope", "users:read", "--domain", OTHER, "--domain", THIRD))
    jids = {account.jid for account in own}
    until(lambda: len(limited.items("/v1/sessions")) == len(own))
    for limit in (1, 2, 3, 5):
        assert [it["user"] for it in limited.items("/v1/sessions", limit=limit)] == sorted(jids)
    for account in own[2:4]:
        api.put(path(account), {"disabled": True})
    disabled = {account.jid for account in own[2:4]}
    for limit in (1, 2, 3, 5):
        for query, expected in (({}, jids), ({"disabled": True}, disabled), ({"disabled": False}, jids - disabled)):
            items = limited.items("/v1/users", limit=limit, **query)
            assert sorted((it["user"], it["disabled"]) for it in items) == [
                (j, j in disabled) for j in sorted(expected)
            ]
    for query in (f"/v1/users?after={foreign.jid}", f"/v1/sessions?user={foreign.jid}"):
        assert limited.request("GET", query).error == "forbidden"
    for client in clients:
        client.drop()


@pytest.mark.quick
def test_a_user_without_a_password_logs_in_with_a_token_on_any_node(nodes, api):
    account, other = Account.unique("app"), Account.unique("app")
    assert api.put(path(account), {})["created"] and api.put(path(other), {})["created"]
    token = with_token(api, account)
    assert [login(node, token) for node in nodes] == ["success"] * 3
    assert login(nodes[1], Account(other.jid, token.password)) == "not-authorized"
    assert [login(nodes[1], account, it) for it in ("PLAIN", "SCRAM-SHA-256")] == ["not-authorized"] * 2
    longer = with_token(api, account, lifetime_s=86400).password.rpartition(".")[0]
    assert login(nodes[2], Account(account.jid, f"{longer}.{token.password.rpartition('.')[2]}")) == "not-authorized"
    api.delete(path(account))
    assert api.request("POST", path(account, "/tokens"), {}).error == "not-found"
    api.put(path(account), {})
    assert login(nodes[0], token) == "not-authorized"


def test_a_token_ends_with_its_time_the_password_and_the_account(nodes, api):
    account = create(api)
    token, short = with_token(api, account), with_token(api, account, lifetime_s=1)
    assert device(nodes[1], token).sasl_result.find(".//{*}token") is None
    until(lambda: login(nodes[1], short) == "credentials-expired")
    api.put(path(account), {"disabled": True})
    assert login(nodes[1], token) == "account-disabled"
    assert api.request("POST", path(account, "/tokens"), {}).error == "conflict"
    api.put(path(account), {"disabled": False, "password": "new"})
    assert login(nodes[1], token) == "not-authorized"
    for lifetime_s in (0, 86401, 2**64 - 1):
        assert api.request("POST", path(account, "/tokens"), {"lifetime_s": lifetime_s}).error == "invalid"


def test_passwords_are_checked_within_the_limit_for_wrong_ones(api):
    account, other = create(api), create(api)

    def check(account, password):
        response = api.request("POST", path(account, "/password-checks"), {"password": password})
        return response.error or response.json["valid"]

    assert check(account, account.password) is True
    assert check(account, with_token(api, account).password) is False
    assert check(Account.unique("nobody"), "x") is False
    until(lambda: check(account, "wrong") == "too-many-requests")
    assert check(other, other.password) is True


@pytest.mark.quick
def test_sessions_show_their_presence_and_are_ended(nodes, api):
    account = create(api)
    presence = path(account, "/presence")
    assert api.get(presence) == {"show": "unavailable", "status": None, "resource": None, "sessions": 0}
    desk, phone, quiet = (connect(n, account).log_in(account, resource=r) for n, r in zip(nodes, ("desk", "p/1", "q")))
    desk.send("<presence/>")
    phone.send("<presence><show>dnd</show><status>a &lt; b</status><priority>5</priority></presence>")
    until(lambda: api.get(presence) == {"show": "dnd", "status": "a < b", "resource": "p/1", "sessions": 3})
    desk.sync()
    listed = [(it["node"], it["show"], it["priority"], it["tls"]) for it in api.items("/v1/sessions", user=account.jid)]
    assert listed == [
        ("node-0", "available", 0, True),
        ("node-1", "dnd", 5, True),
        ("node-2", "unavailable", None, True),
    ]

    assert api.request("POST", "/v1/announcements", {"text": "&" * 200_000}).error == "invalid"
    assert api.post("/v1/announcements", {"user": account.jid, "text": "<b>\0"}) == {"sessions": 3, "unanswered": 0}
    assert [client.body() for client in (desk, phone, quiet)] == ["<b>\ufffd"] * 3
    assert api.delete(path(account, "/sessions"), resource="p/1", reason="a < \0")["sessions"] == 1
    assert phone.stream_error().findtext("{*}text") == "a < \ufffd"
    desk.send("<presence type='unavailable'><status>Gone home</status></presence>")
    until(lambda: (user := api.get(path(account)))["last_status"] == "Gone home" and user["last_seen"])
    assert api.delete(path(account, "/sessions"))["sessions"] == 2
    quiet.stream_error()


def test_pending_messages_of_a_sender_are_removed(nodes, api):
    sender, recipient = create(api), create(api)
    client = connect(nodes[1], sender).log_in(sender)
    client.chat(recipient.jid, "buy this")
    until(lambda: api.delete("/v1/pending-messages", domain=DOMAIN, sender=sender.jid)["messages"] == 1)


def test_a_stopped_server_deletes_a_user_with_contacts_and_rooms(tmp_path):
    with Node(tmp_path, API) as node:
        api = Api(node)
        ann, ben, room = create(api), create(api), f"team@conference.{DOMAIN}"
        client = connect(node, ann).log_in(ann)
        client.send(f"<presence type='subscribe' to='{ben.jid}'/>")
        client.send(f"<presence to='{room}/Ann'><x xmlns='http://jabber.org/protocol/muc'/></presence>")
        field = "<field var='muc#roomconfig_persistentroom'><value>1</value></field>"
        form = f"<x xmlns='jabber:x:data' type='submit'>{field}</x>"
        answer = client.ask("set", f"<query xmlns='http://jabber.org/protocol/muc#owner'>{form}</query>", room)
        assert xmpp.outcome(answer) == "result"
        item = f"<item affiliation='owner' jid='{ben.jid}'/>"
        client.ask("set", f"<query xmlns='http://jabber.org/protocol/muc#admin'>{item}</query>", room)
        client.close()
        node.end()
        assert "deleted" in node.run("user", "delete", ann.jid)
        assert node.run("user", "list").split() == [ben.jid]
        node.start()
        # If the node has stopped before it stored that the occupant left, the room finds that out after the start.
        until(lambda: ann.jid not in node.run("room", "show", room), "the room forgets the deleted user")
        assert ben.jid in node.run("room", "show", room)


def test_oauthbearer_takes_a_token_where_it_is_offered(tmp_path):
    node = Node(tmp_path, API)
    account = node.add_user()
    key = base64.urlsafe_b64encode(bytes(range(32))).rstrip(b"=").decode()
    (node.directory / "key.json").write_text(json.dumps({"kty": "oct", "k": key}))
    issuer = 'keys_file = "key.json"\nissuer = "https://id.example/"\naudience = "chat"'
    node.configure(f'[[sources.jwt]]\ndomain = "{DOMAIN}"\n{issuer}')
    with node:
        api = Api(node)
        message = f"n,,\x01auth=Bearer {with_token(api, account).password}\x01\x01"
        assert connect(node, account).begin("OAUTHBEARER", message.encode()).result() == "success"
        assert api.request("PUT", path(account), {"password": "new"}).error == "conflict"
