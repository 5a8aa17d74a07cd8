"""Three nodes whose store has accounts with contacts, and rooms. It is filled once, and each run starts on a copy."""

import asyncio
import dataclasses
import os
import pathlib
import shutil

from day import stanzas
from day.althing import export_account
from day.ledger import Ledger
from day.phone import Phone, for_each
from day.plan import ROOM_MEMBERS, Population
from day.progress import phase
from day.stores import copy
from day.subject import ADDRESSES, create_room
from harness.endpoint import Endpoint
from harness.lab import START_S
from servers import BenchLab, BenchServer, administer
from sleepers import push_service_keys

NODES = 3
# The first users have no phone. They chat during the storm.
CHAT_USERS = 60
RAFT_GROUPS = ("routes", "store")
# A change of what the store contains needs the next number.
VERSION = 1


@dataclasses.dataclass(frozen=True)
class Users:
    per_node: int
    contacts: int
    have_rooms: bool

    @property
    def count(self) -> int:
        return CHAT_USERS + NODES * self.per_node

    def with_phone_on(self, node: int) -> range:
        return range(CHAT_USERS + node, self.count, NODES)


def groups_led_by(node: Endpoint) -> list[str]:
    return [group for group in RAFT_GROUPS if node.metric(f'althing_raft_is_leader{{group="{group}"}}')]


def keys_of(address: str) -> str:
    return f"limits.client_ping_s = 0\n{push_service_keys(address)}"


class Store:
    def __init__(self, cache: pathlib.Path, users: Users) -> None:
        self._users = users
        rooms = "-rooms" if users.have_rooms else ""
        self._folder = cache / f"{users.count}-users-{users.contacts}-contacts{rooms}-v{VERSION}"

    def serve(self, lab: BenchLab, program: str) -> BenchServer:
        for node in self._folder.glob("node-*"):
            copy(node, lab.directory / node.name)
        # Otherwise, the kernel would write the copy during the run.
        os.sync()
        return lab.start_althing(NODES, program=program, hosts=ADDRESSES, keys_of=keys_of)

    def prepare(self, program: str) -> None:
        """The folder gets its name when it is complete."""
        if self._folder.exists():
            return
        partial = self._folder.with_suffix(".partial")
        shutil.rmtree(partial, ignore_errors=True)
        partial.mkdir(parents=True)
        with BenchLab.open("certs") as lab, phase(f"filling {self._folder}"):
            server = self.serve(lab, program)
            self._fill(server, lab.directory / "users.xml")
            for process in server.processes:
                process.terminate()
            for process in server.processes:
                process.wait(START_S)
            for data in lab.directory.glob("node-*/data"):
                (partial / data.parent.name).mkdir()
                copy(data, partial / data.parent.name / "data")
        partial.rename(self._folder)

    def _fill(self, server: BenchServer, export: pathlib.Path) -> None:
        population = Population(self._users.count)
        with export.open("w") as file:
            file.write(f"<server-data xmlns='urn:xmpp:pie:0'><host jid='{stanzas.DOMAIN}'>")
            for user in range(population.size):
                # Contacts come in opposite pairs, so an even number of them is mutual.
                contacts = population.contacts(user)[: self._users.contacts]
                file.write(f"<user name='user{user}'>{export_account(contacts)}</user>\n")
            file.write("</host></server-data>")
        administer(server, "import", str(export))
        if self._users.have_rooms:
            owners = range(CHAT_USERS, population.size, ROOM_MEMBERS)
            asyncio.run(for_each((Phone(user, server.endpoints, Ledger()) for user in owners), create_room))
