//! PURE: the table with which `althing init --from` begins: the old server's rules beside the new ones (promise 30).
//!
//! The new rules come from the configuration as the server loads it, so a mistake in the translation shows up as a difference.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use althing_base::config::{Config, FilterAction, FilterRelation};
use althing_moving::configuration::{Change, Rule, Topic, Translation};

use crate::cli::table::table;

/// The topics that appear even if nothing changes.
const MAIN_TOPICS: [Topic; 8] = [
    Topic::Registration,
    Topic::Logins,
    Topic::Federation,
    Topic::ChatRetention,
    Topic::RoomRetention,
    Topic::FileRetention,
    Topic::FileSize,
    Topic::UploadQuota,
];
/// Maximum number of domains that the heading of a table names.
const MAX_HEADING_DOMAINS: usize = 10;

#[derive(PartialEq)]
struct Row {
    topic: Topic,
    old: Rule,
    new: Rule,
}

impl Row {
    fn change(&self) -> Change {
        self.old.change_to(&self.new)
    }

    /// The table omits a minor topic unless it has changed. The refusal of strangers is rare, and worth confirming.
    fn is_shown(&self) -> bool {
        MAIN_TOPICS.contains(&self.topic)
            || self.change() != Change::Same
            || self.topic == Topic::Strangers && self.new != Rule::Open
    }

    fn cells(&self) -> Vec<String> {
        let mark = match self.change() {
            Change::Same => "",
            Change::Stricter => "stricter",
            Change::Looser => "LOOSER",
            Change::Unknown => "UNKNOWN",
        };
        let topic = self.topic;
        vec![topic.label().to_owned(), self.old.describe(topic), self.new.describe(topic), mark.to_owned()]
    }
}

/// Domains that have the same rows.
struct Group {
    domains: Vec<String>,
    rows: Vec<Row>,
}

/// The rules of both servers in all domains.
pub(super) struct Comparison {
    server: &'static str,
    groups: Vec<Group>,
}

impl Comparison {
    pub(super) fn new(translation: &Translation, config: &Config) -> Self {
        let mut groups: Vec<Group> = Vec::new();
        for domain in &translation.domains {
            let row = |(topic, old): (&Topic, &Rule)| Row {
                topic: *topic,
                old: old.clone(),
                new: rule_of(config, domain, *topic),
            };
            let rows = translation.policies.get(domain).into_iter().flatten().map(row).collect();
            match groups.iter_mut().find(|group| group.rows == rows) {
                Some(group) => group.domains.push(domain.clone()),
                None => groups.push(Group { domains: vec![domain.clone()], rows }),
            }
        }
        Comparison { server: translation.server, groups }
    }

    pub(super) fn text(&self) -> String {
        let mut text = String::new();
        for Group { domains, rows } in &self.groups {
            let (named, others) = domains.split_at(domains.len().min(MAX_HEADING_DOMAINS));
            let more = if others.is_empty() { String::new() } else { format!(" and {} more", others.len()) };
            text += &format!("{}{more}:\n", named.join(", "));
            let shown = rows.iter().filter(|row| row.is_shown());
            for line in table(&["", self.server, "Althing", ""], shown.map(Row::cells)).lines() {
                text += &format!("  {line}\n");
            }
            text += "\n";
        }
        let mut changes = self.groups.iter().flat_map(|group| &group.rows).map(Row::change);
        if changes.any(|change| matches!(change, Change::Looser | Change::Unknown)) {
            text += "Check each LOOSER or UNKNOWN row before you start the server. The list below has the details.\n\n";
        }
        text
    }

    /// One object for each domain and topic.
    pub(super) fn to_json(&self) -> Value {
        let mut objects = Vec::new();
        for Group { domains, rows } in &self.groups {
            for domain in domains {
                objects.extend(rows.iter().map(|row| {
                    json!({
                        "domain": domain,
                        "topic": row.topic.label(),
                        "old": row.old.describe(row.topic),
                        "new": row.new.describe(row.topic),
                        "change": match row.change() {
                            Change::Same => "same",
                            Change::Stricter => "stricter",
                            Change::Looser => "looser",
                            Change::Unknown => "unknown",
                        },
                    })
                }));
            }
        }
        objects.into()
    }
}

/// The rule that `config` has for `domain`.
fn rule_of(config: &Config, domain: &str, topic: Topic) -> Rule {
    let Config { archive, federation, offline, upload, .. } = config;
    let has_rooms = config.rooms_service(domain).is_some();
    let retention = || Rule::days(config.retention_days(domain).into());

    let (is_on, rule) = match topic {
        Topic::Registration => {
            (true, Rule::registration(config.registration.enabled, config.invitations.enabled))
        }
        Topic::Logins => (true, logins(config, domain)),
        Topic::LoginMethods => (true, login_methods(config, domain)),
        Topic::Federation => {
            // Unlike those of the old servers, an entry also permits its subdomains.
            let allowed = federation.allow.iter().flat_map(|entry| [entry.clone(), format!("*.{entry}")]);
            (federation.enabled, Rule::federation(&Vec::from_iter(allowed), &federation.block))
        }
        Topic::Strangers => (true, strangers(config, domain)),
        Topic::ArchivedChats => {
            (archive.enabled, Rule::archiving(json!(archive.default).as_str().unwrap_or_default()))
        }
        Topic::ChatRetention => (archive.enabled, retention()),
        Topic::RoomRetention => (archive.enabled && has_rooms, retention()),
        Topic::OfflineRetention => (offline.enabled, Rule::days(offline.pending_days().into())),
        Topic::OfflineQuota => (offline.enabled, Rule::Limit(offline.messages as u64)),
        Topic::FileRetention => (upload.enabled, Rule::days(config.upload_days(domain).into())),
        Topic::FileSize => (upload.enabled, Rule::Limit(upload.max_file_bytes)),
        Topic::UploadQuota => (upload.enabled, Rule::limit(upload.max_bytes_per_user)),
        Topic::TotalUploads | Topic::UploadAccess => (upload.enabled, Rule::Open),
        Topic::RoomAccess | Topic::RoomOptions => (has_rooms, Rule::Open),
    };

    if is_on { rule } else { Rule::Off }
}

fn logins(config: &Config, domain: &str) -> Rule {
    let name_in_domain = |entry: &String| match entry.split_once('@') {
        Some((name, own)) => (own == domain).then(|| name.to_owned()),
        None => Some(entry.clone()),
    };
    let names: BTreeSet<String> = config.auth.blocked_accounts.iter().filter_map(name_in_domain).collect();
    if names.contains("*") { Rule::Off } else { Rule::except(names) }
}

fn login_methods(config: &Config, domain: &str) -> Rule {
    let has_tokens = config.sources.jwt.iter().any(|source| source.domain == domain);
    let has_guests = config.auth.anonymous_hosts.iter().any(|host| host == domain);
    let has_passwords = !has_tokens || config.has_tokens_beside_passwords(domain);
    let methods = [(has_guests, "anonymous"), (has_tokens, "jwt"), (has_passwords, "password")];
    Rule::only(methods.into_iter().filter_map(|(is_offered, method)| is_offered.then_some(method)))
}

/// Understands the rules that a translation writes: exceptions by sender, followed by a refusal of strangers.
fn strangers(config: &Config, domain: &str) -> Rule {
    let mut exceptions = Vec::new();
    let rules = config.filters.rules.iter();
    for rule in rules.filter(|rule| rule.to.iter().flatten().any(|recipient| recipient == domain)) {
        match (rule.action, rule.relation) {
            (FilterAction::Pass, _) => exceptions.extend(rule.from.iter().flatten()),
            (FilterAction::Refuse, Some(FilterRelation::Stranger)) => return Rule::only(exceptions),
            _ => {}
        }
    }
    Rule::Open
}
