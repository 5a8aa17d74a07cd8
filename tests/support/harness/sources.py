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
