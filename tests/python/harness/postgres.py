"""Debian's PostgreSQL as a process of the test, in a temporary folder."""

import base64
import hashlib
import hmac
import itertools
import os
import pathlib
import shutil
import signal
import subprocess
import tempfile
import time

from harness.node import START_S, binary, free_address

PORT = 5432
PASSWORD = "nobody may read this"


def programs():
    """The folder with the programs of the newest PostgreSQL; `None` if none is installed."""
    found = pathlib.Path("/usr/lib/postgresql").glob("*/bin/initdb")
    return max((path.parent for path in found), key=lambda path: float(path.parent.name), default=None)


def fast_directory():
    """A folder in memory if there is room, since a server flushes each new database; otherwise `None`."""
    memory = pathlib.Path("/dev/shm")
    return memory if memory.is_dir() and shutil.disk_usage(memory).free > 1 << 30 else None


def verifier(password):
    """The SCRAM keys of a password (RFC 5803), with one round: a debug build is slow at PostgreSQL's 4,096."""
    salt = b"salt of the test"
    salted = hashlib.pbkdf2_hmac("sha256", password.encode(), salt, 1)
    stored = hashlib.sha256(hmac.digest(salted, b"Client Key", "sha256")).digest()
    parts = (salt, stored, hmac.digest(salted, b"Server Key", "sha256"))
    return "SCRAM-SHA-256$1:{}${}:{}".format(*(base64.b64encode(part).decode() for part in parts))


class Postgres:
    """A server with TLS. The user `chat` has a password, and owns the databases. With `primary` it is a standby."""

    def __init__(self, primary=None):
        self.directory = pathlib.Path(tempfile.mkdtemp(prefix="althing-postgres-", dir=fast_directory()))
        self.address, self.data, self.process = free_address(), self.directory / "data", None
        self.authority, self._names = self.directory / "ca.pem", itertools.count()
        # PostgreSQL refuses to run as root.
        self._user = {"user": "nobody", "cwd": self.directory} if os.geteuid() == 0 else {}
        command = [binary(), "cert", "dev", "--dir", self.directory, "--domain", "db.test"]
        subprocess.run(command, check=True, capture_output=True, timeout=START_S)
        if self._user:
            for path in [self.directory, *self.directory.iterdir()]:
                shutil.chown(path, "nobody")
        if primary:
            self._run("pg_basebackup", *primary._login(), "-D", self.data, "-R", "-N", "--checkpoint=fast")
        else:
            self._run("initdb", "-D", self.data, "-Uadmin", "-N", "--auth-host=scram-sha-256", "--auth-local=trust")
        self.start()
        if not primary:
            self.sql(f"CREATE ROLE chat LOGIN PASSWORD '{verifier(PASSWORD)}'")

    def _run(self, program, *arguments):
        command = [programs() / program, *arguments]
        done = subprocess.run(command, capture_output=True, text=True, timeout=START_S, check=False, **self._user)
        assert done.returncode == 0, done.stderr
        return done.stdout.strip()

    def _login(self):
        return ["-h", self.directory, "-p", str(PORT), "-U", "admin"]

    def sql(self, statement, database="postgres"):
        """Runs a statement as the superuser, and returns its output."""
        return self._run("psql", *self._login(), "-XAt", "-d", database, "-c", statement)

    def create(self, options="OWNER chat"):
        """Creates a database and returns its name."""
        name = f"chat{next(self._names)}"
        self.sql(f"CREATE DATABASE {name} {options}")
        return name

    def url(self, name):
        """The URL of a database, without the password."""
        return f"postgresql://chat@{self.address}:{PORT}/{name}"

    def start(self):
        """Starts the server and waits until it answers."""
        settings = {
            "listen_addresses": self.address,
            "port": PORT,
            "unix_socket_directories": self.directory,
            "ssl": "on",
            "ssl_cert_file": self.directory / "server.pem",
            "ssl_key_file": self.directory / "server.key",
        }
        command = [programs() / "postgres", "-D", self.data, *(f"--{key}={value}" for key, value in settings.items())]
        with open(self.directory / "log", "ab") as log:
            self.process = subprocess.Popen(command, stdout=log, stderr=log, **self._user)
        deadline = time.monotonic() + START_S
        while subprocess.run([programs() / "pg_isready", "-q", *self._login()], check=False).returncode:
            assert self.process.poll() is None and time.monotonic() < deadline, (self.directory / "log").read_text()
            time.sleep(0.02)

    def stop(self, sign=signal.SIGINT):
        """Stops the server; SIGQUIT is a crash."""
        if self.process:
            self.process.send_signal(sign)
            self.process.wait(START_S)
            self.process = None

    def remove(self):
        """Stops the server and deletes its files."""
        self.stop(signal.SIGQUIT)
        shutil.rmtree(self.directory)
