"""Rooms with bots, bridges and crowds: senders are paced and lose nothing, and a large room never looks empty."""

import secrets
import signal
import time

import pytest

from harness import xmpp
from harness.client import Client, session
from harness.endpoint import DOMAIN
from harness.node import SECRET, Cluster, Node
from harness.wait import until

pytestmark = pytest.mark.gate

MUC, GATEWAY = "http://jabber.org/protocol/muc", f"gateway.{DOMAIN}"
BURST = 20


def rate(per_second):
    return f"rooms = {{ messages_per_minute = {60 * per_second}, message_burst = {BURST} }}\n"


def log_in(node, account=None):
    return Client(node).open().log_in(account or node.add_user())


def attach(node):
    return Client(node, "component", GATEWAY).handshake(SECRET)


def entry(room, nick):
    return f"<presence to='{room}/{nick}'><x xmlns='{MUC}'><history maxstanzas='0'/></x></presence>"


def leave(room, nick):
    return f"<presence to='{room}/{nick}' type='unavailable'/>"


def line(room, text):
    return f"<message to='{room}' type='groupchat'><body>{text}</body></message>"


def puppet(nick, stanza):
    """The stanza, from a user of the bridge."""
    return stanza.replace(" ", f" from='{nick}@{GATEWAY}/r' ", 1)


def numbers(count):
    return [str(number) for number in range(count)]


def create_room(owner):
    room = f"{secrets.token_hex(4)}@conference.{DOMAIN}"
    owner.send(entry(room, "owner"))
    field = "<field var='muc#roomconfig_persistentroom'><value>1</value></field>"
    form = f"<query xmlns='{MUC}#owner'><x xmlns='jabber:x:data' type='submit'>{field}</x></query>"
    assert xmpp.outcome(owner.ask("set", form, room)) == "result"
    return room


def read_texts(client, count):
    texts = []
    while len(texts) < count:
        stanza = client.message()
        assert stanza.get("type") != "error", stanza.findtext(".//{*}text")
        texts += [body.text for body in stanza.iterfind("{*}body")]
    return texts


def track_occupants(client, seen, path):
    """Updates the nicknames in `seen`, up to the next stanza that contains `path`."""
    while (stanza := client.receive()).find(path) is None:
        if xmpp.name(stanza) == "presence":
            (seen.discard if stanza.get("type") else seen.add)(stanza.get("from").partition("/")[2])
    return seen


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("rooms"), rate(20)) as cluster:
        yield cluster.nodes


@pytest.mark.slow
def test_a_bot_loses_no_line_and_stays_connected_although_its_acknowledgements_wait(tmp_path):
    with Node(tmp_path, rate(5) + "limits.ack_timeout_s = 5") as node:
        bot = session(node, node.add_user(), xmpp.bind2(xmpp.ENABLE))
        room, start = create_room(bot), time.monotonic()
        bot.send(*(line(room, text) for text in numbers(80)))
        assert read_texts(bot, 80) == numbers(80)
        assert time.monotonic() - start >= (79 - BURST) / 5


def test_a_paced_stream_is_resumed_without_its_waiting_line_and_freed_by_a_reload(tmp_path):
    with Node(tmp_path, f"rooms = {{ messages_per_minute = 1, message_burst = {BURST} }}") as node:
        owner, account = log_in(node), node.add_user()
        room = create_room(owner)
        first = Client(node).open(xmpp.plain(account, xmpp.bind2(xmpp.ENABLE)))
        stream_id = first.success().find(f".//{{{xmpp.SM}}}enabled").get("id")
        first.send(entry(room, "bot"), *(line(room, text) for text in [*numbers(BURST - 1), "waits"]))
        assert read_texts(owner, BURST - 1) == numbers(BURST - 1)
        second = Client(node).open(xmpp.plain(account, xmpp.resume(stream_id)))
        assert second.success().find(f"{{{xmpp.SM}}}resumed").get("h") == str(BURST)
        second.send(line(room, "waits"), line(room, "last"))
        node.configure(rate(5))
        node.run("reload")
        assert read_texts(owner, 2) == ["waits", "last"]


def test_a_paced_bot_can_check_its_connection_and_respond_to_requests(tmp_path):
    with Node(tmp_path, f"rooms = {{ messages_per_minute = 1, message_burst = {BURST} }}") as node:
        owner, bot = log_in(node), session(node, node.add_user(), xmpp.bind2(xmpp.ENABLE))
        room = create_room(owner)
        bot.send(entry(room, "bot"), *(line(room, text) for text in numbers(2 * BURST)))
        read_texts(bot, BURST - 1)
        bot.send(f"<r xmlns='{xmpp.SM}'/>", f"<iq type='result' id='pong' to='{owner.jid}'/>")
        assert int(bot.next("a").get("h")) <= BURST
        assert owner.next("iq", skip=("presence", "message")).get("id") == "pong"


def test_a_script_that_exits_while_it_is_paced_loses_no_line(tmp_path):
    with Node(tmp_path, f"rooms = {{ messages_per_minute = 1, message_burst = {BURST} }}") as node:
        owner, script = log_in(node), log_in(node)
        room, texts = create_room(owner), [text.ljust(1_000, "x") for text in numbers(60)]
        # The response overtakes the lines, and so shows that the server has read them.
        response = f"<iq type='result' id='last' to='{owner.jid}'/>"
        script.send(entry(room, "bot"), *(line(room, text) for text in texts))
        first = read_texts(owner, BURST - 1)
        script.send(response, xmpp.STREAM_END)
        owner.next("iq")
        script.drop()
        node.configure(rate(20))
        node.run("reload")
        assert first + read_texts(owner, 60 - len(first)) == texts


def test_the_sessions_of_a_bot_on_three_nodes_lose_no_line(nodes):
    owner, account = log_in(nodes[0]), nodes[0].add_user()
    room, bots = create_room(owner), [log_in(node, account) for node in nodes]
    for bot in bots:
        bot.send(entry(room, "bot"), *(line(room, text) for text in numbers(50)))
    assert sorted(read_texts(owner, 150)) == sorted(3 * numbers(50))


def test_messages_with_many_invitations_are_paced(nodes):
    owner, bridge = log_in(nodes[0]), attach(nodes[1])
    room = create_room(owner)
    invitees = [f"u{number}@{GATEWAY}" for number in range(60)]
    for start in range(0, 60, 15):
        invitations = "".join(f"<invite to='{to}'/>" for to in invitees[start : start + 15])
        owner.send(f"<message to='{room}'><x xmlns='{MUC}#user'>{invitations}</x></message>")
    owner.sync()
    assert [bridge.wait_for(".//{*}invite").get("to") for _ in invitees] == invitees
    bridge.close()


def test_a_burst_of_a_bridge_arrives_in_order_and_before_its_sender_leaves(nodes):
    owner, bridge = log_in(nodes[0]), attach(nodes[1])
    room, start = create_room(owner), time.monotonic()
    stanzas = [entry(room, "bot"), *(line(room, text) for text in numbers(70)), leave(room, "bot")]
    bridge.send(*(puppet("bot", stanza) for stanza in stanzas))
    assert read_texts(bridge, 70) == read_texts(owner, 70) == numbers(70)
    assert owner.receive().get("type") == "unavailable"
    assert time.monotonic() - start >= (70 - BURST) / 20
    bridge.close()


# Promise 7.
def test_a_flooding_puppet_fills_a_bounded_buffer_and_delays_no_other(own_node):
    owner, bridge = log_in(own_node), attach(own_node)
    room = create_room(owner)
    flood = [entry(room, "bot"), *[line(room, "short")] * 1500, *[line(room, "x" * 60_000)] * 70]
    bridge.send(*(puppet("bot", stanza) for stanza in flood))
    assert xmpp.name(bridge.wait_for("{*}error").find("{*}error")[0]) == "resource-constraint"
    assert bridge.ask("get", xmpp.PING, DOMAIN).get("type") == "result"
    bridge.send(puppet("human", entry(room, "human")), puppet("human", line(room, "hello")))
    assert any(read_texts(owner, 1) == ["hello"] for _ in range(400))


def test_a_restart_loses_no_buffered_line(own_node):
    account, bridge = own_node.add_user(), attach(own_node)
    room = create_room(log_in(own_node, account))
    bridge.send(puppet("bot", entry(room, "bot")), *(puppet("bot", line(room, text)) for text in numbers(300)))
    bridge.ask("get", xmpp.PING, DOMAIN)
    own_node.end(signal.SIGTERM)
    own_node.start()
    owner = log_in(own_node, account)
    owner.send(f"<presence to='{room}/owner'><x xmlns='{MUC}'/></presence>")
    assert read_texts(owner, 20) == numbers(300)[-20:]


def test_each_puppet_of_a_bridge_gets_all_stanzas_although_they_exceed_its_queue(tmp_path):
    with Node(tmp_path, "runtime.workers = 1\ncomponents.inbox_stanzas = 64") as node:
        room, bridge, nicks = create_room(owner := log_in(node)), attach(node), numbers(40)
        bridge.send(*(puppet(nick, entry(room, nick)) for nick in nicks))
        # Each gets the presence of all, also that of the owner, and the subject.
        for _ in range(40 * 42):
            assert bridge.receive().get("type") != "error"
        owner.send(*(line(room, text) for text in numbers(10)))
        assert read_texts(bridge, 400) == [text for text in numbers(10) for _ in nicks]


@pytest.mark.slow
def test_a_large_room_refills_its_places_and_shows_speakers_also_after_it_has_moved(tmp_path):
    with Cluster(tmp_path, "rooms.broadcast_occupants = 3") as cluster:
        account = cluster.nodes[0].add_user()
        room = create_room(creator := log_in(cluster.nodes[0], account))
        host = until(lambda: next((node for node in cluster.nodes if node.metric("althing_rooms")), None))
        creator.close()
        other = next(node for node in cluster.nodes if node is not host)
        owner, bridge = log_in(other, account), attach(other)
        owner.send(entry(room, "owner"))
        seen = track_occupants(owner, set(), "{*}subject")

        def seen_when_speaking(nick):
            bridge.send(puppet(nick, line(room, "hello")))
            return "".join(sorted(track_occupants(owner, seen, "{*}body") - {"owner"}))

        bridge.send(*(puppet(nick, entry(room, nick)) for nick in "abcdefghij"))
        assert seen_when_speaking("b") == "ab"
        bridge.send(puppet("a", leave(room, "a")))
        assert seen_when_speaking("b") == "bc"
        assert [seen_when_speaking(nick) for nick in "ji"] == ["bcj", "bcij"]
        host.end(signal.SIGTERM)
        assert seen_when_speaking("h") == "bchij"
        # Twice the number of places is the most, so the occupant that has been silent longest is hidden.
        assert seen_when_speaking("g") == "bghij"
        bridge.send(*(puppet(nick, leave(room, nick)) for nick in "ghij"))
        assert seen_when_speaking("b") == "bc"


@pytest.mark.slow
def test_a_logout_during_the_periodic_check_is_not_reported_as_a_failure(tmp_path):
    # Each room checks its sessions once per second, so some checks fall between the end of a route and its presence.
    with Cluster(tmp_path, "rooms.remote_ping_s = 1") as cluster:
        owner, guest = log_in(cluster.nodes[0]), cluster.nodes[0].add_user()
        rooms = [create_room(owner) for _ in range(15)]
        for _ in range(6):
            client = log_in(cluster.nodes[1], guest)
            client.send(*(entry(room, "guest") for room in rooms))
            for _ in rooms:
                client.wait_for("{*}subject")
            client.close()
            for _ in rooms:
                assert owner.wait_for(".//{*}item[@role='none']").find(".//{*}status[@code='333']") is None
