//! Requests about the bans of IP addresses.

use serde::{Deserialize, Serialize};

use super::protocol::Reached;
pub use crate::operations::server::ListedBan;
use crate::operations::server::{AddBan, AddedBan, ListBans, RemoveBan, RemovedBan};
use crate::operations::values::Limit;
use crate::operations::{Caller, Error, Operations};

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
        reached: Reached,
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

/// Answers a request.
pub(super) async fn answer(operations: &Operations, request: BanRequest) -> Result<BanAnswer, Error> {
    let caller = &Caller::operator();
    Ok(match request {
        BanRequest::Add { network, duration_s, reason } => {
            let added = operations.run(caller, AddBan { network, duration_s, reason }).await?;
            let AddedBan { ban, sessions, unanswered } = added;
            BanAnswer::Added { ban, reached: Reached { sessions, unanswered } }
        }
        BanRequest::Remove { network } => {
            let RemovedBan { network, unanswered } = operations.run(caller, RemoveBan { network }).await?;
            BanAnswer::Removed { network, unanswered }
        }
        BanRequest::List => {
            let all = ListBans { after: None, limit: Limit(althing_storage::MAX_BANS) };
            BanAnswer::Bans { bans: operations.run(caller, all).await?.items }
        }
    })
}
