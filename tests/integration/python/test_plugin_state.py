"""What a plug-in keeps or has running, across an update, a restore, an export and the restore of one user."""

import concurrent.futures
import itertools
import json
import re
import threading
import time
import types
from xml.etree import ElementTree

import pytest

from harness.api import Api, create_key
from harness.client import Client
from harness.endpoint import Account
from harness.health import until_condition
from harness.node import ROOT, Cluster, Node
from harness.postgres import both_stores, store_config
from harness.released import needs_release, with_each_release
from harness.wait import TIMEOUT_S, eventually, until
from harness.webhooks import Receiver
from harness.xmpp import outcome
from test_plugins import CONFIG, Server, source

# More than a page of the store, with texts that XML cannot carry.
VALUES = {"": None, "a\0\n\uffff": "\uffff\0", "note": {"text": "<milk> & 🍞"}} | {f"n{n}": n for n in range(70)}
KEEPER = """
    const { store } = plugin;
    const count = (key) => store.update(key, (n = 0) => n + 1);
    plugin.route("PUT", "/values", async ({ query: { user }, json }) => {
      for (const [key, value] of Object.entries(json)) await (user ? store.user(user) : store).set(key, value);
    });
    plugin.route("GET", "/values", async ({ query: { user } }) => {
      const json = {};
      for await (const [key, value] of (user ? store.user(user) : store).entries()) json[key] = value;
      return { json };
    });
    plugin.route("GET", "/settings", () => ({ json: plugin.settings }));
    plugin.route("GET", "/count", async () => ({ json: await count("count") }));
    plugin.every("1s", () => count("ticks"));
    plugin.on("account.created", async ({ data: { user } }) => {
      if (await store.get("hold")) throw new Error("not yet");
      await store.update("seen", (seen = []) => [...seen, user]);
    });
    plugin.pushService("pager", ({ token }) => ({ outcome: "delivered", detail: `paged ${token}` }));
    plugin.before("register", () => plugin.refuse("Closed"));
"""
SEND = {"scopes": ["messages:send"]}


def values(server, user=""):
    return server.json(f"/values?user={user}")


def put(server, content, user=""):
    assert server.request("PUT", f"/values?user={user}", json.dumps(content)).status == 204


def fill(server):
    """Installs a plug-in with every type of state, including an event that it has not handled yet."""
    server.install(KEEPER, settings={"color": "red"}, secrets={"token": "a secret"})
    ann = server.node.add_user("ann")
    until(lambda: values(server).get("seen"), "the first event")
    put(server, VALUES, ann.jid)
    put(server, {"shared": [1], "hold": True})
    server.api.post(f"/v1/users/{ann.jid}/push", {"service": "pager", "device_id": "phone"})
    assert server.json("/count") == 1
    ben = server.node.add_user("ben")
    until(server.log, "the second event fails")
    return ann, ben


@pytest.fixture(scope="module", params=both_stores())
def store(request):
    return request.param


@pytest.fixture(scope="module", params=["update", "restore", "undelete"])
def after(request, store, tmp_path_factory):
    """A server on which the state was created before this change."""
    folder = tmp_path_factory.mktemp("state")
    with store_config(store) as config, Node(folder / "old", CONFIG + config) as node:
        server = Server(node)
        ann, ben = fill(server)
        node.run("backup", folder / "backup")
        state = types.SimpleNamespace(change=request.param, server=server, ann=ann, ben=ben)
        if request.param == "update":
            added = 'plugin.every("1d", () => {}); plugin.on("room.created", () => {});'
            server.api.put("/v1/plugins/test", {"source": source(added + KEEPER)})
            yield state
        elif request.param == "undelete":
            node.run("user", "delete", ann.jid)
            assert values(server, ann.jid) == {}
            node.run("restore", "--user", ann.jid, folder / "backup")
            yield state
        else:
            with store_config(store) as config, Node(folder / "new", CONFIG + config) as new:
                new.run("restore", folder / "backup")
                new.run("plugin", "set", "test", "--secret", "token=a secret")
                state.server = Server(new)
                yield state


def handles_each_event_once(state):
    put(state.server, {"hold": False})
    last = state.server.node.add_user().jid
    seen = eventually(lambda: values(state.server)["seen"], lambda seen: last in seen, "the events")
    return seen == [state.ann.jid, state.ben.jid, last]


def timer_runs(state):
    before = values(state.server).get("ticks", 0)
    return until(lambda: values(state.server).get("ticks", 0) > before, "the timer")


def updates_are_atomic(state):
    with concurrent.futures.ThreadPoolExecutor(4) as pool:
        return sorted(pool.map(state.server.json, ["/count"] * 8)) == list(range(2, 10))


def push_service_works(state):
    path = f"/v1/users/{state.ann.jid}"
    if state.change == "undelete":
        # Registrations are credentials, which the user has lost.
        assert not state.server.api.get(f"{path}/delivery")["push"]
        state.server.api.post(f"{path}/push", {"service": "pager", "device_id": "phone"})
    return "paged phone" in state.server.node.run("push", "test", state.ann.jid)


CHECKS = {
    "shared values": lambda it: values(it.server)["shared"] == [1],
    "values of a user": lambda it: values(it.server, it.ann.jid) == VALUES and values(it.server, it.ben.jid) == {},
    "settings and secrets": lambda it: it.server.json("/settings") == {"color": "red", "token": "a secret"},
    "cursor": handles_each_event_once,
    "timer": timer_runs,
    "locks": updates_are_atomic,
    "push service": push_service_works,
    "veto": lambda it: Client(it.server.node).open().register(Account.unique("eve")) == "not-acceptable",
}


@pytest.mark.parametrize("what", CHECKS)
def test_state_survives(after, what):
    assert CHECKS[what](after)


@pytest.fixture
def server(tmp_path):
    with Node(tmp_path / "node", CONFIG) as node:
        yield Server(node)


def exported(xml):
    return {it.get("key"): it.text for it in ElementTree.fromstring(xml).findall(".//{*}plugin-value[@plugin='test']")}


def test_exports_have_the_values_of_their_user_and_no_others(server, tmp_path):
    ann, _ = fill(server)
    server.node.run("export", "--user", ann.jid, "--personal", tmp_path / "ann")
    xml = (tmp_path / "ann/data.xml").read_text()
    assert len(exported(xml)) == len(VALUES) and json.loads(exported(xml)["note"]) == VALUES["note"]
    assert "a secret" not in xml
    path = f"/v1/users/{ann.jid}/export"
    assert exported(server.api.post(path)["xml"]) == exported(xml)
    scopes = ("--scope", "messages:read", "--scope", "users:read", "--scope", "users:login")
    assert not exported(Api(server.node, create_key(server.node, *scopes)).post(path)["xml"])


def test_values_move_to_a_server_that_has_the_plugin(server, tmp_path):
    ann, _ = fill(server)
    file = tmp_path / "export.xml"
    server.node.run("export", file)
    with Node(tmp_path / "new", CONFIG) as node:
        assert "test is not installed" in node.execute("import", file, code=4).stdout
        new = Server(node)
        new.install(KEEPER)
        node.run("import", "--dry-run", file)
        assert values(new, ann.jid) == {}
        put(new, {"note": "newer"}, ann.jid)
        assert "has another value here" in node.run("import", file)
        assert values(new, ann.jid) == VALUES | {"note": "newer"}

        value = "<plugin-value xmlns='urn:althing:export:0' plugin='test' key='bad' %s>%s</plugin-value>"
        bad = value % ("", "{") + value % ("encoding='base64'", "!") + value % ("", json.dumps("x" * 70_000))
        bad += value.replace("key='bad'", "") % ("", "1")
        file.write_text(file.read_text().replace("<plugin-value", bad + "<plugin-value", 1))
        node.execute("import", file, code=3)
        assert values(new, ann.jid) == VALUES | {"note": "newer"}


def test_a_restored_user_gets_no_values_of_a_removed_plugin(server, tmp_path):
    ann, _ = fill(server)
    server.node.run("backup", tmp_path / "backup")
    server.node.run("user", "delete", ann.jid)
    server.node.run("plugin", "remove", "test")
    server.install(KEEPER)
    server.node.run("restore", "--user", ann.jid, tmp_path / "backup")
    assert values(server, ann.jid) == {}


@pytest.mark.parametrize("target", ["running", "stopped", "three nodes"])
@pytest.mark.slow_with("three nodes")
def test_hooks_without_their_secrets_obey_the_outage_policy(server, tmp_path, target):
    gate = """
        plugin.before("login", ({ user }) => (user.startsWith("eve") ? plugin.refuse() : undefined));
        plugin.before("register", () => {});
        plugin.route("GET", "/", () => ({ json: "open" }));
    """
    ann, eve = server.node.add_user("ann"), server.node.add_user("eve")
    server.install(gate, secrets={"token": "old", "key": "old"})
    server.install('plugin.before("message", () => plugin.refuse());', "rules", secrets={"token": "old"})
    server.install('plugin.before("login", () => {});', "lenient", {"outage": "pass"}, secrets={"token": "old"})
    server.install('plugin.before("login", () => {});', "off", secrets={"token": "old"})
    server.node.run("plugin", "disable", "off")
    server.node.run("backup", tmp_path / "backup")

    new = Cluster(tmp_path / "new", CONFIG) if target == "three nodes" else Node(tmp_path / "new", CONFIG)
    nodes = new.nodes if target == "three nodes" else [new]
    node, restore = nodes[0], ("restore", tmp_path / "backup")
    said = node.execute(*restore).stderr if target == "stopped" else None
    with new:
        said = said or node.execute(*restore).stderr
        assert [line.split()[2] for line in said.splitlines() if "is refused" in line] == ["rules", "test"]
        fix = "althing plugin set test --secret key=VALUE --secret token=VALUE"
        assert fix in said and "panicked" not in said
        until_condition(node, "plugin", "critical")
        assert any(fix in condition["fix"] for condition in node.operate("get_health")["conditions"])
        for each, account in itertools.product(nodes, (ann, eve)):
            with pytest.raises(ConnectionError, match="resource-constraint"):
                Client(each).open().log_in(account)
        assert Client(node).open().register(Account.unique("new")) != "result"
        assert Server(node).request("GET", "/").status == 503

        node.run("plugin", "set", "test", "--secret", "key=new", "--secret", "token=new")
        with pytest.raises(ConnectionError, match="not-allowed"):
            Client(nodes[-1]).open().log_in(eve)
        client = Client(nodes[-1]).open().log_in(ann)
        client.send("<presence/>")
        client.chat(ann.jid, "unchecked")
        assert outcome(client.message()) == "resource-constraint"
        node.run("plugin", "disable", "rules")
        client.chat(ann.jid, "hello")
        assert client.body() == "hello"
        until_condition(node, "plugin", "warning")


def test_nobody_logs_in_between_a_restore_and_the_start_of_its_plugins(server, tmp_path):
    eve = server.node.add_user()
    slow_start = "for (const start = Date.now(); Date.now() - start < 500; );"
    server.install(slow_start + 'plugin.before("login", () => plugin.refuse());')
    server.node.run("backup", tmp_path / "backup")
    with Node(tmp_path / "new", CONFIG) as node, concurrent.futures.ThreadPoolExecutor() as pool:
        restore = pool.submit(node.run, "restore", tmp_path / "backup")
        while not concurrent.futures.wait([restore], timeout=0.05).done:
            with pytest.raises((OSError, AssertionError)):
                Client(node).open().log_in(eve)
        restore.result()


def test_open_calls_finish_once_across_an_update(server):
    body = """
        async function work(name) {
          if (!plugin.settings.url) return;
          await plugin.fetch(plugin.settings.url, { json: name, timeout: 25000 });
          await plugin.store.update("done", (done = []) => [...done, name]);
        }
        let hasRun = false;
        plugin.every("1s", () => (hasRun ? undefined : ((hasRun = true), work("timer"))));
        plugin.on("account.created", ({ data }) => work("event").then(() => plugin.store.set("last", data.user)));
        plugin.route("GET", "/slow", () => work("route"));
        plugin.route("GET", "/done", async () => ({ json: ((await plugin.store.get("done")) ?? []).sort() }));
    """
    with Receiver() as service, concurrent.futures.ThreadPoolExecutor() as pool:
        updated = threading.Event()
        service.answer = lambda request: 204 if updated.wait(TIMEOUT_S) else None
        server.install(body, manifest={"http": [service.url.removesuffix("/hook")]}, settings={"url": service.url})
        server.node.add_user()
        until(lambda: len(service.requests) == 2, "the timer and the event")
        slow = pool.submit(server.request, "GET", "/slow")
        until(lambda: len(service.requests) == 3, "the route")
        server.api.put("/v1/plugins/test", {"settings": {"url": None}})
        updated.set()
        assert slow.result().status == 204
        eventually(lambda: server.json("/done"), lambda done: done == ["event", "route", "timer"], "all calls end")


@pytest.mark.slow
def test_a_timer_keeps_its_schedule_if_an_update_removes_another(server):
    timer = 'plugin.every("8s", () => console.log(Date.now()));'
    server.install('plugin.every("1d", () => {});' + timer)
    until(server.log, "the first run")
    server.install(timer)
    first, second, *_ = eventually(server.log, lambda lines: len(lines) > 1, "the second run")
    assert int(second) - int(first) > 5_000


@pytest.mark.slow
def test_a_timer_keeps_its_schedule_if_an_update_adds_one_with_the_same_interval(server):
    timer = 'plugin.every("8s", () => console.log(Date.now()));'
    server.install(timer)
    until(server.log, "the first run")
    # Half of the interval, by which a restarted schedule would be late.
    time.sleep(4)
    server.install('plugin.every("8s", () => {});' + timer)
    first, second, *_ = eventually(server.log, lambda lines: len(lines) > 1, "the second run")
    assert 7_000 < int(second) - int(first) < 11_500


@pytest.mark.slow
def test_an_update_starts_no_timer_beside_its_own_run(server):
    job = """
        plugin.every("1s", async () => {
          console.log(`begin ${plugin.settings.version}`);
          while (!(await plugin.store.get("open"))) await new Promise((resolve) => setTimeout(resolve, 50));
          console.log(`end ${plugin.settings.version}`);
        });
    """
    # Its second run shows that the job has been due for a while, and that other timers do not wait.
    other = """
        let runs = 0;
        plugin.every("2s", () => ++runs === 2 && plugin.store.set("open", true));
    """
    server.install(job, settings={"version": "1"})
    until(server.log, "the first run")
    server.install(other + job, settings={"version": "2"})
    lines = eventually(server.log, lambda lines: len(lines) >= 3, "the next run")
    assert lines[:3] == ["begin 1", "end 1", "begin 2"]


@pytest.mark.slow
def test_the_manuals_dialogue_is_erased_with_its_user(server):
    manual = (ROOT / "docs/developers/bots.md").read_text()
    standup = re.search(r"```js\n(// standup.js.*?)```", manual, re.DOTALL)[1]
    server.api.put("/v1/plugins/test", {"source": standup})
    ann = server.user("ann")
    ann.chat("standup@localhost", "Tests")
    assert until(ann.body, "the reply") == "Today?"
    # The bot stores last, and handles a conversation in order.
    ann.chat("standup@localhost", "Docs")
    assert until(ann.body, "the reply") == "Thanks"
    server.install("""
        plugin.route("GET", "/", async ({ query }) => {
          const stores = [plugin.store, plugin.store.user(query.user)];
          return { json: await Promise.all(stores.map((store) => Array.fromAsync(store.entries()))) };
        });
    """)
    stored = lambda: json.dumps(server.json(f"/?user={ann.bare}"))
    assert ann.bare in stored()
    progress = server.api.post(f"/v1/users/{ann.bare}/erasure", {})
    assert progress["next"] is None
    eventually(stored, lambda text: ann.bare not in text, "the erasure")


def install_bot(server, body, account=None):
    """Installs an event handler that runs `body` for each question to an account."""
    bot = (account or server.node.add_user("bot")).jid
    handler = f"""
        plugin.on("message.stored", async ({{ id, data: {{ from, to, body }} }}) => {{
          if (to !== "{bot}" || !body) return;
          const send = (fields) => plugin.api.sendMessage({{ from: to, to: from, ...fields }});
          {body}
        }});
    """
    server.api.put("/v1/plugins/test", {"source": source(handler, **SEND)})
    return bot


def test_a_retried_send_resolves_to_the_first_message(server):
    body = """
        const attempt = await plugin.store.update(id, (count = 0) => count + 1);
        const draft = await send({ body: `draft ${attempt}` });
        if (attempt === 1) throw new Error("the service is busy");
        await send({ json: draft });
    """
    bot, ann = install_bot(server, body), server.user()
    ann.chat(bot, "question")
    draft, result = ann.message(), json.loads(ann.message().findtext("{*}json"))
    assert draft.findtext("{*}body") == "draft 1"
    assert (result["id"], result["repeated"]) == (draft.get("id"), True) and result["time"]


@pytest.mark.parametrize("absence", ["offline", "disable", "delete"])
def test_an_absent_user_does_not_stop_an_event_handler(server, absence):
    body = """
        await send({ xml: "<composing xmlns='http://jabber.org/protocol/chatstates'/>" });
        await send({ body: `reply to ${body}` });
    """
    bot, ann, ben = install_bot(server, body), server.node.add_user().jid, server.user()
    server.node.run("plugin", "disable", "test")
    server.api.post("/v1/messages", {"from": ann, "to": bot, "body": "goodbye"})
    if absence != "offline":
        server.node.run("user", absence, ann)
    server.node.run("plugin", "enable", "test")
    ben.chat(bot, "hello")
    assert ben.wait_for("{jabber:client}body").findtext("{*}body") == "reply to hello"
    if absence == "offline":
        assert server.api.get(f"/v1/users/{ann}/delivery")["waiting"] == 1


@pytest.mark.slow
def test_health_reports_an_event_handler_that_falls_behind(server):
    with Receiver() as service:
        is_fast = threading.Event()
        service.answer = lambda request: (is_fast.wait(5), 204)[1]
        handler = f'plugin.on("account.created", () => plugin.fetch("{service.url}", {{ timeout: 25000 }}));'
        server.install(handler, manifest={"http": [service.url.removesuffix("/hook")]})
        for _ in range(30):
            server.node.add_user()
        until(lambda: len(service.requests) > 12, "a minute has passed", 60 + TIMEOUT_S)
        assert "falling behind" in until_condition(server.node, "plugin", "warning")["summary"]
        is_fast.set()
        until_condition(server.node, "plugin", None)


@needs_release
@with_each_release
def test_a_user_gets_their_values_from_a_backup_of_an_earlier_release(tmp_path, kind):
    if kind.version() < (0, 6):
        pytest.skip("this release has no plug-ins")
    with kind(tmp_path / "node", CONFIG) as node:
        server = Server(node)
        ann, _ = fill(server)
        node.run("backup", tmp_path / "backup")
        node.change_release(is_upgraded=True)
        node.until_ready()
        node.run("user", "delete", ann.jid)
        node.run("restore", "--user", ann.jid, tmp_path / "backup")
        assert values(server, ann.jid) == VALUES


@pytest.mark.slow
def test_health_reports_the_inbox_of_an_event_handler_until_it_is_read(tmp_path):
    with Node(tmp_path, CONFIG + "offline = { messages = 20, sender_percent = 100 }") as node:
        server, account = Server(node), node.add_user("bot")
        bot, ann = install_bot(server, 'await send({ body: "reply" });', account), server.user()
        ann.chat(bot, *["question"] * 6)
        assert bot in until_condition(node, "plugin", "warning")["summary"]
        node.end()
        node.start()
        assert "markConversationRead" in until_condition(node, "plugin", "warning")["fix"]
        server = Server(node)
        install_bot(server, "await plugin.api.markConversationRead({ user: to, with: from });", account)
        server.api.post("/v1/messages", {"from": ann.bare, "to": bot, "body": "question"})
        until(lambda: server.api.get(f"/v1/users/{bot}/delivery")["waiting"] == 0, "the inbox is empty")
        until_condition(node, "plugin", None)
