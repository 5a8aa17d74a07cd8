"""Installs the chart, and scales, restarts, damages and restores it while clients chat.

`make test-kubernetes` runs it. The comment at the top of this script explains the checks and the variables.
"""

# Promise 9.
#
# The test installs the chart with `singleNode=true` on the cluster that `kubectl` points to, in a new namespace that it
# deletes at the end. Without a cluster it is skipped, and `make test-all` runs it only if `ALTHING_K8S_IMAGE` is set.
# It takes about half an hour. This machine must reach the Service, and for Prometheus also the pods.
# `target/kubernetes-test/` has the logs of pods and clients.
#
# `STEPS` lists the steps. Each message must arrive once and in order. In a planned step, every stream must be
# resumable, no alert may fire, and no message may be delayed by more than 5 s. Failures and overload may delay messages
# by 45 s, and failures may cause a second copy.
#
# In the step `grow`, 360 busy and idle clients chat in 60 rooms. The cluster scales to 3, 6, 9, 4 and 3 pods, with two
# rollouts and a killed spare in between. Only that spare's sessions may end, and balancing must come to rest after each
# change.
#
# - `ALTHING_K8S_IMAGE` (default: `althing:dev`): the image, with its tag
# - `ALTHING_K8S_ADDRESS` (default: the load balancer's address, or the cluster IP): the host at which ports 5223 and
#   5281 of the Service are reached
# - `ALTHING_K8S_NODE_OFF`, `ALTHING_K8S_NODE_ON`: commands that cut the power of a node and start it again. They get
#   its name as the last argument. Without them, `node-off` and `dead-node` are skipped
# - `ALTHING_K8S_KILL`: a command that sends SIGKILL to a pod's server. It gets the namespace and the pod's name.
#   Without it, `grow` deletes the pod by force, which is gentler
# - `ALTHING_K8S_HELM_ARGS`: extra arguments for `helm install`, such as `--set persistence.storageClass=fast`
# - `ALTHING_K8S_PAUSE_S` (default: 5): the longest delay in a planned step
# - `ALTHING_K8S_OLD_CHART`, `ALTHING_K8S_OLD_IMAGE`: the last release, for the step `upgrade`
# - `HELM`, `TRAEFIK`, `PROMETHEUS` (default: found in `PATH`): the binaries. Steps are skipped without Traefik, or
#   without a Prometheus that can discover pods; Debian's cannot

import argparse
import json
import os
import re
import secrets
import shlex
import shutil
import ssl
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path

import routes
from chat import USERS, Chat, Series
from client_pods import ClientPods
from crowd import GROUPS, Crowd
from growth import Growth
from harness.client import Client
from harness.endpoint import Account
from monitoring import Prometheus
from release import (
    CHART,
    DEADLINE_S,
    FAILURE_PAUSE_S,
    FIRST_POD,
    HELM,
    NAME,
    RELEASE,
    Failed,
    Pod,
    Release,
    failure_of,
    require,
    require_none,
    run,
    setting,
    wait_until,
)
from service import DOMAIN, ROOM, Server, end, read_archive, upload
from sleepers import ACCOUNTS, PHONES, ROOMS, Sleepers

LOGS = CHART.parents[1] / "target/kubernetes-test"
PLUGIN = Path(__file__).with_name("plugin.js")
PLUGIN_VALUES = (f"--set-file=plugins.hello.source={PLUGIN}", "--set=plugins.hello.settings.greeting=Welcome")
DATA_VOLUMES = f"app.kubernetes.io/instance={RELEASE},app.kubernetes.io/component=server"
CHECK_JOB = f"job/{NAME}-restore-check"
# While a node is off, the first alert must fire. The second must be pending: it waits longer than this test.
UNREACHABLE_ALERT = "AlthingNodeUnreachable"
NO_TOLERANCE_ALERT = "AlthingRaftNoFaultTolerance"
# The alerts that are true after the failure of a pod.
FAILURE_ALERTS = {UNREACHABLE_ALERT, NO_TOLERANCE_ALERT, "AlthingNodesDown"}
# Longer than a pod needs to stop if nothing holds it back.
ROLLOUT_WAIT_S = 45
UNINSTALL_S = 60
# An upgrade with a rejected plug-in ends within this time. Kubernetes would retry its job for five minutes.
REJECTION_S = 60
# Six new pods have this long to take so many sessions.
BALANCE_S = 90
LEAST_MOVED = PHONES // 3


class Skipped(Exception):
    """A step lacks something that the environment has to provide."""


def image_values(image: str) -> str:
    repository, _, tag = image.rpartition(":")
    return f"--set-string=image.repository={repository},image.tag={tag}"


IMAGE_VALUES = image_values(setting("IMAGE", "althing:dev"))
NODE_OFF = shlex.split(setting("NODE_OFF"))
NODE_ON = shlex.split(setting("NODE_ON"))


class Trial:
    """The steps. Each begins and ends with three ready pods, so any selection of them can run."""

    def __init__(self, release: Release, cleanup: ExitStack) -> None:
        self.release, self.cleanup = release, cleanup
        self.password = secrets.token_hex(12)
        self.file = secrets.token_bytes(100_000)
        self.file_url = ""
        self.chat: Chat | None = None
        self.prometheus: Prometheus | None = None
        # The texts that must be in the backup, by the owner of the archive.
        self.saved: dict[str, list[str]] = {}
        self.backup_file: str | None = None

    def server(self) -> Server:
        service = self.release.get("service", NAME)
        balancers = service["status"].get("loadBalancer", {}).get("ingress", [])
        hosts = [entry.get("ip") or entry["hostname"] for entry in balancers] + [service["spec"]["clusterIP"]]
        tls = ssl.create_default_context(cadata=self.release.certificate())
        tls.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
        return Server(setting("ADDRESS", hosts[0]), tls, self.password)

    def start_chat(self, name: str) -> None:
        self.chat = Chat(self.server(), name)
        self.catch_up()
        # The first login is no pause.
        require(not (breaches := self.chat.take_observations().breaches), "; ".join(breaches))

    def running_chat(self) -> Chat:
        assert self.chat is not None
        return self.chat

    def add_users(self, users: list[str]) -> None:
        def add(user: str) -> None:
            self.release.althing(FIRST_POD, "user", "add", "--password-stdin", f"{user}@{DOMAIN}", stdin=self.password)

        with ThreadPoolExecutor(4) as pool:
            list(pool.map(add, users))

    def catch_up(self) -> None:
        """Waits for all messages that are due, including some that are sent from now on."""
        if (chat := self.chat) is not None:
            moment = time.monotonic() + 2
            wait_until("all messages have arrived", lambda: require_none(chat.missing(moment)), 2 * FAILURE_PAUSE_S)

    def stop_chat(self) -> None:
        if (chat := self.chat) is not None:
            self.chat = None
            chat.stop()
            (LOGS / f"clients-{chat.name}.log").write_text("\n".join(chat.log))

    def check_file(self) -> None:
        require(self.server().fetch("GET", self.file_url) == self.file, "the uploaded file has changed")

    def check_plugin(self) -> None:
        greeting = self.server().fetch("GET", f"https://{DOMAIN}/plugins/hello/greeting")
        require(json.loads(greeting) == "Welcome", f"the plug-in responds with {greeting!r}")

    def chart_values(self, *arguments: str) -> list[str]:
        values = f"domain={DOMAIN},singleNode=true,backup.enabled=true"
        # The sleepers have no push service, and must outlast a slow change of scale.
        values += ",config.limits.resume_s=3600"
        return ["--set", values, IMAGE_VALUES, *arguments, *shlex.split(setting("HELM_ARGS"))]

    def install_chart(self, *arguments: str, chart: Path = CHART) -> None:
        self.release.helm("install", RELEASE, str(chart), *self.chart_values(*arguments))

    def upgrade_chart(self, *arguments: str) -> None:
        """Waits for the rollout, with Helm's default timeout."""
        began = time.monotonic()
        self.release.helm("upgrade", RELEASE, str(CHART), "--reuse-values", "--wait", *arguments)
        print(f"        helm upgrade --wait: {time.monotonic() - began:.0f} s", flush=True)

    def install(self) -> None:
        if shutil.which(os.environ.get("PROMETHEUS", "prometheus")):
            self.prometheus = self.cleanup.enter_context(Prometheus(self.release.namespace, RELEASE, LOGS))
        self.install_chart(*PLUGIN_VALUES)
        self.release.settle(3)
        self.populate("first")
        self.check_plugin()

    def populate(self, chat: str) -> None:
        self.add_users(USERS)
        self.release.althing(FIRST_POD, "room", "create", ROOM, "--owner", f"{USERS[0]}@{DOMAIN}")
        self.start_chat(chat)
        self.file_url = upload(self.server(), USERS[0], self.file)
        self.check_file()

    def helm_test(self) -> None:
        output = self.release.helm("test", RELEASE)
        require("Succeeded" in output, f"helm has run no test: {output}")

    def upgrade_with_wrong_key(self) -> None:
        before = self.release.get("statefulset", NAME)["spec"]
        failure_of(
            self.release.helm, "upgrade", RELEASE, str(CHART), "--reuse-values", "--set=config.limits.conections=5"
        )
        require(self.release.get("statefulset", NAME)["spec"] == before, "the upgrade has changed the pods")
        require("conections" in self.release.kubectl("logs", f"job/{NAME}-check"), "the check does not name the key")

    def upgrade_with_wrong_plugin(self) -> None:
        began = time.monotonic()
        failure_of(self.upgrade_chart, "--set=plugins.hello.source=oops(")
        require(time.monotonic() - began < REJECTION_S, "the plug-in was retried")
        log = self.release.kubectl("logs", "--selector=app.kubernetes.io/component=plugin")
        require("hello.js" in log, f"the job does not name the mistake: {log}")
        self.check_plugin()

    def scale_up(self) -> None:
        self.release.kubectl("scale", f"statefulset/{NAME}", "--replicas=6")
        self.release.settle(6)
        states = [member["state"] for member in self.release.status(FIRST_POD)["members"]]
        require(states == ["up"] * 6, f"the members are {states}")
        before = {pod.uid for pod in self.release.pods().values()}
        for command, *arguments in (("upgrade", str(CHART), "--reuse-values"), ("rollback", "1")):
            self.release.helm(command, RELEASE, *arguments)
            count = self.release.get("statefulset", NAME)["spec"]["replicas"]
            require(count == 6, f"helm {command} has changed the scale")
            self.release.settle(6)
            require({pod.uid for pod in self.release.pods().values()} == before, f"helm {command} has replaced pods")

    def scale(self) -> None:
        self.scale_up()
        self.put_sessions_on([f"{NAME}-{n}" for n in (3, 4, 5)], 3)
        self.release.kubectl("scale", f"statefulset/{NAME}", "--replicas=3")
        self.release.settle(3)

    def scale_to_nine(self) -> None:
        """On a small machine, nine pods are short of CPU. They may become slow, but none may lose its lease."""
        pods = [f"{NAME}-{n}" for n in range(9)]

        def incarnations(count: int) -> dict[str, int]:
            return {pod: self.release.status(pod)["node"]["incarnation"] for pod in pods[:count]}

        self.add_users(ACCOUNTS)
        sleepers = Sleepers(self.server())
        sleepers.send("growing")
        before = incarnations(3)
        with self.running_chat().roaming():
            self.release.kubectl("scale", f"statefulset/{NAME}", "--replicas=9")
            self.release.settle(9)
            joined = incarnations(9)
            # A failure is reported after the cluster has shrunk again.
            with suppress(Failed):
                wait_until(
                    "sessions have moved", lambda: self.release.count_sessions(pods[3:]) >= LEAST_MOVED, BALANCE_S
                )
            moved = self.release.count_sessions(pods[3:])
            for metric in ("sessions", "rooms"):
                print(f"        {metric} per pod: {[self.release.metric(pod, f'althing_{metric}') for pod in pods]}")
            rooms = sum(self.release.metric(pod, "althing_rooms") for pod in pods[3:])
            sleepers.for_each(lambda phone: phone.wake("growing").drop())
        sleepers.send("shrinking")
        self.put_sessions_on(pods[3:], 3)
        require(incarnations(9) == joined, "one of nine pods has lost its lease")
        with self.running_chat().roaming():
            self.release.kubectl("scale", f"statefulset/{NAME}", "--replicas=3")
            self.release.settle(3)
            sleepers.for_each(lambda phone: end(phone.wake("shrinking")))
        require(incarnations(3) == before, "a replica has lost its lease")
        require(moved >= LEAST_MOVED and rooms >= ROOMS // 3, f"the new pods took {moved} sessions and {rooms} rooms")

    def grow_and_shrink(self) -> None:
        self.add_users([user for group in GROUPS for user in group.users])
        for group in GROUPS:
            self.release.althing(FIRST_POD, "room", "create", group.room, "--owner", f"{group.users[0]}@{DOMAIN}")

        crowd = Crowd()
        try:
            crowd.log_in(self.server())
            Growth(self.release, crowd).play()
        finally:
            (LOGS / "clients-crowd.log").write_text("\n".join(crowd.stop()))

    def use_client_pods(self) -> None:
        changes = ClientPods(self.release, self.running_chat(), self.catch_up)
        changes.switch()
        self.check_file()
        # This file passes through a pod whose volume is then deleted.
        self.file_url = upload(self.server(), USERS[0], self.file)

        changes.roll_out()
        changes.kill_all()
        changes.switch_back()
        self.check_file()

    def put_sessions_on(self, pods: list[str], count: int) -> None:
        """Restarts the chat until these pods have so many of its sessions. Otherwise their stop tests little."""

        def count_placed() -> int:
            routes = [self.release.althing(FIRST_POD, "route", "--json", f"{user}@{DOMAIN}") for user in USERS]
            return sum(session["node"] in pods for route in routes for session in json.loads(route)["sessions"])

        deadline = time.monotonic() + DEADLINE_S
        # A resumption would leave each session on its pod.
        while count_placed() < count:
            require(time.monotonic() < deadline, f"{', '.join(pods)} get no sessions")
            self.catch_up()
            seen = self.running_chat().seen
            self.stop_chat()
            self.start_chat(f"again-{secrets.token_hex(3)}")
            self.running_chat().seen = seen
        # From now on, most connections are relayed.
        self.running_chat().reconnect()
        self.catch_up()

    def rollout(self) -> None:
        before = {pod.uid for pod in self.release.pods().values()}
        self.release.kubectl("rollout", "restart", f"statefulset/{NAME}")
        self.release.settle(3)
        require(not before & {pod.uid for pod in self.release.pods().values()}, "a pod was not replaced")

    def follow_links(self) -> None:
        if not shutil.which(routes.TRAEFIK):
            raise Skipped("no Traefik: set TRAEFIK")
        has_gateways = "httproutes" in self.release.kubectl("api-resources", "--api-group=gateway.networking.k8s.io")
        # The chart makes a new certificate for the new hosts, which the clients do not trust yet.
        self.stop_chat()
        self.upgrade_chart("--set", routes.INGRESS_VALUES, *(["--set", routes.GATEWAY_VALUES] if has_gateways else []))
        self.release.settle(3)
        self.start_chat("proxied")
        self.add_users(["visitor"])
        with routes.traefik(self.release, "kubernetesingress", LOGS):
            routes.check_links(self.release, self.server(), "visitor")
        if not has_gateways:
            raise Skipped("the Ingress works, but the cluster lacks the Gateway API")
        with routes.gateway(self.release), routes.traefik(self.release, "kubernetesgateway", LOGS):
            routes.check_links(self.release, self.server(), "visitor")

    def upgrade_five_pods(self) -> None:
        """Upgrades from the last release, then changes the configuration, both with the drain delays of production."""
        if not setting("OLD_CHART") or not setting("OLD_IMAGE"):
            raise Skipped("ALTHING_K8S_OLD_CHART and ALTHING_K8S_OLD_IMAGE are not set")
        self.delete_data()
        values = (
            "singleNode=false,initialPods=5,antiAffinity=preferred,resources.requests.cpu=100m,service.type=ClusterIP"
        )
        self.install_chart("--set", values, image_values(setting("OLD_IMAGE")), chart=Path(setting("OLD_CHART")))
        self.release.settle(5)
        self.populate("old")
        for arguments in ((IMAGE_VALUES, *PLUGIN_VALUES), ("--set=config.limits.resume_s=3599",)):
            self.upgrade_chart(*arguments)
            require(self.release.is_settled(5), "helm has not waited for the rollout")
        self.check_plugin()
        self.check_file()
        self.release.kubectl("scale", f"statefulset/{NAME}", "--replicas=3")
        self.release.settle(3)

    def received_texts(self) -> dict[str, list[str]]:
        """Some texts that have arrived so far, by the owner of the archive that must have them."""
        texts = {}
        if self.chat is not None:
            sender, receiver = self.chat.clients[:2]
            for owner, kind in ((f"{receiver.user}@{DOMAIN}", "chat"), (ROOM, "groupchat")):
                count = receiver.received[Series(sender.user, kind)]
                texts[owner] = [f"{self.chat.name} {sender.user} {kind} {n + 1}" for n in range(count)]
        return texts

    def check_archives(self, expected: dict[str, list[str]]) -> None:
        server = self.server()
        for owner, texts in expected.items():
            prefix = texts[0].removesuffix("1")
            found = [text for text in read_archive(server, USERS[1], owner) if text.startswith(prefix)]
            require(found[: len(texts)] == texts, f"the archive of {owner} has {len(found)} of {len(texts)} messages")

    def backup(self) -> None:
        self.saved = self.received_texts()
        self.add_users(["deleted"])
        self.release.kubectl("create", "job", "backup-now", f"--from=cronjob/{NAME}-backup")
        self.release.finish_job("backup-now")

        # The job's log is lost if a later step evicts its pod.
        names = re.findall(r"althing-\w+\.backup", self.release.kubectl("logs", "job/backup-now"))
        require(names, "the log of the job does not name its backup")
        self.backup_file = names[0]

    def backup_name(self) -> str:
        if self.backup_file is None:
            raise Skipped("the step backup has not run")
        return self.backup_file

    def undelete(self) -> None:
        """Follows "One user or room" in k8s/README.md."""
        command = ["restore", "--user", f"deleted@{DOMAIN}", f"/backups/{self.backup_name()}"]
        self.release.althing(FIRST_POD, "user", "delete", f"deleted@{DOMAIN}")
        patch = json.dumps([{"op": "replace", "path": "/spec/template/spec/containers/0/args", "value": command}])
        kubectl = self.release.kubectl
        job = kubectl("create", "job", "undelete", f"--from=cronjob/{NAME}-backup", "--dry-run=client", "-ojson")
        kubectl(
            "create", "-f-", stdin=kubectl("patch", "--local", "-f-", "-ojson", "--type=json", "-p", patch, stdin=job)
        )
        self.release.finish_job("undelete")
        end(self.server().authenticate("deleted"))

    def lose_volume(self) -> None:
        pod, claim = f"{NAME}-1", f"data-{NAME}-1"
        member = self.release.status(pod)["node"]["id"]
        self.release.kubectl("delete", "pvc", claim, "--wait=false")
        self.release.kubectl("delete", "pod", pod, "--grace-period=0", "--force")
        wait_until("the pod is a new member", lambda: self.release.status(pod)["node"]["id"] != member)
        self.release.settle(3)
        self.check_file()

    def pod_to_switch_off(self) -> Pod:
        if not NODE_OFF or not NODE_ON:
            raise Skipped("ALTHING_K8S_NODE_OFF and ALTHING_K8S_NODE_ON are not set")
        pods = self.release.pods()
        nodes = [pod.node for pod in pods.values()]
        # The rollout begins with the last pod, so another one must be missing.
        victim = next((pods[f"{NAME}-{n}"] for n in (1, 0) if nodes.count(pods[f"{NAME}-{n}"].node) == 1), None)
        if victim is None:
            raise Skipped("neither of the first two pods has a node to itself")
        return victim

    def roll_out_without_node(self) -> None:
        victim = self.pod_to_switch_off()
        others = [pod for pod in self.release.pods().values() if pod.name != victim.name]
        self.put_sessions_on([victim.name], 1)
        began = time.time()
        run(*NODE_OFF, victim.node)
        try:
            wait_until("the cluster misses the pod", lambda: self.release.status(others[0].name)["may_fail"] == 0)
            self.release.kubectl("rollout", "restart", f"statefulset/{NAME}")
            deadline = time.monotonic() + ROLLOUT_WAIT_S
            while time.monotonic() < deadline:
                self.catch_up()
            if (prometheus := self.prometheus) is not None:
                wait_until(
                    f"{UNREACHABLE_ALERT} fires",
                    lambda: UNREACHABLE_ALERT in prometheus.alerts_between(began, time.time()),
                )
                pending = prometheus.pending_between(time.time() - 15, time.time())
                require(NO_TOLERANCE_ALERT in pending, f"{NO_TOLERANCE_ALERT} is not pending")
            now = self.release.pods()
            for pod in others:
                require(pod.name in now and now[pod.name].uid == pod.uid, f"the rollout has stopped {pod.name}")
            require(now[f"{NAME}-2"].is_terminating, "the rollout has not begun, so its waiting was not tested")
        finally:
            run(*NODE_ON, victim.node)
        self.release.settle(3)

    def replace_dead_node(self) -> None:
        """Follows "A dead Kubernetes node" in k8s/README.md."""
        victim = self.pod_to_switch_off()
        taint = "node.kubernetes.io/out-of-service"

        def is_node_unreachable() -> bool:
            taints = self.release.get("node", victim.node)["spec"].get("taints", [])
            return any(one["key"] == "node.kubernetes.io/unreachable" for one in taints)

        with ExitStack() as repair:
            run(*NODE_OFF, victim.node)
            repair.callback(run, *NODE_ON, victim.node)
            # Kubernetes would do this after five minutes.
            self.release.kubectl("delete", "pod", victim.name, "--wait=false")
            wait_until("Kubernetes misses the node", is_node_unreachable)
            require(self.release.pods()[victim.name].is_terminating, "the pod was replaced without the taint")

            self.release.kubectl("taint", "node", victim.node, f"{taint}=nodeshutdown:NoExecute")
            repair.callback(self.release.kubectl, "taint", "node", victim.node, f"{taint}-")
            self.release.settle(3)
        self.check_file()

    def recover(self) -> None:
        """Follows "Two lost volumes" in k8s/README.md."""
        *lost, last = (f"{NAME}-{n}" for n in range(3))
        texts = self.received_texts()
        # The last replica may lack the changes of its last moments, so these texts must be older.
        self.catch_up()
        self.stop_chat()
        self.release.kubectl("delete", "pvc", *(f"data-{pod}" for pod in lost), "--wait=false")
        self.release.kubectl("delete", "pod", *lost, "--force")

        def survey() -> str:
            report = failure_of(self.release.althing, last, "cluster", "recover")
            are_both_new = all(f"{pod}: is empty" in report or f"{pod}: has no copy" in report for pod in lost)
            require(are_both_new and "may be lost" in report, report)
            return report

        wait_until("the command finds two pods without data", survey)
        report = survey()
        self.release.althing(last, "cluster", "recover", "--yes")
        # A new pod can join just before the other old one stops.
        if spares := [pod for pod in lost if f"{pod}: has no copy" in report]:
            print(f"        restarting {', '.join(spares)}")
            self.release.kubectl("delete", "pod", *spares)
        self.release.settle(3)
        self.check_archives(texts)
        self.check_file()
        self.start_chat("recovered")

    def check_dashboard(self) -> None:
        if (prometheus := self.prometheus) is None:
            raise Skipped("no Prometheus: set PROMETHEUS")
        wait_until("each query has data", lambda: require_none(prometheus.queries_without_data()), 30)

    def delete_data(self) -> None:
        self.uninstall()
        self.release.kubectl("delete", "pvc", f"--selector={DATA_VOLUMES}")
        claims = [claim["metadata"]["name"] for claim in self.release.get("pvc")["items"]]
        require(not any(name.startswith("data-") for name in claims), f"old volumes are left: {claims}")

    def reconnect(self, user: str) -> Counter[str]:
        """Logs in until that succeeds, as a phone of the lost cluster would. Counts the results."""
        wait_until("the Service exists", self.server)
        server, results = self.server(), Counter[str]()

        def log_in() -> int:
            try:
                client = Client(server)
                with client.socket:
                    results[client.open().send_password(Account(user, self.password)).result()] += 1
            except OSError:
                results["no connection"] += 1
            return results["success"]

        wait_until(f"{user} can log in", log_in)
        return results

    def check_backup(self, name: str) -> str:
        """Runs the Job that verifies a backup, which must end at its first attempt. Returns its log."""
        kubectl = self.release.kubectl
        values = self.chart_values("--set", f"restore.from={name},restore.check=true")
        job = self.release.helm("template", RELEASE, str(CHART), *values, "--show-only=templates/restore-check.yaml")
        kubectl("delete", CHECK_JOB, "--ignore-not-found")
        kubectl("create", "-f-", stdin=job)
        kubectl("wait", CHECK_JOB, "--for=jsonpath={.status.conditions[0].status}=True", f"--timeout={DEADLINE_S}s")

        status = self.release.get(CHECK_JOB)["status"]
        require(status.get("failed", 0) <= 1, f"the check was retried: {status}")
        return kubectl("logs", CHECK_JOB)

    def restore(self) -> None:
        """Follows "Restore" in k8s/README.md."""
        name = self.backup_name()
        kubectl = self.release.kubectl
        require("missing.backup" in self.check_backup("missing.backup"), "the check does not name the missing backup")
        failure_of(kubectl, "wait", CHECK_JOB, "--for=condition=complete", "--timeout=1s")

        self.check_backup(name)
        kubectl("wait", CHECK_JOB, "--for=condition=complete", "--timeout=30s")
        kubectl("delete", CHECK_JOB)
        self.delete_data()
        with ThreadPoolExecutor(len(USERS)) as pool:
            attempts = pool.map(self.reconnect, USERS)
            self.install_chart("--set", f"restore.from={name}", "--wait", *PLUGIN_VALUES)
            results = sum(attempts, Counter[str]())
        print(f"        logins during the restore: {dict(results)}", flush=True)
        require(set(results) == {"no connection", "success"}, "a login was rejected")
        self.check_plugin()
        self.release.settle(3)
        self.check_archives(self.saved)
        self.check_file()
        self.start_chat("restored")

    def uninstall(self) -> None:
        self.stop_chat()
        # With --wait, Helm 4 sometimes fails at once because the StatefulSet "still exists".
        self.release.helm("uninstall", RELEASE, "--cascade=foreground")
        wait_until("the StatefulSet is gone", lambda: not self.release.get("statefulset")["items"], UNINSTALL_S)
        require(not self.release.pods(), "pods are left")


@dataclass(frozen=True)
class Step:
    name: str
    action: Callable[[Trial], None]
    # A failure may end streams and raise FAILURE_ALERTS. A planned step may not.
    is_failure: bool = False
    # Pods that are short of CPU may pause as long as in a failure, and raise alerts. They may end no stream.
    is_overload: bool = False
    # Alerts are right while the whole service is stopped on purpose.
    stops_service: bool = False
    # Later steps can run even if this one fails.
    only_checks: bool = False


# Failures come after the planned steps, because their alerts go on for some minutes.
STEPS = [
    Step("install", Trial.install),
    Step("helm-test", Trial.helm_test, only_checks=True),
    Step("wrong-key", Trial.upgrade_with_wrong_key),
    Step("wrong-plugin", Trial.upgrade_with_wrong_plugin),
    Step("scale", Trial.scale),
    Step("rollout", Trial.rollout),
    Step("backup", Trial.backup),
    Step("undelete", Trial.undelete, only_checks=True),
    Step("links", Trial.follow_links, only_checks=True),
    Step("dashboard", Trial.check_dashboard, only_checks=True),
    Step("nine-pods", Trial.scale_to_nine, is_overload=True),
    Step("grow", Trial.grow_and_shrink, is_failure=True, is_overload=True),
    Step("client-pods", Trial.use_client_pods, is_failure=True, is_overload=True),
    Step("lost-volume", Trial.lose_volume, is_failure=True),
    Step("node-off", Trial.roll_out_without_node, is_failure=True),
    Step("dead-node", Trial.replace_dead_node, is_failure=True),
    Step("recover", Trial.recover, is_failure=True, stops_service=True),
    Step("restore", Trial.restore, stops_service=True),
    Step("upgrade", Trial.upgrade_five_pods, stops_service=True),
    Step("uninstall", Trial.uninstall, stops_service=True),
]


def judge(trial: Trial, step: Step, began: float) -> tuple[str, list[str]]:
    """The figures of a step that has ended, and the promises that it has broken."""
    figures, problems = [], []
    if trial.chat is not None:
        trial.catch_up()
        seen = trial.chat.take_observations()
        figures.append(str(seen))
        problems += seen.breaches
        limit_s = FAILURE_PAUSE_S if step.is_failure or step.is_overload else float(setting("PAUSE_S", "5"))
        if seen.longest_pause_s > limit_s:
            problems.append(f"a pause was longer than {limit_s} s")
        if not step.is_failure and seen.not_resumed + seen.copies:
            problems.append("a planned step has ended a stream")
    if not step.is_failure:
        problems += [f"{pod.name} has crashed" for pod in trial.release.pods().values() if pod.restarts]
    if trial.prometheus is not None and not step.stops_service and not step.is_overload:
        firing = trial.prometheus.alerts_between(began, time.time())
        pending = trial.prometheus.pending_between(began, time.time()) - firing
        figures.append(f"alerts firing: {', '.join(sorted(firing)) or 'none'}")
        figures.append(f"pending: {', '.join(sorted(pending)) or 'none'}")
        problems += [f"{alert} has fired" for alert in firing if not (step.is_failure and alert in FAILURE_ALERTS)]
    return "; ".join(figures), problems


def save_events(release: Release, step: Step) -> None:
    with suppress(Failed):
        (LOGS / f"{step.name}-events.log").write_text(release.kubectl("get", "pods,pvc,jobs,events"))


def play(trial: Trial, steps: list[Step]) -> bool:
    """Runs the steps. A broken promise fails the test; a step that cannot finish also ends it."""
    passed = True
    for step in steps:
        began, is_stuck = time.time(), False
        try:
            step.action(trial)
            figures, problems = judge(trial, step, began)
        except Skipped as reason:
            print(f"SKIPPED {step.name}: {reason}", flush=True)
            continue
        except (Failed, OSError, subprocess.TimeoutExpired) as error:
            figures, problems, is_stuck = "", [str(error)], not step.only_checks
        print(f"{'FAILED' if problems else 'ok':7} {step.name:12} {time.time() - began:4.0f} s  {figures}", flush=True)
        if problems:
            print("".join(f"        {problem}\n" for problem in problems[:20]) + f"        logs: {LOGS}", flush=True)
            save_events(trial.release, step)
            passed = False
        if is_stuck:
            break
    return passed


def missing_prerequisite() -> str | None:
    for program in ("kubectl", HELM):
        if not shutil.which(program):
            return f"{program} is not installed"
    try:
        run("kubectl", "get", "--raw=/readyz", "--request-timeout=10s")
    except Failed:
        return "kubectl reaches no cluster"
    return None


def main() -> int:
    names = [step.name for step in STEPS]
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("steps", nargs="*", help=f"some of {', '.join(names[1:])}; install always runs")
    chosen = parser.parse_args().steps or names
    if unknown := set(chosen) - set(names):
        parser.error(f"no step {', '.join(unknown)}; the steps are {', '.join(names)}")
    if reason := missing_prerequisite():
        print(f"SKIPPED test-kubernetes: {reason}")
        return 0
    shutil.rmtree(LOGS, ignore_errors=True)
    LOGS.mkdir(parents=True)
    release = Release(f"althing-test-{secrets.token_hex(3)}")
    print(f"namespace {release.namespace} of {run('kubectl', 'config', 'current-context').strip()}", flush=True)
    release.kubectl("create", "namespace", release.namespace)
    with ExitStack() as cleanup:
        cleanup.callback(release.kubectl, "delete", "namespace", release.namespace, f"--timeout={DEADLINE_S}s")
        # A namespace with pods can take minutes to go.
        cleanup.callback(release.helm, "uninstall", RELEASE, "--ignore-not-found", "--wait", "--cascade=foreground")
        cleanup.enter_context(release.follow_logs(LOGS))
        trial = Trial(release, cleanup)
        cleanup.callback(trial.stop_chat)
        passed = play(trial, [step for step in STEPS if step.name in ("install", *chosen)])
        if trial.prometheus is None:
            print("SKIPPED alerts: no Prometheus: set PROMETHEUS")
    return 0 if passed else 1


if __name__ == "__main__":
    sys.exit(main())
