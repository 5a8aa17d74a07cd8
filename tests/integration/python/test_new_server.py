"""What apps find on a server that `althing init` and `althing calls setup` have configured.

The first test has the 21 checks that make up the score of the Conversations compliance tester.
"""

import http.client
import re
import urllib.parse
from contextlib import closing

import pytest

from harness.client import Client
from harness.console import Visitor, create_link
from harness.endpoint import Account
from harness.node import Node
from harness.wait import TIMEOUT_S, eventually
from harness.xmpp import outcome

ADMIN = Account("admin@localhost", "secret")
ROOM = "team@conference.localhost"
DISCO, PUBSUB, MUC = (f"http://jabber.org/protocol/{name}" for name in ("disco", "pubsub", "muc"))
BYTESTREAMS, UPLOAD = "http://jabber.org/protocol/bytestreams", "urn:xmpp:http:upload:0"
WEBSOCKET = {"Connection": "Upgrade", "Upgrade": "websocket", "Sec-WebSocket-Protocol": "xmpp"}
WEBSOCKET |= {"Sec-WebSocket-Version": "13", "Sec-WebSocket-Key": "A" * 22 + "=="}


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    """Only the listen addresses differ from the file. `printed` is the output of `init`."""
    node = Node(tmp_path_factory.mktemp("new"))
    own = ["--data-dir", node.directory / "data", "--certificate", node.certificate, "--key", node.key]
    node.printed = node.run("init", node.domain, "--replace", "--password-stdin", *own, stdin=ADMIN.password)
    node.run("calls", "setup", "--coturn-config", node.directory / "turnserver.conf")
    ports = {"LISTEN__C2S": 5222, "LISTEN__C2S_TLS": 5223, "LISTEN__WEB_TLS": 5281, "LISTEN__HTTP": 5280}
    ports |= {"LISTEN__API": 5285, "FEDERATION__LISTEN": 5269, "FEDERATION__LISTEN_TLS": 5270}
    ports |= {"PROXY65__LISTEN": 7777}
    node.environment = {f"ALTHING__{key}": f"{node.address}:{port}" for key, port in ports.items()}
    with node:
        yield node


def features(client, jid):
    info = client.ask("get", f"<query xmlns='{DISCO}#info'/>", jid)
    identities = {f"{it.get('category')}/{it.get('type')}" for it in info.iterfind(".//{*}identity")}
    return identities | {feature.get("var") for feature in info.iterfind(".//{*}feature")}


def until_services(client):
    """Waits for rooms, uploads and the file transfer proxy, which attach after the node is ready."""

    def offered():
        items = client.ask("get", f"<query xmlns='{DISCO}#items'/>", client.domain).iterfind(".//{*}item")
        return set().union(*(features(client, item.get("jid")) for item in items))

    eventually(offered, lambda found: found >= {MUC, UPLOAD, BYTESTREAMS}, "the services are listed")


def request(node, method, path, headers):
    with closing(http.client.HTTPConnection(node.domain, timeout=TIMEOUT_S)) as connection:
        connection.sock = node.secure(node.connect(node.web_tls))
        connection.request(method, path, headers=headers)
        return connection.getresponse()


def test_it_passes_the_scored_compliance_checks(server):
    # XEP-0368: the client uses the port of the printed SRV record.
    assert re.search(rf"_xmpps-client\._tcp\.localhost\. +SRV +0 0 {server.c2s_tls} ", server.printed)
    client = Client(server, "tls").open().log_in(ADMIN)
    stream = {"urn:xmpp:features:rosterver", "urn:xmpp:sm:3", "urn:xmpp:csi:0", "http://jabber.org/protocol/caps"}
    assert stream <= {feature.tag[1:].partition("}")[0] for feature in client.features}
    assert {"urn:xmpp:blocking", "urn:xmpp:carbons:2", "msgoffline"} <= features(client, server.domain)
    account = {"pubsub/pep", "urn:xmpp:mam:2", "urn:xmpp:push:0", f"{PUBSUB}#publish-options"}
    account |= {"urn:xmpp:pep-vcard-conversion:0", "urn:xmpp:bookmarks-conversion:0"}
    assert account <= features(client, ADMIN.jid)

    # OMEMO: everybody can read a bundle.
    fields = {"FORM_TYPE": f"{PUBSUB}#publish-options", "pubsub#access_model": "open"}
    form = "".join(f"<field var='{name}'><value>{value}</value></field>" for name, value in fields.items())
    publish = "<publish node='keys'><item><bundle xmlns='eu.siacs.conversations.axolotl'/></item></publish>"
    publish += f"<publish-options><x xmlns='jabber:x:data' type='submit'>{form}</x></publish-options>"
    assert outcome(client.ask("set", f"<pubsub xmlns='{PUBSUB}'>{publish}</pubsub>")) == "result"
    settings = client.ask("get", f"<pubsub xmlns='{PUBSUB}#owner'><configure node='keys'/></pubsub>")
    assert settings.findtext(".//{*}field[@var='pubsub#access_model']/{*}value") == "open"

    until_services(client)
    host = client.ask("get", f"<query xmlns='{BYTESTREAMS}'/>", "proxy.localhost").find(".//{*}streamhost")
    assert re.search(rf"^ +{host.get('port')} +large files", server.printed, re.MULTILINE)
    client.send(f"<presence to='{ROOM}/admin'><x xmlns='{MUC}'/></presence>")
    client.wait_for(".//{*}status[@code='110']")
    assert {"urn:xmpp:mam:2", "vcard-temp"} <= features(client, ROOM)

    services = client.ask("get", "<services xmlns='urn:xmpp:extdisco:2'/>", server.domain)[0]
    usable = [it for it in services if it.get("host") and it.get("port") and it.get("transport") in ("udp", "tcp")]
    assert {(it.get("type"), bool(it.get("username") and it.get("password"))) for it in usable} == {
        ("stun", False),
        ("turn", True),
    }


@pytest.mark.parametrize("origin", ["https://webclient.example", "null"])
def test_web_clients_on_other_hosts_can_connect_and_upload_without_cookies(server, origin):
    page = {"Origin": origin}
    assert request(server, "GET", "/xmpp-websocket", page | WEBSOCKET).status == 101
    client = Client(server).open().log_in(ADMIN)
    until_services(client)
    slot = client.ask("get", f"<request xmlns='{UPLOAD}' filename='a.png' size='9'/>", "upload.localhost")
    put = urllib.parse.urlsplit(slot.find(".//{*}put").get("url")).path
    for method, path in (("GET", "/.well-known/host-meta"), ("OPTIONS", "/http-bind"), ("OPTIONS", put)):
        response = request(server, method, path, page)
        assert response.status < 300 and response.getheader("Access-Control-Allow-Origin") == "*", path
        assert response.getheader("Access-Control-Allow-Credentials") is None


def test_the_console_refuses_other_origins_all_the_same(server):
    form = f"link={create_link(server)}"
    page = Visitor(server).request("POST", "/console/login", form, {"Origin": "https://webclient.example"})
    assert page.status == 403 and "another site" in page.text and "Access-Control-Allow-Origin" not in page.headers


@pytest.mark.parametrize("path", ["/xmpp-websocket", "/http-bind"])
def test_an_older_configuration_refuses_them_and_logs_it_once(tmp_path, path):
    with Node(tmp_path) as node:
        for number in range(3):
            origin = f"https://page{number}.example" + "x" * 4000
            assert request(node, "GET", path, {"Origin": origin} | WEBSOCKET).status == 403
        # This line follows all warnings.
        node.run("reload")
        node.until_logged("configuration reloaded")
        (line,) = node.until_logged("web.allowed_origins")
        assert "https://page0.example" in line and len(line) < 1000
