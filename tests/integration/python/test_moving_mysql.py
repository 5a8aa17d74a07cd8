"""`althing import` from MySQL dumps of ejabberd and Prosody. test_moving_others.py has Openfire.

tests/interop/moving/run.py does the same with the real servers and the real mariadb-dump.
"""

import contextlib
import gzip
import sqlite3

from ejabberd_tables import DATA, mysql_dump, read
from harness.node import Node
from new_server import KEEP_ALL, effects, import_twice, report_of
from old_life import EVERYTHING, verify

DOMAIN = "ejabberd.test"
TABLES = read("ejabberd-sql.json")
DUMP = mysql_dump(TABLES)
# Another program's database, whose encoding does not matter.
OTHER = b"USE `blog`;\nCREATE TABLE `users` (`name` text);\nINSERT INTO `users` VALUES ('K\xf6ln');\n"


def write(folder, content):
    (folder / "dump").write_bytes(content)
    return folder / "dump"


def prosody_tables():
    """The rows are in reverse, as MyISAM can have them in any order."""
    tables = {}
    with contextlib.closing(sqlite3.connect(":memory:")) as database:
        database.executescript((DATA / "prosody.sql").read_text())
        for name in ("prosody", "prosodyarchive"):
            cursor = database.execute(f"SELECT * FROM {name} ORDER BY rowid DESC")
            tables[name] = {"columns": [column[0] for column in cursor.description], "rows": cursor.fetchall()}
    return tables


def test_users_of_ejabberd_find_their_data(tmp_path, run_async):
    with Node(tmp_path / "node", KEEP_ALL, DOMAIN) as node:
        import_twice(node, write(tmp_path, DUMP.encode()))
        run_async(verify(node, DOMAIN, EVERYTHING))


def test_users_of_prosody_find_their_data_in_a_gzipped_dump_with_binary_columns(tmp_path, run_async):
    dump = mysql_dump(prosody_tables(), is_binary=True).encode()
    # Parallel compressors write several members.
    source = write(tmp_path, gzip.compress(dump[:5_000]) + gzip.compress(dump[5_000:]))
    with Node(tmp_path / "node", KEEP_ALL, "prosody.test") as node:
        import_twice(node, source)
        run_async(verify(node, "prosody.test", EVERYTHING))


def test_each_form_of_a_dump_has_the_same_data(tmp_path):
    node = Node(tmp_path / "node", KEEP_ALL, DOMAIN)
    assert effects(report_of(node, write(tmp_path, DUMP.encode())))["accounts new"] == 4
    compact = "".join(line for line in DUMP.splitlines(keepends=True) if not line.startswith(("--", "/*")))
    users = TABLES["users"]
    capitalized = {**users, "rows": [[name.capitalize(), *rest] for name, *rest in users["rows"]]}
    for content in (
        mysql_dump({**TABLES, "users": capitalized}).encode(),
        compact.encode(),
        DUMP.replace("\n", "\r\n").encode(),
        OTHER + b"USE `chat`;\n" + DUMP.encode() + b"USE `blog`;\nUSE `chat`;\n",
        DUMP.replace("CHARSET=utf8mb4", "CHARSET=latin1").replace("NAMES utf8mb4", "NAMES binary").encode(),
    ):
        report = report_of(node, write(tmp_path, content))
        assert effects(report) == {} and report["imported"]["accounts"]["known"] == 4


def test_a_value_that_mysql_takes_for_utf8_costs_only_its_row(tmp_path):
    content = DUMP.replace("Alice Liddell", "\ud83c\udf89").encode(errors="surrogatepass")
    report = report_of(Node(tmp_path / "node", KEEP_ALL, DOMAIN), write(tmp_path, content), code=3)
    assert report["imported"]["accounts"]["new"] == 4


def damaged_dumps():
    whole, packed = DUMP.encode(), gzip.compress(DUMP.encode())
    return {
        "cut in a row": (whole[: whole.index("🎉".encode()) + 2], "truncated"),
        "cut between tables": (whole[: whole.rindex(b"CREATE TABLE")], "truncated"),
        "cut gzip": (packed[:-500], "truncated"),
        "wrong checksum": (packed[:-8] + bytes(8), "corrupt"),
        "utf8mb3": (whole.replace(b"NAMES utf8mb4", b"NAMES utf8"), "replaces emoji"),
        "converted": (DUMP.encode("latin-1", "replace"), "is not UTF-8"),
        "encoded twice": (
            whole.replace(b"CHARSET=utf8mb4", b"CHARSET=latin1").decode("latin-1").encode(),
            "encoded twice",
        ),
        "PowerShell": (DUMP.encode("utf-16"), "UTF-16"),
        "error": (b"mysqldump: Couldn't execute 'SELECT': the table is crashed\n" + whole, "error message"),
        "message": (whole.replace(b"INSERT INTO `vcard`", b"mysqldump: Lost connection\n"), "--result-file"),
        "no definitions": (b"INSERT INTO `rosterusers` VALUES ('a');\n", "--no-create-info"),
        "two servers": (b"USE `a`;\n" + whole + b"USE `b`;\n" + whole, "separately"),
        "no server": (OTHER, "no Prosody, ejabberd or Openfire tables"),
    }


def test_a_damaged_dump_is_refused_with_its_cause_before_anything_is_imported(tmp_path):
    with Node(tmp_path / "node", KEEP_ALL, DOMAIN) as node:
        for name, (content, cause) in damaged_dumps().items():
            assert cause in node.execute("import", write(tmp_path, content), code=1).stderr, name
        assert "alice" not in node.run("user", "list")
