"""What the phones do for each event of the plan, and what must arrive because of it."""

import asyncio
import collections
import itertools
import time
from collections.abc import Iterable

from day import history, stanzas
from day.ledger import Delivery, Ledger
from day.phone import CHAT_STATE_ID, TRACKED, Phone
from day.plan import CONTACTS, READING_S, TYPING_S, Action, Event, room_members
from day.subject import Subject

# The last node of each notifies the contacts.
ANNOUNCEMENTS = {
    Action.PUBLISH_DEVICES: [stanzas.DEVICES],
    Action.PUBLISH_AVATAR: [stanzas.AVATAR_DATA, stanzas.AVATAR],
}


async def sleep_until(due: float) -> None:
    await asyncio.sleep(due - time.monotonic())


class Actions:
    def __init__(self, subject: Subject, phones: list[Phone], ledger: Ledger) -> None:
        self._subject, self._phones, self._ledger = subject, phones, ledger
        self._ids = (f"{TRACKED}{number}" for number in itertools.count())
        # The ids that the archive of each account and room must have.
        self.archived: dict[str, set[str]] = collections.defaultdict(set)

    async def perform(self, event: Event, due: float) -> None:
        phone, peer = self._phones[event.user], self._phones[event.peer]
        match event.action:
            case Action.TEXT:
                await self._chat(phone, peer, due)
            case Action.ROOM_TEXT:
                await self._chat_in_room(phone, peer, due)
            case Action.OPEN_APP:
                await phone.wake()
            case Action.PING:
                await phone.keep_alive()
            case Action.LOG_IN:
                await self._log_in(phone)
            case Action.FETCH_BUNDLE:
                await self._fetch(phone, peer, stanzas.BUNDLE, "</bundle>")
            case Action.FETCH_AVATAR:
                await self._fetch(phone, peer, stanzas.AVATAR_DATA, "</data>")
            case Action.PUBLISH_BUNDLE:
                await self._publish(phone, [stanzas.BUNDLE], [])
            case Action.PUBLISH_DEVICES | Action.PUBLISH_AVATAR:
                await self._publish(phone, ANNOUNCEMENTS[event.action], self._subject.population.contacts(phone.user))

    async def _send(self, sender: Phone, receiver: Phone | None, id: str, content: str) -> None:
        """Sends a message to a contact, or else to the room."""
        to, kind = (stanzas.jid(receiver.user), "chat") if receiver else (stanzas.room(sender.user), "groupchat")
        for user in [receiver.user] if receiver else room_members(sender.user):
            self._ledger.expect(Delivery(user, id))
        for owner in [to, stanzas.jid(sender.user)] if receiver else [to]:
            self.archived[owner].add(id)
        async with sender.awake():
            await sender.send_acknowledged(f"<message to='{to}' type='{kind}' id='{id}'>{content}</message>")

    async def _await_text(self, sender: Phone, receiver: Phone, id: str, due: float) -> None:
        """A sleeping receiver needs a push alert first. So only the latency to a connected one is recorded."""
        connection = receiver.connection()
        if receiver is not sender:
            self._ledger.unannounced[receiver.user].add(id)
        arrived = await self._ledger.expect(Delivery(receiver.user, id))
        if connection and connection is receiver.connection():
            self._ledger.record("message", due, arrived)

    async def _type(self, began: float) -> float:
        """Returns when the text is due. On a fast clock, the resumption may outlast the typing: it is timed apart."""
        due = max(began + TYPING_S / self._ledger.speed, time.monotonic())
        await sleep_until(due)
        return due

    async def _chat(self, sender: Phone, receiver: Phone, due: float) -> None:
        id, to = next(self._ids), stanzas.jid(receiver.user)
        async with sender.awake():
            sender.send_message(f"<message to='{to}' type='chat' id='{CHAT_STATE_ID}'>{stanzas.COMPOSING}</message>")
        due = await self._type(due)
        arrival = self._await_text(sender, receiver, id, due)
        await asyncio.gather(arrival, self._send(sender, receiver, id, stanzas.text(id)))
        await self._send(receiver, sender, f"{id}-receipt", stanzas.receipt(id))
        await asyncio.sleep(READING_S / self._ledger.speed)
        await self._send(receiver, sender, f"{id}-marker", stanzas.marker(id))

    async def _chat_in_room(self, sender: Phone, reader: Phone, due: float) -> None:
        id = next(self._ids)
        await sender.wake()
        due = await self._type(due)
        arrivals = [self._await_text(sender, self._phones[user], id, due) for user in room_members(sender.user)]
        await asyncio.gather(*arrivals, self._send(sender, None, id, stanzas.text(id)))
        await asyncio.sleep(READING_S / self._ledger.speed)
        await self._send(reader, None, f"{id}-marker", stanzas.marker(id))

    async def _log_in(self, phone: Phone) -> None:
        """The app ends its session and starts anew. The latency lasts until it has caught up."""
        last_seen = self._subject.archive_id(phone.user, self._subject.population.archived - history.MISSED - 1)
        async with phone.awake():
            await phone.log_out()
            start, phone.capabilities = time.monotonic(), stanzas.WITH_NOTIFICATIONS
            await phone.log_in()
            await phone.enable_features()
            roster, *_ = await asyncio.gather(
                phone.ask("get", "<query xmlns='jabber:iq:roster'/>"),
                phone.ask("get", "<blocklist xmlns='urn:xmpp:blocking'/>"),
                phone.ask("get", f"<query xmlns='{stanzas.DISCO}'/>", stanzas.DOMAIN),
            )
            await phone.appear()
            missed = len(await phone.read_archive(stanzas.archive_query(f"<max>100</max><after>{last_seen}</after>")))
            await phone.read_archive(stanzas.archive_query("<max>20</max><before/>"), stanzas.room(phone.user))
            self._ledger.record("login", start, time.monotonic())
        assert roster.count("subscription='both'") == CONTACTS, f"the roster is {roster[:500]}"
        assert missed >= history.MISSED, f"the archive has answered with {missed} messages"

    async def _fetch(self, phone: Phone, owner: Phone, node: str, expected: str) -> None:
        request = f"<pubsub xmlns='{stanzas.PUBSUB}'><items node='{node}' max_items='1'/></pubsub>"
        async with phone.awake():
            answer = await phone.ask("get", request, stanzas.jid(owner.user))
        assert expected in answer, f"the answer is {answer[:500]}"

    async def _publish(self, phone: Phone, nodes: list[str], notified: Iterable[int]) -> None:
        profile = stanzas.Profile()
        async with phone.awake():
            for user in notified:
                self._ledger.expect(Delivery(user, f"{stanzas.jid(phone.user)} {nodes[-1]}"))
            for node in nodes:
                await phone.ask("set", profile.publication(node))
