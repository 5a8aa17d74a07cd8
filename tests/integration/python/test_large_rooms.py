"""A large room visits only its members with a device, and misses none of them (promise 11)."""

import pytest

from harness.api import API, Api
from harness.client import Client
from harness.endpoint import DOMAIN
from harness.large_room import PushService, add_members, create_crowd, register_phone
from harness.node import Cluster, Node
from harness.postgres import both_stores, store_config
from harness.released import ReleasedNode, needs_release
from harness.wait import until
from harness.xmpp import PING

ROOM = f"all@conference.{DOMAIN}"
READS = 'althing_storage_duration_seconds_count{op="read"}'
# Without the index, a round takes one read for each 32 members.
CROWD, CROWD_READS = 320, 10


class Site:
    """A large and a small room. The members in `waiting` have no phone yet."""

    def __init__(self, nodes):
        self.nodes, self.api, self.small = nodes, Api(nodes[0]), f"few@conference.{DOMAIN}"
        self.phones, self.waiting = [], [nodes[0].add_user("phone") for _ in range(6)]
        users = [account.jid for account in self.waiting]
        add_members(self.api, self.small, users)
        add_members(self.api, ROOM, create_crowd(self.api, CROWD) + users)
        self.connect()

    def connect(self):
        self.api, self.service = Api(self.nodes[0]), PushService(self.nodes[0])

    def post(self, room=ROOM):
        """Returns the number of reads until all phones are notified."""
        before = sum(node.metric(READS) for node in self.nodes)
        self.api.post("/v1/messages", {"from": room, "to": room, "body": "hello"})
        self.service.expect(*self.phones)
        return sum(node.metric(READS) for node in self.nodes) - before

    def check_new_phone(self, node):
        self.phones.append(self.waiting.pop())
        register_phone(node, self.phones[-1])
        self.post()

    def check_cost(self):
        # Periodic jobs read too, so the cheapest round counts.
        limit = min(self.post(self.small) for _ in range(3)) + CROWD_READS / 2
        until(lambda: self.post() < limit, "the large room reads no more than the small one")

    def check_new_member(self, node):
        self.phones.append(node.add_user("phone"))
        register_phone(node, self.phones[-1])
        for room in (self.small, ROOM):
            add_members(self.api, room, [self.phones[-1].jid])
        self.post()


@pytest.mark.gate
def test_members_without_a_device_cost_no_reads(tmp_path):
    with store_config() as store, Node(tmp_path, store + API) as node:
        site = Site([node])
        site.check_new_phone(node)
        site.check_cost()
        site.check_new_phone(node)
        site.check_new_member(node)


@pytest.mark.slow
@pytest.mark.parametrize("store", both_stores())
def test_new_phones_are_alerted_on_any_node_and_after_a_crash_or_a_restore(tmp_path, store):
    with store_config(store) as config, Cluster(tmp_path / "old", config + API) as cluster:
        site = Site(cluster.nodes)
        site.check_new_phone(cluster.nodes[0])
        site.check_cost()
        for node in cluster.nodes:
            site.check_new_phone(node)
        cluster.end()
        cluster.start()
        site.connect()
        site.check_new_phone(cluster.nodes[1])
        site.check_new_member(cluster.nodes[2])
        cluster.nodes[0].run("backup", tmp_path / "backup")
    with store_config(store) as config, Node(tmp_path / "new", config + API) as node:
        node.run("restore", tmp_path / "backup")
        site.nodes = [node]
        site.connect()
        site.check_new_phone(node)
        site.check_cost()


@needs_release
@pytest.mark.slow
@pytest.mark.parametrize("store", both_stores())
def test_phones_are_alerted_during_and_after_a_rolling_upgrade(tmp_path, store):
    with store_config(store) as config, Cluster(tmp_path, config + API, kind=ReleasedNode) as cluster:
        site = Site(cluster.nodes)
        for node in cluster.nodes:
            site.check_new_phone(node)
            site.service.client.close()
            node.change_release(is_upgraded=True)
            cluster.start()
            site.connect()
        site.check_cost()
        site.check_new_phone(cluster.nodes[1])
        site.check_new_member(cluster.nodes[2])


@pytest.mark.slow
def test_a_room_with_far_more_members_than_sessions_reports_activity_only_to_members(tmp_path):
    with Node(tmp_path, API) as node:
        api, accounts, other = Api(node), [node.add_user(), node.add_user()], f"other@conference.{DOMAIN}"
        add_members(api, ROOM, [accounts[0].jid, *create_crowd(api, 1_100)])
        add_members(api, other, [accounts[1].jid])
        clients = [Client(node).open().log_in(account) for account in accounts]
        for client in clients:
            client.send("<presence/>", f"<presence to='conference.{DOMAIN}'><rai xmlns='urn:xmpp:rai:0'/></presence>")
            client.ask("get", PING)
        for client, room in zip(clients, (ROOM, other)):
            api.post("/v1/messages", {"from": room, "to": room, "body": "hello"})
            assert client.wait_for("{*}rai/{*}activity[@id]").findtext("*/{*}activity") == room
