"""Measures time and memory of `althing import` and `althing export`: `scale.py 1000 10000`.

Each account has SCRAM keys, 20 contacts, a vCard, a PEP item of 2 KiB and 20 archived messages. The import is interrupted once
with `--interrupt`, and must have the same result.
"""

import os
import pathlib
import subprocess
import sys
import tempfile
import time

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "python"))

from node import DOMAIN, Node, binary
from test_moving import KEEP_ALL, PUBSUB, archived, sha1_credentials

CONTACTS = MESSAGES = 20


def write_source(path, accounts):
    credentials = sha1_credentials()
    archive = "".join(archived(f"id-{number}", f"2020-01-01T00:00:{number:02}Z") for number in range(MESSAGES))
    with open(path, "w") as out:
        out.write(f"<server-data xmlns='urn:xmpp:pie:0'><host jid='{DOMAIN}'>\n")
        for user in range(accounts):
            contacts = (f"<item jid='user{(user + step + 1) % accounts}@{DOMAIN}' subscription='to'/>" for step in range(CONTACTS))
            out.write(
                f"<user name='user{user}'>{credentials}<query xmlns='jabber:iq:roster'>{''.join(contacts)}</query>"
                f"<vCard xmlns='vcard-temp'><FN>User {user}</FN></vCard><pubsub xmlns='{PUBSUB}'><items node='keys'>"
                f"<item id='current'><keys xmlns='urn:keys'>{os.urandom(1024).hex()}</keys></item></items></pubsub>"
                f"<archive xmlns='urn:xmpp:pie:0#mam'>{archive}</archive></user>\n"
            )
        out.write("</host></server-data>")


def start(node, *arguments):
    command = [binary(), *arguments, "--config", str(node.directory / "althing.toml")]
    return subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)


def measure(node, *arguments):
    began = time.monotonic()
    _, status, usage = os.wait4(start(node, *arguments).pid, 0)
    assert status == 0, f"althing {arguments[0]} has failed"
    seconds, processor = time.monotonic() - began, usage.ru_utime + usage.ru_stime
    return f"{arguments[0]} {seconds:.1f} s, {processor:.1f} s of CPU, {usage.ru_maxrss >> 10} MiB"


def main():
    for accounts in (int(argument) for argument in sys.argv[1:] if argument != "--interrupt"):
        with tempfile.TemporaryDirectory() as directory:
            node, old, new = Node(directory, cluster=KEEP_ALL), f"{directory}/old.xml", f"{directory}/new.xml"
            write_source(old, accounts)
            node.start()
            try:
                if "--interrupt" in sys.argv:
                    first = start(node, "import", old)
                    while node.log.count("account imported") < accounts // 2 and first.poll() is None:
                        time.sleep(0.05)
                    first.kill()
                    first.wait()
                figures = [measure(node, "import", old), measure(node, "export", new)]
                status = pathlib.Path(f"/proc/{node.process.pid}/status").read_text()
            finally:
                node.end()
            with open(new) as lines:
                assert sum(line.startswith("<result") for line in lines) == accounts * MESSAGES
            peak = int(status.split("VmHWM:")[1].split()[0]) >> 10
            print(f"{accounts} accounts: {'; '.join(figures)}; node {peak} MiB", flush=True)


if __name__ == "__main__":
    main()
