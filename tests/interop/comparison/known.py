"""The accepted differences, from differences.toml and the files for single peers."""

import dataclasses
import pathlib
import re
import tomllib
from collections.abc import Collection, Iterable, Iterator

FILE = pathlib.Path(__file__).with_name("differences.toml")


def _matches(pattern: str, text: str) -> bool:
    return bool(re.fullmatch(".*".join(map(re.escape, pattern.split("*"))), text, re.DOTALL))


@dataclasses.dataclass(frozen=True)
class Entry:
    """A difference in a step. In both, `*` stands for any text."""

    step: str
    difference: str

    def covers(self, step: str, difference: str) -> bool:
        return _matches(self.step, step) and _matches(self.difference, difference)


def _read(file: pathlib.Path) -> Iterator[Entry]:
    for group in tomllib.loads(file.read_text()).get("accepted", []):
        assert group.pop("reason", None), f"these differences have no reason: {group}"
        yield from (Entry(step, line) for step, lines in group.items() for line in lines)


class Known:
    """The entries of some files, and which of them have been observed. Those of `tolerated` files need not occur."""

    def __init__(self, files: Iterable[pathlib.Path], tolerated: Iterable[pathlib.Path] = ()) -> None:
        self.entries = [entry for file in files for entry in _read(file)]
        self.tolerated = [entry for file in tolerated for entry in _read(file)]
        self.observed: set[Entry] = set()

    def _unlisted(self, step: str, differences: list[str]) -> list[str]:
        listed = self.entries + self.tolerated
        return [it for it in differences if not any(entry.covers(step, it) for entry in listed)]

    def is_expected(self, step: str, differences: list[str]) -> bool:
        """Whether a step has all differences that are listed under its own title, and no unlisted one."""
        own = (entry for entry in self.entries if entry.step == step)
        is_complete = all(any(entry.covers(step, it) for it in differences) for entry in own)
        return is_complete and not self._unlisted(step, differences)

    def check_off(self, step: str, differences: list[str]) -> list[str]:
        """Records the differences of a step, and returns the unlisted ones."""
        self.observed |= {entry for entry in self.entries for it in differences if entry.covers(step, it)}
        return self._unlisted(step, differences)

    def stale(self, scripts: Collection[str] | None) -> list[Entry]:
        """The entries that were not observed: all, or those that name one of these scripts."""
        unobserved = [entry for entry in self.entries if entry not in self.observed]
        return [entry for entry in unobserved if scripts is None or entry.step.partition(":")[0] in scripts]
