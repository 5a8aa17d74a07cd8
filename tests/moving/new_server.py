"""Imports into a node that takes over the domain of an old server."""

import json
import pathlib
from typing import Any

from harness.node import Node

# The fixtures get older than the default.
KEEP_ALL = "[archive]\nretention_days = 0"


def report_of(node: Node, source: pathlib.Path, *options: str, code: int = 0) -> Any:
    """The report of an import that ends with this exit code."""
    return json.loads(node.execute("import", "--json", *options, source, code=code).stdout)


def import_twice(node: Node, source: pathlib.Path) -> None:
    """Imports an intact source. The second time, nothing is new."""
    assert report_of(node, source)["imported"]["accounts"]["new"] == 4
    again = report_of(node, source)["imported"]
    assert not any(count["new"] for count in again.values()), again
