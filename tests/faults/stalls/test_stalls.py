"""Housekeeping and slow followers do not hold up chats. `make test-stalls` runs it on an idle machine."""

import base64
import concurrent.futures
import contextlib
import pathlib
import random
import shutil
import signal
import statistics
import subprocess
import tempfile
import time

import pytest

from harness.client import Client
from harness.node import Cluster, Node
from harness.wait import TIMEOUT_S, eventually, until

MIB = 1 << 20
# A whole table takes 0.6 to 1.2 s at this speed.
BYTES_PER_US, SYNC_US = 50, 500
MAX_SYNC_BYTES = 3 * MIB
# About ten syncs of 1 MiB.
MAX_CHAT_S = 0.25
LARGE_TEXT = base64.b64encode(random.Random(1).randbytes(45_000)).decode()
FILLERS = 4
# Eight flushes start a compaction, which ends after about 650 MiB. The fastest filler writes a third of that.
MAX_FILL_BYTES = 1_400 * MIB
MEMORY, MAX_FILE_BYTES = "/dev/shm", 6_000 * MIB
# A follower is frozen for less time than the others need to declare it down.
FROZEN_CHATS = 40


class Pair:
    """Two users, of whom one writes to the other."""

    def __init__(self, sender_node, recipient_node):
        self.sender, self.recipient = (
            Client(node).open().log_in(node.add_user()) for node in (sender_node, recipient_node)
        )

    def chat(self, text="hello"):
        """Returns the seconds until the message has arrived."""
        began = time.monotonic()
        self.sender.chat(self.recipient.jid, text)
        assert self.recipient.body() == text
        return time.monotonic() - began


@pytest.fixture(scope="module")
def slow_disk(tmp_path_factory):
    library, source = tmp_path_factory.mktemp("disk") / "slow.so", pathlib.Path(__file__).with_name("slow_disk.c")
    speeds = [f"-DBYTES_PER_US={BYTES_PER_US}", f"-DSYNC_US={SYNC_US}"]
    subprocess.run(["cc", "-O2", "-Wall", "-Werror", "-shared", "-fPIC", *speeds, "-o", library, source], check=True)
    return library


@pytest.fixture
def folder():
    """A folder in memory, if there is space. Even without syncs, a real disk adds its stalls to the simulated ones."""
    with tempfile.TemporaryDirectory(dir=MEMORY if shutil.disk_usage(MEMORY).free > MAX_FILE_BYTES else None) as name:
        yield pathlib.Path(name)


def leads_both_groups(node):
    return all(node.metric(f'althing_raft_is_leader{{group="{group}"}}') for group in ("routes", "store"))


def syncs(node):
    """The bytes and the path of each sync."""
    lines = (node.directory / "syncs").read_text().split("\n")[:-1]
    return [(int(size), path) for size, path in (line.split(" ", 1) for line in lines)]


def has_compacted(node):
    """Whether a table that a flush has written is gone again."""
    tables = {path for size, path in syncs(node) if "/tables/" in path and size >= MIB}
    return any(not pathlib.Path(path).exists() for path in tables)


# Promise 21.
@pytest.mark.parametrize("size", [1, 3])
def test_flushes_and_compaction_delay_no_chat_by_more_than_a_few_small_syncs(folder, slow_disk, size):
    server = Node(folder) if size == 1 else Cluster(folder)
    nodes = [server] if size == 1 else server.nodes
    for node in nodes:
        node.environment = {"LD_PRELOAD": str(slow_disk), "SLOW_DISK_LOG": str(node.directory / "syncs")}
    with server, concurrent.futures.ThreadPoolExecutor(FILLERS) as pool:
        if size > 1:
            # After a minute, the leader of both groups hands one over, which delays chats too.
            until(lambda: not any(map(leads_both_groups, nodes)), "the leaders are apart", 60 + TIMEOUT_S)
        quiet, *fillers = (Pair(nodes[number % size], nodes[(number + 1) % size]) for number in range(FILLERS + 1))
        for node in nodes:
            (node.directory / "syncs").touch()
        durations, is_filling = [], True

        def fill(pair):
            for _ in range(MAX_FILL_BYTES // FILLERS // len(LARGE_TEXT)):
                if is_filling:
                    pair.chat(LARGE_TEXT)

        filling = [pool.submit(fill, pair) for pair in fillers]
        try:
            while not all(map(has_compacted, nodes)):
                assert not any(filler.done() for filler in filling), "the store was not compacted"
                durations += [quiet.chat() for _ in range(100)]
        finally:
            is_filling = False
            for filler in filling:
                filler.result()
        largest = max(sync for node in nodes for sync in syncs(node))
        print(f"{len(durations)} chats, the slowest {max(durations):.3f} s; the largest sync: {largest}")
        assert largest[0] <= MAX_SYNC_BYTES
        assert max(durations) <= MAX_CHAT_S


@contextlib.contextmanager
def frozen(node):
    node.process.send_signal(signal.SIGSTOP)
    try:
        yield
    finally:
        node.process.send_signal(signal.SIGCONT)


# Promise 21.
def test_a_frozen_follower_delays_chats_once_and_briefly(tmp_path):
    with Cluster(tmp_path) as cluster:
        (leader,) = (node for node in cluster.nodes if node.metric('althing_raft_is_leader{group="store"}'))
        followers, pair = [node for node in cluster.nodes if node is not leader], Pair(leader, leader)
        applied = lambda: {node.metric('althing_raft_applied_index{group="store"}') for node in cluster.nodes}
        # The follower that was frozen last is the spare one. So the second round freezes the other role than the third.
        for follower in (followers[0], followers[0], followers[1]):
            usual = statistics.median(pair.chat() for _ in range(FROZEN_CHATS))
            with frozen(follower):
                durations = [pair.chat() for _ in range(FROZEN_CHATS)]
            median = statistics.median(durations)
            print(f"usually {usual:.4f} s; frozen: median {median:.4f} s, at most {max(durations):.4f} s")
            assert max(durations) < usual + 0.08, "a chat has waited for the spare follower's next batch"
            assert median < usual + 0.004, "each chat waits until it is sent to the spare follower"
            eventually(applied, lambda indexes: len(indexes) == 1, "the follower has caught up")
