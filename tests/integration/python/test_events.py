"""The event log and the audit log, on three nodes with each store."""

import concurrent.futures
import contextlib
import json
import secrets
import signal
import subprocess

import pytest

from harness import postgres
from harness.api import API, Api, create_key
from harness.client import Client, register, session
from harness.endpoint import Account
from harness.node import Cluster, Node, free_address
from harness.wait import until
from harness.xmpp import ENABLE, bind2, chat, registration

pytestmark = pytest.mark.gate

OTHER = "other.test"
ADMIN = Account("root@localhost", "the password of root")
CONFIG = (
    API + f'xmpp = {{ domains = ["localhost", "{OTHER}"], admins = ["{ADMIN.jid}"] }}\nevents.undelivered_after_s = 1\n'
)


@contextlib.contextmanager
def store(kind):
    """Yields the database, if any, and its configuration."""
    if kind == "embedded":
        yield None, ""
        return
    if not postgres.is_installed():
        pytest.skip("PostgreSQL is not installed: apt install postgresql")
    with postgres.Postgres(free_address(), "fsync = off") as database:
        database.sql("CREATE DATABASE chat")
        yield database, database_config(database, "chat")


def database_config(database, name):
    return (
        f'storage = {{ backend = "postgres", url = "{database.url(name)}" }}\nupload.url = "https://{{address}}:5281"\n'
    )


@pytest.fixture(scope="module", params=["embedded", "postgres"])
def cluster(request, tmp_path_factory):
    with store(request.param) as (_, config), Cluster(tmp_path_factory.mktemp("events"), CONFIG + config) as started:
        started.nodes[1].run("events", "enable", "all")
        yield started


@pytest.fixture(scope="module")
def api(cluster):
    return Api(cluster.nodes[2], create_key(cluster.nodes[0], name="shop"))


class Reader:
    """Reads the events that are numbered from now on."""

    def __init__(self, api, **query):
        self.api, self.query, self.events = api, query, []
        self.after = api.get("/v1/events", after="now")["next"]

    def poll(self):
        batch = self.api.get("/v1/events", after=self.after, wait=1, **self.query)
        self.after = batch["next"]
        self.events += batch["items"]

    def until(self, kind, **data):
        """Reads up to the first event of this kind with these fields, and returns it."""

        def find():
            found = [event for event in self.events if event["type"] == kind and data.items() <= event["data"].items()]
            return found[0] if found else self.poll()

        return until(find, f"the event {kind} {data}")

    def about(self, subject):
        return [event for event in self.events if event.get("subject") == str(subject)]


def new_user(api, domain="localhost"):
    account = Account(f"user-{secrets.token_hex(6)}@{domain}", "a password")
    api.put(f"/v1/users/{account.jid}", {"password": account.password})
    return account


def online(node, account, *children):
    client = session(node, account, bind2(*children), then=("<presence/>",))
    client.sync()
    return client


def send(api, sender, to, body):
    return api.post("/v1/messages", {"from": sender, "to": to, "body": body})["id"]


def new_room(api, members):
    room = f"room-{secrets.token_hex(6)}@conference.localhost"
    api.put(f"/v1/rooms/{room}", {"members": [{"user": user} for user in members]})
    return room


def enter(client, room, nick):
    client.send(f"<presence to='{room}/{nick}'><x xmlns='http://jabber.org/protocol/muc'/></presence>")
    client.wait_for("{jabber:client}subject")


def test_the_life_of_an_account_is_in_order_and_names_the_key(cluster, api):
    reader, first = Reader(api, kinds="account,roster"), cluster.nodes[0]
    ann, ben = register(Client(first).open()), new_user(api)
    client = online(first, ann)
    client.ask("set", registration(ann._replace(password="another password")))
    client.send(f"<presence to='{ben.jid}' type='subscribe'/>")
    assert reader.until("roster.changed", user=ben.jid)["data"] == {
        "user": ben.jid,
        "contact": ann.jid,
        "subscription": None,
        "pending_out": False,
        "pending_in": True,
    }
    for disabled in (True, True, False):
        api.put(f"/v1/users/{ann.jid}", {"disabled": disabled})
    api.delete(f"/v1/users/{ann.jid}")
    last = reader.until("account.deleted", user=ann.jid)
    assert [(event["type"], event.get("apikey")) for event in reader.about(ann.jid)] == [
        ("account.created", None),
        ("account.password_changed", None),
        ("roster.changed", None),
        ("account.disabled", "shop"),
        ("account.enabled", "shop"),
        ("account.deleted", "shop"),
    ]
    assert last["specversion"] == "1.0" and last["id"] and last["source"] and last["time"].endswith("Z")


# Promise 13.
def test_each_message_has_one_event_in_the_order_of_each_archive(cluster, api):
    reader, users = Reader(api, kinds="message.stored", limit=37), [new_user(api) for _ in cluster.nodes]
    start, clients = reader.after, [session(node, user, bind2()) for node, user in zip(cluster.nodes, users)]
    for number in range(30):
        for own, client in enumerate(clients):
            client.chat(users[(own + 1 + number % 2) % 3].jid, f"{own}:{number}")
    for own in range(3):
        reader.until("message.stored", body=f"{own}:29")
    for user in users:
        told = [event["data"]["id"] for event in reader.events if user.jid in event["data"]["users"]]
        assert told == [message["id"] for message in api.items(f"/v1/users/{user.jid}/messages")] and len(told) == 60
    again = Api(cluster.nodes[1], api.key).get("/v1/events", after=start, kinds="message.stored", limit=500)["items"]
    assert again == reader.events and len({event["id"] for event in again}) == len(again)
    assert api.get("/v1/events", after=again[4]["cursor"], kinds="message.stored", limit=1)["items"] == [again[5]]


def test_a_repeated_send_has_one_event_and_a_retraction_takes_its_text(api):
    reader, ann, ben = Reader(api, kinds="message.stored,message.retracted"), new_user(api), new_user(api)
    start, message = reader.after, {"from": ann.jid, "to": ben.jid, "body": "<oops> & \u0085", "json": [1]}
    (id,) = {api.request("POST", "/v1/messages", message, {"Idempotency-Key": ann.jid}).json["id"] for _ in range(2)}
    stored = reader.until("message.stored", id=id)
    assert stored["apikey"] == "shop" and message.items() <= stored["data"].items()
    api.post("/v1/retractions", {"from": ann.jid, "to": ben.jid, "id": id})
    assert reader.until("message.retracted", id=id)["apikey"] == "shop"
    events = [event for event in api.get("/v1/events", after=start)["items"] if event["data"].get("id") == id]
    assert [event["type"] for event in events].count("message.stored") == 1 and "oops" not in json.dumps(events)


@pytest.mark.quick
def test_the_life_of_a_room_is_in_order(cluster, api):
    reader, ann = Reader(api, kinds="room"), new_user(api)
    room, client = new_room(api, [ann.jid]), online(cluster.nodes[0], ann)
    enter(client, room, "Ann")
    client.send(f"<presence to='{room}/Ann'><show>away</show></presence>")
    client.send(f"<message to='{room}' type='groupchat'><body>hello</body></message>", f"<presence to='{room}/Anna'/>")
    own = reader.until("room.message", room=room, body="hello", nick="Ann", **{"from": ann.jid})
    reader.until("room.joined", room=room, nick="Anna")
    api.post("/v1/retractions", {"from": room, "to": room, "id": own["data"]["id"]})
    api.put(f"/v1/rooms/{room}/members/{ann.jid}", {"affiliation": "outcast"})
    api.delete(f"/v1/rooms/{room}")
    reader.until("room.destroyed", room=room)

    def detail(data):
        return data.get("affiliation") or data.get("nick")

    assert [(event["type"], detail(event["data"]), event.get("apikey")) for event in reader.about(room)] == [
        ("room.created", None, "shop"),
        ("room.affiliation", "member", "shop"),
        ("room.joined", "Ann", None),
        ("room.message", "Ann", None),
        ("room.left", "Ann", None),
        ("room.joined", "Anna", None),
        ("room.retracted", None, "shop"),
        ("room.message", None, "shop"),
        ("room.affiliation", "outcast", "shop"),
        ("room.left", "Anna", "shop"),
        ("room.destroyed", None, "shop"),
    ]


def test_a_message_is_undelivered_for_absent_users_and_dead_connections(cluster, api):
    reader = Reader(api, kinds="message.undelivered")
    ann, absent, silent = (new_user(api) for _ in range(3))
    # This client never acknowledges, like a phone in a tunnel.
    phone, sender = online(cluster.nodes[0], silent, ENABLE), session(cluster.nodes[2], ann, bind2())
    sender.send(f"<message to='{absent.jid}' type='chat'><received xmlns='urn:xmpp:receipts' id='1'/></message>")
    sender.send(chat(absent.jid, "one"), chat(silent.jid, "two"))
    assert reader.until("message.undelivered", users=[silent.jid])["data"]["body"] == "two"
    assert [event["data"]["body"] for event in reader.about(absent.jid)] == ["one"] and phone.body() == "two"


@pytest.mark.slow
def test_a_text_in_a_room_names_its_absent_members(cluster, api):
    reader = Reader(api, kinds="message.undelivered")
    author, present, asleep, absent = (new_user(api) for _ in range(4))
    room = new_room(api, [author.jid, present.jid, asleep.jid, absent.jid, "somebody@elsewhere.test"])
    api.put(f"/v1/rooms/{room}/members/{author.jid}", {"affiliation": "owner"})
    owner = online(cluster.nodes[0], author)
    owner.send(
        f"<iq to='{room}' type='set' id='1'><query xmlns='http://jabber.org/protocol/muc#admin'>"
        "<item affiliation='member' jid='invented@localhost'/></query></iq>"
    )
    until(lambda: "invented@localhost" in str(api.get(f"/v1/rooms/{room}/members")))
    client, phone = online(cluster.nodes[0], present), online(cluster.nodes[1], asleep, ENABLE)
    enter(client, room, "present")
    enter(phone, room, "asleep")
    phone.drop()
    until(lambda: api.node.rows("session", "list", asleep.jid)[0].get("detached"))
    id = send(api, author.jid, room, "anybody?")
    event = reader.until("message.undelivered", room=room, id=id, body="anybody?")
    assert sorted(event["data"]["users"]) == sorted([asleep.jid, absent.jid]) and event["apikey"] == "shop"


def test_disabled_users_are_in_no_undelivered_event(cluster, api):
    reader = Reader(api, kinds="message.undelivered")
    author, disabled, absent = (new_user(api) for _ in range(3))
    room = new_room(api, [author.jid, disabled.jid, absent.jid])
    api.put(f"/v1/users/{disabled.jid}", {"disabled": True})
    session(cluster.nodes[0], author, bind2()).chat(disabled.jid, "hello")
    until(lambda: api.get(f"/v1/users/{disabled.jid}/delivery")["waiting"])
    id = send(api, author.jid, room, "anybody?")
    assert reader.until("message.undelivered", room=room, id=id)["data"]["users"] == [absent.jid]
    assert not reader.about(disabled.jid)


@pytest.mark.slow
def test_a_text_in_a_room_names_members_who_have_not_acknowledged_it(cluster, api):
    reader = Reader(api, kinds="message.undelivered")
    author, silent, reached = (new_user(api) for _ in range(3))
    room = new_room(api, [author.jid, silent.jid, reached.jid])
    phones = [online(node, silent, ENABLE) for node in cluster.nodes]
    devices = [online(cluster.nodes[1], reached, ENABLE), online(cluster.nodes[2], reached)]
    for client in phones + devices:
        enter(client, room, "silent" if client in phones else "reached")
    id = send(api, author.jid, room, "anybody?")
    assert reader.until("message.undelivered", room=room, id=id)["data"]["users"] == [silent.jid]


def test_a_member_who_has_read_a_text_is_not_named(tmp_path):
    with Node(tmp_path, API + "events.undelivered_after_s = 3600") as node:
        node.run("events", "enable", "message")
        api = Api(node)
        reader, (author, member) = Reader(api, kinds="message.undelivered"), (new_user(api) for _ in range(2))
        room = new_room(api, [author.jid, member.jid])
        read, unread = (send(api, author.jid, room, text) for text in ("read", "unread"))
        api.post(f"/v1/users/{member.jid}/conversations/{room}/read", {"id": read})
        node.configure("events.undelivered_after_s = 1")
        node.run("reload")
        assert reader.until("message.undelivered", id=unread)["data"]["users"] == [member.jid]
        assert len(reader.events) == 1


def test_json_that_is_too_deep_for_a_reader_is_only_in_the_xml(cluster, api):
    reader, (ann, ben) = Reader(api), (new_user(api) for _ in range(2))
    client = online(cluster.nodes[0], ann)
    for depth in (32, 33):
        client.send(chat(ben.jid, str(depth), f"<json xmlns='urn:xmpp:json:0'>{'[' * depth}{']' * depth}</json>"))
    usual, deep = (reader.until("message.stored", body=body, to=ben.jid)["data"] for body in ("32", "33"))
    assert usual["json"] and not deep.get("json") and "[" * 33 in deep["xml"]


def test_a_key_sees_only_its_domains_and_scopes(cluster, api):
    node, reader = cluster.nodes[0], Reader(api)
    plain = Api(node, create_key(node, "--scope", "events:read"))
    limited = Api(node, create_key(node, "--scope", "all", "--domain", OTHER))
    start, ann, ben, olga = reader.after, new_user(api), new_user(api), new_user(api, OTHER)
    send(api, ann.jid, new_room(api, [ann.jid]), "internal")
    send(api, ann.jid, ben.jid, "internal")
    reader.until("message.stored", id=send(api, ann.jid, olga.jid, "for Olga"))

    events = limited.get("/v1/events", after=start, kinds="account,message.stored,room,audit")["items"]
    assert [(event["type"], event["subject"]) for event in events] == [
        ("account.created", olga.jid),
        ("message.stored", olga.jid),
    ]
    assert {"body": "for Olga", "users": [olga.jid]}.items() <= events[1]["data"].items()
    text = json.dumps(plain.get("/v1/events", after=start, limit=500))
    assert ben.jid in text and not any(word in text for word in ("internal", "for Olga", "audit.action"))
    for key, query in ((plain, "kinds=audit"), (limited, "kinds=audit"), (limited, "domain=localhost")):
        assert key.request("GET", f"/v1/events?{query}").error == "forbidden"
    for query in ("after=x", "after=1-", "kinds=", "kinds=rooms", "wait=26"):
        assert api.request("GET", f"/v1/events?{query}").error == "invalid"
    for cursor in ("1-1", f"{start.split('-')[0]}-{2**64 - 1}"):
        assert api.request("GET", f"/v1/events?after={cursor}").status == 410


def test_waiting_polls_leave_the_key_free_and_all_get_the_event(api):
    ann, after = new_user(api), api.get("/v1/events", after="now")["next"]

    def poll():
        return api.get("/v1/events", after=after, kinds="account.disabled", wait=25)["items"]

    with concurrent.futures.ThreadPoolExecutor(20) as pool:
        polls = [pool.submit(poll) for _ in range(20)]
        for _ in range(20):
            api.get(f"/v1/users/{ann.jid}")
        assert not any(one.done() for one in polls)
        api.put(f"/v1/users/{ann.jid}", {"disabled": True})
        assert {one.result()[0]["subject"] for one in polls} == {ann.jid}


@pytest.mark.quick
def test_the_audit_log_has_changes_with_their_callers_and_no_secrets(cluster, api):
    node, reader = cluster.nodes[1], Reader(api, kinds="audit")
    root, ann = session(node, node.add_user(ADMIN), bind2()), new_user(api)
    assert api.request("PUT", "/v1/users/nobody@elsewhere.test", {"password": "refused"}).status >= 400
    send(api, ann.jid, ann.jid, "a text")
    key = create_key(node, name="second")
    begin = "<command xmlns='http://jabber.org/protocol/commands' node='http://jabber.org/protocol/admin#disable-user'"
    sid = root.ask("set", f"{begin}/>", "localhost")[0].attrib["sessionid"]
    form = f"<x xmlns='jabber:x:data' type='submit'><field var='accountjids'><value>{ann.jid}</value></field></x>"
    root.ask("set", f"{begin} sessionid='{sid}'>{form}</command>", "localhost")
    node.run("reload")
    node.run("events", "disable", "audit")
    api.delete("/v1/keys/second")
    node.run("events", "enable", "audit")
    reader.until("audit.action", targets=["+audit"])

    actions = [event["data"] for event in reader.events]
    actions = actions[[action["targets"] for action in actions].index([ADMIN.jid]) :]
    operator = actions[0]["caller"]
    assert [(one["operation"], one["role"], one["caller"], one["targets"]) for one in actions] == [
        ("put_user", "operator", operator, [ADMIN.jid]),
        ("put_user", "key", "shop", [ann.jid]),
        ("put_user", "key", "shop", []),
        ("create_key", "operator", operator, ["second"]),
        ("put_user", "administrator", ADMIN.jid, [ann.jid]),
        ("reload", "operator", operator, []),
        ("switch_event_kinds", "operator", operator, ["-audit"]),
        ("switch_event_kinds", "operator", operator, ["+audit"]),
    ]
    assert [one["outcome"] for one in actions] == ["ok", "ok", "invalid"] + ["ok"] * 5
    assert operator != "unknown" and actions[0]["node"] == "node-1"
    assert not any(secret in json.dumps(reader.events) for secret in (ADMIN.password, ann.password, key, "a text"))


@pytest.mark.slow
def test_the_command_line_follows_the_log_and_it_goes_on_without_a_node(cluster, api):
    node = api.node
    after = api.get("/v1/events", after="now")["next"]
    command = node.command("events", "--follow", "--json", "--kind", "account.created", "--after", after)
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as follower:
        try:
            users = [new_user(api).jid]
            assert any(json.loads(line)["subject"] == users[0] for line in follower.stdout)
        finally:
            follower.kill()
    for other in cluster.nodes:
        other.end(signal.SIGTERM)
        node = next(one for one in cluster.nodes if one is not other)
        users.append(node.add_user().jid)
        until(lambda node=node: users[-1] in node.run("events", "--kind", "account"))
        cluster.start()
    subjects = [event["subject"] for event in node.rows("events", "--kind", "account.created", "--after", after)]
    assert subjects[-4:] == users


def test_a_change_without_a_majority_is_made_and_recorded_later(cluster, api):
    reader, (*others, node) = Reader(api, kinds="audit"), cluster.nodes
    for other in others:
        other.end()
    node.run("log-level", "info")
    cluster.start()
    until(lambda: api.request("GET", "/v1/event-kinds").status == 200)
    assert reader.until("audit.action", operation="set_log_filter")["data"]["node"] == "node-2"


def subjects(node, *options):
    return [event["subject"] for event in node.rows("events", "--kind", "account", *options)]


@pytest.mark.parametrize("kind", ["embedded", "postgres"])
@pytest.mark.slow
def test_kinds_begin_off_and_old_cursors_get_410(kind, tmp_path):
    with store(kind) as (database, config):
        with Node(tmp_path / "first", API + config + "events.max_bytes = 4096") as node:
            api = Api(node)
            new_user(api)
            assert not any(row["enabled"] for row in node.rows("events", "kinds"))
            assert "account.created" in node.run("events", "enable", "accounts", fails=True)
            node.run("events", "enable", "account.created", "message.stored", "audit")
            ann = new_user(api)
            assert until(lambda: subjects(node)) == [ann.jid]
            old = api.get("/v1/events", after="now")["next"]
            session(node, ann, bind2()).chat(ann.jid, *map(str, range(100)))
            until(lambda: api.request("GET", f"/v1/events?after={old}").error == "gone")
            assert subjects(node) == [] and len(node.rows("events", "--kind", "audit")) == 2
            assert api.get("/v1/events", after=old, kinds="audit")["next"]

            ben = new_user(api)
            (event,) = until(lambda: node.rows("events", "--kind", "account"))
            node.run("backup", tmp_path / "backup")
            if database:
                node.end(signal.SIGTERM)
                until(lambda: database.sql("SELECT count(*) FROM pg_stat_activity WHERE datname = 'chat'") == "0")
                database.sql("CREATE DATABASE copy TEMPLATE chat")
                node.start()
                new_user(api)
                node.end()
                node.configure(database_config(database, "copy"))
                node.start()
                assert api.request("GET", f"/v1/events?after={event['cursor']}").error == "gone"

    with Node(tmp_path / "second", API) as restored:
        restored.run("restore", tmp_path / "backup")
        api = Api(restored)
        carl = new_user(api)
        until(lambda: subjects(restored) == [ben.jid, carl.jid])
        assert restored.rows("events", "--kind", "account")[0]["id"] == event["id"]
        assert api.request("GET", f"/v1/events?after={event['cursor']}").error == "gone"


def test_messages_from_and_to_another_server_have_events(tmp_path):
    addresses = {domain: free_address() for domain in ("one.test", "two.test")}
    hosts = json.dumps([f"{domain}={address}:5269" for domain, address in addresses.items()])
    config = f"""{API}[federation]
        enabled = true
        listen = ["{{address}}:5269"]
        listen_tls = []
        hosts = {hosts}
        ca = "{tmp_path / "partners.pem"}"
        """
    one, two = (Node(tmp_path / domain, config, domain, address) for domain, address in addresses.items())
    (tmp_path / "partners.pem").write_text(one.ca.path.read_text() + two.ca.path.read_text())
    with one, two:
        apis = [Api(node, create_key(node, name=node.domain)) for node in (one, two)]
        for api in apis:
            api.post("/v1/event-kinds", {"enable": ["message.stored"]})
        readers, (ann, ben) = [Reader(api) for api in apis], [new_user(api, api.node.domain) for api in apis]
        send(apis[0], ann.jid, ben.jid, "hello")
        for reader, user, key in zip(readers, (ann, ben), ("one.test", None)):
            event = reader.until("message.stored", to=ben.jid, body="hello", users=[user.jid], **{"from": ann.jid})
            assert event.get("apikey") == key and reader.events == [event]
