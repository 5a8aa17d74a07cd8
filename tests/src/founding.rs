//! A single server that becomes a cluster, as an operator does it.
//!
//! ```text
//! let mut cluster = TestCluster::start_single(5, SHORT_TIMES).await?; // only node-0 runs, as a single server
//! cluster.become_cluster(3).await?;                                   // node-0 to node-2
//! cluster.until_voters(3).await?;
//! cluster.start_all().await?;                                         // node-3 and node-4 join
//! ```

use anyhow::{Context, Result, ensure};

use crate::admin::GroupStatus;
use crate::cluster::{TestCluster, View};
use crate::deadline::within_time;
use crate::node::{POLL, START, TestNode};
use crate::setup::{Membership, binary};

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
    /// init`. Returns when all of them serve. Only the first one votes then.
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

    /// Waits until all nodes that answer know of `voters` voters in both groups.
    ///
    /// # Errors
    /// It takes too long.
    pub async fn until_voters(&mut self, voters: usize) -> Result<()> {
        let waited = self.wait_until(START, "the number of voters", |view| {
            let mut groups = view.iter().flatten().flat_map(|status| &status.groups).peekable();
            // A node without a replica knows no voters of `store`.
            groups.peek().is_some() && groups.all(|group| [0, voters].contains(&group.voters.len()))
        });
        waited.await?;
        // A change of voters has two entries, and the status shows the new voters from the first one on. The leader writes
        // the second when the first is committed.
        for _ in 0..2 {
            for name in ["routes", "store"] {
                let groups = |view: &View| -> Vec<GroupStatus> {
                    let all = view.iter().flatten().filter_map(|status| status.group(name));
                    all.filter(|group| !group.voters.is_empty()).cloned().collect()
                };
                let goal = groups(&self.view().await).iter().filter_map(|group| group.last_log).max();
                let has_all = |view: &View| groups(view).iter().all(|group| group.applied >= goal);
                self.wait_until(START, "a complete change of voters", has_all).await?;
            }
        }
        Ok(())
    }
}

impl TestNode {
    /// Runs `althing cluster init`. Returns its exit code and its output.
    ///
    /// # Errors
    /// The command cannot be started, or does not end in time.
    pub async fn cluster_init(&self) -> Result<(i32, String)> {
        let mut command = tokio::process::Command::new(binary()?);
        command.args(["cluster", "init", "--config"]).arg(self.setup().file()).kill_on_drop(true);
        within_time(START, "cluster init", async {
            let output = command.output().await?;
            let said = String::from_utf8([output.stdout, output.stderr].concat())?;
            Ok((output.status.code().context("killed")?, said))
        })
        .await
    }

    /// Repeats `althing cluster init` until it succeeds, since the nodes may be starting.
    ///
    /// # Errors
    /// It does not succeed in time. The error has its last output.
    pub async fn until_cluster_init(&self) -> Result<()> {
        let began = std::time::Instant::now();
        loop {
            let (code, said) = self.cluster_init().await?;
            if code == 0 {
                return Ok(());
            }
            ensure!(began.elapsed() < START, "althing cluster init: {said}");
            tokio::time::sleep(POLL).await;
        }
    }
}
