"""The history of `althing stats --top`: who made which node busy, and when."""

import datetime
import signal
import time

import pytest

from harness import xmpp
from harness.api import API, Api, create_key
from harness.client import Client
from harness.node import Cluster, Node
from harness.wait import until

pytestmark = pytest.mark.gate

PATH = "/v1/statistics/top"
ARCHIVE_QUERY = "<query xmlns='urn:xmpp:mam:2'/>"


class FastNode(Node):
    """A node whose minutes last a second."""

    def spawn(self):
        self.environment["ALTHING_TEST_MINUTE_MS"] = "1000"
        super().spawn()


@pytest.fixture(scope="module")
def fast_cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("top"), API, kind=FastNode) as cluster:
        yield cluster


@pytest.fixture
def nodes(fast_cluster):
    fast_cluster.start()
    return fast_cluster.nodes


def log_in(node, account):
    return Client(node).open().log_in(account)


def query_archive(client, count):
    client.send(*(xmpp.iq("set", ARCHIVE_QUERY, id=str(number)) for number in range(count)))
    for _ in range(count):
        assert xmpp.outcome(client.next("iq")) == "result"


def history(node, *options):
    (report,) = node.rows("stats", "--top", *options)
    return report["history"]


def entries(node, jid, *options):
    """The entries of an account or a room."""
    report = history(node, *options)
    return [entry for entry in report["accounts"] + report["rooms"] if entry["jid"] == jid]


def until_past(node, jid):
    """Waits until the minutes with the load of `jid` are over."""
    until(lambda: not entries(node, jid, "--since", "1s"), "the load is in the past")


def test_any_node_names_the_account_whose_queries_made_another_node_busy(nodes):
    ann, ben = nodes[0].add_user("ann"), nodes[0].add_user("ben")
    query_archive(log_in(nodes[2], ben), 1)
    client = log_in(nodes[1], ann)
    query_archive(client, 3)
    until_past(nodes[0], ann.jid)

    began = time.time()
    query_archive(client, 200)
    ended = time.time()
    until_past(nodes[0], ann.jid)
    query_archive(client, 3)
    client.close()
    until_past(nodes[0], ann.jid)

    report = history(nodes[0], "--since", "2h")
    first, second = (entry for entry in report["accounts"] if entry["jid"] in (ann.jid, ben.jid))
    assert (first["jid"], first["node"]) == (ann.jid, "node-1")
    assert first["total"]["stanzas"] == 206 and first["total"]["work_ms"] >= 206
    assert 3 < first["peak"]["stanzas"] <= 200
    assert began - 2 <= datetime.datetime.fromisoformat(first["peak_minute"]).timestamp() <= ended
    assert (second["jid"], second["node"]) == (ben.jid, "node-2")
    assert entries(nodes[2], ann.jid) == [first]

    text = nodes[2].run("stats", "--top", "--since", "2h")
    assert text.startswith("Accounts causing the most load on node-2.")
    assert "in the last 2 h" in text and "node-1 remembers only the last" in text
    assert [ann.jid, "node-1"] in [line.split()[:2] for line in text.splitlines()]


def test_a_room_is_listed_on_its_node_and_an_invented_one_is_not(nodes):
    room, invented = (f"{name}@conference.{nodes[0].domain}" for name in ("busy", "invented"))
    client = log_in(nodes[1], nodes[0].add_user())
    client.send(f"<presence to='{room}/me'><x xmlns='http://jabber.org/protocol/muc'/></presence>")
    client.wait_for("{*}subject")
    client.send(*[f"<message to='{room}' type='groupchat'><body>hello</body></message>"] * 10)
    assert [client.body() for _ in range(10)] == ["hello"] * 10
    assert xmpp.outcome(client.ask("set", ARCHIVE_QUERY, invented)) != "result"
    until_past(nodes[0], room)

    (entry,) = entries(nodes[0], room)
    assert entry["node"] == nodes[0].rows("room", "show", room)[0]["summary"]["node"]
    assert entry["total"]["stanzas"] == 11 and entry["total"]["work_ms"] >= 11
    assert not entries(nodes[0], invented)
    assert room in nodes[2].run("stats", "--top")


@pytest.mark.parametrize("command", ["delete", "erase"])
def test_a_removed_account_has_no_entries_and_neither_has_the_next_owner_of_its_name(cluster, command):
    # These minutes are real, so both owners are normally active in the same one.
    nodes = cluster.nodes
    ann = nodes[0].add_user("ann")
    for node in nodes:
        query_archive(log_in(node, ann), 20)
    assert len(entries(nodes[0], ann.jid)) == 3

    nodes[0].run("user", command, ann.jid)
    assert not entries(nodes[1], ann.jid)

    nodes[0].add_user(ann)
    assert not entries(nodes[1], ann.jid)

    query_archive(log_in(nodes[2], ann), 5)
    assert [(entry["node"], entry["total"]["stanzas"]) for entry in entries(nodes[1], ann.jid)] == [("node-2", 5)]


def test_a_key_needs_the_scope_for_diagnostics_and_all_domains(nodes):
    node = nodes[0]
    reader = Api(node, create_key(node, "--scope", "server:read", "--scope", "users:read"))
    assert set(reader.get("/v1/node/top-accounts")) == {"node", "accounts"}
    assert reader.request("GET", PATH).error == "forbidden"

    of_domain = Api(node, create_key(node, "--scope", "all", "--domain", node.domain))
    assert of_domain.request("GET", PATH).error == "forbidden"

    scopes = ("--scope", "server:read", "--scope", "users:read", "--scope", "diagnostics:read")
    api = Api(node, create_key(node, *scopes))
    assert [it["node"] for it in api.get(PATH, since_s=2**64 - 1)["nodes"]] == ["node-0", "node-1", "node-2"]
    assert api.request("GET", f"{PATH}?since_s=0").error == "invalid"


def test_a_node_that_does_not_respond_is_named(nodes):
    ann = nodes[0].add_user("ann")
    query_archive(log_in(nodes[1], ann), 20)
    nodes[2].end(signal.SIGTERM)

    report = history(nodes[0])
    assert [it["node"] for it in report["nodes"] if it["covered_s"] is None] == ["node-2"]
    assert ann.jid in [entry["jid"] for entry in report["accounts"]]
    assert "node-2 did not respond" in nodes[0].run("stats", "--top")


@pytest.mark.quick
def test_the_current_minute_is_shown_and_reading_it_changes_nothing(node):
    ann = node.add_user("ann")
    query_archive(log_in(node, ann), 300)

    (entry,) = entries(node, ann.jid)
    assert entry["total"]["stanzas"] == 300
    assert entries(node, ann.jid) == [entry]
    assert "followed by s, m, h or d" in node.run("stats", "--top", "--since", "2", fails=True)
    assert "--top" in node.run("stats", "--since", "2h", fails=True)


def test_the_history_lasts_no_longer_than_the_retention(tmp_path):
    def set_retention(seconds):
        node.configure(f"why.retention_s = {seconds}")
        node.run("reload")

    with FastNode(tmp_path) as node:
        ann = node.add_user("ann")
        client = log_in(node, ann)
        query_archive(client, 5)
        until_past(node, ann.jid)
        assert entries(node, ann.jid)

        set_retention(3)
        until(lambda: not entries(node, ann.jid), "the entry expires")
        set_retention(3600)
        assert not entries(node, ann.jid)

        set_retention(0)
        query_archive(client, 5)
        assert not entries(node, ann.jid)
        assert "node-0 remembers nothing" in node.run("stats", "--top")
