"""Files as editors and shells save them are read correctly, or the error names the cause."""

import pathlib
import subprocess
from collections.abc import Callable

import pytest

from harness.client import Client
from harness.endpoint import DOMAIN
from harness.node import Cluster, Node, binary
from harness.wait import TIMEOUT_S

CREDENTIALS = "AWS_ACCESS_KEY_ID=id\nAWS_SECRET_ACCESS_KEY=hidden\nAWS_ENDPOINT_URL=http://127.0.0.1:1\n"
BACKUP = "backup = { destination = 's3://backups/chat', credentials_file = 'saved' }"
COMPONENT = f"components.external = [{{ domain = 'gateway.{DOMAIN}', secret_file = 'saved' }}]"
JWT = f"[[sources.jwt]]\ndomain = '{DOMAIN}'\nissuer = 'a'\naudience = 'b'\n"
POSTGRES = "[storage]\nbackend = 'postgres'\nurl = 'host={address} user=chat sslmode=verify-full %s'\n"
# For each kind of file: a configuration that reads `saved`, and its content or a file to copy. Nothing is contacted.
FILES: dict[str, tuple[str, str | pathlib.Path]] = {
    "TLS key": ("tls.key = 'saved'", pathlib.Path("server.key")),
    "secret": (COMPONENT, "a secret of sufficient length\n"),
    "AWS credentials": (BACKUP, CREDENTIALS),
    "JWK": (JWT + "keys_file = 'saved'", f'{{"kty": "oct", "k": "{"A" * 44}"}}\n'),
    "JWT certificate": (JWT + "keys_file = 'saved'", pathlib.Path("server.pem")),
    "HTTP CA": (JWT + "keys_url = 'https://{address}/'\nca = 'saved'", pathlib.Path("ca.pem")),
    "PostgreSQL CA": (POSTGRES % "" + "ca = 'saved'", pathlib.Path("ca.pem")),
    "PostgreSQL password": (POSTGRES % "" + "ca = 'certs/ca.pem'\npassword_file = 'saved'", "password\n"),
    "PostgreSQL key": (
        POSTGRES % "sslcert={directory}/certs/server.pem sslkey={directory}/saved" + "ca = 'certs/ca.pem'",
        pathlib.Path("server.key"),
    ),
}
UTF_16 = "it is UTF-16 without a byte order mark: save the file as UTF-8"


def notepad(text: str) -> bytes:
    return text.replace("\n", "\r\n").encode("utf-8-sig")


@pytest.mark.parametrize("kind", FILES)
def test_a_byte_order_mark_selects_the_encoding(tmp_path: pathlib.Path, kind: str) -> None:
    config, content = FILES[kind]
    node = Node(tmp_path, config.replace("{directory}", str(tmp_path)))
    text = content if isinstance(content, str) else (node.ca.directory / content).read_text()
    (tmp_path / "saved").write_bytes(notepad(text))
    assert node.execute("check-config").stderr == ""
    (tmp_path / "saved").write_text(text, "utf-16")
    assert node.execute("check-config").stderr == ""


@pytest.mark.parametrize("kind", ["secret", "AWS credentials", "PostgreSQL password"])
def test_utf_16_without_a_mark_is_named(tmp_path: pathlib.Path, kind: str) -> None:
    config, text = FILES[kind]
    (tmp_path / "saved").write_text(str(text), "utf-16-le")
    assert UTF_16 in Node(tmp_path, config).run("check-config", fails=True)


@pytest.mark.parametrize("kind", ["secret", "PostgreSQL password"])
def test_a_secret_file_with_only_whitespace_is_refused(tmp_path: pathlib.Path, kind: str) -> None:
    (tmp_path / "saved").write_bytes(notepad(" \n"))
    assert "the file is empty" in Node(tmp_path, FILES[kind][0]).run("check-config", fails=True)


def test_an_empty_secret_file_of_a_plug_in_is_refused(node: Node, tmp_path: pathlib.Path) -> None:
    (tmp_path / "saved").write_bytes(notepad(" \n"))
    error = node.run("plugin", "add", "apns", "--secret-file", f"key={tmp_path / 'saved'}", fails=True)
    assert "the file is empty" in error


def test_an_oversized_file_is_refused_with_the_limit(node: Node, tmp_path: pathlib.Path) -> None:
    text = "// " + "ä" * (2 << 20)
    (tmp_path / "large.js").write_text(text)
    assert "limited to 3 MiB" in node.run("plugin", "add", tmp_path / "large.js", fails=True)
    assert "limited to 3 MiB" in node.run("announce", stdin=text, fails=True)


JOINS: dict[str, Callable[[str, str], bytes]] = {
    "two marks": lambda first, second: notepad(first) + notepad(second),
    "no final line break": lambda first, second: (first.strip() + second).encode(),
    "indented": lambda first, second: (first + second).replace("\n", "\n  ").encode(),
    "Latin-1 comment": lambda first, second: f" 0 s:L=München\n{first}# ours\n{second}".encode("latin-1"),
    "appended by PowerShell": lambda first, second: first.encode() + second.encode("utf-16-le"),
}


@pytest.mark.parametrize("join", JOINS)
def test_the_second_ca_of_a_bundle_is_trusted(tmp_path: pathlib.Path, join: str) -> None:
    node, bundle = Cluster(tmp_path).nodes[0], tmp_path / "peers/ca.pem"
    bundle.write_bytes(JOINS[join](node.ca.path.read_text(), bundle.read_text()))
    node.run("check-config")


@pytest.mark.parametrize("name", ["ca.pem", "ca.key"])
def test_a_saved_cluster_ca_still_signs(tmp_path: pathlib.Path, name: str) -> None:
    def issue(node: str) -> subprocess.CompletedProcess[str]:
        command = [binary(), "cert", "cluster", "--dir", str(tmp_path), "--name", node]
        return subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_S)

    issue("first").check_returncode()
    text = (tmp_path / name).read_text()
    (tmp_path / name).write_bytes(notepad(text))
    issue("second").check_returncode()
    (tmp_path / name).write_text(text, "utf-16")
    issue("third").check_returncode()
    assert (tmp_path / name).read_text("utf-16") == text, "the CA was replaced"


def test_a_comment_before_a_jwk_is_named(tmp_path: pathlib.Path) -> None:
    config, key = FILES["JWK"]
    (tmp_path / "saved").write_text(f"// ours\n{key}")
    assert "comments" in Node(tmp_path, config).run("check-config", fails=True)


def test_an_identity_in_utf_16_is_named(tmp_path: pathlib.Path) -> None:
    (tmp_path / "saved").write_text("# created: today\n", "utf-16-le")
    assert UTF_16 in Node(tmp_path).run("restore", "-", "--identity", tmp_path / "saved", fails=True)


def test_doubtful_credential_lines_are_named_but_not_quoted(tmp_path: pathlib.Path) -> None:
    text = CREDENTIALS.replace("hidden", "hidden # new") + "# note\nAWS_REGION=auto # R2\nAWS_SESSION_TOKEN: hidden\n"
    (tmp_path / "saved").write_text(text)
    comment, colon = Node(tmp_path, BACKUP).execute("check-config").stderr.splitlines()
    assert "saved:2" in comment and "quotes" in comment
    assert "saved:6" in colon and "NAME=value" in colon
    assert "hidden" not in comment + colon


def test_a_secret_has_no_comments(tmp_path: pathlib.Path) -> None:
    secret = "#begins like a comment\nand has \0\1 # more"
    (tmp_path / "saved").write_text(secret + "\r\n", "utf-8-sig")
    with Node(tmp_path, COMPONENT) as node:
        assert "several lines" in node.execute("check-config").stderr
        Client(node, "component", f"gateway.{DOMAIN}").handshake(secret)
