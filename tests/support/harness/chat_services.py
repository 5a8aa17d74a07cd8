"""Strict stand-ins for the incoming webhooks of chat services.

Each function returns the text that readers would see. It fails if the service would reject, drop or garble the
message, or mention somebody. The comments name the GitHub reports behind the rules.
"""

import html
import json
import re
from urllib.parse import parse_qs, urlsplit

from .node import Table
from .webhooks import Request


def _json(request: Request) -> Table:
    # opensearch-project/notifications#817
    assert request.headers.get_content_type() == "application/json"
    return json.loads(request.body)


def _code_block(text: str) -> str:
    block = re.fullmatch(r"```\n([^`]+)\n```", text)
    assert block, "text outside a code block is markup"
    return block[1]


def slack(request: Request) -> str:
    body = _json(request)
    # netalertx/NetAlertX#96
    assert body.get("text"), "no_text"
    # langfuse/langfuse#13874, carloluisito/omnidesk#140
    assert not re.search(r"[<>]|&(?!amp;|lt;|gt;)", body["text"]), "unescaped control character"
    # YelpArchive/elastalert#632
    assert body.get("parse") != "full" and not body.get("link_names"), "@channel is a mention"
    assert body["mrkdwn"] is False
    return html.unescape(body["text"])


def discord(request: Request) -> str:
    body, url = _json(request), urlsplit(request.path)
    assert not url.path.endswith("/slack"), "this endpoint has other fields"
    assert parse_qs(url.query)["wait"] == ["true"], "a lost message would count as delivered"
    # prometheus/alertmanager#3923, formbricks/formbricks#4671, discord/discord-api-docs#5424
    assert body.get("content"), "50006"
    # grafana/grafana#61400
    assert len(body["content"].encode("utf-16-le")) // 2 <= 2000, "50035"
    # carloluisito/omnidesk#140
    assert body["allowed_mentions"] == {"parse": []}
    return _code_block(body["content"])


def google_chat(request: Request) -> str:
    body = _json(request)
    # ansible/awx#4665, pydantic/logfire#1540, airbytehq/airbyte#42843, target/goalert#4497
    assert set(body) <= {"text", "cardsV2", "thread"}, "unknown field"
    assert len(request.body) <= 32_000
    assert not re.search(r"<(users/|https?:)", body["text"]), "a mention or a disguised link"
    return _code_block(body["text"])


def teams(request: Request) -> str:
    body = _json(request)
    # microsoft/AdaptiveCards#2147
    assert len(request.body) <= 28_000
    # louislam/uptime-kuma#4934, DependencyTrack/dependency-track#3953, MicrosoftDocs/msteams-docs#11302
    assert body["type"] == "message"
    (attachment,) = body["attachments"]
    assert attachment["contentType"] == "application/vnd.microsoft.card.adaptive"
    card = attachment["content"]
    # ffind-dev/pve-ups#4
    assert card["type"] == "AdaptiveCard"
    # Skitionek/notify-microsoft-teams#107. A RichTextBlock needs 1.2.
    assert card["version"] in ("1.2", "1.3", "1.4")
    assert "entities" not in card["msteams"], "a mention"
    # A TextBlock is Markdown, and is truncated by default: unytics/bigfunctions#178, wttech/acm#312
    assert {block["type"] for block in card["body"]} == {"RichTextBlock"}
    lines = ["".join(run["text"] for run in block["inlines"]) for block in card["body"]]
    # OfficeDev/Microsoft-Teams-Samples#1087
    assert all(line and "\n" not in line for line in lines)
    return "\n".join(lines)


def ntfy(request: Request) -> str:
    # louislam/uptime-kuma#3476, healthchecks/healthchecks#1059
    assert not request.body.startswith(b"{"), "a topic displays raw JSON"
    # binwiederhier/ntfy#1073, themactep/thingino-firmware#487
    assert 0 < len(request.body) < 4096
    assert request.headers.get_content_type() == "text/plain"
    return request.body.decode()


def generic(request: Request) -> str:
    body = _json(request)
    assert set(body) == {"id", "server", "text", "changes"}
    return body["text"]
