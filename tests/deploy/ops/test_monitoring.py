"""Monitoring as the chart installs it, and whole operations during which no alert may fire."""

import json
import re

import pytest
import yaml

from conftest import ROOT, run

CHART = ROOT / "k8s/chart"
RULES = ROOT / "deploy/alerts/althing.rules.yml"
STEP_S = 30
MINUTE = 60 // STEP_S
END = 75 * MINUTE


def render(release: str, *settings: str) -> dict:
    """The objects of a release in the namespace `talk`, by kind; the dashboard as `dashboard`."""
    options = [f"--set={one}" for one in ["domain=example.org", "monitoring.enabled=true", *settings]]
    text = run(
        "helm", "template", release, CHART, "--namespace=talk", "--show-only=templates/monitoring.yaml", *options
    )
    objects = {one["kind"]: one for one in yaml.safe_load_all(text)}
    (dashboard,) = objects["ConfigMap"]["data"].values()
    return objects | {"dashboard": json.loads(dashboard)}


@pytest.fixture(scope="module")
def chat() -> dict:
    return render("chat", "monitoring.labels.release=stack")


@pytest.mark.parametrize("source", ["deploy/alerts/althing.rules.yml", "deploy/grafana/althing.json"])
def test_the_chart_has_current_copies(source: str) -> None:
    is_current = (CHART / "files" / (ROOT / source).name).read_bytes() == (ROOT / source).read_bytes()
    assert is_current, f"run: cp {source} k8s/chart/files/"


def test_the_rules_of_a_release_read_only_its_own_series(chat: dict) -> None:
    expressions = [rule["expr"] for group in chat["PrometheusRule"]["spec"]["groups"] for rule in group["rules"]]
    assert len(expressions) == RULES.read_text().count("expr:")
    for expression in expressions:
        selectors = re.findall(r"(?:\bup\b|\bALERTS\b|(?:althing|process)[_:][\w:]+)(\{[^}]*\})?", expression)
        assert selectors, expression
        assert all(one.startswith('{job="talk/chat-althing", namespace="talk"') for one in selectors), expression


def test_alerts_link_to_the_configured_runbook() -> None:
    groups = render("chat", "monitoring.runbookUrl=https://example.org/alerts")["PrometheusRule"]["spec"]["groups"]
    for rule in [rule for group in groups for rule in group["rules"] if "alert" in rule]:
        assert rule["annotations"]["runbook_url"] == f"https://example.org/alerts#{rule['alert'].lower()}"


def test_the_operator_and_grafana_find_the_objects(chat: dict) -> None:
    assert chat["PodMonitor"]["metadata"]["labels"]["release"] == "stack"
    assert chat["PrometheusRule"]["metadata"]["labels"]["release"] == "stack"
    assert chat["ConfigMap"]["metadata"]["labels"]["grafana_dashboard"] == "1"


def test_the_dashboards_of_two_releases_do_not_collide(chat: dict) -> None:
    other = render("other")
    assert chat["dashboard"]["uid"] != other["dashboard"]["uid"]
    assert chat["dashboard"]["title"] != other["dashboard"]["title"]
    assert chat["ConfigMap"]["data"].keys() != other["ConfigMap"]["data"].keys()


def test_the_dashboard_shows_only_its_release_at_its_scrape_interval() -> None:
    dashboard = render("chat", "monitoring.interval=30s")["dashboard"]
    (job,) = [variable for variable in dashboard["templating"]["list"] if variable["name"] == "job"]
    assert (job["type"], job["query"]) == ("constant", "talk/chat-althing")

    targets = [target for panel in dashboard["panels"] for target in panel.get("targets", [])]
    assert {target["interval"] for target in targets if "$__rate_interval" in target["expr"]} == {"30s"}


def lives_of_pods() -> dict[int, list[range]]:
    """The steps in which each pod runs: a slow installation, three rollouts, six pods, then one fewer at a time."""
    lives = {}
    for pod in range(3):
        stops = [(10 + 6 * rollout + 2 * (2 - pod)) * MINUTE for rollout in range(3)]
        starts = [(3 + pod) * MINUTE] + [stop + 2 for stop in stops]
        lives[pod] = [range(start, stop) for start, stop in zip(starts, [*stops, END])]
    return lives | {pod: [range(30 * MINUTE, (34 + 10 * (5 - pod)) * MINUTE)] for pod in (3, 4, 5)}


def planned_operations() -> list[dict]:
    """The series of these pods, with the values that real nodes have."""
    lives = lives_of_pods()
    founded = lives[2][0].start + 1
    series: dict[str, dict[int, int]] = {}

    def runs(pod: int, step: int) -> bool:
        return any(step in life for life in lives[pod])

    for step in range(END):
        # A pod that was scaled away is removed after ten minutes.
        members = [pod for pod in lives if founded <= step and lives[pod][0].start < step < lives[pod][-1].stop + 20]
        for pod, life in [(one, span) for one in lives for span in lives[one] if step in span]:
            has_joined = step >= founded and step > life.start
            # The last step of a life is the drain.
            serves = has_joined and (step + 1 in life or life.stop == END)
            values = {
                f'up{{pod_uid="{life.start}",app_kubernetes_io_name="althing",': 1,
                f'process_start_time_seconds{{pod_uid="{life.start}",': life.start * STEP_S,
                "althing_build_info{": 1,
                f'althing_node_info{{node="pod-{pod}",': 1,
                "althing_config_hash{": 7 * has_joined,
                "althing_config_last_reload_successful{": has_joined,
                "althing_cluster_serving{": serves,
                "althing_cluster_members{": len(members) * has_joined,
                "althing_cluster_replicas_may_fail{": (not 10 * MINUTE <= step < 28 * MINUTE) if has_joined else -1,
                'althing_raft_has_leader{group="routes",': has_joined,
                'althing_raft_voters{group="routes",': 3 * has_joined,
                'althing_raft_is_voter{group="routes",': has_joined and pod < 3,
                'althing_raft_leader_changes_total{group="routes",': min(step - life.start, 3),
                'althing_health_condition{condition="quorum",': 3 * (not has_joined),
                'althing_health_condition{condition="node",': 2 * (has_joined and not serves),
                'althing_health_condition{condition="replicas",': 2 * (serves and 10 * MINUTE <= step < 28 * MINUTE),
                "althing_database_up{": has_joined,
                "althing_database_durable{": 1,
                "althing_database_connects_total{": has_joined,
                "althing_database_lost_commits_total{": 0,
                "althing_storage_unavailable_total{": min(step - life.start, 2),
                # The only write is the first one, which waits for the cluster.
                'althing_storage_duration_seconds_bucket{op="write",le="1",': 0,
                'althing_storage_duration_seconds_bucket{op="write",le="+Inf",': has_joined,
            }
            for peer in set(members) - {pod}:
                values[f'althing_link_up{{peer="pod-{peer}",lane="tasks",'] = runs(peer, step)
            for start, value in values.items():
                name = f'{start}job="talk/chat-althing",namespace="talk",instance="pod-{pod}"}}'
                series.setdefault(name, {})[step] = int(value)

    def text(values: dict[int, int]) -> str:
        return " ".join(str(values.get(step, "stale" if step - 1 in values else "_")) for step in range(END))

    return [{"series": name, "values": text(values)} for name, values in series.items()]


def test_an_outage_that_flaps_within_seconds_pages_in_two_minutes(tmp_path) -> None:
    """No node serves for 30 s of each 45 s, which is too short for AlthingNobodyServes."""
    values = {"up": "1x30", "althing_build_info": "1x30", "althing_cluster_serving": "1 1 1 1 " + "0 0 1 " * 8}
    series = [{"series": f'{name}{{job="althing",instance="a"}}', "values": text} for name, text in values.items()]
    paged = 'group by (alertname) (count_over_time(ALERTS{severity="critical",alertstate="firing"}[1h]))'
    only = [{"labels": '{alertname="AlthingServiceFlapping"}', "value": 1}]
    checks = [{"expr": paged, "eval_time": time, "exp_samples": only} for time in ("3m", "6m")]
    test = {"interval": "15s", "input_series": series, "promql_expr_test": checks}
    path = tmp_path / "test.yml"
    path.write_text(json.dumps({"rule_files": [str(RULES)], "evaluation_interval": "15s", "tests": [test]}))
    run("promtool", "test", "rules", path)


def test_no_alert_fires_during_planned_operations(chat: dict, tmp_path) -> None:
    (tmp_path / "rules.yml").write_text(json.dumps(chat["PrometheusRule"]["spec"]))
    seen = lambda labels: {
        "expr": f"group by (alertname) (count_over_time(ALERTS{{{labels}}}[2h]))",
        "eval_time": f"{(END - 1) * STEP_S}s",
    }
    checks = [
        seen('alertstate="firing"') | {"exp_samples": []},
        # This shows that the rules have read the series.
        seen('alertname="AlthingRaftNoFaultTolerance"')
        | {"exp_samples": [{"labels": '{alertname="AlthingRaftNoFaultTolerance"}', "value": 1}]},
    ]
    test = {"interval": f"{STEP_S}s", "input_series": planned_operations(), "promql_expr_test": checks}
    path = tmp_path / "test.yml"
    path.write_text(json.dumps({"rule_files": ["rules.yml"], "evaluation_interval": f"{STEP_S}s", "tests": [test]}))
    run("promtool", "test", "rules", path)
