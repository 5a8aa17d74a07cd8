"""What a restore shows and asks first, `restore --rollback`, and clients that have seen lost messages."""

import datetime
import json
import signal

import pytest

from harness import s3
from harness.api import API, Api
from harness.backups import UPLOADS, continuous, fetch, upload, write_point
from harness.client import session
from harness.endpoint import DOMAIN
from harness.node import Node
from harness.postgres import both_stores, store_config
from harness.sources import available
from harness.terminal import on_terminal
from harness.wait import until
from harness.xmpp import bind2

CONFIG = UPLOADS + API + "rooms.service = true\n"
ROOM = f"team@conference.{DOMAIN}"
PREFIX = "s3://backups/chat"
# A published test key pair.
IDENTITY = "AGE-SECRET-KEY-1GQ9778VQXMMJVE8SK7J6VT8UJ4HDQAJUVSFCWCM02D8GEWQ72PVQ2Y5J33"
ENCRYPTED = "backup.recipients = ['age1t7rxyev2z3rw82stdlrrepyc39nvn86l5078zqkf5uasdy86jp6svpy7pa']\n"
PERMANENT = 5
BERLIN_WINTER = datetime.timezone(datetime.timedelta(hours=1))


@pytest.fixture
def folder(tmp_path):
    """The destination that `althing init` chooses, inside the data directory."""
    return tmp_path / "node/data/backups"


@pytest.fixture
def node(tmp_path, folder):
    with Node(tmp_path / "node", CONFIG + continuous(folder)) as started:
        yield started


def users(node):
    return set(node.run("user", "list").split())


def in_berlin(time):
    moment = datetime.datetime.fromisoformat(time.replace("Z", "+00:00"))
    return moment.astimezone(BERLIN_WINTER).isoformat(timespec="milliseconds")


def roll_back(node, time):
    node.end(signal.SIGTERM)
    (result,) = node.rows("restore", "--rollback", "--at", time)
    node.start()
    return result


@pytest.mark.parametrize("has_new_chain", [False, pytest.param(True, marks=pytest.mark.slow)])
def test_a_restore_names_the_closed_accounts_that_it_brings_back(node, folder, has_new_chain):
    stays, leaver, deleted, erased, replaced, idle = (node.add_user().jid for _ in range(6))
    node.run("user", "disable", idle)
    before = write_point(node)

    node.run("user", "passwd", stays, "--password-stdin", stdin="another password")
    node.run("user", "disable", leaver)
    node.run("user", "delete", deleted)
    node.run("user", "erase", erased)
    node.run("user", "delete", replaced)
    node.run("user", "add", replaced, "--password-stdin", stdin="someone else's")
    if has_new_chain:
        node.configure("backup.files = false")
        node.run("reload")
    count_chains = lambda: len({point.parent for point in folder.glob("chain-*/*.point")})
    until(lambda: write_point(node) and count_chains() == 1 + has_new_chain, "the newest point")

    done = node.execute("restore", "--check", "--at", before, "--json")
    result = json.loads(done.stdout)
    assert result["kept_refusals"] == {"passwords": [stays], "holds": [leaver], "erasures": [erased]}
    assert result["reopened_accounts"] == {"disabled": [], "deleted": sorted([deleted, replaced]), "erased": []}
    assert all(jid in done.stderr for jid in (stays, leaver, deleted, erased, replaced)) and idle not in done.stderr

    (result,) = node.rows("restore", "--check", "--at", before, "--old-access", "--undo-erasure")
    expected = {"disabled": [leaver], "deleted": sorted([deleted, replaced]), "erased": [erased]}
    assert result["reopened_accounts"] == expected
    assert "brings back" not in node.execute("restore", "--check").stderr


def test_a_damaged_newest_point_does_not_block_an_older_restore(tmp_path, node, folder):
    ann = node.add_user()
    before = write_point(node)
    node.run("user", "delete", ann.jid)
    write_point(node)
    node.end()
    newest = max(folder.glob("chain-*/*.point"))
    newest.write_bytes(bytes(newest.stat().st_size))

    new = Node(tmp_path / "new", CONFIG)
    assert "warning: the newest point cannot be read" in new.execute("restore", "--at", before, folder).stderr
    assert users(new) == {ann.jid}


def test_times_are_local_and_a_wall_clock_time_needs_its_zone(node, folder, monkeypatch):
    monkeypatch.setenv("TZ", "CET-1")
    point = write_point(node)
    for listing in (node.run("backup", "list"), node.run("backup", "list", folder)):
        assert point in listing and in_berlin(point) in listing

    shown = node.execute("restore", "--check", "--at", in_berlin(point)).stderr
    assert f"point in time: {in_berlin(point)} (local time), " in shown and " s ago" in shown

    wall_clock = in_berlin(point).removesuffix("+01:00")
    assert f"{wall_clock}+01:00" in node.execute("restore", "--check", "--at", wall_clock, code=2).stderr
    assert "has no zone" in node.execute("restore", "--check", "--at", point.removesuffix("Z")).stderr
    node.run("restore", "--check", "--at", "2999-01-01 00:00")


def test_a_restore_asks_only_on_a_terminal(tmp_path, node, folder):
    ann = node.add_user()
    point = write_point(node)
    new = Node(tmp_path / "new", CONFIG)
    code, screen = on_terminal(new.command("restore", folder), b"\n")
    assert code == 1 and "point in time" in screen and "cancelled: nothing was changed" in screen
    assert not users(new)
    assert on_terminal(new.command("restore", folder), b"y\n")[0] == 0 and users(new) == {ann.jid}

    # Scripts with a terminal keep working unless the configuration asks for the question.
    assert (
        on_terminal(Node(tmp_path / "scripted", CONFIG + "commands.confirm = false").command("restore", folder))[0] == 0
    )

    node.end()
    rollback = node.command("restore", "--rollback", "--at", point)
    assert on_terminal(rollback, b"n\n")[0] == 1 and not list(folder.parent.glob("before-rollback-*"))
    assert on_terminal([*rollback, "--yes"])[0] == 0


def test_two_rollbacks_in_a_row_keep_both_old_stores(tmp_path, node):
    ann = node.add_user()
    picture = upload(available(node, *ann), b"a picture")
    kept = []
    expected = {ann.jid}
    for _ in range(2):
        expected.add(node.add_user().jid)
        point = write_point(node)
        mistake = node.add_user()
        assert "stop it" in node.run("restore", "--rollback", "--at", point, fails=True)

        kept.append((roll_back(node, point)["old_data"], expected | {mistake.jid}))
        assert users(node) == expected and fetch(picture) == b"a picture"

    for old_data, accounts in kept:
        assert users(Node(tmp_path / "old", f"node.data_dir = '{old_data}'")) == accounts


def test_a_failed_rollback_leaves_the_data_in_use(node, folder):
    point = write_point(node)
    ann = node.add_user()
    node.end(signal.SIGTERM)
    assert "no point at or before" in node.run("restore", "--rollback", "--at", "1d", fails=True)

    # This one is refused only after the verification.
    node.configure("xmpp.domains = ['other.test']")
    assert "xmpp.domains" in node.run("restore", "--rollback", "--at", point, fails=True)
    assert "xmpp.domains" in node.execute("restore", "--check").stderr
    node.configure()
    assert users(node) == {ann.jid} and not list(folder.parent.glob("*rollback*"))


def test_commands_use_the_configured_credentials(tmp_path, monkeypatch):
    with s3.StrictBucket() as bucket:
        variables = s3.variables(bucket.url)
        file = tmp_path / "backup.env"
        file.write_text("".join(f"{name}={value}\n" for name, value in variables.items()))
        for name in variables:
            monkeypatch.delenv(name, raising=False)
        with Node(tmp_path / "node", continuous(PREFIX) + f"backup.credentials_file = '{file}'") as node:
            point = write_point(node)
            assert point in node.run("backup", "list", PREFIX)
            node.run("restore", "--check", PREFIX)
            node.run("restore", "--check", node.rows("backup", f"{PREFIX}/single")[0]["location"])

        # A key in the environment takes precedence.
        file.unlink()
        for name, value in variables.items():
            monkeypatch.setenv(name, value)
        node.run("restore", "--check", PREFIX)


def test_only_errors_that_a_retry_cannot_fix_get_the_requested_exit_code(tmp_path, folder, monkeypatch):
    key = tmp_path / "key"
    key.write_text(IDENTITY)
    with s3.StrictBucket() as bucket, Node(tmp_path / "node", continuous(folder) + ENCRYPTED) as node:
        for name, value in s3.variables(bucket.url).items():
            monkeypatch.setenv(name, value)
        node.add_user()
        write_point(node)
        failures = [
            ("restore", "--check", "--no-files", folder),
            ("restore", "--identity", key, "--at", "1d", folder),
            ("restore", "--identity", key, folder),
            ("restore", tmp_path / "nothing"),
            ("restore", "s3://backups/forbidden"),
            ("backup", "--keep", "1", "s3://backups/forbidden"),
            ("backup", "--keep", "1", "--recipient", "no key", tmp_path / "singles"),
        ]
        errors = [node.execute(*words, code=1).stderr for words in failures]

        monkeypatch.setenv("ALTHING_PERMANENT_EXIT_CODE", str(PERMANENT))
        for words, error in zip(failures, errors):
            assert node.execute(*words, code=PERMANENT).stderr.splitlines()[-1] == error.splitlines()[-1]
        node.run("restore", "--check", "--no-files", "--identity", key, folder)

        absent = ("--socket", tmp_path / "absent.sock")
        node.execute("restore", "--identity", key, folder, *absent, code=1)
        node.execute("backup", "--keep", "1", tmp_path / "singles", *absent, code=1)

    node.configure("backup.time = 'noon'")
    node.execute("check-config", code=PERMANENT)


@pytest.mark.slow
def test_an_unavailable_bucket_is_worth_a_retry(tmp_path, monkeypatch):
    monkeypatch.setenv("ALTHING_PERMANENT_EXIT_CODE", str(PERMANENT))
    with s3.StrictBucket() as bucket:
        for name, value in s3.variables(bucket.url).items():
            monkeypatch.setenv(name, value)
        with Node(tmp_path, continuous(PREFIX)) as node:
            write_point(node)
        bucket.faults["get"] = [s3.error(503, "SlowDown")] * 4
        assert "SlowDown" in node.execute("restore", "--check", code=1).stderr


def catch_up(client, last):
    """The messages of the room after this id, or the error."""
    page = f"<set xmlns='http://jabber.org/protocol/rsm'><after>{last}</after></set>"
    response = client.ask("set", f"<query xmlns='urn:xmpp:mam:2'>{page}</query>", ROOM)
    if response.find(".//{*}item-not-found") is not None:
        return "item-not-found"
    return [body.text for message in client.skipped for body in message.findall(".//{*}forwarded//{*}body")]


@pytest.mark.slow_with("postgres")
@pytest.mark.parametrize("store", both_stores())
def test_a_phone_that_saw_lost_messages_gets_those_since_the_restore(tmp_path, node, folder, store):
    def say(to, text):
        return api.post("/v1/messages", {"from": ann.jid, "to": to, "body": text})["id"]

    api, ann, ben = Api(node), node.add_user("ann"), node.add_user("ben")
    node.run("room", "create", ROOM, "--owner", ann.jid)
    say(ben.jid, "read long ago")
    phone = available(node, *ben)
    assert phone.body() == "read long ago"
    phone.close()
    saved = say(ROOM, "in the backup")
    point = write_point(node)
    lost = [say(ROOM, "lost") for _ in range(4)]
    node.end()

    with store_config(store) as storage:
        new = Node(tmp_path / "new", storage + CONFIG, address=node.address)
        new.run("restore", "--at", point, folder)
        with new:
            api = Api(new, api.key)
            news = ["we are back", "at nine"]
            for text in news:
                say(ROOM, text)
            say(ben.jid, "for ben")

            client = available(new, *ann)
            assert all(catch_up(client, last) == news for last in (saved, *lost))
            for unknown in (saved[:16] + "0" * 16, "f" * 32, "from another server"):
                assert catch_up(client, unknown) == "item-not-found"

            # Conversations discards its offline messages, although its query of the archive may have failed.
            phone = session(new, ben, bind2())
            phone.ask("set", "<offline xmlns='http://jabber.org/protocol/offline'><purge/></offline>")
            phone.send("<presence/>")
            assert phone.body() == "for ben"
