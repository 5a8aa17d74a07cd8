// Openfire's REST API for one domain, at /plugins/restapi/v1. It follows version 1.12 of Openfire's plug-in.
//
// A user's store has these keys:
//
//   details           the name, email address and properties
//   group/ID          the user's role in a group: "member" or "admin"
//
// The shared store has these:
//
//   group/NAME        the group's id and description, and whether it is shared
//   member/ID/USER    a copy of the user's role, for listing the members
//
// The server decides who is in a shared group. Other groups exist only in the store, because their members must not become contacts.
export const manifest = {
  api: 1,
  description: "Serves Openfire's REST API for users, rosters, groups, rooms and sessions",
  scopes: ["users:read", "users:write", "rooms:read", "rooms:write", "messages:send"],
  settings: {
    secret: { description: "the back end's secret key: a long random string", secret: true },
    addresses: { description: "the back end's IP addresses or networks, separated by commas" },
    ignore: { description: "the unsupported fields of rooms to accept without effect, separated by commas", default: "" },
    keep_sessions: { description: "true if a new password keeps the sessions of the old one", default: "false" },
  },
};

const MIN_SECRET_CHARS = 16;
// These keep a request within the limits of a route.
const MAX_BODY_CHARS = 100000;
const MAX_XML_DEPTH = 8;
// An element with text has four tokens.
const MAX_XML_TOKENS = 5000;
const MAX_LISTED_ITEMS = 5000;
const MAX_DETAILED_USERS = 2000;
const MAX_DETAILED_ROOMS = 500;
const MAX_DETAILS_CHARS = 16000;
const XML_ITEMS_PER_STEP = 100;
const CONCURRENCY = 16;
const PAGE_ITEMS = 500;
// The most that one call of putRoom accepts.
const MEMBERS_PER_CALL = 100;
// A route ends after 10 s.
const DELETION_WAIT_MS = 7000;
const DELETION_POLL_MS = 50;
const MAX_PATH_SEGMENTS = 6;

// Errors

const ILLEGAL = "IllegalArgumentException";
const NOT_ALLOWED = "NotAllowedException";
const UNSUPPORTED = "UnsupportedOperationException";
const API_ERRORS = {
  conflict: [409, NOT_ALLOWED],
  forbidden: [403, NOT_ALLOWED],
  full: [409, NOT_ALLOWED],
  invalid: [400, ILLEGAL],
  malformed: [400, ILLEGAL],
  "not-found": [404, "NotFoundException"],
  "too-large": [413, ILLEGAL],
};

function fail(status, exception, message) {
  throw Object.assign(new Error(message), { status, exception });
}

const invalid = (message) => fail(400, ILLEGAL, message);
const tooMany = (items, limit) => fail(501, UNSUPPORTED, `listing more than ${limit} ${items} is not supported: use the native API`);

/** Returns the status and the exception's name, or nothing for a mistake in this plug-in. */
function classify(error) {
  if (error.exception) return [error.status, error.exception];
  return error.temporary ? [503, "ServiceUnavailableException"] : API_ERRORS[error.type];
}

/** A handler for `catch` that gives the API's error `not-found` the name that Openfire has for it. */
const missingAs = (exception) => (error) => (error.type === "not-found" ? fail(404, exception, error.message) : Promise.reject(error));
const missingUser = missingAs("UserNotFoundException");
const missingRoom = missingAs("RoomNotFoundException");
/** A handler for `catch` that turns these errors of the API into `undefined`. */
function tolerate(...types) {
  return (error) => (types.includes(error.type) ? undefined : Promise.reject(error));
}

// Access

const splitList = (text) => text.match(/[^\s,]+/g) ?? [];

/** Takes the same time wherever the first difference is. */
function isSame(given, secret) {
  let difference = given.length ^ secret.length;
  for (let i = 0; i < secret.length; i++) difference |= given.charCodeAt(i) ^ secret.charCodeAt(i);
  return difference === 0;
}

/** The password of Basic authentication, or else the whole header. */
function presentedSecret(header = "") {
  const [, encoded] = /^Basic +(\S+)$/i.exec(header) ?? [];
  if (!encoded) return header;
  try {
    const pair = new TextDecoder().decode(Uint8Array.from(atob(encoded), (char) => char.charCodeAt(0)));
    return pair.slice(pair.indexOf(":") + 1);
  } catch {
    return "";
  }
}

/** Returns the 32 or 128 binary digits of an IP address, or nothing if it is invalid. */
function addressBits(text) {
  const binary = (parts, radix, width) => parts.map((part) => parseInt(part, radix).toString(2).padStart(width, "0")).join("");
  const octets = text.split(".");
  if (octets.length === 4 && octets.every((octet) => /^(0|[1-9]\d*)$/.test(octet) && Number(octet) < 256)) return binary(octets, 10, 8);
  const halves = text.split("::").map((half) => (half ? half.split(":") : []));
  const groups = halves.flat();
  const isComplete = halves.length === 1 ? groups.length === 8 : halves.length === 2 && groups.length < 8;
  if (!isComplete || !groups.every((group) => /^[\da-f]{1,4}$/i.test(group))) return undefined;
  return binary([...halves[0], ...Array(8 - groups.length).fill("0"), ...(halves[1] ?? [])], 16, 16);
}

function parseNetwork(text) {
  const [, address = "", prefixLength] = /^([^/]+)(?:\/(\d+))?$/.exec(text) ?? [];
  const bits = addressBits(address);
  if (!bits || Number(prefixLength) > bits.length) {
    throw new Error(`"${text}" in addresses must be an IP address or a network, such as 192.0.2.7 or 2001:db8::/32`);
  }
  return { width: bits.length, prefix: bits.slice(0, Number(prefixLength ?? bits.length)) };
}

/** The address comes first, so that nobody else can try secrets. */
function authorize(request, networks, secret) {
  const refuse = (message) => fail(401, "RequestNotAuthorised", message);
  const bits = addressBits(request.address) ?? "";
  if (!networks.some(({ width, prefix }) => bits.length === width && bits.startsWith(prefix))) {
    refuse(`${request.address} is not in the plug-in's setting "addresses"`);
  }
  if (!isSame(presentedSecret(request.headers.authorization), secret)) {
    refuse("send the plug-in's secret as the Authorization header, or as the password of Basic authentication");
  }
}

// Requests

const ENTITIES = { amp: "&", lt: "<", gt: ">", quot: '"', apos: "'" };
const XML_TOKEN = /<\?.*?\?>|<!--.*?-->|<!\[CDATA\[(?<data>.*?)\]\]>|<\/(?<end>[\w:.-]+)\s*>|<(?<start>[\w:.-]+)|(?<text>[^<]+)/sy;
const XML_ATTRIBUTE = /\s+(?<name>[\w:.-]+)\s*=\s*(?:"(?<double>[^"<]*)"|'(?<single>[^'<]*)')|\s*(?<close>\/?>)/y;
const malformedXml = () => invalid("the body is not well-formed XML, or it has a DOCTYPE, which is not supported");

function unescapeXml(text) {
  return text.replace(/&(?:(amp|lt|gt|quot|apos);|#(\d+|x[\da-fA-F]+);)?/g, (_, name, digits) => {
    if (name) return ENTITIES[name];
    const code = Number(`0${digits}`);
    return code > 0 && code <= 0x10ffff ? String.fromCodePoint(code) : malformedXml();
  });
}

/**
 * Returns the content of the root element in the JSON format of Openfire's older versions: an element is its text, or an object of its
 * children and "@attributes". Repeated children become an array.
 */
function parseXml(source, root) {
  let position = 0;
  let tokens = 0;
  function next(pattern) {
    if (++tokens > MAX_XML_TOKENS) fail(413, ILLEGAL, "the XML has too many elements: send smaller requests");
    pattern.lastIndex = position;
    const { groups } = pattern.exec(source) ?? malformedXml();
    position = pattern.lastIndex;
    return groups;
  }
  /** Reads attributes into `fields`, and returns whether the element has content. */
  function readStartTag(fields) {
    for (;;) {
      const { name, double, single, close } = next(XML_ATTRIBUTE);
      if (close) return close === ">";
      // Serializers add namespace declarations, and xsi:nil to empty elements.
      if (!/^(xmlns$|xmlns:|xsi:)/.test(name)) fields.set(`@${name}`, [unescapeXml(double ?? single)]);
    }
  }
  /** The document itself has no `name`. */
  function readElement(name, depth) {
    if (depth > MAX_XML_DEPTH) invalid(`XML can have up to ${MAX_XML_DEPTH} levels`);
    const fields = new Map();
    let content = "";
    const hasContent = !name || readStartTag(fields);
    while (hasContent && (name || position < source.length)) {
      const { data, end, start, text } = next(XML_TOKEN);
      if (end && end === name) break;
      if (end) malformedXml();
      if (start && !fields.has(start)) fields.set(start, []);
      if (start) fields.get(start).push(readElement(start, depth + 1));
      else content += data ?? unescapeXml(text ?? "");
    }
    if (fields.size === 0) return content;
    if (content.trim()) malformedXml();
    return Object.fromEntries([...fields].map(([key, values]) => [key, values.length === 1 ? values[0] : values]));
  }
  const document = readElement(undefined, 0);
  if (!isObject(document) || Object.keys(document).join() !== root) invalid(`the root element must be <${root}>`);
  return document[root];
}

const isObject = (value) => typeof value === "object" && value !== null && !Array.isArray(value);
const isBlank = (value) => typeof value === "string" && !value.trim();

// Each of these checks and converts a field. Like Openfire, they accept "true" for true, and 5 for "5".
const text = (value, name) => (typeof value === "object" ? invalid(`${name} must be a string`) : String(value));

function flag(value, name) {
  const word = text(value, name).trim().toLowerCase();
  if (!["true", "false", "1", "0"].includes(word)) invalid(`${name} must be true or false`);
  return word === "true" || word === "1";
}

const count = (value, name) => (/^\s*\d+\s*$/.test(text(value, name)) ? Number(value) : invalid(`${name} must be a number from 0`));

/** A list is an array, or an object such as {"owner": [...]} or {"owner": "..."}. */
function list(itemName, read = text) {
  return (value, name) => {
    if (isBlank(value)) return [];
    if (isObject(value) && Object.keys(value).some((key) => key !== itemName)) invalid(`${name} must be a list of ${itemName}`);
    const items = [isObject(value) ? (value[itemName] ?? []) : value].flat();
    return items.map((item) => read(item, itemName));
  };
}

/** Null counts as omitted. */
function record(fields, ...required) {
  return (value, name) => {
    if (!isObject(value) && !isBlank(value)) invalid(`${name} must be an object`);
    const result = {};
    for (const [key, item] of Object.entries(isObject(value) ? value : {})) {
      const field = key.replace(/^@/, "");
      if (!Object.hasOwn(fields, field)) invalid(`the field ${field} of ${name} is not supported`);
      if (item !== null) result[field] = fields[field](item, field);
    }
    for (const field of required) if (!result[field]) invalid(`${name} needs ${field}`);
    return result;
  };
}

/** A reader of XML's <members><member/></members>, and of JSON's {"members": []}. */
function wrappedList(jsonName, itemName, read) {
  return (value, name) => list(itemName, read)(isObject(value) && jsonName in value ? (value[jsonName] ?? []) : value, name);
}

/** Returns the body, as checked by `read`. */
function readBody({ headers, body }, root, read) {
  if (body.length > MAX_BODY_CHARS) fail(413, ILLEGAL, `a body can have up to ${MAX_BODY_CHARS} characters`);
  if (/xml/i.test(headers["content-type"])) return read(parseXml(body, root), root);
  let value;
  try {
    value = JSON.parse(body);
  } catch {
    invalid("the body must be JSON, or XML with the content type application/xml");
  }
  return read(value, root);
}

// Responses. Each has a status, and can have content: the XML root's name, and the value as JSON.

const OK = { status: 200 };
const CREATED = { status: 201 };
const entity = (root, json) => ({ status: 200, root, json });
/** In XML, the items are the root's children. */
const entities = (root, itemName, items, jsonName = root) => ({ status: 200, root, json: { [jsonName]: items }, itemName, items });

const ESCAPES = { "&": "&amp;", "<": "&lt;", ">": "&gt;", '"': "&quot;", "\t": "&#9;", "\n": "&#10;", "\r": "&#13;" };
/** XML cannot express the other control characters. */
// eslint-disable-next-line no-control-regex
const escapeXml = (value) => String(value).replace(/[&<>"\0-\x1f\ufffe\uffff]/g, (char) => ESCAPES[char] ?? "\ufffd");
const ITEM_NAMES = { properties: "property", success: "result", failure: "result", other: "result" };

function toXml(name, value, itemName = ITEM_NAMES[name] ?? name.slice(0, -1)) {
  if (value === undefined) return "";
  if (name === "property") return `<property key="${escapeXml(value.key)}" value="${escapeXml(value.value ?? "")}"/>`;
  let content = "";
  if (Array.isArray(value)) for (const item of value) content += toXml(itemName, item);
  else if (isObject(value)) for (const key in value) content += toXml(key, value[key]);
  else content = name.endsWith("Date") ? new Date(value).toISOString() : escapeXml(value);
  return `<${name}>${content}</${name}>`;
}

/** The default is XML. If an error's format is not specified, it is that of the request. */
function wantsJson({ accept, "content-type": contentType }, isError) {
  const format = /json|xml/i.exec(accept) ?? (isError ? /json|xml/i.exec(contentType) : null);
  return format?.[0].toLowerCase() === "json";
}

async function render({ status, root, json, itemName, items }, headers) {
  if (!root) return { status, text: "" };
  if (wantsJson(headers, status >= 400)) return { status, json };
  let xml = items ? `<${root}>` : toXml(root, json);
  for (const batch of batches(items ?? [], XML_ITEMS_PER_STEP)) {
    // A long list would exceed the CPU time between two waits.
    if (batch[0] !== items[0]) await sleep(0);
    for (const item of batch) xml += toXml(itemName, item);
  }
  if (items) xml += `</${root}>`;
  return { status, headers: { "content-type": "application/xml; charset=utf-8" }, text: `<?xml version="1.0" encoding="UTF-8"?>${xml}` };
}

// Calls of the server

const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));
const localPart = (address) => address.slice(0, address.indexOf("@"));
const keyOf = (table, value) => Object.keys(table).find((key) => table[key] === value);

function* batches(items, size) {
  for (let start = 0; start < items.length; start += size) yield items.slice(start, start + size);
}

/** Like `map`, with a limited number of concurrent calls. */
async function mapAll(items, call) {
  const results = [];
  for (const batch of batches(items, CONCURRENCY)) results.push(...(await Promise.all(batch.map(call))));
  return results;
}

async function* pages(operation, parameters) {
  let after;
  do {
    const page = await operation({ ...parameters, after, limit: PAGE_ITEMS });
    yield page.items;
    after = page.next;
  } while (after);
}

async function listAll(operation, parameters, isWanted = () => true) {
  const items = [];
  for await (const page of pages(operation, parameters)) {
    items.push(...page.filter(isWanted));
    if (items.length > MAX_LISTED_ITEMS) tooMany("items", MAX_LISTED_ITEMS);
  }
  return items;
}

/** Repeats a long-running deletion until it is complete, so that the name can be used again. */
async function complete(deletion) {
  const deadline = Date.now() + DELETION_WAIT_MS;
  while ((await deletion())?.waiting_for) {
    if (Date.now() > deadline) fail(503, "ServiceUnavailableException", "the deletion has begun, and continues in the background");
    await sleep(DELETION_POLL_MS);
  }
}

function joinAddress(name, domain) {
  if (/[@/]/.test(name)) invalid(`the name "${name}" must not contain @ or /`);
  return `${name}@${domain}`;
}

/** A name or a bare JID. */
const addressOf = (plugin, name) => (name.includes("@") ? name : joinAddress(name, plugin.domains[0]));

/** Returns the account, whose `user` is its normalized address. */
const findUser = (plugin, name) => plugin.api.getUser({ user: addressOf(plugin, name) }).catch(missingUser);

// Users

const PROPERTY = record({ key: text, value: text }, "key");
const USER = record({ username: text, password: text, name: text, email: text, properties: list("property", PROPERTY) });

function userRoutes(plugin, keepsSessions) {
  const { api, store } = plugin;
  const [domain] = plugin.domains;

  async function describe(user) {
    const { name, email, properties = [] } = (await store.user(user).get("details")) ?? {};
    return { username: localPart(user), name: name ?? (await api.getProfile({ user })).full_name ?? undefined, email, properties };
  }

  function readUser(request) {
    const given = readBody(request, "user", USER);
    if (JSON.stringify(given).length > MAX_DETAILS_CHARS) fail(413, ILLEGAL, `a user can have up to ${MAX_DETAILS_CHARS} characters`);
    return given;
  }

  /** Anyone can read a profile, so the email address stays out of it. As in Openfire, omitted properties are removed. */
  async function saveDetails(user, { name, email, properties = [] }) {
    if (name !== undefined) await api.putProfile({ user, full_name: name });
    await store.user(user).update("details", (old) => ({ name: name ?? old?.name, email: email ?? old?.email, properties }));
  }

  async function setDisabled(name, disabled) {
    const { warnings = [] } = await api.putUser({ user: addressOf(plugin, name), disabled, only: "change" }).catch(missingUser);
    for (const warning of warnings) console.warn(`${name}: ${warning}`);
  }

  return {
    async "GET users"({ query: { search = "", propertyKey, propertyValue } }) {
      const accounts = await listAll(api.listUsers, { domain }, ({ user }) => propertyKey || localPart(user).includes(search));
      if (accounts.length > MAX_DETAILED_USERS) tooMany("users", MAX_DETAILED_USERS);
      const users = await mapAll(accounts, ({ user }) => describe(user).catch(tolerate("not-found")));
      const isMatch = ({ key, value }) => key === propertyKey && (propertyValue === undefined || value === propertyValue);
      const found = users.filter((user) => user && (!propertyKey || user.properties.some(isMatch)));
      return entities("users", "user", found);
    },
    async "POST users"(request) {
      const given = readUser(request);
      if (!given.username) invalid("user needs username");
      if (given.password === undefined) fail(400, "PasswordIsNull", "user needs password");
      const user = joinAddress(given.username, domain);
      const { created } = await api.putUser({ user, password: given.password, only: "create" });
      if (!created) fail(409, "UserAlreadyExistsException", `${user} already exists`);
      await saveDetails(user, given);
      return CREATED;
    },
    async "GET users/*"(_, name) {
      return entity("user", await describe((await findUser(plugin, name)).user));
    },
    async "PUT users/*"(request, name) {
      const given = readUser(request);
      const { user } = await findUser(plugin, name);
      if (given.username !== undefined && ![name, localPart(user)].includes(given.username)) {
        invalid("renaming a user is not supported: username must be the name in the path");
      }
      if (given.password !== undefined) {
        // Nodes of 0.9.0 reject `keep_sessions`, even if it is false.
        await api.putUser({ user, password: given.password, only: "change", ...(keepsSessions && { keep_sessions: true }) });
      }
      await saveDetails(user, given);
      return OK;
    },
    async "DELETE users/*"(_, name) {
      const { user } = await findUser(plugin, name);
      await complete(() => api.deleteUser({ user }));
      await forgetMember(plugin, user);
      return OK;
    },
    "POST lockouts/*": (_, name) => setDisabled(name, true).then(() => CREATED),
    "DELETE lockouts/*": (_, name) => setDisabled(name, false).then(() => OK),
  };
}

// Rosters

const SUBSCRIPTIONS = ["none", "to", "from", "both"];
const ROSTER_ITEM = record({ jid: text, nickname: text, subscriptionType: count, groups: list("group") });

function rosterRoutes(plugin) {
  const { api } = plugin;
  const contactsOf = (user, isWanted) => listAll(api.listContacts, { user }, isWanted).catch(missingUser);

  async function findItem(user, contact) {
    const [item] = await contactsOf(user, (it) => it.contact === contact.toLowerCase());
    return item;
  }

  /** Openfire changes only this user's roster, so back ends send a request for each side. */
  async function save(user, contact, { nickname, subscriptionType = 0, groups }) {
    const subscription = SUBSCRIPTIONS[subscriptionType] ?? invalid("subscriptionType must be 0, 1, 2 or 3");
    await api.putContact({ user, contact, name: nickname, subscription, groups, one_sided: true });
  }

  return {
    async "GET users/*/roster"(_, name) {
      const items = (await contactsOf(addressOf(plugin, name))).map((item) => ({
        jid: item.contact,
        nickname: item.name ?? undefined,
        subscriptionType: SUBSCRIPTIONS.indexOf(item.subscription),
        groups: item.groups,
      }));
      return entities("roster", "rosterItem", items, "rosterItem");
    },
    async "POST users/*/roster"(request, name) {
      const given = readBody(request, "rosterItem", ROSTER_ITEM);
      const user = addressOf(plugin, name);
      const contact = given.jid ?? invalid("rosterItem needs jid");
      if (await findItem(user, contact)) fail(409, "UserAlreadyExistsException", `${contact} is already in the roster`);
      await save(user, contact, given);
      return CREATED;
    },
    async "PUT users/*/roster/*"(request, name, contact) {
      const given = readBody(request, "rosterItem", ROSTER_ITEM);
      const user = addressOf(plugin, name);
      if (!(await findItem(user, contact))) fail(404, "UserNotFoundException", `${contact} is not in the roster`);
      await save(user, contact, given);
      return OK;
    },
    async "DELETE users/*/roster/*"(_, name, contact) {
      const { user, groups } = await findUser(plugin, name);
      const item = (await findItem(user, contact)) ?? fail(404, "RosterItemNotFound", `${contact} is not in the roster`);
      const isLocal = (await plugin.locate(contact)).kind === "user";
      const other = isLocal ? await api.getUser({ user: contact }).catch(tolerate("not-found")) : undefined;
      const shared = groups.find((group) => other?.groups.includes(group));
      if (shared) fail(400, "SharedGroupException", `${contact} is a contact through the shared group ${shared}`);
      // RFC 6121 §2.5.2: the contact keeps its item, without subscriptions. The native operation would remove it.
      if (other && (await findItem(other.user, user))) {
        await api.putContact({ user: other.user, contact: user, subscription: "none", one_sided: true });
      }
      await api.removeContact({ user, contact: item.contact, one_sided: isLocal });
      return OK;
    },
  };
}

// Groups

const GROUP = record({ name: text, description: text, admins: list("admin"), members: list("member"), shared: flag }, "name");
const GROUP_NAMES = wrappedList("groupnames", "groupname");

/** Removes the copies of a deleted user's roles. A new user with the name may already have its own. */
async function forgetMember({ store }, user) {
  const ids = [];
  for await (const [, { id }] of store.entries("group/")) ids.push(id);
  await mapAll(ids, async (id) => {
    const copy = `member/${id}/${user}`;
    if (!(await store.get(copy))) return;
    if (!(await store.user(user).get(`group/${id}`).catch(tolerate("not-found")))) await store.delete(copy);
  });
}

/** Restored accounts bring their roles, but no copies. */
async function copyRoles({ api, store, domains }) {
  const ids = new Set();
  for await (const [, { id }] of store.entries("group/")) ids.add(id);
  if (ids.size === 0) return;
  async function copy(user) {
    for await (const [key, role] of store.user(user).entries("group/")) {
      const id = key.slice("group/".length);
      if (!ids.has(id) || !(await store.compareAndSet(`member/${id}/${user}`, undefined, role))) continue;
      // A request may have removed the member meanwhile.
      if (!(await store.user(user).get(key))) await store.delete(`member/${id}/${user}`);
    }
  }
  for await (const page of pages(api.listUsers, { domain: domains[0] })) {
    await mapAll(page, ({ user }) => copy(user).catch(tolerate("not-found")));
  }
}

/**
 * Returns the group's `name`, whether it `exists`, its stored `record`, and `shared`, the server's group. The last two can be missing.
 * Imported groups are server-wide, and those are forbidden if the server has other domains.
 */
async function lookUpGroup({ api, store, domains }, name) {
  const own = await api.getGroup({ group: name, domain: domains[0] }).catch(tolerate("not-found"));
  const shared = own ?? (await api.getGroup({ group: name }).catch(tolerate("not-found", "forbidden")));
  const record = await store.get(`group/${name}`);
  // An operator can delete a shared group without this plug-in.
  return { name, record, shared, exists: Boolean(shared || record?.isShared === false) };
}

function groupRoutes(plugin) {
  const { api, store } = plugin;
  const [domain] = plugin.domains;
  const target = ({ name, shared }) => ({ group: name, domain: shared.domain ?? undefined });

  async function find(name) {
    const group = await lookUpGroup(plugin, name);
    return group.exists ? group : fail(404, "GroupNotFoundException", `the group ${name} does not exist`);
  }

  async function storedRoles({ record }) {
    const roles = new Map();
    if (!record) return roles;
    const prefix = `member/${record.id}/`;
    for await (const [key, role] of store.entries(prefix)) roles.set(key.slice(prefix.length), role);
    return roles;
  }

  /** Returns the role of each address. */
  async function rolesOf(group) {
    const stored = await storedRoles(group);
    if (!group.shared) return stored;
    const members = group.shared.members.filter(({ state }) => state !== "leaving");
    return new Map(members.map(({ user }) => [user, stored.get(user) ?? "member"]));
  }

  async function add(group, user, role) {
    if (group.shared) await api.addGroupMember({ ...target(group), user });
    if (!group.record) return;
    await store.user(user).set(`group/${group.record.id}`, role);
    await store.set(`member/${group.record.id}/${user}`, role);
  }

  async function remove(group, user) {
    if (group.shared) await api.removeGroupMember({ ...target(group), user });
    if (!group.record) return;
    await store.user(user).delete(`group/${group.record.id}`).catch(tolerate("not-found"));
    await store.delete(`member/${group.record.id}/${user}`);
  }

  async function clearStoredRoles(group) {
    await mapAll([...(await storedRoles(group)).keys()], (user) => remove({ record: group.record }, user));
  }

  const unshare = (group) => complete(() => api.deleteGroup(target(group)).catch(tolerate("not-found")));

  /** Makes the group exactly as given. */
  async function save(old, { name, description, admins = [], members = [], shared: isShared = false }) {
    const roles = new Map();
    for (const [role, names] of Object.entries({ member: members, admin: admins })) {
      for (const { user } of await mapAll(names, (member) => findUser(plugin, member))) roles.set(user, role);
    }
    if (!old.exists) await clearStoredRoles(old);
    if (isShared && !old.shared) await api.createGroup({ group: name, domain });
    await store.update(`group/${name}`, (stored) => ({ id: stored?.id ?? crypto.randomUUID(), description, isShared }));
    if (!isShared && old.shared) await unshare(old);
    const group = await lookUpGroup(plugin, name);
    const stored = await storedRoles(group);
    const current = await rolesOf(group);
    const leaving = [...new Set([...stored.keys(), ...current.keys()])].filter((user) => !roles.has(user));
    await mapAll(leaving, (user) => remove(group, user));
    const joining = [...roles].filter(([user, role]) => current.get(user) !== role);
    await mapAll(joining, ([user, role]) => add(group, user, role));
  }

  /** As in Openfire, a missing group is created, and is not shared. */
  async function join(name, groupNames) {
    const { user } = await findUser(plugin, name);
    for (const groupName of groupNames) {
      const group = await lookUpGroup(plugin, groupName);
      if (!group.exists) {
        await clearStoredRoles(group);
        // Concurrent requests must agree on the id.
        const create = (stored) => ({ id: stored?.id ?? crypto.randomUUID(), description: "", isShared: false });
        group.record = await store.update(`group/${groupName}`, create);
      }
      await add(group, user, "member");
    }
    return CREATED;
  }

  async function leave(name, groupNames) {
    const { user } = await findUser(plugin, name);
    for (const group of await mapAll(groupNames, (groupName) => find(groupName))) await remove(group, user);
    return OK;
  }

  async function storedGroups() {
    const records = new Map();
    for await (const [key, record] of store.entries("group/")) records.set(key.slice("group/".length), record);
    return records;
  }

  return {
    async "GET groups"() {
      const isUsable = (group) => !group.domain || group.domain === domain;
      const withServerWide = await listAll(api.listGroups, {}, isUsable).catch(tolerate("forbidden"));
      const shared = withServerWide ?? (await listAll(api.listGroups, { domain }));
      const sharedNames = new Set(shared.map(({ group }) => group));
      const records = await storedGroups();
      const names = new Set([...sharedNames, ...[...records.keys()].filter((name) => !records.get(name).isShared)]);
      const describe = (name) => ({ name, description: records.get(name)?.description, shared: sharedNames.has(name) });
      return entities("groups", "group", [...names].sort().map(describe));
    },
    async "POST groups"(request) {
      const given = readBody(request, "group", GROUP);
      const old = await lookUpGroup(plugin, given.name);
      if (old.exists) fail(409, "GroupAlreadyExistsException", `the group ${given.name} already exists`);
      await save(old, given);
      return CREATED;
    },
    async "GET groups/*"(_, name) {
      const group = await find(name);
      const roles = await rolesOf(group);
      const having = (role) => [...roles.keys()].filter((user) => roles.get(user) === role);
      const description = group.record?.description;
      return entity("group", { name, description, admins: having("admin"), members: having("member"), shared: Boolean(group.shared) });
    },
    async "PUT groups/*"(request, name) {
      const given = readBody(request, "group", GROUP);
      if (given.name !== name) invalid("renaming a group is not supported: name must be the name in the path");
      await save(await find(name), given);
      return OK;
    },
    async "DELETE groups/*"(_, name) {
      const group = await find(name);
      if (group.shared) await unshare(group);
      await clearStoredRoles(group);
      await store.delete(`group/${name}`);
      return OK;
    },
    async "GET users/*/groups"(_, name) {
      const { user, groups } = await findUser(plugin, name);
      const names = new Set(groups);
      const keys = new Set();
      for await (const [key] of store.user(user).entries("group/")) keys.add(key);
      for (const [groupName, { id, isShared }] of await storedGroups()) {
        if (!isShared && keys.has(`group/${id}`)) names.add(groupName);
      }
      return entities("groups", "groupname", [...names].sort(), "groupnames");
    },
    "POST users/*/groups": (request, name) => join(name, readBody(request, "groups", GROUP_NAMES)),
    "POST users/*/groups/*": (_, name, group) => join(name, [group]),
    "DELETE users/*/groups": (request, name) => leave(name, readBody(request, "groups", GROUP_NAMES)),
    "DELETE users/*/groups/*": (_, name, group) => leave(name, [group]),
  };
}

// Rooms

// Bans come first, so that a new room has them from the start.
const AFFILIATIONS = { outcasts: "outcast", owners: "owner", admins: "admin", members: "member" };
const ROLES = ["moderator", "participant", "visitor"];
const PRIVATE_MESSAGES = { anyone: "anyone", participants: "participants", moderators: "moderators", none: "nobody" };
/** The native option of each field. Openfire takes an omitted one as false. */
const ROOM_FLAGS = {
  publicRoom: "public",
  canAnyoneDiscoverJID: "shows_addresses",
  canOccupantsChangeSubject: "participants_can_change_subject",
  canOccupantsInvite: "members_can_invite",
  membersOnly: "members_only",
  moderated: "moderated",
};
/** The fields that the native API can read but not change: the rule, its value in a new room, and whether a request differs from it. */
const FIXED_FIELDS = {
  canChangeNickname: {
    rule: "allows_nick_change",
    initial: true,
    differs: (room, value) => Boolean(room.canChangeNickname) !== value,
  },
  loginRestrictedToNickname: {
    rule: "enforces_reserved_nick",
    initial: false,
    differs: (room, value) => Boolean(room.loginRestrictedToNickname) !== value,
  },
  registrationEnabled: {
    rule: "allows_registration",
    initial: true,
    // In these rooms, a registration needs the approval of an admin.
    differs: (room, value) => (room.registrationEnabled ? !value : value && !(room.membersOnly || room.moderated || room.password)),
  },
  broadcastPresenceRoles: {
    rule: "broadcast_roles",
    initial: ROLES,
    differs: ({ broadcastPresenceRoles: given = [] }, value) => ROLES.some((role) => given.includes(role) !== value.includes(role)),
  },
};
/** The fields that can be applied only to some rooms. */
const CONDITIONAL_FIELDS = {
  persistent: "persistent=false, unless the room is already temporary",
  logEnabled: "logEnabled=false, which would delete the room's archived messages",
  subject: "a subject in a room without a local owner or admin",
};
const GROUP_FIELDS = Object.values(AFFILIATIONS).map((affiliation) => `${affiliation}Groups`);
const NO_GROUPS = "affiliations of groups are not supported: add each member of the group";

const fieldsOf = (names, valueOf) => Object.fromEntries(names.map((name) => [name, valueOf(name)]));
const ROOM = record(
  {
    ...fieldsOf(["roomName", "naturalName", "description", "password", "subject", "allowPM"], () => text),
    ...fieldsOf(["creationDate", "modificationDate"], () => text),
    ...fieldsOf([...Object.keys(ROOM_FLAGS), "persistent", "logEnabled"], () => flag),
    ...fieldsOf(["canChangeNickname", "loginRestrictedToNickname", "registrationEnabled"], () => flag),
    ...fieldsOf([...Object.keys(AFFILIATIONS), ...GROUP_FIELDS, "broadcastPresenceRoles"], (name) => list(name.slice(0, -1))),
    maxUsers: count,
  },
  "roomName",
);

const changesSubject = ({ subject = "" }, old) => subject !== (old?.subject ?? "");
/** Only a user can set the subject, so it is sent in the name of a local owner or admin. */
const subjectAuthors = ({ owners = [], admins = [] }, domain) => [...owners, ...admins].filter((it) => it.endsWith(`@${domain}`));

/** Returns the fields that the server cannot apply. `old` is the existing room, if any. */
function unmetFields(room, old, domain) {
  const isUnmet = ({ rule, initial, differs }) => differs(room, old ? old.rules[rule] : initial);
  const unmet = Object.keys(FIXED_FIELDS).filter((field) => isUnmet(FIXED_FIELDS[field]));
  // The server has no empty temporary rooms. And unlike in Openfire, either of these changes would delete the room's archive.
  if (!room.persistent && (!old || old.options.persistent)) unmet.push("persistent");
  if (!room.logEnabled && old?.options.archived && old.messages > 0) unmet.push("logEnabled");
  if (changesSubject(room, old) && subjectAuthors(room, domain).length === 0) unmet.push("subject");
  return unmet;
}

/** Refuses the unmet fields that the request states, unless the operator ignores them. */
function checkSupported(room, unmet, ignored) {
  if (GROUP_FIELDS.some((field) => room[field]?.length)) invalid(NO_GROUPS);
  const refused = unmet.filter((field) => field in room && !ignored.includes(field));
  if (refused.length === 0) return;
  const reasons = refused.map((field) => CONDITIONAL_FIELDS[field] ?? `${field}=${JSON.stringify(room[field])}`);
  invalid(`not supported: ${reasons.join("; ")}. To go without, add ${refused.join(", ")} to the plug-in's setting "ignore"`);
}

function roomOptions(room, unmet, isNew) {
  const { naturalName = "", description = "", maxUsers = 0, allowPM = "anyone" } = room;
  if (!Object.hasOwn(PRIVATE_MESSAGES, allowPM)) invalid("allowPM must be anyone, participants, moderators or none");
  return {
    ...Object.fromEntries(Object.entries(ROOM_FLAGS).map(([field, option]) => [option, room[field] ?? false])),
    // The site's defaults decide about the restrictions that a new room's request omits.
    ...(isNew && { members_only: room.membersOnly, moderated: room.moderated }),
    persistent: room.persistent || unmet.includes("persistent"),
    archived: room.logEnabled || unmet.includes("logEnabled"),
    name: naturalName,
    description,
    max_occupants: maxUsers,
    private_messages: PRIVATE_MESSAGES[allowPM],
    // Responses have no password. So unlike in Openfire an omitted one stays, or writing back a room would open it.
    password: room.password,
  };
}

/** Returns the affiliation of each address. */
function wantedAffiliations(room) {
  const wanted = new Map();
  for (const [field, affiliation] of Object.entries(AFFILIATIONS)) {
    for (const address of room[field] ?? []) {
      if (wanted.has(address.toLowerCase())) fail(409, NOT_ALLOWED, `${address} has more than one affiliation`);
      wanted.set(address.toLowerCase(), affiliation);
    }
  }
  return wanted;
}

function roomRoutes(plugin, ignored) {
  const { api } = plugin;
  const [domain] = plugin.domains;
  const sendsInvitations = ({ query }) => flag(query.sendInvitations ?? false, "sendInvitations");

  async function roomService() {
    const { rooms } = await plugin.locate(domain);
    return rooms ?? fail(404, "MUCServiceNotFoundException", `${domain} has no room service`);
  }

  const serviceName = (service) => service.split(".")[0];

  async function requestedService({ query }) {
    const service = await roomService();
    const own = serviceName(service);
    if ((query.servicename || own) !== own) {
      fail(404, "MUCServiceNotFoundException", `other room services than ${own} are not supported: change servicename`);
    }
    return service;
  }

  const roomAddress = async (request, name) => joinAddress(name, await requestedService(request));

  async function affiliationsOf(room) {
    const members = await listAll(api.listRoomMembers, { room }).catch(missingRoom);
    return new Map(members.map(({ user, affiliation }) => [user, affiliation]));
  }

  const holders = (affiliations, affiliation) => [...affiliations.keys()].filter((user) => affiliations.get(user) === affiliation);

  async function describe(address) {
    const { room, options, rules, subject } = await api.getRoom({ room: address }).catch(missingRoom);
    const affiliations = await affiliationsOf(room);
    return {
      roomName: localPart(room),
      naturalName: options.name,
      description: options.description,
      subject,
      // The API has no such dates, but clients expect the fields.
      creationDate: 0,
      modificationDate: 0,
      maxUsers: options.max_occupants,
      persistent: options.persistent,
      logEnabled: options.archived,
      allowPM: keyOf(PRIVATE_MESSAGES, options.private_messages),
      ...fieldsOf(Object.keys(ROOM_FLAGS), (field) => options[ROOM_FLAGS[field]]),
      ...fieldsOf(Object.keys(FIXED_FIELDS), (field) => rules[FIXED_FIELDS[field].rule]),
      ...fieldsOf(Object.keys(AFFILIATIONS), (field) => holders(affiliations, AFFILIATIONS[field])),
      ...fieldsOf(GROUP_FIELDS, () => []),
    };
  }

  /** Unchanged affiliations are left out, because even repeating that of a server administrator is forbidden. */
  async function change(room, { options, current, wanted, leaving = [], invite }) {
    const changed = [...wanted].filter(([user, affiliation]) => current.get(user) !== affiliation);
    const members = changed.map(([user, affiliation]) => ({ user, affiliation }));
    const [first, ...others] = batches(members, MEMBERS_PER_CALL);
    // Nodes of 0.9.0 reject `private`, so it is sent only if the site's default has to decide.
    const access = options && options.members_only === undefined ? { private: false } : {};
    if (options || first) await api.putRoom({ room, options, members: first, invite, ...access }).catch(missingUser);
    for (const batch of others) await api.putRoom({ room, members: batch, invite }).catch(missingUser);
    // Removing the last owner can fail, which must not keep the others in.
    const isOwner = (user) => current.get(user) === "owner";
    for (const users of [leaving.filter((user) => !isOwner(user)), leaving.filter(isOwner)]) {
      await mapAll(users, (user) => api.removeRoomMember({ room, user }));
    }
  }

  /** Returns whether an author was found. */
  async function setSubject(room, given) {
    for (const from of subjectAuthors(given, domain)) {
      const sending = api.sendMessage({ from, to: room, subject: given.subject ?? "" });
      if (await sending.catch(tolerate("forbidden", "conflict", "not-found"))) return true;
    }
    return false;
  }

  /** Creates the room, or makes it exactly as given. */
  async function save(request, given) {
    const room = await roomAddress(request, given.roomName);
    const old = await api.getRoom({ room }).catch(tolerate("not-found"));
    const unmet = unmetFields(given, old, domain);
    checkSupported(given, unmet, ignored);
    const current = old ? await affiliationsOf(room) : new Map();
    const wanted = wantedAffiliations(given);
    // Openfire gives a room without owners to "admin", so imported rooms have this owner.
    const admin = `admin@${domain}`;
    if (!given.owners?.length && !wanted.has(admin) && current.get(admin) === "owner") wanted.set(admin, "owner");
    const leaving = [...current.keys()].filter((user) => !wanted.has(user));
    await change(room, { options: roomOptions(given, unmet, !old), current, wanted, leaving, invite: sendsInvitations(request) });
    if (changesSubject(given, old) && !unmet.includes("subject") && !(await setSubject(room, given))) {
      if (given.subject && !ignored.includes("subject")) {
        invalid("the room is saved without its subject: setting it as a disabled user or a server administrator is not supported");
      }
      unmet.push("subject");
    }
    const dates = ["creationDate", "modificationDate"].filter((field) => given[field] && !/^(0$|1970-)/.test(given[field]));
    const skipped = [...unmet, ...dates];
    if (skipped.length > 0) console.warn(`${room}: not supported, and not applied: ${skipped.join(", ")}`);
  }

  /** Here Openfire also accepts the name of a user or a group. */
  async function memberAddress(name) {
    if (!name.includes("@") && (await lookUpGroup(plugin, name)).exists) invalid(NO_GROUPS);
    return addressOf(plugin, name).toLowerCase();
  }

  function affiliationRoutes(field, affiliation) {
    const readNames = (request) => readBody(request, field, wrappedList(field, affiliation));
    async function grant(request, name, users, replaces) {
      const room = await roomAddress(request, name);
      const current = await affiliationsOf(room);
      const wanted = new Map(users.map((user) => [user.toLowerCase(), affiliation]));
      const leaving = replaces ? holders(current, affiliation).filter((user) => !wanted.has(user)) : [];
      await change(room, { current, wanted, leaving, invite: sendsInvitations(request) });
      return CREATED;
    }
    const path = `chatrooms/*/${field}`;
    return {
      [`GET ${path}`]: async (request, name) => {
        return entities(field, affiliation, holders(await affiliationsOf(await roomAddress(request, name)), affiliation));
      },
      [`PUT ${path}`]: (request, name) => grant(request, name, readNames(request), true),
      [`POST ${path}`]: async (request, name) => grant(request, name, await mapAll(readNames(request), memberAddress), false),
      [`POST ${path}/*`]: async (request, name, member) => grant(request, name, [await memberAddress(member)], false),
      [`DELETE ${path}/*`]: async (request, name, member) => {
        const room = await roomAddress(request, name);
        const user = await memberAddress(member);
        if ((await affiliationsOf(room)).get(user) !== affiliation) fail(409, NOT_ALLOWED, `${user} is not among the ${field}`);
        await api.removeRoomMember({ room, user });
        return OK;
      },
      [`POST ${path}/group/*`]: () => invalid(NO_GROUPS),
      [`DELETE ${path}/group/*`]: () => invalid(NO_GROUPS),
    };
  }

  /** Returns one item for each client. */
  async function occupantsOf(request, name) {
    const room = await roomAddress(request, name);
    const affiliations = await affiliationsOf(room);
    const occupants = await listAll(api.listOccupants, { room }).catch(missingRoom);
    return occupants.flatMap(({ nick, role, clients }) =>
      clients.map((userAddress) => ({
        jid: `${room}/${nick}`,
        userAddress,
        role,
        affiliation: affiliations.get(userAddress.split("/")[0]) ?? "none",
      })),
    );
  }

  /** The API cannot invite in the name of a room, so this sends direct invitations (XEP-0249) from the domain. */
  async function invite(request, name, names, reason) {
    const { room, options } = await api.getRoom({ room: await roomAddress(request, name) }).catch(missingRoom);
    if (options.has_password) invalid("invitations to a room with a password are not supported: add a member with sendInvitations=true");
    const xml = plugin.xml("x", { xmlns: "jabber:x:conference", jid: room, reason }).toString();
    const recipients = await mapAll(names, async (invitee) => {
      if (!invitee.includes("@") && (await lookUpGroup(plugin, invitee)).exists) invalid("inviting a group is not supported");
      return addressOf(plugin, invitee);
    });
    await mapAll(recipients, (to) => api.sendMessage({ from: domain, to, type: "normal", xml }).catch(missingUser));
    return OK;
  }

  return {
    async "GET chatservices"() {
      const service = { serviceName: serviceName(await roomService()), description: "", hidden: false };
      return entities("chatServices", "chatService", [service], "chatService");
    },
    async "GET chatrooms"(request) {
      await requestedService(request);
      const { type = "public", search = "" } = request.query;
      if (!["public", "all"].includes(type)) invalid("type must be public or all");
      const isMatch = ({ room, name }) => [localPart(room), name].some((it) => it.toLowerCase().includes(search.toLowerCase()));
      const listed = await listAll(api.listRooms, { domain }, (room) => (type === "all" || room.public) && isMatch(room));
      if (listed.length > MAX_DETAILED_ROOMS) tooMany("rooms", MAX_DETAILED_ROOMS);
      const skipDestroyed = (error) => (error.status === 404 ? [] : Promise.reject(error));
      const rooms = await mapAll(listed, ({ room }) => describe(room).catch(skipDestroyed));
      return entities("chatRooms", "chatRoom", rooms.flat());
    },
    async "POST chatrooms"(request) {
      await save(request, readBody(request, "chatRoom", ROOM));
      return CREATED;
    },
    async "POST chatrooms/bulk"(request) {
      const results = { success: [], failure: [], other: [] };
      for (const given of readBody(request, "chatRooms", wrappedList("chatRooms", "chatRoom", ROOM))) {
        try {
          await save(request, given);
          results.success.push({ roomName: given.roomName, resultType: "Success", message: "saved" });
        } catch (error) {
          if (!classify(error)) throw error;
          results.failure.push({ roomName: given.roomName, resultType: "Failure", message: error.message });
        }
      }
      return entity("results", results);
    },
    "GET chatrooms/*": async (request, name) => entity("chatRoom", await describe(await roomAddress(request, name))),
    async "PUT chatrooms/*"(request, name) {
      const given = readBody(request, "chatRoom", ROOM);
      if (given.roomName.toLowerCase() !== name.toLowerCase()) {
        invalid("renaming a room is not supported: roomName must be the name in the path");
      }
      await save(request, given);
      return OK;
    },
    async "DELETE chatrooms/*"(request, name) {
      const { room } = await api.getRoom({ room: await roomAddress(request, name) }).catch(missingRoom);
      await api.destroyRoom({ room }).catch(missingRoom);
      return OK;
    },
    "GET chatrooms/*/occupants": async (request, name) => entities("occupants", "occupant", await occupantsOf(request, name)),
    async "GET chatrooms/*/participants"(request, name) {
      const occupants = (await occupantsOf(request, name)).filter(({ role }) => role === "participant");
      const participants = occupants.map(({ jid, role, affiliation }) => ({ jid, role, affiliation }));
      return entities("participants", "participant", participants);
    },
    "POST chatrooms/*/invite"(request, name) {
      const { jidsToInvite = [], reason } = readBody(request, "mucInvitations", record({ jidsToInvite: list("jid"), reason: text }));
      return invite(request, name, jidsToInvite, reason);
    },
    "POST chatrooms/*/invite/*"(request, name, invitee) {
      const { reason } = request.body ? readBody(request, "mucInvitation", record({ reason: text })) : {};
      return invite(request, name, [invitee], reason);
    },
    ...Object.assign({}, ...Object.entries(AFFILIATIONS).map(([field, affiliation]) => affiliationRoutes(field, affiliation))),
  };
}

// Sessions

const PRESENCE_NAMES = { chat: "Available to Chat", away: "Away", xa: "Extended Away", dnd: "Do Not Disturb" };

function describeSession({ user, resource, show, status, priority, ip, since, tls }) {
  const creationDate = since ? Date.parse(since) : 0;
  return {
    sessionId: `${user}/${resource}`,
    username: localPart(user),
    resource,
    node: "Local",
    sessionStatus: "Authenticated",
    // Openfire also says "Online" for a session that has sent no presence.
    presenceStatus: PRESENCE_NAMES[show] ?? "Online",
    presenceMessage: status ?? undefined,
    priority: priority ?? 0,
    hostAddress: ip ?? undefined,
    hostName: ip ?? undefined,
    creationDate,
    lastActionDate: creationDate,
    secure: tls ?? false,
  };
}

function sessionRoutes(plugin) {
  const { api } = plugin;
  async function sessions(filter) {
    const found = [];
    for await (const page of pages(api.listSessions, filter)) {
      found.push(...page.map(describeSession));
      if (found.length > MAX_LISTED_ITEMS) tooMany("sessions", MAX_LISTED_ITEMS);
    }
    return entities("sessions", "session", found);
  }
  return {
    "GET sessions": () => sessions({ domain: plugin.domains[0] }),
    "GET sessions/*": (_, name) => sessions({ user: addressOf(plugin, name) }),
    async "DELETE sessions/*"(_, name) {
      await api.endSessions({ user: addressOf(plugin, name) }).catch(tolerate("not-found"));
      return OK;
    },
  };
}

// Routing

/** Calls the handler with the request and the value of each "*". */
function dispatch(routes, request) {
  const segments = request.path.split("/").filter(Boolean).map(decodeURIComponent);
  const [version, ...path] = segments;
  const method = request.method === "HEAD" ? "GET" : request.method;
  const isMatch = ({ pattern }) => pattern.length === path.length && pattern.every((part, i) => part === "*" || part === path[i]);
  const route = version === "v1" && routes.find((it) => it.method === method && isMatch(it));
  if (!route) {
    fail(501, UNSUPPORTED, "this route is not supported: only users, lockouts, rosters, groups, rooms and sessions can be managed");
  }
  return route.handler(request, ...path.filter((_, i) => route.pattern[i] === "*"));
}

function errorResponse(error, { method, path }) {
  const [status, exception] = classify(error) ?? [];
  if (!status) throw error;
  // Back ends often discard the response.
  if (![401, 404].includes(status)) console.warn(`${method} ${path}: ${status}: ${error.message}`);
  return { status, root: "error", json: { exception, message: error.message, resource: path } };
}

export default function (plugin) {
  const { secret, addresses, ignore, keep_sessions: keepSessions } = plugin.settings;
  if (plugin.domains.length !== 1) throw new Error("install this plug-in for one domain, with --domain");
  if (secret.length < MIN_SECRET_CHARS) throw new Error(`the secret must have at least ${MIN_SECRET_CHARS} characters`);
  const networks = splitList(addresses).map(parseNetwork);
  if (networks.length === 0) throw new Error("addresses must have at least one IP address or network");
  const ignored = splitList(ignore);
  const ignorable = Object.keys({ ...FIXED_FIELDS, ...CONDITIONAL_FIELDS });
  if (!ignored.every((field) => ignorable.includes(field))) throw new Error(`ignore accepts only ${ignorable.join(", ")}`);
  if (!["true", "false"].includes(keepSessions)) throw new Error("keep_sessions must be true or false");

  const users = userRoutes(plugin, keepSessions === "true");
  const tables = [users, rosterRoutes(plugin), groupRoutes(plugin), roomRoutes(plugin, ignored), sessionRoutes(plugin)];
  const routes = tables.flatMap(Object.entries).map(([key, handler]) => {
    const [method, path] = key.split(" ");
    return { method, pattern: path.split("/"), handler };
  });
  async function handle(request) {
    let response;
    try {
      authorize(request, networks, secret);
      response = await dispatch(routes, request);
    } catch (error) {
      response = errorResponse(error, request);
    }
    return render(response, request.headers);
  }
  // Every path reaches the handler, so that it can say which are not supported.
  let path = "";
  for (let depth = 1; depth <= MAX_PATH_SEGMENTS; depth++) {
    path += `/:segment${depth}`;
    for (const method of ["GET", "POST", "PUT", "DELETE"]) {
      plugin.route(method, path, handle);
      plugin.route(method, `${path}/`, handle);
    }
  }
  plugin.on("account.deleted", (event) => forgetMember(plugin, event.data.user));
  plugin.every("1d", () => copyRoles(plugin));
}
