"""The operator's own files (`web.sites`). tests/interop/clients/website.mjs uses them in a browser."""

import contextlib
import http.client
import os
import random

import pytest

from harness.api import API, PORT
from harness.endpoint import DOMAIN
from harness.node import Node
from harness.wait import TIMEOUT_S

SANDBOX = "sandbox allow-downloads allow-popups allow-popups-to-escape-sandbox allow-scripts; script-src 'none'"
APP = "app.example.org"
PROVIDER_FILE = ".well-known/xmpp-provider-v2.json"
LARGE = random.Random(1).randbytes(1_000_003)
SECRET = "not for the public"
# The port that redirects to HTTPS. The CA is never reached, and all names are skipped.
HTTP_PORT = 5002
CONFIG = f"""{API}
    web.chat = true
    invitations = {{ enabled = true, url = "https://join.example.org" }}
    [acme]
    enabled = true
    accept_terms = true
    directory = "https://{{address}}:1/directory"
    listen = ["{{address}}:{HTTP_PORT}"]
    skip_names = ["{DOMAIN}", "{APP}"]
    """


def site(host, directory, scripts=False):
    return f'[[web.sites]]\nhost = "{host}"\ndirectory = "{directory}"\nscripts = {str(scripts).lower()}\n'


def write(directory, files):
    for name, content in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_bytes(content.encode() if isinstance(content, str) else content)


def fetch(node, path, host=DOMAIN, method="GET", port=None, **headers):
    """The response has the attribute `data`. Only the default port has TLS."""
    with contextlib.closing(http.client.HTTPConnection(node.address, port, timeout=TIMEOUT_S)) as connection:
        if port is None:
            connection.sock = node.secure(node.connect(node.web_tls))
        connection.request(method, path, headers={"Host": host, **headers})
        response = connection.getresponse()
        response.data = b"" if response.status == 101 else response.read()
        return response


@pytest.fixture(scope="module")
def www(tmp_path_factory):
    directory = tmp_path_factory.mktemp("www")
    write(directory, {"index.html": "home", "app.js": "run()", "large.wasm": LARGE, PROVIDER_FILE: "{}"})
    write(directory, {"legal/index.html": "legal", "unlisted/ä b.txt": "text", "empty.txt": ""})
    return directory


@pytest.fixture(scope="module")
def node(tmp_path_factory, www):
    config = CONFIG + site(DOMAIN, www) + site("App.Example.org.", www, scripts=True)
    with Node(tmp_path_factory.mktemp("node"), config) as started:
        yield started


@pytest.fixture
def reconfigure(node):
    """Reloads the node with other sites, until the end of the test."""

    def apply(sites, fails=False):
        node.configure(sites)
        return node.run("reload", fails=fails)

    yield apply
    apply("")


def test_files_are_served_with_their_types(node):
    for path, content, media_type in [
        ("/", b"home", "text/html; charset=utf-8"),
        ("/legal/?from=home", b"legal", "text/html; charset=utf-8"),
        ("/app.js", b"run()", "text/javascript; charset=utf-8"),
        ("/unlisted/%C3%A4%20b.txt", b"text", "text/plain; charset=utf-8"),
        ("/empty.txt", b"", "text/plain; charset=utf-8"),
        (f"/{PROVIDER_FILE}", b"{}", "application/json"),
        ("/large.wasm", LARGE, "application/wasm"),
    ]:
        response = fetch(node, path)
        assert (response.status, response.data, response.getheader("Content-Type")) == (200, content, media_type)
        assert response.getheader("X-Content-Type-Options") == "nosniff"

    assert fetch(node, "/legal?a=b").getheader("Location") == "/legal/?a=b"
    assert fetch(node, "/large.wasm", method="HEAD").getheader("Content-Length") == str(len(LARGE))
    assert fetch(node, "/app.js", method="DELETE").status == 405
    node.until_metric('althing_site_requests_total{answer="served"}', lambda count: count >= 9)


def test_a_download_can_be_continued(node):
    part = fetch(node, "/large.wasm", Range="bytes=70000-")
    assert (part.status, part.data) == (206, LARGE[70_000:])
    assert fetch(node, "/large.wasm", Range=f"bytes={len(LARGE)}-").status == 416
    assert fetch(node, "/large.wasm", Range="bytes=5-", **{"If-Range": '"older"'}).data == LARGE


def test_a_new_release_with_the_same_size_and_date_replaces_the_cached_file(node, www):
    def install(content):
        write(www, {"release.js": content})
        os.utime(www / "release.js", (499162500, 499162500))

    install("one")
    cached = {"If-None-Match": fetch(node, "/release.js").getheader("ETag")}
    unchanged = fetch(node, "/release.js", **cached)
    assert (unchanged.status, unchanged.getheader("Content-Security-Policy")) == (304, SANDBOX)
    install("two")
    assert fetch(node, "/release.js", **cached).data == b"two"


def test_another_nodes_copy_of_a_file_is_not_downloaded_again(node, tmp_path):
    write(tmp_path / "www", {"large.wasm": LARGE})
    tag = fetch(node, "/large.wasm").getheader("ETag")
    with Node(tmp_path / "node", site(DOMAIN, tmp_path / "www")) as other:
        assert fetch(other, "/large.wasm", **{"If-None-Match": tag}).status == 304
        rest = fetch(other, "/large.wasm", Range="bytes=70000-", **{"If-Range": tag})
        assert (rest.status, rest.data) == (206, LARGE[70_000:])

        write(tmp_path / "www", {"large.wasm": LARGE[:-1] + bytes([LARGE[-1] ^ 1])})
        assert fetch(other, "/large.wasm", **{"If-None-Match": tag}).status == 200


@pytest.mark.parametrize("host", [DOMAIN, "LocalHost:8443", f"{DOMAIN}.", f"{DOMAIN}.:443"])
def test_files_on_the_host_of_the_chat_run_nothing(node, host):
    assert fetch(node, "/", host, **{"X-Forwarded-Host": APP}).getheader("Content-Security-Policy") == SANDBOX
    assert fetch(node, "/app.js", host, **{"Service-Worker": "script"}).status == 403
    assert fetch(node, "/chat/", host).status == 200
    assert fetch(node, "/console/login", host, port=PORT).status == 200


@pytest.mark.parametrize("host", [APP, "APP.example.org:8443", f"{APP}.", f"{APP}.:443"])
def test_a_host_with_scripts_has_none_of_the_servers_pages(node, host):
    home = fetch(node, "/", host)
    assert (home.data, home.getheader("Content-Security-Policy")) == (b"home", None)
    assert fetch(node, "/app.js", host, **{"Service-Worker": "script"}).status == 200

    pages = [fetch(node, path, host) for path in ("/chat/", "/account", "/invite/x", "/sso/login", "/plugins/x/")]
    for page in [*pages, fetch(node, "/console/login", host, port=PORT)]:
        assert page.status == 404 and b"site with scripts" in page.data
    assert fetch(node, "//", host).status == 404


def test_other_hosts_get_no_files(node):
    for host in ("example.org", f"www.{APP}", f"{APP}..", node.address):
        assert fetch(node, "/app.js", host, **{"X-Forwarded-Host": APP}).status == 404
        assert fetch(node, "/", host).status == 302


def test_a_site_with_scripts_can_open_a_stream(node):
    upgrade = {"Upgrade": "websocket", "Connection": "Upgrade", "Sec-WebSocket-Version": "13"}
    upgrade |= {"Sec-WebSocket-Key": "dGhlIHNhbXBsZSBub25jZQ==", "Sec-WebSocket-Protocol": "xmpp"}
    assert fetch(node, "/xmpp-websocket", APP, Origin=f"https://{APP}:5281", **upgrade).status == 101
    assert fetch(node, "/xmpp-websocket", APP, Origin="https://example.org", **upgrade).status == 403
    bosh = fetch(node, "/http-bind", APP, "OPTIONS", Origin=f"https://{APP}")
    assert bosh.getheader("Access-Control-Allow-Origin") == f"https://{APP}"


@pytest.mark.parametrize("host", [DOMAIN, APP])
def test_the_servers_paths_take_precedence_in_any_spelling(node, www, host):
    names = [f"{folder}/a.js" for folder in ("chat", "account", "invite", "sso", "plugins", "upload", "file_share")]
    names += ["ws", "http-bind", ".well-known/host-meta", ".well-known/acme-challenge/token"]
    write(www, dict.fromkeys(names, SECRET))
    for name in names:
        for path in (f"/{name}", f"/%{ord(name[0]):x}{name[1:]}", f"//{name}", "/" + name.replace("/", "%2F")):
            assert SECRET.encode() not in fetch(node, path, host).data, path


def test_nothing_hidden_or_outside_is_served(node, www, tmp_path):
    write(tmp_path, {"outside.txt": SECRET})
    write(www, {".env": SECRET, ".git/config": SECRET, ".well-known/.old": SECRET})
    links = {"out.txt": tmp_path / "outside.txt", "out": tmp_path, "env.txt": ".env", "git": ".git"}
    for name, target in links.items():
        (www / name).symlink_to(target)
    os.mkfifo(www / "pipe")

    outside = os.path.relpath(tmp_path / "outside.txt", www)
    paths = ["/.env", "/%2eenv", "/.git/config", "/.well-known/.old", "/unlisted/", "/unlisted", "/.well-known/"]
    paths += ["/out.txt", "/out/outside.txt", "/env.txt", "/git/config", "/pipe", "/app.js/", "/a%00", "/%ff"]
    paths += [f"/{outside}", "/" + outside.replace(".", "%2e"), f"/{tmp_path}/outside.txt", "/" + "a" * 300]
    assert {path: fetch(node, path, APP).status for path in paths} == dict.fromkeys(paths, 404)
    node.until_logged("a link leads out of the directory", "out.txt")


def test_links_within_the_directory_work_as_in_a_config_map(node, www):
    write(www, {"..2027_01_31/terms.html": "terms"})
    (www / "..data").symlink_to("..2027_01_31")
    (www / "terms.html").symlink_to("..data/terms.html")
    assert fetch(node, "/terms.html").data == b"terms"
    assert fetch(node, "/..data/terms.html").status == 404


def test_port_80_redirects_everything_but_challenges(node):
    assert fetch(node, "/legal/?a=b", APP, port=HTTP_PORT).getheader("Location") == f"https://{APP}:5281/legal/?a=b"
    assert fetch(node, "/.well-known/acme-challenge/token", APP, port=HTTP_PORT).status == 404


def test_without_a_home_page_the_domain_leads_to_the_chat(node, reconfigure, tmp_path):
    reconfigure(site(DOMAIN, tmp_path) + site(APP, tmp_path, scripts=True))
    assert fetch(node, "/").getheader("Location") == "/chat/"
    assert fetch(node, "/", APP).status == 404


def test_scripts_stop_when_their_host_becomes_a_domain(node, www, reconfigure):
    host = "later.example.org"
    node.configure(f'acme.skip_names = ["{DOMAIN}", "{host}"]\n' + site(host, www, scripts=True))
    assert f"web.sites: no certificate covers {host}" in node.run("check-config")
    node.run("reload")
    assert fetch(node, "/chat/", host).status == 404

    node.run("domain", "add", host)
    assert fetch(node, "/", host).getheader("Content-Security-Policy") == SANDBOX
    assert fetch(node, "/chat/", host).status == 200


def test_unsafe_and_mistaken_entries_are_refused(node, www, reconfigure, tmp_path):
    (tmp_path / "link").symlink_to(node.directory / "data")
    (node.directory / "data/www").mkdir()
    for entries, problem in [
        (site(APP, node.directory), "contains node.data_dir"),
        (site(APP, tmp_path / "link"), "contains node.data_dir"),
        (site(APP, "data/www"), "is inside node.data_dir"),
        (site(APP, "certs"), "contains tls."),
        (f'backup.destination = "{www}/not/yet"\n' + site(APP, www), "contains backup.destination"),
        (site(APP, tmp_path / "missing"), "is not a readable directory"),
        (site("LOCALHOST.", www, scripts=True), "which is in xmpp.domains"),
        (site("join.example.org", www, scripts=True), "which is in invitations.url"),
        (site(f"https://{APP}", www), "is not a host name"),
        (site(APP, www) + site(APP.upper(), www), "is listed twice"),
    ]:
        assert problem in reconfigure(entries, fails=True)
    assert fetch(node, "/", APP).data == b"home"


def test_a_node_that_would_publish_its_configuration_does_not_start(tmp_path):
    node = Node(tmp_path / "node", site(APP, tmp_path / "etc"))
    node.config_file = tmp_path / "etc/althing.toml"
    node.config_file.parent.mkdir()
    node.configure()
    for command in ("check-config", "run"):
        assert "contains the configuration file" in node.run(command, fails=True)


def test_scripts_are_refused_on_the_public_host_of_the_console(tmp_path, www, monkeypatch):
    monkeypatch.setenv("ALTHING_CONSOLE_ORIGIN", f"https://{APP}:8443")
    assert "the console's host" in Node(tmp_path, site(APP, www, scripts=True)).run("check-config", fails=True)
