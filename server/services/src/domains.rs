//! Serves the domains that were added at run time, and applies the settings of single domains. Both are in the store, and each node
//! puts them into its configuration, so a stanza costs no query.
//!
//! The blocked remote domains are part of the same cached table.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::bail;
use parking_lot::{Mutex, MutexGuard};
use tracing::{info, warn};

use althing_base::config::{Config, OwnSettings, RefusedDomain};
use althing_base::tls::ServedCertificate;
use althing_cluster::boxed;
use althing_cluster::incidents::Incident;
use althing_engine::assembly::stream_config;
use althing_engine::core::cached_tables::CachedTable;
use althing_engine::core::context::NodeContext;
use althing_engine::routing::servers::incoming::IncomingStreams;
use althing_engine::session::handle::EndReason;
use althing_proto::stream::error::{StreamCondition, StreamError};
use althing_storage::{
    ListDomainSettings, ListIsolatedDomains, ListServerBlocks, ListStoredDomains, Storage, StorageError,
    StoredDomain,
};

/// The added domains, the settings of all domains, and the blocked remote domains.
pub static TABLE: CachedTable = CachedTable {
    unready_reason: Some("the added domains have not been loaded yet"),
    ..CachedTable::new("domains", Duration::from_secs(5), |node| Box::pin(load(node)))
};

/// The stored domains, as this node knows them.
#[derive(Default)]
pub(crate) struct Domains {
    /// Locked while the configuration is replaced, also by a reload.
    stored: Mutex<Vec<StoredDomain>>,
}

/// Returns the stored domains, and keeps others from replacing the configuration.
pub fn lock(node: &NodeContext) -> MutexGuard<'_, Vec<StoredDomain>> {
    node.state::<Domains>().stored.lock()
}

/// Whether the configuration has the added domains. Before, the node would take their rooms and users for those of other servers.
pub(crate) fn are_known(node: &NodeContext) -> bool {
    TABLE.is_known(node)
}

/// Waits until [`are_known`].
pub async fn known(node: &NodeContext) {
    TABLE.known(node).await;
}

/// As [`known`], for a limited time. Returns whether they are known.
pub async fn are_known_soon(node: &NodeContext) -> bool {
    TABLE.is_known_soon(node).await
}

/// The stored domains, and the names of the isolated ones.
///
/// # Errors
/// The store does not respond.
pub async fn read(storage: &Storage) -> Result<(Vec<StoredDomain>, Vec<String>), StorageError> {
    // In this order, a domain that is being added is never seen without its isolation.
    let stored = storage.ask(ListStoredDomains).await?;
    let isolated = if stored.is_empty() { Vec::new() } else { storage.ask(ListIsolatedDomains).await? };
    Ok((stored, isolated))
}

/// The values that domains have instead of the server's settings, by domain.
///
/// # Errors
/// The store does not respond.
pub async fn read_settings(storage: &Storage) -> Result<BTreeMap<String, OwnSettings>, StorageError> {
    Ok(storage.ask(ListDomainSettings).await?.into_iter().collect())
}

/// Reads the domains and serves them.
///
/// # Errors
/// The store does not answer. The domains stay as they are.
pub async fn reload(node: &Arc<NodeContext>) -> Result<(), StorageError> {
    TABLE.load_with(node, load(node)).await
}

async fn load(node: &Arc<NodeContext>) -> Result<(), StorageError> {
    let (stored, isolated) = read(&node.storage).await?;
    let settings = read_settings(&node.storage).await?;
    reload_blocks(node).await?;
    // A client whose stream is older than the removal may have logged in since the last read.
    let may_have_sessions = stored.iter().any(|domain| domain.is_removed);
    let has_changed = apply(node, stored, isolated, settings);
    if has_changed || may_have_sessions {
        end_sessions(node).await;
    }
    Ok(())
}

/// Reads the blocked remote domains, and adds them to `federation.block`.
async fn reload_blocks(node: &NodeContext) -> Result<(), StorageError> {
    let blocks = node.storage.ask(ListServerBlocks).await?;
    let _replacing = lock(node);
    if node.config().stored_blocks() != blocks {
        publish(node, node.config().with_stored_blocks(&blocks));
    }
    Ok(())
}

/// Returns whether the domains have changed.
fn apply(
    node: &Arc<NodeContext>,
    stored: Vec<StoredDomain>,
    isolated: Vec<String>,
    settings: BTreeMap<String, OwnSettings>,
) -> bool {
    let mut current = lock(node);
    if *current == stored
        && node.config().stored_isolation() == isolated
        && *node.config().stored_settings() == settings
    {
        return false;
    }

    let (config, refused) = node.config().with_added(&stored);
    for RefusedDomain { domain, error } in refused {
        warn!(
            domain,
            %error,
            "an added domain conflicts with the configuration and is not served: see `althing domain list`"
        );
    }

    *current = stored;
    let served =
        serve(node, &Arc::new(config.with_stored_isolation(isolated).with_stored_settings(settings)));
    node.incidents().update(Incident::AddedDomains, "", served.as_ref().err());
    if let Err(error) = served {
        warn!(
            error = %format!("{error:#}"),
            "cannot apply the added domains: their users may be unable to connect"
        );
    }
    true
}

fn serve(node: &Arc<NodeContext>, config: &Arc<Config>) -> anyhow::Result<()> {
    let before = Arc::clone(&node.config());
    let modules: Vec<_> = node.modules.modules().collect();
    let stream = stream_config(config, &modules, node.tls().is_some(), node.decoy_secret)?;
    set_config(node, config);
    node.offer(stream);

    let mut names: Vec<_> =
        config.xmpp.domains.iter().filter(|domain| !before.serves(domain)).cloned().collect();
    if !names.is_empty() {
        info!(domains = ?names, "serving the added domains");
    }
    names.extend(config.federated_services().into_iter().filter(|service| !before.is_own_domain(service)));

    // Changed files and ACME replace the certificates too.
    while let Some(old) = node.tls() {
        let new = Arc::new(old.with_domains(config)?);
        if node.state::<ServedCertificate>().replace(&old, Arc::clone(&new)) {
            let uncovered = new.uncovered(&names);
            if !uncovered.is_empty() {
                warn!(
                    ?uncovered,
                    "no certificate covers these added names: clients and remote servers will refuse to \
                     connect"
                );
            }
            break;
        }
    }
    Ok(())
}

/// Replaces the configuration, and notifies components and the streams of other servers. The stored blocks stay.
pub fn set_config(node: &NodeContext, config: &Arc<Config>) {
    publish(node, config.with_stored_blocks(node.config().stored_blocks()));
}

fn publish(node: &NodeContext, config: Config) {
    let config = Arc::new(config);
    node.set_config(Arc::clone(&config));
    node.components().configure(&config);
    node.state::<IncomingStreams>().reloads.send_replace(());
}

/// Adds the `stored` domains to the configuration that a reload has read.
///
/// # Errors
/// It has an address of an added domain for something else.
pub fn add_to_reloaded(
    node: &NodeContext,
    reloaded: &Config,
    stored: &[StoredDomain],
) -> anyhow::Result<Config> {
    let (config, refused) = reloaded.with_added(stored);
    match refused.iter().find(|refused| node.config().host(&refused.domain).is_some()) {
        Some(RefusedDomain { domain, error }) => {
            bail!("it conflicts with the added domain {domain}: {error}")
        }
        None => Ok(config
            .with_stored_isolation(node.config().stored_isolation().to_vec())
            .with_stored_settings(node.config().stored_settings().clone())),
    }
}

/// Ends the sessions of domains that are no longer served (RFC 6120 §4.9.3.5).
async fn end_sessions(node: &NodeContext) {
    let gone =
        node.sessions.filter_map(|session| (!node.serves(session.jid.domain().as_str())).then_some(session));
    for session in gone.await {
        let error = StreamError::new(StreamCondition::HostGone, "this server no longer serves the domain");
        boxed::spawn(async move { session.end(EndReason::Error(error)).await });
    }
}

/// Reads the domains at intervals, until the task is dropped.
pub async fn follow(node: Arc<NodeContext>) {
    TABLE.follow(node).await;
}

/// Makes all nodes read the domains. Returns the number of those that have not confirmed it.
pub async fn reload_everywhere(node: &NodeContext) -> usize {
    TABLE.reload_everywhere(node).await
}
