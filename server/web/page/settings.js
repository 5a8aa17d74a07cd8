// The server's settings for its own pages, from server/net/src/web/chat.rs.
// Only one module of a page may import this one: Safari would run the others before the settings have arrived.

const response = await fetch("settings.json");

/** @type {{ domain: string, websocketUrl: string | null, uploadUrl: string | null, demoNodes: string[], singleSignOn?: boolean }} */
export const settings = await response.json();
