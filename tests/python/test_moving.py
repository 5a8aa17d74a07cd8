"""`althing import` and `althing export`, with files in the format of XEP-0227."""

import base64
import contextlib
import hashlib
import hmac
import json
import re
import socket
import ssl
import stat
import subprocess
import time
import xml.etree.ElementTree as ET

import pytest

from harness.node import DOMAIN, Cluster, Node, binary

PASSWORD = "an old pass word"
SALT = b"06b6cd9e-6843-47cd-9d13-67d694ee7186"
ROMEO, JULIET = f"romeo@{DOMAIN}", f"juliet@{DOMAIN}"
PUBSUB = "http://jabber.org/protocol/pubsub"
BUNDLE = "eu.siacs.conversations.axolotl.bundles:1"
# Larger than one row of the store.
PHOTO = base64.b64encode(bytes(range(256)) * 300).decode()
KEEP_ALL = "[archive]\nretention_days = 0"


def b64(data):
    return base64.b64encode(data).decode()


def scram_keys(name, password, salt, iterations):
    """ClientKey, StoredKey and ServerKey (RFC 5802 §3)."""
    salted = hashlib.pbkdf2_hmac(name, password.encode(), salt, iterations)
    client = hmac.digest(salted, b"Client Key", name)
    return client, hashlib.new(name, client).digest(), hmac.digest(salted, b"Server Key", name)


def sha1_credentials():
    _, stored, server = scram_keys("sha1", PASSWORD, SALT, 1000)
    return (
        "<scram-credentials xmlns='urn:xmpp:pie:0#scram' mechanism='SCRAM-SHA-1'><iter-count>1000</iter-count>"
        f"<salt>{b64(SALT)}</salt><server-key>{b64(server)}</server-key><stored-key>{b64(stored)}</stored-key>"
        "</scram-credentials>"
    )


def archived(name, stamp):
    return (
        f"<result xmlns='urn:xmpp:mam:2' id='{name}'><forwarded xmlns='urn:xmpp:forward:0'>"
        f"<delay xmlns='urn:xmpp:delay' stamp='{stamp}'/><message xmlns='jabber:client' type='chat' from='{ROMEO}/a' "
        f"to='{JULIET}'><body>text {name}</body></message></forwarded></result>\n"
    )


def source(path, users):
    path.write_text(f"<server-data xmlns='urn:xmpp:pie:0'><host jid='{DOMAIN}'>\n{users}</host></server-data>")
    return path


# In the order of the source, which is not that of the alphabet.
IDS = ["z-1", "1600000000000002", "0123456789abcdef0123456789abcdef", "a-4"]
USERS = f"""
<user name='juliet'>{sha1_credentials()}
<query xmlns='jabber:iq:roster'><item jid='{ROMEO}' name='Romeo' subscription='both'><group>Love</group></item>
<item jid='nurse@example.net' subscription='none' ask='subscribe'/></query>
<presence xmlns='jabber:client' type='subscribe' from='paris@example.net'/>
<vCard xmlns='vcard-temp'><FN>Juliet</FN><PHOTO><TYPE>image/png</TYPE><BINVAL>{PHOTO}</BINVAL></PHOTO></vCard>
<query xmlns='jabber:iq:private'><prefs xmlns='exodus:prefs'>dark</prefs>
<storage xmlns='storage:bookmarks'><conference jid='ball@conference.example.net' autojoin='1'/></storage></query>
<query xmlns='jabber:iq:privacy'><default name='own'/>
<list name='own'><item type='jid' value='tybalt@example.net' action='deny' order='1'/></list></query>
<pubsub xmlns='{PUBSUB}#owner'><configure node='{BUNDLE}'><x xmlns='jabber:x:data' type='form'>
<field var='pubsub#access_model'><value>open</value></field></x></configure></pubsub>
<pubsub xmlns='{PUBSUB}'><items node='{BUNDLE}'>
<item id='current'><bundle xmlns='urn:b'>keys</bundle></item></items></pubsub>
<offline-messages><message xmlns='jabber:client' type='chat' from='{ROMEO}/a' to='{JULIET}'><body>text a-4</body>
<stanza-id xmlns='urn:xmpp:sid:0' by='{JULIET}' id='a-4'/>
<delay xmlns='urn:xmpp:delay' from='{DOMAIN}' stamp='2020-01-02T00:00:00Z'/></message></offline-messages>
<archive xmlns='urn:xmpp:pie:0#mam'>{"".join(archived(name, "2020-01-02T00:00:00Z") for name in IDS)}</archive>
</user>
<user name='romeo' password='{PASSWORD}'>
<query xmlns='jabber:iq:roster'><item jid='{JULIET}' subscription='both'/></query></user>
<user name='stranger' password='{PASSWORD}'/>
"""


class Client:
    """A client that shows what the server sends, and lets the test choose the mechanism."""

    def __init__(self, node, claims=None):
        context = ssl.create_default_context(cafile=node.authority)
        self.socket = context.wrap_socket(
            socket.create_connection((node.address, node.c2s_tls), 20), server_hostname=DOMAIN
        )
        self.others = []
        features = self.open(claims)
        self.mechanisms = [mechanism.text for mechanism in features.findall("{*}mechanisms/{*}mechanism")]
        in_sasl2 = [mechanism.text for mechanism in features.findall("{*}authentication/{*}mechanism")]
        assert in_sasl2 == self.mechanisms

    def open(self, claims=None):
        self.parser, self.depth = ET.XMLPullParser(["start", "end"]), 0
        sender = f"from='{claims}' " if claims else ""
        self.send(
            f"<stream:stream {sender}to='{DOMAIN}' version='1.0' xmlns='jabber:client' "
            "xmlns:stream='http://etherx.jabber.org/streams'>"
        )
        return self.read()

    def send(self, xml):
        self.socket.sendall(xml.encode())

    def read(self):
        while True:
            for event, element in self.parser.read_events():
                self.depth += 1 if event == "start" else -1
                if event == "end" and self.depth == 1:
                    return element
            data = self.socket.recv(65536)
            assert data, "the server has closed the connection"
            self.parser.feed(data)

    def sasl(self, element, data):
        self.send(f"<{element} xmlns='urn:ietf:params:xml:ns:xmpp-sasl'>{b64(data.encode())}</{element.split()[0]}>")
        return self.read()

    def log_in(self, user, mechanism, password=PASSWORD):
        """Returns the client with a bound resource, or None if the login fails."""
        auth = f"auth mechanism='{mechanism}'"
        if mechanism == "PLAIN":
            answer = self.sasl(auth, f"\0{user}\0{password}")
        else:
            name, first = mechanism.replace("SCRAM-SHA-", "sha"), f"n={user},r=nonce"
            challenge = base64.b64decode(self.sasl(auth, f"n,,{first}").text).decode()
            fields = dict(field.split("=", 1) for field in challenge.split(","))
            client, stored, _ = scram_keys(name, password, base64.b64decode(fields["s"]), int(fields["i"]))
            last = f"c=biws,r={fields['r']}"
            signature = hmac.digest(stored, f"{first},{challenge},{last}".encode(), name)
            answer = self.sasl("response", f"{last},p={b64(bytes(a ^ b for a, b in zip(client, signature)))}")
        if not answer.tag.endswith("success"):
            return None
        self.open()
        self.iq("set", "<bind xmlns='urn:ietf:params:xml:ns:xmpp-bind'/>")
        return self

    def iq(self, kind, payload, to=None):
        """The answer. What arrives before it is in `others`."""
        receiver = f" to='{to}'" if to else ""
        self.send(f"<iq type='{kind}' id='q'{receiver}>{payload}</iq>")
        self.others = []
        while (stanza := self.read()).get("id") != "q":
            self.others.append(stanza)
        return stanza

    def until(self, path):
        """The next stanza that has this path."""
        while (stanza := self.read()).find(path) is None:
            pass
        return stanza

    def items(self, node, to=None):
        return self.iq("get", f"<pubsub xmlns='{PUBSUB}'><items node='{node}'/></pubsub>", to)

    def archive(self, page="", to=None):
        """The ids of a page."""
        query = f"<query xmlns='urn:xmpp:mam:2'><set xmlns='http://jabber.org/protocol/rsm'>{page}</set></query>"
        assert self.iq("set", query, to).get("type") == "result"
        return [result.get("id") for stanza in self.others for result in stanza.findall("{*}result")]

    def roster(self):
        return {
            item.get("jid"): item for item in self.iq("get", "<query xmlns='jabber:iq:roster'/>").findall(".//{*}item")
        }


def althing(node, *arguments, code=0, stdin=None):
    command = [binary(), *map(str, arguments), "--config", str(node.directory / "althing.toml")]
    done = subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == code, done.stdout + done.stderr
    return done


def new_data(node, path, *options):
    """Imports, and returns how much of each kind was new."""
    report = json.loads(althing(node, "import", path, "--json", *options).stdout)
    return {kind: count["new"] for kind, count in report["imported"].items() if count["new"]}


@contextlib.contextmanager
def running(server):
    try:
        server.start()
        yield server
    finally:
        server.end()


@pytest.fixture
def stopped(tmp_path):
    """A single server that keeps all messages, and does not run."""
    return Node(tmp_path / "first", cluster=KEEP_ALL)


def test_users_find_everything_and_keep_their_changes(stopped, tmp_path):
    path = source(tmp_path / "old.xml", USERS)
    planned = new_data(stopped, path, "--dry-run")
    assert althing(stopped, "user", "list").stdout.count("@") == 0
    assert new_data(stopped, path) == planned
    assert (planned["accounts"], planned["archived_messages"]) == (3, 4)
    with running(stopped) as node:
        offered = Client(node).mechanisms
        assert offered == ["SCRAM-SHA-1-PLUS", "SCRAM-SHA-1", "PLAIN"] == Client(node, JULIET).mechanisms
        assert "SCRAM-SHA-512" in Client(node, ROMEO).mechanisms
        assert not Client(node).log_in("juliet", "SCRAM-SHA-1", "wrong")
        assert not Client(node).log_in("juliet", "PLAIN", "wrong")
        juliet = Client(node).log_in("juliet", "SCRAM-SHA-1")

        roster = juliet.roster()
        assert (roster[ROMEO].get("subscription"), roster[ROMEO][0].text) == ("both", "Love")
        assert roster["nurse@example.net"].get("ask") == "subscribe" and len(roster) == 2
        assert juliet.iq("get", "<blocklist xmlns='urn:xmpp:blocking'/>")[0][0].get("jid") == "tybalt@example.net"
        private = "<query xmlns='jabber:iq:private'>{}</query>"
        assert juliet.iq("get", private.format("<prefs xmlns='exodus:prefs'/>")).findtext(".//{*}prefs") == "dark"
        old_form = juliet.iq("get", private.format("<storage xmlns='storage:bookmarks'/>")).find(".//{*}conference")
        new_form = juliet.items("urn:xmpp:bookmarks:1").find(".//{*}item")
        assert old_form.get("jid") == new_form.get("id") == "ball@conference.example.net"
        stranger = Client(node).log_in("stranger", "SCRAM-SHA-1")
        assert stranger.items(BUNDLE, JULIET).findtext(".//{*}bundle") == "keys"
        assert stranger.items("urn:xmpp:bookmarks:1", JULIET).get("type") == "error"
        assert stranger.items("urn:xmpp:avatar:data", JULIET).findtext(".//{*}data") == PHOTO
        assert stranger.iq("get", "<vCard xmlns='vcard-temp'/>", JULIET).findtext(".//{*}BINVAL") == PHOTO

        juliet.send("<presence/>")
        waiting = juliet.until("{*}body")
        assert [element.get("id") for element in waiting.findall("{*}stanza-id")] == ["a-4"]
        assert waiting.find("{*}delay").get("stamp") == "2020-01-02T00:00:00.000Z"
        stranger.send(f"<message to='{JULIET}' type='chat'><body>new</body></message>")
        new = juliet.until("{*}body").find("{*}stanza-id").get("id")
        assert juliet.archive() == [*IDS, new]
        for index, name in enumerate(IDS):
            assert juliet.archive(f"<after>{name}</after>") == [*IDS[index + 1 :], new]
        assert juliet.archive(f"<before>{new}</before><max>2</max>") == IDS[2:]

        juliet.iq("set", f"<query xmlns='jabber:iq:roster'><item jid='{ROMEO}' subscription='remove'/></query>")
        althing(node, "user", "delete", f"stranger@{DOMAIN}")
        assert new_data(node, path) == {}
        assert ROMEO not in juliet.roster()
        assert "<offline-messages>" not in althing(node, "export", "-", "--user", JULIET).stdout
        assert new_data(node, path, "--only", f"stranger@{DOMAIN}") == {"accounts": 1, "passwords": 1}

        # With the password, the server makes the missing keys.
        assert Client(node).log_in("juliet", "PLAIN")
        assert Client(node, JULIET).log_in("juliet", "SCRAM-SHA-512")


def test_an_export_is_imported_unchanged_into_a_cluster(stopped, tmp_path):
    first, second = tmp_path / "first.xml", tmp_path / "second.xml"
    with running(stopped) as node:
        althing(node, "import", source(tmp_path / "old.xml", USERS))
        romeo = Client(node).log_in("romeo", "PLAIN")
        romeo.send(f"<message to='{JULIET}' type='chat' id='m'><body>new &lt;\u2764&gt;\n</body></message>")
        romeo.iq("set", "<block xmlns='urn:xmpp:blocking'><item jid='example.org'/></block>")
        romeo.iq("set", "<prefs xmlns='urn:xmpp:mam:2' default='roster'/>")
        publish = "<publish node='n'><item><a xmlns='urn:a'/></item></publish>"
        romeo.iq("set", f"<pubsub xmlns='{PUBSUB}'>{publish}</pubsub>")
        assert len(romeo.archive()) == 1
        althing(node, "user", "disable", f"stranger@{DOMAIN}")
        althing(node, "export", first)
    assert stat.S_IMODE(first.stat().st_mode) == 0o600
    assert "Use --replace" in althing(stopped, "export", first, code=1).stderr

    (tmp_path / "cluster").mkdir()
    cluster = Cluster(tmp_path / "cluster")
    for node in cluster.nodes:
        with open(node.directory / "althing.toml", "a") as config:
            config.write(KEEP_ALL)
    with running(cluster):
        althing(cluster.nodes[0], "import", first)
        althing(cluster.nodes[1], "export", second)
        assert second.read_text() == first.read_text()
        client = Client(cluster.nodes[2])
        assert "SCRAM-SHA-256" not in client.mechanisms
        assert client.log_in("juliet", "SCRAM-SHA-1").archive()[:4] == IDS


def test_what_is_not_imported_is_named(own_node, tmp_path):
    node, recent = own_node, time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(time.time() - 60))
    althing(node, "user", "add", JULIET, "--password-stdin", stdin="her new password\n")
    juliet = Client(node).log_in("juliet", "PLAIN", "her new password")
    juliet.send(f"<message to='{JULIET}' type='chat'><body>a note</body></message>")
    own = juliet.archive()
    messages = archived("expired", "2001-01-01T00:00:00Z") + archived("recent", recent)
    users = (
        f"<user name='romeo' password='{PASSWORD}'><query xmlns='jabber:iq:roster'>\n"
        f"<item jid='@@'/>\n<item jid='{JULIET}'/></query></user>\n"
        f"<user name='juliet' password='{PASSWORD}'><archive xmlns='urn:xmpp:pie:0#mam'>{messages}</archive></user>"
        "</host><host jid='example.net'><user name='other' password='x'/>"
    )
    path = source(tmp_path / "old.xml", users)
    done = althing(node, "import", path, code=3)
    assert re.search(r"old\.xml:3 .*is no address", done.stderr), done.stderr
    assert "example.net is not in xmpp.domains" in done.stdout and "--merge" in done.stdout
    assert list(Client(node).log_in("romeo", "PLAIN").roster()) == [JULIET]

    merge = ["import", path, "--merge", "--only", JULIET]
    assert "archive.retention_days = 365" in althing(node, *merge, code=1).stderr
    assert "deletes imported messages too" in althing(node, *merge, "--skip-expired").stdout
    assert not Client(node).log_in("juliet", "PLAIN")
    assert Client(node).log_in("juliet", "PLAIN", "her new password").archive() == ["recent", *own]


def test_a_room_keeps_its_rules_and_its_history(own_node, tmp_path):
    node, room, now = own_node, f"ball@conference.{DOMAIN}", int(time.time())
    rooms = tmp_path / "prosody" / f"conference%2e{DOMAIN}"
    message = (
        'item({{ ["key"] = "{0}"; ["when"] = {1}; ["with"] = "message<groupchat"; ["name"] = "message"; ["attr"] = '
        '{{ ["type"] = "groupchat"; ["from"] = "{2}/Romeo"; }}; '
        '{{ "text {0}"; ["name"] = "body"; ["attr"] = {{}}; }}; }});\n'
    )
    files = {
        rooms / "config/ball.dat": f'return {{ ["_jid"] = "{room}"; ["{ROMEO}"] = "owner"; '
        '["_data"] = { ["persistent"] = true; ["members_only"] = true; ["archiving"] = true; '
        '["subject"] = "Masks"; }; };',
        rooms / "muc_log/ball.list": "".join(message.format(name, now - 60, room) for name in IDS),
        rooms.parent / DOMAIN / "accounts/romeo.dat": f'return {{ ["password"] = "{PASSWORD}"; }};',
        rooms.parent / DOMAIN / "accounts/stranger.dat": f'return {{ ["password"] = "{PASSWORD}"; }};',
    }
    for path, text in files.items():
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
    assert new_data(node, rooms.parent)["room_messages"] == 4

    join = f"<presence to='{room}/Guest'><x xmlns='http://jabber.org/protocol/muc'/></presence>"
    stranger, romeo = (Client(node).log_in(user, "PLAIN") for user in ("stranger", "romeo"))
    stranger.send(join)
    stranger.until("{*}error/{*}registration-required")
    romeo.send(join)
    assert [romeo.until("{*}body").find("{*}stanza-id").get("id") for _ in IDS] == IDS
    assert romeo.until("{*}subject").findtext("{*}subject") == "Masks"
    romeo.send(f"<message to='{room}' type='groupchat'><body>new</body></message>")
    new = romeo.until("{*}body").find("{*}stanza-id").get("id")
    assert new_data(node, rooms.parent) == {}
    for index, name in enumerate(IDS):
        assert romeo.archive(f"<after>{name}</after>", room) == [*IDS[index + 1 :], new]
    retract = "<retract xmlns='urn:xmpp:message-retract:1'/>"
    moderate = f"<moderate xmlns='urn:xmpp:message-moderate:1' id='{IDS[0]}'>{retract}</moderate>"
    assert romeo.iq("set", moderate, room).get("type") == "result"
    assert romeo.archive("<max>4</max>", room) == IDS
    assert romeo.others[-4].find(".//{*}retracted") is not None


def test_a_member_who_has_left_a_group_does_not_come_back(own_node, tmp_path):
    node, path = own_node, tmp_path / "ejabberd.dump"
    rows = ["{tables,[{passwd,[{record_name,passwd},{attributes,[us,password]}]},"]
    rows += [" {sr_group,[{record_name,sr_group},{attributes,[group_host,opts]}]},"]
    rows += [" {sr_user,[{record_name,sr_user},{attributes,[us,group_host]}]}]}."]
    group = f'{{<<"Verona">>,<<"{DOMAIN}">>}}'
    rows += [f'{{sr_group,{group},[{{displayed_groups,[<<"Verona">>]}}]}}.']
    for name in ("romeo", "juliet"):
        user = f'{{<<"{name}">>,<<"{DOMAIN}">>}}'
        rows += [f'{{passwd,{user},<<"{PASSWORD}">>}}.', f"{{sr_user,{user},{group}}}."]
    path.write_text("\n".join(rows) + "\n")
    assert new_data(node, path)["group_members"] == 2
    romeo = Client(node).log_in("romeo", "PLAIN")
    assert romeo.roster()[JULIET].get("subscription") == "both"
    althing(node, "group", "remove", "Verona", JULIET)
    assert new_data(node, path) == {}
    assert JULIET not in romeo.roster()


def test_an_anonymous_login_does_not_count_for_the_account_in_its_header(tmp_path):
    """While accounts lack keys, the server looks up the `from` of the header for its offer."""
    node = Node(tmp_path / "node", cluster=f'[auth]\nanonymous_hosts = ["{DOMAIN}"]')
    althing(node, "import", source(tmp_path / "old.xml", f"<user name='juliet'>{sha1_credentials()}</user>"))
    with running(node):
        client = Client(node, JULIET)
        assert client.sasl("auth mechanism='ANONYMOUS'", "trace").tag.endswith("success")
        deadline = time.monotonic() + 20
        while not (logged := re.search(".*login succeeded.*", node.log)):
            assert time.monotonic() < deadline
            time.sleep(0.02)
        assert "ANONYMOUS" in logged[0] and JULIET not in logged[0]
