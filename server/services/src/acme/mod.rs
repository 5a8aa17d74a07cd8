//! Certificates that the server orders and renews itself (ACME, RFC 8555).
//!
//! Each name has a certificate of its own, so a name that cannot be verified delays no other. The first node that is up orders
//! them, one after the other. Everything is in the store, from which all nodes answer the challenge and take the certificates.

mod copies;
mod failure;
mod order;
pub mod report;
mod rows;
mod schedule;
mod transport;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use tracing::warn;

use althing_base::config::Config;
use althing_base::tls::ServedCertificate;
use althing_base::tls::certificate::read_chain;
use althing_cluster::node_id::NodeId;
use althing_engine::core::context::NodeContext;
use althing_engine::core::jobs::{Job, Next, Scope};

use crate::certificates::publish_certificate;
use crate::health::Health;
pub use copies::Copies;
use order::Attempt;
pub(crate) use rows::{RowError, Rows};
use schedule::NameRow;

/// Interval between two reads of the store.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The end of the error if `acme.listen` cannot be bound.
pub const LISTEN_CURE: &str = " (port 80 needs CAP_NET_BIND_SERVICE; if a web server has it, set another port here, and let \
                                      that server forward /.well-known/acme-challenge/ to it)";

/// Checks the files that `[acme]` names.
///
/// # Errors
/// `acme.ca` cannot be read, or has no certificate.
pub fn check_files(config: &Config) -> anyhow::Result<()> {
    if config.acme.enabled
        && let Some(ca) = config.acme.ca.as_deref()
    {
        read_chain(ca).context("acme.ca")?;
    }
    Ok(())
}

/// Keeps the certificates of this node current, and orders them while it is the first node. Runs until it is dropped.
pub async fn run(node: Arc<NodeContext>, health: Arc<Health>, copies: Copies) {
    let rows = Rows::default();
    let unused = BTreeSet::new();
    let mut manager = CertificateManager { node: Arc::clone(&node), health, copies, rows, unused };
    let round = async || match Box::pin(manager.round()).await {
        Ok(true) => Ok(Next::After(Duration::ZERO)),
        Ok(false) | Err(RowError::Changed) => Ok(Next::Interval),
        Err(error) => Err(error.into()),
    };
    Job::new("acme", POLL_INTERVAL, Scope::EveryNode).run(&node, round).await;
}

struct CertificateManager {
    node: Arc<NodeContext>,
    health: Arc<Health>,
    copies: Copies,
    rows: Rows,
    /// Names that have a row but are not configured, and whose files are deleted.
    unused: BTreeSet<String>,
}

impl CertificateManager {
    /// Returns whether this node has made an attempt, whose result the next round takes up at once.
    async fn round(&mut self) -> Result<bool, RowError> {
        // Until then, the certificates of added domains would seem to be unused.
        let has_all_names = crate::domains::are_known(&self.node);
        let config = Arc::clone(&self.node.config());
        let names = config.acme_names();
        self.publish_missing(&names);
        let refreshed = self.rows.refresh(&self.node).await;
        if !has_all_names {
            return refreshed.map(|()| false);
        }
        self.update_copies(&names).await;
        self.serve_copies();
        self.publish_missing(&names);
        refreshed?;

        let acme = &config.acme;
        let now = self.node.now();
        let authority = self.rows.authority(acme);
        let failing = names.iter().filter(|name| self.rows.name(name, acme).error(&authority, now).is_some());
        self.node.metrics.acme.set_failing(failing.count());
        if !Scope::OneNode.includes(&self.node) {
            return Ok(false);
        }
        // The first node changes whenever a cluster starts. Taking over from a node that works would cost a second order.
        let is_working = |other: NodeId| other != self.node.node_id && self.node.nodes_up().contains(&other);
        if self.rows.names().values().filter_map(|row| row.claimant(now)).any(is_working) {
            return Ok(false);
        }
        self.update_rows(&names).await?;
        let rows = names.iter().map(|name| (name, self.rows.name(name, acme)));
        let ready = rows.filter(|(_, row)| row.next_attempt(&authority, now) <= now);
        // An interrupted attempt comes first, because the authority may be asking for its challenge.
        let Some((name, _)) = ready.min_by_key(|(_, row)| row.unfinished == 0) else { return Ok(false) };
        Attempt::new(&self.node, &mut self.rows, acme, name).run().await?;
        Ok(true)
    }

    /// Takes the certificates of `names` from the store, and gives up all others.
    async fn update_copies(&mut self, names: &[String]) {
        self.copies.retain(names);
        self.unused.retain(|name| !names.contains(name));
        for (name, row) in self.rows.names() {
            if !names.contains(name) {
                if self.unused.insert(name.clone()) {
                    self.copies.delete_file(name, self.node.incidents()).await;
                }
            } else if let Some(issued) = &row.certificate {
                self.copies.take(name, issued, self.node.incidents()).await;
            }
        }
    }

    /// Has new connections use the certificates of this node. If a reload is faster, the next round repeats this.
    fn serve_copies(&self) {
        let Some(old) = self.node.tls() else { return };
        if Arc::ptr_eq(old.issued(), self.copies.served()) && !old.has_newly_expired(self.node.now()) {
            return;
        }
        match old.with_issued(Arc::clone(self.copies.served())).map(Arc::new) {
            Ok(new) if self.node.state::<ServedCertificate>().replace(&old, Arc::clone(&new)) => {
                publish_certificate(&new, &self.node.metrics, &self.health);
            }
            Ok(_) => {}
            Err(error) => warn!(%error, "certificate for clients not replaced: the old one stays"),
        }
    }

    fn publish_missing(&self, names: &[String]) {
        let now = self.node.now();
        let is_missing =
            |name: &&String| self.copies.served().get(*name).is_none_or(|own| own.not_after < now);
        self.node.metrics.acme.set_missing(names.iter().filter(is_missing).count());
    }

    /// Deletes rows that are of no use, and stores certificates that only this node has: a restore leaves the store without them.
    async fn update_rows(&mut self, names: &[String]) -> Result<(), RowError> {
        let now = self.node.now();
        let obsolete =
            self.rows.names().iter().filter(|(name, row)| !names.contains(name) && row.is_obsolete(now));
        let obsolete: Vec<String> = obsolete.map(|(name, _)| name.clone()).collect();
        for name in obsolete {
            self.rows.put_name(&self.node, &name, None).await?;
        }

        for name in names {
            if let Some(own) = self.copies.get(name)
                && !self.rows.names().contains_key(name)
            {
                self.rows.put_name(&self.node, name, Some(&NameRow::with(own.clone()))).await?;
            }
        }
        Ok(())
    }
}
