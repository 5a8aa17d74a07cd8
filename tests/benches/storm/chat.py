"""Connected users who chat on the surviving nodes. They have their own process, so the phones do not delay them."""

import contextlib
import dataclasses
import gc
import time
from multiprocessing.connection import Connection

from harness.endpoint import Endpoint
from harness.lab import Server
from load import Crowd, Result
from storm.cluster import CHAT_USERS

MESSAGES_PER_SECOND = 100
CALM_S = 2


@dataclasses.dataclass
class Chats:
    before: Result
    during: Result = dataclasses.field(default_factory=Result)
    # The longest latency among the messages that arrived in each second after the kill.
    longest_s: dict[int, float] = dataclasses.field(default_factory=dict)
    error: str | None = None

    @property
    def lost(self) -> int:
        return self.during.messages - len(self.during.latencies)


class ChatCrowd(Crowd):
    def run_until_stopped(self, parent: Connection, chats: Chats) -> None:
        """Sends evenly spaced messages without a pause, so that a stall delays its full share of them."""
        start = time.monotonic()
        result = chats.during
        while not parent.poll():
            due = start + result.messages / MESSAGES_PER_SECOND
            if due <= time.monotonic():
                self._send(self.clients[self.messages % len(self.clients)], 1, due)
                result.messages += 1
            known = len(result.latencies)
            self._read(due - time.monotonic(), start, result)
            second = int(time.monotonic() - start)
            chats.longest_s[second] = max([chats.longest_s.get(second, 0), *result.latencies[known:]])
        self._drain(start, result)


def run(parent: Connection, survivors: list[Endpoint]) -> None:
    """Tells the parent when the measurement begins, chats until the parent stops it, and sends it the `Chats`."""
    gc.disable()
    with contextlib.closing(ChatCrowd(Server(survivors[0].domain, survivors, []), CHAT_USERS)) as crowd:
        chats = Chats(before=crowd.run_open(MESSAGES_PER_SECOND, CALM_S))
        parent.send(None)
        try:
            crowd.run_until_stopped(parent, chats)
        except OSError as error:
            chats.error = str(error)
        parent.recv()
        parent.send(chats)
