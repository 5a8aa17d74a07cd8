"""Slidge with the recipe of docs/developers/components.md, on three nodes.

`tests/interop/clients/run slidge` installs and runs it.
"""

import os
import pathlib
import re
import subprocess
import urllib.request

import pytest

from harness import xmpp
from harness.client import Client
from harness.endpoint import DOMAIN, Account
from harness.node import ROOT, SECRET, WEB_PORT, Cluster
from harness.wait import TIMEOUT_S, until

SLIDGE = pathlib.Path(os.environ.get("SLIDGE_DIR", ROOT / "target/slidge"))
GATEWAY, ANN = f"telegram.{DOMAIN}", Account(f"ann@{DOMAIN}", "the password of ann")


def recipe():
    """The configuration of the manual, for the domain and the secret of the tests."""
    text = re.search(
        r"## Slidge\n.*?```toml\n(.*?)```", (ROOT / "docs/developers/components.md").read_text(), re.DOTALL
    )[1]
    text = re.sub("secret_file = .*", f'secret = "{SECRET}"', text)
    return text.replace("example.org", DOMAIN).replace("127.0.0.1", "{address}")


@pytest.fixture
def cluster(tmp_path):
    config = f"""
        xmpp.admins = ["{ANN.jid}"]
        listen.web = ["{{address}}:{WEB_PORT}"]
        upload.url = "http://{{address}}:{WEB_PORT}"
        """
    with Cluster(tmp_path, config + recipe()) as started:
        yield started


@pytest.fixture
def slidge_log(cluster, tmp_path):
    """Runs Slidge at the first node."""
    log, node = tmp_path / "slidge.log", cluster.nodes[0]
    options = {"jid": GATEWAY, "secret": SECRET, "server": node.address, "home-dir": tmp_path / "slidge"}
    command = [SLIDGE / "bin/slidge", "--legacy-module=slidge_network", *(f"--{k}={v}" for k, v in options.items())]
    path = f"{pathlib.Path(__file__).parent}:{SLIDGE / 'source'}"
    variables = {**os.environ, "PYTHONPATH": path, "PYTHONDONTWRITEBYTECODE": "1"}
    with log.open("w") as output, subprocess.Popen(command, env=variables, stdout=output, stderr=output) as process:
        try:
            until(lambda: process.poll() is not None or "successfully started" in log.read_text(), "Slidge starts")
            assert process.returncode is None
            yield log
        finally:
            process.kill()
            print(log.read_text())


def register(client):
    """Fills in the forms of the gateway's command, with their defaults where there is no answer."""
    answers = {"username": "slidger", "password": "any", "code": "666"}
    command = "command xmlns='http://jabber.org/protocol/commands' node='jabber:iq:register'"
    step = client.ask("set", f"<{command} action='execute'/>", GATEWAY)[0]
    while step.get("status") == "executing":
        values = {field.get("var"): field.findtext("{*}value", "") for field in step.iterfind(".//{*}field[@var]")}
        fields = "".join(f"<field var='{k}'><value>{answers.get(k, v)}</value></field>" for k, v in values.items())
        form = f"<x xmlns='jabber:x:data' type='submit'>{fields}</x>"
        step = client.ask("set", f"<{command} sessionid='{step.get('sessionid')}'>{form}</command>", GATEWAY)[0]
    assert step.get("status") == "completed"


def test_contacts_groups_own_messages_and_files(cluster, slidge_log):
    client = Client(cluster.nodes[1]).open().log_in(cluster.nodes[1].add_user(ANN))
    assert xmpp.outcome(client.ask("set", "<enable xmlns='urn:xmpp:carbons:2'/>")) == "result"
    client.send("<presence/>")
    register(client)

    def contacts():
        items = client.ask("get", "<query xmlns='jabber:iq:roster'/>")[0]
        return {(item.get("jid"), item.get("name"), item.get("subscription")) for item in items}

    def bookmarks():
        query = "<pubsub xmlns='http://jabber.org/protocol/pubsub'><items node='urn:xmpp:bookmarks:1'/></pubsub>"
        return {item.get("id") for item in client.ask("get", query).iterfind(".//{*}item")}

    friends = {(f"111@{GATEWAY}", "Baba", "both"), (f"222@{GATEWAY}", "Bibi", "both")}
    until(lambda: bookmarks() == {f"aaa@{GATEWAY}", f"bbb@{GATEWAY}"}, "the groups are bookmarks")
    if "slidge version 0.4." in slidge_log.read_text():
        # These releases take themselves for a unit test at login, and do not touch the roster then.
        client.send(f"<message to='{GATEWAY}' type='chat' id='sync'><body>sync-contacts</body></message>")
        while "Are you sure" not in client.wait_for("{*}body").findtext("{*}body"):
            pass
        client.send(f"<message to='{GATEWAY}' type='chat' id='yes'><body>yes</body></message>")
    until(lambda: friends <= contacts(), "the contacts are in the roster")

    client.send(f"<message to='222@{GATEWAY}' type='chat' id='first'><body>hello</body></message>")
    assert client.wait_for("{urn:xmpp:carbons:2}sent").findtext(".//{*}body") == "from the other app"
    url = client.wait_for("{jabber:x:oob}x").findtext(".//{jabber:x:oob}url")
    assert url.startswith(tuple(f"http://{node.address}:{WEB_PORT}/" for node in cluster.nodes))
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, timeout=TIMEOUT_S) as download:
        assert download.read() == (SLIDGE / "source/dev/assets/5x5.png").read_bytes()

    client.ask("set", "<query xmlns='urn:xmpp:mam:2'/>")
    archived = [it for stanza in client.skipped for it in stanza.iterfind("{urn:xmpp:mam:2}result//{*}message")]
    own = [it.findtext("{*}body") for it in archived if it.get("to") == f"222@{GATEWAY}"]
    assert own == ["hello", "from the other app"]
    assert not re.search("privilege|Could not", slidge_log.read_text())
