"""`althing check` on one node at a loopback address. tests/check has the tests with DNS, nginx and coturn."""

import datetime
import json
import signal
import socket
import subprocess
import threading

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization

from harness.node import START_S, Node, binary


def run(node, *words, code=0):
    """Returns standard output."""
    command = [binary(), *words, "--socket", str(node.directory / "data/admin.sock")]
    done = subprocess.run(command, capture_output=True, text=True, timeout=2 * START_S, check=False)
    assert done.returncode == code, done.stdout + done.stderr
    return done.stdout


@pytest.fixture
def server(tmp_path):
    """A node that is not started. All its URLs lead to its own address."""
    node = Node(tmp_path)
    file = tmp_path / "althing.toml"
    text = file.read_text().replace("web_tls = ", f'web = ["{node.address}:5282"]\n# ')
    file.write_text(f'{text}\n[upload]\nurl = "http://{node.address}:5282"\n')
    yield node
    node.end()


def test_a_new_server_passes_and_keeps_no_account(server):
    server.start()
    report = json.loads(run(server, "check", "--json", "--ca", server.authority))
    assert (report["domain"], report["works"]) == ("localhost", True)
    assert report["steps"] == [{"step": step, "problem": None} for step in ("slot", "upload", "download", "large file")]
    passed = {line["part"] for line in report["checks"] if line["verdict"] == "ok"}
    assert passed == {"certificates", "login", "upload"}
    assert {line["verdict"] for line in report["checks"]} == {"ok", "off"}
    users = [binary(), "user", "list", "--config", str(server.directory / "althing.toml")]
    assert b"althing-check" not in subprocess.run(users, capture_output=True, timeout=START_S, check=True).stdout
    assert "but not trusted" in run(server, "check", "certificates")
    assert "off: services.external" in run(server, "check", "calls", code=1)


def test_a_certificate_that_expires_soon_or_has_another_name_is_named(server):
    certificates = server.directory / "certs"
    old = x509.load_pem_x509_certificate((certificates / "server.pem").read_bytes())
    key = serialization.load_pem_private_key((certificates / "ca.key").read_bytes(), None)
    now, day = datetime.datetime.now(datetime.UTC), datetime.timedelta(days=1)
    for name, expected, code in [("localhost", "expires soon", 0), ("other.example", "does not have this name", 1)]:
        builder = x509.CertificateBuilder(old.issuer, old.subject, old.public_key(), 1)
        builder = builder.not_valid_before(now - 85 * day).not_valid_after(now + 5 * day)
        new = builder.add_extension(x509.SubjectAlternativeName([x509.DNSName(name)]), False).sign(key, hashes.SHA256())
        (certificates / "server.pem").write_bytes(new.public_bytes(serialization.Encoding.PEM))
        server.end()
        server.start()
        text = run(server, "check", "certificates", "--ca", server.authority, code=code)
        assert "localhost on port 5222, 5223: " in text and expected in text


def test_another_program_at_the_port_for_stun_is_a_failure(server):
    with socket.socket(type=socket.SOCK_DGRAM) as other:
        other.bind((server.address, 0))
        service = f'type = "stun"\nhost = "{server.address}"\nport = {other.getsockname()[1]}\ntransport = "udp"'
        with open(server.directory / "althing.toml", "a") as file:
            file.write(f"[[services.external]]\n{service}\n")
        server.start()
        threading.Thread(target=lambda: other.sendto(b"\x1b[2J" * 9, other.recvfrom(99)[1]), daemon=True).start()
        assert "the answer is no STUN response" in run(server, "check", "calls", code=1)


def test_the_log_says_why_a_websocket_offers_no_login(server):
    server.start()
    with socket.create_connection((server.address, 5282), START_S) as proxy:
        proxy.sendall(
            b"GET /xmpp-websocket HTTP/1.1\r\nHost: localhost\r\nUpgrade: websocket\r\nConnection: upgrade\r\n"
            b"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n"
            b"Sec-WebSocket-Protocol: xmpp\r\nX-Forwarded-Proto: https\r\n\r\n"
        )
        assert b" 101 " in proxy.recv(999)
    server.end(signal.SIGTERM)
    assert "add it to web.trusted_proxies" in server.log
