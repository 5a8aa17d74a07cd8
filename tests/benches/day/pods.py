"""Runs the same day of phones on clusters of several sizes, and reports the work of each pod. Needs root.

"Adding pods" in docs/contributors/testing.md describes the method.
"""

import argparse
import asyncio
import contextlib
import gc
import math
import pathlib
import signal
import sys
import time
import traceback

from day.actions import ANNOUNCEMENTS, sleep_until
from day.althing import Althing
from day.plan import Population, plan
from day.pods_report import CPU, STORES, Measurement, PerPod, Step, save
from day.progress import keep_outer_proc, phase
from day.results import Result
from day.run import SHOWN_ERRORS, load_of, parse_with_load
from day.stores import POSTGRES_SETTINGS, SINGLE, Store
from day.subject import ADDRESSES
from day.trial import Trial
from harness.postgres import Postgres
from harness.wait import until
from quota import cpu_quota, limited_cgroup
from servers import DATABASE_ADDRESS, DATABASE_PACKAGES, BenchLab, Database, administer, enter_lab, report, stop
from usage import cpu_s

# Each count is the sum of the series with this prefix.
COUNTS = {
    "route entries applied/s": 'althing_raft_last_log_index{group="routes"}',
    "log flushes/s": "althing_raft_flushes_total",
    "store writes/s": 'althing_storage_duration_seconds_count{op="write"}',
    "store reads/s": 'althing_storage_duration_seconds_count{op="read"}',
    "database commits/s": "althing_database_transactions_total",
    "tasks/s": "althing_tasks_sent_total",
    "link writes/s": "althing_link_writes_total",
}
LATENCIES = ("message", "resumption")
# Short archives, because every cluster restores them.
ARCHIVED = 24
START_TIMEOUT_S = 60
# The first step is this part of the load that would fill the quota if CPU time were proportional to load.
FIRST_STEP = 0.7
STEP_FACTOR, STEP_S, MAX_STEPS = 1.2, 8, 12
# A load is sustained while at most this percentage of the messages and resumptions takes longer than `LATE_S`.
MAX_LATE_PERCENT, LATE_S = 5, 1


class Pods(Althing):
    """Expires no messages: a round of expiry lasts longer than a measurement."""

    def choose_start(self, earliest: float, seconds: float) -> float:
        return earliest

    def expire(self, days: int) -> None:
        pass


class PodTrial(Trial):
    def __init__(self, subject: Pods, store: str, options: argparse.Namespace) -> None:
        super().__init__(subject, load_of(options), options.phones / options.users)
        self._options, self._pods = options, subject.server.processes
        load = f"the traffic of {options.phones:,} phones from {options.users:,} users for {options.seconds:g} s"
        self._measurement = Measurement(store, len(self._pods), load, {}, {}, options.quota)

    def _read_cpu(self) -> PerPod:
        return {CPU: [100 * cpu_s([pod]) for pod in self._pods]}

    def _read_counts(self) -> PerPod:
        counts: PerPod = {name: [] for name in COUNTS}
        for endpoint in self._subject.server.endpoints:
            page = endpoint.get("/metrics")
            assert page is not None, f"{endpoint.address} serves no metrics"
            for name, prefix in COUNTS.items():
                counts[name].append(sum(float(row.split()[-1]) for row in page.splitlines() if row.startswith(prefix)))
        return counts

    async def _totals_at(self, due: float) -> PerPod:
        await sleep_until(due)
        return await asyncio.to_thread(lambda: self._read_cpu() | self._read_counts())

    async def _measure(self, result: Result) -> None:
        start, end = self._ledger.start, self._ledger.end
        before, after, _ = await asyncio.gather(self._totals_at(start), self._totals_at(end), super()._measure(result))
        self._measurement.per_pod = rates(before, after, end - start)

    async def _follow_up(self, result: Result) -> None:
        if result.errors:
            raise RuntimeError("\n".join(result.errors[:SHOWN_ERRORS]))
        overall = self._measurement.overall
        for name in ("database", "generator"):
            overall[f"{name}: {CPU}"] = result.cpu_percent[name]
        for name in ("messages", "push alerts"):
            overall[f"{name}/s"] = result.counts.get(name, 0) / self._load.seconds
        if resumptions := result.latencies.get("resumption"):
            overall["resumptions/s"] = resumptions.samples / self._load.seconds
        overall |= {f"{name}: p99, ms": result.latencies[name].p99_ms for name in LATENCIES if name in result.latencies}
        report(f"{CPU}: {rounded(self._measurement.per_pod[CPU])}")
        save(self._options.output, self._measurement)
        if self._options.quota:
            with phase("raising the load under the quota"):
                await self._find_capacity(self._options.quota)

    async def _find_capacity(self, quota: float) -> None:
        phones = FIRST_STEP * self._options.phones * quota / max(self._measurement.per_pod[CPU])
        await asyncio.to_thread(self._subject.wait_until_quiet)
        with contextlib.ExitStack() as quotas:
            for pod in self._pods:
                quotas.enter_context(cpu_quota(pod, quota))
            # An action counts for the step in which it completes, so a backlog carries over.
            self._ledger.start, self._ledger.end = time.monotonic(), math.inf
            for number in range(MAX_STEPS):
                step = await self._run_step(number, int(round(phones * STEP_FACTOR**number, -1)))
                report(f"{step.phones:,} phones: {step.late_percent:.0f} % late; {CPU}: {rounded(step.pod_percents)}")
                self._measurement.steps.append(step)
                save(self._options.output, self._measurement)
                if not step.is_sustained:
                    break
        for task in self._ledger.tasks:
            task.cancel()

    async def _run_step(self, number: int, phones: int) -> Step:
        ledger, start_s = self._ledger, number * STEP_S
        ledger.speed = phones / self._population.size
        ledger.latencies.clear()
        before, others_before = self._read_cpu(), self._others_cpu_s()
        events = plan(self._population, start_s, start_s + STEP_S, self._load.seed, ledger.speed)
        # The ramp-up has subscribed only to the announcements of the fixed load.
        await self._play([event for event in events if event.action not in ANNOUNCEMENTS])
        await sleep_until(ledger.start + start_s + STEP_S)
        samples = [seconds for name in LATENCIES for seconds in ledger.latencies[name]]
        late = 100 * sum(seconds > LATE_S for seconds in samples) / len(samples) if samples else 100
        is_sustained = late <= MAX_LATE_PERCENT and not ledger.errors
        percents = rates(before, self._read_cpu(), STEP_S)[CPU]
        others = 100 * (self._others_cpu_s() - others_before) / STEP_S
        return Step(phones, is_sustained, late, percents, others, ledger.errors[:SHOWN_ERRORS])

    def _others_cpu_s(self) -> float:
        return self._subject.database_cpu_s() + time.process_time()


def rates(before: PerPod, after: PerPod, seconds: float) -> PerPod:
    return {name: [(last - first) / seconds for first, last in zip(before[name], after[name])] for name in before}


def rounded(values: list[float]) -> str:
    return " ".join(f"{value:.1f}" for value in values)


def measure(store: str, pods: int, population: Population, backup: pathlib.Path, options: argparse.Namespace) -> bool:
    """Restores the backup into a new cluster, runs the load and saves the figures. Returns whether that succeeded."""
    with BenchLab.open("certs") as lab, contextlib.ExitStack() as cleanup:
        lab.start_timeout_s = START_TIMEOUT_S
        try:
            database = None
            with phase("starting the cluster"):
                if store == "postgres":
                    postgres = Postgres(DATABASE_ADDRESS, *POSTGRES_SETTINGS, "max_connections = 300")
                    database = Database("postgres", cleanup.enter_context(postgres))
                subject = Pods(lab, database, population, pods, backup)
                cleanup.callback(stop, subject.server)
            with phase("restoring the backup"):
                administer(subject.server, "restore", str(backup))
                until(subject.server.is_serving, "all pods serve")
                if database:
                    database.sql("VACUUM ANALYZE; CHECKPOINT")
            PodTrial(subject, store, options).run()
        # The other sizes still run.
        except Exception:
            print(lab.log_ends(), traceback.format_exc(), sep="\n", file=sys.stderr)
            return False
    return True


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    add, sizes = parser.add_argument, [1, *range(3, len(ADDRESSES) + 1)]
    add("--pods", nargs="+", type=int, choices=sizes, default=[1, 3, 6, 9], help="cluster sizes")
    add("--stores", nargs="+", choices=STORES, default=list(STORES), help="storage backends")
    add("--phones", type=int, default=5_000, help="the users cause the traffic of this many phones")
    add("--quota", type=float, help="also find the highest load with this percentage of a core for each pod")
    options = parse_with_load(parser, users=1_000, seconds=30)
    if options.phones < options.users:
        parser.error("there must be at least as many phones as users")
    if options.quota is not None:
        if options.quota < 1:
            parser.error("the quota must be at least 1")
        try:
            with limited_cgroup(options.quota):
                pass
        except OSError as error:
            parser.error(f"a quota needs root and a writable cgroup with the CPU controller: {error}")
    return options


def main() -> None:
    options = parse_options()
    keep_outer_proc()
    enter_lab({"postgresql": DATABASE_PACKAGES["postgresql"]} if "postgres" in options.stores else {})
    # The first process of a namespace would ignore the signal, and the cgroups must be removed.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    # A collection would count as latency.
    gc.disable()
    population, failed = Population(options.users, ARCHIVED), []
    backup = Store(options.cache.resolve(), SINGLE, population).prepare_backup()
    for store in options.stores:
        for pods in options.pods:
            gc.collect()
            with phase(title := f"{STORES[store]}, pods: {pods}"):
                if not measure(store, pods, population, backup, options):
                    failed.append(title)
    if (tables := options.output / "pods.md").exists():
        print(tables.read_text(), end="")
        report(f"pods.md, pods.json and pods.svg are in {options.output}")
    if failed:
        sys.exit(f"failed: {'; '.join(failed)}")


if __name__ == "__main__":
    main()
