"""The moves and rollbacks of docs/operators/restore.md, with the page's own commands."""

import contextlib
import datetime
import itertools
import os
import shutil
import time
import urllib.parse
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness.api import API, Api
from harness.backups import UPLOADS, fetch, upload
from harness.compat import parse_time
from harness.endpoint import DOMAIN, Account
from harness.node import Cluster, Node
from harness.restore_page import BACKUP, EXAMPLE_TIME, blocks, copy_keys, type_in
from harness.s3 import StrictBucket
from harness.sources import attempt, available
from harness.wait import until
from harness.xmpp import SM, chat

CONFIG = API + UPLOADS + BACKUP
ANN, BEN = Account(f"ann@{DOMAIN}", "a long password"), Account(f"ben@{DOMAIN}", "another password")
PHOTO = os.urandom(10_000)
BERLIN = datetime.timezone(datetime.timedelta(hours=1))


@pytest.fixture
def bucket():
    with StrictBucket() as bucket:
        bucket.page_size = 1000
        yield bucket


def populate(node):
    """Adds the users and a file, and returns the file's URL."""
    node.add_user(ANN)
    node.add_user(BEN)
    node.run("backup")
    # No point has this file yet.
    return upload(available(node, *ANN), PHOTO)


def download(node, url):
    return fetch(urllib.parse.urlsplit(url)._replace(netloc=f"{node.address}:{node.web_tls}").geturl())


def archive(node):
    return [message["body"] for message in Api(node).items(f"/v1/users/{BEN.jid}/messages") if message.get("body")]


@contextlib.contextmanager
def chatting(node):
    """Ann writes to Ben until the server disconnects her. Yields the texts that it has acknowledged (XEP-0198)."""
    acknowledged = []
    client = available(node, *ANN)
    client.send(f"<enable xmlns='{SM}'/>")
    client.next("enabled", skip=("r", "presence"))

    def write():
        # The end of the stream raises one of these.
        with contextlib.suppress(AssertionError, OSError, EOFError):
            for number in itertools.count(1):
                client.send(chat(BEN.jid, str(number)))
                handled = 0
                while handled < number:
                    client.send(f"<r xmlns='{SM}'/>")
                    handled = int(client.next("a", skip=("r", "presence")).get("h"))
                acknowledged.append(str(number))
                # Ben's inbox must not fill up.
                time.sleep(0.02)

    with ThreadPoolExecutor(1) as pool:
        writer = pool.submit(write)
        try:
            until(lambda: len(acknowledged) >= 3, "the first messages")
            yield acknowledged
        except BaseException:
            node.end()
            raise
        writer.result()


def until_serving(node):
    """A node that awaits a restore is ready too, but closes all connections until it has noticed the restore's end."""

    def can_log_in():
        with contextlib.suppress(OSError):
            return attempt(node, *ANN) == "success"

    node.until_ready()
    until(can_log_in, "a login")


def assert_nothing_is_lost(node, texts, url):
    until_serving(node)
    assert archive(node)[: len(texts)] == texts
    ben = available(node, *BEN)
    assert [ben.body() for _ in texts] == texts
    assert download(node, url) == PHOTO

    # The new server continues the backups, and a later restore can use them.
    node.run("backup")
    type_in(node, "althing restore --check --identity backup.key s3://backups/chat")


@contextlib.contextmanager
def machines(directory, bucket, *names):
    """Nodes that have the same configuration, and are not running yet."""
    nodes = [Node(directory / name, CONFIG) for name in names]
    with contextlib.ExitStack() as stack:
        for node in nodes:
            copy_keys(node, bucket)
            stack.push(node)
        yield nodes


@pytest.mark.skipif(not shutil.which("rsync"), reason="needs rsync")
def test_a_copied_server_has_every_message(tmp_path, bucket):
    copy, _ = blocks("Move a single server")
    # The test's configurations differ in their paths and addresses.
    copy = copy.replace("rsync -a /etc/althing/ root@new.example.org:/etc/althing/\n", "")

    with machines(tmp_path, bucket, "old", "new") as (old, new):
        old.start()
        url = populate(old)
        with chatting(old) as texts:
            type_in(old, copy.replace("root@new.example.org:/var/lib/althing", f"{new.directory}/data"))

        new.start()
        assert_nothing_is_lost(new, texts, url)


# Promise 28.
def test_a_server_that_moves_through_its_backups_has_every_message(tmp_path, bucket):
    _, back_up = blocks("Move a single server")
    (recover,) = blocks("With your old configuration")

    with machines(tmp_path, bucket, "old", "new") as (old, new):
        old.start()
        url = populate(old)
        with chatting(old) as texts:
            type_in(old, back_up)

        type_in(new, recover)
        assert_nothing_is_lost(new, texts, url)


def new_cluster(directory, bucket):
    cluster = Cluster(directory, CONFIG)
    for node in cluster.nodes:
        copy_keys(node, bucket)
    return cluster


def back_up_and_stop(cluster):
    drain, back_up, stop, _ = blocks("Move a cluster")
    with ThreadPoolExecutor(len(cluster.nodes)) as terminals:
        list(terminals.map(lambda node: type_in(node, drain), cluster.nodes))
    type_in(cluster.nodes[1], back_up)
    for node in cluster.nodes:
        type_in(node, stop)


def await_restore(cluster):
    section, start, _ = blocks("Recover a lost cluster")
    for node in cluster.nodes:
        node.configure(section)
        type_in(node, start)
    for node in cluster.nodes:
        node.until_ready()


# Promise 28.
@pytest.mark.gate
def test_a_moved_cluster_has_every_message(tmp_path, bucket):
    *_, restore = blocks("Move a cluster")
    with contextlib.ExitStack() as stack:
        old = stack.enter_context(new_cluster(tmp_path / "old", bucket))
        url = populate(old.nodes[0])
        new = stack.push(new_cluster(tmp_path / "new", bucket))
        await_restore(new)

        with chatting(old.nodes[2]) as texts:
            back_up_and_stop(old)

        type_in(new.nodes[0], restore)
        assert_nothing_is_lost(new.nodes[2], texts, url)


def say(node, text):
    Api(node).post("/v1/messages", {"from": ANN.jid, "to": BEN.jid, "body": text})


def time_in_berlin():
    return datetime.datetime.now(BERLIN).isoformat(timespec="milliseconds")


def back_up(node, text):
    """Stores a message and writes a point. Returns a time after that point."""
    say(node, text)
    node.run("backup")
    return time_in_berlin()


def test_a_server_is_rolled_back_twice_and_the_last_rollback_is_undone(tmp_path, bucket):
    _, check = blocks("Find the time of a mistake")
    (recipe,) = blocks("Roll back a single server")

    def roll_back(time):
        output = type_in(node, recipe.replace(EXAMPLE_TIME, time))
        node.until_ready()
        return output

    with machines(tmp_path, bucket, "server") as (node,):
        node.start()
        populate(node)
        first = back_up(node, "first")
        say(node, "lost")
        node.run("user", "delete", BEN.jid)
        node.run("backup")
        assert BEN.jid in type_in(node, check.replace(EXAMPLE_TIME, first))

        assert BEN.jid in roll_back(first)
        assert archive(node) == ["first"] and attempt(node, *BEN) == "success"

        second = back_up(node, "second")
        # Only the point that the stopping server writes has this message.
        say(node, "third")
        type_in(node, "systemctl stop althing\n")
        stopped = time_in_berlin()
        roll_back(second)
        assert archive(node) == ["first", "second"]

        node.run("backup")
        roll_back(stopped)
        assert archive(node) == ["first", "second", "third"]
        assert len(list(node.directory.glob("data/before-rollback-*"))) == 3


@pytest.mark.slow
def test_a_cluster_is_rolled_back_twice(tmp_path, bucket):
    (set_aside,) = blocks("Roll back a cluster")
    *_, restore = blocks("Recover a lost cluster")

    with new_cluster(tmp_path, bucket) as cluster:
        first = cluster.nodes[0]
        populate(first)
        for texts in (["first"], ["first", "second"]):
            before_mistake = back_up(first, texts[-1])
            say(first, "mistake")

            back_up_and_stop(cluster)
            for node in cluster.nodes:
                type_in(node, set_aside)
            await_restore(cluster)
            type_in(first, f"{restore.strip()} --at {before_mistake}")
            until_serving(first)
            assert archive(first) == texts
        assert len(list(first.directory.glob("data.before-*/identity"))) == 2


def test_the_time_of_a_mistake_is_found_and_only_that_user_comes_back(tmp_path, bucket):
    search, _ = blocks("Find the time of a mistake")
    (undelete,) = blocks("One user or room")

    with machines(tmp_path, bucket, "server") as (node,):
        node.start()
        node.run("events", "enable", "audit")
        populate(node)
        before = back_up(node, "kept")
        node.run("user", "delete", BEN.jid)

        journal, audit = search.replace("example.org", DOMAIN).splitlines()
        node.until_logged(journal.split()[-1], "delet")
        deletion = until(lambda: [line for line in type_in(node, audit).splitlines() if "delete" in line])[0]
        assert BEN.jid in deletion
        assert datetime.datetime.fromisoformat(before) <= parse_time(deletion.split()[0])

        type_in(node, undelete.splitlines()[0].replace("example.org", DOMAIN).replace(EXAMPLE_TIME, before))
        assert archive(node) == ["kept"]
