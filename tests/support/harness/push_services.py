"""Strict stand-ins for Web Push, FCM and APNs over HTTP/2. They check each request against the documentation."""

import base64
import collections
import contextlib
import json
import pathlib
import re
import secrets
import socket
import threading
import time
import traceback
import urllib.parse
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

import h2.config
import h2.connection
import h2.events
import h2.exceptions
import http_ece  # type: ignore[import-untyped]
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, padding, rsa
from cryptography.hazmat.primitives.asymmetric.utils import encode_dss_signature
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, PublicFormat

from .certificates import Authority
from .compat import Self
from .node import free_address
from .wait import TIMEOUT_S, until

PORT = 8443
MAX_PAYLOAD_BYTES = 4096


def decode(text: str) -> bytes:
    return base64.urlsafe_b64decode(text + "==")


def encode(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


def verify(token: str, key: ec.EllipticCurvePublicKey | rsa.RSAPublicKey) -> tuple[Any, Any]:
    """The header and the claims of a JSON Web Token whose signature is valid."""
    header, claims, signature = map(decode, token.split("."))
    signed = token.rpartition(".")[0].encode()
    if isinstance(key, rsa.RSAPublicKey):
        assert json.loads(header)["alg"] == "RS256"
        key.verify(signature, signed, padding.PKCS1v15(), hashes.SHA256())
    else:
        assert json.loads(header)["alg"] == "ES256" and len(signature) == 64
        r, s = int.from_bytes(signature[:32], "big"), int.from_bytes(signature[32:], "big")
        key.verify(encode_dss_signature(r, s), signed, ec.ECDSA(hashes.SHA256()))
    return json.loads(header), json.loads(claims)


def to_pem(key: ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey) -> str:
    return key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()).decode()


@dataclass
class Response:
    status: int
    body: object = ""
    headers: dict[str, str] = field(default_factory=dict)


@dataclass
class Device:
    """A device that a service knows. It gives its `responses` first, and accepts afterwards. `None` never responds."""

    token: str
    responses: collections.deque[Response | None] = field(default_factory=collections.deque)
    # When each request has arrived, by the monotonic clock.
    attempts: list[float] = field(default_factory=list)
    received: collections.deque[Any] = field(default_factory=collections.deque)

    def respond(self, payload: object, success: Response) -> Response | None:
        self.attempts.append(time.monotonic())
        if self.responses:
            return self.responses.popleft()
        self.received.append(payload)
        return success

    def next(self, timeout_s: float = TIMEOUT_S) -> Any:
        """The oldest notification that the service has accepted."""
        until(lambda: len(self.received), "a notification", timeout_s)
        return self.received.popleft()


Headers = dict[str, str]


class PushServices:
    """All three services at one origin, inside of a `with` block. Its end fails if a request was invalid."""

    PROJECT, TEAM, KEY_ID, TOPIC = "chat-app", "TEAM123456", "KEY1234567", "org.example.chat"

    def __init__(self, directory: pathlib.Path) -> None:
        address, self.ca = free_address(), Authority(directory)
        self.ca.issue([address])
        self.origin, self._listener = f"https://{address}:{PORT}", socket.create_server((address, PORT))
        self._context = self.ca.server_context()
        self._context.set_alpn_protocols(["h2"])
        self.google_key, self.apple_key = rsa.generate_private_key(65537, 2048), ec.generate_private_key(ec.SECP256R1())
        self.devices: dict[str, Device] = {}
        self._browsers: dict[str, tuple[ec.EllipticCurvePrivateKey, bytes, str]] = {}
        self.access_tokens: list[str] = []
        self.provider_tokens: list[str] = []
        self.expired_tokens: set[str] = set()
        self.connections = 0
        # Release 0.6.0 sends them to every service.
        self.accepts_topics = False
        self.violations: list[str] = []

    def __enter__(self) -> Self:
        threading.Thread(target=self._accept, daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()
        assert not self.violations, self.violations[0]

    def device(self) -> Device:
        device = Device(secrets.token_hex(32))
        self.devices[device.token] = device
        return device

    def subscribe(self, server_key: str) -> tuple[Device, dict[str, str]]:
        """A browser, and the fields of its subscription."""
        device, key, auth = self.device(), ec.generate_private_key(ec.SECP256R1()), secrets.token_bytes(16)
        self._browsers[device.token] = key, auth, server_key
        point = key.public_key().public_bytes(Encoding.X962, PublicFormat.UncompressedPoint)
        return device, {"endpoint": f"{self.origin}/push/{device.token}", "p256dh": encode(point), "auth": encode(auth)}

    def service_account(self) -> str:
        """The key file that Firebase offers for download."""
        account = {"type": "service_account", "project_id": self.PROJECT, "private_key_id": "1"}
        account |= {"private_key": to_pem(self.google_key), "client_email": "push@chat-app.example"}
        return json.dumps(account | {"token_uri": f"{self.origin}/token"}, indent=2)

    def _web_push(self, token: str, headers: Headers, body: bytes) -> Response | None:
        """RFC 8030, RFC 8291 and RFC 8292, with the additional demands of Apple."""
        key, auth, server_key = self._browsers[token]
        match = re.fullmatch(r"vapid t=([\w.-]+), ?k=([\w-]+)", headers["authorization"])
        assert match and match[2] == server_key, "the subscription is for another key"
        _, claims = verify(match[1], ec.EllipticCurvePublicKey.from_encoded_point(ec.SECP256R1(), decode(server_key)))
        assert claims["aud"] == self.origin and 0 < claims["exp"] - time.time() <= 86400
        assert re.fullmatch(r"mailto:\S+@\S+|https://\S+", claims["sub"])
        assert int(headers["ttl"]) > 0 and headers["urgency"] in ("very-low", "low", "normal", "high")
        assert headers["content-encoding"] == "aes128gcm"
        assert self.accepts_topics or "topic" not in headers, "Google throttles topics, and so may an unknown service"
        payload = json.loads(http_ece.decrypt(body, private_key=key, auth_secret=auth))
        return self.devices[token].respond(payload, Response(201))

    def _oauth(self, _token: str, headers: Headers, body: bytes) -> Response:
        """RFC 7523, as Google profiles it."""
        assert headers["content-type"] == "application/x-www-form-urlencoded"
        form = dict(urllib.parse.parse_qsl(body.decode(), strict_parsing=True))
        assert form["grant_type"] == "urn:ietf:params:oauth:grant-type:jwt-bearer"
        _, claims = verify(form["assertion"], self.google_key.public_key())
        assert claims["iss"] == "push@chat-app.example" and claims["aud"] == f"{self.origin}/token"
        assert claims["scope"] == "https://www.googleapis.com/auth/firebase.messaging"
        assert abs(claims["iat"] - time.time()) < 60 and 0 < claims["exp"] - claims["iat"] <= 3600
        self.access_tokens.append(secrets.token_hex(8))
        return Response(200, {"access_token": self.access_tokens[-1], "expires_in": 3599, "token_type": "Bearer"})

    def _fcm(self, _token: str, headers: Headers, body: bytes) -> Response | None:
        access_token = headers["authorization"].removeprefix("Bearer ")
        assert access_token in self.access_tokens and headers["content-type"] == "application/json"
        if access_token in self.expired_tokens:
            return Response(
                401, {"error": {"code": 401, "message": "Invalid credentials", "status": "UNAUTHENTICATED"}}
            )
        (message,) = json.loads(body).values()
        assert set(message) <= {"token", "notification", "data", "android", "apns"}
        assert all(isinstance(value, str) for value in message["data"].values())
        assert not any(re.match("from$|message_type$|google|gcm", key) for key in message["data"])
        assert message["android"]["priority"] in ("NORMAL", "HIGH")
        assert "collapse_key" not in message["android"], "collapsible messages are throttled"
        device = self.devices.get(message["token"])
        success = Response(200, {"name": f"projects/{self.PROJECT}/messages/1"})
        return device.respond(message, success) if device else fcm_error(404, "UNREGISTERED")

    def _apns(self, token: str, headers: Headers, body: bytes) -> Response | None:
        provider_token = headers["authorization"].removeprefix("bearer ")
        header, claims = verify(provider_token, self.apple_key.public_key())
        assert header["kid"] == self.KEY_ID and claims["iss"] == self.TEAM and -60 < time.time() - claims["iat"] < 3600
        self.provider_tokens += [] if provider_token in self.provider_tokens else [provider_token]
        if provider_token in self.expired_tokens:
            return Response(403, {"reason": "ExpiredProviderToken"})
        payload, kind = json.loads(body), (headers["apns-push-type"], headers["apns-priority"])
        assert headers["apns-topic"] == self.TOPIC and headers["apns-expiration"].isdigit()
        assert kind == ("alert", "10") if "alert" in payload["aps"] else kind == ("background", "5")
        assert "alert" in payload["aps"] or payload["aps"] == {"content-available": 1}
        assert (headers["apns-expiration"] == "0") == (kind[0] == "background"), "it would replace a stored alert"
        device, success = self.devices.get(token), Response(200, headers={"apns-id": "1"})
        return device.respond(payload, success) if device else Response(400, {"reason": "BadDeviceToken"})

    def _handle(self, headers: Headers, body: bytes) -> Response | None:
        routes: dict[str, Callable[[str, Headers, bytes], Response | None]] = {
            r"/push/(\w+)": self._web_push,
            r"/(token)": self._oauth,
            rf"/v1/projects/({self.PROJECT})/messages:send": self._fcm,
            r"/3/device/([0-9a-f]+)": self._apns,
        }
        try:
            assert headers[":method"] == "POST" and len(body) <= MAX_PAYLOAD_BYTES
            for pattern, route in routes.items():
                if match := re.fullmatch(pattern, headers[":path"]):
                    return route(match[1], headers, body)
            raise AssertionError(f"unknown path {headers[':path']}")
        except Exception:
            self.violations.append(traceback.format_exc())
            return Response(400)

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                connection, _ = self._listener.accept()
                self.connections += 1
                threading.Thread(target=self._serve, args=(connection,), daemon=True).start()

    def _serve(self, tcp: socket.socket) -> None:
        http = h2.connection.H2Connection(h2.config.H2Configuration(client_side=False, header_encoding="utf-8"))
        requests: dict[int, tuple[Headers, bytearray]] = {}
        with contextlib.suppress(OSError), self._context.wrap_socket(tcp, server_side=True) as tls:
            http.initiate_connection()
            tls.sendall(http.data_to_send())
            while data := tls.recv(65536):
                for event in http.receive_data(data):
                    if isinstance(event, h2.events.RequestReceived):
                        requests[event.stream_id] = {str(key): str(value) for key, value in event.headers}, bytearray()
                    elif isinstance(event, h2.events.DataReceived):
                        requests[event.stream_id][1].extend(event.data)
                        http.acknowledge_received_data(event.flow_controlled_length, event.stream_id)
                    elif isinstance(event, h2.events.StreamEnded):
                        headers, body = requests.pop(event.stream_id)
                        if response := self._handle(headers, bytes(body)):
                            _send(http, event.stream_id, response)
                tls.sendall(http.data_to_send())


def _send(http: h2.connection.H2Connection, stream: int, response: Response) -> None:
    body = response.body if isinstance(response.body, str) else json.dumps(response.body)
    with contextlib.suppress(h2.exceptions.StreamClosedError):
        http.send_headers(stream, [(":status", str(response.status)), *response.headers.items()])
        http.send_data(stream, body.encode(), end_stream=True)


def fcm_error(status: int, code: str, message: str = "", **headers: str) -> Response:
    details = [{"@type": "type.googleapis.com/google.firebase.fcm.v1.FcmError", "errorCode": code}]
    return Response(status, {"error": {"code": status, "message": message or code, "details": details}}, headers)
