"""A small LDAP server (RFC 4511) with the habits of Active Directory: short pages, and long attributes in ranges."""

import socketserver
import threading
import uuid
from collections.abc import Iterator

BASE = "dc=example,dc=org"
PAGE_ENTRIES, RANGE_VALUES = 3, 2
PAGING = b"1.2.840.113556.1.4.319"
Attributes = dict[str, list[bytes]]


def tagged(tag: int, *parts: bytes) -> bytes:
    content = b"".join(parts)
    return bytes([tag, 0x84]) + len(content).to_bytes(4, "big") + content


def split(data: bytes) -> list[tuple[int, bytes]]:
    """The tags and contents of a sequence in BER."""
    parts = []
    while data:
        start = 2 + (data[1] - 0x80 if data[1] > 0x80 else 0)
        end = start + (int.from_bytes(data[2:start], "big") if data[1] > 0x80 else data[1])
        parts.append((data[0], data[start:end]))
        data = data[end:]
    return parts


def matches(tag: int, content: bytes, entry: Attributes) -> bool:
    """Evaluates a filter of conjunctions, disjunctions, equality and presence."""
    if tag == 0x87:
        return bool(entry.get(content.decode().lower()))
    if tag == 0xA3:
        (_, name), (_, value) = split(content)
        return value.lower() in [own.lower() for own in entry.get(name.decode().lower(), [])]
    return {0xA0: all, 0xA1: any}[tag](matches(*part, entry) for part in split(content))


def encode_attribute(entry: Attributes, wanted: str) -> bytes:
    name, _, start = wanted.lower().removesuffix("-*").partition(";range=")
    first = int(start or 0)
    values = entry.get(name, [])[first:]
    if name == "member" and (first or len(values) > RANGE_VALUES):
        name += f";range={first}-{first + RANGE_VALUES - 1 if len(values) > RANGE_VALUES else '*'}"
        values = values[:RANGE_VALUES]
    encoded = tagged(0x31, *(tagged(4, value) for value in values))
    return tagged(0x30, tagged(4, name.encode()), encoded) if values else b""


def result(tag: int, code: int) -> bytes:
    return tagged(tag, tagged(0x0A, bytes([code])), tagged(4), tagged(4))


class Handler(socketserver.StreamRequestHandler):
    server: "MockDirectory"

    def handle(self) -> None:
        while (head := self.rfile.read(2)) and not self.server.is_down:
            length = int.from_bytes(self.rfile.read(head[1] - 0x80), "big") if head[1] > 0x80 else head[1]
            (_, number), (tag, request), *controls = split(self.rfile.read(length))
            if tag not in (0x60, 0x63):
                return
            answers = self.bind(request) if tag == 0x60 else self.search(request, controls)
            self.wfile.write(b"".join(tagged(0x30, tagged(2, number), answer) for answer in answers))

    def bind(self, request: bytes) -> Iterator[bytes]:
        _, (_, dn), (_, password) = split(request)
        self.server.passwords.append(password.decode())
        yield result(0x61, 0 if password in self.server.entries[dn.decode()]["userpassword"] else 49)

    def search(self, request: bytes, controls: list[tuple[int, bytes]]) -> Iterator[bytes]:
        (_, base), (_, scope), *_, condition, (_, wanted) = split(request)
        found = [
            (dn, entry)
            for dn, entry in list(self.server.entries.items())
            if (dn.endswith(base.decode()) if scope[0] else dn == base.decode()) and matches(*condition, entry)
        ]
        paging = b""
        if controls:
            value = split(split(controls[0][1])[0][1])[-1][1]
            (_, size), (_, cookie) = split(split(value)[0][1])
            if int.from_bytes(size, "big") > self.server.page_limit:
                yield result(0x65, 11)
                return
            first = int(cookie or 0)
            if first and self.server.has_one_page:
                yield result(0x65, 4)
                return
            cookie = str(first + PAGE_ENTRIES).encode() if len(found) > first + PAGE_ENTRIES else b""
            found = [pair for pair in found[first : first + PAGE_ENTRIES] if pair[0] not in self.server.unlisted]
            value = tagged(0x30, tagged(2, b"\0"), tagged(4, cookie))
            paging = tagged(0xA0, tagged(0x30, tagged(4, PAGING), tagged(4, value)))
        for dn, entry in found:
            attributes = (encode_attribute(entry, name.decode()) for _, name in split(wanted))
            yield tagged(0x64, tagged(4, dn.encode()), tagged(0x30, *attributes))
        yield result(0x65, 0) + paging


class MockDirectory(socketserver.ThreadingTCPServer):
    """It serves on loopback until `shutdown`, and has the methods of `directory_story.Directory`."""

    daemon_threads = True

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.entries: dict[str, Attributes] = {}
        # All passwords that it was asked about, and the entries that searches in pages miss.
        self.passwords: list[str] = []
        self.unlisted: set[str] = set()
        # Whether it closes each connection, and whether it refuses the second page of each search.
        self.is_down = self.has_one_page = False
        # As in OpenLDAP, a request for a larger page fails.
        self.page_limit = 1000
        self.source = {"servers": [f"ldap://127.0.0.1:{self.server_address[1]}"], "starttls": False, "base": BASE}
        threading.Thread(target=self.serve_forever, args=[0.05], daemon=True).start()

    def user_dn(self, name: str) -> str:
        return f"cn=Doe\\, {name},{BASE}"

    def group_dn(self, name: str) -> str:
        return f"cn={name},{BASE}"

    def add_user(self, name: str, password: str) -> None:
        self.entries[self.user_dn(name)] = {"objectguid": [uuid.uuid4().bytes]}
        self.change(self.user_dn(name), objectClass=["person"], uid=[name], userPassword=[password])

    def add_group(self, name: str) -> None:
        self.entries[self.group_dn(name)] = {}
        self.change(self.group_dn(name), objectClass=["group"], cn=[name])

    def change(self, dn: str, **attributes: list[str] | list[bytes]) -> None:
        for name, values in (attributes | {"uSNChanged": [uuid.uuid4().hex]}).items():
            self.entries[dn][name.lower()] = [value.encode() if isinstance(value, str) else value for value in values]

    def lock(self, name: str, is_locked: bool) -> None:
        self.change(self.user_dn(name), userAccountControl=["514" if is_locked else "512"])

    def delete(self, dn: str) -> None:
        del self.entries[dn]
