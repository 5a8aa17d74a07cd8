//! A cluster for tests. Each node is a process.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use tempfile::TempDir;

use crate::admin::{self, ClusterStatus, RouteReport};
use crate::deadline::{eventually, pause, step, within_time};
use crate::endpoint::Endpoint;
use crate::node::{POLL, START_TIMEOUT, TestNode};
use crate::postgres::Database;
use crate::setup::{Membership, Setup, client_certificates, cluster_certificates, free_address};

/// The timeouts of a cluster with [`SHORT_TIMES`], the shortest first.
pub const SUSPEND: Duration = Duration::from_millis(1_500);
/// See [`SUSPEND`].
pub const CLOSE: Duration = Duration::from_millis(3_500);
/// See [`SUSPEND`].
pub const DOWN: Duration = Duration::from_millis(5_500);

/// Configuration for tests in which no node may be declared down, however busy the machine is.
pub const LONG_LEASES: &str = "[cluster]\nsuspend_ms = 10000\nclose_ms = 30000\ndown_ms = 40000\n";

/// Configuration with short timeouts, for fault tests that have the machine to themselves. Beside other tests, healthy nodes
/// would lose their leases.
pub const SHORT_TIMES: &str = "[cluster]\nheartbeat_ms = 120\nelection_ms = 400\n\
                               suspend_ms = 1500\nclose_ms = 3500\ndown_ms = 5500\n";

/// The status that each node has reported, in the order of the nodes; `None` if it did not answer.
pub type View = [Option<ClusterStatus>];

/// Free addresses for this number of nodes.
///
/// # Errors
/// No address is free.
pub fn loopback_hosts(size: usize) -> Result<Vec<(IpAddr, Option<String>)>> {
    (0..size).map(|_| Ok((free_address()?, None))).collect()
}

/// The nodes `node-0` and so on. If the cluster is dropped, all nodes are killed. If the test panics, it also prints
/// the ends of their logs.
pub struct TestCluster {
    nodes: Vec<TestNode>,
    _directory: TempDir,
}

impl TestCluster {
    /// Starts `size` nodes and waits until they have formed a cluster. `overlay` is TOML that is merged into the
    /// configuration of each node.
    ///
    /// # Errors
    /// See [`TestCluster::prepare`]. The nodes do not form a cluster in time.
    pub async fn start(size: usize, overlay: &str) -> Result<TestCluster> {
        let mut cluster = TestCluster::prepare(size, overlay).await?;
        cluster.start_all().await?;
        Ok(cluster)
    }

    /// Writes the configuration of a new cluster with `size` nodes.
    ///
    /// # Errors
    /// There is no binary or no free address, or the overlay is invalid.
    pub async fn prepare(size: usize, overlay: &str) -> Result<TestCluster> {
        TestCluster::on_hosts(&loopback_hosts(size)?, overlay).await
    }

    /// Like [`TestCluster::prepare`], but with given addresses and optional network namespaces.
    ///
    /// # Errors
    /// There is no binary, or the overlay is invalid.
    pub async fn on_hosts(hosts: &[(IpAddr, Option<String>)], overlay: &str) -> Result<TestCluster> {
        TestCluster::growing(hosts.len(), hosts, overlay).await
    }

    /// Like [`TestCluster::on_hosts`]. Only the first `founders` nodes are in `cluster.initial`; the others join when they are started.
    ///
    /// # Errors
    /// There is no binary, or the overlay is invalid.
    pub async fn growing(
        founders: usize,
        hosts: &[(IpAddr, Option<String>)],
        overlay: &str,
    ) -> Result<TestCluster> {
        let directory = tempfile::Builder::new().prefix("althing-test-").tempdir()?;
        let place = |name: &str| directory.path().join(name);
        let names: Vec<String> = (0..hosts.len()).map(|index| format!("node-{index}")).collect();
        client_certificates(&place("certs"))?;
        cluster_certificates(&place("peers"), &names)?;
        let addresses = hosts.iter().map(|(address, _)| *address);
        let initial: Vec<_> = names.iter().cloned().zip(addresses).take(founders).collect();
        let database = Database::for_nodes(overlay)?;
        let prepare = |(name, (address, namespace)): (&String, &(IpAddr, Option<String>))| {
            TestNode::prepare(Setup {
                name: name.clone(),
                address: *address,
                directory: place(name),
                certificates: place("certs"),
                overlay: overlay.to_owned(),
                namespace: namespace.clone(),
                cluster: Some(Membership { initial: initial.clone(), certificates: place("peers") }),
                database: database.clone(),
            })
        };
        let nodes = names.iter().zip(hosts).map(prepare).collect::<Result<_>>()?;
        Ok(TestCluster { nodes, _directory: directory })
    }

    /// Starts all nodes that are not running and waits until they have formed a cluster.
    ///
    /// # Errors
    /// The nodes do not form a cluster in time.
    pub async fn start_all(&mut self) -> Result<()> {
        for node in &mut self.nodes {
            if !node.is_alive() {
                node.spawn()?;
            }
        }
        for node in &mut self.nodes {
            node.until_ready().await?;
        }
        self.until_settled().await
    }

    /// Waits until every running node serves clients, knows the leaders, and reports exactly the running nodes as up.
    ///
    /// # Errors
    /// It takes too long. The error has the last status of the nodes.
    pub async fn until_settled(&mut self) -> Result<()> {
        let running = self.running();
        self.wait_until(START_TIMEOUT, "a settled cluster", |view| {
            let whole = |status: &ClusterStatus| status.settled() && status.up() == running.len();
            running.iter().all(|index| view[*index].as_ref().is_some_and(whole))
        })
        .await
        .map(drop)
    }

    /// Waits until `condition` is true for the status of the nodes. Returns the time that this has taken.
    ///
    /// # Errors
    /// It takes longer than `limit`. The error has the last status of the nodes.
    pub async fn wait_until(
        &mut self,
        limit: Duration,
        what: &str,
        condition: impl Fn(&View) -> bool,
    ) -> Result<Duration> {
        let began = Instant::now();
        loop {
            let view = self.view().await;
            if condition(&view) {
                return Ok(began.elapsed());
            }
            if began.elapsed() > limit {
                bail!("{what}: not within {limit:?}; the nodes say {view:#?}");
            }
            // A short limit is itself under test, and needs precise polling.
            if limit < step() {
                tokio::time::sleep(POLL).await;
            } else {
                pause(began).await;
            }
        }
    }

    /// The status of each node. A node that is paused or not running has none.
    pub async fn view(&mut self) -> Vec<Option<ClusterStatus>> {
        // A paused node still accepts connections, so a timeout is needed.
        let answer = |index: usize| within_time(Duration::from_millis(500), "status", self.status(index));
        let answers = futures_util::future::join_all((0..self.nodes.len()).map(answer)).await;
        answers.into_iter().map(Result::ok).collect()
    }

    /// The status of one node.
    ///
    /// # Errors
    /// See [`admin::ask`].
    pub async fn status(&self, index: usize) -> Result<ClusterStatus> {
        admin::status(&self.nodes[index].setup().data()).await
    }

    /// The leader of the group `routes`, according to the first node that knows it.
    ///
    /// # Errors
    /// No node knows a leader within one step.
    pub async fn leader(&mut self) -> Result<usize> {
        let began = Instant::now();
        while began.elapsed() < step() {
            for status in self.view().await.into_iter().flatten().filter(ClusterStatus::settled) {
                let leader = status.group("routes").and_then(|group| group.leader.clone());
                let index = self.nodes.iter().position(|node| Some(&node.setup().name) == leader.as_ref());
                if let Some(index) = index {
                    return Ok(index);
                }
            }
            pause(began).await;
        }
        bail!("no node knows a leader of the routes")
    }

    /// All nodes of the cluster except `index`, running or not.
    pub fn others(&self, index: usize) -> Vec<usize> {
        (0..self.nodes.len()).filter(|other| *other != index).collect()
    }

    /// The sessions of `jid` in a node's route table.
    ///
    /// # Errors
    /// See [`admin::ask`].
    pub async fn route(&self, index: usize, jid: &str) -> Result<RouteReport> {
        admin::route(&self.nodes[index].setup().data(), jid).await
    }

    /// A node.
    pub fn node(&self, index: usize) -> &TestNode {
        &self.nodes[index]
    }

    /// A node, which can be started, killed or paused.
    pub fn node_mut(&mut self, index: usize) -> &mut TestNode {
        &mut self.nodes[index]
    }

    /// The addresses of a node for clients.
    pub fn endpoint(&self, index: usize) -> Endpoint {
        self.nodes[index].endpoint()
    }

    /// The addresses of all nodes for clients.
    pub fn endpoints(&self) -> Vec<Endpoint> {
        self.nodes.iter().map(TestNode::endpoint).collect()
    }

    /// All nodes, for example to change several of them at once.
    pub fn nodes_mut(&mut self) -> &mut [TestNode] {
        &mut self.nodes
    }

    /// Kills all running nodes with SIGKILL.
    ///
    /// # Errors
    /// The signal cannot be sent.
    pub fn kill_all(&mut self) -> Result<()> {
        for node in &mut self.nodes {
            if node.is_alive() {
                node.kill()?;
            }
        }
        Ok(())
    }

    /// The sum of all metric series of a node whose names, including labels, begin with `prefix`.
    ///
    /// # Errors
    /// The node does not answer, or has no such series.
    pub async fn metric(&self, index: usize, prefix: &str) -> Result<f64> {
        let series = self.nodes[index].metrics().await?;
        let found: Vec<f64> =
            series.iter().filter(|(name, _)| name.starts_with(prefix)).map(|(_, value)| *value).collect();
        ensure!(!found.is_empty(), "node-{index} shows no series {prefix}");
        Ok(found.iter().sum())
    }

    /// [`TestNode::until_written`] for each running node.
    ///
    /// # Errors
    /// See [`eventually`].
    pub async fn until_written(&mut self) -> Result<()> {
        for index in self.running() {
            self.nodes[index].until_written().await?;
        }
        Ok(())
    }

    fn running(&mut self) -> Vec<usize> {
        let alive =
            self.nodes.iter_mut().enumerate().filter_map(|(index, node)| node.is_alive().then_some(index));
        alive.collect()
    }
}

impl TestNode {
    /// Waits until the node has finished the writes that follow its responses so far, such as login times and logouts.
    ///
    /// # Errors
    /// See [`eventually`].
    pub async fn until_written(&self) -> Result<()> {
        let data = self.setup().data();
        let request =
            serde_json::json!({"request": "operation.1", "name": "poll_background_writes", "input": {}});
        let what = format!("the background writes of {}", self.setup().name);
        eventually(&what, || admin::ask(&data, &request), |answer| answer["output"] == true).await.map(drop)
    }

    /// Waits until a metric exists and has the expected value. `series` is a name with all its labels, or a name alone for
    /// the sum over all labels.
    ///
    /// # Errors
    /// See [`eventually`].
    pub async fn until_metric(&self, series: &str, is_expected: impl Fn(f64) -> bool) -> Result<()> {
        let sum = || async {
            let mut metrics = self.metrics().await?;
            metrics.retain(|name, _| name == series || name.split('{').next() == Some(series));
            Ok(metrics.into_values().reduce(|sum, value| sum + value))
        };
        let what = format!("{series} on {}", self.setup().name);
        eventually(&what, sum, |sum| sum.is_some_and(&is_expected)).await.map(drop)
    }

    /// The metrics of the node. The keys are the names with their labels, as in Prometheus.
    ///
    /// # Errors
    /// The node does not answer, or the answer is invalid.
    pub async fn metrics(&self) -> Result<BTreeMap<String, f64>> {
        let (status, body) = self.http("/metrics").await?;
        ensure!(status == 200, "/metrics answered {status}");
        let lines = body.lines().filter(|line| !line.starts_with('#') && !line.is_empty());
        let series = lines.map(|line| {
            let (name, value) = line.rsplit_once(' ').context("a line without value")?;
            Ok((name.to_owned(), value.parse()?))
        });
        series.collect()
    }
}
