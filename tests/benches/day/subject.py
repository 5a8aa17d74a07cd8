"""What the benchmark needs from each kind of server."""

import abc
import asyncio
import time

from day import stanzas
from day.ledger import Ledger
from day.phone import Phone, for_each
from day.plan import ROOM_MEMBERS, Population, room_members
from harness.xmpp import scram_keys
from servers import BenchServer, Database, report
from sessions import PASSWORD
from usage import cpu_s

# A prepared cluster knows the addresses of its nodes, so they are fixed.
ADDRESSES = [f"127.0.2.{number}" for number in range(1, 10)]
SALT, ITERATIONS = b"the same for all", 4096
KEYS = scram_keys("sha1", PASSWORD, SALT, ITERATIONS)
# A server is quiet if each node uses less than this share of a core.
QUIET_CORES = 0.06
QUIET_TIMEOUT_S = 30
PRIVATE_ROOM = {"persistentroom": "1", "membersonly": "1", "publicroom": "0", "whois": "anyone"}


class Subject(abc.ABC):
    """A running server."""

    server: BenchServer
    database: Database | None
    population: Population

    @abc.abstractmethod
    def archive_id(self, user: int, position: int) -> str:
        """The id of a message of the history."""

    @abc.abstractmethod
    def fill(self) -> None:
        """Stores the accounts with their rosters, PEP nodes, archives and rooms."""

    @abc.abstractmethod
    def end_ramp_up(self) -> None:
        """Enables what was left out to let all phones log in quickly."""

    @abc.abstractmethod
    def expire(self, days: int) -> None:
        """Tells the server to delete archived messages that are older."""

    def choose_start(self, earliest: float, seconds: float) -> float:
        """The start of a measurement of this length, such that it includes the deletion."""
        return earliest

    def server_cpu_s(self) -> float:
        return cpu_s(self.server.processes)

    def database_cpu_s(self) -> float:
        return cpu_s(self.database.servers) if self.database else 0

    def wait_until_quiet(self) -> None:
        """Waits for compactions and other work that is left from earlier phases."""
        for _ in range(QUIET_TIMEOUT_S):
            before = self.server_cpu_s() + self.database_cpu_s()
            time.sleep(1)
            if self.server_cpu_s() + self.database_cpu_s() - before < QUIET_CORES * len(self.server.processes):
                return
        report(f"the server is still busy after {QUIET_TIMEOUT_S} s without load")

    def create_rooms(self) -> None:
        owners = range(0, self.population.size, ROOM_MEMBERS)
        asyncio.run(for_each((Phone(user, self.server.endpoints, Ledger()) for user in owners), create_room))


async def create_room(owner: Phone) -> None:
    room, muc = stanzas.room(owner.user), stanzas.MUC
    form = stanzas.form(f"{muc}#roomconfig", {f"muc#roomconfig_{key}": value for key, value in PRIVATE_ROOM.items()})
    members = "".join(f"<item affiliation='member' jid='{stanzas.jid(one)}'/>" for one in room_members(owner.user)[1:])
    await owner.log_in()
    await owner.appear()
    await owner.ask("set", f"<query xmlns='{muc}#owner'>{form}</query>", room)
    await owner.ask("set", f"<query xmlns='{muc}#admin'>{members}</query>", room)
    await owner.log_out()
