export default function (test) {
  test("a reserved nickname is refused on joining and on a change", async (t) => {
    const ann = await t.user("ann");
    const room = "lobby@conference.localhost";
    const present = async (nick, child = "") => {
      await ann.send(`<presence to='${room}/${nick}'>${child}</presence>`);
      return ann.next((stanza) => stanza.name === "presence" && stanza.from === `${room}/${nick}`);
    };
    const join = "<x xmlns='http://jabber.org/protocol/muc'/>";
    t.ok((await present("Admin", join)).xml.includes("is reserved"));
    const joined = await present("ann", join);
    t.ok(joined.type !== "error", joined.xml);
    t.ok((await present("moderator1")).xml.includes("is reserved"));
    t.ok((await present("annie")).type !== "error");
  });
}
