export const manifest = { api: 1 };

export default function (plugin) {
  plugin.route("GET", "/greeting", () => ({ status: 200, json: plugin.settings.greeting }));
}
