"""Single sign-on: a suspension's cause decides how it ends, and people can have addresses in several mail domains."""

import time

import pytest

from harness.endpoint import DOMAIN
from harness.health import until_condition
from harness.wait import until
from test_sso_access import DAY, SUSPENDED, Site, assert_suspended, online

# Entra ID's error codes.
EXPIRED = 70043
DISABLED = 50057
REVOKED = 50173


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with Site(tmp_path_factory.mktemp("sso-suspensions"), mail_domains=["example.de"]) as started:
        yield started
        assert not started.provider.reused


def until_reason(site, person, words):
    until(lambda: words in site.node.run("user", "show", person.jid), f"the suspension's reason has {words!r}")


def test_an_expired_token_brings_one_reminder_and_the_provider_is_still_asked(site):
    ann, phone = site.join()
    client = online(site.node, phone)
    ann.refusal = EXPIRED
    assert "To keep your devices connected" in client.body()
    site.until_refreshed(ann)
    site.push.send(site.push.user(), ann.jid, "no second reminder")
    assert client.body() == "no second reminder"
    ann.refusal = DISABLED
    assert_suspended(client)


@pytest.mark.gate
def test_an_expired_token_suspends_a_role_holder_immediately(site):
    ann, phone = site.join(groups=["audit"])
    client = online(site.node, phone)
    ann.refusal = EXPIRED
    assert_suspended(client)
    until_reason(site, ann, "is due")


def test_only_a_listed_code_revokes_device_passwords(site):
    robbed, stolen = site.join()
    returning, phone = site.join()
    robbed.refusal = REVOKED
    returning.refusal = DISABLED
    for person in (robbed, returning):
        until_reason(site, person, "refused")
        person.refusal = None
        site.log_in(person)
    assert site.works(phone)
    assert not site.works(stolen)
    assert site.works(site.phone(robbed))


def test_an_address_in_another_mail_domain_gets_an_account_but_not_a_namesakes(site):
    def person(name, mail_domain):
        return site.provider.add(name, email=f"{name}@{mail_domain}", preferred_username=None)

    assert site.works(site.phone(person("ann", "example.de")))
    assert "belongs to another person" in site.log_in(person("ann", DOMAIN)).text
    assert "no user name or verified address" in site.log_in(person("ben", "example.fr")).text


@pytest.mark.slow
def test_expired_tokens_get_three_days_and_do_not_use_up_the_safeguard(tmp_path):
    with Site(tmp_path, has_clock=True) as site:
        phones = dict(site.join() for _ in range(6))
        leaver, leavers_phone = site.join()
        for person in phones:
            person.refusal = EXPIRED
        for person in phones:
            site.node.until_logged("refresh token expired", person.jid)
        leaver.refusal = DISABLED
        until(lambda: not site.works(leavers_phone), "the leaver is suspended")
        site.until_day(2.9)
        assert all(map(site.works, phones.values()))
        until_condition(site.node, "sso", None)
        site.until_day(3.1)
        for person, phone in phones.items():
            until_reason(site, person, "is due")
            assert not site.works(phone)


@pytest.mark.slow
def test_after_an_outage_only_confirmed_people_return(tmp_path):
    with Site(tmp_path, has_clock=True, required_claims={"team": "chat"}) as site:
        provider = site.provider
        ann, phone = site.join(team="chat")
        leavers = dict(site.join(team="chat") for _ in range(7))
        secret = provider.secret
        provider.secret = "renewed"
        until_condition(site.node, "sso", "warning")
        site.until_day(0)
        site.until_day(2.9)
        site.until_day(3.1)
        site.node.until_metric(SUSPENDED, lambda count: count == 8)

        moved, robbed, *disabled = leavers
        del moved.claims["team"]
        robbed.refusal = REVOKED
        for person in disabled:
            person.refusal = DISABLED
        provider.id_token["iat"] = int(time.time() + 3.1 * DAY)
        provider.secret = secret
        site.node.until_logged("suspension lifted", ann.jid)
        client = online(site.node, phone)
        assert "access is restored" in client.body()
        for person in leavers:
            until_reason(site, person, "refused")
        assert not any(map(site.works, leavers.values()))

        # The seven refusals have left the safeguard's allowance of five untouched.
        ann.refusal = DISABLED
        assert_suspended(client)
        robbed.refusal = None
        site.log_in(robbed)
        assert not site.works(leavers[robbed])
        assert not provider.reused
