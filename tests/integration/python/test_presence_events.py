"""The event `account.presence`, on three nodes."""

import pytest

from harness import xmpp
from harness.api import API, Api, create_key
from harness.client import Client, session
from harness.node import Cluster
from harness.wait import until

KIND = "account.presence"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("presence"), API) as started:
        started.nodes[0].run("events", "enable", "all", "account")
        kinds = Api(started.nodes[0], create_key(started.nodes[0])).get("/v1/event-kinds")["items"]
        assert [kind["name"] for kind in kinds if not kind["enabled"]] == [KIND]
        started.nodes[0].run("events", "enable", KIND)
        yield started


def statuses(node, account):
    events = node.rows("events", "--kind", KIND)
    return [event["data"]["status"] for event in events if event["data"]["user"] == account.jid]


def expect(node, account, *wanted):
    until(lambda: len(statuses(node, account)) >= len(wanted), f"the statuses {wanted}")
    assert statuses(node, account) == list(wanted)


def resumable(node, account):
    client = Client(node).open(xmpp.plain(account, xmpp.bind2(xmpp.ENABLE)))
    return client, client.success().find(f".//{{{xmpp.SM}}}enabled").get("id")


def resume(node, account, stream_id):
    client = Client(node).open(xmpp.plain(account, xmpp.resume(stream_id)))
    assert client.success().find(f"{{{xmpp.SM}}}resumed") is not None
    return client


def test_the_status_covers_all_sessions_of_an_account(cluster):
    first, second, _ = cluster.nodes
    account = first.add_user()
    phone, stream_id = resumable(first, account)
    desktop = session(second, account, xmpp.bind2(tag="Desktop"))
    expect(first, account, "connected")
    phone.drop()
    desktop.send(xmpp.STREAM_END)
    expect(first, account, "connected", "sleeping")
    phone = resume(first, account, stream_id)
    expect(first, account, "connected", "sleeping", "connected")
    phone.send(xmpp.STREAM_END)
    expect(first, account, "connected", "sleeping", "connected", "offline")


@pytest.mark.slow
def test_a_resumption_causes_no_event(cluster):
    first, second, _ = cluster.nodes
    account, witness = first.add_user(), first.add_user()
    client, stream_id = resumable(first, account)
    expect(first, account, "connected")
    client.drop()
    client = resume(second, account, stream_id)
    # The later login is reported only after the resumption has been checked.
    other = session(second, witness, xmpp.bind2())
    expect(first, witness, "connected")
    client.send(xmpp.STREAM_END)
    expect(first, account, "connected", "offline")
    other.close()


@pytest.mark.gate
def test_the_users_of_a_killed_node_go_offline(cluster):
    first, _, last = cluster.nodes
    account = first.add_user()
    client = session(last, account, xmpp.bind2())
    expect(first, account, "connected")
    last.end()
    client.drop()
    cluster.start()
    expect(first, account, "connected", "offline")
