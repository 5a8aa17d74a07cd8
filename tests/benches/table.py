"""The figures of `peers.py` as Markdown tables."""

from figures import Figures, baseline_of, is_baseline

# A figure, or the reason why there is none.
Cell = float | str
Rows = dict[str, dict[str, Cell]]
MISSING = "–"
MEASURES = {"cpu_us": "CPU per message, µs", "median_ms": "median latency, ms", "p99_ms": "p99 latency, ms"}


def collect(servers: dict[str, Figures]) -> Rows:
    """The cell of each server in each row."""
    rows: Rows = {}
    for field, measure in MEASURES.items():
        cells = [
            (traffic, name)
            for name, figures in servers.items()
            for traffic in (*figures.messages, figures.crowd)
            if traffic
        ]
        for traffic, name in sorted(cells, key=lambda cell: (cell[0].clients, cell[0].rate)):
            title = f"{measure}: {traffic.rate:,}/s, {traffic.clients:,} clients"
            rows.setdefault(title, {})[name] = traffic.failure or getattr(traffic, field)
    for name, figures in servers.items():
        others = {
            "memory of an idle node, MiB": figures.idle_node_mib,
            "memory of an idle session, KiB": figures.session_kib,
            "CPU per login with SCRAM, µs": figures.login_cpu_us,
        }
        for title, value in others.items():
            if value is not None:
                rows.setdefault(title, {})[name] = value
    return rows


def show(cell: Cell) -> str:
    return cell if isinstance(cell, str) else f"{cell:,.{0 if cell >= 100 else 1 if cell >= 10 else 2}f}"


def ratio(cells: dict[str, Cell], name: str, reference: str) -> str:
    value, base = cells.get(name, MISSING), cells.get(reference, MISSING)
    return MISSING if isinstance(value, str) or isinstance(base, str) or base <= 0 else show(value / base)


def markdown(columns: list[str], rows: list[list[str]]) -> str:
    lines = [["", *columns], ["---", *["---:"] * len(columns)], *rows]
    return "\n".join(f"| {' | '.join(line)} |" for line in lines)


def compare_servers(rows: Rows, names: list[str]) -> str:
    def cell(cells: dict[str, Cell], name: str) -> str:
        times = MISSING if name == names[0] else ratio(cells, name, names[0])
        return show(cells.get(name, MISSING)) + ("" if times == MISSING else f" ({times}×)")

    lines = [[title, *(cell(cells, name) for name in names)] for title, cells in rows.items()]
    return f'{markdown(names, lines)}\n\nIn brackets: the ratio to "{names[0]}". {MISSING}: not measured.'


def compare_releases(rows: Rows, names: list[str]) -> str:
    def pair(cells: dict[str, Cell], name: str) -> list[str]:
        before = baseline_of(name)
        return [show(cells.get(before, MISSING)), show(cells.get(name, MISSING)), ratio(cells, name, before)]

    columns = [column for name in names for column in (baseline_of(name), name, "ratio")]
    lines = [[title, *(text for name in names for text in pair(cells, name))] for title, cells in rows.items()]
    return markdown(columns, lines)


def table(servers: dict[str, Figures]) -> str:
    """A table of the servers, and one that compares Althing with its baseline, if there is one."""
    rows, names = collect(servers), [name for name in servers if not is_baseline(name)]
    with_baseline = [name for name in names if baseline_of(name) != name and baseline_of(name) in servers]
    return compare_servers(rows, names) + (f"\n\n{compare_releases(rows, with_baseline)}" if with_baseline else "")
