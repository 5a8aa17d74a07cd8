//! The messages that a node is storing: their maximum number, and the order of each sender's messages.

use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::Instant;

use althing_base::runtime::wait;
use althing_proto::jid::{BareJid, Jid};

/// A message that reaches the store this soon after one of its sender was given up has waited behind that one.
const BURST_GAP: Duration = Duration::from_secs(1);

/// How long that is remembered. No attempt to store a message takes longer.
const GIVEN_UP_RETENTION: Duration = Duration::from_mins(1);

/// The messages of this node that are being stored, or whose notifications are unanswered. [`StorePermits`] and the links limit
/// their number.
#[derive(Debug, Default)]
pub struct InFlight {
    /// The number of senders, so that the common case takes no lock.
    count: AtomicUsize,
    senders: Mutex<HashMap<Option<Jid>, Sender>>,
    changed: Notify,
    /// The number of messages that may be in the store without their receivers knowing.
    unannounced: AtomicUsize,
    /// When the last message of each sender was given up because the store was unavailable.
    given_up: Mutex<HashMap<Option<Jid>, Instant>>,
}

/// The messages of one sender.
#[derive(Debug, Default)]
struct Sender {
    /// The receiver of each message, by sequence number.
    messages: BTreeMap<u64, Option<BareJid>>,
    last_number: u64,
    /// The latest message that was committed.
    last_committed: Option<u64>,
    /// Whether a message is being retried: new ones wait for it.
    is_retrying: bool,
    /// Dropping it starts the commit that a receipt is waiting for.
    deferral: Option<oneshot::Sender<()>>,
}

/// Marks one message as in flight until dropped.
#[derive(Debug)]
pub struct InFlightGuard {
    all: Arc<InFlight>,
    sender: Option<Jid>,
    number: u64,
}

impl InFlight {
    /// Registers a message from `sender` to `receiver`.
    pub fn start(self: &Arc<Self>, sender: Option<&Jid>, receiver: Option<BareJid>) -> InFlightGuard {
        let mut senders = self.senders.lock();
        let of = senders.entry(sender.cloned()).or_default();
        of.last_number += 1;
        let number = of.last_number;
        of.messages.insert(number, receiver);
        self.count.store(senders.len(), Ordering::Release);
        InFlightGuard { all: Arc::clone(self), sender: sender.cloned(), number }
    }

    /// Whether no message is being stored.
    pub fn is_empty(&self) -> bool {
        self.count.load(Ordering::Acquire) == 0
    }

    /// Counts a message that is about to be stored. If [`end_announcement`](Self::end_announcement) does not follow, as when its
    /// task is dropped, the other nodes look for messages in the store after this one has stopped.
    pub fn begin_announcement(&self) {
        self.unannounced.fetch_add(1, Ordering::SeqCst);
    }

    /// Records that the receivers of a message are notified, or that it is not stored.
    pub fn end_announcement(&self) {
        self.unannounced.fetch_sub(1, Ordering::SeqCst);
    }

    /// Whether a message may be in the store without its receivers knowing.
    pub fn has_unannounced(&self) -> bool {
        self.unannounced.load(Ordering::SeqCst) > 0
    }

    fn with_sender<T: Default>(&self, sender: Option<&Jid>, look: impl FnOnce(&Sender) -> T) -> T {
        if self.is_empty() {
            return T::default();
        }
        self.senders.lock().get(&sender.cloned()).map(look).unwrap_or_default()
    }

    /// Whether a message of that sender to `receiver`, or with `None` to anybody, is being stored.
    pub fn contains(&self, sender: Option<&Jid>, receiver: Option<&BareJid>) -> bool {
        self.with_sender(sender, |of| match receiver {
            Some(receiver) => of.messages.values().any(|to| to.as_ref() == Some(receiver)),
            None => !of.messages.is_empty(),
        })
    }

    /// Whether any message to `receiver` is being stored.
    #[cfg(any(test, feature = "testing"))]
    pub fn contains_receiver(&self, receiver: &BareJid) -> bool {
        let senders = self.senders.lock();
        senders.values().any(|of| of.messages.values().any(|to| to.as_ref() == Some(receiver)))
    }

    /// Whether a message of that sender is being retried, so that new ones have to wait.
    pub(crate) fn is_retrying(&self, sender: Option<&Jid>) -> bool {
        self.with_sender(sender, |of| of.is_retrying)
    }

    /// Waits until no message of that sender is being retried.
    pub(crate) async fn wait_for_retries(&self, sender: Option<&Jid>) {
        wait::until(&self.changed, || !self.is_retrying(sender)).await;
    }

    /// Waits until [`contains`](Self::contains) is `false`. The caller sets the timeout, if any.
    pub async fn wait_until_clear(&self, sender: Option<&Jid>, receiver: Option<&BareJid>) {
        if let Some(of) = self.senders.lock().get_mut(&sender.cloned()) {
            of.deferral = None;
        }
        wait::until(&self.changed, || !self.contains(sender, receiver)).await;
    }
}

impl InFlightGuard {
    /// Returns a channel that closes when another stanza or the session [waits](InFlight::wait_until_clear) for the message.
    pub(super) fn awaited(&self) -> oneshot::Receiver<()> {
        let (deferral, awaited) = oneshot::channel();
        if let Some(of) = self.all.senders.lock().get_mut(&self.sender) {
            of.deferral = Some(deferral);
        }
        awaited
    }

    /// Records that the message is committed.
    pub(crate) fn mark_committed(&self) {
        if let Some(of) = self.all.senders.lock().get_mut(&self.sender) {
            of.last_committed = of.last_committed.max(Some(self.number));
        }
    }

    /// Waits until all earlier messages of the sender are done.
    pub(crate) async fn wait_until_first(&self) {
        let is_first =
            |of: &Sender| of.messages.first_key_value().is_none_or(|(first, _)| *first >= self.number);
        wait::until(&self.all.changed, || self.all.with_sender(self.sender.as_ref(), is_first)).await;
    }

    /// Records that the message is given up because the store is unavailable.
    pub(crate) fn mark_given_up(&self) {
        let mut given_up = self.all.given_up.lock();
        if given_up.insert(self.sender.clone(), Instant::now()).is_none() {
            given_up.retain(|_, at| at.elapsed() < GIVEN_UP_RETENTION);
        }
    }

    /// Whether the message, which reached the store at `since`, has waited behind one that was given up.
    pub(crate) fn is_behind_given_up(&self, since: Instant) -> bool {
        self.all.given_up.lock().get(&self.sender).is_some_and(|at| since < *at + BURST_GAP)
    }

    /// Makes new messages of the sender wait.
    pub(crate) fn mark_retrying(&self) {
        if let Some(of) = self.all.senders.lock().get_mut(&self.sender) {
            of.is_retrying = true;
        }
    }

    /// Waits until the message may be retried; new messages of the sender wait for it. Returns `false` if later ones are already
    /// committed, so that a retry would change the order.
    pub(crate) async fn wait_for_retry(&self) -> bool {
        self.mark_retrying();
        self.wait_until_first().await;
        !self.all.with_sender(self.sender.as_ref(), |of| of.last_committed > Some(self.number))
    }
}

impl Drop for InFlightGuard {
    fn drop(&mut self) {
        {
            let mut senders = self.all.senders.lock();
            if let Some(of) = senders.get_mut(&self.sender) {
                of.messages.remove(&self.number);
                if of.messages.is_empty() {
                    senders.remove(&self.sender);
                }
            }
            self.all.count.store(senders.len(), Ordering::Release);
        }
        self.all.changed.notify_waiters();
    }
}

/// The maximum number of messages that a node stores at the same time. The senders of further messages wait.
const MAX_PERMITS: usize = 1_024;

/// The maximum number of these messages from one sender, so that a fast sender leaves permits for others.
const MAX_PERMITS_PER_SENDER_GROUP: usize = MAX_PERMITS / 4;

/// The number of groups that senders are distributed to by a hash. Each group has [`MAX_PERMITS_PER_SENDER_GROUP`] permits.
const SENDER_GROUPS: usize = 64;

/// The permit to store a message. It consists of one permit of the node and one of the sender's group.
#[derive(Debug)]
pub struct StorePermit {
    _of_all: OwnedSemaphorePermit,
    _of_one: OwnedSemaphorePermit,
}

/// The permits to store messages.
#[derive(Debug)]
pub struct StorePermits {
    all: Arc<Semaphore>,
    shares: [Arc<Semaphore>; SENDER_GROUPS],
    hashes: RandomState,
}

impl Default for StorePermits {
    fn default() -> Self {
        let shares = std::array::from_fn(|_| Arc::new(Semaphore::new(MAX_PERMITS_PER_SENDER_GROUP)));
        StorePermits { all: Arc::new(Semaphore::new(MAX_PERMITS)), shares, hashes: RandomState::new() }
    }
}

impl StorePermits {
    /// The permits of a sender's group. All sessions of an account belong to the same group.
    fn of(&self, sender: Option<&Jid>) -> Arc<Semaphore> {
        let hash = self.hashes.hash_one(sender.map(|jid| (jid.node(), jid.domain())));
        let index = usize::try_from(hash % SENDER_GROUPS as u64).unwrap_or(0);
        self.shares.get(index).map_or_else(|| Arc::clone(&self.all), Arc::clone)
    }

    /// Returns a permit if one is free.
    pub(crate) fn free(&self, sender: Option<&Jid>) -> Option<StorePermit> {
        let of_one = self.of(sender).try_acquire_owned().ok()?;
        Some(StorePermit { _of_one: of_one, _of_all: Arc::clone(&self.all).try_acquire_owned().ok()? })
    }

    /// Waits for a permit. The caller that has waited longest gets the next one. `None` would mean that the semaphore is closed,
    /// which never happens.
    pub async fn next(&self, sender: Option<&Jid>) -> Option<StorePermit> {
        let of_one = self.of(sender).acquire_owned().await.ok()?;
        Some(StorePermit { _of_one: of_one, _of_all: Arc::clone(&self.all).acquire_owned().await.ok()? })
    }
}

#[cfg(test)]
mod in_flight_tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn a_retry_keeps_its_turn_unless_a_later_message_is_committed() {
        let all = Arc::new(InFlight::default());
        let sender = Jid::new("a@localhost/x").unwrap();
        let [b, c] = ["b@localhost", "c@localhost"].map(|jid| BareJid::new(jid).unwrap());
        let first = all.start(Some(&sender), Some(b.clone()));
        let second = all.start(Some(&sender), Some(c.clone()));
        assert!(all.contains(Some(&sender), Some(&b)) && all.contains(Some(&sender), None));
        assert!(!all.contains(None, None));
        assert!(second.wait_for_retry().now_or_never().is_none(), "the first message is not done");
        assert!(all.is_retrying(Some(&sender)));
        second.mark_committed();
        assert_eq!(first.wait_for_retry().now_or_never(), Some(false));
        drop(first);
        assert_eq!(second.wait_for_retry().now_or_never(), Some(true));
        assert!(!all.contains(Some(&sender), Some(&b)));
        drop(second);
        assert!(all.wait_until_clear(Some(&sender), None).now_or_never().is_some());
    }
}

#[cfg(test)]
mod permit_tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn a_released_permit_is_given_to_one_waiter() {
        let node = crate::testing::context();
        let many = u32::try_from(MAX_PERMITS).unwrap();
        let mut taken = Arc::clone(&node.routing().permits.all).acquire_many_owned(many).await.unwrap();
        let first = node.routing().permits.next(None);
        let second = node.routing().permits.next(None);
        tokio::pin!(first, second);
        assert!(first.as_mut().now_or_never().is_none() && second.as_mut().now_or_never().is_none());
        drop(taken.split(1));
        let permit = first.await;
        assert!(permit.is_some());
        assert!(
            second.as_mut().now_or_never().is_none(),
            "the permit is the first one's until its message is kept"
        );
        drop(permit);
        assert!(second.await.is_some());
    }

    /// A client that sends faster than the store can write slows down only itself.
    #[tokio::test]
    async fn a_sender_leaves_permits_to_others() {
        let node = crate::testing::context();
        let [phone, desk] = ["a@localhost/phone", "a@localhost/desk"].map(|jid| Jid::new(jid).unwrap());
        let permits = &node.routing().permits;
        let mut taken: Vec<_> =
            std::iter::from_fn(|| permits.free(Some(&phone))).take(MAX_PERMITS + 1).collect();
        assert_eq!(taken.len(), MAX_PERMITS_PER_SENDER_GROUP);
        let next = node.routing().permits.next(Some(&desk));
        tokio::pin!(next);
        assert!(next.as_mut().now_or_never().is_none(), "it is the same sender");
        let others = (0..MAX_PERMITS).map(|number| Jid::new(&format!("b{number}@localhost/x")).unwrap());
        let found = others.filter(|other| permits.free(Some(other)).is_some()).count();
        assert!(found > MAX_PERMITS * 9 / 10, "{found}");
        taken.pop();
        assert!(next.await.is_some());
    }
}
