"""The Service as clients reach it, and requests for archives and uploads."""

import http.client
import socket
import ssl
import urllib.parse
from xml.etree.ElementTree import Element, tostring

from harness.client import Client
from harness.endpoint import Account, Endpoint
from harness.xmpp import STREAM_END, name

DOMAIN = "example.org"
ROOM = f"hall@conference.{DOMAIN}"
# A Service keeps the address of a dead pod for a minute. The next attempt probably reaches another pod.
CONNECT_TIMEOUT_S = 1
# Longer than the server may take to answer <resume/> after the failure of a node.
ANSWER_TIMEOUT_S = 25
MAM = "urn:xmpp:mam:2"
UPLOAD = "urn:xmpp:http:upload:0"


class Server(Endpoint):
    """The address of the Service, the trust in its certificate, and the password of all accounts."""

    def __init__(self, host: str, tls: ssl.SSLContext, password: str) -> None:
        super().__init__(host, domain=DOMAIN)
        self.tls, self.password = tls, password

    def connect(self, port: int, source: str | None = None) -> socket.socket:
        tcp = socket.create_connection((self.address, port), CONNECT_TIMEOUT_S)
        tcp.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        tcp.settimeout(ANSWER_TIMEOUT_S)
        return tcp

    def tls_context(self) -> ssl.SSLContext:
        return self.tls

    def authenticate(self, user: str) -> Client:
        """An authenticated stream over direct TLS. Each failure is an OSError."""
        client = Client(self)
        client.timeout_s = ANSWER_TIMEOUT_S
        try:
            return client.open().authenticate(Account(user, self.password))
        except OSError:
            client.drop()
            raise

    def fetch(self, method: str, url: str, body: bytes | None = None, headers: dict[str, str] | None = None) -> bytes:
        """Sends a request for this URL to the web port of the Service."""
        parts = urllib.parse.urlsplit(url)
        connection = http.client.HTTPConnection(parts.netloc)
        connection.sock = self.secure(self.connect(self.web_tls))
        try:
            connection.request(method, parts.path + (f"?{parts.query}" if parts.query else ""), body, headers or {})
            response = connection.getresponse()
            if response.status >= 300:
                raise ConnectionError(f"{method} {url}: status {response.status}")
            return response.read()
        finally:
            connection.close()


def text_of(element: Element) -> str:
    return tostring(element, encoding="unicode")


def result_of(stream: Client, kind: str, payload: str, to: str) -> Element:
    """The payload of the result of a request. Only for streams without stream management, since nothing is counted."""
    answer = stream.ask(kind, payload, to)
    if answer.get("type") != "result":
        raise ConnectionError(f"request refused: {text_of(answer)}")
    return answer[0]


def end(stream: Client) -> None:
    """Ends the session, and does not wait for the server."""
    with stream.socket:
        stream.send(STREAM_END)


def archive_query(after: str) -> str:
    """A request for the page of an archive that follows this stanza-id, or for the first page."""
    start = f"<after>{after}</after>" if after else ""
    return f"<query xmlns='{MAM}'><set xmlns='http://jabber.org/protocol/rsm'><max>250</max>{start}</set></query>"


def read_archive(server: Server, user: str, owner: str) -> list[str]:
    """The texts in the archive of this account or room."""
    stream = server.authenticate(user).bind("archive")
    texts: list[str] = []
    after = ""
    while True:
        page = result_of(stream, "set", archive_query(after), owner)
        texts += [message.findtext(".//{*}body", "") for message in stream.skipped]
        if page.get("complete") == "true":
            end(stream)
            return texts
        after = page.findtext(".//{*}last", "")


def upload(server: Server, user: str, content: bytes, proxy: Server | None = None) -> str:
    """Uploads a file (XEP-0363), and returns its URL."""
    stream = server.authenticate(user).bind("upload")
    request = f"<request xmlns='{UPLOAD}' filename='test.bin' size='{len(content)}'/>"
    slot = {name(part): part for part in result_of(stream, "get", request, f"upload.{DOMAIN}")}
    end(stream)
    headers = {header.attrib["name"]: header.text or "" for header in slot["put"]}
    (proxy or server).fetch("PUT", slot["put"].attrib["url"], content, headers)
    return slot["get"].attrib["url"]
