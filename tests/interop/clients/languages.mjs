// The web chat in each language, and the direction of a message's lines, in Chromium.
// Usage: node languages.mjs ALTHING NODE_AS_JSON

import assert from "node:assert/strict";
import { readdirSync, readFileSync } from "node:fs";
import { basename, join } from "node:path";
import { Team, button, inspect, message, open } from "./webchat.mjs";

const FOLDER = join(import.meta.dirname, "../../../server/web/page/languages");
const [althing, json] = process.argv.slice(2);
const team = await Team.start(althing, JSON.parse(json));
const [ANN, BEN] = [await team.addUser(1, "Ann"), await team.addUser(2, "Ben")];
await team.send(BEN, ANN, "English comes first here!\nשלום עולם?");
await team.send(BEN, ANN, "שלום עולם, מה שלומכם היום?\nSecond!");
const page = await team.logIn(await (await team.newDevice()).newPage(), ANN);

/** For each line, whether its last character is to the left of the one before it. */
const directionsOf = (text) => message(page, text).locator(".text").evaluate((element) => {
  element.normalize();
  const leftOf = (index) => {
    const range = new Range();
    range.setStart(element.firstChild, index);
    range.setEnd(element.firstChild, index + 1);
    return range.getBoundingClientRect().left;
  };
  return [...element.textContent.matchAll(/.$/gm)].map(({ index }) => (leftOf(index) < leftOf(index - 1) ? "rtl" : "ltr"));
});

async function eachLineHasItsOwnDirection() {
  await open(page, "Ben");
  assert.deepEqual(await directionsOf("English"), ["ltr", "rtl"]);
  assert.deepEqual(await directionsOf("Second"), ["rtl", "ltr"]);
}

async function eachLanguageFitsThePage() {
  for (const file of readdirSync(FOLDER)) {
    const [language, texts] = [basename(file, ".json"), JSON.parse(readFileSync(join(FOLDER, file), "utf8"))];
    const prefer = (value) => Object.defineProperty(navigator, "languages", { value, configurable: true });
    await page.addInitScript(prefer, ["zxx", language]);
    await page.reload();
    await open(page, "Ben");
    await page.getByText(texts["Messages that you send here are not end-to-end encrypted."]).waitFor();
    assert.equal(await page.locator("html").getAttribute("lang"), language);
    await inspect(page, `${language}-messages`);
    await button(page, texts.Details).click();
    await inspect(page, `${language}-details`);
  }
}

await team.run("languages", [eachLineHasItsOwnDirection, eachLanguageFitsThePage]);
