//! Which stanzas of a client are handled, and how many of them the server acknowledges (XEP-0198 §4).
//!
//! A stanza is *handled* when all its effects are complete, everything that has to be stored is committed, and all earlier
//! stanzas of the stream are handled too. [`AckGuard`] delays this for one stanza. [`HandledCounter`] (PURE) numbers and counts the
//! stanzas. [`StoredCount`](handled_counter::StoredCount) (PURE) knows how many handled stanzas the store has recorded. The server
//! acknowledges no more than that, so the acknowledgement stays valid if the node fails.
//!
//! Messages are committed in the order in which they are submitted to the store. Each has a *position* in this order: an epoch,
//! and a number in the epoch. If a message is not committed, a new epoch begins, and the positions of the old one are void.
//!
//! The commit of a message has to count its stanza as handled. Otherwise the client sends the message again if the node fails.
//! So a message is submitted only when the record exists, and when all earlier stanzas are handled or have a position.

mod handled_counter;

use std::borrow::Cow;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::thread;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout, timeout_at};

use althing_base::runtime::wait;
use althing_cluster::routes::BindIndex;
use althing_proto::ns;
use althing_proto::stanza::Stanza;
use althing_proto::stanza_id::StanzaId;
use althing_proto::stream::management::Count;
use althing_proto::xml::Element;
use althing_proto::xml::writer::hashed_form;
use althing_storage::{CommitPosition, Handled, StreamKey};

use crate::core::faults;
use crate::core::faults::Fault;
use handled_counter::{AssignedPosition, EpochPosition, HandledCounter, NextActions, WriteTime};

/// Maximum number of stanzas of one client that are received but not handled. At this limit, the server stops reading its socket.
pub(crate) const MAX_UNHANDLED_STANZAS: usize = 1_024;

/// How long messages wait for the record of their stream, from the moment at which it was requested.
const RECORD_TIMEOUT: Duration = Duration::from_secs(25);

/// How long messages wait for the background job of an earlier stanza. The job may itself wait for the client to read.
const EARLIER_STANZA_TIMEOUT: Duration = Duration::from_secs(1);

/// The stanzas received on one stream, and how many of them are handled.
pub struct ReceivedStanzas {
    counter: Mutex<HandledCounter>,
    /// Wakes the writer of the stream when an acknowledgement is due that the client has asked for.
    writer: Arc<Notify>,
    /// Notifies waiting tasks that more stanzas are handled or recorded.
    progress: Notify,
    /// Set once the record of the stream is requested from the store.
    record: OnceLock<RecordedStream>,
    /// Whether the stream is queued at its [`RecordWriter`] for an update of its record.
    is_queued: AtomicBool,
    /// Whether the peer is a server that keeps its stanzas until they are acknowledged.
    is_repeatable: AtomicBool,
    /// Whether the stream has to end, so that this server sends the unacknowledged stanzas again.
    is_abandoned: AtomicBool,
}

/// Writes the counts of streams to the store, in batches.
pub(super) trait RecordWriter: Send + Sync {
    /// Queues a stream with more handled stanzas than recorded. It is called once until the number is written.
    fn queue_count(self: Arc<Self>, received: &Arc<ReceivedStanzas>);
    /// Starts the next write at once, because a client waits for it.
    fn write_now(&self);
    /// Writes the count of a stream with the node's next commit. Returns `false`, and writes nothing, if it should not wait.
    fn defer_write(self: Arc<Self>, received: &Arc<ReceivedStanzas>) -> bool;
}

/// A stream that has a record in the store.
struct RecordedStream {
    key: StreamKey,
    bind: BindIndex,
    writer: Weak<dyn RecordWriter>,
    requested: Instant,
}

impl fmt::Debug for ReceivedStanzas {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReceivedStanzas").field("counter", &self.counter).finish_non_exhaustive()
    }
}

impl ReceivedStanzas {
    /// A stream on which `handled` stanzas are already handled. `writer` is woken when an acknowledgement is due.
    pub fn new(handled: Count, writer: Arc<Notify>) -> Arc<Self> {
        let counter = Mutex::new(HandledCounter::after(handled));
        let progress = Notify::new();
        let record = OnceLock::new();
        let [is_queued, is_repeatable, is_abandoned] = [false; 3].map(AtomicBool::new);
        Arc::new(ReceivedStanzas {
            counter,
            writer,
            progress,
            record,
            is_queued,
            is_repeatable,
            is_abandoned,
        })
    }

    /// Permits [`AckGuard::abandon_stream`]: the peer is a server that asks for acknowledgements.
    pub fn set_repeatable(&self) {
        self.is_repeatable.store(true, Ordering::Release);
    }

    /// Whether the peer resends the stanzas that are unacknowledged when the stream ends.
    pub(crate) fn is_repeatable(&self) -> bool {
        self.is_repeatable.load(Ordering::Acquire)
    }

    /// Whether [`AckGuard::abandon_stream`] has succeeded.
    pub fn is_abandoned(&self) -> bool {
        self.is_abandoned.load(Ordering::Acquire)
    }

    /// Waits until the stream [is abandoned](Self::is_abandoned).
    pub async fn abandoned(&self) {
        wait::until(&self.progress, || self.is_abandoned()).await;
    }

    /// Returns the count for the new record. If that `is_durable`, the server acknowledges no more than the record contains.
    pub(super) fn begin_record(
        &self,
        writer: Weak<dyn RecordWriter>,
        key: StreamKey,
        bind: BindIndex,
        is_durable: bool,
    ) -> Count {
        let handled = {
            let mut counter = self.counter.lock();
            let handled = counter.handled();
            counter.stored().begin_record(handled, is_durable && !faults::makes(Fault::HandledNotCommitted));
            handled
        };
        // Only the first call sets it.
        let _ = self.record.set(RecordedStream { key, bind, writer, requested: Instant::now() });
        handled
    }

    /// The store has created the record with this number. Messages that do not wait for the record, such as those of background
    /// jobs, may have been committed before it, so their positions are void.
    pub(crate) fn record_stored(self: &Arc<Self>, handled: Count) {
        self.change(|counter| counter.record_stored_late(handled));
    }

    /// The store will not have a record of the stream.
    pub(crate) fn record_missing(self: &Arc<Self>) {
        self.change(|counter| counter.stored().record_missing());
    }

    /// Returns the number of handled stanzas to write to the record, if it has to change. The caller reports the result with
    /// [`end_write`](Self::end_write).
    pub(crate) fn begin_write(&self) -> Option<Handled> {
        self.is_queued.store(false, Ordering::SeqCst);
        self.count_to_write(HandledCounter::begin_write)
    }

    /// As [`begin_write`](Self::begin_write), for a write that may wait until the count is [needed](Self::count_needed).
    pub(super) fn begin_deferred_write(&self) -> Option<Handled> {
        self.count_to_write(HandledCounter::begin_deferred_write)
    }

    fn count_to_write(&self, begin: fn(&mut HandledCounter) -> Option<Count>) -> Option<Handled> {
        let record = self.record.get()?;
        let number = begin(&mut self.counter.lock())?;
        Some(Handled { key: record.key.clone(), number, position: None })
    }

    /// Waits until a deferred write must wait no longer: the client has asked again, or the stream is being resumed.
    pub(super) async fn count_needed(&self) {
        self.wait_until(HandledCounter::is_deferral_forbidden).await;
    }

    /// The write of `number` to the record has succeeded (`is_stored`) or failed.
    pub(crate) fn end_write(self: &Arc<Self>, number: Count, is_stored: bool) {
        self.change(|counter| counter.stored().end_write(number, is_stored));
    }

    /// Changes the counts, wakes waiting tasks, and performs the actions that follow from the change.
    fn change<T>(self: &Arc<Self>, how: impl FnOnce(&mut HandledCounter) -> T) -> T {
        let (result, actions) = {
            let mut counter = self.counter.lock();
            (how(&mut counter), counter.next_actions())
        };
        self.progress.notify_waiters();
        self.run_actions(actions);
        result
    }

    fn run_actions(self: &Arc<Self>, actions: NextActions) {
        if actions.acknowledge {
            self.writer.notify_one();
        }

        let Some(time) = actions.write else { return };
        let Some(writer) = self.record.get().and_then(|record| record.writer.upgrade()) else { return };
        if time == WriteTime::NextCommit && Arc::clone(&writer).defer_write(self) {
            return;
        }

        if !self.is_queued.swap(true, Ordering::SeqCst) {
            Arc::clone(&writer).queue_count(self);
        }
        if time != WriteTime::Later {
            writer.write_now();
        }
    }

    /// Counts a received stanza. It is not handled before the returned guard is dropped.
    pub fn begin(self: &Arc<Self>) -> AckGuard {
        let number = self.counter.lock().begin();
        AckGuard::new(Arc::clone(self), number, true)
    }

    /// The client has sent `<r/>`. Returns the number to acknowledge. If more stanzas are handled than recorded, the record is
    /// written: immediately, or with the node's next commit.
    pub fn answer_request(self: &Arc<Self>) -> Count {
        self.change(|counter| {
            let acknowledged = counter.answer_request();
            counter.time_request(Instant::now());
            acknowledged
        })
    }

    /// Returns the number to acknowledge without a new request, if the client is still waiting for an earlier one.
    pub fn take_due(&self) -> Option<Count> {
        self.counter.lock().take_due()
    }

    /// The stream moves to another connection. Returns the highest number that this one may still acknowledge, and the number of
    /// handled stanzas.
    pub fn freeze(&self) -> (Count, Count) {
        let mut counter = self.counter.lock();
        (counter.freeze(), counter.handled())
    }

    /// The number of the last received stanza.
    pub(crate) fn last_received(&self) -> Count {
        self.counter.lock().last_received()
    }

    /// The number of the last handled stanza.
    pub fn handled(&self) -> Count {
        self.counter.lock().handled()
    }

    /// Whether the server may read more from the client.
    pub fn has_capacity(&self) -> bool {
        self.counter.lock().unhandled_stanzas() < MAX_UNHANDLED_STANZAS
    }

    /// Waits until the server may read more from the client.
    pub async fn room(&self) {
        self.wait_until(|counter| counter.unhandled_stanzas() < MAX_UNHANDLED_STANZAS).await;
    }

    /// Waits until all received stanzas are handled. The caller sets the deadline.
    pub async fn all_handled(&self) {
        self.wait_until(|counter| counter.unhandled_stanzas() == 0).await;
    }

    /// Whether all received stanzas are handled.
    pub(crate) fn is_all_handled(&self) -> bool {
        self.counter.lock().unhandled_stanzas() == 0
    }

    /// Waits until more than `known` stanzas are handled, and returns their number.
    pub async fn handled_after(&self, known: Count) -> Count {
        self.wait_until(|counter| counter.handled() != known).await;
        self.handled()
    }

    /// Waits until the stanzas before the unhandled stanza `number` are handled.
    pub(crate) async fn handled_before(&self, number: Count) {
        self.wait_until(|counter| counter.handled().next() == number).await;
    }

    /// Waits until all received stanzas are handled and recorded in the store. The caller sets the deadline.
    pub async fn all_recorded(self: &Arc<Self>) {
        self.all_handled().await;
        self.change(HandledCounter::forbid_deferral);
        let actions = self.counter.lock().next_actions();
        self.run_actions(NextActions { write: actions.write.and(Some(WriteTime::Now)), ..actions });
        self.wait_until(|counter| counter.acknowledgeable() == counter.handled()).await;
    }

    async fn wait_until(&self, condition: impl Fn(&HandledCounter) -> bool) {
        wait::until(&self.progress, || condition(&self.counter.lock())).await;
    }
}

/// Delays the acknowledgement of one stanza, and of all later ones, until the guard and its clones are dropped.
///
/// For each message that is stored on behalf of the stanza, the guard is cloned. After the commit, the clone ends with
/// [`mark_committed`](Self::mark_committed). If the store refuses the message, the clone is dropped after the sender got the
/// error. A clone that has a position and is dropped without `mark_committed`, because of a panic or the end of the node, does not
/// make the stanza handled. A guard may be dropped on any thread.
#[derive(Debug)]
pub struct AckGuard {
    received: Arc<ReceivedStanzas>,
    number: Count,
    /// Whether this is the session's own guard, not a clone.
    own: bool,
    /// The position of the message in the commit order.
    position: Option<EpochPosition>,
    is_committed: bool,
    /// Whether the stanza must never count as handled.
    never_handled: bool,
}

impl AckGuard {
    pub(super) fn new(received: Arc<ReceivedStanzas>, number: Count, own: bool) -> Self {
        AckGuard { received, number, own, position: None, is_committed: false, never_handled: false }
    }

    /// Ends the guard: its message is committed.
    pub(crate) fn mark_committed(mut self) {
        self.is_committed = true;
    }

    /// Ends the guard without a commit: the sender got the error on another stream. This stream acknowledges nothing more.
    pub(crate) fn never_acknowledge(mut self) {
        self.void_position();
        self.never_handled = true;
    }

    /// Ends the stream of another server without an acknowledgement of this stanza, so that it comes again. Returns `false`, and
    /// changes nothing, if the peer would not notice this.
    pub fn abandon_stream(&self) -> bool {
        let is_repeatable = self.received.is_repeatable();
        if is_repeatable {
            self.clone().never_acknowledge();
            self.received.is_abandoned.store(true, Ordering::Release);
            self.received.progress.notify_waiters();
        }
        is_repeatable
    }

    /// Whether this stanza or another one has [abandoned](Self::abandon_stream) the stream.
    pub(crate) fn is_stream_abandoned(&self) -> bool {
        self.received.is_abandoned()
    }

    /// Whether the stream has so many unhandled stanzas that it is not being read.
    pub(crate) fn is_stream_full(&self) -> bool {
        !self.received.has_capacity()
    }

    /// The number of the stanza on its stream.
    pub fn number(&self) -> Count {
        self.number
    }

    /// The session that has received the stanza, if its stream can be resumed.
    pub(crate) fn resumable_session(&self) -> Option<BindIndex> {
        self.received.record.get().map(|record| record.bind)
    }

    /// Called on the session's own guard before the session performs an effect. `last`: nothing that has to be stored can follow.
    pub(crate) fn mark_last(&self, last: bool) {
        self.received.counter.lock().mark_last(self.number, last);
    }

    /// Whether a message of this stanza can be submitted to the store without waiting for the record or for earlier stanzas.
    pub(crate) fn is_ready_to_commit(&self) -> bool {
        let counter = self.received.counter.lock();
        !counter.needs_record() && !counter.needs_earlier_stanzas(self.number)
    }

    /// Waits until the store has the record of the stream, if it needs one. Returns `false` after a timeout.
    pub(crate) async fn wait_for_record(&self) -> bool {
        let Some(record) = self.received.record.get() else { return true };
        let stored = self.received.wait_until(|counter| !counter.needs_record());
        timeout_at(record.requested + RECORD_TIMEOUT, stored).await.is_ok()
    }

    /// Waits until a commit can count all earlier stanzas as handled. A slow stanza causes one timeout, not one per message.
    pub(crate) async fn wait_for_earlier_stanzas(&self) {
        let handled = self.received.wait_until(|counter| !counter.needs_earlier_stanzas(self.number));
        if timeout(EARLIER_STANZA_TIMEOUT, handled).await.is_err() {
            self.received.counter.lock().mark_first_slow();
        }
    }

    /// Gives the message of this guard the next position in the commit order. Must be called in the order in which messages are
    /// submitted to the store. Returns the number of stanzas that are handled once this message and all earlier positions are
    /// committed. The caller has to store it at once, in the same change as the message
    /// ([`Storage::store_stream_message`](althing_storage::Storage::store_stream_message)). Returns `None` if the store has no record of the
    /// stream.
    #[must_use]
    pub(crate) fn assign_position(&mut self) -> Option<Handled> {
        let record = self.received.record.get()?;
        if self.own || self.position.is_some() || faults::makes(Fault::HandledNotCommitted) {
            return None;
        }
        let AssignedPosition { handled, position } =
            self.received.counter.lock().assign_position(self.number);
        self.position = Some(position);
        let EpochPosition { epoch, number } = position;
        let position = Some(CommitPosition { bind: record.bind, epoch, number });
        Some(Handled { key: record.key.clone(), number: handled, position })
    }

    /// The message of this guard was not committed, or the result is unknown. Its position and all later ones of the epoch are
    /// void: their commits no longer say how many stanzas are handled.
    pub(crate) fn void_position(&mut self) {
        if let Some(EpochPosition { epoch, .. }) = self.position.take() {
            self.received.change(|counter| counter.void_positions(epoch));
        }
    }

    /// Derives the id of a message (XEP-0359) from the stream, the stanza's number and its content. So the id is the same if the
    /// client sends the message again. A client that has lost its state may use the number for another message, which gets
    /// another id. `xml` is the message as a standalone document. Returns `None` if the store has no record of the stream.
    pub fn stanza_id(&self, secret: &[u8; 32], message: &Stanza, xml: &[u8]) -> Option<StanzaId> {
        let record = self.received.record.get()?;
        let xml =
            as_first_sent(message).map_or(Cow::Borrowed(xml), |first| Cow::Owned(first.to_standalone()));
        let parts = [&record.key.hash[..], &self.number.0.to_be_bytes(), &hashed_form(&xml)];
        Some(StanzaId::derived(secret, &parts))
    }
}

/// Restores the message as it was first sent. When a client sends it again, XEP-0198 §5 lets it add the time of the first attempt
/// (XEP-0203), and a filter may rewrite it differently. Returns `None` if the message has no `<delay/>` and is not rewritten.
pub(crate) fn as_first_sent(received: &Stanza) -> Option<Stanza> {
    let message = received.original().unwrap_or(received);
    let is_delay = |child: &Element| child.is("delay", ns::DELAY);
    if !message.element().children().any(is_delay) {
        return received.original().cloned();
    }
    let mut element = message.element().clone();
    for node in element.take_nodes() {
        if !node.as_element().is_some_and(is_delay) {
            element.append_node(node);
        }
    }
    let from = message.from().cloned();
    let to = message.to().cloned();
    Some(Stanza::from_parts(message.kind(), from, to, element))
}

impl Clone for AckGuard {
    fn clone(&self) -> Self {
        self.received.counter.lock().add_part(self.number);
        AckGuard::new(Arc::clone(&self.received), self.number, false)
    }
}

impl Drop for AckGuard {
    fn drop(&mut self) {
        if self.never_handled {
            return;
        }
        if thread::panicking() || self.position.is_some() && !self.is_committed {
            return self.void_position();
        }
        let (advanced, actions) = {
            let mut counter = self.received.counter.lock();
            (counter.finish_part(self.number, self.own, self.position), counter.next_actions())
        };
        if advanced || self.position.is_some() {
            self.received.progress.notify_waiters();
        }
        self.received.run_actions(actions);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn the_writer_is_woken_when_a_requested_acknowledgement_is_due() {
        let writer = Arc::new(Notify::new());
        let received = ReceivedStanzas::new(Count(4), Arc::clone(&writer));
        let first = received.begin();
        assert_eq!(first.number(), Count(5));
        let committing = first.clone();
        drop(first);
        assert_eq!(received.answer_request(), Count(4));
        assert!(writer.notified().now_or_never().is_none());
        let waiting = received.all_handled();
        tokio::pin!(waiting);
        assert!(waiting.as_mut().now_or_never().is_none());
        std::thread::spawn(move || drop(committing)).join().unwrap();
        writer.notified().await;
        waiting.await;
        assert_eq!((received.take_due(), received.take_due()), (Some(Count(5)), None));
    }

    #[tokio::test]
    async fn the_number_of_unhandled_stanzas_is_bounded() {
        let received = ReceivedStanzas::new(Count(0), Arc::default());
        let mut guards: Vec<AckGuard> = (0..MAX_UNHANDLED_STANZAS).map(|_| received.begin()).collect();
        assert!(!received.has_capacity());
        let room = received.room();
        tokio::pin!(room);
        assert!(room.as_mut().now_or_never().is_none());
        guards.swap_remove(0);
        room.await;
        assert!(received.has_capacity());
    }
}

#[cfg(test)]
mod ack_guard_tests {
    use althing_cluster::routes::BindIndex;
    use althing_proto::jid::FullJid;
    use althing_storage::StreamKey;

    use super::*;

    /// If the guard of a message is dropped before the commit is confirmed, for example by a panic, its stanza does not count as
    /// handled.
    #[tokio::test]
    async fn r1_a_message_with_a_position_is_handled_when_its_commit_is_confirmed() {
        let node = Arc::new(crate::testing::context());
        let jid = FullJid::new("a@localhost/x").unwrap();
        let store = |end: fn(AckGuard)| {
            let received = ReceivedStanzas::new(Count(0), Arc::default());
            received.record(&node, StreamKey { jid: jid.clone(), hash: [7; 32] }, BindIndex(1), 60);
            let mut guard = received.begin().clone();
            assert_eq!(guard.assign_position().unwrap().number, Count(1));
            end(guard);
            let second = received.begin();
            second.mark_last(true);
            (received.handled(), second.clone().assign_position().unwrap().number)
        };
        assert_eq!(store(AckGuard::mark_committed), (Count(1), Count(2)));
        assert_eq!(store(drop), (Count(0), Count(0)), "nor are later stanzas");
        let panicking = |mut guard: AckGuard| {
            guard.void_position();
            std::thread::spawn(move || {
                let _guard = guard;
                panic!("while the message is stored");
            })
            .join()
            .unwrap_err();
        };
        assert_eq!(store(panicking), (Count(0), Count(0)));
        let refused = |mut guard: AckGuard| guard.void_position();
        assert_eq!(store(refused), (Count(1), Count(2)), "the sender got an error");
    }

    /// A message that is sent again under its number gets the same id. Another message under this number gets another id.
    #[tokio::test]
    async fn another_message_under_the_same_number_has_another_id() {
        let node = Arc::new(crate::testing::context());
        let jid = FullJid::new("a@localhost/x").unwrap();
        let id = |inside: &str, to: &str| {
            let received = ReceivedStanzas::new(Count(0), Arc::default());
            received.record(&node, StreamKey { jid: jid.clone(), hash: [7; 32] }, BindIndex(1), 60);
            let xml = format!(
                "<message xmlns='jabber:client' from='{jid}' to='b@localhost{to}' id='1'>{inside}</message>"
            );
            let message = Stanza::parse(xml.parse().unwrap()).unwrap();
            received.begin().stanza_id(&[1; 32], &message, &message.to_standalone()).unwrap()
        };
        let first = id("<body>x</body>", "");
        let body = "<body>x</body>";
        let delay = "<delay xmlns='urn:xmpp:delay' from='a@localhost/x' stamp='2026-11-26T22:00:00Z'/>";
        assert_eq!(id(&format!("{body}{delay}"), ""), first, "the delay of a repetition is ignored");
        assert_ne!(id("<body>y</body>", ""), first);
        assert_ne!(id(body, "/phone"), id(body, "/desk"), "one stanza for both (XEP-0033)");
    }
}
