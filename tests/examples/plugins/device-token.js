// Stores a device token for each user, which an application reads with an API key.
export const manifest = { api: 1 };

export default function (plugin) {
  plugin.handle("iq", { namespace: "urn:example:device-token", element: "token", type: "set" }, async ({ sender, payload }) => {
    if (!payload.text) return plugin.refuse("The token is empty", "bad-request");
    await plugin.store.user(sender).set("token", payload.text);
  });

  plugin.route("GET", "/tokens/:user", { scope: "users:read" }, async ({ params }) => {
    const token = await plugin.store.user(params.user).get("token");
    return token === undefined ? { status: 404 } : { json: { token } };
  });
}
