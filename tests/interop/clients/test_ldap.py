"""Accounts from Debian's OpenLDAP, on three nodes. `tests/interop/clients/run ldap` installs it and runs this file."""

import base64
import contextlib
import re
import signal
import socket
import subprocess
import threading
import time
import uuid

import pytest

from harness.certificates import Authority
from harness.endpoint import DOMAIN, Account
from harness.node import Cluster
from harness.sources import attempt, attempt_token, available, begin_plain, domains, failing_step, get_token, stream_to
from harness.wait import TIMEOUT_S
from harness.xmpp import outcome

BASE, SERVICE_PASSWORD = "dc=example,dc=org", "of the service account"
PASSWORD = " pass-word:\u20ac(*)\\\u00a0"
STAFF, MAIL, OTHER = (f"{label}.{DOMAIN}" for label in ("staff", "mail", "other"))
TEMPORARY, WRONG = "internal-server-error", "not-authorized"
# Relative name -> values of uid.
PEOPLE = {
    "cn=Alice": ["alice"],
    "cn=Bob": ["uBob"],
    "cn=Doe\\, Jos\u00e9 (Sales)": ["jos\u00e9"],
    "cn=Two names": ["first", "second"],
    "cn=Signs": ["a*(b)\\c"],
    "cn=Twin 1": ["twin"],
    "cn=Twin 2": ["Twin"],
    "cn=Space": ["carol "],
    "cn=Wide": ["\uff44ave"],
    "cn=Former": ["former"],
    "cn=No password": ["locked"],
    "cn=New": ["new"],
}


def entry(dn, **attributes):
    pairs = [("dn", dn), *((key, value) for key, values in attributes.items() for value in values)]
    return "".join(f"{key}:: {base64.b64encode(value.encode()).decode()}\n" for key, value in pairs) + "\n"


def entries():
    yield entry(BASE, objectClass=["dcObject", "organization"], o=["Example"], dc=["example"])
    yield entry(f"cn=chat,{BASE}", objectClass=["person"], cn=["chat"], sn=["chat"], userPassword=[SERVICE_PASSWORD])
    # Each search below the base gets a reference, as from Active Directory. Nothing listens there.
    elsewhere = [f"ldap://127.0.0.1:1/ou=zones,{BASE}"]
    yield entry(f"ou=zones,{BASE}", objectClass=["referral", "extensibleObject"], ou=["zones"], ref=elsewhere)
    for name, uids in PEOPLE.items():
        yield entry(
            f"{name},{BASE}",
            objectClass=["inetOrgPerson"],
            cn=[name[3:].replace("\\", "")],
            # Replicas have the same ids.
            entryUUID=[str(uuid.uuid5(uuid.NAMESPACE_X500, name))],
            sn=["Person"],
            uid=uids,
            mail=[f"Alice@{MAIL}", "ceo@example.org"] if uids == ["alice"] else [],
            employeeType=["former" if uids == ["former"] else "staff"],
            userPassword=[] if uids == ["locked"] else [PASSWORD],
        )


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as probe:
        return probe.getsockname()[1]


class Slapd:
    """A directory in `folder`. It serves searches only after a bind, and accepts binds without a password."""

    def __init__(self, folder, certificates):
        (folder / "data").mkdir(parents=True)
        self.config, self.ports, self.process = folder / "slapd.conf", (free_port(), free_port()), None
        self.ldap, self.ldaps = f"ldap://localhost:{self.ports[0]}", f"ldaps://localhost:{self.ports[1]}"
        lines = [
            *(f"include /etc/ldap/schema/{name}.schema" for name in ("core", "cosine", "inetorgperson")),
            "modulepath /usr/lib/ldap",
            "moduleload back_mdb",
            "allow bind_anon_dn",
            f"TLSCertificateFile {certificates}/server.pem",
            f"TLSCertificateKeyFile {certificates}/server.key",
            "database mdb",
            f"suffix {BASE}",
            f"directory {folder}/data",
            "dbnosync",
            "access to attrs=userPassword by * auth",
            f'access to * by dn="cn=chat,{BASE}" read by * auth',
        ]
        self.config.write_text("\n".join(lines) + "\n")
        subprocess.run(["/usr/sbin/slapadd", "-f", self.config], input="".join(entries()), text=True, check=True)

    def start(self):
        urls = f"{self.ldap} {self.ldaps}".replace("localhost", "127.0.0.1")
        self.process = subprocess.Popen(["/usr/sbin/slapd", "-f", self.config, "-h", urls, "-d", "0"])
        deadline = time.monotonic() + TIMEOUT_S
        while True:
            assert self.process.poll() is None and time.monotonic() < deadline, "slapd does not start"
            with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", self.ports[1])):
                return
            time.sleep(0.02)

    def end(self):
        if self.process:
            self.process.kill()
            self.process.wait()


def table(cluster, domain, *urls, **changes):
    """A source in TOML. A key that is None is left out."""
    keys = {
        "domain": domain,
        "servers": list(urls),
        "base": BASE,
        "ca": str(cluster.certificates / "ca.pem"),
        "bind_dn": f"cn=chat,{BASE}",
        "bind_password_file": "ldap.secret",
        **changes,
    }
    lines = [
        f"{key} = {'false' if value is False else repr(value)}" for key, value in keys.items() if value is not None
    ]
    return "\n".join(["[[sources.ldap]]", *lines, ""])


def set_sources(cluster, node, more="", timeout_s=20):
    one, two = cluster.slapds
    staff = table(cluster, STAFF, one.ldap, two.ldaps, filter="(employeeType=staff)")
    mail = table(cluster, MAIL, two.ldaps, name_attribute="MAIL")
    node.configure(f"[sources]\ntimeout_s = {timeout_s}\n{staff}{mail}{more}")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    folder = tmp_path_factory.mktemp("ldap")
    cluster = Cluster(folder, domains(STAFF, MAIL, OTHER))
    cluster.certificates = folder / "certs"
    Authority(cluster.certificates).issue(["localhost"])
    cluster.slapds = [Slapd(folder / name, cluster.certificates) for name in ("one", "two")]
    try:
        for slapd in cluster.slapds:
            slapd.start()
        for node in cluster.nodes:
            (node.directory / "ldap.secret").write_text(SERVICE_PASSWORD + "\n")
            set_sources(cluster, node)
        cluster.start()
        yield cluster
    finally:
        for server in (cluster, *cluster.slapds):
            server.end()
    assert not any(secret in node.log for node in cluster.nodes for secret in ("pass-word", SERVICE_PASSWORD))


def test_users_log_in_on_any_node_and_chat(cluster):
    first, second, third = cluster.nodes
    assert {name for name in stream_to(first, STAFF).mechanisms() if not name.startswith("HT-")} == {"PLAIN"}
    at_once = [begin_plain(node, f"alice@{STAFF}", PASSWORD) for node in cluster.nodes]
    assert [login.result() for login in at_once] == ["success"] * 3
    account = Account(f"alice@{STAFF}", PASSWORD)
    assert attempt_token(third, account.jid, get_token(first, account)) == "success"
    alice, texts = available(first, f"Alice@{STAFF}", PASSWORD), [str(number) for number in range(20)]
    alice.chat(f"ubob@{STAFF}", *texts)
    alice.send(f"<presence type='subscribe' to='new@{STAFF}'/>")
    alice.sync()
    bob = available(second, f"ubob@{STAFF}", PASSWORD)
    assert [bob.body() for _ in texts] == texts
    bob.chat(f"alice@{STAFF}", "hello")
    assert alice.body() == "hello"
    new = available(third, f"new@{STAFF}", PASSWORD)
    while new.next("presence").get("type") != "subscribe":
        pass
    for user in ("nobody", "former", "al*", "carol"):
        alice.chat(f"{user}@{STAFF}", "anybody?")
        assert alice.message().find("{*}error/{*}service-unavailable") is not None, user
    alice.sync()
    assert re.findall(rf"(\S+)@{STAFF}", second.run("user", "list")) == ["alice", "new", "ubob"]
    third.run("user", "disable", f"new@{STAFF}")
    assert attempt(first, f"new@{STAFF}", PASSWORD) == "account-disabled"


def test_only_the_entry_with_the_very_name_logs_in(cluster):
    node = cluster.nodes[1]
    for jid in [*(f"{user}@{STAFF}" for user in ("jos\u00e9", "first", "second", "a*(b)\\c")), f"alice@{MAIL}"]:
        assert attempt(node, jid, PASSWORD) == "success", jid
    for user, password, step in [
        ("alice", PASSWORD.strip(), "password"),
        ("locked", PASSWORD, "password"),
        *((user, PASSWORD, "search") for user in ("*", "al*", "alice)(uid=*", "\\61lice", "twin", "former")),
        *((user, PASSWORD, "name") for user in ("carol", "dave")),
    ]:
        jid = f"{user}@{STAFF}"
        assert (attempt(node, jid, password), failing_step(node, jid, password)) == (WRONG, step), user
    assert attempt(node, f"ceo@{MAIL}", PASSWORD) == WRONG
    assert attempt(node, f"alice@{STAFF}", "") == "malformed-request"
    assert failing_step(node, f"alice@{STAFF}", "") == "input"


def answer_once(data):
    """Starts a server that answers a request with these bytes. Returns its URL."""
    listener = socket.create_server(("127.0.0.1", 0))

    def serve():
        with listener, listener.accept()[0] as connection:
            connection.recv(4096)
            connection.sendall(data)

    threading.Thread(target=serve, daemon=True).start()
    return f"ldap://127.0.0.1:{listener.getsockname()[1]}"


def test_the_check_names_each_mistake(cluster):
    node, (one, _) = cluster.nodes[2], cluster.slapds
    for url, changes, words in [
        (one.ldap, {"starttls": False}, "the first login creates it"),
        (one.ldap, {"ca": None}, "Set ca in sources.ldap"),
        (one.ldaps, {"ca": None}, "Set ca in sources.ldap"),
        (one.ldap.replace("ldap:", "ldaps:"), {}, "its port and scheme"),
        (one.ldap, {"bind_dn": f"cn=Alice,{BASE}"}, "Check bind_dn and bind_password_file"),
        (one.ldap, {"bind_dn": None, "bind_password_file": None}, "an account that may search"),
        (one.ldap, {"base": f"ou=gone,{BASE}"}, "Check base"),
        (one.ldap, {"base": f"ou=zones,{BASE}"}, "Another server has this base"),
        (answer_once(b"\x30\x00"), {"starttls": False}, "not valid LDAP"),
        (answer_once(b"HTTP/1.1 400 Bad Request\r\n\r\n"), {"starttls": False}, "its port and scheme"),
    ]:
        set_sources(cluster, node, table(cluster, OTHER, url, **changes))
        node.run("reload")
        done = node.execute("check", "login", f"alice@{OTHER}", "--password-stdin", code=None, stdin=PASSWORD)
        assert words in done.stdout + done.stderr and (done.returncode == 0) == ("first login" in words), done


def test_a_directory_may_have_a_self_signed_certificate_with_only_a_common_name(cluster, tmp_path):
    make = "req -x509 -newkey rsa:2048 -nodes -keyout server.key -out server.pem -subj /CN=localhost"
    subprocess.run(["openssl", *make.split()], cwd=tmp_path, check=True, capture_output=True)
    node, slapd = cluster.nodes[2], Slapd(tmp_path / "own", tmp_path)
    try:
        slapd.start()
        for url, words in [
            (slapd.ldap, "the directory accepts it"),
            (slapd.ldaps, "the directory accepts it"),
            (slapd.ldaps.replace("localhost", "127.0.0.1"), "not valid for name"),
        ]:
            set_sources(cluster, node, table(cluster, OTHER, url, ca=str(tmp_path / "server.pem")))
            node.run("reload")
            done = node.execute("check", "login", f"alice@{OTHER}", "--password-stdin", code=None, stdin=PASSWORD)
            assert words in done.stdout + done.stderr, done
    finally:
        slapd.end()


def test_the_next_server_answers_and_an_outage_is_temporary(cluster):
    (first, second, _), (one, two) = cluster.nodes, cluster.slapds
    for node in (first, second):
        set_sources(cluster, node, timeout_s=5)
        node.run("reload")
    jid, failures = f"alice@{STAFF}", 'althing_source_failures_total{source="ldap"}'
    alice, before = available(first, jid, PASSWORD), first.metric(failures)
    one.process.send_signal(signal.SIGSTOP)
    assert [attempt(first, jid, PASSWORD) for _ in range(3)] == ["success"] * 3
    assert first.metric(failures) == before + 1
    two.end()
    waiting = begin_plain(second, jid, PASSWORD)
    # Users who have an account get their messages without the directory.
    alice.chat(f"first@{STAFF}", "stored")
    alice.sync()
    assert waiting.result() == TEMPORARY
    one.end()
    alice.chat(f"unseen@{STAFF}", "later")
    assert outcome(alice.message()) == "resource-constraint"
    two.start()
    assert available(second, f"first@{STAFF}", PASSWORD).body() == "stored"
