"""OpenID Connect against a stand-in provider: what the server refuses, and the habits of real providers."""

import hmac
import json
import uuid
from collections.abc import Iterator
from dataclasses import dataclass
from urllib.parse import parse_qsl, urlsplit

import pytest

from harness.node import Node, Table
from harness.oidc import CLIENT_ID, Browser, Key, Person, Provider, Request, Response, base64url
from harness.wait import until

ENTRA: Table = {"cloud_instance_name": "microsoftonline.com"}
OVERAGE: Table = {"groups": None, "_claim_names": {"groups": "src1"}}
STAFF_ONLY = {"groups": "staff"}
OTHER_ISSUER = "https://other.example"
FAR_FUTURE = 2**33
SUSPENDED = "account suspended"


@dataclass
class Site:
    node: Node
    provider: Provider

    def configure(self, **settings: object) -> None:
        """A reload also discards the provider's metadata and keys."""
        self.node.configure(self.provider.config(**settings))
        self.node.run("reload")

    def account(self, person: Person) -> str | None:
        """Logs in, and returns the account for which the browser has a ticket."""
        browser = Browser(self.node, self.provider)
        browser.request(self.provider.authorize(browser.begin(), person))
        page = browser.request("/sso/ticket", "")
        return json.loads(page.text)["user"] if page.status == 200 else None

    def refusal(self, person: Person | None = None) -> str:
        """The log line of a login that must fail."""
        failures = lambda: [line for line in self.node.log.splitlines() if "single sign-on failed" in line]
        before = len(self.node.log)
        assert self.account(person or self.provider.add()) is None
        return until(lambda: "\n".join(line for line in failures() if line in self.node.log[before:]), "the reason")

    def member(self, **claims: object) -> Person:
        """A new person who has logged in."""
        person = self.provider.add(**claims)
        assert self.account(person) == person.jid
        return person

    def until_refreshed(self, person: Person) -> None:
        """Waits until the server has acted on a new refresh response, and has kept the person's access."""
        before = len(self.provider.seen("refresh", person))
        until(lambda: len(self.provider.seen("refresh", person)) >= before + 2, "two refresh requests")


def run_site(factory: pytest.TempPathFactory) -> Iterator[Site]:
    # Like Authentik's, the issuer ends in a slash.
    with Provider(path="/application/o/chat/") as provider:
        provider.stop()
        with Node(factory.mktemp("sso"), f"web.chat = true\n{provider.config()}") as node:
            provider.start()
            yield Site(node, provider)
            assert provider.secret not in node.log and "refresh-" not in node.log


@pytest.fixture(scope="module")
def shared_site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    yield from run_site(tmp_path_factory)


@pytest.fixture
def site(shared_site: Site) -> Site:
    shared_site.provider.reset()
    shared_site.provider.requests.clear()
    shared_site.configure()
    return shared_site


@pytest.fixture
def refreshing(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    """A site without the people of other tests, whose tokens would be refreshed too."""
    for site in run_site(tmp_path_factory):
        site.configure(refresh_interval_s=1)
        yield site


def test_logins_share_metadata_and_keys_but_no_secrets(site: Site) -> None:
    site.member()
    reads = site.provider.seen("discovery"), site.provider.seen("jwks")
    site.member()
    assert (site.provider.seen("discovery"), site.provider.seen("jwks")) == reads
    queries = [request.fields for request in site.provider.seen("authorize")]
    assert len({query[name] for query in queries for name in ("state", "nonce", "code_challenge")}) == 6


def test_the_code_of_a_wrong_callback_is_not_redeemed(site: Site) -> None:
    cases: list[tuple[Table, str]] = [
        ({"state": "other"}, "state"),
        ({"state": None}, "state"),
        ({"iss": OTHER_ISSUER}, "names the issuer"),
        ({"iss": None}, "names the issuer"),
        ({"code": None}, "no code"),
        ({"error": "invalid_scope", "iss": None}, "set scopes"),
    ]
    for site.provider.callback, reason in cases:
        assert reason in site.refusal()
    assert not site.provider.seen("token")


def test_wrong_claims_in_the_id_token_are_refused(site: Site) -> None:
    cases: list[tuple[Table, str]] = [
        ({"nonce": "other"}, "another login"),
        ({"nonce": None}, "another login"),
        ({"iss": OTHER_ISSUER}, "iss is"),
        ({"iss": [OTHER_ISSUER, site.provider.issuer]}, "iss is"),
        ({"aud": "other"}, "aud is"),
        ({"aud": None}, "no aud"),
        ({"aud": [CLIENT_ID, "other"]}, "no azp"),
        ({"azp": "other"}, "azp is"),
        ({"exp": 1_000}, "exp is"),
        ({"exp": None}, "no exp"),
        ({"iat": FAR_FUTURE}, "iat is"),
        ({"nbf": FAR_FUTURE}, "nbf is"),
        ({"sub": ""}, "sub is"),
    ]
    for site.provider.id_token, reason in cases:
        assert reason in site.refusal()
    site.provider.id_token = {"aud": [CLIENT_ID, "other"], "azp": CLIENT_ID}
    site.member()


def test_only_the_providers_public_key_verifies_a_token(site: Site) -> None:
    provider = site.provider
    unsigned = lambda claims, alg: provider.key.sign(claims, alg=alg).rpartition(".")[0]

    def with_client_secret(claims: Table) -> str:
        signed = unsigned(claims, "HS256")
        return f"{signed}.{base64url(hmac.digest(provider.secret.encode(), signed.encode(), 'sha256'))}"

    provider.sign = Key(provider.key.kid).sign
    assert "no key for RS256" in site.refusal()
    provider.sign = with_client_secret
    assert "no key for HS256" in site.refusal()
    provider.sign = lambda claims: f"{unsigned(claims, 'none')}."
    assert "not a signed" in site.refusal()
    provider.tokens = {"id_token": None}
    assert "no ID token" in site.refusal()


def test_a_replayed_or_injected_code_is_refused(site: Site) -> None:
    person = site.member()
    used = site.provider.seen("token")[-1].fields["code"]
    callback = site.provider.authorize(Browser(site.node, site.provider).begin(), person)
    for code in (used, dict(parse_qsl(urlsplit(callback).query))["code"]):
        site.provider.callback = {"code": code}
        assert "invalid_grant" in site.refusal()


def test_a_new_key_works_immediately_and_the_old_one_stops(site: Site) -> None:
    site.member()
    old, site.provider.key = site.provider.key, Key()
    site.member()
    site.provider.sign = old.sign
    assert "no usable key" in site.refusal()


def test_a_token_request_is_never_resent(site: Site) -> None:
    site.provider.responses["token"] = None
    assert "no response" in site.refusal()
    assert len(site.provider.seen("token")) == 1


def test_logins_recover_from_an_outage_and_a_missing_slash_is_explained(site: Site) -> None:
    status = lambda: Browser(site.node, site.provider).request(f"/sso/login?domain={site.node.domain}").status
    site.provider.responses["discovery"] = (502, b"")
    assert status() == 503
    site.provider.reset()
    until(lambda: status() == 303, "a redirect to the provider")
    site.configure(issuer=site.provider.issuer.rstrip("/"))
    assert status() == 503
    site.node.until_logged(site.provider.issuer, "trailing slash")


def test_an_expired_client_secret_is_explained_and_replaced_by_a_reload(site: Site) -> None:
    site.provider.secret += "new"
    assert "may have expired" in site.refusal()
    site.provider.secret_file.write_text(site.provider.secret)
    site.configure()
    site.member()
    site.provider.responses["token"] = (401, {"error_description": f"wrong: {site.provider.secret}"})
    assert "wrong: [hidden]" in site.refusal()


def test_requests_follow_the_metadata(site: Site) -> None:
    query = site.provider.seen("authorize", site.member())[0].fields
    assert "offline_access" in query["scope"] and query["prompt"] == "consent"
    site.provider.metadata = {
        "scopes_supported": ["openid", "email"],
        "token_endpoint_auth_methods_supported": ["client_secret_post"],
        "authorization_response_iss_parameter_supported": None,
        "userinfo_endpoint": None,
    }
    site.provider.callback = {"iss": None}
    site.configure()
    query = site.provider.seen("authorize", site.member())[0].fields
    assert query["scope"] == "openid email" and "prompt" not in query


def test_oid_identifies_a_person_only_at_entra(site: Site) -> None:
    site.member(oid="one organization")
    site.member(oid="one organization")
    site.provider.metadata = ENTRA
    site.configure()
    person = site.member(oid=str(uuid.uuid4()), email_verified=None, **OVERAGE)
    assert "prompt" not in site.provider.seen("authorize", person)[0].fields
    person.claims["sub"] = "from a new app registration"
    assert site.account(person) == person.jid
    person.claims["oid"] = str(uuid.uuid4())
    assert site.account(person) is None


def test_required_claims_can_come_from_the_persons_own_userinfo(site: Site) -> None:
    add = site.provider.add
    site.configure(required_claims=STAFF_ONLY)
    site.provider.id_token = dict.fromkeys(("groups", "email", "email_verified", "preferred_username"))
    person = site.member(groups=["sales", "staff"])
    assert "lacks the required value" in site.refusal(add(groups="staffing"))
    assert "is missing" in site.refusal()
    assert "too many values" in site.refusal(add(**OVERAGE))
    site.provider.userinfo = {"sub": "other"}
    assert "another person" in site.refusal(person)


def test_a_userinfo_outage_does_not_choose_an_accounts_name(site: Site) -> None:
    site.provider.id_token = {"email": None}
    known = site.member()
    site.provider.responses["userinfo"] = (500, b"")
    assert site.account(known) == known.jid
    assert site.account(site.provider.add()) is None


def test_the_name_comes_from_the_most_reliable_claim(site: Site) -> None:
    domain = site.node.domain
    cases: list[tuple[Table, str | None]] = [
        ({"email": f"Mail@{domain}", "sub": "subject"}, "mail"),
        ({"email": "kai@other.example", "sub": "canaille", "preferred_username": "boss"}, "canaille"),
        ({"email": f"boss@{domain}", "email_verified": False, "preferred_username": "authentik"}, "authentik"),
        ({"email": f"o\\27neil@{domain}", "preferred_username": None}, None),
        ({"email": f"O'Neil@{domain}"}, "o\\27neil"),
        ({"email": f"oneil@{domain}"}, "oneil"),
        ({"email": None, "sub": str(uuid.uuid4()), "preferred_username": str(uuid.uuid4())}, None),
    ]
    for claims, name in cases:
        assert site.account(site.provider.add(**claims)) == (name and f"{name}@{domain}"), claims
    site.node.until_logged("set user_claim")


@pytest.mark.gate
def test_each_providers_refusal_suspends_only_that_person(refreshing: Site) -> None:
    provider = refreshing.provider
    colleague, keycloak, canaille, glewlwyd = (refreshing.member() for _ in range(4))
    refusals: dict[Person, Response] = {
        keycloak: (400, {"error": "invalid_grant", "error_description": "Session not active"}),
        canaille: (400, {"error": "invalid_request"}),
        glewlwyd: (400, b""),
    }

    def respond(request: Request) -> Response:
        return refusals[request.person] if request.person in refusals else provider.respond(request)

    provider.responses["refresh"] = respond
    for person in refusals:
        refreshing.node.until_logged(SUSPENDED, person.jid)
    refreshing.until_refreshed(colleague)
    assert not provider.reused
    # Mere idleness costs one login.
    del refusals[keycloak]
    assert refreshing.account(keycloak) == keycloak.jid


@pytest.mark.slow
def test_an_empty_error_for_everyone_suspends_nobody(refreshing: Site) -> None:
    person = refreshing.member()
    refreshing.provider.responses["refresh"] = (400, b"")
    refreshing.until_refreshed(person)
    refreshing.provider.reset()
    refreshing.until_refreshed(person)
    assert SUSPENDED not in refreshing.node.log


@pytest.mark.gate
def test_a_refresh_checks_the_person_and_the_required_claims(refreshing: Site) -> None:
    provider = refreshing.provider
    refreshing.configure(refresh_interval_s=1, required_claims=STAFF_ONLY)
    colleague, moved, removed, replaced, crowded = (refreshing.member(groups=["staff"]) for _ in range(5))
    refreshing.until_refreshed(colleague)
    crowded.claims |= OVERAGE
    refreshing.node.until_logged(SUSPENDED, crowded.jid, "too many values")
    moved.claims["groups"], replaced.claims["sub"] = ["alumni"], "other"
    refreshing.node.until_logged(SUSPENDED, moved.jid, "lacks the required value")
    refreshing.node.until_logged(SUSPENDED, replaced.jid, "another person")
    # Canaille sends no new ID token, and omits an empty list.
    provider.tokens = {"id_token": None}
    del removed.claims["groups"]
    refreshing.node.until_logged(SUSPENDED, removed.jid, "is missing")
    provider.responses["userinfo"] = (500, b"")
    refreshing.until_refreshed(colleague)
