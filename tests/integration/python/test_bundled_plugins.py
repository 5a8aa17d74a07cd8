"""The plug-ins that come with the server, as clients see them."""

import contextlib
import http.client
import json
import shlex
import urllib.parse

import pytest

from harness.api import API, Api
from harness.client import Client, register
from harness.endpoint import DOMAIN, Account
from harness.node import SECRET, WEB_PORT, Node
from harness.wait import until
from harness.xmpp import name, outcome

OTHER = "other.test"
CONFIG = API + f'listen.web = ["{{address}}:{WEB_PORT}"]\nxmpp.domains = ["{DOMAIN}", "{OTHER}"]\n'
ROOM = f"lobby@conference.{DOMAIN}"


@pytest.fixture
def node(tmp_path):
    with Node(tmp_path, CONFIG) as started:
        yield started


@pytest.fixture
def api(node):
    return Api(node)


def install(api, plugin, secrets=None, **settings):
    api.put(f"/v1/plugins/{plugin}", {"bundled": plugin, "settings": settings, "secrets": secrets or {}})


def online(node, account):
    client = Client(node).open().log_in(account)
    client.send("<presence/>")
    return client


def enter(client, room):
    """Returns the condition of the error, or an empty string."""
    client.send(f"<presence to='{room}/me'><x xmlns='http://jabber.org/protocol/muc'/></presence>")
    while name(stanza := client.receive()) != "presence" or stanza.get("from") != f"{room}/me":
        pass
    return outcome(stanza)


def next_text(client):
    return client.wait_for("{jabber:client}body").findtext("{jabber:client}body")


def test_welcome_greets_a_new_user_from_the_domain(node, api):
    install(api, "welcome", text="Hello")
    message = online(node, register(Client(node).open())).message()
    assert (message.get("from"), message.findtext("{*}body")) == (DOMAIN, "Hello")


def test_approval_holds_an_account_and_its_welcome_until_the_command_is_run(node, api):
    boss = node.add_user("boss")
    approver = online(node, boss)
    install(api, "approval", approvers=f"nobody@{DOMAIN}, {boss.jid}")
    install(api, "welcome", text="Hello", sender=boss.jid)
    ann = register(Client(node).open(), "ann")
    command = shlex.split(next_text(approver).splitlines()[-1])
    assert command == ["althing", "user", "enable", ann.jid]
    assert api.get(f"/v1/users/{ann.jid}")["disabled"]
    # Events are handled in order, so the plug-in has seen the disabled account when it greets the next one.
    assert online(node, node.add_user("ben")).body() == "Hello"

    node.run(*command[1:])
    message = online(node, ann).message()
    assert (message.get("from"), message.findtext("{*}body")) == (boss.jid, "Hello")


def test_default_rooms_adds_a_user_to_existing_rooms_of_the_own_domain(node, api):
    foreign, closed = f"staff@conference.{OTHER}", f"closed@conference.{DOMAIN}"
    ann = Account.unique("ann")
    for room in (ROOM, foreign, closed):
        api.put(f"/v1/rooms/{room}", {})
    api.put(f"/v1/rooms/{closed}/members/{DOMAIN}", {"affiliation": "outcast"})
    install(api, "default-rooms", rooms=f"missing, {foreign}, closed, lobby")
    node.add_user(ann)
    bookmarks = until(lambda: api.items(f"/v1/users/{ann.jid}/bookmarks"), "the bookmark")
    assert [(item["room"], item["autojoin"]) for item in bookmarks] == [(ROOM, True)]
    assert [item["room"] for item in api.items(f"/v1/users/{ann.jid}/rooms")] == [ROOM]
    assert enter(online(node, ann), ROOM) == ""
    assert api.request("GET", f"/v1/rooms/missing@conference.{DOMAIN}").error == "not-found"


def test_quarantine_lets_a_new_account_reach_only_those_who_want_it(node, api):
    ann, friend, stranger = (node.add_user(user) for user in ("ann", "friend", "stranger"))
    api.put(f"/v1/users/{ann.jid}/contacts/{friend.jid}", {"subscription": "both"})
    install(api, "quarantine", hours="1")
    client = online(node, ann)
    client.ask("set", f"<query xmlns='jabber:iq:roster'><item jid='{stranger.jid}'/></query>")
    assert enter(client, f"own@conference.{DOMAIN}") == ""
    addresses = "".join(f"<address type='to' jid='{user.jid}'/>" for user in (friend, stranger))
    multicast = f"<addresses xmlns='http://jabber.org/protocol/address'>{addresses}</addresses>"
    invitation = f"<x xmlns='http://jabber.org/protocol/muc#user'><invite to='{stranger.jid}'/></x>"
    for stanza in (
        f"<message type='chat' to='{stranger.jid}'><body>Buy</body></message>",
        f"<message to='{DOMAIN}'>{multicast}<body>Buy</body></message>",
        f"<message to='own@conference.{DOMAIN}'>{invitation}</message>",
        f"<presence type='subscribe' to='{stranger.jid}'/>",
        "<presence to='room@rooms.invalid/me'><x xmlns='http://jabber.org/protocol/muc'/></presence>",
    ):
        client.send(stanza)
        assert outcome(client.wait_for("{jabber:client}error")) == "policy-violation", stanza

    client.chat(friend.jid, "Hello")
    assert next_text(online(node, friend)) == "Hello"

    gateway = Client(node, "component", f"gateway.{DOMAIN}").handshake(SECRET)
    gateway.send(f"<message type='chat' from='eve@gateway.{DOMAIN}' to='{ann.jid}'><body>Hi</body></message>")
    assert next_text(client) == "Hi"
    client.chat(f"eve@gateway.{DOMAIN}", "Hi, Eve")
    assert gateway.wait_for("{*}body").findtext("{*}body") == "Hi, Eve"


def test_quarantine_lets_a_new_account_reply_and_spares_imported_ones(node, api, tmp_path):
    old, helper = Account.unique("old"), node.add_user("helper")
    user = f"<user name='{old.jid.split('@')[0]}' password='{old.password}'/>"
    file = tmp_path / "old.xml"
    file.write_text(f"<server-data xmlns='urn:xmpp:pie:0'><host jid='{DOMAIN}'>{user}</host></server-data>")
    node.run("import", file)
    install(api, "welcome", text="Hello", sender=helper.jid)
    install(api, "quarantine", hours="1")
    veteran, new, bystander = online(node, old), online(node, node.add_user()), online(node, helper)
    assert next_text(new) == "Hello"
    new.chat(helper.jid, "Thanks")
    assert next_text(bystander) == "Thanks"

    api.put(f"/v1/rooms/{ROOM}", {"options": {"members_only": False}})
    for nick, client in (("old", veteran), ("new", new), ("other", bystander)):
        client.send(f"<presence to='{ROOM}/{nick}'><x xmlns='http://jabber.org/protocol/muc'/></presence>")
        client.wait_for(".//{*}status[@code='110']")
    veteran.chat(f"{ROOM}/new", "In private")
    assert next_text(new) == "In private"
    new.chat(f"{ROOM}/old", "A reply")
    assert next_text(veteran) == "A reply"
    new.chat(f"{ROOM}/other", "Buy")
    assert outcome(new.wait_for("{jabber:client}error")) == "policy-violation"


def test_quarantine_ends(node, api):
    ann, ben = node.add_user("ann"), node.add_user("ben")
    install(api, "quarantine", hours="0.0000001")
    online(node, ann).chat(ben.jid, "Hello")
    assert next_text(online(node, ben)) == "Hello"


def test_slack_webhook_posts_as_the_room(node, api):
    def post(body, token="sesame", content_type="application/json"):
        with contextlib.closing(http.client.HTTPConnection(node.address, WEB_PORT, timeout=60)) as connection:
            connection.request("POST", f"/plugins/slack-webhook/{token}", body, {"Content-Type": content_type})
            response = connection.getresponse()
            return response.status, response.read().decode()

    ann = node.add_user("ann")
    api.put(f"/v1/rooms/{ROOM}", {"members": [{"user": ann.jid}]})
    install(api, "slack-webhook", {"token": "sesame"}, room=ROOM)
    client = online(node, ann)
    assert enter(client, ROOM) == ""
    assert post('{"text": "No"}', token="sesam") == (403, "invalid_token")
    assert post("{") == (400, "invalid_payload")
    assert post("{}") == (400, "no_text")

    assert post(json.dumps({"text": "<https://ci.example/1|Build> of R&amp;D &lt;ok&gt;"})) == (200, "ok")
    message = client.wait_for("{jabber:client}body")
    assert (message.get("from"), message.findtext("{*}body")) == (ROOM, "Build (https://ci.example/1) of R&D <ok>")

    payload = {
        "text": "Only a fallback",
        "blocks": [{"type": "header", "text": {"type": "plain_text", "text": "Alert"}}, {"type": "divider"}],
        "attachments": [{"title": "Disk", "fields": [{"title": "Free", "value": "1%"}]}, {"fallback": "Graph"}],
    }
    form = urllib.parse.urlencode({"payload": json.dumps(payload)})
    assert post(form, content_type="application/x-www-form-urlencoded") == (200, "ok")
    assert next_text(client) == "Alert\nDisk\nFree: 1%\nGraph"
