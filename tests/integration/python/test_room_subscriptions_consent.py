"""A user's request to subscribe somebody else to a room (MucSub) follows the rules for messages, and can be refused."""

import secrets

import pytest

from harness import xmpp
from harness.api import API, Api
from harness.endpoint import DOMAIN, Account
from harness.mucsub import MESSAGES, SERVICE, SUBJECT, App, bodies, command, subscribers
from harness.node import Cluster
from harness.wait import until

STRANGERS_PER_HOUR = 3
CONFIG = f"""{API}
offline.strangers_per_hour = {STRANGERS_PER_HOUR}
xmpp.admins = ['backend@{DOMAIN}']
filters.rules = [
    {{ name = 'chats', to = ['shy@{DOMAIN}'], relation = 'stranger', kinds = ['chat'], action = 'refuse' }},
    {{ name = 'invitations', to = ['busy@{DOMAIN}'], kinds = ['invitation'], action = 'drop' }},
]
"""


class Site:
    """Logs its users in on one node after the other."""

    def __init__(self, nodes):
        self.nodes = nodes
        self.api = Api(nodes[0])
        self.logins = 0

    def online(self, account="user"):
        self.logins += 1
        return App(self.nodes[self.logins % len(self.nodes)], self.nodes[0].add_user(account))


@pytest.fixture(scope="module", params=["one node", "three nodes"])
def site(request, tmp_path_factory):
    size = 1 if request.param == "one node" else 3
    with Cluster(tmp_path_factory.mktemp("consent"), CONFIG, size) as cluster:
        yield Site(cluster.nodes)


def named(name):
    return Account(f"{name}@{DOMAIN}", secrets.token_hex(8))


def own_room(owner):
    room = f"{secrets.token_hex(4)}@{SERVICE}"
    owner.subscribe(room, "Owner")
    return room


def add(owner, room, user, *nodes):
    return owner.try_subscribe(room, user.account.user, *nodes, attributes=f"jid='{user.jid}'")


def say(author, room, body):
    author.post(room, body)
    author.event(body)


def block(app, jid):
    assert xmpp.outcome(app.ask("set", f"<block xmlns='urn:xmpp:blocking'><item jid='{jid}'/></block>")) == "result"


def deny_strangers(app):
    item = "<item type='subscription' value='none' action='deny' order='1'><message/></item>"
    for content in (f"<list name='quiet'>{item}</list>", "<default name='quiet'/>"):
        assert xmpp.outcome(app.ask("set", f"<query xmlns='jabber:iq:privacy'>{content}</query>")) == "result"


def test_a_blocked_user_subscribes_nobody_and_is_not_told(site):
    ann, ben, cleo = site.online(), site.online(), site.online()
    room = own_room(ann)
    block(ben, ann.jid)
    assert add(ann, room, ben) == add(ann, room, cleo) == "result"
    for user in (ben, cleo):
        assert ann.try_subscribe(room, "Owner", attributes=f"jid='{user.jid}'") == "conflict"
    say(ann, room, "unwanted")
    cleo.event("unwanted")
    assert ben.subscriptions() == []

    command(site.api, "subscribe_room", user=ben.jid, nick="Ben", room=room, nodes=MESSAGES)
    say(ann, room, "by the back end")
    ben.event("by the back end")
    assert bodies(ben.messages) == ["by the back end"]

    # Nor can she change the subscription that he has.
    assert add(ann, room, ben, SUBJECT) == "result"
    assert ben.subscriptions() == [(room, "Ben", {MESSAGES})]


def test_a_blocked_room_and_a_privacy_list_refuse_too(site):
    ann, ben, cleo = site.online(), site.online(), site.online()
    room = own_room(ann)
    block(ben, room)
    deny_strangers(cleo)
    assert add(ann, room, ben) == add(ann, room, cleo) == "result"
    assert subscribers(site.api, room) == {ann.jid}


def test_a_user_cannot_subscribe_somebody_whom_she_blocks(site):
    ann, ben = site.online(), site.online()
    room = own_room(ann)
    block(ann, ben.jid)
    assert add(ann, room, ben) == "not-acceptable"


def test_a_user_who_has_unsubscribed_is_not_subscribed_again(site):
    ann, ben = site.online(), site.online()
    room = own_room(ann)
    assert add(ann, room, ben) == "result"
    # A moderator's decision is not his.
    assert ann.unsubscribe(room, f"jid='{ben.jid}'") == add(ann, room, ben) == "result"
    assert ben.unsubscribe(room) == "result"
    assert add(ann, room, ben) == "not-acceptable"
    assert add(ann, own_room(ann), ben) == "result"

    destroy = "<query xmlns='http://jabber.org/protocol/muc#owner'><destroy/></query>"
    assert xmpp.outcome(ann.ask("set", destroy, room)) == "result"
    until(lambda: ann.try_subscribe(room, "Owner") == "result")
    assert add(ann, room, ben) == "not-acceptable"

    ben.subscribe(room, "Ben")
    assert ann.unsubscribe(room, f"jid='{ben.jid}'") == add(ann, room, ben) == "result"


def test_a_back_end_can_subscribe_a_user_who_has_unsubscribed(site):
    ann, ben, administrator = site.online(), site.online(), site.online(named("backend"))
    room = own_room(ann)
    ben.subscribe(room, "Ben")
    assert ben.unsubscribe(room) == "result"
    command(site.api, "subscribe_room", user=ben.jid, nick="Ben", room=room, nodes=MESSAGES)
    assert add(ann, room, ben) == ben.unsubscribe(room) == add(administrator, room, ben) == "result"
    assert subscribers(site.api, room) == {ann.jid, ben.jid}


def test_filters_see_an_invitation_with_a_body(site):
    ann, shy, busy = site.online(), site.online(named("shy")), site.online(named("busy"))
    room = own_room(ann)
    assert add(ann, room, shy) == add(ann, room, busy) == "policy-violation"
    assert subscribers(site.api, room) == {ann.jid}

    contact = f"<query xmlns='jabber:iq:roster'><item jid='{ann.jid}'/></query>"
    assert xmpp.outcome(shy.ask("set", contact)) == "result"
    assert add(ann, room, shy) == "result"
    busy.subscribe(room, "Busy")
    assert subscribers(site.api, room) == {ann.jid, shy.jid, busy.jid}


def test_subscribing_a_stranger_counts_like_messaging_one(site):
    ann = site.online()
    room = own_room(ann)
    messaged, *others, last = (site.online() for _ in range(STRANGERS_PER_HOUR + 1))
    ann.client.chat(messaged.jid, "hello")
    for user in (messaged, *others):
        assert add(ann, room, user) == "result"
    assert add(ann, room, last) == "resource-constraint"

    # The same people can be in any number of groups.
    for _ in range(2 * STRANGERS_PER_HOUR):
        assert add(ann, own_room(ann), messaged) == "result"
    last.subscribe(room, "Last")


@pytest.mark.slow
def test_a_user_who_leaves_very_many_rooms_can_still_refuse_the_latest(site):
    ann, ben = site.online(), site.online()
    first, latest = own_room(ann), own_room(ann)
    for room in (first, *(f"passing{number}@{SERVICE}" for number in range(999)), latest):
        ben.subscribe(room, "Ben")
        assert ben.unsubscribe(room) == "result"
        # A client that stays silent for minutes is disconnected.
        ann.sync()
    assert add(ann, latest, ben) == "not-acceptable"
    assert add(ann, first, ben) == "result"
