"""What administrators see of people: names, holds and links in lists, and who may clear a hold."""

import html
import re
import subprocess
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import parse_qs, urlsplit

import pytest

from harness.api import API, Api, create_key
from harness.console import Console, Visitor
from harness.endpoint import DOMAIN, Account
from harness.node import Node
from harness.oidc import Browser, Provider
from harness.released import ReleasedNode, needs_release
from harness.scim import CONFIG, Scim
from harness.wait import TIMEOUT_S, until

PLAIN = "plain.test"
STAFF = {role: Account(f"{role}@{DOMAIN}", "a long password") for role in ("help_desk", "administrator")}
SETTINGS = f"""{CONFIG}
xmpp.domains = ["{DOMAIN}", "{PLAIN}"]
sources.local_accounts = ["help_desk@{DOMAIN}", "administrator@{DOMAIN}"]
console.roles = [
    {{ role = "help_desk", accounts = ["help_desk@{DOMAIN}"] }},
    {{ role = "administrator", accounts = ["administrator@{DOMAIN}"] }},
]
"""


@pytest.fixture(scope="module")
def provider():
    with Provider() as started:
        yield started


@pytest.fixture(scope="module")
def node(tmp_path_factory, provider):
    with Node(tmp_path_factory.mktemp("lists"), SETTINGS + provider.config(refresh_interval_s=1)) as started:
        for account in STAFF.values():
            started.add_user(account)
        started.run("events", "enable", "audit")
        yield started


@pytest.fixture(scope="module")
def scim(node):
    return Scim(node)


@pytest.fixture
def leaver(provider, scim):
    """The address of a person whom SCIM has deactivated."""
    jid = provider.add().jid
    assert scim.replace(scim.create(userName=jid), active=False) == 200
    return jid


def holds(node, jid):
    """The holds that disable the account. SCIM also suspends it."""
    return [hold["hold"] for hold in node.rows("user", "show", jid)[0].get("holds", []) if hold["hold"] != "provider"]


def log_in(node, role):
    visitor = Visitor(node)
    assert visitor.post("/console/login", user=STAFF[role].jid, password=STAFF[role].password).status == 303
    assert visitor.get("/console/users").status == 200
    return visitor


def listed(page):
    return re.findall(r'<td><a href="/console/user\?[^"]+">([^<]+)', page.text)


def audited(node, jid):
    """The outcome and the holds in each record of a change to the account."""
    records = [event["data"] for event in node.rows("events", "--kind", "audit")]
    own = [record for record in records if record["operation"] == "put_user" and jid in record["targets"]]
    return [[record["outcome"], *record["targets"][1:]] for record in own]


@pytest.mark.gate
def test_an_administrator_clears_the_holds_of_sources_and_is_told_which(node, leaver):
    assert holds(node, leaver) == ["scim"]
    node.run("user", "disable", leaver)
    assert holds(node, leaver) == ["operator", "scim"]
    assert re.search(r"hold: +scim since 20\S+ \(deactivated", node.run("user", "show", leaver))
    assert re.search(rf"{leaver} +disabled .* waiting +operator since .*; scim since", node.run("user", "list", "-l"))
    done = node.execute("user", "enable", leaver)
    assert done.stdout == f"{leaver}: enabled (cleared holds: operator, scim)\n"
    assert "the scim hold will be set again" in done.stderr
    assert holds(node, leaver) == []
    until(lambda: audited(node, leaver) == [["ok"], ["ok", "hold:scim"]], "the audit log names the hold")


@pytest.mark.gate
def test_a_key_without_the_provisioning_scope_clears_only_the_operators_hold(node, leaver):
    path = f"/v1/users/{leaver}"
    writer = Api(node, create_key(node, "--scope", "users:write"))
    assert [writer.put(path, {"disabled": True})["changed"] for _ in range(2)] == [True, False]
    refused = writer.request("PUT", path, {"disabled": False})
    assert refused.error == "conflict" and "SCIM" in refused.json["detail"]
    assert holds(node, leaver) == ["scim"]
    until(lambda: audited(node, leaver)[-1:] == [["conflict", "hold:operator"]], "the audit log has the change")
    provisioner = Api(node, create_key(node, "--scope", "users:write", "--scope", "users:provision"))
    assert provisioner.put(path, {"disabled": False})["cleared_holds"] == ["scim"]


@pytest.mark.gate
def test_the_help_desk_is_told_who_refuses_an_account_and_the_domains_administrator_enables_it(node, leaver):
    desk, administrator = log_in(node, "help_desk"), log_in(node, "administrator")
    page = desk.get("/console/user", user=leaver)
    assert "SCIM" in page.text and "ask an administrator" in page.text and 'value="enable"' not in page.text
    assert desk.submit(page.form(task="disable")).status == 303
    refused = desk.submit(desk.get("/console/user", user=leaver).form(task="enable"))
    assert refused.status == 409 and "stays disabled" in refused.text
    assert holds(node, leaver) == ["scim"]
    done = administrator.submit(administrator.get("/console/user", user=leaver).form(task="enable"))
    assert "cleared holds: scim" in parse_qs(urlsplit(done.headers["Location"]).query)["done"][0]
    assert holds(node, leaver) == []


@pytest.mark.gate
def test_lists_show_and_select_unlinked_and_suspended_accounts(node, provider, scim):
    api, console = Api(node), Console(node)
    linked, waiting, unlinked = provider.add(), provider.add(), node.add_user()
    plain = node.add_user(Account(f"plain@{PLAIN}", "a long password"))
    scim.create(userName=waiting.jid)
    Browser(node, provider).log_in(linked, "account")
    links = {item["user"]: item.get("link") for item in api.items("/v1/users", limit=2)}
    accounts = (linked, waiting, unlinked, plain, STAFF["help_desk"])
    assert [links[account.jid] for account in accounts] == ["linked", "waiting", "unlinked", None, None]
    assert node.run("user", "list", "--unlinked").split() == [unlinked.jid]
    assert listed(console.get("/console/users", unlinked="on")) == [unlinked.jid]
    assert "LINK" not in node.run("user", "list", "--long", "--domain", PLAIN)

    linked.disabled = True
    until(lambda: linked.jid in node.run("user", "list", "--suspended"), "the account is suspended")
    suspended = {row["jid"]: row for row in node.rows("user", "list", "--suspended", "--long")}
    assert not suspended.keys() & {waiting.jid, unlinked.jid, plain.jid}
    row = suspended[linked.jid]
    [hold] = row["holds"]
    assert [row["disabled"], hold["hold"]] == [False, "provider"]
    page = console.get("/console/users", suspended="on")
    assert listed(page) == list(suspended) and hold["cause"] in html.unescape(page.text)
    assert api.get(f"/v1/users/{linked.jid}")["holds"] == [hold]
    [result] = node.rows("user", "enable", linked.jid)
    assert result["remaining_holds"] == ["provider"] and "still suspended" in result["warnings"][0]


@pytest.mark.gate
def test_the_console_shows_and_finds_people_by_name(node):
    api, console = Api(node), Console(node)
    # The names of other tests' people contain random hexadecimal words, which no search may match.
    names = {"k1": "Anna Müller", "k2": "<b>Bo</b> Mulder", "mule": None, "zed": "Zed Muller"}
    for user, name in names.items():
        api.put(f"/v1/users/{user}@{PLAIN}", {})
        if name:
            api.put(f"/v1/users/{user}@{PLAIN}/profile", {"full_name": name})
    everyone = [f"{user}@{PLAIN}" for user in names]
    anna = everyone[0]
    for limit in (1, 2, 50):
        assert [item["user"] for item in api.items("/v1/users", search="MUL", limit=limit)] == everyone
    for search, expected in (("müller an", [anna]), ("k1", [anna]), (anna, [anna]), ("ller", []), ("*", [])):
        assert listed(console.get("/console/users", search=search)) == expected, search
    api.put(f"/v1/users/k1@{DOMAIN}", {})
    for search, expected in (("k1@PLAIN", [anna]), ("k1@example", []), ("k1@", [f"k1@{DOMAIN}", anna])):
        assert listed(console.get("/console/users", search=search)) == expected, search
    assert api.request("GET", "/v1/users?search=a&prefix=a").error == "invalid"
    assert listed(log_in(node, "help_desk").get("/console/users", search="Müller")) == []

    room = f"team@conference.{DOMAIN}"
    node.run("group", "create", "Team")
    node.run("group", "add", "Team", *everyone)
    node.run("room", "create", room, "--owner", everyone[1])
    for path, query in (("users", {}), ("groups", {"group": "Team"}), ("room", {"room": room})):
        assert "&lt;b&gt;Bo&lt;/b&gt; Mulder" in console.get(f"/console/{path}", **query).text, path
    assert "Mulder" not in log_in(node, "help_desk").get("/console/room", room=room).text


@pytest.mark.slow
def test_a_search_is_complete_if_more_people_match_than_one_request_examines(tmp_path):
    with Node(tmp_path, API) as node:
        api = Api(node)
        users = [f"u{number:04}@{DOMAIN}" for number in range(2300)]

        def create(user):
            api.put(f"/v1/users/{user}", {})
            api.put(f"/v1/users/{user}/profile", {"full_name": "Zoe Smith" if user == users[-1] else "Ann Smith"})

        with ThreadPoolExecutor(8) as pool:
            list(pool.map(create, users))
        for search, expected in (("smith", users), ("smith ann", users[:-1]), ("smith zoe", users[-1:])):
            assert [item["user"] for item in api.items("/v1/users", search=search, limit=500)] == expected
        page = api.get("/v1/users", suspended=True)
        assert page["items"] == [] and page["next"] is not None
        assert "No users found." in Console(node).get("/console/users", suspended="on").text


@needs_release
def test_the_commands_work_with_a_node_of_the_last_release(tmp_path):
    with ReleasedNode(tmp_path) as old:
        jid = old.add_user().jid

        def run(*words):
            command = Node.command(old, "user", *words)
            return subprocess.run(command, capture_output=True, text=True, check=True, timeout=TIMEOUT_S).stdout

        assert run("disable", jid) == f"{jid}: disabled\n"
        assert re.search(rf"{jid} +disabled", run("list", "--long"))
        assert re.search("state: +disabled", run("show", jid))
        assert run("enable", jid) == f"{jid}: enabled\n"
