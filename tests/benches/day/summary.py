"""The results as a Markdown table and as bars in SVG."""

from day.results import Result
from day.stores import EJABBERD, SETUPS
from plot import COLOURS, GREY, WIDTH, text
from table import MISSING, Cell, markdown, ratio, show

CPU, MEMORY = "CPU with the database, % of a core", "memory with the database, MiB"
PANELS = (CPU, MEMORY, "message: p99, ms", "resumption: p99, ms", "login: p99, ms", "login: median, ms")
PANEL_HEIGHT, ROW_HEIGHT = 130, 22
BAR_LEFT, BAR_WIDTH, BAR_HEIGHT = 155, 210, 15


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


def table(results: dict[str, Result]) -> str:
    names, lines = [name for name in SETUPS if name in results], []
    for figures_of in (costs, details):
        columns = {name: figures_of(results[name]) for name in names if not results[name].errors}
        for title in dict.fromkeys(title for figures in columns.values() for title in figures):
            cells: dict[str, Cell] = {name: columns.get(name, {}).get(title, MISSING) for name in names}
            line = [title]
            for name, cell in cells.items():
                times = ratio(cells, name, EJABBERD) if figures_of is costs and name != EJABBERD else MISSING
                line.append(show(cell) + ("" if times == MISSING else f" ({times}×)"))
            lines.append(line)
    lines.append(["errors", *(str(len(results[name].errors)) for name in names)])
    load = results[names[0]].load
    note = f"{load.users:,} users for {load.seconds:g} s on {load.cores} cores. In brackets: the ratio to ejabberd."
    return f"{markdown([SETUPS[name].title for name in names], lines)}\n\n{note}"


def panel(title: str, values: dict[str, float]) -> list[str]:
    parts, colours = [text(BAR_LEFT, ROW_HEIGHT, title, "start")], dict(zip(SETUPS, COLOURS))
    for row, (name, value) in enumerate(values.items(), 2):
        y, width = row * ROW_HEIGHT, max(1, round(BAR_WIDTH * value / max(values.values())))
        parts += [
            text(BAR_LEFT - 6, y, SETUPS[name].title, "end"),
            f'<rect x="{BAR_LEFT}" y="{y - 12}" width="{width}" height="{BAR_HEIGHT}" fill="{colours[name]}"/>',
            text(BAR_LEFT + width + 6, y, show(value), "start"),
        ]
    return parts


def plot(results: dict[str, Result]) -> str:
    columns = {name: costs(results[name]) for name in SETUPS if name in results and not results[name].errors}
    height = len(PANELS) // 2 * PANEL_HEIGHT
    size = f'width="{WIDTH}" height="{height}" viewBox="0 0 {WIDTH} {height}"'
    parts = [f'<svg xmlns="http://www.w3.org/2000/svg" {size} font-family="sans-serif" font-size="13" fill="{GREY}">']
    for number, title in enumerate(PANELS):
        values = {name: figures[title] for name, figures in columns.items() if title in figures}
        corner = f"{number % 2 * WIDTH // 2} {number // 2 * PANEL_HEIGHT}"
        parts += [f'<g transform="translate({corner})">', *panel(title, values), "</g>"]
    return "\n".join([*parts, "</svg>"])
