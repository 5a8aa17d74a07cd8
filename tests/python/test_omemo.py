"""Two clients on different nodes of a cluster encrypt their messages with OMEMO (XEP-0384)."""

from harness.omemo import Chatter
from harness.slix import Person, fresh
from test_slixmpp import befriend


def test_contacts_on_two_nodes_encrypt_their_messages(cluster, play):
    async def conversation():
        accounts, nodes = (fresh("alice"), fresh("bob")), cluster.nodes[:2]
        persons = [await Person(node, account, register=True).arrive() for node, account in zip(nodes, accounts)]
        await befriend(*persons)
        for person in persons:
            await person.leave()
        alice, bob = [await Chatter.arrive(node, account) for node, account in zip(nodes, accounts)]
        await alice.learn_devices()
        await bob.learn_devices()
        for number in range(3):
            assert await alice.say(f"question {number}", bob) == f"question {number}"
            assert await bob.say(f"answer {number}", alice) == f"answer {number}"
        await alice.leave()
        await bob.leave()

    play(conversation(), seconds=240)
