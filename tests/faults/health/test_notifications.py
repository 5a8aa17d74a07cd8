"""Conditions and notifications with their real delays. The full disk needs root."""

import json
import os
import shutil
import subprocess
import time

import pytest

from harness import postgres
from harness.api import API, Api, create_key
from harness.backups import UPLOADS, upload
from harness.certificates import Authority
from harness.client import session
from harness.disks import small_disk
from harness.endpoint import DOMAIN, Account
from harness.health import report, until_condition, until_level
from harness.node import Cluster, Node, free_address
from harness.sources import available
from harness.wait import TIMEOUT_S, until
from harness.webhooks import Receiver
from harness.xmpp import ENABLE, bind2

ADMIN = Account(f"admin@{DOMAIN}", "a long password")
LONG_TIMEOUT_S = 60 + TIMEOUT_S


@pytest.fixture
def pager():
    with Receiver() as receiver:
        yield receiver


def settings(pager):
    return f"xmpp.admins = ['{ADMIN.jid}']\nhealth.notify_url = '{pager.url}'\n"


def until_paged(pager, name, *expected):
    """Waits until the pager has accepted exactly these changes of a condition."""

    def changes():
        bodies = [json.loads(request.body) for request in list(pager.requests) if request.is_accepted]
        own = [change for body in bodies for change in body["changes"] if change["condition"]["name"] == name]
        return tuple("resolved" if change["resolved"] else change["condition"]["severity"] for change in own)

    until(lambda: len(changes()) >= len(expected), f"{name}: {expected}", LONG_TIMEOUT_S)
    assert changes() == expected


def until_recorded(node):
    """Waits until the node has saved that all notifications were delivered."""
    file = node.directory / node.settings["node"]["data_dir"] / "notifications.json"
    until(lambda: file.exists() and not any(entry["pending"] for entry in json.loads(file.read_text()).values()))


@pytest.fixture
def disk(tmp_path):
    with small_disk(tmp_path / "disk") as path:
        yield path


@pytest.fixture
def database():
    if not postgres.is_installed():
        pytest.skip("PostgreSQL is not installed")
    with postgres.Postgres(free_address(), "fsync = on") as server:
        server.sql("CREATE DATABASE chat")
        yield server


def store(database):
    return f"storage = {{ backend = 'postgres', url = '{database.url('chat')}' }}"


def leave_free(disk, mib):
    with open(disk / "filler", "ab") as filler:
        os.posix_fallocate(filler.fileno(), filler.tell(), shutil.disk_usage(disk).free - (mib << 20))


def test_a_full_disk_is_announced_within_a_minute_and_resolved_after_a_restart(tmp_path, disk, pager):
    with Node(tmp_path, settings(pager) + f"storage.reserve_mib = 32\nnode.data_dir = '{disk}/data'") as node:
        admin = available(node, *node.add_user(ADMIN))
        leave_free(disk, 48)
        until_condition(node, "disk", "warning")
        leave_free(disk, 2)
        began = time.monotonic()
        assert "new messages are being rejected" in admin.body()
        assert time.monotonic() - began < 60 and node.is_ready()
        until_paged(pager, "disk", "critical")
        until_recorded(node)

        node.end()
        (disk / "filler").unlink()
        node.start()
        until_paged(pager, "disk", "critical", "resolved")
        until_recorded(node)
        assert available(node, *ADMIN).body().startswith("RESOLVED"), "it was stored for the absent administrator"
        assert report(node)["status"] == "ok"


def test_a_full_upload_disk(tmp_path, disk):
    with Node(tmp_path, UPLOADS + f"storage.reserve_mib = 32\nupload.directory = '{disk}/uploads'") as node:
        user = available(node, *node.add_user())
        leave_free(disk, 70)
        with pytest.raises(OSError):
            upload(user, bytes(10 << 20))
        assert until_condition(node, "disk", "warning")["subject"] == "uploads"
        (disk / "filler").unlink()
        until_condition(node, "disk", None)
        upload(user, bytes(10 << 20))


def test_a_disk_with_free_space_but_few_inodes(tmp_path):
    with (
        small_disk(tmp_path / "disk", "nr_inodes=2000") as disk,
        Node(tmp_path, f"storage.reserve_mib = 16\nnode.data_dir = '{disk}/data'") as node,
    ):
        (disk / "other").mkdir()
        for number in range(os.statvfs(disk).f_favail - 100):
            (disk / "other" / str(number)).touch()
        assert until_condition(node, "disk", "warning")["subject"] == "data_inodes"
        shutil.rmtree(disk / "other")
        until_condition(node, "disk", None)


def test_a_disconnected_session_does_not_swallow_an_unstored_notification(tmp_path, disk, pager):
    config = f"storage.reserve_mib = 32\nnode.data_dir = '{disk}/data'\nlog.filter = 'info,althing_admin::health=debug'"
    with Node(tmp_path, settings(pager) + config) as node:
        closed_tab = session(node, node.add_user(ADMIN), bind2(ENABLE), then=("<presence/>",))
        closed_tab.sync()
        closed_tab.drop()
        node.until_metric("althing_sessions_detached")
        leave_free(disk, 16)
        node.until_logged("a health notification has not reached an administrator")
        assert "new messages are being rejected" in available(node, *ADMIN).body()
        until_recorded(node)


def test_a_cluster_notifies_once_while_its_nodes_restart(tmp_path, pager):
    with Cluster(tmp_path, settings(pager) + API) as cluster:
        first = cluster.nodes[0]
        first.add_user(ADMIN)
        first.run("events", "enable", "message.stored")
        for node in cluster.nodes:
            node.ca.issue(["other.example"])
        until_paged(pager, "certificate", "critical")
        for node in cluster.nodes:
            until_recorded(node)
        for node in cluster.nodes:
            node.end()
            # The successor must learn from its peers.
            (node.directory / "data/notifications.json").unlink()
            cluster.start()
            until_recorded(node)
        for node in cluster.nodes:
            node.ca.issue([DOMAIN])
        until_paged(pager, "certificate", "critical", "resolved")
        admin = available(first, *ADMIN)
        assert [admin.body().split()[0] for _ in range(2)] == ["CRITICAL", "RESOLVED"]

        tenant = Api(first, create_key(first, "--scope", "all", "--domain", DOMAIN))
        until(lambda: "message.stored" in {event["type"] for event in Api(first).get("/v1/events")["items"]})
        assert tenant.get("/v1/events")["items"] == [], "notifications can name other domains"


# Promise 18.
def test_nodes_without_quorum_notify_once_and_retry(tmp_path, pager):
    with Cluster(tmp_path, settings(pager), size=4) as cluster:
        pager.answer = lambda _: 204 if len(pager.requests) > 2 else 503
        for node in cluster.nodes:
            until_condition(node, "node", None)
            until_level(node, "quorum", None)
        for node in cluster.nodes[:2]:
            node.end()
        until_paged(pager, "quorum", "critical")
        assert len({json.loads(request.body)["id"] for request in pager.requests}) == 1
        cluster.start()
        until_paged(pager, "quorum", "critical", "resolved")


def test_an_unavailable_and_a_non_durable_database(tmp_path, pager, database):
    with Node(tmp_path, settings(pager) + store(database)) as node:
        admin = available(node, *node.add_user(ADMIN))
        until_condition(node, "database", None)
        database.stop()
        assert "waiting for the database" in admin.body()
        database.start()
        until_paged(pager, "database", "critical", "resolved")

        for fsync, severity in [("off", "warning"), ("on", None)]:
            database.sql(f"ALTER SYSTEM SET fsync = {fsync}; SELECT pg_reload_conf()")
            until_condition(node, "database", severity)


def test_a_full_database_stays_listed_on_an_idle_server(tmp_path, pager, database):
    # Only the tables are on this disk: PostgreSQL stops if it cannot write its log.
    with small_disk(database.directory / "disk") as disk:
        shutil.chown(disk, database.directory.stat().st_uid)
        database.sql(f"CREATE TABLESPACE small LOCATION '{disk}'; ALTER DATABASE chat SET default_tablespace = small")
        database.sql(postgres.layout(), "chat")
        with Node(tmp_path, settings(pager) + store(database)) as node:
            admin, user = available(node, *node.add_user(ADMIN)), available(node, *node.add_user())
            leave_free(disk, 0)
            user.chat(ADMIN.jid, os.urandom(10_000).hex())
            assert user.message().get("type") == "error"
            assert "The database's disk is full" in admin.body()
            until_paged(pager, "database", "critical")
            until_recorded(node)

            failures = lambda: (database.directory / "log").read_text().count("No space left on device")
            before = failures()
            until(lambda: failures() >= before + 3, "the node keeps probing")
            assert node.metric("althing_database_full") == 1

            (disk / "filler").unlink()
            until(lambda: node.operate("get_health")["status"] == "ok", "it clears", LONG_TIMEOUT_S)
            assert database.sql("SELECT count(*) FROM althing_cold WHERE length(v) = 1024", "chat") == "0"
            user.chat(ADMIN.jid, "stored again")
            assert admin.body() == "stored again"


def test_a_server_that_can_notify_nobody_says_so(tmp_path, pager):
    with Node(tmp_path, f"xmpp.admins = ['{ADMIN.jid}']") as node:
        assert until_condition(node, "notification", "notice")["subject"] == "recipients"
        node.add_user(ADMIN)
        until_condition(node, "notification", None)
        node.run("user", "disable", ADMIN.jid)
        until_condition(node, "notification", "notice")
        node.configure(settings(pager))
        node.run("reload")
        until_condition(node, "notification", None)


def test_draining_the_only_node_is_critical(tmp_path):
    with Node(tmp_path) as node:
        node.run("drain")
        until_condition(node, "node", "critical")
        assert report(node)["status"] == "critical"
        node.end()
        node.start()
        until_condition(node, "node", None)


def test_too_few_replicas_and_a_removed_node(tmp_path):
    with Cluster(tmp_path, size=4) as cluster:
        first, last = cluster.nodes[0], cluster.nodes[3]
        last.end()
        assert until_condition(first, "node", "notice")["node"] == "node-3"
        first.run("cluster", "remove", "node-3")
        until_condition(first, "node", None)
        cluster.nodes[2].end()
        until_condition(first, "replicas", "warning")
        first.run("cluster", "remove", "node-2")
        until_condition(first, "replicas", "notice")
        last.start()
        until_condition(first, "replicas", None)


def test_all_nodes_soon_learn_of_a_scheduled_backup(tmp_path):
    with Cluster(tmp_path, f"backup.destination = '{tmp_path}/backups'") as cluster:
        first = cluster.nodes[0]
        first.run("backup")
        until(lambda: "not made a backup" not in first.run("health"), "the notice clears", timeout_s=20)


def test_a_setting_without_effect(tmp_path):
    with Node(tmp_path, "web.websocket_url = 'wss://chat.example/ws'") as node:
        subjects = lambda: " ".join(found["subject"] or "" for found in report(node)["conditions"])
        assert "upload.url" in subjects()
        node.configure(UPLOADS)
        node.run("reload")
        assert "upload.url" not in subjects()


def test_a_lagging_webhook(tmp_path):
    with Receiver() as application, Node(tmp_path) as node:
        application.answer = lambda _: 503
        node.run("events", "enable", "account.created")
        application.subscribe(node, "account.created", "shop")
        node.add_user()
        until(lambda: node.operate("get_health")["status"] == "warning", "the lag grows", LONG_TIMEOUT_S)
        assert until_condition(node, "webhook", "warning")["subject"] == "shop"
        application.answer = lambda _: 204
        until(lambda: node.operate("get_health")["status"] == "ok", "it catches up", LONG_TIMEOUT_S)


def test_a_failing_job(tmp_path):
    with Node(tmp_path) as node:
        # The store creates files when its format is upgraded. After a restart, it only appends to its open journal.
        node.until_logged("earlier releases cannot open this store")
        node.end()
        node.start()
        node.add_user()
        # The job that checks the free space needs the path.
        moved = (tmp_path / "data").rename(tmp_path / "moved")
        until_level(node, "job", "warning")
        assert "disk_space" in node.run("health", "--socket", moved / "admin.sock")
        moved.rename(tmp_path / "data")
        until_condition(node, "job", None)


def test_an_expiring_cluster_certificate(tmp_path):
    cluster = Cluster(tmp_path)
    authority = Authority(tmp_path / "peers")
    for name, days in [("node-0", 90), ("node-1", 90), ("node-2", 5)]:
        authority.issue([name], name, client_auth=True, days=(-85, days))
    with cluster:
        assert until_condition(cluster.nodes[0], "node_certificate", "warning")["node"] == "node-2"
        authority.issue(["node-2"], "node-2", client_auth=True)
        until_condition(cluster.nodes[0], "node_certificate", None)


def test_a_backup_that_does_not_fit_leaves_the_server_its_space(tmp_path, disk):
    config = f"storage.reserve_mib = 16\nnode.data_dir = '{disk}/data'\nbackup.destination = '{disk}/backups'\n"
    with Node(tmp_path, config + UPLOADS) as node:
        # The whole disk is smaller than the default reserve.
        empty = subprocess.check_output(node.command("backup", "-"), timeout=TIMEOUT_S)
        subprocess.run(node.command("restore", "-"), input=empty, check=True, timeout=TIMEOUT_S)
        node.until_ready()
        admin = available(node, *node.add_user(ADMIN))
        upload(admin, bytes(40 << 20))
        leave_free(disk, 48)
        for file in ([], [disk / "backups/manual"]):
            assert "does not fit on the data disk" in node.run("backup", *file, fails=True)
        until_condition(node, "backup", "warning")
        admin.chat(ADMIN.jid, "still served")
        assert admin.message().get("type") == "chat" and not os.listdir(disk / "backups")
        (disk / "filler").unlink()
        node.run("backup")
        until_condition(node, "backup", "notice")

        node.configure(f"backup.destination = '{tmp_path}/backups'")
        node.run("reload")
        node.run("backup")
        until_condition(node, "backup", None)
