"""Reads definitions from the repository's Rust files, which rustfmt keeps in a regular layout."""

import re
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]


def read(path: str) -> str:
    return (ROOT / path).read_text()


def definition(path: str, start: str) -> str:
    """The text after `start`, up to the end of the item that begins there."""
    text = read(path)
    if text.count(start) != 1:
        raise LookupError(f"{path} must contain `{start}` exactly once")
    before, rest = text.split(start)
    line = (before + start).rsplit("\n", 1)[-1]
    indent = " " * (len(line) - len(line.lstrip()))
    end = r";$" if start.startswith("const ") else rf"^{indent}\}}"
    return re.split(end, rest, maxsplit=1, flags=re.MULTILINE)[0]


def strings(code: str) -> list[str]:
    """The string literals of `code`, with continued lines joined."""
    return [re.sub(r"\\\n\s*", "", text) for text in re.findall(r'"((?:\\.|[^"\\])*)"', code, re.DOTALL)]


def constant(path: str, name: str) -> list[str]:
    """The string literals in the value of a constant."""
    return strings(definition(path, f"const {name}:"))
