"""Continuous backups in a folder and in a bucket, and restores of their points. `make test-backup` has the drill."""

import os
import shutil
import signal
import subprocess

import pytest

from harness import s3
from harness.api import API, Api
from harness.backups import (
    UPLOADS,
    continuous,
    expire_by_the_new_date,
    fetch,
    repository,
    split_frames,
    upload,
    write_point,
)
from harness.clock import FakeClock
from harness.disks import resize, small_disk
from harness.endpoint import DOMAIN
from harness.health import until_condition
from harness.node import Cluster, Node
from harness.postgres import both_stores, is_installed, store_config
from harness.released import ReleasedNode, needs_release
from harness.sources import available, get_token
from harness.wait import until

# A published test key pair.
IDENTITY = "AGE-SECRET-KEY-1GQ9778VQXMMJVE8SK7J6VT8UJ4HDQAJUVSFCWCM02D8GEWQ72PVQ2Y5J33"
ENCRYPTED = "backup.recipients = ['age1t7rxyev2z3rw82stdlrrepyc39nvn86l5078zqkf5uasdy86jp6svpy7pa']\n"
CONFIG = UPLOADS + API + "rooms.service = true\n"
PREFIX = "s3://backups/chat"
ROOM = f"team@conference.{DOMAIN}"
# An object has at most 4 MiB of an uploaded file.
TWO_PARTS = (4 << 20) + 1
# The first bytes of the keys that server/storage marks `with_private_keys`.
PRIVATE_KINDS = b"!?;~o/\xb2\xc2\xc5"


@pytest.fixture
def bucket(monkeypatch):
    with s3.StrictBucket() as started:
        started.page_size = 3
        for name, value in s3.variables(started.url).items():
            monkeypatch.setenv(name, value)
        yield started


@pytest.fixture
def folder(tmp_path):
    return tmp_path / "backups"


def say(api, sender, to, text):
    api.post("/v1/messages", {"from": sender.jid, "to": to, "body": text})


def texts(api, archive):
    return [message["body"] for message in api.items(f"/v1/{archive}/messages") if message.get("body")]


def accounts(node, location, *options):
    """The number of accounts that a restore would have."""
    return node.rows("restore", "--check", location, *options)[0]["accounts"]


def chains(folder):
    return sorted(folder.glob("chain-*"))


def contents(folder):
    return {path: path.read_bytes() for path in folder.rglob("*") if path.is_file()}


# Promise 28.
@pytest.mark.parametrize(
    ("place", "encryption", "size"),
    [
        pytest.param("folder", "", TWO_PARTS, id="folder"),
        # A debug build takes seconds to encrypt a MiB.
        pytest.param("bucket", ENCRYPTED, 1, id="encrypted bucket", marks=pytest.mark.gate),
        pytest.param("folder", ENCRYPTED, TWO_PARTS, id="encrypted folder", marks=pytest.mark.slow),
        pytest.param("bucket", "", TWO_PARTS, id="bucket", marks=pytest.mark.slow),
    ],
)
def test_a_new_server_gets_the_newest_point_with_its_files(tmp_path, folder, bucket, place, encryption, size):
    location = PREFIX if place == "bucket" else folder
    key = tmp_path / "key"
    key.write_text(IDENTITY)
    with Node(tmp_path / "old", CONFIG + continuous(location) + encryption) as old:
        until(lambda: repository(old)["restorable_at"])
        api, ann, ben = Api(old), old.add_user("ann"), old.add_user("ben")
        say(api, ann, ben.jid, "after the base")
        client = available(old, *ann)
        files = {upload(client, content): content for content in (b"a picture", os.urandom(size))}
        time = write_point(old)
        assert time in old.run("backup", "list")

    objects = bucket.objects if place == "bucket" else contents(folder)
    private = [ann.user, ben.user, *(url.split("/")[-2] for url in files)]
    for name, content in objects.items():
        is_packed = "files-" in str(name) or str(name).endswith((".rows", ".changes", ".point"))
        visible = str(name).encode() + (content if encryption or not is_packed else b"")
        assert not [word for word in private if word.encode() in visible], name
        assert not (encryption and is_packed) or b"age-encryption.org" in content[:300], name

    new = Node(tmp_path / "new", CONFIG, address=old.address)
    (period,) = new.rows("backup", "list", location)
    assert period["until"] == time and not period["problem"]
    init = ["init", "--replace", "--restore", location, "--data-dir", new.directory / "data"]
    init += ["--certificate", new.certificate, "--key", new.key]
    if encryption:
        assert "--identity" in new.run(*init, fails=True)
        init += ["--identity", key]
    new.run(*init)
    new.configure()
    with new:
        assert available(new, *ben).body() == "after the base"
        assert all(fetch(url) == content for url, content in files.items())


@pytest.mark.gate
@pytest.mark.slow_with("postgres")
@pytest.mark.parametrize("store", both_stores())
def test_a_chosen_time_has_a_deleted_user_and_a_destroyed_room(tmp_path, folder, store):
    with Node(tmp_path / "old", CONFIG + continuous(folder)) as old:
        api, ann, ben = Api(old), old.add_user("ann"), old.add_user("ben")
        old.run("room", "create", ROOM, "--owner", ann.jid)
        say(api, ann, ROOM, "in the room")
        say(api, ann, ben.jid, "for ben")
        url = upload(available(old, *ben), b"a picture")
        before = write_point(old)
        say(api, ann, ROOM, "too late")
        old.run("user", "delete", ben.jid)
        old.run("room", "destroy", ROOM)
        write_point(old)

        assert "no point at or before" in old.run("restore", "--check", "--at", "1d", folder, fails=True)
        for option, jid in (("--user", ben.jid), ("--room", ROOM)):
            assert jid in old.run("restore", option, jid, folder, fails=True)
            old.run("restore", option, jid, "--at", before, folder)
        assert texts(api, f"rooms/{ROOM}") == ["in the room"] and texts(api, f"users/{ben.jid}") == ["for ben"]
        assert fetch(url) == b"a picture"

    with store_config(store) as storage, Node(tmp_path / "new", storage + CONFIG, address=old.address) as new:
        new.run("restore", "--at", before, folder)
        new.until_ready()
        api = Api(new, api.key)
        assert texts(api, f"rooms/{ROOM}") == ["in the room"] and texts(api, f"users/{ben.jid}") == ["for ben"]
        assert fetch(url) == b"a picture"


@pytest.mark.slow
@pytest.mark.skipif(not is_installed(), reason="needs PostgreSQL")
def test_postgresql_gets_bases(tmp_path, folder):
    with store_config("postgres") as storage:
        with Node(tmp_path / "old", storage + CONFIG + continuous(folder)) as old:
            ann = old.add_user("ann")
            url = upload(available(old, *ann), b"a picture")
            first = write_point(old)
            old.add_user("ben")
            write_point(old)
            state = repository(old)
            assert not state["has_minute_points"] and {period["points"] for period in state["periods"]} == {1}
            assert len(list(folder.glob("files-*/*/*"))) == 1
    with Node(tmp_path / "new", CONFIG, address=old.address) as new:
        assert accounts(new, folder, "--at", first) == 1
        assert new.rows("restore", folder)[0]["accounts"] == 2
        new.until_ready()
        assert fetch(url) == b"a picture"


@pytest.mark.slow
def test_a_server_that_waits_for_its_restore_writes_no_empty_chain(tmp_path, folder):
    with Node(tmp_path / "old", continuous(folder)) as old:
        old.add_user()
        write_point(old)
    new = Node(tmp_path / "new", continuous(folder) + "restore.wait = true")
    new.spawn()
    try:
        until(lambda: new.get("/startupz") is not None, "the server has started")
        new.run("restore", folder)
        new.until_ready()
        new.add_user()
        write_point(new)
        assert accounts(new, folder) == 2 and len(chains(folder)) == 2
    finally:
        new.end()


@pytest.mark.gate
@pytest.mark.parametrize("sign", [signal.SIGKILL, pytest.param(signal.SIGTERM, marks=pytest.mark.slow)])
def test_a_restart_continues_the_chain(tmp_path, folder, sign):
    with Node(tmp_path / "node", continuous(folder)) as node:
        write_point(node)
        node.add_user()
        node.end(sign)
        node.start()
        node.add_user()
        write_point(node)
        assert len(chains(folder)) == 1 and accounts(node, folder) == 2


# Promise 28.
@pytest.mark.slow
def test_the_next_leader_continues_the_chain(tmp_path, folder):
    with Cluster(tmp_path, UPLOADS + continuous(folder)) as cluster:
        nodes = {node.settings["node"]["name"]: node for node in cluster.nodes}
        write_point(cluster.nodes[0])
        whole = chains(folder)
        for count in (1, 2):
            writer = nodes[cluster.nodes[0].operate("get_backups")["runs"][0]["node"]]
            survivor = next(node for node in cluster.nodes if node is not writer)
            upload(available(survivor, *survivor.add_user()), b"a picture")
            writer.end()
            until(lambda node=survivor: node.execute("backup", code=None).returncode == 0, "the next point")
            (checked,) = survivor.rows("restore", "--check", folder)
            assert checked["accounts"] == checked["files"] == count and chains(folder) == whole
            cluster.start()


@pytest.mark.slow
def test_a_restored_server_leaves_the_chains_of_the_original_alone(tmp_path, folder):
    config = CONFIG + continuous(folder) + "backup.keep = 1\nbackup.interval_hours = 1\n"
    with Node(tmp_path / "old", config) as old:
        upload(available(old, *old.add_user()), b"a picture")
        write_point(old)
    original = contents(folder)

    new = Node(tmp_path / "new", config)
    new.run("restore", folder)
    clock = FakeClock(tmp_path / "clock")
    new.environment = clock.variables()
    with new:
        new.add_user()
        write_point(new)
        assert accounts(new, folder) == 2
        (own,) = set(chains(folder)) - {path.parent for path in original}
        # A chain expires once its successor covers the whole period.
        for days in (8, 16):
            new.end(signal.SIGTERM)
            clock.set(days * 86_400)
            known = set(chains(folder))
            new.start()
            until(lambda old=known: {point.parent for point in folder.glob("*/*.point")} - old, "a new base")
        expire_by_the_new_date(new)
        until(lambda: not own.exists(), "the server's own first chain expires")
    assert {path: content for path, content in contents(folder).items() if path in original} == original
    assert set(chains(folder)[0].iterdir()) <= original.keys()
    assert new.rows("restore", "--check", chains(folder)[-1], "--at", "2999-01-01T00:00")[0]["files"] == 1


@pytest.mark.gate
def test_damage_is_named_and_earlier_points_stay_restorable(tmp_path, folder):
    with (
        Node(tmp_path / "other", continuous(tmp_path / "foreign")) as other,
        Node(tmp_path, CONFIG + continuous(folder)) as node,
    ):
        client = available(node, *node.add_user())
        for content in (b"one", b"two"):
            upload(client, content)
        whole = write_point(node)
        for _ in range(2):
            node.add_user()
            write_point(node)
        write_point(other)
    foreign = max(tmp_path.glob("foreign/*/*.point"))
    *_, piece, last = sorted(folder.glob("chain-*/*.point"))
    file, other_file = folder.glob("files-*/*/*")
    (rows,) = folder.glob("chain-*/*.rows")
    for path, neighbour in ((piece, last), (file, other_file), (rows, last)):
        good = path.read_bytes()
        # Only the hash of a missing entry is known, from the name of the next one.
        name = path.name if path is file else path.name.split("-")[3]
        flipped = good[:-5] + bytes([good[-5] ^ 1]) + good[-4:]
        for bad in (None, good[:-1], flipped, neighbour.read_bytes(), foreign.read_bytes()):
            path.unlink() if bad is None else path.write_bytes(bad)
            assert name in node.run("restore", "--check", folder, fails=True)
        if path is piece:
            assert name in Node(tmp_path / "new").run("restore", folder, fails=True)
            assert accounts(node, folder, "--at", whole) == 1
        path.write_bytes(good)
    assert accounts(node, folder) == 3
    shutil.copy(foreign, last.parent)
    assert foreign.name in node.run("restore", "--check", folder, fails=True)


@pytest.mark.skipif(not shutil.which("zstd"), reason="needs zstd")
def test_no_object_has_a_secret_that_single_files_omit(tmp_path, folder):
    def create_secrets():
        user = node.add_user()
        webhook = api.post(
            "/v1/webhooks", {"name": user.user, "url": "https://hooks.invalid/", "events": ["room.created"]}
        )
        api.post(f"/v1/users/{user.jid}/reset-link", {})
        return [get_token(node, user), webhook["secret"]]

    with Node(tmp_path, CONFIG) as node:
        api = Api(node)
        secrets = create_secrets()
        node.configure(continuous(folder))
        node.run("reload")
        write_point(node)
        secrets += create_secrets()
        write_point(node)

    kinds = {".rows": set(), ".point": set()}
    for path, content in contents(folder).items():
        if path.suffix in kinds:
            content = subprocess.check_output(["zstd", "-d"], input=content.split(b"\n", 2)[2])
            # A point begins with its header.
            for rows in split_frames(content)[path.suffix == ".point" :]:
                kinds[path.suffix] |= {key[0] for key in split_frames(rows)[::2]}
        assert not [secret for secret in secrets if secret.encode() in content], path
    for found in kinds.values():
        assert set(b"a^") <= found and not found & set(PRIVATE_KINDS)


def chat(node):
    """Adds two accounts, and sends a message between them."""
    ann, ben = node.add_user(), node.add_user()
    receiver = available(node, *ben)
    available(node, *ann).chat(ben.jid, "hello")
    assert receiver.body() == "hello"


def until_recovered(node, location, count):
    time = write_point(node)
    assert len(repository(node)["periods"]) == 1 and accounts(node, location, "--at", time) == count
    is_warning = lambda condition: condition["name"] == "backup" and condition["severity"] == "warning"
    until(lambda: not any(map(is_warning, node.operate("get_health")["conditions"])), "the warning ends")


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["unmounted", "full"])
def test_a_failing_folder_warns_and_needs_no_new_base(tmp_path, fault):
    with small_disk(tmp_path / "disk") as disk, Node(tmp_path / "node", continuous(disk / "mount/backups")) as node:
        write_point(node)
        if fault == "full":
            resize(disk, shutil.disk_usage(disk).used)
        else:
            (disk / "mount").rename(disk / "away")
            (disk / "mount").mkdir()
        chat(node)
        assert str(disk) in node.run("backup", fails=True)
        assert str(disk) in until_condition(node, "backup", "warning")["summary"]
        chat(node)
        if fault == "full":
            resize(disk, 256 << 20)
        else:
            (disk / "mount").rmdir()
            (disk / "away").rename(disk / "mount")
        until_recovered(node, disk / "mount/backups", 4)


@pytest.mark.slow
def test_a_hanging_bucket_warns_and_delays_neither_chat_nor_shutdown(tmp_path, bucket):
    clock = FakeClock(tmp_path / "clock")
    node = Node(tmp_path, continuous(PREFIX))
    node.environment = clock.variables()
    with node:
        write_point(node)
        bucket.is_responding.clear()
        node.operate("start_backup")
        until(lambda: bucket.hanging_requests, "a request hangs")
        chat(node)
        # A request times out only after two minutes, which is longer than this waits.
        node.end(signal.SIGTERM)
        clock.set(400)
        node.start()
        until_condition(node, "backup", "warning")
        chat(node)
        bucket.is_responding.set()
        until_recovered(node, PREFIX, 4)


@needs_release
def test_the_points_of_the_last_release_restore_after_an_upgrade(tmp_path, folder):
    with ReleasedNode(tmp_path / "old", CONFIG + continuous(folder)) as old:
        until(lambda: repository(old)["restorable_at"])
        ann, ben = old.add_user("ann"), old.add_user("ben")
        say(Api(old), ann, ben.jid, "before the upgrade")
        url = upload(available(old, *ann), b"a picture")
        before = write_point(old)

        old.change_release(is_upgraded=True)
        old.until_ready()
        old.add_user("cat")
        write_point(old)
        assert accounts(old, folder) == 3

    new = Node(tmp_path / "new", CONFIG, address=old.address)
    init = ["init", "--replace", "--restore", folder, "--at", before, "--data-dir", new.directory / "data"]
    new.run(*init, "--certificate", new.certificate, "--key", new.key)
    new.configure()
    with new:
        assert available(new, *ben).body() == "before the upgrade"
        assert fetch(url) == b"a picture"
        assert "cat@" not in new.run("user", "list")
