"""The panels' queries, in PromQL without the dashboard's variables."""

import re
from dataclasses import dataclass

CLUSTER = 'job="$job", namespace="$namespace"'
NODES = f'{CLUSTER}, instance=~"$instance"'

SERIES = re.compile(r"\b(althing_\w+|process_\w+|up|ALERTS)\b(?:\{([^}]*)\})?")
RATE_WITHOUT_RANGE = re.compile(r"\brate\((\w+\{[^}]*\})\)")


def with_variables(expression: str, scope: str) -> str:
    """Limits each series to `scope`, and gives each `rate` the range that fits the panel's width."""

    def scoped(series: re.Match[str]) -> str:
        matchers = f"{scope}, {series[2]}" if series[2] else scope
        return f"{series[1]}{{{matchers}}}"

    return RATE_WITHOUT_RANGE.sub(r"rate(\1[$__rate_interval])", SERIES.sub(scoped, expression))


@dataclass(frozen=True)
class Query:
    """An expression, and the name of its series in the legend."""

    expression: str
    legend: str


def aggregate(operator: str, expression: str, by: str, legend: str) -> Query:
    """The default legend shows the values of the labels in `by`."""
    if not by:
        return Query(f"{operator}({expression})", legend)
    labels = " ".join("{{" + label + "}}" for label in by.split(", "))
    return Query(f"{operator} by ({by}) ({expression})", legend or labels)


def total(expression: str, by: str = "", legend: str = "") -> Query:
    return aggregate("sum", expression, by, legend)


def highest(expression: str, by: str = "", legend: str = "") -> Query:
    return aggregate("max", expression, by, legend)


def per_second(counter: str, by: str = "", legend: str = "") -> Query:
    return total(f"rate({counter})", by, legend)


def per_node(expression: str) -> Query:
    return Query(expression, "{{instance}}")


def quantile(share: float, histogram: str, by: str = "", legend: str = "") -> Query:
    buckets = per_second(f"{histogram}_bucket", f"{by}, le" if by else "le")
    return Query(f"histogram_quantile({share}, {buckets.expression})", total(histogram, by, legend).legend)


def of_althing(expression: str) -> str:
    """Other programs of the same job may also export the standard metrics of a process."""
    return f"{expression} and on (job, namespace, instance) althing_build_info"
