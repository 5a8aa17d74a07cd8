"""Single sign-on: which account a person gets, and how their access ends (promise 24)."""

import contextlib
import pathlib
import threading
import time

import pytest

from harness import push_server
from harness.client import Client
from harness.clock import FAKETIME, FakeClock
from harness.endpoint import DOMAIN, Account
from harness.health import until_condition, until_level
from harness.ldap import MockDirectory
from harness.node import Cluster, Node, inline
from harness.oidc import Browser, Provider
from harness.postgres import both_stores, store_config
from harness.push_services import PushServices
from harness.wait import TIMEOUT_S, until

DAY = 86_400
ROOM = f"sales@conference.{DOMAIN}"
SUSPENDED = "althing_sso_suspended_accounts"
LAST_ROUND = 'althing_job_last_success_timestamp_seconds{task="single_sign_on"}'
NAMES = f"""
    xmpp.admins = ["root@{DOMAIN}", "boss@{DOMAIN}", "chief@{DOMAIN}"]
    console.roles = [{{ role = "auditor", accounts = ["audit@{DOMAIN}"] }}, {{ role = "auditor", groups = ["audit"] }}]
    contact.abuse = ["xmpp:abuse@{DOMAIN}"]
    sources.local_accounts = ["bot@{DOMAIN}"]
    """


class Site(contextlib.ExitStack):
    """A server whose provider is asked each second."""

    def __init__(self, directory, kind="embedded", config="", has_clock=False, **settings):
        super().__init__()
        if has_clock and not any(pathlib.Path("/").glob(FAKETIME)):
            pytest.skip("libfaketime is not installed: apt install libfaketime")
        self.provider = self.enter_context(Provider())
        self.services = self.enter_context(PushServices(directory / "push-ca"))
        self.config = f"{config}\n{NAMES}{push_server.config(self.services)}web.chat = true\n"
        usual = {"refresh_interval_s": 1, "roster_groups": {"Sales": "s"}, "rooms": {ROOM: "s"}}
        self.config += self.provider.config(**usual | settings)
        if kind == "three nodes":
            server = Cluster(directory, self.config)
            self.nodes = server.nodes
        else:
            server = Node(directory, self.config + self.enter_context(store_config(kind)))
            self.nodes = [server]
        self.clock, self.node = FakeClock(directory / "offset"), self.nodes[-1]
        if has_clock:
            self.nodes[0].environment = self.clock.variables()
            self.provider.id_token = {"exp": int(time.time()) + 500 * DAY}
        for node in self.nodes:
            push_server.trusting(node, self.services)
        self.enter_context(server)
        self.push = push_server.Server(self.node, self.services)
        self.api = self.push.api

    def log_in(self, person, to="account"):
        self.browser = Browser(self.node, self.provider)
        return self.browser.log_in(person, to)

    def link(self, person, password):
        form = self.log_in(person).form(password="")
        return self.browser.submit(form, password=password)

    def phone(self, person):
        browser = Browser(self.node, self.provider)
        browser.person = person
        return Account(person.jid, browser.device_password())

    def join(self, **claims):
        person = self.provider.add(**claims)
        return person, self.phone(person)

    def works(self, phone):
        client = Client(self.node).open()
        result = client.send_password(phone).result()
        client.drop()
        return result == "success"

    def until_refreshed(self, person):
        """Waits until a refresh that starts from now on has been applied."""
        before = len(self.provider.seen("refresh", person))
        until(lambda: len(self.provider.seen("refresh", person)) >= before + 2, "two refresh requests")

    def until_day(self, day):
        """Sets the clock, and waits for two rounds at that time."""
        self.clock.set(day * DAY)
        self.node.until_metric(LAST_ROUND, lambda last: last > time.time() + (day - 0.1) * DAY)
        first = self.node.metric(LAST_ROUND)
        self.node.until_metric(LAST_ROUND, lambda last: last > first + 2)

    def memberships(self, person):
        groups = self.node.run("group", "show", "Sales", "--domain", DOMAIN)
        return person.jid in groups, person.jid in str(self.api.items(f"/v1/rooms/{ROOM}/members"))


def online(node, phone):
    client = Client(node).open().log_in(phone)
    client.send("<presence/>")
    return client


def assert_suspended(client):
    assert "suspended" in client.stream_error().findtext("{*}text")


@pytest.fixture(scope="module")
def shared(tmp_path_factory):
    with Site(tmp_path_factory.mktemp("sso-access")) as started:
        yield started


@pytest.fixture
def site(shared):
    yield shared
    shared.provider.reset()
    assert not shared.provider.reused


@pytest.fixture(params=[*both_stores(), "three nodes"])
def any_site(request, tmp_path):
    if request.param == "embedded":
        yield request.getfixturevalue("site")
        return
    with Site(tmp_path, request.param) as started:
        yield started


# Promise 24.
def test_an_account_follows_its_person_and_not_its_name(site):
    ann, phone = site.join()
    ann.claims |= {"email": f"married@{DOMAIN}", "preferred_username": "married"}
    assert site.works(site.phone(ann))
    assert site.api.request("GET", f"/v1/users/married@{DOMAIN}").status == 404
    assert "belongs to another person" in site.log_in(site.provider.add(phone.user)).text
    site.node.until_logged(f"althing directory adopt {ann.jid}")


def test_a_first_login_claims_no_special_name(site):
    for name in ("root", "audit", "abuse", "bot"):
        person = site.provider.add(name)
        assert "contact your administrator" in site.log_in(person).text
        assert site.api.request("GET", f"/v1/users/{person.jid}").status == 404


def test_an_administrator_links_by_the_old_password(site):
    boss = site.provider.add("boss")
    site.api.put(f"/v1/users/{boss.jid}", {"password": "the old password"})
    site.link(boss, "a wrong password")
    site.link(boss, "the old password")
    assert site.works(site.phone(boss))


def test_an_adopted_account_goes_to_the_next_person_only(site):
    chief = site.provider.add("chief")
    site.api.put(f"/v1/users/{chief.jid}", {"password": "a forgotten password"})
    site.node.run("directory", "adopt", chief.jid)
    assert "does not vouch" in site.log_in(site.provider.add("chief", email_verified=False)).text
    assert site.works(site.phone(chief))
    assert "belongs to another person" in site.log_in(site.provider.add("chief")).text


def test_a_login_never_undoes_a_disabling(site):
    ann, phone = site.join()
    site.node.run("user", "disable", ann.jid)
    assert "is disabled" in site.log_in(ann).text
    assert not site.works(phone)


# Promise 24.
def test_a_refusal_suspends_every_device_and_one_login_revives_them(any_site):
    """Providers send no logout for a disabled person, and `invalid_grant` can also mean an idle session."""
    site = any_site
    (ann, phone), (ben, other) = site.join(), site.join()
    device, control = site.push.closed_browser(phone), site.push.closed_browser(other)
    clients = [online(node, phone) for node in site.nodes]
    ann.disabled = True
    for client in clients:
        assert_suspended(client)
    assert_suspended(Client(site.node).open().send_password(phone))
    sender = Client(site.node).open().log_in(site.push.user())
    sender.chat(ann.jid, "kept")
    sender.chat(ben.jid, "control")
    control.next()
    assert not device.attempts

    ann.disabled = False
    site.log_in(ann)
    device.next()
    assert online(site.node, phone).body() == "kept"
    assert not site.provider.reused


def test_names_and_groups_follow_the_provider(site):
    ann, _ = site.join(name="Ann Lee", groups=["s", "unused"])
    name = lambda: site.api.get(f"/v1/users/{ann.jid}/profile")["full_name"]
    assert (name(), site.memberships(ann)) == ("Ann Lee", (True, True))
    # Some providers omit an empty claim.
    del ann.claims["groups"]
    ann.claims["name"] = "Ann\x00Kim"
    site.until_refreshed(ann)
    assert (name(), site.memberships(ann)) == ("Ann Kim", (False, False))

    # If the provider has never named a person's groups, memberships from elsewhere stay.
    ben, _ = site.join()
    site.node.run("group", "add", "Sales", ben.jid, "--domain", DOMAIN)
    site.until_refreshed(ben)
    assert site.memberships(ben) == (True, False)


@pytest.mark.gate
def test_withheld_groups_grant_neither_memberships_nor_a_role(site):
    ann, _ = site.join(groups=["s", "audit"])
    assert site.log_in(ann, "console").status == 200
    ann.claims["_claim_names"] = {"groups": "src1"}
    del ann.claims["groups"]
    assert site.log_in(ann, "console").status == 403
    site.until_refreshed(ann)
    assert site.memberships(ann) == (False, False)
    site.node.until_logged("groups are withheld", ann.jid)

    ann.claims["groups"] = ["s"]
    del ann.claims["_claim_names"]
    site.until_refreshed(ann)
    assert site.memberships(ann) == (True, True)


def test_a_login_before_the_next_refresh_does_not_hide_a_revocation(tmp_path):
    with Site(tmp_path, config='sources.revocation_codes = ["AADSTS50173"]', refresh_interval_s=3600) as site:
        site.provider.metadata = {"cloud_instance_name": "microsoftonline.com"}
        robbed, stolen = site.join(oid="1")
        expired, phone = site.join(oid="2")
        robbed.refusal = 50173
        expired.refusal = 70043
        replacement = site.phone(robbed)
        site.log_in(expired)
        assert not site.works(stolen)
        assert site.works(replacement)
        assert site.works(phone)


@pytest.mark.gate
def test_a_login_without_a_refresh_token_keeps_the_old_one(site):
    ann, phone = site.join()
    site.provider.gives_refresh_token = lambda _: False
    site.log_in(ann)
    client = online(site.node, phone)
    ann.disabled = True
    assert_suspended(client)


@pytest.mark.gate
def test_linking_by_name_excludes_administrators_and_a_full_domain_creates_nothing(tmp_path):
    with Site(tmp_path, link_by_name=True, user_claim="email") as site:
        ann, boss = site.provider.add(), site.provider.add("boss")
        for person in (ann, boss):
            site.api.put(f"/v1/users/{person.jid}", {"password": "the old password"})
        site.node.run("domain", "settings", DOMAIN, "max_accounts=2")
        assert site.works(site.phone(ann))
        assert not site.works(Account(ann.jid, "the old password"))
        assert site.log_in(boss).form(password="")
        assert "the domain is full" in site.log_in(site.provider.add()).text


@pytest.mark.gate
def test_a_user_of_a_directory_links_by_its_password_even_without_an_account(tmp_path):
    with MockDirectory() as directory:
        directory.add_user("ann", "in the directory")
        with Site(tmp_path, config=f"sources.ldap = [{inline(directory.source | {'domain': DOMAIN})}]") as site:
            ann = site.provider.add("ann")
            site.link(ann, "in the directory")
            assert site.works(site.phone(ann))
        directory.shutdown()


@pytest.mark.gate
def test_phones_work_during_an_outage_and_with_an_expired_secret(tmp_path):
    with Site(tmp_path) as site:
        provider, (ann, phone) = site.provider, site.join()
        secret, provider.secret = provider.secret, "renewed"
        assert "secret" in until_condition(site.node, "sso", "warning")["fix"]
        assert site.works(phone)
        provider.secret = secret
        until_condition(site.node, "sso", None)

        # The server stops calling first, so that the outage cuts off no request.
        provider.responses["discovery"] = (502, b"")
        until_condition(site.node, "sso", "warning")
        provider.stop()
        client = online(site.node, phone)
        site.push.send(site.push.user(), ann.jid, "meanwhile")
        assert client.body() == "meanwhile"
        ann.disabled = True
        provider.reset()
        provider.start()
        assert_suspended(client)
        until_condition(site.node, "sso", None)


@pytest.mark.slow
def test_an_expired_secret_is_reported_although_no_refresh_is_due(tmp_path):
    with Site(tmp_path) as site:
        provider, ann = site.provider, site.provider.add()
        secret, provider.secret = provider.secret, "renewed"
        site.log_in(ann)
        until_level(site.node, "sso", "warning")
        assert "secret" in until_condition(site.node, "sso", "warning")["fix"]
        provider.secret = secret
        site.log_in(ann)
        until_level(site.node, "sso", None)


@pytest.mark.gate
def test_lost_responses_cost_one_token_which_is_never_retried(tmp_path):
    with Site(tmp_path) as site:
        provider, phones, lost = site.provider, dict(site.join() for _ in range(3)), []
        # During an outage, requests are made one at a time.
        provider.responses["refresh"] = (401, {"error": "invalid_client"})
        until_condition(site.node, "sso", "warning")
        provider.responses["refresh"] = lambda request: provider.respond(request) and lost.append(request.person)
        until(lambda: len(lost) >= 4, "the server keeps probing")
        provider.reset()
        (unlucky,) = filter(None, lost)
        assert "/account" in online(site.node, phones.pop(unlucky)).body()
        for person in phones:
            site.until_refreshed(person)
        assert not provider.reused


@pytest.mark.slow
def test_the_next_node_does_not_retry_the_request_of_a_killed_one(tmp_path):
    with Site(tmp_path, "three nodes") as site:
        provider, (ann, phone), killed = site.provider, site.join(), threading.Event()
        ben, _ = site.join()
        ben.disabled = True
        runner = until(lambda: next((node for node in site.nodes if node.metric(SUSPENDED)), None))
        site.node = next(node for node in site.nodes if node is not runner)

        def kill(request):
            provider.reset()
            provider.respond(request)
            runner.end()
            killed.set()

        provider.responses["refresh"] = kill
        assert killed.wait(TIMEOUT_S)
        until(lambda: any(node.process and node.metric(SUSPENDED) for node in site.nodes), "another node takes over")
        assert "/account" in online(site.node, phone).body()
        site.log_in(ann)
        site.until_refreshed(ann)
        assert not provider.reused


@pytest.mark.slow
def test_mass_refusals_are_counted_over_a_day(tmp_path):
    with Site(tmp_path, has_clock=True) as site:
        phones = dict(site.join() for _ in range(7))
        auditor, auditors_phone = site.join(groups=["audit"])
        *first, late, mistaken = phones
        for person in first:
            person.disabled = True
        site.node.until_metric(SUSPENDED, lambda count: count == 5)
        late.disabled = mistaken.disabled = auditor.disabled = True
        assert "althing user disable" in until_condition(site.node, "sso", "warning")["fix"]
        site.until_day(0.5)
        assert site.works(phones[late]) and site.works(phones[mistaken]) and not site.works(auditors_phone)
        mistaken.disabled = False
        site.until_refreshed(mistaken)
        site.until_day(1.1)
        until_condition(site.node, "sso", None)
        assert [person for person, phone in phones.items() if site.works(phone)] == [mistaken]


@pytest.mark.slow
def test_an_outage_suspends_after_three_days(tmp_path):
    with Site(tmp_path, has_clock=True) as site:
        phones = [site.join()[1] for _ in range(2)]
        site.provider.stop()
        until_condition(site.node, "sso", "warning")
        site.until_day(2.9)
        assert all(map(site.works, phones))
        site.until_day(3.1)
        until(lambda: not any(map(site.works, phones)), "both accounts are suspended")


# Promise 24.
@pytest.mark.slow
def test_the_periodic_login_ends_access_that_the_provider_never_refuses(tmp_path):
    with Site(tmp_path, has_clock=True, login_days=3) as site:
        ann, phone = site.join()
        site.until_day(2.5)
        client = online(site.node, phone)
        assert "/account" in client.body()
        site.until_day(3.1)
        assert_suspended(client)
        site.provider.id_token["iat"] = site.provider.id_token["auth_time"] = int(time.time() + 3.1 * DAY)
        site.log_in(ann)
        assert site.works(phone)


@pytest.mark.slow
def test_a_wrong_clock_suspends_nobody(tmp_path):
    with Site(tmp_path, has_clock=True) as site:
        _, phone = site.join()
        site.until_day(40)
        assert site.works(phone)


@pytest.mark.slow
def test_a_restore_calls_nobody_and_gives_three_days(tmp_path):
    with Site(tmp_path, has_clock=True) as site:
        _, phone = site.join()
        device, production = site.push.closed_browser(phone), site.node
        production.run("backup", tmp_path / "backup")
        production.end()
        site.node = Node(tmp_path / "trial", site.config)
        site.node.environment = production.environment
        site.node.run("restore", tmp_path / "backup")
        site.provider.requests.clear()
        with site.node:
            site.until_day(0)
            assert not site.provider.requests and not device.attempts
            client = online(site.node, phone)
            assert "/account" in client.body()
            device.next()
            site.until_day(2.9)
            assert site.works(phone)
            site.until_day(3.1)
            assert_suspended(client)
