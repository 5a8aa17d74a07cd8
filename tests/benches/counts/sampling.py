"""Separates the counts of an act from those of the nodes' background work.

An act is repeated, one at a time, each in its own window. Background work can only add to a window's counts, so the low
counts of a series are the act's. Windows of the same length without an act show what remains on a busy machine.
"""

import dataclasses
import math
import random
import time
from collections.abc import Iterator
from typing import NamedTuple

from counts.acts import Act, Users
from counts.counters import TERMS, UNTRACED, Counts, Tracer, read_metrics
from counts.deployment import Deployment

# Periodic work starts at multiples of this time on the boot clock (cluster/src/tick.rs).
TICK_S = 0.25
# A window starts just after a tick, and ends before the next one if its act is quick enough.
WINDOW_START_S, WINDOW_END_S = 0.003, 0.22
# A window includes the work that the nodes defer to share it with later acts, such as commit notices.
DEFERRED_S = 0.11
# Just longer than the nodes collect acknowledgements (server/engine/src/routing/messages/inbox_acks.rs).
LEAD_IN_S = 0.52
# The time to read the metrics before a window.
METRICS_S = 0.07
# The first repetitions fill caches and grow buffers.
WARM_UP = 2
MAX_ELECTIONS = 5
IDLE = Act(lambda _: None)


def _now() -> float:
    return time.clock_gettime(time.CLOCK_BOOTTIME)


def _sleep_until(moment: float) -> None:
    time.sleep(max(moment - _now(), 0))


def _choose_tick(lead_s: float) -> float:
    """The next tick that is at least `lead_s` away. Skipping some keeps a periodic job out of most windows."""
    skipped = random.choice([0, 0, 1])
    return (math.ceil((_now() + lead_s) / TICK_S) + skipped) * TICK_S


class Window(NamedTuple):
    counts: Counts
    # From the tick to the end.
    duration_s: float


@dataclasses.dataclass
class Series:
    """The counts of the windows with an act, and of those without."""

    acts: list[Counts] = dataclasses.field(default_factory=list)
    idle: list[Counts] = dataclasses.field(default_factory=list)

    def ranked(self, rank: int) -> Counts:
        """The value of each count that has `rank` lower ones among the acts."""
        return _ranked(self.acts, rank)

    def without_background(self, rank: int, idle_rank: int) -> Counts:
        background = _ranked(self.idle, idle_rank)
        return {name: max(count - background[name], 0) for name, count in self.ranked(rank).items()}


def _ranked(windows: list[Counts], rank: int) -> Counts:
    return {name: sorted(window[name] for window in windows)[rank] for name in windows[0]}


class Meter:
    """Performs acts on a deployment, and counts them."""

    def __init__(self, deployment: Deployment, tracer: Tracer = UNTRACED) -> None:
        self._deployment = deployment
        self._tracer = tracer
        self._place_users()

    def repeat(self, act: Act, idle_from: int = 0) -> Iterator[Series]:
        """Yields the series after each repetition, without end. After `idle_from` of them, idle windows are added.

        A new leader changes the counts, so the series then starts again.
        """
        for _ in range(MAX_ELECTIONS):
            self._warm_up(act)

            series = Series()
            while True:
                window = self._count_act(act)
                series.acts.append(window.counts)
                if len(series.acts) > idle_from:
                    series.idle.append(self._count(IDLE, window.duration_s).counts)
                if self._terms != self._terms_at_placement:
                    break
                yield series

            self._place_users()
        raise AssertionError("the leaders keep changing")

    def _place_users(self) -> None:
        self._terms = self._terms_at_placement = read_metrics(self._deployment.nodes)[TERMS]
        self._users = Users(self._deployment.roles())

    def _warm_up(self, act: Act) -> None:
        if act.set_up:
            act.set_up(self._users)
        self._users.catch_up()

        for _ in range(WARM_UP):
            self._prepare(act)
            act.perform(self._users)

    def _prepare(self, act: Act) -> None:
        self._deployment.settle()
        if act.prepare:
            act.prepare(self._users)
            self._deployment.settle()

    def _count_act(self, act: Act) -> Window:
        self._prepare(act)
        # After writing acknowledgements, a node collects once more. That would store the next lead-in too early.
        time.sleep(LEAD_IN_S if act.lead_in else DEFERRED_S)
        return self._count(act, WINDOW_END_S)

    def _count(self, act: Act, min_duration_s: float) -> Window:
        nodes = self._deployment.nodes
        tick = _choose_tick(LEAD_IN_S if act.lead_in else METRICS_S)

        if act.lead_in:
            _sleep_until(tick - LEAD_IN_S)
            act.lead_in(self._users)
        _sleep_until(tick - METRICS_S)
        before = read_metrics(nodes)

        _sleep_until(tick + WINDOW_START_S)
        self._deployment.settle()
        before |= self._tracer.read(nodes)

        act.perform(self._users)
        self._deployment.settle()
        _sleep_until(max(_now() + DEFERRED_S, tick + min_duration_s))
        duration_s = _now() - tick

        self._deployment.settle()
        after = self._tracer.read(nodes) | read_metrics(nodes)
        self._terms = after.pop(TERMS)
        return Window({name: after[name] - before[name] for name in after}, duration_s)
