"""Measures the CPU time of a full-text search in a long archive, and chat latency while ten users search."""

import argparse
import contextlib
import itertools
import pathlib
import random
import statistics
import subprocess
import tempfile
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

from harness.client import Client
from harness.endpoint import DOMAIN, Account
from harness.node import Node, binary
from harness.postgres import store_config
from usage import cpu_clock

MAM, MUC = "urn:xmpp:mam:2", "http://jabber.org/protocol/muc"
ROOM = f"team@conference.{DOMAIN}"
SEARCHERS = [Account(f"searcher{number}@{DOMAIN}", "a long password") for number in range(10)]
ARCHIVES = {"user": SEARCHERS[0].jid, "room": ROOM}
WORDS = "the a we you can will meet send check today after lunch report draft please thanks Köln R&amp;D".split()
SAMPLES, CHAT_INTERVAL_S = 3, 0.1


def form(kind: str, fields: dict[str, str]) -> str:
    values = ({"FORM_TYPE": kind} | fields).items()
    content = "".join(f"<field var='{var}'><value>{value}</value></field>" for var, value in values)
    return f"<x xmlns='jabber:x:data' type='submit'>{content}</x>"


def archive(attributes: str, count: int) -> Iterator[str]:
    """Messages as clients write them. Only the oldest one has the word "needle"."""
    dice, start = random.Random(1), time.time() - count - 60
    yield "<archive xmlns='urn:xmpp:pie:0#mam'>"
    for number in range(count):
        stamp = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(start + number))
        body, name = " ".join(dice.choices(WORDS, k=12)) if number else "needle", dice.randbytes(16).hex()
        yield (
            f"<result xmlns='{MAM}' id='m{number}'><forwarded xmlns='urn:xmpp:forward:0'>"
            f"<delay xmlns='urn:xmpp:delay' stamp='{stamp}'/><message xmlns='jabber:client' {attributes} id='{name}'>"
            f"<body>{body}</body><origin-id xmlns='urn:xmpp:sid:0' id='{name}'/>"
            "<markable xmlns='urn:xmpp:chat-markers:0'/></message></forwarded></result>"
        )
    yield "</archive>"


def export(count: int) -> Iterator[str]:
    """The first searcher's archive and the room's, in the format of XEP-0227."""
    owner = SEARCHERS[0]
    yield f"<server-data xmlns='urn:xmpp:pie:0'><host jid='{DOMAIN}'>"
    for account in SEARCHERS:
        yield f"<user name='{account.user}' password='{account.password}'>"
        if account == owner:
            yield from archive(f"type='chat' from='contact@{DOMAIN}/phone' to='{owner.jid}'", count)
        yield "</user>"
    yield f"</host><room xmlns='urn:althing:export:0' jid='{ROOM}'>"
    yield form(f"{MUC}#roomconfig", {"muc#roomconfig_persistentroom": "1", "muc#roomconfig_enablearchiving": "1"})
    yield f"<query xmlns='{MUC}#admin'><item jid='{owner.jid}' affiliation='owner'/></query>"
    yield from archive(f"type='groupchat' from='{ROOM}/contact'", count)
    yield "</room></server-data>"


def search(client: Client, to: str) -> Iterator[int]:
    """Searches a whole archive from its end, and yields the number of results of each request."""
    before, words = "", form(MAM, {"{urn:xmpp:fulltext:0}fulltext": "needle"})
    while True:
        page = f"<set xmlns='http://jabber.org/protocol/rsm'><max>20</max><before>{before}</before></set>"
        fin = client.ask("set", f"<query xmlns='{MAM}'>{words}{page}</query>", to).find("{*}fin")
        assert fin is not None, "the search was refused"
        yield len(client.skipped)
        if fin.get("complete"):
            return
        before = fin.findtext(".//{*}first", "")


class Subject(Node):
    """A node that runs one of the compared binaries."""

    program = ""

    def command(self, *words: object) -> list[str]:
        return [self.program, *super().command(*words)[1:]]

    def cpu_s(self) -> float:
        assert self.process
        return time.clock_gettime(cpu_clock(self.process.pid))

    def measure_search(self, to: str) -> tuple[float, int]:
        """The CPU seconds and the requests of one search."""
        with contextlib.closing(Client(self).open().log_in(SEARCHERS[0])) as client:
            began, pages = self.cpu_s(), list(search(client, to))
            assert sum(pages) == 1, "the search must find exactly the oldest message"
            return self.cpu_s() - began, len(pages)

    def keep_searching(self, account: Account, stop: threading.Event) -> None:
        with contextlib.closing(Client(self).open().log_in(account)) as client:
            to = account.jid if account == SEARCHERS[0] else ROOM
            for _ in itertools.chain.from_iterable(search(client, to) for _ in itertools.count()):
                if stop.is_set():
                    return

    def measure_latency(self, searchers: list[Account], seconds: float) -> dict[str, list[float]]:
        """The milliseconds that messages take in a chat, and in the room that is being searched."""
        sender, receiver = (Client(self).open().log_in(self.add_user()) for _ in range(2))
        receiver.send("<presence/>")
        sender.send(f"<presence to='{ROOM}/writer'><x xmlns='{MUC}'><history maxstanzas='0'/></x></presence>")
        sender.wait_for("{*}subject")
        samples: dict[str, list[float]] = {"chat": [], "groupchat": []}
        stop, end = threading.Event(), time.monotonic() + seconds
        with ThreadPoolExecutor(len(SEARCHERS)) as pool, contextlib.closing(sender), contextlib.closing(receiver):
            searches = [pool.submit(self.keep_searching, account, stop) for account in searchers]
            try:
                while time.monotonic() < end:
                    for kind, to, reader in (("chat", receiver.jid, receiver), ("groupchat", ROOM, sender)):
                        time.sleep(CHAT_INTERVAL_S)
                        began = time.monotonic()
                        sender.send(f"<message type='{kind}' to='{to}'><body>hello</body></message>")
                        assert reader.message().get("type") == kind
                        samples[kind].append(1_000 * (time.monotonic() - began))
            finally:
                stop.set()
            for running in searches:
                running.result()
        return samples


def report(nodes: dict[str, Subject], seconds: float) -> None:
    for kind, to in ARCHIVES.items():
        # The binaries take turns, so other load affects both alike.
        rounds = [{name: node.measure_search(to) for name, node in nodes.items()} for _ in range(SAMPLES)]
        medians = {name: sorted(samples[name] for samples in rounds)[SAMPLES // 2] for name in nodes}
        for name, (cpu_s, requests) in medians.items():
            ratio = f", ratio {cpu_s / medians['baseline'][0]:.2f}" if "baseline" in nodes else ""
            print(f"{name}, {kind} archive: {cpu_s:.2f} CPU seconds, {requests} requests{ratio}", flush=True)
    for (name, node), count in itertools.product(nodes.items(), (0, len(SEARCHERS))):
        for kind, times in node.measure_latency(SEARCHERS[:count], seconds).items():
            median, slow = statistics.median(times), sorted(times)[len(times) * 95 // 100]
            print(f"{name}, {kind} beside {count} searchers: median {median:.1f} ms, p95 {slow:.1f} ms", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--baseline", help="another althing binary")
    parser.add_argument("--messages", type=int, default=200_000, help="in each of the two archives")
    parser.add_argument("--seconds", type=float, default=10, help="of each latency measurement")
    parser.add_argument("--store", choices=("embedded", "postgres"), default="embedded")
    options = parser.parse_args()
    programs = ({"baseline": options.baseline} if options.baseline else {}) | {"althing": binary()}
    with contextlib.ExitStack() as stack:
        folder = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory()))
        with open(folder / "export.xml", "w", encoding="utf-8") as file:
            file.writelines(export(options.messages))
        nodes = {name: Subject(folder / name, stack.enter_context(store_config(options.store))) for name in programs}
        for name, node in nodes.items():
            node.program = programs[name]
            stack.enter_context(node)
        with ThreadPoolExecutor() as pool:
            list(pool.map(subprocess.check_call, [node.command("import", file.name) for node in nodes.values()]))
        report(nodes, options.seconds)


if __name__ == "__main__":
    main()
