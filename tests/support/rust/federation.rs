//! Servers that federate on loopback, without root and without DNS.
//!
//! [`two_servers`] and [`server_and_peer`] cover most tests. A [`Network`] gives each server its own overlay, and has
//! domains on which nobody listens.

mod peer;

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context, Result};
use minidom::Element;
use tempfile::TempDir;
use toml::Table;

pub use self::peer::{Peer, PeerStream};
use crate::admin;
use crate::client::Client;
use crate::deadline::{eventually, within_time};
use crate::endpoint::Endpoint;
use crate::friends::subscribe;
use crate::login::{Account, connect, register_at};
use crate::node::{POLL, START_TIMEOUT, TestNode};
use crate::postgres::Database;
use crate::setup::{COMPONENT_SECRET, Membership, Setup, cluster_certificates, free_address, lay_over};
use crate::tls::{Authority, write_certificate};

/// The domain of the first server.
pub const NORTH: &str = "north.test";
/// The domain of the second server.
pub const SOUTH: &str = "south.test";
/// The domain of the scripted peer.
pub const PEER: &str = "peer.test";
/// A domain of [`two_servers`] and [`server_and_peer`] whose address refuses connections.
pub const REFUSED: &str = "refused.test";
/// Port for other servers, with STARTTLS.
pub const PORT: u16 = 5269;
/// Port for other servers, with direct TLS.
pub const PORT_TLS: u16 = 5270;

/// Starts [`NORTH`] and [`SOUTH`] with these numbers of nodes. `overlay` is TOML for the configuration of both.
///
/// # Errors
/// See [`Network::start`].
pub async fn two_servers(north: usize, south: usize, overlay: &str) -> Result<(Server, Server)> {
    let network = Network::new(&[(NORTH, north), (SOUTH, south), (REFUSED, 1)])?;
    let (mut north, mut south) = (network.prepare(NORTH, overlay)?, network.prepare(SOUTH, overlay)?);
    south.spawn_all()?;
    north.start_all().await?;
    south.start_all().await?;
    Ok((north, south))
}

/// Starts [`NORTH`] with this number of nodes, and the scripted [`PEER`].
///
/// # Errors
/// See [`Network::start`].
pub async fn server_and_peer(nodes: usize, overlay: &str) -> Result<(Server, Peer)> {
    let network = Network::new(&[(NORTH, nodes), (PEER, 1), (REFUSED, 1)])?;
    Ok((network.start(NORTH, overlay).await?, network.peer(PEER).await?))
}

/// Subscribes two clients that are online to each other's presence. Other stanzas are dropped meanwhile.
///
/// # Errors
/// A step takes too long.
pub async fn befriend(one: &mut Client, other: &mut Client) -> Result<()> {
    subscribe(one, other).await?;
    subscribe(other, one).await
}

/// A chat message whose id and body are `text`.
pub fn chat(to: &str, text: &str) -> String {
    format!("<message type='chat' to='{to}' id='{text}'><body>{text}</body></message>")
}

/// The body of a message.
pub fn body_of(stanza: &Element) -> Option<String> {
    stanza.children().find(|child| child.name() == "body").map(Element::text)
}

/// Domains with their addresses, and a certificate authority that all their servers trust.
pub struct Network {
    directory: Arc<TempDir>,
    domains: Vec<(String, Vec<IpAddr>)>,
    authority: Authority,
}

impl Network {
    /// Reserves addresses for these domains and numbers of nodes, and issues their certificates. Starts nothing.
    ///
    /// # Errors
    /// No address is free, or a file cannot be written.
    pub fn new(domains: &[(&str, usize)]) -> Result<Network> {
        let directory = Arc::new(tempfile::Builder::new().prefix("althing-test-").tempdir()?);
        let authority = Authority::new()?;
        std::fs::write(directory.path().join("ca.pem"), authority.pem())?;
        let mut network = Network { directory, domains: Vec::new(), authority };
        for (domain, nodes) in domains {
            let addresses = (0..*nodes).map(|_| free_address()).collect::<Result<_>>()?;
            network.domains.push(((*domain).to_owned(), addresses));
            network.certify(domain, domain, true)?;
        }
        Ok(network)
    }

    /// Replaces the certificate of `domain`, before its server or peer starts. The new one is for `name`, and is
    /// self-signed unless `trusted`. Clients trust it in either case.
    ///
    /// # Errors
    /// A file cannot be written.
    pub fn certify(&self, domain: &str, name: &str, trusted: bool) -> Result<()> {
        write_certificate(&self.certificates(domain), &[name], trusted.then_some(&self.authority))
    }

    /// The PEM file of the authority.
    pub fn authority(&self) -> PathBuf {
        self.directory.path().join("ca.pem")
    }

    /// The directory with `server.pem` and `server.key` of a domain.
    pub fn certificates(&self, domain: &str) -> PathBuf {
        self.directory.path().join(domain).join("certs")
    }

    /// The addresses of the nodes of a domain.
    ///
    /// # Errors
    /// The network does not have this domain.
    pub fn addresses(&self, domain: &str) -> Result<&[IpAddr]> {
        let found = self.domains.iter().find(|(name, _)| name == domain);
        Ok(&found.with_context(|| format!("the network has no domain {domain}"))?.1)
    }

    /// Starts the server of a domain and waits until it serves.
    ///
    /// # Errors
    /// See [`Network::prepare`]. The nodes do not serve in time.
    pub async fn start(&self, domain: &str, overlay: &str) -> Result<Server> {
        let mut server = self.prepare(domain, overlay)?;
        server.start_all().await?;
        Ok(server)
    }

    /// Writes the configuration of a domain's server. Several nodes are a cluster. The component
    /// `gateway.` below the domain may attach.
    ///
    /// # Errors
    /// There is no binary, or the overlay is invalid.
    pub fn prepare(&self, domain: &str, overlay: &str) -> Result<Server> {
        let (addresses, home) = (self.addresses(domain)?, self.directory.path().join(domain));
        let names: Vec<String> = (0..addresses.len()).map(|index| format!("node-{index}")).collect();
        let initial: Vec<_> = names.iter().cloned().zip(addresses.iter().copied()).collect();
        let cluster = (names.len() > 1)
            .then(|| Membership { initial: initial.clone(), certificates: home.join("peers") });
        if let Some(cluster) = &cluster {
            cluster_certificates(&cluster.certificates, &names)?;
        }
        let database = Database::for_nodes(overlay)?;
        let mut nodes = Vec::new();
        for (name, address) in initial {
            let mut table: Table = self.settings(domain, address).parse()?;
            lay_over(&mut table, overlay.parse().context("the overlay is no TOML")?);
            let mut node = TestNode::prepare(Setup {
                directory: home.join(&name),
                name,
                address,
                certificates: self.certificates(domain),
                overlay: table.to_string(),
                namespace: None,
                cluster: cluster.clone(),
                database: database.clone(),
            })?;
            node.set_domain(domain);
            nodes.push(node);
        }
        Ok(Server { nodes, domain: domain.to_owned(), _directory: Arc::clone(&self.directory) })
    }

    fn settings(&self, domain: &str, address: IpAddr) -> String {
        let others = self.domains.iter().filter(|(name, _)| name != domain);
        let hosts: Vec<String> = others
            .flat_map(|(name, addresses)| addresses.iter().map(move |host| format!("{name}={host}:{PORT}")))
            .collect();
        let authority = self.authority().display().to_string();
        format!(
            "[xmpp]\ndomains = [\"{domain}\"]\n\
             [federation]\nenabled = true\nca = {authority:?}\nhosts = {hosts:?}\n\
             listen = [\"{address}:{PORT}\"]\nlisten_tls = [\"{address}:{PORT_TLS}\"]\n\
             [[components.external]]\ndomain = \"gateway.{domain}\"\nsecret = \"{COMPONENT_SECRET}\"\n"
        )
    }

    /// A scripted peer that listens on the first address of a domain.
    ///
    /// # Errors
    /// The address is in use, or the certificate cannot be read.
    pub async fn peer(&self, domain: &str) -> Result<Peer> {
        let address = *self.addresses(domain)?.first().context("the domain has no address")?;
        let certificates = self.certificates(domain);
        Peer::listen(domain, SocketAddr::new(address, PORT), &certificates, &self.authority()).await
    }
}

/// One Althing server: a single node or a cluster. On drop, its nodes are killed.
pub struct Server {
    nodes: Vec<TestNode>,
    domain: String,
    _directory: Arc<TempDir>,
}

impl Server {
    /// The domain of the server.
    pub fn domain(&self) -> &str {
        &self.domain
    }

    /// A node.
    pub fn node(&self, index: usize) -> &TestNode {
        &self.nodes[index]
    }

    /// A node, which can be killed, paused or restarted.
    pub fn node_mut(&mut self, index: usize) -> &mut TestNode {
        &mut self.nodes[index]
    }

    /// All nodes.
    pub fn nodes(&self) -> &[TestNode] {
        &self.nodes
    }

    /// The addresses of a node for clients and components.
    pub fn endpoint(&self, index: usize) -> Endpoint {
        self.nodes[index].endpoint()
    }

    /// The address of a node for other servers, with STARTTLS.
    pub fn address(&self, index: usize) -> SocketAddr {
        SocketAddr::new(self.nodes[index].setup().address, PORT)
    }

    fn spawn_all(&mut self) -> Result<()> {
        for node in &mut self.nodes {
            if !node.is_alive() {
                node.spawn()?;
            }
        }
        Ok(())
    }

    /// Starts the nodes that do not run, and waits until all serve and see each other.
    ///
    /// # Errors
    /// It takes too long.
    pub async fn start_all(&mut self) -> Result<()> {
        self.spawn_all()?;
        for node in &mut self.nodes {
            node.until_ready().await?;
        }
        let size = self.nodes.len();
        for node in self.nodes.iter().filter(|_| size > 1) {
            let data = node.setup().data();
            let settled = async {
                while !admin::status(&data).await.is_ok_and(|status| status.settled() && status.up() == size)
                {
                    tokio::time::sleep(POLL).await;
                }
                Ok(())
            };
            within_time(START_TIMEOUT, "a settled cluster", settled).await?;
        }
        Ok(())
    }

    /// Lays this TOML over the configuration files of all nodes, without notifying them.
    ///
    /// # Errors
    /// The overlay is invalid, or a file cannot be written.
    pub fn reconfigure(&mut self, overlay: &str) -> Result<()> {
        for node in &mut self.nodes {
            let mut table: Table = node.setup().overlay.parse()?;
            lay_over(&mut table, overlay.parse().context("the overlay is no TOML")?);
            node.rewrite(&table.to_string())?;
        }
        Ok(())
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

    /// Registers an account with exactly this name.
    ///
    /// # Errors
    /// The first node refuses it.
    pub async fn register(&self, user: &str) -> Result<Account> {
        let account = account_of(user);
        register_at(&self.endpoint(0), &account).await?;
        Ok(account)
    }

    /// Logs a registered user in on a node. The client has not sent presence.
    ///
    /// # Errors
    /// A step fails.
    pub async fn connect(&self, index: usize, user: &str, resource: &str) -> Result<Client> {
        connect(&self.endpoint(index), &account_of(user), resource).await
    }

    /// Registers a user, logs it in on a node with the resource `test`, requests its roster and sends initial presence.
    ///
    /// # Errors
    /// A step fails.
    pub async fn online(&self, index: usize, user: &str) -> Result<Client> {
        register_at(&self.endpoint(index), &account_of(user)).await?;
        let mut client = self.connect(index, user, "test").await?;
        crate::friends::roster(&mut client).await?;
        client.come_online().await?;
        Ok(client)
    }

    /// The sum, over the nodes that answer, of the metric series whose names with labels begin with `prefix`.
    pub async fn metric(&self, prefix: &str) -> f64 {
        let mut sum = 0.0;
        for node in &self.nodes {
            let series = node.metrics().await.unwrap_or_default();
            sum += series.iter().filter(|(name, _)| name.starts_with(prefix)).map(|(_, n)| n).sum::<f64>();
        }
        sum
    }

    /// Waits until [`Server::metric`] has the expected value.
    ///
    /// # Errors
    /// See [`eventually`].
    pub async fn until_metric(&self, prefix: &str, is_expected: impl Fn(f64) -> bool) -> Result<()> {
        eventually(prefix, || async { Ok(self.metric(prefix).await) }, |sum| is_expected(*sum))
            .await
            .map(drop)
    }
}

/// The account that [`Server::register`] and [`Server::online`] create for this name.
pub fn account_of(user: &str) -> Account {
    Account { user: user.to_owned(), password: format!("password of {user}") }
}
