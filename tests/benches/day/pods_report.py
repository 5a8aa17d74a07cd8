"""The results of `pods.py` as JSON, Markdown and SVG."""

import dataclasses
import json
import pathlib
from collections.abc import Callable

from plot import COLOURS, GREY, HEIGHT, LEFT, LEGEND_Y, WIDTH, line, panel, text
from servers import report
from table import MISSING, markdown, show

STORES = {"postgres": "PostgreSQL", "embedded": "embedded store"}
CPU = "CPU, % of a core"
# A value for each pod, by the name of the figure.
PerPod = dict[str, list[float]]


@dataclasses.dataclass
class Step:
    """One load under the CPU quota."""

    phones: int
    is_sustained: bool
    late_percent: float
    # Of one core. If no pod is near its quota, the machine or the database was the limit.
    pod_percents: list[float]
    database_and_generator_percent: float
    errors: list[str]


@dataclasses.dataclass
class Measurement:
    store: str
    pods: int
    # Only measurements with the same description are compared.
    load: str
    per_pod: PerPod
    overall: dict[str, float]
    quota_percent: float | None = None
    steps: list[Step] = dataclasses.field(default_factory=list)

    def capacity(self) -> int:
        return max((step.phones for step in self.steps if step.is_sustained), default=0)

    def cells(self) -> dict[str, str]:
        cells = {f"{name}: busiest; all": f"{show(max(of))}; {show(sum(of))}" for name, of in self.per_pod.items()}
        cells |= {name: show(value) for name, value in self.overall.items()}
        if self.steps:
            last = self.steps[-1]
            phones = f"{self.capacity():,}" if self.capacity() else f"under {last.phones:,}"
            title = f"phones with {self.quota_percent:g} % of a core per pod"
            cells[title] = f"at least {phones}" if last.is_sustained else phones
            total = sum(last.pod_percents) + last.database_and_generator_percent
            cells[f"last step, {CPU}: busiest pod; all processes"] = f"{show(max(last.pod_percents))}; {show(total)}"
        return cells


def table(sizes: list[Measurement]) -> str:
    columns = [one.cells() for one in sizes]
    names = dict.fromkeys(name for column in columns for name in column)
    rows = [[name, *(column.get(name, MISSING) for column in columns)] for name in names]
    heading = f"{STORES[sizes[0].store]}, by number of pods ({sizes[0].load}):"
    return f"{heading}\n\n{markdown([str(one.pods) for one in sizes], rows)}\n"


def plot(stores: dict[str, list[Measurement]]) -> str:
    """The second panel shows the capacity, if it was measured with one quota, and otherwise the total CPU time."""
    styles = {store: f'stroke="{colour}" stroke-width="2.5"' for store, colour in zip(STORES, COLOURS)}
    size = f'width="{WIDTH}" height="{HEIGHT}" viewBox="0 0 {WIDTH} {HEIGHT}"'
    parts = [f'<svg xmlns="http://www.w3.org/2000/svg" {size} font-family="sans-serif" font-size="13" fill="{GREY}">']
    panels: dict[str, Callable[[Measurement], float]] = {
        f"busiest pod at a fixed load: {CPU}": lambda one: max(one.per_pod[CPU])
    }
    quotas = {one.quota_percent for sizes in stores.values() for one in sizes if one.capacity()}
    if len(quotas) == 1:
        panels[f"phones sustained with {quotas.pop():g} % of a core per pod"] = Measurement.capacity
    else:
        panels[f"all pods: {CPU}"] = lambda one: sum(one.per_pod[CPU])
    for number, (title, value) in enumerate(panels.items()):
        series = {store: {one.pods: value(one) for one in sizes if value(one)} for store, sizes in stores.items()}
        parts += [f'<g transform="translate({number * WIDTH // 2})">', *panel(title, series, styles, "pods"), "</g>"]
    for column, store in enumerate(stores):
        x, y = LEFT + column * 200, LEGEND_Y
        parts += [line([(x, y), (x + 24, y)], styles[store]), text(x + 30, y + 4, STORES[store], "start")]
    return "\n".join([*parts, "</svg>"])


def save(directory: pathlib.Path, new: Measurement) -> None:
    """Adds a measurement to those of earlier runs with the same load."""
    path, kept = directory / "pods.json", [new]
    for fields in json.loads(path.read_text()) if path.exists() else []:
        old = Measurement(**fields | {"steps": [Step(**step) for step in fields["steps"]]})
        if old.load != new.load:
            report(f"dropping the result of {old.pods} pods on {old.store}, which had another load")
        elif (old.store, old.pods) != (new.store, new.pods):
            kept.append(old)
    kept.sort(key=lambda one: one.pods)
    stores = {store: sizes for store in STORES if (sizes := [one for one in kept if one.store == store])}
    directory.mkdir(parents=True, exist_ok=True)
    path.write_text(json.dumps(kept, default=dataclasses.asdict, indent=1) + "\n")
    (directory / "pods.md").write_text("\n".join(map(table, stores.values())))
    (directory / "pods.svg").write_text(plot(stores) + "\n")
