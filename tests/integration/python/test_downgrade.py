"""The last release refuses a store that this release has served, and the backups made of it."""

import pytest

from harness import postgres
from harness.node import Node
from harness.released import RELEASED, SWITCHED, ReleasedNode
from harness.wait import until

pytestmark = pytest.mark.skipif(not RELEASED, reason="needs ALTHING_RELEASED, the binary of an earlier release")


@pytest.mark.parametrize(("store", "refusal"), [("embedded", "has format 4"), ("postgres", "have format 2")])
def test_an_upgraded_store_is_refused_and_stays_whole(tmp_path, store, refusal):
    if store == "postgres" and not postgres.is_installed():
        pytest.skip("needs PostgreSQL")
    with postgres.store_config(store) as config, ReleasedNode(tmp_path, config) as node:
        account = node.add_user()
        node.change_release(is_upgraded=True)
        until(lambda: SWITCHED in node.log, "the format switch")
        node.change_release(is_upgraded=False)
        until(lambda: refusal in node.log, "the earlier release refuses the store")
        assert not node.is_ready()
        node.change_release(is_upgraded=True)
        node.until_ready()
        assert account.jid in node.run("user", "list")


def test_backups_restore_only_into_releases_that_can_read_them(tmp_path):
    with ReleasedNode(tmp_path / "old") as old, Node(tmp_path / "new") as new:
        account = old.add_user()
        old.run("backup", tmp_path / "old.backup")
        new.run("restore", tmp_path / "old.backup")
        assert account.jid in new.run("user", "list")
        new.run("backup", tmp_path / "new.backup")
    with ReleasedNode(tmp_path / "empty") as empty:
        assert "format 4" in empty.run("restore", tmp_path / "new.backup", fails=True)
