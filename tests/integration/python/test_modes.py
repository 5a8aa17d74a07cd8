"""Private mode and team mode: `althing mode`, the refusal of OMEMO, and the order on the invitation pages."""

import contextlib
import http.client
import json
import os
import pty
import subprocess
import urllib.parse

import pytest
from slixmpp.exceptions import IqError

from harness.api import API, Api
from harness.client import Client
from harness.endpoint import DOMAIN, Account
from harness.node import Cluster, Node
from harness.omemo import OmemoClient
from harness.pep import PUBSUB
from harness.postgres import both_stores, store_config
from harness.released import Node07, needs_0_7
from harness.slix import SlixClient, befriend
from harness.wait import TIMEOUT_S
from harness.xmpp import outcome

OTHER = "other.test"
CONFIG = f'xmpp.domains = ["{DOMAIN}", "{OTHER}"]\ninvitations.enabled = true\nweb.chat = true\n'
OLD, NEW = "eu.siacs.conversations.axolotl", "urn:xmpp:omemo:2"
LISTS = {
    f"{OLD}.devicelist": f"<list xmlns='{OLD}'><device id='1'/></list>",
    f"{NEW}:devices": f"<devices xmlns='{NEW}'><device id='1'/></devices>",
}
BUNDLES = {f"{OLD}.bundles:1": f"<bundle xmlns='{OLD}'/>", f"{NEW}:bundles": f"<bundle xmlns='{NEW}'/>"}
NOTE = "<note xmlns='urn:example:notes'/>"
EXPLANATION = "Turn off OMEMO"


@pytest.fixture
def node(tmp_path):
    with store_config() as store, Node(tmp_path, store + API + CONFIG) as started:
        yield started


def online(node, account):
    client = Client(node).open().log_in(account)
    client.send("<presence/>")
    client.sync()
    return client


def publish(client, name, payload):
    return client.ask(
        "set", f"<pubsub xmlns='{PUBSUB}'><publish node='{name}'><item>{payload}</item></publish></pubsub>"
    )


def publish_keys(client):
    return {outcome(publish(client, name, payload)) for name, payload in (LISTS | BUNDLES).items()}


def read(client, name):
    return client.ask("get", f"<pubsub xmlns='{PUBSUB}'><items node='{name}'/></pubsub>")


def encrypted(to, namespace, kind="chat"):
    content = f"<body>secret</body><encrypted xmlns='{namespace}'><payload>AA</payload></encrypted>"
    return f"<message type='{kind}' to='{to}'>{content}</message>"


def fetch(node, path, agent="Android", **form):
    with contextlib.closing(http.client.HTTPConnection(DOMAIN)) as connection:
        connection.sock = node.secure(node.connect(node.web_tls))
        connection.request("POST" if form else "GET", path, urllib.parse.urlencode(form) or None, {"User-Agent": agent})
        return connection.getresponse().read().decode()


def invitation_pages(node, name):
    """The page that a phone opens, and the page after its form."""
    path = urllib.parse.urlparse(node.rows("invite", "--user", f"{name}@{DOMAIN}")[0]["url"]).path
    return fetch(node, path), fetch(node, path, username=name, password="a long password")


def answer_on_terminal(node, answer):
    keyboard, terminal = pty.openpty()
    try:
        os.write(keyboard, f"{answer}\n".encode())
        command = node.command("mode", "team")
        done = subprocess.run(command, stdin=terminal, stderr=terminal, stdout=subprocess.PIPE, timeout=TIMEOUT_S)
        return done.returncode, os.read(keyboard, 4096).decode()
    finally:
        os.close(keyboard)
        os.close(terminal)


def test_team_mode_removes_and_refuses_omemo_until_the_switch_back(node):
    ann = online(node, node.add_user("ann"))
    ben = online(node, node.add_user("ben"))
    assert node.run("mode").startswith("private mode")
    assert publish_keys(ann) == {"result"} and outcome(publish(ann, "urn:example:notes", NOTE)) == "result"

    assert "(users: 1). Pass --yes" in node.run("mode", "team", fails=True)
    assert node.run("mode").startswith("private mode")
    assert all(read(ann, name).find(".//{*}device") is not None for name in LISTS)

    assert node.rows("mode", "team", "--yes") == [{"private": [], "team": [DOMAIN, OTHER], "cleared_users": 1}]
    for name in LISTS:
        assert [len(payload) for payload in read(ann, name).findall(".//{*}item/*")] == [0]
    assert {outcome(read(ann, name)) for name in BUNDLES} == {"item-not-found"}
    assert read(ann, "urn:example:notes").find(".//{*}note") is not None
    assert publish_keys(ann) == {"not-allowed"} and outcome(publish(ann, "urn:example:notes", NOTE)) == "result"
    for namespace in (OLD, NEW):
        ann.send(encrypted(ben.jid, namespace))
        assert EXPLANATION in ann.message().findtext("{*}error/{*}text")
    ann.chat(ben.jid, "plain")
    assert ben.body() == "plain"
    assert node.rows("mode", "team")[0]["cleared_users"] == 0

    assert node.run("mode", "private").startswith("private mode")
    assert publish_keys(ann) == {"result"}
    ann.send(encrypted(ben.jid, NEW))
    assert ben.body() == "secret"


@pytest.mark.gate
def test_the_pages_lead_with_apps_or_with_the_web_chat(node):
    landing, ready = invitation_pages(node, "ann")
    assert landing.index("Install a chat app") < landing.index("cannot read encrypted") < landing.index("<form")
    assert (
        ready.index("Install a chat app") < ready.index("Chat in your browser") < ready.index("cannot read encrypted")
    )
    assert "teamMode" not in json.loads(fetch(node, "/chat/settings.json"))

    node.run("mode", "team")
    landing, ready = invitation_pages(node, "ben")
    assert "chat in your browser" in landing and "<details" not in landing and "Install a chat app" not in landing
    assert ready.index("Chat in your browser") < ready.index("Install a chat app") < ready.index("turn it off")
    assert "cannot read encrypted" not in landing + ready
    assert json.loads(fetch(node, "/chat/settings.json"))["teamMode"]


@pytest.mark.slow
def test_a_terminal_is_asked_and_disabled_users_lose_their_keys_too(node):
    account = node.add_user("ann")
    assert publish_keys(online(node, account)) == {"result"}
    node.run("user", "disable", account.jid)
    code, question = answer_on_terminal(node, "n")
    assert code == 1 and account.jid in question and node.run("mode").startswith("private mode")
    assert answer_on_terminal(node, "y")[0] == 0
    node.run("user", "enable", account.jid)
    assert {outcome(read(online(node, account), name)) for name in BUNDLES} == {"item-not-found"}


@pytest.mark.slow
def test_the_mode_follows_the_bundled_plugin(node, tmp_path):
    (own := tmp_path / "team-mode.js").write_text("export const manifest = { api: 1 }; export default () => {};")
    node.run("plugin", "add", own)
    assert node.run("mode", "private").startswith("private mode") and node.rows("plugin", "list")

    node.run("plugin", "add", "team-mode", "--domain", OTHER)
    assert node.rows("mode")[0]["team"] == [OTHER]
    assert publish_keys(online(node, node.add_user("ann"))) == {"result"}
    node.run("plugin", "disable", "team-mode")
    assert node.rows("mode")[0]["team"] == []
    assert node.rows("mode", "team", "--yes")[0]["team"] == [DOMAIN, OTHER]


@pytest.mark.slow
def test_an_encrypted_group_continues_in_plain_text_and_admits_a_bot(node, tmp_path):
    room, bot = f"hall@conference.{DOMAIN}", f"helper@{DOMAIN}"
    account, api = node.add_user("ann"), Api(node)
    node.run("room", "create", room, "--owner", account.jid, "membersonly=true")
    (source := tmp_path / "helper.js").write_text(
        f'export const manifest = {{ api: 1 }}; export default (plugin) => plugin.bot({{ user: "{bot}" }}, () => {{}});'
    )
    node.run("plugin", "add", source)
    ann = Client(node).open().log_in(account)
    ann.send(f"<presence to='{room}/Ann'><x xmlns='http://jabber.org/protocol/muc'/></presence>")
    ann.wait_for("{*}subject")
    ann.send(encrypted(room, OLD, "groupchat"))
    assert ann.body() == "secret"
    assert api.request("PUT", f"/v1/rooms/{room}/members/{bot}", {}).error == "conflict"

    node.run("mode", "team")
    ann.send(encrypted(room, OLD, "groupchat"))
    assert EXPLANATION in ann.message().findtext("{*}error/{*}text")
    ann.send(f"<message type='groupchat' to='{room}'><body>plain</body></message>")
    assert ann.body() == "plain"
    api.put(f"/v1/rooms/{room}/members/{bot}", {})


@pytest.mark.slow
def test_init_starts_in_team_mode_and_a_restore_keeps_it(tmp_path):
    node = Node(tmp_path / "first", CONFIG)
    own = ["--certificate", node.certificate, "--key", node.key, "--data-dir", node.directory / "data"]
    assert "team mode" in node.run("init", DOMAIN, "--team", "--replace", "--password-stdin", *own, stdin="secret")
    node.configure()
    with node:
        assert publish_keys(online(node, Account(f"admin@{DOMAIN}", "secret"))) == {"not-allowed"}
        node.run("backup", tmp_path / "backup")
    restored = Node(tmp_path / "second", CONFIG)
    restored.run("restore", tmp_path / "backup")
    with restored:
        assert restored.run("mode").startswith("team mode")


@pytest.mark.slow
@needs_0_7
def test_an_upgrade_keeps_private_mode(tmp_path):
    with Node07(tmp_path) as node:
        account = node.add_user("ann")
        assert publish_keys(online(node, account)) == {"result"}
        node.change_release(is_upgraded=True)
        node.until_ready()
        assert node.run("mode").startswith("private mode")
        assert {outcome(read(online(node, account), name)) for name in BUNDLES} == {"result"}
        assert node.rows("mode", "team", "--yes")[0]["cleared_users"] == 1
        assert publish_keys(online(node, account)) == {"not-allowed"}


@pytest.mark.slow
@pytest.mark.parametrize("store", both_stores())
def test_real_omemo_clients_on_other_nodes_learn_of_the_switch(tmp_path, run_async, store):
    async def conversation(nodes):
        accounts = [nodes[0].add_user(name) for name in ("alice", "bob")]
        clients = [await SlixClient(node, account).log_in() for node, account in zip(nodes, accounts)]
        await befriend(*clients)
        for client in clients:
            await client.log_out()
        alice, bob = [await OmemoClient(node, account).log_in() for node, account in zip(nodes, accounts)]
        await alice.learn_devices()
        await bob.learn_devices()
        assert await alice.exchange("before", bob) == "before"

        nodes[2].run("mode", "team", "--yes")
        while not await is_inactive(alice, bob):
            await alice.learn_devices()
        await alice.log_out()
        await bob.log_out()
        again = OmemoClient(nodes[0], accounts[0])
        with pytest.raises(IqError) as refused:
            await again.log_in()
        assert EXPLANATION in refused.value.text
        await SlixClient.log_out(again)

    async def is_inactive(client, contact):
        devices = await client.sessions.get_device_information(contact.boundjid.bare)
        return not any(is_active for device in devices for _, is_active in device.active)

    with store_config(store) as config, Cluster(tmp_path, config) as cluster:
        run_async(conversation(cluster.nodes))
