// Finds the users of the sender's domain whose names begin with a prefix.
export const manifest = { api: 1, scopes: ["users:read"] };

const NS = "urn:example:who";

export default function (plugin) {
  plugin.handle("iq", { namespace: NS, element: "who", type: "get" }, async ({ sender, payload }) => {
    const { prefix } = payload.attrs;
    if (!prefix) return plugin.refuse("A prefix is required", "bad-request");
    const { items } = await plugin.api.listUsers({ domain: sender.split("@")[1], prefix, disabled: false, limit: 20 });
    return plugin.xml("who", { xmlns: NS }, items.map(({ user }) => plugin.xml("user", {}, user)));
  });
}
