//! The outbox of a stream with XEP-0198: writing within the window, acknowledgements, resumption and handover.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use althing_base::metrics::Waiting;
use althing_base::rules::queues::client_queue::{Entry, Queue};
use althing_base::runtime::wait;
use althing_proto::stream::management;
use althing_proto::stream::management::{Count, Request, TooHigh};
use althing_proto::xml::Element;

use super::{Full, Outbox, Piece, State, StoredAs};
use crate::core::context::Bound;
use crate::core::why::Reason;
use crate::session::stream::ack_pacer::{AckPacer, RequestKind};
use crate::session::stream::acknowledgements::ReceivedStanzas;
use crate::session::stream::resend_buffer::SentStanzas;
use crate::session::transfer::handover::UnacknowledgedStanza;

/// The messages that a miscounting client has read may take one part in this many of `offline.messages`. By default, that is half
/// of the smallest share of a sender.
const INBOX_DIVISOR: usize = 10;

/// The window is not forced past more stored messages than this, because their ids are kept until they are acknowledged.
const MAX_STORED_BEHIND_WINDOW: usize = 10_000;

/// The effect of an acknowledgement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Acknowledged {
    /// How many stanzas were acknowledged.
    pub stanzas: usize,
}

/// The server's stanzas on a stream that continues elsewhere.
#[derive(Debug, Default)]
pub struct HandedOver {
    /// The number of the last stanza that the client has acknowledged.
    pub acknowledged: Count,
    /// The later stanzas, in order.
    pub stanzas: Vec<UnacknowledgedStanza>,
    /// How many of them were already sent.
    pub sent: usize,
}

/// The state of a stream with XEP-0198.
#[derive(Debug)]
pub(super) struct Managed {
    received: Arc<ReceivedStanzas>,
    pacer: AckPacer,
    pub(super) sent: SentStanzas<UnacknowledgedStanza>,
    /// Whether `<enabled/>` was written. Stanzas are counted from then on.
    counting: bool,
    /// The limits for unacknowledged stanzas and their bytes.
    most: (Bound, Bound),
    /// Counts unacknowledged stanzas, for all outboxes of the node.
    unacknowledged: Waiting,
    /// Whether the window was full after the last change.
    was_full: bool,
    /// The stored messages behind the window, by their position in the stream. They stay pending even if their stanzas are dropped.
    stored_behind: VecDeque<(u64, StoredAs)>,
}

impl Managed {
    /// The state after `<enabled/>`, for a client that has acknowledged all stanzas up to `last`.
    fn new(
        received: &Arc<ReceivedStanzas>,
        last: Count,
        most: (Bound, Bound),
        unacknowledged: Waiting,
    ) -> Self {
        Managed {
            received: Arc::clone(received),
            pacer: AckPacer::default(),
            sent: SentStanzas::after(last),
            counting: true,
            most,
            unacknowledged,
            was_full: false,
            stored_behind: VecDeque::new(),
        }
    }

    /// Changes the unacknowledged stanzas, and updates their metric.
    fn change<T>(&mut self, how: impl FnOnce(&mut SentStanzas<UnacknowledgedStanza>) -> T) -> T {
        let before = self.sent.count();
        let result = how(&mut self.sent);
        self.unacknowledged.changed(before, self.sent.count());
        self.was_full = self.is_full();
        result
    }

    /// Whether the window is full. It then stays closed until half of it is free. Otherwise a client whose count is short by nearly
    /// a window would get a few stanzas per round trip, and would always seem to make progress.
    fn is_full(&self) -> bool {
        let is_over = |used: usize, most: usize| if self.was_full { used > most / 2 } else { used >= most };
        is_over(self.sent.window_count, self.most.0.get())
            || is_over(self.sent.window_bytes, self.most.1.get())
    }

    /// Moves the window past the stanzas that need no acknowledgement for that.
    fn advance_window(&mut self) {
        self.sent.advance_window(|position, stanza| {
            self.stored_behind.extend(StoredAs::of(stanza).map(|stored| (position, stored)));
        });
        self.was_full = self.is_full();
    }
}

impl Drop for Managed {
    fn drop(&mut self) {
        self.change(|sent| drop(sent.take_all()));
    }
}

impl Outbox {
    /// Enables XEP-0198 for the stream. Stanzas after `enabled` are counted. `most` limits the unacknowledged stanzas and their
    /// bytes. Returns the counter for the client's own stanzas.
    ///
    /// # Errors
    /// [`Full`].
    pub fn manage(
        &self,
        enabled: Bytes,
        most: (Bound, Bound),
        unacknowledged: Waiting,
    ) -> Result<Arc<ReceivedStanzas>, Full> {
        let length = self.framing.length(&enabled);
        self.append(Entry::Stanza(None), Piece::Enabled(enabled), length)?;
        let received = ReceivedStanzas::new(Count::default(), Arc::clone(&self.filled));
        let mut managed = Managed::new(&received, Count::default(), most, unacknowledged);
        managed.counting = false;
        *self.managed.borrow_mut() = Some(managed);
        Ok(received)
    }

    /// Continues a stream that was interrupted. `handled` is the number of the client's stanzas that were handled, and
    /// `acknowledged` the number of the server's stanzas that the client has acknowledged. `waiting` has the others; the client
    /// may already have received the first `already` of them.
    pub fn resume(
        &self,
        (handled, acknowledged): (Count, Count),
        (waiting, already): (Vec<UnacknowledgedStanza>, usize),
        most: (Bound, Bound),
        unacknowledged: Waiting,
    ) -> Arc<ReceivedStanzas> {
        let received = ReceivedStanzas::new(handled, Arc::clone(&self.filled));
        let most_bytes = most.1.get();
        let managed = Managed::new(&received, acknowledged, most, unacknowledged);
        *self.managed.borrow_mut() = Some(managed);
        self.add_stored(&waiting);
        self.requeue(waiting, already, most_bytes);
        received
    }

    /// Continues a detached stream on a new connection. All unacknowledged stanzas pass `amend` and are sent again (§5).
    pub(crate) fn reopen(&self, amend: impl FnMut(&mut UnacknowledgedStanza)) {
        let mut stanzas = self.hand_over().stanzas;
        stanzas.iter_mut().for_each(amend);
        self.state.set(State::Open);
        self.final_bytes.take();
        self.freeze_backlog(false);
        let most_bytes = self.managed.borrow().as_ref().map_or(0, |managed| managed.most.1.get());
        self.requeue(stanzas, 0, most_bytes);
        self.allow_burst(self.held_bytes().saturating_sub(self.limit.get()));
    }

    /// Fills the empty outbox with the stanzas of an interrupted stream, of which the first `already_sent` count as sent.
    fn requeue(&self, mut waiting: Vec<UnacknowledgedStanza>, already_sent: usize, max_bytes: usize) {
        let now = Instant::now();
        let largest = waiting.iter().map(|stanza| stanza.bytes.len()).max().unwrap_or(0);
        for stanza in waiting.drain(..already_sent.min(waiting.len())) {
            if let Some(managed) = self.managed.borrow_mut().as_mut() {
                let length = stanza.bytes.len();
                managed.change(|sent| sent.push(stanza, length, now));
            }
        }

        for stanza in waiting {
            let length = self.framing.length(&stanza.bytes);
            let is_backlog =
                stanza.bytes.starts_with(b"<presence") && self.backlog.get() + length <= self.backlog_limit();
            let (counter, piece) = match is_backlog {
                true => (&self.backlog, Piece::Backlog(stanza)),
                false => (&self.bytes, Piece::Stanza(stanza)),
            };
            counter.set(counter.get() + length);
            self.change(|queue| queue.push(Entry::Stanza(None), piece, length, false));
        }
        self.count(self.bytes.get());

        // These stanzas are not the fault of the client, so they must not end the stream.
        let queued_bytes = self.bytes.get();
        self.allowance.set(queued_bytes.min(max_bytes.saturating_add(largest)));
        if queued_bytes > self.limit.get() / 2 {
            self.pressure.set_congested(true);
        }
        self.pressure.watch().on_resumed(self.line(), now);
        self.filled.notify_one();
    }

    /// Removes all stanzas that the client has not acknowledged or was not sent, for the session that continues the stream.
    pub fn hand_over(&self) -> HandedOver {
        let mut managed = self.managed.borrow_mut();
        let Some(managed) = managed.as_mut() else { return HandedOver::default() };
        let mut stanzas = managed.change(SentStanzas::take_for_resending);
        managed.stored_behind.clear();
        managed.pacer = AckPacer::default();
        let sent = stanzas.len();
        let acknowledged = managed.sent.last();
        self.change(Queue::forget_inactive);
        while !self.queue.borrow().is_empty() {
            self.take_pieces(|piece| {
                if let Piece::Stanza(stanza) | Piece::Backlog(stanza) = piece {
                    stanzas.push(stanza);
                }
                true
            });
        }
        self.count(0);
        HandedOver { acknowledged, stanzas, sent }
    }

    /// Answers the client's request for an acknowledgement. The answer follows the queued stanzas. While stanzas of the client are
    /// unhandled, one that repeats the previous count waits for progress, for up to a second.
    ///
    /// # Errors
    /// [`Full`].
    pub(crate) fn push_answer(&self) -> Result<(), Full> {
        self.queue_answer(RequestKind::Prompt)
    }

    /// As [`push_answer`](Self::push_answer), but while stanzas are unhandled, the first answer also waits briefly for progress.
    pub(crate) fn push_patient_answer(&self) -> Result<(), Full> {
        self.queue_answer(RequestKind::Patient)
    }

    /// As [`push_answer`](Self::push_answer), for a request behind stanzas that the session has not counted yet.
    ///
    /// # Errors
    /// [`Full`].
    pub fn push_early_answer(&self) -> Result<(), Full> {
        self.queue_answer(RequestKind::Early)
    }

    fn queue_answer(&self, kind: RequestKind) -> Result<(), Full> {
        if let Some(managed) = self.managed.borrow_mut().as_mut() {
            managed.pacer.note_request(kind);
        }
        self.append(Entry::Stanza(None), Piece::Answer, self.answer_length()).map(|_| ())
    }

    /// The largest length of an answer.
    fn answer_length(&self) -> usize {
        self.framing.length(management::MAX_ANSWER)
    }

    /// Whether the stream uses XEP-0198.
    pub fn is_managed(&self) -> bool {
        self.managed.borrow().is_some()
    }

    /// Processes an acknowledgement: the client has handled `handled` stanzas.
    ///
    /// # Errors
    /// [`TooHigh`].
    pub fn acknowledged(&self, handled: Count) -> Result<Acknowledged, TooHigh> {
        let acknowledged = self.release_acknowledged(handled)?;
        self.note_sign_of_life();
        Ok(acknowledged)
    }

    fn release_acknowledged(&self, handled: Count) -> Result<Acknowledged, TooHigh> {
        let mut managed = self.managed.borrow_mut();
        let Some(managed) = managed.as_mut() else { return Ok(Acknowledged { stanzas: 0 }) };
        let was_full = managed.is_full();
        let mut stanzas = 0;
        managed.change(|sent| {
            sent.acknowledged(handled, Instant::now(), |stanza: UnacknowledgedStanza| {
                stanzas += 1;
                self.stored.arrived(StoredAs::of(&stanza), Reason::Acknowledged);
            })
        })?;
        let end = managed.sent.acknowledged_to;
        let covered = managed.stored_behind.partition_point(|(position, _)| *position <= end);
        for (_, stored) in managed.stored_behind.drain(..covered) {
            self.stored.arrived(Some(stored), Reason::Acknowledged);
        }
        if was_full || !managed.sent.is_settled() {
            // The writer can continue, or has to ask for the next acknowledgement.
            self.filled.notify_one();
        }
        Ok(Acknowledged { stanzas })
    }

    /// Whether the client has already acknowledged more than `handled` stanzas.
    pub(crate) fn is_outdated(&self, handled: Count) -> bool {
        self.managed.borrow().as_ref().is_some_and(|managed| handled.since(managed.sent.handled).is_none())
    }

    /// Processes `element` if it is a valid acknowledgement, and returns whether it was.
    pub fn take_acknowledgement(&self, element: &Element) -> bool {
        element.name() == "a"
            && self.is_managed()
            && matches!(Request::read(element), Some(Ok(Request::Answer { handled })) if self.acknowledged(handled).is_ok())
    }

    /// Waits until nothing more is written without an acknowledgement.
    pub async fn stalled(&self) {
        wait::until(&self.stalled, || self.managed.borrow().as_ref().is_some_and(Managed::is_full)).await;
    }

    /// Opens the window without an acknowledgement, because the server cannot read the client's acknowledgements at the moment.
    pub fn force_window_open(&self) {
        if let Some(managed) = self.managed.borrow_mut().as_mut()
            && managed.stored_behind.len() < MAX_STORED_BEHIND_WINDOW
        {
            managed.sent.assume_read();
            managed.sent.restart_timeout(Instant::now());
            self.filled.notify_one();
        }
    }

    /// Whether all unacknowledged stanzas can be resent. Otherwise the stream cannot be resumed.
    pub(crate) fn can_resend(&self) -> bool {
        self.managed.borrow().as_ref().is_none_or(|managed| managed.sent.dropped() == 0)
    }

    /// Whether the client acknowledges fewer stanzas than it reads. It would get some of them twice after a resumption.
    pub(crate) fn is_miscounting(&self) -> bool {
        self.managed.borrow().as_ref().is_some_and(|managed| managed.sent.is_miscounting())
    }

    /// Counts the older messages that a miscounting client has read as received, so that they do not fill its inbox.
    fn release_read_messages(&self, managed: &mut Managed) {
        let quota = self
            .stored
            .acknowledger
            .borrow()
            .as_ref()
            .map_or(0, |it| it.node.config().offline.quota().messages);
        let kept =
            (usize::try_from(quota).unwrap_or(usize::MAX) / INBOX_DIVISOR).min(MAX_STORED_BEHIND_WINDOW / 2);
        let excess = managed.stored_behind.len().saturating_sub(kept);
        for (_, stored) in managed.stored_behind.drain(..excess) {
            self.stored.arrived(Some(stored), Reason::Written);
        }
    }

    /// The bytes that wait to be written or acknowledged, without the backlog.
    pub fn held_bytes(&self) -> usize {
        self.bytes.get() + self.managed.borrow().as_ref().map_or(0, |managed| managed.sent.bytes())
    }

    /// When the writer has to check the stream again, even if nothing is queued. The client has `ack_timeout` to acknowledge.
    pub fn next_check(&self, ack_timeout: Duration) -> Option<Instant> {
        let managed = self.managed.borrow();
        let managed = managed.as_ref()?;
        managed.sent.next_check(ack_timeout).into_iter().chain(managed.pacer.deadline()).min()
    }

    /// Whether the client was asked for an acknowledgement and has not answered within `ack_timeout`.
    pub fn is_overdue(&self, ack_timeout: Duration) -> bool {
        let managed = self.managed.borrow();
        managed.as_ref().is_some_and(|managed| managed.sent.is_overdue(Instant::now(), ack_timeout))
    }

    /// Restarts the client's time to answer. Used if the node could not process the answer, because it had no lease.
    pub fn restart_timeout(&self) {
        if let Some(managed) = self.managed.borrow_mut().as_mut() {
            managed.sent.restart_timeout(Instant::now());
        }
    }

    /// Gives up the connection. Only `last` is still written. Unacknowledged and new stanzas are kept.
    pub fn detach(&self, last: Bytes) {
        if self.state.get() != State::Open {
            return;
        }
        self.state.set(State::Detached);
        // XEP-0352 §5.2: a new connection starts as active.
        self.change(Queue::forget_inactive);
        *self.final_bytes.borrow_mut() = Some(last);
        self.pressure.set_congested(false);
        self.filled.notify_one();
        self.ended.notify_one();
    }

    /// The messages that the client has not acknowledged or was not sent, in order. Omits those that a miscounting client has read.
    pub(crate) fn unacknowledged_messages(&self) -> Vec<Bytes> {
        let mut stanzas = self.unacknowledged_stanzas();
        stanzas.retain(|bytes| bytes.starts_with(b"<message"));
        stanzas
    }

    /// As [`unacknowledged_messages`](Self::unacknowledged_messages), including IQs.
    pub(crate) fn unacknowledged_stanzas(&self) -> Vec<Bytes> {
        self.read_unacknowledged(|all| all.map(|stanza| stanza.bytes.clone()).collect())
    }

    /// Removes the stanzas that the client has not acknowledged or was not sent and that can be delivered elsewhere. Returns them
    /// in order, when the session ends.
    pub(crate) fn take_undelivered(&self) -> Vec<UnacknowledgedStanza> {
        let mut managed = self.managed.borrow_mut();
        if managed.is_none() && !self.is_fetched() {
            return Vec::new();
        }
        let mut undelivered: Vec<UnacknowledgedStanza> =
            self.unfetched.take().into_iter().map(|(_, stanza)| stanza).collect();
        if let Some(managed) = managed.as_mut() {
            undelivered.extend(managed.change(SentStanzas::take_all));
            managed.stored_behind.clear();
        }
        undelivered.retain(|stanza| stanza.elsewhere.is_some());
        undelivered.extend(self.extract_stanzas(|stanza| stanza.elsewhere.is_some()));
        undelivered
    }

    /// As [`Outbox::take_now`], for a stream with XEP-0198.
    pub(super) fn take_managed(&self, out: &mut Vec<u8>) {
        let mut managed = self.managed.borrow_mut();
        let Some(managed) = managed.as_mut() else { return };
        let now = Instant::now();
        // If the stream is ending, stanzas that are delivered elsewhere were already removed. The limits do not apply to the
        // others.
        let is_open = self.state.get() == State::Open;
        if is_open {
            // The writer only returns here when the socket has taken all earlier bytes. So a client that responds without reading
            // does not move the window for long.
            managed.sent.mark_written(now);
            managed.advance_window();
            if managed.sent.is_miscounting() {
                self.release_read_messages(managed);
            }
        }
        let write = |element: &[u8], out: &mut Vec<u8>| {
            self.count(self.bytes.get() + self.framing.length(element));
            self.framing.write(element, out);
        };
        if !is_open {
            for handled in managed.pacer.take_waiting() {
                write(&management::answer(handled), out);
            }
        }

        let most_bytes = managed.most.1.get();
        if !(is_open && managed.is_full()) {
            self.take_pieces(|piece| {
                match piece {
                    Piece::Stanza(stanza) | Piece::Backlog(stanza) => {
                        self.framing.write(&stanza.bytes, out);
                        if managed.counting {
                            let length = stanza.bytes.len();
                            managed.change(|sent| {
                                sent.push(stanza, length, now);
                                sent.trim(most_bytes);
                            });
                        }
                    }
                    Piece::Element(bytes) => self.framing.write(&bytes, out),
                    Piece::Enabled(bytes) => {
                        self.framing.write(&bytes, out);
                        managed.counting = true;
                    }
                    Piece::Ready(bytes) => out.extend_from_slice(&bytes),
                    Piece::Answer => {
                        let count = managed.received.answer_request();
                        let mut spare = self.answer_length();
                        if !is_open || managed.pacer.admit(count, managed.received.last_received(), now) {
                            let answer = management::answer(count);
                            spare = spare.saturating_sub(self.framing.length(&answer));
                            self.framing.write(&answer, out);
                        }
                        self.count(self.bytes.get().saturating_sub(spare));
                    }
                }
                !(is_open && managed.is_full())
            });
        }
        // The window may have moved without a new stanza.
        managed.change(|sent| sent.trim(most_bytes));
        let is_full = managed.is_full();
        if is_full {
            self.stalled.notify_waiters();
        }
        if is_open && managed.counting {
            for handled in managed.pacer.take_due(managed.received.take_due(), now) {
                write(&management::answer(handled), out);
            }
            if managed.sent.request_if_due(now, is_full) {
                write(&management::ask(), out);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use althing_proto::stream::Framing;
    use althing_proto::time::Timestamp;

    use super::*;
    use crate::session::pressure::Pressure;
    use crate::session::stream::ack_pacer::COMMIT_WAIT;
    use crate::session::stream::resend_buffer::{MAX_REPEAT_DELAY, REQUEST_DELAY, STANZAS_PER_REQUEST};

    const AT: Option<Timestamp> = Some(Timestamp::from_millis(7));
    const ACK_TIMEOUT: Duration = Duration::from_mins(1);

    fn outbox() -> Outbox {
        Outbox::new(100_000, Arc::new(Pressure::new(1)), Framing::Tcp, Waiting::for_tests())
    }

    fn managed(most: usize) -> (Outbox, Arc<ReceivedStanzas>) {
        let outbox = outbox();
        let enabled = Bytes::from_static(b"<enabled/>");
        let received = outbox.manage(enabled, (most.into(), 100_000.into()), Waiting::for_tests()).unwrap();
        (outbox, received)
    }

    fn push(outbox: &Outbox, text: &'static str, elsewhere: Option<Timestamp>) {
        outbox
            .push_stanza(Entry::Stanza(None), Bytes::from_static(text.as_bytes()), (elsewhere, None))
            .unwrap();
    }

    fn taken(outbox: &Outbox) -> String {
        let mut out = Vec::new();
        outbox.take_now(&mut out);
        outbox.written(out.len());
        String::from_utf8(out).unwrap()
    }

    #[tokio::test]
    async fn stanzas_count_from_enabled_on_and_nothing_else_does() {
        let outbox = outbox();
        push(&outbox, "1", None);
        outbox.manage(Bytes::from_static(b"<enabled/>"), (9.into(), 9.into()), Waiting::for_tests()).unwrap();
        push(&outbox, "2", None);
        outbox.push_element(Bytes::from_static(b"<a/>")).unwrap();
        assert_eq!(taken(&outbox), "1<enabled/>2<a/>");
        assert_eq!(outbox.acknowledged(Count(2)), Err(TooHigh { handled: Count(2), sent: Count(1) }));
        assert_eq!(outbox.acknowledged(Count(1)), Ok(Acknowledged { stanzas: 1 }));
        assert_eq!(outbox.acknowledged(Count(1)), Ok(Acknowledged { stanzas: 0 }));
    }

    #[tokio::test]
    async fn a_client_that_acknowledges_nothing_is_sent_nothing_more() {
        let (outbox, _) = managed(2);
        for text in ["1", "2", "3"] {
            push(&outbox, text, None);
        }
        assert_eq!(taken(&outbox), "<enabled/>12<r xmlns='urn:xmpp:sm:3'/>");
        assert_eq!(taken(&outbox), "");
        outbox.acknowledged(Count(1)).unwrap();
        assert_eq!(taken(&outbox), "3<r xmlns='urn:xmpp:sm:3'/>");
    }

    #[tokio::test]
    async fn r3_the_client_is_asked_in_the_same_write() {
        let (outbox, _) = managed(1_000);
        for _ in 0..STANZAS_PER_REQUEST {
            push(&outbox, "x", None);
        }
        assert!(taken(&outbox).ends_with("x<r xmlns='urn:xmpp:sm:3'/>"));
        assert!(outbox.next_check(ACK_TIMEOUT).is_some_and(|at| at > Instant::now() + REQUEST_DELAY));
        assert!(!outbox.is_overdue(ACK_TIMEOUT) && outbox.is_overdue(Duration::ZERO));
        outbox.acknowledged(Count(STANZAS_PER_REQUEST as u32)).unwrap();
        assert_eq!(outbox.next_check(ACK_TIMEOUT), None);
        push(&outbox, "y", None);
        assert_eq!(taken(&outbox), "y");
        assert!(outbox.next_check(ACK_TIMEOUT).is_some_and(|at| at <= Instant::now() + REQUEST_DELAY));
        assert_eq!(outbox.bytes.get(), 0, "what it says itself is counted too");
    }

    #[tokio::test]
    async fn r4_unacknowledged_stanzas_are_delivered_elsewhere_in_order_and_not_written() {
        let (outbox, _) = managed(2);
        for (text, elsewhere) in [("1", AT), ("2", None), ("3", AT), ("4", None), ("5", AT)] {
            push(&outbox, text, elsewhere);
        }
        assert_eq!(taken(&outbox), "<enabled/>12<r xmlns='urn:xmpp:sm:3'/>");
        let undelivered = outbox.take_undelivered();
        let undelivered: Vec<&[u8]> = undelivered.iter().map(|stanza| &stanza.bytes[..]).collect();
        assert_eq!(undelivered, [b"1", b"3", b"5"]);
        outbox.close(Bytes::from_static(b"|"));
        assert_eq!(taken(&outbox), "4|");
        assert_eq!(outbox.bytes.get(), 0);
    }

    #[tokio::test]
    async fn r2_the_writer_acknowledges_newly_handled_stanzas() {
        let (outbox, received) = managed(9);
        let guard = received.begin();
        outbox.push_answer().unwrap();
        assert_eq!(taken(&outbox), "<enabled/><a xmlns='urn:xmpp:sm:3' h='0'/>");
        assert_eq!((taken(&outbox), outbox.bytes.get()), (String::new(), 0));
        drop(guard);
        let mut out = Vec::new();
        assert!(outbox.take(&mut out).await);
        assert_eq!(out, b"<a xmlns='urn:xmpp:sm:3' h='1'/>");
    }

    #[tokio::test(start_paused = true)]
    async fn a_repeated_count_waits_for_progress_or_for_a_second() {
        let (outbox, received) = managed(9);
        let ack = |count: u32| format!("<a xmlns='urn:xmpp:sm:3' h='{count}'/>");
        let request = || {
            outbox.push_answer().unwrap();
            taken(&outbox)
        };
        assert_eq!(taken(&outbox), "<enabled/>");
        let guard = received.begin();
        assert_eq!([request(), request(), request()], [ack(0), String::new(), String::new()]);
        push(&outbox, "1", None);
        assert_eq!(taken(&outbox), "1", "stanzas do not wait");
        outbox.acknowledged(Count(1)).unwrap();
        let second = Duration::from_secs(1);
        assert_eq!(outbox.next_check(ACK_TIMEOUT), Some(Instant::now() + second));
        tokio::time::advance(second).await;
        assert_eq!([taken(&outbox), request()], [ack(0).repeat(2), String::new()]);
        drop(guard);
        assert_eq!([taken(&outbox), request()], [ack(1), ack(1)], "a complete count never waits");
        assert_eq!(outbox.next_check(ACK_TIMEOUT), None);
        outbox.push_early_answer().unwrap();
        assert_eq!((taken(&outbox), outbox.bytes.get()), (String::new(), 0));
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_behind_a_message_gets_one_answer_after_the_commit_or_a_short_wait() {
        let (outbox, received) = managed(9);
        let ack = |count: u32| format!("<a xmlns='urn:xmpp:sm:3' h='{count}'/>");
        let request = || {
            outbox.push_patient_answer().unwrap();
            taken(&outbox)
        };
        assert_eq!(request(), format!("<enabled/>{}", ack(0)), "a complete count never waits");

        tokio::time::advance(REQUEST_DELAY * 5).await;
        let committed = received.begin();
        assert_eq!(request(), "");
        drop(committed);
        assert_eq!(taken(&outbox), ack(1));
        assert_eq!(outbox.next_check(ACK_TIMEOUT), None);

        drop(received.begin());
        let slow = received.begin();
        assert_eq!(request(), "");
        tokio::time::advance(COMMIT_WAIT).await;
        assert_eq!(taken(&outbox), ack(2));
        drop(slow);
        assert_eq!(taken(&outbox), ack(3));

        drop(received.begin());
        let _unfinished = received.begin();
        assert_eq!(request(), "");
        outbox.close(Bytes::from_static(b"|"));
        assert_eq!(taken(&outbox), format!("{}|", ack(4)));
        assert_eq!(outbox.bytes.get(), 0);
    }

    /// An answer that waits, because the client acknowledges nothing, has no lower number than answers that were sent meanwhile.
    #[tokio::test]
    async fn r2_no_answer_has_a_lower_number_than_an_earlier_one() {
        let (outbox, received) = managed(1);
        let [first, second] = [(); 2].map(|()| received.begin());
        outbox.push_answer().unwrap();
        push(&outbox, "1", None);
        assert_eq!(taken(&outbox), "<enabled/><a xmlns='urn:xmpp:sm:3' h='0'/>1<r xmlns='urn:xmpp:sm:3'/>");
        outbox.push_answer().unwrap();
        drop((first, second));
        assert_eq!(taken(&outbox), "<a xmlns='urn:xmpp:sm:3' h='2'/>");
        outbox.acknowledged(Count(1)).unwrap();
        assert_eq!(taken(&outbox), "<a xmlns='urn:xmpp:sm:3' h='2'/>");
    }

    /// Responds to each request with `handled(stanzas read)`, until `total` stanzas are read. Returns the number of requests.
    async fn read_all(outbox: &Outbox, total: u32, handled: impl Fn(u32) -> u32) -> u32 {
        (0..total).for_each(|_| push(outbox, "#", None));
        let mut read = 0;
        let mut requests = 0;
        while read < total {
            let text = taken(outbox);
            read += u32::try_from(text.matches('#').count()).unwrap();
            if text.contains("<r ") {
                requests += 1;
                assert!(requests < 1_000, "frozen after {read} stanzas");
                outbox.acknowledged(Count(handled(read))).unwrap();
            } else if text.is_empty() {
                tokio::time::sleep_until(outbox.next_check(ACK_TIMEOUT).unwrap()).await;
            }
        }
        requests
    }

    #[tokio::test(start_paused = true)]
    async fn any_wrong_count_costs_one_short_pause_and_at_most_half_of_the_window() {
        let counts: [fn(u32) -> u32; 5] =
            [|_| 0, |read| read / 2, |read| read - 1, |read| read - 125, |read| read - 249];
        for count in counts {
            let ((outbox, _), start) = (managed(250), Instant::now());
            assert!(read_all(&outbox, 10_000, count).await <= 80);
            assert!(start.elapsed() < REQUEST_DELAY * 3);
            assert!(outbox.held_bytes() <= 100_000 / size_of::<UnacknowledgedStanza>());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_stream_is_resumable_again_when_the_count_passes_the_dropped_stanzas() {
        let (outbox, _) = managed(250);
        read_all(&outbox, 5_000, |_| 0).await;
        outbox.acknowledged(Count(100)).unwrap();
        assert!(!outbox.can_resend() && outbox.acknowledged(Count(5_001)).is_err());
        outbox.acknowledged(Count(4_700)).unwrap();
        assert!(outbox.can_resend());
        let handed = outbox.hand_over();
        assert_eq!((handed.acknowledged, handed.stanzas.len()), (Count(4_700), 300));
    }

    #[tokio::test(start_paused = true)]
    async fn an_idle_client_that_miscounts_is_asked_less_and_less_often() {
        let ((outbox, _), start) = (managed(2), Instant::now());
        read_all(&outbox, 4, |_| 0).await;
        for _ in 0..10 {
            tokio::time::sleep_until(outbox.next_check(ACK_TIMEOUT).unwrap()).await;
            assert!(taken(&outbox).starts_with("<r "));
            outbox.acknowledged(Count(0)).unwrap();
        }
        assert!(outbox.unacknowledged_stanzas().is_empty(), "what it has read needs no push");
        assert!(start.elapsed() > MAX_REPEAT_DELAY * 3);
        outbox.acknowledged(Count(4)).unwrap();
        assert_eq!((outbox.is_miscounting(), outbox.next_check(ACK_TIMEOUT)), (false, None));
    }

    /// §4: a client may acknowledge without being asked. On a slow line, these look like responses that are too low.
    #[tokio::test(start_paused = true)]
    async fn unrequested_acknowledgements_on_a_slow_line_are_no_miscount() {
        let (outbox, _) = managed(16);
        (0..100).for_each(|_| push(&outbox, "#", None));
        for handled in 1..=100 {
            for _ in 0..3 {
                taken(&outbox);
                outbox.acknowledged(Count(handled)).unwrap();
                assert!(!outbox.is_miscounting());
            }
            tokio::time::advance(REQUEST_DELAY * 2).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_timeout_begins_when_the_socket_has_taken_the_request() {
        let (outbox, _) = managed(1);
        push(&outbox, "1", None);
        taken(&outbox);
        for is_overdue in [false, true] {
            tokio::time::advance(ACK_TIMEOUT).await;
            taken(&outbox);
            assert_eq!(outbox.is_overdue(ACK_TIMEOUT), is_overdue);
        }
    }

    /// The backlog of an interrupted stream can be larger than the limit of the queue.
    #[tokio::test]
    async fn a_resumed_stream_accepts_a_large_backlog() {
        let outbox = Outbox::new(10, Arc::new(Pressure::new(1)), Framing::Tcp, Waiting::for_tests());
        let stanza = |text: &'static str| UnacknowledgedStanza {
            bytes: Bytes::from_static(text.as_bytes()),
            elsewhere: None,
            known: None,
            pending_id: None,
            since: None,
        };
        let waiting = vec![stanza("12345678"), stanza("12345678")];
        drop(outbox.resume((Count(0), Count(0)), (waiting, 0), (9.into(), 20.into()), Waiting::for_tests()));
        assert!(outbox.pressure().is_congested(), "whoever writes to it is slowed down");
        push(&outbox, "1234", None);
        assert!(
            outbox.push_stanza(Entry::Stanza(None), vec![b'x'; 10].into(), (None, None)).is_err(),
            "it has an end"
        );
        assert_eq!(taken(&outbox).len(), 20 + management::ask().len());
        assert!(!outbox.pressure().is_congested());
        push(&outbox, "123456", None);
        assert!(
            outbox.push_stanza(Entry::Stanza(None), vec![b'x'; 5].into(), (None, None)).is_err(),
            "as ever"
        );
    }
}
