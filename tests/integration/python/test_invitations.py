"""Invitations (XEP-0401, XEP-0445, XEP-0379) on three nodes with closed registration: command, clients, web page."""

import contextlib
import html
import http.client
import json
import re
import urllib.parse
from concurrent.futures import ThreadPoolExecutor
from xml.etree import ElementTree

import pytest
from slixmpp.exceptions import IqError

from harness.client import Client
from harness.endpoint import DOMAIN, Account
from harness.node import Cluster, Node
from harness.slix import SlixClient
from harness.wait import TIMEOUT_S, until
from harness.xmpp import outcome

pytestmark = pytest.mark.gate

ADMIN = f"root@{DOMAIN}"
INVITE, CREATE_ACCOUNT = "urn:xmpp:invite#invite", "urn:xmpp:invite#create-account"
# Each token that the tests have seen. No log may contain one.
TOKENS = []
CONFIG = f"""
xmpp.admins = ["{ADMIN}"]
registration.enabled = false
invitations = {{ enabled = true, by_users = true, per_user = 3 }}
log.filter = "debug"
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("invitations"), CONFIG) as started:
        yield started
    assert not [token for token in TOKENS for node in started.nodes if token in node.log]


@pytest.fixture
def own_node(tmp_path):
    with Node(tmp_path, CONFIG) as started:
        yield started


def reconfigure(node, config):
    node.configure(config)
    node.run("reload")


def token_of(uri):
    TOKENS.append(re.search(r";preauth=(\w+)", uri)[1])
    return TOKENS[-1]


def invite(node, *words):
    invitation = json.loads(node.run("invite", "--json", *words))
    return {**invitation, "token": token_of(invitation["uri"])}


def listed(node):
    return {row["id"]: row for row in node.rows("invite", "list", "--all")}


class Guest(Client):
    """A client that has not logged in. Its requests return `result` or the condition of the error."""

    def __init__(self, node):
        super().__init__(node)
        self.offer = ElementTree.tostring(self.open().features, "unicode")

    def ask_for_form(self):
        return outcome(self.ask("get", "<query xmlns='jabber:iq:register'/>"))

    def present(self, token):
        return outcome(self.ask("set", f"<preauth xmlns='urn:xmpp:pars:0' token='{token}'/>"))

    def register(self, jid, password="secret"):
        return super().register(Account(jid, password))


def invited(node, token):
    guest = Guest(node)
    assert guest.present(token) == "result"
    return guest


def fetch(node, token, method="GET", **form):
    """Requests the page of an invitation. The answer has the attribute `text`."""
    with contextlib.closing(http.client.HTTPConnection(DOMAIN)) as connection:
        connection.sock = node.secure(node.connect(node.web_tls))
        body = urllib.parse.urlencode(form) if form else None
        connection.request("POST" if form else method, f"/invite/{token}", body)
        answer = connection.getresponse()
        answer.text = answer.read().decode()
        return answer


async def inviter(node, account):
    client = SlixClient(node, account)
    client.register_plugin("xep_0050")
    return await client.log_in()


async def execute(client, command, **answers):
    """Runs a command of XEP-0401, and returns the fields of its result."""
    commands = client.plugin["xep_0050"]
    stage = (await commands.send_command(DOMAIN, command, timeout=TIMEOUT_S))["command"]
    if stage["status"] == "executing":
        form = client.plugin["xep_0004"].make_form("submit")
        for name, value in answers.items():
            form.add_field(var=name.replace("_", "-"), value=value)
        answer = await commands.send_command(DOMAIN, command, payload=form, sessionid=stage["sessionid"])
        stage = answer["command"]
    fields = {field.get("var"): field.findtext("{*}value") for field in stage.xml.findall(".//{*}field")}
    return {**fields, "token": token_of(fields["uri"])}


async def refusal(request):
    with pytest.raises(IqError) as raised:
        await request
    return raised.value.condition


def subscribe(client, contact, token):
    client.send_raw(
        f"<presence type='subscribe' to='{contact}'><preauth xmlns='urn:xmpp:pars:0' token='{token}'/></presence>"
    )


@pytest.mark.quick
def test_registration_is_closed_without_an_invitation(cluster):
    guest = Guest(cluster.nodes[0])
    for feature in ("urn:xmpp:ibr-token:0", "urn:xmpp:invite", "http://jabber.org/features/iq-register"):
        assert feature in guest.offer
    assert guest.ask_for_form() == "not-allowed"
    for token in ("", "x", "0" * 24):
        assert guest.present(token) == "item-not-found"
    assert guest.register("stranger") == "not-allowed"


@pytest.mark.quick
def test_a_user_invites_a_friend_who_registers(cluster, run_async):
    first, second, third = cluster.nodes
    account, friend = first.add_user("alice"), Account.unique("friend")

    async def scenario():
        alice = await inviter(first, account)
        pushed = []
        alice.add_event_handler("roster_update", pushed.append)
        invitation = await execute(alice, INVITE)
        token = invitation["token"]
        assert invitation["uri"] == f"xmpp:{account.jid}?roster;preauth={token};ibr=y"
        assert invitation["landing-url"] == f"https://{DOMAIN}:{first.web_tls}/invite/{token}"
        guest = invited(second, token)
        assert guest.ask_for_form() == "result"
        # Failed attempts leave the invitation open.
        assert guest.register(account.jid) == "conflict"
        assert guest.register(ADMIN) == "conflict"
        assert guest.register("a b") == "jid-malformed"
        assert guest.register(friend.jid, "\ue000") == "not-acceptable"
        assert guest.register(*friend) == "result"
        assert guest.register("second") == "item-not-found"
        assert Guest(third).present(token) == "item-not-found"

        bob = await SlixClient(third, friend).log_in()
        await bob.presence_from(account.jid)
        await alice.presence_from(friend.jid)
        await bob.contact(account.jid, "both")
        await alice.contact(friend.jid, "both")
        assert [iq for iq in pushed if iq["type"] == "set" and friend.jid in str(iq)], "no roster push"
        bob.send_message(mto=account.jid, mbody="hello", mtype="chat")
        assert (await alice.message())["body"] == "hello"

        # The used invitation counts too.
        named = await execute(alice, CREATE_ACCOUNT, username="Zoë", roster_subscription="0")
        assert named["uri"] == f"xmpp:zo%C3%AB@{DOMAIN}?register;preauth={named['token']}"
        assert await refusal(execute(alice, CREATE_ACCOUNT, username="root")) == "conflict"
        last = await execute(alice, CREATE_ACCOUNT)
        assert await refusal(execute(alice, INVITE)) == "resource-constraint"
        assert invited(third, named["token"]).register("zoë") == "result"
        await alice.get_roster()
        assert not alice.client_roster.has_jid(f"zoë@{DOMAIN}")
        await alice.log_out()
        await bob.log_out()
        second.run("user", "disable", account.jid)
        assert Guest(third).present(last["token"]) == "item-not-found"

    run_async(scenario())


def test_a_user_with_an_account_becomes_a_contact(cluster, run_async):
    accounts = [cluster.nodes[0].add_user(name) for name in ("alice", "bob", "carol")]

    async def scenario():
        alice, bob, carol = [await inviter(*pair) for pair in zip(cluster.nodes, accounts)]
        token = (await execute(alice, INVITE))["token"]
        # The token is not valid for another receiver.
        subscribe(bob, accounts[2].jid, token)
        await carol.presence_from(accounts[1].jid, ("subscribe",))
        bob.send_presence(pto=accounts[0].jid, ptype="subscribed")
        subscribe(bob, accounts[0].jid, token)
        await bob.presence_from(accounts[0].jid)
        await alice.presence_from(accounts[1].jid)
        await alice.contact(accounts[1].jid, "both")
        await bob.contact(accounts[0].jid, "both")
        # With a used token, the inviter is asked as usual.
        subscribe(carol, accounts[0].jid, token)
        await alice.presence_from(accounts[2].jid, ("subscribe",))
        await carol.contact(accounts[0].jid, "none")
        assert Guest(cluster.nodes[2]).present(token) == "item-not-found"
        for client in (alice, bob, carol):
            await client.log_out()

    run_async(scenario())


def test_of_clients_that_race_on_all_nodes_one_gets_an_account(cluster):
    for turn in range(3):
        token = invite(cluster.nodes[turn])["token"]
        guests = [invited(node, token) for node in cluster.nodes * 2]
        with ThreadPoolExecutor(len(guests)) as pool:
            answers = list(pool.map(Guest.register, guests, [f"racer-{turn}-{number}" for number in range(6)]))
        assert sorted(answers) == ["item-not-found"] * 5 + ["result"]
    assert cluster.nodes[0].run("user", "list").count("racer-") == 3


def test_the_operator_reserves_lists_and_revokes(cluster):
    first, second, third = cluster.nodes
    named, other = invite(first, "--user", "root"), invite(second)
    assert named["uri"] == f"xmpp:{ADMIN}?register;preauth={named['token']}"
    for words, reason in [
        (["--user", "root"], "open invitation"),
        (["--user", "a b"], "that user name is not allowed"),
        (["--domain", "example.org"], "not a domain of this server"),
        (["--contact", f"nobody@{DOMAIN}"], "has no account"),
        (["--group", "Nobody"], "althing group create"),
        (["--valid-for", "0s"], "1s to 365d"),
        (["revoke", "0000000000"], "no such invitation"),
    ]:
        assert reason in first.run("invite", *words, fails=True)
    guest = invited(third, named["token"])
    assert guest.register("other") == "not-acceptable"
    assert guest.register(ADMIN) == "result"
    assert listed(second)[named["id"]]["used_by"] == ADMIN
    assert f"used by {ADMIN}" in first.run("invite", "revoke", named["id"], fails=True)
    table = third.run("invite", "list")
    assert other["id"] in table and named["id"] not in table and other["token"] not in table

    reserved = invite(first, "--user", "wanted")
    guest = invited(third, other["token"])
    assert guest.register("wanted") == "conflict"
    first.run("invite", "revoke", other["url"])
    assert guest.register("late") == "item-not-found"
    assert fetch(second, other["token"]).status == 404
    second.run("invite", "revoke", reserved["id"])
    assert invited(first, invite(first)["token"]).register("wanted") == "result"


def test_an_invitee_joins_a_group(cluster, run_async):
    first, second, third = cluster.nodes
    member, new = first.add_user("member"), Account.unique("new")
    first.run("group", "create", "Team")
    first.run("group", "add", "Team", member.jid)

    async def scenario():
        colleague = await SlixClient(first, member).log_in()
        assert invited(second, invite(first, "--group", "Team")["token"]).register(*new) == "result"
        invitee = await SlixClient(third, new).log_in()
        assert (await invitee.contact(member.jid, "both"))["groups"] == ["Team"]
        await colleague.presence_from(new.jid)
        await invitee.log_out()
        await colleague.log_out()

    run_async(scenario())


def test_an_invitation_expires(cluster):
    node = cluster.nodes[0]
    # On a busy machine, a short validity can end before the token is presented.
    for seconds in (2, 6, 20, TIMEOUT_S):
        early, invitation = Guest(node), invite(node, "--valid-for", f"{seconds}s")
        if (result := early.present(invitation["token"])) == "result":
            break
    assert result == "result"
    until(lambda: fetch(node, invitation["token"]).status != 200, "the invitation expires", seconds + TIMEOUT_S)
    page = fetch(node, invitation["token"])
    assert page.status == 410 and "has expired" in page.text
    assert listed(node)[invitation["id"]]["state"] == "expired"
    assert Guest(node).present(invitation["token"]) == "item-not-found"
    assert fetch(node, invitation["token"], username="late", password="secret").status == 410
    # XEP-0445 §4: the expiry is checked only when the token is presented.
    assert early.register("early") == "result"


@pytest.mark.quick
def test_the_page_changes_nothing_until_its_form_is_sent(cluster, run_async):
    first, second, third = cluster.nodes
    contact = first.add_user("alice")
    invitation = invite(first, "--contact", contact.jid)
    token = invitation["token"]
    for method in ("HEAD", "GET"):
        page = fetch(second, token, method)
        assert page.status == 200
        assert page.getheader("Link") == f'<{invitation["uri"]}>; rel="alternate"'
    assert f'href="{invitation["uri"]}"' in page.text
    # Gajim cannot use that link, so a visitor at a computer sees the form at once.
    assert "<form" in page.text and "<details" not in page.text
    assert page.getheader("Content-Security-Policy").startswith("default-src 'none'")
    assert (page.getheader("Referrer-Policy"), page.getheader("Cache-Control")) == ("no-referrer", "no-store")
    assert fetch(second, f"{token}.").status == 200
    assert [fetch(second, path).status for path in ("", token[:-1], "%ff/../x")] == [404] * 3
    assert fetch(second, token, "DELETE").status == 405
    assert fetch(second, token, username="x" * 9000).status == 400
    markup = '"><script>'
    page = fetch(third, token, username=markup, password="secret")
    assert page.status == 422 and markup not in page.text and html.escape(markup) in page.text
    for short in ("", "1", "üüüüüüü"):
        assert "at least 8 characters" in fetch(third, token, username="web", password=short).text
    assert fetch(third, token, username=contact.jid, password="12345678").status == 409
    assert "passwords differ" in fetch(third, token, username="web", password="one", repeated="two").text
    password = "a&b=c +ü"
    page = fetch(third, token, username="Web ", password=password, repeated=password)
    assert page.status == 200 and f"web@{DOMAIN}" in page.text
    page = fetch(first, token)
    assert page.status == 410 and "already used" in page.text

    async def log_in():
        client = await SlixClient(first, Account(f"web@{DOMAIN}", password)).log_in()
        await client.contact(contact.jid, "both")
        await client.log_out()

    run_async(log_in())


def test_the_configuration_applies_to_open_invitations(own_node, run_async):
    node, account = own_node, own_node.add_user("alice")
    operators = invite(node, "--user", "wanted")
    node.end()
    node.start()

    async def scenario():
        alice = await inviter(node, account)
        earlier = await execute(alice, INVITE)
        reconfigure(node, "invitations.by_users = false")
        later = await execute(alice, INVITE)
        assert later["uri"] == f"xmpp:{account.jid}?roster;preauth={later['token']}"
        assert await refusal(execute(alice, CREATE_ACCOUNT)) == "forbidden"
        for invitation in (earlier, later):
            assert Guest(node).present(invitation["token"]) == "item-not-found"
            assert "<form" not in fetch(node, invitation["token"]).text
            assert fetch(node, invitation["token"], username="x", password="y").status == 405
        reconfigure(node, "invitations.by_users = false\nregistration.enabled = true")
        assert Guest(node).register("wanted") == "conflict"
        guest = invited(node, operators["token"])
        reconfigure(node, "invitations = { enabled = false, by_users = false }\nregistration.enabled = true")
        assert guest.register("wanted") == "item-not-found"
        assert await refusal(execute(alice, INVITE)) == "forbidden"
        assert "ibr-token" not in Guest(node).offer
        assert fetch(node, operators["token"]).status == 404
        assert "[invitations]" in node.run("invite", fails=True)
        await alice.log_out()

    run_async(scenario())


def test_a_plugin_refuses_or_holds_an_invitee_without_using_up_the_invitation(cluster, tmp_path):
    first, second, _ = cluster.nodes
    (tmp_path / "names.js").write_text("""export const manifest = { api: 1 };
        export default (plugin) => plugin.before("register", ({ user, invited }) =>
          user.startsWith("rude") && invited ? plugin.refuse("<b>Be kind") : plugin.startDisabled());""")
    first.run("plugin", "add", tmp_path / "names.js")
    try:
        token, form = invite(first)["token"], {"password": "12345678", "repeated": "12345678"}
        assert invited(second, token).register("rude") == "not-acceptable"
        assert "&lt;b&gt;Be kind" in fetch(second, token, username="rude", **form).text
        assert fetch(second, token, username="kind", **form).status == 200
        with pytest.raises((ConnectionError, AssertionError), match="account-disabled"):
            Client(second).open().log_in(Account(f"kind@{DOMAIN}", form["password"]))
    finally:
        first.run("plugin", "remove", "names")
