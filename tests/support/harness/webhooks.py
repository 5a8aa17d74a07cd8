"""An endpoint for webhooks."""

import base64
import functools
import hmac
import http.server
import json
import pathlib
import ssl
import threading
from collections.abc import Callable
from dataclasses import dataclass
from email.message import Message
from typing import Any

from .compat import Self
from .node import Node, free_address
from .wait import until

PORT = 8080
Event = dict[str, Any]


def verify(secret: str, headers: Message, body: bytes) -> bool:
    """Whether one of the signatures of a request is that of `secret` (Standard Webhooks 1.0.0)."""
    signed = f"{headers['webhook-id']}.{headers['webhook-timestamp']}.".encode() + body
    signature = hmac.digest(base64.b64decode(secret.removeprefix("whsec_")), signed, "sha256")
    return f"v1,{base64.b64encode(signature).decode()}" in headers["webhook-signature"].split()


@dataclass
class Request:
    path: str
    headers: Message
    body: bytes
    # The address and the port of the connection.
    peer: tuple[str, int]
    is_accepted: bool = False

    @functools.cached_property
    def events(self) -> list[Event]:
        return json.loads(self.body)


class Receiver:
    """Listens inside of a `with` block, which can be entered again. With a folder of `Authority.issue`, it uses TLS."""

    def __init__(self, address: str | None = None, certificates: pathlib.Path | None = None) -> None:
        self.address, self._certificates = address or free_address(), certificates
        self.url = f"{'https' if certificates else 'http'}://{self.address}:{PORT}/hook"
        self.requests: list[Request] = []
        # Returns the status of the answer, or None to close the connection without one.
        self.answer: Callable[[Request], int | None] = lambda request: 204
        self.headers = {"Location": "/elsewhere"}
        self.body = b""
        self._server: http.server.ThreadingHTTPServer | None = None

    def subscribe(self, node: Node, events: str, name: str | None = None) -> str:
        """Adds a webhook for this receiver, whose name is its address unless one is given. Returns the secret."""
        return node.run("webhook", "add", self.url, "--events", events, *(["--name", name] if name else [])).strip()

    def events(self, kind: str = "") -> list[Event]:
        """The accepted events whose kinds begin with `kind`, with repetitions."""
        accepted = [request for request in list(self.requests) if request.is_accepted]
        return [event for request in accepted for event in request.events if event["type"].startswith(kind)]

    def unique(self, kind: str = "") -> list[Event]:
        """The same in the order of their first arrival, without repetitions."""
        return list({event["id"]: event for event in self.events(kind)}.values())

    def wait_for(self, count: int, kind: str = "") -> list[Event]:
        until(lambda: len(self.unique(kind)) >= count, f"{count} events of the kind {kind or 'any'}")
        return self.unique(kind)

    def __enter__(self) -> Self:
        receiver = self

        class Handler(http.server.BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"

            def do_POST(self) -> None:
                length = int(self.headers.get("Content-Length", "0"))
                request = Request(self.path, self.headers, self.rfile.read(length), self.client_address)
                status = None
                # A connection outlives the block, and a node can be killed in the middle of a request.
                if receiver._server is self.server and len(request.body) == length:
                    receiver.requests.append(request)
                    status = receiver.answer(request)
                if status is None:
                    self.close_connection = True
                    return
                request.is_accepted = 200 <= status < 300
                self.send_response_only(status)
                for name, value in receiver.headers.items():
                    self.send_header(name, value)
                self.send_header("Content-Length", str(len(receiver.body)))
                self.end_headers()
                self.wfile.write(receiver.body)

            do_GET = do_POST

            def log_message(self, format: str, *args: Any) -> None:
                pass

        self._server = http.server.ThreadingHTTPServer((self.address, PORT), Handler)
        if self._certificates:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(self._certificates / "server.pem", self._certificates / "server.key")
            self._server.socket = context.wrap_socket(self._server.socket, server_side=True)
        threading.Thread(target=self._server.serve_forever, args=(0.02,), daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        server, self._server = self._server, None
        if server:
            server.shutdown()
            server.server_close()
