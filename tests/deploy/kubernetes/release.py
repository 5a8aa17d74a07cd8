"""A release of the chart in a namespace of its own, and the commands that change it."""

import base64
import json
import os
import shlex
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

CHART = Path(__file__).resolve().parents[3] / "k8s/chart"
HELM = os.environ.get("HELM", "helm")
RELEASE = "chat"
NAME = f"{RELEASE}-althing"
FIRST_POD = f"{NAME}-0"
DEADLINE_S = 300
# The other nodes declare a silent node down after 12 s; then its clients log in again.
FAILURE_PAUSE_S = 45


class Failed(Exception):
    """A step did not go as promised."""


def require(condition: object, problem: str) -> None:
    if not condition:
        raise Failed(problem)


def require_none(problems: list[str]) -> bool:
    require(not problems, "; ".join(problems))
    return True


def setting(name: str, default: str = "") -> str:
    return os.environ.get(f"ALTHING_K8S_{name}", default)


def run(*command: str, stdin: str = "") -> str:
    """The output of a command that must succeed."""
    done = subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=2 * DEADLINE_S)
    require(done.returncode == 0, f"{' '.join(command)}: {done.stderr.strip()} {done.stdout.strip()}")
    return done.stdout


def failure_of(command: Callable[..., object], *arguments: str) -> str:
    """The message of a command that must fail."""
    try:
        output = command(*arguments)
    except Failed as error:
        return str(error)
    raise Failed(f"{' '.join(arguments)} has succeeded: {output}")


def wait_until(
    what: str, condition: Callable[[], object], deadline_s: float = DEADLINE_S, interval_s: float = 1
) -> None:
    """Waits for a condition. A command or request that fails counts as "not yet"."""
    end = time.monotonic() + deadline_s
    while True:
        last = ""
        try:
            if condition():
                return
        except (Failed, OSError) as error:
            last = f": {error}"
        require(time.monotonic() < end, f"waited {deadline_s:.0f} s until {what}{last}")
        time.sleep(interval_s)


@dataclass(frozen=True)
class Pod:
    name: str
    uid: str
    node: str
    revision: str
    restarts: int
    is_ready: bool
    is_terminating: bool


@dataclass(frozen=True)
class Release:
    namespace: str

    def kubectl(self, *arguments: str, stdin: str = "") -> str:
        return run("kubectl", "--namespace", self.namespace, *arguments, stdin=stdin)

    def helm(self, *arguments: str) -> str:
        return run(HELM, "--namespace", self.namespace, *arguments)

    def althing(self, pod: str, *arguments: str, stdin: str = "") -> str:
        return self.kubectl("exec", "-i", pod, "--", "althing", *arguments, stdin=stdin)

    def get(self, *arguments: str) -> Any:
        return json.loads(self.kubectl("get", *arguments, "--output=json"))

    def pods(self) -> dict[str, Pod]:
        """The pods of the StatefulSets, by name."""
        pods = {}
        for item in self.get("pods", "--selector=statefulset.kubernetes.io/pod-name")["items"]:
            meta, status = item["metadata"], item["status"]
            pods[meta["name"]] = Pod(
                name=meta["name"],
                uid=meta["uid"],
                node=item["spec"].get("nodeName", ""),
                revision=meta["labels"]["controller-revision-hash"],
                restarts=sum(container["restartCount"] for container in status.get("containerStatuses", [])),
                is_ready=any(c["type"] == "Ready" and c["status"] == "True" for c in status.get("conditions", [])),
                is_terminating="deletionTimestamp" in meta,
            )
        return pods

    def is_settled(self, count: int) -> bool:
        """Whether exactly so many pods exist, all of them ready and of the latest revision."""
        sets = self.get("statefulsets")["items"]
        pods = self.pods().values()
        latest = {state["status"].get("updateRevision") for state in sets}
        return (
            all(state["status"].get("observedGeneration") == state["metadata"]["generation"] for state in sets)
            and len(pods) == count
            and all(pod.is_ready and not pod.is_terminating and pod.revision in latest for pod in pods)
        )

    def settle(self, count: int) -> None:
        """Waits until so many pods serve, and a replica may fail."""
        wait_until(f"{count} pods are ready and up to date", lambda: self.is_settled(count))
        wait_until("a replica may fail", lambda: self.status(FIRST_POD)["may_fail"] >= 1)

    def status(self, pod: str) -> Any:
        return json.loads(self.althing(pod, "cluster", "status", "--json"))

    def count_sessions(self, pods: list[str]) -> int:
        members = self.status(FIRST_POD)["members"]
        return sum(member["sessions"] for member in members if member["name"] in pods)

    def kill(self, pod: str) -> None:
        if command := shlex.split(setting("KILL")):
            run(*command, self.namespace, pod)
        else:
            self.kubectl("delete", "pod", pod, "--grace-period=0", "--force")

    def metric(self, pod: str, series: str) -> int:
        text = self.kubectl("get", f"--raw=/api/v1/namespaces/{self.namespace}/pods/{pod}:5280/proxy/metrics")
        return sum(int(line.split()[-1]) for line in text.splitlines() if line.startswith(f"{series} "))

    def finish_job(self, name: str) -> None:
        """Waits until a Job has succeeded at its first attempt."""
        wait_until(f"the job {name} ends", lambda: {"succeeded", "failed"} & set(self.get("job", name)["status"]))
        require("failed" not in self.get("job", name)["status"], f"the job {name} has failed")

    def certificate(self) -> str:
        """The certificate that the pods show to clients, and its CA if the Secret has one."""
        volumes = self.get("statefulset", NAME)["spec"]["template"]["spec"]["volumes"]
        name = next(volume["secret"]["secretName"] for volume in volumes if volume["name"] == "tls")
        data = self.get("secret", name)["data"]
        return "\n".join(base64.b64decode(data[key]).decode() for key in ("tls.crt", "ca.crt") if key in data)

    @contextmanager
    def follow_logs(self, folder: Path) -> Iterator[None]:
        """Writes the log of each pod to a file, because Kubernetes deletes it with the pod."""
        followers: dict[str, subprocess.Popen[bytes]] = {}
        stopped = threading.Event()

        def follow() -> None:
            while not stopped.wait(5):
                with suppress(Failed):
                    for item in self.get("pods", "--field-selector=status.phase!=Pending")["items"]:
                        name, uid = item["metadata"]["name"], item["metadata"]["uid"]
                        if uid not in followers:
                            command = ["kubectl", "--namespace", self.namespace, "logs", "--follow", name]
                            with (folder / f"{name}.log").open("ab") as log:
                                followers[uid] = subprocess.Popen(command, stdout=log, stderr=log)

        thread = threading.Thread(target=follow, daemon=True)
        thread.start()
        try:
            yield
        finally:
            stopped.set()
            thread.join()
            for follower in followers.values():
                follower.terminate()
                follower.wait()
