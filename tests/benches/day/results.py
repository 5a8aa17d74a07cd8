"""The figures of a run, and the JSON file that collects those of several runs."""

import dataclasses
import json
import pathlib
from typing import Self


@dataclasses.dataclass
class Load:
    """Only results with the same load are compared."""

    users: int
    seconds: float
    seed: int
    cores: int
    per_hour: dict[str, float]


@dataclasses.dataclass
class Latency:
    samples: int
    median_ms: float
    p99_ms: float

    @classmethod
    def of(cls, seconds: list[float]) -> Self:
        ordered, count = sorted(seconds), len(seconds)
        return cls(count, ordered[count // 2] * 1000, ordered[count * 99 // 100] * 1000)


@dataclasses.dataclass
class Result:
    load: Load
    # Of one core.
    cpu_percent: dict[str, float] = dataclasses.field(default_factory=dict)
    memory_mib: dict[str, float] = dataclasses.field(default_factory=dict)
    latencies: dict[str, Latency] = dataclasses.field(default_factory=dict)
    # What the phones and the push service have received.
    counts: dict[str, int] = dataclasses.field(default_factory=dict)
    expired_percent: float = 0
    # With errors, the figures appear in no table or plot.
    errors: list[str] = dataclasses.field(default_factory=list)


def read(path: pathlib.Path) -> dict[str, Result]:
    results = {}
    for name, fields in (json.loads(path.read_text()) if path.exists() else {}).items():
        latencies = {what: Latency(**latency) for what, latency in fields["latencies"].items()}
        results[name] = Result(**fields | {"load": Load(**fields["load"]), "latencies": latencies})
    return results


def write(path: pathlib.Path, results: dict[str, Result]) -> None:
    path.write_text(json.dumps({name: dataclasses.asdict(one) for name, one in results.items()}, indent=1) + "\n")
