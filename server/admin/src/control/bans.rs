//! Requests about the bans of IP addresses.

use serde::{Deserialize, Serialize};

use crate::operations::server::ListedBan;
use crate::operations::sessions::ReachedSessions;

/// A request about bans.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BanRequest {
    /// Bans a network and ends its sessions on all nodes: [`BanAnswer::Added`].
    Add {
        /// An IP address or a network.
        network: String,
        /// The duration in seconds; `None` until the ban is removed.
        duration_s: Option<u64>,
        /// A note for operators.
        reason: Option<String>,
    },
    /// Removes a ban: [`BanAnswer::Removed`].
    Remove {
        /// The address or network of the ban.
        network: String,
    },
    /// Returns the bans that have not ended: [`BanAnswer::Bans`].
    List,
}

/// The answer to a [`BanRequest`].
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum BanAnswer {
    /// The ban is stored.
    Added {
        /// The ban.
        ban: ListedBan,
        /// The sessions that were ended, and the nodes that have not answered.
        reached: ReachedSessions,
    },
    /// The ban is removed.
    Removed {
        /// Its network.
        network: String,
        /// Number of nodes that have not answered.
        unanswered: usize,
    },
    /// All bans.
    Bans {
        /// The bans.
        bans: Vec<ListedBan>,
    },
}
