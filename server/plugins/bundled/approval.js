// Keeps newly registered accounts disabled until an operator enables them.
export const manifest = {
  api: 1,
  description: "Holds new registrations for approval, unless they come with an invitation",
  scopes: ["users:read", "messages:send"],
  outage: "refuse",
  settings: {
    approvers: { description: "the addresses to notify, separated by commas" },
  },
};

export default function (plugin) {
  const approvers = plugin.settings.approvers.split(/[\s,]+/).filter(Boolean);

  plugin.before("register", ({ invited }) => (invited ? undefined : plugin.startDisabled()));

  // A registration can still fail after the hook, so the notice waits for the event.
  plugin.on("account.created", async ({ data: { user } }) => {
    const account = await plugin.api.getUser({ user }).catch((error) => {
      if (error.type !== "not-found") throw error;
    });
    if (!account?.disabled) return;
    // A stranger has chosen the name, so it is quoted for the shell. Names cannot contain quotes.
    const command = `althing user enable ${user.startsWith("-") ? "-- " : ""}'${user}'`;
    const body = `${user} is waiting for approval. To enable the account, run:\n${command}`;
    for (const to of approvers) {
      await plugin.api.sendMessage({ from: user.split("@")[1], to, body }).catch((error) => {
        // Throwing retries the event. One wrong address must not hold up the other notices.
        if (error.temporary) throw error;
        console.warn(`${to} was not notified of ${user}: ${error.message}`);
      });
    }
  });
}
