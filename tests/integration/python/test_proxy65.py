"""File transfers through the SOCKS5 proxy (XEP-0065), with slixmpp and with plain sockets."""

import asyncio
import hashlib
import random
import secrets
import time

import pytest
from slixmpp.exceptions import IqError

from harness.client import Client
from harness.endpoint import DOMAIN, Account
from harness.node import SECRET, Cluster, Node
from harness.slix import SlixClient
from harness.wait import TIMEOUT_S, until

PROXY, PORT, TARGET = f"proxy.{DOMAIN}", 7777, "target@elsewhere.example/Phone"
FILE = random.Random(65).randbytes(1_000_003)
GREETING = b"\5\2\2\0"
CONFIG = f'[proxy65]\nenabled = true\nhost = "{{address}}"\nlisten = ["{{address}}:{PORT}"]\n'
LIMITS = "transfers_per_user = 2\nbytes_per_second = 2000000"


@pytest.fixture(scope="module", name="node")
def node_with_proxy(tmp_path_factory):
    """A single server with the proxy."""
    with Node(tmp_path_factory.mktemp("proxy"), CONFIG + LIMITS) as started:
        yield started


@pytest.fixture(scope="module", name="cluster")
def cluster_with_proxy(tmp_path_factory):
    """Three nodes, of which the last one relays no files."""
    cluster = Cluster(tmp_path_factory.mktemp("proxies"), CONFIG)
    cluster.nodes[2].configure("proxy65.listen = []")
    with cluster:
        yield cluster


async def user(node):
    """A new user who has found the proxy."""
    client = SlixClient(node, Account.unique("proxy"), register=True)
    client.register_plugin("xep_0065", {"auto_accept": True})
    await client.log_in(online=False)
    # The nodes attach the component after they have begun to serve.
    while PROXY not in str(await client.plugin["xep_0030"].get_items(DOMAIN, timeout=TIMEOUT_S)):
        await asyncio.sleep(0.05)
    return client


def request(client, sid):
    digits = hashlib.sha1(f"{sid}{client.boundjid.full}{TARGET}".encode()).hexdigest()
    return b"\5\1\0\3\x28" + digits.encode() + b"\0\0"


async def connect(node, client, sid, early=b""):
    """Sends the whole handshake in one piece, and returns (reader, writer)."""
    reader, writer = await asyncio.open_connection(node.address, PORT)
    writer.write(GREETING + request(client, sid) + early)
    assert await reader.readexactly(49) == b"\5\0\5\0" + request(client, sid)[2:]
    return reader, writer


async def answer_to(node, data):
    """All that the proxy sends until it closes the connection."""
    reader, writer = await asyncio.open_connection(node.address, PORT)
    writer.write(data)
    answer = await reader.read()
    writer.close()
    return answer


async def activate(client, sid, target=TARGET):
    """`result`, or the condition of the error."""
    try:
        return (await client.plugin["xep_0065"].activate(PROXY, sid, target, timeout=TIMEOUT_S))["type"]
    except IqError as error:
        return error.condition


def metric(node, name):
    return node.metric(f"althing_proxy65_{name}")


async def send_file(sender, receiver):
    """slixmpp finds the proxy, sends the file and closes the connection at once."""
    parts, closed = [], asyncio.Event()
    receiver.add_event_handler("socks5_data", parts.append)
    receiver.add_event_handler("socks5_closed", lambda _error: closed.set())
    stream = await sender.plugin["xep_0065"].handshake(receiver.boundjid.full, timeout=TIMEOUT_S)
    await stream.write(FILE)
    stream.transport.close()
    await closed.wait()
    assert hashlib.sha1(b"".join(parts)).digest() == hashlib.sha1(FILE).digest()


@pytest.mark.gate
def test_slixmpp_sends_a_file_at_the_configured_speed(node, run_async):
    async def scenario():
        sender, receiver = await user(node), await user(node)
        before, began = metric(node, "bytes_total"), time.monotonic()
        await send_file(sender, receiver)
        assert time.monotonic() - began > 0.35
        node.until_metric("althing_proxy65_bytes_total", lambda n: n - before == len(FILE))

    run_async(scenario())


def test_a_slow_receiver_gets_the_whole_file_and_can_answer_after_its_end(node, run_async):
    async def scenario():
        client = await user(node)
        receiver, answers = await asyncio.open_connection(node.address, PORT)
        for byte in GREETING + request(client, "slow"):
            answers.write(bytes([byte]))
            await asyncio.sleep(0.001)
        await receiver.readexactly(49)
        receipts, sender = await connect(node, client, "slow", early=FILE[:10])
        assert await activate(client, "slow", "Target@Elsewhere.example/Phone") == "result"
        sender.write(FILE[10:200_000])
        sender.write_eof()
        assert await receiver.read() == FILE[:200_000]
        answers.write(b"thanks")
        answers.close()
        assert await receipts.read() == b"thanks"
        sender.close()
        while metric(node, "transfers") > 0:
            await asyncio.sleep(0.02)

    run_async(scenario())


def test_an_activation_needs_exactly_two_parties_and_their_requester(node, run_async):
    async def scenario():
        client, other = await user(node), await user(node)
        assert await activate(client, "a") == "item-not-found"
        assert await activate(client, "") == "bad-request"
        _, gone = await connect(node, client, "a")
        assert await activate(client, "a") == "not-allowed"
        gone.close()
        while await activate(client, "a") != "item-not-found":
            await asyncio.sleep(0.02)
        parties = [await connect(node, client, sid) for sid in "aabbcc"]
        assert (await answer_to(node, GREETING + request(client, "a")))[2:4] == b"\5\2", "a third party"
        assert await activate(other, "a") == "item-not-found"
        assert [await activate(client, sid) for sid in "abc"] == ["result", "result", "resource-constraint"]
        for _, writer in parties[:2]:
            writer.close()
        while await activate(client, "c") != "result":
            await asyncio.sleep(0.02)
        for _, writer in parties:
            writer.close()

    run_async(scenario())


def test_the_proxy_serves_only_bytestreams_and_only_local_users(node, run_async):
    async def scenario():
        await user(node)
        own_port = bytes(map(int, node.address.split("."))) + node.http.to_bytes(2, "big")
        for sent, expected in [
            (b"GET / HTTP/1.1\r\n\r\n", b"\5\xff"),
            (b"\5\1\2", b"\5\xff"),
            (GREETING + b"\5\1\0\1" + own_port, b"\5\0\5\x08"),
            (GREETING + b"\5\3\0\1" + own_port, b"\5\0\5\x07"),
            (GREETING + b"\5\1\0\3\x28" + b"z" * 40 + b"\0\0", b"\5\0\5\2"),
        ]:
            assert (await answer_to(node, sent))[:4] == expected, sent

        gateway = Client(node, "component", f"gateway.{DOMAIN}").handshake(SECRET)
        for kind in ("get", "set"):
            query = "<query xmlns='http://jabber.org/protocol/bytestreams' sid='a'><activate>a@b</activate></query>"
            gateway.send(f"<iq type='{kind}' id='1' from='a@gateway.{DOMAIN}/r' to='{PROXY}'>{query}</iq>")
            assert gateway.next("iq").find("{*}error/{*}forbidden") is not None
        gateway.drop()

    run_async(scenario())


@pytest.mark.gate
def test_waiting_and_idle_connections_are_limited_and_closed(tmp_path, run_async):
    node = Node(tmp_path, f"{CONFIG}waiting = 2\nactivation_timeout_s = 2\nidle_timeout_s = 2")

    async def scenario():
        client = await user(node)
        idle = [await connect(node, client, "idle") for _ in range(2)]
        assert await activate(client, "idle") == "result"
        while metric(node, 'connections_total{result="activated"}') < 2:
            await asyncio.sleep(0.02)
        assert await asyncio.gather(*(answer_to(node, b"") for _ in range(3))) == [b""] * 3
        node.until_metric('althing_proxy65_connections_total{result="limit"}', lambda n: n == 1)
        node.until_metric('althing_proxy65_connections_total{result="timeout"}', lambda n: n == 2)
        for reader, writer in idle:
            assert await reader.read() == b""
            writer.close()

    with node:
        run_async(scenario())


@pytest.mark.gate
def test_a_transfer_works_whichever_nodes_have_the_users_and_the_connections(cluster, run_async):
    async def scenario():
        first, second, third = cluster.nodes
        sender, receiver = await user(third), await user(second)
        await send_file(sender, receiver)
        # One node serves all requests of a user, so one of these is activated by another node.
        for node in (first, second):
            sid = secrets.token_hex(4)
            (reader, one), (_, other) = await connect(node, sender, sid), await connect(node, sender, sid)
            assert await activate(sender, sid) == "result"
            other.write(b"file")
            other.close()
            assert await reader.read() == b"file"
            one.close()
        apart = [await connect(node, sender, "apart") for node in (first, second)]
        assert await activate(sender, "apart") == "not-allowed"
        for _, writer in apart:
            writer.close()

    run_async(scenario())
    until(lambda: any("proxy65.host must point to a single node" in node.log for node in cluster.nodes))
