"""Compares the time of the first page of conversations for a user with 50 chats and one with 5,000."""

import pathlib
import statistics
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor

from harness.api import API, Api
from harness.client import Client, register
from harness.node import Node

SIZES, PAGE, SAMPLES = (50, 5_000), 20, 50
INBOX = f"<inbox xmlns='urn:xmpp:inbox:1'><set xmlns='http://jabber.org/protocol/rsm'><max>{PAGE}</max></set></inbox>"


def median_ms(request) -> float:
    times = []
    for _ in range(SAMPLES):
        began = time.perf_counter()
        request()
        times.append(1_000 * (time.perf_counter() - began))
    return statistics.median(times)


def measure(api: Api, chats: int) -> dict[str, float]:
    client = Client(api.node).open()
    account = register(client)
    client.log_in(account)

    def add_chat(number: int) -> None:
        contact = f"contact{number}@{account.domain}"
        api.put(f"/v1/users/{contact}", {})
        api.post("/v1/messages", {"from": account.jid, "to": contact, "body": "hello"})

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(add_chat, range(chats)))
    times = {
        "HTTP": median_ms(lambda: api.get(f"/v1/users/{account.jid}/conversations", limit=PAGE)),
        "XEP-0430": median_ms(lambda: client.ask("get", INBOX)),
    }
    assert len(client.skipped) == PAGE
    return times


def main() -> None:
    with tempfile.TemporaryDirectory() as folder, Node(pathlib.Path(folder), API) as node:
        few, many = (measure(Api(node), size) for size in SIZES)
    for name in few:
        print(f"{name}: {few[name]:.1f} ms and {many[name]:.1f} ms, ratio {many[name] / few[name]:.1f}")


if __name__ == "__main__":
    main()
