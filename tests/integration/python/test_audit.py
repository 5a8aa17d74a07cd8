"""Each command that changes or exports data is in the audit log, with its targets, its changes and its outcome."""

import signal

import pytest

from harness.api import API, Api, create_key
from harness.client import session
from harness.console import Console
from harness.endpoint import Account
from harness.node import Cluster, Node
from harness.wait import until
from harness.xmpp import bind2

ADMIN = Account("root@localhost", "the password of root")
CONFIG = API + f'xmpp.admins = ["{ADMIN.jid}"]\ninvitations.enabled = true\n'
ANN, ROOM, SECRET = "ann@localhost", "team@conference.localhost", "never-in-the-log"

# The command, and the records that it writes: operation, outcome, targets.
COMMANDS = [
    (f"user add {ANN} --password-stdin", f"put_user ok {ANN}"),
    (f"user passwd {ANN} --password-stdin", f"put_user ok {ANN}"),
    (f"user disable {ANN}", f"put_user ok {ANN}"),
    (f"user enable {ANN}", f"put_user ok {ANN}"),
    ("user disable nobody@localhost", "put_user not-found nobody@localhost"),
    (f"user revoke {ANN} --all", f"revoke_devices ok {ANN}"),
    (f"user remove-push {ANN} --all", f"remove_push ok {ANN}"),
    (f"push test {ANN}", f"test_push ok {ANN}"),
    ("user purge-sent spam.test", "purge_pending_messages ok localhost spam.test"),
    ("spam block spam.test", "block_server ok spam.test"),
    ("spam purge spam.test", "purge_spam ok spam.test"),
    ("spam unblock spam.test", "unblock_server ok spam.test"),
    (f"file delete {SECRET}", "take_down_file not-found"),
    (f"user show {ANN}",),
    ("group create staff", "create_group ok staff"),
    (f"group add staff {ANN}", f"add_group_member ok staff {ANN}"),
    (f"group remove staff {ANN}", f"remove_group_member ok staff {ANN}"),
    ("group delete staff", "delete_group ok staff"),
    ("ban add 192.0.2.1", "add_ban ok 192.0.2.1"),
    ("ban remove 192.0.2.1", "remove_ban ok 192.0.2.1"),
    ("invite", f"create_invitation ok localhost {ADMIN.jid}"),
    ("api-key create app --scope all", "create_key ok app"),
    ("api-key revoke app", "revoke_key ok app"),
    (f"api-key revoke {SECRET}", "revoke_key not-found"),
    (f"room create {ROOM} --owner {ADMIN.jid}", f"put_room ok {ROOM} {ADMIN.jid}"),
    (f"room create new-{ROOM} --owner {ADMIN.jid} --private", f"put_room ok new-{ROOM} {ADMIN.jid}"),
    (f"room set {ROOM} --password-stdin", f"put_room ok {ROOM}"),
    (f"room set {ROOM} whois=nobody", f"put_room invalid {ROOM}"),
    (f"room affiliate {ROOM} {ANN} member", f"put_room_member ok {ROOM} {ANN}"),
    (f"room hats {ROOM} {ANN} urn:example:a=A", f"set_room_hats ok {ROOM} {ANN}"),
    (f"room affiliate {ROOM} {ANN} none", f"remove_room_member ok {ROOM} {ANN}"),
    (f"room kick {ROOM} absent", f"kick_occupant not-found {ROOM} absent"),
    (f"room mute {ROOM} {ANN}", f"mute_room_user ok {ROOM} {ANN}"),
    (f"room unmute {ROOM} {ANN}", f"unmute_room_user ok {ROOM} {ANN}"),
    (f"room show {ROOM}",),
    (f"export - --room {ROOM}", f"export ok {ROOM}"),
    (f"room destroy {ROOM}", f"destroy_room ok {ROOM}"),
    (f"export ann.xml --user {ANN}", f"export ok {ANN}"),
    ("export -", "export ok accounts"),
    ("export -", "export ok accounts"),
    (f"user delete {ANN}", f"delete_user ok {ANN}"),
    ("import ann.xml", "import ok"),
    (f"session kick {ADMIN.jid}", f"end_sessions ok {ADMIN.jid}"),
    (f"announce --domain localhost {SECRET}", "announce ok localhost"),
    ("backup all.backup", "backup ok", "finish_backup ok"),
    ("restore all.backup", "restore conflict"),
    ("health test", "test_health ok"),
    ("log-level",),
    ("log-level info", "set_log_filter ok"),
    ("clock confirm 2001-01-01", "confirm_clock conflict 2001-01-01"),
    ("cert renew", "renew_certificates conflict"),
    ("cluster init", "init_cluster conflict"),
    ("cluster recover --yes", "recover_cluster conflict"),
    ("database take-over", "take_over_database conflict"),
    ("reload", "reload ok"),
]

# The node of the command, the record that it writes, and its forms.
AD_HOC = [
    ("urn:althing:commands:room-configure", f"put_room ok {ROOM}", {"room": ROOM}, {"muc#roomconfig_roomname": "A"}),
    (
        "urn:althing:commands:room-affiliate",
        f"put_room_member ok {ROOM} {ANN}",
        {"room": ROOM, "user": ANN, "affiliation": "outcast"},
    ),
    ("urn:althing:commands:room-destroy", f"destroy_room ok {ROOM}", {"room": ROOM}),
    ("urn:xmpp:invite#create-account", f"create_invitation ok {ANN}", {"username": "ann"}),
    ("urn:althing:commands:reports", "close_report ok oldest", {"forget": "1"}),
]


@pytest.fixture
def node(tmp_path):
    with Node(tmp_path, CONFIG) as started:
        started.add_user(ADMIN)
        started.run("events", "enable", "audit")
        yield started


def records(node, last, role="operator"):
    """Waits for a record of the operation `last`. Returns those of `role` since the audit log was enabled."""

    def read():
        found = [event["data"] for event in node.rows("events", "--kind", "audit")[1:]]
        return any(one["operation"] == last for one in found) and found

    found = [one for one in until(read, f"a record of {last}") if one["role"] == role]
    assert all(one["caller"] not in ("", "unknown") for one in found)
    return [" ".join([one["operation"], one["outcome"], *one["targets"]]) for one in found]


def test_each_changing_command_is_recorded_once(node):
    session(node, ADMIN, bind2())
    for command, *_ in COMMANDS:
        words = [node.directory / word if word.endswith((".xml", ".backup")) else word for word in command.split()]
        node.execute(*words, code=None, stdin=SECRET)
    assert records(node, "reload") == [record for _, *written in COMMANDS for record in written]


def test_the_command_says_when_nothing_is_being_recorded(node):
    hint = "althing events enable audit"
    assert hint not in node.execute("events", "--kind", "audit").stderr
    node.run("events", "disable", "audit")
    listed = node.execute("events", "--kind", "audit")
    assert hint in listed.stderr and hint not in listed.stdout


def test_a_record_says_what_changed_and_for_whom(node):
    expected = [
        (f"user add {ANN} --password-stdin", ["created"]),
        (f"user passwd {ANN} --password-stdin", []),
        (f"user passwd {ADMIN.jid} --password-stdin", ["password"]),
        (f"user disable {ANN}", ["disabled"]),
        (f"user enable {ANN}", ["enabled"]),
        ("user disable nobody@localhost", ["disabled"]),
        (f"room create {ROOM} --owner {ADMIN.jid}", ["created", f"{ADMIN.jid}=owner"]),
        (f"room set {ROOM} --password-stdin", ["roomsecret"]),
        (f"room set {ROOM} moderatedroom=true roomname={SECRET}", ["moderatedroom=true", "roomname"]),
        (f"room set {ROOM} {SECRET}=true", []),
        (f"room affiliate {ROOM} {ANN} outcast", [f"{ANN}=outcast"]),
        ("domain settings localhost max_accounts=50", ["max_accounts=50"]),
        ("api-key create app --scope users:read", ["scope=users:read"]),
        ("group create change:password", []),
    ]
    for command, _ in expected:
        node.execute(*command.split(), code=None, stdin=SECRET)
    Api(node).delete(f"/v1/rooms/{ROOM}/authors/eve@example.net/messages")
    records(node, "purge_room_messages")

    found = [event["data"] for event in node.rows("events", "--kind", "audit")[1:]]
    assert [one["changes"] for one in found[: len(expected)]] == [changes for _, changes in expected]
    assert found[-1]["targets"] == [ROOM, "eve@example.net"]
    page = Console(node).get("/console/audit").text
    assert "<bdi>disabled</bdi>" in page and "<bdi>password</bdi>" in page and SECRET not in page + str(found)


def test_each_changing_ad_hoc_command_is_recorded_once(node):
    node.run("room", "create", ROOM, "--owner", ADMIN.jid)
    root = session(node, ADMIN, bind2())
    for name, _, *forms in AD_HOC:
        begin = f"<command xmlns='http://jabber.org/protocol/commands' node='{name}'"
        sid = root.ask("set", f"{begin}/>", "localhost")[0].attrib["sessionid"]
        for values in forms:
            fields = "".join(f"<field var='{var}'><value>{value}</value></field>" for var, value in values.items())
            form = f"<x xmlns='jabber:x:data' type='submit'>{fields}</x>"
            assert root.ask("set", f"{begin} sessionid='{sid}'>{form}</command>", "localhost").get("type") == "result"
    assert records(node, "close_report", "administrator") == [record for _, record, *_ in AD_HOC]


def test_a_reload_by_signal_is_recorded_with_its_outcome(node):
    node.process.send_signal(signal.SIGHUP)
    assert records(node, "reload") == ["reload ok"]
    node.configure("limits.no_such_key = 1")
    node.process.send_signal(signal.SIGHUP)
    node.until_logged("configuration not reloaded")
    node.configure()
    until(lambda: records(node, "reload") == ["reload ok", "reload conflict"], "the failure is recorded")


@pytest.mark.gate
def test_a_key_without_rights_is_recorded_but_cannot_flood_the_log(node):
    api = Api(node, create_key(node, "--scope", "users:read"))
    for number in range(10):
        assert api.request("DELETE", f"/v1/users/user{number}@localhost").status == 403
    node.run("reload")
    assert records(node, "reload", "key") == ["delete_user forbidden"]


@pytest.mark.gate
def test_transfers_of_a_stopped_server_and_a_restore_are_recorded(node, tmp_path):
    node.end(signal.SIGTERM)
    node.run("export", tmp_path / "all.xml")
    node.run("user", "delete", ADMIN.jid)
    node.run("import", tmp_path / "all.xml")
    node.start()
    assert records(node, "import") == ["export ok accounts", f"delete_user ok {ADMIN.jid}", "import ok"]
    node.run("backup", tmp_path / "backup")
    with Node(tmp_path / "new") as new:
        new.run("restore", tmp_path / "backup")
        assert records(new, "restore")[-1] == "restore ok"


@pytest.mark.slow
def test_founding_and_recovering_a_cluster_are_recorded(tmp_path):
    cluster = Cluster(tmp_path)
    node = cluster.nodes[0]
    node.configure("cluster.enabled = false")
    with node:
        node.add_user(ADMIN)
        node.run("events", "enable", "audit")
    node.configure()
    try:
        for one in cluster.nodes:
            one.spawn()
        until(lambda: node.execute("cluster", "init", code=None).returncode == 0, "the cluster is initialized")
        cluster.start()
        assert "init_cluster ok" in until(lambda: [it for it in records(node, "init_cluster") if it.endswith("ok")])
        until(lambda: "1 replica may fail" in node.execute("cluster", "status", code=None).stdout, "three replicas")
        cluster.end()
        node.spawn()
        until(lambda: "nothing was changed" in node.run("cluster", "recover", fails=True), "a recovery is possible")
        node.run("cluster", "recover", "--yes")
        assert records(node, "recover_cluster")[-1] == "recover_cluster ok"
    finally:
        cluster.end()
