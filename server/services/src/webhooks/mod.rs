//! The delivery of events to webhooks. Each webhook has one holder in the cluster, which keeps it until it stops or fails.

pub mod endpoint;
mod pace;
mod sender;

pub use pace::MAX_RETRY_AFTER;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::timeout_at;
use tracing::debug;

use althing_cluster::node_id::NodeId;
use althing_cluster::routes::NodeState;
use althing_cluster::supervisor::{Panic, catch_panic};
use althing_cluster::tick;
use althing_engine::core::cached_tables::CachedTable;
use althing_engine::core::context::NodeContext;
use althing_engine::core::shares::available_nodes;
use althing_storage::{ClaimWebhook, ListWebhooks, OutboxHolder, StorageError, Webhook};

use crate::conditions::{self, Condition, Severity, Topic};
use sender::Oldest;

/// Interval between two checks whether nodes have come or gone.
const HOSTS_INTERVAL: Duration = Duration::from_millis(500);
/// A webhook with an older pending event raises a health condition.
const MAX_HEALTHY_LAG: Duration = Duration::from_mins(1);

/// The stored webhooks. A load only wakes [`supervise`], which owns the senders and retries its own reads.
pub static TABLE: CachedTable = CachedTable::new("webhook_list", Duration::from_secs(30), |node| {
    Box::pin(async move {
        reload_here(node);
        Ok(())
    })
});

/// What the webhooks of a node share.
#[derive(Default)]
pub(crate) struct Webhooks {
    changed: Notify,
}

/// Makes this node read the webhooks soon.
pub fn reload_here(node: &NodeContext) {
    node.state::<Webhooks>().changed.notify_one();
}

/// Makes all nodes read the webhooks soon.
pub async fn reload_everywhere(node: &NodeContext) {
    TABLE.reload_everywhere(node).await;
}

/// The processes that can hold webhooks, sorted by node.
fn candidates(node: &NodeContext) -> Vec<OutboxHolder> {
    let process = |host: NodeId| match node.routes.node_state(host) {
        _ if host == node.node_id => Some(this_process(node)),
        Some(NodeState::Up(incarnation)) => Some(OutboxHolder { node: host, incarnation }),
        _ => None,
    };
    let mut candidates: Vec<_> = available_nodes(node).into_iter().filter_map(process).collect();
    candidates.sort_by_key(|candidate| candidate.node);
    candidates
}

fn this_process(node: &NodeContext) -> OutboxHolder {
    OutboxHolder { node: node.node_id, incarnation: node.links.incarnation() }
}

/// The process that is to hold a webhook.
fn holder_of(webhook: &Webhook, candidates: &[OutboxHolder]) -> Option<OutboxHolder> {
    let position = usize::try_from(webhook.id.checked_rem(candidates.len() as u64)?).ok()?;
    webhook.holder.filter(|holder| candidates.contains(holder)).or(candidates.get(position).copied())
}

/// A running sender. It ends when this is dropped.
struct Held {
    name: String,
    revision: u64,
    holder: OutboxHolder,
    oldest: Oldest,
    task: AbortHandle,
}

impl Held {
    fn condition(&self, node: &NodeContext) -> Option<Condition> {
        let oldest = (*self.oldest.lock()).filter(|oldest| node.now().since(*oldest) >= MAX_HEALTHY_LAG)?;
        let summary =
            format!("The webhook {} has not accepted the events since {}.", self.name, oldest.to_xep0082());
        let fix = "`althing webhook list` shows the last error. Repair the endpoint, or remove the webhook.";
        Some(Condition::new(Topic::Webhook, Severity::Warning, summary, fix).about(&self.name))
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// The senders of this node, by the id of their webhook.
#[derive(Default)]
struct Senders {
    held: HashMap<u64, Held>,
    tasks: JoinSet<Result<(), Panic>>,
}

impl Senders {
    /// Starts and ends senders. Returns `false` if it has claimed a webhook, and has to be called again.
    async fn reload(
        &mut self,
        node: &Arc<NodeContext>,
        candidates: &[OutboxHolder],
    ) -> Result<bool, StorageError> {
        let own = this_process(node);
        let mut is_settled = true;
        let mut webhooks = node.storage.ask(ListWebhooks).await?;
        webhooks.retain(|webhook| holder_of(webhook, candidates) == Some(own));
        self.held.retain(|id, held| {
            let webhook =
                webhooks.iter().find(|webhook| webhook.id == *id && webhook.revision == held.revision);
            held.holder == own && webhook.is_some_and(|webhook| webhook.holder == Some(own))
        });

        for webhook in webhooks {
            let Webhook { id, revision, holder, .. } = webhook;
            if holder != Some(own) {
                // The previous holder may move the cursor until the claim, so the sender starts after the next read.
                node.storage.run(ClaimWebhook { id, from: holder, to: own }).await?;
                is_settled = false;
            } else {
                self.held.entry(id).or_insert_with(|| {
                    let name = webhook.name.clone();
                    let oldest = Oldest::default();
                    let sending = Box::pin(sender::run(Arc::clone(node), webhook, Arc::clone(&oldest)));
                    let task = self.tasks.spawn(catch_panic("webhook_sender", sending));
                    Held { name, revision, holder: own, oldest, task }
                });
            }
        }
        Ok(is_settled)
    }

    /// Forgets the senders that have ended by themselves. Returns whether there were any.
    fn remove_ended(&mut self) -> bool {
        while self.tasks.try_join_next().is_some() {}
        let before = self.held.len();
        self.held.retain(|_, held| !held.task.is_finished());
        self.held.len() < before
    }

    fn publish_lag(&self, node: &NodeContext) {
        let oldest = self.held.values().filter_map(|held| *held.oldest.lock()).min();
        let lag_s = oldest.map_or(0, |oldest| node.now().since(oldest).as_secs());
        node.metrics.webhooks.lag.set(i64::try_from(lag_s).unwrap_or(i64::MAX));
        conditions::set(
            node,
            Topic::Webhook,
            self.held.values().filter_map(|held| held.condition(node)).collect(),
        );
    }
}

/// Runs the senders of this node, until the task is dropped.
pub async fn supervise(node: Arc<NodeContext>) {
    let mut senders = Senders::default();
    let mut known = None;
    loop {
        let candidates = candidates(&node);
        if senders.remove_ended() || known.as_ref() != Some(&candidates) {
            known = None;
            if node.lease.holds() {
                match senders.reload(&node, &candidates).await {
                    Ok(true) => known = Some(candidates),
                    Ok(false) => {}
                    Err(error) => debug!(%error, "cannot read the webhooks"),
                }
            }
        }
        senders.publish_lag(&node);
        if timeout_at(tick::next(HOSTS_INTERVAL), node.state::<Webhooks>().changed.notified()).await.is_ok() {
            known = None;
        }
    }
}
