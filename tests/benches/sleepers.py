"""Measures what sessions without a connection cost, also while nodes stop and fail. `make bench-sleepers` runs it.

A sleeper needs one round trip and no password hash: it logs in with a JSON Web Token, which also creates its account,
and binds a resumable stream in the same request (XEP-0386). Then it resets its connection, which frees its port at
once. The nodes keep such sessions for a day.

With `--phones`, each sleeper registers with a push service. Every phone that loses its session in a restart or a crash
must be woken, a drain must wake none, and messages must still cause alerts afterwards.
"""

import argparse
import base64
import collections
import concurrent.futures
import contextlib
import functools
import hmac
import itertools
import json
import re
import secrets
import select
import socket
import struct
import sys
import threading
import time
import traceback
from collections.abc import Callable, Generator, Iterable, Iterator
from typing import NamedTuple

from harness.client import Client
from harness.endpoint import Account, Endpoint
from harness.lab import Server
from harness.wait import TIMEOUT_S, eventually, until
from harness.xmpp import ENABLE, SM, bind2, iq, plain, resume, stream_header
from load import Crowd, Result
from servers import BenchLab, BenchServer, administer, enter_lab, metric
from sessions import Session, register
from usage import cpu_s, resident_bytes

# The domain of the sleepers. The lab's certificate has this name too.
DOMAIN = "push.althing.test"
KEY = secrets.token_bytes(32)
PUSH_SERVICE, SECRET = "notifications.test", secrets.token_hex(16)
DAY_S = 86_400
SESSIONS_PER_ACCOUNT = 10
CONNECTIONS_PER_NODE = 128
# Sessions that try to resume, each time.
SAMPLE = 300
# Accounts that get a message to check their push registrations.
ALERTED_ACCOUNTS = 30
CHAT_USERS = 50
CHAT_RATE = 200
# The longest wait for a node to be drained, to start or to stop.
NODE_TIMEOUT_S = 900
RESET_ON_CLOSE = struct.pack("ii", 1, 0)
REFUSAL = re.compile(rb"<(?:failure|stream:error|error)[ >]")
STREAM_ID = re.compile(rb"<enabled [^>]*\bid=['\"]([^'\"]+)")
STANZA = re.compile(rb"<(?:presence|iq|message)[ >/]")

# Yields a request with a part of its answer's end, gets all that has arrived since the request, and returns an outcome.
Dialogue = Generator[tuple[str, bytes], bytes, str]


class Sleeper(NamedTuple):
    account: int
    stream_id: str
    handled: int


def base64url(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


def account(number: int) -> Account:
    """Its password is a token (RFC 7519)."""
    claims = {"sub": f"sleeper{number}", "iss": DOMAIN, "aud": DOMAIN, "exp": int(time.time()) + DAY_S}
    signed = ".".join(base64url(json.dumps(part).encode()) for part in ({"alg": "HS256"}, claims))
    return Account(f"sleeper{number}@{DOMAIN}", f"{signed}.{base64url(hmac.digest(KEY, signed.encode(), 'sha256'))}")


@functools.lru_cache(maxsize=1)
def login(number: int, request: str) -> tuple[str, bytes]:
    return stream_header(DOMAIN) + plain(account(number), request), b"</success>"


def fall_asleep(number: int, is_phone: bool, sample: list[Sleeper] | None) -> Dialogue:
    owner, handled = number // SESSIONS_PER_ACCOUNT, 0
    enabled = STREAM_ID.search((yield login(owner, bind2(ENABLE))))
    if not enabled:
        return "not resumable"
    if is_phone:
        push = iq("set", f"<enable xmlns='urn:xmpp:push:0' jid='{PUSH_SERVICE}' node='{number}'/>")
        handled = len(STANZA.findall((yield f"<presence/>{push}", b"<iq ")))
        yield f"<a xmlns='{SM}' h='{handled}'/><r xmlns='{SM}'/>", b"<a "
    if sample is not None:
        sample.append(Sleeper(owner, enabled[1].decode(), handled))
    return "asleep"


def come_back(sleeper: Sleeper) -> Dialogue:
    answer = yield login(sleeper.account, resume(sleeper.stream_id, sleeper.handled))
    if b"<resumed " in answer:
        return "resumed"
    return "ended with a known count" if re.search(rb"<failed [^>]*\bh=", answer) else "ended"


class Connection:
    """Carries out a dialogue."""

    def __init__(self, dialogue: Dialogue) -> None:
        self.dialogue, self.socket = dialogue, socket.socket()
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, RESET_ON_CLOSE)
        self.received = self.awaited = b""

    def send(self, request: str, awaited: bytes) -> None:
        self.received, self.awaited = b"", awaited
        self.socket.sendall(request.encode())

    def advance(self) -> str | None:
        """Reads once. Returns the outcome if the dialogue is over."""
        try:
            chunk = self.socket.recv(1 << 14)
            self.received += chunk
            if refusal := REFUSAL.search(self.received):
                return self.received[refusal.start() :][:120].decode(errors="replace")
            if self.awaited in self.received:
                self.send(*self.dialogue.send(self.received))
            return None if chunk else "disconnected"
        except (StopIteration, OSError) as end:
            return str(end)


def converse(endpoints: list[Endpoint], dialogues: Iterable[Dialogue]) -> collections.Counter[str]:
    """Carries out each dialogue with the next node, many at a time. Counts their outcomes."""
    outcomes: collections.Counter[str] = collections.Counter()
    connections: dict[int, Connection] = {}
    waiting, most = zip(dialogues, itertools.cycle(endpoints)), CONNECTIONS_PER_NODE * len(endpoints)
    with select.epoll() as poller:
        while True:
            for dialogue, endpoint in itertools.islice(waiting, most - len(connections)):
                connection = Connection(dialogue)
                connection.socket.connect((endpoint.address, endpoint.c2s))
                connection.send(*next(dialogue))
                connections[connection.socket.fileno()] = connection
                poller.register(connection.socket, select.EPOLLIN)
            if not connections:
                return outcomes
            if not (ready := poller.poll(TIMEOUT_S)):
                raise TimeoutError(f"{len(connections)} clients have no answer; the others: {describe(outcomes)}")
            for descriptor, _ in ready:
                if outcome := connections[descriptor].advance():
                    outcomes[outcome] += 1
                    connections.pop(descriptor).socket.close()


class PushService:
    """A component (XEP-0114) that accepts all notifications (XEP-0357). When it loses its node, it tries the next."""

    def __init__(self, endpoints: list[Endpoint]) -> None:
        # The numbers of the phones that have received a silent notification, and an alert.
        self.woken: set[int] = set()
        self.alerted: set[int] = set()
        threading.Thread(target=self._run, args=(endpoints,), daemon=True).start()

    def _run(self, endpoints: list[Endpoint]) -> None:
        for endpoint in itertools.cycle(endpoints):
            with contextlib.suppress(OSError):
                client = Client(endpoint, "component", PUSH_SERVICE)
                with client.socket:
                    self._serve(client.handshake(SECRET))
            time.sleep(0.2)

    def _serve(self, client: Client) -> None:
        while True:
            request = client.poll(TIMEOUT_S)
            if request is None or request.get("type") not in ("get", "set"):
                continue
            client.send(
                f"<iq type='result' id='{request.get('id')}' from='{PUSH_SERVICE}' to='{request.get('from')}'/>"
            )
            if (publish := request.find(".//{*}publish")) is not None:
                is_alert = publish.find(".//*[@var='last-message-body']") is not None
                (self.alerted if is_alert else self.woken).add(int(publish.attrib["node"]))


def describe(outcomes: collections.Counter[str]) -> str:
    return ", ".join(f"{count:,} {outcome}" for outcome, count in outcomes.most_common(5))


def show(name: str, figures: str) -> None:
    print(f"{name}: {figures}", flush=True)


def push_service_keys(address: str) -> str:
    """The configuration that lets the `PushService` connect to the node at this address."""
    return f"""
        components.listen = ["{address}:5347"]
        components.external = [{{ domain = "{PUSH_SERVICE}", secret = "{SECRET}" }}]
        """


def start(lab: BenchLab, nodes: int, are_phones: bool) -> BenchServer:
    keys = lab.directory / "keys.json"
    keys.write_text(json.dumps({"keys": [{"kty": "oct", "alg": "HS256", "k": base64url(KEY)}]}))
    variables = {
        "ALTHING__XMPP__DOMAINS": f'["althing.test", "{DOMAIN}"]',
        "ALTHING__SOURCES__JWT": f'[{{domain="{DOMAIN}",issuer="{DOMAIN}",audience="{DOMAIN}",keys_file="{keys}"}}]',
        "ALTHING__LIMITS__BINDS_AT_ONCE": str(CONNECTIONS_PER_NODE),
    }
    # Phones are kept for `push.sleep_s`.
    if not are_phones:
        variables["ALTHING__LIMITS__RESUME_S"] = str(DAY_S)
    return lab.start_althing(nodes, variables=variables, keys_of=push_service_keys)


class Benchmark:
    """Its steps print their figures."""

    def __init__(self, server: BenchServer, seconds: float) -> None:
        self.server, self.seconds = server, seconds
        self.sample: list[Sleeper] = []
        self.failed: list[str] = []
        self.push = PushService(server.endpoints)
        # The time of the last start or kill of a node.
        self.disturbed_at = 0.0

    @contextlib.contextmanager
    def step(self, name: str) -> Iterator[None]:
        """The sleepers have taken minutes to make, so a failure ends only this step."""
        try:
            yield
        except Exception:
            show(name, f"FAILED\n{traceback.format_exc(-2)}")
            self.failed.append(name)

    def running(self, without: int | None = None) -> Server:
        server = self.server
        nodes = [at for at, process in enumerate(server.processes) if at != without and process.poll() is None]
        return Server(server.domain, [server.endpoints[at] for at in nodes], [server.processes[at] for at in nodes])

    def memory(self) -> int:
        return sum(map(resident_bytes, self.running().processes))

    def fill(self, sessions: int, are_phones: bool) -> None:
        # Neighbours are on different nodes, and each of the two samples takes every other one.
        nodes = len(self.server.endpoints)
        stride, before = sessions // (2 * SAMPLE * nodes) * nodes + 1, self.memory()
        for first, end in itertools.pairwise(sessions * tenth // 10 for tenth in range(11)):
            with self.step(f"{end:,} sessions"):
                began, server_s, own_s = time.monotonic(), cpu_s(self.server.processes), time.process_time()
                new = (fall_asleep(at, are_phones, None if at % stride else self.sample) for at in range(first, end))
                outcomes, count = converse(self.server.endpoints, new), end - first
                show(
                    f"{end:,} sessions",
                    f"{count / (time.monotonic() - began):,.0f} a second, "
                    f"CPU for each {(cpu_s(self.server.processes) - server_s) / count * 1e6:,.0f} µs "
                    f"(generator {(time.process_time() - own_s) / count * 1e6:,.0f}), {self.memory() >> 20:,} MiB",
                )
                assert outcomes["asleep"] == count, describe(outcomes)
        show("memory for each session, all nodes", f"{(self.memory() - before) / sessions / 1024:,.1f} KiB")

    def count(self, name: str, expected: int | None = None) -> None:
        with self.step(name):
            counts = [int(endpoint.metric("althing_sessions_detached")) for endpoint in self.running().endpoints]
            show(name, f"{' + '.join(f'{count:,}' for count in counts)}, {self.memory() >> 20:,} MiB")
            assert expected is None or sum(counts) >= expected, f"{expected:,} were expected"

    def idle(self, name: str, seconds: float) -> None:
        with self.step(name):
            before = cpu_s(self.server.processes)
            time.sleep(seconds)
            show(name, f"{(cpu_s(self.server.processes) - before) / seconds:.1%} of a core")

    def chat(self, name: str, seconds: float, action: Callable[[], None] | None = None, on: int | None = None) -> None:
        """Chats during the action and for this time, whichever is longer. No user is on the node `on`."""
        with self.step(name), concurrent.futures.ThreadPoolExecutor(1) as pool:
            users = self.running(without=on)
            with contextlib.closing(Crowd(users, CHAT_USERS)) as crowd:
                crowd.run_open(CHAT_RATE, 1)
                before_s = cpu_s(users.processes)
                acting = pool.submit(action or (lambda: None))
                result = Result(latencies=crowd.run_open(CHAT_RATE, seconds).latencies)
                while not acting.done():
                    result.latencies += crowd.run_open(CHAT_RATE, 2).latencies
                median, p99, longest = result.percentile_ms(50), result.percentile_ms(99), max(result.latencies) * 1000
                cost_us = (cpu_s(users.processes) - before_s) / len(result.latencies) * 1e6
                cost = "" if action else f", CPU for a message {cost_us:,.0f} µs"
                show(name, f"median {median:,.1f} ms, p99 {p99:,.1f} ms, longest {longest:,.0f} ms{cost}")
                crowd.log_out()

    @contextlib.contextmanager
    def timed(self, name: str) -> Iterator[None]:
        with self.step(name):
            began = time.monotonic()
            yield
            show(name, f"{time.monotonic() - began:,.1f} s")

    def resume(self, name: str, sample: list[Sleeper], *allowed: str) -> None:
        with self.step(name):
            outcomes = converse(self.running().endpoints, map(come_back, sample))
            show(name, describe(outcomes))
            assert set(outcomes) <= {"resumed", *allowed}

    def check_wakeups(self, name: str, expected: int) -> None:
        with self.step(name):
            woken = self.push.woken
            # Wake-ups are paced, so only a stall is a failure.
            while (count := len(woken)) < expected:
                until(lambda: len(woken) > count, f"more than {count:,} of {expected:,} wake-ups")
            show(name, f"{count:,} in {time.monotonic() - self.disturbed_at:,.1f} s" if count else "0")
            assert count == expected, f"{expected:,} were expected"

    def check_alerts(self, name: str, sessions: int) -> None:
        with self.step(name):
            accounts = range(sessions // SESSIONS_PER_ACCOUNT)
            accounts = accounts[:: max(1, len(accounts) // ALERTED_ACCOUNTS)]
            phones = {phone for phone in range(sessions) if phone // SESSIONS_PER_ACCOUNT in accounts}
            self.push.alerted.clear()
            sender = Session(self.running(), 0)
            for number in accounts:
                message = f"<message to='{account(number).jid}' type='chat'><body>Hello</body></message>"
                sender.socket.sendall(message.encode())
            eventually(lambda: len(phones - self.push.alerted), lambda missing: not missing, "no missing alerts")
            sender.close()
            show(name, f"all {len(phones)} phones of {len(accounts)} recipients")

    def drain_first(self) -> None:
        with self.timed("drain"):
            administer(self.server, "drain", "--timeout", str(NODE_TIMEOUT_S))

    def stop_first(self) -> None:
        with self.timed("stop"):
            self.server.processes[0].terminate()
            assert self.server.processes[0].wait(NODE_TIMEOUT_S) == 0

    def restart_first(self) -> None:
        self.stop_first()
        with self.timed("start"):
            self.disturbed_at = time.monotonic()
            process = self.server.processes[0] = self.server.launchers[0]()
            until(lambda: self.server.endpoints[0].is_ready() or process.poll(), "the start", NODE_TIMEOUT_S)
            assert process.poll() is None

    def kill_second(self) -> None:
        with self.timed("from the kill until its routes are gone"):
            others = self.running(without=1)
            lost = self.server.endpoints[1].metric("althing_sessions") * len(others.endpoints)
            left = metric(others, "althing_routes") - lost
            self.disturbed_at = time.monotonic()
            self.server.processes[1].kill()
            self.server.processes[1].wait()
            until(lambda: metric(others, "althing_routes") <= left, "the end of its routes")

    def run(self, sessions: int, are_phones: bool) -> None:
        short_s = self.seconds / 3
        register(self.server, CHAT_USERS)
        self.chat("chat before", short_s)
        self.idle("idle before", short_s)
        self.fill(sessions, are_phones)
        self.idle("idle beside them", self.seconds)
        self.chat("chat beside them", self.seconds)
        self.count("asleep", sessions)
        if len(self.server.processes) == 1:
            self.disturb_single_node(sessions, are_phones)
        else:
            self.disturb_cluster(sessions, are_phones)

    def disturb_single_node(self, sessions: int, are_phones: bool) -> None:
        self.resume("sample", self.sample[::2])
        self.restart_first()
        if are_phones:
            self.chat("chat during the wake-ups", 1, lambda: self.check_wakeups("woken after the restart", sessions))
            self.check_alerts("alerted after the restart", sessions)
        self.resume("sample after the restart", self.sample[1::2], "ended with a known count")

    def disturb_cluster(self, sessions: int, are_phones: bool) -> None:
        self.chat("chat during the drain", 1, self.drain_first, on=0)
        self.chat("chat during the restart", 1, self.restart_first, on=0)
        self.count("asleep after the drain", sessions)
        self.resume("sample after the drain", self.sample[::2])
        if are_phones:
            self.check_alerts("alerted after the restart", sessions)
            self.check_wakeups("woken by the drain and restart", 0)
        lost = int(self.server.endpoints[1].metric("althing_sessions_detached"))
        self.chat("chat after the kill", self.seconds, self.kill_second, on=1)
        self.count("asleep after the kill", sessions - lost)
        if are_phones:
            self.check_wakeups("woken after the kill", lost)
        # The sessions of a killed node end with it.
        self.resume("sample after the kill", self.sample[1::2], "ended with a known count")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("--sessions", type=int, default=100_000, help="sleepers on all nodes together")
    parser.add_argument("--nodes", type=int, default=1, choices=(1, 3, 5), help="nodes of Althing")
    parser.add_argument("--seconds", type=float, default=30, help="measured time; some checks of a node are this rare")
    parser.add_argument("--phones", action="store_true", help="each sleeper has presence and a push registration")
    options = parser.parse_args()
    enter_lab({})
    with BenchLab.open("certs") as lab:
        benchmark = Benchmark(start(lab, options.nodes, options.phones), options.seconds)
        benchmark.run(options.sessions, options.phones)
        if benchmark.failed:
            sys.exit(f"{lab.log_ends()}\nfailed: {', '.join(benchmark.failed)}")


if __name__ == "__main__":
    main()
