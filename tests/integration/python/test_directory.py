"""The synchronization with a directory, against a mock. `make test-directory` has OpenLDAP and Samba."""

import base64
import hmac
import json
import time

import pytest

from harness.api import API, Api, create_key
from harness.directory_story import (
    DISABLED,
    PASSWORD,
    ROOM,
    configuration,
    is_admin,
    jid,
    play,
    populate,
    room_members,
    set_members,
    sync,
    with_room,
)
from harness.endpoint import DOMAIN
from harness.ldap import MockDirectory
from harness.node import Node
from harness.postgres import store_config
from harness.sources import attempt, available, domains
from harness.wait import until

KEY = b"a shared secret of 32 characters"


@pytest.fixture
def directory():
    directory = MockDirectory()
    populate(directory)
    yield directory
    directory.shutdown()


@pytest.fixture
def node(directory, tmp_path):
    with store_config() as store:
        node = Node(tmp_path, store + API)
        node.configure(with_room(configuration(directory), directory))
        with node:
            yield node
    assert PASSWORD not in node.log


def contacts(api, user):
    return {item["contact"]: item["groups"] for item in api.items(f"/v1/users/{user}/contacts")}


def test_a_joiner_a_mover_and_a_leaver(directory, node):
    play(directory, node, node)


def test_a_failing_directory_disables_nobody(directory, node):
    api, failing = Api(node), "althing_directories_failing"
    sync(node)
    ann, entries = available(node, jid("ann"), PASSWORD), directory.entries

    directory.is_down = True
    assert "ldap://" in sync(node, "--force", fails=True)["failure"]
    assert api.request("GET", f"/v1/users/{jid('new')}").error == "unavailable"
    directory.is_down, directory.has_one_page = False, True
    assert "sizeLimitExceeded" in sync(node, fails=True)["failure"]
    directory.has_one_page, directory.entries = False, {}
    assert "no active user" in sync(node, "--force", fails=True)["failure"]
    until(lambda: node.metric(failing) == 1)
    directory.entries = {dn: {**entry, "member": []} for dn, entry in entries.items()}
    assert "no member in any group" in sync(node, fails=True)["failure"]
    directory.entries, directory.unlisted = entries, {directory.user_dn("ann")}
    assert "has missed it" in sync(node)["problems"][0]
    assert room_members(api) == ["ann", "ben", "cat"]
    directory.unlisted = set()

    # A new directory has the same people with other ids.
    populate(directory)
    assert "5 of 5 accounts" in sync(node, fails=True)["failure"]
    assert api.items("/v1/users", disabled=True) == []
    assert ann.ask("get", "<ping xmlns='urn:xmpp:ping'/>", DOMAIN).get("type") == "result"
    assert attempt(node, jid("ann"), PASSWORD) == DISABLED
    assert node.run("directory", "adopt", "--all", DOMAIN).count("adopted") == 5
    assert attempt(node, jid("ann"), PASSWORD) == "success"
    populate(directory)
    assert sync(node, "--force")["left"] == 5
    until(lambda: node.metric(failing) == 0)


def test_what_was_there_before_the_directory_is_neither_lost_nor_taken_over(directory, tmp_path):
    base = API + f'xmpp.domains = ["{DOMAIN}", "other.test"]\n'
    node = Node(tmp_path, base)
    with node:
        api = Api(node)
        for user in (jid("dan"), jid("bot"), "kim@other.test"):
            api.put(f"/v1/users/{user}", {})
        node.run("group", "create", "Sales")
        node.run("group", "add", "Sales", "kim@other.test")
        node.run("group", "create", "Support")
        node.run("group", "add", "Support", jid("bot"))
    directory.lock("dan", True)
    node.configure(configuration(directory))
    with node:
        assert sync(node)["problems"] == []
        assert contacts(api, jid("ann")) == {jid("ben"): ["Sales"], jid("cat"): ["Sales"]}
        assert contacts(api, jid("eve")) == {jid("bot"): ["Support"]}
        assert api.items("/v1/users/kim@other.test/contacts") == []
        assert api.get(f"/v1/users/{jid('dan')}")["disabled"]
        directory.lock("dan", False)
        assert attempt(node, jid("dan"), PASSWORD) == "success"


def test_a_stopped_round_revokes_administrators_and_adds_none(directory, node):
    interns = [f"intern{number}" for number in range(6)]
    for name in interns:
        directory.add_user(name, PASSWORD)
    set_members(directory, "Chat admins", "ann", "ben", "cat")
    sync(node)
    clients = {name: available(node, jid(name), PASSWORD) for name in ("ann", "ben", "cat", "dan")}

    def admins():
        return [name for name, client in clients.items() if is_admin(client)]

    until(lambda: admins() == ["ann", "ben", "cat"])
    set_members(directory, "Chat admins", "ann", "cat", "dan")
    for name in ("ann", *interns):
        directory.delete(directory.user_dn(name))
    assert "7 of 11 accounts" in sync(node, fails=True)["failure"]
    until(lambda: admins() == ["cat"])


def test_a_deleted_group_loses_its_room(directory, node):
    api = Api(node)
    sync(node)
    assert room_members(api) == ["ann", "ben", "cat"]
    directory.delete(directory.group_dn("Sales"))
    assert "gets no members" in sync(node)["problems"][0]
    assert room_members(api) == []
    api.delete(f"/v1/rooms/{ROOM}")
    sync(node)
    assert api.request("GET", f"/v1/rooms/{ROOM}").error == "not-found"


def test_searches_adapt_to_the_page_limit(directory, node):
    for limit in (100, 0):
        directory.page_limit = limit
        assert sync(node)["users"] == 5


def test_two_directories_have_their_own_groups_of_the_same_name(directory, tmp_path):
    first = configuration(directory)
    second = first[first.index("[[sources.ldap]]") :].replace(f'"{DOMAIN}"', '"other.test"')
    with store_config() as store, Node(tmp_path, store + API + domains("other.test") + first + second) as node:
        api = Api(node)
        node.run("directory", "sync")
        for domain in (DOMAIN, "other.test"):
            assert contacts(api, f"dan@{domain}") == {f"eve@{domain}": ["Support"]}
        assert "several domains" in node.run("group", "show", "Support", fails=True)
        assert "eve@other.test" in node.run("group", "show", "Support", "--domain", "other.test")


def test_the_next_round_asks_another_server(directory, node):
    broken = MockDirectory()
    broken.is_down = True
    sync(node)
    directory.source["servers"][:0] = broken.source["servers"]
    node.configure(configuration(directory))
    node.run("reload")
    assert broken.source["servers"][0] in sync(node, fails=True)["failure"]
    assert sync(node)["users"] == 5
    broken.shutdown()


def test_rounds_come_by_themselves_and_the_operator_prevails(directory, node):
    api, limited = Api(node), Api(node, create_key(node, "--scope", "users:write"))
    node.configure(configuration(directory, interval_s=1))
    node.run("reload")
    until(lambda: limited.request("PUT", f"/v1/users/{jid('ben')}", {}).error == "forbidden", "ben is protected")
    directory.lock("dan", True)
    directory.change(directory.user_dn("ann"), jpegPhoto=[b"\xff\xd8" * 300_000], displayName=["A\0\uffff" * 999])
    set_members(directory, "Support")
    until(lambda: [group["group"] for group in api.items("/v1/groups")] == ["Sales"], "the empty group is gone")
    until(lambda: api.get(f"/v1/users/{jid('ann')}/profile")["full_name"] == "A" * 250, "the name is copied")
    until(lambda: api.get(f"/v1/users/{jid('dan')}")["disabled"], "the leaver is disabled")
    node.run("user", "disable", jid("dan"))
    directory.lock("dan", False)
    assert attempt(node, jid("dan"), PASSWORD) == DISABLED
    assert "limits.vcard_bytes" in sync(node, "--force")["problems"][0]


def token(name):
    def encode(data):
        return base64.urlsafe_b64encode(data).rstrip(b"=").decode()

    parts = {"alg": "HS256"}, {"iss": "id", "aud": "chat", "exp": int(time.time()) + 600, "upn": name}
    text = ".".join(encode(json.dumps(part).encode()) for part in parts)
    return f"{text}.{encode(hmac.digest(KEY, text.encode(), 'sha256'))}"


def test_tokens_beside_a_directory_with_addresses_of_another_domain(directory, tmp_path):
    for name, mail in {"ann": "Ann.A@Corp.example", "ben": "ben@other.example", "cat": "cat@corp.example"}.items():
        directory.change(directory.user_dn(name), mail=[mail])
    (tmp_path / "key.json").write_text(json.dumps({"kty": "oct", "k": base64.urlsafe_b64encode(KEY).decode()[:-1]}))
    both = f'domain = "{DOMAIN}"\nname_pattern = "{{user}}@corp.example"\n'
    keys = "".join(f"{key} = {json.dumps(value)}\n" for key, value in directory.source.items())
    issuer = 'keys_file = "key.json"\nissuer = "id"\naudience = "chat"\nuser_claim = "upn"\n'
    text = f'{API}[[sources.ldap]]\n{both}{keys}name_attribute = "mail"\n[[sources.jwt]]\n{both}{issuer}'
    with Node(tmp_path, text) as node:
        for name, secret, result in [
            ("ann.a", PASSWORD, "success"),
            ("ann.a", token("ann.a@corp.example"), "success"),
            ("ann.a", token("ann.a@other.example"), "not-authorized"),
            ("ann.a", token("ann.a"), "not-authorized"),
            ("ben", PASSWORD, "not-authorized"),
            ("gone", token("gone@corp.example"), "not-authorized"),
        ]:
            assert attempt(node, jid(name), secret) == result, name
        assert directory.passwords == [PASSWORD]
        # Commands know a user who has never logged in.
        node.run("group", "create", "staff")
        node.run("group", "add", "staff", jid("cat"))
        node.run("group", "add", "staff", jid("gone"), fails=True)
        assert "no directory is synchronized" in node.run("directory", "status", fails=True)
