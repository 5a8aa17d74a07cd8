/**
 * Logs in, and stays connected until `close()`. Rejects if the credentials are wrong or no URL can be reached.
 *
 * Users and groups are identified by their addresses, such as `ben@example.org`. Names, texts and files come from
 * other users: never treat them as HTML.
 *
 * Every array and object that a property returns stays the same object until its content changes.
 */
export function connect(options: ConnectOptions): Promise<Chat>;

export interface ConnectOptions {
  /** The WebSocket URL, such as `wss://example.org/xmpp-websocket`. Several URLs are tried in turn. */
  url: string | readonly string[];
  /** The user's address. */
  user: string;
  /** Fetches a login token from your back end. It is called for each connection attempt. */
  token?: () => string | Promise<string>;
  password?: string;
  /**
   * Keeps the user logged in: a password login saves a revocable device token here, and later calls need no password.
   * Pass `localStorage` or `sessionStorage`.
   */
  storage?: Pick<Storage, "getItem" | "setItem" | "removeItem">;
}

/** The error of all operations. */
export class ChatError extends Error {
  constructor(code: string, message?: string, options?: ErrorOptions);
  /** `disconnected`, `timeout`, `closed`, or an XMPP error condition such as `not-authorized` or `forbidden`. */
  readonly code: string;
}

/** While `reconnecting`, messages are queued and other operations wait for up to a minute. `closed` is final. */
export type State = "online" | "reconnecting" | "closed";

export interface Events {
  /** A message was committed after `connect()`: once each, in order per conversation, including the user's own. */
  message: Message;
  /** A loaded message was edited, retracted, reacted to or read, has bounced, or shows a name that has changed. */
  update: Message;
  /** A property of the conversation has changed. A burst of changes causes one event. */
  conversation: Conversation;
  /** `contacts`, `requests` or `blocked` has changed. */
  contacts: readonly Contact[];
  /** A name or picture has loaded or changed. What shows the name changes too, and emits its own event. */
  person: Person;
  state: State;
  /** Background work has failed. Without a listener, the error is logged to the console. */
  error: ChatError;
}

export interface SearchPage extends Page<Message> {
  /** Counts archives: one for all chats, and one per group. `reached` is the position in an unfinished one. */
  progress: { done: number; total: number; reached: Date | null };
}

/** Consecutive messages from anywhere in a conversation. A change emits `conversation`. */
export interface Excerpt {
  readonly messages: readonly Message[];
  readonly hasOlder: boolean;
  /** It has reached the loaded messages, and now equals the conversation's `messages`. Continue with `history`. */
  readonly isJoined: boolean;
  extend(side: "older" | "newer"): Promise<void>;
}

export interface Page<Item> {
  items: Item[];
  /** The cursor for the next page, or null on the last one. */
  next: string | null;
}

export interface Chat {
  readonly user: string;
  readonly state: State;
  /** The URL that is in use, or being tried. */
  readonly url: string;
  /** Why the server has closed the chat, for example because the account is disabled. */
  readonly error: ChatError | null;
  /** The server's optional services. `push` means that the server offers Web Push; the browser may still lack it. */
  readonly features: { readonly groups: boolean; readonly files: boolean; readonly push: boolean };
  readonly contacts: readonly Contact[];
  /** The addresses that are asking to become contacts. */
  readonly requests: readonly string[];
  readonly blocked: readonly string[];

  /** Adds a listener, and returns a function that removes it. */
  on<Name extends keyof Events>(name: Name, listener: (value: Events[Name]) => void): () => void;
  /**
   * Lists conversations, newest first. `limit` defaults to 50. Chats whose last message is not archived are added to
   * the top of the first page. Groups are not entered, except those that another client has bookmarked as joined
   * without a membership: they end the first page, or follow in a `conversation` event.
   */
  conversations(options?: { after?: string | null; limit?: number }): Promise<Page<Conversation>>;
  /**
   * The conversation with a user or group; always the same object. `group/nickname` is the private chat with an occupant
   * of a group on this server. Throws `jid-malformed` for an invalid address.
   */
  conversation(id: string): Conversation;
  /**
   * The name and picture of a user, including `chat.user`, or of a `Message.from`. It returns immediately, loads the
   * profile in the background and then emits `person`. Call it only for people who are on screen.
   */
  person(id: string): Person;
  /**
   * Searches the server's archives for messages that contain all words of `text`, newest first. Without `conversation`,
   * it covers all chats and groups, including bookmarked ones. `before` is a page's `next`, and `limit` defaults to 20.
   * A page can be short or empty although `next` is set. Results are not added to `messages`, and can lack reactions.
   */
  search(text: string, options?: { conversation?: string; before?: string | null; limit?: number }): Promise<SearchPage>;
  /**
   * Finds other users of the domain by the start of a name. Needs full access. Rejects with `service-unavailable` if
   * user search is off, and with `resource-constraint` at its rate limit.
   */
  findPeople(text: string): Promise<Person[]>;
  /** Finds bookmarked groups, and up to 50 open ones for `joinGroup`: without `text`, the busiest. Needs full access. */
  findGroups(text?: string): Promise<FoundGroup[]>;
  /** Whether a new message should notify the user: it is someone else's, is not retracted, and passes `Conversation.notify`. */
  alerts(message: Message): boolean;
  /** Creates a private group, and adds its members. Needs full access. */
  createGroup(options: { title: string; members?: readonly string[] }): Promise<Conversation>;
  /** Joins an existing group on this server, for example after an `invitation`. */
  joinGroup(id: string): Promise<Conversation>;
  /** The URL to load a file from. It is the file's `url`, except that it avoids the certificate of `althing dev --browser`. */
  fileUrl(file: Attachment): string;
  /**
   * Deletes a file from this server, for all messages with its link. It rejects with `forbidden` if someone else has
   * uploaded the file, and resolves if the server does not have it.
   */
  deleteFile(file: Attachment): Promise<void>;
  /** Sends a contact request, or accepts one. Needs full access. */
  addContact(id: string, name?: string): Promise<void>;
  /** Removes a contact, or declines a request. Needs full access. */
  removeContact(id: string): Promise<void>;
  block(id: string): Promise<void>;
  unblock(id: string): Promise<void>;
  setPresence(presence: Exclude<Presence, "offline">, status?: string): void;
  /**
   * Changes the user's public profile. An omitted field is unchanged; an empty `name` or a null `picture` removes it.
   * The picture must be a PNG, JPEG, GIF or WebP image, or the error is `not-acceptable`. A browser scales a large one
   * down. Needs full access.
   */
  setProfile(profile: { name?: string; picture?: Blob | null }): Promise<void>;
  /** False if a directory or single sign-on manages the account, or the server forbids password changes. */
  canChangePassword(): Promise<boolean>;
  /**
   * Changes the password, which logs out the user's other devices. This one stays logged in. Needs a password login.
   * Rejects with `not-authorized` if `currentPassword` is given and wrong.
   */
  changePassword(newPassword: string, currentPassword?: string): Promise<void>;
  /** The nodes of the server's ad-hoc commands (XEP-0050) that the user may run. Empty without full access. */
  serverCommands(): Promise<string[]>;
  /**
   * Runs one of `serverCommands`, and submits one of `forms` at each stage. If the command then asks for another form, it
   * is canceled, and the result has that form's fields.
   */
  runServerCommand(node: string, ...forms: CommandAnswers[]): Promise<CommandResult>;
  /**
   * Subscribes this browser to Web Push, which the server uses while the chat is not connected. The service worker gets a
   * `PushPayload`. Ask for the notification permission first, and call this after each `connect()`. Rejects with
   * `not-allowed` if the permission is missing, or the server does not accept the browser's push service. It replaces
   * the service worker's existing subscription.
   */
  enablePush(registration: ServiceWorkerRegistration): Promise<void>;
  /** Undoes `enablePush`. It works offline too. */
  disablePush(): Promise<void>;
  /** Disconnects. Unfinished operations reject with `closed`. */
  close(): void;
  /** Disables Web Push, disconnects, removes the device token from `storage`, and revokes it if the server can be reached. */
  logout(): Promise<void>;
}

/** The values for a command's form, by field name. */
export type CommandAnswers = Readonly<Record<string, readonly string[]>>;

export interface CommandResult {
  readonly fields: Readonly<Record<string, CommandField | undefined>>;
  /** The server's English notes about parts that have failed. */
  readonly warnings: readonly string[];
}

export interface CommandField {
  readonly values: readonly string[];
  readonly options: readonly { readonly label: string; readonly value: string }[];
}

/** An immutable snapshot: a change replaces the object. Names are not unique. Profiles of non-contacts are cached for five minutes. */
export interface Person {
  readonly id: string;
  /** The first that exists: the name in the user's contacts, the profile's name, a group nickname, the address before `@`. */
  readonly name: string;
  /** A `data:` URL of a PNG, JPEG, GIF or WebP image. */
  readonly picture: string | null;
}

/** The JSON of a Web Push message: `event.data.json()` in the service worker. */
export interface PushPayload {
  /** The recipient's address. */
  readonly user: string;
  /** The `id` of the conversation, if the server reveals it. */
  readonly conversation: string | null;
  readonly title: string;
  readonly body: string;
}

export type Notify = "always" | "on-mention" | "never";

export type Presence = "online" | "away" | "busy" | "offline";

export interface Contact {
  readonly id: string;
  readonly name: string;
  readonly presence: Presence;
  readonly status: string;
  /** The contact has not yet accepted the user's request. */
  readonly isPending: boolean;
}

/** A live object: the `conversation` event reports its changes. */
export interface Conversation {
  readonly id: string;
  readonly isGroup: boolean;
  /** A group's title, or the other user's `Person.name`. An occupant's is followed by the group's title. */
  readonly title: string;
  /** A group's topic. It is known after `enter()`, and is empty until then and in a chat. */
  readonly topic: string;
  /** The user's role in a group. It is known after `enter()` or `members()`, and is null for a guest and in a chat. */
  readonly role: Member["role"] | null;
  /** Why the user cannot write or react in a group. It is known after `enter()`. */
  readonly restriction: Restriction | null;
  /** Which messages notify the user, on all devices. The default is `always`, except `on-mention` in an open group. */
  readonly notify: Notify;
  readonly unread: number;
  readonly lastMessage: Message | null;
  /** The loaded messages, oldest first, followed by unsent ones. It keeps about 5,000 new ones. A change replaces the array. */
  readonly messages: readonly Message[];
  /** The names of the people who are typing. A group reports them after `enter()`. */
  readonly typing: readonly string[];
  /** The user has left this group or was removed from it, or the group was destroyed. */
  readonly hasLeft: boolean;

  /**
   * The newest messages, or those before a page's `next` or a loaded message's `id`, oldest first. They are also added
   * to `messages`. `limit` defaults to 50.
   */
  history(options?: { before?: string | null; limit?: number }): Promise<Page<Message>>;
  /** Loads the surroundings of a message of any age. Only the latest excerpt is updated and can be acted on. */
  around(id: string): Promise<Excerpt>;
  /** Loads one message of any age. The last ten that were recalled are updated and can be acted on. */
  recall(id: string): Promise<Message>;
  /** Whether a search result still has its text. It asks the server only after an edit, retraction or lost session. */
  recheck(result: Message): Promise<boolean>;
  /**
   * Resolves once the message is committed. If it is rejected, it stays in `messages` as `failed`. `mentions` has the ids
   * of the users to notify; write `@` and their `Person.name` in the body.
   */
  send(body: string, options?: { replyTo?: MessageRef; data?: unknown; mentions?: readonly string[] } & QueueOptions): Promise<Message>;
  /**
   * Uploads a file, and sends it. Files arrive in the order of the calls. It waits while the chat is offline, and retries
   * an interrupted upload. In a browser, `onProgress` gets the uploaded fraction of the current attempt, from 0 to 1.
   */
  sendFile(file: File, options?: { signal?: AbortSignal; onProgress?: (fraction: number) => void } & QueueOptions): Promise<Message>;
  /**
   * Sends a message or reaction that an earlier page had queued, unless the archive has it. One that is older than a day fails with
   * `timeout`. With `error`, the message is only shown as `failed`. Call this in one tab, in the original order.
   * An unarchived message, such as a slash command, can be sent twice.
   */
  resume(message: QueuedMessage, options?: { error?: string | null }): Promise<void>;
  edit(message: MessageRef, body: string): Promise<void>;
  /** Retracts one of the user's messages, or discards a failed one. */
  retract(message: MessageRef): Promise<void>;
  /**
   * Reports someone else's message to the server's operators. It also blocks the author, which `chat.unblock` undoes. A
   * block stops chats, but does not hide messages in groups.
   */
  report(message: MessageRef, reason?: string): Promise<void>;
  /** Replaces the user's reactions to a message. They show immediately, and are undone if sending fails. */
  react(message: MessageRef, emojis: readonly string[], options?: QueueOptions): Promise<void>;
  /** Marks all messages as read; for other devices and senders, only up to an encrypted one. Repeating it is free. */
  markRead(): Promise<void>;
  /** Like `markRead`, but later messages stay unread. The position never moves back. */
  markReadUpTo(message: MessageRef): Promise<void>;
  /** Call this on each keystroke. Typing ends automatically after a pause or a message. */
  setTyping(isTyping?: boolean): void;

  /** Becomes present in a group; call it when the group is on screen. Sending does it too. No effect in a chat. */
  enter(): Promise<void>;
  /** It loads the profiles of the first 200 members. `chat.person` loads any other. */
  members(): Promise<Member[]>;
  /** The slash commands that the server's plug-ins offer in a group. To run one, `send` `/name text`. */
  commands(): Promise<Command[]>;
  /** Sets `notify` for a group. */
  setNotify(value: Notify): Promise<void>;
  /** Changes a group's title. Needs full access, and an owner. */
  rename(title: string): Promise<void>;
  /** Needs an owner or admin, unless the group lets everyone change its topic. */
  setTopic(text: string): Promise<void>;
  /** Retracts anyone's message in a group. Needs full access, and an owner or admin. */
  moderate(message: MessageRef): Promise<void>;
  /** Stops a user from writing in a group. Like the next two, it needs full access, and an owner or admin. */
  mute(id: string): Promise<void>;
  unmute(id: string): Promise<void>;
  mutedUsers(): Promise<string[]>;
  /**
   * Adds a member, who then has the group in `conversations()` and gets its messages. An invitation is sent too, for
   * other clients. Needs full access, and an owner or admin. Rejects with `item-not-found` if an address of this server
   * has no account.
   */
  addMember(id: string): Promise<void>;
  /** Needs full access, and an owner or admin. */
  removeMember(id: string): Promise<void>;
  /** Needs full access, and an owner. */
  makeOwner(id: string): Promise<void>;
  /** Gives up the membership in a group. Needs full access. The last owner gets `conflict`. */
  leave(): Promise<void>;
  /** Deletes a group and its history for everyone. Needs full access, and an owner. */
  destroy(): Promise<void>;
}

export interface Restriction {
  readonly reason: "muted" | "read-only" | "moderated";
  /** The end of a temporary mute. */
  readonly until: Date | null;
}

export interface QueueOptions {
  /** Called before the message is sent, so that the page can store it for `resume`. */
  onQueue?: (message: QueuedMessage) => void;
}

/** A message that may not have reached the server. It can be stored as JSON, and must not be changed. */
export interface QueuedMessage {
  /** Its `Message.key`. */
  readonly key: string;
  /** The server's time of writing, in milliseconds since 1970. */
  readonly time: number;
  readonly stanza: string;
}

export interface FoundGroup {
  readonly id: string;
  readonly title: string;
  readonly description: string;
}

export interface Member {
  readonly id: string;
  readonly name: string;
  readonly role: "owner" | "admin" | "member";
}

/** A loaded message, or its `id`. */
export type MessageRef = Message | string;

/** An immutable snapshot: a change replaces the object. */
export interface Message {
  /** The archive id, as in the HTTP API. An unsent or unarchived message has its `key` here. */
  readonly id: string;
  /** Stays the same while a message is being sent. Use it to key rendered lists. */
  readonly key: string;
  /** The `id` of the conversation. */
  readonly conversation: string;
  /** The author's address, or `group/nickname` if the group has not revealed it. */
  readonly from: string;
  /** The author's `Person.name`. */
  readonly name: string;
  readonly isOwn: boolean;
  /** A slash command, or a reply to it that only the user sees. It is not archived, so a reload loses it. */
  readonly isPrivate: boolean;
  /** Someone else's message refers or replies to the user, or, in a group, has the user's nickname as a word. */
  readonly mentionsMe: boolean;
  readonly time: Date;
  /** Plain text. For a file, its URL or caption. */
  readonly body: string;
  /** The sender asks that `*`, `_` and backticks in the body are not shown as styling (XEP-0393). */
  readonly isUnstyled: boolean;
  /** The JSON payload, if any. */
  readonly data: unknown;
  readonly file: Attachment | null;
  /**
   * The message that this one replies to. `body` is empty if that is retracted or cannot be found. If it is not in
   * `messages`, `id` is null, and `name` and `body` can follow in an `update`.
   */
  readonly replyTo: { readonly id: string | null; readonly name: string; readonly body: string } | null;
  /** The `id` of the message that this one replies to, once it is found. If that is not loaded, pass it to `around`. */
  readonly originalId?: string | null;
  /** The address of a group to which this message invites. */
  readonly invitation: string | null;
  readonly reactions: readonly Reaction[];
  /** `read` means that someone else has read the user's message; large groups do not report it. Other people's messages are always `sent`. */
  readonly status: "sending" | "sent" | "read" | "failed";
  /** Why the message has failed. */
  readonly error: string | null;
  readonly isEdited: boolean;
  /** A retracted message has no content. */
  readonly isRetracted: boolean;
  /** Content that needs another client. */
  readonly unsupported: "encrypted" | "call" | null;
  /** How a call has ended on other clients. Null while it rings, and if they have not reported it. */
  readonly callOutcome?: CallOutcome | null;
}

export type CallOutcome = "answered" | "declined" | "missed";

export interface Command {
  /** Without the slash. */
  readonly name: string;
  readonly description: string;
}

export interface Attachment {
  /** An HTTP or HTTPS URL on any host. Loading it reveals the user's IP address to that host. */
  readonly url: string;
  readonly name: string;
  /** The name has the extension of a raster image. */
  readonly isImage: boolean;
}

export interface Reaction {
  readonly emoji: string;
  /** The names of the people who have reacted. */
  readonly names: readonly string[];
  readonly isOwn: boolean;
}
