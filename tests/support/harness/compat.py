"""Parts of Python 3.11 that the tests use, with substitutes for Python 3.10."""

import datetime
import sys

if sys.version_info >= (3, 11):
    import tomllib
    from typing import Self
else:
    import tomli as tomllib  # type: ignore[import-not-found, unused-ignore]
    from typing_extensions import Self

__all__ = ["Self", "add_note", "parse_time", "tomllib"]


def add_note(error: BaseException, note: str) -> None:
    """Adds text to the report of an exception. pytest prints such notes on every version."""
    vars(error).setdefault("__notes__", []).append(note)


def parse_time(text: str) -> datetime.datetime:
    """Parses a timestamp of the server (RFC 3339)."""
    return datetime.datetime.fromisoformat(text.replace("Z", "+00:00"))
