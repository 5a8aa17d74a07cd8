"""The users of the checks: slixmpp clients that send XML text, and wait for stanzas by XPath."""

import itertools
from xml.etree.ElementTree import Element

from slixmpp.xmlstream import XMLStream

from harness.endpoint import Account
from harness.lab import Server
from harness.slix import Inbox, SlixClient

PASSWORD = "password of the tests"
_numbers = itertools.count()


def unique(prefix: str) -> str:
    """A name that was not used before."""
    return f"{prefix}{next(_numbers)}"


class User(Inbox):
    """A client that is online."""

    def __init__(self, server: Server, bare: str, resource: str, register: bool) -> None:
        self.server, self.bare, self.full = server, bare, f"{bare}/{resource}"
        # The clients of a cluster are on different nodes.
        self.endpoint = server.endpoints[next(_numbers) % len(server.endpoints)]
        self.client = SlixClient(self.endpoint, Account(bare, PASSWORD), register=register, resource=resource)
        # The library's SCRAM would take a third of the time of all checks.
        self.client.plugin["feature_mechanisms"].use_mech = "PLAIN"
        super().__init__(self.client, lambda: self.full)

    def send_message(self, to: str, text: str, more: str = "", kind: str = "chat") -> None:
        """Sends a message whose id and body are the text."""
        self.send(f"<message to='{to}' type='{kind}' id='{text}'><body>{text}</body>{more}</message>")

    async def expect_message(self, sender: str, text: str) -> Element:
        """Waits for a message."""
        return await self.expect(f"/message[@from='{sender}'][not(@type='error')][body='{text}']")

    async def expect_presence(self, sender: str, kind: str | None = None, more: str = "") -> Element:
        """Waits for presence of this type."""
        condition = f"@type='{kind}'" if kind else "not(@type)"
        return await self.expect(f"/presence[@from='{sender}'][{condition}]{more}")

    async def log_out(self) -> None:
        """Closes the stream in order."""
        await self.client.log_out()


class Clients:
    """The clients of one check."""

    def __init__(self) -> None:
        self.streams: list[XMLStream] = []

    async def _arrive(self, user: User) -> User:
        self.streams.append(user.client)
        await user.client.log_in()
        return user

    async def user(self, server: Server, name: str | None = None) -> User:
        """A client of a new account."""
        return await self._arrive(User(server, f"{name or unique('user')}@{server.domain}", "first", True))

    async def device(self, user: User) -> User:
        """Another client of an account."""
        return await self._arrive(User(user.server, user.bare, unique("device"), False))

    async def contacts(self, here: Server, there: Server) -> tuple[User, User]:
        """Clients of two new accounts that are subscribed to each other (RFC 6121 §3.1)."""
        alice, bob = await self.user(here), await self.user(there)
        for one, other in ((alice, bob), (bob, alice)):
            one.send(f"<presence to='{other.bare}' type='subscribe'/>")
            await other.expect_presence(one.bare, "subscribe")
            other.send(f"<presence to='{one.bare}' type='subscribed'/>")
            await one.expect_presence(other.full)
        for one, other in ((alice, bob), (bob, alice)):
            await one.expect(f"/iq/query/item[@jid='{other.bare}'][@subscription='both']")
        return alice, bob

    def close(self) -> None:
        """Closes the connections that are still open."""
        for stream in self.streams:
            stream.abort()
