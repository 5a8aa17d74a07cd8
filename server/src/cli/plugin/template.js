// @ts-check

/** @type {import("./althing.js").Manifest} */
export const manifest = {
  api: 1,
  description: "Refuses messages that contain a word, and counts them.",
  settings: { word: { description: "the word to refuse", default: "casino" } },
};

/** @param {import("./althing.js").Plugin} plugin */
export default function (plugin) {
  plugin.before("message", async (message) => {
    if (!message.text.includes(plugin.settings.word)) return;
    await plugin.store.update("refused", (count = 0) => count + 1);
    return plugin.refuse("This word is not allowed here");
  });

  plugin.route("GET", "/count", async () => ({ json: { refused: (await plugin.store.get("refused")) ?? 0 } }));
}
