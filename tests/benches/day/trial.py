"""One run on one server: the ramp-up, the load, and the checks."""

import asyncio
import contextlib
import select
import selectors
import time

from day import history, stanzas
from day.actions import ANNOUNCEMENTS, Actions, sleep_until
from day.ledger import Ledger
from day.phone import Phone, for_each
from day.plan import Event, plan
from day.progress import outer_pids, phase
from day.push import PushService
from day.results import Latency, Load, Result
from day.subject import Subject
from harness.node import is_training
from servers import report
from usage import proportional_bytes

# After this time, as many phones fall asleep as wake up.
WARM_UP_S = 10
# An overloaded Althing sends some alerts only after 70 s.
DRAIN_TIMEOUT_S, DRAIN_POLL_S = 120, 0.5
CHECKED_USERS = 200


class PreciseSelector(selectors.EpollSelector):
    """The timeout of epoll is rounded up to milliseconds, which would count as latency. That of select is not."""

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        if timeout != 0:
            select.select([self], [], [], timeout)
        return super().select(0)


class Trial:
    def __init__(self, subject: Subject, load: Load, speed: float = 1) -> None:
        population = subject.population
        self._subject, self._population, self._load = subject, population, load
        self._warm_up_s = WARM_UP_S / speed
        self._events = plan(population, -self._warm_up_s, 0, load.seed, speed)
        self._events += plan(population, 0, load.seconds, load.seed, speed)
        self._ledger = Ledger(speed)
        self._phones = [self._new_phone(user) for user in range(population.size)]
        # Neighbours in the numbering differ in their kind of phone, so the step is odd.
        self._sample = self._phones[:: population.size // CHECKED_USERS | 1]
        self._actions = Actions(subject, self._phones, self._ledger)

    def _new_phone(self, user: int) -> Phone:
        return Phone(user, self._subject.server.endpoints, self._ledger)

    def run(self) -> Result:
        with asyncio.Runner(loop_factory=lambda: asyncio.SelectorEventLoop(PreciseSelector())) as runner:
            return runner.run(self._run())

    async def _run(self) -> Result:
        ledger, result = self._ledger, Result(self._load)
        with contextlib.ExitStack() as cleanup:
            push = PushService(self._phones, ledger)
            await push.connect(self._subject.server.endpoints[-1])
            cleanup.callback(push.stream.disconnect)
            for phone in self._phones:
                cleanup.callback(phone.disconnect)
            await self._ramp_up()
            with phase("the load"):
                await self._run_load(result)
            with phase("the checks"):
                await self._drain()
                if not ledger.errors:
                    result.expired_percent = await self._count_expired()
                    await for_each(self._sample, self._check_archives)
            result.latencies = {name: Latency.of(seconds) for name, seconds in ledger.latencies.items()}
            result.counts, result.errors = dict(ledger.counts), list(ledger.errors)
            await self._follow_up(result)
        return result

    async def _run_load(self, result: Result) -> None:
        ledger = self._ledger
        ledger.start = self._subject.choose_start(time.monotonic() + self._warm_up_s, self._load.seconds)
        ledger.end = ledger.start + self._load.seconds
        await asyncio.gather(self._play(self._events), self._measure(result))

    async def _follow_up(self, result: Result) -> None:
        """Lets a subclass continue with the same sessions."""

    async def _ramp_up(self) -> None:
        """Gives each phone a session, at far less cost than the logins of the load."""
        # A client that wants notifications gets the items of all its contacts at once. So only those ask for them
        # whose contacts will publish.
        for event in self._events:
            if event.action in ANNOUNCEMENTS:
                for user in [event.user, *self._population.contacts(event.user)]:
                    self._phones[user].capabilities = stanzas.WITH_NOTIFICATIONS

        async def arrive(phone: Phone) -> None:
            await phone.log_in()
            await phone.appear()
            phone.write(stanzas.INACTIVE)

        async def settle(phone: Phone) -> None:
            phone.write(stanzas.ACTIVE)
            await phone.enable_features()
            phone.rest()

        with phase(f"{len(self._phones):,} logins"):
            await for_each(self._phones, arrive)
        with phase("going to sleep"):
            await for_each(self._phones, settle)
            await asyncio.to_thread(self._subject.end_ramp_up)
            await asyncio.to_thread(self._subject.wait_until_quiet)

    async def _play(self, events: list[Event]) -> None:
        """Starts each action on time, whether or not earlier ones are done."""
        for event in events:
            due = self._ledger.start + event.at_s
            await sleep_until(due)
            self._ledger.record("generator's delay", due, time.monotonic())
            self._ledger.spawn(f"{event.action.name} of user{event.user}", self._actions.perform(event, due))

    async def _measure(self, result: Result) -> None:
        subject, seconds = self._subject, self._load.seconds
        clocks = {"server": subject.server_cpu_s, "database": subject.database_cpu_s, "generator": time.process_time}
        read_clocks = lambda: {name: clock() for name, clock in clocks.items()}
        postmaster = f"; postmaster {outer_pids(subject.database.servers)}" if subject.database else ""
        pids = outer_pids(subject.server.processes)
        await sleep_until(self._ledger.start)
        report(f"measuring for {seconds:g} s; pids {pids}{postmaster}")
        before = await asyncio.to_thread(read_clocks)
        self._ledger.spawn("expiry", self._expire())
        await sleep_until(self._ledger.end)
        after = await asyncio.to_thread(read_clocks)
        result.cpu_percent = {name: (after[name] - before[name]) * 100 / seconds for name in clocks}
        result.memory_mib = await asyncio.to_thread(self._read_memory)

    async def _expire(self) -> None:
        for start_s, end_s in history.expiry_steps(self._population, self._load.seconds):
            await sleep_until(self._ledger.start + start_s)
            await asyncio.to_thread(self._subject.expire, history.retention_days(end_s))

    def _read_memory(self) -> dict[str, float]:
        server, database = self._subject.server, self._subject.database
        return {
            "server": sum(proportional_bytes(process.pid) for process in server.processes) / 2**20,
            "database": sum(proportional_bytes(one.pid) for one in database.servers) / 2**20 if database else 0,
        }

    async def _wake_until_done(self) -> None:
        """Keeps the phones awake that have something to resend or receive, except those that are owed an alert.

        On a slow server, a phone falls asleep before its own room text returns, or before the text that it was
        alerted of arrives. No alert follows either.
        """
        ledger, deadline = self._ledger, time.monotonic() + DRAIN_TIMEOUT_S
        while (ledger.tasks or ledger.awaited) and not ledger.errors and time.monotonic() < deadline:
            receivers = {self._phones[user] for user, _ in ledger.awaited if not ledger.unannounced[user]}
            await for_each(receivers.union(filter(Phone.has_unacknowledged_message, self._phones)), Phone.wake)
            await asyncio.sleep(DRAIN_POLL_S)

    async def _drain(self) -> None:
        """Each text must arrive or cause an alert, and everything must arrive once the app is open."""
        ledger = self._ledger
        await self._wake_until_done()
        unannounced = [f"user{user} had no alert for {ids}" for user, ids in ledger.unannounced.items() if ids]
        ledger.unannounced.clear()
        await self._wake_until_done()
        if not ledger.errors:
            lost = [f"user{receiver} has not got {id}" for receiver, id in ledger.awaited]
            ledger.errors += lost or [f"{task.get_name()} is not done" for task in ledger.tasks]
        if not ledger.errors and not is_training():
            ledger.errors += unannounced

    async def _count_expired(self) -> float:
        """The percentage of the expired messages that are gone from the archives of the sample."""
        limit, left = history.expiry_limit(self._load.seconds), []

        async def read(phone: Phone) -> None:
            async with phone.awake():
                left.extend(await phone.read_archive(stanzas.archive_query("<max>50</max>", end=history.stamp(limit))))

        await for_each(self._sample, read)
        positions = range(self._population.archived)
        due = sum(history.millis_of(self._population, one.user, at) < limit for one in self._sample for at in positions)
        return 100 * (1 - len(left) / due)

    async def _check_archives(self, phone: Phone) -> None:
        for owner in (stanzas.jid(phone.user), stanzas.room(phone.user)):
            if expected := self._actions.archived[owner]:
                async with phone.awake():
                    if missing := expected.difference(await phone.read_newest(len(expected), owner)):
                        self._ledger.errors.append(f"the archive of {owner} lacks {missing}")
