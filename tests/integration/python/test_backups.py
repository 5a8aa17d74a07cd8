"""Scheduled and encrypted backups, their rotation, and restores into new servers. `make test-backup` has the drill."""

import pathlib
import signal
import subprocess

import pytest

from harness.api import API, Api, create_key
from harness.backups import UPLOADS, fetch, runs, soon, until_backed_up, upload
from harness.compat import tomllib
from harness.directory_story import configuration, populate, sync, with_room
from harness.endpoint import DOMAIN, Account
from harness.health import until_condition
from harness.ldap import MockDirectory
from harness.node import Cluster, Node
from harness.postgres import store_config
from harness.sources import available
from harness.wait import TIMEOUT_S

pytestmark = pytest.mark.gate

# A published test key pair.
IDENTITY = "AGE-SECRET-KEY-1GQ9778VQXMMJVE8SK7J6VT8UJ4HDQAJUVSFCWCM02D8GEWQ72PVQ2Y5J33"
RECIPIENT = "age1t7rxyev2z3rw82stdlrrepyc39nvn86l5078zqkf5uasdy86jp6svpy7pa"
ADMIN = Account(f"kim@{DOMAIN}", "a long password")
CONFIG = UPLOADS + API + f"xmpp.admins = ['{ADMIN.jid}']\n"


@pytest.fixture
def node(tmp_path):
    with store_config() as store, Node(tmp_path / "old", store + CONFIG) as started:
        started.add_user(ADMIN)
        yield started


@pytest.mark.quick
def test_a_missed_encrypted_backup_is_made_and_sets_up_a_new_server(node, tmp_path):
    folder, key = tmp_path / "backups", tmp_path / "key"
    assert "not made a backup" in until_condition(node, "backup", "notice")["summary"]
    assert "backup.destination" in node.run("backup", fails=True)
    schedule = f"[backup]\ndestination = '{folder}'\nkeep = 1\nrecipients = ['{RECIPIENT}']\n"
    node.configure(schedule)
    node.run("reload")
    folder.touch()
    assert "cannot be created" in node.run("backup", fails=True)
    assert "not encrypted" in node.execute("backup", tmp_path / "manual").stderr
    refusal = node.run("backup", "-", "--recipient", IDENTITY, fails=True)
    assert "public keys" in refusal and IDENTITY not in refusal
    assert str(folder) in until_condition(node, "backup", "warning")["summary"]
    folder.unlink()
    node.run("backup")
    assert "data disk" in until_condition(node, "backup", "notice")["summary"]

    url = upload(available(node, *ADMIN), b"a picture")
    create_key(node, name="shop")
    earlier = runs(node)
    node.end(signal.SIGTERM)
    node.configure(schedule + f"time = '{soon()}'")
    node.start()
    backup = pathlib.Path(until_backed_up(node, earlier)["location"])
    assert sorted(folder.iterdir()) == [backup, backup.with_suffix(".age.json")]
    assert b"a picture" not in backup.read_bytes()
    node.end()

    new = Node(tmp_path / "new", CONFIG, address=node.address)
    new.config_file.unlink()
    init = ["init", "--restore", folder, "--data-dir", new.directory / "data"]
    init += ["--certificate", new.certificate, "--key", new.key]
    assert "--identity" in new.run(*init, fails=True) and not new.config_file.exists()
    key.write_text(IDENTITY)
    assert "restored API keys: shop" in new.execute(*init, "--identity", key).stderr
    written = tomllib.loads(new.config_file.read_text())
    assert written["xmpp"] == {"domains": [DOMAIN], "admins": [ADMIN.jid]}
    assert written["backup"]["destination"] == str(new.directory / "data/backups")
    assert written["backup"]["recipients"] == [RECIPIENT] and written["backup"]["keep"] == 1
    new.configure()
    with new:
        available(new, *ADMIN)
        assert fetch(url) == b"a picture"


@pytest.mark.parametrize("options", [[], ["--recipient", RECIPIENT]], ids=["plain", "encrypted"])
def test_a_backup_that_has_lost_its_content_replaces_no_good_one(node, tmp_path, options):
    folder = tmp_path / "backups"
    backups = lambda: {path for path in folder.iterdir() if path.suffix != ".json"}
    back_up = lambda: node.execute("backup", "--keep", 1, folder, *options).stderr
    file = node.directory / "data/uploads" / upload(available(node, *ADMIN), bytes(1000)).split("/")[-2]
    node.run("backup", tmp_path / "single")
    back_up()
    (good,) = backups()

    file.write_bytes(b"truncated")
    assert "not in the backup: 1 uploaded file" in back_up()
    node.until_logged(file.name, "damaged")
    assert "uploaded files has dropped from 1 to 0" in back_up()
    node.run("user", "delete", ADMIN.jid)
    assert "accounts has dropped from 1 to 0" in back_up()
    assert "was not replaced" in node.run("backup", "--replace", tmp_path / "single", fails=True)
    assert good in backups() and "has dropped" in until_condition(node, "backup", "warning")["summary"]

    for path in sorted(backups())[:-1]:
        path.unlink()
    back_up()
    assert len(backups()) == 1
    until_condition(node, "backup", "notice")


@pytest.mark.slow
def test_manual_backups_keep_the_scheduled_one_and_name_what_they_delete(node, tmp_path):
    folder = tmp_path / "backups"
    schedule = f"[backup]\ndestination = '{folder}'\nkeep = 1\n"
    node.configure(schedule + f"time = '{(int(soon()[:2]) + 12) % 24}:00'")
    node.run("reload")
    node.run("backup")
    earlier = runs(node)
    node.configure(schedule + f"time = '{soon()}'")
    node.run("reload")
    scheduled = until_backed_up(node, earlier)["location"]

    assert "deleted" not in node.execute("backup").stderr
    manual = runs(node)[0]["location"]
    assert f"deleted {manual}" in node.execute("backup").stderr
    assert sorted(map(str, folder.iterdir())) == [scheduled, runs(node)[0]["location"]]
    deleted = [backup["location"] for backup in node.operate("list_deleted_backups")["backups"]]
    assert deleted == [manual, earlier[0]["location"]]
    node.run("backup", "--keep", 1, folder)
    assert pathlib.Path(scheduled).exists()

    unreadable = folder / "althing-20000101T000000Z.backup"
    unreadable.write_text("damaged")
    assert str(unreadable) in node.run("backup", fails=True)
    assert "cannot be rotated" in until_condition(node, "backup", "warning")["summary"]
    unreadable.unlink()
    node.run("backup")
    until_condition(node, "backup", "notice")


def test_a_restore_keeps_the_domain_settings_of_the_configuration(tmp_path):
    hosts = f"xmpp.hosts = [{{ domain = '{DOMAIN}', isolated = true, rooms = 'groups.test' }}]\n"
    backup = tmp_path / "backup"
    with Node(tmp_path / "old", hosts + "rooms.service = true") as old:
        old.run("room", "create", "team@groups.test", "--owner", old.add_user("ann").jid)
        old.run("backup", backup)

    with Node(tmp_path / "configured", "rooms.service = true") as new:
        assert 'isolated = true, rooms = "groups.test"' in new.run("restore", backup, fails=True)
        new.configure(hosts + "rooms.service = true")
        new.run("reload")
        new.run("restore", backup)
        new.run("room", "show", "team@groups.test")

    new = Node(tmp_path / "initialized")
    options = ["--data-dir", new.directory / "data", "--certificate", new.certificate, "--key", new.key]
    new.run("init", "--replace", "--restore", backup, *options)
    (host,) = tomllib.loads(new.config_file.read_text())["xmpp"]["hosts"]
    assert host["isolated"] and host["rooms"] == "groups.test"


def test_a_full_data_disk_can_be_backed_up_but_not_onto_itself(tmp_path):
    with Node(tmp_path, f"storage.reserve_mib = {1 << 20}") as node:
        assert "does not fit on the data disk" in node.run("backup", tmp_path / "backup", fails=True)
        assert not list(tmp_path.glob("backup*"))
        piped = subprocess.run(node.command("backup", "-"), capture_output=True, check=True, timeout=TIMEOUT_S)
        (tmp_path / "piped").write_bytes(piped.stdout)
        node.run("restore", "--check", tmp_path / "piped")
        assert "this is a folder" in node.run("restore", tmp_path, fails=True)


def test_a_restore_replaces_only_unused_accounts_from_the_setup(node, tmp_path):
    backup, secret = tmp_path / "backup", create_key(node, name="shop")
    node.run("backup", backup)
    Api(node, secret).post("/v1/messages", {"from": DOMAIN, "to": ADMIN.jid, "body": "a notification"})
    ann = node.add_user("ann")
    assert ann.jid in node.run("restore", backup, fails=True)
    node.run("user", "delete", ann.jid)
    assert node.rows("restore", backup)[0]["api_keys"] == ["shop"]
    node.until_ready()
    Api(node, secret).post("/v1/messages", {"from": ADMIN.jid, "to": ADMIN.jid, "body": "a note"})
    assert "has messages" in node.run("restore", backup, fails=True)

    directory = MockDirectory()
    populate(directory)
    try:
        with Node(tmp_path / "new", with_room(configuration(directory), directory)) as new:
            # The room's members now have pending invitations.
            assert sync(new)["problems"] == []
            new.run("restore", backup)
            new.run("user", "show", ADMIN.jid)
    finally:
        directory.shutdown()


def test_a_restore_does_not_replace_offline_messages(tmp_path):
    with Node(tmp_path, CONFIG + "archive.default = 'never'") as node:
        node.add_user(ADMIN)
        node.run("backup", tmp_path / "backup")
        ann = node.add_user("ann")
        Api(node).post("/v1/messages", {"from": ann.jid, "to": ADMIN.jid, "body": "not archived"})
        folder = tmp_path / "data/backups"
        node.configure(f"xmpp.admins = ['{ADMIN.jid}', '{ann.jid}']\nbackup.destination = '{folder}'")
        node.run("reload")
        refusal = node.run("restore", tmp_path / "backup", fails=True)
        assert "has messages" in refusal and f"Move the backups in {folder}" in refusal


def test_a_stopped_server_recovers_from_an_interrupted_restore(node, tmp_path):
    node.run("backup", tmp_path / "backup")
    node._ask("restore_begin.1", id=1, head=node.rows("restore", "--check", tmp_path / "backup")[0])
    until_condition(node, "restore", "critical")
    node.end(signal.SIGTERM)
    assert "panicked" not in node.execute("restore", tmp_path / "backup", code=0).stderr
    node.start()
    available(node, *ADMIN)


def test_one_node_backs_up_a_cluster_and_another_takes_over(tmp_path):
    # The schedule itself is not due for half a day.
    hour = (int(soon()[:2]) + 12) % 24
    with Cluster(tmp_path, f"[backup]\ndestination = '{tmp_path}/backups'\ntime = '{hour}:00'") as cluster:
        nodes = {node.settings["node"]["name"]: node for node in cluster.nodes}
        nodes["node-0"].run("backup")
        (first,) = runs(nodes["node-1"])
        nodes.pop(first["node"]).end(signal.SIGTERM)
        survivor = next(iter(nodes.values()))
        survivor.run("backup")
        assert runs(survivor)[0]["node"] in nodes and len(list(tmp_path.glob("backups/*"))) == 2
