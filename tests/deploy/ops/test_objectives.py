"""Whole incidents with all rules: slow chats alert and name their cause, and normal operation fires no alert."""

import itertools
import json
from collections import defaultdict
from collections.abc import Callable

import pytest
import yaml

from conftest import ROOT, run

RULES = ROOT / "deploy/alerts/althing.rules.yml"
NODES = ["a", "b", "c"]
STAGES = ["filters", "plugins", "admission", "commit", "handover"]
BOUNDS = ["0.25", "0.5", "1", "2", "5", "+Inf"]
QUICK_S = 0.002
# Each history begins with a good hour.
INCIDENT = range(60, 80)
MINUTES = 100


class Node:
    """The metrics of a node. Each one exists from the start, as in the server."""

    def __init__(self) -> None:
        self.restart(minute=-60)

    def restart(self, minute: int) -> None:
        self.values: dict[str, float] = defaultdict(float)
        self.values |= {"up{": 1, "althing_build_info{": 1, "process_start_time_seconds{": 60 * minute}
        self.report_slowness(False)
        self.chat(0)
        self.flush(0, QUICK_S)
        self.log_in(0, "success")
        self.log_in(0, "unavailable")
        self.refuse_sessions(0)
        self.throttle_logins(0)

    def report_slowness(self, is_slow: bool) -> None:
        """The health condition must not cause a second alert."""
        self.values['althing_health_condition{condition="slowness",'] = 2 * is_slow

    def report_missed_objective(self, is_missed: bool) -> None:
        """Nor must this one, which begins before its alert and ends after it."""
        self.values['althing_health_condition{condition="objective",'] = 2 * is_missed

    def observe(self, histogram: str, labels: str, count: int, seconds: float) -> None:
        self.values[f"{histogram}_count{{{labels}"] += count
        for bound in BOUNDS:
            self.values[f'{histogram}_bucket{{{labels}le="{bound}",'] += count * (seconds <= float(bound))

    def chat(self, count: int, **delays: float) -> None:
        self.observe("althing_chat_seconds", "", count, sum(delays.values()))
        for stage in STAGES:
            self.observe("althing_chat_stage_seconds", f'stage="{stage}",', count, delays.get(stage, QUICK_S))
            self.values[f'althing_chat_oldest_seconds{{stage="{stage}",'] = delays.get(stage, 0)

    def flush(self, count: int, seconds: float) -> None:
        self.observe("althing_raft_flush_seconds", 'group="store",', count, seconds)

    def log_in(self, count: int, result: str) -> None:
        self.values[f'althing_logins_total{{result="{result}",'] += count

    def refuse_sessions(self, count: int) -> None:
        self.values['althing_binds_refused_total{reason="unavailable",'] += count

    def throttle_logins(self, count: int) -> None:
        self.values['althing_logins_slowed_total{action="refused",'] += count


# What happens in a minute on the node with this name.
History = Callable[[int, str, Node], None]


def series_of(history: History) -> list[dict]:
    nodes = {name: Node() for name in NODES}
    series = defaultdict(list)
    for minute, (name, node) in itertools.product(range(MINUTES + 1), nodes.items()):
        history(minute, name, node)
        for start, value in node.values.items():
            series[f'{start}job="althing",instance="{name}"}}'].append(f"{value:f}")
    return [{"series": name, "values": " ".join(values)} for name, values in series.items()]


def check(tmp_path, history: History, alerts: list[str], cases: list[dict] | None = None) -> None:
    """Exactly the alerts with these labels fire at some time."""
    fired = 'group by (alertname, instance, stage) (count_over_time(ALERTS{alertstate="firing"}[2h]))'
    expected = [{"labels": f"{{{labels}}}", "value": 1} for labels in alerts]
    test = {
        "interval": "1m",
        "input_series": series_of(history),
        "promql_expr_test": [{"expr": fired, "eval_time": f"{MINUTES}m", "exp_samples": expected}],
        "alert_rule_test": cases or [],
    }
    suite = yaml.safe_load(RULES.with_name("althing.test.yml").read_text().partition("\ntests:")[0])
    (tmp_path / "test.yml").write_text(json.dumps(suite | {"rule_files": [str(RULES)], "tests": [test]}))
    run("promtool", "test", "rules", tmp_path / "test.yml")


# Promise 32.
@pytest.mark.parametrize("stage", ["filters", "plugins", "commit"], ids=["filter", "plug-in", "database"])
def test_slow_chats_alert_and_name_their_stage_and_node(tmp_path, rules, stage):
    def history(minute: int, name: str, node: Node) -> None:
        is_slow = name == "b" and minute in INCIDENT
        node.chat(60, **{stage: 1.5 if is_slow else QUICK_S})
        node.report_slowness(is_slow)
        node.report_missed_objective(minute >= INCIDENT.start + 10)

    summary = f"Many chats on althing take more than a second, mostly in the stage {stage} on b"
    page = {
        "exp_labels": {"job": "althing", "severity": "critical", "objective": "chats", "speed": "fast"},
        "exp_annotations": rules["AlthingChatBudgetFastBurn"]["annotations"] | {"summary": summary},
    }
    case = {"eval_time": f"{INCIDENT.stop}m", "alertname": "AlthingChatBudgetFastBurn", "exp_alerts": [page]}
    alerts = ['alertname="AlthingChatBudgetFastBurn"', f'alertname="AlthingChatStageSlow",instance="b",stage="{stage}"']
    check(tmp_path, history, alerts, [case])


# Promise 32.
def test_stuck_chats_alert_although_none_finishes(tmp_path):
    def history(minute: int, name: str, node: Node) -> None:
        if name == "b" and minute in INCIDENT:
            node.chat(0, commit=60 * (minute - INCIDENT.start))
        else:
            node.chat(60)

    check(tmp_path, history, ['alertname="AlthingChatsStuck",instance="b",stage="commit"'])


# Promise 32.
def test_a_slow_disk_alerts_while_the_quorum_hides_it(tmp_path):
    def history(minute: int, name: str, node: Node) -> None:
        is_slow = name == "c" and minute in INCIDENT
        node.chat(60)
        node.flush(60, 0.7 if is_slow else QUICK_S)
        node.report_slowness(is_slow)

    check(tmp_path, history, ['alertname="AlthingReplicaFlushSlow",instance="c"'])


def idle(minute: int, name: str, node: Node) -> None:
    """Nothing happens, except that the only three chats, logins and flushes go wrong."""
    if minute == INCIDENT.start:
        node.chat(1, commit=3)
        node.flush(1, 3)
        node.log_in(1, "unavailable")
    else:
        node.chat(0)


def throttled_flood(minute: int, name: str, node: Node) -> None:
    """Throttled chats are not timed. A refused password guess ends as `unavailable` after a delay."""
    node.chat(6_000 if minute in INCIDENT else 5)
    node.log_in(1, "success")
    if minute in INCIDENT:
        node.throttle_logins(6_000)
        node.log_in(5_500, "unavailable")
    if minute - 1 in INCIDENT:
        node.log_in(500, "unavailable")


def rolling_restart(minute: int, name: str, node: Node) -> None:
    """Each restart resets counters, delays all chats for three seconds, and makes clients log in again."""
    stopping = dict(zip(INCIDENT[::3], NODES)).get(minute)
    if stopping == name:
        node.restart(minute)
    node.chat(600)
    node.log_in(20, "success")
    if stopping:
        node.chat(30, commit=3)
        node.log_in(300, "success")
        node.refuse_sessions(5)


@pytest.mark.parametrize("history", [idle, throttled_flood, rolling_restart])
def test_normal_operation_fires_no_alert(tmp_path, history):
    check(tmp_path, history, [])
