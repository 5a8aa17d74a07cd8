"""The web console at the level of HTTP, on three nodes: logins, access checks, forms, health and history."""

import html
import json
import re
import signal
import time
import uuid

import pytest

from harness.api import API, Api, create_key
from harness.client import session
from harness.console import Console, Visitor, create_link
from harness.endpoint import Account
from harness.health import until_condition
from harness.node import ROOT, SECRET, Cluster, Node
from harness.postgres import store_config
from harness.wait import eventually, until
from harness.xmpp import bind2

pytestmark = pytest.mark.gate

ADMIN = Account.unique("admin")
CONFIG = API + f'xmpp.admins = ["{ADMIN.jid}"]\nupload.url = "https://{{address}}:5281"\n'
LOGIN = "/console/login"
MARKUP = "\"'><script>alert(1)</script>"

SOURCES = "".join(path.read_text() for path in sorted((ROOT / "server/console/src/pages").rglob("*.rs")))
PAGES, FORMS = (re.findall(rf'\b{macro}!\(\s*"([^"]+)"', SOURCES) for macro in ("get", "post"))


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with store_config() as store, Cluster(tmp_path_factory.mktemp("console"), store + CONFIG) as started:
        started.nodes[0].add_user(ADMIN)
        yield started


@pytest.fixture
def node(cluster):
    return cluster.nodes[0]


def is_sent_to_login(page):
    return (page.status, page.headers["Location"]) == (303, LOGIN)


def log_in(node, account):
    visitor = Visitor(node)
    assert visitor.post(LOGIN, user=account.jid, password=account.password).status == 303
    assert account.jid in visitor.get("/console").text
    return visitor


def test_each_route_refuses_a_visitor_without_login(node):
    assert "/console" in PAGES and "/console/cluster/drain" in FORMS
    visitor = Visitor(node)
    # A link is not a session.
    for visitor.cookie in ("", "althing-console=wrong", f"althing-console={create_link(node)}"):
        for path in [*PAGES, "/console/unknown", "/console/style.css/../cluster"]:
            assert is_sent_to_login(visitor.get(path)), path
        for path in FORMS:
            assert is_sent_to_login(visitor.post(path)), path


def test_each_form_needs_its_token_and_its_origin(node):
    console, other = Console(node), Console(node)
    for path in [*FORMS, "/console/logout"]:
        for token in ("", other.token):
            refused = console.post(path, token=token)
            assert refused.status == 403 and "out of date" in refused.text, path
    for path in [*FORMS, "/console/logout", LOGIN]:
        for headers in ({"Sec-Fetch-Site": "same-site"}, {"Origin": f"https://{node.address}:{node.web_tls}"}):
            refused = console.request("POST", path, f"token={console.token}", headers)
            assert refused.status == 403 and "another site" in refused.text, path


def test_the_reading_role_changes_nothing_and_sees_no_form(node):
    reader = Console(node, read_only=True)
    for path in FORMS:
        refused = reader.post(path)
        assert refused.status == 403 and "is read-only" in refused.text, path
    for path in PAGES:
        assert re.findall(r'method="post" action="([^"]+)"', reader.get(path).text) == ["/console/logout"], path


def test_markup_stays_text_on_each_page(node):
    console = Console(node)
    query = dict.fromkeys(["user", "room", "name", "domain", "key", "after", "done", "seal"], MARKUP)
    for path in PAGES:
        for page in (console.get(path), console.get(path, **query)):
            assert page.status < 500 and "<script>" not in page.text, path
            assert "script-src 'self';" in page.headers["Content-Security-Policy"], path
    assert "<script>" not in Visitor(node).get(LOGIN, link=MARKUP).text
    assert "&lt;script&gt;" in console.post("/console/cluster/remove", id=MARKUP).text
    assert "Call us" not in console.get("/console", done="Call us", seal="x").text


@pytest.mark.quick
def test_a_link_works_once_and_its_session_on_all_nodes_until_the_logout(cluster):
    link, visitor = create_link(cluster.nodes[0]), Visitor(cluster.nodes[1])
    assert "Open the console" in visitor.get(LOGIN, link=link).text
    assert visitor.post(LOGIN, link=link).status == 303
    assert Visitor(cluster.nodes[2]).post(LOGIN, link=link).status == 403
    for visitor.node in cluster.nodes:
        assert visitor.get("/console").status == 200
    cookie = visitor.cookie
    assert is_sent_to_login(visitor.post("/console/logout"))
    visitor.cookie = cookie
    for visitor.node in cluster.nodes:
        until(lambda: is_sent_to_login(visitor.get("/console")), "the session has ended")


def test_the_cookie_is_for_the_console_only(node):
    headers = {"Origin": "https://console.example.org", "Sec-Fetch-Site": "same-origin"}
    cookie = Visitor(node).request("POST", LOGIN, f"link={create_link(node)}", headers).headers["Set-Cookie"]
    assert cookie.startswith("__Secure-")
    assert {"Path=/console", "HttpOnly", "SameSite=Strict", "Secure"} <= set(cookie.split("; "))


def test_a_cookie_of_another_application_need_not_be_in_utf8(node):
    console = Console(node)
    # Headers are sent in Latin-1.
    assert console.request("GET", "/console", headers={"Cookie": f"name=Jos\xe9; {console.cookie}"}).status == 200


@pytest.mark.quick
def test_only_an_administrator_logs_in_and_a_new_password_ends_the_session(node):
    user = node.add_user()
    for jid, password in (user, (ADMIN.jid, "wrong"), ("", "")):
        refused = Visitor(node).post(LOGIN, user=jid, password=password)
        assert refused.status == 403 and "Set-Cookie" not in refused.headers
    admin = log_in(node, ADMIN)
    node.run("user", "passwd", ADMIN.jid, "--password-stdin", stdin="another password")
    # Other tests log in with the first one.
    node.run("user", "passwd", ADMIN.jid, "--password-stdin", stdin=ADMIN.password)
    until(lambda: is_sent_to_login(admin.get("/console")), "the session has ended")


def test_a_session_ends_with_the_key_that_has_made_its_link(node):
    api, visitor = Api(node, create_key(node, name="portal")), Visitor(node)
    assert visitor.post(LOGIN, link=api.post("/v1/console/links", {})["url"].split("link=")[1]).status == 303
    assert visitor.get("/console").status == 200
    node.run("api-key", "revoke", "portal")
    until(lambda: is_sent_to_login(visitor.get("/console")), "the session has ended")


@pytest.mark.quick
def test_the_command_of_a_form_does_the_same(node):
    console, owner, api = Console(node), node.add_user(), Api(node)
    for number, kind in enumerate(re.findall(r'<option value="([^"]+)"', console.get("/console/rooms").text)):
        by_form, by_command = (f"{way}{number}@conference.localhost" for way in ("form", "command"))
        assert console.post("/console/rooms", task="create", room=by_form, owner=owner.jid, kind=kind).status == 303
        node.run("room", "create", by_command, "--owner", owner.jid, *kind.split())
        assert api.get(f"/v1/rooms/{by_form}")["options"] == api.get(f"/v1/rooms/{by_command}")["options"]
    assert number == 1


def test_a_command_ends_all_sessions(node):
    console = Console(node)
    node.run("console", "--end-sessions")
    until(lambda: is_sent_to_login(console.get("/console")), "the session has ended")


def test_wrong_passwords_are_slowed_down(tmp_path):
    limits = "auth = { wrong_passwords_per_account_burst = 2, wrong_passwords_per_account_per_hour = 1 }"
    with Node(tmp_path, CONFIG + limits) as own:
        guess = lambda: Visitor(own).post(LOGIN, user=ADMIN.jid, password="wrong").status  # noqa: E731
        until(lambda: guess() == 429, "guesses are refused")


@pytest.mark.quick
def test_a_change_is_in_the_audit_log_under_the_name_of_the_administrator(node):
    node.run("events", "enable", "audit")
    admin, api = log_in(node, ADMIN), Api(node)
    done = admin.post("/console/cluster/replicas", replicas="3")
    assert "replicas is set" in admin.get(done.headers["Location"]).text
    records = lambda: map(json.dumps, api.get("/v1/events", kinds="audit")["items"])  # noqa: E731
    until(lambda: any("set_replicas" in record and ADMIN.jid in record for record in records()), "it is recorded")


def test_the_configuration_has_no_secret(node):
    node.configure("filters.rules = [{ name = 'hook', action = 'refuse', text = 'https://hook.test/private' }]")
    node.run("reload")
    text = Console(node, read_only=True).get("/console/configuration").text
    assert "https://hook.test/(not shown)" in text and "/private" not in text
    assert "components.external" in text and SECRET not in text


@pytest.mark.quick
def test_the_check_logs_in(node):
    assert "<td>login</td>" in Console(node).post("/console/check", part="login").text


@pytest.fixture(scope="module")
def api(cluster):
    return Api(cluster.nodes[0])


class Room:
    """A new room, as the API and the console show it."""

    def __init__(self, node, api):
        self.api, self.console, self.jid = api, Console(node), f"{uuid.uuid4().hex}@conference.localhost"
        self.path = f"/v1/rooms/{self.jid}"
        self.configure(max_history=1)

    def configure(self, **options):
        self.api.put(self.path, {"options": options})

    def options(self):
        return self.api.get(self.path)["options"]

    def affiliations(self):
        return [member["affiliation"] for member in self.api.items(f"{self.path}/members")]

    def form(self, task):
        return self.console.get("/console/room", room=self.jid).form(task=task)


@pytest.fixture
def room(node, api):
    return Room(node, api)


def test_the_list_calls_a_room_private_only_if_strangers_cannot_enter(room):
    for options, kind in [
        ({"members_only": True, "public": False}, "private"),
        ({"members_only": False}, "open, unlisted"),
        ({"public": True}, "public"),
        ({"members_only": True}, "private, listed"),
        ({"members_only": False, "public": False, "password": "secret"}, "password-protected"),
    ]:
        room.configure(**options)
        row = room.console.get("/console/rooms").text.rpartition(room.jid)[2].partition("</tr>")[0]
        assert f"<td>{kind}</td>" in row


def test_an_outdated_form_changes_only_the_edited_options(room):
    room.configure(members_only=False, public=True, members_can_invite=True, description=f" Two\nlines {MARKUP} ")
    form = room.form("options")
    room.configure(members_only=True, public=False, private_messages="nobody", password="secret")
    before = room.options()
    assert room.console.submit(form).status == 303 and room.options() == before
    assert room.console.submit(form, name="Team", moderated="on", members_can_invite=None).status == 303
    assert room.options() == before | {"name": "Team", "moderated": True, "members_can_invite": False}
    # A page from 0.4.0 does not say which fields were edited.
    assert room.console.post("/console/room", task="options", room=room.jid, private_messages="anyone").status == 409


def test_an_archive_is_deleted_only_after_a_confirmation(room, api):
    for body in "abc":
        api.post("/v1/messages", {"from": room.jid, "to": room.jid, "body": body})
    question = room.console.submit(room.form("options"), archived=None, name=MARKUP)
    assert "permanently deleted. Stored messages: 3." in question.text and "<script>" not in question.text
    assert (api.get(room.path)["messages"], room.options()["name"]) == (3, "")
    room.configure(moderated=True)
    assert room.console.submit(question.form(task="options")).status == 303
    until(lambda: api.get(room.path)["messages"] == 1, "only the history is left")
    assert room.options().items() >= {"archived": False, "name": MARKUP, "moderated": True}.items()


def test_each_loss_or_disclosure_needs_its_own_confirmation(room):
    for option, was_on, warning in [
        ("persistent", True, "when the last occupant leaves"),
        ("members_only", True, "read the earlier messages"),
        ("members_only", False, "If no member is left"),
        ("shows_addresses", False, "real addresses"),
    ]:
        room.configure(**{option: was_on})
        question = room.console.submit(room.form("options"), confirmed="archive", **{option: None if was_on else "on"})
        assert warning in question.text and room.options()[option] == was_on, option


def test_a_ban_is_neither_imposed_nor_lifted_by_accident(room, api):
    api.put(f"{room.path}/members/{ADMIN.jid}", {})
    console, remove, affiliate = room.console, room.form("remove"), room.form("affiliate")
    question = console.submit(affiliate, user=ADMIN.jid.upper(), affiliation="outcast")
    assert "If no member is left" in question.text and room.affiliations() == ["member"]
    assert console.submit(question.form(task="affiliate")).status == 303
    assert console.submit(remove).status == 409
    assert "will be lifted" in console.submit(affiliate, user=ADMIN.jid, affiliation="member").text
    assert room.affiliations() == ["outcast"]
    assert console.submit(room.form("remove")).status == 303 and room.affiliations() == []


def test_the_overview_leads_with_another_nodes_problem_and_its_fix(cluster, node):
    reader, other = Console(node, read_only=True), cluster.nodes[2]
    top = lambda: html.unescape(re.sub("</?code>", "`", reader.get("/console").text.partition('id="health"')[0]))
    other.configure("limits.no_such_key = 1")
    other.run("reload", fails=True)
    other.configure()
    found = until_condition(node, "reload", "warning")
    shown = eventually(top, lambda text: found["summary"] in text, "the problem is shown")
    assert found["fix"] in shown and "Nothing needs attention" not in shown
    other.run("reload")
    until(lambda: found["summary"] not in top(), "the problem has cleared")


def test_the_overview_has_the_sessions_and_disks_of_all_nodes(cluster, node):
    console, user = Console(node), node.add_user()
    clients = [session(member, user, bind2()) for member in cluster.nodes]
    until(lambda: 3 in console.get("/console").chart("sessions").values(), "all sessions are counted")
    until(lambda: console.get("/console").text.count("Disk use of node-") == 3, "all disks are listed")
    until(lambda: console.get("/console", range="24h").chart("free"), "the free space is recorded")
    for client in clients:
        client.drop()


@pytest.mark.slow
def test_a_day_of_history_survives_a_crash_and_a_damaged_file_is_replaced(tmp_path):
    file = tmp_path / "data/history.json"
    with Node(tmp_path, API) as own:
        console = Console(own)
        until(file.exists, "the history is saved")
        own.end()
        saved = json.loads(file.read_text())[0]
        aged = lambda hours: saved | {"start_s": saved["start_s"] - hours * 3600, "samples": 60, "sessions": 60 * hours}
        file.write_text(json.dumps([aged(25), aged(23), saved]))
        own.start()
        shown = until(lambda: console.get("/console").chart("sessions"), "the history is loaded")
        assert set(shown.values()) == {23, 0} and saved["start_s"] in shown
        assert 23 not in console.get("/console", range="30m").chart("sessions").values()
        own.end()
        file.write_text("[{")
        own.start()
        until(lambda: "start_s" in file.read_text(), "the history starts again")


def test_the_backups_page_starts_a_backup_and_explains_a_failure(tmp_path):
    folder = tmp_path / "backups"
    with store_config() as store, Node(tmp_path, store + API) as own:
        console = Console(own)
        page = lambda: console.get("/console/backups")
        assert "no backup schedule" in page().text and "Back up now" not in page().text
        assert "althing restore --user USER LOCATION" in page().text
        own.configure(f"backup = {{ destination = '{folder}', keep = 2 }}")
        own.run("reload")
        folder.touch()
        until(lambda: "Next backup" in page().text, "the schedule is active")
        assert "all but the newest 2 manual backups will be deleted" in page().text
        assert console.post("/console/backups").status == 303
        until(lambda: ">failed<" in page().text, "the backup fails")
        assert "cannot be created" in page().text
        until(lambda: "View the backups" in console.get("/console").text.partition('id="health"')[0], "a warning")
        folder.unlink()
        assert console.post("/console/backups").status == 303
        until(lambda: ">complete<" in page().text, "the backup succeeds")
        shown = Console(own, read_only=True).get("/console/backups").text
        assert any(str(file) in shown for file in folder.iterdir()) and "Back up now" not in shown


@pytest.mark.slow
def test_no_page_waits_for_a_frozen_node_and_another_node_can_be_drained(tmp_path):
    with Cluster(tmp_path, API) as own:
        # A frozen leader would hold up all reads until the election.
        leaders = [group["leader"] for group in Api(own.nodes[0]).get("/v1/cluster")["groups"]]
        first, _, last = sorted(own.nodes, key=lambda node: node.settings["node"]["name"] not in leaders)
        console = Console(first)
        user = last.add_user()
        client = session(last, user, bind2())
        last.process.send_signal(signal.SIGSTOP)
        try:
            for path in (f"/console/user?user={user.jid}", "/console", "/console/cluster", "/console/servers"):
                began = time.monotonic()
                assert console.get(path).status == 200 and time.monotonic() - began < 8, path
            until(lambda: "No replica may fail" in console.get("/console").text, "the overview shows the loss")
        finally:
            last.process.send_signal(signal.SIGCONT)
        client.drop()
        until(lambda: "1 replica may fail" in console.get("/console").text, "the node is back")
        members = Api(first).get("/v1/cluster")["members"]
        node_id = next(member["id"] for member in members if member["name"] == last.settings["node"]["name"])

        def is_drained():
            console.post("/console/cluster/drain", id=node_id)
            return "drain started by an operator" in last.log

        until(is_drained, "the other node drains itself")
