"""A push service (XEP-0357) as a component (XEP-0114). It accepts all notifications, and an alert wakes the phone."""

import asyncio
import hashlib

from day.ledger import Ledger
from day.phone import ANSWER_TIMEOUT_S, Phone
from day.plan import PUSH_DELAY_S
from day.stanzas import PUSH_SERVICE
from day.stream import Stream, attribute
from harness.endpoint import Endpoint
from harness.node import SECRET
from harness.xmpp import stream_header


class PushService:
    def __init__(self, phones: list[Phone], ledger: Ledger) -> None:
        self._phones, self._ledger = phones, ledger
        self._accepted = asyncio.Event()
        self.stream = Stream(self._handle)

    async def connect(self, endpoint: Endpoint) -> None:
        await self.stream.connect(endpoint.address, endpoint.components)
        self.stream.write(stream_header(PUSH_SERVICE, transport="component"))
        await asyncio.wait_for(self._accepted.wait(), ANSWER_TIMEOUT_S)

    def _handle(self, name: str, element: str) -> None:
        id = attribute(element, "id")
        if name == "stream:stream":
            self.stream.write(f"<handshake>{hashlib.sha1((id + SECRET).encode()).hexdigest()}</handshake>")
        elif name == "handshake":
            self._accepted.set()
        elif name == "iq" and "<notification" in element:
            self.stream.write(f"<iq type='result' id='{id}' from='{PUSH_SERVICE}' to='{attribute(element, 'from')}'/>")
            is_alert = "last-message-body" in element
            self._ledger.count("push alerts" if is_alert else "silent pushes")
            if is_alert:
                user = int(attribute(element[element.index("<publish ") :], "node"))
                self._ledger.unannounced[user].clear()
                self._ledger.spawn(f"the alert of user{user}", self._alert(self._phones[user]))
        else:
            self._ledger.errors.append(f"the push service has got {element[:500]}")

    async def _alert(self, phone: Phone) -> None:
        await asyncio.sleep(PUSH_DELAY_S / self._ledger.speed)
        await phone.wake()
