"""Fixtures: authorities, and servers that order from them. No server here knows a real authority."""

import hashlib
import json
import ssl

import pytest

from authority import CHALLENGE_PORT, Pebble
from harness.node import Cluster, Node, to_toml
from harness.wait import TIMEOUT_S, until


class Server:
    """A node with `[acme]` instead of `[tls]`."""

    def __init__(self, node, authority, domain, more="", acme=""):
        self.node, self.authority, self.domain, self.address = node, authority, domain, node.address
        self.file, self.name = node.config_file, node.settings["node"]["name"]
        self.cluster = to_toml({name: keys for name, keys in node.settings.items() if name == "cluster"})
        self.configure(more, acme)

    def configure(self, more="", acme=""):
        """Writes the configuration, with further sections and further keys of `[acme]`."""
        self.file.write_text(
            f"""
            [xmpp]
            domains = ["{self.domain}"]
            [node]
            name = "{self.name}"
            data_dir = "data"
            [listen]
            c2s = ["{self.address}:5222"]
            c2s_tls = ["{self.address}:5223"]
            http = "{self.address}:5280"
            web_tls = ["{self.address}:5281"]
            [acme]
            enabled = true
            accept_terms = true
            directory = "{self.authority.url}"
            ca = "{self.authority.ca}"
            listen = ["{self.address}:{CHALLENGE_PORT}"]
            {acme}
            {more}
            {self.cluster}
            """
        )

    def run(self, *words, code=0, stdin=""):
        """Runs a command, and returns all its output."""
        done = self.node.execute(*words, code=code, stdin=stdin)
        return done.stdout + done.stderr

    def status(self, name=None):
        """What `cert status` says about a name."""
        names = json.loads(self.run("cert", "status", "--json", code=None))["names"]
        return next(entry for entry in names if entry["name"] == (name or self.domain))

    def served(self, name=None, port=5223):
        """The hash of the certificate for a name, if a client that trusts the authority accepts it."""
        context = ssl.create_default_context(cafile=self.authority.root)
        try:
            with (
                self.node.connect(port) as plain,
                context.wrap_socket(plain, server_hostname=name or self.domain) as secured,
            ):
                return hashlib.sha256(secured.getpeercert(binary_form=True)).hexdigest()
        except (ssl.SSLCertVerificationError, ConnectionRefusedError):
            return None

    def until_served(self, name=None, port=5223):
        """Waits for an accepted certificate, and returns its hash."""
        return until(lambda: self.served(name, port), f"a certificate for {name or self.domain}", 2 * TIMEOUT_S)

    def until_error(self, name=None):
        """Waits for a failed attempt, and returns its text."""
        return until(lambda: self.status(name)["error"], f"an error for {name or self.domain}", 2 * TIMEOUT_S)


class Lab:
    """Makes authorities and servers, and ends them after the test."""

    def __init__(self, directory):
        self.directory, self.authorities, self.servers = directory, [], []

    def authority(self, is_up=True, **settings):
        """A new authority."""
        self.authorities.append(Pebble(self.directory / f"authority-{len(self.authorities)}", **settings))
        if is_up:
            self.authorities[-1].start()
        return self.authorities[-1]

    def server(self, authority, domain="chat.test", **settings):
        """A single server that is not started, to which its domain leads."""
        self.servers.append(Server(Node(self.directory / f"server-{len(self.servers)}"), authority, domain, **settings))
        authority.resolve(domain, self.servers[-1].address)
        return self.servers[-1]

    def cluster(self, authority, domain="chat.test"):
        """Three nodes that are not started."""
        self.servers += [Server(node, authority, domain) for node in Cluster(self.directory).nodes]
        return self.servers[-3:]


@pytest.fixture
def lab(tmp_path):
    """After each test, no log may have a key."""
    made = Lab(tmp_path)
    yield made
    for server in made.servers:
        server.node.end()
        print(f"--- {server.name} of {server.domain}\n{server.node.log[-3000:]}")
    for authority in made.authorities:
        authority.end()
    # PKCS #8 with P-256 begins so in Base64.
    assert not any(word in server.node.log for server in made.servers for word in ("PRIVATE KEY", "MIGHAgEA"))
