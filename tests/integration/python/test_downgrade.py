"""An earlier release reads the store and the backups of this one only if both have the same storage format."""

import re

import pytest

from harness import postgres
from harness.node import Node
from harness.released import needs_release, with_each_release
from harness.wait import until

pytestmark = [needs_release, with_each_release]


@pytest.mark.parametrize("store", ["embedded", "postgres"])
def test_a_rollback_works_or_is_refused_and_the_store_stays_whole(tmp_path, kind, store):
    if store == "postgres" and not postgres.is_installed():
        pytest.skip("needs PostgreSQL")
    with postgres.store_config(store) as config, kind(tmp_path, config) as node:
        accounts = [node.add_user()]
        node.change_release(is_upgraded=True)
        node.until_ready()
        node.until_switched()
        accounts.append(node.add_user())
        node.change_release(is_upgraded=False)
        if kind.has_older_protocol():
            *_, number = re.findall(r"open this store format=(\d+)", node.log)
            refusal = f"{'has' if store == 'embedded' else 'have'} format {number}"
            until(lambda: refusal in node.log, "the earlier release refuses the store")
            assert not node.is_ready()
        else:
            node.until_ready()
            assert all(account.jid in node.run("user", "list") for account in accounts)
            accounts.append(node.add_user())
        node.change_release(is_upgraded=True)
        node.until_ready()
        assert all(account.jid in node.run("user", "list") for account in accounts)


def test_backups_restore_only_into_releases_that_can_read_them(tmp_path, kind):
    with kind(tmp_path / "old") as old, Node(tmp_path / "new") as new:
        account = old.add_user()
        old.run("backup", tmp_path / "old.backup")
        new.run("restore", tmp_path / "old.backup")
        assert account.jid in new.run("user", "list")
        new.run("backup", tmp_path / "new.backup")
    with kind(tmp_path / "empty") as empty:
        if kind.has_older_protocol():
            assert "has rows of format" in empty.run("restore", tmp_path / "new.backup", fails=True)
        else:
            empty.run("restore", tmp_path / "new.backup")
            assert account.jid in empty.run("user", "list")
