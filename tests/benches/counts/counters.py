"""Reads the counters of a deployment. Each value is the sum of all nodes since their start."""

import collections
import contextlib
import pathlib
import re
import socket
import subprocess
from collections.abc import Callable, Sequence
from typing import NamedTuple

from counts.deployment import CountedNode
from harness.node import CLUSTER_PORT
from harness.wait import TIMEOUT_S

Counts = dict[str, int]
Nodes = Sequence[CountedNode]

ALLOCATIONS, LINK_BYTES, SYSTEM_CALLS, INSTRUCTIONS = "allocations", "link bytes", "system calls", "instructions"
STORE_READS, STORE_WRITES, TASKS = "store reads", "store writes", "tasks"
WAKE_UPS, FLUSHES = "wake-ups", "flushes"
# The start of each counter's lines in the metrics.
METRICS = {
    STORE_READS: 'althing_storage_duration_seconds_count{op="read"}',
    STORE_WRITES: 'althing_storage_duration_seconds_count{op="write"}',
    TASKS: "althing_tasks_run_total",
}
# Grows when a Raft group gets another leader.
TERMS = "terms"


def read_metrics(nodes: Nodes) -> Counts:
    """This causes work in the nodes, so it must not happen between two readings of another counter."""
    prefixes = METRICS | {TERMS: "althing_raft_term"}
    counts = collections.Counter(dict.fromkeys(prefixes, 0))
    for node in nodes:
        page = node.get("/metrics")
        assert page, f"{node.address} serves no metrics"
        for name, prefix in prefixes.items():
            values = re.findall(rf"\n{re.escape(prefix)}.* (\d+)$", page, re.MULTILINE)
            counts[name] += sum(map(int, values))
    return dict(counts)


def _read_allocations(node: CountedNode) -> int:
    with socket.socket(socket.AF_UNIX) as counter:
        counter.settimeout(TIMEOUT_S)
        counter.connect(str(node.allocations_socket))
        return int.from_bytes(counter.recv(8), "little")


def _read_link_bytes(nodes: Nodes) -> int:
    """The TCP payload in both directions, as the accepting ends have counted it."""
    ends = " or ".join(f"src {node.address}:{CLUSTER_PORT}" for node in nodes)
    sockets = subprocess.check_output(["ss", "--tcp", "--info", "--numeric", ends], text=True)
    return sum(map(int, re.findall(r"\bbytes_(?:sent|received):(\d+)", sockets)))


def _read_wake_ups(node: CountedNode) -> int:
    """The voluntary context switches of the node's threads. Being preempted on a busy machine is not among them."""
    total = 0
    for thread in pathlib.Path(f"/proc/{node.pid}/task").iterdir():
        # An idle thread of a pool may end. The window's count is then too low, which a rank ignores.
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            status = (thread / "status").read_text()
            total += sum(map(int, re.findall(r"^voluntary_ctxt_switches:\s+(\d+)", status, re.MULTILINE)))
    return total


def read_untraced(nodes: Nodes) -> Counts:
    counts = {
        WAKE_UPS: sum(map(_read_wake_ups, nodes)),
        FLUSHES: sum(node.flushes_file.stat().st_size for node in nodes),
    }
    if all(node.allocations_socket.exists() for node in nodes):
        counts[ALLOCATIONS] = sum(map(_read_allocations, nodes))
    if len(nodes) > 1:
        counts[LINK_BYTES] = _read_link_bytes(nodes)
    return counts


def _read_system_calls(nodes: Nodes) -> Counts:
    """strace writes a line when a call begins. An interrupted line continues in one that starts with `<...`."""
    traces = [(node.directory / "trace").read_bytes() for node in nodes]
    return {SYSTEM_CALLS: sum(len(re.findall(rb"^\d+ +\w+\(", trace, re.MULTILINE)) for trace in traces)}


def _read_instructions(nodes: Nodes) -> Counts:
    total = 0
    for node in nodes:
        command = ["vgdb", f"--vgdb-prefix={node.directory}/vgdb", f"--pid={node.pid}", "status", "internal"]
        status = subprocess.run(command, check=True, capture_output=True, text=True, timeout=TIMEOUT_S).stdout
        total += sum(map(int, re.findall(r"^events-\d+: (\d+)", status, re.MULTILINE)))
    return {INSTRUCTIONS: total}


class Tracer(NamedTuple):
    """A program under which the nodes run, and the counter that it provides."""

    wrapper: list[str]
    read: Callable[[Nodes], Counts]


UNTRACED = Tracer([], read_untraced)
TRACERS = {
    SYSTEM_CALLS: Tracer(
        ["strace", "--daemonize", "--follow-forks", "--raw=all", "--output={directory}/trace"], _read_system_calls
    ),
    INSTRUCTIONS: Tracer(
        ["valgrind", "--tool=callgrind", "--callgrind-out-file={directory}/profile", "--vgdb-prefix={directory}/vgdb"],
        _read_instructions,
    ),
}
