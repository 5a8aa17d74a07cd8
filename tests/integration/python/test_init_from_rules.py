"""`althing init --from` carries restrictions over, and begins by saying which ones it cannot (promise 30)."""

import base64
import hashlib
import hmac
import json
import re
import time

import pytest

from harness.api import Api
from harness.client import Client
from harness.endpoint import Account
from harness.node import Node
from test_init_from import init, translated

EJABBERD = """hosts: [a.test]
listen:
  - {port: 5222, module: ejabberd_c2s, starttls: true, access: c2s}
  - {port: 5269, module: ejabberd_s2s_in}
"""
OPEN = EJABBERD + "access_rules: {c2s: {allow: all}}\n"
QUOTA = OPEN + "modules: {mod_http_upload: {}, mod_http_upload_quota: {max_days: 30}}\n"
PROSODY = """modules_enabled = { "mam" }
archive_expires_after = "1w"
%s
VirtualHost "a.test"
Component "upload.a.test" "http_file_share"
    http_file_share_expires_after = 2 * 86400
"""
HOST = "\nVirtualHost 'a.test'\n"
BIND = "<bind xmlns='urn:ietf:params:xml:ns:xmpp-bind'/>"
MUC = "http://jabber.org/protocol/muc"
KEY = b"0123456789abcdef0123456789abcdef"


def tables(printed):
    """The cells after the first one, by heading and row."""
    found = {}
    for block in printed.split("\n\n"):
        heading, *lines = block.splitlines()
        if not heading.endswith(":") or "Althing" not in lines[0]:
            break
        rows = [re.split(r"  +", line.strip()) for line in lines[1:]]
        found[heading.removesuffix(":")] = {name: cells for name, *cells in rows}
    return found


def b64(data):
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


def running(node, text):
    """Prepares `node` to run the translation of an ejabberd.yml without its listeners."""
    listener = f"listen: [{{port: 15222, ip: {node.address}, module: ejabberd_c2s, starttls: true, access: c2s}}]\n"
    init(node, "ejabberd.yml", listener + text, "--certificate", node.certificate, "--key", node.key)
    node.c2s = 15222
    node.environment = {
        "ALTHING__LISTEN__HTTP": f"{node.address}:{node.http}",
        "ALTHING__LISTEN__API": f"{node.address}:5285",
    }
    return node


# Promise 30.
def test_the_output_begins_with_the_rules_of_each_domain(tmp_path):
    text = """modules_enabled = { "mam", "register" }
        VirtualHost "a.test"
        VirtualHost "b.test"
        VirtualHost "c.test" archive_expires_after = "never" allow_registration = true modules_disabled = { "s2s" }"""
    config, printed = translated(tmp_path, "a.lua", text)
    assert config["xmpp.hosts"] == [{"domain": name, "retention_days": 7} for name in ("a.test", "b.test")]
    found = tables(printed)
    assert list(found) == ["a.test, b.test", "c.test"]
    assert found["a.test, b.test"]["chat archives kept"] == ["7 days", "7 days"]
    assert found["a.test, b.test"]["federation"] == ["open", "closed", "stricter"]
    assert found["c.test"]["chat archives kept"] == ["forever", "forever"]
    assert found["c.test"]["registration"] == ["open", "closed", "stricter"]
    assert "LOOSER" not in printed and "UNKNOWN" not in printed


def test_json_has_the_comparison_and_the_obstacles(tmp_path):
    node = Node(tmp_path)
    text = EJABBERD + "access_rules: {c2s: {allow: {ip: 10.0.0.0/8}}}\nmodules: {mod_delegation: {}}"
    result = json.loads(init(node, "a.yml", text, "--json", "--certificate", node.certificate, "--key", node.key))
    looser = [(row["domain"], row["topic"]) for row in result["comparison"] if row["change"] == "looser"]
    assert looser == [("a.test", "logins")]
    assert [obstacle["option"] for obstacle in result["obstacles"]] == ["mod_delegation (a.yml:6)"]


def test_unrelated_lua_leaves_the_retention_alone(tmp_path):
    config, printed = translated(tmp_path, "a.lua", PROSODY % 'if os.getenv("DEBUG") then log = "*console" end')
    assert (config["archive.retention_days"], config["upload.expiry_days"]) == (7, 2)
    assert tables(printed)["a.test"]["chat archives kept"] == ["7 days", "7 days"]


@pytest.mark.parametrize(
    "code",
    [
        'if x then archive_expires_after = "1y" end',
        'local extend = function() archive_expires_after = "1y" end',
        '_G["archive_" .. "expires_after"] = "1y"',
        'Include "missing.cfg.lua"',
    ],
)
def test_code_that_can_extend_a_retention_deletes_nothing_and_is_named(tmp_path, code):
    config, printed = translated(tmp_path, "a.lua", PROSODY % code)
    assert config["archive.retention_days"] == 0 and "The old retention is NOT APPLIED" in printed
    assert tables(printed)["a.test"]["chat archives kept"] == ["unknown", "forever", "UNKNOWN"]


MARKED = {
    "logins by address": (
        EJABBERD + "access_rules: {c2s: {deny: {ip: 10.0.0.0/8}, allow: all}}\nmodules: {mod_ping: {}}",
        ["logins", "restricted by access", "all accounts", "LOOSER"],
    ),
    "directory": (OPEN + "auth_method: ldap\nmodules: {mod_ping: {}}", ["login methods", "ldap", "password", "LOOSER"]),
    "missing token key": (
        OPEN + "auth_method: jwt\njwt_key: none.jwk\nmodules: {mod_ping: {}}",
        ["login methods", "jwt", "password", "LOOSER"],
    ),
    "subdomains of partners": (
        OPEN + "s2s_access: {allow: {server: x.test}}\nmodules: {mod_ping: {}}",
        ["federation", "only x.test", "only *.x.test, x.test", "LOOSER"],
    ),
    "lower quota for some": (
        QUOTA + "acl: {trial: {user: bob}}\nshaper_rules: {hard_upload_quota: [{10: trial}, 500]}",
        ["files per user", "10 MiB", "500 MiB", "LOOSER"],
    ),
    "offline quota": (
        OPEN + "modules: {mod_offline: {}}\nshaper_rules: {max_user_offline_messages: 100}",
        ["offline messages per user", "100", "1000", "LOOSER"],
    ),
    "room option": (
        OPEN + "modules: {mod_muc: {default_room_options: {captcha_protected: true}}}",
        ["options of new rooms", "restricted by captcha_protected", "open", "LOOSER"],
    ),
    "rooms for staff": (
        OPEN + "modules: {mod_muc: {access: {allow: {user: ann}}}}",
        ["use of rooms", "restricted by access", "open", "LOOSER"],
    ),
    "an hour": (PROSODY % "archive_expires_after = '1h'", ["chat archives kept", "1 hour", "1 day", "LOOSER"]),
    "unreadable period": (
        PROSODY % "archive_expires_after = 'a while'",
        ["chat archives kept", "unknown", "forever", "UNKNOWN"],
    ),
    "rooms beside chats": (
        PROSODY % "" + "Component 'r.a.test' 'muc' modules_enabled = { 'muc_mam' } muc_log_expires_after = '1d'",
        ["room archives kept", "1 day", "7 days", "LOOSER"],
    ),
    "daily quota": (PROSODY % "", ["files per user", "100 MiB a day", "200 MiB", "LOOSER"]),
    "global quota": (
        PROSODY % "http_file_share_global_quota = 2^30",
        ["files of all users", "1 GiB", "no limit", "LOOSER"],
    ),
    "firewall": ("modules_enabled = { 'firewall' }" + HOST, ["federation", "unknown", "open", "UNKNOWN"]),
}


# Promise 30.
@pytest.mark.parametrize(("text", "row"), MARKED.values(), ids=MARKED)
def test_each_looser_or_unknown_rule_is_marked(tmp_path, text, row):
    _, printed = translated(tmp_path, "a.lua" if "VirtualHost" in text else "a.yml", text)
    assert tables(printed)["a.test"][row[0]] == row[1:] and "Check each LOOSER or UNKNOWN row" in printed


CARRIED = {
    "quota of ejabberd": (
        QUOTA + "shaper_rules: {soft_upload_quota: {450: all}, hard_upload_quota: [{500: all}]}",
        {"upload.max_bytes_per_user": 500 << 20, "upload.expiry_days": 30},
    ),
    "mod_http_upload": (
        "modules_enabled = { 'http_upload' } http_upload_quota = 2^30 http_upload_expire_after = 86400 * 3" + HOST,
        {"upload.max_bytes_per_user": 1 << 30, "upload.expiry_days": 3, "upload.max_file_bytes": 1 << 20},
    ),
    "higher offline quota": (
        OPEN + "modules: {mod_offline: {}}\nshaper_rules: {max_user_offline_messages: {9000: admin, 5000: all}}",
        {"offline.messages": 5000, "offline.bytes": 5 << 24, "offline.sender_percent": 100},
    ),
    "offline quota without shares": (
        OPEN + "modules: {mod_offline: {}}\nshaper_rules: {max_user_offline_messages: 1000}",
        {"offline.messages": 1000, "offline.sender_percent": 100, "offline.strangers_percent": 100},
    ),
    "no offline quota": (OPEN + "modules: {mod_offline: {}}", {"offline.messages": 100_000, "offline.bytes": 1 << 30}),
    "ejabberd's default rate of registrations": (
        OPEN + "modules: {mod_register: {}}",
        {"registration.per_ip_burst": 1, "registration.per_ip_per_hour": 6},
    ),
    "habits of ejabberd": (
        OPEN + "modules: {mod_muc: {default_room_options: {allow_subscription: true}}}",
        {
            "compatibility.api_room_defaults": True,
            "compatibility.unlocked_rooms": True,
            "compatibility.plain_joins": True,
            "rooms.default_subscriptions": True,
            "rooms.tombstone_days": 0,
        },
    ),
    "habits of Prosody": (
        HOST + "Component 'r.a.test' 'muc' muc_room_locking = false",
        {"compatibility.unlocked_rooms": True, "compatibility.plain_joins": None},
    ),
    "strangers only logged": (OPEN + "modules: {mod_block_strangers: {drop: false}}", {"filters.rules": None}),
}


@pytest.mark.parametrize(("text", "expected"), CARRIED.values(), ids=CARRIED)
def test_limits_and_habits_are_carried_over(tmp_path, text, expected):
    config, printed = translated(tmp_path, "a.lua" if "VirtualHost" in text else "a.yml", text)
    assert {key: config.get(key) for key in expected} == expected and "LOOSER" not in printed


def test_a_low_offline_quota_keeps_the_shares_for_contacts(tmp_path):
    text = OPEN + "modules: {mod_offline: {}}\nshaper_rules: {max_user_offline_messages: 100}"
    config, _ = translated(tmp_path, "a.yml", text)
    assert "offline.strangers_percent" not in config and "offline.sender_percent" not in config


def test_room_options_without_effect_are_accepted_and_marked(tmp_path):
    defaults = "{logging: true, captcha_protected: true, allow_query_users: false, mam: true}"
    text = OPEN + f"modules: {{mod_http_api: {{}}, mod_muc: {{default_room_options: {defaults}}}}}"
    config, printed = translated(tmp_path, "a.yml", text)
    assert sorted(config["compatibility.ignored_room_options"]) == ["captcha_protected", "logging"]
    marked = re.findall(r"(\w+) \([^)]*\):?\s+LOOSER\.", printed)
    assert sorted(marked) == ["allow_query_users", "captcha_protected"]
    assert "api-ejabberd.md" in printed and "limits.stanza_bytes" in printed


@pytest.mark.parametrize(
    ("name", "text", "rule"),
    [
        ("a.yml", OPEN + "modules: {mod_block_strangers: {}}", "only a.test"),
        ("a.lua", "modules_enabled = { 'block_strangers' }" + HOST, "refused"),
    ],
    ids=["ejabberd", "prosody"],
)
def test_the_refusal_of_strangers_is_confirmed(tmp_path, name, text, rule):
    _, printed = translated(tmp_path, name, text)
    assert tables(printed)["a.test"]["messages from strangers"] == [rule, rule]


@pytest.mark.slow
def test_a_destroyed_room_of_an_ejabberd_site_can_be_recreated_by_anybody(tmp_path):
    text = "hosts: [localhost]\nacl: {admin: {user: boss}}\naccess_rules: {c2s: {allow: all}}\n"
    with running(Node(tmp_path), text + "modules: {mod_muc: {default_room_options: {persistent: true}}}") as node:
        ann, ben = Account("ann@localhost", "secret"), Account("ben@localhost", "secret")
        room = "lobby@conference.localhost"
        for account in (ann, ben):
            node.add_user(account)
            client = Client(node, "starttls").open().log_in(account)
            client.send(f"<presence to='{room}/me'><x xmlns='{MUC}'/></presence>")
            assert client.wait_for(f"{{{MUC}#user}}x").find(".//{*}status[@code='201']") is not None
            assert client.ask("set", f"<query xmlns='{MUC}#owner'><destroy/></query>", room).get("type") == "result"


@pytest.mark.parametrize(
    ("text", "obstacle"),
    [
        (OPEN + "modules: {mod_muc_light: {}}", "MUC Light cannot"),
        (OPEN.replace("starttls:", "tls_verify: true, starttls:") + "modules: {mod_ping: {}}", "with a certificate"),
        (OPEN + "modules: {mod_pubsub: {nodetree: dag}}", "pubsub collections"),
        (HOST + "Component 'r.a.test' 'muc' modules_enabled = { 'muc_meeting_id' }", "Jitsi Meet cannot"),
        (HOST + "Component 'spaces.a.test' 'pubsub'", "Spaces cannot"),
        (HOST + "VirtualHost 'b.test' enabled = false authentication = 'ccert'", None),
    ],
    ids=lambda value: str(value)[-20:],
)
def test_apps_that_cannot_switch_are_named_first(tmp_path, text, obstacle):
    _, printed = translated(tmp_path, "a.lua" if "VirtualHost" in text else "a.yml", text)
    warnings = printed.partition(": written")[0].partition("Some of your apps")[2]
    assert obstacle in warnings if obstacle else not warnings


# Promise 30.
def test_blocked_users_and_strangers_stay_out(tmp_path):
    text = """hosts: [localhost]
acl: {blocked: {user: [Bob, ann@remote.test], user_regexp: '^spam'}, desk: {user: help}}
access_rules: {c2s: {deny: blocked, allow: all}}
modules: {mod_offline: {}, mod_block_strangers: {allow_local_users: false, access: {allow: desk}}}
"""
    node = running(Node(tmp_path), text)
    accounts = {name: Account(f"{name}@localhost", "secret") for name in ("ann", "bob", "spammer", "eve", "help")}
    users = "".join(f"<user name='{name}' password='secret'/>" for name in accounts)
    export = tmp_path / "users.xml"
    export.write_text(f"<server-data xmlns='urn:xmpp:pie:0'><host jid='localhost'>{users}</host></server-data>")
    node.run("import", export)
    with node:
        for name in ("bob", "spammer"):
            blocked = Client(node, "starttls").open().authenticate(accounts[name])
            assert blocked.ask("set", BIND).find("{*}error/{*}not-allowed") is not None
        # Back ends use this check as their own login.
        api = Api(node)
        for name, is_valid in (("ann", True), ("bob", False)):
            checked = api.post(f"/v1/users/{name}@localhost/password-checks", {"password": "secret"})
            assert checked["valid"] == is_valid
        ann, eve, desk = (Client(node, "starttls").open().log_in(accounts[name]) for name in ("ann", "eve", "help"))
        ann.send("<presence/>")
        ann.sync()
        eve.chat("ann@localhost", "from a stranger")
        assert eve.message().find("{*}error/{*}policy-violation") is not None
        desk.chat("ann@localhost", "from the help desk")
        assert ann.body() == "from the help desk"


def test_tokens_of_ejabberd_log_in_unless_their_user_is_blocked(tmp_path):
    (tmp_path / "key.jwk").write_text(json.dumps({"kty": "oct", "k": b64(KEY)}))
    text = """hosts: [localhost]
auth_method: [jwt, sql]
jwt_key: key.jwk
jwt_jid_field: who
acl: {admin: {user: boss}}
access_rules: {c2s: {deny: {user: bob}, allow: all}, configure: {allow: admin}}
modules: {mod_ping: {}}
"""

    def with_token(jid):
        claims = {"who": jid, "exp": int(time.time()) + 600}
        signed = ".".join(b64(json.dumps(part).encode()) for part in ({"alg": "HS256"}, claims))
        return Account(jid, f"{signed}.{b64(hmac.digest(KEY, signed.encode(), hashlib.sha256))}")

    with running(Node(tmp_path), text) as node:
        assert b64(KEY) not in node.config_file.read_text()
        Client(node, "starttls").open().log_in(with_token("ann@localhost"))
        blocked = Client(node, "starttls").open().authenticate(with_token("bob@localhost"))
        assert blocked.ask("set", BIND).find("{*}error/{*}not-allowed") is not None
        # The old server had passwords too, so a back end can register users who then log in either way.
        node.add_user(cleo := Account("cleo@localhost", "secret"))
        Client(node, "starttls").open().log_in(cleo)
        Client(node, "starttls").open().log_in(with_token("cleo@localhost"))
        api = Api(node)
        for password in ("wrong", with_token("ann@localhost").password, with_token("cleo@localhost").password + "x"):
            assert not api.post("/v1/users/cleo@localhost/password-checks", {"password": password})["valid"]
        # A token has created this account, which has no password.
        assert not api.post("/v1/users/ann@localhost/password-checks", {"password": "secret"})["valid"]


@pytest.mark.parametrize(
    "key",
    [json.dumps({"kty": "oct", "k": b64(b"short")}), pytest.param(b64(KEY), marks=pytest.mark.slow)],
    ids=["short secret", "bare public key"],
)
def test_a_weak_token_key_is_named_and_not_used(tmp_path, key):
    (tmp_path / "key.jwk").write_text(key)
    config, printed = translated(
        tmp_path, "a.yml", OPEN + "auth_method: jwt\njwt_key: key.jwk\nmodules: {mod_ping: {}}"
    )
    assert "sources.jwt" not in config and "tokens do not work" in printed
    assert tables(printed)["a.test"]["login methods"] == ["jwt", "password", "LOOSER"]
