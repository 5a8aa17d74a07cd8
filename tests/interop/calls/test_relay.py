"""Calls through Debian's coturn, with the files that `althing init --calls` and `althing calls setup` write."""

import base64
import json
import pathlib
import subprocess
import urllib.parse

import pytest

from harness.client import Client
from harness.lab import install
from harness.machine import OWN, PRIVATE
from harness.wait import TIMEOUT_S
from network import ADMIN, BROWSERS, DOMAIN, OWN_V6, Network

COTURN_FILE, CONFIG = pathlib.Path("/etc/turnserver.conf"), pathlib.Path("/etc/althing/althing.toml")
SECRET_FILE = CONFIG.with_name("turn.secret")


@pytest.fixture(scope="session", autouse=True)
def packages():
    programs = {"coturn": "usr/bin/turnserver", "nftables": "usr/sbin/nft", "iproute2": "bin/ip"}
    install(programs | {name: f"usr/bin/{name}" for name in ("chromium", "firefox-esr")})


@pytest.fixture
def public(tmp_path):
    with Network.open(tmp_path, has_nat=False) as network:
        yield network


@pytest.fixture
def behind_nat(tmp_path):
    with Network.open(tmp_path, has_nat=True) as network:
        yield network


def call(network):
    """Returns how each browser reaches its relay, after both have decoded the other's video and received its audio."""
    observer = Client(network.server).open().log_in(ADMIN)
    # Two browsers have to start.
    observer.timeout_s = 4 * TIMEOUT_S
    for name in BROWSERS:
        network.althing("user", "add", f"{name}@{DOMAIN}", "--password-stdin")
    for name, peer in zip(BROWSERS, reversed(BROWSERS)):
        query = {"user": name, "password": ADMIN.password, "peer": f"{peer}@{DOMAIN}", "observer": observer.jid}
        network.start_browser(name, urllib.parse.urlencode(query))
    transports = {}
    for _ in BROWSERS:
        report = json.loads(base64.b64decode(observer.body()))
        assert "error" not in report, json.dumps(report)
        for end in ("local", "remote"):
            assert (report[end]["candidateType"], report[end]["address"]) == ("relay", OWN), report
        transports[report["user"]] = report["local"]["relayProtocol"]
    return transports


def test_browsers_call_each_other_after_init(public):
    printed = public.init("--calls")
    assert "3478" in printed and "49152 to 65535" in printed and "NAT" not in printed
    for file, group in ((COTURN_FILE, "turnserver"), (SECRET_FILE, "althing")):
        assert (file.owner(), file.group(), file.stat().st_mode & 0o777) == ("root", group, 0o640)
    public.start_coturn()
    public.start_althing()
    assert "3 ok" in public.althing("check", "calls", "--ca", public.server.authority)
    assert call(public) == {"chromium": "udp", "firefox": "udp"}


def test_calls_are_added_to_a_running_server_behind_nat(behind_nat):
    assert "althing calls setup" in behind_nat.init()
    behind_nat.start_althing()
    assert f"from {OWN} to {PRIVATE}" in behind_nat.althing("calls", "setup")
    behind_nat.start_coturn()
    assert call(behind_nat) == {"chromium": "udp", "firefox": "tcp"}


def test_the_relay_refuses_private_peers(behind_nat):
    # The domain has no address yet.
    pathlib.Path("/etc/hosts").write_text("127.0.0.1 localhost\n")
    assert "--public-address" in behind_nat.init("--calls")
    for options in (["--public-address", OWN], []):
        assert f"from {OWN} to {PRIVATE}" in behind_nat.althing("calls", "setup", *options)
    behind_nat.start_coturn()

    def permission(peer):
        """The output of coturn's own client, which sends nothing to the peer."""
        server = OWN_V6 if ":" in peer else PRIVATE
        words = ["turnutils_uclient", "-c", "-n", "0", "-W", SECRET_FILE.read_text().strip(), "-e", peer, server]
        return subprocess.run(words, capture_output=True, text=True, timeout=TIMEOUT_S).stdout

    private = "127.0.0.1 0.0.0.1 10.1.2.3 100.64.0.1 169.254.1.1 172.31.255.254 192.168.1.1 224.0.0.1 ::1 fd12:3456::1"
    private += (
        " fe80::1 fec0::1 ff02::1 ::ffff:127.0.0.1 ::ffff:192.168.1.1 64:ff9b::a01:203 2002:a01:203::1 2a00:1::99"
    )
    for peer in private.split():
        assert "error 403" in permission(peer), peer
    for peer in ("11.0.2.2", "2a00:2::2"):
        assert "tot_send_msgs" in permission(peer), peer


def test_only_the_unedited_file_of_the_package_is_replaced(public):
    original = COTURN_FILE.read_text()
    COTURN_FILE.write_text(edited := f"{original}# mine\n")
    assert "has been edited" in public.init("--calls", code=1)
    assert COTURN_FILE.read_text() == edited and not CONFIG.exists() and not SECRET_FILE.exists()
    COTURN_FILE.write_text(original)
    public.init("--calls")
    assert COTURN_FILE.with_suffix(".conf.old1").read_text() == original

    COTURN_FILE.unlink()
    public.althing("calls", "setup")
    assert COTURN_FILE.group() == "turnserver"
    COTURN_FILE.unlink()
    subprocess.run(["userdel", "--force", "turnserver"], check=True)
    assert "apt install coturn" in public.althing("calls", "setup", code=1) and not COTURN_FILE.exists()
