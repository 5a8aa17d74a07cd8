"""Members-only rooms with many members, and a push service for the few who have a phone."""

from concurrent.futures import ThreadPoolExecutor

from .api import Api
from .client import Client
from .endpoint import DOMAIN, Account
from .node import SECRET, Node
from .xmpp import outcome

SERVICE = f"gateway.{DOMAIN}"
MEMBERS_PER_REQUEST = 100


def add_members(api: Api, room: str, users: list[str]) -> None:
    """Creates the room if necessary."""
    for start in range(0, len(users), MEMBERS_PER_REQUEST):
        members = [{"user": user} for user in users[start : start + MEMBERS_PER_REQUEST]]
        api.put(f"/v1/rooms/{room}", {"members": members})


def create_crowd(api: Api, count: int) -> list[str]:
    """Creates accounts without a device."""
    users = [f"crowd{number}@{DOMAIN}" for number in range(count)]
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(lambda user: api.put(f"/v1/users/{user}", {}), users))
    return users


def register_phone(node: Node, account: Account) -> None:
    """Registers a phone, which then goes offline."""
    phone = Client(node).open().log_in(account)
    enable = f"<enable xmlns='urn:xmpp:push:0' jid='{SERVICE}' node='{account.user}'/>"
    assert outcome(phone.ask("set", enable)) == "result"
    phone.close()


class PushService:
    """The component at which the phones register."""

    def __init__(self, node: Node) -> None:
        self.client = Client(node, "component", SERVICE).handshake(SECRET)

    def expect(self, *accounts: Account) -> None:
        """Accepts notifications until each of these accounts has had one."""
        missing = {account.user for account in accounts}
        while missing:
            push = self.client.wait_for(".//{*}publish")
            self.client.send(f"<iq type='result' id='{push.get('id')}' from='{SERVICE}' to='{push.get('from')}'/>")
            missing -= {publish.attrib["node"] for publish in push.iterfind(".//{*}publish")}
