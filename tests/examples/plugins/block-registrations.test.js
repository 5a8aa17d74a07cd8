export default function (test) {
  test("only the operator can create a reserved name", async (t) => {
    t.ok((await t.register("Admin1")).xml.includes("This name is reserved"));
    t.equal((await t.register("ann")).type, "result");
    t.equal((await t.api.putUser({ user: "admin@localhost" })).created, true);
  });
}
