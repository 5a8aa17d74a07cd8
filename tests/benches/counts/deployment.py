"""A single server or three nodes, with as little background work as the configuration permits."""

import contextlib
import dataclasses
import os
import pathlib
import subprocess
import tempfile
import time
from collections.abc import Iterator, Sequence

from builds import Build
from harness.node import Cluster, Node
from harness.wait import TIMEOUT_S, until
from usage import cpu_clock

# Heartbeats are rare, no node loses its lease on a busy machine, and the number of cores does not matter.
CONFIG = """
runtime.workers = 1
[cluster]
balance = false
heartbeat_ms = 1000
election_ms = 3000
suspend_ms = 60000
close_ms = 120000
down_ms = 180000
"""


class CountedNode(Build):
    """A node whose server runs under the command `wrapper`, if it has one."""

    wrapper: Sequence[str] = ()

    @property
    def pid(self) -> int:
        assert self.process, "the node does not run"
        return self.process.pid

    @property
    def allocations_socket(self) -> pathlib.Path:
        """Only the binary of `make build` creates it."""
        return self.directory / "allocations"

    @property
    def flushes_file(self) -> pathlib.Path:
        """Grows by one byte with each flush (flushes.c)."""
        return self.directory / "flushes"

    def command(self, *words: object) -> list[str]:
        wrapper = [word.format(directory=self.directory) for word in self.wrapper]
        return wrapper + super().command(*words)


@dataclasses.dataclass(frozen=True)
class Roles:
    """The nodes by their part in the cluster, on which the counts depend. A single server has all roles."""

    store_leader: Node
    # Leads neither Raft group.
    follower: Node
    # Leads the route table, unless the store's leader does.
    other_follower: Node


class Deployment:
    def __init__(self, nodes: list[CountedNode]) -> None:
        self.nodes = nodes

    @property
    def counts_allocations(self) -> bool:
        return self.nodes[0].allocations_socket.exists()

    def roles(self) -> Roles:
        """The current roles. During an election, it waits."""
        if len(self.nodes) == 1:
            return Roles(self.nodes[0], self.nodes[0], self.nodes[0])

        def leader(group: str) -> Node:
            series = f'althing_raft_is_leader{{group="{group}"}} '
            leaders = lambda: [node for node in self.nodes if any(node.samples(series))]
            return until(leaders, f"the group {group} has a leader")[0]

        store_leader = leader("store")
        routes_leader = leader("routes")
        followers = [node for node in self.nodes if node is not store_leader]
        followers.sort(key=lambda node: node is routes_leader)
        return Roles(store_leader, *followers)

    def settle(self) -> None:
        """Waits until no thread of any node has work. One that waits for a core or for the disk does not sleep."""
        deadline = time.monotonic() + TIMEOUT_S
        while True:
            before = self._cpu_ns()
            if all(map(_is_asleep, self.nodes)) and self._cpu_ns() == before:
                return
            assert time.monotonic() < deadline, f"the nodes were not idle once in {TIMEOUT_S} s"
            time.sleep(0.002)

    def _cpu_ns(self) -> int:
        return sum(time.clock_gettime_ns(cpu_clock(node.pid)) for node in self.nodes)


def _is_asleep(node: CountedNode) -> bool:
    for thread in os.listdir(f"/proc/{node.pid}/task"):
        try:
            with open(f"/proc/{node.pid}/task/{thread}/stat", "rb", buffering=0) as stat:
                state = stat.read(128).rpartition(b")")[2].split()[0]
        except (FileNotFoundError, ProcessLookupError):
            return False
        if state != b"S":
            return False
    return True


def _build_flush_counter(directory: str) -> str:
    library = f"{directory}/flushes.so"
    source = pathlib.Path(__file__).with_name("flushes.c")
    subprocess.run(["cc", "-shared", "-fPIC", "-o", library, source], check=True)
    return library


@contextlib.contextmanager
def deploy(size: int, program: str, wrapper: Sequence[str] = ()) -> Iterator[Deployment]:
    """Runs `size` nodes of the binary `program`."""
    with tempfile.TemporaryDirectory(prefix="althing-counts-") as directory:
        server = CountedNode(directory, CONFIG) if size == 1 else Cluster(directory, CONFIG, size, CountedNode)
        members = server.nodes if isinstance(server, Cluster) else [server]
        nodes = [node for node in members if isinstance(node, CountedNode)]
        flush_counter = _build_flush_counter(directory)
        for node in nodes:
            node.program = program
            node.wrapper = wrapper
            node.environment["ALTHING_TEST_ALLOCATIONS"] = str(node.allocations_socket)
            node.environment |= {"LD_PRELOAD": flush_counter, "FLUSHES_FILE": str(node.flushes_file)}
            node.flushes_file.touch()
            # The cluster has replaced this section.
            node.configure(CONFIG)

        with server:
            yield Deployment(nodes)
