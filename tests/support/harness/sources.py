"""What the tests of sources of accounts share."""

import json

from . import xmpp
from .client import Client, session
from .endpoint import DOMAIN, Account
from .node import Node


def stream_to(node: Node, domain: str) -> Client:
    return Client(node, domain=domain).open()


def begin_plain(node: Node, jid: str, password: str) -> Client:
    account = Account(jid, password)
    return stream_to(node, account.domain).send_password(account)


def attempt(node: Node, jid: str, password: str) -> str:
    """The result of a login by PLAIN."""
    client = begin_plain(node, jid, password)
    with client.socket:
        return client.result()


def get_token(node: Node, account: Account, device: str = "phone") -> str | None:
    """Logs in by PLAIN. Returns the device token, if the server issues one."""
    client = session(node, account, xmpp.agent(device), xmpp.request_token("HT-SHA-256-NONE"))
    client.drop()
    token = client.sasl_result.find("{*}token")
    return None if token is None else token.get("token")


def attempt_token(node: Node, jid: str, token: str, device: str = "phone") -> str:
    """The result of a login with a device token."""
    user, domain = jid.split("@")
    client, inline = stream_to(node, domain), (xmpp.agent(device), f"<fast xmlns='{xmpp.FAST}'/>")
    with client.socket:
        return client.begin("HT-SHA-256-NONE", xmpp.token_message(user, token), *inline, profile=xmpp.SASL2).result()


def available(node: Node, jid: str, password: str, *children: str) -> Client:
    """An available session."""
    return session(node, Account(jid, password), xmpp.bind2(), *children, then=("<presence/>",))


def failing_step(node: Node, jid: str, password: str) -> str | None:
    """The step at which `althing check login` fails."""
    done = node.execute("check", "login", jid, "--password-stdin", "--json", code=None, stdin=password)
    assert done.stdout.startswith("{"), done
    report, works = json.loads(done.stdout.splitlines()[0]), done.returncode == 0
    assert report["works"] == works and (works or report["steps"][-1]["cure"])
    return None if works else report["steps"][-1]["name"]


def domains(*others: str) -> str:
    """The line of a configuration with these domains besides the usual one."""
    return f"xmpp.domains = {json.dumps([DOMAIN, *others])}\n"
