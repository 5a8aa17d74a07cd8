"""Disconnected sessions give way to connected ones, and calls reach phones quickly. On one node and across three."""

import secrets
import socket

import pytest

from harness.api import API, Api, create_key
from harness.client import Client, register
from harness.node import Cluster, Node
from harness.wait import until
from harness.xmpp import ENABLE, PING, SM, chat, iq, name, outcome, resume

pytestmark = pytest.mark.gate

PUSH, SECRET, SESSIONS = "push.localhost", "the secret of the push service", 18
# No timeout may do the work within the deadline of a test.
CONFIG = f"""{API}
    limits = {{ sessions_per_account = {SESSIONS}, ack_timeout_s = 600 }}
    components.external = [{{ domain = "{PUSH}", secret = "{SECRET}" }}]
    push.sender = true
    """
CARBONS = "<enable xmlns='urn:xmpp:carbons:2'/>"
PROPOSE = "<propose xmlns='urn:xmpp:jingle-message:0' id='call'/>"
JINGLE = "<jingle xmlns='urn:xmpp:jingle:1' action='session-initiate' sid='call'/>"


class Device(Client):
    """A client with a resumable stream, which acknowledges only on demand."""

    def __init__(self, node, account, resource, push=False):
        super().__init__(node)
        self.node, self.account, self.handled = node, account, 0
        self.open().log_in(account, resource=resource).send(ENABLE)
        self.resume_id, self.handled = self.next("enabled").get("id"), 0
        if push:
            request = f"<enable xmlns='urn:xmpp:push:0' jid='{PUSH}' node='{self.jid}'/>"
            assert outcome(self.ask("set", request)) == "result"

    def receive(self):
        element = super().receive()
        self.handled += name(element) in ("message", "presence", "iq")
        return element

    def online(self, priority=0):
        self.send(f"<presence><priority>{priority}</priority></presence>")
        return self

    def acknowledge(self):
        self.send(f"<a xmlns='{SM}' h='{self.handled}'/>")

    def join(self, room, nick):
        """Returns `joined` or the error condition."""
        self.send(f"<presence to='{room}/{nick}'><x xmlns='http://jabber.org/protocol/muc'/></presence>")
        while (element := self.receive()).find("{jabber:client}subject") is None:
            if element.get("type") == "error":
                return outcome(element)
        return "joined"

    def resume_at(self, node):
        client = Client(node).open().authenticate(self.account)
        client.send(resume(self.resume_id, self.handled))
        client.next("resumed")
        return client


class Server:
    def __init__(self, nodes):
        self.nodes, self.api = nodes, Api(nodes[0], create_key(nodes[0]))
        self.service = Client(nodes[0], "component", PUSH).handshake(SECRET)

    def user(self):
        return register(Client(self.nodes[0]).open())

    def sessions(self, account):
        return {f"{account.jid}/{it['resource']}": it for it in self.api.items("/v1/sessions", user=account.jid)}

    def disconnect(self, device):
        device.ask("get", PING, device.domain)
        device.drop()
        until(lambda: self.sessions(device.account).get(device.jid, {}).get("detached"), "the disconnection")
        return device

    def room(self, members=(), **options):
        room = f"room-{secrets.token_hex(6)}@conference.localhost"
        body = {"options": {"members_only": False, **options}, "members": [{"user": it.jid} for it in members]}
        self.api.put(f"/v1/rooms/{room}", body)
        return room

    def alert(self, device):
        """Accepts notifications up to the next alert for this device, and returns who has caused it."""
        while True:
            request = self.service.wait_for(".//{*}publish")
            self.service.send(f"<iq type='result' id='{request.get('id')}' from='{PUSH}' to='{request.get('from')}'/>")
            fields = {field.get("var"): field.findtext("{*}value") for field in request.iterfind(".//{*}field")}
            if request.find(".//{*}publish").get("node") == device.jid and "last-message-body" in fields:
                return fields.get("last-message-sender")


@pytest.fixture(scope="module", params=["one", "three"])
def server(request, tmp_path_factory):
    with (Node if request.param == "one" else Cluster)(tmp_path_factory.mktemp("disconnected"), CONFIG) as started:
        yield Server([started] * 3 if request.param == "one" else started.nodes)


@pytest.fixture
def friend(server):
    return Device(server.nodes[2], server.user(), "desk")


def test_a_later_login_gets_the_chats_of_a_sleeper_which_keeps_them_too(server, friend):
    ann, texts = server.user(), [f"text {number}" for number in range(120)]
    phone = server.disconnect(Device(server.nodes[0], ann, "phone", push=True).online())
    friend.send(chat(phone.jid, "private", "<private xmlns='urn:xmpp:carbons:2'/>"))
    friend.chat(ann.jid, *texts[:60])
    friend.chat(phone.jid, *texts[60:])
    friend.sync()
    assert server.alert(phone) == friend.jid
    desktop = Device(server.nodes[1], ann, "desktop").online()
    assert [desktop.body() for _ in texts] == texts
    desktop.acknowledge()
    desktop.close()
    until(lambda: desktop.jid not in server.sessions(ann))
    desktop = Device(server.nodes[2], ann, "desktop").online()
    desktop.sync()
    friend.chat(ann.jid, "last")
    assert desktop.body() == "last", "the next login does not get them again"
    phone = phone.resume_at(server.nodes[1])
    assert [phone.body() for _ in range(122)] == ["private", *texts, "last"]


@pytest.mark.parametrize("end", ["closed", "cut", "replaced"])
def test_a_login_right_after_an_acknowledgement_gets_no_duplicate(server, friend, end):
    ann = server.user()
    phone = Device(server.nodes[0], ann, "phone").online()
    later = Client(server.nodes[1]).open().authenticate(ann)
    friend.chat(ann.jid, "read")
    assert phone.body() == "read"
    if end != "replaced":
        later.bind("desktop")
    phone.acknowledge()
    if end == "closed":
        phone.close()
    elif end == "cut":
        phone.socket.shutdown(socket.SHUT_WR)
        while phone.socket.recv(4096):
            pass
    else:
        phone.ask("get", PING, phone.domain)
        later.bind("phone")
    later.send("<presence/>")
    later.next("presence")
    friend.chat(later.jid, "new")
    assert later.body() == "new"


def test_a_connected_session_outranks_a_sleeper(server, friend):
    ann = server.user()
    phone = Device(server.nodes[0], ann, "phone", push=True).online(9)
    desktop, bot = Device(server.nodes[1], ann, "desktop").online(1), Device(server.nodes[2], ann, "bot").online(0)
    for device in (phone, desktop, bot):
        device.sync()
    friend.chat(ann.jid, "unacknowledged")
    assert phone.body() == "unacknowledged"
    desktop.sync()
    server.disconnect(phone)
    assert desktop.body() == "unacknowledged" and server.alert(phone)
    friend.chat(ann.jid, "asleep")
    assert desktop.body() == "asleep" and server.alert(phone)
    phone = phone.resume_at(server.nodes[2])
    friend.chat(ann.jid, "awake")
    assert [phone.body(), phone.body()] == ["asleep", "awake"]
    for device in (desktop, bot):
        friend.chat(device.jid, "last")
        assert device.body() == "last"


def test_a_chat_of_a_sleeper_does_not_follow_its_carbon_copy(server, friend):
    ann = server.user()
    server.disconnect(Device(server.nodes[0], ann, "phone").online(9))
    desktop = Device(server.nodes[1], ann, "desktop").online()
    desktop.ask("set", CARBONS)
    friend.send(chat(ann.jid, "copied"), chat(ann.jid, "last", "<no-copy xmlns='urn:xmpp:hints'/>"))
    assert [desktop.message().findtext(".//{*}body") for _ in range(2)] == ["copied", "last"]


@pytest.mark.slow
def test_disconnected_sessions_give_way_at_the_limits_of_nickname_and_account(server):
    ann, room, tabs = server.user(), server.room(), []

    def open_tab():
        tabs.append(Device(server.nodes[len(tabs) % 3], ann, f"tab{len(tabs)}"))
        return tabs[-1]

    def is_in_room(device):
        return device.jid in server.api.items(f"/v1/rooms/{room}/occupants")[0]["clients"]

    phone, leftover = Device(server.nodes[1], ann, "phone", push=True), Device(server.nodes[2], ann, "leftover")
    for device in (phone, leftover):
        assert device.join(room, "ann") == "joined"
        server.disconnect(device)
    assert {open_tab().join(room, "ann") for _ in range(15)} == {"joined"}
    assert is_in_room(phone) and not is_in_room(leftover)
    assert open_tab().join(room, "ann") == "joined" and not is_in_room(phone)
    assert open_tab().join(room, "ann") == "resource-constraint"
    until(lambda: set(server.sessions(ann)) == {device.jid for device in (phone, *tabs)})
    open_tab()
    until(lambda: set(server.sessions(ann)) == {device.jid for device in tabs})
    with pytest.raises(ConnectionError, match="resource-constraint"):
        open_tab()


def test_a_full_room_evicts_sleepers_but_not_for_a_lower_affiliation_or_another_phone(server):
    ann, ben, cleo = (server.user() for _ in range(3))
    room = server.room([ann], max_occupants=2)
    member, phone = Device(server.nodes[0], ann, "tab"), Device(server.nodes[1], ben, "phone", push=True)
    for device in (member, phone):
        assert device.join(room, device.account.user) == "joined"
        server.disconnect(device)
    assert Device(server.nodes[2], cleo, "phone", push=True).join(room, "cleo") == "service-unavailable"
    desktop = Device(server.nodes[2], cleo, "desktop")
    assert desktop.join(room, "cleo") == "joined"
    assert phone.resume_at(server.nodes[0]).wait_for(".//{*}status[@code='333']").get("from") == f"{room}/{ben.user}"
    assert Device(server.nodes[1], ann, "reloaded").join(room, "another nickname") == "joined"


@pytest.mark.parametrize("call", ["message", "carbon copy", "iq", "iq to a sleeper"])
def test_an_unacknowledged_call_is_pushed(server, friend, call):
    ann = server.user()
    phone, desktop = Device(server.nodes[1], ann, "phone", push=True).online(), Device(server.nodes[0], ann, "desktop")
    phone.ask("set", CARBONS)
    if call == "iq to a sleeper":
        server.disconnect(phone)
    to = desktop.jid if call == "carbon copy" else phone.jid
    friend.send(iq("set", JINGLE, to) if "iq" in call else f"<message to='{to}' type='chat'>{PROPOSE}</message>")
    assert server.alert(phone) == friend.jid


def test_an_acknowledged_call_is_not_pushed(server, friend):
    phone = Device(server.nodes[1], server.user(), "phone", push=True)
    other = Device(server.nodes[0], server.user(), "desk")
    friend.send(iq("set", JINGLE, phone.jid))
    phone.next("iq")
    phone.acknowledge()
    other.send(iq("set", JINGLE, phone.jid))
    assert server.alert(phone) == other.jid
