// What the tests in Chromium, Firefox and WebKit share: the browser, an app's user, and the checks of a page.
// Their arguments: chromium|firefox|webkit ALTHING NODE USER PASSWORD   (the user is in xmpp.admins)
// SCREENSHOTS names a folder that keeps the pictures. BROWSER_LOCALE replaces de-DE.

import assert from "node:assert/strict";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import axe from "axe-core";
import { XmppJs } from "./person.mjs";
import { Site } from "./site.mjs";
import { Engine } from "./webdriver.mjs";

export const [name, althing, described, admin, adminPassword] = process.argv.slice(2);
export const node = JSON.parse(described);
export const ORIGIN = `https://${node.address}:${node.webTls}`;
export const PICTURE = join(import.meta.dirname, "../../../docs/images/console.png");
const WIDTHS = { wide: 1200, phone: 360 };
const LOCALE = process.env.BROWSER_LOCALE ?? "de-DE";
const LANGUAGE = new Intl.Locale(LOCALE).language;
const CATALOGUE = join(import.meta.dirname, `../../../server/web/page/languages/${LANGUAGE}.json`);
export const ISOLATED = "isolated.test";

const texts = LANGUAGE === "en" ? null : JSON.parse(readFileSync(CATALOGUE, "utf8"));
export const t = (text) => (texts ? (texts[text] ?? assert.fail(`no translation of "${text}"`)) : text);

const problems = [];
export const fail = (error) => problems.push(String(error.stack ?? error));
export const site = new Site(althing, node);
export const browser = new Engine();
export const friend = new XmppJs(`xmpp://${node.address}:${node.c2s}`, admin, adminPassword, fail);
export const evaluate = (script, ...values) => browser.driver.executeScript(script, ...values);
const screenshot = async (path) => writeFileSync(path, await browser.driver.takeScreenshot(), "base64");

/** Records the page's exceptions and policy violations from now on. WebDriver cannot do that while the page loads. */
export const watch = () => evaluate(() => {
  window.problems = [];
  addEventListener("error", ({ message }) => message.includes("ResizeObserver") || window.problems.push(message));
  addEventListener("unhandledrejection", ({ reason }) => window.problems.push(String(reason)));
  addEventListener("securitypolicyviolation", ({ blockedURI }) => window.problems.push(`blocked: ${blockedURI}`));
});

/** The page must have its styles, fit these widths, and have recorded no problem. */
export async function inspect(page, sizes = ["wide", "phone"]) {
  for (const size of sizes) {
    const width = WIDTHS[size];
    await browser.resize(width);
    await browser.until(`${page} fits ${width} px`, () => evaluate(() => {
      const parts = document.querySelector("althing-chat")?.shadowRoot.querySelectorAll(".panes, .messages, .chats, dialog") ?? [];
      return [document.documentElement, ...parts].every((box) => box.scrollWidth <= box.clientWidth);
    }));
    if (process.env.SCREENSHOTS) await screenshot(join(process.env.SCREENSHOTS, `${name}-${page}-${size}.png`));
  }
  const backgrounds = await evaluate(() => [document.documentElement, document.body].map((box) => getComputedStyle(box).backgroundColor));
  assert.ok(backgrounds.some((colour) => colour.startsWith("rgb(")), `${page} has no styles`);
  assert.deepEqual(await evaluate(() => window.problems?.splice(0) ?? []), [], page);
}

/** A user's page must also be in their language, be accessible, and show nothing that it should not. */
export async function audit(page, sizes = ["phone"]) {
  await inspect(page, sizes);
  const { language, hasMarkup, html, hasAxe } = await evaluate(() => {
    const root = document.querySelector("althing-chat")?.shadowRoot ?? document.body;
    const hasMarkup = root.querySelector(".markup") !== null;
    return { language: document.documentElement.lang, hasMarkup, html: root.innerHTML, hasAxe: "axe" in window };
  });
  assert.equal(language, LANGUAGE, page);
  assert.ok(!hasMarkup, `${page} has the markup of a user`);
  assert.ok(!html.includes(ISOLATED), `${page} shows the isolated domain`);
  if (!hasAxe) await evaluate(axe.source);
  const violations = await evaluate(async () => {
    const results = await window.axe.run({ resultTypes: ["violations"], preload: false });
    const serious = results.violations.filter(({ impact }) => ["serious", "critical"].includes(impact));
    return serious.map(({ id, nodes }) => `${id}: ${nodes[0].html}`);
  });
  for (const violation of violations) fail(`${page}: ${violation}`);
}

/** Runs the steps in the browser, prints the problems or else the verdict, and ends the process. */
export async function runTour(verdict, steps) {
  try {
    await browser.start(name, LOCALE);
    await friend.arrive();
    await steps();
    await friend.leave();
  } catch (error) {
    fail(error);
    const path = join(import.meta.dirname, `${name}.png`);
    if (browser.driver) await screenshot(path).then(() => fail(`the screen is in ${path}`), fail);
  }
  await browser.end().catch(fail);
  console.log(problems.join("\n") || `${name}: ${verdict}`);
  process.exit(problems.length > 0 ? 1 : 0);
}
