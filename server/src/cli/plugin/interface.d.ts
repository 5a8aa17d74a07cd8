// The interface of Althing's plug-ins and their tests. Update this file with `althing reference plugin-types > althing.d.ts`.
/// <reference no-default-lib="true" />
/// <reference lib="es2023" />
/// <reference lib="esnext.array" />
/// <reference lib="esnext.collection" />
/// <reference lib="esnext.object" />
/// <reference lib="esnext.promise" />
/// <reference lib="esnext.string" />

/** The export `manifest`. */
export interface Manifest {
  api: 1;
  description?: string;
  /** The scopes that `plugin.api` needs. */
  scopes?: string[];
  /** The origins that `fetch` may reach, such as "https://app.example.org". */
  http?: string[];
  /** What happens to a stanza or an action whose hook has failed. The default is "refuse". */
  outage?: "pass" | "refuse";
  /** A setting without a default is required; without `settings`, any is accepted. With `http`, it is a URL whose origin `fetch` may reach. */
  settings?: Record<string, { description?: string; default?: string; secret?: boolean; http?: boolean }>;
}

type Handler<Input, Output> = (input: Input) => Output | void | Promise<Output | void>;
type Method = "GET" | "POST" | "PUT" | "PATCH" | "DELETE" | "OPTIONS";
type Child = Element | string | number | false | null | undefined | Child[];
type Prefix<Type> = Type extends `${infer First}.${string}` ? First : never;
type EventName = keyof Events | Prefix<keyof Events>;
type EventOf<Name extends string> = { [Type in keyof Events]: Type extends Name | `${Name}.${string}` ? Event<Type> : never }[keyof Events];

/** The argument of the default export. Register the same handlers each time it runs; use `api`, `store` and `fetch` only in handlers. */
export interface Plugin {
  readonly name: string;
  readonly settings: Readonly<Record<string, string>>;
  /** The domains that the plug-in is limited to. Empty if it applies to all. */
  readonly domains: readonly string[];
  /** Passes, rewrites, refuses or drops a stanza where it enters the server, or vetoes an action. */
  before<Name extends keyof Hooks>(name: Name, handler: Handler<Hooks[Name], Verdict>): void;
  before<Name extends keyof Hooks>(name: Name, options: Name extends keyof StanzaTypes ? Interest<Name> : Record<string, never>, handler: Handler<Hooks[Name], Verdict>): void;
  /** Responds to IQ requests for the server or an account. With `anyone`, also to those from outside the plug-in's domains. The namespace must not belong to the server or another plug-in. */
  handle(name: "iq", options: Interest<"iq"> & { namespace: string; anyone?: boolean }, handler: Handler<Stanza, Element | Verdict>): void;
  /** Handles committed events of a type or a prefix such as "room": in order, at least once, and on one node. */
  on<Name extends EventName>(type: Name, handler: (event: EventOf<Name>) => unknown): void;
  /** Creates the account `user`, and handles its messages and mentions: at least once, and each conversation in order. An error with `error.retry = false` is not retried, and appears in health. */
  bot(options: { user: string; name?: string }, handler: (message: BotMessage, chat: Chat) => void | Promise<void>): void;
  /** Handles "/name text" in local rooms, at most once. A name has up to 32 lower-case letters, digits, "-" and "_". A refusal is a private reply. */
  command(name: string, handler: Handler<Command, Verdict>): void;
  command(name: string, options: { description?: string }, handler: Handler<Command, Verdict>): void;
  /** Runs a job on one node, at an interval such as "30s", "5m", "1h" or "7d". */
  every(interval: string, handler: () => unknown): void;
  /** Serves a path such as "/notes/:id" below /plugins/NAME. It is public unless it names a scope. Returning nothing is status 204, and a refusal 403. Cookies pass in neither direction. */
  route(method: Method, path: string, handler: Handler<RouteRequest, RouteResponse | Verdict>): void;
  route(method: Method, path: string, options: { scope?: string }, handler: Handler<RouteRequest, RouteResponse | Verdict>): void;
  /** Delivers the notifications of the devices that register for the service `name`. Throw for a retry, optionally with `error.retryAfter` (a rate limit) or `error.backoff` in seconds. */
  pushService(name: string, handler: (push: Push) => PushResult | Promise<PushResult>): void;
  /** Signs a JSON Web Token with a PKCS #8 key in PEM: with ES256 for a P-256 key, or RS256 for an RSA key. */
  signJwt(options: { key: string; header?: Record<string, unknown>; claims: Record<string, unknown> }): string;
  /** The result that refuses. `condition` is a stanza error condition of RFC 6120, such as "forbidden". */
  refuse(reason?: string, condition?: string): Verdict;
  /** The result that discards a stanza silently. */
  drop(): Verdict;
  /** The result of a `register` hook that creates the account disabled. */
  startDisabled(): Verdict;
  /** A failed call throws an `Error` whose property `type` names the error type of the API, and whose `temporary` is true if a retry may succeed. */
  readonly api: Api;
  readonly store: Store;
  /** Sends a request to an origin of the manifest, and buffers up to 1 MiB of the response. `timeout` defaults to 4000 ms. With a `signal`, it streams like the global `fetch`. */
  fetch(url: string, options: FetchOptions & { timeout?: number; signal: AbortSignal }): Promise<Response>;
  fetch(url: string, options?: FetchOptions & { timeout?: number }): Promise<FetchResponse>;
  /** What an address is on this server, whether or not it exists. `rooms` is the room service of its `domain`. */
  locate(address: string): Promise<{ kind: "user" | "domain" | "room" | "service" | "component" | "remote"; domain: string | null; rooms: string | null }>;
  xml(name: string, attrs?: Element["attrs"] | null, ...children: Child[]): Element;
}

export interface BotMessage {
  /** Unique, and the same when the handler runs again. */
  readonly id: string;
  /** The author's bare JID, also in a room. */
  readonly sender: string;
  /** Without the marked quotation of a reply. In a room, also without the bot's name at its start. */
  readonly body: string;
  /** The text that a reply quotes, as the sender's client states it. */
  readonly quote: string | undefined;
  /** True if a room message only contains the bot's name, without addressing it. */
  readonly indirect: true | undefined;
  readonly room: string | undefined;
  /** The author's nickname in the room. */
  readonly nick: string | undefined;
}

export interface Chat {
  /** Up to 100 messages, by default 20. The oldest is first, and the current one is last. Bodies keep their quotations. Only the current one if the room would refuse its archive to the bot or the sender. */
  history(count?: number): Promise<{ sender: string; nick?: string; body: string }[]>;
  /** Sends a message, or streams one as corrections; remote users and open rooms get only the final text. A handler can send 100, and text over 16,000 characters is split. */
  reply(text: string | AsyncIterable<string>): Promise<void>;
  /** Aborted by an update, a failover or the time limit. */
  readonly signal: AbortSignal;
}

export interface Command {
  /** The bare JID, which the room may hide from other occupants. */
  readonly sender: string;
  readonly nick: string;
  readonly role: "moderator" | "participant";
  readonly room: string;
  /** What follows the name, trimmed. */
  readonly text: string;
  /** Posts as the room. A private reply reaches only the sender. */
  reply(text: string, options?: { private?: boolean }): Promise<void>;
}

/** A notification for one device. */
export interface Push {
  user: string;
  /** The `device_id` of the registration. The client has chosen it, like the other `options`. */
  token: string;
  options: Record<string, string>;
  /** Whether to alert the user. Otherwise, only wake the app. */
  alert: boolean;
  /** The address of the contact or room. It is null if the message is unknown, as after a node failure. */
  conversation: string | null;
  /** The name of the contact or room, or "New message". */
  title: string;
  /** Up to 500 bytes of the text, in a room after its author's name. */
  body: string;
  call: boolean;
  /** Why a call from `conversation` stops ringing. */
  ended: "answered" | "declined" | "missed" | null;
  /** The number of the user's pending messages. */
  pending: number;
}

/** "gone" removes the registration. `althing push test` shows `detail`. */
export type PushResult = "delivered" | "gone" | { outcome: "delivered" | "gone"; detail: string };

/** The result of `refuse`, `drop` or `startDisabled`, which the handler must return. */
export interface Verdict {
  readonly verdict: "refuse" | "drop" | "disable";
}

export interface StanzaTypes {
  message: "chat" | "groupchat" | "headline" | "normal";
  presence: "available" | "unavailable" | "subscribe" | "subscribed" | "unsubscribe" | "unsubscribed";
  iq: "get" | "set";
}

/** The stanzas that a handler wants. `element` and `namespace` describe a child of the stanza. `type` defaults to all except "unavailable". */
export interface Interest<Name extends keyof StanzaTypes> {
  type?: StanzaTypes[Name] | StanzaTypes[Name][];
  element?: string;
  namespace?: string;
}

/** The argument of each hook. Here, `address` is the client's IP address. */
export interface Hooks {
  message: Stanza;
  presence: Stanza;
  iq: Stanza;
  /** In-band registration and invitations. */
  register: { user: string; address: string; invited: boolean };
  /** Resource binding, but not resumption. The text of a refusal reaches only the log. */
  login: { user: string; resource: string; address: string | null };
  "room.create": { user: string; room: string; local: boolean };
  /** Also archive queries, registration and MucSub subscriptions, but not nickname changes. */
  "room.join": { user: string; room: string; local: boolean; nick: string | null; purpose: "join" | "archive" | "register" };
  upload: { user: string; name: string; size: number; content_type: string | null };
}

export interface Stanza {
  readonly name: keyof StanzaTypes;
  readonly type: StanzaTypes[keyof StanzaTypes];
  readonly id: string | null;
  readonly from: string;
  readonly to: string | null;
  /** `from` without its resource. */
  readonly sender: string;
  /** `to` without its resource, or the sender if there is no `to`. */
  readonly recipient: string;
  /** All recipients, including those of a multicast. */
  readonly recipients: string[];
  /** Whether the sender is a user of this server. */
  readonly local: boolean;
  /** All text that a recipient may see, for filters. */
  readonly text: string;
  /** Assigning to the body of a message removes its XHTML and translations. A stanza can grow by 64 KiB. */
  body: string | undefined;
  /** A hook can change its children, but not its attributes. */
  readonly element: Element;
  /** The first child element. An IQ request always has one. */
  readonly payload: Element;
}

export interface Element {
  name: string;
  /** An attribute in a namespace is named "{namespace}name". */
  attrs: Record<string, string | undefined>;
  children: (Element | string)[];
  readonly namespace: string | undefined;
  text: string;
  all(name?: string | null, namespace?: string): Element[];
  child(name?: string | null, namespace?: string): Element | undefined;
  append(...children: Child[]): this;
  /** Removes the matching child elements. */
  remove(name?: string | null, namespace?: string): this;
  toString(): string;
}

/** JSON values that all nodes share, under keys shorter than 2 KiB. A missing value is `undefined`. */
export interface Store {
  /** The values of one user, which are deleted with the account. */
  user(address: string): Store;
  get(key: string): Promise<any>;
  get<Value>(key: string): Promise<Value | undefined>;
  set(key: string, value: unknown): Promise<void>;
  delete(key: string): Promise<void>;
  /** Sets the value only if it equals `expected`, and returns whether it did. */
  compareAndSet(key: string, expected: unknown, value: unknown): Promise<boolean>;
  /** Changes a value atomically. `change` may run several times, and must not be async. */
  update<Value>(key: string, change: (value: any) => Value): Promise<Value>;
  entries<Value = any>(prefix?: string): AsyncIterable<[string, Value]>;
}

export interface Event<Type extends keyof Events> {
  id: string;
  type: Type;
  time: string;
  /** The account or the room. */
  subject?: string;
  /** The name of the API key that caused it: "plugin:NAME" for a plug-in. */
  apikey?: string;
  data: Events[Type];
}

export interface RouteRequest {
  method: Method | "HEAD";
  path: string;
  params: Record<string, string>;
  query: Record<string, string>;
  /** The names are lowercase. */
  headers: Record<string, string>;
  form: Record<string, string>;
  body: string;
  /** The parsed body. If it is invalid, reading this ends the handler with status 400. */
  readonly json: any;
  /** The client's IP address. */
  address: string;
  /** The name of the API key, if the route has a scope. */
  key: string | null;
}

export interface RouteResponse {
  status?: number;
  headers?: Record<string, string>;
  json?: unknown;
  text?: string;
  /** Runs under the content security policy "sandbox allow-forms allow-scripts". */
  html?: string;
}

export interface FetchOptions {
  /** The default is POST with a body, and GET without one. */
  method?: string;
  headers?: Record<string, string>;
  json?: unknown;
  body?: string;
}

export interface FetchResponse {
  status: number;
  ok: boolean;
  headers: { get(name: string): string | null };
  text(): Promise<string>;
  json(): Promise<any>;
}

/** The argument of a test file's default export. Each test gets a new server for the domain localhost, and has 60 seconds. */
export type Test = (name: string, run: (t: TestContext) => unknown) => void;

export interface TestContext {
  /** Creates NAME@localhost if necessary, logs in, and sends initial presence. */
  user(name: string): Promise<TestClient>;
  /** Registers NAME@localhost in band, as a new user would. Returns the result or error. */
  register(name: string): Promise<ReceivedStanza>;
  /** Waits for up to 30 seconds of real time. */
  sleep(milliseconds: number): Promise<void>;
  /** Waits until the plug-in is idle. Then moves `Date` forward for the plug-in and the test, fires pending timeouts, and runs each due `every` job once. The server's clock does not change. */
  advance(milliseconds: number): Promise<void>;
  /** Responds to requests for URLs with this prefix. The last response repeats, and later stubs take precedence. Requests without a stub then fail. */
  stub(prefix: string, ...responses: StubResponse[]): Stub;
  /** All operations, with the rights of the operator. */
  readonly api: Api;
  /** Requests a route of the plug-in, such as "/count". */
  fetch(path: string, options?: FetchOptions): Promise<FetchResponse>;
  /** Fails unless both values are equal as JSON. The order of keys does not matter. */
  equal(actual: unknown, expected: unknown): void;
  ok(value: unknown, message?: string): void;
}

export interface StubResponse {
  status?: number;
  headers?: Record<string, string>;
  /** Milliseconds before the response. */
  delay?: number;
  json?: unknown;
  text?: string;
  /** Pieces of the body, pauses in milliseconds, or a broken connection. */
  stream?: (string | number | { error: string })[];
  /** Fails the request with a network error. */
  error?: string;
}

export interface Stub {
  /** Takes the oldest unread request. Fails after 5 seconds without one. */
  next(): Promise<{ method: string; url: string; headers: Record<string, string>; body: string; readonly json: any }>;
}

export interface TestClient {
  /** The address of the account, such as "ann@localhost". */
  readonly address: string;
  /** The address with the resource. */
  readonly jid: string;
  send(xml: string): Promise<void>;
  /** Sends a message to a user, or to a joined room. */
  message(to: string, body: string): Promise<void>;
  /** Joins or creates a room, even one that a setting names, with the user's name as nickname, and returns its address. */
  join(room: string): Promise<string>;
  /** Invites a bot to a joined room, and waits until it has joined. */
  invite(room: string, bot: string): Promise<void>;
  /** Takes the oldest complete message from an address, except those of the test's own occupants. Fails after 15 seconds without one, or if it is the apology for a failed handler, which `next` can take. */
  answer(from: string): Promise<ReceivedStanza>;
  /** Sends a message or a command, and returns the first `answer` after it. */
  ask(to: string, body: string): Promise<ReceivedStanza>;
  /** Sends a request, and returns its result or error. */
  iq(type: "get" | "set", payload: string, to?: string): Promise<ReceivedStanza>;
  /** Takes the oldest stanza whose XML contains the text, or that passes the function. Fails after 5 seconds without one. */
  next(match: string | ((stanza: ReceivedStanza) => unknown)): Promise<ReceivedStanza>;
}

export interface ReceivedStanza {
  name: string;
  type: string | null;
  id: string | null;
  from: string | null;
  body: string | null;
  /** Whether only the sender of a command gets it. */
  private: boolean;
  xml: string;
}
