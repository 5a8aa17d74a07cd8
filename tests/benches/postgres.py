"""What a stored message costs with PostgreSQL, and whether four nodes store more than one. Needs root."""

import collections
import dataclasses
import functools
import os
import statistics
import sys
import time
from collections.abc import Callable

from harness.lab import POLL_S, Server
from harness.wait import TIMEOUT_S
from load import Crowd, Load
from servers import DATABASE_PACKAGES, BenchLab, Database, administer, enter_lab, metric, report, stop
from sessions import register
from usage import cpu_s

SECONDS = float(os.environ.get("ALTHING_BENCH_SECONDS", "3"))
ACCOUNTS = int(os.environ.get("ALTHING_BENCH_ACCOUNTS", "2000"))
RATE = int(os.environ.get("ALTHING_BENCH_RATE", "300"))
DELAY_S = int(os.environ.get("ALTHING_BENCH_DELAY_MS", "500")) / 1000
ROUNDS = 3
WARM_UP_S = 2
SCALING_S = 4 * SECONDS
# Each account costs the server some 20 ms, for the keys of its password.
COST_ACCOUNTS = ACCOUNTS // 4
COST_IN_FLIGHT = ACCOUNTS // 10
COST_LOADS = {
    f"{COST_IN_FLIGHT} messages on their way": Load(COST_IN_FLIGHT),
    f"{RATE} messages a second": Load(COST_IN_FLIGHT, RATE),
}
# `batch` in server/storage/src/postgres/options.rs.
BATCH = 512
# Each of four nodes can fill one transaction while it commits another.
SCALING_LOAD = Load(4 * 2 * BATCH, burst=16)
EMBEDDED, POSTGRES, EJABBERD = "Althing, embedded", "Althing, PostgreSQL", "ejabberd, PostgreSQL"
# Althing has one row with the text, whose key begins with `c`. ejabberd has one row for each of the two archives.
COUNT_ALTHING = "SELECT count(*) FROM althing_cold WHERE k >= 'c' AND k < 'd'"
COUNT_EJABBERD = "SELECT count(*) / 2 FROM archive"
# Each transaction with changes counts up `batch` once. The trigger runs at the commit, so the transaction keeps its
# locks meanwhile, as it does while it waits for a disk or a standby.
DELAY_COMMITS = f"""
    CREATE FUNCTION delay() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_sleep({DELAY_S}); RETURN NULL; END';
    CREATE CONSTRAINT TRIGGER delay AFTER UPDATE ON althing_writers INITIALLY DEFERRED
        FOR EACH ROW WHEN (NEW.batch <> OLD.batch) EXECUTE FUNCTION delay();
    """


@dataclasses.dataclass
class Subject:
    """A server with its clients."""

    server: Server
    crowd: Crowd
    database: Database | None
    # Counts the messages in the database.
    count: str = COUNT_ALTHING

    def unsettled(self) -> float:
        """The messages whose arrival Althing has not stored yet. ejabberd stores no arrivals."""
        is_althing = self.count == COUNT_ALTHING
        return self.crowd.messages - metric(self.server, "althing_messages_settled_total") if is_althing else 0

    def cpu_s(self) -> tuple[float, float]:
        """The processor time of the server, and of PostgreSQL if the server uses it."""
        return cpu_s(self.server.processes), cpu_s([self.database.server]) if self.database else 0

    def finish(self) -> None:
        """Completes the work that the messages so far cause later."""
        deadline = time.monotonic() + TIMEOUT_S
        while unsettled := self.unsettled():
            assert time.monotonic() < deadline, f"{unsettled} messages stay pending"
            time.sleep(POLL_S)
        if self.database:
            self.database.vacuum()

    def check_and_stop(self) -> None:
        """Fails unless all messages are stored."""
        self.crowd.check_archives()
        if self.database:
            stored = int(self.database.sql(self.count))
            assert stored == self.crowd.messages, f"{self.database.name} has {stored} of {self.crowd.messages} messages"
        stop(self.server)
        self.crowd.close()


@dataclasses.dataclass
class Cost:
    """One round. Processor times are in microseconds for a message."""

    total: float
    server: float
    database: float
    generator: float
    per_second: float
    latency_ms: float


def new_crowd(server: Server, accounts: int) -> Crowd:
    register(server, accounts)
    crowd = Crowd(server, accounts)
    crowd.open_archive()
    return crowd


def measure_cost(subject: Subject, load: Load, seconds: float = SECONDS) -> Cost:
    before = (*subject.cpu_s(), time.process_time())
    result = subject.crowd.run(load, seconds)
    subject.finish()
    after = (*subject.cpu_s(), time.process_time())
    server, database, generator = ((end - start) * 1e6 / result.messages for start, end in zip(before, after))
    latency_ms = statistics.median(result.latencies) * 1000
    return Cost(server + database, server, database, generator, result.per_second, latency_ms)


def compare_costs(lab: BenchLab, postgres: Database) -> None:
    subjects = {}
    for name in (EMBEDDED, POSTGRES, EJABBERD):
        report(f"{name}: {COST_ACCOUNTS} clients log in")
        if name == EJABBERD:
            theirs = postgres.create_another("ejabberd")
            server = lab.start_ejabberd(theirs)
            subject = Subject(server, new_crowd(server, COST_ACCOUNTS), theirs, COUNT_EJABBERD)
        else:
            ours = postgres.create_another("althing") if name == POSTGRES else None
            server = lab.start_althing(database=ours)
            subject = Subject(server, new_crowd(server, COST_ACCOUNTS), ours)
        subject.crowd.run(Load(COST_IN_FLIGHT), WARM_UP_S)
        subject.finish()
        subjects[name] = subject
    print(f"Processor time for a message, in µs; {COST_ACCOUNTS} clients; medians of {ROUNDS} times {SECONDS:g} s")
    for title, load in COST_LOADS.items():
        rounds = collections.defaultdict(list)
        for name in list(subjects) * ROUNDS:
            rounds[name].append(measure_cost(subjects[name], load))
        medians = {name: sorted(costs, key=lambda cost: cost.total)[ROUNDS // 2] for name, costs in rounds.items()}
        print(f"  {title:27}server  database  together  range           to embedded  to ejabberd", end="")
        print("  messages/s  latency, ms  generator")
        for name, cost in medians.items():
            totals = [one.total for one in rounds[name]]
            spread = f"{min(totals):.0f} to {max(totals):.0f}"
            print(
                f"    {name:24}{cost.server:7.0f}{cost.database:10.0f}{cost.total:10.0f}  {spread:16}"
                f"{cost.total / medians[EMBEDDED].total:11.2f}{cost.total / medians[EJABBERD].total:13.2f}"
                f"{cost.per_second:12.0f}{cost.latency_ms:13.1f}{cost.generator:11.0f}",
                flush=True,
            )
    for subject in subjects.values():
        subject.check_and_stop()
    print("  aim: Althing on PostgreSQL needs at most 0.50 of ejabberd's time", flush=True)


def measure_nodes(lab: BenchLab, postgres: Database, nodes: int, has_events: bool) -> tuple[float, str]:
    """Messages a second, and the other columns."""
    report(f"nodes: {nodes}; {ACCOUNTS} clients log in")
    database = postgres.create_another(f"{'events' if has_events else 'nodes'}{nodes}")
    server = lab.start_althing(nodes, database)
    subject = Subject(server, new_crowd(server, ACCOUNTS), database)
    if has_events:
        administer(server, "events enable", "all")
    database.sql(DELAY_COMMITS)

    def counts() -> list[float]:
        series = [f"althing_database_{name}_total" for name in ("transactions", "changes", "deferred", "lock_waits")]
        return [*(metric(server, one) for one in series), sum(subject.cpu_s()) + time.process_time(), time.monotonic()]

    before = counts()
    result = subject.crowd.run(SCALING_LOAD, SCALING_S, 2 * WARM_UP_S)
    transactions, changes, deferred, waits, used_s, seconds = (end - start for start, end in zip(before, counts()))
    pending = subject.unsettled() / result.messages
    subject.check_and_stop()
    return result.per_second, (
        f"{nodes * BATCH / DELAY_S:7.0f}{changes / transactions:15.0f}{deferred / changes:19.2f}"
        f"{waits / transactions:19.2f}{pending:9.0%}{used_s / seconds:7.2f}"
    )


def compare_nodes(lab: BenchLab, postgres: Database, has_events: bool = False) -> None:
    figures = {nodes: measure_nodes(lab, postgres, nodes, has_events) for nodes in (1, 4)}
    print(
        f"Stored messages with {DELAY_S * 1000:g} ms for each commit; {ACCOUNTS} clients with {SCALING_LOAD.in_flight}"
        f" messages on their way, in bursts of {SCALING_LOAD.burst}; {SCALING_S:g} s"
        f"; events {'on' if has_events else 'off'}"
    )
    print("  nodes  messages/s  ratio  limit  changes/commit  deferrals/change  lock waits/commit  pending  cores")
    for nodes, (per_second, others) in figures.items():
        print(f"  {nodes:5}{per_second:12.0f}{per_second / figures[1][0]:7.2f}{others}")
    print(f"  limit: a node commits one transaction at a time, with at most {BATCH} changes")
    print("  pending: messages that had arrived at the end, but whose arrival was not stored yet")
    print(f"  cores: used by nodes, PostgreSQL and generator; near {os.cpu_count()}, raise ALTHING_BENCH_DELAY_MS")
    print("  aim: a ratio of at least 2.00")


def main() -> None:
    enter_lab(DATABASE_PACKAGES)
    parts: dict[str, Callable[[BenchLab, Database], None]] = {
        "costs": compare_costs,
        "nodes": compare_nodes,
        "events": functools.partial(compare_nodes, has_events=True),
    }
    with BenchLab.open("certs") as lab, lab.start_postgres() as postgres:
        try:
            for name in sys.argv[1:] or ("costs", "nodes"):
                parts[name](lab, postgres)
        except (AssertionError, OSError):
            print(lab.log_ends(), file=sys.stderr)
            raise
    print("Each message has arrived once, and is in the archives of its sender and its receiver.")


if __name__ == "__main__":
    main()
