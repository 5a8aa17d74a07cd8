"""Backups and uploads below one prefix, on real S3 servers: `make test-backup`."""

import os
import pathlib
import re
import subprocess
import time

import pytest

from harness import s3
from harness.backups import UPLOADS, continuous, fetch, repository, upload, write_point
from harness.node import Node
from harness.sources import available
from harness.wait import TIMEOUT_S, until


@pytest.mark.parametrize("server", ["seaweedfs", "minio"])
def test_a_key_for_one_prefix_is_enough(tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch, server: str) -> None:
    prefix, film = "s3://backups/chat", os.urandom(9 << 20)
    with getattr(s3, server)(tmp_path) as variables:
        for name, value in variables.items():
            monkeypatch.setenv(name, value)
        with Node(tmp_path / "old", UPLOADS) as old:
            assert "AccessDenied" in old.run("backup", "s3://backups/other", fails=True)
            assert "there is no backup" in old.run("restore", prefix, fails=True)
            old.run("backup", prefix)
            url = upload(available(old, *old.add_user()), film)
            assert "deleted s3://" in old.execute("backup", "--keep", 1, prefix).stderr
        with Node(tmp_path / "new", UPLOADS, address=old.address) as new:
            (backup,) = re.findall(r"s3://\S+\.backup", new.run("restore", prefix, fails=True))
            new.run("restore", backup)
        new.configure(s3.upload_config(variables["AWS_ENDPOINT_URL"] + "/backups/chat/files", tmp_path))
        with new:
            assert fetch(url) == film
            url = upload(available(new, *new.add_user()), b"photo")
            assert fetch(url) == b"photo"
            new.run("file", "delete", url)


@pytest.mark.parametrize("server", ["seaweedfs", "minio"])
def test_continuous_backups_need_only_that_key(
    tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch, server: str
) -> None:
    prefix, film = "s3://backups/chat", os.urandom(9 << 20)
    with getattr(s3, server)(tmp_path) as variables:
        for name, value in variables.items():
            monkeypatch.setenv(name, value)
        with Node(tmp_path / "old", UPLOADS + continuous(prefix)) as old:
            ann = old.add_user()
            url = upload(available(old, *ann), film)
            before = write_point(old)
            old.run("user", "delete", ann.jid)
            write_point(old)
            assert repository(old)["problem"] is None
        with Node(tmp_path / "new", UPLOADS, address=old.address) as new:
            assert new.rows("restore", "--check", prefix)[0]["accounts"] == 0
            new.run("restore", "--at", before, prefix)
            new.until_ready()
            assert fetch(url) == film


def test_deleted_backups_are_rescued_from_their_versions(
    tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Follows "Rescue deleted versions" in docs/operators/backup.md."""
    prefix, rescued = "s3://backups/chat", tmp_path / "rescued"
    with s3.minio(tmp_path) as variables:
        for name, value in variables.items():
            monkeypatch.setenv(name, value)
        monkeypatch.delenv("AWS_CA_BUNDLE", raising=False)
        rclone = ["rclone", "--s3-env-auth", "--s3-provider", "Other", "--s3-endpoint", variables["AWS_ENDPOINT_URL"]]
        rclone += ["--s3-region", "us-east-1"]
        with Node(tmp_path / "old", UPLOADS + continuous(prefix)) as old:
            url = upload(available(old, *old.add_user()), b"photo")
            write_point(old)

        # The server's own key is enough to hide every object.
        before = int(time.time()) + 1
        until(lambda: time.time() > before + 1, "the deletion has a later time")
        subprocess.run([*rclone, "delete", ":s3:backups/chat/"], check=True, timeout=TIMEOUT_S)
        new = Node(tmp_path / "new", UPLOADS, address=old.address)
        assert "delete markers" in new.run("restore", prefix, fails=True)

        monkeypatch.delenv("AWS_SESSION_TOKEN")
        for name, value in s3.variables(variables["AWS_ENDPOINT_URL"]).items():
            monkeypatch.setenv(name, value)
        at = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(before))
        copy = ["copy", "--s3-version-at", at, ":s3:backups/chat", str(rescued)]
        subprocess.run([*rclone, *copy], check=True, timeout=TIMEOUT_S)

    new.run("restore", rescued)
    with new:
        assert fetch(url) == b"photo"
