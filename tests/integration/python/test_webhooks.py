"""Webhooks: what an endpoint gets, and what an operator can do if it fails."""

import os
import signal
import subprocess
import sys
import threading
import time

import pytest

from harness.api import API, Api, create_key
from harness.certificates import Authority
from harness.client import session
from harness.node import ROOT, Cluster, Node, free_address
from harness.wait import TIMEOUT_S, until
from harness.webhooks import Receiver, verify
from harness.xmpp import bind2

pytestmark = pytest.mark.gate

CONFIG = API + "events.undelivered_after_s = 1\n"


class Chat:
    """Two accounts, and a webhook for their messages whose receiver does not listen yet."""

    def __init__(self, node, receiver=None):
        self.node, self.api, self.receiver = node, Api(node), receiver or Receiver()
        self.ann, self.ben = (f"{name}-{self.receiver.address}@localhost" for name in ("ann", "ben"))
        for user in (self.ann, self.ben):
            self.api.put(f"/v1/users/{user}", {})
        self.secret = self.receiver.subscribe(node, "message.stored")
        self.name = self.receiver.address

    def send(self, *texts):
        return [self.api.post("/v1/messages", {"from": self.ann, "to": self.ben, "body": text})["id"] for text in texts]

    def status(self):
        return next(webhook for webhook in self.api.items("/v1/webhooks") if webhook["name"] == self.name)

    def until_status(self, condition):
        return until(lambda: (status := self.status()) and condition(status) and status, "the status of the webhook")

    def bodies(self):
        return [event["data"]["body"] for event in self.receiver.events("message.stored")]

    def expect(self, *texts):
        """The receiver gets exactly these texts."""
        until(lambda: len(self.bodies()) >= len(texts), f"{len(texts)} texts arrive")
        self.until_status(lambda status: status["lag"] == 0)
        assert self.bodies() == list(texts)

    def command(self, word, *options, fails=False):
        return self.node.run("webhook", word, self.name, *options, fails=fails).strip()


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Node(tmp_path_factory.mktemp("webhooks"), CONFIG) as node:
        yield node


@pytest.fixture
def chat(node):
    chat = Chat(node)
    yield chat
    chat.api.request("DELETE", f"/v1/webhooks/{chat.name}")


@pytest.mark.quick
def test_events_arrive_signed_in_order_and_with_their_texts(chat):
    texts = ["a&b=c+d%20", 'Grüße "\\" <b>', "👋🏽\nпривет", *(f"text {number}" for number in range(30))]
    with chat.receiver as receiver:
        ids = chat.send(*texts)
        chat.expect(*texts)
    assert [event["data"]["id"] for event in receiver.events()] == ids
    for request in receiver.requests:
        assert request.path == "/hook" and request.headers["Content-Type"] == "application/cloudevents-batch+json"
        assert verify(chat.secret, request.headers, request.body)
    status = chat.status()
    assert (status["node"], status["events"], status["last_error"]) == ("node-0", ["message.stored"], None)
    assert chat.secret not in chat.node.log and receiver.url not in chat.node.log


def test_an_endpoint_that_was_down_gets_all_and_the_operator_sees_the_lag(chat):
    chat.send("one", "two")
    status = chat.until_status(lambda status: status["failing_since"] and status["lag"] >= 2)
    assert status["oldest"] and "no connection" in status["last_error"]
    listed = chat.node.run("webhook", "list")
    assert "failing since" in listed and "no connection" in listed
    until(lambda: chat.node.metric("althing_webhook_lag_seconds") >= 1, "the metric shows the lag")
    with chat.receiver:
        chat.expect("one", "two")
    assert chat.status()["failing_since"] is None
    until(lambda: chat.node.metric("althing_webhook_lag_seconds") == 0, "the lag is gone")


def test_the_lag_counts_only_the_subscribed_events(chat):
    chat.node.run("events", "enable", "audit")
    chat.send("one")
    for _ in range(3):
        chat.api.put(f"/v1/users/{chat.ann}", {})
    (last,) = chat.send("two")
    until(lambda: last in chat.node.run("events", "--kind", "message", "--json"), "both events are in the log")
    chat.node.run("events", "disable", "audit")

    status = chat.status()
    assert (status["lag"], status["lag_is_exact"]) == (2, True)


def test_only_2xx_succeeds_and_a_repetition_has_the_same_id(chat):
    answers = iter([307, None, 410])
    with chat.receiver as receiver:
        receiver.answer = lambda request: next(answers, 202)
        chat.send("one")
        chat.expect("one")
    assert [request.path for request in receiver.requests] == ["/hook"] * 4
    assert len({(request.headers["webhook-id"], request.body) for request in receiver.requests}) == 1
    assert "410" in chat.status()["last_error"]


def test_a_backlog_comes_in_batches_of_bounded_size_on_one_connection(chat):
    texts, may_answer = [f"{number} {'x' * 20_000}" for number in range(40)], threading.Event()
    with chat.receiver as receiver:
        receiver.answer = lambda request: may_answer.wait(TIMEOUT_S) and 204
        chat.send(*texts)
        may_answer.set()
        until(lambda: len(receiver.unique()) == len(texts), "all arrive")
    assert [event["data"]["body"] for event in receiver.unique()] == texts
    assert max(len(request.body) for request in receiver.requests) <= 512 * 1024
    assert len({request.peer for request in receiver.requests}) < len(receiver.requests) < 10


def test_an_endpoint_that_hangs_delays_neither_chat_nor_other_webhooks(chat):
    other, may_answer = Receiver(), threading.Event()
    with chat.receiver as receiver, other:
        receiver.answer = lambda request: may_answer.wait(TIMEOUT_S) and 204
        other.subscribe(chat.node, "message.stored")
        chat.send("one")
        until(lambda: receiver.requests, "the request hangs")
        chat.send("two")
        assert [event["data"]["body"] for event in other.wait_for(2)] == ["one", "two"]
        assert not receiver.events()
        may_answer.set()
        receiver.wait_for(2)
        chat.node.run("webhook", "remove", other.address)


def test_an_event_that_is_always_refused_can_be_skipped_alone_and_replayed(chat):
    poison = chat.send("one", "two", "poison", "three")[2].encode()
    with chat.receiver as receiver:
        receiver.answer = lambda request: 500 if poison in request.body else 204
        is_alone = lambda request: [event["data"]["body"] for event in request.events] == ["poison"]
        until(lambda: any(map(is_alone, receiver.requests)), "the refused event is sent alone")
        previous = chat.command("skip", "--count", "1").split()[-1]
        chat.expect("one", "two", "three")
        receiver.answer = lambda request: 204
        chat.command("replay", "--after", previous)
        chat.expect("one", "two", "three", "poison", "three")
    assert len(receiver.unique()) == 4
    accepted = [request.headers["webhook-id"] for request in receiver.requests if request.is_accepted]
    assert len(set(accepted)) == len(accepted)


@pytest.mark.parametrize("status", [413, 500])
def test_an_event_whose_content_is_rejected_arrives_without_it(chat, status):
    """As in kentcdodds/kody#1582, an event is too large because it has the text twice."""
    with chat.receiver as receiver:
        receiver.answer = lambda request: status if len(request.body) > 100 * 1024 else 204
        ids = chat.send("one", "x" * 55_000, "two")
        events = [event["data"] for event in receiver.wait_for(3)]
    assert [(event["id"], event.get("body")) for event in events] == list(zip(ids, ["one", "[omitted]", "two"]))
    assert sorted(events[1]["omitted"]) == ["body", "xml"] and "omitted" not in events[2]
    chat.node.until_logged("only after its content was removed")


def test_no_text_or_name_that_a_firewall_rejects_blocks_later_events(chat):
    eve, evil = (session(chat.node, chat.node.add_user(name), bind2()) for name in ("eve", "evil"))
    with chat.receiver as receiver, Receiver() as rooms:
        receiver.answer = rooms.answer = lambda request: 403 if b"evil" in request.body else 204
        rooms.subscribe(chat.node, "room.joined")
        eve.send("<presence to='a@conference.localhost/evil'><x xmlns='http://jabber.org/protocol/muc'/></presence>")
        eve.chat(f"{chat.ben}/evil", "hello")
        assert receiver.wait_for(1)[0]["data"]["to"] == chat.ben
        evil.chat(chat.ben, "hello")
        assert receiver.wait_for(2)[1]["type"] == "webhook.gap"
        # With a backoff for each, these would take more than a minute.
        chat.send(*["evil"] * 20, "after")
        chat.expect(*["[omitted]"] * 21, "after")
        assert rooms.wait_for(1)[0]["data"]["omitted"] == ["nick"]
        chat.node.run("webhook", "remove", rooms.address)


@pytest.mark.slow
def test_nothing_is_lost_while_only_the_database_of_an_application_is_down(chat):
    """The application accepts whatever it ignores: empty batches, unknown types, and messages without a body."""
    with chat.receiver as receiver:
        needs_database = lambda request: any(event["data"].get("body") for event in request.events)
        receiver.answer = lambda request: 500 if needs_database(request) and len(receiver.requests) < 10 else 204
        chat.send("one")
        chat.expect("one")
    assert len(receiver.events()) == 1


def test_the_body_of_a_response_does_not_matter(chat):
    """getlago/lago-api#329, baptisteArno/typebot.io#2144, craftcms/webhooks#89, tableau/webhooks-docs#12"""
    with chat.receiver as receiver:
        for status, body in [(200, b"ok"), (201, "📍".encode()), (202, b"\xff" * 100_000), (204, b"")]:
            receiver.answer, receiver.body = lambda _, status=status: status, body
            assert not chat.api.post(f"/v1/webhooks/{chat.name}/test", {}).get("error")


@pytest.mark.parametrize(
    ("status", "retry_after", "seconds"),
    [(429, "1", 1), (503, "Sun, 06 Nov 1994 08:49:38 GMT", 1), (429, "0", 0.25), (503, "soon", 0.25)],
)
@pytest.mark.slow
def test_a_busy_endpoint_gets_its_delay_and_no_smaller_batches(chat, status, retry_after, seconds):
    """The header is ignored in hargata/lubelog#1279, and jitter undercuts it in Cap-go/capgo.app#2244."""
    times, are_sent = [], threading.Event()

    def answer(_):
        are_sent.wait(TIMEOUT_S)
        times.append(time.monotonic())
        return status if len(times) < 3 else 204

    with chat.receiver as receiver:
        receiver.answer = answer
        receiver.headers = {"Retry-After": retry_after, "Date": "Sun, 06 Nov 1994 08:49:37 GMT"}
        chat.send(*"abcd")
        chat.until_status(lambda webhook: webhook["lag"] >= 4)
        are_sent.set()
        chat.expect(*"abcd")
    assert len(times) == 3 and times[1] - times[0] >= seconds


def test_the_error_for_a_status_names_the_fix(chat):
    fixes = {
        301: "final URL",  # devlikeapro/waha#112, bear/ronkyuu#12
        302: "final URL",  # woocommerce/woocommerce#21490
        307: "final URL",  # pppscn/SmsForwarder#640
        308: "final URL",  # triggerdotdev/trigger.dev#543
        410: "remove the webhook",
        415: "as JSON",
    }
    with chat.receiver as receiver:
        for status, fix in fixes.items():
            receiver.answer = lambda _, status=status: status
            error = chat.api.post(f"/v1/webhooks/{chat.name}/test", {})["error"]
            assert str(status) in error and fix in error
    assert len(receiver.requests) == len(fixes)


def test_a_private_ca_is_added_and_renewed_without_a_restart(tmp_path):
    address = free_address()
    ca = Authority(tmp_path / "private")
    ca.issue([address])
    with Node(tmp_path, CONFIG) as node, Receiver(address, ca.directory) as receiver:
        chat = Chat(node, receiver)
        node.configure("events.webhook_ca = 'webhook-ca.pem'")
        node.run("reload")
        assert "events.webhook_ca cannot be read" in chat.command("test", fails=True)
        (tmp_path / "webhook-ca.pem").write_text(node.ca.path.read_text())
        chat.send("one")
        chat.until_status(lambda status: "no TLS connection" in (status["last_error"] or ""))
        (tmp_path / "webhook-ca.pem").write_text(ca.path.read_text())
        chat.expect("one")


def test_skip_drops_all_that_waits_and_replay_sends_the_whole_log(chat):
    chat.send("one", "two")
    chat.until_status(lambda status: status["lag"] >= 2)
    chat.command("skip")
    with chat.receiver as receiver:
        chat.send("three")
        chat.expect("three")
        chat.command("replay")
        own = lambda: [event["data"]["body"] for event in receiver.events() if event["data"]["to"] == chat.ben]
        until(lambda: own() == ["three", "one", "two", "three"], "the replay arrives")
    for cursor, error in (("yesterday", "invalid"), ("1-1", "gone")):
        assert chat.api.request("POST", f"/v1/webhooks/{chat.name}/replay", {"after": cursor}).error == error


@pytest.mark.quick
def test_after_a_rotation_both_secrets_sign(chat):
    with chat.receiver as receiver:
        secrets = [chat.secret, chat.command("rotate"), chat.command("rotate")]
        chat.send("one")
        receiver.wait_for(1)
    request = receiver.requests[-1]
    assert [verify(secret, request.headers, request.body) for secret in secrets] == [False, True, True]


@pytest.mark.quick
def test_the_test_event_says_whether_the_endpoint_accepts(chat):
    assert "no connection" in chat.command("test", fails=True)
    with chat.receiver as receiver:
        chat.command("test")
        receiver.answer = lambda request: 500
        assert "500" in chat.command("test", fails=True)
    assert [event["type"] for event in receiver.events()] == ["webhook.test"]
    assert verify(chat.secret, receiver.requests[0].headers, receiver.requests[0].body)


def test_a_removed_webhook_gets_nothing_more(chat):
    with chat.receiver as receiver, Receiver() as other:
        other.subscribe(chat.node, "message.stored")
        chat.command("remove")
        chat.send("one")
        other.wait_for(1)
        chat.node.run("webhook", "remove", other.address)
    assert not receiver.requests
    assert "no webhook is named" in chat.command("test", fails=True)


def test_the_list_shows_a_kind_that_was_turned_off(chat):
    chat.node.run("events", "disable", "message.stored")
    assert "turned off: message.stored" in chat.node.run("webhook", "list")


@pytest.mark.quick
def test_wrong_webhooks_are_refused(chat):
    url, host = chat.receiver.url, chat.receiver.address
    urls = ["", "hook", "/hook", "http://", f"ftp://{host}/", f"http://a:b@{host}/", f"http://{host}:65536/", f"{url} "]
    wrong = [{"url": one} for one in (*urls, f"{url}ü", url + "a" * 2_000)]
    for fields in (*wrong, {"events": []}, {"events": ["message.lost"]}, {"name": ""}, {"name": "a/b"}):
        response = chat.api.request("POST", "/v1/webhooks", {"url": url, "events": ["room"], "name": "new"} | fields)
        assert response.error == "invalid", fields
    assert chat.api.request("POST", "/v1/webhooks", {"url": url, "events": ["room"]}).error == "conflict"
    assert chat.api.request("POST", f"/v1/webhooks/{chat.name}/skip", {"count": 0}).error == "invalid"
    reader = Api(chat.node, create_key(chat.node, "--scope", "server:read,messages:read"))
    assert reader.request("GET", "/v1/webhooks").error == "forbidden"
    assert [webhook["name"] for webhook in chat.node.rows("webhook", "list")] == [chat.name]


@pytest.mark.quick
def test_the_example_of_the_manual_gets_its_pushes(node):
    api = Api(node)
    variables = os.environ | {"API": api.url, "KEY": api.key, "HOST": free_address(), "no_proxy": "*"}
    command = [sys.executable, ROOT / "docs/developers/webhooks_example.py"]
    done = subprocess.run(command, env=variables, capture_output=True, text=True, timeout=TIMEOUT_S)
    assert done.returncode == 0, done.stderr
    assert sorted(done.stdout.splitlines()) == [
        "push to ben@localhost: ann@localhost wrote 'Hello, Ben'",
        "push to ben@localhost: ann@localhost wrote 'Hello, team'",
    ]


def test_https_needs_a_certificate_that_the_system_trusts(tmp_path, monkeypatch):
    receivers = []
    for name in ("trusted", "unknown"):
        address = free_address()
        Authority(tmp_path / name).issue([address])
        receivers.append(Receiver(address, tmp_path / name))
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "trusted/ca.pem"))
    with Node(tmp_path / "node") as node, receivers[0] as trusted, receivers[1] as unknown:
        for receiver in receivers:
            receiver.subscribe(node, "account")
        node.run("webhook", "test", trusted.address)
        assert "no TLS connection" in node.run("webhook", "test", unknown.address, fails=True)
    assert trusted.requests and not unknown.requests


# Promise 13.
def test_a_gap_by_retention_is_told_to_the_endpoint_and_the_operator(tmp_path):
    with Node(tmp_path, "events.max_bytes = 4096\n" + API) as node:
        chat, texts = Chat(node), [f"text {number}" for number in range(100)]
        chat.send(*texts)
        chat.until_status(lambda status: status["last_gap"])
        assert "gap at" in node.run("webhook", "list")
        until(lambda: node.metric("althing_webhook_gaps_total") >= 1, "the gap is counted")
        with chat.receiver as receiver:
            # Events that are numbered together expire together, so all of the burst may be gone.
            until(receiver.events, "the gap arrives")
            texts.append("after the gap")
            chat.send(texts[-1])
            until(lambda: texts[-1] in chat.bodies(), "the newest event arrives")
        assert receiver.events()[0]["type"] == "webhook.gap" and texts[0] not in chat.bodies()
        assert chat.bodies() == [text for text in texts if text in chat.bodies()]


def test_a_restored_server_sends_only_after_a_rotation(tmp_path):
    with Node(tmp_path / "old", CONFIG) as old:
        chat = Chat(old)
        with chat.receiver:
            chat.send("one")
            chat.expect("one")
        chat.receiver.requests.clear()
        old.run("backup", tmp_path / "backup")
    with Node(tmp_path / "new", CONFIG) as new, chat.receiver as receiver:
        new.run("restore", tmp_path / "backup")
        chat.node, chat.api = new, Api(new, chat.api.key)
        chat.until_status(lambda status: "rotate" in (status["last_error"] or ""))
        assert not receiver.requests
        chat.command("rotate")
        chat.expect("one")
        assert [event["type"] for event in receiver.events()] == ["webhook.gap", "message.stored"]


def test_another_node_continues_when_the_holder_stops(tmp_path):
    with Cluster(tmp_path, CONFIG) as cluster, Receiver() as receiver:
        chat = Chat(cluster.nodes[0], receiver)
        chat.send("one")
        chat.expect("one")
        name = chat.status()["node"]
        holder = next(node for node in cluster.nodes if node.settings["node"]["name"] == name)
        chat.api = Api(next(node for node in cluster.nodes if node is not holder), chat.api.key)
        holder.end(signal.SIGTERM)
        chat.send("two")
        chat.expect("one", "two")
        assert chat.status()["node"] != name
