"""Replicas leave rooms and sessions to spares and take them back. No message is lost or doubled meanwhile."""

import contextlib
import itertools
import signal
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness.client import Client, session
from harness.endpoint import DOMAIN
from harness.node import Cluster
from harness.wait import eventually
from harness.xmpp import ENABLE, bind2, outcome, resume

pytestmark = pytest.mark.slow

MUC = "http://jabber.org/protocol/muc"
# With equal shares, all of them are on the three spares once in a million runs.
ROOMS = [f"room{number}@conference.{DOMAIN}" for number in range(20)]
# Six nodes on a busy machine must not lose each other.
TIMEOUTS = {"heartbeat_ms": 1000, "election_ms": 4000, "suspend_ms": 14000, "close_ms": 30000, "down_ms": 40000}
TALK_INTERVAL_S = 0.3
NUMBERS = itertools.count()


def new_cluster(directory, **options):
    """Three replicas and three spares."""
    cluster = Cluster(directory, "rooms = { messages_per_minute = 0, created_per_user = 100 }", size=6, **options)
    for node in cluster.nodes:
        node.settings["cluster"] |= TIMEOUTS
        node.configure()
    return cluster


def join_rooms(node, creates=False):
    account = node.add_user()
    client = session(node, account, bind2())
    instant = f"<query xmlns='{MUC}#owner'><x xmlns='jabber:x:data' type='submit'/></query>"
    for room in ROOMS:
        client.send(f"<presence to='{room}/{account.user}'><x xmlns='{MUC}'><history maxstanzas='0'/></x></presence>")
        client.wait_for("{*}subject")
        if creates:
            assert outcome(client.ask("set", instant, room)) == "result"
    return client


def talk(occupants):
    """Each occupant writes to all rooms. All get each message once, and no other message."""
    for speaker in occupants:
        text = f"text {next(NUMBERS)}"
        speaker.send(*(f"<message to='{room}' type='groupchat'><body>{text}</body></message>" for room in ROOMS))
        for listener in occupants:
            messages = [listener.wait_for("{*}body") for _ in ROOMS]
            received = [(it.get("from").split("/")[0], it.get("type"), it.findtext("{*}body")) for it in messages]
            assert sorted(received) == [(room, "groupchat", text) for room in sorted(ROOMS)]


@contextlib.contextmanager
def talking(occupants):
    """The occupants talk during the block, and once more after it."""
    is_over = threading.Event()

    def keep_talking():
        while not is_over.wait(TALK_INTERVAL_S):
            talk(occupants)

    with ThreadPoolExecutor(1) as pool:
        conversation = pool.submit(keep_talking)
        try:
            yield
        finally:
            is_over.set()
        conversation.result()
    talk(occupants)


def until_hosted_once(nodes, is_expected=any):
    """Waits until each room runs on one of `nodes`, and returns the number of rooms on each."""
    return eventually(
        lambda: [node.metric("althing_rooms") for node in nodes],
        lambda counts: sum(counts) == len(ROOMS) and is_expected(counts),
        "the rooms are on the expected nodes",
    )


# Promise 33.
def test_rooms_leave_the_replicas_when_spares_join_and_return_when_they_go(tmp_path):
    cluster = new_cluster(tmp_path)
    replicas = cluster.nodes[:3]
    spares = cluster.nodes[3:]
    cluster.nodes = list(replicas)
    with cluster:
        occupants = [join_rooms(replicas[0], creates=True), join_rooms(replicas[1])]
        with talking(occupants):
            cluster.nodes += spares
            cluster.start()
            until_hosted_once(cluster.nodes, lambda counts: not any(counts[:3]))

        with talking(occupants):
            spares[0].run("drain")
            replicas[0].run("cluster", "remove", "node-4")
            spares[2].end(signal.SIGTERM)
            until_hosted_once(replicas)


# Promise 33.
def test_a_drained_node_hands_its_sessions_over_by_share_and_at_last_to_replicas(tmp_path):
    with new_cluster(tmp_path) as cluster:
        replicas = cluster.nodes[:3]
        drained, *other_spares = cluster.nodes[3:]
        account = drained.add_user()
        streams = {}
        for _ in range(9):
            client = session(drained, account, bind2())
            client.send(ENABLE)
            streams[client.next("enabled").get("id")] = client
            client.sync()

        def count_sessions(nodes):
            return [node.metric("althing_sessions") for node in nodes]

        drained.run("drain")
        eventually(lambda: count_sessions(replicas + other_spares), [1, 1, 1, 3, 3].__eq__, "sessions by share")

        for spare in other_spares:
            spare.run("drain")
        eventually(lambda: sum(count_sessions(replicas)), lambda total: total == len(streams), "sessions on replicas")
        for stream_id in streams:
            client = Client(replicas[0]).open().authenticate(account)
            client.send(resume(stream_id, handled=1))
            client.next("resumed")
