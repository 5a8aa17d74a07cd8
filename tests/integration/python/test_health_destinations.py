"""The formats and retries of health notifications, and `althing health test`."""

import json
import pathlib
import time
from collections.abc import Callable, Iterator
from urllib.parse import quote, urlsplit

import pytest

from harness.chat_services import discord, generic, google_chat, ntfy, slack, teams
from harness.endpoint import DOMAIN
from harness.health import queue_notifications, until_condition
from harness.node import Node, Table
from harness.sources import available
from harness.wait import until
from harness.webhooks import Receiver, Request

Service = Callable[[Request], str]
DISCORD = "/api/webhooks/1234/TOKEN"
TEAMS = "/workflows/1f/triggers/manual/paths/invoke?api-version=1&sp=%2Ftriggers%2Fmanual%2Frun&sig=TOKEN"
SERVICES = [
    ("/services/T1/B2/TOKEN", slack),
    (DISCORD, discord),
    ("/v1/spaces/AAAA/messages?key=KEY&token=TOKEN%3D", google_chat),
    (TEAMS, teams),
    ("/alerts#ntfy", ntfy),
    ("/hook", generic),
]
VARIANTS = [
    ("/api/v10/webhooks/1234/TOKEN?thread_id=5", discord),
    (DISCORD + "/slack?wait=true", discord),
    ("/powerautomate/automations/direct/cu/02" + TEAMS, teams),
    ("/relay?to=chat#google-chat", google_chat),
    (DISCORD + "#json", generic),
    ("/api/webhooks/althing/TOKEN", generic),
    ("/services/chat/health/TOKEN#other", generic),
]
MARKUP = "``` @everyone <!channel> <users/all> <at>Ann</at> *a_b* [x](https://example.org) &lt; \\ é"


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    with Node(tmp_path_factory.mktemp("destinations")) as started:
        yield started


@pytest.fixture
def receiver() -> Iterator[Receiver]:
    with Receiver() as started:
        yield started


def notify_url(receiver: Receiver, path: str) -> str:
    return f"health.notify_url = '{receiver.url.removesuffix('/hook')}{path}'\n"


def send_test(node: Node, config: str, code: int = 0) -> list[Table]:
    node.configure(config)
    node.run("reload")
    return [json.loads(line) for line in node.execute("health", "test", "--json", code=code).stdout.splitlines()]


@pytest.mark.parametrize(("path", "service"), SERVICES + VARIANTS)
def test_the_url_selects_the_format(node: Node, receiver: Receiver, path: str, service: Service) -> None:
    (result,) = send_test(node, notify_url(receiver, path))
    assert result["accepted"] and result["response"] == "204 No Content"
    (request,) = receiver.requests
    assert service(request).startswith(f"{DOMAIN}: TEST")
    assert urlsplit(path).query in request.path and "#" not in request.path


@pytest.mark.parametrize(("path", "service"), SERVICES)
@pytest.mark.slow
def test_markup_and_long_texts(tmp_path: pathlib.Path, receiver: Receiver, path: str, service: Service) -> None:
    node = Node(tmp_path, notify_url(receiver, path))
    queue_notifications(node, MARKUP, "🔥" * 600, "&" * 600)
    with node:
        until(lambda: len(receiver.requests) >= 3, "three notifications")
    markup, wide, escaped = map(service, receiver.requests)
    assert markup.translate(str.maketrans("'‹›", "`<>")).endswith(f"{MARKUP}\n{MARKUP}")
    assert "🔥" * 600 in wide and wide.endswith("…") == (service in (discord, ntfy))
    assert escaped.count("&") == 1200


@pytest.mark.parametrize("path", [DISCORD, TEAMS])
def test_custom_endpoints_with_similar_paths_keep_the_generic_fields(node: Node, receiver: Receiver, path: str) -> None:
    send_test(node, notify_url(receiver, path))
    assert set(json.loads(receiver.requests[0].body)) > {"id", "server", "text", "changes"}


@pytest.mark.parametrize(
    ("path", "status", "header"),
    # The last header is in milliseconds: discord/discord-api-docs#2360
    [("/hook", 429, "5"), ("/hook", 503, "Sun, 06 Nov 1994 08:49:42 GMT"), (DISCORD, 429, "5100")],
)
@pytest.mark.slow
def test_retry_after(tmp_path: pathlib.Path, receiver: Receiver, path: str, status: int, header: str) -> None:
    times: list[float] = []

    def answer(_: Request) -> int:
        times.append(time.monotonic())
        return status if len(times) == 1 else 200

    receiver.answer, receiver.body = answer, b'{"retry_after": 5.1}'
    receiver.headers = {"Retry-After": header, "Date": "Sun, 06 Nov 1994 08:49:37 GMT"}
    node = Node(tmp_path, notify_url(receiver, path))
    queue_notifications(node, "Broken.")
    with node:
        until(lambda: len(times) >= 2, "the retry")
    assert times[1] - times[0] >= 5
    assert receiver.requests[0].body == receiver.requests[1].body


def test_a_new_url_does_not_inherit_the_delay(tmp_path: pathlib.Path, receiver: Receiver) -> None:
    receiver.answer = lambda request: 429 if request.path == "/old" else 200
    receiver.headers, receiver.body = {"Retry-After": str(2**64 - 1)}, b"quota exceeded"
    node = Node(tmp_path, notify_url(receiver, "/old"))
    queue_notifications(node, "Broken.")
    with node:
        assert "quota exceeded" in until_condition(node, "notification", "warning")["summary"]
        node.configure(notify_url(receiver, "/new"))
        node.run("reload")
        until_condition(node, "notification", None)
    assert [request.path for request in receiver.requests] == ["/old", "/new"]


def test_an_error_is_quoted_without_the_url(node: Node, receiver: Receiver) -> None:
    path = "/hook/hunter2?token=swordfish%3D"
    receiver.answer = lambda _: 404
    receiver.body = f"Unknown\nWebhook \x1b[2J{path} {quote(path, safe='')} {'é' * 900}".encode() + b"\xff"
    response = send_test(node, notify_url(receiver, path), code=1)[0]["response"]
    assert "404 Not Found: Unknown Webhook" in response and len(response) < 400
    assert not any(part in response for part in ("hunter2", "swordfish", "\x1b"))
    receiver.answer = lambda _: 301
    assert "final URL" in node.execute("health", "test", code=1).stdout


def test_each_destination_has_its_own_result(node: Node, receiver: Receiver) -> None:
    account, missing = node.add_user("admin"), f"missing@{DOMAIN}"
    admin = available(node, *account)
    receiver.answer = lambda request: None if request.path == "/broken" else 204
    config = f"xmpp.admins = ['{account.jid}', '{missing}']\nhealth.heartbeat_url = '{receiver.url}'\n"
    for _ in range(2):
        results = send_test(node, config + notify_url(receiver, "/broken"), code=1)
        assert [(result["destination"], result["format"], result["accepted"]) for result in results] == [
            (account.jid, None, True),
            (missing, None, False),
            ("health.notify_url", "json", False),
            ("health.heartbeat_url", None, True),
        ]
        assert "has no account" in results[1]["response"]
        assert admin.body().startswith("TEST")


def test_the_command_fails_without_a_destination(node: Node) -> None:
    assert send_test(node, "", code=1) == []
    assert "health.notify_url" in node.run("health", "test", fails=True)
