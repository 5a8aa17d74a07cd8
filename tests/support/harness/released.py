"""A node that starts on an earlier release."""

import os
import signal

from .node import Node

RELEASED = os.environ.get("ALTHING_RELEASED", "")
SWITCHED = "the storage format is upgraded"


class ReleasedNode(Node):
    """Runs the earlier release until it is upgraded."""

    is_upgraded = False

    def command(self, *words: object) -> list[str]:
        current, *arguments = super().command(*words)
        return [current if self.is_upgraded else RELEASED, *arguments]

    def change_release(self, is_upgraded: bool) -> None:
        self.end(signal.SIGTERM)
        self.is_upgraded = is_upgraded
        self.spawn()
