"""Invitations (XEP-0401, XEP-0445, XEP-0379) on three nodes with closed registration: command, clients, web page."""

import contextlib
import html
import http.client
import json
import re
import socket
import ssl
import subprocess
import time
import urllib.parse
from concurrent.futures import ThreadPoolExecutor
from xml.etree import ElementTree

import pytest
from slixmpp.exceptions import IqError

from harness.node import DOMAIN, Cluster, Node, binary
from harness.slix import STEP_S, Person, fresh

ADMIN = f"root@{DOMAIN}"
INVITE, CREATE_ACCOUNT = "urn:xmpp:invite#invite", "urn:xmpp:invite#create-account"
# Each token that the tests have seen. No log may contain one.
TOKENS = []


def configure(node):
    path = node.directory / "althing.toml"
    text = re.sub(r"(\[registration\]\s+enabled =) true", r"\1 false", path.read_text())
    text = text.replace("[xmpp]", f'[xmpp]\nadmins = ["{ADMIN}"]')
    path.write_text(f'{text}\n[invitations]\nenabled = true\nper_user = 3\n[log]\nfilter = "debug"\n')


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    started = Cluster(tmp_path_factory.mktemp("invitations"))
    for node in started.nodes:
        configure(node)
    started.start()
    yield started
    started.end()
    assert not [token for token in TOKENS for node in started.nodes if token in node.log]


@pytest.fixture
def own_node(tmp_path):
    started = Node(tmp_path)
    configure(started)
    started.start()
    yield started
    started.end()


def althing(node, *words, fails=False, stdin=None):
    """Runs a command. Returns its output, or its error if it `fails`."""
    command = [binary(), *words, "--config", str(node.directory / "althing.toml")]
    done = subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=STEP_S)
    assert (done.returncode != 0) == fails, done
    return done.stderr if fails else done.stdout


def reconfigure(node, old, new):
    path = node.directory / "althing.toml"
    path.write_text(path.read_text().replace(old, new))
    althing(node, "reload")


def add_user(node, prefix):
    account = fresh(prefix)
    althing(node, "user", "add", account[0], "--password-stdin", stdin=account[1])
    return account


def token_of(uri):
    TOKENS.append(re.search(r";preauth=(\w+)", uri)[1])
    return TOKENS[-1]


def invite(node, *words):
    invitation = json.loads(althing(node, "invite", "--json", *words))
    return {**invitation, "token": token_of(invitation["uri"])}


def listed(node):
    rows = map(json.loads, althing(node, "invite", "list", "--all", "--json").splitlines())
    return {row["id"]: row for row in rows}


def connect(node, port):
    context = ssl.create_default_context(cafile=node.authority)
    return context.wrap_socket(socket.create_connection((node.address, port), STEP_S), server_hostname=DOMAIN)


class Guest:
    """A client that has not logged in. Its requests return `result` or the condition of the error."""

    def __init__(self, node):
        self.socket = connect(node, node.c2s_tls)
        streams = "xmlns='jabber:client' xmlns:stream='http://etherx.jabber.org/streams'"
        self.features = self._exchange(f"<stream:stream {streams} to='{DOMAIN}' version='1.0'>", "features>$")

    def _exchange(self, text, end):
        self.socket.sendall(text.encode())
        received = ""
        while not re.search(end, received):
            more = self.socket.recv(4096).decode()
            assert more, received
            received += more
        return received

    def ask(self, kind, payload):
        answer = self._exchange(f"<iq type='{kind}' id='g'>{payload}</iq>", "</iq>|^<iq[^>]*/>")
        error = ElementTree.fromstring(answer).find("{*}error")
        return "result" if error is None else error[0].tag.split("}")[1]

    def present(self, token):
        return self.ask("set", f"<preauth xmlns='urn:xmpp:pars:0' token='{token}'/>")

    def register(self, jid, password="secret"):
        fields = f"<username>{jid.split('@')[0]}</username><password>{password}</password>"
        return self.ask("set", f"<query xmlns='jabber:iq:register'>{fields}</query>")


def invited(node, token):
    guest = Guest(node)
    assert guest.present(token) == "result"
    return guest


def fetch(node, token, method="GET", **form):
    """Requests the page of an invitation. The answer has the attribute `text`."""
    with contextlib.closing(http.client.HTTPConnection(DOMAIN)) as connection:
        connection.sock = connect(node, node.web_tls)
        body = urllib.parse.urlencode(form) if form else None
        connection.request("POST" if form else method, f"/invite/{token}", body)
        answer = connection.getresponse()
        answer.text = answer.read().decode()
        return answer


async def inviter(node, account):
    person = Person(node, account)
    person.register_plugin("xep_0050")
    return await person.arrive()


async def execute(person, command, **answers):
    """Runs a command of XEP-0401, and returns the fields of its result."""
    commands = person.plugin["xep_0050"]
    stage = (await commands.send_command(DOMAIN, command, timeout=STEP_S))["command"]
    if stage["status"] == "executing":
        form = person.plugin["xep_0004"].make_form("submit")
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


def subscribe(person, contact, token):
    person.send_raw(
        f"<presence type='subscribe' to='{contact}'><preauth xmlns='urn:xmpp:pars:0' token='{token}'/></presence>"
    )


def test_registration_is_closed_without_an_invitation(cluster):
    guest = Guest(cluster.nodes[0])
    for feature in ("urn:xmpp:ibr-token:0", "urn:xmpp:invite", "http://jabber.org/features/iq-register"):
        assert feature in guest.features
    assert guest.ask("get", "<query xmlns='jabber:iq:register'/>") == "not-allowed"
    for token in ("", "x", "0" * 24):
        assert guest.present(token) == "item-not-found"
    assert guest.register("stranger") == "not-allowed"


def test_a_user_invites_a_friend_who_registers(cluster, play):
    first, second, third = cluster.nodes
    account, friend = add_user(first, "alice"), fresh("friend")

    async def story():
        alice = await inviter(first, account)
        pushed = []
        alice.add_event_handler("roster_update", pushed.append)
        invitation = await execute(alice, INVITE)
        token = invitation["token"]
        assert invitation["uri"] == f"xmpp:{account[0]}?roster;preauth={token};ibr=y"
        assert invitation["landing-url"] == f"https://{DOMAIN}:{first.web_tls}/invite/{token}"
        guest = invited(second, token)
        assert guest.ask("get", "<query xmlns='jabber:iq:register'/>") == "result"
        # Failed attempts leave the invitation open.
        assert guest.register(account[0]) == "conflict"
        assert guest.register(ADMIN) == "conflict"
        assert guest.register("a b") == "jid-malformed"
        assert guest.register(friend[0], "\ue000") == "not-acceptable"
        assert guest.register(*friend) == "result"
        assert guest.register("second") == "item-not-found"
        assert Guest(third).present(token) == "item-not-found"

        bob = await Person(third, friend).arrive()
        await bob.presence_from(account[0])
        await alice.presence_from(friend[0])
        await bob.contact(account[0], "both")
        await alice.contact(friend[0], "both")
        assert [iq for iq in pushed if iq["type"] == "set" and friend[0] in str(iq)], "no roster push"
        bob.send_message(mto=account[0], mbody="hello", mtype="chat")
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
        await alice.leave()
        await bob.leave()
        althing(second, "user", "disable", account[0])
        assert Guest(third).present(last["token"]) == "item-not-found"

    play(story())


def test_a_user_with_an_account_becomes_a_contact(cluster, play):
    accounts = [add_user(cluster.nodes[0], name) for name in ("alice", "bob", "carol")]

    async def story():
        alice, bob, carol = [await inviter(*pair) for pair in zip(cluster.nodes, accounts)]
        token = (await execute(alice, INVITE))["token"]
        # The token is not valid for another receiver.
        subscribe(bob, accounts[2][0], token)
        await carol.presence_from(accounts[1][0], ("subscribe",))
        bob.send_presence(pto=accounts[0][0], ptype="subscribed")
        subscribe(bob, accounts[0][0], token)
        await bob.presence_from(accounts[0][0])
        await alice.presence_from(accounts[1][0])
        await alice.contact(accounts[1][0], "both")
        await bob.contact(accounts[0][0], "both")
        # With a used token, the inviter is asked as usual.
        subscribe(carol, accounts[0][0], token)
        await alice.presence_from(accounts[2][0], ("subscribe",))
        await carol.contact(accounts[0][0], "none")
        assert Guest(cluster.nodes[2]).present(token) == "item-not-found"
        for person in (alice, bob, carol):
            await person.leave()

    play(story())


def test_of_clients_that_race_on_all_nodes_one_gets_an_account(cluster):
    for turn in range(3):
        token = invite(cluster.nodes[turn])["token"]
        guests = [invited(node, token) for node in cluster.nodes * 2]
        with ThreadPoolExecutor(len(guests)) as pool:
            answers = list(pool.map(Guest.register, guests, [f"racer-{turn}-{number}" for number in range(6)]))
        assert sorted(answers) == ["item-not-found"] * 5 + ["result"]
    assert althing(cluster.nodes[0], "user", "list").count("racer-") == 3


def test_the_operator_reserves_lists_and_revokes(cluster):
    first, second, third = cluster.nodes
    named, other = invite(first, "--user", "root"), invite(second)
    assert named["uri"] == f"xmpp:{ADMIN}?register;preauth={named['token']}"
    for words, reason in [
        (["--user", "root"], "open invitation"),
        (["--user", "a b"], "no user can have that name"),
        (["--domain", "example.org"], "not a domain of this server"),
        (["--contact", f"nobody@{DOMAIN}"], "has no account"),
        (["--group", "Nobody"], "althing group create"),
        (["--valid-for", "0s"], "1s to 365d"),
        (["revoke", "0000000000"], "no such invitation"),
    ]:
        assert reason in althing(first, "invite", *words, fails=True)
    guest = invited(third, named["token"])
    assert guest.register("other") == "not-acceptable"
    assert guest.register(ADMIN) == "result"
    assert listed(second)[named["id"]]["used_by"] == ADMIN
    assert f"used by {ADMIN}" in althing(first, "invite", "revoke", named["id"], fails=True)
    table = althing(third, "invite", "list")
    assert other["id"] in table and named["id"] not in table and other["token"] not in table

    reserved = invite(first, "--user", "wanted")
    guest = invited(third, other["token"])
    assert guest.register("wanted") == "conflict"
    althing(first, "invite", "revoke", other["url"])
    assert guest.register("late") == "item-not-found"
    assert fetch(second, other["token"]).status == 404
    althing(second, "invite", "revoke", reserved["id"])
    assert invited(first, invite(first)["token"]).register("wanted") == "result"


def test_an_invitee_joins_a_group(cluster, play):
    first, second, third = cluster.nodes
    member, new = add_user(first, "member"), fresh("new")
    althing(first, "group", "create", "Team")
    althing(first, "group", "add", "Team", member[0])

    async def story():
        colleague = await Person(first, member).arrive()
        assert invited(second, invite(first, "--group", "Team")["token"]).register(*new) == "result"
        invitee = await Person(third, new).arrive()
        assert (await invitee.contact(member[0], "both"))["groups"] == ["Team"]
        await colleague.presence_from(new[0])
        await invitee.leave()
        await colleague.leave()

    play(story())


def test_an_invitation_expires(cluster):
    node = cluster.nodes[0]
    early = Guest(node)
    invitation = invite(node, "--valid-for", "3s")
    assert early.present(invitation["token"]) == "result"
    deadline = time.monotonic() + STEP_S
    while (page := fetch(node, invitation["token"])).status == 200 and time.monotonic() < deadline:
        time.sleep(0.1)
    assert page.status == 410 and "has expired" in page.text
    assert listed(node)[invitation["id"]]["state"] == "expired"
    assert Guest(node).present(invitation["token"]) == "item-not-found"
    assert fetch(node, invitation["token"], username="late", password="secret").status == 410
    # XEP-0445 §4: the expiry is checked only when the token is presented.
    assert early.register("early") == "result"


def test_the_page_changes_nothing_until_its_form_is_sent(cluster, play):
    first, second, third = cluster.nodes
    contact = add_user(first, "alice")
    invitation = invite(first, "--contact", contact[0])
    token = invitation["token"]
    for method in ("HEAD", "GET"):
        page = fetch(second, token, method)
        assert page.status == 200
        assert page.getheader("Link") == f'<{invitation["uri"]}>; rel="alternate"'
    assert f'href="{invitation["uri"]}"' in page.text
    assert page.getheader("Content-Security-Policy").startswith("default-src 'none'")
    assert (page.getheader("Referrer-Policy"), page.getheader("Cache-Control")) == ("no-referrer", "no-store")
    assert fetch(second, f"{token}.").status == 200
    assert [fetch(second, path).status for path in ("", token[:-1], "%ff/../x")] == [404] * 3
    assert fetch(second, token, "DELETE").status == 405
    assert fetch(second, token, username="x" * 9000).status == 400
    markup = '"><script>'
    page = fetch(third, token, username=markup, password="secret")
    assert page.status == 422 and markup not in page.text and html.escape(markup) in page.text
    assert "password is empty" in fetch(third, token, username="web").text
    assert fetch(third, token, username=contact[0], password="secret").status == 409
    assert "passwords differ" in fetch(third, token, username="web", password="one", repeated="two").text
    password = "a&b=c +ü"
    page = fetch(third, token, username="Web ", password=password, repeated=password)
    assert page.status == 200 and f"web@{DOMAIN}" in page.text
    page = fetch(first, token)
    assert page.status == 410 and "already used" in page.text

    async def log_in():
        person = await Person(first, (f"web@{DOMAIN}", password)).arrive()
        await person.contact(contact[0], "both")
        await person.leave()

    play(log_in())


def test_the_configuration_applies_to_open_invitations(own_node, play):
    node, account = own_node, add_user(own_node, "alice")
    operators = invite(node, "--user", "wanted")
    node.end()
    node.start()

    async def story():
        alice = await inviter(node, account)
        earlier = await execute(alice, INVITE)
        reconfigure(node, "per_user = 3", "by_users = false")
        later = await execute(alice, INVITE)
        assert later["uri"] == f"xmpp:{account[0]}?roster;preauth={later['token']}"
        assert await refusal(execute(alice, CREATE_ACCOUNT)) == "forbidden"
        for invitation in (earlier, later):
            assert Guest(node).present(invitation["token"]) == "item-not-found"
            assert "<form" not in fetch(node, invitation["token"]).text
            assert fetch(node, invitation["token"], username="x", password="y").status == 405
        reconfigure(node, "enabled = false", "enabled = true")
        assert Guest(node).register("wanted") == "conflict"
        guest = invited(node, operators["token"])
        reconfigure(node, "[invitations]\nenabled = true", "[invitations]")
        assert guest.register("wanted") == "item-not-found"
        assert await refusal(execute(alice, INVITE)) == "forbidden"
        assert "ibr-token" not in Guest(node).features
        assert fetch(node, operators["token"]).status == 404
        assert "[invitations]" in althing(node, "invite", fails=True)
        await alice.leave()

    play(story())
