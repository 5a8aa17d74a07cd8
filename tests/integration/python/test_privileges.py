"""Privileged components (XEP-0356), with the stanzas of Slidge and Spectrum 2, on another node than their users."""

import secrets

import pytest

from harness import xmpp
from harness.client import Client
from harness.endpoint import DOMAIN, Account
from harness.node import SECRET, Cluster, Node
from harness.postgres import store_config
from harness.xmpp import name

GATEWAY, PLAIN, OTHER = f"gateway.{DOMAIN}", f"irc.{DOMAIN}", f"other.{DOMAIN}"
FRIEND, ADMIN = f"friend@{GATEWAY}", Account(f"root@{DOMAIN}", "the password of root")
V1, V2 = "urn:xmpp:privilege:1", "urn:xmpp:privilege:2"
PUBSUB, UPLOAD, BOOKMARKS = "http://jabber.org/protocol/pubsub", "urn:xmpp:http:upload:0", "urn:xmpp:bookmarks:1"
NAMESPACES = [PUBSUB, f"{PUBSUB}#owner", UPLOAD, "urn:xmpp:ping", "jabber:iq:register"]
ALL = f'domains = ["{DOMAIN}"], roster = true, roster_pushes = true, message = true, iq = {NAMESPACES}'
ROSTER = "<query xmlns='jabber:iq:roster'/>"
BOOKMARK = (
    f"<pubsub xmlns='{PUBSUB}'><publish node='{BOOKMARKS}'><item id='group@{GATEWAY}'>"
    f"<conference xmlns='{BOOKMARKS}' autojoin='true'/></item></publish></pubsub>"
)
READ_BOOKMARKS = f"<pubsub xmlns='{PUBSUB}'><items node='{BOOKMARKS}'/></pubsub>"


def components(privileges):
    return f"""
        components.external = [
            {{ domain = "{GATEWAY}", secret = "{SECRET}", privileges = {{ {privileges} }} }},
            {{ domain = "{PLAIN}", secret = "{SECRET}" }},
        ]
        """


class Component(Client):
    def __init__(self, node, domain=GATEWAY):
        super().__init__(node, "component", domain)
        self.handshake(SECRET)

    def privileges(self):
        """The domain and the privileges of the next advertisement."""
        message = self.wait_for(f"{{{V2}}}privilege")
        granted = {perm.get("access"): perm.get("type") or [it.get("ns") for it in perm] for perm in message[0]}
        return message.get("from"), granted

    def set_contact(self, user, attributes, groups="", contact=FRIEND):
        item = f"<item jid='{contact}' {attributes}>{groups}</item>"
        return outcome(self.ask("set", f"<query xmlns='jabber:iq:roster'>{item}</query>", user))

    def ask_as(self, user, kind, payload, to=None, attributes=""):
        inner = f"<iq xmlns='jabber:client' type='{kind}' id='inner' to='{to or user}' {attributes}>{payload}</iq>"
        return self.ask(kind, f"<privileged_iq xmlns='{V2}'>{inner}</privileged_iq>", user)

    def refusal(self, stanza):
        """The condition of the error with which the server answers a message."""
        self.send(stanza)
        return outcome(self.wait_for("{*}error"))


def outcome(stanza):
    error = stanza.find("{*}error")
    return stanza.get("type") if error is None else name(error[0])


def forwarded(attributes, content):
    message = f"<message xmlns='jabber:client' type='chat' {attributes}>{content}</message>"
    return f"<forwarded xmlns='urn:xmpp:forward:0'>{message}</forwarded>"


def wrapped(sender, to, content, version=V2, outer=f"to='{DOMAIN}'"):
    inner = forwarded(f"from='{sender}' to='{to}'", content)
    return f"<message {outer}><privilege xmlns='{version}'>{inner}</privilege></message>"


def copy_of_spectrum(user, to, text, receiver=FRIEND):
    original = forwarded(f"from='{user}/bot' to='{receiver}/bot'", f"<body>{text}</body>")
    return wrapped(user, to, f"<sent xmlns='urn:xmpp:carbons:2'>{original}</sent><no-copy xmlns='urn:xmpp:hints'/>", V1)


def online(node, account):
    client = Client(node).open().log_in(account)
    client.ask("get", ROSTER)
    client.ask("set", "<enable xmlns='urn:xmpp:carbons:2'/>")
    client.send("<presence/>")
    client.ask("get", xmpp.PING, DOMAIN)
    return client


def roster(answer):
    return {it.get("jid"): (it.get("name"), it.get("subscription"), [g.text for g in it]) for it in answer[0]}


def archive(client):
    client.ask("set", "<query xmlns='urn:xmpp:mam:2'/>")
    found = [stanza.find("{urn:xmpp:mam:2}result/{*}forwarded/{*}message") for stanza in client.skipped]
    return [(it.get("from"), it.findtext("{*}body")) for it in found if it is not None]


def sent_copy(client):
    return client.wait_for("{urn:xmpp:carbons:2}sent").findtext(".//{*}body")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    config = f"""
        xmpp = {{ domains = ["{DOMAIN}", "{OTHER}"], admins = ["{ADMIN.jid}"] }}
        upload.url = "https://{{address}}:5281"
        """
    directory = tmp_path_factory.mktemp("privileges")
    with store_config() as store, Cluster(directory, store + config + components(ALL)) as started:
        started.nodes[0].add_user(ADMIN)
        yield started


@pytest.fixture
def gateway(cluster):
    component = Component(cluster.nodes[0])
    assert component.privileges() == (DOMAIN, {"roster": "both", "message": "outgoing", "iq": NAMESPACES})
    yield component
    component.close()


@pytest.fixture
def home(cluster):
    """The node of the users."""
    return cluster.nodes[1]


@pytest.fixture
def ann(home):
    return home.add_user("ann")


def test_a_gateway_manages_its_contacts(gateway, home, ann):
    assert gateway.set_contact(ann.jid, "name='Fay' subscription='to'", "<group>A</group>") == "result"
    client = online(home, ann)
    assert roster(client.ask("get", ROSTER)) == {FRIEND: ("Fay", "to", ["A"])}

    gateway.send(
        xmpp.iq("set", f"<query xmlns='jabber:iq:roster'><item jid='{FRIEND}' subscription='both'/></query>", ann.jid)
    )
    assert roster(client.wait_for("{jabber:iq:roster}query")) == {FRIEND: (None, "both", [])}
    while name(presence := gateway.receive()) != "presence" or presence.get("type") == "probe":
        pass
    assert (presence.get("from"), presence.get("to")) == (client.jid, FRIEND)


def test_a_gateway_reads_the_roster_and_gets_its_changes(gateway, home, ann):
    client, ben = online(home, ann), f"ben@{DOMAIN}"
    client.ask("set", f"<query xmlns='jabber:iq:roster'><item jid='{ben}' name='Ben'/></query>")
    while (push := gateway.wait_for("{jabber:iq:roster}query")).get("from") != ann.jid:
        pass
    assert (push.get("type"), roster(push)) == ("set", {ben: ("Ben", "none", [])})
    assert gateway.set_contact(ann.jid, "subscription='both'") == "result"
    assert set(roster(gateway.ask("get", ROSTER, ann.jid))) == {ben, FRIEND}
    assert gateway.set_contact(ann.jid, "subscription='remove'") == "result"
    assert gateway.set_contact(ann.jid, "subscription='remove'") == "item-not-found"
    assert gateway.set_contact(ann.jid, "subscription='all'") == "bad-request"
    assert gateway.set_contact(ann.jid, "subscription='both'", contact=ben) == "forbidden"
    assert roster(client.ask("get", ROSTER)) == {ben: ("Ben", "none", [])}


def test_own_messages_are_copied_and_archived_in_the_order_of_the_conversation(gateway, home, ann):
    expected = []
    for number in range(10):
        gateway.send(
            wrapped(ann.jid, FRIEND, f"<body>question {number}</body>"),
            f"<message from='{FRIEND}' to='{ann.jid}' type='chat'><body>answer {number}</body></message>",
        )
        expected += [(ann.jid, f"question {number}"), (FRIEND, f"answer {number}")]
    gateway.ask("get", xmpp.PING, DOMAIN)
    client = online(home, ann)
    assert archive(client) == expected
    gateway.send(wrapped(ann.jid, FRIEND, "<body>1 &lt; 2</body>"))
    assert sent_copy(client) == "1 < 2"


def test_a_message_in_the_name_of_a_user_reaches_another_user(gateway, home, ann):
    ben = online(home, home.add_user("ben"))
    gateway.send(wrapped(ann.jid, ben.jid, "<body>hello</body>"))
    assert ben.wait_for("{*}body").get("from") == ann.jid


def test_the_copies_of_spectrum_are_one_message_that_does_not_return(gateway, cluster, ann):
    gateway.send(copy_of_spectrum(ann.jid, ann.jid, "while away"))
    gateway.ask("get", xmpp.PING, DOMAIN)
    returned = gateway.skipped
    clients = [online(node, ann) for node in cluster.nodes[1:]]
    gateway.send(*(copy_of_spectrum(ann.jid, client.jid, text) for text in ("ok", "ok", "end") for client in clients))
    for client in clients:
        assert [sent_copy(client) for _ in range(3)] == ["ok", "ok", "end"]
    assert archive(clients[0]) == [(ann.jid, text) for text in ("while away", "ok", "ok", "end")]
    gateway.ask("get", xmpp.PING, DOMAIN)
    assert "message" not in map(name, returned + gateway.skipped)
    assert gateway.refusal(copy_of_spectrum(ann.jid, ann.jid, "never sent", f"ben@{DOMAIN}")) == "forbidden"


def test_requests_for_a_user_who_is_offline(gateway, home, ann):
    missing = gateway.ask_as(ann.jid, "get", f"<pubsub xmlns='{PUBSUB}'><items node='none'/></pubsub>")
    inner = missing.find(f"{{{V2}}}privilege/{{*}}forwarded/{{jabber:client}}iq")
    assert (outcome(missing), outcome(inner), inner.get("id")) == ("item-not-found", "item-not-found", "inner")
    assert outcome(gateway.ask_as(ann.jid, "set", BOOKMARK)) == "result"
    slot = gateway.ask_as(ann.jid, "get", f"<request xmlns='{UPLOAD}' filename='a' size='1'/>", f"upload.{DOMAIN}")
    assert slot.find(f".//{{{UPLOAD}}}put") is not None
    assert online(home, ann).ask("get", READ_BOOKMARKS).find(".//{*}item").get("id") == f"group@{GATEWAY}"


def test_slidge_creates_a_private_node_for_read_markers_and_follows_it(gateway, home, ann):
    node = "node='urn:xmpp:mds:displayed:0'"
    assert outcome(gateway.ask_as(ann.jid, "set", f"<pubsub xmlns='{PUBSUB}'><create {node}/></pubsub>")) == "result"
    form = gateway.ask_as(ann.jid, "get", f"<pubsub xmlns='{PUBSUB}#owner'><configure {node}/></pubsub>")
    assert form.findtext(".//{*}field[@var='pubsub#access_model']/{*}value") == "whitelist"
    member = f"<affiliations {node}><affiliation jid='{GATEWAY}' affiliation='member'/></affiliations>"
    assert outcome(gateway.ask_as(ann.jid, "set", f"<pubsub xmlns='{PUBSUB}#owner'>{member}</pubsub>")) == "result"
    for contact in (FRIEND, GATEWAY):
        assert gateway.set_contact(ann.jid, "subscription='both'", contact=contact) == "result"
    item = f"<item id='group@{GATEWAY}'><displayed xmlns='urn:xmpp:mds:displayed:0'/></item>"
    online(home, ann).ask("set", f"<pubsub xmlns='{PUBSUB}'><publish {node}>{item}</publish></pubsub>")
    assert gateway.wait_for(f"{{{PUBSUB}#event}}event").get("to") == GATEWAY


def test_the_answer_of_a_client_on_another_node_returns(gateway, home, ann):
    ben = online(home, home.add_user("ben"))
    inner = f"<iq xmlns='jabber:client' type='get' id='inner' to='{ben.jid}'>{xmpp.PING}</iq>"
    gateway.send(xmpp.iq("get", f"<privileged_iq xmlns='{V2}'>{inner}</privileged_iq>", ann.jid))
    request = ben.wait_for("{urn:xmpp:ping}ping")
    assert request.get("from") == ann.jid
    ben.send(xmpp.iq("result", "", ann.jid, request.get("id")))
    assert gateway.wait_for(f"{{{V2}}}privilege").find(".//{jabber:client}iq").get("from") == ben.jid


def test_a_gateway_does_nothing_that_the_user_could_not_do(gateway, home, ann):
    client, ben = online(home, ann), home.add_user("ben").jid
    client.ask("set", f"<block xmlns='urn:xmpp:blocking'><item jid='{ben}'/></block>")
    assert gateway.refusal(wrapped(ann.jid, ben, "<body>no</body>")) == "not-allowed"
    assert outcome(gateway.ask_as(ann.jid, "get", xmpp.PING, ben)) == "not-allowed"
    nobody = f"nobody@{DOMAIN}"
    assert gateway.refusal(wrapped(nobody, FRIEND, "<body>no</body>")) == "item-not-found"
    assert outcome(gateway.ask_as(nobody, "set", BOOKMARK)) == "item-not-found"
    assert outcome(gateway.ask("get", ROSTER, nobody)) == "item-not-found"
    assert gateway.set_contact(nobody, "") == "item-not-found"


def test_requests_beyond_the_privileges_are_refused(gateway, home, ann):
    stranger, body = home.add_user(Account(f"sam@{OTHER}", "the password of sam")).jid, "<body>no</body>"
    assert outcome(gateway.ask("get", ROSTER, stranger)) == "forbidden"
    assert gateway.set_contact(stranger, "") == "forbidden"
    assert outcome(gateway.ask_as(stranger, "set", BOOKMARK)) == "forbidden"
    assert outcome(gateway.ask_as(ann.jid, "get", "<vCard xmlns='vcard-temp'/>")) == "forbidden"
    assert outcome(gateway.ask_as(ann.jid, "set", BOOKMARK, attributes=f"from='{ADMIN.jid}'")) == "forbidden"
    assert outcome(gateway.ask_as(DOMAIN, "get", xmpp.PING)) == "forbidden"
    assert outcome(gateway.ask_as(ann.jid, "get", xmpp.PING, f"team@conference.{DOMAIN}")) == "forbidden"
    other_type = f"<iq xmlns='jabber:client' type='set' id='inner'>{BOOKMARK}</iq>"
    for inner in ("", other_type):
        assert (
            outcome(gateway.ask("get", f"<privileged_iq xmlns='{V2}'>{inner}</privileged_iq>", ann.jid)) == "forbidden"
        )
    for message in (
        wrapped(stranger, FRIEND, body),
        wrapped(stranger, FRIEND, body, outer=f"to='{OTHER}'"),
        wrapped(f"{ann.jid}/phone", FRIEND, body),
        wrapped(f"team@conference.{DOMAIN}", f"team@conference.{DOMAIN}", body),
        wrapped(ann.jid, FRIEND, body, outer=f"to='{DOMAIN}' from='{FRIEND}'"),
    ):
        assert gateway.refusal(message) == "forbidden", message
    for message in (f"<message to='{DOMAIN}'><privilege xmlns='{V2}'/></message>", wrapped(ann.jid, "@", body)):
        assert gateway.refusal(message) == "bad-request", message


def test_others_have_no_privileges(cluster, home, ann):
    plain, client = Component(cluster.nodes[2], PLAIN), online(home, home.add_user("ben"))
    assert outcome(plain.ask("get", xmpp.PING, DOMAIN)) == "result"
    assert plain.skipped == []
    for sender in (plain, client):
        assert outcome(sender.ask("get", ROSTER, ann.jid)) == "forbidden"
        assert outcome(Component.ask_as(sender, ann.jid, "set", BOOKMARK)) == "forbidden"
        assert Component.refusal(sender, wrapped(ann.jid, FRIEND, "<body>no</body>")) == "forbidden"
    plain.close()


def test_an_administrator_uses_the_gateway_and_lends_it_no_rights(gateway, home):
    root = ADMIN.jid
    assert gateway.set_contact(root, "subscription='both'") == "result"
    assert outcome(gateway.ask_as(root, "set", BOOKMARK)) == "result"
    gateway.send(wrapped(root, FRIEND, "<body>mine</body>"))
    gateway.wait_for("{*}body")
    for to in (f"team@conference.{DOMAIN}", f"pubsub.{DOMAIN}", PLAIN, root):
        assert gateway.refusal(wrapped(root, to, "<body>no</body>")) == "forbidden", to
    delete = f"<pubsub xmlns='{PUBSUB}#owner'><delete node='news'/></pubsub>"
    assert outcome(gateway.ask_as(root, "set", delete, f"pubsub.{DOMAIN}")) == "forbidden"
    assert outcome(gateway.ask_as(root, "set", xmpp.registration(Account(root, "taken over")))) == "forbidden"
    assert archive(online(home, ADMIN)) == [(root, "mine")]


def test_a_privileged_component_creates_rooms_of_its_domains(gateway, cluster):
    def create(component, host):
        room = f"{secrets.token_hex(4)}@conference.{host}"
        muc = "<x xmlns='http://jabber.org/protocol/muc'/>"
        component.send(f"<presence from='bot@{component.domain}/a' to='{room}/bot'>{muc}</presence>")
        while not (presence := component.receive()).get("from").startswith(room) or name(presence) != "presence":
            pass
        return outcome(presence) or presence.find(".//{*}item").get("affiliation")

    plain = Component(cluster.nodes[2], PLAIN)
    assert create(gateway, DOMAIN) == "owner"
    assert (create(gateway, OTHER), create(plain, DOMAIN)) == ("not-allowed", "not-allowed")
    plain.close()


def test_a_reload_changes_the_privileges_of_a_connected_component(tmp_path):
    with Node(tmp_path, components(f'domains = ["{DOMAIN}"], roster = true')) as node:
        gateway, ann = Component(node), node.add_user("ann")
        assert gateway.privileges() == (DOMAIN, {"roster": "both", "message": "none", "iq": []})
        assert gateway.refusal(wrapped(ann.jid, FRIEND, "<body>no</body>")) == "forbidden"
        assert gateway.set_contact(ann.jid, "") == "result"
        assert gateway.skipped == [], "no push"
        node.configure(components(""))
        node.run("reload")
        assert gateway.privileges() == (DOMAIN, {"roster": "none", "message": "none", "iq": []})
        assert gateway.set_contact(ann.jid, "") == "forbidden"


@pytest.mark.parametrize(
    ("privileges", "text"),
    [
        ("roster = true", "no privileges.domains"),
        ('domains = ["example.org"]', '"example.org" in privileges.domains'),
        (f'domains = ["{DOMAIN}"], roster_pushes = true', "without privileges.roster"),
        (f'domains = ["{DOMAIN}"], iq = ["pubsub"]', "is not a namespace"),
        (f'domains = ["{DOMAIN}"], presence = true', "presence"),
    ],
)
def test_mistakes_in_the_privileges_are_named(tmp_path, privileges, text):
    assert text in Node(tmp_path, components(privileges)).run("check-config", fails=True)
