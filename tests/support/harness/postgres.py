"""A server of PostgreSQL. The script tests/support/postgres runs it."""

import contextlib
import os
import pathlib
import subprocess
from collections.abc import Iterator

import pytest

from .compat import Self
from .node import ROOT, free_address

LAUNCHER = ROOT / "tests/support/postgres"
PORT = 5432
SUPERUSER = "althing"
STORE = os.environ.get("ALTHING_TEST_STORE", "embedded")
# Counts the rows that nodes have scanned, with the extension pg_stat_statements.
# A statement that checks the node's commits returns one row for that, even if it polls an empty range.
SCANNED_ROWS = """
    SELECT sum(rows - calls * (query ~ 'althing_writers')::int) FROM pg_stat_statements
    WHERE query ~ 'althing_(hot|cold).* ORDER BY '
    """


def is_installed() -> bool:
    return subprocess.run([LAUNCHER, "programs"], capture_output=True).returncode == 0


def layout() -> str:
    """The statements for a new database: none, or the manual's partitions with ALTHING_TEST_PARTITIONS=1."""
    return subprocess.check_output([LAUNCHER, "layout"], text=True)


def both_stores() -> list[object]:
    """The parameters of a fixture that runs on both stores."""
    missing = pytest.mark.skipif(not is_installed(), reason="PostgreSQL is not installed: apt install postgresql")
    return ["embedded", pytest.param("postgres", marks=missing)]


class Postgres:
    """A server that is not started. It is removed at the end of a `with` block, or else with this process.

    `settings` are lines of postgresql.conf. With `primary`, it is a standby. Its folder is below `parent`.
    """

    def __init__(
        self, address: str, *settings: str, primary: "Postgres | None" = None, parent: pathlib.Path | None = None
    ) -> None:
        self.address, self.is_running = address, False
        variables = os.environ | ({"TMPDIR": str(parent)} if parent else {})
        self._guard = subprocess.Popen(
            [LAUNCHER, "folder"], stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=variables, start_new_session=True
        )
        assert self._guard.stdout and (folder := self._guard.stdout.readline().decode().strip())
        self.directory = pathlib.Path(folder)
        if primary:
            self._launch("standby", primary.url("postgres"), *settings)
        else:
            self._launch("create", *settings)

    def _launch(self, command: str, *words: str, stdin: str = "") -> str:
        done = subprocess.run([LAUNCHER, command, self.directory, *words], input=stdin, capture_output=True, text=True)
        assert done.returncode == 0, f"{command} {words}: {done.stderr}"
        return done.stdout.strip()

    def url(self, database: str, user: str = SUPERUSER) -> str:
        return f"postgresql://{user}@{self.address}:{PORT}/{database}"

    def sql(self, statements: str, database: str = "postgres") -> str:
        """Runs the statements one by one as the superuser, and returns their rows."""
        return self._launch("run", "psql", "-XAtq", "--set=ON_ERROR_STOP=1", self.url(database), stdin=statements)

    def dump(self, database: str, *options: str) -> str:
        """The output of `pg_dump`."""
        return self._launch("run", "pg_dump", *options, self.url(database))

    def write(self, name: str, content: str) -> None:
        """Writes a file into the data directory that only the server can read."""
        self._launch("write", name, stdin=content)

    @property
    def pid(self) -> int:
        return int((self.directory / "data/postmaster.pid").read_text().split()[0])

    def start(self) -> None:
        """Starts the server and waits until it serves."""
        self._launch("start", self.address, str(PORT))
        self.is_running = True

    def stop(self, mode: str = "fast") -> None:
        """Stops the server. The mode `immediate` is a crash."""
        self._launch("run", "pg_ctl", "stop", "--mode", mode)
        self.is_running = False

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._guard.communicate()


@contextlib.contextmanager
def store_config(kind: str = STORE) -> Iterator[str]:
    """The keys that give a node this kind of store. A database runs until the block ends."""
    if kind == "embedded":
        yield ""
        return
    with Postgres(free_address(), "fsync = off") as database:
        database.sql("CREATE DATABASE chat")
        database.sql(layout(), "chat")
        yield f'storage = {{ backend = "postgres", url = "{database.url("chat")}" }}\n'
