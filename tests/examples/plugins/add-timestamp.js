// Adds the server's time to each chat message, replacing a timestamp that the sender supplied.
export const manifest = { api: 1 };

const NS = "urn:example:timestamp";

export default function (plugin) {
  plugin.before("message", { type: "chat" }, (message) => {
    message.element.remove("timestamp", NS).append(plugin.xml("timestamp", { xmlns: NS, stamp: new Date().toISOString() }));
  });
}
