"""The operator sees each node's share of the load, and the state of balancing."""

import re
import signal

import pytest

from harness.api import API, Api
from harness.client import Client
from harness.console import Console
from harness.node import Cluster, Node
from harness.wait import eventually

pytestmark = pytest.mark.gate

# More than a node keeps regardless of its share.
CROWD = 130


def shares(node):
    return {share["name"]: share for share in node.operate("list_shares")["items"]}


def until_load(node, name, **expected):
    is_reported = lambda found: expected.items() <= (found[name]["load"] or {}).items()
    return eventually(lambda: shares(node), is_reported, f"{name} reports {expected}")


def status_row(node, name):
    """The cells of a node in the table of shares."""
    table = node.execute("cluster", "status", code=None).stdout.split("BALANCING\n")[1]
    return next(re.split(r"  +", line) for line in table.splitlines() if line.startswith(name))


def console_row(node, name):
    """The text of a node's row in the console."""
    row = re.search(rf'<td class="name">{name}</td>.*?</tr>', Console(node).get("/console/cluster").text)
    return " ".join(re.sub(r"<[^>]+>", " ", row[0]).split())


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    """Three replicas and a spare."""
    with Cluster(tmp_path_factory.mktemp("shares"), API, size=4) as started:
        yield started


def test_sessions_and_rooms_appear_on_their_node_in_every_view(cluster):
    asked, busy = cluster.nodes[:2]
    used, idle, sleeping = (Client(busy).open().log_in(busy.add_user()) for _ in range(3))
    used.send(
        f"<presence to='team@conference.{busy.domain}/ann'><x xmlns='http://jabber.org/protocol/muc'/></presence>"
    )
    used.wait_for("{*}subject")
    idle.send("<inactive xmlns='urn:xmpp:csi:0'/>")
    sleeping.send("<enable xmlns='urn:xmpp:sm:3' resume='true'/>")
    sleeping.next("enabled")
    sleeping.drop()

    until_load(asked, "node-1", used=1, idle=1, sleeping=1)
    count_rooms = lambda found: sum(share["load"]["rooms"] for share in found.values() if share["load"])
    eventually(lambda: shares(asked), lambda found: count_rooms(found) == 1, "one node has the room")

    assert status_row(asked, "node-1")[2:5] == ["1 (100%)"] * 3
    assert status_row(asked, "node-2")[2:5] == ["0 (0%)"] * 3
    assert console_row(asked, "node-1").count("1 100%") >= 3
    for items in (asked.rows("cluster", "status")[0]["shares"], Api(asked).get("/v1/cluster/shares")["items"]):
        assert {item["name"]: item["load"]["idle"] for item in items if item["load"]["idle"]} == {"node-1": 1}
    for state in ("used", "idle", "sleeping"):
        busy.until_metric(f'althing_cluster_balance_sessions{{state="{state}"}}', lambda value: value == 1)


def test_a_spare_has_a_higher_target_than_a_replica(cluster):
    is_higher = lambda found: found["node-3"]["work_target"] > found["node-0"]["work_target"]
    found = eventually(lambda: shares(cluster.nodes[0]), is_higher, "the replicas give way")

    assert sum(share["work_target"] for share in found.values()) == pytest.approx(1)
    assert [share["idle_target"] for share in found.values()] == [0.25] * 4
    target = found["node-3"]["work_target"]
    cluster.nodes[3].until_metric("althing_cluster_balance_target_ratio", lambda value: value == pytest.approx(target))


def test_blocked_balancing_is_shown_with_its_reason(cluster):
    asked, crowded = cluster.nodes[0], cluster.nodes[2]
    # They cannot resume their streams, so the node must not disconnect them.
    clients = [Client(crowded).open().log_in(crowded.add_user()) for _ in range(CROWD)]

    found = eventually(lambda: shares(asked)["node-2"], lambda it: it["balancing"] == "blocked", "node-2 is blocked")
    assert found["obstacle"]["reason"] == "no_movable_clients"
    explanation = found["obstacle"]["explanation"]
    assert f"balance   blocked on node-2\n          {explanation}\n" in asked.run("cluster", "status")
    assert f"Balancing is blocked on node-2. {explanation}" in Console(asked).get("/console/cluster").text
    crowded.until_metric('althing_cluster_balance_blocked{reason="no_movable_clients"}', lambda value: value == 1)
    crowded.until_metric("althing_cluster_balance_state", lambda value: value == 3)

    for client in clients:
        client.close()
    eventually(lambda: asked.run("cluster", "status"), lambda text: "balance   resting" in text, "balancing rests")
    crowded.until_metric('althing_cluster_balance_blocked{reason="no_movable_clients"}', lambda value: value == 0)


def assert_unknown(node, name):
    share = shares(node)[name]
    assert (share["load"], share["balancing"]) == (None, "unknown")
    assert status_row(node, name)[2:] == ["?"] * 5 + ["unknown"]
    assert console_row(node, name).count("unknown") == 6


def test_a_node_that_hangs_is_unknown(cluster):
    asked, hanging = cluster.nodes[0], cluster.nodes[3]
    hanging.process.send_signal(signal.SIGSTOP)
    try:
        assert_unknown(asked, "node-3")
        until_load(asked, "node-1")
    finally:
        hanging.process.send_signal(signal.SIGCONT)


def test_a_single_server_shows_no_shares(tmp_path):
    with Node(tmp_path, API) as node:
        assert node.rows("cluster", "status")[0]["shares"] == []
        assert "BALANCING" not in node.run("cluster", "status")
        assert "Balancing" not in Console(node).get("/console/cluster").text
