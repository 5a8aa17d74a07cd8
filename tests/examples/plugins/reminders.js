// Stores a reminder from an IQ, and sends it as a message when it is due.
export const manifest = {
  api: 1,
  scopes: ["messages:send"],
  settings: { interval: { description: "how often to look for due reminders", default: "1s" } },
};

const NS = "urn:example:reminders";

export default function (plugin) {
  plugin.handle("iq", { namespace: NS, element: "reminder", type: "set" }, async ({ sender, payload }) => {
    const due = Date.parse(payload.attrs.due);
    if (!(due >= 0) || !payload.text || payload.text.length > 1000) return plugin.refuse("A due time and a text of up to 1000 characters are required", "bad-request");
    const id = crypto.randomUUID();
    await plugin.store.set(`due/${id}`, { due, user: sender, text: payload.text });
    return plugin.xml("reminder", { xmlns: NS, id });
  });

  plugin.every(plugin.settings.interval, async () => {
    for await (const [key, { due, user, text }] of plugin.store.entries("due/")) {
      if (due > Date.now()) continue;
      try {
        await plugin.api.sendMessage({ from: user.split("@")[1], to: user, body: text });
      } catch (error) {
        if (error.temporary) continue;
        console.log("cannot remind", user, error.message);
      }
      await plugin.store.delete(key);
    }
  });
}
