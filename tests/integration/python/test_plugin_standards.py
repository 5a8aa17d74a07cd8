"""The web standards in plug-ins, the npm packages that need them, and which call a request or timer belongs to."""

import base64
import collections
import contextlib
import hashlib
import hmac
import http.server
import json
import random
import re
import shutil
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness.endpoint import Account
from harness.node import ROOT, Node
from harness.wait import TIMEOUT_S, until
from harness.xmpp import chat
from test_plugins import CONFIG, Server, refusal, source

PACKAGES = ROOT / "tests/interop/packages"
TEXT = "Grüße, 世界 🌍"
HELPERS = """
    const bytes = (...values) => Uint8Array.from(values);
    const utf8 = (text) => new TextEncoder().encode(text);
    const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));
    const failure = async (work) => { try { await work(); } catch (error) { return error.name; } };
"""


class Service(http.server.ThreadingHTTPServer):
    """An HTTP server with a stand-in for a language model. `closed` counts the responses that their client has left."""

    request_queue_size = 256

    def __init__(self):
        super().__init__(("127.0.0.1", 0), Handler)
        self.url, self.closed, self.seen = f"http://127.0.0.1:{self.server_port}", 0, collections.Counter()
        threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def respond(self, status, body=b"", *headers):
        self.send_response(status)
        for header in (("Content-Length", len(body)), *headers):
            self.send_header(*header)
        self.end_headers()
        self.wfile.write(body)

    def stream(self, chunks, end="complete"):
        self.send_response(200)
        self.send_header("Transfer-Encoding", "chunked")
        self.end_headers()
        # The client may leave after the headers.
        with contextlib.suppress(OSError):
            for chunk in chunks:
                self.wfile.write(b"%x\r\n%s\r\n" % (len(chunk), chunk))
            if end == "complete":
                self.wfile.write(b"0\r\n\r\n")
        if end == "endless":
            self.stall()
        self.close_connection = end != "complete"

    def stall(self):
        with contextlib.suppress(OSError):
            self.rfile.read(1)
        self.server.closed += 1

    def complete(self, request):
        model, words = request["model"], [request["messages"][0]["content"], *TEXT.split()]
        self.server.seen[model] += 1
        if model == "stall":
            self.stall()
        elif model == "tools":
            self.use_tool(request)
        elif model == "busy" and self.server.seen[model] == 1:
            self.respond(429, b"{}", ("Retry-After-Ms", "50"))
        elif request.get("stream"):
            events = [json.dumps({"choices": [{"delta": {"content": word}}]}, ensure_ascii=False) for word in words]
            data = "".join(f"data: {event}\n\n" for event in [*events, "[DONE]"]).encode()
            self.stream((data[at : at + 7] for at in range(0, len(data), 7)), model)
        else:
            reply = {"choices": [{"message": {"content": self.headers["Authorization"]}}]}
            self.respond(200, json.dumps(reply).encode(), ("Content-Type", "application/json"))

    def use_tool(self, request):
        """Calls the first tool, and then repeats its result."""
        last = request["messages"][-1]
        if last["role"] == "tool":
            message, reason = {"content": f"Forecast: {last['content']}"}, "stop"
        else:
            function = {"name": request["tools"][0]["function"]["name"], "arguments": '{"city": "Zürich"}'}
            message, reason = {"tool_calls": [{"index": 0, "id": "call", "function": function}]}, "tool_calls"
        if request.get("stream"):
            event = json.dumps({"choices": [{"delta": message, "finish_reason": reason}]}, ensure_ascii=False)
            data = f"data: {event}\n\ndata: [DONE]\n\n".encode()
            self.stream(data[at : at + 7] for at in range(0, len(data), 7))
        else:
            self.respond(200, json.dumps({"choices": [{"message": message, "finish_reason": reason}]}).encode())

    def do_POST(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        _, kind, rest = (self.path + "/" * (self.path.count("/") < 2)).split("/", 2)
        self.server.seen[self.path] += 1
        if kind == "v1":
            self.complete(json.loads(body))
        elif kind.isdigit():
            self.respond(int(kind), b"", ("Location", rest), ("Set-Cookie", "a=1"), ("Set-Cookie", "b=2"))
        elif kind in ("complete", "broken", "endless"):
            self.stream((bytes([byte]) for byte in TEXT.encode()), kind)
        elif kind == "stall":
            self.stall()
        elif kind == "digest":
            self.respond(200, hashlib.sha256(body).hexdigest().encode())
        elif kind == "large":
            self.respond(200, bytes(range(256)) * int(rest))
        else:
            headers = [self.headers[name] for name in ("Content-Type", "Authorization")]
            self.respond(200, json.dumps([self.command, *headers, body.decode("latin-1")]).encode())

    do_GET = do_POST

    def log_message(self, *_):
        pass


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Node(tmp_path_factory.mktemp("standards"), CONFIG) as started:
        yield started


@pytest.fixture
def server(node):
    server = Server(node)
    yield server
    for plugin in server.api.items("/v1/plugins"):
        server.api.delete(f"/v1/plugins/{plugin['name']}")


@pytest.fixture
def service():
    with Service() as started:
        yield started


def check(server, cases, setup="", **manifest):
    """Runs each piece of code, which is an expression or returns a value, in a call of its own."""
    bodies = (code if "return " in code else f"return {code}" for code in cases)
    functions = ",\n".join(f"async () => {{ {body} }}" for body in bodies)
    route = 'plugin.route("GET", "/:n", async ({ params }) => ({ json: [await cases[params.n]().catch(String)] }));'
    server.install(f"{HELPERS}{setup}const cases = [{functions}];\n{route}", manifest=manifest)
    assert {code: server.json(f"/{number}")[0] for number, code in enumerate(cases)} == cases


def until_logged(server, text):
    return until(lambda: [line for line in server.log() if text in line], text)


# Most of these are mistakes that other implementations have made.
PURE = {
    'new URL("../b c?ü#e", "HTTPS://Bücher.test:443/x/y/z").href': "https://xn--bcher-kva.test/x/b%20c?%C3%BC#e",
    'const url = new URL("http://[::1]:80/?"); return [url.host, url.port, url.search, url.origin]': [
        "[::1]",
        "",
        "",
        "http://[::1]",
    ],
    '[URL.canParse("/a"), URL.canParse("http://a", "b"), await failure(() => new URL("a"))]': [
        False,
        False,
        "TypeError",
    ],
    """const url = new URL("http://a/?x=1&y=2&x=3"), query = url.searchParams;
       query.set("x", "a b+~"); url.port = "no"; url.hash = "h"; const first = url.href;
       url.search = "z=1"; const keys = [...query.keys()]; query.delete("z"); return [first, keys, url]""": [
        "http://a/?x=a+b%2B%7E&y=2#h",
        ["z"],
        "http://a/#h",
    ],
    '[...new URLSearchParams("?a=%zz&&b&c==%FF+")]': [["a", "%zz"], ["b", ""], ["c", "=\ufffd "]],
    'const query = new URLSearchParams({ b: "\\ud800", a: 1 }); query.sort(); return `${query}`': "a=1&b=%EF%BF%BD",
    '[[...utf8("\\ud83cä")], [...utf8()], [...utf8(null)].length]': [[239, 191, 189, 195, 164], [], 4],
    'new TextEncoder().encodeInto("a🌍🌍", new Uint8Array(8))': {"read": 3, "written": 5},
    "new TextDecoder().decode(new DataView(bytes(97, 98, 0, 99).buffer, 1, 2))": "b\0",
    """const decoder = new TextDecoder(), part = (...values) => decoder.decode(bytes(...values), { stream: true });
       return [part(), part(239), part(187, 191), part(239, 187, 191, 226), decoder.decode(bytes(), null)]""": [
        "",
        "",
        "",
        "\ufeff",
        "\ufffd",
    ],
    'failure(() => new TextDecoder("utf8", { fatal: true }).decode(bytes(226, 153)))': "TypeError",
    '[btoa("\\xff"), atob(" YQ ")]': ["/w==", "a"],
    """const value = JSON.parse('{"__proto__": 1}'), data = bytes(1, 2);
       Object.assign(value, { value, map: new Map([[value, new Date(5)]]), data, tail: data.subarray(1) });
       const copy = structuredClone(value); copy.tail[0] = 9;
       return [Object.keys(copy)[0], +copy.map.get(copy.value), copy.data[1], data[1]]""": ["__proto__", 5, 9, 2],
    "Promise.all([() => {}, Promise.resolve()].map((it) => failure(() => structuredClone(it))))": ["DataCloneError"]
    * 2,
    "const all = new Uint32Array(4); crypto.getRandomValues(all.subarray(1, 3)); return [...all].map(Boolean)": [
        False,
        True,
        True,
        False,
    ],
    "/^[\\da-f]{8}-[\\da-f]{4}-4[\\da-f]{3}-[89ab][\\da-f]{3}-[\\da-f]{12}$/.test(crypto.randomUUID())": True,
    '[...new Uint8Array(await crypto.subtle.digest("sha-1", utf8("abc").subarray(1)))]': [
        *hashlib.sha1(b"bc").digest()
    ],
    """const { subtle } = crypto, hmac = { name: "HMAC", hash: { name: "SHA-512" } };
       const key = await subtle.importKey("raw", utf8("k"), hmac, false, ["sign", "verify"]);
       const tag = await subtle.sign("HMAC", key, utf8("a")), verify = (it) => subtle.verify(hmac, key, it, utf8("a"));
       return [[...new Uint8Array(tag)], await verify(tag), await verify(tag.slice(0, 32)), await verify(bytes())]""": [
        [*hmac.digest(b"k", b"a", "sha512")],
        True,
        False,
        False,
    ],
    'failure(() => crypto.subtle.importKey("raw", bytes(), { name: "HMAC", hash: "SHA-1" }, false, []))': "DataError",
    """const seen = [], note = (it) => seen.push(it);
       for (const n of [1, 2, 3, 4, 5, 6]) setTimeout(() => (note(n), queueMicrotask(() => note(-n))), 0);
       clearTimeout(setTimeout(note, 0, "cleared")); setTimeout(note, 100, "late"); queueMicrotask(() => note(0));
       await sleep(200); return seen""": [0, 1, -1, 2, -2, 3, -3, 4, -4, 5, -5, 6, -6, "late"],
    """let count = 0;
       await new Promise((done) => { const id = setInterval(() => ++count === 3 && done(clearInterval(id)), 1); });
       await sleep(20); return count""": 3,
    """const first = new AbortController(), signal = AbortSignal.any([first.signal, AbortSignal.timeout(1)]), seen = [];
       signal.addEventListener("abort", (event) => seen.push(event.target.reason.name));
       await Promise.all([new Promise((done) => (signal.onabort = done)), sleep(1)]); first.abort();
       return [seen, AbortSignal.any([first.signal]).reason.name]""": [["TimeoutError"], "AbortError"],
    """const headers = new Headers([["B", " 1 "], ["a", 2], ["b", 3]]);
       return [[...headers], await failure(() => headers.set("a", "b\\r\\nc: d"))]""": [
        [["a", "2"], ["b", "1, 3"]],
        "TypeError",
    ],
    """const response = new Response(ReadableStream.from([bytes(239, 187, 191, 195), bytes(164)]));
       const copy = response.clone();
       return [await response.text(), await copy.text(), copy.bodyUsed, await failure(() => copy.text())]""": [
        "ä",
        "ä",
        True,
        "TypeError",
    ],
    """let [count, isCancelled] = [0, false];
       const stream = new ReadableStream({ pull: (it) => it.enqueue(++count), cancel: () => (isCancelled = true) });
       for await (const value of stream) if (value === 3) break;
       return [count < 6, isCancelled, stream.locked]""": [True, True, False],
    """class Own extends Promise {}
       const promise = (async () => {})();
       return [promise.constructor === Promise, Promise.resolve(promise) === promise,
               Own.resolve().then() instanceof Own]""": [True] * 3,
    "globalThis.URL = 1; return [URL, typeof URLSearchParams]": [1, "function"],
}


def test_the_standards_that_need_no_network(server):
    check(server, PURE)
    assert server.log() == []


STREAMS = {
    """class Upper extends TransformStream {
         constructor() {
           super({ transform: (text, out) => out.enqueue(text.toUpperCase()), flush: (out) => out.enqueue("!") });
         }
       }
       const { body } = await fetch(url + "/complete"); let text = "";
       await body.pipeThrough(new TextDecoderStream()).pipeThrough(new Upper())
         .pipeTo(new WritableStream({ write(part) { text += part; }, close() { text += "."; } }));
       return [text, body.locked]""": [TEXT.upper() + "!.", False],
    """const { body } = await fetch(url + "/broken");
       return failure(() => Array.fromAsync(body.pipeThrough(new TextDecoderStream())))""": "TypeError",
    """const response = await fetch(url + "/echo"), states = [response.bodyUsed];
       await response.body.pipeTo(new WritableStream());
       return [...states, response.bodyUsed, response.body instanceof ReadableStream]""": [False, True, True],
    """const body = ReadableStream.from([utf8("a"), utf8("b")]).pipeThrough(new TransformStream());
       return (await (await fetch(url + "/echo", { method: "POST", body, duplex: "half" })).json())[3]""": "ab",
    # A slow reader slows down the source, and cancels it when it leaves.
    """let count = 0; const { promise, resolve } = Promise.withResolvers();
       const source = new ReadableStream({ pull: (it) => it.enqueue(++count), cancel: resolve });
       for await (const value of source.pipeThrough(new TransformStream())) if (await sleep(1), value === 3) break;
       await promise; return count < 9""": True,
    """const { promise, resolve } = Promise.withResolvers();
       const source = new ReadableStream({ pull: (it) => it.enqueue(1), cancel: resolve });
       const output = source.pipeThrough(new TransformStream({ transform() { throw new RangeError(); } }));
       return [await failure(() => Array.fromAsync(output)), (await promise).name]""": ["RangeError"] * 2,
    """const transform = (value, out) => (value > 4 ? out.terminate() : value % 2 || out.enqueue(value));
       const source = ReadableStream.from([1, 2, 3, 4, 5, 6]);
       return Array.fromAsync(source.pipeThrough(new TransformStream({ transform })))""": [2, 4],
    """const seen = [], note = (reason) => void seen.push(reason), controller = new AbortController();
       const source = new ReadableStream({ cancel: note });
       const piped = source.pipeTo(new WritableStream({ abort: note }), { signal: controller.signal });
       controller.abort("enough"); await piped.catch(note); return seen""": ["enough"] * 3,
    """const seen = [], sink = new WritableStream({ async write(value) { await sleep(1); seen.push(value); } });
       for (const part of [[1, 2], [3]]) await ReadableStream.from(part).pipeTo(sink, { preventClose: true });
       const writer = sink.getWriter(); writer.write(4); await writer.close();
       return [seen, await failure(() => writer.write(5))]""": [[1, 2, 3, 4], "TypeError"],
}


def test_streams_are_piped(server, service):
    check(server, STREAMS, f'const url = "{service.url}";', http=[service.url])
    assert server.log() == []


@pytest.mark.slow
def test_a_bot_forwards_a_photo(server, service):
    server.install(
        """
        plugin.bot({ user: "courier@localhost" }, async ({ body }, chat) => {
          const photo = await fetch(body);
          const receipt = await fetch(new URL("/digest", body), { method: "POST", body: photo.body });
          await chat.reply(await receipt.text());
        });
        """,
        manifest={"http": [service.url]},
    )
    ann, repeats = server.user(), 12 * 2**20 // 256
    ann.chat("courier@localhost", f"{service.url}/large/{repeats}")
    assert until(ann.body, "the reply") == hashlib.sha256(bytes(range(256)) * repeats).hexdigest()
    assert server.log() == []


def test_text_is_decoded_alike_wherever_its_chunks_end(server):
    seeded, pieces = (
        random.Random(1),
        [*(letter.encode() for letter in "a\0ä世🌍\ufeff"), b"\xed\xa0", b"\xf0\x9f", b"\xc0"],
    )
    samples = [b"".join(seeded.choices(pieces, k=8)) for _ in range(24)]
    decode = """const decoder = new TextDecoder(), data = Uint8Array.fromBase64("%s"), texts = new Set();
        for (let size = 1; size < 6; size++) {
          let text = "";
          for (let at = 0; at < data.length; at += size)
            text += decoder.decode(data.slice(at, at + size), { stream: true });
          texts.add(text + decoder.decode());
        }
        return [...texts]"""
    check(server, {decode % base64.b64encode(data).decode(): [data.decode("utf-8-sig", "replace")] for data in samples})


def test_fetch_streams_and_stays_within_the_origins(server, service):
    with Service() as other, Service() as unlisted:
        setup = f"""const [url, other, unlisted] = {json.dumps([service.url, other.url, unlisted.url])};
            const post = {{ method: "post", body: "a", headers: {{ Authorization: "secret", "Content-Length": 9 }} }};
            const json = async (path, init) => (await fetch(url + path, init)).json();"""
        plain = "text/plain;charset=UTF-8"
        cases = {
            'json("/echo", { method: "POST", body: bytes(0, 255) })': ["POST", None, None, "\0\xff"],
            'json("/307//echo", post)': ["POST", plain, "secret", "a"],
            'json("/303//a/../echo#b", post)': ["GET", None, "secret", ""],
            "json(`/308/${other}/echo`, post)": ["POST", plain, None, "a"],
            "json(`/302/${unlisted}/echo`).catch((error) => [error.name, error.type])": ["TypeError", "forbidden"],
            "fetch(new Request(unlisted)).catch((error) => error.type)": "forbidden",
            'const it = await fetch(url + "/302//echo"); return [it.redirected, it.url.slice(url.length)]': [
                True,
                "/echo",
            ],
            'const it = await fetch(url + "/201//echo"); return [it.status, it.headers.getSetCookie()]': [
                201,
                ["a=1", "b=2"],
            ],
            'const it = await fetch(url + "/302//x", { redirect: "manual" }); return [it.status, await it.text()]': [
                302,
                "",
            ],
            'failure(() => fetch(url + "/302//echo", { redirect: "error" }))': "TypeError",
            '(await fetch(url + "/204/")).body': None,
            """const body = new FormData(); body.set('a"', "b");
               const [, type, , text] = await json("/echo", { method: "POST", body });
               return text.replaceAll(type.split("=")[1], "")""": (
                '--\r\nContent-Disposition: form-data; name="a%22"\r\n\r\nb\r\n----\r\n'
            ),
            """let text = ""; const decoder = new TextDecoder();
               for await (const chunk of (await fetch(url + "/complete")).body)
                 text += decoder.decode(chunk, { stream: true });
               return text""": TEXT,
            'failure(async () => (await fetch(url + "/broken")).text())': "TypeError",
            'const all = await (await fetch(url + "/large/4200")).bytes(); return [all.length, all.at(-1)]': [
                1075200,
                255,
            ],
            'failure(() => fetch(url + "/never", { signal: AbortSignal.abort() }))': "AbortError",
            # plugin.fetch buffers, unless it has a signal.
            'const it = await plugin.fetch(url + "/complete"); return [await it.text(), await it.text()]': [TEXT, TEXT],
            'plugin.fetch(url + "/large/4200").catch((error) => error.type)': "network",
            "(await plugin.fetch(new URL(url), { json: 1, signal: new AbortController().signal })).json()": [
                "POST",
                "application/json",
                None,
                "1",
            ],
        }
        check(server, cases, setup, http=[service.url, other.url])
        assert not unlisted.seen
    assert "/never" not in service.seen and server.log() == []


def test_a_transfer_ends_with_its_signal_its_reader_or_its_call(server, service):
    cases = {
        'failure(() => fetch(url + "/stall", { signal: AbortSignal.timeout(1000) }))': "TimeoutError",
        """const controller = new AbortController();
           const text = (await fetch(url + "/endless", controller)).text();
           await sleep(50); controller.abort("enough"); return text.catch((reason) => reason)""": "enough",
        'for await (const chunk of (await fetch(url + "/endless")).body) return chunk[0]': ord(TEXT[0]),
        '(await fetch(url + "/endless", { signal: AbortSignal.timeout(9000) })).status': 200,
    }
    check(server, cases, f'const url = "{service.url}";', http=[service.url])
    until(lambda: service.closed == len(cases), "closed connections", 5)
    assert server.log() == []


@pytest.mark.gate
def test_a_call_that_waits_for_another_stays_itself(server, service):
    """The first call runs out of time, and releases a mutex. The others are much younger."""
    server.install(
        HELPERS
        + """
        let tail = Promise.resolve();
        plugin.before("message", async ({ body }) => {
          const [previous, own] = [tail, Promise.withResolvers()];
          tail = own.promise;
          const work = () => fetch(plugin.settings.url + body).finally(own.resolve);
          if (body === "/then") await previous.then(work);
          else await previous, await null, await work();
        });
        """,
        manifest={"http": [service.url], "settings": {"url": {"default": service.url}}},
    )
    first, second, third, reader = (server.user() for _ in range(4))
    first.chat(reader.bare, "/stall")
    until(lambda: service.seen["/stall"], "the first request")
    # Half of a hook's time limit.
    time.sleep(2.5)
    second.chat(reader.bare, "/await")
    third.chat(reader.bare, "/then")
    assert refusal(first.message())[0] == "resource-constraint"
    assert {reader.body(), reader.body()} == {"/await", "/then"}


@pytest.mark.slow
def test_timers_outlive_their_handler_but_not_its_time_limit(server):
    server.install(
        HELPERS
        + """
        let tail = Promise.resolve();
        const stored = () => console.log("stored");
        plugin.route("GET", "/later", () => void sleep(50).then(() => plugin.store.set("a", "b")).then(stored));
        plugin.route("GET", "/never", () => void setTimeout(() => console.log("fired"), 2 ** 40));
        plugin.route("GET", "/throw", () => void setTimeout(() => null.body));
        plugin.route("GET", "/race", () => void setTimeout(() => {}, 9000));
        plugin.before("message", ({ body }) => (tail = tail.then(() => sleep(Number(body)))));
        """
    )
    for path, line in ("/later", "stored"), ("/never", "a timer was dropped"), ("/throw", "cannot read property"):
        assert server.request("GET", path).status == 204
        until_logged(server, line)
    # A sender has 16 concurrent calls. Those with only a timer left do not count.
    began = time.monotonic()
    with ThreadPoolExecutor(4) as pool:
        assert set(pool.map(lambda _: server.request("GET", "/race").status, range(40))) == {204}
    assert time.monotonic() - began < 9
    # The promise of a dropped timer never settles. Later calls must not wait for it.
    ann = server.user()
    ann.chat(ann.bare, "60000")
    assert refusal(ann.message())[0] == "resource-constraint"
    until(lambda: ann.chat(ann.bare, "1") or ann.message().get("type") == "chat", "a working hook")
    assert "fired" not in server.log()
    server.install("setInterval(() => {}, 1000);")
    until_logged(server, "started while the plug-in loads")


def test_a_verdict_that_is_not_returned_is_logged_with_its_line(server):
    server.install("""
        plugin.before("message", async ({ body }) => {
          if (body === "forgotten") plugin.refuse();
          if (body === "late") plugin.store.get("a").then(() => plugin.drop());
          if (body === "returned") return plugin.refuse();
        });
    """)
    ann = server.user()
    ann.send(chat(ann.bare, "returned"))
    assert ann.message().get("type") == "error" and server.log() == []
    for body, method, line in ("forgotten", "refuse", 4), ("late", "drop", 5):
        ann.chat(ann.bare, body)
        assert ann.body() == body
        assert f"test.js:{line}:" in until_logged(server, f"plugin.{method}() but did not return it")[0]


def padded(size):
    """A plug-in of this size, most of which needs escapes in JSON."""
    return source('plugin.route("GET", "/", () => ({ json: 1 }));').ljust(size, "\n")


def test_a_source_of_one_mebibyte_passes_the_api_and_the_socket(server, tmp_path):
    assert (
        "at most 1024 KiB"
        in server.api.request("PUT", "/v1/plugins/test", {"source": padded(2**20 + 1)}).json["detail"]
    )
    server.api.put("/v1/plugins/test", {"source": padded(2**20)})
    (tmp_path / "test.js").write_text(padded(2**20 - 1))
    server.node.run("plugin", "add", tmp_path / "test.js")
    assert server.json("/") == 1


needs_npm = pytest.mark.skipif(not shutil.which("npm"), reason="needs npm")
POLYFILL = "--inject:web-streams-polyfill/polyfill"


def bundle(file, options):
    run = lambda command: subprocess.check_output(command, shell=True, cwd=PACKAGES, text=True, timeout=5 * TIMEOUT_S)
    run("npm ls >/dev/null 2>&1 || npm ci --silent --ignore-scripts")
    return run(f"npx esbuild {file} --bundle --format=esm --platform=browser --conditions=worker --minify {options}")


@needs_npm
@pytest.mark.slow
def test_fetch_works_with_the_streams_of_the_polyfill(server, service):
    polyfill = bundle("node_modules/web-streams-polyfill/dist/polyfill.js", "--format=iife")
    cases = STREAMS | {'(await fetch(url + "/complete")).body.getReader() instanceof ReadableStreamDefaultReader': True}
    check(server, cases, f'{polyfill}; const url = "{service.url}";', http=[service.url])
    assert server.log() == []


@needs_npm
@pytest.mark.slow
@pytest.mark.parametrize("options", [POLYFILL, ""], ids=["polyfill", "built-in"])
def test_the_ai_package_calls_a_tool(server, service, options):
    agent = Account.unique("agent").jid
    code = bundle("agent.ts", options).replace("http://models.test", service.url)
    server.api.put("/v1/plugins/test", {"source": code, "settings": {"user": agent}})
    ann = server.user()
    for question in "whole", "stream":
        ann.chat(agent, question)
        assert until(ann.body, "the reply") == "Forecast: Snow in Zürich", server.log()
    assert service.seen["tools"] == 4 and server.log() == []


@needs_npm
@pytest.mark.slow
@pytest.mark.parametrize("options", [POLYFILL, ""], ids=["polyfill", "built-in"])
def test_npm_packages_work_when_they_are_bundled_as_the_manual_says(server, service, options):
    server.api.put(
        "/v1/plugins/test", {"source": bundle("plugin.ts", options).replace("http://models.test", service.url)}
    )

    def post(path, body="", **headers):
        response = server.request("POST", path, body.encode(), headers)
        assert response.status == 200, server.log()
        return json.loads(response.text)

    assert post("/complete", "busy") == "Bearer key" and service.seen["busy"] == 2
    assert post("/stream", "complete") == ["Grüezi", *TEXT.split()]
    assert post("/stream", "endless") == ["Grüezi"]
    assert post("/timeout") == "Request timed out."
    until(lambda: service.closed == 1 + service.seen["stall"], "closed connections")
    for size in 100_000, 1_000_000:
        body, now = json.dumps({"id": "evt_1", "text": "ä".ljust(size)}, ensure_ascii=False), int(time.time())
        sign = lambda text: hmac.digest(b"whsec_test", text.encode(), "sha256").hex()
        assert post("/stripe", body, signature=f"t={now},v1={sign(f'{now}.{body}')}") == "evt_1"
        assert "No signatures found" in post("/stripe", body, signature=f"t={now},v1={sign(body)}")
        assert [post("/github", body, signature=f"sha256={sign(text)}") for text in (body, "")] == [True, False]
    order = {"email": "ann@example.org", "site": "https://example.org/"}
    assert post("/zod", json.dumps(order)) == order | {"count": 1}
    assert post("/zod", json.dumps({"email": "ann", "site": "example", "count": 0.5})) == ["email", "site", "count"]
    first, second = post("/nanoid")
    assert first != second and re.fullmatch(r"[\w-]{21}", first)
    assert server.log() == []
