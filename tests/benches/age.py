"""Measures whether a store stays fast while it grows. `make bench-age` runs it.

Clients send as fast as the server stores. After each part of the messages they go on at a steady rate, while the store
still compacts.
"""

import argparse
import base64
import contextlib
import pathlib
import random
import time

import usage
from harness.lab import Server
from load import Crowd, Load
from servers import BenchLab, enter_lab, report
from sessions import register

FULL_LOAD = Load(in_flight=2000, burst=4)
STEADY_RATE = 1000
# Like encrypted texts, they have 700 bytes and do not compress.
TEXTS = [base64.b64encode(random.Random(seed).randbytes(525)) for seed in range(9973)]
COLUMNS = ["program", "messages", "per second", "CPU, µs", "written, KB", "then p99, ms", "slowest, ms"]


def written_bytes(server: Server) -> int:
    """What the nodes have sent to the disk (proc(5))."""
    reports = (pathlib.Path(f"/proc/{process.pid}/io").read_text().split() for process in server.processes)
    return sum(int(words[words.index("write_bytes:") + 1]) for words in reports)


def measure(server: Server, crowd: Crowd, total: int, seconds: float) -> str:
    """Sends until the store has this many messages. Returns the cells of a row."""
    first, cpu_s, written = crowd.messages, usage.cpu_s(server.processes), written_bytes(server)
    start = time.monotonic()
    while crowd.messages < total:
        crowd.run(FULL_LOAD, 5)
    count = crowd.messages - first
    rate = count / (time.monotonic() - start)
    cpu_us = (usage.cpu_s(server.processes) - cpu_s) / count * 1e6
    kilobytes = (written_bytes(server) - written) / count / 1000
    steady = crowd.run_open(STEADY_RATE, seconds)
    latencies = f"{steady.percentile_ms(99):,.1f} | {max(steady.latencies) * 1000:,.0f}"
    return f"{first + count:,} | {rate:,.0f} | {cpu_us:.0f} | {kilobytes:.1f} | {latencies}"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("--messages", type=int, default=2_000_000, help="messages in the end")
    parser.add_argument("--parts", type=int, default=5, help="rows of the result")
    parser.add_argument("--accounts", type=int, default=1000, help="at least 500")
    parser.add_argument("--nodes", type=int, default=1, help="nodes of Althing")
    parser.add_argument("--seconds", type=float, default=5, help="time at the steady rate after each part")
    parser.add_argument("--baseline", help="another program to compare with")
    options = parser.parse_args()
    enter_lab({})
    print(f"| {' | '.join(COLUMNS)} |\n|---|{'---:|' * (len(COLUMNS) - 1)}")
    for program in [None, *filter(None, [options.baseline])]:
        with BenchLab.open("certs") as lab:
            server = lab.start_althing(options.nodes, program=program)
            report("creating accounts")
            register(server, options.accounts)
            with contextlib.closing(Crowd(server, options.accounts, has_management=False)) as crowd:
                crowd.texts = TEXTS
                for part in range(1, options.parts + 1):
                    cells = measure(server, crowd, options.messages * part // options.parts, options.seconds)
                    print(f"| {'baseline' if program else 'this'} | {cells} |", flush=True)
                crowd.check_archives()


if __name__ == "__main__":
    main()
