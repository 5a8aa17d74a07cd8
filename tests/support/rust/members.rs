//! Changes the members of a test cluster as an operator does, with the command line.

use anyhow::{Result, ensure};

use crate::admin::ClusterStatus;
use crate::cluster::{TestCluster, loopback_hosts};
use crate::node::START_TIMEOUT;

/// The number of nodes in `cluster.initial` of [`TestCluster::founded`].
pub const FOUNDERS: usize = 3;

fn names(nodes: &[usize]) -> Vec<String> {
    nodes.iter().map(|node| format!("node-{node}")).collect()
}

impl TestCluster {
    /// Prepares `size` nodes, and starts the first three, which found the cluster. The others join when they are started.
    ///
    /// # Errors
    /// See [`TestCluster::start`].
    pub async fn founded(size: usize, overlay: &str) -> Result<TestCluster> {
        let mut cluster = TestCluster::growing(FOUNDERS, &loopback_hosts(size)?, overlay).await?;
        cluster.start_nodes(&[0, 1, 2]).await?;
        cluster.until_members(&[0, 1, 2], &[0, 1, 2]).await?;
        Ok(cluster)
    }

    /// Runs `althing` with these arguments on a node, and returns its output.
    ///
    /// # Errors
    /// The command fails.
    pub async fn operate(&self, node: usize, arguments: &[&str]) -> Result<String> {
        let (code, output) = self.node(node).run(arguments).await?;
        ensure!(code == 0, "`althing {}` on node-{node} ended with {code}: {output}", arguments.join(" "));
        Ok(output)
    }

    /// Removes `node` by a command on `via`.
    ///
    /// # Errors
    /// The command fails.
    pub async fn remove(&self, node: usize, via: usize) -> Result<String> {
        self.operate(via, &["cluster", "remove", &format!("node-{node}")]).await
    }

    /// Drains a node and stops it.
    ///
    /// # Errors
    /// One of both fails.
    pub async fn drain_and_stop(&mut self, node: usize) -> Result<()> {
        self.operate(node, &["drain"]).await?;
        ensure!(self.node_mut(node).terminate().await?, "node-{node} did not report success");
        Ok(())
    }

    /// Starts these nodes at the same time, and waits until they are ready.
    ///
    /// # Errors
    /// A node is running already, or is not ready in time.
    pub async fn start_nodes(&mut self, nodes: &[usize]) -> Result<()> {
        for node in nodes {
            self.node_mut(*node).spawn()?;
        }
        for node in nodes {
            self.node_mut(*node).until_ready().await?;
        }
        Ok(())
    }

    /// Waits until all `members` report that exactly they are the members and are up, and that `replicas` vote in both groups.
    ///
    /// # Errors
    /// It takes too long. The error has the last status of the nodes.
    pub async fn until_members(&mut self, members: &[usize], replicas: &[usize]) -> Result<()> {
        let (all, voters) = (names(members), names(replicas));
        let is_so = |status: &ClusterStatus| {
            status.settled()
                && status.replicas.is_some()
                && status.members.iter().map(|member| &member.name).eq(&all)
                && status.up() == all.len()
                && status.groups.iter().all(|group| group.voters == voters)
                && status.may_fail == Some((voters.len() / 2).cast_signed())
        };
        let what = format!("the members {members:?} with the replicas {replicas:?}");
        let all_agree = |view: &[Option<ClusterStatus>]| {
            members.iter().all(|node| view[*node].as_ref().is_some_and(is_so))
        };
        self.wait_until(START_TIMEOUT, &what, all_agree).await.map(drop)
    }
}
