// The output of `npm pack` in a fresh Vite project with TypeScript.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { gzipSync } from "node:zlib";
import { ANN, BEN, Server } from "./server.js";

const ROOT = join(import.meta.dirname, "..");
const MAX_GZIPPED_BYTES = 35_000;
const PROJECT = {
  "package.json": `{ "private": true, "type": "module" }`,
  "index.html": `<script type="module" src="/main.ts"></script>`,
  "element.js": `import "althing/element";`,
  "types.ts": `import "althing/element";
    const element = document.createElement("althing-chat");
    element.addEventListener("unread", ({ detail }) => detail.toFixed() + element.chat?.user);`,
  "main.ts": `import { connect, type Message } from "althing";
    async function greet(): Promise<Message> {
      const chat = await connect({ url: "ws://up", user: "${ANN}", token: async () => "secret" });
      return chat.conversation("${BEN}").send("Hello").finally(() => chat.close());
    }
    Object.assign(globalThis, { greet });`,
};

test("the package has the server's version", () => {
  const { version } = JSON.parse(readFileSync(join(ROOT, "package.json")));
  assert.ok(readFileSync(join(ROOT, "../../Cargo.toml"), "utf8").includes(`\nversion = "${version}"`));
});

test("the package installs and has types, and its bundle is small and chats", async (t) => {
  const root = mkdtempSync(join(tmpdir(), "althing-vite-"));
  t.after(() => rmSync(root, { recursive: true }));
  for (const [name, text] of Object.entries(PROJECT)) writeFileSync(join(root, name), text);
  const run = (program, ...words) => execFileSync(program, words, { cwd: root, encoding: "utf8" }).trim();
  run("npm", "install", "--offline", "--no-audit", `./${run("npm", "pack", "--silent", ROOT)}`);
  run(join(ROOT, "node_modules/.bin/tsc"), ..."--strict --noEmit --skipDefaultLibCheck --target es2022 --module preserve main.ts types.ts".split(" "));
  // A framework that renders on the server imports the element there.
  run("node", "element.js");

  const { build } = await import("vite");
  // The polyfill needs a document.
  const { output } = await build({ root, logLevel: "warn", build: { modulePreload: { polyfill: false } } });
  const bundle = output.find((file) => file.isEntry);
  const size = gzipSync(bundle.code).length;
  t.diagnostic(`${size} bytes, minified and gzipped`);
  assert.ok(size < MAX_GZIPPED_BYTES, `${size} bytes`);
  const server = new Server();
  await import(join(root, "dist", bundle.fileName));
  assert.equal((await globalThis.greet()).id, server.archives[ANN][0].id);

  const element = await build({ root, logLevel: "warn", build: { rollupOptions: { input: join(root, "element.js") } } });
  assert.match(element.output[0].code, /customElements\.define/);
  assert.ok(element.output.some((file) => file.fileName.endsWith(".css")));
  assert.ok(element.output.some((file) => /\bde-.*\.json$/.test(file.fileName)), "the catalogues are bundled");
});
