"""Administration of accounts on three nodes: shared roster groups, lists, passwords, bans and the log."""

import asyncio
import contextlib
import json
import os
import pty
import re
import signal
import ssl
import subprocess
from xml.etree import ElementTree

import pytest

from harness.client import Client
from harness.endpoint import DOMAIN, Account
from harness.node import WEB_PORT, Cluster, Node
from harness.slix import SlixClient
from harness.wait import TIMEOUT_S, until
from harness.xmpp import bind, name

ADMIN = Account(f"root@{DOMAIN}", "the password of root")
NICK = "http://jabber.org/protocol/nick"
# Addresses on loopback from which the tests connect as a load balancer and as an HTTP proxy.
BALANCER, PROXY = "127.200.0.1", "127.200.0.2"
CONFIG = f"""
xmpp.admins = ["{ADMIN.jid}"]
listen.proxy_protocol = ["{BALANCER}"]
listen.web = ["{{address}}:{WEB_PORT}"]
web.trusted_proxies = ["{PROXY}"]
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("accounts"), CONFIG) as started:
        yield started


@pytest.fixture
def own_node(tmp_path):
    with Node(tmp_path, CONFIG + 'log.format = "json"') as started:
        yield started


def logged(node, *parts):
    return [line for line in node.log.splitlines() if all(part in line for part in parts)]


class Member(SlixClient):
    """A client that keeps its roster pushes, and the nicknames that contacts publish."""

    def __init__(self, node, account):
        super().__init__(node, account)
        self.pushes, self.published = asyncio.Queue(), asyncio.Queue()
        self.register_plugin("xep_0163")
        self.add_event_handler("pubsub_publish", self.published.put_nowait)
        self.add_event_handler("roster_update", lambda iq: iq["type"] == "set" and self.pushes.put_nowait(iq))

    async def log_in(self):
        await super().log_in(online=False)
        await self.plugin["xep_0030"].add_feature(f"{NICK}+notify")
        await self.plugin["xep_0115"].update_caps(broadcast=False)
        self.send_presence()
        await self.presence_from(self.boundjid.full)
        return self

    async def push(self, jid, subscription):
        """The groups in the next push for `jid` with this subscription."""
        while True:
            items = (await asyncio.wait_for(self.pushes.get(), TIMEOUT_S))["roster"]["items"]
            for contact, item in items.items():
                if contact == jid and item["subscription"] == subscription:
                    return item["groups"]

    async def stored(self):
        """The roster as the server has it: subscription and groups by contact."""
        answer = await self.make_iq_get("jabber:iq:roster").send(timeout=TIMEOUT_S)
        items = answer["roster"]["items"].items()
        return {str(contact): (item["subscription"], item["groups"]) for contact, item in items}


def test_members_of_a_group_see_each_other_at_once_and_keep_what_is_theirs(cluster, run_async):
    first, second, third = cluster.nodes
    accounts = [first.add_user(name) for name in ("alice", "bob", "carol", "dave")]
    a, b, c, d = (account.jid for account in accounts)
    team = "R&D <Zürich>"

    async def scenario():
        alice, bob, carol = [await Member(*pair).log_in() for pair in zip(cluster.nodes, accounts)]
        await alice.update_roster(b, groups=["Friends"])
        alice.send_presence(pto=b, ptype="subscribe")
        await bob.presence_from(a, ("subscribe",))
        bob.send_presence(pto=a, ptype="subscribed")
        await alice.presence_from(b)
        # What a member has published reaches the others too.
        nick = ElementTree.fromstring(f"<nick xmlns='{NICK}'>Carol</nick>")
        await carol.plugin["xep_0060"].publish(c, NICK, payload=nick, timeout=TIMEOUT_S)
        before = [await client.stored() for client in (alice, bob, carol)]

        first.run("group", "create", team)
        assert second.run("group", "add", team, a, b, c, d).count("added to") == 4
        assert await alice.push(b, "both") == ["Friends", team]
        for client, other in [(alice, c), (carol, a), (bob, a)]:
            assert await client.push(other, "both") == [team]
            await client.presence_from(other)
        assert (await asyncio.wait_for(alice.published.get(), TIMEOUT_S))["from"] == c
        dave = await Member(third, accounts[3]).log_in()
        assert await dave.stored() == {jid: ("both", [team]) for jid in (a, b, c)}
        await carol.presence_from(d)
        assert "already" in third.run("group", "add", team, a)
        assert third.rows("group", "list") == [{"name": team, "members": 4}]
        members = first.rows("group", "show", team)[0]["members"]
        assert members == [{"jid": jid, "state": "member"} for jid in (a, b, c, d)]

        first.run("user", "delete", d)
        await carol.push(d, "remove")
        first.add_user(accounts[3])
        assert second.rows("user", "show", d)[0]["groups"] == []
        first.run("group", "remove", team, c)
        for client, other in [(alice, c), (carol, a)]:
            await client.push(other, "remove")
            await client.presence_from(other, ("unavailable",))
        third.run("group", "delete", team)
        await bob.presence_from(a, ("unavailable",))
        assert [await client.stored() for client in (alice, bob, carol)] == before
        assert first.rows("group", "list") == []
        for client in (alice, bob, carol):
            await client.log_out()

    run_async(scenario())
    assert len(second.until_logged("member added to a group by an operator", "by=", a, team)) == 1
    assert not logged(third, "member added")


def test_mistakes_with_groups_and_bans_are_named(own_node):
    a, b, c = (own_node.add_user(name).jid for name in "abc")
    own_node.run("group", "create", "Team")
    for words, reason in [
        (["group", "create", "a\nb"], "control characters"),
        (["group", "add", "team", a], 'no group "team"'),
        (["group", "delete", "team"], 'no group "team"'),
        (["group", "add", "Team", "a@elsewhere"], "not a domain of this server"),
        (["group", "add", "Team", a, f"nobody@{DOMAIN}", b], "has no account"),
        (["ban", "add", a], "althing user disable"),
        (["ban", "add", "192.0.2.1", "--for", "soon"], "such as 12h"),
        (["ban", "add", "192.0.2.1", "--reason", "x" * 201], "201 bytes"),
        (["ban", "remove", "192.0.2.1"], "no ban"),
    ]:
        assert reason in own_node.run(*words, fails=True), words
    assert own_node.rows("group", "list") == [{"name": "Team", "members": 2}]
    assert [row["contacts"] for row in own_node.rows("user", "list", "--long")] == [1, 1, 0]
    line = json.loads(own_node.until_logged("group created")[0])
    assert line["roster_group"] == "Team" and line["span"]["by"]

    # Groups and bans are stored, and the accounts of a stopped server are described too.
    own_node.run("ban", "add", "127.200.4.1")
    own_node.end(signal.SIGTERM)
    assert own_node.rows("user", "show", a)[0]["groups"] == ["Team"]
    own_node.run("user", "delete", a)
    own_node.start()
    assert is_refused(own_node, "127.200.4.1")
    own_node.run("group", "add", "Team", c)
    assert [member["jid"] for member in own_node.rows("group", "show", "Team")[0]["members"]] == [b, c]
    assert [row["contacts"] for row in own_node.rows("user", "list", "--long")] == [1, 1]


def stream_from(node, source, proxied=None):
    return Client(node, source=source, proxied=proxied).open()


def ends_with(client, text):
    """Whether the stream ends with an error that has this text."""
    return text in "".join(client.stream_error().itertext())


def is_refused(node, source, proxied=None):
    try:
        client = Client(node, source=source, proxied=proxied)
    except (ssl.SSLError, ConnectionError):
        return True
    client.open().drop()
    return False


def web_status(node, source, forwarded):
    """The status of a request for host-meta, or None if the connection is closed."""
    request = f"GET /.well-known/host-meta HTTP/1.1\r\nHost: {DOMAIN}\r\nX-Forwarded-For: {forwarded}\r\n\r\n"
    with node.connect(WEB_PORT, source) as tcp, contextlib.suppress(ConnectionError):
        tcp.sendall(request.encode())
        if answer := tcp.recv(4096):
            return int(answer.split()[1])
    return None


def test_a_ban_ends_sessions_and_refuses_clients_on_all_nodes(cluster):
    first, second, third = cluster.nodes
    account, inside, outside = first.add_user("mallory"), "127.200.1.7", "127.200.2.7"
    banned = [stream_from(second, inside).log_in(account), stream_from(third, BALANCER, inside).log_in(account)]
    other, late = stream_from(third, BALANCER, outside).log_in(account), stream_from(first, inside)

    output = first.run("ban", "add", "127.200.1.9/24", "--for", "2h", "--reason", "spam")
    assert re.fullmatch(r"127.200.1.0/24: banned until \S+; 2 sessions ended\n", output)
    for stream in banned:
        error = stream.stream_error()
        assert name(error[0]) == "policy-violation" and "your address is banned" in error.findtext("{*}text")
    late.authenticate(account).send(bind())
    assert "your address is banned" in late.next("error", skip=("iq",)).findtext("{*}text")
    other.sync()
    for node in cluster.nodes:
        assert is_refused(node, inside) and is_refused(node, BALANCER, inside)
        assert (web_status(node, inside, outside), web_status(node, PROXY, inside)) == (None, 403)
        # Only a trusted proxy can name another client.
        assert web_status(node, outside, inside) not in (None, 403)
    assert [(row["network"], row["reason"]) for row in third.rows("ban", "list")] == [("127.200.1.0/24", "spam")]
    assert len(first.until_logged("address banned by an operator", "by=", "127.200.1.0/24", "spam")) == 1
    second.run("ban", "remove", "127.200.1.0/24")
    assert not [node for node in cluster.nodes if is_refused(node, inside)]

    # The ban of a network with the proxies does not concern their clients.
    first.run("ban", "add", "127.200.0.0/24")
    assert not is_refused(second, BALANCER, outside) and web_status(second, PROXY, outside) not in (None, 403)
    first.run("ban", "add", "127.200.0.0/24", "--for", "1s")
    until(lambda: not is_refused(second, "127.200.0.9") and not third.rows("ban", "list"))


@pytest.mark.gate
def test_accounts_are_described_and_a_new_password_can_end_their_sessions(cluster):
    first, second, third = cluster.nodes
    account, idle = first.add_user("erin"), first.add_user("idle").jid
    jid = account.jid
    first.run("user", "disable", idle)
    streams = [stream_from(node, "127.200.3.1").log_in(account) for node in (second, third)]
    until(lambda: (row := first.rows("user", "show", jid)[0])["last_login"] and row["sessions"] == 2)
    listed = {row["jid"]: row for row in first.rows("user", "list", "--long")}
    assert [listed[idle][key] for key in ("disabled", "last_login", "sessions", "contacts")] == [True, None, 0, 0]
    assert re.search(r"state: +enabled\nlast login: +20\S+\nsessions: +2\n", first.run("user", "show", jid))

    # Scripts get only the addresses, and a terminal gets the table.
    assert first.run("user", "list", "--disabled") == f"{idle}\n"
    assert first.rows("user", "list", "--disabled") == [{"jid": idle}]
    reader, terminal = pty.openpty()
    subprocess.run(first.command("user", "list", "--disabled"), stdout=terminal, check=True, timeout=TIMEOUT_S)
    os.close(terminal)
    with open(reader, "rb") as shown:
        assert b"LAST LOGIN" in shown.readline() and shown.readline().split()[:2] == [idle.encode(), b"disabled"]

    first.run("user", "passwd", jid, "--password-stdin", "--keep-sessions", stdin="the second one")
    assert first.rows("user", "show", jid)[0]["sessions"] == 2
    output = first.run("user", "passwd", jid, "--password-stdin", "--end-sessions", stdin="the third one")
    assert "2 sessions ended" in output
    for stream in streams:
        assert ends_with(stream, "the password was changed")
    stream_from(second, "127.200.3.1").log_in(Account(jid, "the third one"))
    assert len(first.until_logged("password changed by an operator", "by=", jid, times=2)) == 2
    assert "third one" not in first.log


@pytest.mark.gate
def test_ad_hoc_commands_name_the_administrator_in_the_log_and_know_the_last_login(cluster):
    node = cluster.nodes[1]
    root, account = stream_from(node, "127.200.3.1").log_in(node.add_user(ADMIN)), node.add_user("frank")
    jid = account.jid

    def run(action):
        begin = f"<command xmlns='http://jabber.org/protocol/commands' node='http://jabber.org/protocol/admin#{action}'"
        sid = root.ask("set", f"{begin}/>", DOMAIN)[0].attrib["sessionid"]
        form = f"<x xmlns='jabber:x:data' type='submit'><field var='accountjids'><value>{jid}</value></field></x>"
        return root.ask("set", f"{begin} sessionid='{sid}'>{form}</command>", DOMAIN)

    session = stream_from(cluster.nodes[0], "127.200.3.1").log_in(account)
    run("disable-user")
    assert ends_with(session, "disabled")
    assert len(node.until_logged("account disabled by an administrator", f"by={ADMIN.jid}/", jid)) == 1
    until(lambda: (row := node.rows("user", "show", jid)[0])["last_login"] and not row["sessions"])
    assert run("get-user-lastlogin").findtext(".//{*}field[@var='lastlogin']/{*}value").startswith("20")
