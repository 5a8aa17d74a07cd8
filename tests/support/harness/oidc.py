"""A strict stand-in for an OpenID provider, and a browser that logs in through it.

with Provider() as provider, Node(directory, f"web.chat = true\\n{provider.config()}") as node:
    person, browser = provider.add(groups=["staff"]), Browser(node, provider)
    browser.log_in(person)
    account = Account(person.jid, browser.device_password("Phone"))
"""

import base64
import contextlib
import hashlib
import html
import http.client
import http.cookies
import http.server
import json
import pathlib
import re
import secrets
import tempfile
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import NamedTuple
from urllib.parse import parse_qsl, unquote_plus, urlencode, urljoin, urlsplit

from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import padding, rsa

from .api import PORT as API_PORT
from .compat import Self
from .console import Form, Page
from .endpoint import DOMAIN
from .node import Node, Table, free_address, inline
from .wait import TIMEOUT_S

CLIENT_ID = "althing"
DISCOVERY = "/.well-known/openid-configuration"
# A status with a body, which is sent as JSON unless it is bytes. None closes the connection without a response.
Response = tuple[int, object] | None


def base64url(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


def _overridden(usual: Table, overrides: Table) -> Table:
    return {name: value for name, value in (usual | overrides).items() if value is not None}


class Key:
    """A key for RS256. A forger passes the id of the provider's key."""

    def __init__(self, kid: str | None = None) -> None:
        self.kid, self.private = kid or secrets.token_hex(4), rsa.generate_private_key(65537, 2048)

    def jwk(self) -> Table:
        modulus = base64url(self.private.public_key().public_numbers().n.to_bytes(256, "big"))
        return {"kty": "RSA", "use": "sig", "alg": "RS256", "kid": self.kid, "n": modulus, "e": "AQAB"}

    def sign(self, claims: Table, **header: object) -> str:
        parts = (_overridden({"alg": "RS256", "typ": "JWT", "kid": self.kid}, header), claims)
        signed = ".".join(base64url(json.dumps(part).encode()) for part in parts)
        return f"{signed}.{base64url(self.private.sign(signed.encode(), padding.PKCS1v15(), hashes.SHA256()))}"


@dataclass(eq=False)
class Person:
    """Someone at the provider. Changes apply to the next login or refresh."""

    jid: str
    claims: Table
    disabled: bool = False
    # The number of Entra ID's error code with which refresh requests are refused. Logins still work.
    refusal: int | None = None


@dataclass
class Request:
    """A request to `discovery`, `jwks`, `authorize`, `token` (with a code), `refresh` or `userinfo`."""

    endpoint: str
    fields: dict[str, str]
    authorization: str = ""
    person: Person | None = None


class _Grant(NamedTuple):
    person: Person
    query: dict[str, str]
    # The one code or refresh token that is still valid.
    unused: set[str]


class Provider:
    """The provider of `domain`, which runs inside of a `with` block. `path` is the end of its issuer."""

    def __init__(self, domain: str = DOMAIN, path: str = "") -> None:
        self.domain, self.address = domain, (free_address(), 8040)
        self.issuer = f"http://{self.address[0]}:{self.address[1]}{path}"
        # With characters that HTTP Basic must encode (RFC 6749 §2.3.1). Change it to let the server's copy expire.
        self.secret = f"{secrets.token_hex(12)}+%:~"
        self._directory = tempfile.TemporaryDirectory(prefix="althing-oidc-")
        self.secret_file = pathlib.Path(self._directory.name) / "client-secret"
        self.secret_file.write_text(f"{self.secret}\n")
        self.key = Key()
        self.requests: list[Request] = []
        # The people whose code or refresh token was used twice, which also revokes its successor.
        self.reused: list[Person] = []
        self._grants: dict[str, _Grant] = {}
        self._server: http.server.ThreadingHTTPServer | None = None
        self._lock = threading.Lock()
        self.reset()

    def reset(self) -> None:
        """Removes all overrides."""
        # Overrides for the members of each document. None removes a member.
        self.metadata: Table = {}
        self.callback: Table = {}
        self.tokens: Table = {}
        self.id_token: Table = {}
        self.userinfo: Table = {}
        self.sign: Callable[[Table], str] = lambda claims: self.key.sign(claims)
        self.rotates = True
        # Decides by the query of the authorization request.
        self.gives_refresh_token: Callable[[dict[str, str]], bool] = lambda query: "offline_access" in query["scope"]
        # By endpoint: another response, or a function, which can call `respond` for the usual one and its effects.
        self.responses: dict[str, Response | Callable[[Request], Response]] = {}

    def table(self, **settings: object) -> str:
        """An element of `sources.oidc`, as TOML."""
        usual = {"domain": self.domain, "issuer": self.issuer, "client_id": CLIENT_ID}
        return inline(_overridden(usual | {"client_secret_file": str(self.secret_file)}, settings))

    def config(self, **settings: object) -> str:
        """The line of a configuration with only this provider."""
        return f"sources.oidc = [{self.table(**settings)}]\n"

    def add(self, user: str | None = None, /, **claims: object) -> Person:
        """A new person with this user name, or a unique one. None removes a usual claim."""
        user = user or f"person-{secrets.token_hex(6)}"
        jid = f"{user}@{self.domain}"
        usual = {"sub": secrets.token_hex(8), "preferred_username": user, "email": jid, "email_verified": True}
        return Person(jid, _overridden(usual | {"name": user.title()}, claims))

    def seen(self, endpoint: str, person: Person | None = None) -> list[Request]:
        """The requests to an endpoint, or only those about `person`."""
        return [each for each in self.requests if each.endpoint == endpoint and person in (None, each.person)]

    def _metadata(self) -> Table:
        base = self.issuer.rstrip("/")
        usual = {
            "issuer": self.issuer,
            "authorization_endpoint": f"{base}/authorize",
            "token_endpoint": f"{base}/token",
            "userinfo_endpoint": f"{base}/userinfo",
            "jwks_uri": f"{base}/jwks",
            "scopes_supported": ["openid", "profile", "email", "groups", "offline_access"],
            "response_types_supported": ["code"],
            "grant_types_supported": ["authorization_code", "refresh_token"],
            "subject_types_supported": ["public"],
            "id_token_signing_alg_values_supported": ["RS256"],
            "code_challenge_methods_supported": ["S256"],
            "token_endpoint_auth_methods_supported": ["client_secret_basic", "client_secret_post"],
            "authorization_response_iss_parameter_supported": True,
        }
        return _overridden(usual, self.metadata)

    def _issue(self, kind: str, grant: _Grant) -> str:
        token = f"{kind}-{secrets.token_hex(16)}"
        self._grants[token] = grant
        if kind != "access":
            grant.unused.clear()
            grant.unused.add(token)
        return token

    def authorize(self, url: str, person: Person) -> str:
        """Logs `person` in at an authorization URL. Returns the URL of the callback."""
        query, metadata = dict(parse_qsl(urlsplit(url).query)), self._metadata()
        self.requests.append(Request("authorize", query, person=person))
        required = {"client_id": CLIENT_ID, "response_type": "code", "code_challenge_method": "S256"}
        assert url.startswith(metadata["authorization_endpoint"]) and required.items() <= query.items(), url
        assert {"state", "nonce", "code_challenge", "redirect_uri", "scope"} <= query.keys(), url
        scopes = set(query["scope"].split())
        if "openid" not in scopes or not scopes.issubset(metadata.get("scopes_supported", scopes)):
            result = {"error": "invalid_scope"}
        elif person.disabled:
            result = {"error": "access_denied"}
        else:
            result = {"code": self._issue("code", _Grant(person, query, set()))}
        result |= {"state": query["state"], "iss": self.issuer}
        return f"{query['redirect_uri']}?{urlencode(_overridden(result, self.callback))}"

    def _is_client(self, request: Request) -> bool:
        method, given = "client_secret_post", [request.fields.get(name) for name in ("client_id", "client_secret")]
        if request.authorization:
            if "client_secret" in request.fields:
                return False
            pair = base64.b64decode(request.authorization.removeprefix("Basic ")).decode()
            method, given = "client_secret_basic", [unquote_plus(part) for part in pair.split(":")]
        methods = self._metadata().get("token_endpoint_auth_methods_supported", ["client_secret_basic"])
        return method in methods and given == [CLIENT_ID, self.secret]

    def _presented(self, request: Request) -> str:
        field = {"token": "code", "refresh": "refresh_token"}.get(request.endpoint)
        return request.fields.get(field, "") if field else request.authorization.removeprefix("Bearer ")

    def _exchange(self, request: Request, grant: _Grant | None) -> Response:
        refused, now = (400, {"error": "invalid_grant"}), int(time.time())
        if not self._is_client(request):
            return 401, {"error": "invalid_client"}
        if not grant or grant.person.disabled:
            return refused
        if grant.person.refusal and request.endpoint == "refresh":
            return 400, {"error": "invalid_grant", "error_codes": [grant.person.refusal]}
        if self._presented(request) not in grant.unused:
            self.reused.append(grant.person)
            grant.unused.clear()
            return refused
        claims = {"iss": self.issuer, "aud": CLIENT_ID, "iat": now, "exp": now + 600} | grant.person.claims
        if is_login := request.endpoint == "token":
            grant.unused.clear()
            challenge = base64url(hashlib.sha256(request.fields.get("code_verifier", "").encode()).digest())
            expected = {"grant_type": "authorization_code", "redirect_uri": grant.query["redirect_uri"]}
            if challenge != grant.query["code_challenge"] or not expected.items() <= request.fields.items():
                return refused
            claims |= {"nonce": grant.query["nonce"], "auth_time": now}
        tokens = {"token_type": "Bearer", "expires_in": 600, "access_token": self._issue("access", grant)}
        tokens["id_token"] = self.sign(_overridden(claims, self.id_token))
        if self.gives_refresh_token(grant.query) if is_login else self.rotates:
            tokens["refresh_token"] = self._issue("refresh", grant)
        return 200, _overridden(tokens, self.tokens)

    def respond(self, request: Request) -> Response:
        """The response without `responses`."""
        token = self._presented(request)
        grant = self._grants.get(token)
        match request.endpoint:
            case "discovery":
                return 200, self._metadata()
            case "jwks":
                return 200, {"keys": [self.key.jwk()]}
            case "token" | "refresh":
                with self._lock:
                    return self._exchange(request, grant)
            case "userinfo" if grant and token.startswith("access-") and not grant.person.disabled:
                return 200, _overridden(grant.person.claims, self.userinfo)
            case "userinfo":
                return 401, {"error": "invalid_token"}
        return 404, b""

    def _serve(self, handler: http.server.BaseHTTPRequestHandler) -> None:
        fields = dict(parse_qsl(handler.rfile.read(int(handler.headers.get("Content-Length", 0))).decode()))
        path = urlsplit(handler.path).path.removeprefix(urlsplit(self.issuer).path.rstrip("/"))
        endpoint = "discovery" if path == DISCOVERY else path[1:]
        if endpoint == "token" and fields.get("grant_type") == "refresh_token":
            endpoint = "refresh"
        request = Request(endpoint, fields, handler.headers.get("Authorization", ""))
        if grant := self._grants.get(self._presented(request)):
            request.person = grant.person
        self.requests.append(request)
        chosen = self.responses.get(endpoint, self.respond)
        if response := chosen(request) if callable(chosen) else chosen:
            status, content = response
            body = content if isinstance(content, bytes) else json.dumps(content).encode()
            with contextlib.suppress(ConnectionError):
                handler.send_response_only(status)
                handler.send_header("Content-Type", "application/json")
                handler.send_header("Content-Length", str(len(body)))
                handler.end_headers()
                handler.wfile.write(body)

    def start(self) -> None:
        """Starts to listen, or ends an outage."""
        methods = dict.fromkeys(("do_GET", "do_POST"), lambda handler: self._serve(handler))
        kind = type("Handler", (http.server.BaseHTTPRequestHandler,), methods)
        self._server = http.server.ThreadingHTTPServer(self.address, kind)
        # The default backlog of five drops concurrent logins.
        self._server.socket.listen(128)
        threading.Thread(target=self._server.serve_forever, args=(0.1,), daemon=True).start()

    def stop(self) -> None:
        """Begins an outage, in which connections are refused."""
        if self._server:
            self._server.shutdown()
            self._server.server_close()
            self._server = None

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()
        self._directory.cleanup()


class Browser:
    """Keeps cookies, and follows redirects within the server. Whatever the host of a URL, it connects to `node`."""

    def __init__(self, node: Node, provider: Provider) -> None:
        self.node, self.provider = node, provider
        self.cookies = http.cookies.SimpleCookie()
        self.web, self.console = f"https://{node.domain}:{node.web_tls}", f"http://{node.address}:{API_PORT}"
        # The address bar.
        self.url = self.web
        self.person: Person | None = None

    def request(
        self, url: str, body: str | None = None, headers: dict[str, str] | None = None, node: Node | None = None
    ) -> Page:
        """One GET, or a POST if there is a body. `url` can be a path."""
        node, self.url = node or self.node, urljoin(self.console if url.startswith("/console") else self.web, url)
        parts = urlsplit(self.url)
        cookies = [f"{name}={each.value}" for name, each in self.cookies.items() if parts.path.startswith(each["path"])]
        usual = {"Host": parts.netloc, "Cookie": "; ".join(cookies)}
        if body is not None:
            usual |= {"Content-Type": "application/x-www-form-urlencoded", "Origin": f"{parts.scheme}://{parts.netloc}"}
        with contextlib.closing(http.client.HTTPConnection(node.address)) as connection:
            port = API_PORT if parts.path.startswith("/console") else parts.port or node.web_tls
            connection.sock = node.secure(node.connect(port)) if port == node.web_tls else node.connect(port)
            connection.sock.settimeout(2 * TIMEOUT_S)
            target = f"{parts.path}?{parts.query}".removesuffix("?")
            connection.request("GET" if body is None else "POST", target, body, usual | (headers or {}))
            response = connection.getresponse()
            page = Page(response.status, response.headers, response.read().decode())
        for line in page.headers.get_all("Set-Cookie", []):
            for name, cookie in http.cookies.SimpleCookie(line).items():
                self.cookies[name] = cookie
                if cookie["max-age"] == "0":
                    del self.cookies[name]
        return page

    def _next(self, page: Page) -> str | None:
        refresh = re.search(r'http-equiv="refresh" content="0; ?url=([^"]+)"', page.text)
        target = page.headers.get("Location") or (html.unescape(refresh[1]) if refresh else None)
        return urljoin(self.url, target) if target else None

    def follow(self, page: Page) -> Page:
        """Follows redirects. The provider remembers who has logged in last."""
        for _ in range(10):
            target = self._next(page)
            if target and urlsplit(target).hostname == self.provider.address[0]:
                target = self.provider.authorize(target, self.person) if self.person else None
            if not target:
                return page
            page = self.request(target)
        raise AssertionError(f"too many redirects: {self.url}")

    def get(self, url: str, node: Node | None = None) -> Page:
        return self.follow(self.request(url, node=node))

    def submit(self, form: Form, /, **edits: str) -> Page:
        return self.follow(self.request(urljoin(self.url, form.action), urlencode(dict(form.fields) | edits)))

    def begin(self, to: str = "chat") -> str:
        """Begins a login to `chat`, `account` or `console`. Returns the URL for `Provider.authorize`."""
        path = f"/sso/login?domain={self.provider.domain}"
        page = self.request(f"/console{path}" if to == "console" else f"{path}&to={to}")
        # The server may first send the browser to its public URL.
        if (target := self._next(page)) and urlsplit(target).path.endswith("/sso/login"):
            target = self._next(page := self.request(target))
        assert target, f"no redirect to the provider: {page.status} {page.text}"
        return target

    def log_in(self, person: Person, to: str = "chat", callback_node: Node | None = None) -> Page:
        """Returns the last page, also after a refusal."""
        self.person = person
        return self.get(self.provider.authorize(self.begin(to), person), callback_node)

    def ticket(self) -> str:
        """The ticket of the login to the chat that has just finished."""
        page = self.request("/sso/ticket", "")
        assert page.status == 200, page.text
        return json.loads(page.text)["ticket"]

    def device_password(self, name: str = "Phone") -> str:
        """Logs the last person in to the account page, and creates a password there."""
        assert self.person, "nobody has logged in"
        page = self.submit(self.log_in(self.person, "account").form(name=""), name=name)
        found = re.search(r"chat(-\w{4}){5}", page.text)
        assert found, page.text
        return found[0]
