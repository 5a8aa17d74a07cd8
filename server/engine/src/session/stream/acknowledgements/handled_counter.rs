//! PURE: numbers the stanzas of a client, and counts those that are handled.
//!
//! The recorded count is never too high. It can be too low for one more commit after the store rejects a message and accepts later
//! ones, and while a request that messages have overtaken is outstanding. If the node fails then, the client resends messages that
//! are already stored.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

use althing_proto::stream::management::Count;

/// A client that asks again within this time may be waiting for each acknowledgement before it sends more. Its writes are not
/// deferred, since that would limit it to a few stanzas a second.
const MIN_DEFERRED_INTERVAL: Duration = Duration::from_secs(1);

/// A received stanza that is not handled.
#[derive(Debug, Clone, Copy)]
struct UnhandledStanza {
    /// How many parts are not complete: messages that are being stored, and the work of the session itself.
    outstanding: u32,
    /// How many of these parts have a position in the commit order.
    submitted: u32,
    /// Whether the session's own part is outstanding, and nothing that has to be stored can follow from it.
    last: bool,
}

impl UnhandledStanza {
    fn is_handled_after_commits(self) -> bool {
        // Without a submitted message, the last effect of the session is still to come.
        self.outstanding <= self.submitted + u32::from(self.last && self.submitted > 0)
    }
}

/// The position of a message in the commit order of its stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct EpochPosition {
    /// The epoch. If a message is not committed, a new one begins, and the positions of the old one are void.
    pub(super) epoch: u32,
    /// The number in the epoch, from 1.
    pub(super) number: u64,
}

/// A new position, and what its commit means.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct AssignedPosition {
    /// The number of stanzas that are handled once this and all earlier positions are committed.
    pub(super) handled: Count,
    /// The position.
    pub(super) position: EpochPosition,
}

/// Counts the stanzas of a client. A stanza is handled when no part of it and of all earlier stanzas is outstanding.
#[derive(Debug, Default)]
pub(super) struct HandledCounter {
    handled: Count,
    /// The stanzas after `handled`, in order.
    unhandled: VecDeque<UnhandledStanza>,
    /// All stanzas up to this one are handled once every message that has a position is committed.
    handled_after_commits: Count,
    /// The current epoch of the commit order, and the last position in it.
    epoch: u32,
    last_position: u64,
    /// The latest stanza with a message that got a position.
    last_message: Option<Count>,
    /// A stanza that takes so long that later messages no longer wait for it.
    slow_stanza: Option<Count>,
    /// The last stanza that was received before the client's last `<r/>`, if the answer acknowledged less.
    requested: Option<Count>,
    /// When the client last asked for more than could be acknowledged.
    requested_at: Option<Instant>,
    deferral: Deferral,
    /// The last number that the client was sent.
    acknowledged: Count,
    stored: StoredCount,
    /// Set when the stream moves to another connection: this one acknowledges no more than this number.
    frozen: Option<Count>,
}

/// Whether the write for the client's last `<r/>` may wait for the node's next commit.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum Deferral {
    /// It may not, or no longer.
    #[default]
    Forbidden,
    /// It may.
    Permitted,
    /// It has begun to wait. Any further write for the same request, such as a retry, is immediate.
    Used,
}

/// When the number of handled stanzas is written to the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WriteTime {
    /// With the next periodic write, because nobody has asked for it.
    Later,
    /// With the node's next commit: the client has asked, but is in no hurry.
    NextCommit,
    /// Immediately, because the client waits for it, or because it would send a stored message again.
    Now,
}

/// The actions that follow from a change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct NextActions {
    /// Send an acknowledgement to the client.
    pub(super) acknowledge: bool,
    /// Write the number of handled stanzas to the store.
    pub(super) write: Option<WriteTime>,
}

impl HandledCounter {
    /// A stream on which `handled` stanzas are handled and no others are received.
    pub(super) fn after(handled: Count) -> Self {
        HandledCounter {
            handled,
            acknowledged: handled,
            handled_after_commits: handled,
            stored: StoredCount::after(handled),
            ..HandledCounter::default()
        }
    }

    /// Counts a received stanza with one outstanding part: the session has to process it.
    pub(super) fn begin(&mut self) -> Count {
        self.unhandled.push_back(UnhandledStanza { outstanding: 1, submitted: 0, last: false });
        self.last_received()
    }

    /// The number of the last received stanza.
    pub(super) fn last_received(&self) -> Count {
        self.handled.plus(u32::try_from(self.unhandled.len()).unwrap_or(u32::MAX))
    }

    /// The number of the last handled stanza.
    pub(super) fn handled(&self) -> Count {
        self.handled
    }

    /// How many received stanzas are not handled.
    pub(super) fn unhandled_stanzas(&self) -> usize {
        self.unhandled.len()
    }

    fn find(&mut self, number: Count) -> Option<&mut UnhandledStanza> {
        let index = number.since(self.handled)?.checked_sub(1)?;
        self.unhandled.get_mut(usize::try_from(index).ok()?)
    }

    /// Adds an outstanding part to a stanza.
    pub(super) fn add_part(&mut self, number: Count) {
        if let Some(stanza) = self.find(number) {
            stanza.outstanding += 1;
        }
    }

    /// The session is about to perform an effect for this stanza. `last`: nothing that has to be stored can follow.
    pub(super) fn mark_last(&mut self, number: Count, last: bool) {
        if let Some(stanza) = self.find(number) {
            stanza.last = last;
        }
    }

    /// Whether messages have to wait because the store may not have the record of the stream yet.
    pub(super) fn needs_record(&self) -> bool {
        self.stored.is_limit && self.stored.awaits_record
    }

    /// Whether a message of this stanza has to wait for an earlier stanza, because its commit could not count it as handled.
    pub(super) fn needs_earlier_stanzas(&self, number: Count) -> bool {
        if !self.stored.is_limit || self.slow_stanza == Some(self.handled.next()) {
            return false;
        }
        let up_to =
            |last: Count| usize::try_from(last.since(self.handled).unwrap_or(0)).unwrap_or(usize::MAX);
        let earlier = self.unhandled.iter().take(up_to(number).saturating_sub(1));
        earlier.skip(up_to(self.handled_after_commits)).any(|stanza| !stanza.is_handled_after_commits())
    }

    /// Messages no longer wait for the first stanza that is not handled.
    pub(super) fn mark_first_slow(&mut self) {
        self.slow_stanza = Some(self.handled.next());
    }

    /// Gives an outstanding part of the stanza the next position in the commit order.
    pub(super) fn assign_position(&mut self, number: Count) -> AssignedPosition {
        if let Some(stanza) = self.find(number) {
            stanza.submitted += 1;
        }
        self.last_position += 1;
        self.last_message = Some(self.last_message.map_or(number, |last| later(last, number)));
        let handled = self.update_handled_after_commits();
        self.stored.submit(self.last_position, handled);
        AssignedPosition {
            handled,
            position: EpochPosition { epoch: self.epoch, number: self.last_position },
        }
    }

    /// A message with a position in `epoch` was not committed: a new epoch begins, unless this has already happened.
    pub(super) fn void_positions(&mut self, epoch: u32) {
        if epoch != self.epoch {
            return;
        }
        self.epoch = epoch.wrapping_add(1);
        self.last_position = 0;
        self.unhandled.iter_mut().for_each(|stanza| stanza.submitted = 0);
        self.handled_after_commits = self.handled;
        self.stored.void_positions();
    }

    /// Updates and returns the number of stanzas that are handled once all messages that have a position are committed.
    pub(super) fn update_handled_after_commits(&mut self) -> Count {
        let from = self.handled_after_commits.since(self.handled).unwrap_or(0);
        let later = self.unhandled.iter().skip(usize::try_from(from).unwrap_or(usize::MAX));
        let more = later.take_while(|stanza| stanza.is_handled_after_commits()).count();
        self.handled_after_commits = self.handled.plus(from).plus(u32::try_from(more).unwrap_or(0));
        self.handled_after_commits
    }

    /// Completes an outstanding part of a stanza. `own`: the part of the session itself. `committed`: the position of the message
    /// that was committed, if it had one. Returns whether the number of handled stanzas has changed.
    pub(super) fn finish_part(&mut self, number: Count, own: bool, committed: Option<EpochPosition>) -> bool {
        let committed = committed.filter(|position| position.epoch == self.epoch);
        if let Some(position) = committed {
            self.stored.mark_committed(position.number);
        }
        if let Some(stanza) = self.find(number) {
            stanza.outstanding = stanza.outstanding.saturating_sub(1);
            stanza.submitted = stanza.submitted.saturating_sub(u32::from(committed.is_some()));
            stanza.last &= !own;
        }
        let before = self.handled;
        while self.unhandled.pop_front_if(|stanza| stanza.outstanding == 0).is_some() {
            self.handled = self.handled.next();
        }
        self.handled != before
    }

    /// What the store knows about the stream.
    pub(super) fn stored(&mut self) -> &mut StoredCount {
        &mut self.stored
    }

    /// The store has created the record of the stream late, with `handled` stanzas. All earlier positions are void.
    pub(super) fn record_stored_late(&mut self, handled: Count) {
        self.void_positions(self.epoch);
        self.stored.record_stored();
        self.stored.end_write(handled, true);
    }

    /// Returns the number to write to the store now, if it has to change.
    pub(super) fn begin_write(&mut self) -> Option<Count> {
        self.stored.begin_write(self.handled)
    }

    /// The highest number that may be acknowledged.
    pub(super) fn acknowledgeable(&self) -> Count {
        self.frozen.unwrap_or_else(|| self.stored.acknowledgeable(self.handled))
    }

    /// The stream moves to another connection. Returns the highest number that this one may still acknowledge.
    pub(super) fn freeze(&mut self) -> Count {
        *self.frozen.insert(self.acknowledgeable())
    }

    /// The actions that are necessary now.
    pub(super) fn next_actions(&self) -> NextActions {
        let write = self.stored.needs_write(self.handled).then(|| self.write_time());
        NextActions { acknowledge: self.is_due(), write }
    }

    fn write_time(&self) -> WriteTime {
        if !self.stored.limits_acknowledgements() {
            return WriteTime::Later;
        }
        if self.last_message.is_some_and(|last| self.stored.needs_write(last)) {
            return WriteTime::Now;
        }

        match (self.requested, self.deferral) {
            (None, _) => WriteTime::Later,
            (Some(_), Deferral::Permitted) => WriteTime::NextCommit,
            (Some(_), Deferral::Forbidden | Deferral::Used) => WriteTime::Now,
        }
    }

    /// Decides whether the write for the request that was [just answered](Self::answer_request) may be deferred. A request
    /// that was fully answered, such as the one after a resumption, says nothing about the client's pace.
    pub(super) fn time_request(&mut self, now: Instant) {
        if self.requested.is_some() {
            let is_hasty = self.requested_at.replace(now).is_some_and(|at| now < at + MIN_DEFERRED_INTERVAL);
            self.deferral = if is_hasty { Deferral::Forbidden } else { Deferral::Permitted };
        }
    }

    /// As [`begin_write`](Self::begin_write), for a write that waits for the node's next commit. Returns `None` if it must not.
    pub(super) fn begin_deferred_write(&mut self) -> Option<Count> {
        if self.deferral != Deferral::Permitted {
            return None;
        }
        self.deferral = Deferral::Used;
        self.begin_write()
    }

    /// The stored number is needed now, so a deferred write has to stop waiting.
    pub(super) fn forbid_deferral(&mut self) {
        self.deferral = Deferral::Forbidden;
    }

    /// Whether a deferred write has to stop waiting.
    pub(super) fn is_deferral_forbidden(&self) -> bool {
        self.deferral == Deferral::Forbidden
    }

    /// The client has sent `<r/>`. Returns the number to acknowledge. If it is lower than the number of received stanzas, another
    /// acknowledgement follows later.
    pub(super) fn answer_request(&mut self) -> Count {
        self.acknowledged = self.acknowledgeable();
        self.requested = (self.acknowledged != self.last_received()).then(|| self.last_received());
        self.acknowledged
    }

    /// Returns the number to acknowledge without a new request, if an earlier one is not fully answered.
    pub(super) fn take_due(&mut self) -> Option<Count> {
        let requested = self.requested?;
        if self.acknowledgeable() == self.acknowledged {
            return None;
        }

        self.acknowledged = self.acknowledgeable();
        if self.acknowledged.since(requested).is_some() {
            self.requested = None;
        }
        Some(self.acknowledged)
    }

    /// Whether [`take_due`](Self::take_due) would return a number.
    pub(super) fn is_due(&self) -> bool {
        self.requested.is_some() && self.acknowledgeable() != self.acknowledged
    }
}

/// A message that was submitted to the store.
#[derive(Debug, Clone, Copy)]
struct SubmittedMessage {
    /// The number of stanzas that are handled once this message and all earlier ones are committed.
    handled: Count,
    is_committed: bool,
}

/// The number of handled stanzas that the store has recorded for a stream, and the writes that will change it.
#[derive(Debug, Default)]
pub(super) struct StoredCount {
    /// Whether the server acknowledges no more than is recorded.
    is_limit: bool,
    /// Whether the store may not have the record yet. Until then, committed messages do not change the number.
    awaits_record: bool,
    stored: Count,
    /// The number that is being written without a message.
    writing: Option<Count>,
    /// The submitted messages in commit order, beginning with the first that is not committed.
    submitted: VecDeque<SubmittedMessage>,
    /// The position of the first of these messages.
    first_position: u64,
}

/// Whether `one` comes after `other`. The numbers wrap around.
fn is_later(one: Count, other: Count) -> bool {
    one != other && one.since(other).is_some()
}

fn later(one: Count, other: Count) -> Count {
    if is_later(other, one) { other } else { one }
}

impl StoredCount {
    /// A stream on which `stored` stanzas are already handled.
    pub(super) fn after(stored: Count) -> Self {
        StoredCount { stored, ..StoredCount::default() }
    }

    /// The record of the stream is being created, with `handled` stanzas. `is_limit`: the server acknowledges no more than is
    /// recorded.
    pub(super) fn begin_record(&mut self, handled: Count, is_limit: bool) {
        self.is_limit = is_limit;
        self.awaits_record = true;
        self.stored = handled;
    }

    /// The store has created the record, before it commits any message that has a position.
    pub(super) fn record_stored(&mut self) {
        self.awaits_record = false;
        self.count_committed();
    }

    /// The store will not have a record.
    pub(super) fn record_missing(&mut self) {
        self.is_limit = false;
        self.awaits_record = false;
    }

    /// A message gets the next position in the commit order. `handled`: the number of stanzas that are handled once it and all
    /// earlier ones are committed.
    pub(super) fn submit(&mut self, position: u64, handled: Count) {
        if self.submitted.is_empty() {
            self.first_position = position;
        }
        self.submitted.push_back(SubmittedMessage { handled, is_committed: false });
    }

    /// The message at this position is committed.
    pub(super) fn mark_committed(&mut self, position: u64) {
        let index = position.checked_sub(self.first_position).and_then(|index| usize::try_from(index).ok());
        if let Some(message) = index.and_then(|index| self.submitted.get_mut(index)) {
            message.is_committed = true;
            self.count_committed();
        }
    }

    /// Adds the committed messages before the first one that is not committed.
    fn count_committed(&mut self) {
        while !self.awaits_record
            && let Some(message) = self.submitted.pop_front_if(|message| message.is_committed)
        {
            self.stored = later(self.stored, message.handled);
            self.first_position += 1;
        }
    }

    /// All positions are void.
    pub(super) fn void_positions(&mut self) {
        self.submitted.clear();
    }

    /// The number that the store will have when all current writes are complete.
    fn after_writes(&self) -> Count {
        let writing = self.writing.unwrap_or(self.stored);
        let submitted = self.submitted.back().map_or(self.stored, |message| message.handled);
        later(later(self.stored, writing), submitted)
    }

    /// Whether another write is necessary to record that `handled` stanzas are handled.
    pub(super) fn needs_write(&self, handled: Count) -> bool {
        !self.awaits_record && is_later(handled, self.after_writes())
    }

    /// Returns the number to write to the store now, if `handled` stanzas are handled. It then counts as being written.
    pub(super) fn begin_write(&mut self, handled: Count) -> Option<Count> {
        self.needs_write(handled).then(|| *self.writing.insert(handled))
    }

    /// The write of `number` has succeeded (`is_stored`) or failed.
    pub(super) fn end_write(&mut self, number: Count, is_stored: bool) {
        self.writing.take_if(|writing| *writing == number);
        if is_stored {
            self.stored = later(self.stored, number);
        }
    }

    /// Whether the server acknowledges no more than is recorded.
    pub(super) fn limits_acknowledgements(&self) -> bool {
        self.is_limit
    }

    /// The highest number that may be acknowledged if `handled` stanzas are handled.
    pub(super) fn acknowledgeable(&self, handled: Count) -> Count {
        if self.is_limit && is_later(handled, self.stored) { self.stored } else { handled }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn position(epoch: u32, number: u64) -> EpochPosition {
        EpochPosition { epoch, number }
    }

    fn assigned(handled: Count, epoch: u32, number: u64) -> AssignedPosition {
        AssignedPosition { handled, position: position(epoch, number) }
    }

    #[test]
    fn r2_an_unhandled_stanza_delays_the_acknowledgement_of_later_ones() {
        let mut received = HandledCounter::after(Count(u32::MAX - 1));
        let [one, two, three] = [(); 3].map(|()| received.begin());
        assert_eq!(three, Count(1), "counts go round");
        received.add_part(two);
        for number in [one, two, three] {
            received.finish_part(number, false, None);
        }
        assert_eq!((received.answer_request(), received.is_due()), (one, false));
        assert!(received.finish_part(two, false, None));
        assert_eq!((received.take_due(), received.take_due()), (Some(three), None));
        assert_eq!(received.unhandled_stanzas(), 0);
    }

    #[test]
    fn an_acknowledgement_is_sent_only_on_request() {
        let mut received = HandledCounter::default();
        let first = received.begin();
        assert_eq!(received.answer_request(), Count(0));
        let second = received.begin();
        received.finish_part(first, false, None);
        assert_eq!(received.take_due(), Some(first));
        received.finish_part(second, false, None);
        assert_eq!(received.take_due(), None, "the request was about the first");
        assert_eq!(received.answer_request(), second);
    }

    #[test]
    fn finishing_a_handled_stanza_again_changes_nothing() {
        let mut received = HandledCounter::default();
        let first = received.begin();
        received.finish_part(first, false, None);
        received.finish_part(first, false, None);
        received.add_part(first);
        assert_eq!((received.handled(), received.last_received()), (first, first));
    }

    #[test]
    fn r1_a_position_covers_the_stanzas_before_it() {
        let mut received = HandledCounter::after(Count(10));
        let [one, two, three] = [(); 3].map(|()| received.begin());
        // Each stanza has a message to store, and the session's own part.
        for number in [one, two, three] {
            received.add_part(number);
            received.mark_last(number, true);
        }
        assert_eq!(received.assign_position(two), assigned(Count(10), 0, 1), "the first may fail yet");
        assert_eq!(received.assign_position(one), assigned(two, 0, 2));
        received.finish_part(one, true, None);
        received.finish_part(one, false, Some(position(0, 2)));
        assert_eq!((received.handled(), received.update_handled_after_commits()), (one, two));
        received.finish_part(three, true, None);
        assert!(!received.finish_part(three, false, None), "it was no message");
        received.finish_part(two, true, None);
        assert!(received.finish_part(two, false, Some(position(0, 1))));
        assert_eq!((received.handled(), received.update_handled_after_commits()), (three, three));
    }

    /// A message that is not committed makes the later positions void. New positions count again.
    #[test]
    fn r1_a_message_that_is_not_committed_begins_a_new_epoch() {
        let mut received = HandledCounter::default();
        let [one, two, three] = [(); 3].map(|()| received.begin());
        for number in [one, two, three] {
            received.add_part(number);
            received.finish_part(number, true, None);
        }
        assert_eq!(
            [one, two].map(|number| received.assign_position(number)),
            [assigned(one, 0, 1), assigned(two, 0, 2)]
        );
        received.void_positions(0);
        received.void_positions(0);
        assert_eq!(received.update_handled_after_commits(), Count(0));
        assert_eq!(
            received.assign_position(one),
            assigned(one, 1, 1),
            "the commit for the second one is void"
        );
        received.finish_part(two, false, Some(position(0, 2)));
        assert_eq!(received.assign_position(three), assigned(three, 1, 2), "and is committed itself");
        received.finish_part(one, false, Some(position(1, 1)));
        assert_eq!((received.handled(), received.update_handled_after_commits()), (two, three));
    }

    #[test]
    fn r1_nothing_is_acknowledged_before_the_stream_has_its_record() {
        let mut received = HandledCounter::default();
        received.stored().begin_record(Count(0), true);
        let [first, second] = [(); 2].map(|()| received.begin());
        received.finish_part(first, true, None);
        assert_eq!((received.answer_request(), received.take_due()), (Count(0), None));
        assert_eq!(received.next_actions(), NextActions { acknowledge: false, write: None });
        received.record_stored_late(first);
        assert_eq!((received.is_due(), received.take_due(), received.take_due()), (true, Some(first), None));
        received.finish_part(second, true, None);
        assert_eq!(
            received.next_actions(),
            NextActions { acknowledge: false, write: Some(WriteTime::Now) },
            "it was asked for"
        );
        assert_eq!((received.begin_write(), received.take_due()), (Some(second), None));
        received.stored().end_write(second, true);
        assert_eq!((received.take_due(), received.take_due()), (Some(second), None));
        assert_eq!(received.next_actions(), NextActions { acknowledge: false, write: None });
        assert_eq!(
            received.assign_position(first).position.epoch,
            1,
            "the positions of the first epoch are void"
        );
    }

    #[test]
    fn only_a_client_that_asks_seldom_waits_for_the_next_commit() {
        let mut received = HandledCounter::default();
        received.stored().begin_record(Count(0), true);
        received.record_stored_late(Count(0));
        let mut now = Instant::now();

        // The pause before a stanza with a request, and the time of its write.
        for (pause, expected) in [
            (Duration::ZERO, WriteTime::NextCommit),
            (MIN_DEFERRED_INTERVAL / 2, WriteTime::Now),
            (MIN_DEFERRED_INTERVAL / 2, WriteTime::Now),
            (MIN_DEFERRED_INTERVAL, WriteTime::NextCommit),
        ] {
            now += pause;
            // A request that needs no write does not count.
            received.answer_request();
            received.time_request(now);

            let number = received.begin();
            received.finish_part(number, true, None);
            received.answer_request();
            received.time_request(now);
            assert_eq!(received.next_actions().write, Some(expected), "{number:?}");

            received.begin_write();
            received.stored().end_write(number, true);
            assert_eq!(received.take_due(), Some(number));
        }
    }

    /// Otherwise the client would discard stanzas that the next node does not count, and both would number later stanzas
    /// differently.
    #[test]
    fn r2_a_stream_that_moves_acknowledges_no_more_than_before() {
        let mut received = HandledCounter::default();
        let [one, two] = [(); 2].map(|()| received.begin());
        received.finish_part(one, true, None);
        assert_eq!(received.answer_request(), one);
        assert_eq!(received.freeze(), one);
        received.finish_part(two, true, None);
        assert_eq!((received.take_due(), received.answer_request(), received.freeze()), (None, one, one));
    }

    #[test]
    fn r1_a_stanza_that_may_have_more_messages_is_not_covered() {
        let mut received = HandledCounter::default();
        let [one, two] = [(); 2].map(|()| received.begin());
        received.add_part(one);
        received.mark_last(one, false);
        assert_eq!(received.assign_position(one).handled, Count(0), "to the first of several addresses");
        received.add_part(one);
        received.mark_last(one, true);
        assert_eq!(received.assign_position(one).handled, one);
        received.add_part(two);
        received.finish_part(two, true, None);
        received.mark_last(two, true);
        received.finish_part(two, true, None);
        assert_eq!(received.assign_position(two).handled, two);
    }

    /// The client would not send the second stanza again after a failure of the node.
    #[test]
    fn r1_a_repeated_message_does_not_cover_a_stanza_that_waits_for_it() {
        let mut received = HandledCounter::default();
        let [one, two] = [(); 2].map(|()| received.begin());
        received.add_part(one);
        received.finish_part(one, true, None);
        received.assign_position(one);
        received.void_positions(0);
        received.mark_last(two, true);
        assert_eq!(received.assign_position(one).handled, one);
    }

    #[test]
    fn r1_a_message_behind_a_refused_one_is_recorded_at_once_and_new_ones_wait() {
        let mut received = HandledCounter::default();
        received.stored().begin_record(Count(0), true);
        received.stored().record_stored();
        let [one, two, three] = [(); 3].map(|()| received.begin());
        for number in [one, two] {
            received.add_part(number);
            received.finish_part(number, true, None);
            received.assign_position(number);
        }
        assert!(!received.needs_earlier_stanzas(three), "messages do not wait for commits");
        received.void_positions(0);
        received.finish_part(one, false, None);
        assert!(received.needs_earlier_stanzas(three));
        received.finish_part(two, false, Some(position(0, 2)));
        assert!(!received.needs_earlier_stanzas(three));
        assert_eq!(received.next_actions().write, Some(WriteTime::Now));
    }

    proptest! {
        /// Compares with the plain rule: the handled stanzas are the longest prefix without outstanding parts.
        #[test]
        fn handled_is_the_longest_prefix(steps in proptest::collection::vec((0..3_u8, 0..20_u32), 0..200)) {
            let first = u32::MAX - 5;
            let mut received = HandledCounter::after(Count(first));
            let mut model: Vec<u32> = Vec::new();
            for (what, index) in steps {
                let number = Count(first).plus(index + 1);
                let outstanding = model.get_mut(index as usize).filter(|parts| **parts > 0);
                match (what, outstanding) {
                    (0, _) => {
                        received.begin();
                        model.push(1);
                    }
                    (1, Some(outstanding)) => {
                        received.add_part(number);
                        *outstanding += 1;
                    }
                    (2, Some(outstanding)) => {
                        received.finish_part(number, false, None);
                        *outstanding -= 1;
                    }
                    _ => {}
                }
                let handled = model.iter().take_while(|outstanding| **outstanding == 0).count() as u32;
                prop_assert_eq!(received.handled(), Count(first).plus(handled));
                prop_assert_eq!(received.last_received(), Count(first).plus(model.len() as u32));
            }
        }
    }
}

#[cfg(test)]
mod stored_count_tests {
    use super::*;

    fn stream() -> StoredCount {
        let mut stored = StoredCount::after(Count(10));
        stored.begin_record(Count(10), true);
        stored.record_stored();
        stored
    }

    #[test]
    fn r1_an_acknowledgement_waits_for_the_store() {
        let mut stored = stream();
        assert_eq!(stored.acknowledgeable(Count(12)), Count(10));
        assert_eq!(
            (stored.begin_write(Count(12)), stored.begin_write(Count(12))),
            (Some(Count(12)), None),
            "one write at a time"
        );
        assert_eq!(stored.acknowledgeable(Count(12)), Count(10), "it is being written");
        stored.end_write(Count(12), false);
        assert_eq!(stored.begin_write(Count(13)), Some(Count(13)), "written again, with the new stanzas");
        stored.end_write(Count(13), true);
        assert_eq!((stored.acknowledgeable(Count(14)), stored.needs_write(Count(13))), (Count(13), false));
        assert_eq!(stored.acknowledgeable(Count(11)), Count(11), "only handled stanzas are acknowledged");
    }

    #[test]
    fn r1_a_message_records_the_count_when_all_before_it_are_committed() {
        let mut stored = stream();
        stored.submit(1, Count(11));
        stored.submit(2, Count(13));
        assert!(!stored.needs_write(Count(13)), "the messages write it");
        stored.mark_committed(2);
        assert_eq!(stored.acknowledgeable(Count(13)), Count(10));
        stored.mark_committed(1);
        assert_eq!(stored.acknowledgeable(Count(13)), Count(13));
        stored.submit(3, Count(14));
        stored.mark_committed(3);
        assert_eq!(stored.acknowledgeable(Count(14)), Count(14));
    }

    #[test]
    fn r1_void_positions_do_not_change_the_count() {
        let mut stored = stream();
        stored.submit(1, Count(11));
        stored.submit(2, Count(12));
        stored.void_positions();
        stored.mark_committed(2);
        assert_eq!(
            (stored.acknowledgeable(Count(12)), stored.begin_write(Count(12))),
            (Count(10), Some(Count(12)))
        );
        stored.submit(1, Count(13));
        stored.mark_committed(1);
        assert_eq!(stored.acknowledgeable(Count(13)), Count(13));
    }

    #[test]
    fn r1_without_a_record_in_the_store_nothing_counts_until_it_is_there() {
        let mut stored = StoredCount::after(Count(0));
        stored.begin_record(Count(0), true);
        stored.submit(1, Count(1));
        stored.mark_committed(1);
        assert_eq!((stored.acknowledgeable(Count(1)), stored.begin_write(Count(2))), (Count(0), None));
        stored.record_stored();
        assert_eq!(stored.acknowledgeable(Count(1)), Count(1));
        stored.record_missing();
        assert_eq!(stored.acknowledgeable(Count(9)), Count(9), "there will be none");
    }

    #[test]
    fn a_count_that_limits_nothing_is_written_too() {
        let mut stored = StoredCount::after(Count(0));
        stored.begin_record(Count(0), false);
        stored.record_stored();
        assert_eq!(
            (stored.acknowledgeable(Count(2)), stored.begin_write(Count(2))),
            (Count(2), Some(Count(2)))
        );
    }
}
