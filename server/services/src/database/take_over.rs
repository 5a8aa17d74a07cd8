//! `althing database take-over`: gives the database of a lost server or cluster to this one.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context, ensure};
use tokio::sync::Mutex;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tracing::info;

use althing_cluster::routes::NodeState;
use althing_engine::core::context::NodeContext;
use althing_storage::postgres;
use althing_storage::postgres::DatabaseError;

use super::Database;

/// How long a request waits for the end. The command then asks again.
const ANSWER_DELAY: Duration = Duration::from_secs(2);
/// A running node contacts its database each second. After this time without a contact, the owner counts as gone.
const MIN_IDLE: Duration = Duration::from_secs(10);

/// The take-over that has begun, and whose result no request has got yet. It goes on without its command.
#[derive(Default)]
pub(super) struct Running(Mutex<Option<JoinHandle<anyhow::Result<bool>>>>);

impl Database {
    /// Begins the take-over or waits for it: `None` while it runs, then whether the owner has changed. Without `force`, a
    /// database that its owner still uses is refused.
    ///
    /// # Errors
    /// Why the database was not taken over.
    pub async fn take_over(
        self: &Arc<Self>,
        node: &Arc<NodeContext>,
        force: bool,
    ) -> anyhow::Result<Option<bool>> {
        let mut running = self.take_over.0.lock().await;
        let task =
            running.get_or_insert_with(|| tokio::spawn(Arc::clone(self).take(Arc::clone(node), force)));
        let Ok(result) = timeout(ANSWER_DELAY, task).await else { return Ok(None) };
        *running = None;
        Ok(Some(result.context("the node is stopping")??))
    }

    /// The owner that the primary names.
    async fn present_owner(&self) -> anyhow::Result<Option<u128>> {
        let hosts = postgres::inspect(&self.options).await?;
        let primary = hosts.into_iter().filter_map(|host| host.result.ok()).find(|report| report.is_writable);
        Ok(primary.context("no database host accepts writes: see `althing check database`")?.owner)
    }

    /// The names of the other nodes that are up.
    async fn others_up(&self, node: &NodeContext) -> anyhow::Result<Vec<String>> {
        // A node that has just joined has an empty route table, and may not have links to all members.
        node.routes.barrier().await.context("a takeover needs a quorum: see `althing cluster status`")?;
        let table = node.routes.table();
        let up =
            table.nodes().iter().filter(|(id, state)| **id != self.node && matches!(state, NodeState::Up(_)));
        Ok(up.map(|(id, _)| node.links.name(*id)).collect())
    }

    /// Returns whether the owner has changed.
    async fn take(self: Arc<Self>, node: Arc<NodeContext>, force: bool) -> anyhow::Result<bool> {
        let owner = *self
            .owner
            .get()
            .context("this node has not found its cluster yet: see `althing cluster status`")?;

        // An interrupted take-over has changed the owner already, and has to be completed.
        let is_new = Box::pin(self.present_owner()).await? != Some(owner.0);
        // A node comes up only with a database of its cluster.
        let is_doubtful = is_new && !self.was_used.load(Ordering::Relaxed);
        let others = if is_doubtful { self.others_up(&node).await? } else { Vec::new() };
        ensure!(
            others.is_empty(),
            "other nodes of this cluster are up with another database ({}): give this node their storage.url. If they have just \
             stopped, rerun the command when `althing cluster status` shows them as down",
            others.join(", ")
        );
        ensure!(
            !is_new || force || self.engine.last_seen().await?.is_none_or(|idle| idle >= MIN_IDLE),
            "the database {} is in use: a node of its owner has been connected in the last {} s. Stop those nodes and rerun \
             the command, or fence them with --force",
            self.name(),
            MIN_IDLE.as_secs()
        );

        let was_unfinished = self.engine.status().problem == Some(DatabaseError::TakingOver);
        self.engine.take_over(owner.0).await?;
        if is_new || was_unfinished {
            info!(database = self.name(), "database taken over by an operator");
        }
        self.retry.notify_one();
        Ok(is_new || was_unfinished)
    }
}
