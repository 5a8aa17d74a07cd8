//! The time of the last complete backup, in the store and in the metrics.

use std::sync::Arc;
use std::time::Duration;

use tracing::debug;

use althing_engine::core::context::NodeContext;
use althing_proto::time::Timestamp;
use althing_storage::{GetLastBackup, RecordBackup, StorageError};

/// Interval at which a node looks for backups that were made through other nodes.
const READ_INTERVAL: Duration = Duration::from_secs(60);
/// Delay before a failed read is repeated.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// Records that a backup is complete now.
pub async fn record(node: &NodeContext) -> Result<(), StorageError> {
    let time = node.now();
    node.storage.run(RecordBackup { time }).await?;
    show(node, Some(time));
    Ok(())
}

/// Keeps the metric up to date. Never returns.
pub async fn follow(node: Arc<NodeContext>) {
    let version = althing_storage::Query::from(GetLastBackup).since();
    loop {
        let mut delay = RETRY_DELAY;
        if node.lease.holds() && node.storage.engine.has_version(version) {
            match node.storage.ask(GetLastBackup).await {
                Ok(time) => {
                    show(&node, time);
                    delay = READ_INTERVAL;
                }
                Err(error) => debug!(%error, "the time of the last backup cannot be read now"),
            }
        }
        tokio::time::sleep(delay).await;
    }
}

fn show(node: &NodeContext, time: Option<Timestamp>) {
    let seconds = time.map_or(0, |time| time.as_millis() / 1000);
    node.metrics.upkeep.last_backup.set(i64::try_from(seconds).unwrap_or(i64::MAX));
}
