"""Sends by the HTTP API that are repeated on other nodes while nodes are killed, and their events.

ALTHING_API_SENDS is their number.
"""

import collections
import concurrent.futures
import contextlib
import http.client
import itertools
import os
import time

import pytest

from harness import postgres
from harness.api import API, Api, create_key
from harness.client import session
from harness.node import Cluster, free_address
from harness.wait import TIMEOUT_S, until
from harness.webhooks import Receiver
from harness.xmpp import bind2

SENDS = int(os.environ.get("ALTHING_API_SENDS", "300"))
KILLS = max(2, SENDS // 1_000)
SENDERS = 8
# Each message with such a number goes to the room.
ROOM_INTERVAL = 4
SLOW_ANSWER_S = 0.3
ROOM = "room@conference.localhost"
BODY = ".//{jabber:client}body"


@pytest.fixture(params=["embedded", "postgres"])
def cluster(request, tmp_path):
    config = API + f"offline.messages = {min(max(1_000, 10 * SENDS), 100_000)}\n"
    with contextlib.ExitStack() as stack:
        if request.param == "postgres":
            if not postgres.is_installed():
                pytest.skip("PostgreSQL is not installed: apt install postgresql")
            database = stack.enter_context(postgres.Postgres(free_address()))
            config += f'storage = {{ backend = "postgres", url = "{database.url("postgres")}" }}\n'
            config += 'upload.url = "https://{address}:5281"\n'
        yield stack.enter_context(Cluster(tmp_path, config))


def send_until_answered(apis, message):
    """Repeats a request on one node after another, as an application does. Returns the id."""
    deadline = time.monotonic() + 2 * TIMEOUT_S
    while time.monotonic() < deadline:
        with contextlib.suppress(OSError, http.client.HTTPException):
            response = next(apis).request("POST", "/v1/messages", message, {"Idempotency-Key": message["body"]})
            if response.status == 200:
                return response.json["id"]
            assert response.error in ("unavailable", "outcome-unknown", "too-many-requests"), response.json
        time.sleep(0.02)
    raise TimeoutError(f"no node has accepted {message}")


def read_archive(client, room=None):
    """Id and text of all messages, oldest first."""
    messages = []
    while True:
        after = f"<after>{messages[-1][0]}</after>" if messages else ""
        page = f"<set xmlns='http://jabber.org/protocol/rsm'><max>200</max>{after}</set>"
        answer = client.ask("set", f"<query xmlns='urn:xmpp:mam:2'>{page}</query>", room)
        results = [result for stanza in client.skipped for result in stanza.iterfind("{urn:xmpp:mam:2}result")]
        messages += [(result.get("id"), result.findtext(BODY)) for result in results]
        if answer[0].get("complete") == "true":
            return messages


@pytest.fixture
def endpoints():
    """Receivers of webhooks. That named `down` does not listen yet."""
    with Receiver() as good, Receiver() as slow, Receiver() as failing:
        slow.answer = lambda request: time.sleep(SLOW_ANSWER_S) or 200
        # None closes the connection.
        answers = itertools.cycle([200, 500, 200, 200, None, 200, 200, 200, 200])
        failing.answer = lambda request: next(answers)
        yield {"good": good, "slow": slow, "failing": failing, "down": Receiver()}


def check_events(api, endpoints, archives):
    """Each endpoint gets one event for each message, in the order of its archive."""
    kinds = ("message.stored", "room.message")
    timeout_s = TIMEOUT_S + SENDS / 20
    for name, endpoint in endpoints.items():
        until(lambda endpoint=endpoint: len(endpoint.unique()) >= SENDS, f"{name} has all events", timeout_s)
    until(lambda: not any(webhook["lag"] for webhook in api.items("/v1/webhooks")), "no event waits")
    for name, endpoint in endpoints.items():
        assert endpoint.unique() == endpoints["good"].unique(), name
        for kind, archive in zip(kinds, archives):
            assert [(event["data"]["id"], event["data"]["body"]) for event in endpoint.unique(kind)] == archive, name
        assert len(endpoint.unique()) == SENDS, name


# Promise 12. Promise 13.
@pytest.mark.slow
def test_each_repeated_send_is_archived_and_delivered_once_and_has_one_event(cluster, endpoints, request):
    api = Api(cluster.nodes[0])
    for name, endpoint in endpoints.items():
        endpoint.subscribe(api.node, "message.stored,room.message", name)
    holder = until(lambda: next(one["node"] for one in api.items("/v1/webhooks") if one["name"] == "good"), "a holder")
    # The holder of that webhook is the second victim.
    survivor, *victims = sorted(cluster.nodes, key=lambda node: node.settings["node"]["name"] == holder)
    ann, ben, key = survivor.add_user("ann"), survivor.add_user("ben"), create_key(survivor)
    survivor.run("room", "create", ROOM, "--owner", ann.jid)
    receiver = session(survivor, ben, bind2())
    receiver.send("<presence/>", f"<presence to='{ROOM}/ben'><x xmlns='http://jabber.org/protocol/muc'/></presence>")
    receiver.wait_for("{jabber:client}subject")
    sent = {ben.jid: [], ROOM: []}

    def send(number):
        message = {"from": ann.jid, "to": ben.jid if number % ROOM_INTERVAL else ROOM, "body": f"text {number}"}
        apis = itertools.islice(itertools.cycle(Api(node, key) for node in cluster.nodes), number % 3, None)
        first, second = (send_until_answered(apis, message) for _ in range(2))
        assert first == second
        sent[message["to"]].append((first, message["body"]))

    def receive():
        receiver.timeout_s = 3 * TIMEOUT_S
        return collections.Counter(receiver.body() for _ in range(SENDS))

    with concurrent.futures.ThreadPoolExecutor(SENDERS + 1) as pool:
        received = pool.submit(receive)
        for kill, victim in zip(range(KILLS), itertools.cycle(victims)):
            sends = [pool.submit(send, number) for number in range(kill, SENDS, KILLS)]
            until(lambda sends=sends: sends[len(sends) // 10].done(), "the sends are under way")
            victim.end()
            # The other nodes take over from every second victim. The others are back before that.
            if kill % 2:
                concurrent.futures.wait(sends)
                count = sum(map(len, sent.values()))
                endpoints["good"].wait_for(count)
            victim.start()
            for future in sends:
                future.result()
            if kill == (KILLS - 1) // 2:
                request.addfinalizer(endpoints["down"].__enter__().__exit__)
        assert received.result() == collections.Counter(f"text {number}" for number in range(SENDS))
    receiver.sync()
    chats, texts = read_archive(receiver), read_archive(receiver, ROOM)
    assert chats == read_archive(session(victims[0], ann, bind2()))
    assert (sorted(chats), sorted(texts)) == (sorted(sent[ben.jid]), sorted(sent[ROOM]))
    check_events(api, endpoints, (chats, texts))
