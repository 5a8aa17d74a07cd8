"""Waiting for conditions."""

import os
import time
from collections.abc import Callable
from typing import TypeVar

from .compat import add_note

# The maximum time for one step of a test, such as an answer. It is long enough for a busy machine.
TIMEOUT_S = int(os.environ.get("ALTHING_TEST_DEADLINE_S", "60"))
Value = TypeVar("Value")


def until(condition: Callable[[], Value | None], what: str = "the condition", timeout_s: float = TIMEOUT_S) -> Value:
    """Waits until `condition` returns something true, and returns that. A long wait has fewer attempts a second."""
    began = time.monotonic()
    while not (found := condition()):
        waited_s = time.monotonic() - began
        assert waited_s < timeout_s, f"not within {timeout_s} s: {what}"
        time.sleep(min(0.02 + waited_s / 20, 0.2))
    return found


def eventually(observe: Callable[[], Value], is_expected: Callable[[Value], object], what: str) -> Value:
    """Polls `observe` until its value is the expected one, and returns that value. A failure shows the last value."""
    last: list[Value] = []

    def is_reached() -> object:
        last[:] = [observe()]
        return is_expected(last[0])

    try:
        until(is_reached, what)
    except AssertionError as error:
        add_note(error, f"last observed: {last}")
        raise
    return last[0]
