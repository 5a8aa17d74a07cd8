"""Who the users are, and what each does when. The plan depends only on its seed, not on a server."""

import enum
import random
from typing import NamedTuple

CONTACTS = 50
ROOM_MEMBERS = 10
# The messages in each archive before a run.
ARCHIVED = 200
# A phone stays active for this time after its last action.
AWAKE_S = 5
# From a push notification until the phone connects.
PUSH_DELAY_S = 1
# From the chat state to its text, and from the arrival of a text to its marker.
TYPING_S = READING_S = 2


class Action(enum.Enum):
    TEXT = enum.auto()
    ROOM_TEXT = enum.auto()
    OPEN_APP = enum.auto()
    PING = enum.auto()
    LOG_IN = enum.auto()
    FETCH_BUNDLE = enum.auto()
    FETCH_AVATAR = enum.auto()
    PUBLISH_BUNDLE = enum.auto()
    PUBLISH_DEVICES = enum.auto()
    PUBLISH_AVATAR = enum.auto()


# For each user.
PER_HOUR = {
    Action.TEXT: 10,
    Action.ROOM_TEXT: 1,
    Action.OPEN_APP: 4,
    Action.PING: 6,
    Action.LOG_IN: 0.25,
    Action.FETCH_BUNDLE: 1,
    Action.FETCH_AVATAR: 1,
    Action.PUBLISH_BUNDLE: 0.2,
    Action.PUBLISH_DEVICES: 0.02,
    Action.PUBLISH_AVATAR: 0.02,
}


class Event(NamedTuple):
    at_s: float
    action: Action
    user: int
    # A contact, or another member of the room.
    peer: int


class Population:
    """Users have numbers. Each has one phone, mutual contacts, and one room."""

    def __init__(self, size: int, archived: int = ARCHIVED) -> None:
        self.size, self.archived = size, archived
        self._distances = random.Random(0).sample(range(1, size // 2), CONTACTS // 2)

    def contacts(self, user: int) -> list[int]:
        return [(user + sign * distance) % self.size for distance in self._distances for sign in (1, -1)]


def room_members(user: int) -> range:
    first = user - user % ROOM_MEMBERS
    return range(first, first + ROOM_MEMBERS)


def is_sleeper(user: int) -> bool:
    """Whether the phone closes its connection in the background, as on iOS."""
    return user % 2 == 1


def plan(population: Population, start_s: float, end_s: float, seed: int, speed: float = 1) -> list[Event]:
    """Each action happens `speed` times as often as its rate says, but at least once, at random times."""
    chance, events = random.Random(f"{seed} {start_s:g}"), []
    everybody = range(population.size)
    connected = [user for user in everybody if not is_sleeper(user)]
    for action, rate in PER_HOUR.items():
        for _ in range(max(1, round(speed * rate * population.size * (end_s - start_s) / 3600))):
            user = chance.choice(connected if action is Action.PING else everybody)
            peers = room_members(user) if action is Action.ROOM_TEXT else population.contacts(user)
            peer = chance.choice([peer for peer in peers if peer != user])
            events.append(Event(chance.uniform(start_s, end_s), action, user, peer))
    return sorted(events, key=lambda event: event.at_s)
