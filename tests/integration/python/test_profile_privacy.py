"""A profile that its user did not write is not published: strangers get only the names and the photo."""

from collections.abc import Iterator
from pathlib import Path
from xml.etree.ElementTree import Element, tostring

import pytest

from harness.api import API, Api
from harness.client import Client
from harness.directory_story import PASSWORD, configuration, jid, populate, sync
from harness.endpoint import DOMAIN, Account
from harness.ldap import MockDirectory
from harness.node import Node
from harness.pep import PUBSUB
from harness.postgres import store_config
from harness.released import ReleasedNode, needs_release
from harness.sources import domains
from harness.xmpp import names, outcome

OTHER = "other.test"
CONFIG = f'{domains(OTHER)}{API}search.enabled = true\nauth.anonymous_hosts = ["{DOMAIN}"]\n'
PHONE = "555 0100"
MAIL = "ann@mail.test"
GET_VCARD = "<vCard xmlns='vcard-temp'/>"
OWN_VCARD = f"<vCard xmlns='vcard-temp'><FN>Ann</FN><TEL><NUMBER>{PHONE}</NUMBER></TEL></vCard>"
VCARD4 = "urn:xmpp:vcard4"
GET_VCARD4 = f"<pubsub xmlns='{PUBSUB}'><items node='{VCARD4}'/></pubsub>"


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    with store_config() as store, Node(tmp_path_factory.mktemp("profiles"), CONFIG + store) as started:
        yield started


def log_in(node: Node, account: Account) -> Client:
    client = Client(node, domain=account.domain).open().log_in(account)
    client.send("<presence/>")
    return client


def new_user(node: Node, domain: str = DOMAIN) -> tuple[str, Client]:
    account = node.add_user(Account(f"{Account.unique('user').user}@{domain}", PASSWORD))
    return account.jid, log_in(node, account)


def managed_user(node: Node) -> tuple[str, Client]:
    address, client = new_user(node)
    Api(node).put(f"/v1/users/{address}/profile", {"full_name": "Ann", "phone": PHONE, "email": MAIL})
    return address, client


def guest(node: Node) -> Client:
    client = Client(node).open().begin("ANONYMOUS", b"trace")
    client.success()
    return client.open().bind()


def request(client: Client, payload: str, to: str | None = None) -> Element:
    response = client.ask("set", payload, to)
    assert outcome(response) == "result"
    return response


def has_phone(stanza: Element) -> bool:
    return PHONE in tostring(stanza, encoding="unicode")


def reads_phone(reader: Client, owner: str, query: str = GET_VCARD) -> bool:
    """Whether the reader gets the telephone number. The name is always public."""
    response = reader.ask("get", query, owner)
    assert "Ann" in response.itertext()
    return has_phone(response)


def publish_vcard4(client: Client) -> None:
    fields = f"<fn><text>Ann</text></fn><tel><uri>tel:{PHONE}</uri></tel>"
    item = f"<item id='current'><vcard xmlns='urn:ietf:params:xml:ns:vcard-4.0'>{fields}</vcard></item>"
    request(client, f"<pubsub xmlns='{PUBSUB}'><publish node='{VCARD4}'>{item}</publish></pubsub>")


# Promise 35.
@pytest.mark.gate
def test_only_colleagues_and_contacts_read_what_the_api_has_written(node: Node) -> None:
    ann, own = managed_user(node)
    outsider, stranger = new_user(node, OTHER)
    assert names(stranger.ask("get", GET_VCARD, ann)[0]) == ["FN"]
    assert not reads_phone(guest(node), ann)
    assert reads_phone(new_user(node)[1], ann)
    assert reads_phone(own, ann)
    assert own.ask("get", GET_VCARD)[0].attrib == {}

    Api(node).put(f"/v1/users/{ann}/contacts/{outsider}", {})
    assert reads_phone(stranger, ann)


def test_a_profile_that_only_its_user_wrote_stays_public(node: Node) -> None:
    api = Api(node)
    ann, own = new_user(node)
    _, stranger = new_user(node, OTHER)
    for _ in range(2):
        request(own, OWN_VCARD)
    publish_vcard4(own)
    assert reads_phone(stranger, ann)
    assert reads_phone(stranger, ann, GET_VCARD4)

    # The API takes the profile over even if it writes what is already there.
    assert not api.put(f"/v1/users/{ann}/profile", {"phone": PHONE})["changed"]
    assert not reads_phone(stranger, ann)


def test_the_ejabberd_api_publishes_no_details(node: Node) -> None:
    ann, _ = new_user(node)
    for field, text in (("FN", "Ann"), ("NOTE", PHONE)):
        Api(node).post("/api/set_vcard", {"user": ann.split("@")[0], "host": DOMAIN, "name": field, "content": text})
    assert not reads_phone(new_user(node, OTHER)[1], ann)


def test_a_client_that_saves_the_profile_again_does_not_publish_it(node: Node) -> None:
    ann, own = managed_user(node)
    _, stranger = new_user(node, OTHER)
    request(own, GET_VCARD)
    request(own, OWN_VCARD.replace("<vCard ", "<vCard written-by='user' "))
    publish_vcard4(own)
    for query in (GET_VCARD, GET_VCARD4):
        assert not reads_phone(stranger, ann, query)
        assert reads_phone(new_user(node)[1], ann, query)


def test_a_stranger_who_subscribes_to_the_vcard4_gets_no_details(node: Node) -> None:
    ann, own = managed_user(node)
    outsider, stranger = new_user(node, OTHER)
    publish_vcard4(own)
    field = "<field var='pubsub#deliver_payloads'><value>1</value></field>"
    form = f"<x xmlns='jabber:x:data' type='submit'>{field}</x>"
    request(own, f"<pubsub xmlns='{PUBSUB}#owner'><configure node='{VCARD4}'>{form}</configure></pubsub>")

    stranger.sync()
    request(stranger, f"<pubsub xmlns='{PUBSUB}'><subscribe node='{VCARD4}' jid='{outsider}'/></pubsub>", ann)
    last_item = stranger.wait_for("{*}event/{*}items/{*}item")
    assert "Ann" in last_item.itertext()
    assert not has_phone(last_item)

    publish_vcard4(own)
    assert not has_phone(stranger.wait_for("{*}event/{*}items/{*}item"))


def test_a_room_passes_on_no_details(node: Node) -> None:
    _, own = managed_user(node)
    _, stranger = new_user(node, OTHER)
    publish_vcard4(own)
    room = f"lobby@conference.{DOMAIN}"
    Api(node).put(f"/v1/rooms/{room}", {"options": {"members_only": False}})
    for nick, client in (("ann", own), ("stranger", stranger)):
        client.send(f"<presence to='{room}/{nick}'><x xmlns='http://jabber.org/protocol/muc'/></presence>")
        client.wait_for("{*}subject")
    for query in (GET_VCARD, GET_VCARD4):
        assert not reads_phone(stranger, f"{room}/ann", query)


def test_the_search_shows_mail_addresses_only_within_the_domain_and_refuses_guests(node: Node) -> None:
    def search(client: Client, field: str, text: str, service: str = DOMAIN) -> Element:
        form = f"<x xmlns='jabber:x:data' type='submit'><field var='{field}'><value>{text}</value></field></x>"
        return client.ask("set", f"<query xmlns='jabber:iq:search'>{form}</query>", service)

    ann, colleague = managed_user(node)
    _, stranger = new_user(node, OTHER)
    assert {ann, MAIL} <= set(search(colleague, "email", MAIL).itertext())
    assert ann not in search(stranger, "email", MAIL).itertext()
    for field, service in (("user", DOMAIN), ("search", f"search.{DOMAIN}")):
        found = set(search(stranger, field, ann.split("@")[0], service).itertext())
        assert ann in found
        assert MAIL not in found
    assert outcome(search(guest(node), "email", "a*")) == "forbidden"


def test_an_export_keeps_who_wrote_a_profile(node: Node, tmp_path: Path) -> None:
    ann, _ = managed_user(node)
    ben, bens = new_user(node)
    request(bens, OWN_VCARD)
    for user in (ann, ben):
        node.run("export", "--user", user, tmp_path / f"{user}.xml")

    with Node(tmp_path / "new", CONFIG) as new:
        for user in (ann, ben):
            new.run("import", tmp_path / f"{user}.xml")
        _, stranger = new_user(new, OTHER)
        assert not reads_phone(stranger, ann)
        Api(new)
        assert reads_phone(stranger, ben)


def test_details_of_unknown_origin_are_withheld_where_an_application_can_write_profiles(tmp_path: Path) -> None:
    account = Account(jid("ann"), PASSWORD)
    user = f"<user name='ann' password='{PASSWORD}'>{OWN_VCARD}</user>"
    export = tmp_path / "old.xml"
    export.write_text(f"<server-data xmlns='urn:xmpp:pie:0'><host jid='{DOMAIN}'>{user}</host></server-data>")
    with Node(tmp_path, CONFIG) as node:
        node.run("import", export)
        _, stranger = new_user(node, OTHER)
        node.run("api-key", "create", "reader", "--scope", "users:read")
        node.run("api-key", "create", "elsewhere", "--scope", "users:write", "--domain", OTHER)
        assert reads_phone(stranger, account.jid)

        node.run("api-key", "create", "shop", "--scope", "users:write")
        request(log_in(node, account), OWN_VCARD)
        assert not reads_phone(stranger, account.jid)


@pytest.mark.parametrize("kind", [Node, pytest.param(ReleasedNode, marks=needs_release)])
def test_a_directory_is_not_published(kind: type[Node], tmp_path: Path) -> None:
    directory = MockDirectory()
    populate(directory)
    directory.change(directory.user_dn("ann"), displayName=["Ann"], telephoneNumber=[PHONE])
    with kind(tmp_path, domains(OTHER) + configuration(directory)) as node:
        sync(node)
        if isinstance(node, ReleasedNode):
            node.change_release(is_upgraded=True)
            node.until_ready()
        _, stranger = new_user(node, OTHER)
        assert sorted(names(stranger.ask("get", GET_VCARD, jid("ann"))[0])) == ["FN", "NICKNAME", "PHOTO"]
        assert reads_phone(log_in(node, Account(jid("ben"), PASSWORD)), jid("ann"))
    directory.shutdown()
