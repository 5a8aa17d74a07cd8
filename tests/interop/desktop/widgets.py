"""Prints the widgets that a screen reader finds, as lines `ROLE: TEXT`. Runs inside of the Debian system.

With such a line as its argument, it activates the first widget that has it, and ends there.
"""

import sys

import gi  # type: ignore[import-not-found]

gi.require_version("Atspi", "2.0")
from gi.repository import Atspi  # type: ignore[import-not-found]  # noqa: E402  (needs the version above)


def visit(parent: Atspi.Accessible) -> None:
    for index in range(parent.get_child_count()):
        # A widget can vanish meanwhile.
        if (widget := parent.get_child_at_index(index)) is None:
            continue
        states = widget.get_state_set()
        if not states.contains(Atspi.StateType.VISIBLE):
            continue
        text = (widget.is_text() and Atspi.Text.get_text(widget, 0, -1)) or widget.get_name()
        if text and states.contains(Atspi.StateType.SENSITIVE):
            print(line := f"{widget.get_role_name()}: {text}")
            if line in sys.argv[1:]:
                widget.do_action(0)
                sys.exit()
        visit(widget)


visit(Atspi.get_desktop(0).get_child_at_index(0))
