"""What a request to the API reads from the store follows its response, not the size of the list behind it."""

import contextlib

import pytest

from harness.api import API, Api
from harness.client import Client
from harness.endpoint import DOMAIN
from harness.mucsub import MUC
from harness.node import Node, free_address
from harness.postgres import SCANNED_ROWS, Postgres, both_stores
from harness.wait import until
from harness.xmpp import outcome

pytestmark = pytest.mark.slow

SIZE, BOOKMARKS, REPEATS = 2000, 300, 10
ROOM = f"large@conference.{DOMAIN}"


@contextlib.contextmanager
def counting_node(directory, store):
    """A node, and a function that returns how many rows its store has scanned so far."""
    with contextlib.ExitStack() as stack:
        config = API
        if store != "embedded":
            settings = ("fsync = off", "shared_preload_libraries = 'pg_stat_statements'")
            database = stack.enter_context(Postgres(free_address(), *settings))
            database.sql("CREATE DATABASE chat; CREATE EXTENSION pg_stat_statements")
            config += f'storage = {{ backend = "postgres", url = "{database.url("chat")}" }}\n'
        node = stack.enter_context(Node(directory, config))
        api = Api(node)

        def rows_read():
            if store != "embedded":
                return int(database.sql(SCANNED_ROWS))
            # The metric is updated at intervals. Listing the keys scans a row, so that the next update can be seen.
            metric = lambda: sum(node.samples("althing_storage_scanned_rows_total "))
            before = metric()
            api.get("/v1/keys")
            until(lambda: metric() > before, "an update of the metric")
            return metric()

        yield node, api, rows_read


@pytest.mark.parametrize("store", both_stores())
def test_the_pages_of_a_block_list_read_each_entry_once(tmp_path, store):
    with counting_node(tmp_path, store) as (node, api, rows_read):
        ann = node.add_user("ann")
        client = Client(node).open().log_in(ann)
        addresses = [f"u{number:04}@spam.test" for number in range(SIZE)]
        for start in range(0, SIZE, 500):
            items = "".join(f"<item jid='{address}'/>" for address in addresses[start : start + 500])
            assert outcome(client.ask("set", f"<block xmlns='urn:xmpp:blocking'>{items}</block>")) == "result"

        before = rows_read()
        assert [item["address"] for item in api.items(f"/v1/users/{ann.jid}/blocks", limit=100)] == addresses
        assert rows_read() - before < 2 * SIZE


@pytest.mark.parametrize("store", both_stores())
def test_a_large_room_is_described_without_reading_its_members(tmp_path, store):
    with counting_node(tmp_path, store) as (node, api, rows_read):
        ann, ben = node.add_user("ann"), node.add_user("ben")
        items = "".join(f"<item affiliation='member' jid='u{number}@far.test'/>" for number in range(SIZE))
        (tmp_path / "room.xml").write_text(
            f"<server-data xmlns='urn:xmpp:pie:0'><room xmlns='urn:althing:export:0' jid='{ROOM}'>"
            f"<x xmlns='jabber:x:data' type='submit'><field var='FORM_TYPE'><value>{MUC}#roomconfig</value></field>"
            "<field var='muc#roomconfig_persistentroom'><value>1</value></field></x>"
            f"<query xmlns='{MUC}#admin'><item affiliation='owner' jid='{ann.jid}'/>{items}</query>"
            "</room></server-data>"
        )
        node.run("import", tmp_path / "room.xml")
        path = f"/v1/rooms/{ROOM}"

        def described():
            room = api.get(path)
            return room["owners"], room["members"]

        api.put(f"{path}/members/u0@far.test", {"affiliation": "admin"})
        assert described() == ([ann.jid], SIZE + 1)
        before = rows_read()
        for number in range(1, REPEATS + 1):
            api.delete(f"{path}/members/u{number}@far.test")
            assert described() == ([ann.jid], SIZE + 1 - number)
        assert rows_read() - before < REPEATS * SIZE / 3

        api.put(f"{path}/members/{ben.jid}", {"affiliation": "owner"})
        assert described() == described() == ([ann.jid, ben.jid], SIZE + 2 - REPEATS)


@pytest.mark.parametrize("store", both_stores())
def test_adding_a_bookmark_builds_no_list_for_a_user_who_is_offline(tmp_path, store):
    with counting_node(tmp_path, store) as (node, api, rows_read):
        path = f"/v1/users/{node.add_user('ann').jid}/bookmarks"
        for number in range(BOOKMARKS):
            api.put(f"{path}/r{number}@rooms.test", {})

        before = rows_read()
        for number in range(REPEATS):
            api.put(f"{path}/new{number}@rooms.test", {})
        # The ids are read once, to find another spelling of the address.
        assert rows_read() - before < 1.6 * REPEATS * BOOKMARKS
