"""The search for users, what waits for a user, and the counters of filters, by the HTTP API."""

import json
from contextlib import closing

import pytest

from harness import xmpp
from harness.api import API, Api
from harness.client import session
from harness.endpoint import DOMAIN
from harness.node import Node
from harness.wait import until

OTHER = "other.test"
CONFIG = f"""{API}
xmpp.domains = ["{DOMAIN}", "{OTHER}"]
[[filters.rules]]
name = "words"
text = "casino"
action = "drop"
"""


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Node(tmp_path_factory.mktemp("delivery"), CONFIG) as started:
        yield started


def test_users_are_found_by_the_start_of_their_names(node):
    api = Api(node)
    wanted = [f"ann@{DOMAIN}", f"ann.b@{DOMAIN}", f"anna@{DOMAIN}", f"ann@{OTHER}", f"anne@{OTHER}"]
    for user in [*wanted, f"an@{DOMAIN}", f"ano@{DOMAIN}", f"joann@{DOMAIN}"]:
        api.put(f"/v1/users/{user}", {"disabled": user in wanted[::2]})
    found = lambda **query: [item["user"] for item in api.items("/v1/users", **query)]
    for limit in (1, 2, 100):
        assert found(prefix="ANN", limit=limit) == wanted
        assert found(prefix="ann", limit=limit, disabled=True) == wanted[::2]
        assert found(prefix="ann", limit=limit, disabled=False) == wanted[1::2]
    for prefix in ("annz", "a b", "ann@", "ann/", f"ann@{DOMAIN}/", "\0", "a" * 2000):
        assert found(prefix=prefix) == []


def test_waiting_messages_are_shown_without_their_texts(node):
    api, sender, receiver = Api(node), node.add_user("sender"), node.add_user("receiver")
    with closing(session(node, sender, xmpp.bind2())) as client:
        client.chat(receiver.jid, "a private matter", "casino")
        delivery = lambda: api.get(f"/v1/users/{receiver.jid}/delivery")
        until(lambda: delivery()["waiting"] == 1, "the message waits")
    (message,) = delivery()["messages"]
    assert message["from"].startswith(sender.jid) and message["sessions"] == 0
    assert "private matter" not in json.dumps(delivery())
    figures = lambda: api.get("/v1/statistics")["nodes"][0]["figures"]
    until(lambda: figures().get("filters/words/drop") == 1, "the rule has counted")
    assert api.request("GET", f"/v1/users/nobody@{DOMAIN}/delivery").error == "not-found"


def test_a_failing_push_service_is_shown_without_its_node(node):
    api, sender, sleeper = Api(node), node.add_user("waker"), node.add_user("sleeper")
    with closing(session(node, sleeper, xmpp.bind2())) as client:
        enable = f"<enable xmlns='urn:xmpp:push:0' jid='gateway.{DOMAIN}' node='the-token'/>"
        assert xmpp.outcome(client.ask("set", enable)) == "result"
    node.until_written()
    assert api.get(f"/v1/users/{sleeper.jid}")["sessions"] == 0
    push = lambda: api.get(f"/v1/users/{sleeper.jid}/delivery")["push"]
    assert [(item["service"], item["failing_since"]) for item in push()] == [(f"gateway.{DOMAIN}", None)]
    with closing(session(node, sender, xmpp.bind2())) as client:
        client.chat(sleeper.jid, "wake up")
        until(lambda: push()[0]["failures"] > 0, "the notification fails")
    assert push()[0]["retry_at"] and "the-token" not in json.dumps(push())
