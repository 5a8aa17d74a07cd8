"""A real Prometheus that watches one release of the chart, configured as the Prometheus Operator would do it.

    with Prometheus("chat", "chat", folder) as prometheus:
        began = time.time()
        ...
        assert prometheus.alerts_between(began, time.time()) == set()
        assert prometheus.queries_without_data() == []

It runs on this machine, which must reach the addresses of the pods. The release does not have to exist yet, and needs
neither `monitoring.enabled` nor the operator. The program is $PROMETHEUS or `prometheus`, built with the discovery of
Kubernetes (Debian's is not). The chart is rendered by $HELM or `helm`.

The rules keep their real times. If the machine of a replica is off, AlthingNodeUnreachable fires after two minutes,
while AlthingRaftNoFaultTolerance stays pending for ten.
"""

import json
import math
import os
import re
import socket
import subprocess
import time
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Self

import yaml  # type: ignore[import-untyped, unused-ignore]

CHART = Path(__file__).resolve().parents[3] / "k8s/chart"
# Shorter than usual, so that short states are seen too.
INTERVAL_S = 5
START_TIMEOUT_S = 60
# Prometheus refuses a query for more than 11,000 points.
MAX_POINTS = 10_000

Json = dict[str, Any]


def render(namespace: str, release: str, settings: Sequence[str] = ()) -> dict[str, Json]:
    """The chart's objects for monitoring, by kind. `settings` are arguments of `--set`."""
    command = [os.environ.get("HELM", "helm"), "template", release, str(CHART), f"--namespace={namespace}"]
    command.append("--show-only=templates/monitoring.yaml")
    command += [f"--set={one}" for one in ["domain=example.org", "monitoring.enabled=true", *settings]]
    text = subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True, timeout=60).stdout
    return {one["kind"]: one for one in yaml.safe_load_all(text) if one}


def scrape_config(monitor: Json, kubeconfig: str) -> Json:
    """The scrape configuration that the operator makes of a PodMonitor."""
    namespace, name = monitor["metadata"]["namespace"], monitor["metadata"]["name"]
    (endpoint,) = monitor["spec"]["podMetricsEndpoints"]
    pod = "__meta_kubernetes_pod"

    def converted(key: str) -> list[Json]:
        names = {"sourceLabels": "source_labels", "targetLabel": "target_label"}
        return [{names.get(field, field): value for field, value in step.items()} for step in endpoint.get(key, [])]

    steps: list[Json] = [{"action": "drop", "source_labels": [f"{pod}_phase"], "regex": "(Failed|Succeeded)"}]
    for label, value in monitor["spec"]["selector"]["matchLabels"].items():
        source = f"{pod}_label_{re.sub(r'[^a-zA-Z0-9_]', '_', label)}"
        steps.append({"action": "keep", "source_labels": [source], "regex": value})
    steps += [
        {"action": "keep", "source_labels": [f"{pod}_container_port_name"], "regex": endpoint["port"]},
        {"source_labels": ["__meta_kubernetes_namespace"], "target_label": "namespace"},
        {"source_labels": [f"{pod}_container_name"], "target_label": "container"},
        {"source_labels": [f"{pod}_name"], "target_label": "pod"},
        {"target_label": "job", "replacement": f"{namespace}/{name}"},
        {"target_label": "endpoint", "replacement": endpoint["port"]},
    ]
    return {
        "job_name": f"podMonitor/{namespace}/{name}/0",
        "metrics_path": endpoint["path"],
        "scrape_interval": endpoint["interval"],
        "kubernetes_sd_configs": [{"role": "pod", "kubeconfig_file": kubeconfig, "namespaces": {"names": [namespace]}}],
        "relabel_configs": steps + converted("relabelings"),
        "metric_relabel_configs": converted("metricRelabelings"),
    }


def current_kubeconfig() -> str:
    """The file that kubectl reads first."""
    first = os.environ.get("KUBECONFIG", "").split(os.pathsep)[0]
    return str(Path(first or "~/.kube/config").expanduser().resolve())


class Prometheus:
    """Runs inside of `with`, and answers only there. Its configuration, data and log are in `folder`."""

    def __init__(self, namespace: str, release: str, folder: Path, settings: Sequence[str] = ()) -> None:
        self._namespace = namespace
        self._folder = folder.resolve()
        self._objects = render(namespace, release, [f"monitoring.interval={INTERVAL_S}s", *settings])

    def __enter__(self) -> Self:
        self._folder.mkdir(parents=True, exist_ok=True)
        rules, config, log = (self._folder / name for name in ("rules.yml", "prometheus.yml", "prometheus.log"))
        rules.write_text(yaml.safe_dump(self._objects["PrometheusRule"]["spec"]))
        settings = {
            "global": {"evaluation_interval": f"{INTERVAL_S}s"},
            "rule_files": [str(rules)],
            "scrape_configs": [scrape_config(self._objects["PodMonitor"], current_kubeconfig())],
        }
        config.write_text(yaml.safe_dump(settings))
        with socket.socket() as probe:
            probe.bind(("127.0.0.1", 0))
            self._address = f"127.0.0.1:{probe.getsockname()[1]}"
        command = [os.environ.get("PROMETHEUS", "prometheus"), f"--config.file={config}"]
        command += [f"--storage.tsdb.path={self._folder / 'prometheus-data'}", f"--web.listen-address={self._address}"]
        self._began = time.time()
        with log.open("wb") as output:
            self._process = subprocess.Popen(command, stdout=output, stderr=output)
        try:
            while not self._is_ready():
                if self._process.poll() is not None or time.time() > self._began + START_TIMEOUT_S:
                    hint = "PROMETHEUS must name a build with the discovery of Kubernetes"
                    raise RuntimeError(f"Prometheus did not start; {hint}:\n{log.read_text()[-2000:]}")
                time.sleep(0.2)
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self._process.terminate()
        try:
            self._process.wait(30)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()

    def alerts_between(self, start: float, end: float) -> set[str]:
        """The names of the alerts that fired between two Unix times."""
        return self._alerts("firing", start, end)

    def pending_between(self, start: float, end: float) -> set[str]:
        """The names of the alerts whose condition held, but not yet for long enough. Each restart causes some."""
        return self._alerts("pending", start, end)

    def queries_without_data(self) -> list[str]:
        """The queries of the dashboard that had no number at any time since the start, as `title: query`."""
        (text,) = self._objects["ConfigMap"]["data"].values()
        dashboard = json.loads(text)
        (job,) = (one["current"]["value"] for one in dashboard["templating"]["list"] if one["name"] == "job")
        variables = {"$__rate_interval": "1m", "$job": job, "$namespace": self._namespace, "$instance": ".*"}
        queries = [(one["name"], one["expr"]) for one in dashboard["annotations"]["list"]]
        queries += [(panel["title"], one["expr"]) for panel in dashboard["panels"] for one in panel.get("targets", [])]
        end = time.time()
        step = max(INTERVAL_S, (end - self._began) / MAX_POINTS)
        empty = []
        for title, query in queries:
            for name, value in variables.items():
                query = query.replace(name, value)
            found = self._series("query_range", query=query, start=self._began, end=end, step=step)
            if all(math.isnan(float(value)) for series in found for _, value in series["values"]):
                empty.append(f"{title}: {query}")
        return empty

    def _alerts(self, state: str, start: float, end: float) -> set[str]:
        # A rule that cannot be evaluated never fires, which would look like good health.
        if re.search(r"^prometheus_rule_evaluation_failures_total\S* [1-9]", self._get("metrics"), re.MULTILINE):
            raise RuntimeError(f"a rule could not be evaluated: see {self._folder / 'prometheus.log'}")
        query = f'count_over_time(ALERTS{{alertstate="{state}"}}[{max(1, round((end - start) * 1000))}ms])'
        return {series["metric"]["alertname"] for series in self._series("query", query=query, time=end)}

    def _series(self, path: str, **parameters: str | float) -> list[Json]:
        try:
            text = self._get(f"api/v1/{path}?{urllib.parse.urlencode(parameters)}")
        except urllib.error.HTTPError as error:
            raise RuntimeError(f"Prometheus refused {parameters['query']}: {error.read().decode()}") from error
        return list(json.loads(text)["data"]["result"])

    def _is_ready(self) -> bool:
        try:
            self._get("-/ready")
        except OSError:
            return False
        return True

    def _get(self, path: str) -> str:
        direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with direct.open(f"http://{self._address}/{path}", timeout=60) as response:
            return str(response.read().decode())
