"""Compares the CPU time of a stored message: plain, and with a webhook, filters or a plug-in. Needs root.

The servers run side by side and take turns. The time of the webhook's endpoint does not count.
"""

import argparse
import collections
import contextlib
import dataclasses
import http.server
import multiprocessing
import statistics
import sys
from collections.abc import Iterator
from typing import Any

from harness.wait import until
from load import Load
from postgres import Subject, measure_cost, new_crowd
from servers import BenchLab, administer, enter_lab, metric, report

WARM_UP_S = 1
RULES = 100
ENDPOINT = ("127.0.3.1", 8080)
BASELINE, OFF, WEBHOOK, FILTERS = "baseline", "events off", "a webhook for all messages", f"{RULES} filter rules"
# The options of the hook of each plug-in.
PLUGINS = {"a plug-in for other stanzas": '{ element: "subject" }', "a plug-in for each message": "{}"}
PLUGIN = """export const manifest = { api: 1 };
export default (plugin) =>
  plugin.before("message", %s, ({ body }) => (body === "casino" ? plugin.refuse() : undefined));
"""


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("--baseline", help="the binary of an earlier release")
    parser.add_argument("--seconds", type=float, default=5, help="the time of one round")
    parser.add_argument("--rounds", type=int, default=5, help="rounds of each server under each load")
    parser.add_argument("--accounts", type=int, default=200, help="clients of each server")
    parser.add_argument("--rate", type=int, default=1000, help="messages a second of the lighter load")
    return parser.parse_args()


class Sink(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["Content-Length"]))
        self.send_response(204)
        self.end_headers()

    def log_message(self, format: str, *args: Any) -> None:
        pass


@contextlib.contextmanager
def endpoint() -> Iterator[str]:
    """The URL of a process that accepts all requests."""
    with http.server.ThreadingHTTPServer(ENDPOINT, Sink) as server:
        process = multiprocessing.get_context("fork").Process(target=server.serve_forever, daemon=True)
        process.start()
        try:
            yield f"http://{ENDPOINT[0]}:{ENDPOINT[1]}/"
        finally:
            process.terminate()


def rules() -> str:
    """Rules that no message matches, so that each is tried: words, links, and senders."""
    conditions = [
        "text = '(?i)\\bword{0}\\b'",
        "text = 'https?://(www\\.)?site{0}\\.example'",
        "from = ['spam{0}.example']",
    ]
    tables = (
        f"{{ name = 'rule{n}', {conditions[n % len(conditions)].format(n)}, action = 'refuse' }}" for n in range(RULES)
    )
    return f"filters.rules = [{', '.join(tables)}]"


@dataclasses.dataclass
class WebhookSubject(Subject):
    """A server whose work for a message ends when the endpoint has accepted its event."""

    def finish(self) -> None:
        super().finish()
        is_done = lambda: metric(self.server, "althing_webhook_events_total") >= self.crowd.messages
        until(is_done, "the endpoint has an event for each message")


def start(lab: BenchLab, name: str, url: str, options: argparse.Namespace) -> Subject:
    report(f"{name}: {options.accounts} clients log in")
    keys = rules() if name == FILTERS else ""
    server = lab.start_althing(program=options.baseline if name == BASELINE else None, keys_of=lambda address: keys)
    if name == WEBHOOK:
        administer(server, "webhook add", url, "--events", "message.stored")
    if name in PLUGINS:
        file = lab.directory / "hook.js"
        file.write_text(PLUGIN % PLUGINS[name])
        administer(server, "plugin add", str(file))
    subject = (WebhookSubject if name == WEBHOOK else Subject)(server, new_crowd(server, options.accounts), None)
    subject.crowd.run(Load(options.accounts), WARM_UP_S)
    subject.finish()
    return subject


def measure(lab: BenchLab, url: str, options: argparse.Namespace) -> None:
    names = [*([BASELINE] if options.baseline else []), OFF, WEBHOOK, FILTERS, *PLUGINS]
    subjects = {name: start(lab, name, url, options) for name in names}
    loads = {
        f"{options.accounts} messages on their way": Load(options.accounts),
        f"{options.rate} messages a second": Load(options.accounts, options.rate),
    }
    print(f"{options.accounts} clients; medians of {options.rounds} times {options.seconds:g} s")
    for title, load in loads.items():
        rounds = collections.defaultdict(list)
        for name in names * options.rounds:
            rounds[name].append(measure_cost(subjects[name], load, options.seconds))
        print(f"\n| {title} | CPU per message | range | of events off | messages a second |\n|---|--:|--:|--:|--:|")
        off_us = statistics.median(cost.total for cost in rounds[OFF])
        for name, costs in rounds.items():
            totals = [cost.total for cost in costs]
            median_us, per_second = statistics.median(totals), statistics.median(cost.per_second for cost in costs)
            spread = f"{min(totals):.0f} to {max(totals):.0f}"
            print(
                f"| {name} | {median_us:.0f} µs | {spread} | {median_us / off_us:.2f} | {per_second:.0f} |", flush=True
            )
    hooked = subjects[WEBHOOK]
    events = metric(hooked.server, "althing_webhook_events_total")
    assert events == hooked.crowd.messages, f"{events:.0f} events for {hooked.crowd.messages} messages"
    for subject in subjects.values():
        subject.check_and_stop()
    print("\naims: with events off as the baseline, with a webhook at most 1.25, and with a plug-in at most 1.15")


def main() -> None:
    options = parse_options()
    enter_lab({})
    with endpoint() as url, BenchLab.open("certs") as lab:
        try:
            measure(lab, url, options)
        except (AssertionError, OSError):
            print(lab.log_ends(), file=sys.stderr)
            raise


if __name__ == "__main__":
    main()
