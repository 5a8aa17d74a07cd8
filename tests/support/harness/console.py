"""A client of the web console, without a browser."""

import html
import http.client
import json
import re
import urllib.parse
from dataclasses import dataclass
from html.parser import HTMLParser

from .api import PORT
from .node import Node
from .wait import TIMEOUT_S


class Form(HTMLParser):
    """The action of a form, and the fields that a browser sends if nothing is edited."""

    def __init__(self, markup: str) -> None:
        super().__init__()
        self.action, self._select = "", ""
        self.fields: list[tuple[str, str]] = []
        self.feed(markup)

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        given = {name: value or "" for name, value in attrs}
        kind, value = given.get("type"), given.get("value", "")
        if tag == "form":
            self.action = given["action"]
        elif tag == "select":
            self._select = given["name"]
        elif tag == "option" and "selected" in given:
            self.fields.append((self._select, value))
        elif tag == "input" and (kind != "checkbox" or "checked" in given):
            self.fields.append((given["name"], re.sub(r"[\r\n]", "", value) if kind == "text" else value))


@dataclass
class Page:
    status: int
    headers: http.client.HTTPMessage
    text: str

    def form(self, **fields: str) -> Form:
        """The first form that has these fields."""
        forms = map(Form, re.findall(r"<form.*?</form>", self.text, re.DOTALL))
        return next(form for form in forms if set(fields.items()) <= set(form.fields))

    def chart(self, name: str) -> dict[int, float]:
        """The values of a chart by time, without its gaps."""
        [series] = re.findall(rf'id="{name}" data-live data-series="([^"]+)"', self.text)
        return {time: value for time, value in zip(*json.loads(html.unescape(series))) if value is not None}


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

    def submit(self, form: Form, /, **edits: str | None) -> Page:
        """Sends a form from a page. None clears a checkbox."""
        fields = [field for field in form.fields if field[0] not in edits]
        fields += [(name, value) for name, value in edits.items() if value is not None]
        return self.request("POST", form.action, urllib.parse.urlencode(fields))


class Console(Visitor):
    """Someone who has logged in by a link."""

    def __init__(self, node: Node, read_only: bool = False) -> None:
        super().__init__(node)
        link = create_link(node, *(["--read-only"] if read_only else []))
        assert self.post("/console/login", link=link).status == 303
        assert self.get("/console").status == 200
