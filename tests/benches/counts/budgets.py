"""The recorded counts, and the check against them."""

import pathlib
from typing import NamedTuple

from counts.acts import ACTS
from counts.counters import ALLOCATIONS, FLUSHES, LINK_BYTES, STORE_READS, STORE_WRITES, TASKS, WAKE_UPS, Counts
from counts.sampling import Meter
from harness.compat import tomllib
from harness.node import ROOT, to_toml

FILE = pathlib.Path(__file__).with_suffix(".toml")
RECORD_COMMAND = "make bench-counts OPTIONS=--record"
SIZES = {"one_node": 1, "three_nodes": 3}
# Most acts are within their budgets after a few repetitions. The others get more, and idle windows to compare with.
IDLE_FROM, MAX_REPETITIONS = 10, 40
RECORDED_REPETITIONS = 24

# The counts of each act, for each of the `SIZES`.
Results = dict[str, dict[str, Counts]]


class Margin(NamedTuple):
    """The amount by which a count may exceed its recorded value."""

    percent: int = 0
    per_node: int = 0

    def budget(self, recorded: int, nodes: int) -> int:
        return recorded + recorded * self.percent // 100 + self.per_node * nodes


# The counts that are checked. A heartbeat or an acknowledgement between nodes may fall into any window.
MARGINS = {
    ALLOCATIONS: Margin(percent=5, per_node=10),
    # Whether a thread falls asleep between two steps depends on the load and the disk, so only large growth is certain.
    WAKE_UPS: Margin(percent=40, per_node=5),
    FLUSHES: Margin(),
    STORE_READS: Margin(),
    STORE_WRITES: Margin(),
    TASKS: Margin(),
    LINK_BYTES: Margin(percent=5, per_node=100),
}


class Excess(NamedTuple):
    """A count that is over its budget."""

    act: str
    name: str
    measured: int
    recorded: int
    budget: int

    def __str__(self) -> str:
        return f"{self.act}: the {self.name} have grown from {self.recorded} to {self.measured}, budget {self.budget}"


def _key(name: str) -> str:
    return name.replace(" ", "_").replace("-", "_")


def measure(meter: Meter, act: str) -> Counts:
    """The counts to record. They include the background work that even the quieter windows have."""
    repetitions = meter.repeat(ACTS[act], idle_from=RECORDED_REPETITIONS)
    complete = next(series for series in repetitions if len(series.acts) == RECORDED_REPETITIONS)
    return complete.ranked(RECORDED_REPETITIONS // 8)


def record(results: Results) -> None:
    sections = {
        f"{size}.{_key(act)}": {_key(name): counts[name] for name in MARGINS if name in counts}
        for size, acts in results.items()
        for act, counts in acts.items()
    }
    tables = [to_toml({name: section}) for name, section in sections.items()]
    FILE.write_text(
        "\n".join([f"# The budgets of `make test-counts`. `{RECORD_COMMAND}` writes this file.\n", *tables])
    )


def check(meter: Meter, size: str, act: str) -> list[Excess]:
    """Repeats an act until two repetitions are within each budget, or until it is certain that the act costs more."""
    recorded = tomllib.loads(FILE.read_text())[size].get(_key(act))
    assert recorded, f"{FILE.relative_to(ROOT)} has no budgets for this act: run `{RECORD_COMMAND}`"

    def excesses(counts: Counts) -> list[Excess]:
        found = []
        for name in MARGINS.keys() & counts.keys():
            budget = MARGINS[name].budget(recorded[_key(name)], SIZES[size])
            if counts[name] > budget:
                found.append(Excess(act, name, counts[name], recorded[_key(name)], budget))
        return sorted(found)

    for series in meter.repeat(ACTS[act], IDLE_FROM):
        if len(series.acts) >= 2 and not excesses(series.ranked(1)):
            return []
        if len(series.acts) == MAX_REPETITIONS:
            break

    # The machine may be so busy that no window is quiet. If quiet ones are merely rare, the idle ones count as busy.
    idle_rank = len(series.idle) // 6
    counts = series.without_background(1, idle_rank)
    # One quiet window proves an exact count. The others are too low in a window that has missed deferred work.
    lowest = series.without_background(0, idle_rank)
    return excesses(counts | {name: lowest[name] for name, margin in MARGINS.items() if margin == Margin()})
