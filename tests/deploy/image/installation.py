"""Follows docs/operators/docker.md with compose.yaml, in a network with its own DNS server and CA."""

import contextlib
import json
import os
import pathlib
import secrets
import subprocess

from engine import IMAGE, ROOT, build, check_container, eventually, inspect, report, run, stop
from harness.certificates import Authority

PROJECT = "althing-installation-test"
DOMAIN = "example.test"
ADMIN, FRIEND = f"admin@{DOMAIN}", f"friend@{DOMAIN}"
PASSWORD = secrets.token_hex(8)
# The machine's address in the containers' network. The domain points to it, so all clients use the published ports.
SUBNET, MACHINE = "10.99.0.0/24", "10.99.0.1"
INIT = f"--accept-terms --acme-directory https://{MACHINE}:14000/dir"
BACKUPS = "/var/backups/althing"
# With this many, an import no longer fits into SQLite's cache.
IMPORTED_USERS = 100
OPENFIRE_TABLES = {
    "ofUser": "username plainPassword encryptedPassword name email creationDate",
    "ofUserFlag": "username name startTime endTime",
    "ofProperty": "name propValue",
    "ofPresence": "username",
    "ofRoster": "rosterID username jid sub ask recv nick",
    "ofRosterGroups": "rosterID rank groupName",
    "ofVCard": "username vcard",
    "ofOffline": "username messageID creationDate stanza",
    "ofPrivacyList": "username name isDefault list",
    "ofGroup": "groupName",
    "ofGroupProp": "groupName name propValue",
    "ofGroupUser": "groupName username",
    "ofMucService": "serviceID subdomain",
    "ofMucRoom": "serviceID roomID name creationDate",
    "ofMucConversationLog": "roomID logTime",
    "ofPubsubNode": "serviceID nodeID leaf",
    "ofPubsubNodeGroups": "serviceID nodeID rosterGroup",
}


class Installation:
    """The operator's terminal. `folder` is mounted at /mnt."""

    def __init__(self, inside, folder):
        self.inside, self.folder = inside, folder
        self.processes = []
        self.history = []
        self.authority = Authority(folder, "directory")
        self.authority.issue([MACHINE], "pebble")
        service = {"dns": MACHINE, "volumes": [f"{folder}:/mnt:ro"]}
        network = {"ipam": {"config": [{"subnet": SUBNET, "gateway": MACHINE}]}}
        override = {"services": {"setup": service, "althing": service}, "networks": {"default": network}}
        (folder / "override.json").write_text(json.dumps(override))
        self.command = ["docker-compose", "-p", PROJECT, "-f", ROOT / "compose.yaml", "-f", folder / "override.json"]
        self.environment = {**os.environ, "ALTHING_IMAGE": IMAGE, "ALTHING_INIT": "", "ALTHING_CALLS": ""}

    def compose(self, *words, input="", **variables):
        return run(*self.command, *words, input=input, env=self.environment | variables)

    def althing(self, *words, input=""):
        return self.compose("exec", "-T", "althing", "althing", *words, input=input)

    def offline(self, *words, input=""):
        return self.compose("run", "--rm", "-T", "setup", *words, input=input)

    def build(self, **variables):
        build(CA_BUNDLE=str(self.authority.path), **variables)

    def container(self):
        return self.compose("ps", "-q", "althing")

    def up(self, *words, **variables):
        """Starts the server, and waits until it has its certificate."""
        self.compose("up", "-d", *words, **variables)
        container = self.container()
        eventually("the health check", 120, lambda: inspect(container, "{{.State.Health.Status}}") == "healthy")
        if not self.processes:
            self.start_services()
        self.althing("cert", "renew")

    def start_services(self):
        """Starts the DNS server and the CA. Their address exists only while Compose has its network."""
        options = ["no-resolv", "no-hosts", "local=/#/", "bind-interfaces", "pid-file=", "conf-file=/dev/null"]
        options += [f"listen-address={MACHINE}", f"address=/{DOMAIN}/{MACHINE}"]
        self.spawn("dnsmasq", "--keep-in-foreground", *(f"--{option}" for option in options))
        ports = {"listenAddress": f"{MACHINE}:14000", "managementListenAddress": f"{MACHINE}:15000", "httpPort": 80}
        files = {"certificate": str(self.folder / "pebble.pem"), "privateKey": str(self.folder / "pebble.key")}
        (self.folder / "pebble.json").write_text(json.dumps({"pebble": ports | files}))
        self.spawn("pebble", "-config", self.folder / "pebble.json", "-dnsserver", f"{MACHINE}:53")
        curl = [
            "curl",
            "-fsS",
            "--noproxy",
            "*",
            "--retry",
            "8",
            "--retry-connrefused",
            "--cacert",
            self.authority.path,
        ]
        for name in ("roots", "intermediates"):
            run(*self.inside, *curl, "-o", self.folder / f"{name}.pem", f"https://{MACHINE}:15000/{name}/0")

    def spawn(self, *words):
        environment = {**os.environ, "PEBBLE_VA_NOSLEEP": "1", "PEBBLE_WFE_NONCEREJECT": "0"}
        with open(self.folder / f"{words[0]}.log", "wb") as log:
            self.processes.append(subprocess.Popen([*self.inside, *words], stdout=log, stderr=log, env=environment))

    def stop_services(self):
        while self.processes:
            process = self.processes.pop()
            process.terminate()
            process.wait()

    def down(self, *words):
        self.stop_services()
        self.compose("--profile", "calls", "down", *words)

    def add_friend(self):
        self.althing("user", "add", "--password-stdin", FRIEND, input=PASSWORD)

    def chat(self, text):
        """In a browser, both users find the earlier messages and pictures, and exchange new ones."""
        details = {"domain": DOMAIN, "address": MACHINE, "certificate": str(self.folder / "intermediates.pem")}
        details |= {"password": PASSWORD, "history": self.history, "text": text}
        details["console"] = next(word for word in self.althing("console").split() if word.startswith("http"))
        run(*self.inside, "node", ROOT / "tests/interop/clients/installation.mjs", input=json.dumps(details))
        self.history.append(text)
        report(f"{text}: the web chat, uploads and the console work")

    def users(self):
        return set(self.althing("user", "list").split())

    def upgrade(self):
        before = self.container()
        # The bundle changes the image even if the binary is the same.
        with open(self.authority.path, "a") as bundle:
            bundle.write("\n")
        self.build()
        self.up()
        assert self.container() != before
        self.chat("Upgraded")


@contextlib.contextmanager
def machine(inside, folder, keep):
    folder.mkdir()
    server = Installation(inside, folder)
    try:
        yield server
    except BaseException:
        print(server.compose("logs", "--tail=40")[-12000:], flush=True)
        raise
    finally:
        server.stop_services()
        if not keep:
            server.down("--volumes", "--timeout", "5")


def install(server):
    server.build()
    server.up(ALTHING_INIT=f"{DOMAIN} {INIT}")
    check_container(server.container())
    assert "docker compose exec althing althing check" in server.compose("logs", "setup")
    server.althing("user", "passwd", "--password-stdin", ADMIN, input=PASSWORD)
    server.add_friend()
    server.althing("check", "--ca", "/mnt/roots.pem")
    server.chat("Installed")


def use_scratch_space(server):
    """Commands that need temporary files."""
    card = f'<vCard xmlns="vcard-temp"><DESC>{"a" * 50_000}</DESC></vCard>'
    lines = ["-- MySQL dump 10.13"]
    for table, columns in OPENFIRE_TABLES.items():
        definitions = ", ".join(f"`{column}` text" for column in columns.split())
        lines.append(f"CREATE TABLE `{table}` ({definitions}) DEFAULT CHARSET=utf8mb4;")
    lines.append(f"INSERT INTO `ofProperty` VALUES ('xmpp.domain', '{DOMAIN}');")
    for number in range(IMPORTED_USERS):
        lines.append(f"INSERT INTO `ofUser` VALUES ('user{number}', '{PASSWORD}', NULL, NULL, NULL, '0');")
        lines.append(f"INSERT INTO `ofVCard` VALUES ('user{number}', '{card}');")
    (server.folder / "old.sql").write_text("\n".join(lines) + "\n")
    server.compose("run", "--rm", "-T", "-v", f"{server.folder}/old.sql:/old.sql:ro", "setup", "import", "/old.sql")
    assert len(server.users()) == IMPORTED_USERS + 2
    server.althing("backup")
    server.althing("user", "delete", "--yes", f"user0@{DOMAIN}")
    server.althing("restore", "--user", f"user0@{DOMAIN}", BACKUPS)
    assert len(server.users()) == IMPORTED_USERS + 2
    server.althing("plugin", "new", "greeter")
    server.althing("plugin", "test", "greeter.js")
    report("a large import, the restore of one user and a plug-in's tests work")


def roll_back(server):
    """Restores the continuous backups into an empty data volume."""
    users = server.users()
    server.althing("backup")
    stop([server.container()])
    server.down()
    server.offline("restore", "--check", BACKUPS)
    run("docker", "volume", "rm", f"{PROJECT}_data")
    server.offline("restore", BACKUPS)
    server.up()
    assert server.users() == users
    server.chat("Rolled back")


def move(server):
    """Restores a backup file when no volume is left."""
    file = server.folder / "althing.backup"
    with open(file, "wb") as output:
        backup = ["exec", "-T", "althing", "althing", "backup", "-"]
        subprocess.run([*server.command, *backup], stdout=output, env=server.environment, check=True)
    server.down("--volumes")
    restore = ["setup", "init", "--restore", "/althing.backup", *INIT.split()]
    server.compose("run", "--rm", "-T", "-v", f"{file}:/althing.backup:ro", *restore)
    server.up()
    server.chat("Moved")


def set_up_calls(server):
    """The running server learns of the relay, and a second start changes nothing."""
    for _ in range(2):
        output = server.compose("run", "--rm", "-T", "calls-setup", ALTHING_CALLS="--public-address 198.51.100.2")
        assert "Althing: reloaded" in output, output
    report("calls are configured")


def installation(inside, folder: pathlib.Path, keep, previous):
    if previous:
        with machine(inside, folder / "previous", keep=False) as server:
            server.build(IMAGE_BINARY=previous)
            server.offline("init", DOMAIN, *INIT.split(), "--password-stdin", input=PASSWORD)
            server.up("--no-deps", "althing")
            server.add_friend()
            server.chat(server.althing("--version"))
            server.upgrade()
    with machine(inside, folder / "installation", keep) as server:
        install(server)
        use_scratch_space(server)
        server.upgrade()
        roll_back(server)
        move(server)
        set_up_calls(server)
