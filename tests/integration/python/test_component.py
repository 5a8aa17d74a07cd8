"""slixmpp's ComponentXMPP as a gateway: on one node, and with several connections on the nodes of a cluster."""

import asyncio
import contextlib
import signal

import pytest
import slixmpp

from harness.endpoint import DOMAIN, Account
from harness.node import SECRET
from harness.slix import SlixClient, once
from harness.wait import TIMEOUT_S

GATEWAY = f"gateway.{DOMAIN}"


class Gateway(slixmpp.ComponentXMPP):
    """Answers each message with its own name and the body, from the address that the message was for."""

    def __init__(self, node, name="gateway", secret=SECRET):
        super().__init__(GATEWAY, secret, node.address, node.components)
        self.node, self.label = node, name
        self.auto_authorize, self.auto_subscribe = None, False
        self.register_plugin("xep_0030")
        self.register_plugin("xep_0199")
        self.plugin["xep_0030"].add_identity(category="gateway", itype="irc", name="A gateway", jid=GATEWAY)
        self.presences, self.errors = asyncio.Queue(), asyncio.Queue()
        self.add_event_handler("message", self._answer)
        self.add_event_handler("changed_status", self.presences.put_nowait)
        self.add_event_handler("stream_error", lambda error: self.errors.put_nowait(error["condition"]))

    def _answer(self, message):
        if message["type"] in ("chat", "normal"):
            self.send_message(
                mto=message["from"], mfrom=message["to"], mbody=f"{self.label} {message['body']}", mtype="chat"
            )

    async def log_in(self):
        """Connects and attaches."""
        started = once(self, "session_start")
        self.connect(self.node.address, self.node.components)
        await asyncio.wait_for(started, TIMEOUT_S)
        return self

    async def log_out(self):
        """Closes the stream in order."""
        await self.disconnect(wait=TIMEOUT_S)


async def responder(client, body, to=f"room@{GATEWAY}"):
    """Which connection answers a message; it waits out the time in which none is there."""
    while True:
        client.send_message(mto=to, mbody=body, mtype="chat")
        answer = await client.message()
        if answer["type"] != "error":
            name, rest = answer["body"].split(" ", 1)
            assert (rest, answer["from"]) == (body, to)
            return name
        assert answer["error"]["condition"] == "service-unavailable", answer
        await asyncio.sleep(0.1)


@contextlib.asynccontextmanager
async def users(node, count):
    """Clients with accounts of their own, on one node."""
    found = [await SlixClient(node, Account.unique("user"), register=True).log_in() for _ in range(count)]
    yield found
    for client in found:
        await client.log_out()


def test_a_gateway_is_found_asked_and_answers(node, run_async):
    async def conversation():
        async with users(node, 1) as [alice]:
            gateway = await Gateway(node).log_in()
            items = await alice.plugin["xep_0030"].get_items(jid=DOMAIN, timeout=TIMEOUT_S)
            listed = {item[0]: item[2] for item in items["disco_items"]["items"]}
            assert listed[GATEWAY] == "The gateway"
            info = await alice.plugin["xep_0030"].get_info(jid=GATEWAY, timeout=TIMEOUT_S)
            assert ("gateway", "irc", None, "A gateway") in info["disco_info"]["identities"]
            await alice.plugin["xep_0199"].ping(jid=GATEWAY, timeout=TIMEOUT_S)
            assert await responder(alice, "hello") == "gateway"
            # The other way: it asks the server and the user.
            await gateway.plugin["xep_0199"].ping(jid=DOMAIN, ifrom=f"bot@{GATEWAY}", timeout=TIMEOUT_S)
            await gateway.plugin["xep_0199"].ping(jid=alice.boundjid.full, ifrom=f"bot@{GATEWAY}", timeout=TIMEOUT_S)
            # Directed presence, and its end with the session.
            alice.send_presence(pto=f"room@{GATEWAY}/nick")
            seen = await asyncio.wait_for(gateway.presences.get(), TIMEOUT_S)
            assert (seen["from"], seen["to"], seen["type"]) == (alice.boundjid, f"room@{GATEWAY}/nick", "available")
            alice.abort()
            seen = await asyncio.wait_for(gateway.presences.get(), TIMEOUT_S)
            assert (seen["to"], seen["type"]) == (f"room@{GATEWAY}/nick", "unavailable")
            await gateway.log_out()

    run_async(conversation())


def test_a_wrong_secret_is_refused(node, run_async):
    async def attempt():
        stranger = Gateway(node, secret="not what the server knows")
        refused = asyncio.create_task(stranger.log_in())
        assert await asyncio.wait_for(stranger.errors.get(), TIMEOUT_S) == "not-authorized"
        refused.cancel()
        await stranger.log_out()

    run_async(attempt())


def test_a_gateway_that_comes_back_is_asked_again(node, run_async):
    async def conversation():
        async with users(node, 1) as [alice]:
            gateway = await Gateway(node, "first").log_in()
            assert await responder(alice, "one") == "first"
            gateway.abort()
            gateway = await Gateway(node, "second").log_in()
            # The first connection may live on a moment: it is asked until it is gone.
            while await responder(alice, "two") != "second":
                pass
            await gateway.log_out()

    run_async(conversation())


@pytest.mark.slow
def test_connections_on_two_nodes_share_the_users_and_take_over(cluster, run_async):
    async def conversation():
        home, one, two = cluster.nodes
        async with users(home, 10) as clients:
            gateways = {"one": await Gateway(one, "one").log_in(), "two": await Gateway(two, "two").log_in()}
            # The table of the users' node knows the second connection a moment after it.
            while len({await responder(client, "begin") for client in clients}) < 2:
                pass
            owners = {client: await responder(client, "who") for client in clients}
            assert set(owners.values()) == {"one", "two"}
            for client, owner in owners.items():
                assert await responder(client, "still") == owner
            # One goes, in order: nobody notices but by the name.
            await gateways["two"].log_out()
            for client in clients:
                assert await responder(client, "now") == "one"
            # It comes back: the users that it had are its again.
            gateways["two"] = await Gateway(two, "two").log_in()
            while len({await responder(client, "back") for client in clients}) < 2:
                pass
            # Its node dies: what is left of it goes on with the other.
            two.end(signal.SIGKILL)
            gateways["two"].abort()
            for client in clients:
                client.send_message(mto=f"room@{GATEWAY}", mbody="after", mtype="chat")
            for client in clients:
                # Asked twice where nobody knows whether the dead node had it; answered by the living one.
                answer = await client.message()
                assert answer["body"] == "one after", answer
            await gateways["one"].log_out()

    run_async(conversation())


@pytest.mark.gate
def test_users_of_a_node_that_dies_leave_the_gateway(cluster, run_async):
    async def conversation():
        home, one, _ = cluster.nodes
        gateway = await Gateway(home).log_in()
        lost = await SlixClient(one, Account.unique("lost"), register=True).log_in()
        lost.send_presence(pto=f"room@{GATEWAY}/nick")
        seen = await asyncio.wait_for(gateway.presences.get(), TIMEOUT_S)
        assert seen["from"] == lost.boundjid
        one.end(signal.SIGKILL)
        lost.abort()
        seen = await asyncio.wait_for(gateway.presences.get(), TIMEOUT_S)
        assert (seen["from"], seen["type"]) == (lost.boundjid, "unavailable")
        await gateway.log_out()

    run_async(conversation())
