// Refuses OMEMO messages and the publication of OMEMO device lists.
export const manifest = { api: 1 };

const NAMESPACES = ["eu.siacs.conversations.axolotl", "urn:xmpp:omemo:1", "urn:xmpp:omemo:2"];
const NODES = ["eu.siacs.conversations.axolotl.devicelist", "urn:xmpp:omemo:1:devices", "urn:xmpp:omemo:2:devices"];

export default function (plugin) {
  const refuse = () => plugin.refuse("OMEMO is not allowed here");
  for (const namespace of NAMESPACES) plugin.before("message", { element: "encrypted", namespace }, refuse);
  plugin.before("iq", { type: "set", namespace: "http://jabber.org/protocol/pubsub" }, (iq) => {
    if (NODES.includes(iq.payload.child("publish")?.attrs.node)) return refuse();
  });
}
