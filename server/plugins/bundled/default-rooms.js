// Makes each new user a member of some rooms, which the user's clients then join automatically.
export const manifest = {
  api: 1,
  description: "Adds each new user to existing rooms of the user's domain",
  scopes: ["rooms:read", "rooms:write", "users:write"],
  settings: {
    rooms: { description: "names or addresses of rooms, separated by commas; a name applies to every domain" },
  },
};

async function find(list, input, matches) {
  let after;
  do {
    const page = await list({ ...input, after });
    const item = page.items.find(matches);
    if (item) return item;
    after = page.next;
  } while (after);
}

export default function (plugin) {
  const { api } = plugin;
  const names = plugin.settings.rooms.toLowerCase().split(/[\s,]+/).filter(Boolean);

  async function add(user, room) {
    // Neither lift a ban nor demote an owner.
    const known = await find(api.listRoomMembers, { room }, (item) => item.user === user || item.user === user.split("@")[1]);
    if (known?.affiliation === "outcast") return;
    if (known?.user !== user) await api.putRoomMember({ room, user });
    await api.putBookmark({ user, room, autojoin: true });
  }

  plugin.on("account.created", async ({ data: { user } }) => {
    const suffix = `@${(await plugin.locate(user)).rooms}`;
    const rooms = names.map((name) => (name.includes("@") ? name : name + suffix));
    for (const room of rooms.filter((room) => room.endsWith(suffix))) {
      await add(user, room).catch((error) => {
        // Throwing retries the event. A missing or full room must not hold up the others.
        if (error.temporary) throw error;
        console.warn(`${user} was not added to ${room}: ${error.message}`);
      });
    }
  });
}
