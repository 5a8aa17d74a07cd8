"""A chat that is resent on a new stream arrives once, and one that a session repeats arrives each time (XEP-0359)."""

import signal

import pytest

from harness.client import Client, session
from harness.endpoint import DOMAIN
from harness.node import SECRET, Cluster, Node
from harness.postgres import store_config
from harness.xmpp import ENABLE, PING, bind2, outcome, resume

pytestmark = pytest.mark.gate

SERVICE = f"gateway.{DOMAIN}"
REMEMBERED_MESSAGES = 1024


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with store_config() as store, Node(tmp_path_factory.mktemp("duplicates"), store) as started:
        yield started


def report(client, to, *states):
    """Sends the same stanza for the same state, and waits until all are stored."""
    for state in states:
        origin = f"<origin-id xmlns='urn:xmpp:sid:0' id='{state}'/>"
        client.send(f"<message to='{to.jid}' type='chat' id='{state}'><body>{state}</body>{origin}</message>")
    client.ask("get", PING)


def online(node, user):
    client = session(node, user, bind2(), then=("<presence/>",))
    client.next("presence")
    return client


def bodies_before(client, last):
    return list(iter(client.body, last))


@pytest.mark.quick
@pytest.mark.parametrize("features", [(), (ENABLE,)], ids=["plain", "managed"])
def test_a_repetition_within_a_session_is_a_new_message(node, features):
    door, ben = node.add_user(), node.add_user()
    reader = online(node, ben)
    report(session(node, door, bind2(*features)), ben, "open", "closed", "open", "open")
    # Only the first one can be a resend.
    report(session(node, door, bind2(*features)), ben, "closed", "closed", "end")
    assert bodies_before(reader, "end") == ["open", "closed", "open", "open", "closed"]


def test_a_room_gets_the_repetitions_of_a_later_session(node):
    door, room = node.add_user(), f"doors@conference.{DOMAIN}"
    node.run("room", "create", room, "--owner", door.jid)
    for states, expected in [(["open"], ["open"]), (["open", "closed", "open"], ["closed", "open"])]:
        client = session(node, door, bind2())
        client.send(f"<presence to='{room}/door'><x xmlns='http://jabber.org/protocol/muc'/></presence>")
        client.wait_for("{jabber:client}subject")
        for state in states:
            origin = f"<origin-id xmlns='urn:xmpp:sid:0' id='{state}'/>"
            client.send(f"<message to='{room}' type='groupchat'><body>{state}</body>{origin}</message>")
        client.send(f"<message to='{room}' type='groupchat'><body>end</body></message>")
        assert bodies_before(client, "end") == expected
        client.close()


def test_the_next_owner_of_a_name_gets_what_the_previous_one_got(node):
    door, ben = node.add_user(), node.add_user()
    report(session(node, door, bind2()), ben, "open")
    node.run("user", "delete", ben.jid)
    reader = online(node, node.add_user(ben))
    report(session(node, door, bind2()), ben, "open", "end")
    assert bodies_before(reader, "end") == ["open"]


def test_a_rare_alarm_is_repeated_after_many_other_messages(node):
    sensor, ben = node.add_user(), node.add_user()
    client, reader = session(node, sensor, bind2()), online(node, ben)
    readings = [str(number) for number in range(REMEMBERED_MESSAGES + 1)]
    report(client, ben, "alarm", *readings, "alarm", "last")
    report(session(node, sensor, bind2()), ben, "last", "end")
    assert bodies_before(reader, "end") == ["alarm", *readings, "alarm", "last"]


def test_a_session_that_has_moved_still_knows_its_messages(tmp_path):
    with store_config() as store, Cluster(tmp_path, store) as cluster:
        first, second, _ = cluster.nodes
        door, ben = first.add_user(), first.add_user()
        client = session(first, door, bind2(ENABLE))
        report(client, ben, "open", "closed")
        first.end(signal.SIGTERM)
        stream = client.sasl_result.find(".//{*}enabled").get("id")
        report(session(second, door, resume(stream, 1)), ben, "open", "end")
        reader = session(second, ben, bind2(), then=("<presence/>",))
        assert bodies_before(reader, "end") == ["open", "closed", "open"]


@pytest.mark.parametrize("fate", ["delivered", "retracted"])
def test_a_duplicate_that_is_no_longer_pending_is_not_announced(node, fate):
    ann, ben = node.add_user(), node.add_user()
    sender = session(node, ann, bind2())
    report(sender, ben, "secret")
    if fate == "retracted":
        retraction = "<retract xmlns='urn:xmpp:message-retract:1' id='secret'/>"
        sender.send(f"<message to='{ben.jid}' type='chat' id='r'>{retraction}</message>")
    report(sender, ben, "end")
    phone = session(node, ben, bind2(), then=("<presence/>",))
    bodies_before(phone, "end")
    cat = node.add_user()
    for user, client in ((ben, phone), (cat, session(node, cat, bind2()))):
        enable = f"<enable xmlns='urn:xmpp:push:0' jid='{SERVICE}' node='{user.user}'/>"
        assert outcome(client.ask("set", enable)) == "result"
        client.close()
    node.until_written()

    service = Client(node, "component", SERVICE).handshake(SECRET)
    again = session(node, ann, bind2())
    report(again, ben, "secret")
    report(again, cat, "marker")
    push = service.next("iq")
    service.send(f"<iq type='result' id='{push.get('id')}' from='{SERVICE}' to='{push.get('from')}'/>")
    service.close()
    assert push.find(".//{*}publish").get("node") == cat.user
