//! Health conditions: the problems that need an operator. Each service reports its own here, and `althing_admin::health` combines
//! those of all nodes. They are kept in memory, because the store may be the problem.
//!
//! # Adding a condition
//!
//! Call `set` in each round of the service that knows the problem, or `set_part` if several services share the topic. If no topic
//! fits, add one to `topics!`. Run `make fix`, and add a test to `tests/integration/python/test_health.py` that causes the
//! problem and sees it clear.
//!
//! A periodic job needs none of this: its lasting errors are a condition. Other background work calls
//! `node.incidents().update(..)` with its result. That needs a variant in `cluster/src/incidents.rs`, and its text and fix in
//! `server/admin/src/health/incidents.rs`.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use althing_engine::core::context::NodeContext;

/// Notifications come from the recipient's domain with this resource.
pub const SENDER_RESOURCE: &str = "health";
/// A longer text is truncated. It may quote another program's error.
const MAX_TEXT_CHARS: usize = 600;

macro_rules! topics {
    ($($topic:ident = $name:literal,)*) => {
        /// The part of the server that a condition concerns. docs/reference/health.md describes each.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Topic {
            $(#[doc = concat!("`", $name, "`.")] $topic,)*
        }

        impl Topic {
            /// All topics.
            pub const ALL: &[Topic] = &[$(Topic::$topic,)*];

            /// The stable name in the API and the metric.
            pub const fn name(self) -> &'static str {
                match self { $(Topic::$topic => $name,)* }
            }
        }
    };
}

// `make references` turns these comments into the table in docs/reference/health.md.
topics! {
    // Critical: no quorum, no leader, or too few current copies to write.
    // See docs/operators/cluster.md.
    Quorum = "quorum",
    // Warning: a replica has no current copy, two have the same `ALTHING_MACHINE`, one zone holds a quorum, or the store is too
    // large for the pods' copy timeout.
    // Notice: too few replicas to survive a failure, all nodes are in one zone, or a replica is moving to another node.
    // See docs/operators/cluster.md.
    Replicas = "replicas",
    // Critical: the only node is drained.
    // Warning: a node is drained, unreachable or not serving, while others serve.
    // Notice: a non-voting node is down.
    Node = "node",
    // Critical: new data is rejected.
    // Warning: less than twice `storage.reserve_mib` is free, a disk or table will be full in 30 days, or inodes or a separate
    // upload disk are running out.
    // See docs/operators/disk.md.
    Disk = "disk",
    // Critical: PostgreSQL is unavailable, or was full in the last minute.
    // Warning: commits are not durable, or were lost in the last hour.
    // See docs/operators/postgresql.md.
    Database = "database",
    // Critical: a restore is awaited (`restore.wait`), running or was interrupted.
    // See docs/operators/restore.md.
    Restore = "restore",
    // Critical: a domain's certificate has expired, or no domain has one.
    // Warning: a name has none, or one has less than 14 days and less than a quarter of its lifetime left.
    // See docs/operators/certificates.md.
    Certificate = "certificate",
    // Warning: a cluster certificate expires soon or has expired.
    NodeCertificate = "node_certificate",
    // Warning: the last backup failed, lacks data, could not rotate older ones, or is more than two days old; continuous backups
    // cannot be written, their newest point is more than five minutes old, or another server has written to their destination.
    // Notice: there is none, it is on the data disk, or an earlier server's chains remain.
    // See docs/operators/backup.md.
    Backup = "backup",
    // Warning: the last reload failed.
    Reload = "reload",
    // Warning: since the node started, the ejabberd API has created a room that ignores stricter defaults.
    // Notice: a setting has no effect or needs a restart, or an administrator or report reader has no account.
    Configuration = "configuration",
    // Warning: a node's clock is wrong or needs confirmation.
    // See docs/operators/clocks.md.
    Clock = "clock",
    // Warning: an event has been pending for a minute.
    Webhook = "webhook",
    // Warning: the last synchronization failed.
    // See docs/operators/directories.md.
    Directory = "directory",
    // Warning: a periodic job keeps failing.
    Job = "job",
    // Warning: a URL in `[health]` is failing.
    // Notice: there is no `notify_url`, and no administrator has an enabled account.
    Notification = "notification",
    // Critical: a plug-in is not working or lacks its secrets, so everything that it hooks is refused.
    // Warning: one is failing, throttled or behind, has missed events or lacks its secrets.
    // See docs/operators/plugins.md.
    Plugin = "plugin",
    // Critical: a node's embedded store has failed.
    Store = "store",
    // Warning: accounts or rooms are at an address that is not served.
    // Notice: a removed domain's data is kept, or there are rooms while `rooms.service` is off.
    // See docs/operators/domains.md.
    Domain = "domain",
    // Warning: other background work has failed.
    Task = "task",
    // Warning: the log cannot be written, has stalled for 10 s, or is dropping lines.
    // Notice: lines were dropped in the last hour.
    Log = "log",
    // Warning: the provider is unreachable, rejects the client secret, or has refused unusually many people.
    // See docs/operators/single-sign-on.md.
    Sso = "sso",
    // Warning: the provider cannot end the access of some unlinked accounts, or its groups cannot be applied.
    // Notice: accounts are unlinked.
    // See docs/operators/single-sign-on.md.
    People = "people",
    // Notice: a key or plug-in can provision only because it is older than the scope `users:provision`.
    ApiKey = "api_key",
    // Warning: the upload directory has files that the store has never known, so a restore may be missing.
    // Notice: there are such files after a restore.
    // See docs/operators/upload.md.
    Uploads = "uploads",
    // Warning: chats on a node are slow or stuck in one stage, or its disk is slow.
    Slowness = "slowness",
    // Warning: too many chats were slow, or too many logins met a server error.
    // See docs/operators/health.md.
    Objective = "objective",
    // Warning: a node has reached 80% of its connection limit, or most nodes report slow commits.
    // See docs/operators/sizing.md.
    Capacity = "capacity",
    // Warning: the embedded store is heading for a size that calls for PostgreSQL.
    // Notice: it will outgrow a node's disk.
    // See docs/operators/sizing.md.
    StoreSize = "store_size",
    // Warning: `federation.dialback = true` accepts any certificate, or stanzas cannot reach a partner in `federation.allow` or
    // `hosts` because its certificate is refused.
    // Notice: another server's certificate was refused in the last hour; each node names up to five.
    // See docs/operators/federation.md.
    Federation = "federation",
}

/// The urgency of a condition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "HealthSeverity")]
pub enum Severity {
    /// It may be intended, and causes no notification.
    Notice,
    /// Users are being served, but an operator should act.
    Warning,
    /// Users are affected now.
    Critical,
}

impl Severity {
    /// The name, as in the API.
    pub const fn name(self) -> &'static str {
        match self {
            Severity::Notice => "notice",
            Severity::Warning => "warning",
            Severity::Critical => "critical",
        }
    }
}

/// A problem and its fix. `name`, `node` and `subject` together identify it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "HealthCondition")]
pub struct Condition {
    /// The affected part, such as `disk` or `certificate`. Later releases may add names.
    pub name: String,
    /// Its urgency.
    pub severity: Severity,
    /// The affected node. Null if the problem is not specific to one.
    pub node: Option<String>,
    /// Distinguishes conditions with the same name, for example by webhook or domain.
    pub subject: Option<String>,
    /// The problem, as text for the operator.
    pub summary: String,
    /// The recommended action. Commands are in backticks.
    pub fix: String,
}

impl Condition {
    /// A condition of the whole server. It is listed once, however many nodes report it.
    pub fn new(topic: Topic, severity: Severity, summary: impl AsRef<str>, fix: impl AsRef<str>) -> Self {
        Condition {
            name: topic.name().to_owned(),
            severity,
            node: None,
            subject: None,
            summary: sanitize(summary.as_ref()),
            fix: sanitize(fix.as_ref()),
        }
    }

    /// Attributes the condition to the node with this name.
    pub fn on(self, node: impl Into<String>) -> Self {
        Condition { node: Some(node.into()), ..self }
    }

    /// Sets the subject, which must not change while the problem lasts.
    pub fn about(self, subject: impl Into<String>) -> Self {
        Condition { subject: Some(subject.into()), ..self }
    }

    /// Whether the condition concerns `topic`.
    pub fn is(&self, topic: Topic) -> bool {
        self.name == topic.name()
    }

    /// Identifies the problem across nodes, and across changes of severity and wording.
    pub fn key(&self) -> String {
        let node = self.node.as_deref();
        let subject = self.subject.as_deref();
        format!("{}/{}/{}", self.name, node.unwrap_or_default(), subject.unwrap_or_default())
    }
}

/// PURE: one bounded line that is safe in XML and on a terminal.
fn sanitize(text: &str) -> String {
    let is_unsafe = |c: char| c.is_control() || matches!(c, '\u{fffe}' | '\u{ffff}');
    let mut chars = text.chars().map(|c| if is_unsafe(c) { ' ' } else { c });
    let mut line: String = chars.by_ref().take(MAX_TEXT_CHARS).collect();
    line.extend(chars.next().map(|_| '…'));
    line
}

/// The conditions that the services of this node have reported.
#[derive(Default)]
pub(crate) struct Reported(Mutex<BTreeMap<(Topic, &'static str), Vec<Condition>>>);

/// Replaces this node's conditions of `topic`. An empty list clears them.
pub fn set(node: &NodeContext, topic: Topic, conditions: Vec<Condition>) {
    set_part(node, topic, "", conditions);
}

/// As [`set`], for an additional task that reports on `topic`. Each `part` replaces only its own conditions.
pub fn set_part(node: &NodeContext, topic: Topic, part: &'static str, conditions: Vec<Condition>) {
    node.state::<Reported>().0.lock().insert((topic, part), conditions);
}

/// The conditions that are [`set`] on this node.
pub fn reported(node: &NodeContext) -> Vec<Condition> {
    node.state::<Reported>().0.lock().values().flatten().cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn each_topic_is_reported_and_cleared_separately() {
        let node = crate::testing::context();
        let names = || reported(&node).into_iter().map(|condition| condition.name).collect::<Vec<_>>();
        for topic in [Topic::Log, Topic::Disk] {
            set(&node, topic, vec![Condition::new(topic, Severity::Warning, "summary", "fix")]);
        }
        assert_eq!(names(), ["disk", "log"]);

        set(&node, Topic::Log, Vec::new());
        assert_eq!(names(), ["disk"]);
    }

    #[test]
    fn a_quoted_error_is_bounded_and_safe() {
        // Active Directory ends its error messages with a NUL, which XML cannot carry.
        assert_eq!(sanitize("data 52e\0\n\x1b[2J\u{ffff}"), "data 52e   [2J ");
        assert_eq!(sanitize(&"é".repeat(5_000)), "é".repeat(MAX_TEXT_CHARS) + "…");
    }
}
