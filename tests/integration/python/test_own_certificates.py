"""Certificates and keys in the forms that other programs write, and `althing init --from` checking its own result."""

import contextlib
import http.client
import json
import os
import re
import shutil
import subprocess
import urllib.parse

import pytest

from harness.client import Client
from harness.compat import tomllib
from harness.node import Node
from harness.wait import TIMEOUT_S

LEAF = "-addext basicConstraints=CA:FALSE -addext subjectAltName=DNS:localhost"
EJABBERD = """hosts: [localhost]
certfiles: [{files}]
listen:
  - {{port: 5223, module: ejabberd_c2s, tls: true}}
  - {{port: 5443, module: ejabberd_http, tls: true, request_handlers: {{"{path}": {handler}}}}}
modules:
  mod_http_upload: {{{upload}}}
"""


def openssl(folder, words):
    # Loading the system's CA certificates would take most of each call.
    variables = os.environ | {"SSL_CERT_FILE": os.devnull}
    subprocess.run(["openssl", *words.split()], cwd=folder, env=variables, check=True, capture_output=True)


@pytest.fixture(scope="module")
def originals(tmp_path_factory):
    """A root, two intermediate CAs below it, and certificates for localhost, each as NAME.crt and NAME.key."""
    folder = tmp_path_factory.mktemp("originals")
    authority = "-addext keyUsage=keyCertSign"
    for name, issuer, curve, extensions in [
        ("root", None, "P-256", authority),
        ("upper", "root", "P-256", authority),
        ("lower", "upper", "P-256", authority),
        ("leaf", "lower", "P-256", LEAF),
        ("p384", "lower", "P-384", LEAF),
        ("public", "lower", "P-256", LEAF + " -addext authorityInfoAccess=caIssuers;URI:http://ca.test/lower.der"),
    ]:
        key = f"-newkey ec -pkeyopt ec_paramgen_curve:{curve} -nodes -keyout {name}.key"
        signer = f"-CA {issuer}.crt -CAkey {issuer}.key" if issuer else ""
        openssl(folder, f"req -x509 {key} -subj /CN={name} {signer} {extensions} -out {name}.crt")
    return folder


@pytest.fixture
def site(tmp_path, originals, monkeypatch):
    """A stopped node in a copy of these files. Its clients and this machine trust only the root."""
    shutil.copytree(originals, tmp_path, dirs_exist_ok=True)
    node = Node(tmp_path, 'tls = { certificate = "c.pem", key = "k.pem" }')
    # Prosody would find the harness's own certificate there.
    shutil.rmtree(node.ca.directory)
    node.authority = str(tmp_path / "root.crt")
    monkeypatch.setenv("SSL_CERT_FILE", node.authority)
    join(node, "c.pem", "leaf.crt lower.crt upper.crt")
    join(node, "k.pem", "leaf.key")
    return node


def join(node, name, parts):
    (node.directory / name).write_text("".join((node.directory / part).read_text() for part in parts.split()))


def migrate(node, text, *words):
    old = node.directory / ("prosody.cfg.lua" if "VirtualHost" in text else "ejabberd.yml")
    old.write_text(text)
    return node.run("init", "--from", old, "--data-dir", node.directory / "data", "--replace", *words)


def ejabberd(files="c.pem, k.pem", upload="", path="/upload", handler="mod_http_upload"):
    return EJABBERD.format(files=files, upload=upload, path=path, handler=handler)


def serve(node):
    """Moves the translated listeners to the node's own address."""
    ports = {"C2S": node.c2s, "C2S_TLS": node.c2s_tls, "WEB_TLS": 5443, "HTTP": node.http, "API": 5285}
    node.environment = {f"ALTHING__LISTEN__{key}": f"{node.address}:{port}" for key, port in ports.items()}
    node.environment["ALTHING__FEDERATION__ENABLED"] = "false"
    return node


@pytest.mark.parametrize(
    ("leaf", "conversions"),
    [
        # Java's keystores omit the public key.
        ("leaf", ["ec -in leaf.key -no_public -out short.key", "pkcs8 -topk8 -nocrypt -in short.key -out k.pem"]),
        ("p384", ["ec -in p384.key -no_public -out k.pem"]),
        ("leaf", ["ec -in leaf.key -conv_form compressed -out k.pem"]),
        ("leaf", ["x509 -in leaf.crt -addtrust serverAuth -trustout -out leaf.crt"]),
    ],
    ids=["Java", "no public key", "compressed", "trusted certificate"],
)
def test_what_openssl_reads_is_served_in_any_order(site, leaf, conversions):
    for words in conversions:
        openssl(site.directory, words)
    join(site, "c.pem", f"root.crt upper.crt {leaf}.crt lower.crt upper.crt")
    with site:
        Client(site).open()


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-be"])
def test_pem_may_be_saved_by_any_editor(site, encoding):
    join(site, "k.pem", "root.key leaf.key")
    for file in (site.directory / "c.pem", site.directory / "k.pem"):
        file.write_bytes(file.read_text().replace("\n", " \t\r\n").encode(encoding))
    assert "can be used" in site.run("check-config")


@pytest.mark.parametrize(
    ("file", "conversion"),
    [
        ("c.pem", "x509 -in leaf.crt -outform der"),
        ("c.pem", "crl2pkcs7 -nocrl -certfile leaf.crt"),
        ("c.pem", "crl2pkcs7 -nocrl -certfile leaf.crt -outform der"),
        ("k.pem", "pkey -in leaf.key -outform der"),
        ("k.pem", "ec -in leaf.key -param_enc explicit"),
        ("k.pem", "pkcs12 -export -in leaf.crt -inkey leaf.key -passout pass:"),
    ],
)
def test_the_command_in_an_error_repairs_the_file(site, file, conversion):
    openssl(site.directory, f"{conversion} -out {file}")
    error = site.run("check-config", fails=True)
    command = re.search(rf"{file}: .*?`openssl (.*?)`", error)[1]

    (site.directory / file).rename(site.directory / "OLD")
    openssl(site.directory, command.replace("NEW", file) + " -passin pass:" * ("pkcs12" in command))
    assert "can be used" in site.run("check-config")


@pytest.mark.parametrize(
    ("conversion", "cause"),
    [
        ("genrsa -out k.pem 1024", "the key is RSA with 1024 bits"),
        ("ecparam -genkey -name secp521r1 -out k.pem", "the key is on the curve P-521"),
        ("genpkey -algorithm ed448 -out k.pem", "the key is Ed448"),
        ("req -new -key leaf.key -subj /CN=localhost -out c.pem", "is a certificate request"),
    ],
)
def test_a_file_that_no_command_repairs_gets_its_true_cause(site, conversion, cause):
    openssl(site.directory, conversion)
    assert cause in site.run("check-config", fails=True)


def test_a_public_certificate_without_its_chain_gets_a_warning(site):
    join(site, "k.pem", "public.key")
    join(site, "c.pem", "public.crt")
    assert re.search("c.pem lacks its chain.* http://ca.test/lower.der", site.run("check-config"))
    join(site, "c.pem", "public.crt lower.crt upper.crt")
    assert "chain" not in site.run("check-config").replace(str(site.directory), "")


@pytest.mark.parametrize(
    "text",
    [
        ejabberd("upper.crt, leaf.key, leaf.crt, root.crt, lower.crt"),
        ejabberd("leaf.*") + "ca_file: cas.pem",
        "VirtualHost 'localhost' ssl = { certificate = 'leaf.crt', key = 'leaf.key', cafile = 'cas.pem' }",
    ],
    ids=["certfiles", "ca_file", "Prosody"],
)
def test_a_chain_in_several_files_survives_the_migration_and_a_renewal(site, text):
    join(site, "cas.pem", "root.crt upper.crt lower.crt")
    printed = migrate(site, text)
    assert "certificate ok: localhost: valid until" in printed
    with serve(site):
        Client(site).open()

    join(site, "leaf.crt", "p384.crt")
    join(site, "leaf.key", "p384.key")
    subprocess.run(re.search("Have each renewal run `(.*?)`", printed)[1], shell=True, check=True)
    with site:
        assert Client(site).open().socket.getpeercert()["subject"] == ((("commonName", "p384"),),)


def test_certbots_full_chain_is_used_in_place_of_its_parts(site):
    for name, parts in {"cert": "leaf.crt", "chain": "lower.crt upper.crt", "fullchain": "c.pem"}.items():
        join(site, f"{name}.pem", parts)
    assert "renewal of" not in migrate(site, ejabberd("cert.pem, chain.pem, k.pem"))
    assert tomllib.loads(site.config_file.read_text())["tls"]["certificate"].endswith("/fullchain.pem")


@pytest.mark.parametrize("option", ["certificates = 'tls'", "https_certificate = { [5281] = 'tls/site' }"])
def test_prosodys_directories_are_searched_without_false_notes(site, option):
    (site.directory / "tls/site").mkdir(parents=True)
    join(site, "tls/site/own.crt", "c.pem")
    join(site, "tls/site/own.key", "k.pem")
    printed = migrate(site, option + " imap_verify_certificate = false VirtualHost 'localhost'")
    assert "It is not used" not in printed and "imap_verify_certificate (prosody.cfg.lua:1)" in printed
    assert tomllib.loads(site.config_file.read_text())["tls"]["certificate"].endswith("tls/site/own.crt")


def test_a_key_that_cannot_be_migrated_is_named_with_its_cause(site):
    openssl(site.directory, "pkey -in leaf.key -aes128 -passout pass:secret -out k.pem")
    (old := site.directory / "ejabberd.yml").write_text(ejabberd())
    error = site.run("init", "--from", old, "--data-dir", site.directory / "data", "--replace", fails=True)
    assert "k.pem: the key has a passphrase" in error


@pytest.mark.parametrize(
    ("text", "note"),
    [
        (ejabberd(upload="get_url: 'https://files.localhost/get', docroot: /srv/up"), "dump --uploads /srv/up "),
        (ejabberd(upload="put_url: 'https://@HOST@:5443'", path=""), "--uploads /var/lib/ejabberd/upload "),
        (ejabberd(upload="put_url: 'https://php.localhost', external_secret: hush"), "keep that server running"),
        (ejabberd(upload="service_url: 'https://php.localhost'", handler="mod_http_api"), "Open it in the firewall"),
    ],
    ids=["get_url", "handler for all paths", "external_secret", "service_url"],
)
def test_users_share_files_after_the_migration(site, text, note):
    printed = migrate(site, text)
    assert note in printed and "ok: files go to https://localhost:5443/upload/" in printed and "hush" not in printed
    assert tomllib.loads(site.config_file.read_text())["listen"]["web_tls"] == ["0.0.0.0:5443"]

    with serve(site):
        client = Client(site).open().log_in(site.add_user())
        slot = client.ask("get", "<request xmlns='urn:xmpp:http:upload:0' filename='a' size='5'/>", "upload.localhost")
        for method, body in ("PUT", b"hello"), ("GET", None):
            part = slot.find(".//{*}" + method.lower())
            url = urllib.parse.urlsplit(part.get("url"))
            with contextlib.closing(http.client.HTTPConnection(url.netloc, timeout=TIMEOUT_S)) as connection:
                connection.sock = site.secure(site.connect(url.port), url.hostname)
                headers = {header.get("name"): header.text for header in part}
                connection.request(method, url._replace(scheme="", netloc="").geturl(), body, headers)
                content = connection.getresponse().read()
        assert content == b"hello"


@pytest.mark.parametrize(
    ("text", "step", "verdict", "words"),
    [
        (ejabberd("leaf.*"), "certificate", "warning", "lacks the chain"),
        (ejabberd(upload="put_url: 'https://up.test:5443/upload'"), "certificate", "failed", "up.test: the cert"),
        (ejabberd(upload="put_url: 'https://@HOST@/upload'"), "upload", "warning", "PUT, to https://127.0.0.1:5443"),
        (ejabberd(handler="mod_http_api"), "upload", "failed", 'Add "[::]:5443" to listen.web_tls'),
        (ejabberd(upload="put_url: 'http://@HOST@'", handler="mod_http_api"), "upload", "failed", "no HTTPS address"),
    ],
    ids=["chain", "upload host", "reverse proxy", "no listener", "plain HTTP"],
)
def test_what_will_not_work_is_said_before_the_switch(site, text, step, verdict, words):
    findings = json.loads(migrate(site, text, "--json"))["findings"]
    (problem,) = (finding for finding in findings if finding["verdict"] != "ok")
    assert (problem["step"], problem["verdict"]) == (step, verdict) and words in problem["text"] + problem["cure"]
