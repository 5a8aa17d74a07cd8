#!/usr/bin/env python3
"""Lets a real Prometheus scrape running nodes, then asks it everything that the dashboard asks and looks at its rules.

    tests/faults/monitoring/live.py 127.0.0.1:5280 127.0.0.2:5280 127.0.0.3:5280       # althing dev --nodes 3
    tests/faults/monitoring/live.py --single 127.0.0.1:5280

Fails when an expression or a rule is refused, or when a panel stays empty. With --single the panels of the rows
"Cluster", "Replica transfers", "Balance" and "Links and tasks" may be empty, and without --postgres those of the row
"PostgreSQL". The row "Plug-ins" needs a plug-in and a bot, so it may always be empty.
Needs `prometheus` (tests/deploy/ops/tools).
"""

import argparse
import json
import pathlib
import socket
import subprocess
import tempfile
import time
import urllib.error
import urllib.parse
import urllib.request

ROOT = pathlib.Path(__file__).resolve().parents[3]
VARIABLES = {"$__rate_interval": "20s", "$job": "althing", "$namespace": "", "$instance": ".*"}
OF_THE_CLUSTER = {"Cluster", "Replica transfers", "Balance", "Links and tasks"}
OF_THE_CLUSTER |= {"Replicas that may fail", "Flush time by replica", "Replication lag"}
WAIT_S = 60


def panels():
    """Row, title and expression of each target."""
    tops = json.loads((ROOT / "deploy/grafana/althing.json").read_text())["panels"]
    # A panel of the first screen is its own row.
    for row, panel in [(top["title"], one) for top in tops for one in top.get("panels", [top])]:
        for target in panel["targets"]:
            expression = target["expr"]
            for name, value in VARIABLES.items():
                expression = expression.replace(name, value)
            yield row, panel["title"], expression


class Prometheus:
    """A Prometheus on loopback, with its data in a temporary folder. It scrapes `nodes`, unless it gets a `config`."""

    # In a configuration, this stands for the address of Prometheus itself.
    OWN_ADDRESS = "{prometheus}"

    def __init__(self, folder, nodes=(), interval="1s", config=None):
        with socket.socket() as probe:
            probe.bind(("127.0.0.1", 0))
            self.address = f"127.0.0.1:{probe.getsockname()[1]}"
        config = config or {
            "global": {"scrape_interval": interval, "evaluation_interval": interval},
            "rule_files": [str(ROOT / "deploy/alerts/althing.rules.yml")],
            "scrape_configs": [{"job_name": "althing", "static_configs": [{"targets": nodes}]}],
        }
        # JSON is YAML.
        (folder / "prometheus.yml").write_text(json.dumps(config).replace(self.OWN_ADDRESS, self.address))
        options = [f"--config.file={folder}/prometheus.yml", f"--storage.tsdb.path={folder}/data"]
        options.append(f"--web.listen-address={self.address}")
        with open(folder / "log", "wb") as log:
            self.process = subprocess.Popen(["prometheus", *options], stdout=log, stderr=log)

    def ask(self, path, **query):
        """The answer of the API; None while nobody answers; an error as text."""
        url = f"http://{self.address}/api/v1/{path}?{urllib.parse.urlencode(query)}"
        try:
            with urllib.request.urlopen(url, timeout=10) as response:
                return json.load(response)["data"]
        except urllib.error.HTTPError as error:
            # A starting Prometheus responds with plain text.
            return None if error.code == 503 else json.load(error).get("error", str(error))
        except OSError:
            return None

    def series(self, expression):
        """The series of an expression; text when it is refused."""
        answer = self.ask("query", query=expression)
        return answer["result"] if isinstance(answer, dict) else answer or "no answer"

    def end(self):
        self.process.terminate()
        self.process.wait(30)


def until(what, condition):
    """Waits until the condition gives something true, and returns it."""
    deadline = time.monotonic() + WAIT_S
    while not (found := condition()):
        if time.monotonic() > deadline:
            raise SystemExit(f"FAILED: {what}: not within {WAIT_S} s")
        time.sleep(0.2)
    return found


def check(prometheus, nodes, optional_rows):
    """What is wrong, a line each."""

    def scraped():
        found = prometheus.series('count_over_time(up{job="althing"}[30s]) >= 5 and up == 1')
        return isinstance(found, list) and len(found) == len(nodes)

    until("all nodes are scraped five times", scraped)

    def judged():
        """All rules, once each has been evaluated."""
        rules = [rule for group in (prometheus.ask("rules") or {"groups": []})["groups"] for rule in group["rules"]]
        return rules if all(rule["health"] != "unknown" for rule in rules) else None

    rules = until("rules are evaluated", judged)
    wrong = [f"rule {rule['name']}: {rule.get('lastError')}" for rule in rules if rule["health"] != "ok"]
    filled = {}
    for row, title, expression in panels():
        found = prometheus.series(expression)
        if isinstance(found, str):
            wrong.append(f"panel {title}: {found}\n    {expression}")
        filled[row, title] = filled.get((row, title), False) or bool(found)
    empty = [(row, title) for (row, title), some in filled.items() if not some]
    wrong += [f"panel {title}: no data" for row, title in empty if row not in optional_rows]
    print(f"{len(filled)} panels, {len(empty)} empty; {len(rules)} rules evaluated")
    return wrong


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("--single", action="store_true")
    parser.add_argument("--postgres", action="store_true")
    parser.add_argument("nodes", nargs="+", metavar="HOST:PORT")
    options = parser.parse_args()
    optional_rows = (OF_THE_CLUSTER if options.single else set()) | (set() if options.postgres else {"PostgreSQL"})
    optional_rows.add("Plug-ins")
    with tempfile.TemporaryDirectory(prefix="althing-ops-") as folder:
        prometheus = Prometheus(pathlib.Path(folder), options.nodes)
        try:
            wrong = check(prometheus, options.nodes, optional_rows)
        finally:
            prometheus.end()
    if wrong:
        raise SystemExit("FAILED:\n" + "\n".join(wrong))


if __name__ == "__main__":
    main()
