"""Abuse reports keep the reported messages and their files for moderators, who act on them in the console."""

import html
import json
import pathlib
import secrets
import urllib.parse
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

import pytest

from harness import mucsub
from harness.api import API, Api, create_key
from harness.client import Client
from harness.compat import Self
from harness.console import Console, Page, Visitor
from harness.endpoint import DOMAIN, Account
from harness.node import Cluster, Node
from harness.postgres import is_installed, store_config
from harness.wait import until
from harness.xmpp import chat, name, outcome
from test_cleanup import fetch, upload

pytestmark = pytest.mark.gate

OTHER = "other.test"
MODERATOR = Account(f"moderator@{DOMAIN}", "a long password")
READER = Account(f"abuse@{DOMAIN}", "a long password")
CONFIG = f"""{API}
    xmpp.domains = ["{DOMAIN}", "{OTHER}"]
    contact.abuse = ["xmpp:{READER.jid}"]
    console.roles = [{{ role = "moderator", accounts = ["{MODERATOR.jid}"] }}]
    rooms.messages_per_minute = 0
    upload.url = "https://{{address}}:5281"
"""
BODY, STANZA_ID = "{jabber:client}body", "{urn:xmpp:sid:0}stanza-id"
MARKUP = "<script>alert('insult')</script>"


@pytest.fixture(scope="module", params=["embedded", "postgres"])
def node(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    """One of three nodes with the embedded store, or a single one with PostgreSQL."""
    directory = tmp_path_factory.mktemp("evidence")
    if request.param == "postgres" and not is_installed():
        pytest.skip("PostgreSQL is not installed: apt install postgresql")
    with store_config(request.param) as store:
        with Node(directory, store + CONFIG) if store else Cluster(directory, CONFIG) as started:
            node = started if store else started.nodes[1]
            for account in MODERATOR, READER:
                node.add_user(account)
            yield node


def online(node: Node, account: Account) -> Client:
    client = Client(node, domain=account.domain).open().log_in(account)
    client.send("<presence/>")
    return client


def enter(client: Client, room: str, nick: str) -> None:
    client.send(f"<presence to='{room}/{nick}'><x xmlns='http://jabber.org/protocol/muc'/></presence>")
    while name(stanza := client.receive()) != "presence" or stanza.get("from") != f"{room}/{nick}":
        pass
    assert not outcome(stanza)


def received_id(client: Client, text: str) -> str:
    """Waits for the message with this text, and returns its archive id."""
    while (message := client.wait_for(BODY)).findtext(BODY) != text:
        pass
    return message.find(STANZA_ID).get("id")


def correction(id: str) -> str:
    return f"<replace xmlns='urn:xmpp:message-correct:0' id='{id}'/>"


def retraction(id: str) -> str:
    return f"<retract xmlns='urn:xmpp:message-retract:1' id='{id}'/>"


def report(api: Api, client: Client, about: str, *ids: str, by: str | None = None) -> dict[str, Any]:
    """Files a report, and returns it as the API shows it."""
    comment = secrets.token_hex(4)
    archive = f"by='{by}'" if by else ""
    stanzas = "".join(f"<stanza-id xmlns='urn:xmpp:sid:0' {archive} id='{id}'/>" for id in ids)
    attributes = "xmlns='urn:xmpp:reporting:1' reason='urn:xmpp:reporting:abuse'"
    content = f"<report {attributes}>{stanzas}<text>{comment}</text></report>"
    response = client.ask("set", f"<block xmlns='urn:xmpp:blocking'><item jid='{about}'>{content}</item></block>")
    assert outcome(response) == "result" and len(response) == 0

    [listed] = [item for item in api.items("/v1/reports") if item["text"] == comment]
    return api.get(f"/v1/reports/{listed['id']}")


@dataclass
class Channel:
    """A room that hides addresses, in which Eve offends Ben."""

    api: Api
    room: str
    eve: Account
    eves: Client
    ben: Account
    bens: Client

    @classmethod
    def open(cls, node: Node, reporter_domain: str = DOMAIN, **options: bool) -> Self:
        api, room = Api(node), f"{secrets.token_hex(4)}@conference.{DOMAIN}"
        eve = node.add_user("eve")
        ben = node.add_user(Account(f"ben-{secrets.token_hex(4)}@{reporter_domain}", "a long password"))
        members = [{"user": eve.jid}, {"user": ben.jid}]
        api.put(f"/v1/rooms/{room}", {"options": {"shows_addresses": False} | options, "members": members})

        channel = cls(api, room, eve, online(node, eve), ben, online(node, ben))
        enter(channel.eves, room, "Owl")
        enter(channel.bens, room, "Ben")
        return channel

    def post(self, text: str, more: str = "", id: str = "post") -> str:
        body = f"<body>{html.escape(text)}</body>"
        self.eves.send(f"<message to='{self.room}' type='groupchat' id='{id}'>{body}{more}</message>")
        # Ben blocks the nickname when he reports it, so the echo is the only sure copy.
        return received_id(self.eves, text)

    def retract(self, id: str) -> None:
        self.eves.send(f"<message to='{self.room}' type='groupchat'>{retraction(id)}</message>")
        self.eves.wait_for("{urn:xmpp:message-retract:1}retract")

    def report(self, *ids: str) -> dict[str, Any]:
        return report(self.api, self.bens, f"{self.room}/Owl", *ids, by=self.room)

    def reread(self, filed: dict[str, Any]) -> list[dict[str, Any]]:
        return self.api.get(f"/v1/reports/{filed['id']}")["messages"]

    def archive(self) -> str:
        return json.dumps(self.api.items(f"/v1/rooms/{self.room}/messages"))


def follow(visitor: Visitor, response: Page) -> Page:
    assert response.status == 303, response.text
    return visitor.request("GET", response.headers["Location"])


def is_unchanged(page: Page) -> bool:
    return "Nothing was changed." in page.text and "notice good" not in page.text


@pytest.mark.quick
def test_a_report_keeps_the_author_and_all_texts_of_a_retracted_post(node: Node) -> None:
    channel, reader = Channel.open(node), online(node, READER)
    node.run("events", "enable", "report.filed")
    cursor = channel.api.get("/v1/events")["next"]
    first = channel.post("good morning")
    edit = channel.post("an insult", correction("post"), id="second")
    channel.post("good day", correction("post"), id="third")

    filed = channel.report(edit, first, "unknown")
    channel.retract(first)
    until(lambda: "insult" not in channel.archive(), "the archive has only tombstones")

    [message] = channel.reread(filed)
    expected = {"id": first, "room": channel.room, "from": f"{channel.room}/Owl", "author": channel.eve.jid}
    assert message.items() >= expected.items()
    assert (message["earlier_texts"], message["text"]) == (["good morning", "an insult"], "good day")
    until(lambda: channel.reread(filed)[0]["state"]["remaining_ids"] == [], "the report shows the retraction")
    [line] = [line for line in node.run("report", "list").splitlines() if filed["text"] in line]
    assert channel.eve.jid in line and "(edited) good day" in line

    while filed["text"] not in (notification := reader.wait_for(BODY).findtext(BODY)):
        pass
    events = json.dumps(until(lambda: channel.api.get("/v1/events", after=cursor, kinds="report")["items"]))
    for text in notification, events:
        assert channel.eve.jid not in text and "insult" not in text


def test_a_post_that_was_retracted_before_the_report_still_names_its_author(node: Node) -> None:
    channel = Channel.open(node)
    post = channel.post("an insult")
    channel.retract(post)

    [message] = channel.report(post)["messages"]
    assert (message["author"], message["text"]) == (channel.eve.jid, None)


@pytest.mark.parametrize("by", ["nothing", "offender", "reporter"])
def test_a_chat_message_is_found_whatever_archive_the_client_names(node: Node, by: str) -> None:
    api, eve, ben = Api(node), node.add_user("eve"), node.add_user("ben")
    eves, bens = online(node, eve), online(node, ben)
    eves.send(f"<message to='{ben.jid}' type='chat' id='first'><body>hello</body></message>")
    eves.send(chat(ben.jid, "an insult", correction("first")))
    id = received_id(bens, "hello")
    received_id(bens, "an insult")

    filed = report(api, bens, eve.jid, id, by={"nothing": None, "offender": eve.jid, "reporter": ben.jid}[by])
    eves.send(f"<message to='{ben.jid}' type='chat'>{retraction('first')}</message>")
    until(lambda: "insult" not in json.dumps(api.items(f"/v1/users/{ben.jid}/messages")), "the message is retracted")

    [message] = api.get(f"/v1/reports/{filed['id']}")["messages"]
    expected = {"room": None, "author": eve.jid, "earlier_texts": ["hello"], "text": "an insult"}
    assert message.items() >= expected.items()


def test_a_subscriber_reports_a_post_by_the_id_of_its_event(node: Node) -> None:
    api, eve, ben = Api(node), node.add_user("eve"), node.add_user("ben")
    room, eves, bens = mucsub.create_room(api), online(node, eve), online(node, ben)
    subscription = f"<subscribe xmlns='{mucsub.MUCSUB}' nick='Ben'><event node='{mucsub.MESSAGES}'/></subscribe>"
    assert outcome(bens.ask("set", subscription, room)) == "result"
    enter(eves, room, "Owl")
    eves.send(f"<message to='{room}' type='groupchat'><body>an insult</body></message>")
    event = bens.wait_for(f"{mucsub.INNER}/{BODY}")

    [message] = report(api, bens, f"{room}/Owl", event.find(STANZA_ID).get("id"), by=ben.jid)["messages"]
    assert (message["author"], message["text"], message["private"]) == (eve.jid, "an insult", False)


def test_a_report_copies_nothing_that_the_reporter_cannot_read(node: Node) -> None:
    channel, stranger = Channel.open(node), online(node, node.add_user("stranger"))
    post = channel.post("for members")
    channel.eves.chat(channel.ben.jid, "for Ben")
    private = received_id(channel.bens, "for Ben")

    assert report(channel.api, stranger, f"{channel.room}/Owl", post, by=channel.room)["messages"] == []
    for owner in channel.eve, channel.ben:
        assert report(channel.api, stranger, channel.eve.jid, private, by=owner.jid)["messages"] == []


def test_only_a_key_for_the_rooms_domain_sees_who_is_behind_a_nickname(node: Node) -> None:
    channel = Channel.open(node, reporter_domain=OTHER)
    filed = channel.report(channel.post("an insult"))
    path = f"/v1/reports/{filed['id']}"

    def key_for(*domains: str) -> Api:
        options = [word for domain in domains for word in ("--domain", domain)]
        return Api(node, create_key(node, "--scope", "reports:read", *options))

    reporters = key_for(OTHER)
    shown = json.dumps([reporters.get(path), reporters.items("/v1/reports")])
    assert "an insult" in shown and channel.eve.user not in shown
    assert key_for(OTHER, DOMAIN).get(path)["messages"][0]["author"] == channel.eve.jid
    assert key_for(DOMAIN).request("GET", path).error == "not-found"
    assert reporters.request("GET", f"{path}?domain={DOMAIN}").error == "forbidden"
    for id in "0", "x", "18446744073709551615":
        assert channel.api.request("GET", f"/v1/reports/{id}").error == "not-found"


def test_long_messages_are_shortened_and_a_claim_of_encryption_hides_no_text(node: Node) -> None:
    channel = Channel.open(node)
    long = [channel.post(f"{number} " + "ü" * 4_000, id=f"long{number}") for number in range(19)]
    short = channel.post("an insult", "<encryption xmlns='urn:xmpp:eme:0' namespace='urn:example'/>")

    *shortened, last = channel.report(*long, short)["messages"]
    assert [message["text"].split()[0] for message in shortened] == [str(number) for number in range(19)]
    assert all(message["text"].endswith("ü…") for message in shortened)
    assert (last["text"], last["encrypted"]) == ("an insult", True)


@pytest.mark.parametrize("way", ["retraction", "deletion"])
def test_only_moderators_get_a_reported_file_after_its_removal_until_the_last_report_closes(
    node: Node, way: str
) -> None:
    channel = Channel.open(node)
    url = upload(channel.api, channel.eve, "bad picture.png", 10)["url"]
    post = channel.post(url)
    reports = [channel.report(post), channel.report(post)]

    if way == "retraction":
        channel.retract(post)
    else:
        deletion = f"<delete xmlns='urn:althing:upload:0' url='{url}'/>"
        assert outcome(channel.eves.ask("set", deletion, f"upload.{DOMAIN}")) == "result"
    until(lambda: fetch(url) == 404, "members cannot download the file")

    [file] = channel.reread(reports[0])[0]["state"]["files"]
    assert (file["name"], file["size"]) == ("bad picture.png", 10)
    for filed in reports:
        assert fetch(file["url"]) == 200
        channel.api.delete(f"/v1/reports/{filed['id']}")
    assert fetch(file["url"]) == 404


def test_a_report_neither_deletes_a_file_nor_keeps_one_of_another_user(node: Node) -> None:
    channel = Channel.open(node)
    own, bens = (upload(channel.api, user, "a.png", 10)["url"] for user in (channel.eve, channel.ben))
    filed = channel.report(channel.post(own, id="own"), channel.post(bens, id="forwarded"))
    assert [len(message["state"]["files"]) for message in filed["messages"]] == [1, 0]

    channel.api.delete(f"/v1/reports/{filed['id']}")
    assert fetch(own) == fetch(bens) == 200


def test_an_erasure_removes_its_users_messages_from_the_reports_of_others(node: Node) -> None:
    channel = Channel.open(node, members_only=False)
    post = channel.post("in public")
    channel.eves.chat(f"{channel.room}/Ben", "in private")
    private = received_id(channel.bens, "in private")
    known = channel.report(post, private)
    authors = [(message["author"], message["private"]) for message in known["messages"]]
    assert authors == [(channel.eve.jid, False), (channel.eve.jid, True)]

    # The room no longer knows whose occupant id the private message has.
    channel.api.delete(f"/v1/rooms/{channel.room}/members/{channel.eve.jid}")
    channel.eves.close()
    until(lambda: len(channel.api.items(f"/v1/rooms/{channel.room}/occupants")) == 1, "Eve has left")
    unknown = channel.report(private)
    assert [(message["author"], message["text"]) for message in unknown["messages"]] == [(None, "in private")]

    node.run("user", "erase", channel.eve.jid)
    assert channel.reread(known) == channel.reread(unknown) == []


@pytest.mark.quick
def test_a_moderator_removes_mutes_bans_and_closes_on_the_reports_page(node: Node) -> None:
    channel, moderator = Channel.open(node), Visitor(node)
    post = channel.post(MARKUP)
    filed = channel.report(post)
    channel.post("a later insult", correction("post"), id="later")
    assert moderator.post("/console/login", user=MODERATOR.jid, password=MODERATOR.password).status == 303

    assert f'href="/console/report?id={filed["id"]}"' in moderator.get("/console/moderation").text
    page = moderator.get("/console/report", id=filed["id"])
    assert channel.eve.jid in page.text and "&lt;script&gt;" in page.text and "<script>" not in page.text

    for task, notice in (
        ("remove-post", "Message removed."),
        ("mute", "User muted."),
        ("affiliate", "Affiliation updated."),
        ("disable", "User disabled."),
    ):
        form = page.form(task=task)
        result = follow(moderator, moderator.submit(form))
        assert notice in result.text and f"Report {filed['id']}" in result.text, task
        assert task == "mute" or is_unchanged(follow(moderator, moderator.submit(form))), task

    assert "insult" not in channel.archive()
    assert "removed from the archive" in result.text and "&lt;script&gt;" in result.text
    assert [mute["user"] for mute in channel.api.items(f"/v1/rooms/{channel.room}/mutes")] == [channel.eve.jid]
    members = channel.api.items(f"/v1/rooms/{channel.room}/members")
    assert {member["user"]: member["affiliation"] for member in members}[channel.eve.jid] == "outcast"
    assert channel.api.get(f"/v1/users/{channel.eve.jid}")["disabled"]

    assert "Report closed." in follow(moderator, moderator.submit(page.form(task="close"))).text
    assert moderator.submit(page.form(task="close")).status == 404
    assert moderator.get("/console/report", id=filed["id"]).status == 404


def test_the_page_removes_a_chat_message_and_spares_the_next_holder_of_the_authors_name(node: Node) -> None:
    api, console, eve, ben = Api(node), Console(node), node.add_user("eve"), node.add_user("ben")
    bens = online(node, ben)
    online(node, eve).chat(ben.jid, "an insult")
    filed = report(api, bens, eve.jid, received_id(bens, "an insult"))
    api.delete(f"/v1/users/{eve.jid}")
    node.add_user(eve)

    page = console.get("/console/report", id=filed["id"])
    assert "account deleted" in page.text and "Disable account" not in page.text
    assert "Message removed." in follow(console, console.submit(page.form(task="remove-private"))).text
    assert "insult" not in json.dumps(api.items(f"/v1/users/{ben.jid}/messages"))


def test_a_form_that_changes_nothing_says_so(node: Node) -> None:
    channel, console, group = Channel.open(node), Console(node), secrets.token_hex(4)
    room, user, stranger = channel.room, channel.eve.jid, "nobody@spam.example"
    for task in "create", "add":
        assert "notice good" in follow(console, console.post("/console/groups", task=task, group=group, user=user)).text

    for path, fields in (
        ("room", {"task": "purge", "room": room, "user": stranger}),
        ("room", {"task": "remove", "room": room, "user": stranger}),
        ("room", dict(console.get("/console/room", room=room).form(task="options").fields)),
        ("user", {"task": "enable", "user": user}),
        ("user", {"task": "kick", "user": user, "resource": "gone"}),
        ("user", {"task": "revoke", "user": user, "device": "0" * 16}),
        ("user", {"task": "remove-push", "user": user, "id": "0" * 16}),
        ("user", {"task": "delete-owner", "user": f"nobody@{DOMAIN}"}),
        ("groups", {"task": "create", "group": group}),
        ("groups", {"task": "add", "group": group, "user": user}),
        ("groups", {"task": "remove", "group": group, "user": channel.ben.jid}),
        ("spam", {"task": "purge", "sender": stranger}),
    ):
        response = console.post(f"/console/{path}", **fields)
        assert is_unchanged(follow(console, response)), urllib.parse.urlencode(fields)


def test_evidence_survives_a_backup(node: Node, tmp_path: pathlib.Path) -> None:
    eve, ben = node.add_user(), node.add_user()
    eves, bens = online(node, eve), online(node, ben)
    eves.chat(ben.jid, "an insult")
    filed = report(Api(node), bens, eve.jid, received_id(bens, "an insult"))
    node.run("backup", tmp_path / "backup")

    with Node(tmp_path / "restored", CONFIG) as restored:
        restored.run("restore", tmp_path / "backup")
        [message] = Api(restored).get(f"/v1/reports/{filed['id']}")["messages"]
    assert (message["author"], message["text"]) == (eve.jid, "an insult")
