"""Measures a store with a year of messages beside a small one, on nodes with limited memory. Needs root."""

# The filler (`server/storage/benches/year/`) writes 20 million messages of 10,000 accounts through the store's
# commands, in chronological order. A third are encrypted, 29 % are receipts and markers, and 15 % are in rooms. The
# store is kept in `target/bench/year/store`, and each step works on a copy. A full run takes hours, and needs about
# five times the store's size on disk. To tune the engine without a server, run the filler alone:
# `cargo bench -p althing-storage --bench year` lists its modes.
#
# Most steps first run on a small store with a week of messages, and print the ratios. Each node starts with an empty
# page cache, in a cgroup of 1 GiB. If cgroups are unavailable, the first line of the output says so.
#
# - `size`: bytes on disk per message
# - `day`: a day of phones for 4,000 of the accounts, with expiry
# - `pages`, `search`: cold archive pages, and a search without matches
# - `restart`, `backup`, `restore`: duration and CPU time on a single server
# - `delete`: deleting an account that has 1 % of all messages
# - `retention`: a lower retention period, until at least half of the expired data's space is free
# - `grow`: growing from one server to three nodes, whose disks are sparse images that stay until `clean`
# - `outage`: a replica that returns after half an hour, just as the leader is killed; a snapshot is a failure
# - `refill`: a wiped replica on disks that are 70 % full, or less if a small store would reach the reserve
# - `reboot`: a replica's restart, before and after its log is filled with 32 KB entries
# - `compare`: whether all rows of the three replicas are equal
#
# Clients chat during `delete`, `retention`, `outage` (except for the election) and `refill`, and a lost message fails
# the step. The remaining steps still run. To compare two releases, run the earlier one with
# `ALTHING_BIN=FILE OPTIONS="--work DIR"`, and then the current one with `OPTIONS="--against DIR"`.

import argparse
import functools
import json
import pathlib
import signal
import subprocess
import sys
import traceback

from day.progress import keep_outer_proc, phase
from harness.node import ROOT
from quota import memory_cgroup
from servers import enter_lab
from year import cluster, phones, single
from year.step import Step
from year.store import Site, fill

SINGLE_STEPS = [single.size, phones.day, single.pages, single.search, single.restart, single.delete, single.retention]
COPY_STEPS = [single.backup, single.restore]
CLUSTER_STEPS = [cluster.grow, cluster.outage, cluster.refill, cluster.reboot, cluster.compare, cluster.clean]
STEPS = {step.__name__: step for step in SINGLE_STEPS + COPY_STEPS + CLUSTER_STEPS}
SMALL = "small"
AGED = "aged"
# These would take long on the small store too, and show nothing there.
ONLY_AGED = ("retention", "outage")
SMALL_MESSAGES_PER_USER = 30
SMALL_DAYS = 7


class Figures:
    """Prints and saves each figure immediately, so that a failure loses none."""

    def __init__(self, work: pathlib.Path, against: pathlib.Path | None) -> None:
        self._work = work
        self._baseline = self._read(against) if against else {}

    @staticmethod
    def _read(work: pathlib.Path) -> dict[tuple[str, ...], float | str]:
        lines = (work / "figures.jsonl").read_text().splitlines()
        return {tuple(key): value for *key, value in map(json.loads, lines)}

    def record(self, step: str, store: str, title: str, value: float | str) -> None:
        with (self._work / "figures.jsonl").open("a") as file:
            print(json.dumps([step, store, title, value]), file=file)
        text = f"{value:,.2f}" if isinstance(value, float) else str(value)
        small = self._read(self._work).get((step, SMALL, title)) if store == AGED else None
        for name, other in ((SMALL, small), ("baseline", self._baseline.get((step, store, title)))):
            if other and not isinstance(other, str) and not isinstance(value, str):
                text += f" ({value / other:.2f} times {name})"
        print(f"{step:9} {store:5} {title}: {text}", flush=True)


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    add = parser.add_argument
    path = lambda text: pathlib.Path(text).resolve()
    add("--steps", nargs="+", choices=STEPS, default=list(STEPS), help="in this order")
    add("--stores", nargs="+", choices=(SMALL, AGED), default=[SMALL, AGED], help="the stores of each step")
    add("--store", type=path, default=ROOT / "target/bench/year/store", help="the aged store; filled if it is missing")
    add("--messages", type=int, default=20_000_000, help="of a new aged store")
    add("--users", type=int, default=10_000, help="of a new aged store")
    add("--filler", help="the filler's binary; otherwise it is built")
    add("--work", type=path, default=ROOT / "target/bench/year", help="for the small store, copies, logs and figures")
    add("--against", type=path, help="the work directory of a run with another binary, for ratios")
    add("--consume", action="store_true", help="move the aged store into the cluster instead of copying it")
    add("--memory-mib", type=int, default=1024, help="of each node, including its page cache; 0 for no limit")
    add("--timeout", type=int, default=7200, help="seconds after which a step fails")
    add("--phones", type=int, default=4000, help="active users of the day")
    add("--seconds", type=float, default=60, help="the measured time of the day")
    add("--rate", type=float, default=50, help="chat messages a second during other steps")
    add("--expire-percent", type=float, default=50, help="the share of the history that the lower retention deletes")
    add("--outage", type=float, default=1800, help="seconds for which a replica is down")
    add("--full-percent", type=float, default=70, help="of the disks during the refill")
    add("--log-mib", type=int, default=2048, help="written to the log before the reboot")
    return parser.parse_args()


def build_filler() -> str:
    command = "cargo bench -p althing-storage --bench year --no-run --message-format json-render-diagnostics".split()
    artifacts = map(json.loads, subprocess.check_output(command, cwd=ROOT).splitlines())
    return next(one["executable"] for one in artifacts if one.get("executable"))


class StepTimeoutError(Exception):
    """Unlike TimeoutError it is no OSError, which polling loops ignore."""


def time_out(*_: object) -> None:
    raise StepTimeoutError


def run(step: Step) -> bool:
    step.folder.mkdir(parents=True, exist_ok=True)
    signal.alarm(step.options.timeout)
    try:
        with phase(f"{step.name}, {step.folder.name}"):
            STEPS[step.name](step)
        return True
    # The other steps still run.
    except Exception as error:
        traceback.print_exc()
        step.record("FAILED", f"{error!r:.500}; logs are in {step.folder}")
        return False
    finally:
        signal.alarm(0)


def main() -> None:
    options = parse_options()
    if not options.filler:
        # The script starts again in the lab, which has no network.
        sys.argv += ["--filler", build_filler()]
    keep_outer_proc()
    enter_lab({})
    signal.signal(signal.SIGALRM, time_out)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    if options.memory_mib:
        try:
            with memory_cgroup(options.memory_mib):
                print(f"Each node has {options.memory_mib} MiB, including its page cache.", flush=True)
        except OSError as error:
            print(f"Memory is NOT limited ({error}). Nodes only start with an empty page cache.", flush=True)
            options.memory_mib = 0
    sources = {AGED: options.store, SMALL: options.work / "small-store"}
    fill(options.filler, options.store, options.users, options.messages, 365)
    if SMALL in options.stores:
        users = Site.read(options.store).users
        fill(options.filler, sources[SMALL], users, users * SMALL_MESSAGES_PER_USER, SMALL_DAYS)
    figures = Figures(options.work, options.against)
    outcomes = [
        run(Step(name, options, sources[store], options.work / store, functools.partial(figures.record, name, store)))
        for name in options.steps
        for store in options.stores
        if store == AGED or name not in ONLY_AGED
    ]
    sys.exit(not all(outcomes))


if __name__ == "__main__":
    main()
