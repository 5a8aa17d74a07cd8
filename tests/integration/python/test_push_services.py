"""The push services that the server calls itself: Web Push, and the plug-ins for FCM and APNs."""

import contextlib
import json
import secrets

import pytest

from harness.client import Client, session
from harness.compat import parse_time
from harness.console import Console
from harness.endpoint import DOMAIN, Account
from harness.node import Cluster, Node
from harness.postgres import both_stores, store_config
from harness.push_server import KEY, Server, config, enable, trusting
from harness.push_services import PushServices, Response, fcm_error, to_pem
from harness.released import needs_release, with_each_release
from harness.wait import TIMEOUT_S, until
from harness.xmpp import ENABLE, FAST, agent, authenticate, bind2, chat, outcome, request_token, token_message

pytestmark = pytest.mark.gate

MECHANISM = "HT-SHA-256-NONE"


@pytest.fixture(scope="module", params=both_stores())
def shared(request, tmp_path_factory):
    directory = tmp_path_factory.mktemp("push-services")
    with contextlib.ExitStack() as stack:
        services = stack.enter_context(PushServices(directory / "ca"))
        store = stack.enter_context(store_config(request.param))
        server = Server(stack.enter_context(trusting(Node(directory, config(services) + store), services)), services)
        server.install("fcm", preview="true")
        server.install("apns")
        yield server


@pytest.fixture
def server(shared):
    yield shared
    violations, shared.services.violations = shared.services.violations, []
    assert not violations, violations[0]


@pytest.fixture
def services(tmp_path):
    with PushServices(tmp_path / "ca") as started:
        yield started


@pytest.mark.quick
def test_a_closed_browser_gets_names_and_texts_but_nothing_silent(server):
    ann, ben = server.user("Ann <b>Smith"), server.user()
    browser = server.closed_browser(ben)
    sender = Client(server.node).open().log_in(ann)
    sender.send(f"<message to='{ben.jid}' type='chat'><received xmlns='urn:xmpp:receipts' id='1'/></message>")
    sender.send(chat(ben.jid, "corrected", "<replace xmlns='urn:xmpp:message-correct:0' id='1'/>"))
    sender.chat(ben.jid, "🙂" * 5000)
    body = "🙂" * 125 + "…"
    assert browser.next() == {"user": ben.jid, "conversation": ann.jid, "title": "Ann <b>Smith", "body": body}
    assert [it["service"] for it in server.registrations(ben)] == ["webpush"]


def test_a_new_member_is_notified_by_the_setting_for_browsers(server):
    ann, ben, room = server.user("Ann"), server.user(), f"{secrets.token_hex(4)}@conference.{DOMAIN}"
    browser, phone = server.closed_browser(ben), server.app(ben, "fcm")
    server.api.put(f"/v1/rooms/{room}", {"options": {"name": "Team"}})
    for member in (ann, ben):
        server.api.put(f"/v1/rooms/{room}/members/{member.jid}", {})
    server.send(ann, room, "first")
    assert browser.next() == {"user": ben.jid, "conversation": room, "title": "Team", "body": "Ann: first"}
    assert phone.next()["notification"] == {"title": "Team", "body": "Ann: first"}

    notify = "<on-mention/><always identity-category='client' identity-type='phone'/>"
    extensions = f"<extensions><notify xmlns='urn:xmpp:notification-settings:1'>{notify}</notify></extensions>"
    item = f"<item id='{room}'><conference xmlns='urn:xmpp:bookmarks:1'>{extensions}</conference></item>"
    publish = f"<publish node='urn:xmpp:bookmarks:1'>{item}</publish>"
    publish = f"<pubsub xmlns='http://jabber.org/protocol/pubsub'>{publish}</pubsub>"
    assert outcome(Client(server.node).open().log_in(ben).ask("set", publish)) == "result"
    server.send(ann, room, "muted")
    assert phone.next()["notification"]["body"] == "Ann: muted"
    server.send(ann, room, f"hello {ben.user}")
    assert browser.next()["body"] == f"Ann: hello {ben.user}"

    # A tab in the room loses its connection before it has acknowledged the message.
    tab = session(server.node, ben, bind2(ENABLE))
    lost = server.subscribe(tab)
    join = "<x xmlns='http://jabber.org/protocol/muc'><history maxstanzas='0'/></x>"
    tab.send(f"<presence to='{room}/{ben.user}'>{join}</presence>")
    tab.wait_for("{*}subject")
    server.send(ann, room, "muted too")
    assert tab.body() == "muted too"
    tab.drop()
    until(lambda: any(it.get("detached") for it in server.node.rows("session", "list", ben.jid)))
    server.send(ann, room, f"again {ben.user}")
    assert lost.next()["body"] == f"Ann: again {ben.user}"


def test_a_subscription_cannot_make_the_server_call_another_address(server):
    ann, ben = server.user(), server.user()
    client = Client(server.node).open().log_in(ben)
    _, fields = server.services.subscribe("")
    origin = server.services.origin
    for endpoint, condition in [
        (f"{server.api.url}/v1/users", "not-allowed"),
        (origin.replace("https:", "http:"), "not-allowed"),
        (f"{origin}0/push", "bad-request"),
        (f"{origin}@{server.node.address}/", "bad-request"),
        ("/push", "bad-request"),
    ]:
        assert outcome(client.ask("set", enable(service="webpush", **fields | {"endpoint": endpoint}))) == condition
    assert outcome(client.ask("set", enable(service="webpush", **fields | {"auth": "short"}))) == "bad-request"
    assert outcome(client.ask("set", enable(service="unknown", device_id="1"))) == "item-not-found"
    assert server.registrations(ben) == []

    # The stand-in would report a request for this path.
    browser = server.subscribe(client)
    browser.responses.append(Response(307, headers={"location": f"{origin}/elsewhere"}))
    client.close()
    server.send(ann, ben.jid, "redirected")
    assert browser.next()["user"] == ben.jid and len(browser.attempts) == 2


def test_a_rate_limit_holds_back_new_messages_too(server):
    ann, ben = server.user(), server.user()
    browser = server.closed_browser(ben)
    browser.responses.append(Response(429, headers={"retry-after": "3"}))
    server.send(ann, ben.jid, "first")
    until(lambda: browser.attempts, "the first attempt")
    server.send(ann, ben.jid, "second")
    browser.next()
    assert browser.attempts[1] - browser.attempts[0] >= 3


@pytest.mark.parametrize("status", [404, 410])
def test_an_expired_subscription_is_removed(server, status):
    ann, ben = server.user(), server.user()
    server.closed_browser(ben).responses.append(Response(status))
    server.send(ann, ben.jid, "hello")
    until(lambda: not server.registrations(ben), "the registration is removed")


def test_a_logout_ends_the_subscription_of_its_device(server):
    ben = server.user()
    other = server.closed_browser(ben)
    client = Client(server.node).open(
        authenticate("PLAIN", f"\0{ben.user}\0{ben.password}".encode(), agent("tab"), request_token(MECHANISM), bind2())
    )
    token = client.success().find("{*}token").get("token")
    server.subscribe(client)
    client.close()
    logout = authenticate(
        MECHANISM, token_message(ben.user, token), agent("tab"), f"<fast xmlns='{FAST}' invalidate='1'/>"
    )
    Client(server.node).open(logout).success()
    assert len(server.node.rows("push", "test", ben.jid)) == 1
    assert other.next()["title"] == "Test notification"


def test_a_chat_token_can_subscribe_but_not_register_an_xmpp_service(server):
    ann, ben = server.user(), server.user()
    token = server.api.post(f"/v1/users/{ben.jid}/tokens", {"access": "chat"})["token"]
    client = session(server.node, Account(ben.jid, token), bind2())
    browser = server.subscribe(client)
    for request in (f"enable jid='gateway.{DOMAIN}' node='n'", f"disable jid='{DOMAIN}'"):
        assert outcome(client.ask("set", f"<{request} xmlns='urn:xmpp:push:0'/>")) == "forbidden"
    client.close()
    server.send(ann, ben.jid, "hello")
    assert browser.next()["body"] == "hello"


@pytest.mark.quick
def test_fcm_shares_one_access_token_and_replaces_an_expired_one(server):
    services, ann, users = server.services, server.user("Ann"), [server.user() for _ in range(2)]
    phones = [server.app(user, "fcm") for user in users for _ in range(10)]
    server.node.run("push", "test", users[0].jid)
    assert all(phone.next() for phone in phones[:10])
    services.expired_tokens.update(services.access_tokens)
    tokens, connections = len(services.access_tokens), services.connections
    for user in users:
        server.send(ann, user.jid, '"\n' * 2000 + ".")
    for phone in phones:
        message = phone.next()
        assert message["notification"]["title"] == "Ann" and message["data"]["conversation"] == ann.jid
    assert (len(services.access_tokens), services.connections) == (tokens + 1, connections)


@pytest.mark.quick
def test_apns_hides_the_message_by_default_and_replaces_an_expired_token(server):
    services, ann, ben = server.services, server.user("Ann"), server.user()
    phone, client = services.device(), Client(server.node).open().log_in(ben)
    for node in ("first", "second"):
        assert outcome(client.ask("set", enable(node, service="apns", device_id=phone.token, mode="dev"))) == "result"
    client.close()
    assert len(server.registrations(ben)) == 1
    sender = Client(server.node).open().log_in(ann)
    sender.chat(ben.jid, "secret")
    payload = json.dumps(phone.next())
    assert "New message" in payload and not any(word in payload for word in ("secret", "Ann", ann.jid))
    services.expired_tokens.update(services.provider_tokens)
    tokens = len(services.provider_tokens)
    sender.send(f"<message to='{ben.jid}' type='chat'><received xmlns='urn:xmpp:receipts' id='1'/></message>")
    assert phone.next()["aps"] == {"content-available": 1} and len(services.provider_tokens) == tokens + 1


GONE = [
    ("fcm", fcm_error(404, "UNREGISTERED")),
    ("fcm", fcm_error(400, "INVALID_ARGUMENT", "The registration token is not a valid FCM registration token")),
    ("apns", Response(410, {"reason": "Unregistered", "timestamp": 1})),
]
# With the least delay before the retry, in seconds.
RETRIED = [
    ("fcm", fcm_error(400, "INVALID_ARGUMENT", "Message is too big"), 0),
    ("fcm", fcm_error(403, "SENDER_ID_MISMATCH"), 3600),
    ("fcm", fcm_error(401, "THIRD_PARTY_AUTH_ERROR"), 0),
    ("fcm", Response(404, "<html>wrong project</html>"), 0),
    ("fcm", fcm_error(429, "QUOTA_EXCEEDED"), 60),
    ("fcm", fcm_error(503, "UNAVAILABLE", **{"retry-after": "120"}), 120),
    ("apns", Response(403, {"reason": "InvalidProviderToken"}), 0),
    ("fcm", fcm_error(500, "INTERNAL"), 10),
    ("apns", Response(400, {"reason": "BadDeviceToken"}), 3600),
    ("apns", Response(500, {"reason": "InternalServerError"}), 900),
    ("apns", Response(429, {"reason": "TooManyRequests"}), 60),
    ("apns", Response(503, {"reason": "Shutdown"}), 0),
]


@pytest.mark.slow
def test_only_a_dead_token_ends_a_registration(server):
    ann, cases = server.user(), []
    for service, response, *delay in GONE + RETRIED:
        user = server.user()
        phone = server.app(user, service)
        phone.responses.append(response)
        server.send(ann, user.jid, "hello")
        cases.append((user, phone, *(delay or [None])))
    for user, phone, delay in cases:
        if delay is None:
            until(lambda user=user: not server.registrations(user), "the registration is removed")
        elif delay == 0:
            assert phone.next() and len(phone.attempts) == 2
        else:
            (state,) = until(
                lambda user=user: [it for it in server.registrations(user) if it["retry_at"]], "the failure"
            )
            pause = parse_time(state["retry_at"]) - parse_time(state["failing_since"])
            assert pause.total_seconds() >= delay and len(phone.attempts) == 1


def test_the_test_command_shows_each_response_and_changes_nothing(server):
    ben = server.user()
    assert "no push registrations" in server.node.run("push", "test", ben.jid, fails=True)
    browser, _ = server.closed_browser(ben), server.app(ben, "fcm")
    server.app(ben, "apns").responses.append(Response(400, {"reason": "BadTopic"}))
    server.api.post(f"/v1/users/{ben.jid}/push", {"service": "apns", "device_id": "../../token"})
    Client(server.node).open().log_in(ben).ask("set", f"<enable xmlns='urn:xmpp:push:0' jid='irc.{DOMAIN}' node='n'/>")
    output = server.node.execute("push", "test", ben.jid, "--json", code=1).stdout
    results = sorted((it["service"], it["outcome"], it["response"]) for it in map(json.loads, output.splitlines()))
    assert [result[:2] for result in results] == [
        ("apns", "failed"),
        ("apns", "gone"),
        ("fcm", "delivered"),
        (f"irc.{DOMAIN}", "failed"),
        ("webpush", "delivered"),
    ]
    assert "APNs: 400 BadTopic" in results[0][2] and "201" in results[4][2]
    assert browser.token not in output + server.node.log and len(server.registrations(ben)) == 5


def test_the_console_sends_a_test_and_shows_a_failure(server):
    ben, console = server.user(), Console(server.node)
    browser = server.closed_browser(ben)
    browser.responses.append(Response(403, {"reason": "BadJwtToken"}))
    form = console.get("/console/user", user=ben.jid).form(task="test-push")
    assert "BadJwtToken" in console.submit(form).text
    assert console.submit(form).status == 303 and browser.next()["title"] == "Test notification"


def test_a_client_that_follows_room_activity_stays_notified_after_leaving(server):
    ann, ben, room = server.user(), server.user(), f"{secrets.token_hex(4)}@conference.{DOMAIN}"
    server.api.put(f"/v1/rooms/{room}", {})
    for member in (ann, ben):
        server.api.put(f"/v1/rooms/{room}/members/{member.jid}", {})
    tab = Client(server.node).open().log_in(ben)
    browser = server.subscribe(tab)
    tab.send(f"<presence to='conference.{DOMAIN}'><rai xmlns='urn:xmpp:rai:0'/></presence>")
    tab.send(f"<presence to='{room}/ben'><x xmlns='http://jabber.org/protocol/muc'/></presence>")
    tab.wait_for("{*}subject")
    tab.send(f"<presence to='{room}/ben' type='unavailable'/>")
    tab.wait_for("{*}x/{*}item[@role='none']")
    tab.close()
    server.send(ann, room, "hello")
    assert browser.next()["conversation"] == room


def test_a_disabled_account_or_plugin_gets_nothing_until_it_is_enabled(server):
    ann, ben = server.user(), server.user()
    server.install("apns", "second-app")
    phone = server.app(ben, "second-app")
    server.node.run("plugin", "disable", "second-app")
    server.send(ann, ben.jid, "hello")
    until(lambda: server.registrations(ben)[0]["failures"], "the failure")
    assert not phone.attempts
    server.node.run("plugin", "enable", "second-app")
    assert phone.next()
    server.node.run("user", "disable", ben.jid)
    assert "is disabled" in server.node.run("push", "test", ben.jid, fails=True)


def test_mistakes_in_the_setup_are_named(server):
    assert "google-services.json" in server.install("fcm", "wrong", fails=True, key='{"project_info": {}}')
    assert "BEGIN PRIVATE KEY" in server.install("apns", "wrong", fails=True, key="MIGTAgEAMBMG")
    assert "true or false" in server.install("apns", "wrong", fails=True, preview="yes")
    # As Notepad saves a file.
    server.install("apns", "saved", key="\ufeff" + to_pem(server.services.apple_key).replace("\n", "\r\n"))
    server.install("fcm", "saved-json", key="\ufeff" + server.services.service_account().replace("\n", "\r\n"))
    source = 'export const manifest = { api: 1 };\nexport default (plugin) => plugin.pushService("%s", () => "gone");'
    for service, text in [("fcm", "already provides"), ("webpush", "built in")]:
        assert text in server.api.request("PUT", "/v1/plugins/rival", {"source": source % service}).json["detail"]
    path = f"/v1/users/{server.user().jid}/push"
    for body, error in [
        ({"service": "unknown", "device_id": "1"}, "conflict"),
        ({"service": "fcm", "device_id": ""}, "invalid"),
        ({"service": "fcm", "device_id": "\0"}, "invalid"),
        ({"service": "fcm", "device_id": "1" * 5000}, "invalid"),
        ({"service": "fcm", "device_id": "1", "options": {"service": "apns"}}, "invalid"),
    ]:
        assert server.api.request("POST", path, body).error == error, body


def test_subscriptions_work_after_a_restore(tmp_path, services):
    with trusting(Node(tmp_path / "old", config(services)), services) as node:
        old = Server(node, services)
        ann, ben = old.user(), old.user()
        browser = old.closed_browser(ben)
        node.run("backup", tmp_path / "backup")
    with trusting(Node(tmp_path / "new", config(services)), services) as node:
        node.run("restore", tmp_path / "backup")
        Server(node, services).send(ann, ben.jid, "restored")
        assert browser.next()["body"] == "restored"


@pytest.mark.slow
def test_another_node_retries_for_a_killed_one(tmp_path, services):
    cluster = Cluster(tmp_path, config(services))
    for node in cluster.nodes:
        trusting(node, services)
    with cluster:
        first, second = (Server(node, services) for node in cluster.nodes[:2])
        first.install("fcm")
        ann, ben = first.user(), first.user()
        devices = second.closed_browser(ben), second.app(ben, "fcm")
        for device in devices:
            device.responses.append(None)
        first.send(ann, ben.jid, "hello")
        until(lambda: all(device.attempts for device in devices), "the first attempts")
        first.node.end()
        assert devices[0].next(3 * TIMEOUT_S)["body"] == "hello" and devices[1].next(3 * TIMEOUT_S)


@needs_release
@with_each_release
def test_the_web_push_key_survives_an_upgrade(tmp_path, kind):
    """With another key, push services would reject all existing subscriptions."""
    if kind.version() < (0, 6):
        pytest.skip("this release has no Web Push")
    with kind(tmp_path) as node:
        account = node.add_user()
        key = Client(node).open().log_in(account).ask("get", KEY).findtext("{*}key")
        node.change_release(is_upgraded=True)
        node.until_ready()
        node.until_switched()
        assert key and Client(node).open().log_in(account).ask("get", KEY).findtext("{*}key") == key
