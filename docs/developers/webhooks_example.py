"""A small application: it creates two users and a room, sends two messages, and learns whose phone it has to wake.

    API=http://127.0.0.1:5285 KEY=althing_... DOMAIN=localhost python3 webhooks_example.py

The key needs the scope `all`. The server must reach this program at the address HOST, by default 127.0.0.1.
"""

import base64
import hmac
import http.server
import json
import os
import secrets
import time
import urllib.request
from typing import Any

DOMAIN = os.environ.get("DOMAIN", "localhost")
HOST = os.environ.get("HOST", "127.0.0.1")
ANN, BEN, ROOM = f"ann@{DOMAIN}", f"ben@{DOMAIN}", f"team@conference.{DOMAIN}"
MAX_AGE_S = 300
# The ids of the events that are handled. A real application stores them together with its own result.
handled: set[str] = set()


def call(method: str, path: str, body: Any = None) -> Any:
    headers = {
        "Authorization": f"Bearer {os.environ['KEY']}",
        "Content-Type": "application/json",
    }
    data = None if body is None else json.dumps(body).encode()
    with urllib.request.urlopen(
        urllib.request.Request(os.environ["API"] + path, data, headers, method=method)
    ) as answer:
        return json.load(answer)


def push(user: str, sender: str, text: str) -> None:
    """Here a real application asks Apple or Google."""
    print(f"push to {user}: {sender} wrote {text!r}", flush=True)


class Endpoint(http.server.BaseHTTPRequestHandler):
    key = b""

    def is_signed(self, body: bytes) -> bool:
        sent = self.headers.get("webhook-timestamp", "")
        content = f"{self.headers.get('webhook-id')}.{sent}.".encode() + body
        expected = b"v1," + base64.b64encode(hmac.digest(self.key, content, "sha256"))
        signatures = self.headers.get("webhook-signature", "").encode().split()
        return (
            any(hmac.compare_digest(expected, one) for one in signatures) and abs(time.time() - int(sent)) < MAX_AGE_S
        )

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"]))
        if not self.is_signed(body):
            self.send_error(401)
            return
        for event in json.loads(body):
            if event["type"] == "message.undelivered" and event["id"] not in handled:
                for user in event["data"]["users"]:
                    push(user, event["data"]["from"], event["data"].get("body") or "")
                handled.add(event["id"])
        # Only now: without this answer, the events come again.
        self.send_response(204)
        self.end_headers()


def main() -> None:
    server = http.server.HTTPServer((HOST, 0), Endpoint)
    url = f"http://{HOST}:{server.server_port}/"
    webhook = call(
        "POST",
        "/v1/webhooks",
        {"name": "example", "url": url, "events": ["message.undelivered"]},
    )
    Endpoint.key = base64.b64decode(webhook["secret"].removeprefix("whsec_"))
    try:
        for user in (ANN, BEN):
            call("PUT", f"/v1/users/{user}", {"password": secrets.token_urlsafe()})
        members = [{"user": ANN, "affiliation": "owner"}, {"user": BEN}]
        call(
            "PUT",
            f"/v1/rooms/{ROOM}",
            {"options": {"members_only": True}, "members": members},
        )
        call("POST", "/v1/messages", {"from": ANN, "to": BEN, "body": "Hello, Ben"})
        call("POST", "/v1/messages", {"from": ANN, "to": ROOM, "body": "Hello, team"})
        # Ben is not online, so both messages stay undelivered.
        while len(handled) < 2:
            server.handle_request()
    finally:
        call("DELETE", "/v1/webhooks/example")


if __name__ == "__main__":
    main()
