"""Users cannot take an account or a room that the operator's settings name."""

import json
import re

import pytest

from harness.client import Client
from harness.endpoint import DOMAIN, Account
from harness.health import report
from harness.node import Node
from harness.wait import until
from harness.xmpp import name, outcome

ROOMS, COMMANDS = f"conference.{DOMAIN}", "http://jabber.org/protocol/commands"
STAFF = f"staff.{DOMAIN}"
ROOT, KEEPER = (Account(f"{user}@{DOMAIN}", "a password") for user in ("root", "keeper"))
# Nothing listens at the directory's address, so its rooms are never created. The harness writes keys without quotes.
CONFIG = f"""
xmpp.domains = ["{DOMAIN}", "{STAFF}"]
xmpp.admins = ["{ROOT.jid}"]
xmpp.hosts = [{{ domain = "{DOMAIN}", admins = ["{KEEPER.jid}"] }}]
invitations = {{ enabled = true, by_users = true }}
contact.abuse = ["xmpp:abuse@{DOMAIN}", "xmpp:Reports@{DOMAIN}?message", "xmpp:former@{DOMAIN}"]
contact.security = ["XMPP:Zo%C3%AB@{DOMAIN}", "mailto:mail@{DOMAIN}"]
contact.support = ["xmpp:help@{ROOMS}?join", "xmpp:support@{DOMAIN}", "xmpp:desk@{DOMAIN}"]
moderation.block_lists = ["xmpp:lists@{DOMAIN}?;node=spammers"]
filters.rules = [
    {{ name = "trusted", action = "pass", from = ["Alerts@{DOMAIN}"], to = ["inbox@{DOMAIN}"] }},
    {{ name = "muted", action = "drop", from = ["noisy@{DOMAIN}"] }},
]
sources.local_accounts = ["bot@{STAFF}"]
[[sources.ldap]]
domain = "{STAFF}"
servers = ["ldaps://{{address}}:6636"]
base = "dc=staff"
sync.rooms = {{ '"sales@conference.{STAFF}"' = "cn=sales,dc=staff" }}
"""
RESERVED = ["abuse", "ABUSE", "reports", "zoë", "support", "lists", "alerts", "inbox"]


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Node(tmp_path_factory.mktemp("reserved"), CONFIG) as started:
        started.add_user(ROOT)
        started.add_user(KEEPER)
        yield started


def register(node, user, invitation=None):
    client = Client(node).open()
    if invitation:
        token = re.search(r";preauth=(\w+)", invitation)[1]
        assert outcome(client.ask("set", f"<preauth xmlns='urn:xmpp:pars:0' token='{token}'/>")) == "result"
    return client.register(Account(f"{user}@{DOMAIN}", "a password"))


def invite(node, *words):
    return json.loads(node.run("invite", "--json", *words))["uri"]


def invite_as(node, account, user):
    """The URI of an invitation for this name, or None if the command refuses it."""
    client, command = Client(node).open().log_in(account), f"xmlns='{COMMANDS}' node='urn:xmpp:invite#create-account'"
    session = client.ask("set", f"<command {command}/>", DOMAIN).find("{*}command").get("sessionid")
    form = f"<x xmlns='jabber:x:data' type='submit'><field var='username'><value>{user}</value></field></x>"
    result = client.ask("set", f"<command {command} sessionid='{session}'>{form}</command>", DOMAIN)
    return result.findtext(".//{*}field[@var='uri']/{*}value")


def enter(node, account, room):
    """The condition of the error, or an empty string."""
    client = Client(node, domain=account.domain).open().log_in(account)
    client.send(f"<presence to='{room}/me'><x xmlns='http://jabber.org/protocol/muc'/></presence>")
    while name(stanza := client.receive()) != "presence":
        pass
    return outcome(stanza)


def test_registration_refuses_configured_addresses_like_existing_ones(node):
    assert {user: register(node, user) for user in RESERVED} == dict.fromkeys(RESERVED, "conflict")
    assert [register(node, user) for user in ("mail", "noisy", "abuser")] == ["result"] * 3


def test_an_invitation_needs_to_name_the_address(node):
    invitation = invite(node)
    assert {user: register(node, user, invitation) for user in RESERVED} == dict.fromkeys(RESERVED, "conflict")
    assert register(node, "guest", invitation) == "result"


def test_an_address_stays_reserved_after_its_account_is_deleted(node):
    assert register(node, "former", invite(node, "--user", "former")) == "result"
    node.run("user", "delete", f"former@{DOMAIN}")
    assert register(node, "former") == "conflict"


def test_only_administrators_give_an_address_away(node):
    user = node.add_user()
    assert invite_as(node, user, "friend") and not invite_as(node, user, "desk")
    assert register(node, "desk", invite_as(node, KEEPER, "desk")) == "result"
    # Its owner reads the reports of other domains too.
    assert not invite_as(node, KEEPER, "reports") and invite_as(node, ROOT, "reports")


def test_users_enter_a_configured_room_but_cannot_create_it(node):
    user, room = node.add_user(), f"help@{ROOMS}"
    assert (enter(node, user, room), enter(node, user, f"own@{ROOMS}")) == ("not-allowed", "")
    node.run("room", "create", room, "--owner", ROOT.jid)
    assert enter(node, user, room) == ""


def test_users_cannot_create_the_room_of_a_directory_group(node):
    bot, rooms = node.add_user(Account(f"bot@{STAFF}", "a password")), f"conference.{STAFF}"
    assert (enter(node, bot, f"sales@{rooms}"), enter(node, bot, f"own@{rooms}")) == ("not-allowed", "")


def test_the_operator_learns_of_a_report_reader_without_an_account(tmp_path):
    node = Node(tmp_path, f'xmpp.admins = ["{ROOT.jid}"]\ncontact.abuse = ["xmpp:abuse@{DOMAIN}"]')
    node.add_user(ROOT)
    with node:
        until(lambda: f"althing user add abuse@{DOMAIN}" in json.dumps(report(node)), "the notice")


def test_the_settings_of_a_plugin_reserve_addresses_until_it_is_removed(own_node):
    node, room = own_node, f"builds@{ROOMS}"
    (node.directory / "token").write_text("sesame")
    node.run("plugin", "add", "approval", "--set", f"approvers=Boss@{DOMAIN},deputy@{DOMAIN}")
    node.run("plugin", "add", "welcome", "--set", f"sender=host@{DOMAIN}", "--set", f"text=Ask guide@{DOMAIN}.")
    node.run(
        "plugin", "add", "slack-webhook", "--set", f"room={room}", "--secret-file", f"token={node.directory}/token"
    )
    node.run("plugin", "disable", "approval")
    node.end()
    node.start()
    assert [register(node, user) for user in ("boss", "deputy", "host", "guide")] == ["conflict"] * 4
    assert enter(node, node.add_user(), room) == "not-allowed"
    node.run("plugin", "remove", "approval")
    assert register(node, "deputy") == "result"
