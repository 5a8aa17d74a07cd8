"""Measures time and memory of `user erase` and `export --personal`: `erasure_scale.py 100000 1000000`.

Half of the messages are in one room, and half in the archives of 20 users. With `--interrupt`, the node is killed
during a first erasure. In any case, a backup must have none of the texts afterwards.
"""

import argparse
import contextlib
import os
import pathlib
import subprocess
import sys
import tempfile

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[2] / "support"))
sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[2] / "integration/python"))

from harness import postgres
from harness.endpoint import DOMAIN, Account
from harness.node import Node, free_address
from harness.wait import until
from scale import measure, start
from test_erasure import create_room, enter, online, say
from test_moving import ROMEO, archived

CONFIG = """
    archive.retention_days = 0
    rooms.messages_per_minute = 0
    upload.url = "https://{address}:5281"
    """
RECEIVERS, BURST = 20, 250
TEXT = "<body>text "


def fill(node, messages):
    """Lets `ROMEO` write."""
    source = node.directory / "old.xml"
    with open(source, "w") as out:
        out.write(f"<server-data xmlns='urn:xmpp:pie:0'><host jid='{DOMAIN}'>\n")
        for user in range(RECEIVERS):
            out.write(f"<user name='user{user}' password='a secret'><archive xmlns='urn:xmpp:pie:0#mam'>")
            out.writelines(archived(number, "2020-01-01T00:00:00Z") for number in range(messages // 2 // RECEIVERS))
            out.write("</archive></user>\n")
        out.write("</host></server-data>")
    measure(node, "import", source)
    owner, romeo = online(node, node.add_user()), online(node, node.add_user(Account(ROMEO, "a secret")))
    room = create_room(owner)
    owner.close()
    enter(romeo, room, "Romeo")
    for _ in range(messages // 2 // BURST):
        say(romeo, room, f"{TEXT}in the room</body>", BURST)
    romeo.close()


def count_texts(node):
    backup = subprocess.Popen(node.command("backup", "-"), stdout=subprocess.PIPE, stderr=subprocess.DEVNULL)
    count, rest = 0, b""
    while piece := backup.stdout.read(1 << 20):
        count += (rest + piece).count(TEXT.encode())
        rest = piece[1 - len(TEXT) :]
    assert backup.wait() == 0
    return count


def peak_mib(node):
    return int(pathlib.Path(f"/proc/{node.process.pid}/status").read_text().split("VmHWM:")[1].split()[0]) >> 10


def processor_s(node):
    times = pathlib.Path(f"/proc/{node.process.pid}/stat").read_text().rsplit(")")[-1].split()[11:13]
    return sum(map(int, times)) / os.sysconf("SC_CLK_TCK")


def interrupt(node):
    first = start(node, "user", "erase", ROMEO)
    until(lambda: node.samples('althing_operations_total{operation="erase_user",outcome="ok"'), "the first call")
    node.end()
    assert first.wait() != 0, "the erasure was too short to be interrupted"
    node.start()


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("messages", type=int, nargs="+")
    parser.add_argument("--postgres", action="store_true")
    parser.add_argument("--interrupt", action="store_true")
    options = parser.parse_args()
    for messages in options.messages:
        with contextlib.ExitStack() as stack:
            directory, config = stack.enter_context(tempfile.TemporaryDirectory()), CONFIG
            if options.postgres:
                database = stack.enter_context(postgres.Postgres(free_address()))
                config += f'storage = {{ backend = "postgres", url = "{database.url("postgres")}" }}\n'
            node = stack.enter_context(Node(directory, config))
            fill(node, messages)
            assert count_texts(node) >= messages
            # A new process, so that its memory is that of the commands.
            node.end()
            node.start()
            figures = [measure(node, "export", "--user", ROMEO, "--personal", f"{directory}/romeo")]
            if options.interrupt:
                interrupt(node)
            before_s = processor_s(node)
            figures.append(measure(node, "user", "erase", ROMEO))
            figures.append(f"node {processor_s(node) - before_s:.1f} s of CPU for the erasure, {peak_mib(node)} MiB")
            assert count_texts(node) == 0
            print(f"{messages} messages: {'; '.join(figures)}", flush=True)


if __name__ == "__main__":
    main()
