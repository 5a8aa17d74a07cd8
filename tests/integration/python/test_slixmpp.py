"""Two slixmpp clients talk through a node: login, roster, subscription, presence, messages in order, restart."""

import asyncio
import contextlib

import pytest

from harness.endpoint import Account
from harness.slix import SlixClient, befriend
from harness.wait import TIMEOUT_S

# Ten thousand each way are in tests/integration/server/order.rs, whose client costs less time than slixmpp.
MESSAGES = 1_000
WINDOW = 200


@contextlib.asynccontextmanager
async def two(node, direct_tls=False, accounts=None):
    """Two clients with accounts of their own, online."""
    register = accounts is None
    accounts = accounts or (Account.unique("alice"), Account.unique("bob"))
    clients = [SlixClient(node, account, direct_tls, register) for account in accounts]
    for client in clients:
        await client.log_in()
    yield clients
    for client in clients:
        await client.log_out()


@pytest.mark.parametrize("direct_tls", [False, True], ids=["starttls", "direct-tls"])
def test_login_roster_subscription_and_presence(node, run_async, direct_tls):
    async def conversation():
        async with two(node, direct_tls) as (alice, bob):
            for client in (alice, bob):
                chosen = client.plugin["feature_mechanisms"].mech.name
                assert chosen.startswith("SCRAM-"), f"slixmpp chose {chosen}"
                assert client.transport.get_extra_info("ssl_object") is not None
            await befriend(alice, bob)
            alice.send_presence(pshow="away", pstatus="lunch")
            seen = await bob.presence_from(alice.boundjid.full, ("away",))
            assert seen["status"] == "lunch"
            bob.send_presence(pshow="dnd", pstatus="busy")
            seen = await alice.presence_from(bob.boundjid.full, ("dnd",))
            assert seen["status"] == "busy"
            await alice.update_roster(bob.boundjid.bare, name="Bob", groups=["Friends"])
            item = await alice.contact(bob.boundjid.bare, "both")
            assert (item["name"], item["groups"]) == ("Bob", ["Friends"])
            bob.send_presence(ptype="unavailable")
            await alice.presence_from(bob.boundjid.full, ("unavailable",))

    run_async(conversation())


def test_wrong_password_is_refused(node, run_async):
    async def attempt():
        account = Account.unique("alice")
        await (await SlixClient(node, account, register=True).log_in()).log_out()
        stranger = SlixClient(node, Account(account.jid, "wrong"))
        with pytest.raises(ConnectionError, match="no mechanism"):
            await stranger.log_in()

    run_async(attempt())


def test_a_thousand_messages_each_way_in_order(node, run_async):
    async def talk(one, other):
        """Sends numbered messages and takes the other's, at most WINDOW ahead."""
        sent = received = 0
        while received < MESSAGES:
            while sent < min(MESSAGES, received + WINDOW):
                one.send_message(mto=other.boundjid, mbody=f"number {sent}", mtype="chat")
                sent += 1
            got = await one.message()
            assert got["type"] == "chat" and got["from"] == other.boundjid, got
            assert got["body"] == f"number {received}"
            received += 1
        await one.plugin["xep_0199"].ping(timeout=TIMEOUT_S)
        assert one.messages.empty(), "something came twice"

    async def conversation():
        async with two(node) as (alice, bob):
            await asyncio.gather(talk(alice, bob), talk(bob, alice))

    run_async(conversation())


def test_accounts_and_rosters_survive_a_kill(own_node, run_async):
    accounts = (Account.unique("alice"), Account.unique("bob"))

    async def before():
        clients = [await SlixClient(own_node, account, register=True).log_in() for account in accounts]
        alice, bob = clients
        await befriend(alice, bob)
        await alice.update_roster(bob.boundjid.bare, name="Bob", groups=["Friends"])
        await alice.get_roster()
        own_node.end()
        for client in clients:
            client.abort()

    async def after():
        async with two(own_node, accounts=accounts) as (alice, bob):
            item = await alice.contact(bob.boundjid.bare, "both")
            assert (item["name"], item["groups"]) == ("Bob", ["Friends"])
            await bob.contact(alice.boundjid.bare, "both")
            # The subscription works, it does not merely stand there.
            bob.send_presence(pstatus="back again")
            while (await alice.presence_from(bob.boundjid.full))["status"] != "back again":
                pass

    run_async(before())
    own_node.start()
    run_async(after())
