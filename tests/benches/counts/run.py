"""Counts what common actions cost, such as a chat, a login and a resumption, on one node and on three."""

# Each action is counted with the embedded store, direct TLS and XEP-0198:
#
# - chat: 700 bytes to a connected user, and the storing of the acknowledgement
# - chat state: a state and `<r/>`, which forces a write of the stream's count
# - presence: a new status for six contacts
# - login: TLS, SCRAM, binding, the roster and the initial presence
# - room message: 700 bytes to seven occupants
# - resumption: TLS, SCRAM and `<resume/>`, in a cluster on another node
#
# Allocations may grow by 5 % and 10 per node, and bytes between nodes by 5 % and 100 per node. Wake-ups, which
# are voluntary context switches, may grow by 40 % and 5 per node. Store reads, store writes, flushes, tasks and TLS
# hellos may not grow. System calls and instructions are only printed.
#
# Actions run one at a time. Each starts just after a tick of the nodes' periodic work, and is counted until all threads
# sleep and its deferred work is done. Background work can only add to a count, so the test repeats an action until two
# repetitions are within each budget. If 40 are not enough, it subtracts the counts of equally long idle periods before
# it decides. A busy machine therefore makes the test slower and more lenient, but does not fail it. Users and rooms are
# placed by the nodes' Raft roles, so it does not matter which node leads.
#
# Instructions (`--instructions`, with valgrind) are only meaningful in an optimized, dynamically linked build.

import argparse
import shutil
import sys

from counts import budgets, counters
from counts.acts import ACTS
from counts.counters import (
    ALLOCATIONS,
    FLUSHES,
    INSTRUCTIONS,
    SYSTEM_CALLS,
    TRACERS,
    UNTRACED,
    WAKE_UPS,
    Counts,
    Tracer,
)
from counts.deployment import deploy
from counts.hellos import OFFERS, count_hellos
from counts.sampling import Meter
from harness.node import binary
from table import MISSING, markdown

COLUMNS = [ALLOCATIONS, WAKE_UPS, FLUSHES, SYSTEM_CALLS, *counters.METRICS, counters.LINK_BYTES, INSTRUCTIONS]


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    add = parser.add_argument
    add("--baseline", help="an earlier build to compare with")
    add("--sizes", nargs="+", choices=budgets.SIZES, default=list(budgets.SIZES), help="the deployments")
    add("--repetitions", type=int, default=12, help="repetitions of each act")
    add("--instructions", action="store_true", help="also count instructions with valgrind; use an optimized build")
    add("--record", action="store_true", help="only record the budgets of `make test-counts`")
    return parser.parse_args()


def measure(program: str, size: str, tracer: Tracer, repetitions: int) -> dict[str, Counts]:
    """The counts of each act in its quieter windows, less those of the quietest idle window."""
    results = {}
    with deploy(budgets.SIZES[size], program, tracer.wrapper) as deployment:
        meter = Meter(deployment, tracer)
        for name, act in ACTS.items():
            complete = (series for series in meter.repeat(act) if len(series.acts) >= repetitions)
            results[name] = next(complete).without_background(repetitions // 8, 0)
    return results


def measure_with_tracers(program: str, size: str, traced: list[str], repetitions: int) -> dict[str, Counts]:
    """A tracer slows the nodes down, so each has its own run and contributes only its own count."""
    results = measure(program, size, UNTRACED, repetitions)
    for name in traced:
        for act, counts in measure(program, size, TRACERS[name], repetitions).items():
            results[act][name] = counts[name]
    return results


def print_table(title: str, builds: list[dict[str, Counts]]) -> None:
    """A cell has a value for each build."""
    columns = [name for name in COLUMNS if any(counts.get(name) for build in builds for counts in build.values())]
    value = lambda counts, name: f"{counts[name]:,}" if name in counts else MISSING
    rows = [[act, *(" → ".join(value(build[act], name) for build in builds) for name in columns)] for act in ACTS]
    print(f"{title}:\n\n{markdown(columns, rows)}\n", flush=True)


def print_hellos(programs: list[str]) -> None:
    builds = []
    for program in programs:
        with deploy(1, program) as deployment:
            builds.append(count_hellos(deployment.nodes[0]))
    rows = [[client, " → ".join(str(hellos[client]) for hellos in builds)] for client in OFFERS]
    print(markdown(["TLS hellos"], rows))


def record() -> None:
    results = {}
    for size in budgets.SIZES:
        with deploy(budgets.SIZES[size], binary()) as deployment:
            if not deployment.counts_allocations:
                sys.exit(f"{binary()} has no allocation counter: record with the binary of `make build`")
            meter = Meter(deployment)
            results[size] = {act: budgets.measure(meter, act) for act in ACTS}
        print_table(size, [results[size]])

    budgets.record(results)
    print(f"wrote {budgets.FILE}")


def main() -> None:
    options = parse_options()
    if options.record:
        return record()

    traced = [SYSTEM_CALLS, INSTRUCTIONS] if options.instructions else [SYSTEM_CALLS]
    for tool in (TRACERS[name].wrapper[0] for name in traced):
        if not shutil.which(tool):
            sys.exit(f"{tool} is needed: apt-get install {tool}")

    programs = [options.baseline, binary()] if options.baseline else [binary()]
    for size in options.sizes:
        print_table(size, [measure_with_tracers(program, size, traced, options.repetitions) for program in programs])
    print_hellos(programs)


if __name__ == "__main__":
    main()
