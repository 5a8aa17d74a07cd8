"""A node that takes over the domain of an old server."""

import contextlib
import json
import pathlib
import subprocess
from collections.abc import Iterator
from typing import Any

from harness.node import Node, binary

IMPORT_S = 120
# The fixtures get older than the default.
KEEP_ALL = "[archive]\nretention_days = 0"


@contextlib.contextmanager
def new_server(directory: pathlib.Path, domain: str) -> Iterator[Node]:
    node = Node(directory, cluster=KEEP_ALL, domain=domain)
    node.start()
    try:
        yield node
    finally:
        node.end()


def run_import(node: Node, source: pathlib.Path, *options: str) -> subprocess.CompletedProcess[str]:
    command = [binary(), "import", "--config", str(node.directory / "althing.toml"), *options, str(source)]
    return subprocess.run(command, capture_output=True, text=True, timeout=IMPORT_S)


def report_of(node: Node, source: pathlib.Path, *options: str, code: int = 0) -> Any:
    """The report of an import that ends with this exit code."""
    done = run_import(node, source, "--json", *options)
    assert done.returncode == code, done.stdout + done.stderr
    return json.loads(done.stdout)


def import_twice(node: Node, source: pathlib.Path) -> None:
    """Imports an intact source. The second time, nothing is new."""
    assert report_of(node, source)["imported"]["accounts"]["new"] == 4
    again = report_of(node, source)["imported"]
    assert not any(count["new"] for count in again.values()), again
