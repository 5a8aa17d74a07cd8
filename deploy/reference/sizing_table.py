"""Computes the table in docs/operators/sizing.md from the inputs on that page. Run it to update the page."""

import re
from typing import NamedTuple

from blocks import table
from rust_source import ROOT

PAGE = ROOT / "docs/operators/sizing.md"
HEADER = ["messages per user per day", "retention, days", "GB per 1,000 users", "disk", "CPU", "writes", "ends first"]
# The first two columns.
CASES = [(20, 30), (20, 365), (20, 1095), (150, 7), (150, 30), (150, 365), (150, 1095), (1000, 7), (1000, 365)]


class Input(NamedTuple):
    value: float
    source: str


def inputs(page: str) -> dict[str, Input]:
    """The rows of the page's table of inputs, by name."""
    rows = re.findall(r"^\| ([^|]+) \| ([\d,.]+) \| ([^|]+) \|$", page, re.MULTILINE)
    return {name: Input(float(value.replace(",", "")), source) for name, value, source in rows}


def updated(page: str) -> str:
    """The page with the table that follows from its inputs."""
    values = {name: row.value for name, row in inputs(page).items()}
    computed = table(HEADER, (_row(values, messages, days) for messages, days in CASES))

    current = re.search(rf"^\| {HEADER[0]} \|.*(?:\n\|.*)+", page, re.MULTILINE)
    if not current:
        raise ValueError(f"{PAGE} has no table that begins with '{HEADER[0]}'")
    return page.replace(current[0], computed)


def _row(values: dict[str, float], messages: int, days: int) -> list[str]:
    """All quantities are per user. Rates are those of the peak hour, and grow in proportion to the daily messages."""
    gigabytes = messages * days * values["size of a message, KB"] / 1e6

    phones = values["phones in the benchmark"]
    benchmark_rate = values["their messages per second at the peak"] / phones
    rate = benchmark_rate * messages / values["messages that each stores per day"]

    benchmark_cores = values["their CPU, % of a core"] / 100 / phones
    cores = benchmark_cores + (rate - benchmark_rate) * values["CPU per additional message, µs"] / 1e6
    usable_cores = values["cores per node"] * values["CPU usage at the peak, %"] / 100

    users = {
        "disk": values["largest store, GB"] / gigabytes,
        "CPU": usable_cores / cores,
        "writes": values["writes, messages per second"] / rate,
    }
    first = min(users, key=lambda limit: users[limit])
    return [f"{messages:,}", f"{days:,}", _rounded(gigabytes * 1000), *map(_rounded, users.values()), f"**{first}**"]


def _rounded(number: float) -> str:
    """Two significant digits."""
    return f"{float(f'{number:.2g}'):,.10g}"


if __name__ == "__main__":
    PAGE.write_text(updated(PAGE.read_text()))
