"""Notifications through a real ntfy server, with a protected topic."""

import base64
import json
import os
import pathlib
import shutil
import socket
import subprocess
import urllib.request
from collections.abc import Iterator

import pytest

from harness.endpoint import DOMAIN
from harness.health import queue_notifications
from harness.node import Node, Table, free_address
from harness.wait import TIMEOUT_S, eventually, until

PORT = 8080
AUTH = "auth=" + base64.urlsafe_b64encode(b"Basic " + base64.b64encode(b"ann:secret")).decode().rstrip("=")


@pytest.fixture
def topic(tmp_path: pathlib.Path) -> Iterator[str]:
    if not shutil.which("ntfy"):
        pytest.skip("ntfy is not installed; `make test-health` installs it with micromamba")
    address, config = free_address(), tmp_path / "ntfy.yml"
    config.write_text(f"listen-http: {address}:{PORT}\nauth-file: {tmp_path}/users\nauth-default-access: deny-all\n")

    def is_listening() -> bool:
        with socket.socket() as probe:
            return probe.connect_ex((address, PORT)) == 0

    environment = os.environ | {"NTFY_CONFIG_FILE": str(config), "NTFY_PASSWORD": "secret"}
    with subprocess.Popen(["ntfy", "serve"], env=environment) as server:
        try:
            until(is_listening, "ntfy is listening")
            subprocess.run(["ntfy", "user", "add", "--role=admin", "ann"], env=environment, check=True)
            yield f"http://{address}:{PORT}/alerts"
        finally:
            server.kill()


def test_notifications_arrive_as_text(tmp_path: pathlib.Path, topic: str) -> None:
    def messages() -> list[Table]:
        with urllib.request.urlopen(f"{topic}/json?poll=1&{AUTH}", timeout=TIMEOUT_S) as response:
            return [json.loads(line) for line in response]

    node = Node(tmp_path, f"health.notify_url = '{topic}#ntfy'")
    queue_notifications(node, "🔥" * 600)
    with node:
        assert "40301" in node.execute("health", "test", code=1).stdout
        node.configure(f"health.notify_url = '{topic}?{AUTH}#ntfy'")
        node.run("reload")
        (alert,) = eventually(messages, bool, "the notification")
        assert alert["message"].startswith(f"{DOMAIN}: CRITICAL") and "🔥" * 600 in alert["message"]
        assert alert["priority"] == 4 and "attachment" not in alert
        node.run("health", "test")
        _, test = messages()
        assert test["message"].startswith(f"{DOMAIN}: TEST") and "priority" not in test
