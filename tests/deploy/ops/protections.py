"""Starts a server from a configuration file, and prints as JSON which protections it has.

    protections.py FOLDER FILE

It uses the default ports on all addresses, so it needs a network namespace of its own.
"""

import contextlib
import http.client
import json
import os
import pathlib
import shutil
import subprocess
import sys
import time

from harness.client import Client
from harness.endpoint import DOMAIN
from harness.node import Node
from harness.terminal import on_terminal
from harness.wait import TIMEOUT_S

# Stands for the machine's public address.
PUBLIC_ADDRESS = "127.0.0.2"
STANZAS_PER_SECOND = 100


def public_status(node: Node, path: str) -> int | None:
    with contextlib.closing(http.client.HTTPConnection(PUBLIC_ADDRESS, node.http, timeout=TIMEOUT_S)) as connection:
        try:
            connection.request("GET", path)
        except ConnectionRefusedError:
            return None
        return connection.getresponse().status


def users_cannot_create_accounts(node: Node) -> bool:
    client = Client(node, "tls").open().log_in(node.add_user())
    command = "<command xmlns='http://jabber.org/protocol/commands' node='urn:xmpp:invite#invite' action='execute'/>"
    values = [value.text or "" for value in client.ask("set", command, DOMAIN).iterfind(".//{*}value")]

    (uri,) = [value for value in values if value.startswith("xmpp:")]
    return "ibr=y" not in uri


def deletion_asks(node: Node) -> bool:
    account = node.add_user()
    on_terminal(node.command("user", "delete", account.jid), b"n\n")
    return account.jid in node.run("user", "list")


def floods_are_throttled(node: Node) -> bool:
    client = Client(node, "tls").open().log_in(node.add_user())

    began = time.monotonic()
    client.send("<iq type='result' id='ignored'/>" * 3 * STANZAS_PER_SECOND)
    client.ask("get", "<ping xmlns='urn:xmpp:ping'/>", DOMAIN)
    return time.monotonic() - began > 1.5


def main(folder: pathlib.Path, file: pathlib.Path) -> None:
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    node = Node(folder, address="127.0.0.1")
    shutil.copy(file, node.config_file)

    # What belongs to the machine, the feature under test, and a burst that a test can exceed.
    variables = {
        "NODE__DATA_DIR": str(folder / "data"),
        "TLS__CERTIFICATE": node.certificate,
        "TLS__KEY": node.key,
        "CLUSTER__ENABLED": "false",
        "INVITATIONS__ENABLED": "true",
        "LIMITS__ACCOUNT_BURST_S": "1",
    }
    os.environ.update({f"ALTHING__{key}": value for key, value in variables.items()})

    with node:
        found = {
            "metrics are private": public_status(node, "/metrics") != 200,
            "users cannot create accounts": users_cannot_create_accounts(node),
            "deletion asks": deletion_asks(node),
            "floods are throttled": floods_are_throttled(node),
        }
        print(json.dumps({"protections": found, "public probe": public_status(node, "/readyz")}))


if __name__ == "__main__":
    main(*map(pathlib.Path, sys.argv[1:]))
