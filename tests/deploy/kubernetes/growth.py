"""Adds, replaces, kills and removes pods under a crowd of clients. Balancing must come to rest after each change."""

import json
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from crowd import Crowd
from release import (
    CHART,
    FAILURE_PAUSE_S,
    FIRST_POD,
    NAME,
    RELEASE,
    Failed,
    Release,
    require,
    require_none,
    wait_until,
)

# Balancing is at rest when no node has worked on it for this long. A node starts up to 14 s after a change.
REST_S = 25
# Longer than a pod needs to restart, so that only pods that were scaled away are removed.
REMOVE_AFTER_S = 90
# A busy client is moved at most once an hour, so a pod may be left with more than its share.
STATES_OF_REST = {"resting", "no_movable_clients"}


def state_of(share: Any) -> str:
    """The state of a pod's balancing, or the reason why it is blocked."""
    return str(share["obstacle"]["reason"] if share["obstacle"] else share["balancing"])


class Growth:
    """The changes. A broken promise is reported at the end, so that one run shows them all."""

    def __init__(self, release: Release, crowd: Crowd) -> None:
        self.release = release
        self.crowd = crowd
        self.problems: list[str] = []

    def play(self) -> None:
        with self.change("3 pods", pods=3):
            pass
        self.scale(6)
        self.check_spares("used", "idle", "rooms")
        with self.rollout("kubectl rollout restart", pods=6):
            self.release.kubectl("rollout", "restart", f"statefulset/{NAME}")
        self.scale(9)
        # The busy clients have had their move of this hour.
        self.check_spares("idle", "rooms")
        self.scale(4)
        with self.rollout("helm upgrade", pods=4):
            change = f"--set=config.cluster.remove_after_s={REMOVE_AFTER_S}"
            self.release.helm("upgrade", RELEASE, str(CHART), "--reuse-values", change)
        self.kill(f"{NAME}-3", pods=4)
        self.scale(3)

        wait_until("the missing spares are removed", lambda: len(self.release.status(FIRST_POD)["members"]) == 3)
        require_none(self.problems)

    @contextmanager
    def change(self, what: str, pods: int, victims: frozenset[str] | None = None) -> Iterator[None]:
        """Surrounds a change that leaves so many pods. `victims` are the users whose sessions a failure may end."""
        began = time.monotonic()
        before = self.crowd.streams()
        yield

        self.release.settle(pods)
        ready_s = time.monotonic() - began
        problems = []
        try:
            self.await_rest(pods)
        except Failed as error:
            problems.append(str(error))
        rested_s = time.monotonic() - began - REST_S

        self.crowd.catch_up()
        seen = self.crowd.take_observations()
        problems += seen.breaches[:10]
        ended = {user for user, count in self.crowd.streams().items() if count != before[user]}
        if innocent := sorted(ended - (victims or set())):
            problems.append(f"{len(innocent)} streams of live pods were not resumed: {', '.join(innocent[:10])}")
        if victims is None and seen.copies:
            problems.append("a planned change has doubled messages")
        if seen.longest_pause_s > FAILURE_PAUSE_S:
            problems.append(f"a pause was longer than {FAILURE_PAUSE_S} s")

        print(f"        {what}: ready after {ready_s:.0f} s, at rest after {rested_s:.0f} s; {seen}")
        shares = self.shares()
        for measure in ("used", "idle", "rooms", "cpu_millicores"):
            print(f"            {measure}: {[share['load'][measure] for share in shares]}")
        print(f"            balancing: {', '.join(map(state_of, shares))}")
        print("".join(f"            {problem}\n" for problem in problems), end="", flush=True)
        self.problems += [f"{what}: {problem}" for problem in problems]

    @contextmanager
    def rollout(self, what: str, pods: int) -> Iterator[None]:
        before = {pod.uid for pod in self.release.pods().values()}
        with self.change(what, pods):
            yield
        require(not before & {pod.uid for pod in self.release.pods().values()}, f"{what} has not replaced all pods")

    def scale(self, pods: int) -> None:
        with self.change(f"{pods} pods", pods):
            self.release.kubectl("scale", f"statefulset/{NAME}", f"--replicas={pods}")

    def kill(self, pod: str, pods: int) -> None:
        sessions = self.sessions()
        victims = frozenset(user for user, node in sessions.items() if node == pod)
        require(len(victims) > len(sessions) / 10, f"{pod} has only {len(victims)} sessions")
        incarnation = self.release.status(pod)["node"]["incarnation"]

        with self.change(f"{pod} killed with {len(victims)} sessions", pods, victims):
            self.release.kill(pod)
            wait_until(f"{pod} is back", lambda: self.release.status(pod)["node"]["incarnation"] != incarnation)

    def sessions(self) -> dict[str, str]:
        """The pod with each user's session."""
        lines = self.release.althing(FIRST_POD, "session", "list", "--json").splitlines()
        return {session["jid"].partition("@")[0]: session["node"] for session in map(json.loads, lines)}

    def shares(self) -> list[Any]:
        """The load and the state of balancing of each pod that reports them, in the order of their names."""
        shares = self.release.status(FIRST_POD)["shares"]
        return sorted((share for share in shares if share["load"]), key=lambda share: share["name"])

    def await_rest(self, pods: int) -> None:
        last_unrest = time.monotonic()

        def has_rested() -> bool:
            nonlocal last_unrest
            quiet_since, last_unrest = last_unrest, time.monotonic()
            states = [state_of(share) for share in self.shares()]
            require(len(states) == pods and set(states) <= STATES_OF_REST, f"the pods report {states}")
            last_unrest = quiet_since
            return time.monotonic() - quiet_since >= REST_S

        wait_until("balancing rests", has_rested, interval_s=3)

    def check_spares(self, *measures: str) -> None:
        """Each spare must have some of these, and the replicas little work.

        Rest alone proves nothing: balancing that never starts rests too.
        """
        loads = [share["load"] for share in self.shares()]
        replicas, spares = loads[:3], loads[3:]
        for measure in measures:
            if not all(node[measure] for node in spares):
                self.problems.append(f"{len(loads)} pods: '{measure}' is 0 on a spare")
        if sum(node["used"] for node in replicas) > sum(node["used"] for node in loads) / 4:
            self.problems.append(f"{len(loads)} pods: the replicas have kept over a quarter of the busy clients")
        if any(node["rooms"] for node in replicas):
            self.problems.append(f"{len(loads)} pods: the replicas have kept rooms")
