"""A node that notifies the stand-ins of `push_services`, with its users and their devices."""

from typing import Any
from xml.sax.saxutils import escape

from .api import API, Api
from .client import Client
from .endpoint import DOMAIN, Account
from .node import Node
from .push_services import Device, PushServices, to_pem
from .xmpp import outcome

KEY = "<key xmlns='urn:althing:web-push:0'/>"
OPTIONS = "http://jabber.org/protocol/pubsub#publish-options"


def enable(node: str = "device", **fields: str) -> str:
    form = "".join(
        f"<field var='{name}'><value>{escape(value)}</value></field>"
        for name, value in ({"FORM_TYPE": OPTIONS} | fields).items()
    )
    return f"<enable xmlns='urn:xmpp:push:0' jid='{DOMAIN}' node='{node}'><x xmlns='jabber:x:data'>{form}</x></enable>"


def config(services: PushServices) -> str:
    return f'{API}push.web_origins = ["{services.origin}"]\n'


def trusting(node: Node, services: PushServices) -> Node:
    node.environment["SSL_CERT_FILE"] = str(services.ca.path)
    return node


class Server:
    def __init__(self, node: Node, services: PushServices) -> None:
        self.node, self.services, self.api = node, services, Api(node)

    def user(self, name: str | None = None) -> Account:
        account = Account.unique("u")
        self.api.put(f"/v1/users/{account.jid}", {"password": account.password})
        if name:
            self.api.put(f"/v1/users/{account.jid}/profile", {"full_name": name})
        return account

    def send(self, sender: Account, to: str, body: str) -> None:
        self.api.post("/v1/messages", {"from": sender.jid, "to": to, "body": body})

    def subscribe(self, client: Client) -> Device:
        device, fields = self.services.subscribe(client.ask("get", KEY).findtext("{*}key", ""))
        assert outcome(client.ask("set", enable(device.token, service="webpush", **fields))) == "result"
        return device

    def closed_browser(self, account: Account) -> Device:
        client = Client(self.node).open().log_in(account)
        device = self.subscribe(client)
        client.close()
        return device

    def app(self, account: Account, service: str, **options: str) -> Device:
        device = self.services.device()
        self.api.post(
            f"/v1/users/{account.jid}/push", {"service": service, "device_id": device.token, "options": options}
        )
        return device

    def registrations(self, account: Account) -> Any:
        return self.api.get(f"/v1/users/{account.jid}/delivery")["push"]

    def install(
        self, plugin: str, name: str | None = None, fails: bool = False, key: str | None = None, **settings: str
    ) -> str:
        services, file = self.services, self.node.directory / "key"
        file.write_text(key or (services.service_account() if plugin == "fcm" else to_pem(services.apple_key)))
        settings["url"] = services.origin
        if plugin == "apns":
            settings |= {"key_id": services.KEY_ID, "team_id": services.TEAM, "topic": services.TOPIC}
            settings["sandbox_url"] = services.origin
        words = [word for pair in settings.items() for word in ("--set", "=".join(pair))]
        secret = f"{'service_account' if plugin == 'fcm' else 'key'}={file}"
        return self.node.run(
            "plugin", "add", plugin, "--name", name or plugin, "--secret-file", secret, *words, fails=fails
        )
