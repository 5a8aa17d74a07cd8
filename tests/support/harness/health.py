"""Observes the health conditions of a node."""

import json

from .node import Node, Table
from .wait import eventually

LEVELS = [None, "notice", "warning", "critical"]


def report(node: Node) -> Table:
    """The output of `althing health --json`, whose exit code must match."""
    done = node.execute("health", "--json", code=None)
    assert done.stdout, done.stderr
    result = json.loads(done.stdout)
    assert done.returncode == (result["status"] == "critical"), done
    return result


def until_condition(node: Node, name: str, severity: str | None) -> Table:
    """Waits until the worst condition with this name has `severity`, and returns it. None waits for it to clear."""

    def worst() -> Table:
        conditions = node.operate("get_health")["conditions"]
        return next((found for found in conditions if found["name"] == name), {})

    return eventually(worst, lambda found: found.get("severity") == severity, f"{name} is {severity}")


def until_level(node: Node, name: str, severity: str | None) -> None:
    """Waits until the node's metric shows `severity`."""
    node.until_metric(f'althing_health_condition{{condition="{name}"}}', lambda level: LEVELS[int(level)] == severity)


def queue_notifications(node: Node, *texts: str) -> None:
    """Gives a stopped node undelivered critical changes for its URL, each with one text as both summary and fix."""
    entry = {"step": "raised", "generation": 1, "since": 0, "changed": 0, "is_flapping": False, "pending": ["url"]}
    ledger = {}
    for number, text in enumerate(texts):
        condition = {"name": "job", "severity": "critical", "subject": str(number), "summary": text, "fix": text}
        ledger[f"job//{number}"] = entry | {"condition": condition}
    directory = node.directory / node.settings["node"]["data_dir"]
    directory.mkdir(mode=0o700, exist_ok=True)
    (directory / "notifications.json").write_text(json.dumps(ledger))
