"""Room subscriptions (MucSub) on one node. tests/interop/comparison/mucsub.py compares them with ejabberd's."""

from xml.etree import ElementTree

import pytest

from harness import xmpp
from harness.api import API, Api, create_key
from harness.endpoint import DOMAIN
from harness.mucsub import (
    BODY,
    INNER,
    MESSAGES,
    MUC,
    MUCSUB,
    NODES,
    SERVICE,
    SUBJECT,
    App,
    bodies,
    command,
    create_room,
    parts,
    subscribers,
)
from harness.node import Node
from harness.wait import until

LIMIT = 5
OTHER = "other.test"
COMPOSING = "<composing xmlns='http://jabber.org/protocol/chatstates'/>"
slow = pytest.mark.slow


@pytest.fixture(scope="module")
def api(tmp_path_factory):
    config = API + f"rooms.subscribers = {LIMIT}\nxmpp.domains = ['{DOMAIN}', '{OTHER}']"
    with Node(tmp_path_factory.mktemp("subscriptions"), config) as node:
        yield Api(node)


def online(api, name):
    return App(api.node, api.node.add_user(name))


def set_option(api, room, option, value):
    command(api, "change_room_option", **parts(room), option=option, value=value)


def affiliate(api, room, user, affiliation):
    command(api, "set_room_affiliation", **parts(room), jid=user.jid, affiliation=affiliation)


def group(api, **options):
    """A room whose owner Ann and member Ben are subscribed and online."""
    room = create_room(api, **options)
    ann, ben = online(api, "ann"), online(api, "ben")
    for app, nick, affiliation in ((ann, "Ann", "owner"), (ben, "Ben", "member")):
        affiliate(api, room, app, affiliation)
        app.subscribe(room, nick, MESSAGES, SUBJECT)
    return room, ann, ben


def say(app, room, body):
    """Posts as a subscriber, and waits for the author's own event."""
    app.post(room, body)
    return app.event(body)


def received_after_fence(api, room, author, reader):
    """Subscribes `reader` again, and returns all bodies that it has received before the room's next message."""
    affiliate(api, room, reader, "member")
    command(api, "subscribe_room", user=reader.jid, nick="Again", room=room, nodes=MESSAGES)
    say(author, room, "fence")
    reader.event("fence")
    return bodies(reader.messages)[:-1]


def refusal(api, name, /, **arguments):
    response = api.request("POST", f"/api/{name}", arguments)
    assert response.status == 400, response.json
    return response.json


def test_subscribers_post_and_receive_without_joining(api):
    room, ann, ben = group(api)
    desk = App(api.node, ben.account)
    assert ben.subscriptions() == [(room, "Ben", {MESSAGES, SUBJECT})]
    say(ann, room, "hello")
    for device in (ben, desk):
        event = device.event("hello")
        inner, id = event.find(INNER), event.get("id")
        assert (event.get("from"), event.get("to"), event.get("type", "normal")) == (room, ben.jid, "normal")
        assert (inner.get("from"), inner.get("to"), inner.get("type")) == (f"{room}/Ann", ben.jid, "groupchat")
        assert event.find(f"{{*}}event/{{*}}items[@node='{MESSAGES}']/{{*}}item").get("id") == id
        assert inner.find(f"{{urn:xmpp:sid:0}}stanza-id[@by='{room}']").get("id") == id
    assert command(api, "get_room_occupants", **parts(room)) == []

    ann.client.send(f"<message to='{room}' type='groupchat'><subject>Lunch</subject></message>")
    assert ben.until(f".//{{*}}items[@node='{SUBJECT}']").findtext(f"{INNER}/{{*}}subject") == "Lunch"
    assert [ben.unsubscribe(room), ben.unsubscribe(room)] == ["result", "result"]
    assert ben.subscriptions() == []
    assert ben.refusal(room, "too late") == "not-acceptable"


def test_an_absent_subscriber_gets_messages_but_no_chat_states(api):
    room, ann, ben = group(api)
    ben.client.close()
    say(ann, room, "first")
    ann.client.send(f"<message to='{room}' type='groupchat'>{COMPOSING}</message>")
    ann.until(f"{INNER}/{{*}}composing")
    say(ann, room, "second")
    ben = App(api.node, ben.account)
    ben.event("second")
    assert len(ben.messages) == 2 and bodies(ben.messages) == ["first", "second"]
    assert bodies(ben.archive()) == ["first", "second"]
    assert ben.event("first").find(f"{{urn:xmpp:sid:0}}stanza-id[@by='{ben.jid}']") is not None


def test_the_commands_accept_the_arguments_of_each_api_version(api):
    room = create_room(api)
    ann, ben, cleo, dan = (api.node.add_user(name) for name in ("ann", "ben", "cleo", "dan"))
    named = lambda account: {"user": account.user, "host": DOMAIN}
    both = [MESSAGES, SUBJECT]
    # ejabberd 18 has required a resource.
    oldest = {"user": f"{ann.jid}/any", "nick": "Ann", "room": room, "nodes": f"{MESSAGES}, {SUBJECT}"}
    assert command(api, "subscribe_room/v0", **oldest) == both
    assert command(api, "subscribe_room/v1", user=ann.jid, nick="Ann", room=room, nodes=both) == both
    assert command(api, "subscribe_room", **named(ben), nick="Ben", **parts(room), nodes=[MESSAGES]) == [MESSAGES]
    users = [{"jid": cleo.jid, "nick": "Cleo"}]
    assert command(api, "subscribe_room_many/v0", users=users, room=room, nodes=MESSAGES) == 0
    users = [{**named(dan), "nick": "Dan"}]
    assert command(api, "subscribe_room_many", users=users, **parts(room), nodes=both) == 0
    assert subscribers(api, room) == {ann.jid, ben.jid, cleo.jid, dan.jid}
    assert command(api, "get_user_subscriptions", **named(ann)) == [{"roomjid": room, "usernick": "Ann", "nodes": both}]
    assert command(api, "get_room_options", **parts(room))["allow_subscription"] == "true"

    for _ in range(2):
        assert command(api, "unsubscribe_room/v0", user=ann.jid, room=room) == 0
    assert command(api, "unsubscribe_room", **named(ben), **parts(room)) == 0
    assert set(command(api, "get_subscribers/v0", name=parts(room)["room"], service=SERVICE)) == {cleo.jid, dan.jid}
    assert command(api, "get_user_subscriptions", **named(ann)) == []


@pytest.mark.parametrize("affiliation", ["none", "outcast"])
def test_a_removed_or_banned_subscriber_gets_nothing_more(api, affiliation):
    room, ann, ben = group(api, members_only="true")
    say(ann, room, "before")
    affiliate(api, room, ben, affiliation)
    say(ann, room, "secret")
    assert ben.subscriptions() == [] and subscribers(api, room) == {ann.jid}
    assert ben.try_subscribe(room, "Ben") == {"none": "registration-required", "outcast": "forbidden"}[affiliation]
    assert ben.refusal(room, "still here") in ("not-acceptable", "forbidden")
    assert received_after_fence(api, room, ann, ben) == ["before"]
    assert bodies(ben.archive()) == ["before", "fence"]


def test_an_anonymous_room_stays_anonymous(api):
    room, ann, ben = group(api, anonymous="true")
    say(ann, room, "hello")
    ann.client.send(f"<message to='{room}' type='groupchat'><subject>Lunch</subject></message>")
    ann.client.chat(f"{room}/Ben", "private")
    ben.until(f"{INNER}/{{*}}subject")
    assert ben.until(f".[{BODY}='private']").get("from") == f"{room}/Ann"
    assert {(jid, nick) for jid, nick, _ in ben.subscriptions(room)} == {(None, "Ann"), (None, "Ben")}
    assert {jid for jid, _, _ in ann.subscriptions(room)} == {ann.jid, ben.jid}

    members = ben.ask("get", f"<query xmlns='{MUC}#admin'><item affiliation='owner'/></query>", room)
    ben.ask("set", "<query xmlns='urn:xmpp:mam:2'/>", room)
    seen = [members, *ben.archive(), *ben.messages]
    assert ann.account.user not in "".join(ElementTree.tostring(stanza, "unicode") for stanza in seen)
    assert ann.account.user not in api.node.run("export", "--user", ben.jid, "-")


@slow
def test_subscribing_to_an_anonymous_room_reveals_no_addresses(api):
    room, ann, _ = group(api, anonymous="true")
    stranger = online(api, "stranger")
    assert xmpp.outcome(stranger.ask("get", f"<subscriptions xmlns='{MUCSUB}'/>", room)) == "forbidden"
    stranger.subscribe(room, "Stranger")
    for affiliation in ("owner", "member"):
        listed = stranger.ask("get", f"<query xmlns='{MUC}#admin'><item affiliation='{affiliation}'/></query>", room)
        assert xmpp.outcome(listed) == "forbidden"
    assert {jid for jid, _, _ in stranger.subscriptions(room)} == {None}


@slow
def test_the_service_and_rooms_advertise_the_feature(api):
    ann = online(api, "ann")

    def is_advertised(entity):
        info = ann.ask("get", "<query xmlns='http://jabber.org/protocol/disco#info'/>", entity)
        return info.find(f".//{{*}}feature[@var='{MUCSUB}']") is not None

    closed = create_room(api, allow_subscription="false")
    assert is_advertised(SERVICE) and is_advertised(create_room(api)) and not is_advertised(closed)
    assert ann.try_subscribe(closed, "Ann") == "not-allowed"


@slow
def test_nicknames_are_unique_among_subscribers_and_occupants(api):
    room, ann, ben = group(api)
    cleo, dan = online(api, "cleo"), online(api, "dan")
    assert cleo.join(room, "Ann") == "conflict"
    assert cleo.join(room, "Cleo") == ""
    assert [dan.try_subscribe(room, nick) for nick in ("Ann", "Cleo", "")] == ["conflict", "conflict", "jid-malformed"]
    assert dan.try_subscribe(room, "n" * 2000) in ("jid-malformed", "policy-violation")
    ben.subscribe(room, "Benjamin")
    dan.subscribe(room, "Ben")
    ben.post(room, "renamed")
    assert ann.event("renamed").find(INNER).get("from") == f"{room}/Benjamin"
    assert cleo.until(f".[{BODY}='renamed']").get("from") == f"{room}/Benjamin"
    assert dan.unsubscribe(room) == "result"
    ann.subscribe(room, "Ben")


@slow
def test_only_moderators_change_the_subscriptions_of_others(api):
    room, ann, ben = group(api)
    cleo = online(api, "cleo")
    assert ben.try_subscribe(room, "Cleo", attributes=f"jid='{cleo.jid}'") == "forbidden"
    ann.subscribe(room, "Cleo", attributes=f"jid='{cleo.jid}'")
    assert [nick for app in (ann, cleo) for _, nick, _ in app.subscriptions()] == ["Ann", "Cleo"]
    assert ben.unsubscribe(room, f"jid='{cleo.jid}'") == "forbidden"
    assert ann.unsubscribe(room, f"jid='{cleo.jid}'") == "result"
    for jid in (f"nobody@{DOMAIN}", "far@remote.test", DOMAIN, "a@b@c"):
        assert ann.try_subscribe(room, "Nobody", attributes=f"jid='{jid}'") != "result", jid
    assert subscribers(api, room) == {ann.jid, ben.jid}


@slow
def test_a_joined_account_gets_each_message_once(api):
    room, ann, ben = group(api)
    desk = App(api.node, ben.account)
    assert desk.join(room, "Ben") == ""
    say(ann, room, "while joined")
    desk.until(f".[{BODY}='while joined']")
    desk.leave(room, "Ben")
    say(ann, room, "after leaving")
    for device in (ben, desk):
        device.event("after leaving")
        assert bodies(device.messages) == ["after leaving"]


@slow
def test_only_the_chosen_nodes_are_sent(api):
    room, ann, ben = group(api)
    others = [f"{NODES}{name}" for name in ("presence", "affiliations", "config", "subscribers", "system")]
    ben.subscribe(room, "Ben", *others, SUBJECT, "urn:example:unknown")
    say(ann, room, "unwanted")
    ann.client.send(f"<message to='{room}' type='groupchat'><subject>Lunch</subject></message>")
    ben.until(f"{INNER}/{{*}}subject")
    assert len(ben.messages) == 1


@slow
def test_a_password_is_checked_and_a_new_one_ends_subscriptions(api):
    room, ann, _ = group(api)
    set_option(api, room, "password", "sesame")
    cleo = online(api, "cleo")
    for attributes in ("", "password='wrong'"):
        assert cleo.try_subscribe(room, "Cleo", attributes=attributes) == "not-authorized"
    cleo.subscribe(room, "Cleo", attributes="password='sesame'")
    set_option(api, room, "password", "another")
    command(api, "subscribe_room", user=ann.jid, nick="Ann", room=room, nodes=MESSAGES)
    say(ann, room, "secret")
    assert received_after_fence(api, room, ann, cleo) == []


@slow
def test_a_subscription_gives_no_voice_and_no_lasting_membership(api):
    room, ann, _ = group(api, members_by_default="false")
    cleo, dan = online(api, "cleo"), online(api, "dan")
    cleo.subscribe(room, "Cleo")
    assert cleo.refusal(room, "unasked") == "forbidden"
    dan.subscribe(room, "Dan")
    assert dan.unsubscribe(room) == "result"
    assert dan.jid not in str(api.items(f"/v1/rooms/{room}/members"))

    set_option(api, room, "members_only", "true")
    say(ann, room, "for members")
    assert cleo.join(room, "Cleo") == "registration-required"
    assert received_after_fence(api, room, ann, cleo) == []


@slow
def test_a_kick_ends_the_subscription(api):
    room, ann, _ = group(api)
    cleo = online(api, "cleo")
    cleo.subscribe(room, "Cleo")
    assert ann.join(room, "Ann") == cleo.join(room, "Cleo") == ""
    kick = f"<query xmlns='{MUC}#admin'><item nick='Cleo' role='none'/></query>"
    assert xmpp.outcome(ann.ask("set", kick, room)) == "result"
    ann.leave(room, "Ann")
    say(ann, room, "secret")
    assert received_after_fence(api, room, ann, cleo) == []


@slow
def test_a_kick_also_removes_a_subscriber_who_has_joined_under_another_nickname(api):
    room, ann, _ = group(api)
    cleo = online(api, "cleo")
    cleo.subscribe(room, "Cleo")
    assert ann.join(room, "Ann") == cleo.join(room, "Alias") == ""
    kick = f"<query xmlns='{MUC}#admin'><item nick='Cleo' role='none'/></query>"
    assert xmpp.outcome(ann.ask("set", kick, room)) == "result"
    assert [occupant["nick"] for occupant in command(api, "get_room_occupants", **parts(room))] == ["Ann"]
    assert cleo.subscriptions() == []


@slow
def test_plugins_can_refuse_a_subscription_like_a_join(api):
    source = """export const manifest = { api: 1 };
        export default function (plugin) {
          const isRefused = ({ user, nick }) => user.startsWith("guest") || nick === "Boss";
          plugin.before("room.join", (request) => (isRefused(request) ? plugin.refuse() : undefined));
          plugin.before("room.create", () => plugin.refuse());
        }"""
    room, ann, ben = group(api)
    guest = online(api, "guest")
    api.put("/v1/plugins/doorman", {"source": source})
    try:
        assert guest.try_subscribe(room, "Guest") == ben.try_subscribe(room, "Boss") == "forbidden"
        assert ann.try_subscribe(room, "Guest", attributes=f"jid='{guest.jid}'") == "forbidden"
        assert ann.try_subscribe(f"vetoed@{SERVICE}", "Ann") == ann.join(f"vetoed@{SERVICE}", "Ann") == "not-allowed"
        ben.subscribe(room, "Benjamin")
    finally:
        api.delete("/v1/plugins/doorman")
    assert subscribers(api, room) == {ann.jid, ben.jid}


@slow
def test_filters_treat_an_event_from_a_user_as_a_message(tmp_path):
    rule = "[[filters.rules]]\nname = 'strangers'\nrelation = 'stranger'\naction = 'refuse'\n"
    with Node(tmp_path, API + rule) as node:
        api = Api(node)
        room, ann, ben = group(api)
        inner = f"<message xmlns='jabber:client' type='groupchat' from='{room}/Ann'><body>unwanted</body></message>"
        items = f"<items node='{MESSAGES}'><item id='1'>{inner}</item></items>"
        event = f"<event xmlns='http://jabber.org/protocol/pubsub#event'>{items}</event>"
        ann.client.send(f"<message to='{ben.jid}' id='direct'>{event}</message>")
        assert xmpp.outcome(ann.until(".[@id='direct']")) == "policy-violation"
        say(ann, room, "wanted")
        ben.event("wanted")
        assert bodies(ben.messages) == ["wanted"]


@slow
def test_a_muted_subscriber_stays_muted_after_leaving(api):
    room, ann, _ = group(api)
    cleo = online(api, "cleo")
    cleo.subscribe(room, "Cleo")
    assert ann.join(room, "Ann") == cleo.join(room, "Cleo") == ""
    mute = f"<query xmlns='{MUC}#admin'><item nick='Cleo' role='visitor'/></query>"
    assert xmpp.outcome(ann.ask("set", mute, room)) == "result"
    cleo.leave(room, "Cleo")
    cleo.subscribe(room, "Cleo")
    assert cleo.refusal(room, "again") == "forbidden"


@slow
def test_a_promotion_keeps_the_subscription_and_unsubscribing_keeps_the_promotion(api):
    room, ann, _ = group(api)
    cleo = online(api, "cleo")
    cleo.subscribe(room, "Cleo")
    for affiliation in ("member", "admin", "member"):
        affiliate(api, room, cleo, affiliation)
        assert cleo.jid in subscribers(api, room)
    assert cleo.unsubscribe(room) == "result"
    assert cleo.jid in str(api.items(f"/v1/rooms/{room}/members"))


@slow
def test_banning_a_domain_ends_its_subscriptions(api):
    room, ann, _ = group(api)
    account = api.node.add_user(ann.account._replace(jid=f"{ann.account.user}@{OTHER}"))
    command(api, "subscribe_room", user=account.jid, nick="Other", room=room, nodes=MESSAGES)
    api.put(f"/v1/rooms/{room}/members/{OTHER}", {"affiliation": "outcast"})
    say(ann, room, "secret")
    assert "secret" not in api.node.run("export", "--user", account.jid, "-")


@slow
def test_a_disabled_subscriber_gets_nothing_until_it_is_enabled(api):
    room, ann, ben = group(api)
    api.node.run("user", "disable", ben.jid)
    with pytest.raises(OSError):
        App(api.node, ben.account)
    say(ann, room, "meanwhile")
    with pytest.raises(ConnectionError):
        ben.event("meanwhile")
    api.node.run("user", "enable", ben.jid)
    ben = App(api.node, ben.account)
    say(ann, room, "welcome back")
    ben.event("welcome back")
    # As with chats, the account has kept its messages.
    assert bodies(ben.messages) == ["meanwhile", "welcome back"]


@slow
@pytest.mark.parametrize("removal", ["delete", "erase"])
def test_a_new_account_does_not_inherit_the_subscriptions_of_its_name(api, removal):
    room, ann, ben = group(api, members_only="true")
    say(ann, room, "before")
    api.node.run("user", removal, ben.jid)
    say(ann, room, "between")
    until(lambda: api.request("POST", "/api/register", register(ben.account)).status == 200, "the name is free")
    successor = App(api.node, ben.account)
    say(ann, room, "secret")
    assert successor.subscriptions() == [] and subscribers(api, room) == {ann.jid}
    assert successor.refusal(room, "as Ben") in ("not-acceptable", "forbidden")
    assert received_after_fence(api, room, ann, successor) == []


def register(account):
    return {"user": account.user, "host": account.domain, "password": account.password}


@slow
def test_an_erasure_removes_the_author_s_messages_from_the_archives_of_subscribers(api):
    room, ann, ben = group(api)
    say(ben, room, "to be erased")
    say(ann, room, "to be kept")
    api.node.run("user", "erase", ben.jid)
    until(lambda: bodies(ann.archive()) == ["to be kept"], "the copy is erased", 10)


@slow
def test_a_retracted_message_is_not_delivered_later(api):
    room, ann, ben = group(api)
    ben.client.close()
    id = say(ann, room, "mistake").get("id")
    ann.post(room, "retracted", f"<retract xmlns='urn:xmpp:message-retract:1' id='{id}'/>")
    say(ann, room, "last")
    ben = App(api.node, ben.account)
    ben.event("last")
    assert "mistake" not in bodies(ben.messages) + bodies(ben.archive())


@slow
def test_a_room_without_an_archive_leaves_nothing_in_the_archives_of_subscribers(api):
    room, ann, ben = group(api, mam="false")
    ben.client.close()
    say(ann, room, "unarchived")
    ben = App(api.node, ben.account)
    ben.event("unarchived")
    assert bodies(ben.archive()) == []


@slow
def test_a_subscriber_who_blocks_the_room_gets_nothing_and_stays_subscribed(api):
    room, ann, ben = group(api)
    ben.ask("set", f"<block xmlns='urn:xmpp:blocking'><item jid='{room}'/></block>")
    say(ann, room, "blocked")
    ben.ask("set", "<unblock xmlns='urn:xmpp:blocking'/>")
    say(ann, room, "unblocked")
    ben.event("unblocked")
    assert bodies(ben.messages) == ["unblocked"]


@slow
def test_a_destroyed_room_leaves_no_subscriptions_to_its_successor(api):
    room, ann, ben = group(api)
    command(api, "destroy_room", **parts(room))
    assert ben.subscriptions() == []
    arguments = {**parts(room), "host": DOMAIN, "options": {"allow_subscription": "true"}}
    until(lambda: api.request("POST", "/api/create_room_with_opts", arguments).status == 200, "the address is free")
    ann.subscribe(room, "Ann")
    say(ann, room, "secret")
    assert received_after_fence(api, room, ann, ben) == []


@slow
def test_turning_the_option_off_stops_events(api):
    room, ann, ben = group(api)
    set_option(api, room, "allow_subscription", "false")
    api.post("/v1/messages", {"from": ann.jid, "to": room, "body": "unsent"})
    set_option(api, room, "allow_subscription", "true")
    ann.subscribe(room, "Ann")
    assert received_after_fence(api, room, ann, ben) == []


@slow
def test_subscribers_keep_a_temporary_room(api):
    room = f"temporary@{SERVICE}"
    ann, ben = online(api, "ann"), online(api, "ben")
    assert ann.join(room, "Ann") == ""
    options = {"allow_subscription": 1, "muc#roomconfig_persistentroom": 0}
    fields = "".join(f"<field var='{name}'><value>{value}</value></field>" for name, value in options.items())
    form = f"<x xmlns='jabber:x:data' type='submit'>{fields}</x>"
    assert xmpp.outcome(ann.ask("set", f"<query xmlns='{MUC}#owner'>{form}</query>", room)) == "result"
    ben.subscribe(room, "Ben")
    ann.leave(room, "Ann")
    say(ben, room, "still here")
    assert ben.unsubscribe(room) == "result"
    until(lambda: api.request("GET", f"/v1/rooms/{room}").status == 404, "the room ends")


@slow
def test_messages_of_the_back_end_reach_subscribers(api):
    room, ann, ben = group(api)
    for sender, body in ((ann.jid, "from Ann"), (room, "from the room")):
        command(api, "send_message", **{"from": sender}, type="groupchat", to=room, subject="", body=body)
    assert ben.event("from Ann").find(INNER).get("from") == f"{room}/Ann"
    assert ben.event("from the room").find(INNER).get("from") == room


@slow
def test_a_room_can_be_created_with_subscribers(api):
    ann, ben = online(api, "ann"), online(api, "ben")
    room = create_room(api, subscribers=f"{ann.jid}=Ann=messages=subject;{ben.jid}:Ben:messages")
    assert ann.subscriptions() == [(room, "Ann", {MESSAGES, SUBJECT})]
    ann.post(room, "hello")
    ben.event("hello")


@slow
def test_the_number_of_subscribers_is_limited(api):
    room, ann, _ = group(api)
    users = [{"jid": api.node.add_user().jid, "nick": f"user{number}"} for number in range(LIMIT - 1)]
    too_many = api.request("POST", "/api/subscribe_room_many", {"users": users, "room": room, "nodes": MESSAGES})
    assert too_many.status != 200 and "rooms.subscribers" in str(too_many.json)
    command(api, "subscribe_room_many", users=users[1:], room=room, nodes=MESSAGES)
    assert online(api, "late").try_subscribe(room, "Late") != "result"
    ann.subscribe(room, "Annie")
    assert len(subscribers(api, room)) == LIMIT


@slow
def test_the_commands_refuse_what_they_cannot_do(api):
    room, ann, ben = group(api)
    cleo = api.node.add_user("cleo")
    affiliate(api, room, ben, "outcast")
    valid = {"user": cleo.jid, "nick": "Cleo", "room": room, "nodes": MESSAGES}
    for change, reason in (
        ({"nick": ""}, "nickname"),
        ({"nick": "Ann"}, "nickname"),
        ({"nick": "a\0b"}, "nickname"),
        ({"user": ben.jid}, "banned"),
        ({"user": f"nobody@{DOMAIN}"}, "no account"),
        ({"room": f"missing@{SERVICE}"}, "exist"),
        ({"room": create_room(api, allow_subscription="false")}, "subscription"),
        ({"nodes": f"{MESSAGES}:{SUBJECT}"}, "node"),
        ({"nodes": 5}, "nodes"),
        ({"password": "x"}, "password"),
    ):
        assert reason in refusal(api, "subscribe_room", **valid | change), change
    for change in ({"user": "far@remote.test"}, {"room": "team@conference.remote.test"}):
        assert api.request("POST", "/api/subscribe_room", valid | change).status in (400, 403, 404)
    twins = [{"jid": cleo.jid, "nick": "Twin"}, {"jid": api.node.add_user().jid, "nick": "Twin"}]
    assert "nickname" in refusal(api, "subscribe_room_many", users=twins, room=room, nodes=MESSAGES)
    assert "users" in refusal(api, "subscribe_room_many", users=cleo.jid, room=room, nodes=MESSAGES)
    assert "exist" in refusal(api, "get_subscribers", room="missing", service=SERVICE)
    assert "exist" in refusal(api, "unsubscribe_room", user=ann.jid, room=f"missing@{SERVICE}")
    assert subscribers(api, room) == {ann.jid}


@slow
def test_a_key_needs_the_scope_and_the_domain(api):
    room, ann, _ = group(api)
    arguments = {"user": ann.jid, "nick": "Ann", "room": room, "nodes": MESSAGES}
    reader = Api(api.node, create_key(api.node, "--scope", "rooms:read"))
    foreign = Api(api.node, create_key(api.node, "--scope", "rooms:write", "--domain", OTHER))
    assert ann.jid in subscribers(reader, room)
    for caller in (reader, foreign):
        assert caller.request("POST", "/api/subscribe_room", arguments).status == 403
        assert caller.request("POST", "/api/unsubscribe_room", {"user": ann.jid, "room": room}).status == 403
