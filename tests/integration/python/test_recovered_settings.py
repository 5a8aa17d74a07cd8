"""A recovery keeps the restrictions of the lost server, or says what it cannot keep (promise 30).

The last tests cover the restore commands with continuous backups.
"""

import hashlib
import json
import os
import pathlib
import shutil
import tempfile

import pytest

from harness.backups import UPLOADS, upload
from harness.client import Client
from harness.compat import tomllib
from harness.endpoint import DOMAIN, Account
from harness.node import SECRET, Node
from harness.released import ReleasedNode, needs_release
from harness.sources import available

pytestmark = pytest.mark.gate

# A published test key pair.
IDENTITY = "AGE-SECRET-KEY-1GQ9778VQXMMJVE8SK7J6VT8UJ4HDQAJUVSFCWCM02D8GEWQ72PVQ2Y5J33"
RECIPIENT = "age1t7rxyev2z3rw82stdlrrepyc39nvn86l5078zqkf5uasdy86jp6svpy7pa"
ANN = Account(f"ann@{DOMAIN}", "her old password")
ROOM = f"team@conference.{DOMAIN}"
NOBODY = 65534
RESTRICTED = f"""
    registration = {{ enabled = false, removal = false }}
    federation.allow = ["partner.test"]
    rooms.creators = "admins"
    archive.retention_days = 30
    backup = {{ recipients = ["{RECIPIENT}"], files = false }}
    health.heartbeat_url = "http://{{address}}:1/hush"
    filters.rules = [{{ name = "quiet", action = "refuse", text = "forbidden" }}]
"""


@pytest.fixture(scope="module")
def backup(tmp_path_factory):
    folder = tmp_path_factory.mktemp("lost")
    with Node(folder, RESTRICTED) as old:
        old.add_user(ANN)
        old.run("backup", folder / "backup")
    return folder / "backup"


def recover(folder, source, *words):
    """A node that `init --restore` has set up, and the output of that command."""
    node = Node(folder)
    own = ["--data-dir", folder / "data", "--certificate", node.certificate, "--key", node.key]
    printed = node.run("init", "--replace", "--restore", source, *own, *words)
    ports = {"C2S": 5222, "C2S_TLS": 5223, "WEB_TLS": 5281, "HTTP": 5280, "API": 5285}
    node.environment = {f"ALTHING__LISTEN__{key}": f"{node.address}:{port}" for key, port in ports.items()}
    return node, printed


def without_settings(backup, path):
    """Copies a backup as a release before 0.8.0 would have written it."""
    content = backup.read_bytes()[:-32]
    end = 23 + int.from_bytes(content[19:23], "big")
    header = json.loads(content[23:end])
    del header["settings"]
    encoded = json.dumps(header).encode()
    content = content[:19] + len(encoded).to_bytes(4, "big") + encoded + content[end:]
    path.write_bytes(content + hashlib.sha256(content).digest())
    return path


# Promise 30.
def test_init_keeps_the_restrictions_and_names_what_it_lacks(backup, tmp_path):
    assert b"hush" not in backup.read_bytes() and SECRET.encode() not in backup.read_bytes()
    node, printed = recover(tmp_path, backup)
    config = tomllib.loads(node.config_file.read_text())
    assert config["federation"] == {"enabled": False, "allow": ["partner.test"]}
    assert not any(config[section]["enabled"] for section in ("search", "invitations", "proxy65"))
    assert config["web"] == {"chat": False, "allowed_origins": []} and config["registration"]["removal"] is False
    assert config["rooms"]["creators"] == "admins" and config["archive"] == {"retention_days": 30}
    own = {"destination": str(tmp_path / "data/backups"), "continuous": True}
    assert config["backup"] == own | {"keep": 7, "files": False, "recipients": [RECIPIENT]}
    for part in ('rooms.creators = "admins"', "components.external", "health.heartbeat_url", "listen.c2s"):
        assert part in printed
    assert "_xmpp-server" not in printed and "althing invite" not in printed and "/chat/" not in printed

    with node:
        ann = Client(node, "tls").open().log_in(ANN)
        ann.chat(ANN.jid, "a forbidden word")
        assert ann.message().get("type") == "error"
        assert ann.ask("get", "<query xmlns='jabber:iq:search'/>", DOMAIN).get("type") == "error"


# Promise 30.
def test_init_closes_what_an_older_backup_does_not_describe(backup, tmp_path):
    node, printed = recover(tmp_path / "new", without_settings(backup, tmp_path / "older"))
    config = tomllib.loads(node.config_file.read_text())
    for section in ("federation", "search", "invitations", "upload", "proxy65"):
        assert config[section]["enabled"] is False and f"{section}.enabled = false" in printed
    assert config["web"] == {"chat": False, "allowed_origins": []} and "has no settings" in printed
    assert config["archive"]["retention_days"] == 0 and config["rooms"]["archive_messages"] == 10**9
    assert config["events"]["audit_retention_days"] == 36500


# Promise 30.
def test_a_domain_with_an_account_source_stays_closed_without_its_secrets(tmp_path):
    secret, backup = tmp_path / "source.secret", tmp_path / "backup"
    secret.write_text("the token of the source")
    old = Node(tmp_path / "old")
    old.add_user(ANN)
    origin = f"http://{old.address}:1"
    old.configure(f"""
        sources.http = [{{ domain = "{DOMAIN}", url = "{origin}/check?key=hush", secret_file = "{secret}" }}]
        components.external = [{{ domain = "conference.{DOMAIN}", secret = "{SECRET}" }}]
    """)
    with old:
        old.run("backup", backup)
    assert b"hush" not in backup.read_bytes() and secret.read_bytes() not in backup.read_bytes()
    secret.unlink()

    node, printed = recover(tmp_path / "new", backup, "--json")
    report = json.loads(printed)["settings"]
    assert [str(secret) in part or origin in part for part in report["required"]] == [True, True]
    assert report["chosen"] == {"rooms.service": False}
    assert not list(node.directory.glob("*.draft"))
    assert "url is invalid" in node.run("check-config", fails=True)
    node.config_file.write_text(
        node.config_file.read_text().replace(" (the rest of this URL is not in the backup)", "")
    )
    assert str(secret) in node.run("check-config", fails=True)

    secret.write_text("a new token")
    with node:
        assert ANN.jid in node.run("user", "list")
        with pytest.raises(ConnectionError):
            Client(node, "tls").open().log_in(ANN)


# Promise 30.
@pytest.mark.parametrize("target", ["stopped", "running"])
def test_a_restore_first_names_the_settings_that_differ(backup, tmp_path, target):
    node = Node(tmp_path, RESTRICTED)
    node.configure("search.enabled = true\nfederation.allow = []")
    try:
        if target == "running":
            node.start()
        lines = node.execute("restore", backup).stderr.splitlines()
    finally:
        node.end()
    assert lines[1].startswith("point in time") and lines[2].startswith("warning: no later point is known")
    assert lines[3].startswith("warning: these settings differ") and lines[-1].startswith("restored")
    assert lines[4:-1] == [
        '  federation.allow: was ["partner.test"], is now []',
        "  search.enabled: was false, is now true",
    ]


def test_a_restore_says_that_an_older_backup_cannot_be_compared(backup, tmp_path):
    assert "settings differ" not in Node(tmp_path / "same", RESTRICTED).execute("restore", backup).stderr
    older = without_settings(backup, tmp_path / "older")
    assert "has no settings" in Node(tmp_path / "new", RESTRICTED).execute("restore", older).stderr


@needs_release
@pytest.mark.slow
def test_backups_and_restores_work_in_both_directions_with_the_last_release(backup, tmp_path):
    with ReleasedNode(tmp_path / "released") as node:
        # Only the commands are upgraded.
        node.is_upgraded = True
        node.run("backup", tmp_path / "from-released")
        assert "warning" in node.execute("restore", tmp_path / "from-released").stderr or node.version() >= (0, 8)
        node.is_upgraded = False
        assert node.rows("restore", "--check", backup)[0]["domains"] == [DOMAIN]


@needs_release
def test_a_recovery_from_the_last_release_keeps_its_defaults_and_names_them(tmp_path):
    if ReleasedNode.version() != (0, 9):
        pytest.skip("the defaults of 0.9.0 are listed here")
    with ReleasedNode(tmp_path / "released", "commands.confirm = true") as old:
        old.run("backup", tmp_path / "backup")

    node, printed = recover(tmp_path / "new", tmp_path / "backup")
    config = tomllib.loads(node.config_file.read_text())
    assert config["invitations"]["by_users"] is True and config["commands"]["confirm"] is True
    assert config["limits"] == {"account_stanzas_per_second": 0, "account_bytes_per_second": 0}
    named = printed.partition("These keep the defaults")[2]
    assert "invitations.by_users = true" in named and "commands.confirm" not in named

    warnings = Node(tmp_path / "other").execute("restore", tmp_path / "backup").stderr
    assert "invitations.by_users: was true, is now false" in warnings
    assert "federation.dialback: was true, is now not set" in warnings


class Repository:
    """The encrypted continuous backups of a running node. After the point `before`, Ann and her room were deleted."""

    def __init__(self, node, path):
        self.node, self.path = node, path
        key = node.directory / "identity"
        key.write_text(IDENTITY)
        self.key = ["--identity", key]
        node.add_user(ANN)
        self.file_id = upload(available(node, *ANN), b"a picture").split("/")[-2]
        node.run("room", "create", ROOM, "--owner", node.add_user("ben").jid)
        node.run("backup")
        self.before = node.rows("restore", "--check", path, *self.key)[0]["made"]
        # The copy still has Ann in its newest point.
        self.earlier = shutil.copytree(path, path.with_name("earlier"), ignore=shutil.ignore_patterns("*.part"))
        node.run("room", "destroy", ROOM)
        node.run("user", "delete", ANN.jid)
        node.configure("search.enabled = true")
        node.run("reload")
        node.run("backup")


@pytest.fixture(scope="module")
def repository(tmp_path_factory):
    folder = tmp_path_factory.mktemp("continuous")
    config = f"backup = {{ destination = '{folder / 'backups'}', continuous = true, recipients = ['{RECIPIENT}'] }}"
    with Node(folder, UPLOADS + config) as node:
        yield Repository(node, folder / "backups")


def test_init_takes_the_data_and_the_settings_of_the_chosen_point(repository, tmp_path):
    for name, words in {"newest": [], "earlier": ["--at", repository.before]}.items():
        node, _ = recover(tmp_path / name, repository.path, *repository.key, *words)
        config = tomllib.loads(node.config_file.read_text())
        assert config["search"]["enabled"] == (name == "newest") and config["backup"]["recipients"] == [RECIPIENT]
        assert (ANN.jid in node.run("user", "list")) == (name == "earlier")
        assert bool(list(node.directory.rglob(repository.file_id))) == (name == "earlier")


@pytest.mark.slow
def test_a_user_and_a_room_come_back_from_a_point_before_their_deletion(repository, tmp_path):
    node, source = repository.node, [shutil.copytree(repository.path, tmp_path / "copy"), *repository.key]
    assert "--at" in node.run("restore", "--room", ROOM, *source, fails=True)
    node.run("restore", "--room", ROOM, "--at", repository.before, *source)
    node.run("room", "show", ROOM)
    (chain,) = source[0].glob("chain-*")
    node.run("restore", "--user", ANN.jid, "--at", repository.before, chain, *repository.key)
    available(node, *ANN)


@pytest.mark.slow
def test_a_time_needs_a_repository_with_a_point_before_it(repository, backup):
    check = lambda *words: repository.node.run("restore", "--check", *repository.key, *words, fails=True)
    assert "no point at or before" in check("--at", "2020-01-31 14:05", repository.path)
    assert "no point at or before" in check("--at", "2h", repository.path)
    assert "such as" in check("--at", "yesterday", repository.path)
    assert "continuous backups" in check("--at", "5m", backup) and "continuous backups" in check("--at", "5m", "-")
    assert "--identity" in repository.node.run("restore", "--check", repository.path, fails=True)


@pytest.mark.slow
def test_a_missing_file_fails_the_check_but_not_the_restore(repository, tmp_path):
    copy = shutil.copytree(repository.earlier, tmp_path / "copy")
    (file,) = copy.glob("files-*/*/*")
    file.unlink()
    node, source = Node(tmp_path / "new"), [copy, *repository.key]
    checked = node.execute("restore", "--check", "--json", *source, code=1)
    assert str(file) in checked.stderr and len(json.loads(checked.stdout)["missing_files"]) == 1
    assert node.execute("restore", *source).stderr.count(str(file)) == 1
    assert ANN.jid in node.run("user", "list")
    assert str(file) not in Node(tmp_path / "without").execute("restore", "--no-files", *source).stderr


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
@pytest.mark.slow
def test_root_restores_its_private_repository_for_the_owner_of_the_directory(repository, tmp_path):
    # Other users cannot enter pytest's directories.
    with tempfile.TemporaryDirectory() as name:
        home = pathlib.Path(name)
        os.chown(home, NOBODY, NOBODY)
        node = Node(tmp_path, f"node.data_dir = '{home}'")
        node.run("restore", repository.earlier, *repository.key)
        assert [path.stat().st_uid for path in home.rglob(repository.file_id)] == [NOBODY]
