"""Measures what quiet users feel beside accounts that send as fast as they can. `make bench-floods` runs it."""

import argparse
import contextlib
import multiprocessing
import select
import socket
import statistics
import string
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from multiprocessing.connection import Connection

from harness.lab import Server
from load import Crowd
from servers import BenchLab, enter_lab, metric, report
from sessions import THREADS, Session, in_parallel, register

QUIET_USERS = 50
QUIET_RATE = 50
LOGINS = 5
FIRST_FLOODER = QUIET_USERS + 1
RECEIVERS = 200
# In this time the accounts use up their bursts, and the nodes find the size of their windows.
WARM_UP_S = 8
# A flood ends by itself after this time.
MAX_FLOOD_S = 300
# As large as an encrypted text.
TEXT = "x" * 700
MUC = "http://jabber.org/protocol/muc"
PUBSUB = "http://jabber.org/protocol/pubsub"
ROOM = "flood@conference.althing.test"


@dataclass(frozen=True)
class Flood:
    """Each account repeats the stanza, to the session `{to}` of another `{account}`. `mark` is in each result once."""

    accounts: int
    stanza: str
    mark: bytes
    # Makes further sessions, its second argument, receive the flood. Each copy then counts as a result.
    connect: Callable[[list[Session], list[Session]], None] | None = None

    @property
    def is_large(self) -> bool:
        """Whether the stanza needs several reads."""
        return len(self.stanza) > 1 << 16

    @property
    def numbers(self) -> range:
        """The accounts that flood, and then those that only receive."""
        return range(FIRST_FLOODER, FIRST_FLOODER + self.accounts + (RECEIVERS if self.connect else 0))


def send_and_wait(session: Session, stanzas: str) -> None:
    session.ask(f"{stanzas}<iq type='get' id='done'><ping xmlns='urn:xmpp:ping'/></iq>", "id=.done")


def bare(session: Session) -> str:
    return session.jid.decode().partition("/")[0]


def subscribe_to_presence(senders: list[Session], receivers: list[Session]) -> None:
    requests = "".join(f"<presence type='subscribe' to='{bare(sender)}'/>" for sender in senders)
    approvals = "".join(f"<presence type='subscribed' to='{bare(receiver)}'/>" for receiver in receivers)
    in_parallel(lambda receiver: send_and_wait(receiver, requests), receivers)
    in_parallel(lambda sender: send_and_wait(sender, approvals), senders)


def subscribe_to_items(senders: list[Session], receivers: list[Session]) -> None:
    def subscribe(receiver: Session) -> None:
        request = f"<pubsub xmlns='{PUBSUB}'><subscribe node='flood' jid='{bare(receiver)}'/></pubsub>"
        for sender in senders:
            receiver.ask(f"<iq type='set' id='sub' to='{bare(sender)}'>{request}</iq>", "id=.sub")

    subscribe_to_presence(senders, receivers)
    in_parallel(lambda sender: sender.ask(PUBLICATION, "<publish"), senders)
    in_parallel(subscribe, receivers)


def enter_room(senders: list[Session], receivers: list[Session]) -> None:
    for session in senders + receivers:
        session.ask(f"<presence to='{ROOM}/{session.user}'><x xmlns='{MUC}'/></presence>", "<subject")
        if session is senders[0]:
            form = f"<query xmlns='{MUC}#owner'><x xmlns='jabber:x:data' type='submit'/></query>"
            session.ask(f"<iq type='set' id='open' to='{ROOM}'>{form}</iq>", "id=.open")


MESSAGE = f"<message to='{{to}}' type='chat'><body>{TEXT}</body></message>"
ITEM = f"<publish node='flood'><item id='one'><text xmlns='urn:example:flood'>{TEXT}</text></item></publish>"
PUBLICATION = f"<iq type='set' id='p'><pubsub xmlns='{PUBSUB}'>{ITEM}</pubsub></iq>"
PRESENCE = "<presence><status>busy</status></presence>"
# Each nearly fills the default limits. The server writes the first three four to six times as long as they arrive.
EXPENSIVE_CONTENTS = [
    f"<![CDATA[{'&' * 260_000}]]>",
    ('<a b="' + "'" * 65_000 + '"/>') * 4,
    f"<a xmlns:n='{'n' * 256}'>{'<n:a/>' * 4_090}</a>",
    ("<a" + "".join(f" {letter}=''" for letter in string.ascii_lowercase[:12]) + "/>") * 4_050,
    ("<a>x" * 62 + "</a>x" * 62) * 66,
    "&lt;" * 65_000,
    ">" * 260_000,
]


def expensive_messages(kind: str) -> str:
    start = f"<message to='{{account}}' type='{kind}'><body>large</body><x xmlns='urn:example:flood'>"
    return "".join(f"{start}{content}</x></message>" for content in EXPENSIVE_CONTENTS)


FLOODS = {
    "none": Flood(0, "", b""),
    "messages": Flood(12, MESSAGE, b"<stanza-id"),
    "expensive": Flood(6, expensive_messages("chat"), b"<body>"),
    # The store does not slow these down.
    "expensive-unstored": Flood(6, expensive_messages("headline"), b"<body>"),
    "presence": Flood(12, PRESENCE, b"<presence"),
    "archives": Flood(12, "<iq type='set' id='q'><query xmlns='urn:xmpp:mam:2'/></iq>", b"<fin"),
    "items": Flood(12, PUBLICATION, b"result"),
    "logins": Flood(1, "", b""),
    "room": Flood(
        12, f"<message to='{ROOM}' type='groupchat'><body>{TEXT}</body></message>", b"<stanza-id", enter_room
    ),
    "crowd": Flood(1000, MESSAGE, b"<stanza-id"),
    # These come last, because their subscriptions stay.
    "contacts": Flood(12, PRESENCE, b"<presence", subscribe_to_presence),
    "subscribers": Flood(12, PUBLICATION, b"<event", subscribe_to_items),
}


def log_in_repeatedly(server: Server, _: Flood, parent: Connection) -> None:
    """As `send`, with logins of one account on several connections."""

    def run(seconds: float) -> float:
        start, logins = time.monotonic(), 0
        while time.monotonic() < start + seconds and not parent.poll():
            Session(server, FIRST_FLOODER).close()
            logins += 1
        return logins / (time.monotonic() - start)

    for seconds in (WARM_UP_S, MAX_FLOOD_S):
        parent.send(sum(in_parallel(run, [seconds] * THREADS)))


def send(server: Server, flood: Flood, parent: Connection) -> None:
    """Floods until the parent writes. Tells it when the warm-up is over, and at last the results per second."""
    sessions = in_parallel(lambda number: Session(server, number), flood.numbers)
    if flood.connect:
        flood.connect(sessions[: flood.accounts], sessions[flood.accounts :])
    poller, streams, unsent = select.epoll(), {}, {}

    def add(number: int, session: Session) -> None:
        session.socket.setblocking(False)
        # The server would go on with a large buffer long after the end.
        session.socket.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 262_144 if flood.is_large else 16_384)
        poller.register(session.socket, select.EPOLLIN | (select.EPOLLOUT if number < flood.accounts else 0))
        stanza = flood.stanza.format(to=sessions[number - 1].jid.decode(), account=bare(sessions[number - 1])).encode()
        streams[session.socket.fileno()] = (number, session, memoryview(stanza * (1 if flood.is_large else 20)))
        unsent[session.socket.fileno()] = memoryview(b"")

    for number, session in enumerate(sessions):
        add(number, session)

    def run(seconds: float) -> float:
        start, results = time.monotonic(), 0
        while time.monotonic() < start + seconds and not parent.poll():
            for descriptor, events in poller.poll(0.1):
                number, session, stanzas = streams[descriptor]
                try:
                    if events & select.EPOLLIN:
                        results += session.receive().count(flood.mark)
                    if events & select.EPOLLOUT:
                        data = unsent[descriptor] or stanzas
                        unsent[descriptor] = data[session.socket.send(data) :]
                except ConnectionError:
                    # A few large stanzas overflow the outbox of their recipient.
                    if not flood.is_large:
                        raise
                    session.socket.close()
                    add(number, Session(server, flood.numbers[number]))
            # Larger reads leave more of the processor to the server.
            if not flood.is_large:
                time.sleep(0.005)
        return results / (time.monotonic() - start)

    parent.send(run(WARM_UP_S))
    parent.send(run(MAX_FLOOD_S))


@contextlib.contextmanager
def flooding(server: Server, flood: Flood) -> Iterator[Connection]:
    """Runs the flood in another process, so that it does not delay the quiet clients."""
    near, far = multiprocessing.Pipe()
    target = log_in_repeatedly if flood is FLOODS["logins"] else send
    process = multiprocessing.get_context("fork").Process(target=target, args=(server, flood, far))
    process.start()
    far.close()
    try:
        near.recv()
        yield near
    finally:
        process.kill()
        process.join()


def login_ms(server: Server) -> float:
    start = time.monotonic()
    session = Session(server, QUIET_USERS)
    duration = time.monotonic() - start
    session.close()
    return duration * 1000


def measure(server: Server, flood: Flood, seconds: float) -> str:
    """Returns the cells of a row."""
    with (
        contextlib.closing(Crowd(server, QUIET_USERS, has_management=False)) as quiet,
        flooding(server, flood) as child,
    ):
        result = quiet.run_open(QUIET_RATE, seconds)
        login = statistics.median(login_ms(server) for _ in range(LOGINS))
        child.send(None)
        return f"{result.percentile_ms(50):,.1f} | {result.percentile_ms(99):,.1f} | {login:,.0f} | {child.recv():,.0f}"


def lost_leases(server: Server) -> float:
    """How often a node's lease has expired. A single server has none."""
    return metric(server, "althing_cluster_suspensions_total") if len(server.endpoints) > 1 else 0


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("--only", nargs="+", choices=FLOODS, default=list(FLOODS), help="the floods")
    parser.add_argument("--nodes", type=int, default=3, help="nodes of Althing")
    parser.add_argument("--seconds", type=float, default=10, help="measured time for each flood")
    parser.add_argument("--baseline", help="another program to compare with")
    parser.add_argument("--postgres", action="store_true", help="use PostgreSQL as the store")
    options = parser.parse_args()
    enter_lab({})
    print("| program | flood | median, ms | p99, ms | login, ms | flood, per second | lost leases |")
    print("|---|---|---:|---:|---:|---:|---:|")
    has_failed = False
    for program in [None, *filter(None, [options.baseline])]:
        with BenchLab.open("certs") as lab, contextlib.ExitStack() as stack:
            database = stack.enter_context(lab.start_postgres()) if options.postgres else None
            server = lab.start_althing(options.nodes, database, program)
            report("creating accounts")
            register(server, max(FLOODS[name].numbers.stop for name in options.only))
            for number, name in enumerate(options.only):
                if number:
                    # This ends what is left of the last flood.
                    lab.restart(server)
                lost_before = lost_leases(server)
                try:
                    cells = measure(server, FLOODS[name], options.seconds)
                except (OSError, EOFError) as error:
                    report(f"a client has failed: {error!r:.300}")
                    cells = "failed | | |"
                    has_failed |= not program
                lost = lost_leases(server) - lost_before
                has_failed |= lost > 0 and not program
                print(f"| {'baseline' if program else 'this'} | {name} | {cells} | {lost:.0f} |", flush=True)
    if has_failed:
        raise SystemExit("a flood has disconnected a client or cost a node its lease")


if __name__ == "__main__":
    main()
