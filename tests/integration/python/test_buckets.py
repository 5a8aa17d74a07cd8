"""Backups and uploads in a bucket that is as strict and unreliable as real ones. Test ids name public bug reports."""

import base64
import contextlib
import json
import pathlib
import socket
import socketserver
import threading
from collections.abc import Iterator

import pytest

from harness.backups import UPLOADS, upload
from harness.node import Node
from harness.s3 import DENIED, Response, StrictBucket, error, upload_config, variables
from harness.sources import available

pytestmark = pytest.mark.gate

PREFIX = "s3://backups/chat"
LOST = Response(0, is_applied=True)


@pytest.fixture
def bucket(monkeypatch: pytest.MonkeyPatch) -> Iterator[StrictBucket]:
    with StrictBucket() as server:
        for name, value in variables(server.url).items():
            monkeypatch.setenv(name, value)
        yield server


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    with Node(tmp_path_factory.mktemp("node")) as running:
        yield running


def rotate(node: Node, bucket: StrictBucket) -> str:
    """Replaces three old backups with a new one, and returns its URL."""
    file = node.directory / "old.backup"
    if not file.exists():
        node.run("backup", file)
    bucket.objects |= {f"chat/althing-2000010{day}T000000Z.backup": file.read_bytes() for day in (1, 2, 3)}
    node.run("backup", "--keep", 1, PREFIX)
    (key,) = bucket.objects
    assert "althing-2000" not in key and not bucket.uploads
    return f"s3://backups/{key}"


TRANSIENT = {
    "lost completion, minio 13318": ("complete", [LOST]),
    "gateway timeout after completion, leofs 736": (
        "complete",
        [Response(504, is_applied=True), error(400, "InvalidPart")],
    ),
    "200 with an error, aws-sdk-java 538": ("complete", [error(200, "InternalError")]),
    "only padding, minio-go 413": ("complete", [Response(body="  \n ")]),
    "upload unknown at completion, smart_open 628": ("complete", [error(404, "NoSuchUpload")]),
    "upload unknown for a part, aws-cli 987": ("part", [error(404, "NoSuchUpload")]),
    "timeout as 400, osparc-simcore 3531": ("part", [error(400, "RequestTimeout")]),
    "failed start, EvaporateJS 107": ("create", [error(500, "InternalError")]),
    "part damaged in transit": ("part", [error(400, "BadDigest")]),
    "part throttled with 200": ("part", [error(200, "SlowDown")]),
    "lost response to a part": ("part", [LOST]),
    "404 for a repeated deletion, taskcluster 4039": ("delete", [LOST]),
}


@pytest.mark.parametrize("case", TRANSIENT)
def test_a_transient_fault_does_not_fail_a_backup(node: Node, bucket: StrictBucket, case: str) -> None:
    operation, responses = TRANSIENT[case]
    bucket.faults[operation] = list(responses)
    rotate(node, bucket)
    assert not bucket.faults[operation]


DIALECTS = {
    "padding before the declaration, minio 2041": ("prolog", ' \n <?xml version="1.0" encoding="UTF-8"?>'),
    "byte order mark": ("prolog", "\ufeff<?xml version='1.0' encoding='utf-8' standalone='no'?>\n  "),
    "no continuation token, minio-go 1704": ("paging", "marker"),
    "token on the last page, rust-s3 92": ("paging", "endless token"),
    "StringLike on the prefix, aws-cli 1480": ("listable", "chat/*"),
    "StringEquals on the prefix, libs3 111": ("listable", "chat/"),
}


@pytest.mark.quick
@pytest.mark.parametrize("case", DIALECTS)
def test_backups_are_rotated_listed_and_read(node: Node, bucket: StrictBucket, case: str) -> None:
    setattr(bucket, *DIALECTS[case])
    assert "there is no backup" in node.run("restore", PREFIX, fails=True)
    url = rotate(node, bucket)
    for wrong in (PREFIX, f"{PREFIX}/missing"):
        assert url in node.run("restore", wrong, fails=True)
    node.run("restore", "--check", url)
    assert "ListBucket failed" in node.run("restore", "s3://backups/other", fails=True)


def test_a_listing_that_cannot_continue_is_an_error(node: Node, bucket: StrictBucket) -> None:
    bucket.paging, bucket.objects = "none", {"chat/a": b"", "chat/b": b""}
    assert "lists only some objects" in node.run("restore", PREFIX, fails=True)


REFUSALS = {
    "escaped text": ("part", error(403, "AccessDenied", "no &apos;kms:Decrypt&#39;\n here"), "no 'kms:Decrypt' here"),
    "reason in Details, s3cmd 1222": (
        "create",
        error(400, "InvalidArgument", "No.", "<Details>Why</Details>"),
        "No. Why",
    ),
    "padded 200 with an error, bun 37194": ("complete", error(200, "InvalidPart", "part 1 is gone"), "part 1 is gone"),
    "short body, wal-g 583": ("part", error(400, "InvalidRequest", "body too small"), "body too small"),
    "404 for a listing, doris 60195": ("list", error(404, "NoSuchKey", "no such key"), "ListBucket failed"),
    "other region": ("list", error(301, "PermanentRedirect", "", "<Endpoint>s3.example</Endpoint>"), "s3.example"),
    "proxy limit": (
        "part",
        Response(413, "<html><title>Too big</title><hr></html>"),
        'Too big"; raise the request size',
    ),
    "quoted URL": ("part", Response(403, "\x1b[2Jblocked /a?X-Amz-Signature=SECRET"), "blocked [hidden]"),
    "quoted token": ("list", error(400, "ExpiredToken", "too old", "<Token-0>SECRET</Token-0>"), "too old"),
    "long text": ("part", Response(400, "größer " * 9_000), "größer"),
}


@pytest.mark.parametrize("case", REFUSALS)
def test_a_refusal_gives_its_reason_and_leaves_nothing(node: Node, bucket: StrictBucket, case: str) -> None:
    operation, response, reason = REFUSALS[case]
    bucket.faults = {operation: [response], "abort": [LOST]}
    output = node.run("backup", PREFIX, fails=True)
    assert reason in output and len(output) < 1_000
    assert not any(text in output for text in ("SECRET", "\x1b", "may stay"))
    assert not bucket.objects and not bucket.uploads


def test_parts_that_cannot_be_deleted_are_reported(node: Node, bucket: StrictBucket) -> None:
    bucket.faults = {"part": [DENIED], "abort": [DENIED]}
    output = node.run("backup", PREFIX, fails=True)
    assert "PutObject failed" in output and "may stay in the bucket (AbortMultipartUpload failed" in output


def varint(number: int) -> bytes:
    """The bincode encoding of a number above 65,535."""
    return b"\xfc" + number.to_bytes(4, "little") if number < 1 << 32 else b"\xfd" + number.to_bytes(8, "little")


def replace_number(rows: bytes, old: int, new: int) -> bytes:
    """Edits the keys and values in the rows of a backup, each of which follows its length."""
    edited = b""
    while rows:
        end = 4 + int.from_bytes(rows[:4], "big")
        field, rows = rows[4:end].replace(varint(old), varint(new)), rows[end:]
        edited += len(field).to_bytes(4, "big") + field
    return edited


@contextlib.contextmanager
def exaggerating_socket(node: Node, real: int, claimed: int) -> Iterator[str]:
    """An admin socket proxy. The file of `real` bytes has `claimed` bytes, and is deleted before it is copied."""

    class Proxy(socketserver.StreamRequestHandler):
        def handle(self) -> None:
            with socket.socket(socket.AF_UNIX) as server, server.makefile("rb") as responses:
                server.connect(str(node.directory / "data/admin.sock"))
                for line in self.rfile:
                    response = {"answer": "backup_file_absent.1", "absence": "deleted"}
                    if json.loads(line).get("file", {}).get("size") != claimed:
                        server.sendall(line)
                        response = json.loads(responses.readline())
                    if "rows" in response:
                        rows = replace_number(base64.b64decode(response["rows"]), real, claimed)
                        response["rows"] = base64.b64encode(rows).decode()
                    self.wfile.write(json.dumps(response).encode() + b"\n")

    path = node.directory / "proxy.sock"
    with socketserver.ThreadingUnixStreamServer(str(path), Proxy) as proxy:
        threading.Thread(target=proxy.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield str(path)
        finally:
            proxy.shutdown()
            path.unlink()


@pytest.mark.slow
def test_a_large_backup_has_equal_parts_of_which_1000_are_enough(tmp_path: pathlib.Path, bucket: StrictBucket) -> None:
    """See opendal 2904 for R2, rclone 4159 for Scaleway, and s3cmd 1436 for Object Lock."""
    marked, claimed = 2_123_457, 8 << 30
    with Node(tmp_path, UPLOADS) as node:
        client = available(node, *node.add_user())
        for size in (marked, 23 << 20):
            upload(client, bytes(size))
        with exaggerating_socket(node, marked, 2 << 40) as path:
            assert "too large" in node.run("backup", "--socket", path, PREFIX, fails=True)
            assert "part" not in bucket.operations
            node.run("backup", "--socket", path, "--no-files", PREFIX)
        with exaggerating_socket(node, marked, claimed) as path:
            node.run("backup", "--socket", path, PREFIX)
            assert not bucket.uploads
            # The upload also starts over if the key may not abort the first attempt.
            bucket.faults = {"abort": [DENIED]}
            node.run("backup", "--socket", path, PREFIX)
            assert not bucket.faults["abort"]
    first, second, _ = bucket.part_sizes
    assert first == second and 1_000 * first > claimed


def test_the_upload_check_quotes_the_bucket(tmp_path: pathlib.Path, bucket: StrictBucket) -> None:
    config = 'upload.url = "http://{address}:5282"\nlisten.web = ["{address}:5282"]\n'
    with Node(tmp_path, config + upload_config(f"{bucket.url}/backups/chat", tmp_path)) as node:
        node.run("check", "upload")
        for operation in ("put", "get"):
            bucket.faults = {operation: [error(403, "AccessDenied", "kms:Decrypt")]}
            output = node.execute("check", "upload", code=1).stdout
            assert "kms:Decrypt" in output and "proxy" not in output
