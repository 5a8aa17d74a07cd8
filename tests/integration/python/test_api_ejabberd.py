"""ejabberd's `/api/COMMAND`. tests/interop/api/ejabberd.py compares its answers with those of ejabberd."""

import base64
import secrets

import pytest

from harness.api import API, Api, create_key
from harness.client import Client
from harness.endpoint import DOMAIN, Account
from harness.node import Node

OTHER = "other.test"
SERVICE = f"conference.{DOMAIN}"
GIF = "R0lGODlhAQABAAAAACwAAAAAAQABAAACAkQBADs="


@pytest.fixture(scope="module")
def api(tmp_path_factory):
    with Node(tmp_path_factory.mktemp("ejabberd"), API + f'xmpp.domains = ["{DOMAIN}", "{OTHER}"]') as node:
        yield Api(node)


def attempt(api, command, /, **arguments):
    response = api.request("POST", f"/api/{command}", arguments)
    assert response.headers["Content-Type"] == "application/json"
    return response.status, response.json


def call(api, command, /, **arguments):
    status, answer = attempt(api, command, **arguments)
    assert status == 200, (command, answer)
    return answer


def refusal(api, command, /, **arguments):
    """The text of an answer with the status 400."""
    status, answer = attempt(api, command, **arguments)
    assert status == 400 and isinstance(answer, str), (command, answer)
    return answer


def code(api, command, /, **arguments):
    status, answer = attempt(api, command, **arguments)
    assert answer["status"] == "error" and answer["message"], (command, answer)
    return status, answer["code"]


def named(account):
    return {"user": account.user, "host": account.domain}


def register(api):
    account = Account.unique("user")
    assert account.jid in call(api, "register", **named(account), password=account.password)
    return account


def online(api, account, presence="<presence/>"):
    client = Client(api.node).open().log_in(account, resource="phone")
    client.send(presence)
    client.sync()
    return client


def message(sender, to, kind="chat", subject="", body="a < b & ü"):
    return {"type": kind, "from": sender, "to": to, "subject": subject, "body": body}


def create_room(api, **options):
    room = {"room": secrets.token_hex(4), "service": SERVICE}
    listed = [{"name": name, "value": value} for name, value in options.items()]
    assert call(api, "create_room_with_opts", **room, host=DOMAIN, options=listed) == 0
    return room, f"{room['room']}@{SERVICE}"


def test_a_users_own_affiliation_precedes_the_ban_of_the_domain(api):
    room, _ = create_room(api, affiliations=f"owner={register(api).jid}")
    for jid, affiliation in (("ann@far.test", "member"), ("anna@near.test", "admin"), ("far.test", "outcast")):
        assert call(api, "set_room_affiliation", **room, jid=jid, affiliation=affiliation) == 0
    expected = {
        "ann@far.test": "member",
        "an@far.test": "outcast",
        "far.test": "outcast",
        "anna@near.test": "admin",
        "ann@near.test": "none",
        "zoe@zone.test": "none",
    }
    assert {jid: call(api, "get_room_affiliation", **room, jid=jid) for jid in expected} == expected


def test_the_key_is_a_bearer_token_or_a_password(api):
    def status(login):
        headers = {"Authorization": f"Basic {base64.b64encode(login.encode()).decode()}"}
        return api.request("GET", "/api/registered_vhosts", headers=headers).status

    assert [status(login) for login in (f"admin@{DOMAIN}:{api.key}", f":{api.key}", f"{api.key}:", "")] == [
        200,
        200,
        401,
        401,
    ]
    assert code(Api(api.node, "wrong"), "registered_vhosts") == (401, 10)
    assert code(api, "restart") == code(api, "status/more") == code(api, "") == (404, 40)


def test_a_segment_of_the_path_selects_the_version(api):
    for path in ("/api/v0/stats", "/v0/api/stats", "/api/stats/v0"):
        assert api.get(path, name="processes") == {"stat": 1}
    assert api.get("/api/stats", name="processes") == api.get("/api/v1/stats", name="processes") == 1


def test_wrong_arguments_change_nothing(api):
    account = Account.unique("user")
    good = named(account) | {"password": account.password}
    assert "password" in refusal(api, "register", **named(account))
    assert "email" in refusal(api, "register", **good, email="a@example.org")
    assert "string" in refusal(api, "register", **good | {"password": 5})
    for method, path, body in [("POST", "", b"[]"), ("POST", "", b"{"), ("POST", "?user=b", good), ("PUT", "", good)]:
        assert api.request(method, f"/api/register{path}", body).status == 400
    for wrong in ({"host": "unknown.test"}, {"user": f"a@{DOMAIN}/"}, {"user": ""}, {"password": ""}):
        assert code(api, "register", **good | wrong) == (500, 10001)
    assert call(api, "check_account", **named(account)) == 1


def test_each_command_needs_its_scope_and_its_domain(api):
    ann, (room, _) = register(api), create_room(api)
    user, group = named(ann), {"group": "g", "host": DOMAIN}
    pair = {"localuser": ann.user, "localhost": DOMAIN, "user": "ben", "host": DOMAIN}
    of_users = "unregister check_account unban_account user_resources user_sessions_info get_last kick_user get_roster"
    of_users += " get_presence num_resources get_offline_count"
    of_rooms = "destroy_room get_room_options get_room_affiliations get_room_occupants get_room_occupants_number"
    commands = dict.fromkeys(of_users.split(), user) | dict.fromkeys(of_rooms.split(), room)
    commands |= dict.fromkeys(["register", "check_password"], user | {"password": "a password"})
    commands |= dict.fromkeys(["create_room", "create_room_with_opts"], room | {"host": DOMAIN})
    commands |= dict.fromkeys(["srg_user_add", "srg_user_del"], user | {"group": "g", "grouphost": DOMAIN})
    of_server = "connected_users_number status list_cluster incoming_s2s_number outgoing_s2s_number"
    commands |= {command: {} for command in of_server.split()}
    commands |= {
        "registered_users": {"host": DOMAIN},
        "change_password": user | {"newpass": "a password"},
        "ban_account": user | {"reason": "spam"},
        "set_nickname": user | {"nickname": "A"},
        "set_vcard": user | {"name": "FN", "content": "A"},
        "get_vcard": user | {"name": "FN"},
        "get_vcard2": user | {"name": "N", "subname": "GIVEN"},
        "set_vcard2": user | {"name": "N", "subname": "GIVEN", "content": "A"},
        "get_room_affiliation": room | {"jid": ann.jid},
        "add_rosteritem": pair | {"nick": "", "subs": "both"},
        "delete_rosteritem": pair,
        "srg_create": group | {"label": "", "description": "", "display": ["g"]},
        "srg_delete": group,
        "send_message": message(ann.jid, ann.jid),
        "send_stanza": {"from": ann.jid, "to": ann.jid, "stanza": "<message><body>a</body></message>"},
        "send_direct_invitation": room | {"password": "", "reason": "", "users": [ann.jid]},
        "muc_online_rooms": {"service": SERVICE},
        "rooms_empty_list": {"service": SERVICE},
        "change_room_option": room | {"option": "title", "value": "T"},
        "set_room_affiliation": room | user | {"affiliation": "owner"},
        "stats": {"name": "uptimeseconds"},
    }
    scopes = "users:read users:write users:login messages:send rooms:read rooms:write".split()
    stranger = Api(api.node, create_key(api.node, "--domain", OTHER, *(f"--scope={scope}" for scope in scopes)))
    reader = Api(api.node, create_key(api.node, "--scope", "messages:read"))
    for command, arguments in commands.items():
        assert code(stranger, command, **arguments) == code(reader, command, **arguments) == (403, 32), command
    online(api, ann)
    assert (call(stranger, "registered_vhosts"), call(stranger, "connected_users")) == ([OTHER], [])
    assert call(stranger, "muc_online_rooms", service="global") == []
    assert code(reader, "get_user_rooms", **user) == (403, 32)
    assert code(reader, "registered_vhosts") == code(reader, "connected_users") == (403, 32)


def test_the_life_of_an_account(api):
    ann = register(api)
    assert code(api, "register", **named(ann), password="another password") == (409, 10090)
    assert ann.user in call(api, "registered_users", host=DOMAIN)
    assert [call(api, "check_password", **named(ann), password=word) for word in (ann.password, "wrong")] == [0, 1]
    ann = ann._replace(password="a new password")
    assert call(api, "change_password", **named(ann), newpass=ann.password) == 0
    client = online(api, ann)
    assert call(api, "ban_account", **named(ann), reason="spam") == 0
    assert client.stream_error().findtext("{*}text") == "spam"
    assert call(api, "check_password", **named(ann), password=ann.password) == 1
    assert call(api, "unban_account", **named(ann)) == call(api, "check_account", **named(ann)) == 0
    online(api, ann)
    assert call(api, "unregister", **named(ann)) == call(api, "unregister", **named(ann)) == ""
    assert attempt(api, "change_password", **named(ann), newpass="a password") == (404, "unknown_user")
    assert call(api, "check_account", **named(ann)) == 1


def test_a_list_has_the_items_of_all_pages(api):
    names = [f"u{number}" for number in range(501)]
    for name in names:
        api.put(f"/v1/users/{name}@{OTHER}", {})
    assert call(api, "registered_users", host=OTHER) == sorted(names)
    assert call(api, "stats", name="registeredusers") == len(api.items("/v1/users"))


def test_sessions(api):
    ann = register(api)
    client = online(api, ann, "<presence><show>dnd</show><status>busy</status><priority>5</priority></presence>")
    assert f"{ann.jid}/phone" in call(api, "connected_users")
    assert call(api, "user_resources", **named(ann)) == ["phone"]
    assert call(api, "num_resources", **named(ann)) == 1
    assert call(api, "get_presence", **named(ann)) == {"jid": f"{ann.jid}/phone", "show": "dnd", "status": "busy"}
    (session,) = call(api, "user_sessions_info", **named(ann))
    expected = {"connection": "c2s_tls", "priority": 5, "status": "dnd", "statustext": "busy", "node": "node-0"}
    assert session | expected == session
    assert call(api, "get_last", **named(ann))["status"] == "ONLINE"
    assert min(call(api, "stats", name=name) for name in ("onlineusers", "onlineusersnode")) >= 1
    client.send("<presence type='unavailable'><status>bye</status></presence>")
    client.sync()
    assert call(api, "get_presence", **named(ann)) == {"jid": ann.jid, "show": "unavailable", "status": ""}
    assert call(api, "kick_user", **named(ann)) == "1"
    client.stream_error()
    api.node.until_written()
    assert call(api, "get_last", **named(ann))["status"] == "bye"


def test_messages_arrive_or_are_refused(api):
    ann, ben = register(api), register(api)
    client = online(api, ben)
    assert call(api, "send_message", **message(ann.jid, ben.jid)) == 0
    received = client.message()
    assert (received.get("from"), received.findtext("{*}body")) == (ann.jid, "a < b & ü")
    assert received.find("{*}subject") is None
    parties = {"from": ann.jid, "to": ben.jid}
    stanza = "<message type='chat' id='1'><body>&lt;</body><n xmlns='urn:example' a='&apos;'/></message>"
    assert call(api, "send_stanza", **parties, stanza=stanza) == 0
    received = client.message()
    assert (received.get("id"), received.findtext("{*}body"), received.find("{urn:example}n").get("a")) == (
        "1",
        "<",
        "'",
    )
    for wrong in ("", "<message", "<presence/>", stanza * 2, stanza + "</stanza>", stanza.replace("id=", "other=")):
        refusal(api, "send_stanza", **parties, stanza=wrong)
    for wrong in ({"type": "error"}, {"body": ""}, {"body": "\0"}, {"from": f"{DOMAIN}/health"}):
        refusal(api, "send_message", **message(ann.jid, ben.jid) | wrong)
    for to, kind in ((f"nobody@{DOMAIN}", "chat"), (f"none@{SERVICE}", "groupchat")):
        assert attempt(api, "send_message", **message(ann.jid, to, kind))[0] == 404
    client.sync()


def test_a_stored_message_keeps_its_resource_and_language(api):
    ann, ben = register(api), register(api)
    parties = {"from": f"{ann.jid}/bot", "to": ben.jid}
    call(api, "send_stanza", **parties, stanza="<message type='chat' xml:lang='is'><body>Hæ</body></message>")
    assert [call(api, "get_offline_count", user=name, server=DOMAIN) for name in (ben.user, "nobody")] == [1, 0]
    client = Client(api.node).open().log_in(ben)
    client.send("<presence/>")
    received = client.message()
    assert (received.get("from"), received.get("{http://www.w3.org/XML/1998/namespace}lang")) == (parties["from"], "is")


def test_contacts_are_added_on_one_side(api):
    ann, ben = register(api), register(api)
    pair = {"localuser": ann.user, "localhost": DOMAIN} | named(ben)
    assert call(api, "v0/add_rosteritem", **pair, nick="Ben", group="A;B", subs="both") == 0
    assert [item["group"] for item in call(api, "v0/get_roster", **named(ann))] == ["A", "B"]
    assert call(api, "add_rosteritem", **pair, nick="Ben", groups=["A;B"], subs="to") == 0
    item = {"jid": ben.jid, "nick": "Ben", "subscription": "to", "pending": "none", "groups": ["A;B"]}
    assert [call(api, "get_roster", **named(one)) for one in (ann, ben)] == [[item], []]
    assert "subs" in refusal(api, "add_rosteritem", **pair, nick="", subs="all")
    assert call(api, "delete_rosteritem", **pair) == call(api, "delete_rosteritem", **pair) == 0
    assert [call(api, "get_roster", **named(one)) for one in (ann, ben)] == [[], []]


def test_profiles(api):
    ann = register(api)
    assert refusal(api, "get_vcard", **named(ann), name="FN") == "error_no_vcard_found"
    call(api, "set_nickname", **named(ann), nickname="Annie")
    assert refusal(api, "get_vcard", **named(ann), name="FN") == "error_no_value_found_in_vcard"
    plain = {"FN": "Ann <A.>", "BDAY": "2000-01-01", "EMAIL": "ann@example.org"}
    parts = {("N", "GIVEN"): "Ann", ("N", "FAMILY"): "A.", ("TEL", "CELL"): "1", ("TEL", "WORK"): "2"}
    parts |= {("PHOTO", "BINVAL"): GIF, ("PHOTO", "TYPE"): "image/gif"}
    for name, text in plain.items():
        assert call(api, "set_vcard", **named(ann), name=name, content=text) == 0
    for (name, part), text in parts.items():
        assert call(api, "set_vcard2", **named(ann), name=name, subname=part, content=text) == 0
    assert {name: call(api, "get_vcard", **named(ann), name=name) for name in plain} == plain
    assert {at: call(api, "get_vcard2", **named(ann), name=at[0], subname=at[1]) for at in parts} == parts
    assert "<b>" in refusal(api, "set_vcard", **named(ann), name="<b>", content="x")
    refusal(api, "set_vcard", **named(ann), name="NOTE", content="\0")
    refusal(api, "set_vcard2", **named(ann), name="PHOTO", subname="BINVAL", content="no image")
    profile = api.get(f"/v1/users/{ann.jid}/profile")
    assert (profile["nickname"], profile["given_name"], profile["email"]) == ("Annie", "Ann", plain["EMAIL"])
    assert api.get(f"/v1/users/{ann.jid}/avatar")["data"] == GIF


def test_the_affiliations_of_a_missing_room_fail_in_ejabberd_s_words(api):
    room = {"name": "missing", "service": SERVICE}
    assert refusal(api, "get_room_affiliations", **room) == "The room does not exist."
    assert refusal(api, "get_room_affiliation", **room, jid=f"ann@{DOMAIN}") == "The room does not exist."


def test_shared_groups(api):
    ann, ben = register(api), register(api)
    group = {"group": "Staff", "host": DOMAIN, "label": "Staff", "description": "", "display": ["Staff"]}
    for name, value in [("display", []), ("display", ["Staff", "All"]), ("label", "Team"), ("description", "Us")]:
        assert name in refusal(api, "srg_create", **group | {name: value})
    assert call(api, "srg_create", **group) == 0
    for one in (ann, ben):
        assert call(api, "srg_user_add", **named(one), group="Staff", grouphost=DOMAIN) == 0
    assert [item["groups"] for item in call(api, "get_roster", **named(ann))] == [["Staff"]]
    assert call(api, "srg_user_del", **named(ben), group="Staff", grouphost=DOMAIN) == 0
    assert call(api, "get_roster", **named(ann)) == []
    assert call(api, "srg_delete", group="Staff", host=DOMAIN) == 0
    assert attempt(api, "srg_user_add", **named(ann), group="Staff", grouphost=DOMAIN)[0] == 404


def test_false_forbids_private_messages_from_visitors(api):
    room, _ = create_room(api, allow_private_messages_from_visitors="false")
    assert call(api, "get_room_options", **room)["allow_private_messages_from_visitors"] == "nobody"


def test_options_of_rooms(api):
    wanted = {"title": "T", "public": "false", "members_only": "true", "anonymous": "false", "max_users": "30"}
    wanted |= {"password_protected": "true", "members_by_default": "false", "mam": "false", "allowpm": "none"}
    wanted |= {"allow_voice_requests": "true", "presence_broadcast": "[moderator]"}
    room, address = create_room(api, **wanted, password="secret")
    options = call(api, "get_room_options", **room)
    assert options | wanted == options
    assert api.get(f"/v1/rooms/{address}")["options"]["moderated"]
    for name, value in [("password_protected", "true"), ("password_protected", "false"), ("moderated", "true")]:
        assert call(api, "change_room_option", **room, option=name, value=value) == 0
        assert call(api, "get_room_options", **room)[name] == value
    assert "secret" not in str(options)
    refused = {"logging": "true", "captcha_protected": "true", "colour": "", "public": "yes", "max_users": "x"}
    for name, value in (refused | {"password_protected": "true"}).items():
        assert name in refusal(api, "change_room_option", **room, option=name, value=value)
    missing = room | {"room": "missing"}
    refusal(api, "change_room_option", **missing, option="title", value="T")
    refusal(api, "create_room_with_opts", **missing, host=DOMAIN, options={"title": "T", "logging": "true"})
    refusal(api, "create_room", **missing, host=OTHER)
    refusal(api, "create_room", **room, host=DOMAIN)
    assert call(api, "get_room_options", **missing) == {}


def test_empty_rooms_have_an_archive_without_messages(api):
    empty, used, unarchived = (create_room(api, mam=mam)[1] for mam in ("true", "true", "false"))
    api.post("/v1/messages", {"from": used, "to": used, "body": "Hello"})
    for service in (SERVICE, "global"):
        assert {empty, used, unarchived} & set(call(api, "rooms_empty_list", service=service)) == {empty}


def test_the_life_of_a_room(api):
    ann, ben = register(api), register(api)
    room, address = create_room(api, affiliations=f"owner={ann.jid}")
    assert address in call(api, "muc_online_rooms", service=SERVICE)
    invitation = room | {"password": "none", "reason": "It's <on>", "users": [ben.jid]}
    refusal(api, "send_direct_invitation", **invitation | {"reason": "\0"})
    assert attempt(api, "send_direct_invitation", **invitation | {"room": "missing"})[0] == 404
    assert call(api, "send_direct_invitation", **invitation) == 0
    client = Client(api.node).open().log_in(ben, resource="phone")
    client.send("<presence/>")
    assert client.message().find("{jabber:x:conference}x").attrib == {"jid": address, "reason": "It's <on>"}
    client.send(f"<presence to='{address}/Ben'><x xmlns='http://jabber.org/protocol/muc'/></presence>")
    client.wait_for("{*}subject")
    assert call(api, "get_room_occupants", **room) == [{"jid": client.jid, "nick": "Ben", "role": "participant"}]
    assert call(api, "get_room_occupants_number", **room) == 1
    assert [call(api, "get_user_rooms", **named(one)) for one in (ann, ben)] == [[], [address]]
    assert call(api, "set_room_affiliation", **room, jid="spam.test", affiliation="outcast") == 0
    found = [call(api, "get_room_affiliation", **room, jid=jid) for jid in (ann.jid, client.jid, "eve@spam.test")]
    assert found == ["owner", "none", "outcast"]
    assert call(api, "set_room_affiliation", **room, jid="spam.test", affiliation="none") == 0
    assert call(api, "send_message", **message(f"{ann.jid}/bot", address, "groupchat")) == 0
    assert client.body() == "a < b & ü"
    assert call(api, "set_room_affiliation", **room, **named(ben), affiliation="admin") == 0
    assert {"jid": ben.jid, "affiliation": "admin", "reason": ""} in call(api, "get_room_affiliations", **room)
    old = {"name": room["room"], "service": SERVICE}
    assert call(api, "v2/set_room_affiliation", **old, jid=ben.jid, affiliation="none") == 0
    owner = {"username": ann.user, "domain": DOMAIN, "affiliation": "owner", "reason": ""}
    assert call(api, "v2/get_room_affiliations", **old) == [owner]
    assert call(api, "destroy_room", **room) == 0
    client.wait_for(".//{*}destroy")
    refusal(api, "destroy_room", **room)
