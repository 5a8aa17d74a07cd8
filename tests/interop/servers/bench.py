"""The processor time of a message between two Althing servers, and between two Prosody servers. Needs root.

Pairs of clients, one on each server, send chat messages in both directions over TLS. Each client keeps a fixed number
of messages on their way. The figure is the user and system time of both servers, divided by the messages that have
arrived. The servers take turns, so that other load on the machine affects both alike.
"""

import contextlib
import os
import selectors
import ssl
import statistics
import time

from harness.client import Client
from harness.endpoint import Account
from harness.lab import Lab, Server, enter_namespaces

PAIRS = 25
WINDOW = int(os.environ.get("ALTHING_BENCH_WINDOW", "10"))
SECONDS = float(os.environ.get("ALTHING_BENCH_SECONDS", "10"))
WARM_UP_S = 2
CONNECT_TIMEOUT_S = 60
ROUNDS = 3
BODY = "x" * 100
END = b"</message>"


class Talker:
    """A session that parses nothing after its login, so that it leaves the processors to the servers."""

    def __init__(self, server: Server, user: str) -> None:
        """Registers, logs in and sends presence."""
        client, account = Client(server.endpoints[0], "starttls").open(), Account(user, "benchmark")
        assert client.register(account) == "result"
        client.log_in(account, resource="r").send("<presence/>")
        client.next("presence")
        self.socket, self.jid, self.unread = client.socket, client.jid, b""
        self.socket.setblocking(False)
        self.sent = self.received = 0

    def send(self, to: "Talker", count: int) -> None:
        numbers, self.sent = range(self.sent, self.sent + count), self.sent + count
        texts = (f"<message to='{to.jid}' type='chat' id='m{n}'><body>{BODY}</body></message>" for n in numbers)
        self.socket.sendall("".join(texts).encode())

    def answer(self, other: "Talker") -> None:
        """Sends a message for each one that has arrived."""
        with contextlib.suppress(ssl.SSLWantReadError):
            while chunk := self.socket.recv(1 << 16):
                self.unread += chunk
            raise ConnectionError(f"{self.jid} was disconnected")
        complete, end, self.unread = self.unread.rpartition(END)
        assert b"<error" not in complete, f"{self.jid} got an error: {complete[-600:]!r}"
        if count := (complete + end).count(END):
            self.received += count
            self.send(other, count)


def measure(north: Server, south: Server) -> tuple[float, float]:
    """Microseconds of processor time for a message, and messages a second."""
    pairs = [[Talker(server, f"user{number}") for server in (north, south)] for number in range(PAIRS)]
    clients, marks = [client for pair in pairs for client in pair], []
    with selectors.DefaultSelector() as selector:
        for one, other in pairs + [pair[::-1] for pair in pairs]:
            selector.register(one.socket, selectors.EVENT_READ, (one, other))
            one.send(other, WINDOW)
        # On a slow machine, connecting the servers takes longer than the warm-up.
        deadline = time.monotonic() + CONNECT_TIMEOUT_S
        while not all(client.received for client in clients):
            assert time.monotonic() < deadline, "a client has received nothing"
            for key, _ in selector.select(1):
                Talker.answer(*key.data)
        for seconds in (WARM_UP_S, SECONDS):
            end = time.monotonic() + seconds
            while (left_s := end - time.monotonic()) > 0:
                for key, _ in selector.select(left_s):
                    Talker.answer(*key.data)
            marks.append((north.cpu_s() + south.cpu_s(), sum(client.received for client in clients)))
    for client in clients:
        client.socket.close()
    cpu_s, count = marks[1][0] - marks[0][0], marks[1][1] - marks[0][1]
    return cpu_s * 1e6 / count, count / SECONDS


def main() -> None:
    enter_namespaces()
    print(f"{2 * PAIRS} clients with {WINDOW} messages on their way each; medians of {ROUNDS} times {SECONDS:g} s")
    for archive in (True, False):
        figures: dict[str, list[tuple[float, float]]] = {"althing": [], "prosody": []}
        for name in list(figures) * ROUNDS:
            with Lab.open("certs") as lab:
                # Prosody has no such limit here either.
                lab.federation_keys = "bytes_per_second = 0"
                start = lab.althing if name == "althing" else lab.prosody
                north, south = start("north.test", archive), start("south.test", archive)
                lab.until_ready()
                figures[name].append(measure(north, south))
        print("with archives" if archive else "without archives")
        medians = {}
        for name, rounds in figures.items():
            costs, rates = zip(*rounds)
            medians[name] = statistics.median(costs)
            spread, rate = f"({min(costs):.0f} to {max(costs):.0f})", statistics.median(rates)
            print(f"  {name}  {medians[name]:6.0f} µs a message {spread}  {rate:6.0f} messages a second")
        print(f"  ratio    {medians['althing'] / medians['prosody']:6.2f}", flush=True)


if __name__ == "__main__":
    main()
