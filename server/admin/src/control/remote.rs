//! Finds a node among the addresses of a host name, and connects to its admin port.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use rustls_pki_types::ServerName;
use tokio::net::{TcpStream, lookup_host};
use tokio::time::{Instant, sleep, timeout};
use tokio_rustls::TlsConnector;

use althing_base::config::Config;
use althing_base::runtime::clock;
use althing_services::certificates::admin_connector;

use super::AdminClient;
use super::protocol::{Answer, Request};
use super::status::ClusterStatus;

/// Timeout for one address, from the connection to the node's status.
const ADDRESS_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a host that cannot be reached is tried. The network policy of a new pod applies only after a moment.
const RETRY_PERIOD: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// The admin port of one or several nodes.
pub struct RemoteServer {
    /// `host:port`.
    name: String,
    tls: TlsConnector,
}

/// A node that has answered.
pub struct RemoteNode {
    /// The connection.
    pub client: AdminClient,
    /// The address at which the node has answered.
    pub address: SocketAddr,
    status: ClusterStatus,
}

impl RemoteServer {
    /// `name` is `host:port`.
    ///
    /// # Errors
    /// `config` has no usable certificates of the cluster.
    pub fn new(name: &str, config: &Config) -> anyhow::Result<Self> {
        Ok(RemoteServer { name: name.to_owned(), tls: admin_connector(&config.cluster, clock::now())? })
    }

    /// Connects to the first node that serves. If none does, any node is good enough to say why. Readiness does not count: an
    /// interrupted restore is repeated on nodes that are not ready.
    ///
    /// # Errors
    /// No node answers. The text has the reason for each address.
    pub async fn connect(&self) -> anyhow::Result<RemoteNode> {
        let began = Instant::now();
        loop {
            match self.try_all().await {
                Err(error) if error.is::<Unreachable>() && began.elapsed() < RETRY_PERIOD => {
                    sleep(RETRY_DELAY).await
                }
                outcome => return outcome.with_context(|| format!("no node at {} can be used", self.name)),
            }
        }
    }

    /// Like [`RemoteServer::connect`], for a command that acts on the node that it reaches.
    ///
    /// # Errors
    /// Also if the name stands for several nodes.
    pub async fn connect_to_one(&self) -> anyhow::Result<RemoteNode> {
        let addresses = self.resolve().await?;
        let ipv4 = addresses.iter().filter(|address| address.is_ipv4()).count();
        ensure!(
            ipv4 <= 1 && addresses.len() - ipv4 <= 1,
            "{} has {} addresses, but this command acts on one node: give --server the name or address of that node",
            self.name,
            addresses.len()
        );
        self.connect().await
    }

    async fn resolve(&self) -> anyhow::Result<Vec<SocketAddr>> {
        let found = lookup_host(&self.name).await;
        let found = found.map_err(|error| Unreachable(format!("{} has no address: {error}", self.name)))?;
        let mut addresses: Vec<_> = found.collect();
        addresses.sort_unstable();
        addresses.dedup();
        Ok(addresses)
    }

    /// Tries all addresses at once, so that a machine that is off causes no delay.
    async fn try_all(&self) -> anyhow::Result<RemoteNode> {
        let attempt = |address| async move {
            let late = |_| Err(Unreachable(format!("no response in {} s", ADDRESS_TIMEOUT.as_secs())).into());
            (address, timeout(ADDRESS_TIMEOUT, self.try_address(address)).await.unwrap_or_else(late))
        };
        let mut attempts: FuturesUnordered<_> = self.resolve().await?.into_iter().map(attempt).collect();

        let mut fallback = None::<RemoteNode>;
        let mut problems = Vec::new();
        let mut is_reachable = false;
        while let Some((address, outcome)) = attempts.next().await {
            match outcome {
                Ok(node) if node.status.settled() && !is_stopping(&node.status) => return Ok(node),
                Ok(node) if fallback.is_none() || node.status.settled() => fallback = Some(node),
                Ok(_) => {}
                Err(error) => {
                    is_reachable |= !error.is::<Unreachable>();
                    problems.push(format!("{address}: {error:#}"));
                }
            }
        }

        problems.sort_unstable();
        let problems = problems.join("; ");
        match fallback {
            Some(node) => Ok(node),
            None if is_reachable => bail!(
                "{problems}. The port must match listen.admin, and cluster.ca and the key must belong to \
                 this cluster"
            ),
            None => {
                bail!(Unreachable(format!("{problems}. Check listen.admin of the nodes, and the firewall")))
            }
        }
    }

    async fn try_address(&self, address: SocketAddr) -> anyhow::Result<RemoteNode> {
        let tcp = TcpStream::connect(address).await.map_err(|error| Unreachable(error.to_string()))?;
        tcp.set_nodelay(true)?;
        let handshake = Box::pin(self.tls.connect(ServerName::from(address.ip()), tcp));
        let mut client = AdminClient::over(handshake.await.context("TLS")?);
        // In TLS 1.3, a client learns only with the first answer whether its certificate was accepted.
        let Answer::ClusterStatus(status) = client.ask(&Request::ClusterStatus).await? else {
            bail!("the response is not a status");
        };
        Ok(RemoteNode { client, address, status: *status })
    }
}

/// A failure before any node has answered.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Unreachable(String);

/// Whether the node that answers is being drained.
fn is_stopping(status: &ClusterStatus) -> bool {
    status.members.iter().any(|member| member.id == status.node.id && member.stopping)
}
