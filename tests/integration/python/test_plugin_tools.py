"""The tools for the author of a plug-in: `althing plugin new` and `althing plugin test`."""

import json
import os
import re
import shutil
import subprocess

import pytest

from harness.node import ROOT, Node, binary
from harness.wait import TIMEOUT_S

TSC = ROOT / "server/web/node_modules/.bin/tsc"
EXAMPLES = ROOT / "tests/examples/plugins"


def plugin(directory, *words, code=0):
    command = [os.path.abspath(binary()), "plugin", *words]
    done = subprocess.run(command, cwd=directory, capture_output=True, text=True, timeout=4 * TIMEOUT_S)
    assert done.returncode == code, done.stdout + done.stderr
    return done.stdout + done.stderr


def test_a_new_plugin_passes_its_tests_and_is_never_overwritten(tmp_path):
    plugin(tmp_path, "new", "notes")
    assert "sendMessage(input: {" in (tmp_path / "althing.d.ts").read_text()
    assert "2 passed, 0 failed" in plugin(tmp_path, "test", "notes.js")
    (tmp_path / "notes.js").write_text("mine")
    assert "already exists" in plugin(tmp_path, "new", "notes", code=1)
    assert (tmp_path / "notes.js").read_text() == "mine"
    (tmp_path / "jsconfig.json").write_text("mine")
    plugin(tmp_path, "new", "other")
    assert (tmp_path / "jsconfig.json").read_text() == "mine"


@pytest.mark.skipif(not TSC.exists(), reason="needs the TypeScript compiler, which `make test-web` installs")
@pytest.mark.slow
def test_the_declarations_accept_a_new_plugin_and_find_a_wrong_field(tmp_path):
    plugin(tmp_path, "new", "notes")
    command = [TSC, "--project", "jsconfig.json", "--skipLibCheck", "false"]
    check = lambda: subprocess.run(command, cwd=tmp_path, capture_output=True, text=True)
    assert check().stdout == ""
    (tmp_path / "wrong.ts").write_text("""import type { Plugin } from "./althing.js";
        export default (plugin: Plugin) => plugin.api.getUser({ usr: "ann@localhost" });""")
    assert "'usr' does not exist" in check().stdout


# Prints an expression for each global in althing.d.ts and each of its members, and the names of all global values.
LIST_DECLARATIONS = """
const ts = require(process.argv[1]);
// TypeScript 6 ignores no-default-lib, and would add the globals of browsers.
const program = ts.createProgram(["althing.d.ts"], { types: [], lib: ["lib.es2023.d.ts"] });
const checker = program.getTypeChecker(), file = program.getSourceFile("althing.d.ts"), members = [];
const globals = checker.getSymbolsInScope(file, ts.SymbolFlags.Value)
  .filter((it) => checker.resolveName(it.name, undefined, ts.SymbolFlags.Value, false));
const own = (symbols) =>
  symbols.filter((it) => it.valueDeclaration?.getSourceFile() === file && !it.name.startsWith("__@"));
for (const symbol of own(globals).filter((it) => it.name !== "self")) {
  const add = (owner, type) => members.push(...own(type.getProperties()).map((it) => [owner, it.name]));
  add(symbol.name, checker.getTypeOfSymbol(symbol));
  if (symbol.flags & ts.SymbolFlags.Class) add(`new ${symbol.name}`, checker.getDeclaredTypeOfSymbol(symbol));
}
const errors = ts.getPreEmitDiagnostics(program).map((it) => it.messageText);
console.log(JSON.stringify({ errors, members, globals: globals.map((it) => it.name) }));
"""
COMPARE_GLOBALS = """export const manifest = { api: 1 };
export default (plugin) => plugin.route("POST", "/", async ({ json: { members, globals } }) => {
  const key = await crypto.subtle.importKey("raw", new Uint8Array(1), { name: "HMAC", hash: "SHA-1" }, false, ["sign"]);
  const special = { CryptoKey: key, AbortSignal: AbortSignal.abort() };
  for (const name of ["TextDecoder", "Headers", ...globals.filter((it) => it.endsWith("Stream"))])
    special[name] = new globalThis[name]();
  const find = ([first, name]) =>
    (name ? (special[name] ?? new globalThis[name]("https://example.org/")) : globalThis[first]);
  const missing = globals.filter((name) => !(name in globalThis));
  missing.push(...members.filter(([owner, name]) => !(name in find(owner.split(" ")))));
  const undeclared = Object.getOwnPropertyNames(globalThis).filter((name) => !globals.includes(name)).sort();
  return { json: { missing, undeclared } };
});"""


@pytest.mark.skipif(not TSC.exists(), reason="needs the TypeScript compiler, which `make test-web` installs")
@pytest.mark.slow
def test_the_declared_globals_are_those_that_exist(tmp_path):
    plugin(tmp_path, "new", "notes")
    listed = subprocess.check_output(["node", "-e", LIST_DECLARATIONS, TSC.parents[1] / "typescript"], cwd=tmp_path)
    declared = json.loads(listed)
    assert declared["errors"] == [] and ["new Response", "json"] in declared["members"]
    (tmp_path / "notes.js").write_text(COMPARE_GLOBALS)
    # TypeScript always declares Intl. The undeclared names are newer than ES2023, or the engine's own.
    newer = ["AsyncDisposableStack", "DisposableStack", "Float16Array", "InternalError", "Iterator", "SuppressedError"]
    expected = {"missing": ["Intl"], "undeclared": newer}
    (tmp_path / "notes.test.js").write_text(f"""export default (test) => test("globals", async (t) =>
        t.equal(await (await t.fetch("/", {{ json: {json.dumps(declared)} }})).json(), {json.dumps(expected)}));""")
    plugin(tmp_path, "test", "notes.js")


def test_the_manuals_handlers_work(tmp_path):
    page = (ROOT / "docs/developers/plugins.md").read_text().replace("example.org", "localhost")
    handlers = "".join(re.findall(r"```js\n(plugin\..*?)```", page, re.DOTALL))
    (tmp_path / "manual.js").write_text(f"""export const manifest = {{ api: 1, scopes: ["messages:send"] }};
        export default function (plugin) {{ {handlers} }}""")
    (tmp_path / "manual.test.js").write_text("""export default (test) => test("examples", async (t) => {
        const ann = await t.user("ann");
        const room = await ann.join("lobby@conference.localhost");
        await ann.next(`New room: ${room}`);
        await ann.message(room, "My casino");
        t.equal((await ann.next("No advertising")).type, "error");
        await ann.message(room, "Oh darn");
        await ann.next("Oh d**n");
        t.ok((await ann.iq("get", "<motd xmlns='urn:example:motd'/>", "localhost")).xml.includes("Lunch is at noon"));
        t.equal((await t.fetch("/created/ann@localhost")).status, 401);
    });""")
    assert "1 passed, 0 failed" in plugin(tmp_path, "test", "manual.js")


def test_the_manuals_bot_and_command_pass_their_test(tmp_path):
    for block in re.findall(r"```js\n(.*?)```", (ROOT / "docs/developers/bots.md").read_text(), re.DOTALL):
        (tmp_path / block.splitlines()[0].removeprefix("// ")).write_text(block)
    assert "1 passed, 0 failed" in plugin(tmp_path, "test", "helper.js")
    (tmp_path / "standup.test.js").write_text("""export default (test) => test("a day", async (t) => {
        const [ann, bot] = [await t.user("ann"), "standup@localhost"];
        await t.advance(new Date().setUTCHours(33, 0, 1) - Date.now());
        t.equal((await ann.answer(bot)).body, "Yesterday?");
        await t.advance(60_000);
        t.equal((await ann.ask(bot, "Tests")).body, "Today?");
        t.equal((await ann.ask(bot, "Docs")).body, "Thanks");
    });""")
    assert "1 passed, 0 failed" in plugin(tmp_path, "test", "standup.js")


def test_a_test_joins_the_room_of_a_setting_and_waits_for_complete_messages(tmp_path):
    (tmp_path / "bot.js").write_text("""
      export const manifest = { api: 1, settings: { room: { default: "team@conference.localhost" } } };
      export default function (plugin) {
        plugin.before("room.create", ({ room }) => (room.startsWith("no@") ? plugin.refuse("Vetoed") : undefined));
        plugin.bot({ user: "bot@localhost" }, (message, chat) => chat.reply((async function* () {
          for (const piece of ["Hello", ", ", String(message.nick)]) {
            yield piece;
            if (!message.room) await new Promise((resolve) => setTimeout(resolve, 1100));
          }
        })()));
      }""")
    (tmp_path / "bot.test.js").write_text("""export default (test) => test("room", async (t) => {
        const [ann, ben, bot] = [await t.user("ann"), await t.user("ben"), "bot@localhost"];
        const room = await ann.join("team@conference.localhost");
        await ben.join(room);
        await ann.invite(room, bot);
        t.equal((await ben.ask(room, "Hello, BOT!")).body, "Hello, ben");
        t.equal((await ann.answer(room)).body, "Hello, ben");
        t.equal((await ann.ask(bot, "Hello")).body, "Hello, undefined");
        const other = await ann.join("other@conference.localhost");
        await t.api.putRoomMember({ room: other, user: bot, invite: true });
        await ann.next(`${other}/bot`);
        await (async () => ann.join("no@conference.localhost"))().catch((error) => console.log(error));
    });""")
    assert "Vetoed" in plugin(tmp_path, "test", "bot.js")


def test_mistakes_in_handlers_are_named(tmp_path):
    (tmp_path / "bot.js").write_text("""export const manifest = { api: 1 };
      export default function (plugin) {
        plugin.bot({ user: "a@localhost" }, (message, chat) => chat.reply(`You said ${message.text}`));
        plugin.bot({ user: "b@localhost" }, (message, chat) => chat.reply("Secret", { private: true }));
        plugin.command("echo", (command) => command.reply(`You said ${command.body}`));
        plugin.command("keep", async (command) => {
          await plugin.store.set("a", { set: new Set([1]), promise: plugin.store.get("a") }, { ttl: 1 });
          await plugin.store.update("b", () => [new Map()]);
          await command.reply(JSON.stringify(await plugin.store.get("a")));
        });
      }""")
    (tmp_path / "bot.test.js").write_text("""export default (test) => test("mistakes", async (t) => {
        const ann = await t.user("ann"), room = await ann.join("lobby@conference.localhost");
        async function fails(work, text) {
          const result = await Promise.try(work).then(() => "no error", String);
          t.ok(result.includes(text), result);
        }
        await ann.message("b@localhost", "Hello");
        await fails(() => ann.ask("a@localhost", "Hello"), "use message.body");
        await fails(() => ann.answer("b@localhost"), "chat.reply() has no options");
        await fails(() => ann.ask(room, "/ECHO a"), "use command.text");
        await ann.message(room, "/echo a");
        await ann.next("/echo failed.");
        t.equal((await ann.ask(room, "/keep")).body, '{"set":{},"promise":{}}');
    });""")
    output = plugin(tmp_path, "test", "bot.js")
    warnings = ["store.set() has no options", *(f"a {name} was stored as {{}}" for name in ("Set", "Map", "Promise"))]
    assert [text for text in warnings if text not in output] == [], output
    assert "bundle it first, and then test bot.js" in plugin(tmp_path, "test", "bot.ts", code=1)


def test_installing_shows_where_the_routes_are(tmp_path):
    (tmp_path / "notes.js").write_text("""export const manifest = { api: 1 };
        export default (plugin) => plugin.route("POST", "/hook/:id", () => {});""")
    with Node(tmp_path) as node:
        assert "serves POST /plugins/notes/hook/:id" in node.run("plugin", "add", tmp_path / "notes.js")


@pytest.mark.skipif(not shutil.which("npm"), reason="needs npm")
@pytest.mark.slow
def test_the_manuals_recipe_checks_and_bundles_typescript(tmp_path):
    section = (
        (ROOT / "docs/developers/plugins.md").read_text().split("## TypeScript and npm packages")[1].split("##")[0]
    )
    recipe = re.findall(r"^    (.+)", section, re.MULTILINE)
    (tmp_path / "package.json").write_text("{}")
    (tmp_path / "tsconfig.json").write_text("{}")
    (tmp_path / "bot.ts").write_text("""import * as z from "zod";
        import type { Plugin } from "./althing.js";
        export const manifest = { api: 1 };
        export default (plugin: Plugin) => plugin.bot({ user: "bot@localhost" }, async (message, chat) => {
          await new Promise((resolve) => setTimeout(resolve, 1));
          const untyped: number = await plugin.store.get("a");
          (await plugin.store.get<string>("a"))?.trim();
          for await (const [, value] of plugin.store.entries<number>()) value.toFixed(untyped);
          await chat.reply(new URL(z.url().parse(message.body)).host);
        });""")
    (tmp_path / "bot.test.js").write_text("""export default (test) => test("host", async (t) =>
        t.equal((await (await t.user("ann")).ask("bot@localhost", "https://example.org/a")).body, "example.org"));""")

    def run(command):
        command = re.sub("^althing", os.path.abspath(binary()), command)
        return subprocess.run(command, shell=True, cwd=tmp_path, capture_output=True, text=True, timeout=300)

    for command in recipe:
        assert (done := run(command)).returncode == 0, done
    assert "1 passed, 0 failed" in plugin(tmp_path, "test", "bot.js")
    (tmp_path / "bot.ts").write_text("""import type {} from "./althing.js";
        new Blob(); crypto.subtle.encrypt; new Intl.NumberFormat().format(1);""")
    errors = run(next(command for command in recipe if " tsc " in command)).stdout
    assert [name for name in ("'Blob'", "'encrypt'", "'NoIntl'") if name not in errors] == [], errors


def test_a_test_controls_timeouts_and_sees_requests_and_warnings(tmp_path):
    (tmp_path / "notes.js").write_text("""export const manifest = { api: 1, http: ["https://api.example.org"] };
        export default (plugin) => {
          plugin.before("message", () => void plugin.refuse("forgotten"));
          plugin.bot({ user: "bot@localhost" }, async ({ body }, chat) => {
            const options = { json: { body }, signal: AbortSignal.timeout(60_000) };
            const response = plugin.fetch(`https://api.example.org/${body}`, options);
            await chat.reply(await response.then((it) => it.text()).catch((error) => error.message));
          });
        };""")
    (tmp_path / "notes.test.js").write_text("""export default (test) => test("time", async (t) => {
        const [ann, bot] = [await t.user("ann"), "bot@localhost"];
        const slow = { delay: 40_000, stream: ["la", 10_000, "te"] };
        const api = t.stub("https://api.example.org/a", slow, { delay: 90_000 });
        await ann.message(bot, "a");
        const request = await api.next();
        t.equal([request.method, request.headers["content-type"]], ["POST", "application/json"]);
        t.equal(request.json, { body: "a" });
        await t.advance(40_000);
        await t.advance(10_000);
        t.equal((await ann.answer(bot)).body, "late");
        await ann.message(bot, "a");
        await api.next();
        await t.advance(60_000);
        t.ok(/timed out|timeout/i.test((await ann.answer(bot)).body));
        t.ok((await ann.ask(bot, "b")).body.includes("no stub for https://api.example.org/b"));
    });""")
    assert "but did not return it" in plugin(tmp_path, "test", "notes.js")


def test_time_jumps_only_after_a_slow_handler_has_set_its_timer(tmp_path):
    (tmp_path / "notes.js").write_text("""export const manifest = { api: 1 };
        export default (plugin) => plugin.bot({ user: "bot@localhost" }, async ({ body }, chat) => {
          if (body === "hello") return chat.reply("hello");
          for (const end = Date.now() + 600; Date.now() < end; ) await plugin.store.set("key", Date.now());
          for (const minutes of [1, 2]) await new Promise((done) => setTimeout(done, minutes * 60_000));
          await chat.reply("tea is ready");
        });""")
    (tmp_path / "notes.test.js").write_text("""export default (test) => test("time", async (t) => {
        const [ann, bot] = [await t.user("ann"), "bot@localhost"];
        await ann.ask(bot, "hello");
        await ann.message(bot, "tea");
        await t.advance(60_000);
        await t.advance(120_000);
        t.equal((await ann.answer(bot)).body, "tea is ready");
    });""")
    assert "1 passed, 0 failed" in plugin(tmp_path, "test", "notes.js")


@pytest.mark.parametrize("test", sorted(path.name for path in EXAMPLES.glob("*.test.js")))
def test_an_example_passes_its_tests(test):
    assert " 0 failed" in plugin(EXAMPLES, "test", test.replace(".test.js", ".js"))


def test_a_failing_test_shows_its_line_and_the_log_of_the_plugin(tmp_path):
    (tmp_path / "notes.js").write_text("""export const manifest = { api: 1 };
        export default (plugin) => plugin.route("GET", "/", () => console.log("asked for", plugin.settings.color));""")
    (tmp_path / "notes.test.js").write_text("""export default (test) => test("status", async (t) => {
        const response = await t.fetch("/");
        t.equal(response.status, 200);
    });""")
    output = plugin(tmp_path, "test", "notes.js", "--set", "color=blue", code=1)
    for text in ("FAILED status", "expected 200, but got 204", "notes.test.js:3", "asked for blue"):
        assert text in output


def test_a_file_without_tests_fails(tmp_path):
    plugin(tmp_path, "new", "notes")
    (tmp_path / "notes.test.js").write_text("export default () => {};")
    assert "has no tests" in plugin(tmp_path, "test", "notes.js", code=1)


def test_a_malformed_secret_is_not_shown(tmp_path):
    for option, value in (("--secret", "hunter2"), ("--secret-file", "token=hunter2")):
        output = plugin(tmp_path, "add", "welcome", option, value, code=1)
        assert option in output and "hunter2" not in output
