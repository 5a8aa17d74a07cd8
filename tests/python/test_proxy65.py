"""File transfers through the SOCKS5 proxy (XEP-0065), with slixmpp and with plain sockets."""

import asyncio
import hashlib
import http.client
import random
import secrets
import time

import pytest
from slixmpp.exceptions import IqError

from harness.node import DOMAIN, SECRET, Cluster, Node
from harness.slix import STEP_S, Person, fresh

PROXY, PORT, TARGET = f"proxy.{DOMAIN}", 7777, "target@elsewhere.example/Phone"
FILE = random.Random(65).randbytes(1_000_003)
GREETING = b"\5\2\2\0"
LIMITS = "transfers_per_user = 2\nbytes_per_second = 2000000"


def configure(node, more):
    with open(node.directory / "althing.toml", "a") as file:
        file.write(f'[proxy65]\nenabled = true\nhost = "{node.address}"\n{more}\n')
    return node


def listener(node):
    return f'listen = ["{node.address}:{PORT}"]'


@pytest.fixture(scope="module", name="node")
def node_with_proxy(tmp_path_factory):
    """A single server with the proxy."""
    started = Node(tmp_path_factory.mktemp("proxy"))
    configure(started, f"{listener(started)}\n{LIMITS}").start()
    yield started
    started.end()


@pytest.fixture(scope="module", name="cluster")
def cluster_with_proxy(tmp_path_factory):
    """Three nodes, of which the last one relays no files."""
    started = Cluster(tmp_path_factory.mktemp("proxies"))
    for node in started.nodes:
        configure(node, "listen = []" if node is started.nodes[2] else listener(node))
    started.start()
    yield started
    started.end()


async def user(node):
    """A new user who has found the proxy."""
    person = Person(node, fresh("proxy"), register=True)
    person.register_plugin("xep_0065", {"auto_accept": True})
    await person.arrive(online=False)
    # The nodes attach the component after they have begun to serve.
    while PROXY not in str(await person.plugin["xep_0030"].get_items(DOMAIN, timeout=STEP_S)):
        await asyncio.sleep(0.05)
    return person


def request(person, sid):
    digits = hashlib.sha1(f"{sid}{person.boundjid.full}{TARGET}".encode()).hexdigest()
    return b"\5\1\0\3\x28" + digits.encode() + b"\0\0"


async def connect(node, person, sid, early=b""):
    """Sends the whole handshake in one piece, and returns (reader, writer)."""
    reader, writer = await asyncio.open_connection(node.address, PORT)
    writer.write(GREETING + request(person, sid) + early)
    assert await reader.readexactly(49) == b"\5\0\5\0" + request(person, sid)[2:]
    return reader, writer


async def answer_to(node, data):
    """All that the proxy sends until it closes the connection."""
    reader, writer = await asyncio.open_connection(node.address, PORT)
    writer.write(data)
    answer = await reader.read()
    writer.close()
    return answer


async def activate(person, sid, target=TARGET):
    """`result`, or the condition of the error."""
    try:
        return (await person.plugin["xep_0065"].activate(PROXY, sid, target, timeout=STEP_S))["type"]
    except IqError as error:
        return error.condition


def metric(node, name):
    connection = http.client.HTTPConnection(node.address, node.http, timeout=STEP_S)
    connection.request("GET", "/metrics")
    lines = connection.getresponse().read().decode().splitlines()
    connection.close()
    return next(int(line.split()[1]) for line in lines if line.startswith(f"althing_proxy65_{name} "))


async def send_file(sender, receiver):
    """slixmpp finds the proxy, sends the file and closes the connection at once."""
    parts, closed = [], asyncio.Event()
    receiver.add_event_handler("socks5_data", parts.append)
    receiver.add_event_handler("socks5_closed", lambda _error: closed.set())
    stream = await sender.plugin["xep_0065"].handshake(receiver.boundjid.full, timeout=STEP_S)
    await stream.write(FILE)
    stream.transport.close()
    await closed.wait()
    assert hashlib.sha1(b"".join(parts)).digest() == hashlib.sha1(FILE).digest()


def test_slixmpp_sends_a_file_at_the_configured_speed(node, play):
    async def story():
        sender, receiver = await user(node), await user(node)
        before, began = metric(node, "bytes_total"), time.monotonic()
        await send_file(sender, receiver)
        assert time.monotonic() - began > 0.35
        assert metric(node, "bytes_total") - before == len(FILE)

    play(story())


def test_a_slow_receiver_gets_the_whole_file_and_can_answer_after_its_end(node, play):
    async def story():
        person = await user(node)
        receiver, answers = await asyncio.open_connection(node.address, PORT)
        for byte in GREETING + request(person, "slow"):
            answers.write(bytes([byte]))
            await asyncio.sleep(0.001)
        await receiver.readexactly(49)
        receipts, sender = await connect(node, person, "slow", early=FILE[:10])
        assert await activate(person, "slow", "Target@Elsewhere.example/Phone") == "result"
        sender.write(FILE[10:200_000])
        sender.write_eof()
        assert await receiver.read() == FILE[:200_000]
        answers.write(b"thanks")
        answers.close()
        assert await receipts.read() == b"thanks"
        sender.close()
        while metric(node, "transfers") > 0:
            await asyncio.sleep(0.02)

    play(story())


def test_an_activation_needs_exactly_two_parties_and_their_requester(node, play):
    async def story():
        person, other = await user(node), await user(node)
        assert await activate(person, "a") == "item-not-found"
        assert await activate(person, "") == "bad-request"
        _, gone = await connect(node, person, "a")
        assert await activate(person, "a") == "not-allowed"
        gone.close()
        while await activate(person, "a") != "item-not-found":
            await asyncio.sleep(0.02)
        parties = [await connect(node, person, sid) for sid in "aabbcc"]
        assert (await answer_to(node, GREETING + request(person, "a")))[2:4] == b"\5\2", "a third party"
        assert await activate(other, "a") == "item-not-found"
        assert [await activate(person, sid) for sid in "abc"] == ["result", "result", "resource-constraint"]
        for _, writer in parties[:2]:
            writer.close()
        while await activate(person, "c") != "result":
            await asyncio.sleep(0.02)
        for _, writer in parties:
            writer.close()

    play(story())


def test_the_proxy_serves_only_bytestreams_and_only_local_users(node, play):
    async def story():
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

        reader, writer = await asyncio.open_connection(node.address, node.components)
        streams = "xmlns='jabber:component:accept' xmlns:stream='http://etherx.jabber.org/streams'"
        writer.write(f"<stream:stream {streams} to='gateway.{DOMAIN}'>".encode())
        await reader.readuntil(b" id=")
        quote = await reader.readexactly(1)
        digest = hashlib.sha1((await reader.readuntil(quote))[:-1] + SECRET.encode()).hexdigest()
        writer.write(f"<handshake>{digest}</handshake>".encode())
        await reader.readuntil(b"<handshake")
        for kind in ("get", "set"):
            query = "<query xmlns='http://jabber.org/protocol/bytestreams' sid='a'><activate>a@b</activate></query>"
            writer.write(f"<iq type='{kind}' id='1' from='a@gateway.{DOMAIN}/r' to='{PROXY}'>{query}</iq>".encode())
            assert b"<forbidden" in await reader.readuntil(b"</iq>")
        writer.close()

    play(story())


def test_waiting_and_idle_connections_are_limited_and_closed(tmp_path, play):
    node = Node(tmp_path)
    configure(node, f"{listener(node)}\nwaiting = 2\nactivation_timeout_s = 2\nidle_timeout_s = 2").start()

    async def story():
        person = await user(node)
        idle = [await connect(node, person, "idle") for _ in range(2)]
        assert await activate(person, "idle") == "result"
        while metric(node, 'connections_total{result="activated"}') < 2:
            await asyncio.sleep(0.02)
        assert await asyncio.gather(*(answer_to(node, b"") for _ in range(3))) == [b""] * 3
        assert [metric(node, f'connections_total{{result="{name}"}}') for name in ("limit", "timeout")] == [1, 2]
        for reader, writer in idle:
            assert await reader.read() == b""
            writer.close()

    try:
        play(story())
    finally:
        node.end()


def test_a_transfer_works_whichever_nodes_have_the_users_and_the_connections(cluster, play):
    async def story():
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

    play(story())
    assert any("proxy65.host must lead to one node only" in node.log for node in cluster.nodes)
