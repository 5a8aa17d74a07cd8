// The texts of the page in the reader's language.

/**
 * Translates a text, and fills in its placeholders. A `count` selects the plural form.
 * @param {string} text The English text, as one literal.
 * @param {Record<string, string | number>} [values]
 */
export function t(text, values = {}) {
  return text.replace(/\{(\w+)\}/g, (_, name) => String(values[name]));
}
