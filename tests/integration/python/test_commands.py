"""The command line as a whole: its help, synonyms, JSON and lists, and the safeguards of commands that destroy data."""

import json
import re
import subprocess

import pytest

from harness.client import Client
from harness.endpoint import DOMAIN, Account
from harness.node import Cluster, Node, binary
from harness.released import ReleasedNode, needs_release
from harness.terminal import on_terminal
from harness.wait import TIMEOUT_S, eventually

MUC = "http://jabber.org/protocol/muc"
# These run a server or print a document.
WITHOUT_JSON = {"run", "dev", "reference", "completion", "man"}
# The objects of these lists belong to no domain.
WITHOUT_DOMAIN = {"domain list", "ban list", "webhook list", "backup list"}


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Node(tmp_path_factory.mktemp("commands"), "invitations.enabled = true") as started:
        yield started


def output_of(*words):
    return subprocess.check_output([binary(), *words], text=True, timeout=TIMEOUT_S)


def command_for(*words):
    """The command that these words run, or None."""
    done = subprocess.run([binary(), *words, "-h"], capture_output=True, text=True, timeout=TIMEOUT_S)
    usage = re.search(r"^Usage: \S+ ([a-z -]*[a-z])(?: [\[<-]|$)", done.stdout, re.MULTILINE)
    return usage and usage[1].split(" --")[0]


def test_each_command_is_in_the_help_and_has_json_and_each_list_takes_a_domain():
    # The completion script has the whole tree, with the options of each command.
    script = output_of("completion", "elvish")
    entries = re.findall(r"&'althing;([a-z;-]+)'= \{(.*?)\n        \}", script, re.DOTALL)
    tree = {path.replace(";", " "): re.findall(r"cand (\S+)", body) for path, body in entries if "help" not in path}
    leaves = {path: words for path, words in tree.items() if "help" not in words}
    assert len(leaves) > 100
    assert {path for path, words in leaves.items() if "--json" not in words} == WITHOUT_JSON
    assert {path for path in leaves if path.endswith(" list") and "--domain" not in leaves[path]} == WITHOUT_DOMAIN

    sections = re.findall(r"^([A-Z][a-z ]+):\n((?:  [a-z].*\n)+)", output_of("--help"), re.MULTILINE)
    groups = {heading: re.findall(r"^  (\S+)  +\S", rows, re.MULTILINE) for heading, rows in sections}
    assert groups.pop("Help") == ["reference", "completion", "man", "help"]
    grouped = [name for names in groups.values() for name in names] + ["reference", "completion", "man"]
    assert sorted(grouped) == sorted(path for path in tree if " " not in path)
    assert max(map(len, groups.values())) <= 10


def test_synonyms_never_destroy_more_than_was_asked():
    for typed, expected in {
        "user create": "user add",
        "user rm": "user delete",
        "user remove": "user delete",
        "user ls": "user list",
        "room delete": "room destroy",
        "room add": "room create",
        "api-key delete": "api-key revoke",
        "backup ls": "backup list",
        "invite new": "invite create",
        "group rm": "group remove",
        "group add": "group add",
        "spam delete": None,
        "cluster create": None,
    }.items():
        assert command_for(*typed.split()) == expected, typed


def test_a_verb_is_not_taken_as_a_name(node, tmp_path):
    run = lambda *line: subprocess.run(line, cwd=tmp_path, capture_output=True, text=True, timeout=TIMEOUT_S)
    assert run(*node.command("backup", "list")).stdout.startswith("BEGAN")
    for line in (
        [*node.command("backup"), "list"],
        node.command("backup", "status"),
        node.command("export", "list"),
        node.command("log-level", "show"),
    ):
        assert "looks like a command" in run(*line).stderr
    assert not list(tmp_path.iterdir())
    written = json.loads(run(*node.command("backup", "./list", "--json")).stdout)
    assert (tmp_path / "list").exists() and written["problem"] is None
    assert node.rows("backup", "list")[0]["status"] == "complete"


def add_domain(node, name):
    """Adds a domain with a user and a room, and returns these."""
    node.run("domain", "add", name)
    user, room = node.add_user(Account(f"ann@{name}", "password")).jid, f"team@conference.{name}"
    node.run("room", "create", room, "--owner", user, "membersonly=true")
    return user, room


def test_lists_take_a_domain_and_sizes_take_units(node):
    for name in ("b.test", "a.test", "c.test"):
        add_domain(node, name)
        node.run("invite", "create", "--domain", name)
        assert node.rows("api-key", "create", name, "--scope", "users:read", "--domain", name)[0]["key"]
    for noun, field, expected in (
        ("user", "jid", "ann@b.test"),
        ("room", "room", "team@conference.b.test"),
        ("invite", "domain", "b.test"),
        ("api-key", "name", "b.test"),
    ):
        assert [row[field] for row in node.rows(noun, "list", "--domain", "B.test")] == [expected]
        assert "typo.test" in node.run(noun, "list", "--domain", "typo.test", fails=True)
    assert node.rows("file", "list", "--domain", "b.test", "--min-size", "1.5M") == []
    (changed,) = node.rows("domain", "settings", "b.test", "upload_max_file_bytes=2MiB")
    assert str(2 << 20) in [setting["own_value"] for setting in changed["settings"]]


def removed(report):
    return {loss["kind"]: loss.get("names", loss["count"]) for loss in report["removed"]}


def rehearse(node, *words):
    """Runs a command after two dry runs, which must predict its report. Returns what it has removed."""
    (preview,) = node.rows(*words, "--dry-run")
    assert node.run(*words, "--dry-run").endswith("dry run: nothing was changed\n")
    (report,) = node.rows(*words)
    assert (preview["dry_run"], report["dry_run"]) == (True, False)
    assert removed(preview) == removed(report)
    return removed(report)


def busy_user(node):
    """A user who has sent two chats and a subscription request to an absent user, and three messages to a room."""
    user, other = node.add_user(), node.add_user()
    room = f"{user.user}@conference.{DOMAIN}"
    node.run("room", "create", room, "--owner", other.jid)
    node.run("room", "affiliate", room, user.jid, "member")
    client = Client(node).open().log_in(user)
    client.chat(other.jid, "one", "two")
    client.send(f"<presence to='{other.jid}' type='subscribe'/>")
    client.send(f"<presence to='{room}/nick'><x xmlns='{MUC}'/></presence>")
    client.send(*(f"<message to='{room}' type='groupchat' id='m{n}'><body>hi</body></message>" for n in range(3)))
    while client.receive().get("id") != "m2":
        pass
    client.sync()
    client.close()
    node.until_written()
    return user.jid, room


def test_dry_runs_change_nothing_and_predict_the_report(node):
    sent = {"messages to others": 2, "messages in rooms": 3}
    user, room = busy_user(node)
    assert rehearse(node, "spam", "purge", user) == sent | {"subscription requests": 1}
    assert rehearse(node, "spam", "purge", user) == {}

    user, room = busy_user(node)
    erased = rehearse(node, "user", "erase", user)
    assert erased.items() >= (sent | {"accounts": [user], "room memberships": [room]}).items()
    destroyed = rehearse(node, "room", "destroy", room)
    assert (destroyed["rooms"], destroyed["archived messages"], len(destroyed["affiliations"])) == ([room], 3, 1)
    assert "nothing was changed" in node.run("room", "destroy", room, "--dry-run", fails=True)

    user, room = add_domain(node, "leaving.test")
    heir = node.add_user(Account("ben@leaving.test", "password")).jid
    assert removed(node.rows("user", "delete", user, "--dry-run")[0])["rooms"] == [room]
    assert "rooms" not in rehearse(node, "user", "delete", user, "--transfer-to", heir)
    assert "no such account" in node.run("user", "delete", user, "--dry-run", fails=True)

    node.run("group", "create", "staff", "--domain", "leaving.test")
    node.run("api-key", "create", "crm", "--scope", "users:read", "--domain", "leaving.test")
    (invitation,) = node.rows("invite", "--domain", "leaving.test")
    assert "needs --purge" in node.run("domain", "remove", "leaving.test", "--keep-data", "--dry-run", fails=True)
    assert rehearse(node, "domain", "remove", "leaving.test", "--purge") == {
        "domains": ["leaving.test"],
        "accounts": [heir],
        "rooms": [room],
        "API keys": ["crm"],
        "invitations": [invitation["id"]],
        "groups": ["staff"],
    }


def test_smaller_removals_have_dry_runs_too(node):
    user, room = busy_user(node)
    assert "messages in rooms: 3" in node.run("room", "purge", room, user, "--dry-run")
    assert node.run("room", "purge", room, user) == f"{room}: 3 messages of {user} removed\n"
    assert "would be removed" in node.run("user", "purge-sent", user, "--dry-run")
    assert node.rows("user", "purge-sent", user)[0]["messages"] == 2

    node.run("group", "create", "doomed")
    node.run("group", "add", "doomed", user)
    assert rehearse(node, "group", "delete", "doomed") == {"groups": ["doomed"], "group memberships": [user]}
    assert rehearse(node, "room", "set", room, "roomname=Harmless") == {}
    assert rehearse(node, "room", "set", room, "persistentroom=false")["rooms"] == [room]


def test_commands_ask_on_a_terminal(node):
    user, room = add_domain(node, "asking.test")
    for words in (
        ("spam", "purge", user),
        ("room", "destroy", room),
        ("user", "delete", user),
        ("user", "erase", user),
        ("domain", "remove", "asking.test", "--purge"),
    ):
        for refusal in (b"\n", b"\x04"):
            code, screen = on_terminal(node.command(*words), refusal)
            assert code == 1 and "would be removed" in screen and "cancelled: nothing was changed" in screen
        code, screen = on_terminal(node.command(*words), b"y\n")
        assert code == 0 and "[y/N]" in screen, screen
    assert "asking.test" not in node.run("domain", "list")
    assert on_terminal(node.command("user", "delete", node.add_user().jid, "--yes"))[0] == 0

    user = node.add_user().jid
    done = node.execute("user", "delete", user)
    assert done.stdout == f"{user}: deleted\n" and f"removed:\n  accounts: 1\n    {user}\n" in done.stderr


def test_a_change_asks_only_if_it_destroys_data(node):
    _, room = busy_user(node)
    node.run("domain", "add", "retention.test", "--retention-days", 30)
    for words, harmless, destructive in (
        (("room", "set", room), "roomname=Lobby", "persistentroom=false"),
        (("room", "set", room), "enablearchiving=true", "enablearchiving=0"),
        (("domain", "change", "retention.test"), "--retention-days=60", "--retention-days=7"),
    ):
        assert on_terminal(node.command(*words, harmless))[0] == 0
        code, screen = on_terminal(node.command(*words, destructive), b"n\n")
        assert code == 1 and "would be removed" in screen, screen
    assert node.rows("room", "show", room)[0]["summary"]["messages"] == 3


def test_a_stopped_server_asks_too_unless_the_question_is_turned_off(tmp_path):
    stopped = Node(tmp_path, "commands.confirm = false")
    assert on_terminal(stopped.command("user", "delete", stopped.add_user().jid))[0] == 0

    file = tmp_path / "new" / "althing.toml"
    file.parent.mkdir()
    options = ["--certificate", stopped.certificate, "--key", stopped.key, "--data-dir", file.parent / "data"]
    init = [binary(), "init", DOMAIN, "--password-stdin", *options, "--config", file]
    subprocess.run(init, input=b"a long password", check=True, capture_output=True, timeout=TIMEOUT_S)
    code, screen = on_terminal([binary(), "user", "delete", f"admin@{DOMAIN}", "--config", file], b"yes\n")
    assert code == 0 and f"Delete admin@{DOMAIN}? [y/N]" in screen and "could not be listed" not in screen


def test_restore_takes_several_users(node, tmp_path):
    users = [node.add_user() for _ in range(2)]
    clients = [Client(node).open().log_in(user) for user in users]
    for kind in ("subscribe", "subscribed"):
        for client, other in zip(clients, reversed(users)):
            client.send(f"<presence to='{other.jid}' type='{kind}'/>")
            client.sync()

    def subscriptions(user):
        roster = Client(node).open().log_in(user).ask("get", "<query xmlns='jabber:iq:roster'/>")
        return [item.get("subscription") for item in roster.iterfind("*/*")]

    eventually(lambda: [subscriptions(user) for user in users], lambda both: both == [["both"]] * 2, "contacts")
    node.run("backup", tmp_path / "backup")
    for user in users:
        node.run("user", "delete", user.jid)
    named = [word for jid in (users[0].jid, f"nobody@{DOMAIN}", users[1].jid) for word in ("--user", jid)]
    done = node.execute("restore", tmp_path / "backup", *named, "--json", code=1)
    assert [json.loads(line)["jid"] for line in done.stdout.splitlines()] == [user.jid for user in users]
    assert f"the backup has no account nobody@{DOMAIN}" in done.stderr
    assert [subscriptions(user) for user in users] == [["both"]] * 2


@needs_release
def test_status_names_the_release_of_each_node(tmp_path):
    current = output_of("--version").split()[1]
    cluster = Cluster(tmp_path, kind=ReleasedNode)
    first, second, old = cluster.nodes
    first.is_upgraded = second.is_upgraded = True
    released = subprocess.check_output([old.release, "--version"], text=True).split()[1]
    with cluster:
        read = lambda: {row["name"]: row["release"] for row in first.rows("cluster", "status")[0]["releases"]}
        expected = {"node-0": current, "node-1": current, "node-2": released}
        eventually(read, lambda releases: releases == expected, "each release is known")
        assert re.search(rf"^node-2 .* {re.escape(released)}$", first.run("cluster", "status"), re.MULTILINE)


@needs_release
def test_the_commands_work_with_a_node_of_the_last_release(tmp_path):
    with ReleasedNode(tmp_path) as old:
        # The node keeps running the release, but the commands are the current ones.
        old.is_upgraded = True
        ann, nobody = f"ann@{DOMAIN}", f"nobody@{DOMAIN}"
        old.run("user", "add", ann, "--password-stdin", stdin="a long secret")
        assert "already exists" in old.run("user", "add", ann, "--password-stdin", stdin="another one", fails=True)
        for verb in ("show", "disable", "delete"):
            assert "no such account" in old.run("user", verb, nobody, fails=True)

        old.run("group", "create", "Staff")
        old.run("group", "add", "Staff", ann)
        assert old.rows("group", "list") == [{"name": "Staff", "members": 1}]
        assert old.rows("group", "show", "Staff") == [{"name": "Staff", "members": [{"jid": ann, "state": "member"}]}]
        old.run("group", "delete", "Staff")

        old.run("ban", "add", "192.0.2.0/24")
        assert [ban["network"] for ban in old.rows("ban", "list")] == ["192.0.2.0/24"]
        old.run("ban", "remove", "192.0.2.0/24")

        assert old.rows("session", "list") == []
        assert old.rows("announce", "hello") == [{"sessions": 0}]
        old.run("stats")
        old.run("user", "revoke", ann, "--all")
        old.run("user", "purge-sent", "spam.example")
        old.run("user", "disable", ann)
        assert old.rows("user", "list", "--disabled") == [{"jid": ann}]
        old.run("user", "delete", ann)
        assert old.rows("user", "list") == []


def test_a_command_with_an_unknown_request_is_told_to_upgrade(node):
    """`session list` of 0.9.0 sends this. It prints the reason, unless that says that the node is the older side."""
    reason = node._ask("session_list.1")["reason"]
    assert "upgrade this command" in reason and not reason.startswith("no request that this release knows")
