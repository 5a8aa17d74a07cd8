"""A blocking XMPP stream over direct TLS.

The test has its own client because it must see each count of XEP-0198, also that of a failed resumption.
"""

import base64
import http.client
import socket
import ssl
import time
import urllib.parse
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from xml.etree.ElementTree import Element, XMLPullParser, tostring

DOMAIN = "example.org"
ROOM = f"hall@conference.{DOMAIN}"
DIRECT_TLS_PORT = 5223
WEB_PORT = 5281
# A Service keeps the address of a dead pod for a minute. The next attempt probably reaches another pod.
CONNECT_TIMEOUT_S = 1
# Longer than the server may take to answer <resume/> after the failure of a node.
ANSWER_TIMEOUT_S = 25
MAM = "urn:xmpp:mam:2"
UPLOAD = "urn:xmpp:http:upload:0"


@dataclass(frozen=True)
class Server:
    """The address of the Service, the trust in its certificate, and the password of all accounts."""

    host: str
    tls: ssl.SSLContext
    password: str

    def connect(self, port: int) -> ssl.SSLSocket:
        plain = socket.create_connection((self.host, port), CONNECT_TIMEOUT_S)
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        plain.settimeout(ANSWER_TIMEOUT_S)
        return self.tls.wrap_socket(plain, server_hostname=DOMAIN)

    def fetch(self, method: str, url: str, body: bytes | None = None, headers: dict[str, str] | None = None) -> bytes:
        """Sends a request for this URL to the web port of the Service."""
        parts = urllib.parse.urlsplit(url)
        connection = http.client.HTTPConnection(parts.netloc)
        connection.sock = self.connect(WEB_PORT)
        try:
            connection.request(method, parts.path + (f"?{parts.query}" if parts.query else ""), body, headers or {})
            response = connection.getresponse()
            if response.status >= 300:
                raise ConnectionError(f"{method} {url}: status {response.status}")
            return response.read()
        finally:
            connection.close()


def name_of(element: Element) -> str:
    """The name without its namespace."""
    return element.tag.rpartition("}")[2]


def text_of(element: Element) -> str:
    return tostring(element, encoding="unicode")


class Stream:
    """An authenticated stream. Each failure is an OSError."""

    def __init__(self, server: Server, user: str) -> None:
        self.socket = server.connect(DIRECT_TLS_PORT)
        self.elements: deque[Element] = deque()
        try:
            self._open()
            secret = base64.b64encode(f"\0{user}\0{server.password}".encode()).decode()
            self.send(f"<auth xmlns='urn:ietf:params:xml:ns:xmpp-sasl' mechanism='PLAIN'>{secret}</auth>")
            self.expect("success")
            self._open()
        except OSError:
            self.socket.close()
            raise

    def _open(self) -> None:
        self.parser: XMLPullParser[Element] = XMLPullParser(["start", "end"])
        self.depth = 0
        self.send(
            f"<stream:stream xmlns='jabber:client' xmlns:stream='http://etherx.jabber.org/streams' to='{DOMAIN}'"
            " version='1.0'>"
        )
        self.expect("features")

    def send(self, text: str) -> None:
        self.socket.settimeout(ANSWER_TIMEOUT_S)
        self.socket.sendall(text.encode())

    def poll(self, timeout_s: float) -> Element | None:
        """The next element, if one is complete after one read."""
        if not self.elements:
            self.socket.settimeout(timeout_s)
            try:
                data = self.socket.recv(65536)
            except TimeoutError:
                return None
            if not data:
                raise ConnectionError("the server closed the connection")
            self.parser.feed(data)
            for event in self.parser.read_events():
                self.depth += 1 if event[0] == "start" else -1
                if event[0] == "end" and self.depth == 1 and isinstance(event[-1], Element):
                    self.elements.append(event[-1])
        if not self.elements:
            return None
        element = self.elements.popleft()
        if name_of(element) == "error":
            raise ConnectionError(f"stream error {name_of(element[0])}")
        return element

    def expect(self, *names: str) -> Element:
        """The next element, which must have one of these names."""
        deadline = time.monotonic() + ANSWER_TIMEOUT_S
        while (element := self.poll(1)) is None:
            if time.monotonic() > deadline:
                raise TimeoutError(f"no <{names[0]}/> in {ANSWER_TIMEOUT_S} s")
        if name_of(element) not in names:
            raise ConnectionError(f"expected <{names[0]}/>, got {text_of(element)}")
        return element

    def ask(self, kind: str, to: str, payload: str, on_message: Callable[[Element], None] = lambda _: None) -> Element:
        """The result of a request. Only for streams without stream management, since nothing is counted."""
        self.send(f"<iq type='{kind}' id='ask'" + (f" to='{to}'" if to else "") + f">{payload}</iq>")
        while name_of(answer := self.expect("iq", "message")) == "message":
            on_message(answer)
        if answer.get("type") != "result":
            raise ConnectionError(f"request refused: {text_of(answer)}")
        return answer

    def bind(self, resource: str) -> None:
        self.ask("set", "", f"<bind xmlns='urn:ietf:params:xml:ns:xmpp-bind'><resource>{resource}</resource></bind>")

    def close(self) -> None:
        """Ends the session."""
        try:
            self.send("</stream:stream>")
        finally:
            self.socket.close()


def archive_query(after: str) -> str:
    """A request for the page of an archive that follows this stanza-id, or for the first page."""
    start = f"<after>{after}</after>" if after else ""
    return f"<query xmlns='{MAM}'><set xmlns='http://jabber.org/protocol/rsm'><max>250</max>{start}</set></query>"


def read_archive(server: Server, user: str, owner: str) -> list[str]:
    """The texts in the archive of this account or room."""
    stream = Stream(server, user)
    stream.bind("archive")
    texts: list[str] = []
    after = ""
    while True:
        page = stream.ask("set", owner, archive_query(after), lambda got: texts.append(got.findtext(".//{*}body", "")))
        if page[0].get("complete") == "true":
            stream.close()
            return texts
        after = page.findtext(".//{*}last", "")


def upload(server: Server, user: str, content: bytes) -> str:
    """Uploads a file (XEP-0363), and returns its URL."""
    stream = Stream(server, user)
    stream.bind("upload")
    request = f"<request xmlns='{UPLOAD}' filename='test.bin' size='{len(content)}'/>"
    slot = {name_of(part): part for part in stream.ask("get", f"upload.{DOMAIN}", request)[0]}
    stream.close()
    headers = {header.attrib["name"]: header.text or "" for header in slot["put"]}
    server.fetch("PUT", slot["put"].attrib["url"], content, headers)
    return slot["get"].attrib["url"]
