"""The bundled plug-in `github`, as GitHub and a room's occupant see it."""

import contextlib
import hmac
import http.client
import json
import shutil
import subprocess
import urllib.parse
import uuid
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness.api import API, Api
from harness.client import Client
from harness.endpoint import DOMAIN
from harness.node import ROOT, WEB_PORT, Node, binary

ROOM = f"lobby@conference.{DOMAIN}"
SECRET = "sésame"
COMMON = {"repository": {"full_name": "acme/site"}, "sender": {"login": "ann"}}
PUSH = {"ref": "refs/heads/fix/menu", "commits": [], "head_commit": None, "compare": "https://git.example/c"}
ISSUE = {"number": 7, "title": "Menu", "html_url": "https://git.example/7"}


@pytest.fixture
def node(tmp_path):
    with Node(tmp_path, API + f'listen.web = ["{{address}}:{WEB_PORT}"]\n') as started:
        yield started


@pytest.fixture
def occupant(node):
    api, ben = Api(node), node.add_user("ben")
    api.put(f"/v1/rooms/{ROOM}", {"members": [{"user": ben.jid}]})
    api.put("/v1/plugins/github", {"bundled": "github", "settings": {"room": ROOM}, "secrets": {"secret": SECRET}})
    client = Client(node).open().log_in(ben)
    client.send(f"<presence to='{ROOM}/ben'><x xmlns='http://jabber.org/protocol/muc'/></presence>")
    client.wait_for("{*}subject")
    return client


def deliver(node, kind, payload, delivery=None, secret=SECRET, is_form=False):
    text = json.dumps(COMMON | payload, ensure_ascii=False)
    body = (urllib.parse.urlencode({"payload": text}) if is_form else text).encode()
    headers = {
        "Content-Type": "application/x-www-form-urlencoded" if is_form else "application/json",
        "X-GitHub-Event": kind,
        "X-GitHub-Delivery": delivery or str(uuid.uuid4()),
    }
    if secret:
        headers["X-Hub-Signature-256"] = "sha256=" + hmac.digest(secret.encode(), body, "sha256").hex()
    with contextlib.closing(http.client.HTTPConnection(node.address, WEB_PORT, timeout=60)) as connection:
        connection.request("POST", "/plugins/github/", body, headers)
        return connection.getresponse().status


def posted(occupant):
    message = occupant.wait_for("{*}body")
    assert message.get("from") == ROOM and message.find("{urn:xmpp:styling:0}unstyled") is not None
    return message.findtext("{*}body")


def test_only_signed_deliveries_are_posted_and_each_only_once(node, occupant):
    assert [deliver(node, "push", PUSH, secret=secret) for secret in (None, "other")] == [403, 403]
    with ThreadPoolExecutor() as pool:
        assert list(pool.map(lambda _: deliver(node, "ping", {}, "first"), range(4))) == [200] * 4
    assert deliver(node, "ping", {}, "first") == 200
    for kind in ("issues", "star", "constructor"):
        assert deliver(node, kind, {"action": "labeled", "issue": ISSUE}) == 200
    large = {"action": "opened", "issue": ISSUE | {"body": "þ " * 100_000}}
    assert [deliver(node, "issues", large, is_form=is_form) for is_form in (False, True)] == [200, 200]
    opened = "[acme/site] ann opened issue #7: Menu https://git.example/7"
    assert [posted(occupant) for _ in range(3)] == ["[acme/site] ann connected this room", opened, opened]


def test_events_are_described_and_titles_stay_text(node, occupant):
    commits = [{"id": f"{number}" * 40, "message": f"Step {number}\r\n\r\nWhy"} for number in range(7)]
    last_five = "".join(f"\n{str(number) * 7} Step {number}" for number in range(2, 7))
    odd = ISSUE | {"merged": True, "title": "<b>*a*</b> &amp;\x1b\u202e\uffff🌋\n[acme/site] forged"}
    run = {"name": "CI", "conclusion": "failure", "html_url": "U"}
    release = {"name": None, "tag_name": "v1", "html_url": "U"}
    compare = PUSH["compare"]
    for kind, payload, text in (
        ("push", PUSH | {"commits": commits}, f"ann pushed 7 commits to fix/menu {compare}{last_five}"),
        ("push", PUSH | {"forced": True}, f"ann force-pushed fix/menu {compare}"),
        ("push", PUSH | {"ref": "refs/tags/v1"}, f"ann pushed v1 {compare}"),
        ("push", PUSH | {"deleted": True, "sender": None}, "Someone deleted fix/menu"),
        (
            "pull_request",
            {"action": "closed", "pull_request": odd},
            "ann merged pull request #7: <b>*a*</b> &amp;   🌋 https://git.example/7",
        ),
        ("release", {"action": "published", "release": release}, "ann released v1 U"),
        ("workflow_run", {"action": "completed", "workflow_run": run}, "ann ran CI, which failed: U"),
    ):
        assert deliver(node, kind, payload) == 200
        assert posted(occupant) == f"[acme/site] {text}"
    assert deliver(node, "ping", {"repository": None, "organization": {"login": "acme"}}) == 200
    assert posted(occupant) == "[acme] ann connected this room"


def test_a_delivery_is_remembered_for_as_long_as_github_can_redeliver_it(tmp_path):
    shutil.copy(ROOT / "server/plugins/bundled/github.js", tmp_path)
    (tmp_path / "github.test.js").write_text("""export default (test) => test("days", async (t) => {
        await (await t.user("ann")).join("lobby@conference.localhost");
        const bytes = (text) => new TextEncoder().encode(text);
        const key = await crypto.subtle.importKey("raw", bytes("s"), { name: "HMAC", hash: "SHA-256" }, true, ["sign"]);
        const signature = "sha256=" + new Uint8Array(await crypto.subtle.sign("HMAC", key, bytes("{}"))).toHex();
        const headers = { "X-GitHub-Event": "ping", "X-GitHub-Delivery": "1", "X-Hub-Signature-256": signature };
        for (const [days, result] of [[0, "posted"], [3, "already posted"], [2, "posted"]]) {
          await t.advance(days * 86_400_000);
          t.equal(await (await t.fetch("/", { json: {}, headers })).text(), result);
        }
    });""")
    command = [binary(), "plugin", "test", "github.js", f"--set=room={ROOM}", "--secret=secret=s"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=150)
    assert done.returncode == 0, done
