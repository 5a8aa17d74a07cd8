"""Limits the CPU time of a process with a cgroup, as Kubernetes does for `resources.limits.cpu`. Needs root."""

import contextlib
import pathlib
import tempfile
from collections.abc import Iterator

from usage import Process

CGROUPS = pathlib.Path("/sys/fs/cgroup")
# The default period of the kernel and of Kubernetes.
PERIOD_US = 100_000


def own_cgroup() -> pathlib.Path:
    """The cgroup of this process in the hierarchy of the CPU controller."""
    rows = [row.split(":", 2) for row in pathlib.Path("/proc/self/cgroup").read_text().splitlines()]
    paths = {name: path.lstrip("/") for _, names, path in rows for name in names.split(",")}
    return CGROUPS / "cpu" / paths["cpu"] if "cpu" in paths else CGROUPS / paths[""]


@contextlib.contextmanager
def limited_cgroup(percent: float) -> Iterator[pathlib.Path]:
    """An empty cgroup that may use this percentage of a core. Raises OSError if the system does not allow one."""
    own = own_cgroup()
    is_v2 = (own / "cgroup.controllers").exists()
    # In version 2, only the root can have both processes and children with limits.
    parent = own.parent if is_v2 and own != CGROUPS else own
    group = pathlib.Path(tempfile.mkdtemp(prefix="althing-bench-", dir=parent))
    try:
        (group / ("cpu.max" if is_v2 else "cpu.cfs_quota_us")).write_text(str(round(PERIOD_US * percent / 100)))
        yield group
    finally:
        group.rmdir()


@contextlib.contextmanager
def cpu_quota(process: Process, percent: float) -> Iterator[None]:
    with limited_cgroup(percent) as group:
        (group / "cgroup.procs").write_text(str(process.pid))
        try:
            yield
        finally:
            with contextlib.suppress(ProcessLookupError):
                (own_cgroup() / "cgroup.procs").write_text(str(process.pid))
