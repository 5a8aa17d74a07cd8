"""A run behind a load balancer, in which a few users cause the traffic of many phones, for as long as is needed."""

import itertools

from day.actions import ANNOUNCEMENTS
from day.balanced_phone import BalancedPhone
from day.balancers import Balancer
from day.phone import Phone
from day.plan import Event, plan
from day.results import Load, Result
from day.run import SHOWN_ERRORS
from day.subject import Subject
from day.trial import Trial

# The load has no fixed end, so it is planned in rounds.
ROUND_S = 10


class BalancedTrial(Trial):
    def __init__(self, subject: Subject, load: Load, phones: int, balancer: Balancer) -> None:
        self._balancer = balancer
        super().__init__(subject, load, phones / load.users)
        # The ramp-up subscribes only to the announcements of these users.
        self._announcers = [event.user for event in self._events if event.action in ANNOUNCEMENTS]

    def _new_phone(self, user: int) -> Phone:
        return BalancedPhone(user, self._balancer, self._ledger)

    def _plan(self, start_s: float, end_s: float) -> list[Event]:
        events = plan(self._population, start_s, end_s, self._load.seed, self._ledger.speed)
        for index, event in enumerate(events):
            if event.action in ANNOUNCEMENTS:
                events[index] = event._replace(user=self._announcers[event.user % len(self._announcers)])
        return events

    async def _play_rounds(self) -> None:
        for start_s in itertools.count(0, ROUND_S):
            await self._play(self._plan(start_s, start_s + ROUND_S))

    async def _follow_up(self, result: Result) -> None:
        if result.errors:
            raise RuntimeError("\n".join(result.errors[:SHOWN_ERRORS]))
