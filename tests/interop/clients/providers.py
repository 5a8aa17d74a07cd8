"""Real OpenID providers on loopback, each with one client and one person."""

import json
import os
import pathlib
import secrets
import shutil
import subprocess
import sys
import urllib.request

from cryptography.hazmat.primitives import serialization

from harness import lab
from harness.endpoint import DOMAIN
from harness.node import ROOT, Table, free_address, inline
from harness.oidc import CLIENT_ID, Key
from harness.push_services import to_pem
from harness.wait import TIMEOUT_S, until

HERE = pathlib.Path(__file__).parent
PORT = 8040
USER, NAME, GROUP = "ann", "Ann Example", "support"
JID = f"{USER}@{DOMAIN}"
CANAILLE = ROOT / "target/canaille"
# Its SCIM client crashes with later releases of these libraries.
CANAILLE_RELEASES = ["canaille[front,oidc,scim,sqlite,server]==0.3.6", "scim2-client<0.8", "scim2-models<0.7"]


class RealProvider:
    """Its address is another site than the server's domain, so browsers apply `SameSite`."""

    path = ""

    def __init__(self, directory: pathlib.Path, redirect_uris: list[str]) -> None:
        self.directory, self.address = directory, free_address()
        self.origin, self.log = f"http://{self.address}:{PORT}", directory / "provider.log"
        self.process: subprocess.Popen[bytes] | None = None
        self.site: Table = {"kind": type(self).__name__, "directory": str(directory), "issuer": self.origin + self.path}
        self.site |= {"client_id": CLIENT_ID, "client_secret": secrets.token_hex(), "redirect_uris": redirect_uris}
        self.site |= {"user": USER, "password": secrets.token_hex(8), "name": NAME, "email": JID, "group": GROUP}

    def config(self, **settings: object) -> str:
        secret = self.directory / "client-secret"
        secret.write_text(self.site["client_secret"])
        usual = {"domain": DOMAIN, "issuer": self.site["issuer"], "client_id": CLIENT_ID}
        return f"sources.oidc = [{inline(usual | {'client_secret_file': str(secret)} | settings)}]\n"

    def spawn(self, *command: str | pathlib.Path, **variables: str) -> None:
        with self.log.open("w") as log:
            self.process = process = subprocess.Popen(
                command, stdin=subprocess.PIPE, stdout=log, stderr=log, cwd=self.directory, env=os.environ | variables
            )
        until(lambda: process.poll() is not None or lab.is_listening(self.address, PORT), "it listens", lab.START_S)
        assert process.returncode is None

    def start(self) -> None:
        """Installs the provider if necessary, and starts it."""
        raise NotImplementedError

    def disable(self) -> None:
        assert self.process and self.process.stdin
        os.write(self.process.stdin.fileno(), b"\n")

    def close(self) -> None:
        if self.process:
            self.process.kill()
            self.process.communicate()
            print(self.log.read_text()[-4000:])


class OidcProvider(RealProvider):
    def start(self) -> None:
        self.spawn("node", HERE / "oidc_provider.mjs", json.dumps(self.site))


class Canaille(RealProvider):
    def start(self) -> None:
        if not (CANAILLE / "bin/canaille").exists():
            subprocess.run([sys.executable, "-m", "venv", "--clear", CANAILLE], check=True)
            subprocess.run([CANAILLE / "bin/pip", "--quiet", "install", *CANAILLE_RELEASES], check=True)
        script = HERE / "canaille_site.py"
        self.spawn(CANAILLE / "bin/python", script, json.dumps(self.site), AUTHLIB_INSECURE_TRANSPORT="1")


class Glewlwyd(RealProvider):
    path = "/api/oidc"
    SHARE = pathlib.Path("/usr/share/glewlwyd")

    def start(self) -> None:
        if not shutil.which("glewlwyd"):
            # Otherwise the package creates a database in the machine's PostgreSQL.
            answer = b"glewlwyd glewlwyd/config_type select No configuration\n"
            subprocess.run(["debconf-set-selections"], input=answer, check=True)
            lab.install({"glewlwyd": "usr/bin/glewlwyd", "dbconfig-no-thanks": "usr/share/doc/dbconfig-no-thanks"})
        schema = (self.SHARE.parent / "dbconfig-common/data/glewlwyd/install/sqlite3").read_bytes()
        subprocess.run(["sqlite3", self.directory / "db"], input=b"BEGIN;" + schema + b"COMMIT;", check=True)
        # It serves no symbolic links.
        shutil.copytree(self.SHARE / "webapp", self.directory / "pages", ignore=lambda *_: ["config.json", "fonts"])
        shutil.copy(self.SHARE / "templates/config.json", self.directory / "pages")
        config = (self.SHARE / "templates/glewlwyd-debian.conf.properties").read_text()
        for old, new in {
            "port=4593": f'port={PORT}\nbind_address="{self.address}"\nstatic_files_path="{self.directory}/pages/"',
            "_G_EXTRNAL_URL_": self.origin,
            'log_mode="file"': 'log_mode="console"',
            '@include "/etc/glewlwyd/glewlwyd-db.conf"': 'database = { type = "sqlite3"; path = "db"; };',
        }.items():
            assert old in config
            config = config.replace(old, new)
        (self.directory / "glewlwyd.conf").write_text(config)
        self.spawn("glewlwyd", "--config-file=glewlwyd.conf")
        self.populate()

    def call(self, method: str, path: str, body: Table | None = None) -> None:
        data, headers = json.dumps(body).encode(), {"Content-Type": "application/json"}
        request = urllib.request.Request(f"{self.origin}/api/{path}", data, headers, method=method)
        self.opener.open(request, timeout=TIMEOUT_S).close()

    def populate(self) -> None:
        self.opener = urllib.request.build_opener(urllib.request.HTTPCookieProcessor(), urllib.request.ProxyHandler({}))
        # The account that the schema creates.
        self.call("POST", "auth/", {"username": "admin", "password": "password"})
        key, site = Key().private, self.site
        public = key.public_key().public_bytes(
            serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo
        )
        parameters = {
            "iss": site["issuer"],
            "jwt-type": "rsa",
            "jwt-key-size": "256",
            "key": to_pem(key),
            "cert": public.decode(),
            "name-claim": "mandatory",
            "email-claim": "mandatory",
            "claims": [{"name": "groups", "user-property": "scope", "type": "string", "mandatory": True}],
            "allowed-scope": ["openid"],
        }
        parameters |= {f"{kind}-duration": 3600 for kind in ("access-token", "refresh-token", "code")}
        enabled = ("jwks-show", "pkce-allowed", "auth-type-code-enabled", "auth-type-refresh-enabled")
        parameters |= dict.fromkeys(enabled, True)
        self.call("POST", "mod/plugin/", {"module": "oidc", "name": "oidc", "parameters": parameters})
        self.call("PUT", "scope/openid", {"display_name": "OpenID", "password_required": True, "scheme": {}})
        self.call("POST", "scope/", {"name": GROUP})
        client = {"client_id": CLIENT_ID, "name": "Althing", "confidential": True, "password": site["client_secret"]}
        client |= {"redirect_uri": site["redirect_uris"], "authorization_type": ["code", "refresh_token"]}
        self.call("POST", "client/", client | {"scope": [], "token_endpoint_auth_method": ["client_secret_basic"]})
        self.user = {"username": USER, "name": NAME, "email": JID, "scope": ["openid", "g_profile", GROUP]}
        self.call("POST", "user/", self.user | {"password": site["password"]})

    def disable(self) -> None:
        self.call("PUT", f"user/{USER}", self.user | {"enabled": False})

    def refreshes(self) -> int:
        return self.log.read_text().count("Access token generated")

    def delete(self) -> None:
        self.call("DELETE", f"user/{USER}")
