"""What a post costs in a channel when a fifth of the members read it, and how it affects a chat. Needs root."""

# Each reader responds immediately with a marker (XEP-0333), as Conversations and Monal do in a members-only room.
# Althing runs on three nodes. ejabberd runs on one, which costs it less, and only with the smallest channel.

import argparse
import contextlib
import dataclasses
import http.client
import json
import multiprocessing
import re
import select
import statistics
import sys
import time
from collections.abc import Callable
from multiprocessing.connection import Connection

from harness.api import PORT as API_PORT
from harness.wait import TIMEOUT_S
from servers import DATABASE_PACKAGES, BenchLab, Database, administer, enter_lab, metric, report
from sessions import ERROR, Session, in_parallel
from subscribers import BODY, EJABBERD, EMBEDDED, IDLE_INTERVAL_S, MUC, POSTGRES, ROOM_MODULES, Subject
from table import markdown

NODES = 3
MEMBERS_PER_READER = 5
# The author and the two users who chat have the highest numbers.
OTHER_USERS = 3
CHAT_INTERVAL_S = 0.01
CHAT_ALONE_S = 3
STANZA_ID = re.compile(rb"<stanza-id [^>]*?\bid=['\"]([^'\"]+)")
STORE_WRITES = 'althing_storage_duration_seconds_count{op="write"}'


@dataclasses.dataclass
class Result:
    """The first four figures are for one post."""

    cpu_ms: float
    kilobytes: float
    archive_rows: float
    store_writes: float | None
    chat_alone_p99_ms: float
    chat_beside_p99_ms: float


class Channel:
    """A members-only room whose readers are online and have joined."""

    def __init__(self, subject: Subject, members: int) -> None:
        self.subject = subject
        self.readers = subject.sessions[: members // MEMBERS_PER_READER]
        self.author = subject.sessions[-1]
        self.posts = 0
        self.received_bytes = 0

        self.room = subject.create_room(f"channel{members}", members_only="true", anonymous="false")
        present = [session.user for session in (self.author, *self.readers)]
        absent = [f"absent{number}" for number in range(members - len(present))]
        if subject.key:
            in_parallel(self._create_account, absent)
        in_parallel(self._add_member, present + absent)

        for session in (self.author, *self.readers):
            session.ask(f"<presence to='{self.room}/{session.user}'><x xmlns='{MUC}'/></presence>", "<subject")

    def _create_account(self, user: str) -> None:
        """Without a password, whose hash would make the preparation slow."""
        server = self.subject.server
        headers = {"Authorization": f"Bearer {self.subject.key}", "Content-Type": "application/json"}
        with contextlib.closing(http.client.HTTPConnection(server.endpoints[0].address, API_PORT)) as connection:
            connection.request("PUT", f"/v1/users/{user}@{server.domain}", json.dumps({}), headers)
            response = connection.getresponse()
            assert response.status == 200, response.read()

    def _add_member(self, user: str) -> None:
        name, _, service = self.room.partition("@")
        jid = f"{user}@{self.subject.server.domain}"
        self.subject.command("set_room_affiliation", name=name, service=service, jid=jid, affiliation="member")

    def _receive(self, handle: Callable[[Session], None], is_done: Callable[[], bool]) -> None:
        """Reads for all occupants, until the condition holds and nothing more arrives."""
        sessions = {session.socket.fileno(): session for session in (self.author, *self.readers)}
        with select.epoll() as poller:
            for descriptor in sessions:
                poller.register(descriptor, select.EPOLLIN)

            while ready := poller.poll(IDLE_INTERVAL_S if is_done() else TIMEOUT_S):
                for descriptor, _ in ready:
                    session = sessions[descriptor]
                    chunk = session.receive()
                    assert not ERROR.search(chunk), chunk
                    self.received_bytes += len(chunk)
                    session.unread += chunk
                    handle(session)
                    session.unread = session.unread.rpartition(b"</message>")[2]
        assert is_done(), "a reader has not got the post, or the echo of its marker"

    def post(self) -> None:
        """Returns when each reader has read the post, and has got the echo of its marker."""
        self.posts += 1
        unconfirmed = set(self.readers)

        def handle(session: Session) -> None:
            marker = f"read-{self.posts}-{session.user}-"
            for stanza in session.unread.split(b"</message>")[:-1]:
                if marker.encode() in stanza:
                    unconfirmed.discard(session)
                elif BODY.encode() in stanza and session in unconfirmed and (found := STANZA_ID.search(stanza)):
                    session.socket.sendall(
                        f"<message to='{self.room}' type='groupchat' id='{marker}'><store xmlns='urn:xmpp:hints'/>"
                        f"<displayed xmlns='urn:xmpp:chat-markers:0' id='{found[1].decode()}'/></message>".encode()
                    )

        message = f"<message to='{self.room}' type='groupchat' id='{self.posts}'><body>{BODY}</body></message>"
        self.author.socket.sendall(message.encode())
        self._receive(handle, lambda: not unconfirmed)

    def count_archive(self) -> int:
        page = "<set xmlns='http://jabber.org/protocol/rsm'><max>0</max></set>"
        query = f"<iq type='set' id='count' to='{self.room}'><query xmlns='urn:xmpp:mam:2'>{page}</query></iq>"
        return int(self.author.ask(query, r"<count>(\d+)</count>.*</iq>")[1])

    def totals(self) -> tuple[float, ...]:
        """The counts behind the first four figures of a result, once the servers are idle."""
        rows = self.count_archive()
        self.subject.settle()
        writes = metric(self.subject.server, STORE_WRITES) if self.subject.key else 0
        return sum(self.subject.cpu_s()) * 1000, self.received_bytes / 1000, rows, writes


def chat(sender: Session, recipient: Session, parent: Connection) -> None:
    """Sends messages until the parent process asks for their latencies."""
    message = f"<message to='{recipient.jid.decode()}' type='chat'><body>hello</body></message>".encode()
    latencies_ms = []
    while not parent.poll(CHAT_INTERVAL_S):
        began = time.monotonic()
        sender.socket.sendall(message)
        recipient.ask("", "</message>")
        latencies_ms.append((time.monotonic() - began) * 1000)
    parent.send(latencies_ms)


def chat_p99_ms(subject: Subject, meanwhile: Callable[[], object]) -> float:
    """The chat has its own process, so that it does not wait for the readers' interpreter."""
    ours, theirs = multiprocessing.Pipe()
    process = multiprocessing.get_context("fork").Process(
        target=chat, args=(*subject.sessions[-OTHER_USERS:-1], theirs), daemon=True
    )
    process.start()
    theirs.close()

    meanwhile()
    ours.send(None)
    latencies_ms: list[float] = ours.recv()
    process.join()
    return statistics.quantiles(latencies_ms, n=100, method="inclusive")[-1]


def measure(subject: Subject, members: int, posts: int) -> Result:
    channel = Channel(subject, members)

    def post_all() -> None:
        for _ in range(posts):
            channel.post()

    # The first post creates the readers' positions.
    channel.post()
    before = channel.totals()
    post_all()
    cpu_ms, kilobytes, rows, writes = ((end - start) / posts for start, end in zip(before, channel.totals()))

    alone = chat_p99_ms(subject, lambda: time.sleep(CHAT_ALONE_S))
    beside = chat_p99_ms(subject, post_all)
    return Result(cpu_ms, kilobytes, rows, writes if subject.key else None, alone, beside)


def start(lab: BenchLab, name: str, postgres: Database, members: int) -> Subject:
    users = members // MEMBERS_PER_READER + OTHER_USERS
    if name == EJABBERD:
        database = postgres.create_another("ejabberd")
        return Subject(lab.start_ejabberd(database, True, ROOM_MODULES), users, database)

    store = postgres.create_another(f"althing{members}") if name == POSTGRES else None
    server = lab.start_althing(NODES, store, has_api=True)
    return Subject(server, users, store, administer(server, "api-key create", "bench", "--scope", "all").strip())


def row(name: str, members: int, result: Result) -> list[str]:
    figures = ["–" if figure is None else f"{figure:,.1f}" for figure in dataclasses.astuple(result)]
    return [name, f"{members:,}", *figures]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("--members", type=int, nargs="+", default=[500, 5000], help="the sizes of the channels")
    parser.add_argument("--posts", type=int, default=10, help="the posts in each measurement")
    arguments = parser.parse_args()

    runs = [(name, members) for name in (EMBEDDED, POSTGRES) for members in arguments.members]
    runs.append((EJABBERD, min(arguments.members)))
    rows = []
    enter_lab(DATABASE_PACKAGES)
    with BenchLab.open("certs") as lab, lab.start_postgres() as postgres:
        for name, members in runs:
            try:
                with contextlib.closing(start(lab, name, postgres, members)) as subject:
                    rows.append(row(name, members, measure(subject, members, arguments.posts)))
            except (AssertionError, OSError):
                print(lab.log_ends(), file=sys.stderr)
                raise
            report("; ".join(rows[-1]))

    columns = ["members", "CPU, ms", "sent, kB", "archive rows", "store writes", "chat's p99, ms", "beside posts, ms"]
    print(markdown(columns, rows))


if __name__ == "__main__":
    main()
