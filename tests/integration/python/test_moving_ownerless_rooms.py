"""`althing import` of rooms that a back end has created on ejabberd, which have no owner."""

import pytest

from harness.api import API, Api
from harness.endpoint import DOMAIN
from harness.mucsub import INNER, MESSAGES, SERVICE, App, command, parts, subscribers
from harness.node import Node
from harness.wait import until
from new_server import KEEP_ALL, effects, report_of

TABLES = """{tables,[{passwd,[{record_name,passwd},{attributes,[us,password]}]},
 {muc_room,[{record_name,muc_room},{attributes,[name_host,opts]}]},
 {archive_msg,[{record_name,archive_msg},{attributes,[us,id,timestamp,peer,bare_peer,packet,nick,type]}]}]}.
"""


@pytest.fixture(scope="module")
def api(tmp_path_factory):
    with Node(tmp_path_factory.mktemp("ownerless"), API + KEEP_ALL) as node:
        yield Api(node)


def address(user):
    return f'<<"{user}">>,<<"{DOMAIN}">>,<<>>'


def affiliation(account, name):
    return f"{{affiliations,[{{{{{address(account.user)}}},{{{name},<<>>}}}}]}}"


def subscriber(account):
    jid = f"{{jid,{address(account.user)},{address(account.user)}}}"
    return f'{{subscribers,[{{{jid},<<"Sub">>,[<<"{MESSAGES}">>]}}]}}'


def write_dump(folder, room, *options):
    """A dump with one room, which has one message."""
    key = '{{<<"{}">>,<<"{}">>}}'.format(*room.split("@"))
    listed = ",".join(["{mam,true}", "{persistent,true}", *options])
    body = '{xmlel,<<"body">>,[],[{xmlcdata,<<"old text">>}]}'
    message = f'{{xmlel,<<"message">>,[{{<<"type">>,<<"groupchat">>}}],[{body}]}}'
    author = f"{{{address('dora')}}}"
    archived = f'{key},<<"1700000000000000">>,{{1700,0,0}},{author},{author},{message},<<"dora">>,groupchat'
    (folder / "dump").write_text(f"{TABLES}{{muc_room,{key},[{listed}]}}.\n{{archive_msg,{archived}}}.\n")
    return folder / "dump"


def describe(api, room):
    return api.get(f"/v1/rooms/{room}")


def warned_rooms(report, words):
    return [room for text, warning in report["warnings"].items() if words in text for room in warning["places"]]


def test_an_open_room_keeps_its_archive_and_ejabberds_defaults(api, tmp_path):
    room = f"lobby@{SERVICE}"
    source = write_dump(tmp_path, room, "{moderated,true}")
    report_of(api.node, source)
    assert effects(report_of(api.node, source)) == {}
    options = describe(api, room)["options"]
    assert (options["public"], options["members_only"], options["moderated"]) == (True, False, False)
    assert describe(api, room)["messages"] == 1
    assert App(api.node, api.node.add_user()).join(room, "guest") == ""


@pytest.mark.parametrize("first", ["owner", "member", "none"])
def test_a_private_room_stays_without_members(api, tmp_path, first):
    room, ann = f"private-{first}@{SERVICE}", api.node.add_user()
    report_of(api.node, write_dump(tmp_path, room, "{members_only,true}", affiliation(ann, first)))
    report_of(api.node, write_dump(tmp_path, room, "{members_only,true}"))
    until(lambda: api.items(f"/v1/rooms/{room}/members") == [], "the room has no members")
    assert App(api.node, ann).join(room, "ann") == "registration-required"
    assert command(api, "set_room_affiliation", **parts(room), jid=ann.jid, affiliation="member") == 0
    assert describe(api, room)["messages"] == 1


def test_a_room_with_subscribers_is_closed_and_reported(api, tmp_path):
    room, ann, ben = f"group@{SERVICE}", api.node.add_user(), api.node.add_user()
    report = report_of(api.node, write_dump(tmp_path, room, "{members_only,false}", subscriber(ann)))
    assert warned_rooms(report, "imported as members-only") == [room]
    assert App(api.node, ben).join(room, "stranger") == "registration-required"
    app = App(api.node, ann)
    app.post(room, "still here")
    assert app.event("still here").find(INNER).get("from") == f"{room}/Sub"

    # The advice in the warning works.
    api.node.run("room", "set", room, "membersonly=false", "--yes")
    assert App(api.node, ben).join(room, "stranger") == ""
    assert subscribers(api, room) == {ann.jid}


def test_an_owned_room_with_subscribers_is_closed_too(api, tmp_path):
    room, ann, ben = f"owned@{SERVICE}", api.node.add_user(), api.node.add_user()
    report = report_of(api.node, write_dump(tmp_path, room, affiliation(ann, "owner"), subscriber(ben)))
    assert warned_rooms(report, "imported as members-only") == [room]
    assert App(api.node, api.node.add_user()).join(room, "stranger") == "registration-required"

    app = App(api.node, ben)
    app.post(room, "still here")
    app.event("still here")
    assert subscribers(api, room) == {ben.jid}


def test_restrictions_survive_an_import_and_an_export(api, tmp_path):
    room = f"quiet@{SERVICE}"
    report_of(api.node, write_dump(tmp_path, room, "{allow_query_users,false}", "{allow_voice_requests,true}"))
    (tmp_path / "export").write_text(api.node.run("export", "--rooms", "-"))
    with Node(tmp_path / "new", API + KEEP_ALL) as new:
        new.execute("import", "--only", room, tmp_path / "export")
        for server in (api, Api(new)):
            options = command(server, "get_room_options", **parts(room))
            assert (options["allow_query_users"], options["allow_voice_requests"]) == ("false", "true")
