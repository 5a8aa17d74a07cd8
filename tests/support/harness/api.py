"""A client of the HTTP API."""

import http.client
import json
import secrets
import urllib.parse
from dataclasses import dataclass
from typing import Any

from .node import Node
from .wait import TIMEOUT_S

PORT = 5285
# The configuration of a node that serves the API.
API = f'listen.api = ["{{address}}:{PORT}"]\n'


def create_key(node: Node, *options: str, name: str | None = None) -> str:
    """A new key. Without options, it has the scope `all`."""
    return node.run("api-key", "create", name or secrets.token_hex(4), *(options or ("--scope", "all"))).strip()


@dataclass
class Response:
    status: int
    headers: http.client.HTTPMessage
    json: Any

    @property
    def error(self) -> str | None:
        """The kind of the error, such as `not-found`."""
        return None if self.status < 400 else self.json["type"].removeprefix("urn:althing:error:")


class Api:
    """The API of a node, with a key. The methods named after HTTP methods expect the status 200."""

    def __init__(self, node: Node, key: str | None = None) -> None:
        self.node, self.key = node, create_key(node) if key is None else key
        self.url = f"http://{node.address}:{PORT}"

    def request(self, method: str, path: str, body: Any = None, headers: dict[str, str] | None = None) -> Response:
        """Sends a request on a new connection. A body that is not bytes is sent as JSON."""
        data = body if body is None or isinstance(body, bytes) else json.dumps(body).encode()
        connection = http.client.HTTPConnection(self.node.address, PORT, timeout=2 * TIMEOUT_S)
        try:
            usual = {"Authorization": f"Bearer {self.key}", "Content-Type": "application/json"}
            connection.request(method, path, data, usual | (headers or {}))
            response = connection.getresponse()
            return Response(response.status, response.headers, json.loads(response.read()))
        finally:
            connection.close()

    def _succeed(self, method: str, path: str, body: Any = None, query: dict[str, Any] | None = None) -> Any:
        pairs = {name: json.dumps(value) if isinstance(value, bool) else value for name, value in (query or {}).items()}
        response = self.request(method, f"{path}?{urllib.parse.urlencode(pairs)}" if pairs else path, body)
        assert response.status == 200, (method, path, response.json)
        return response.json

    def get(self, path: str, **query: Any) -> Any:
        return self._succeed("GET", path, query=query)

    def put(self, path: str, body: Any = None) -> Any:
        return self._succeed("PUT", path, body)

    def post(self, path: str, body: Any = None) -> Any:
        return self._succeed("POST", path, body)

    def delete(self, path: str, **query: Any) -> Any:
        return self._succeed("DELETE", path, query=query)

    def items(self, path: str, **query: Any) -> list[Any]:
        """The items of all pages of a list."""
        page = self.get(path, **query)
        items = page["items"]
        while page["next"] is not None:
            page = self.get(path, **query | {"after": page["next"]})
            items += page["items"]
        return items
