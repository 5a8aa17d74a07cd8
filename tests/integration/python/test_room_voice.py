"""Mutes, read-only rooms, and the signals that a room returns only to their sender."""

import secrets
from xml.etree.ElementTree import Element

import pytest

from harness import xmpp
from harness.api import API, Api, create_key
from harness.client import Client
from harness.console import Console
from harness.endpoint import DOMAIN, Account
from harness.mucsub import MUC, SERVICE, App, create_room
from harness.node import SECRET, Cluster, Node
from harness.postgres import both_stores, store_config
from harness.released import ReleasedNode, needs_release
from harness.wait import until

SIGNAL_MEMBERS = 3
# Rooms look for expired mutes as often as they check their remote occupants.
CONFIG = API + f"rooms = {{ signal_members = {SIGNAL_MEMBERS}, remote_ping_s = 1, affiliations = 8 }}\n"
MARKERS = "urn:xmpp:chat-markers:0"
COMPOSING = "<composing xmlns='http://jabber.org/protocol/chatstates'/>"
RECEIPT = "<received xmlns='urn:xmpp:receipts' id='1'/>"
REACTION = "<reactions xmlns='urn:xmpp:reactions:0' id='1'><reaction>👍</reaction></reactions>"
MUTED = "{urn:althing:voice:0}muted"
TROLL = "troll@far.test"


@pytest.fixture(scope="module", params=both_stores())
def api(request, tmp_path_factory):
    with store_config(request.param) as store, Node(tmp_path_factory.mktemp("voice"), CONFIG + store) as node:
        yield Api(node)


class Occupant:
    """A client in a room, which keeps its own latest presence and the room's messages."""

    def __init__(self, node: Node, account: Account, room: str, nick: str) -> None:
        self.account = account
        self.jid = account.jid
        self.room = room
        self.nick = nick
        self.presence = Element("presence")
        self.messages: list[Element] = []
        self.client = Client(node).open().log_in(account)
        self.join()

    def join(self) -> None:
        self.client.send(f"<presence to='{self.room}/{self.nick}'><x xmlns='{MUC}'/></presence>")
        self.features()

    def rejoin(self) -> None:
        self.client.send(f"<presence to='{self.room}/{self.nick}' type='unavailable'/>")
        self.join()

    def ask(self, kind: str, payload: str) -> Element:
        response = self.client.ask(kind, payload, self.room)
        for stanza in self.client.skipped:
            if xmpp.name(stanza) == "message":
                self.messages.append(stanza)
            elif stanza.find("{*}x/{*}status[@code='110']") is not None:
                self.presence = stanza
        return response

    def features(self) -> set[str | None]:
        """Also receives everything that the room has sent before."""
        response = self.ask("get", "<query xmlns='http://jabber.org/protocol/disco#info'/>")
        return {feature.get("var") for feature in response.iterfind("{*}query/{*}feature")}

    def role(self) -> str:
        self.features()
        return self.presence.findall("{*}x/{*}item")[0].attrib["role"]

    def set_role(self, nick: str, role: str) -> str:
        return xmpp.outcome(self.ask("set", f"<query xmlns='{MUC}#admin'><item nick='{nick}' role='{role}'/></query>"))

    def received(self, id: str) -> list[Element]:
        self.features()
        return [message for message in self.messages if message.get("id") == id]

    def send(self, content: str = "<body>hello</body>") -> Element:
        """Sends a message to all occupants, and returns its echo or its error."""
        id = secrets.token_hex(4)
        self.client.send(f"<message to='{self.room}' type='groupchat' id='{id}'>{content}</message>")
        [response] = self.received(id)
        return response

    def can_post(self) -> bool:
        return {"groupchat": True, "forbidden": False}[xmpp.outcome(self.send())]


def channel(api, size=2, **options):
    """A new room whose first member is its owner, and all its members as occupants."""
    room = f"{secrets.token_hex(4)}@{SERVICE}"
    accounts = [api.node.add_user() for _ in range(size)]
    members = [{"user": it.jid, "affiliation": "owner" if it is accounts[0] else "member"} for it in accounts]
    api.put(f"/v1/rooms/{room}", {"members": members, "options": options})
    return room, *(Occupant(api.node, account, room, f"nick{number}") for number, account in enumerate(accounts))


def post(api, sender, room):
    return api.request("POST", "/v1/messages", {"from": sender, "to": room, "body": "news"})


def marker(id):
    return f"<displayed xmlns='{MARKERS}' id='{id}'/><store xmlns='urn:xmpp:hints'/>"


def unread(api, occupant):
    [conversation] = api.items(f"/v1/users/{occupant.jid}/conversations")
    return conversation["unread"]


def mutes(api, room):
    return {mute["user"]: mute["muted_until"] for mute in api.items(f"/v1/rooms/{room}/mutes")}


def set_read_only(api, room, is_read_only):
    return api.request("PUT", f"/v1/rooms/{room}", {"options": {"read_only": is_read_only}})


# Promise 37.
def test_a_signal_in_a_large_room_reaches_only_its_sender_and_still_marks_the_post_as_read(api):
    room, ann, ben, cleo, _ = channel(api, SIGNAL_MEMBERS + 1)
    phone = Occupant(api.node, ben.account, room, ben.nick)
    # Members count even if they are absent.
    cleo.client.close()
    first, second = (post(api, ann.jid, room).json["id"] for _ in range(2))

    for signal in marker(first), COMPOSING, RECEIPT, marker("unknown"):
        echo = ben.send(signal)
        assert (echo.get("type"), echo.get("from")) == ("groupchat", f"{room}/{ben.nick}")
        assert phone.received(echo.get("id")) and not ann.received(echo.get("id"))
    assert api.get(f"/v1/rooms/{room}")["messages"] == 2
    until(lambda: unread(api, ben) == 1, "the first post is read")

    ben.send(marker(second))
    ben.send(marker(first))
    until(lambda: unread(api, ben) == 0, "both posts are read")
    assert unread(api, cleo) == 2
    for content in REACTION, f"<body>text</body>{COMPOSING}{marker(second)}":
        assert ann.received(ben.send(content).get("id"))


def test_an_owner_mutes_a_user_who_has_left_by_address(api: Api) -> None:
    room, owner, member = channel(api)

    def request(sender: Occupant, name: str, jid: str) -> str:
        return xmpp.outcome(sender.ask("set", f"<{name} xmlns='urn:althing:voice:0' jid='{jid}'/>"))

    def list_mutes(sender: Occupant) -> Element:
        return sender.ask("get", "<mutes xmlns='urn:althing:voice:0'/>")

    assert request(member, "mute", TROLL) == xmpp.outcome(list_mutes(member)) == "forbidden"
    assert request(owner, "mute", owner.jid) == "not-allowed"
    assert request(owner, "mute", "far.test") == "bad-request"

    member.client.send(f"<presence to='{room}/{member.nick}' type='unavailable'/>")
    member.features()
    assert [request(owner, "mute", member.jid) for _ in range(2)] == ["result", "result"]
    assert [mute.get("jid") for mute in list_mutes(owner).iter(MUTED)] == [member.jid]
    member.join()
    assert request(member, "unmute", member.jid) == "forbidden"
    assert not member.can_post()

    assert [request(owner, "unmute", member.jid) for _ in range(2)] == ["result", "result"]
    assert member.can_post() and not list(list_mutes(owner).iter(MUTED))


def test_a_session_outside_a_large_room_learns_of_its_users_marker(api):
    room, ann, ben, *_ = channel(api, SIGNAL_MEMBERS + 1)
    desk = Client(api.node).open().log_in(ben.account)
    desk.send("<presence/>", f"<presence to='{SERVICE}'><rai xmlns='urn:xmpp:rai:0'/></presence>")
    desk.ask("get", xmpp.PING, SERVICE)
    id = post(api, ann.jid, room).json["id"]
    desk.wait_for(f"{{*}}rai/{{*}}activity[@id='{id}']")

    ben.send(marker(id))
    desk.wait_for("{*}rai/{*}activity")
    assert unread(api, ben) == 0


def test_a_user_of_another_domain_gets_the_echo_of_a_signal(api):
    room, ann, *_ = channel(api, SIGNAL_MEMBERS + 1, members_only=False)
    gateway = Client(api.node, "component", f"gateway.{DOMAIN}").handshake(SECRET)
    sender = f"from='dan@gateway.{DOMAIN}/phone'"
    gateway.send(f"<presence {sender} to='{room}/dan'><x xmlns='{MUC}'/></presence>")
    gateway.send(f"<message {sender} to='{room}' type='groupchat' id='read'>{marker('1')}</message>")
    assert gateway.wait_for(".[@id='read']").get("type") == "groupchat" and not ann.received("read")
    gateway.close()


def test_a_small_group_keeps_its_signals_until_guests_make_it_large(api):
    room, ann, ben, _ = channel(api, SIGNAL_MEMBERS, members_only=False)
    api.put(f"/v1/rooms/{room}/members/{TROLL}", {"affiliation": "outcast"})
    id = post(api, ann.jid, room).json["id"]
    for signal in marker(id), COMPOSING:
        assert ann.received(ben.send(signal).get("id"))

    guest = Occupant(api.node, api.node.add_user(), room, "guest")
    assert not ann.received(guest.send(marker(id)).get("id"))


def test_revoked_voice_lasts_until_a_moderator_grants_it(api):
    room, ann = channel(api, 1, members_only=False)
    guest = Occupant(api.node, api.node.add_user(), room, "guest")
    twin = Occupant(api.node, guest.account, room, "twin")
    assert ann.set_role("guest", "visitor") == "result"
    assert mutes(api, room) == {guest.jid: None} and twin.role() == "visitor"

    guest.rejoin()
    api.put(f"/v1/rooms/{room}/members/{guest.jid}", {})
    assert guest.role() == "visitor" and guest.presence.find(MUTED).attrib == {}
    assert not guest.can_post() and not twin.can_post() and post(api, guest.jid, room).status != 200

    assert ann.set_role("twin", "participant") == "result"
    assert guest.can_post() and twin.can_post() and guest.presence.find(MUTED) is None
    guest.rejoin()
    assert guest.can_post() and mutes(api, room) == {}


def test_a_muted_member_reads_but_neither_posts_nor_reacts(api):
    room, ann, ben = channel(api)
    path = f"/v1/rooms/{room}/mutes/{ben.jid}"
    end = api.put(path, {"duration_s": 3600, "reason": "Spam"})["muted_until"]
    assert ben.role() == "visitor" and ben.presence.find(MUTED).get("until") == end == mutes(api, room)[ben.jid]
    assert ben.presence.findtext(".//{*}reason") == "Spam"
    assert f"muted until {end}" in ben.send(REACTION).findtext("{*}error/{*}text")

    echo = ben.send(marker(post(api, ann.jid, room).json["id"]))
    assert echo.get("type") == "groupchat" and not ann.received(echo.get("id"))
    until(lambda: unread(api, ben) == 0, "the post is read")

    assert [api.delete(path)["changed"] for _ in range(2)] == [True, False]
    assert ben.can_post()


def test_a_mute_ends_by_itself_or_with_a_promotion(api):
    room, _, ben, cleo = channel(api, 3)
    api.put(f"/v1/rooms/{room}/mutes/{cleo.jid}", {})
    api.put(f"/v1/rooms/{room}/mutes/{ben.jid}", {})
    api.put(f"/v1/rooms/{room}/mutes/{ben.jid}", {"duration_s": 1})
    until(lambda: ben.role() == "participant", "Ben is told")
    assert ben.can_post() and not cleo.can_post()

    for affiliation in "admin", "member":
        api.put(f"/v1/rooms/{room}/members/{cleo.jid}", {"affiliation": affiliation})
    assert cleo.can_post() and mutes(api, room) == {}


def test_an_impossible_mute_is_refused(api):
    room, ann, ben = channel(api)
    for user, body, error in [
        (ann.jid, {}, "conflict"),
        (f"mistyped@{DOMAIN}", {}, "not-found"),
        ("far.test", {}, "invalid"),
        (f"{ben.jid}%2Fphone", {}, "invalid"),
        (ben.jid, {"duration_s": 0}, "invalid"),
        (ben.jid, {"duration_s": 2**63}, "invalid"),
        (ben.jid, {"reason": "x" * 2000}, "invalid"),
    ]:
        assert api.request("PUT", f"/v1/rooms/{room}/mutes/{user}", body).error == error, (user, body)
    assert api.request("PUT", f"/v1/rooms/other-{room}/mutes/{ben.jid}", {}).error == "not-found"

    trolls = [f"{number}{TROLL}" for number in range(8)]
    for troll in trolls:
        api.put(f"/v1/rooms/{room}/mutes/{troll}", {})
    assert api.request("PUT", f"/v1/rooms/{room}/mutes/{ben.jid}", {}).error == "full"
    assert ann.set_role(ben.nick, "visitor") == "resource-constraint"
    assert [mute["user"] for mute in api.items(f"/v1/rooms/{room}/mutes", limit=3)] == trolls and ben.can_post()


def test_only_moderators_post_in_a_read_only_room(api):
    room, ann, ben, cleo = channel(api, 3)
    api.put(f"/v1/rooms/{room}/mutes/{cleo.jid}", {})
    assert set_read_only(api, room, True).status == 200 and api.get(f"/v1/rooms/{room}")["options"]["read_only"]
    assert {"muc_moderated", "urn:althing:voice:0#read-only"} <= ben.features()
    assert ben.role() == "visitor" and "read-only" in ben.send().findtext("{*}error/{*}text")
    assert ann.set_role(ben.nick, "participant") == "not-allowed"
    assert [post(api, sender, room).status == 200 for sender in (ann.jid, room, ben.jid)] == [True, True, False]
    ben.rejoin()
    assert ann.can_post() and not ben.can_post()

    set_read_only(api, room, False)
    assert ben.role() == "participant" and "muc_unmoderated" in ben.features()
    assert ben.can_post() and not cleo.can_post()


def test_a_subscriber_is_muted_and_unmuted_without_joining(api):
    room = create_room(api)
    app = App(api.node, api.node.add_user())
    api.put(f"/v1/rooms/{room}/mutes/{app.jid}", {})
    app.subscribe(room, "App")
    assert app.refusal(room, "muted") == "forbidden"

    api.delete(f"/v1/rooms/{room}/mutes/{app.jid}")
    app.post(room, "unmuted")
    app.event("unmuted")


def test_the_command_line_and_the_console_mute_and_unmute(api):
    room, _, ben = channel(api)
    node = api.node
    assert "muted until" in node.run("room", "mute", room, ben.jid, "--for", "2h")
    assert node.rows("room", "mutes", room) == api.items(f"/v1/rooms/{room}/mutes") and not ben.can_post()
    assert "no longer muted" in node.run("room", "unmute", room, ben.jid)
    assert "was not muted" in node.run("room", "unmute", room, ben.jid)

    console = Console(node)
    page = lambda: console.get("/console/room", room=room)
    assert console.submit(page().form(task="mute", user=ben.jid), duration_s="").status == 303
    assert mutes(api, room) == {ben.jid: None}
    unmute = page().form(task="unmute", user=ben.jid)
    assert [console.submit(unmute).status for _ in range(2)] == [303, 409] and ben.can_post()
    assert console.submit(page().form(task="options"), read_only="on").status == 303
    assert not ben.can_post()


def test_a_mute_outlasts_its_account_but_neither_an_erasure_nor_its_room(api):
    room, ann, ben = channel(api)
    for user in ben.jid, TROLL:
        api.put(f"/v1/rooms/{room}/mutes/{user}", {})
    api.node.run("user", "delete", ben.jid)
    assert mutes(api, room).keys() == {ben.jid, TROLL}
    api.node.run("user", "erase", ben.jid)
    assert mutes(api, room).keys() == {TROLL}

    api.delete(f"/v1/rooms/{room}")
    until(lambda: api.node.execute("room", "create", room, "--owner", ann.jid, code=None).returncode == 0, "a new room")
    assert mutes(api, room) == {}


@pytest.mark.gate
def test_mutes_and_read_only_survive_a_restart_an_import_and_a_restore(tmp_path):
    with Node(tmp_path / "old", API) as old, Node(tmp_path / "new", API) as new:
        api, target = Api(old), Api(new)
        room, _, ben = channel(api, read_only=True)
        api.put(f"/v1/rooms/{room}/mutes/{ben.jid}", {"duration_s": 3600})
        state = lambda api: (mutes(api, room), api.get(f"/v1/rooms/{room}")["options"]["read_only"])

        def move():
            old.run("export", "--rooms", file := tmp_path / f"{secrets.token_hex(4)}.xml")
            new.run("import", file)

        move()
        assert state(target) == state(api)
        # A repeated import adds mutes, and shortens none.
        api.put(f"/v1/rooms/{room}/mutes/{TROLL}", {})
        new.add_user(ben.account)
        target.put(f"/v1/rooms/{room}/mutes/{ben.jid}", {})
        move()
        assert mutes(target, room) == {ben.jid: None, TROLL: None}

        expected = state(api)
        old.run("backup", tmp_path / "backup")
        api.delete(f"/v1/rooms/{room}")
        until(lambda: old.execute("restore", "--room", room, tmp_path / "backup", code=None).returncode == 0)
        old.end()
        old.start()
        assert state(api) == expected
        set_read_only(api, room, False)
        assert not Occupant(old, ben.account, room, "ben").can_post()


@needs_release
def test_mutes_and_read_only_wait_for_the_end_of_an_upgrade(tmp_path):
    if ReleasedNode.version() >= (0, 10):
        pytest.skip("the last release has mutes")
    with Cluster(tmp_path, API, kind=ReleasedNode) as cluster:
        first, *others = cluster.nodes
        first.change_release(is_upgraded=True)
        cluster.start()
        api = Api(first, create_key(first))
        room, ann, ben = channel(api)
        assert "all nodes" in api.request("PUT", f"/v1/rooms/{room}/mutes/{ben.jid}", {}).json["detail"]
        assert "all nodes" in set_read_only(api, room, True).json["detail"]
        assert ann.set_role(ben.nick, "visitor") == "result" and mutes(api, room) == {}
        assert room in first.run("export", "--rooms", "-")

        for node in others:
            node.change_release(is_upgraded=True)
            cluster.start()
        first.until_switched()
        until(lambda: set_read_only(api, room, True).status == 200, "the room becomes read-only")
        api.put(f"/v1/rooms/{room}/mutes/{ben.jid}", {})
        assert mutes(api, room) == {ben.jid: None}
