"""An upload directory that outlives its store loses no file (promise 34)."""

import shutil
import signal

import pytest

from harness.backups import UPLOADS, fetch, upload
from harness.health import until_condition
from harness.node import Node
from harness.sources import available


# Promise 34.
@pytest.mark.gate
def test_files_that_the_store_has_never_known_are_listed_and_reported(tmp_path):
    directory = tmp_path / "uploads"
    listed = lambda: {line for line in (directory / "unknown-files.txt").read_text().splitlines() if line[0] != "#"}
    name = lambda url: url.split("/")[-2]

    with Node(tmp_path / "node", UPLOADS + f"upload.directory = '{directory}'") as node:
        client = available(node, *node.add_user())
        before = upload(client, b"before the backup")
        node.run("backup", "--no-files", tmp_path / "backup")
        after = upload(client, b"after the backup")

        node.end(signal.SIGTERM)
        shutil.rmtree(node.directory / "data")
        node.start()
        assert "althing restore" in until_condition(node, "uploads", "warning")["fix"]
        assert listed() == {name(before), name(after)}

        node.run("restore", tmp_path / "backup")
        node.end(signal.SIGTERM)
        node.start()
        assert "1 uploaded file " in until_condition(node, "uploads", "notice")["summary"]
        assert listed() == {name(after)}
        assert fetch(before) == b"before the backup"
        assert (directory / name(after)).exists()
