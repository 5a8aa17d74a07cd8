"""Measures time and memory of `althing import` and `althing export`: `scale.py 1000 10000`.

Each account has SCRAM keys, a vCard, a PEP item of 2 KiB, and as many contacts and archived messages as `--each` says.
With `--interrupt`, a first import is killed halfway, and the result must be the same.
"""

import argparse
import os
import pathlib
import subprocess
import sys
import tempfile
import time

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[2] / "support"))
sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[2] / "integration/python"))

from harness.endpoint import DOMAIN
from harness.node import Node
from test_moving import KEEP_ALL, PUBSUB, archived, sha1_credentials


def write_source(path, accounts, each):
    credentials = sha1_credentials()
    archive = "".join(archived(f"id-{number}", "2020-01-01T00:00:00Z") for number in range(each))
    with open(path, "w") as out:
        out.write(f"<server-data xmlns='urn:xmpp:pie:0'><host jid='{DOMAIN}'>\n")
        for user in range(accounts):
            contacts = (
                f"<item jid='user{(user + step + 1) % accounts}@{DOMAIN}' subscription='to'/>" for step in range(each)
            )
            out.write(
                f"<user name='user{user}'>{credentials}<query xmlns='jabber:iq:roster'>{''.join(contacts)}</query>"
                f"<vCard xmlns='vcard-temp'><FN>User {user}</FN></vCard><pubsub xmlns='{PUBSUB}'><items node='keys'>"
                f"<item id='current'><keys xmlns='urn:keys'>{os.urandom(1024).hex()}</keys></item></items></pubsub>"
                f"<archive xmlns='urn:xmpp:pie:0#mam'>{archive}</archive></user>\n"
            )
        out.write("</host></server-data>")


def start(node, *arguments):
    return subprocess.Popen(node.command(*arguments), stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)


def measure(node, *arguments):
    began = time.monotonic()
    _, status, usage = os.wait4(start(node, *arguments).pid, 0)
    assert status == 0, f"althing {arguments[0]} has failed"
    seconds, processor = time.monotonic() - began, usage.ru_utime + usage.ru_stime
    return f"{arguments[0]} {seconds:.1f} s, {processor:.1f} s of CPU, {usage.ru_maxrss >> 10} MiB"


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("accounts", type=int, nargs="+")
    parser.add_argument("--each", type=int, default=20)
    parser.add_argument("--interrupt", action="store_true")
    options = parser.parse_args()
    for accounts in options.accounts:
        with tempfile.TemporaryDirectory() as directory:
            node, old, new = Node(directory, KEEP_ALL), f"{directory}/old.xml", f"{directory}/new.xml"
            write_source(old, accounts, options.each)
            node.start()
            try:
                if options.interrupt:
                    first = start(node, "import", old)
                    while node.log.count("account imported") < accounts // 2 and first.poll() is None:
                        time.sleep(0.05)
                    first.kill()
                    first.wait()
                figures = [measure(node, "import", old), measure(node, "export", new)]
                assert node.process
                status = pathlib.Path(f"/proc/{node.process.pid}/status").read_text()
                times = pathlib.Path(f"/proc/{node.process.pid}/stat").read_text()
            finally:
                node.end()
            with open(new) as lines:
                assert sum(line.startswith("<result") for line in lines) == accounts * options.each
            processor = sum(map(int, times.rsplit(")")[-1].split()[11:13])) / os.sysconf("SC_CLK_TCK")
            peak = int(status.split("VmHWM:")[1].split()[0]) >> 10
            print(f"{accounts} accounts: {'; '.join(figures)}; node {processor:.1f} s of CPU, {peak} MiB", flush=True)


if __name__ == "__main__":
    main()
