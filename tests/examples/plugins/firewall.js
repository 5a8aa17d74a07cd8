// Drops or refuses stanzas by sender and kind, following the first rule that matches.
export const manifest = {
  api: 1,
  settings: {
    rules: {
      description: "rules separated by semicolons: SENDER message|presence|iq|* drop|refuse",
      default: "spam*@* message drop; troll@* * refuse",
    },
  },
};

const KINDS = ["message", "presence", "iq"];

function parse(rule) {
  const [sender, kind, action, ...rest] = rule.trim().split(/\s+/);
  if (![...KINDS, "*"].includes(kind) || !["drop", "refuse"].includes(action) || rest.length) throw new Error(`invalid rule: ${rule}`);
  const pattern = sender.replace(/[.+?^${}()|[\]\\]/g, "\\$&").replaceAll("*", ".*");
  return { sender: new RegExp(`^${pattern}$`, "i"), kind, action };
}

export default function (plugin) {
  const all = plugin.settings.rules.split(";").filter((rule) => rule.trim()).map(parse);
  for (const kind of KINDS) {
    const rules = all.filter((rule) => rule.kind === kind || rule.kind === "*");
    if (!rules.length) continue;
    plugin.before(kind, (stanza) => {
      const rule = rules.find(({ sender }) => sender.test(stanza.sender));
      if (rule) return rule.action === "drop" ? plugin.drop() : plugin.refuse("Refused by the firewall");
    });
  }
}
