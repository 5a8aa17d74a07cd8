"""Promise 35 for federation: a remote server needs a valid certificate, unless the configuration names it."""

import contextlib
import pathlib
import socket
import ssl
import threading
from collections.abc import Iterator

import pytest

from harness.certificates import server_names
from harness.client import Client
from harness.endpoint import Account
from harness.health import until_condition
from harness.node import Node, Table
from harness.wait import eventually, until
from harness.xmpp import PING, outcome, stream_header

NEAR, FAR = "near.test", "far.test"
LINE = f'insecure_domains = ["{FAR}"]'
CONFIG = """components.external = []
    [federation]
    enabled = true
    listen = []
    listen_tls = ["{address}:5270"]
    """


def servers(directory: pathlib.Path, is_trusted: bool) -> tuple[Node, Node]:
    """Two servers that find each other. The far one trusts the near one's CA."""
    near, far = (Node(directory / domain, CONFIG, domain) for domain in (NEAR, FAR))
    for own, other in (near, far), (far, near):
        own.settings["federation"]["hosts"] = [f"{other.domain}=tls://{other.address}:5270"]
        if own is far or is_trusted:
            own.settings["federation"]["ca"] = other.authority
        own.configure()
    return near, far


@pytest.fixture
def untrusted(tmp_path: pathlib.Path) -> Iterator[tuple[Node, Node]]:
    near, far = servers(tmp_path, is_trusted=False)
    with near, far:
        yield near, far


def online(node: Node) -> Client:
    return Client(node).open().log_in(node.add_user(Account(f"user@{node.domain}", "a long password")))


def reload(node: Node, keys: str) -> None:
    node.configure(f"[federation]\n{keys}")
    node.run("reload")


def link(node: Node, remote: str) -> Table:
    return next((link for link in node.operate("list_servers")["links"] if link["remote"] == remote), {})


def until_refused(node: Node, remote: str) -> str:
    is_refused = lambda link: "certificate" in (link.get("failure") or "")
    return eventually(lambda: link(node, remote), is_refused, f"the refusal of {remote}")["failure"]


def why(node: Node, subject: str) -> list[str]:
    return [record["detail"] for record in node.rows("why", subject)[0]["records"]]


# Promise 35.
@pytest.mark.gate
def test_a_refusal_names_the_line_that_admits_the_server_until_it_is_removed(untrusted):
    near, far = untrusted
    ann, ben = online(near), online(far)

    # The near server has nothing to send yet, so a stranger could have caused this.
    ben.chat(ann.jid, "early")
    assert "has no valid certificate" in until_refused(far, NEAR)
    assert until_refused(near, FAR).endswith(LINE)
    assert any(detail.endswith(LINE) for detail in why(near, FAR))
    assert until_condition(near, "federation", "notice")["fix"].endswith(LINE)

    ann.chat(ben.jid, "queued")
    condition = until_condition(near, "federation", "warning")
    assert FAR in condition["summary"] and "not from a trusted CA" in condition["summary"]
    assert LINE in near.run("servers")
    assert ann.poll(0) is None and ben.poll(0) is None

    reload(near, LINE)
    assert (ann.body(), ben.body()) == ("early", "queued")
    assert outcome(ann.ask("get", PING, f"conference.{FAR}")) == "result"
    until_condition(near, "federation", None)

    reload(near, 'insecure_domains = ["other.test"]')
    assert until_refused(near, FAR).endswith(f'federation.insecure_domains: "{FAR}"')
    until(lambda: not link(near, FAR)["incoming"], "the end of the incoming stream")


@pytest.mark.parametrize(
    ("names", "days", "reason"),
    [(["other.test"], (-1, 1), f"is not for {FAR}"), (server_names(FAR), (-2, -1), "has expired")],
    ids=["wrong name", "expired"],
)
def test_the_sender_learns_that_a_trusted_ca_is_not_enough(tmp_path, names, days, reason):
    near, far = servers(tmp_path, is_trusted=True)
    far.ca.issue(names, days=days)
    near.configure("federation.message_timeout_s = 2")
    received = []

    def serve(listener: socket.socket) -> None:
        while listener.fileno() >= 0:
            with contextlib.suppress(OSError):
                with far.ca.server_context().wrap_socket(listener.accept()[0], server_side=True) as stream:
                    received.append(stream.recv(4096))

    with near, socket.create_server((far.address, 5270)) as listener:
        threading.Thread(target=serve, args=(listener,), daemon=True).start()
        ann = online(near)
        ann.chat(f"ben@{FAR}", "private")
        error = ann.message()
        assert outcome(error) == "remote-server-not-found" and reason in error.findtext(".//{*}text")
        assert any(reason in detail and detail.endswith(LINE) for detail in why(near, f"user@{NEAR}"))
        assert not any(received)


def features_without_certificate(node: Node, sender: str) -> str:
    context = ssl.create_default_context(cafile=node.authority)
    with context.wrap_socket(node.connect(5270), server_hostname=node.domain) as stream:
        stream.sendall(stream_header(node.domain, sender).replace("jabber:client", "jabber:server").encode())
        answer = b""
        while b"</stream:features>" not in answer and (more := stream.recv(4096)):
            answer += more
        return answer.decode()


def test_an_explicit_dialback_key_keeps_its_meaning(untrusted):
    near, far = untrusted
    offers_dialback = lambda sender: "features:dialback" in features_without_certificate(near, sender)
    assert offers_dialback("other.test")

    reload(near, f"dialback = false\n{LINE}")
    assert offers_dialback(f"conference.{FAR}") and not offers_dialback("other.test")

    reload(near, "dialback = true")
    assert outcome(online(near).ask("get", PING, FAR)) == "result"
    assert "federation.dialback = true" in until_condition(near, "federation", "warning")["summary"]


def test_the_refusal_of_a_push_service_is_recognized_as_ours(untrusted):
    near, _ = untrusted
    reload(near, "request_timeout_s = 2")
    ann, account = online(near), f"user@{NEAR}"
    assert outcome(ann.ask("set", f"<enable xmlns='urn:xmpp:push:0' jid='push.{FAR}' node='phone'/>")) == "result"

    done = near.execute("push", "test", account, code=None)
    assert "invalid certificate" in done.stdout + done.stderr
    assert f"push.{FAR}" in near.run("user", "push", account)
