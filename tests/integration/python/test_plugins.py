"""The interface of plug-ins, and how an operator manages them, on both stores."""

import contextlib
import http.client
import json
import secrets
import textwrap
import threading

import pytest

from harness.api import API, Api, create_key
from harness.client import Client
from harness.endpoint import Account
from harness.health import until_condition
from harness.node import WEB_PORT, Cluster, Node, free_address
from harness.postgres import both_stores, store_config
from harness.released import ReleasedNode, needs_release
from harness.wait import TIMEOUT_S, eventually, until
from harness.webhooks import Receiver
from harness.xmpp import PING, chat, iq, outcome

GATEWAY, SECRET = "gateway.localhost", "a secret of the gateway"
CONFIG = f"""{API}
    listen.web = ["{{address}}:{WEB_PORT}"]
    upload.url = "https://{{address}}:5281"
    components.external = [{{ domain = "{GATEWAY}", secret = "{SECRET}" }}]
"""
JOIN = "<x xmlns='http://jabber.org/protocol/muc'/>"
NOTES = """
    plugin.handle("iq", { namespace: "urn:example:notes" }, async (iq) => {
      const notes = plugin.store.user(iq.sender);
      if (iq.type === "set") return void (await notes.set("text", iq.payload.text));
      return plugin.xml("note", { xmlns: "urn:example:notes" }, (await notes.get("text")) ?? "");
    });
"""
WELCOME = """
    plugin.on("account.created", (event) =>
      plugin.api.sendMessage({ from: "localhost", to: event.data.user, body: `Welcome ${Math.random()}` }));
"""


def source(body, **manifest):
    """A module whose default export has this body, from its third line on."""
    head = f"export const manifest = {json.dumps({'api': 1} | manifest)};\nexport default function (plugin) {{\n"
    return head + textwrap.dedent(body).strip() + "\n}\n"


class Server:
    def __init__(self, node):
        self.node, self.api = node, Api(node)

    def install(self, body, name="test", manifest=None, **fields):
        status = self.api.put(f"/v1/plugins/{name}", {"source": source(body, **manifest or {})} | fields)
        assert all(node["current"] and not node["problem"] for node in status["nodes"]), status
        return status

    def user(self, account="user"):
        account = self.node.add_user(account)
        client = Client(self.node, domain=account.domain).open().log_in(account)
        client.account, client.bare = account, account.jid
        client.send("<presence/>")
        client.ask("get", PING)
        return client

    def log(self, name="test"):
        return [line["text"] for line in self.api.get(f"/v1/plugins/{name}/log")["lines"]]

    def request(self, method, path, body=None, headers=None):
        with contextlib.closing(http.client.HTTPConnection(self.node.address, WEB_PORT, timeout=2 * TIMEOUT_S)) as web:
            web.request(method, f"/plugins/test{path}", body, headers or {})
            response = web.getresponse()
            response.text = response.read().decode()
            return response

    def json(self, path):
        response = self.request("GET", path)
        assert response.status == 200, (response.text, self.log())
        return json.loads(response.text)


@pytest.fixture(scope="module", params=both_stores())
def node(request, tmp_path_factory):
    with store_config(request.param) as store, Node(tmp_path_factory.mktemp("plugins"), CONFIG + store) as started:
        yield started


@pytest.fixture
def server(node):
    server = Server(node)
    yield server
    for plugin in server.api.items("/v1/plugins"):
        server.api.delete(f"/v1/plugins/{plugin['name']}")


@pytest.fixture
def own_server(tmp_path):
    with Node(tmp_path / "node", CONFIG) as node:
        yield Server(node)


def refusal(stanza):
    return outcome(stanza), stanza.findtext("{*}error/{*}text")


def note(client, text=None):
    return client.ask("set" if text else "get", f"<note xmlns='urn:example:notes'>{text or ''}</note>")


def test_a_hook_rewrites_refuses_and_drops_in_order_at_every_entrance(server):
    server.install(
        """
        plugin.before("message", {}, async (message) => {
          if (message.body === "slow") await plugin.store.set("slow", true);
          if (message.text.includes("casino")) return plugin.refuse("Not here");
          if (message.body === "drop") return plugin.drop();
          if (message.body) message.body = message.body.replaceAll(":)", "🙂");
        });
        """
    )
    ann, ben = server.user(), server.user()
    html = (
        "<html xmlns='http://jabber.org/protocol/xhtml-im'><body xmlns='http://www.w3.org/1999/xhtml'>{}</body></html>"
    )
    ann.chat(ben.bare, "slow", "drop", "a &lt;b&gt; :)")
    assert [ben.body(), ben.body()] == ["slow", "a <b> 🙂"]
    ann.send(chat(ben.bare, ":)", html.format(":)")), chat(ben.bare, "hidden", html.format("casino")))
    assert ben.message().find("{*}html") is None
    ann.send(chat(ben.bare, "text > " * 5_000 + ":)", "<a·b xmlns='urn:example:app'>42</a·b>"))
    assert ben.message().findtext("{*}a·b") == "42"
    ann.send(chat(ben.bare, "clean", "<body xml:lang='de'>:)</body>"))
    assert [body.text for body in ben.message().findall("{*}body")] == ["clean"]
    assert refusal(ann.message()) == ("policy-violation", "Not here")

    gateway = Client(server.node, "component", GATEWAY).handshake(SECRET)
    gateway.send(f"<message from='bot@{GATEWAY}' to='{ben.bare}' type='chat'><body>bot :)</body></message>")
    assert ben.body() == "bot 🙂"
    gateway.close()
    server.api.post("/v1/messages", {"from": ann.bare, "to": ben.bare, "body": "api :)"})
    assert ben.body() == "api 🙂"
    response = server.api.request("POST", "/v1/messages", {"from": ann.bare, "to": ben.bare, "body": "casino"})
    assert response.status >= 400 and "Not here" in str(response)
    server.node.until_metric('althing_plugin_calls_total{hook="message",plugin="test",result="refuse"}')


def test_presence_and_requests_are_hooked_but_not_registration(server):
    server.install(
        """
        plugin.before("presence", { type: "available" }, (presence) => {
          presence.element.append(plugin.xml("badge", { xmlns: "urn:example:badge" }, presence.sender));
        });
        plugin.before("iq", (iq) => (iq.payload.name === "ping" ? undefined : plugin.refuse("Kiosk", "forbidden")));
        """
    )
    ann = server.user()
    ann.send("<presence><status>here</status></presence>")
    assert ann.wait_for("{*}status").findtext("{urn:example:badge}badge") == ann.bare
    assert refusal(ann.ask("get", "<query xmlns='jabber:iq:roster'/>")) == ("forbidden", "Kiosk")
    assert outcome(ann.ask("get", "<query xmlns='jabber:iq:register'/>")) == "result"


def test_a_request_handler_is_discovered_and_its_values_go_with_the_user(server):
    server.install(NOTES)
    ann, ben = server.user(), server.user()
    info = ann.ask("get", "<query xmlns='http://jabber.org/protocol/disco#info'/>", "localhost")
    assert info.find(".//{*}feature[@var='urn:example:notes']") is not None
    assert outcome(note(ann, "milk &amp; 🍞")) == "result"
    assert [note(client).findtext("{*}note") for client in (ann, ben)] == ["milk & 🍞", ""]
    assert outcome(ann.ask("get", "<other xmlns='urn:example:other'/>")) == "service-unavailable"
    server.node.run("user", "erase", ann.bare)
    assert note(server.user(ann.account)).findtext("{*}note") == ""


def test_actions_are_vetoed(server):
    server.install(
        """
        plugin.before("register", ({ user }) => {
          if (user.startsWith("bad")) return plugin.refuse("Choose another name");
          if (user.startsWith("held")) return plugin.startDisabled();
        });
        plugin.before("login", ({ resource }) => (resource === "old" ? plugin.refuse() : undefined));
        plugin.before("room.create", ({ room }) => (room.startsWith("staff") ? plugin.refuse("Reserved") : undefined));
        plugin.before("room.join", ({ user }) => (/^guest/.test(user) ? plugin.refuse("Members only") : undefined));
        plugin.before("upload", ({ name }) => (name.endsWith(".exe") ? plugin.refuse("No programs") : undefined));
        """
    )
    node, held = server.node, Account.unique("held")
    assert Client(node).open().register(Account.unique("bad")) == "not-acceptable"
    assert Client(node).open().register(held) == "result"
    with pytest.raises((ConnectionError, AssertionError)):
        Client(node).open().log_in(held)
    node.run("user", "enable", held.jid)
    with pytest.raises(ConnectionError, match="not-allowed"):
        Client(node).open().log_in(held, resource="old")
    Client(node).open().log_in(held, resource="new")

    ann, guest, room = server.user(), server.user("guest"), f"{secrets.token_hex(6)}@conference.localhost"
    ann.send(f"<presence to='staff-{room}/ann'>{JOIN}</presence>")
    assert refusal(ann.wait_for("{*}error")) == ("not-allowed", "Reserved")
    server.api.put(f"/v1/rooms/staff-{room}", {"options": {"members_only": False}})
    ann.send(f"<presence to='staff-{room}/ann'>{JOIN}</presence>")
    ann.wait_for(".//{*}status[@code='110']")
    guest.send(f"<presence to='staff-{room}/guest'>{JOIN}</presence>")
    assert refusal(guest.wait_for("{*}error")) == ("forbidden", "Members only")
    multicast = (
        f"<addresses xmlns='http://jabber.org/protocol/address'><address type='bcc' jid='staff-{room}/g'/></addresses>"
    )
    guest.send(f"<presence to='localhost'>{JOIN}{multicast}</presence>")
    assert refusal(guest.wait_for("{*}error")) == ("forbidden", "Members only")
    assert refusal(guest.ask("set", "<query xmlns='urn:xmpp:mam:2'/>", f"staff-{room}")) == (
        "forbidden",
        "Members only",
    )

    request = "<request xmlns='urn:xmpp:http:upload:0' filename='{}' size='5'/>"
    assert refusal(ann.ask("get", request.format("a.exe "), "upload.localhost")) == ("not-acceptable", "No programs")
    assert outcome(ann.ask("get", request.format("a.png"), "upload.localhost")) == "result"
    assert server.api.request("POST", f"/v1/users/{ann.bare}/files", {"name": "a.exe", "size": 5}).status == 403


def test_routes_store_values_without_cookies(server):
    server.install(
        """
        plugin.route("POST", "/count/:name", async ({ params, json }) => {
          const increment = () => plugin.store.update(params.name, (n = 0) => n + 1);
          await Promise.all(Array.from({ length: json.times }, increment));
        });
        plugin.route("GET", "/all", async ({ headers, query }) => {
          const json = { cookie: headers.cookie ?? null, swapped: await plugin.store.compareAndSet("a b", 0, 1) };
          for await (const [key, value] of plugin.store.entries(query.prefix)) json[key] = value;
          return { json };
        });
        plugin.route("GET", "/cookie", () => ({ headers: { "Set-Cookie": "a=b" } }));
        plugin.route("GET", "/private", { scope: "users:read" }, ({ key }) => ({ text: key }));
        """
    )
    for name, times in (("a%20b", 30), ("b", 1)):
        assert server.request("POST", f"/count/{name}", json.dumps({"times": times})).status == 204
    response = server.request("GET", "/all?prefix=a", headers={"Cookie": "console=1"})
    assert json.loads(response.text) == {"cookie": None, "swapped": False, "a b": 30}
    assert response.headers["Content-Security-Policy"].startswith("sandbox")
    calls = [("POST", "/count/a", "{"), ("GET", "/count/a"), ("GET", "/none"), ("GET", "/cookie"), ("GET", "/private")]
    assert [server.request(*call).status for call in calls] == [400, 405, 404, 500, 401]
    for scope, status in (("users:read", 200), ("rooms:read", 403)):
        key = create_key(server.node, "--scope", scope)
        assert server.request("GET", "/private", headers={"Authorization": f"Bearer {key}"}).status == status


def test_fetch_reaches_only_the_origins_of_the_manifest(server):
    with Receiver() as allowed, Receiver() as other:
        server.install(
            """
            plugin.route("GET", "/", async ({ query }) => {
              try {
                const response = await plugin.fetch(query.url, { json: { token: plugin.settings.token } });
                console.log("sent", plugin.settings, encodeURIComponent(plugin.settings.token));
                return { json: [response.status, await response.json()] };
              } catch (error) {
                return { json: error.type };
              }
            });
            """,
            manifest={"http": [allowed.url.removesuffix("/hook")]},
            secrets={"token": 'a-secret "token"'},
        )
        allowed.answer, allowed.body = lambda request: 200, b'{"paid": true}'
        assert server.json(f"/?url={allowed.url}") == [200, {"paid": True}]
        assert json.loads(allowed.requests[0].body) == {"token": 'a-secret "token"'}
        allowed.answer, allowed.headers = lambda request: 307, {"Location": other.url}
        assert [server.json(f"/?url={url}") for url in (other.url, allowed.url)] == ["forbidden"] * 2
        assert not other.requests
    assert server.json(f"/?url={allowed.url}") == "network"
    assert server.log() == ['sent {"token":"[secret]"} [secret]']
    assert "a-secret" not in server.node.log + str(server.api.items("/v1/plugins"))


def test_what_a_plugin_sends_passes_no_hook_and_needs_its_scope(server):
    body = """
        plugin.before("message", () => plugin.refuse());
        plugin.route("GET", "/", async ({ query: { method, to } }) => ({
          json: await plugin.api[method]({ from: "localhost", to, body: "hi" }).then(() => "sent", String),
        }));
    """
    ann = server.user()
    server.install(body)
    assert "scope messages:send" in server.json(f"/?method=sendMessage&to={ann.bare}")
    server.install(body, manifest={"scopes": ["messages:send"]})
    assert 'did you mean "sendMessage"' in server.json("/?method=sendMesage")
    assert server.json(f"/?method=sendMessage&to={ann.bare}") == "sent"
    assert ann.body() == "hi"
    assert not [key for key in server.api.items("/v1/keys") if "plugin" in key["name"]]


def test_a_plugin_for_one_domain_neither_sees_nor_reaches_another(server):
    domain = f"{secrets.token_hex(4)}.test"
    server.node.run("domain", "add", domain)
    server.install(
        NOTES
        + """
        for (const hook of ["message", "login"]) plugin.before(hook, () => plugin.refuse());
        plugin.on("account.created", (event) => console.log(event.data.user));
        plugin.route("GET", "/", async ({ query: { user } }) => {
          const attempts = [plugin.api.getUser({ user }), plugin.store.user(user).get("text")];
          return { json: await Promise.all(attempts.map((it) => it.then(() => "ok", (error) => error.type))) };
        });
        """,
        manifest={"scopes": ["all"]},
        domains=[domain],
    )
    ann, ben, own = server.user(), server.user(), f"eve@{domain}"
    server.api.put(f"/v1/users/{own}", {})
    ann.chat(ben.bare, "private")
    assert ben.body() == "private"
    ann.chat(own, "hello")
    assert outcome(ann.message()) == "policy-violation"
    assert outcome(note(ann)) == "service-unavailable"
    assert [server.json(f"/?user={user}") for user in (own, ann.bare)] == [["ok"] * 2, ["forbidden"] * 2]
    assert until(server.log) == [own]
    server.node.run("domain", "remove", domain, "--purge")
    assert not server.api.items("/v1/plugins")[0]["enabled"]


@pytest.mark.parametrize("node", ["embedded"], indirect=True)
def test_a_mistake_is_refused_with_its_line_and_the_old_version_keeps_running(server):
    server.install('plugin.route("GET", "/", () => ({ json: "old" }));')
    for text, expected in [
        (source("const a = ;"), ["SyntaxError", "test.js:3"]),
        (source('plugin.before("mesage", () => {});'), ['did you mean "message"', "test.js:3"]),
        (source('plugin.on("account.create", () => {});'), ['did you mean "account.created"', "test.js:3"]),
        (source('plugin.before("message", { typ: "chat" }, () => {});'), ['did you mean "type"']),
        (source('plugin.every("1h", () => plugin.api.listUser());'), ['did you mean "listUsers"', "test.js:3"]),
        (source('plugin.every("1h", () => plugin.api.listUsers());'), ['scope "users:read"', "test.js:3"]),
        (
            source('plugin.handle("iq", { namespace: "jabber:iq:roster" }, () => {});'),
            ["handles jabber:iq:roster itself"],
        ),
        (source("plugin.store.get('a');"), ["only be used in a handler"]),
        (source("for (;;);"), ["CPU time"]),
        (source("", scopes=["message:send"]), ['did you mean "messages:send"', "test.js:1"]),
        (source("", outages="pass"), ["outages", "test.js:1"]),
        (source("", settings={"room": {}}), ["--set room=VALUE"]),
        ("export default function () {}", ["has no manifest"]),
    ]:
        response = server.api.request("PUT", "/v1/plugins/test", {"source": text})
        assert response.error == "invalid" and all(part in response.json["detail"] for part in expected), response
    assert server.json("/") == "old"


def test_an_operator_updates_rolls_back_and_disables(server, tmp_path):
    file, run = tmp_path / "test.js", server.node.run
    body = """
        const count = () => plugin.store.update("n", (n = 0) => n + 1);
        plugin.route("GET", "/", async () => ({ json: [%s, plugin.settings.a, await count()] }));
    """
    file.write_text(source(body % 1), encoding="utf-8-sig")
    run("plugin", "add", file, "--set", "a=x=1")
    assert server.json("/") == [1, "x=1", 1]
    file.write_text(source(body % 2))
    for _ in range(2):
        run("plugin", "add", file)
    assert server.json("/") == [2, "x=1", 2]
    run("plugin", "rollback", "test")
    assert server.json("/") == [1, "x=1", 3]
    run("plugin", "disable", "test")
    assert server.request("GET", "/").status == 404
    run("plugin", "enable", "test")
    assert server.json("/") == [1, "x=1", 4]
    assert [(row["name"], row["version"]) for row in server.node.rows("plugin", "list")] == [("test", 1)]
    assert 'did you mean "test"' in run("plugin", "remove", "tests", fails=True)
    run("plugin", "remove", "test")
    run("plugin", "add", file, "--set", "a=y")
    assert server.json("/") == [2, "y", 1]


@pytest.mark.slow
def test_a_failing_event_holds_later_ones_until_it_is_skipped(server):
    server.install(
        """
        plugin.on("account.created", ({ data: { user } }) => {
          if (user.startsWith("poison")) throw new Error("cannot");
          console.log(user);
        });
        """
    )
    server.node.add_user("poison")
    later = server.node.add_user().jid
    eventually(
        lambda: until_condition(server.node, "plugin", "warning")["fix"], lambda fix: "skip test" in fix, "the advice"
    )
    assert later not in server.log()
    server.node.run("plugin", "skip", "test")
    until(lambda: later in server.log(), "the next event")
    until_condition(server.node, "plugin", None)


def test_a_disabled_account_does_not_hold_up_the_events_of_others(server):
    server.install(
        'plugin.before("register", () => plugin.startDisabled());' + WELCOME, manifest={"scopes": ["messages:send"]}
    )
    assert Client(server.node).open().register(Account.unique("held")) == "result"
    ann = Client(server.node).open().log_in(server.node.add_user())
    ann.send("<presence/>")
    assert ann.body().startswith("Welcome")


CARELESS = {
    "loop": "for (;;);",
    "swallowed interrupt": "for (;;) new Promise(() => { for (;;); });",
    "rare polls": "const text = 'é'.repeat(60000); for (;;) text.toUpperCase();",
    "recursion": "(function recurse() { recurse(); })();",
    "memory": "for (;;) (globalThis.kept ??= []).push(new ArrayBuffer(1 << 24));",
    "pending promise": "await new Promise(() => {});",
    "dead URL": "await plugin.fetch(plugin.settings.url);",
}


# Promise 20.
@pytest.mark.parametrize("mistake", CARELESS)
@pytest.mark.slow
def test_a_careless_plugin_affects_only_what_it_hooks(own_server, mistake):
    server, url = own_server, f"http://{free_address()}:9"
    hook = f'plugin.before("message", {{ element: "boom" }}, async () => {{ {CARELESS[mistake]} }});'
    server.install(hook, manifest={"http": [url], "outage": "refuse"}, settings={"url": url})
    ann, ben, eve = server.user(), server.user(), server.user()
    boom = chat(ben.bare, "boom", "<boom xmlns='urn:example:boom'/>")
    eve.send(boom, boom, boom)
    ann.chat(ben.bare, "meanwhile")
    assert ben.body() == "meanwhile"
    assert [outcome(eve.message()) for _ in range(3)] == ["resource-constraint"] * 3
    conditions = until(lambda: [it for it in server.node.operate("get_health")["conditions"] if it["name"] == "plugin"])
    assert conditions[0]["subject"] == "test"
    server.node.run("plugin", "disable", "test")
    eve.send(boom)
    assert ben.body() == "boom"
    until_condition(server.node, "plugin", None)


def test_an_exception_fails_only_its_own_stanza(server):
    server.install(
        'plugin.before("message", (message) => void (message.body = JSON.parse(message.body)));',
        manifest={"outage": "pass"},
    )
    ann, ben = server.user(), server.user()
    ann.chat(ben.bare, *["{"] * 20, '"fine"')
    assert [ben.body() for _ in range(21)] == ["{"] * 20 + ["fine"]
    assert "SyntaxError" in server.log()[0] and "test.js:3" in server.log()[0]


@pytest.mark.slow
def test_an_event_that_triggers_itself_is_throttled(own_server):
    server = own_server
    ann, sink = server.user(), server.node.add_user().jid
    send = f'() => plugin.api.sendMessage({{ from: "localhost", to: "{sink}", body: "again" }})'
    server.install(f'plugin.on("message.stored", {send});', manifest={"scopes": ["messages:send"]})
    # Many loops that do not grow: on a slow machine, a growing one fills the inbox before it reaches the rate limit.
    ann.chat(sink, *["start"] * 100)
    assert "throttled" in until_condition(server.node, "plugin", "warning")["summary"]
    ann.send(iq("get", PING))
    assert outcome(ann.next("iq", skip=("presence",))) == "result"
    server.node.run("plugin", "disable", "test")
    until_condition(server.node, "plugin", None)


@pytest.mark.gate
def test_a_backup_has_everything_but_the_secrets(own_server, tmp_path):
    old = own_server
    old.install(NOTES, "notes")
    old.install(WELCOME, "welcome", {"scopes": ["messages:send"]})
    old.install(
        'plugin.route("GET", "/", () => ({ json: plugin.settings }));', settings={"a": "1"}, secrets={"token": "old"}
    )
    ann = old.user()
    assert outcome(note(ann, "kept")) == "result"
    until(lambda: all(plugin["lag"] == 0 for plugin in old.api.items("/v1/plugins")), "the welcome is sent")
    old.node.run("backup", tmp_path / "backup")
    with Node(tmp_path / "new", CONFIG) as node:
        node.run("restore", tmp_path / "backup")
        new = Server(node)
        assert note(Client(node).open().log_in(ann.account)).findtext("{*}note") == "kept"
        assert new.request("GET", "/").status == 503
        assert "--secret" in until_condition(node, "plugin", "warning")["fix"]
        node.run("plugin", "set", "test", "--secret", "token=new")
        assert new.json("/") == {"a": "1", "token": "new"}
        account = node.add_user()
        ben = Client(node).open().log_in(account)
        ben.send("<presence/>")
        assert ben.body().startswith("Welcome")
        until_condition(node, "plugin", None)


@pytest.mark.slow
def test_a_cluster_updates_under_load_and_survives_a_killed_node(tmp_path):
    with Cluster(tmp_path, CONFIG) as cluster:
        servers = [Server(node) for node in cluster.nodes]
        hook = 'plugin.before("message", async (message) => { await plugin.store.get("a"); message.body += " v%d"; });'
        assert len(servers[0].install(hook % 0)["nodes"]) == 3
        ann, ben = servers[1].user(), servers[2].user()
        updates = threading.Thread(target=lambda: [servers[0].install(hook % version) for version in range(1, 6)])
        updates.start()
        while updates.is_alive():
            texts = [secrets.token_hex(4) for _ in range(20)]
            ann.chat(ben.bare, *texts)
            assert [ben.body()[:-1] for _ in texts] == [f"{text} v" for text in texts]
        ann.chat(ben.bare, "last")
        assert ben.body() == "last v5"

        # The handler sends, and then waits for a service that responds only after its node was killed.
        with Receiver() as receiver:
            killed = threading.Event()
            receiver.answer = lambda request: 204 if killed.wait(TIMEOUT_S) else None
            notify = f'plugin.on("account.created", (event) => plugin.fetch("{receiver.url}", {{ json: [event] }}));'
            timer = 'plugin.every("1s", () => console.log("tick"));'
            manifest = {"scopes": ["messages:send"], "http": [receiver.url.removesuffix("/hook")]}
            servers[0].install(WELCOME + notify + timer, manifest=manifest)
            accounts = [cluster.nodes[0].add_user() for _ in range(5)]
            until(lambda: receiver.requests, "the first event")
            (busy,) = (node["node"] for node in servers[0].api.items("/v1/plugins")[0]["nodes"] if node["calls"])
            servers.pop(int(busy[-1])).node.end()
            killed.set()
            until(lambda: len(receiver.unique()) == 5, "another node continues", 3 * TIMEOUT_S)
            assert [event["subject"] for event in receiver.unique()] == [account.jid for account in accounts]
        until(lambda: "tick" in servers[0].log(), "the timer runs")
        for account in accounts:
            client = Client(servers[0].node).open().log_in(account)
            client.send("<presence/>")
            assert client.body().startswith("Welcome")
            client.chat(account.jid, "end")
            assert client.body() == "end"


@needs_release
def test_plugins_and_their_values_survive_a_rolling_upgrade(tmp_path):
    with Cluster(tmp_path, CONFIG, kind=ReleasedNode) as cluster:
        server = Server(cluster.nodes[-1])
        server.install(NOTES)
        ann, text = server.user(), "before the upgrade"
        assert outcome(note(ann, text)) == "result"
        for node in cluster.nodes:
            node.change_release(is_upgraded=True)
            cluster.start()
            for reader in cluster.nodes:
                client = Client(reader).open().log_in(ann.account)
                assert note(client).findtext("{*}note") == text
                text += "!"
                assert outcome(note(client, text)) == "result"
