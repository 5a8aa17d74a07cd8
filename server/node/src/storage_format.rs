//! Upgrades the storage format once no member can roll back to an earlier release.

use std::sync::Arc;
use std::time::Duration;

use althing_cluster::incidents::Incident;
use althing_engine::core::context::NodeContext;
use althing_storage::format::LADDER;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Delay after a failure, which usually is a full disk.
const RETRY_DELAY: Duration = Duration::from_mins(1);

/// Returns on the last step. A single server climbs immediately, a cluster as far as the protocol version that it has committed.
pub(crate) async fn switch_after_upgrade(node: Arc<NodeContext>) {
    loop {
        let step = match node.config().cluster.enabled {
            true => LADDER.at(node.routes.table().metadata().version),
            false => LADDER.last(),
        };

        if let Err(error) = node.storage.engine.raise_format(step).await {
            node.incidents().report(Incident::StorageFormat, "", &error);
            tracing::warn!(%error, format = step.embedded, "could not upgrade the storage format; retrying in a minute");
            tokio::time::sleep(RETRY_DELAY).await;
            continue;
        }
        node.incidents().resolve(Incident::StorageFormat, "");

        if step == LADDER.last() {
            return;
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}
