//! Requests about the bans of IP addresses.

use std::time::Duration;

use anyhow::{Context, ensure};
use serde::{Deserialize, Serialize};
use tracing::{info, warn};

use althing_base::config::Network;
use althing_cluster::task::{ReloadBans, TaskReply};
use althing_engine::core::context::NodeContext;
use althing_proto::time::Timestamp;
use althing_storage::{Ban, ListBans, MAX_BAN_REASON_BYTES, MAX_BANS, PutBan, RemoveBan};

use super::protocol::Reached;

/// How long a node has to read the bans.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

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

/// A ban.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedBan {
    /// The address or network.
    pub network: String,
    /// When it was made (XEP-0082).
    pub since: String,
    /// When it ends (XEP-0082), if it does.
    pub until: Option<String>,
    /// The note of the operator.
    pub reason: Option<String>,
}

impl From<Ban> for ListedBan {
    fn from(Ban { network, since, until, reason }: Ban) -> Self {
        ListedBan { network, since: since.to_xep0082(), until: until.map(Timestamp::to_xep0082), reason }
    }
}

/// Answers a request.
pub(super) async fn answer(node: &NodeContext, request: BanRequest) -> anyhow::Result<BanAnswer> {
    match request {
        BanRequest::Add { network, duration_s, reason } => {
            ensure!(
                duration_s != Some(0),
                "a ban lasts at least a second; without --for, it lasts until it is removed"
            );
            let since = node.now();
            let until = duration_s.map(|seconds| since.after(Duration::from_secs(seconds)));
            add(node, Ban { network: canonical(&network)?, since, until, reason }).await
        }
        BanRequest::Remove { network } => {
            let network = canonical(&network)?;
            let is_removed = node.storage.run(RemoveBan { network: network.clone() }).await?;
            ensure!(is_removed, "there is no ban of exactly {network}; `althing ban list` shows the bans");
            info!(network, "ban removed by an operator");
            Ok(BanAnswer::Removed { network, unanswered: reload_everywhere(node).await.unanswered })
        }
        BanRequest::List => {
            let mut bans = node.storage.ask(ListBans).await?;
            bans.retain(|ban| ban.is_active(node.now()));
            Ok(BanAnswer::Bans { bans: bans.into_iter().map(ListedBan::from).collect() })
        }
    }
}

async fn add(node: &NodeContext, ban: Ban) -> anyhow::Result<BanAnswer> {
    let length = ban.reason.as_ref().map_or(0, String::len);
    ensure!(
        length <= MAX_BAN_REASON_BYTES,
        "the reason has {length} bytes; the limit is {MAX_BAN_REASON_BYTES}"
    );
    let is_stored = node.storage.run(PutBan { ban: ban.clone() }).await?;
    ensure!(
        is_stored,
        "there are {MAX_BANS} bans, which is the limit; remove some, or ban their networks instead"
    );
    let (ban, reached) = (ListedBan::from(ban), reload_everywhere(node).await);
    let (network, until, reason) = (ban.network.as_str(), ban.until.as_deref(), ban.reason.as_deref());
    info!(network, until, reason, sessions = reached.sessions, "address banned by an operator");
    Ok(BanAnswer::Added { ban, reached })
}

/// PURE: the one text for all ways to write a network.
fn canonical(text: &str) -> anyhow::Result<String> {
    let network = Network::parse(text).with_context(|| {
        format!(
            "\"{text}\" is not an IP address or a network such as 192.0.2.0/24; `althing user disable` locks out an account"
        )
    })?;
    Ok(network.to_canonical().to_string())
}

/// Makes all nodes read the bans.
async fn reload_everywhere(node: &NodeContext) -> Reached {
    let (task, mut reached) = (ReloadBans {}.into(), Reached { sessions: 0, unanswered: 0 });
    for (member, reply) in node.links.ask_each(node.nodes_up(), &task, ANSWER_TIMEOUT).await {
        let error = match reply {
            Ok(TaskReply::ReloadBans(Ok(sessions))) => {
                reached.sessions += sessions;
                continue;
            }
            Ok(TaskReply::ReloadBans(Err(error))) => error,
            Ok(other) => format!("answered as {}", other.kind().label()),
            Err(error) => error.to_string(),
        };
        warn!(member = node.links.name(member), error, "a node may not have read the bans yet");
        reached.unanswered += 1;
    }
    reached
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_network_has_one_text() {
        for (text, expected) in [
            ("192.0.2.7/32", "192.0.2.7"),
            ("192.0.2.7/24", "192.0.2.0/24"),
            ("192.0.2.7/0", "0.0.0.0/0"),
            ("::ffff:192.0.2.7", "192.0.2.7"),
            ("::ffff:192.0.2.7/120", "192.0.2.0/24"),
            ("2001:DB8:0::1/64", "2001:db8::/64"),
        ] {
            assert_eq!(canonical(text).unwrap(), expected);
        }
        for text in ["", "example.com", "a@example.com", "192.0.2.0/33", "192.0.2.0/"] {
            assert!(canonical(text).is_err(), "{text}");
        }
    }
}
