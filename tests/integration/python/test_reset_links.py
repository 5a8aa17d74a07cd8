"""Links that reset a password, on both stores; and the languages of the pages for users."""

import contextlib
import http.client
import json
import urllib.parse
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import postgres
from harness.api import API, Api, create_key
from harness.client import Client
from harness.endpoint import DOMAIN, Account
from harness.node import Cluster, Node, free_address
from harness.wait import until
from harness.xmpp import SASL2, agent, bind2, name, outcome, plain_message, request_token, token_message

pytestmark = pytest.mark.gate

ADMIN = f"root@{DOMAIN}"
NEW = "a new password"
CONFIG = f'{API}xmpp.admins = ["{ADMIN}"]\nregistration.enabled = false\ninvitations.enabled = true\n'
# Each token that the tests have seen. No log may contain one.
TOKENS = []


@pytest.fixture(scope="module", params=["embedded", "postgres"])
def nodes(request, tmp_path_factory):
    """Three nodes with the embedded store, or one with PostgreSQL in the place of all three."""
    directory = tmp_path_factory.mktemp("reset-links")
    with contextlib.ExitStack() as stack:
        if request.param == "embedded":
            started = stack.enter_context(Cluster(directory, CONFIG)).nodes
        elif postgres.is_installed():
            database = stack.enter_context(postgres.Postgres(free_address()))
            storage = f'storage = {{ backend = "postgres", url = "{database.url("postgres")}" }}\n'
            config = CONFIG + storage + 'upload.url = "https://{address}:5281"'
            started = [stack.enter_context(Node(directory, config))] * 3
        else:
            pytest.skip("PostgreSQL is not installed: apt install postgresql")
        yield started
        assert not [secret for secret in [*TOKENS, NEW] for node in started if secret in node.log]


def token_of(link):
    TOKENS.append(link["url"].rpartition("/")[2])
    return TOKENS[-1]


def reset_link(node, account, *words):
    return token_of(json.loads(node.run("user", "reset-link", account.jid, "--json", *words)))


def fetch(node, token, language="", **form):
    """Requests the page of a link, or sends its form. The answer has the attribute `text`."""
    with contextlib.closing(http.client.HTTPConnection(DOMAIN)) as connection:
        connection.sock = node.secure(node.connect(node.web_tls))
        body = urllib.parse.urlencode(form) if form else None
        connection.request("POST" if form else "GET", f"/invite/{token}", body, {"Accept-Language": language})
        answer = connection.getresponse()
        answer.text = answer.read().decode()
        return answer


def can_log_in(node, account):
    return Client(node).open().send_password(account, "SCRAM-SHA-256").result() == "success"


def present(client, token):
    return outcome(client.ask("set", f"<preauth xmlns='urn:xmpp:pars:0' token='{token}'/>"))


@pytest.mark.quick
def test_the_page_sets_the_password_once_and_ends_sessions_and_tokens(nodes):
    one, two, three = nodes
    account, other = one.add_user(), one.add_user()
    device, mechanism = agent("1b4e28ba-2fa1-41d2-883f-0016d3cca427"), "HT-SHA-256-NONE"
    inline = (device, bind2(), request_token(mechanism))
    phone = Client(one).open().begin("PLAIN", plain_message(account), *inline, profile=SASL2)
    proof = token_message(account.user, phone.success().find("{*}token").get("token"), b"")
    laptop = Client(three).open().log_in(account)

    token = reset_link(one, account)
    page = fetch(two, token)
    assert page.status == 200 and account.jid in page.text
    assert page.getheader("Link") == f'<xmpp:{account.jid}?register;preauth={token}>; rel="alternate"'
    for form, problem in [
        ({"password": "short"}, "at least 8 characters"),
        ({"password": NEW, "repeated": "another one"}, "passwords differ"),
        ({"password": "\ue000" * 8}, "cannot be used"),
    ]:
        page = fetch(two, token, **form)
        assert page.status == 422 and problem in page.text
    assert can_log_in(three, account)

    page = fetch(two, token, username=other.jid, password=NEW, repeated=NEW)
    assert page.status == 200 and "password is changed" in page.text
    for client, condition in [(phone, "not-authorized"), (laptop, "policy-violation")]:
        assert name(client.next("error", skip=("r", "iq", "presence"))[0]) == condition
    again = Client(two).open().begin(mechanism, proof, device, "<fast xmlns='urn:xmpp:fast:0'/>", profile=SASL2)
    assert again.result() == "credentials-expired"
    assert not can_log_in(one, account) and can_log_in(three, other)
    page = fetch(three, token, password="a second password")
    assert page.status == 410 and "already used" in page.text
    assert can_log_in(one, Account(account.jid, NEW))


def test_a_client_resets_only_the_account_of_the_link(nodes):
    one, two, three = nodes
    account, other = one.add_user(), one.add_user()
    token, client = reset_link(one, account), Client(two).open()
    assert present(client, token) == "result"
    for jid in (other.jid, f"nobody@{DOMAIN}"):
        assert client.register(Account(jid, NEW)) == "not-acceptable"
    assert client.register(Account(account.jid, NEW)) == "result"
    assert client.register(Account(account.jid, "a second password")) == "item-not-found"
    client.log_in(Account(account.jid, NEW)).sync()
    assert present(Client(three).open(), token) == "item-not-found"


def test_of_forms_that_race_on_all_nodes_one_sets_its_password(nodes):
    account = nodes[0].add_user()
    token, passwords = reset_link(nodes[0], account), [f"password {number}" for number in range(6)]
    with ThreadPoolExecutor(6) as pool:
        statuses = list(pool.map(lambda node, text: fetch(node, token, password=text).status, nodes * 2, passwords))
    assert sorted(statuses) == [200] + [410] * 5
    assert can_log_in(nodes[1], Account(account.jid, passwords[statuses.index(200)]))


def test_a_link_is_void_after_a_newer_one_a_new_password_or_its_time(nodes):
    one, two, three = nodes
    account = one.add_user()
    older, token = reset_link(one, account), reset_link(two, account)
    assert fetch(three, older, password=NEW).status == 404
    one.run("user", "disable", account.jid)
    assert fetch(three, token, password=NEW).status == 404
    assert "disabled" in one.run("user", "reset-link", account.jid, fails=True)
    one.run("user", "enable", account.jid)
    assert fetch(three, token, password=NEW).status == 404
    token = reset_link(one, account)
    client = Client(three).open()
    assert present(client, token) == "result"
    account = Account(account.jid, "set by the operator")
    one.run("user", "passwd", account.jid, "--password-stdin", stdin=account.password)
    assert client.register(Account(account.jid, NEW)) == "item-not-found"
    token = reset_link(one, account, "--valid-for", "1s")
    until(lambda: "has expired" in fetch(two, token).text, "the link expires")
    assert fetch(two, token, password=NEW).status == 410
    assert can_log_in(two, account)


def test_the_api_protects_administrators_and_a_link_ends_with_its_account(nodes):
    node, path = nodes[0], f"/v1/users/{Account.unique('user').jid}"
    api = Api(node, create_key(node, "--scope", "users:write"))
    assert api.request("POST", f"{path}/reset-link", {}).error == "not-found"
    api.put(path, {})
    for valid_s in (0, 7 * 86400 + 1, 2**64 - 1):
        assert api.request("POST", f"{path}/reset-link", {"valid_s": valid_s}).error == "invalid"
    token = token_of(api.post(f"{path}/reset-link", {}))
    node.run("user", "delete", path.rpartition("/")[2])
    api.put(path, {})
    assert fetch(nodes[1], token, password=NEW).status == 404
    link = api.post(f"{path}/reset-link", {})
    assert fetch(nodes[1], token_of(link), password=NEW).status == 200
    assert can_log_in(nodes[2], Account(link["user"], NEW))

    node.add_user(Account(ADMIN, "the password of root"))
    assert api.request("POST", f"/v1/users/{ADMIN}/reset-link", {}).error == "forbidden"
    assert Api(node).post(f"/v1/users/{ADMIN}/reset-link", {})["user"] == ADMIN


def test_the_pages_name_the_server_in_the_language_of_the_browser(nodes):
    node = nodes[0]
    account = node.add_user()
    invitation = token_of(json.loads(node.run("invite", "--json", "--contact", account.jid)))
    tokens = (invitation, reset_link(node, account), "0" * 24)
    for accepted, language, texts in [
        ("ja", "en", ("invites you", "new password", "not valid")),
        ("de-AT,de;q=0.9,en;q=0.8", "de", ("lädt Sie", "neues Passwort", "ungültig")),
        ("en;q=0.1, fr-CA", "fr", ("vous invite", "nouveau mot de passe", "pas valide")),
        ("pt,es-419;q=0.5", "es", ("te invita", "contraseña nueva", "no es válido")),
    ]:
        for token, text in zip(tokens, texts):
            page = fetch(node, token, accepted)
            assert text in page.text and f'<html lang="{language}">' in page.text
            assert f" · {DOMAIN}</title>" in page.text and f'class="server">{DOMAIN}<' in page.text
            assert page.getheader("Content-Language") == language and "Accept-Language" in page.getheader("Vary")
    assert "mindestens 8 Zeichen" in fetch(node, tokens[1], "de", password="kurz").text


def test_the_page_works_while_invitations_are_off(tmp_path):
    with Node(tmp_path) as node:
        account = node.add_user()
        printed = node.run("user", "reset-link", account.jid)
        token = printed.partition("/invite/")[2].split()[0]
        page = fetch(node, token)
        assert page.status == 200 and "xmpp:" not in page.text and page.getheader("Link") is None
        assert fetch(node, token, password=NEW).status == 200
        assert can_log_in(node, Account(account.jid, NEW))
