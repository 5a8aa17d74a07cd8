// The types of "althing/element". Importing it defines <althing-chat> in a browser, and does nothing on a server.

import type { Chat, ConnectOptions } from "./althing.js";

export interface AlthingChatEventMap extends HTMLElementEventMap {
  /** The user has opened the conversation with this id, or the list. */
  navigate: CustomEvent<string | null>;
  /** The number of unread messages in the loaded conversations. */
  unread: CustomEvent<number>;
}

export class AlthingChat extends HTMLElement {
  chat: Chat | null;
  /** Keeps drafts and unsent messages across reloads. Set it before `chat`. */
  storage: NonNullable<ConnectOptions["storage"]> | null;
  /** Opens a conversation, or the list. */
  open(id: string | null): void;
  addEventListener<Name extends keyof AlthingChatEventMap>(
    name: Name, listener: (event: AlthingChatEventMap[Name]) => void, options?: boolean | AddEventListenerOptions): void;
  addEventListener(name: string, listener: EventListenerOrEventListenerObject, options?: boolean | AddEventListenerOptions): void;
}

export interface AlthingChatProps extends Partial<Pick<AlthingChat, "chat" | "storage">> {
  /** Shows only the conversation with this id, without the list. */
  conversation?: string;
  /** Hides the controls that a chat token cannot use. */
  managed?: boolean;
  /** The origin of pictures. */
  "upload-url"?: string;
  /** The server refuses OMEMO, so the element does not recommend apps for encryption. */
  "team-mode"?: boolean;
  /** The account page, to which the profile links. */
  "account-url"?: string;
  onnavigate?: (event: AlthingChatEventMap["navigate"]) => void;
  onunread?: (event: AlthingChatEventMap["unread"]) => void;
}

declare global {
  interface HTMLElementTagNameMap {
    "althing-chat": AlthingChat;
  }
}

declare module "react" {
  namespace JSX {
    interface IntrinsicElements {
      // @ts-ignore React's types are missing in other projects.
      "althing-chat": AlthingChatProps & DetailedHTMLProps<HTMLAttributes<AlthingChat>, AlthingChat>;
    }
  }
}
