"""Measures what quiet users feel beside accounts that send as fast as they can. `make bench-floods` runs it."""

import argparse
import contextlib
import multiprocessing
import select
import socket
import statistics
import time
from collections.abc import Iterator
from dataclasses import dataclass
from multiprocessing.connection import Connection

from lab import Server
from load import Crowd
from servers import BenchLab, enter_lab, report
from sessions import Session, in_parallel, register

QUIET_USERS = 50
QUIET_RATE = 50
LOGINS = 5
# Nodes that have just started need up to 20 s to learn how fast the store is without a queue.
MESSAGES_WARM_UP_S = 21
WARM_UP_S = 3
# A flood ends by itself after this time.
MAX_FLOOD_S = 300
# As large as an encrypted text.
TEXT = "x" * 700


@dataclass(frozen=True)
class Flood:
    """Each account repeats the stanza, in which `{to}` is another one of them. `mark` is in each result once."""

    accounts: int
    stanza: str
    mark: bytes


MESSAGE = f"<message to='{{to}}' type='chat'><body>{TEXT}</body></message>"
ITEM = f"<publish node='flood'><item id='one'><text xmlns='urn:example:flood'>{TEXT}</text></item></publish>"
FLOODS = {
    "none": Flood(0, "", b""),
    "messages": Flood(12, MESSAGE, b"<stanza-id"),
    "presence": Flood(12, "<presence><status>busy</status></presence>", b"<presence"),
    "archives": Flood(12, "<iq type='set' id='q'><query xmlns='urn:xmpp:mam:2'/></iq>", b"<fin"),
    "items": Flood(
        12, f"<iq type='set' id='p'><pubsub xmlns='http://jabber.org/protocol/pubsub'>{ITEM}</pubsub></iq>", b"result"
    ),
    "crowd": Flood(1000, MESSAGE, b"<stanza-id"),
}


def send(server: Server, flood: Flood, parent: Connection) -> None:
    """Floods until the parent writes. Tells it when the warm-up is over, and at last the results per second."""
    first = QUIET_USERS + 1
    sessions = in_parallel(lambda number: Session(server, number), range(first, first + flood.accounts))
    poller, streams, unsent = select.epoll(), {}, {}
    for number, session in enumerate(sessions):
        session.socket.setblocking(False)
        # The server would go on with a large buffer long after the end.
        session.socket.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 16_384)
        poller.register(session.socket, select.EPOLLIN | select.EPOLLOUT)
        streams[session.socket.fileno()] = (
            session,
            flood.stanza.format(to=sessions[number - 1].jid.decode()).encode() * 20,
        )
        unsent[session.socket.fileno()] = b""

    def run(seconds: float) -> float:
        start, results = time.monotonic(), 0
        while time.monotonic() < start + seconds and not parent.poll():
            for descriptor, events in poller.poll(0.1):
                session, stanzas = streams[descriptor]
                if events & select.EPOLLIN:
                    results += session.receive().count(flood.mark)
                if events & select.EPOLLOUT:
                    data = unsent[descriptor] or stanzas
                    unsent[descriptor] = data[session.socket.send(data) :]
            # Larger reads leave more of the processor to the server.
            time.sleep(0.005)
        return results / (time.monotonic() - start)

    parent.send(run(MESSAGES_WARM_UP_S if flood.stanza == MESSAGE else WARM_UP_S))
    parent.send(run(MAX_FLOOD_S))


@contextlib.contextmanager
def flooding(server: Server, flood: Flood) -> Iterator[Connection]:
    """Runs the flood in another process, so that it does not delay the quiet clients."""
    near, far = multiprocessing.Pipe()
    process = multiprocessing.get_context("fork").Process(target=send, args=(server, flood, far))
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


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("--only", nargs="+", choices=FLOODS, default=list(FLOODS), help="the floods")
    parser.add_argument("--nodes", type=int, default=3, help="nodes of Althing")
    parser.add_argument("--seconds", type=float, default=10, help="measured time for each flood")
    parser.add_argument("--baseline", help="another program to compare with")
    parser.add_argument("--postgres", action="store_true", help="use PostgreSQL as the store")
    options = parser.parse_args()
    enter_lab({})
    print("| program | flood | median, ms | p99, ms | login, ms | flood, per second |\n|---|---|---:|---:|---:|---:|")
    for program in [None, *filter(None, [options.baseline])]:
        with BenchLab.open("certs") as lab, contextlib.ExitStack() as stack:
            database = stack.enter_context(lab.start_postgres()) if options.postgres else None
            server = lab.start_althing(options.nodes, database, program)
            report("creating accounts")
            register(server, QUIET_USERS + 1 + max(FLOODS[name].accounts for name in options.only))
            for number, name in enumerate(options.only):
                if number:
                    # This ends what is left of the last flood.
                    lab.restart(server)
                cells = measure(server, FLOODS[name], options.seconds)
                print(f"| {'baseline' if program else 'this'} | {name} | {cells} |", flush=True)


if __name__ == "__main__":
    main()
