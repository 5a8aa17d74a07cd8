"""What processes use, read from /proc (proc(5))."""

import contextlib
import os
import pathlib
import time
from collections.abc import Iterable, Iterator
from typing import Protocol


class Process(Protocol):
    @property
    def pid(self) -> int: ...


def cpu_clock(pid: int) -> int:
    """What clock_getcpuclockid(3) returns on Linux. The clock counts nanoseconds, and includes ended threads."""
    return ~pid << 3 | 2


def cpu_s(processes: Iterable[Process]) -> float:
    """The user and system time of these processes and of all their descendants, also the ended ones."""
    parents: dict[int, int] = {}
    seconds: dict[int, float] = {}
    # The time of a process moves to its parent when it ends. If that happens meanwhile, all are read again.
    while (ids := {int(name) for name in os.listdir("/proc") if name.isdigit()}) != set(parents):
        parents = {}
        for pid in ids:
            with contextlib.suppress(OSError):
                fields = pathlib.Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
                ended_s = sum(map(int, fields[13:15])) / os.sysconf("SC_CLK_TCK")
                seconds[pid] = time.clock_gettime(cpu_clock(pid)) + ended_s
                parents[pid] = int(fields[1])

    def total(pid: int) -> float:
        return seconds[pid] + sum(total(child) for child, parent in parents.items() if parent == pid)

    return sum(total(process.pid) for process in processes)


def with_descendants(pid: int) -> Iterator[int]:
    """A process, followed by its descendants."""
    yield pid
    # A thread or a descendant may end meanwhile.
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):
        for children in pathlib.Path(f"/proc/{pid}").glob("task/*/children"):
            for child in children.read_text().split():
                yield from with_descendants(int(child))


def resident_bytes(process: Process) -> int:
    """The resident set size (RSS)."""
    return int(pathlib.Path(f"/proc/{process.pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")


def anonymous_bytes(process: Process) -> int:
    """The RSS without mapped files, which the kernel evicts and reloads at any time."""
    _, resident, mapped, *_ = map(int, pathlib.Path(f"/proc/{process.pid}/statm").read_text().split())
    return (resident - mapped) * os.sysconf("SC_PAGE_SIZE")


def proportional_bytes(pid: int) -> int:
    """The proportional set size (PSS) of a process and its descendants, in which shared memory counts once."""
    total = 0
    for one in with_descendants(pid):
        # A descendant may end meanwhile.
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            rollup = pathlib.Path(f"/proc/{one}/smaps_rollup").read_text()
            total += int(rollup.partition("Pss:")[2].split()[0]) * 1024
    return total


def descriptors(process: Process) -> int:
    return len(os.listdir(f"/proc/{process.pid}/fd"))


def threads(process: Process) -> int:
    return len(os.listdir(f"/proc/{process.pid}/task"))


def disk_bytes(process: Process) -> int:
    """The space that the files below its working directory take."""
    total = 0
    for folder, _, names in os.walk(f"/proc/{process.pid}/cwd/"):
        for name in names:
            with contextlib.suppress(FileNotFoundError):
                total += os.lstat(os.path.join(folder, name)).st_blocks * 512
    return total
