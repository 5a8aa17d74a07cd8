"""Login tokens (XEP-0484) on three nodes: their rotation, and the ways to list and revoke devices."""

import base64
import hashlib
import hmac
import signal
import socket
import ssl
import time
import uuid
from xml.etree import ElementTree
from xml.sax.saxutils import escape

import pytest

from harness.client import Client, agent, request_token
from harness.node import DOMAIN, Cluster, Node
from harness.slix import STEP_S, fresh
from test_accounts import ADMIN, althing, rows

NONE, ENDP = "HT-SHA-256-NONE", "HT-SHA-256-ENDP"
REFUSED = "credentials-expired"
BIND = "<bind xmlns='urn:xmpp:bind:0'><tag>t</tag><enable xmlns='urn:xmpp:sm:3' resume='true'/></bind>"
COMMANDS = "http://jabber.org/protocol/commands"


def configure(node):
    path = node.directory / "althing.toml"
    text = path.read_text().replace("[xmpp]", f'[xmpp]\nadmins = ["{ADMIN[0]}"]')
    path.write_text(f"{text}\n[auth]\nscram_iterations = 4096\ntoken_lifetime_s = 1000000\n")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    started = Cluster(tmp_path_factory.mktemp("devices"))
    for node in started.nodes:
        configure(node)
    started.start()
    yield started
    started.end()


@pytest.fixture
def own_node(tmp_path):
    started = Node(tmp_path)
    configure(started)
    started.start()
    yield started
    started.end()


def set_lifetime(node, before, after):
    path = node.directory / "althing.toml"
    path.write_text(path.read_text().replace(f"token_lifetime_s = {before}\n", f"token_lifetime_s = {after}\n"))
    althing(node, "reload")


def add_user(node, account=None):
    account = account or fresh("juliet")
    althing(node, "user", "add", account[0], "--password-stdin", stdin=account[1])
    return account


def until(condition):
    deadline = time.monotonic() + STEP_S
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.05)


class Stream:
    """A stream over TLS, after its features."""

    def __init__(self, node):
        context = ssl.create_default_context(cafile=node.authority)
        tcp = socket.create_connection((node.address, node.c2s_tls), STEP_S)
        self.socket = context.wrap_socket(tcp, server_hostname=DOMAIN)
        self.parser, self.depth = ElementTree.XMLPullParser(("start", "end")), 0
        self.send(
            f"<stream:stream to='{DOMAIN}' version='1.0' xmlns='jabber:client' "
            "xmlns:stream='http://etherx.jabber.org/streams'>"
        )
        self.features = self.next("features")

    def send(self, text):
        self.socket.sendall(text.encode())

    def next(self, *names):
        """The next element with one of these names."""
        while True:
            for event, element in self.parser.read_events():
                self.depth += 1 if event == "start" else -1
                if event == "end" and self.depth == 1 and element.tag.partition("}")[2] in names:
                    return element
            data = self.socket.recv(65536)
            assert data, "the stream has ended"
            self.parser.feed(data)
            getattr(self.parser, "flush", lambda: None)()

    def ask(self, payload, kind="set", to=""):
        self.send(f"<iq type='{kind}' id='q' {to}>{payload}</iq>")
        return self.next("iq")

    def command(self, name, *answers):
        """Runs an ad-hoc command, and answers each form with one field."""
        head, to = f"<command xmlns='{COMMANDS}' node='urn:althing:commands:{name}'", f"to='{DOMAIN}'"
        answer = self.ask(f"{head}/>", to=to)
        for var, value in answers:
            form = f"<x xmlns='jabber:x:data' type='submit'><field var='{var}'><value>{value}</value></field></x>"
            answer = self.ask(f"{head} sessionid='{answer[0].get('sessionid')}'>{form}</command>", to=to)
        return answer

    def is_open(self):
        return self.ask("<ping xmlns='urn:xmpp:ping'/>", "get").get("type") == "result"

    def is_revoked(self):
        return self.next("error").find("{*}not-authorized") is not None


class Device:
    """A client that keeps its token. `stream` is that of its last successful login."""

    def __init__(self, account, name="phone", mechanism=NONE):
        (self.jid, self.password), self.name, self.mechanism = account, name, mechanism
        self.agent, self.token, self.stream = uuid.uuid4(), None, None

    def authenticate(self, stream, mechanism, message, inline):
        stream.send(
            f"<authenticate xmlns='urn:xmpp:sasl:2' mechanism='{mechanism}'>"
            f"<initial-response>{base64.b64encode(message).decode()}</initial-response>"
            f"<user-agent id='{self.agent}'><software>Test</software><device>{escape(self.name)}</device></user-agent>"
            f"{inline}</authenticate>"
        )
        answer = stream.next("success", "failure")
        if answer.tag.endswith("success"):
            self.stream = stream
        if (token := answer.find("{*}token")) is not None:
            self.token = token.get("token")
        return answer

    def request(self):
        return f"<request-token xmlns='urn:xmpp:fast:0' mechanism='{self.mechanism}'/>"

    def with_password(self, node, request=True):
        message = f"\0{self.jid.partition('@')[0]}\0{self.password}".encode()
        answer = self.authenticate(Stream(node), "PLAIN", message, BIND + (self.request() if request else ""))
        assert answer.tag.endswith("success")
        return self

    def with_token(self, node, token=None, mechanism=None, fast="", inline=BIND):
        """Returns "success" or the condition."""
        stream, mechanism, key = Stream(node), mechanism or self.mechanism, (token or self.token).encode()
        binding = hashlib.sha256(stream.socket.getpeercert(True)).digest() if mechanism == ENDP else b""
        message = self.jid.partition("@")[0].encode() + b"\0" + hmac.digest(key, b"Initiator" + binding, "sha256")
        answer = self.authenticate(stream, mechanism, message, f"<fast xmlns='urn:xmpp:fast:0' {fast}/>{inline}")
        if answer.tag.endswith("failure"):
            return answer[0].tag.partition("}")[2]
        proof = base64.b64decode(answer.findtext("{*}additional-data"))
        assert proof == hmac.digest(key, b"Responder" + binding, "sha256")
        return "success"


def devices(node, account):
    return {row["device"]: row for row in rows(node, "user", "devices", account[0])}


def test_a_token_works_on_any_node_for_its_device_mechanism_and_count(cluster):
    one, two, three = cluster.nodes
    account = add_user(one)
    phone, laptop = Device(account).with_password(one), Device(account, "laptop", ENDP).with_password(one)
    first = phone.token
    assert [phone.with_token(node) for node in (two, three, one)] == ["success"] * 3
    assert phone.token == first
    assert laptop.with_token(one) == "success"
    # Neither without the channel binding, nor with another mechanism, device or account.
    assert laptop.with_token(one, mechanism=NONE) == REFUSED
    assert phone.with_token(one, mechanism=ENDP) == REFUSED
    for other in (Device(account), Device(fresh("nobody"))):
        assert other.with_token(two, first) == REFUSED
    counts = [(two, 0), (three, 0), (one, 5), (two, 4), (two, 5), (three, 6)]
    verdicts = [phone.with_token(node, fast=f"count='{count}'") for node, count in counts]
    assert verdicts == ["success", REFUSED, "success", REFUSED, REFUSED, "success"]
    # Logging out: with a request, the device gets a new token; without, it has none.
    assert phone.with_token(one, fast="invalidate='true'", inline=phone.request()) == "success"
    assert phone.token != first and phone.with_token(two, first) == REFUSED
    assert phone.with_token(two, fast="invalidate='1'") == "success"
    assert phone.with_token(three) == REFUSED
    # Its session can still be revoked.
    listed = devices(one, account)["phone"]
    assert (listed["state"], listed["expires"]) == ("connected", None)
    althing(one, "user", "revoke", account[0], listed["id"])
    assert phone.stream.is_revoked()
    assert first not in cluster.nodes[0].log + cluster.nodes[1].log


def test_an_operator_lists_and_revokes_devices_on_all_nodes(cluster):
    one, two, three = cluster.nodes
    account = add_user(one)
    hostile = "tab\x9b2J\n\u202elet " + "x" * 500
    phone, laptop, tablet = (Device(account, name).with_password(two) for name in ("phone", "laptop", hostile))
    plain = Device(account, "bot").with_password(three, request=False)
    assert laptop.with_token(three) == "success"
    laptop.stream.socket.close()
    until(lambda: devices(one, account)["laptop"]["state"] == "detached")
    listed, shown = devices(one, account), "tab 2J let " + "x" * 53
    assert sorted(listed) == ["laptop", "phone", shown]
    assert (listed["phone"]["state"], listed["phone"]["software"]) == ("connected", "Test")
    assert shown in althing(one, "user", "devices", account[0])

    revoked = rows(one, "user", "revoke", account[0], listed["laptop"]["id"])
    assert revoked == [{"jid": account[0], "devices": 1, "sessions": 1}]
    until(lambda: len(rows(one, "session", "list", account[0])) == 3)
    assert laptop.with_token(three) == REFUSED and phone.stream.is_open()
    assert "no such device" in althing(one, "user", "revoke", account[0], listed["laptop"]["id"], fails=True)
    assert "no such account" in althing(one, "user", "devices", fresh("nobody")[0], fails=True)

    # A client that has logged in and waits with its bind does not escape.
    before = tablet.stream
    assert tablet.with_token(three, inline="") == "success"
    assert "2 devices revoked, 2 sessions ended" in althing(one, "user", "revoke", account[0], "--all")
    tablet.stream.send("<iq type='set' id='b'><bind xmlns='urn:ietf:params:xml:ns:xmpp-bind'/></iq>")
    assert tablet.stream.is_revoked() and before.is_revoked() and phone.stream.is_revoked()
    assert plain.stream.is_open()
    until(lambda: devices(two, account) == {})


def test_tokens_end_with_the_password_and_with_the_account(cluster):
    one, two, three = cluster.nodes
    account = add_user(one)
    phone, laptop = Device(account).with_password(one), Device(account, "laptop").with_password(two)
    fields = f"<username>{account[0].partition('@')[0]}</username><password>{account[1]}</password>"
    assert phone.stream.ask(f"<query xmlns='jabber:iq:register'>{fields}</query>").get("type") == "result"
    assert laptop.stream.is_revoked() and phone.stream.is_open()
    assert phone.with_token(three) == laptop.with_token(three) == REFUSED

    old = phone.token
    assert phone.with_password(two).with_token(one, old) == REFUSED

    def change_password():
        althing(three, "user", "passwd", account[0], "--password-stdin", stdin=account[1])

    # A login that has begun with the old password gets no token.
    late = Client(one)
    late.open()
    _, success = late.scram(account, agent("late"), request_token(NONE), meanwhile=change_password)
    assert success.find("{*}token") is None
    assert phone.stream.is_revoked() and phone.with_token(one) == REFUSED

    phone.with_password(two)
    althing(one, "user", "disable", account[0])
    assert (phone.with_token(three), phone.with_token(three, old)) == ("account-disabled", REFUSED)
    althing(one, "user", "enable", account[0])
    assert phone.with_token(three) == "success"
    althing(one, "user", "delete", account[0])
    add_user(one, account)
    assert phone.with_token(two) == REFUSED


def test_users_and_administrators_revoke_with_their_clients(cluster):
    one, two, three = cluster.nodes
    account, admin = add_user(one), Device(add_user(one, ADMIN)).with_password(three).stream
    own = Device(account).with_password(one).stream
    others = {name: Device(account, name).with_password(two) for name in ("a", "b", "c")}
    Device(account).with_password(three, request=False)
    ids = {name: row["id"] for name, row in devices(one, account).items()}

    clients = own.ask("<list xmlns='urn:xmpp:cam:0'/>", "get")[0]
    with_token = [client for client in clients if client.find("{*}auth/{*}fast") is not None]
    assert {client.findtext("{*}user-agent/{*}device"): client.get("id") for client in with_token} == ids
    assert [client.get("connected") for client in clients] == ["true"] * 5
    # The id of a device means nothing in another account.
    revoke = f"<revoke xmlns='urn:xmpp:cam:0' id='{ids['a']}'/>"
    assert admin.ask(revoke).find(".//{*}item-not-found") is not None
    assert admin.ask(revoke, to=f"to='{account[0]}'").get("type") == "error" and others["a"].stream.is_open()
    assert own.ask(revoke).find(".//{*}password-reset-required") is not None

    until(lambda: len(own.command("devices").findall(".//{*}item")) == 3)
    assert own.command("devices-revoke", ("devices", ids["b"]))[0].get("status") == "completed"
    assert own.command("user-devices").get("type") == "error"
    until(lambda: len(admin.command("user-devices", ("accountjid", account[0])).findall(".//{*}item")) == 2)
    admin.command("user-devices-revoke", ("accountjid", account[0]), ("devices", ids["c"]))
    for device in others.values():
        assert device.stream.is_revoked() and device.with_token(one) == REFUSED
    # The own device, too.
    own.send(f"<iq type='set' id='q'><revoke xmlns='urn:xmpp:cam:0' id='{ids['phone']}'/></iq>")
    assert own.is_revoked()
    until(lambda: devices(two, account) == {})


def test_tokens_are_rotated_and_expire(own_node, tmp_path):
    node, account = own_node, add_user(own_node)
    phone, laptop = Device(account).with_password(node), Device(account, "laptop").with_password(node)
    first = phone.token
    set_lifetime(node, 1000000, 1000)
    assert phone.with_token(node) == "success"
    second = phone.token
    # As if the answer with the second token had been lost.
    assert second != first and phone.with_token(node, first) == "success" and phone.token == second
    assert phone.with_token(node, second) == "success" and phone.with_token(node, first) == REFUSED

    set_lifetime(node, 1000, 1)
    brief = Device(account, "brief").with_password(node)
    until(lambda: devices(node, account)["brief"]["expires"] is None)
    assert brief.with_token(node) == REFUSED
    set_lifetime(node, 1, 0)
    assert Stream(node).features.find(".//{*}fast") is None and phone.with_token(node) != "success"
    set_lifetime(node, 0, 1000)

    # Commands also work in the store of a stopped server, and a backup has no tokens.
    node.end(signal.SIGTERM)
    listed = devices(node, account)
    assert {name: row["state"] for name, row in listed.items()} == {"phone": "offline", "laptop": "offline"}
    althing(node, "user", "revoke", account[0], listed["laptop"]["id"])
    node.start()
    assert (phone.with_token(node), laptop.with_token(node)) == ("success", REFUSED)
    althing(node, "backup", str(tmp_path / "backup"))
    other = Node(tmp_path / "restored")
    other.start()
    try:
        althing(other, "restore", str(tmp_path / "backup"))
        assert phone.with_token(other) == REFUSED and devices(other, account) == {}
    finally:
        other.end()
