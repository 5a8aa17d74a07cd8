"""A client that encrypts its messages with OMEMO (XEP-0384).

The libraries `omemo` and `twomemo` do the cryptography. Devices and keys are items of pubsub nodes (XEP-0384 §5.3).
"""

import asyncio

import omemo
from slixmpp.exceptions import IqError
from twomemo import Twomemo, etree

from harness.slix import STEP_S, Person

OMEMO = "urn:xmpp:omemo:2"
DEVICES, BUNDLES = f"{OMEMO}:devices", f"{OMEMO}:bundles"


class Memory(omemo.Storage):
    """The secrets of one client."""

    def __init__(self):
        super().__init__(disable_cache=True)
        self.values = {}

    async def _load(self, key):
        return omemo.Just(self.values[key]) if key in self.values else omemo.Nothing()

    async def _store(self, key, value):
        self.values[key] = value

    async def _delete(self, key):
        self.values.pop(key, None)


async def publish(client, node, item, payload):
    """Publishes something that everybody may read."""
    options = client.plugin["xep_0004"].make_form(ftype="submit")
    options.add_field("FORM_TYPE", "hidden", value="http://jabber.org/protocol/pubsub#publish-options")
    options.add_field("pubsub#access_model", value="open")
    # ejabberd 23.01 refuses this option.
    if client.boundjid.domain != "ejabberd.test":
        options.add_field("pubsub#max_items", value="max")
    await client.plugin["xep_0060"].publish(None, node, item, payload, options, timeout=STEP_S)


async def read(client, account, node, item):
    """The payload of an item."""
    answer = await client.plugin["xep_0060"].get_item(account, node, item, timeout=STEP_S)
    return answer["pubsub"]["items"]["item"]["payload"]


def session_manager(client):
    """The class that connects the library with the server."""

    class Sessions(omemo.SessionManager):
        @staticmethod
        async def _upload_bundle(bundle):
            await publish(client, BUNDLES, str(bundle.device_id), etree.serialize_bundle(bundle))

        @staticmethod
        async def _download_bundle(namespace, bare_jid, device_id):
            return etree.parse_bundle(await read(client, bare_jid, BUNDLES, str(device_id)), bare_jid, device_id)

        @staticmethod
        async def _delete_bundle(namespace, device_id):
            await client.plugin["xep_0060"].retract(None, BUNDLES, str(device_id), timeout=STEP_S)

        @staticmethod
        async def _upload_device_list(namespace, device_list):
            await publish(client, DEVICES, "current", etree.serialize_device_list(device_list))

        @staticmethod
        async def _download_device_list(namespace, bare_jid):
            try:
                return etree.parse_device_list(await read(client, bare_jid, DEVICES, "current"))
            except IqError as error:
                assert error.condition == "item-not-found"
                return {}

        async def _evaluate_custom_trust_level(self, device):
            return omemo.TrustLevel.TRUSTED

        async def _make_trust_decision(self, undecided, identifier):
            raise AssertionError("everybody is trusted")

        @staticmethod
        async def _send_message(message, bare_jid):
            send(client, bare_jid, message)

    return Sessions


def send(client, to, encrypted):
    """Sends an encrypted message."""
    message = client.make_message(mto=to, mbody="This message is encrypted.", mtype="chat")
    message.append(etree.serialize_message(encrypted))
    message.send()


class Chatter:
    """A client that has published its keys, and the devices of its contact that the server has announced."""

    def __init__(self, client):
        self.client, self.sessions, self.devices = client, None, asyncio.Queue()

    @classmethod
    async def arrive(cls, node, account):
        """Connects, and publishes the keys."""
        chatter = cls(Person(node, account))
        client = chatter.client
        for plugin in ("xep_0004", "xep_0060", "xep_0115", "xep_0163"):
            client.register_plugin(plugin)
        client.plugin["xep_0030"].add_feature(f"{DEVICES}+notify")
        client.add_event_handler("pubsub_publish", chatter.notified)
        await client.arrive()
        # Sends presence again, now with the hash of the features (XEP-0115).
        await client.plugin["xep_0115"].update_caps()
        storage = Memory()
        chatter.sessions = await session_manager(client).create([Twomemo(storage)], storage, account[0], None, "any")
        await chatter.sessions.after_history_sync()
        return chatter

    def notified(self, message):
        """Takes the devices of the contact from a notification."""
        items = message["pubsub_event"]["items"]
        if items["node"] == DEVICES and message["from"].bare != self.client.boundjid.bare:
            self.devices.put_nowait((message["from"].bare, etree.parse_device_list(items["item"]["payload"])))

    async def learn_devices(self):
        """Waits for the devices of the contact."""
        bare_jid, devices = await asyncio.wait_for(self.devices.get(), STEP_S)
        await self.sessions.update_device_list(OMEMO, bare_jid, devices)

    async def say(self, text, other):
        """Encrypts a text. Returns what the other client decrypts."""
        receiver = other.client.boundjid.bare
        messages, errors = await self.sessions.encrypt(frozenset({receiver}), {OMEMO: text.encode()})
        assert not errors
        for message in messages:
            send(self.client, receiver, message)
        return await other.hear()

    async def hear(self):
        """The next text. Messages without one only complete a key exchange."""
        while True:
            message = await self.client.message()
            encrypted = message.xml.find(f"{{{OMEMO}}}encrypted")
            if encrypted is not None:
                parsed = etree.parse_message(encrypted, message["from"].bare)
                text, _device, _key = await self.sessions.decrypt(parsed)
                if text is not None:
                    return text.decode()

    async def leave(self):
        """Ends the client."""
        await self.sessions.shutdown()
        await self.client.leave()
