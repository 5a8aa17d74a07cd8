"""Users of Debian's Prosody and ejabberd move to Althing, and find their data. Needs root.

    run.py [--fixtures]

With --fixtures, the data of the old servers replaces that in data/, which tests/python/test_readers.py imports.
"""

import asyncio
import contextlib
import logging
import pathlib
import shutil
import sqlite3
import sys

import lab
from harness.node import Node
from new_server import KEEP_ALL, import_twice
from old_life import EJABBERD_XEP0227, EVERYTHING, PROSODY_XEP0227, populate, verify
from old_servers import OldLab

FIXTURES = pathlib.Path(__file__).with_name("data")


def keep(name: str, source: pathlib.Path) -> None:
    """Makes a fixture. A database is kept as text."""
    fixture = FIXTURES / name
    shutil.rmtree(fixture, ignore_errors=True)
    if source.is_file():
        shutil.copyfile(source, fixture)
    elif (source / "prosody.sqlite").exists():
        with contextlib.closing(sqlite3.connect(source / "prosody.sqlite")) as database:
            fixture.write_text("".join(f"{statement}\n" for statement in database.iterdump()))
    else:
        shutil.copytree(source, fixture, copy_function=shutil.copyfile)


def move(old: str, keeps_fixtures: bool) -> None:
    """`old` is ejabberd, or the storage of Prosody."""
    with OldLab.open("certs") as servers:
        server = servers.old_ejabberd() if old == "ejabberd" else servers.old_prosody(old)
        ids = asyncio.run(populate(server.endpoints[0], server.domain))
        if old == "ejabberd":
            dump, folder = servers.ejabberd_exports()
            sources = [("ejabberd.dump", dump, EVERYTHING), ("ejabberd-xep0227", folder, EJABBERD_XEP0227)]
        elif old == "sql":
            sources = [("prosody.sql", servers.stop_prosody(), EVERYTHING)]
        else:
            sources = [("prosody", servers.stop_prosody(), EVERYTHING)]
            sources.append(("prosody-xep0227", servers.prosody_xep0227(), PROSODY_XEP0227))
        for name, source, parts in sources:
            if keeps_fixtures:
                keep(name, source)
            with Node(servers.directory / f"new-{name}", KEEP_ALL, server.domain) as node:
                import_twice(node, source)
                asyncio.run(verify(node, server.domain, parts, ids))
            print(f"ok: {name}", flush=True)


def main() -> None:
    if sys.argv[1:] not in ([], ["--fixtures"]):
        sys.exit(__doc__)
    lab.PACKAGES["lua-dbi-sqlite3"] = "usr/lib/*/lua/*/dbd/sqlite3.so"
    lab.enter_namespaces()
    # The tasks of closed clients would each be reported at the end.
    logging.getLogger("asyncio").setLevel(logging.CRITICAL)
    for old in ("internal", "sql", "ejabberd"):
        move(old, keeps_fixtures=bool(sys.argv[1:]))


if __name__ == "__main__":
    main()
