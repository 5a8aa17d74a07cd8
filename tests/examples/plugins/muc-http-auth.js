// Asks a web service whether a user may join a room, and refuses while the service is down.
export const manifest = {
  api: 1,
  outage: "refuse",
  settings: { url: { description: "gets {user, room, nick}, and responds with {allowed, reason}", default: "", http: true } },
};

export default function (plugin) {
  plugin.before("room.join", async ({ user, room, nick }) => {
    const response = await plugin.fetch(plugin.settings.url, { json: { user, room, nick } });
    if (!response.ok) throw new Error(`the service responded with ${response.status}`);
    const { allowed, reason } = await response.json();
    if (allowed !== true) return plugin.refuse(reason ?? "You may not join this room");
  });
}
