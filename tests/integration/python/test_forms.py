"""Each field of a form with stored settings has its registered type, and reads back what was submitted."""

import secrets
from collections.abc import Callable
from typing import NamedTuple

import pytest

from harness.client import Client
from harness.endpoint import DOMAIN
from harness.node import Node
from harness.xmpp import outcome

MUC, PUBSUB = "http://jabber.org/protocol/muc", "http://jabber.org/protocol/pubsub"
LOGGING, ARCHIVING = "muc#roomconfig_enablelogging", "muc#roomconfig_enablearchiving"
OPENFIRE_FIELDS = [f"x-muc#roomconfig_{name}" for name in ("reservednick", "canchangenick", "registration")]

# XEP-0045 §16.5 and XEP-0060 §16.4.4. Unregistered fields have the type of the server that has introduced them.
TYPES = {
    "muc#roomconfig_": {
        "boolean": "allowinvites changesubject enablearchiving enablelogging membersonly moderatedroom "
        "passwordprotectedroom persistentroom publicroom readonly",
        "jid-multi": "roomadmins roomowners",
        "list-multi": "presencebroadcast",
        "list-single": "allowpm maxusers whois",
        "text-private": "roomsecret",
        "text-single": "historylength lang roomdesc roomname",
    },
    "muc#register_": {"text-single": "roomnick"},
    "pubsub#": {
        "boolean": "deliver_notifications deliver_payloads notify_config notify_delete notify_retract notify_sub "
        "persist_items presence_based_delivery purge_offline subscribe",
        "jid-multi": "contact",
        "list-multi": "roster_groups_allowed",
        "list-single": "access_model itemreply language node_type notification_type publish_model "
        "send_last_published_item",
        "text-single": "description item_expire max_items max_payload_size title type",
    },
    "": {"boolean": " ".join(["allow_subscription", *OPENFIRE_FIELDS])},
}
TYPE_OF = {
    prefix + name: kind for prefix, types in TYPES.items() for kind, names in types.items() for name in names.split()
}
# What a field cannot be changed without.
PREREQUISITES = {"muc#roomconfig_passwordprotectedroom": {"muc#roomconfig_roomsecret": ["secret"]}}
# The server lacks this feature, and says so instead of accepting the value.
REFUSED = {("pubsub#purge_offline", "1")}


class Settings(NamedTuple):
    """Reads and submits one form."""

    client: Client
    to: str
    wrap: Callable[[str], str]

    def fields(self):
        response = self.client.ask("get", self.wrap(""), self.to)
        assert outcome(response) == "result"
        return {it.get("var"): it for it in response.iterfind(".//{*}field") if it.get("var") != "FORM_TYPE"}

    def values(self):
        return {var: [it.text for it in field.iterfind("{*}value") if it.text] for var, field in self.fields().items()}

    def submit(self, fields):
        listed = "".join(
            f"<field var='{var}'>{''.join(f'<value>{it}</value>' for it in values)}</field>"
            for var, values in fields.items()
        )
        form = f"<x xmlns='jabber:x:data' type='submit'>{listed}</x>"
        return outcome(self.client.ask("set", self.wrap(form), self.to))


def log_in(node):
    return Client(node).open().log_in(node.add_user())


def enter(client, room, nick):
    client.send(f"<presence to='{room}/{nick}'><x xmlns='{MUC}'/></presence>")
    client.wait_for("{*}subject")


def room_configuration(client):
    room = f"{secrets.token_hex(4)}@conference.{DOMAIN}"
    enter(client, room, "owner")
    settings = Settings(client, room, f"<query xmlns='{MUC}#owner'>{{}}</query>".format)
    assert settings.submit({}) == "result"
    return settings


def room_registration(client):
    return Settings(client, room_configuration(client).to, "<query xmlns='jabber:iq:register'>{}</query>".format)


def node_configuration(client, service):
    name = secrets.token_hex(4)
    assert outcome(client.ask("set", f"<pubsub xmlns='{PUBSUB}'><create node='{name}'/></pubsub>", service)) == "result"
    wrap = f"<pubsub xmlns='{PUBSUB}#owner'><configure node='{name}'>{{}}</configure></pubsub>".format
    return Settings(client, service, wrap)


FORMS = {
    "room configuration": room_configuration,
    "room registration": room_registration,
    "service node": lambda client: node_configuration(client, f"pubsub.{DOMAIN}"),
    "account node": lambda client: node_configuration(client, client.jid.partition("/")[0]),
}


def values_to_try(field, current):
    options = [[it.text] for it in field.iterfind("{*}option/{*}value")]
    match field.get("type"):
        case "boolean":
            return [["0"], ["1"]] if current == ["1"] else [["1"], ["0"]]
        case "jid-multi":
            return [[*current, f"other@{DOMAIN}"]]
        case "list-single":
            assert options, "a user has nothing to choose from"
            return options
        case "list-multi":
            return options or [["first", "second"]]
        case _:
            return [["7"], ["42"]]


@pytest.mark.parametrize("returns_all", [False, True], ids=["one field", "whole form"])
@pytest.mark.parametrize("form", FORMS)
def test_each_field_has_its_type_and_reads_back(node, form, returns_all):
    client = log_in(node)
    for var, field in FORMS[form](client).fields().items():
        assert field.get("type") == TYPE_OF[var], var
        settings = FORMS[form](client)
        for values in values_to_try(field, settings.values()[var]):
            before = settings.values()
            submitted = (before if returns_all else {}) | PREREQUISITES.get(var, {}) | {var: values}
            if (var, values[0]) in REFUSED:
                assert (settings.submit(submitted), settings.values()) == ("not-acceptable", before)
            else:
                assert settings.submit(submitted) == "result", (var, values)
                assert sorted(settings.values()[var]) == sorted(values), var


def test_without_public_logging_the_archive_stays_and_is_closed_to_outsiders(node):
    room, stranger = room_configuration(log_in(node)), log_in(node)

    def read_archive():
        result = outcome(stranger.ask("set", "<query xmlns='urn:xmpp:mam:2'/>", room.to))
        return result, [body.text for it in stranger.skipped for body in it.iterfind(".//{*}forwarded//{*}body")]

    room.client.send(f"<message type='groupchat' to='{room.to}'><body>hello</body></message>")
    room.client.wait_for("{*}body")
    assert (room.values()[LOGGING], read_archive()) == (["1"], ("result", ["hello"]))

    assert room.submit({LOGGING: ["0"]}) == "result"
    assert (room.values()[ARCHIVING], read_archive()) == (["1"], ("forbidden", []))
    enter(stranger, room.to, "guest")
    assert read_archive() == ("result", ["hello"])


def test_a_form_that_is_returned_while_the_archive_is_off_does_not_decline_logging(node):
    room = room_configuration(log_in(node))
    assert room.submit({ARCHIVING: ["0"]}) == room.submit(room.values()) == room.submit({ARCHIVING: ["1"]}) == "result"
    assert room.values()[LOGGING] == ["1"]


def test_a_site_without_openfires_fields_shows_them_only_where_they_apply(tmp_path):
    with Node(tmp_path, "compatibility.openfire_room_fields = false") as node:
        room = room_configuration(log_in(node))
        assert LOGGING in room.fields() and not room.fields().keys() & OPENFIRE_FIELDS
        assert room.submit({OPENFIRE_FIELDS[0]: ["1"]}) == "result"
        assert [room.values()[var] for var in OPENFIRE_FIELDS] == [["1"]] * 3


def test_an_export_keeps_the_archive_closed(tmp_path):
    with Node(tmp_path / "old") as old:
        account = old.add_user()
        room = room_configuration(Client(old).open().log_in(account))
        assert room.submit({LOGGING: ["0"], "muc#roomconfig_persistentroom": ["1"]}) == "result"
        old.run("export", "--domain", DOMAIN, tmp_path / "export.xml")

    with Node(tmp_path / "new") as new:
        new.run("import", tmp_path / "export.xml")
        values = room._replace(client=Client(new).open().log_in(account)).values()
        assert (values[LOGGING], values[ARCHIVING]) == (["0"], ["1"])
