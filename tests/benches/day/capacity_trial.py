"""One cluster of `capacity.py` under a CPU quota, with a load that changes in steps."""

import asyncio
import contextlib
import dataclasses
import math
import time
from collections.abc import Iterator

from day.actions import sleep_until
from day.balanced_trial import BalancedTrial
from day.balancers import Balancer
from day.capacity_search import MESSAGE_P99_MS, Search, Step, Verdict
from day.plan import ROOM_MEMBERS, Action, Event
from day.pods_cluster import REPLICAS, Pods
from day.progress import phase
from day.results import Latency, Load, Result
from day.subject import Subject
from quota import cpu_quota
from servers import report
from usage import Process, cpu_s

# Lets sessions follow their phones, and fills the caches.
WARM_UP_S = 8
POLL_S = 0.25
# The latencies that each action can add to a step.
TIMED_MESSAGES = {Action.TEXT: 1, Action.ROOM_TEXT: ROOM_MEMBERS}
LIMIT_S = MESSAGE_P99_MS / 1000


@dataclasses.dataclass(frozen=True)
class Quota:
    """A percentage of one core."""

    percent: float
    # Otherwise each node has this much, and the database has no limit.
    is_total: bool

    def __str__(self) -> str:
        return f"{self.percent:g} % of a core {'in total' if self.is_total else 'per pod'}"

    @contextlib.contextmanager
    def applied_to(self, subject: Subject) -> Iterator[None]:
        nodes: list[Process] = [*subject.server.processes]
        databases = subject.database.servers if subject.database else []
        groups = [[*nodes, *databases]] if self.is_total else [[node] for node in nodes]
        with contextlib.ExitStack() as quotas:
            for processes in groups:
                quotas.enter_context(cpu_quota(processes, self.percent))
            yield


class CapacityTrial(BalancedTrial):
    """Adds the steps to each search. In the end, every message must have arrived, also those of failed steps."""

    def __init__(
        self, subject: Subject, load: Load, balancer: Balancer, searches: dict[Quota, Search], rest_timeout_s: float
    ) -> None:
        super().__init__(subject, load, next(iter(searches.values())).first_phones, balancer)
        self._searches = searches
        self._rest_timeout_s = rest_timeout_s

    async def _run_load(self, result: Result) -> None:
        with phase("warming up"):
            await self._warm_up()

        for quota, search in self._searches.items():
            while not self._ledger.errors and (phones := search.next_phones()):
                step = await self._run_step(quota, phones)
                report(f"{quota}, {step}")
                search.steps.append(step)

    async def _warm_up(self) -> None:
        self._ledger.start = time.monotonic()
        load = asyncio.create_task(self._play_rounds())
        subject = self._subject
        if isinstance(subject, Pods) and len(subject.server.processes) > REPLICAS:
            await asyncio.to_thread(subject.wait_for_rest, self._rest_timeout_s)
        else:
            await asyncio.sleep(WARM_UP_S)
        load.cancel()

    async def _run_step(self, quota: Quota, phones: int) -> Step:
        ledger = self._ledger
        ledger.speed = phones / self._population.size
        events = self._plan(0, self._load.seconds)
        before = self._read_cpu()

        with quota.applied_to(self._subject):
            ledger.latencies.clear()
            ledger.counts.clear()
            ledger.start = time.monotonic()
            ledger.end = ledger.start + self._load.seconds
            await self._play_while_sustainable(events)

            ledger.end = time.monotonic()
            after = self._read_cpu()
            # A message that arrives only once the quota is lifted is then late in any case.
            await sleep_until(ledger.end + LIMIT_S)

        seconds = ledger.end - ledger.start
        percents = [100 * (last - first) / seconds for first, last in zip(before, after)]
        await asyncio.sleep(POLL_S)
        if self._describe_step(phones, percents).verdict is not Verdict.SUSTAINED:
            await asyncio.to_thread(self._subject.wait_until_quiet)
        return self._describe_step(phones, percents)

    async def _play_while_sustainable(self, events: list[Event]) -> None:
        """Stops an overload as soon as the p99 is certain to be too high, before its backlog has become long."""
        ledger = self._ledger
        most_late = sum(TIMED_MESSAGES.get(event.action, 0) for event in events) / 100
        load = asyncio.create_task(self._play(events))
        while time.monotonic() < ledger.end and not ledger.errors:
            await sleep_until(min(time.monotonic() + POLL_S, ledger.end))
            if sum(seconds > LIMIT_S for seconds in ledger.latencies["message"]) > most_late:
                break
        load.cancel()

    def _read_cpu(self) -> list[float]:
        """The CPU seconds of each node, of the database, and of the generator."""
        nodes = [cpu_s([node]) for node in self._subject.server.processes]
        return [*nodes, self._subject.database_cpu_s(), time.process_time()]

    def _describe_step(self, phones: int, percents: list[float]) -> Step:
        ledger = self._ledger
        seconds = ledger.end - ledger.start
        *nodes, database, generator = percents

        def latency(name: str) -> Latency:
            return Latency.of(ledger.latencies[name] or [math.inf])

        return Step(
            phones=phones,
            seconds=seconds,
            messages_per_second=ledger.counts["messages"] / seconds,
            message=latency("message"),
            resumption=latency("resumption"),
            generator_delay=latency("generator's delay"),
            node_percents=nodes,
            database_percent=database,
            generator_percent=generator,
        )
