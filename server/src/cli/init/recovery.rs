//! `althing init --restore`: the settings of the recovered server, and the report on them (promise 30).

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::Context;
use serde::Serialize;
use toml::{Table, Value};

use althing_base::config::Config;
use althing_services::backup::settings::{Settings, WITHHELD, is_kept};

/// The features that `althing init` turns on. A backup without settings does not show whether the lost server had them.
const CLOSED: &str = "
federation.enabled = false
search.enabled = false
invitations.enabled = false
upload.enabled = false
proxy65.enabled = false
web.chat = false
web.allowed_origins = []
";

/// The lost server may have had higher limits, so the defaults could delete restored data at the first start.
const KEEP_ARCHIVES: &str = "
archive.retention_days = 0
archive.max_bytes_per_user = 0
rooms.archive_messages = 1000000000
upload.expiry_days = 0
events.audit_retention_days = 36500
";

/// The keys that the plan takes from the backup's header and the options.
const PLANNED: [&str; 3] = ["xmpp.domains", "xmpp.admins", "xmpp.hosts"];

/// The keys whose tables name files and URLs, and the keys that are only valid together with them or with a component.
const EXTERNAL: [&str; 11] = [
    "sources.ldap",
    "sources.jwt",
    "sources.http",
    "sources.oidc",
    "sources.local_accounts",
    "sources.unbound_issuers",
    "sources.tokens_without_issuer",
    "sources.tokens_beside_passwords",
    "console.roles",
    "filters.rules",
    "moderation.block_lists",
];

/// The outcome for the settings of the lost server. This is also the output with `--json`.
#[derive(Debug, Default, Serialize)]
pub(super) struct Recovery {
    /// Whether the backup has settings.
    recorded: bool,
    /// The values from the backup.
    carried_over: BTreeMap<String, Value>,
    /// The defaults of the lost server's release that have changed since.
    former_defaults: BTreeMap<String, Value>,
    /// The values that were chosen in place of unknown or unusable ones.
    chosen: BTreeMap<String, Value>,
    /// The keys that the lost server had set, and that the new configuration lacks.
    not_carried_over: Vec<String>,
    /// The files and values without which the server refuses to start.
    required: Vec<String>,
    /// Whether no backups are scheduled, because they would lose their encryption.
    needs_recipients: bool,
}

impl Recovery {
    /// Decides the settings for a configuration file in `directory`. It only checks whether files exist.
    pub(super) fn new(
        settings: Option<&Settings>,
        is_encrypted: bool,
        directory: &Path,
    ) -> anyhow::Result<Self> {
        let Some(settings) = settings else {
            let chosen = keys_of(&format!("{CLOSED}{KEEP_ARCHIVES}").parse()?);
            return Ok(Recovery { chosen, needs_recipients: is_encrypted, ..Recovery::default() });
        };

        let mut recovery = Recovery { recorded: true, ..Recovery::default() };
        for (key, value) in &settings.values {
            if !is_kept(key) {
                // A later release has made the backup.
                recovery.not_carried_over.push(key.clone());
            } else if !PLANNED.contains(&key.as_str()) {
                let value =
                    Value::try_from(value).with_context(|| format!("{key} in the backup is invalid"))?;
                recovery.required.extend(missing_parts(key, &value, directory));
                recovery.carried_over.insert(key.clone(), value);
            }
        }

        for (key, value) in settings.former_defaults() {
            recovery.former_defaults.insert(key.to_owned(), Value::try_from(value)?);
        }
        for flag in settings.replaced.iter().filter(|flag| is_kept(flag)) {
            recovery.carried_over.remove(flag);
            recovery.chosen.insert(flag.clone(), false.into());
        }
        // Without a web listener, the lost server had no uploads and no web clients, whatever their keys say.
        if !settings.omitted.contains("listen.web_tls") && !settings.omitted.contains("listen.web") {
            recovery.chosen.insert("listen.web_tls".to_owned(), Value::Array(Vec::new()));
        }

        let is_option = |key: &str| {
            key.starts_with("node.") || ["tls.certificate", "tls.key", "backup.continuous"].contains(&key)
        };
        recovery.not_carried_over.extend(settings.omitted.iter().filter(|key| !is_option(key)).cloned());
        Ok(recovery)
    }

    /// Whether the server refuses to start until the operator supplies something.
    pub(super) fn is_incomplete(&self) -> bool {
        !self.required.is_empty()
    }

    /// Records the problems of the written `file`, such as a setting that refers to a component. They must not prevent the restore.
    pub(super) fn note_problems(&mut self, file: &Path) {
        if !self.is_incomplete()
            && let Err(error) = Config::load(file)
        {
            let problems = error.problems().iter();
            self.required
                .extend(problems.map(|problem| format!("a valid {}: {}", problem.key, problem.what)));
        }
    }

    /// The configuration file: `template` with these settings.
    pub(super) fn configuration(&self, template: &str) -> anyhow::Result<String> {
        let report: String =
            self.advice().lines().map(|line| format!("# {line}").trim_end().to_owned() + "\n").collect();
        Ok(format!(
            "# The configuration of Althing, recovered from a backup. `althing reference single` prints all keys with their defaults.\n\
             # After a change: `althing check-config`, then `althing reload`.\n{report}\n{}",
            to_text(self.keys(template)?)?
        ))
    }

    /// The configuration without the parts that may be incomplete. It is only good for the checks and the restore, never for a server.
    pub(super) fn provisional_configuration(&self, template: &str) -> anyhow::Result<String> {
        let mut keys = self.keys(template)?;
        keys.retain(|key, _| !EXTERNAL.contains(&key.as_str()));
        to_text(keys)
    }

    fn keys(&self, template: &str) -> anyhow::Result<BTreeMap<String, Value>> {
        let mut keys = keys_of(&template.parse()?);
        if self.recorded {
            // The backup omits the keys that were not set, and the template may permit more than their defaults.
            for (key, default) in keys_of(&Table::try_from(Config::default())?) {
                if is_kept(&key) && !PLANNED.contains(&key.as_str()) {
                    keys.entry(key).and_modify(|value| *value = default);
                }
            }
        }
        if self.needs_recipients {
            keys.remove("backup.destination");
            keys.remove("backup.continuous");
        }
        keys.extend(self.former_defaults.clone());
        keys.extend(self.carried_over.clone());
        keys.extend(self.chosen.clone());
        Ok(keys)
    }

    /// The report for the operator.
    pub(super) fn text(&self) -> String {
        let mut text = String::new();
        if self.recorded {
            text += "\nThe restrictions and policies of the old server were carried over. Those not listed have their defaults.\n";
            text += &assignments(&self.carried_over);
        }
        text + &self.advice()
    }

    /// The part of the report that needs attention.
    fn advice(&self) -> String {
        let mut text = String::new();
        if !self.recorded {
            text += "\nThis backup has no settings, so optional features are closed, and all restored history is kept:\n";
            text += &assignments(&self.chosen);
            text += "Add your other restrictions before you start the server. If it used LDAP, single sign-on or another account\n\
                     source, add [sources] too: otherwise, old local passwords work again.\n";
        } else if !self.chosen.is_empty() {
            text += "\nThese are off, because the old server had no such listener, or a component in place of the service:\n";
            text += &assignments(&self.chosen);
        }
        if !self.former_defaults.is_empty() {
            text += "\nThese keep the defaults of the old server's release. The new defaults are safer; delete a line to get one:\n";
            text += &assignments(&self.former_defaults);
        }

        if self.needs_recipients {
            text += "\nNo backups are scheduled, because they would not be encrypted. Set backup.recipients and backup.destination.\n";
        }
        if !self.not_carried_over.is_empty() {
            text += "\nThe old server also set these keys, which are secret or specific to a machine or release. Set those that you\n\
                     need before you start the server, especially listeners that must not be public:\n";
            for line in self.not_carried_over.chunks(5) {
                text += &format!("  {}\n", line.join(", "));
            }
        }

        if self.is_incomplete() {
            text +=
                "\nThe server does not start until you supply the following, which backups do not contain:\n";
            text.extend(self.required.iter().map(|part| format!("  {part}\n")));
        }
        text
    }
}

/// The files that the tables of `key` name and that do not exist, and their incomplete URLs.
fn missing_parts(key: &str, tables: &Value, directory: &Path) -> Vec<String> {
    let mut parts = Vec::new();
    for table in tables.as_array().into_iter().flatten().filter_map(Value::as_table) {
        let owner = table.get("domain").or(table.get("name")).and_then(Value::as_str).unwrap_or_default();
        for (name, value) in table {
            let Some(text) = value.as_str() else { continue };
            if let Some(origin) = text.strip_suffix(WITHHELD) {
                parts.push(format!("{key}, {owner}: the whole {name}, which begins with {origin}"));
            } else if (name == "ca" || name.ends_with("_file")) && !directory.join(text).exists() {
                parts.push(format!("{key}, {owner}: the {name} {}", directory.join(text).display()));
            }
        }
    }
    parts
}

/// The values of a configuration by `section.key`.
fn keys_of(sections: &Table) -> BTreeMap<String, Value> {
    let mut keys = BTreeMap::new();
    for (section, table) in sections {
        for (name, value) in table.as_table().into_iter().flatten() {
            keys.insert(format!("{section}.{name}"), value.clone());
        }
    }
    keys
}

/// The reverse of [`keys_of`], as TOML.
fn to_text(keys: BTreeMap<String, Value>) -> anyhow::Result<String> {
    let mut sections: BTreeMap<String, Table> = BTreeMap::new();
    for (key, value) in keys {
        let (section, name) = key.split_once('.').context("a key has no section")?;
        sections.entry(section.to_owned()).or_default().insert(name.to_owned(), value);
    }
    Ok(toml::to_string(&sections)?)
}

/// One line for each key. Tables are only counted, since the file has them.
fn assignments(keys: &BTreeMap<String, Value>) -> String {
    let line = |(key, value): (&String, &Value)| match value.as_array().map(Vec::as_slice) {
        Some([Value::Table(_)]) => format!("  {key}: 1 table\n"),
        Some(tables @ [Value::Table(_), ..]) => format!("  {key}: {} tables\n", tables.len()),
        _ => format!("  {key} = {value}\n"),
    };
    keys.iter().map(line).collect()
}
