"""The committed data of each release. tests/releases/make_fixtures.py writes it."""

import contextlib
import pathlib
import shutil
import socket
from collections.abc import Iterator
from typing import NamedTuple

from .node import ROOT, Node, reserve_address
from .site_data import Round
from .wait import TIMEOUT_S, until

FOLDER = ROOT / "tests/releases/fixtures"
SLED = 'storage.engine = "sled"\n'
# The node that was down while the other two wrote the second round.
LAGGING = 2


class Release(NamedTuple):
    """A release by its name, such as `0.9.0`."""

    name: str

    @property
    def version(self) -> tuple[int, ...]:
        return tuple(map(int, self.name.split(".")))

    @property
    def kinds(self) -> list[str]:
        """The fixtures that the release has. The `single` of 0.1.0 is a sled store too."""
        kinds = ["single", "backup", "cluster"]
        if self.version >= (0, 3):
            kinds.append("postgres")
        if self.version >= (0, 8):
            kinds.append("repository")
        if self.name == "0.9.0":
            kinds.append("sled")
        return kinds

    @property
    def rounds(self) -> list[Round]:
        """The content of each of its fixtures."""
        return [Round(1, self.version), Round(2, self.version)]

    def archive(self, kind: str) -> pathlib.Path:
        return FOLDER / self.name / f"{kind}.tar.xz"

    def unpack(self, kind: str, folder: pathlib.Path) -> None:
        shutil.unpack_archive(self.archive(kind), folder)

    @contextlib.contextmanager
    def cluster_addresses(self) -> Iterator[list[str]]:
        """Reserves the addresses of the cluster's nodes, which are fixed because its Raft logs contain them."""
        _, minor, patch = self.version
        addresses = [f"127.201.{minor}.{10 * patch + number}" for number in (1, 2, 3)]
        with socket.socket(socket.AF_UNIX) as reservation:
            is_reserved = lambda: reserve_address(reservation, addresses[0])
            until(is_reserved, f"another test run frees {addresses}", 5 * TIMEOUT_S)
            yield addresses


def releases() -> list[Release]:
    """All releases, oldest first."""
    lines = (ROOT / "tests/releases/list.txt").read_text().splitlines()
    return [Release(line.split()[0]) for line in lines if line[:1].isdigit()]


def applied_index(node: Node) -> int:
    """The last entry of the store's log that a replica has applied."""
    return int(node.metric('althing_raft_applied_index{group="store"}'))


def until_caught_up(nodes: list[Node]) -> None:
    """Waits until these replicas have applied all entries that any of them has applied now."""
    goal = max(map(applied_index, nodes))
    until(lambda: min(map(applied_index, nodes)) >= goal, f"all replicas have applied entry {goal}")
