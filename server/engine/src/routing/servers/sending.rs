//! Takes stanzas to the node that sends for their pair of domains.
//!
//! This node has a queue for each pair that it has stanzas for, and sends one numbered batch of it at a time. A stanza that a
//! user would miss is committed to the outbox, and the batch has only its number. Two rules keep the order of each sender:
//! a stanza that is not stored waits for the commits before it, and a commit waits until the pair's node has the stanzas
//! before it.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet, VecDeque};
use std::hash::BuildHasher;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use althing_base::rules::delivery_rules::{is_archived_in_room, is_chat_state, policy_of};
use althing_base::runtime::wait;
use althing_proto::jid::Jid;
use althing_proto::ns;
use althing_proto::stanza::{IqType, Kind, MessageType, PresenceType, Stanza, StanzaCondition, StanzaError};
use althing_proto::stream::server::Pair;
use althing_proto::time::Timestamp;
use althing_storage::OutboxLimits;

use super::senders::{self, Batch, Item};
use super::threads;
use super::{failures, is_active};
use crate::auth::policy::{Ability, allows};
use crate::core::context::NodeContext;
use crate::routing::messages::stored_messages::PreparedMessage;
use crate::routing::origin::Origin;
use crate::routing::receivers::Slow;
use crate::routing::rooms::failed_answer;
use crate::session::stream::acknowledgements::AckGuard;

/// Largest stanza that is sent to another server, in bytes. Most servers close the stream at a larger one.
pub const MAX_STANZA_BYTES: usize = 512 << 10;
/// Maximum size of the stanzas that wait for the node of one pair, and for those of all pairs, in bytes.
const MAX_PAIR_BYTES: usize = 16 << 20;
const MAX_NODE_BYTES: usize = 128 << 20;
/// The memory that a queued stanza takes besides its XML, in bytes.
pub(super) const ITEM_OVERHEAD_BYTES: usize = 256;
/// A batch ends when it has this many bytes.
const BATCH_BYTES: usize = 256 << 10;
/// With more queued stanzas of one account, its clients are slowed down, for [`BRAKE_TIMEOUT`] at most.
const MAX_QUEUED_PER_SENDER: usize = 256;
/// The same if a commit is deferred. It has given up its sender's turn, so few of them may reach the store at once.
const MAX_QUEUED_WHEN_DEFERRED: usize = 16;
const BRAKE_TIMEOUT: Duration = Duration::from_secs(1);
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// The stanzas of this node that the senders of their pairs have not taken yet.
#[derive(Default)]
pub(crate) struct PairQueues {
    queues: Mutex<Queues>,
    /// Notified when stanzas have left the queues.
    progress: Notify,
}

/// A hash of the bare address of a sender.
type SenderKey = u64;

#[derive(Default)]
struct Queues {
    pairs: HashMap<Pair, Queue>,
    bytes: usize,
    /// The number of queued stanzas of each sender.
    senders: HashMap<SenderKey, usize>,
    last_batch: u64,
}

#[derive(Default)]
struct Queue {
    waiting: VecDeque<Queued>,
    bytes: usize,
    /// For each sender, the number of stanzas that a new commit must not overtake.
    ahead: HashMap<SenderKey, usize>,
    changed: Arc<Notify>,
}

struct Queued {
    sender: SenderKey,
    state: State,
}

enum State {
    /// The item can be sent.
    Ready(Item),
    /// The commit has begun. Its result is the number of the row, or `None` if it has failed.
    Committing(Arc<OnceLock<Option<u64>>>),
    /// The commit waits for earlier stanzas of the sender.
    Deferred(Box<Deferred>),
}

struct Deferred {
    message: PreparedMessage,
    ack_guard: Option<AckGuard>,
}

/// The place of a stanza in the queue of its pair, while the stanza is committed. Dropping it gives the place up.
#[derive(Debug)]
pub(crate) struct OutboxTicket {
    /// The domains.
    pub pair: Pair,
    result: Arc<OnceLock<Option<u64>>>,
    changed: Arc<Notify>,
}

impl OutboxTicket {
    /// Reports the number of the committed row.
    pub(crate) fn commit(&self, number: u64) {
        self.result.get_or_init(|| Some(number));
        self.changed.notify_one();
    }
}

impl Drop for OutboxTicket {
    fn drop(&mut self) {
        if self.result.set(None).is_ok() {
            self.changed.notify_one();
        }
    }
}

/// The capacity of each outbox.
pub fn outbox_limits(node: &NodeContext) -> OutboxLimits {
    let config = node.config();
    OutboxLimits {
        rows: config.federation.outbox_messages,
        bytes: config.federation.outbox_mib << 20,
        rows_per_sender: config.federation.outbox_messages_per_sender,
    }
}

/// Whether a stanza is for another server, and can be sent there.
pub(crate) fn is_outbound(node: &NodeContext, stanza: &Stanza) -> bool {
    stanza.to().is_some_and(|to| node.is_remote(to))
        && stanza.from().is_some_and(|from| !node.is_remote(from))
        && is_active(node)
}

/// Whether a user would miss the stanza, so that it goes through the outbox.
pub fn is_durable(stanza: &Stanza) -> bool {
    match stanza.kind() {
        Kind::Message(MessageType::Groupchat) => {
            is_archived_in_room(stanza.element()) || stanza.element().has_child("subject", ns::CLIENT)
        }
        Kind::Message(_) => policy_of(stanza).is_pending,
        Kind::Presence(presence) => {
            (presence.is_subscription() || is_join(stanza))
                && !stanza.element().has_child("no-store", ns::HINTS)
        }
        Kind::Iq(_) => false,
    }
}

/// Whether a stanza is a request to enter a room (XEP-0045 §7.2.1). If it were lost with the node of its pair, the client would get
/// nothing from the room, which would refuse the stored messages that follow.
pub(crate) fn is_join(stanza: &Stanza) -> bool {
    stanza.kind() == Kind::Presence(PresenceType::Available)
        && stanza.to().is_some_and(|to| to.resource().is_some())
        && stanza.element().has_child("x", ns::MUC)
}

/// Checks whether an [outbound](is_outbound) stanza may be sent. Returns its pair.
///
/// # Errors
/// The error for the sender.
pub fn admit(node: &NodeContext, stanza: &Stanza) -> Result<Pair, StanzaError> {
    let (Some(from), Some(to)) = (stanza.from(), stanza.to()) else {
        return Err(StanzaCondition::RemoteServerNotFound.into());
    };
    if node.serves(from.domain().as_str()) && !allows(node, from, Ability::Federate) {
        let text = "anonymous users cannot reach remote servers";
        return Err(StanzaError::new(StanzaCondition::NotAllowed, text));
    }
    if !node.config().federation.permits(to.domain().as_str()) {
        let text = format!("this server does not exchange stanzas with {}", to.domain());
        return Err(StanzaError::new(StanzaCondition::NotAllowed, text));
    }
    if node.config().is_excluded_from_federation(from.domain().as_str()) {
        let text = format!("{} does not communicate with remote servers", from.domain());
        return Err(StanzaError::new(StanzaCondition::NotAllowed, text));
    }
    if stanza.to_bytes().len() > MAX_STANZA_BYTES && !is_answer(stanza) {
        return Err(failures::too_large(MAX_STANZA_BYTES));
    }
    Ok(Pair::of(from, to))
}

/// Whether a stanza answers a request. It gets no error (RFC 6120 §8.2.3), but is replaced by one.
pub(super) fn is_answer(stanza: &Stanza) -> bool {
    matches!(stanza.kind(), Kind::Iq(IqType::Result | IqType::Error))
}

/// The time after which a stanza that is not stored is given up. A stanza whose loss nobody would repair waits like a message.
fn expiry(node: &NodeContext, stanza: &Stanza) -> Timestamp {
    let config = node.config();
    let seconds = match stanza.kind() {
        Kind::Message(_) if !is_chat_state(stanza) => config.federation.message_timeout_s,
        Kind::Presence(PresenceType::Unavailable) => config.federation.message_timeout_s,
        _ => config.federation.request_timeout_s,
    };
    Timestamp::from_millis(node.now().as_millis().saturating_add(seconds * 1000))
}

fn sender_key(node: &NodeContext, sender: Option<&Jid>) -> SenderKey {
    node.seen_keys.hash_one(sender.map(|jid| (jid.node(), jid.domain())))
}

/// Queues a stanza that is not stored. Returns a pause for its client if the pair does not keep up.
///
/// # Errors
/// The error for the sender.
pub(crate) fn send_unstored(
    node: &Arc<NodeContext>,
    pair: &Pair,
    stanza: &Stanza,
) -> Result<Option<Slow>, StanzaError> {
    let xml = Bytes::from(match stanza.to_bytes().len() > MAX_STANZA_BYTES {
        true => failed_answer(stanza, &failures::too_large(MAX_STANZA_BYTES)).to_standalone(),
        false => stanza.to_standalone(),
    });
    let sender = sender_key(node, stanza.from());
    let item = Item::Stanza { xml, expires: expiry(node, stanza), after: 0 };
    let mut queues = node.state::<PairQueues>().queues.lock();
    if queues.bytes > MAX_NODE_BYTES
        || queues.pairs.get(pair).is_some_and(|queue| queue.bytes > MAX_PAIR_BYTES)
    {
        return Err(failures::queue_full(pair));
    }
    queues.push(node, pair, Queued { sender, state: State::Ready(item) });
    Ok(pause_above(node, &queues, sender, MAX_QUEUED_PER_SENDER))
}

/// A pause for the clients of `sender`, if it has more than `limit` queued stanzas.
fn pause_above(node: &Arc<NodeContext>, queues: &Queues, sender: SenderKey, limit: usize) -> Option<Slow> {
    (queues.count(sender) > limit).then(|| {
        let node = Arc::clone(node);
        Slow::Elsewhere(Box::pin(async move {
            // After the timeout, the limits of the queues apply.
            let _ = timeout(BRAKE_TIMEOUT, wait_for_sender(&node, sender, limit / 2)).await;
        }))
    })
}

/// Commits a stanza to the outbox of `pair`, and has it sent. The permits of the store limit the number of such stanzas.
/// Returns a pause for its client if too many commits are deferred.
pub(crate) fn send_stored(
    node: &Arc<NodeContext>,
    pair: &Pair,
    message: PreparedMessage,
    ack_guard: Option<AckGuard>,
    origin: Origin<'_>,
) -> Option<Slow> {
    let sender = sender_key(node, message.stanza().from());
    let mut queues = node.state::<PairQueues>().queues.lock();
    if queues.pairs.get(pair).is_some_and(|queue| queue.ahead.contains_key(&sender)) {
        // This wait is not for the store, so other senders have their turns meanwhile.
        let state = State::Deferred(Box::new(Deferred { message: message.with_turn(None), ack_guard }));
        queues.push(node, pair, Queued { sender, state });
        return pause_above(node, &queues, sender, MAX_QUEUED_WHEN_DEFERRED);
    }
    let result = Arc::default();
    let changed = queues.push(node, pair, Queued { sender, state: State::Committing(Arc::clone(&result)) });
    drop(queues);
    let ticket = OutboxTicket { pair: pair.clone(), result, changed };
    message.with_outbox(ticket).store(node, &[], ack_guard, origin);
    None
}

/// Announces the committed rows of an outbox up to `number`. Stanzas that this node routes afterwards are sent after them.
pub fn announce_stored(node: &Arc<NodeContext>, pair: &Pair, number: u64) {
    push_notice(node, pair, Item::Stored(number));
}

/// Reports that the other server has authenticated a stream to this one. A sender that waits after a failure tries again at once.
pub fn report_incoming(node: &Arc<NodeContext>, pair: &Pair) {
    if is_active(node) {
        push_notice(node, pair, Item::Incoming);
    }
}

fn push_notice(node: &Arc<NodeContext>, pair: &Pair, item: Item) {
    let mut queues = node.state::<PairQueues>().queues.lock();
    // Without the notice, the sender finds the rows at its next look into the store.
    if queues.bytes <= MAX_NODE_BYTES {
        queues.push(node, pair, Queued { sender: sender_key(node, None), state: State::Ready(item) });
    }
}

/// Waits until the senders of the pairs have all stanzas of the account of `sender`. The caller sets the timeout.
pub async fn flush_sender(node: &NodeContext, sender: &Jid) {
    wait_for_sender(node, sender_key(node, Some(sender)), 0).await;
}

/// Waits until the senders of the pairs have all stanzas of this node. The caller sets the timeout.
pub(super) async fn flush(node: &NodeContext) {
    let all = node.state::<PairQueues>();
    wait::until(&all.progress, || all.queues.lock().senders.is_empty()).await;
}

async fn wait_for_sender(node: &NodeContext, sender: SenderKey, at_most: usize) {
    let all = node.state::<PairQueues>();
    wait::until(&all.progress, || all.queues.lock().count(sender) <= at_most).await;
}

fn decrement(counts: &mut HashMap<SenderKey, usize>, sender: SenderKey) {
    if let Entry::Occupied(mut count) = counts.entry(sender) {
        *count.get_mut() -= 1;
        if *count.get() == 0 {
            count.remove();
        }
    }
}

/// The work that one pass over a queue has found.
#[derive(Default)]
struct Round {
    /// The batch.
    items: Vec<Item>,
    /// The commits that can begin.
    commits: Vec<(Box<Deferred>, OutboxTicket)>,
    /// The bytes that leave the queue.
    bytes: usize,
    /// The sender of each stanza that leaves the queue.
    left: Vec<SenderKey>,
    /// The sender of each stanza that no longer delays commits after this round.
    passed: Vec<SenderKey>,
}

impl Queues {
    fn count(&self, sender: SenderKey) -> usize {
        self.senders.get(&sender).copied().unwrap_or(0)
    }

    /// Appends to the queue of `pair`. Returns the means to wake its task.
    fn push(&mut self, node: &Arc<NodeContext>, pair: &Pair, queued: Queued) -> Arc<Notify> {
        let queue = self.pairs.entry(pair.clone()).or_insert_with(|| {
            let pair = pair.clone();
            threads::spawn(node, node.restarting("s2s_queue", move |node| empty_queue(node, pair.clone())));
            Queue::default()
        });
        let bytes = if let State::Ready(item) = &queued.state { item.size() } else { 0 };
        queue.bytes += bytes;
        self.bytes += bytes;
        *self.senders.entry(queued.sender).or_default() += 1;
        if matches!(queued.state, State::Ready(Item::Stanza { .. }) | State::Deferred(_)) {
            *queue.ahead.entry(queued.sender).or_default() += 1;
        }
        if !matches!(queued.state, State::Committing(_)) {
            queue.changed.notify_one();
        }
        queue.waiting.push_back(queued);
        Arc::clone(&queue.changed)
    }

    fn finish(&mut self, pair: &Pair, round: &Round) {
        let Some(queue) = self.pairs.get_mut(pair) else { return };
        queue.bytes -= round.bytes;
        self.bytes -= round.bytes;
        round.left.iter().for_each(|sender| decrement(&mut self.senders, *sender));
        round.passed.iter().for_each(|sender| decrement(&mut queue.ahead, *sender));
    }
}

impl Queue {
    /// Takes what can proceed. A sender that has to wait does not delay the others.
    fn take_round(&mut self, pair: &Pair) -> Round {
        let mut round = Round::default();
        let mut committing = HashSet::new();
        let mut in_batch = HashSet::new();
        let mut blocked = HashSet::new();
        let mut kept = Vec::new();

        while round.bytes < BATCH_BYTES
            && let Some(Queued { sender, state }) = self.waiting.pop_front()
        {
            match state {
                State::Ready(item) if !blocked.contains(&sender) && !committing.contains(&sender) => {
                    if matches!(item, Item::Stanza { .. }) {
                        in_batch.insert(sender);
                        round.passed.push(sender);
                    }
                    round.bytes += item.size();
                    round.left.push(sender);
                    round.items.push(item);
                }
                State::Committing(result) => match result.get().copied() {
                    Some(number) => {
                        round.left.push(sender);
                        round.items.extend(number.map(Item::Stored));
                    }
                    None => {
                        committing.insert(sender);
                        kept.push(Queued { sender, state: State::Committing(result) });
                    }
                },
                State::Deferred(deferred) if !blocked.contains(&sender) && !in_batch.contains(&sender) => {
                    let result = Arc::default();
                    let changed = Arc::clone(&self.changed);
                    committing.insert(sender);
                    kept.push(Queued { sender, state: State::Committing(Arc::clone(&result)) });
                    round.passed.push(sender);
                    round.commits.push((deferred, OutboxTicket { pair: pair.clone(), result, changed }));
                }
                state => {
                    blocked.insert(sender);
                    kept.push(Queued { sender, state });
                }
            }
        }

        kept.into_iter().rev().for_each(|queued| self.waiting.push_front(queued));
        round
    }
}

/// Releases the bytes and senders of a round when it ends, even by a panic.
struct RoundGuard<'a> {
    all: &'a PairQueues,
    pair: &'a Pair,
    round: Round,
}

impl Drop for RoundGuard<'_> {
    fn drop(&mut self) {
        self.all.queues.lock().finish(self.pair, &self.round);
        self.all.progress.notify_waiters();
    }
}

/// Works on the queue of `pair` until it is empty.
async fn empty_queue(node: Arc<NodeContext>, pair: Pair) {
    let all = node.state::<PairQueues>();
    loop {
        let (round, number, changed) = {
            let queues = &mut *all.queues.lock();
            let Some(queue) = queues.pairs.get_mut(&pair).filter(|queue| !queue.waiting.is_empty()) else {
                queues.pairs.remove(&pair);
                return;
            };
            queues.last_batch += 1;
            (queue.take_round(&pair), queues.last_batch, Arc::clone(&queue.changed))
        };
        if round.left.is_empty() && round.commits.is_empty() {
            changed.notified().await;
            continue;
        }

        let mut guard = RoundGuard { all, pair: &pair, round };
        let round = &mut guard.round;
        for (deferred, ticket) in std::mem::take(&mut round.commits) {
            let Deferred { message, ack_guard } = *deferred;
            message.with_outbox(ticket).store(&node, &[], ack_guard, Origin::Elsewhere);
        }

        if !round.items.is_empty() {
            let batch = Batch::new(&node, pair.clone(), number, std::mem::take(&mut round.items));
            let request_timeout = Duration::from_secs(node.config().federation.request_timeout_s);
            send_batch(&node, batch, request_timeout).await;
        }
    }
}

/// Repeats a batch until the node of its pair has taken it. After `request_timeout`, its stanzas fail. Its rows stay in the outbox.
pub(super) async fn send_batch(node: &Arc<NodeContext>, batch: Batch, request_timeout: Duration) {
    let deadline = Instant::now() + request_timeout;
    let losses = node.lease.losses();
    let attempts = async {
        while (node.lease.holds() || node.lease.serving().await) && node.lease.losses() == losses {
            if senders::offer(node, &batch).await {
                return true;
            }
            sleep(RETRY_DELAY).await;
        }
        false
    };
    if tokio::time::timeout_at(deadline, attempts).await != Ok(true) {
        let text = format!("no node of this server can send to {} now: try again later", batch.pair.remote());
        failures::refuse_items(
            node,
            &batch.items,
            &StanzaError::new(StanzaCondition::RemoteServerTimeout, text),
        );
    }
}
