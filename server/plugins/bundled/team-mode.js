// Refuses OMEMO (XEP-0384). While this plug-in is enabled, its domains are in team mode: see `althing mode`.
export const manifest = {
  api: 1,
  description: "Refuses OMEMO, so that history, search and bots work on all devices",
  // The hook sees everything that users publish, so refusing during an outage would also break bookmarks and avatars.
  outage: "pass",
  settings: {},
};

const NAMESPACES = ["eu.siacs.conversations.axolotl", "urn:xmpp:omemo:1", "urn:xmpp:omemo:2"];
const EXPLANATION =
  "This server does not allow end-to-end encryption, so that history, search and bots work on all devices. " +
  "Turn off OMEMO for this chat and send your message again.";

// Device lists and bundles are named after their namespace, followed by "." or ":".
const isOmemoNode = (node) => NAMESPACES.some((namespace) => [".", ":"].some((mark) => node?.startsWith(namespace + mark)));

export default function (plugin) {
  async function checkMessage({ type, local, recipient }) {
    // A remote room cannot be sent an error, so its message would vanish. Clients show at least that it is encrypted.
    if (type === "groupchat" && !local && (await plugin.locate(recipient)).kind !== "room") return;
    return plugin.refuse(EXPLANATION);
  }

  for (const namespace of NAMESPACES) plugin.before("message", { element: "encrypted", namespace }, checkMessage);
  plugin.before("iq", { type: "set", namespace: "http://jabber.org/protocol/pubsub" }, ({ payload }) => {
    // slixmpp does not know the default condition, `policy-violation`, and would wait for a response until its timeout.
    if (isOmemoNode(payload.child("publish")?.attrs.node)) return plugin.refuse(EXPLANATION, "not-allowed");
  });
}
