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
    # The version of the server, and how it was built.
    build: str = ""
    # Of one core.
    cpu_percent: dict[str, float] = dataclasses.field(default_factory=dict)
    memory_mib: dict[str, float] = dataclasses.field(default_factory=dict)
    latencies: dict[str, Latency] = dataclasses.field(default_factory=dict)
    # What the phones and the push service have received.
    counts: dict[str, int] = dataclasses.field(default_factory=dict)
    expired_percent: float = 0
    # With errors, the figures appear in no table or plot.
    errors: list[str] = dataclasses.field(default_factory=list)


# The runs of each server.
Runs = dict[str, list[Result]]


def read(path: pathlib.Path) -> Runs:
    runs: Runs = {}
    for fields in json.loads(path.read_text()).get("runs", []) if path.exists() else []:
        name = fields.pop("server")
        latencies = {what: Latency(**latency) for what, latency in fields["latencies"].items()}
        runs.setdefault(name, []).append(Result(**fields | {"load": Load(**fields["load"]), "latencies": latencies}))
    return runs


def write(path: pathlib.Path, runs: Runs) -> None:
    rows = [{"server": name} | dataclasses.asdict(result) for name in runs for result in runs[name]]
    path.write_text(json.dumps({"runs": rows}, indent=1) + "\n")
