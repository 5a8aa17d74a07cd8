"""Kills one of three nodes, whose phones all return at once, and measures other users' chats meanwhile. Needs root."""

# Each of three nodes has `SESSIONS` phones with 20 contacts and a push registration, and half of them are asleep.
# `OPTIONS=--rooms` also puts each phone into a room of ten. One node is killed, and all its phones reconnect with TLS
# and SCRAM, fetch their rosters and send presence. Those that were connected first try to resume, which fails. An
# eighth of the other phones were relayed by the killed node, and resume successfully.
#
# Meanwhile, 60 users of the surviving nodes exchange 100 chats per second in a separate process. Latency counts from
# the scheduled send time, for all chats from the kill until 2 s after the last login. One returning phone in 20 is also
# sent a message. The run fails if a message is lost, an online client gets an error, or a phone gives up after five
# attempts.
#
# - The generator runs up to 500 handshakes at a time for each node's phones, and its speed is part of the storm's
#   duration.
# - The nodes' session threads have a lower priority than the generator, so on a small machine its CPU time is also part
#   of the chats' latency.
# - Logins before the kill use no TLS, to shorten the setup.
# - The first run fills a store in `target/bench/storm/` (`CACHE`). Delete it if a baseline is too old to open it.

import argparse
import collections
import math
import pathlib
import statistics
import sys
from collections.abc import Iterable

from day.plan import CONTACTS, ROOM_MEMBERS
from day.progress import keep_outer_proc
from harness.node import ROOT, binary
from servers import BenchLab, enter_lab, report
from storm import trial
from storm.cluster import Store, Users
from table import MISSING, markdown, show


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    add = parser.add_argument
    add("--sessions", type=int, default=13_000, help="phones on each node")
    add("--contacts", type=int, default=20, help="contacts of each user")
    add("--rooms", action="store_true", help=f"each phone is also in a room of {ROOM_MEMBERS}")
    add("--kill", nargs="+", choices=trial.ROLES, default=trial.ROLES[:2], help="the node to kill, one run for each")
    add("--baseline", help="an earlier build to compare with")
    add("--cache", type=pathlib.Path, default=ROOT / "target/bench/storm", help="the directory for the filled stores")
    add("--prepare", action="store_true", help="only fill the store")
    options = parser.parse_args()
    if options.sessions <= 0 or options.sessions % ROOM_MEMBERS:
        parser.error(f"the sessions must be a positive multiple of {ROOM_MEMBERS}")
    if options.contacts not in range(0, CONTACTS + 1, 2):
        parser.error(f"the contacts must be an even number up to {CONTACTS}")
    return options


def tally(parts: Iterable[Iterable[str]]) -> str:
    total: collections.Counter[str] = collections.Counter()
    for part in parts:
        total.update(part)
    return ", ".join(f"{count:,} {name}" for name, count in sorted(total.items())) or "0"


def figures(storm: trial.Storm) -> dict[str, str]:
    chats = storm.chats.during
    seconds = [one for returns in storm.returns for one in returns.seconds] or [math.inf]
    return {
        "Raft groups that the node led": ", ".join(storm.led_groups) or "none",
        "chat before: p99, ms": show(storm.chats.before.percentile_ms(99)),
        "chat: median, ms": show(chats.percentile_ms(50) if chats.latencies else MISSING),
        "chat: p99, ms": show(chats.percentile_ms(99) if chats.latencies else MISSING),
        "chat: maximum, ms": show(max(chats.latencies) * 1000 if chats.latencies else MISSING),
        "chat: error": storm.chats.error or "none",
        "half of the phones are back, s": show(statistics.median(seconds)),
        "all phones are back, s": show(max(seconds)),
        "CPU of the surviving nodes, s": show(storm.survivors_cpu_s),
        "failed attempts": tally(returns.failures for returns in storm.returns),
        "phones that gave up": str(sum(returns.stranded for returns in storm.returns)),
        "errors of online phones": tally(returns.errors for returns in storm.returns),
        "lost messages": str(storm.lost_messages),
    }


def measure(store: Store, users: Users, program: str, role: str) -> trial.Storm:
    with BenchLab.open("certs") as lab:
        storm = None
        try:
            storm = trial.run(store.serve(lab, program), users, role)
        finally:
            if not storm or storm.has_failed:
                print(lab.log_ends(), file=sys.stderr)
    report(tally(returns.outcomes for returns in storm.returns))
    timeline = " ".join(f"{seconds * 1000:.0f}" for seconds in storm.chats.longest_s.values())
    report(f"the slowest chat that arrived in each second, ms: {timeline}")
    return storm


def main() -> None:
    options = parse_options()
    keep_outer_proc()
    enter_lab({})
    users = Users(options.sessions, options.contacts, options.rooms)
    programs = ({"Baseline": options.baseline} if options.baseline else {}) | {"Althing": binary()}
    store = Store(options.cache.resolve(), users)
    # An earlier build may not be able to open the store of a later one.
    store.prepare(options.baseline or binary())
    if options.prepare:
        return
    storms = {}
    for role in options.kill:
        for name, program in programs.items():
            report(f"{name}: killing a {role}")
            storms[f"{name}, {role}"] = measure(store, users, program, role)
    columns = [figures(storm) for storm in storms.values()]
    print(markdown(list(storms), [[title, *(column[title] for column in columns)] for title in columns[0]]))
    sys.exit(any(storm.has_failed for storm in storms.values()))


if __name__ == "__main__":
    main()
