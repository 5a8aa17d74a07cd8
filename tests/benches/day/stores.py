"""Fills the store of each server once, keeps it, and starts the server on a copy."""

import contextlib
import dataclasses
import os
import pathlib
import shutil
import subprocess
import sys
from collections.abc import Iterator

from day.althing import Althing
from day.ejabberd import Ejabberd
from day.plan import ARCHIVED, Population
from day.progress import phase
from day.subject import Subject
from harness.lab import START_S
from harness.postgres import Postgres
from harness.wait import until
from servers import DATABASE_ADDRESS, BenchLab, Database, stop

# A change of what the stores contain needs the next number.
VERSION = 2
# All else has its default, so each commit is flushed and autovacuum runs.
POSTGRES_SETTINGS = ("shared_buffers = 512MB", "random_page_cost = 1.1")
STANDBY_ADDRESS = "127.0.3.1"


@dataclasses.dataclass(frozen=True)
class Setup:
    title: str
    nodes: int = 1
    # The database of a cluster has a synchronous standby, so that it too survives the loss of a machine.
    has_database: bool = False
    is_ejabberd: bool = False

    @property
    def is_embedded_cluster(self) -> bool:
        return self.nodes > 1 and not self.has_database


SINGLE, EJABBERD = "one", "ejabberd"
SETUPS = {
    SINGLE: Setup("Althing, 1 node"),
    "three": Setup("Althing, 3 nodes", nodes=3),
    "postgres": Setup("Althing, 1 node, PostgreSQL", has_database=True),
    "postgres-three": Setup("Althing, 3 nodes, PostgreSQL", nodes=3, has_database=True),
    EJABBERD: Setup("ejabberd, 1 node", has_database=True, is_ejabberd=True),
    "ejabberd-three": Setup("ejabberd, 3 nodes", nodes=3, has_database=True, is_ejabberd=True),
}


@contextlib.contextmanager
def with_standby(database: Database) -> Iterator[Database]:
    with Postgres(STANDBY_ADDRESS, primary=database.server) as standby:
        database.sql("ALTER SYSTEM SET synchronous_standby_names = '*'; SELECT pg_reload_conf()")
        until(lambda: database.sql("SELECT sync_state FROM pg_stat_replication") == "sync", "a synchronous standby")
        yield dataclasses.replace(database, standby=standby)


def copy(source: pathlib.Path, target: pathlib.Path) -> None:
    """Unlike `shutil`, it keeps the owners."""
    subprocess.run(["cp", "-aT", "--reflink=auto", source, target], check=True)


class Store:
    def __init__(self, cache: pathlib.Path, name: str, population: Population) -> None:
        self._cache, self._name, self._population = cache, name, population
        messages = "" if population.archived == ARCHIVED else f"-{population.archived}-messages"
        # All of ejabberd's data is in its database, so its setups share a store.
        self._owner = EJABBERD if SETUPS[name].is_ejabberd else name
        self._folder = cache / f"{population.size}-users{messages}-v{VERSION}" / self._owner
        self._backup = self._folder.with_name("althing.backup")

    @contextlib.contextmanager
    def serve(self, lab: BenchLab) -> Iterator[Subject]:
        """The server on a copy of the store. If none is prepared, it is empty, or that of the single server."""
        setup, database = SETUPS[self._name], None
        with contextlib.ExitStack() as cleanup:
            with phase("copying the store"):
                is_new_cluster = setup.is_embedded_cluster and not self._folder.exists()
                for node in (self._folder.with_name(SINGLE) if is_new_cluster else self._folder).glob("node-*"):
                    copy(node, lab.directory / node.name)
                if setup.has_database:
                    postgres = Postgres(DATABASE_ADDRESS, *POSTGRES_SETTINGS)
                    if self._folder.exists():
                        shutil.rmtree(postgres.directory / "data")
                        copy(self._folder / "database", postgres.directory / "data")
                    database = Database("postgres", cleanup.enter_context(postgres))
                    if setup.nodes > 1 and self._folder.exists():
                        database = cleanup.enter_context(with_standby(database))
                # Otherwise, the kernel would write the copy during the run.
                os.sync()
            with phase("starting the server"):
                subject: Subject
                if database and setup.is_ejabberd:
                    subject = Ejabberd(lab, database, self._population, setup.nodes)
                else:
                    subject = Althing(lab, database, self._population, setup.nodes, self._backup)
            cleanup.callback(stop, subject.server)
            try:
                yield subject
            except Exception:
                print(lab.log_ends(), file=sys.stderr)
                raise

    def prepare_backup(self) -> pathlib.Path:
        """The backup that fills each store of Althing."""
        if not self._backup.exists():
            self._backup.parent.mkdir(parents=True, exist_ok=True)
            with BenchLab.open("certs") as lab, phase(f"writing {self._backup}"):
                Althing(lab, None, self._population, 1, self._backup).write_backup()
        return self._backup

    def prepare(self) -> None:
        """The folder gets its name when it is complete."""
        if self._folder.exists():
            return
        if self._owner != self._name:
            Store(self._cache, self._owner, self._population).prepare()
            return
        partial = self._folder.with_suffix(".partial")
        if partial.exists():
            shutil.rmtree(partial)
        partial.mkdir(parents=True)
        if self._name != EJABBERD:
            self.prepare_backup()
        if SETUPS[self._name].is_embedded_cluster:
            Store(self._cache, SINGLE, self._population).prepare()
        with BenchLab.open("certs") as lab, self.serve(lab) as subject, phase(f"filling {self._folder}"):
            subject.fill()
            subject.wait_until_quiet()
            for process in subject.server.processes:
                process.terminate()
            for process in subject.server.processes:
                process.wait(START_S)
            for data in lab.directory.glob("node-*/data"):
                copy(data.parent, partial / data.parent.name)
            if subject.database:
                subject.database.sql("VACUUM ANALYZE; CHECKPOINT")
                subject.database.server.stop()
                copy(subject.database.server.directory / "data", partial / "database")
        partial.rename(self._folder)
