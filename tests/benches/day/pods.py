"""Adds pods to a cluster during a day of phones, and reports the work of each pod. Needs root."""

# Promise 16.
#
# This runs a day of phones on three pods, and grows the cluster to six and then nine (`PODS`) while the load continues.
# The pods are processes on one machine, and the first three are the replicas. Each new connection goes to the next
# ready pod, as behind a round-robin load balancer. When balancing closes a connection, the phone resumes its stream
# immediately. The run fails if a message is lost or duplicated, or a stream cannot be resumed.
#
# Each size is measured for `SECONDS` (30), once balancing has had 15 s to start, and all pods have reported for 9 s
# that it is resting. If that takes over five minutes, the size is measured anyway, and the table says so. The results
# are `pods.md`, `pods.json`, and a picture of each pod's CPU usage over time, such as `pods-embedded.svg`.
#
# - To shorten the setup, `USERS` (1,000) users with small archives cause the traffic of `PHONES` (10,000) phones. The
#   figures therefore show how traffic is divided, but not the cost of many sessions or a large store.
# - The accounts and their history are kept as a backup in `target/bench/day/` (`CACHE`). A baseline writes its own, in
#   `baseline/`, which both builds then restore. Delete that folder before you use an older baseline.
# - The push service stays connected to the third pod.
# - PostgreSQL has 512 MB of buffers, its default connection limit and no standby. It flushes each commit.
# - `BASELINE` adds a run of another build, which starts at the largest size, and compares CPU time and message latency.
#   With `PODS="1 3"`, it also compares a single server.
# - `RUNS` repeats all runs, so the builds alternate. The table has the medians, and the per-pod figures of the run with
#   the median CPU time.

import argparse
import gc
import pathlib
import sys
import traceback
from collections.abc import Callable

from day.plan import Population
from day.pods_cluster import ARCHIVED, prepare_backup, restored_pods
from day.pods_plot import plot
from day.pods_report import STORES, Run, tables, to_json
from day.pods_trial import PodTrial
from day.progress import keep_outer_proc, phase
from day.run import parse_with_load
from day.subject import ADDRESSES
from harness.node import binary
from servers import DATABASE_PACKAGES, enter_lab, report


def measure(run: Run, backup: pathlib.Path, options: argparse.Namespace, save: Callable[[], None]) -> None:
    """Restores the backup into a new cluster, and fills in the figures of the run."""
    program = options.baseline if run.is_baseline else pathlib.Path(binary())
    population = Population(options.users, ARCHIVED)
    try:
        with restored_pods(program, backup, population, run.store, run.sizes) as pods:
            PodTrial(pods, options, run, save).run()
    # The other runs still take place.
    except Exception:
        traceback.print_exc()
        run.has_failed = True


def plan_runs(options: argparse.Namespace) -> list[Run]:
    """One cluster grows through all sizes. A single server cannot grow."""
    sizes = sorted(set(options.pods))
    separate = [size for size in sizes if size == 1]
    growing = [size for size in sizes if size not in separate]
    compared = [size for size in sizes if size in (1, sizes[-1])] if options.baseline else []

    # The builds take turns, so that other load on the machine affects both alike.
    runs = []
    for store in options.stores * options.runs:
        runs += [Run(store, [size]) for size in separate]
        if growing:
            runs.append(Run(store, growing))
        runs += [Run(store, [size], is_baseline=True) for size in compared]
    return runs


def write_results(runs: list[Run], options: argparse.Namespace) -> None:
    load = f"the traffic of {options.phones:,} phones from {options.users:,} users, measured for {options.seconds:g} s"
    options.output.mkdir(parents=True, exist_ok=True)
    (options.output / "pods.json").write_text(to_json(runs, load))
    (options.output / "pods.md").write_text(tables(runs, load))
    for run in runs:
        if len(run.measurements) > 1:
            (options.output / f"pods-{run.store}.svg").write_text(plot(run, options.phones) + "\n")


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    add = parser.add_argument
    sizes = [1, *range(3, len(ADDRESSES) + 1)]
    add("--pods", nargs="+", type=int, choices=sizes, default=[3, 6, 9], help="cluster sizes")
    add("--stores", nargs="+", choices=STORES, default=list(STORES), help="storage backends")
    add("--phones", type=int, default=10_000, help="the users cause the traffic of this many phones")
    add("--baseline", type=pathlib.Path, help="another build, which is measured at the largest size and at 1")
    add("--runs", type=int, default=1, help="runs of each cluster; the table has their medians")
    add("--rest-timeout", type=float, default=300, help="the longest wait for balancing to rest, in seconds")
    options = parse_with_load(parser, users=1_000, seconds=30)

    if options.runs < 1:
        parser.error("the runs must be at least 1")
    if options.phones < options.users:
        parser.error("there must be at least as many phones as users")
    if options.baseline and not options.baseline.is_file():
        parser.error(f"the baseline {options.baseline} is not a file")
    return options


def main() -> None:
    options = parse_options()
    keep_outer_proc()
    enter_lab({"postgresql": DATABASE_PACKAGES["postgresql"]} if "postgres" in options.stores else {})
    # A collection would count as latency.
    gc.disable()

    backup = prepare_backup(options.cache, Population(options.users, ARCHIVED), options.baseline)
    runs = plan_runs(options)
    for run in runs:
        gc.collect()
        with phase(run.title()):
            measure(run, backup, options, lambda: write_results(runs, options))
        write_results(runs, options)

    print((options.output / "pods.md").read_text(), end="")
    report(f"the tables, figures and pictures are in {options.output}")
    if failed := [run.title() for run in runs if run.has_failed]:
        sys.exit(f"failed: {'; '.join(failed)}")


if __name__ == "__main__":
    main()
