"""Runs the busiest hour of many phones against Althing and ejabberd, on full stores. Needs root.

"A day of phones" in docs/contributors/testing.md describes the method.
"""

import argparse
import gc
import os
import pathlib
import sys

from day import results, summary
from day.history import EXPIRING_DAYS
from day.plan import CONTACTS, PER_HOUR, ROOM_MEMBERS, Population
from day.progress import keep_outer_proc
from day.results import Load, Result
from day.stores import SETUPS, Store
from day.trial import Trial
from harness.node import ROOT
from servers import DATABASE_PACKAGES, BenchLab, enter_lab, report

SHOWN_ERRORS = 10


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("--servers", nargs="+", choices=SETUPS, default=list(SETUPS), help="the servers")
    parser.add_argument("--prepare", action="store_true", help="only fill the stores")
    return parse_with_load(parser, users=10_000, seconds=45)


def parse_with_load(parser: argparse.ArgumentParser, users: int, seconds: float) -> argparse.Namespace:
    """Adds the options for the load and the directories, and parses the command line."""
    add = parser.add_argument
    add("--users", type=int, default=users, help="active users")
    add("--seconds", type=float, default=seconds, help="the measured time")
    add("--seed", type=int, default=1, help="selects who does what when")
    add("--cache", type=pathlib.Path, default=ROOT / "target/bench/day", help="the directory for the filled stores")
    add("--output", type=pathlib.Path, default=ROOT / "target/bench", help="the directory for the results")
    options = parser.parse_args()
    if options.users <= CONTACTS or options.users % ROOM_MEMBERS:
        parser.error(f"the users must be more than {CONTACTS}, and a multiple of {ROOM_MEMBERS}")
    if not 1 <= options.seconds <= EXPIRING_DAYS:
        parser.error(f"the seconds must be from 1 to {EXPIRING_DAYS}")
    return options


def load_of(options: argparse.Namespace) -> Load:
    rates = {action.name.lower(): rate for action, rate in PER_HOUR.items()}
    return Load(options.users, options.seconds, options.seed, len(os.sched_getaffinity(0)), rates)


def save(directory: pathlib.Path, name: str, result: Result) -> None:
    """Adds the result to those of earlier runs with the same load."""
    merged = results.read(directory / "day.json") | {name: result}
    for other in [other for other in merged if merged[other].load != result.load]:
        report(f"dropping the result of {SETUPS[other].title}, which had another load")
        del merged[other]
    directory.mkdir(parents=True, exist_ok=True)
    results.write(directory / "day.json", merged)
    (directory / "day.md").write_text(summary.table(merged) + "\n")
    (directory / "day.svg").write_text(summary.plot(merged) + "\n")
    report(f"wrote day.md, day.json and day.svg to {directory}")


def main() -> None:
    options = parse_options()
    keep_outer_proc()
    enter_lab(DATABASE_PACKAGES if any(SETUPS[name].has_database for name in options.servers) else {})
    # A collection would count as latency.
    gc.disable()
    load = load_of(options)
    population, has_failed = Population(options.users), False
    for name in options.servers:
        report(SETUPS[name].title)
        store = Store(options.cache.resolve(), name, population)
        store.prepare()
        if options.prepare:
            continue
        gc.collect()
        with BenchLab.open("certs") as lab, store.serve(lab) as subject:
            result = Trial(subject, load).run()
            if result.errors:
                has_failed = True
                print(lab.log_ends(), *result.errors[:SHOWN_ERRORS], sep="\n", file=sys.stderr)
            elif result.expired_percent < 100:
                report("the server has not deleted all expired messages, so its figures lack some of that work")
        save(options.output, name, result)
    if not options.prepare:
        print((options.output / "day.md").read_text(), end="")
    sys.exit(has_failed)


if __name__ == "__main__":
    main()
