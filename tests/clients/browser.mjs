// Converse in Chromium, for the tests that use it.

import { X509Certificate, createHash } from "node:crypto";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { chromium } from "playwright-core";
import { DOMAIN } from "./person.mjs";

const STEP_MS = 30_000;
// Of each line of the page's log, so much is kept.
const LINE = 500;
const DIST = join(import.meta.dirname, "node_modules/converse.js/dist");
// A page of the domain itself: its origin is allowed without a word in the configuration.
const PAGE = `http://${DOMAIN}/`;

const html = (settings) => `<!doctype html><html lang="en"><head><meta charset="utf-8"><title>chat</title>
<link rel="stylesheet" href="/dist/converse.min.css"></head>
<body class="converse-fullscreen"><div id="conversejs-bg"></div>
<script type="module" src="/dist/converse.min.js"></script>
<script type="module">
converse.plugins.add("tests", { initialize() { window.api = this._converse.api; } });
converse.initialize({ whitelisted_plugins: ["tests"],
  view_mode: "fullscreen", discover_connection_methods: true, assets_path: "/dist/", i18n: "en",
  allow_registration: false, auto_reconnect: false, play_sounds: false, show_desktop_notifications: false,
  loglevel: "debug", muc_domain: "none.invalid", ...${JSON.stringify(settings)},
});</script></body></html>`;

/** A browser with a profile of its own, for which the domain is at one node. */
export class Browser {
  #profile = mkdtempSync(join(tmpdir(), "althing-chromium-"));
  #context;
  #said = [];
  /** Addresses of the WebSockets, and answers to requests as `STATUS URL`. */
  sockets = [];
  answered = [];
  /** Everything that the page has sent by WebSocket. */
  sent = [];

  /**
   * Starts it. Of all certificates that no authority has signed, it trusts the one in the file `certificate`. `device` has
   * options of Playwright, such as the size of the screen.
   */
  static async start({ address, webTls, certificate }, device = {}) {
    const browser = new Browser();
    const key = new X509Certificate(readFileSync(certificate)).publicKey.export({ type: "spki", format: "der" });
    const pin = createHash("sha256").update(key).digest("base64");
    browser.#context = await chromium.launchPersistentContext(browser.#profile, {
      executablePath: process.env.CHROMIUM ?? "/usr/bin/chromium",
      headless: true,
      viewport: { width: 1200, height: 800 },
      ...device,
      args: [
        "--no-sandbox", "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking",
        "--disable-component-update", "--disable-sync", `--ignore-certificate-errors-spki-list=${pin}`,
        // A page that is not fetched from a network counts as public, and may not reach loopback.
        "--disable-features=LocalNetworkAccessChecks",
        // Clients ask https://DOMAIN/ for host-meta, and take the port from there.
        `--host-resolver-rules=MAP ${DOMAIN}:443 ${address}:${webTls},MAP ${DOMAIN}:${webTls} ${address}:${webTls},` +
          "MAP * ~NOTFOUND",
      ],
    });
    return browser;
  }

  newPage() {
    return this.#context.newPage();
  }

  /** Opens Converse and logs in by its form. */
  async login(user, password, settings = {}) {
    const page = await this.#context.newPage();
    this.page = page;
    page.setDefaultTimeout(STEP_MS);
    page.on("console", (message) => this.#said.push(message.text().slice(0, LINE)));
    page.on("pageerror", (error) => this.#said.push(String(error)));
    page.on("response", (response) => this.answered.push(`${response.status()} ${response.url()}`));
    page.on("websocket", (socket) => {
      this.sockets.push(socket.url());
      socket.on("framesent", ({ payload }) => this.sent.push(String(payload)));
    });
    await page.route(`${PAGE}**`, (route) => {
      const { pathname } = new URL(route.request().url());
      if (pathname === "/") return route.fulfill({ body: html(settings), contentType: "text/html" });
      return route.fulfill({ path: join(DIST, pathname.replace("/dist/", "")) });
    });
    await page.goto(PAGE);
    await page.fill("input[name=jid]", `${user}@${DOMAIN}`);
    await page.fill("input[name=password]", password);
    await page.click("input[type=submit], button[type=submit]");
    await page.locator("converse-user-profile").first().waitFor();
    return page;
  }

  /** Logs out. A page that is only closed may come back: its stream could be resumed (XEP-0198). */
  logout() {
    return this.page.evaluate(() => window.api.user.logout());
  }

  /** Stores what the page shows, and returns the end of its log. */
  async report(screenshot) {
    await this.page?.screenshot({ path: screenshot }).catch(() => {});
    return `the page said:\n${this.#said.slice(-40).join("\n")}\nthe screen is in ${screenshot}`;
  }

  async end() {
    await this.#context.close();
    rmSync(this.#profile, { recursive: true, force: true });
  }
}
