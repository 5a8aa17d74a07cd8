"""Two clients on different nodes of a cluster encrypt their messages with OMEMO (XEP-0384)."""

from harness.endpoint import Account
from harness.omemo import OmemoClient
from harness.slix import SlixClient, befriend


def test_contacts_on_two_nodes_encrypt_their_messages(cluster, run_async):
    async def conversation():
        accounts, nodes = (Account.unique("alice"), Account.unique("bob")), cluster.nodes[:2]
        clients = [await SlixClient(node, account, register=True).log_in() for node, account in zip(nodes, accounts)]
        await befriend(*clients)
        for client in clients:
            await client.log_out()
        alice, bob = [await OmemoClient(node, account).log_in() for node, account in zip(nodes, accounts)]
        await alice.learn_devices()
        await bob.learn_devices()
        for number in range(3):
            assert await alice.exchange(f"question {number}", bob) == f"question {number}"
            assert await bob.exchange(f"answer {number}", alice) == f"answer {number}"
        await alice.log_out()
        await bob.log_out()

    run_async(conversation())
