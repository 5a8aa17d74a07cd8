"""BOSH as the transport of the raw client. Each request has a new connection, and goes to the next node."""

import http.client
import itertools
import socket
from collections.abc import Iterable, Iterator
from typing import Any
from xml.etree import ElementTree
from xml.etree.ElementTree import Element

from .client import Stream
from .compat import Self
from .endpoint import DOMAIN, Endpoint
from .wait import TIMEOUT_S

BOSH = "http://jabber.org/protocol/httpbind"
XMPP = "xmlns:xmpp='urn:xmpp:xbosh'"
# What Strophe.js sends.
CREATION = f"to='{DOMAIN}' xml:lang='en' wait='60' hold='1' content='text/xml; charset=utf-8' ver='1.6'"


class Request:
    """An HTTP request that is sent. With `port`, it goes to that port without TLS."""

    def __init__(
        self,
        node: Endpoint,
        body: str,
        headers: dict[str, str] | None = None,
        method: str = "POST",
        path: str = "/http-bind",
        port: int | None = None,
    ) -> None:
        self.text, self.connection = "", http.client.HTTPConnection(node.domain)
        self.connection.sock = node.connect(port) if port else node.secure(node.connect(node.web_tls))
        self.connection.request(method, path, body.encode(), headers or {})

    def response(self) -> http.client.HTTPResponse:
        """Waits for the response, and leaves its body in `text`."""
        response = self.connection.getresponse()
        self.text = response.read().decode()
        self.connection.close()
        return response

    def answer(self, status: int = 200) -> Element:
        """Waits for the `<body/>` of the response."""
        assert self.response().status == status, self.text
        answer = ElementTree.fromstring(self.text)
        assert answer.tag == f"{{{BOSH}}}body"
        return answer

    def condition(self, status: int = 200) -> str | None:
        """Waits for a terminal answer, and returns its condition."""
        answer = self.answer(status)
        assert answer.get("type") == "terminate", self.text
        return answer.get("condition")

    def abort(self) -> None:
        """Ends the connection, and waits until the node has noticed that."""
        with socket.socket(fileno=self.connection.sock.detach()) as plain:
            plain.settimeout(TIMEOUT_S)
            plain.shutdown(socket.SHUT_WR)
            while plain.recv(65536):
                pass


class BoshClient(Stream):
    """A session on the first of `nodes`. `options` are those of each `Request`.

    The stanzas are in the namespace of `<body/>`, as those of many clients.
    """

    def __init__(self, nodes: Iterable[Endpoint], creation: str = CREATION, payload: str = "", **options: Any) -> None:
        super().__init__(DOMAIN)
        self.nodes: Iterator[Endpoint] = itertools.cycle(nodes)
        self.options, self.rid, self.sid = options, 4_294_967_290, ""
        self.created = self.request(payload, f"{creation} {XMPP} xmpp:version='1.0'").answer()
        self.sid = self.created.get("sid", "")
        self.elements.extend(self.created)

    def wrap(self, payload: str = "", attributes: str = "") -> str:
        """The text of the next request."""
        self.rid += 1
        sid = f"sid='{self.sid}'" if self.sid else ""
        return f"<body rid='{self.rid}' xmlns='{BOSH}' {sid} {attributes}>{payload}</body>"

    def post(self, body: str) -> Request:
        return Request(next(self.nodes), body, **self.options)

    def request(self, payload: str = "", attributes: str = "") -> Request:
        """Sends the next request. Its answer is the caller's."""
        return self.post(self.wrap(payload, attributes))

    def hold(self) -> Request:
        """Returns a request that the server is known to hold, because it has released the one before."""
        first, second = self.request(), self.request()
        assert len(first.answer()) == 0, first.text
        return second

    def open(self) -> Self:
        if hasattr(self, "features"):
            self.send(attributes=f"{XMPP} xmpp:restart='true'")
        self.features = self.next("features")
        return self

    def send(self, *elements: str, attributes: str = "") -> None:
        """Sends the elements, and waits for the answer to that request."""
        request = self.request("".join(elements), attributes)
        answer = request.answer()
        assert answer.get("type") is None, request.text
        self.elements.extend(answer)

    def receive(self) -> Element:
        while not self.elements:
            self.send()
        return self.elements.popleft()
