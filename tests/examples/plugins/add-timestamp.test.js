export default function (test) {
  test("a chat has only the server's timestamp", async (t) => {
    const ann = await t.user("ann");
    const ben = await t.user("ben");
    await ann.send(`<message type='chat' to='${ben.address}'><body>Hello</body><timestamp xmlns='urn:example:timestamp' stamp='old'/></message>`);
    const { xml } = await ben.next("Hello");
    const stamps = [...xml.matchAll(/<timestamp [^>]*stamp=['"]([^'"]+)/g)];
    t.equal(stamps.length, 1);
    t.ok(Math.abs(Date.now() - Date.parse(stamps[0][1])) < 60_000, xml);
  });
}
