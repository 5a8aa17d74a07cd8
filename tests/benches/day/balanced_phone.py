"""A phone behind a load balancer. It resumes its stream when the server closes the connection."""

import asyncio

from day import stanzas
from day.balancers import Balancer
from day.ledger import Ledger
from day.phone import REQUEST_ACKNOWLEDGEMENT, Phone
from day.stream import CLOSED_BY_SERVER
from harness import xmpp
from harness.endpoint import Endpoint

REST_RETRY_S = 0.1


class BalancedPhone(Phone):
    def __init__(self, user: int, balancer: Balancer, ledger: Ledger) -> None:
        super().__init__(user, balancer.endpoints, ledger)
        self._balancer = balancer
        self._is_resumable = False
        self._reconnection: asyncio.Task[None] | None = None

    def _choose_endpoint(self) -> Endpoint:
        return self._balancer.choose(self.user)

    async def _authenticate(self) -> None:
        self._is_resumable = False
        await super()._authenticate()

    def write(self, text: str) -> None:
        """Actions continue during a reconnection. Their stanzas are resent after it (XEP-0198 §5)."""
        if self._reconnection in (None, asyncio.current_task()):
            super().write(text)

    def rest(self) -> None:
        if self._reconnection:
            self._rest_timer = asyncio.get_running_loop().call_later(REST_RETRY_S, self.rest)
        else:
            super().rest()

    async def log_out(self) -> None:
        if self._reconnection:
            await self._reconnection
        await super().log_out()

    def _handle(self, name: str, element: str) -> None:
        if self._is_resumable and element.startswith(CLOSED_BY_SERVER):
            self._is_online = False
            self._ledger.count("closed connections")
            self._reconnection = self._ledger.spawn(f"the reconnection of user{self.user}", self._reconnect())
            return

        if name in ("enabled", "resumed"):
            self._is_resumable = True
        if name == "resumed" and self._reconnection:
            self._reconnection = None
            super()._handle(name, element)
            self._restore_state()
        else:
            super()._handle(name, element)

    async def _reconnect(self) -> None:
        """Takes no lock, because the action that holds it may be waiting for a response."""
        await self._authenticate()
        await self._exchange(xmpp.resume(self._stream_id, self._handled), "resumed")

    def _restore_state(self) -> None:
        """Neither the client state nor a request for an acknowledgement is a stanza, so neither was resent."""
        self._is_online = True
        self.write(stanzas.ACTIVE if self._is_active else stanzas.INACTIVE)
        if "a" in self._answers:
            self.write(REQUEST_ACKNOWLEDGEMENT)
