"""The results as a Markdown table and as bars in SVG."""

import statistics
from collections.abc import Callable

from day.results import Result, Runs
from day.stores import SETUPS
from plot import COLOURS, GREY, WIDTH, text
from table import MISSING, Cell, markdown, ratio, show

CPU, MEMORY = "CPU with the database, % of a core", "memory with the database, MiB"
PANELS = (CPU, MEMORY, "message: p99, ms", "resumption: p99, ms", "login: p99, ms", "login: median, ms")
PANEL_HEIGHT, ROW_HEIGHT = 174, 22
BAR_LEFT, BAR_WIDTH, BAR_HEIGHT = 200, 170, 15


def costs(result: Result) -> dict[str, float]:
    """The figures that are compared with those of ejabberd."""
    cpu, memory = result.cpu_percent, result.memory_mib
    figures = {CPU: cpu["server"] + cpu["database"], MEMORY: sum(memory.values())}
    for name in ("message", "resumption", "login"):
        if latency := result.latencies.get(name):
            figures |= {f"{name}: median, ms": latency.median_ms, f"{name}: p99, ms": latency.p99_ms}
    return figures


def details(result: Result) -> dict[str, float]:
    counts = {f"{name}s": one.samples for name, one in result.latencies.items() if name in ("resumption", "login")}
    return {
        "database: CPU, % of a core": result.cpu_percent["database"],
        "database: memory, MiB": result.memory_mib["database"],
        "generator: CPU, % of a core": result.cpu_percent["generator"],
        "generator: p99 of its delay, ms": result.latencies["generator's delay"].p99_ms,
        **{f"{name} a second": count / result.load.seconds for name, count in sorted((counts | result.counts).items())},
        "expired messages deleted, %": result.expired_percent,
    }


def medians(runs: Runs, figures_of: Callable[[Result], dict[str, float]]) -> dict[str, dict[str, float]]:
    """The median of each figure, by its title and server. One failed run leaves a server without figures."""
    rows: dict[str, dict[str, float]] = {}
    for name in SETUPS:
        if name in runs and not any(result.errors for result in runs[name]):
            figures = [figures_of(result) for result in runs[name]]
            for title in dict.fromkeys(title for run in figures for title in run):
                rows.setdefault(title, {})[name] = statistics.median(run[title] for run in figures if title in run)
    return rows


def table(runs: Runs) -> str:
    names, lines = [name for name in SETUPS if name in runs], []
    references = [name for name in names if SETUPS[name].is_ejabberd]
    for figures_of in (costs, details):
        for title, values in medians(runs, figures_of).items():
            cells: dict[str, Cell] = {name: values.get(name, MISSING) for name in names}
            line = [title]
            for name, cell in cells.items():
                times = "; ".join(ratio(cells, name, reference) for reference in references)
                is_compared = times and figures_of is costs and name in values and name not in references
                line.append(show(cell) + (f" ({times})" if is_compared else ""))
            lines.append(line)
    cpu = lambda result: MISSING if result.errors else show(costs(result)[CPU])
    lines.append(["CPU of each run", *("; ".join(map(cpu, runs[name])) for name in names)])
    lines.append(["errors", *(str(sum(len(result.errors) for result in runs[name])) for name in names)])
    load = runs[names[0]][0].load
    notes = [
        f"{load.users:,} users with TLS for {load.seconds:g} s on {load.cores} cores; medians of the runs.",
        f"Builds: {'; '.join(dict.fromkeys(runs[name][0].build for name in names))}.",
        "ejabberd uses PostgreSQL. With three nodes, PostgreSQL has a synchronous standby.",
    ]
    if references:
        notes.append(f"In parentheses: the ratio to {'; to '.join(SETUPS[name].title for name in references)}.")
    return "\n".join([markdown([SETUPS[name].title for name in names], lines), "", *notes])


def panel(title: str, values: dict[str, float]) -> list[str]:
    parts = [text(BAR_LEFT, ROW_HEIGHT, title, "middle")]
    colours = {name: COLOURS[setup.has_database + setup.is_ejabberd] for name, setup in SETUPS.items()}
    for row, (name, value) in enumerate(values.items(), 2):
        y, width = row * ROW_HEIGHT, max(1, round(BAR_WIDTH * value / max(values.values())))
        parts += [
            text(BAR_LEFT - 6, y, SETUPS[name].title, "end"),
            f'<rect x="{BAR_LEFT}" y="{y - 12}" width="{width}" height="{BAR_HEIGHT}" fill="{colours[name]}"/>',
            text(BAR_LEFT + width + 6, y, show(value), "start"),
        ]
    return parts


def plot(runs: Runs) -> str:
    rows = medians(runs, costs)
    height = len(PANELS) // 2 * PANEL_HEIGHT
    size = f'width="{WIDTH}" height="{height}" viewBox="0 0 {WIDTH} {height}"'
    parts = [f'<svg xmlns="http://www.w3.org/2000/svg" {size} font-family="sans-serif" font-size="13" fill="{GREY}">']
    for number, title in enumerate(PANELS):
        corner = f"{number % 2 * WIDTH // 2} {number // 2 * PANEL_HEIGHT}"
        parts += [f'<g transform="translate({corner})">', *panel(title, rows.get(title, {})), "</g>"]
    return "\n".join([*parts, "</svg>"])
