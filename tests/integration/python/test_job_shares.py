"""Background jobs read each row once, however many nodes there are, and all nodes share the work."""

import contextlib
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness.api import API, Api
from harness.client import Client, session
from harness.endpoint import DOMAIN
from harness.node import SECRET, Cluster, free_address
from harness.postgres import SCANNED_ROWS, Postgres, both_stores
from harness.released import ReleasedNode, needs_release
from harness.wait import TIMEOUT_S, until
from harness.xmpp import ENABLE, SM, bind2, outcome

pytestmark = pytest.mark.slow

ACCOUNTS, ROOMS, OUTBOXES, PHONES = 400, 300, 30, 12
SERVICE = f"gateway.{DOMAIN}"
# Many nodes on a busy machine must not lose each other, because each loss adds a scan.
TIMEOUTS = {"heartbeat_ms": 1000, "election_ms": 4000, "suspend_ms": 14000, "close_ms": 30000, "down_ms": 40000}
EXPIRY_TIMEOUT_S = 120 + TIMEOUT_S


def total(nodes, series):
    return sum(sum(node.samples(series)) for node in nodes)


def by_id(nodes):
    ids = {member["name"]: member["id"] for member in nodes[0].members()}
    return sorted(nodes, key=lambda node: ids[node.settings["node"]["name"]])


def last_round(node, job):
    return total([node], f'althing_job_last_success_timestamp_seconds{{task="{job}"}}')


def until_next_round(node, job, after=None):
    after = last_round(node, job) if after is None else after
    until(lambda: last_round(node, job) > after, f"a round of {job}", EXPIRY_TIMEOUT_S)


def new_cluster(directory, config="", **options):
    """All remote domains have an address at which nothing listens, so their outboxes stay."""
    hosts = f'hosts = ["remote.test={free_address()}:5269"]'
    config += f'federation = {{ enabled = true, listen = ["{{address}}:5269"], listen_tls = [], {hosts} }}\n'
    cluster = Cluster(directory, API + config, **options)
    for node in cluster.nodes:
        node.settings["cluster"] |= TIMEOUTS
        node.configure()
    return cluster


def populate(node, accounts, rooms):
    api = Api(node)
    users = [f"user{number}@{DOMAIN}" for number in range(accounts)]
    recipients = [f"far@s{number}.remote.test" for number in range(OUTBOXES)] + users[OUTBOXES:]

    def add_user(user, to):
        api.put(f"/v1/users/{user}", {"password": "a long password"})
        api.post("/v1/messages", {"from": user, "to": to, "body": "hello"})

    with ThreadPoolExecutor(8) as pool:
        list(pool.map(add_user, users, recipients))
        list(pool.map(lambda number: api.put(f"/v1/rooms/room{number}@conference.{DOMAIN}", {}), range(rooms)))
    return api, users


def until_outboxes_are_served(nodes):
    until(lambda: total(nodes, "althing_s2s_outbox_messages ") == OUTBOXES, "each outbox has one node")


@pytest.mark.parametrize("store", both_stores())
def test_nine_nodes_read_no_more_rows_than_three(tmp_path, store):
    with contextlib.ExitStack() as stack:
        config, database = "", None
        if store == "postgres":
            settings = ("fsync = off", "max_connections = 300", "shared_preload_libraries = pg_stat_statements")
            database = stack.enter_context(Postgres(free_address(), *settings))
            database.sql("CREATE DATABASE chat; CREATE EXTENSION pg_stat_statements")
            config += f'storage = {{ backend = "postgres", url = "{database.url("chat")}" }}\n'
        cluster = new_cluster(tmp_path, config, size=10)
        nodes, cluster.nodes = cluster.nodes, cluster.nodes[:3]
        stack.enter_context(cluster)
        populate(nodes[0], ACCOUNTS, ROOMS)

        def rows_read():
            # This takes longer than the update of the metric.
            for _ in range(2):
                until_next_round(nodes[0], "outboxes")
            if database:
                return int(database.sql(SCANNED_ROWS))
            return total(cluster.nodes, "althing_storage_scanned_rows_total ")

        counts = {}
        for size in (3, 9):
            # Each count covers one minute, with a round of expiry and the crash of an additional node.
            cluster.nodes = nodes[: size + 1]
            for node in cluster.nodes:
                if not node.process:
                    node.start()
            # IDs are random. If the first node crashed, its successor would search all archives for future times.
            first = by_id(cluster.nodes)[0]
            additional = cluster.nodes.pop(-2 if cluster.nodes[-1] is first else -1)
            until_next_round(first, "message_expiry")
            before = rows_read()
            rounds = {job: last_round(first, job) for job in ("rooms", "message_expiry")}
            additional.end()
            for job, last in rounds.items():
                until_next_round(first, job, last)
            counts[size] = rows_read() - before
            until_outboxes_are_served(cluster.nodes)
        print(f"rows read on {store}, by number of nodes: {counts}")
        assert counts[3] >= ACCOUNTS + ROOMS + OUTBOXES
        # If every node lists the rows, the factor is 2.5.
        assert counts[9] <= 1.3 * counts[3]


def add_phone(node):
    account = node.add_user("phone")
    phone = session(node, account, bind2())
    assert (
        outcome(phone.ask("set", f"<enable xmlns='urn:xmpp:push:0' jid='{SERVICE}' node='{account.jid}'/>")) == "result"
    )
    phone.send(ENABLE)
    phone.next("enabled")
    # The acknowledgement shows that the stream's record is stored.
    phone.send("<presence/>", f"<r xmlns='{SM}'/>")
    until(lambda: phone.receive().get("h") == "1", "the acknowledgement")
    return account.jid, phone


def receive_wakeups(service, count):
    woken = set()
    while len(woken) < count:
        push = service.next("iq")
        service.send(f"<iq type='result' id='{push.get('id')}' from='{SERVICE}' to='{push.get('from')}'/>")
        woken.add(push.find(".//{*}publish").get("node"))
    return woken


def until_archives_expire(nodes, api, users):
    archives = lambda: (api.items(f"/v1/users/{user}/messages") for user in users)
    assert all(archives())
    for node in nodes:
        node.configure("archive.max_bytes_per_user = 1")
        node.run("reload")
    until(lambda: not any(archives()), "expiry", EXPIRY_TIMEOUT_S)


def test_all_nodes_wake_phones_and_take_over_from_a_lost_one(tmp_path):
    with new_cluster(tmp_path, size=5) as cluster:
        *survivors, crashed = cluster.nodes
        api, users = populate(survivors[0], OUTBOXES, 0)
        service = Client(survivors[0], "component", SERVICE).handshake(SECRET)
        phones = dict(add_phone(crashed) for _ in range(PHONES))
        crashed.end()
        assert receive_wakeups(service, PHONES) == set(phones)
        share = PHONES // len(survivors)
        for node in survivors:
            node.until_metric('althing_push_total{outcome="sent"}', lambda sent: sent == share)

        # Nobody knows whether a lost node has sent its notifications.
        lost = by_id(survivors[1:])[-1]
        survivors.remove(lost)
        lost.end()
        assert receive_wakeups(service, share) < set(phones)
        until_outboxes_are_served(survivors)
        until_archives_expire(survivors, api, users)


@needs_release
@pytest.mark.parametrize("old", [0, 1], ids=["the first node is old", "another node is old"])
def test_all_shares_are_done_during_an_upgrade(tmp_path, old):
    with new_cluster(tmp_path, kind=ReleasedNode) as cluster:
        *survivors, crashed = by_id(cluster.nodes)
        for node in (survivors[1 - old], crashed):
            node.change_release(True)
            cluster.start()
        api, users = populate(survivors[0], OUTBOXES, 0)
        service = Client(survivors[0], "component", SERVICE).handshake(SECRET)
        phones = dict(add_phone(crashed) for _ in range(PHONES))
        crashed.end()
        assert receive_wakeups(service, PHONES) == set(phones)
        until_outboxes_are_served(survivors)
        until_archives_expire(survivors, api, users)
