"""Every life-cycle change against everything that an account holds. The manual's tables are the expected results.

A row needs an entry in `CHANGES`, and a column needs a `probe_` method of `User`. Changes are made on the first node,
sessions are on the second, and the probes use the third.
"""

import contextlib
import http.client
import json
import os
import re
import secrets
from urllib.parse import urlencode, urlsplit
from xml.etree.ElementTree import tostring

import pytest

from harness import xmpp
from harness.api import API, Api, create_key
from harness.client import Client
from harness.console import Visitor
from harness.endpoint import DOMAIN, Account
from harness.ldap import BASE, MockDirectory
from harness.node import ROOT, SECRET, Cluster, Node
from harness.oidc import Browser, Provider
from harness.postgres import store_config
from harness.released import needs_release, with_each_release
from harness.wait import eventually, until
from harness.xmpp import bind2, outcome

pytestmark = pytest.mark.gate

MANUAL = ROOT / "docs/operators/access.md"
SCIM_TOKEN = "the-token-of-the-provider"
STAFF, SSO, PUSH = "staff.test", "sso.test", f"gateway.{DOMAIN}"
PASSWORD, NEW_PASSWORD = "the first password", "the second password"
MUC, PUBSUB = "http://jabber.org/protocol/muc", "http://jabber.org/protocol/pubsub"
FAST_MECHANISM, WITH_FAST = "HT-SHA-256-NONE", ("device", "browser")
# These columns must be right as soon as the command returns. The others are polled.
IMMEDIATE = ("logins", "reset link", "invitation")

# The steps of each row: a command line, or a method of `User`.
DISABLE, DELETE, ADD = "user disable {jid}", "user delete {jid}", "create"
PASSWD, REMOVE = "user passwd {jid} --password-stdin", "domain remove {domain}"
CHANGES = {
    "no change": [],
    "user disable": [DISABLE],
    "user disable, then enable": [DISABLE, "user enable {jid}"],
    "user passwd": [PASSWD],
    "user passwd --keep-sessions": [f"{PASSWD} --keep-sessions"],
    "user passwd with the same password": ["repeat_password"],
    "password reset by link": ["reset_password"],
    "password change in a client": ["change_own_password"],
    "user revoke for the device": ["revoke_each_device"],
    "user revoke --all": ["user revoke {jid} --all"],
    "api-key revoke": ["api-key revoke {name}"],
    "api-key revoke --keep-sessions": ["api-key revoke {name} --keep-sessions"],
    "user delete": [DELETE],
    "user erase": ["user erase {jid}"],
    "user delete, then add with the same password": [DELETE, ADD],
    "password change in LDAP": ["change_in_directory"],
    "removed from LDAP": ["leave_directory"],
    "removed from LDAP, then restored": ["leave_directory", "return_to_directory"],
    "domain remove --keep-data": [f"{REMOVE} --keep-data"],
    "domain remove --keep-data, then add": [f"{REMOVE} --keep-data", "domain add {domain}"],
    "domain remove --purge, then the same domain, user and password": [f"{REMOVE} --purge", ADD],
    "restore on a new server": ["restore_elsewhere"],
    "export --domain, then import on another server": ["import_elsewhere"],
}
SSO_CHANGES = {
    "no change": [],
    "suspension": ["suspend"],
    "suspension, then a login at the provider": ["suspend", "sign_on"],
    "SCIM deactivation": ["deactivate"],
    "SCIM deactivation, reactivation and a login": ["deactivate", "reactivate", "sign_on"],
    "user disable, then a login at the provider": [DISABLE, "sign_on"],
    "user revoke for the app": ["revoke_app"],
    "user revoke --all": ["user revoke {jid} --all"],
    "user delete": [DELETE],
    "restore on a new server": ["restore_elsewhere"],
}
# Each row costs seconds of CPU time, so the gate runs these, and `make test-life-cycle` runs all.
USUAL = (
    "no change",
    "user disable",
    "user disable, then enable",
    "user passwd",
    "password change in a client",
    "user revoke --all",
    "api-key revoke",
    "user delete, then add with the same password",
)
RUNS_ALL = os.environ.get("ALTHING_TEST_LIFE_CYCLE") == "all"
SELECTED = list(CHANGES if RUNS_ALL else USUAL)
SSO_SELECTED = list(SSO_CHANGES) if RUNS_ALL else ["suspension", "user revoke --all"]


def read_manual(heading="change"):
    """The cells of the tables with this first column, by change and column."""
    rows = {}
    for table in re.findall(rf"^\| {heading} \|.*\n(?:\|.*\n)+", MANUAL.read_text().replace("`", ""), re.MULTILINE):
        (_, *columns), _, *lines = ([cell.strip() for cell in line.split("|")[1:-1]] for line in table.splitlines())
        for change, *cells in lines:
            rows.setdefault(change, {}).update(zip(columns, cells, strict=True))
    return rows


def address_for(change):
    name = f"user{list(CHANGES).index(change):02}"
    return f"{name}@{STAFF if 'LDAP' in change else f'{name}.test' if 'domain' in change else DOMAIN}"


def sso_address_for(change):
    return f"person{list(SSO_CHANGES).index(change):02}@{SSO}"


def configuration(directory, provider=None):
    # Only accounts in configured domains can log in to the console.
    admins = [jid for jid in map(address_for, CHANGES) if jid.endswith((DOMAIN, STAFF))]
    admins += map(sso_address_for, SSO_CHANGES)
    settings = {"refresh_interval_s": 2, "passwords_until": "2999-01-01"}
    sign_on = f"web.chat = true\n{provider.config(**settings)}" if provider else ""
    return f"""{API}
        {sign_on}
        xmpp = {{ domains = ["{DOMAIN}", "{STAFF}", "{SSO}"], admins = {json.dumps(admins)} }}
        push.body = true
        invitations.enabled = true
        search = {{ enabled = true, burst = 10000 }}
        upload.url = "https://{{address}}:5281"
        [[sources.ldap]]
        domain = "{STAFF}"
        servers = {json.dumps(directory.source["servers"])}
        starttls = false
        base = "{BASE}"
        sync.interval_s = 3600
        """


def send_password(client, account, *inline):
    """Prefers SCRAM, because a debug build is slow at verifying PLAIN. Login tokens and LDAP require PLAIN."""
    has_keys = account.password in (PASSWORD, NEW_PASSWORD) and account.domain != STAFF
    return client.send_password(account, "SCRAM-SHA-256" if has_keys else "PLAIN", *inline, profile=xmpp.SASL2)


def session(node, account, *inline):
    client = Client(node, domain=account.domain).open()
    send_password(client, account, *inline).success()
    return client


def request(client, kind, payload, to=None):
    response = client.ask(kind, payload, to)
    assert outcome(response) == "result", tostring(response)
    return response


def enable_push(client, name):
    request(client, "set", f"<enable xmlns='urn:xmpp:push:0' jid='{PUSH}' node='{name}'/>")


def enter(client, room):
    """Returns the occupant id."""
    client.send(f"<presence to='{room}/{client.jid.partition('@')[0]}'><x xmlns='{MUC}'/></presence>")
    own = client.wait_for(".//{*}status[@code='110']")
    client.wait_for("{*}subject")
    return own.find("{*}occupant-id").get("id")


def fetch(node, method, url, body=None, headers=()):
    """Sends the request to this node, whichever host the URL names. Returns the status."""
    with contextlib.closing(http.client.HTTPConnection(DOMAIN)) as connection:
        connection.sock = node.secure(node.connect(node.web_tls))
        connection.request(method, urlsplit(url)._replace(scheme="", netloc="").geturl(), body, dict(headers))
        return connection.getresponse().status


def is_connected(client):
    try:
        return outcome(client.ask("get", xmpp.PING, client.domain)) == "result"
    except TimeoutError:
        raise
    except OSError:
        return False


def yes_or_no(*facts):
    return "yes" if all(facts) else f"partly: {facts}" if any(facts) else "no"


class Server:
    """A running server with a push service, and a witness whose account no change affects."""

    def __init__(self, nodes, directory):
        self.first, self.second, self.third = nodes
        self.directory, self.api = directory, Api(self.third)
        self.push_service = Client(self.first, "component", PUSH).handshake(SECRET)
        self.witness, self.sender = (Account(Account.unique(it).jid, PASSWORD) for it in ("witness", "sender"))
        for account in (self.witness, self.sender):
            self.api.put(f"/v1/users/{account.jid}", {"password": account.password})
        self.observer = session(self.third, self.sender, bind2())

    def read(self, path):
        """The response as text, which is empty if the resource does not exist."""
        response = self.api.request("GET", path)
        assert response.error in (None, "not-found"), response.json
        return "" if response.error else json.dumps(response.json)

    def add_absent_member(self, room, client):
        self.api.put(f"/v1/rooms/{room}", {})
        for jid in (self.sender.jid, client.jid.partition("/")[0]):
            self.api.put(f"/v1/rooms/{room}/members/{jid}", {})
        enter(client, room)
        client.close()
        # A room does not alert its occupants, and learns of the session's end a moment later.
        until(lambda: not self.api.items(f"/v1/rooms/{room}/occupants"), "the room is empty")

    def accept_push(self):
        """Returns the registration's name and the notification's text."""
        push = self.push_service.wait_for(".//{*}publish")
        self.push_service.send(f"<iq type='result' id='{push.get('id')}' from='{PUSH}' to='{push.get('from')}'/>")
        return push.find(".//{*}publish").get("node"), "".join(push.itertext())


class User:
    """The account of one row. Servers that its change starts run until `stack` closes."""

    kinds, changes, provider = ("password", "device", "token"), CHANGES, None
    address_for = staticmethod(address_for)

    def __init__(self, server, change, stack):
        self.server, self.change, self.stack = server, change, stack
        self.account = self.current = Account(self.address_for(change), PASSWORD)
        self.jid, self.name, self.domain = self.account.jid, self.account.user, self.account.domain
        self.path, self.pubsub = f"/v1/users/{self.jid}", f"pubsub.{self.domain}"
        self.room, self.alerts = f"{self.name}@conference.{self.domain}", f"alerts-{self.name}@conference.{DOMAIN}"
        self.create()

    def create(self):
        if self.domain == STAFF:
            self.server.directory.add_user(self.name, PASSWORD)
            self.server.directory.change(self.server.directory.user_dn(self.name), pwdLastSet=["1"])
            self.server.first.run("directory", "sync")
            return
        if self.domain not in (DOMAIN, SSO):
            self.server.api.put(f"/v1/domains/{self.domain}", {"admins": [self.jid]})
        self.server.api.put(self.path, {"password": PASSWORD})

    def acquire_data(self):
        api, node = self.server.api, self.server.second
        client = session(node, self.account, bind2())
        client.chat(self.server.sender.jid, "old chat")
        self.occupant_id = enter(client, self.room)
        field = "<field var='muc#roomconfig_persistentroom'><value>1</value></field>"
        form = f"<x xmlns='jabber:x:data' type='submit'>{field}</x>"
        request(client, "set", f"<query xmlns='{MUC}#owner'>{form}</query>", self.room)
        client.send(f"<message to='{self.room}' type='groupchat'><body>old post</body></message>")
        client.wait_for("{*}body")
        item = "<item><note xmlns='urn:example:note'/></item>"
        for action in (f"<create node='{self.name}'/>", f"<publish node='{self.name}'>{item}</publish>"):
            request(client, "set", f"<pubsub xmlns='{PUBSUB}'>{action}</pubsub>", self.pubsub)
        request(client, "set", f"<vCard xmlns='vcard-temp'><NICKNAME>{self.name}</NICKNAME></vCard>")
        wanted = "<request xmlns='urn:xmpp:http:upload:0' filename='file' size='4'/>"
        ask_for_slot = lambda: client.ask("get", wanted, f"upload.{self.domain}")
        slot = eventually(ask_for_slot, lambda response: outcome(response) == "result", "an upload slot")[0]
        put, self.file = slot.find("{*}put"), slot.find("{*}get").get("url")
        assert fetch(node, "PUT", put.get("url"), b"data", {it.get("name"): it.text for it in put}) == 201
        api.put(f"/v1/groups/{self.name}")
        api.put(f"/v1/groups/{self.name}/members/{self.jid}")
        client.close()

    def acquire_access(self):
        node = self.server.second
        application = Api(node, create_key(node, name=self.name))
        self.token = Account(self.jid, application.post(f"{self.path}/tokens", {"lifetime_s": 3600})["token"])
        self.open_sessions()
        if self.domain != STAFF:
            self.reset_link = application.post(f"{self.path}/reset-link", {})["url"]
            command = "<command xmlns='http://jabber.org/protocol/commands' node='urn:xmpp:invite#invite'/>"
            response = request(self.awake["password"], "set", command, self.domain)
            self.invitation = response.findtext(".//{*}field[@var='landing-url']/{*}value")
        if self.domain in (DOMAIN, STAFF):
            self.browser = Visitor(node)
            self.browser.post("/console/login", user=self.jid, password=PASSWORD)
            assert self.probe_console() == "yes"

    def open_sessions(self):
        self.server.add_absent_member(self.alerts, session(self.server.second, self.account, bind2()))
        self.awake = {kind: self.open_session(kind, "awake") for kind in self.kinds}
        self.asleep = {kind: self.open_session(kind, "asleep", xmpp.ENABLE) for kind in self.kinds}
        for kind in self.kinds:
            enable_push(self.asleep[kind], f"{self.name} {kind}")
            self.asleep[kind].drop()

    def open_session(self, kind, tag, *features):
        device = (xmpp.agent(tag), xmpp.request_token(FAST_MECHANISM)) if kind in WITH_FAST else ()
        return session(self.server.second, self.credential(kind), *device, bind2(*features, tag=tag))

    def credential(self, kind):
        return self.token if kind == "token" else self.account

    # Changes

    def apply_change(self):
        for step in self.changes[self.change]:
            if step.isidentifier():
                getattr(self, step)()
            else:
                self.server.first.run(*step.format_map(vars(self)).split(), stdin=NEW_PASSWORD)
            if step.startswith((PASSWD, "reset_password", "change_own_password", "change_in_directory")):
                self.current = Account(self.jid, NEW_PASSWORD)

    def reset_password(self):
        form = urlencode({"password": NEW_PASSWORD, "repeated": NEW_PASSWORD})
        assert fetch(self.server.first, "POST", self.reset_link, form) == 200

    def repeat_password(self):
        self.server.first.run(*PASSWD.format(jid=self.jid).split(), stdin=PASSWORD)

    def change_own_password(self):
        with contextlib.closing(session(self.server.first, self.account, bind2())) as client:
            request(client, "set", xmpp.registration(Account(self.jid, NEW_PASSWORD)))

    def revoke_each_device(self):
        for device in self.server.first.rows("user", "devices", self.jid):
            self.server.first.run("user", "revoke", self.jid, device["id"])

    def change_in_directory(self):
        directory = self.server.directory
        directory.change(directory.user_dn(self.name), userPassword=[NEW_PASSWORD], pwdLastSet=["2"])
        self.server.first.run("directory", "sync")

    def leave_directory(self):
        self.entry = self.server.directory.entries.pop(self.server.directory.user_dn(self.name))
        self.server.first.run("directory", "sync")

    def return_to_directory(self):
        self.server.directory.entries[self.server.directory.user_dn(self.name)] = self.entry
        self.server.first.run("directory", "sync")

    def restore_elsewhere(self):
        self.move(["backup"], "restore")

    def import_elsewhere(self):
        self.move(["export", "--domain", self.domain], "import")

    def move(self, save, load):
        old, directory = self.server.first, self.server.directory
        store = self.stack.enter_context(store_config())
        # A synchronization would create accounts before their data arrives.
        config = configuration(directory, self.provider).partition("[[sources.ldap]]")[0]
        new = self.stack.enter_context(Node(old.directory.parent / self.name, store + config))
        old.run(*save, new.directory / "saved")
        new.run(load, new.directory / "saved")
        new.until_ready()
        self.server = Server([new] * 3, directory)

    # Probes, which return the text of a cell

    def check(self, cells):
        # This set only grows, so polling cannot hide an unwanted push.
        self.alerted = set()
        expected, found = {column: cell for column, cell in cells.items() if cell != "-"}, {}
        for column, cell in expected.items():
            probe = getattr(self, f"probe_{column.replace(' ', '_')}")
            found[column] = probe()
            if found[column] != cell and column not in IMMEDIATE:
                # After a timeout, the comparison below shows all wrong cells together.
                with contextlib.suppress(AssertionError):
                    found[column] = eventually(probe, cell.__eq__, column)
        assert found == expected, self.change

    def list_kinds(self, works):
        kinds = tuple(filter(works, self.kinds))
        return "all" if kinds == self.kinds else ", ".join(kinds) or "none"

    def log_in(self, send, *arguments):
        """Returns the client, or None if the server rejects the credential that `send` presents."""
        try:
            client = send(Client(self.server.third, domain=self.domain).open(), *arguments)
        except ConnectionError as error:
            assert re.search("host-(unknown|gone)", str(error)), error
            return None
        return client if client.result() == "success" else None

    def send_old_credential(self, client, kind):
        if kind not in WITH_FAST:
            return send_password(client, self.credential(kind))
        proof = xmpp.token_message(self.name, self.awake[kind].sasl_result.find("{*}token").get("token"))
        inline = (xmpp.agent("awake"), f"<fast xmlns='{xmpp.FAST}'/>")
        return client.begin(FAST_MECHANISM, proof, *inline, profile=xmpp.SASL2)

    def probe_logins(self):
        return self.list_kinds(lambda kind: self.log_in(self.send_old_credential, kind))

    def is_resumable(self, kind):
        sleeper = self.asleep[kind]
        resume = xmpp.resume(sleeper.sasl_result.find(".//{*}enabled").get("id"))
        client = self.log_in(send_password, self.current, resume)
        if not client:
            return sleeper.jid in str(self.server.api.items("/v1/sessions"))
        client.drop()
        return "resumed" in xmpp.names(client.sasl_result)

    def probe_sessions(self):
        awake, asleep = self.list_kinds(lambda kind: is_connected(self.awake[kind])), self.list_kinds(self.is_resumable)
        return awake if awake == asleep else f"connected: {awake}; disconnected: {asleep}"

    def probe_push(self):
        server, run = self.server, secrets.token_hex(4)
        witness = session(server.third, server.witness, bind2())
        enable_push(witness, "witness")
        server.add_absent_member(self.alerts, witness)
        server.observer.chat(self.jid, f"new chat {run}")
        # A room finishes the alerts for one message before the next, so the witness's last alert is a barrier.
        for text in (f"{run} one", f"{run} two"):
            server.api.post("/v1/messages", {"from": server.sender.jid, "to": self.alerts, "body": text})
            phone = content = ""
            while phone != "witness" or text not in content:
                phone, content = server.accept_push()
                if run in content:
                    self.alerted.add(phone)
        return self.list_kinds(lambda kind: f"{self.name} {kind}" in self.alerted)

    def probe_reset_link(self):
        return self.check_link(self.reset_link)

    def probe_invitation(self):
        return self.check_link(self.invitation)

    def probe_files(self):
        return self.check_link(self.file)

    def check_link(self, url):
        status = fetch(self.server.third, "GET", url)
        return {200: "yes", 404: "no", 410: "no"}.get(status, f"status {status}")

    def probe_console(self):
        self.browser.node = self.server.third
        return {200: "yes", 303: "no"}[self.browser.get("/console/users").status]

    def probe_archive(self):
        return yes_or_no("old chat" in self.server.read(f"{self.path}/messages"))

    def probe_new_messages(self):
        """Looks for the chat that `probe_push` has sent."""
        return yes_or_no("new chat" in self.server.read(f"{self.path}/messages"))

    def read_items(self):
        query = f"<pubsub xmlns='{PUBSUB}'><items node='{self.name}'/></pubsub>"
        return self.server.observer.ask("get", query, self.pubsub)

    def probe_rooms(self):
        return yes_or_no(self.server.read(f"/v1/rooms/{self.room}"), outcome(self.read_items()) == "result")

    def probe_owner(self):
        members, owned = self.server.read(f"/v1/rooms/{self.room}/members"), self.server.read(f"{self.path}/ownership")
        return yes_or_no(self.jid in members, self.room in owned, self.pubsub in owned)

    def probe_posts(self):
        has_item = self.read_items().find(".//{*}note") is not None
        return yes_or_no("old post" in self.server.read(f"/v1/rooms/{self.room}/messages"), has_item)

    def probe_author(self):
        with contextlib.closing(session(self.server.third, self.current, bind2())) as client:
            return yes_or_no(enter(client, self.room) == self.occupant_id)

    def probe_groups(self):
        return yes_or_no(self.jid in self.server.read(f"/v1/groups/{self.name}"))

    def probe_search(self):
        query = f"<query xmlns='jabber:iq:search'><nick>{self.name}</nick></query>"
        found = request(self.server.observer, "set", query, self.domain)
        return yes_or_no(found.find(f".//{{*}}item[@jid='{self.jid}']") is not None)

    def probe_events(self):
        events = self.server.api.get("/v1/events", limit=500)["items"]
        kinds = [event["type"].removeprefix("account.") for event in events if event["data"].get("user") == self.jid]
        # The first event reports the creation of the account.
        return ", ".join(kinds[1:]) or "none"


class Person(User):
    """An account that was linked to single sign-on with its old password."""

    kinds, changes = ("password", "app", "browser"), SSO_CHANGES
    address_for = staticmethod(sso_address_for)

    def acquire_access(self):
        self.person, self.browser = self.provider.add(self.name), Browser(self.server.second, self.provider)
        self.browser.submit(self.browser.log_in(self.person, "account").form(password=""), password=PASSWORD)
        self.app = Account(self.jid, self.browser.device_password("App"))
        self.open_sessions()
        self.awake["app"].chat(self.server.sender.jid, "old chat")
        until(lambda: self.probe_archive() == "yes", "the chat is stored")
        self.browser.log_in(self.person, "console")
        assert self.probe_console() == "yes"

    def credential(self, kind):
        if kind == "browser":
            self.browser.log_in(self.person)
            return Account(self.jid, self.browser.ticket())
        return self.app if kind == "app" else self.account

    def suspend(self):
        self.person.disabled = True
        until(lambda: self.jid not in str(self.server.api.items("/v1/sessions")), "the suspension")

    def sign_on(self):
        self.person.disabled = False
        Browser(self.server.first, self.provider).log_in(self.person, "account")

    def deactivate(self):
        plugin = {"bundled": "scim", "domains": [SSO], "secrets": {"token": SCIM_TOKEN}}
        self.server.api.put("/v1/plugins/scim", plugin)
        self.set_active(False)

    def reactivate(self):
        self.set_active(True)

    def set_active(self, is_active):
        node, users = self.server.third, "/plugins/scim/Users"
        headers = {"Authorization": f"Bearer {SCIM_TOKEN}", "Content-Type": "application/scim+json"}
        query = urlencode({"filter": f'userName eq "{self.jid}"'})
        find = lambda: Browser(node, self.provider).request(f"{users}?{query}", headers=headers)
        found = json.loads(eventually(find, lambda page: page.status == 200, "the plug-in").text)["Resources"]
        body = json.dumps({"userName": self.jid, "externalId": self.person.claims["sub"], "active": is_active})
        method, path = ("PUT", f"{users}/{found[0]['id']}") if found else ("POST", users)
        assert fetch(node, method, path, body, headers) in (200, 201)

    def revoke_app(self):
        (app,) = (row for row in self.server.first.rows("user", "devices", self.jid) if row["device"] == "App")
        self.server.first.run("user", "revoke", self.jid, app["id"])

    def probe_console(self):
        return {200: "yes", 303: "no"}[self.browser.request("/console/users", node=self.server.third).status]


@pytest.fixture(scope="module")
def provider():
    with Provider(SSO) as started:
        yield started


@pytest.fixture(scope="module")
def directory():
    directory = MockDirectory()
    # A synchronization refuses to disable all users.
    for name in ("ann", "ben", "cat"):
        directory.add_user(name, PASSWORD)
    yield directory
    directory.shutdown()


@pytest.fixture(scope="module")
def cluster(tmp_path_factory, directory, provider):
    config = configuration(directory, provider)
    with store_config() as store, Cluster(tmp_path_factory.mktemp("life"), store + config) as started:
        yield started


@pytest.fixture(scope="module")
def server(cluster, directory):
    kinds = ("created", "deleted", "disabled", "enabled", "password_changed")
    cluster.nodes[0].run("events", "enable", *(f"account.{kind}" for kind in kinds))
    return Server(cluster.nodes, directory)


@pytest.fixture
def stack():
    with contextlib.ExitStack() as stack:
        yield stack


def test_the_manual_has_every_change_and_column():
    columns = {name.removeprefix("probe_").replace("_", " ") for name in vars(User) if name.startswith("probe_")}
    assert {change: set(cells) for change, cells in read_manual().items()} == dict.fromkeys(CHANGES, columns)
    assert list(read_manual("change with single sign-on")) == list(SSO_CHANGES)


# Promise 15.
@pytest.mark.parametrize("change", SELECTED)
def test_a_change_has_the_documented_effects(server, stack, change):
    user = User(server, change, stack)
    user.acquire_data()
    user.acquire_access()
    user.apply_change()
    user.check(read_manual()[change])


@pytest.mark.parametrize("change", SSO_SELECTED)
def test_a_change_with_single_sign_on_has_the_documented_effects(server, stack, provider, change):
    person = Person(server, change, stack)
    person.provider = provider
    person.acquire_access()
    person.apply_change()
    person.check(read_manual("change with single sign-on")[change])


@needs_release
@with_each_release
def test_access_from_an_earlier_release_survives_the_upgrade_and_can_be_revoked(tmp_path, directory, stack, kind):
    node = kind(tmp_path, stack.enter_context(store_config()) + configuration(directory))
    if node.execute("console", "--help", code=None).returncode:
        pytest.skip("this release has no console or login tokens")
    stack.enter_context(node)
    old = Server([node] * 3, directory)
    changes = ("user disable, then enable", "user revoke --all", "user delete, then add with the same password")
    users = [User(old, change, stack) for change in changes]
    for user in users:
        user.acquire_data()
        user.acquire_access()
    node.change_release(is_upgraded=True)
    node.until_ready()
    node.until_switched()
    new, rows = Server([node] * 3, directory), read_manual()
    # The restart has closed the connections, and this server records no events.
    skipped = {"sessions": "-", "events": "-"}
    for user in users:
        user.server = new
        user.check(rows["no change"] | skipped)
        user.apply_change()
        user.check(rows[user.change] | skipped)
