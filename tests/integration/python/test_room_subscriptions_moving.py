"""Room subscriptions (MucSub) in imports from ejabberd, in exports and in backups."""

import pytest

from ejabberd_tables import DATA, mysql_dump, read
from harness.api import API, Api
from harness.endpoint import Account
from harness.mucsub import INNER, MESSAGES, SUBJECT, App, command, create_room, parts, subscribers
from harness.node import Node
from harness.wait import until
from new_server import KEEP_ALL, effects, report_of

pytestmark = pytest.mark.slow

OLD_DOMAIN = "ejabberd.test"
OLD_ROOM = f"team@conference.{OLD_DOMAIN}"
LEFT_BEHIND = 4
# Alice is the owner, Bob an admin, Carol is banned, and Zoë has no affiliation.
ALICE, BOB, CAROL, ZOE = (f"{name}@{OLD_DOMAIN}" for name in ("alice", "bob", "carol", "zoë.o-k"))


def old_data(kind, path, subscriptions):
    """Writes ejabberd's data with an open room. Each subscription is an address, a nickname and nodes."""
    # ejabberd 17 has wrapped the list in its SQL table.
    listed = lambda nodes: "[" + ",\n ".join(f'<<"{node}">>' for node in nodes) + "]"
    if kind == "sql":
        rows = [[*OLD_ROOM.split("@"), jid, nick, listed(nodes)] for jid, nick, nodes in subscriptions]
        table = {"columns": ["room", "host", "jid", "nick", "nodes"], "rows": rows}
        text = mysql_dump({**read("ejabberd-sql.json"), "muc_room_subscribers": table})
    else:
        term = lambda text: "<<" + ",".join(map(str, text.encode())) + ">>"
        address = lambda jid: ",".join([*map(term, jid.split("@")), "<<>>"] * 2)
        terms = ",".join(f"{{{{jid,{address(jid)}}},{term(nick)},{listed(it)}}}" for jid, nick, it in subscriptions)
        text = (DATA / "ejabberd.dump").read_text().replace("{subscribers,[]}", f"{{subscribers,[{terms}]}}")
    text = text.replace("{members_only,true}", "{members_only,false}").replace("{member,<<>>}", "{none,<<>>}")
    path.write_text(text.replace("{allow_subscription,false}", "{allow_subscription,true}"))
    return path


def affiliations(api, room):
    return {member["user"]: member["affiliation"] for member in api.items(f"/v1/rooms/{room}/members")}


def log_in(api, jid):
    account = Account(jid, "a new password")
    command(api, "change_password", user=account.user, host=account.domain, newpass=account.password)
    return App(api.node, account)


@pytest.mark.parametrize("kind", ["mnesia", "sql"])
def test_ejabberd_s_subscribers_keep_their_subscriptions(kind, tmp_path):
    source = tmp_path / "dump"
    with Node(tmp_path / "node", API + KEEP_ALL, OLD_DOMAIN) as node:
        api = Api(node)
        report_of(node, old_data(kind, source, []))
        assert command(api, "get_room_options", **parts(OLD_ROOM))["allow_subscription"] == "true"

        kept = [(ALICE, "Alice", [MESSAGES, SUBJECT]), (BOB, "Bób", [MESSAGES]), (ZOE, "Zoë", [MESSAGES])]
        others = [(CAROL, "Carol", [MESSAGES]), ("far@remote.test", "Far", [MESSAGES])]
        report = report_of(node, old_data(kind, source, kept + others), code=LEFT_BEHIND)
        assert "only accounts of this server" in str(report)
        assert effects(report_of(node, source, code=LEFT_BEHIND)) == {}
        listed = api.items(f"/v1/rooms/{OLD_ROOM}/subscribers")
        assert [(it["user"], it["nick"], it["nodes"]) for it in listed] == kept

        alice, bob, zoe = (log_in(api, jid) for jid in (ALICE, BOB, ZOE))
        bob.post(OLD_ROOM, "moved")
        for app in (alice, zoe):
            assert app.event("moved").find(INNER).get("from") == f"{OLD_ROOM}/Bób"
        assert zoe.unsubscribe(OLD_ROOM) == "result"
        assert ZOE not in affiliations(api, OLD_ROOM)

        report_of(node, old_data(kind, source, kept[:1]))
        assert subscribers(api, OLD_ROOM) == {ALICE}
        assert affiliations(api, OLD_ROOM)[BOB] == "admin"


@pytest.mark.parametrize("way", ["export", "backup", "restore --room", "restore --user"])
def test_subscriptions_come_back(way, tmp_path):
    file = tmp_path / "saved"
    with Node(tmp_path / "old", API) as old, Node(tmp_path / "new", API) as new:
        api = Api(old)
        ann, ben = old.add_user("ann"), old.add_user("ben")
        room = create_room(api, affiliations=f"owner={ann.jid}")
        App(old, ann).subscribe(room, "Ann", MESSAGES, SUBJECT)
        App(old, ben).subscribe(room, "Ben")
        if way == "export":
            for options in ([], ["--rooms"]):
                file.write_text(old.run("export", *options, "-"))
                new.run("import", file)
            assert new.run("export", "--rooms", "-").count("<subscription") == 2
        else:
            old.run("backup", file)
        if way == "backup":
            new.run("restore", file)
            new.until_ready()
        elif way == "restore --room":
            command(api, "destroy_room", **parts(room))
            until(lambda: old.execute("restore", "--room", room, file, code=None).returncode == 0, "the restore")
        elif way == "restore --user":
            old.run("user", "delete", ben.jid)
            until(lambda: subscribers(api, room) == {ann.jid}, "the subscription ends")
            old.run("restore", "--user", ben.jid, file)

        node = old if way.startswith("restore") else new
        author, reader = App(node, ann), App(node, ben)
        assert author.subscriptions() == [(room, "Ann", {MESSAGES, SUBJECT})]
        assert reader.subscriptions() == [(room, "Ben", {MESSAGES})]
        author.post(room, "hello")
        assert reader.event("hello").find(INNER).get("from") == f"{room}/Ann"
        assert author.unsubscribe(room) == reader.unsubscribe(room) == "result"
        assert affiliations(Api(node), room) == {ann.jid: "owner"}


def test_a_restored_subscriber_does_not_enter_a_room_that_was_closed_meanwhile(tmp_path):
    with Node(tmp_path / "node", API) as node:
        api = Api(node)
        ann, ben = node.add_user("ann"), node.add_user("ben")
        room = create_room(api, affiliations=f"owner={ann.jid}")
        App(node, ben).subscribe(room, "Ben")
        node.run("backup", tmp_path / "backup")
        node.run("user", "delete", ben.jid)
        command(api, "change_room_option", **parts(room), option="members_only", value="true")
        node.execute("restore", "--user", ben.jid, tmp_path / "backup", code=None)
        restored = App(node, ben)
        assert restored.subscriptions() == []
        assert restored.join(room, "Ben") == "registration-required"
