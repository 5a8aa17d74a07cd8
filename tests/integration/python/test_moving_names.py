"""`althing import` from sources that spell one address in several ways."""

import hashlib
import xml.etree.ElementTree as ET

import pytest

from ejabberd_tables import mysql_dump, read, script, write_sqlite
from harness.client import Client
from harness.endpoint import DOMAIN, Account
from harness.node import Node, free_address
from harness.postgres import Postgres, is_installed
from new_server import KEEP_ALL, disabled_users, effects, report_of
from test_moving_others import MysqlDump, at, insert, openfire_schema, write

pytestmark = pytest.mark.gate

LEFT_BEHIND = 4
# The name of the account, and the normalized one, which the old server has used for all other data.
NAMES = {"Bert": "bert", "ZOË": "zoë", "Strauß": "strauss", "Rene\u0301": "ren\u00e9"}
FRIEND, ROOM = "cleo@far.example", f"team@conference.{DOMAIN}"
MESSAGE = f"<message from='{FRIEND}' to='{{}}' type='{{}}'><body>Hello</body></message>"


@pytest.fixture
def node(tmp_path):
    with Node(tmp_path / "node", KEEP_ALL) as started:
        yield started


def can_log_in(node, user, password):
    return Client(node).open().send_password(Account(f"{user}@{DOMAIN}", password), "PLAIN").result() == "success"


def rosters(node):
    """The contacts of each user, each with its subscription and groups."""
    return {
        user.get("name"): {
            item.get("jid"): (item.get("subscription"), *(group.text for group in item))
            for item in user.iterfind("{jabber:iq:roster}query/{*}item")
        }
        for user in ET.fromstring(node.run("export", "-")).iterfind(".//{*}user")
    }


def left_behind(report):
    return [reason for reason, found in report["skipped"].items() if found.get("is_left_behind")]


def ejabberd_tables(**rows):
    """ejabberd's tables with only these rows, each a dictionary of its columns."""
    return {
        name: {
            "columns": table["columns"],
            "rows": [[row.get(column) for column in table["columns"]] for row in rows.get(name, [])],
        }
        for name, table in read("ejabberd-sql.json").items()
    }


def ejabberd_sql(accounts, contacts, **more):
    users = [{"username": name, "password": password} for name, password in accounts.items()]
    roster = [{"username": name, "jid": jid, "subscription": "B", "ask": "N"} for name, jid in contacts]
    return ejabberd_tables(users=users, rosterusers=roster, **more)


def ejabberd_sqlite(folder, accounts, contacts):
    return write_sqlite(folder / "old.db", script(ejabberd_sql(accounts, contacts)))


def ejabberd_mysql(folder, accounts, contacts):
    return write(folder, {"old.sql": mysql_dump(ejabberd_sql(accounts, contacts))}) / "old.sql"


def ejabberd_dump(folder, accounts, contacts):
    def term(address):
        return ",".join(f'<<"{part}">>' for part in address.split("@"))

    columns = "usj,us,jid,name,subscription,ask,groups,askmessage,xs"
    rows = [f"{{tables,[{{passwd,[{{attributes,[us,password]}}]}},{{roster,[{{attributes,[{columns}]}}]}}]}}"]
    for name, password in accounts.items():
        rows.append(f"{{passwd,{{{term(f'{name}@{DOMAIN.upper()}')}}},{term(password)}}}")
    for name, jid in contacts:
        rows.append(f"{{roster,key,{{{term(f'{name}@{DOMAIN}')}}},{{{term(jid)},<<>>}},<<>>,both,none,[],<<>>,[]}}")
    return write(folder, {"old.dump": "".join(f"{row}.\n" for row in rows)}) / "old.dump"


def prosody_files(folder, accounts, contacts):
    def path(host, store, name):
        host, name = ("".join(f"%{byte:02x}" for byte in text.encode()) for text in (host, name))
        return f"{host}/{store}/{name}.dat"

    files = {
        path(DOMAIN.upper(), "accounts", name): f'return {{ password = "{it}" }};' for name, it in accounts.items()
    }
    for name, jid in contacts:
        files[path(DOMAIN, "roster", name)] = f'return {{ ["{jid}"] = {{ subscription = "both" }} }};'
    return write(folder / "prosody", files)


def prosody_sqlite(folder, accounts, contacts):
    rows = [(DOMAIN, name, "accounts", "password", "string", password) for name, password in accounts.items()]
    rows += [(DOMAIN, name, "roster", jid, "json", '{"subscription": "both"}') for name, jid in contacts]
    columns = "host user store key type value"
    table = f"CREATE TABLE prosody ({', '.join(columns.split())});"
    return write_sqlite(folder / "old.db", table + insert("prosody", columns, *rows))


def openfire(folder, accounts, contacts, more=""):
    dump = MysqlDump(folder / "openfire.sql")
    users = insert("ofUser", "username plainPassword", *accounts.items())
    roster = [(number, name, jid, 3, -1, -1) for number, (name, jid) in enumerate(contacts)]
    dump.sql(openfire_schema() + users + insert("ofRoster", "rosterID username jid sub ask recv", *roster) + more)
    return dump.path


def xep0227(folder, accounts, contacts):
    def user(name, password):
        items = "".join(f"<item jid='{jid}' subscription='both'/>" for owner, jid in contacts if owner == name)
        return f"<user name='{name}' password='{password}'><query xmlns='jabber:iq:roster'>{items}</query></user>"

    users = "".join(user(name, password) for name, password in accounts.items())
    content = f"<server-data xmlns='urn:xmpp:pie:0'><host jid='{DOMAIN}'>{users}</host></server-data>"
    return write(folder, {"old.xml": content}) / "old.xml"


DATABASES = [ejabberd_sqlite, ejabberd_mysql, ejabberd_dump, prosody_files, prosody_sqlite, openfire]


@pytest.mark.parametrize("source", DATABASES)
def test_an_account_keeps_the_data_under_its_normalized_name(source, node, tmp_path):
    path = source(tmp_path, dict.fromkeys(NAMES, "old"), [(name, FRIEND.title()) for name in NAMES.values()])
    assert effects(report_of(node, path)) == dict.fromkeys(("accounts new", "passwords new", "contacts new"), 4)
    assert effects(report_of(node, path)) == {}
    assert rosters(node) == {name: {FRIEND: ("both",)} for name in NAMES.values()}
    assert disabled_users(node) == [] and all(can_log_in(node, name, "old") for name in NAMES.values())


@pytest.mark.parametrize("source", [*DATABASES, xep0227])
def test_of_two_accounts_with_one_address_only_one_is_imported(source, node, tmp_path):
    path = source(tmp_path, {"strasse": "real", "Straße": "other"}, [("strasse", FRIEND), ("Straße", "x@far.example")])
    for expected in (dict.fromkeys(("accounts new", "passwords new", "contacts new"), 1), {}):
        report = report_of(node, path, code=LEFT_BEHIND)
        assert effects(report) == expected
        assert [reason.startswith('"Straße@') for reason in left_behind(report)] == [True]
        assert rosters(node) == {"strasse": {FRIEND: ("both",)}}
        assert can_log_in(node, "strasse", "real") and not can_log_in(node, "strasse", "other")


def test_rooms_groups_nodes_and_files_of_ejabberd_follow_their_addresses(node, tmp_path):
    if not is_installed():
        pytest.skip("PostgreSQL is not installed: apt install postgresql")
    bert = f"bert@{DOMAIN}"
    affiliations = [("bert", "owner"), ("Bert", "member"), ("Eve", "member"), ("eve", "outcast")]
    pairs = ",".join(f'{{{{<<"{name}">>,<<"{DOMAIN}">>,<<>>}},{role}}}' for name, role in affiliations)
    options = f"[{{persistent,true}},{{mam,true}},{{affiliations,[{pairs}]}}]"
    tables = ejabberd_sql(
        {"Bert": "old"},
        [("bert", FRIEND), ("bert", FRIEND.upper())],
        rostergroups=[{"username": "Bert", "jid": FRIEND.title(), "grp": "Friends"}],
        muc_room=[{"name": "Team", "host": f"Conference.{DOMAIN}", "opts": options}],
        archive=[
            {"username": ROOM, "id": 1, "timestamp": 1, "nick": "Cleo", "xml": MESSAGE.format(ROOM, "groupchat")},
            {"username": "bert", "id": 2, "timestamp": 2, "xml": MESSAGE.format(bert, "chat")},
        ],
        pubsub_node=[{"host": bert.upper(), "node": "urn:example:mood", "nodeid": 1}],
        sr_group=[{"name": name, "opts": f'[{{displayed_groups,[<<"{name}">>]}}]'} for name in ("Staff", "staff")],
        sr_user=[{"jid": jid, "grp": "Staff"} for jid in (bert, bert.title())],
    )
    write(tmp_path, {f"files/{hashlib.sha1(bert.encode()).hexdigest()}/s3cret/a.txt": "text"})
    with Postgres(free_address(), "fsync = off") as postgres:
        postgres.sql(script(tables, DOMAIN))
        arguments = postgres.url("postgres"), "--uploads", tmp_path / "files"
        kinds = "accounts passwords contacts rooms room_messages archived_messages pep_nodes group_members files"
        assert effects(report_of(node, *arguments)) == {f"{kind} new": 1 for kind in kinds.split()}
        assert effects(report_of(node, *arguments)) == {}
    assert rosters(node) == {"bert": {FRIEND: ("both", "Friends")}}
    shown = node.run("room", "show", ROOM, "--json")
    assert "outcast" in shown and '"owner"' in shown and '"member"' not in shown


def test_locks_archives_and_rooms_of_openfire_follow_their_addresses(node, tmp_path):
    zoe = f"zoë@{DOMAIN}"
    room = "serviceID roomID name creationDate modificationDate lockedDate maxUsers rolesToBroadcast canChangeNick"
    more = [
        insert("ofUserFlag", "username name", ("zoë", "lockout")),
        insert("ofPubsubNode", "serviceID nodeID leaf", (zoe, "urn:example:mood", 1)),
        insert("ofMucService", "serviceID subdomain", (1, "Conference")),
        insert("ofMucRoom", room, (1, 1, "Team", at(0), at(0), 0, 0, 7, 1)),
        insert("ofMucAffiliation", "roomID jid affiliation", (1, zoe.upper(), 10)),
        insert("ofMucMember", "roomID jid", (1, zoe)),
        insert(
            "ofMessageArchive",
            "messageID fromJID toJID toJIDResource sentDate body",
            (1, FRIEND, zoe, None, int(at(1)), "to Zoë"),
            (2, zoe, ROOM, "Zoë", int(at(2)), "to all"),
        ),
    ]
    path = openfire(tmp_path, {"ZOË": "old"}, [("zoë", FRIEND)], "".join(more))
    kinds = "accounts passwords contacts rooms room_messages archived_messages pep_nodes"
    assert effects(report_of(node, path)) == {f"{kind} new": 1 for kind in kinds.split()}
    assert effects(report_of(node, path)) == {}
    assert disabled_users(node) == [zoe] and '"owner"' in node.run("room", "show", ROOM, "--json")
