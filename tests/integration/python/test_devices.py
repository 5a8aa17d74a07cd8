"""Login tokens (XEP-0484) on three nodes: their rotation, and the ways to list and revoke devices."""

import signal
import uuid
from xml.sax.saxutils import escape

import pytest

from harness.client import Client
from harness.endpoint import DOMAIN, Account
from harness.node import Cluster, Node
from harness.wait import until
from harness.xmpp import (
    ENABLE,
    FAST,
    PING,
    SASL2,
    agent,
    bind,
    bind2,
    name,
    plain_message,
    request_token,
    token_message,
    token_verifier,
)

pytestmark = pytest.mark.gate

NONE, ENDP = "HT-SHA-256-NONE", "HT-SHA-256-ENDP"
REFUSED = "credentials-expired"
BIND = bind2(ENABLE)
COMMANDS = "http://jabber.org/protocol/commands"
ADMIN = Account(f"root@{DOMAIN}", "the password of root")
CONFIG = f'xmpp.admins = ["{ADMIN.jid}"]\nauth.token_lifetime_s = 1000000'


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("devices"), CONFIG) as started:
        yield started


@pytest.fixture
def own_node(tmp_path):
    with Node(tmp_path, CONFIG) as started:
        yield started


def set_lifetime(node, seconds):
    node.configure(f"auth.token_lifetime_s = {seconds}")
    node.run("reload")


class Connection(Client):
    """A connection of a device."""

    def command(self, node, *answers):
        """Runs an ad-hoc command, and answers each form with one field."""
        head = f"<command xmlns='{COMMANDS}' node='urn:althing:commands:{node}'"
        answer = self.ask("set", f"{head}/>", DOMAIN)
        for var, value in answers:
            form = f"<x xmlns='jabber:x:data' type='submit'><field var='{var}'><value>{value}</value></field></x>"
            answer = self.ask("set", f"{head} sessionid='{answer[0].get('sessionid')}'>{form}</command>", DOMAIN)
        return answer

    def is_open(self):
        return self.ask("get", PING).get("type") == "result"

    def is_revoked(self):
        return name(self.next("error", skip=("r", "iq", "presence"))[0]) == "not-authorized"


class Device:
    """A client that keeps its token. `stream` is that of its last successful login."""

    def __init__(self, account, name="phone", mechanism=NONE):
        self.account, self.mechanism, self.agent = account, mechanism, agent(uuid.uuid4(), escape(name))
        self.token = self.stream = None

    def authenticate(self, stream, mechanism, message, *inline):
        """Returns "success" or the condition."""
        result = stream.open().begin(mechanism, message, self.agent, *inline, profile=SASL2).result()
        if result == "success":
            self.stream = stream
        if (token := stream.sasl_result.find("{*}token")) is not None:
            self.token = token.get("token")
        return result

    def with_password(self, node, request=True):
        inline = BIND + (request_token(self.mechanism) if request else "")
        assert self.authenticate(Connection(node), "PLAIN", plain_message(self.account), inline) == "success"
        return self

    def with_token(self, node, token=None, mechanism=None, fast="", inline=BIND):
        stream, mechanism, token = Connection(node), mechanism or self.mechanism, token or self.token
        binding = stream.end_point() if mechanism == ENDP else b""
        message = token_message(self.account.user, token, binding)
        result = self.authenticate(stream, mechanism, message, f"<fast xmlns='{FAST}' {fast}/>", inline)
        if result == "success":
            assert stream.sasl_result.findtext("{*}additional-data") == token_verifier(token, binding)
        return result


def devices(node, account):
    return {row["device"]: row for row in node.rows("user", "devices", account.jid)}


@pytest.mark.quick
def test_a_token_works_on_any_node_for_its_device_mechanism_and_count(cluster):
    one, two, three = cluster.nodes
    account = one.add_user()
    phone, laptop = Device(account).with_password(one), Device(account, "laptop", ENDP).with_password(one)
    first = phone.token
    assert [phone.with_token(node) for node in (two, three, one)] == ["success"] * 3
    assert phone.token == first
    assert laptop.with_token(one) == "success"
    # Neither without the channel binding, nor with another mechanism, device or account.
    assert laptop.with_token(one, mechanism=NONE) == REFUSED
    assert phone.with_token(one, mechanism=ENDP) == REFUSED
    for other in (Device(account), Device(Account.unique("nobody"))):
        assert other.with_token(two, first) == REFUSED
    counts = [(two, 0), (three, 0), (one, 5), (two, 4), (two, 5), (three, 6)]
    verdicts = [phone.with_token(node, fast=f"count='{count}'") for node, count in counts]
    assert verdicts == ["success", REFUSED, "success", REFUSED, REFUSED, "success"]
    # Logging out: with a request, the device gets a new token; without, it has none.
    assert phone.with_token(one, fast="invalidate='true'", inline=request_token(NONE)) == "success"
    assert phone.token != first and phone.with_token(two, first) == REFUSED
    assert phone.with_token(two, fast="invalidate='1'") == "success"
    assert phone.with_token(three) == REFUSED
    # Its session can still be revoked.
    listed = devices(one, account)["phone"]
    assert (listed["state"], listed["expires"]) == ("connected", None)
    one.run("user", "revoke", account.jid, listed["id"])
    assert phone.stream.is_revoked()
    assert first not in cluster.nodes[0].log + cluster.nodes[1].log


@pytest.mark.quick
def test_an_operator_lists_and_revokes_devices_on_all_nodes(cluster):
    one, two, three = cluster.nodes
    account = one.add_user()
    hostile = "tab\x9b2J\n\u202elet " + "x" * 500
    phone, laptop, tablet = (Device(account, name).with_password(two) for name in ("phone", "laptop", hostile))
    bot = Device(account, "bot").with_password(three, request=False)
    assert laptop.with_token(three) == "success"
    laptop.stream.drop()
    until(lambda: devices(one, account)["laptop"]["state"] == "detached")
    listed, shown = devices(one, account), "tab 2J let " + "x" * 53
    assert sorted(listed) == ["laptop", "phone", shown]
    assert (listed["phone"]["state"], listed["phone"]["software"]) == ("connected", "Test")
    assert shown in one.run("user", "devices", account.jid)

    revoked = one.rows("user", "revoke", account.jid, listed["laptop"]["id"])
    assert revoked == [{"jid": account.jid, "devices": 1, "sessions": 1}]
    until(lambda: len(one.rows("session", "list", account.jid)) == 3)
    assert laptop.with_token(three) == REFUSED and phone.stream.is_open()
    assert "no such device" in one.run("user", "revoke", account.jid, listed["laptop"]["id"], fails=True)
    assert "no such account" in one.run("user", "devices", Account.unique("nobody").jid, fails=True)

    # A client that has logged in and waits with its bind does not escape.
    before = tablet.stream
    assert tablet.with_token(three, inline="") == "success"
    assert "2 devices revoked, 2 sessions ended" in one.run("user", "revoke", account.jid, "--all")
    tablet.stream.send(bind())
    assert tablet.stream.is_revoked() and before.is_revoked() and phone.stream.is_revoked()
    assert bot.stream.is_open()
    until(lambda: devices(two, account) == {})


def test_tokens_end_with_the_password_and_with_the_account(cluster):
    one, two, three = cluster.nodes
    account = one.add_user()
    phone, laptop = Device(account).with_password(one), Device(account, "laptop").with_password(two)
    for password in ("another password", account.password):
        assert phone.stream.register(Account(account.jid, password)) == "result"
    assert laptop.stream.is_revoked() and phone.stream.is_open()
    assert phone.with_token(three) == laptop.with_token(three) == REFUSED

    old = phone.token
    assert phone.with_password(two).with_token(one, old) == REFUSED

    def change_password():
        for password in ("another password", account.password):
            three.run("user", "passwd", account.jid, "--password-stdin", stdin=password)

    # A login that has begun with the old password gets no token.
    late, inline = Client(one).open(), (agent("late"), request_token(NONE))
    late.send_password(account, "SCRAM-SHA-256", *inline, profile=SASL2, before_proof=change_password)
    assert late.success().find("{*}token") is None
    assert phone.stream.is_revoked() and phone.with_token(one) == REFUSED

    phone.with_password(two)
    one.run("user", "disable", account.jid)
    assert (phone.with_token(three), phone.with_token(three, old)) == ("account-disabled", REFUSED)
    one.run("user", "enable", account.jid)
    assert phone.with_token(three) == "success"
    one.run("user", "delete", account.jid)
    one.add_user(account)
    assert phone.with_token(two) == REFUSED


def test_users_and_administrators_revoke_with_their_clients(cluster):
    one, two, three = cluster.nodes
    account, admin = one.add_user(), Device(one.add_user(ADMIN)).with_password(three).stream
    own = Device(account).with_password(one).stream
    others = {name: Device(account, name).with_password(two) for name in ("a", "b", "c")}
    Device(account).with_password(three, request=False)
    ids = {name: row["id"] for name, row in devices(one, account).items()}

    clients = own.ask("get", "<list xmlns='urn:xmpp:cam:0'/>")[0]
    with_token = [client for client in clients if client.find("{*}auth/{*}fast") is not None]
    assert {client.findtext("{*}user-agent/{*}device"): client.get("id") for client in with_token} == ids
    assert [client.get("connected") for client in clients] == ["true"] * 5
    # The id of a device means nothing in another account.
    revoke = f"<revoke xmlns='urn:xmpp:cam:0' id='{ids['a']}'/>"
    assert admin.ask("set", revoke).find(".//{*}item-not-found") is not None
    assert admin.ask("set", revoke, account.jid).get("type") == "error" and others["a"].stream.is_open()
    assert own.ask("set", revoke).find(".//{*}password-reset-required") is not None

    until(lambda: len(own.command("devices").findall(".//{*}item")) == 3)
    assert own.command("devices-revoke", ("devices", ids["b"]))[0].get("status") == "completed"
    assert own.command("user-devices").get("type") == "error"
    until(lambda: len(admin.command("user-devices", ("accountjid", account.jid)).findall(".//{*}item")) == 2)
    admin.command("user-devices-revoke", ("accountjid", account.jid), ("devices", ids["c"]))
    for device in others.values():
        assert device.stream.is_revoked() and device.with_token(one) == REFUSED
    # The own device, too.
    own.send(f"<iq type='set' id='q'><revoke xmlns='urn:xmpp:cam:0' id='{ids['phone']}'/></iq>")
    assert own.is_revoked()
    until(lambda: devices(two, account) == {})


def test_tokens_are_rotated_and_expire(own_node, tmp_path):
    node, account = own_node, own_node.add_user()
    phone, laptop = Device(account).with_password(node), Device(account, "laptop").with_password(node)
    first = phone.token
    set_lifetime(node, 1000)
    assert phone.with_token(node) == "success"
    second = phone.token
    # As if the answer with the second token had been lost.
    assert second != first and phone.with_token(node, first) == "success" and phone.token == second
    assert phone.with_token(node, second) == "success" and phone.with_token(node, first) == REFUSED

    set_lifetime(node, 1)
    brief = Device(account, "brief").with_password(node)
    until(lambda: devices(node, account)["brief"]["expires"] is None)
    assert brief.with_token(node) == REFUSED
    set_lifetime(node, 0)
    assert Client(node).open().features.find(".//{*}fast") is None and phone.with_token(node) != "success"
    set_lifetime(node, 1000)

    # Commands also work in the store of a stopped server, and a backup has no tokens.
    node.end(signal.SIGTERM)
    listed = devices(node, account)
    assert {name: row["state"] for name, row in listed.items()} == {"phone": "offline", "laptop": "offline"}
    node.run("user", "revoke", account.jid, listed["laptop"]["id"])
    node.start()
    assert (phone.with_token(node), laptop.with_token(node)) == ("success", REFUSED)
    node.run("backup", str(tmp_path / "backup"))
    with Node(tmp_path / "restored") as other:
        other.run("restore", tmp_path / "backup")
        assert phone.with_token(other) == REFUSED and devices(other, account) == {}
