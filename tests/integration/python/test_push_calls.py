"""A device that a push notification has told of a call is also told when to stop ringing."""

from collections.abc import Iterator

import pytest

from harness.client import Client
from harness.endpoint import Account
from harness.node import Node
from harness.postgres import store_config
from harness.push_server import Server, config, enable, trusting
from harness.push_services import Device, PushServices
from harness.wait import until
from harness.xmpp import ENABLE, outcome

pytestmark = pytest.mark.gate

CALLS, INVITES = "urn:xmpp:jingle-message:0", "urn:xmpp:call-invites:0"
CARBONS = "<enable xmlns='urn:xmpp:carbons:2'/>"


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    with PushServices(tmp_path_factory.mktemp("calls-ca")) as services, store_config() as store:
        settings = config(services) + "limits.ack_timeout_s = 600\n" + store
        with trusting(Node(tmp_path_factory.mktemp("calls"), settings), services) as node:
            server = Server(node, services)
            server.install("fcm", preview="true")
            server.install("fcm", name="discreet")
            server.install("apns", preview="true")
            yield server


def online(server: Server, account: Account) -> Client:
    client = Client(server.node).open().log_in(account)
    client.send("<presence/>")
    assert outcome(client.ask("set", CARBONS)) == "result"
    return client


def signal(client: Client, to: str, step: str, namespace: str = CALLS) -> None:
    client.send(f"<message to='{to}' type='chat'><{step} xmlns='{namespace}' id='call'/></message>")


def phone_of(server: Server, account: Account, state: str) -> tuple[Client, Device]:
    """A phone whose session has `ended`, is `asleep`, or is `locked` and acknowledges nothing."""
    client, device = online(server, account), server.services.device()
    assert outcome(client.ask("set", enable(service="fcm", device_id=device.token))) == "result"
    if state == "ended":
        client.close()
        return client, device

    client.send(ENABLE)
    client.next("enabled", skip=("presence",))
    if state == "asleep":
        client.drop()
        until(lambda: any(it.get("detached") for it in server.node.rows("session", "list", account.jid)), "sleep")
    return client, device


def next_call_state(phone: Device) -> str | None:
    return phone.next()["data"].get("call")


@pytest.mark.parametrize("state", ["ended", "asleep"])
@pytest.mark.parametrize(("step", "end"), [("proceed", "answered"), ("reject", "declined"), ("retract", "missed")])
def test_a_ringing_phone_is_told_how_the_call_has_ended(server: Server, state: str, step: str, end: str) -> None:
    ann, ben = server.user(), server.user()
    desk, caller = online(server, ann), online(server, ben)
    _, phone = phone_of(server, ann, state)
    signal(caller, ann.jid, "propose")
    assert next_call_state(phone) == "incoming"

    if step == "retract":
        signal(caller, ann.jid, step)
    else:
        signal(desk, caller.jid, step)
    push = phone.next()
    assert (push["data"]["call"], push["data"]["conversation"], push["data"]["alert"]) == (end, ben.jid, "false")
    assert push["android"]["priority"] == "HIGH" and "notification" not in push

    server.send(ben, ann.jid, "later")
    assert phone.next()["notification"]["body"] == "later", "the end is sent once"


def test_a_locked_phone_does_not_ring_on_for_a_call_that_was_answered_before_its_alert(server: Server) -> None:
    ann, ben = server.user(), server.user()
    desk, caller = online(server, ann), online(server, ben)
    _connection, phone = phone_of(server, ann, "locked")
    signal(caller, ann.jid, "propose")
    desk.wait_for("{*}propose")
    signal(desk, caller.jid, "proceed")

    # The call and its end are announced together. If the end goes first, the call is an ordinary alert.
    assert [next_call_state(phone), next_call_state(phone)] in (["incoming", "answered"], ["answered", None])


def test_each_service_gets_the_end_in_a_form_that_it_permits(server: Server) -> None:
    ann, ben = server.user(), server.user()
    iphone, discreet, browser = server.app(ann, "apns"), server.app(ann, "discreet"), server.closed_browser(ann)
    desk, caller = online(server, ann), online(server, ben)
    signal(caller, ann.jid, "invite", INVITES)
    assert iphone.next()["call"] == "incoming" and browser.next()["body"] == "Incoming call"
    assert next_call_state(discreet) is None

    signal(desk, ben.jid, "accept", INVITES)
    background = {"aps": {"content-available": 1}, "user": ann.jid, "conversation": ben.jid, "call": "answered"}
    assert iphone.next() == background
    push = discreet.next()
    assert push["android"]["priority"] == "HIGH" and set(push["data"]) == {"user", "alert", "pending"}

    # A browser would have to show the push.
    signal(caller, ann.jid, "invite", INVITES)
    assert browser.next()["body"] == "Incoming call" and len(browser.attempts) == 2


def test_the_steps_of_an_outgoing_call_and_of_a_blocked_caller_wake_no_phone(server: Server) -> None:
    ann, ben, blocked = server.user(), server.user(), server.user()
    desk, callee, stranger = online(server, ann), online(server, ben), online(server, blocked)
    desk.ask("set", f"<block xmlns='urn:xmpp:blocking'><item jid='{blocked.jid}'/></block>")
    phone = server.app(ann, "fcm")

    signal(stranger, ann.jid, "retract")
    signal(desk, ben.jid, "propose")
    signal(callee, desk.jid, "proceed")
    signal(desk, ben.jid, "retract")
    desk.wait_for("{*}proceed")
    callee.wait_for("{*}retract")

    signal(callee, ann.jid, "propose")
    assert next_call_state(phone) == "incoming"
