//! The records of this node's streams in the store (XEP-0198 §5). They say how many stanzas of a client are handled if the node
//! fails.
//!
//! The record of a stream is created before any message of the stream is committed. The number of handled stanzas is written
//! together with messages (`AckGuard::assign_position`). For other stanzas and for the ends of streams, the changes are collected
//! and written in the background.
//!
//! The server acknowledges no more than is written, so an `<r/>` behind a stanza that is not stored forces a write. Phones send one
//! behind each chat state, which would double the commits of a chat. On a busy node, that write therefore
//! [shares the next commit](crate::core::shared_commits). It is immediate for a client that asks often, and for a resumption.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::task::unconstrained;
use tokio::time::timeout;
use tracing::{debug, warn};

use althing_base::config::Durability;
use althing_cluster::routes::BindIndex;
use althing_proto::jid::FullJid;
use althing_proto::stream::management::Count;
use althing_proto::time::Timestamp;
use althing_storage::{
    ChangeStreams, GetStream, Handled, ListStreams, MAX_CHANGES, MakeStreamSecret, StorageError,
    StreamChange, StreamKey, StreamRecord,
};

use super::acknowledgements::{ReceivedStanzas, RecordWriter};
use crate::core::context::NodeContext;
use crate::core::shared_commits::hurry_when;
use crate::core::timers::scaled;

/// Maximum delay until the number of handled stanzas is written if the stream stores no message.
const WRITE_INTERVAL: Duration = Duration::from_secs(5);

/// Delay before the creation of a record is tried again.
const CREATE_RETRY_DELAY: Duration = Duration::from_millis(250);

/// Maximum number of changes that wait to be written. Beyond it, the ends of streams are not recorded, and [`sweep`] removes
/// their records later.
const MAX_WAITING: usize = 65_536;

/// Maximum number of counts that wait for a commit, each in a change of its own. Additional ones are written in batches, so that they
/// cannot fill the queue of a slow store.
const MAX_DEFERRED: usize = 32;

/// How long the end of a session waits until its record is written.
const END_WRITE_TIMEOUT: Duration = Duration::from_millis(250);

/// How long a stopping node waits until all changes are written.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(3);

/// Delay after a failed write, while the node stops and otherwise.
const WRITE_RETRY_DELAYS: (Duration, Duration) = (Duration::from_millis(100), Duration::from_millis(500));

/// How long a client waits for the number of handled stanzas of a lost stream. This is as long as the store may take, because
/// without the number the client would send too much again.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// The changes that this node has not written yet.
#[derive(Debug, Default)]
pub struct Records {
    state: Mutex<State>,
    /// Wakes the background task when a client waits for a write.
    hurry: Arc<Notify>,
}

/// The changes that are written in one command.
struct Batch {
    changes: Vec<StreamChange>,
    /// The streams of all changes after the first `others`, each with the number that is written.
    counts: Vec<(Weak<ReceivedStanzas>, Count)>,
    others: usize,
}

#[derive(Debug, Default)]
struct State {
    /// Changes in the order in which they happened.
    changes: Vec<StreamChange>,
    /// Streams with more handled stanzas than the store has recorded.
    unrecorded: VecDeque<Weak<ReceivedStanzas>>,
    /// Whether the background task is running.
    is_writing: bool,
    /// The number of deferred writes that have not ended.
    deferred: usize,
}

impl ReceivedStanzas {
    /// Creates the record of the stream in the store, with the number of stanzas that are handled so far. If the durability of
    /// this account's host is `commit`, the server then acknowledges no more than the record contains.
    pub fn record(self: &Arc<Self>, node: &Arc<NodeContext>, key: StreamKey, bind: BindIndex, seconds: u64) {
        let durable = node.config().messages.durability_for(&key.jid.to_bare()) == Durability::Commit;
        let handled = self.begin_record(Arc::<NodeContext>::downgrade(node), key.clone(), bind, durable);
        Records::began(node, self, StreamRecord { key, bind, handled, seconds });
    }
}

impl RecordWriter for NodeContext {
    fn queue_count(self: Arc<Self>, received: &Arc<ReceivedStanzas>) {
        let mut state = self.records.state.lock();
        state.unrecorded.push_back(Arc::downgrade(received));
        state.start_writing(&self);
    }

    fn write_now(&self) {
        self.records.hurry();
    }

    fn defer_write(self: Arc<Self>, received: &Arc<ReceivedStanzas>) -> bool {
        if self.routing().deferrable.admit() {
            return false;
        }

        let mut state = self.records.state.lock();
        if state.deferred >= MAX_DEFERRED {
            return false;
        }
        let Some(handled) = received.begin_deferred_write() else { return false };
        state.deferred += 1;
        drop(state);

        let write = write_deferred(Arc::clone(&self), Arc::clone(received), handled);
        self.spawn_critical("stream_records", self.begin_write().during(write));
        true
    }
}

/// Writes the count of one stream with the node's next commit. After a failure, the background task takes over.
async fn write_deferred(node: Arc<NodeContext>, received: Arc<ReceivedStanzas>, handled: Handled) {
    let number = handled.number;
    let write = node.storage.run_unhurried(ChangeStreams { changes: vec![StreamChange::Handled(handled)] });
    let result = hurry_when(&node.storage, write, received.count_needed()).await;

    node.records.state.lock().deferred -= 1;
    received.end_write(number, result.is_ok());
}

impl Records {
    /// Creates the record of a stream that begins or continues on this node. The messages of the stream wait for it.
    pub fn began(node: &Arc<NodeContext>, received: &Arc<ReceivedStanzas>, record: StreamRecord) {
        submit(node, create_with_retries(Arc::downgrade(node), Arc::downgrade(received), record));
    }

    /// Records that a stream was closed in order, or how many stanzas were handled when its session ended. The returned future is
    /// complete when this is written, or after a short timeout. The caller does not have to wait for it.
    pub fn ended(node: &Arc<NodeContext>, change: StreamChange) -> BoxFuture<'static, ()> {
        if !*node.stopping.borrow() {
            let storage = node.storage.clone();
            let jid = change.key().jid.clone();
            let (done, written) = oneshot::channel::<()>();
            submit(node, async move {
                if let Err(error) = storage.run(ChangeStreams { changes: vec![change] }).await {
                    warn!(%jid, %error, "cannot store a stream's end: the client may resend stanzas");
                }
                drop(done);
            });
            return Box::pin(async move {
                // After the timeout, the write continues without the caller.
                let _ = timeout(scaled(END_WRITE_TIMEOUT), written).await;
            });
        }

        // A stopping node writes these changes in full batches.
        let mut state = node.records.state.lock();
        if state.changes.len() < MAX_WAITING {
            state.changes.push(change);
        }
        if state.changes.len() >= MAX_CHANGES {
            node.write_now();
        }
        state.start_writing(node);
        Box::pin(std::future::ready(()))
    }

    /// Starts the next write at once.
    pub(crate) fn hurry(&self) {
        self.hurry.notify_one();
    }

    fn take(&self) -> Batch {
        let mut state = self.state.lock();
        let others = state.changes.len().min(MAX_CHANGES);
        let mut changes: Vec<_> = state.changes.drain(..others).collect();
        let mut counts = Vec::new();
        while changes.len() < MAX_CHANGES
            && let Some(weak) = state.unrecorded.pop_front()
        {
            if let Some(handled) = weak.upgrade().and_then(|received| received.begin_write()) {
                counts.push((weak, handled.number));
                changes.push(StreamChange::Handled(handled));
            }
        }
        Batch { changes, counts, others }
    }

    /// Writes all changes.
    ///
    /// # Errors
    /// The error of the store. The changes are then written the next time. Writing them twice has no further effect.
    pub async fn flush(&self, node: &NodeContext) -> Result<(), StorageError> {
        loop {
            let Batch { changes, counts, others } = self.take();
            if changes.is_empty() {
                return Ok(());
            }
            let others: Vec<_> = changes.iter().take(others).cloned().collect();
            let result = node.storage.run(ChangeStreams { changes }).await;
            if result.is_err() {
                let mut state = self.state.lock();
                let room = MAX_WAITING.saturating_sub(state.changes.len());
                state.changes.splice(..0, others.into_iter().take(room));
            }
            for (received, number) in counts {
                if let Some(received) = received.upgrade() {
                    received.end_write(number, result.is_ok());
                }
            }
            result?;
        }
    }

    /// The node stops: writes the remaining changes, if the store answers in time.
    pub async fn close(&self, node: &NodeContext) {
        let flushed = async {
            while self.flush(node).await.is_err() {
                tokio::time::sleep(WRITE_RETRY_DELAYS.0).await;
            }
        };
        if timeout(SHUTDOWN_TIMEOUT, flushed).await.is_err() {
            warn!("cannot store stream positions before shutdown: clients may resend some stanzas");
        }
    }
}

/// Runs a write in the background. Its first poll, here, submits it to the store before any later change of the stream.
fn submit(node: &NodeContext, write: impl Future<Output = ()> + Send + 'static) {
    // The write and its timers use the node's runtime, because they must continue if this thread ends.
    let _entered = node.runtime.enter();
    let mut write = Box::pin(unconstrained(write));
    if (&mut write).now_or_never().is_none() {
        node.runtime.spawn(node.begin_write().during(write));
    }
}

/// Creates a record and repeats this until it succeeds, as long as the stream exists. Without the record, the number of handled
/// stanzas would be unknown after a failure of the node. So nothing more is acknowledged before the record exists, unless the
/// error is permanent.
async fn create_with_retries(
    node: Weak<NodeContext>,
    received: Weak<ReceivedStanzas>,
    mut record: StreamRecord,
) {
    let Some((storage, lease)) = node.upgrade().map(|node| (node.storage.clone(), node.lease.clone())) else {
        return;
    };

    loop {
        let result = tokio::select! {
            biased;
            // Withdraws the change. When the node returns, it would replace the record of the client's next stream.
            () = lease.lost() => Err(StorageError::Unknown),
            result = storage.run(ChangeStreams { changes: vec![StreamChange::Began(record.clone())] }) => result,
        };
        let Some(received) = received.upgrade() else { return };
        let Err(error) = result else { return received.record_stored(record.handled) };

        warn!(
            jid = %record.key.jid, %error,
            "cannot store a new stream's state: acknowledgements to the client may be delayed"
        );
        if !error.is_transient() {
            return received.record_missing();
        }

        tokio::time::sleep(CREATE_RETRY_DELAY).await;
        let route = node.upgrade().and_then(|node| node.routes.locate(&record.key.jid));
        if route.is_none_or(|route| route.index != record.bind) || !lease.serving().await {
            // The session has ended, or the node has lost its lease.
            return;
        }
        record.handled = received.handled();
    }
}

impl State {
    fn start_writing(&mut self, node: &Arc<NodeContext>) {
        if !std::mem::replace(&mut self.is_writing, true) {
            node.spawn_critical(
                "stream_records",
                node.begin_write()
                    .during(write_periodically(Arc::downgrade(node), Arc::clone(&node.records.hurry))),
            );
        }
    }
}

/// The background task: writes the changes periodically, or at once if a client waits, until none are left.
async fn write_periodically(node: Weak<NodeContext>, hurry: Arc<Notify>) {
    loop {
        // Both the timeout and the notification start a write.
        let _ = timeout(WRITE_INTERVAL, hurry.notified()).await;
        let mut is_known = false;
        loop {
            let Some(node) = node.upgrade() else { return };
            let Err(error) = node.records.flush(&node).await else { break };
            if !std::mem::replace(&mut is_known, true) {
                warn!(%error, "cannot store stream positions: acknowledgements are delayed; retrying");
            }
            drop(node);
            tokio::time::sleep(WRITE_RETRY_DELAYS.1).await;
        }
        let Some(node) = node.upgrade() else { return };
        let mut state = node.records.state.lock();
        if state.changes.is_empty() && state.unrecorded.is_empty() {
            state.is_writing = false;
            return;
        }
    }
}

/// Closes a stream whose session no longer exists, and returns the number of handled stanzas if there is a record. The client
/// gets this number and sends the rest on another stream, so from now on no node can store a message of the old one.
///
/// # Errors
/// The store did not answer, so the number is unknown.
pub async fn close(
    node: &NodeContext,
    jid: &FullJid,
    hash: &[u8; 32],
) -> Result<Option<Count>, StorageError> {
    let storage = &node.storage;
    let closed = async {
        storage.run(ChangeStreams { changes: vec![StreamChange::Closed(key(jid, *hash))] }).await?;
        storage.ask(GetStream { jid: jid.clone() }).await
    };
    match timeout(CLOSE_TIMEOUT, closed).await {
        Ok(Ok(record)) => {
            let record = record.filter(|record| record.key.hash == *hash);
            Ok(record.map(|record| record.handled))
        }
        Ok(Err(error)) => {
            debug!(%jid, %error, "cannot read a stream's count of handled stanzas");
            Err(error)
        }
        Err(_) => Err(StorageError::Unavailable { why: "it is not responding".to_owned() }),
    }
}

/// Marks the records of streams whose sessions no longer exist, and removes those that have been marked for long enough.
/// `may_continue` returns whether this node is still responsible for the task. `visit` first gets each page of these records.
///
/// # Errors
/// The error of the store, or of `visit`.
pub async fn sweep(
    node: &NodeContext,
    now: Timestamp,
    may_continue: impl Fn() -> bool,
    mut visit: impl AsyncFnMut(Vec<StreamRecord>) -> Result<(), StorageError>,
) -> Result<(), StorageError> {
    let mut after: Option<FullJid> = None;
    while may_continue() {
        let page = node.storage.ask(ListStreams { after: after.clone(), limit: u32::MAX }).await?;
        let Some(last) = page.last() else { break };
        after = Some(last.key.jid.clone());

        let is_gone = |record: &StreamRecord| {
            node.routes.locate(&record.key.jid).is_none_or(|route| route.index != record.bind)
        };
        if !page.iter().any(is_gone) {
            continue;
        }

        // The record may belong to a bind that is not in this node's route table yet.
        if let Err(error) = node.routes.barrier().await {
            return Err(StorageError::Unavailable { why: error.to_string() });
        }
        let gone: Vec<StreamRecord> = page.into_iter().filter(is_gone).collect();
        if !gone.is_empty() {
            let changes = gone.iter().map(|it| StreamChange::GoneOf(it.key.clone(), it.bind, now)).collect();
            visit(gone).await?;
            node.storage.run(ChangeStreams { changes }).await?;
        }
    }
    Ok(())
}

/// Reads the secret from which the ids of messages on resumable streams are derived. The first node of a cluster creates it.
/// Until the secret is known, ids are random.
pub async fn learn_secret(node: Arc<NodeContext>) {
    loop {
        if let Some(candidate) = node.random()
            && let Ok(secret) = node.storage.run(MakeStreamSecret(candidate)).await
        {
            node.stream_secret.get_or_init(|| secret);
            return;
        }
        tokio::time::sleep(WRITE_INTERVAL).await;
    }
}

/// The key of a stream in the store.
pub fn key(jid: &FullJid, hash: [u8; 32]) -> StreamKey {
    StreamKey { jid: jid.clone(), hash }
}
