"""Accounts from an issuer of JSON Web Tokens and from a web service. `tests/interop/clients/test_ldap.py` has LDAP."""

import base64
import hmac
import http.server
import json
import threading
import time
import uuid

import pytest
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, padding, rsa, utils

from harness.client import Client
from harness.endpoint import DOMAIN, Account
from harness.mucsub import MESSAGES, MUCSUB
from harness.node import SECRET, Node
from harness.sources import attempt, available, begin_plain, domains, failing_step, stream_to
from harness.wait import TIMEOUT_S, until
from harness.xmpp import (
    FAST,
    PING,
    SASL,
    agent,
    authenticate,
    bind2,
    names,
    outcome,
    request_token,
    response,
    token_message,
)

JWT, FILE, DOWN, WEB, OPENID = (f"{label}.{DOMAIN}" for label in ("jwt", "file", "down", "web", "openid"))
ISSUER, DISCOVERY = "https://id.example/", "https://id.example/.well-known/openid-configuration"
SERVICE_SECRET, SHARED = "the secret of the service", b"a shared secret of 32 characters"
RSA, EC, ED = rsa.generate_private_key(65537, 2048), ec.generate_private_key(ec.SECP256R1()), ed25519.Ed25519PrivateKey
OLD_ED, NEW_ED = ED.generate(), ED.generate()
MUC = "http://jabber.org/protocol/muc"
TEMPORARY, WRONG = "internal-server-error", "not-authorized"


def url64(data):
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


def ed_jwk(kid, key):
    return {"kty": "OKP", "crv": "Ed25519", "kid": kid, "x": url64(key.public_key().public_bytes_raw())}


def published_keys():
    # The modulus has a leading zero, as some Java libraries write it.
    of_rsa = {"kty": "RSA", "n": url64(RSA.public_key().public_numbers().n.to_bytes(257, "big")), "e": "AQAB"}
    point = EC.public_key().public_numbers()
    x, y = (url64(number.to_bytes(32, "big")) for number in (point.x, point.y))
    return [
        # Keycloak publishes a key for encryption, and Entra ID omits `alg`.
        {**of_rsa, "kid": "enc", "use": "enc", "alg": "RSA-OAEP"},
        {"kty": "AKP", "kid": "future"},
        {**of_rsa, "kid": "rsa"},
        {"kty": "EC", "crv": "P-256", "kid": "ec", "alg": "ES256", "x": x, "y": y},
        ed_jwk("ed", OLD_ED),
        {"kty": "oct", "kid": "oct", "k": url64(SHARED)},
    ]


def sign(alg, key, data):
    if alg in ("EdDSA", "none"):
        return key.sign(data) if alg == "EdDSA" else b""
    digest = getattr(hashes, f"SHA{alg[2:]}")()
    if alg.startswith("ES"):
        numbers = utils.decode_dss_signature(key.sign(data, ec.ECDSA(digest)))
        return b"".join(number.to_bytes(digest.digest_size, "big") for number in numbers)
    if alg.startswith("HS"):
        return hmac.digest(key, data, digest.name)
    pss = padding.PSS(padding.MGF1(digest), digest.digest_size)
    return key.sign(data, pss if alg.startswith("PS") else padding.PKCS1v15(), digest)


def token(user, alg="RS256", kid="rsa", key=RSA, header=None, **claims):
    """A token; a claim that is None is left out."""
    claims = {"sub": user, "iss": ISSUER, "aud": "chat", "exp": time.time() + 600, **claims}
    parts = [{"alg": alg, "kid": kid, **(header or {})}, claims]
    text = ".".join(url64(json.dumps({k: v for k, v in part.items() if v is not None}).encode()) for part in parts)
    return f"{text}.{url64(sign(alg, key, text.encode()))}"


class Handler(http.server.BaseHTTPRequestHandler):
    """The issuer and the web service."""

    def log_message(self, *_):
        pass

    def answer(self, status, body):
        body = body if isinstance(body, bytes) else json.dumps(body).encode()
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def do_GET(self):
        self.server.requests.append(self.path)
        pages = {"/keys": {"keys": self.server.keys}, **self.server.pages}
        self.answer(*((200, pages[self.path]) if self.path in pages else (503, b"")))

    def do_POST(self):
        question = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        user, server = question["user"], self.server
        server.requests.append((question["action"], user))
        if self.headers["Authorization"] != f"Bearer {SERVICE_SECRET}" or question["domain"] != WEB:
            return self.answer(401, b"")
        if user.startswith("slow"):
            server.waiting.release()
            return server.released.wait(TIMEOUT_S)
        if user in server.answers:
            return self.answer(*server.answers[user])
        is_right = question["action"] == "user_exists" or server.users.get(user) == question["password"]
        return self.answer(200, {"ok": user in server.users and is_right, "user": user})


class Service(http.server.ThreadingHTTPServer):
    def __init__(self, node):
        super().__init__(("127.0.0.1", 0), Handler)
        self.socket = node.ca.server_context().wrap_socket(self.socket, server_side=True)
        self.url = f"https://localhost:{self.server_port}"
        self.keys, self.requests, self.users, self.answers = published_keys(), [], {}, {}
        self.pages = {}
        self.waiting, self.released = threading.Semaphore(0), threading.Event()

    def handle_error(self, *_):
        """The node closes the connection if an answer is too long."""


def sources(node, timeout_s=25):
    issuer = f'issuer = "{ISSUER}"\naudience = "chat"'
    return f"""
        [invitations]
        enabled = true
        [sources]
        timeout_s = {timeout_s}
        logins_at_once = 2
        [[sources.jwt]]
        domain = "{JWT}"
        keys_url = "{node.service.url}/keys"
        ca = "certs/ca.pem"
        discovery_url = "{DISCOVERY}"
        {issuer}
        [[sources.jwt]]
        domain = "{DOWN}"
        keys_url = "{node.service.url}/down"
        ca = "certs/ca.pem"
        {issuer}
        [[sources.jwt]]
        domain = "{FILE}"
        keys_file = "key.json"
        user_claim = "email"
        {issuer}
        [[sources.http]]
        domain = "{WEB}"
        url = "{node.service.url}/accounts"
        ca = "certs/ca.pem"
        secret_file = "secret"
        """


def reload(node, text, fails=False):
    node.configure(text)
    return node.run("reload", fails=fails)


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    node = Node(tmp_path_factory.mktemp("sources"), domains(JWT, FILE, DOWN, WEB, OPENID))
    node.service = Service(node)
    threading.Thread(target=node.service.serve_forever, args=[0.05], daemon=True).start()
    (node.directory / "secret").write_text(SERVICE_SECRET + "\n")
    (node.directory / "key.json").write_text(json.dumps({"kty": "oct", "k": url64(SHARED)}))
    node.configure(sources(node))
    node.start()
    node.run("user", "add", f"local@{DOMAIN}", "--password-stdin", stdin="of local")
    yield node
    node.end()
    node.service.released.set()
    node.service.shutdown()
    for secret in (SERVICE_SECRET, "pass-word", "eyJ"):
        assert secret not in node.log


def bearer(token, authzid=""):
    return f"n,{authzid and 'a=' + authzid},\1auth=Bearer {token}\1\1".encode()


def test_tokens_log_in_by_plain_and_oauthbearer(node):
    assert stream_to(node, JWT).mechanisms() == {"OAUTHBEARER", "PLAIN"}
    assert "SCRAM-SHA-256" in stream_to(node, DOMAIN).mechanisms()
    for good in (
        token("kim"),
        token("kim", "RS512"),
        token("Kim", "ES256", "ec", EC, aud=["account", "chat"]),
        token(f"kim@{JWT}", "EdDSA", None, OLD_ED),
        token("kim", groups=[f"group-{number}" for number in range(850)]),
    ):
        assert attempt(node, f"kim@{JWT}", good) == "success"
        assert failing_step(node, f"kim@{JWT}", good) is None
        for authzid in ("", "kim", f"kim@{JWT}"):
            assert stream_to(node, JWT).begin("OAUTHBEARER", bearer(good, authzid)).result() == "success"
    assert len(good) > 15_000 and node.service.requests.count("/keys") == 1
    client = stream_to(node, JWT)
    client.send(authenticate("OAUTHBEARER", bearer(token("lou")), bind2()))
    client.success()
    assert client.jid.startswith(f"lou@{JWT}/")
    # A reload keeps the keys, and a new key works at once.
    node.run("reload")
    assert attempt(node, f"kim@{JWT}", good) == "success"
    node.service.keys.append(ed_jwk("new", NEW_ED))
    assert attempt(node, f"kim@{JWT}", token("kim", "EdDSA", "new", NEW_ED)) == "success"
    assert node.service.requests.count("/keys") == 2


def test_a_wrong_token_is_refused_and_the_check_names_the_step(node):
    pem = RSA.public_key().public_bytes(serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo)
    head, claims, _ = token("kim").split(".")
    reads, began = node.service.requests.count("/keys"), time.monotonic()
    for step, bad in [
        ("token", "a password"),
        ("token", claims),
        ("token", token("kim", "none")),
        ("token", token("kim", header={"crit": ["b64"]})),
        ("signature", f"{head}.{claims}.{token('lou').split('.')[2]}"),
        ("signature", token("kim", "HS256", key=pem)),
        ("signature", token("kim", "ES256", "rsa", EC)),
        ("keys", token("kim", kid="enc")),
        ("keys", token("kim", "HS256", "oct", SHARED)),
        *(("keys", token("kim", kid=f"unknown-{number}")) for number in range(4)),
        ("expiry", token("kim", exp=int(time.time()) - 120)),
        ("expiry", token("kim", nbf=int(time.time()) + 600)),
        ("expiry", token("kim", nbf="99999999999")),
        *(("claims", token("kim", **{claim: None})) for claim in ("exp", "iss", "aud")),
        ("issuer", token("kim", iss=ISSUER.rstrip("/"))),
        ("audience", token("kim", aud=["account"])),
        *(("name", token(other)) for other in ("lou", None, "kim ", "\u212aim", "\uff4bim", f"kim@{FILE}")),
    ]:
        assert failing_step(node, f"kim@{JWT}", bad) == step, bad
    assert node.service.requests.count("/keys") - reads <= 1 + (time.monotonic() - began) / 5
    assert attempt(node, f"kim@{JWT}", token("lou")) == WRONG
    assert attempt(node, f"kim@{JWT}", "x" * 16_385) == "malformed-request"
    assert stream_to(node, JWT).begin("OAUTHBEARER", bearer(token("lou"), f"kim@{JWT}")).result() == "invalid-authzid"
    assert stream_to(node, DOMAIN).begin("OAUTHBEARER", bearer(token("local"))).result() == "invalid-mechanism"


@pytest.mark.parametrize(
    "message",
    [b"n,,\1auth=\1\1", bearer("opaque"), bearer(token("max@other.example"))],
    ids=["discovery", "opaque", "other domain"],
)
def test_oauthbearer_reports_its_error_in_a_challenge(node, message):
    client = stream_to(node, JWT).begin("OAUTHBEARER", message)
    error = json.loads(client.challenge())
    assert error == {"status": "invalid_token", "openid-configuration": DISCOVERY}
    client.send(response(SASL, b"\1"))
    assert client.result() == WRONG
    node.run("user", "show", f"max@{JWT}", fails=True)


def test_an_expired_token_is_no_wrong_password(node):
    jid, expired = f"max@{JWT}", token("max", exp=1)
    # Wrong passwords would be throttled long before.
    assert {attempt(node, jid, expired) for _ in range(15)} == {"credentials-expired"}
    client = stream_to(node, JWT).begin("OAUTHBEARER", bearer(expired))
    assert json.loads(client.challenge())["status"] == "invalid_token"
    client.send(response(SASL, b"\1"))
    assert client.result() == "credentials-expired"
    node.run("user", "show", jid, fails=True)
    assert failing_step(node, jid, token("lou", exp=1)) == "name"
    assert failing_step(node, jid, token("max", exp=1, aud="other")) == "audience"


def test_a_number_names_a_user(node):
    assert attempt(node, f"1042@{JWT}", token(1042)) == "success"
    assert stream_to(node, JWT).begin("OAUTHBEARER", bearer(token(1042))).result() == "success"
    assert [failing_step(node, f"1042@{JWT}", token(other)) for other in (1043, 1042.5, -1042)] == ["name"] * 3


def use_keys(node, place):
    """Gives the domain OPENID an issuer with these keys."""
    reload(
        node, f'{sources(node)}[[sources.jwt]]\ndomain = "{OPENID}"\nissuer = "{ISSUER}"\naudience = "chat"\n{place}'
    )


def test_each_algorithm_accepts_only_its_own_signature(node):
    p384 = ec.generate_private_key(ec.SECP384R1())
    point = p384.public_key().public_numbers()
    x, y = (url64(number.to_bytes(48, "big")) for number in (point.x, point.y))
    keys = [*published_keys(), {"kty": "EC", "crv": "P-384", "x": x, "y": y}]
    (node.directory / "all.json").write_text(json.dumps({"keys": keys}))
    use_keys(node, 'keys_file = "all.json"')
    signers = {"ES256": EC, "ES384": p384, "EdDSA": OLD_ED}
    for bits in (256, 384, 512):
        signers |= {f"RS{bits}": RSA, f"PS{bits}": RSA, f"HS{bits}": SHARED}
    for alg, key in signers.items():
        good, other = (token(user, alg, None, key, header={"ver": 1}) for user in ("kim", "lou"))
        assert attempt(node, f"kim@{OPENID}", good) == "success", alg
        forged = f"{good.rpartition('.')[0]}.{other.rpartition('.')[2]}"
        assert failing_step(node, f"kim@{OPENID}", forged) == "signature", alg


def test_keys_are_discovered_and_replaced_under_their_old_id(node):
    jid, service = f"kim@{OPENID}", node.service
    old, new = (token("kim", "EdDSA", "same", key) for key in (OLD_ED, NEW_ED))
    service.pages["/found"] = {"keys": [ed_jwk("same", OLD_ED)]}
    for configuration, step in [
        ({"issuer": "https://other.example/", "jwks_uri": f"{service.url}/found"}, "keys"),
        ({"issuer": ISSUER, "jwks_uri": f"{service.url}/found".replace("https", "http")}, "keys"),
        ({"issuer": ISSUER}, "keys"),
        ({"issuer": ISSUER, "jwks_uri": f"{service.url}/found"}, None),
    ]:
        service.pages["/openid"] = configuration
        use_keys(node, f'discovery_url = "{service.url}/openid"\nca = "certs/ca.pem"')
        assert failing_step(node, jid, old) == step
    service.pages["/found"] = {"keys": [ed_jwk("same", NEW_ED)]}
    began = time.monotonic()
    assert attempt(node, jid, new) == "success"
    assert [failing_step(node, jid, old) for _ in range(3)] == ["signature"] * 3
    assert service.requests.count("/found") <= 2 + (time.monotonic() - began) / 5


def test_keys_in_pem(node):
    def pem(key, form=serialization.PublicFormat.SubjectPublicKeyInfo):
        return key.public_key().public_bytes(serialization.Encoding.PEM, form)

    own = serialization.load_pem_private_key((node.ca.directory / "server.key").read_bytes(), None)
    for text, tokens in [
        (pem(RSA) + pem(EC) + pem(OLD_ED), [("RS256", "any", RSA), ("ES256", None, EC), ("EdDSA", None, OLD_ED)]),
        (pem(RSA, serialization.PublicFormat.PKCS1), [("RS384", None, RSA)]),
        ((node.ca.directory / "server.pem").read_bytes(), [("ES256", None, own)]),
    ]:
        (node.directory / "keys.pem").write_bytes(text)
        use_keys(node, 'keys_file = "keys.pem"')
        for signer in tokens:
            assert attempt(node, f"kim@{OPENID}", token("kim", *signer)) == "success"
        assert failing_step(node, f"kim@{OPENID}", token("kim", "HS256", None, text)) == "signature"


def test_keys_in_a_file_and_an_issuer_that_is_down(node):
    jid = f"kim@{FILE}"
    assert attempt(node, jid, token("7", "HS256", None, SHARED, email=jid, email_verified=True)) == "success"
    assert attempt(node, jid, token("7", "HS256", None, SHARED, email=jid, email_verified=False)) == WRONG
    assert attempt(node, f"kim@{DOWN}", token("kim")) == TEMPORARY
    assert failing_step(node, f"kim@{DOWN}", token("kim")) == "keys"


def test_a_web_service_checks_passwords(node):
    assert stream_to(node, WEB).mechanisms() == {"PLAIN"}
    password = ' pass-word:\u20ac&="\\%20\u00a0'
    node.service.users["ann"] = password
    assert attempt(node, f"ann@{WEB}", "pass-word") == WRONG
    assert failing_step(node, f"ann@{WEB}", password) is None
    assert f"ann@{WEB}" not in node.run("user", "list")
    assert attempt(node, f"Ann@{WEB}", password) == "success"
    node.run("user", "disable", f"ann@{WEB}")
    assert attempt(node, f"ann@{WEB}", password) == "account-disabled"
    assert failing_step(node, f"ann@{WEB}", password) == "account"
    for number, (status, body, result, step) in enumerate(
        [
            (200, b"<html>It works: pass-word</html>", TEMPORARY, "answer"),
            (200, {"ok": "false"}, TEMPORARY, "answer"),
            (200, [True, None], TEMPORARY, "answer"),
            (200, {"ok": True, "more": "x" * 300_000}, TEMPORARY, "request"),
            (302, {"ok": True}, TEMPORARY, "request"),
            (500, {"ok": True}, TEMPORARY, "request"),
            (200, {"ok": True, "user": "another"}, WRONG, "name"),
        ]
    ):
        node.service.answers[f"odd{number}"] = status, body
        jid = f"odd{number}@{WEB}"
        assert (attempt(node, jid, "pass-word"), failing_step(node, jid, "pass-word")) == (result, step)
    node.until_metric('althing_source_failures_total{source="http"}', lambda n: n == 6)


def test_commands_know_users_before_their_first_login(node):
    node.service.users.update(fay="pass-word", gus="pass-word")
    node.run("user", "show", f"fay@{WEB}")
    for jid, secret in [(f"gus@{WEB}", "pass-word"), (f"gus@{JWT}", token("gus"))]:
        node.run("user", "disable", jid)
        assert attempt(node, jid, secret) == "account-disabled"
    node.run("user", "disable", f"unknown@{WEB}", fails=True)


def test_a_message_or_request_creates_the_account(node):
    node.service.users.update(bea="pass-word", cay="pass-word", dee="pass-word")
    sender, texts = available(node, f"local@{DOMAIN}", "of local"), [str(number) for number in range(10)]
    sender.chat(f"bea@{WEB}", *texts)
    sender.send(f"<presence type='subscribe' to='cay@{WEB}'/>")
    sender.sync()
    # Before the login, because the periodic check of sessions also asks the service.
    until(lambda: f"bea@{WEB}" in node.run("user", "list"), "the account")
    assert node.service.requests.count(("user_exists", "bea")) == 1
    bea = available(node, f"bea@{WEB}", "pass-word")
    assert [bea.body() for _ in texts] == texts
    cay = available(node, f"cay@{WEB}", "pass-word")
    while cay.next("presence").get("type") != "subscribe":
        pass
    node.service.answers["broken"] = 500, b""
    sender.chat(f"nobody@{WEB}", "one", "two")
    sender.chat(f"broken@{WEB}", "one", "two")
    assert [outcome(sender.message()), outcome(sender.message())] == ["resource-constraint"] * 2
    sender.sync()
    assert f"nobody@{WEB}" not in node.run("user", "list")
    assert node.service.requests.count(("user_exists", "nobody")) == 1
    room = f"team@conference.{DOMAIN}"
    sender.send(f"<presence to='{room}/local'><x xmlns='{MUC}'/></presence>")
    sender.next("message", skip=("presence",))
    defaults = f"<query xmlns='{MUC}#owner'><x xmlns='jabber:x:data' type='submit'/></query>"
    sender.send(f"<iq type='set' id='open' to='{room}'>{defaults}</iq>")
    sender.next("iq", skip=("presence", "message"))
    invite = f"<x xmlns='{MUC}#user'><invite to='dee@{WEB}'/></x>"
    sender.send(f"<message to='{room}'>{invite}</message>")
    sender.sync()
    assert available(node, f"dee@{WEB}", "pass-word").next("message", skip=("presence",)).get("from") == room


def test_a_moderator_can_subscribe_a_user_to_a_room_before_the_first_login(node):
    node.service.users["sam"] = "pass-word"
    node.service.answers["unwell"] = 500, b""
    owner, room = available(node, f"local@{DOMAIN}", "of local"), f"subscribed@conference.{DOMAIN}"
    owner.send(f"<presence to='{room}/local'><x xmlns='{MUC}'/></presence>")
    fields = {"allow_subscription": 1, "muc#roomconfig_membersonly": 0}
    form = "".join(f"<field var='{name}'><value>{value}</value></field>" for name, value in fields.items())
    options = f"<query xmlns='{MUC}#owner'><x xmlns='jabber:x:data' type='submit'>{form}</x></query>"
    assert outcome(owner.ask("set", options, room)) == "result"

    def subscribe(user):
        request = f"<subscribe xmlns='{MUCSUB}' jid='{user}@{WEB}' nick='{user}'><event node='{MESSAGES}'/></subscribe>"
        return outcome(owner.ask("set", request, room))

    assert [subscribe(user) for user in ("sam", "stranger", "unwell")] == [
        "result",
        "not-allowed",
        "resource-constraint",
    ]
    owner.send(f"<message to='{room}' type='groupchat'><body>welcome</body></message>")
    sam = available(node, f"sam@{WEB}", "pass-word")
    assert sam.next("message", skip=("presence",)).findtext("{*}event//{*}body") == "welcome"


def test_a_message_from_a_component_creates_the_account(node):
    node.service.users["fay"] = "pass-word"
    gateway, texts = f"gateway.{DOMAIN}", ["one", "two", "three"]
    component, addresses = Client(node, "component", gateway).handshake(SECRET), f"from='bot@{gateway}' to='fay@{WEB}'"
    for text in texts:
        component.send(f"<message type='chat' {addresses}><body>{text}</body></message>")
    component.send(f"<iq type='get' id='last' {addresses}>{PING}</iq>")
    component.next("iq")
    component.drop()
    fay = available(node, f"fay@{WEB}", "pass-word")
    assert [fay.body() for _ in texts] == texts


@pytest.mark.gate
def test_a_slow_service_delays_nobody_else(node):
    node.service.users["eve"] = "pass-word"
    reload(node, sources(node, timeout_s=2))
    slow = [begin_plain(node, f"slow{number}@{WEB}", "pass-word") for number in range(20)]
    assert node.service.waiting.acquire(timeout=TIMEOUT_S) and node.service.waiting.acquire(timeout=TIMEOUT_S)
    assert attempt(node, f"kim@{JWT}", token("kim")) == "success"
    sender = available(node, f"local@{DOMAIN}", "of local")
    sender.chat(f"eve@{WEB}", "a lookup does not wait for logins")
    sender.sync()
    began = time.monotonic()
    assert [login.result() for login in slow] == [TEMPORARY] * 20
    # Two at a time, without a limit on the wait, would take 20 s.
    assert time.monotonic() - began < 15
    reload(node, sources(node))
    assert attempt(node, f"eve@{WEB}", "pass-word") == "success"


def test_the_server_keeps_no_password_and_no_token_for_such_a_domain(node):
    jid, device = f"old@{WEB}", agent(uuid.uuid4())
    reload(node, "")
    node.run("user", "add", jid, "--password-stdin", stdin="local pass-word")
    before = available(node, jid, "local pass-word", device, request_token("HT-SHA-256-NONE"))
    secret, early = before.sasl_result.find(f"{{{FAST}}}token").get("token"), stream_to(node, WEB)
    node.service.users["old"] = "pass-word"
    reload(node, sources(node))
    # This stream has the features from before the reload.
    message = token_message("old", secret)
    early.send(authenticate("HT-SHA-256-NONE", message, device, f"<fast xmlns='{FAST}' count='1'/>"))
    assert early.result() == "credentials-expired"
    assert attempt(node, jid, "local pass-word") == WRONG
    user = available(node, jid, "pass-word", device, request_token("HT-SHA-256-NONE"))
    assert "token" not in names(user.sasl_result)
    stranger = stream_to(node, WEB)
    assert "register" not in names(stranger.features)
    assert stranger.register(Account("new", "x")) == user.register(Account("old", "x")) == "not-allowed"
    assert outcome(user.ask("set", "<query xmlns='jabber:iq:register'><remove/></query>", WEB)) == "not-allowed"
    for words in (
        ["user", "add", f"new@{WEB}", "--password-stdin"],
        ["user", "passwd", jid, "--password-stdin"],
        ["invite", "--domain", WEB],
    ):
        assert "managed outside this server" in node.run(*words, fails=True, stdin="x")
    assert "althing check login USER" in node.run("check", "login")
    assert failing_step(node, f"local@{DOMAIN}", "of local") is None
    assert failing_step(node, f"local@{DOMAIN}", "other") == "password"


def test_mistakes_in_the_configuration_are_named(node):
    ldap = f'[[sources.ldap]]\ndomain = "{DOMAIN}"\nbase = "dc=example"\nservers = ["ldap://127.0.0.1:1"]\n'
    (node.directory / "empty").write_text("\n")
    good = sources(node)
    for text, words in [
        (good.replace('"secret"', '"gone"'), "secret_file"),
        (good.replace('"key.json"', '"secret"'), "there is no JWK"),
        (good.replace('"certs/ca.pem"', '"empty"'), "has no PEM certificate"),
        (good.replace("https://localhost", "https://user:pass-word@localhost"), "url is invalid"),
        (good.replace('audience = "chat"', ""), "audience"),
        (good + ldap.replace(DOMAIN, WEB), "two sources"),
        (ldap.replace(DOMAIN, "other.example"), "does not serve the domain"),
        (ldap.replace("ldap://", ""), "invalid URL"),
        (ldap + 'filter = "(uid=%u)"', "placeholder"),
        (ldap + 'name_pattern = "%u@corp.example"', "name_pattern is invalid"),
        (ldap + 'sync.roster_groups = "cn=*"', "roster_groups is invalid"),
        (ldap + 'sync.rooms = { sales = "cn=sales" }', "not a room on this server"),
        ('sources.local_accounts = ["bot@other.example"]', "not an account in a domain with an account source"),
        (ldap + 'filter = "(a=b"', "filter is invalid"),
        (ldap + 'bind_dn = "cn=chat"\nbind_password_file = "empty"', "the file is empty"),
    ]:
        output = reload(node, text, fails=True)
        assert words in output and "sources." in output, output
    assert words in node.run("check-config", fails=True)
    assert attempt(node, f"kim@{JWT}", token("kim")) == "success"
    reload(node, good)
