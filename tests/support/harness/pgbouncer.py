"""Debian's PgBouncer in front of a server of PostgreSQL."""

import contextlib
import os
import pathlib
import socket
import subprocess
from collections.abc import Iterator

from .node import free_address
from .postgres import PORT, Postgres
from .wait import until

PROGRAM = pathlib.Path("/usr/sbin/pgbouncer")
NOBODY = 65534


@contextlib.contextmanager
def pooler(server: Postgres, user: str, password: str, *settings: str) -> Iterator[str]:
    """Runs a pooler for this user, and yields its address. `settings` are lines of pgbouncer.ini."""
    address = free_address()
    users, config = (server.directory / f"{address}.{suffix}" for suffix in ("users", "ini"))
    users.write_text(f'"{user}" "{password}"\n')
    lines = [
        "[databases]",
        f"* = host={server.address} port={PORT}",
        "[pgbouncer]",
        f"listen_addr = {address}",
        f"listen_port = {PORT}",
        "unix_socket_dir =",
        "auth_type = md5",
        f"auth_file = {users}",
        *settings,
    ]
    config.write_text("\n".join(lines) + "\n")
    # It refuses to run as root, and has to end with a test that is killed.
    other = [f"--reuid={NOBODY}", f"--regid={NOBODY}", "--clear-groups"] if os.getuid() == 0 else []
    process = subprocess.Popen(["setpriv", *other, "--pdeathsig=KILL", PROGRAM, "--quiet", config])

    def listens() -> bool:
        assert process.poll() is None, "PgBouncer has ended"
        with socket.socket() as probe:
            return probe.connect_ex((address, PORT)) == 0

    try:
        until(listens, "PgBouncer listens")
        yield address
    finally:
        process.kill()
        process.wait()
