//! The queue of stanzas for one client.
//!
//! The queue is bounded. If it is long, messages are sent before presence, and a newer presence of a sender replaces an older one.
//!
//! Rooms send their occupants and their history faster than a client can read them, and nothing slows them down. These stanzas are
//! the *backlog*. It has a limit of its own, and does not make the client count as slow.
//!
//! Other stanzas whose senders do not wait for the client, such as responses and those of a gateway, are a *burst*. They raise the
//! limit until the client has caught up.

pub(crate) mod alerts;
mod arrivals;
mod attachment;
mod carbon_copies;
mod stored;
mod window;

use std::cell::{Cell, RefCell};
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

use althing_base::metrics::Waiting;
use althing_base::rules::queues::client_queue::{Entry, OccupantChange, Queue};
use althing_proto::stanza_id::StanzaId;
use althing_proto::stream::Framing;
use althing_proto::stream::error::StreamError;
use althing_proto::time::Timestamp;

use crate::core::bounds::Bound;
use crate::core::why::reasons::Reason;
use crate::session::pressure::{BURST_FACTOR, Pressure};
pub use crate::session::stream::resend_buffer::MIN_BYTES_PER_TIMEOUT;
use crate::session::transfer::handover::UnacknowledgedStanza;
pub use attachment::Attachment;
pub use carbon_copies::MAX_COPIES;
pub use stored::Acknowledger;
use stored::{StoredAs, StoredInFlight};
pub use window::HandedOver;
use window::Managed;

/// If more bytes are queued, broadcast presence is deferred.
const PRESENCE_DEFERRAL_BYTES: usize = 32 * 1024;

/// One write takes about this many bytes at most, so that the rest of a burst can still be discarded.
const MAX_WRITE_BYTES: usize = 1 << 20;

/// The backlog may have this many times the limit.
const BACKLOG_FACTOR: usize = 8;

/// One write takes about this many bytes of the backlog. From then on, they count against the limit.
const BACKLOG_BYTES_PER_WRITE: usize = 16 * 1024;

/// The state of the outbox.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Open,
    /// Nothing more is accepted. The queue is still written.
    Closing,
    /// The connection of a stream that can be resumed is gone. Stanzas are still accepted, but only the final bytes of the stream
    /// are written.
    Detached,
    /// Nothing is written any more.
    Closed,
}

/// An item of the queue.
#[derive(Debug)]
enum Piece {
    /// A stanza. Other sessions may share its bytes, so it is framed when it is written.
    Stanza(UnacknowledgedStanza),
    /// A stanza of the backlog.
    Backlog(UnacknowledgedStanza),
    /// An element that is not a stanza and is not counted.
    Element(Bytes),
    /// The `<enabled/>` element: stanzas after it are counted (XEP-0198 §4).
    Enabled(Bytes),
    /// The answer to `<r/>`. Its number is determined when it is written, so that no answer has a lower number than an earlier
    /// one.
    Answer,
    /// Bytes that are already framed.
    Ready(Bytes),
}

/// The queue between a session and the task that writes to its socket.
#[derive(Debug)]
pub struct Outbox {
    framing: Framing,
    /// When the connection that has created the outbox was opened.
    opened: Instant,
    queue: RefCell<Queue<Piece>>,
    /// Counts deferred presence, for all outboxes of the node.
    deferred: Waiting,
    /// The bytes that are not written yet, without the backlog.
    bytes: Cell<usize>,
    limit: Bound,
    /// The bytes of the backlog.
    backlog: Cell<usize>,
    /// Whether the backlog must not grow, because the node is short of memory.
    is_backlog_frozen: Cell<bool>,
    /// Extra bytes that are accepted until most of the queue is written: for a burst, the stanzas of a resumed stream, or one
    /// large element.
    allowance: Cell<usize>,
    /// The total of the bytes that were written or discarded.
    drained: Cell<u64>,
    /// Dropped at the next change of the queue, which wakes a held request.
    watcher: RefCell<Option<oneshot::Sender<()>>>,
    /// Shows other sessions whether the client keeps up.
    pressure: Arc<Pressure>,
    state: Cell<State>,
    /// Why the connection is ending, until that is recorded.
    disconnect_reason: Cell<Option<Reason>>,
    /// When the client last made or received a call.
    last_call: Cell<Option<Instant>>,
    /// The final bytes for a connection that is given up.
    final_bytes: RefCell<Option<Bytes>>,
    /// Set on a stream with XEP-0198.
    managed: RefCell<Option<Managed>>,
    /// Messages that stay in the store until the client has received them.
    stored: StoredInFlight,
    /// If the client [fetches](Self::is_fetched) and has no XEP-0198: the stanzas on their way that can be delivered elsewhere,
    /// each with the position of its end in the writer's buffer.
    unfetched: RefCell<Vec<(usize, UnacknowledgedStanza)>>,
    /// Wakes the writer.
    filled: Arc<Notify>,
    /// Wakes the task that reads from the socket, when the stream has to end.
    ended: Notify,
    /// Wakes the task that reads from the socket, when nothing more is written without an acknowledgement.
    stalled: Notify,
    /// Whether an [`Attachment`] exists.
    is_attached: Cell<bool>,
    /// Wakes the next connection when it is dropped.
    released: Notify,
}

/// The limit of the queue would be exceeded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Full;

impl Outbox {
    /// An empty outbox that accepts up to `limit` bytes.
    pub fn new(
        limit: impl Into<Bound>,
        pressure: Arc<Pressure>,
        framing: Framing,
        deferred: Waiting,
    ) -> Self {
        Outbox {
            framing,
            opened: Instant::now(),
            disconnect_reason: Cell::new(None),
            last_call: Cell::new(None),
            queue: RefCell::default(),
            deferred,
            bytes: Cell::new(0),
            limit: limit.into(),
            backlog: Cell::new(0),
            is_backlog_frozen: Cell::new(false),
            allowance: Cell::new(0),
            drained: Cell::new(0),
            watcher: RefCell::default(),
            pressure,
            state: Cell::new(State::Open),
            final_bytes: RefCell::default(),
            managed: RefCell::default(),
            stored: StoredInFlight::default(),
            unfetched: RefCell::default(),
            filled: Arc::default(),
            ended: Notify::new(),
            stalled: Notify::new(),
            is_attached: Cell::new(false),
            released: Notify::new(),
        }
    }

    /// When the connection that has created the outbox was opened.
    pub fn opened(&self) -> Instant {
        self.opened
    }

    /// Appends an element, in the form that [`Framing::write`] accepts. Returns whether it has replaced an older presence. An
    /// outbox that is closing ignores the element.
    ///
    /// # Errors
    /// [`Full`] if the limit would be exceeded. Nothing is appended then.
    pub fn push(&self, entry: Entry<'_>, element: Bytes) -> Result<bool, Full> {
        self.push_stanza(entry, element, (None, None))
    }

    /// As [`push`](Self::push), for a stanza that can be delivered elsewhere if the client does not acknowledge it: with the time
    /// of this delivery, and the id of the message in the store if the stanza does not contain it.
    ///
    /// # Errors
    /// As [`push`](Self::push).
    pub(crate) fn push_stanza(
        &self,
        entry: Entry<'_>,
        bytes: Bytes,
        (elsewhere, known): (Option<Timestamp>, Option<StanzaId>),
    ) -> Result<bool, Full> {
        let length = self.framing.length(&bytes);
        let since = Some(Instant::now());
        let stanza = UnacknowledgedStanza { bytes, elsewhere, known, pending_id: None, since };
        self.append(entry, Piece::Stanza(stanza), length)
    }

    /// Appends an element that is not a stanza.
    ///
    /// # Errors
    /// As [`push`](Self::push).
    pub(crate) fn push_element(&self, element: Bytes) -> Result<(), Full> {
        let length = self.framing.length(&element);
        self.append(Entry::Stanza(None), Piece::Element(element), length).map(|_| ())
    }

    /// Appends bytes from the stream state machine, which are already framed.
    ///
    /// # Errors
    /// As [`push`](Self::push).
    pub fn push_ready(&self, bytes: Bytes) -> Result<(), Full> {
        let length = bytes.len();
        self.append(Entry::Stanza(None), Piece::Ready(bytes), length).map(|_| ())
    }

    fn append(&self, entry: Entry<'_>, piece: Piece, length: usize) -> Result<bool, Full> {
        if !matches!(self.state.get(), State::Open | State::Detached) {
            return Ok(false);
        }

        if let Entry::Occupant(from, OccupantChange::Departure) = entry
            && let Some((arrival, length)) = self.change(|queue| queue.cancel_arrival(from))
        {
            self.discard(&arrival, length);
            return Ok(true);
        }

        let piece = match (piece, entry) {
            (Piece::Stanza(stanza), _) if self.fits_backlog(entry, length) => {
                self.backlog.set(self.backlog.get() + length);
                Piece::Backlog(stanza)
            }
            (_, Entry::Occupant(..) | Entry::OccupantEvent { .. }) => return Err(Full),
            (piece, _) => {
                self.reserve(entry, length)?;
                piece
            }
        };

        let is_detached = self.state.get() == State::Detached;
        let is_under_pressure =
            is_detached || self.bytes.get() + self.backlog.get() > PRESENCE_DEFERRAL_BYTES;
        let older = self.change(|queue| queue.push(entry, piece, length, is_under_pressure));
        match &older {
            Some((older, length)) => self.discard(older, *length),
            None => self.count(self.bytes.get()),
        }

        // Senders do not wait for a client without a connection.
        if self.is_crowded() && !is_detached {
            self.pressure.set_congested(true);
        }
        if self.queue.borrow().is_due() {
            self.filled.notify_one();
        }
        Ok(older.is_some() && matches!(entry, Entry::Presence(_) | Entry::Occupant(..)))
    }

    /// Whether a stanza belongs to the backlog, and the backlog has space for it.
    fn fits_backlog(&self, entry: Entry<'_>, length: usize) -> bool {
        let mut most = self.backlog_limit();
        match entry {
            // A missing occupant does less harm than one that never leaves, so arrivals leave space for the others.
            Entry::Occupant(_, OccupantChange::Arrival) => most -= most / 4,
            Entry::Occupant(..) | Entry::OccupantEvent { .. } | Entry::History(_) => {}
            // Up to here, the presence of contacts slows down the session's own probes.
            Entry::Presence(_) if self.is_crowded() => {}
            _ => return false,
        }
        let total = self.backlog.get() + length;
        match self.queue.borrow().replaced_by(entry) {
            Some((Piece::Backlog(_), freed)) => length <= freed || total - freed <= most,
            // The client would show an occupant forever that it sees and that has left.
            _ if matches!(
                entry,
                Entry::Occupant(_, OccupantChange::Departure) | Entry::OccupantEvent { .. }
            ) =>
            {
                total <= most
            }
            _ => total <= most && !self.is_backlog_frozen.get(),
        }
    }

    fn backlog_limit(&self) -> usize {
        self.limit.get().saturating_mul(BACKLOG_FACTOR)
    }

    /// Counts `length` bytes against the limit.
    fn reserve(&self, entry: Entry<'_>, length: usize) -> Result<(), Full> {
        let total = self.bytes.get() + length;
        let limit = || self.limit.get() + self.allowance.get();
        if total > limit() && !self.is_crowded() {
            // A client that keeps up gets a single element of any size. There is still space for others after it.
            self.allowance.set(self.allowance.get().max(length));
        }
        // An older presence that is replaced makes space.
        let freed = || match self.queue.borrow().replaced_by(entry) {
            Some((Piece::Stanza(_), freed)) => freed,
            _ => 0,
        };
        if total > limit() && total - freed() > limit() {
            return Err(Full);
        }
        self.bytes.set(total);
        Ok(())
    }

    /// Stops counting an item that has left the queue and is not written.
    fn discard(&self, piece: &Piece, length: usize) {
        let counter = if matches!(piece, Piece::Backlog(_)) { &self.backlog } else { &self.bytes };
        counter.set(counter.get().saturating_sub(length));
        self.count(self.bytes.get());
    }

    /// Removes the `selected` stanzas from the queue, except those of the backlog. Returns them in order.
    fn extract_stanzas(&self, selected: fn(&UnacknowledgedStanza) -> bool) -> Vec<UnacknowledgedStanza> {
        let is_selected = |piece: &Piece| matches!(piece, Piece::Stanza(stanza) if selected(stanza));
        let mut stanzas = Vec::new();
        for piece in self.change(|queue| queue.extract(is_selected)) {
            if let Piece::Stanza(stanza) = piece {
                self.count(self.bytes.get().saturating_sub(self.framing.length(&stanza.bytes)));
                stanzas.push(stanza);
            }
        }
        stanzas
    }

    /// Passes the next items to `write` until it returns `false`, with a limited part of the backlog.
    fn take_pieces(&self, mut write: impl FnMut(Piece) -> bool) {
        let mut taken = 0;
        self.change(|queue| {
            queue.take(|piece| {
                if let Piece::Backlog(stanza) = &piece {
                    let length = self.framing.length(&stanza.bytes);
                    self.backlog.set(self.backlog.get().saturating_sub(length));
                    self.count(self.bytes.get() + length);
                    taken += length;
                }
                write(piece) && taken < BACKLOG_BYTES_PER_WRITE
            });
        });
    }

    /// Discards the queue.
    fn clear(&self) {
        self.change(Queue::clear);
        self.backlog.set(0);
        self.count(0);
    }

    /// The bytes of the backlog.
    pub(crate) fn backlog_bytes(&self) -> usize {
        self.backlog.get()
    }

    /// Sets whether the backlog takes only departures, events, and stanzas that replace others.
    pub(crate) fn freeze_backlog(&self, is_frozen: bool) {
        self.is_backlog_frozen.set(is_frozen);
    }

    /// Accepts `bytes` more than the limit until most of the queue is written.
    pub(crate) fn allow_burst(&self, bytes: usize) {
        let raised = (self.allowance.get() + bytes).min(self.limit.get().saturating_mul(BURST_FACTOR));
        self.allowance.set(raised.max(self.allowance.get()));
    }

    /// Whether more than the limit is waiting, including the backlog.
    pub(super) fn has_burst(&self) -> bool {
        self.pressure.waiting() > self.limit.get()
    }

    /// Whether a burst has used up its space, and is about to fill the outbox.
    pub(super) fn is_burst_full(&self) -> bool {
        self.bytes.get() > self.limit.get().saturating_mul(BURST_FACTOR - 1)
    }

    /// Discards the stanzas beyond the limit when the session ends, because no budget covers them afterwards. Returns their number.
    pub(super) fn discard_burst(&self) -> usize {
        if !self.has_burst() {
            return 0;
        }
        let length = |piece: &Piece| match piece {
            Piece::Stanza(stanza) | Piece::Backlog(stanza) => self.framing.length(&stanza.bytes),
            _ => 0,
        };
        let offset = Cell::new(0);
        let is_beyond = |piece: &Piece| {
            length(piece) > 0 && offset.replace(offset.get() + length(piece)) > self.limit.get()
        };
        let excess = self.change(|queue| queue.extract(is_beyond));
        for piece in &excess {
            self.discard(piece, length(piece));
        }
        excess.len()
    }

    /// The total of the bytes that have left the outbox.
    pub fn drained_bytes(&self) -> u64 {
        self.drained.get()
    }

    /// The position up to which the client has been sent everything that is due, in bytes.
    pub(super) fn read_position(&self) -> u64 {
        // Stanzas that are deferred for an inactive client do not drain.
        if self.is_inactive() && !self.queue.borrow().is_due() { u64::MAX } else { self.drained.get() }
    }

    /// The [position](Self::read_position) of the end of the queue. `None` if the queue is short.
    pub(super) fn end_position(&self) -> Option<u64> {
        let waiting = self.pressure.waiting();
        (waiting > PRESENCE_DEFERRAL_BYTES).then(|| self.drained.get() + waiting as u64)
    }

    /// Returns a future that completes when bytes are added or written. There is one at a time.
    pub(super) fn watch(&self) -> oneshot::Receiver<()> {
        let (watcher, changed) = oneshot::channel();
        self.watcher.replace(Some(watcher));
        changed
    }

    /// Whether the client is inactive (XEP-0352).
    pub(crate) fn is_inactive(&self) -> bool {
        self.queue.borrow().is_inactive()
    }

    /// Makes the client inactive: up to `most` bytes of presence and chat states are deferred until something more important is
    /// sent. With `None` the client is active again, and everything deferred is sent first (XEP-0352).
    pub(crate) fn set_inactive(&self, most: Option<usize>) {
        let most = most.map(|most| most.min(self.limit.get() / 4));
        self.change(|queue| queue.set_inactive(most));
        self.filled.notify_one();
    }

    /// Changes the queue, and updates the metric for deferred presence.
    fn change<T>(&self, how: impl FnOnce(&mut Queue<Piece>) -> T) -> T {
        let mut queue = self.queue.borrow_mut();
        let before = queue.late();
        let result = how(&mut queue);
        self.deferred.changed(before, queue.late());
        result
    }

    fn count(&self, bytes: usize) {
        self.bytes.set(bytes);
        let waiting = bytes + self.backlog.get();
        self.drained.set(self.drained.get() + self.pressure.waiting().saturating_sub(waiting) as u64);
        self.pressure.set_waiting(waiting);
        self.watcher.take();
    }

    /// Closes the outbox. The queue and `last` are written, then the socket is closed.
    pub fn close(&self, last: Bytes) {
        if self.state.get() != State::Open {
            return;
        }
        self.count(self.bytes.get() + last.len());
        self.change(|queue| queue.push_last(Piece::Ready(last)));
        self.state.set(State::Closing);
        self.pressure.set_congested(false);
        self.filled.notify_one();
        self.ended.notify_one();
    }

    /// Closes the outbox and discards the queue. Only `last` is still written.
    pub fn abort(&self, last: Bytes) {
        if self.is_open() {
            self.clear();
            self.close(last);
        }
    }

    /// Closes the outbox because the socket has failed. Nothing more is written. On a stream with XEP-0198, stanzas that the
    /// client has not received are kept.
    pub fn hang_up(&self) {
        if self.is_managed() {
            return self.detach(Bytes::new());
        }
        let undelivered = self.take_undelivered();
        self.unfetched.borrow_mut().extend(undelivered.into_iter().map(|stanza| (usize::MAX, stanza)));
        self.state.set(State::Closed);
        self.pressure.set_congested(false);
        self.clear();
        self.filled.notify_one();
        self.ended.notify_one();
    }

    /// Waits for queued bytes and moves them into `out`. Returns `false` if the outbox is closed and empty. The future can be
    /// dropped without loss.
    pub async fn take(&self, out: &mut Vec<u8>) -> bool {
        loop {
            if self.take_now(out) {
                return true;
            }
            if self.state.get() != State::Open {
                return false;
            }
            self.filled().await;
        }
    }

    /// Waits until something may have been queued. The future can be dropped without loss.
    pub async fn filled(&self) {
        self.filled.notified().await;
    }

    /// Moves queued bytes into `out`. Returns `false` if there are none.
    pub fn take_now(&self, out: &mut Vec<u8>) -> bool {
        let before = out.len();
        self.stored.begin_buffer(before);

        if self.state.get() == State::Detached {
            out.extend_from_slice(&self.final_bytes.take().unwrap_or_default());
        } else if self.managed.borrow().is_some() {
            self.take_managed(out);
        } else if !self.queue.borrow().is_empty() {
            self.take_pieces(|piece| {
                match piece {
                    Piece::Stanza(stanza) | Piece::Backlog(stanza) => {
                        self.framing.write(&stanza.bytes, out);
                        self.stored.add_to_buffer(StoredAs::of(&stanza), out.len());
                        if self.is_fetched() && stanza.elsewhere.is_some() {
                            self.unfetched.borrow_mut().push((out.len(), stanza));
                        }
                    }
                    Piece::Element(bytes) | Piece::Enabled(bytes) => self.framing.write(&bytes, out),
                    Piece::Ready(bytes) => out.extend_from_slice(&bytes),
                    // Only a stream with XEP-0198 has these.
                    Piece::Answer => {}
                }
                out.len() - before < MAX_WRITE_BYTES
            });
        }

        out.len() > before
    }

    /// Records that `count` bytes were written. They no longer count against the limit.
    pub fn written(&self, count: usize) {
        self.stored.written(count);
        self.unfetched.borrow_mut().retain(|(end, _)| *end > self.stored.written.get());
        let remaining = self.bytes.get().saturating_sub(count);
        self.count(remaining);
        if remaining <= self.limit.get() / 4 {
            self.allowance.set(0);
            self.pressure.set_congested(false);
        }
    }

    /// How much waits for the session, as other sessions see it.
    pub fn pressure(&self) -> &Arc<Pressure> {
        &self.pressure
    }

    /// Waits until the stream has to end.
    pub async fn ended(&self) {
        while self.state.get() == State::Open {
            self.ended.notified().await;
        }
    }

    /// The final bytes of the stream: the error, if there is one, and the closing tag.
    pub fn closing_bytes(&self, error: Option<&StreamError>) -> Bytes {
        self.framing.closing_bytes(error).into()
    }

    /// Notes why the connection is about to end. Only the first cause counts, because others follow from it.
    pub fn note_disconnect(&self, reason: Reason) {
        if self.is_open() && self.disconnect_reason.get().is_none() {
            self.disconnect_reason.set(Some(reason));
        }
    }

    /// Takes the cause from [`note_disconnect`](Self::note_disconnect), which the caller records.
    pub fn take_disconnect_reason(&self) -> Option<Reason> {
        self.disconnect_reason.take()
    }

    /// Whether bytes are waiting for the socket. The backlog of an inactive client does not count.
    pub(crate) fn is_writing(&self) -> bool {
        self.bytes.get() > 0
    }

    /// Whether the client fetches its stanzas, by BOSH. Then a write is complete only when the client has them.
    pub fn is_fetched(&self) -> bool {
        self.framing == Framing::Bosh
    }

    /// Whether more than half of the limit is queued.
    pub fn is_crowded(&self) -> bool {
        self.is_crowded_after(0)
    }

    /// Whether it would be crowded with this many more bytes.
    pub(crate) fn is_crowded_after(&self, bytes: usize) -> bool {
        self.bytes.get() + bytes > self.limit.get() / 2
    }

    /// Whether the client is connected and its stream is not closing.
    pub fn is_open(&self) -> bool {
        self.state.get() == State::Open
    }
}

impl Drop for Outbox {
    fn drop(&mut self) {
        // If the connection was aborted, the queue may still have items, which must leave the metric.
        self.change(Queue::clear);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes(text: &'static str) -> Bytes {
        Bytes::from_static(text.as_bytes())
    }

    fn outbox(limit: usize) -> Outbox {
        Outbox::new(limit, Arc::new(Pressure::new(1)), Framing::Tcp, Waiting::for_tests())
    }

    #[actix_rt::test]
    async fn others_see_a_client_that_does_not_keep_up() {
        let outbox = outbox(8);
        outbox.push(Entry::Stanza(None), bytes("abcd")).unwrap();
        assert!(!outbox.pressure().is_congested());
        outbox.push(Entry::Stanza(None), bytes("e")).unwrap();
        assert!(outbox.pressure().is_congested());
        assert!(outbox.take(&mut Vec::new()).await);
        outbox.written(2);
        assert!(outbox.pressure().is_congested());
        outbox.written(1);
        assert!(!outbox.pressure().is_congested());
    }

    #[actix_rt::test]
    async fn bytes_come_out_in_order_and_count_until_written() {
        let outbox = outbox(6);
        outbox.push(Entry::Stanza(None), bytes("abc")).unwrap();
        outbox.push(Entry::Stanza(None), bytes("def")).unwrap();
        let mut out = Vec::new();
        assert!(outbox.take(&mut out).await);
        assert_eq!(out, b"abcdef");
        assert_eq!(outbox.push(Entry::Stanza(None), bytes("g")), Err(Full), "taken, but not written");
        outbox.written(6);
        assert_eq!(outbox.push(Entry::Stanza(None), bytes("g")), Ok(false));
    }

    /// RFC 6121 §2.1.4: a roster can be larger than the limit of the queue.
    #[actix_rt::test]
    async fn one_element_of_any_size_is_taken_where_little_waits_and_leaves_room_behind_it() {
        let outbox = outbox(100);
        let push = |length| outbox.push(Entry::Stanza(None), Bytes::from(vec![b'x'; length]));
        assert_eq!((push(50), push(1_000)), (Ok(false), Ok(false)));
        assert_eq!(
            (push(50), push(1)),
            (Ok(false), Err(Full)),
            "what comes meanwhile has space, and a bound"
        );
        let mut out = Vec::new();
        assert!(outbox.take(&mut out).await);
        outbox.written(out.len());
        assert_eq!((push(100), push(1)), (Ok(false), Err(Full)), "as before");
    }

    /// The bytes that the framing of a WebSocket adds must be counted in and out, otherwise the limit changes with each stanza.
    #[actix_rt::test]
    async fn over_a_websocket_each_element_is_a_message_and_counts_as_one() {
        let outbox = Outbox::new(40, Arc::new(Pressure::new(1)), Framing::WebSocket, Waiting::for_tests());
        outbox.push(Entry::Stanza(None), bytes("<presence/>")).unwrap();
        assert_eq!(outbox.push(Entry::Stanza(None), bytes("<x/>")), Err(Full));
        outbox.push_ready(bytes("\u{1}\u{2}")).unwrap();
        let mut out = Vec::new();
        assert!(outbox.take(&mut out).await);
        assert_eq!(out, b"\x81\x21<presence xmlns='jabber:client'/>\x01\x02");
        outbox.written(out.len());
        assert_eq!(outbox.bytes.get(), 0);
    }

    /// P14: only the latest presence is needed, and presence leaves space for messages.
    #[actix_rt::test]
    async fn p14_a_later_presence_has_the_space_of_the_earlier_one() {
        let outbox = outbox(100_000);
        let text = |length: usize| Bytes::from("x".repeat(length));
        for from in ["a", "b", "c", "d"] {
            assert_eq!(outbox.push(Entry::Presence(from), text(35_000)), Ok(false));
        }
        assert_eq!(outbox.push(Entry::Stanza(Some("a")), text(30_001)), Err(Full), "it replaces nothing");
        assert_eq!(outbox.push(Entry::Stanza(None), text(30_000)), Ok(false));
        assert_eq!(outbox.push(Entry::Presence("a"), text(1)), Ok(true));
        assert_eq!(outbox.push(Entry::Presence("d"), text(1)), Ok(true));
        assert_eq!((outbox.bytes.get(), outbox.backlog.get()), (65_000, 35_002));
    }

    #[actix_rt::test]
    async fn occupants_have_a_limit_of_their_own_and_leave_in_pieces() {
        let outbox = outbox(100_000);
        let push = |number: usize, change| {
            outbox.push(Entry::Occupant(&format!("r/{number}"), change), Bytes::from(vec![b'x'; 1_000]))
        };
        assert!((0..600).all(|number| push(number, OccupantChange::Arrival) == Ok(false)));
        assert_eq!(push(600, OccupantChange::Arrival), Err(Full));
        assert_eq!(push(601, OccupantChange::Departure), Ok(false));
        assert_eq!(push(599, OccupantChange::Departure), Ok(true));
        outbox.freeze_backlog(true);
        assert_eq!(push(599, OccupantChange::Arrival), Err(Full));
        assert_eq!(push(602, OccupantChange::Departure), Ok(false));
        assert!(!outbox.pressure().is_congested());
        outbox.push(Entry::OwnOccupant("r/me"), bytes("!")).unwrap();
        let mut all = Vec::new();
        while all.last() != Some(&b'!') {
            let mut out = Vec::new();
            assert!(outbox.take_now(&mut out) && !outbox.is_crowded());
            outbox.written(out.len());
            all.extend(out);
        }
        assert_eq!((all.len(), outbox.pressure().waiting()), (601_001, 0));
    }

    #[actix_rt::test]
    async fn closing_writes_what_waits_and_the_last_words() {
        let outbox = outbox(3);
        outbox.push(Entry::Stanza(None), bytes("abc")).unwrap();
        outbox.close(bytes("</stream:stream>"));
        outbox.push(Entry::Stanza(None), bytes("too late")).unwrap();
        outbox.ended().await;
        let mut out = Vec::new();
        assert!(outbox.take(&mut out).await);
        assert_eq!(out, b"abc</stream:stream>");
        assert!(!outbox.take(&mut out).await);
    }

    #[actix_rt::test]
    async fn aborting_drops_what_waits() {
        let outbox = outbox(3);
        outbox.push(Entry::Stanza(None), bytes("abc")).unwrap();
        outbox.abort(bytes("!"));
        let mut out = Vec::new();
        assert!(outbox.take(&mut out).await);
        assert_eq!(out, b"!");
    }
}
