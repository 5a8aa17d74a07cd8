//! Aims faults at relayed connections, and counts the hits.
//!
//! A client that resumes on another node than its session's (the *owner*) is served through that node (the *relay*).

use std::collections::BTreeMap;
use std::fmt;
use std::time::{Duration, Instant};

use althing_tests::nemesis::crowd::Redirection;
use althing_tests::nemesis::plan::{Fault, Kind};
use anyhow::{Context, Result};
use tokio::time::sleep;

use super::{CLIENTS, HEAL_TIMEOUT, Scene};

/// After this time, a fault hits the connections as they are. A resumption may move its session instead of being relayed.
const AIM_TIMEOUT: Duration = Duration::from_secs(5);

/// The node with a client's socket, and the node with its session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Path {
    relay: usize,
    owner: usize,
}

/// The numbers of relayed connections whose relay, or whose owner, had a fault.
#[derive(Debug, Clone, Copy, Default)]
struct Count {
    relays: usize,
    owners: usize,
}

/// The hits of each kind of fault.
#[derive(Debug, Default)]
pub(crate) struct Hits(BTreeMap<Kind, Count>);

impl Hits {
    /// Whether both roles were hit, if any fault was aimed.
    pub(crate) fn is_enough(&self) -> bool {
        self.0.is_empty()
            || (self.0.values().any(|count| count.relays > 0)
                && self.0.values().any(|count| count.owners > 0))
    }
}

impl fmt::Display for Hits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "relays/owners hit:")?;
        for (kind, Count { relays, owners }) in &self.0 {
            write!(f, " {kind:?} {relays}/{owners}")?;
        }
        if self.0.is_empty() { write!(f, " none") } else { Ok(()) }
    }
}

impl Scene {
    /// Makes `node` and its neighbour relay a connection to each other, and counts the connections that the fault will hit.
    pub(crate) async fn aim(&mut self, kind: Kind, node: usize) -> Result<()> {
        let (began, neighbour) = (Instant::now(), self.neighbour(node));
        let wanted = [Path { relay: node, owner: neighbour }, Path { relay: neighbour, owner: node }];
        let mut paths = self.paths(node).await?;
        while began.elapsed() < AIM_TIMEOUT {
            let mut redirections = BTreeMap::new();
            for (index, path) in wanted.iter().enumerate() {
                if paths.values().any(|it| it == path) {
                    continue;
                }
                let (client, redirection) = match paths.iter().find(|(_, it)| it.owner == path.owner) {
                    Some((client, _)) => (*client, Redirection { node: path.relay, resumes: true }),
                    // The last clients are in no room, so they may give up a stream at any time.
                    None => (CLIENTS - 1 - index, Redirection { node: path.owner, resumes: false }),
                };
                redirections.insert(client, redirection);
            }
            if redirections.is_empty() {
                break;
            }
            self.redirect(redirections).await?;
            paths = self.paths(node).await?;
        }
        paths.retain(|_, path| path.relay != path.owner && (kind != Kind::Sever || wanted.contains(&*path)));
        let count = self.hits.0.entry(kind).or_default();
        count.relays += paths.values().filter(|path| path.relay == node).count();
        count.owners += paths.values().filter(|path| path.owner == node).count();
        Ok(())
    }

    /// Makes clients reconnect, and waits until they talk again.
    pub(crate) async fn redirect(&mut self, redirections: BTreeMap<usize, Redirection>) -> Result<()> {
        for (client, redirection) in &redirections {
            self.crowd.redirect(*client, *redirection);
        }
        for client in redirections.into_keys() {
            self.until(HEAL_TIMEOUT, "a redirection", |crowd| {
                crowd.node_of(client).is_none().then(|| format!("client {client} is not back"))
            })
            .await?;
        }
        Ok(())
    }

    /// Cuts the link between a node and its neighbour. The shorter cuts end before a timeout, so the relayed connections continue.
    pub(crate) async fn sever(&mut self, Fault { node, hold, .. }: Fault) -> Result<()> {
        let lab = self.network.as_ref().context("no network of its own")?;
        lab.cut(node, self.neighbour(node))?;
        lab.cut(self.neighbour(node), node)?;
        sleep(hold * 4).await;
        lab.heal()?;
        self.until_healed().await
    }

    fn neighbour(&self, node: usize) -> usize {
        (node + 1) % self.nodes
    }

    /// The paths of the clients that are talking, according to the route table of `asked`.
    async fn paths(&self, asked: usize) -> Result<BTreeMap<usize, Path>> {
        let mut paths = BTreeMap::new();
        for client in 0..CLIENTS {
            let relay = self.crowd.node_of(client);
            let route = self.cluster.route(asked, &self.crowd.jid_of(client)).await?;
            let name = route.sessions.first().and_then(|session| session.node.as_ref());
            let owner = (0..self.nodes).find(|node| name == Some(&self.cluster.node(*node).setup().name));
            if let (Some(relay), Some(owner)) = (relay, owner) {
                paths.insert(client, Path { relay, owner });
            }
        }
        Ok(paths)
    }
}
