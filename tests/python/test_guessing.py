"""What a client that guesses passwords or names gets, and what that means for the other users."""

import asyncio
import base64
import hashlib
import hmac
import http.client
import re
import ssl
import time

import pytest

from harness.node import DOMAIN, Node
from harness.slix import STEP_S, Person, fresh

SASL, SASL2 = "urn:ietf:params:xml:ns:xmpp-sasl", "urn:xmpp:sasl:2"
HEADER = (
    f"<stream:stream xmlns='jabber:client' xmlns:stream='http://etherx.jabber.org/streams' to='{DOMAIN}' version='1.0'>"
)
WAYS = [(mechanism, profile) for mechanism in ("PLAIN", "SCRAM-SHA-256") for profile in (SASL, SASL2)]
WRONG, REFUSED = "not-authorized", "temporary-auth-failure"
BALANCER = "127.0.7.1"
LIMITS = """
[auth]
scram_iterations = 4096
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
    started = Node(tmp_path_factory.mktemp("strict"), cluster=LIMITS)
    config = started.directory / "althing.toml"
    config.write_text(config.read_text().replace("[listen]", f'[listen]\nproxy_protocol = ["{BALANCER}"]'))
    started.start()
    yield started
    started.end()


def encoded(data):
    return base64.b64encode(data).decode()


class Login:
    """One attempt, on a connection of its own from `source`: a loopback address, or an IPv6 address behind BALANCER."""

    def __init__(self, node, source, way=WAYS[0]):
        self.node, self.source = node, source
        self.mechanism, self.profile = way

    async def read(self, pattern):
        text = ""
        while not (found := re.search(pattern, text)):
            more = await asyncio.wait_for(self.reader.read(4096), STEP_S)
            assert more, text
            text += more.decode()
        return found

    async def begin(self, message):
        context = ssl.create_default_context(cafile=self.node.authority)
        is_balanced = ":" in self.source
        local = (BALANCER if is_balanced else self.source, 0)
        self.reader, self.writer = await asyncio.open_connection(self.node.address, self.node.c2s_tls, local_addr=local)
        if is_balanced:
            self.writer.write(f"PROXY TCP6 {self.source} 2001:db8:1::1 40000 5223\r\n".encode())
        await self.writer.start_tls(context, server_hostname=DOMAIN)
        self.writer.write(HEADER.encode())
        await self.read("</(stream:)?features>")
        name, data = "auth", encoded(message.encode())
        if self.profile == SASL2:
            name, data = "authenticate", f"<initial-response>{data}</initial-response>"
        self.writer.write(f"<{name} xmlns='{self.profile}' mechanism='{self.mechanism}'>{data}</{name}>".encode())

    async def challenge(self, name):
        """The first message of the server in SCRAM."""
        await self.begin(f"n,,n={name},r=nonce")
        return base64.b64decode((await self.read(">([^<]+)</challenge>"))[1]).decode()

    async def send(self, jid, password):
        """Sends the password or its proof."""
        name = jid.split("@")[0]
        if self.mechanism == "PLAIN":
            await self.begin(f"\0{name}\0{password}")
            return self
        challenge = await self.challenge(name)
        fields = dict(field.split("=", 1) for field in challenge.split(","))
        salted = hashlib.pbkdf2_hmac("sha256", password.encode(), base64.b64decode(fields["s"]), int(fields["i"]))
        key, final = hmac.digest(salted, b"Client Key", "sha256"), f"c=biws,r={fields['r']}"
        signed = f"n={name},r=nonce,{challenge},{final}".encode()
        proof = bytes(a ^ b for a, b in zip(key, hmac.digest(hashlib.sha256(key).digest(), signed, "sha256")))
        data = encoded(f"{final},p={encoded(proof)}".encode())
        self.writer.write(f"<response xmlns='{self.profile}'>{data}</response>".encode())
        return self

    async def result(self):
        """`success`, or the condition of the failure."""
        found = await self.read(r"<(success)|<failure[^>]*><([a-z-]+)")
        self.writer.close()
        return found[1] or found[2]


async def log_in(node, source, jid, password, way=WAYS[0]):
    return await (await Login(node, source, way).send(jid, password)).result()


async def registered(node):
    """A new account that has logged in from 127.0.0.1."""
    account = fresh("owner")
    await (await Person(node, account, register=True).arrive(online=False)).leave()
    return account


def slowed(node, action):
    connection = http.client.HTTPConnection(node.address, node.http, timeout=STEP_S)
    connection.request("GET", "/metrics")
    text = connection.getresponse().read().decode()
    connection.close()
    return int(re.findall(rf'althing_logins_slowed_total{{action="{action}"}} (\d+)', text)[0])


def test_parallel_guesses_get_few_results_and_the_owner_still_logs_in(node, play):
    async def guess(jid, way):
        results = await asyncio.gather(*(log_in(node, "127.0.9.1", jid, f"guess{n}", way) for n in range(9)))
        assert sorted(results) == [WRONG] * RESULTS + [REFUSED] * 3, (jid, way)

    async def check(way):
        jid, password = await registered(node)
        await asyncio.gather(guess(jid, way), guess(fresh("nobody")[0], way))
        assert await log_in(node, "127.0.9.1", jid, password, way) == REFUSED, "the guesser learns the password"
        assert await log_in(node, "127.0.9.2", jid, password, way) == "success", "from a new address"
        for source in ("127.0.9.3", "127.0.9.4"):
            assert await log_in(node, source, jid, "guess", way) == WRONG
        assert await log_in(node, "127.0.9.5", jid, password, way) == REFUSED, "many addresses are not limited"
        assert await log_in(node, "127.0.9.2", jid, password, way) == "success", "from a known address"

    async def story():
        await asyncio.gather(*(check(way) for way in WAYS))

    play(story())
    assert "login refused: too many wrong passwords" in node.log


def test_an_address_is_delayed_for_wrong_passwords_only_and_even_if_it_hangs_up(node, play):
    async def story():
        office = "127.0.8.1"
        new = await registered(node)
        logins = await asyncio.gather(*(log_in(node, office, *new, way) for way in WAYS * 4))
        assert logins == ["success"] * 16 and slowed(node, "delayed") == 0, "right passwords count"

        async def guess(number):
            login = await Login(node, f"2001:db8::{number + 1}").send(fresh("nobody")[0], "guess")
            try:
                await asyncio.wait_for(login.result(), 0.2)
            except TimeoutError:
                login.writer.close()

        began, guesses = time.monotonic(), 0
        while slowed(node, "delayed") == 0:
            await asyncio.gather(*(guess(guesses + number) for number in range(5)))
            guesses += 5
        # The server has counted a guess when it logs its result or its delay.
        while len(set(re.findall(r"peer=2001:db8::\d+", node.log))) < guesses:
            await asyncio.sleep(0.02)
        assert await log_in(node, "2001:db8::ffff", *new, WAYS[3]) == "success"
        # Eight are free, and each further result has to be a second after the one before.
        assert time.monotonic() - began >= guesses - 7
        delayed = slowed(node, "delayed")
        assert await log_in(node, "2001:db8:0:1::1", *new) == "success"
        assert slowed(node, "delayed") == delayed

    play(story())
    assert "login delayed: too many wrong passwords" in node.log


def test_a_websocket_key_can_have_any_length(node):
    key = encoded(b"0f8fad5b-d9cb-469f-a165-70867728950e")
    context = ssl.create_default_context(cafile=node.authority)
    context.check_hostname = False
    connection = http.client.HTTPSConnection(node.address, node.web_tls, timeout=STEP_S, context=context)
    headers = {"Host": DOMAIN, "Upgrade": "websocket", "Connection": "Upgrade", "Sec-WebSocket-Key": key}
    headers |= {"Sec-WebSocket-Version": "13", "Sec-WebSocket-Protocol": "xmpp"}
    connection.request("GET", "/xmpp-websocket", headers=headers)
    response = connection.getresponse()
    accept = encoded(hashlib.sha1(f"{key}258EAFA5-E914-47DA-95CA-C5AB0DC85B11".encode()).digest())
    assert (response.status, response.getheader("Sec-WebSocket-Accept")) == (101, accept)
    connection.close()


def test_an_unknown_user_keeps_its_salt_over_a_restart(node, play):
    async def salt(name):
        login = Login(node, "127.0.0.1", WAYS[2])
        challenge = await login.challenge(name)
        login.writer.close()
        return challenge.split(",")[1]

    before = play(salt("nobody"))
    node.end()
    node.start()
    assert play(salt("nobody-else")) != before == play(salt("nobody"))
