"""Promise 25 on the manual's Patroni recipe: a database failover only delays chats."""

import concurrent.futures
import contextlib
import re
import threading
import time
from collections.abc import Iterator
from xml.etree.ElementTree import Element, tostring

import pytest
from patroni_lab import RECOVERY_TIMEOUT_S, Patroni

from harness import xmpp
from harness.api import API, Api
from harness.client import Client
from harness.node import Cluster, Node
from harness.wait import TIMEOUT_S, until

MIB = 1 << 20
OUTAGE_S = 150
# Longer than the leader lock lasts.
ETCD_OUTAGE_S = 45
CHAT_INTERVAL_S = 2
# A client would reconnect if a ping or an acknowledgement request took longer.
MAX_RESPONSE_S = 20
# For each node.
FLOOD_BYTES, MAX_GROWTH_BYTES = 128 * MIB, 32 * MIB


class User:
    """A client with stream management that keeps pinging, and sending numbered chats to a contact and a room."""

    def __init__(self, node: Node, room: str) -> None:
        self.account, self.room = node.add_user(), room
        self.client = Client(node).open().log_in(self.account)
        join = f"<presence to='{room}/{self.account.user}'><x xmlns='http://jabber.org/protocol/muc'/></presence>"
        self.client.send("<presence/>", join)
        self.client.wait_for("{*}subject")
        self.client.send(xmpp.ENABLE)
        self.client.next("enabled", skip=("presence",))
        self.sent: list[str] = []
        self.received: dict[str, list[str]] = {"chat": [], "groupchat": []}
        self.handled = self.stanzas_sent = self.acknowledged = 0
        # The times of the pending requests, by the name of their response.
        self.pending: dict[str, float] = {}
        self.slowest_response_s = 0.0

    def run(self, contact: "User", is_quiet: threading.Event, is_done: threading.Event) -> None:
        with self.client.socket:
            while not is_done.is_set():
                if not is_quiet.is_set():
                    self.send_chats(contact)
                if "a" not in self.pending:
                    self.pending["a"] = time.monotonic()
                    self.client.send(f"<r xmlns='{xmpp.SM}'/>")
                next_chat = time.monotonic() + CHAT_INTERVAL_S
                while (element := self.client.poll(next_chat - time.monotonic())) is not None:
                    self.handle(element)
                for name, since in self.pending.items():
                    assert time.monotonic() - since < MAX_RESPONSE_S, f"{self.account.user} is waiting for <{name}/>"
            self.client.close()

    def send_chats(self, contact: "User") -> None:
        text = f"{self.account.user} {len(self.sent)}"
        self.sent.append(text)
        self.send(xmpp.chat(contact.account.jid, text))
        self.send(f"<message to='{self.room}' type='groupchat'><body>{text}</body></message>")
        if "iq" not in self.pending:
            self.pending["iq"] = time.monotonic()
            self.send(xmpp.iq("get", xmpp.PING, self.client.domain))

    def send(self, stanza: str) -> None:
        self.stanzas_sent += 1
        self.client.send(stanza)

    def handle(self, element: Element) -> None:
        name, kind = xmpp.name(element), element.get("type", "")
        assert "error" not in (name, kind), tostring(element)
        is_removed = kind == "unavailable" and element.get("from") == f"{self.room}/{self.account.user}"
        assert not is_removed, tostring(element)
        self.handled += name in ("message", "presence", "iq")
        if name == "r":
            self.client.send(f"<a xmlns='{xmpp.SM}' h='{self.handled}'/>")
        elif name == "a":
            assert self.acknowledged <= int(element.attrib["h"]) <= self.stanzas_sent
            self.acknowledged = int(element.attrib["h"])
        elif body := element.findtext("{*}body"):
            self.received[kind].append(body)
        if kind == "get":
            self.send(xmpp.iq("result", "", element.get("from"), element.attrib["id"]))
        elif name == "iq" or name in self.pending:
            self.slowest_response_s = max(self.slowest_response_s, time.monotonic() - self.pending.pop(name))

    def own(self, texts: list[str]) -> list[str]:
        return [text for text in texts if text.startswith(f"{self.account.user} ")]


class Conversation:
    """One user on each node. Each writes to the next one, and all share a room."""

    def __init__(self, cluster: Cluster) -> None:
        self.nodes, self.api = cluster.nodes, Api(cluster.nodes[0])
        self.room = f"room{time.monotonic_ns()}@conference.localhost"
        self.api.put(f"/v1/rooms/{self.room}", {"options": {"members_only": False}})
        self.users = [User(node, self.room) for node in self.nodes]
        self.contacts = dict(zip(self.users, self.users[1:] + self.users[:1]))
        self.threads: list[concurrent.futures.Future[None]] = []

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        """The users chat before, during and after the block. Then all messages are checked."""
        is_quiet, is_done = threading.Event(), threading.Event()
        with concurrent.futures.ThreadPoolExecutor(len(self.users)) as pool:
            self.threads = [pool.submit(user.run, self.contacts[user], is_quiet, is_done) for user in self.users]
            try:
                self.until_delivered()
                yield
                self.until_delivered()
                is_quiet.set()
                until(lambda: self.is_delivered([len(user.sent) for user in self.users]), "the last chats arrive")
                until(lambda: all(it.acknowledged == it.stanzas_sent for it in self.users), "all is acknowledged")
            finally:
                is_done.set()
        self.check_messages()

    def raise_failures(self) -> None:
        for thread in self.threads:
            if thread.done():
                thread.result()

    def is_delivered(self, counts: list[int]) -> bool:
        self.raise_failures()
        return all(
            f"{sender.account.user} {count - 1}" in texts
            for sender, count in zip(self.users, counts)
            for texts in (self.contacts[sender].received["chat"], *(it.received["groupchat"] for it in self.users))
        )

    def until_delivered(self) -> None:
        """Waits until each user's next chats have arrived."""
        counts = [len(user.sent) + 1 for user in self.users]
        until(lambda: self.is_delivered(counts), "chats are being delivered", RECOVERY_TIMEOUT_S)

    def continue_for(self, seconds: float) -> None:
        concurrent.futures.wait(self.threads, seconds, concurrent.futures.FIRST_EXCEPTION)
        self.raise_failures()

    def archive(self, owner: str) -> list[str]:
        return [item["body"] for item in self.api.items(f"/v1/{owner}/messages", order="oldest_first")]

    def check_messages(self) -> None:
        self.raise_failures()
        history = self.archive(f"rooms/{self.room}")
        for user, contact in self.contacts.items():
            print(f"{2 * len(user.sent)} chats sent; the slowest response took {user.slowest_response_s:.1f} s")
            assert contact.received["chat"] == user.sent
            assert user.received["groupchat"] == history
            assert user.own(history) == user.sent
            for owner in (user, contact):
                assert user.own(self.archive(f"users/{owner.account.jid}")) == user.sent
        assert not any(node.metric("althing_database_lost_commits_total") for node in self.nodes)


@pytest.fixture(scope="module")
def patroni(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Patroni]:
    patroni = Patroni(tmp_path_factory.mktemp("patroni"))
    with patroni.running():
        yield patroni


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory, patroni: Patroni) -> Iterator[Cluster]:
    config = f'{API}storage = {{ backend = "postgres", url = "{patroni.url}" }}'
    with Cluster(tmp_path_factory.mktemp("nodes"), config) as cluster:
        yield cluster


@pytest.fixture
def conversation(patroni: Patroni, cluster: Cluster) -> Conversation:
    patroni.until_healthy()
    cluster.start()
    return Conversation(cluster)


def test_the_recipe_is_durable(cluster: Cluster) -> None:
    for node in cluster.nodes:
        node.until_metric("althing_database_durable")
    assert re.search("ok +durability|durability +ok", cluster.nodes[0].run("check", "database"))


def test_a_switchover(patroni: Patroni, conversation: Conversation) -> None:
    old = patroni.until_primary()
    with conversation.running():
        old.request("switchover", {"leader": old.name}, TIMEOUT_S)
        patroni.until_primary(other_than=old)


def test_a_killed_primary(patroni: Patroni, conversation: Conversation) -> None:
    with conversation.running(), patroni.until_primary().killed():
        conversation.until_delivered()


def test_a_frozen_primary(patroni: Patroni, conversation: Conversation) -> None:
    old = patroni.until_primary()
    with conversation.running():
        with old.frozen():
            conversation.until_delivered()
        # It wakes up as a second primary, with statements in its sockets.
        assert patroni.until_healthy() is not old


def flood(client: Client) -> None:
    """Sends chats until the node stops reading."""
    stanza, client.timeout_s = xmpp.chat(client.jid, "x" * 32_000), 10
    with contextlib.suppress(TimeoutError):
        for _ in range(FLOOD_BYTES // len(stanza)):
            client.send(stanza)


# Promise 25.
def test_a_long_outage_beside_a_flood(patroni: Patroni, cluster: Cluster, conversation: Conversation) -> None:
    flooders = [Client(node).open().log_in(node.add_user()) for node in cluster.nodes]
    memory = lambda: [node.metric("process_resident_memory_bytes") for node in cluster.nodes]
    with conversation.running():
        with contextlib.ExitStack() as outage:
            # Patroni's timing varies by more than the 30 s that the nodes have to spare. So it promotes a standby as
            # usual, but no host accepts writes until the time is up.
            old = patroni.until_primary()
            outage.enter_context(old.killed())
            began, before = time.monotonic(), memory()
            for standby in set(patroni.members) - {old}:
                outage.enter_context(standby.read_only())
            for client in flooders:
                outage.callback(client.drop)
                flood(client)
            conversation.continue_for(began + OUTAGE_S - time.monotonic())
            growth = max(after - earlier for after, earlier in zip(memory(), before))
            assert not any(node.metric("althing_database_up") for node in cluster.nodes)
        conversation.until_delivered()
        print(f"chats waited for {time.monotonic() - began:.0f} s; memory grew by {growth / MIB:.0f} MiB")
    assert growth < MAX_GROWTH_BYTES


def test_chats_continue_without_etcd(patroni: Patroni, conversation: Conversation) -> None:
    with conversation.running(), patroni.etcd.killed():
        conversation.continue_for(ETCD_OUTAGE_S)
        conversation.until_delivered()
