//! The sessions of a node that have no connection: the memory that they may hold, and the notifications that wake their devices.

use std::collections::{BinaryHeap, HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use futures_util::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use tokio::task::coop::consume_budget;
use tokio::time::{Instant, sleep, sleep_until};
use tracing::warn;

use althing_cluster::node_id::NodeId;
use althing_cluster::routes::{BindIndex, NodeState};
use althing_cluster::task::WakeDevices;
use althing_proto::jid::FullJid;
use althing_storage::{StorageError, StreamRecord};

use super::handle::EndReason;
use super::pressure::Pressure;
use super::state::sleep::Schedule;
use super::stream::records;
use crate::core::context::NodeContext;
use crate::core::jobs::{Job, Next, Scope};
use crate::core::shares;
use crate::core::why::Reason;
use crate::session::disconnects::Device;

/// A node wakes one device in this time. Each then needs a TLS handshake and a login.
const WAKE_INTERVAL: Duration = Duration::from_millis(5);

/// Ended sessions whose registrations are read concurrently. On a busy node, one read takes longer than [`WAKE_INTERVAL`]. A module has
/// several times as many workers, so a slow store lowers the pace instead of filling the module's queue.
const CONCURRENT_WAKEUPS: usize = 16;

/// Interval between two checks of the memory.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Interval between two searches for ended sessions, while no node is lost.
const SWEEP_INTERVAL: Duration = Duration::from_mins(10);

/// After the loss of a node, the clients that were connected have this long to come back by themselves.
const SWEEP_DELAY: Duration = Duration::from_secs(3);

/// The pace of wake-up notifications and the memory state, for the node's sessions without a connection.
#[derive(Debug, Default)]
pub struct Sleepers {
    /// The time of the last waking, which can be in the future.
    last_wake: Mutex<Option<Instant>>,
    is_short_of_memory: AtomicBool,
    /// The sums of [`Pressure::held`] over the sessions.
    held_bytes: AtomicUsize,
    held_presence_bytes: AtomicUsize,
}

impl NodeContext {
    /// The pace of wake-up notifications and the memory state, for the node's sessions without a connection.
    pub fn sleepers(&self) -> &Sleepers {
        self.state()
    }
}

impl Sleepers {
    /// Whether the presence that waits for sleeping clients has used up `push.sleep_bytes`.
    pub(crate) fn is_short_of_memory(&self) -> bool {
        self.is_short_of_memory.load(Ordering::Relaxed)
    }

    /// The bytes that wait for sleeping clients, without presence.
    pub fn held_bytes(&self) -> usize {
        self.held_bytes.load(Ordering::Relaxed)
    }

    /// Records what a session holds for its client. Only the session calls this, at last with zeros.
    pub(super) fn set_held(&self, session: &Pressure, bytes: usize, presence_bytes: usize) {
        let (old_bytes, old_presence_bytes) = session.held();
        session.set_held(bytes, presence_bytes);
        // The additions wrap too, so a lower value is subtracted.
        self.held_bytes.fetch_add(bytes.wrapping_sub(old_bytes), Ordering::Relaxed);
        self.held_presence_bytes
            .fetch_add(presence_bytes.wrapping_sub(old_presence_bytes), Ordering::Relaxed);
    }

    fn next_turn(&self) -> Instant {
        let mut last = self.last_wake.lock();
        let now = Instant::now();
        let turn = last.map_or(now, |last| now.max(last + WAKE_INTERVAL));
        *last.insert(turn)
    }
}

/// Whether a module can wake the device of this session.
///
/// # Errors
/// The error of the store.
pub async fn can_wake(node: &Arc<NodeContext>, jid: &FullJid) -> Result<bool, StorageError> {
    let answers: Vec<_> = node.modules.modules().filter_map(|module| module.can_wake(node, jid)).collect();
    for answer in answers {
        if answer.await? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Wakes the device of this session when it is its turn.
pub async fn wake(node: Arc<NodeContext>, jid: FullJid) {
    sleep_until(node.sleepers().next_turn()).await;
    node.modules.modules().for_each(|module| module.wake(&node, &jid));
}

/// Keeps the sessions without a connection within `push.sleep_bytes`. From three quarters on, it wakes the devices of the largest.
/// Beyond the limit, it ends these sessions. Presence ends none: it only stops growing. Never returns.
pub async fn keep_budget(node: Arc<NodeContext>) {
    let mut woken = HashSet::<BindIndex>::new();
    loop {
        althing_cluster::tick::wait(CHECK_INTERVAL).await;
        let budget = node.config().push.sleep_bytes;
        let sleepers = node.sleepers();
        let wake_threshold = budget - budget / 4;
        let presence = sleepers.held_presence_bytes.load(Ordering::Relaxed);
        sleepers.is_short_of_memory.store(presence > budget, Ordering::Relaxed);
        if sleepers.held_bytes() <= wake_threshold {
            continue;
        }

        let woken_before = std::mem::take(&mut woken);
        let mut total = 0;
        let holders = node.sessions.filter_map(|session| {
            woken.extend(woken_before.get(&session.index).copied());
            let (bytes, _) = session.pressure().held();
            total += bytes;
            (bytes > 0).then_some((bytes, session.index))
        });
        let mut largest = BinaryHeap::from(holders.await);

        let mut ended = Vec::new();
        while total > wake_threshold
            && let Some((bytes, index)) = largest.pop()
        {
            consume_budget().await;
            let must_end = total > budget;
            total -= bytes;
            let Some(session) = node.sessions.get(index) else { continue };
            if woken.insert(session.index) {
                actix_rt::spawn(wake(Arc::clone(&node), session.jid.clone()));
            }
            if must_end {
                let device =
                    Device { jid: &session.jid, address: session.client().map(|client| client.address) };
                device.record(&node, Reason::SleepLimit, Some("push.sleep_bytes"));
                ended.push(async move { session.end(EndReason::ClientGone).await });
            }
        }

        if !ended.is_empty() {
            warn!(
                sessions = ended.len(),
                "ending disconnected sessions: their buffers exceed push.sleep_bytes"
            );
            // A session that is slow to end must not delay the next check.
            let _ = tokio::time::timeout(CHECK_INTERVAL, join_all(ended)).await;
        }
    }
}

/// Wakes the devices whose session has ended without them, for example in a crash, and deletes old records of streams. The first
/// node that is up lists them: at once, after each loss of a node, and at intervals. Never returns.
pub async fn wake_ended(node: Arc<NodeContext>) {
    let job = Job::new("ended_sessions", SWEEP_INTERVAL, Scope::OneNode);
    let mut woken = HashMap::new();
    job.run(&node, async || sweep(&node, &mut woken).await).await;
}

/// For the hash of each stream, the node that has woken its device, and that node's state at the time.
type Woken = HashMap<[u8; 32], (NodeId, Option<NodeState>)>;

async fn sweep(node: &Arc<NodeContext>, woken: &mut Woken) -> anyhow::Result<Next> {
    let mut losses = None;
    while losses.replace(node.routes.losses()) != losses {
        sleep(SWEEP_DELAY).await;
    }

    // A lost node may not have sent the notifications that it had queued.
    woken.retain(|_, (host, state)| node.routes.node_state(*host) == *state);
    // A record is found several times before it is deleted. Another node does not know these, and wakes their devices again.
    let mut found = Woken::new();
    let earlier: &Woken = woken;

    let wake_page = async |mut page: Vec<StreamRecord>| -> Result<(), StorageError> {
        page.retain(|it| Schedule::is_record_of_sleeper(&node.config(), it.seconds));
        page.retain(|record| node.routes.locate(&record.key.jid).is_none());
        found.extend(page.iter().filter_map(|record| earlier.get_key_value(&record.key.hash)));
        page.retain(|record| !earlier.contains_key(&record.key.hash));
        // Any node can wake any device, and equal shares finish together.
        let hosts = shares::workers(node);
        let parts = page.chunks(page.len().div_ceil(hosts.len()).max(1));
        for result in join_all(parts.zip(hosts).map(|(part, host)| hand_out(node, host, part))).await {
            found.extend(result?);
        }
        Ok(())
    };

    let swept = records::sweep(node, node.now(), || node.lease.holds(), wake_page).await;
    if swept.is_ok() {
        woken.clear();
    }
    woken.extend(found);
    Ok(swept.map(|()| Next::Interval)?)
}

/// Lets the node `to` wake the devices of these streams, or else does it here.
async fn hand_out(node: &Arc<NodeContext>, to: NodeId, part: &[StreamRecord]) -> Result<Woken, StorageError> {
    let task = WakeDevices { sessions: part.iter().map(|record| record.key.jid.clone()).collect() };
    let mut waker = (to, node.routes.node_state(to));
    if shares::hand_out(node, to, task.clone()).await.is_none() {
        waker = (node.node_id, node.routes.node_state(node.node_id));
        wake_devices(node, task).await?;
    }
    Ok(part.iter().map(|record| (record.key.hash, waker)).collect())
}

/// Executes [`WakeDevices`].
pub fn wake_devices(node: &Arc<NodeContext>, task: WakeDevices) -> BoxFuture<'_, Result<(), StorageError>> {
    let wake_absent = move |jid: FullJid| async move {
        if node.routes.locate(&jid).is_none() && can_wake(node, &jid).await? {
            wake(Arc::clone(node), jid).await;
        }
        Ok::<(), StorageError>(())
    };
    Box::pin(stream::iter(task.sessions).map(Ok).try_for_each_concurrent(CONCURRENT_WAKEUPS, wake_absent))
}
