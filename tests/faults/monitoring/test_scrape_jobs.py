"""With each scrape job that the manual offers, a real Prometheus has data for every query of the first screen."""

import contextlib
import json
import pathlib
import re
import sys
from dataclasses import dataclass
from functools import partial
from string import Template
from typing import Any

import yaml
from live import ROOT, Prometheus

from harness.client import Client
from harness.node import Cluster, Node
from harness.slowness import Conversation
from harness.wait import until

sys.path.append(str(ROOT / "tests/deploy/kubernetes"))
import monitoring as chart

DASHBOARD = json.loads((ROOT / "deploy/grafana/althing.json").read_text())
# The scrape interval that Grafana assumes unless a query or the data source states one.
ASSUMED_INTERVAL_S = 15
# Several scrapes and evaluations at the longest interval.
TIMEOUT_S = 6 * 60

Json = dict[str, Any]


@dataclass
class Setup:
    """A configuration of Prometheus, and the dashboard with the variables that select the cluster."""

    config: Json
    dashboard: Json
    job: str = "althing"
    namespace: str = ""


def address(node: Node) -> str:
    return f"{node.address}:{node.http}"


def seconds(duration: str) -> int:
    return int(duration[:-1]) * {"s": 1, "m": 60}[duration[-1]]


def from_manual(text: str, nodes: list[Node]) -> Setup:
    config = yaml.safe_load(text) | {"rule_files": [str(ROOT / "deploy/alerts/althing.rules.yml")]}
    config["scrape_configs"][0]["static_configs"] = [{"targets": [address(node) for node in nodes]}]
    return Setup(config, DASHBOARD)


def shared(text: str, nodes: list[Node], other_cluster: Node) -> Setup:
    """Prometheus's default interval of a minute, another program in the job, and a second cluster."""
    setup = from_manual(text, nodes)
    [job] = setup.config["scrape_configs"]
    del job["scrape_interval"]
    job["static_configs"].append({"targets": [Prometheus.OWN_ADDRESS]})
    second = {"job_name": "other", "static_configs": [{"targets": [address(other_cluster)]}]}
    setup.config["scrape_configs"].append(second)
    return setup


def from_chart(folder: pathlib.Path, nodes: list[Node], interval: str) -> Setup:
    """The chart's PodMonitor, with the labels that the discovery of Kubernetes would provide."""
    objects = chart.render("talk", "chat", [f"monitoring.interval={interval}"])
    rules = folder / f"rules-{interval}.yml"
    rules.write_text(json.dumps(objects["PrometheusRule"]["spec"]))

    def pod(number: int, node: Node) -> Json:
        selector = objects["PodMonitor"]["spec"]["selector"]["matchLabels"]
        labels = {f"pod_label_{re.sub(r'[^a-zA-Z0-9]', '_', name)}": value for name, value in selector.items()}
        labels |= {"namespace": "talk", "pod_name": f"chat-althing-{number}", "pod_uid": f"uid-{number}"}
        labels |= {"pod_container_name": "althing", "pod_container_port_name": "http"}
        return {"targets": [address(node)], "labels": {f"__meta_kubernetes_{k}": v for k, v in labels.items()}}

    job = chart.scrape_config(objects["PodMonitor"], kubeconfig="")
    del job["kubernetes_sd_configs"]
    job["static_configs"] = [pod(number, node) for number, node in enumerate(nodes)]
    [dashboard] = objects["ConfigMap"]["data"].values()
    config = {"rule_files": [str(rules)], "scrape_configs": [job]}
    return Setup(config, json.loads(dashboard), "talk/chat-althing", "talk")


def first_screen(prometheus: Prometheus, setup: Setup) -> dict[tuple[str, str], list[float]]:
    """The numbers of each query by title and legend, with the shortest range that Grafana would choose."""
    shown = {}
    for panel in setup.dashboard["panels"]:
        for target in panel.get("targets", []):
            interval_s = seconds(target["interval"]) if "interval" in target else ASSUMED_INTERVAL_S
            variables = {"__rate_interval": f"{4 * interval_s}s", "job": setup.job, "namespace": setup.namespace}
            found = prometheus.series(Template(target["expr"]).substitute(variables, instance=".*"))
            assert isinstance(found, list), found
            numbers = [float(series["value"][1]) for series in found if series["value"][1] != "NaN"]
            shown[panel["title"], target["legendFormat"]] = numbers
    return shown


def figure(prometheus: Prometheus, setup: Setup, title: str) -> list[float]:
    return next(numbers for (name, _), numbers in first_screen(prometheus, setup).items() if name == title)


# Promise 32.
def test_each_documented_job_fills_the_first_screen_and_shows_an_outage(tmp_path):
    readme = re.search(r"```yaml\n(.*?)```", (ROOT / "deploy/alerts/README.md").read_text(), re.DOTALL)[1]
    with contextlib.ExitStack() as running:
        cluster = running.enter_context(Cluster(tmp_path))
        other_cluster = running.enter_context(Node(tmp_path / "other"))
        setups = {
            "readme": from_manual(readme, cluster.nodes),
            "compose": from_manual((ROOT / "deploy/prometheus/prometheus.yml").read_text(), cluster.nodes),
            "shared": shared(readme, cluster.nodes, other_cluster),
            "chart": from_chart(tmp_path, cluster.nodes, "15s"),
            "slow-chart": from_chart(tmp_path, cluster.nodes, "1m"),
        }
        monitors = {}
        for name, setup in setups.items():
            (tmp_path / name).mkdir()
            monitors[name] = Prometheus(tmp_path / name, config=setup.config)
            running.callback(monitors[name].end)
            until(partial(monitors[name].ask, "rules"), "Prometheus has started")

        node = cluster.nodes[0]
        users = Conversation(node)
        visitor = node.add_user()

        def is_scraped(name: str) -> bool:
            users.chat()
            Client(node).open().log_in(visitor).drop()
            scrapes = f'count(count_over_time(althing_build_info{{job="{setups[name].job}"}}[10m]) >= 3) == 3'
            return bool(monitors[name].series(scrapes))

        for name in setups:
            until(partial(is_scraped, name), f"{name} has scraped each node three times", TIMEOUT_S)
        for name, setup in setups.items():
            assert [query for query, numbers in first_screen(monitors[name], setup).items() if not numbers] == [], name
            assert figure(monitors[name], setup, "Nodes serving") == [3], name
            assert figure(monitors[name], setup, "Firing alerts") == [0], name

        cluster.end()
        for name, setup in setups.items():
            absent = f'ALERTS{{alertname="AlthingAbsent", alertstate="firing", job="{setup.job}"}}'
            until(partial(monitors[name].series, absent), f"{name} alerts", TIMEOUT_S)
            assert figure(monitors[name], setup, "Nodes serving") == [0], name
            assert figure(monitors[name], setup, "Health conditions") == [3], name
        assert monitors["shared"].series('ALERTS{job="other"}') == []
