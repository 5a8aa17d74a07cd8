"""Processor time of a delivered chat, and of a flood of refused ones, which `althing why` has to remember.

One client sends batches of 100-byte chats as fast as the node takes them. The time is the server's.
"""

import argparse
import functools
import itertools
from collections.abc import Callable

from builds import both_builds, compare, print_heading
from harness import xmpp
from harness.client import Client
from harness.endpoint import DOMAIN
from harness.node import Node
from usage import cpu_s

BATCH = 100
BATCHES = 20
TEXT = "x" * 100
BLOCKED_DOMAIN = "blocked.test"
CONFIG = """
offline.strangers_per_hour = 0
"""
numbers = itertools.count()


class Users:
    """A sender that blocks one domain, and a recipient."""

    def __init__(self, node: Node) -> None:
        self.sender, self.recipient = (Client(node).open().log_in(node.add_user()) for _ in range(2))
        block = f"<block xmlns='urn:xmpp:blocking'><item jid='{BLOCKED_DOMAIN}'/></block>"
        assert xmpp.outcome(self.sender.ask("set", block)) == "result"


# The address of the chat with a number, and whether it is delivered.
CASES: dict[str, tuple[Callable[[Users, int], str], bool]] = {
    "delivered": (lambda users, _: users.recipient.jid, True),
    "blocked, one address": (lambda *_: f"ben@{BLOCKED_DOMAIN}", False),
    "blocked, each another": (lambda _, number: f"user{number}@{BLOCKED_DOMAIN}", False),
    "no such accounts": (lambda _, number: f"missing{number}@{DOMAIN}", False),
}


def measure(case: str, users_of: dict[Node, Users], node: Node) -> float:
    """Microseconds of the node's processor time for a chat."""
    address, is_delivered = CASES[case]
    users = users_of[node]
    reader = users.recipient if is_delivered else users.sender
    chat = lambda n: f"<message type='chat' id='{n}' to='{address(users, n)}'><body>{TEXT}</body></message>"

    assert node.process
    before = cpu_s([node.process])
    for _ in range(BATCHES):
        users.sender.send(*map(chat, itertools.islice(numbers, BATCH)))
        for _ in range(BATCH):
            assert (reader.message().get("type") == "chat") == is_delivered
    return (cpu_s([node.process]) - before) * 1e6 / (BATCHES * BATCH)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("--baseline", required=True, help="the binary of another release, built with the same profile")
    parser.add_argument("--rounds", type=int, default=31, help="rounds of each build and case")
    options = parser.parse_args()

    with both_builds(options.baseline, CONFIG) as nodes:
        users_of = {node: Users(node) for node in nodes}
        print_heading("a chat", options.rounds)
        for case in CASES:
            compare(case, nodes, options.rounds, functools.partial(measure, case, users_of))


if __name__ == "__main__":
    main()
