"""Users of Debian's Prosody and ejabberd move to Althing, and find their data. Needs root.

    run.py [--fixtures] [internal | sql | ejabberd | pg | pg.new | lite | mysql | mysql.new | prosody-mysql | stock]...

The words select old servers: Prosody's two stores, ejabberd's Mnesia, five of its SQL schemas, and Prosody on MariaDB.
`stock` replaces both servers with their stock configurations.
With --fixtures, the data of the old servers replaces data/, which tests/integration/python/test_readers.py imports.
"""

import asyncio
import contextlib
import gzip
import logging
import pathlib
import shutil
import sqlite3
import sys

import ejabberd_tables
import old_mariadb
import stock
from harness import lab
from harness.node import Node
from harness.postgres import PORT, SUPERUSER, Postgres
from later_life import CONTENT, change, download, upload, verify_changes
from new_server import KEEP_ALL, disabled_users, effects, import_twice, report_of
from old_life import EJABBERD_XEP0227, EVERYTHING, PROSODY_XEP0227, populate, verify
from old_servers import OldLab

FIXTURES = pathlib.Path(__file__).with_name("data")
SCHEMAS = pathlib.Path("/usr/share/ejabberd/sql")
OLD_SERVERS = ("internal", "sql", "ejabberd", "pg", "pg.new", "lite")
ON_MARIADB = ("mysql", "mysql.new", "prosody-mysql")
# The options of mariadb-dump for each file. The first are those of the manual.
DUMPS = {
    "plain.sql": f"--single-transaction --default-character-set=utf8mb4 {old_mariadb.NAME}",
    "compact.sql": f"--compact --skip-extended-insert --complete-insert --hex-blob {old_mariadb.NAME}",
    "databases.sql.gz": f"--routines --events --skip-comments --replace --databases {old_mariadb.NAME}",
    "all.sql": "--all-databases --no-autocommit --insert-ignore",
}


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
        # The fixtures have no files.
        path = None if keeps_fixtures else asyncio.run(upload(server.endpoints[0], server.domain))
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
                import_twice(node, source, *(["--uploads", servers.uploads] if path and source.is_file() else []))
                assert not path or parts != EVERYTHING or download(node, path) == (200, "image/png", CONTENT)
                asyncio.run(verify(node, server.domain, parts, ids))
            print(f"ok: {name}", flush=True)


def move_from_sql(schema: str, keeps_fixtures: bool) -> None:
    """Imports while ejabberd runs, and again after its users have gone on. SQLite has the passwords in plain text."""
    with OldLab.open("certs") as servers, contextlib.ExitStack() as stack:
        storage = "auth_method: sql\ndefault_db: sql\n"
        if schema == "lite":
            source = str(servers.directory / "ejabberd.test/ejabberd.db")
            storage += f"sql_type: sqlite\nsql_database: {source}\n"
        else:
            postgres = stack.enter_context(Postgres("127.0.0.21"))
            postgres.sql((SCHEMAS / f"{schema}.sql").read_text())
            source = postgres.url("postgres")
            storage += f"sql_type: pgsql\nsql_server: {postgres.address}\nsql_port: {PORT}\nsql_database: postgres\n"
            storage += f"sql_username: {SUPERUSER}\nauth_password_format: scram\n"
            storage += "new_sql_schema: true\nauth_scram_hash: sha256\n" if schema == "pg.new" else ""
        server = servers.old_ejabberd(storage)
        old, domain = server.endpoints[0], server.domain
        ids, path = asyncio.run(populate(old, domain)), asyncio.run(upload(old, domain))
        if keeps_fixtures and schema == "lite":
            ejabberd_tables.keep(source, FIXTURES / "ejabberd-sql.json")
        node = stack.enter_context(Node(servers.directory / "new", KEEP_ALL, domain))
        if not keeps_fixtures:
            import_twice(node, source, "--uploads", servers.uploads)
            asyncio.run(verify(node, domain, EVERYTHING, ids))
            assert download(node, path) == (200, "image/png", CONTENT)

        asyncio.run(change(old, domain))
        servers.ejabberdctl("srg_create", "staff", domain, "Staff", "", "staff")
        for name in ("bob", "zoë.o-k"):
            servers.ejabberdctl("srg_user_add", name, domain, "staff", domain)
        servers.stop_ejabberd()
        if keeps_fixtures:
            if schema == "lite":
                ejabberd_tables.keep(source, FIXTURES / "ejabberd-sql-later.json")
            return
        done = effects(report_of(node, source))
        assert (done["passwords changed"], done["archived_messages new"], done["group_members new"]) == (1, 2, 2), done
        asyncio.run(verify_changes(node, domain))
        assert disabled_users(node) == [f"carol@{domain}"]
        print(f"ok: ejabberd with {schema}.sql", flush=True)


def move_from_mariadb(old: str) -> None:
    """`old` is a schema of ejabberd, or Prosody. All dumps but the first also have a binary column and a trigger."""
    address, port, name = old_mariadb.ADDRESS, old_mariadb.PORT, old_mariadb.NAME
    with old_mariadb.MariaDbLab.open("certs") as servers:
        servers.start_mariadb()
        if old == "prosody-mysql":
            login = f'database = "{name}", username = "{name}", password = "{name}"'
            server = servers.old_prosody("sql", f'driver = "MySQL", host = "{address}", port = {port}, {login}')
        else:
            servers.sql((SCHEMAS / f"{old}.sql").read_text())
            storage = f"auth_method: sql\ndefault_db: sql\nsql_type: mysql\nsql_server: {address}\nsql_port: {port}\n"
            storage += f"sql_database: {name}\nsql_username: {name}\nsql_password: {name}\n"
            storage += "new_sql_schema: true\nauth_password_format: scram\n" if old == "mysql.new" else ""
            server = servers.old_ejabberd(storage)
        ids = asyncio.run(populate(server.endpoints[0], server.domain))
        path = asyncio.run(upload(server.endpoints[0], server.domain))
        options: list[object] = []
        if old == "prosody-mysql":
            folder, table, column = servers.stop_prosody(), "prosodyarchive", "value"
        else:
            servers.stop_ejabberd()
            folder, table, column, options = servers.directory, "archive", "xml", ["--uploads", servers.uploads]

        for file, words in DUMPS.items():
            source = servers.dump(folder / file, words)
            if file.endswith(".gz"):
                source.write_bytes(gzip.compress(source.read_bytes()))
            with Node(servers.directory / f"new-{file}", KEEP_ALL, server.domain) as node:
                import_twice(node, source, *options)
                assert download(node, path) == (200, "image/png", CONTENT)
                asyncio.run(verify(node, server.domain, EVERYTHING, ids))
            print(f"ok: {old}, {file}", flush=True)
            servers.sql(
                f"ALTER TABLE {table} MODIFY `{column}` mediumblob NOT NULL;\nDELIMITER //\n"
                f"CREATE OR REPLACE TRIGGER audit AFTER DELETE ON {table} FOR EACH ROW BEGIN\n"
                "SET @note = 'it''s deleted';\nINSERT INTO audit VALUES (@note);\nEND//\n"
            )

        node = Node(servers.directory / "new-refusing", KEEP_ALL, server.domain)
        for file in ("plain.sql", "databases.sql.gz"):
            (folder / "cut").write_bytes((folder / file).read_bytes()[:-1_000])
            assert "truncated" in node.execute("import", folder / "cut", code=1).stderr
        for charset in ("utf8mb3", "latin1"):
            source = servers.dump(folder / "lossy.sql", f"--default-character-set={charset} {name}")
            assert "--default-character-set=utf8mb4" in node.execute("import", source, code=1).stderr
        print(f"ok: {old}, damaged dumps", flush=True)


def main() -> None:
    keeps_fixtures, chosen = "--fixtures" in sys.argv, [word for word in sys.argv[1:] if word != "--fixtures"]
    if not set(chosen) <= {*OLD_SERVERS, *ON_MARIADB, "stock"}:
        sys.exit(__doc__)
    lab.PACKAGES["lua-dbi-sqlite3"] = "usr/lib/*/lua/*/dbd/sqlite3.so"
    lab.PACKAGES["erlang-p1-pgsql"] = "usr/lib/erlang/lib/p1_pgsql-*"
    lab.PACKAGES["erlang-p1-sqlite3"] = "usr/lib/erlang/lib/*sqlite3-*"
    lab.PACKAGES["postgresql"] = "usr/lib/postgresql/*/bin/postgres"
    lab.PACKAGES["mariadb-server-core"] = "usr/sbin/mariadbd"
    lab.PACKAGES["mariadb-client"] = "usr/bin/mariadb-dump"
    lab.PACKAGES["lua-dbi-mysql"] = "usr/lib/*/lua/*/dbd/mysql.so"
    lab.PACKAGES["erlang-p1-mysql"] = "usr/lib/erlang/lib/p1_mysql-*"
    lab.enter_namespaces()
    # The tasks of closed clients would each be reported at the end.
    logging.getLogger("asyncio").setLevel(logging.CRITICAL)
    for old in chosen or (*OLD_SERVERS, *ON_MARIADB, "stock"):
        if old == "stock":
            for server in stock.CONFIGS:
                stock.replace(server)
        elif old in OLD_SERVERS:
            (move if old in OLD_SERVERS[:3] else move_from_sql)(old, keeps_fixtures)
        elif not keeps_fixtures:
            move_from_mariadb(old)


if __name__ == "__main__":
    main()
