// The server's settings for its own pages, from server/net/src/web/chat.rs.

const response = await fetch("settings.json");

/** @type {{ domain: string, websocketUrl: string | null, uploadUrl: string | null, demoNodes: string[] }} */
export const settings = await response.json();
