export default function (test) {
  test("nobody joins while the service is unavailable", async (t) => {
    const ann = await t.user("ann");
    await ann.send("<presence to='lobby@conference.localhost/ann'><x xmlns='http://jabber.org/protocol/muc'/></presence>");
    const { type, xml } = await ann.next("lobby@");
    t.ok(type === "error" && xml.includes("resource-constraint"), xml);
  });
}
