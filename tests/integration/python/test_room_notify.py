"""Muting a room (XEP-0492) with a chat token, through the API, and on the command line."""

import hashlib
from collections.abc import Iterator
from xml.etree.ElementTree import Element

import pytest

from harness.client import Client, session
from harness.endpoint import DOMAIN, Account
from harness.node import Node
from harness.pep import PUBSUB
from harness.postgres import both_stores, store_config
from harness.push_server import Server, config, trusting
from harness.push_services import PushServices
from harness.wait import until
from harness.xmpp import b64, bind2, iq, outcome

pytestmark = pytest.mark.gate

NOTIFY, BOOKMARKS = "urn:althing:notify:0", "urn:xmpp:bookmarks:1"
BUSY, OTHER, REMOTE = f"busy@conference.{DOMAIN}", f"other@conference.{DOMAIN}", "secret@rooms.example"
MAX_BOOKMARKS = 3


@pytest.fixture(scope="module", params=both_stores())
def server(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    with PushServices(tmp_path_factory.mktemp("notify-ca")) as services, store_config(request.param) as store:
        settings = config(services) + f"limits.pubsub_items = {MAX_BOOKMARKS}\n" + store
        with trusting(Node(tmp_path_factory.mktemp("notify"), settings), services) as node:
            yield Server(node, services)


def page_of(server: Server, account: Account) -> Client:
    token = server.api.post(f"/v1/users/{account.jid}/tokens", {"access": "chat"})["token"]
    return session(server.node, Account(account.jid, token), bind2())


def set_notify(client: Client, room: str, value: str, to: str | None = None) -> str:
    return outcome(client.ask("set", f"<notify xmlns='{NOTIFY}'><room jid='{room}' value='{value}'/></notify>", to))


def settings_in(stanza: Element) -> dict[str, str]:
    return {room.attrib["jid"]: room.attrib["value"] for room in stanza.iterfind(f".//{{{NOTIFY}}}room")}


def list_notify(client: Client) -> dict[str, str]:
    response = client.ask("get", f"<notify xmlns='{NOTIFY}'/>")
    assert outcome(response) == "result"
    return settings_in(response)


def publish(client: Client, room: str, content: str, attributes: str = "") -> None:
    item = f"<item id='{room}'><conference xmlns='{BOOKMARKS}' {attributes}>{content}</conference></item>"
    request = f"<pubsub xmlns='{PUBSUB}'><publish node='{BOOKMARKS}'>{item}</publish></pubsub>"
    assert outcome(client.ask("set", request)) == "result"


def notify_extension(settings: str, version: int = 1) -> str:
    return f"<notify xmlns='urn:xmpp:notification-settings:{version}'>{settings}</notify>"


def test_a_chat_token_mutes_one_room(server: Server) -> None:
    ann, ben = server.user("Ann"), server.user()
    for room in BUSY, OTHER:
        server.api.put(f"/v1/rooms/{room}", {"members": [{"user": ann.jid}, {"user": ben.jid}]})
    browser, page = server.closed_browser(ben), page_of(server, ben)

    assert set_notify(page, BUSY, "never") == "result" and list_notify(page) == {BUSY: "never"}
    server.send(ann, BUSY, "noise")
    server.send(ann, OTHER, "elsewhere")
    assert browser.next()["body"] == "Ann: elsewhere"

    assert set_notify(page, BUSY, "on-mention") == "result"
    server.send(ann, BUSY, f"hello {ben.user}")
    assert browser.next()["body"] == f"Ann: hello {ben.user}"
    [bookmark] = server.api.items(f"/v1/users/{ben.jid}/bookmarks")
    assert (bookmark["notify"], bookmark["autojoin"]) == ("on-mention", False), "no other client joins the room"


@pytest.mark.parametrize("version", [0, 1])
def test_the_rest_of_the_bookmark_is_preserved(server: Server, version: int) -> None:
    ben = server.user()
    desk = Client(server.node).open().log_in(ben)
    phone = "<on-mention identity-category='client' identity-type='phone'/>"
    clients = "<always identity-category='client'><advanced><sound xmlns='urn:example'/></advanced></always>"
    extensions = f"<extensions><pinned xmlns='urn:example'/>{notify_extension(phone + clients, version)}</extensions>"
    publish(desk, BUSY, f"<nick>Ben</nick><password>secret</password>{extensions}", "name='Busy' autojoin='1'")

    assert set_notify(page_of(server, ben), BUSY, "never") == "result"
    stored = desk.ask("get", f"<pubsub xmlns='{PUBSUB}'><items node='{BOOKMARKS}'/></pubsub>").find(".//{*}conference")
    assert stored.attrib == {"name": "Busy", "autojoin": "1"}
    assert (stored.findtext("{*}nick"), stored.findtext("{*}password")) == ("Ben", "secret")
    assert stored.find("{*}extensions/{urn:example}pinned") is not None
    [notify] = stored.findall("{*}extensions/{*}notify")
    assert [(it.tag.split("}")[1], *it.attrib.values(), len(it)) for it in notify] == [
        ("on-mention", "client", "phone", 0),
        ("never", "client", 1),
        ("never", 0),
    ]


def test_a_page_follows_changes_and_learns_nothing_of_remote_rooms(server: Server) -> None:
    ben = server.user()
    desk, page = Client(server.node).open().log_in(ben), page_of(server, ben)
    digest = b64(hashlib.sha1(f"client/web//<{NOTIFY}+notify<".encode()).digest())
    page.send(f"<presence><c xmlns='http://jabber.org/protocol/caps' hash='sha-1' node='t' ver='{digest}'/></presence>")
    question = page.next("iq", skip=("presence",))
    info = f"<identity category='client' type='web'/><feature var='{NOTIFY}+notify'/>"
    info = f"<query xmlns='http://jabber.org/protocol/disco#info'>{info}</query>"
    page.send(iq("result", info, question.get("from"), question.attrib["id"]))

    def is_announced() -> bool:
        publish(desk, REMOTE, f"<password>secret</password><extensions>{notify_extension('<never/>')}</extensions>")
        assert list_notify(page) == {}
        return any(it.find(f".//{{{NOTIFY}}}notify") is not None for it in page.skipped)

    # The server handles the capabilities in the background.
    until(is_announced, "the first announcement")
    server.api.put(f"/v1/users/{ben.jid}/bookmarks/{BUSY}", {"notify": "never"})
    assert settings_in(page.wait_for(f".//{{{NOTIFY}}}room")) == {BUSY: "never"}
    server.api.delete(f"/v1/users/{ben.jid}/bookmarks/{BUSY}")
    assert settings_in(page.wait_for(f".//{{{NOTIFY}}}notify")) == {}


def test_a_refused_request_changes_nothing(server: Server) -> None:
    ann, ben = server.user(), server.user()
    page = page_of(server, ben)
    assert set_notify(page, BUSY, "quiet") == set_notify(page, f"{BUSY}/Ben", "never") == "bad-request"
    assert set_notify(page, REMOTE, "never") == set_notify(page, ann.jid, "never") == "forbidden"
    assert set_notify(page, BUSY, "never", to=ann.jid) == "service-unavailable"
    for rooms in ("", f"<room jid='{BUSY}' value='never'/>" * 2):
        assert outcome(page.ask("set", f"<notify xmlns='{NOTIFY}'>{rooms}</notify>")) == "bad-request"
    assert (
        server.api.items(f"/v1/users/{ben.jid}/bookmarks") == server.api.items(f"/v1/users/{ann.jid}/bookmarks") == []
    )

    kept = [f"r{number}@rooms.example" for number in range(MAX_BOOKMARKS)]
    for room in kept:
        server.api.put(f"/v1/users/{ben.jid}/bookmarks/{room}", {})
    assert set_notify(page, BUSY, "never") == "resource-constraint"
    assert [it["room"] for it in server.api.items(f"/v1/users/{ben.jid}/bookmarks")] == kept


def test_the_api_and_the_command_change_only_the_setting(server: Server) -> None:
    ben, api, node = server.user(), server.api, server.node
    path = f"/v1/users/{ben.jid}/bookmarks"
    api.put(f"{path}/{BUSY}", {"name": "Busy", "autojoin": False})
    api.put(f"{path}/{OTHER}", {})
    assert [api.put(f"{path}/{BUSY}", {"notify": "never"})["changed"] for _ in range(2)] == [True, False]
    assert api.request("PUT", f"{path}/{BUSY}", {"notify": "quiet"}).error == "malformed"
    assert api.items(path)[0] == {"room": BUSY, "name": "Busy", "nick": None, "autojoin": False, "notify": "never"}
    assert node.run("user", "notify", ben.jid).split() == ["ROOM", "NOTIFY", BUSY, "never", OTHER, "default"]

    assert "now on-mention" in node.run("user", "notify", ben.jid, OTHER, "on-mention")
    assert "already on-mention" in node.run("user", "notify", ben.jid, OTHER, "on-mention")
    assert "always, on-mention or never" in node.run("user", "notify", ben.jid, OTHER, "quiet", fails=True)
    assert "SETTING" in node.run("user", "notify", ben.jid, OTHER, fails=True)
    api.put(f"{path}/{OTHER}", {"nick": "Ben"})
    assert [(it["notify"], it["autojoin"]) for it in node.rows("user", "notify", ben.jid)] == [
        ("never", False),
        ("on-mention", True),
    ]
