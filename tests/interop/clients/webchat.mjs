// What the tests of the web chat share: locators, the check of layout and accessibility, and a team on one node.

import assert from "node:assert/strict";
import { join } from "node:path";
import axe from "axe-core";
import { Browser } from "./browser.mjs";
import { DOMAIN } from "./person.mjs";
import { MARKUP, PASSWORD, Site } from "./site.mjs";

export { MARKUP, PASSWORD };
export const [WIDE, PHONE] = [{ width: 1440, height: 720 }, { width: 340, height: 680 }];
const STEP_MS = 30_000;

export const problems = [];
export const fail = (error) => problems.push(String(error.stack ?? error));

export const button = (scope, name) => scope.getByRole("button", { name, exact: true });
export const input = (scope) => scope.getByRole("textbox", { name: "Message", exact: true });
export const message = (scope, text) => scope.locator(".messages li").filter({ hasText: text }).last();
export const chatRow = (scope, text) => scope.locator("nav .row").filter({ hasText: text });
export const open = (page, title) => page.locator("nav .row").filter({ has: page.getByText(title, { exact: true }) }).click();

export async function say(scope, text) {
  await input(scope).fill(text);
  await input(scope).press("Enter");
}

export async function act(row, action) {
  await row.focus();
  await button(row, action).click();
}

/** Presses a dialog's button, and waits until that dialog has closed. */
export async function confirm(page, label) {
  const pressed = button(page.getByRole("dialog").last(), label);
  const handle = await pressed.elementHandle();
  await pressed.click();
  await handle.waitForElementState("hidden");
}

/** Headless Chromium gives the focus to all pages, so this reports a change itself. */
export const setFocus = (page, isFocused) => page.evaluate((has) => {
  document.hasFocus = () => has;
  dispatchEvent(new Event(has ? "focus" : "blur"));
}, isFocused);

/** Checks the page as a light desktop and as a dark phone. SCREENSHOTS names a folder that keeps the pictures. */
export async function inspect(page, name) {
  assert.equal(await page.locator(".markup").count(), 0, `${name} has the markup of a user`);
  if (!(await page.evaluate(() => "axe" in window))) await page.evaluate(axe.source);
  for (const [viewport, colorScheme] of [[PHONE, "dark"], [WIDE, "light"]]) {
    await page.setViewportSize(viewport);
    await page.emulateMedia({ colorScheme });
    const where = `${name}-${colorScheme}`;
    const overflows = (boxes) => boxes.some((box) => box.scrollWidth > box.clientWidth);
    if (await page.locator("html, .panes, .messages, .chats, dialog").evaluateAll(overflows)) fail(`${where} is too wide`);
    if (process.env.SCREENSHOTS) await page.screenshot({ path: join(process.env.SCREENSHOTS, `chat-${where}.png`), caret: "initial" });
    const { violations } = await page.evaluate(() => window.axe.run({ resultTypes: ["violations"], preload: false }));
    for (const { id, nodes } of violations.filter(({ impact }) => ["serious", "critical"].includes(impact))) {
      fail(`${where}: ${id}: ${nodes[0].html.slice(0, 200)}`);
    }
  }
}

/** A node with the HTTP API, and a browser that reaches only this node. */
export class Team extends Site {
  #browser;
  #contexts = [];

  static async start(althing, node) {
    const team = new Team(althing, node);
    team.#browser = await Browser.start(node);
    team.url = `https://${DOMAIN}:${node.webTls}/chat/`;
    return team;
  }

  /** A browser profile in which a script's dialog, an exception or a violation of the policy fails the test. */
  async newDevice() {
    const context = await this.#browser.newContext({ viewport: WIDE, reducedMotion: "reduce" });
    context.setDefaultTimeout(STEP_MS);
    context.on("weberror", (error) => fail(error.error()));
    context.on("console", (line) => line.text().includes("Content Security") && fail(line.text()));
    context.on("dialog", (dialog) => {
      fail(`a script has opened a dialog (${dialog.type()})`);
      return dialog.accept();
    });
    this.#contexts.push(context);
    return context;
  }

  async logIn(page, user, password = PASSWORD) {
    if (page.url() !== this.url) await page.goto(this.url);
    await page.getByLabel("User name").fill(user);
    await page.getByLabel("Password").fill(password);
    await page.keyboard.press("Enter");
    await page.getByRole("navigation").waitFor();
    return page;
  }

  /** Runs the steps, prints the problems, and ends the process. */
  async run(name, steps) {
    try {
      for (const step of steps) await step();
    } catch (error) {
      fail(error);
      for (const [index, page] of this.#contexts.flatMap((context) => context.pages()).entries()) {
        const path = join(import.meta.dirname, `${name}-${index}.png`);
        await page.screenshot({ path }).then(() => fail(`a screen is in ${path}`), fail);
      }
    }
    await this.#browser.end();
    console.log(problems.length > 0 ? problems.join("\n") : `${name}: ${steps.length} steps in the web chat are fine`);
    process.exit(problems.length > 0 ? 1 : 0);
  }
}
