"""Archives and conversations through the HTTP API, with messages that real clients have sent."""

import secrets

import pytest

from harness.api import API, Api, create_key
from harness.client import Client, register
from harness.node import Cluster, Node
from harness.postgres import both_stores, store_config
from harness.released import ReleasedNode, needs_release
from harness.wait import until
from harness.xmpp import PING, outcome

pytestmark = pytest.mark.gate

CONFIG = API + 'xmpp.domains = ["localhost", "other.localhost"]\nrooms.messages_per_minute = 0\n'
# Low enough for tests to exceed.
CONFIG += "limits.pubsub_items = 10\n"
MDS = "urn:xmpp:mds:displayed:0"
INBOX = "urn:xmpp:inbox:1"
MUC = "http://jabber.org/protocol/muc"
STORE = "<store xmlns='urn:xmpp:hints'/>"


@pytest.fixture(scope="module", params=both_stores())
def api(request, tmp_path_factory):
    with store_config(request.param) as store, Node(tmp_path_factory.mktemp("archives"), CONFIG + store) as started:
        yield Api(started)


class User:
    """A new account with one client. It sends no presence, so it gets only messages of rooms."""

    def __init__(self, api):
        self.api, self.client = api, Client(api.node).open()
        account = self.account = register(self.client)
        self.client.log_in(account)
        self.jid, self.path = account.jid, f"/v1/users/{account.jid}"

    def send(self, to, *contents, kind="chat"):
        """Sends messages, and waits until the last is archived. Returns the ids that the client has chosen."""
        ids = [secrets.token_hex(8) for _ in contents]
        for id, content in zip(ids, contents):
            content = content if content.startswith("<") else f"<body>{content}</body>"
            self.client.send(f"<message to='{to}' type='{kind}' id='{id}'>{content}</message>")
        path = f"/v1/rooms/{to}" if kind == "groupchat" else self.path

        def is_archived():
            newest = self.api.get(f"{path}/messages", order="newest_first", limit=1)["items"]
            # Only the start tag counts: a tombstone names its retraction before that is archived.
            return newest and ids[-1] in newest[0]["xml"].partition(">")[0]

        until(is_archived, "the message in the archive")
        return ids

    def messages(self, **query):
        return self.api.items(f"{self.path}/messages", **query)

    def conversations(self, **query):
        items = self.api.items(f"{self.path}/conversations", **query)
        assert all(item["unread_is_exact"] for item in items)
        return [(item["with"], item["last_message"]["body"], item["unread"]) for item in items]

    def publish_position(self, chat, stanza_id):
        node = "urn:xmpp:mds:displayed:0"
        position = f"<stanza-id xmlns='urn:xmpp:sid:0' by='{self.jid}' id='{stanza_id}'/>"
        payload = f"<displayed xmlns='{node}'>{position}</displayed>"
        publish = f"<publish node='{node}'><item id='{chat}'>{payload}</item></publish>"
        request = f"<pubsub xmlns='http://jabber.org/protocol/pubsub'>{publish}</pubsub>"
        assert outcome(self.client.ask("set", request)) == "result"

    def published_position(self, chat):
        items = f"<items node='{MDS}'><item id='{chat}'/></items>"
        answer = self.client.ask("get", f"<pubsub xmlns='http://jabber.org/protocol/pubsub'>{items}</pubsub>")
        return answer.find(".//{*}stanza-id").attrib

    def mark_read(self, chat, **body):
        return self.api.post(f"{self.path}/conversations/{chat}/read", body)["changed"]

    def create_room(self, *members):
        room = f"{secrets.token_hex(6)}@conference.localhost"
        self.enter(room, "owner")
        self.configure(room, persistentroom=1)
        for member in members:
            self.api.put(f"/v1/rooms/{room}/members/{member.jid}", {})
        return room

    def enter(self, room, nick):
        self.client.send(f"<presence to='{room}/{nick}'><x xmlns='{MUC}'/></presence>")
        self.client.wait_for("{jabber:client}subject")

    def configure(self, room, **options):
        values = {"FORM_TYPE": f"{MUC}#roomconfig"} | {f"muc#roomconfig_{k}": v for k, v in options.items()}
        fields = "".join(f"<field var='{name}'><value>{value}</value></field>" for name, value in values.items())
        query = f"<query xmlns='{MUC}#owner'><x xmlns='jabber:x:data' type='submit'>{fields}</x></query>"
        assert outcome(self.client.ask("set", query, room)) == "result"

    def affiliate(self, room, member, affiliation):
        query = f"<query xmlns='{MUC}#admin'><item jid='{member.jid}' affiliation='{affiliation}'/></query>"
        assert outcome(self.client.ask("set", query, room)) == "result"


@pytest.fixture
def ann(api):
    return User(api)


@pytest.fixture
def ben(api):
    return User(api)


def marker(id, name="displayed"):
    return f"<{name} xmlns='urn:xmpp:chat-markers:0' id='{id}'/>"


def retraction(id):
    return f"<retract xmlns='urn:xmpp:message-retract:1' id='{id}'/><body>retracted</body>"


def bodies(messages):
    return [message["body"] for message in messages]


@pytest.mark.quick
def test_an_archive_is_paged_in_both_orders_by_contact_and_time(api, ann, ben):
    cat = User(api)
    ben.send(ann.jid, "1", "2")
    cat.send(ann.jid, "3")
    ann.send(ben.jid, "4", "5")
    messages = ann.messages(limit=2)
    assert bodies(messages) == list("12345")
    assert ann.messages(limit=2, order="newest_first") == messages[::-1]
    assert bodies(ann.messages(limit=1, **{"with": ben.jid})) == list("1245")
    assert bodies(ann.messages(after=messages[2]["id"])) == list("45")
    assert bodies(ann.messages(after=messages[2]["id"], order="newest_first")) == list("21")
    time = messages[2]["time"]
    assert ann.messages(start=time, limit=1) == [message for message in messages if message["time"] >= time]
    assert ann.messages(end=time, limit=1) == [message for message in messages if message["time"] <= time]
    assert ann.messages(start="9999-01-01T00:00:00Z", end="0001-01-01T00:00:00Z") == []
    assert [messages[0][name] for name in ("from", "to", "type")] == [ben.client.jid, ann.jid, "chat"]


def test_a_message_has_its_text_its_payload_or_its_retraction(ann, ben):
    payload = "<json xmlns='urn:xmpp:json:0'>{}</json>" + STORE
    ids = ben.send(ann.jid, "a &lt;b&gt; 😀", payload.format('{"n": [1]}'), payload.format("{"), "secret")
    ben.send(ann.jid, retraction(ids[-1]))
    text, data, broken, retracted, _ = ann.messages()
    assert (text["body"], text["json"], text["retracted"]) == ("a <b> 😀", None, False)
    assert (data["body"], data["json"], broken["json"]) == (None, {"n": [1]}, None)
    assert retracted["retracted"] and "secret" not in str(retracted)
    assert ann.conversations() == [(ben.jid, None, 3)]


def test_wrong_requests_are_named(api, ann):
    for path, error in {
        "/v1/users/nobody@localhost/messages": "not-found",
        "/v1/users/nobody@localhost/conversations": "not-found",
        "/v1/rooms/nothing@conference.localhost/messages": "not-found",
        f"{ann.path}/messages?after=%00": "not-found",
        f"{ann.path}/messages?with=@": "invalid",
        f"{ann.path}/messages?start=yesterday": "malformed",
        f"{ann.path}/conversations?after=x": "invalid",
    }.items():
        assert api.request("GET", path).error == error, path


@pytest.mark.quick
def test_markers_positions_and_answers_read_a_part_of_a_chat(ann, ben):
    ids = ben.send(ann.jid, *map(str, range(1, 31)))
    assert ann.conversations() == [(ben.jid, "30", 30)]
    assert ben.conversations() == [(ann.jid, "30", 0)]
    ann.send(ben.jid, marker(ids[29], "received"), marker("unknown"))
    ben.send(ann.jid, marker(ids[29]))
    assert ann.conversations() == [(ben.jid, "30", 30)]
    # A marker for an older message does not make newer ones unread again.
    ann.send(ben.jid, marker(ids[9]), marker(ids[2]))
    assert ann.conversations() == [(ben.jid, "30", 20)]
    ann.publish_position(ben.jid, ann.messages()[24]["id"])
    assert ann.conversations() == [(ben.jid, "30", 5)]
    ann.send(ben.jid, "answer")
    assert ann.conversations() == [(ben.jid, "answer", 0)]
    assert ann.conversations(unread_only=True) == []


def test_only_messages_with_content_count(ann, ben):
    omemo = "<encrypted xmlns='eu.siacs.conversations.axolotl'><header sid='1'/>{}</encrypted>" + STORE
    _, text, last = ben.send(ann.jid, omemo.format("<payload>AA==</payload>"), "text", "mistake")
    *_, correction = ben.send(
        ann.jid,
        retraction(last),
        omemo.format(""),
        "<apply-to xmlns='urn:xmpp:fasten:0' id='x'/><body>fallback</body>",
        "<received xmlns='urn:xmpp:receipts' id='x'/>",
        "<composing xmlns='http://jabber.org/protocol/chatstates'/>" + STORE,
        "<reactions xmlns='urn:xmpp:reactions:0' id='x'><reaction>👍</reaction></reactions>" + STORE,
        f"<body>Text</body><replace xmlns='urn:xmpp:message-correct:0' id='{text}'/>",
    )
    assert ann.conversations() == [(ben.jid, "Text", 2)]
    ann.send(ben.jid, marker(correction))
    assert ann.conversations() == [(ben.jid, "Text", 0)]


@pytest.mark.quick
def test_conversations_are_paged_by_their_last_messages_and_not_by_markers(api, ann):
    contacts = [User(api) for _ in range(12)]
    for contact in contacts[1:]:
        contact.send(ann.jid, "hello")
    times = {message["from"].partition("/")[0]: message["time"] for message in ann.messages()}
    expected = [(jid, "hello", 1) for jid in sorted(times, key=lambda jid: (times[jid], jid), reverse=True)]
    for contact in reversed(contacts[:10]):
        contact.send(ann.jid, marker("x"))
    for limit in (1, 5, 11, 100):
        assert ann.conversations(limit=limit) == expected

    listed, after = [], ""
    for _ in range(3):
        page = f"<set xmlns='http://jabber.org/protocol/rsm'><max>5</max>{after}</set>"
        fin = ann.client.ask("get", f"<inbox xmlns='{INBOX}'>{page}</inbox>")[0]
        assert fin.attrib == {"total": "11", "unread": "11", "all-unread": "11"}
        for message in ann.client.skipped:
            entry = message.find(f"{{{INBOX}}}entry")
            listed.append((entry.get("jid"), message.findtext(".//{*}body"), int(entry.get("unread"))))
        after = f"<after>{fin.findtext('.//{*}last')}</after>"
    assert listed == expected


def search(user, text, to=None, paging="", **fields):
    """One page of a search by XEP-0431: the bodies, and the answer."""
    fields |= {"FORM_TYPE": "urn:xmpp:mam:2", "{urn:xmpp:fulltext:0}fulltext": text}
    form = "".join(f"<field var='{var}'><value>{value}</value></field>" for var, value in fields.items())
    paging = f"<set xmlns='http://jabber.org/protocol/rsm'>{paging}</set>"
    query = f"<query xmlns='urn:xmpp:mam:2'><x xmlns='jabber:x:data' type='submit'>{form}</x>{paging}</query>"
    answer = user.client.ask("set", query, to)
    results = [message.find("{urn:xmpp:mam:2}result") for message in user.client.skipped]
    return [result.findtext(".//{*}body") for result in results if result is not None], answer


@pytest.mark.quick
def test_a_search_finds_words_in_the_archive_of_a_user(api, ann, ben):
    texts = ["Lunch in Z\u00fcrich?", "R&amp;D", "no lunch today", "ZURICH, after lunchtime", "100%"]
    ann.send(ben.jid, *texts, f"<body>x</body><thread>lunch</thread>{STORE}")
    for text, expected in [
        ("zurich LUNCH", [texts[0], texts[3]]),
        ("r&d", ["R&D"]),
        ("%", ["100%"]),
        ("amp", []),
        ("jabber", []),
    ]:
        assert bodies(ann.messages(text=text, limit=1)) == expected
        assert bodies(ann.messages(text=text, limit=1, order="newest_first")) == expected[::-1]
        found, answer = search(ann, text.replace("&", "&amp;"))
        assert (found, answer[0].get("complete"), answer.find(".//{*}count")) == (expected, "true", None)
    assert len(ann.messages(text=" ")) == 6
    assert search(ann, "lunch", **{"with": "nobody@localhost"})[0] == []
    found, answer = search(ann, "lunch", paging="<max>2</max><before/>")
    assert (found, answer[0].get("complete")) == (texts[2:4], None)
    assert search(ann, "lunch", paging=f"<before>{answer.findtext('.//{*}first')}</before>")[0] == texts[:1]
    assert outcome(search(ann, "lunch", ben.jid)[1]) == "forbidden"
    assert outcome(search(ann, "a " * 17)[1]) == "bad-request"
    assert api.request("GET", f"{ann.path}/messages?text={'a' * 1025}").error == "invalid"


def find_versions(user: User, ids: list[str], to: str | None = None) -> list[str] | str:
    """The bodies of the messages that have or correct one of the ids, or the error."""
    values = "".join(f"<value>{id}</value>" for id in ids)
    form = "<field var='FORM_TYPE'><value>urn:xmpp:mam:2</value></field>"
    form += f"<field var='{{urn:althing:versions:0}}ids'>{values}</field>"
    query = f"<query xmlns='urn:xmpp:mam:2'><x xmlns='jabber:x:data' type='submit'>{form}</x></query>"
    result = outcome(user.client.ask("set", query, to))
    found = [message.findtext("{urn:xmpp:mam:2}result//{*}body") for message in user.client.skipped]
    return [body for body in found if body] if result == "result" else result


@pytest.mark.parametrize("kind", ["chat", "groupchat"])
def test_a_query_finds_the_versions_of_a_message(ann: User, ben: User, kind: str) -> None:
    room = ann.create_room() if kind == "groupchat" else None
    peer = room or ben.jid
    origin = "<origin-id xmlns='urn:xmpp:sid:0' id='a&amp;&apos;b'/>"
    first, _ = ann.send(peer, "1111", f"<body>other</body>{origin}", kind=kind)
    correction = f"<body>2222</body><replace xmlns='urn:xmpp:message-correct:0' id='{first}'/>"
    reply = f"<body>why id='{first}'?</body><reply xmlns='urn:xmpp:reply:0' id='{first}'/>"
    ann.send(peer, correction, reply, kind=kind)

    assert find_versions(ann, [first], room) == ["1111", "2222"]
    assert find_versions(ann, ["unknown", "a&amp;&apos;b"], room) == ["other"]
    assert find_versions(ann, ["x"] * 1001, room) == "bad-request"


def test_a_search_continues_through_a_long_room_archive(api, ann, ben):
    room = ben.create_room()
    ben.send(room, "first needle", *["hay"] * 1050, "last needle", kind="groupchat")
    path = f"/v1/rooms/{room}/messages"
    assert bodies(api.items(path, text="needle")) == ["first needle", "last needle"]
    assert bodies(api.items(path, text="needle", order="newest_first")) == ["last needle", "first needle"]
    found, answer = search(ben, "needle", room)
    # The number of pages depends on the speed of the machine.
    while not answer[0].get("complete"):
        more, answer = search(ben, "needle", room, f"<after>{answer.findtext('.//{*}last')}</after>")
        found += more
    assert found == ["first needle", "last needle"]
    assert search(ann, "first", room)[0] == ["first needle"], "a reader need not be an occupant"
    ben.configure(room, membersonly=1)
    assert outcome(search(ann, "needle", room)[1]) == "forbidden"


@pytest.mark.quick
def test_a_room_has_an_archive_and_is_a_conversation_of_its_members(api, ann, ben):
    room = ben.create_room(ann)
    ben.send(room, "1", "2", "3", "4", kind="groupchat")
    messages = api.items(f"/v1/rooms/{room}/messages", limit=3)
    assert bodies(messages) == list("1234")
    assert [messages[0][name] for name in ("from", "author", "type")] == [f"{room}/owner", ben.jid, "groupchat"]
    assert api.items(f"/v1/rooms/{room}/messages", limit=1, order="newest_first") == messages[::-1]
    assert api.items(f"/v1/rooms/{room}/messages", **{"with": ann.jid}) == []
    assert (ann.conversations(), ben.conversations()) == ([(room, "4", 4)], [(room, "4", 0)])

    ann.publish_position(room, messages[0]["id"])
    assert ann.conversations() == [(room, "4", 3)]
    ann.enter(room, "ann")
    ann.send(room, marker(messages[2]["id"]), kind="groupchat")
    ben.send(f"{room}/ann", "private")
    assert (ann.conversations(), ben.conversations()) == ([(room, "4", 1)], [(room, "4", 0)])

    ben.configure(room, passwordprotectedroom=1, roomsecret="secret")
    assert ann.conversations() == []
    ben.configure(room, passwordprotectedroom=0, roomsecret="")
    assert ann.conversations() == [(room, "4", 1)]
    ben.affiliate(room, ann, "outcast")
    assert ann.conversations() == []


def test_the_first_page_has_the_unread_total_of_all_conversations(api, ann, ben):
    def first_page():
        page = api.get(f"{ann.path}/conversations", limit=1)
        assert page["unread_total_is_exact"]
        return page

    assert first_page()["unread_total"] == 0
    room = ben.create_room(ann)
    ben.send(room, "one", "two", kind="groupchat")
    ben.send(ann.jid, "three")
    page = first_page()
    assert ([item["unread"] for item in page["items"]], page["unread_total"]) == ([1], 3)
    assert api.get(f"{ann.path}/conversations", after=page["next"])["unread_total"] is None

    ann.mark_read(room)
    assert first_page()["unread_total"] == 1


def test_a_key_of_one_domain_sees_no_room_of_another(api, ann):
    room = "team@conference.other.localhost"
    api.node.run("room", "create", room, "--owner", ann.jid)
    ann.enter(room, "ann")
    ann.send(room, "hello", kind="groupchat")
    assert ann.conversations() == [(room, "hello", 0)]
    limited = Api(api.node, create_key(api.node, "--scope", "messages:read", "--domain", "localhost"))
    assert limited.items(f"{ann.path}/conversations") == []
    assert limited.request("GET", f"/v1/rooms/{room}/messages").error == "forbidden"


@pytest.mark.parametrize("api", ["embedded"], indirect=True)
@pytest.mark.slow
def test_a_count_that_ends_at_its_limit_says_so(api, ann, ben):
    room = ben.create_room(ann)
    # Large messages reach the limit sooner.
    for _ in range(86):
        ben.client.send(*[f"<message to='{room}' type='groupchat'><body>{'x' * 62_000}</body></message>"] * 8)
        for _ in range(8):
            ben.client.message()
    (item,) = api.items(f"{ann.path}/conversations")
    assert api.get(f"{ann.path}/conversations")["unread_total_is_exact"] is False
    assert not item["unread_is_exact"] and 600 < item["unread"] < 86 * 8
    fin = ann.client.ask("get", f"<inbox xmlns='{INBOX}' messages='false'/>")[0]
    assert fin.find("{*}at-least") is not None and ann.client.skipped[0].find("*/{*}at-least") is not None
    ann.publish_position(room, item["last_message"]["id"])
    assert [unread for *_, unread in ann.conversations()] == [0]


def post(api, sender, to, body=None, **more):
    return api.post("/v1/messages", {"from": sender, "to": to, "body": body} | more)["id"]


def write_from_new_contacts(api, user, count):
    """Returns the id of each contact's message."""
    contacts = [f"{secrets.token_hex(6)}@localhost" for _ in range(count)]
    for contact in contacts:
        api.put(f"/v1/users/{contact}", {})
    return {contact: post(api, contact, user.jid, "hello") for contact in contacts}


def test_read_positions_outlast_their_pep_items(api, ann):
    for contact, id in write_from_new_contacts(api, ann, 12).items():
        ann.publish_position(contact, id)
    assert [unread for *_, unread in ann.conversations()] == [0] * 12


def test_a_read_position_only_moves_forward_and_is_published(api, ann, ben):
    room = ben.create_room(ann)
    for chat, to in ((ben.jid, ann.jid), (room, room)):
        ids = [post(api, ben.jid, to, text) for text in "123"]
        assert [ann.mark_read(chat, id=ids[index]) for index in (1, 1, 0)] == [True, False, False]
        assert ann.published_position(chat) == {"by": to, "id": ids[1]}
        for outdated, published in ((ids[0], ids[1]), ("unknown", "unknown")):
            ann.publish_position(chat, outdated)
            assert ann.published_position(chat)["id"] == published
            assert ann.conversations(unread_only=True) == [(chat, "3", 1)]
        assert api.request("POST", f"{ann.path}/conversations/other@localhost/read", {"id": ids[2]}).status == 404
        assert ann.mark_read(chat)
        assert ann.conversations(unread_only=True) == []
    assert bodies(ben.messages()) == list("123")


def test_retracting_a_reply_makes_nothing_unread(ann, ben):
    ben.send(ann.jid, "question")
    ann.send(ben.jid, retraction(*ann.send(ben.jid, "reply")))
    assert ann.conversations() == [(ben.jid, "question", 0)]


@pytest.mark.parametrize("remover", ["author", "operator"])
def test_retracting_a_marked_message_makes_nothing_unread(api, ann, ben, remover):
    ann.client.send("<presence/>")
    ann.client.sync()
    _, id = ben.send(ann.jid, "first", "<body>second</body><origin-id xmlns='urn:xmpp:sid:0' id='origin'/>")
    ann.send(ben.jid, marker("origin"))
    if remover == "author":
        ben.send(ann.jid, retraction(id))
    else:
        api.delete(f"{ann.path}/messages/{ann.messages()[1]['id']}")
    assert ann.conversations() == [(ben.jid, "first", 0)]


def test_a_marker_counts_even_if_it_cannot_be_delivered(api, ann, ben):
    room = ben.create_room(ann)
    ann.client.send("<presence/>")
    in_chat, in_room = (post(api, ben.jid, to, "hello") for to in (ann.jid, room))
    ann.client.ask("set", f"<block xmlns='urn:xmpp:blocking'><item jid='{ben.jid}'/></block>")
    assert len(ann.conversations(unread_only=True)) == 2
    for to, kind, id in ((ben.jid, "chat", in_chat), (room, "groupchat", in_room)):
        ann.client.send(f"<message to='{to}' type='{kind}'>{marker(id)}</message>")
    until(lambda: not ann.conversations(unread_only=True), "both conversations are read")


def test_a_marker_in_a_room_is_activity_for_its_author_only(api, ann, ben):
    room = User(api).create_room(ann, ben)
    ann.enter(room, "ann")
    outside = Client(api.node).open().log_in(ann.account)
    for client in (outside, ben.client):
        client.send("<presence/>", "<presence to='conference.localhost'><rai xmlns='urn:xmpp:rai:0'/></presence>")
        client.ask("get", PING)

    def next_id(client):
        return client.wait_for("{*}rai/{*}activity[@id]").find("*/{*}activity").get("id")

    first = post(api, room, room, "1")
    assert next_id(outside) == next_id(ben.client) == first
    ann.send(room, marker(first), kind="groupchat")
    assert next_id(outside) == api.items(f"/v1/rooms/{room}/messages")[-1]["id"] != first
    assert post(api, room, room, "2") == next_id(ben.client)
    assert ann.conversations() == [(room, "2", 1)]


def test_absent_members_learn_the_new_name_of_a_room(api: Api, ann: User, ben: User) -> None:
    room = ben.create_room(ann)
    ann.client.send("<presence/>", "<presence to='conference.localhost'><rai xmlns='urn:xmpp:rai:0'/></presence>")
    ann.client.ask("get", PING)

    def next_name() -> str | None:
        return ann.client.wait_for("{*}rai/{*}activity[@name]").find("*/{*}activity").get("name")

    ben.configure(room, roomname="R&amp;D")
    assert next_name() == "R&D"
    api.put(f"/v1/rooms/{room}", {"options": {"name": "Research"}})
    assert next_name() == "Research"
    assert [item["unread"] for item in api.items(f"{ann.path}/conversations")] == [0]


def test_read_positions_survive_a_restore(tmp_path):
    with Node(tmp_path / "old", CONFIG) as old:
        api = Api(old)
        ann, ben = User(api), User(api)
        room = ben.create_room(ann)
        ben.affiliate(ben.create_room(), ann, "member")
        for chat, to in ((ben.jid, ann.jid), (room, room)):
            first, _ = (post(api, ben.jid, to, text) for text in "12")
            assert ann.mark_read(chat, id=first)
            # This leaves only the stored position.
            ann.publish_position(chat, "unknown")
        old.run("backup", tmp_path / "backup")
    with Node(tmp_path / "new", CONFIG) as new:
        new.run("restore", tmp_path / "backup")
        ann.api = Api(new)
        assert set(ann.conversations()) == {(ben.jid, "2", 1), (room, "2", 1)}


def test_a_recreated_account_has_no_conversations_or_stored_positions(api, ann, ben):
    room = ben.create_room(ann)
    for chat, to in ((ben.jid, ann.jid), (room, room)):
        assert ann.mark_read(chat, id=post(api, ben.jid, to, "hello"))
    api.delete(ann.path)
    until(lambda: api.request("PUT", ann.path, {}).status == 200)
    assert ann.conversations() == []
    api.put(f"/v1/rooms/{room}/members/{ann.jid}", {})
    assert ann.conversations() == [(room, "hello", 1)]


def test_the_position_of_a_private_chat_in_a_room_does_not_read_the_room(api, ann, ben):
    room = ben.create_room(ann)
    ann.publish_position(f"{room}/owner", post(api, ben.jid, room, "hello"))
    assert ann.conversations() == [(room, "hello", 1)]


def test_a_position_that_is_only_published_does_not_move_back(api, ann, ben):
    """A guest's position is only a PEP item, like those from an import or an earlier release."""
    room = ben.create_room()
    ids = [post(api, ben.jid, room, text) for text in "123"]
    ann.publish_position(room, ids[1])
    api.put(f"/v1/rooms/{room}/members/{ann.jid}", {})
    ann.publish_position(room, ids[0])
    assert ann.published_position(room)["id"] == ids[1]
    assert ann.conversations() == [(room, "3", 1)]


def test_a_marker_releases_pending_messages_and_a_reply_does_not(api, ann, ben):
    ids = [post(api, ben.jid, ann.jid, text) for text in "1234"]
    post(api, ann.jid, ben.jid, xml=marker(ids[1]))
    post(api, ann.jid, ben.jid, "reply")
    ann.client.send("<presence/>")
    assert [ann.client.body() for _ in range(2)] == ["3", "4"]


def test_a_marker_reads_a_notice_from_the_domain(api, ann):
    first, second = (post(api, "localhost", ann.jid, text) for text in "12")
    post(api, ann.jid, "localhost", xml=marker(first))
    assert ann.conversations() == [("localhost", "2", 1)]
    ann.client.send(f"<message to='localhost' type='chat'>{marker(second)}</message>")
    ann.client.sync()
    assert ann.conversations() == [("localhost", "2", 0)]


def test_only_the_author_edits_the_last_message(api, ann, ben):
    room = ben.create_room(ann)
    for chat, to in ((ben.jid, ann.jid), (room, room)):
        id = post(api, ben.jid, to, "original")
        replace = f"<replace xmlns='urn:xmpp:message-correct:0' id='{id}'/>"
        for sender, recipient, text in ((ben, to, "first"), (ben, to, "second"), (ann, chat, "forged")):
            post(api, sender.jid, recipient, text, xml=replace)
        item = next(item for item in api.items(f"{ann.path}/conversations") if item["with"] == chat)
        assert (item["last_message"]["id"], item["last_message"]["body"], item["edited"]) == (id, "second", True)


def test_a_chat_is_named_by_the_roster_or_a_visible_profile(api, ann, ben):
    def names():
        return [item["name"] for item in api.items(f"{ann.path}/conversations")]

    ben.send(ann.jid, "hello")
    api.put(f"{ben.path}/profile", {"full_name": "Ben <B>"})
    assert names() == ["Ben <B>"]
    api.put(f"{ben.path}/blocks/{ann.jid}")
    assert names() == [None]
    ann.client.ask("set", f"<query xmlns='jabber:iq:roster'><item jid='{ben.jid}' name='Boss'/></query>")
    assert names() == ["Boss"]


def test_a_room_is_listed_from_its_creation_to_its_end(api, ann):
    room = f"{secrets.token_hex(6)}@conference.localhost"
    # The second room has the same address, and must not inherit the read position.
    for _ in range(2):
        body = {"options": {"name": "Team"}, "members": [{"user": ann.jid}]}
        until(lambda body=body: api.request("PUT", f"/v1/rooms/{room}", body).status == 200)
        (item,) = api.items(f"{ann.path}/conversations")
        assert (item["name"], item["is_empty"], item["unread"]) == ("Team", True, 0)
        ann.client.ask("get", f"<inbox xmlns='{INBOX}'/>")
        (entry,) = ann.client.skipped[-1]
        assert (entry.get("id"), entry.findtext("{*}name")) == (None, "Team")
        post(api, room, room, "hello")
        assert ann.conversations() == [(room, "hello", 1)]
        assert ann.mark_read(room)
        api.delete(f"/v1/rooms/{room}")
        assert ann.conversations() == []


def test_another_user_cannot_force_a_room_into_the_list(api, ann, ben):
    room = ben.create_room()
    ben.send(room, "spam", kind="groupchat")
    for affiliation in ("member", "admin", "none", "owner"):
        ben.affiliate(room, ann, affiliation)
        assert ann.conversations() == []
    ann.enter(room, "ann")
    assert ann.conversations() == [(room, "spam", 1)]
    api.put(f"{ann.path}/blocks/{room}")
    assert ann.conversations() == []


def test_a_taken_nickname_silences_no_member(api, ann, ben):
    room, name = User(api).create_room(ann, ben), ben.jid.partition("@")[0]

    def reserve(user, nick):
        return api.request("PUT", f"/v1/rooms/{room}/members/{user.jid}", {"nick": nick}).error

    assert [reserve(ann, name), reserve(ben, name), reserve(ben, " ")] == [None, "conflict", "invalid"]
    post(api, ben.jid, room, "1")
    assert reserve(ann, "") is None
    post(api, ben.jid, room, "2")
    assert reserve(ben, "Seller") is None
    post(api, ben.jid, room, "3")
    senders = [message["from"] for message in api.items(f"/v1/rooms/{room}/messages")]
    assert senders == [f"{room}/{nick}" for nick in (f"{name} (2)", name, "Seller")]


@pytest.mark.parametrize("api", ["embedded"], indirect=True)
def test_a_page_counts_only_the_newest_conversations(api, ann):
    write_from_new_contacts(api, ann, 110)
    for size, is_exact in (("<max>5</max>", False), ("<max>0</max>", True), ("", True)):
        page = f"<set xmlns='http://jabber.org/protocol/rsm'>{size}</set>"
        fin = ann.client.ask("get", f"<inbox xmlns='{INBOX}'>{page}</inbox>")[0]
        assert (fin.get("total") == "110", fin.find("{*}at-least") is None) == (is_exact, is_exact)
        assert is_exact or fin.find("{*}more") is not None


@needs_release
@pytest.mark.slow
def test_conversations_stay_listed_and_read_during_a_rolling_upgrade(tmp_path):
    cluster = Cluster(tmp_path, CONFIG, kind=ReleasedNode)
    first, *others = cluster.nodes
    with cluster:
        first.change_release(is_upgraded=True)
        cluster.start()
        api = Api(first)
        ann, ben = User(api), User(api)
        room = ben.create_room()
        # A room to which another user has added the member is listed only after a visit.
        api.put(f"/v1/rooms/{room}/members/{ann.jid}", {})
        for chat, to in ((ben.jid, ann.jid), (room, room)):
            ids = [post(api, ben.jid, to, text) for text in "12"]
            ann.publish_position(chat, ids[0])
        expected = {(ben.jid, "2", 1), (room, "2", 1)}
        assert set(ann.conversations()) == expected
        for node in others:
            node.change_release(is_upgraded=True)
            cluster.start()
        first.until_switched()
        assert set(ann.conversations()) == expected
        assert ann.mark_read(room) and ann.mark_read(ben.jid)
        assert ann.conversations(unread_only=True) == []
