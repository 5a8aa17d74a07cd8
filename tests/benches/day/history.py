"""The messages that the archives have before a run.

Retention counts in days. So each of the first days has as many messages as the archives gain in a second of the load,
and a run lets a day expire for each of its seconds. The times are fixed, so a prepared store does not age.

In the steady state, a sweep deletes from each account the messages of a whole sweep interval. So messages expire in
batches of that size, and a run that is shorter than the interval affects only its share of the accounts.
"""

import datetime
import itertools
import math
import time
from collections.abc import Iterator
from typing import NamedTuple

from day import stanzas
from day.plan import CONTACTS, PER_HOUR, Action, Population

# A login fetches so many of them.
MISSED = 20
FIRST_DAY_MS = int(datetime.datetime(2020, 1, 1, tzinfo=datetime.UTC).timestamp()) * 1000
DAY_MS = 86_400_000
# The days that can expire, and so the seconds of the longest run.
EXPIRING_DAYS = 1800
CONTENTS = (stanzas.text, stanzas.receipt, stanzas.marker)
# Each message of the load enters two archives.
PER_USER_AND_DAY = PER_HOUR[Action.TEXT] * len(CONTENTS) * 2 / 3600
# A prime, which scatters the accounts that expire on the same day.
STRIDE = 1_000_003
# Althing hurries after a change of the retention period. With the messages of more seconds than this, it would
# delete in larger steps than in the steady state.
MAX_EXPIRY_STEP_S = 240


class Archived(NamedTuple):
    user: int
    position: int
    sender: int
    millis: int
    xml: str


def sweep_interval_s(population: Population) -> int:
    """As in server/services/src/retention.rs."""
    return 60 * min(max(round(population.size / 1000), 1), 10)


def expiry_steps(population: Population, seconds: float) -> Iterator[tuple[float, float]]:
    """Divides a run into periods with one sweep each. A remainder of less than a minute joins the last period."""
    starts = range(0, max(1, int(seconds) - 59), min(sweep_interval_s(population), MAX_EXPIRY_STEP_S))
    return itertools.pairwise([*starts, seconds])


def millis_of(population: Population, user: int, position: int) -> int:
    interval = sweep_interval_s(population)
    batch = position // round(interval * PER_USER_AND_DAY)
    day = min(batch * interval + user * STRIDE % interval, EXPIRING_DAYS)
    return FIRST_DAY_MS + day * DAY_MS + position


def stamp(millis: int) -> str:
    return time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(millis // 1000))


def messages(population: Population) -> Iterator[Archived]:
    """In the order of their arrival. Each is in the archive of its receiver."""
    rosters = [population.contacts(user) for user in range(population.size)]
    for position in range(population.archived):
        turn, kind = divmod(position, len(CONTENTS))
        for user, contacts in enumerate(rosters):
            sender, id = contacts[turn % CONTACTS], f"old-{user}-{position}"
            addresses = f"from='{stanzas.jid(sender)}/{stanzas.RESOURCE}' to='{stanzas.jid(user)}'"
            xml = f"<message xmlns='jabber:client' {addresses} type='chat' id='{id}'>{CONTENTS[kind](id)}</message>"
            yield Archived(user, position, sender, millis_of(population, user, position), xml)


def expiry_limit(seconds: float) -> int:
    """The messages before this millisecond expire in a run of this length."""
    return FIRST_DAY_MS + (math.ceil(seconds) - 1) * DAY_MS + 1000


def retention_days(seconds: float) -> int:
    return int(time.time() * 1000 - expiry_limit(seconds)) // DAY_MS
