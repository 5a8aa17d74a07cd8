"""`restore --user` and `--room`, on three nodes and on PostgreSQL. The drills run the commands of the manual."""

import concurrent.futures
import contextlib
import secrets
import threading

import pytest

from harness import postgres
from harness.api import API, Api
from harness.backups import UPLOADS, fetch, upload
from harness.client import Client
from harness.endpoint import DOMAIN, Account
from harness.node import Cluster, Node
from harness.restore_page import blocks
from harness.xmpp import name, outcome

pytestmark = pytest.mark.gate

RESTORE_USER, RESTORE_ROOM = blocks("From a single-file backup")
MUC, PUBSUB = "http://jabber.org/protocol/muc", "http://jabber.org/protocol/pubsub"
BUNDLE = "eu.siacs.conversations.axolotl.bundles:7"


@pytest.fixture(scope="module", params=postgres.both_stores())
def nodes(request, tmp_path_factory):
    """Three nodes with the embedded store, or one with PostgreSQL in their place."""
    directory, config = tmp_path_factory.mktemp("undelete"), f"{API}\n{UPLOADS}"
    if request.param == "embedded":
        with Cluster(directory, config) as cluster:
            yield cluster.nodes
    else:
        with postgres.store_config("postgres") as storage, Node(directory, config + storage) as node:
            yield [node] * 3


@pytest.fixture(scope="module")
def api(nodes):
    return Api(nodes[0])


@pytest.fixture
def backup(tmp_path):
    return tmp_path / "backup"


def follow(node, block, address, backup):
    """Runs the commands of the manual for this address and backup. Returns their output."""
    fill = lambda word: address if "@" in word else backup if word.endswith(".backup") else word
    return "".join(node.run(*map(fill, line.split()[1:])) for line in block.splitlines())


def log_in(node, account):
    return Client(node).open().log_in(account)


def request(client, kind, payload, to=None):
    answer = client.ask(kind, payload, to)
    assert outcome(answer) == "result", payload
    return answer


def roster(client):
    items = request(client, "get", "<query xmlns='jabber:iq:roster'/>").findall(".//{*}item")
    return {item.get("jid"): item.get("subscription", "none") for item in items}


def new_room(node, owner, *members):
    room = f"{secrets.token_hex(4)}@conference.{DOMAIN}"
    node.run("room", "create", room, "--owner", owner.jid)
    for member in members:
        node.run("room", "affiliate", room, member.jid, "member")
    return room


def say(client, room, text):
    client.send(f"<presence to='{room}/{secrets.token_hex(4)}'><x xmlns='{MUC}'/></presence>")
    client.wait_for("{*}subject")
    client.send(f"<message to='{room}' type='groupchat'><body>{text}</body></message>")
    client.wait_for("{*}body")


def members(api, room):
    return {member["user"]: member["affiliation"] for member in api.items(f"/v1/rooms/{room}/members")}


def texts(api, path):
    return [message.get("body") for message in api.items(f"{path}/messages")]


@contextlib.contextmanager
def others_chatting(nodes):
    """Two other users exchange messages throughout the block, and lose none."""
    sender, recipient = (log_in(node, node.add_user("other")) for node in nodes[1:])
    is_over = threading.Event()

    def chat():
        while not is_over.wait(0.05):
            sender.chat(recipient.jid, text := secrets.token_hex(4))
            assert recipient.body() == text

    with concurrent.futures.ThreadPoolExecutor() as pool:
        chatting = pool.submit(chat)
        try:
            yield
        finally:
            is_over.set()
        chatting.result()


# Promise 22.
def test_a_deleted_user_comes_back_while_others_chat(nodes, api, backup):
    first, second, third = nodes
    ben, ann, blocker, remover, replaced = map(first.add_user, ["ben", "ann", "blocker", "remover", "replaced"])
    for contact in (ann, blocker, remover, replaced):
        api.put(f"/v1/users/{ben.jid}/contacts/{contact.jid}", {"subscription": "both"})
    api.put(f"/v1/users/{ben.jid}/contacts/far@far.test", {"subscription": "both", "one_sided": True})
    team, banning, notes = new_room(first, ann, ben), new_room(first, ann, ben), new_room(first, ben)
    first.run("room", "set", notes, "membersonly=true")
    bens, anns = log_in(first, ben), log_in(second, ann)
    keys = "<item id='current'><bundle xmlns='eu.siacs.conversations.axolotl'>public keys</bundle></item>"
    request(bens, "set", f"<pubsub xmlns='{PUBSUB}'><publish node='{BUNDLE}'>{keys}</publish></pubsub>")
    url = upload(bens, content := secrets.token_bytes(1_200_000))
    say(bens, notes, "a note")
    bens.chat(anns.jid, "before the backup")
    assert anns.body() == "before the backup"
    first.run("backup", backup)

    with others_chatting(nodes):
        second.run("user", "delete", ben.jid)
        assert roster(anns) == {ben.jid: "none"}
        request(log_in(third, blocker), "set", f"<block xmlns='urn:xmpp:blocking'><item jid='{ben.jid}'/></block>")
        api.delete(f"/v1/users/{remover.jid}/contacts/{ben.jid}", one_sided="true")
        first.run("user", "delete", replaced.jid)
        namesake = first.add_user(Account(replaced.jid, "another person"))
        api.put(f"/v1/users/{namesake.jid}/contacts/{ben.jid}", {"subscription": "none", "one_sided": True})
        first.run("room", "affiliate", banning, ben.jid, "outcast")
        say(anns, team, "after the backup")
        report = follow(third, RESTORE_USER, ben.jid, backup)

    assert all(address in report for address in (blocker.jid, remover.jid, replaced.jid, banning, "far@far.test"))
    bens = log_in(second, ben)
    lost = dict.fromkeys([blocker.jid, remover.jid, replaced.jid, "far@far.test"], "none")
    assert roster(bens) == {ann.jid: "both"} | lost
    assert roster(anns) == {ben.jid: "both"}
    others = [roster(log_in(first, account)) for account in (blocker, remover, namesake)]
    assert others == [{ben.jid: "none"}, {}, {ben.jid: "none"}]
    bens.send("<presence/>")
    anns.send("<presence/>")
    while name(stanza := anns.receive()) != "presence" or stanza.get("from") != bens.jid:
        pass
    bundle = request(anns, "get", f"<pubsub xmlns='{PUBSUB}'><items node='{BUNDLE}'/></pubsub>", ben.jid)
    assert bundle.findtext(".//{*}bundle") == "public keys"
    assert fetch(url) == content
    assert "before the backup" in texts(api, f"/v1/users/{ben.jid}")
    assert [members(api, room)[ben.jid] for room in (team, banning, notes)] == ["member", "outcast", "owner"]
    assert texts(api, f"/v1/rooms/{team}") == ["after the backup"] and texts(api, f"/v1/rooms/{notes}") == ["a note"]

    # Repeating the command must not undo what happens after the restore.
    first.run("room", "affiliate", team, ben.jid, "none")
    assert "exists" in first.run("restore", "--user", ben.jid, backup, fails=True)
    assert ben.jid not in members(api, team)


# Promise 22.
@pytest.mark.quick
def test_a_destroyed_room_comes_back_without_an_erased_member(nodes, api, backup):
    first, second, third = nodes
    ann, ben, erased = map(first.add_user, ["ann", "ben", "erased"])
    room = new_room(first, ann, ben, erased)
    say(log_in(first, ann), room, "kept")
    say(log_in(first, erased), room, "erased words")
    first.run("backup", backup)
    assert "exists" in first.run("restore", "--room", room, backup, fails=True)
    first.run("user", "erase", erased.jid)
    second.run("room", "destroy", room)

    follow(third, RESTORE_ROOM, room, backup)

    assert members(api, room) == {ann.jid: "owner", ben.jid: "member"}
    assert texts(api, f"/v1/rooms/{room}") == ["kept"]
    assert "--undo-erasure" in first.run("restore", "--user", erased.jid, backup, fails=True)
    assert erased.jid not in first.run("user", "list")
    first.run("restore", "--user", erased.jid, "--undo-erasure", backup)
    assert members(api, room)[erased.jid] == "member"


def test_adding_the_files_later_does_not_undo_a_removal_from_a_room(nodes, api, backup):
    node = nodes[0]
    ann, ben = node.add_user("ann"), node.add_user("ben")
    room = new_room(node, ann, ben)
    url = upload(log_in(node, ben), b"a file")
    node.run("backup", backup)
    node.run("user", "delete", ben.jid)
    node.run("restore", "--user", ben.jid, "--no-files", backup)
    assert members(api, room)[ben.jid] == "member"
    node.run("room", "affiliate", room, ben.jid, "none")
    node.run("restore", "--user", ben.jid, backup)
    assert fetch(url) == b"a file" and ben.jid not in members(api, room)


def test_private_rooms_are_listed_and_rejoined_only_on_request(nodes, api, backup):
    node = nodes[0]
    ann, ben = node.add_user("ann"), node.add_user("ben")
    lobby, board = new_room(node, ann, ben), new_room(node, ann, ben)
    node.run("room", "set", board, "membersonly=true")
    node.run("backup", backup)
    node.run("user", "delete", ben.jid)

    report = node.run("restore", "--user", ben.jid, backup)
    assert f"private room {board}" in report and lobby not in report
    assert ben.jid in members(api, lobby) and ben.jid not in members(api, board)

    node.run("room", "affiliate", lobby, ben.jid, "none")
    node.run("restore", "--user", ben.jid, "--rejoin-rooms", backup)
    assert ben.jid not in members(api, lobby) and ben.jid in members(api, board)
    assert "exists" in node.run("restore", "--user", ben.jid, "--rejoin-rooms", backup, fails=True)


def test_a_name_that_has_a_new_owner_or_is_not_in_the_backup_is_refused(nodes, backup):
    node = nodes[0]
    ben = node.add_user("ben")
    node.run("backup", backup)
    node.run("user", "delete", ben.jid)
    namesake = node.add_user(Account(ben.jid, "another person"))
    assert "another account" in node.run("restore", "--user", ben.jid, backup, fails=True)
    log_in(node, namesake)
    assert "before the deletion" in node.run("restore", "--user", f"nobody@{DOMAIN}", backup, fails=True)


def test_an_import_after_the_deletion_repairs_both_rosters(nodes, api, tmp_path):
    node = nodes[0]
    ann, ben = node.add_user("ann"), node.add_user("ben")
    api.put(f"/v1/users/{ben.jid}/contacts/{ann.jid}", {"subscription": "to"})
    node.run("export", "--user", ben.jid, tmp_path / "ben.xml")
    node.run("user", "delete", ben.jid)
    node.run("import", "--only", ben.jid, tmp_path / "ben.xml")
    assert (roster(log_in(node, ben)), roster(log_in(node, ann))) == ({ann.jid: "to"}, {ben.jid: "from"})
