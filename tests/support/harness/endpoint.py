"""Where clients connect, and as whom."""

import contextlib
import dataclasses
import http.client
import secrets
import socket
import ssl
from collections.abc import Callable
from typing import NamedTuple

from .wait import TIMEOUT_S, eventually

DOMAIN = "localhost"


class Account(NamedTuple):
    """A bare JID with its password."""

    jid: str
    password: str

    @classmethod
    def unique(cls, prefix: str) -> "Account":
        """An account that no other test uses. It does not exist yet."""
        return cls(f"{prefix}-{secrets.token_hex(6)}@{DOMAIN}", secrets.token_hex(8))

    @property
    def user(self) -> str:
        return self.jid.partition("@")[0]

    @property
    def domain(self) -> str:
        return self.jid.partition("@")[2]


@dataclasses.dataclass(eq=False)
class Endpoint:
    """The ports of a node of any XMPP server."""

    address: str
    # The file with the CA that clients trust.
    authority: str = ""
    # The name in the certificate, and the default domain of streams.
    domain: str = DOMAIN
    c2s: int = 5222
    c2s_tls: int = 5223
    http: int = 5280
    web_tls: int = 5281
    components: int = 5347

    def connect(self, port: int, source: str | None = None) -> socket.socket:
        """Connects by TCP, from the address `source` if it is given."""
        tcp = socket.create_connection((self.address, port), TIMEOUT_S, (source, 0) if source else None)
        tcp.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return tcp

    def tls_context(self) -> ssl.SSLContext:
        return ssl.create_default_context(cafile=self.authority)

    def secure(self, tcp: socket.socket, name: str | None = None) -> ssl.SSLSocket:
        """Starts TLS, and verifies the certificate for `name` or the domain."""
        return self.tls_context().wrap_socket(tcp, server_hostname=name or self.domain)

    def get(self, path: str) -> str | None:
        """The answer of Althing's port for probes and metrics, if it is a success."""
        with contextlib.closing(http.client.HTTPConnection(self.address, self.http, timeout=TIMEOUT_S)) as connection:
            try:
                connection.request("GET", path)
                answer = connection.getresponse()
                return answer.read().decode() if answer.status == 200 else None
            except (OSError, http.client.HTTPException):
                return None

    def is_ready(self) -> bool:
        return self.get("/readyz") is not None

    def samples(self, prefix: str) -> list[float]:
        """The values of the metrics whose lines begin with `prefix`."""
        page = self.get("/metrics")
        assert page is not None, f"{self.address} serves no metrics"
        return [float(line.split()[-1]) for line in page.splitlines() if line.startswith(prefix)]

    def metric(self, series: str) -> float:
        """The value of a series, which is given with its labels."""
        values = self.samples(f"{series} ")
        assert values, f"{self.address} has no metric {series}"
        return values[0]

    def until_metric(self, series: str, is_expected: Callable[[float], bool] = bool) -> None:
        """Waits until a series exists and has the expected value, by default any but zero."""
        eventually(lambda: self.samples(f"{series} "), lambda values: values and is_expected(values[0]), series)
