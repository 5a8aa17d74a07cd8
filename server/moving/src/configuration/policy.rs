//! PURE: what a server permits and keeps in one domain, in terms that compare the old server with the new one (promise 30).

use std::collections::{BTreeMap, BTreeSet};

const HOUR_S: u64 = 3_600;
pub(super) const DAY_S: u64 = 24 * HOUR_S;
/// Maximum number of names that the description of a rule lists.
const MAX_NAMES: usize = 3;

/// The rules of one domain.
pub type Policy = BTreeMap<Topic, Rule>;

/// A question that the configuration of each server answers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Topic {
    /// The visitors who can create an account.
    Registration,
    /// The accounts that can log in.
    Logins,
    /// The credentials that they log in with.
    LoginMethods,
    /// The remote domains that can connect.
    Federation,
    /// The senders who reach a user without being in the roster.
    Strangers,
    /// The conversations that are archived unless the user decides otherwise.
    ArchivedChats,
    /// The retention of users' archives, in seconds.
    ChatRetention,
    /// The retention of rooms' archives, in seconds.
    RoomRetention,
    /// The retention of offline messages, in seconds.
    OfflineRetention,
    /// The retention of uploaded files, in seconds.
    FileRetention,
    /// The number of offline messages for one user.
    OfflineQuota,
    /// The size of an uploaded file, in bytes.
    FileSize,
    /// The size of one user's files, in bytes.
    UploadQuota,
    /// The size of all users' files, in bytes.
    TotalUploads,
    /// The users who can upload, and the types of their files.
    UploadAccess,
    /// The users who can use the room service, or some of its options.
    RoomAccess,
    /// The options of new rooms that no setting expresses.
    RoomOptions,
}

impl Topic {
    /// Its name for operators.
    pub fn label(self) -> &'static str {
        match self {
            Topic::Registration => "registration",
            Topic::Logins => "logins",
            Topic::LoginMethods => "login methods",
            Topic::Federation => "federation",
            Topic::Strangers => "messages from strangers",
            Topic::ArchivedChats => "chats archived by default",
            Topic::ChatRetention => "chat archives kept",
            Topic::RoomRetention => "room archives kept",
            Topic::OfflineRetention => "offline messages kept",
            Topic::FileRetention => "uploaded files kept",
            Topic::OfflineQuota => "offline messages per user",
            Topic::FileSize => "file size",
            Topic::UploadQuota => "files per user",
            Topic::TotalUploads => "files of all users",
            Topic::UploadAccess => "uploads",
            Topic::RoomAccess => "use of rooms",
            Topic::RoomOptions => "options of new rooms",
        }
    }

    /// Parts of the names of the options and modules that decide it. If one of them is unreadable, so is the topic.
    pub(super) fn deciding_names(self) -> &'static [&'static str] {
        match self {
            Topic::Registration => &["regist", "invite", "authentication", "modules_", "firewall"],
            Topic::Logins => &["c2s_interface", "c2s_port", "modules_", "firewall"],
            Topic::LoginMethods => &["authentication"],
            Topic::Federation => &["s2s", "modules_", "firewall", "isolat", "mod_filter"],
            Topic::Strangers => &["strangers", "modules_", "firewall", "isolat", "mod_filter"],
            Topic::ArchivedChats => &["default_archive_policy"],
            Topic::ChatRetention => &["archive_expires"],
            Topic::RoomRetention => &["muc_log_expires"],
            Topic::FileRetention => &["share_expires", "upload_expire"],
            Topic::OfflineQuota => &["item_limit"],
            Topic::FileSize => &["share_size_limit", "file_size_limit"],
            Topic::UploadQuota => &["daily_quota", "upload_quota", "share_size_limit"],
            Topic::TotalUploads => &["global_quota"],
            Topic::UploadAccess => &["share_access", "allowed_file_types"],
            Topic::RoomAccess => &["restrict_room_creation", "muc_room_allow_"],
            Topic::RoomOptions => &["muc_room_default_"],
            Topic::OfflineRetention => &[],
        }
    }

    /// Whether it is a period after which data is deleted.
    fn is_retention(self) -> bool {
        matches!(
            self,
            Topic::ChatRetention | Topic::RoomRetention | Topic::OfflineRetention | Topic::FileRetention
        )
    }
}

/// A server's answer to a [`Topic`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Rule {
    /// The configuration does not tell, or the part that does is unreadable.
    Unknown,
    /// The feature is off, or nobody may use it.
    Off,
    /// Only these.
    Only(BTreeSet<String>),
    /// All but these. The set is not empty.
    Except(BTreeSet<String>),
    /// A restriction that Althing cannot express, with its description.
    Other(String),
    /// At most this amount, in the unit of the topic.
    Limit(u64),
    /// At most this many bytes a day.
    Daily(u64),
    /// No restriction.
    Open,
}

/// How a new rule differs from the old one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change {
    /// It permits and keeps the same.
    Same,
    /// It permits or keeps less, and nothing more.
    Stricter,
    /// It permits or keeps something that the old one did not.
    Looser,
    /// The two cannot be compared.
    Unknown,
}

impl Rule {
    /// Permits only `names`.
    pub fn only<T: Into<String>>(names: impl IntoIterator<Item = T>) -> Rule {
        let names: BTreeSet<String> = names.into_iter().map(Into::into).collect();
        if names.is_empty() { Rule::Off } else { Rule::Only(names) }
    }

    /// Permits all but `names`.
    pub fn except(names: impl IntoIterator<Item = String>) -> Rule {
        let names = BTreeSet::from_iter(names);
        if names.is_empty() { Rule::Open } else { Rule::Except(names) }
    }

    /// A limit for which 0 means none.
    pub fn limit(amount: u64) -> Rule {
        if amount == 0 { Rule::Open } else { Rule::Limit(amount) }
    }

    /// A retention for which 0 means forever.
    pub fn days(days: u64) -> Rule {
        Rule::limit(days.saturating_mul(DAY_S))
    }

    /// The visitors who can register.
    pub fn registration(is_open: bool, has_invitations: bool) -> Rule {
        if is_open { Rule::Open } else { Rule::only(has_invitations.then_some("by invitation")) }
    }

    /// The conversations that a mode of XEP-0441 archives.
    pub fn archiving(mode: &str) -> Rule {
        match mode {
            "always" => Rule::Open,
            "roster" => Rule::only(["with contacts"]),
            "never" => Rule::Off,
            _ => Rule::Unknown,
        }
    }

    /// The remote domains that two lists permit. An empty `allowed` permits all.
    pub fn federation(allowed: &[String], denied: &[String]) -> Rule {
        let denied = BTreeSet::from_iter(denied.iter().cloned());
        match allowed {
            [] => Rule::except(denied),
            _ => Rule::only(allowed.iter().filter(|domain| !denied.contains(*domain))),
        }
    }

    /// Compares `new` with this rule. In doubt, it is never the same or stricter.
    pub fn change_to(&self, new: &Rule) -> Change {
        let is_stricter = match (self, new) {
            (Rule::Unknown, _) | (_, Rule::Unknown) | (Rule::Other(_), Rule::Only(_)) => {
                return Change::Unknown;
            }
            (old, new) if old == new => return Change::Same,
            (Rule::Open, _) | (_, Rule::Off) => true,
            (Rule::Only(old), Rule::Only(new)) => new.is_subset(old),
            (Rule::Except(old), Rule::Except(new)) => old.is_subset(new),
            (Rule::Except(old), Rule::Only(new)) => old.is_disjoint(new),
            (Rule::Limit(old) | Rule::Daily(old), Rule::Limit(new)) => new <= old,
            _ => false,
        };
        if is_stricter { Change::Stricter } else { Change::Looser }
    }

    /// A short phrase for operators.
    pub fn describe(&self, topic: Topic) -> String {
        match self {
            Rule::Unknown => "unknown".to_owned(),
            Rule::Off => match topic {
                Topic::Registration | Topic::Logins | Topic::Federation => "closed",
                Topic::Strangers => "refused",
                Topic::ArchivedChats => "none",
                _ => "off",
            }
            .to_owned(),
            Rule::Only(names) if topic == Topic::LoginMethods => list(names),
            Rule::Only(names) => format!("only {}", list(names)),
            Rule::Except(names) => format!("all but {}", list(names)),
            Rule::Other(description) => description.clone(),
            Rule::Limit(seconds) if topic.is_retention() => {
                amount(*seconds, &[(DAY_S, "day"), (HOUR_S, "hour"), (1, "second")])
            }
            Rule::Limit(count) if topic == Topic::OfflineQuota => count.to_string(),
            Rule::Limit(bytes) => size(*bytes),
            Rule::Daily(bytes) => format!("{} a day", size(*bytes)),
            Rule::Open => match topic {
                _ if topic.is_retention() => "forever",
                Topic::OfflineQuota | Topic::FileSize | Topic::UploadQuota | Topic::TotalUploads => {
                    "no limit"
                }
                Topic::Logins => "all accounts",
                Topic::Strangers => "accepted",
                Topic::ArchivedChats => "all",
                _ => "open",
            }
            .to_owned(),
        }
    }
}

fn list(names: &BTreeSet<String>) -> String {
    let first = Vec::from_iter(names.iter().take(MAX_NAMES).map(String::as_str)).join(", ");
    match names.len().saturating_sub(MAX_NAMES) {
        0 => first,
        more => format!("{first} and {more} more"),
    }
}

/// Uses the largest unit that needs no rounding, so that different values never look the same.
fn amount(value: u64, units: &[(u64, &str)]) -> String {
    let (factor, unit) = units.iter().find(|(factor, _)| value.is_multiple_of(*factor)).unwrap_or(&(1, ""));
    let is_plural = value != *factor && !unit.ends_with('B');
    format!("{} {unit}{}", value / factor, if is_plural { "s" } else { "" })
}

fn size(bytes: u64) -> String {
    let units = [
        (1 << 30, "GiB"),
        (1_000_000_000, "GB"),
        (1 << 20, "MiB"),
        (1_000_000, "MB"),
        (1 << 10, "KiB"),
        (1, "byte"),
    ];
    amount(bytes, &units)
}
