"""Moving between two Althing servers: a whole domain, shared groups, and the accounts of a directory."""

import json
import re
import secrets
import ssl
import urllib.request
from urllib.parse import urlsplit
from xml.etree import ElementTree

import pytest

from harness.client import Client
from harness.directory_story import PASSWORD, colleagues, configuration, jid, populate, set_members, sync
from harness.endpoint import Account
from harness.ldap import MockDirectory
from harness.node import Node
from harness.postgres import store_config
from harness.sources import attempt, available
from harness.wait import TIMEOUT_S
from harness.xmpp import outcome

MUC, PUBSUB = "http://jabber.org/protocol/muc", "http://jabber.org/protocol/pubsub"
SHOP, RIVAL = "shop.test", "rival.test"
ANN, BEN, CAT, EVE = f"ann@{SHOP}", f"ben@{SHOP}", f"cat@{SHOP}", f"eve@{RIVAL}"
ROOM = f"team@rooms.{SHOP}"
UPLOAD = 'upload.url = "https://{address}:5281"\n'


def log_in(node, user):
    return Client(node, domain=user.split("@")[1]).open().log_in(Account(user, PASSWORD))


def request(client, kind, payload, to=None):
    response = client.ask(kind, payload, to)
    assert outcome(response) == "result", ElementTree.tostring(response)
    return response


def archive(client, to=None):
    request(client, "set", "<query xmlns='urn:xmpp:mam:2'/>", to)
    return [body.text for stanza in client.skipped for body in stanza.iterfind("{*}result//{*}body")]


def enter(client, room, nick):
    """Returns the occupant id."""
    client.send(f"<presence to='{room}/{nick}'><x xmlns='{MUC}'><password>door</password></x></presence>")
    own = client.wait_for(".//{*}status[@code='110']")
    client.wait_for("{*}subject")
    return own.find("{*}occupant-id").get("id")


def http(url, *content, **options):
    # The certificate of a test node does not name its address.
    context, sent = ssl._create_unverified_context(), urllib.request.Request(url, *content, **options)
    with urllib.request.urlopen(sent, context=context, timeout=TIMEOUT_S) as response:
        return response.read()


def fill_domain(client, domain, content):
    """Creates a room, a pubsub node and an uploaded file. Returns the occupant id, and the path of the file."""
    room = f"team@rooms.{domain}"
    occupant = enter(client, room, "Boss")
    options = {"persistentroom": 1, "roomsecret": "door", "roomname": "Team"}.items()
    fields = "".join(f"<field var='muc#roomconfig_{var}'><value>{value}</value></field>" for var, value in options)
    form = f"<x xmlns='jabber:x:data' type='submit'>{fields}</x>"
    request(client, "set", f"<query xmlns='{MUC}#owner'>{form}</query>", room)
    ban = "<item jid='troll@far.test' affiliation='outcast'><reason>spam</reason></item>"
    request(client, "set", f"<query xmlns='{MUC}#admin'>{ban}</query>", room)
    for payload in ("<subject>Plans</subject>", f"<body>plans of {domain}</body>"):
        client.send(f"<message to='{room}' type='groupchat'>{payload}</message>")
    client.wait_for("{*}body")
    item = f"<item id='1'><note xmlns='urn:example:note'>news of {domain}</note></item>"
    for action in ("<create node='news'/>", f"<publish node='news'>{item}</publish>"):
        request(client, "set", f"<pubsub xmlns='{PUBSUB}'>{action}</pubsub>", f"pubsub.{domain}")
    wanted = f"<request xmlns='urn:xmpp:http:upload:0' filename='{domain}' size='{len(content)}'/>"
    slot = request(client, "get", wanted, f"upload.{domain}")[0]
    put = slot.find("{*}put")
    headers = {header.get("name"): header.text for header in put} | {"Content-Type": "application/octet-stream"}
    http(put.get("url"), content, headers, method="PUT")
    return occupant, urlsplit(slot.find("{*}get").get("url")).path


def new_data(node, path, *options):
    report = json.loads(node.run("import", path, "--json", *options))
    return {kind: count["new"] for kind, count in report["imported"].items() if count["new"]}


@pytest.fixture
def new(tmp_path):
    """The server that imports. It is not running yet."""
    with store_config() as store:
        yield Node(tmp_path / "new", store + UPLOAD)


@pytest.mark.slow
def test_a_customer_moves_whole_and_alone(new, tmp_path):
    # The file needs two chunks.
    path, content = tmp_path / "shop.xml", secrets.token_bytes((1 << 20) + 1)
    with Node(tmp_path / "old", UPLOAD) as old:
        old.run("domain", "add", SHOP, "--rooms", f"rooms.{SHOP}", "--admin", ANN, "--retention-days", 30)
        old.run("domain", "add", RIVAL, "--rooms", f"rooms.{RIVAL}")
        for user in (ANN, BEN, CAT, EVE):
            old.add_user(Account(user, PASSWORD))
        for group, members in {"All": (ANN, BEN, CAT, EVE), "rival staff": (EVE,)}.items():
            old.run("group", "create", group)
            old.run("group", "add", group, *members)
        fill_domain(log_in(old, EVE), RIVAL, b"theirs")
        ben = log_in(old, BEN)
        occupant, file = fill_domain(ben, SHOP, content)
        renamed = f"<item jid='{CAT}' name='Kitty'><group>Friends</group><group>All</group></item>"
        request(ben, "set", f"<query xmlns='jabber:iq:roster'>{renamed}</query>")
        enter(ben, f"brief@rooms.{SHOP}", "Ben")
        temporary = "<field var='muc#roomconfig_persistentroom'><value>0</value></field>"
        form = f"<x xmlns='jabber:x:data' type='submit'>{temporary}</x>"
        request(ben, "set", f"<query xmlns='{MUC}#owner'>{form}</query>", f"brief@rooms.{SHOP}")

        done = old.execute("export", "--domain", SHOP, "-")
        assert "rival" not in re.sub("<chunk>.*", "", done.stdout)
        for left_out in ("group All in other domains", f"temporary room brief@rooms.{SHOP}", "API keys"):
            assert left_out in done.stderr
        # Other servers find the members of a group as ordinary contacts.
        contact = ElementTree.fromstring(done.stdout).find("{*}host/{*}user[@name='ann']/{jabber:iq:roster}query/*")
        assert contact.attrib == {"jid": BEN, "subscription": "both"}
        assert "not a domain" in old.run("export", "--domain", "no.test", "-", fails=True)

        old.run("group", "remove", "All", EVE)
        old.run("domain", "change", SHOP, "--isolated")
        old.run("export", "--domain", SHOP, path)

    with new:
        planned = new_data(new, path, "--dry-run")
        assert SHOP not in new.run("domain", "list")
        assert new_data(new, path) == planned
        assert new_data(new, path) == {}
        assert new.run("export", "--domain", SHOP, "-").splitlines() == path.read_text().splitlines()
        (domain,) = [row for row in new.rows("domain", "list") if row["domain"] == SHOP]
        assert (domain["isolated"], domain["admins"], domain["retention_days"]) == (True, [ANN], 30)

        ben, cat = log_in(new, BEN), log_in(new, CAT)
        cat.send(f"<presence to='{ROOM}/Cat'><x xmlns='{MUC}'/></presence>")
        cat.wait_for("{*}error/{*}not-authorized")
        assert enter(ben, ROOM, "Boss") == occupant
        assert archive(ben, ROOM) == [f"plans of {SHOP}"]
        news = request(ben, "get", f"<pubsub xmlns='{PUBSUB}'><items node='news'/></pubsub>", f"pubsub.{SHOP}")
        assert news.findtext(".//{*}note") == f"news of {SHOP}"
        assert http(f"https://{new.address}:{new.web_tls}{file}") == content
        assert colleagues(ben) == {"ann": ["All"], "cat": ["Friends", "All"]}
        new.run("group", "remove", "All", BEN)
        assert colleagues(log_in(new, BEN)) == {"cat": ["Friends"]}

        new.run("domain", "change", SHOP, "--no-isolated")
        assert "--isolated" in new.run("import", path, fails=True)
        new.run("domain", "remove", SHOP, "--keep-data")
        assert "its data was kept" in new.run("import", path, fails=True)

        # After a trial run, the name of the group is taken, and the copy of the export has lost a chunk.
        new.run("domain", "remove", SHOP, "--purge")
        new.execute("group", "create", "All", code=None)
        path.write_text(re.sub("<chunk>.*", "", path.read_text(), count=1))
        done = new.execute("import", path, "--only", SHOP, code=3)
        assert "the uploaded file is incomplete" in done.stderr
        assert BEN in new.run("group", "show", "All", "--domain", SHOP)
        assert enter(log_in(new, BEN), ROOM, "Boss") == occupant


def test_an_import_of_one_domain_leaves_the_others_alone(new, tmp_path):
    path, user = tmp_path / "shop.xml", f"<user name='ann' password='{PASSWORD}'/>"
    hosts = "".join(f"<host jid='{domain}'>{user}</host>" for domain in (SHOP, RIVAL))
    group = f"<group xmlns='urn:althing:export:0' name='Sales' domain='{RIVAL}'><member jid='{ANN}'/></group>"
    path.write_text(f"<server-data xmlns='urn:xmpp:pie:0'>{hosts}{group}</server-data>")
    new.configure(f"xmpp.domains = {json.dumps([new.domain, SHOP, RIVAL])}")
    with new:
        new.execute("import", path, "--only", SHOP, code=4)
        listed = new.run("user", "list") + new.run("group", "list")
        assert ANN in listed and RIVAL not in listed


@pytest.fixture
def directory():
    directory = MockDirectory()
    populate(directory)
    yield directory
    directory.shutdown()


@pytest.mark.parametrize("is_synchronized", [False, True])
def test_accounts_keep_their_directory_entries(directory, new, tmp_path, is_synchronized):
    path = tmp_path / "all.xml"
    with Node(tmp_path / "old", configuration(directory)) as old:
        sync(old)
        dan = available(old, jid("dan"), PASSWORD)
        dan.chat(jid("ben"), "private")
        assert archive(dan) == ["private"]
        directory.lock("eve", True)
        sync(old)
        old.run("export", path)
    # Another person gets the name.
    directory.add_user("dan", PASSWORD)

    if is_synchronized:
        new.configure(configuration(directory))
    with new:
        if is_synchronized:
            sync(new)
            assert "another directory entry" in new.execute("import", path, "--merge", code=4).stdout
            assert archive(available(new, jid("dan"), PASSWORD)) == []
        else:
            new.run("import", path)
            new.configure(configuration(directory))
            new.run("reload")
            assert attempt(new, jid("dan"), PASSWORD) != "success"
        directory.lock("eve", False)
        set_members(directory, "Sales", "ann", groups=("Field",))
        sync(new)
        assert attempt(new, jid("eve"), PASSWORD) == "success"
        ben = available(new, jid("ben"), PASSWORD)
        assert archive(ben) == ["private"] and colleagues(ben) == {}
        assert colleagues(available(new, jid("ann"), PASSWORD)) == {"cat": ["Sales"]}


def test_unused_accounts_of_a_directory_take_the_data_of_another_server(directory, new, tmp_path):
    path = tmp_path / "old.xml"
    data = "<query xmlns='jabber:iq:roster'><item jid='friend@far.test'/></query>"
    data += "<vCard xmlns='vcard-temp'><FN>Old</FN><DESC>Sailor</DESC></vCard>"
    users = "".join(f"<user name='{name}'>{data}</user>" for name in ("ann", "bot"))
    path.write_text(f"<server-data xmlns='urn:xmpp:pie:0'><host jid='{new.domain}'>{users}</host></server-data>")
    new.configure(configuration(directory))
    with new:
        sync(new)
        new.add_user(Account(jid("bot"), PASSWORD))
        assert json.loads(new.execute("import", path, "--json", code=4).stdout)["left_behind"] == 1
        assert colleagues(available(new, jid("bot"), PASSWORD)) == {}
        sync(new)
        ann = available(new, jid("ann"), PASSWORD)
        card = request(ann, "get", "<vCard xmlns='vcard-temp'/>")
        assert card.findtext(".//{*}DESC") == "Sailor" and card.findtext(".//{*}FN").startswith("Ann")
        assert "friend" in colleagues(ann)
