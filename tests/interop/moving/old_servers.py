"""Debian's Prosody and ejabberd as migration sources, and the commands of docs/operators/moving.md."""

import pathlib
import shutil
import subprocess
import textwrap
import time

from harness.lab import HOSTS, POLL_S, START_S, Lab, Server, is_listening

COMMAND_S = 120
# Prosody's option `sql`.
SQLITE = 'driver = "SQLite3", database = "prosody.sqlite"'


class OldLab(Lab):
    """Starts one old server. Its data is below `directory`."""

    @property
    def uploads(self) -> pathlib.Path:
        """The folder of the files that users have uploaded to ejabberd."""
        return self.directory / "ejabberd.test/upload"

    def _until_listening(self, domain: str, process: subprocess.Popen[bytes]) -> Server:
        deadline = time.monotonic() + START_S
        while not is_listening(HOSTS[domain][0], 5222):
            if process.poll() is not None or time.monotonic() > deadline:
                raise RuntimeError(f"{domain} does not serve\n{self.log_ends()}")
            time.sleep(POLL_S)
        return self._server(domain, [process])

    def old_prosody(self, storage: str, database: str = SQLITE) -> Server:
        """Starts Prosody with the storage `internal` or `sql`, and the modules of Debian's configuration."""
        domain = "prosody.test"
        modules = "roster saslauth tls disco ping register blocklist pep private bookmarks vcard4 vcard_legacy mam"
        config = f"""
            data_path = "{self.directory / domain}/data"
            certificates = "{self.certificates}"
            log = {{ {self.level} = "*stdout" }}
            interfaces = {{ "{HOSTS[domain][0]}" }}
            http_interfaces = {{ "{HOSTS[domain][0]}" }}
            modules_enabled = {{ {", ".join(map(repr, modules.split()))} }}
            authentication = "internal_hashed"
            allow_registration = true
            storage = "{storage}"
            sql = {{ {database} }}
            VirtualHost "{domain}"
            Component "conference.{domain}" "muc"
            modules_enabled = {{ "muc_mam" }}
            Component "upload.{domain}" "http_file_share"
            http_host = "{HOSTS[domain][0]}"
            http_external_url = "http://{HOSTS[domain][0]}:5280/"
            """
        start = f"mkdir data && exec prosody -F --config {self._write(f'{domain}.lua', config)}"
        return self._until_listening(domain, self._spawn(domain, ["sh", "-c", start], "prosody"))

    def stop_prosody(self) -> pathlib.Path:
        """Stops Prosody in order, and returns its data directory."""
        self.processes["prosody.test"].terminate()
        self.processes["prosody.test"].wait(COMMAND_S)
        return self.directory / "prosody.test/data"

    def prosody_xep0227(self) -> pathlib.Path:
        """Converts the files of the stopped Prosody with prosody-migrator, and returns the folder of the result."""
        output = self._folder("xep0227", "prosody")
        config = f"""
            input {{
                hosts = {{ ["prosody.test"] = {{
                    "accounts", "roster", "vcard", "private", "archive-archive", "pep-pubsub",
                }} }};
                type = "internal";
                path = "{self.directory}/prosody.test/data";
            }}
            output {{ type = "xep0227"; }}
            """
        # The migrator writes XEP-0227 into the data directory that it is compiled with.
        mounted = f"mount --bind {output} /var/lib/prosody && prosody-migrator --config=$0"
        self._run("unshare", "--mount", "sh", "-c", mounted, str(self._write("migrator.lua", config)))
        return output

    def old_ejabberd(self, storage: str = "auth_password_format: scram") -> Server:
        """Starts ejabberd. `storage` has lines of its configuration: by default, it uses Mnesia."""
        domain = "ejabberd.test"
        config = f"""
            hosts: [{domain}]
            loglevel: {self.level}
            acme: {{auto: false}}
            certfiles: [{self.certificates / domain}.pem, {self.certificates / domain}.key]
            registration_timeout: infinity
            listen:
              - {{ip: {HOSTS[domain][0]}, port: 5222, module: ejabberd_c2s, starttls_required: true}}
              - ip: {HOSTS[domain][0]}
                port: 5280
                module: ejabberd_http
                request_handlers: {{/upload: mod_http_upload}}
            modules:
              mod_http_upload:
                access: all
                put_url: "http://{HOSTS[domain][0]}:5280/upload"
                docroot: "{self.uploads}"
              mod_shared_roster: {{}}
              mod_admin_extra: {{}}
              mod_mam: {{default: always}}
              mod_muc: {{default_room_options: {{mam: true}}}}
              mod_pubsub:
                plugins: [flat, pep]
                force_node_config: {{"storage:bookmarks": {{access_model: whitelist}}}}
            """
        modules = "blocking caps disco last offline ping privacy private register roster vcard".split()
        config += "".join(f"  mod_{module}: {{}}\n            " for module in modules)
        self._write("ejabberd.yml", textwrap.dedent(config) + storage)
        self._write("ejabberdctl.cfg", "ERL_OPTIONS='+S 1 +sbwt none +sbwtdcpu none +sbwtdio none'")
        shutil.copy("/etc/ejabberd/inetrc", self.directory)
        return self._until_listening(domain, self._spawn(domain, self._ejabberdctl("foreground-quiet"), "ejabberd"))

    def ejabberd_exports(self) -> tuple[pathlib.Path, pathlib.Path]:
        """Returns the file of `ejabberdctl dump` and the folder of `ejabberdctl export_piefxis`."""
        dump, folder = self._folder("dump", "ejabberd") / "ejabberd.dump", self._folder("piefxis", "ejabberd")
        self.ejabberdctl("dump", str(dump))
        self.ejabberdctl("export_piefxis", str(folder))
        self.stop_ejabberd()
        return dump, folder

    def stop_ejabberd(self) -> None:
        """Waits for the end of its process, because the next ejabberd does not start while the name is in use."""
        self.ejabberdctl("stop")
        self.processes["ejabberd.test"].wait(COMMAND_S)

    def ejabberdctl(self, *words: str) -> None:
        self._run(*self._ejabberdctl(*words), user="ejabberd")

    def _ejabberdctl(self, *words: str) -> list[str]:
        home = str(self.directory / "ejabberd.test")
        places = ["--config-dir", str(self.directory), "--spool", home, "--logs", home]
        return ["env", f"HOME={home}", "/usr/sbin/ejabberdctl", *places, *words]

    def _folder(self, name: str, user: str) -> pathlib.Path:
        (self.directory / name).mkdir()
        shutil.chown(self.directory / name, user, user)
        return self.directory / name

    def _run(self, *command: str, user: str | None = None) -> None:
        done = subprocess.run(
            command, user=user, group=user, cwd=self.directory, capture_output=True, text=True, timeout=COMMAND_S
        )
        assert done.returncode == 0, f"{command}:\n{done.stdout}{done.stderr}"
