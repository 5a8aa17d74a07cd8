"""Data to back up, and the backup schedule of a node."""

import ssl
import time
import urllib.request

from .client import Client
from .node import Node, Table
from .wait import TIMEOUT_S, eventually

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
