"""The bundled plug-in `assistant`, against a stand-in for a model server."""

import contextlib
import http.server
import json
import queue
import shutil
import subprocess
import threading
import time
import typing

import pytest

from harness.api import API, Api
from harness.client import Client
from harness.endpoint import DOMAIN
from harness.health import until_condition
from harness.node import ROOT, SECRET, Node, binary
from harness.wait import TIMEOUT_S, until

BOT = f"assistant@{DOMAIN}"
ACTIVE = "{http://jabber.org/protocol/chatstates}active"
DONE = b"data: [DONE]\n\n"
# Steps of a response: close the connection without the last chunk, or stay silent until the client closes it.
BREAK, STALL = object(), object()


class Failure(typing.NamedTuple):
    status: int
    body: object = {"error": {"message": "Not now"}}


def event(value):
    return f"data: {json.dumps(value, ensure_ascii=False)}\n\n".encode()


def delta(content, reason=None, **more):
    return event({"choices": [{"index": 0, "delta": {"content": content, **more}, "finish_reason": reason}]})


def answer(text):
    return [delta(text), delta(None, "stop"), DONE]


class ModelServer(http.server.ThreadingHTTPServer):
    """Takes each response from `responses`: a list of chunks, steps and events, an error status, or a Failure."""

    def __init__(self):
        super().__init__(("127.0.0.1", 0), Completions)
        self.url = f"http://127.0.0.1:{self.server_port}/v1/"
        self.responses, self.requests = queue.SimpleQueue(), []

    def expect(self, *responses):
        for response in responses:
            self.responses.put(response)


class Completions(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def log_message(self, *_):
        pass

    def do_POST(self):
        request = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        seen = {"path": self.path, "authorization": self.headers["Authorization"], "time": time.monotonic()}
        self.server.requests.append(request | seen)
        steps, self.close_connection = self.server.responses.get(timeout=TIMEOUT_S), True
        if isinstance(steps, int):
            steps = Failure(steps)
        self.send_response(steps.status if isinstance(steps, Failure) else 200)
        if isinstance(steps, Failure):
            self.send_header("Retry-After", "2" if steps.status == 429 else "0")
            steps = [json.dumps(steps.body, indent=2).encode()]
        self.send_header("Transfer-Encoding", "chunked")
        self.send_header("Connection", "close")
        self.end_headers()
        with contextlib.suppress(ConnectionError):
            for step in [*steps, b""]:
                if step is STALL:
                    self.rfile.read(1)
                if step in (STALL, BREAK):
                    return
                if isinstance(step, threading.Event):
                    step.wait(TIMEOUT_S)
                else:
                    self.wfile.write(b"%x\r\n%s\r\n" % (len(step), step))


@pytest.fixture
def model():
    with ModelServer() as server:
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        yield server
        server.shutdown()


@pytest.fixture
def node(tmp_path):
    with Node(tmp_path, API) as started:
        yield started


def install(node, model, **settings):
    settings = {"user": BOT, "url": model.url, "model": "small", **settings}
    Api(node).put("/v1/plugins/assistant", {"bundled": "assistant", "settings": settings, "secrets": {"key": "sesame"}})


def online(node, name):
    client = Client(node).open().log_in(node.add_user(name))
    client.send("<presence/>")
    return client


def final(client):
    while (message := client.wait_for("{*}body")).find(ACTIVE) is None:
        pass
    return message.findtext("{*}body")


def ask(client, text):
    client.chat(BOT, text)
    return final(client)


def test_it_streams_and_remembers_the_conversation(node, model):
    install(node, model, prompt="Be brief.")
    ann, seen = online(node, "ann"), threading.Event()
    model.expect([delta("Reykja"), seen, *answer("vík")], answer("Oslo"))
    ann.chat(BOT, "Iceland?")
    assert ann.wait_for("{*}body").findtext("{*}body") == "Reykja"
    seen.set()
    assert final(ann) == "Reykjavík"
    assert ask(ann, "Norway?") == "Oslo"
    request = model.requests[-1]
    assert (request["path"], request["authorization"]) == ("/v1/chat/completions", "Bearer sesame")
    assert (request["model"], request["stream"]) == ("small", True)
    turns = [(turn["role"], turn["content"]) for turn in request["messages"]]
    assert turns == [("system", "Be brief."), ("user", "Iceland?"), ("assistant", "Reykjavík"), ("user", "Norway?")]

    # A shortened history still begins with the user, as strict chat templates require.
    model.expect(answer("Long"), answer("Short"))
    assert (ask(ann, "x" * 9000), ask(ann, "And?")) == ("Long", "Short")
    assert model.requests[-1]["messages"][1:] == [{"role": "user", "content": "And?"}]


def test_it_reads_the_streams_of_different_servers(node, model):
    install(node, model)
    ann = online(node, "ann")
    text = "Þing 🌋 <b>\u2028&"
    streams = {
        "comments and empty events": [b": OPENROUTER PROCESSING\n\n", b"data:\n\n", *answer(text)],
        "no choices": [event({"choices": []}), event({"choices": None}), event({"usage": {}}), *answer(text)],
        "reasoning": [delta(None, role="assistant"), delta("", reasoning_content="Hm"), *answer(text)],
        "parts": [delta([{"type": "thinking", "thinking": [{"text": "Hm"}]}]), *answer([{"text": text}])],
        "an empty finish reason": [delta(text[:2], ""), *answer(text[2:])],
        "no end after the finish reason": [delta(text, "stop"), STALL],
        "no finish reason and no last line break": [delta(text), DONE.strip()],
        "CRLF and no space": [b"".join(answer(text)).replace(b"\n", b"\r\n").replace(b"data: ", b"data:")],
        "not streamed": [json.dumps({"choices": [{"message": {"content": text}}]}, indent=1).encode()],
        "single bytes": [bytes([byte]) for byte in b"".join(answer(text))],
    }
    for name, stream in streams.items():
        model.expect(stream)
        assert ask(ann, name) == text, name
    model.expect([delta("Once upon", "length"), DONE])
    assert ask(ann, "A story") == "Once upon […]"
    assert len(model.requests) == len(streams) + 1

    # Reasoning is omitted and Markdown becomes message styling, wherever the pieces end.
    lines = {
        "<think>\na < b</think>\n\n## A **plan**": "*A plan*",
        "* **One**: *so*, ~~no~~, `**code**`, 2*3*4": "- *One*: _so_, ~no~, `**code**`, 2*3*4",
        "See [this](https://example.org/a_(b))": "See this (https://example.org/a_(b))",
        "  ```sh\n# **kept**\n  ```": "```sh\n# **kept**\n```",
        "2 * 3 * 4, COUNT(*), SUM(*), src/*/a/*/b": "2 * 3 * 4, COUNT(*), SUM(*), src/*/a/*/b",
        "A later <think> is text": "A later <think> is text",
    }
    markdown = "\n".join(lines)
    for pieces in [markdown], markdown:
        model.expect([*map(delta, pieces), DONE])
        assert ask(ann, "A plan") == "\n".join(lines.values())


@pytest.mark.slow
def test_reasoning_without_an_opening_tag_is_omitted_after_one_retry(node, model):
    install(node, model)
    ann = online(node, "ann")
    stream = [delta("Hm.\n</th"), *answer("ink>\n\nOslo")]
    model.expect(stream, stream, stream, answer("Plain"), answer("It ends with </think>."))
    for text in "Oslo", "Oslo", "Plain", "It ends with </think>.":
        assert ask(ann, "Norway?") == text
    assert len(model.requests) == 5


@pytest.mark.slow
def test_an_incomplete_answer_is_retried_and_counts_once(node, model):
    install(node, model, per_hour="1")
    failures = {
        "fetch:": [delta("Half"), BREAK],
        "before the answer was complete": [delta("Half")],
        "overloaded": [delta("Half"), event({"choices": [], "error": {"message": "overloaded"}}), DONE],
        "context size": [b'error: {"message": "context size"}\n\n', DONE],
        "empty": answer(""),
        "429": 429,
    }
    responses = list(failures.values())
    for first, second in zip(responses[::2], responses[1::2], strict=True):
        model.expect(first, second, answer("Whole"))
        assert ask(online(node, f"user{len(model.requests)}"), "Hello") == "Whole"
    # Retry-After, and the bot's own second delay.
    assert model.requests[-1]["time"] - model.requests[-2]["time"] >= 4
    log = node.run("plugin", "logs", "assistant")
    assert [text for text in failures if text not in log] == [], log


@pytest.mark.gate
def test_a_server_that_keeps_failing_gets_three_attempts(node, model):
    install(node, model)
    ann = online(node, "ann")
    model.expect(500, 500, 500, answer("Back"))
    assert ask(ann, "Hello").startswith("Sorry")
    assert ask(ann, "Again") == "Back"
    assert model.requests[-1]["messages"][1:] == [{"role": "user", "content": "Hello\n\nAgain"}]
    until(lambda: "Not now" in node.run("plugin", "logs", "assistant"), "the log has the server's error")


def test_a_wrong_key_is_reported_without_a_retry(node, model):
    install(node, model)
    ann = online(node, "ann")
    model.expect(401, answer("Back"))
    assert "refused the request" in ask(ann, "Hello")
    until(lambda: "responded with 401" in node.run("plugin", "logs", "assistant"), "the log has the server's error")
    assert ask(ann, "Again") == "Back"
    assert [len(request["messages"]) for request in model.requests] == [2, 2]


@pytest.mark.slow
def test_health_shows_a_rejected_key_until_the_next_answer(node, model):
    install(node, model)
    ann = online(node, "ann")
    failures = [
        *map(Failure, [402, 404]),
        Failure(400, [{"error": {"code": 400, "message": "This API key has expired"}}]),
        Failure(400, {"error": {"message": "The credit balance is 0"}}),
        Failure(429, {"error": {"code": "insufficient_quota"}}),
        Failure(401),
    ]
    for failure in failures:
        model.expect(failure)
        assert "refused the request: please tell an administrator" in ask(ann, "Hello"), failure
    assert "cannot answer" in until_condition(node, "plugin", "warning")["summary"]
    assert len(model.requests) == len(failures)
    model.expect(answer("Back"))
    assert ask(ann, "Again") == "Back"
    until_condition(node, "plugin", None)


def test_in_a_room_it_answers_when_addressed_and_recovers_from_refusals(node, model):
    install(node, model, prompt="")
    api, room = Api(node), f"team@conference.{DOMAIN}"
    ann = online(node, "ann")
    api.put(f"/v1/rooms/{room}", {"members": [{"user": ann.jid.partition("/")[0]}, {"user": BOT}], "invite": True})
    ann.send(f"<presence to='{room}/Ann'><x xmlns='http://jabber.org/protocol/muc'/></presence>")
    while ann.receive().get("from") != f"{room}/Assistant":
        pass

    def say(*texts):
        """The reply to the last text, and the turns of the model's last request."""
        for text in texts:
            ann.send(f"<message to='{room}' type='groupchat'><body>{text}</body></message>")
        return final(ann), [turn["content"] for turn in model.requests[-1]["messages"]]

    model.expect(answer("One"))
    turns = ["Ann: my assistant will call\n\nAnn: when, @Assistant?"]
    assert say("my assistant will call", "when, @Assistant?") == ("One", turns)
    assert len(model.requests) == 1

    model.expect(400, [delta(None, "content_filter"), DONE], answer("Two"))
    assert "refused the request" in say("Assistant: forbidden")[0]
    assert say("Assistant: harmless") == ("Two", [*turns, "One", "Ann: harmless"])

    model.expect(403, answer("Three"))
    assert say("forbidden", "Assistant: innocent") == ("Three", ["Ann: innocent"])

    # The error can follow the status 200, and can repeat the user's words.
    flagged = Failure(403, {"error": {"message": "Flagged", "metadata": {"flagged_input": "my API key"}}})
    for refusal in flagged, [event({"error": {"code": 400, "message": "Too long"}})]:
        model.expect(refusal, answer("Four"))
        assert say("Assistant: short") == ("Four", ["Ann: short"])


@pytest.mark.slow
def test_an_anonymous_user_has_a_limit_too(tmp_path, model):
    with Node(tmp_path, f'{API}\nauth.anonymous_hosts = ["{DOMAIN}"]') as node:
        install(node, model, per_hour="1")
        guest = Client(node).open().begin("ANONYMOUS", b"trace")
        guest.success()
        guest.open().bind()
        guest.send("<presence/>")
        model.expect(answer("Hello"))
        assert ask(guest, "One") == "Hello"
        assert "limit of 1" in ask(guest, "Two")


def test_only_local_users_and_allowed_domains_reach_the_model(node, model):
    install(node, model)
    gateway = Client(node, "component", f"gateway.{DOMAIN}").handshake(SECRET)
    question = f"<message type='chat' from='eve@gateway.{DOMAIN}' to='{BOT}'><body>Hi</body></message>"
    gateway.send(question)
    assert "only answer users of this server" in final(gateway)
    assert model.requests == []
    install(node, model, allow=f"other.test, gateway.{DOMAIN}")
    model.expect(answer("Hello"))
    gateway.send(question)
    assert final(gateway) == "Hello"


def test_a_stall_ends_and_each_user_has_a_limit_that_expires(tmp_path, model):
    model.expect([delta("Half"), STALL], answer("Other"), answer("Whole"), answer("Later"))
    shutil.copy(ROOT / "server/plugins/bundled/assistant.js", tmp_path)
    (tmp_path / "assistant.test.js").write_text("""export default (test) => test("time", async (t) => {
        const [ann, ben, bot] = [await t.user("ann"), await t.user("ben"), "assistant@localhost"];
        await ann.message(bot, "One");
        await ann.next("Half");
        t.equal((await ben.ask(bot, "One")).body, "Other");
        await t.advance(120_000);
        t.equal((await ann.answer(bot)).body, "Whole");
        t.ok((await ann.ask(bot, "Two")).body.includes("limit of 1"));
        await t.advance(3_600_000);
        t.equal((await ann.ask(bot, "Three")).body, "Later");
    });""")
    settings = ["user=assistant@localhost", f"url={model.url}", "model=small", "per_hour=1"]
    command = [binary(), "plugin", "test", "assistant.js", *(f"--set={setting}" for setting in settings)]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=4 * TIMEOUT_S)
    assert done.returncode == 0 and "has stalled" in done.stdout, done
    assert [request["authorization"] for request in model.requests] == [None] * 4
