// Sends a message to each new user.
export const manifest = {
  api: 1,
  description: "Sends a welcome message to each new user",
  scopes: ["users:read", "messages:send"],
  settings: {
    text: { description: "the text of the message" },
    sender: { description: "the account that sends it; by default the user's domain", default: "" },
  },
};

export default function (plugin) {
  async function greet(user) {
    const account = await plugin.api.getUser({ user }).catch((error) => {
      if (error.type !== "not-found") throw error;
    });
    if (!account) return;
    // A disabled account cannot receive messages.
    if (account.disabled) return plugin.store.user(user).set("waiting", true);
    await plugin.api.sendMessage({ from: plugin.settings.sender || user.split("@")[1], to: user, body: plugin.settings.text });
    await plugin.store.user(user).delete("waiting");
  }

  plugin.on("account.created", ({ data }) => greet(data.user));
  plugin.on("account.enabled", async ({ data }) => {
    if (await plugin.store.user(data.user).get("waiting")) await greet(data.user);
  });
}
