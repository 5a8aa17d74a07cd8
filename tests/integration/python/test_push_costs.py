"""Push notifications, receipts and acknowledgements share commits and store requests."""

import time

import pytest

from harness.api import API, Api
from harness.client import Client, session
from harness.endpoint import DOMAIN, Account
from harness.node import SECRET, Cluster
from harness.postgres import STORE, store_config
from harness.wait import until
from harness.xmpp import ENABLE, SM, bind2, chat, outcome

pytestmark = pytest.mark.gate

SERVICE = f"gateway.{DOMAIN}"
UNHURRIED_S = 0.2
READS = 'althing_storage_duration_seconds_count{op="read"}'


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with store_config() as store, Cluster(tmp_path_factory.mktemp("push-costs"), store + API) as started:
        yield started


@pytest.fixture(scope="module")
def api(cluster):
    return Api(cluster.nodes[0])


@pytest.fixture(scope="module")
def service(cluster):
    return Client(cluster.nodes[0], "component", SERVICE).handshake(SECRET)


def accept(service, push):
    service.send(f"<iq type='result' id='{push.get('id')}' from='{SERVICE}' to='{push.get('from')}'/>")


def commits(nodes):
    if STORE == "embedded":
        return max(node.metric('althing_raft_last_log_index{group="store"}') for node in nodes)
    return sum(node.metric("althing_database_transactions_total") for node in nodes)


def new_phone(api, node):
    account = Account.unique("phone")
    api.put(f"/v1/users/{account.jid}", {"password": account.password})
    phone = session(node, account, bind2())
    assert outcome(phone.ask("set", f"<enable xmlns='urn:xmpp:push:0' jid='{SERVICE}' node='n'/>")) == "result"
    return account.jid, phone


def is_owed(api, user):
    return api.get(f"/v1/users/{user}/delivery")["push"][0]["owed_since"] is not None


def test_a_chat_to_an_online_phone_takes_one_commit_and_a_share(cluster, api):
    (_, sender), (user, phone) = (new_phone(api, node) for node in cluster.nodes[:2])
    phone.send("<presence/>")
    phone.next("presence")
    phone.send(ENABLE)
    phone.next("enabled")
    chats, began, before = 40, time.monotonic(), commits(cluster.nodes)
    for received in range(chats):
        phone.send(f"<a xmlns='{SM}' h='{received}'/>")
        sender.chat(user, "hello")
        assert phone.body() == "hello"
    assert is_owed(api, user), "a connection without an acknowledgement may be dead"
    phone.send(f"<a xmlns='{SM}' h='{chats}'/>")
    until(lambda: not is_owed(api, user), "the acknowledgement settles the notification")
    assert chats <= commits(cluster.nodes) - before <= chats + (time.monotonic() - began) / UNHURRIED_S + 5


@pytest.mark.parametrize(
    "payload",
    [
        f"<enable xmlns='urn:xmpp:push:0' jid='{SERVICE}' node='n'/>",
        f"<disable xmlns='urn:xmpp:push:0' jid='{SERVICE}' node='other'/>",
        "<offline xmlns='http://jabber.org/protocol/offline'><purge/></offline>",
    ],
    ids=["enable", "disable", "purge"],
)
def test_a_request_that_changes_nothing_takes_no_commit(cluster, api, payload):
    _, phone = new_phone(api, cluster.nodes[1])
    requests = 20

    def cost():
        before = commits(cluster.nodes)
        for _ in range(requests):
            assert outcome(phone.ask("set", payload)) == "result"
        return commits(cluster.nodes) - before

    # Periodic jobs commit too.
    until(lambda: cost() < requests / 4, "the requests only read")


def test_receipts_share_commits_and_keep_their_order(cluster, api):
    senders = [new_phone(api, cluster.nodes[0])[1] for _ in range(8)]
    _, phone = new_phone(api, cluster.nodes[1])
    phone.send("<presence/>")
    phone.next("presence")
    message = lambda id, content: f"<message to='{phone.jid}' type='chat' id='{id}'>{content}</message>"
    receipt = message("receipt", "<received xmlns='urn:xmpp:receipts' id='1'/>")

    def cost():
        # A node commits 20 receipts immediately, and then one per second.
        senders[0].send(receipt * 20)
        assert {phone.message().get("id") for _ in range(20)} == {"receipt"}
        before = commits(cluster.nodes[:1])
        for sender in senders:
            sender.send(receipt)
            # Simultaneous receipts would be batched anyway.
            time.sleep(UNHURRIED_S / 10)
        assert [phone.message().get("id") for _ in senders] == ["receipt"] * len(senders)
        return commits(cluster.nodes[:1]) - before

    until(lambda: cost() <= len(senders) / 2, "a busy node commits receipts together")
    state = message("state", "<composing xmlns='http://jabber.org/protocol/chatstates'/>")
    senders[0].send(receipt, state, receipt, chat(phone.jid, "hello"), receipt)
    senders[0].close()
    assert [phone.message().get("id") for _ in range(5)] == ["receipt", "state", "receipt", None, "receipt"]


def test_requested_acknowledgements_share_commits_unless_the_client_waits_for_each(cluster, api):
    _, peer = new_phone(api, cluster.nodes[1])
    peer.send("<presence/>")
    peer.next("presence")
    _, busy = new_phone(api, cluster.nodes[0])
    receipt = (
        f"<message to='{peer.jid}' type='chat' id='receipt'><received xmlns='urn:xmpp:receipts' id='1'/></message>"
    )
    state = f"<message to='{peer.jid}' type='chat'><composing xmlns='http://jabber.org/protocol/chatstates'/></message>"

    def managed_phone():
        _, phone = new_phone(api, cluster.nodes[0])
        phone.send(ENABLE)
        phone.next("enabled")
        return phone

    def await_count(phone, count):
        while int(phone.next("a").get("h")) < count:
            pass

    def cost():
        phones = [managed_phone() for _ in range(8)]
        # A node commits 20 such writes or receipts immediately, and then one per second.
        busy.send(receipt * 20)
        assert {peer.wait_for("{urn:xmpp:receipts}received").get("id") for _ in range(20)} == {"receipt"}
        before = commits(cluster.nodes[:1])
        for phone in phones:
            phone.send(state, f"<r xmlns='{SM}'/>")
            # Simultaneous requests would be batched anyway.
            time.sleep(UNHURRIED_S / 10)
        for phone in phones:
            await_count(phone, 1)
        return commits(cluster.nodes[:1]) - before

    until(lambda: cost() <= 4, "a busy node commits the counts together")

    def usual_round_trip():
        phone, times = managed_phone(), []
        for count in range(1, 41):
            began = time.monotonic()
            phone.send(state, f"<r xmlns='{SM}'/>")
            await_count(phone, count)
            times.append(time.monotonic() - began)
        return sorted(times)[len(times) * 3 // 4]

    until(lambda: usual_round_trip() < UNHURRIED_S / 2, "a client that waits for each response is not delayed")


# Promise 16.
def test_a_notification_for_a_sleeper_takes_one_read(cluster, api, service):
    (_, sender), (user, phone) = (new_phone(api, node) for node in cluster.nodes[:2])
    phone.send("<presence/>")
    phone.next("presence")
    phone.send(ENABLE)
    phone.next("enabled")
    phone.drop()
    until(lambda: api.items("/v1/sessions", user=user)[0]["detached"], "the disconnection")

    def cost():
        before = cluster.nodes[1].metric(READS)
        sender.chat(user, "hello")
        push = service.wait_for(".//{*}publish")
        count = cluster.nodes[1].metric(READS) - before
        accept(service, push)
        until(lambda: not is_owed(api, user), "the result is stored")
        return count

    until(lambda: cost() == 1, "the phone's node reads once")


def test_a_room_reads_its_absent_members_together(cluster, api, service):
    room, members, node = f"team@conference.{DOMAIN}", 12, cluster.nodes[0]
    api.put(f"/v1/rooms/{room}", {})
    absent = []
    for number in range(members + 1):
        user, phone = new_phone(api, node)
        api.put(f"/v1/rooms/{room}/members/{user}", {})
        phone.send(f"<presence to='{room}/n{number}'><x xmlns='http://jabber.org/protocol/muc'/></presence>")
        phone.wait_for("{*}subject")
        if number < members:
            phone.close()
            absent.append(user)
    reads = lambda: sum(it.metric(READS) for it in cluster.nodes)

    def cost():
        before = reads()
        phone.send(f"<message to='{room}' type='groupchat'><body>hello</body></message>")
        pushes = [service.wait_for(".//{*}publish") for _ in range(members)]
        count = reads() - before
        for push in pushes:
            accept(service, push)
        until(lambda: not any(is_owed(api, user) for user in absent), "the results are stored")
        return count

    # Periodic jobs read too, so the cheapest round counts.
    until(lambda: cost() < 2 * members, "a message costs fewer than two reads per member")


def test_registering_again_cancels_a_retry_and_stores_a_new_secret(cluster, api, service):
    def enable(secret):
        values = {"FORM_TYPE": "http://jabber.org/protocol/pubsub#publish-options", "secret": secret}
        fields = "".join(f"<field var='{var}'><value>{value}</value></field>" for var, value in values.items())
        form = f"<x xmlns='jabber:x:data' type='submit'>{fields}</x>"
        request = f"<enable xmlns='urn:xmpp:push:0' jid='{SERVICE}' node='again'>{form}</enable>"
        assert outcome(phone.ask("set", request)) == "result"

    account, (_, sender) = Account.unique("phone"), new_phone(api, cluster.nodes[0])
    api.put(f"/v1/users/{account.jid}", {"password": account.password})
    state = lambda: api.get(f"/v1/users/{account.jid}/delivery")["push"][0]
    phone = Client(cluster.nodes[1]).open().log_in(account, resource="phone")
    enable("old")
    enable("new")
    phone.close()
    sender.chat(account.jid, "hello")
    push = service.wait_for(".//{*}publish[@node='again']")
    assert push.findtext(".//{*}field[@var='secret']/{*}value") == "new"
    error = "<error type='wait'><internal-server-error xmlns='urn:ietf:params:xml:ns:xmpp-stanzas'/></error>"
    service.send(f"<iq type='error' id='{push.get('id')}' from='{SERVICE}' to='{push.get('from')}'>{error}</iq>")
    until(lambda: state()["retry_at"], "the failure is stored")
    phone = Client(cluster.nodes[1]).open().log_in(account, resource="phone")
    enable("new")
    assert state()["retry_at"] is None
