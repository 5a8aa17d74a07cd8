"""The cluster of `pods.py` and `capacity.py`: it grows while it serves, and reports what each pod does."""

import contextlib
import json
import os
import pathlib
import sys
import time
from collections.abc import Iterator
from unittest import mock

from day.althing import Althing, keys_of
from day.plan import Population
from day.pods_report import CPU, PerPod
from day.progress import phase
from day.stores import POSTGRES_SETTINGS, SINGLE, Store
from day.subject import ADDRESSES
from harness.postgres import Postgres
from harness.wait import until
from servers import DATABASE_ADDRESS, BenchLab, Database, administer, node_name, report, stop
from usage import cpu_clock

# Short archives, because every cluster restores them.
ARCHIVED = 24
START_TIMEOUT_S = 60
REPLICAS = 3

# Each figure is the sum of the series with this prefix.
COUNTERS = {
    "route entries applied/s": 'althing_raft_last_log_index{group="routes"}',
    "log flushes/s": "althing_raft_flushes_total",
    "store writes/s": 'althing_storage_duration_seconds_count{op="write"}',
    "store reads/s": 'althing_storage_duration_seconds_count{op="read"}',
    "database commits/s": "althing_database_transactions_total",
    "tasks/s": "althing_tasks_sent_total",
    "link writes/s": "althing_link_writes_total",
}
GAUGES = {
    "sessions": "althing_sessions ",
    "sleeping sessions": "althing_sessions_detached ",
    "used sessions": 'althing_cluster_balance_sessions{state="used"}',
    "rooms": "althing_rooms ",
}
BALANCE_STATE = "althing_cluster_balance_state "
RESTING = 1
MOVES = ("althing_cluster_balance_closed_total", "althing_cluster_balance_moved_total")
# A node rests until it has seen an imbalance for some time, so its state says nothing before this delay.
START_DELAY_S = 15
REST_S = 9
REST_POLL_S = 3


def samples(page: str, prefix: str | tuple[str, ...]) -> list[float]:
    return [float(row.split()[-1]) for row in page.splitlines() if row.startswith(prefix)]


class Pods(Althing):
    """Expires no messages: a round of expiry lasts longer than a measurement."""

    def __init__(
        self,
        lab: BenchLab,
        database: Database | None,
        population: Population,
        sizes: list[int],
        program: pathlib.Path,
        is_split: bool,
    ) -> None:
        """A split cluster expects clients only at the pods without a replica."""
        client_nodes = [node_name(address) for address in ADDRESSES[REPLICAS:]]
        self._lab = lab
        self.database = database
        self.population = population
        self.server = lab.start_althing(
            sizes[0],
            database,
            str(program),
            variables={"ALTHING__CLUSTER__CLIENT_NODES": json.dumps(client_nodes)} if is_split else None,
            hosts=ADDRESSES,
            keys_of=keys_of,
            reserve=sizes[-1] - sizes[0],
            is_balanced=True,
        )

    def grow(self, pods: int) -> None:
        self._lab.grow(self.server, pods)

    def read_cpu(self) -> PerPod:
        """In hundredths of a second, so that the rate is a percentage of a core."""
        return {CPU: [100 * time.clock_gettime(cpu_clock(pod.pid)) for pod in self.server.processes]}

    def read(self, figures: dict[str, str]) -> PerPod:
        pages = self._metric_pages()
        return {name: [sum(samples(page, prefix)) for page in pages] for name, prefix in figures.items()}

    def _metric_pages(self) -> list[str]:
        pages = []
        for endpoint in self.server.endpoints:
            page = endpoint.get("/metrics")
            assert page is not None, f"{endpoint.address} serves no metrics"
            pages.append(page)
        return pages

    def wait_for_rest(self, timeout_s: float) -> bool:
        """Returns whether balancing has come to rest in time."""
        deadline = time.monotonic() + timeout_s
        time.sleep(START_DELAY_S)
        resting_since = time.monotonic()
        earlier_moves = None
        states: list[float] = []

        while time.monotonic() < deadline:
            page = "\n".join(self._metric_pages())
            states = samples(page, BALANCE_STATE)
            moves = sum(samples(page, MOVES))
            # An older build does not report its state, so it rests when it has stopped moving sessions.
            is_resting = set(states) == {RESTING} if states else moves == earlier_moves
            earlier_moves = moves

            if not is_resting:
                resting_since = time.monotonic()
            elif time.monotonic() >= resting_since + REST_S:
                return True
            time.sleep(REST_POLL_S)

        report(f"balancing has not come to rest in {timeout_s:g} s; {BALANCE_STATE}is {states}")
        return False


def prepare_backup(cache: pathlib.Path, population: Population, baseline: pathlib.Path | None) -> pathlib.Path:
    """The baseline writes the backup if there is one, because it cannot read a newer format."""
    if not baseline:
        return Store(cache.resolve(), SINGLE, population).prepare_backup()
    with mock.patch.dict(os.environ, ALTHING_BIN=str(baseline)):
        return Store(cache.resolve() / "baseline", SINGLE, population).prepare_backup()


@contextlib.contextmanager
def restored_pods(
    program: pathlib.Path, backup: pathlib.Path, population: Population, kind: str, sizes: list[int]
) -> Iterator[Pods]:
    """A new cluster of the first size, with the content of the backup. Its kind is embedded, split or postgres."""
    with BenchLab.open("certs") as lab, contextlib.ExitStack() as cleanup:
        lab.start_timeout_s = START_TIMEOUT_S
        database = None
        with phase("starting the cluster"):
            if kind == "postgres":
                postgres = cleanup.enter_context(Postgres(DATABASE_ADDRESS, *POSTGRES_SETTINGS))
                database = Database("postgres", postgres).create_another("althing")
            pods = Pods(lab, database, population, sizes, program, is_split=kind == "split")
            cleanup.callback(stop, pods.server)

        try:
            with phase("restoring the backup"):
                administer(pods.server, "restore", str(backup))
                until(pods.server.is_serving, "all pods serve")
                if database:
                    database.sql("VACUUM ANALYZE; CHECKPOINT")
            yield pods
        except Exception:
            print(lab.log_ends(), file=sys.stderr)
            raise
