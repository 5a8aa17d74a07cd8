"""A client of the bundled plug-in `scim`."""

import contextlib
import copy
import http.client
import json
import secrets
from collections.abc import Iterable
from urllib.parse import urlencode

from .api import API, Api, Response
from .compat import Self
from .node import WEB_PORT, Node, Table
from .wait import TIMEOUT_S

CONFIG = f'{API}listen.web = ["{{address}}:{WEB_PORT}"]\n'


def members(paths: Iterable[str]) -> list[Table]:
    """A group's attribute `members` for the users with these paths."""
    return [{"value": path.split("/")[-1]} for path in paths]


def room_members(api: Api, room: str) -> set[str]:
    """The addresses with an affiliation. A mapped room exists only once it has had a member."""
    path = f"/v1/rooms/{room}/members"
    if api.request("GET", path).status == 404:
        return set()
    return {item["user"] for item in api.items(path, limit=500)}


class Scim:
    """Installs the plug-in on a node that has `CONFIG`."""

    def __init__(self, node: Node, domain: str | None = None) -> None:
        self.node, self.api, self.token = node, Api(node), secrets.token_hex(16)
        self.url = f"http://{node.address}:{WEB_PORT}/plugins/scim"
        plugin = {"bundled": "scim", "domains": [domain or node.domain], "secrets": {"token": self.token}}
        self.api.put("/v1/plugins/scim", plugin)

    def on(self, node: Node) -> Self:
        """A client of another node of the cluster."""
        other = copy.copy(self)
        other.node = node
        other.api = Api(node, self.api.key)
        other.url = self.url.replace(self.node.address, node.address)
        return other

    def request(self, method: str, path: str, body: object = None, token: str | None = None) -> Response:
        headers = {"Authorization": f"Bearer {token or self.token}", "Content-Type": "application/scim+json"}
        connection = http.client.HTTPConnection(self.node.address, WEB_PORT, timeout=2 * TIMEOUT_S)
        with contextlib.closing(connection):
            connection.request(method, f"/plugins/scim{path}", None if body is None else json.dumps(body), headers)
            response = connection.getresponse()
            content = response.read()
        # After a limit, the server responds instead of the plug-in.
        if response.status == 503 and not content.startswith(b"{"):
            return Response(response.status, response.headers, None)
        assert response.headers["Content-Type"] == "application/scim+json", (content, path, str(body)[:500])
        return Response(response.status, response.headers, json.loads(content or "null"))

    def get(self, path: str, **query: object) -> Table:
        response = self.request("GET", f"{path}?{urlencode(query)}")
        assert response.status == 200, response.json
        return response.json

    def create(self, endpoint: str = "/Users", **attributes: object) -> str:
        """Returns the path of the new resource."""
        response = self.request("POST", endpoint, attributes)
        assert response.status == 201, response.json
        return f"{endpoint}/{response.json['id']}"

    def find(self, endpoint: str = "/Users", **attributes: str) -> list[str]:
        """The paths of the resources with these values."""
        terms = " and ".join(f"{name} eq {json.dumps(value)}" for name, value in attributes.items())
        return [f"{endpoint}/{found['id']}" for found in self.get(endpoint, filter=terms)["Resources"]]

    def find_by_email(self, address: str) -> list[str]:
        """The paths of the users with this work address, by Entra ID's filter."""
        return self.find(**{'emails[type eq "work"].value': address})

    def change_members(self, group: str, op: str, *paths: str) -> int:
        return self.patch(group, {"op": op, "path": "members", "value": members(paths)})

    def members_of(self, group: str) -> set[str]:
        """The paths of a group's members."""
        return {f"/Users/{member['value']}" for member in self.get(group)["members"]}

    def patch(self, path: str, *operations: Table) -> int:
        return self.request("PATCH", path, {"Operations": operations}).status

    def replace(self, path: str, **attributes: object) -> int:
        return self.patch(path, {"op": "replace", "value": attributes})
