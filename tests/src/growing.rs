//! A cluster that three nodes found, and that further nodes join.

use anyhow::Result;

use crate::cluster::TestCluster;
use crate::deadline::step;
use crate::setup::LINKS;

/// The number of nodes in `cluster.initial`.
pub const FOUNDERS: usize = 3;

/// Prepares `size` nodes, and starts the first three. Returns when they all vote. `overlay` must not contain `[cluster]`.
///
/// # Errors
/// See [`TestCluster::start`].
pub async fn found(size: usize, overlay: &str) -> Result<TestCluster> {
    let mut cluster = TestCluster::prepare(size, overlay).await?;
    let entry = |index| format!("node-{index}={}:{LINKS}", cluster.node(index).setup().address);
    let initial: Vec<String> = (0..FOUNDERS).map(entry).collect();
    for node in cluster.nodes_mut() {
        let address = node.setup().address;
        node.rewrite(&format!(
            "{overlay}\n[cluster]\ninitial = {initial:?}\nadvertise = \"{address}:{LINKS}\"\n"
        ))?;
    }
    for index in 0..FOUNDERS {
        cluster.node_mut(index).spawn()?;
    }
    cluster
        .wait_until(step(), "three voters", |view| {
            let statuses = view[..FOUNDERS].iter().flatten().filter(|status| status.settled());
            let voting =
                statuses.filter(|status| status.groups.iter().all(|group| group.voters.len() == FOUNDERS));
            voting.count() == FOUNDERS
        })
        .await?;
    for index in 0..FOUNDERS {
        cluster.node_mut(index).until_ready().await?;
    }
    Ok(cluster)
}

/// Starts the other nodes, one after another, and waits until the cluster has settled.
///
/// # Errors
/// See [`TestCluster::start`].
pub async fn grow(cluster: &mut TestCluster) -> Result<()> {
    for node in &mut cluster.nodes_mut()[FOUNDERS..] {
        node.restart().await?;
    }
    cluster.until_settled().await
}
