"""Hides the client certificates of Prosody and ejabberd, which have no option to omit them.

The relay accepts STARTTLS with Althing's certificate, and passes the stream on to Althing's port for direct TLS.
"""

import contextlib
import select
import socket
import ssl
import threading
from collections.abc import Iterator

from harness.lab import HOSTS, Lab

TLS = "urn:ietf:params:xml:ns:xmpp-tls"
OFFER = (
    "<stream:stream xmlns='jabber:server' xmlns:stream='http://etherx.jabber.org/streams'"
    f" xmlns:db='jabber:server:dialback' id='relay' version='1.0'><stream:features><starttls xmlns='{TLS}'>"
    "<required/></starttls></stream:features>"
)


def read_tag(connection: socket.socket, start: bytes) -> None:
    """Reads until the tag that begins with `start` is complete."""
    received = b""
    while b">" not in received.partition(start)[2]:
        if not (more := connection.recv(4096)):
            raise ConnectionError("the peer has closed the connection")
        received += more


def relay(caller: socket.socket, address: str, domain: str, inward: ssl.SSLContext, outward: ssl.SSLContext) -> None:
    with contextlib.suppress(OSError), caller:
        read_tag(caller, b"<stream:stream")
        caller.sendall(OFFER.encode())
        read_tag(caller, b"<starttls")
        caller.sendall(f"<proceed xmlns='{TLS}'/>".encode())

        with (
            inward.wrap_socket(caller, server_side=True) as peer,
            outward.wrap_socket(socket.create_connection((address, 5270)), server_hostname=domain) as althing,
        ):
            while True:
                for source in select.select([peer, althing], [], [])[0]:
                    # This is more than a TLS record, so nothing stays in the library's buffer.
                    if not (data := source.recv(1 << 15)):
                        return
                    (althing if source is peer else peer).sendall(data)


@contextlib.contextmanager
def relays(lab: Lab, domain: str) -> Iterator[None]:
    """Serves port 5269 of each node of `domain`."""
    inward = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    inward.load_cert_chain(lab.certificates / f"{domain}.pem", lab.certificates / f"{domain}.key")
    outward = ssl.create_default_context(cafile=lab.issuer)

    def accept(listener: socket.socket, address: str) -> None:
        with contextlib.suppress(OSError):
            while True:
                arguments = (listener.accept()[0], address, domain, inward, outward)
                threading.Thread(target=relay, args=arguments, daemon=True).start()

    with contextlib.ExitStack() as listeners:
        for address in HOSTS[domain]:
            listener = listeners.enter_context(socket.create_server((address, 5269)))
            threading.Thread(target=accept, args=(listener, address), daemon=True).start()
            # Closing alone does not end a call of `accept`, which would keep the port.
            listeners.callback(listener.shutdown, socket.SHUT_RDWR)
        yield
