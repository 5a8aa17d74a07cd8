// Refuses the registration of user names that match a pattern.
export const manifest = {
  api: 1,
  settings: { pattern: { description: "a regular expression for refused names", default: "^(admin|root|support)" } },
};

export default function (plugin) {
  const pattern = new RegExp(plugin.settings.pattern, "i");
  plugin.before("register", ({ user }) => {
    if (pattern.test(user.split("@")[0])) return plugin.refuse("This name is reserved");
  });
}
