"""Switches the clients to the second StatefulSet and back. In between, its pods are replaced, and all are killed."""

import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

from chat import USERS, Chat
from release import (
    CHART,
    FAILURE_PAUSE_S,
    FIRST_POD,
    NAME,
    RELEASE,
    Release,
    failure_of,
    require,
    require_none,
    wait_until,
)

CLIENT_SET = f"{NAME}-clients"
CLIENT_PODS = [f"{CLIENT_SET}-{number}" for number in range(3)]
REPLICA_PODS = [f"{NAME}-{number}" for number in range(3)]


class ClientPods:
    """The changes. A broken promise is reported at the end, so that one run shows them all."""

    def __init__(self, release: Release, chat: Chat, catch_up: Callable[[], None]) -> None:
        self.release = release
        self.chat = chat
        self.catch_up = catch_up
        self.problems: list[str] = []

    def switch(self) -> None:
        refusal = failure_of(self.upgrade, "clientPods.enabled=true,clientPods.active=true")
        require("three ready pods" in refusal, refusal)

        with self.change("pods added", serving=REPLICA_PODS):
            self.upgrade("clientPods.enabled=true")
        with self.change("switched", serving=CLIENT_PODS):
            self.upgrade("clientPods.active=true")
        self.await_sessions_on(CLIENT_PODS)

    def roll_out(self) -> None:
        """Both sets restart at the same time, as in an upgrade."""
        before = {pod.uid for pod in self.release.pods().values()}
        with self.change("rollout", serving=CLIENT_PODS):
            self.release.kubectl("rollout", "restart", f"statefulset/{NAME}", f"statefulset/{CLIENT_SET}")
        require(not before & {pod.uid for pod in self.release.pods().values()}, "a pod was not replaced")

    def kill_all(self) -> None:
        self.await_sessions_on(CLIENT_PODS)
        replicas = self.incarnations(REPLICA_PODS)
        killed = self.incarnations(CLIENT_PODS)

        with self.change("all killed", serving=CLIENT_PODS, is_failure=True):
            with ThreadPoolExecutor(len(CLIENT_PODS)) as pool:
                list(pool.map(self.release.kill, CLIENT_PODS))
            wait_until("all pods are back", lambda: not killed & self.incarnations(CLIENT_PODS))
        require(self.incarnations(REPLICA_PODS) == replicas, "a replica has lost its lease")

    def switch_back(self) -> None:
        with self.change("switched back", serving=REPLICA_PODS):
            self.upgrade("clientPods.active=false")
        refusal = failure_of(self.upgrade, "clientPods.enabled=false")
        require("still has pods" in refusal, refusal)

        with self.change("scaled to 0", serving=REPLICA_PODS, pods=3):
            self.release.kubectl("scale", f"statefulset/{CLIENT_SET}", "--replicas=0")
        self.await_sessions_on(REPLICA_PODS)
        # The leader would remove them after ten minutes, but the next step expects three members.
        for pod in CLIENT_PODS:
            self.release.althing(FIRST_POD, "cluster", "remove", pod)

        with self.change("pods removed", serving=REPLICA_PODS, pods=3):
            self.upgrade("clientPods.enabled=false")
        wait_until("their volumes are deleted", lambda: CLIENT_SET not in self.release.kubectl("get", "pvc"))
        require_none(self.problems)

    @contextmanager
    def change(self, what: str, serving: list[str], pods: int = 6, is_failure: bool = False) -> Iterator[None]:
        """Surrounds a change that leaves so many pods, of which the Service selects those in `serving`."""
        began = time.monotonic()
        yield

        self.release.settle(pods)
        wait_until(f"the Service selects {', '.join(serving)}", lambda: self.selected_pods() == serving)
        self.catch_up()

        seen = self.chat.take_observations()
        problems = seen.breaches[:10]
        if not is_failure and seen.not_resumed + seen.copies:
            problems.append("a planned change has ended a stream")
        if seen.longest_pause_s > FAILURE_PAUSE_S:
            problems.append(f"a pause was longer than {FAILURE_PAUSE_S} s")
        members = self.release.status(FIRST_POD)["members"]
        if (voters := sorted(member["name"] for member in members if member["role"] != "spare")) != REPLICA_PODS:
            problems.append(f"the replicas are {voters}")

        print(f"        {what}: {time.monotonic() - began:.0f} s; {seen}")
        print("".join(f"            {problem}\n" for problem in problems), end="", flush=True)
        self.problems += [f"{what}: {problem}" for problem in problems]

    def upgrade(self, values: str) -> None:
        self.release.helm("upgrade", RELEASE, str(CHART), "--reuse-values", "--set", values)

    def selected_pods(self) -> list[str]:
        slices = self.release.get("endpointslices", f"--selector=kubernetes.io/service-name={NAME}")["items"]
        return sorted({endpoint["targetRef"]["name"] for one in slices for endpoint in one["endpoints"] or []})

    def incarnations(self, pods: list[str]) -> set[tuple[str, int]]:
        return {(pod, self.release.status(pod)["node"]["incarnation"]) for pod in pods}

    def await_sessions_on(self, pods: list[str]) -> None:
        wait_until(
            f"all sessions are on {', '.join(pods)}",
            lambda: self.release.count_sessions(pods) >= len(USERS),
            FAILURE_PAUSE_S,
        )
