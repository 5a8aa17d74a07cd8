"""A client that keeps reading is slowed down at worst. Most of these tests use the production limits."""

import contextlib
import json
import socket
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import xmpp
from harness.bosh import BoshClient
from harness.client import Client
from harness.endpoint import DOMAIN, Account
from harness.node import SECRET, Node, free_address
from harness.wait import until

pytestmark = pytest.mark.gate

GATEWAY, MUC, MAM = f"gateway.{DOMAIN}", "http://jabber.org/protocol/muc", "urn:xmpp:mam:2"
VCARD = "<vCard xmlns='vcard-temp'/>"
PHOTO = f"<vCard xmlns='vcard-temp'><PHOTO><BINVAL>{'A' * 50_000}</BINVAL></PHOTO></vCard>"
SMALL_OUTBOX = "limits = { outbox_bytes = 65536, stanza_bytes = 65536, block_entries = 10, block_bytes = 4096 }"
SLOW_CONSUMERS = "althing_slow_consumers_total"
on_each_transport = pytest.mark.parametrize("transport", ["tls", "websocket", "bosh"])


class Phone:
    """A rate-limited client. It uses stream management, so that socket buffers do not hide its speed."""

    def __init__(self, node, transport="tls", bytes_per_second=4_000_000):
        self.account, self.bytes_per_second, self.handled = node.add_user(), bytes_per_second, 0
        self.stream = (BoshClient([node]) if transport == "bosh" else Client(node, transport)).open()
        self.stream.authenticate(self.account)
        self.send(xmpp.bind())
        self.jid = self.stream.next("iq").findtext(".//{*}jid")
        self.send(xmpp.ENABLE)
        self.stream_id, self.owes_ack = self.stream.next("enabled").get("id"), False

    def send(self, *elements):
        self.stream.send(*(it.replace("<iq ", "<iq xmlns='jabber:client' ") for it in elements))

    def read(self, count):
        stanzas = []
        while len(stanzas) < count:
            # Over BOSH, sending also waits for the next stanzas.
            if self.owes_ack and not self.stream.elements:
                self.stream.send(f"<a xmlns='{xmpp.SM}' h='{self.handled}'/>")
                self.owes_ack = False
            element = self.stream.next("iq", "message", "presence", "r", skip=("a",))
            if xmpp.name(element) == "r":
                self.owes_ack = True
                continue
            self.handled += 1
            stanzas.append(element)
            time.sleep(sum(map(len, element.itertext())) / self.bytes_per_second)
        return stanzas


@contextlib.contextmanager
def attached(node):
    with contextlib.closing(Client(node, "component", GATEWAY).handshake(SECRET)) as gateway:
        yield gateway


@pytest.fixture(scope="module")
def single(tmp_path_factory):
    with Node(tmp_path_factory.mktemp("single")) as node:
        yield node


@pytest.fixture(params=["one node", "three nodes"])
def nodes(request):
    """The first one is for clients, the last one for the gateway."""
    if request.param == "one node":
        return [request.getfixturevalue("single")]
    return request.getfixturevalue("cluster").nodes


@pytest.fixture
def gateway(nodes):
    with attached(nodes[-1]) as gateway:
        yield gateway


def flush(gateway, recipient):
    """Waits until the server has routed all stanzas of the gateway. None may be refused."""
    assert xmpp.outcome(gateway.ask("get", xmpp.PING, DOMAIN)) == "result"
    # Sessions of earlier tests return their unread messages when they end.
    refused_by = [it.get("from").partition("/")[0] for it in gateway.skipped if it.get("type") == "error"]
    assert recipient.jid.partition("/")[0] not in refused_by


def result(request, payload=""):
    addresses = f"from='{request.get('to')}' to='{request.get('from')}'"
    return f"<iq type='result' id='{request.get('id')}' {addresses}>{payload}</iq>"


def room_texts(to, count, size):
    start = f"<message type='groupchat' from='room@{GATEWAY}/other' to='{to}'"
    return [f"{start} id='{number}'><body>{'x' * size}</body></message>" for number in range(count)]


def vcard_requests(count):
    return [xmpp.iq("get", VCARD, f"c{number}@{GATEWAY}", str(number)) for number in range(count)]


def exchange(phone, gateway, requests, respond, count):
    """Sends all requests at once, and reads `count` stanzas. The gateway responds without delay."""

    def serve():
        for _ in requests:
            gateway.send(respond(gateway.next("iq", "presence")))

    with ThreadPoolExecutor() as pool:
        pool.submit(serve)
        phone.send(*requests)
        return phone.read(count)


def numbers(stanzas):
    return [int(it.get("id")) for it in stanzas if it.get("type") != "error"]


@on_each_transport
@pytest.mark.slow
def test_avatars_from_a_gateway_arrive(nodes, gateway, transport):
    got = exchange(Phone(nodes[0], transport), gateway, vcard_requests(80), lambda it: result(it, PHOTO), 80)
    assert sorted(numbers(got)) == list(range(80))


@on_each_transport
@pytest.mark.slow
def test_a_gateway_does_not_wait_for_the_recipient_of_a_burst(nodes, gateway, transport):
    phone = Phone(nodes[0], transport)
    gateway.send(*room_texts(phone.jid, 1_500, 1_500))
    flush(gateway, phone)
    assert numbers(phone.read(1_500)) == list(range(1_500))


def test_a_stream_is_resumed_during_a_burst(nodes, gateway):
    phone = Phone(nodes[0])
    texts = room_texts(phone.jid, 101, 50_000)
    gateway.send(*texts[:100])
    flush(gateway, phone)
    # This round trip shows that the session has queued the burst.
    phone.send(xmpp.iq("get", xmpp.PING, GATEWAY))
    gateway.next("iq")
    phone.stream = Client(nodes[-1]).open().authenticate(phone.account)
    phone.stream.send(xmpp.resume(phone.stream_id))
    phone.stream.next("resumed")
    gateway.send(texts[100])
    assert numbers(phone.read(101)) == list(range(101))


def test_a_session_that_is_too_large_to_move_ends_visibly(cluster):
    with attached(cluster.nodes[0]) as gateway:
        phone = Phone(cluster.nodes[0])
        gateway.send(*room_texts(phone.jid, 100, 50_000))
        flush(gateway, phone)
        phone.send(f"<presence to='room@{GATEWAY}/me'/>")
        gateway.next("presence")
        # BOSH is not relayed, so the session has to move.
        stream = BoshClient([cluster.nodes[1]]).open()
        stream.authenticate(phone.account)
        stream.send(xmpp.resume(phone.stream_id))
        assert stream.next("failed").get("h") == "1"
        assert gateway.next("presence", skip=("message",)).get("type") == "unavailable"


def test_a_client_has_time_to_read_the_window_before_it_acknowledges(tmp_path):
    with Node(tmp_path) as node, attached(node) as gateway:
        phone = Phone(node, bytes_per_second=250_000)
        gateway.send(*room_texts(phone.jid, 22, 50_000))
        flush(gateway, phone)
        node.configure("limits.ack_timeout_s = 2")
        node.run("reload")
        # A resumption writes a whole window at once.
        phone.stream = Client(node).open().authenticate(phone.account)
        phone.stream.send(xmpp.resume(phone.stream_id))
        phone.stream.next("resumed")
        assert numbers(phone.read(22)) == list(range(22))


@pytest.mark.slow
def test_a_client_that_is_reading_a_burst_does_not_count_as_silent(tmp_path):
    with Node(tmp_path, "limits = { client_ping_s = 3, client_ping_timeout_s = 2 }") as node, attached(node) as gateway:
        client = Client(node).open().log_in(node.add_user())
        client.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 65_536)
        for text in room_texts(client.jid, 240, 50_000):
            gateway.send(text)
            flush(gateway, client)
            client.send(" ")
        for _ in range(240):
            while xmpp.name(stanza := client.next("message", "iq")) == "iq":
                client.send(result(stanza))
            time.sleep(0.025)
        assert xmpp.outcome(client.ask("get", xmpp.PING, DOMAIN)) == "result"


def test_a_chat_does_not_wait_long_behind_requests_to_a_silent_responder(single):
    with attached(single) as gateway:
        phone, large = Phone(single), f"<vCard xmlns='vcard-temp'>{'x' * 200_000}</vCard>"
        exchange(phone, gateway, vcard_requests(1), lambda it: result(it, large), 1)
        start = time.monotonic()
        phone.send(*vcard_requests(400), xmpp.chat(f"friend@{GATEWAY}", "hello"))
        while xmpp.name(gateway.receive()) != "message":
            # Even 64 requests per expiry would take longer.
            assert time.monotonic() - start < 30


def test_a_client_can_send_while_it_is_behind(single):
    with attached(single) as gateway:
        phone = Phone(single)
        gateway.send(*room_texts(phone.jid, 60, 50_000))
        flush(gateway, phone)
        phone.send(xmpp.iq("get", xmpp.PING, DOMAIN), xmpp.chat(f"friend@{GATEWAY}", "hello"))
        assert gateway.message().findtext("{*}body") == "hello"
        assert xmpp.outcome(phone.read(61)[-1]) == "result"


def test_avatars_from_a_remote_server_arrive(tmp_path):
    addresses = {DOMAIN: free_address(), "far.test": free_address()}
    hosts, ca = [f"{domain}={address}:5269" for domain, address in addresses.items()], tmp_path / "ca.pem"
    config = f"""[federation]
        enabled = true
        listen = ["{{address}}:5269"]
        listen_tls = []
        hosts = {json.dumps(hosts)}
        ca = "{ca}"
        """
    near, far = (Node(tmp_path / domain, config, domain, address) for domain, address in addresses.items())
    ca.write_text(near.ca.path.read_text() + far.ca.path.read_text())
    with near, far:
        friend = far.add_user(Account("friend@far.test", "a long password"))
        assert xmpp.outcome(Client(far).open().log_in(friend).ask("set", PHOTO)) == "result"
        phone = Phone(near, bytes_per_second=1_000_000)
        phone.send(*(xmpp.iq("get", VCARD, friend.jid, str(number)) for number in range(80)))
        assert numbers(phone.read(80)) == list(range(80))


def test_pages_of_the_own_archive_are_not_refused(single):
    phone = Phone(single, bytes_per_second=500_000)
    phone.send(xmpp.chat(single.add_user().jid, "x" * 60_000))
    phone.send(*[xmpp.iq("set", f"<query xmlns='{MAM}'/>")] * 40)
    for _ in range(80):
        assert phone.read(1)[0].get("type") != "error"


def page(request):
    content = f"<result xmlns='{MAM}' id='1'>{'x' * 5_000}</result>"
    message = f"<message from='{request.get('to')}' to='{request.get('from')}'>{content}</message>"
    return message * 19 + result(request, f"<fin xmlns='{MAM}'/>")


def test_archive_results_do_not_become_offline_messages(single):
    with attached(single) as gateway:
        phone = Phone(single)
        phone.send(xmpp.iq("set", f"<query xmlns='{MAM}'/>", f"room@{GATEWAY}"))
        request = gateway.next("iq")
        gateway.send(page(request))
        flush(gateway, phone)
        phone.stream.close()
        gateway.chat(phone.account.jid, "hello")
        later = Client(single).open().log_in(phone.account)
        later.send("<presence/>")
        assert later.body() == "hello"


def occupants(join):
    def presence(sender, content):
        return f"<presence from='{sender}' to='{join.get('from')}'><x xmlns='{MUC}#user'>{content}</x></presence>"

    others = "".join(presence(f"{join.get('to')}{number}", "x" * 5_000) for number in range(19))
    return others + presence(join.get("to"), "<status code='110'/>")


# Promise 14.
@pytest.mark.parametrize(
    ("template", "respond", "stanzas"),
    [
        (xmpp.iq("get", VCARD, "{}@" + GATEWAY), lambda it: result(it, PHOTO), 1),
        (xmpp.iq("set", f"<query xmlns='{MAM}'/>", "{}@" + GATEWAY), page, 20),
        (f"<presence to='{{}}@{GATEWAY}/me'><x xmlns='{MUC}'/></presence>", occupants, 20),
    ],
    ids=["avatars", "archives", "joins"],
)
@pytest.mark.slow
def test_a_client_can_request_more_than_all_buffers_hold(tmp_path, template, respond, stanzas):
    with Node(tmp_path, SMALL_OUTBOX.replace("}", ", unacked_bytes = 262144 }")) as node, attached(node) as gateway:
        requests = [template.format(number) for number in range(40)]
        got = exchange(Phone(node, bytes_per_second=1_000_000), gateway, requests, respond, 40 * stanzas)
        assert "error" not in {it.get("type") for it in got}


# Promise 14.
@pytest.mark.parametrize("transport", ["tls", "bosh"])
def test_acknowledgements_behind_very_many_requests_do_not_freeze_the_stream(single, transport):
    with attached(single) as gateway:
        requests = [it.replace("/>", f" padding='{'x' * 400}'/>") for it in vcard_requests(900)]
        payload = f"<vCard xmlns='vcard-temp'>{'x' * 2_000}</vCard>"
        got = exchange(Phone(single, transport), gateway, requests, lambda it: result(it, payload), 900)
        assert len(numbers(got)) == 900


def test_a_response_passes_held_requests_and_their_credit_expires(single):
    with attached(single) as gateway:
        phone = Phone(single)
        phone.send(*vcard_requests(70))
        gateway.send(f"<iq type='get' id='question' from='{GATEWAY}' to='{phone.jid}'>{xmpp.PING}</iq>")
        phone.send(result(phone.read(1)[0]))
        ids = [gateway.next("iq").get("id") for _ in range(71)]
        assert ids.index("question") < 70
        phone.send(xmpp.iq("get", xmpp.PING, DOMAIN))
        phone.read(1)
        resumed = Client(single).open().authenticate(phone.account)
        resumed.send(xmpp.resume(phone.stream_id))
        assert resumed.next("resumed").get("h") == "72"


@pytest.mark.slow
def test_clients_that_never_read_are_bounded_and_leave_space_for_others(tmp_path):
    limits = SMALL_OUTBOX.replace("}", ", unacked_bytes = 65536, ack_timeout_s = 600 }")
    with Node(tmp_path, limits) as node, attached(node) as gateway:
        reader, first, *others = phones = [Phone(node) for _ in range(26)]
        # The texts of a room that the client is not in would be dropped instead.
        for phone in phones:
            phone.send(f"<presence to='room@{GATEWAY}/me'/>")
            gateway.next("presence")
        gateway.send(*room_texts(first.jid, 26, 50_000))
        until(lambda: node.metric(SLOW_CONSUMERS) == 1, "the limit of a session")
        for phone in others:
            gateway.send(*room_texts(phone.jid, 20, 50_000))
        until(lambda: node.metric(SLOW_CONSUMERS) > 1, "the limit of the node")
        gateway.send(*room_texts(reader.jid, 8, 50_000))
        assert numbers(reader.read(8)) == list(range(8))


@pytest.mark.slow_with("three nodes")
def test_a_gateway_brings_a_full_roster_and_others_can_still_subscribe(nodes, gateway):
    phone, friend = Phone(nodes[0]), Phone(nodes[0])
    phone.send("<presence/>")
    phone.read(1)
    contacts, request = (
        {f"c{number}@{GATEWAY}" for number in range(1_000)},
        f"type='subscribe' to='{phone.account.jid}'",
    )
    gateway.send(*(f"<presence {request} from='{contact}'/>" for contact in contacts))
    flush(gateway, phone)
    assert {it.get("from") for it in phone.read(1_000)} == contacts
    friend.send(f"<presence {request}/>")
    assert phone.read(1)[0].get("from") == friend.account.jid
