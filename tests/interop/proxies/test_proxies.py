"""The web ports behind real proxies, which run the configurations in the manual. Clients connect from OTHER."""

import contextlib
import dataclasses
import http.client
import json
import pathlib
import random
import re
import socket
import subprocess
import time
import urllib.parse
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from xml.sax.saxutils import quoteattr

import pytest

from harness.api import create_key
from harness.bosh import BoshClient
from harness.client import Client, Stream
from harness.console import create_link
from harness.endpoint import DOMAIN, Endpoint
from harness.machine import OTHER, OWN, PRIVATE, Machine, isolate, recipe
from harness.node import WEB_PORT, binary
from harness.wait import TIMEOUT_S, until
from programs import PAGE, PROXIES, write

Headers = Iterable[tuple[str, str]]
ORIGIN, ADMIN = f"https://{DOMAIN}", f"admin.{DOMAIN}"
FORM = ("Content-Type", "application/x-www-form-urlencoded")
FORGED = "203.0.113.9"
# nginx and Traefik have default timeouts of 60 s.
SLOW_S = 65
STALL_S = 10
ECHO = """
export const manifest = { api: 1 };
export default function (plugin) {
  plugin.route("POST", "/:word", async ({ address, params, query, body }) => ({
    json: { address, word: params.word, query, body },
  }));
}
"""


@dataclasses.dataclass
class Response:
    status: int
    headers: http.client.HTTPMessage
    body: bytes


class WebClient(Client):
    def send(self, *elements: str) -> None:
        """Each stanza declares its namespace (RFC 7395 §3.3.3)."""
        super().send(*(re.sub("^<(iq|message) ", r"<\1 xmlns='jabber:client' ", element) for element in elements))


class Proxy(Endpoint):
    """A node as clients see it through its proxy."""

    def __init__(self, machine: Machine) -> None:
        super().__init__(OWN, machine.node.authority, web_tls=443)
        self.machine, self.node = machine, machine.node

    def connect(self, port: int, source: str | None = None) -> socket.socket:
        return super().connect(port, source or OTHER)

    def begin(self, method: str, url: str, headers: Headers = ()) -> http.client.HTTPConnection:
        """Sends the head of a request. `url` can be just a path."""
        parts = urllib.parse.urlsplit(url)
        connection = http.client.HTTPConnection(parts.netloc or DOMAIN)
        connection.sock = self.secure(self.connect(443), connection.host)
        connection.putrequest(method, url.removeprefix(f"https://{parts.netloc}"))
        for header in headers:
            connection.putheader(*header)
        connection.endheaders()
        return connection

    def request(self, method: str, url: str, headers: Headers = (), body: bytes = b"") -> Response:
        with contextlib.closing(self.begin(method, url, [*headers, ("Content-Length", str(len(body)))])) as connection:
            connection.send(body)
            response = connection.getresponse()
            return Response(response.status, response.headers, response.read())

    def is_ready(self) -> bool:
        """Traefik listens before it has loaded its certificate and routes."""
        try:
            return self.request("GET", "/chat/").status == 200
        except OSError:
            return False

    def log_in(self, transport: str = "websocket") -> Stream:
        stream = BoshClient([self]) if transport == "bosh" else WebClient(self, transport)
        return stream.open().log_in(self.node.add_user())

    def request_slot(self, name: str, size: int) -> tuple[str, Headers]:
        """The URL for a new file, and the headers for its upload."""
        request = f"<request xmlns='urn:xmpp:http:upload:0' filename={quoteattr(name)} size='{size}'/>"
        [put] = self.log_in().ask("get", request, f"upload.{DOMAIN}").iterfind(".//{*}put")
        assert put.attrib["url"].startswith(f"{ORIGIN}/upload/")
        return put.attrib["url"], [(header.attrib["name"], header.text or "") for header in put]

    def upload(self, name: str, content: bytes) -> str:
        url, headers = self.request_slot(name, len(content))
        assert self.request("PUT", url, headers, content).status == 201, name
        return url.partition("?")[0]


def address_of(stream: Stream) -> str | None:
    """The client's address as the server sees it (XEP-0279)."""
    return stream.ask("get", "<address xmlns='urn:xmpp:sic:1'/>").findtext(".//{*}ip")


def behind(*names: str) -> pytest.MarkDecorator:
    """Runs a test behind these proxies, or behind all. The tests of one proxy share a process."""
    proxies = [pytest.param(name, marks=pytest.mark.xdist_group(name)) for name in names or PROXIES]
    return pytest.mark.parametrize("proxy", proxies, indirect=True)


@pytest.fixture(scope="module")
def proxy(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Proxy]:
    directory = tmp_path_factory.mktemp(request.param)
    with contextlib.closing(Machine(directory, isolate(directory), DOMAIN)) as machine:
        machine.node.ca.issue([DOMAIN, ADMIN])
        web = machine.localize(recipe(PAGE, "web_tls = []")).replace("[web]", "[web]\nchat = true")
        balancers = recipe(PAGE, 'proxy_protocol = ["10.0.5.0/24"]').replace("10.0.5.0/24", PRIVATE)
        machine.start(
            listen=f'c2s = ["{PRIVATE}:5222"]\n{balancers}{web}enabled = true',
            more=f"auth.scram_iterations = 4096\nlimits.outbox_stall_s = {STALL_S}",
        )
        machine.run("plugin", "add", write(machine, "echo.js", ECHO))
        PROXIES[request.param](machine)
        made = Proxy(machine)
        until(made.is_ready, f"{request.param} serves")
        yield made


@behind()
def test_clients_discover_both_transports_and_chat(proxy: Proxy) -> None:
    meta = proxy.request("GET", "/.well-known/host-meta.json")
    assert meta.headers.get_all("Access-Control-Allow-Origin") == ["*"]
    urls = [link["href"] for link in json.loads(meta.body)["links"]]
    assert urls == [f"wss://{DOMAIN}/xmpp-websocket", f"{ORIGIN}/http-bind"]
    for path in ("/http-bind", "/http-bind/", "/bosh"):
        preflight = proxy.request("OPTIONS", path, [("Origin", ORIGIN), ("Access-Control-Request-Method", "POST")])
        assert preflight.headers.get_all("Access-Control-Allow-Origin") == [ORIGIN]
    ann, ben = proxy.log_in(), proxy.log_in("bosh")
    assert address_of(ann) == address_of(ben) == OTHER
    ann.chat(ben.jid, "ü" * 20_000)
    assert ben.body() == "ü" * 20_000


@behind()
def test_the_web_chat_works_in_chromium(proxy: Proxy) -> None:
    for path in ("/", "/chat"):
        assert proxy.request("GET", path).headers["Location"] == "/chat/"
    node = proxy.node
    place = {"address": node.address, "webTls": 443, "certificate": node.certificate, "config": str(node.config_file)}
    script = pathlib.Path(__file__).with_name("chat.mjs")
    subprocess.run(["node", script, binary(), json.dumps(place)], check=True, timeout=3 * TIMEOUT_S)


@behind()
def test_cookies_and_tokens_of_other_applications_are_tolerated(proxy: Proxy) -> None:
    headers = [("Cookie", "site=" + "x" * 7_000), ("X-Auth-Request-Access-Token", "x" * 4_000)]
    assert proxy.request("GET", "/chat/", headers).status == 200


@behind()
def test_clients_cannot_forge_their_address(proxy: Proxy) -> None:
    for headers in (
        [("X-Forwarded-For", FORGED)],
        [("X-Forwarded-For", f"{FORGED}, 127.0.0.1"), ("X-Forwarded-For", FORGED)],
        [("X-Forwarded-For", "\xff")],
        [("Forwarded", f"for={FORGED};proto=https"), ("X-Real-IP", FORGED)],
        [("Connection", "X-Forwarded-For")],
    ):
        assert json.loads(proxy.request("POST", "/plugins/echo/a", headers).body)["address"] == OTHER, headers
    assert "PLAIN" in BoshClient([proxy], headers={"X-Forwarded-Proto": "http"}).open().mechanisms()


@behind()
def test_a_ban_applies_to_the_client_and_not_to_the_proxy(proxy: Proxy) -> None:
    proxy.node.run("ban", "add", OTHER)
    try:
        until(lambda: proxy.request("GET", "/chat/").status == 403, "the ban applies")
        assert "PLAIN" in Client(proxy, "websocket", source=OWN).open().mechanisms()
    finally:
        proxy.node.run("ban", "remove", OTHER)
        until(proxy.is_ready, "the ban has ended")


@behind()
def test_file_names_survive(proxy: Proxy) -> None:
    for name in (
        "eins zwei.dat",
        "Größe б1 📷.jpg",
        "100% #1?;.txt",
        "a+b&c=(1)[2]{3}'\"",
        "%2F..",
        "../a\\b",
        "ü" * 400,
    ):
        assert proxy.request("GET", proxy.upload(name, name.encode())).body == name.encode()


@behind()
def test_a_large_file_arrives_whole_and_in_ranges(proxy: Proxy) -> None:
    content, file = random.randbytes(20 << 20), proxy.node.directory / "film.mp4"
    url, headers = proxy.request_slot(file.name, len(content))
    assert "Authorization" in proxy.request("OPTIONS", url).headers["Access-Control-Allow-Headers"]
    # curl uses HTTP/2 where it is offered, and otherwise waits for 100 Continue.
    curl = ["curl", "-sSf", "--noproxy", "*", "--cacert", proxy.authority, url]
    file.write_bytes(content)
    subprocess.run([*curl, "-T", file, *(f"-H{name}: {value}" for name, value in headers)], check=True)
    file.unlink()
    is_whole = subprocess.check_output(curl) == content
    assert is_whole
    head = proxy.request("HEAD", url).headers
    assert head["Content-Length"] == str(len(content))
    for span, expected in (("0-1", content[:2]), ("-100", content[-100:])):
        part = proxy.request("GET", url, [("Range", f"bytes={span}"), ("If-Range", head["ETag"])])
        assert (part.status, part.body) == (206, expected)


@behind()
def test_slow_and_idle_clients_outlast_the_default_timeouts(proxy: Proxy) -> None:
    def upload_slowly() -> None:
        url, headers = proxy.request_slot("slow", SLOW_S * 1_000)
        connection = proxy.begin("PUT", url, [*headers, ("Content-Length", str(SLOW_S * 1_000))])
        for _ in range(SLOW_S):
            time.sleep(1)
            connection.send(bytes(1_000))
        assert connection.getresponse().status == 201

    def download_slowly() -> None:
        """The file exceeds all socket buffers, so the node sees no progress for longer than STALL_S."""
        size, received = 32 << 20, 0
        response = proxy.begin("GET", proxy.upload("large", bytes(size))).getresponse()
        for _ in range(3 * STALL_S):
            time.sleep(1)
            received += len(response.read(16_000))
        received += len(response.read())
        assert received == size

    idle, polling = proxy.log_in(), proxy.log_in("bosh")
    # The node must leave it to a proxy to close the connections in its pool.
    pooled = http.client.HTTPConnection(proxy.node.address, WEB_PORT, timeout=TIMEOUT_S)
    pooled.request("GET", "/chat/")
    pooled.getresponse().read()
    with ThreadPoolExecutor() as pool:
        # An empty BOSH request is held for the longest time.
        for job in [pool.submit(step) for step in (upload_slowly, download_slowly, polling.send)]:
            job.result()
    idle.chat(polling.jid, "still here")
    assert polling.body() == "still here"
    pooled.request("GET", "/chat/")
    assert pooled.getresponse().status == 200


@behind()
def test_an_invitation_creates_an_account(proxy: Proxy) -> None:
    link = next(word for word in proxy.node.run("invite").split() if word.startswith(f"{ORIGIN}/invite/"))
    assert b"xmpp:" in proxy.request("GET", link).body
    form = b"username=guest&password=a+long+secret&repeated=a+long+secret"
    assert proxy.request("POST", link, [FORM, ("Origin", ORIGIN)], form).status == 200
    assert f"guest@{DOMAIN}" in proxy.node.run("user", "list")


@behind()
def test_a_plug_in_gets_the_request_unchanged(proxy: Proxy) -> None:
    echo = json.loads(proxy.request("POST", "/plugins/echo/a%2Fb%20c?q=1%262", body=b"text").body)
    assert echo == {"address": OTHER, "word": "a/b c", "query": {"q": "1&2"}, "body": "text"}


@behind()
def test_the_console_and_the_api_are_served_on_their_own_host(proxy: Proxy) -> None:
    admin, form = f"https://{ADMIN}", f"link={create_link(proxy.node)}".encode()
    assert proxy.request("POST", f"{admin}/console/login", [FORM, ("Origin", ORIGIN)], form).status == 403
    login = proxy.request("POST", f"{admin}/console/login", [FORM, ("Origin", admin)], form)
    assert login.headers["Location"] == "/console" and "; Secure" in login.headers["Set-Cookie"]
    proxy.node.until_logged("console login succeeded", OTHER)
    cookie = [("Cookie", login.headers["Set-Cookie"].split(";")[0])]
    home = proxy.request("GET", f"{admin}/console", cookie).body.decode()
    paths = set(re.findall(r'(?:href|src)="(/[^"#]*)', home))
    assert len(paths) > 10
    for path in paths | {"/v1/openapi.json"}:
        assert proxy.request("GET", admin + path, cookie).status == 200, path
    key = [("Authorization", f"Bearer {create_key(proxy.node)}")]
    assert proxy.request("GET", f"{admin}/v1/users", key).status == 200
    for path in ("/console", "/v1/users", "/metrics"):
        assert proxy.request("GET", path, key + cookie).status == 404


@behind("haproxy")
def test_the_proxy_protocol_preserves_the_address(proxy: Proxy) -> None:
    assert address_of(proxy.log_in("starttls")) == OTHER
    assert proxy.node.metric('althing_connections_rejected_total{reason="proxy_header"}') == 0


@behind("nginx")
def test_other_ways_to_forward_the_address(proxy: Proxy) -> None:
    site = recipe(PAGE, "map $host $althing {")
    try:
        # The most common nginx setting, and the format of Azure Application Gateway and IIS.
        for value in ("$proxy_add_x_forwarded_for", "$remote_addr:$remote_port"):
            proxy.machine.nginx(site.replace("$remote_addr", value))
            test_clients_cannot_forge_their_address(proxy)
        assert "x-forwarded-for" not in proxy.node.log
        proxy.machine.nginx(site.replace("X-Forwarded-For", "X-Real-IP"))
        assert proxy.is_ready()
        proxy.node.until_logged("must send the header x-forwarded-for")
    finally:
        proxy.machine.nginx(site)
