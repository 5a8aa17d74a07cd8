// Debian's Chromium, Firefox and WebKitGTK behind one interface. Playwright drives only its own builds of the last two.

import { spawn } from "node:child_process";
import { mkdtempSync, rmSync, symlinkSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { Builder, error } from "selenium-webdriver";
import { waitForServer } from "selenium-webdriver/http/util.js";
import { findFreePort } from "selenium-webdriver/net/portprober.js";

const STEP_MS = 60_000;
const LIFETIME = "5m";
const POLL_MS = 100;
const HEIGHT_PX = 800;
const SCREEN_WIDTH_PX = 1400;
/** About the width of the largest iPhone. */
const MIN_WEBKIT_WIDTH_PX = 460;
const CHROMIUM_FLAGS = ["--headless", "--no-sandbox", "--disable-gpu", "--disable-background-networking", "--disable-component-update"];

/** For each engine, the command of its driver, and its capabilities. */
const enginesFor = (locale) => ({
  chromium: [
    ["chromedriver"],
    { browserName: "chrome", "goog:chromeOptions": { args: [...CHROMIUM_FLAGS, `--accept-lang=${locale}`] } },
  ],
  firefox: [
    ["geckodriver", "--binary=/usr/bin/firefox-esr", "--websocket-port=0"],
    {
      browserName: "firefox",
      "moz:firefoxOptions": { args: ["--headless"], prefs: { "intl.accept_languages": locale } },
    },
  ],
  webkit: [
    ["xvfb-run", "--auto-servernum", `--server-args=-screen 0 ${SCREEN_WIDTH_PX}x1000x24`, "WebKitWebDriver"],
    { browserName: "MiniBrowser" },
  ],
});

/** Runs in the page. Returns the last match, also in the chat's shadow tree. Only file inputs may be hidden. */
function findInPage(selector, text) {
  const roots = [document, document.querySelector("althing-chat")?.shadowRoot];
  return roots.flatMap((root) => [...(root?.querySelectorAll(selector) ?? [])]).findLast((element) =>
    (element.type === "file" || element.checkVisibility()) && (element.ariaLabel ?? element.textContent).includes(text));
}

export class Engine {
  #process;
  #home = mkdtempSync(join(tmpdir(), "althing-browser-"));

  /** Starts a browser with an empty profile and a locale such as "de-DE". It accepts any certificate. */
  async start(name, locale = "en-US") {
    const [command, capabilities] = enginesFor(locale)[name];
    const port = await findFreePort();
    // WebKit takes its language from the name of the system's locale, which must exist. An alias is enough.
    const alias = `${locale.replace("-", "_")}.UTF-8`;
    symlinkSync("/usr/lib/locale/C.utf8", join(this.#home, alias));
    const env = { ...process.env, HOME: this.#home, TMPDIR: this.#home, LOCPATH: this.#home, LC_ALL: alias };
    // `timeout` passes a signal on to the browser and the X server, and ends them even if this script is killed.
    this.#process = spawn("timeout", [LIFETIME, ...command, `--port=${port}`], { env, detached: true, stdio: "ignore" });
    const url = `http://127.0.0.1:${port}`;
    await waitForServer(url, STEP_MS);
    this.driver = await new Builder().usingServer(url).withCapabilities({ ...capabilities, acceptInsecureCerts: true }).build();
    if (name === "firefox") await this.#switchToPopup();
  }

  /** Firefox's other windows are at least 500 px wide. */
  async #switchToPopup() {
    const first = await this.driver.getWindowHandle();
    await this.driver.executeScript(() => void open("about:blank", "_blank", "popup"));
    const findPopup = async () => (await this.driver.getAllWindowHandles()).find((handle) => handle !== first);
    await this.driver.switchTo().window(await this.until("the popup", findPopup));
  }

  /** Retries until the result is truthy, also if the page replaces or covers an element meanwhile. */
  until(what, attempt) {
    const transient = [error.StaleElementReferenceError, error.ElementClickInterceptedError];
    const retry = (problem) => (transient.some((type) => problem instanceof type) ? null : Promise.reject(problem));
    return this.driver.wait(() => attempt().catch(retry), STEP_MS, what, POLL_MS);
  }

  /** Waits for an element whose label or text contains `text`, and for `action` on it to return something truthy. */
  find(selector, text = "", action = (element) => element) {
    return this.until(`${selector} ${text}`, async () => {
      const element = await this.driver.executeScript(findInPage, selector, text);
      return element && action(element);
    });
  }

  click(selector, text) {
    return this.find(selector, text, (element) => element.click().then(() => true));
  }

  type(selector, ...keys) {
    return this.find(selector, "", (element) => element.sendKeys(...keys).then(() => true));
  }

  /** Sets the width of the page, as far as the browser's toolbar allows. */
  async resize(width) {
    // Without a window manager, X gives the focus to the window under the pointer, which rests in the screen's centre.
    await this.driver.manage().window().setRect({ x: (SCREEN_WIDTH_PX - width) / 2, y: 0, width, height: HEIGHT_PX });
    const hasWidth = (actual) => actual >= width && actual <= Math.max(width, MIN_WEBKIT_WIDTH_PX);
    await this.until(`a width of ${width} px`, () => this.driver.executeScript(() => innerWidth).then(hasWidth));
  }

  async end() {
    try {
      await this.driver?.quit();
    } finally {
      this.#process?.kill();
      rmSync(this.#home, { recursive: true, force: true, maxRetries: 10 });
    }
  }
}
