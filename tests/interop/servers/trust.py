"""Which certificates of Prosody and ejabberd Althing accepts."""

import asyncio
import json

from harness.compat import tomllib
from harness.lab import Lab, Server
from harness.node import Table
from harness.wait import eventually
from user import Clients


def link(lab: Lab, ours: Server, peer: Server) -> Table:
    """The row of `althing servers` for the two domains."""
    links = json.loads(lab.command(ours.domain, "servers", "--json"))["links"]
    return next((link for link in links if (link["local"], link["remote"]) == (ours.domain, peer.domain)), {})


async def refusal_and_exception(lab: Lab, clients: Clients, ours: Server, peer: Server) -> None:
    """A peer with an untrusted certificate is refused in both directions, until the suggested line admits it."""
    alice, bob = await clients.user(ours), await clients.user(peer)
    bob.send_message(alice.full, "refused")
    await bob.expect("/message[@type='error'][@id='refused']")
    alice.send_message(bob.full, "queued")
    is_refused = lambda link: link.get("stored") == 1 and link["failure"]
    refused = await asyncio.to_thread(eventually, lambda: link(lab, ours, peer), is_refused, "the refusal")
    assert "not from a trusted CA" in refused["failure"], refused

    line = refused["failure"].partition("add to [federation]: ")[2]
    assert tomllib.loads(line) == {"insecure_domains": [peer.domain]}, refused
    await asyncio.to_thread(lab.reload, ours.domain, line)
    await bob.expect_message(alice.full, "queued")
    await asyncio.to_thread(lab.reload, ours.domain, "")


async def dialback_replaces_certificate(lab: Lab, clients: Clients, ours: Server, peer: Server) -> None:
    """A peer without a client certificate needs no setting."""
    alice, bob = await clients.user(ours), await clients.user(peer)
    bob.send_message(alice.full, "hello")
    await alice.expect_message(bob.full, "hello")
    assert {stream["authentication"] for stream in link(lab, ours, peer)["incoming"]} == {"dialback"}
