"""Logins by SASL2 (XEP-0388) with Bind 2, resumption, tokens and downgrade protection, on three nodes."""

import base64
import hashlib
import hmac
import subprocess
import time
import urllib.request
import uuid

import pytest

from harness.client import (
    BIND2,
    ENABLE,
    FAST,
    SASL2,
    SM,
    Client,
    agent,
    authenticate,
    b64,
    bind,
    names,
    plain,
    request_token,
)
from harness.node import DOMAIN, Cluster, Node, binary
from harness.slix import STEP_S, fresh

SASL = "urn:ietf:params:xml:ns:xmpp-sasl"
PRESENCE = "<presence xmlns='jabber:client'/>"
PING = f"<iq xmlns='jabber:client' type='get' id='ping' to='{DOMAIN}'><ping xmlns='urn:xmpp:ping'/></iq>"
OLD_BIND = "<iq type='set' id='b'><bind xmlns='urn:ietf:params:xml:ns:xmpp-bind'><resource>bot</resource></bind></iq>"


def configure(node, text):
    with open(node.directory / "althing.toml", "a") as file:
        file.write(f"\n[auth]\nscram_iterations = 4096\n{text}\n")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    started = Cluster(tmp_path_factory.mktemp("sasl2"))
    for node in started.nodes:
        limits = "[limits]\nsessions_per_account = 3" if node is started.nodes[0] else ""
        configure(node, f'max_failures = 3\nanonymous_hosts = ["{DOMAIN}"]\n{limits}')
    started.start()
    yield started
    started.end()


def add_user(node):
    account, client = fresh("sasl2"), Client(node)
    fields = f"<username>{account[0].partition('@')[0]}</username><password>{account[1]}</password>"
    client.open(f"<iq type='set' id='r'><query xmlns='jabber:iq:register'>{fields}</query></iq>")
    assert client.next("iq").get("type") == "result"
    client.drop()
    return account


def log_in(node, account, *children, then=()):
    client = Client(node)
    client.open(plain(account, *children), *then)
    client.result = client.success()
    return client


def chat(client, to, text, more=""):
    """Sends a message, and waits until the server has stored it. The stream must have stream management."""
    client.send(f"<message type='chat' to='{to}'><body>{text}</body>{more}</message><r xmlns='{SM}'/>")
    client.sent = getattr(client, "sent", 0) + 1
    while int(client.next("a", skip=("r", "presence")).get("h")) < client.sent:
        client.send(f"<r xmlns='{SM}'/>")


def token_proof(token, role, binding):
    return hmac.digest(token.encode(), role + binding, "sha256")


@pytest.mark.parametrize("over", ["tls", "starttls", "websocket"])
def test_a_phone_is_back_in_one_round_trip_on_another_node(cluster, over):
    first, second, third = cluster.nodes
    account, device = add_user(first), agent(uuid.uuid4())
    friend = log_in(third, add_user(first), bind(ENABLE))
    mechanism = "HT-SHA-256-NONE" if over == "websocket" else "HT-SHA-256-ENDP"
    phone = Client(first, over)
    phone.open(plain(account, device, bind(ENABLE), request_token(mechanism)), PRESENCE, sender=account[0])
    success = phone.success()
    token, stream = success.find(f"{{{FAST}}}token").get("token"), success.find(f".//{{{SM}}}enabled").get("id")
    # xmpp.js would enable stream management again, or bind again.
    assert not {"sm", "bind", "session"} & set(names(phone.features)) and "csi" in names(phone.features)
    phone.next("presence")
    jid = phone.jid
    phone.drop()
    chat(friend, account[0], "while away")

    def come_back(node, previd, count):
        client = Client(node, over)
        binding = b"" if over == "websocket" else client.end_point()
        message = account[0].partition("@")[0].encode() + b"\0" + token_proof(token, b"Initiator", binding)
        inline = f"<fast xmlns='{FAST}' count='{count}'/><resume xmlns='{SM}' previd='{previd}' h='1'/>"
        client.open(authenticate(mechanism, message, device, bind(ENABLE), inline), sender=account[0])
        success = client.success()
        assert success.findtext(f"{{{SASL2}}}additional-data") == b64(token_proof(token, b"Responder", binding))
        assert client.jid == jid
        return client, success

    phone, success = come_back(second, stream, 1)
    assert "bound" not in names(success) and success.find(f"{{{SM}}}resumed").get("h") == "1"
    assert phone.next("message").findtext("{jabber:client}body") == "while away"

    # The client has lost the state of its stream. The same request binds, and the unacknowledged message comes again.
    again, success = come_back(third, "unknown", 2)
    assert names(success)[-2:] == ["failed", "bound"] and names(success[-2]) == ["item-not-found"]
    assert phone.stream_error() == "conflict"
    again.send(PRESENCE)
    assert again.body() == "while away"
    with urllib.request.urlopen(f"http://{second.address}:{second.http}/metrics", timeout=STEP_S) as answer:
        series = f'althing_logins_total{{mechanism="{mechanism}",result="success"}} '
        assert int(answer.read().decode().partition(series)[2].split()[0]) >= 1


def test_scram_has_the_hash_of_the_offer_in_sasl2_only(cluster):
    node = cluster.nodes[0]
    account, client = add_user(node), Client(node)
    features = client.open()
    offer = features.find(f"{{{SASL2}}}authentication")
    mechanisms = [child.text for child in offer.findall(f"{{{SASL2}}}mechanism")]
    assert mechanisms == [child.text for child in features.find(f"{{{SASL}}}mechanisms")]
    # Conversations pipelines only with all of these.
    assert names(offer.find(f"{{{SASL2}}}inline")) == ["sm", "bind", "fast"]
    inline = {feature.get("var") for feature in offer.iter(f"{{{BIND2}}}feature")}
    assert inline == {"urn:xmpp:carbons:2", "urn:xmpp:csi:0", SM}
    types = [child.get("type") for child in features.iter("{urn:xmpp:sasl-cb:0}channel-binding")]
    text = "\x1e".join(sorted(mechanisms)) + "\x1f" + "\x1e".join(sorted(types))
    children = agent(uuid.uuid4()), request_token("HT-SHA-256-EXPR")
    challenge, success = client.scram(account, *children, binding=client.end_point())
    assert challenge["h"] == b64(hashlib.sha256(text.encode()).digest()) and "token" in names(success)
    # Without Bind 2, the client binds as before, without a restart.
    assert client.jid == account[0] and {"bind", "sm"} <= set(names(client.features))
    client.send(OLD_BIND)
    assert client.next("iq")[0][0].text == f"{account[0]}/bot"
    assert ",h=" not in old_challenge(node)


def old_challenge(node):
    client = Client(node)
    client.open(f"<auth xmlns='{SASL}' mechanism='SCRAM-SHA-1'>{b64(b'n,,n=nobody,r=nonce')}</auth>")
    return base64.b64decode(client.next("challenge").text).decode()


def test_an_unknown_user_has_the_same_salt_on_all_nodes(cluster):
    def salt(node):
        client = Client(node)
        client.open(authenticate("SCRAM-SHA-256", b"n,,n=nobody,r=nonce"))
        return base64.b64decode(client.next("challenge").text).split(b",")[1]

    # A node that has waited long for its cluster serves a moment before it has read the secret.
    deadline = time.monotonic() + STEP_S
    while len({salt(node) for node in cluster.nodes}) > 1:
        assert time.monotonic() < deadline


def test_bind_2_loses_no_offline_message_and_enables_features(cluster):
    first, second, _ = cluster.nodes
    account, other = add_user(first), add_user(first)
    friend = log_in(second, other, bind(ENABLE))
    assert names(friend.result.find(".//{urn:xmpp:mam:2}metadata")) == []
    chat(friend, account[0], "archived")
    chat(friend, account[0], "not archived", "<no-permanent-store xmlns='urn:xmpp:hints'/>")
    desk = log_in(first, account, bind(ENABLE), then=[PRESENCE])
    message = desk.next("message", skip=("r", "presence"))
    end = desk.result.find(".//{urn:xmpp:mam:2}end").get("id")
    assert message.find("{urn:xmpp:sid:0}stanza-id").get("id") == end and desk.body() == "not archived"

    account = add_user(first)
    desk = log_in(first, account, bind(), then=[PRESENCE])
    desk.next("presence")
    phone = log_in(second, account, bind("<enable xmlns='urn:xmpp:carbons:2'/><inactive xmlns='urn:xmpp:csi:0'/>"))
    phone.send(PRESENCE, PING)
    phone.next("iq", skip=("presence",))
    # An inactive client gets only the last of several chat states, and only with the next message.
    for state in ("composing", "paused"):
        friend.send(f"<message to='{phone.jid}'><{state} xmlns='http://jabber.org/protocol/chatstates'/></message>")
        friend.sent += 1
    chat(friend, desk.jid, "copied")
    received = [phone.next("message", skip=("presence",)) for _ in range(2)]
    assert [names(message)[0] for message in received] == ["paused", "received"]


def test_resources_are_stable_only_with_an_id(cluster):
    first, second, _ = cluster.nodes
    account, device = add_user(first), str(uuid.uuid4())

    def resource(account, *children):
        client = log_in(second, account, *children)
        client.send("</stream:stream>")
        while client.socket.recv(4096):
            pass
        return client.jid.partition("/")[2]

    stable = resource(account, agent(device), bind())
    assert stable.startswith("Test/") and device not in stable and stable == resource(account, agent(device), bind())
    assert stable != resource(account, agent(uuid.uuid4()), bind())
    assert stable != resource(add_user(first), agent(device), bind())
    for no_id in ("", "<user-agent><software>Test</software></user-agent>", "<user-agent id=''/>"):
        assert resource(account, no_id, bind()) != resource(account, no_id, bind())
    for tag in ("", "x" * 2000, "a\u202eb"):
        assert len(resource(account, agent("no UUID"), bind(tag=tag))) == 12

    devices = [agent(uuid.uuid4()) for _ in range(4)]
    account = add_user(first)
    sessions = [log_in(first, account, device, bind()) for device in devices[:3]]
    refused = Client(first)
    refused.open(plain(account, devices[3], bind()))
    assert refused.stream_error() == "resource-constraint"
    # A device that replaces its own session needs no further place.
    assert log_in(first, account, devices[0], bind()).jid == sessions[0].jid
    assert sessions[0].stream_error() == "conflict"


def test_odd_inline_requests_do_not_prevent_the_login(cluster):
    node = cluster.nodes[0]
    account = add_user(node)
    odd = bind(f"<enable xmlns='{SM}' resume='maybe'/><unknown xmlns='urn:example'/>")
    resume = f"<resume xmlns='{SM}' previd='x'/><upgrade xmlns='urn:xmpp:sasl:upgrade:0'>UPGR-SCRAM-SHA-256</upgrade>"
    client = log_in(node, account, agent("a"), request_token("HT-SHA-256-UNIQ"), resume, odd)
    assert names(client.result) == ["authorization-identifier", "failed", "bound"]
    assert [names(failed) for failed in client.result.iter(f"{{{SM}}}failed")] == [["bad-request"]] * 2
    assert "sm" in names(client.features)
    # The limit for stanzas after the login applies at once.
    large = PING.replace("<ping ", f"<ping padding='{'x' * 4000}' ").replace("/></iq>", f">{'x' * 30000}</ping></iq>")
    client = log_in(node, account, request_token("HT-SHA-256-NONE"), bind(), then=[large])
    assert "token" not in names(client.result) and client.next("iq").get("type") == "result"
    client.send(plain(account))
    assert client.stream_error() == "unsupported-stanza-type"

    # The header has the name of an earlier anonymous login.
    guest = Client(node)
    children = agent("a"), request_token("HT-SHA-256-NONE"), bind()
    guest.open(authenticate("ANONYMOUS", None, *children), sender=f"anonymous-1@{DOMAIN}")
    assert "token" not in names(guest.success()) and guest.jid.startswith("anonymous-") and "/Test/" in guest.jid


def test_failures(cluster):
    node = cluster.nodes[0]
    account, other = add_user(node), add_user(node)
    start = authenticate("PLAIN", None, bind())
    proof = account[0].partition("@")[0].encode() + bytes(33)
    for request, condition in [
        (plain((account[0], "wrong"), bind()), "not-authorized"),
        (plain(other, bind()), "invalid-authzid"),
        (
            authenticate("PLAIN", f"{other[0]}\0{account[0].partition('@')[0]}\0{account[1]}".encode()),
            "invalid-authzid",
        ),
        (authenticate("PLAIN", b""), "malformed-request"),
        (authenticate("PLAIN", None, "<initial-response>!</initial-response>"), "incorrect-encoding"),
        (f"<authenticate xmlns='{SASL2}'/>", "invalid-mechanism"),
        (authenticate("HT-SHA-256-NONE", proof), "not-authorized"),
        (f"<abort xmlns='{SASL2}'><text>no</text></abort>", "aborted"),
    ]:
        client = Client(node)
        client.open(request, sender=account[0])
        assert client.failure() == condition, request
        # Nothing of the failed request remains.
        client.send(plain(account))
        assert names(client.success()) == ["authorization-identifier"]

    client = Client(node)
    client.open(*[start, f"<abort xmlns='{SASL2}'/>"] * 3)
    for _ in range(3):
        assert client.next("challenge").text is None and client.failure() == "aborted"
    assert client.stream_error() == "policy-violation"
    for intruder in (start, f"<response xmlns='{SASL}'/>", PING):
        client = Client(node)
        client.open(start, intruder)
        client.next("challenge")
        assert client.stream_error() in ("unsupported-stanza-type", "not-authorized")

    command = [binary(), "user", "disable", other[0], "--config", str(node.directory / "althing.toml")]
    subprocess.run(command, check=True, capture_output=True, timeout=STEP_S)
    client = Client(node)
    client.open(plain(other, bind()), PRESENCE)
    assert client.failure() == "account-disabled" and client.stream_error() == "not-authorized"


def test_switches(tmp_path):
    node = Node(tmp_path)
    configure(node, "sasl2 = false\nsasl1_downgrade_protection = true")
    node.start()
    try:
        client = Client(node)
        features = names(client.open(plain(("nobody", "password"))))
        assert "mechanisms" in features and "authentication" not in features
        assert client.stream_error() == "unsupported-stanza-type"
        assert ",h=" in old_challenge(node)
    finally:
        node.end()
