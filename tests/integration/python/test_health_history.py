"""Health remembers past conditions, and reports missed objectives for as long as their alerts fire."""

import html
import json
import pathlib
import shutil
import signal
import time

import pytest

from harness.api import API, Api
from harness.console import Console
from harness.health import report, until_condition, until_level
from harness.node import Cluster, Node, Table
from harness.released import ReleasedNode, needs_release
from harness.wait import until

HOUR_MS = 3_600_000
MARKUP = "<script>alert(1)</script>"


def history(node: Node, since: str = "1h") -> Table:
    return json.loads(node.execute("health", "--since", since, "--json", code=None).stdout)


def episodes(node: Node, name: str) -> list[Table]:
    return [episode for episode in history(node)["episodes"] if episode["condition"]["name"] == name]


def data_file(node: Node, name: str) -> pathlib.Path:
    directory = node.directory / "data"
    directory.mkdir(mode=0o700, exist_ok=True)
    return directory / name


def until_saved(node: Node, name: str) -> None:
    """Waits until the node has recorded a condition, without asking it for its health."""
    file = data_file(node, "conditions.json")
    until(lambda: file.exists() and f'"name":"{name}"' in file.read_text(), f"the node has saved {name}")


def fail_reload(node: Node) -> None:
    node.configure("limits.no_such_key = 1")
    node.run("reload", fails=True)
    node.configure()


def hours_ago(hours: float) -> int:
    return int(time.time() * 1000 - hours * HOUR_MS)


def save_chats(node: Node, age_hours: float, slow: int, count: int) -> None:
    """Gives a stopped node one minute with chats."""
    minute = {"chats": {"events": count, "misses": slow}, "logins": {"events": 0, "misses": 0}}
    data_file(node, "objectives.json").write_text(json.dumps([{"end": hours_ago(age_hours), **minute}]))


# Promise 18.
def test_a_problem_that_nobody_saw_is_listed_after_a_crash(tmp_path):
    with Node(tmp_path, API) as node:
        fail_reload(node)
        until_saved(node, "reload")
        [lasting] = episodes(node, "reload")
        assert lasting["ended"] is None
        assert lasting["condition"]["fix"] in node.run("health", "--since", "6h")

        node.end()
        node.start()
        [ended] = until(lambda: episodes(node, "reload"), "the journal is loaded")
        assert lasting["began"] == ended["began"] <= ended["ended"]
        assert ended in Api(node).get("/v1/health/history", since_s=3600)["episodes"]

        text = node.run("health", "--since", "6h")
        assert text.startswith("The server is healthy.") and ended["condition"]["summary"] in text
        assert ended["condition"]["fix"] not in text
        assert 'href="/console/health"' in Console(node).get("/console").text
        assert ended["condition"]["summary"] in html.unescape(Console(node, read_only=True).get("/console/health").text)


def test_the_period_selects_conditions_and_downtime_is_a_gap(tmp_path):
    def episode(summary: str, first: float, last: float) -> Table:
        condition = {"name": "disk", "severity": "critical", "summary": summary, "fix": ""}
        return {"condition": condition, "period": {"first": hours_ago(first), "last": hours_ago(last)}}

    node = Node(tmp_path, API)
    journal = {
        "episodes": [episode("Last week.", 200, 199), episode("Yesterday.", 24, 23), episode(MARKUP, 7, 5)],
        "watched": [{"first": hours_ago(300), "last": hours_ago(2)}],
    }
    data_file(node, "conditions.json").write_text(json.dumps(journal))

    def disk_summaries(since: str) -> list[str]:
        conditions = [found["condition"] for found in history(node, since)["episodes"]]
        return [found["summary"] for found in conditions if found["severity"] == "critical"]

    with node:
        until(lambda: disk_summaries("6h") == [MARKUP], "the journal is loaded")
        assert disk_summaries("1h") == []
        assert disk_summaries("9999999999d") == ["Yesterday.", MARKUP]
        assert len(history(node, "6h")["gaps"]) == 1

        text = node.run("health", "--since", "30d")
        assert "only the last seven days" in text and text.count("No records from") == 1
        page = Console(node).get("/console/health").text
        assert "&lt;script&gt;" in page and MARKUP not in page and "No records from" in page

        assert "such as 12h" in node.run("health", "--since", "yesterday", fails=True)
        assert "at least one second" in node.run("health", "--since", "0h", fails=True)


def test_damaged_records_do_not_stop_the_node(tmp_path):
    node = Node(tmp_path)
    for name in ("conditions.json", "objectives.json"):
        data_file(node, name).write_bytes(b"\0\0\0")

    with node:
        assert report(node)["status"] == "ok"
        fail_reload(node)
        until_saved(node, "reload")


@pytest.mark.gate
def test_the_history_outlives_a_disk_and_needs_no_quorum(tmp_path):
    with Cluster(tmp_path) as cluster:
        first, second, third = cluster.nodes
        fail_reload(third)
        for node in cluster.nodes:
            until_saved(node, "reload")
        assert len(episodes(second, "reload")) == 1 and history(second)["silent_nodes"] == []

        third.end()
        shutil.rmtree(third.directory / "data")
        second.end()
        until_condition(first, "quorum", "critical")

        [ended] = episodes(first, "reload")
        assert ended["condition"]["node"] == "node-2" and ended["ended"]
        assert episodes(first, "quorum")[-1]["ended"] is None
        assert "No history from node-" in first.execute("health", "--since", "1h", code=1).stdout


# Promise 18.
@pytest.mark.gate
def test_all_nodes_share_one_error_budget(tmp_path):
    cluster = Cluster(tmp_path)
    first, second, third = cluster.nodes
    # A slow burn needs 30 misses, which neither node has alone.
    for node in (first, second):
        save_chats(node, age_hours=2, slow=20, count=100)

    with cluster:
        found = until_condition(third, "objective", "warning")
        assert "40 of 200 chats took more than a second" in found["summary"]
        for node in cluster.nodes:
            assert "is healthy" not in node.run("health")
            until_level(node, "objective", "warning")


@pytest.mark.parametrize(
    ("age_hours", "slow", "count", "status"),
    [(0, 10, 100, "warning"), (0, 9, 9, "ok"), (2, 40, 10_000, "ok"), (5.9, 40, 100, "warning"), (7, 40, 100, "ok")],
    ids=["fast burn", "too few", "within the objective", "slow burn", "long ago"],
)
def test_the_objective_follows_the_thresholds_of_the_alerts(tmp_path, age_hours, slow, count, status):
    node = Node(tmp_path)
    save_chats(node, age_hours, slow, count)
    with node:
        # The usage history is saved by the task that has loaded the counts.
        until(data_file(node, "history.json").exists, "the counts are loaded")
        until(lambda: report(node)["status"] == status, f"the status is {status}")


@pytest.mark.slow
def test_nodes_that_join_together_log_no_error_and_a_restart_is_no_outage(tmp_path):
    with Cluster(tmp_path, size=7) as cluster:
        assert [line for node in cluster.nodes for line in node.log.splitlines() if "ERROR" in line] == []

        restarted = cluster.nodes[-1]
        restarted.end(signal.SIGTERM)
        cluster.start()
        outages = [episode["condition"]["summary"] for episode in episodes(restarted, "quorum")]
        assert not any(summary.startswith("node-6") for summary in outages)


@pytest.mark.slow
@needs_release
def test_an_upgraded_node_has_a_history_while_an_older_one_sends_the_notifications(tmp_path):
    with Cluster(tmp_path, kind=ReleasedNode) as cluster:
        first, _, upgraded = cluster.nodes
        upgraded.change_release(is_upgraded=True)
        cluster.start()
        fail_reload(first)

        until_saved(upgraded, "reload")
        assert [episode["condition"]["node"] for episode in episodes(upgraded, "reload")] == ["node-0"]
        if ReleasedNode.version() < (0, 10):
            assert history(upgraded)["silent_nodes"] != []
        assert first.operate("get_health")["silent_nodes"] == []
