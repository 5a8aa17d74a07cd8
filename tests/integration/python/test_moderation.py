"""Reports of abuse, real-time block lists, the removal of a user's messages from a room, and the search for rooms."""

import hashlib
import json
import secrets

import pytest

from harness import postgres
from harness.api import API, Api, create_key
from harness.client import Client
from harness.endpoint import DOMAIN, Account
from harness.node import Cluster, Node, free_address
from harness.wait import until
from harness.xmpp import name, outcome

pytestmark = pytest.mark.gate

OTHER = "other.test"
MUC, PUBSUB = "http://jabber.org/protocol/muc", "http://jabber.org/protocol/pubsub"
CONFIG = (
    API
    + f"""xmpp.domains = ["{DOMAIN}", "{OTHER}"]
    rooms.messages_per_minute = 0
    filters.rules = [{{ name = "pills", text = "cheap pills", action = "report" }}]
    """
)


@pytest.fixture(scope="module", params=["embedded", "postgres"])
def nodes(request, tmp_path_factory):
    """Three nodes with the embedded store, or one with PostgreSQL in the place of all three."""
    directory = tmp_path_factory.mktemp("moderation")
    if request.param == "embedded":
        with Cluster(directory, CONFIG) as cluster:
            yield cluster.nodes
        return
    if not postgres.is_installed():
        pytest.skip("PostgreSQL is not installed: apt install postgresql")
    with postgres.Postgres(free_address()) as database:
        storage = f'storage = {{ backend = "postgres", url = "{database.url("postgres")}" }}\n'
        with Node(directory, CONFIG + storage + 'upload.url = "https://{address}:5281"') as node:
            yield [node] * 3


def online(node, account):
    client = Client(node).open().log_in(account)
    client.send("<presence/>")
    return client


def request(client, kind, payload, to=None):
    answer = client.ask(kind, payload, to)
    assert outcome(answer) == "result"
    return answer


def form(**values):
    fields = "".join(f"<field var='{var}'><value>{value}</value></field>" for var, value in values.items())
    return f"<x xmlns='jabber:x:data' type='submit'>{fields}</x>"


def enter(client, room, nick):
    """Returns `entered`, or the condition of the error."""
    client.send(f"<presence to='{room}/{nick}'><x xmlns='{MUC}'/></presence>")
    while name(stanza := client.receive()) != "presence" or stanza.get("from") != f"{room}/{nick}":
        pass
    return outcome(stanza) or "entered"


def create_room(owner, room=None, **options):
    room = room or f"{secrets.token_hex(4)}@conference.{owner.domain}"
    assert enter(owner, room, "Owner") == "entered"
    fields = {f"muc#roomconfig_{option}": value for option, value in options.items()}
    request(owner, "set", f"<query xmlns='{MUC}#owner'>{form(**fields)}</query>", room)
    return room


def report(client, about, text):
    reason = f"<report xmlns='urn:xmpp:reporting:1' reason='urn:xmpp:reporting:spam'><text>{text}</text></report>"
    request(client, "set", f"<block xmlns='urn:xmpp:blocking'><item jid='{about}'>{reason}</item></block>")


@pytest.mark.quick
def test_operators_list_and_close_the_reports_of_users_and_rules(nodes):
    first, second, third = nodes
    ann, ben = first.add_user("ann"), first.add_user("ben")
    api, anns = Api(third), online(second, ann)
    first.run("events", "enable", "report.filed")
    cursor = api.get("/v1/events")["next"]
    for number in range(3):
        report(anns, f"spammer{number}@spam.example", "buy &lt;now&gt;&#10;&#x9b;31m")
    anns.chat(ben.jid, "cheap pills")
    anns.sync()
    second.until_written()
    assert len(api.items("/v1/reports")) == 4
    *of_user, of_rule = reports = api.items("/v1/reports", limit=1)
    assert [item["about"] for item in of_user] == [f"spammer{number}@spam.example" for number in range(3)]
    expected = {"reporter": ann.jid, "rule": None, "reason": "spam", "text": "buy <now>\n\x9b31m", "domain": DOMAIN}
    assert of_user[0].items() >= expected.items()
    assert of_rule.items() >= {"rule": "pills", "about": anns.jid, "to": ben.jid, "text": "cheap pills"}.items()
    assert first.rows("report", "list") == reports
    table = first.run("report", "list")
    assert len(table.splitlines()) == 5 and "\x9b" not in table
    ids = [item["id"] for item in reports]
    until(lambda: [it["data"]["id"] for it in api.get("/v1/events", after=cursor, kinds="report")["items"]] == ids)

    foreign = Api(third, create_key(first, "--scope", "reports:read,reports:write", "--domain", OTHER))
    assert foreign.items("/v1/reports") == []
    assert foreign.request("DELETE", f"/v1/reports/{ids[0]}").error == "not-found"
    api.delete(f"/v1/reports/{ids[0]}")
    assert [api.request("DELETE", f"/v1/reports/{id}").error for id in (ids[0], "x")] == ["not-found"] * 2
    second.run("report", "close", *ids[1:])
    assert api.items("/v1/reports") == []


@pytest.mark.quick
def test_one_command_removes_all_that_a_user_wrote_in_a_room(nodes):
    first, second, third = nodes
    eve = first.add_user("eve")
    owner, eves = online(first, first.add_user("owner")), online(second, eve)
    room, count = create_room(owner, changesubject=1), 70
    say = f"<message to='{room}' type='groupchat'>{{}}</message>".format
    enter(eves, room, "Eve")
    owner.send(say("<body>welcome</body>"))
    eves.send(say("<subject>spam</subject>"), *[say("<body>spam</body>")] * (count - 2))
    enter(eves, room, "Another name")
    eves.send(say("<displayed xmlns='urn:xmpp:chat-markers:0' id='1'/>"), say("<body>spam</body><thread>last</thread>"))
    ids = set()
    while len(ids) < count:
        if "spam" in ((stanza := owner.receive()).findtext("{*}body"), stanza.findtext("{*}subject")):
            ids.add(stanza.find("{*}stanza-id").get("id"))

    # The long reason fills the room's steps early.
    for options in (["--dry-run"], ["--reason", "x" * 1_000]):
        (purged,) = third.rows("room", "purge", room, eve.jid, *options)
        assert (purged["removed"], purged["next"]) == (count, None)
    assert {owner.wait_for("{*}retract/{*}moderated").find("{*}retract").get("id") for _ in ids} == ids
    api, path = Api(first), f"/v1/rooms/{room}"
    archive = json.dumps(api.items(f"{path}/messages"))
    assert "spam" not in archive and "welcome" in archive
    assert api.get(path)["subject"] == ""
    assert api.delete(f"{path}/authors/{eve.jid}/messages") == {"removed": 0, "next": None}
    assert api.request("DELETE", f"{path}/authors/{room}/messages").error == "invalid"
    assert api.request("DELETE", f"/v1/rooms/no{room}/authors/{eve.jid}/messages").error == "not-found"


def test_the_search_for_rooms_has_pages_in_both_orders(nodes):
    first, second, _ = nodes
    owner, guest, word = online(first, first.add_user()), online(second, first.add_user()), secrets.token_hex(4)
    rooms = [create_room(owner, f"{letter}{word}@conference.{DOMAIN}") for letter in "abc"]
    create_room(owner, f"hidden{word}@conference.{DOMAIN}", publicroom=0)
    enter(guest, rooms[2], "Guest")

    def search(key):
        """Pages as Gajim does, in the namespace before XEP-0433."""
        found, after = [], ""
        while True:
            page = f"<set xmlns='http://jabber.org/protocol/rsm'><max>2</max>{after}</set>"
            query = f"<search xmlns='https://xmlns.zombofant.net/muclumbus/search/1.0'>{form(q=word, key=key)}{page}"
            result = request(guest, "get", f"{query}</search>", f"conference.{DOMAIN}")[0]
            found += (addresses := [item.get("address") for item in result.findall("{*}item")])
            if len(addresses) < int(result.findtext("{*}set/{*}max")):
                return found
            after = f"<after>{result.findtext('{*}set/{*}last')}</after>"

    assert search("address") == rooms
    assert search("nusers") == [rooms[2], *rooms[:2]]


class BlockList:
    """A node at the publish-subscribe service of Althing."""

    def __init__(self, node, keeper):
        self.client, self.service, self.name = online(node, keeper), f"pubsub.{keeper.domain}", secrets.token_hex(4)
        self.uri = f"xmpp:{self.service}?;node={self.name}"

    def ask(self, payload, namespace=PUBSUB, kind="set"):
        return request(self.client, kind, f"<pubsub xmlns='{namespace}'>{payload}</pubsub>", self.service)

    def create(self):
        options = form(**{"pubsub#max_items": "max", "pubsub#access_model": "open"})
        self.ask(f"<create node='{self.name}'/><configure>{options}</configure>")

    def add(self, address):
        reason = "<report xmlns='urn:xmpp:reporting:1' reason='urn:xmpp:reporting:spam'/>"
        self.ask(f"<publish node='{self.name}'><item id='{sha256(address)}'>{reason}</item></publish>")

    def remove(self, address):
        self.ask(f"<retract node='{self.name}' notify='true'><item id='{sha256(address)}'/></retract>")

    def subscribers(self):
        answer = self.ask(f"<subscriptions node='{self.name}'/>", f"{PUBSUB}#owner", "get")
        return [subscription.get("jid") for subscription in answer.findall(".//{*}subscription")]


def sha256(address):
    return hashlib.sha256(address.encode()).hexdigest()


def subscribe(nodes, *uris):
    for node in nodes:
        node.configure(f"moderation.block_lists = {json.dumps(uris)}")
        node.run("reload")


def until_entries(nodes, count):
    until(lambda: all(node.metric("althing_block_list_entries") == count for node in nodes), f"{count} entries")


def is_refused(sender, stanza):
    sender.send(stanza)
    return outcome(sender.wait_for("{jabber:client}error")) == "policy-violation"


def message(to):
    return f"<message to='{to.jid}' type='chat'><body>refused</body></message>"


@pytest.mark.slow
def test_a_block_list_keeps_spammers_out_of_rooms_and_away_from_strangers(nodes):
    first, second, third = nodes
    ann, friend, eve = (first.add_user(user) for user in ("ann", "friend", "eve"))
    anns, friends, eves = online(first, ann), online(second, friend), online(third, eve)
    request(friends, "set", f"<query xmlns='jabber:iq:roster'><item jid='{eve.jid}'/></query>")
    room, club = create_room(anns), create_room(anns)
    first.run("room", "affiliate", club, eve.jid, "member")
    assert enter(eves, room, "Eve") == "entered"

    # The list does not exist yet, and then has a domain of this server, which must lock nobody out.
    block_list = BlockList(second, first.add_user("keeper"))
    subscribe(nodes, block_list.uri)
    until(lambda: any(node.metric("althing_block_list_failures_total") for node in nodes), "a failure")
    block_list.create()
    block_list.add(DOMAIN)
    until_entries(nodes, 1)
    until(block_list.subscribers, "the subscription")
    block_list.add(eve.jid)
    until_entries(nodes, 2)

    eves.send(f"<message to='{room}' type='groupchat'><body>refused</body></message>")
    eves.wait_for(".//{*}status[@code='301']")
    assert [enter(eves, room, "Eve"), enter(eves, club, "Eve")] == ["forbidden", "entered"]
    assert enter(friends, room, "Friend") == "entered"
    assert is_refused(eves, message(ann)) and is_refused(eves, f"<presence to='{ann.jid}' type='subscribe'/>")
    assert "block_listed" in [record["reason"] for record in first.rows("why", ann.jid)[0]["records"]]
    first.run("room", "affiliate", club, eve.jid, "admin")
    eves.send(f"<message to='{club}'><x xmlns='{MUC}#user'><invite to='{ann.jid}'/></x></message>")
    assert eves.wait_for("{*}error/{*}policy-violation").get("from") == club
    eves.chat(friend.jid, "known")
    assert friends.wait_for("{*}body").findtext("{*}body") == "known"

    block_list.remove(eve.jid)
    until_entries(nodes, 1)
    eves.chat(ann.jid, "forgiven")
    assert anns.wait_for("{*}body").findtext("{*}body") == "forgiven"
    assert enter(eves, room, "Eve") == "entered"
    block_list.ask(f"<purge node='{block_list.name}'/>", f"{PUBSUB}#owner")
    until_entries(nodes, 0)
    subscribe(nodes)
    until(lambda: not block_list.subscribers(), "the end of the subscription")


def test_the_list_of_another_server_outlasts_restarts_and_outages(tmp_path):
    addresses = {domain: free_address() for domain in ("own.test", "lists.test")}
    hosts = json.dumps([f"{domain}={address}:5269" for domain, address in addresses.items()])
    config = f"""limits.pubsub_items = 1000
        [federation]
        enabled = true
        listen = ["{{address}}:5269"]
        listen_tls = []
        hosts = {hosts}
        ca = "{tmp_path / "partners.pem"}"
        """
    own, other = (Node(tmp_path / domain, config, domain, address) for domain, address in addresses.items())
    (tmp_path / "partners.pem").write_text(own.ca.path.read_text() + other.ca.path.read_text())
    with own, other:
        ann, ben = (own.add_user(Account(f"{user}@own.test", "password")) for user in ("ann", "ben"))
        keeper, eve = (other.add_user(Account(f"{user}@lists.test", "password")) for user in ("keeper", "eve"))
        block_list = BlockList(other, keeper)
        block_list.create()
        # More than one page.
        for address in [ben.jid, *(f"spam{number}.example" for number in range(204))]:
            block_list.add(address)
        subscribe([own], block_list.uri)
        until_entries([own], 205)

        # Only the service can change the list.
        eves, anns = online(other, eve), online(own, ann)
        forged = f"<event xmlns='{PUBSUB}#event'><purge node='{block_list.name}'/></event>"
        eves.send(f"<message to='own.test/block-lists'>{forged}</message>")
        assert outcome(eves.wait_for("{jabber:client}error")) == "service-unavailable"
        block_list.add("lists.test")
        until_entries([own], 206)
        assert is_refused(eves, message(ann))
        assert enter(eves, create_room(anns), "Eve") == "forbidden"

        # A change is missed, and then the list cannot be reached.
        own.end()
        block_list.remove(ben.jid)
        other.end()
        own.start()
        until_entries([own], 206)
        assert is_refused(online(own, ben), message(ann))
        other.start()
        until_entries([own], 205)
        block_list.client = online(other, keeper)
        assert block_list.subscribers() == ["own.test/block-lists"]


@pytest.mark.parametrize(("uri", "advice"), [("lists.test", "xmpp:SERVICE"), ("xmpp:lists.test?;node=a", "federation")])
def test_a_list_that_cannot_work_is_refused(tmp_path, uri, advice):
    result = Node(tmp_path, f'moderation.block_lists = ["{uri}"]').execute("check-config", code=None)
    assert result.returncode and advice in result.stdout + result.stderr
