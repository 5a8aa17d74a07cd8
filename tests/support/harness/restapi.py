"""A client of the bundled plug-in `restapi`."""

import contextlib
import http.client
import json
import secrets
from typing import Any
from xml.etree import ElementTree

from .api import API, Api, Response
from .node import WEB_PORT, Node
from .wait import TIMEOUT_S

CONFIG = f'{API}listen.web = ["{{address}}:{WEB_PORT}"]\n'


class RestApi:
    """Installs the plug-in on a node that has `CONFIG`."""

    def __init__(self, node: Node, name: str = "restapi", **settings: str) -> None:
        self.node, self.name = node, name
        self.api = Api(node)
        self.secret = secrets.token_hex(16)
        self.origin = f"http://{node.address}:{WEB_PORT}"
        plugin = {
            "bundled": "restapi",
            "domains": [node.domain],
            "secrets": {"secret": self.secret},
            "settings": {"addresses": "127.0.0.0/8", **settings},
        }
        self.api.put(f"/v1/plugins/{name}", plugin)

    def request(self, method: str, path: str, body: Any = None, **headers: str) -> Response:
        """Sends a string as XML, and anything else as JSON. An XML response has its root element in `json`."""
        is_xml = isinstance(body, str)
        usual = {
            "Authorization": self.secret,
            "Accept": "application/json",
            "Content-Type": "application/xml" if is_xml else "application/json",
        }
        data = None if body is None else (body if is_xml else json.dumps(body)).encode()
        connection = http.client.HTTPConnection(self.node.address, WEB_PORT, timeout=2 * TIMEOUT_S)
        with contextlib.closing(connection):
            connection.request(method, f"/plugins/{self.name}/v1/{path}", data, usual | headers)
            response = connection.getresponse()
            content = response.read()
        media_type = response.headers["Content-Type"].split(";")[0]
        if media_type == "application/xml":
            return Response(response.status, response.headers, ElementTree.fromstring(content))
        assert media_type == "application/json" or not content, (response.status, content)
        return Response(response.status, response.headers, json.loads(content or "null"))

    def call(self, method: str, path: str, body: Any = None, **headers: str) -> Any:
        """Expects success."""
        response = self.request(method, path, body, **headers)
        assert response.status in (200, 201), (method, path, response.json)
        return response.json

    def refusal(self, method: str, path: str, body: Any = None, **headers: str) -> str:
        """Expects an error, and returns it as `STATUS EXCEPTION: MESSAGE`."""
        response = self.request(method, path, body, **headers)
        assert response.status >= 400, (method, path, response.json)
        return f"{response.status} {response.json['exception']}: {response.json['message']}"
