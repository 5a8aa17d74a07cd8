// Checks a site every hour, and has a command that shows the last result.
export const manifest = { api: 1, http: ["https://status.example.org"] };

export default function (plugin) {
  async function check() {
    try {
      const response = await fetch("https://status.example.org/now", { signal: AbortSignal.timeout(60_000) });
      return response.ok ? await response.text() : `status ${response.status}`;
    } catch (error) {
      return error.name === "TimeoutError" ? "too slow" : "unreachable";
    }
  }

  plugin.every("1h", async () => plugin.store.set("last", { text: await check(), time: Date.now() }));

  plugin.command("status", { description: "Show the site's status" }, async (command) => {
    const last = await plugin.store.get("last");
    if (!last) return plugin.refuse("Not checked yet");
    await command.reply(`${last.text}, ${Math.floor((new Date() - last.time) / 60_000)} minutes ago`);
  });
}
