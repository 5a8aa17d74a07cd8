export default function (test) {
  test("OMEMO messages and device lists are refused", async (t) => {
    const ann = await t.user("ann");
    const ben = await t.user("ben");
    await ann.send(`<message type='chat' to='${ben.address}'><encrypted xmlns='urn:xmpp:omemo:2'/></message>`);
    t.equal((await ann.next("OMEMO is not allowed")).type, "error");

    const publish = (node) =>
      ann.iq("set", `<pubsub xmlns='http://jabber.org/protocol/pubsub'><publish node='${node}'><item><x xmlns='urn:example:x'/></item></publish></pubsub>`);
    t.ok((await publish("urn:xmpp:omemo:2:devices")).xml.includes("OMEMO is not allowed"));
    t.equal((await publish("urn:example:x")).type, "result");
  });
}
