"""Promise 32 with a real Prometheus: the first screen and the alerts name a fault, and normal operation alerts nobody.

The rules are the shipped ones, with their real delays.
"""

import concurrent.futures
import contextlib
import signal
import threading
import time

import pytest
from live import Prometheus, panels

from harness.api import API
from harness.client import Client
from harness.health import until_condition
from harness.node import Cluster, Node, free_address
from harness.postgres import Postgres
from harness.slowness import (
    Conversation,
    install_slow_plugin,
    leads_store,
    prepare_disks,
    slow_down_disk,
    slow_down_inserts,
)
from harness.wait import until
from harness.webhooks import Receiver

SCRAPE_INTERVAL = "3s"
# Longer than the second that the objective allows.
DELAY_S = 1.2
# The longest delay of an alert is ten minutes.
ALERT_TIMEOUT_S = 15 * 60
# The error budget is sampled once a minute. A fault makes its alert pending within two samples.
QUIET_S = 130
OBJECTIVE_ALERTS = "Althing(Chat|Login)Budget.+|AlthingChatsStuck|AlthingChatStageSlow"


def instance(node):
    return f"{node.address}:{node.http}"


class Monitor(Prometheus):
    """What an operator sees of these nodes."""

    def __init__(self, directory, nodes):
        folder = directory / "prometheus"
        folder.mkdir()
        super().__init__(folder, [instance(node) for node in nodes], SCRAPE_INTERVAL)
        self.node_count = len(nodes)

    def __enter__(self):
        scraped = "count_over_time(althing_build_info[1m]) >= 2"
        with contextlib.ExitStack() as on_failure:
            on_failure.callback(self.end)
            until(lambda: self.ask("rules") and len(self.lines(scraped)) == self.node_count, "all nodes are scraped")
            on_failure.pop_all()
        return self

    def __exit__(self, *_):
        self.end()

    def lines(self, expression):
        """The value and the labels of each series, starting with the highest. As in Grafana, NaN is a gap."""
        found = self.series(expression)
        assert not isinstance(found, str) or found == "no answer", found
        numbers = [one for one in found if isinstance(one, dict) and one["value"][1] != "NaN"]
        return sorted(((float(one["value"][1]), one["metric"]) for one in numbers), key=lambda line: -line[0])

    def panel(self, title):
        """The lines of a panel of the first screen."""
        [expression] = [expression for row, _, expression in panels() if row == title]
        return self.lines(expression)

    def until_alone_above(self, title, limit, labels, traffic):
        """Waits until exactly one line of the panel is above the limit, and has these labels."""

        def is_shown():
            traffic()
            return [found for value, found in self.panel(title) if value > limit] == [labels]

        until(is_shown, f"{title} shows {labels}")
        print(title, self.panel(title)[:3])

    def until_firing(self, name, traffic):
        """Waits until the alert fires, and returns its summary."""

        def firing():
            traffic()
            alerts = self.ask("alerts")["alerts"]
            return [it for it in alerts if it["labels"]["alertname"] == name and it["state"] == "firing"]

        [alert] = until(firing, f"{name} fires", ALERT_TIMEOUT_S)
        print(name, alert["annotations"]["summary"])
        return alert["annotations"]["summary"]

    def objective_alerts(self):
        """The alerts of the objectives that have ever been pending or firing."""
        return self.lines(f'max_over_time(ALERTS{{alertname=~"{OBJECTIVE_ALERTS}"}}[1h])')

    def assert_quiet(self, traffic):
        """No alert of an objective is raised, although its rules are being evaluated."""
        end = time.monotonic() + QUIET_S
        while time.monotonic() < end:
            traffic()
            time.sleep(1)

        print("other alerts", self.lines("max_over_time(ALERTS[1h])"))
        print("events", self.lines("job:althing:objective_events:increase5m"))
        misses = self.lines("max_over_time(job:althing:objective_misses:increase5m[1h])")
        print("misses", misses)
        assert {labels["objective"] for _, labels in misses} == {"chats", "logins"}
        assert self.objective_alerts() == []


def assert_slow_chats_are_named(monitor, users, stage):
    cause = {"stage": stage, "instance": instance(users.node)}
    monitor.until_alone_above("Chat time by stage and node", 1, cause, users.chat)
    monitor.until_alone_above("Chats slower than a second", 0.9, {}, users.chat)

    summary = monitor.until_firing("AlthingChatBudgetFastBurn", users.chat)
    assert summary.endswith(f"in the stage {stage} on {instance(users.node)}")
    assert monitor.objective_alerts()
    assert until_condition(users.node, "objective", "warning")["subject"] == "chats"
    assert monitor.panel("Chats within a second")[0][0] < 0.97


# Promise 32.
def test_the_slow_disk_of_one_replica_is_named(tmp_path):
    cluster = Cluster(tmp_path)
    prepare_disks(cluster.nodes, tmp_path)

    with cluster, Monitor(tmp_path, cluster.nodes) as monitor:
        leader = until(lambda: next(filter(leads_store, cluster.nodes), None), "the store has a leader")
        slow = next(node for node in cluster.nodes if node is not leader)
        users = Conversation(leader)
        slow_down_disk(slow)

        monitor.until_alone_above("Flush time by replica", 0.25, {"instance": instance(slow)}, users.chat)
        assert instance(slow) in monitor.until_firing("AlthingReplicaFlushSlow", users.chat)
        assert monitor.objective_alerts() == [], "the quorum hides the disk from users"


# Promise 32.
def test_a_slow_plugin_is_named(tmp_path):
    with Node(tmp_path, API) as node, Monitor(tmp_path, [node]) as monitor:
        install_slow_plugin(node, DELAY_S)
        assert_slow_chats_are_named(monitor, Conversation(node), "plugins")


def test_a_slow_database_is_named(tmp_path):
    with Postgres(free_address(), "fsync = off") as database:
        database.sql("CREATE DATABASE chat")
        config = f'storage = {{ backend = "postgres", url = "{database.url("chat")}" }}'
        with Node(tmp_path, config) as node, Monitor(tmp_path, [node]) as monitor:
            users = Conversation(node)
            slow_down_inserts(database, "chat", DELAY_S)
            assert_slow_chats_are_named(monitor, users, "commit")


@pytest.fixture
def filtered_node(tmp_path):
    """A node whose filter gets one request at a time from each sender, and takes `node.filter_delay_s` for it."""
    with Receiver() as service:
        keys = f'action = "ask", url = "{service.url}", outage = "pass", at_once = 8, timeout_ms = 10000'
        node = Node(tmp_path, f'filters.rules = [{{ name = "spam", {keys} }}]')
        service.body = b'{"action": "pass"}'
        service.answer = lambda _: time.sleep(node.filter_delay_s) or 200
        with node:
            yield node


def test_a_slow_filter_is_named(tmp_path, filtered_node):
    filtered_node.filter_delay_s = DELAY_S
    with Monitor(tmp_path, [filtered_node]) as monitor:
        assert_slow_chats_are_named(monitor, Conversation(filtered_node), "filters")


def flood(users):
    began = time.monotonic()
    users.sender.chat(users.recipient.jid, *["flood"] * 200)
    assert [users.recipient.body() for _ in range(200)] == ["flood"] * 200
    assert time.monotonic() - began > 5, "the flood is not throttled"
    users.chat()


def test_a_flood_that_a_filter_throttles_raises_no_alert(tmp_path, filtered_node):
    filtered_node.filter_delay_s = 0.04
    with Monitor(tmp_path, [filtered_node]) as monitor:
        users = Conversation(filtered_node)
        monitor.assert_quiet(lambda: flood(users))


def test_a_flood_above_the_rate_limit_raises_no_alert(tmp_path):
    config = "limits = { account_stanzas_per_second = 15, account_burst_s = 1 }"
    with Node(tmp_path, config) as node, Monitor(tmp_path, [node]) as monitor:
        users = Conversation(node)
        monitor.assert_quiet(lambda: flood(users))
        assert node.metric("althing_account_pauses_total") > 0


def test_an_idle_server_raises_no_alert(tmp_path):
    with Node(tmp_path) as node, Monitor(tmp_path, [node]) as monitor:
        monitor.assert_quiet(lambda: None)


# Promise 32.
def test_a_rolling_restart_raises_no_alert(tmp_path):
    with Cluster(tmp_path) as cluster, Monitor(tmp_path, cluster.nodes) as monitor:
        for restarted, serving in zip(cluster.nodes, cluster.nodes[1:] + cluster.nodes[:1]):
            with Visitors(serving) as visitors:
                restarted.run("drain")
                restarted.end(signal.SIGTERM)
                cluster.start()
                visitors.until_served()

        monitor.assert_quiet(Conversation(cluster.nodes[0]).chat)


class Visitors:
    """Users who keep logging in and chatting in the background."""

    def __init__(self, node):
        self.node = node
        self.users = Conversation(node)
        self.account = node.add_user()
        self.has_ended = threading.Event()
        self.visits = 0

    def visit(self):
        while not self.has_ended.wait(0.5):
            Client(self.node).open().log_in(self.account).drop()
            self.users.chat()
            self.visits += 1

    def until_served(self):
        earlier = self.visits
        until(lambda: self.visits >= earlier + 10 or self.running.done(), "the visitors are served")

    def __enter__(self):
        self.running = concurrent.futures.ThreadPoolExecutor(1).submit(self.visit)
        return self

    def __exit__(self, *_):
        self.has_ended.set()
        self.running.result()
