// Converse in Chromium, for the tests that use it.

import { X509Certificate, createHash } from "node:crypto";
import { readFileSync } from "node:fs";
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

/** A browser for which the domain is at one node. */
export class Browser {
  #chromium;
  #said = [];
  /** Addresses of the WebSockets, and answers to requests as `STATUS URL`. */
  sockets = [];
  answered = [];
  /** Everything that the page has sent by WebSocket. */
  sent = [];

  /** Starts it. It also trusts the certificate in the file `certificate`. `rules` precede the usual host resolver rules. */
  static async start({ address, webTls, certificate, rules = [] }) {
    const browser = new Browser();
    const key = new X509Certificate(readFileSync(certificate)).publicKey.export({ type: "spki", format: "der" });
    const pin = createHash("sha256").update(key).digest("base64");
    browser.#chromium = await chromium.launch({
      executablePath: process.env.CHROMIUM ?? "/usr/bin/chromium",
      headless: true,
      args: [
        "--no-sandbox", "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking",
        "--disable-component-update", "--disable-sync", `--ignore-certificate-errors-spki-list=${pin}`,
        // A page that is not fetched from a network counts as public, and may not reach loopback.
        "--disable-features=LocalNetworkAccessChecks",
        // Clients ask https://DOMAIN/ for host-meta, and take the port from there.
        `--host-resolver-rules=${[...rules, ...[443, webTls].map((port) => `MAP ${DOMAIN}:${port} ${address}:${webTls}`)]},` +
          "MAP * ~NOTFOUND",
      ],
    });
    return browser;
  }

  /** A page with storage of its own. `device` has options of Playwright, such as the size of the screen. */
  newPage(device = {}) {
    return this.#chromium.newPage({ viewport: { width: 1200, height: 800 }, ...device });
  }

  /** A profile whose pages share their storage. */
  newContext(device) {
    return this.#chromium.newContext(device);
  }

  /** Opens Converse and logs in by its form. */
  async login(user, password, settings = {}) {
    const page = await this.newPage();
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

  /** Opens the chat with a contact who is online, and exchanges a message each way. Returns the address of the page. */
  async chat(friend) {
    const { page } = this;
    const contact = page.locator(`li.current-xmpp-contact.online a[data-jid="${friend.bare}"]`);
    await contact.click();
    const box = page.locator("textarea.chat-textarea");
    await box.fill("Hello from Converse");
    await box.press("Enter");
    const heard = await friend.message();
    if (heard.body !== "Hello from Converse") throw new Error(`another message: ${JSON.stringify(heard)}`);
    await friend.send("message", { to: heard.from, type: "chat" }, { body: "And a good day to you <&>" });
    await page.locator(".chat-msg__text", { hasText: "And a good day to you <&>" }).waitFor();
    await page.locator(".chat-msg__text", { hasText: "Hello from Converse" }).waitFor();
    return heard.from;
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

  end() {
    return this.#chromium.close();
  }
}
