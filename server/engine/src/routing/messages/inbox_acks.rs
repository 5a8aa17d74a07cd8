//! Acknowledgements of stored messages: when a client has received a message, it is removed from the pending messages.
//!
//! All acknowledgements that arrive within a short time are stored in one change, which shares the node's next commit.
//!
//! If an acknowledgement is dropped, or lost with the node, the message stays pending for a session that has ended, and is
//! delivered again.

use std::collections::{HashMap, VecDeque};
use std::hash::BuildHasher;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use tracing::warn;

use althing_base::metrics::Dropped;
use althing_base::runtime::wait;
use althing_cluster::delays::{self, Seam};
use althing_proto::jid::BareJid;
use althing_proto::stanza_id::StanzaId;
use althing_storage::{AcknowledgeAndSettle, DeviceId, InboxAck, MAX_PAGE, SessionAck};

use crate::core::context::NodeContext;
use crate::core::faults::{self, Fault};
use crate::core::shared_commits::hurry_when;
use crate::session::outbox::Acknowledger;

/// The maximum number of acknowledgements that wait. While the store does not answer, further ones are dropped.
const MAX_WAITING: usize = 65_536;

/// How long acknowledgements are collected for one change, unless a caller waits for them. Each chat with its receipt and
/// marker causes three, so a shorter time would keep a change waiting for a commit even on a lightly loaded node. A longer one
/// would deliver more messages again after a node failure.
const BATCH_DELAY: Duration = Duration::from_millis(500);

/// This many acknowledgements are written at once. Messages wait while the store applies a change, so it should be short.
const ENOUGH: usize = 16;

/// This many acknowledgements start a commit of their own, since their messages still count towards inbox quotas.
const MAX_UNHURRIED: usize = 128;

/// How many changes are submitted together. One alone would fall behind the messages with which it shares a busy store.
const CHANGES_AT_ONCE: usize = 8;

/// The number of attempts while the store is unavailable, and the pause between them.
const ATTEMPTS: u32 = 5;
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// How long the end of a session waits for its acknowledgements to be stored.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// The acknowledgements of one node that are not stored yet.
#[derive(Debug, Default)]
pub struct InboxAcks {
    state: Mutex<State>,
    /// Wakes the writer early: a commit is urgent, or there are [`ENOUGH`] acknowledgements.
    write_now: Notify,
    written: Notify,
}

/// The acknowledgements of an account, each with its sources.
type Unstored = foldhash::HashMap<(StanzaId, Option<DeviceId>), Vec<Source>>;

/// The origin of an acknowledgement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Source {
    /// The message is withdrawn, so no session is to send it.
    Server,
    /// The client whose resource has this hash. The account's other clients may still be owed the message (promise 19).
    Client(u64),
}

#[derive(Debug, Default)]
struct State {
    unstored: HashMap<BareJid, Unstored>,
    /// The number of acknowledgements in `unstored`.
    count: usize,
    /// Those that are to be written next.
    waiting: VecDeque<SessionAck>,
    /// Whether a caller waits, until all acknowledgements from before its call are taken.
    is_awaited: bool,
    /// Whether a writer is running. It checks `waiting` again before it ends.
    is_writing: bool,
}

impl InboxAcks {
    /// Queues the acknowledgement of a message.
    pub fn queue(node: &Arc<NodeContext>, ack: InboxAck) {
        Self::queue_from(node, SessionAck { message: ack, resource: None }, Source::Server);
    }

    fn queue_from(node: &Arc<NodeContext>, ack: SessionAck, source: Source) {
        let mut state = node.routing().acks.state.lock();
        if state.count >= MAX_WAITING {
            return node.metrics.dropped(Dropped::AcksFull);
        }
        let InboxAck { user, id, device } = &ack.message;
        let sources = state.unstored.entry(user.clone()).or_default().entry((*id, *device)).or_default();
        let is_first = sources.is_empty();
        if !sources.contains(&source) {
            sources.push(source);
        }
        if is_first {
            state.count += 1;
            state.push(node, ack);
        }
    }

    /// Waits until the acknowledgements of an account are stored. After a timeout, their messages may be
    /// delivered again.
    pub async fn flush(&self, user: &BareJid) {
        // Each check hurries the writer, because other sessions of the account may have added acknowledgements.
        let is_done = || {
            let mut state = self.state.lock();
            let is_unstored = state.unstored.contains_key(user);
            if is_unstored {
                state.is_awaited = true;
                self.write_now.notify_one();
            }
            !is_unstored
        };
        if !is_done() {
            let _in_time = timeout(FLUSH_TIMEOUT, wait::until(&self.written, is_done)).await;
        }
    }

    /// Starts writing the acknowledgements that are being collected.
    pub(crate) fn hurry(&self) {
        let mut state = self.state.lock();
        if !state.waiting.is_empty() {
            state.is_awaited = true;
            self.write_now.notify_one();
        }
    }

    /// The messages of an account that this device has acknowledged and that may still be in the store. An
    /// acknowledgement without a device counts for all devices.
    pub fn arrived(&self, user: &BareJid, device: Option<DeviceId>) -> Vec<StanzaId> {
        self.list(user, device, |_| true)
    }

    fn list(
        &self,
        user: &BareJid,
        device: Option<DeviceId>,
        is_selected: impl Fn(&Source) -> bool,
    ) -> Vec<StanzaId> {
        let state = self.state.lock();
        let acks = state.unstored.get(user).into_iter().flatten();
        acks.filter(|((_, by), sources)| (by.is_none() || *by == device) && sources.iter().any(&is_selected))
            .map(|((id, _), _)| *id)
            .collect()
    }

    /// Whether this message has [arrived](Self::arrived).
    pub(crate) fn is_acknowledged(&self, user: &BareJid, id: StanzaId, device: Option<DeviceId>) -> bool {
        let state = self.state.lock();
        state
            .unstored
            .get(user)
            .is_some_and(|acks| acks.contains_key(&(id, device)) || acks.contains_key(&(id, None)))
    }
}

impl Acknowledger {
    /// Records that the client has received a message and all earlier ones, so that its push service need not hear of them.
    pub(crate) fn mark_received_through(&self, id: StanzaId) {
        self.queue(id, Some(self.resource.clone()));
    }

    /// Records that the client has received a message.
    pub fn mark_received(&self, id: StanzaId) {
        self.queue(id, None);
    }

    /// The messages that may still be in the store, but that this client must not get again. Those that only the account's other
    /// clients have acknowledged are not among them.
    pub(crate) fn unstored(&self) -> Vec<StanzaId> {
        let sources = [Source::Server, self.source()];
        let is_own = |source: &Source| sources.contains(source) || faults::makes(Fault::AccountAcksCarried);
        self.node.routing().acks.list(&self.user, self.device, is_own)
    }

    fn queue(&self, id: StanzaId, resource: Option<String>) {
        let message = InboxAck { user: self.user.clone(), id, device: self.device };
        InboxAcks::queue_from(&self.node, SessionAck { message, resource }, self.source());
    }

    fn source(&self) -> Source {
        Source::Client(self.node.seen_keys.hash_one(&self.resource))
    }
}

impl State {
    fn is_urgent(&self) -> bool {
        self.is_awaited || self.count >= MAX_UNHURRIED
    }

    fn can_collect(&self) -> bool {
        !self.is_awaited && self.waiting.len() < ENOUGH
    }

    fn push(&mut self, node: &Arc<NodeContext>, ack: SessionAck) {
        self.waiting.push_back(ack);
        if !std::mem::replace(&mut self.is_writing, true) {
            node.spawn_critical("inbox_acks", node.begin_write().during(write(Arc::clone(node))));
        } else if self.waiting.len() == ENOUGH || self.count == MAX_UNHURRIED {
            node.routing().acks.write_now.notify_one();
        }
    }

    /// Takes the acknowledgements for the next changes, and says whether they are urgent. If there are none, the writer has to end.
    fn take_batch(&mut self) -> Option<(Vec<SessionAck>, bool)> {
        let count = self.waiting.len().min(MAX_PAGE * CHANGES_AT_ONCE);
        self.is_writing = count > 0;
        let is_urgent = self.is_urgent();
        self.is_awaited &= count < self.waiting.len();
        self.is_writing.then(|| (self.waiting.drain(..count).collect(), is_urgent))
    }

    /// Records that an acknowledgement was written.
    fn finish(&mut self, InboxAck { user, id, device }: &InboxAck) {
        let Some(acks) = self.unstored.get_mut(user) else { return };
        self.count -= usize::from(acks.remove(&(*id, *device)).is_some());
        if acks.is_empty() {
            self.unstored.remove(user);
        }
    }
}

/// Writes until no acknowledgement waits. During each write, the next ones are collected.
async fn write(node: Arc<NodeContext>) {
    let acks = &node.routing().acks;
    loop {
        if acks.state.lock().can_collect() {
            let _is_early = timeout(BATCH_DELAY, acks.write_now.notified()).await;
        }

        // This batch serves all notifications so far. A leftover one would cut the next wait short.
        let _is_called = acks.write_now.notified().now_or_never();
        let Some((batch, is_urgent)) = acks.state.lock().take_batch() else { return };
        delays::pause(Seam::Acknowledgements).await;

        let writes = join_all(batch.chunks(MAX_PAGE).map(|change| write_batch(&node, change, is_urgent)));
        let unknown = match is_urgent {
            true => writes.await,
            false => hurry_when(&node.storage, writes, until_urgent(acks)).await,
        };

        let known = batch.len().saturating_sub(unknown.into_iter().sum());
        node.metrics.stored_messages.add_received(known as u64);
        let mut state = acks.state.lock();
        for ack in &batch {
            state.finish(&ack.message);
        }
        acks.written.notify_waiters();
    }
}

async fn until_urgent(acks: &InboxAcks) {
    while !acks.state.lock().is_urgent() {
        acks.write_now.notified().await;
    }
}

/// Writes acknowledgements to the store. Returns the number of those whose messages all owners have deleted already.
async fn write_batch(node: &NodeContext, batch: &[SessionAck], is_urgent: bool) -> usize {
    for attempt in 1..=ATTEMPTS {
        // Repeating this change does no harm.
        let change = AcknowledgeAndSettle { acks: batch.to_vec() };
        let written =
            if is_urgent { node.storage.run(change).await } else { node.storage.run_unhurried(change).await };
        match written {
            Ok(unknown) => return unknown.len(),
            Err(error) if error.is_transient() && attempt < ATTEMPTS => sleep(RETRY_DELAY).await,
            Err(error) => {
                warn!(
                    %error, messages = batch.len(),
                    "cannot store acknowledgements: delivered messages may be delivered again"
                );
                break;
            }
        }
    }
    0
}

#[cfg(test)]
mod tests {
    use super::*;

    /// R23: if one device acknowledges a message, the other devices of the account must still get it.
    #[tokio::test]
    async fn r23_what_arrives_early_at_one_device_still_comes_to_another() {
        let node = Arc::new(crate::testing::context());
        let user = BareJid::new("b@localhost").unwrap();
        node.has_account(&user).await;
        let [phone, desk] = [1, 2].map(|device| Some(DeviceId(device)));
        let [early, refused] = [7, 8].map(|byte| StanzaId::from_bytes([byte; 16]));
        InboxAcks::queue(&node, InboxAck { user: user.clone(), id: early, device: phone });
        InboxAcks::queue(&node, InboxAck { user: user.clone(), id: refused, device: None });
        let acks = &node.routing().acks;
        assert_eq!(acks.arrived(&user, phone).len(), 2);
        assert_eq!(acks.arrived(&user, desk), [refused], "that one is for nobody");
        let known = [(early, phone), (early, desk), (refused, desk)];
        assert_eq!(known.map(|(id, at)| acks.is_acknowledged(&user, id, at)), [true, false, true]);
        InboxAcks::queue(&node, InboxAck { user: user.clone(), id: early, device: desk });
        assert_eq!(acks.arrived(&user, desk).len(), 2);
    }

    #[tokio::test]
    async fn a_moving_session_skips_only_what_its_own_client_has_acknowledged() {
        let node = Arc::new(crate::testing::context());
        let user = BareJid::new("b@localhost").unwrap();
        let [phone, desk] = ["phone", "desk"].map(|resource| Acknowledger {
            node: Arc::clone(&node),
            user: user.clone(),
            device: None,
            resource: resource.to_owned(),
        });
        let id = StanzaId::from_bytes([7; 16]);
        phone.mark_received_through(id);
        assert_eq!((phone.unstored(), desk.unstored()), (vec![id], vec![]));
        desk.mark_received(id);
        assert_eq!(desk.unstored(), [id]);
    }
}
