"""After STARTTLS, the stream header selects the certificate if SNI does not (RFC 6120 §5.4.3.1)."""

import socket
import ssl
from collections.abc import Iterator

import pytest

from harness import xmpp
from harness.client import Client
from harness.endpoint import DOMAIN, Account
from harness.node import Node

SECOND = "second.example"
SERVER_PORT = 5269
STARTTLS = "<starttls xmlns='urn:ietf:params:xml:ns:xmpp-tls'/>"
CONFIG = f"""
    xmpp.domains = ["{DOMAIN}", "{SECOND}"]
    tls.certificates = [{{ certificate = "certs/second.pem", key = "certs/second.key" }}]
    federation = {{ enabled = true, listen = ["{{address}}:{SERVER_PORT}"], listen_tls = [] }}
    """
# The name in SNI, and the domain whose certificate a stream to the second domain gets.
CHOICES = [(None, SECOND), ("xmpp.provider.example", SECOND), (DOMAIN, DOMAIN)]


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    node = Node(tmp_path_factory.mktemp("node"), CONFIG)
    node.ca.issue([SECOND], "second")
    with node:
        yield node


def secure(node: Node, tcp: socket.socket, server_name: str | None) -> ssl.SSLSocket:
    context = node.tls_context()
    context.check_hostname = False
    return context.wrap_socket(tcp, server_hostname=server_name)


def certificate_names(stream: ssl.SSLSocket) -> list[str]:
    return [name for _, name in stream.getpeercert()["subjectAltName"]]


@pytest.mark.parametrize(("server_name", "expected"), CHOICES)
def test_a_client_binds_its_login_to_the_certificate(node: Node, server_name: str | None, expected: str) -> None:
    account = node.add_user(Account(f"{Account.unique('ben').user}@{SECOND}", "secret"))
    client = Client(node, "tcp", SECOND).open()
    client.send(STARTTLS)
    client.next("proceed")
    client.socket = secure(node, client.socket, server_name)
    assert expected in certificate_names(client.socket)

    client.open().send_password(account, "SCRAM-SHA-256-PLUS", binding=client.end_point())
    assert client.result() == "success"
    client.drop()


@pytest.mark.parametrize(("server_name", "expected"), CHOICES)
def test_a_remote_server_gets_the_same_certificate(node: Node, server_name: str | None, expected: str) -> None:
    header = xmpp.stream_header(SECOND, "remote.example", "tcp").replace("jabber:client", "jabber:server")
    with node.connect(SERVER_PORT) as tcp:
        for request, end in ((header, b"features>"), (STARTTLS, b"/>")):
            tcp.sendall(request.encode())
            response = b""
            while not response.endswith(end):
                response += (received := tcp.recv(4096))
                assert received, response
        with secure(node, tcp, server_name) as stream:
            assert expected in certificate_names(stream)
