"""Compares the CPU time of a plug-in that uses no web standards with an earlier release: its start, and each hook.

The servers run side by side and take turns. "Thread" is the plug-in's own, and "node" the whole process.
"""

import argparse
import collections
import contextlib
import functools
import pathlib
import statistics
import tempfile
import time
from collections.abc import Callable

from harness.api import API, Api
from harness.client import Client
from harness.node import Node, binary
from usage import cpu_clock

STARTS, MESSAGES = 5, 200
HOOKS = {
    "a synchronous hook": '({ body }) => (body === "casino" ? plugin.refuse() : undefined)',
    "a hook with the store": "async ({ sender }) => { if (await plugin.store.get(sender)) return plugin.drop(); }",
}
PLUGIN = 'export const manifest = { api: 1 }; export default (plugin) => plugin.before("message", %s);'
# The CPU time of the thread and of the node, in µs.
Cost = tuple[float, float]


class Subject(Node):
    """A node of one binary, with a user who writes to herself."""

    program = ""

    def command(self, *words: object) -> list[str]:
        return [self.program, *super().command(*words)[1:]]

    @functools.cached_property
    def api(self) -> Api:
        return Api(self)

    def spent(self) -> Cost:
        """The thread is the newest one of the plug-in."""
        assert self.process
        threads = {}
        for task in pathlib.Path(f"/proc/{self.process.pid}/task").iterdir():
            with contextlib.suppress(OSError):
                if (task / "comm").read_text().startswith("plugin "):
                    started = int((task / "stat").read_text().rpartition(")")[2].split()[19])
                    threads[started, int(task.name)] = int((task / "schedstat").read_text().split()[0])
        return threads[max(threads)] / 1e3, time.clock_gettime(cpu_clock(self.process.pid)) * 1e6

    def install(self, hook: str) -> None:
        self.api.put("/v1/plugins/bench", {"source": PLUGIN % hook})

    def measure_start(self) -> Cost:
        """An update: the node checks the plug-in, stores it and starts it."""
        self.install("() => {}")
        before, threads = self.spent()[1], []
        for version in range(STARTS):
            self.install(f"() => void {version}")
            threads.append(self.spent()[0])
        return statistics.median(threads), (self.spent()[1] - before) / STARTS

    def measure_hook(self, hook: str) -> Cost:
        self.install(hook)
        account = self.add_user()
        client = Client(self).open().log_in(account, resource="bench")
        before = self.spent()
        for _ in range(MESSAGES):
            client.send(f"<message to='{account.jid}/bench' type='headline'><body>Hello</body></message>")
            assert client.message().get("type") == "headline"
        thread, node = ((after - start) / MESSAGES for start, after in zip(before, self.spent()))
        client.close()
        return thread, node


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument(
        "--baseline", required=True, help="the binary of an earlier release, built with the same profile"
    )
    parser.add_argument("--rounds", type=int, default=25, help="rounds of each server")
    options = parser.parse_args()
    tasks: dict[str, Callable[[Subject], Cost]] = {"start": Subject.measure_start}
    tasks |= {name: functools.partial(Subject.measure_hook, hook=hook) for name, hook in HOOKS.items()}
    with contextlib.ExitStack() as stack:
        subjects = []
        for program in options.baseline, binary():
            subject = Subject(stack.enter_context(tempfile.TemporaryDirectory()), API)
            subject.program = program
            subjects.append(stack.enter_context(subject))
        print(f"| median of {options.rounds} rounds | baseline | this build | ratio |\n|---|--:|--:|--:|")
        for name, task in tasks.items():
            costs = collections.defaultdict(list)
            for subject in subjects * options.rounds:
                costs[subject].append(task(subject))
            for index, part in enumerate(["thread", "node"]):
                old, new = (statistics.median(cost[index] for cost in costs[subject]) for subject in subjects)
                print(f"| {name}: {part} | {old:.0f} µs | {new:.0f} µs | {new / old:.2f} |", flush=True)


if __name__ == "__main__":
    main()
