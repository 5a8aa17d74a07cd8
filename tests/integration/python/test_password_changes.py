"""A new password ends the old one's sessions, whoever sets it.

`test_life_cycle.py` checks everything else that ends with them.
"""

import os
import pathlib
import pty
import time

import pytest

from harness import xmpp
from harness.api import Api
from harness.client import session
from harness.console import Console
from harness.endpoint import DOMAIN, Account
from harness.ldap import BASE, MockDirectory
from harness.node import Cluster, Node, inline
from harness.postgres import store_config
from harness.released import RELEASED, ReleasedNode
from harness.restapi import CONFIG, RestApi
from harness.sources import attempt, attempt_token, domains, get_token
from harness.wait import TIMEOUT_S, until
from harness.xmpp import bind2, name

SYNCED, UNSYNCED = "synced.test", "unsynced.test"
OLD, NEW = "the old password", "the new password"
# The periodic checks of sessions run every minute.
CHECK_TIMEOUT_S = 90 + TIMEOUT_S


@pytest.fixture(scope="module")
def directory():
    directory = MockDirectory()
    # A synchronization refuses to disable all users.
    directory.add_user("stays", OLD)
    yield directory
    directory.shutdown()


@pytest.fixture(scope="module")
def node(tmp_path_factory, directory):
    synced = directory.source | {"domain": SYNCED, "sync": {"interval_s": 3600}}
    sources = f"sources.ldap = [{inline(synced)}, {inline(directory.source | {'domain': UNSYNCED})}]\n"
    config = CONFIG + domains(SYNCED, UNSYNCED) + sources
    with store_config() as store, Node(tmp_path_factory.mktemp("passwords"), store + config) as started:
        yield started


@pytest.fixture(scope="module")
def api(node):
    return Api(node)


@pytest.fixture(scope="module")
def rest(node):
    return RestApi(node)


@pytest.fixture
def reload(node):
    def apply(config):
        node.configure(config)
        node.run("reload")

    yield apply
    apply("")


def create(api):
    account = Account(Account.unique("ann").jid, OLD)
    api.put(f"/v1/users/{account.jid}", {"password": OLD})
    return account


def employee(directory, domain, **attributes):
    account = Account(f"{Account.unique('staff').user}@{domain}", OLD)
    directory.add_user(account.user, OLD)
    directory.change(directory.user_dn(account.user), **attributes)
    return account


def open_sessions(node, account):
    """Leaves a detached session, and returns a connected one."""
    session(node, account, bind2(xmpp.ENABLE, tag="phone")).drop()
    return session(node, account, bind2(tag="laptop"))


def count_sessions(api, account):
    return sum(account.jid in str(item) for item in api.items("/v1/sessions"))


class Setters:
    """The ways in which an operator or a back end sets a password."""

    def __init__(self, node, api, rest):
        self.node, self.api, self.rest = node, api, rest

    def command(self, account, password, *options):
        return self.node.run("user", "passwd", account.jid, "--password-stdin", *options, stdin=password)

    def native(self, account, password, **fields):
        return self.api.put(f"/v1/users/{account.jid}", {"password": password} | fields)

    def ejabberd(self, account, password):
        self.api.post("/api/change_password", {"user": account.user, "host": account.domain, "newpass": password})

    def openfire(self, account, password):
        self.rest.call("PUT", f"users/{account.user}", {"password": password})


@pytest.fixture(scope="module")
def setters(node, api, rest):
    return Setters(node, api, rest)


# Promise 35.
@pytest.mark.parametrize("way", ["command", "native", "ejabberd", "openfire"])
def test_only_a_different_password_ends_sessions(node, api, setters, way):
    account = create(api)
    laptop, token = open_sessions(node, account), get_token(node, account)

    getattr(setters, way)(account, OLD)
    assert count_sessions(api, account) == 2
    assert attempt_token(node, account.jid, token) == "success"

    getattr(setters, way)(account, NEW)
    assert "the password was changed" in "".join(laptop.stream_error().itertext())
    assert count_sessions(api, account) == 0


def test_the_same_password_from_a_client_ends_nothing(node, api):
    account = create(api)
    laptop = open_sessions(node, account)
    assert laptop.register(account) == "result"
    assert count_sessions(api, account) == 2


def test_the_caller_learns_how_many_sessions_have_ended(node, api, setters):
    account = create(api)
    laptop = open_sessions(node, account)
    assert setters.native(account, OLD) == {"created": False, "changed": False}
    assert setters.native(account, NEW)["ended"] == {"sessions": 2, "unanswered": 0}
    laptop.stream_error()

    laptop = open_sessions(node, Account(account.jid, NEW))
    assert "password unchanged, 2 sessions ended" in setters.command(account, NEW, "--end-sessions")
    laptop.stream_error()


def test_a_back_end_can_keep_sessions(node, api, setters, reload):
    account = create(api)
    laptop = open_sessions(node, account)
    reload("compatibility.api_password_keeps_sessions = true")

    setters.command(account, "first", "--keep-sessions")
    setters.native(account, "second", keep_sessions=True)
    setters.ejabberd(account, "third")
    RestApi(node, "keeping", keep_sessions="true").call("PUT", f"users/{account.user}", {"password": NEW})

    laptop.sync()
    assert count_sessions(api, account) == 2
    assert [attempt(node, account.jid, password) for password in (OLD, NEW)] == ["not-authorized", "success"]


def test_blocking_an_account_ends_its_sessions(node, api, reload):
    blocked, other = create(api), create(api)
    laptop, others_laptop = open_sessions(node, blocked), open_sessions(node, other)

    reload(f"auth.blocked_accounts = ['{blocked.jid}']")
    assert name(laptop.stream_error()[0]) == "not-authorized"
    until(lambda: count_sessions(api, blocked) == 0, "the end of the detached session")
    others_laptop.sync()


# Directories


@pytest.mark.parametrize(
    "before, after, remaining",
    [
        ({"pwdLastSet": ["133000000000000000"]}, {"pwdLastSet": ["133000000000000001"]}, 0),
        # An administrator has set a password that the user must change.
        ({"pwdLastSet": ["133000000000000000"]}, {"pwdLastSet": ["0"]}, 0),
        ({"pwdChangedTime": ["20200131120000Z"]}, {"pwdChangedTime": ["20200131120001Z"]}, 0),
        # OpenLDAP adds the attribute at the first change.
        ({"entryCSN": ["1"]}, {"pwdChangedTime": ["20200131120000Z"]}, 0),
        # A replica lags behind.
        ({"pwdChangedTime": ["20200131120001Z"]}, {"pwdChangedTime": ["20200131120000Z"]}, 2),
        ({"pwdLastSet": ["1"], "modifyTimestamp": ["1"]}, {"modifyTimestamp": ["2"]}, 2),
        ({"entryCSN": ["1"], "modifyTimestamp": ["1"]}, {"entryCSN": ["2"], "modifyTimestamp": ["2"]}, 2),
    ],
)
def test_a_synchronization_ends_sessions_only_after_a_new_password(node, api, directory, before, after, remaining):
    account = employee(directory, SYNCED, **before)
    laptop = open_sessions(node, account)
    directory.change(directory.user_dn(account.user), **after)
    node.run("directory", "sync")
    assert count_sessions(api, account) == remaining
    laptop.drop()


def test_a_login_with_the_new_directory_password_ends_only_older_sessions(node, api, directory):
    account = employee(directory, SYNCED, pwdLastSet=["1"])
    thief = open_sessions(node, account)
    directory.change(directory.user_dn(account.user), userPassword=[NEW], pwdLastSet=["2"])

    owner = session(node, Account(account.jid, NEW), bind2())
    thief.stream_error()
    node.run("directory", "sync")
    owner.sync()
    assert count_sessions(api, account) == 1


@pytest.mark.parametrize(
    "attribute, future, past",
    [
        ("msDS-UserPasswordExpiryTimeComputed", "9223372036854775807", "133000000000000000"),
        ("passwordExpirationTime", "29990101000000Z", "20200101000000Z"),
        ("krbPasswordExpiration", "29990101000000Z", "20200101000000Z"),
    ],
)
def test_a_device_token_ends_when_the_directory_password_expires(node, directory, attribute, future, past):
    account = employee(directory, UNSYNCED, pwdLastSet=["1"], **{attribute: [future]})
    token = get_token(node, account)
    assert attempt_token(node, account.jid, token) == "success"

    directory.change(directory.user_dn(account.user), **{attribute: [past]})
    assert attempt_token(node, account.jid, token) == "credentials-expired"
    # A directory may grant a few more logins.
    assert get_token(node, account) is None


def test_a_device_token_ends_with_the_maximum_age_of_the_password_policy(node, directory):
    policy, yesterday = f"cn=policy,{BASE}", time.strftime("%Y%m%d%H%M%SZ", time.gmtime(time.time() - 86400))
    directory.entries[policy] = {}
    account = employee(directory, UNSYNCED, pwdChangedTime=[yesterday], pwdPolicySubentry=[policy])
    token = get_token(node, account)
    for max_age_s, result in [(0, "success"), (90_000, "success"), (80_000, "credentials-expired")]:
        directory.change(policy, objectClass=["pwdPolicy"], pwdMaxAge=[str(max_age_s)])
        assert attempt_token(node, account.jid, token) == result, max_age_s


@pytest.mark.slow
def test_periodic_checks_end_the_sessions_that_no_request_has_ended(node, api, directory, setters):
    # The checks go in the order of names and of binds, so the sessions that continue are checked first.
    directory.add_user("aaron", OLD)
    stays, kept = Account(f"aaron@{UNSYNCED}", OLD), create(api)
    removed, changed = (employee(directory, UNSYNCED, pwdLastSet=["1"]) for _ in range(2))
    missed = create(api)
    clients = {account: open_sessions(node, account) for account in (stays, kept, removed, changed, missed)}

    directory.delete(directory.user_dn(removed.user))
    directory.change(directory.user_dn(changed.user), pwdLastSet=["2"])
    for account in (kept, missed):
        setters.native(account, NEW, keep_sessions=True)
    # The store now has another password and another generation, as after a change that this node has missed.
    node.run("user", "revoke", missed.jid, "--all")

    for account in (removed, changed, missed):
        until(lambda account=account: count_sessions(api, account) == 0, account.jid, CHECK_TIMEOUT_S)
    for account in (stays, kept):
        clients[account].sync()


@pytest.mark.skipif(not RELEASED, reason="needs ALTHING_RELEASED, the binary of an earlier release")
def test_sessions_end_or_continue_during_a_rolling_upgrade(tmp_path):
    with Cluster(tmp_path, kind=ReleasedNode) as cluster:
        new, old, _ = cluster.nodes
        account = old.add_user()
        new.change_release(is_upgraded=True)
        cluster.start()
        client = session(old, account, bind2())

        new.run("user", "passwd", account.jid, "--password-stdin", "--keep-sessions", stdin=OLD)
        client.sync()
        assert "1 session ended" in new.run("user", "passwd", account.jid, "--password-stdin", stdin=NEW)
        client.stream_error()


@pytest.mark.skipif(not RELEASED, reason="needs ALTHING_RELEASED, the binary of an earlier release")
def test_the_openfire_plugin_can_be_updated_before_the_last_node(tmp_path):
    source = pathlib.Path(__file__).parents[3] / "server/plugins/bundled/restapi.js"
    with ReleasedNode(tmp_path, CONFIG) as old:
        rest, account = RestApi(old), old.add_user()
        old.run("plugin", "add", source)

        rest.call("PUT", f"users/{account.user}", {"password": NEW})
        assert attempt(old, account.jid, NEW) == "success"
        rest.call("POST", "chatrooms", {"roomName": "hall", "persistent": True, "membersOnly": False})
        rest.call("PUT", "chatrooms/hall", {"roomName": "hall", "persistent": True})


# The length of a password


def test_the_console_refuses_a_short_password(node):
    console = Console(node)
    for user, password, result in [("short", "ü" * 7, "not-authorized"), ("long", "ü" * 8, "success")]:
        page = console.post("/console/users", task="create", name=user, domain=DOMAIN, password=password)
        assert ("at least 8 characters" in page.text) == (result != "success")
        assert attempt(node, f"{user}@{DOMAIN}", password) == result


def test_the_prompt_refuses_a_short_password_but_standard_input_does_not(node, api, setters):
    account = create(api)
    command = node.command("user", "passwd", account.jid)
    process, terminal = pty.fork()
    if process == 0:
        os.execv(command[0], command)

    with open(terminal, "r+b", buffering=0) as screen:
        shown = b""
        while b"Password: " not in shown:
            shown += screen.read(1)
        screen.write(b"1234567\n")
        while b"at least 8 characters" not in shown:
            assert b"Once more" not in shown
            shown += screen.read(1)
        assert os.waitpid(process, 0)[1] != 0

    setters.command(account, "x")
    assert attempt(node, account.jid, "x") == "success"
