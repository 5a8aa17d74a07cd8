"""Health conditions appear and clear. `make test-health` has the tests that wait for minutes or need root."""

import json
import pathlib
import shutil
import signal

import pytest

from harness.api import API, Api
from harness.console import Console
from harness.directory_story import configuration, populate, sync
from harness.endpoint import DOMAIN, Account
from harness.health import report, until_condition, until_level
from harness.ldap import MockDirectory
from harness.node import Node
from harness.postgres import store_config
from harness.sources import available
from harness.wait import until
from harness.webhooks import Receiver

ADMIN = Account(f"admin@{DOMAIN}", "a long password")
MAX_RESERVE_MIB = 1 << 20


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with store_config() as store, Node(tmp_path_factory.mktemp("health"), store + API) as started:
        yield started


# Promise 18.
def test_all_front_ends_show_a_failed_reload_without_quoting_the_file(node):
    api = Api(node)
    node.configure("health.notify_url = 'ftp://localhost/secret-token'")
    error = node.run("reload", fails=True)
    assert "health.notify_url" in error
    found = until_condition(node, "reload", "warning")
    until_level(node, "reload", "warning")
    assert found in report(node)["conditions"] and found in api.get("/v1/health")["conditions"]
    assert found["fix"] in node.run("health")
    assert found["summary"] in node.run("cluster", "status")
    assert "secret-token" not in error + json.dumps(found) + node.log

    node.configure("log.format = 'json'")
    node.run("reload")
    until_condition(node, "reload", None)
    until_level(node, "reload", None)
    assert "has not applied the changes to log.format" in node.run("health")
    node.configure()
    node.run("reload")
    assert "log.format" not in node.run("health")


def test_a_failing_heartbeat_is_listed_without_its_path(node):
    with Receiver() as monitor:
        monitor.answer = lambda _: 404
        node.configure(f"health.heartbeat_url = '{monitor.url}/secret-token'")
        node.run("reload")
        summary = until_condition(node, "notification", "warning")["summary"]
        assert "404" in summary and "secret-token" not in summary + node.log
        monitor.answer = lambda _: 200
        # This server has no administrator, which is a notice.
        until_condition(node, "notification", "notice")
        assert monitor.requests[-1].path == "/hook/secret-token"
        node.configure()
        node.run("reload")


def test_an_interrupted_restore(own_node, tmp_path):
    own_node.run("backup", tmp_path / "backup")
    head = {"made": "2030-01-01T00:00:00Z", "release": "0.5.0", "node": "old", "domains": [DOMAIN], "format": 4}
    until(lambda: own_node._ask("restore_begin.1", id=1, head=head)["changed"], "the restore begins")
    until_condition(own_node, "restore", "critical")
    assert "the end of a restore" in own_node.execute("cluster", "status", code=1).stdout
    own_node.execute("cluster", "status", "--json", code=1)
    own_node.run("restore", tmp_path / "backup")
    until_condition(own_node, "restore", None)
    own_node.run("cluster", "status")


@pytest.mark.slow
def test_accounts_and_rooms_whose_domain_is_not_served(tmp_path):
    rooms = "rooms.service = true\n"
    with store_config() as store, Node(tmp_path, store + rooms) as node:
        node.end(signal.SIGTERM)
        node.configure(rooms + f"xmpp.domains = ['{DOMAIN}', 'gone.test']")
        node.start()
        node.add_user("ann")
        ben = node.add_user(Account("ben@gone.test", "a long password"))
        node.run("room", "create", "team@conference.gone.test", "--owner", ben.jid)
        node.end(signal.SIGTERM)
        node.configure(rooms)
        node.start()
        assert until_condition(node, "domain", "warning")["summary"].endswith(": gone.test.")
        assert "their address: conference.gone.test." in node.run("health")

        node.run("domain", "add", "gone.test")
        node.run("domain", "remove", "gone.test", "--keep-data")
        until_condition(node, "domain", "notice")
        node.run("domain", "remove", "gone.test", "--purge")
        until_condition(node, "domain", None)


def test_a_certificate_file_that_cannot_be_loaded(own_node):
    file = pathlib.Path(own_node.certificate)
    certificate = file.read_bytes()
    file.write_text("not a certificate")
    assert "still using the old certificate" in until_condition(own_node, "task", "warning")["summary"]
    file.write_bytes(certificate)
    until_condition(own_node, "task", None)


@pytest.mark.slow
def test_an_expired_an_expiring_and_a_missing_certificate(tmp_path):
    node = Node(tmp_path)
    node.ca.issue([DOMAIN], days=(-90, -1))
    node.spawn()
    try:
        until(lambda: node.get("/startupz"), "the node has started")
        assert "expired" in until_condition(node, "certificate", "critical")["summary"]
        for name, days, severity in [(DOMAIN, 5, "warning"), ("other.example", 90, "critical"), (DOMAIN, 90, None)]:
            node.ca.issue([name], days=(-85, days))
            until_condition(node, "certificate", severity)
    finally:
        node.end()


def test_a_failing_directory(tmp_path):
    directory = MockDirectory()
    populate(directory)
    try:
        with Node(tmp_path, configuration(directory)) as node:
            directory.is_down = True
            sync(node, fails=True)
            assert "ldap://" in until_condition(node, "directory", "warning")["summary"]
            directory.is_down = False
            sync(node)
            until_condition(node, "directory", None)
    finally:
        directory.shutdown()


@pytest.mark.gate
def test_lost_replicas_and_another_nodes_problem(cluster):
    first, second, third = cluster.nodes
    third.configure("limits.no_such_key = 1")
    third.run("reload", fails=True)
    third.configure()
    assert until_condition(first, "reload", "warning")["node"] == "node-2"
    third.end()
    assert until_condition(first, "replicas", "warning")["node"] == "node-2"
    second.end()
    until_condition(first, "quorum", "critical")
    assert report(first)["silent_nodes"] == ["node-1", "node-2"]
    cluster.start()
    for name in ("quorum", "replicas", "node", "reload"):
        until_condition(first, name, None)
    third.ca.issue([DOMAIN], days=(-85, 5))
    until_condition(first, "certificate", "warning")
    third.run("drain")
    assert until_condition(first, "node", "warning")["node"] == "node-2"
    # A drained node no longer serves its certificate, and would not notice a renewal.
    names = lambda: {found["name"] for found in first.operate("get_health")["conditions"]}
    until(lambda: names() & {"node", "certificate"} == {"node"}, "only the drain is listed")
    third.end()
    until_condition(first, "node", None)


# Promise 18.
@pytest.mark.slow
def test_an_administrator_is_notified_while_the_store_rejects_writes(tmp_path):
    if shutil.disk_usage(tmp_path).free >> 20 >= MAX_RESERVE_MIB:
        pytest.skip("the disk has more free space than the largest reserve")
    with Node(tmp_path, API + f"xmpp.admins = ['{ADMIN.jid}']") as node:
        node.add_user(ADMIN)
        node.end()
        # The store stays above the eighth of the reserve at which it rejects all writes.
        reserve = min(2 * (shutil.disk_usage(tmp_path).free >> 20), MAX_RESERVE_MIB)
        node.configure(f"storage.reserve_mib = {reserve}")
        node.start()
        assert "new messages are being rejected" in available(node, *ADMIN).body()
        assert report(node)["status"] == "critical" and node.is_ready()
        overview = Console(node).get("/console").text
        assert "new messages are being rejected" in overview and "Enlarge the disk" in overview
        assert "Users are affected" in overview and "Serving users" not in overview
        assert "FAILED   condition   The disk of node-0" in node.execute("check", code=1).stdout
