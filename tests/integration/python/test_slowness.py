"""Promise 32: health and the metrics name the stage and the node that make users wait."""

import threading
import time

import pytest

from harness.api import API
from harness.health import until_condition, until_level
from harness.node import Cluster, Node, free_address
from harness.postgres import Postgres, is_installed
from harness.slowness import (
    Conversation,
    install_slow_plugin,
    leads_store,
    prepare_disks,
    slow_down_disk,
    slow_down_inserts,
)
from harness.wait import TIMEOUT_S, until
from harness.webhooks import Receiver

pytestmark = pytest.mark.gate

# Just above the time from which a stage is slow.
DELAY_S = 0.6
# Longer than a problem needs to become a condition.
FLOOD_S = 22


class WatchedConversation(Conversation):
    def chat_until(self, expected, chat=None):
        """Chats until health names exactly these pairs of a node and a subject. Returns the conditions."""

        def is_named():
            (chat or self.chat)()
            return [(found["node"], found["subject"]) for found in slowness(self.node)] == expected

        until(is_named, f"health names {expected}")
        return slowness(self.node)


def slowness(node):
    return [found for found in node.operate("get_health")["conditions"] if found["name"] == "slowness"]


def until_all_slow(node, least):
    """Waits until the histogram has this many chats, all of which took more than half a second."""
    node.until_metric("althing_chat_seconds_count", lambda count: count >= least)
    node.until_metric('althing_chat_seconds_bucket{le="0.5"}', lambda fast: fast == 0)


def rules(service, count=1, at_once=128):
    keys = f'action = "ask", url = "{service.url}", outage = "pass", at_once = {at_once}, timeout_ms = 10000'
    tables = (f'{{ name = "rule-{number}", {keys} }}' for number in range(count))
    return f"filters.rules = [{', '.join(tables)}]"


def answer_after(service, wait):
    def answer(_):
        wait()
        return 200

    service.answer = answer


@pytest.fixture
def service():
    with Receiver() as started:
        started.body = b'{"action": "pass"}'
        yield started


# Promise 32.
def test_a_slow_filter_is_named_until_it_recovers(tmp_path, service):
    answer_after(service, lambda: time.sleep(DELAY_S))
    with Node(tmp_path, rules(service)) as node:
        users = WatchedConversation(node)
        [found] = users.chat_until([("node-0", "filters")])
        assert found["summary"] in node.run("health") and "[[filters.rules]]" in found["fix"]
        until_all_slow(node, 5)
        until_level(node, "slowness", "warning")

        service.answer = lambda _: 200
        users.chat_until([])


# Promise 32.
def test_a_stuck_chat_is_named_before_any_histogram_has_it(tmp_path, service):
    released, oldest = threading.Event(), 'althing_chat_oldest_seconds{stage="filters"}'
    answer_after(service, lambda: released.wait(TIMEOUT_S))
    # Each rule waits for its timeout.
    with Node(tmp_path, rules(service, count=4)) as node:
        users = WatchedConversation(node)
        users.sender.chat(users.recipient.jid, "held")
        [found] = until(lambda: slowness(node), "health names the stage")
        assert found["subject"] == "filters" and "stuck" in found["summary"]
        node.until_metric(oldest, lambda age: age >= 10)
        node.until_metric("althing_chat_seconds_count", lambda count: count == 0)

        released.set()
        assert users.recipient.body() == "held"
        until_all_slow(node, 1)
        node.until_metric(oldest, lambda age: age == 0)


# Promise 32.
def test_a_slow_plugin_is_named_also_in_a_room(tmp_path):
    with Node(tmp_path, API) as node:
        install_slow_plugin(node, DELAY_S)
        users, room = WatchedConversation(node), f"team@conference.{node.domain}"
        users.sender.send(f"<presence to='{room}/ann'><x xmlns='http://jabber.org/protocol/muc'/></presence>")
        users.sender.wait_for("{*}subject")

        def post():
            users.sender.send(f"<message to='{room}' type='groupchat'><body>hello</body></message>")
            assert users.sender.body() == "hello"

        users.chat_until([("node-0", "plugins")], post)
        until_all_slow(node, 5)


# Promise 32.
@pytest.mark.skipif(not is_installed(), reason="PostgreSQL is not installed: apt install postgresql")
def test_a_slow_database_is_named(tmp_path):
    with Postgres(free_address(), "fsync = off") as database:
        database.sql("CREATE DATABASE chat")
        with Node(tmp_path, f'storage = {{ backend = "postgres", url = "{database.url("chat")}" }}') as node:
            users = WatchedConversation(node)
            slow_down_inserts(database, "chat", DELAY_S)
            [found] = users.chat_until([("node-0", "commit")])
            assert "database" in found["summary"]
            assert "More nodes would not help. Give the database" in until_condition(node, "capacity", "warning")["fix"]
            until_all_slow(node, 5)


# Promise 32.
def test_the_slow_disk_of_a_replica_is_named_while_the_quorum_hides_it(tmp_path):
    cluster = Cluster(tmp_path)
    prepare_disks(cluster.nodes, tmp_path)

    with cluster:
        leader = until(lambda: next((it for it in cluster.nodes if leads_store(it)), None), "the store has a leader")
        slow = next(node for node in cluster.nodes if node is not leader)
        users = WatchedConversation(leader)
        slow_down_disk(slow)
        users.chat_until([(slow.settings["node"]["name"], "disk")])

        fast_flushes = slow.metric('althing_raft_flush_seconds_bucket{group="store",le="0.25"}')
        slow.until_metric('althing_raft_flush_seconds_count{group="store"}', lambda count: count > fast_flushes)
        lag = 'althing_raft_follower_lag_entries{group="store"}'
        until(lambda: users.chat() or leader.metric(lag), "the leader shows the lag")
        slow.until_metric(lag, lambda entries: entries == 0)
        leader.until_metric(lag, lambda entries: entries == 0)


# Promise 32.
def test_a_throttled_flood_is_not_slowness(tmp_path, service):
    # A sender gets one request at a time, so each chat of a burst waits for all earlier ones.
    answer_after(service, lambda: time.sleep(0.015))
    with Node(tmp_path, rules(service, at_once=8)) as node:
        users, end = WatchedConversation(node), time.monotonic() + FLOOD_S
        while (began := time.monotonic()) < end:
            users.sender.chat(users.recipient.jid, *["flood"] * 200)
            assert [users.recipient.body() for _ in range(200)] == ["flood"] * 200
            assert time.monotonic() - began > 3, "the flood is not throttled"
            assert slowness(node) == []


def test_a_burst_is_not_timed_while_it_waits_for_its_own_chats(tmp_path, service):
    answer_after(service, lambda: time.sleep(0.1))
    with Node(tmp_path, rules(service, at_once=8)) as node:
        users = Conversation(node)
        users.sender.chat(users.recipient.jid, *["burst"] * 8)
        assert [users.recipient.body() for _ in range(8)] == ["burst"] * 8
        node.until_metric('althing_chat_stage_seconds_count{stage="filters"}', lambda count: count == 1)
