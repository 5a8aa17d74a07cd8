"""Answers of personal eventing and publish-subscribe on which certain clients depend."""

import pytest

from harness.client import session
from harness.endpoint import DOMAIN
from harness.node import Node
from harness.xmpp import bind2, outcome

PUBSUB = "http://jabber.org/protocol/pubsub"
BOOKMARKS = "urn:xmpp:bookmarks:1"


@pytest.fixture(scope="module", name="node")
def own_node(tmp_path_factory):
    with Node(tmp_path_factory.mktemp("pubsub")) as started:
        yield started


def ask(client, kind, request, to=None):
    return client.ask(kind, f"<pubsub xmlns='{PUBSUB}'>{request}</pubsub>", to)


def test_server_assist_is_announced_only_on_request(node):
    """Gajim 2.1 fails on it."""
    account = node.add_user()
    client = session(node, account, bind2())

    def is_announced():
        info = client.ask("get", "<query xmlns='http://jabber.org/protocol/disco#info'/>", account.jid)
        return info.find(".//{*}feature[@var='urn:xmpp:mds:server-assist:0']") is not None

    assert not is_announced()
    node.configure("pubsub.announce_server_assist = true")
    node.run("reload")
    assert is_announced()


def test_a_new_account_has_an_empty_list_of_bookmarks(node):
    """After an error, Dino never stores one."""
    account = node.add_user()
    owner, stranger = session(node, account, bind2()), session(node, node.add_user(), bind2())
    items = ask(owner, "get", f"<items node='{BOOKMARKS}'/>").find(".//{*}items")
    assert (items.get("node"), list(items)) == (BOOKMARKS, [])
    assert outcome(ask(owner, "get", "<items node='urn:example:other'/>")) == "item-not-found"
    assert outcome(ask(stranger, "get", f"<items node='{BOOKMARKS}'/>", account.jid)) == "item-not-found"


def test_the_newest_items_lead_to_the_older_ones(node):
    """Movim reads a community in this way."""
    client, service = session(node, node.add_user(), bind2()), f"pubsub.{DOMAIN}"

    def page(request):
        answer = ask(client, "get", request, service)
        return [item.get("id") for item in answer.iterfind(".//{*}item")], answer.findtext(".//{*}set/{*}first")

    assert outcome(ask(client, "set", "<create node='posts'/>", service)) == "result"
    for post in "abc":
        item = f"<publish node='posts'><item id='{post}'><entry xmlns='urn:example:post'/></item></publish>"
        assert outcome(ask(client, "set", item, service)) == "result"
    assert page("<items node='posts' max_items='3'/>") == (["a", "b", "c"], None)
    newest, first = page("<items node='posts' max_items='2'/>")
    assert newest == ["b", "c"]
    before = f"<set xmlns='http://jabber.org/protocol/rsm'><before>{first}</before></set>"
    assert page(f"<items node='posts'/>{before}")[0] == ["a"]
