"""An import grants nothing that was refused: neither in the source, nor here since an earlier import."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from harness.api import API, Api
from harness.endpoint import DOMAIN
from harness.mucsub import MUC, SERVICE, App
from harness.node import Node
from harness.postgres import store_config
from harness.wait import until
from harness.xmpp import outcome
from new_server import disabled_users, effects, report_of

TABLES = "{tables,[{muc_room,[{record_name,muc_room},{attributes,[name_host,opts]}]}]}.\n"
FAR = "far.test"


@pytest.fixture(scope="module")
def api(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Api]:
    with store_config() as store, Node(tmp_path_factory.mktemp("restrictions"), API + store) as node:
        yield Api(node)


def import_room(api: Api, folder: Path, name: str, *options: str, **affiliations: str) -> Any:
    """Imports ejabberd's dump of one room, whose users are remote."""
    users = ",".join(f'{{{{<<"{user}">>,<<"{FAR}">>,<<>>}},{it}}}' for user, it in affiliations.items())
    listed = ",".join(["{persistent,true}", f"{{affiliations,[{users}]}}", *options])
    (folder / "dump").write_text(f'{TABLES}{{muc_room,{{<<"{name}">>,<<"{SERVICE}">>}},[{listed}]}}.\n')
    return report_of(api.node, folder / "dump")


def members(api: Api, name: str) -> dict[str, str]:
    listed = api.items(f"/v1/rooms/{name}@{SERVICE}/members")
    return {member["user"].removesuffix(f"@{FAR}"): member["affiliation"] for member in listed}


def test_a_repeated_import_keeps_a_room_closed(api: Api, tmp_path: Path) -> None:
    room = f"closed@{SERVICE}"
    import_room(api, tmp_path, "closed", "{public,true}", "{allow_user_invites,false}", ann="owner")
    api.node.run("room", "set", room, "membersonly=true", "publicroom=false", "allowpm=none", "--yes")
    later = ('{title,<<"Later">>}', "{public,true}", "{allow_user_invites,true}")
    assert "keeps restrictions" in str(import_room(api, tmp_path, "closed", *later, ann="owner")["warnings"])

    kept = {"members_only": True, "public": False, "members_can_invite": False, "private_messages": "nobody"}
    assert api.get(f"/v1/rooms/{room}")["options"].items() >= (kept | {"name": "Later"}).items()
    guest = App(api.node, api.node.add_user())
    assert guest.join(room, "guest") == "registration-required"
    listing = guest.ask("get", "<query xmlns='http://jabber.org/protocol/disco#items'/>", SERVICE)
    assert room not in [item.get("jid") for item in listing[0]]
    assert effects(import_room(api, tmp_path, "closed", *later, ann="owner")) == {}


def test_a_repeated_import_replaces_only_its_own_password(api: Api, tmp_path: Path) -> None:
    room = f"locked@{SERVICE}"

    def import_password(password: str) -> None:
        options = [f'{{password,<<"{password}">>}}', f"{{password_protected,{str(bool(password)).lower()}}}"]
        import_room(api, tmp_path, "locked", *options, ann="owner")

    def admits(password: str) -> bool:
        client = App(api.node, api.node.add_user()).client
        occupant = f"{room}/{client.jid.partition('@')[0]}"
        client.send(f"<presence to='{occupant}'><x xmlns='{MUC}'><password>{password}</password></x></presence>")
        return outcome(client.wait_for(f".[@from='{occupant}']")) == ""

    for password in ("first", "second", ""):
        import_password(password)
    assert [admits(password) for password in ("", "first", "second")] == [False, False, True]

    api.put(f"/v1/rooms/{room}", {"options": {"password": "local"}})
    import_password("third")
    assert [admits(password) for password in ("third", "local")] == [False, True]


def test_a_repeated_import_brings_no_removed_member_back(api: Api, tmp_path: Path) -> None:
    room, team = f"team@{SERVICE}", {"ann": "owner", "ben": "admin", "cat": "member"}
    import_room(api, tmp_path, "team", "{members_only,true}", **team)
    team["dan"] = "member"
    import_room(api, tmp_path, "team", "{members_only,true}", **team)
    assert members(api, "team") == team

    api.node.run("room", "affiliate", room, f"ben@{FAR}", "member", "--yes")
    api.node.run("room", "affiliate", room, f"cat@{FAR}", "none", "--yes")
    report = import_room(api, tmp_path, "team", "{members_only,true}", **team | {"dan": "outcast"})
    assert "nobody is added" in str(report["warnings"])
    assert members(api, "team") == {"ann": "owner", "ben": "member", "dan": "outcast"}

    # The room outlasts the members that the source removes.
    import_room(api, tmp_path, "team", "{members_only,true}", eve="owner")
    assert App(api.node, api.node.add_user()).join(room, "guest") == "registration-required"
    assert members(api, "team") == {"dan": "outcast"}


def test_an_export_keeps_ejabberds_bans_and_reports_what_openfire_omits(api: Api, tmp_path: Path) -> None:
    roster = "<query xmlns='jabber:iq:roster'><item jid='x@example.org'><group/></item></query>"
    users = "<user name='banned' password='BANNED_ACCOUNT--20200101--1--spam'/>"
    users += f"<user name='fine' password='x'>{roster}</user>"
    path = tmp_path / "users.xml"
    path.write_text(f"<server-data xmlns='urn:xmpp:pie:0'><host jid='{DOMAIN}'>{users}</host></server-data>")
    assert "locked out" in str(report_of(api.node, path)["warnings"])
    assert disabled_users(api.node) == [f"banned@{DOMAIN}"]


@pytest.mark.parametrize("kind", ["default", "older", "compact"])
def test_a_moved_group_does_not_share_withdrawn_presence(api: Api, tmp_path: Path, kind: str) -> None:
    def subscriptions(app: App) -> dict[str | None, str | None]:
        roster = app.ask("get", "<query xmlns='jabber:iq:roster'/>")[0]
        return {item.get("jid"): item.get("subscription") for item in roster}

    path = tmp_path / "export.xml"
    with Node(tmp_path / "old") as old:
        ann, ben, cat, dan = accounts = [old.add_user() for _ in range(4)]
        for group in (f"first {ann.user}", f"second {ann.user}"):
            old.run("group", "create", group)
            old.run("group", "add", group, *(account.jid for account in accounts))
        app = App(old, ann)
        app.client.send(f"<presence to='{ben.jid}' type='unsubscribed'/>")
        app.ask("set", f"<query xmlns='jabber:iq:roster'><item jid='{cat.jid}' subscription='remove'/></query>")
        until(lambda: subscriptions(App(old, ben))[ann.jid] == "from", "Ben loses the subscription")
        until(lambda: subscriptions(App(old, cat))[ann.jid] == "none", "Cat loses both subscriptions")
        options = ["--compact-rosters"] if kind == "compact" else []
        lines = old.run("export", "--domain", DOMAIN, *options, "-").splitlines()
    assert any("presence-withdrawn" in line for line in lines)
    path.write_text("\n".join(line for line in lines if not (kind == "older" and "presence-withdrawn" in line)))

    for _ in range(2):
        report_of(api.node, path)
        own = subscriptions(App(api.node, ann))
        assert [own[it.jid] for it in (ben, cat, dan)] == ["to", "none", "both"]
        assert [subscriptions(App(api.node, it))[ann.jid] for it in (ben, cat, dan)] == ["from", "none", "both"]


def test_compact_rosters_name_each_member_once_and_import_whole(api: Api, tmp_path: Path) -> None:
    def roster(app: App) -> dict[str | None, Any]:
        items = app.ask("get", "<query xmlns='jabber:iq:roster'/>")[0]
        return {it.get("jid"): (it.get("name"), it.get("subscription"), {group.text for group in it}) for it in items}

    path = tmp_path / "export.xml"
    with Node(tmp_path / "old") as old:
        ann, ben, *_, last = accounts = [old.add_user() for _ in range(6)]
        group = f"team {ann.user}"
        old.run("group", "create", group)
        old.run("group", "add", group, *(account.jid for account in accounts))
        app = App(old, ann)
        for jid, label in ((ben.jid, group), (f"eve@{FAR}", "Friends")):
            item = f"<item jid='{jid}' name='Own name'><group>{label}</group></item>"
            app.ask("set", f"<query xmlns='jabber:iq:roster'>{item}</query>")
        before = [roster(App(old, account)) for account in accounts]
        assert [len(contacts) for contacts in before] == [6, 5, 5, 5, 5, 5]

        # Other servers need the member in each of the five other rosters.
        assert old.run("export", "--domain", DOMAIN, "-").count(last.jid) == 1 + 5
        old.run("export", "--domain", DOMAIN, "--compact-rosters", str(path))
        assert "cannot be used with" in old.run("export", "--user", ann.jid, "--compact-rosters", "-", fails=True)
    assert path.read_text().count(last.jid) == 1

    report_of(api.node, path)
    assert [roster(App(api.node, account)) for account in accounts] == before
