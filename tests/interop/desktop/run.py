"""`make test-desktop`: Gajim and Dino log in, chat, send pictures and meet in a room, driven through their windows."""

import os
import shutil
import struct
import sys
import tempfile
import zlib

from harness.endpoint import Account
from harness.node import Node
from harness.wait import until
from screen import LOGS, Screen, install, isolate, trust

ANN, BEN = Account("ann@localhost", "secret of Ann"), Account("ben@localhost", "secret of Ben")
ROOM = "hall@conference.localhost"
# Colours that neither client has in its window.
RED, GREEN = bytes([200, 30, 30]), bytes([30, 160, 60])


def picture(colour: bytes) -> bytes:
    """A PNG of one colour."""
    width, height = 120, 60
    chunks = [
        b"IHDR" + struct.pack("!IIBBBBB", width, height, 8, 2, 0, 0, 0),
        b"IDAT" + zlib.compress((b"\0" + colour * width) * height),
        b"IEND",
    ]
    framed = (struct.pack("!I", len(chunk) - 4) + chunk + struct.pack("!I", zlib.crc32(chunk)) for chunk in chunks)
    return b"\x89PNG\r\n\x1a\n" + b"".join(framed)


def log_in(node: Node, gajim: Screen, dino: Screen) -> None:
    gajim.spawn("gajim")
    dino.spawn("dino")
    gajim.enter("Add Account", f"{ANN.jid}\t{ANN.password}")
    gajim.click("Connect")
    # Without a keyring, Gajim asks again.
    gajim.enter("Password Required", ANN.password)
    dino.run("xdotool", "windowsize", dino.focus("Dino"), 1000, 700)
    dino.click("Set up account")
    dino.enter("Sign in", BEN.jid)
    dino.see("text: Password")
    dino.enter("Sign in", BEN.password)
    dino.click("Finish")
    until(lambda: sum(row["priority"] is not None for row in node.rows("session", "list")) == 2, "both are available")


def say(sender: Screen, receiver: Screen, text: str) -> None:
    sender.enter(sender.program.title(), text)
    receiver.see(f"label: {text}")


def chat(_: Node, gajim: Screen, dino: Screen) -> None:
    dino.run("dino", f"xmpp:{ANN.jid}")
    dino.see("button: Send a file")
    say(dino, gajim, "the thing meets at dawn")
    gajim.run("gajim", f"xmpp:{BEN.jid}")
    gajim.see("button: Choose encryption")
    say(gajim, dino, "all will come")


def send_pictures(_: Node, gajim: Screen, dino: Screen) -> None:
    for sender, receiver, colour, button in ((gajim, dino, RED, "Send Files"), (dino, gajim, GREEN, "Send")):
        sender.paste(sender.program.title(), picture(colour))
        sender.click(button)
        receiver.see_colour(colour)


def meet_in_room(node: Node, gajim: Screen, dino: Screen) -> None:
    gajim.run("gajim", f"xmpp:{ROOM}?join")
    gajim.see(f"label: {ROOM}")
    # The first Return closes a hint, and the second one chooses the room.
    gajim.enter("Start / Join Chat", "")

    def is_hint_closed() -> bool:
        shown = gajim.widgets()
        return f"label: {ROOM}" in shown and not any(line.startswith("label: Start a new chat") for line in shown)

    until(is_hint_closed, "Gajim closes its hint")
    gajim.enter("Start / Join Chat", "")
    gajim.click("Join")
    gajim.see("button: Toggle participants list")
    dino.run("dino", f"xmpp:{ROOM}?join")
    dino.confirm("Join")
    dino.see("button: Members")
    until(lambda: node.rows("room", "list")[0]["occupants"] == 2, "both are in the room")
    say(dino, gajim, "who speaks the law")
    say(gajim, dino, "the eldest does")


def main() -> None:
    if os.geteuid() != 0:
        sys.exit("the desktop clients need root, for a Debian system of their own")
    install()
    isolate()
    shutil.rmtree(LOGS, ignore_errors=True)
    LOGS.mkdir()
    # The clients get only the domain, and find the usual port of localhost.
    with tempfile.TemporaryDirectory() as directory, Node(directory, address="127.0.0.1") as node:
        trust(node.ca.path)
        node.run("group", "create", "friends")
        node.run("group", "add", "friends", node.add_user(ANN).jid, node.add_user(BEN).jid)
        node.run("room", "create", ROOM, "--owner", ANN.jid)
        screens = Screen("gajim", 1), Screen("dino", 2)
        for name, step in {"login": log_in, "chat": chat, "picture": send_pictures, "room": meet_in_room}.items():
            try:
                step(node, *screens)
                assert "Traceback" not in (LOGS / "gajim.log").read_text(), "Gajim has raised an exception"
            except AssertionError as error:
                sys.exit(f"FAILED {name}: {error}\nscreenshots and logs: {LOGS}")
            finally:
                (LOGS / "althing.log").write_text(node.log)
                for screen in screens:
                    screen.photograph(name)
            print(f"ok {name}", flush=True)


if __name__ == "__main__":
    main()
