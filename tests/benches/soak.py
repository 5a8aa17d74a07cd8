"""Checks that memory, descriptors and latency do not grow under a steady load, and that no message is lost. Needs root.

The load consists of chat messages at a fixed rate and of the visits in `visits.py`. Messages expire after a day at the
earliest, so libfaketime advances the nodes' time of day by a day in two minutes. Their monotonic clock is
unchanged, so they delete expired messages each minute.
"""

# Caches look like a leak while they fill, so memory is checked only in runs of at least 24 minutes and 450,000
# messages.

import argparse
import concurrent.futures
import dataclasses
import multiprocessing
import statistics
import sys
import threading
import time
from collections.abc import Callable, Iterable

import usage
import visits
from harness.clock import FAKETIME, FakeClock
from harness.lab import Server
from harness.wait import TIMEOUT_S
from load import Crowd, Result
from servers import BenchLab, enter_lab, metric, report
from sessions import Session, in_parallel, register

CLIENTS = 200
# The real time in which a day passes for the nodes.
DAY_S = 120
# The real time between two steps of the clock. Nodes follow only a time that a majority shows, and libfaketime can take
# 2 s to notice a step. One step must stay below the login timeout.
STEP_S = 4
# How long a message stays: a day, `MIN_ROUND_INTERVAL` of server/services/src/retention.rs, and a minute for the round.
MAX_AGE_S = DAY_S + 2 * 60
EXPIRED = 'althing_stanzas_dropped_total{reason="expired"}'
SETTINGS = {
    "ALTHING__OFFLINE__EXPIRY_DAYS": "1",
    "ALTHING__ARCHIVE__RETENTION_DAYS": "1",
    "ALTHING__OFFLINE__MESSAGES": "100000",
    # This limit follows the time of day, so it allows for one step of the clock.
    "ALTHING__LIMITS__LOGIN_TIMEOUT_S": "3600",
}
# Bounded caches look like a leak while they fill. So memory is checked only if the first third of the run has this many
# messages and minutes, and the store then gets a cache that they fill.
WARM_UP_MESSAGES, WARM_UP_MINUTES = 150_000, 8
SMALL_CACHE = {"ALTHING__STORAGE__CACHE_MIB": "32"}


@dataclasses.dataclass(frozen=True)
class Tolerance:
    """The growth of an average from the middle third to the last third that passes: a share of it, plus a constant."""

    share: float
    constant: float
    average: Callable[[Iterable[float]], float] = statistics.median


# Memory rises and falls with the store's write buffer, so a median would depend on the phase.
MEMORY_MIB = Tolerance(0.10, 8, statistics.fmean)
DESCRIPTORS = Tolerance(0.10, 10)
P99_MS = Tolerance(0.50, 2)


@dataclasses.dataclass
class Sample:
    """One minute. The lists have a value for each node."""

    memory_mib: list[int]
    descriptors: list[int]
    threads: list[int]
    disk_mib: list[int]
    cpu_cores: float
    median_ms: float
    p99_ms: float
    expired: int

    def __str__(self) -> str:
        each = lambda values: " ".join(map(str, values))
        return (
            f"memory {each(self.memory_mib)} MiB; descriptors {each(self.descriptors)}; threads {each(self.threads)}; "
            f"disk {each(self.disk_mib)} MiB; CPU {self.cpu_cores:.2f} cores; "
            f"median {self.median_ms:.1f} ms; p99 {self.p99_ms:.1f} ms; expired {self.expired}"
        )


def measure(server: Server, chat: Callable[[], Result]) -> Sample:
    """Runs `chat`. Memory is the mean of a reading each second."""
    nodes, readings = server.processes, []
    began, cpu_before_s = time.monotonic(), server.cpu_s()
    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        chatting = pool.submit(chat)
        while True:
            readings.append([usage.anonymous_bytes(node) >> 20 for node in nodes])
            if concurrent.futures.wait([chatting], timeout=1).done:
                break
    result = chatting.result()
    return Sample(
        memory_mib=[round(statistics.fmean(values)) for values in zip(*readings)],
        descriptors=[usage.descriptors(node) for node in nodes],
        threads=[usage.threads(node) for node in nodes],
        disk_mib=[usage.disk_bytes(node) >> 20 for node in nodes],
        cpu_cores=(server.cpu_s() - cpu_before_s) / (time.monotonic() - began),
        median_ms=result.percentile_ms(50),
        p99_ms=result.percentile_ms(99),
        expired=int(metric(server, EXPIRED)),
    )


class FastClock(FakeClock):
    """A clock on which a day takes `DAY_S`."""

    def run(self) -> None:
        start = time.monotonic()
        while self.path.exists():
            steps, late_s = divmod(time.monotonic() - start, STEP_S)
            self.set(steps * STEP_S / DAY_S * 24 * 60 * 60)
            time.sleep(STEP_S - late_s)


def check_growth(samples: list[Sample], checks_memory: bool, checks_latency: bool) -> list[str]:
    """Prints the comparison of the last two thirds. Returns the names of the figures that have grown too much."""
    third, grown = len(samples) // 3, []

    def compare(name: str, tolerance: Tolerance, value: Callable[[Sample], float]) -> None:
        middle = tolerance.average(map(value, samples[-2 * third : -third]))
        last = tolerance.average(map(value, samples[-third:]))
        limit = middle * (1 + tolerance.share) + tolerance.constant
        rule = f"+{tolerance.share:.0%} +{tolerance.constant:g}"
        print(f"  {name:24}{middle:12.1f}{last:12.1f}{limit:10.1f} ({rule})")
        if last > limit:
            grown.append(name)

    def compare_node(node: int) -> None:
        if checks_memory:
            compare(f"memory of node {node + 1}, MiB", MEMORY_MIB, lambda sample: sample.memory_mib[node])
        compare(f"descriptors of node {node + 1}", DESCRIPTORS, lambda sample: sample.descriptors[node])

    print(f"{'averages':26}middle third  last third     limit")
    for node in range(len(samples[0].memory_mib)):
        compare_node(node)
    if checks_latency:
        compare("p99, ms", P99_MS, lambda sample: sample.p99_ms)
    else:
        print("Latency was not checked: that needs an idle machine, and expiry throughout the last two thirds.")
    if not checks_memory:
        print(
            f"Memory was not checked: that needs {3 * WARM_UP_MINUTES} minutes and {3 * WARM_UP_MESSAGES:,} messages."
        )
    return grown


def soak(lab: BenchLab, options: argparse.Namespace) -> list[str]:
    """Returns the failures. A lost message or an error raises an exception."""
    clock = FastClock(lab.directory / "clock")
    seconds, samples = options.minutes * options.interval, []
    checks_memory = seconds / 3 >= max(WARM_UP_MINUTES * 60, WARM_UP_MESSAGES / options.rate)
    checks_latency = seconds / 3 >= MAX_AGE_S and not options.busy_machine
    variables = SETTINGS | clock.variables() | (SMALL_CACHE if checks_memory else {})
    server = lab.start_althing(options.nodes, variables=variables)
    register(server, CLIENTS + visits.ACCOUNTS)
    # In the process of the generator, the visits would add to the latency.
    with multiprocessing.Pool(1) as pool:
        crowd = Crowd(server, CLIENTS, options.management)
        address = Server(server.domain, server.endpoints, [])
        visited = pool.apply_async(visits.run_visits, (address, CLIENTS, seconds, DAY_S / 2))
        threading.Thread(target=clock.run, daemon=True).start()
        report(f"nodes: {options.nodes}; {CLIENTS} clients send {options.rate} messages a second")

        def chat() -> Result:
            result = crowd.run_open(options.rate, options.interval, backlog_s=30)
            assert result.messages >= round(options.rate * options.interval), "the server does not keep the rate"
            return result

        for minute in range(1, options.minutes + 1):
            samples.append(measure(server, chat))
            print(f"minute {minute:2}: {samples[-1]}", flush=True)
            if visited.ready():
                visited.get()
        failures = [f"{name} has grown" for name in check_growth(samples, checks_memory, checks_latency)]
        visits_done = visited.get(2 * TIMEOUT_S)
        print(f"All {crowd.messages} chat messages have arrived once, and those of {visits_done} visits too.")
    archived = sum(in_parallel(Session.count_archive, crowd.clients)) // 2
    print(f"{archived} chat messages are still archived; {samples[-1].expired} messages for absent users have expired.")
    if archived < options.rate * min(seconds, DAY_S / 2) - 1:
        failures.append("the archives lack recent messages")
    if seconds <= MAX_AGE_S:
        print(f"Expiry was not checked: that needs more than {MAX_AGE_S // 60} minutes.")
    elif not samples[-1].expired or archived > options.rate * MAX_AGE_S:
        failures.append("old messages were deleted more slowly than they arrived")
    return failures


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("--minutes", type=int, default=30, help="at least 3")
    parser.add_argument("--nodes", type=int, default=3, help="nodes of Althing")
    parser.add_argument("--rate", type=int, default=1000, help="chat messages a second")
    parser.add_argument("--interval", type=float, default=60, help="seconds in a minute; fewer to try the script")
    parser.add_argument("--management", action="store_true", help="chat with stream management (XEP-0198)")
    parser.add_argument("--busy-machine", action="store_true", help="report latency without checking its growth")
    options = parser.parse_args()
    if options.minutes < 3 or min(options.nodes, options.rate, options.interval) <= 0:
        parser.error("it needs at least 3 minutes, and the other numbers must be positive")
    enter_lab({"libfaketime": FAKETIME})
    with BenchLab.open("certs") as lab:
        try:
            failures = soak(lab, options)
        except (AssertionError, OSError):
            print(lab.log_ends(), file=sys.stderr)
            raise
    if failures:
        sys.exit(f"FAILED: {'; '.join(failures)}")
    print("passed")


if __name__ == "__main__":
    main()
