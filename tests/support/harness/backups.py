"""Data to back up, and the backup schedule of a node."""

import hashlib
import io
import json
import pathlib
import signal
import ssl
import time
import urllib.request

from .client import Client
from .node import Node, Table
from .wait import TIMEOUT_S, eventually, until

UPLOADS = 'upload.url = "https://{address}:5281"\n'


def fetch(request: urllib.request.Request | str) -> bytes:
    # The certificate of a test node does not name its address.
    with urllib.request.urlopen(request, context=ssl._create_unverified_context(), timeout=TIMEOUT_S) as response:
        return bytes(response.read())


def upload(client: Client, content: bytes) -> str:
    """Uploads a file (XEP-0363), and returns its URL."""
    request = f"<request xmlns='urn:xmpp:http:upload:0' filename='file.bin' size='{len(content)}'/>"
    slot = client.ask("get", request, f"upload.{client.domain}")
    (put,), (get,) = slot.findall(".//{*}put"), slot.findall(".//{*}get")
    headers = {header.attrib["name"]: header.text or "" for header in put}
    headers["Content-Type"] = "application/octet-stream"
    fetch(urllib.request.Request(put.attrib["url"], content, headers, method="PUT"))
    return get.attrib["url"]


def soon() -> str:
    """A value for `backup.time` that is after all backups so far. If it passes before a reload, it counts as missed."""
    return time.strftime("%H:%M:%S", time.gmtime(time.time() + 2))


def runs(node: Node) -> list[Table]:
    return list(node.operate("get_backups")["runs"])


def until_backed_up(node: Node, earlier: list[Table]) -> Table:
    """Waits for a complete backup after the `earlier` ones."""
    is_done = lambda found: len(found) > len(earlier) and found[0]["status"] == "complete"
    return eventually(lambda: runs(node), is_done, "a scheduled backup")[0]


def continuous(destination: object) -> str:
    """The settings for continuous backups."""
    return f"backup.destination = '{destination}'\nbackup.continuous = true\n"


def repository(node: Node) -> Table:
    """The state and the periods of the continuous backups."""
    return dict(node.operate("get_continuous_backups")["repository"] or {})


def write_point(node: Node) -> str:
    """Backs up all changes so far, and returns the time of that point."""
    node.run("backup")
    return str(max(period["until"] or "" for period in repository(node)["periods"]))


def expire_by_the_new_date(node: Node) -> None:
    """Confirms the date of the last backup, to which the node's clock has jumped. A restart then begins an expiry."""
    today = runs(node)[0]["began"][:10]
    node.run("clock", "confirm", today)
    until(lambda: (node.directory / "data/clock").read_text().count(today) == 2, "the confirmed time is saved")
    node.end(signal.SIGTERM)
    node.start()


# The magic line and the layout.
_PREAMBLE_BYTES = 19


def _framed(content: bytes) -> bytes:
    return len(content).to_bytes(4, "big") + content


def _read_framed(file: io.BytesIO) -> bytes:
    return file.read(int.from_bytes(file.read(4), "big"))


def split_frames(content: bytes) -> list[bytes]:
    """Splits a list of frames, or of keys and values, each of which follows its length."""
    file = io.BytesIO(content)
    found = []
    while file.tell() < len(content):
        found.append(_read_framed(file))
    return found


def header_of(backup: pathlib.Path) -> Table:
    return dict(json.loads(_read_framed(io.BytesIO(backup.read_bytes()[_PREAMBLE_BYTES:]))))


def rows_of(backup: pathlib.Path) -> dict[bytes, bytes]:
    file = io.BytesIO(backup.read_bytes()[_PREAMBLE_BYTES:])
    _read_framed(file)
    content = io.BytesIO(b"".join(iter(lambda: _read_framed(file), b"")))
    return {key: _read_framed(content) for key in iter(lambda: _read_framed(content), b"")}


def accounts_and_texts(backup: pathlib.Path) -> dict[bytes, bytes]:
    """The rows of these two kinds, which a restore does not convert."""
    return {key: value for key, value in rows_of(backup).items() if key[0] in b"ac"}


def enlarge(backup: pathlib.Path, accounts: int, mib: int) -> None:
    """Rewrites a `--no-files` backup with copies of its first account, and this much of texts without an owner."""
    rows = accounts_and_texts(backup)
    key, account = min(rows.items())
    rows |= {b"%s%d\0" % (key[:-1], number): account for number in range(accounts)}
    rows |= {b"c" + number.to_bytes(16, "big"): b"\0\2\0\0%-996d" % number for number in range(mib * 1000)}
    file = io.BytesIO(backup.read_bytes())
    head = file.read(_PREAMBLE_BYTES) + _framed(_read_framed(file))
    frames = [bytearray()]
    for key, value in sorted(rows.items()):
        if len(frames[-1]) > 1_000_000:
            frames.append(bytearray())
        frames[-1] += _framed(key) + _framed(value)
    content = head + b"".join(_framed(bytes(frame)) for frame in frames) + _framed(b"") + len(rows).to_bytes(8, "big")
    backup.write_bytes(content + hashlib.sha256(content).digest())
