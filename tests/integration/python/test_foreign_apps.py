"""Apps that were written for ejabberd or Openfire: their tokens, rooms, archive queries, uploads and user search."""

import base64
import hmac
import http.client
import json
import secrets
import time
from contextlib import closing
from urllib.parse import urlsplit

import pytest

from harness.api import API, Api
from harness.client import Client
from harness.endpoint import DOMAIN
from harness.node import Cluster, Node
from harness.released import ReleasedNode, needs_release
from harness.sources import attempt, domains, failing_step
from harness.wait import TIMEOUT_S, eventually
from harness.xmpp import PING, outcome

APP, TWIN, STRICT = (f"{label}.{DOMAIN}" for label in ("app", "twin", "strict"))
SECRET = "the-secret-that-the-back-end-signs-with"
MUC, DISCO = "http://jabber.org/protocol/muc", "http://jabber.org/protocol/disco"
JOIN = f"<x xmlns='{MUC}'/>"
MAM_1, MAM_2 = "urn:xmpp:mam:1", "urn:xmpp:mam:2"
UPLOAD, LEGACY_UPLOAD, SEARCH = "urn:xmpp:http:upload:0", "urn:xmpp:http:upload", "jabber:iq:search"

HABITS = "compatibility.unlocked_rooms = true\ncompatibility.plain_joins = true\n"
LISTED = f'sources.tokens_without_issuer = ["{APP}", "{TWIN}"]\n'
CONFIG = f"""{domains(APP, TWIN, STRICT)}{HABITS}{LISTED}
search.enabled = true
log.filter = "debug"
[[sources.jwt]]
domain = "{APP}"
keys_file = "app.secret"
user_claim = "jid"
[[sources.jwt]]
domain = "{TWIN}"
keys_file = "app.secret"
user_claim = "jid"
[[sources.jwt]]
domain = "{STRICT}"
keys_file = "copy.secret"
user_claim = "jid"
issuer = "https://id.example"
audience = "chat"
"""


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    node = Node(tmp_path_factory.mktemp("foreign_apps"), API)
    node.configure(CONFIG)
    for name in ("app.secret", "copy.secret"):
        (node.directory / name).write_text(SECRET + "\n")
    with node:
        yield node
    assert SECRET not in node.log


@pytest.fixture
def reload(node):
    """Changes the configuration for one test."""

    def reload(config, fails=False):
        node.configure(config)
        return node.run("reload", fails=fails)

    yield reload
    reload(CONFIG)


def user(node, prefix="user"):
    account = node.add_user(prefix)
    client = Client(node).open().log_in(account)
    client.bare = account.jid
    client.send("<presence/>")
    client.ask("get", PING)
    return client


def form(kind, fields):
    fields = {"FORM_TYPE": kind} | fields
    values = "".join(f"<field var='{var}'><value>{value}</value></field>" for var, value in fields.items())
    return f"<x xmlns='jabber:x:data' type='submit'>{values}</x>"


def features(client, entity):
    return {
        it.get("var") for it in client.ask("get", f"<query xmlns='{DISCO}#info'/>", entity).iterfind(".//{*}feature")
    }


def until_offered(client, service, feature):
    eventually(lambda: features(client, service), lambda found: feature in found, f"{service} has started")


def token(secret=SECRET, **claims):
    """A token as ejabberd takes it. A claim that is None is left out."""

    def encode(data):
        return base64.urlsafe_b64encode(data).decode().rstrip("=")

    claims = {name: value for name, value in ({"exp": int(time.time()) + 600} | claims).items() if value is not None}
    text = ".".join(encode(json.dumps(part).encode()) for part in ({"alg": "HS256", "typ": "JWT"}, claims))
    return f"{text}.{encode(hmac.digest(secret.encode(), text.encode(), 'sha256'))}"


def test_a_token_needs_only_the_jid_and_an_expiry(node):
    kim = f"kim@{APP}"
    for good in (token(jid=kim), token(jid=f"{kim}/phone"), token(jid=kim, sub="1", iss="a"), token(jid=kim, sub="2")):
        assert attempt(node, kim, good) == "success"
    assert attempt(node, kim, token(jid=kim, exp=1)) == "credentials-expired"
    assert attempt(node, f"kim@{TWIN}", token(jid=kim)) == "not-authorized"
    for jid, wrong, step in [
        (kim, token(jid=kim, exp=None), "claims"),
        (kim, token(SECRET + "?", jid=kim), "signature"),
        (kim, token(jid=f"lee@{APP}"), "name"),
        (kim, token(jid="kim"), "name"),
        (kim, token(jid=f"kim/@{APP}"), "name"),
        (kim, token(jid=kim, iss="https://id.example", aud="chat"), "audience"),
        (f"kim@{STRICT}", token(jid=f"kim@{STRICT}"), "claims"),
    ]:
        assert failing_step(node, jid, wrong) == step
    complete = token(jid=f"kim@{STRICT}", iss="https://id.example", aud="chat")
    assert attempt(node, f"kim@{STRICT}", complete) == "success"


@pytest.mark.parametrize("lead_s", [None, 0, 30], ids=["no iat", "iat", "issuer's clock ahead"])
def test_only_a_new_token_creates_a_deleted_account_again(node, lead_s):
    jid = f"gone-{secrets.token_hex(4)}@{APP}"

    def issue():
        now = time.time()
        return token(jid=jid, iat=None if lead_s is None else now + lead_s, exp=now + 600)

    old = issue()
    assert attempt(node, jid, old) == "success"
    node.run("user", "delete", jid, "--yes")

    assert attempt(node, jid, old) == "account-disabled"
    assert failing_step(node, jid, old) == "account"
    assert jid not in node.run("user", "list", "--domain", APP)

    assert attempt(node, jid, issue()) == "success"
    assert jid in node.run("user", "list", "--domain", APP)


@pytest.mark.slow
def test_tokens_without_an_issuer_need_the_setting_and_their_own_key(node, reload):
    (node.directory / "short.secret").write_text("too-short\n")
    (node.directory / "error.txt").write_text("upstream connect error or reset before headers\n")
    (node.directory / "public.key").write_text("MCowBQYDK2VwAyEAGb9ECWmEzf6FQbrBZ9w7lshQhqowtrbLDFw4rXAxZuE=\n")
    (node.directory / "bare.key").write_text(bytes(range(32)).hex())
    for config, words in [
        (CONFIG.replace(LISTED, ""), "sources.tokens_without_issuer"),
        (CONFIG.replace(f'issuer = ["{APP}"', f'issuer = ["{STRICT}", "{APP}"'), "omits issuer or audience"),
        (CONFIG.replace("copy.secret", "app.secret"), "need their own key"),
        (CONFIG.replace('keys_file = "app.secret"', 'keys_url = "https://localhost:1/keys"'), "need their own key"),
        (CONFIG.replace('"app.secret"', '"app.secret"\nname_pattern = "{user}@corp.example"'), "must contain the JID"),
        (CONFIG.replace("app.secret", "short.secret"), "32 bytes"),
        (CONFIG.replace("copy.secret", "error.txt"), "without spaces"),
        (CONFIG.replace("app.secret", "public.key"), "no public key in PEM"),
        (CONFIG.replace("copy.secret", "bare.key"), "could be a public key"),
    ]:
        assert words in reload(config, fails=True)
    reload(CONFIG.replace('"app.secret"', '"app.secret"\naudience = "app"'))
    assert attempt(node, f"kim@{APP}", token(jid=f"kim@{APP}", aud="app")) == "success"
    assert failing_step(node, f"kim@{APP}", token(jid=f"kim@{APP}")) == "claims"


@pytest.mark.slow
def test_text_that_replaces_a_key_is_no_secret_until_a_reload(node, reload):
    file, kim = node.directory / "fetched.key", f"kim@{APP}"
    file.write_text(json.dumps({"kty": "oct", "k": "A" * 44}))
    config = CONFIG.replace("app.secret", file.name)
    reload(config)
    file.write_text(SECRET)
    assert attempt(node, kim, token(jid=kim)) != "success"
    reload(config)
    assert attempt(node, kim, token(jid=kim)) == "success"


def new_room():
    return f"{secrets.token_hex(6)}@conference.{DOMAIN}"


def join(client, room, nick, request=JOIN):
    """Returns the status codes of the client's own presence, or the error condition."""
    client.send(f"<presence to='{room}/{nick}'>{request}</presence>")
    while True:
        stanza = client.receive()
        if stanza.get("from") == f"{room}/{nick}" and stanza.tag.endswith("presence"):
            break
    if stanza.get("type") == "error":
        return outcome(stanza)
    if stanza.get("type") is None:
        client.wait_for("{*}subject")
    return {it.get("code") for it in stanza.iterfind(".//{*}status")} - {"170"}


def configure(owner, room, **options):
    fields = form(f"{MUC}#roomconfig", {f"muc#roomconfig_{name}": value for name, value in options.items()})
    assert outcome(owner.ask("set", f"<query xmlns='{MUC}#owner'>{fields}</query>", room)) == "result"


def test_a_new_room_is_open_and_a_plain_presence_joins(node):
    ann, ben, room = user(node), user(node), new_room()
    assert join(ann, room, "ann") == {"110", "201"}
    assert join(ben, room, "ben", "") == {"110"}
    # An occupant's plain presence is still a status change, and does not repeat the subject.
    ben.send(f"<presence to='{room}/ben'><show>away</show></presence>")
    ben.send(f"<message to='{room}' type='groupchat'><body>hello</body></message>")
    assert ben.wait_for("{*}show").get("from") == f"{room}/ben"
    assert ben.message().findtext("{*}body") == "hello"

    def remove(item):
        assert outcome(ann.ask("set", f"<query xmlns='{MUC}#admin'>{item}</query>", room)) == "result"
        ben.wait_for(".//{*}status[@code='110']")

    # A kick permits joining again, as with the MUC element. Nothing else is bypassed.
    remove("<item nick='ben' role='none'/>")
    assert join(ben, room, "ben", "") == {"110"}
    remove(f"<item jid='{ben.bare}' affiliation='outcast'/>")
    assert join(ben, room, "ben", "") == "forbidden"
    configure(ann, room, passwordprotectedroom=1, roomsecret="word")
    assert join(user(node), room, "eve", "") == "not-authorized"


def test_without_the_settings_rooms_follow_the_standard(node, reload):
    reload(CONFIG.replace(HABITS, ""))
    ann, ben, room = user(node), user(node), new_room()
    assert join(ann, room, "ann") == {"110", "201"}
    assert join(ben, room, "ben") == "item-not-found"
    configure(ann, room)
    assert join(ben, room, "ben", "") == {"110", "307", "333"}


def archived(client, archive, namespace, fields):
    """The bodies that an archive query returns."""
    query = f"<query xmlns='{namespace}' queryid='q'>{form(namespace, fields)}</query>"
    client.send(f"<iq type='set' id='archive' to='{archive}'>{query}</iq>")
    bodies = []
    while (stanza := client.receive()).get("id") != "archive":
        bodies += [it.text for it in stanza.iterfind(f"{{{namespace}}}result[@queryid='q']//{{*}}body")]
    assert stanza.find(f"{{{namespace}}}fin[@complete='true']") is not None, outcome(stanza)
    return bodies


def test_archives_answer_in_the_legacy_namespace(node):
    ann, ben, room = user(node), user(node), new_room()
    join(ann, room, "ann")
    texts = ["rain in Oslo", "sun in Rome"]
    for text in texts:
        ann.send(f"<message to='{room}' type='groupchat'><body>{text}</body></message>")
        ann.wait_for("{*}body")
        ann.chat(ben.bare, text)
        ben.wait_for("{*}body")
    assert MAM_1 in features(ann, DOMAIN)
    for archive in (ann.bare, room):
        assert MAM_1 in features(ann, archive)
        fields = ann.ask("get", f"<query xmlns='{MAM_1}'/>", archive)
        assert fields.find(f"{{{MAM_1}}}query//{{*}}field[@var='withtext']") is not None
        assert archived(ann, archive, MAM_1, {}) == texts
        for namespace in (MAM_1, MAM_2):
            assert archived(ann, archive, namespace, {"withtext": "rome"}) == texts[1:]
    configure(ann, room, membersonly=1)
    for archive in (ann.bare, room):
        assert outcome(ben.ask("set", f"<query xmlns='{MAM_1}'/>", archive)) == "forbidden"

    ann.ask("set", f"<prefs xmlns='{MAM_1}' default='roster'><never><jid>{ben.bare}</jid></never></prefs>")
    for namespace in (MAM_1, MAM_2):
        assert ann.ask("get", f"<prefs xmlns='{namespace}'/>").findtext(f".//{{{namespace}}}jid") == ben.bare


def fetch(node, method, url, body=None, headers=None):
    with closing(http.client.HTTPConnection(node.domain, timeout=TIMEOUT_S)) as connection:
        connection.sock = node.secure(node.connect(node.web_tls))
        connection.request(method, urlsplit(url)._replace(scheme="", netloc="").geturl(), body, headers or {})
        response = connection.getresponse()
        return response.status, response.read()


def legacy_request(name, size):
    return f"<request xmlns='{LEGACY_UPLOAD}'><filename>{name}</filename><size>{size}</size></request>"


def test_an_upload_needs_no_header(node):
    ann, service = user(node), f"upload.{DOMAIN}"
    until_offered(ann, service, LEGACY_UPLOAD)
    slot = ann.ask("get", legacy_request("très cool.txt", 5), service)
    put, get = (slot.findtext(f"{{{LEGACY_UPLOAD}}}slot/{{{LEGACY_UPLOAD}}}{name}") for name in ("put", "get"))
    other = ann.ask("get", f"<request xmlns='{UPLOAD}' filename='très cool.txt' size='5'/>", service)
    other_get, query = other.find(".//{*}get").get("url"), urlsplit(put).query

    for forbidden in (get, put[:-4], f"{other_get}?{query}", put.replace("cool", "evil")):
        assert fetch(node, "PUT", forbidden, b"hello")[0] == 403
    assert fetch(node, "PUT", put, b"hello!")[0] == 413
    assert fetch(node, "PUT", put, b"hello")[0] == 201
    assert fetch(node, "PUT", put, b"other")[0] == 409
    assert fetch(node, "GET", get) == (200, b"hello")
    # The header alone is still sufficient, as on nodes of earlier releases.
    assert fetch(node, "PUT", other_get, b"hello", {"Authorization": other.findtext(".//{*}header")})[0] == 201
    assert query.removeprefix("slot=") not in node.log

    refusal = ann.ask("get", legacy_request("film.mkv", 2**40), service)
    assert refusal.findtext(f".//{{{LEGACY_UPLOAD}}}max-file-size") == "104857600"
    assert outcome(ann.ask("get", legacy_request("a.txt", "many"), service)) == "bad-request"


@needs_release
@pytest.mark.slow
def test_slots_work_during_a_rolling_upgrade(tmp_path):
    service = f"upload.{DOMAIN}"
    with Cluster(tmp_path, kind=ReleasedNode) as cluster:
        new, old, _ = cluster.nodes
        new.change_release(is_upgraded=True)
        cluster.start()
        for granting, receiving in ((new, old), (old, new)):
            ann = user(granting)
            until_offered(ann, service, UPLOAD)
            put = ann.ask("get", f"<request xmlns='{UPLOAD}' filename='a' size='5'/>", service).find(".//{*}put")
            assert fetch(receiving, "PUT", put.get("url"), b"hello", {"Authorization": put[0].text})[0] == 201
            slot = ann.ask("get", legacy_request("a", 5), service)
            assert fetch(receiving, "PUT", slot.findtext(".//{*}put"), b"hello")[0] == 201


@pytest.mark.slow
def test_plugins_can_refuse_the_legacy_requests_too(node):
    source = """export const manifest = { api: 1 };
        export default function (plugin) {
          plugin.before("room.join", ({ user }) => (user.startsWith("guest") ? plugin.refuse() : undefined));
          plugin.before("upload", ({ name }) => (name.endsWith(".exe") ? plugin.refuse() : undefined));
        }"""
    api = Api(node)
    api.put("/v1/plugins/doorman", {"source": source})
    ann, guest, room = user(node), user(node, "guest"), new_room()
    assert join(ann, room, "ann", "") == {"110", "201"}
    assert join(guest, room, "guest", "") == "forbidden"
    assert outcome(guest.ask("set", f"<query xmlns='{MAM_1}'/>", room)) == "forbidden"
    assert outcome(ann.ask("get", legacy_request("a.exe", 5), f"upload.{DOMAIN}")) == "not-acceptable"
    assert outcome(ann.ask("get", legacy_request("a.png", 5), f"upload.{DOMAIN}")) == "result"
    api.delete("/v1/plugins/doorman")


def search(client, text, *checked, service=f"search.{DOMAIN}"):
    """The rows that Openfire's form finds, or the error condition."""
    fields = form(SEARCH, {"search": text} | dict.fromkeys(checked, 1))
    response = client.ask("set", f"<query xmlns='{SEARCH}'>{fields}</query>", service)
    if outcome(response) != "result":
        return outcome(response)
    rows = response.iterfind(".//{*}item")
    return [{field.get("var"): field.findtext("{*}value") for field in row} for row in rows]


def test_users_are_found_with_openfires_form(node):
    ann, ben, hidden, nameless = user(node), user(node, "bmiller"), user(node), user(node, "nameless")
    profile = "<N><GIVEN>Ben</GIVEN><FAMILY>Müller</FAMILY></N><EMAIL><USERID>sales@corp.example</USERID></EMAIL>"
    ben.ask("set", f"<vCard xmlns='vcard-temp'>{profile}</vCard>")
    hidden.ask("set", f"<vCard xmlns='vcard-temp'>{profile}<CLASS><PRIVATE/></CLASS></vCard>")
    service = f"search.{DOMAIN}"
    until_offered(ann, service, SEARCH)
    assert ann.ask("get", f"<query xmlns='{DISCO}#items'/>", DOMAIN).find(f".//*[@jid='{service}']") is not None
    info = ann.ask("get", f"<query xmlns='{DISCO}#info'/>", service)
    assert info.find(".//{*}identity[@category='directory'][@type='user']") is not None
    checkboxes = ann.ask("get", f"<query xmlns='{SEARCH}'/>", service).iterfind(".//{*}field[@type='boolean']")
    assert [field.get("var") for field in checkboxes] == ["Username", "Name", "Email"]

    row = {"jid": ben.bare, "Username": ben.bare.split("@")[0], "Name": "Ben Müller", "Email": "sales@corp.example"}
    assert search(ann, "mull", "Username", "Name", "Email") == search(ann, "*Ben M*", "Name") == [row]
    assert search(ann, "bmill", "Username") == search(ann, "Sales@corp", "Email") == [row]
    assert search(ann, "mull", "Username", "Email") == search(ann, "bmill", "Name") == []
    assert [row["jid"] for row in search(ann, "nameless", "Username")] == [nameless.bare]
    assert search(ann, hidden.bare.split("@")[0], "Username") == []
    assert search(ann, "*", "Username") == "bad-request"
    plain = ann.ask("set", f"<query xmlns='{SEARCH}'><last>Müller</last></query>", service)
    assert [item.get("jid") for item in plain.iterfind(".//{*}item")] == [ben.bare]


@pytest.mark.slow
def test_the_search_service_follows_the_configuration(node, reload):
    ann, service = user(node), f"search.{DOMAIN}"
    for is_enabled in (False, True):
        reload(CONFIG if is_enabled else CONFIG.replace("search.enabled = true", ""))
        eventually(lambda: SEARCH in features(ann, service), is_enabled.__eq__, "the service follows search.enabled")
    isolated = f'[[xmpp.hosts]]\ndomain = "{APP}"\nisolated = true\n'
    until_offered(ann, f"search.{APP}", SEARCH)
    assert search(ann, "nobody", service=f"search.{APP}") == []
    reload(CONFIG + isolated)
    assert search(ann, "nobody", service=f"search.{APP}") == search(ann, "nobody", service=APP) != []
