"""`althing calls setup`, without coturn. tests/interop/calls makes calls with what it writes."""

import base64
import hmac
import json
import re

import pytest

from harness.client import Client
from harness.node import Node


def set_up(node, *options, fails=False):
    return node.run("calls", "setup", "--coturn-config", node.directory / "turnserver.conf", *options, fails=fails)


def files(node):
    return {path.name: path.read_bytes() for path in node.directory.iterdir() if path.is_file() and path.name != "log"}


def shared_secret(node):
    """The secret in coturn's file. The credentials that users get must derive from it."""
    secret = re.search("static-auth-secret=(.{32,})", (node.directory / "turnserver.conf").read_text())[1]
    client = Client(node).open().log_in(node.add_user())
    stun, *turn = client.ask("get", "<services xmlns='urn:xmpp:extdisco:2'/>", node.domain)[0]
    assert stun.get("type") == "stun" and [service.get("transport") for service in turn] == ["udp", "tcp"]
    for service in turn:
        proof = hmac.digest(secret.encode(), service.get("username").encode(), "sha1")
        assert base64.b64decode(service.get("password")) == proof
    return secret


def test_a_running_server_issues_credentials_for_the_secret_that_coturn_gets(tmp_path):
    with Node(tmp_path) as node:
        node.config_file.write_text(own := f"{node.config_file.read_text()}# A comment without a newline")
        printed = set_up(node)
        assert node.config_file.read_text().startswith(own) and "49152 to 65535" in printed
        secret = shared_secret(node)
        assert secret not in printed + node.config_file.read_text() + node.log
        assert not any((tmp_path / name).stat().st_mode & 0o007 for name in ("turn.secret", "turnserver.conf"))

        before = files(node)
        result = json.loads(set_up(node, "--json"))
        assert result["reloaded"] and not result["restarted"] and secret not in str(result)
        assert files(node) == before
        (tmp_path / "turn.secret").unlink()
        set_up(node)
        assert shared_secret(node) != secret


@pytest.mark.parametrize(
    "name, addition, reason",
    [
        ("turnserver.conf", "# mine\n", "has been edited"),
        ("turn.secret", "no-auth\n", "letters and digits"),
        ("althing.toml", '[[services.external]]\ntype = "turns"\nhost = "localhost"\n', "other STUN or TURN"),
    ],
)
def test_an_edit_is_never_overwritten(tmp_path, name, addition, reason):
    node = Node(tmp_path)
    assert "not running" in set_up(node)
    (tmp_path / name).write_text((tmp_path / name).read_text() + addition)
    before = files(node)
    assert reason in set_up(node, fails=True) and files(node) == before


@pytest.mark.parametrize(
    "config, options, reason",
    [
        ("services.external = []", [], "Remove the line"),
        ("", ["--host", "localhost\nno-auth"], "not a DNS name"),
        ("", ["--host", "localhost:3478"], "not a DNS name"),
        ("", ["--public-address", "127.0.0.1"], "cannot reach"),
    ],
)
def test_a_mistake_changes_nothing(tmp_path, config, options, reason):
    node = Node(tmp_path, config)
    before = files(node)
    assert reason in set_up(node, *options, fails=True) and files(node) == before
