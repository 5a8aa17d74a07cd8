"""Prints the Grafana dashboard. `make dashboard` writes it to althing.json and to the chart."""

import json

from grafana_foundation_sdk.builders import dashboard
from grafana_foundation_sdk.cog.encoder import JSONEncoder
from grafana_foundation_sdk.models import dashboard as model

from first_screen import FIGURES, GRAPHS
from panels import PROMETHEUS
from queries import CLUSTER, NODES, of_althing, with_variables
from rows import ROWS

# The second series, from the recording rules, keeps a node or a cluster in the menus while it is down.
KNOWN_NODES = '__name__=~"althing_build_info|instance:althing:up"'


def label_variable(name: str, title: str, series: str) -> dashboard.QueryVariable:
    """A menu with the values that the label `name` has in `series`."""
    variable = dashboard.QueryVariable(name).label(title).datasource(PROMETHEUS)
    variable.query({"query": f"label_values({series}, {name})", "refId": "variable"})
    return variable.refresh(model.VariableRefresh.ON_TIME_RANGE_CHANGED).sort(model.VariableSort.ALPHABETICAL_ASC)


def build() -> model.Dashboard:
    board = dashboard.Dashboard("Althing").uid("althing").tags(["althing", "xmpp"]).editable()
    board.description("One Althing cluster, selected by job and namespace.")
    board.time("now-3h", "now").timezone("browser").refresh("30s").tooltip(model.DashboardCursorSync.CROSSHAIR)

    board.with_variable(dashboard.DatasourceVariable("datasource").label("Prometheus").type("prometheus"))
    board.with_variable(label_variable("job", "Job", f"{{{KNOWN_NODES}}}"))
    board.with_variable(label_variable("namespace", "Namespace", f'{{{KNOWN_NODES}, job="$job"}}'))
    nodes = label_variable("instance", "Node", f"{{{KNOWN_NODES}, {CLUSTER}}}")
    nodes.multi(True).include_all(True).all_value(".*").current(model.VariableOption(text="All", value="$__all"))
    board.with_variable(nodes)

    started = of_althing("time() - process_start_time_seconds < 120")
    starts = dashboard.AnnotationQuery().name("Starts").datasource(PROMETHEUS).enable(True).icon_color("blue")
    starts.expr(with_variables(f"max by (instance) ({started})", NODES)).title_format("{{instance}} started")
    board.annotation(starts)

    for panel in FIGURES + GRAPHS:
        board.with_panel(panel)
    for row in ROWS:
        board.with_row(row)
    return board.build()


if __name__ == "__main__":
    print(json.dumps(build(), cls=JSONEncoder, indent=2))
