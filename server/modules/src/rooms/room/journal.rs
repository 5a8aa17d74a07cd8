//! PURE: an index of the stored events of a room. They are kept for a short time, for sessions that have missed them.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use althing_base::rules::room_events::{Event, StoredEvents};
use althing_cluster::routes::BindIndex;
use althing_proto::stanza_id::StanzaId;
use althing_proto::time::Timestamp;
use althing_storage::{RoomChange, RoomHead};

use super::STEP_ROWS;

/// How long events are kept. A client that repeats a message later than this is not recognized.
const RETENTION: Duration = Duration::from_mins(5);
/// The same for a room that does not exist any more.
const RETENTION_AFTER_END: Duration = Duration::from_secs(5);
/// Older events are deleted earlier if all together have more bytes.
const MAX_BYTES: usize = 8 << 20;

#[derive(Default)]
pub(super) struct Journal {
    entries: VecDeque<Entry>,
    bytes: usize,
    /// The session that has sent each recent message.
    senders: HashMap<StanzaId, BindIndex>,
}

struct Entry {
    number: u64,
    stamp: Timestamp,
    bytes: usize,
    has_broadcast: bool,
    fingerprints: Vec<StanzaId>,
}

impl Entry {
    fn is_expired(&self, now: Timestamp, exists: bool) -> bool {
        now.since(self.stamp) >= if exists { RETENTION } else { RETENTION_AFTER_END }
    }
}

impl Journal {
    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Lowers later times to `now`. Events from a clock that was ahead then get the usual retention, and expire in order.
    pub(super) fn lower_times(&mut self, now: Timestamp) {
        for entry in self.entries.iter_mut().rev().take_while(|entry| entry.stamp > now) {
            entry.stamp = now;
        }
    }

    pub(super) fn add(&mut self, stored: &StoredEvents) {
        self.lower_times(stored.stamp);
        let bytes = stored.events.iter().map(Event::bytes).sum();
        self.bytes += bytes;
        self.senders.extend(stored.fingerprints.iter().copied());
        self.entries.push_back(Entry {
            number: stored.number,
            stamp: stored.stamp,
            bytes,
            has_broadcast: stored.events.iter().any(|event| event.receiver().is_none()),
            fingerprints: stored.fingerprints.iter().map(|(fingerprint, _)| *fingerprint).collect(),
        });
    }

    /// The session that has sent the message with this fingerprint.
    pub(super) fn sender_of(&self, fingerprint: StanzaId) -> Option<BindIndex> {
        self.senders.get(&fingerprint).copied()
    }

    /// Whether there are events, and all have expired.
    pub(super) fn is_expired(&self, now: Timestamp, exists: bool) -> bool {
        self.entries.back().is_some_and(|entry| entry.is_expired(now, exists))
    }

    /// Adds the deletion of expired events to `changes`. It causes a commit of its own only when all have expired.
    pub(super) fn expire(
        &mut self,
        now: Timestamp,
        exists: bool,
        head: &mut RoomHead,
        changes: &mut Vec<RoomChange>,
    ) {
        let is_expired = |entry: &Entry| entry.is_expired(now, exists);
        if changes.is_empty() && !self.is_expired(now, exists) {
            return;
        }
        self.delete_oldest(|entry, bytes| is_expired(entry) || bytes > MAX_BYTES, head, changes);
    }

    /// Adds the deletion of the events up to `number` to `changes`, as far as they fit into a step.
    pub(super) fn delete_through(&mut self, number: u64, head: &mut RoomHead, changes: &mut Vec<RoomChange>) {
        self.delete_oldest(|entry, _| entry.number <= number, head, changes);
    }

    /// Deletes events while `is_due` holds for the oldest entry and the size of all.
    fn delete_oldest(
        &mut self,
        is_due: impl Fn(&Entry, usize) -> bool,
        head: &mut RoomHead,
        changes: &mut Vec<RoomChange>,
    ) {
        for _ in 0..STEP_ROWS {
            let Some(entry) = self.entries.pop_front_if(|entry| is_due(entry, self.bytes)) else { return };
            self.bytes -= entry.bytes;
            for fingerprint in &entry.fingerprints {
                self.senders.remove(fingerprint);
            }
            if entry.has_broadcast {
                head.expired_events = entry.number;
            }
            changes.push(RoomChange::Events(entry.number, None));
        }
    }
}
