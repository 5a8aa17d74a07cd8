"""A revocation, a block and the end of a push registration count on every node as soon as they are confirmed.

Followers lag without any fault: they learn of a commit up to 50 ms late, and one of them gets its entries only every
100 ms. So each case prepares its connections, has the leader make the change, and tries the old access immediately.
A stale read would allow it. Any read barrier makes a follower catch up, so each attempt needs a change of its own.
"""

import pytest

from harness.api import API, Api, create_key
from harness.client import Client, session
from harness.endpoint import DOMAIN
from harness.node import SECRET, Cluster
from harness.postgres import store_config
from harness.slowness import leads_store
from harness.wait import until
from harness.xmpp import ENABLE, FAST, SASL2, agent, bind2, names, outcome, request_token, resume, token_message

pytestmark = pytest.mark.gate

SERVICE = f"gateway.{DOMAIN}"
TOKEN = "HT-SHA-256-NONE"
READS = 'althing_storage_duration_seconds_count{op="read"}'


class Site:
    """Three replicas, and a node without one, to which the push service is connected."""

    def __init__(self, cluster):
        self.cluster, self.key = cluster, create_key(cluster.nodes[0])
        self.service = Client(cluster.nodes[-1], "component", SERVICE).handshake(SECRET)

    def leader(self):
        return until(lambda: next(filter(leads_store, self.cluster.nodes), None), "the store has a leader")

    def api(self, node):
        return Api(node, self.key)

    def next_push(self, user):
        """Accepts notifications until one is for `user`. Returns the name of its registration."""
        while True:
            push = self.service.wait_for(".//{*}publish")
            self.service.send(f"<iq type='result' id='{push.get('id')}' from='{SERVICE}' to='{push.get('from')}'/>")
            name, owner = push.find(".//{*}publish").get("node").split()
            if owner == user.jid:
                return name


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with store_config() as store, Cluster(tmp_path_factory.mktemp("confirmed"), store + API, size=4) as cluster:
        yield Site(cluster)


@pytest.fixture(autouse=True)
def all_nodes_run(site):
    site.cluster.start()


class Phone:
    """A device with a token and a resumable stream, whose connection is lost."""

    def __init__(self, node):
        self.account = node.add_user()
        client = session(node, self.account, agent("phone"), request_token(TOKEN), bind2(ENABLE))
        self.token = client.sasl_result.find("{*}token").get("token")
        self.stream_id = client.sasl_result.find(".//{*}enabled").get("id")
        client.drop()

        # Only the first use of a token writes to the store, which would refuse it without any read.
        client = Client(node).open()
        assert self.resume(client) == "success"
        client.drop()

    def log_in(self, client, *inline):
        """Returns the result of a login with the token."""
        message = token_message(self.account.user, self.token)
        return client.begin(TOKEN, message, agent("phone"), *inline, profile=SASL2).result()

    def resume(self, client):
        """Logs in and resumes the stream, in one request."""
        return self.log_in(client, f"<fast xmlns='{FAST}'/>", resume(self.stream_id))


# Each case is a generator of three steps: it prepares, makes its change on `writer`, and checks on `node`.


def replaced_password(site, writer, node):
    account, client = writer.add_user(), Client(node).open()
    yield
    site.api(writer).put(f"/v1/users/{account.jid}", {"password": "another secret"})
    yield
    assert client.send_password(account).result() == "not-authorized"
    yield


def revoked_token(site, writer, node):
    phone, client = Phone(writer), Client(node).open()
    yield
    site.api(writer).delete(f"/v1/users/{phone.account.jid}/devices")
    yield
    assert phone.resume(client) == "credentials-expired"
    yield


def invalidated_token(site, writer, node):
    """A logout is confirmed directly after its commit, whereas a revocation first ends the device's session."""
    phone, logout, client = Phone(writer), Client(writer).open(), Client(node).open()
    yield
    assert phone.log_in(logout, f"<fast xmlns='{FAST}' invalidate='true'/>") == "success"
    yield
    assert phone.resume(client) == "credentials-expired"
    yield


def new_block(site, writer, node):
    user, stranger = writer.add_user(), writer.add_user()
    blocker, recipient, sender = (session(*it, bind2()) for it in [(writer, user), (node, user), (node, stranger)])
    friend = session(node, writer.add_user(), bind2())
    yield
    block = f"<block xmlns='urn:xmpp:blocking'><item jid='{stranger.jid}'/></block>"
    assert outcome(blocker.ask("set", block)) == "result"
    yield
    sender.chat(recipient.jid, "blocked")
    assert len(site.api(node).items(f"/v1/users/{user.jid}/blocks")) == 1
    # The message is discarded silently, so a later one shows that it has not arrived.
    sender.sync()
    friend.chat(recipient.jid, "welcome")
    assert recipient.body() == "welcome"
    yield


def removed_registration(site, writer, node, is_at_desk=False):
    user = writer.add_user()
    request = lambda verb, name: f"<{verb} xmlns='urn:xmpp:push:0' jid='{SERVICE}' node='{name} {user.jid}'/>"
    phone = session(writer, user, bind2(tag="phone"))
    # Registrations are notified in the order of their names.
    for name in ("first", "second"):
        assert outcome(phone.ask("set", request("enable", name))) == "result"
    phone.close()
    settings, sender = session(writer, user, bind2()), session(node, writer.add_user(), bind2())
    recipient = session(node, user, bind2()) if is_at_desk else user
    yield
    assert outcome(settings.ask("set", request("disable", "first"))) == "result"
    yield
    sender.chat(recipient.jid, "hello")
    assert site.next_push(user) == "second"
    yield


def removed_registration_beside_a_desktop(site, writer, node):
    """After a delivered chat, the registrations are read without a barrier."""
    return removed_registration(site, writer, node, is_at_desk=True)


CASES = [
    replaced_password,
    revoked_token,
    invalidated_token,
    new_block,
    removed_registration,
    removed_registration_beside_a_desktop,
]


# Promise 15.
@pytest.mark.parametrize("case", CASES)
def test_a_confirmed_change_counts_on_every_node(site, case):
    for node in site.cluster.nodes:
        for _ in case(site, site.leader(), node):
            pass


def test_a_login_with_a_token_and_its_resumption_take_one_read(site):
    node = site.cluster.nodes[-1]
    phone = Phone(site.leader())

    def cost():
        client = Client(node).open()
        before = node.metric(READS)
        assert phone.resume(client) == "success"
        assert "resumed" in names(client.sasl_result)
        count = node.metric(READS) - before
        client.drop()
        return count

    # Periodic jobs read too, so the cheapest round counts.
    until(lambda: cost() == 1, "the node reads once")


# Promise 15.
def test_confirmed_changes_count_when_the_leader_dies_before_its_followers_know_of_the_commit(site):
    leader = site.leader()
    survivors = [node for node in site.cluster.nodes if node is not leader]
    # The password is changed last, and tried first.
    cases = [case(site, leader, node) for case in reversed(CASES) for node in reversed(survivors)]
    for _ in ("prepare", "change"):
        for case in cases:
            next(case)

    leader.end()
    for case in reversed(cases):
        next(case)
