"""A client of the web console, without a browser."""

import http.client
import re
import urllib.parse
from dataclasses import dataclass

from .api import PORT
from .node import Node
from .wait import TIMEOUT_S


@dataclass
class Page:
    status: int
    headers: http.client.HTTPMessage
    text: str


def create_link(node: Node, *options: str) -> str:
    """The secret of a new link."""
    return node.run("console", *options).strip().split("link=")[1]


class Visitor:
    """Someone who has not logged in yet. It keeps its cookie, and follows no redirect."""

    def __init__(self, node: Node) -> None:
        self.node, self.cookie, self.token = node, "", ""

    def request(self, method: str, path: str, body: str | None = None, headers: dict[str, str] | None = None) -> Page:
        connection = http.client.HTTPConnection(self.node.address, PORT, timeout=2 * TIMEOUT_S)
        try:
            usual = {"Cookie": self.cookie, "Content-Type": "application/x-www-form-urlencoded"}
            connection.request(method, path, body, usual | (headers or {}))
            response = connection.getresponse()
            page = Page(response.status, response.headers, response.read().decode())
        finally:
            connection.close()
        self.cookie = page.headers.get("Set-Cookie", self.cookie).split(";")[0]
        if found := re.search(r'name="token" value="([^"]+)"', page.text):
            self.token = found[1]
        return page

    def get(self, path: str, /, **query: str) -> Page:
        return self.request("GET", f"{path}?{urllib.parse.urlencode(query)}" if query else path)

    def post(self, path: str, /, **fields: str) -> Page:
        """Sends a form, with the token of the last page."""
        return self.request("POST", path, urllib.parse.urlencode({"token": self.token} | fields))


class Console(Visitor):
    """Someone who has logged in by a link."""

    def __init__(self, node: Node, read_only: bool = False) -> None:
        super().__init__(node)
        link = create_link(node, *(["--read-only"] if read_only else []))
        assert self.post("/console/login", link=link).status == 303
        assert self.get("/console").status == 200
