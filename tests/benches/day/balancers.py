"""Load balancers, which choose a pod for each connection. Their list of endpoints may grow."""

import abc
import itertools
import random

from harness.endpoint import Endpoint

# A phone that sleeps connects about this often in an hour, and changes between Wi-Fi and mobile data once.
CONNECTIONS_PER_ADDRESS = 30


class Balancer(abc.ABC):
    def __init__(self, endpoints: list[Endpoint]) -> None:
        self.endpoints = endpoints

    @abc.abstractmethod
    def choose(self, user: int) -> Endpoint:
        """The pod for the next connection of this user's phone."""


class RoundRobin(Balancer):
    def __init__(self, endpoints: list[Endpoint]) -> None:
        super().__init__(endpoints)
        self._connections = itertools.count()

    def choose(self, user: int) -> Endpoint:
        return self.endpoints[next(self._connections) % len(self.endpoints)]


class Affinity(Balancer):
    """Gives each client address its own pod.

    A session lasts for hours, so a phone no longer has the address from which it first logged in.
    """

    def __init__(self, endpoints: list[Endpoint]) -> None:
        super().__init__(endpoints)
        self._chance = random.Random(0)
        self._pod_by_user: dict[int, Endpoint] = {}

    def choose(self, user: int) -> Endpoint:
        if user not in self._pod_by_user:
            self._pod_by_user[user] = self._chance.choice(self.endpoints)
            return self.endpoints[user % len(self.endpoints)]

        if self._chance.randrange(CONNECTIONS_PER_ADDRESS) == 0:
            self._pod_by_user[user] = self._chance.choice(self.endpoints)
        return self._pod_by_user[user]


BALANCERS: dict[str, type[Balancer]] = {"round-robin": RoundRobin, "affinity": Affinity}
