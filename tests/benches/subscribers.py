"""What a room's message costs with subscribers (MucSub) beside ejabberd, and without them beside a baseline.

Needs root. All subscribers are online, and each message is stored in the archive of each of them.
"""

import argparse
import contextlib
import dataclasses
import http.client
import itertools
import json
import select
import statistics
import sys
import time

from harness.api import PORT as API_PORT
from harness.lab import Server
from harness.wait import TIMEOUT_S
from servers import DATABASE_PACKAGES, BenchLab, Database, administer, enter_lab, report, stop
from sessions import ERROR, Session, in_parallel, register
from usage import cpu_s

MUC = "http://jabber.org/protocol/muc"
NODE = "urn:xmpp:mucsub:nodes:messages"
BODY = "x" * 100
# Each copy of a message has this text once.
MARK = b"</body>"
# The maximum number of messages that have not reached everyone.
IN_FLIGHT = 4
# The maximum number of users in ejabberd's `subscribe_room_many`.
BATCH = 50
# The servers have finished their background writes when they use less than this share of a core.
IDLE_SHARE = 0.05
IDLE_INTERVAL_S = 0.25
MAX_SETTLE_S = 5
OCCUPANTS = 50
ROUNDS = 3
EMBEDDED, POSTGRES, EJABBERD = "Althing, embedded", "Althing, PostgreSQL", "ejabberd, PostgreSQL"
ROOM_MODULES = {"muc": "max_users: 5000, default_room_options: {mam: true, max_users: 5000}", "muc_admin": ""}
_addresses = (f"127.0.2.{number}" for number in itertools.count(1))


@dataclasses.dataclass
class Cost:
    """Processor times in microseconds for a message."""

    server: float
    database: float
    messages: int

    @property
    def total(self) -> float:
        return self.server + self.database


class Subject:
    """A server with its users, who stay online."""

    def __init__(self, server: Server, users: int, database: Database | None = None, key: str = "") -> None:
        self.server, self.database, self.key = server, database, key
        register(server, users)
        self.sessions = in_parallel(lambda number: Session(server, number), range(users))

    def command(self, command: str, /, **arguments: object) -> None:
        connection = http.client.HTTPConnection(self.server.endpoints[0].address, API_PORT, timeout=TIMEOUT_S)
        with contextlib.closing(connection):
            headers = {"Authorization": f"Bearer {self.key}"} if self.key else {}
            connection.request("POST", f"/api/{command}", json.dumps(arguments), headers)
            response = connection.getresponse()
            assert response.status == 200, (command, response.read())

    def create_room(self, name: str, **options: str) -> str:
        service = f"conference.{self.server.domain}"
        listed = [{"name": option, "value": value} for option, value in (options | {"persistent": "true"}).items()]
        self.command("create_room_with_opts", name=name, service=service, host=self.server.domain, options=listed)
        return f"{name}@{service}"

    def subscribed_room(self, size: int) -> str:
        room = self.create_room(f"subscribed{size}", allow_subscription="true")
        users = [{"jid": f"{it.user}@{self.server.domain}", "nick": it.user} for it in self.sessions[:size]]
        for start in range(0, size, BATCH):
            self.command("subscribe_room_many", users=users[start : start + BATCH], room=room, nodes=NODE)
        return room

    def joined_room(self) -> str:
        room = self.create_room("joined")
        for session in self.sessions:
            session.ask(f"<presence to='{room}/{session.user}'><x xmlns='{MUC}'/></presence>", "<subject")
        return room

    def cpu_s(self) -> tuple[float, float]:
        return cpu_s(self.server.processes), cpu_s([self.database.server]) if self.database else 0

    def settle(self) -> None:
        """Completes the work that the messages so far cause later."""
        deadline = time.monotonic() + MAX_SETTLE_S
        while time.monotonic() < deadline:
            before = sum(self.cpu_s())
            time.sleep(IDLE_INTERVAL_S)
            if sum(self.cpu_s()) - before < IDLE_SHARE * IDLE_INTERVAL_S:
                break
        if self.database:
            self.database.vacuum()

    def post(self, room: str, size: int, seconds: float) -> int:
        """Posts for this time, and waits until the first `size` users have each message. Returns their number."""
        sessions = {session.socket.fileno(): session for session in self.sessions[:size]}
        counts = dict.fromkeys(sessions, 0)
        sent = 0
        end = time.monotonic() + seconds
        with select.epoll() as poller:
            for descriptor in sessions:
                poller.register(descriptor, select.EPOLLIN)
            while (is_sending := time.monotonic() < end or not sent) or min(counts.values()) < sent:
                while is_sending and sent - min(counts.values()) < IN_FLIGHT:
                    message = f"<message to='{room}' type='groupchat' id='{sent}'><body>{BODY}</body></message>"
                    self.sessions[sent % size].socket.sendall(message.encode())
                    sent += 1
                    is_sending = seconds > 0
                ready = poller.poll(TIMEOUT_S)
                assert ready, f"of {sent} messages, a user has got only {min(counts.values())}"
                for descriptor, _ in ready:
                    session = sessions[descriptor]
                    text = session.unread + session.receive()
                    assert not ERROR.search(text), text
                    counts[descriptor] += text.count(MARK)
                    session.unread = text[1 - len(MARK) :]
        assert set(counts.values()) == {sent}, f"of {sent} messages, a user has got {max(counts.values())}"
        return sent

    def measure(self, room: str, size: int, seconds: float) -> Cost:
        self.post(room, size, 0)
        self.settle()
        before = self.cpu_s()
        messages = self.post(room, size, seconds)
        self.settle()
        server, database = ((end - start) * 1e6 / messages for start, end in zip(before, self.cpu_s()))
        return Cost(server, database, messages)

    def close(self) -> None:
        stop(self.server)
        for session in self.sessions:
            session.socket.close()


def start_althing(lab: BenchLab, users: int, database: Database | None = None, program: str | None = None) -> Subject:
    address = next(_addresses)
    variables = {"ALTHING__LISTEN__API": f'["{address}:{API_PORT}"]', "ALTHING__ROOMS__MESSAGES_PER_MINUTE": "0"}
    server = lab.start_althing(1, database, program, variables, [address])
    return Subject(server, users, database, administer(server, "api-key create", "bench", "--scope", "all").strip())


def compare_subscribers(lab: BenchLab, postgres: Database, sizes: list[int], seconds: float) -> None:
    costs: dict[str, list[Cost]] = {}
    # One server runs at a time, so that each is charged only for its own use of PostgreSQL.
    for name in (EMBEDDED, POSTGRES, EJABBERD):
        report(f"{name}: {max(sizes)} users log in")
        if name == EJABBERD:
            database = postgres.create_another("ejabberd")
            subject = Subject(lab.start_ejabberd(database, True, ROOM_MODULES), max(sizes), database)
        else:
            subject = start_althing(lab, max(sizes), postgres.create_another("althing") if name == POSTGRES else None)
        with contextlib.closing(subject):
            costs[name] = [subject.measure(subject.subscribed_room(size), size, seconds) for size in sizes]
    print(f"Processor time for a message to a room, in µs; {seconds:g} s for each line")
    for index, size in enumerate(sizes):
        print(f"  {f'{size} subscribers':24}  server  database  together  per subscriber  to ejabberd  messages")
        for name, each in costs.items():
            cost = each[index]
            print(
                f"    {name:22}{cost.server:8.0f}{cost.database:10.0f}{cost.total:10.0f}{cost.total / size:16.1f}"
                f"{cost.total / costs[EJABBERD][index].total:13.2f}{cost.messages:10}"
            )
    print("  aim: Althing needs at most 0.50 of ejabberd's time", flush=True)


def compare_occupants(lab: BenchLab, baseline: str, seconds: float) -> None:
    report("a room without subscribers")
    subjects = {"baseline": start_althing(lab, OCCUPANTS, program=baseline), "Althing": start_althing(lab, OCCUPANTS)}
    rooms = {name: subject.joined_room() for name, subject in subjects.items()}
    rounds: dict[str, list[float]] = {name: [] for name in subjects}
    for name in list(subjects) * ROUNDS:
        rounds[name].append(subjects[name].measure(rooms[name], OCCUPANTS, seconds / ROUNDS).total)
    print(f"Processor time for a message to {OCCUPANTS} occupants, in µs; medians of {ROUNDS} rounds")
    for name, totals in rounds.items():
        ratio = statistics.median(totals) / statistics.median(rounds["baseline"])
        print(f"  {name:10}{statistics.median(totals):8.0f}  ({min(totals):.0f} to {max(totals):.0f}){ratio:7.2f}")
        subjects[name].close()
    print("  aim: a ratio of 1.00")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--subscribers", type=int, nargs="+", default=[10, 200, 1000], help="the sizes of the rooms")
    parser.add_argument("--seconds", type=float, default=6, help="the duration of each measurement")
    parser.add_argument("--baseline", help="another binary of Althing, for the room without subscribers")
    arguments = parser.parse_args()
    enter_lab(DATABASE_PACKAGES)
    with BenchLab.open("certs") as lab:
        try:
            with lab.start_postgres() as postgres:
                compare_subscribers(lab, postgres, arguments.subscribers, arguments.seconds)
            if arguments.baseline:
                compare_occupants(lab, arguments.baseline, arguments.seconds)
        except (AssertionError, OSError):
            print(lab.log_ends(), file=sys.stderr)
            raise
    print("Each user has got as many messages as were posted.")


if __name__ == "__main__":
    main()
