export default function (test) {
  test("a reminder arrives when it is due", async (t) => {
    const ann = await t.user("ann");
    const remind = (due) => ann.iq("set", `<reminder xmlns='urn:example:reminders' due='${due}'>Make tea</reminder>`);
    t.ok((await remind("soon")).xml.includes("bad-request"));
    const due = new Date(Date.now() + 1000);
    t.equal((await remind(due.toISOString())).type, "result");
    await ann.next((stanza) => stanza.body === "Make tea");
    t.ok(Date.now() >= due.getTime(), "the reminder was early");
  });
}
