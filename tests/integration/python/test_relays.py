"""A connection that resumes its stream on another node behaves like a direct one."""

import socket

import pytest

from harness.client import Client, session
from harness.xmpp import ENABLE, PING, bind2, chat, iq, names, plain, resume

pytestmark = pytest.mark.gate


def standalone(stanza):
    """RFC 7395 §3.3.3: a WebSocket message inherits no namespace."""
    return stanza.replace(" ", " xmlns='jabber:client' ", 1)


def relayed(cluster, transport="tls", *then):
    """Returns a client of the second node whose session is on the first, its account and its stream id."""
    account = cluster.nodes[0].add_user()
    first = Client(cluster.nodes[0], transport).open(plain(account, bind2()))
    first.success()
    first.send(ENABLE)
    stream_id = first.next("enabled").get("id")
    cluster.nodes[1].until_metric("althing_relayed_connections", lambda count: count == 0)
    client = Client(cluster.nodes[1], transport).open(plain(account, resume(stream_id)), *then)
    assert "resumed" in names(client.success())
    assert "conflict" in names(first.stream_error())
    cluster.nodes[1].until_metric("althing_relayed_connections", lambda count: count == 1)
    client.jid = first.jid
    return client, account, stream_id


@pytest.mark.parametrize("transport", ["tls", "websocket"])
def test_stanzas_behind_the_resumption_and_a_revocation_pass_the_relay(cluster, transport):
    client, account, _ = relayed(cluster, transport, standalone(iq("get", PING, id="pipelined")))
    with client.socket:
        assert client.next("iq").get("id") == "pipelined"
        texts = [f"{number}" * 30_000 for number in range(4)]
        client.send(*(standalone(chat(client.jid, text)) for text in texts))
        assert [client.body() for _ in texts] == texts
        cluster.nodes[2].run("user", "disable", account.jid)
        assert "not-authorized" in names(client.stream_error())


def test_a_client_that_stops_reading_blocks_no_link_and_loses_nothing(cluster):
    client, account, stream_id = relayed(cluster)
    with client.socket:
        client.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        sender, neighbour = (session(node, node.add_user(), bind2()) for node in cluster.nodes[:2])
        texts = [f"{number}" * 50_000 for number in range(8)]
        sender.chat(client.jid, *texts)
        sender.chat(neighbour.jid, "same link")
        assert neighbour.body() == "same link"
        again = session(cluster.nodes[2], account, resume(stream_id))
        assert [again.body() for _ in texts] == texts
        cluster.nodes[1].until_metric("althing_relayed_connections", lambda count: count == 0)
