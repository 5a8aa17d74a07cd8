"""`althing import` from ejabberd's SQL database, later imports, and uploaded files.

tests/interop/moving/run.py makes the rows with the real ejabberd.
"""

import contextlib
import hashlib
import xml.etree.ElementTree as ET

import pytest

from ejabberd_tables import read, script, write_sqlite
from harness.node import Node, free_address
from harness.postgres import Postgres, is_installed
from harness.xmpp import b64, scram_keys
from later_life import CONTENT, download, verify_changes
from new_server import KEEP_ALL, disabled_users, effects, import_twice, report_of
from old_life import EVERYTHING, verify

DOMAIN = "ejabberd.test"
FIRST, LATER = read("ejabberd-sql.json"), read("ejabberd-sql-later.json")
MESSAGE = "<message to=''bob@ejabberd.test'' from=''x@example.org'' type=''chat''><body>{}</body></message>"


def write(path, content):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(content)


def archive_row(number, micros, name="bob", xml=None):
    values = f"{number}, '{name}', {micros}, '{xml or MESSAGE.format(number)}'"
    return f"INSERT INTO archive (id, username, timestamp, xml) VALUES ({values});"


def left_behind(report):
    return {reason: found["count"] for reason, found in report["skipped"].items() if found.get("is_left_behind")}


@pytest.fixture
def stopped(tmp_path):
    return Node(tmp_path / "node", KEEP_ALL, DOMAIN)


@pytest.mark.parametrize("engine", ["sqlite", "postgres"])
@pytest.mark.slow_with("postgres")
def test_users_find_their_data_and_what_they_have_changed_since(engine, tmp_path, run_async):
    """SQLite has the default schema. PostgreSQL has the new one, and also the store of the new server."""
    with contextlib.ExitStack() as stack:
        if engine == "sqlite":
            source, config = tmp_path / "old.db", KEEP_ALL

            def load(tables):
                write_sqlite(source, script(tables))
        else:
            if not is_installed():
                pytest.skip("PostgreSQL is not installed: apt install postgresql")
            postgres = stack.enter_context(Postgres(free_address()))
            postgres.sql("CREATE DATABASE old")
            source = postgres.url("old").replace("@", ":a-secret@")
            config = f'{KEEP_ALL}\n[storage]\nbackend = "postgres"\nurl = "{postgres.url("postgres")}"'

            def load(tables):
                postgres.sql(script(tables, DOMAIN), "old")

        node = stack.enter_context(Node(tmp_path / "node", config, DOMAIN))
        folder = hashlib.sha1(f"alice@{DOMAIN}".encode()).hexdigest()
        write(tmp_path / "files" / folder / "s3cret/Köln.png", CONTENT)
        load(FIRST)
        import_twice(node, source, "--uploads", tmp_path / "files")
        run_async(verify(node, DOMAIN, EVERYTHING))
        assert download(node, f"/upload/{folder}/s3cret/K%C3%B6ln.png") == (200, "image/png", CONTENT)
        assert download(node, f"/upload/{folder}/other/K%C3%B6ln.png")[0] == 404

        load(LATER)
        planned = node.execute("import", "--dry-run", source)
        assert "--uploads" in planned.stdout and "a-secret" not in planned.stdout + planned.stderr
        done = effects(report_of(node, source))
        # The avatar has gone with the photo in the vCard.
        assert (done["passwords changed"], done["pep_items removed"], done["group_members new"]) == (1, 3, 2)
        run_async(verify_changes(node, DOMAIN))
        assert disabled_users(node) == [f"carol@{DOMAIN}"]

        load(LATER | {"sr_user": {**LATER["sr_user"], "rows": LATER["sr_user"]["rows"][:1]}})
        assert effects(report_of(node, source)) == {"group_members removed": 1}
        assert "zoë" not in node.run("group", "show", "Staff")


def test_what_stays_behind_comes_first_and_changes_the_exit_code(stopped, tmp_path):
    more = "CREATE TABLE mix_participant (jid text); INSERT INTO mix_participant VALUES ('a'), ('b');"
    more += "INSERT INTO pubsub_node (host, node, nodeid) VALUES ('pubsub.ejabberd.test', 'news', 99);"
    more += "".join(archive_row(100 + number, number, "gone@conference.ejabberd.test") for number in range(3))
    more += archive_row(110, 1, xml="\x01compressed")
    source = write_sqlite(tmp_path / "old.db", script(FIRST) + more)
    write(tmp_path / "files/nobody/s3cret/a.txt", b"text")
    assert stopped.execute("import", source, code=4).stdout.startswith("Left behind (7):")
    counts = left_behind(report_of(stopped, source, "--uploads", tmp_path / "files", code=4))
    words = ("mix_participant", "publish-subscribe", "archives of rooms", "compress_xml", "uploaded files")
    assert [count for word in words for reason, count in counts.items() if word in reason] == [2, 1, 3, 1, 1]
    elsewhere = left_behind(report_of(stopped, source, "--domain", "example.org", code=4))
    assert elsewhere["example.org is not in xmpp.domains"] == 4


def test_a_later_import_keeps_passwords_and_locks_and_removes_nothing_after_damage(stopped, tmp_path):
    _, stored, server = scram_keys("sha256", "old", b"salt", 4096)
    keys = f"'{b64(server)}', '{b64(b'salt')}', 4096"
    users = "INSERT INTO users (username, password, serverkey, salt, iterationcount, type) VALUES "
    users += f"('prefix', 'sha256:{b64(stored)}', {keys}, 0), ('typed', '{b64(stored)}', {keys}, 3), "
    users += "('banned', 'BANNED_ACCOUNT--20200101T00:00:00--1--spam', '', '', 0, 1);"
    # Messages that were converted from another server have the same time.
    archive = archive_row(100, 1_000_000) + archive_row(101, 1_000_000)
    source = write_sqlite(tmp_path / "old.db", f"{script(FIRST)} ALTER TABLE users ADD type; {users} {archive}")
    first = effects(report_of(stopped, source))
    assert first["archived_messages new"] == 14 and disabled_users(stopped) == [f"banned@{DOMAIN}"]
    export = ET.fromstring(stopped.run("export", "-"))
    for name in ("prefix", "typed"):
        assert export.findtext(f".//{{*}}user[@name='{name}']//{{*}}stored-key") == b64(stored)

    stopped.run("user", "passwd", f"alice@{DOMAIN}", "--password-stdin", stdin="set by the operator")
    write_sqlite(
        source,
        "UPDATE users SET password = 'stolen' WHERE username = 'alice'; DELETE FROM spool WHERE seq = 1;"
        "UPDATE rosterusers SET subscription = '?' WHERE username = 'alice';"
        "INSERT INTO private_storage (username, data) VALUES"
        " ('typed', '<banned xmlns=''jabber:ejabberd:banned''><reason>spam</reason></banned>');",
    )
    report = report_of(stopped, source, code=3)
    assert effects(report) == {"waiting_messages removed": 1}
    assert disabled_users(stopped) == [f"banned@{DOMAIN}", f"typed@{DOMAIN}"]
    assert any("is kept, because" in warning for warning in report["warnings"])
    export = ET.fromstring(stopped.run("export", "-"))
    assert len(export.findall(".//{*}user[@name='alice']/{jabber:iq:roster}query/*")) == 1
    assert [body.text for body in export.iterfind(".//{*}offline-messages//{*}body")] == ["waiting 1"]
    # The first two messages of Bob are long before his last one, and are not read again.
    assert report["imported"]["archived_messages"]["known"] <= 12


def test_a_later_import_gives_nothing_to_the_wrong_person(tmp_path):
    room, bob = f"team@conference.{DOMAIN}", f"bob@{DOMAIN}"
    groups = "".join(
        f"INSERT INTO sr_group (name, opts) VALUES ('{name}', "
        f'\'[{{label,<<"Team">>}},{{displayed_groups,[<<"{name}">>]}}]\');'
        f"INSERT INTO sr_user (jid, grp) VALUES ('{name}@{DOMAIN}', '{name}');"
        for name in ("alice", "bob")
    )
    source = write_sqlite(tmp_path / "old.db", script(FIRST) + groups)
    with Node(tmp_path / "node", KEEP_ALL, DOMAIN) as node:
        report_of(node, source)
        assert bob not in node.run("group", "show", "Team") and bob in node.run("group", "show", "Team (2)")
        node.run("user", "delete", bob)
        node.run("user", "add", bob, "--password-stdin", stdin="another person")
        # The ban of Carol is lifted, and a message has arrived late.
        write_sqlite(
            source,
            "UPDATE muc_room SET opts = replace(opts, 'outcast', 'member');"
            "INSERT INTO archive SELECT username, timestamp - 5000, peer, bare_peer, xml, txt, 99, kind, nick, '' "
            "FROM archive WHERE txt = 'room 1';",
        )
        report = report_of(node, source, "--merge", code=4)
        assert effects(report) == {}
        assert left_behind(report) == {"messages in rooms: this server's existing data is kept": 1}
        shown = node.run("room", "show", room, "--json")
        assert bob not in shown and "outcast" in shown


def test_prosodys_files_keep_their_urls(tmp_path):
    host = tmp_path / "old/share%2eejabberd%2etest"
    slot = (
        'item({{ key = "{}"; when = 1; with = "ann@ejabberd.test"; name = "request"; '
        'attr = {{ xmlns = "urn:xmpp:http:upload:0"; filename = "a b.html"; ["content-type"] = "text/html" }} }});\n'
    )
    write(host / "uploads.list", "".join(slot.format(key) for key in ("x-1_Y", "unused", "link")).encode())
    write(host / "http_file_share/x%2d1%5fY.bin", b"<p>text</p>")
    write(host / "http_file_share/unlisted.bin", b"text")
    (host / "http_file_share/link.bin").symlink_to(host / "uploads.list")
    write(tmp_path / "old/ejabberd%2etest/accounts/ann.dat", b'return { password = "secret" };')
    with Node(tmp_path / "node", domain=DOMAIN) as node:
        report = report_of(node, tmp_path / "old", code=3)
        assert (report["imported"]["files"]["new"], report["broken"]["count"], report["left_behind"]) == (1, 1, 1)
        assert download(node, "/file_share/x-1_Y/a%20b.html") == (200, "text/html", b"<p>text</p>")
        assert download(node, "/file_share/link/a%20b.html")[0] == 404
        node.run("user", "delete", f"ann@{DOMAIN}")
        assert download(node, "/file_share/x-1_Y/a%20b.html")[0] == 404
