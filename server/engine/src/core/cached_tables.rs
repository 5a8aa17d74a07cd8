//! Stored tables that every node keeps in memory, so that a connection or a stanza costs no query.
//!
//! The node that changes a table asks all nodes to reload it. A node that misses the request catches up at the table's interval.
//! A restore replaces all tables, so a node that notices one refuses logins until it has reloaded its whole [`Registry`].
//!
//! Otherwise a client could get past a restored ban, or be offered a SCRAM mechanism for which its account has no keys. A node
//! that misses both announcements of a restore and the restore itself keeps its old tables until their next periodic reload.
//!
//! # Adding a table
//!
//! Use one for stored data that every node needs without a query. `server/services/src/missing_keys.rs` is the model.
//!
//! 1. Write a function that reads the table and replaces the node's copy. Return errors: the previous copy stays in force.
//! 2. Declare a `static TABLE: CachedTable` with a name, a reload interval and that function. Set `unready_reason` if a node must
//!    not report ready before the first load.
//! 3. Add it to `TABLES` in `server/admin/src/cached_tables.rs`, after the tables that it depends on. It is now loaded at
//!    startup, at its interval and after a restore.
//! 4. Call `TABLE.reload_everywhere(node)` after each change. You need no new task between nodes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tracing::{debug, warn};

use althing_cluster::node_id::NodeId;
use althing_cluster::task::ReloadTables;
use althing_storage::StorageError;

use super::context::NodeContext;
use super::jobs::{Job, Next, Scope};

/// Delay between attempts while a table is unknown. The store of a starting node may respond at any moment.
const FIRST_RETRY_DELAY: Duration = Duration::from_millis(100);
/// Interval between two checks whether a restore has finished.
const RESTORE_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// How long a node has to load its tables.
const LOAD_TIMEOUT: Duration = Duration::from_secs(10);

/// Reads a table from the store, and puts it in force on this node. After an error, the previous content stays in force.
pub type Load = fn(&Arc<NodeContext>) -> BoxFuture<'_, Result<(), StorageError>>;

/// The definition of a cached table. Its module keeps the content.
pub struct CachedTable {
    /// The name of its job, its task and its readiness check. Nodes exchange it, so it must not change.
    pub name: &'static str,
    /// Time between two reloads.
    pub interval: Duration,
    /// Never runs concurrently with itself.
    pub load: Load,
    /// The reason why a node is not ready while the table is unknown. `None` if readiness does not wait for it.
    pub unready_reason: Option<&'static str>,
    /// Called when the table becomes unknown.
    pub on_unknown: fn(&NodeContext),
}

/// The state of a node's tables.
#[derive(Default)]
pub(crate) struct TableStates {
    by_name: Mutex<BTreeMap<&'static str, Arc<TableState>>>,
    restore: watch::Sender<Restore>,
}

#[derive(Default)]
struct TableState {
    /// Held during a load, so that older content never replaces newer content.
    loading: tokio::sync::Mutex<()>,
    is_unknown: watch::Sender<bool>,
}

/// The latest restore that this node has noticed.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Restore {
    #[default]
    None,
    /// It is running, or its tables have not been loaded yet.
    Pending,
    LoadedAt(Instant),
}

/// Whether a login that began at `began` may have used the tables from before a restore. Its client could have been offered a
/// mechanism for which its account has no keys, or be banned.
pub fn predates_restore(node: &NodeContext, began: Instant) -> bool {
    match *node.state::<TableStates>().restore.borrow() {
        Restore::None => false,
        Restore::Pending => true,
        Restore::LoadedAt(loaded) => began < loaded,
    }
}

impl CachedTable {
    /// A table without the optional properties.
    pub const fn new(name: &'static str, interval: Duration, load: Load) -> Self {
        CachedTable { name, interval, load, unready_reason: None, on_unknown: |_| {} }
    }

    fn state(&self, node: &NodeContext) -> Arc<TableState> {
        Arc::clone(node.state::<TableStates>().by_name.lock().entry(self.name).or_default())
    }

    /// Makes the table unknown until its next load, because the node is starting or a backup is being restored.
    pub fn mark_unknown(&self, node: &NodeContext) {
        self.state(node).is_unknown.send_replace(true);
        (self.on_unknown)(node);
    }

    /// Whether the table has been loaded since [`mark_unknown`](Self::mark_unknown).
    pub fn is_known(&self, node: &NodeContext) -> bool {
        !*self.state(node).is_unknown.borrow()
    }

    /// Waits until the table is known.
    pub async fn known(&self, node: &NodeContext) {
        let mut is_unknown = self.state(node).is_unknown.subscribe();
        // The node owns the sender, so the channel cannot be closed.
        let _ = is_unknown.wait_for(|is_unknown| !is_unknown).await;
    }

    /// As [`known`](Self::known), for a limited time. Returns whether it is known.
    pub async fn is_known_soon(&self, node: &NodeContext) -> bool {
        self.is_known(node) || timeout(LOAD_TIMEOUT, self.known(node)).await.is_ok()
    }

    /// Runs `load` as a load of this table, for a caller that needs its result or has no `Arc` of the node.
    ///
    /// # Errors
    /// Those of `load`.
    pub async fn load_with<T>(
        &self,
        node: &NodeContext,
        load: impl Future<Output = Result<T, StorageError>>,
    ) -> Result<T, StorageError> {
        let state = self.state(node);
        let _loading = state.loading.lock().await;
        let result = load.await;
        match &result {
            Ok(_) => {
                state.is_unknown.send_replace(false);
            }
            Err(StorageError::Restoring) => {
                node.state::<TableStates>().restore.send_replace(Restore::Pending);
                self.mark_unknown(node);
            }
            Err(_) => {}
        }
        result
    }

    /// Loads the table on this node.
    ///
    /// # Errors
    /// The store does not respond.
    pub async fn reload(&self, node: &Arc<NodeContext>) -> Result<(), StorageError> {
        self.load_with(node, (self.load)(node)).await
    }

    /// Reloads the table at its interval. Never returns.
    pub async fn follow(&self, node: Arc<NodeContext>) {
        let round = async || loop {
            match self.reload(&node).await {
                Ok(()) => return Ok(Next::Interval),
                Err(error) if self.is_known(&node) || !error.is_transient() => return Err(error.into()),
                Err(_) => sleep(FIRST_RETRY_DELAY).await,
            }
        };
        Job::new(self.name, self.interval, Scope::EveryNode).run(&node, round).await;
    }

    /// As [`Registry::reload_everywhere`], for this table.
    pub async fn reload_everywhere(&self, node: &NodeContext) -> usize {
        Registry(&[self]).reload_everywhere(node).await
    }
}

/// Cached tables, in the order in which they are loaded.
#[derive(Clone, Copy)]
pub struct Registry<'a>(pub &'a [&'a CachedTable]);

impl Registry<'_> {
    /// Loads all tables on this node. If a restore has finished, logins are accepted again afterwards.
    ///
    /// # Errors
    /// The first error. The remaining tables are tried all the same.
    pub async fn reload(self, node: &Arc<NodeContext>) -> Result<(), StorageError> {
        self.reload_selected(node, |_| true).await
    }

    /// Loads the tables that another node has named, or all tables after a restore.
    ///
    /// # Errors
    /// As [`reload`](Self::reload). A running restore is no error: the request has made the node notice it.
    pub async fn reload_named(self, node: &Arc<NodeContext>, names: &[&str]) -> Result<(), StorageError> {
        match self.reload_selected(node, |table| names.contains(&table.name)).await {
            Err(StorageError::Restoring) => Ok(()),
            result => result,
        }
    }

    async fn reload_selected(
        self,
        node: &Arc<NodeContext>,
        is_selected: impl Fn(&CachedTable) -> bool,
    ) -> Result<(), StorageError> {
        let restore = &node.state::<TableStates>().restore;
        // Checked first: only loads that begin after the restore has begun can prove that it has finished.
        let is_after_restore = *restore.borrow() == Restore::Pending;
        let mut first_error = None;
        for table in self.0 {
            if (is_after_restore || is_selected(table))
                && let Err(error) = table.reload(node).await
            {
                debug!(task = table.name, %error, "cannot load a cached table");
                first_error.get_or_insert(error);
            }
        }
        if let Some(error) = first_error {
            return Err(error);
        }
        if is_after_restore && *restore.borrow() == Restore::Pending {
            restore.send_replace(Restore::LoadedAt(Instant::now()));
        }
        Ok(())
    }

    /// Reloads all tables after each restore, even if no node announces its end. Never returns.
    pub async fn follow_restores(self, node: Arc<NodeContext>) {
        let mut restore = node.state::<TableStates>().restore.subscribe();
        while restore.wait_for(|restore| *restore == Restore::Pending).await.is_ok() {
            if self.reload(&node).await.is_err() {
                sleep(RESTORE_CHECK_INTERVAL).await;
            }
        }
    }

    /// Makes all nodes reload the tables, and waits for that. Returns the number of nodes that have not confirmed it.
    pub async fn reload_everywhere(self, node: &NodeContext) -> usize {
        let members = node.nodes_up();
        let mut requests = Vec::new();
        for member in &members {
            requests.push(self.reload_at(node, *member));
        }
        let mut unconfirmed = 0;
        for (member, result) in members.into_iter().zip(join_all(requests).await) {
            if let Err(error) = result {
                warn!(
                    member = node.links.name(member),
                    %error, "a node has not confirmed a change: it will apply the change at its next reload"
                );
                unconfirmed += 1;
            }
        }
        unconfirmed
    }

    async fn reload_at(self, node: &NodeContext, member: NodeId) -> anyhow::Result<()> {
        let names = self.0.iter().map(|table| table.name.to_owned()).collect();
        let reply = node.links.request(member, ReloadTables { names }, LOAD_TIMEOUT).await?;
        reply.map_err(anyhow::Error::msg)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The result of the next load of [`SECOND`].
    struct Outcome(Mutex<Result<(), StorageError>>);

    fn load_second(node: &Arc<NodeContext>) -> BoxFuture<'_, Result<(), StorageError>> {
        Box::pin(async move { node.state::<Outcome>().0.lock().clone() })
    }

    const FIRST: CachedTable =
        CachedTable::new("first", Duration::from_secs(5), |_| Box::pin(async { Ok(()) }));
    const SECOND: CachedTable = CachedTable::new("second", Duration::from_secs(5), load_second);
    const TABLES: Registry<'static> = Registry(&[&FIRST, &SECOND]);

    #[tokio::test]
    async fn logins_wait_for_all_tables_after_a_restore() {
        let mut node = crate::testing::context();
        node.add_state(Outcome(Mutex::new(Err(StorageError::Restoring))));
        let node = Arc::new(node);
        let before = Instant::now();
        assert!(!predates_restore(&node, before));

        assert_eq!(TABLES.reload_named(&node, &["second"]).await, Ok(()));
        assert!(!SECOND.is_known(&node));
        *node.state::<Outcome>().0.lock() = Err(StorageError::Busy);
        assert_eq!(TABLES.reload_named(&node, &["first"]).await, Err(StorageError::Busy));
        assert!(predates_restore(&node, Instant::now()));

        *node.state::<Outcome>().0.lock() = Ok(());
        assert_eq!(TABLES.reload(&node).await, Ok(()));
        assert!(SECOND.is_known(&node));
        assert!(predates_restore(&node, before));
        assert!(!predates_restore(&node, Instant::now()));
    }
}
