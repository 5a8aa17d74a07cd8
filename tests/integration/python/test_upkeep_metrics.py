"""The metrics behind the alerts about backups, drains and memory."""

import os
import subprocess
import time

import pytest

from harness.wait import until

pytestmark = pytest.mark.gate

LAST_BACKUP = "althing_last_backup_timestamp_seconds"
DEFERRALS = "althing_drain_deferrals_total"


def test_only_a_complete_backup_is_recorded(own_node, tmp_path):
    with open("/dev/full", "wb") as full:
        assert subprocess.run(own_node.command("backup", "-"), stdout=full, stderr=subprocess.DEVNULL).returncode
    assert not own_node.metric(LAST_BACKUP)
    before = int(time.time())
    own_node.run("backup", tmp_path / "backup")
    own_node.until_metric(LAST_BACKUP, lambda stamp: before <= stamp <= time.time())


def test_another_node_knows_the_backup_after_its_start(cluster, tmp_path):
    first, second, _ = cluster.nodes
    first.run("backup", tmp_path / "backup")
    second.end()
    second.start()
    until(lambda: second.metric(LAST_BACKUP) == first.metric(LAST_BACKUP) > 0)


def test_a_drain_that_would_end_the_majority_is_counted(cluster):
    first, _, last = cluster.nodes
    assert not first.metric(DEFERRALS)
    last.end()
    until(lambda: first.metric("althing_cluster_replicas_may_fail") == 0)
    first.run("drain", "--timeout", 1, fails=True)
    first.until_metric(DEFERRALS, lambda n: n > 0)


def test_the_memory_limit_is_between_the_used_memory_and_that_of_the_machine(own_node):
    limit = until(lambda: own_node.metric("althing_memory_limit_bytes"))
    assert own_node.metric("process_resident_memory_bytes") < limit
    assert limit <= os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
