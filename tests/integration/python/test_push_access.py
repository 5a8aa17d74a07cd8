"""Push notifications end with the access of the device, API key or account that they were registered for."""

import secrets

import pytest

from harness.api import API, Api, create_key
from harness.client import Client, session
from harness.console import Console
from harness.endpoint import DOMAIN, Account
from harness.node import SECRET, Node
from harness.wait import until
from harness.xmpp import agent, bind2, iq, outcome, request_token

SERVICE = f"gateway.{DOMAIN}"


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    config = API + "push = { body = true, registrations = 3 }\ninvitations.enabled = true"
    with Node(tmp_path_factory.mktemp("push-access"), config) as started:
        yield started


def enable(name):
    return f"<enable xmlns='urn:xmpp:push:0' jid='{SERVICE}' node='{name}'/>"


class Team:
    """A members-only room with the member `user`, and the push service of its phones."""

    def __init__(self, node):
        self.node, self.api = node, Api(node)
        self.service = Client(node, "component", SERVICE).handshake(SECRET)
        self.room = f"{secrets.token_hex(4)}@conference.{DOMAIN}"
        self.api.put(f"/v1/rooms/{self.room}", {})
        self.user, self.author, witness = self.member(), self.member(), self.member()
        self.path = f"/v1/users/{self.user.jid}"
        self.phone("witness", witness).close()

    def member(self, domain=DOMAIN):
        account = Account(f"{secrets.token_hex(4)}@{domain}", "a long secret")
        self.api.put(f"/v1/users/{account.jid}", {"password": account.password})
        self.api.put(f"/v1/rooms/{self.room}/members/{account.jid}", {})
        return account

    def phone(self, name, account=None, has_token=False):
        device = (agent(name), request_token("HT-SHA-256-NONE")) if has_token else ()
        client = session(self.node, account or self.user, *device, bind2(tag=name))
        assert outcome(client.ask("set", enable(name))) == "result"
        client.send(f"<presence to='{self.room}/{name}'><x xmlns='http://jabber.org/protocol/muc'/></presence>")
        client.wait_for("{*}subject")
        return client

    def registrations(self):
        return self.api.get(f"{self.path}/delivery")["push"]

    def assert_alerted(self, *phones):
        """A room finishes the alerts for one message before the next, so the second one reveals unwanted alerts."""
        expected, run = {"witness", *phones}, secrets.token_hex(4)
        for text in (f"{run} one", f"{run} two"):
            self.api.post("/v1/messages", {"from": self.author.jid, "to": self.room, "body": text})
            missing = set(expected)
            while missing:
                push = self.service.wait_for(".//{*}publish")
                self.service.send(f"<iq type='result' id='{push.get('id')}' from='{SERVICE}' to='{push.get('from')}'/>")
                phone, content = push.find(".//{*}publish").get("node"), "".join(push.itertext())
                assert phone in expected or run not in content
                if text in content:
                    missing.discard(phone)


@pytest.fixture
def team(node):
    created = Team(node)
    yield created
    created.service.close()


def test_pushes_pause_while_the_account_is_disabled(team):
    team.phone("phone").close()
    team.api.put(team.path, {"disabled": True})
    team.assert_alerted()
    assert len(team.registrations()) == 1
    team.api.put(team.path, {"disabled": False})
    team.assert_alerted("phone")


def test_a_removed_domain_gets_no_pushes(node, team):
    node.run("domain", "add", "leaving.test")
    team.phone("phone", team.member("leaving.test")).close()
    team.assert_alerted("phone")
    node.run("domain", "remove", "leaving.test", "--keep-data")
    team.assert_alerted()


def test_a_registration_ends_with_its_device(team):
    team.phone("lost", has_token=True).close()
    (lost,) = team.registrations()
    team.phone("tablet", has_token=True).close()
    team.phone("plain").close()
    team.api.delete(f"{team.path}/devices", device=lost["device"])
    team.assert_alerted("tablet", "plain")
    team.api.delete(f"{team.path}/devices")
    team.assert_alerted()


# Promise 15.
def test_a_device_cannot_register_during_its_revocation(team):
    phone = team.phone("lost", has_token=True)
    phone.send(*[iq("set", enable("lost"))] * 200)
    team.api.delete(f"{team.path}/devices")
    until(lambda: not team.registrations(), "the registration is gone")


@pytest.mark.parametrize("has_token", [True, False])
def test_a_new_password_keeps_only_the_registration_of_the_device_that_set_it(node, team, has_token):
    team.phone("other", has_token=True).close()
    team.phone("plain").close()
    own = team.phone("own", has_token=has_token)
    assert own.register(Account(team.user.jid, "another secret")) == "result"
    own.close()
    team.assert_alerted("own")
    node.run("user", "passwd", team.user.jid, "--password-stdin", stdin="a third secret")
    team.assert_alerted()


@pytest.mark.parametrize("is_repeated", [True, False])
def test_a_new_password_removes_a_strangers_registration_for_the_same_resource(node, team, is_repeated):
    def register(*phones):
        client = Client(node).open().authenticate(team.user).bind("shared")
        for phone in phones:
            assert outcome(client.ask("set", enable(phone))) == "result"
        return client

    team.phone("removed").close()
    register("stranger").close()
    if is_repeated:
        register("own").close()
    own = register("own")
    assert own.register(Account(team.user.jid, "another secret")) == "result"
    own.close()
    team.assert_alerted("own")


def test_pushes_pause_while_the_account_is_in_blocked_accounts(node, team):
    team.phone("phone").close()
    for blocked, alerted in [([team.user.jid], []), ([], ["phone"])]:
        node.configure(f"auth.blocked_accounts = {blocked}")
        node.run("reload")
        team.assert_alerted(*alerted)


def test_a_password_reset_removes_all_registrations(node, team):
    team.phone("plain").close()
    token = node.rows("user", "reset-link", team.user.jid)[0]["uri"].rpartition("=")[2]
    client = Client(node).open()
    assert outcome(client.ask("set", f"<preauth xmlns='urn:xmpp:pars:0' token='{token}'/>")) == "result"
    assert client.register(Account(team.user.jid, "another secret")) == "result"
    team.assert_alerted()


def test_a_registration_ends_with_its_key_and_frees_its_quota(node, team):
    token = Api(node, create_key(node, name="shop")).post(f"{team.path}/tokens", {})["token"]
    team.phone("app", Account(team.user.jid, token)).close()
    team.phone("one").close()
    team.phone("two").close()
    team.api.delete("/v1/keys/shop", keep_sessions=True)
    team.assert_alerted("app", "one", "two")
    assert [push["key"] for push in team.registrations()] == ["shop", None, None]
    team.api.delete("/v1/keys/shop")
    team.assert_alerted("one", "two")
    assert len(team.registrations()) == 2
    team.phone("three").close()


def test_operators_list_and_remove_registrations(node, team):
    jid, console = team.user.jid, Console(node)
    for name in "abc":
        team.phone(name).close()
    first, second, _ = (push["id"] for push in node.rows("user", "push", jid))
    assert first in node.run("user", "push", jid)
    assert node.rows("user", "remove-push", jid, first) == [{"removed": 1}]
    assert "no such push registration" in node.run("user", "remove-push", jid, first, fails=True)
    assert second in console.get("/console/user", user=jid).text
    console.post("/console/user", task="remove-push", user=jid, id=second)
    for id in ("", "nonsense"):
        assert team.api.request("DELETE", f"{team.path}/push?id={id}").error == "invalid"
    team.assert_alerted("c")
    assert node.rows("user", "remove-push", jid, "--all") == [{"removed": 1}]
