"""One storm: the phones log in, a node is killed, and its phones return while other users chat."""

import contextlib
import dataclasses
import multiprocessing
import signal
import time
from collections.abc import Callable, Iterator
from multiprocessing.connection import Connection
from typing import Any

from day import stanzas
from day.phone import TRACKED
from day.progress import outer_pids, phase
from harness.endpoint import Endpoint
from harness.lab import Server
from harness.wait import until
from servers import BenchServer, report
from sessions import Session
from sleepers import PushService
from storm import chat, phones
from storm.cluster import NODES, Users, groups_led_by
from usage import cpu_s

FOLLOWER = "follower"
ROLES = (FOLLOWER, "store-leader", "routes-leader")
# The chats continue for this long after the last login, whose presence and writes are still in progress.
AFTERMATH_S = 2


@dataclasses.dataclass
class Storm:
    # The Raft groups that the killed node was leading.
    led_groups: list[str]
    chats: chat.Chats
    returns: list[phones.Returns]
    survivors_cpu_s: float

    @property
    def lost_messages(self) -> int:
        return self.chats.lost + sum(returns.lost_messages for returns in self.returns)

    @property
    def has_failed(self) -> bool:
        return bool(self.lost_messages or self.chats.error or any(one.stranded or one.errors for one in self.returns))


@contextlib.contextmanager
def child(run: Callable[..., None], *arguments: object) -> Iterator[Connection]:
    """Calls `run` in a new process, with the other end of the pipe and the arguments."""
    ours, theirs = multiprocessing.Pipe()
    process = multiprocessing.get_context("fork").Process(target=run, args=(theirs, *arguments))
    with theirs:
        process.start()
    try:
        yield ours
    finally:
        process.kill()
        process.join()
        ours.close()


def ask_all(children: list[Connection], request: object) -> list[Any]:
    for one in children:
        one.send(request)
    return [one.recv() for one in children]


def serve_pushes(parent: Connection, nodes: list[Endpoint]) -> None:
    PushService(nodes)
    signal.pause()


def find_node(server: Server, role: str) -> int:
    def has_role(node: Endpoint) -> bool:
        return role in ([f"{group}-leader" for group in groups_led_by(node)] or [FOLLOWER])

    nodes = until(lambda: list(filter(has_role, server.endpoints)), f"a {role}")
    return server.endpoints.index(nodes[-1])


def run(server: BenchServer, users: Users, role: str) -> Storm:
    with contextlib.ExitStack() as cleanup:
        cleanup.enter_context(child(serve_pushes, server.endpoints))
        with phase(f"{NODES * users.per_node:,} logins"):
            fleets = [cleanup.enter_context(child(phones.run, users, server.endpoints, at)) for at in range(NODES)]
            for fleet in fleets:
                fleet.recv()
            victim = find_node(server, role)
            recipients = [user for part in ask_all(fleets, victim) for user in part]
        survivors = Server(server.domain, list(server.endpoints), list(server.processes))
        del survivors.endpoints[victim], survivors.processes[victim]
        sender = cleanup.enter_context(Session(survivors, 0).socket)
        message = f"<message to='{{}}' type='chat' id='{TRACKED}'><body>Hello</body></message>"
        messages = "".join(message.format(stanzas.jid(user)) for user in recipients).encode()
        crowd = cleanup.enter_context(child(chat.run, survivors.endpoints))
        crowd.recv()

        with phase("the storm"):
            report(f"surviving pids {outer_pids(survivors.processes)}")
            led_groups = groups_led_by(server.endpoints[victim])
            cpu_before_s = cpu_s(survivors.processes)
            killed_at = time.monotonic()
            server.processes[victim].kill()
            server.processes[victim].wait()
            sender.sendall(messages)
            ask_all(fleets, killed_at)
            time.sleep(AFTERMATH_S)
            used_s = cpu_s(survivors.processes) - cpu_before_s
        chats, *returns = ask_all([crowd, *fleets], None)
        return Storm(led_groups, chats, returns, used_s)
