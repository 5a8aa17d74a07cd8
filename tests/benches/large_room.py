"""Compares the server's CPU time for a message in a small and a large room, each with one phone among its members."""

import statistics
import sys
import tempfile
import time

from conversations import cpu_ms
from harness.api import API, Api
from harness.endpoint import DOMAIN
from harness.large_room import PushService, add_members, create_crowd, register_phone
from harness.node import Node
from harness.postgres import store_config

SMALL, LARGEST, SAMPLES = 10, 100_000, 15
# Longer than a room's pauses between push rounds and between activity reports, so each message pays for both.
PAUSE_S = 0.3


def main() -> None:
    large = int(sys.argv[1]) if sys.argv[1:] else LARGEST
    config = f"rooms.affiliations = {LARGEST}\n"
    with tempfile.TemporaryDirectory() as folder, store_config() as store, Node(folder, config + store + API) as node:
        api = Api(node)
        crowd = create_crowd(api, large - 1)
        # The name sorts after the crowd, so its notification marks the end of a round.
        phone = node.add_user("phone")
        register_phone(node, phone)
        rooms = {size: f"room{size}@conference.{DOMAIN}" for size in (SMALL, large)}
        for size, room in rooms.items():
            add_members(api, room, [phone.jid, *crowd[: size - 1]])
        service = PushService(node)

        def sample(room: str) -> float:
            began = cpu_ms(node)
            api.post("/v1/messages", {"from": crowd[0], "to": room, "body": "hello"})
            service.expect(phone)
            time.sleep(PAUSE_S)
            return cpu_ms(node) - began

        # The rooms take turns, so other load affects both alike.
        rounds = [[sample(room) for room in rooms.values()] for _ in range(SAMPLES)]
        few, many = (statistics.median(samples) for samples in zip(*rounds))
        print(f"{SMALL} and {large} members: {few:.1f} and {many:.1f} ms, ratio {many / few:.1f}")


if __name__ == "__main__":
    main()
