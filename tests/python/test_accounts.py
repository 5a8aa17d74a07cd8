"""Administration of accounts on three nodes: shared roster groups, lists, passwords, bans and the log."""

import asyncio
import base64
import contextlib
import json
import os
import pty
import re
import signal
import socket
import ssl
import subprocess
import time
from xml.etree import ElementTree

import pytest

from harness.node import DOMAIN, Cluster, Node, binary
from harness.slix import STEP_S, Person, fresh

ADMIN = (f"root@{DOMAIN}", "the password of root")
NICK = "http://jabber.org/protocol/nick"
# Addresses on loopback from which the tests connect as a load balancer and as an HTTP proxy.
BALANCER, PROXY, WEB = "127.200.0.1", "127.200.0.2", 5282


def configure(node, more=""):
    path = node.directory / "althing.toml"
    listen = f'[listen]\nproxy_protocol = ["{BALANCER}"]\nweb = ["{node.address}:{WEB}"]'
    text = path.read_text().replace("[xmpp]", f'[xmpp]\nadmins = ["{ADMIN[0]}"]').replace("[listen]", listen)
    path.write_text(f'{text}\n[auth]\nscram_iterations = 4096\n[web]\ntrusted_proxies = ["{PROXY}"]\n{more}')


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    started = Cluster(tmp_path_factory.mktemp("accounts"))
    for node in started.nodes:
        configure(node)
    started.start()
    yield started
    started.end()


@pytest.fixture
def own_node(tmp_path):
    started = Node(tmp_path)
    configure(started, '[limits]\nroster_items = 1\n[log]\nformat = "json"\n')
    started.start()
    yield started
    started.end()


def command(node, *words):
    return [binary(), *words, "--config", str(node.directory / "althing.toml")]


def althing(node, *words, fails=False, stdin=None):
    """Runs a command. Returns its output, or its error if it `fails`."""
    done = subprocess.run(command(node, *words), input=stdin, capture_output=True, text=True, timeout=STEP_S)
    assert (done.returncode != 0) == fails, done
    return done.stderr if fails else done.stdout


def rows(node, *words):
    return [json.loads(line) for line in althing(node, *words, "--json").splitlines()]


def add_user(node, prefix, account=None):
    account = account or fresh(prefix)
    althing(node, "user", "add", account[0], "--password-stdin", stdin=account[1])
    return account


def until(condition):
    deadline = time.monotonic() + STEP_S
    while not (found := condition()):
        assert time.monotonic() < deadline
        time.sleep(0.02)
    return found


def logged(node, *parts):
    return [line for line in node.log.splitlines() if all(part in line for part in parts)]


class Member(Person):
    """A client that keeps its roster pushes, and the nicknames that contacts publish."""

    def __init__(self, node, account):
        super().__init__(node, account)
        self.pushes, self.published = asyncio.Queue(), asyncio.Queue()
        self.register_plugin("xep_0163")
        self.add_event_handler("pubsub_publish", self.published.put_nowait)
        self.add_event_handler("roster_update", lambda iq: iq["type"] == "set" and self.pushes.put_nowait(iq))

    async def arrive(self):
        await super().arrive(online=False)
        await self.plugin["xep_0030"].add_feature(f"{NICK}+notify")
        await self.plugin["xep_0115"].update_caps(broadcast=False)
        self.send_presence()
        await self.presence_from(self.boundjid.full)
        return self

    async def push(self, jid, subscription):
        """The groups in the next push for `jid` with this subscription."""
        while True:
            items = (await asyncio.wait_for(self.pushes.get(), STEP_S))["roster"]["items"]
            for contact, item in items.items():
                if contact == jid and item["subscription"] == subscription:
                    return item["groups"]

    async def stored(self):
        """The roster as the server has it: subscription and groups by contact."""
        answer = await self.make_iq_get("jabber:iq:roster").send(timeout=STEP_S)
        items = answer["roster"]["items"].items()
        return {str(contact): (item["subscription"], item["groups"]) for contact, item in items}


def test_members_of_a_group_see_each_other_at_once_and_keep_what_is_theirs(cluster, play):
    first, second, third = cluster.nodes
    accounts = [add_user(first, name) for name in ("alice", "bob", "carol", "dave")]
    a, b, c, d = (account[0] for account in accounts)
    team = "R&D <Zürich>"

    async def story():
        alice, bob, carol = [await Member(*pair).arrive() for pair in zip(cluster.nodes, accounts)]
        await alice.update_roster(b, groups=["Friends"])
        alice.send_presence(pto=b, ptype="subscribe")
        await bob.presence_from(a, ("subscribe",))
        bob.send_presence(pto=a, ptype="subscribed")
        await alice.presence_from(b)
        # What a member has published reaches the others too.
        nick = ElementTree.fromstring(f"<nick xmlns='{NICK}'>Carol</nick>")
        await carol.plugin["xep_0060"].publish(c, NICK, payload=nick, timeout=STEP_S)
        before = [await person.stored() for person in (alice, bob, carol)]

        althing(first, "group", "create", team)
        assert althing(second, "group", "add", team, a, b, c, d).count("added to") == 4
        assert await alice.push(b, "both") == ["Friends", team]
        for person, other in [(alice, c), (carol, a), (bob, a)]:
            assert await person.push(other, "both") == [team]
            await person.presence_from(other)
        assert (await asyncio.wait_for(alice.published.get(), STEP_S))["from"] == c
        dave = await Member(third, accounts[3]).arrive()
        assert await dave.stored() == {jid: ("both", [team]) for jid in (a, b, c)}
        await carol.presence_from(d)
        assert "already" in althing(third, "group", "add", team, a)
        assert rows(third, "group", "list") == [{"name": team, "members": 4}]
        members = rows(first, "group", "show", team)[0]["members"]
        assert members == [{"jid": jid, "state": "member"} for jid in (a, b, c, d)]

        althing(first, "user", "delete", d)
        await carol.push(d, "remove")
        add_user(first, "", accounts[3])
        assert rows(second, "user", "show", d)[0]["groups"] == []
        althing(first, "group", "remove", team, c)
        for person, other in [(alice, c), (carol, a)]:
            await person.push(other, "remove")
            await person.presence_from(other, ("unavailable",))
        althing(third, "group", "delete", team)
        await bob.presence_from(a, ("unavailable",))
        assert [await person.stored() for person in (alice, bob, carol)] == before
        assert rows(first, "group", "list") == []
        for person in (alice, bob, carol):
            await person.leave()

    play(story())
    assert len(logged(second, "member added to a group by an operator", "by=", a, team)) == 1
    assert not logged(third, "member added")


def test_mistakes_with_groups_and_bans_are_named(own_node):
    a, b, c = (add_user(own_node, name)[0] for name in "abc")
    althing(own_node, "group", "create", "Team")
    for words, reason in [
        (["group", "create", "a\nb"], "control characters"),
        (["group", "add", "team", a], 'no group "team"'),
        (["group", "delete", "team"], 'no group "team"'),
        (["group", "add", "Team", "a@elsewhere"], "not a domain of this server"),
        (["group", "add", "Team", a, f"nobody@{DOMAIN}", b], "has no account"),
        (["group", "add", "Team", c], "limits.roster_items"),
        (["ban", "add", a], "althing user disable"),
        (["ban", "add", "192.0.2.1", "--for", "soon"], "such as 12h"),
        (["ban", "add", "192.0.2.1", "--reason", "x" * 201], "201 bytes"),
        (["ban", "remove", "192.0.2.1"], "no ban"),
    ]:
        assert reason in althing(own_node, *words, fails=True), words
    assert [row["contacts"] for row in rows(own_node, "user", "list", "--long")] == [1, 1, 0]
    line = json.loads(logged(own_node, "group created")[0])
    assert line["roster_group"] == "Team" and line["span"]["by"]

    # Groups and bans are stored, and the accounts of a stopped server are described too.
    althing(own_node, "ban", "add", "127.200.4.1")
    own_node.end(signal.SIGTERM)
    assert rows(own_node, "user", "show", a)[0]["groups"] == ["Team"]
    althing(own_node, "user", "delete", a)
    own_node.start()
    assert is_refused(own_node, "127.200.4.1")
    althing(own_node, "group", "add", "Team", c)
    assert [row["contacts"] for row in rows(own_node, "user", "list", "--long")] == [1, 1]


def connect(node, port, source, client=None):
    """Connects from `source`. With `client`, a PROXY header names that address."""
    tcp = socket.create_connection((node.address, port), STEP_S, (source, 0))
    if client:
        tcp.sendall(f"PROXY TCP4 {client} {node.address} 4000 {port}\r\n".encode())
    return tcp


class Stream:
    """A client on direct TLS from a chosen address."""

    def __init__(self, node, source, client=None):
        context = ssl.create_default_context(cafile=node.authority)
        self.socket = context.wrap_socket(connect(node, node.c2s_tls, source, client), server_hostname=DOMAIN)
        self.open()

    def exchange(self, text, end):
        self.socket.sendall(text.encode())
        received = ""
        while not re.search(end, received):
            more = self.socket.recv(4096).decode()
            assert more, received
            received += more
        return received

    def open(self):
        streams = "xmlns='jabber:client' xmlns:stream='http://etherx.jabber.org/streams'"
        self.exchange(f"<stream:stream {streams} to='{DOMAIN}' version='1.0'>", "features>$")

    def log_in(self, account, end="</iq>"):
        plain = base64.b64encode(f"\0{account[0].split('@')[0]}\0{account[1]}".encode()).decode()
        self.exchange(f"<auth xmlns='urn:ietf:params:xml:ns:xmpp-sasl' mechanism='PLAIN'>{plain}</auth>", "<success")
        self.open()
        self.exchange("<iq type='set' id='b'><bind xmlns='urn:ietf:params:xml:ns:xmpp-bind'/></iq>", end)
        return self

    def expect(self, text):
        self.exchange("", text)


def is_refused(node, source, client=None):
    with contextlib.suppress(ssl.SSLError, ConnectionError):
        Stream(node, source, client).socket.close()
        return False
    return True


def web_status(node, source, forwarded):
    """The status of a request for host-meta, or None if the connection is closed."""
    request = f"GET /.well-known/host-meta HTTP/1.1\r\nHost: {DOMAIN}\r\nX-Forwarded-For: {forwarded}\r\n\r\n"
    with connect(node, WEB, source) as tcp, contextlib.suppress(ConnectionError):
        tcp.sendall(request.encode())
        if answer := tcp.recv(4096):
            return int(answer.split()[1])
    return None


def test_a_ban_ends_sessions_and_refuses_clients_on_all_nodes(cluster):
    first, second, third = cluster.nodes
    account, inside, outside = add_user(first, "mallory"), "127.200.1.7", "127.200.2.7"
    banned = [Stream(second, inside).log_in(account), Stream(third, BALANCER, inside).log_in(account)]
    other, late = Stream(third, BALANCER, outside).log_in(account), Stream(first, inside)

    said = althing(first, "ban", "add", "127.200.1.9/24", "--for", "2h", "--reason", "spam")
    assert re.fullmatch(r"127.200.1.0/24: banned until \S+; 2 sessions ended\n", said)
    for stream in banned:
        stream.expect("policy-violation.*your address is banned")
    late.log_in(account, "your address is banned")
    other.exchange(f"<iq type='get' id='p' to='{DOMAIN}'><ping xmlns='urn:xmpp:ping'/></iq>", "result")
    for node in cluster.nodes:
        assert is_refused(node, inside) and is_refused(node, BALANCER, inside)
        assert (web_status(node, inside, outside), web_status(node, PROXY, inside)) == (None, 403)
        # Only a trusted proxy can name another client.
        assert web_status(node, outside, inside) not in (None, 403)
    assert [(row["network"], row["reason"]) for row in rows(third, "ban", "list")] == [("127.200.1.0/24", "spam")]
    assert len(logged(first, "address banned by an operator", "by=", "127.200.1.0/24", "spam")) == 1
    althing(second, "ban", "remove", "127.200.1.0/24")
    assert not [node for node in cluster.nodes if is_refused(node, inside)]

    # The ban of a network with the proxies does not concern their clients.
    althing(first, "ban", "add", "127.200.0.0/24")
    assert not is_refused(second, BALANCER, outside) and web_status(second, PROXY, outside) not in (None, 403)
    althing(first, "ban", "add", "127.200.0.0/24", "--for", "1s")
    until(lambda: not is_refused(second, "127.200.0.9") and not rows(third, "ban", "list"))


def test_accounts_are_described_and_a_new_password_can_end_their_sessions(cluster):
    first, second, third = cluster.nodes
    account, idle = add_user(first, "erin"), add_user(first, "idle")[0]
    jid = account[0]
    althing(first, "user", "disable", idle)
    streams = [Stream(node, "127.200.3.1").log_in(account) for node in (second, third)]
    until(lambda: (row := rows(first, "user", "show", jid)[0])["last_login"] and row["sessions"] == 2)
    listed = {row["jid"]: row for row in rows(first, "user", "list", "--long")}
    assert [listed[idle][key] for key in ("disabled", "last_login", "sessions", "contacts")] == [True, None, 0, 0]
    assert re.search(r"state: +enabled\nlast login: +20\S+\nsessions: +2\n", althing(first, "user", "show", jid))

    # Scripts get only the addresses, and a terminal gets the table.
    assert althing(first, "user", "list", "--disabled") == f"{idle}\n"
    assert rows(first, "user", "list", "--disabled") == [{"jid": idle}]
    reader, terminal = pty.openpty()
    subprocess.run(command(first, "user", "list", "--disabled"), stdout=terminal, check=True, timeout=STEP_S)
    os.close(terminal)
    with open(reader, "rb") as shown:
        assert b"LAST LOGIN" in shown.readline() and shown.readline().split()[:2] == [idle.encode(), b"disabled"]

    althing(first, "user", "passwd", jid, "--password-stdin", stdin="the second one")
    assert rows(first, "user", "show", jid)[0]["sessions"] == 2
    said = althing(first, "user", "passwd", jid, "--password-stdin", "--end-sessions", stdin="the third one")
    assert "2 sessions ended" in said
    for stream in streams:
        stream.expect("the password was changed")
    Stream(second, "127.200.3.1").log_in((jid, "the third one"))
    assert len(logged(first, "password changed by an operator", "by=", jid)) == 2
    assert "third one" not in first.log


def test_ad_hoc_commands_name_the_administrator_in_the_log_and_know_the_last_login(cluster):
    node = cluster.nodes[1]
    root, account = Stream(node, "127.200.3.1").log_in(add_user(node, "", ADMIN)), add_user(node, "frank")
    jid = account[0]

    def run(name):
        begin = f"<iq type='set' id='c' to='{DOMAIN}'><command xmlns='http://jabber.org/protocol/commands'"
        begin += f" node='http://jabber.org/protocol/admin#{name}'"
        session = re.search(r"sessionid=(\S+?['\"])", root.exchange(f"{begin}/></iq>", "</iq>"))[1]
        form = f"<x xmlns='jabber:x:data' type='submit'><field var='accountjids'><value>{jid}</value></field></x>"
        return root.exchange(f"{begin} sessionid={session}>{form}</command></iq>", "</iq>")

    session = Stream(cluster.nodes[0], "127.200.3.1").log_in(account)
    run("disable-user")
    session.expect("disabled")
    assert len(logged(node, "account disabled by an administrator", f"by={ADMIN[0]}/", jid)) == 1
    until(lambda: (row := rows(node, "user", "show", jid)[0])["last_login"] and not row["sessions"])
    assert re.search(r"lastlogin[^>]*><value>20", run("get-user-lastlogin"))
