//! The bans of IP addresses, as this node knows them. They are in memory, so that a connection costs no query to the store.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use tracing::warn;

use althing_base::config::Network;
use althing_cluster::boxed;
use althing_engine::core::cached_tables::CachedTable;
use althing_engine::core::context::NodeContext;
use althing_engine::session::handle::EndReason;
use althing_proto::stream::error::{StreamCondition, StreamError};
use althing_storage::{Ban, ListBans, StorageError};

/// The stored bans.
pub static TABLE: CachedTable = CachedTable::new("bans", Duration::from_secs(30), |node| {
    Box::pin(async move { load(node).await.map(|_ended| ()) })
});

/// The bans of this node.
#[derive(Default)]
pub(crate) struct Bans {
    current: ArcSwap<Vec<(Network, Ban)>>,
}

/// Whether clients with this address are refused.
pub(crate) fn is_banned(node: &NodeContext, address: IpAddr) -> bool {
    let bans = node.state::<Bans>().current.load();
    let address = address.to_canonical();
    bans.iter().any(|(network, ban)| network.has(address) && ban.is_active(node.now()))
}

/// The end of a session whose address is banned. The reason for the ban is for operators only.
pub(crate) fn end_reason() -> EndReason {
    EndReason::Error(StreamError::new(StreamCondition::PolicyViolation, "your address is banned"))
}

/// Reads the bans, and ends the sessions of this node whose addresses are banned. Returns their number.
///
/// # Errors
/// The store does not answer. The bans stay as they are.
pub async fn reload(node: &NodeContext) -> Result<u64, StorageError> {
    TABLE.load_with(node, load(node)).await
}

async fn load(node: &NodeContext) -> Result<u64, StorageError> {
    let bans = node.state::<Bans>();
    let mut parsed = Vec::new();
    for ban in node.storage.ask(ListBans).await? {
        match Network::parse(&ban.network) {
            Some(network) => parsed.push((network, ban)),
            None => warn!(network = ban.network.as_str(), "a stored ban has no valid address and is ignored"),
        }
    }
    if **bans.current.load() == parsed {
        return Ok(0);
    }
    bans.current.store(Arc::new(parsed));
    // A session that is registered after this checks its address itself.
    let mut ended = 0;
    for session in node.sessions.all() {
        if session.client().is_some_and(|client| is_banned(node, client.address)) {
            ended += 1;
            boxed::spawn(async move { session.end(end_reason()).await });
        }
    }
    Ok(ended)
}
