"""A joiner, a mover and a leaver, with any directory."""

import base64
import json
from typing import Any, Protocol

from .api import Api
from .client import Client
from .endpoint import DOMAIN
from .node import Node
from .sources import attempt, available, failing_step
from .wait import until
from .xmpp import names, outcome

PASSWORD = "Pass-word 1"
ROOM = f"sales@conference.{DOMAIN}"
PHOTO = base64.b64decode("R0lGODlhAQABAAAAACwAAAAAAQABAAACAkQBADs=")
DISABLED = "account-disabled"


class Directory(Protocol):
    # Its keys in `[[sources.ldap]]`.
    source: dict[str, Any]

    def user_dn(self, name: str) -> str: ...
    def group_dn(self, name: str) -> str: ...
    def add_user(self, name: str, password: str) -> None: ...
    def add_group(self, name: str) -> None: ...
    def change(self, dn: str, **attributes: list[str] | list[bytes]) -> None: ...
    def lock(self, name: str, is_locked: bool) -> None: ...
    def delete(self, dn: str) -> None: ...


def jid(name: str) -> str:
    return f"{name}@{DOMAIN}"


def configuration(directory: Directory, interval_s: int = 3600) -> str:
    keys = "".join(f"{key} = {json.dumps(value)}\n" for key, value in directory.source.items())
    return f"""
        [sources]
        local_accounts = ["{jid("bot")}"]
        [[sources.ldap]]
        domain = "{DOMAIN}"
        {keys}
        [sources.ldap.sync]
        interval_s = {interval_s}
        roster_groups = "(|(cn=Sales)(cn=Support))"
        admin_group = "{directory.group_dn("Chat admins").upper()}"
        """


def with_room(text: str, directory: Directory) -> str:
    """The harness writes keys without quotes, so the address of the room has them in its name."""
    return f"""{text}\nrooms = {{ '"{ROOM}"' = "{directory.group_dn("Sales")}" }}\n"""


def set_members(directory: Directory, group: str, *users: str, groups: tuple[str, ...] = ()) -> None:
    members = [*map(directory.user_dn, users), *map(directory.group_dn, groups)]
    directory.change(directory.group_dn(group), member=members)


def populate(directory: Directory) -> None:
    for name in ("ann", "ben", "cat", "dan", "eve"):
        directory.add_user(name, PASSWORD)
    for name in ("Sales", "Field", "Support", "Chat admins"):
        directory.add_group(name)
    set_members(directory, "Sales", "ann", "ben", groups=("Field",))
    set_members(directory, "Field", "cat", groups=("Sales",))
    set_members(directory, "Support", "dan", "eve")
    set_members(directory, "Chat admins", "ben")
    directory.change(directory.user_dn("ann"), displayName=["Ann \u00c5 <&>"], jpegPhoto=[PHOTO])


def sync(node: Node, *options: str, fails: bool = False) -> dict[str, Any]:
    """Has a round made, and returns its report."""
    done = node.execute("directory", "sync", "--json", *options, code=int(fails))
    return json.loads(done.stdout.splitlines()[0])["last_round"]


def colleagues(client: Client) -> dict[str, list[str | None]]:
    items = client.ask("get", "<query xmlns='jabber:iq:roster'/>").iterfind(".//{*}item")
    return {item.attrib["jid"].split("@")[0]: [group.text for group in item] for item in items}


def room_members(api: Api) -> list[str]:
    return [member["user"].split("@")[0] for member in api.items(f"/v1/rooms/{ROOM}/members")]


def is_admin(client: Client) -> bool:
    command = "http://jabber.org/protocol/admin#get-online-users-num"
    request = f"<command xmlns='http://jabber.org/protocol/commands' node='{command}'/>"
    return outcome(client.ask("set", request, DOMAIN)) == "result"


def archived(api: Api, name: str) -> list[str]:
    return [message.get("body") for message in api.items(f"/v1/users/{jid(name)}/messages")]


def play(directory: Directory, node: Node, other: Node) -> None:
    """The directory is populated. Commands go to `node`, which serves the API, and users connect to `other`."""
    api = Api(node)
    assert sync(node)["problems"] == []
    assert room_members(api) == ["ann", "ben", "cat"]

    # The joiner finds colleagues with their names and photos, and is invited to their room.
    directory.add_user("joe", PASSWORD)
    set_members(directory, "Field", "cat", "joe", groups=("Sales",))
    assert sync(node)["joined"] == 1
    joe = available(other, jid("joe"), PASSWORD)
    assert joe.wait_for(".//{*}invite").get("from") == ROOM
    assert colleagues(joe) == {name: ["Sales"] for name in ("ann", "ben", "cat")}
    card = joe.ask("get", "<vCard xmlns='vcard-temp'/>", jid("ann"))
    assert card.findtext(".//{*}FN") == "Ann \u00c5 <&>"
    assert (card.findtext(".//{*}TYPE"), base64.b64decode(card.findtext(".//{*}BINVAL", ""))) == ("image/gif", PHOTO)
    nick = "<pubsub xmlns='http://jabber.org/protocol/pubsub'><items node='http://jabber.org/protocol/nick'/></pubsub>"
    assert joe.ask("get", nick, jid("ann")).findtext(".//{*}nick") == "Ann \u00c5 <&>"
    ben = available(other, jid("ben"), PASSWORD)
    assert is_admin(ben) and not is_admin(joe)
    report = "<item jid='pest@far.test'><report xmlns='urn:xmpp:reporting:1' reason='urn:xmpp:reporting:spam'/></item>"
    ben.send(f"<iq type='set' id='report'><block xmlns='urn:xmpp:blocking'>{report}</block></iq>")
    ben.wait_for(".//{urn:xmpp:reporting:1}report")

    # The mover gets other colleagues, and loses the room and the rights. A bot and a user's own title stay.
    node.run("user", "add", jid("bot"), "--password-stdin", stdin="of the bot")
    node.run("group", "add", "Support", jid("bot"))
    api.put(f"/v1/users/{jid('ann')}/profile", {"title": "Her own"})
    set_members(directory, "Sales", "ann", groups=("Field",))
    set_members(directory, "Support", "dan", "eve", "ben")
    set_members(directory, "Chat admins", "ann")
    directory.change(directory.user_dn("ann"), displayName=["Ann B"], jpegPhoto=[])
    assert sync(node)["profiles"] == 1
    assert colleagues(ben) == {name: ["Support"] for name in ("bot", "dan", "eve")}
    assert room_members(api) == ["ann", "cat", "joe"]
    until(lambda: not is_admin(ben), "the mover is no administrator")
    profile = api.get(f"/v1/users/{jid('ann')}/profile")
    assert (profile["full_name"], profile["title"]) == ("Ann B", "Her own")
    assert api.request("GET", f"/v1/users/{jid('ann')}/avatar").error == "not-found"
    assert attempt(other, jid("bot"), "of the bot") == "success"

    # Two leavers: one is deleted, and one is locked.
    api.post("/v1/messages", {"from": jid("ann"), "to": jid("joe"), "body": "for the first Joe"})
    token = api.post(f"/v1/users/{jid('joe')}/tokens", {})["token"]
    directory.delete(directory.user_dn("joe"))
    directory.lock("ben", True)
    assert sync(node)["left"] == 2
    for leaver in (joe, ben):
        while (element := leaver.receive()).tag != "{http://etherx.jabber.org/streams}error":
            pass
        assert "not-authorized" in names(element)
    assert attempt(other, jid("joe"), token) == DISABLED
    assert failing_step(node, jid("ben"), PASSWORD) == "entry"
    assert room_members(api) == ["ann", "cat"]
    assert colleagues(available(other, jid("ann"), PASSWORD)) == {"cat": ["Sales"]}

    # One returns. The name of the other goes to a new person, who gets nothing of the first.
    directory.lock("ben", False)
    assert attempt(other, jid("ben"), PASSWORD) == "success"
    directory.add_user("joe", PASSWORD)
    assert attempt(other, jid("joe"), PASSWORD) == DISABLED
    assert "earlier entry" in sync(node)["problems"][0]
    assert failing_step(node, jid("joe"), PASSWORD) == "account"
    assert "for the first Joe" in archived(api, "joe")
    api.delete(f"/v1/users/{jid('joe')}")
    assert attempt(other, jid("joe"), PASSWORD) == "success"
    assert archived(api, "joe") == []
