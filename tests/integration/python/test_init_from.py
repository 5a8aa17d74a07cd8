"""`althing init --from`, and the settings that it needs: reserved names and the defaults of rooms.

tests/interop/moving/stock.py replaces real servers.
"""

import json
import stat

import pytest

from harness.bosh import BoshClient
from harness.client import Client
from harness.compat import tomllib
from harness.endpoint import Account
from harness.node import Node

SECRET = "a secret of the gateway"
EJABBERD = """
hosts: [localhost]
define_macro: {{ADDRESS: "{address}"}}
certfiles: [certs/server.*]
include_config_file: {{more.yml: {{disallow: [hosts]}}}}
listen:
  - {{port: 15222, ip: ADDRESS, module: ejabberd_c2s, starttls_required: true}}
  - {{port: 5223, ip: ADDRESS, module: ejabberd_c2s, tls: true}}
  - {{port: 5347, ip: ADDRESS, module: ejabberd_service, hosts: {{irc.localhost: {{password: {secret}}}}}}}
  - port: 5443
    ip: ADDRESS
    module: ejabberd_http
    tls: true
    request_handlers: {{/bosh: mod_bosh, /ws: ejabberd_http_ws, /upload: mod_http_upload}}
  - {{port: 1883, module: mod_mqtt}}
sql_password: hush-hush
acl:
  admin: {{user: [Ann]}}
  taken: {{user: [Postmaster, info@other.test], user_regexp: ["^(www.*|..)$"]}}
access_rules:
  register: {{deny: taken, allow: all}}
modules:
  mod_register: {{access: register}}
  mod_http_upload: {{put_url: "https://@HOST@:5443/upload"}}
"""
MORE = """
hosts: [other.test]
modules:
  mod_mam: {}
  mod_muc:
    host: rooms.@HOST@
    default_room_options: {persistent: true, public: false, members_only: true, anonymous: false}
"""
SMALL = "hosts: [a.test]\nlisten: [{port: 5269, module: ejabberd_s2s_in}]\n"
OPEN = "modules_enabled = { 'register', 'mam' }\nallow_registration = true\n"
HOST = "\nVirtualHost 'a.test'\n"
MUC = "modules_enabled = { 'mam' }" + HOST + "Component 'one.a.test' 'muc'\n"
SHARE = HOST + "Component 'one.a.test' 'http_file_share'\n"
PING = "modules: {mod_ping: {}}\n"
ADMIN = SMALL + PING + "acl: {admin: {user: ann}}\n"
WEB = """hosts: [a.test, b.test]
modules: {mod_http_upload: {}}
listen:
  - {port: 5222, ip: 10.0.0.1, module: ejabberd_c2s, starttls: true, access: c2s}
  - {port: 5443, module: ejabberd_http, tls: true, request_handlers: {/upload: mod_http_upload}}
access_rules: {c2s: {deny: blocked, allow: all}}
"""
LOGIN = """hosts: [a.test]
listen: [{port: 5222, module: ejabberd_c2s, starttls: true, max_stanza_size: 262144, access: %s}]
modules: {mod_register: {}}
"""
DENIALS = SMALL + "modules: {mod_register: {access: [" + "{deny: taken}, " * 3000 + "allow]}}\n"


def init(node, name, text, *words, **options):
    (node.directory / name).write_bytes(text if isinstance(text, bytes) else text.encode())
    node.config_file.unlink(missing_ok=True)
    return node.run("init", "--from", node.directory / name, "--data-dir", node.directory / "data", *words, **options)


def translated(tmp_path, name, text):
    """The settings by `section.key`, and the output."""
    node = Node(tmp_path)
    printed = init(node, name, text, "--certificate", node.certificate, "--key", node.key)
    sections = tomllib.loads(node.config_file.read_text())
    return {f"{section}.{key}": value for section, keys in sections.items() for key, value in keys.items()}, printed


def test_clients_of_ejabberd_keep_their_ports_paths_and_rules(tmp_path):
    node = Node(tmp_path)
    (tmp_path / "more.yml").write_text(MORE)
    printed = init(node, "ejabberd.yml", EJABBERD.format(address=node.address, secret=SECRET))
    assert "mod_mqtt on port 1883 (ejabberd.yml:15)" in printed and "sql_password (ejabberd.yml:16)" in printed
    text = node.config_file.read_text()
    assert all(secret not in printed + text for secret in (SECRET, "hush-hush"))
    assert not (tmp_path / "irc.localhost.secret").stat().st_mode & stat.S_IROTH
    config = tomllib.loads(text)
    assert (config["xmpp"]["domains"], config["xmpp"]["admins"]) == (["localhost"], ["ann@localhost"])
    assert config["archive"]["retention_days"] == config["upload"]["expiry_days"] == 0
    assert config["upload"]["url"] == "https://localhost:5443" and not config["federation"]["enabled"]

    node.c2s, node.web_tls = 15222, 5443
    node.environment = {
        "ALTHING__LISTEN__HTTP": f"{node.address}:{node.http}",
        "ALTHING__LISTEN__API": f"{node.address}:5285",
        "ALTHING__REGISTRATION__UNLIMITED_ON_LOOPBACK": "true",
    }
    with node:
        for name in ("postmaster", "www", "www2", "xy"):
            assert Client(node).open().register(Account(f"{name}@localhost", "secret")) == "conflict"
        node.add_user(Account("postmaster@localhost", "secret"))
        user = Account("info@localhost", "secret")
        assert Client(node).open().register(user) == "result"
        Client(node, "component", "irc.localhost").handshake(SECRET)
        Client(node, "websocket", path="/ws").open().authenticate(user)
        BoshClient([node], path="/bosh").open().log_in(user)
        client = Client(node, "starttls").open().log_in(user)
        # A reserved name is not reserved for rooms.
        client.send("<presence to='www@rooms.localhost/me'><x xmlns='http://jabber.org/protocol/muc'/></presence>")
        info = client.ask("get", "<query xmlns='http://jabber.org/protocol/disco#info'/>", "www@rooms.localhost")
        features = {feature.get("var") for feature in info.iterfind(".//{*}feature")}
        assert features >= {"muc_persistent", "muc_hidden", "muc_membersonly", "muc_nonanonymous", "muc_unmoderated"}


def test_json_lists_what_was_not_carried_over(tmp_path):
    node = Node(tmp_path)
    own = ["--certificate", node.certificate, "--key", node.key]
    result = json.loads(init(node, "ejabberd.yml", ADMIN + "sql_password: hush-hush\n", "--json", *own))
    assert (result["domains"], result["admins"]) == (["a.test"], ["ann@a.test"])
    assert "sql_password (ejabberd.yml:5)" in [note["option"] for note in result["untranslated"]]


def test_yaml_is_read_as_ejabberd_reads_it(tmp_path):
    text = """hosts: [
  "a.test"
]
listen:
  - port:\t5347
    module: ejabberd_service
    hosts: {irc.a.test: {password: "one!two,three
      four five"}}
other: [!tag, b]
modules:
  mod_last: {
    # cache_size: 1000
  }
  mod_muc: {host: rooms.a.test}# for all
motd: |
  no final line break"""
    config, _ = translated(tmp_path, "a.yml", text)
    assert config["xmpp.hosts"] == [{"domain": "a.test", "rooms": "rooms.a.test"}]
    assert config["components.listen"] == ["0.0.0.0:5347"]
    assert (tmp_path / "irc.a.test.secret").read_text() == "one!two,three four five\n"


def test_an_included_file_of_erlang_terms_is_named(tmp_path):
    (tmp_path / "old.cfg").write_text("{modules, []}.")
    refusal = init(Node(tmp_path), "a.yml", SMALL + "include_config_file: old.cfg", fails=True)
    assert "old.cfg: convert this format first" in refusal


def test_certificates_are_chosen_by_their_names_validity_and_chain(tmp_path):
    node = Node(tmp_path)
    node.ca.issue(["a.test", "b.test"], "expired", days=(-9, -1))
    for domain in ("a.test", "b.test"):
        node.ca.issue([domain], "issued")
        (live := tmp_path / "certs" / domain).mkdir()
        leaf = (tmp_path / "certs/issued.pem").rename(live / "cert.pem").read_text()
        (tmp_path / "certs/issued.key").rename(live / "privkey.pem")
        (live / "fullchain.pem").write_text(leaf + node.ca.path.read_text())
    printed = init(node, "prosody.cfg.lua", "VirtualHost 'b.test'" + HOST)
    assert "expired.pem\n      It is not used: it is only valid from" in printed
    tls = tomllib.loads(node.config_file.read_text())["tls"]
    chosen = [pair["certificate"] for pair in (tls, *tls["certificates"])]
    assert chosen == [f"{tmp_path}/certs/{domain}/fullchain.pem" for domain in ("b.test", "a.test")]


def test_prosody_is_read_without_running_it(tmp_path):
    (tmp_path / "conf.d").mkdir()
    (tmp_path / "conf.d/a.cfg.lua").write_text("""local domain = "a" .. ".test"
        VirtualHost (domain)
        Component ("muc." .. domain) "muc"
            modules_enabled = { "muc_mam" }; muc_log_expires_after = "4w"; restrict_room_creation = true
        Component "share.a.test" "http_file_share"
            http_file_share_expires_after = 2 * 86400; http_file_share_size_limit = 2^40
        Component "irc.a.test" { component_secret = "short" }
        """)
    main = f"""{OPEN} c2s_direct_tls_ports = {{ 443 }} --[[ c2s_ports = {{ 1 }} ]]
        motd_text = os.execute("touch {tmp_path}/ran")
        Include "conf.d/*.cfg.lua"
        """
    config, printed = translated(tmp_path, "prosody.cfg.lua", main)
    assert "motd_text (prosody.cfg.lua:4)" in printed and not (tmp_path / "ran").exists()
    assert len((tmp_path / "irc.a.test.secret").read_text()) > 16 and "irc.a.test.secret" in printed
    expected = {
        "xmpp.hosts": [{"domain": "a.test", "rooms": "muc.a.test", "upload": "share.a.test"}],
        "listen.c2s": ["[::]:5222"],
        "listen.c2s_tls": ["[::]:443"],
        "listen.web": ["127.0.0.1:5280"],
        "listen.http": "127.0.0.1:5290",
        "upload.url": "https://share.a.test:5281",
        "upload.expiry_days": 2,
        "upload.max_file_bytes": 10**12,
        "archive.retention_days": 28,
        "rooms.creators": "admins",
        "rooms.default_public": False,
        "registration.enabled": True,
        "federation.enabled": True,
    }
    assert {key: config[key] for key in expected} == expected


# Promise 30.
@pytest.mark.parametrize(
    ("name", "text", "closed"),
    [
        ("a.yml", SMALL + "modules: {mod_ping: {}}", "registration"),
        ("a.yml", SMALL + "modules: {mod_register: {access: undefined}}", "registration"),
        ("a.yml", SMALL + "modules: {mod_register: {ip_access: {allow: {ip: 10.0.0.0/8}}}}", "registration"),
        ("a.yml", SMALL + "modules: {mod_register: {captcha_protected: true}}", "registration"),
        (
            "a.yml",
            SMALL + "modules: {mod_register: {access: {deny: {user_regexp: '[0-9]'}, allow: all}}}",
            "registration",
        ),
        ("a.yml", SMALL + "auth_method: ldap\nmodules: {mod_register: {}}", "registration"),
        ("a.yml", SMALL + "s2s_access: {deny: {user: root}, allow: all}\nmodules: {mod_register: {}}", ""),
        ("a.yml", SMALL + "s2s_default_policy: deny\nmodules: {mod_register: {}}", "federation"),
        ("a.yml", SMALL + "s2s_default_policy: allow\nmodules: {mod_register: {}}", ""),
        ("a.yml", SMALL + "s2s_access: none\nmodules: {mod_register: {}}", "federation"),
        (
            "a.yml",
            SMALL + "s2s_access: {deny: {server_glob: '*.x'}, allow: all}\nmodules: {mod_register: {}}",
            "federation",
        ),
        ("a.yml", SMALL + "include_config_file: missing.yml\nmodules: {mod_register: {}}", "registration federation"),
        ("a.lua", OPEN + HOST + "modules_enabled = { 'invites_register' }", "registration"),
        ("a.lua", OPEN + "allowlist_registration_only = true" + HOST, "registration"),
        ("a.lua", OPEN + HOST + "VirtualHost 'b.test' allow_registration = false", "registration"),
        ("a.lua", OPEN + "modules_disabled = { 's2s' }" + HOST, "federation"),
        ("a.lua", OPEN + "modules_disabled = { ENV_OFF }" + HOST, "registration federation"),
        ("a.lua", OPEN + "if x then s2s_ports = {} end" + HOST, "registration federation"),
    ],
    ids=lambda value: value[-40:],
)
def test_what_was_restricted_does_not_open(tmp_path, name, text, closed):
    config, _ = translated(tmp_path, name, text)
    assert [key for key in ("registration", "federation") if not config[f"{key}.enabled"]] == closed.split()


CASES = {
    "second room service": (
        MUC + "Component 'two.a.test' 'muc' modules_enabled = { 'muc_mam' } muc_log_expires_after = 'never'",
        {"archive.retention_days": 0},
        "only one service",
    ),
    "second upload service": (
        SHARE + "Component 'two.a.test' 'http_file_share' http_file_share_expires_after = 'never'",
        {"upload.expiry_days": 0},
        "only one service",
    ),
    "mam_muc": (MUC + "modules_enabled = { 'mam_muc' }", {"archive.retention_days": 0}, "mod_mam_muc"),
    "muc_log": (MUC + "modules_enabled = { 'muc_log' }", {"archive.retention_days": 0}, "mod_muc_log"),
    "public uploads": (SHARE, {"listen.web_tls": ["[::]:5281"]}, "now also accepts logins"),
    "uploads beside a VPN": (
        "c2s_interfaces = { '10.0.0.1' }" + SHARE,
        {"listen.web_tls": ["10.0.0.1:5281"], "listen.web": ["127.0.0.1:5280"]},
        "listens only on the addresses",
    ),
    "uploads of ejabberd": (WEB, {"listen.web_tls": ["10.0.0.1:5443"]}, "now also accepts logins"),
    "public BOSH": (WEB.replace("/upload:", "/bosh: mod_bosh, /upload:"), {"listen.web_tls": ["0.0.0.0:5443"]}, ""),
    "blocked on one host": (
        WEB + "host_config: {b.test: {acl: {blocked: {user: Bob}}}}",
        {"auth.blocked_accounts": ["bob@b.test"]},
        "all but bob",
    ),
    "logins for staff": (LOGIN % "{allow: {user: ann}}", {"registration.enabled": False}, "CAN LOG IN"),
    "guests from a LAN": (
        LOGIN % "{allow: {ip: 10.0.0.0/8}}" + "auth_method: anonymous",
        {"auth.anonymous_hosts": None},
        "who may log in",
    ),
    "blocked remote server": (
        LOGIN % "{deny: {server: spam.test}, allow: all}",
        {"registration.enabled": True},
        "All options were carried over",
    ),
    "denied administrator": (
        SMALL + PING + "access_rules: {configure: {deny: {user: Bob}, allow: {user: [ann, bob@a.test]}}}",
        {"xmpp.admins": ["ann@a.test"]},
        "administrator bob@a.test",
    ),
    "host configured twice": (
        SMALL
        + "modules: {mod_register: {access: {deny: taken, allow: all}}}\n"
        + "".join(f"append_host_config: {{a.test: {{acl: {{taken: {{user: {name}}}}}}}}}\n" for name in "xy"),
        {"registration.reserved_names": ["y", "x"]},
        "",
    ),
    "local rooms": (MUC + "modules_disabled = { 's2s' }", {"rooms.remote_domains": 0}, "mod_s2s is disabled on one"),
    "shared rooms": (
        SMALL.replace("a.test", "b.test, a.test") + "modules: {mod_muc: {host: muc.a.test}}",
        {"xmpp.hosts": [{"domain": "a.test", "rooms": "muc.a.test"}]},
        "cannot share a service",
    ),
    "dialback for all": (
        SMALL + "modules: {mod_s2s_dialback: {}}",
        {"federation.dialback": None},
        "federation.insecure_domains",
    ),
    "insecure domains": (
        "modules_enabled = { 'dialback' } s2s_secure_auth = true s2s_insecure_domains = { 'old.test' }" + HOST,
        {"federation.dialback": False, "federation.insecure_domains": ["old.test"]},
        "also covers the subdomains",
    ),
    "dialback for one": (
        SMALL + "modules: {mod_s2s_dialback: {access: {allow: {server: old.test}}}}",
        {"federation.dialback": False},
        "Dialback is off",
    ),
    "trusted servers": (
        SMALL + "s2s_use_starttls: required_trusted\nmodules: {mod_s2s_dialback: {}}",
        {"federation.dialback": False},
        "Dialback is off",
    ),
    "secure domains": (
        "modules_enabled = { 'dialback' } s2s_secure_domains = { 'bank.test' }" + HOST,
        {"federation.dialback": False},
        "Dialback is off",
    ),
    "partners by pattern": (
        SMALL + PING + "acl: {partners: {server: x.test, server_glob: '*.y.test'}}\ns2s_access: {allow: partners}",
        {"federation.allow": ["x.test"]},
        "Add the domains",
    ),
    "one account a day": (
        OPEN + "min_seconds_between_registrations = 86400" + HOST,
        {"registration.per_ip_burst": 1, "registration.per_ip_per_hour": 1},
        "the lowest rate",
    ),
    "two accounts an hour": (LOGIN % "all" + "registration_timeout: 1800", {"registration.per_ip_per_hour": 2}, ""),
    "rates of two hosts": (
        OPEN + HOST + "registration_throttle_period = 60 VirtualHost 'b.test' registration_throttle_period = 1800",
        {"registration.per_ip_per_hour": 2},
        "several values",
    ),
    "leftover passwords": (SMALL + PING + "auth_method: ldap", {}, "imported passwords work"),
    "proxy for one user": (
        "modules_enabled = { 'proxy65' } proxy65_acl = { 'ann@a.test' }" + HOST,
        {"proxy65.enabled": False},
        "cannot restrict the proxy",
    ),
    "archive in SQL": (SMALL + "modules: {mod_mam: {db_type: sql}}", {}, "althing import SQL-DUMP"),
    "Prosody in SQL": ("storage = 'sql' sql = { driver = 'MySQL' }" + HOST, {}, "althing import SQL-DUMP"),
    "host without c2s": (
        HOST + "modules_disabled = { 'c2s' }",
        {"auth.blocked_accounts": ["*@a.test"]},
        "mod_c2s is disabled on a.test",
    ),
    "nobody may configure": (ADMIN + "access_rules: {configure: {deny: all}}", {"xmpp.admins": []}, "names no admin"),
    "undefined configure": (ADMIN, {"xmpp.admins": ["ann@a.test"]}, "no rule `configure`"),
    "unread code": (
        HOST + "authentication = 'anonymous' if x then enabled = false end",
        {"auth.anonymous_hosts": None},
        "Check all listeners",
    ),
    "invalid origin": (WEB + "websocket_origin: chat.a.test", {"web.allowed_origins": []}, "It is []"),
    "invalid policy": (SMALL + "modules: {mod_mam: {default: some}}", {"archive.default": "never"}, "archive.default"),
    "proxy without a port": (
        "modules_enabled = { 'proxy65' } proxy65_ports = {}" + HOST,
        {"proxy65.enabled": False},
        "proxy65.listen",
    ),
    "repeated name": (DENIALS + "acl: {taken: {user: root}}", {"registration.reserved_names": ["root"]}, ""),
    "long name": (
        DENIALS + f"acl: {{taken: {{user: {'x' * 100_000}}}}}",
        {"registration.enabled": False, "registration.reserved_names": None},
        "cannot apply this restriction",
    ),
}


# Promise 30.
@pytest.mark.parametrize(("text", "expected", "note"), CASES.values(), ids=CASES)
def test_nothing_opens_expires_or_is_dropped_without_a_note(tmp_path, text, expected, note):
    config, printed = translated(tmp_path, "a.lua" if "VirtualHost" in text else "a.yml", text)
    assert {key: config.get(key) for key in expected} == expected and note in printed


@pytest.mark.parametrize(
    ("name", "text", "cause"),
    [
        ("a.yml", SMALL[:-5], "a.yml:2: the file is truncated"),
        ("a.yml", SMALL, "`modules` is missing: the file is truncated"),
        ("a.yml", SMALL, "If it is complete, add the line `modules: {}`"),
        ("a.yml", 'a: "b\n' + SMALL, "quoted scalar that begins in line 1"),
        ("a.yml", SMALL + "modules:\n\tmod_ping: {}\n" + PING, "spaces instead of tabs"),
        ("a.yml", SMALL + "a: \x1b\n" + PING, "a.yml:3: invalid YAML: control characters"),
        ("a.yml", SMALL + 'a: "\\', "a.yml:3: the file is truncated"),
        ("a.yml", SMALL.encode("utf-16-le"), "UTF-16"),
        ("a.lua", OPEN[:30], "a.lua:1: the file is truncated"),
        ("a.lua", "\n-- Köln".encode("latin-1"), "line 2 is not UTF-8"),
        ("a.lua", "VirtualHost (os.getenv('DOMAIN'))", "a.lua:1: the host's name is Lua code"),
        ("a.lua", " " * 2**21, "larger than 1 MiB"),
        ("a.lua", "certificates = 'none'" + HOST, "No usable certificate of prosody"),
    ],
    ids=lambda value: value[-20:],
)
def test_an_unusable_file_is_explained_and_nothing_is_written(tmp_path, name, text, cause):
    node = Node(tmp_path)
    assert cause in init(node, name, text, fails=True)
    assert not node.config_file.exists()
