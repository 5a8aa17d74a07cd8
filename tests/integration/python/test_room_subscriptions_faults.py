"""Room subscriptions (MucSub) through a killed node and a rolling upgrade."""

import pytest

from harness.api import API, Api
from harness.mucsub import BODY, INNER, MESSAGES, NODES, App, bodies, command, create_room, parts, subscribers
from harness.node import Cluster
from harness.postgres import both_stores, store_config
from harness.released import ReleasedNode, needs_release

pytestmark = pytest.mark.slow

ABSENT = 20
BURST = 60


@pytest.fixture(params=both_stores())
def cluster(request, tmp_path):
    with store_config(request.param) as store:
        with Cluster(tmp_path, API + store + "upload.enabled = false\nrooms.messages_per_minute = 0") as started:
            yield started


def host_of(cluster, room):
    (name,) = (row["node"] for row in cluster.nodes[0].rows("room", "list") if row["room"] == room)
    return next(node for node in cluster.nodes if node.settings["node"]["name"] == name)


def room_archive(app, room):
    """The bodies in the room's archive, oldest first."""
    results = []
    while True:
        after = f"<after>{results[-1].get('id')}</after>" if results else ""
        page = f"<set xmlns='http://jabber.org/protocol/rsm'><max>100</max>{after}</set>"
        response = app.ask("set", f"<query xmlns='urn:xmpp:mam:2'>{page}</query>", room)
        results += [it for stanza in app.client.skipped for it in stanza.iterfind("{urn:xmpp:mam:2}result")]
        if response[0].get("complete") == "true":
            return [it.findtext(f".//{BODY}") for it in results]


@pytest.mark.parametrize("victim", ["the room's node", "another node"])
def test_each_message_arrives_once_and_in_order_through_a_killed_node(cluster, victim):
    api = Api(cluster.nodes[0])
    room = create_room(api)
    accounts = [api.node.add_user() for _ in range(2 + ABSENT)]
    users = [{"jid": account.jid, "nick": account.user} for account in accounts]
    command(api, "subscribe_room_many", users=users, room=room, nodes=MESSAGES)
    host = host_of(cluster, room)
    killed = host if victim == "the room's node" else next(node for node in cluster.nodes if node is not host)
    survivors = [node for node in cluster.nodes if node is not killed]
    author, reader = (App(node, account) for node, account in zip(survivors, accounts))

    sent = [f"message {number}" for number in range(3 * BURST)]
    for body in sent[:BURST]:
        author.post(room, body)
    reader.event(sent[BURST // 10])
    for body in sent[BURST : 2 * BURST]:
        author.post(room, body)
    killed.end()
    for body in sent[2 * BURST :]:
        author.post(room, body)

    for app in (author, reader):
        app.event(sent[-1])
        assert bodies(app.messages) == sent
    assert room_archive(author, room) == sent
    cluster.start()
    author.post(room, "after the return")
    sent.append("after the return")
    for number, account in enumerate(accounts[1:]):
        app = App(cluster.nodes[number % 3], account) if number else reader
        app.event(sent[-1])
        assert bodies(app.messages) == sent, account.jid
        assert bodies(app.archive()) == sent, account.jid


def test_subscriptions_and_private_messages_work_after_all_nodes_were_killed(cluster):
    api = Api(cluster.nodes[0])
    room = create_room(api, members_only="true")
    ann, ben, cleo = (api.node.add_user(name) for name in ("ann", "ben", "cleo"))
    for account, nick in ((ann, "Ann"), (ben, "Ben"), (cleo, "Cleo")):
        command(api, "subscribe_room", user=account.jid, nick=nick, room=room, nodes=MESSAGES)
    command(api, "set_room_affiliation", **parts(room), jid=cleo.jid, affiliation="outcast")
    cluster.end()
    cluster.start()
    author, reader = App(cluster.nodes[1], ann), App(cluster.nodes[2], ben)
    assert reader.subscriptions() == [(room, "Ben", {MESSAGES})]
    assert subscribers(api, room) == {ann.jid, ben.jid}
    author.post(room, "hello")
    assert reader.event("hello").find(INNER).get("from") == f"{room}/Ann"
    author.client.chat(f"{room}/Ben", "private")
    assert reader.until(f".[{BODY}='private']").get("from") == f"{room}/Ann"


@needs_release
def test_events_arrive_during_a_rolling_upgrade(tmp_path):
    with Cluster(tmp_path, API, kind=ReleasedNode) as cluster:
        *upgraded, old = cluster.nodes
        ann, ben = old.add_user("ann"), old.add_user("ben")
        for node in upgraded:
            node.change_release(is_upgraded=True)
            cluster.start()

        # Ann is online on the old node, and Ben is offline. Only the rooms of upgraded nodes report their destruction.
        api, app = Api(upgraded[0]), App(old, ann)
        rooms = [create_room(api) for _ in range(12)]
        users = [{"jid": account.jid, "nick": account.user} for account in (ann, ben)]
        for room in rooms:
            command(api, "subscribe_room_many", users=users, room=room, nodes=[MESSAGES, f"{NODES}config"])
            app.post(room, room)
            app.event(room)
        destroyed = next(room for room in rooms if host_of(cluster, room) is not old)
        command(api, "destroy_room", **parts(destroyed))

        for reader in (app, App(old, ben)):
            assert reader.until(".//{*}destroy").get("from") == destroyed
            assert bodies(reader.messages) == rooms
