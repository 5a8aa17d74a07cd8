"""Imports into a node that takes over the domain of an old server."""

import json
import pathlib
from typing import Any

from harness.node import Node

# The fixtures get older than the default.
KEEP_ALL = "[archive]\nretention_days = 0"


def report_of(node: Node, source: pathlib.Path | str, *options: object, code: int = 0) -> Any:
    """The report of an import that ends with this exit code."""
    return json.loads(node.execute("import", "--json", *options, source, code=code).stdout)


def effects(report: Any) -> dict[str, int]:
    """All that an import has done, such as `{"contacts changed": 1}`."""
    counts = (
        (f"{kind} {name}", number) for kind, count in report["imported"].items() for name, number in count.items()
    )
    return {name: number for name, number in counts if number and not name.endswith(" known")}


def import_twice(node: Node, source: pathlib.Path | str, *options: object, code: int = 0) -> None:
    """Imports an intact source. The second time, nothing changes."""
    assert report_of(node, source, *options, code=code)["imported"]["accounts"]["new"] == 4
    assert effects(report_of(node, source, *options, code=code)) == {}


def disabled_users(node: Node) -> list[str]:
    return [line.split()[0] for line in node.run("user", "list", "--long").splitlines() if "disabled" in line]
