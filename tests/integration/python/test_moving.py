"""`althing import` and `althing export`, with files in the format of XEP-0227."""

import base64
import json
import re
import stat
import time

import pytest

from harness.client import Client
from harness.endpoint import DOMAIN, Account
from harness.node import Cluster, Node
from harness.wait import until
from harness.xmpp import b64, scram_keys

PASSWORD = "an old pass word"
SALT = b"06b6cd9e-6843-47cd-9d13-67d694ee7186"
ROMEO, JULIET = f"romeo@{DOMAIN}", f"juliet@{DOMAIN}"
PUBSUB = "http://jabber.org/protocol/pubsub"
BUNDLE = "eu.siacs.conversations.axolotl.bundles:1"
# Larger than one row of the store.
PHOTO = base64.b64encode(bytes(range(256)) * 300).decode()
KEEP_ALL = "[archive]\nretention_days = 0"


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


class User(Client):
    """An open stream. `offer` has the mechanisms for the account that its header names."""

    def __init__(self, node, sender=None):
        super().__init__(node)
        features = self.open(sender=sender).features
        self.offer = [mechanism.text for mechanism in features.findall("{*}mechanisms/{*}mechanism")]
        assert self.offer == [mechanism.text for mechanism in features.findall("{*}authentication/{*}mechanism")]

    def try_log_in(self, user, mechanism, password=PASSWORD):
        """Returns the client with a bound resource, or None if the login fails."""
        is_accepted = self.send_password(Account(user, password), mechanism).result() == "success"
        return self.open().bind() if is_accepted else None

    def items(self, node, to=None):
        return self.ask("get", f"<pubsub xmlns='{PUBSUB}'><items node='{node}'/></pubsub>", to)

    def archive(self, page="", to=None):
        """The ids of a page."""
        query = f"<query xmlns='urn:xmpp:mam:2'><set xmlns='http://jabber.org/protocol/rsm'>{page}</set></query>"
        assert self.ask("set", query, to).get("type") == "result"
        return [result.get("id") for stanza in self.skipped for result in stanza.findall("{*}result")]

    def roster(self):
        items = self.ask("get", "<query xmlns='jabber:iq:roster'/>").findall(".//{*}item")
        return {item.get("jid"): item for item in items}


def new_data(node, path, *options):
    """Imports, and returns how much of each kind was new."""
    report = json.loads(node.execute("import", path, "--json", *options).stdout)
    return {kind: count["new"] for kind, count in report["imported"].items() if count["new"]}


@pytest.fixture
def stopped(tmp_path):
    """A single server that keeps all messages, and does not run."""
    return Node(tmp_path / "first", KEEP_ALL)


def test_users_find_everything_and_keep_their_changes(stopped, tmp_path):
    path = source(tmp_path / "old.xml", USERS)
    planned = new_data(stopped, path, "--dry-run")
    assert stopped.execute("user", "list").stdout.count("@") == 0
    assert new_data(stopped, path) == planned
    assert (planned["accounts"], planned["archived_messages"]) == (3, 4)
    with stopped as node:
        offered = User(node).offer
        assert offered == ["SCRAM-SHA-1-PLUS", "SCRAM-SHA-1", "PLAIN"] == User(node, JULIET).offer
        assert "SCRAM-SHA-512" in User(node, ROMEO).offer
        assert not User(node).try_log_in("juliet", "SCRAM-SHA-1", "wrong")
        assert not User(node).try_log_in("juliet", "PLAIN", "wrong")
        juliet = User(node).try_log_in("juliet", "SCRAM-SHA-1")

        roster = juliet.roster()
        assert (roster[ROMEO].get("subscription"), roster[ROMEO][0].text) == ("both", "Love")
        assert roster["nurse@example.net"].get("ask") == "subscribe" and len(roster) == 2
        assert juliet.ask("get", "<blocklist xmlns='urn:xmpp:blocking'/>")[0][0].get("jid") == "tybalt@example.net"
        private = "<query xmlns='jabber:iq:private'>{}</query>"
        assert juliet.ask("get", private.format("<prefs xmlns='exodus:prefs'/>")).findtext(".//{*}prefs") == "dark"
        old_form = juliet.ask("get", private.format("<storage xmlns='storage:bookmarks'/>")).find(".//{*}conference")
        new_form = juliet.items("urn:xmpp:bookmarks:1").find(".//{*}item")
        assert old_form.get("jid") == new_form.get("id") == "ball@conference.example.net"
        stranger = User(node).try_log_in("stranger", "SCRAM-SHA-1")
        assert stranger.items(BUNDLE, JULIET).findtext(".//{*}bundle") == "keys"
        assert stranger.items("urn:xmpp:bookmarks:1", JULIET).get("type") == "error"
        assert stranger.items("urn:xmpp:avatar:data", JULIET).findtext(".//{*}data") == PHOTO
        assert stranger.ask("get", "<vCard xmlns='vcard-temp'/>", JULIET).findtext(".//{*}BINVAL") == PHOTO

        juliet.send("<presence/>")
        waiting = juliet.wait_for("{*}body")
        assert [element.get("id") for element in waiting.findall("{*}stanza-id")] == ["a-4"]
        assert waiting.find("{*}delay").get("stamp") == "2020-01-02T00:00:00.000Z"
        stranger.send(f"<message to='{JULIET}' type='chat'><body>new</body></message>")
        new = juliet.wait_for("{*}body").find("{*}stanza-id").get("id")
        assert juliet.archive() == [*IDS, new]
        for index, name in enumerate(IDS):
            assert juliet.archive(f"<after>{name}</after>") == [*IDS[index + 1 :], new]
        assert juliet.archive(f"<before>{new}</before><max>2</max>") == IDS[2:]

        juliet.ask("set", f"<query xmlns='jabber:iq:roster'><item jid='{ROMEO}' subscription='remove'/></query>")
        node.execute("user", "delete", f"stranger@{DOMAIN}")
        node.until_written()
        assert new_data(node, path) == {}
        assert ROMEO not in juliet.roster()
        assert "<offline-messages>" not in node.execute("export", "-", "--user", JULIET).stdout
        assert new_data(node, path, "--only", f"stranger@{DOMAIN}") == {"accounts": 1, "passwords": 1}

        # With the password, the server makes the missing keys.
        assert User(node).try_log_in("juliet", "PLAIN")
        assert User(node, JULIET).try_log_in("juliet", "SCRAM-SHA-512")


@pytest.mark.gate
def test_an_export_is_imported_unchanged_into_a_cluster(stopped, tmp_path):
    first, second = tmp_path / "first.xml", tmp_path / "second.xml"
    with stopped as node:
        node.execute("import", source(tmp_path / "old.xml", USERS))
        romeo = User(node).try_log_in("romeo", "PLAIN")
        romeo.send(f"<message to='{JULIET}' type='chat' id='m'><body>new &lt;\u2764&gt;\n</body></message>")
        romeo.ask("set", "<block xmlns='urn:xmpp:blocking'><item jid='example.org'/></block>")
        romeo.ask("set", "<prefs xmlns='urn:xmpp:mam:2' default='roster'/>")
        publish = "<publish node='n'><item><a xmlns='urn:a'/></item></publish>"
        romeo.ask("set", f"<pubsub xmlns='{PUBSUB}'>{publish}</pubsub>")
        assert len(romeo.archive()) == 1
        node.execute("user", "disable", f"stranger@{DOMAIN}")
        node.execute("export", first)
    assert stat.S_IMODE(first.stat().st_mode) == 0o600
    assert "Use --replace" in stopped.execute("export", first, code=1).stderr

    with Cluster(tmp_path / "cluster", KEEP_ALL) as cluster:
        cluster.nodes[0].execute("import", first)
        cluster.nodes[1].execute("export", second)
        assert second.read_text() == first.read_text()
        client = User(cluster.nodes[2])
        assert "SCRAM-SHA-256" not in client.offer
        assert client.try_log_in("juliet", "SCRAM-SHA-1").archive()[:4] == IDS


def test_what_is_not_imported_is_named(own_node, tmp_path):
    node, recent = own_node, time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(time.time() - 60))
    node.execute("user", "add", JULIET, "--password-stdin", stdin="her new password\n")
    juliet = User(node).try_log_in("juliet", "PLAIN", "her new password")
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
    done = node.execute("import", path, code=3)
    assert re.search(r"old\.xml:3 .*is not a valid address", done.stderr), done.stderr
    assert "example.net is not in xmpp.domains" in done.stdout and "--merge" in done.stdout
    assert list(User(node).try_log_in("romeo", "PLAIN").roster()) == [JULIET]

    merge = ["import", path, "--merge", "--only", JULIET]
    assert "archive.retention_days = 365" in node.execute(*merge, code=1).stderr
    assert "deletes imported messages too" in node.execute(*merge, "--skip-expired").stdout
    assert not User(node).try_log_in("juliet", "PLAIN")
    assert User(node).try_log_in("juliet", "PLAIN", "her new password").archive() == ["recent", *own]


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
    stranger, romeo = (User(node).try_log_in(user, "PLAIN") for user in ("stranger", "romeo"))
    stranger.send(join)
    stranger.wait_for("{*}error/{*}registration-required")
    romeo.send(join)
    assert [romeo.wait_for("{*}body").find("{*}stanza-id").get("id") for _ in IDS] == IDS
    assert romeo.wait_for("{*}subject").findtext("{*}subject") == "Masks"
    romeo.send(f"<message to='{room}' type='groupchat'><body>new</body></message>")
    new = romeo.wait_for("{*}body").find("{*}stanza-id").get("id")
    assert new_data(node, rooms.parent) == {}
    for index, name in enumerate(IDS):
        assert romeo.archive(f"<after>{name}</after>", room) == [*IDS[index + 1 :], new]
    retract = "<retract xmlns='urn:xmpp:message-retract:1'/>"
    moderate = f"<moderate xmlns='urn:xmpp:message-moderate:1' id='{IDS[0]}'>{retract}</moderate>"
    assert romeo.ask("set", moderate, room).get("type") == "result"
    assert romeo.archive("<max>4</max>", room) == IDS
    assert romeo.skipped[-4].find(".//{*}retracted") is not None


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
    romeo = User(node).try_log_in("romeo", "PLAIN")
    assert romeo.roster()[JULIET].get("subscription") == "both"
    node.execute("group", "remove", "Verona", JULIET)
    assert new_data(node, path) == {}
    assert JULIET not in romeo.roster()


def test_an_anonymous_login_does_not_count_for_the_account_in_its_header(tmp_path):
    """While accounts lack keys, the server looks up the `from` of the header for its offer."""
    node = Node(tmp_path / "node", f'[auth]\nanonymous_hosts = ["{DOMAIN}"]')
    node.execute("import", source(tmp_path / "old.xml", f"<user name='juliet'>{sha1_credentials()}</user>"))
    with node:
        User(node, JULIET).begin("ANONYMOUS", b"trace").success()
        logged = until(lambda: re.search(".*login succeeded.*", node.log))
        assert "ANONYMOUS" in logged[0] and JULIET not in logged[0]
