//! Section `[filters]`: rules that pass, refuse, drop or report messages, or ask a URL about them.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use althing_proto::jid::{self, BareJid, Jid};
use serde::{Deserialize, Serialize};

use super::section::{Described, Kind, section, words};
use super::urls::{WEB_URL, is_web_url};
use super::validate::{Finding, finding};

const MAX_RULES: usize = 1_000;
const MAX_NAME_BYTES: usize = 64;
const MAX_TIMEOUT_MS: u64 = 10_000;
const MAX_AT_ONCE: usize = 1_024;

section! {
    /// Filters for messages, invitations and subscription requests. Keep them the same on all nodes of a cluster.
    Filters = "filters" {
        /// The rules, each in a table `[[filters.rules]]`. They are applied in order. docs/developers/filters.md explains their
        /// keys.
        rules: Vec<FilterRule> = Vec::new() => Kept, Reload;
    }
}

words! {
    /// What a rule does with a message that it matches.
    FilterAction {
        /// Lets it pass. No later rule is applied.
        Pass = "pass",
        /// Answers it with an error.
        Refuse = "refuse",
        /// Discards it without an error.
        Drop = "drop",
        /// Files a report for the operators, and continues with the next rule.
        Report = "report",
        /// Asks a URL, and continues with the next rule unless that refuses.
        Ask = "ask",
    }
}

words! {
    /// What happens to a message if the URL gives no valid answer.
    FilterOutage {
        /// It continues with the next rule.
        Pass = "pass",
        /// Its sender gets an error, and can try again.
        Refuse = "refuse",
    }
}

words! {
    /// The kinds of messages that rules tell apart.
    FilterKind {
        /// A message that has none of the other kinds, or an invitation with a body.
        Chat = "chat",
        /// A message to all occupants of a room, or its subject.
        Groupchat = "groupchat",
        /// A message to one occupant of a room of this server.
        Private = "private",
        /// An invitation to a room.
        Invitation = "invitation",
        /// A request for a presence subscription.
        Subscription = "subscription",
    }
}

words! {
    /// What the sender is to a receiving user of this server.
    FilterRelation {
        /// It is in the user's roster, or is the user itself or its server.
        Contact = "contact",
        /// Anybody else.
        Stranger = "stranger",
    }
}

/// A rule. It matches a message if all its conditions do; one that is left out always does.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FilterRule {
    /// Its name in metrics, reports and the log.
    pub name: String,
    /// The senders, each an [`AddressPattern`].
    pub from: Option<Vec<String>>,
    /// The receivers, each an [`AddressPattern`].
    pub to: Option<Vec<String>>,
    /// The kinds of messages.
    pub kinds: Option<Vec<FilterKind>>,
    /// What the sender is to the receiver.
    pub relation: Option<FilterRelation>,
    /// A regular expression that occurs in a text of the message.
    pub text: Option<String>,
    /// What the rule does.
    pub action: FilterAction,
    /// The text of the error for a message that is refused.
    pub reason: Option<String>,
    /// The URL that is asked.
    pub url: Option<String>,
    /// What happens if the URL gives no valid answer.
    pub outage: Option<FilterOutage>,
    /// A file with the secret that signs the requests.
    pub secret_file: Option<PathBuf>,
    /// A file with further certificate authorities for the URL.
    pub ca: Option<PathBuf>,
    /// The time for one answer.
    pub timeout_ms: Option<u64>,
    /// Maximum number of open requests of one node.
    pub at_once: Option<usize>,
}

impl Described for Vec<FilterRule> {
    const KIND: Kind = Kind::Tables(
        "`name` and `action`; optionally `from`, `to`, `kinds`, `relation`, `text` and `reason`; for the action `ask`, \
         `url` and `outage`, and optionally `secret_file`, `ca`, `timeout_ms` and `at_once`",
    );

    fn resolve_paths(&mut self, base: &Path) {
        for rule in self {
            rule.ca.resolve_paths(base);
            rule.secret_file.resolve_paths(base);
        }
    }
}

/// The addresses that an entry of `from` or `to` stands for. Resources do not count.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AddressPattern {
    /// `ann@example.org` is a user or a room, and `example.org` a domain with all its addresses.
    Address(BareJid),
    /// `*.example.org`: all addresses of all domains below this one.
    Subdomains(BareJid),
}

impl AddressPattern {
    /// `None` if the text has none of the three forms.
    pub fn parse(text: &str) -> Option<Self> {
        let parent = text.strip_prefix("*.");
        let address = jid::parse(parent.unwrap_or(text)).ok().filter(Jid::is_bare)?.into_bare();
        match parent {
            // Otherwise `*@example.org` would be the name of one user.
            _ if address.as_str().contains('*') => None,
            Some(_) => address.node().is_none().then_some(AddressPattern::Subdomains(address)),
            None => Some(AddressPattern::Address(address)),
        }
    }
}

impl Filters {
    /// Regular expressions and files are checked when the rules are loaded.
    pub(super) fn check(&self, found: &mut Vec<Finding>) {
        const KEY: &str = "filters.rules";
        if self.rules.len() > MAX_RULES {
            found.push(finding(KEY, "has too many rules", format!("at most {MAX_RULES}")));
        }
        let mut names = BTreeSet::new();
        for rule in &self.rules {
            let mut refuse = |what: &str, allowed: &str| {
                found.push(finding(KEY, format!("\"{}\": {what}", rule.name), allowed));
            };
            if !names.insert(&rule.name) {
                refuse("another rule has this name", "each name once");
            }
            rule.check(&mut refuse);
        }
    }
}

impl FilterRule {
    fn check(&self, refuse: &mut impl FnMut(&str, &str)) {
        let is_plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '.' | '_');
        if !(1..=MAX_NAME_BYTES).contains(&self.name.len()) || !self.name.chars().all(is_plain) {
            refuse("the name is invalid", "1 to 64 ASCII letters, digits, '-', '.' and '_'");
        }

        let addresses = || [&self.from, &self.to].into_iter().flatten();
        if addresses().any(Vec::is_empty) || self.kinds.as_ref().is_some_and(Vec::is_empty) {
            refuse("an empty list matches nothing", "a non-empty list; omit the key to match everything");
        }
        for text in addresses().flatten().filter(|text| AddressPattern::parse(text).is_none()) {
            refuse(
                &format!("\"{text}\" is not a valid address"),
                "ann@example.org, example.org or *.example.org",
            );
        }

        if let Some(reason) = &self.reason {
            if !matches!(self.action, FilterAction::Refuse | FilterAction::Ask) {
                refuse("reason has no effect", "reason with the actions \"refuse\" and \"ask\"");
            }
            if reason.chars().any(|c| c.is_control() || matches!(c, '\u{fffe}' | '\u{ffff}')) {
                refuse("reason has a control character", "one line of text");
            }
        }

        if self.action != FilterAction::Ask {
            let has_file = self.secret_file.is_some() || self.ca.is_some();
            let has_limit = self.timeout_ms.is_some() || self.at_once.is_some();
            if self.url.is_some() || self.outage.is_some() || has_file || has_limit {
                refuse("the URL settings have no effect", "these keys with action = \"ask\"");
            }
            return;
        }

        if !self.url.as_deref().is_some_and(is_web_url) {
            refuse("url is missing or invalid", WEB_URL);
        }
        if self.outage.is_none() {
            refuse(
                "outage is missing: say what happens to messages while the URL is unavailable",
                "outage = \"pass\" or outage = \"refuse\"",
            );
        }
        if self.timeout_ms.is_some_and(|time| !(1..=MAX_TIMEOUT_MS).contains(&time)) {
            refuse("timeout_ms is out of range", &format!("1 to {MAX_TIMEOUT_MS}"));
        }
        if self.at_once.is_some_and(|number| !(1..=MAX_AT_ONCE).contains(&number)) {
            refuse("at_once is out of range", &format!("1 to {MAX_AT_ONCE}"));
        }
    }
}
