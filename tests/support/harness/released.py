"""Earlier releases, and a node that starts on one of them."""

import os
import pathlib
import re
import signal
import subprocess

import pytest

from .node import Node
from .wait import until

RELEASED = os.environ.get("ALTHING_RELEASED", "")
# An earlier release than the last, with an older protocol version, if there is a binary of it.
OLDER_RELEASE = os.environ.get("ALTHING_OLDER_RELEASE") or RELEASED
SWITCHED = "earlier releases cannot open this store"

needs_release = pytest.mark.skipif(not RELEASED, reason="needs ALTHING_RELEASED, the binary of an earlier release")


class ReleasedNode(Node):
    """Runs the last release until it is upgraded."""

    release = RELEASED
    is_upgraded = False
    _log_start = 0

    @classmethod
    def version(cls) -> tuple[int, ...]:
        """The major and minor version of the release."""
        output = subprocess.check_output([cls.release, "--version"], text=True)
        return tuple(map(int, output.split()[1].split(".")[:2]))

    @classmethod
    def has_older_protocol(cls) -> bool:
        """Whether the release has an older protocol version and storage format, by the table in the manual."""
        manual = pathlib.Path(__file__).parents[3] / "docs/contributors/consensus.md"
        *_, first = re.findall(r"^\| \d+ \| (\d+)\.(\d+)\.\d+ \|", manual.read_text(), re.MULTILINE)
        return cls.version() < tuple(map(int, first))

    def command(self, *words: object) -> list[str]:
        current, *arguments = super().command(*words)
        return [current if self.is_upgraded else self.release, *arguments]

    def change_release(self, is_upgraded: bool) -> None:
        self.end(signal.SIGTERM)
        self.is_upgraded, self._log_start = is_upgraded, len(self.log)
        self.spawn()

    def until_switched(self) -> None:
        """Waits until this upgraded node has the newest storage format."""
        if self.has_older_protocol():
            until(lambda: SWITCHED in self.log[self._log_start :], "the format switch")


class OlderNode(ReleasedNode):
    """Runs a release with an older protocol version until it is upgraded."""

    release = OLDER_RELEASE


class Node07(ReleasedNode):
    """Runs 0.7.0, the last release without room subscriptions and continuous backups, until it is upgraded."""

    release = os.environ.get("ALTHING_RELEASE_0_7_0", "")


needs_0_7 = pytest.mark.skipif(not Node07.release, reason="needs ALTHING_RELEASE_0_7_0, the binary of that release")

# Runs a test with ReleasedNode and OlderNode, as its parameter `kind`.
with_each_release = pytest.mark.parametrize(
    "kind",
    [ReleasedNode] if OLDER_RELEASE == RELEASED else [ReleasedNode, pytest.param(OlderNode, marks=pytest.mark.slow)],
)
