// Sends a message of the day to a user who comes online, at most once per UTC day.
export const manifest = {
  api: 1,
  scopes: ["messages:send"],
  settings: { text: { description: "the message of the day", default: "Have a nice day!" } },
};

export default function (plugin) {
  plugin.on("account.presence", async ({ time, data: { user, status } }) => {
    if (status !== "connected") return;
    const store = plugin.store.user(user);
    const day = time.slice(0, 10);
    if ((await store.get("day")) === day) return;
    // Send first: a retry of this event has the same idempotency key.
    await plugin.api.sendMessage({ from: user.split("@")[1], to: user, body: plugin.settings.text });
    await store.set("day", day);
  });
}
