export default function (test) {
  test("a user who comes online gets the message", async (t) => {
    const ann = await t.user("ann");
    t.equal((await ann.next("Have a nice day!")).from, "localhost");
  });
}
