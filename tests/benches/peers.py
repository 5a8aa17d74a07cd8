"""Runs Althing on one and three nodes, Prosody and ejabberd with the same load, and prints a table. Needs root.

The servers run one after the other. With a baseline, both releases of Althing run at once and take turns in each row,
so that other load on the machine affects both alike.
"""

import argparse
import contextlib
import dataclasses
import gc
import hashlib
import json
import os
import pathlib
import sys
import time
from collections.abc import Callable

from figures import Figures, Traffic, baseline_of
from harness.node import ROOT, binary
from load import Crowd, Result
from plot import plot
from servers import DATABASE_PACKAGES, BenchLab, BenchServer, Database, administer, enter_lab, report, stop
from sessions import Session, in_parallel, register
from table import table
from usage import cpu_s, resident_bytes

ROWS = ("memory", "logins", "messages", "crowd")
SERVERS = {"one": "Althing, 1 node", "three": "Althing, 3 nodes", "prosody": "Prosody", "ejabberd": "ejabberd"}
NODES = {"one": 1, "three": 3}
ROUNDS = 3
WARM_UP_S = 0.5
# The time before memory is read, so that a start or the last login is complete.
SETTLE_S = 2
# ejabberd frees memory of its start for longer.
EJABBERD_SETTLE_S = 12
LOGINS_IN_FLIGHT = 50
# A server does not keep a rate if the messages of this time are on their way,
BACKLOG_S = 2
# if it delivers less than this share of the rate in most rounds,
KEPT_SHARE = 0.9
# or less than this share in one round.
LEAST_SHARE = 0.5
# The messages of this time may be on their way at the end of a round. They count as delivered in that share.
GRACE_S = 0.1
CACHE = ROOT / "target/bench"


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    add = parser.add_argument
    add("--baseline", help="the program of an earlier release")
    add("--only", nargs="+", choices=ROWS, default=ROWS, help="the rows")
    add("--servers", nargs="+", choices=SERVERS, default=list(SERVERS), help="the servers")
    add("--seconds", type=float, default=6, help=f"measured time for a row of a server, in {ROUNDS} rounds")
    add("--rates", nargs="+", type=int, default=[100, 300, 1000, 4000], help="messages a second")
    add("--clients", type=int, default=100, help="clients that send messages")
    add("--sessions", type=int, default=3000, help="idle sessions")
    add("--crowd", type=int, default=10_000, help="clients in the row `crowd`, which has the highest rate")
    add("--crowd-servers", nargs="+", choices=SERVERS, default=list(NODES), help="the servers in that row")
    add("--management", action="store_true", help="the clients use stream management (XEP-0198), except for logins")
    add("--output", default=str(CACHE), help="the directory for peers.md, peers.json and peers.svg")
    options = parser.parse_args()
    if options.baseline and not os.access(options.baseline, os.X_OK):
        parser.error(f"{options.baseline} is not a program")
    if min(options.seconds, *options.rates, options.sessions, options.clients - 1, options.crowd - 1) <= 0:
        parser.error("times, rates and sessions must be positive, and messages need two clients")
    options.rates.sort()
    return options


@dataclasses.dataclass
class Subject:
    """A running server and its figures."""

    name: str
    server: BenchServer
    database: Database | None = None
    figures: Figures = dataclasses.field(default_factory=Figures)

    def cpu_s(self) -> float:
        return cpu_s([*self.server.processes, *([self.database.server] if self.database else [])])

    def resident_bytes(self) -> int:
        """Of all nodes, without the database."""
        return sum(map(resident_bytes, self.server.processes))

    def wait_after_start(self) -> None:
        time.sleep(EJABBERD_SETTLE_S if self.name == SERVERS["ejabberd"] else SETTLE_S)

    def keeps_up(self) -> bool:
        """Whether it has kept all rates so far."""
        return not any(traffic.failure for traffic in self.figures.messages)


@dataclasses.dataclass
class Trial:
    """The rounds of one server at one rate."""

    subject: Subject
    crowd: Crowd
    rate: int
    result: Result = dataclasses.field(default_factory=Result)
    cpu_s: float = 0
    slow_rounds: int = 0
    failure: str | None = None

    def run_round(self, seconds: float) -> None:
        if self.failure:
            return
        try:
            self.crowd.run_open(self.rate, WARM_UP_S, BACKLOG_S)
            before = self.subject.cpu_s()
            result = self.crowd.run_open(self.rate, seconds, BACKLOG_S)
        except OSError as error:
            report(f"{self.subject.name}: {str(error)[:500]}")
            self.failure = "errors"
            return
        self.cpu_s += self.subject.cpu_s() - before
        self.result.messages += result.messages
        self.result.latencies += result.latencies
        share = result.per_second / self.rate + GRACE_S / seconds
        self.slow_rounds += share < KEPT_SHARE
        is_far_behind = result.messages < round(self.rate * seconds) or share < LEAST_SHARE
        if is_far_behind or self.slow_rounds > ROUNDS / 2:
            self.failure = "overloaded"

    def traffic(self) -> Traffic:
        traffic = Traffic(self.rate, len(self.crowd.clients), self.result.messages, self.failure)
        if self.result.messages:
            traffic.cpu_us = self.cpu_s * 1e6 / self.result.messages
            traffic.median_ms, traffic.p99_ms = self.result.percentile_ms(50), self.result.percentile_ms(99)
        report(f"{self.subject.name}: {traffic}")
        return traffic


class Comparison:
    """Measures the rows that the options select."""

    def __init__(self, lab: BenchLab, options: argparse.Namespace) -> None:
        self.lab, self.options = lab, options

    def measure(self, kind: str) -> dict[str, Figures]:
        """The figures of one kind of server, and those of its baseline."""
        options = self.options
        rows = [row for row in ROWS if row in options.only and (row != "crowd" or kind in options.crowd_servers)]
        if not rows:
            return {}
        needs = {"memory": options.sessions, "logins": LOGINS_IN_FLIGHT, "messages": options.clients}
        accounts = max(needs.get(row, options.crowd) for row in rows)
        backup = self._back_up_accounts(accounts) if kind in NODES else None
        with contextlib.ExitStack() as cleanup:
            report(f"{SERVERS[kind]}: start with {accounts} accounts")
            subjects = self._start(kind, cleanup)
            for subject in subjects:
                cleanup.callback(stop, subject.server)
            if "memory" in rows:
                subjects[0].wait_after_start()
                for subject in subjects:
                    subject.figures.idle_node_mib = subject.resident_bytes() / len(subject.server.endpoints) / 2**20
            for subject in subjects:
                if backup:
                    administer(subject.server, "restore", str(backup))
                else:
                    register(subject.server, accounts)
            measures: dict[str, Callable[[list[Subject]], None]] = {
                "memory": self._measure_sessions,
                "logins": self._measure_logins,
                "messages": self._measure_messages,
                "crowd": self._measure_crowd,
            }
            for row in rows:
                measures[row](subjects)
        return {subject.name: subject.figures for subject in subjects}

    def _start(self, kind: str, cleanup: contextlib.ExitStack) -> list[Subject]:
        name, lab = SERVERS[kind], self.lab
        if kind == "prosody":
            return [Subject(name, lab.start_prosody())]
        if kind == "ejabberd":
            database = cleanup.enter_context(lab.start_postgres()).create_another("ejabberd")
            return [Subject(name, lab.start_ejabberd(database), database)]
        programs = {name: binary(), baseline_of(name): self.options.baseline}
        return [Subject(one, lab.start_althing(NODES[kind], program=path)) for one, path in programs.items() if path]

    def _back_up_accounts(self, accounts: int) -> pathlib.Path:
        """A backup with these accounts, which is kept for later runs: their keys take minutes to derive.

        The baseline writes it, because a later release reads the backups of an earlier one.
        """
        baseline = self.options.baseline
        writer = hashlib.sha256(pathlib.Path(baseline).read_bytes()).hexdigest()[:8] if baseline else "current"
        path = CACHE / f"accounts-{accounts}-{writer}.backup"
        if not path.exists():
            report(f"registering {accounts} accounts for {path}")
            server = self.lab.start_althing(program=baseline)
            register(server, accounts)
            written = self.lab.directory / path.name
            administer(server, "backup", str(written))
            stop(server)
            CACHE.mkdir(parents=True, exist_ok=True)
            path.write_bytes(written.read_bytes())
        return path

    def _measure_sessions(self, subjects: list[Subject]) -> None:
        """A heap that has grown before would hide the sessions, so the server is started again."""
        for subject in subjects:
            self.lab.restart(subject.server)
            subject.wait_after_start()
            before = subject.resident_bytes()
            with contextlib.closing(Crowd(subject.server, self.options.sessions, self.options.management)) as crowd:
                time.sleep(SETTLE_S)
                subject.figures.session_kib = (subject.resident_bytes() - before) / self.options.sessions / 2**10
                crowd.log_out()
            report(f"{subject.name}: {subject.figures.session_kib:.1f} KiB for a session")

    def _measure_logins(self, subjects: list[Subject]) -> None:
        def log_in(subject: Subject, seconds: float) -> int:
            end = time.monotonic() + seconds

            def repeat(account: int) -> int:
                count = 0
                while count == 0 or time.monotonic() < end:
                    Session(subject.server, account).close()
                    count += 1
                return count

            return sum(in_parallel(repeat, range(LOGINS_IN_FLIGHT), LOGINS_IN_FLIGHT))

        used_s = {subject.name: 0.0 for subject in subjects}
        for subject in subjects:
            log_in(subject, WARM_UP_S)
        for subject in subjects * ROUNDS:
            before = subject.cpu_s()
            subject.figures.logins += log_in(subject, self.options.seconds / ROUNDS)
            used_s[subject.name] += subject.cpu_s() - before
        for subject in subjects:
            subject.figures.login_cpu_us = used_s[subject.name] * 1e6 / subject.figures.logins
            report(f"{subject.name}: {subject.figures.login_cpu_us:.0f} µs for a login")

    def _measure_messages(self, subjects: list[Subject]) -> None:
        crowds = [Crowd(subject.server, self.options.clients, self.options.management) for subject in subjects]
        for crowd in crowds:
            crowd.open_archive()
        for rate in self.options.rates:
            trials = [Trial(subject, crowd, rate) for subject, crowd in zip(subjects, crowds) if subject.keeps_up()]
            for trial in trials * ROUNDS:
                trial.run_round(self.options.seconds / ROUNDS)
            for trial in trials:
                trial.subject.figures.messages.append(trial.traffic())
        for subject, crowd in zip(subjects, crowds):
            with contextlib.closing(crowd):
                if subject.keeps_up():
                    crowd.check_archives()
                    crowd.log_out()

    def _measure_crowd(self, subjects: list[Subject]) -> None:
        """The servers take no turns here, because two crowds may need more descriptors than a process can have."""
        for subject in filter(Subject.keeps_up, subjects):
            report(f"{subject.name}: {self.options.crowd} clients log in")
            with contextlib.closing(Crowd(subject.server, self.options.crowd, self.options.management)) as crowd:
                crowd.open_archive()
                trial = Trial(subject, crowd, self.options.rates[-1])
                for _ in range(ROUNDS):
                    trial.run_round(self.options.seconds / ROUNDS)
                subject.figures.crowd = trial.traffic()
                # Otherwise, the end of its sessions would disturb the next server.
                stop(subject.server)


def main() -> None:
    options = parse_options()
    enter_lab(DATABASE_PACKAGES if "ejabberd" in options.servers else {})
    # A collection would count as latency.
    gc.disable()
    figures: dict[str, Figures] = {}
    with BenchLab.open("certs") as lab:
        try:
            for kind in SERVERS:
                if kind in options.servers:
                    figures |= Comparison(lab, options).measure(kind)
        except (AssertionError, OSError):
            print(lab.log_ends(), file=sys.stderr)
            raise
        finally:
            # The figures so far are worth keeping after a failure too.
            if figures:
                write(figures, options)


def write(figures: dict[str, Figures], options: argparse.Namespace) -> None:
    raw = {
        "cores": os.cpu_count(),
        "options": {name: value for name, value in vars(options).items() if name not in ("baseline", "output")},
        "servers": {name: dataclasses.asdict(one) for name, one in figures.items()},
    }
    files = {"peers.md": table(figures), "peers.json": json.dumps(raw, indent=1), "peers.svg": plot(figures)}
    directory = pathlib.Path(options.output)
    directory.mkdir(parents=True, exist_ok=True)
    for name, text in files.items():
        if text:
            (directory / name).write_text(text + "\n")
            report(f"wrote {directory / name}")
    print(files["peers.md"])


if __name__ == "__main__":
    main()
