// The page's texts in the browser's language. A catalogue in languages/ maps each English text to its translation.

/** @typedef {Record<string, string | Partial<Record<Intl.LDMLPluralRule, string>>>} Catalogue */

/** English needs only the texts that depend on a count. @type {Catalogue} */
export const ENGLISH = {
  "{names} typing…": { one: "{names} is typing…", other: "{names} are typing…" },
};

const LOAD_TIMEOUT_MS = 5_000;
const RIGHT_TO_LEFT = /[\u0590-\u08FF\u200F\uFB1D-\uFDFF\uFE70-\uFEFC\u{10800}-\u{10FFF}\u{1E800}-\u{1EFFF}]/u;
/** The characters that open or close a direction (UAX #9 §2.1 to §2.5). Captures the output of `isolate`. */
const DIRECTIONS = /(\u2068[^\u2029-\u202E\u2066-\u2069]*\u2069)|[\u2029-\u202E\u2066-\u2069]/g;

/** The language of the texts, such as "de". */
export let language = "en";
/** The locale of dates and numbers, such as "de-CH". Undefined is the browser's default. @type {string | undefined} */
export let locale;
let catalogue = ENGLISH;

/** Switches to the first of `tags` that has a catalogue, or else to English. @param {readonly string[]} tags */
export async function chooseLanguage(tags) {
  const signal = AbortSignal.timeout(LOAD_TIMEOUT_MS);
  [language, locale, catalogue] = ["en", undefined, ENGLISH];
  for (const tag of tags) {
    try {
      const name = new Intl.Locale(tag).language;
      // Vite's development server moves a package's scripts to its cache, but not the other files.
      const url = new URL(`./languages/${name}.json`, import.meta.url).href.replace("/.vite/deps/", "/althing/page/");
      const response = name === "en" ? null : await fetch(url, { signal });
      if (response && !response.ok) continue;
      [language, locale, catalogue] = [name, tag, response ? await response.json() : ENGLISH];
      return;
    } catch {
      // The tag is malformed, such as WebKit's "C", or the request failed, which the browser logs.
    }
  }
}

/** Resolves when the browser's language has loaded. It never rejects. */
export const ready = chooseLanguage((globalThis.document && globalThis.navigator?.languages) ?? []);

/** Removes the characters with which a text could break out of its isolation. @param {string} text */
export const withoutOverrides = (text) => text.replace(DIRECTIONS, "$1");

/** Keeps a name from reordering the text around it, as `<bdi>` does. @param {string} name */
export function isolate(name) {
  const plain = withoutOverrides(name);
  return RIGHT_TO_LEFT.test(plain) ? `\u2068${plain}\u2069` : plain;
}

/** Joins names, as in "Ann, Ben, and Cy". @param {readonly string[]} names */
export const listOf = (names) => new Intl.ListFormat(locale ?? language).format(names.map(isolate));

/**
 * Translates a text, and fills in its placeholders. A `count` selects the plural form.
 * @param {string} text The English text, as one literal.
 * @param {Record<string, string | number>} [values]
 */
export function t(text, values = {}) {
  const entry = catalogue[text] ?? text;
  const form = typeof entry === "string" ? entry : entry[new Intl.PluralRules(language).select(Number(values.count))];
  return (form ?? text).replace(/\{(\w+)\}/g, (placeholder, name) => {
    const value = values[name] ?? placeholder;
    return typeof value === "number" ? value.toLocaleString(locale) : isolate(value);
  });
}
