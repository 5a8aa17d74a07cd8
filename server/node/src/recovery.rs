//! The node's part in `althing cluster recover`: it starts again, under a new ID.

use althing_base::config::Config;
use althing_cluster::cluster::is_recovering;
use althing_services::identity::{CLUSTER_DIRECTORY, Identity};

use super::Node;

impl Node {
    /// Returns when an operator recovers the cluster from this node. The next start of the process does that.
    pub async fn must_recover(&self) {
        match &self.cluster {
            Some(cluster) => cluster.recovery_begun().await,
            None => std::future::pending().await,
        }
    }
}

/// Gives the node a new ID if a recovery is recorded. Does nothing for other nodes.
pub(super) fn prepare(config: &Config) -> anyhow::Result<()> {
    if config.cluster.enabled && is_recovering(&config.node.data_dir.join(CLUSTER_DIRECTORY))? {
        Identity::renew(config)?;
    }
    Ok(())
}
