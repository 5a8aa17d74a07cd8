"""Limits the CPU time or memory of processes with a cgroup, as Kubernetes does for `resources.limits`. Needs root."""

import contextlib
import pathlib
import tempfile
from collections.abc import Iterable, Iterator

from usage import Process, with_descendants

CGROUPS = pathlib.Path("/sys/fs/cgroup")
# With the default of 100 ms, a throttled node would stall each hop of a message for most of the latency limit.
PERIOD_US = 10_000
# The kernel refuses a quota below 1 ms.
MIN_PERCENT = 100 * 1000 // PERIOD_US


def own_cgroup(controller: str = "cpu") -> pathlib.Path:
    """The cgroup of this process in the hierarchy of a controller."""
    rows = [row.split(":", 2) for row in pathlib.Path("/proc/self/cgroup").read_text().splitlines()]
    paths = {name: path.lstrip("/") for _, names, path in rows for name in names.split(",")}
    return CGROUPS / controller / paths[controller] if controller in paths else CGROUPS / paths[""]


def is_version_2(group: pathlib.Path) -> bool:
    return (group / "cgroup.controllers").exists()


@contextlib.contextmanager
def new_cgroup(controller: str) -> Iterator[pathlib.Path]:
    """An empty cgroup. Raises OSError if the system does not allow one."""
    own = own_cgroup(controller)
    # In version 2, only the root can have both processes and children with limits.
    parent = own.parent if is_version_2(own) and own != CGROUPS else own
    group = pathlib.Path(tempfile.mkdtemp(prefix="althing-bench-", dir=parent))
    try:
        yield group
    finally:
        group.rmdir()


@contextlib.contextmanager
def memory_cgroup(mib: int) -> Iterator[pathlib.Path]:
    """A new cgroup that may use this much memory, including the page cache."""
    with new_cgroup("memory") as group:
        (group / ("memory.max" if is_version_2(group) else "memory.limit_in_bytes")).write_text(str(mib << 20))
        yield group


def move(pids: Iterable[int], group: pathlib.Path) -> None:
    for pid in pids:
        with contextlib.suppress(ProcessLookupError):
            (group / "cgroup.procs").write_text(str(pid))


@contextlib.contextmanager
def cpu_quota(processes: Iterable[Process], percent: float) -> Iterator[None]:
    """Lets these processes and their descendants together use this percentage of a core."""
    quota_us = round(PERIOD_US * percent / 100)
    with new_cgroup("cpu") as group:
        if is_version_2(group):
            (group / "cpu.max").write_text(f"{quota_us} {PERIOD_US}")
        else:
            (group / "cpu.cfs_period_us").write_text(str(PERIOD_US))
            (group / "cpu.cfs_quota_us").write_text(str(quota_us))

        try:
            move((pid for process in processes for pid in with_descendants(process.pid)), group)
            yield
        finally:
            # A process may fork while the others are moved out.
            while pids := (group / "cgroup.procs").read_text().split():
                move(map(int, pids), own_cgroup())
