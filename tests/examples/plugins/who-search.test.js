export default function (test) {
  test("users are found by prefix", async (t) => {
    await t.user("ann");
    await t.user("andy");
    const ben = await t.user("ben");
    const { xml } = await ben.iq("get", "<who xmlns='urn:example:who' prefix='An'/>", "localhost");
    t.equal([...xml.matchAll(/<user>(.*?)</g)].map((match) => match[1]), ["andy@localhost", "ann@localhost"]);
  });
}
