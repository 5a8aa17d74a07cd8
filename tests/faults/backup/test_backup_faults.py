"""Backups across crashes and upgrades, and a restore over a large directory: `make test-backup`."""

import os
import pathlib
import signal
import time

import pytest

from harness import ldap
from harness.api import API, Api
from harness.backups import UPLOADS, fetch, runs, soon, until_backed_up, upload
from harness.directory_story import PASSWORD, configuration, jid, populate, sync
from harness.endpoint import DOMAIN
from harness.health import until_condition
from harness.node import Cluster, Node
from harness.postgres import store_config
from harness.released import ReleasedNode, needs_release, with_each_release
from harness.sources import available
from harness.wait import TIMEOUT_S, until

FILM = os.urandom(4 << 20)


def schedule(folder):
    """It is not due for half a day."""
    return f"[backup]\ndestination = '{folder}'\nkeep = 1\ntime = '{(time.gmtime().tm_hour + 12) % 24}:00'\n"


def freeze_during_backup(node, folder):
    """Requests a backup, and suspends the node while it writes. Returns False if the backup finished first."""
    before, deadline = set(folder.iterdir()), time.monotonic() + TIMEOUT_S
    node.operate("start_backup")
    # An optimized build finishes between two polls of `until`.
    while set(folder.iterdir()) == before:
        assert time.monotonic() < deadline, "the backup has not started"
        time.sleep(0.001)
    node.process.send_signal(signal.SIGSTOP)
    os.waitpid(node.process.pid, os.WUNTRACED)
    if any(folder.glob("*.part")):
        return True
    node.process.send_signal(signal.SIGCONT)
    return False


def test_another_node_retries_the_backup_of_a_killed_one(tmp_path):
    folder = tmp_path / "backups"
    with Cluster(tmp_path, UPLOADS + schedule(folder)) as cluster:
        nodes = {node.settings["node"]["name"]: node for node in cluster.nodes}
        first = cluster.nodes[0]
        upload(available(first, *first.add_user()), FILM)
        first.run("backup")
        writer = nodes.pop(runs(first)[0]["node"])
        until(lambda: freeze_during_backup(writer, folder), "the node is suspended during a backup")
        writer.end()

        survivor = next(iter(nodes.values()))
        (good,) = folder.glob("*.backup")
        assert survivor.rows("restore", "--check", good)[0]["files"] == 1
        until(lambda: not good.exists(), "the retry replaces the backup", timeout_s=60 + TIMEOUT_S)
        retried = until_backed_up(survivor, [])
        assert "its node stopped" in runs(survivor)[1]["problem"]
        assert list(folder.iterdir()) == [pathlib.Path(retried["location"])] and retried["files"] == 1
        until_condition(survivor, "backup", "notice")


def test_backups_become_overdue_if_the_responsible_node_has_no_schedule(tmp_path):
    with Cluster(tmp_path) as cluster:
        # The node with the lowest ID runs the schedule.
        name = max(cluster.nodes[0].members(), key=lambda member: member["id"])["name"]
        (node,) = (node for node in cluster.nodes if node.settings["node"]["name"] == name)

        def is_overdue():
            now = time.gmtime()
            node.configure(f"[backup]\ndestination = '{tmp_path}/backups'\ntime = '{time.strftime('%T', now)}'")
            node.run("reload")
            return node.operate("get_backups")["schedule"]["next"].startswith(time.strftime("%FT%T", now))

        node.end(signal.SIGTERM)
        node.configure(schedule(tmp_path / "backups"))
        cluster.start()
        until(is_overdue, "the backup is overdue", timeout_s=60 + TIMEOUT_S)
        assert runs(node) == []


@needs_release
def test_the_schedule_starts_after_a_rolling_upgrade_and_rotates_earlier_backups(tmp_path):
    folder = tmp_path / "backups"
    with Cluster(tmp_path, UPLOADS, kind=ReleasedNode) as cluster:
        first, _, last = cluster.nodes
        upload(available(first, *first.add_user()), b"a picture")
        for node in cluster.nodes:
            if node is last:
                first.run("backup", "--keep", 2, folder)
                assert last.rows("restore", "--check", *folder.iterdir())[0]["files"] == 1
                last.run("backup", "--keep", 2, folder)
            node.configure(schedule(folder))
            node.change_release(is_upgraded=True)
            cluster.start()

        # The time of day counts only once the schedule has started.
        until(lambda: first.execute("backup", code=None).returncode == 0, "the schedule starts")
        earlier, due = runs(first), soon()
        for node in cluster.nodes:
            node.configure(f"[backup]\ndestination = '{folder}'\nkeep = 1\ntime = '{due}'")
            node.run("reload")
        scheduled = until_backed_up(first, earlier)
        assert list(folder.iterdir()) == [pathlib.Path(scheduled["location"])] and scheduled["files"] == 1


@needs_release
@with_each_release
@pytest.mark.parametrize("store", ["embedded", "postgres"])
def test_a_stopped_server_restores_the_backup_of_an_earlier_release(tmp_path, kind, store):
    backup, room = tmp_path / "backup", f"team@conference.{DOMAIN}"
    config = UPLOADS + API + "rooms.service = true\n"
    with kind(tmp_path / "old", config) as old:
        api, ann, ben = Api(old), old.add_user("ann"), old.add_user("ben")
        old.run("room", "create", room, "--owner", ann.jid)
        for to in (ben.jid, room):
            api.post("/v1/messages", {"from": ann.jid, "to": to, "body": "kept"})
        url = upload(available(old, *ann), b"a picture")
        old.run("backup", backup)

    with store_config(store) as storage:
        new = Node(tmp_path / "new", storage + config, address=old.address)
        if store == "embedded":
            options = ["--data-dir", new.directory / "data", "--certificate", new.certificate, "--key", new.key]
            new.run("init", "--replace", "--restore", backup, *options)
            new.configure()
        else:
            new.run("restore", backup)
        with new:
            api = Api(new, api.key)
            assert available(new, *ben).body() == "kept"
            for archive in (f"rooms/{room}", f"users/{ann.jid}"):
                assert "kept" in [message.get("body") for message in api.items(f"/v1/{archive}/messages")]
            assert fetch(url) == b"a picture"


def test_a_restore_checks_accounts_and_messages_beyond_the_first_page(tmp_path, monkeypatch, request):
    monkeypatch.setattr(ldap, "PAGE_ENTRIES", 500)
    directory, backup = ldap.MockDirectory(), tmp_path / "backup"
    request.addfinalizer(directory.shutdown)
    populate(directory)
    # The store is searched in pages of 1,000 rows, and these names come before all others.
    names = [f"a{number:04}" for number in range(1_050)]
    for name in names:
        directory.add_user(name, PASSWORD)
    with store_config() as store, Node(tmp_path, store + API + configuration(directory)) as node:
        api = Api(node)
        assert sync(node)["problems"] == []
        node.run("backup", backup)
        node.run("user", "add", jid("bot"), "--password-stdin", stdin=PASSWORD)
        assert f"{jid('bot')} is neither" in node.run("restore", backup, fails=True)
        node.run("user", "delete", jid("bot"))

        for name in names:
            api.post("/v1/messages", {"from": DOMAIN, "to": jid(name), "body": "a notification"})
        api.post("/v1/messages", {"from": jid("eve"), "to": jid("eve"), "body": "a note"})
        assert f"messages from or to {jid('eve')}" in node.run("restore", backup, fails=True)
        node.run("user", "delete", jid("eve"))
        node.run("restore", backup)
        node.run("user", "show", jid("eve"))
