"""What an operator sees of continuous backups: in the API, `althing backup list`, the console and the metrics."""

import json
import pathlib
import re
import socket
import subprocess

import pytest

from harness.api import API, Api
from harness.backups import runs, until_backed_up
from harness.compat import parse_time
from harness.console import Console
from harness.node import Node, binary
from harness.wait import TIMEOUT_S, until

pytestmark = pytest.mark.gate


@pytest.fixture
def folder(tmp_path):
    return tmp_path / "repository"


@pytest.fixture
def node(tmp_path, folder):
    with Node(tmp_path / "node", API + f"backup = {{ destination = '{folder}', continuous = true }}") as started:
        until_backed_up(started, [])
        yield started


def repository(node):
    return node.operate("get_continuous_backups")["repository"]


def list_location(location, *options):
    """Runs the command without a configuration."""
    command = [binary(), "backup", "list", location, *options]
    return subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_S)


def test_the_newest_point_and_the_periods_are_shown_everywhere(node, folder):
    node.add_user()
    assert "newest restorable point: " in node.execute("backup").stderr
    state = Api(node).get("/v1/backups/continuous")["repository"]
    (period,) = state["periods"]
    assert period["from"] < period["until"] <= state["restorable_at"] and period["points"] >= 2
    assert state["problem"] is None and state["has_minute_points"]
    assert (parse_time(state["next_base"]) - parse_time(period["from"])).days >= 5
    assert node.operate("get_backups")["schedule"]["next"] == state["next_base"]
    point = int(parse_time(state["restorable_at"]).timestamp())
    node.until_metric("althing_backup_restorable_timestamp_seconds", lambda seconds: seconds >= point)
    node.until_metric("althing_backup_restorable_max_age_seconds", lambda seconds: seconds == 300)

    periods, _, attempts = node.run("backup", "list").partition("BEGAN")
    assert re.match(r"Newest restorable point: \S+ \(\d+ s ago\)", periods)
    assert period["from"] in periods and period["location"] in periods and "complete" in attempts
    assert node.rows("backup", "list") == runs(node)

    console = Console(node)
    page = until(lambda: (text := console.get("/console/backups").text) and "<rect" in text and text, "the timeline")
    assert " s ago" in page and period["from"] in page and "manual backups will be deleted" not in page
    until(lambda: re.search(r"Newest restorable point</h2><strong>\d+ s ago", console.get("/console").text))

    node.end()
    assert period["from"] in list_location(folder).stdout
    for location in (folder, period["location"]):
        assert json.loads(list_location(location, "--json").stdout)["from"] == period["from"]
    pathlib.Path(period["location"], "stray").touch()
    assert "does not belong" in list_location(folder).stdout


def test_a_broken_destination_does_not_hide_the_newest_point(node, folder):
    folder.rename(folder.with_name("moved"))
    folder.touch()
    node.run("backup", fails=True)
    until(lambda: repository(node)["problem"], "the problem")
    state = repository(node)
    assert state["restorable_at"] and state["periods"] is None and "cannot list" in state["listing_error"]
    text = node.run("backup", "list")
    assert state["restorable_at"] in text and "Problem: " in text and "periods are unknown: cannot list" in text
    console = Console(node)
    shown = (state["restorable_at"], "<dt>Problem</dt>", "cannot list")
    until(lambda: all(map(console.get("/console/backups").text.__contains__, shown)), "the page")


def test_a_silent_bucket_does_not_hold_up_the_state(tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as silent:
        credentials = tmp_path / "backup.env"
        endpoint = f"http://127.0.0.1:{silent.getsockname()[1]}"
        credentials.write_text(f"AWS_ENDPOINT_URL={endpoint}\nAWS_ACCESS_KEY_ID=a\nAWS_SECRET_ACCESS_KEY=b\n")
        backup = f"[backup]\ndestination = 's3://backups/chat'\ncontinuous = true\ncredentials_file = '{credentials}'"
        with Node(tmp_path / "node", API + backup) as node:
            api = Api(node)
            state = until(lambda: api.get("/v1/backups/continuous", cached="true")["repository"], "the state")
            assert state["restorable_at"] is None and "not responding" in state["listing_error"]


def test_without_continuous_backups_the_list_has_only_attempts(own_node, folder):
    assert repository(own_node) is None
    assert "there are no backups in" in list_location(folder).stderr
    own_node.run("backup", "--keep", 1, folder)
    assert own_node.run("backup", "list").startswith("BEGAN")
    (file,) = folder.iterdir()
    refusal = list_location(folder)
    assert refusal.returncode and "only single-file backups" in refusal.stderr and str(file) in refusal.stderr
    assert "not a repository" in list_location(file).stderr
