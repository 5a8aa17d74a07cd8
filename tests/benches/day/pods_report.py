"""The figures of `pods.py`, and their form as JSON and Markdown."""

import dataclasses
import json
import statistics

from table import MISSING, markdown, show

STORES = {"embedded": "embedded store", "postgres": "PostgreSQL"}
CPU = "CPU, % of a core"
MESSAGE_P99 = "message: p99, ms"
# A value for each pod, by the name of the figure.
PerPod = dict[str, list[float]]


@dataclasses.dataclass
class Measurement:
    """One size of a cluster. Times count from the start of the load."""

    pods: int
    grown_s: float
    start_s: float
    end_s: float
    has_rested: bool
    per_pod: PerPod
    overall: dict[str, float]

    def busiest(self) -> float:
        return max(self.per_pod[CPU])

    def total_cpu(self) -> float:
        return sum(self.per_pod[CPU])

    def cells(self, smallest: "Measurement") -> dict[str, str]:
        waited = f"{self.start_s - self.grown_s:.0f}"
        cells = {
            f"busiest pod's CPU, relative to {smallest.pods} pods": show(self.busiest() / smallest.busiest()),
            "wait for balancing to rest, s": waited if self.has_rested else f"not resting after {waited}",
        }
        cells |= {f"{name}: highest; all": f"{show(max(of))}; {show(sum(of))}" for name, of in self.per_pod.items()}
        cells |= {name: show(value) for name, value in self.overall.items()}
        return cells


@dataclasses.dataclass
class Sample:
    """The CPU usage of each running pod since the previous sample."""

    at_s: float
    pod_percents: list[float]


@dataclasses.dataclass
class Run:
    """One cluster, which grows through these sizes."""

    store: str
    sizes: list[int]
    is_baseline: bool = False
    # The figures of a failed run appear in no table.
    has_failed: bool = False
    measurements: list[Measurement] = dataclasses.field(default_factory=list)
    timeline: list[Sample] = dataclasses.field(default_factory=list)

    def title(self) -> str:
        build = ", baseline" if self.is_baseline else ""
        return f"{STORES[self.store]}{build}, pods: {' '.join(map(str, self.sizes))}"


def by_size(runs: list[Run], is_baseline: bool) -> dict[int, list[Measurement]]:
    measurements: dict[int, list[Measurement]] = {}
    for run in runs:
        if run.is_baseline == is_baseline:
            for one in run.measurements:
                measurements.setdefault(one.pods, []).append(one)
    return measurements


def median(repetitions: list[Measurement]) -> Measurement:
    """The pods' roles differ between runs, so their figures are those of the run with the median CPU time."""
    middle = sorted(repetitions, key=Measurement.total_cpu)[len(repetitions) // 2]
    overall = {
        name: statistics.median(one.overall[name] for one in repetitions if name in one.overall)
        for name in middle.overall
    }
    return dataclasses.replace(middle, overall=overall)


def column_of(repetitions: list[Measurement], smallest: Measurement) -> dict[str, str]:
    cells = median(repetitions).cells(smallest)
    if len(repetitions) > 1:
        cells[f"{CPU}: all pods, in each run"] = "; ".join(show(one.total_cpu()) for one in repetitions)
    return cells


def comparison(new: Measurement, old: Measurement) -> dict[str, str]:
    cells = {"CPU of all pods, relative to the baseline": show(new.total_cpu() / old.total_cpu())}
    if MESSAGE_P99 in new.overall and MESSAGE_P99 in old.overall:
        difference = new.overall[MESSAGE_P99] - old.overall[MESSAGE_P99]
        cells["message: p99 against the baseline, ms"] = f"{difference:+.1f}"
    return cells


def table(runs: list[Run], load: str) -> str:
    """The runs have the same store."""
    current = by_size(runs, is_baseline=False)
    if not current:
        return ""

    smallest = median(current[min(current)])
    columns = {str(pods): column_of(repetitions, smallest) for pods, repetitions in current.items()}
    for pods, repetitions in by_size(runs, is_baseline=True).items():
        columns[f"{pods}, baseline"] = column_of(repetitions, smallest)
        if pods in current:
            columns[str(pods)] |= comparison(median(current[pods]), median(repetitions))

    names = dict.fromkeys(name for column in columns.values() for name in column)
    rows = [[name, *(column.get(name, MISSING) for column in columns.values())] for name in names]
    return f"{STORES[runs[0].store]}, by number of pods ({load}):\n\n{markdown(list(columns), rows)}\n\n"


def tables(runs: list[Run], load: str) -> str:
    return "".join(table([run for run in runs if run.store == store and not run.has_failed], load) for store in STORES)


def to_json(runs: list[Run], load: str) -> str:
    return json.dumps({"load": load, "runs": runs}, default=dataclasses.asdict, indent=1) + "\n"
