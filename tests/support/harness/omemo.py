"""A client that encrypts its messages with OMEMO (XEP-0384).

The libraries `omemo` and `twomemo` do the cryptography. Devices and keys are items of pubsub nodes (XEP-0384 §5.3).
"""

import asyncio
from typing import Any
from xml.etree.ElementTree import Element

import omemo
from slixmpp.exceptions import IqError
from twomemo import Twomemo, etree

from .compat import Self
from .endpoint import Account, Endpoint
from .slix import SlixClient
from .wait import TIMEOUT_S

OMEMO = "urn:xmpp:omemo:2"
DEVICES, BUNDLES = f"{OMEMO}:devices", f"{OMEMO}:bundles"


class Memory(omemo.Storage):
    """The secrets of one client."""

    def __init__(self) -> None:
        super().__init__(disable_cache=True)
        self.values: dict[str, Any] = {}

    async def _load(self, key: str) -> omemo.Maybe[Any]:
        return omemo.Just(self.values[key]) if key in self.values else omemo.Nothing()

    async def _store(self, key: str, value: Any) -> None:
        self.values[key] = value

    async def _delete(self, key: str) -> None:
        self.values.pop(key, None)


async def publish(client: Any, node: str, item: str, payload: Element) -> None:
    """Publishes something that everybody may read."""
    options = client.plugin["xep_0004"].make_form(ftype="submit")
    options.add_field("FORM_TYPE", "hidden", value="http://jabber.org/protocol/pubsub#publish-options")
    options.add_field("pubsub#access_model", value="open")
    if client.boundjid.domain == "ejabberd.test":
        # ejabberd 23.01 refuses the option below. It also answers some first publications of its own users with
        # item-not-found, and accepts them the second time.
        try:
            await client.plugin["xep_0060"].publish(None, node, item, payload, options, timeout=TIMEOUT_S)
            return
        except IqError as error:
            if error.condition != "item-not-found":
                raise
    else:
        options.add_field("pubsub#max_items", value="max")
    await client.plugin["xep_0060"].publish(None, node, item, payload, options, timeout=TIMEOUT_S)


async def read(client: Any, account: str, node: str, item: str) -> Any:
    """The payload of an item."""
    answer = await client.plugin["xep_0060"].get_item(account, node, item, timeout=TIMEOUT_S)
    return answer["pubsub"]["items"]["item"]["payload"]


def session_manager(client: Any) -> type[omemo.SessionManager]:
    """The class that connects the library with the server."""

    class Sessions(omemo.SessionManager):
        @staticmethod
        async def _upload_bundle(bundle: Any) -> None:
            await publish(client, BUNDLES, str(bundle.device_id), etree.serialize_bundle(bundle))

        @staticmethod
        async def _download_bundle(namespace: str, bare_jid: str, device_id: int) -> Any:
            return etree.parse_bundle(await read(client, bare_jid, BUNDLES, str(device_id)), bare_jid, device_id)

        @staticmethod
        async def _delete_bundle(namespace: str, device_id: int) -> None:
            await client.plugin["xep_0060"].retract(None, BUNDLES, str(device_id), timeout=TIMEOUT_S)

        @staticmethod
        async def _upload_device_list(namespace: str, device_list: Any) -> None:
            await publish(client, DEVICES, "current", etree.serialize_device_list(device_list))

        @staticmethod
        async def _download_device_list(namespace: str, bare_jid: str) -> Any:
            try:
                return etree.parse_device_list(await read(client, bare_jid, DEVICES, "current"))
            except IqError as error:
                assert error.condition == "item-not-found"
                return {}

        async def _evaluate_custom_trust_level(self, device: Any) -> omemo.TrustLevel:
            return omemo.TrustLevel.TRUSTED

        async def _make_trust_decision(self, undecided: Any, identifier: str | None) -> None:
            raise AssertionError("everybody is trusted")

        @staticmethod
        async def _send_message(message: omemo.Message, bare_jid: str) -> None:
            send(client, bare_jid, message)

    return Sessions


def send(client: Any, to: str, encrypted: omemo.Message) -> None:
    """Sends an encrypted message."""
    message = client.make_message(mto=to, mbody="This message is encrypted.", mtype="chat")
    message.append(etree.serialize_message(encrypted))
    message.send()


class OmemoClient(SlixClient):
    """A client that publishes its keys when it logs in, and keeps the devices that the server announces."""

    def __init__(self, endpoint: Endpoint, account: Account) -> None:
        super().__init__(endpoint, account)
        self.devices: asyncio.Queue[Any] = asyncio.Queue()
        for plugin in ("xep_0004", "xep_0060", "xep_0115", "xep_0163"):
            self.register_plugin(plugin)
        self.plugin["xep_0030"].add_feature(f"{DEVICES}+notify")
        self.add_event_handler("pubsub_publish", self.notified)

    async def log_in(self, online: bool = True) -> Self:
        await super().log_in(online)
        # Sends presence again, now with the hash of the features (XEP-0115).
        await self.plugin["xep_0115"].update_caps()
        storage = Memory()
        self.sessions = await session_manager(self).create([Twomemo(storage)], storage, self.boundjid.bare, None, "any")
        await self.sessions.after_history_sync()
        return self

    def notified(self, message: Any) -> None:
        """Takes the devices of the contact from a notification."""
        items = message["pubsub_event"]["items"]
        if items["node"] == DEVICES and message["from"].bare != self.boundjid.bare:
            self.devices.put_nowait((message["from"].bare, etree.parse_device_list(items["item"]["payload"])))

    async def learn_devices(self) -> None:
        """Waits for the devices of the contact."""
        bare_jid, devices = await asyncio.wait_for(self.devices.get(), TIMEOUT_S)
        await self.sessions.update_device_list(OMEMO, bare_jid, devices)

    async def exchange(self, text: str, other: Self) -> str:
        """Encrypts a text. Returns what the other client decrypts."""
        receiver = other.boundjid.bare
        messages, errors = await self.sessions.encrypt(frozenset({receiver}), {OMEMO: text.encode()})
        assert not errors
        for message in messages:
            send(self, receiver, message)
        return await other.decrypt_next()

    async def decrypt_next(self) -> str:
        """The next text. Messages without one only complete a key exchange."""
        while True:
            message = await self.message()
            encrypted = message.xml.find(f"{{{OMEMO}}}encrypted")
            if encrypted is not None:
                parsed = etree.parse_message(encrypted, message["from"].bare)
                text, _device, _key = await self.sessions.decrypt(parsed)
                if text is not None:
                    return text.decode()

    async def log_out(self) -> None:
        """Ends the client."""
        await self.sessions.shutdown()
        await super().log_out()
