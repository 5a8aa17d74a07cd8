"""PyPI's `openfire-restapi` works with a new URL and secret. `make test-api` runs this."""

from datetime import datetime

import pytest
from openfire_restapi import OpenfireRestApiClient, exceptions

from harness.client import Client
from harness.endpoint import DOMAIN, Account
from harness.node import Node
from harness.restapi import CONFIG, RestApi


@pytest.fixture
def rest(tmp_path):
    with Node(tmp_path, CONFIG) as node:
        yield RestApi(node)


@pytest.fixture
def library(rest):
    return OpenfireRestApiClient(rest.origin, rest.secret)


def log_in(rest, library, name):
    account = Account(name, f"the password of {name}")
    assert library.users.add_user(name, account.password)
    return Client(rest.node).open().log_in(account, resource="phone")


def test_users_and_sessions(rest, library):
    with pytest.raises(exceptions.ImproperlyConfiguredException):
        OpenfireRestApiClient(rest.origin, "wrong").users.get_users()
    users = OpenfireRestApiClient(rest.origin, ("admin", rest.secret)).users
    assert users.add_user("ann", "a long password", "Ann", "ann@mail.example", {"desk": "7"})
    with pytest.raises(exceptions.UserAlreadyExistsException):
        users.add_user("ann", "a long password")
    assert users.update_user("ann", name="Ann Example", props={"desk": "8"})
    ann = {"username": "ann", "name": "Ann Example", "email": "ann@mail.example", "properties": {"desk": "8"}}
    assert users.get_user("ann") == ann

    client = log_in(rest, library, "ben")
    assert users.get_users(property_key="desk", property_value="8") == users.get_users("nn") == {"ann": ann}
    (session,) = library.sessions.get_sessions()
    assert library.sessions.get_user_sessions("ben") == [session]
    assert abs(datetime.now() - session["creationDate"]).total_seconds() < 60
    assert library.sessions.close_user_sessions("ben")
    client.stream_error()

    assert users.lock_user("ann")
    assert rest.api.get(f"/v1/users/ann@{DOMAIN}")["disabled"]
    assert users.unlock_user("ann")
    assert users.delete_user("ann")
    with pytest.raises(exceptions.UserNotFoundException):
        users.get_user("ann")


def test_rosters_and_groups(library):
    users, groups = library.users, library.groups
    ben = f"ben@{DOMAIN}"
    for name in ("ann", "ben"):
        users.add_user(name, "a long password")
    assert users.add_user_roster_item("ann", ben, "Ben")
    assert users.update_user_roster_item("ann", ben, subscription=users.SUBSCRIPTION_BOTH, groups=["Work"])
    assert users.get_user_roster("ann") == [{"jid": ben, "nickname": "Ben", "subscriptionType": 3, "groups": ["Work"]}]
    assert users.delete_user_roster_item("ann", ben)

    assert groups.add_group("staff", "Everyone", members=["ann"])
    with pytest.raises(exceptions.GroupAlreadyExistsException):
        groups.add_group("staff", "Everyone")
    assert groups.update_group("staff", "All of us", admins=["ben"])
    staff = {"name": "staff", "description": "All of us", "shared": False}
    assert groups.get_groups() == {"staff": staff}
    assert groups.get_group("staff") == staff | {"admins": [ben], "members": []}
    assert users.add_user_group("ann", "staff")
    assert users.add_user_groups("ann", ["red", "blue"])
    assert users.remove_user_group("ann", "red")
    assert users.remove_user_groups("ann", ["blue"])
    assert users.get_user_groups("ann") == ["staff"]
    assert users.get_user_roster("ann") == []
    assert groups.delete_group("staff")
    with pytest.raises(exceptions.GroupNotFoundException):
        groups.get_group("staff")


def test_rooms(rest, library):
    rooms = library.rooms
    ann, ben, cleo = (f"{name}@{DOMAIN}" for name in ("ann", "ben", "cleo"))
    clients = {name: log_in(rest, library, name) for name in ("ann", "ben", "cleo")}
    assert [service["serviceName"] for service in rooms.get_chat_services()] == ["conference"]
    assert rooms.add_room("team", "Team", "Our room", subject="Plans", owners=[ann])
    assert rooms.get_rooms() == {"team": rooms.get_room("team")}
    assert rooms.update_room("team", "Team", "Our room", subject="News", public=False, maxusers=20, owners=[ann])
    team = rooms.get_room("team")
    assert (team["subject"], team["maxUsers"], team["owners"]) == ("News", 20, [ann])
    assert len(rooms.bulk_add_rooms([{"roomName": "lobby", "publicRoom": True}])["success"]) == 1
    assert (list(rooms.get_rooms()), list(rooms.get_rooms(typeof="all", query="TEA"))) == (["lobby"], ["team"])

    assert rooms.grant_user_role("team", "ben", "admins")
    assert rooms.revoke_user_role("team", "ben", "admins")
    assert rooms.bulk_grant_users_role("team", "members", ["ben", "cleo"])
    assert rooms.replace_users_with_role("team", "members", [ben])
    assert rooms.get_users_with_role("team", "members") == [ben]

    room = f"team@conference.{DOMAIN}"
    clients["ben"].send(f"<presence to='{room}/Ben'><x xmlns='http://jabber.org/protocol/muc'/></presence>")
    clients["ben"].wait_for("{jabber:client}subject")
    participant = {"jid": f"{room}/Ben", "role": "participant", "affiliation": "member"}
    assert rooms.get_room_participants("team") == [participant]
    assert rooms.get_room_occupants("team") == [participant | {"userAddress": f"{ben}/phone"}]

    clients["cleo"].send("<presence/>")
    assert rooms.invite("team", "cleo", "first")
    assert rooms.bulk_invite("team", [cleo], "second")
    for reason in ("first", "second"):
        invitation = clients["cleo"].message().find("{jabber:x:conference}x")
        assert invitation.attrib == {"jid": room, "reason": reason}
    assert rooms.delete_room("team")
    with pytest.raises(exceptions.RoomNotFoundException):
        rooms.get_room("team")


def test_other_calls_raise_an_exception(library):
    for call in (library.system.get_props, library.clustering.get_status, library.security.get_audit_logs):
        with pytest.raises(exceptions.InvalidResponseException, match="UnsupportedOperationException"):
            call()
    with pytest.raises(exceptions.IllegalArgumentException, match="not supported"):
        library.rooms.add_room("team", "Team", "Our room", changenickname=False)
