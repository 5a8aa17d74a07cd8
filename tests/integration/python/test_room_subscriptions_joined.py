"""Subscribers of a room (MucSub) whose apps also join it, and then lose their connection."""

import pytest

from harness import xmpp
from harness.api import API, Api
from harness.client import Client
from harness.large_room import SERVICE
from harness.mucsub import BODY, INNER, MESSAGES, App, bodies, command, create_room
from harness.node import SECRET, Cluster
from harness.released import ReleasedNode, needs_release
from harness.wait import until

CONFIG = API + "push.body = true\nrooms.messages_per_minute = 0\n"
ROOM_ID = "{urn:xmpp:sid:0}stanza-id"


@pytest.fixture(scope="module", params=["one node", "three nodes"])
def nodes(request, tmp_path_factory):
    size = 1 if request.param == "one node" else 3
    with Cluster(tmp_path_factory.mktemp("joined"), CONFIG, size) as cluster:
        yield cluster.nodes


class CountingClient(Client):
    """Counts the stanzas that it has read (XEP-0198)."""

    handled = 0

    def receive(self):
        element = super().receive()
        self.handled += xmpp.name(element) in ("message", "presence", "iq")
        return element


class Phone(App):
    """An app with a resumable stream, which acknowledges only when it is told to."""

    def __init__(self, node, account, room):
        self.account, self.jid, self.messages = account, account.jid, []
        self.client = CountingClient(node).open().log_in(account, resource="phone")
        self.client.send(xmpp.ENABLE)
        self.stream_id = self.client.next("enabled").get("id")
        self.client.handled = 0
        self.client.send("<presence/>")
        assert self.join(room, "Ben") == ""

    def acknowledge(self):
        self.client.send(f"<a xmlns='{xmpp.SM}' h='{self.client.handled}'/>")
        self.sync()

    def resume(self, node):
        handled = self.client.handled
        self.client = CountingClient(node).open().authenticate(self.account)
        self.client.send(xmpp.resume(self.stream_id, handled))
        self.client.next("resumed")
        self.client.handled = handled

    def groupchat(self, body):
        return self.until(f".[{BODY}='{body}']")


class Group:
    """Ann and Ben are subscribed, and his phone has joined."""

    def __init__(self, nodes, phone_node=-1, **options):
        self.api = Api(nodes[0])
        self.room = create_room(self.api, **options)
        self.ann, self.ben = App(nodes[0], nodes[0].add_user("ann")), nodes[0].add_user("ben")
        for user, nick in ((self.ann, "Ann"), (self.ben, "Ben")):
            command(self.api, "subscribe_room", user=user.jid, nick=nick, room=self.room, nodes=MESSAGES)
        self.phone = Phone(nodes[phone_node], self.ben, self.room)

    def say(self, body):
        self.ann.post(self.room, body)
        return self.ann.event(body)

    def disconnect_phone(self):
        self.phone.client.drop()
        sessions = lambda: self.api.items("/v1/sessions")
        until(lambda: any(it.get("detached") for it in sessions() if it["user"] == self.ben.jid))


def test_a_restarted_app_gets_the_messages_that_its_dead_session_got(nodes):
    group = Group(nodes)
    group.disconnect_phone()
    group.say("while closed")
    app = App(nodes[0], group.ben)
    app.event("while closed")
    group.say("after the new login")
    app.event("after the new login")
    assert bodies(app.messages) == bodies(app.archive()) == ["while closed", "after the new login"]


@pytest.mark.parametrize("ending", ["lost", "closed", "replaced"])
def test_messages_that_were_not_acknowledged_become_events(nodes, ending):
    group = Group(nodes)
    for body in ("first", "second"):
        group.say(body)
    group.phone.groupchat("second")

    if ending == "lost":
        group.phone.client.drop()
    elif ending == "closed":
        group.phone.client.close()
    else:
        successor = Client(nodes[0]).open().log_in(group.ben, resource="phone")
        successor.sync()

    app = App(nodes[0], group.ben)
    app.event("second")
    assert bodies(app.messages) == bodies(app.archive()) == ["first", "second"]


def test_no_message_is_lost_or_reordered_while_the_connection_breaks(nodes):
    group = Group(nodes)
    sent = [f"message {number}" for number in range(60)]
    for number, body in enumerate(sent):
        group.ann.post(group.room, body)
        if number == 30:
            group.phone.groupchat(sent[10])
            group.phone.client.drop()
    app = App(nodes[0], group.ben)
    for body in sent:
        app.event(body)
    assert bodies(app.messages) == sent


def test_a_client_that_resumes_gets_both_forms_and_then_counts_as_joined_again(nodes):
    group = Group(nodes)
    phone = group.phone
    group.disconnect_phone()
    group.say("while away")

    phone.resume(nodes[0])
    message, event = phone.groupchat("while away"), phone.event("while away")
    assert message.find(ROOM_ID).get("id") == event.find(f"{INNER}/{ROOM_ID}").get("id")

    # The response shows that the room knows where the session is now.
    phone.subscriptions(group.room)
    group.say("after the return")
    phone.groupchat("after the return")
    phone.acknowledge()
    phone.leave(group.room, "Ben")
    group.say("after leaving")
    phone.event("after leaving")
    assert bodies(phone.messages) == ["while away", "after leaving"]


def test_one_connected_client_in_the_room_is_enough(nodes):
    group = Group(nodes)
    desk = App(nodes[0], group.ben)
    assert desk.join(group.room, "Ben") == ""
    group.disconnect_phone()
    group.say("while joined")
    desk.until(f".[{BODY}='while joined']")
    desk.leave(group.room, "Ben")
    group.say("after leaving")
    desk.event("after leaving")
    assert bodies(desk.archive()) == ["after leaving"]


@pytest.mark.gate
def test_an_acknowledged_message_causes_no_event_but_one_on_a_dead_connection_does(nodes):
    group = Group(nodes)
    app = App(nodes[0], group.ben)
    group.say("acknowledged")
    group.phone.groupchat("acknowledged")
    group.phone.acknowledge()
    group.say("never read")
    app.event("never read")
    assert bodies(app.archive()) == ["never read"]


def test_a_retracted_message_does_not_become_an_event(nodes):
    group = Group(nodes)
    id = group.say("regretted").get("id")
    group.ann.post(group.room, "retraction", f"<retract xmlns='urn:xmpp:message-retract:1' id='{id}'/>")
    group.say("last")
    group.phone.client.drop()
    app = App(nodes[0], group.ben)
    app.event("last")
    assert "regretted" not in bodies(app.messages) + bodies(app.archive())


def test_a_message_of_an_erased_user_does_not_become_an_event(nodes):
    group = Group(nodes)
    author = App(nodes[0], nodes[0].add_user("cyd"))
    assert author.join(group.room, "Cyd") == ""
    author.post(group.room, "erased")
    group.phone.groupchat("erased")

    nodes[0].run("user", "erase", author.jid)
    group.say("last")
    group.phone.client.drop()
    app = App(nodes[0], group.ben)
    app.event("last")
    assert "erased" not in bodies(app.messages) + bodies(app.archive())


@pytest.mark.parametrize("members_only", ["true", "false"])
def test_a_sleeping_phone_is_alerted_once_of_each_message(nodes, members_only):
    service = Client(nodes[0], "component", SERVICE).handshake(SECRET)
    group = Group(nodes, members_only=members_only)
    enable = f"<enable xmlns='urn:xmpp:push:0' jid='{SERVICE}' node='{group.ben.user}'/>"
    assert xmpp.outcome(group.phone.ask("set", enable)) == "result"
    group.phone.acknowledge()
    group.disconnect_phone()

    # A surplus alert would precede the next expected one. Notifications without a text only wake the app.
    for body in ("one", "two", "three"):
        group.say(body)
        text = None
        while text is None:
            push = service.wait_for(".//{*}publish")
            service.send(f"<iq type='result' id='{push.get('id')}' from='{SERVICE}' to='{push.get('from')}'/>")
            if push.find(".//{*}publish").get("node") == group.ben.user:
                text = push.findtext(".//{*}field[@var='last-message-body']/{*}value")
        assert text == body
    service.close()


def group_across_nodes(cluster, host, phone_node):
    """A group whose room runs on `host`."""
    while True:
        group = Group(cluster.nodes, phone_node)
        (name,) = (row["node"] for row in host.rows("room", "list") if row["room"] == group.room)
        if name == host.settings["node"]["name"]:
            return group


@pytest.mark.slow
def test_messages_become_events_when_the_node_of_the_session_is_killed(tmp_path):
    with Cluster(tmp_path, CONFIG) as cluster:
        group = group_across_nodes(cluster, cluster.nodes[1], phone_node=2)
        group.say("before")
        cluster.nodes[2].end()
        group.say("after")
        app = App(cluster.nodes[0], group.ben)
        app.event("after")
        app.event("before")
        assert sorted(bodies(app.archive())) == ["after", "before"]


@pytest.mark.slow
@needs_release
def test_an_upgraded_room_serves_the_sessions_of_the_last_release(tmp_path):
    with Cluster(tmp_path, CONFIG, kind=ReleasedNode) as cluster:
        cluster.nodes[0].change_release(is_upgraded=True)
        cluster.start()
        group = group_across_nodes(cluster, cluster.nodes[0], phone_node=1)
        group.say("unacknowledged")
        group.disconnect_phone()
        group.say("while closed")
        app = App(cluster.nodes[2], group.ben)
        app.event("while closed")
        assert bodies(app.messages) == ["unacknowledged", "while closed"]
