"""Certificates as OpenSSL makes them for private use: self-signed, of version 1, or without an alternative name."""

import contextlib
import json
import os
import socket
import socketserver
import ssl
import subprocess
import threading

import pytest

from harness.node import Node, free_address
from harness.postgres import PORT, SUPERUSER, Postgres, is_installed
from harness.wait import TIMEOUT_S

pytestmark = pytest.mark.gate

HOST = "db.test"
AUTHORITY = "basicConstraints=CA:TRUE"
NAMED = f"subjectAltName=DNS:{HOST}"


class Files:
    """Makes NAME.crt and NAME.key in a folder."""

    def __init__(self, folder):
        self.folder = folder

    def openssl(self, words):
        # Loading the system's CA certificates would take most of each call.
        command, variables = ["openssl", *words.split()], os.environ | {"SSL_CERT_FILE": os.devnull}
        return subprocess.run(command, cwd=self.folder, env=variables, check=True, capture_output=True).stdout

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
    made.make("misused", issuer="root", extensions=f"{AUTHORITY}\nkeyUsage=keyCertSign")
    made.make("any", issuer="root", extensions="extendedKeyUsage=anyExtendedKeyUsage")
    made.make("critical", issuer="root", extensions="1.2.3.4=critical,ASN1:NULL")
    made.make("addressed", issuer="root", extensions="subjectAltName=IP:192.0.2.1")
    made.make("wildcard", "*.db.test", "root")
    made.make("last", "last", extensions=f"{AUTHORITY},pathlen:0")
    made.make("deeper", "deeper", "last", AUTHORITY)
    made.make("deepest", issuer="deeper")
    made.make("first", "first")
    if b"Version: 1" not in made.openssl("x509 -in first.crt -text"):
        made.make("first", "first", extensions=AUTHORITY)
    made.make("heir", issuer="first")
    made.make("pinned", extensions=f"basicConstraints=CA:FALSE\n{NAMED}")
    made.make("other", "other.test", extensions="basicConstraints=CA:FALSE")
    made.make("usurper", issuer="other", extensions=NAMED)
    made.make("past", "past", extensions=AUTHORITY, days=-1)
    made.make("orphan", issuer="past", extensions=NAMED)
    made.make("barred", "barred", extensions=f"{AUTHORITY}\nextendedKeyUsage=codeSigning")
    made.make("unfit", issuer="barred", extensions=NAMED)
    made.make("p521", curve="P-521")
    made.openssl("pkey -in user.key -outform DER -out user.der")
    made.openssl("pkey -in user.key -aes128 -passout pass:word -out user.locked")
    return made


@pytest.fixture
def check(files, tmp_path):
    """Starts a server with a chain of certificates. Returns the failures of `althing check database` for each URL.

    psql has to come to the same verdict, unless the certificate or key is `unsupported`.
    """
    if not is_installed():
        pytest.skip("PostgreSQL is not installed: apt install postgresql")
    node, server = Node(tmp_path), Postgres(free_address(), "ssl = on", "fsync = off")

    def failures(options, unsupported):
        options = options.replace("$", f"{files.folder}/")
        url = f"host={HOST} hostaddr={server.address} port={PORT} user={SUPERUSER} dbname=postgres {options}"
        node.configure(f'storage = {{ backend = "postgres", url = "{url} connect_timeout=20" }}')
        done = node.execute("check", "database", "--json", code=None)
        checks = json.loads(done.stdout.splitlines()[0])["checks"] if done.stdout else None
        problems = [check["text"] for check in checks or [] if check["verdict"] != "ok"]
        # On a busy machine, the check also warns about latency.
        text = " ".join(problem for problem in problems if "responds in" not in problem) if checks else done.stderr
        mode = "sslmode=verify-full" if "sslrootcert" in options else ""
        psql = subprocess.run(["psql", "-Xw", "-cSELECT", f"{mode} sslpassword=word {url}"], capture_output=True)
        assert (psql.returncode == 0) == (unsupported or not text), (options, text, psql.stderr)
        return text

    def run(chain, *urls, settings="", unsupported=False):
        server.stop()
        server.write("server.crt", files.text(*(f"{name}.crt" for name in chain)))
        server.write("server.key", files.text(f"{chain[0]}.key"))
        server.write("postgresql.auto.conf", f"fsync = on\n{settings}\n")
        server.start()
        return [failures(options, unsupported) for options in urls]

    server.write("server.crt", files.text("self.crt"))
    server.write("server.key", files.text("self.key"))
    server.write("root.crt", files.text("root.crt"))
    run.server = server
    with server:
        yield run


@pytest.mark.slow
def test_a_database_may_have_the_certificates_that_psql_accepts(check):
    assert check(["self"], "", "sslmode=require", "sslrootcert=$self.crt") == [""] * 3
    for version in ("TLSv1.2", "TLSv1.3"):
        settings = f"ssl_max_protocol_version = '{version}'"
        assert check(["old", "middle"], "", "sslrootcert=$root.crt", settings=settings) == [""] * 2
    for name, authority in [("pinned", "pinned"), ("heir", "first"), ("addressed", "root")]:
        assert check([name], f"sslrootcert=${authority}.crt") == [""], name
    hosts = (f"sslrootcert=$root.crt host={host}" for host in (f"a.{HOST}", f"a.b.{HOST}", HOST))
    assert [not text for text in check(["wildcard"], *hosts)] == [True, False, False]

    check.server.write("pg_hba.conf", "hostssl all all samenet cert\n")
    keys = (f"sslcert=$user.crt sslkey=${name}" for name in ("user.key", "user.der", "old.key"))
    settings = "ssl_ca_file = 'root.crt'"
    pem, der, other = check(["self"], *keys, settings=settings)
    assert (pem, der) == ("", "") and "does not match" in other
    locked = "sslcert=$user.crt sslkey=$user.locked"
    assert "passphrase" in check(["self"], locked, settings=settings, unsupported=True)[0]


@pytest.mark.slow
def test_other_certificates_of_a_database_are_refused_with_their_cause(check):
    root = "sslrootcert=$root.crt"
    for chain, options, cause in [
        (["self"], root, "not from a trusted CA"),
        (["self"], "sslrootcert=$self.crt host=other.test", "not valid for name"),
        (["old", "middle"], "sslrootcert=$namesake.crt", "the trusted CA's key"),
        (["forged", "user"], root, "may not issue"),
        (["usurper"], "sslrootcert=$other.crt", "may not issue"),
        (["deepest", "deeper"], "sslrootcert=$last.crt", "may not issue"),
        (["orphan"], "sslrootcert=$past.crt", "expired"),
        (["misused"], root, "keyUsage"),
        (["any"], root, "serverAuth"),
        (["critical"], root, "Critical"),
        (["expired"], root, "expired"),
        (["client"], root, "serverAuth"),
        (["elsewhere"], root, "not valid for name"),
        (["beyond", "limited"], root, "constraints"),
    ]:
        assert cause in check(chain, options)[0], chain
    # Not plain text.
    assert "P-521" in check(["p521"], "", unsupported=True)[0]


def is_accepted(files):
    """Whether a node that trusts ca.pem begins to log in at a PostgreSQL port that presents chain.pem."""
    context, logins = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), []
    context.load_cert_chain(files.folder / "chain.pem", files.folder / "leaf.key")

    def serve(connection, *_):
        with contextlib.suppress(OSError):
            connection.recv(8)
            connection.sendall(b"S")
            with context.wrap_socket(connection, server_side=True) as stream:
                logins.append(b"user" in stream.recv(1000))
                error = b"SFATAL\0C28P01\0Mno\0\0"
                stream.sendall(b"E" + (len(error) + 4).to_bytes(4, "big") + error)

    with socketserver.TCPServer(("127.0.0.1", 0), serve) as server:
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        url = f"host={HOST} hostaddr=127.0.0.1 port={server.server_address[1]} user=chat dbname=chat"
        url += f" sslmode=verify-full sslrootcert={files.folder}/ca.pem connect_timeout=20"
        node = Node(files.folder / "node", f'storage = {{ backend = "postgres", url = "{url}" }}')
        node.execute("check", "database", code=None)
        server.shutdown()
    return any(logins)


def verdicts(files, trusted="root", sent="leaf middle", expired=None, **changes):
    """Whether OpenSSL and a node accept a chain of three certificates, with these additional extensions."""
    for name, issuer in [("root", None), ("middle", "root"), ("leaf", "middle")]:
        subject, usual = (HOST, NAMED) if name == "leaf" else (name, AUTHORITY)
        files.make(name, subject, issuer, f"{usual}\n{changes.get(name, '')}", days=-1 if name == expired else 9)
    for file, names in [("ca.pem", trusted), ("chain.pem", sent)]:
        (files.folder / file).write_text(files.text(*(f"{name}.crt" for name in names.split())))
    verify = f"openssl verify -purpose sslserver -verify_hostname {HOST} -trusted ca.pem -untrusted chain.pem leaf.crt"
    return subprocess.run(verify.split(), cwd=files.folder, capture_output=True).returncode == 0, is_accepted(files)


@pytest.mark.parametrize(
    ("is_valid", "chain"),
    [
        (True, {"root": f"{AUTHORITY},pathlen:1\ncertificatePolicies=critical,1.2.3"}),
        (True, {"trusted": "middle root", "sent": "leaf", "root": f"nameConstraints=critical,permitted;DNS:{HOST}"}),
        (True, {"trusted": "root middle", "sent": "leaf", "leaf": AUTHORITY}),
        (False, {"middle": "keyUsage=digitalSignature"}),
        (False, {"root": f"{AUTHORITY},pathlen:0"}),
        (False, {"root": "extendedKeyUsage=clientAuth"}),
        (False, {"root": "1.2.3.4=critical,ASN1:NULL"}),
        (False, {"leaf": "keyUsage=cRLSign"}),
        (False, {"leaf": "nsCertType=client"}),
        (False, {"trusted": "root middle", "expired": "root"}),
        (False, {"trusted": "middle root", "root": "nameConstraints=critical,permitted;DNS:other.test"}),
    ],
)
def test_the_limits_in_a_chain_apply_as_in_openssl(tmp_path, is_valid, chain):
    assert verdicts(Files(tmp_path), **chain) == (is_valid, is_valid)


@pytest.mark.parametrize("trusted", ["middle", "leaf"])
def test_unlike_in_openssl_a_chain_need_not_reach_its_root(tmp_path, trusted):
    assert verdicts(Files(tmp_path), trusted) == (False, True)


def features(node, files, name, version=ssl.TLSVersion.TLSv1_3, domain=HOST):
    """What the node offers to another server that has this certificate."""
    context = node.tls_context()
    context.maximum_version = version
    context.load_cert_chain(files.folder / f"{name}.crt", files.folder / f"{name}.key")
    tcp = socket.create_connection((node.address, 5270), TIMEOUT_S)
    with context.wrap_socket(tcp, server_hostname=node.domain) as stream:
        namespaces = "xmlns='jabber:server' xmlns:stream='http://etherx.jabber.org/streams'"
        stream.sendall(f"<stream:stream {namespaces} from='{domain}' to='{node.domain}' version='1.0'>".encode())
        answer = b""
        while b"</stream:features>" not in answer and (more := stream.recv(4096)):
            answer += more
        return answer.decode()


def test_another_server_proves_its_domain_by_a_private_certificate_only_if_that_is_trusted(files, tmp_path):
    (tmp_path / "partners.pem").write_text(files.text("first.crt", "self.crt", "other.crt", "past.crt", "barred.crt"))
    config = 'federation = { enabled = true, listen = [], listen_tls = ["{address}:5270"], ca = "partners.pem" }'
    with Node(tmp_path, config) as node:
        for version in (ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3):
            offer = features(node, files, "old", version)
            assert "urn:xmpp:features:dialback" in offer and "EXTERNAL" not in offer
        for name, domain, is_proven in [
            ("self", HOST, True),
            ("heir", HOST, True),
            ("other", "other.test", True),
            ("self", "other.test", False),
            ("usurper", HOST, False),
            ("orphan", HOST, False),
            ("unfit", HOST, False),
        ]:
            assert ("EXTERNAL" in features(node, files, name, domain=domain)) == is_proven, (name, domain)
