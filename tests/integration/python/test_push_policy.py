"""When a device is alerted: behind a dead connection, while its user is elsewhere, in a burst, and after failures."""

import contextlib
import secrets
import time

import pytest

from harness.client import Client, session
from harness.endpoint import DOMAIN, Account
from harness.node import SECRET, Cluster, Node
from harness.postgres import both_stores, store_config
from harness.push_server import Server, config, enable, trusting
from harness.push_services import PushServices, Response
from harness.wait import TIMEOUT_S, until
from harness.xmpp import ENABLE, SM, bind2, chat, outcome

pytestmark = pytest.mark.gate

GATEWAY = f"gateway.{DOMAIN}"
ROOMS = f"conference.{DOMAIN}"
HOLD_S = 15
CARBONS = "<enable xmlns='urn:xmpp:carbons:2'/>"
# Otherwise a stream that times out would cause the alerts too.
PATIENT = "limits.ack_timeout_s = 600\n"


@pytest.fixture(scope="module")
def services(tmp_path_factory):
    with PushServices(tmp_path_factory.mktemp("push-ca")) as started:
        yield started


@pytest.fixture(scope="module")
def server(tmp_path_factory, services):
    settings = config(services) + PATIENT + "push.registrations = 3\n"
    with store_config() as store, trusting(Node(tmp_path_factory.mktemp("push"), settings + store), services) as node:
        server = Server(node, services)
        server.install("apns", preview="true")
        yield server


@pytest.fixture(scope="module")
def gateway(server):
    return Client(server.node, "component", GATEWAY).handshake(SECRET)


def room_of(server, *members):
    room = f"{secrets.token_hex(4)}@{ROOMS}"
    server.api.put(f"/v1/rooms/{room}", {})
    for member in members:
        server.api.put(f"/v1/rooms/{room}/members/{member.jid}", {})
    return room


def locked_page(server, account, *stanzas):
    """A browser that has a subscription, keeps its connection, and from now on acknowledges nothing."""
    page = session(server.node, account, bind2())
    device = server.subscribe(page)
    page.send("<presence/>")
    page.next("presence")
    page.send(f"<presence to='{ROOMS}'><rai xmlns='urn:xmpp:rai:0'/></presence>", *stanzas)
    if stanzas:
        # The response to a request, or the subject after a join.
        page.next("iq", "message", skip=("presence",))
    assert outcome(page.ask("set", CARBONS)) == "result"
    page.send(ENABLE)
    page.next("enabled", skip=("presence", "message"))
    return page, device


def at_desk(server, account, contact):
    desk = Client(server.node).open().log_in(account)
    desk.send("<presence/>")
    desk.chat(contact.jid, "I am at my desk")
    desk.ask("set", CARBONS)
    return desk


def read_at(desk, sender):
    name = desk.wait_for("{*}body").find("{*}stanza-id").get("id")
    desk.send(f"<message to='{sender}' type='chat'><displayed xmlns='urn:xmpp:chat-markers:0' id='{name}'/></message>")


def is_owed(server, account):
    return any(it["owed_since"] or it["retry_at"] for it in server.registrations(account))


def wakes(gateway, node):
    push = gateway.wait_for(f".//{{*}}publish[@node='{node}']")
    gateway.send(f"<iq type='result' id='{push.get('id')}' from='{GATEWAY}' to='{push.get('from')}'/>")
    return push.findtext(".//{*}field[@var='last-message-body']/{*}value")


# Promise 23.
@pytest.mark.quick
def test_a_locked_phone_is_alerted_of_chats_copies_and_groups(server):
    ann, (ben, cleo, dora, eve) = server.user("Ann"), (server.user() for _ in range(4))
    room = room_of(server, ann, cleo, dora, eve)
    notify = "<notify xmlns='urn:xmpp:notification-settings:1'><never/></notify>"
    bookmark = f"<conference xmlns='urn:xmpp:bookmarks:1'><extensions>{notify}</extensions></conference>"
    publish = f"<publish node='urn:xmpp:bookmarks:1'><item id='{room}'>{bookmark}</item></publish>"
    mute = f"<iq type='set' id='mute'><pubsub xmlns='http://jabber.org/protocol/pubsub'>{publish}</pubsub></iq>"
    join = f"<presence to='{room}/dora'><x xmlns='http://jabber.org/protocol/muc'/></presence>"
    pages = [locked_page(server, *it) for it in [(ben,), (cleo,), (dora, join), (eve, mute)]]
    chatting, following, joined, muted = (device for _, device in pages)
    other = Client(server.node).open().log_in(ben)
    server.send(ann, other.jid, "a copy")
    server.send(ann, room, "dinner")
    assert chatting.next()["body"] == "a copy"
    assert following.next()["body"] == joined.next()["body"] == "Ann: dinner"
    server.send(ann, eve.jid, "a chat")
    assert muted.next()["body"] == "a chat"
    server.send(ann, room, "it is getting cold")
    assert following.next()["body"] == joined.next()["body"] == "Ann: it is getting cold"
    assert not any(it.get("detached") for it in server.node.rows("session", "list", cleo.jid))


def test_a_phone_that_acknowledges_is_not_alerted_even_if_it_leaves(server):
    ann, ben, absent, witness = (server.user() for _ in range(4))
    room, closed = room_of(server, ann, ben, absent, witness), server.closed_browser(absent)
    (page, device), (_locked_page, locked) = locked_page(server, ben), locked_page(server, witness)
    other, count = Client(server.node).open().log_in(ben), 0
    for to, path in [(other.jid, "{*}received"), (room, ".//{*}activity[@id]")]:
        server.send(ann, to, "hello")
        while (count := count + 1) and page.message().find(path) is None:
            pass
        assert to == room or is_owed(server, ben), "being connected is not enough"
        page.send(f"<a xmlns='{SM}' h='{count}'/>")
    # The room has looked at the devices by the first alert, and has checked the connected ones by the second.
    closed.next()
    page.close()
    locked.next()
    until(lambda: not is_owed(server, ben), "the acknowledgement settles the alert")
    server.send(ann, ben.jid, "later")
    assert device.next()["body"] == "later"


# Promise 23.
def test_a_phone_rings_only_for_what_is_not_read_at_the_desk(server, gateway):
    ann, ben, cleo = server.user(), server.user(), server.user()
    browser, phone, app = server.closed_browser(ann), server.app(ann, "apns"), Client(server.node).open().log_in(ann)
    assert outcome(app.ask("set", f"<enable xmlns='urn:xmpp:push:0' jid='{GATEWAY}' node='desk'/>")) == "result"
    app.close()
    desk, caller = at_desk(server, ann, ben), Client(server.node).open().log_in(ben)
    server.send(ben, ann.jid, "read")
    read_at(desk, ben.jid)
    began = time.monotonic()
    server.send(cleo, ann.jid, "overlooked")
    caller.send(f"<message to='{ann.jid}' type='chat'><propose xmlns='urn:xmpp:jingle-message:0' id='1'/></message>")
    assert wakes(gateway, "desk") == "New message"
    assert [browser.next()["body"], browser.next()["body"]] == ["Incoming call", "overlooked"]
    assert browser.attempts[1] - began >= HOLD_S
    alerts = [phone.next()["aps"], phone.next()["aps"]]
    assert [it["alert"]["body"] for it in alerts] == ["Incoming call", "overlooked"] and alerts[1]["badge"] == 1
    assert not browser.received and not phone.received


def test_a_held_alert_does_not_reach_an_account_that_is_disabled_meanwhile(server):
    ann, ben, witness = server.user(), server.user(), server.user()
    browsers = [server.closed_browser(it) for it in (ann, witness)]
    desks = [at_desk(server, it, ben) for it in (ann, witness)]
    server.send(ben, ann.jid, "held")
    assert desks[0].body() == "held"
    server.node.run("user", "disable", ann.jid)
    server.send(ben, witness.jid, "held a little later")
    assert browsers[1].next()["body"] == "held a little later" and not browsers[0].attempts


def test_a_burst_is_paced_and_each_conversation_alerts(server):
    ann, flooder, others = server.user(), server.user(), [server.user() for _ in range(5)]
    browser, began = server.closed_browser(ann), time.monotonic()
    client = Client(server.node).open().log_in(flooder)
    for number in range(24):
        client.chat(ann.jid, str(number))
        browser.next()
    assert time.monotonic() - began >= 4, "20 at once, and then one a second"
    for other in others:
        client.chat(ann.jid, "more")
        server.send(other, ann.jid, "hello")
    shown = set()
    while len(shown) < 6:
        shown.add(browser.next()["conversation"])


@pytest.mark.slow
def test_a_retry_keeps_its_conversation_and_drops_retracted_text(server):
    ann, ben = server.user("Ann"), server.user()
    browser, client = server.closed_browser(ben), Client(server.node).open().log_in(ann)
    browser.responses.append(Response(503))
    client.chat(ben.jid, "first")
    assert browser.next() == {"user": ben.jid, "conversation": ann.jid, "title": "Ann", "body": "first"}
    # After a rate limit, the retry waits for as long as the test needs.
    browser.responses.append(Response(429, headers={"retry-after": "8"}))
    client.send(f"<message to='{ben.jid}' type='chat' id='oops'><body>secret</body></message>")
    until(lambda: len(browser.attempts) == 3, "the first attempt")
    client.send(chat(ben.jid, "retracted", "<retract xmlns='urn:xmpp:message-retract:1' id='oops'/>"))
    assert browser.next() == {"user": ben.jid, "conversation": ann.jid, "title": "Ann", "body": "New message"}


def test_a_contact_request_wakes_apps_within_limits(server, gateway):
    ann, blocked, stranger = server.user(), server.user(), server.user()
    browser, app = server.closed_browser(ann), Client(server.node).open().log_in(ann)
    assert outcome(app.ask("set", f"<enable xmlns='urn:xmpp:push:0' jid='{GATEWAY}' node='request'/>")) == "result"
    app.ask("set", f"<block xmlns='urn:xmpp:blocking'><item jid='{blocked.jid}'/></block>")
    app.close()
    request = f"<presence to='{ann.jid}' type='subscribe'/>"
    for sender, is_woken in [(blocked, False), *((stranger, number < 5) for number in range(7))]:
        client = Client(server.node).open().log_in(sender)
        client.send(request.replace("subscribe", "unsubscribe"), request)
        client.ask("get", "<query xmlns='jabber:iq:roster'/>")
        client.close()
        assert not is_woken or wakes(gateway, "request") is None
    server.send(stranger, ann.jid, "hello")
    assert wakes(gateway, "request") == "New message" and browser.next()["body"] == "hello"


@pytest.mark.parametrize("kind", ["webpush", "apns", "xmpp"])
def test_a_possible_mistake_keeps_the_registration_and_is_a_health_condition(server, gateway, kind):
    def conditions():
        return [it for it in server.node.operate("get_health")["conditions"] if ben.jid in it["summary"]]

    ann, ben = server.user(), server.user()
    if kind == "xmpp":
        app = Client(server.node).open().log_in(ben)
        app.ask("set", f"<enable xmlns='urn:xmpp:push:0' jid='{GATEWAY}' node='mistake'/>")
        app.close()
    else:
        device = server.closed_browser(ben) if kind == "webpush" else server.app(ben, kind)
        device.responses.extend([Response(400, {"reason": "DeviceTokenNotForTopic"})] * 100)
    server.send(ann, ben.jid, "hello")
    if kind == "xmpp":
        push = gateway.wait_for(".//{*}publish[@node='mistake']")
        error = "<error type='auth'><forbidden xmlns='urn:ietf:params:xml:ns:xmpp-stanzas'/></error>"
        gateway.send(f"<iq type='error' id='{push.get('id')}' from='{GATEWAY}' to='{push.get('from')}'>{error}</iq>")
    (condition,) = until(conditions, "the condition")
    assert "push test" in condition["fix"] and len(server.registrations(ben)) == 1
    if kind == "xmpp":
        wakes(gateway, "mistake")
    else:
        device.responses.clear()
        server.send(ann, ben.jid, "repaired")
    until(lambda: not conditions(), "the condition ends")


def test_a_new_phone_replaces_the_oldest_abandoned_one(server):
    def test_all():
        server.node.run("push", "test", ann.jid)
        return [bool(it.received) and bool(it.received.pop()) for it in devices]

    ann = server.user()
    daily = Client(server.node).open().log_in(ann)
    devices = [server.subscribe(daily), *(server.app(ann, "apns") for _ in range(3))]
    assert test_all() == [True, False, True, True]
    devices.append(server.closed_browser(ann))
    assert test_all() == [True, False, False, True, True]
    server.closed_browser(ann)
    token = server.api.post(f"/v1/users/{ann.jid}/tokens", {"access": "chat"})["token"]
    visitor = session(server.node, Account(ann.jid, token), bind2())
    fields = server.services.subscribe("")[1]
    assert outcome(visitor.ask("set", enable(service="webpush", **fields))) == "resource-constraint"


# Promise 11.
@pytest.mark.slow
@pytest.mark.parametrize("store", both_stores())
def test_held_alerts_survive_a_killed_node(tmp_path, services, store):
    with contextlib.ExitStack() as stack:
        cluster = Cluster(tmp_path, config(services) + PATIENT + stack.enter_context(store_config(store)))
        for node in cluster.nodes:
            trusting(node, services)
        stack.enter_context(cluster)
        first, second, third = (Server(node, services) for node in cluster.nodes)
        ann, ben, cleo, dora = (first.user() for _ in range(4))
        held, read = second.closed_browser(ann), second.closed_browser(cleo)
        desks = [at_desk(second, it, ben) for it in (ann, cleo)]
        # A page on the doomed node is locked, and gets a copy.
        (_page, locked), other = locked_page(first, dora), Client(third.node).open().log_in(dora)
        sender = Client(first.node).open().log_in(ben)
        for to in (ann.jid, cleo.jid, other.jid):
            sender.chat(to, "hello")
        read_at(desks[1], ben.jid)
        assert desks[0].body() == other.body() == "hello"
        assert is_owed(second, ann) and not held.attempts
        first.node.end()
        assert held.next(3 * TIMEOUT_S)["body"] == locked.next(3 * TIMEOUT_S)["body"] == "hello"
        until(lambda: not is_owed(second, cleo), "the read position settles the alert", 3 * TIMEOUT_S)
        assert not read.attempts
