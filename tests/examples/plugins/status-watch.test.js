const [MINUTE, HOUR] = [60_000, 3_600_000];

export default function (test) {
  test("each hour's result is shown", async (t) => {
    const site = t.stub("https://status.example.org/", { stream: ["All ", 10, "well"] }, { status: 503 }, { stream: ["All ", { error: "reset" }] }, { error: "refused" });
    const [ann, ben] = [await t.user("ann"), await t.user("ben")];
    const room = await ann.join("ops@conference.localhost");
    await ben.join(room);
    t.ok((await ann.ask(room, "/status")).private);

    const began = Date.now();
    await t.advance(HOUR);
    t.ok(Date.now() >= began + HOUR);
    t.equal((await site.next()).url, "https://status.example.org/now");
    t.equal((await ben.ask(room, "/status")).body, "All well, 0 minutes ago");
    await t.advance(10 * MINUTE);
    t.equal((await ann.ask(room, "/status")).body, "All well, 10 minutes ago");
    for (const text of ["status 503", "unreachable", "unreachable"]) {
      await t.advance(HOUR);
      t.equal((await ann.ask(room, "/status")).body, `${text}, 0 minutes ago`);
    }
  });
}
