"""The OpenAPI description is true, and a client that is generated from it works. `make test-api` runs this."""

import importlib
import os
import pathlib
import subprocess
import sys

import pytest

from harness.api import API, Api
from harness.client import Client
from harness.endpoint import Account
from harness.node import ROOT, Node

DESCRIPTION = ROOT / "docs/reference/openapi.json"
TOOLS = pathlib.Path(sys.executable).parent


@pytest.fixture
def api(tmp_path):
    with Node(tmp_path, API + "components.external = []", domain="example.org") as node:
        yield Api(node)


def test_schemathesis_finds_no_fault(api, tmp_path):
    for user in ("ann", "ben"):
        api.put(f"/v1/users/{user}@example.org", {"password": "a password"})
    api.put("/v1/rooms/team@conference.example.org", {"members": [{"user": "ann@example.org"}]})
    command = [TOOLS / "schemathesis", "--config-file", pathlib.Path(__file__).with_name("schemathesis.toml"), "run"]
    options = ["--url", api.url, "--header", f"Authorization: Bearer {api.key}", "--checks", "all", "--seed", "1"]
    options += ["--max-examples", os.environ.get("ALTHING_API_EXAMPLES", "25"), "--generation-database", "none"]
    # A drain would end the node, and requests without a key are slow on purpose.
    options += ["--exclude-path-regex", "drain", "--exclude-checks", "ignored_auth", "--suppress-health-check", "all"]
    # The deletions in schemathesis.toml have fixed targets, not what the run has just created.
    options += ["--exclude-checks", "ensure_resource_availability"]
    # The node would post to the URLs that schemathesis makes up.
    options += ["--exclude-operation-id", "add_webhook"]
    done = subprocess.run([*command, DESCRIPTION, *options], cwd=tmp_path, capture_output=True, text=True, timeout=900)
    assert done.returncode == 0, done.stdout[-20_000:] + done.stderr
    assert "panicked" not in api.node.log and " ERROR " not in api.node.log


def test_a_generated_client_runs_the_example_of_the_manual(api, tmp_path, monkeypatch):
    (tmp_path / "config.json").write_text('{"post_hooks": []}')
    command = [
        TOOLS / "openapi-python-client",
        "generate",
        "--path",
        DESCRIPTION,
        "--meta",
        "none",
        "--fail-on-warning",
    ]
    subprocess.run([*command, "--config", "config.json", "--output-path", "althing_client"], cwd=tmp_path, check=True)
    monkeypatch.syspath_prepend(tmp_path)
    importlib.invalidate_caches()
    monkeypatch.setenv("API", api.url)
    monkeypatch.setenv("KEY", api.key)
    example = (ROOT / "docs/developers/api.md").read_text().split("```python\n")[1].split("```")[0]
    exec(example, {})
    ben = Client(api.node).open().log_in(Account("ben@example.org", "ben's password"))
    ben.send("<presence/>")
    assert ben.wait_for("{jabber:client}body").findtext("{jabber:client}body") == "Hello, Ben"
