"""A joiner, a mover and a leaver with Debian's OpenLDAP, and with Samba as an Active Directory."""

import base64
import contextlib
import os
import signal
import socket
import subprocess

import pytest

from harness import lab
from harness.api import API, Api
from harness.certificates import Authority
from harness.directory_story import PASSWORD, configuration, jid, play, populate, sync, with_room
from harness.endpoint import Account
from harness.node import Cluster, Node, free_address
from harness.postgres import Postgres
from harness.sources import attempt_token, available, get_token
from harness.wait import until

BASE, SECRET = "dc=example,dc=org", "Secret-of the service 1"
PACKAGES = {
    "slapd": "usr/sbin/slapd",
    "ldap-utils": "usr/bin/ldapmodify",
    "samba": "usr/sbin/samba",
    "samba-ad-provision": "usr/share/samba/setup/ad-schema",
    "samba-dsdb-modules": "usr/lib/*/samba/ldb/samba_dsdb.so",
    "samba-vfs-modules": "usr/lib/*/samba/vfs/xattr_tdb.so",
}


def lines(name, values):
    encoded = (base64.b64encode(value.encode() if isinstance(value, str) else value).decode() for value in values)
    return "".join(f"{name}:: {value}\n" for value in encoded)


def entry(dn, **attributes):
    return lines("dn", [dn]) + "".join(lines(*pair) for pair in attributes.items()) + "\n"


class Server:
    """A directory in `folder`, with TLS on an address of its own."""

    def __init__(self, folder, container, admin, **keys):
        self.folder, self.address, self.container, self.admin = folder, free_address(), container, admin
        self.url = f"ldaps://{self.address}"
        Authority(folder).issue([self.address])
        (folder / "server.key").chmod(0o600)
        (folder / "secret").write_text(SECRET)
        files = {"ca": f"{folder}/ca.pem", "bind_password_file": f"{folder}/secret"}
        self.source = {"servers": [self.url], "base": BASE, "bind_dn": admin, **files, **keys}

    @contextlib.contextmanager
    def running(self):
        def listens():
            assert process.poll() is None, "the directory has ended"
            with socket.socket() as probe:
                return probe.connect_ex((self.address, 636)) == 0

        process = subprocess.Popen(self.command, stdin=subprocess.PIPE, start_new_session=True)
        try:
            until(listens, "the directory listens")
            yield self
        finally:
            os.killpg(process.pid, signal.SIGKILL)
            process.communicate()

    def apply(self, ldif):
        command = ["ldapmodify", "-a", "-x", "-H", self.url, "-D", self.admin, "-w", SECRET]
        variables = os.environ | {"LDAPTLS_CACERT": self.source["ca"]}
        done = subprocess.run(command, input=ldif, env=variables, capture_output=True, text=True)
        assert done.returncode == 0, done.stderr

    def user_dn(self, name):
        return f"cn=Doe\\, {name},{self.container}"

    def group_dn(self, name):
        return f"cn={name},{self.container}"

    def add_user(self, name, password):
        self.apply(self.user(name, password))

    def change(self, dn, **attributes):
        changes = "".join(f"replace: {name}\n{lines(name, values)}-\n" for name, values in attributes.items())
        self.apply(f"{lines('dn', [dn])}changetype: modify\n{changes}")

    def delete(self, dn):
        self.apply(f"{lines('dn', [dn])}changetype: delete\n")


class Slapd(Server):
    """The server searches as an account that has the usual limit of 500 entries, unless `limits` lifts it."""

    def __init__(self, folder, limits=""):
        super().__init__(folder, BASE, f"cn=admin,{BASE}", bind_dn=f"cn=chat,{BASE}")
        (folder / "data").mkdir()
        config = [
            *(f"include /etc/ldap/schema/{name}.schema" for name in ("core", "cosine", "inetorgperson", "nis")),
            "modulepath /usr/lib/ldap\nmoduleload back_mdb\nmoduleload ppolicy",
            f"TLSCertificateFile {folder}/server.pem\nTLSCertificateKeyFile {folder}/server.key",
            f'database mdb\nsuffix {BASE}\nrootdn {self.admin}\nrootpw "{SECRET}"\ndirectory {folder}/data\ndbnosync',
            f"maxsize 1000000000\nindex objectClass,uid eq\n{limits}\noverlay ppolicy\n",
        ]
        (folder / "slapd.conf").write_text("\n".join(config))
        top = entry(BASE, objectClass=["dcObject", "organization"], o=["Example"], dc=["example"])
        service = entry(f"cn=chat,{BASE}", objectClass=["person"], cn=["chat"], sn=["chat"], userPassword=[SECRET])
        subprocess.run(["/usr/sbin/slapadd", "-f", folder / "slapd.conf"], input=top + service, text=True, check=True)
        self.command = ["/usr/sbin/slapd", "-f", folder / "slapd.conf", "-h", self.url, "-d", "0"]

    def user(self, name, password):
        names = {"cn": [f"Doe, {name}"], "sn": ["Doe"], "uid": [name]}
        return entry(self.user_dn(name), objectClass=["inetOrgPerson"], userPassword=[password], **names)

    def add_group(self, name):
        self.apply(entry(self.group_dn(name), objectClass=["groupOfNames"], cn=[name], member=[self.admin]))

    def lock(self, name, is_locked):
        self.change(self.user_dn(name), pwdAccountLockedTime=["000001010000Z"] * is_locked)


class Samba(Server):
    def __init__(self, folder):
        keys = {"name_attribute": "sAMAccountName", "filter": "(objectCategory=person)"}
        super().__init__(folder, f"cn=Users,{BASE}", f"cn=Administrator,cn=Users,{BASE}", **keys)
        options = {
            "interfaces": f"{self.address}/8",
            "bind interfaces only": "yes",
            "server services": "ldap",
            "vfs objects": "dfs_samba4 acl_xattr xattr_tdb",
            **{f"tls {key}file": folder / file for key, file in {"key": "server.key", "cert": "server.pem"}.items()},
            "tls cafile": folder / "ca.pem",
            **dict.fromkeys(("pid directory", "ncalrpc dir"), folder / "run"),
            "log file": folder / "log",
        }
        names = ["--realm=EXAMPLE.ORG", "--domain=EXAMPLE", "--host-name=dc", f"--host-ip={self.address}"]
        words = ["--dns-backend=NONE", f"--adminpass={SECRET}", f"--targetdir={folder}/samba"]
        words += [f"--option={key}={value}" for key, value in options.items()]
        (folder / "empty.conf").write_text("")
        command = ["samba-tool", "domain", "provision", f"--configfile={folder}/empty.conf", *names, *words]
        done = subprocess.run(command, capture_output=True, text=True)
        assert done.returncode == 0, done.stderr
        self.command = ["/usr/sbin/samba", "-i", "--model=single", f"--configfile={folder}/samba/etc/smb.conf"]

    def user(self, name, password):
        keys = {"sAMAccountName": [name], "unicodePwd": [f'"{password}"'.encode("utf-16-le")]}
        return entry(self.user_dn(name), objectClass=["user"], userAccountControl=["512"], **keys)

    def add_group(self, name):
        self.apply(entry(self.group_dn(name), objectClass=["group"], sAMAccountName=[name]))

    def lock(self, name, is_locked):
        self.change(self.user_dn(name), userAccountControl=["514" if is_locked else "512"])


@pytest.fixture(scope="module", autouse=True)
def packages():
    lab.install(PACKAGES)


def test_openldap_with_a_cluster(tmp_path):
    cluster = Cluster(tmp_path, API)
    with Slapd(tmp_path / "slapd").running() as slapd:
        populate(slapd)
        for node in cluster.nodes:
            node.configure(with_room(configuration(slapd), slapd))
        with cluster:
            play(slapd, *cluster.nodes[1:])
            # One node has made the rounds, and another one goes on.
            [first] = until(lambda: [node for node in cluster.nodes if "directory synchronized" in node.log])
            first.end(signal.SIGTERM)
            slapd.lock("eve", True)
            assert sync(next(node for node in cluster.nodes if node.process))["left"] == 1


def test_openldap_shows_a_new_password_and_its_expiry(tmp_path):
    with Slapd(tmp_path / "slapd").running() as slapd:
        populate(slapd)
        ann, policy = slapd.user_dn("ann"), f"cn=policy,{BASE}"
        with Node(tmp_path, configuration(slapd)) as node:
            client = available(node, jid("ann"), PASSWORD)
            slapd.change(ann, title=["Manager"])
            sync(node)
            client.sync()

            # The time has whole seconds, so a change within the second of the last one does not show.
            def change_password():
                slapd.change(ann, userPassword=["a new password"])
                sync(node)
                return not node.rows("session", "list", jid("ann"))

            until(change_password, "the end of the session")

            classes = ["device", "pwdPolicy"]
            slapd.apply(entry(policy, objectClass=classes, cn=["policy"], pwdAttribute=["userPassword"]))
            slapd.change(ann, pwdPolicySubentry=[policy])
            token = get_token(node, Account(jid("ann"), "a new password"))
            assert attempt_token(node, jid("ann"), token) == "success"
            slapd.change(policy, pwdMaxAge=["1"])
            until(lambda: attempt_token(node, jid("ann"), token) == "credentials-expired", "the end of the token")


def test_active_directory_with_postgres(tmp_path):
    with Samba(tmp_path / "samba").running() as samba, Postgres(free_address()) as postgres:
        populate(samba)
        postgres.sql("CREATE DATABASE chat")
        node = Node(tmp_path / "node", f'{API}storage = {{ backend = "postgres", url = "{postgres.url("chat")}" }}')
        node.configure(with_room(configuration(samba), samba))
        with node:
            play(samba, node, node)
            # No user is in `member` of the primary group.
            node.configure(configuration(samba).replace("(cn=Sales)", "(cn=Domain Users)"))
            node.run("reload")
            sync(node)
            assert "Domain Users" in Api(node).get(f"/v1/users/{jid('eve')}")["groups"]


@pytest.mark.parametrize(
    "limits",
    ["", "size.prtotal=unlimited", "size.pr=10 size.prtotal=unlimited", "size=unlimited size.prtotal=disabled"],
)
def test_more_entries_than_a_page(tmp_path, limits):
    with Slapd(tmp_path / "slapd", limits and f'limits dn.exact="cn=chat,{BASE}" {limits}').running() as slapd:
        populate(slapd)
        slapd.apply("".join(slapd.user(f"user{number}", PASSWORD) for number in range(1200)))
        slapd.delete(slapd.group_dn("Support"))
        keys = {"cn": ["Support"], "gidNumber": ["1"], "memberUid": ["user0", "user1199"]}
        slapd.apply(entry(slapd.group_dn("Support"), objectClass=["posixGroup"], **keys))
        with Node(tmp_path / "node", API + configuration(slapd)) as node:
            report = sync(node, fails=not limits)
            if limits:
                assert report["users"] == 1205
                assert Api(node).get(f"/v1/users/{jid('user1199')}")["groups"] == ["Support"]
            else:
                assert "size.prtotal=unlimited" in report["failure"]
