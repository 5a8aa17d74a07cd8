//! How much data waits for a session. All threads can read these values.
//!
//! The mailbox of a session has a limit for stanzas, which actix enforces, and a limit for bytes, which is enforced here.
//! Besides, fast senders must not fill the outbox of a slow receiver. While more than half of its limit is in use, a client that
//! sends to this session is read only as fast as the session's own client reads, with a delay of at most [`MAX_SENDER_DELAY`] per stanza.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use althing_base::rules::push::Watch;
use althing_base::runtime::wait;
use althing_cluster::routes::BindIndex;
use althing_proto::ns;
use althing_proto::stanza::{IqType, Kind, MessageType, Stanza};

use crate::core::bounds::Bound;

/// Maximum delay of a sender for one stanza to a congested session. It is limited because a receiver that reads nothing must not
/// block others for long. `limits.outbox_stall_s` closes such a receiver.
pub const MAX_SENDER_DELAY: Duration = Duration::from_millis(500);

/// No bind has this index.
const NO_BACKLOG: u64 = u64::MAX;

/// Presence that a session has asked for may use this many times `limits.mailbox_bytes`.
const PRESENCE_LIMIT_FACTOR: usize = 4;

/// Presence of occupants may use this many times `limits.mailbox_bytes`.
const OCCUPANT_LIMIT_FACTOR: usize = 8;

/// A burst may use this many times `limits.mailbox_bytes` and `limits.outbox_bytes`.
pub(super) const BURST_FACTOR: usize = 16;

/// Whether a stanza is of a kind that arrives in bulk, and that its sender does not retry: a response, an archive result, a room
/// message or a pubsub notification.
pub(super) fn is_bulk(stanza: &Stanza) -> bool {
    match stanza.kind() {
        Kind::Iq(IqType::Result | IqType::Error) | Kind::Message(MessageType::Groupchat) => true,
        Kind::Message(MessageType::Normal | MessageType::Headline) => stanza
            .element()
            .children()
            .any(|child| child.is("result", ns::ANY_MAM) || child.is("event", ns::PUBSUB_EVENT)),
        _ => false,
    }
}

/// Adds `bytes` to a counter, unless it would exceed `limit`. A single item of any size is accepted if the counter is 0.
fn enter(counter: &AtomicUsize, bytes: usize, limit: usize) -> bool {
    let before = counter.fetch_add(bytes, Ordering::Relaxed);
    let fits = before == 0 || before + bytes <= limit;
    if !fits {
        counter.fetch_sub(bytes, Ordering::Relaxed);
    }
    fits
}

/// The amount of data that waits for one session.
#[derive(Debug)]
pub struct Pressure {
    mailbox_bytes: AtomicUsize,
    /// The single stanzas that the actor has not taken yet. Unlike `mailbox_bytes`, this includes [bulk](is_bulk) stanzas, and
    /// nothing that waits for the client.
    unprocessed_bytes: AtomicUsize,
    processed: Notify,
    shown_bytes: AtomicUsize,
    occupant_bytes: AtomicUsize,
    mailbox_limit: Bound,
    outbox_bytes: AtomicUsize,
    held_bytes: AtomicUsize,
    held_presence_bytes: AtomicUsize,
    congested: AtomicBool,
    relieved: Notify,
    closing: AtomicBool,
    ending: AtomicBool,
    displaced: AtomicBool,
    abandoned: AtomicBool,
    /// See [`Pressure::failover_backlog`]. It is [`NO_BACKLOG`] without one.
    failover_backlog: AtomicU64,
    backlog_overtaken: AtomicBool,
    /// The highest number of a message that did not fit into the mailbox. The session reads it from the store.
    unread_number: AtomicU64,
    /// Whether a message for this session arrived while the session was ending.
    missed_message: AtomicBool,
    watch: Mutex<Watch>,
}

impl Pressure {
    /// No data is waiting. The stanzas in the mailbox may have at most `mailbox_limit` bytes.
    pub fn new(mailbox_limit: impl Into<Bound>) -> Self {
        Pressure {
            mailbox_bytes: AtomicUsize::new(0),
            unprocessed_bytes: AtomicUsize::new(0),
            processed: Notify::new(),
            shown_bytes: AtomicUsize::new(0),
            occupant_bytes: AtomicUsize::new(0),
            mailbox_limit: mailbox_limit.into(),
            outbox_bytes: AtomicUsize::new(0),
            held_bytes: AtomicUsize::new(0),
            held_presence_bytes: AtomicUsize::new(0),
            congested: AtomicBool::new(false),
            relieved: Notify::new(),
            closing: AtomicBool::new(false),
            ending: AtomicBool::new(false),
            displaced: AtomicBool::new(false),
            abandoned: AtomicBool::new(false),
            failover_backlog: AtomicU64::new(NO_BACKLOG),
            backlog_overtaken: AtomicBool::new(false),
            unread_number: AtomicU64::new(0),
            missed_message: AtomicBool::new(false),
            watch: Mutex::default(),
        }
    }

    /// Whether the client receives its alerts. Only the outbox changes it.
    pub(crate) fn watch(&self) -> MutexGuard<'_, Watch> {
        self.watch.lock()
    }

    /// Adds a stanza of `bytes` to the mailbox. Returns `false` and adds nothing if the limit is reached. An empty mailbox
    /// accepts a single stanza of any size.
    pub fn enter(&self, bytes: usize) -> bool {
        enter(&self.mailbox_bytes, bytes, self.mailbox_limit.get())
    }

    /// The size of the stanzas in the mailbox, in bytes.
    pub fn mailbox_bytes(&self) -> usize {
        self.mailbox_bytes.load(Ordering::Relaxed)
    }

    /// Removes a stanza of `bytes` from the mailbox.
    pub fn leave(&self, bytes: usize) {
        self.mailbox_bytes.fetch_sub(bytes, Ordering::Relaxed);
    }

    /// As [`Pressure::enter`], for a stanza that is sent to the actor. [Bulk](is_bulk) stanzas have a higher limit, and take no space
    /// from the others.
    pub(super) fn enter_mailbox(&self, stanza: &Stanza) -> bool {
        let bytes = stanza.to_bytes().len();
        if is_bulk(stanza) {
            let limit = self.mailbox_limit.get().saturating_mul(BURST_FACTOR);
            return enter(&self.unprocessed_bytes, bytes, limit);
        }
        self.enter(bytes) && enter(&self.unprocessed_bytes, bytes, usize::MAX)
    }

    /// Removes what [`Pressure::enter_mailbox`] has added.
    pub(super) fn leave_mailbox(&self, stanza: &Stanza) {
        let bytes = stanza.to_bytes().len();
        if !is_bulk(stanza) {
            self.leave(bytes);
        }
        self.unprocessed_bytes.fetch_sub(bytes, Ordering::Relaxed);
        self.processed.notify_waiters();
    }

    /// The size of the single stanzas that the actor has not taken yet, in bytes.
    pub(crate) fn unprocessed_bytes(&self) -> usize {
        self.unprocessed_bytes.load(Ordering::Relaxed)
    }

    /// Waits until fewer than `bytes` are unprocessed, or the session starts to end.
    pub(crate) async fn wait_for_mailbox(&self, bytes: usize) {
        wait::until(&self.processed, || self.unprocessed_bytes() < bytes || self.is_ending()).await;
    }

    /// As [`Pressure::enter`], for presence that the session has asked for. It has a separate limit, which is [`PRESENCE_LIMIT_FACTOR`] times
    /// higher.
    pub(crate) fn enter_presence(&self, bytes: usize) -> bool {
        enter(&self.shown_bytes, bytes, self.mailbox_limit.get().saturating_mul(PRESENCE_LIMIT_FACTOR))
    }

    /// Removes what [`Pressure::enter_presence`] has added.
    pub(crate) fn leave_presence(&self, bytes: usize) {
        self.shown_bytes.fetch_sub(bytes, Ordering::Relaxed);
    }

    /// As [`Pressure::enter`], for the presence of an occupant, which has a separate limit too.
    pub(crate) fn enter_occupant(&self, bytes: usize) -> bool {
        enter(&self.occupant_bytes, bytes, self.mailbox_limit.get().saturating_mul(OCCUPANT_LIMIT_FACTOR))
    }

    /// Removes what [`Pressure::enter_occupant`] has added.
    pub(crate) fn leave_occupant(&self, bytes: usize) {
        self.occupant_bytes.fetch_sub(bytes, Ordering::Relaxed);
    }

    /// Records the number of a stored message that does not fit into the mailbox.
    pub(crate) fn add_unread_number(&self, number: u64) {
        self.unread_number.fetch_max(number, Ordering::AcqRel);
    }

    /// The highest number of a message that did not fit into the mailbox.
    pub(crate) fn unread_number(&self) -> u64 {
        self.unread_number.load(Ordering::Acquire)
    }

    /// Records that a message for the session arrived while it was ending. Other sessions are notified when it has ended.
    pub(crate) fn set_missed_message(&self) {
        self.missed_message.store(true, Ordering::Release);
    }

    /// Whether such a message arrived.
    pub(crate) fn has_missed_message(&self) -> bool {
        self.missed_message.load(Ordering::Acquire)
    }

    /// Sets what a session without a connection holds for its client: the bytes of presence, and those of all other stanzas.
    pub(crate) fn set_held(&self, bytes: usize, presence_bytes: usize) {
        self.held_bytes.store(bytes, Ordering::Relaxed);
        self.held_presence_bytes.store(presence_bytes, Ordering::Relaxed);
    }

    /// The values of [`Pressure::set_held`].
    pub fn held(&self) -> (usize, usize) {
        (self.held_bytes.load(Ordering::Relaxed), self.held_presence_bytes.load(Ordering::Relaxed))
    }

    /// Sets the number of bytes that wait to be written to the client.
    pub(crate) fn set_waiting(&self, bytes: usize) {
        self.outbox_bytes.store(bytes, Ordering::Relaxed);
    }

    /// The number of bytes that wait to be written to the client.
    pub fn waiting(&self) -> usize {
        self.outbox_bytes.load(Ordering::Relaxed)
    }

    /// Sets whether the client of the session reads too slowly.
    pub fn set_congested(&self, congested: bool) {
        if self.congested.swap(congested, Ordering::AcqRel) && !congested {
            self.relieved.notify_waiters();
        }
    }

    /// Returns `true` to the first caller only, which then has to close the session.
    pub fn begin_closing(&self) -> bool {
        !self.closing.swap(true, Ordering::AcqRel)
    }

    /// The session has started to end and accepts nothing for its client any more.
    pub(crate) fn set_ending(&self) {
        self.ending.store(true, Ordering::Release);
        self.processed.notify_waiters();
        self.relieved.notify_waiters();
    }

    /// A new session with the same address has not waited for the end of this one, and will notify the contacts instead.
    pub(crate) fn set_displaced(&self) {
        self.displaced.store(true, Ordering::Release);
    }

    /// Whether a new session notifies the contacts instead of this one.
    pub(crate) fn is_displaced(&self) -> bool {
        self.displaced.load(Ordering::Acquire)
    }

    /// The client has closed its connection while it waited for the session to start, or to process its failover backlog.
    pub fn set_abandoned(&self) {
        self.abandoned.store(true, Ordering::Release);
    }

    /// Whether the client no longer waits for the session.
    pub fn is_abandoned(&self) -> bool {
        self.abandoned.load(Ordering::Acquire)
    }

    /// Set while a client without XEP-0198 has unprocessed stanzas that a database failover has held. The value is the account's
    /// latest bind when the hold began.
    pub(crate) fn failover_backlog(&self) -> Option<BindIndex> {
        let index = self.failover_backlog.load(Ordering::Acquire);
        (index != NO_BACKLOG).then_some(BindIndex(index))
    }

    pub(crate) fn begin_failover_backlog(&self, last_bind: BindIndex) {
        self.failover_backlog.store(last_bind.0, Ordering::Release);
    }

    /// A new login of the account may have sent messages ahead of the failover backlog.
    pub(crate) fn set_backlog_overtaken(&self) {
        self.backlog_overtaken.store(true, Ordering::Release);
    }

    pub(crate) fn is_backlog_overtaken(&self) -> bool {
        self.backlog_overtaken.load(Ordering::Acquire)
    }

    /// The stanzas that a database failover has held are all processed or refused.
    pub fn end_failover_backlog(&self) {
        self.failover_backlog.store(NO_BACKLOG, Ordering::Release);
        self.backlog_overtaken.store(false, Ordering::Release);
        self.processed.notify_waiters();
    }

    /// Waits for the end of the failover backlog. The caller sets the deadline.
    pub(super) async fn failover_backlog_ended(&self) {
        wait::until(&self.processed, || self.failover_backlog().is_none()).await;
    }

    /// Whether the session has started to end.
    pub fn is_ending(&self) -> bool {
        self.ending.load(Ordering::Acquire)
    }

    /// Whether the client of the session reads too slowly.
    pub fn is_congested(&self) -> bool {
        self.congested.load(Ordering::Acquire)
    }

    /// Waits until the client reads fast enough again, or the session starts to end. If a client reads nothing,
    /// `limits.outbox_stall_s` ends its session.
    pub async fn relieved(&self) {
        wait::until(&self.relieved, || !self.is_congested() || self.is_ending()).await;
    }

    /// Waits until the client reads fast enough again, but at most [`MAX_SENDER_DELAY`].
    pub async fn brake(&self) {
        let relieved = wait::until(&self.relieved, || !self.is_congested());
        // After the timeout, the sender continues anyway.
        let _ = tokio::time::timeout(MAX_SENDER_DELAY, relieved).await;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn the_mailbox_is_bounded_in_bytes() {
        let pressure = Pressure::new(10);
        assert!(pressure.enter(100), "a single stanza of any size");
        assert!(!pressure.enter(1));
        pressure.leave(100);
        assert!(pressure.enter(6));
        assert!(pressure.enter(4));
        assert!(!pressure.enter(1));
        pressure.leave(4);
        assert!(pressure.enter(4));
    }

    #[actix_rt::test]
    async fn the_brake_is_released_with_the_congestion() {
        let pressure = Arc::new(Pressure::new(1));
        pressure.brake().await;
        pressure.set_congested(true);
        let held = actix_rt::spawn({
            let pressure = Arc::clone(&pressure);
            async move { pressure.brake().await }
        });
        tokio::task::yield_now().await;
        assert!(!held.is_finished());
        pressure.set_congested(false);
        held.await.unwrap();
    }
}
