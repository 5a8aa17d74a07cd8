"""The three types of panels, and their common style.

Each panel has a fixed number, because links and embedded panels refer to it.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from string import ascii_uppercase

from grafana_foundation_sdk.builders import common, dashboard, prometheus, stat, statetimeline, timeseries
from grafana_foundation_sdk.models import common as style
from grafana_foundation_sdk.models import dashboard as model
from grafana_foundation_sdk.models.prometheus import QueryEditorMode

from queries import CLUSTER, NODES, Query, with_variables

Panel = stat.Panel | statetimeline.Panel | timeseries.Panel

PROMETHEUS = style.DataSourceRef(type_val="prometheus", uid="${datasource}")
# Grafana derives `$__rate_interval` from a query's minimum step, and otherwise assumes a scrape every 15 s.
# Prometheus's default is a minute, which would leave one sample in the range. The chart puts its own interval here.
LONGEST_SCRAPE_INTERVAL = "1m"


@dataclass(frozen=True)
class Size:
    """In cells of Grafana's grid, which is 24 cells wide."""

    width: int
    height: int


@dataclass(frozen=True)
class State:
    """How a value is shown instead of its number."""

    text: str
    color: str


THIRD = Size(8, 8)
SEVERITIES = {
    0: State("ok", "green"),
    1: State("notice", "blue"),
    2: State("warning", "orange"),
    3: State("critical", "red"),
}


def graph(
    number: int,
    title: str,
    description: str,
    unit: str,
    *queries: Query,
    size: Size = THIRD,
    stacked: bool = False,
    signed: bool = False,
) -> timeseries.Panel:
    """Values over time. The axis starts at 0, unless they are `signed`."""
    panel = timeseries.Panel()
    describe(panel, number, title, description, unit, size)
    for name, query in zip(ascii_uppercase, queries):
        panel.with_target(target(query, NODES, name).range())

    if not signed:
        panel.min(0)
    stacking = style.StackingMode.NORMAL if stacked else style.StackingMode.NONE
    panel.stacking(common.StackingConfig().mode(stacking)).fill_opacity(20 if stacked else 5)
    panel.draw_style(style.GraphDrawStyle.LINE).line_width(1).show_points(style.VisibilityMode.NEVER)
    panel.legend(legend(style.LegendDisplayMode.TABLE).calcs(["lastNotNull", "max"]))
    tooltip = common.VizTooltipOptions().mode(style.TooltipDisplayMode.MULTI).sort(style.SortOrder.DESCENDING)
    return panel.tooltip(tooltip)


def timeline(
    number: int, title: str, description: str, states: Mapping[int, State], query: Query, size: Size = THIRD
) -> statetimeline.Panel:
    """A colored band for each series."""
    panel = statetimeline.Panel()
    describe(panel, number, title, description, "short", size)
    panel.with_target(target(query, NODES, "A").range()).mappings([value_map(states)])

    panel.fill_opacity(80).line_width(0).merge_values(True).show_value(style.VisibilityMode.NEVER)
    # The default would hide some conditions and links on a second page.
    panel.per_page(100).legend(legend(style.LegendDisplayMode.LIST))
    return panel.tooltip(common.VizTooltipOptions().mode(style.TooltipDisplayMode.SINGLE))


def figure(
    number: int,
    title: str,
    description: str,
    unit: str,
    query: Query,
    *,
    size: Size,
    colors: Sequence[str | float],
    missing: str = "no data",
    states: Mapping[int, State] | None = None,
) -> stat.Panel:
    """The current value of the whole cluster, whichever nodes are selected. See `thresholds` for `colors`."""
    panel = stat.Panel()
    describe(panel, number, title, description, unit, size)
    panel.with_target(target(query, CLUSTER, "A").instant())

    no_number = model.DashboardSpecialValueMapOptions(
        model.SpecialValueMatch.NULL_AND_NAN, model.ValueMappingResult(missing, "text")
    )
    mappings: list[model.ValueMapping] = [model.SpecialValueMap(no_number)]
    if states:
        mappings.append(value_map(states))
    panel.mappings(mappings).no_value(missing)

    panel.thresholds(thresholds(colors)).color_scheme(dashboard.FieldColor().mode(model.FieldColorModeId.THRESHOLDS))
    panel.graph_mode(style.BigValueGraphMode.NONE).text_mode(style.BigValueTextMode.VALUE)
    return panel.reduce_options(common.ReduceDataOptions().calcs(["last"]).fields("").values(False))


def row(number: int, title: str, *panels: Panel) -> dashboard.Row:
    """A collapsed row."""
    result = dashboard.Row(title).id(number)
    for panel in panels:
        result.with_panel(panel)
    return result


def legend(mode: style.LegendDisplayMode) -> common.VizLegendOptions:
    return common.VizLegendOptions().show_legend(True).display_mode(mode).placement(style.LegendPlacement.BOTTOM)


def thresholds(colors: Sequence[str | float]) -> dashboard.ThresholdsConfig:
    """Colors alternate with the values at which they change: `["green", 1, "red"]`."""
    steps = [model.Threshold(None, str(colors[0]))]
    steps += [model.Threshold(float(value), str(color)) for value, color in zip(colors[1::2], colors[2::2])]
    return dashboard.ThresholdsConfig().mode(model.ThresholdsMode.ABSOLUTE).steps(steps)


def describe(panel: Panel, number: int, title: str, description: str, unit: str, size: Size) -> None:
    panel.id(number).title(title).description(description).unit(unit)
    panel.datasource(PROMETHEUS).span(size.width).height(size.height)


def target(query: Query, scope: str, name: str) -> prometheus.Dataquery:
    result = prometheus.Dataquery().ref_id(name).datasource(PROMETHEUS).editor_mode(QueryEditorMode.CODE)
    expression = with_variables(query.expression, scope)
    if "$__rate_interval" in expression:
        result.interval(LONGEST_SCRAPE_INTERVAL)
    return result.expr(expression).legend_format(query.legend)


def value_map(states: Mapping[int, State]) -> model.ValueMap:
    results = {str(value): model.ValueMappingResult(state.text, state.color) for value, state in states.items()}
    return model.ValueMap(results)
