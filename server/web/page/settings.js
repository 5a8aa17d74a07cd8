// The server's settings for its own pages, from server/net/src/web/chat.rs.
// Only one module of a page may import this one: Safari would run the others before the settings have arrived.

import { language, ready } from "./language.js";

const TIMEOUT_MS = 20_000;
const response = await fetch("settings.json", { signal: AbortSignal.timeout(TIMEOUT_MS) });
if (!response.ok) throw new Error(`cannot load the settings: status ${response.status}`);

/**
 * @type {{ domain: string, websocketUrl: string | null, uploadUrl: string | null, demoNodes: string[],
 *   singleSignOn?: boolean, teamMode?: boolean }}
 */
export const settings = await response.json();

// The pages render as soon as this module has loaded.
await ready;
document.documentElement.lang = language;
