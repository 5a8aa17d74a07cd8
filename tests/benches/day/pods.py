"""Runs the same day of phones on clusters of several sizes, and reports the work of each pod. Needs root.

"Adding pods" in docs/contributors/testing.md describes the method.
"""

import argparse
import asyncio
import contextlib
import dataclasses
import gc
import json
import pathlib
import sys
from collections.abc import Callable

from day.actions import sleep_until
from day.althing import Althing
from day.plan import Population
from day.progress import keep_outer_proc, phase
from day.results import Load, Result
from day.run import SHOWN_ERRORS, load_of, parse_with_load
from day.stores import POSTGRES_SETTINGS, SINGLE, Store
from day.subject import ADDRESSES
from day.trial import Trial
from harness.postgres import Postgres
from harness.wait import until
from plot import COLOURS, GREY, HEIGHT, LEFT, LEGEND_Y, WIDTH, line, panel, text
from servers import DATABASE_ADDRESS, DATABASE_PACKAGES, BenchLab, Database, administer, enter_lab, report, stop
from table import MISSING, markdown, show
from usage import cpu_s

STORES = {"postgres": "PostgreSQL", "embedded": "embedded store"}
CPU = "CPU, % of a core"
# Each count is the sum of the series with this prefix.
COUNTS = {
    "route entries/s": 'althing_raft_last_log_index{group="routes"}',
    "log flushes/s": "althing_raft_flushes_total",
    "store writes/s": 'althing_storage_duration_seconds_count{op="write"}',
    "store reads/s": 'althing_storage_duration_seconds_count{op="read"}',
    "database commits/s": "althing_database_transactions_total",
    "tasks/s": "althing_tasks_sent_total",
    "link writes/s": "althing_link_writes_total",
}
# A value for each pod, by the name of the figure.
PerPod = dict[str, list[float]]


@dataclasses.dataclass
class Measurement:
    result: Result
    per_pod: PerPod

    def cells(self) -> dict[str, str]:
        cells = {f"{name}: busiest; all": f"{show(max(of))}; {show(sum(of))}" for name, of in self.per_pod.items()}
        cells[f"database: {CPU}"] = show(self.result.cpu_percent["database"])
        for name in ("message", "resumption"):
            latency = self.result.latencies.get(name)
            cells[f"{name}: p99, ms"] = show(latency.p99_ms if latency else MISSING)
        return cells


class PodTrial(Trial):
    per_pod: PerPod

    def _read_totals(self) -> PerPod:
        server = self._subject.server
        totals = {CPU: [100 * cpu_s([process]) for process in server.processes]}
        for endpoint in server.endpoints:
            page = endpoint.get("/metrics")
            assert page is not None, f"{endpoint.address} serves no metrics"
            for name, prefix in COUNTS.items():
                values = (float(row.split()[-1]) for row in page.splitlines() if row.startswith(prefix))
                totals.setdefault(name, []).append(sum(values))
        return totals

    async def _totals_at(self, time: float) -> PerPod:
        await sleep_until(time)
        return await asyncio.to_thread(self._read_totals)

    async def _measure(self, result: Result) -> None:
        start, end = self._ledger.start, self._ledger.end
        before, after, _ = await asyncio.gather(self._totals_at(start), self._totals_at(end), super()._measure(result))
        self.per_pod = {
            name: [(last - first) / (end - start) for first, last in zip(before[name], after[name])] for name in before
        }


def measure(store: str, pods: int, load: Load, backup: pathlib.Path) -> Measurement:
    """Restores the backup into a new cluster and runs the load. Exits if a check fails."""
    with BenchLab.open("certs") as lab, contextlib.ExitStack() as cleanup:
        database = None
        if store == "postgres":
            postgres = Postgres(DATABASE_ADDRESS, *POSTGRES_SETTINGS, "max_connections = 300")
            database = Database("postgres", cleanup.enter_context(postgres))
        subject = Althing(lab, database, Population(load.users), pods, backup)
        cleanup.callback(stop, subject.server)
        with phase("restoring the backup"):
            administer(subject.server, "restore", str(backup))
            until(subject.server.is_serving, "all pods serve")
            if database:
                database.sql("VACUUM ANALYZE; CHECKPOINT")
        trial = PodTrial(subject, load)
        result = trial.run()
        if result.errors:
            sys.exit("\n".join([lab.log_ends(), *result.errors[:SHOWN_ERRORS]]))
        if result.expired_percent < 100:
            report("the pods have not deleted all expired messages, so their figures lack some of that work")
        return Measurement(result, trial.per_pod)


def table(store: str, sizes: dict[int, Measurement]) -> str:
    columns = [one.cells() for one in sizes.values()]
    rows = [[name, *(column[name] for column in columns)] for name in columns[0]]
    return f"{STORES[store]}, by number of pods:\n\n{markdown(list(map(str, sizes)), rows)}\n"


def plot(stores: dict[str, dict[int, Measurement]]) -> str:
    styles = {store: f'stroke="{colour}" stroke-width="2.5"' for store, colour in zip(STORES, COLOURS)}
    size = f'width="{WIDTH}" height="{HEIGHT}" viewBox="0 0 {WIDTH} {HEIGHT}"'
    parts = [f'<svg xmlns="http://www.w3.org/2000/svg" {size} font-family="sans-serif" font-size="13" fill="{GREY}">']
    panels: dict[str, Callable[[list[float]], float]] = {f"busiest pod: {CPU}": max, f"all pods: {CPU}": sum}
    for number, (title, combine) in enumerate(panels.items()):
        series = {
            store: {pods: combine(one.per_pod[CPU]) for pods, one in sizes.items()} for store, sizes in stores.items()
        }
        parts += [f'<g transform="translate({number * WIDTH // 2})">', *panel(title, series, styles, "pods"), "</g>"]
    for column, store in enumerate(stores):
        x, y = LEFT + column * 200, LEGEND_Y
        parts += [line([(x, y), (x + 24, y)], styles[store]), text(x + 30, y + 4, STORES[store], "start")]
    return "\n".join([*parts, "</svg>"])


def save(directory: pathlib.Path, stores: dict[str, dict[int, Measurement]]) -> None:
    directory.mkdir(parents=True, exist_ok=True)
    (directory / "pods.json").write_text(json.dumps(stores, default=dataclasses.asdict, indent=1) + "\n")
    (directory / "pods.md").write_text("\n".join(table(store, sizes) for store, sizes in stores.items()))
    (directory / "pods.svg").write_text(plot(stores) + "\n")
    report(f"wrote pods.md, pods.json and pods.svg to {directory}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    sizes = [1, *range(3, len(ADDRESSES) + 1)]
    parser.add_argument("--pods", nargs="+", type=int, choices=sizes, default=[1, 3, 6, 9], help="cluster sizes")
    parser.add_argument("--stores", nargs="+", choices=STORES, default=list(STORES), help="storage backends")
    options = parse_with_load(parser, users=4_000)
    keep_outer_proc()
    enter_lab({"postgresql": DATABASE_PACKAGES["postgresql"]} if "postgres" in options.stores else {})
    # A collection would count as latency.
    gc.disable()
    backup = Store(options.cache.resolve(), SINGLE, Population(options.users)).prepare_backup()
    stores: dict[str, dict[int, Measurement]] = {}
    for store in options.stores:
        for pods in sorted(options.pods):
            report(f"{STORES[store]}, pods: {pods}")
            gc.collect()
            stores.setdefault(store, {})[pods] = measure(store, pods, load_of(options), backup)
            save(options.output, stores)
    print((options.output / "pods.md").read_text(), end="")


if __name__ == "__main__":
    main()
