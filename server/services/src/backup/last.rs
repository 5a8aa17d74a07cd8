//! The time of the last complete backup, in the store and in the metrics.

use std::sync::Arc;
use std::time::Duration;

use althing_engine::core::context::NodeContext;
use althing_engine::core::jobs::{Job, Next, Scope};
use althing_proto::time::Timestamp;
use althing_storage::{GetLastBackup, RecordBackup, StorageError};

/// Interval at which a node looks for backups that were made through other nodes.
const READ_INTERVAL: Duration = Duration::from_secs(60);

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
    let round = async || {
        if !node.lease.holds() || !node.storage.engine.has_version(version) {
            return Ok(Next::NotReady);
        }
        show(&node, node.storage.ask(GetLastBackup).await?);
        Ok(Next::Interval)
    };
    Job::new("last_backup", READ_INTERVAL, Scope::EveryNode).run(&node, round).await;
}

fn show(node: &NodeContext, time: Option<Timestamp>) {
    let seconds = time.map_or(0, |time| time.as_millis() / 1000);
    node.metrics.upkeep.last_backup.set(i64::try_from(seconds).unwrap_or(i64::MAX));
}
