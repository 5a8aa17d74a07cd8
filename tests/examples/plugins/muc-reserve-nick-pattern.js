// Refuses room nicknames that match a pattern, on joining and on a nickname change.
export const manifest = {
  api: 1,
  settings: { pattern: { description: "a regular expression for refused nicknames", default: "^(admin|moderator)" } },
};

export default function (plugin) {
  const pattern = new RegExp(plugin.settings.pattern, "i");

  // room.join does not see nickname changes, but both are a presence to room@service/nick.
  plugin.before("presence", { type: "available" }, async ({ to, recipient }) => {
    if (!to || (await plugin.locate(recipient)).kind !== "room") return;
    const nick = to.slice(recipient.length + 1).normalize("NFKC").trim();
    if (pattern.test(nick)) return plugin.refuse("This nickname is reserved", "not-acceptable");
  });
}
