"""The data of a small site, which is written in numbered rounds, each by some release.

Each round adds accounts and changes the rows of the earlier rounds. The fixtures in tests/releases/fixtures/ contain
rounds 1 and 2, so a change to what these write needs new fixtures.
"""

import contextlib
import urllib.parse
from collections.abc import Iterator, Sequence
from typing import NamedTuple
from xml.etree.ElementTree import Element, tostring

from . import xmpp
from .api import Api, create_key
from .backups import UPLOADS, fetch, upload
from .client import Client
from .endpoint import DOMAIN, Account
from .node import Node
from .wait import eventually, until

# Keeps the data for as long as the settings allow. Waiting messages cannot be kept for more than ten years.
RETENTION = "archive.retention_days = 0\noffline.expiry_days = 3650\n"
LASTING_UPLOADS = UPLOADS + "upload.expiry_days = 0\n"

PASSWORD = "pässwörd ✓"
# Ann never sends available presence, so her messages keep waiting.
ANN = Account(f"ann@{DOMAIN}", PASSWORD)
ROOM = f"table@conference.{DOMAIN}"
GROUP = "Friends"
# Ann's own service (PEP), and that of the domain. Each has the node NEWS.
PUBSUB_SERVICES = (ANN.jid, f"pubsub.{DOMAIN}")
NEWS = "urn:example:news"

MUC = "http://jabber.org/protocol/muc"
PUBSUB = "http://jabber.org/protocol/pubsub"
DISCO_INFO = "<query xmlns='http://jabber.org/protocol/disco#info'/>"
BODY = "{jabber:client}body"


class Round(NamedTuple):
    """One round of writes, and the version of the release that makes them."""

    number: int
    version: tuple[int, ...]

    @property
    def has_services(self) -> bool:
        """Rooms, PEP, the pubsub service and uploads."""
        return self.version >= (0, 2)

    @property
    def has_groups_and_bans(self) -> bool:
        return self.version >= (0, 3)

    @property
    def has_domains_and_keys(self) -> bool:
        return self.version >= (0, 4)

    @property
    def friend(self) -> Account:
        return Account(f"friend{self.number}@{DOMAIN}", PASSWORD)

    @property
    def guest(self) -> Account:
        """A contact of Ann's, whose account the next round deletes."""
        return Account(f"guest{self.number}@{DOMAIN}", PASSWORD)

    @property
    def spammer(self) -> str:
        return f"spammer{self.number}@{DOMAIN}"

    @property
    def network(self) -> str:
        return f"192.0.2.{16 * self.number}/28"

    @property
    def domain(self) -> str:
        return f"site{self.number}.example"

    @property
    def title(self) -> str:
        return f"Round {self.number} ✓"

    @property
    def texts(self) -> list[str]:
        """Two messages. The second is longer than a chunk of a row in sled."""
        return [f"Grüße {self.number}", f"long {self.number} " * 1200]

    @property
    def content(self) -> bytes:
        """A photo or a file, which is longer than a chunk of a document."""
        return bytes(range(self.number, 256)) * 200


@contextlib.contextmanager
def logged_in(node: Node, account: Account) -> Iterator[Client]:
    client = Client(node).open().log_in(account, "SCRAM-SHA-256")
    yield client
    client.close()


def _request(client: Client, kind: str, payload: str, to: str | None = None) -> Element:
    response = client.ask(kind, payload, to)
    assert xmpp.outcome(response) == "result", f"{payload[:200]}: {tostring(response, 'unicode')}"
    return response


def _form(form_type: str, fields: dict[str, object]) -> str:
    values = {"FORM_TYPE": form_type} | fields
    inside = "".join(f"<field var='{name}'><value>{value}</value></field>" for name, value in values.items())
    return f"<x xmlns='jabber:x:data' type='submit'>{inside}</x>"


def _bodies(stanzas: Sequence[Element]) -> list[str]:
    return [body.text or "" for stanza in stanzas for body in stanza.iter(BODY)]


def _roster(client: Client) -> dict[str, Element]:
    response = _request(client, "get", "<query xmlns='jabber:iq:roster'/>")
    return {item.attrib["jid"]: item for item in response.iterfind(".//{*}item")}


def _waiting(client: Client) -> list[str]:
    """The waiting messages, which stay in the inbox (XEP-0013)."""
    _request(client, "get", "<offline xmlns='http://jabber.org/protocol/offline'><fetch/></offline>")
    return _bodies(client.skipped)


def _archive(client: Client, address: str | None = None) -> list[str]:
    _request(client, "set", "<query xmlns='urn:xmpp:mam:2'/>", address)
    return _bodies(client.skipped)


def _save_note(ann: Client, name: str, text: str) -> None:
    """Saves a value that the server has chosen, in private XML (XEP-0049)."""
    _request(ann, "set", f"<query xmlns='jabber:iq:private'><note xmlns='urn:example:{name}'>{text}</note></query>")


def _note(ann: Client, name: str) -> str:
    response = _request(ann, "get", f"<query xmlns='jabber:iq:private'><note xmlns='urn:example:{name}'/></query>")
    return response.findtext(".//{*}note", "")


def join_room(client: Client) -> list[Element]:
    """Joins the room, and returns its history followed by its subject."""
    client.send(f"<presence to='{ROOM}/{client.jid.partition('@')[0]}'><x xmlns='{MUC}'/></presence>")
    messages: list[Element] = []
    while not messages or messages[-1].find("{*}subject") is None:
        stanza = client.next("message", "presence", "iq")
        assert stanza.get("type") != "error", tostring(stanza, "unicode")
        if xmpp.name(stanza) == "message":
            messages.append(stanza)
    return messages


def write(node: Node, rounds: Sequence[Round]) -> None:
    """Writes the last of the rounds to a server that has the others, and waits until it is stored."""
    *earlier, new = rounds
    for account in [new.friend, new.guest] + ([] if earlier else [ANN]):
        stream = Client(node).open()
        assert stream.register(account) == "result"
        stream.drop()

    with logged_in(node, ANN) as ann, logged_in(node, new.friend) as friend:
        _write_contacts(node, ann, friend, new)
        if earlier:
            _delete_guest(node, ann, earlier[-1].guest)
        _write_profile(ann, new)

        friend.chat(ANN.jid, *new.texts)
        eventually(lambda: _waiting(ann), lambda texts: texts[-2:] == new.texts, "the messages are stored")

        if new.has_services:
            is_first = not any(round.has_services for round in earlier)
            _write_room(ann, friend, new, is_first)
            _write_items(ann, new, is_first)
            _write_file(ann, new)

        if new.has_groups_and_bans:
            if not any(round.has_groups_and_bans for round in earlier):
                node.run("group", "create", GROUP)
            node.run("group", "add", GROUP, new.friend.jid)
            node.run("ban", "add", new.network)

        if new.has_domains_and_keys:
            node.run("domain", "add", new.domain)
            _save_note(ann, f"key{new.number}", create_key(node, "--scope", "server:read", name=f"key{new.number}"))


def _subscribe(subscriber: Client, contact: Client) -> None:
    subscriber_jid = subscriber.jid.partition("/")[0]
    contact_jid = contact.jid.partition("/")[0]
    subscriber.send(f"<presence type='subscribe' to='{contact_jid}'/>")
    eventually(lambda: _roster(subscriber), lambda items: contact_jid in items, "the request is stored")

    contact.send(f"<presence type='subscribed' to='{subscriber_jid}'/>")
    subscription = lambda: _roster(subscriber)[contact_jid].get("subscription")
    eventually(subscription, lambda state: state in ("to", "both"), "the approval is stored")


def _write_contacts(node: Node, ann: Client, friend: Client, new: Round) -> None:
    _subscribe(ann, friend)
    _subscribe(friend, ann)
    item = f"<item jid='{new.friend.jid}' name='{new.title}'><group>Café</group></item>"
    _request(ann, "set", f"<query xmlns='jabber:iq:roster'>{item}</query>")

    with logged_in(node, new.guest) as guest:
        _subscribe(ann, guest)


def _delete_guest(node: Node, ann: Client, account: Account) -> None:
    guest = Client(node).open().log_in(account, "SCRAM-SHA-256")
    guest.send(xmpp.iq("set", "<query xmlns='jabber:iq:register'><remove/></query>"))
    subscription = lambda: _roster(ann)[account.jid].get("subscription")
    eventually(subscription, lambda state: state == "none", "the subscription is cancelled")
    eventually(lambda: _accounts(node), lambda accounts: account.jid not in accounts, "the account is deleted")
    guest.drop()


def _accounts(node: Node) -> set[str]:
    return {word for word in node.run("user", "list").split() if "@" in word}


def _write_profile(ann: Client, new: Round) -> None:
    photo = f"<PHOTO><TYPE>image/png</TYPE><BINVAL>{xmpp.b64(new.content)}</BINVAL></PHOTO>"
    _request(ann, "set", f"<vCard xmlns='vcard-temp'><FN>{new.title}</FN>{photo}</vCard>")
    _request(ann, "set", f"<block xmlns='urn:xmpp:blocking'><item jid='{new.spammer}'/></block>")
    _save_note(ann, f"title{new.number}", new.title)


def _write_room(ann: Client, friend: Client, new: Round, is_first: bool) -> None:
    join_room(ann)
    if is_first:
        options: dict[str, object] = {"muc#roomconfig_persistentroom": 1, "muc#roomconfig_membersonly": 1}
        _request(ann, "set", f"<query xmlns='{MUC}#owner'>{_form(f'{MUC}#roomconfig', options)}</query>", ROOM)

    for jid, affiliation in [(new.friend.jid, "member"), (new.spammer, "outcast")]:
        item = f"<item jid='{jid}' affiliation='{affiliation}'/>"
        _request(ann, "set", f"<query xmlns='{MUC}#admin'>{item}</query>", ROOM)

    ann.send(f"<message to='{ROOM}' type='groupchat'><subject>{new.title}</subject></message>")
    ann.wait_for("{*}subject")

    join_room(friend)
    for text in new.texts:
        friend.send(f"<message to='{ROOM}' type='groupchat'><body>{text}</body></message>")
        assert friend.wait_for(BODY).findtext(BODY) == text
        assert ann.wait_for(BODY).findtext(BODY) == text


def _write_items(ann: Client, new: Round, is_first: bool) -> None:
    for service in PUBSUB_SERVICES:
        if is_first:
            configuration = _form(f"{PUBSUB}#node_config", {"pubsub#max_items": 10})
            create = f"<create node='{NEWS}'/><configure>{configuration}</configure>"
            _request(ann, "set", f"<pubsub xmlns='{PUBSUB}'>{create}</pubsub>", service)
        item = f"<item id='{new.number}'><title xmlns='{NEWS}'>{new.title}</title></item>"
        _request(ann, "set", f"<pubsub xmlns='{PUBSUB}'><publish node='{NEWS}'>{item}</publish></pubsub>", service)


def _write_file(ann: Client, new: Round) -> None:
    # The upload service attaches up to a second after its node is ready.
    until(lambda: xmpp.outcome(ann.ask("get", DISCO_INFO, f"upload.{DOMAIN}")) == "result", "the upload service")
    _save_note(ann, f"file{new.number}", urllib.parse.urlsplit(upload(ann, new.content)).path)


def check(node: Node, rounds: Sequence[Round]) -> None:
    """Asserts that a server of this release has the data of all these rounds. The node must serve the API."""
    _check_accounts(node, rounds)
    with logged_in(node, ANN) as ann:
        _check_roster(ann, rounds)
        _check_profile(ann, rounds)

        texts = [text for round in rounds for text in round.texts]
        assert _waiting(ann) == texts
        assert _archive(ann) == texts

        if with_services := [round for round in rounds if round.has_services]:
            _check_room(ann, with_services)
            _check_items_and_files(node, ann, with_services)
        if with_groups := [round for round in rounds if round.has_groups_and_bans]:
            _check_group_and_bans(node, with_groups)
        if with_domains := [round for round in rounds if round.has_domains_and_keys]:
            _check_domains_and_keys(node, ann, with_domains)


def _check_accounts(node: Node, rounds: Sequence[Round]) -> None:
    assert _accounts(node) == {ANN.jid, rounds[-1].guest.jid, *(round.friend.jid for round in rounds)}
    for round in rounds:
        with logged_in(node, round.friend) as friend:
            assert _roster(friend)[ANN.jid].get("subscription") == "both"
            assert _archive(friend) == round.texts


def _check_roster(ann: Client, rounds: Sequence[Round]) -> None:
    expected: dict[str, tuple[str | None, ...]] = {}
    for round in rounds:
        expected[round.friend.jid] = ("both", round.title, "Café")
        expected[round.guest.jid] = ("to" if round == rounds[-1] else "none", None, None)

    describe = lambda item: (item.get("subscription"), item.get("name"), item.findtext("{*}group"))
    assert {jid: describe(item) for jid, item in _roster(ann).items()} == expected


def _check_profile(ann: Client, rounds: Sequence[Round]) -> None:
    vcard = _request(ann, "get", "<vCard xmlns='vcard-temp'/>")
    assert vcard.findtext(".//{*}FN") == rounds[-1].title
    assert vcard.findtext(".//{*}BINVAL") == xmpp.b64(rounds[-1].content)

    blocked = _request(ann, "get", "<blocklist xmlns='urn:xmpp:blocking'/>")
    assert {item.get("jid") for item in blocked.iterfind(".//{*}item")} == {round.spammer for round in rounds}
    assert [_note(ann, f"title{round.number}") for round in rounds] == [round.title for round in rounds]


def _check_room(ann: Client, rounds: Sequence[Round]) -> None:
    *history, subject = join_room(ann)
    texts = [text for round in rounds for text in round.texts]
    assert _bodies(history) == texts
    assert subject.findtext("{*}subject") == rounds[-1].title
    assert _archive(ann, ROOM) == texts

    info = _request(ann, "get", DISCO_INFO, ROOM)
    assert {"muc_persistent", "muc_membersonly"} <= {feature.get("var") for feature in info.iterfind(".//{*}feature")}

    affiliations = {
        "owner": {ANN.jid},
        "member": {round.friend.jid for round in rounds},
        "outcast": {round.spammer for round in rounds},
    }
    for affiliation, expected in affiliations.items():
        listed = _request(ann, "get", f"<query xmlns='{MUC}#admin'><item affiliation='{affiliation}'/></query>", ROOM)
        assert {item.get("jid") for item in listed.iterfind(".//{*}item")} == expected


def _check_items_and_files(node: Node, ann: Client, rounds: Sequence[Round]) -> None:
    for service in PUBSUB_SERVICES:
        items = _request(ann, "get", f"<pubsub xmlns='{PUBSUB}'><items node='{NEWS}'/></pubsub>", service)
        titles = {item.get("id"): item.findtext("{*}title") for item in items.iterfind(".//{*}item")}
        assert titles == {str(round.number): round.title for round in rounds}

    for round in rounds:
        path = _note(ann, f"file{round.number}")
        assert fetch(f"https://{node.address}:{node.web_tls}{path}") == round.content


def _check_group_and_bans(node: Node, rounds: Sequence[Round]) -> None:
    (group,) = node.rows("group", "show", GROUP)
    assert {member["jid"] for member in group["members"]} == {round.friend.jid for round in rounds}
    assert {row["network"] for row in node.rows("ban", "list")} == {round.network for round in rounds}


def _check_domains_and_keys(node: Node, ann: Client, rounds: Sequence[Round]) -> None:
    expected = {DOMAIN, *(round.domain for round in rounds)}
    domains = lambda: {row["domain"] for row in node.rows("domain", "list")}
    eventually(domains, lambda served: served == expected, "the node serves the added domains")

    for round in rounds:
        assert Api(node, _note(ann, f"key{round.number}")).request("GET", "/v1/domains").status == 200


def check_delivery(node: Node, rounds: Sequence[Round]) -> None:
    """Ann comes online and receives her waiting messages, so `check` fails afterwards."""
    texts = [text for round in rounds for text in round.texts]
    with logged_in(node, ANN) as ann:
        ann.send("<presence/>")
        assert [ann.wait_for(BODY).findtext(BODY) for _ in texts] == texts
