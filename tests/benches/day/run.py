"""Runs the busiest hour of many phones against Althing and ejabberd, on full stores. Needs root."""

# `make bench-day` simulates 45 s of the busiest hour for 10,000 users, and prints the medians of three runs. For a
# short run, add `SERVERS="one ejabberd" USERS=200 SECONDS=10 RUNS=1`. Results for the same load and build are merged,
# so the servers can be measured one at a time.
#
# Users. Each has one phone with a session, 50 contacts, a private room of ten, an avatar, an OMEMO device list and
# bundle, and 200 archived messages: two million in all. Five seconds after its last action, a phone becomes inactive
# (XEP-0352). Every second phone also closes its connection. It resumes its stream (XEP-0198) on the next node for its
# next action, or a second after a push alert (XEP-0357), and resends unacknowledged stanzas.
#
# Load. Each user sends ten encrypted 700-byte chats an hour, each with a chat state, a receipt and a marker.
# `tests/benches/day/plan.py` has the rates of all actions; they are assumptions, not measurements of a real service.
# Actions start on time even if the server is behind, and archived messages expire as fast as new ones arrive.
#
# Figures. CPU time and memory (PSS) include all nodes and PostgreSQL with its standby. Message latency runs from the
# scheduled send time until a connected phone receives it. A resumption is timed from the connection until `<resumed/>`,
# and a login until the archives have answered.
#
# - Phones use direct TLS with full handshakes. Like Android, they offer X25519, P-256 and P-384, with a key share for
#   X25519. They use neither the post-quantum key exchange nor SASL2, which this ejabberd lacks.
# - Althing deletes expired messages in sweeps, so a measurement of 28 s or more is timed to include one. Deletions
#   match the steady state in number and size. The scan for them does so only in runs of whole sweep intervals with up
#   to 4,000 users, such as `USERS=4000 SECONDS=240`; other runs scan more often.
# - ejabberd has only the modules that the phones use, no shapers, caches for all users, and schedulers that do not
#   spin. PostgreSQL has 512 MB of buffers for both servers, and flushes each commit.
# - To speed up the logins before the load, only phones whose contacts will publish ask for PEP notifications.

import argparse
import gc
import hashlib
import os
import pathlib
import subprocess
import sys
import traceback

from day import results, summary
from day.history import EXPIRING_DAYS
from day.plan import CONTACTS, PER_HOUR, ROOM_MEMBERS, Population
from day.progress import keep_outer_proc
from day.results import Load, Result, Runs
from day.stores import SETUPS, Store
from day.trial import Trial
from harness.node import ROOT, binary
from servers import DATABASE_PACKAGES, BenchLab, enter_lab, report

SHOWN_ERRORS = 10


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("--servers", nargs="+", choices=SETUPS, default=list(SETUPS), help="the servers")
    parser.add_argument("--prepare", action="store_true", help="only fill the stores")
    parser.add_argument("--runs", type=int, default=3, help="runs of each server; the table has their medians")
    parser.add_argument("--build", help="describes Althing's build in the table, in place of the binary's path")
    options = parse_with_load(parser, users=10_000, seconds=45)
    if options.runs < 1:
        parser.error("the runs must be at least 1")
    return options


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


def describe_build(name: str, label: str | None) -> str:
    if SETUPS[name].is_ejabberd:
        return subprocess.check_output(["dpkg-query", "-Wf", "ejabberd ${Version}", "ejabberd"], text=True)
    path = pathlib.Path(binary()).absolute()
    version = subprocess.check_output([path, "--version"], text=True).strip()
    with path.open("rb") as file:
        digest = hashlib.file_digest(file, "sha256").hexdigest()
    return f"{version} ({label or f'{path.parent.name}/{path.name}'}, SHA-256 {digest[:8]})"


def save(directory: pathlib.Path, name: str, runs: list[Result]) -> None:
    """Replaces the runs of this server. Those of other servers stay if they had the same load and build."""
    merged = results.read(directory / "day.json") | {name: runs}
    for other, (result, *_) in list(merged.items()):
        is_same_product = SETUPS[other].is_ejabberd == SETUPS[name].is_ejabberd
        if result.load != runs[0].load or (is_same_product and result.build != runs[0].build):
            report(f"dropping the results of {SETUPS[other].title}, which had another load or build")
            del merged[other]
    directory.mkdir(parents=True, exist_ok=True)
    results.write(directory / "day.json", merged)
    (directory / "day.md").write_text(summary.table(merged) + "\n")
    (directory / "day.svg").write_text(summary.plot(merged) + "\n")
    report(f"wrote day.md, day.json and day.svg to {directory}")


def measure(store: Store, load: Load) -> Result:
    gc.collect()
    with BenchLab.open("certs") as lab, store.serve(lab) as subject:
        result = Trial(subject, load).run()
        if result.errors:
            print(lab.log_ends(), *result.errors[:SHOWN_ERRORS], sep="\n", file=sys.stderr)
        elif result.expired_percent < 100:
            report("the server has not deleted all expired messages, so its figures lack some of that work")
    return result


def main() -> None:
    options = parse_options()
    keep_outer_proc()
    enter_lab(DATABASE_PACKAGES if any(SETUPS[name].has_database for name in options.servers) else {})
    # A collection would count as latency.
    gc.disable()
    stores = {name: Store(options.cache.resolve(), name, Population(options.users)) for name in options.servers}
    for store in stores.values():
        store.prepare()
    if options.prepare:
        return
    runs: Runs = {name: [] for name in stores}
    # The servers take turns, so that other load on the machine affects all alike.
    for number in range(1, options.runs + 1):
        for name, store in stores.items():
            report(f"{SETUPS[name].title}: run {number} of {options.runs}")
            try:
                result = measure(store, load_of(options))
            # The other runs still take place.
            except Exception as error:
                traceback.print_exc()
                result = Result(load_of(options), errors=[repr(error)])
            result.build = describe_build(name, options.build)
            runs[name].append(result)
            save(options.output, name, runs[name])
    print((options.output / "day.md").read_text(), end="")
    sys.exit(any(result.errors for name in runs for result in runs[name]))


if __name__ == "__main__":
    main()
