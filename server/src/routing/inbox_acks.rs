//! Acknowledgements of stored messages: when a client has received a message, it is removed from the pending messages.
//!
//! All acknowledgements that arrive within a short time are stored in one change. The store may not know a message yet when its
//! acknowledgement arrives, because nodes of older releases deliver before the commit. The acknowledgement is then repeated a
//! little later.
//!
//! If an acknowledgement is dropped, or lost with the node, the message stays pending for a session that has ended, and is
//! delivered again.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use foldhash::HashSet;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::time::timeout;
use tracing::{debug, warn};

use althing_proto::jid::BareJid;
use althing_proto::stanza_id::StanzaId;

use crate::core::context::NodeContext;
use crate::metrics::Dropped;
use crate::storage::{AcknowledgeEarlyMessages, DeviceId, MAX_PAGE, Settle, StorageError};

/// The maximum number of acknowledgements that wait. While the store does not answer, further ones are dropped.
const MAX_WAITING: usize = 65_536;

/// How long acknowledgements are collected for one change, unless a caller waits for them.
const GATHER: Duration = Duration::from_millis(50);

/// The number of attempts while the store is unavailable, and the pause between them.
const ATTEMPTS: u32 = 5;
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The pauses before an acknowledgement is repeated because the store does not know the message. Together they are as long as a
/// node may try to store a message. After that, the message was never stored.
const UNKNOWN_MESSAGE_RETRY_DELAYS: [Duration; 12] = {
    let mut again = [Duration::from_secs(4); 12];
    again[0] = Duration::from_millis(100);
    again[1] = Duration::from_millis(500);
    again[2] = Duration::from_secs(1);
    again[3] = Duration::from_secs(2);
    again
};

/// How long the end of a session waits for its acknowledgements to be stored.
const PATIENCE: Duration = Duration::from_secs(2);

/// The acknowledgements of one node that are not stored yet.
#[derive(Debug, Default)]
pub struct InboxAcks {
    state: Mutex<State>,
    /// Wakes the writer early: a caller waits, or there are enough acknowledgements for a full change.
    hurry: Notify,
}

#[derive(Debug, Default)]
struct State {
    waiting: VecDeque<PendingAck>,
    /// Whether a writer is running. It checks `waiting` again before it ends.
    writing: bool,
    /// The number of unfinished acknowledgements of each account. If the store does not know a message, its acknowledgement
    /// counts as finished after the second attempt.
    open: HashMap<BareJid, usize>,
    /// The callers that wait until all acknowledgements of an account are finished.
    watchers: Vec<(BareJid, oneshot::Sender<()>)>,
    /// The number of acknowledgements that wait to be repeated.
    resting: usize,
    /// The acknowledged messages that may still be in the store, or may be stored later, by account.
    arrived: HashMap<BareJid, HashSet<(StanzaId, Option<DeviceId>)>>,
}

#[derive(Debug, Clone)]
struct PendingAck {
    settle: Settle,
    /// The number of earlier attempts.
    attempts: usize,
}

impl InboxAcks {
    /// Queues the acknowledgement of a message.
    pub fn queue(node: &Arc<NodeContext>, settle: Settle) {
        Self::add(node, PendingAck { settle, attempts: 0 });
    }

    fn add(node: &Arc<NodeContext>, ack: PendingAck) {
        let settles = &node.waiting().acks;
        let (begin, is_full) = {
            let mut state = settles.state.lock();
            if state.waiting.len() + state.resting >= MAX_WAITING {
                node.metrics.dropped(Dropped::SettlesFull);
                state.forget(&ack.settle);
                if ack.attempts == 1 {
                    state.done(&ack.settle.user);
                }
                return;
            }
            if ack.attempts == 0 {
                let Settle { user, id, device } = &ack.settle;
                state.arrived.entry(user.clone()).or_default().insert((*id, *device));
                *state.open.entry(ack.settle.user.clone()).or_default() += 1;
            }
            state.waiting.push_back(ack);
            (!std::mem::replace(&mut state.writing, true), state.waiting.len() == MAX_PAGE)
        };
        if begin {
            node.runtime.spawn(write(Arc::clone(node)));
        } else if is_full {
            settles.hurry.notify_one();
        }
    }

    /// Waits until the queued acknowledgements of an account are stored, or until a timeout.
    pub async fn flush(&self, user: &BareJid) {
        let done = {
            let mut state = self.state.lock();
            if !state.open.contains_key(user) {
                return;
            }
            let (watcher, done) = oneshot::channel();
            state.watchers.push((user.clone(), watcher));
            done
        };
        self.hurry.notify_one();
        // After a timeout, or without a writer, the messages are delivered again.
        let _ = timeout(PATIENCE, done).await;
    }

    /// The messages of an account that this device has acknowledged and that may still be in the store, or may be stored later.
    #[must_use]
    pub fn arrived(&self, user: &BareJid, device: Option<DeviceId>) -> Vec<StanzaId> {
        let state = self.state.lock();
        let of_device = |(id, at): &(StanzaId, Option<DeviceId>)| is_at(*at, device).then_some(*id);
        state.arrived.get(user).into_iter().flatten().filter_map(of_device).collect()
    }

    /// Whether this message is one of them.
    #[must_use]
    pub fn has_arrived(&self, user: &BareJid, id: StanzaId, device: Option<DeviceId>) -> bool {
        let state = self.state.lock();
        state.arrived.get(user).is_some_and(|ids| ids.contains(&(id, device)) || ids.contains(&(id, None)))
    }

    /// Waits until the collected acknowledgements have to be written.
    async fn gathered(&self) {
        let is_due = {
            let state = self.state.lock();
            state.waiting.len() >= MAX_PAGE || !state.watchers.is_empty()
        };
        if !is_due {
            // After the timeout, all that were collected are written.
            let _ = timeout(GATHER, self.hurry.notified()).await;
        }
    }

    /// Takes the acknowledgements for the next change.
    fn take(&self) -> Option<Vec<PendingAck>> {
        let mut state = self.state.lock();
        let count = state.waiting.len().min(MAX_PAGE);
        state.writing = count > 0;
        (count > 0).then(|| state.waiting.drain(..count).collect())
    }
}

/// Whether a message that was acknowledged by the device `at` counts as received by `device`. Without `at`, it does for all
/// devices.
fn is_at(at: Option<DeviceId>, device: Option<DeviceId>) -> bool {
    at.is_none() || at == device
}

impl State {
    /// Forgets an acknowledged message: it is no longer in the store, or its acknowledgement is not repeated any more.
    fn forget(&mut self, Settle { user, id, device }: &Settle) {
        if let Some(ids) = self.arrived.get_mut(user) {
            ids.remove(&(*id, *device));
            if ids.is_empty() {
                self.arrived.remove(user);
            }
        }
    }

    fn done(&mut self, user: &BareJid) {
        let Some(count) = self.open.get_mut(user) else { return };
        *count -= 1;
        if *count > 0 {
            return;
        }
        self.open.remove(user);
        for (_, watcher) in self.watchers.extract_if(.., |(wanted, _)| wanted == user) {
            // The caller may have stopped waiting.
            let _ = watcher.send(());
        }
    }
}

/// Writes until no acknowledgement waits. During each write, the next ones are collected.
async fn write(node: Arc<NodeContext>) {
    loop {
        node.waiting().acks.gathered().await;
        let Some(mut acks) = node.waiting().acks.take() else { return };
        let unknown = write_acks(&node, &acks).await;
        let mut again = Vec::new();
        for index in unknown.into_iter().rev() {
            if let Some(index) = usize::try_from(index).ok().filter(|index| *index < acks.len()) {
                again.push(acks.swap_remove(index));
            }
        }
        node.metrics.keeping.settled(acks.len() as u64);
        {
            let mut state = node.waiting().acks.state.lock();
            for ack in acks
                .iter()
                .chain(again.iter().filter(|ack| ack.attempts >= UNKNOWN_MESSAGE_RETRY_DELAYS.len()))
            {
                state.forget(&ack.settle);
            }
            let known = acks.iter().filter(|ack| ack.attempts < 2);
            // After the second attempt, callers no longer wait for it, but it is still repeated.
            for ack in known.chain(again.iter().filter(|ack| ack.attempts == 1)) {
                state.done(&ack.settle.user);
            }
        }
        retry_unknown(&node, again);
    }
}

/// Writes acknowledgements to the store. Returns the positions of those whose messages the store does not know.
async fn write_acks(node: &NodeContext, acks: &[PendingAck]) -> Vec<u32> {
    let settles: Vec<Settle> = acks.iter().map(|ack| ack.settle.clone()).collect();
    for attempt in 1..=ATTEMPTS {
        // Repeating this change does no harm.
        match node.storage.run(AcknowledgeEarlyMessages { messages: settles.clone() }).await {
            Ok(unknown) => return unknown,
            Err(StorageError::Busy | StorageError::Unavailable { .. } | StorageError::Unknown)
                if attempt < ATTEMPTS =>
            {
                tokio::time::sleep(RETRY_DELAY).await;
            }
            Err(error) => {
                warn!(%error, messages = acks.len(), "messages that have arrived will be delivered once more");
                break;
            }
        }
    }
    Vec::new()
}

/// Queues acknowledgements again after a pause, because the store does not know their messages yet.
fn retry_unknown(node: &Arc<NodeContext>, mut acks: Vec<PendingAck>) {
    while let Some(attempts) = acks.first().map(|ack| ack.attempts) {
        let those: Vec<_> = acks.extract_if(.., |ack| ack.attempts == attempts).collect();
        let Some(delay) = UNKNOWN_MESSAGE_RETRY_DELAYS.get(attempts).copied() else {
            debug!(messages = those.len(), "messages that have arrived are not in the store");
            continue;
        };
        node.waiting().acks.state.lock().resting += those.len();
        let node = Arc::clone(node);
        let runtime = node.runtime.clone();
        runtime.spawn(async move {
            tokio::time::sleep(delay).await;
            node.waiting().acks.state.lock().resting -= those.len();
            for ack in those.into_iter().rev() {
                InboxAcks::add(&node, PendingAck { attempts: attempts + 1, ..ack });
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::{
        ArchiveDefault, DeliverySession, GetInboxSummary, InboxDelivery, InboxQuota, MessageOwner,
        StoreMessage,
    };

    /// R23: if one device acknowledges a message before it is stored, the other devices of the account must still get it.
    #[tokio::test]
    async fn r23_what_arrives_early_at_one_device_still_comes_to_another() {
        let node = Arc::new(NodeContext::for_tests());
        let user = BareJid::new("b@localhost").unwrap();
        node.has_account(&user).await;
        let [phone, desk] = [1, 2].map(|device| Some(DeviceId(device)));
        let [early, refused] = [7, 8].map(|byte| StanzaId::from_bytes([byte; 16]));
        InboxAcks::queue(&node, Settle { user: user.clone(), id: early, device: phone });
        InboxAcks::queue(&node, Settle { user: user.clone(), id: refused, device: None });
        let settles = &node.waiting().acks;
        assert_eq!(settles.arrived(&user, phone).len(), 2);
        assert_eq!(settles.arrived(&user, desk), [refused], "that one is for nobody");
        let known = [(early, phone), (early, desk), (refused, desk)];
        assert_eq!(known.map(|(id, at)| settles.has_arrived(&user, id, at)), [true, false, true]);
        InboxAcks::queue(&node, Settle { user: user.clone(), id: early, device: desk });
        assert_eq!(settles.arrived(&user, desk).len(), 2);
    }

    /// A message may be acknowledged before it is stored, because nodes of older releases deliver before the commit.
    #[tokio::test]
    async fn what_arrives_before_it_is_kept_is_settled_all_the_same() {
        let node = Arc::new(NodeContext::for_tests());
        let user = BareJid::new("b@localhost").unwrap();
        node.has_account(&user).await;
        let id = StanzaId::from_bytes([7; 16]);
        InboxAcks::queue(&node, Settle { user: user.clone(), id, device: None });
        // A session that moves to another node takes this list along, although the store does not know the message yet.
        assert_eq!(node.waiting().acks.arrived(&user, None), [id]);
        let flushed = node.waiting().acks.flush(&user);
        let kept = async {
            // Wait for the first attempt, at which the store does not know the message.
            while !node.waiting().acks.state.lock().waiting.is_empty() {
                tokio::task::yield_now().await;
            }
            let inbox = InboxDelivery {
                takers: vec![DeliverySession { bind: althing_cluster::routes::BindIndex(1), device: None }],
                expires: node.now().after(RETRY_DELAY),
                quota: InboxQuota { messages: 9, bytes: 99 },
                each_device: false,
            };
            let owner = MessageOwner {
                owner: user.clone(),
                peer: user.clone().into(),
                outgoing: false,
                archive: Some(ArchiveDefault::Never),
                inbox: Some(inbox),
            };
            let xml = bytes::Bytes::from_static(b"<message/>");
            node.storage
                .store_message(StoreMessage { name: None, id, stamp: node.now(), xml, owners: vec![owner] })
                .await
                .unwrap();
            assert_eq!(node.storage.ask(GetInboxSummary { user: user.clone() }).await.unwrap().messages, 1);
        };
        tokio::join!(flushed, kept);
        assert!(!node.waiting().acks.has_arrived(&user, id, None), "nobody has to know it any more");
        assert_eq!(node.storage.ask(GetInboxSummary { user: user.clone() }).await.unwrap().messages, 0);
    }
}
