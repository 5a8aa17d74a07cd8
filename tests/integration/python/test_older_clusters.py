"""A node does not start in a cluster that is too old for a rolling upgrade, and leaves its data unchanged."""

import os
import shutil
import signal

import pytest

from harness.node import Cluster
from harness.postgres import both_stores, store_config
from harness.released import SWITCHED, ReleasedNode
from harness.sources import available

PERMANENT = 5
# The oldest release from which a rolling upgrade works.
OLDEST_RELEASE = os.environ.get("ALTHING_RELEASE_0_9_0", "")


class Node08(ReleasedNode):
    """Runs 0.8.0, the last release that is too old, until it is upgraded."""

    release = os.environ.get("ALTHING_RELEASE_0_8_0", "")


pytestmark = [
    pytest.mark.gate,
    pytest.mark.skipif(not (Node08.release and OLDEST_RELEASE), reason="needs tests/releases/with 0.8.0 0.9.0"),
]


@pytest.fixture(autouse=True)
def permanent_exit_code(monkeypatch):
    monkeypatch.setenv("ALTHING_PERMANENT_EXIT_CODE", str(PERMANENT))


def files_of(node):
    return {path: path.read_bytes() if path.is_file() else None for path in (node.directory / "data").rglob("*")}


def refusal(node):
    """Starts this release on a stopped node. Returns its error, after which the data directory must be unchanged."""
    before = files_of(node)
    node.is_upgraded = True
    error = node.execute("run", code=PERMANENT).stderr
    node.is_upgraded = False
    assert files_of(node) == before
    return error


def leave_message(node):
    """Stores a chat for a new account, and returns that account."""
    account = node.add_user()
    sender = available(node, *node.add_user())
    sender.chat(account.jid, "kept")
    sender.sync()
    sender.close()
    return account


@pytest.mark.parametrize("store", both_stores())
def test_a_node_refuses_among_older_ones_and_starts_once_all_are_stopped(tmp_path, store):
    with store_config(store) as config, Cluster(tmp_path, config, kind=Node08) as cluster:
        first, second, third = cluster.nodes
        accounts = [leave_message(first) for _ in range(2)]

        first.end(signal.SIGTERM)
        error = refusal(first)
        assert "is running on node-1, node-2" in error and "upgrade all nodes to 0.9.0 first, or stop all" in error
        # Its log names the others, too.
        first.configure(f'cluster.initial = ["{first.settings["cluster"]["initial"][0]}"]')
        assert "is running on node-1, node-2" in refusal(first)

        first.configure()
        cluster.start()
        assert available(first, *accounts[0]).body() == "kept"

        # The first new node waits alone, and the last one finds an upgraded cluster.
        cluster.end()
        third.change_release(is_upgraded=True)
        third.until_logged("waiting for the cluster")
        second.change_release(is_upgraded=True)
        second.until_ready()
        accounts.append(leave_message(second))
        first.change_release(is_upgraded=True)
        cluster.start()
        first.until_switched()
        assert [available(first, *account).body() for account in accounts[1:]] == ["kept"] * 2


def test_an_empty_node_refuses_to_join_older_ones(tmp_path):
    with Cluster(tmp_path, kind=Node08) as cluster:
        node = cluster.nodes[2]
        node.end()
        shutil.rmtree(node.directory / "data")
        assert "is running on node-0, node-1" in refusal(node)
        assert not (node.directory / "data").exists()


def test_a_dead_older_member_is_named_until_it_is_removed(tmp_path):
    with Cluster(tmp_path, size=4, kind=Node08) as cluster:
        cluster.nodes.pop().end()
        first, second, _ = cluster.nodes
        for node in cluster.nodes:
            node.release = OLDEST_RELEASE
            node.change_release(is_upgraded=False)
            cluster.start()
        account = leave_message(first)

        first.end(signal.SIGTERM)
        error = refusal(first)
        assert "last ran an older release: node-3." in error and "althing cluster remove" in error

        # The stopped node's own log does not have the removal.
        switches = second.log.count(SWITCHED)
        second.run("cluster", "remove", "node-3")
        second.until_logged(SWITCHED, times=switches + 1)
        first.change_release(is_upgraded=True)
        cluster.start()
        assert available(first, *account).body() == "kept"
