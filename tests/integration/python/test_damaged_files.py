"""A damaged file is never served or backed up, and a cluster repairs it."""

import http.client
import os
import shutil
import signal
import urllib.error
import urllib.request

import pytest

from harness.backups import UPLOADS, fetch, upload
from harness.client import session
from harness.node import Cluster, Node
from harness.wait import until
from harness.xmpp import bind2

pytestmark = pytest.mark.gate

CONTENT = os.urandom(300_000)
# Beyond the first piece, so the response has begun when the damage is found.
DAMAGED_BYTE = 200_000


def stored(node, url):
    return node.directory / "data/uploads" / url.split("/")[-2]


def flip_bit(path, position=DAMAGED_BYTE):
    content = bytearray(path.read_bytes())
    content[position] ^= 1
    path.write_bytes(content)


def is_intact(path):
    return path.exists() and path.read_bytes() == CONTENT


def health(node):
    return node.execute("health", code=None).stdout


def upload_to(node):
    return upload(session(node, node.add_user(), bind2()), CONTENT)


# Promise 36.
def test_a_single_server_sets_a_damaged_file_aside_and_names_it(tmp_path):
    with Node(tmp_path / "node", UPLOADS) as node:
        url = upload_to(node)
        path = stored(node, url)
        flip_bit(path)
        assert fetch(urllib.request.Request(url, headers={"Range": "bytes=5-99999"})) == CONTENT[5:100_000]

        with pytest.raises((http.client.IncompleteRead, OSError)):
            fetch(url)
        with pytest.raises(urllib.error.HTTPError, match="404"):
            fetch(url)
        until(lambda: f"file {path.name} damaged" in health(node), "health names the file")
        assert path.with_suffix(".damaged").stat().st_size == len(CONTENT)

        path.write_bytes(CONTENT)
        assert fetch(url) == CONTENT
        node.run("file", "delete", url)
        assert not list(tmp_path.rglob(f"*{path.name}*"))


def test_a_backup_takes_no_damaged_file_and_a_damaged_backup_is_refused(tmp_path):
    with Node(tmp_path / "node", UPLOADS) as node:
        url = upload_to(node)
        node.run("backup", tmp_path / "good")
        node.run("restore", "--check", tmp_path / "good")
        flip_bit(tmp_path / "good")
        node.run("restore", "--check", tmp_path / "good", fails=True)

        flip_bit(stored(node, url))
        result = node.execute("backup", tmp_path / "later", code=None)
        assert "lost" in result.stdout + result.stderr
        assert (tmp_path / "later").stat().st_size < len(CONTENT)
        until(lambda: stored(node, url).name in health(node), "health names the file")


def test_damaged_checksums_cost_no_file(tmp_path):
    with Node(tmp_path, UPLOADS) as node:
        url = upload_to(node)
        (checksums,) = (node.directory / "data/uploads/checksums.d").iterdir()
        flip_bit(checksums, 0)
        assert fetch(url) == CONTENT


# Promise 36.
def test_a_cluster_repairs_a_copy_whether_or_not_it_has_checksums(tmp_path):
    with Cluster(tmp_path, UPLOADS) as cluster:
        node = cluster.nodes[1]
        url = upload_to(node)
        until(lambda: all(is_intact(stored(it, url)) for it in cluster.nodes), "all replicas have the file")
        path = stored(node, url)

        flip_bit(path)
        assert fetch(url.replace(url.split("/")[2], f"{node.address}:5281")) == CONTENT
        until(lambda: is_intact(path) and not path.with_suffix(".damaged").exists(), "the repair")

        # As after an upgrade. Nobody downloads the file, and the other copies outvote this one.
        node.end(signal.SIGTERM)
        shutil.rmtree(path.parent / "checksums.d")
        flip_bit(path)
        node.start()
        until(lambda: is_intact(path), "the repair of a file without checksums")
        assert "damaged" not in health(node)
