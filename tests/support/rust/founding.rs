//! A single server that becomes a cluster, as an operator does it.

use anyhow::{Result, ensure};

use crate::cluster::TestCluster;
use crate::deadline::pause;
use crate::node::{START_TIMEOUT, TestNode};
use crate::setup::Membership;

impl TestCluster {
    /// Prepares `size` nodes, and starts the first one as a single server.
    ///
    /// # Errors
    /// See [`TestCluster::prepare`] and [`TestNode::restart`].
    pub async fn start_single(size: usize, overlay: &str) -> Result<TestCluster> {
        let mut cluster = TestCluster::prepare(size, overlay).await?;
        cluster.node_mut(0).set_membership(None)?;
        cluster.node_mut(0).restart().await?;
        Ok(cluster)
    }

    /// Configures all nodes for a cluster with the first `initial` of them in `cluster.initial`. Starts nothing.
    ///
    /// # Errors
    /// A configuration cannot be written.
    pub fn enable_cluster(&mut self, initial: usize) -> Result<()> {
        let certificates = self.node(0).setup().certificates.with_file_name("peers");
        let first = (0..initial).map(|index| self.node(index).setup());
        let initial = first.map(|setup| (setup.name.clone(), setup.address)).collect();
        let membership = Membership { initial, certificates };
        self.nodes_mut().iter_mut().try_for_each(|node| node.set_membership(Some(membership.clone())))
    }

    /// Restarts the single server for a cluster of the first `size` nodes, starts the others, and runs `althing cluster
    /// init`. Returns when all of them serve.
    ///
    /// # Errors
    /// A step fails, or takes too long.
    pub async fn become_cluster(&mut self, size: usize) -> Result<()> {
        ensure!(self.node_mut(0).terminate().await?, "the single server has not stopped in order");
        self.enable_cluster(size)?;
        for node in &mut self.nodes_mut()[..size] {
            node.spawn()?;
        }
        self.node(0).until_cluster_init().await?;
        for node in &mut self.nodes_mut()[..size] {
            node.until_ready().await?;
        }
        self.until_settled().await
    }
}

impl TestNode {
    /// Runs `althing cluster init`. Returns its exit code and its output.
    ///
    /// # Errors
    /// The command cannot be started, or does not end in time.
    pub async fn cluster_init(&self) -> Result<(i32, String)> {
        self.run(&["cluster", "init"]).await
    }

    /// Repeats `althing cluster init` until it succeeds, since the nodes may be starting.
    ///
    /// # Errors
    /// It does not succeed in time. The error has its last output.
    pub async fn until_cluster_init(&self) -> Result<()> {
        let began = std::time::Instant::now();
        loop {
            let (code, output) = self.cluster_init().await?;
            if code == 0 {
                return Ok(());
            }
            ensure!(began.elapsed() < START_TIMEOUT, "althing cluster init: {output}");
            pause(began).await;
        }
    }
}
