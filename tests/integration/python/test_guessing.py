"""What a client that guesses passwords or names gets, and what that means for the other users."""

import hashlib
import http.client
import re
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness.client import Client, register
from harness.endpoint import DOMAIN, Account
from harness.node import Node
from harness.wait import until
from harness.xmpp import SASL, SASL2, b64

pytestmark = pytest.mark.gate

WAYS = [(mechanism, profile) for mechanism in ("PLAIN", "SCRAM-SHA-256") for profile in (SASL, SASL2)]
WRONG, REFUSED = "not-authorized", "policy-violation"
BALANCER = "127.0.7.1"
LIMITS = f"""
listen.proxy_protocol = ["{BALANCER}"]
[auth]
wrong_passwords_per_account_burst = 4
wrong_passwords_per_account_per_hour = 1
wrong_passwords_per_ip_burst = 8
wrong_passwords_per_ip_per_hour = 3600
shared_addresses = ["127.0.9.0/24"]
"""
# With these limits, one address gets two results as an address with few failures, and four as one with many.
RESULTS = 6


@pytest.fixture(scope="module", name="node")
def strict_node(tmp_path_factory):
    """A node with low limits."""
    with Node(tmp_path_factory.mktemp("strict"), LIMITS) as started:
        yield started


def send_password(node, source, account, way=WAYS[0]):
    """One attempt, on a connection of its own from `source`: a loopback address, or an IPv6 address behind BALANCER."""
    client = Client(node, source=BALANCER, proxied=source) if ":" in source else Client(node, source=source)
    return client.open().send_password(account, way[0], profile=way[1])


def log_in(node, source, account, way=WAYS[0]):
    client = send_password(node, source, account, way)
    with client.socket:
        return client.result()


def at_once(work, items):
    with ThreadPoolExecutor(len(items)) as pool:
        return list(pool.map(work, items))


def registered(node):
    """A new account that has logged in from 127.0.0.1."""
    client = Client(node, source="127.0.0.1").open()
    account = register(client, "owner")
    client.log_in(account).close()
    return account


def delayed(node):
    return node.metric('althing_logins_slowed_total{action="delayed"}')


@pytest.mark.quick
def test_parallel_guesses_get_few_results_and_the_owner_still_logs_in(node):
    def guess(jid, way):
        results = at_once(lambda number: log_in(node, "127.0.9.1", Account(jid, f"guess{number}"), way), range(9))
        assert sorted(results) == [WRONG] * RESULTS + [REFUSED] * 3, (jid, way)

    def check(way):
        owner = registered(node)
        at_once(lambda jid: guess(jid, way), [owner.jid, Account.unique("nobody").jid])
        assert log_in(node, "127.0.9.1", owner, way) == REFUSED, "the guesser learns the password"
        assert log_in(node, "127.0.9.2", owner, way) == "success", "from a new address"
        for source in ("127.0.9.3", "127.0.9.4"):
            assert log_in(node, source, Account(owner.jid, "guess"), way) == WRONG
        assert log_in(node, "127.0.9.5", owner, way) == REFUSED, "many addresses are not limited"
        assert log_in(node, "127.0.9.2", owner, way) == "success", "from a known address"

    at_once(check, WAYS)
    node.until_logged("login refused: too many wrong passwords")


def test_an_address_is_delayed_for_wrong_passwords_only_and_even_if_it_hangs_up(node):
    office, new = "127.0.8.1", registered(node)
    logins = at_once(lambda way: log_in(node, office, new, way), WAYS * 4)
    assert logins == ["success"] * 16 and delayed(node) == 0, "right passwords count"

    def guess(number):
        client = send_password(node, f"2001:db8::{number + 1}", Account.unique("nobody"))
        client.poll(0.2)
        client.drop()

    began, guesses = time.monotonic(), 0
    while delayed(node) == 0:
        at_once(guess, range(guesses, guesses + 5))
        guesses += 5
    # The server has counted a guess when it logs its result or its delay.
    until(lambda: len(set(re.findall(r"peer=2001:db8::\d+", node.log))) >= guesses)
    assert log_in(node, "2001:db8::ffff", new, WAYS[3]) == "success"
    # Eight are free, and each further result has to be a second after the one before.
    assert time.monotonic() - began >= guesses - 7
    before = delayed(node)
    assert log_in(node, "2001:db8:0:1::1", new) == "success"
    assert delayed(node) == before
    node.until_logged("login delayed: too many wrong passwords")


def test_a_websocket_key_can_have_any_length(node):
    key = b64(b"0f8fad5b-d9cb-469f-a165-70867728950e")
    connection = http.client.HTTPConnection(DOMAIN)
    connection.sock = node.secure(node.connect(node.web_tls))
    headers = {"Host": DOMAIN, "Upgrade": "websocket", "Connection": "Upgrade", "Sec-WebSocket-Key": key}
    headers |= {"Sec-WebSocket-Version": "13", "Sec-WebSocket-Protocol": "xmpp"}
    connection.request("GET", "/xmpp-websocket", headers=headers)
    response = connection.getresponse()
    accept = b64(hashlib.sha1(f"{key}258EAFA5-E914-47DA-95CA-C5AB0DC85B11".encode()).digest())
    assert (response.status, response.getheader("Sec-WebSocket-Accept")) == (101, accept)
    connection.close()


def test_an_unknown_user_keeps_its_salt_over_a_restart(node):
    def salt(user):
        return Client(node).open().begin("SCRAM-SHA-256", f"n,,n={user},r=nonce".encode()).challenge().split(",")[1]

    before = salt("nobody")
    node.end()
    node.start()
    assert salt("nobody-else") != before == salt("nobody")
