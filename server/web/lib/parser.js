// Parses XML, because Node and workers have no DOMParser. The server sends well-formed XML, no DTDs (RFC 6120 §11).

const TOKENS =
  /<!\[CDATA\[(.*?)]]>|<\/[^>]*>|<([^\s/>?!]+)((?:\s+[^\s=]+\s*=\s*(?:"[^"]*"|'[^']*'))*)\s*(\/?)>|([^<]+)/gs;
const ATTRIBUTES = /([^\s=]+)\s*=\s*(?:"([^"]*)"|'([^']*)')/g;
/** @type {Record<string, string>} */
const ENTITIES = { amp: "&", apos: "'", gt: ">", lt: "<", quot: '"' };

/** @param {string} text */
const unescape = (text) =>
  text.replace(/&(?:#(x?)(\w+)|(\w+));/g, (_, hex, code, name) =>
    ENTITIES[name] ?? String.fromCodePoint(parseInt(code, hex ? 16 : 10)));

/** The parts of the DOM's `Element` that the library reads. */
export class Element {
  /** @type {(Element | string)[]} */
  nodes = [];
  /** @type {Element[]} */
  children = [];

  /** @param {string} name @param {Map<string, string>} attributes @param {Element} [parent] */
  constructor(name, attributes, parent) {
    const colon = name.indexOf(":");
    this.attributes = attributes;
    this.parent = parent;
    this.localName = name.slice(colon + 1);
    this.namespaceURI = this.findDeclaration(colon < 0 ? "xmlns" : `xmlns:${name.slice(0, colon)}`);
  }

  /** @param {string} name an `xmlns` attribute @returns {string} */
  findDeclaration(name) {
    return this.attributes.get(name) ?? this.parent?.findDeclaration(name) ?? "";
  }

  /** @param {string} name */
  getAttribute(name) {
    return this.attributes.get(name);
  }

  /** @returns {string} */
  get textContent() {
    return this.nodes.map((node) => (typeof node === "string" ? node : node.textContent)).join("");
  }
}

/** @param {string} text */
export function parse(text) {
  const document = new Element("", new Map());
  let parent = document;
  for (const [, verbatim, name, attributes = "", isEmpty, escaped] of text.matchAll(TOKENS)) {
    if (name) {
      const values = new Map(Array.from(attributes.matchAll(ATTRIBUTES), ([, key = "", double, single]) =>
        [key, unescape(double ?? single ?? "")]));
      const element = new Element(name, values, parent);
      parent.nodes.push(element);
      parent.children.push(element);
      if (!isEmpty) parent = element;
    } else if (escaped || verbatim !== undefined) {
      parent.nodes.push(verbatim ?? unescape(escaped ?? ""));
    } else {
      parent = parent.parent ?? document;
    }
  }
  return document.children[0] ?? document;
}
