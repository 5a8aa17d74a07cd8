"""A wrong system clock deletes nothing, is reported, and leaves no future times behind (docs/operators/clocks.md)."""

import datetime
import signal
import time

import pytest

from harness.api import API, Api
from harness.certificates import server_names
from harness.clock import FakeClock
from harness.health import until_condition
from harness.node import Cluster, Node
from harness.postgres import store_config
from harness.wait import TIMEOUT_S, eventually, until

HOUR, DAY = 3600, 86400
ANN, ROOM = "ann@localhost", "team@conference.localhost"
# Enough that each node's share of the expiry almost certainly includes one.
USERS = [f"user{number}@localhost" for number in range(12)]
ARCHIVES = [f"/v1/rooms/{ROOM}/messages", *(f"/v1/users/{user}/messages" for user in USERS)]
# Everything expires within 20 days, during which the cluster's certificates stay valid.
CONFIG = f"""{API}
offline = {{ expiry_days = 10, strangers_per_hour = 0 }}
archive.retention_days = 10
events.audit_retention_days = 10
"""
LAST_EXPIRY = 'althing_job_last_success_timestamp_seconds{task="message_expiry"}'
LAST_READING = 'althing_job_last_success_timestamp_seconds{task="clock"}'
EXPIRY_TIMEOUT_S = SEARCH_TIMEOUT_S = 60 + TIMEOUT_S


@pytest.fixture(params=["embedded", "postgres"])
def config(request):
    with store_config(request.param) as store:
        yield CONFIG + store


@pytest.fixture
def single(tmp_path, config):
    node = Node(tmp_path, config)
    clock = give_clock(node)
    with node:
        yield node, clock, populate(node)


def give_clock(node):
    node.ca.issue(server_names(node.domain), days=(-500, 500))
    clock = FakeClock(node.directory / "offset")
    node.environment = clock.variables()
    return clock


def restart(node, clock, offset_s):
    node.end(signal.SIGTERM)
    clock.set(offset_s)
    node.start()


def populate(node):
    api = Api(node)
    node.run("events", "enable", "audit")
    for user in (ANN, *USERS):
        api.put(f"/v1/users/{user}", {"password": "a long password"})
    api.put(f"/v1/rooms/{ROOM}", {})
    send(api, "first")
    until(lambda: len(stored(api)) == len(ARCHIVES) + len(USERS) + 1, "everything is stored")
    return api


def send(api, body):
    for sender, to in [(ROOM, ROOM), *((ANN, user) for user in USERS)]:
        api.post("/v1/messages", {"from": sender, "to": to, "body": body})


def seconds(item):
    return datetime.datetime.fromisoformat(item["time"]).timestamp()


def stored(api):
    """The time of the oldest entry in each archive, each inbox and the audit log, unless it is empty."""
    lists = {path: api.items(path) for path in ARCHIVES}
    lists |= {user: api.get(f"/v1/users/{user}/delivery")["messages"] for user in USERS}
    lists["audit"] = api.get("/v1/events", kinds="audit")["items"]
    return {name: min(map(seconds, items)) for name, items in lists.items() if items}


def hours_ahead(api, body):
    """The offsets of the archived messages with this body from the true time."""
    found = [item for path in ARCHIVES for item in api.items(path) if item["body"] == body]
    assert len(found) == len(ARCHIVES)
    return {round((seconds(item) - time.time()) / HOUR) for item in found}


def problems(api):
    return [f"{it['node']} {it['subject']}" for it in api.get("/v1/health")["conditions"] if it["name"] == "clock"]


def until_problems(api, *expected):
    eventually(lambda: problems(api), lambda found: found == list(expected), f"the clock conditions are {expected}")


def until_expiry_has_run(node):
    last = lambda: max(node.samples(LAST_EXPIRY), default=0)
    before = last()
    until(lambda: last() != before, "a round of expiry", EXPIRY_TIMEOUT_S)


def date(offset_s=0):
    return datetime.date.fromtimestamp(time.time() + offset_s)


# Promise 17.
def test_a_cluster_outvotes_one_clock_and_follows_a_majority(tmp_path, config):
    cluster = Cluster(tmp_path, config)
    clocks = [give_clock(node) for node in cluster.nodes]
    with cluster:
        key = populate(cluster.nodes[0]).key
        apis = [Api(node, key) for node in cluster.nodes]
        before = stored(apis[0])
        for number, (api, clock) in enumerate(zip(apis, clocks)):
            for days in (400, -400):
                clock.set(days * DAY)
                until_problems(api, f"node-{number} outvoted")
                send(api, f"{number} {days}")
                assert hours_ahead(api, f"{number} {days}") == {0}
                clock.set(0)
                until_problems(api)

        node, api = cluster.nodes[0], apis[0]
        restart(node, clocks[0], 20 * DAY)
        until_problems(api, "node-0 outvoted")
        assert "cluster's time" in node.run("clock", "confirm", date(20 * DAY), fails=True)
        until_expiry_has_run(node)
        assert stored(api) == before

        clocks[1].set(20 * DAY)
        until_problems(api, "node-2 outvoted")
        until(lambda: not stored(api).keys() & USERS, "pending messages expire", EXPIRY_TIMEOUT_S)


def test_a_cluster_whose_clocks_all_differ_expires_nothing(tmp_path):
    cluster = Cluster(tmp_path, CONFIG)
    clocks = [give_clock(node) for node in cluster.nodes]
    with cluster:
        api = populate(cluster.nodes[0])
        before = stored(api)
        for node, clock, days in zip(cluster.nodes, clocks, (20, 15, 0)):
            node.end()
            clock.set(days * DAY)
        cluster.start()
        until_problems(api, "node-0 disputed", "node-1 disputed", "node-2 disputed")
        send(api, "meanwhile")
        until_expiry_has_run(cluster.nodes[0])
        assert stored(api) == before

        for clock in clocks:
            clock.set(0)
        until(lambda: hours_ahead(api, "meanwhile") == {0}, "the times are lowered")
        # A node that searched before the others had lowered them warns until its next search.
        until(lambda: not problems(api), "the warnings clear", SEARCH_TIMEOUT_S)


def test_a_node_that_starts_before_time_synchronization_joins_afterwards(tmp_path):
    cluster = Cluster(tmp_path, CONFIG)
    node = cluster.nodes[0]
    clock = give_clock(node)
    # As in the Helm chart, the node issues its own certificate, which then has the wrong dates.
    links = node.settings["cluster"]
    del links["certificate"], links["key"]
    links["ca_key"] = str(tmp_path / "peers/ca.key")
    node.configure()
    with cluster:
        api = populate(node)
        node.end()
        clock.set(20 * DAY)
        node.spawn()
        until(lambda: node.get("/livez") and node.samples(LAST_READING), "the node runs")
        clock.set(0)
        cluster.start()
        send(api, "after")
        assert hours_ahead(api, "after") == {0}
        until_problems(api)


# Promise 17.
def test_a_single_server_expires_nothing_until_the_time_is_confirmed(single):
    node, clock, api = single
    before = stored(api)
    clock.set(400 * DAY)
    until_problems(api, "node-0 ahead")
    restart(node, clock, 400 * DAY)
    assert "correct the clock" in node.run("clock", "confirm", date(), fails=True)
    until_expiry_has_run(node)
    assert stored(api) == before

    node.run("clock", "confirm", date(400 * DAY))
    until_problems(api)
    until(lambda: not stored(api).keys() & USERS, "pending messages expire", EXPIRY_TIMEOUT_S)


@pytest.mark.parametrize("hours, restarts", [(2, False), (480, False), (480, True)])
def test_archives_return_to_the_present_with_the_clock(single, hours, restarts):
    node, clock, api = single
    before = stored(api)
    restart(node, clock, hours * HOUR)
    send(api, "meanwhile")
    assert hours_ahead(api, "meanwhile") == {hours}
    if restarts:
        restart(node, clock, 0)
    else:
        clock.set(0)
    until(lambda: hours_ahead(api, "meanwhile") == {0}, "the times are lowered")
    send(api, "after")
    assert hours_ahead(api, "after") == {0}
    assert stored(api) == before
    until_problems(api)


@pytest.mark.parametrize("offset_s, subject", [(-400 * DAY, "behind"), (-5 * HOUR, "archives")])
def test_a_clock_that_is_behind_leaves_the_history_alone(single, offset_s, subject):
    node, clock, api = single
    before = {name: oldest for name, oldest in stored(api).items() if name in ARCHIVES}
    restart(node, clock, offset_s)
    until_problems(api, f"node-0 {subject}")
    send(api, "meanwhile")
    assert hours_ahead(api, "meanwhile") == {0}
    clock.set(0)
    until_problems(api)
    assert stored(api).items() >= before.items()


def test_future_times_of_unknown_origin_are_lowered_after_a_confirmation(single):
    node, clock, api = single
    restart(node, clock, 20 * DAY)
    send(api, "meanwhile")
    node.end()
    # As after an upgrade from a release without this file.
    (node.directory / "data/clock").unlink()
    restart(node, clock, 0)
    until_problems(api, "node-0 archives")
    assert hours_ahead(api, "meanwhile") == {480}
    node.run("clock", "confirm", date())
    until_problems(api)
    assert hours_ahead(api, "meanwhile") == {0}


def test_a_backup_that_is_older_than_two_days_is_a_warning(tmp_path):
    node = Node(tmp_path)
    clock = give_clock(node)
    with node:
        node.run("backup", tmp_path / "first")
        restart(node, clock, 49 * HOUR)
        assert "more than two days" in until_condition(node, "backup", "warning")["summary"]
        node.run("backup", tmp_path / "second")
        until(lambda: node.operate("get_health")["status"] == "ok", "the warning clears")
