"""Althing, Prosody, ejabberd and a DNS server in namespaces of their own, whose network has only loopback.

mode        certificates                     the servers accept
certs       serverAuth and clientAuth        SASL EXTERNAL
serverauth  serverAuth only                  SASL EXTERNAL; ejabberd refuses such a certificate of a caller
mixed       serverAuth only                  SASL EXTERNAL or dialback, as much of the public network does
dialback    from a CA that no server trusts  dialback; Althing only after an entry in federation.insecure_domains
relayed     serverAuth only                  as in mixed; port 5269 of Althing is left to a relay
"""

import contextlib
import dataclasses
import os
import pathlib
import re
import shutil
import socket
import subprocess
import sys
import tempfile
import textwrap
import time
from collections.abc import Iterator, Mapping, Sequence

from harness.certificates import Authority
from harness.endpoint import Endpoint
from harness.node import SECRET, binary, save_profiles
from harness.xmpp import stream_header

from .compat import Self

START_S = 300
POLL_S = 0.05
RESOLVER = "127.0.0.53"
# The prefixes of the names of a server: its domain and its services.
PREFIXES = ("", "conference.", "pubsub.", "upload.", "push.")
# The addresses of the nodes of each domain.
HOSTS = {
    "althing.test": ["127.0.0.1", "127.0.0.2", "127.0.0.3"],
    "prosody.test": ["127.0.0.10"],
    "ejabberd.test": ["127.0.0.20"],
    "north.test": ["127.0.0.30"],
    "south.test": ["127.0.0.40"],
}
# A file of each Debian package.
PACKAGES = {
    "prosody": "usr/bin/prosody",
    "lua-unbound": "usr/lib/*/lua/*/lunbound.so",
    "ejabberd": "usr/sbin/ejabberdctl",
    "dnsmasq-base": "usr/sbin/dnsmasq",
    "iproute2": "bin/ip",
}
INSIDE = "ALTHING_INTEROP_INSIDE"


def install(packages: dict[str, str] = PACKAGES) -> None:
    """Installs the missing packages. Their services are neither started nor enabled."""
    missing = [package for package, file in packages.items() if not any(pathlib.Path("/").glob(file))]
    if not missing:
        return
    print("installing", *missing, flush=True)
    with contextlib.ExitStack() as cleanup:
        policy = pathlib.Path("/usr/sbin/policy-rc.d")
        if not policy.exists():
            policy.write_text("#!/bin/sh\nexit 101\n")
            cleanup.callback(policy.unlink)
            policy.chmod(0o755)
        environment = {**os.environ, "DEBIAN_FRONTEND": "noninteractive"}
        for words in (["update"], ["install", "-y", "--no-install-recommends", *missing]):
            subprocess.run(["apt-get", "-qq", *words], check=True, stdout=subprocess.DEVNULL, env=environment)
    for service in {"prosody", "ejabberd", "slapd", "nginx", "haproxy", "glewlwyd"}.intersection(missing):
        subprocess.run(["update-rc.d", service, "disable"], check=True)


def enter_namespaces(packages: dict[str, str] = PACKAGES) -> None:
    """Runs this program again with its own network, mounts and processes. When it ends, all servers end too."""
    if INSIDE in os.environ:
        subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
        with tempfile.NamedTemporaryFile("w") as file:
            print("nameserver", RESOLVER, file=file, flush=True)
            os.chmod(file.name, 0o644)
            subprocess.run(["mount", "--bind", file.name, "/etc/resolv.conf"], check=True)
        return
    unshare = ["unshare", "--net", "--pid", "--mount-proc", "--kill-child"]
    if os.geteuid() != 0 or subprocess.run([*unshare, "true"]).returncode != 0:
        print("SKIPPED: other servers run in a network namespace, which needs root")
        sys.exit(0)
    install(packages)
    os.execvpe("unshare", [*unshare, sys.executable, *sys.argv], {**os.environ, INSIDE: "1"})


@dataclasses.dataclass
class Server:
    """A running server with open registration."""

    domain: str
    endpoints: list[Endpoint]
    processes: list[subprocess.Popen[bytes]]

    def cpu_s(self) -> float:
        """The processor time that its processes have used, in user and system mode (proc(5))."""
        stats = [pathlib.Path(f"/proc/{process.pid}/stat").read_text() for process in self.processes]
        ticks = sum(int(field) for stat in stats for field in stat.rpartition(")")[2].split()[11:13])
        return ticks / os.sysconf("SC_CLK_TCK")


def is_listening(address: str, port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex((address, port)) == 0


def is_answering(address: str) -> bool:
    """Whether the port for clients answers a header. ejabberd listens long before it accepts."""
    try:
        with socket.create_connection((address, 5222), 1) as probe:
            probe.sendall(stream_header("probe.test").encode())
            return bool(probe.recv(1))
    except OSError:
        return False


def is_serving(address: str) -> bool:
    """Whether Prosody or ejabberd serves clients, servers and components."""
    return is_answering(address) and all(is_listening(address, port) for port in (5269, 5347))


class Lab:
    """The servers of one mode. Their methods start them; `until_ready` waits for all."""

    def __init__(self, directory: pathlib.Path, mode: str) -> None:
        self.directory, self.mode = directory, mode
        self.has_dialback = mode in ("mixed", "dialback", "relayed")
        self.certificates = directory / "certs"
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.althing_addresses: list[str] = []
        self.peer_addresses: list[str] = []
        # Further lines for the section `[federation]` of Althing.
        self.federation_keys = ""
        self.level = os.environ.get("ALTHING_INTEROP_LEVEL", "info")
        # Servers trust `ca.pem`. Clients trust the issuer, which is another authority in the mode dialback.
        self.trusted = self.certificates / "ca.pem"
        self.issuer = self.certificates / ("issuer.pem" if mode == "dialback" else "ca.pem")

    @classmethod
    @contextlib.contextmanager
    def open(cls, mode: str) -> Iterator[Self]:
        """A lab with certificates and DNS. At the end its servers are killed."""
        with tempfile.TemporaryDirectory(prefix="althing-interop-") as directory:
            # The peers run as the users of their packages.
            os.chmod(directory, 0o755)
            lab = cls(pathlib.Path(directory), mode)
            try:
                lab._issue_certificates()
                lab._start_dns()
                yield lab
                save_profiles(lab.processes.values())
            finally:
                for name, process in lab.processes.items():
                    process.kill()
                    process.wait()
                    if folder := os.environ.get("ALTHING_INTEROP_LOGS"):
                        shutil.copy(lab.directory / name / "log", f"{folder}/{mode}-{name}.log")

    def _issue_certificates(self) -> None:
        authority = Authority(self.certificates)
        if self.issuer != self.trusted:
            authority = Authority(self.certificates, self.issuer.stem)
        for domain in HOSTS:
            authority.issue([prefix + domain for prefix in PREFIXES], domain, self.mode in ("certs", "dialback"))
            # Prosody looks for this name.
            (self.certificates / f"{domain}.crt").symlink_to(f"{domain}.pem")

    def _start_dns(self) -> None:
        """Most names have only SRV records. ejabberd has no direct TLS, and its services have only addresses."""
        lines = ["no-resolv", "no-hosts", "local=/#/", f"listen-address={RESOLVER}", "bind-interfaces", "pid-file="]
        for domain, addresses in HOSTS.items():
            for number, address in enumerate(addresses):
                target = f"node{number}.{domain}"
                lines.append(f"host-record={target},{address}")
                for name in (prefix + domain for prefix in PREFIXES):
                    if name.endswith(".ejabberd.test"):
                        lines.append(f"host-record={name},{address}")
                        continue
                    lines.append(f"srv-host=_xmpp-server._tcp.{name},{target},5269,10,1")
                    if domain != "ejabberd.test" and self.mode != "relayed":
                        lines.append(f"srv-host=_xmpps-server._tcp.{name},{target},5270,5,1")
        config = self._write("dns.conf", "\n".join(lines))
        self._spawn("dns", ["dnsmasq", "--keep-in-foreground", "--log-facility=-", f"--conf-file={config}"])

    def _write(self, name: str, config: str) -> pathlib.Path:
        (self.directory / name).write_text(textwrap.dedent(config) + "\n")
        return self.directory / name

    def _spawn(
        self, name: str, command: list[str], user: str | None = None, **variables: str
    ) -> subprocess.Popen[bytes]:
        """Starts a process in a directory of its own."""
        home = self.directory / name
        home.mkdir(exist_ok=True)
        if user:
            shutil.chown(home, user, user)
        with open(home / "log", "wb") as log:
            self.processes[name] = subprocess.Popen(
                command,
                cwd=home,
                env={**os.environ, "HOME": str(home), **variables},
                user=user,
                group=user,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )
        return self.processes[name]

    def _server(self, domain: str, processes: list[subprocess.Popen[bytes]]) -> Server:
        return Server(domain, [Endpoint(address, str(self.issuer), domain) for address in HOSTS[domain]], processes)

    def althing(self, domain: str, archive: bool = True) -> Server:
        """Starts a node on each address of the domain."""
        program, addresses = os.path.abspath(binary()), HOSTS[domain]
        names, peers = [f"node-{number}" for number in range(len(addresses))], self.directory / f"peers-{domain}"
        command = [program, "cert", "cluster", "--dir", str(peers), "--name", *names]
        subprocess.run(command, check=True, capture_output=True)
        initial = [f"{name}={address}:5275" for name, address in zip(names, addresses)]
        processes = []
        for name, address in zip(names, addresses):
            config = f"""
                xmpp.domains = ["{domain}"]
                node = {{ name = "{name}", data_dir = "{self.directory}/{domain}-{name}/data" }}
                tls = {{ certificate = "{self.certificates / domain}.pem", key = "{self.certificates / domain}.key" }}
                registration = {{ enabled = true, unlimited_on_loopback = true }}
                auth.scram_iterations = 4096
                archive.enabled = {str(archive).lower()}
                limits = {{ account_stanzas_per_second = 0, account_bytes_per_second = 0 }}
                log.filter = "info,althing_server={self.level}"
                [listen]
                c2s = ["{address}:5222"]
                c2s_tls = ["{address}:5223"]
                http = "{address}:5280"
                web_tls = ["{address}:5281"]
                [federation]
                enabled = true
                listen = {[] if self.mode == "relayed" else [f"{address}:5269"]}
                listen_tls = ["{address}:5270"]
                ca = "{self.trusted}"
                private_targets = ["127.0.0.0/8"]
                {self.federation_keys}
                """
            cluster = f"""
                [cluster]
                enabled = true
                listen = "{address}:5275"
                initial = {initial}
                ca = "{peers}/ca.pem"
                certificate = "{peers / name}.pem"
                key = "{peers / name}.key"
                """
            config += cluster if len(names) > 1 else ""
            command = [program, "run", "--config", str(self._write(f"{domain}-{name}.toml", config))]
            processes.append(self._spawn(f"{domain}-{name}", command))
        self.althing_addresses += addresses
        return self._server(domain, processes)

    def _althing_configs(self, domain: str) -> list[pathlib.Path]:
        return [self.directory / f"{domain}-node-{number}.toml" for number in range(len(HOSTS[domain]))]

    def command(self, domain: str, *words: str, node: int = 0) -> str:
        """The output of an `althing` command on a node of the domain."""
        command = [binary(), *words, "--config", str(self._althing_configs(domain)[node])]
        return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout

    def reload(self, domain: str, exceptions: str) -> None:
        """Replaces the line `insecure_domains = ...` on all nodes of the domain."""
        for node, config in enumerate(self._althing_configs(domain)):
            text = re.sub(r"insecure_domains.*\n", "", config.read_text())
            config.write_text(text.replace("[federation]\n", f"[federation]\n{exceptions}\n"))
            self.command(domain, "reload", node=node)

    def prosody(
        self,
        domain: str = "prosody.test",
        archive: bool = True,
        more_modules: Sequence[str] = (),
        room_modules: Sequence[str] = (),
        options: str = "",
    ) -> Server:
        """Starts Prosody, with additional global `options`. Only the user `admin` can create pubsub nodes."""
        (address,) = HOSTS[domain]
        modules = "roster saslauth tls disco ping register carbons blocklist pep vcard_legacy smacks s2s_bidi".split()
        optional = {"mam": archive, "dialback": self.has_dialback, "stanza_debug": self.level == "debug"}
        modules += [module for module, is_wanted in optional.items() if is_wanted]
        modules += more_modules
        config = f"""
            data_path = "{self.directory / domain}"
            certificates = "{self.certificates}"
            log = {{ {self.level} = "*stdout" }}
            admins = {{ "admin@{domain}" }}
            interfaces = {{ "{address}" }}
            component_interfaces = {{ "{address}" }}
            http_ports = {{}}
            https_interfaces = {{ "{address}" }}
            s2s_direct_tls_ports = {{ 5270 }}
            modules_enabled = {{ {", ".join(map(repr, modules))} }}
            authentication = "internal_hashed"
            default_iteration_count = 4096
            allow_registration = true
            s2s_secure_auth = {str(not self.has_dialback).lower()}
            ssl = {{ cafile = "{self.trusted}" }}
            -- Without this, libunbound answers for .test itself.
            unbound = {{ options = {{ ["local-zone:"] = "test. transparent" }} }}
            {options}
            VirtualHost "{domain}"
            Component "conference.{domain}" "muc"
            modules_enabled = {{ {", ".join(map(repr, ["muc_mam", *room_modules]))} }}
            Component "pubsub.{domain}" "pubsub"
            Component "upload.{domain}" "http_file_share"
            Component "push.{domain}"
            component_secret = "{SECRET}"
            """
        return self.launch_prosody(domain, self._write(f"{domain}.lua", config))

    def launch_prosody(self, domain: str, config: pathlib.Path) -> Server:
        """Starts Prosody with this configuration file."""
        command = ["prosody", "-F", "--config", str(config)]
        self.peer_addresses += HOSTS[domain]
        return self._server(domain, [self._spawn(domain, command, "prosody")])

    def ejabberd(self, more_modules: Mapping[str, str] | None = None) -> Server:
        """Starts ejabberd. `more_modules` has the options of additional modules, or replaces the usual ones."""
        domain = "ejabberd.test"
        (address,) = HOSTS[domain]
        plain = "blocking caps carboncopy disco offline ping privacy register roster stream_mgmt vcard".split()
        plain += ["s2s_dialback"] if self.has_dialback else []
        modules = dict.fromkeys(plain, "") | {
            "http_upload": f'put_url: "https://upload.{domain}:5281/upload", docroot: files',
            "mam": "default: always",
            "muc": "default_room_options: {mam: true}",
            "pubsub": "plugins: [flat, pep]",
            **(more_modules or {}),
        }
        config = f"""
            hosts: [{domain}]
            loglevel: {self.level}
            acme: {{auto: false}}
            certfiles: [{self.certificates / domain}.pem, {self.certificates / domain}.key]
            ca_file: {self.trusted}
            registration_timeout: infinity
            s2s_use_starttls: required
            # By default, a domain that has failed is not tried again for up to 5 minutes.
            s2s_max_retry_delay: 1
            acl: {{local: {{server: {domain}}}}}
            access_rules: {{local: {{allow: local}}}}
            listen:
              - {{ip: {address}, port: 5281, module: ejabberd_http, tls: true,
                  request_handlers: {{/upload: mod_http_upload}}}}
              - {{ip: {address}, port: 5222, module: ejabberd_c2s, backlog: 128, starttls_required: true,
                  max_stanza_size: 262144}}
              - {{ip: {address}, port: 5269, module: ejabberd_s2s_in, backlog: 128, max_stanza_size: 524288}}
              - {{ip: {address}, port: 5347, module: ejabberd_service,
                  hosts: {{push.{domain}: {{password: {SECRET}}}}}}}
            modules:
            """
        config += "".join(f"  mod_{module}: {{{options}}}\n            " for module, options in modules.items())
        return self.launch_ejabberd(domain, self._write(f"{domain}.yml", config))

    def launch_ejabberd(self, domain: str, config: pathlib.Path) -> Server:
        """Starts ejabberd with this configuration file."""
        home = self.directory / domain
        # One scheduler that does not spin leaves the processors to the other servers.
        command = "erl -noinput +S 1 +sbwt none +sbwtdcpu none +sbwtdio none -s ejabberd -mnesia dir".split()
        process = self._spawn(
            domain,
            [*command, '"spool"'],
            "ejabberd",
            ERL_LIBS=str(next(pathlib.Path("/usr/lib").glob("*/ejabberd-*")).parent),
            EJABBERD_CONFIG_PATH=str(config),
            EJABBERD_LOG_PATH=str(home / "ejabberd.log"),
        )
        self.peer_addresses += HOSTS[domain]
        return self._server(domain, [process])

    def until_ready(self) -> None:
        """Waits until all servers serve."""
        deadline = time.monotonic() + START_S
        # A server is asked only until it has answered: the questions would slow down those that still start.
        nodes, peers = self.althing_addresses, self.peer_addresses
        while True:
            nodes = [address for address in nodes if not Endpoint(address).is_ready()]
            peers = [address for address in peers if not is_serving(address)]
            if not nodes and not peers:
                return
            ended = [name for name, process in self.processes.items() if process.poll() is not None]
            if ended or time.monotonic() > deadline:
                raise RuntimeError(f"the servers do not serve; ended: {ended}\n{self.log_ends()}")
            time.sleep(POLL_S)

    def log_ends(self) -> str:
        """The ends of all logs."""
        ends = {name: (self.directory / name / "log").read_text(errors="replace")[-1500:] for name in self.processes}
        return "\n".join(f"the end of the log of {name}:\n{end}" for name, end in ends.items())
