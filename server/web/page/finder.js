// An input for a name or address. It lists the matching contacts, and the people and groups that the server finds.

import { avatar, fill, h, update, useArrowKeys } from "./dom.js";
import { t } from "./language.js";
import { hasWordStart } from "./mentions.js";
import { codeOf, explain, toAddress, toConversation } from "./text.js";

/** @import { FoundGroup, Person } from "../althing.js" */

/** The server limits searches, so they wait for a pause in typing. */
const PAUSE_MS = 400;
const MAX_ROWS = 50;

/** @param {unknown} error */
function explainSearch(error) {
  if (codeOf(error) === "resource-constraint") return t("Too many searches. Wait a minute, or enter the address.");
  const isOff = ["service-unavailable", "forbidden", "bad-request"].includes(codeOf(error));
  return isOff ? t("User search is not available. Enter the exact user name or address.") : explain(error);
}

/**
 * Selecting a result submits the surrounding form.
 * @param {import("./element.js").App} app @param {string} label
 */
export function addressField({ chat, isManaged }, label, { value = "", withGroups = false } = {}) {
  const verbatim = { autocapitalize: "none", autocomplete: "off", spellcheck: "false" };
  const input = h("input", { ...verbatim, value, required: true, dir: "auto", input: () => schedule(PAUSE_MS) });
  const status = h("small", { role: "status" });
  const results = h("div", { class: "found", tabindex: "-1" });
  const element = h("div", {}, h("label", {}, label, input), results, status);
  let timer = 0;

  /** Names are not unique, so a person's detail is the address. @param {Person | FoundGroup} found */
  function toRow(found) {
    const click = () => {
      input.value = found.id;
      input.form?.querySelector("button.primary")?.dispatchEvent(new MouseEvent("click"));
    };
    const [face, name, detail] = "name" in found
      ? [found, found.name, found.id]
      : [toConversation(chat, found.id), found.title, found.description];
    return face && h("li", {}, h("button", { type: "button", class: "row", title: found.id, click },
      avatar(face), h("b", { class: "line" }, name), h("span", { class: "line preview" }, detail),
    ));
  }

  /** @param {string} text @param {Person[]} found @param {FoundGroup[]} groups */
  function render(text, found, groups) {
    const contacts = text ? chat.contacts.filter(({ id, name }) => hasWordStart(`${name} ${id}`, text)) : [];
    const people = [...new Map([...contacts, ...found].map((it) => [it.id, { picture: null, ...it }])).values()];
    const list = (title = "", /** @type {(Person | FoundGroup)[]} */ rows) => rows.length > 0
      && h("div", {}, h("small", {}, title), h("ul", { "aria-label": title }, ...rows.slice(0, MAX_ROWS).map(toRow)));
    const ids = [...people, ...groups].map(({ id }) => id);
    update(results, ids, () => [list(t("People"), people), list(t("Groups"), groups)]);
  }

  /** @param {string} text */
  async function search(text) {
    const started = timer;
    let problem = "";
    const fail = (/** @type {unknown} */ error) => void (problem = explainSearch(error));
    const [people, groups] =
      await Promise.all([chat.findPeople(text).catch(fail), withGroups ? chat.findGroups(text).catch(fail) : []]);
    if (started !== timer) return;
    render(text, people ?? [], groups ?? []);
    fill(status, problem || (text && !results.firstChild && t("Nothing found. Try the exact user name or address.")));
  }

  /** @param {number} delay */
  function schedule(delay) {
    const text = input.value.trim().replace(/^@/, "");
    const isSearch = !isManaged && !text.includes("@");
    clearTimeout(timer);
    timer = setTimeout(() => isSearch && input.isConnected && search(text), delay);
    render(text, [], []);
    fill(status, isSearch && text && t("Searching…"));
  }

  useArrowKeys(element, "input, button");
  schedule(0);
  return { input, element, read: () => toAddress(input.value.replace(/^@/, ""), chat.user) };
}
