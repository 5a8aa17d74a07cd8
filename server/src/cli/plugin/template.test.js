// @ts-check

/** @param {import("./althing.js").Test} test */
export default function (test) {
  test("an ordinary message arrives", async (t) => {
    const ann = await t.user("ann");
    const ben = await t.user("ben");
    await ann.message(ben.address, "Hello");
    t.equal((await ben.next("<message")).body, "Hello");
  });

  test("a message with the word is refused and counted", async (t) => {
    const ann = await t.user("ann");
    const ben = await t.user("ben");
    await ann.message(ben.address, "Visit my casino");
    t.equal((await ann.next("not allowed")).type, "error");
    const response = await t.fetch("/count");
    t.equal(await response.json(), { refused: 1 });
  });
}
