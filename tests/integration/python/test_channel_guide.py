"""The examples in the guide to moderated channels work, in their order and on an empty development server."""

import contextlib
import os
import pathlib
import re
import shutil
import subprocess
from collections.abc import Iterator

import pytest

from harness.node import ROOT, binary, free_address, to_toml
from harness.wait import TIMEOUT_S, until

pytestmark = pytest.mark.gate

GUIDE = ROOT / "docs/developers/channels.md"
# Runs after the examples, and shows their effects.
INSPECTION = "api GET /reports\nalthing user notify ben@localhost\n"


@contextlib.contextmanager
def dev_server(folder: pathlib.Path) -> Iterator[str]:
    """Runs `althing dev --browser`, and yields its address. Other tests may be using the usual one."""
    address = free_address()
    listeners = {name: [f"{address}:{port}"] for name, port in [("c2s", 5222), ("web", 5282), ("api", 5285)]}
    listen = listeners | {"http": f"{address}:5280", "c2s_tls": [], "web_tls": []}
    web = {"allowed_origins": [f"http://{address}:5282"]}
    (folder / "overlay.toml").write_text(to_toml({"listen": listen, "web": web}))

    output = folder / "output"
    command = [binary(), "dev", "--browser", "--config", "overlay.toml"]
    with output.open("w") as file, subprocess.Popen(command, cwd=folder, stdout=file, stderr=file) as dev:
        try:
            until(lambda: "ready" in output.read_text() or dev.poll() is not None, "the server is ready")
            assert dev.poll() is None, output.read_text()
            yield address
        finally:
            dev.terminate()


def follow_guide(folder: pathlib.Path, address: str) -> list[str]:
    """Runs all shell examples in one shell, and returns the output of each."""
    guide = GUIDE.read_text().replace("127.0.0.1", address)
    (app,) = re.findall(r"```js\n(.*?)```", guide, re.DOTALL)
    (folder / "member.mjs").write_text(app)
    (folder / "node_modules").mkdir()
    (folder / "node_modules/althing").symlink_to(ROOT / "server/web")
    (folder / "althing").symlink_to(binary())

    script = "printf '\\f'\n".join([*re.findall(r"```sh\n(.*?)```", guide, re.DOTALL), INSPECTION])
    (config,) = re.findall(r"ALTHING_CONFIG=([^`]+)", guide)
    variables = {"PATH": f"{folder}:{os.environ['PATH']}", "ALTHING_CONFIG": config}
    done = subprocess.run(
        ["sh", "-ec", script], cwd=folder, env=variables, capture_output=True, text=True, timeout=4 * TIMEOUT_S
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout.split("\f")


@pytest.mark.skipif(not all(map(shutil.which, ["curl", "node"])), reason="curl or Node.js is not installed")
def test_the_guide_leads_to_a_moderated_channel(tmp_path: pathlib.Path) -> None:
    with dev_server(tmp_path) as address:
        _accounts, _import, members, app, report, _ban, read_only, effects = follow_guide(tmp_path, address)

    assert '"unread_total":1,' in members
    bodies = [line.split(": ", 1)[1] for line in app.splitlines()]
    assert bodies == ["Welcome, Q&A is here", "Buy followers", "We have moved"]
    assert '"author":"eve@localhost"' in report and '"text":"Buy followers"' in report
    assert "Glad to be here" in read_only and "Buy followers" not in read_only
    assert read_only.endswith("You cannot post: read-only\n")
    assert '"items":[]' in effects and effects.split()[-2:] == ["general@conference.localhost", "on-mention"]
