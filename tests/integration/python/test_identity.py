"""Account ids and credential generations, on three nodes."""

import secrets
import signal

import pytest

from harness import xmpp
from harness.api import API, Api
from harness.client import Client, session
from harness.console import Visitor
from harness.endpoint import DOMAIN, Account
from harness.node import Cluster
from harness.released import RELEASED, ReleasedNode
from harness.wait import until
from harness.xmpp import bind2, name, outcome

pytestmark = pytest.mark.gate

ADMIN = Account(f"root@{DOMAIN}", "secret")


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("identity"), f'{API}\nxmpp.admins = ["{ADMIN.jid}"]') as started:
        yield started.nodes


@pytest.fixture(scope="module")
def api(nodes):
    return Api(nodes[0])


def put(api, account, **fields):
    api.put(f"/v1/users/{account.jid}", {"password": account.password} | fields)
    return account


def suspend(api, account):
    for disabled in (True, False):
        put(api, account, disabled=disabled)


def replace(api, account):
    until(lambda: api.delete(f"/v1/users/{account.jid}")["waiting_for"] is None, "the deletion")
    put(api, account)


def revoke(api, account):
    api.delete(f"/v1/users/{account.jid}/devices")


def change_password(api, account):
    put(api, account, password="another")


def create_room(node, owner):
    room = f"room-{secrets.token_hex(4)}@conference.{DOMAIN}"
    node.run("room", "create", room, "--owner", owner.jid)
    return room


def enter(node, account, room, *features):
    """The client, and the subject that it gets."""
    client = session(node, account, bind2(*features))
    client.send(f"<presence to='{room}/{account.user}'><x xmlns='http://jabber.org/protocol/muc'/></presence>")
    return client, client.wait_for("{jabber:client}subject")


def say(client, room, content):
    id = secrets.token_hex(4)
    client.send(f"<message to='{room}' type='groupchat' id='{id}'>{content}</message>")
    return client.wait_for(f".[@id='{id}']")


def is_resumed(node, account, client):
    stream = Client(node).open().authenticate(account)
    stream.send(xmpp.resume(client.sasl_result.find(".//{*}enabled").get("id")))
    return name(stream.next("resumed", "failed")) == "resumed"


def author(message):
    return message.find("{*}occupant-id").get("id")


def retraction(message):
    return f"<retract xmlns='urn:xmpp:message-retract:1' id='{message.find('{*}stanza-id').get('id')}'/>"


@pytest.mark.parametrize("change", [suspend, replace, revoke, change_password])
def test_a_revocation_reaches_the_console_and_streams_that_have_not_bound_yet(nodes, api, change):
    put(api, ADMIN)
    browser = Visitor(nodes[1])
    browser.post("/console/login", user=ADMIN.jid, password=ADMIN.password)
    assert browser.get("/console/users").status == 200
    streams = [Client(nodes[2]).open().authenticate(ADMIN, mechanism) for mechanism in ("PLAIN", "SCRAM-SHA-256")]
    change(api, ADMIN)
    until(lambda: browser.get("/console/users").status == 303, "the end of the console session")
    for stream in streams:
        assert name(stream.bind().stream_error()[0]) == "not-authorized"


def test_a_revoked_stream_reads_nothing_by_resuming(nodes, api):
    ann, ben = put(api, Account.unique("ann")), put(api, Account.unique("ben"))
    room = create_room(nodes[0], ann)
    (speaker, _), (phone, _) = enter(nodes[0], ann, room), enter(nodes[1], ben, room, xmpp.ENABLE)
    phone.drop()
    stream = Client(nodes[2]).open().authenticate(ben)
    # The phone's session has to outlast the change, so that there is something to resume.
    put(api, ben, password="another", keep_sessions=True)
    say(speaker, room, "<body>secret</body>")
    stream.send(xmpp.resume(phone.sasl_result.find(".//{*}enabled").get("id")))
    stream.next("failed")
    assert name(stream.bind().stream_error()[0]) == "not-authorized"


def test_a_session_with_the_old_password_cannot_take_the_account_back(nodes, api):
    ann = put(api, Account.unique("ann"))
    thief = session(nodes[1], ann, bind2())
    put(api, ann, password="second", keep_sessions=True)
    for payload in (xmpp.registration(ann), "<query xmlns='jabber:iq:register'><remove/></query>"):
        assert outcome(thief.ask("set", payload)) == "not-authorized"
    session(nodes[2], Account(ann.jid, "second"), bind2()).sync()


def test_only_the_session_that_changes_the_password_continues(nodes, api):
    ann = put(api, Account.unique("ann"))
    owner, others = session(nodes[0], ann, bind2(xmpp.ENABLE)), [session(node, ann, bind2()) for node in nodes]
    for password in ("second", "third"):
        assert owner.register(Account(ann.jid, password)) == "result"
    assert [name(other.stream_error()[0]) for other in others] == ["not-authorized"] * 3
    owner.drop()
    assert is_resumed(nodes[1], Account(ann.jid, "third"), owner)


@pytest.mark.skipif(not RELEASED, reason="needs ALTHING_RELEASED, the binary of an earlier release")
def test_a_password_change_ends_sessions_on_nodes_of_the_last_release(tmp_path):
    with Cluster(tmp_path, kind=ReleasedNode) as cluster:
        new, old, _ = cluster.nodes
        ann = old.add_user()
        new.change_release(is_upgraded=True)
        cluster.start()
        owner, other = session(new, ann, bind2()), session(old, ann, bind2())
        assert owner.register(Account(ann.jid, "second")) == "result"
        assert name(other.stream_error()[0]) == "not-authorized"
        owner.sync()


def test_an_administrators_command_ends_all_sessions_of_the_account_but_its_own(nodes, api):
    def change(account):
        command = "<command xmlns='http://jabber.org/protocol/commands' node='{}' {}>{}</command>"
        node = "http://jabber.org/protocol/admin#change-user-password"
        id = admin.ask("set", command.format(node, "", ""), DOMAIN)[0].get("sessionid")
        values = {"accountjid": account.jid, "password": "another"}
        fields = "".join(f"<field var='{var}'><value>{value}</value></field>" for var, value in values.items())
        form = f"<x xmlns='jabber:x:data' type='submit'>{fields}</x>"
        assert outcome(admin.ask("set", command.format(node, f"sessionid='{id}'", form), DOMAIN)) == "result"

    ann = put(api, Account.unique("ann"))
    admin = session(nodes[0], put(api, ADMIN), bind2())
    laptop, anns = session(nodes[1], ADMIN, bind2()), session(nodes[1], ann, bind2())
    change(ann)
    laptop.sync()
    assert name(anns.stream_error()[0]) == "policy-violation"
    change(ADMIN)
    assert name(laptop.stream_error()[0]) == "not-authorized"
    admin.sync()


def test_the_session_that_changed_the_password_survives_the_shutdown_of_its_node(nodes, api):
    ann = put(api, Account.unique("ann"))
    phone = session(nodes[2], ann, xmpp.agent("phone"), xmpp.request_token("HT-SHA-256-NONE"), bind2(xmpp.ENABLE))
    assert phone.register(Account(ann.jid, "second")) == "result"
    phone.drop()
    nodes[2].end(signal.SIGTERM)
    try:
        assert is_resumed(nodes[0], Account(ann.jid, "second"), phone)
    finally:
        nodes[2].start()


def test_messages_wait_for_a_disabled_account(nodes, api):
    ann, ben = put(api, Account.unique("ann")), put(api, Account.unique("ben"), disabled=True)
    sender = session(nodes[1], ann, bind2())
    sender.chat(ben.jid, "meanwhile")
    until(lambda: api.items(f"/v1/users/{ann.jid}/messages"), "the commit")
    put(api, ben, disabled=False)
    assert session(nodes[2], ben, bind2(), then=("<presence/>",)).body() == "meanwhile"


def test_the_next_holder_of_a_name_is_another_author(nodes, api):
    ann, ben = put(api, Account.unique("ann")), put(api, Account.unique("ben"))
    room = create_room(nodes[0], ann)
    api.put(f"/v1/rooms/{room}/members/{ben.jid}", {"affiliation": "admin"})
    first, _ = enter(nodes[1], ben, room)
    decision = say(first, room, "<body>decision</body>")
    suspend(api, ben)
    first, _ = enter(nodes[1], ben, room)
    assert author(say(first, room, "<subject>topic</subject>")) == author(decision)

    replace(api, ben)
    second, subject = enter(nodes[2], ben, room)
    assert outcome(say(second, room, retraction(decision))) == "forbidden"
    correction = f"<replace xmlns='urn:xmpp:message-correct:0' id='{decision.get('id')}'/>"
    forged = say(second, room, f"<body>forged</body>{correction}")
    assert author(forged) != author(decision) == author(subject)
    assert outcome(say(second, room, retraction(forged))) == "groupchat"
    archive = str(api.items(f"/v1/rooms/{room}/messages"))
    assert "decision" in archive and "forged" not in archive
    api.post("/v1/messages", {"from": ben.jid, "to": room, "body": "posted"})
    assert author(second.wait_for("{jabber:client}body")) == author(forged)


def test_the_next_holder_of_a_name_cannot_change_pubsub_items(nodes, api):
    def ask(client, request):
        return outcome(
            client.ask("set", f"<pubsub xmlns='http://jabber.org/protocol/pubsub'>{request}</pubsub>", ann.jid)
        )

    ann, ben = put(api, Account.unique("ann")), put(api, Account.unique("ben"))
    fields = "".join(f"<field var='pubsub#{it}_model'><value>open</value></field>" for it in ("access", "publish"))
    create = f"<create node='board'/><configure><x xmlns='jabber:x:data' type='submit'>{fields}</x></configure>"
    assert ask(session(nodes[0], ann, bind2()), create) == "result"
    publish = "<publish node='board'><item id='a'><note xmlns='urn:example'/></item></publish>"
    retract = "<retract node='board'><item id='a'/></retract>"
    first = session(nodes[1], ben, bind2())
    assert [ask(first, request) for request in (publish, retract, publish, publish)] == ["result"] * 4
    replace(api, ben)
    second = session(nodes[2], ben, bind2())
    assert [ask(second, request) for request in (publish, retract)] == ["forbidden"] * 2


@pytest.mark.slow
def test_occupant_ids_survive_the_move_of_a_room(nodes, api):
    ann = put(api, Account.unique("ann"))
    # Each room is on the node that stops with a probability of a third.
    rooms = [create_room(nodes[0], ann) for _ in range(8)]
    clients = {room: enter(nodes[0], ann, room)[0] for room in rooms}
    before = {room: say(client, room, "<body>before</body>") for room, client in clients.items()}
    nodes[2].end(signal.SIGTERM)
    try:
        for room, client in clients.items():
            assert author(say(client, room, retraction(before[room]))) == author(before[room])
    finally:
        nodes[2].start()
