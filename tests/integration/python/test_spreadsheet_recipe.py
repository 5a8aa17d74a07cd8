"""The script in docs/operators/accounts.md creates accounts from a CSV file, as spreadsheets save it."""

import os
import pathlib
import subprocess
import sys

import pytest

from harness import manual
from harness.client import Client
from harness.endpoint import Account
from harness.node import Node, binary
from harness.wait import TIMEOUT_S

PASSWORD = '007 Köln, "a;b"'
QUOTED = '"007 Köln, ""a;b"""'
SHEETS = {
    "plain": "address,password\n{jid},{password}",
    "Excel in Europe": "\ufeffName;Password;Address\r\nBerg, Ann;{password};{jid}\r\n;;\r\n",
    "tabs and stray spaces": "address \tpassword\r\r {jid}\u00a0\t{password}\r",
}


def add_users(node: Node, directory: pathlib.Path, sheet: bytes) -> subprocess.CompletedProcess[str]:
    page = next(page for page in manual.pages() if page.name == "docs/operators/accounts.md")
    script = next(block.text for block in page.blocks if block.language == "python")
    (directory / "users.csv").write_bytes(sheet)
    (directory / "althing").symlink_to(os.path.abspath(binary()))

    environment = {**os.environ, "PATH": str(directory), "ALTHING_CONFIG": str(node.config_file)}
    command = [sys.executable, "-c", script, "users.csv"]
    return subprocess.run(command, cwd=directory, env=environment, capture_output=True, text=True, timeout=TIMEOUT_S)


@pytest.mark.parametrize("style", SHEETS)
def test_a_user_from_the_sheet_logs_in(node: Node, tmp_path: pathlib.Path, style: str) -> None:
    ann = Account(Account.unique("ann").jid, PASSWORD)
    done = add_users(node, tmp_path, SHEETS[style].format(jid=ann.jid, password=QUOTED).encode())
    assert done.returncode == 0, done.stderr
    Client(node).open().log_in(ann).close()


def test_bad_rows_are_reported_and_the_others_are_added(node: Node, tmp_path: pathlib.Path) -> None:
    old, new = node.add_user(), Account.unique("new")
    rows = ["address,password", f"{old.jid},another", "", Account.unique("short").jid, "--help,secret", ",".join(new)]
    done = add_users(node, tmp_path, "\n".join(rows).encode())
    assert done.returncode == 1 and "these rows were not added: [2, 4, 5]" in done.stderr
    for account in (old, new):
        Client(node).open().log_in(account).close()


@pytest.mark.parametrize(
    ("title", "encoding", "fix"),
    [("", "cp1252", "CSV UTF-8"), ("", "utf-16", "CSV UTF-8"), ("Our staff\n", "utf-8", "the first row must name")],
)
def test_an_unusable_file_adds_nobody(node: Node, tmp_path: pathlib.Path, title: str, encoding: str, fix: str) -> None:
    sheet = f"{title}address,password\n{Account.unique('ann').jid},plain\n{Account.unique('ben').jid},{QUOTED}\n"
    done = add_users(node, tmp_path, sheet.encode(encoding))
    assert (done.returncode, done.stdout) == (1, "") and fix in done.stderr
