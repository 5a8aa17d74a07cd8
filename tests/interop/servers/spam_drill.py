"""A spam wave from another server is found, blocked and removed with the commands of docs/operators/moderation.md."""

import asyncio
import re
import subprocess

from checks import PING, archive, create_room, enter
from harness.lab import Lab, Server
from harness.machine import recipe
from harness.node import binary
from harness.wait import TIMEOUT_S
from user import Clients

SPAM = "cheap pills"
SPAMMERS = 3


async def operate(lab: Lab, ours: Server, number: int, words: list[str]) -> str:
    """Runs a command on one of the nodes, while the clients stay responsive."""
    command = [binary(), *words, "--config", str(lab.directory / f"{ours.domain}-node-{number}.toml")]
    done = await asyncio.to_thread(subprocess.run, command, capture_output=True, text=True, timeout=2 * TIMEOUT_S)
    assert done.returncode == 0, done
    return done.stdout


async def spam_drill(lab: Lab, clients: Clients, ours: Server, theirs: Server) -> None:
    """It leaves the other server blocked."""
    present, absent = await clients.user(ours), await clients.user(ours)
    room = await create_room(present)
    await absent.log_out()
    for number in range(SPAMMERS):
        spammer = await clients.user(theirs)
        await enter(spammer, room, f"spammer{number}")
        spammer.send_message(room, SPAM, kind="groupchat")
        await present.expect_message(f"{room}/spammer{number}", SPAM)
        for victim in (absent, present):
            spammer.send(f"<presence to='{victim.bare}' type='subscribe'><status>{SPAM}</status></presence>")
            spammer.send_message(victim.bare, SPAM)
            await spammer.ask("get", victim.bare, PING, "/iq")
        await present.expect_message(spammer.full, SPAM)
    present.send_message(absent.bare, "lunch")
    present.send_message(room, "agenda", kind="groupchat")
    await present.expect_message(f"{room}/bob", "agenda")

    block = recipe("moderation.md", "althing spam sources").replace("spam.example", theirs.domain)
    commands = [line.split() for line in re.findall(r"^althing (.*)", block, re.MULTILINE)]
    found, _, removed = [await operate(lab, ours, number, words) for number, words in enumerate(commands)]
    assert found.splitlines()[1].split()[0] == theirs.domain, found
    # The purge also counts what earlier checks have sent from this domain.
    counts = map(int, re.findall(r"(?:messages|in rooms|subscription requests): (\d+)", removed))
    assert all(count >= sent * SPAMMERS for count, sent in zip(counts, (2, 1, 2), strict=True)), removed

    await spammer.ask("get", ours.domain, PING, "/iq[@type='error']")
    returned, second = await clients.device(absent), await clients.device(present)
    await returned.expect_message(present.full, "lunch")
    for device in (returned, second):
        assert await archive(device) == ["lunch"]
        assert not device.has(f"/message[body='{SPAM}']") and not device.has("/presence[@type='subscribe']")
    texts = await archive(present, room)
    assert "agenda" in texts and SPAM not in texts, texts
