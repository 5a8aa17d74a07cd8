"""Certificates as OpenSSL makes them for private use: self-signed, of version 1, or without an alternative name."""

import json
import socket
import ssl
import subprocess

import pytest

from harness.node import Node, free_address
from harness.postgres import PORT, SUPERUSER, Postgres, is_installed
from harness.wait import TIMEOUT_S

HOST = "db.test"
AUTHORITY = "basicConstraints=CA:TRUE"


class Files:
    """Makes NAME.crt and NAME.key in a folder."""

    def __init__(self, folder):
        self.folder = folder

    def openssl(self, words):
        subprocess.run(["openssl", *words.split()], cwd=self.folder, check=True, capture_output=True)

    def make(self, name, subject=HOST, issuer=None, extensions="", curve="P-256", days=9):
        """Without extensions, OpenSSL before 3.2 signs in version 1."""
        key = f"-newkey ec -pkeyopt ec_paramgen_curve:{curve} -nodes -keyout {name}.key"
        self.openssl(f"req -new {key} -subj /CN={subject} -out request")
        (self.folder / "extensions").write_text(extensions)
        signer = f"-CA {issuer}.crt -CAkey {issuer}.key -set_serial 2" if issuer else f"-signkey {name}.key"
        more = "-extfile extensions" if extensions else ""
        self.openssl(f"x509 -req -in request {signer} -days {days} {more} -out {name}.crt")

    def text(self, *names):
        return "".join((self.folder / name).read_text() for name in names)


@pytest.fixture(scope="module")
def files(tmp_path_factory):
    made = Files(tmp_path_factory.mktemp("certificates"))
    made.make("self", extensions=AUTHORITY)
    made.make("root", "root", extensions=AUTHORITY)
    made.make("namesake", "root", extensions=AUTHORITY)
    made.make("middle", "middle", "root", AUTHORITY)
    made.make("old", issuer="middle")
    made.make("user", SUPERUSER, "root")
    made.make("forged", issuer="user")
    made.make("expired", issuer="root", days=-1)
    made.make("client", issuer="root", extensions="extendedKeyUsage=clientAuth")
    made.make("elsewhere", issuer="root", extensions=f"{AUTHORITY}\nsubjectAltName=DNS:other.test")
    made.make("limited", "limited", "root", f"{AUTHORITY}\nnameConstraints=permitted;DNS:other.test")
    made.make("beyond", issuer="limited")
    made.make("p521", curve="P-521")
    made.openssl("pkey -in user.key -outform DER -out user.der")
    made.openssl("pkey -in user.key -aes128 -passout pass:word -out user.locked")
    return made


@pytest.fixture
def check(files, tmp_path):
    """Starts a server with a chain of certificates. Returns the failures of `althing check database` for each URL."""
    if not is_installed():
        pytest.skip("PostgreSQL is not installed: apt install postgresql")
    node, server = Node(tmp_path), Postgres(free_address(), "ssl = on", "fsync = off")

    def failures(options):
        options = options.replace("$", f"{files.folder}/")
        url = f"host={HOST} hostaddr={server.address} port={PORT} user={SUPERUSER} dbname=postgres {options}"
        node.configure(f'storage = {{ backend = "postgres", url = "{url} connect_timeout=20" }}')
        done = node.execute("check", "database", "--json", code=None)
        if not done.stdout:
            return done.stderr
        checks = json.loads(done.stdout.splitlines()[0])["checks"]
        return " ".join(check["text"] for check in checks if check["verdict"] != "ok")

    def run(chain, *urls, settings=""):
        server.stop()
        server.write("server.crt", files.text(*(f"{name}.crt" for name in chain)))
        server.write("server.key", files.text(f"{chain[0]}.key"))
        server.write("postgresql.auto.conf", f"fsync = on\n{settings}\n")
        server.start()
        return [failures(options) for options in urls]

    server.write("server.crt", files.text("self.crt"))
    server.write("server.key", files.text("self.key"))
    server.write("root.crt", files.text("root.crt"))
    run.server = server
    with server:
        yield run


def test_a_database_may_have_the_certificates_that_psql_accepts(check):
    assert check(["self"], "", "sslmode=require", "sslrootcert=$self.crt") == [""] * 3
    for version in ("TLSv1.2", "TLSv1.3"):
        settings = f"ssl_max_protocol_version = '{version}'"
        assert check(["old", "middle"], "", "sslrootcert=$root.crt", settings=settings) == [""] * 2

    check.server.write("pg_hba.conf", "hostssl all all samenet cert\n")
    keys = (f"sslcert=$user.crt sslkey=${name}" for name in ("user.key", "user.der", "user.locked", "old.key"))
    pem, der, locked, other = check(["self"], *keys, settings="ssl_ca_file = 'root.crt'")
    assert (pem, der) == ("", "") and "passphrase" in locked and "not that of" in other


def test_other_certificates_of_a_database_are_refused_with_their_cause(check):
    root = "sslrootcert=$root.crt"
    for chain, options, cause in [
        (["self"], root, "not from a trusted authority"),
        (["self"], "sslrootcert=$self.crt host=other.test", "not valid for name"),
        (["old", "middle"], "sslrootcert=$namesake.crt", "another key"),
        (["forged", "user"], root, "not from a trusted authority"),
        (["expired"], root, "expired"),
        (["client"], root, "serverAuth"),
        (["elsewhere"], root, "not valid for name"),
        (["beyond", "limited"], root, "constraints"),
        # Not plain text.
        (["p521"], "", "P-521"),
    ]:
        assert cause in check(chain, options)[0], chain


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
def test_another_server_with_a_certificate_of_version_1_is_offered_dialback(files, tmp_path, version):
    config = 'federation = { enabled = true, listen = [], listen_tls = ["{address}:5270"] }'
    with Node(tmp_path, config) as node:
        context = node.tls_context()
        context.maximum_version = version
        context.load_cert_chain(files.folder / "old.crt", files.folder / "old.key")
        tcp = socket.create_connection((node.address, 5270), TIMEOUT_S)
        with context.wrap_socket(tcp, server_hostname=node.domain) as stream:
            namespaces = "xmlns='jabber:server' xmlns:stream='http://etherx.jabber.org/streams'"
            stream.sendall(f"<stream:stream {namespaces} from='{HOST}' to='{node.domain}' version='1.0'>".encode())
            answer = b""
            while b"urn:xmpp:features:dialback" not in answer:
                assert (more := stream.recv(4096)), answer
                answer += more
