// SCIM 2.0 for one single sign-on domain, at /plugins/scim. Section numbers refer to RFC 7644.
//
// The server keeps each person's names and state. A user's store has the other attributes, and the names of the user's groups.
// The shared store has "group/ID", and "members/ID/BUCKET" with user ids by the group's names as they were last applied to them.
export const manifest = {
  api: 1,
  description: "Lets an identity provider manage users and groups with SCIM 2.0",
  scopes: ["users:read", "users:write"],
  settings: { token: { description: "the provider's bearer token: a long random string", secret: true } },
};

const CORE = "urn:ietf:params:scim:schemas:core:2.0:";
const MESSAGES = "urn:ietf:params:scim:api:messages:2.0:";
const ENTERPRISE = "urn:ietf:params:scim:schemas:extension:enterprise:2.0:User";
const MIN_TOKEN_CHARS = 16;
// These keep a request within the limits of a route.
const MAX_RESULTS = 100;
const MAX_RESOURCE_CHARS = 5000;
const MAX_MEMBER_CHANGES = 500;
const MAX_MEMBER_LINKS = 1000;
const MEMBER_CHANGES_MS = 5000;
// Reading one value for each member would take too much CPU time. Changing this number loses the stored members.
const BUCKETS = 61;
const CONCURRENCY = 16;
const API_ERRORS = { conflict: [409, "uniqueness"], full: [409], invalid: [400, "invalidValue"], "not-found": [404], "too-large": [413] };

function fail(status, scimType, message) {
  throw Object.assign(new Error(message), { status, scimType });
}

const isObject = (value) => typeof value === "object" && value !== null && !Array.isArray(value);
const lower = (value) => String(value).toLowerCase();
const isEqual = (one, other) => JSON.stringify(one) === JSON.stringify(other);
/** Attribute names are case-insensitive (RFC 7643 §2.1). */
const field = (object, name) => Object.entries(object ?? {}).find(([key]) => lower(key) === lower(name))?.[1];

/** Takes the same time wherever the first difference is. */
function isSame(given, secret) {
  let difference = given.length ^ secret.length;
  for (let i = 0; i < secret.length; i++) difference |= given.charCodeAt(i) ^ secret.charCodeAt(i);
  return difference === 0;
}

const USUAL = { type: "string", multiValued: false, required: false, caseExact: false, mutability: "readWrite", returned: "default", uniqueness: "none" };
const attribute = (name, more) => ({ name, ...USUAL, ...more });
const strings = (names) => names.split(" ").map((name) => attribute(name));
const complex = (name, subAttributes, more) => attribute(name, { type: "complex", subAttributes, ...more });
const plural = (name, parts = strings("value")) => complex(name, [...parts, ...strings("type"), attribute("primary", { type: "boolean" })], { multiValued: true });
const reference = (name, type) => attribute(name, { type: "reference", referenceTypes: [type] });
const links = (type) => [attribute("value"), reference("$ref", type), attribute("display", { mutability: "readOnly" })];

const ACTIVE = attribute("active", { type: "boolean" });
// Most attributes are only stored. Entra ID resends those that it cannot read back, and Canaille fails if the schema lacks one.
const USER = [
  attribute("userName", { required: true, uniqueness: "server" }),
  ACTIVE,
  attribute("password", { mutability: "writeOnly", returned: "never", description: "Discarded: users log in at the provider." }),
  ...strings("displayName title preferredLanguage"),
  reference("profileUrl", "external"),
  complex("name", strings("formatted familyName givenName")),
  plural("emails"),
  plural("phoneNumbers"),
  plural("photos", [reference("value", "external")]),
  plural("addresses", strings("formatted streetAddress locality region postalCode country")),
  complex("groups", links("Group"), { multiValued: true, mutability: "readOnly", returned: "never" }),
];
const EMPLOYEE = strings("employeeNumber organization department");
const MEMBERS = complex("members", [...links("User"), attribute("type", { canonicalValues: ["User"] })], { multiValued: true });
const GROUP = [attribute("displayName", { required: true, uniqueness: "server" }), MEMBERS];
const TYPES = {
  Users: complex("User", [attribute("externalId"), ...USER, complex(ENTERPRISE, EMPLOYEE)]),
  Groups: complex("Group", [attribute("externalId"), ...GROUP]),
};

const DISCOVERY = {
  Schemas: [
    { id: `${CORE}User`, name: "User", attributes: USER },
    { id: `${CORE}Group`, name: "Group", attributes: GROUP },
    { id: ENTERPRISE, name: "EnterpriseUser", attributes: EMPLOYEE },
  ],
  ResourceTypes: [
    { id: "User", name: "User", endpoint: "/Users", schema: `${CORE}User`, schemaExtensions: [{ schema: ENTERPRISE, required: false }] },
    { id: "Group", name: "Group", endpoint: "/Groups", schema: `${CORE}Group` },
  ],
};
const SERVICE = {
  schemas: [`${CORE}ServiceProviderConfig`],
  patch: { supported: true },
  filter: { supported: true, maxResults: MAX_RESULTS },
  bulk: { supported: false, maxOperations: 0, maxPayloadSize: 0 },
  changePassword: { supported: false },
  sort: { supported: false },
  etag: { supported: false },
  authenticationSchemes: [{ type: "oauthbearertoken", name: "Bearer token", description: "The plug-in's setting token" }],
};

/** §3.3: other attributes are ignored. */
const writable = (parent, name) => parent.subAttributes?.find((it) => lower(it.name) === lower(name) && it.mutability === "readWrite");

/** Checks a value, and returns it with the schema's spelling. */
function clean(definition, value, isList = definition.multiValued) {
  if (value === null || value === undefined) return undefined;
  // A group can have thousands of members, so only their ids are read.
  if (definition === MEMBERS) return [].concat(value).map((it) => (typeof it?.value === "string" ? it.value : fail(400, "invalidValue", "a member needs a value")));
  if (isList) return [value].flat().flatMap((item) => clean(definition, item, false) ?? []);
  // Entra ID sends "False".
  if (definition.type === "boolean" && typeof value !== "object" && ["true", "false"].includes(lower(value))) return lower(value) === "true";
  if (["string", "reference"].includes(definition.type) && typeof value === "string") return value;
  if (definition.type !== "complex" || !isObject(value)) fail(400, "invalidValue", `${definition.name} must have the type ${definition.type}`);
  const result = {};
  for (const [key, item] of Object.entries(value)) {
    const child = writable(definition, withoutSchema(key));
    if (child) result[child.name] = clean(child, item);
  }
  return result;
}

const withoutSchema = (path) => path.replace(/^urn:ietf:params:scim:schemas:core:2\.0:(User|Group):/i, "");

/** The part of §3.4.2.2 that providers use. Returns pairs of a lowercase name and a value. */
function parseFilter(filter) {
  const invalid = () => fail(400, "invalidFilter", 'a filter must have the form NAME eq "VALUE", or several joined by "and"');
  if (typeof filter !== "string" || filter.length > MAX_RESOURCE_CHARS) invalid();
  const pattern = /\s*([\w:.]+)(\[value)?\s+eq\s+("(?:[^"\\\p{Cc}]|\\.)*"|true|false)(\])?(?:\s+and\s(?=.)|\s*$)/iuy;
  const terms = [];
  do {
    const [, name, open, value, close] = pattern.exec(filter) ?? invalid();
    if (!open !== !close) invalid();
    terms.push([lower(withoutSchema(name)).replace(/\.value$/, ""), String(parseJson(value) ?? invalid())]);
  } while (pattern.lastIndex < filter.length);
  return terms;
}

function parseJson(text) {
  try {
    return JSON.parse(text);
  } catch {
    return undefined;
  }
}

const matches = (object, terms) => terms.every(([name, value]) => (name.endsWith("id") ? field(object, name) === value : lower(field(object, name) ?? "") === lower(value)));

/** §3.10, with the filter of §3.5.2. */
function parsePath(path) {
  if (typeof path !== "string") fail(400, "invalidPath", "a path must be a string");
  if (lower(path).startsWith(lower(ENTERPRISE))) return { name: ENTERPRISE, part: path.slice(ENTERPRISE.length + 1) };
  const [, name, filter, part] = /^(urn:.*|[\w$-]+)(?:\[(.+)\])?(?:\.([\w$-]+))?$/.exec(withoutSchema(path)) ?? fail(400, "invalidPath", "a path is malformed");
  return { name, terms: filter && parseFilter(filter), part };
}

/** §3.5.2. Returns one step for each attribute. Entra ID capitalizes `op`, and Okta omits `path`. */
function parsePatch(type, body) {
  const operations = field(body, "Operations");
  if (!Array.isArray(operations) || operations.length === 0) fail(400, "invalidSyntax", "Operations must be a list of operations");
  return operations.flatMap((operation) => {
    const [verb, path, value] = ["op", "path", "value"].map((name) => field(operation, name));
    const op = typeof verb === "string" && lower(verb);
    if (!["add", "replace", "remove"].includes(op)) fail(400, "invalidSyntax", "op must be add, replace or remove");
    if (!path && op === "remove") fail(400, "noTarget", "remove needs a path");
    if (op !== "remove" && (path ? value === undefined : !isObject(value))) fail(400, "invalidValue", `${op} needs a value`);
    const steps = (path ? [[path, value]] : Object.entries(value)).map(([key, item]) => ({ op, value: item, ...parsePath(key) }));
    return steps.map((step) => ({ ...step, definition: writable(type, step.name) })).filter((step) => step.definition);
  });
}

function applyStep(resource, { op, definition, terms, part, value }) {
  const { name, multiValued, subAttributes, required } = definition;
  if ((part && !subAttributes) || (terms && !multiValued)) fail(400, "invalidPath", `${name} has no such part`);
  if (op === "remove" && required) fail(400, "mutability", `${name} is required`);
  const given = op === "remove" ? null : value;
  const merge = (old) => {
    const item = clean(definition, part ? { [part]: given } : given, false);
    return isObject(item) ? { ...old, ...item } : item;
  };
  if (!multiValued) {
    resource[name] = merge(resource[name]);
    return;
  }
  let items = resource[name] ?? [];
  if (terms || part) {
    const isTarget = (item) => matches(item, terms ?? []);
    // Entra ID creates an item by setting emails[type eq "work"].value.
    if (op !== "remove" && !items.some(isTarget)) items.push(clean(definition, Object.fromEntries(terms ?? []), false));
    items = items.flatMap((item) => (isTarget(item) ? (merge(item) ?? []) : item));
  } else {
    const added = clean(definition, given) ?? [];
    items = [...items.filter((item) => op === "add" && !added.some((other) => isEqual(item, other))), ...added];
  }
  resource[name] = items.length > 0 ? items : undefined;
}

/** Returns the ids that join and leave, and whether all others leave. */
function memberChanges(steps) {
  const removed = new Set();
  let [added, replaces] = [new Set(), false];
  for (const { op, terms, part, value } of steps) {
    if (part || (terms && (op !== "remove" || terms[0][0] !== "value"))) fail(400, "invalidPath", "members can only be added, replaced and removed by value");
    // Okta names a leaving member in the path, and Entra ID in the value.
    const ids = terms ? [terms[0][1]] : clean(MEMBERS, value);
    if (op === "replace" || (op === "remove" && !ids)) [added, replaces] = [new Set(), true];
    const [to, from] = op === "remove" ? [removed, added] : [added, removed];
    ids?.forEach(to.add, to);
    if (from.size > 0) ids?.forEach(from.delete, from);
  }
  return { added: [...added], removed: [...removed], replaces };
}

function check(resource, required) {
  if (!resource[required]) fail(400, "invalidValue", `${required} is required`);
  if (JSON.stringify(resource).length > MAX_RESOURCE_CHARS) fail(413, undefined, `a resource can have up to ${MAX_RESOURCE_CHARS} characters`);
  return resource;
}

/** §3.9. Returns a function that reduces a resource to the requested attributes. */
function selection(query) {
  const [only, except] = ["attributes", "excludedAttributes"].map((key) => (clean(attribute(key), query[key], true) ?? []).flatMap((text) => text.match(/[^\s,]+/g) ?? []).map(parsePath));
  const [paths, keeps] = only.length > 0 ? [only, true] : [except, false];
  const select = ([key, value]) => {
    const parts = paths.filter(({ name }) => lower(name) === lower(key)).map(({ part }) => lower(part ?? ""));
    if (["id", "schemas"].includes(key)) return [[key, value]];
    if (parts.length === 0 || parts.includes("")) return parts.length > 0 === keeps ? [[key, value]] : [];
    const reduce = (item) => (isObject(item) ? Object.fromEntries(Object.entries(item).filter(([name]) => parts.includes(lower(name)) === keeps)) : item);
    return [[key, Array.isArray(value) ? value.map(reduce) : reduce(value)]];
  };
  return (resource) => (paths.length > 0 ? Object.fromEntries(Object.entries(resource).flatMap(select)) : resource);
}

const notFound = () => fail(404, undefined, "there is no such resource");

function needFilterBy(terms, names) {
  if (terms.some(([name]) => !names.map(lower).includes(name))) fail(400, "invalidFilter", `a filter can only use ${names.join(", ")}`);
}

/** Concurrent requests for two groups may overtake each other, so this repeats until the stored groups are the applied ones. */
async function applyGroups({ api, store, domains: [domain] }, { id, user }) {
  for (let applied, groups; !isEqual(applied, (groups = await store.user(user).get("groups"))); applied = groups) {
    await api.changePerson({ domain, id, groups: Object.values(groups ?? {}).flat() });
  }
}

/** An id begins with the account's name in hexadecimal. */
const bucketKey = (group, id) => `members/${group}/${BigInt(`0x0${/^[\da-f]*/.exec(id)[0]}`) % BigInt(BUCKETS)}`;
const idsIn = (texts) => texts.join("").split(" ").slice(0, -1);

/** Records a member with the group's names, or removes it without them. Each id is followed by a space. */
function recordMember(store, group, id, names) {
  return store.update(bucketKey(group, id), (old = {}) => {
    const lists = Object.entries(old).map(([key, ids]) => [key, ` ${ids}`.replace(` ${id} `, " ").slice(1)]);
    const bucket = Object.fromEntries(lists.filter(([, ids]) => ids));
    if (names) bucket[names] = `${bucket[names] ?? ""}${id} `;
    return Object.keys(bucket).length > 0 ? bucket : undefined;
  });
}

function users(plugin) {
  const { api, store } = plugin;
  const [domain] = plugin.domains;
  const find = async (id) => (await api.listPeople({ domain, id })).items[0] ?? notFound();

  /** For a person who logged in before provisioning, `searched` has the name or id that matched. */
  async function describe(person, searched = {}) {
    const { omitsActive, ...attributes } = (await store.user(person.user).get("attributes")) ?? {};
    const [userName, externalId] = [person.user_name ?? searched.username ?? person.user, person.external_id ?? searched.externalid];
    return { id: person.id, userName, externalId, active: omitsActive && person.active ? undefined : person.active, ...attributes };
  }

  /** A mistake in another attribute must not keep a leaver in. */
  async function update(id, active, edit) {
    try {
      return await save(id, await edit());
    } catch (error) {
      if (id && clean(ACTIVE, active) === false) await api.changePerson({ domain, id, active: false });
      throw error;
    }
  }

  async function save(id, { userName, externalId, active, ...attributes }) {
    const { formatted, givenName, familyName } = attributes.name ?? {};
    const name = attributes.displayName || formatted || [givenName, familyName].join(" ").trim() || undefined;
    const input = { domain, user_name: userName, external_id: externalId, active, name };
    const person = await (id ? api.changePerson({ id, ...input }) : api.createPerson(input));
    await store.user(person.user).set("attributes", attributes);
    await applyGroups(plugin, person);
    return describe(person);
  }

  async function patched(id, steps) {
    const user = { ...(await describe(await find(id))), id: undefined };
    for (const step of steps) applyStep(user, step);
    check(user, "userName");
    Object.assign(user, { omitsActive: user.active === undefined, externalId: user.externalId ?? "" });
    // Sending these back unchanged could undo a concurrent deactivation or renaming.
    for (const name of ["userName", "externalId", "active"]) {
      if (!steps.some((step) => step.definition.name === name)) user[name] = undefined;
    }
    return user;
  }

  return {
    get: async (id) => describe(await find(id)),
    put: (id, body) => update(id, field(body, "active"), () => check(clean(TYPES.Users, body), "userName")),
    async list(terms, offset, count) {
      needFilterBy(terms, ["id", "userName", "externalId"]);
      const searched = Object.fromEntries(terms);
      const query = terms.length > 0 ? { id: searched.id, user_name: searched.username, external_id: searched.externalid } : { offset, limit: count || 1 };
      const { items, total } = await api.listPeople({ domain, ...query });
      const found = (await Promise.all(items.map((person) => describe(person, terms.length === 1 ? searched : {})))).filter((user) => matches(user, terms));
      return terms.length > 0 ? { total: found.length, page: found.slice(offset, offset + count) } : { total, page: found.slice(0, count) };
    },
    patch: (id, steps) => update(id, steps.findLast((step) => step.definition === ACTIVE)?.value, () => patched(id, steps)),
    async delete(id) {
      const { user } = await api.changePerson({ domain, id, removed: true, groups: [] });
      for (const group of Object.keys((await store.user(user).get("groups")) ?? {})) await recordMember(store, group, id);
      for (const key of ["groups", "attributes"]) await store.user(user).delete(key);
    },
  };
}

function groups(plugin) {
  const { api, store } = plugin;
  const find = async (id) => (await store.get(`group/${id}`)) ?? notFound();
  const namesOf = (group) => JSON.stringify([group.displayName, group.externalId || group.displayName]);
  // The CPU limit applies between two requests to the server.
  const pause = () => store.get("");
  const readBucket = async (group, id) => idsIn(Object.values((await store.get(bucketKey(group, id))) ?? {}));

  async function read(prefix) {
    const found = [];
    for await (const [, value] of store.entries(prefix)) found.push(value);
    return found;
  }

  /** The membership is recorded last, so that a retry repeats what has failed. */
  async function setMember(group, id, names) {
    const [person] = (await api.listPeople({ domain: plugin.domains[0], id })).items;
    if (person) {
      await store.user(person.user).update("groups", (old) => ({ ...old, [group.id]: parseJson(names) }));
      // One unlinked account must not block its group. It joins at its next update.
      await applyGroups(plugin, person).catch((error) => (error.type === "conflict" ? console.warn(error.message) : Promise.reject(error)));
    } else if (names) console.warn(`the group ${group.displayName} has an unknown member, who is ignored: ${id}`);
    await recordMember(store, group.id, id, person && names);
  }

  async function setMembers(group, { added = [], removed = [], replaces }, isRenamed) {
    const [names, deadline] = [namesOf(group), Date.now() + MEMBER_CHANGES_MS];
    if (replaces || isRenamed || added.length + removed.length > CONCURRENCY) {
      const buckets = await read(`members/${group.id}/`);
      await pause();
      const [current, named] = [idsIn(buckets.flatMap(Object.values)), new Set(replaces ? added : removed)];
      removed = current.filter((id) => named.has(id) !== replaces);
      if (isRenamed && !replaces) added = added.concat(current.filter((id) => !named.has(id)));
      await pause();
      const applied = new Set(idsIn(buckets.map((bucket) => bucket[names])));
      added = added.filter((id) => !applied.has(id));
    }
    const changes = removed.concat(added);
    for (let done = 0; done < changes.length; done += CONCURRENCY) {
      if (done >= MAX_MEMBER_CHANGES || (done > 0 && Date.now() > deadline)) fail(503, undefined, `${changes.length - done} memberships are not changed yet: retry to continue`);
      await Promise.all(changes.slice(done, done + CONCURRENCY).map((id, at) => setMember(group, id, done + at < removed.length ? undefined : names)));
    }
  }

  async function save(old, attributes, changes) {
    const group = { ...check(attributes, "displayName"), id: old?.id ?? crypto.randomUUID(), isPartial: undefined };
    if (group.displayName !== old?.displayName) {
      const other = (await read("group/")).find((it) => it.id !== group.id && lower(it.displayName) === lower(group.displayName));
      if (other && (old || !other.isPartial)) fail(409, "uniqueness", "another group has this displayName");
      // A retry continues an unfinished creation.
      group.id = other?.id ?? group.id;
    }
    if (!old) await store.set(`group/${group.id}`, { ...group, isPartial: true });
    await setMembers(group, changes, old && namesOf(old) !== namesOf(group));
    if (!isEqual(old, group)) await store.set(`group/${group.id}`, group);
    return group;
  }

  return {
    get: find,
    async put(id, body) {
      await pause();
      const { members, ...attributes } = clean(TYPES.Groups, body);
      return save(id && (await find(id)), attributes, { added: members, replaces: true });
    },
    async list(terms, offset, count) {
      needFilterBy(terms, ["id", "displayName", "externalId", "members"]);
      const [{ members }, others, found] = [Object.fromEntries(terms), terms.filter(([name]) => name !== "members"), []];
      for (const group of await read("group/")) {
        if (matches(group, others) && (members === undefined || (await readBucket(group.id, members)).includes(members))) found.push(group);
      }
      return { total: found.length, page: found.slice(offset, offset + count) };
    },
    async members(id, base) {
      const ids = idsIn((await read(`members/${id}/`)).flatMap(Object.values));
      const members = ids.map((value) => (ids.length > MAX_MEMBER_LINKS ? { value } : { value, type: "User", $ref: `${base}/Users/${value}` }));
      await pause();
      return members;
    },
    async patch(id, steps) {
      const old = await find(id);
      const group = { ...old };
      for (const step of steps) if (step.definition !== MEMBERS) applyStep(group, step);
      await save(old, group, memberChanges(steps.filter((step) => step.definition === MEMBERS)));
    },
    async delete(id) {
      await setMembers(await find(id), { replaces: true });
      await store.delete(`group/${id}`);
    },
    /** Removes a deleted account's memberships, unless its address has a new holder in the same group. */
    async forget(user) {
      const prefix = encodeURIComponent(user.split("@")[0]).replace(/%(..)|./g, (text, code) => lower(code ?? text.charCodeAt(0).toString(16)));
      const current = await store.user(user).get("groups");
      for (const { id } of await read("group/")) {
        for (const member of await readBucket(id, prefix)) if (member.startsWith(`${prefix}-`) && !current?.[id]) await recordMember(store, id, member);
      }
    },
  };
}

const listOf = (Resources, totalResults = Resources.length, startIndex = 1) => ({ schemas: [`${MESSAGES}ListResponse`], totalResults, startIndex, itemsPerPage: Resources.length, Resources });

function integer(value, usual, least, most) {
  if (value === undefined || value === null) return usual;
  if (typeof value === "object" || !/^-?\d+$/.test(value)) fail(400, "invalidValue", "startIndex and count must be integers");
  return Math.min(Math.max(Number(value), least), most);
}

async function respond(plugin, request) {
  const { headers, params } = request;
  const [method, { endpoint, id }] = [request.method.replace("HEAD", "GET"), params];
  if (!isSame(/^Bearer +(.*)/i.exec(headers.authorization)?.[1] ?? "", plugin.settings.token)) fail(401, undefined, "the bearer token is missing or wrong");
  const base = `${headers["x-forwarded-proto"] === "http" ? "http" : "https"}://${headers.host ?? plugin.domains[0]}/plugins/${plugin.name}`;
  const wrongMethod = () => fail(405, undefined, `this resource does not support ${method}`);
  const complete = (resource, resourceType = endpoint.slice(0, -1)) => ({
    schemas: [CORE + resourceType, ...(resource[ENTERPRISE] ? [ENTERPRISE] : [])],
    ...resource,
    meta: { resourceType, location: `${base}/${endpoint}/${resource.id}` },
  });
  if (endpoint === "ServiceProviderConfig") return method === "GET" ? { json: SERVICE } : wrongMethod();
  if (Object.hasOwn(DISCOVERY, endpoint)) {
    const all = DISCOVERY[endpoint].map((resource) => complete(resource));
    return method === "GET" ? { json: id ? (all.find((it) => it.id === id) ?? notFound()) : listOf(all) } : wrongMethod();
  }
  if (endpoint === ".search") fail(501, undefined, "search in /Users or /Groups");
  if (!Object.hasOwn(TYPES, endpoint)) notFound();

  const body = ["GET", "DELETE"].includes(method) ? {} : parseJson(request.body);
  if (!isObject(body)) fail(400, "invalidSyntax", "the body must be a JSON object");
  const isSearch = method === "POST" && id === ".search";
  const [type, resources, query] = [TYPES[endpoint], (endpoint === "Users" ? users : groups)(plugin), isSearch ? body : request.query];
  const select = selection(query);
  async function present(resource) {
    const members = select({ members: true }).members && (await resources.members?.(resource.id, base));
    return select(complete({ ...resource, isPartial: undefined, members }));
  }
  if (isSearch || (method === "GET" && !id)) {
    const [start, count] = [integer(query.startIndex, 1, 1, 2 ** 31), integer(query.count, MAX_RESULTS, 0, MAX_RESULTS)];
    const { total, page } = await resources.list(query.filter ? parseFilter(query.filter) : [], start - 1, count);
    return { json: listOf(await Promise.all(page.map(present)), total, start) };
  }
  if ((method === "POST") === Boolean(id)) wrongMethod();
  const put = () => resources.put(id, body);
  const actions = { GET: () => resources.get(id), POST: put, PUT: put, PATCH: () => resources.patch(id, parsePatch(type, body)), DELETE: () => resources.delete(id) };
  const resource = await actions[method]();
  return resource ? { status: id ? 200 : 201, headers: { location: complete(resource).meta.location }, json: await present(resource) } : { status: 204 };
}

/** §3.12. */
function errorResponse(error) {
  const [status, scimType] = error.temporary ? [503] : (API_ERRORS[error.type] ?? [error.status, error.scimType]);
  if (!status) throw error;
  if (![401, 404].includes(status)) console.warn(`responded with ${status}: ${error.message}`);
  const headers = { 401: { "www-authenticate": "Bearer" }, 503: { "retry-after": 1 } }[status];
  return { status, headers, json: { schemas: [`${MESSAGES}Error`], status: String(status), scimType, detail: error.message } };
}

export default function (plugin) {
  if (plugin.domains.length !== 1) throw new Error("install this plug-in for one domain, with --domain");
  if (plugin.settings.token.length < MIN_TOKEN_CHARS) throw new Error(`the token must have at least ${MIN_TOKEN_CHARS} characters`);
  async function handle(request) {
    const response = await respond(plugin, request).catch(errorResponse);
    return { ...response, headers: { "content-type": "application/scim+json", ...response.headers } };
  }
  for (const method of ["GET", "POST", "PUT", "PATCH", "DELETE"]) {
    for (const path of ["/:endpoint", "/:endpoint/", "/:endpoint/:id"]) plugin.route(method, path, handle);
  }
  plugin.on("account.deleted", (event) => groups(plugin).forget(event.data.user));
}
