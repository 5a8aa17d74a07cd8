//! The senders of this node. Each pair of domains has one sender in the cluster: with a stream from each node, a session or a
//! room that moves would overtake its own stanzas.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::try_join_all;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::timeout;
use tracing::{debug, warn};

use althing_base::runtime::wait;
use althing_cluster::node_id::NodeId;
use althing_cluster::placement::mix;
use althing_cluster::supervisor::catch_panic;
use althing_cluster::task::{ResumeOutboxes, SendToServer};
use althing_cluster::wire;
use althing_proto::stanza::{StanzaCondition, StanzaError};
use althing_proto::stream::server::{Authentication, Pair};
use althing_proto::time::Timestamp;
use althing_storage::{ListOutboxes, OutboxHead, StorageError};

use super::sending::ITEM_OVERHEAD_BYTES;
use super::strangers::site_of;
use super::threads::{self, Threads};
use super::{failures, is_active, sender, sending};
use crate::core::context::NodeContext;
use crate::core::jobs::{Job, Next, Scope};
use crate::core::shares;
use crate::routing::components::balance::stable_hash;

/// Maximum number of batches that wait for one sender. Each node has one at a time.
pub(super) const MAILBOX_BATCHES: usize = 64;
/// The domains of one [site](site_of) get one of this many parts of `federation.pairs_per_node`.
const SITE_PARTS: usize = 8;
/// The share of a site is enough for a server with its services, however small the limit is.
const MIN_SITE_PAIRS: usize = 4;
/// How long one attempt waits for the node of a pair.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(20);
/// Interval between two looks for rows that were committed but not announced.
const SWEEP_INTERVAL: Duration = Duration::from_secs(10);
/// The same while federation is off.
const DISABLED_SWEEP_INTERVAL: Duration = Duration::from_mins(1);
/// Maximum number of outboxes in one task.
const OUTBOXES_PER_TASK: usize = 500;
/// How long a stopping node waits until the senders have its stanzas, and then until its own senders have ended.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);
const STOP_TIMEOUT: Duration = Duration::from_secs(6);

/// A part of a batch. Nodes of different releases exchange it: fields never change, and new cases are added at the end.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Item {
    /// A stanza that is not stored.
    Stanza {
        /// The stanza with all its namespaces.
        xml: Bytes,
        /// When it is given up.
        expires: Timestamp,
        /// In a handover, the number of the row that it follows.
        after: u64,
    },
    /// The outbox has rows up to this number. Later stanzas follow them.
    Stored(u64),
    /// The other server has opened a stream to this one.
    Incoming,
    /// In a handover: the previous sender could not reach the other server.
    Outage {
        /// For how long it has tried.
        duration: Duration,
        /// Whether it has announced that the server is lost.
        is_lost: bool,
    },
}

impl Item {
    /// The memory that the item takes, in bytes.
    pub(super) fn size(&self) -> usize {
        ITEM_OVERHEAD_BYTES + if let Item::Stanza { xml, .. } = self { xml.len() } else { 0 }
    }
}

/// Items of one node for the sender of a pair.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Batch {
    /// The domains.
    pub pair: Pair,
    /// The sending node.
    pub node: NodeId,
    /// When its process started.
    pub started: Timestamp,
    /// The number of the batch in that process; [`HANDOVER`] for the stanzas that the previous sender has left.
    pub number: u64,
    /// The items, in order.
    pub items: Vec<Item>,
}

/// The number of a batch that precedes those of all nodes, and is accepted before the outbox is claimed.
pub(crate) const HANDOVER: u64 = 0;

impl Batch {
    pub(super) fn new(node: &NodeContext, pair: Pair, number: u64, items: Vec<Item>) -> Self {
        Batch { pair, node: node.node_id, started: node.started, number, items }
    }
}

/// A batch in the mailbox of a sender. If it is dropped without an answer, the batch is sent again.
pub(super) struct Envelope {
    pub(super) batch: Batch,
    pub(super) taken: oneshot::Sender<()>,
}

/// The state of a sender, for operators. Nodes of different releases exchange it: fields never change.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SenderStatus {
    /// The address of the other server and the authentication of this one, while a stream is open.
    pub stream: Option<(String, Authentication)>,
    /// The number of stanzas that wait in memory only.
    pub unstored: u64,
    /// Why the last attempt has failed, unless a stream is open.
    pub failure: Option<String>,
    /// Whether the other server counts as lost.
    pub is_lost: bool,
}

/// What a sender shares with its node.
#[derive(Default)]
pub(super) struct SenderHandle {
    pub(super) status: Mutex<SenderStatus>,
    /// The highest number that a look into the store has found.
    pub(super) found: Mutex<u64>,
    /// Makes the sender check its situation at once.
    pub(super) wake: Notify,
    pub(super) site: Arc<Site>,
}

/// What the senders for the domains of one [site](site_of) use together.
#[derive(Default)]
pub(super) struct Site {
    pairs: AtomicUsize,
    /// Their part of [`Senders::unstored_bytes`].
    pub(super) unstored_bytes: AtomicUsize,
}

impl Site {
    /// Whether no further sender can start for the site.
    pub(super) fn is_full(&self, node: &NodeContext) -> bool {
        let share = (node.config().federation.pairs_per_node / SITE_PARTS).max(MIN_SITE_PAIRS);
        self.pairs.load(Ordering::Relaxed) >= share
    }
}

struct Running {
    mailbox: mpsc::Sender<Envelope>,
    handle: Arc<SenderHandle>,
}

/// The senders of this node.
#[derive(Default)]
pub struct Senders {
    running: Mutex<HashMap<Pair, Running>>,
    /// The sites that have senders. It changes only while `running` is locked.
    sites: Mutex<HashMap<String, Arc<Site>>>,
    ended: Notify,
    is_stopping: AtomicBool,
    pub(super) threads: Threads,
    /// The size of the stanzas that all senders have in memory only, in bytes.
    pub(super) unstored_bytes: AtomicUsize,
}

impl Senders {
    pub(super) fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::SeqCst)
    }

    /// Whether no further sender can start.
    pub(super) fn is_full(&self, node: &NodeContext) -> bool {
        self.running.lock().len() >= node.config().federation.pairs_per_node
    }

    /// The state of each sender.
    pub fn list(&self) -> Vec<(Pair, SenderStatus)> {
        let running = self.running.lock();
        running.iter().map(|(pair, sender)| (pair.clone(), sender.handle.status.lock().clone())).collect()
    }

    fn wake_all(&self) {
        self.running.lock().values().for_each(|sender| sender.handle.wake.notify_one());
    }
}

/// The node that sends for `pair`, according to the cluster's placement.
pub fn host_of(node: &NodeContext, pair: &Pair) -> NodeId {
    let hash = mix(stable_hash(pair.local().as_str())) ^ stable_hash(pair.remote().as_str());
    node.placement().host_of(hash).unwrap_or(node.node_id)
}

/// Hands a batch to the node of its pair. Returns `false` if it has to be sent again.
pub(super) async fn offer(node: &Arc<NodeContext>, batch: &Batch) -> bool {
    let host = host_of(node, &batch.pair);
    if host == node.node_id {
        return submit(node, batch.clone()).await;
    }
    let Ok(encoded) = wire::encode(batch) else { return false };
    match node.links.request(host, SendToServer { batch: encoded.into() }, ATTEMPT_TIMEOUT).await {
        Ok(is_taken) => is_taken,
        Err(error) => {
            debug!(member = node.links.name(host), %error, "outgoing stream's node is not responding");
            false
        }
    }
}

/// Hands a batch to its sender on this node, and starts the sender if necessary. The result is `false` if the batch has to be
/// sent again.
pub fn submit(node: &Arc<NodeContext>, batch: Batch) -> impl Future<Output = bool> + Send + use<> {
    let (taken, answer) = oneshot::channel();
    let senders = node.state::<Senders>();
    if !senders.is_stopping() && is_active(node) && host_of(node, &batch.pair) == node.node_id {
        let mut running = senders.running.lock();
        if batch.items.iter().any(|item| !matches!(item, Item::Incoming)) {
            start(node, &mut running, &batch.pair);
        }
        if let Some(sender) = running.get(&batch.pair) {
            // A full or closed mailbox drops the envelope.
            let _ = sender.mailbox.try_send(Envelope { batch, taken });
        } else {
            drop(running);
            let text = "this server is connected to too many remote servers: try again later";
            let error = StanzaError::new(StanzaCondition::ResourceConstraint, text);
            failures::refuse_items(node, &batch.items, &error);
            let _ = taken.send(());
        }
    }
    async move { answer.await.is_ok() }
}

/// Starts the sender of `pair`, unless it runs or the node or its site has no space for it.
fn start(node: &Arc<NodeContext>, running: &mut HashMap<Pair, Running>, pair: &Pair) {
    if running.contains_key(pair) || running.len() >= node.config().federation.pairs_per_node {
        return;
    }
    let name = site_of(pair.remote().as_str()).to_owned();
    let site = Arc::clone(node.state::<Senders>().sites.lock().entry(name.clone()).or_default());
    if site.is_full(node) {
        return;
    }

    site.pairs.fetch_add(1, Ordering::Relaxed);
    let (mailbox, envelopes) = mpsc::channel(MAILBOX_BATCHES);
    let handle = Arc::new(SenderHandle { site: Arc::clone(&site), ..SenderHandle::default() });
    running.insert(pair.clone(), Running { mailbox, handle: Arc::clone(&handle) });
    node.metrics.servers.pairs.inc();

    let task_node = Arc::clone(node);
    let pair = pair.clone();
    threads::spawn(node, async move {
        let sending = Box::pin(sender::run(Arc::clone(&task_node), pair.clone(), envelopes, handle));
        // After a panic, the next stanza or sweep starts a new sender.
        let _ = catch_panic("s2s_sender", sending).await;

        let senders = task_node.state::<Senders>();
        let mut running = senders.running.lock();
        running.remove(&pair);
        if site.pairs.fetch_sub(1, Ordering::Relaxed) == 1 {
            senders.sites.lock().remove(&name);
        }
        drop(running);
        task_node.metrics.servers.pairs.dec();
        senders.ended.notify_waiters();
    });
}

/// The totals of all outboxes that have rows or a holder.
///
/// # Errors
/// The store cannot be read.
pub async fn list_outboxes(node: &NodeContext) -> Result<Vec<OutboxHead>, StorageError> {
    let mut heads: Vec<OutboxHead> = Vec::new();
    loop {
        let page =
            node.storage.ask(ListOutboxes { after: heads.last().map(|head| head.pair.clone()) }).await?;
        heads.extend(page.rows);
        if !page.more {
            return Ok(heads);
        }
    }
}

/// Takes up the outboxes of this node: at its start, when the placement changes, and at intervals. Never returns.
///
/// If federation is off, rows are left from before or come from a backup. Their senders get errors, because no stream is permitted.
pub async fn supervise(node: Arc<NodeContext>) {
    let interval = if node.config().federation.enabled { SWEEP_INTERVAL } else { DISABLED_SWEEP_INTERVAL };
    Job::new("outboxes", interval, Scope::Share).run(&node, async || sweep(&node).await).await;
}

async fn sweep(node: &Arc<NodeContext>) -> anyhow::Result<Next> {
    node.state::<Senders>().wake_all();
    if !shares::is_lister(node) {
        return Ok(Next::Interval);
    }

    let divided = shares::divide(node, list_outboxes(node).await?, |head| host_of(node, &head.pair));
    try_join_all(divided.into_iter().map(|(host, heads)| hand_out(node, host, heads))).await?;
    Ok(Next::Interval)
}

/// Some outboxes of a node, and the totals of all of them. Nodes of different releases exchange it: fields never change.
#[derive(Default, Serialize, Deserialize)]
pub struct OutboxShare {
    heads: Vec<OutboxHead>,
    rows: i64,
    fullest: f64,
}

/// An empty share is sent too, because it resets the metrics. If `host` fails, the next sweep tries again.
async fn hand_out(node: &Arc<NodeContext>, host: NodeId, mut heads: Vec<OutboxHead>) -> anyhow::Result<()> {
    let limits = sending::outbox_limits(node);
    let mut share = OutboxShare::default();
    for OutboxHead { usage, .. } in &heads {
        let by_rows = f64::from(usage.rows) / f64::from(limits.rows);
        share.fullest = share.fullest.max(by_rows).max(usage.bytes as f64 / limits.bytes as f64);
        share.rows += i64::from(usage.rows);
    }
    loop {
        share.heads = heads.split_off(heads.len().saturating_sub(OUTBOXES_PER_TASK));
        if host == node.node_id {
            resume_outboxes(node, &share);
        } else {
            shares::hand_out(node, host, ResumeOutboxes { share: wire::encode(&share)?.into() }).await;
        }
        if heads.is_empty() {
            return Ok(());
        }
    }
}

/// Executes [`ResumeOutboxes`].
pub fn resume_outboxes(node: &Arc<NodeContext>, share: &OutboxShare) {
    let senders = node.state::<Senders>();
    let is_own = |pair: &Pair| !senders.is_stopping() && host_of(node, pair) == node.node_id;
    for head in share.heads.iter().filter(|head| is_own(&head.pair)) {
        let mut running = senders.running.lock();
        start(node, &mut running, &head.pair);
        if let Some(sender) = running.get(&head.pair) {
            *sender.handle.found.lock() = head.last;
            sender.handle.wake.notify_one();
        }
    }
    node.metrics.servers.outbox_rows.set(share.rows);
    node.metrics.servers.outbox_usage.set(share.fullest);
}

/// Sends what can still be sent, closes the streams in order, and releases the outboxes, so that the next senders repeat nothing.
pub async fn stop(node: &NodeContext) {
    // After the timeout, the rows are still in the store.
    let _ = timeout(FLUSH_TIMEOUT, sending::flush(node)).await;
    let senders = node.state::<Senders>();
    senders.is_stopping.store(true, Ordering::SeqCst);
    senders.wake_all();
    if timeout(STOP_TIMEOUT, wait::until(&senders.ended, || senders.running.lock().is_empty())).await.is_err()
    {
        warn!("closing streams to remote servers timed out: their last messages may be sent twice");
    }
}
