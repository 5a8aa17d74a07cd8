"""`user erase`, the removal of one message, and the exports for a user and of rooms, on both stores."""

import datetime
import secrets
import socket
import ssl
import stat
import urllib.request
from xml.etree import ElementTree

import pytest

from harness import postgres
from harness.api import API, Api, create_key
from harness.client import Client
from harness.endpoint import DOMAIN, Account
from harness.node import Cluster, Node, free_address
from harness.wait import TIMEOUT_S, until
from harness.xmpp import PING, chat, name, outcome

pytestmark = pytest.mark.gate

OTHER, FAR = "other.test", "far.test"
MUC, PUBSUB = "http://jabber.org/protocol/muc", "http://jabber.org/protocol/pubsub"
CONFIG = f"""{API}
    xmpp.domains = ["{DOMAIN}", "{OTHER}"]
    rooms.messages_per_minute = 0
    filters.rules = [{{ name = "pills", text = "cheap pills", action = "report" }}]
    upload.url = "https://{{address}}:5281"
    federation.enabled = true
    federation.listen = ["{{address}}:5269"]
    federation.listen_tls = []
    """


@pytest.fixture(scope="module", params=["embedded", "postgres"])
def nodes(request, tmp_path_factory):
    """Three nodes with the embedded store, or one with PostgreSQL in their place. The server of `FAR` never answers."""
    directory = tmp_path_factory.mktemp("erasure")
    with socket.create_server(("127.0.0.1", 0)) as silent:
        config = CONFIG + f'federation.hosts = ["{FAR}=127.0.0.1:{silent.getsockname()[1]}"]\n'
        if request.param == "embedded":
            with Cluster(directory, config) as cluster:
                yield cluster.nodes
            return
        if not postgres.is_installed():
            pytest.skip("PostgreSQL is not installed: apt install postgresql")
        with postgres.Postgres(free_address()) as database:
            storage = f'storage = {{ backend = "postgres", url = "{database.url("postgres")}" }}\n'
            with Node(directory, config + storage) as node:
                yield [node] * 3


def online(node, account):
    client = Client(node).open().log_in(account)
    client.send("<presence/>")
    return client


def request(client, kind, payload, to=None):
    answer = client.ask(kind, payload, to)
    assert outcome(answer) == "result", ElementTree.tostring(answer)
    return answer


def enter(client, room, nick, content=""):
    """Returns the history, and the message with the subject."""
    client.send(f"<presence to='{room}/{nick}'><x xmlns='{MUC}'/>{content}</presence>")
    messages = []
    while not messages or messages[-1].find("{*}subject") is None:
        if name(stanza := client.receive()) == "message" and stanza.get("from").startswith(room):
            messages.append(stanza)
    return messages


def create_room(owner, **options):
    room = f"{secrets.token_hex(4)}@conference.{DOMAIN}"
    enter(owner, room, "Owner")
    values = ({"persistentroom": 1} | options).items()
    fields = "".join(f"<field var='muc#roomconfig_{var}'><value>{value}</value></field>" for var, value in values)
    request(
        owner, "set", f"<query xmlns='{MUC}#owner'><x xmlns='jabber:x:data' type='submit'>{fields}</x></query>", room
    )
    return room


def say(client, room, content, count=1):
    """Returns the id of the last message in the archive."""
    last = secrets.token_hex(4)
    ids = [*range(count - 1), last]
    client.send(*(f"<message to='{room}' type='groupchat' id='{id}'>{content}</message>" for id in ids))
    while (echo := client.receive()).get("id") != last:
        pass
    return echo.find("{urn:xmpp:sid:0}stanza-id").get("id")


def upload(client, file_name, content):
    slot = f"<request xmlns='urn:xmpp:http:upload:0' filename='{file_name}' size='{len(content)}'/>"
    put = request(client, "get", slot, f"upload.{DOMAIN}").find(".//{*}put")
    headers = {header.get("name"): header.text for header in put} | {"Content-Type": "application/octet-stream"}
    sent = urllib.request.Request(put.get("url"), content, headers, method="PUT")
    # The certificate of a test node does not name its address.
    urllib.request.urlopen(sent, context=ssl._create_unverified_context(), timeout=TIMEOUT_S).close()


def publish(client, node, item, text):
    payload = f"<item id='{item}'><note xmlns='urn:example:note'>{text}</note></item>"
    request(
        client,
        "set",
        f"<pubsub xmlns='{PUBSUB}'><publish node='{node}'>{payload}</publish></pubsub>",
        f"pubsub.{DOMAIN}",
    )


def backup(node, folder):
    # An erasure can remove so many rows that --replace would keep the old backup.
    (folder / "backup").unlink(missing_ok=True)
    node.run("backup", folder / "backup")
    return (folder / "backup").read_bytes()


def texts(api, path):
    return [message["body"] for message in api.items(f"{path}/messages", limit=500)]


@pytest.mark.quick
def test_no_row_of_a_backup_has_a_text_of_an_erased_user(nodes, tmp_path):
    first, second, third = nodes
    api, words = Api(third), {}
    ann, ben, absent = first.add_user("ann"), first.add_user("ben"), first.add_user(Account(f"cy@{OTHER}", "a secret"))
    namesake = first.add_user(Account(f"jo{ann.jid}", "a secret"))
    anns, bens = online(first, ann), online(second, ben)

    def word(place):
        return words.setdefault(place, f"{place}-{secrets.token_hex(4)}")

    room, own_room, destroyed = create_room(bens, whois="anyone"), create_room(anns), create_room(anns)
    api.put(f"/v1/rooms/{room}/members/{ann.jid}", {"affiliation": "admin"})
    enter(anns, room, word("nickname"), f"<status>{word('status')}</status>")
    say(bens, room, "<body>before</body>")
    retracted = say(anns, room, "<body>retracted</body>")
    say(anns, room, f"<retract xmlns='urn:xmpp:message-retract:1' id='{retracted}'/><body>{word('fallback')}</body>")
    # More than a page.
    last_seen = say(anns, room, f"<body>{word('room')}</body>", count=520)
    say(anns, room, f"<subject>{word('subject')}</subject>")
    moderation = f"<retract xmlns='urn:xmpp:message-retract:1'/><reason>{word('moderation')}</reason>"
    spam = say(bens, room, "<body>spam</body>")
    request(anns, "set", f"<moderate xmlns='urn:xmpp:message-moderate:1' id='{spam}'>{moderation}</moderate>", room)
    say(bens, room, "<body>after</body>")
    say(anns, own_room, f"<body>{word('own room')}</body>")
    destruction = f"<destroy><reason>{word('destruction')}</reason></destroy>"
    request(anns, "set", f"<query xmlns='{MUC}#owner'>{destruction}</query>", destroyed)
    invitation = f"<invite to='{absent.jid}'><reason>{word('invitation')}</reason></invite>"
    anns.send(f"<message to='{room}'><x xmlns='{MUC}#user'>{invitation}</x></message>")
    # The tombstone of a private message keeps the nickname.
    enter(anns, other_room := create_room(bens), "Ann")
    anns.chat(f"{other_room}/Owner", word("private"))
    anns.chat(ben.jid, word("chat"), f"cheap pills {word('rule')}")
    anns.chat(absent.jid, word("offline"))
    anns.send(chat(absent.jid, word("unarchived"), "<no-permanent-store xmlns='urn:xmpp:hints'/>"))
    anns.send(f"<presence to='{absent.jid}' type='subscribe'><status>{word('subscription')}</status></presence>")
    anns.chat(f"dan@{FAR}", word("outbox"))
    report = (
        f"<report xmlns='urn:xmpp:reporting:1' reason='urn:xmpp:reporting:spam'><text>{word('report')}</text></report>"
    )
    request(anns, "set", f"<block xmlns='urn:xmpp:blocking'><item jid='eve@{FAR}'>{report}</item></block>")
    request(anns, "set", f"<vCard xmlns='vcard-temp'><FN>{word('vcard')}</FN></vCard>")
    upload(anns, word("file name"), word("file").encode())
    api.post("/v1/messages", {"from": ann.jid, "to": ben.jid, "body": word("api")})
    members = f"<affiliations node='news'><affiliation jid='{ann.jid}' affiliation='publisher'/></affiliations>"
    request(bens, "set", f"<pubsub xmlns='{PUBSUB}'><create node='news'/></pubsub>", f"pubsub.{DOMAIN}")
    request(bens, "set", f"<pubsub xmlns='{PUBSUB}#owner'>{members}</pubsub>", f"pubsub.{DOMAIN}")
    publish(bens, "news", "kept", "an item of ben")
    publish(anns, "news", "small", word("item"))
    publish(anns, "news", "large", word("large item") + "x" * 50_000)
    api.post("/v1/messages", {"from": ben.jid, "to": ann.jid, "body": "an answer"})
    api.post("/v1/messages", {"from": namesake.jid, "to": ben.jid, "body": "of another user"})

    def places():
        rows = backup(first, tmp_path)
        return {place for place, text in words.items() if text.encode() in rows}

    until(lambda: places() == words.keys(), "the store has each text")
    (preview,) = third.rows("user", "erase", ann.jid, "--dry-run")
    assert places() == words.keys()
    (result,) = second.rows("user", "erase", ann.jid)
    assert places() == set()
    counts = {"messages": 8, "room_messages": 524, "items": 2, "reports": 2, "stage": None, "next": None}
    assert [{field: output[field] for field in counts} for output in (preview, result)] == [counts] * 2
    assert api.request("GET", f"/v1/users/{ann.jid}").error == "not-found"

    assert [text for text in texts(api, f"/v1/users/{ben.jid}") if text] == ["an answer", "of another user"]
    messages = api.items(f"/v1/rooms/{room}/messages", limit=500)
    assert [message["body"] for message in messages if message["body"]] == ["before", "after"]
    assert ann.jid not in str(messages) and b"an item of ben" in backup(first, tmp_path)
    # A client that has read up to an erased message can continue.
    assert api.get(f"/v1/rooms/{room}/messages", after=last_seen)["items"][-1]["body"] == "after"
    say(bens, room, "<body>later</body>")
    *history, subject = enter(online(third, namesake), room, "Jo")
    assert [message.findtext("{*}body") for message in history[-2:]] == ["after", "later"]
    assert not subject.findtext("{*}subject")
    assert not any(text.encode() in ElementTree.tostring(message) for text in words.values() for message in history)
    assert first.run("user", "erase", ann.jid).endswith("messages: 0, in rooms: 0, pubsub items: 0, reports: 0\n")


def test_the_messages_of_a_deleted_user_stay_until_it_is_erased(nodes):
    first, second, _ = nodes
    api, ann, ben = Api(first), first.add_user("ann"), first.add_user("ben")
    anns, bens = online(first, ann), online(second, ben)
    room = create_room(bens)
    enter(anns, room, "Ann")
    say(anns, room, "<body>to all</body>")
    api.post("/v1/messages", {"from": ann.jid, "to": ben.jid, "body": "to ben"})
    first.run("user", "delete", ann.jid)
    assert texts(api, f"/v1/rooms/{room}") + texts(api, f"/v1/users/{ben.jid}") == ["to all", "to ben"]

    path = f"/v1/users/{ann.jid}/erasure"
    assert Api(first, create_key(first, "--scope", "users:write")).request("POST", path, {}).error == "forbidden"
    assert api.request("POST", path, {"after": "nonsense"}).error == "invalid"
    step = api.post(path, {})
    while step["next"]:
        step = api.post(path, {"after": step["next"]})
    assert texts(api, f"/v1/rooms/{room}") + texts(api, f"/v1/users/{ben.jid}") == [None, None]


def test_one_message_is_removed(nodes, tmp_path):
    first, second, _ = nodes
    api, ann, ben = Api(first), first.add_user("ann"), first.add_user(Account(f"ben@{OTHER}", "a secret"))
    sent = [api.post("/v1/messages", {"from": ann.jid, "to": ben.jid, "body": text}) for text in ("a mistake", "fine")]
    limited = Api(first, create_key(first, "--scope", "users:write", "--domain", OTHER))
    assert limited.request("DELETE", f"/v1/users/{ben.jid}/messages/{sent[0]['id']}").error == "forbidden"
    results = [second.rows("user", "remove-message", ben.jid, sent[0]["id"]) for _ in range(2)]
    assert [result["changed"] for (result,) in results] == [True, False]
    assert texts(api, f"/v1/users/{ann.jid}") == texts(api, f"/v1/users/{ben.jid}") == [None, "fine"]
    assert b"a mistake" not in backup(first, tmp_path)
    assert "no message with this id" in first.run("user", "remove-message", ann.jid, "other", fails=True)

    anns = online(first, ann)
    room = create_room(anns)
    mistake = say(anns, room, "<body>a mistake</body>")
    say(anns, room, "<body>fine</body>")
    second.run("room", "remove-message", room, mistake, "--reason", "Wrong room")
    assert anns.wait_for("{urn:xmpp:message-retract:1}retract").find("{*}retract").get("id") == mistake
    assert texts(api, f"/v1/rooms/{room}") == [None, "fine", None]
    assert api.delete(f"/v1/rooms/{room}/messages/{mistake}") == {"changed": False}
    assert api.request("DELETE", f"/v1/rooms/{room}/messages/other").error == "not-found"


def bodies(element):
    return [body.text for body in element.iterfind(".//{jabber:client}body")]


@pytest.mark.quick
def test_exports_for_a_user_and_of_rooms_and_groups(nodes, tmp_path):
    first, second, third = nodes
    api, ann, ben = Api(first), first.add_user("ann"), first.add_user("ben")
    anns, bens = online(first, ann), online(second, ben)
    room = create_room(bens, roomname="Team")
    enter(anns, room, "Ann")
    api.post("/v1/messages", {"from": ben.jid, "to": ann.jid, "body": "a chat"})
    for client, text in ((anns, "one"), (bens, "two"), (anns, "three")):
        say(client, room, f"<body>{text}</body>")
        request(client, "get", PING, DOMAIN)
    content = secrets.token_bytes(1_100_000)
    upload(anns, "../a picture.jpg", content)
    upload(bens, "of ben", b"ben")
    first.run("room", "set", room, "--password-stdin", stdin="door key")
    # While it is pending, the export has the chat twice.
    first.until_written()
    assert api.get(f"/v1/users/{ann.jid}/delivery")["waiting"] == 0

    folder = tmp_path / "ann"
    third.run("export", "--user", ann.jid, "--personal", folder)
    assert stat.S_IMODE(folder.stat().st_mode) == 0o700
    data = ElementTree.parse(folder / "data.xml")
    assert bodies(data) == ["a chat", "one", "three"] and data.find(".//{*}scram-credentials") is None
    (file,) = data.iterfind(".//{urn:althing:export:0}file")
    assert (folder / file.get("path")).read_bytes() == content
    assert "exists" in third.run("export", "--user", ann.jid, "--personal", folder, fails=True)
    assert (folder / "data.xml").exists()
    assert "no account" in third.run("export", "--user", f"no@{DOMAIN}", "--personal", tmp_path / "no", fails=True)
    assert not (tmp_path / "no").exists()

    def export(*options):
        return ElementTree.fromstring(first.run("export", "-", *options))

    whole = export("--room", room)
    assert [result.get("author") for result in whole.iterfind(".//{*}result")] == [ann.jid, ben.jid, ann.jid]
    assert whole.find(f".//{{*}}item[@jid='{ben.jid}']").get("affiliation") == "owner"
    assert whole.findtext(".//{*}field[@var='muc#roomconfig_roomname']/{*}value") == "Team"
    assert whole.find(".//{*}user") is None and b"door key" not in ElementTree.tostring(whole)
    stamps = {bodies(result)[0]: result.find(".//{*}delay").get("stamp") for result in whole.iterfind(".//{*}result")}
    in_period = [text for text, stamp in stamps.items() if stamp == stamps["two"]]
    assert bodies(export("--room", room, "--since", stamps["two"], "--until", stamps["two"])) == in_period
    day = datetime.date.fromisoformat(stamps["one"][:10])
    assert "one" in bodies(export("--rooms", "--since", day, "--until", day))
    assert bodies(export("--rooms", "--user", ann.jid, "--until", day - datetime.timedelta(days=1))) == []
    assert "no room" in first.run("export", "-", "--room", f"no@conference.{DOMAIN}", fails=True)

    first.run("group", "create", "R&D")
    first.run("group", "add", "R&D", ann.jid)
    assert export("--groups").find("{*}group[@name='R&D']/{*}member").get("jid") == ann.jid


def test_a_stopped_server_exports_the_files_of_a_user(tmp_path):
    with Node(tmp_path, 'upload.url = "https://{address}:5281"') as node:
        ann = node.add_user("ann")
        anns = online(node, ann)
        upload(anns, "kept", b"a file")
        upload(anns, "lost", b"another file")
    for path in (tmp_path / "data").rglob("*"):
        if path.is_file() and path.stat().st_size == len(b"another file") and path.read_bytes() == b"another file":
            path.unlink()
    errors = node.run("export", "--user", ann.jid, "--personal", tmp_path / "ann", fails=True)
    assert "lacks 1 of the uploaded files" in errors and (tmp_path / "ann/data.xml").exists()
    assert {path.name: path.read_bytes() for path in tmp_path.glob("ann/files/*/*")} == {"kept": b"a file"}
