"""The dashboard: Grafana cannot run here, so its rules for good dashboards are checked one by one."""

import json
import re
import sys

import pytest

from conftest import ROOT, run

DASHBOARD = json.loads((ROOT / "deploy/grafana/althing.json").read_text())
FIGURES = [panel for panel in DASHBOARD["panels"] if panel["type"] == "stat"]
GRAPHS = [panel for panel in DASHBOARD["panels"] if panel["type"] == "timeseries"]
ROWS = [panel for panel in DASHBOARD["panels"] if panel["type"] == "row"]
PANELS = FIGURES + GRAPHS + [panel for row in ROWS for panel in row["panels"]]
CLUSTER = 'job="$job", namespace="$namespace"'
SELECTOR = 'job="$job", namespace="$namespace", instance=~"$instance"'
# What Grafana puts in place of its variables.
VARIABLES = {"$__rate_interval": "1m", "$job": "althing", "$namespace": "", "$instance": ".*"}


def expressions():
    return [(panel["title"], target["expr"]) for panel in PANELS for target in panel["targets"]]


def test_the_json_is_generated_from_the_current_source():
    is_current = json.loads(run(sys.executable, "-B", ROOT / "deploy/grafana/generate.py")) == DASHBOARD
    assert is_current, "run: make dashboard"


def test_links_to_the_dashboard_keep_working():
    assert DASHBOARD["uid"] == "althing"


def test_twelve_graphs_fit_on_the_first_screen():
    """A cell is 38 pixels high, so that 25 fit on a monitor with 1,080."""
    assert len(GRAPHS) == 12
    assert ROWS[0]["gridPos"]["y"] <= 25


def test_figures_with_thresholds_are_at_the_top():
    assert len(FIGURES) == 8
    for panel in FIGURES:
        assert panel["type"] == "stat" and panel["gridPos"]["y"] < ROWS[0]["gridPos"]["y"]
        assert len(panel["fieldConfig"]["defaults"]["thresholds"]["steps"]) > 1


def test_each_row_is_folded_and_has_panels():
    assert [row["title"] for row in ROWS] == [
        "Health",
        "Service",
        "Push",
        "Sign-on and directories",
        "Cluster",
        "Replica transfers",
        "Balance",
        "Store",
        "PostgreSQL",
        "Links and tasks",
        "Rooms",
        "Uploads",
        "Federation",
        "API",
        "Events and webhooks",
        "Filters",
        "Plug-ins",
        "System",
    ]
    assert all(row["collapsed"] and row["panels"] for row in ROWS)


def test_ids_are_unique():
    ids = [panel["id"] for panel in PANELS + ROWS]
    assert len(ids) == len(set(ids))


@pytest.mark.parametrize("panels", [DASHBOARD["panels"], *(row["panels"] for row in ROWS)])
def test_places_are_unique(panels):
    cells = set()
    for panel in panels:
        grid = panel["gridPos"]
        assert grid["x"] + grid["w"] <= 24, panel["title"]
        own = {(x, y) for x in range(grid["x"], grid["x"] + grid["w"]) for y in range(grid["y"], grid["y"] + grid["h"])}
        assert not own & cells, f"{panel['title']} lies over another panel"
        cells |= own


@pytest.mark.parametrize("panel", PANELS, ids=lambda panel: panel["title"])
def test_each_panel_explains_itself(panel):
    assert panel["title"] and panel["description"].endswith(".")
    assert panel["fieldConfig"]["defaults"]["unit"]
    assert panel["targets"]
    for part in [panel, *panel["targets"]]:
        assert part["datasource"] == {"type": "prometheus", "uid": "${datasource}"}
    for target in panel["targets"]:
        assert target["legendFormat"]
        # Each series is chosen by the variables at the top, rates fit the width of the panel.
        assert target["expr"].count("{") == target["expr"].count(CLUSTER if panel in FIGURES else SELECTOR)
        assert not re.search(r"rate\([^[]*\[(?!\$__rate_interval)", target["expr"])
        # Otherwise Grafana assumes a scrape every 15 s.
        assert "$__rate_interval" not in target["expr"] or target["interval"] == "1m"


def test_panels_read_only_metrics_that_exist():
    known = set(re.findall(r"`(althing_\w+)`", (ROOT / "docs/reference/metrics.md").read_text()))
    for title, expression in expressions():
        for name in re.findall(r"\balthing_\w+", expression):
            assert name in known or re.sub("_(bucket|count|sum)$", "", name) in known, title


def test_variables_are_defined():
    defined = {variable["name"] for variable in DASHBOARD["templating"]["list"]}
    assert defined == {"datasource", "job", "namespace", "instance"}


def test_prometheus_parses_each_expression(tmp_path):
    rules = []
    for number, (_, expression) in enumerate(expressions()):
        for name, value in VARIABLES.items():
            expression = expression.replace(name, value)
        assert "$" not in expression, expression
        rules.append({"record": f"panel:{number}", "expr": expression})
    path = tmp_path / "panels.yml"
    # JSON is YAML.
    path.write_text(json.dumps({"groups": [{"name": "panels", "rules": rules}]}))
    run("promtool", "check", "rules", path)
