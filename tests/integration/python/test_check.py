"""`althing check` on one node at a loopback address. tests/interop/check has the tests with DNS, nginx and coturn."""

import json
import re
import signal
import socket
import subprocess
import threading

import pytest

from harness.node import WEB_PORT, Node, binary
from harness.wait import TIMEOUT_S


def run(node, *words, code=0):
    """Returns standard output."""
    command = [binary(), *words, "--socket", str(node.directory / "data/admin.sock")]
    done = subprocess.run(command, capture_output=True, text=True, timeout=2 * TIMEOUT_S, check=False)
    assert done.returncode == code, done.stdout + done.stderr
    return done.stdout


@pytest.fixture
def server(tmp_path):
    """A node that is not started. All its URLs lead to its own address."""
    node = Node(tmp_path, f'listen.web = ["{{address}}:{WEB_PORT}"]\nupload.url = "http://{{address}}:{WEB_PORT}"')
    del node.settings["listen"]["web_tls"]
    node.configure()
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
    assert "althing-check" not in server.run("user", "list")
    assert "but not trusted" in run(server, "check", "certificates")
    assert "off: services.external" in run(server, "check", "calls", code=1)


def test_a_stored_greeting_does_not_delay_the_message(server, tmp_path):
    # The greeting of the bundled `welcome` would race with the login.
    (plugin := tmp_path / "greeter.js").write_text("""
        export const manifest = { api: 1, scopes: ["messages:send"] };
        export default (plugin) => plugin.before("login", async ({ user }) => {
          await plugin.api.sendMessage({ from: "localhost", to: user, body: "Hello" });
        });
    """)
    server.start()
    server.run("plugin", "add", plugin)
    assert int(re.search(r"exchanged a message in (\d+) ms", run(server, "check", "login"))[1]) < 4000


def test_a_certificate_that_expires_soon_or_has_another_name_is_named(server):
    for name, expected, code in [("localhost", "expires soon", 0), ("other.example", "does not cover this name", 1)]:
        server.ca.issue([name], days=(-85, 5))
        server.end()
        server.start()
        text = run(server, "check", "certificates", "--ca", server.authority, code=code)
        assert "localhost on port 5222, 5223: " in text and expected in text


def test_another_program_at_the_port_for_stun_is_a_failure(server):
    with socket.socket(type=socket.SOCK_DGRAM) as other:
        other.bind((server.address, 0))
        service = f'type = "stun"\nhost = "{server.address}"\nport = {other.getsockname()[1]}\ntransport = "udp"'
        server.configure(f"[[services.external]]\n{service}")
        server.start()
        threading.Thread(target=lambda: other.sendto(b"\x1b[2J" * 9, other.recvfrom(99)[1]), daemon=True).start()
        assert "the reply is not a STUN response" in run(server, "check", "calls", code=1)


def test_the_log_says_why_a_websocket_offers_no_login(server):
    server.start()
    with server.connect(WEB_PORT) as proxy:
        proxy.sendall(
            b"GET /xmpp-websocket HTTP/1.1\r\nHost: localhost\r\nUpgrade: websocket\r\nConnection: upgrade\r\n"
            b"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n"
            b"Sec-WebSocket-Protocol: xmpp\r\nX-Forwarded-Proto: https\r\n\r\n"
        )
        assert b" 101 " in proxy.recv(999)
    server.end(signal.SIGTERM)
    server.until_logged("add it to web.trusted_proxies")
