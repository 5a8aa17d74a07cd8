"""`althing init`, and the files that commands of root leave.

tests/deploy/package follows the manual with the package.
"""

import json
import os
import pathlib
import shutil
import subprocess
import tempfile

import pytest

from harness.backups import UPLOADS, upload
from harness.certificates import Authority
from harness.compat import tomllib
from harness.endpoint import Account
from harness.node import Node, binary
from harness.slix import SlixClient
from harness.sources import available
from harness.wait import TIMEOUT_S

# Nothing listens there, and no test starts a node with it.
ACME = ["--accept-terms", "--acme-directory", "https://localhost:1/dir"]
NOBODY = 65534


def althing(*words, password="secret", **options):
    command = [binary(), *map(str, words)]
    return subprocess.run(command, input=password, text=True, capture_output=True, timeout=TIMEOUT_S, **options)


def init(directory, *words, **options):
    places = ["--config", directory / "althing.toml", "--data-dir", directory / "data"]
    return althing("init", "--password-stdin", *places, *words, **options)


def test_a_special_file_is_not_replaced(tmp_path):
    os.mkfifo(file := tmp_path / "althing.toml")
    refused = init(tmp_path, "example.org", "--replace", *ACME)
    assert "not a regular file" in refused.stderr and file.is_fifo()


def test_a_container_can_repeat_it_before_each_start(tmp_path):
    file = tmp_path / "althing.toml"
    words = ["init", "--if-missing", "--random-password", "--config", file, "--data-dir", tmp_path / "data"]
    assert "a domain is required" in althing(*words).stderr and not file.exists()
    made = althing(*words, "example.org", "--backup-dir", tmp_path / "saved", *ACME)
    assert "althing user passwd admin@example.org" in made.stdout, made.stderr
    text = file.read_text()
    assert tomllib.loads(text)["backup"]["destination"] == str(tmp_path / "saved")
    assert tomllib.loads(text)["compatibility"] == {"openfire_room_fields": False}

    assert althing(*words).returncode == althing(*words, "Example.ORG").returncode == 0
    refused = althing(*words, "example.net", *ACME)
    assert refused.returncode == 1 and "is for example.org, not example.net" in refused.stderr
    assert file.read_text() == text


def test_the_administrator_logs_in_and_nothing_is_replaced_in_silence(tmp_path, run_async, monkeypatch):
    node = Node(tmp_path)
    file, own = tmp_path / "althing.toml", ["--certificate", node.certificate, "--key", "certs/server.key"]
    former = file.read_text()
    refused = init(tmp_path, "localhost", *own, cwd=tmp_path)
    assert refused.returncode == 1 and "--replace" in refused.stderr and file.read_text() == former

    made = init(tmp_path, "LocalHost", "--admin", "Kim", "--replace", *own, cwd=tmp_path)
    assert "kim@localhost: made" in made.stdout, made.stderr
    assert "certificate authority" not in made.stdout and f"althing run --config {file}" in made.stdout
    again = init(tmp_path, "localhost", "--admin", "kim", "--replace", *own, cwd=tmp_path, password="another")
    assert "keeps its password" in again.stdout
    assert (tmp_path / "althing.toml.old1").read_text() == former and (tmp_path / "althing.toml.old2").exists()

    ports = {"LISTEN__C2S": 5222, "LISTEN__C2S_TLS": 5223, "LISTEN__WEB_TLS": 5281, "LISTEN__HTTP": 5280}
    ports["PROXY65__LISTEN"] = 7777
    for key, port in {**ports, "FEDERATION__LISTEN": 5269, "FEDERATION__LISTEN_TLS": 5270}.items():
        monkeypatch.setenv(f"ALTHING__{key}", f"{node.address}:{port}")

    async def look():
        kim = await SlixClient(node, Account("kim@localhost", "secret")).log_in()
        items = await kim.plugin["xep_0030"].get_items(jid="localhost")
        await kim.log_out()
        return {str(item[0]) for item in items["disco_items"]["items"]}

    with node:
        assert run_async(look()) >= {"conference.localhost", "upload.localhost"}


def test_it_prints_records_and_ports_for_the_name_in_dns(tmp_path):
    made = init(tmp_path, "München.example.", "--email", "kim@example.org", *ACME)
    lines = [" ".join(line.split()) for line in made.stdout.splitlines()]
    assert "conference.xn--mnchen-3ya.example. CNAME xn--mnchen-3ya.example." in lines, made.stderr
    assert "80 the certificate authority" in lines and "5222, 5223 clients" in lines
    config = tomllib.loads((tmp_path / "althing.toml").read_text())
    assert config["xmpp"] == {"domains": ["münchen.example"], "admins": ["admin@münchen.example"]}
    assert config["acme"]["email"] == "kim@example.org" and config["invitations"]["enabled"]
    assert config["search"]["enabled"] and "registration" not in config
    assert config["backup"]["continuous"] and "continuous backups" in made.stdout
    assert "Files are kept for a year (upload.expiry_days), and messages for a year" in made.stdout
    assert config["web"]["chat"] and "https://xn--mnchen-3ya.example/chat/" in made.stdout
    assert althing("check-config", "--config", tmp_path / "althing.toml").stdout.endswith("can be used\n")


def test_a_script_gets_the_records_and_ports_as_json(tmp_path):
    made = json.loads(init(tmp_path, "example.org", "--json", *ACME).stdout)
    assert made["admins"] == ["admin@example.org"] and {80, 443, 5222, 5269} <= set(made["ports"])
    record = {"name": "_xmpp-client._tcp.example.org.", "type": "SRV", "value": "5 0 5222 example.org."}
    assert record in made["dns_records"] and made["previous_file"] is None
    again = json.loads(init(tmp_path, "example.org", "--json", "--replace", *ACME).stdout)
    assert again["previous_file"] == f"{made['file']}.old1"


@pytest.mark.parametrize("domain", ["192.0.2.1", "[2001:db8::1]", "my_host.example"])
def test_every_domain_that_the_server_serves_is_accepted(tmp_path, domain):
    Authority(tmp_path).issue([domain.strip("[]")])
    made = init(tmp_path, domain, "--certificate", tmp_path / "server.pem", "--key", tmp_path / "server.key")
    assert f"admin@{domain}: made" in made.stdout, made.stderr
    assert ("Add these DNS records" in made.stdout) == domain.endswith(".example")
    checked = althing("check-config", "--config", tmp_path / "althing.toml")
    assert ("gets no rooms" in checked.stdout) == domain.startswith("["), checked


def test_a_mistake_leaves_no_configuration(tmp_path):
    domains = [
        "https://a.example",
        "kim@a.example",
        "a.example:5222",
        "",
    ]
    without_certificate = ["localhost", "127.0.0.1", "[::1]", 'a".example', "*.example", "my_host.example"]
    for words, password, reason in [
        *(([domain, *ACME], "secret", "is not a domain") for domain in domains),
        *(([domain, *ACME], "secret", "no CA issues") for domain in without_certificate),
        (["a.example", *ACME[1:]], "secret", "--accept-terms"),
        (["a.example", *ACME, "--admin", "kim@b.example"], "secret", "--admin cannot be used"),
        (["a.example", "--certificate", "none.pem", "--key", "none.key"], "secret", "none.pem"),
        (["a.example", *ACME], "", "the password cannot be used"),
    ]:
        refused = init(tmp_path, *words, password=password)
        assert refused.returncode == 1 and reason in refused.stderr, (words, refused.stderr)
        assert not list(tmp_path.glob("althing.toml*"))
    assert init(tmp_path, "a.example", *ACME).returncode == 0


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_commands_of_root_leave_files_for_the_owner_of_the_directory():
    # Other users cannot enter pytest's directories.
    with tempfile.TemporaryDirectory() as name:
        home = pathlib.Path(name)
        (home / "data").mkdir()
        for directory in (home, home / "data"):
            os.chown(directory, NOBODY, NOBODY)
        key, config = home / "tls/dev/server.key", ["--config", home / "althing.toml"]
        own = ["--certificate", key.with_suffix(".pem"), "--key", key]
        assert althing("cert", "dev", "--dir", key.parent).returncode == 0

        os.chown(key, 0, 0)
        refused = init(home, "localhost", *own)
        assert refused.returncode == 1 and "chgrp" in refused.stderr and str(key) in refused.stderr
        shutil.rmtree(home / "tls")
        assert althing("cert", "dev", "--dir", key.parent).returncode == 0
        assert init(home, "localhost", *own).returncode == 0
        assert althing("user", "add", "--password-stdin", "kim@localhost", *config).returncode == 0
        assert [path for path in home.rglob("*") if path.stat().st_uid != NOBODY] == []

        os.chown(key, 0, 0)
        assert f"{key}" in althing("check-config", *config).stdout


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_root_restores_its_private_backup_for_the_owner_of_the_directory(tmp_path):
    with Node(tmp_path, UPLOADS) as old:
        file_id = upload(available(old, *old.add_user()), b"a picture").split("/")[-2]
        old.run("backup", tmp_path / "backup")
    with tempfile.TemporaryDirectory() as name:
        home = pathlib.Path(name)
        (home / "data").mkdir()
        for directory in (home, home / "data"):
            os.chown(directory, NOBODY, NOBODY)
        key = home / "tls/server.key"
        assert althing("cert", "dev", "--dir", key.parent).returncode == 0
        done = init(home, "--restore", tmp_path / "backup", "--certificate", key.with_suffix(".pem"), "--key", key)
        assert done.returncode == 0 and list(home.rglob(file_id)), done.stderr
        assert [path for path in home.rglob("*") if path.stat().st_uid != NOBODY] == []


def test_each_command_has_a_manual_page(tmp_path):
    assert althing("man", tmp_path / "man1").returncode == 0
    assert "althing\\-init(1)" in (tmp_path / "man1/althing.1").read_text()
    assert "password\\-stdin" in (tmp_path / "man1/althing-user-add.1").read_text()
