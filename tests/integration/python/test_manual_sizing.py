"""The sizing table follows from its inputs, and these are the figures of the benchmarks and of the server."""

import re

import sizing_table
from harness.node import ROOT

PAGE = sizing_table.PAGE.read_text()
INPUTS = sizing_table.inputs(PAGE)


def test_the_table_is_computed_from_its_inputs():
    assert sizing_table.updated(PAGE) == PAGE, "run `make references`"


def test_the_limits_are_those_of_a_calculation_by_hand():
    page = """
| messages per user per day |
|---|

| size of a message, KB | 2 | |
| phones in the benchmark | 1,000 | |
| their messages per second at the peak | 15 | |
| messages that each stores per day | 150 | |
| their CPU, % of a core | 10 | |
| CPU per additional message, µs | 1,000 | |
| writes, messages per second | 900 | |
| largest store, GB | 210 | |
| cores per node | 8 | |
| CPU usage at the peak, % | 50 | |
""".replace("| |", "| assumed |")
    rows = sizing_table.updated(page).splitlines()

    assert "| 150 | 7 | 2.1 | 100,000 | 40,000 | 60,000 | **CPU** |" in rows
    assert "| 150 | 30 | 9 | 23,000 | 40,000 | 60,000 | **disk** |" in rows
    assert "| 1,000 | 7 | 14 | 15,000 | 22,000 | 9,000 | **writes** |" in rows


def test_measured_inputs_are_in_the_sections_that_they_cite():
    _, *sections = (ROOT / "docs/operators/performance.md").read_text().split("\n## ")
    by_anchor = {section.partition("\n")[0].lower().replace(" ", "-"): section for section in sections}
    measured = {name: row for name, row in INPUTS.items() if "measured" in row.source}
    assert measured

    for name, row in measured.items():
        section = by_anchor[re.search(r"performance\.md#([\w-]+)", row.source)[1]]
        figures = {float(figure.replace(",", "")) for figure in re.findall(r"\d[\d,]*(?:\.\d+)?", section)}
        assert row.value in figures, f"update '{name}' in sizing.md, and run `make references`"


def test_the_largest_store_is_the_one_that_health_recommends():
    source = (ROOT / "server/services/src/forecast/final_size.rs").read_text()
    assert INPUTS["largest store, GB"].value == int(re.search(r"RECOMMENDED_BYTES: u64 = (\d+) \* GB", source)[1])
