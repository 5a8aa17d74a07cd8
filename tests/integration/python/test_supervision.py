"""What an operator sees when a background task panics, and which node runs a periodic job."""

import pathlib
import signal

import pytest

from harness.health import until_condition
from harness.node import Cluster, Node, binary
from harness.wait import TIMEOUT_S, until

pytestmark = pytest.mark.gate


@pytest.fixture
def inject(monkeypatch):
    """Makes the named tasks panic once each, in the nodes that start next."""
    if pathlib.Path(binary()).parent.name != "debug":
        pytest.skip("only a debug build injects panics")
    return lambda *tasks: monkeypatch.setenv("ALTHING_FAULT", ",".join(f"panic:{task}" for task in tasks))


def last_success(node, job):
    return max(node.samples(f'althing_job_last_success_timestamp_seconds{{task="{job}"}}'), default=0)


def assert_fails(node, task):
    node.spawn()
    try:
        assert node.process.wait(TIMEOUT_S) == 1, node.log
    finally:
        node.end()
    assert f"critical task `{task}` panicked: injected" in node.log.splitlines()[-1]


@pytest.mark.parametrize("task", ["listen.c2s", "admin_socket"])
def test_a_failed_listener_stops_the_node(tmp_path, inject, task):
    inject(task)
    assert_fails(Node(tmp_path), task)


def test_housekeeping_restarts_while_the_node_serves(tmp_path, inject):
    # The task `events` runs the job `event_log`.
    inject("events", "event_log")
    with Node(tmp_path) as node:
        until(lambda: last_success(node, "event_log"), "the job succeeds")
        for task in ("events", "event_log"):
            node.until_logged("ERROR", "task panicked", f'task="{task}"')
        node.until_metric("althing_panics_total", lambda n: n == 2)
        node.until_metric('althing_job_failures_total{task="event_log"}', lambda n: n == 1)
        assert "restarted the task events" in until_condition(node, "task", "warning")["summary"]
        assert node.is_ready()


def test_a_job_moves_to_another_node_and_a_failed_lease_task_stops_its_node(tmp_path, inject):
    with Cluster(tmp_path) as cluster:

        def sole_runner(nodes):
            started = max(last_success(node, "disk_space") for node in nodes)
            until(lambda: any(last_success(node, "event_log") > started + 2 for node in nodes), "the job runs")
            [runner] = [node for node in nodes if last_success(node, "event_log") > started + 1]
            return runner

        first = sole_runner(cluster.nodes)
        others = [node for node in cluster.nodes if node is not first]
        scans = {node: last_success(node, "rooms") for node in others}
        first.end(signal.SIGTERM)
        sole_runner(others)
        until(lambda: all(last_success(node, "rooms") > scans[node] for node in others), "the rooms are taken over")
        inject("lease")
        assert_fails(first, "lease")
