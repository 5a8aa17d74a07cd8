"""The load of `soak.py` beside chat messages: logins, chat rooms, and messages for absent users.

A visitor logs in, enters a room, talks with an occupant, leaves, passes through a room of its own, writes to an absent
user and logs out. An error or a missing message ends the benchmark.
"""

import collections
import concurrent.futures
import dataclasses
import itertools
import time
from xml.etree.ElementTree import ParseError

from harness.lab import Server
from harness.wait import TIMEOUT_S
from servers import report
from sessions import Session

ROOMS = 5
# The accounts of each room.
OCCUPANTS, VISITORS, ABSENT = 4, 10, 10
ACCOUNTS = ROOMS * (OCCUPANTS + VISITORS + ABSENT)
# In each room.
VISITS_PER_SECOND = 2
MESSAGES_FOR_ABSENT = 5
OWN_PRESENCE = r"code=.110"
# The login timeout follows the nodes' fast wall clock, so a login may time out after this many real seconds.
LOGIN_TIMEOUT_S = 2
LOGIN_RETRIES = 5


@dataclasses.dataclass
class Letter:
    """A message for an absent user."""

    account: int
    body: str
    sent: float


class Room:
    """A room with its accounts, whose numbers begin with `first`."""

    def __init__(self, server: Server, first: int) -> None:
        self.server, self.jid = server, f"room{first}@conference.{server.domain}"
        self.visitors = itertools.cycle(range(first + OCCUPANTS, first + OCCUPANTS + VISITORS))
        self.absent = range(first + OCCUPANTS + VISITORS, first + OCCUPANTS + VISITORS + ABSENT)
        self.visits = 0
        self.letters: collections.deque[Letter] = collections.deque()
        self.occupants = [log_in(server, account) for account in range(first, first + OCCUPANTS)]
        create(self.occupants[0], self.jid)
        for occupant in self.occupants[1:]:
            enter(occupant, self.jid)

    def visit(self) -> None:
        visitor = log_in(self.server, next(self.visitors))
        enter(visitor, self.jid)
        for speaker in (visitor, self.occupants[self.visits % OCCUPANTS]):
            body = f"<body>{speaker.user} in visit {self.visits}</body>"
            speaker.socket.sendall(f"<message to='{self.jid}' type='groupchat'>{body}</message>".encode())
            for listener in (visitor, *self.occupants):
                listener.ask("", body)
        leave(visitor, self.jid)
        own_room = f"visit{self.visits}-{self.jid}"
        create(visitor, own_room)
        leave(visitor, own_room)
        account, text = self.absent[self.visits % ABSENT], ""
        for number in range(MESSAGES_FOR_ABSENT):
            body = f"<body>letter {number} of visit {self.visits}</body>"
            text += f"<message to='user{account}@{self.server.domain}' type='chat'>{body}</message>"
            self.letters.append(Letter(account, body, time.monotonic()))
        visitor.ask(f"{text}<iq type='get' id='ping'><ping xmlns='urn:xmpp:ping'/></iq>", "id=.ping")
        visitor.close()
        self.visits += 1

    def run(self, seconds: float, valid_s: float) -> int:
        """Returns the number of visits. At the end, the absent users must get the messages of the last `valid_s`."""
        start = time.monotonic()
        while (now := time.monotonic()) < start + seconds:
            time.sleep(max(0, start + self.visits / VISITS_PER_SECOND - now))
            self.visit()
            while self.letters and self.letters[0].sent < now - valid_s:
                self.letters.popleft()
        for account in self.absent:
            oldest = time.monotonic() - valid_s
            client = log_in(self.server, account)
            for letter in self.letters:
                if letter.account == account and letter.sent > oldest:
                    client.ask("", letter.body)
            client.socket.close()
        return self.visits


def log_in(server: Server, account: int) -> Session:
    """Retries only a login that was slow enough to time out."""
    for _ in range(LOGIN_RETRIES):
        began = time.monotonic()
        try:
            return Session(server, account)
        except (ConnectionError, ParseError) as error:
            if not LOGIN_TIMEOUT_S <= (took_s := time.monotonic() - began) < TIMEOUT_S:
                raise
            report(f"retrying a login that failed after {took_s:.1f} s: {error}")
    return Session(server, account)


def enter(client: Session, room: str) -> None:
    muc = "<x xmlns='http://jabber.org/protocol/muc'/>"
    client.ask(f"<presence to='{room}/{client.user}'>{muc}</presence>", OWN_PRESENCE)


def create(client: Session, room: str) -> None:
    """XEP-0045 §10.1.2."""
    enter(client, room)
    query = "<query xmlns='http://jabber.org/protocol/muc#owner'><x xmlns='jabber:x:data' type='submit'/></query>"
    client.ask(f"<iq type='set' id='create' to='{room}'>{query}</iq>", "id=.create[^>]*>")


def leave(client: Session, room: str) -> None:
    client.ask(f"<presence to='{room}/{client.user}' type='unavailable'/>", OWN_PRESENCE)


def run_visits(server: Server, first: int, seconds: float, valid_s: float) -> int:
    """Runs all rooms with the accounts from `first` on. Returns the number of visits."""

    def run(number: int) -> int:
        # The visits of the rooms are spread over time.
        time.sleep(number / ROOMS / VISITS_PER_SECOND)
        return Room(server, first + number * ACCOUNTS // ROOMS).run(seconds, valid_s)

    # Unlike `in_parallel`, this reports the first failure while the other rooms still run.
    pool = concurrent.futures.ThreadPoolExecutor(ROOMS)
    rooms = [pool.submit(run, number) for number in range(ROOMS)]
    return sum(room.result() for room in concurrent.futures.as_completed(rooms))
