"""A form with a password is answered by a redirect, so that no browser's history can send it again."""

import re
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import urlencode, urljoin

import pytest

from harness.api import API
from harness.client import Client
from harness.console import Page
from harness.endpoint import DOMAIN, Account
from harness.node import Node
from harness.oidc import Browser, Provider
from harness.postgres import store_config

PASSWORD = "a long password"
ADMIN = Account(f"admin@{DOMAIN}", PASSWORD)
CONFIG = f"""{API}
    xmpp.admins = ["{ADMIN.jid}"]
    invitations.enabled = true
    web.chat = true
"""
NAVIGATION = {"Accept": "text/html,*/*;q=0.8", "Sec-Fetch-Site": "same-origin"}


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    with store_config() as store, Node(tmp_path_factory.mktemp("password-forms"), store + CONFIG) as started:
        started.add_user(ADMIN)
        yield started


def send(browser: Browser, url: str, **fields: str) -> Page:
    """Sends a form as a browser does, and returns the page to which it is redirected."""
    response = browser.request(url, urlencode(fields), NAVIGATION)
    assert response.status == 303, response.text
    return browser.request(urljoin(browser.url, response.headers["Location"]))


def new_link(node: Node, *words: str) -> str:
    return re.findall(r"/invite/\w+", node.run(*words))[0]


def hidden_fields(node: Node, link: str) -> dict[str, str]:
    return dict(re.findall(r'type="hidden" name="(\w+)" value="([^"]*)"', Browser(node, None).request(link).text))


@pytest.mark.gate
def test_the_page_after_a_link_leads_into_the_chat_only_once(node: Node) -> None:
    for words, title in [(["invite"], "account is ready"), (["user", "reset-link", f"ann@{DOMAIN}"], "is changed")]:
        browser, link = Browser(node, None), new_link(node, *words)
        page = send(browser, link, **hidden_fields(node, link), username="ann", password=PASSWORD)
        [device] = re.findall(r"&amp;device=(\w{32})", page.text)
        assert title in page.text and list(browser.cookies) == ["__Host-althing-login"]
        assert device not in browser.url and "ann" not in browser.url.partition("=")[0]

        again = browser.request(browser.url)
        assert title in again.text and "device=" not in again.text
        assert browser.request(browser.url[:-4]).status == 410


@pytest.mark.gate
def test_a_refusal_is_redirected_too_and_keeps_the_names(node: Node) -> None:
    browser, link = Browser(node, None), new_link(node, "invite")
    page = send(browser, link, name="Jo Berg", username="admin", password=PASSWORD)
    assert page.status == 409 and 'value="Jo Berg"' in page.text and 'value="admin"' in page.text
    assert "passwords differ" in send(browser, link, username="jo", password=PASSWORD, repeated="other").text
    assert send(browser, link, username="€" * 800, password=PASSWORD).status == 422
    assert send(browser, link, username="jo", password="x" * 9_000).status == 400
    assert send(browser, "/invite/forgotten", username="jo", password=PASSWORD).status == 404
    reset = new_link(node, "user", "reset-link", node.add_user().jid)
    assert "at least 8" in send(browser, reset, password="short").text


@pytest.mark.gate
@pytest.mark.parametrize("uses", ["1", "5"])
def test_a_repeated_form_is_recognized_by_its_random_value(node: Node, uses: str) -> None:
    link, name = new_link(node, "invite", "--max-uses", uses), f"twice{uses}"
    form, other = (hidden_fields(node, link) | {"username": name, "password": PASSWORD} for _ in range(2))
    with ThreadPoolExecutor(3) as pool:
        pages = list(pool.map(lambda _: send(Browser(node, None), link, **form), range(3)))
    assert all("account is ready" in page.text and "device=" in page.text for page in pages)
    assert max(row["uses"] for row in node.rows("invite", "list", "--all")) == 1

    # Name and password are not enough, and a second password has not been set.
    for fields in (other, form | {"password": "another password"}):
        browser = Browser(node, None)
        assert send(browser, link, **fields).status in (409, 410) and not browser.cookies


@pytest.mark.gate
def test_a_repeated_reset_succeeds_until_the_password_changes_again(node: Node) -> None:
    account = node.add_user()
    link = new_link(node, "user", "reset-link", account.jid)
    form = hidden_fields(node, link) | {"password": PASSWORD}
    for _ in range(2):
        assert "password is changed" in send(Browser(node, None), link, **form).text
    Client(node).open().log_in(Account(account.jid, PASSWORD))

    node.run("user", "passwd", account.jid, "--password-stdin", stdin="a newer password")
    assert send(Browser(node, None), link, **form).status == 410


@pytest.mark.gate
def test_the_account_page_and_the_console_redirect_a_refusal(node: Node) -> None:
    browser = Browser(node, None)
    page = send(browser, "/account/login", user="admin", password="almost right")
    assert "Wrong user name or password" in page.text and 'value="admin"' in page.text
    assert "admin" not in browser.url
    assert "Download my data" in send(browser, "/account/login", user="admin", password=PASSWORD).text

    assert "incorrect administrator" in send(browser, "/console/login", user=ADMIN.jid, password="almost right").text
    assert send(browser, "/console/login", user=ADMIN.jid, password=PASSWORD).status == 200
    form = dict(browser.request("/console/users").form(task="create").fields)
    form |= {"name": ADMIN.jid, "password": PASSWORD}
    assert "already exists" in send(browser, "/console/users", **form).text
    assert "out of date" in send(browser, "/console/users", **form | {"token": "old"}).text


@pytest.mark.gate
def test_linking_an_account_is_redirected_whatever_the_result(tmp_path_factory: pytest.TempPathFactory) -> None:
    with Provider() as provider, Node(tmp_path_factory.mktemp("linking"), CONFIG + provider.config()) as node:
        account, browser = node.add_user(), Browser(node, provider)
        form = browser.log_in(provider.add(account.user), "account").form(password="")
        refused = send(browser, form.action, **dict(form.fields) | {"password": "a guess"})
        assert "Wrong user name or password" in refused.text

        fields = dict(refused.form(password="").fields) | {"password": account.password}
        assert "Create password" in browser.follow(send(browser, form.action, **fields)).text
        assert "has expired" in send(browser, form.action, **fields).text
