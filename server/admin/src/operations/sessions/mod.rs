//! The sessions of users on all nodes, and their presence.

mod announce;
mod end;
mod get_presence;
mod list;
pub mod watch;

use crate::operations::prelude::*;

pub use announce::Announce;
pub use end::EndSessions;
pub use get_presence::{GetPresence, UserPresence};
pub use list::{ListSessions, Session, SessionTransport};

pub(super) const TABLE: &[Entry] = &[
    Entry::of::<ListSessions>(),
    Entry::of::<GetPresence>(),
    Entry::of::<EndSessions>(),
    Entry::of::<Announce>(),
    Entry::of::<watch::StartWatch>(),
    Entry::of::<watch::ReadWatch>(),
];

/// How many sessions a request has reached.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReachedSessions {
    /// The number of sessions.
    pub sessions: u64,
    /// How many responses from other nodes are missing. Unless it is 0, some sessions may not have been reached.
    pub unanswered: usize,
}

/// The presence that contacts see.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Availability {
    /// Wants to chat.
    Chat,
    /// Online.
    Available,
    /// Away for a short time.
    Away,
    /// Away for a long time.
    Xa,
    /// Does not want to be disturbed.
    Dnd,
    /// Offline, invisible, or connected without having sent a presence.
    Unavailable,
}

impl Availability {
    /// The availability and the status text of a session, from `<show/>` and `<status/>` of its presence if it has one.
    fn with_status(presence: Option<(String, String)>) -> (Self, Option<String>) {
        let Some((show, status)) = presence else { return (Availability::Unavailable, None) };
        let availability = match show.trim() {
            "chat" => Availability::Chat,
            "away" => Availability::Away,
            "xa" => Availability::Xa,
            "dnd" => Availability::Dnd,
            _ => Availability::Available,
        };
        (availability, Some(status).filter(|status| !status.is_empty()))
    }
}
