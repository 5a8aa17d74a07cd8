"""Promise 27: only current copies of the store count as redundancy, and a rollout waits for the others."""

import base64
import contextlib
import random
import re
import shutil
import signal
import socket
import subprocess
import threading

import pytest

from harness.api import API
from harness.backups import accounts_and_texts
from harness.console import Console
from harness.health import until_condition
from harness.node import CLUSTER_PORT, Cluster, Node
from harness.postgres import store_config
from harness.released import ReleasedNode, needs_release
from harness.sources import available
from harness.wait import TIMEOUT_S, eventually, until

pytestmark = pytest.mark.gate

MAY_FAIL = "althing_cluster_replicas_may_fail"
MAX_RESERVE_MIB = 1 << 20


class SlowLink:
    """Limits each connection to a stopped node's cluster port, until `is_fast` is set."""

    def __init__(self, node):
        self.bytes_per_s = 200_000
        self.is_fast = threading.Event()
        self.target = (node.address, CLUSTER_PORT + 1000)
        node.configure(f"cluster.listen = '{node.address}:{self.target[1]}'")
        self.listener = socket.create_server((node.address, CLUSTER_PORT))
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self):
        while True:
            peer, _ = self.listener.accept()
            try:
                node = socket.create_connection(self.target)
            except OSError:
                peer.close()
                continue
            for ends in ((peer, node), (node, peer)):
                threading.Thread(target=self.forward, args=ends, daemon=True).start()

    def forward(self, source, target):
        with source, contextlib.suppress(OSError):
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(16_384):
                target.sendall(data)
                self.is_fast.wait(len(data) / self.bytes_per_s)
            target.shutdown(socket.SHUT_RDWR)


class ShortLogNode(Node):
    """Sends a snapshot even to a replica that has missed little."""

    def spawn(self):
        self.environment["ALTHING_TEST_SHORT_LOG"] = "20"
        super().spawn()


def until_copy(node, is_expected):
    """Waits until `node` sees the copy of node-2 as expected."""
    copies = lambda: [copy for copy in node.operate("list_copies")["items"] if copy["name"] == "node-2"]
    return eventually(copies, lambda found: found and is_expected(found[0]), "the copy of node-2")[0]


def store_megabytes(node, count):
    for _ in range(count):
        # New accounts stay within the offline quota.
        recipient = node.add_user()
        sender = available(node, *node.add_user())
        for _ in range(25):
            sender.chat(recipient.jid, base64.b64encode(random.randbytes(40_000)).decode())
            sender.sync()


def restart_without_space(node):
    """With a quarter of its reserve free, the node serves clients, but its replica stops."""
    reserve = 4 * (shutil.disk_usage(node.directory).free >> 20)
    if reserve > MAX_RESERVE_MIB:
        pytest.skip("the disk has too much free space for the largest reserve")
    node.end(signal.SIGTERM)
    node.configure(f"storage.reserve_mib = {reserve}")
    node.spawn()


# Promise 27.
@pytest.mark.parametrize("is_wiped", [False, pytest.param(True, marks=pytest.mark.slow)])
def test_a_transfer_shows_its_progress_and_delays_a_rollout(tmp_path, is_wiped):
    with Cluster(tmp_path, API, kind=ShortLogNode) as cluster:
        first, _, last = cluster.nodes
        last.end(signal.SIGTERM)
        store_megabytes(first, 8)
        if is_wiped:
            shutil.rmtree(last.directory / "data")
        console = Console(first)
        link = SlowLink(last)
        last.spawn()
        for node in cluster.nodes:
            until(lambda: last.get("/startupz"), "the node has started")
            until_copy(node, lambda copy: copy["state"] == "filling" and copy["remaining_s"] is not None)
            assert node.metric(MAY_FAIL) == 0 and node.metric("althing_cluster_copy_progress_ratio") < 1
        # The transfer must outlast the next steps on a busy machine, but a chunk of 1 MiB in 30 s would count as stuck.
        link.bytes_per_s = 80_000
        assert not last.is_ready() and last.get("/livez")
        assert all(first.samples("althing_link_up"))
        status = first.run("cluster", "status")
        assert "2 of 3 replicas; no further replica may fail" in status
        health = last.run("health")
        assert "needs attention" in health and "cluster remove" not in health
        for text in (status, health, console.get("/console/cluster").text):
            assert re.search(r"receiving the store: \d+% of [\d.]+ MiB, about .* left", text), text

        words = ("drain", "--timeout", 1, "--copy-timeout", 1)
        assert "this node to receive the store" in last.run(*words, fails=True)
        drain = subprocess.Popen(first.command("drain", "--timeout", 8, "--copy-timeout", 600))
        # The command asks at most five times a second, so this is beyond its timeout.
        first.until_metric("althing_drain_deferrals_total", lambda count: count > 45)
        link.is_fast.set()
        assert drain.wait(TIMEOUT_S) == 0
        last.until_ready()
        until_copy(last, lambda copy: copy["state"] == "current")


@pytest.mark.slow
def test_a_replica_that_is_being_filled_makes_a_current_backup(tmp_path):
    with Cluster(tmp_path, kind=ShortLogNode) as cluster:
        first, _, last = cluster.nodes
        last.end(signal.SIGTERM)
        store_megabytes(first, 8)
        missed = first.add_user()
        SlowLink(last)
        last.spawn()
        until(lambda: last.get("/startupz"), "the node has started")
        until_copy(last, lambda copy: copy["state"] == "filling")
        last.run("backup", tmp_path / "backup")
        assert any(missed.user.encode() in key for key in accounts_and_texts(tmp_path / "backup"))


@pytest.mark.slow
def test_another_failure_during_a_transfer_is_an_outage_until_the_copy_is_complete(tmp_path):
    with Cluster(tmp_path, kind=ShortLogNode) as cluster:
        *others, last = cluster.nodes
        last.end(signal.SIGTERM)
        store_megabytes(others[0], 8)
        link = SlowLink(last)
        last.spawn()
        until_copy(others[0], lambda copy: copy["state"] == "filling")
        follower, leader = sorted(others, key=lambda node: node.metric('althing_raft_is_leader{group="store"}'))
        until_condition(leader, "quorum", None)
        follower.end()
        until(lambda: "Too few replicas" in until_condition(leader, "quorum", "critical")["summary"], "the cause")
        assert "writes are failing" in leader.execute("cluster", "status", code=None).stdout
        link.is_fast.set()
        last.until_ready()
        until_condition(leader, "quorum", None)
        leader.add_user()


def test_a_replica_without_space_is_no_copy_and_extends_no_drain(tmp_path):
    with Cluster(tmp_path, API, size=4) as cluster:
        first, _, full, spare = cluster.nodes
        restart_without_space(full)
        for node in cluster.nodes:
            until_copy(node, lambda copy: copy["state"] == "stuck")
            node.until_metric('althing_cluster_copies{state="stuck"}', lambda count: count == 1)
            node.until_metric(MAY_FAIL, lambda count: count == 0)
        assert not full.is_ready() and spare.is_ready()
        for text in (spare.run("health"), spare.run("cluster", "status"), Console(spare).get("/console/cluster").text):
            assert "stuck: its disk is full" in text and "Enlarge the disk of node-2" in text
        (status,) = spare.rows("cluster", "status")
        assert [copy["state"] for copy in status["copies"]] == ["current", "current", "stuck"]
        assert "its disk is full" in first.run("drain", "--timeout", 1, "--copy-timeout", 600, fails=True)
        full.run("drain")
        full.end(signal.SIGTERM)
        full.configure()
        full.start()
        until_condition(spare, "replicas", None)
        spare.until_metric(MAY_FAIL)


@needs_release
@pytest.mark.slow
def test_copies_are_judged_under_a_leader_of_the_last_release(tmp_path):
    with Cluster(tmp_path, kind=ReleasedNode) as cluster:
        last = cluster.nodes[2]
        last.change_release(True)
        cluster.start()
        until_condition(last, "replicas", None)
        assert [copy["state"] for copy in last.operate("list_copies")["items"]] == ["current"] * 3
        restart_without_space(last)
        until(lambda: last.get("/startupz"), "the node has started")
        until_copy(last, lambda copy: copy["state"] == "stuck")


@pytest.mark.quick
def test_a_single_server_misses_no_copy(node):
    assert node.rows("cluster", "status")[0]["copies"] == []
    until_condition(node, "replicas", None)


def test_a_cluster_on_postgresql_misses_no_copy(tmp_path):
    with store_config("postgres") as config, Cluster(tmp_path, config) as cluster:
        first = cluster.nodes[0]
        assert first.operate("list_copies")["items"] == []
        until_condition(first, "replicas", None)
        first.until_metric(MAY_FAIL)
