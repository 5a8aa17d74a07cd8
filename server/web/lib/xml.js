// Writes XML with templates that escape their values, and reads parsed elements.

import { ChatError } from "./util.js";

/** @import { Element } from "./parser.js" */

export const NS = {
  bind: "urn:ietf:params:xml:ns:xmpp-bind",
  blocking: "urn:xmpp:blocking",
  bookmarks: "urn:xmpp:bookmarks:1",
  caps: "http://jabber.org/protocol/caps",
  carbons: "urn:xmpp:carbons:2",
  client: "jabber:client",
  commands: "urn:althing:commands:0",
  correction: "urn:xmpp:message-correct:0",
  delay: "urn:xmpp:delay",
  details: "urn:althing:inbox",
  displayed: "urn:xmpp:mds:displayed:0",
  fallback: "urn:xmpp:fallback:0",
  fast: "urn:xmpp:fast:0",
  forward: "urn:xmpp:forward:0",
  framing: "urn:ietf:params:xml:ns:xmpp-framing",
  hints: "urn:xmpp:hints",
  ids: "urn:xmpp:sid:0",
  inbox: "urn:xmpp:inbox:1",
  info: "http://jabber.org/protocol/disco#info",
  invitation: "jabber:x:conference",
  items: "http://jabber.org/protocol/disco#items",
  json: "urn:xmpp:json:0",
  mam: "urn:xmpp:mam:2",
  markers: "urn:xmpp:chat-markers:0",
  members: "urn:althing:members:0",
  moderation: "urn:xmpp:message-moderate:1",
  muc: "http://jabber.org/protocol/muc",
  mucUser: "http://jabber.org/protocol/muc#user",
  nick: "http://jabber.org/protocol/nick",
  notify: "urn:althing:notify:0",
  occupant: "urn:xmpp:occupant-id:0",
  oob: "jabber:x:oob",
  pubsub: "http://jabber.org/protocol/pubsub",
  push: "urn:xmpp:push:0",
  rai: "urn:xmpp:rai:0",
  reactions: "urn:xmpp:reactions:0",
  reference: "urn:xmpp:reference:0",
  register: "jabber:iq:register",
  reply: "urn:xmpp:reply:0",
  reporting: "urn:xmpp:reporting:1",
  retraction: "urn:xmpp:message-retract:1",
  roster: "jabber:iq:roster",
  rsm: "http://jabber.org/protocol/rsm",
  sasl: "urn:ietf:params:xml:ns:xmpp-sasl",
  sasl2: "urn:xmpp:sasl:2",
  sm: "urn:xmpp:sm:3",
  states: "http://jabber.org/protocol/chatstates",
  stream: "http://etherx.jabber.org/streams",
  styling: "urn:xmpp:styling:0",
  upload: "urn:xmpp:http:upload:0",
  uploadDeletion: "urn:althing:upload:0",
  vcard: "vcard-temp",
  voice: "urn:althing:voice:0",
  webPush: "urn:althing:web-push:0",
};

/** Markup that needs no more escaping. */
export class Xml {
  /** @param {string} text */
  constructor(text) {
    this.text = text;
  }
}

/** @typedef {Xml | string | number | false | null | undefined} Value */

/** @param {Value | Value[]} value @returns {string} */
function escape(value) {
  if (value instanceof Xml) return value.text;
  if (Array.isArray(value)) return value.map(escape).join("");
  // A character that XML forbids would end the stream, and again after each resend.
  return String(value === false ? "" : (value ?? ""))
    .replace(/[^\t\n\r\x20-\ud7ff\ue000-\ufffd\u{10000}-\u{10ffff}]/gu, "\ufffd")
    .replace(/[<>&"'\r]/g, (character) => `&#${character.charCodeAt(0)};`);
}

/** Drops line breaks and indentation. @param {TemplateStringsArray} parts @param {(Value | Value[])[]} values */
export const xml = (parts, ...values) =>
  new Xml(parts.map((part, index) => part.replace(/\n */g, "") + escape(values[index])).join(""));

/** @param {string} name @param {Record<string, Value>} attributes @param {Value | Value[]} [content] */
export function stanza(name, attributes, content) {
  const written = Object.entries(attributes).map(([key, value]) => value && xml` ${key}="${value}"`);
  return xml`<${name} xmlns="${NS.client}"${written}>${content}</${name}>`;
}

/**
 * A submitted form (XEP-0004) of the defined fields.
 * @param {string} type @param {Record<string, Value | Value[]>} fields
 */
export function form(type, fields) {
  const written = Object.entries(fields).map(([name, values]) => values !== undefined
    && xml`<field var="${name}">${[values].flat().map((value) => xml`<value>${value}</value>`)}</field>`);
  return xml`<x xmlns="jabber:x:data" type="submit">
    <field var="FORM_TYPE" type="hidden"><value>${type}</value></field>${written}</x>`;
}

/** Publishes a private item (XEP-0223). @param {string} node @param {string} id @param {Xml} payload */
export function privateItem(node, id, payload) {
  const options = form(`${NS.pubsub}#publish-options`, {
    "pubsub#persist_items": "true",
    "pubsub#access_model": "whitelist",
    "pubsub#max_items": "max",
    "pubsub#send_last_published_item": "never",
  });
  return xml`<pubsub xmlns="${NS.pubsub}"><publish node="${node}"><item id="${id}">${payload}</item></publish>
    <publish-options>${options}</publish-options></pubsub>`;
}

/** Writes a parsed element. @param {Element} element @param {Xml} [content] @returns {Xml} */
export function copy(element, content) {
  const attributes = new Map(element.attributes).set("xmlns", element.namespaceURI);
  for (const name of element.attributes.keys()) {
    const prefix = /^(?!xml:|xmlns:)(.+):/.exec(name)?.[1];
    if (prefix) attributes.set(`xmlns:${prefix}`, element.findDeclaration(`xmlns:${prefix}`));
  }
  const written = Array.from(attributes, ([name, value]) =>
    new Xml(` ${name}="${escape(value).replaceAll("\n", "&#10;")}"`));
  const nodes = content ?? element.nodes.map((node) => (typeof node === "string" ? node : copy(node)));
  return xml`<${element.localName}${written}>${nodes}</${element.localName}>`;
}

/**
 * The direct children with this name and namespace, by default the parent's. `*` matches any.
 * @param {Element | undefined} parent @param {string} name @param {string} [namespace]
 */
export const children = (parent, name, namespace = parent?.namespaceURI) =>
  Array.from(parent?.children ?? []).filter(
    (it) => (name === "*" || it.localName === name) && (namespace === "*" || it.namespaceURI === namespace),
  );

/** @param {Element | undefined} parent @param {string} name @param {string} [namespace] */
export const child = (parent, name, namespace) => children(parent, name, namespace)[0];
/** @param {Element | undefined} element @param {string} name */
export const attr = (element, name) => element?.getAttribute(name) ?? "";
/** @param {Element | undefined} element */
export const text = (element) => element?.textContent ?? "";

/** Reads a stream error, a SASL failure or a stanza's `<error/>`. @param {Element | undefined} error */
export function readError(error) {
  const condition = children(error, "*", "*").find((it) => it.localName !== "text");
  return new ChatError(condition?.localName ?? "undefined-condition", text(child(error, "text", "*")));
}
