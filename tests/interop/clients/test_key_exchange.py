"""Chromium and OpenSSL get the post-quantum key exchange with one hello, and OpenSSL's other groups still work.

`tests/interop/clients/run key-exchange` runs it.
"""

import itertools
import json
import os
import re
import subprocess

import pytest

from harness.client import Client
from harness.node import Node, free_address
from harness.openssl import HYBRID, recent_openssl
from harness.wait import TIMEOUT_S

HYBRID_ID = 0x11EC
CLIENT_HELLO = 1


@pytest.fixture(scope="module")
def openssl():
    return recent_openssl() or pytest.skip("needs OpenSSL 3.5 or later, or micromamba to install it")


@pytest.fixture(scope="module")
def remote_address():
    return f"{free_address()}:5270"


@pytest.fixture(scope="module")
def node(tmp_path_factory, remote_address):
    config = f"""
        [federation]
        enabled = true
        listen = ["{{address}}:5269"]
        listen_tls = []
        hosts = ["remote.test=tls://{remote_address}"]
        insecure_domains = ["remote.test"]
        """
    with Node(tmp_path_factory.mktemp("node"), config) as started:
        yield started


def handshake(openssl, node, port, *options):
    """The group that `openssl s_client` gets, and the number of its hellos."""
    command = [openssl, "s_client", "-brief", "-msg", "-connect", f"{node.address}:{port}", *options]
    command += ["-servername", node.domain, "-CAfile", node.authority, "-verify_return_error"]
    done = subprocess.run(command, input="", capture_output=True, text=True, timeout=TIMEOUT_S)

    group = re.search(r"(?:Negotiated TLS1.3 group|Temp Key): (?:ECDH, )?(\w+)", done.stderr)
    assert group, done.stderr
    return group[1], done.stdout.count("ClientHello")


def test_openssl_gets_the_hybrid_at_each_port(openssl, node):
    assert handshake(openssl, node, node.c2s_tls) == (HYBRID, 1)
    assert handshake(openssl, node, node.web_tls) == (HYBRID, 1)
    assert handshake(openssl, node, node.c2s, "-starttls", "xmpp", "-name", node.domain) == (HYBRID, 1)
    assert handshake(openssl, node, 5269, "-starttls", "xmpp-server", "-name", node.domain) == (HYBRID, 1)


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ("-groups X25519:P-256:P-384", "X25519"),
        ("-groups P-256:P-384:X25519", "prime256v1"),
        ("-groups X25519", "X25519"),
        ("-groups P-256", "prime256v1"),
        ("-groups P-384", "secp384r1"),
        ("-tls1_2", "X25519"),
        ("-tls1_2 -groups P-384:P-256", "secp384r1"),
    ],
)
def test_openssl_without_the_hybrid_gets_its_first_curve(openssl, node, options, expected):
    assert handshake(openssl, node, node.c2s_tls, *options.split()) == (expected, 1)


def test_a_remote_server_with_openssl_gets_the_hybrid(openssl, node, remote_address):
    command = ["timeout", str(TIMEOUT_S), openssl, "s_server", "-accept", remote_address, "-groups", HYBRID, "-msg"]
    command += ["-cert", node.certificate, "-key", node.key]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as remote:
        try:
            assert any(line.startswith("ACCEPT") for line in remote.stdout)
            alice = Client(node).open().log_in(node.add_user())
            alice.chat("bob@remote.test", "hello")
            received = (line.split()[-1] for line in remote.stdout if line.startswith("<<< TLS 1.3, Handshake"))

            # OpenSSL can read the node's encrypted Finished only if both have derived the same secret.
            assert list(itertools.islice(received, 2)) == ["ClientHello", "Finished"]
        finally:
            remote.terminate()


def test_chromium_gets_the_hybrid(node, tmp_path):
    log = tmp_path / "network.json"
    options = "headless disable-gpu disable-quic no-first-run disable-background-networking disable-component-update"
    options += " ignore-certificate-errors dump-dom" + (" no-sandbox" if os.geteuid() == 0 else "")
    command = ["chromium", *(f"--{option}" for option in options.split())]
    command += [f"--user-data-dir={tmp_path / 'profile'}", f"--log-net-log={log}"]
    subprocess.run([*command, f"https://{node.address}:{node.web_tls}/"], capture_output=True, timeout=TIMEOUT_S)

    record = json.loads(log.read_text())
    message_sent = record["constants"]["logEventTypes"]["SSL_HANDSHAKE_MESSAGE_SENT"]
    events = [event for event in record["events"] if "params" in event]
    groups = {event["source"]["id"]: group for event in events if (group := event["params"].get("key_exchange_group"))}
    hellos = [
        event["source"]["id"]
        for event in events
        if event["type"] == message_sent and event["params"]["type"] == CLIENT_HELLO
    ]
    assert {(group, hellos.count(socket)) for socket, group in groups.items()} == {(HYBRID_ID, 1)}
