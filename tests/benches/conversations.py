"""Compares the server's CPU time for the first page of conversations with few and with many chats or rooms."""

import pathlib
import statistics
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor

from harness.api import API, Api
from harness.client import Client
from harness.node import Node
from usage import cpu_clock

SIZES, PAGE, SAMPLES = {"chats": (50, 5_000), "rooms": (50, 500)}, 20, 15
INBOX = f"<inbox xmlns='urn:xmpp:inbox:1'><set xmlns='http://jabber.org/protocol/rsm'><max>{PAGE}</max></set></inbox>"


class User:
    """An account with `count` conversations of one message each."""

    def __init__(self, api: Api, kind: str, count: int) -> None:
        self.api, self.kind, self.account = api, kind, api.node.add_user()
        with ThreadPoolExecutor(8) as pool:
            list(pool.map(self.add_conversation, range(count)))

    def add_conversation(self, number: int) -> None:
        if self.kind == "chats":
            to = f"contact{number}@{self.account.domain}"
            self.api.put(f"/v1/users/{to}", {})
        else:
            to = f"{self.account.user}-{number}@conference.{self.account.domain}"
            self.api.put(f"/v1/rooms/{to}", {"members": [{"user": self.account.jid}]})
        self.api.post("/v1/messages", {"from": self.account.jid, "to": to, "body": "hello"})

    def sample(self, client: Client) -> dict[str, float]:
        began = cpu_ms(self.api.node)
        page = self.api.get(f"/v1/users/{self.account.jid}/conversations", limit=PAGE)
        between = cpu_ms(self.api.node)
        client.ask("get", INBOX)
        assert len(page["items"]) == len(client.skipped) == PAGE
        return {"HTTP": between - began, "XEP-0430": cpu_ms(self.api.node) - between}


def cpu_ms(node: Node) -> float:
    assert node.process
    return 1_000 * time.clock_gettime(cpu_clock(node.process.pid))


def main() -> None:
    with tempfile.TemporaryDirectory() as folder, Node(pathlib.Path(folder), API) as node:
        for kind, sizes in SIZES.items():
            users = [User(Api(node), kind, size) for size in sizes]
            clients = {user: Client(node).open().log_in(user.account) for user in users}
            # The users take turns, so other load affects both alike.
            rounds = [[user.sample(clients[user]) for user in users] for _ in range(SAMPLES)]
            for name in ("HTTP", "XEP-0430"):
                few, many = (statistics.median(sample[name] for sample in samples) for samples in zip(*rounds))
                print(f"{name}, {sizes[0]} and {sizes[1]} {kind}: {few:.1f} and {many:.1f} ms, ratio {many / few:.1f}")


if __name__ == "__main__":
    main()
