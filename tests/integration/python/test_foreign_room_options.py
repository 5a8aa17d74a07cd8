"""Options of rooms as ejabberd's back ends and other servers' apps set them."""

import secrets

import pytest

from harness.api import API, Api
from harness.client import Client
from harness.endpoint import DOMAIN
from harness.health import until_condition
from harness.node import Node

SERVICE = f"conference.{DOMAIN}"
MUC = "http://jabber.org/protocol/muc"
PRIVATE = "rooms = { default_public = false, default_members_only = true, default_moderated = true }\n"


@pytest.fixture(scope="module")
def api(tmp_path_factory):
    with Node(tmp_path_factory.mktemp("options"), API) as node:
        yield Api(node)


def new_client(api):
    return Client(api.node).open().log_in(api.node.add_user())


def form(fields):
    listed = "".join(f"<field var='{var}'><value>{value}</value></field>" for var, value in fields.items())
    return f"<x xmlns='jabber:x:data' type='submit'>{listed}</x>"


def outcome(stanza):
    """The condition of an error, or `ok`."""
    error = stanza.find("{*}error")
    return "ok" if error is None else error[0].tag.split("}")[1]


def use_nick(client, room, nick):
    client.send(f"<presence to='{room}/{nick}'><x xmlns='{MUC}'/></presence>")
    while (stanza := client.receive()).get("from") != f"{room}/{nick}":
        pass
    return outcome(stanza)


def configure(owner, room, fields):
    return outcome(owner.ask("set", f"<query xmlns='{MUC}#owner'>{form(fields)}</query>", room))


def offered(owner, room):
    fields = owner.ask("get", f"<query xmlns='{MUC}#owner'/>", room).iterfind(".//{*}field")
    return {field.get("var"): field.findtext("{*}value") for field in fields if field.find("{*}value") is not None}


def new_room(api, fields):
    owner, room = new_client(api), f"{secrets.token_hex(4)}@{SERVICE}"
    assert use_nick(owner, room, "owner") == configure(owner, room, fields) == "ok"
    return owner, room


def options(api, room):
    return api.get(f"/v1/rooms/{room}")["options"]


def create(api, **chosen):
    name = secrets.token_hex(4)
    api.post("/api/create_room_with_opts", {"room": name, "service": SERVICE, "host": DOMAIN, "options": chosen})
    return f"{name}@{SERVICE}"


def change(api, room, option, value):
    arguments = {"room": room.split("@")[0], "service": SERVICE, "option": option, "value": value}
    assert api.post("/api/change_room_option", arguments) == 0


def test_the_form_honours_ejabberds_fields_and_ignores_unknown_ones(api):
    fields = {"mam": "0", "members_by_default": "0", "allow_private_messages": "0", "public_list": "0", "other": "1"}
    owner, room = new_room(api, fields)
    expected = {"archived": False, "moderated": True, "private_messages": "nobody"}
    assert options(api, room) | expected == options(api, room)
    changes = {"mam": "1", "members_by_default": "1", "allow_private_messages_from_visitors": "nobody"}
    assert configure(owner, room, offered(owner, room) | changes) == "ok"
    expected = {"archived": True, "moderated": False, "private_messages": "nobody"}
    assert options(api, room) | expected == options(api, room)


def test_logging_turns_the_archive_on_but_never_off(api):
    logging, archiving = "muc#roomconfig_enablelogging", "muc#roomconfig_enablearchiving"
    owner, room = new_room(api, {logging: "0"})
    assert options(api, room)["archived"] and logging in offered(owner, room)
    for fields, is_archived in [({logging: "1", archiving: "0"}, False), ({}, False), ({logging: "1"}, True)]:
        assert configure(owner, room, offered(owner, room) | fields) == "ok"
        assert options(api, room)["archived"] == is_archived


def test_openfires_rules_for_nicknames_hold(api):
    reserved, renaming, registration = (
        f"x-muc#roomconfig_{name}" for name in ("reservednick", "canchangenick", "registration")
    )
    owner, room = new_room(api, {reserved: "1"})
    assert [offered(owner, room)[var] for var in (reserved, renaming, registration)] == ["1", "1", "1"]

    def register(client, nick):
        fields = {"FORM_TYPE": f"{MUC}#register", "muc#register_roomnick": nick}
        return outcome(client.ask("set", f"<query xmlns='jabber:iq:register'>{form(fields)}</query>", room))

    ann, ben = new_client(api), new_client(api)
    assert register(ann, "ann") == "ok"
    assert [use_nick(ann, room, nick) for nick in ("eve", "ann", "eve")] == ["not-acceptable", "ok", "not-acceptable"]
    assert use_nick(ben, room, "ben") == use_nick(ben, room, "benny") == "ok"
    assert configure(owner, room, {renaming: "0", registration: "0"}) == "ok"
    assert configure(owner, room, {renaming: "perhaps"}) == "not-acceptable"
    assert (use_nick(ben, room, "ben"), register(ben, "benny")) == ("not-acceptable", "not-allowed")
    api.put(f"/v1/rooms/{room}", {"options": {"name": "Rules"}})
    assert [offered(owner, room)[var] for var in (reserved, renaming, registration)] == ["1", "0", "0"]


def test_allowing_private_messages_keeps_a_narrower_choice(api):
    owner, room = new_room(api, {"muc#roomconfig_allowpm": "moderators"})
    assert configure(owner, room, {"allow_private_messages": "1"}) == "ok"
    change(api, room, "allow_private_messages", "true")
    assert options(api, room)["private_messages"] == "moderators"


def test_health_warns_while_the_api_ignores_the_sites_defaults(api):
    node = api.node
    node.configure(PRIVATE + "compatibility.api_room_defaults = false")
    node.run("reload")
    try:
        create(api, public="true", members_only="false", moderated="false")
        until_condition(node, "configuration", None)
        assert options(api, create(api))["public"]
        warning = until_condition(node, "configuration", "warning")
        assert "rooms.default_members_only" in warning["summary"] and "api_room_defaults" in warning["fix"]

        node.configure(PRIVATE)
        node.run("reload")
        until_condition(node, "configuration", None)
        room = create(api)
        assert (options(api, room)["public"], options(api, room)["persistent"]) == (False, True)
        assert use_nick(new_client(api), room, "stranger") == "registration-required"
        assert use_nick(new_client(api), create(api, members_only="false"), "guest") == "ok"
        for is_moderated in (False, True):
            change(api, room, "moderated", str(is_moderated).lower())
            assert options(api, room)["moderated"] == is_moderated
    finally:
        node.configure()
        node.run("reload")


def query(client, occupant):
    """Asks an occupant's account for its vCard."""
    return outcome(client.ask("get", "<vCard xmlns='vcard-temp'/>", occupant))


def shown_status(client, occupant, text):
    """The status text that the room passes on."""
    client.send(f"<presence to='{occupant}' id='{text}'><show>away</show><status>{text}</status></presence>")
    while (stanza := client.receive()).get("id") != text:
        pass
    assert stanza.findtext("{*}show") == "away"
    return stanza.findtext("{*}status")


def request_voice(client, room):
    fields = {"FORM_TYPE": f"{MUC}#request", "muc#role": "participant"}
    client.send(f"<message to='{room}'>{form(fields)}</message>")


def test_ejabberds_restrictions_hold_until_the_owner_lifts_them(api):
    names = ["allow_query_users", "allow_visitor_status", "allow_visitor_nickchange", "allow_voice_requests"]
    account = api.node.add_user()
    room = create(api, **dict.fromkeys(names, "false"), members_by_default="false", affiliations=f"owner={account.jid}")
    owner, guest = Client(api.node).open().log_in(account), new_client(api)
    assert use_nick(owner, room, "owner") == "ok"
    guest.send(f"<presence to='{room}/guest'><x xmlns='{MUC}'/><status>buy now</status></presence>")
    while (entry := owner.receive()).get("from") != f"{room}/guest":
        pass
    assert entry.find("{*}status") is None

    assert query(guest, f"{room}/owner") == query(owner, f"{room}/guest") == "not-allowed"
    assert outcome(guest.ask("get", "<ping xmlns='urn:xmpp:ping'/>", f"{room}/guest")) == "ok"
    assert shown_status(guest, f"{room}/guest", "hidden") is None
    assert use_nick(guest, room, "renamed") == "not-allowed"
    request_voice(guest, room)
    assert outcome(guest.wait_for("{*}error")) == "forbidden"
    assert shown_status(owner, f"{room}/owner", "shown") == "shown"
    assert use_nick(owner, room, "chair") == "ok"

    # Other changes keep the restrictions.
    change(api, room, "title", "Quiet")
    assert configure(owner, room, offered(owner, room)) == "ok"
    described = api.post("/api/get_room_options", {"room": room.split("@")[0], "service": SERVICE})
    assert [(described[name], offered(owner, room)[name]) for name in names] == [("false", "0")] * 4

    assert configure(owner, room, dict.fromkeys(names, "1")) == "ok"
    assert not set(names) & set(offered(owner, room))
    assert query(guest, f"{room}/chair") != "not-allowed"
    assert shown_status(guest, f"{room}/guest", "back") == "back"
    assert use_nick(guest, room, "renamed") == "ok"
    request_voice(guest, room)
    owner.wait_for(".//{*}field[@var='muc#request_allow']")


def test_the_operator_accepts_other_options_by_name(api):
    def attempt(**chosen):
        arguments = {"room": secrets.token_hex(4), "service": SERVICE, "host": DOMAIN, "options": chosen}
        return api.request("POST", "/api/create_room_with_opts", arguments)

    refused = attempt(logging="true")
    assert refused.status == 400 and "compatibility.ignored_room_options" in str(refused.json)
    api.node.configure('compatibility.ignored_room_options = ["logging", "colour", "members_only"]')
    api.node.run("reload")
    try:
        room = create(api, logging="true", colour="red", members_only="true")
        change(api, room, "logging", "true")
        assert options(api, room)["members_only"]
        refused = attempt(logging="true", captcha_protected="true")
        assert refused.status == 400 and "captcha_protected" in str(refused.json) and "logging" not in str(refused.json)
    finally:
        api.node.configure()
        api.node.run("reload")
