//! Sections `[messages]`, `[archive]`, `[push]`, `[offline]` and `[receipts]`: storage and confirmation of messages.

use std::collections::BTreeSet;
use std::time::Duration;

use althing_proto::jid::BareJid;
use althing_proto::time::Timestamp;
use althing_storage::{ArchiveDefault, InboxQuota, InboxShares, SweepRules};

use serde::{Deserialize, Serialize};

use super::section::{Described, Kind, section, words};
use super::validate::{Finding, finding};
use super::{Config, origin};

words! {
    /// The archiving mode for users who have set no preference.
    ArchiveWhat {
        /// Everything.
        Always = "always",
        /// Nothing.
        Never = "never",
        /// Messages to and from roster contacts.
        Roster = "roster",
    }
}

impl From<ArchiveWhat> for ArchiveDefault {
    fn from(what: ArchiveWhat) -> Self {
        match what {
            ArchiveWhat::Always => ArchiveDefault::Always,
            ArchiveWhat::Never => ArchiveDefault::Never,
            ArchiveWhat::Roster => ArchiveDefault::Roster,
        }
    }
}

words! {
    /// The state of a message when it is acknowledged.
    Durability {
        /// It is stored.
        Commit = "commit",
        /// The server has received it.
        Memory = "memory",
    }
}

section! {
    /// Acknowledgement of messages.
    Messages = "messages" {
        /// The guarantee behind a message acknowledgement (XEP-0198). `commit`: the message is stored, in a cluster on a
        /// quorum of replicas. `memory`: the server has received the message. It can be lost if the sender's node fails at
        /// that moment.
        durability: Durability = Durability::Commit => Kept, Reload;
        /// Per-domain overrides, each in a table `[[messages.hosts]]` with the keys `domain` and `durability`. If the
        /// sender's or the recipient's domain has `commit`, the acknowledgement waits for the store. Keep the list the
        /// same on all nodes.
        hosts: Vec<HostMessages> = Vec::new() => Kept, Reload;
    }
}

/// The overrides for one domain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct HostMessages {
    /// One of `xmpp.domains`.
    pub domain: String,
    /// As `messages.durability`.
    pub durability: Durability,
}

impl Described for Vec<HostMessages> {
    const KIND: Kind = Kind::Tables("`domain` and `durability`");
}

impl Messages {
    /// The durability of acknowledged messages for `account`.
    pub fn durability_for(&self, account: &BareJid) -> Durability {
        self.durability_of(account.domain().as_str())
    }

    /// The same for all accounts of a domain.
    pub(crate) fn durability_of(&self, domain: &str) -> Durability {
        let host = self.hosts.iter().find(|host| host.domain == domain);
        host.map_or(self.durability, |host| host.durability)
    }

    /// Whether an acknowledgement means on one of `domains` at least that a message is in the store.
    pub fn commits_somewhere(&self, domains: &[String]) -> bool {
        domains.iter().any(|domain| self.durability_of(domain) == Durability::Commit)
    }
}

impl Config {
    pub(super) fn check_hosts(&self, found: &mut Vec<Finding>) {
        const KEY: &str = "messages.hosts";
        let mut seen = BTreeSet::new();
        for HostMessages { domain, .. } in &self.messages.hosts {
            let (what, allowed) = if !self.xmpp.domains.contains(domain) {
                ("is not in xmpp.domains", self.xmpp.domains.join(", "))
            } else if !seen.insert(domain) {
                ("is listed twice", "each domain once".to_owned())
            } else {
                continue;
            };
            found.push(finding(KEY, format!("\"{domain}\" {what}"), allowed));
        }
    }
}

section! {
    /// Message archives (MAM, XEP-0313).
    Archive = "archive" {
        /// Whether messages are archived for their senders and recipients.
        enabled: bool = true => Kept, Reload;
        /// The archiving mode for users who have set no preference (XEP-0441): `always` (all messages), `never` (none),
        /// or `roster` (messages with their contacts).
        default: ArchiveWhat = ArchiveWhat::Always => Kept, Reload;
        /// Retention period for archived messages, in days. 0: keep them forever.
        retention_days: u32 = 365, in 0..=36500 => Kept, Reload;
        /// Maximum size of a user's archive in bytes. If it is larger, the oldest messages are deleted. Strangers can add up to
        /// 40 % of it, and only their own excess is deleted. 0: no limit.
        max_bytes_per_user: u64 = 1_073_741_824, in 0..=1000000000000 => Kept, Reload;
    }
}

section! {
    /// Notifications for users whose devices are not connected (XEP-0357). They go to push services that the clients
    /// register: XMPP services, Web Push, or plug-ins.
    Push = "push" {
        /// Whether clients can register push services. Most apps use a remote push service, which needs `federation.enabled`.
        enabled: bool = true => Kept, Reload;
        /// Maximum number of push registrations per account. Beyond it, a new one replaces the oldest abandoned one.
        registrations: usize = 10, in 1..=100 => Kept, Reload;
        /// Whether a notification to an XMPP push service contains the sender of the last message. Third parties can read it.
        sender: bool = false => Kept, Reload;
        /// Whether a notification to an XMPP push service contains the text of the last message. Third parties can read it. If not,
        /// it says "New message".
        body: bool = false => Kept, Reload;
        /// Resumption timeout in seconds for sessions with a push service, overriding `limits.resume_s`. The device is woken
        /// before it expires. 0: no override.
        sleep_s: u64 = 86_400, in 0..=2592000 => Kept, Reload;
        /// Total bytes buffered for a node's disconnected clients. Near this limit, the devices with the largest backlog are
        /// woken; above it, their sessions end. Presence has a separate budget of the same size.
        sleep_bytes: usize = 134_217_728, in 65536..=68719476736 => Kept, Reload;
        /// The origins that Web Push may call. Users choose the URLs, so list only push services. A host may begin with `*.`,
        /// and an empty list turns Web Push off.
        web_origins: Vec<String> = BROWSER_PUSH_ORIGINS.map(str::to_owned).into() => Kept, Reload;
    }
}

/// The push services of Chrome, Chromium, Firefox, Safari and Edge.
const BROWSER_PUSH_ORIGINS: [&str; 5] = [
    "https://fcm.googleapis.com",
    "https://jmt17.google.com",
    "https://*.push.services.mozilla.com",
    "https://*.push.apple.com",
    "https://*.notify.windows.com",
];

impl Push {
    pub(super) fn check(&self, found: &mut Vec<Finding>) {
        for pattern in self.web_origins.iter().filter(|pattern| !origin::is_pattern(pattern)) {
            let allowed = "an origin in lower case and without a path, such as \"https://push.example.org\"";
            found.push(finding("push.web_origins", format!("{pattern:?} is not an origin"), allowed));
        }
    }
}

section! {
    /// Pending messages: offline messages (XEP-0160), and messages that a client has not acknowledged yet.
    Offline = "offline" {
        /// Whether messages for offline users are stored. If not, the senders get an error.
        enabled: bool = true => Kept, Reload;
        /// Maximum number of pending messages per user. Above it, senders get `resource-constraint`. Delivery receipts
        /// and chat markers have a separate quota of the same size, and so do the events for a room's subscribers.
        messages: u32 = 1_000, in 1..=100000 => Kept, Reload;
        /// Maximum size of a user's pending messages, in bytes.
        bytes: u64 = 16_777_216, in 65536..=1073741824 => Kept, Reload;
        /// Percentage of `messages` and `bytes` that one sender can fill while the user is offline. For a stranger, it is
        /// a percentage of `strangers_percent`.
        sender_percent: u32 = 50, in 1..=100 => Kept, Reload;
        /// Percentage of the quota that all strangers together can fill. Strangers are senders that are not in the user's
        /// roster. Senders behind a component get the same quota as a contact.
        strangers_percent: u32 = 40, in 1..=100 => Kept, Reload;
        /// Maximum number of distinct users that an account can message per hour without a subscription, whether they are
        /// online or offline. Counted per node. Administrators and components have no limit. 0: no limit.
        strangers_per_hour: u32 = 1_000, in 0..=1000000 => Kept, Reload;
        /// Days after which a pending message is deleted. If it is not set, that is 30 days, but a message that the recipient's
        /// archive lacks also waits for the domain's retention period.
        expiry_days: Option<u32> = None, in 1..=3650, like "30" => Kept, Reload;
        /// Whether clients can fetch pending messages in batches, in the namespace `http://jabber.org/protocol/offmsg`.
        /// Only older clients need this. XEP-0013 and XEP-0313 are always available.
        batches: bool = false => Kept, Reload;
        /// Whether a message stays pending for each device of its recipient, rather than only until the first device has
        /// received it. Messages for an offline device count towards the user's quota until the device is forgotten.
        per_device: bool = false => Kept, Reload;
        /// Days after which an offline device is forgotten, if messages stay pending for each device.
        device_days: u32 = 30, in 1..=3650 => Kept, Reload;
    }
}

section! {
    /// Per-message receipts from clients to the server (`urn:althing:receipts:0`), in addition to XEP-0198
    /// and XEP-0184.
    Receipts = "receipts" {
        /// Whether clients can use these receipts. This requires `offline.enabled`, and a domain with
        /// `messages.durability = "commit"`. On other domains, the server refuses them.
        enabled: bool = false => Kept, Reload;
        /// Receipt timeout in seconds. When it expires, the session ends, and unconfirmed messages are
        /// kept for the next session.
        validity_s: u64 = 10, in 1..=3600 => Kept, Reload;
        /// Retry interval for messages without a receipt, in seconds.
        repeat_s: u64 = 3, in 1..=3600 => Kept, Reload;
        /// Whether messages and IQs of the type `crs`, which older clients send, count as receipts. RFC 6120 does not
        /// define this type.
        legacy_crs: bool = false => Kept, Reload;
    }
}

impl Receipts {
    /// How old a message without a receipt may be.
    pub fn validity(&self) -> Duration {
        Duration::from_secs(self.validity_s)
    }

    /// After how long it is sent again.
    pub fn repeat(&self) -> Duration {
        Duration::from_secs(self.repeat_s)
    }
}

const DAY: Duration = Duration::from_hours(24);

/// That many days before `now`.
fn days_before(now: Timestamp, days: u32) -> Timestamp {
    let span = u64::try_from((DAY * days).as_millis()).unwrap_or(u64::MAX);
    Timestamp::from_millis(now.as_millis().saturating_sub(span))
}

impl Archive {
    /// The retention rules at `now`.
    pub fn sweep_rules(&self, now: Timestamp) -> SweepRules {
        SweepRules {
            now,
            archive_before: (self.retention_days > 0).then(|| days_before(now, self.retention_days)),
            archive_bytes: (self.max_bytes_per_user > 0).then_some(self.max_bytes_per_user),
        }
    }
}

impl Offline {
    /// The quota for the offline messages of one user.
    pub fn quota(&self) -> InboxQuota {
        InboxQuota { messages: self.messages, bytes: self.bytes }
    }

    /// The parts of the quota that senders can use.
    pub fn shares(&self) -> InboxShares {
        let percent = |value: u32| u8::try_from(value).unwrap_or(100);
        InboxShares { sender: percent(self.sender_percent), strangers: percent(self.strangers_percent) }
    }

    /// The days for which every message stays pending.
    pub fn pending_days(&self) -> u32 {
        self.expiry_days.unwrap_or(30)
    }

    /// Until when a message waits that came at `now`.
    pub fn expires(&self, now: Timestamp) -> Timestamp {
        now.after(DAY * self.pending_days())
    }

    /// Devices that were not seen since are forgotten at `now`.
    pub fn forget(&self, now: Timestamp) -> Timestamp {
        days_before(now, self.device_days)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(text: &str) -> Result<Config, String> {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("althing.toml");
        let domains =
            "[xmpp]\ndomains = [\"a.example\", \"b.example\"]\n[tls]\ncertificate = \"c\"\nkey = \"k\"\n";
        std::fs::write(&file, format!("{domains}[messages]\n{text}")).unwrap();
        Config::load_with(&file, []).map_err(|error| error.to_string())
    }

    #[test]
    fn a_host_has_a_durability_of_its_own() {
        let own = |config: &Config, account| config.messages.durability_for(&BareJid::new(account).unwrap());
        let quick = "[[messages.hosts]]\ndomain = \"b.example\"\ndurability = \"memory\"\n";
        for (text, [a, b], commits) in [
            ("", [Durability::Commit; 2], true),
            ("durability = \"memory\"\n", [Durability::Memory; 2], false),
            (quick, [Durability::Commit, Durability::Memory], true),
            (&format!("durability = \"memory\"\n{quick}"), [Durability::Memory; 2], false),
            (
                &format!("durability = \"memory\"\n{}", quick.replace("\"memory\"", "\"commit\"")),
                [Durability::Memory, Durability::Commit],
                true,
            ),
        ] {
            let config = load(text).unwrap();
            assert_eq!([own(&config, "x@a.example"), own(&config, "x@b.example")], [a, b], "{text}");
            assert_eq!(config.messages.commits_somewhere(&config.xmpp.domains), commits, "{text}");
        }
    }

    #[test]
    fn what_is_wrong_with_a_host_is_told() {
        let host =
            |domain: &str| format!("[[messages.hosts]]\ndomain = \"{domain}\"\ndurability = \"memory\"\n");
        let told = |text: &str| load(text).unwrap_err();
        let foreign = told(&host("c.example"));
        assert!(foreign.contains("messages.hosts: \"c.example\" is not in xmpp.domains"), "{foreign}");
        assert!(foreign.contains("allowed: a.example, b.example"), "{foreign}");
        assert!(told(&host("b.example").repeat(2)).contains("\"b.example\" is listed twice"));
        let word = told(&host("b.example").replace("\"memory\"", "\"disk\""));
        assert!(word.contains("messages.hosts") && word.contains("disk"), "{word}");
        assert!(told("[[messages.hosts]]\ndomain = \"b.example\"\n").contains("durability"));
    }
}
