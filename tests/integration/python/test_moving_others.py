"""`althing import` from Openfire's database, Snikket's data directory and Tigase's export."""

import base64
import hashlib
import json
import time

import pytest

from harness import postgres
from harness.client import Client
from harness.endpoint import DOMAIN, Account
from harness.node import Node, free_address
from harness.xmpp import b64, scram_keys

PASSWORD = "an old pass word"
PUBSUB = "http://jabber.org/protocol/pubsub"
LEFT_BEHIND = 4
CONFIG = f"xmpp.hosts = [{{ domain = '{DOMAIN}', rooms = 'groups.{DOMAIN}' }}]"
THEN = int(time.time() - 3600) * 1000

# The columns that the import reads. `#` marks a number, and `%` a time as text.
OPENFIRE_TABLES = {
    "ofUser": "username plainPassword encryptedPassword name email creationDate%",
    "ofUserScram": "username mechanism storedKey serverKey salt iterations#",
    "ofUserFlag": "username name startTime% endTime%",
    "ofUserProp": "username name propValue",
    "ofPresence": "username",
    "ofProperty": "name propValue encrypted#",
    "ofRoster": "rosterID# username jid sub# ask# recv# nick stanza",
    "ofRosterGroups": "rosterID# rank# groupName",
    "ofVCard": "username vcard",
    "ofOffline": "username messageID# creationDate% stanza",
    "ofPrivacyList": "username name isDefault# list",
    "ofGroup": "groupName",
    "ofGroupProp": "groupName name propValue",
    "ofGroupUser": "groupName username administrator#",
    "ofPubsubNode": "serviceID nodeID leaf# persistItems# maxItems# accessModel publisherModel name description "
    "deliverPayloads# notifyDelete# notifyRetract# sendItemSubscribe#",
    "ofPubsubNodeGroups": "serviceID nodeID rosterGroup",
    "ofPubsubAffiliation": "serviceID nodeID jid affiliation",
    "ofPubsubSubscription": "serviceID nodeID jid state",
    "ofPubsubItem": "serviceID nodeID id jid creationDate% payload",
    "ofMucService": "serviceID# subdomain",
    "ofMucRoom": "serviceID# roomID# name naturalName description creationDate% modificationDate% lockedDate% "
    "publicRoom# moderated# membersOnly# canInvite# canChangeSubject# maxUsers# roomPassword canDiscoverJID# "
    "logEnabled# subject rolesToBroadcast# useReservedNick# canChangeNick# allowpm#",
    "ofMucAffiliation": "roomID# jid affiliation#",
    "ofMucMember": "roomID# jid nickname",
    "ofMucConversationLog": "roomID# messageID# sender nickname logTime% subject body stanza",
    "ofMessageArchive": "messageID# fromJID fromJIDResource toJID toJIDResource sentDate# body stanza isPMforJID",
}
# Openfire's own cipher has made these of PASSWORD, of "pässwörd世", and of a password under another key.
PASSWORD_KEY = "aKeyOf15Letters"
ENCRYPTED = "052f04286114be048e7d5bf7041b7195b17803f0df22843c3a960b8d44eab5cbc4d9028104c1bc70c4d0fb74a5afc6ee"
ENCRYPTED_UNICODE = "52a6805cd322b7c346fc55c7d961a0aa9fdaf0eaedb412be12bcd33d4207991f"
ENCRYPTED_OTHERWISE = "ce88085dce1dff85d713c3852f5eef67"


def jid(user):
    return f"{user}@{DOMAIN}"


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with Node(tmp_path_factory.mktemp("node"), CONFIG) as started:
        yield started


@pytest.fixture
def empty_server(tmp_path):
    with Node(tmp_path / "node", CONFIG) as started:
        yield started


class User(Client):
    def __init__(self, node, name, password=PASSWORD, mechanism="PLAIN"):
        super().__init__(node)
        self.open(sender=jid(name)).log_in(Account(name, password), mechanism)

    def get(self, payload, path, to=None):
        return self.ask("get", payload, to).findall(path)

    def roster(self):
        items = self.get("<query xmlns='jabber:iq:roster'/>", ".//{*}item")
        return {item.get("jid"): (item.get("subscription"), *(group.text for group in item)) for item in items}

    def items(self, node, to=None):
        return self.get(f"<pubsub xmlns='{PUBSUB}'><items node='{node}'/></pubsub>", "{*}pubsub//{*}item/*", to)

    def affiliated(self, room, affiliation):
        query = f"<query xmlns='http://jabber.org/protocol/muc#admin'><item affiliation='{affiliation}'/></query>"
        return sorted(item.get("jid") for item in self.get(query, "{*}query/{*}item", room))

    def archive(self, to=None):
        """The id, sender and text of each message."""
        assert self.ask("set", "<query xmlns='urn:xmpp:mam:2'/>", to).get("type") == "result"
        results = [result for stanza in self.skipped for result in stanza.findall("{*}result")]
        return [(it.get("id"), it.find(".//{*}message").get("from"), it.findtext(".//{*}body")) for it in results]

    def enter(self, room, content=""):
        self.send(f"<presence to='{room}/Me'><x xmlns='http://jabber.org/protocol/muc'>{content}</x></presence>")
        return self


def can_log_in(node, name, password=PASSWORD):
    return Client(node).open().send_password(Account(name, password), "PLAIN").result() == "success"


def write(folder, files):
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)
    return folder


def openfire_schema():
    def column(name):
        return name.rstrip("#%") + " " + {"#": "bigint", "%": "char(15)"}.get(name[-1], "text")

    return "".join(
        f"CREATE TABLE {table} ({', '.join(map(column, names.split()))});" for table, names in OPENFIRE_TABLES.items()
    )


def insert(table, columns, *rows):
    def literal(value):
        return "NULL" if value is None else "'" + str(value).replace("'", "''") + "'"

    values = ", ".join(f"({', '.join(map(literal, row))})" for row in rows)
    return f"INSERT INTO {table} ({', '.join(columns.split())}) VALUES {values};\n"


def at(seconds):
    return f"{THEN + seconds * 1000:015}"


def openfire_rows():
    ann, ben, room = jid("ann"), jid("ben"), f"team@groups.{DOMAIN}"
    keys = scram_keys("sha1", PASSWORD, b"a salt", 4096)
    staff = f"{base64.b32hexencode(b'staff').decode().lower()}@{DOMAIN}/{hashlib.md5(b'staff').hexdigest()}"

    def message(kind, sender, to, text, more=""):
        return f'<message type="{kind}" from="{sender}" to="{to}"><body>{text}</body>{more}</message>'

    logged = message(
        "groupchat", f"{room}/Ann", room, "both", f'<stanza-id xmlns="urn:xmpp:sid:0" by="{room}" id="r1"/>'
    )
    whisper = message("chat", f"{room}/Ann", f"{room}/Ben", "psst")
    block = '<item xmlns="" type="jid" value="spam@example.net" action="deny" order="0"/>'
    subject = f'<message type="groupchat" from="{room}/Ann"><subject>Plans</subject></message>'
    return [
        insert("ofProperty", "name propValue", ("xmpp.domain", DOMAIN), ("passwordKey", PASSWORD_KEY)),
        insert(
            "ofUser",
            "username plainPassword encryptedPassword name creationDate",
            ("ann", None, ENCRYPTED, "Ann A.", at(0)),
            ("ben", None, "damaged", "Ben B.", at(0)),
            ("cem", "an outdated one", ENCRYPTED_UNICODE, None, "0"),
            *((name, None, ENCRYPTED_OTHERWISE, None, at(0)) for name in ("dan", "eve")),
            *((name, PASSWORD, None, None, at(0)) for name in ("locked", "pardoned", r"o\27hara")),
        ),
        insert(
            "ofUserScram",
            "username mechanism storedKey serverKey salt iterations",
            *(
                (name, "SCRAM-SHA-1", b64(keys.stored), b64(keys.server), b64(b"a salt"), 4096)
                for name in ("ben", "dan", "eve")
            ),
        ),
        insert(
            "ofUserFlag",
            "username name startTime endTime",
            ("locked", "lockout", None, None),
            ("pardoned", "lockout", at(0), at(1)),
        ),
        insert(
            "ofRoster",
            "rosterID username jid sub ask recv nick",
            (1, "ann", "friend@example.net", 3, -1, -1, "Friend"),
            (2, "ann", "stranger@example.net", 0, -1, 1, None),
        ),
        insert("ofRosterGroups", "rosterID rank groupName", (1, 0, 'A "B", C'), (1, 1, "D")),
        insert("ofVCard", "username vcard", ("ann", '<vCard xmlns="vcard-temp"><FN>Ann</FN></vCard>')),
        insert(
            "ofOffline", "username messageID creationDate stanza", ("ann", 1, at(9), message("chat", ben, ann, "wait"))
        ),
        insert(
            "ofPrivacyList",
            "username name isDefault list",
            ("ann", "blocklist", 1, f'<list xmlns="jabber:iq:privacy" name="blocklist">{block}</list>'),
        ),
        insert(
            "ofPubsubNode",
            "serviceID nodeID leaf persistItems maxItems accessModel deliverPayloads sendItemSubscribe",
            (ann, ann, 0, 0, 0, "presence", 0, 0),
            (ann, "urn:keys", 1, 1, 1, "open", 1, 1),
            (ann, "urn:prefs", 1, 1, 1, "whitelist", 1, 1),
        ),
        insert(
            "ofPubsubItem",
            "serviceID nodeID id jid creationDate payload",
            (ann, "urn:keys", "b", ann, at(1), '<key xmlns="urn:keys">old</key>'),
            (ann, "urn:keys", "a", ann, at(2), '<key xmlns="urn:keys">new</key>'),
            (ann, "urn:prefs", "current", ann, at(1), '<prefs xmlns="urn:prefs">dark</prefs>'),
        ),
        insert("ofGroup", "groupName", ("staff",), ("hidden",)),
        insert(
            "ofGroupProp",
            "groupName name propValue",
            ("staff", "sharedRoster.showInRoster", "onlyGroup"),
            ("staff", "sharedRoster.displayName", "Staff"),
            ("hidden", "sharedRoster.showInRoster", "nobody"),
        ),
        insert(
            "ofGroupUser",
            "groupName username administrator",
            *(("staff", name, 0) for name in ("ann", "ben", "dan")),
            *(("hidden", name, 0) for name in ("ann", "cem")),
            ("staff", "ann", 1),
        ),
        insert("ofMucService", "serviceID subdomain", (2, "groups")),
        insert(
            "ofMucRoom",
            "serviceID roomID name creationDate modificationDate lockedDate membersOnly maxUsers logEnabled subject "
            "rolesToBroadcast canChangeNick",
            (2, 7, "team", at(0), at(0), "0" * 15, 1, 30, 1, subject, 7, 1),
        ),
        insert("ofMucAffiliation", "roomID jid affiliation", (7, ann, 10), (7, jid("dan"), 40)),
        insert("ofMucMember", "roomID jid nickname", (7, staff, None)),
        insert(
            "ofMucConversationLog",
            "roomID messageID sender nickname logTime body stanza",
            (7, 1, f"{ben}/a", "Ben", at(1), "a < b", None),
            (7, 2, f"{ann}/a", "Ann", at(2), "both", logged),
        ),
        insert(
            "ofMessageArchive",
            "messageID fromJID fromJIDResource toJID toJIDResource sentDate body stanza isPMforJID",
            (1, ann, "a", room, "Ann", THEN - 1, "of an earlier room", "", None),
            (8, ann, "a", ben, None, THEN - 1, "between earlier accounts", None, None),
            (2, ann, "a", room, "Ann", THEN + 2003, "both", logged, None),
            (3, ben, "a", room, "Ben", THEN + 3000, "plugin", "", None),
            (4, ann, "a", ben, None, THEN + 4000, "hello", message("chat", f"{ann}/a", ben, "hello"), None),
            (5, ben, "a", ann, "a", THEN + 5000, "body only", None, None),
            (6, ann, "a", ben, "a", THEN + 6000, "psst", whisper, None),
            (7, ann, "a", room, "Ann", THEN + 6000, "psst", whisper, ben),
        ),
    ]


class MysqlDump:
    """A dump that takes the same statements as `postgres.Postgres`."""

    def __init__(self, path):
        self.path = path
        path.write_text("/*!40101 SET NAMES utf8mb4 */;\n")

    def sql(self, statements):
        self.path.write_text(self.path.read_text() + statements.replace("\\", "\\\\"))

    def url(self, _):
        return self.path


@pytest.fixture(params=["postgres", "mysql"])
def database(request, tmp_path):
    if request.param == "mysql":
        dump = MysqlDump(tmp_path / "openfire.sql")
        dump.sql(openfire_schema() + "".join(openfire_rows()))
        yield dump
        return
    if not postgres.is_installed():
        pytest.skip("PostgreSQL is not installed: apt install postgresql")
    with postgres.Postgres(free_address(), "fsync = off") as started:
        started.sql(openfire_schema() + "".join(openfire_rows()))
        yield started


def test_users_of_openfire_find_their_data(empty_server, database):
    server, room, url = empty_server, f"team@groups.{DOMAIN}", database.url("postgres")
    report = server.execute("import", url, code=LEFT_BEHIND).stdout
    assert "groups that are not shown" in report and "destroyed rooms" in report
    assert "an earlier account with the same name" in report

    assert can_log_in(server, "cem", "pässwörd世") and not can_log_in(server, "cem", "an outdated one")
    assert all(can_log_in(server, name) for name in ("dan", "pardoned", r"o\27hara"))
    assert not can_log_in(server, "locked")
    ann, ben = User(server, "ann", mechanism="SCRAM-SHA-256"), User(server, "ben", mechanism="SCRAM-SHA-1")
    colleagues = {jid("ben"): ("both", "Staff"), jid("dan"): ("both", "Staff")}
    assert ann.roster() == {"friend@example.net": ("both", 'A "B", C', "D"), **colleagues}
    names = [ann.get("<vCard xmlns='vcard-temp'/>", ".//{*}FN", jid(name))[0].text for name in ("ann", "ben")]
    assert names == ["Ann", "Ben B."]
    assert ann.get("<blocklist xmlns='urn:xmpp:blocking'/>", ".//{*}item")[0].get("jid") == "spam@example.net"
    assert ann.get("<query xmlns='jabber:iq:private'><prefs xmlns='urn:prefs'/></query>", "*/*")[0].text == "dark"
    assert [item.text for item in ben.items("urn:keys", jid("ann"))] == ["new"]
    assert not ben.items("urn:prefs", jid("ann"))

    chat = [("4", jid("ann") + "/a", "hello"), ("5", jid("ben") + "/a", "body only")]
    assert ann.archive() == [*chat, ("6", jid("ann") + "/a", "psst")]
    assert ben.archive() == [*chat, ("6", f"{room}/Ann", "psst")]
    history = ben.archive(room)
    assert [it[1:] for it in history] == [(f"{room}/Ben", "a < b"), (f"{room}/Ann", "both"), (f"{room}/Ben", "plugin")]
    assert history[1][0] == "r1"
    affiliated = [ann.affiliated(room, affiliation) for affiliation in ("owner", "member", "outcast")]
    assert affiliated == [[jid("ann")], [jid("ben")], [jid("dan")]]
    assert ben.enter(room).wait_for("{*}subject").findtext("{*}subject") == "Plans"
    User(server, "pardoned").enter(room).wait_for("{*}error/{*}registration-required")
    ann.send("<presence/>")
    ann.ask("get", "<ping xmlns='urn:xmpp:ping'/>")
    seen = ann.skipped
    while not {"stranger@example.net", "wait"} <= {it.findtext("{*}body") or it.get("from") for it in seen}:
        seen.append(ann.receive())

    later = (8, jid("ben"), jid("ann"), THEN + 60_000, "later")
    database.sql(insert("ofMessageArchive", "messageID fromJID toJID sentDate body", later))
    database.sql(insert("ofUserFlag", "username name", ("dan", "lockout")))
    imported = json.loads(server.execute("import", url, "--json", code=LEFT_BEHIND).stdout)["imported"]
    assert (imported["archived_messages"]["new"], imported["accounts"]["new"]) == (2, 0)
    assert len(User(server, "ben").archive(room)) == 3 and not can_log_in(server, "dan")

    # With a directory, the table still has passwords that nobody could use.
    database.sql(insert("ofProperty", "name propValue", ("provider.auth.className", "ldap.LdapAuthProvider")))
    database.sql(insert("ofUser", "username plainPassword creationDate", ("installed", PASSWORD, "0")))
    database.sql(insert("ofPresence", "username", ("employee",)))
    server.execute("import", url, "--only", jid("installed"), "--only", jid("employee"), code=None)
    assert all(jid(name) in server.run("user", "list") for name in ("installed", "employee"))
    assert not can_log_in(server, "installed")


def snikket_files():
    account = f'return {{ ["password"] = "{PASSWORD}"; }};'
    room = f'["_jid"] = "x1@groups.{DOMAIN}"; ["{jid("mum")}"] = "member"; ["{jid("kid")}"] = "member";'
    return {
        **{f"{DOMAIN}/accounts/{name}.dat": account for name in ("mum", "kid", "default", "uncle")},
        f"{DOMAIN}/accounts/left.dat": f'return {{ ["password"] = "{PASSWORD}"; ["disabled"] = true; }};',
        f"{DOMAIN}/account_roles/mum.dat": 'return { ["_default"] = "prosody:admin"; };',
        f"{DOMAIN}/roles/uncle.dat": 'return { ["prosody:admin"] = true; };',
        f"{DOMAIN}/account_roles/uncle.dat": 'return { ["_default"] = "prosody:registered"; };',
        f"{DOMAIN}/fast_tokens/mum.dat": "return {};",
        f"{DOMAIN}/roster/mum.dat": f'return {{ ["{jid("kid")}"] = '
        '{ ["subscription"] = "both"; ["groups"] = { ["Family"] = true; }; }; };',
        f"{DOMAIN}/group_info/default.dat": 'return { ["name"] = "Family"; };',
        f"{DOMAIN}/groups/default.dat": 'return { ["mum"] = {}; ["kid"] = {}; };',
        **{f"{DOMAIN}/group_info/{name}.dat": 'return { ["name"] = "Club"; };' for name in ("y", "z")},
        f"{DOMAIN}/groups/y.dat": 'return { ["mum"] = {}; ["default"] = {}; };',
        f"{DOMAIN}/groups/z.dat": 'return { ["uncle"] = {}; };',
        f"groups%2e{DOMAIN}/config/x1.dat": f'return {{ {room} ["_data"] = '
        '{ ["persistent"] = true; ["members_only"] = true; ["hidden"] = true; ["name"] = "Family"; }; };',
        "turn-auth-secret-v2": "secret",
    }


def test_circles_of_snikket_become_groups_and_keep_their_rooms(server, tmp_path):
    folder, room = write(tmp_path, snikket_files()), f"x1@groups.{DOMAIN}"
    report = server.execute("import", folder).stdout
    assert f"{jid('mum')} was an administrator" in report and f"{jid('uncle')} was" not in report
    assert User(server, "mum").roster() == {jid("kid"): ("both", "Family"), jid("default"): ("both", "Club (y)")}
    uncle = User(server, "uncle")
    assert not uncle.roster() and not can_log_in(server, "left")
    uncle.enter(room).wait_for("{*}error/{*}registration-required")
    User(server, "kid").enter(room).wait_for("{*}subject")

    write(folder, {f"{DOMAIN}/account_roles/kid.dat": 'return { ["_default"] = "prosody:restricted"; };'})
    write(folder, {f"chat%2e{DOMAIN}/config/x2.dat": 'return { ["_data"] = { ["persistent"] = true; }; };'})
    write(folder, {f"groups%2e{DOMAIN}/config/general.dat": 'return { ["_data"] = { ["persistent"] = true; }; };'})
    report = server.execute("import", folder, code=LEFT_BEHIND).stdout
    assert f"{jid('kid')} was a limited user" in report and f"no rooms at chat.{DOMAIN}" in report
    assert not can_log_in(server, "kid")
    User(server, "uncle").enter(f"general@groups.{DOMAIN}").wait_for("{*}error/{*}registration-required")

    # The operator's decision outlasts the next import.
    server.run("user", "enable", jid("kid"))
    server.execute("import", folder, code=LEFT_BEHIND)
    assert can_log_in(server, "kid")


def tigase_files():
    """Includes are relative to the main file, `pep.xml` has two roots, and the list of rooms does not declare `xi`."""
    spaces, room = "xmlns='urn:xmpp:pie:0' xmlns:xi='http://www.w3.org/2001/XInclude'", f"hall@groups.{DOMAIN}"
    stamp = time.strftime("%Y-%m-%dT%H:%M:%S.000Z", time.gmtime(THEN / 1000))

    def include(*paths):
        return "".join(f"<xi:include href='{path}.xml'/>\n" for path in paths)

    def user(name, status, content=""):
        return (
            f"<user {spaces} name='{name}' xmlns:tigase='tigase:xep-0227:user:0' tigase:status='{status}'>"
            "<plain-credentials xmlns='tigase:xep-0227:sasl:0#plain' mechanism='PLAIN'>"
            f"<password>{b64(PASSWORD.encode())}</password></plain-credentials>{content}</user>"
        )

    def form(fields):
        fields = "".join(f"<field var='{var}'><value>{value}</value></field>" for var, value in fields.items())
        return f"<x xmlns='jabber:x:data' type='form'>{fields}</x>"

    def archive(sender, text, more=""):
        return (
            f"<archive xmlns='urn:xmpp:pie:0#mam'><result xmlns='urn:xmpp:mam:2' id='t1' {more}>"
            f"<forwarded xmlns='urn:xmpp:forward:0'><delay xmlns='urn:xmpp:delay' stamp='{stamp}'/>"
            f"<message xmlns='jabber:client' from='{sender}'><body>{text}</body></message>"
            "</forwarded></result></archive>"
        )

    node = form({"pubsub#access_model": "open", "pubsub#collection": "", "pubsub#notify_sub_aff_state": "1"})
    options = {"membersonly": "1", "maxusers": "", "passwordprotectedroom": "0", "roomsecret": "unused"}
    config = {f"muc#roomconfig_{name}": value for name, value in options.items()}
    config |= {"logging_format": "html", "muc#maxhistoryfetch": "50", "tigase#welcome_messages": "true"}
    others = {"a%62": "vip", "off": "disabled", "spammer": "spam", "unconfirmed": "pending"}
    users = include(*(f"{DOMAIN}/{name}" for name in ("tia", *others)))
    files = {
        "server-data": f"<server-data {spaces}>{include(DOMAIN)}</server-data>",
        DOMAIN: f"<host {spaces} jid='{DOMAIN}'>{users}{include(f'muc.{DOMAIN}')}</host>",
        **{f"{DOMAIN}/{name}": user(name, status) for name, status in others.items()},
        f"{DOMAIN}/tia": user("tia", "active", include(f"{DOMAIN}/tia/archive", f"{DOMAIN}/tia/pep")),
        f"{DOMAIN}/tia/archive": archive("friend@example.net", "hi"),
        f"{DOMAIN}/tia/pep": f"<pubsub xmlns='{PUBSUB}#owner'><configure node='urn:keys'>{node}</configure></pubsub>"
        f"<pubsub xmlns='{PUBSUB}'><items node='urn:keys'><item id='a'><key xmlns='urn:keys'>k</key></item></items>"
        "<archive xmlns='urn:xmpp:pie:0#mam' node='urn:keys'></archive></pubsub>",
        f"muc.{DOMAIN}": f"<muc xmlns='tigase:xep-0227:muc:0'>\n{include(f'groups.{DOMAIN}/hall')}</muc>",
        f"groups.{DOMAIN}/hall": f"<room jid='{room}'><config>{form(config)}</config><affiliations>"
        f"<affiliation jid='{jid('tia')}' affiliation='owner' persistent='false'/></affiliations>"
        + archive(f"{room}/Tia", "welcome", f"sender='{jid('tia')}/a'")
        + "</room>",
    }
    return {f"{name}.xml": f"<?xml version='1.0' encoding='UTF-8'?>\n{text}" for name, text in files.items()}


def test_an_export_of_tigase_has_rooms_and_disabled_accounts(server, tmp_path):
    folder, room = write(tmp_path, tigase_files()), f"hall@groups.{DOMAIN}"
    assert "has no offline messages" in server.execute("import", folder).stdout
    assert not any(can_log_in(server, name) for name in ("off", "spammer", "unconfirmed"))
    tia, other = User(server, "tia"), User(server, "a%62")
    assert tia.archive() == [("t1", "friend@example.net", "hi")]
    assert [item.text for item in other.items("urn:keys", jid("tia"))] == ["k"]
    assert tia.archive(room) == [("t1", f"{room}/Tia", "welcome")]
    assert tia.skipped[0].find(".//{*}x/{*}item").get("jid") == jid("tia")
    tia.enter(room).wait_for("{*}subject")
    other.enter(room).wait_for("{*}error/{*}registration-required")

    # The data of a room without a configuration is not given to the room before it.
    rooms = folder / f"muc.{DOMAIN}.xml"
    owner = f"<affiliations><affiliation jid='{jid('a%62')}' affiliation='owner'/></affiliations>"
    rooms.write_text(
        rooms.read_text().replace("</muc>", f"<room jid='b@groups.{DOMAIN}'><config/>{owner}</room></muc>")
    )
    assert "has no configuration" in server.execute("import", folder, code=3).stderr
    assert User(server, "tia").affiliated(room, "owner") == [jid("tia")]
