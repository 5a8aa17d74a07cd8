//! PURE: changes of privacy lists, their results and their errors.

use serde::{Deserialize, Serialize};

use super::item::{Item, Subject};
use crate::jid::Jid;

/// Identifies a session among all past and present sessions of a user.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct SessionKey {
    /// Identifies the node's start if the numbers of binds begin again with each start; otherwise 0.
    pub start: u64,
    /// The number of the bind.
    pub bind: u64,
}

/// The sessions of a user that the requesting node knows. The store needs them to check, together with the change,
/// whether a list is in use.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Connected {
    /// The session that sends the request.
    pub own: SessionKey,
    /// The other sessions.
    pub others: Vec<SessionKey>,
    /// The highest number of a bind that the node can know.
    pub latest: u64,
}

/// A change of a user's privacy lists.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PrivacyChange {
    /// Blocks addresses completely. They become entries of the default list, which is created if there is none (XEP-0191 §3.3).
    Block(Vec<Jid>),
    /// Unblocks these addresses, or all if the list is empty (XEP-0191 §3.4, §3.5).
    Unblock(Vec<Jid>),
    /// Creates or replaces a list (XEP-0016 §2.6, §2.7).
    SetList {
        /// The name of the list.
        name: String,
        /// All rules of the list. Each has a different order.
        rules: Vec<Item>,
    },
    /// Removes a list (XEP-0016 §2.8).
    RemoveList {
        /// The name of the list.
        name: String,
        /// The user's sessions. A list that is in use in another session is not removed.
        sessions: Connected,
    },
    /// Sets the default list, or removes the setting (XEP-0016 §2.5).
    SetDefault {
        /// The name of the list; `None` for no default list.
        name: Option<String>,
        /// The user's sessions. A default list that is in use in another session is not changed.
        sessions: Connected,
    },
    /// Sets the active list of a session, or returns to the default list (XEP-0016 §2.4).
    SetActive {
        /// The name of the list; `None` for the default list.
        name: Option<String>,
        /// The user's sessions.
        sessions: Connected,
    },
}

impl PrivacyChange {
    /// Maximum [`PrivacyChange::size`] that the store accepts. Larger changes need several requests.
    pub const MAX_BYTES: usize = 64 * 1024;

    /// The length of all addresses, names and values in bytes, plus a few bytes for each. The stored data is never larger.
    pub fn size(&self) -> usize {
        let text = |text: &str| text.len() + 8;
        match self {
            PrivacyChange::Block(jids) | PrivacyChange::Unblock(jids) => {
                jids.iter().map(|jid| text(jid.as_str())).sum()
            }
            PrivacyChange::SetList { name, rules } => {
                let rules = rules.iter().map(|rule| match &rule.subject {
                    Subject::Jid(jid) => text(jid.as_str()),
                    Subject::Group(group) => text(group),
                    Subject::Any | Subject::Subscription(_) => text(""),
                });
                text(name) + rules.sum::<usize>()
            }
            PrivacyChange::RemoveList { name, .. } => text(name),
            PrivacyChange::SetDefault { name, .. } | PrivacyChange::SetActive { name, .. } => {
                name.as_deref().map_or(0, text)
            }
        }
    }
}

/// The effect of a change on the block list.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum BlockDelta {
    /// No effect, or one that is too complex for the other variants. In the second case, the caller has to compare the lists.
    #[default]
    None,
    /// These addresses were added.
    Blocked(Vec<Jid>),
    /// These addresses were removed; all if the list is empty.
    Unblocked(Vec<Jid>),
}

/// The result of a change. Its serialized form must stay compatible.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrivacyChanged {
    /// The version of the lists after the change; the previous version if nothing has changed.
    pub version: u64,
    /// Whether the change had an effect.
    pub changed: bool,
    /// The number of the affected list; 0 for none.
    pub list: u32,
    /// The default list after the change.
    pub default: Option<u32>,
    /// The name of the list whose rules have changed.
    pub edited: Option<String>,
    /// The effect on the block list.
    pub blocks: BlockDelta,
    /// Whether the rules must be read again, because `blocks` does not describe the whole change.
    pub reload: bool,
}

/// The reason why a change is refused. The lists stay unchanged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum PrivacyError {
    /// The change would exceed the maximum number of blocked addresses.
    #[error("too many addresses are blocked")]
    TooManyEntries,
    /// The change would exceed the maximum number of lists.
    #[error("there are too many lists")]
    TooManyLists,
    /// The change would exceed the maximum number of rules in a list.
    #[error("the list has too many rules")]
    TooManyItems,
    /// There is no list with this name.
    #[error("there is no list of that name")]
    UnknownList,
    /// The list is in use in another session.
    #[error("the list applies to another resource")]
    InUse,
}
