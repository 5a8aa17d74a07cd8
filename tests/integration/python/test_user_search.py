"""User search and room search, as the directory of the web chat uses them."""

import pytest

from harness.api import API, Api
from harness.client import Client
from harness.endpoint import DOMAIN
from harness.node import Node
from harness.xmpp import outcome

ROOM_SEARCH = "urn:xmpp:channel-search:0:search"
SURNAME = "M\u00fcller"


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Node(tmp_path_factory.mktemp("search"), f"{API}\nsearch = {{ enabled = true, burst = 100 }}") as node:
        node.api, node.client = Api(node), Client(node).open().log_in(node.add_user())
        yield node


def form(field, text):
    return f"<x xmlns='jabber:x:data' type='submit'><field var='{field}'><value>{text}</value></field></x>"


def find_users(node, text, domain=DOMAIN):
    answer = node.client.ask("set", f"<query xmlns='jabber:iq:search'>{form('search', text + '*')}</query>", domain)
    return [value.text for value in answer.iterfind(".//{*}item/{*}field[@var='jid']/{*}value")]


def find_rooms(node, text, domain=DOMAIN):
    answer = node.client.ask("get", f"<search xmlns='{ROOM_SEARCH}'>{form('q', text)}</search>", f"conference.{domain}")
    return [item.get("address") for item in answer.iterfind(".//{*}item")]


def add_user(node, vcard):
    account = node.add_user()
    client = Client(node).open().log_in(account)
    assert outcome(client.ask("set", f"<vCard xmlns='vcard-temp'>{vcard}</vCard>")) == "result"
    return account.jid


@pytest.mark.gate
def test_enabled_users_are_found_by_any_word_of_their_names(node):
    jid = add_user(node, f"<FN>Ann Berg-{SURNAME}</FN>")
    private = add_user(node, "<FN>Ann Berg</FN><CLASS><PRIVATE/></CLASS>")
    for text in ("berg", "ann b", "muller", f"{SURNAME.upper()} ann", jid.split("@")[0]):
        assert find_users(node, text) == [jid], text
    for text in ("%", "_", "*", "erg", "ann x", private.split("@")[0]):
        assert find_users(node, text) == [], text
    node.run("user", "disable", jid)
    assert find_users(node, "berg") == []
    node.run("user", "enable", jid)
    node.api.delete(f"/v1/users/{jid}")
    assert find_users(node, "berg") == []


def test_nothing_of_an_isolated_domain_is_found(node):
    for domain, is_isolated in (("open.test", False), ("closed.test", True)):
        user, room = f"nameless@{domain}", f"a@conference.{domain}"
        node.api.put(f"/v1/domains/{domain}", {"isolated": is_isolated})
        node.api.put(f"/v1/users/{user}", {})
        node.api.put(f"/v1/rooms/{room}", {"options": {"name": SURNAME, "public": True}})
        found = find_users(node, "namel", domain) + find_rooms(node, "muller", domain)
        assert found == ([] if is_isolated else [user, room])
    assert find_users(node, "namel") + find_rooms(node, "muller") == []
