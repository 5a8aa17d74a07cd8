"""`althing import` reads what other servers have written.

tests/interop/moving/run.py makes the data with the real servers.
"""

import base64
import contextlib
import gzip
import pathlib
import re
import shutil
import sqlite3
import xml.etree.ElementTree as ET

import pytest

from harness.node import Node
from new_server import KEEP_ALL, import_twice, report_of
from old_life import EJABBERD_XEP0227, EVERYTHING, PROSODY_XEP0227, verify

DATA = pathlib.Path(__file__).parents[2] / "interop/moving/data"
HOST = "prosody%2etest"


def make_database(path, more=""):
    with contextlib.closing(sqlite3.connect(path)) as database:
        database.executescript((DATA / "prosody.sql").read_text() + more)
    return path


def write(path, text):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)
    return path


def users(text, domain="prosody.test"):
    start = "<server-data xmlns='urn:xmpp:pie:0' xmlns:xi='http://www.w3.org/2001/XInclude'>"
    return f"{start}<host jid='{domain}'>\n{text}</host></server-data>"


def new(report):
    return {kind: count["new"] for kind, count in report["imported"].items()}


def broken(report):
    """The file name and the line of each broken part."""
    return [re.match(r".*?([^/]+?:\d+)[ :]", place)[1] for place in report["broken"]["places"]]


def exported(node):
    return ET.fromstring(node.run("export", "-"))


@pytest.fixture
def stopped(tmp_path):
    """A server that does not run. The commands open its store."""
    return Node(tmp_path / "node", KEEP_ALL, domain="prosody.test")


@pytest.mark.parametrize(
    ("name", "parts"),
    [
        ("prosody", EVERYTHING),
        ("prosody.sql", EVERYTHING),
        ("prosody-xep0227", PROSODY_XEP0227),
        ("ejabberd.dump", EVERYTHING),
        ("ejabberd-xep0227", EJABBERD_XEP0227),
    ],
)
def test_users_log_in_and_find_their_data(name, parts, tmp_path, run_async):
    domain = "prosody.test" if name.startswith("prosody") else "ejabberd.test"
    source = make_database(tmp_path / "old") if name == "prosody.sql" else DATA / name
    with Node(tmp_path / "node", KEEP_ALL, domain) as node:
        import_twice(node, source)
        run_async(verify(node, domain, parts))


def test_damage_in_prosodys_files_costs_only_its_record(stopped, tmp_path):
    data = shutil.copytree(DATA / "prosody", tmp_path / "old")
    whole = new(report_of(stopped, data, "--dry-run"))
    archive = data / HOST / "archive/alice.list"
    archive.write_text(archive.read_text().replace('"plain"', f'os.execute("touch {tmp_path}/executed")'))
    line = archive.read_text().partition("os.execute")[0].count("\n") + 1
    write(data / HOST / "pep/alice.dat", "return {\n\t[")
    write(data / HOST / "mystery/bob.dat", "return {};")
    report = report_of(stopped, data, code=3)
    assert broken(report) == [f"alice.list:{line}", "alice.dat:2"]
    assert new(report)["archived_messages"] == whole["archived_messages"] - 1
    assert new(report)["accounts"] == 4
    assert any("`mystery`" in reason for reason in report["skipped"])
    assert not (tmp_path / "executed").exists()
    # Without its configuration, the diary would be readable for contacts.
    assert exported(stopped).find(".//{*}entry") is None


def test_older_and_newer_forms_of_prosodys_files_are_read(stopped, tmp_path):
    key = "ab" * 32
    files = {
        "accounts/a.dat": 'return { iteration_count = 4096.0, salt = "s", '
        f'stored_key = "{key}", server_key = "{key}" }}',
        "accounts/b.dat": 'return { ["password"] = "plain text"; ["disabled"] = true; };',
        "roster/a.dat": 'return { pending = { ["x@example.org"] = true }; ["y@example.org"] = '
        '{ subscription = "none"; approved = "true"; persist = false; groups = {} } };',
        "offline/a.list": 'item({ [1] = { [1] = "old"; name = "body"; attr = {} }; name = "message"; '
        'attr = { from = "y@example.org"; stamp = "2012-01-02T03:04:05Z"; stamp_legacy = "20120102T03:04:05" } });',
        "privacy/a.dat": 'return { default = "l"; lists = { l = { items = '
        '{ { type = "jid"; value = "z@example.org"; action = "deny" } } } } };',
    }
    for name, text in files.items():
        write(tmp_path / "old" / HOST / name, text)
    room = 'return { jid = "r@conference.prosody.test"; _data = { persistent = %s }; _affiliations = '
    for name, is_persistent in (("kept", "true"), ("temporary", "false")):
        text = room % is_persistent + '{ ["a@prosody.test"] = "owner" } };'
        write(tmp_path / f"old/conference%2e{HOST}/config/{name}.dat", text)
    counts = new(report_of(stopped, tmp_path / "old", code=4))
    assert [counts[kind] for kind in ("accounts", "subscription_requests", "blocked_addresses", "rooms")] == [
        2,
        1,
        1,
        1,
    ]
    export = exported(stopped)
    for path in (
        "[@name='a']/{*}scram-credentials[@mechanism='SCRAM-SHA-256']",
        "[@name='a']/{*}query/{*}item[@approved='true']",
        "[@name='a']//{*}delay[@stamp='2012-01-02T03:04:05.000Z']",
        "[@name='b']/{*}account[@disabled='true']",
    ):
        assert export.find(".//{*}user" + path) is not None, path


def test_files_and_database_are_combined_unless_both_have_accounts(stopped, tmp_path):
    data = shutil.copytree(DATA / "prosody", tmp_path / "old")
    whole = new(report_of(stopped, data, "--dry-run"))
    make_database(data / "prosody.sqlite")
    assert "has accounts in files and in prosody.sqlite" in stopped.execute("import", data, code=None).stderr
    (data / "prosody.sqlite").unlink()
    shutil.rmtree(data / HOST / "archive")
    damage = "UPDATE prosodyarchive SET value = '<message>' WHERE user = 'alice' AND value LIKE '%>plain<%';"
    make_database(data / "prosody.sqlite", "DELETE FROM prosody;" + damage)
    report = report_of(stopped, data, code=3)
    assert new(report) == {**whole, "archived_messages": whole["archived_messages"] - 1}
    assert re.search(r"prosody.sqlite: table prosodyarchive, row \d+", report["broken"]["places"][0])


def test_a_dump_with_damage_and_shared_groups(tmp_path):
    tables = "{sr_group,[{attributes,[group_host,opts]}]},{sr_user,[{attributes,[us,group_host]}]},"
    text = (DATA / "ejabberd.dump").read_text().replace("{tables,[", "{tables,[" + tables, 1)
    line = text.count("\n") + 1
    text += '{roster,{<<"torn\n'
    for group, displayed in (("staff", '<<"staff">>'), ("unseen", "")):
        key = f'{{<<"{group}">>,<<"ejabberd.test">>}}'
        text += f"{{sr_group,{key},[{{displayed_groups,[{displayed}]}}]}}.\n"
        text += "".join(f'{{sr_user,{{<<"{name}">>,<<"ejabberd.test">>}},{key}}}.\n' for name in ("bob", "carol"))
    with Node(tmp_path / "node", KEEP_ALL, "ejabberd.test") as node:
        report = report_of(node, write(tmp_path / "dump", text), code=3)
    assert broken(report) == [f"dump:{line}"]
    assert (new(report)["accounts"], new(report)["group_members"]) == (4, 2)


def test_the_deviations_of_openfire_and_older_ejabberds(stopped, tmp_path):
    key = base64.b64encode(bytes(range(20)))
    twice = base64.b64encode(key).decode()
    text = f"""<user name="hashed" password="hashed"/>
        <user name="erlang" password="scram:{twice},{twice},{twice},4096"/>
        <user name="open" password="fire"><offline-messages><message xmlns="jabber:client" from="prosody.test">
        <body xmlns="">news</body>
        <delay xmlns="urn:xmpp:delay" from="prosody.test" stamp="Thu Jan 21 14:17:35 CET 2016"/>
        </message></offline-messages>
        <query xmlns="jabber:iq:roster"><item jid="x@example.org" subscription="both"><group/></item></query></user>"""
    report = report_of(stopped, write(tmp_path / "users.xml", users(text)), code=4)
    assert any("Openfire" in reason for reason in report["skipped"])
    export = exported(stopped)
    assert export.find(".//{*}user[@name='hashed']/{*}scram-credentials") is None
    assert export.findtext(".//{*}user[@name='erlang']//{*}stored-key") == key.decode()
    assert export.findtext(".//{jabber:client}body") == "news"
    assert export.find(".//{*}item[@jid='x@example.org']") is not None and export.find(".//{*}group") is None


def test_damaged_xml_costs_only_its_element_and_includes_stay_in_the_folder(stopped, tmp_path):
    write(tmp_path / "outside.xml", "<user xmlns='urn:xmpp:pie:0' name='outside'/>")
    write(tmp_path / "old/a b/inside.xml", "<!-- A user -->\n<user xmlns='urn:xmpp:pie:0' name='inside'/>")
    (tmp_path / "old/link.xml").symlink_to(tmp_path / "outside.xml")
    hrefs = ["a%20b/inside.xml", "../outside.xml", "link.xml", "main.xml", "missing.xml"]
    text = "".join(f"<xi:include href='{href}'/>\n" for href in hrefs)
    text += """<user name='a'><query xmlns='jabber:iq:roster'>
        <item jid='x@example.org' name='Tom & Jerry'/>
        <item jid='y@example.org'/></query></user>
        <user name='b><query xmlns='jabber:iq:roster'><item jid='z@example.org'/></query></user>
        <user name='c'><unknown xmlns='urn:example'/></user>"""
    report = report_of(stopped, write(tmp_path / "old/main.xml", users(text)), code=3)
    assert broken(report) == [f"main.xml:{line}" for line in (3, 4, 5, 6, 8, 10)]
    assert any("<unknown xmlns='urn:example'/>" in reason for reason in report["skipped"])
    export = exported(stopped)
    assert [user.get("name") for user in export.iterfind(".//{*}user")] == ["a", "c", "inside"]
    assert [item.get("jid") for item in export.iterfind(".//{*}item")] == ["y@example.org"]


@pytest.mark.parametrize(
    ("content", "advice"),
    [
        (gzip.compress(b"data", mtime=0), "Unpack it"),
        (users("").encode("utf-16"), "iconv"),
        (b"<?xml version='1.0' encoding='ISO-8859-1'?><server-data/>", "iconv -f ISO-8859-1"),
        (b"<Openfire><User/></Openfire>", "with the option XEP-0227"),
        (b"return {};", "Give its data directory"),
        (b"alice,secret\n", "docs/operators/moving.md"),
    ],
)
def test_what_is_no_source_gets_advice(node, tmp_path, content, advice):
    (tmp_path / "file").write_bytes(content)
    done = node.execute("import", tmp_path / "file", code=None)
    assert done.returncode == 1 and advice in done.stderr, done.stderr


def test_a_vcard_stays_private_and_a_banned_account_stays_locked(stopped, tmp_path):
    vcard = "<item id='current'><vcard xmlns='urn:ietf:params:xml:ns:vcard-4.0'/></item>"
    text = (
        "<user name='anna' password='secret-1'><pubsub xmlns='http://jabber.org/protocol/pubsub'>"
        f"<items node='urn:xmpp:vcard4'>{vcard}</items></pubsub></user>"
        "<user name='spammer' password='secret-2'>"
        "<query xmlns='jabber:iq:private'><banned xmlns='jabber:ejabberd:banned'><reason/></banned></query></user>"
        "<user name='pardoned' password='secret-3'>"
        "<query xmlns='jabber:iq:private'><banned xmlns='jabber:ejabberd:banned'/></query></user>"
    )
    report_of(stopped, write(tmp_path / "users.xml", users(text)))
    models = exported(stopped).findall(".//{jabber:x:data}field[@var='pubsub#access_model']/{jabber:x:data}value")
    assert [model.text for model in models] == ["presence"]
    lines = stopped.run("user", "list", "--long").splitlines()
    assert [line.split()[0] for line in lines if "disabled" in line] == ["spammer@prosody.test"]
