"""Device passwords, device tokens of LDAP users, and the holder of a JWT's account.

`test_life_cycle.py` checks how each of them is revoked.
"""

import contextlib
import json
import time

import pytest

from harness import xmpp
from harness.api import API, Api
from harness.bosh import BoshClient
from harness.client import Client, session
from harness.endpoint import DOMAIN, Account
from harness.ldap import MockDirectory
from harness.node import SECRET, Node, free_address, inline
from harness.oidc import Browser, Key, Provider
from harness.postgres import store_config
from harness.sources import attempt, attempt_token, domains, failing_step, get_token
from harness.wait import eventually
from harness.xmpp import b64, bind2, outcome

pytestmark = pytest.mark.gate

STAFF, WEB, JWT = (f"{label}.{DOMAIN}" for label in ("staff", "web", "jwt"))
ADMIN, PUSH, PASSWORD = f"boss@{DOMAIN}", f"gateway.{DOMAIN}", "the old password"
ISSUER, KEY = "https://id.example", Key()
OK, WRONG, EXPIRED, TEMPORARY = "success", "not-authorized", "credentials-expired", "internal-server-error"
BARRED = "account-disabled"
COMMANDS = "http://jabber.org/protocol/commands"


def sources(folder, directory):
    """The part of the configuration that earlier releases know."""
    (folder / "key.json").write_text(json.dumps(KEY.jwk()))
    (folder / "secret").write_text(SECRET)
    issuer = {"issuer": ISSUER, "audience": "chat", "user_claim": "email", "keys_file": str(folder / "key.json")}
    # Nothing listens there, so a forwarded password causes a temporary failure.
    service = {"url": f"http://{free_address()}:8040/", "secret_file": str(folder / "secret")}
    return f"""{domains(STAFF, WEB, JWT)}
        sources.ldap = [{inline(directory.source | {"domain": STAFF})}]
        sources.http = [{inline(service | {"domain": WEB})}]
        sources.jwt = [{inline(issuer | {"domain": JWT})}]
        """


@pytest.fixture(scope="module")
def directory():
    directory = MockDirectory()
    yield directory
    directory.shutdown()


@pytest.fixture(scope="module")
def providers():
    with contextlib.ExitStack() as stack:
        yield {domain: stack.enter_context(Provider(domain)) for domain in (DOMAIN, STAFF, WEB)}


@pytest.fixture(scope="module")
def node(tmp_path_factory, directory, providers):
    folder, tables = tmp_path_factory.mktemp("credentials"), ", ".join(it.table() for it in providers.values())
    config = f"{API}\nweb.chat = true\nsources.oidc = [{tables}]\nxmpp.admins = ['{ADMIN}']\n"
    with store_config() as store, Node(folder, store + config + sources(folder, directory)) as started:
        yield started
    assert "chat-" not in started.log and "althing-ticket" not in started.log


@contextlib.contextmanager
def configured(node, config):
    node.configure(config)
    node.run("reload")
    try:
        yield
    finally:
        node.configure()
        node.run("reload")


def sign_on(node, provider, existing=None):
    """The browser of a new person, who can link an existing account."""
    browser = Browser(node, provider)
    page = browser.log_in(provider.add(existing and existing.user), "account")
    if existing:
        browser.submit(page.form(password=""), password=existing.password)
    return browser


def new_app(browser, name="Phone"):
    return Account(browser.person.jid, browser.device_password(name))


def new_ticket(browser):
    browser.log_in(browser.person)
    return Account(browser.person.jid, browser.ticket())


def scram(node, account, mechanism="SCRAM-SHA-256"):
    client = Client(node).open(sender=account.jid)
    binding = client.end_point() if mechanism.endswith("PLUS") else b""
    with client.socket:
        return client.send_password(account, mechanism, binding=binding).result()


def device_ids(node, jid):
    return {row["device"]: row["id"] for row in node.rows("user", "devices", jid)}


def enable_push(client, name):
    assert outcome(client.ask("set", f"<enable xmlns='urn:xmpp:push:0' jid='{PUSH}' node='{name}'/>")) == "result"
    return client


def push_resources(node, jid):
    return {f"{jid}/{row['resource']}" for row in node.rows("user", "push", jid)}


# Device passwords


@pytest.mark.quick
def test_each_device_password_logs_in_until_it_is_revoked(node, providers):
    browser = sign_on(node, providers[DOMAIN])
    phone, laptop = new_app(browser), new_app(browser, "Laptop")
    for mechanism in ("SCRAM-SHA-1", "SCRAM-SHA-256", "SCRAM-SHA-512", "SCRAM-SHA-256-PLUS", "PLAIN"):
        assert [scram(node, app, mechanism) for app in (phone, laptop)] == [OK, OK]
    # Two apps share the phone's password.
    tokens = {app: get_token(node, phone, app) for app in ("one", "two")}
    assert [attempt_token(node, phone.jid, token, app) for app, token in tokens.items()] == [OK, OK]
    lost = [Client(node).open().log_in(phone, "SCRAM-SHA-1"), session(node, phone, bind2())]
    kept = session(node, laptop, bind2())
    for number, client in enumerate([*lost, kept]):
        enable_push(client, number)
    devices = device_ids(node, phone.jid)
    assert set(devices) == {"Phone", "Laptop"}

    node.run("user", "revoke", phone.jid, devices["Phone"])
    for client in lost:
        client.stream_error()
    kept.sync()
    assert push_resources(node, phone.jid) == {kept.jid}
    assert [attempt_token(node, phone.jid, token, app) for app, token in tokens.items()] == [EXPIRED, EXPIRED]
    assert (scram(node, phone), attempt(node, *phone), scram(node, laptop)) == (WRONG, WRONG, OK)


def test_a_device_password_administers_nothing_and_revokes_only_itself(node, providers):
    browser = sign_on(node, providers[DOMAIN], node.add_user(Account(ADMIN, PASSWORD)))
    assert scram(node, Account(ADMIN, PASSWORD)) == WRONG
    phone, laptop = new_app(browser), new_app(browser, "Laptop")
    command = f"<command xmlns='{COMMANDS}' node='http://jabber.org/protocol/admin#add-user'/>"
    chat = session(node, new_ticket(browser), bind2(xmpp.ENABLE))
    assert outcome(chat.ask("set", command, DOMAIN)) == "result"
    resumed = session(node, phone, xmpp.resume(chat.sasl_result.find(".//{*}enabled").get("id"), 1))
    assert resumed.jid == chat.jid
    for client in (resumed, Client(node).open().log_in(phone, "SCRAM-SHA-1"), BoshClient([node]).open().log_in(phone)):
        assert outcome(client.ask("set", command, DOMAIN)) == "forbidden"
    offered = resumed.ask("get", f"<query xmlns='http://jabber.org/protocol/disco#items' node='{COMMANDS}'/>", DOMAIN)
    assert [it.get("name") for it in offered[0] if "Devices" in it.get("name")] == ["List My Devices"]

    revoke = {name: f"<revoke xmlns='urn:xmpp:cam:0' id='{id}'/>" for name, id in device_ids(node, ADMIN).items()}
    assert outcome(resumed.ask("set", revoke["Laptop"])) == "forbidden"
    resumed.send(xmpp.iq("set", revoke["Phone"]))
    resumed.wait_for("{urn:ietf:params:xml:ns:xmpp-streams}*")
    assert (scram(node, phone), scram(node, laptop)) == (WRONG, OK)
    assert outcome(session(node, new_ticket(browser), bind2()).ask("set", revoke["Laptop"])) == "result"


def test_the_old_password_works_until_the_configured_date(node, providers):
    old = node.add_user()
    browser = sign_on(node, providers[DOMAIN], old)
    phone, token = new_app(browser), get_token(node, old)
    assert (scram(node, old), scram(node, phone), attempt_token(node, old.jid, token)) == (OK, OK, OK)
    assert "managed outside" in node.run("user", "passwd", old.jid, "--password-stdin", stdin=PASSWORD, fails=True)
    fast = lambda name: (xmpp.agent(name), xmpp.request_token("HT-SHA-256-NONE"), bind2(tag=name))
    logins = {"old": old, "phone": phone, "chat": new_ticket(browser)}
    clients = {name: enable_push(session(node, account, *fast(name)), name) for name, account in logins.items()}

    with configured(node, providers[DOMAIN].config(passwords_until="2020-01-01")):
        assert (scram(node, old), attempt(node, *old), attempt_token(node, old.jid, token)) == (WRONG, WRONG, EXPIRED)
        assert (scram(node, phone), failing_step(node, *phone), failing_step(node, *old)) == (OK, None, "password")
        assert push_resources(node, old.jid) == {clients["phone"].jid, clients["chat"].jid}
        refusal = node.run("user", "add", f"late@{DOMAIN}", "--password-stdin", stdin=PASSWORD, fails=True)
        assert "managed outside" in refusal
        assert "no domain with local accounts" in str(node.execute("check", "chat", code=None))


def test_linking_by_name_locks_out_whoever_has_the_password(node, providers):
    squatter, provider = node.add_user(), providers[DOMAIN]
    client = enable_push(session(node, squatter, bind2()), "squatter")
    with configured(node, provider.config(link_by_name=True, user_claim="email")):
        browser = Browser(node, provider)
        browser.log_in(provider.add(squatter.user))
        assert attempt(node, squatter.jid, browser.ticket()) == OK
    assert (scram(node, squatter), push_resources(node, squatter.jid)) == (WRONG, set())
    client.wait_for("{urn:ietf:params:xml:ns:xmpp-streams}*")


@pytest.mark.parametrize("domain", [STAFF, WEB])
def test_a_device_password_is_never_forwarded(node, providers, directory, domain):
    # A first login would ask the web service whether the name is taken.
    with configured(node, "sources.http = []"):
        phone = new_app(sign_on(node, providers[domain]))
    directory.add_user(phone.user, PASSWORD)
    directory.passwords.clear()
    assert attempt_token(node, phone.jid, get_token(node, phone)) == OK
    assert attempt(node, phone.jid, f"{phone.password.capitalize()} ") == WRONG
    node.run("user", "revoke", phone.jid, "--all")
    assert (attempt(node, *phone), directory.passwords) == (WRONG, [])
    assert attempt(node, phone.jid, PASSWORD) == (OK if domain == STAFF else TEMPORARY)


@pytest.mark.slow
def test_the_number_of_device_passwords_is_limited(node, providers):
    browser = sign_on(node, providers[DOMAIN])
    form = browser.get("/account").form(name="")
    *created, refused = (browser.submit(form, name=f"Phone {number}").text for number in range(21))
    assert "at most 20" in refused and len(device_ids(node, browser.person.jid)) == len(created)


@pytest.mark.slow
def test_a_device_password_works_beside_imported_keys(tmp_path, providers):
    provider, old = providers[DOMAIN], Account(f"old@{DOMAIN}", PASSWORD)
    keys = xmpp.scram_keys("sha1", PASSWORD, b"salt", 1000)
    (tmp_path / "users.xml").write_text(
        f"<server-data xmlns='urn:xmpp:pie:0'><host jid='{DOMAIN}'><user name='old'>"
        "<scram-credentials xmlns='urn:xmpp:pie:0#scram' mechanism='SCRAM-SHA-1'><iter-count>1000</iter-count>"
        f"<salt>{b64(b'salt')}</salt><server-key>{b64(keys.server)}</server-key>"
        f"<stored-key>{b64(keys.stored)}</stored-key></scram-credentials></user></host></server-data>"
    )
    node = Node(tmp_path, provider.config(link_by_name=True, user_claim="email", passwords_until="2999-01-01"))
    node.run("import", tmp_path / "users.xml")
    with node:
        browser = Browser(node, provider)
        browser.log_in(provider.add("old"), "account")
        phone = new_app(browser)
        for mechanism in ("PLAIN", "SCRAM-SHA-1"):
            assert (scram(node, old, mechanism), scram(node, phone, mechanism)) == (OK, OK)
        assert "SCRAM-SHA-256" not in Client(node).open(sender=old.jid).mechanisms()
        node.run("check", "chat")
    # The same rules apply while the server is stopped.
    assert "managed outside" in node.run("user", "passwd", old.jid, "--password-stdin", stdin=PASSWORD, fails=True)
    node.add_user()


@pytest.mark.slow
def test_a_suspension_ends_when_the_provider_is_removed(tmp_path, providers):
    provider = providers[DOMAIN]
    with Node(tmp_path, f"{API}\n{provider.config(refresh_interval_s=1)}") as node:
        old, api, service = node.add_user(), Api(node), Client(node, "component", PUSH).handshake(SECRET)
        browser = sign_on(node, provider, old)
        enable_push(session(node, old, bind2()), "phone").close()
        browser.person.disabled = True
        eventually(lambda: scram(node, old), "policy-violation".__eq__, "the suspension")
        assert not api.post(f"/v1/users/{old.jid}/password-checks", {"password": old.password})["valid"]
        with configured(node, "sources.oidc = []"):
            assert scram(node, old) == OK
            api.post("/v1/messages", {"from": node.add_user().jid, "to": old.jid, "body": "hello"})
            service.wait_for(".//{*}publish")


# Device tokens of LDAP users


def employee(directory, **attributes):
    account = Account(f"{Account.unique('staff').user}@{STAFF}", PASSWORD)
    directory.add_user(account.user, PASSWORD)
    directory.change(directory.user_dn(account.user), **attributes)
    return account


@pytest.mark.quick
@pytest.mark.parametrize("version", ["pwdChangedTime", "pwdLastSet", "entryCSN", "modifyTimestamp"])
def test_a_token_ends_with_the_password_in_the_directory(node, directory, version):
    account = employee(directory, **{"modifyTimestamp": ["1"], version: ["1"]})
    token, dn = get_token(node, account), directory.user_dn(account.user)
    directory.change(dn, **{"modifyTimestamp": ["2"], version: ["1"]})
    assert attempt_token(node, account.jid, token) == OK
    directory.change(dn, **{version: ["2"]})
    assert attempt_token(node, account.jid, token) == EXPIRED
    new = get_token(node, account)
    assert [attempt_token(node, account.jid, each) for each in (token, new)] == [EXPIRED, OK]


def test_the_directory_decides_each_login_with_a_token(node, directory, monkeypatch):
    assert get_token(node, employee(directory)) is None
    account = employee(directory, pwdLastSet=["1"])
    token = get_token(node, account)
    log_in = lambda: attempt_token(node, account.jid, token)
    with monkeypatch.context() as patch:
        patch.setattr(directory, "is_down", True)
        assert log_in() == TEMPORARY
    for is_locked in (True, False):
        directory.lock(account.user, is_locked)
        assert log_in() == (EXPIRED if is_locked else OK)
    for command, result in [(["disable"], BARRED), (["enable"], OK), (["revoke", "--all"], EXPIRED)]:
        node.run("user", *command, account.jid)
        assert log_in() == result

    token = get_token(node, account)
    directory.change(directory.user_dn(account.user), objectGUID=["another entry"])
    node.run("directory", "adopt", account.jid)
    assert (log_in(), attempt(node, *account)) == (EXPIRED, OK)


# The holder of a JWT's account


def jwt(name, **claims):
    usual = {"iss": ISSUER, "aud": "chat", "exp": time.time() + 600, "email": f"{name}@{JWT}"}
    return Account(usual["email"], KEY.sign(usual | claims))


@pytest.mark.quick
def test_the_first_subject_keeps_the_account(node):
    for claims, result in [({}, OK), ({"sub": 1}, OK), ({"sub": "1"}, OK), ({"sub": "2"}, BARRED), ({}, BARRED)]:
        assert attempt(node, *jwt("ann", **claims)) == result, claims
    assert session(node, jwt("renamed", sub="1")).jid == f"renamed@{JWT}"
    assert failing_step(node, *jwt("ann", sub="2")) == "account"


@pytest.mark.parametrize("command", ["user delete", "directory adopt"])
def test_an_operator_passes_the_name_to_another_subject(node, command):
    first, second = (jwt(command.split()[1], sub=sub) for sub in "12")
    assert attempt(node, *first) == OK
    node.run(*command.split(), first.jid)
    assert (attempt(node, *second), attempt(node, *first)) == (OK, BARRED)


def test_a_subject_that_is_no_person_binds_nothing(node):
    for claims in ({"sub": "*"}, {"sub": JWT}, {"sub": "tenant", "room": "*"}, {"sub": "other", "room": "a"}, {}):
        assert attempt(node, *jwt("jitsi", **claims)) == OK, claims
    assert attempt(node, *jwt("random", sub="1")) == OK
    with configured(node, f"sources.unbound_issuers = ['{ISSUER}']"):
        assert attempt(node, *jwt("random", sub="2")) == OK
