"""Logins by SASL2 (XEP-0388) with Bind 2, resumption, tokens and downgrade protection, on three nodes."""

import hashlib
import uuid

import pytest

from harness.client import Client, register, session
from harness.endpoint import DOMAIN, Account
from harness.node import Cluster, Node
from harness.wait import until
from harness.xmpp import (
    BIND2,
    ENABLE,
    FAST,
    SASL,
    SASL2,
    SM,
    agent,
    auth,
    authenticate,
    b64,
    bind2,
    chat,
    name,
    names,
    plain,
    request_token,
    token_message,
    token_verifier,
)

pytestmark = pytest.mark.gate

PRESENCE = "<presence xmlns='jabber:client'/>"
PING_SERVER = f"<iq xmlns='jabber:client' type='get' id='ping' to='{DOMAIN}'><ping xmlns='urn:xmpp:ping'/></iq>"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    cluster = Cluster(tmp_path_factory.mktemp("sasl2"), f'[auth]\nmax_failures = 3\nanonymous_hosts = ["{DOMAIN}"]')
    cluster.nodes[0].configure("limits.sessions_per_account = 3")
    with cluster:
        yield cluster


def add_user(node):
    client = Client(node).open()
    with client.socket:
        return register(client)


def stream_error(client):
    return name(client.stream_error()[0])


def store(client, to, text, more=""):
    """Sends a message, and waits until the server has stored it. The stream must have stream management."""
    client.send(chat(to, text, more), f"<r xmlns='{SM}'/>")
    client.sent = getattr(client, "sent", 0) + 1
    while int(client.next("a", skip=("r", "presence")).get("h")) < client.sent:
        client.send(f"<r xmlns='{SM}'/>")


@pytest.mark.quick
@pytest.mark.parametrize("transport", ["tls", "starttls", "websocket"])
def test_a_phone_is_back_in_one_round_trip_on_another_node(cluster, transport):
    first, second, third = cluster.nodes
    account, device = add_user(first), agent(uuid.uuid4())
    friend = session(third, add_user(first), bind2(ENABLE))
    mechanism = "HT-SHA-256-NONE" if transport == "websocket" else "HT-SHA-256-ENDP"
    phone = Client(first, transport)
    phone.open(plain(account, device, bind2(ENABLE), request_token(mechanism)), PRESENCE, sender=account.jid)
    success = phone.success()
    token, stream = success.find(f"{{{FAST}}}token").get("token"), success.find(f".//{{{SM}}}enabled").get("id")
    # xmpp.js would enable stream management again, or bind again.
    assert not {"sm", "bind", "session"} & set(names(phone.features)) and "csi" in names(phone.features)
    phone.next("presence")
    jid = phone.jid
    phone.drop()
    store(friend, account.jid, "while away")

    def come_back(node, previd, count):
        client = Client(node, transport)
        binding = b"" if transport == "websocket" else client.end_point()
        message = token_message(account.user, token, binding)
        inline = f"<fast xmlns='{FAST}' count='{count}'/><resume xmlns='{SM}' previd='{previd}' h='1'/>"
        client.open(authenticate(mechanism, message, device, bind2(ENABLE), inline), sender=account.jid)
        success = client.success()
        assert success.findtext(f"{{{SASL2}}}additional-data") == token_verifier(token, binding)
        assert client.jid == jid
        return client, success

    phone, success = come_back(second, stream, 1)
    assert "bound" not in names(success) and success.find(f"{{{SM}}}resumed").get("h") == "1"
    assert phone.next("message").findtext("{jabber:client}body") == "while away"

    # The client has lost the state of its stream. The same request binds, and the unacknowledged message comes again.
    again, success = come_back(third, "unknown", 2)
    assert names(success)[-2:] == ["failed", "bound"] and names(success[-2]) == ["item-not-found"]
    assert stream_error(phone) == "conflict"
    again.send(PRESENCE)
    assert again.body() == "while away"
    second.until_metric(f'althing_logins_total{{mechanism="{mechanism}",result="success"}}', lambda n: n >= 1)


def test_scram_has_the_hash_of_the_offer_in_sasl2_only(cluster):
    node = cluster.nodes[0]
    account, client = add_user(node), Client(node)
    features = client.open().features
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
    client.send_password(account, "SCRAM-SHA-256-PLUS", *children, profile=SASL2, binding=client.end_point())
    challenge, success = client.scram.attributes, client.success()
    assert challenge["h"] == b64(hashlib.sha256(text.encode()).digest()) and "token" in names(success)
    # Without Bind 2, the client binds as before, without a restart.
    assert client.jid == account.jid and {"bind", "sm"} <= set(names(client.features))
    assert client.bind("bot").jid == f"{account.jid}/bot"
    assert ",h=" not in old_challenge(node)


def old_challenge(node):
    return Client(node).open(auth("SCRAM-SHA-1", b"n,,n=nobody,r=nonce")).challenge()


def test_an_unknown_user_has_the_same_salt_on_all_nodes(cluster):
    def salt(node):
        return Client(node).open(authenticate("SCRAM-SHA-256", b"n,,n=nobody,r=nonce")).challenge().split(",")[1]

    # A node that has waited long for its cluster serves a moment before it has read the secret.
    until(lambda: len({salt(node) for node in cluster.nodes}) == 1)


@pytest.mark.quick
def test_bind_2_loses_no_offline_message_and_enables_features(cluster):
    first, second, _ = cluster.nodes
    account, other = add_user(first), add_user(first)
    friend = session(second, other, bind2(ENABLE))
    assert names(friend.sasl_result.find(".//{urn:xmpp:mam:2}metadata")) == []
    store(friend, account.jid, "archived")
    store(friend, account.jid, "not archived", "<no-permanent-store xmlns='urn:xmpp:hints'/>")
    desk = session(first, account, bind2(ENABLE), then=[PRESENCE])
    message = desk.next("message", skip=("r", "presence"))
    end = desk.sasl_result.find(".//{urn:xmpp:mam:2}end").get("id")
    assert message.find("{urn:xmpp:sid:0}stanza-id").get("id") == end and desk.body() == "not archived"

    account = add_user(first)
    desk = session(first, account, bind2(), then=[PRESENCE])
    desk.next("presence")
    phone = session(second, account, bind2("<enable xmlns='urn:xmpp:carbons:2'/><inactive xmlns='urn:xmpp:csi:0'/>"))
    phone.send(PRESENCE, PING_SERVER)
    phone.next("iq", skip=("presence",))
    # An inactive client gets only the last of several chat states, and only with the next message.
    for state in ("composing", "paused"):
        friend.send(f"<message to='{phone.jid}'><{state} xmlns='http://jabber.org/protocol/chatstates'/></message>")
        friend.sent += 1
    store(friend, desk.jid, "copied")
    received = [phone.next("message", skip=("presence",)) for _ in range(2)]
    assert [names(message)[0] for message in received] == ["paused", "received"]


def test_resources_are_stable_only_with_an_id(cluster):
    first, second, _ = cluster.nodes
    account, device = add_user(first), str(uuid.uuid4())

    def resource(account, *children):
        client = session(second, account, *children)
        client.close()
        return client.jid.partition("/")[2]

    stable = resource(account, agent(device), bind2())
    assert stable.startswith("Test/") and device not in stable and stable == resource(account, agent(device), bind2())
    assert stable != resource(account, agent(uuid.uuid4()), bind2())
    assert stable != resource(add_user(first), agent(device), bind2())
    for no_id in ("", "<user-agent><software>Test</software></user-agent>", "<user-agent id=''/>"):
        assert resource(account, no_id, bind2()) != resource(account, no_id, bind2())
    for tag in ("", "x" * 2000, "a\u202eb"):
        assert len(resource(account, agent("no UUID"), bind2(tag=tag))) == 12

    devices = [agent(uuid.uuid4()) for _ in range(4)]
    account = add_user(first)
    sessions = [session(first, account, device, bind2()) for device in devices[:3]]
    refused = Client(first)
    refused.open(plain(account, devices[3], bind2()))
    assert stream_error(refused) == "resource-constraint"
    # A device that replaces its own session needs no further place.
    assert session(first, account, devices[0], bind2()).jid == sessions[0].jid
    assert stream_error(sessions[0]) == "conflict"


def test_odd_inline_requests_do_not_prevent_the_login(cluster):
    node = cluster.nodes[0]
    account = add_user(node)
    odd = bind2(f"<enable xmlns='{SM}' resume='maybe'/><unknown xmlns='urn:example'/>")
    resume = f"<resume xmlns='{SM}' previd='x'/><upgrade xmlns='urn:xmpp:sasl:upgrade:0'>UPGR-SCRAM-SHA-256</upgrade>"
    client = session(node, account, agent("a"), request_token("HT-SHA-256-UNIQ"), resume, odd)
    assert names(client.sasl_result) == ["authorization-identifier", "failed", "bound"]
    assert [names(failed) for failed in client.sasl_result.iter(f"{{{SM}}}failed")] == [["bad-request"]] * 2
    assert "sm" in names(client.features)
    # The limit for stanzas after the login applies at once.
    large = PING_SERVER.replace("<ping ", f"<ping padding='{'x' * 4000}' ").replace(
        "/></iq>", f">{'x' * 30000}</ping></iq>"
    )
    client = session(node, account, request_token("HT-SHA-256-NONE"), bind2(), then=[large])
    assert "token" not in names(client.sasl_result) and client.next("iq").get("type") == "result"
    client.send(plain(account))
    assert stream_error(client) == "unsupported-stanza-type"

    # The header has the name of an earlier anonymous login.
    guest = Client(node)
    children = agent("a"), request_token("HT-SHA-256-NONE"), bind2()
    guest.open(authenticate("ANONYMOUS", None, *children), sender=f"anonymous-1@{DOMAIN}")
    assert "token" not in names(guest.success()) and guest.jid.startswith("anonymous-") and "/Test/" in guest.jid


def test_failures(cluster):
    node = cluster.nodes[0]
    account, other = add_user(node), add_user(node)
    start = authenticate("PLAIN", None, bind2())
    proof = account.user.encode() + bytes(33)
    for request, condition in [
        (plain(Account(account.jid, "wrong"), bind2()), "not-authorized"),
        (plain(other, bind2()), "invalid-authzid"),
        (
            authenticate("PLAIN", f"{other.jid}\0{account.user}\0{account.password}".encode()),
            "invalid-authzid",
        ),
        (authenticate("PLAIN", b""), "malformed-request"),
        (authenticate("PLAIN", None, "<initial-response>!</initial-response>"), "incorrect-encoding"),
        (f"<authenticate xmlns='{SASL2}'/>", "invalid-mechanism"),
        (authenticate("HT-SHA-256-NONE", proof), "not-authorized"),
        (f"<abort xmlns='{SASL2}'><text>no</text></abort>", "aborted"),
    ]:
        client = Client(node)
        client.open(request, sender=account.jid)
        assert client.result() == condition, request
        # Nothing of the failed request remains.
        client.send(plain(account))
        assert names(client.success()) == ["authorization-identifier"]

    client = Client(node)
    client.open(*[start, f"<abort xmlns='{SASL2}'/>"] * 3)
    for _ in range(3):
        assert client.next("challenge").text is None and client.result() == "aborted"
    assert stream_error(client) == "policy-violation"
    for intruder in (start, f"<response xmlns='{SASL}'/>", PING_SERVER):
        client = Client(node)
        client.open(start, intruder)
        client.next("challenge")
        assert stream_error(client) in ("unsupported-stanza-type", "not-authorized")

    node.run("user", "disable", other.jid)
    client = Client(node)
    client.open(plain(other, bind2()), PRESENCE)
    assert client.result() == "account-disabled" and stream_error(client) == "not-authorized"


def test_switches(tmp_path):
    with Node(tmp_path, "[auth]\nsasl2 = false\nsasl1_downgrade_protection = true") as node:
        client = Client(node)
        features = names(client.open(plain(Account("nobody", "password"))).features)
        assert "mechanisms" in features and "authentication" not in features
        assert stream_error(client) == "unsupported-stanza-type"
        assert ",h=" in old_challenge(node)


def test_an_operator_is_warned_of_a_weaker_offer(tmp_path):
    with Node(tmp_path) as node:
        assert "attack" not in node.run("reload") + node.run("check-config")
        node.configure('auth.mechanisms = ["SCRAM-SHA-1", "SCRAM-SHA-1-PLUS", "SCRAM-SHA-256", "SCRAM-SHA-512"]')
        assert "auth.mechanisms: no longer has SCRAM-SHA-512-PLUS, SCRAM-SHA-256-PLUS: " in node.run("reload")
        node.configure('[auth]\nsasl2 = false\nmechanisms = ["PLAIN"]')
        for output in (node.run("check-config"), node.run("reload")):
            assert "auth.sasl2: is false" in output and "auth.mechanisms: has no SCRAM" in output
