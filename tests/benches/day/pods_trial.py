"""One cluster of `pods.py` under load: it grows, and is measured at each size."""

import argparse
import asyncio
import time
from collections.abc import Callable

from day.balanced_trial import BalancedTrial
from day.balancers import RoundRobin
from day.pods_cluster import COUNTERS, GAUGES, Pods
from day.pods_report import CPU, Measurement, PerPod, Run, Sample
from day.progress import outer_pids, phase
from day.results import Latency, Result
from day.run import load_of
from servers import report

LATENCIES = ("message", "resumption")
SAMPLE_S = 2


def rates(before: PerPod, after: PerPod, seconds: float) -> PerPod:
    return {name: [(last - first) / seconds for first, last in zip(before[name], after[name])] for name in before}


def rounded(values: list[float]) -> str:
    return " ".join(f"{value:.1f}" for value in values)


class PodTrial(BalancedTrial):
    """Fills in `run`, and calls `save` whenever it has a new figure."""

    def __init__(self, pods: Pods, options: argparse.Namespace, run: Run, save: Callable[[], None]) -> None:
        super().__init__(pods, load_of(options), options.phones, RoundRobin(pods.server.endpoints))
        self._pods = pods
        self._options = options
        self._figures = run
        self._save = save

    def _elapsed_s(self) -> float:
        return time.monotonic() - self._ledger.start

    async def _run_load(self, result: Result) -> None:
        self._ledger.start = time.monotonic()
        async with asyncio.TaskGroup() as group:
            background = [group.create_task(self._play_rounds()), group.create_task(self._sample_cpu())]
            for size in self._figures.sizes:
                self._figures.measurements.append(await self._grow_and_measure(size))
                self._save()
                if self._ledger.errors:
                    break
            for task in background:
                task.cancel()

    async def _sample_cpu(self) -> None:
        while True:
            start_s = self._elapsed_s()
            before = self._pods.read_cpu()
            await asyncio.sleep(SAMPLE_S)
            end_s = self._elapsed_s()
            self._figures.timeline.append(Sample(end_s, rates(before, self._pods.read_cpu(), end_s - start_s)[CPU]))

    async def _grow_and_measure(self, size: int) -> Measurement:
        ledger = self._ledger
        grown_s = self._elapsed_s()
        with phase(f"balancing {size} pods"):
            await asyncio.to_thread(self._pods.grow, size)
            has_rested = await asyncio.to_thread(self._pods.wait_for_rest, self._options.rest_timeout)

        # The metrics are read outside the measured time, because rendering them costs CPU time.
        counters = await asyncio.to_thread(self._pods.read, COUNTERS)
        others_before = await asyncio.to_thread(self._read_others)
        report(f"measuring for {self._load.seconds:g} s; pids {outer_pids(self._pods.server.processes)}")
        ledger.latencies.clear()
        ledger.counts.clear()
        start_s = self._elapsed_s()
        before = self._pods.read_cpu()
        await asyncio.sleep(self._load.seconds)

        end_s = self._elapsed_s()
        seconds = end_s - start_s
        per_pod = rates(before, self._pods.read_cpu(), seconds)
        overall = self._client_figures(seconds)
        others = rates(others_before, await asyncio.to_thread(self._read_others), seconds)
        overall |= {f"{name}: {CPU}": percent for name, (percent,) in others.items()}
        per_pod |= rates(counters, await asyncio.to_thread(self._pods.read, COUNTERS), seconds)
        per_pod |= await asyncio.to_thread(self._pods.read, GAUGES)

        report(f"{size} pods: {CPU}: {rounded(per_pod[CPU])}")
        return Measurement(size, grown_s, start_s, end_s, has_rested, per_pod, overall)

    def _read_others(self) -> PerPod:
        return {"database": [100 * self._pods.database_cpu_s()], "generator": [100 * time.process_time()]}

    def _client_figures(self, seconds: float) -> dict[str, float]:
        ledger = self._ledger
        figures = {f"{name}/s": ledger.counts[name] / seconds for name in ("messages", "push alerts")}
        figures["resumptions/s"] = len(ledger.latencies.get("resumption", [])) / seconds
        figures["connections closed by balancing/s"] = ledger.counts["closed connections"] / seconds

        # The generator's delay is part of each message's latency, and shows how busy the machine was.
        for name in (*LATENCIES, "generator's delay"):
            if samples := ledger.latencies.get(name):
                latency = Latency.of(samples)
                figures[f"{name}: median, ms"] = latency.median_ms
                figures[f"{name}: p99, ms"] = latency.p99_ms
        return figures
