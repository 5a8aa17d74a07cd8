"""The alerts and the dashboard beside other programs and clusters, and while all nodes are down."""

import json
import pathlib
from typing import Any

import yaml

from conftest import ROOT, run

RULES = ROOT / "deploy/alerts/althing.rules.yml"
DASHBOARD = json.loads((ROOT / "deploy/grafana/althing.json").read_text())
# Of two panels with one title, this has the one on the first screen.
PANELS = {panel["title"]: panel for top in reversed(DASHBOARD["panels"]) for panel in top.get("panels", [top])}
FIRING = 'group by (alertname, job, instance) (ALERTS{alertstate="firing"})'
ALL_MINUTES = 2_000

Json = dict[str, Any]


def target(job: str, instance: str, metrics: dict[str, int], minutes: int = ALL_MINUTES) -> list[Json]:
    """A program that is scraped once a minute, and is down after `minutes`."""
    labels = f'job="{job}",instance="{instance}"'
    series = [{"series": f"up{{{labels}}}", "values": f"1x{minutes} 0x{ALL_MINUTES}"}]
    for name, value in metrics.items():
        metric, _, own = name.partition(" ")
        series.append({"series": f"{metric}{{{labels},{own}}}", "values": f"{value}x{minutes} stale"})
    return series


def node(job: str, instance: str, minutes: int = ALL_MINUTES) -> list[Json]:
    metrics = {
        "althing_build_info": 1,
        "althing_cluster_serving": 1,
        "althing_cluster_members": 1,
        "althing_cluster_replicas_may_fail": 1,
        "althing_cluster_balance_state": 1,
        'althing_health_condition condition="disk"': 0,
    }
    return target(job, instance, metrics, minutes)


def exporter(job: str, instance: str, minutes: int = ALL_MINUTES) -> list[Json]:
    return target(job, instance, {"process_open_fds": 99, "process_max_fds": 100}, minutes)


def panel(title: str, job: str) -> str:
    expression = PANELS[title]["targets"][0]["expr"]
    return expression.replace("$job", job).replace("$namespace", "").replace("$instance", ".*")


def expect(time: str, expression: str, values: dict[str, float]) -> Json:
    samples = [{"labels": f"{{{labels}}}", "value": value} for labels, value in values.items()]
    return {"expr": expression, "eval_time": time, "exp_samples": samples}


def check(folder: pathlib.Path, series: list[Json], cases: list[Json], evaluation_interval: str = "1m") -> None:
    suite = yaml.safe_load(RULES.with_name("althing.test.yml").read_text().partition("\ntests:")[0])
    test = {"interval": "1m", "input_series": series, "promql_expr_test": cases}
    suite |= {"rule_files": [str(RULES)], "evaluation_interval": evaluation_interval, "tests": [test]}
    (folder / "test.yml").write_text(json.dumps(suite))
    run("promtool", "test", "rules", folder / "test.yml")


def test_other_programs_of_the_job_are_not_nodes(tmp_path):
    series = node("althing", "a", minutes=20) + exporter("althing", "up") + exporter("althing", "down", minutes=5)
    outage = {'alertname="AlthingAbsent",job="althing"': 1}
    outage['alertname="AlthingNodeUnreachable",job="althing",instance="a"'] = 1
    cases = [
        expect("18m", FIRING, {}),
        expect("18m", panel("Nodes serving", "althing"), {"": 1}),
        expect("18m", panel("Balancing by node", "althing"), {'instance="a"': 1}),
        expect("25m", FIRING, outage),
        expect("25m", "sum(job:althing:available)", {"": 0}),
        expect("25m", panel("Nodes serving", "althing"), {"": 0}),
    ]
    check(tmp_path, series, cases)


def test_the_first_screen_shows_which_of_two_clusters_is_down(tmp_path):
    # As a regular expression, the name of the first job would match both.
    down, running = "chat.eu", "chat-eu"
    series = node(down, "a", minutes=5) + node(running, "b") + target("single", "c", {"althing_build_info": 1})
    cases = [
        expect("10m", panel("Nodes serving", down), {"": 0}),
        expect("10m", panel("Nodes serving", running), {"": 1}),
        expect("10m", panel("Firing alerts", down), {"": 2}),
        expect("10m", panel("Firing alerts", running), {"": 0}),
        expect("10m", panel("Health conditions", down), {'condition="no node responds"': 3}),
        expect("10m", panel("Health conditions", running), {'condition="all conditions"': 0}),
        expect("10m", panel("Replicas that may fail", down), {}),
        expect("10m", panel("Replicas that may fail", running), {"": 1}),
        expect("10m", panel("Replicas that may fail", "single"), {"": -100}),
    ]
    check(tmp_path, series, cases)


def test_a_cluster_that_stays_down_is_not_forgotten_while_another_runs(tmp_path):
    series = node("first", "a", minutes=30) + node("second", "b")
    alerts = {'alertname="AlthingAbsent",job="first"': 1}
    alerts['alertname="AlthingNodeUnreachable",job="first",instance="a"'] = 1

    [menu] = [variable for variable in DASHBOARD["templating"]["list"] if variable["name"] == "job"]
    selector = menu["query"]["query"].removeprefix("label_values(").removesuffix(", job)")
    jobs = {'job="first"': 1, 'job="second"': 1}
    check(tmp_path, series, [expect("30h", FIRING, alerts), expect("30h", f"group by (job) ({selector})", jobs)], "5m")


def test_a_waiting_drain_alerts_between_scrapes_that_are_a_minute_apart(tmp_path):
    # One scrape fails.
    values = "0+300x5 _ 2100+300x20"
    series = [{"series": 'althing_drain_deferrals_total{job="althing",instance="a"}', "values": values}]
    alerts = {'alertname="AlthingDrainWaits",job="althing",instance="a"': 1}
    check(tmp_path, series, [expect("12m", FIRING, alerts)], "15s")
