"""`althing import` from SQL dumps of PostgreSQL, HSQLDB and graphical tools, and from old schemas.

test_moving_mysql.py has the dumps of mysqldump.
"""

import gzip
import sqlite3

import pytest

from ejabberd_tables import DATA, mysql_dump, read, script, write_sqlite
from harness.endpoint import DOMAIN as OPENFIRE_DOMAIN
from harness.node import Node, free_address
from harness.postgres import Postgres, is_installed
from new_server import KEEP_ALL, effects, report_of
from old_life import EVERYTHING, verify
from test_moving_others import CONFIG, LEFT_BEHIND, User, can_log_in, jid, openfire_rows, openfire_schema

DOMAIN = "ejabberd.test"
TABLES = read("ejabberd-sql.json")
ROOM = f"team@conference.{DOMAIN}"
LOB_BLOCK_BYTES = 1024


def write(folder, content, name="dump"):
    (folder / name).write_bytes(content if isinstance(content, bytes) else content.encode())
    return folder / name


def refusal(node, source):
    return node.execute("import", source, code=1).stderr


@pytest.fixture
def stopped(tmp_path):
    return Node(tmp_path / "node", KEEP_ALL, DOMAIN)


@pytest.fixture(scope="module")
def postgres():
    if not is_installed():
        pytest.skip("PostgreSQL is not installed: apt install postgresql")
    with Postgres(free_address(), "fsync = off") as started:
        yield started


def test_each_plain_form_of_pg_dump_has_the_data_of_ejabberd(postgres, tmp_path, run_async):
    postgres.sql("CREATE DATABASE old")
    binary = "ALTER TABLE vcard ALTER vcard TYPE bytea USING convert_to(vcard, 'UTF8');"
    others = """CREATE TABLE public.users (name text); INSERT INTO public.users VALUES (E'\\\\.');
        CREATE FUNCTION f() RETURNS void LANGUAGE sql AS $$ SELECT '`'; INSERT INTO users VALUES ('f'); $$;"""
    postgres.sql(f"CREATE SCHEMA xmpp; SET search_path = xmpp; {script(TABLES)} {binary} {others}", "old")
    copied = postgres.dump("old")
    with Node(tmp_path / "node", KEEP_ALL, DOMAIN) as node:
        for content, cause in (
            (copied[: copied.index("COPY xmpp.users")], "truncated"),
            (copied[: copied.index(b"Alice Liddell".hex())], "truncated"),
            (copied.encode("latin-1", "replace"), "--encoding=UTF8"),
            (postgres.dump("old", "--data-only"), "--data-only"),
            (b"PGDMP\1\16\0", "pg_restore"),
        ):
            assert cause in refusal(node, write(tmp_path, content))
        assert report_of(node, write(tmp_path, copied))["imported"]["accounts"]["new"] == 4
        for content in (
            postgres.dump("old", "--inserts", "--clean", "--create"),
            postgres.dump("old", "--column-inserts", "--rows-per-insert=3", "--on-conflict-do-nothing"),
            gzip.compress(postgres.dump("old", "--quote-all-identifiers").replace("\n", "\r\n").encode()),
        ):
            report = report_of(node, write(tmp_path, content))
            assert effects(report) == {} and report["imported"]["accounts"]["known"] == 4
        run_async(verify(node, DOMAIN, EVERYTHING))


def test_dumps_of_other_mysql_tools_have_the_same_data(stopped, tmp_path):
    whole = mysql_dump(TABLES)
    assert effects(report_of(stopped, write(tmp_path, whole)))["accounts new"] == 4
    body = whole[whole.index("CREATE TABLE") : whole.rindex("/*!40101")]
    for content in (
        f'-- phpMyAdmin SQL Dump\n\nSTART TRANSACTION;\nSET time_zone = "+00:00";\n{body}COMMIT;\n',
        f"-- Adminer 4.8.1 MySQL 8.4.2 dump\n\nSET NAMES utf8;\nSET NAMES utf8mb4;\n{body}-- 2030-01-01 00:00:00\n",
        f"/*\r\nNavicat MySQL Data Transfer\r\n*/\r\n\r\nSET FOREIGN_KEY_CHECKS=0;\r\n{body}",
        f"mysqldump: [Warning] Using a password on the command line interface can be insecure.\n{whole}",
    ):
        report = report_of(stopped, write(tmp_path, content))
        assert effects(report) == {} and report["imported"]["accounts"]["known"] == 4
    assert "truncated" in refusal(stopped, write(tmp_path, f"START TRANSACTION;\n{body}"))
    assert "`vcard`" in refusal(stopped, write(tmp_path, body[: body.index("CREATE TABLE `vcard`")]))


def hsqldb_files(statements):
    """The `.script` and `.lobs` files of a database with these statements. PEP items are large objects."""

    def written(value):
        if not isinstance(value, str):
            return "NULL" if value is None else str(value)
        data = value.replace("'", "''").replace("\\u", "\\u005cu").encode("utf-16-be")
        units = (int.from_bytes(data[index : index + 2], "big") for index in range(0, len(data), 2))
        return "'" + "".join(chr(unit) if 0x20 <= unit < 0x80 else f"\\u{unit:04x}" for unit in units) + "'"

    database = sqlite3.connect(":memory:")
    database.executescript(statements)
    tables, system, rows, lobs = [], [], [], b""
    for name, definition in database.execute("SELECT upper(name), upper(sql) FROM sqlite_master").fetchall():
        columns = definition[definition.index("(") :].replace("PAYLOAD TEXT", "PAYLOAD CLOB(1G)")
        tables.append(f"CREATE MEMORY TABLE PUBLIC.{name}{columns}")
        for *values, last in database.execute(f"SELECT * FROM {name}"):
            if "CLOB" in columns and last is not None:
                text, last = last.encode("utf-16-be"), len(lobs) // LOB_BLOCK_BYTES
                system += [f"LOBS VALUES({last},1,0,{last})", f"LOB_IDS VALUES({last},{len(text) // 2},1,40)"]
                lobs += text.ljust(LOB_BLOCK_BYTES, b"\0")
            rows.append(f"INSERT INTO {name} VALUES({','.join(map(written, [*values, last]))})")
    database.close()
    lines = ["SET DATABASE GC 0", "SET FILES LOB SCALE 1", *tables, "SET SCHEMA SYSTEM_LOBS"]
    lines += [*(f"INSERT INTO {row}" for row in system), "SET SCHEMA PUBLIC", *rows, ""]
    return "\n".join(lines), lobs


def test_users_of_openfires_embedded_database_find_their_data(tmp_path):
    text, lobs = hsqldb_files(openfire_schema() + "".join(openfire_rows()))
    (folder := tmp_path / "embedded-db").mkdir()
    with Node(tmp_path / "node", CONFIG) as node:
        assert "truncated" in refusal(node, write(folder, text[:-9], "openfire.script"))
        assert "openfire.lobs cannot be read" in refusal(node, write(folder, text, "openfire.script"))
        assert "openfire.lobs is truncated" in refusal(node, write(folder, lobs[:9], "openfire.lobs").parent)
        write(folder, lobs, "openfire.lobs")
        log = write(folder, "/*C4*/SET SCHEMA PUBLIC\nDELETE FROM OFUSER WHERE USERNAME='dan'\n", "openfire.log")
        assert "give openfire.script" in refusal(node, log)
        assert "Stop Openfire" in node.execute("import", "--dry-run", folder, code=LEFT_BEHIND).stdout
        log.unlink()
        assert "Stop Openfire" not in node.execute("import", folder, code=LEFT_BEHIND).stdout
        assert can_log_in(node, "cem", "pässwörd世") and can_log_in(node, r"o\27hara")
        ben = User(node, "ben")
        assert [item.text for item in ben.items("urn:keys", jid("ann"))] == ["new"]
        assert [body for *_, body in ben.archive(f"team@groups.{OPENFIRE_DOMAIN}")] == ["a < b", "both", "plugin"]


def test_columns_that_old_versions_of_openfire_lack_are_not_needed(postgres, tmp_path):
    dropped = """ALTER TABLE ofMucConversationLog DROP messageID, DROP stanza; ALTER TABLE ofRoster DROP stanza;
        ALTER TABLE ofMessageArchive DROP messageID, DROP stanza, DROP fromJIDResource, DROP toJIDResource,
        DROP isPMforJID;"""
    postgres.sql(openfire_schema() + "".join(openfire_rows()) + dropped)
    node = Node(tmp_path / "node", CONFIG)
    sources = (postgres.url("postgres"), write(tmp_path, postgres.dump("postgres")))
    live, dumped = (effects(report_of(node, source, "--dry-run", code=LEFT_BEHIND)) for source in sources)
    assert live == dumped and live["archived_messages new"] > 4


def test_an_old_ejabberd_has_fewer_tables_and_their_data_is_not_taken_for_deleted(stopped, tmp_path):
    report_of(stopped, write_sqlite(tmp_path / "new.db", script(TABLES)))
    required = {name: TABLES[name] for name in "users rosterusers rostergroups spool vcard private_storage".split()}
    old = script({**required, "archive": TABLES["archive"]}) + "ALTER TABLE archive DROP nick;"
    old += "DELETE FROM archive WHERE username LIKE '%@%';"
    assert effects(report_of(stopped, write_sqlite(tmp_path / "old.db", old))) == {}
    assert "privacy_list, pubsub_node" in stopped.run("import", write(tmp_path, mysql_dump(required)))
    part = write(tmp_path, mysql_dump({**required, "pubsub_node": TABLES["pubsub_node"]}))
    assert "lacks the table `pubsub_node_option`" in refusal(stopped, part)


def test_mongooseim_is_named(stopped, tmp_path):
    users = {"columns": ["username", "server", "password", "pass_details"], "rows": []}
    dump = mysql_dump({"users": users, "rosterusers": TABLES["rosterusers"]})
    assert "MongooseIM" in refusal(stopped, write(tmp_path, dump))


@pytest.mark.parametrize(("kind", "is_open"), [("sql", True), ("mnesia", True), ("sql", False)])
def test_subscribers_become_members_of_an_open_room_and_keep_a_temporary_one(kind, is_open, tmp_path):
    """Alice is the owner, Carol is banned, and Dan has no affiliation."""
    names = ("alice", "carol", "Dan")
    if kind == "sql":
        rows = [["team", f"conference.{DOMAIN}", f"{name}@{DOMAIN}", name] for name in names]
        subscribers = {"columns": ["room", "host", "jid", "nick"], "rows": rows}
        text = mysql_dump({**TABLES, "muc_room_subscribers": subscribers})
    else:
        terms = (f'{{{{jid,<<"{it}">>,<<"{DOMAIN}">>,<<>>,<<>>,<<>>,<<>>}},<<"{it}">>,[]}}' for it in names)
        text = (DATA / "ejabberd.dump").read_text().replace("{subscribers,[]}", f"{{subscribers,[{','.join(terms)}]}}")
    text = text.replace("{persistent,true}", "{persistent,false}")
    if is_open:
        text = text.replace("{members_only,true}", "{members_only,false}")
    with Node(tmp_path / "node", KEEP_ALL, DOMAIN) as node:
        report = report_of(node, write(tmp_path, text), code=0 if is_open else LEFT_BEHIND)
        assert ("subscribers of a members-only room" in str(report)) != is_open
        listed = [line.split() for line in node.run("room", "show", ROOM).splitlines()]
        for name, affiliation in (("alice", "owner"), ("carol", "outcast"), ("dan", "member")):
            is_listed = any({f"{name}@{DOMAIN}", affiliation} <= set(words) for words in listed)
            assert is_listed == (is_open or name != "dan"), listed


def test_a_restriction_that_rooms_cannot_apply_is_reported(stopped, tmp_path):
    text = (DATA / "ejabberd.dump").read_text().replace("{captcha_protected,false}", "{captcha_protected,true}")
    assert "captcha_protected" in str(report_of(stopped, write(tmp_path, text), code=LEFT_BEHIND))


def test_a_muted_occupant_stays_muted(tmp_path):
    text = (DATA / "ejabberd.dump").read_text().replace("<<>>},moderator}", "<<>>},visitor}")
    with Node(tmp_path / "node", KEEP_ALL, DOMAIN) as node:
        report_of(node, write(tmp_path, text))
        assert node.rows("room", "mutes", ROOM) == [{"user": f"bob@{DOMAIN}", "muted_until": None}]


def test_the_output_of_export2sql_is_named(stopped, tmp_path):
    text = "-- \n-- Mnesia table: passwd\n--\ndelete from users where username='bob';\n"
    assert "`ejabberdctl dump`" in refusal(stopped, write(tmp_path, text))
