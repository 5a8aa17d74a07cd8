//! Follows which SCRAM mechanisms some imported account has no keys for. They are not offered, because most clients choose the
//! strongest mechanism and give up if it fails.

use std::sync::Arc;
use std::time::Duration;

use althing_engine::core::cached_tables::CachedTable;
use althing_engine::core::context::NodeContext;
use althing_proto::jid::DomainPart;
use althing_proto::sasl::Hash;
use althing_storage::{GetMissingKeys, StorageError};

/// Delay between two queries.
pub const INTERVAL: Duration = Duration::from_secs(5);

/// The missing keys of each domain.
pub static TABLE: CachedTable = CachedTable::new("scram_keys", INTERVAL, |node| Box::pin(load(node)));

/// Runs until it is dropped.
pub async fn run(node: Arc<NodeContext>) {
    TABLE.follow(node).await;
}

/// Asks the store and changes the offer.
pub async fn refresh(node: &NodeContext) -> Result<(), StorageError> {
    TABLE.load_with(node, load(node)).await
}

async fn load(node: &NodeContext) -> Result<(), StorageError> {
    let domains: Vec<DomainPart> = node.stream_config().domains.clone();
    let question =
        GetMissingKeys { domains: domains.iter().map(|domain| domain.as_str().to_owned()).collect() };
    let mut missing = Vec::new();
    for (domain, hashes) in domains.into_iter().zip(node.storage.ask(question).await?) {
        let hashes = Hash::ALL.into_iter().zip(hashes).filter(|(_, is_missing)| *is_missing);
        missing.extend(hashes.map(|(hash, _)| (domain.clone(), hash)));
    }
    node.set_missing_keys(&missing);
    Ok(())
}
