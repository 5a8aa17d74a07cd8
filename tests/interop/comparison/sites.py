"""Sites that run Debian's configuration of ejabberd or Prosody, and the Althing that `init --from` makes of it."""

import pathlib
import re
import tomllib

from harness.endpoint import Endpoint
from harness.lab import HOSTS, Lab
from harness.node import SECRET, Node
from run import EJABBERD_MODULES, PROSODY_OPTIONS, PROSODY_ROOM_MODULES

# The migrated server has the domain of the peer, at this address.
ALTHING_ADDRESS = HOSTS["althing.test"][0]
HTTPS_PORTS = {"ejabberd": 5443, "prosody": 5281}


def _edited(file: str, edits: dict[str, str]) -> str:
    """The file with each regular expression replaced."""
    text = pathlib.Path(file).read_text()
    for pattern, replacement in edits.items():
        text, count = re.subn(pattern, replacement, text, flags=re.MULTILINE)
        assert count, f"{file} is not as Debian ships it: it lacks {pattern}"
    return text


class Site(Lab):
    """Debian's configuration gets a domain, open registration, and what apps need for archives, files, push and calls.

    It loses its rate limits, which the scripts would exceed.
    """

    def _ejabberd_config(self, address: str) -> str:
        domain = "ejabberd.test"
        component = f"{{ip: {address}, port: 5347, module: ejabberd_service, "
        component += f"hosts: {{push.{domain}: {{password: {SECRET}}}}}}}"
        modules = {
            "http_upload": f'put_url: "https://{domain}:5443/upload", docroot: files',
            "mam": EJABBERD_MODULES["mam"],
            "register": "",
            "stun_disco": EJABBERD_MODULES["stun_disco"] + ", offer_local_services: false",
        }
        added = "".join(f"\n  mod_{module}: {{{options}}}" for module, options in modules.items())
        edits = {
            "^  - localhost$": f"  - {domain}",
            '^  - "/etc/ejabberd/ejabberd.pem"': f"  - {self.certificates / domain}.pem\n"
            f"  - {self.certificates / domain}.key",
            'ip: "::"': f"ip: {address}",
            "^listen:": f"acme: {{auto: false}}\nregistration_timeout: infinity\nlisten:\n  - {component}",
            "## /upload:": "/upload:",
            "^  mod_stun_disco: {}\n": "",
            "^modules:": f"modules:{added}",
            "^    shaper: c2s_shaper\n": "",
            "^  mod_pres_counter:\n(    .*\n)+": "",
        }
        return _edited("/etc/ejabberd/ejabberd.yml", edits)

    def _prosody_config(self, address: str) -> str:
        domain = "prosody.test"
        hosts = f"""
            data_path = "{self.directory / domain}"
            interfaces = {{ "{address}" }}
            component_interfaces = {{ "{address}" }}
            http_ports = {{}}
            https_interfaces = {{ "{address}" }}
            allow_registration = true
            registration_invite_only = false
            default_iteration_count = 4096
            {PROSODY_OPTIONS}
            VirtualHost "{domain}"
            Component "conference.{domain}" "muc"
            modules_enabled = {{ {", ".join(map(repr, ["muc_mam", *PROSODY_ROOM_MODULES.split()]))} }}
            Component "upload.{domain}" "http_file_share"
            Component "push.{domain}"
            component_secret = "{SECRET}"
            """
        edits = {
            "^modules_enabled = {": 'modules_enabled = { "mam"; "cloud_notify"; "turn_external";',
            '^\t\t"limits";.*': "",
            "^pidfile = .*": "",
            "^log = {\n(.*\n)+?}": f'log = {{ {self.level} = "*stdout" }}',
            '^certificates = "certs"': f'certificates = "{self.certificates}"',
            '^VirtualHost "localhost"': hosts,
            "^Include .*": "",
        }
        return _edited("/etc/prosody/prosody.cfg.lua", edits)

    def _config(self, peer: str, address: str) -> pathlib.Path:
        if peer == "ejabberd":
            return self._write(f"{address}.yml", self._ejabberd_config(address))
        return self._write(f"{address}.cfg.lua", self._prosody_config(address))

    def start_peer(self, peer: str) -> Endpoint:
        (address,) = HOSTS[f"{peer}.test"]
        start = self.launch_ejabberd if peer == "ejabberd" else self.launch_prosody
        (endpoint,) = start(f"{peer}.test", self._config(peer, address)).endpoints
        endpoint.web_tls = HTTPS_PORTS[peer]
        return endpoint

    def migrate(self, peer: str) -> Node:
        """A node with the settings that `init --from` writes, which quickly registers any number of accounts."""
        node = Node(self.directory / "althing", domain=f"{peer}.test", address=ALTHING_ADDRESS)
        node.config_file.unlink()
        node.run("init", "--from", self._config(peer, ALTHING_ADDRESS), "--data-dir", node.directory / "data")
        node.settings = tomllib.loads(node.config_file.read_text())
        node.configure("registration.unlimited_on_loopback = true\nauth.scram_iterations = 4096")
        node.authority = str(self.issuer)
        node.web_tls = HTTPS_PORTS[peer]
        return node
