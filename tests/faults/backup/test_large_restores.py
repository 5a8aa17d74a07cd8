"""Restores of many parts: into each kind of store, across an outage, and between releases. `make test-backup`."""

import random
import signal
import subprocess

import pytest

from harness.backups import UPLOADS, accounts_and_texts, enlarge, fetch, upload
from harness.node import Cluster, Node
from harness.postgres import store_config
from harness.released import ReleasedNode, needs_release
from harness.sources import available
from harness.wait import TIMEOUT_S, until

LOG_INDEX = 'althing_raft_last_log_index{group="store"}'


def make_backup(directory, mib, kind=Node):
    """Its first part has more accounts than PostgreSQL looks up in one round trip."""
    backup = directory / "backup"
    with kind(directory / "old") as old:
        old.add_user()
        old.run("backup", "--no-files", backup)
    enlarge(backup, accounts=3000, mib=mib)
    return backup


def assert_restored(node, backup):
    copy = node.directory / "copy"
    node.until_ready()
    node.run("backup", "--no-files", copy)
    is_equal = accounts_and_texts(copy) == accounts_and_texts(backup)
    assert is_equal


@pytest.mark.parametrize("store", ["embedded", "postgres"])
@pytest.mark.parametrize("state", ["running", "stopped"])
def test_all_parts_arrive(tmp_path, store, state):
    backup = make_backup(tmp_path, mib=3)
    with store_config(store) as config:
        node = Node(tmp_path / "new", config)
        if state == "stopped":
            node.run("restore", backup)
        with node:
            if state == "running":
                node.run("restore", backup)
            assert_restored(node, backup)


def restore_across_outage(cluster, backup, is_due):
    """Restores on the last node. Once `is_due`, the others are down until the command has had to retry."""
    *others, node = cluster.nodes
    output = node.directory / "output"
    with output.open("w") as log, subprocess.Popen(node.command("restore", backup), stderr=log) as restore:
        try:
            until(is_due, "the restore's progress")
            restore.send_signal(signal.SIGSTOP)
            for other in others:
                other.end()
            restore.send_signal(signal.SIGCONT)
            until(lambda: restore.poll() is not None or "retrying" in output.read_text(), "a retry")
            assert restore.poll() is None, output.read_text()
            for other in others:
                other.spawn()
            assert restore.wait(2 * TIMEOUT_S) == 0, output.read_text()
        finally:
            restore.kill()


def test_a_restore_outlasts_the_loss_of_the_quorum(tmp_path):
    backup = make_backup(tmp_path, mib=30)
    with Cluster(tmp_path / "new") as cluster:
        node = cluster.nodes[-1]
        before = node.metric(LOG_INDEX)
        restore_across_outage(cluster, backup, lambda: node.metric(LOG_INDEX) > before + 5)
        assert node.metric(LOG_INDEX) < before + 200, "the parts are large"
        for each in cluster.nodes:
            assert_restored(each, backup)


def test_restoring_files_outlasts_the_loss_of_the_quorum(tmp_path):
    backup = tmp_path / "backup"
    with Node(tmp_path / "old", UPLOADS) as old:
        client = available(old, *old.add_user())
        contents = [random.randbytes(100_000) for _ in range(100)]
        files = {upload(client, content): content for content in contents}
        old.run("backup", backup)
    with Cluster(tmp_path / "new", UPLOADS) as cluster:
        first, _, last = cluster.nodes
        has_file = lambda: any(path.is_file() for path in (last.directory / "data/uploads").glob("*"))
        restore_across_outage(cluster, backup, has_file)
        cluster.start()
        assert all(fetch(url.replace(old.address, first.address)) == content for url, content in files.items())


@needs_release
@pytest.mark.parametrize(("server", "command"), [(ReleasedNode, Node), (Node, ReleasedNode)])
def test_the_command_and_the_cluster_may_be_of_different_releases(tmp_path, server, command):
    backup = make_backup(tmp_path, mib=3, kind=ReleasedNode)
    with Cluster(tmp_path / "new", kind=server) as cluster:
        first, _, last = cluster.nodes
        client = command(tmp_path / "client")
        client.config_file = first.config_file
        client.run("restore", backup)
        assert_restored(last, backup)
