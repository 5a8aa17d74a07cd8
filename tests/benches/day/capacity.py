"""Finds the most messages per second that a cluster serves under a CPU quota, with a p99 below 250 ms. Needs root."""

# The load is that of `pods.py`: 1,000 users whose clock runs fast, with TLS, resumptions, push notifications and
# presence. Messages are texts, receipts and markers, as their recipients count them.
#
# The quota has a period of 10 ms. It applies to each node, or with `--total` to all nodes and the database together.
# Each step lasts 30 s, and the search bisects to 5 %. A step is sustained if the p99 of texts to connected phones is
# below 250 ms, and that of resumptions below 2 s. A step in which the generator lagged is discarded, and repeated.
#
# A run counts only if every message has arrived in the end, and is in the archives.

import argparse
import contextlib
import dataclasses
import gc
import json
import pathlib
import signal
import statistics
import sys
import traceback
from collections.abc import Iterator
from typing import Self

from day.balancers import BALANCERS
from day.capacity_search import PRECISION, Search
from day.capacity_trial import CapacityTrial, Quota
from day.plan import Population
from day.pods_cluster import ARCHIVED, REPLICAS, prepare_backup, restored_pods
from day.progress import keep_outer_proc, phase
from day.run import load_of, parse_with_load
from day.stores import Store
from day.subject import ADDRESSES, Subject
from harness.node import binary
from quota import MIN_PERCENT, cpu_quota
from servers import DATABASE_PACKAGES, BenchLab, enter_lab, report
from table import markdown

# With `split`, the store is embedded, and clients connect only to the pods without a replica.
KINDS = ("embedded", "split", "postgres", "ejabberd")
EJABBERD_SETUP = "ejabberd-three"
# The first run of a cluster searches in wide strides. Later ones start at its result.
WIDE_STRIDE = 1.2


@dataclasses.dataclass(frozen=True)
class Cluster:
    kind: str
    nodes: int
    is_baseline: bool = False

    @classmethod
    def parse(cls, text: str) -> Self:
        kind, _, nodes = text.partition(":")
        sizes = {"ejabberd": [REPLICAS], "split": range(2 * REPLICAS, len(ADDRESSES) + 1)}
        allowed = sizes.get(kind, range(REPLICAS, len(ADDRESSES) + 1))
        if kind not in KINDS or nodes not in map(str, allowed):
            raise argparse.ArgumentTypeError(
                f"'{text}' is none of embedded:3 to 9, postgres:3 to 9, split:6 to 9, and ejabberd:3"
            )
        return cls(kind, int(nodes))

    def __str__(self) -> str:
        return f"{self.kind}:{self.nodes}{', baseline' if self.is_baseline else ''}"


@dataclasses.dataclass
class Side:
    """A cluster behind a load balancer, with one search for each quota and completed run."""

    cluster: Cluster
    balancer: str
    searches: dict[Quota, list[Search]]

    def __str__(self) -> str:
        return f"{self.cluster}, {self.balancer}"

    def next_search(self, quota: Quota, first_phones: int) -> Search:
        found = [best.phones for search in self.searches[quota] if (best := search.best())]
        return Search(statistics.median_low(found), PRECISION) if found else Search(first_phones, WIDE_STRIDE)


@contextlib.contextmanager
def start(cluster: Cluster, options: argparse.Namespace) -> Iterator[Subject]:
    population = Population(options.users, ARCHIVED)
    if cluster.kind == "ejabberd":
        store = Store(options.cache.resolve(), EJABBERD_SETUP, population)
        store.prepare()
        with BenchLab.open("certs") as lab, store.serve(lab) as subject:
            yield subject
        return

    program = options.baseline if cluster.is_baseline else pathlib.Path(binary())
    backup = prepare_backup(options.cache, population, options.baseline)
    with restored_pods(program, backup, population, cluster.kind, [cluster.nodes]) as pods:
        yield pods


def measure(side: Side, options: argparse.Namespace) -> None:
    """Adds one run to the side. A run in which a message was lost raises an error, and adds nothing."""
    lowest = min(quota.percent for quota in side.searches)
    searches = {
        quota: side.next_search(quota, round(options.phones * quota.percent / lowest)) for quota in side.searches
    }

    with start(side.cluster, options) as subject:
        endpoints = subject.server.endpoints[REPLICAS if side.cluster.kind == "split" else 0 :]
        balancer = BALANCERS[side.balancer](endpoints)
        CapacityTrial(subject, load_of(options), balancer, searches, options.rest_timeout).run()

    for quota, search in searches.items():
        side.searches[quota].append(search)


def cell(searches: list[Search]) -> str:
    """The median of the runs, followed by each."""
    rates = [best.messages_per_second if (best := search.best()) else 0 for search in searches]
    each = [f"{'' if search.is_precise() else 'at least '}{rate:,.0f}" for search, rate in zip(searches, rates)]
    return f"{statistics.median(rates):,.0f} ({'; '.join(each)})" if searches else "not measured"


def write_results(sides: list[Side], output: pathlib.Path) -> None:
    quotas = [str(quota) for quota in sides[0].searches]
    rows = [[str(side), *map(cell, side.searches.values())] for side in sides]
    steps = {str(side): {str(quota): searches for quota, searches in side.searches.items()} for side in sides}

    output.mkdir(parents=True, exist_ok=True)
    (output / "capacity.md").write_text(f"Messages per second: median (each run)\n\n{markdown(quotas, rows)}\n")
    (output / "capacity.json").write_text(json.dumps(steps, default=dataclasses.asdict, indent=1) + "\n")


def plan_sides(options: argparse.Namespace) -> list[Side]:
    clusters = []
    for cluster in options.clusters:
        clusters.append(cluster)
        if options.baseline and cluster.kind in ("embedded", "postgres"):
            clusters.append(dataclasses.replace(cluster, is_baseline=True))

    quotas = [Quota(percent, options.total) for percent in sorted(options.quotas)]
    return [
        Side(cluster, balancer, {quota: [] for quota in quotas})
        for balancer in options.balancers
        for cluster in clusters
    ]


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    add = parser.add_argument
    clusters = [Cluster("embedded", 3), Cluster("embedded", 6), Cluster("embedded", 9), Cluster("split", 9)]
    add("--clusters", nargs="+", type=Cluster.parse, default=clusters, metavar="KIND:NODES", help=", ".join(KINDS))
    add("--balancers", nargs="+", choices=BALANCERS, default=list(BALANCERS), help="load balancers")
    add("--quotas", nargs="+", type=float, default=[MIN_PERCENT], help="percentages of a core for each node")
    add("--total", action="store_true", help="all nodes and the database share each quota")
    add("--phones", type=int, default=20_000, help="the first step has the traffic of this many phones")
    add("--baseline", type=pathlib.Path, help="another build, for the kinds embedded and postgres")
    add("--runs", type=int, default=3, help="runs of each cluster; the table has their medians")
    add("--rest-timeout", type=float, default=120, help="the longest wait for balancing to rest, in seconds")
    options = parse_with_load(parser, users=1_000, seconds=30)

    if options.runs < 1 or options.phones < 1:
        parser.error("the runs and the phones must be at least 1")
    if options.baseline and not options.baseline.is_file():
        parser.error(f"the baseline {options.baseline} is not a file")
    if min(options.quotas) < MIN_PERCENT:
        parser.error(f"the kernel allows no quota below {MIN_PERCENT} %")
    try:
        with cpu_quota([], MIN_PERCENT):
            pass
    except OSError as error:
        parser.error(f"a quota needs root and a writable cgroup with the CPU controller: {error}")
    return options


def main() -> None:
    options = parse_options()
    keep_outer_proc()
    enter_lab(DATABASE_PACKAGES)
    # The first process of a namespace would ignore the signal, and the cgroups must be removed.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    # A collection would count as latency.
    gc.disable()

    sides = plan_sides(options)
    failed = []
    # The sides take turns, so that a change in the machine's speed affects all alike.
    for side in sides * options.runs:
        gc.collect()
        try:
            with phase(str(side)):
                measure(side, options)
        # The other runs still take place.
        except Exception:
            traceback.print_exc()
            failed.append(str(side))
        write_results(sides, options.output)

    print((options.output / "capacity.md").read_text(), end="")
    report(f"the table and all steps are in {options.output}")
    if failed:
        sys.exit(f"failed: {'; '.join(failed)}")


if __name__ == "__main__":
    main()
