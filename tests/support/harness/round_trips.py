"""A proxy that counts the queries of a node to PostgreSQL. The node connects with `sslmode=disable`."""

import contextlib
import socket
import threading
from collections.abc import Iterator

from .node import free_address
from .postgres import PORT, Postgres

# Types of messages. The server answers each Query and each Sync with ReadyForQuery.
QUERY, SYNC, EXECUTE, READY = b"QSEZ"


def _read(source: socket.socket, buffer: bytearray) -> Iterator[tuple[bytes, list[int]]]:
    """Each piece of a stream, with the types of the messages that end in it."""
    with contextlib.suppress(ConnectionError):
        while data := source.recv(1 << 20):
            buffer += data
            types = []
            while len(buffer) >= 5 and len(buffer) > (length := int.from_bytes(buffer[1:5], "big")):
                types.append(buffer[0])
                del buffer[: length + 1]
            yield data, types


class CountingProxy:
    """The connection of the writer, which also has periodic work, is counted apart."""

    def __init__(self, server: Postgres) -> None:
        self.address, self._server = free_address(), server
        self.round_trips = self.statements = self.writer_round_trips = 0
        self._lock = threading.Lock()
        listener = socket.create_server((self.address, PORT))
        threading.Thread(target=self._accept, args=[listener], daemon=True).start()

    def _accept(self, listener: socket.socket) -> None:
        while True:
            threading.Thread(target=self._forward, args=[listener.accept()[0]], daemon=True).start()

    def _forward(self, client: socket.socket) -> None:
        server = socket.create_connection((self._server.address, PORT))
        unanswered, is_writer = 1, False

        def answer() -> None:
            nonlocal unanswered
            with contextlib.suppress(OSError):
                for data, types in _read(server, bytearray()):
                    with self._lock:
                        unanswered -= types.count(READY)
                    client.sendall(data)

        with client, server, contextlib.suppress(OSError):
            for end in (client, server):
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            threading.Thread(target=answer, daemon=True).start()
            # The first message has no type.
            for data, types in _read(client, bytearray(1)):
                is_writer |= b"althing_meta" in data
                requests = types.count(QUERY) + types.count(SYNC)
                with self._lock:
                    if is_writer:
                        self.writer_round_trips += requests > 0 and unanswered == 0
                    else:
                        self.round_trips += requests > 0 and unanswered == 0
                        self.statements += types.count(QUERY) + types.count(EXECUTE)
                    unanswered += requests
                server.sendall(data)
            server.shutdown(socket.SHUT_RDWR)
