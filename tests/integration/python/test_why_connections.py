"""`althing why` and the log explain disconnects, refused logins and handshakes, pushes and removals from rooms."""

import contextlib
import http.client
import json
import secrets
import ssl
from urllib.parse import urlsplit

import pytest

from harness.api import Api
from harness.client import Client, session
from harness.endpoint import DOMAIN, Account
from harness.node import Node
from harness.push_server import Server, config, trusting
from harness.push_services import PushServices, Response
from harness.wait import eventually
from harness.xmpp import ENABLE, bind2, outcome, plain, resume, stream_header

MUC = "http://jabber.org/protocol/muc"
SERVER_PORT = 5270
BALANCER = "127.0.7.1"
LIMITS = f"""
listen.proxy_protocol = ["{BALANCER}"]
federation = {{ enabled = true, listen = [], listen_tls = ["{{address}}:{SERVER_PORT}"], dialback = false }}
limits.resume_s = 1
limits.connections_per_ip = 2
[auth]
wrong_passwords_per_account_burst = 2
wrong_passwords_per_account_per_hour = 1
shared_addresses = ["127.0.9.0/24"]
"""


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    directory = tmp_path_factory.mktemp("why-connections")
    with PushServices(directory / "ca") as services:
        with trusting(Node(directory, config(services) + LIMITS), services) as node:
            yield Server(node, services)


@pytest.fixture
def node(server):
    return server.node


@pytest.fixture
def source():
    """A loopback address that no other test connects from."""
    return f"127.8.{secrets.randbelow(256)}.{1 + secrets.randbelow(254)}"


def records(node, subject):
    """The records of a user, room or address, without the successful logins."""
    return [row for row in json.loads(node.run("why", subject, "--json"))["records"] if row["reason"] != "logged_in"]


def until_record(node, subject, reason):
    """The latest record of a user, room or address with this reason."""
    has_reason = lambda rows: [row for row in rows if row["reason"] == reason]
    return has_reason(eventually(lambda: records(node, subject), has_reason, f"a record of {reason}"))[-1]


def log_in(node, account, source=None, resource="phone"):
    return Client(node, source=source).open().log_in(account, resource=resource)


def attempt(node, account, source, transport="tls"):
    client = Client(node, transport, source=source).open()
    with client.socket:
        return client.send_password(account).result()


@pytest.mark.parametrize(
    ("stanza", "reason"),
    [
        ("<message><body>salt & pepper</body></message>", "malformed_xml"),
        ("<message><body><pepper:corn/></body></message>", "malformed_xml"),
        (f"<message from='shop@{DOMAIN}'><body>pepper</body></message>", "wrong_from"),
        ("<pepper xmlns='urn:example'/>", "protocol_violation"),
    ],
)
def test_a_stream_error_names_the_device_and_never_quotes_it(node, source, stanza, reason):
    account = node.add_user()
    client = log_in(node, account, source)
    client.send(stanza)
    client.stream_error()

    record = until_record(node, account.jid, reason)
    assert (record["from"], record["address"]) == (client.jid, source)
    node.until_logged(client.jid, source, reason)
    assert [row["reason"] for row in records(node, account.jid)] == [reason]
    assert "pepper" not in json.dumps(record) + node.log


def test_a_stream_that_exceeds_a_size_limit_is_recorded(node):
    account = node.add_user()
    client = Client(node, "websocket").open(plain(account, bind2()))
    client.success()
    # The header of a WebSocket frame of 64 MiB.
    client.socket.sendall(b"\x81\xff" + (64 << 20).to_bytes(8, "big") + bytes(4))
    assert until_record(node, account.jid, "stream_limit")["from"] == client.jid


@pytest.mark.gate
def test_a_silent_device_has_one_record_with_or_without_stream_management(tmp_path):
    with Node(tmp_path, "limits = { client_ping_s = 1, client_ping_timeout_s = 1 }") as node:
        account = node.add_user()
        clients = [log_in(node, account), session(node, account, bind2(ENABLE))]
        found = eventually(lambda: records(node, account.jid), lambda rows: len(rows) >= 2, "two records")
        assert sorted((row["from"], row["reason"]) for row in found) == sorted(
            (it.jid, "ping_timeout") for it in clients
        )


def test_a_reconnect_loop_is_counted_and_logged_only_a_few_times(node):
    account = node.add_user()
    client = log_in(node, account)
    for _ in range(6):
        replaced, client = client, log_in(node, account)
        replaced.stream_error()
        replaced.drop()
    assert until_record(node, account.jid, "conflict")["count"] == 6

    other = node.add_user()
    replaced = log_in(node, other)
    log_in(node, other).close()
    assert "suppressed=3" in node.until_logged(other.jid, "conflict")[0]
    assert len(node.until_logged(account.jid, "conflict")) == 3


def test_a_lost_connection_is_recorded_and_a_logout_is_not(node, source):
    account = node.add_user()
    log_in(node, account, resource="laptop").close()
    client = session(node, account, bind2(ENABLE))
    stream_id = client.sasl_result.find(".//{*}enabled").get("id")
    client.drop()
    assert until_record(node, account.jid, "resumption_expired")["from"] == client.jid

    late = Client(node, source=source).open().authenticate(account)
    late.send(resume(stream_id))
    late.next("failed")
    late.close()
    found = {(row["reason"], row["from"]) for row in records(node, account.jid)}
    assert found == {(reason, client.jid) for reason in ("connection_lost", "resumption_expired", "resumption_failed")}


def test_an_operator_ends_a_session_and_disables_its_account(node, source):
    account = node.add_user()
    client = log_in(node, account)
    node.run("session", "kick", client.jid)
    assert "administrator" in until_record(node, account.jid, "session_ended")["detail"]

    client = log_in(node, account)
    node.run("user", "disable", account.jid)
    assert "disabled" in until_record(node, account.jid, "access_ended")["detail"]
    assert attempt(node, account, source) == "account-disabled"
    assert until_record(node, account.jid, "login_disabled")["address"] == source


@pytest.mark.gate
def test_refused_logins_name_only_accounts_that_exist(node):
    account, stranger, source = node.add_user(), Account.unique("hunter2"), "127.0.9.1"
    for jid in (account.jid, stranger.jid):
        results = [attempt(node, Account(jid, "pepper"), source) for _ in range(6)]
        assert (results[0], results[-1]) == ("not-authorized", "policy-violation")

    assert {row["reason"] for row in records(node, account.jid)} == {"wrong_password", "login_throttled"}
    until_record(node, source, "unknown_account")
    assert not any(word in json.dumps(records(node, source)) + node.log for word in ("hunter2", "pepper"))


def test_a_login_without_tls_and_a_wrong_domain_are_found_by_address(node, source):
    assert attempt(node, node.add_user(), source, "tcp") == "encryption-required"
    until_record(node, source, "login_unencrypted")

    with node.connect(node.c2s, source) as tcp:
        tcp.sendall(stream_header("elsewhere.example").encode())
        assert until_record(node, source, "domain_unknown")["detail"] == "elsewhere.example"


@pytest.mark.parametrize("port", ["c2s", "c2s_tls", "web_tls"])
def test_a_client_that_does_not_trust_the_certificate_is_logged(node, source, port):
    if port == "c2s":
        client = Client(node, "tcp", source=source).open()
        client.send("<starttls xmlns='urn:ietf:params:xml:ns:xmpp-tls'/>")
        client.next("proceed")
        tcp = client.socket
    else:
        tcp = node.connect(getattr(node, port), source)
    with pytest.raises(ssl.SSLCertVerificationError):
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).wrap_socket(tcp, server_hostname=DOMAIN)

    record = until_record(node, source, "handshake_failed")
    assert "does not trust" in record["detail"]
    assert record["to"] == DOMAIN
    node.until_logged(source, "does not trust")


def test_certificates_that_a_remote_server_rejects_or_lacks_are_recorded(node, source):
    with pytest.raises(ssl.SSLCertVerificationError):
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).wrap_socket(node.connect(SERVER_PORT, source), server_hostname=DOMAIN)
    assert "does not trust" in until_record(node, source, "handshake_failed")["detail"]

    with node.secure(node.connect(SERVER_PORT, source)) as tls:
        tls.sendall(stream_header(DOMAIN, "partner.test").replace("jabber:client", "jabber:server").encode())
        assert "no certificate" in until_record(node, "partner.test", "server_certificate_rejected")["detail"]


def test_probes_that_send_nothing_leave_no_trace(node, source):
    for port in (node.c2s, node.c2s_tls, node.web_tls, node.components) * 5:
        node.connect(port, source).close()
    with node.connect(node.c2s_tls, source) as tcp:
        tcp.sendall(stream_header(DOMAIN).encode())
        until_record(node, source, "not_tls")

    assert [row["reason"] for row in records(node, source)] == ["not_tls"]
    assert len(node.until_logged("connection failed", source)) == 1


def test_limits_bans_and_wrong_secrets_are_found_by_address(node, source):
    with pytest.raises(ConnectionError, match="not-authorized"):
        Client(node, "component", f"gateway.{DOMAIN}", source).handshake("a wrong secret")
    assert until_record(node, source, "component_refused")["detail"] == "not-authorized"

    # Loopback addresses have no limit, so the PROXY header names another.
    with contextlib.ExitStack() as connections:
        for _ in range(3):
            connections.enter_context(Client(node, "tcp", source=BALANCER, proxied="192.0.2.7").socket)
        until_record(node, "192.0.2.7", "address_limit")

    node.run("ban", "add", source)
    node.connect(node.c2s, source).close()
    until_record(node, source, "address_banned")


def test_push_results_and_the_end_of_a_registration_omit_the_endpoint(server, node):
    sender, failing, gone, working = (server.user() for _ in range(4))
    for account, status, reason in [
        (failing, 403, "push_failed"),
        (gone, 410, "push_removed"),
        (working, 0, "push_sent"),
    ]:
        browser = server.closed_browser(account)
        if status:
            browser.responses.append(Response(status, f"no such subscription: {browser.token}"))
        server.send(sender, account.jid, "pepper")

        detail = until_record(node, account.jid, reason)["detail"]
        assert server.services.origin in detail
        assert browser.token.rpartition("/")[2] not in detail

    server.api.delete(f"/v1/users/{working.jid}/push")
    assert "operator" in until_record(node, working.jid, "push_unregistered")["detail"]


def test_the_failure_of_a_push_plug_in_omits_what_its_service_quotes(server, node):
    server.install("fcm", preview="true")
    ann, ben = server.user(), server.user()
    server.app(ben, "fcm").responses.append(Response(400, {"error": {"message": "Invalid value: pepper"}}))
    server.send(ann, ben.jid, "pepper")
    assert until_record(node, ben.jid, "push_failed")["detail"] == "fcm: 400"


def test_a_room_records_who_removed_whom(node):
    room = f"{secrets.token_hex(4)}@conference.{DOMAIN}"
    accounts = {nick: node.add_user() for nick in ("owner", "kicked", "banned", "leaver")}
    api = Api(node)
    api.put(f"/v1/rooms/{room}", {})
    for nick, account in accounts.items():
        api.put(f"/v1/rooms/{room}/members/{account.jid}", {"affiliation": "owner" if nick == "owner" else "member"})
    clients = {nick: log_in(node, account) for nick, account in accounts.items()}
    for nick, client in clients.items():
        client.send(f"<presence to='{room}/{nick}'><x xmlns='{MUC}'/></presence>")
        client.wait_for("{*}subject")

    def ask(namespace, payload):
        clients["owner"].send(
            f"<iq type='set' id='change' to='{room}'><query xmlns='{MUC}#{namespace}'>{payload}</query></iq>"
        )
        while (answer := clients["owner"].receive()).get("id") != "change":
            pass
        assert outcome(answer) == "result"

    clients["leaver"].send(f"<presence to='{room}/leaver' type='unavailable'/>")
    clients["leaver"].wait_for(".//{*}item[@role='none']")
    ask("admin", "<item nick='kicked' role='none'><reason>pepper</reason></item>")
    ask("admin", f"<item jid='{accounts['banned'].jid}' affiliation='outcast'/>")
    ask("owner", "<destroy/>")

    kick = until_record(node, accounts["kicked"].jid, "occupant_kicked")
    assert (kick["from"], kick["to"], kick["actor"]) == (f"{room}/kicked", clients["kicked"].jid, accounts["owner"].jid)
    until_record(node, accounts["banned"].jid, "occupant_banned")
    assert until_record(node, accounts["banned"].jid, "affiliation_changed")["detail"] == "outcast"
    assert until_record(node, room, "room_destroyed")["actor"] == accounts["owner"].jid
    details = [row["detail"] for row in records(node, accounts["leaver"].jid)]
    assert details == ["member by an operator or an application"]
    assert "pepper" not in json.dumps(records(node, room))


def test_a_failed_upload_names_what_was_wrong_with_the_file(node):
    account = node.add_user()
    request = "<request xmlns='urn:xmpp:http:upload:0' filename='holiday.jpg' size='5'/>"
    put = session(node, account, bind2()).ask("get", request, f"upload.{DOMAIN}").find(".//{*}put")

    connection = http.client.HTTPSConnection(node.address, node.web_tls, context=ssl._create_unverified_context())
    with contextlib.closing(connection):
        connection.request("PUT", urlsplit(put.get("url")).path, b"six!!!", {"Authorization": put[0].text})
        assert connection.getresponse().status == 413

    assert until_record(node, account.jid, "upload_failed")["detail"] == "the slot is for a file of 5 bytes, not of 6"
    assert "holiday" not in node.run("why", account.jid)


def test_a_stanza_that_is_too_large_names_the_limit(node):
    account = node.add_user()
    photo = f"<vCard xmlns='vcard-temp'><PHOTO><BINVAL>{'A' * 300_000}</BINVAL></PHOTO></vCard>"
    assert outcome(session(node, account, bind2()).ask("set", photo)) == "policy-violation"
    record = until_record(node, account.jid, "refused")
    assert "at most 262144 bytes" in record["detail"] and "limits.stanza_bytes (now 262144)" in record["explanation"]


def test_a_file_that_is_too_large_names_the_limit(node):
    account = node.add_user()
    request = f"<request xmlns='urn:xmpp:http:upload:0' filename='a.jpg' size='{1 << 40}'/>"
    assert outcome(session(node, account, bind2()).ask("get", request, f"upload.{DOMAIN}")) == "not-acceptable"
    assert "104857600 bytes); see upload.max_file_bytes" in until_record(node, account.jid, "refused")["explanation"]


def test_an_account_over_its_rate_limit_is_shown_as_slowed_down(tmp_path):
    # The limit must be far below what a debug build handles on a busy machine.
    with Node(tmp_path, "limits = { account_stanzas_per_second = 2, account_burst_s = 1 }") as limited:
        account = limited.add_user()
        client = session(limited, account, bind2())
        client.chat(account.jid, *["hello"] * 20)
        record = until_record(limited, account.jid, "throttled")
        assert record["from"] == client.jid and "limits.account_stanzas_per_second (now 2)" in record["fix"]
