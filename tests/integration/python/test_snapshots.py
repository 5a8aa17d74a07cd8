"""Promise 27: a new, wiped or stale replica receives the store, on any disk that holds it and between releases."""

import base64
import random
import shutil
import signal

import pytest

from harness.disks import resize, small_disk
from harness.node import Cluster
from harness.released import Node07, ReleasedNode, needs_0_7, needs_release
from harness.sources import available
from harness.wait import until

pytestmark = pytest.mark.gate

STREAMED = "receiving a streamed snapshot"
INSTALLED = "snapshot installed"
RESERVE_MIB = 16


class Mailbox:
    """An offline account with stored chats, which compress by no more than a quarter."""

    def __init__(self, node, count, size=3_000):
        self.owner = node.add_user()
        self.texts = [base64.b64encode(random.randbytes(size)).decode() for _ in range(count)]
        sender = available(node, *node.add_user())
        for text in self.texts:
            sender.chat(self.owner.jid, text)
            sender.sync()
        sender.close()

    def check(self, node):
        client = available(node, *self.owner)
        for text in self.texts:
            assert client.body() == text
        client.close()


def until_redundant(cluster):
    cluster.start()
    for node in cluster.nodes:
        node.until_metric("althing_cluster_replicas_may_fail", lambda count: count == 1)


def grow(cluster):
    """Bootstraps the cluster from a single server. Returns two mailboxes that only a snapshot can copy."""
    first = cluster.nodes[0]
    first.configure("cluster.enabled = false")
    first.start()
    mailboxes = [Mailbox(first, 10) for _ in range(2)]
    first.end(signal.SIGTERM)
    first.configure()
    for node in cluster.nodes:
        node.spawn()
    until(lambda: first.get("/livez") and first.execute("cluster", "init", code=None).returncode == 0, "cluster init")
    until_redundant(cluster)
    return mailboxes


def replace_disk(cluster, node):
    node.end(signal.SIGTERM)
    shutil.rmtree(node.directory / "data")
    (node.directory / "log").unlink()
    until_redundant(cluster)
    node.until_logged(INSTALLED)


@pytest.fixture
def prepare(tmp_path, request):
    """Creates a cluster without starting it."""

    def create(*arguments, **options):
        cluster = Cluster(tmp_path, *arguments, **options)
        request.addfinalizer(cluster.end)
        return cluster

    return create


def test_a_growing_cluster_streams_to_both_new_replicas(prepare):
    cluster = prepare()
    for node, mailbox in zip(cluster.nodes[1:], grow(cluster)):
        node.until_logged(STREAMED)
        mailbox.check(node)
    assert "cannot send a snapshot" not in cluster.nodes[0].log


@needs_release
def test_snapshots_pass_to_and_from_the_last_release(prepare):
    cluster = prepare(kind=ReleasedNode)
    first, old, new = cluster.nodes
    new.is_upgraded = True
    from_release, to_release = grow(cluster)
    new.until_logged(INSTALLED)
    from_release.check(new)

    first.change_release(True)
    until_redundant(cluster)
    replace_disk(cluster, old)
    to_release.check(old)


@needs_release
@pytest.mark.slow
def test_a_replica_that_is_filled_during_an_upgrade_can_be_rolled_back(prepare):
    cluster = prepare(kind=ReleasedNode)
    first, old, new = cluster.nodes
    before, after = grow(cluster)
    # The node of the last release restarts last, so that an upgraded one leads.
    for node in (first, new, old):
        node.change_release(node is not old)
        until_redundant(cluster)
    follower = new if first.metric('althing_raft_is_leader{group="store"}') else first
    replace_disk(cluster, follower)
    follower.change_release(False)
    until_redundant(cluster)
    before.check(follower)

    for node in (follower, old):
        node.change_release(True)
        until_redundant(cluster)
    replace_disk(cluster, old)
    old.until_logged(STREAMED)
    after.check(old)


@needs_0_7
@pytest.mark.slow
def test_an_earlier_release_refuses_a_streamed_store_and_leaves_it_intact(prepare):
    cluster = prepare(kind=Node07)
    for node in cluster.nodes:
        node.is_upgraded = True
    mailboxes = grow(cluster)
    node = cluster.nodes[2]
    node.until_logged(STREAMED)
    first_generation = node.directory / "data/store-fjall/keyspaces/1"
    until(lambda: not first_generation.exists(), "the replaced rows are deleted")
    received = node.log.count(STREAMED)
    for mailbox in mailboxes:
        node.end(signal.SIGTERM)
        node.is_upgraded = False
        # The first refusal leaves an empty keyspace in place of the replaced rows.
        for _ in range(2):
            assert "start the release that wrote it" in node.run("run", fails=True)
        node.change_release(True)
        until_redundant(cluster)
        mailbox.check(node)
    assert node.log.count(STREAMED) == received


# Promise 27.
@pytest.mark.slow
def test_a_stale_replica_without_room_for_two_copies_rejoins_as_a_new_member(prepare):
    # The store has 86 MiB. A replica counts its memory table of up to 60 MiB as half, and flushes it at a random size.
    # So an estimate can be 30 MiB too low: the spare space is more than that, but less than any estimate.
    spare_mib = 42
    cluster = prepare(f"storage = {{ reserve_mib = {RESERVE_MIB}, cache_mib = 8 }}")
    first, second, stale = cluster.nodes
    for node in cluster.nodes:
        node.environment["ALTHING_TEST_SHORT_LOG"] = "20"
    ids = lambda: {member["id"] for member in first.members() if member["name"] == "node-2"}
    with small_disk(stale.directory / "data", "mode=700", "size=800m") as disk:
        until_redundant(cluster)
        old_ids = ids()
        mailboxes = [Mailbox(first, 50, 45_000) for _ in range(30)]
        stale.end(signal.SIGTERM)
        missed = Mailbox(first, 100)

        # Without the others, the node can measure its disk, but not catch up.
        cluster.end()
        stale.spawn()
        until(lambda: stale.get("/metrics"), "the node has started")
        stale.until_metric("althing_storage_free_bytes")
        free = int(stale.metric("althing_storage_free_bytes"))
        resize(disk, shutil.disk_usage(disk).total - free + ((RESERVE_MIB + spare_mib) << 20))
        first.spawn()
        second.spawn()
        until(lambda: "its disk has room for" in first.log + second.log, "the refusal")
        stale.until_logged("its disk cannot hold a second copy")
        stale.until_logged(INSTALLED)
        until_redundant(cluster)
        until(lambda: ids().isdisjoint(old_ids), "the old ID is removed")
        for mailbox in (mailboxes[0], mailboxes[-1], missed):
            mailbox.check(stale)
