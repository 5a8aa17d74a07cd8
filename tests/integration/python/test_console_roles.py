"""The roles of the console, on each of its routes."""

import re

import pytest

from harness.api import API, Api, create_key
from harness.client import Client, session
from harness.console import Console, Form, Visitor
from harness.endpoint import DOMAIN, Account
from harness.node import ROOT, Node
from harness.oidc import Browser, Provider
from harness.wait import until
from harness.xmpp import bind2, outcome

pytestmark = pytest.mark.gate

OTHER = "tenant.test"
ROLES = ("administrator", "help_desk", "moderator", "auditor")
NAMES = (*ROLES, "root", "boss", "mixed", "warden", "ann")
ACCOUNTS = {name: Account(f"{name}@{DOMAIN}", "a long password") for name in NAMES}
ANN, ROOM = ACCOUNTS["ann"].jid, f"team@conference.{DOMAIN}"
OWN = {"user": ANN, "room": ROOM, "id": "1"}
FOREIGN = {"user": f"ben@{OTHER}", "room": f"team@conference.{OTHER}", "domain": OTHER, "group": "staff", "id": "2"}
TABLES = "".join(f'{{ role = "{role}", accounts = ["{role}@{DOMAIN}"] }},' for role in ROLES)
CONFIG = f"""{API}
    xmpp.domains = ["{DOMAIN}", "{OTHER}"]
    xmpp.admins = ["root@{DOMAIN}"]
    xmpp.hosts = [{{ domain = "{DOMAIN}", admins = ["boss@{DOMAIN}"] }}]
    registration.enabled = true
    invitations.enabled = true
    filters.rules = [{{ name = "closed", action = "refuse", to = ["ben@{OTHER}"] }}]
    console.roles = [{TABLES}
        {{ role = "help_desk", accounts = ["Mixed@{DOMAIN}", "later@{DOMAIN}", "script@{DOMAIN}"] }},
        {{ role = "auditor", accounts = ["mixed@{DOMAIN}"], domains = ["*"] }},
        {{ role = "moderator", accounts = ["warden@{DOMAIN}"], domains = ["*"] }},
    ]
"""
LOGIN = "/console/login"
SOURCES = "".join(path.read_text() for path in sorted((ROOT / "server/console/src/pages").rglob("*.rs")))
PAGES, FORMS = (re.findall(rf'\b{macro}!\(\s*"([^"]+)"', SOURCES) for macro in ("get", "post"))
TASKS = {
    "user": "reset disable enable kick revoke remove-push test-push delete delete-owner",
    "room": "kick mute unmute affiliate remove options purge destroy",
    "groups": "create add remove delete",
    "moderation": "ban unban",
    "spam": "block unblock purge",
}


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Node(tmp_path_factory.mktemp("roles"), CONFIG) as started:
        for account in (*ACCOUNTS.values(), Account(FOREIGN["user"], "a long password")):
            started.add_user(account)
        api = Api(started)
        for room in (ROOM, FOREIGN["room"]):
            api.put(f"/v1/rooms/{room}", {})
        api.put("/v1/groups/staff", {"domain": OTHER})
        api.post("/v1/invitations", {"domain": OTHER})
        # The two reports get the ids in `OWN` and `FOREIGN`.
        report = "<item jid='eve@spam.example'><report xmlns='urn:xmpp:reporting:1' reason='spam'/></item>"
        for account in (ACCOUNTS["ann"], Account(FOREIGN["user"], "a long password")):
            client = Client(started, domain=account.domain).open().log_in(account)
            assert outcome(client.ask("set", f"<block xmlns='urn:xmpp:blocking'>{report}</block>")) == "result"
            client.close()
        yield started


def log_in(node, name):
    visitor, account = Visitor(node), ACCOUNTS[name]
    assert visitor.post(LOGIN, user=account.jid, password=account.password).status == 303
    assert visitor.get("/console/users").status == 200
    return visitor


def is_logged_out(page):
    return page.headers["Location"] == LOGIN


def tasks_on(page):
    forms = map(Form, re.findall(r"<form.*?</form>", page.text, re.DOTALL))
    return {value for form in forms for name, value in form.fields if name == "task"}


ADMINISTERING = "close create reset disable delete purge destroy mute affiliate options"


@pytest.mark.quick
@pytest.mark.parametrize(
    ("name", "title", "home", "sections", "tasks"),
    [
        ("administrator", f"Administrator of {DOMAIN}", "users", "invitations moderation", ADMINISTERING),
        ("boss", f"Administrator of {DOMAIN}", "users", "invitations moderation", ADMINISTERING),
        ("help_desk", f"Help desk of {DOMAIN}", "users", "invitations", "create reset disable"),
        ("moderator", f"Moderator of {DOMAIN}", "moderation", "moderation", "close disable purge mute affiliate"),
        ("warden", "Moderator", "moderation", "moderation spam", "close disable purge mute affiliate ban block"),
        ("auditor", f"Auditor of {DOMAIN}", "users", "invitations moderation", ""),
    ],
)
def test_a_role_sees_only_its_pages_forms_and_domain(node, name, title, home, sections, tasks):
    visitor, offered = log_in(node, name), set()
    assert visitor.get("/console").headers["Location"] == f"/console/{home}"
    expected = {f"/console/{section}" for section in f"users rooms groups {sections}".split()}
    for path in set(PAGES) - {"/console"}:
        page = visitor.get(path, **OWN)
        section = "/console/moderation" if path == "/console/report" else path
        assert page.status == (200 if {section, f"{section}s"} & expected else 403), path
        assert set(re.findall(r'href="([^"]+)"', re.findall("<nav.*</nav>", page.text)[0])) == expected
        assert f">{title}<" in page.text and (OTHER not in page.text or name == "warden"), path
        offered |= tasks_on(page)
    assert offered == set(tasks.split())


def test_an_auditor_of_the_server_reads_all_but_secrets(node):
    closed = ("files", "keys", "webhooks", "plugins", "check")
    for visitor in (log_in(node, "mixed"), Console(node, read_only=True)):
        for path in PAGES:
            page = visitor.get(path, **FOREIGN)
            is_closed = path.removeprefix("/console/").startswith(closed)
            assert page.status == (403 if is_closed else 200), path
            assert is_closed or "your role does not permit" not in page.text, path
            assert tasks_on(page) <= {"create"}, path


@pytest.mark.parametrize("name", [*ROLES, "boss", "mixed"])
def test_no_form_reaches_another_domain_or_the_server(node, name):
    visitor = log_in(node, name)
    for path in FORMS:
        for task in TASKS.get(path.removeprefix("/console/"), "create").split():
            page = visitor.post(path, task=task, name="new", affiliation="outcast", **FOREIGN)
            assert page.status == 403 and "your role" in page.text, (path, task)
    for path in ("/console/user", "/console/room", "/console/groups"):
        assert visitor.get(path, **FOREIGN).status == (200 if name == "mixed" else 403)


@pytest.mark.parametrize("name", [*ROLES, "boss", "warden"])
def test_no_role_changes_an_account_with_rights(node, name):
    visitor, later = log_in(node, name), f"later@{DOMAIN}"
    for target in ("root", "mixed") if name == "boss" else ("root", "mixed", "boss", name):
        user = ACCOUNTS[target].jid
        assert not tasks_on(visitor.get("/console/user", user=user))
        for task in TASKS["user"].split():
            assert visitor.post("/console/user", task=task, user=user).status == 403, (target, task)
    for path in ("/console/users", "/console/invitations"):
        assert visitor.post(path, task="create", name=later, user=later).status == 403


def test_keys_commands_and_registration_do_not_reach_a_role_holder(node):
    holder, later = ACCOUNTS["auditor"].jid, Account(f"later@{DOMAIN}", "a long password")
    assert Client(node).open().register(later) == "conflict"
    for options in (("--scope", "users:write"), ("--scope", "all", "--domain", DOMAIN)):
        api = Api(node, create_key(node, *options))
        assert "console role" in api.request("POST", f"/v1/users/{holder}/reset-link", {}).json["detail"]
    Api(node).post(f"/v1/users/{holder}/reset-link", {})
    boss, command = session(node, ACCOUNTS["boss"], bind2()), "<command xmlns='http://jabber.org/protocol/commands'"
    for name, field, value, refusal in (
        ("http://jabber.org/protocol/admin#delete-user", "accountjids", holder, "forbidden"),
        ("urn:xmpp:invite#create-account", "username", later.user, "conflict"),
    ):
        begun = boss.ask("set", f"{command} node='{name}'/>", DOMAIN)[0].get("sessionid")
        form = f"<x xmlns='jabber:x:data' type='submit'><field var='{field}'><value>{value}</value></field></x>"
        submission = f"{command} node='{name}' sessionid='{begun}'>{form}</command>"
        assert outcome(boss.ask("set", submission, DOMAIN)) == refusal


def test_each_role_does_its_work(node):
    desk, moderator, admin = (log_in(node, name) for name in ("help_desk", "moderator", "administrator"))
    assert "Password link" in desk.post("/console/users", task="create", name="new", domain=DOMAIN).text
    fields = {"user": f"new@{DOMAIN}", "room": f"new@conference.{DOMAIN}", "group": "new", "domain": DOMAIN}
    for visitor, page, task, affiliation, status in (
        (admin, "rooms", "create", "", 303),
        (admin, "room", "affiliate", "member", 303),
        (admin, "groups", "create", "", 303),
        (desk, "groups", "add", "", 303),
        (desk, "groups", "remove", "", 303),
        (moderator, "room", "affiliate", "owner", 403),
        (moderator, "room", "affiliate", "outcast", 303),
        (desk, "room", "mute", "", 403),
        (moderator, "room", "mute", "", 303),
        (moderator, "room", "unmute", "", 303),
        (moderator, "room", "purge", "", 303),
        (moderator, "room", "remove", "", 303),
        (moderator, "user", "disable", "", 303),
        (moderator, "user", "enable", "", 403),
        (desk, "user", "enable", "", 303),
        (desk, "user", "delete", "", 403),
        (admin, "user", "delete", "", 303),
        (admin, "room", "destroy", "", 303),
        (admin, "groups", "delete", "", 303),
    ):
        form = fields | {"task": task, "affiliation": affiliation, "confirmed": "ban", "owner": ANN}
        assert visitor.post(f"/console/{page}", **form).status == status, (page, task)


def test_a_reload_checks_roles_and_applies_them_to_open_sessions(node):
    visitor = log_in(node, "auditor")
    try:
        node.configure('console.roles = [{ role = "auditor", groups = ["a"], accounts = ["b"], domains = [] }]')
        errors = node.run("reload", fails=True)
        assert all(part in errors for part in ("invalid address", "provider of the groups", "domains is empty"))
        node.configure("console.roles = []")
        node.run("reload")
        assert is_logged_out(visitor.get("/console/users"))
    finally:
        node.configure()
        node.run("reload")


def test_one_account_cannot_fill_the_table_of_sessions(node):
    jid, password = node.add_user(Account(f"script@{DOMAIN}", "a long password"))
    assert [Visitor(node).post(LOGIN, user=jid, password=password).status for _ in range(21)] == [303] * 20 + [429]


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    roles = f'console.roles = [{TABLES} {{ role = "help_desk", groups = ["support"] }}]\n'
    local = f'web.chat = true\nsources.local_accounts = ["administrator@{DOMAIN}"]\n'
    with Provider() as provider:
        config = API + roles + local + provider.config(refresh_interval_s=1)
        with Node(tmp_path_factory.mktemp("sso"), config) as started:
            for role in ROLES:
                started.add_user(ACCOUNTS[role])
            yield started, provider


def test_a_role_follows_the_groups_at_the_provider(site):
    node, provider = site
    person, browser = provider.add(groups=["support"]), Browser(node, provider)
    assert f"/console/sso/login?domain={DOMAIN}" in browser.get(LOGIN).text
    assert "Help desk of" in browser.log_in(person, "console").text
    password, admin = browser.device_password(), log_in(node, "administrator")
    assert Visitor(node).post(LOGIN, user=person.jid, password=password).status == 403
    assert "console role" in admin.post("/console/user", task="delete", user=person.jid).text
    person.claims["groups"] = []
    until(lambda: is_logged_out(browser.request("/console/users")), "the role has ended")
    assert "has no role" in browser.log_in(person, "console").text
    page = admin.get("/console/user", user=person.jid)
    assert provider.issuer in page.text and "device password" in page.text
    assert tasks_on(page) == {"disable", "delete", "revoke"}


def test_a_bound_account_needs_the_provider_and_a_suspended_one_has_no_console(site):
    node, provider = site
    before, account = log_in(node, "moderator"), ACCOUNTS["moderator"]
    person, browser = provider.add(account.user), Browser(node, provider)
    linking = browser.log_in(person, "console").form()
    assert "Moderator of" in browser.submit(linking, password=account.password).text
    assert is_logged_out(before.get("/console/users"))
    assert "must log in with single" in Visitor(node).post(LOGIN, user=account.jid, password=account.password).text
    person.disabled = True
    until(lambda: is_logged_out(browser.request("/console/users")), "the account is suspended")


def test_only_links_and_local_accounts_outlast_passwords(site):
    node, provider = site
    visitors = [log_in(node, "auditor"), log_in(node, "administrator"), Console(node)]
    try:
        node.configure(provider.config(passwords_until="2020-01-01"))
        node.run("reload")
        assert [visitor.get("/console/users").status for visitor in visitors] == [303, 200, 200]
        log_in(node, "administrator")
    finally:
        node.configure()
        node.run("reload")
