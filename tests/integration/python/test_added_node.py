"""A node that joins a cluster takes over a share of the rooms, and adds little work for the replicas."""

import pytest

from harness.client import session
from harness.endpoint import DOMAIN
from harness.node import Cluster
from harness.pep import add_contacts, log_in_with_pep
from harness.wait import eventually
from harness.xmpp import bind2, outcome

MUC = "http://jabber.org/protocol/muc"
# The new node gets none of them once in 100,000 runs.
ROOMS = [f"room{number}@conference.{DOMAIN}" for number in range(40)]
REMOTE_READS = 'althing_tasks_sent_total{kind="ReadStore"}'


@pytest.mark.slow
def test_a_new_node_takes_over_rooms_and_serves_a_login_with_few_remote_reads(tmp_path):
    cluster = Cluster(tmp_path, size=4)
    added = cluster.nodes.pop()
    with cluster:
        first = cluster.nodes[0]
        owner = session(first, first.add_user(), bind2())
        instant = f"<query xmlns='{MUC}#owner'><x xmlns='jabber:x:data' type='submit'/></query>"
        for room in ROOMS:
            owner.send(f"<presence to='{room}/owner'><x xmlns='{MUC}'/></presence>")
            assert outcome(owner.ask("set", instant, room)) == "result"

        cluster.nodes.append(added)
        cluster.start()
        added.until_metric("althing_rooms")
        owner.send(*(f"<message to='{room}' type='groupchat'><body>hello</body></message>" for room in ROOMS))
        reflected = {owner.wait_for("{*}body").get("from") for _ in ROOMS}
        assert reflected == {f"{room}/owner" for room in ROOMS}

        account = first.add_user()
        contacts = add_contacts(first, account, 50)

        def count_reads():
            before = added.metric(REMOTE_READS)
            client = log_in_with_pep(added, account, contacts)
            reads = added.metric(REMOTE_READS) - before
            client.close()
            return reads

        # Periodic jobs add their reads to some attempts.
        eventually(count_reads, lambda reads: 0 < reads <= 10, "a login with at most 10 remote reads")
