"""Sends by the HTTP API that are repeated on other nodes while nodes are killed. ALTHING_API_SENDS is their number."""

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
from harness.xmpp import bind2

SENDS = int(os.environ.get("ALTHING_API_SENDS", "300"))
KILLS = max(2, SENDS // 1_000)
SENDERS = 8
# Each message with such a number goes to the room.
ROOM_INTERVAL = 4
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
    """Id and text of all messages."""
    messages = []
    while True:
        after = f"<after>{messages[-1][0]}</after>" if messages else ""
        page = f"<set xmlns='http://jabber.org/protocol/rsm'><max>200</max>{after}</set>"
        answer = client.ask("set", f"<query xmlns='urn:xmpp:mam:2'>{page}</query>", room)
        results = [result for stanza in client.skipped for result in stanza.iterfind("{urn:xmpp:mam:2}result")]
        messages += [(result.get("id"), result.findtext(BODY)) for result in results]
        if answer[0].get("complete") == "true":
            return sorted(messages)


def test_each_repeated_send_is_archived_and_delivered_once(cluster):
    *victims, survivor = cluster.nodes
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
            victim.start()
            for future in sends:
                future.result()
        assert received.result() == collections.Counter(f"text {number}" for number in range(SENDS))
    receiver.sync()
    assert read_archive(receiver) == read_archive(session(victims[0], ann, bind2())) == sorted(sent[ben.jid])
    assert read_archive(receiver, ROOM) == sorted(sent[ROOM])
