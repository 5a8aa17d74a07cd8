export default function (test) {
  test("a stored token is read only with a key", async (t) => {
    const ann = await t.user("ann");
    t.equal((await ann.iq("set", "<token xmlns='urn:example:device-token'>abc</token>")).type, "result");
    t.equal((await t.fetch("/tokens/ann@localhost")).status, 401);

    const { key } = await t.api.createKey({ name: "app", scopes: ["users:read"] });
    const options = { headers: { authorization: `Bearer ${key}` } };
    t.equal(await (await t.fetch("/tokens/ann@localhost", options)).json(), { token: "abc" });
    t.equal((await t.fetch("/tokens/nobody@localhost", options)).status, 404);
  });
}
