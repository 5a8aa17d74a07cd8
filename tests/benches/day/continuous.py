"""Runs the day of phones without and with continuous backups, and then a weekly base under that load. Needs root.

The store counts as a year of data: a week adds 1/52 of its messages and uploaded files. The daily backups of 0.7.0 are
seven times the file that `althing backup FILE` writes. The first base is written with a clock that is almost a week
behind (libfaketime), so that a change of `backup.time` makes the next one due.
"""

# This runs the day of phones without and with continuous backups, and then writes a weekly base under that load. It
# counts its store as a year of data, so a week adds 1/52 of the messages and uploaded files. It needs libfaketime, to
# make the base due.

import argparse
import asyncio
import contextlib
import dataclasses
import datetime
import gc
import itertools
import os
import pathlib
import re
import statistics
import sys
import time
import typing
from unittest import mock

from day import history, stanzas
from day.actions import ANNOUNCEMENTS, sleep_until
from day.althing import REPLICATION_TIMEOUT_S, Althing
from day.plan import ARCHIVED, Action, Population, plan
from day.progress import keep_outer_proc, phase
from day.results import Load, Result
from day.run import SHOWN_ERRORS, load_of, parse_with_load
from day.stores import SINGLE, Store
from day.trial import Trial
from harness.backups import upload
from harness.client import Client
from harness.clock import FAKETIME, FakeClock
from harness.endpoint import Account
from harness.lab import START_S
from harness.wait import until
from servers import BenchLab, administer, enter_lab
from sessions import PASSWORD
from usage import anonymous_bytes

MIB = 1 << 20
WEEKS_PER_YEAR = 52
PIECE_INTERVAL_S = 60
# An hour more than `CHAIN_AGE` in server/services/src/backup/repository/shipper/base.rs.
FIRST_BASE_AGE_S = (6 * 24 + 13) * 3600
# A point is requested this long before the measurement, so that each measured piece has a minute of the load.
ALIGNMENT_S = 4
ROUND_S = 5
MEMORY_POLL_S = 0.05


@dataclasses.dataclass
class Figures:
    cpu_percent: float = 0
    # The peaks of the largest node.
    memory_mib: float = 0
    base_memory_mib: float = 0
    age_s: float = 0
    base_age_s: float = 0
    base_s: float = 0
    base_bytes: int = 0
    # For each message that enters an archive.
    piece_bytes: float = 0
    file_bytes: int = 0
    single_file_bytes: int = 0


def size(folder: pathlib.Path, pattern: str) -> int:
    return sum(path.stat().st_size for path in folder.glob(pattern) if path.is_file())


def time_of_day(offset_s: float) -> str:
    return time.strftime("%T", time.gmtime(time.time() + offset_s))


def whole_chains(folder: pathlib.Path) -> set[pathlib.Path]:
    return {point.parent for point in folder.glob("chain-*/*.point")}


def greatest_age_s(folder: pathlib.Path, since: float) -> float:
    """A point is oldest just before the next one is stored, or now."""
    time_of = lambda point: datetime.datetime.fromisoformat(point.name.split("-")[1]).timestamp()
    points = sorted((point.stat().st_mtime, time_of(point)) for point in folder.glob("chain-*/*.point"))
    pairs = itertools.pairwise([*points, (time.time(), 0.0)])
    return max(stored - newest for (_, newest), (stored, _) in pairs if stored > since)


class BackupTrial(Trial):
    """Without a `folder`, there are no backups."""

    def __init__(self, subject: Althing, load: Load, folder: pathlib.Path | None) -> None:
        super().__init__(subject, load)
        self._althing = subject
        self._folder = folder
        self.figures = Figures()

    async def _watch_memory(self, work: typing.Awaitable[None]) -> float:
        task = asyncio.ensure_future(work)
        peak = 0
        while not task.done():
            peak = max(peak, *map(anonymous_bytes, self._althing.server.processes))
            await asyncio.wait([task], timeout=MEMORY_POLL_S)
        await task
        return peak / MIB

    async def _measure(self, result: Result) -> None:
        await sleep_until(self._ledger.start - ALIGNMENT_S)
        if self._folder:
            await asyncio.to_thread(administer, self._althing.server, "backup")
        since = time.time()
        before = size(self._folder, "chain-*/*") if self._folder else 0
        self.figures.memory_mib = await self._watch_memory(super()._measure(result))
        self.figures.cpu_percent = result.cpu_percent["server"]
        if self._folder:
            self.figures.age_s = greatest_age_s(self._folder, since)
            archived = self._population.size * history.PER_USER_AND_DAY * self._load.seconds
            self.figures.piece_bytes = (size(self._folder, "chain-*/*") - before) / archived

    async def _follow_up(self, result: Result) -> None:
        if not self._folder or result.errors:
            return
        assert len(whole_chains(self._folder)) == 1, f"an unexpected base: {whole_chains(self._folder)}"
        with phase("the weekly base"):
            # The pause for the checks must not count as the age of a point.
            await asyncio.to_thread(administer, self._althing.server, "backup")
            since = time.time()
            before = size(self._folder, "**/*")
            self.figures.base_memory_mib = await self._watch_memory(self._chat_during_base(self._folder))
            self.figures.base_age_s = greatest_age_s(self._folder, since)
            self.figures.base_bytes = size(self._folder, "**/*") - before
            self.figures.base_s = max(point.stat().st_mtime for point in self._folder.glob("*/*.summary")) - since
            await self._drain()
        result.errors = list(self._ledger.errors)

    async def _chat_during_base(self, folder: pathlib.Path) -> None:
        edit = lambda config: re.sub(r"(?m)^time = .*", f"time = '{time_of_day(ROUND_S)}'", config)
        await asyncio.to_thread(self._althing.configure, edit)
        self._ledger.start = time.monotonic()
        for start_s in range(0, REPLICATION_TIMEOUT_S, ROUND_S):
            events = plan(self._population, start_s, start_s + ROUND_S, self._load.seed)
            # The ramp-up has not prepared the phones for further announcements.
            await self._play([event for event in events if event.action not in (*ANNOUNCEMENTS, Action.LOG_IN)])
            if len(whole_chains(folder)) > 1 or self._ledger.errors:
                return
        raise TimeoutError("the weekly base has not been written")


def add_uploads(subject: Althing, mib: int) -> None:
    endpoint = subject.server.endpoints[0]
    subject.configure(lambda config: f"{config}[upload]\nurl = 'https://{endpoint.address}:5281'\n", is_reloaded=False)
    subject.restart()
    endpoint.until_metric("althing_components")
    for number in range(mib):
        account = Account(stanzas.jid(number % subject.population.size), PASSWORD)
        with contextlib.closing(Client(endpoint, "tcp").open().log_in(account, "SCRAM-SHA-1")) as client:
            upload(client, os.urandom(MIB))


def restart_with_new_clock(subject: Althing, directory: pathlib.Path, variables: dict[str, str]) -> None:
    """A node trusts its clock only if it has not saved an earlier time."""
    for process in subject.server.processes:
        process.terminate()
        process.wait(START_S)
    for saved in directory.glob("node-*/data/clock"):
        saved.unlink()
    with mock.patch.dict(os.environ, variables):
        subject.restart()


def write_first_base(subject: Althing, folder: pathlib.Path) -> None:
    section = f"[backup]\ndestination = '{folder}'\ncontinuous = true\ntime = '{time_of_day(12 * 3600)}'\n"
    subject.configure(lambda config: config + section, is_reloaded=False)
    clock = FakeClock(folder.with_name("clock"))
    clock.set(-FIRST_BASE_AGE_S)
    restart_with_new_clock(subject, folder.parent, clock.variables())
    until(lambda: whole_chains(folder), "the first base", REPLICATION_TIMEOUT_S)
    # A restart before the store has recorded the new chain would cause another base.
    administer(subject.server, "backup")


def measure(store: Store, options: argparse.Namespace, is_continuous: bool) -> Figures:
    gc.collect()
    with BenchLab.open("certs") as lab, store.serve(lab) as subject:
        assert isinstance(subject, Althing)
        folder = lab.directory / "backups"
        with phase("the uploads and the first base" if is_continuous else "the uploads"):
            add_uploads(subject, options.upload_mib)
            if is_continuous:
                write_first_base(subject, folder)
            restart_with_new_clock(subject, lab.directory, {})
        trial = BackupTrial(subject, load_of(options), folder if is_continuous else None)
        if errors := trial.run().errors:
            sys.exit("\n".join([lab.log_ends(), *errors[:SHOWN_ERRORS]]))
        if is_continuous:
            administer(subject.server, "backup", str(lab.directory / "single"))
            trial.figures.single_file_bytes = size(lab.directory, "single")
            trial.figures.file_bytes = size(folder, "files-*/*/*")
        return trial.figures


def print_aims(plain: list[Figures], continuous: list[Figures], population: Population) -> None:
    median = lambda runs: Figures(*map(statistics.median, zip(*map(dataclasses.astuple, runs))))
    off = median(plain)
    on = median(continuous)
    rows = on.base_bytes + on.piece_bytes * population.size * population.archived / WEEKS_PER_YEAR
    week = rows + on.file_bytes / WEEKS_PER_YEAR
    daily = 7 * on.single_file_bytes
    print(f"bytes in a week, aim 0.1: {week / daily:.3f} ({rows / (daily - 7 * on.file_bytes):.3f} without uploads)")
    print(f"    single file {on.single_file_bytes / MIB:.1f} MiB, of which uploads {on.file_bytes / MIB:.1f} MiB")
    print(f"    weekly base {on.base_bytes / MIB:.1f} MiB; pieces {on.piece_bytes:.0f} bytes per archived message")
    print(f"CPU time, aim 1.05: {on.cpu_percent / off.cpu_percent:.3f}")
    for title, runs in (("without", plain), ("with", continuous)):
        print(f"    {title} backups, % of a core:", *(f"{run.cpu_percent:.2f}" for run in runs))
    print(f"greatest age of the newest point, aim 90 s: {max(run.age_s for run in continuous):.0f} s")
    print(f"    during a base of {on.base_s:.0f} s: {max(run.base_age_s for run in continuous):.0f} s")
    print(f"additional anonymous memory at its peak, aim 100 MiB: {on.memory_mib - off.memory_mib:.0f} MiB")
    print(f"    during a base: {on.base_memory_mib - off.memory_mib:.0f} MiB")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("--server", choices=(SINGLE, "three"), default=SINGLE, help="the number of nodes")
    parser.add_argument("--archived", type=int, default=ARCHIVED, help="messages in each archive")
    parser.add_argument("--upload-mib", type=int, default=200, help="uploaded files, of 1 MiB each")
    parser.add_argument("--runs", type=int, default=1, help="runs of each side; the figures are their medians")
    options = parse_with_load(parser, users=4000, seconds=PIECE_INTERVAL_S)
    if options.seconds % PIECE_INTERVAL_S:
        parser.error(f"the seconds must be a multiple of {PIECE_INTERVAL_S}, the interval of the pieces")
    keep_outer_proc()
    enter_lab({"libfaketime": FAKETIME})
    # A collection would count as latency.
    gc.disable()
    population = Population(options.users, options.archived)
    store = Store(options.cache.resolve(), options.server, population)
    store.prepare()
    plain = []
    continuous = []
    for _ in range(options.runs):
        continuous.append(measure(store, options, is_continuous=True))
        plain.append(measure(store, options, is_continuous=False))
    print_aims(plain, continuous, population)


if __name__ == "__main__":
    main()
