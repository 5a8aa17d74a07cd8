export default function (test) {
  test("rules drop or refuse, and other senders pass", async (t) => {
    const ann = await t.user("ann");
    const ben = await t.user("ben");
    const spammer = await t.user("spammer");
    await spammer.message(ben.address, "Buy now");
    await spammer.iq("get", "<ping xmlns='urn:xmpp:ping'/>", "localhost");
    await ann.message(ben.address, "Hello");
    t.equal((await ben.next((stanza) => stanza.body)).body, "Hello");

    const troll = await t.user("troll");
    await troll.message(ben.address, "Boo");
    t.equal((await troll.next((stanza) => stanza.name === "message" && stanza.xml.includes("firewall"))).type, "error");
  });
}
