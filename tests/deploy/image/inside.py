"""The part of the image test that runs where the containers' ports are. The first argument says what to do; the
details come as JSON on standard input."""

import asyncio
import http.client
import json
import pathlib
import sys
import time

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[2] / "support"))

from harness.endpoint import Account, Endpoint  # noqa: E402  (needs the path above)
from harness.slix import SlixClient  # noqa: E402

ADDRESS = "127.0.0.1"
READY_S = 120


def answer(port):
    """What a node says about its readiness: status and text, or why there is no answer."""
    connection = http.client.HTTPConnection(ADDRESS, port, timeout=5)
    try:
        connection.request("GET", "/readyz")
        response = connection.getresponse()
        return response.status, response.read().decode()
    except (OSError, http.client.HTTPException) as error:
        return None, str(error)
    finally:
        connection.close()


def ready(arguments):
    """Waits until all nodes are ready."""
    deadline = time.monotonic() + READY_S
    while True:
        answers = {port: answer(port) for port in arguments["ports"]}
        if all(status == 200 for status, _ in answers.values()):
            return
        if time.monotonic() > deadline:
            raise SystemExit(f"not ready within {READY_S} s: {answers}")
        time.sleep(0.2)


async def chat(arguments):
    """Two clients, each on a node of its own, send each other a message."""
    clients = []
    for account, port in zip(arguments["accounts"], arguments["ports"], strict=True):
        node = Endpoint(ADDRESS, arguments["authority"], c2s=port)
        clients.append(await SlixClient(node, Account(**account)).log_in())
    alice, bob = clients
    for one, other, text in ((alice, bob, "Can you hear me?"), (bob, alice, "Loud and clear.")):
        one.send_message(mto=other.boundjid.full, mbody=text)
        received = await other.message()
        assert (received["body"], received["from"].full) == (text, one.boundjid.full), received
    for client in clients:
        await client.log_out()


if __name__ == "__main__":
    details = json.load(sys.stdin)
    if sys.argv[1] == "ready":
        ready(details)
    else:
        asyncio.run(asyncio.wait_for(chat(details), 120))
