"""With default settings, rooms and files last as long as their messages, and a retraction leaves nothing behind."""

import datetime
import secrets
import urllib.error

import pytest

from harness import postgres
from harness.api import API, Api
from harness.backups import UPLOADS, fetch, upload
from harness.endpoint import DOMAIN
from harness.mucsub import BODY, MUC, SERVICE, App
from harness.node import Node
from harness.wait import until
from harness.xmpp import outcome

pytestmark = pytest.mark.gate

POSTS = 250
CONFIG = f"{API}\n{UPLOADS}rooms.archive_messages = {POSTS}\nrooms.messages_per_minute = 0\n"
RETRACT = "<retract xmlns='urn:xmpp:message-retract:1' id='{}'/>"


@pytest.fixture(scope="module", params=postgres.both_stores())
def node(request, tmp_path_factory):
    directory = tmp_path_factory.mktemp("kept")
    with postgres.store_config(request.param) as storage, Node(directory, CONFIG + storage) as node:
        yield node


@pytest.fixture(scope="module")
def api(node):
    return Api(node)


def new_room(owner):
    room = f"{secrets.token_hex(4)}@{SERVICE}"
    owner.join(room, "Owner")
    form = "<x xmlns='jabber:x:data' type='submit'/>"
    assert outcome(owner.ask("set", f"<query xmlns='{MUC}#owner'>{form}</query>", room)) == "result"
    return room


def post(app, room, body, more=""):
    """Returns the id that the room has given the message."""
    app.post(room, body, more)
    return app.until(f".[@id='{body}']").find("{urn:xmpp:sid:0}stanza-id").get("id")


def chat(app, to, message_id, content):
    app.client.send(f"<message to='{to.jid}' type='chat' id='{message_id}'>{content}</message>")
    app.sync()


def posts(api, room):
    return [it["body"] for it in api.items(f"/v1/rooms/{room}/messages") if it.get("body")]


def exists(api, room):
    return api.request("GET", f"/v1/rooms/{room}").status == 200


def is_served(url):
    try:
        return bool(fetch(url))
    except urllib.error.HTTPError:
        return False


def attachment(url):
    return f"<x xmlns='jabber:x:oob'><url>{url}</url></x>"


# Promise 35.
def test_an_empty_room_stays_only_if_it_has_history_or_members(node, api):
    ann = App(node, node.add_user())
    with_history, with_member, unused = (new_room(ann) for _ in range(3))
    post(ann, with_history, "the plan")
    node.run("room", "affiliate", with_member, node.add_user().jid, "member")

    for room in (with_history, with_member, unused):
        ann.leave(room, "Owner")
    until(lambda: not exists(api, unused), "the unused room has ended")
    assert exists(api, with_member)
    assert posts(api, with_history) == ["the plan"]


# Promise 35.
def test_markers_displace_no_posts(node, api):
    ann = App(node, node.add_user())
    room = new_room(ann)
    first = post(ann, room, "first")
    marker = f"<displayed xmlns='urn:xmpp:chat-markers:0' id='{first}'/>"
    for _ in range(6):
        ann.client.send(*[f"<message to='{room}' type='groupchat'>{marker}</message>"] * 50)
        ann.sync()
    post(ann, room, "second")
    assert posts(api, room) == ["first", "second"]
    assert [it["messages"] for it in node.rows("room", "list") if it["room"] == room] == [2 + POSTS]


# Promise 35.
def test_a_file_lasts_as_long_as_the_archive(node):
    ann = App(node, node.add_user())
    upload(ann.client, b"photo")
    (file,) = node.rows("file", "list", "--owner", ann.jid)
    left = datetime.date.fromisoformat(file["expires"][:10]) - datetime.datetime.now(datetime.timezone.utc).date()
    assert left.days in (364, 365)


def test_a_retraction_deletes_a_file_with_the_last_message_that_its_owner_has_sent_it_in(node):
    ann, ben = (App(node, node.add_user()) for _ in range(2))
    url = upload(ann.client, b"photo")
    room = new_room(ann)
    node.run("room", "affiliate", room, ben.jid, "member")
    chat(ann, ben, "sent", f"<body>{url}</body>{attachment(url)}")
    posted = post(ann, room, "posted", attachment(url))
    chat(ben, ann, "forwarded", f"<body>{url}</body>")

    chat(ben, ann, "r1", RETRACT.format("forwarded"))
    chat(ann, ben, "r2", RETRACT.format("sent"))
    ben.until(".[@id='r2']")
    assert is_served(url)

    post(ann, room, "r3", RETRACT.format(posted))
    until(lambda: not is_served(url), "the deletion of the file")


def test_a_purge_deletes_the_files_of_its_messages(node):
    spammer = App(node, node.add_user())
    url = upload(spammer.client, b"spam")
    room = new_room(spammer)
    post(spammer, room, "spam", attachment(url))
    node.run("room", "purge", room, spammer.jid)
    until(lambda: not is_served(url), "the deletion of the file")


@pytest.mark.parametrize("recipient_archives", ["always", "never"])
def test_a_retraction_needs_no_archive_of_its_sender(node, recipient_archives):
    ann, ben = (App(node, node.add_user()) for _ in range(2))
    for app, default in ((ann, "never"), (ben, recipient_archives)):
        assert outcome(app.ask("set", f"<prefs xmlns='urn:xmpp:mam:2' default='{default}'/>")) == "result"
    ben.client.send("<presence type='unavailable'/>")
    ben.sync()

    chat(ann, ben, "m0", "<body>a secret</body><origin-id xmlns='urn:xmpp:sid:0' id='origin'/>")
    for number in range(1, 60):
        chat(ann, ben, f"m{number}", "<body>later</body>")
    chat(ann, ben, "retraction", RETRACT.format("origin"))

    ben.client.send("<presence/>")
    ben.until(".[@id='retraction']")
    assert {it.findtext(BODY) for it in ben.messages + ben.archive()} == {"later", None}


def test_imported_posts_belong_to_their_author_but_not_to_a_later_namesake(node, api, tmp_path):
    ann, ben = node.add_user(), node.add_user()
    node.run("user", "delete", ben.jid)
    node.add_user(ben)
    room = f"{secrets.token_hex(4)}@{SERVICE}"
    stamp = (datetime.datetime.now(datetime.timezone.utc) - datetime.timedelta(days=2)).strftime("%Y-%m-%dT%H:%M:%SZ")
    results = "".join(
        f"<result xmlns='urn:xmpp:mam:2' id='old-{number}' author='{user.jid}'><forwarded xmlns='urn:xmpp:forward:0'>"
        f"<delay xmlns='urn:xmpp:delay' stamp='{stamp}'/><message xmlns='jabber:client' type='groupchat' "
        f"from='{room}/Old'><body>imported {number}</body></message></forwarded></result>"
        for number, user in enumerate((ann, ben))
    )
    (tmp_path / "room.xml").write_text(
        f"<server-data xmlns='urn:xmpp:pie:0'><room xmlns='urn:althing:export:0' jid='{room}'>"
        f"<x xmlns='jabber:x:data' type='submit'><field var='FORM_TYPE'><value>{MUC}#roomconfig</value></field></x>"
        f"<query xmlns='{MUC}#admin'><item jid='owner@{DOMAIN}' affiliation='outcast'/></query>"
        f"<archive xmlns='urn:xmpp:pie:0#mam'>{results}</archive></room></server-data>"
    )
    node.run("import", tmp_path / "room.xml")

    for user, is_author in ((ann, True), (ben, False)):
        folder = tmp_path / user.jid
        node.run("export", "--user", user.jid, "--personal", folder)
        assert ("imported" in (folder / "data.xml").read_text()) == is_author

    first, second = App(node, ann), App(node, ben)
    first.join(room, "Ann")
    second.join(room, "Ben")
    second.post(room, "refused", RETRACT.format("old-1"))
    assert outcome(second.until(".[@id='refused']")) == "forbidden"
    post(first, room, "retracted", RETRACT.format("old-0"))
    assert posts(api, room)[0] == "imported 1"


def test_a_temporary_room_is_restored(node, api, tmp_path):
    ann = App(node, node.add_user())
    room = new_room(ann)
    node.run("room", "set", room, "persistentroom=false")
    post(ann, room, "kept")
    node.run("backup", tmp_path / "backup")
    ann.leave(room, "Owner")
    until(lambda: not exists(api, room), "the room has ended")

    until(
        lambda: node.execute("restore", "--room", room, tmp_path / "backup", code=None).returncode == 0, "the restore"
    )
    assert posts(api, room) == ["kept"]
