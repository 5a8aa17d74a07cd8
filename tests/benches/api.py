"""Compares the processor time of Althing's HTTP API with ejabberd's, and times the pages of a long list. Needs root.

Each message goes to a client that is online, and into the archive. ejabberd's time includes its PostgreSQL.
"""

import argparse
import contextlib
import dataclasses
import http.client
import json
import statistics
import sys
import time
import urllib.parse
from collections.abc import Callable
from typing import Any

from harness.api import PORT
from harness.lab import Server
from harness.wait import TIMEOUT_S
from servers import DATABASE_PACKAGES, BenchLab, Database, administer, enter_lab, report, stop
from sessions import PASSWORD, Session, in_parallel
from usage import Process, cpu_s

# Requests at the same time, each on a connection that stays open.
CONNECTIONS = 8
# This share of the requests runs before the measurement.
WARM_UP_SHARE = 0.1
PAGE_SIZE = 100
PAGE_SAMPLES = 51
TEXT = "Your parcel arrives between ten and twelve."


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("--sends", type=int, default=10_000, help="messages that are sent")
    parser.add_argument("--creations", type=int, default=1000, help="users that are created with a password")
    parser.add_argument("--users", type=int, default=100_000, help="users in the list")
    options = parser.parse_args()
    if min(options.sends, options.creations) < CONNECTIONS or options.users < PAGE_SIZE:
        parser.error(f"the least numbers are {CONNECTIONS} sends and creations, and {PAGE_SIZE} users")
    return options


class Commands:
    """A connection that uses `/api/COMMAND`."""

    def __init__(self, server: Server, key: str | None) -> None:
        self.domain = server.domain
        self.headers = {"Authorization": f"Bearer {key}"} if key else {}
        self.http = http.client.HTTPConnection(server.endpoints[0].address, PORT, timeout=TIMEOUT_S)

    def request(self, method: str, path: str, body: dict[str, str] | None = None) -> Any:
        self.http.request(method, path, None if body is None else json.dumps(body).encode(), self.headers)
        response = self.http.getresponse()
        answer = json.loads(response.read())
        assert response.status == 200, (method, path, answer)
        return answer

    def create(self, user: str) -> None:
        self.request("POST", "/api/register", {"user": user, "host": self.domain, "password": PASSWORD})

    def send(self, sender: str, receiver: str) -> None:
        addresses = {"from": f"{sender}@{self.domain}", "to": f"{receiver}@{self.domain}"}
        self.request("POST", "/api/send_message", addresses | {"type": "chat", "subject": "", "body": TEXT})


class Resources(Commands):
    """A connection that uses `/v1`."""

    def create(self, user: str) -> None:
        self.request("PUT", f"/v1/users/{user}@{self.domain}", {"password": PASSWORD})

    def send(self, sender: str, receiver: str) -> None:
        addresses = {"from": f"{sender}@{self.domain}", "to": f"{receiver}@{self.domain}"}
        self.request("POST", "/v1/messages", addresses | {"body": TEXT})

    def page(self, after: str | None) -> Any:
        query = {"limit": str(PAGE_SIZE)} | ({"after": after} if after else {})
        return self.request("GET", f"/v1/users?{urllib.parse.urlencode(query)}")


@dataclasses.dataclass
class Subject:
    """A running server and the way to its API."""

    server: Server
    kind: type[Commands]
    key: str | None = None
    database: Database | None = None

    def spread(self, count: int, work: Callable[[Commands, int], None], first: int = 0) -> None:
        """Works on `count` numbers. Those with the same remainder by `CONNECTIONS` share a connection."""

        def run(lane: int) -> None:
            api = self.kind(self.server, self.key)
            with contextlib.closing(api.http):
                for number in range(first + lane, first + count, CONNECTIONS):
                    work(api, number)

        in_parallel(run, range(CONNECTIONS), CONNECTIONS)

    def cpu_us(self, count: int, work: Callable[[Commands, int], None]) -> float:
        """The processor time for one of `count` numbers."""
        processes: list[Process] = [*self.server.processes, *([self.database.server] if self.database else [])]
        self.spread(int(count * WARM_UP_SHARE), work, first=count)
        before = cpu_s(processes)
        self.spread(count, work)
        return (cpu_s(processes) - before) * 1e6 / count

    def measure(self, options: argparse.Namespace) -> "Costs":
        creation_us = self.cpu_us(options.creations, lambda api, number: api.create(f"new{number}"))
        self.spread(2 * CONNECTIONS, lambda api, number: api.create(f"user{number}"))
        receivers = [Session(self.server, number) for number in range(CONNECTIONS)]

        def send(api: Commands, number: int) -> None:
            receiver = receivers[number % CONNECTIONS]
            api.send(f"user{CONNECTIONS + number % CONNECTIONS}", receiver.user)
            receiver.ask("", TEXT)
            receiver.messages += 1

        send_us = self.cpu_us(options.sends, send)
        for receiver in receivers:
            assert receiver.count_archive() == receiver.messages, f"the archive of {receiver.user} is not complete"
            receiver.close()
        return Costs(send_us, creation_us)


@dataclasses.dataclass
class Costs:
    send_us: float
    creation_us: float


def start_althing(lab: BenchLab, kind: type[Commands], address: str) -> Subject:
    variables = {"ALTHING__LISTEN__API": f'["{address}:{PORT}"]', "ALTHING__API__REQUESTS_PER_SECOND": "0"}
    server = lab.start_althing(variables=variables, hosts=[address])
    return Subject(server, kind, administer(server, "api-key create", "bench", "--scope", "all").strip())


def time_pages(subject: Subject, users: int) -> str:
    """Fills the list, and compares its first page with its last full one."""

    def create(api: Commands, number: int) -> None:
        api.request("PUT", f"/v1/users/listed{number}@{api.domain}", {})

    report(f"creating {users} users without a password")
    subject.spread(users, create)
    api = Resources(subject.server, subject.key)
    page, last = api.page(None), None
    listed = len(page["items"])
    while after := page["next"]:
        page = api.page(after)
        listed += len(page["items"])
        last = after if len(page["items"]) == PAGE_SIZE else last
    assert listed >= users, f"the list has only {listed} users"

    def time_ms(after: str | None) -> float:
        began = time.perf_counter()
        api.page(after)
        return (time.perf_counter() - began) * 1e3

    samples = [(time_ms(None), time_ms(last)) for _ in range(PAGE_SAMPLES)]
    first_ms, last_ms = map(statistics.median, zip(*samples))
    return f"{PAGE_SIZE} of {listed} users, median: first page {first_ms:.2f} ms, last page {last_ms:.2f} ms"


def measure(lab: BenchLab, options: argparse.Namespace) -> None:
    costs: dict[str, Costs] = {}
    with lab.start_postgres() as postgres:
        report("ejabberd")
        database = postgres.create_another("ejabberd")
        subject = Subject(lab.start_ejabberd(database, has_api=True), Commands, database=database)
        theirs = costs["ejabberd"] = subject.measure(options)
        stop(subject.server)
    for name, kind, address in (
        ("Althing, `/api/`", Commands, "127.0.2.1"),
        ("Althing, `/v1`", Resources, "127.0.2.2"),
    ):
        report(name)
        subject = start_althing(lab, kind, address)
        costs[name] = subject.measure(options)
        if kind is Commands:
            stop(subject.server)
    print("| API | CPU per send | of ejabberd's | CPU per created user | of ejabberd's |\n|---|--:|--:|--:|--:|")
    for name, one in costs.items():
        send = f"{one.send_us:.0f} µs | {one.send_us / theirs.send_us:.2f}"
        print(
            f"| {name} | {send} | {one.creation_us:.0f} µs | {one.creation_us / theirs.creation_us:.2f} |", flush=True
        )
    print(f"\n{time_pages(subject, options.users)}")


def main() -> None:
    options = parse_options()
    enter_lab(DATABASE_PACKAGES)
    with BenchLab.open("certs") as lab:
        try:
            measure(lab, options)
        except (AssertionError, OSError):
            print(lab.log_ends(), file=sys.stderr)
            raise


if __name__ == "__main__":
    main()
