//! Upgrades the storage format once no member can roll back to an earlier release.

use std::sync::Arc;
use std::time::Duration;

use althing_engine::core::context::NodeContext;
use althing_storage::format;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Delay after a failure, which usually is a full disk.
const RETRY_DELAY: Duration = Duration::from_secs(60);

/// Returns after the switch. A single server makes it immediately, a cluster when it has committed the protocol version.
pub(crate) async fn switch_after_upgrade(node: Arc<NodeContext>) {
    while node.config().cluster.enabled && node.routes.table().metadata().version < format::SINCE {
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
    while let Err(error) = node.storage.engine.switch_format().await {
        tracing::warn!(%error, "could not upgrade the storage format; retrying in a minute");
        tokio::time::sleep(RETRY_DELAY).await;
    }
}
