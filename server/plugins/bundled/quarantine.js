// Keeps new accounts from contacting strangers, which makes them useless for spam.
export const manifest = {
  api: 1,
  description: "Keeps new accounts from contacting strangers and from joining rooms on other servers",
  scopes: ["users:read", "messages:read"],
  // The hooks see everybody's messages, so refusing during an outage would silence the whole server.
  outage: "pass",
  settings: {
    hours: { description: "how long an account counts as new", default: "24" },
    allow: { description: "addresses that new accounts can always contact, separated by commas", default: "" },
  },
};

const CACHE_MS = 60_000;
const CACHE_SIZE = 10_000;

export default function (plugin) {
  const duration = Number(plugin.settings.hours) * 3_600_000;
  if (!(duration > 0)) throw new Error("the setting hours must be a positive number");
  const allowed = plugin.settings.allow.toLowerCase().split(/[\s,]+/);
  // Entries expire, because a deleted name can be registered again.
  const cache = new Map();
  const isLocalRoom = async (address) => (await plugin.locate(address)).kind === "room";

  async function isNew(user) {
    let entry = cache.get(user);
    if (!entry || entry.expires < Date.now()) {
      entry = { ends: 0, expires: Date.now() + CACHE_MS };
      try {
        const { created, imported } = await plugin.api.getUser({ user });
        if (!imported) entry.ends = Date.parse(created) + duration;
      } catch (error) {
        // A free name is not cached, since it can be registered at any moment. The other types mean that it is not one of ours.
        if (error.type === "not-found") return false;
        if (!["invalid", "forbidden"].includes(error.type)) throw error;
      }
      if (cache.size >= CACHE_SIZE) cache.clear();
      cache.set(user, entry);
    }
    return Date.now() < entry.ends;
  }

  async function isContact(user, address) {
    let after;
    do {
      const page = await plugin.api.listContacts({ user, after });
      const item = page.items.find(({ contact }) => contact === address);
      // Anyone can add a roster item, so it counts only if the other side has agreed or asked.
      if (item) return item.subscription !== "none" || item.pending_in;
      after = page.next;
    } while (after);
    return false;
  }

  // No hook sees the messages of plug-ins and the operator, or the nickname under which a private message arrives.
  async function hasReceivedFrom(user, address) {
    const page = await plugin.api.listUserMessages({ user, with: address }).catch((error) => {
      if (error.temporary) throw error;
    });
    return page?.items.some(({ from }) => from === address || from?.split("/")[0] === address);
  }

  async function mayContact({ sender, to }, recipient) {
    if ([sender, sender.split("@")[1], ...allowed].includes(recipient)) return true;
    // A private message to an occupant is not addressed to the room itself.
    if (to?.split("/")[0] === recipient && (await isLocalRoom(recipient))) return to === recipient || hasReceivedFrom(sender, to);
    return (await plugin.store.user(sender).get(recipient)) || (await isContact(sender, recipient)) || hasReceivedFrom(sender, recipient);
  }

  async function check(stanza) {
    const { sender, recipients } = stanza;
    if (stanza.local && (await isNew(sender))) {
      for (const recipient of recipients) {
        if (!(await mayContact(stanza, recipient))) return plugin.refuse("New accounts can only contact people who have written to them first");
      }
    }
    if (stanza.type === "groupchat") return;
    for (const recipient of recipients) {
      if (recipient === sender || !(await isNew(recipient))) continue;
      const correspondents = plugin.store.user(recipient);
      if (!(await correspondents.get(sender))) await correspondents.set(sender, true);
    }
  }

  plugin.before("message", check);
  plugin.before("presence", { type: "subscribe" }, check);
  plugin.before("presence", { type: "available", namespace: "http://jabber.org/protocol/muc" }, async ({ local, sender, recipients }) => {
    if (!local || !(await isNew(sender))) return;
    for (const room of recipients) {
      if (!allowed.includes(room) && !(await isLocalRoom(room))) return plugin.refuse("New accounts cannot join rooms on other servers");
    }
  });
}
