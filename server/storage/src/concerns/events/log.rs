//! The numbered events. They are stored in chunks, and in two lanes that share their numbers: the audit log has a lane of its own,
//! because it is kept longer.

use std::ops::Bound::Excluded;
use std::ops::Range;

use althing_cluster::wire;
use althing_proto::stanza_id::StanzaId;
use bytes::Bytes;

use super::waiting::WATCH;
use super::{
    EVENT_QUEUE, EVENT_QUEUE_KEY, EVENT_SWITCH_KEY, Entry, EventCursor, EventKind, EventKinds, Fact, LOG,
};
use crate::concern::prelude::*;
use crate::concern::{Tree, within};
use crate::concerns::messages::{PageFill, text_of};
use crate::concerns::rooms;
use crate::keyspace::number_in;
use crate::{MAX_PAGE, MAX_PAGE_BYTES};

pub(crate) const HEAD_KEY: &[u8] = &[LOG.kind()];

/// The second byte of the key of a chunk.
const MAIN_LANE: u8 = 0;
const AUDIT_LANE: u8 = 1;
pub(super) const WATCH_LANE: u8 = 2;

/// A chunk ends when it has this many events, or facts of this many bytes.
pub(super) const CHUNK_ENTRIES: usize = 64;
const CHUNK_BYTES: usize = 8 << 10;
/// One change numbers the events of this many rows, or bytes, of the queue.
const MAX_NUMBERED_ROWS: usize = 2_000;
const MAX_NUMBERED_BYTES: usize = 512 << 10;
/// How many rows of the queue the first round trip to PostgreSQL fetches.
const EXPECTED_QUEUE_ROWS: usize = 128;
/// Maximum number of chunks of a lane that one query examines, or one change deletes.
const MAX_CHUNKS: usize = 256;

pub(super) fn lane_prefix(lane: u8) -> [u8; 2] {
    [LOG.kind(), lane]
}

/// The key of a chunk. In a lane of events, `number` is that of its last one.
pub(super) fn chunk_key(lane: u8, number: u64) -> Vec<u8> {
    [lane_prefix(lane).as_slice(), &number.to_be_bytes()].concat()
}

/// Entries with their numbers.
#[derive(Serialize, Deserialize)]
pub(super) struct Chunk {
    /// When they were numbered. It is the first field, so that it can be read alone.
    pub(super) time: Timestamp,
    epoch: u64,
    pub(super) entries: Vec<(u64, Entry)>,
}

/// The totals of a lane.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventLane {
    /// The number of its last deleted event.
    pub expired: u64,
    /// The size of its rows, in bytes.
    pub bytes: u64,
    /// The time of its oldest chunk.
    pub oldest: Option<Timestamp>,
}

impl EventLane {
    fn is_due(&self, before: Timestamp, max_bytes: u64) -> bool {
        self.oldest.is_some_and(|oldest| oldest < before || self.bytes > max_bytes)
    }
}

/// The totals of the log.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventLog {
    /// Changes when the store goes back, after which numbers are used again. 0 before the first event.
    pub epoch: u64,
    /// See [`NumberEvents::origin`].
    origin: u64,
    /// The number of the newest event.
    pub last: u64,
    /// All kinds but [`EventKind::Audit`].
    pub main: EventLane,
    /// The audit log.
    pub audit: EventLane,
    /// The numbers of the chunks with messages that are to be checked for their delivery.
    pub watched: Range<u64>,
}

impl EventLog {
    pub(super) fn read(rows: &impl ReadRows) -> Result<EventLog, Fault> {
        Ok(rows.read(HEAD_KEY)?.unwrap_or_default())
    }

    pub(super) fn lane_mut(&mut self, lane: u8) -> &mut EventLane {
        if lane == AUDIT_LANE { &mut self.audit } else { &mut self.main }
    }

    /// The earliest place after which no event of these kinds is missing.
    pub fn start(&self, kinds: EventKinds) -> EventCursor {
        let expired = |lane| if lane == AUDIT_LANE { self.audit.expired } else { self.main.expired };
        EventCursor { epoch: self.epoch, number: lanes_of(kinds).map(expired).max().unwrap_or(0) }
    }

    /// The place after the newest event.
    pub fn end(&self) -> EventCursor {
        EventCursor { epoch: self.epoch, number: self.last }
    }

    /// Whether the log has all events of these kinds after `cursor`.
    pub fn continues(&self, cursor: EventCursor, kinds: EventKinds) -> bool {
        let is_own = cursor.epoch == self.epoch || cursor == EventCursor::default();
        is_own && (self.start(kinds).number..=self.last).contains(&cursor.number)
    }
}

fn lanes_of(kinds: EventKinds) -> impl Iterator<Item = u8> {
    let has_others = !kinds.without(EventKind::Audit.into()).is_empty();
    has_others.then_some(MAIN_LANE).into_iter().chain(kinds.contains(EventKind::Audit).then_some(AUDIT_LANE))
}

/// The row at [`HEAD_KEY`] in a store that has gone back. `number` identifies that occasion.
pub(crate) fn with_epoch(value: &[u8], number: u64) -> Result<Vec<u8>, Fault> {
    let log = EventLog { epoch: number.max(1), origin: 0, ..decode(HEAD_KEY, value)? };
    wire::encode(&log).map_err(|error| Fault::row(HEAD_KEY, &error))
}

pub(super) fn restored(key: &[u8], value: &[u8], restore: u64) -> Result<Option<Vec<u8>>, Fault> {
    if key == HEAD_KEY { with_epoch(value, restore).map(Some) } else { Ok(Some(value.to_vec())) }
}

/// The totals of the log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetEventLog;

impl Lookup for GetEventLog {
    type Answer = EventLog;

    fn read(&self, rows: &Rows) -> Result<EventLog, Fault> {
        Ok(rows.read(HEAD_KEY)?.unwrap_or_default())
    }
}

/// The first rows of the queue, as of one moment. So with each event, they have the earlier ones of its account or room.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FindNewEvents;

/// The answer to [`FindNewEvents`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewEvents {
    /// The keys of the rows, for [`NumberEvents`].
    pub keys: Vec<Bytes>,
    /// Whether the queue has more.
    pub has_more: bool,
    /// The kinds that are on.
    pub kinds: EventKinds,
    /// The totals of the log.
    pub log: EventLog,
}

impl Lookup for FindNewEvents {
    type Answer = NewEvents;

    fn read(&self, rows: &Rows) -> Result<NewEvents, Fault> {
        rows.between_batches(|tree| {
            let kinds = tree.read(EVENT_SWITCH_KEY)?.unwrap_or_default();
            let mut found =
                NewEvents { keys: Vec::new(), has_more: false, kinds, log: EventLog::read(tree)? };
            let mut bytes = 0;
            for row in
                tree.rest_of_prefix(EVENT_QUEUE_KEY, Excluded(EVENT_QUEUE_KEY)).expecting(EXPECTED_QUEUE_ROWS)
            {
                if found.keys.len() == MAX_NUMBERED_ROWS || bytes >= MAX_NUMBERED_BYTES {
                    found.has_more = true;
                    break;
                }
                let (key, value) = row?;
                bytes += value.len();
                found.keys.push(key);
            }
            Ok(found)
        })
    }
}

/// Moves rows of the queue to the log, and returns the number of their events. A row that is gone is skipped, so the change can be
/// repeated, and several nodes can make it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NumberEvents {
    /// See [`NewEvents::keys`].
    pub keys: Vec<Bytes>,
    /// The current time.
    pub now: Timestamp,
    /// A random number, which becomes the epoch if a new one is needed.
    pub random: u64,
    /// A number that changes when the cluster is recovered from one replica, which begins a new epoch. 0 for a single server.
    pub origin: u64,
}

impl Apply for NumberEvents {
    type Outcome = u32;
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Nothing;

    fn check(&self) -> Result<(), StorageError> {
        within("list of ids", self.keys.len(), MAX_NUMBERED_ROWS)
    }

    fn wants(&self, keys: &mut Vec<Vec<u8>>) {
        keys.push(HEAD_KEY.to_vec());
        keys.extend(self.keys.iter().map(|key| key.to_vec()));
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<u32, Refusal> {
        let mut log = EventLog::read(&*rows)?;
        if log.epoch == 0 || (log.origin != 0 && log.origin != self.origin) {
            log.epoch = self.random.max(1);
        }
        log.origin = self.origin;

        let first = log.last;
        let mut lanes = [Vec::new(), Vec::new(), Vec::new()];
        for key in self.keys.iter().filter(|key| EVENT_QUEUE.has(key) && key.len() > 1) {
            let Some(value) = rows.get(key)? else { continue };
            rows.remove(key.to_vec());
            let mut rest = &value[..];
            while !rest.is_empty() {
                let entry: Entry;
                (entry, rest) = wire::decode_first(rest).map_err(|error| Fault::row(key, &error))?;
                let lane = match entry.kind {
                    WATCH => WATCH_LANE,
                    kind if kind == EventKind::Audit as u8 => AUDIT_LANE,
                    _ => MAIN_LANE,
                };
                log.last += u64::from(lane != WATCH_LANE);
                lanes[usize::from(lane)].push((log.last, entry));
            }
        }

        for (lane, entries) in (0..).zip(lanes) {
            self.append(rows, &mut log, lane, entries)?;
        }
        rows.put(HEAD_KEY.to_vec(), &log)?;
        Ok(u32::try_from(log.last - first).unwrap_or(u32::MAX))
    }
}

impl NumberEvents {
    fn append(
        &self,
        rows: &mut Tx<'_, '_>,
        log: &mut EventLog,
        lane: u8,
        entries: Vec<(u64, Entry)>,
    ) -> Result<(), Fault> {
        let mut entries = entries.into_iter().peekable();
        while entries.peek().is_some() {
            let mut chunk = Chunk { time: self.now, epoch: log.epoch, entries: Vec::new() };
            let mut bytes = 0;
            let mut last = 0;
            while chunk.entries.len() < CHUNK_ENTRIES
                && bytes < CHUNK_BYTES
                && let Some((number, entry)) = entries.next()
            {
                bytes += entry.fact.len();
                last = number;
                chunk.entries.push((number, entry));
            }

            let key = chunk_key(lane, if lane == WATCH_LANE { log.watched.end } else { last });
            let value = wire::encode(&chunk).map_err(|error| Fault::row(&key, &error))?;
            if lane == WATCH_LANE {
                log.watched.end += 1;
            } else {
                let totals = log.lane_mut(lane);
                totals.bytes += (key.len() + value.len()) as u64;
                totals.oldest.get_or_insert(self.now);
            }
            rows.put_bytes(key, value);
        }
        Ok(())
    }
}

/// Deletes the oldest events. Returns whether there are more to delete.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExpireEvents {
    /// Events before this time are deleted.
    pub before: Timestamp,
    /// The same for the audit log.
    pub audit_before: Timestamp,
    /// Maximum size of each lane, in bytes.
    pub max_bytes: u64,
}

impl ExpireEvents {
    /// Whether the change would delete anything.
    pub fn is_due(&self, log: &EventLog) -> bool {
        log.main.is_due(self.before, self.max_bytes) || log.audit.is_due(self.audit_before, self.max_bytes)
    }
}

impl Apply for ExpireEvents {
    type Outcome = bool;
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Nothing;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<bool, Refusal> {
        let mut log = EventLog::read(&*rows)?;
        if !self.is_due(&log) {
            return Ok(false);
        }

        for (lane, before) in [(MAIN_LANE, self.before), (AUDIT_LANE, self.audit_before)] {
            let totals = log.lane_mut(lane);
            let prefix = lane_prefix(lane);
            let mut deleted = Vec::new();
            let start = chunk_key(lane, totals.expired);
            totals.oldest = None;
            for row in rows.scan(&prefix, Excluded(start.as_slice())) {
                let (key, value) = row?;
                let (time, _) = wire::decode_first(&value).map_err(|error| Fault::row(&key, &error))?;
                totals.oldest = Some(time);
                if deleted.len() == MAX_CHUNKS || !totals.is_due(before, self.max_bytes) {
                    break;
                }
                let bytes = totals.bytes.saturating_sub((key.len() + value.len()) as u64);
                *totals = EventLane { expired: number_in(&key)?, bytes, oldest: None };
                deleted.push(key);
            }
            deleted.into_iter().for_each(|key| rows.remove(key));
        }

        rows.put(HEAD_KEY.to_vec(), &log)?;
        Ok(self.is_due(&log))
    }
}

/// An event of the log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoggedEvent {
    /// Its number, with the epoch in which it got it. No other event has both.
    pub id: EventCursor,
    /// When it happened, or when it was numbered.
    pub time: Timestamp,
    /// The name of the API key that has caused it.
    pub cause: Option<String>,
    /// What it tells.
    pub fact: Fact,
}

/// The next events of some kinds. There are none unless the log [continues](EventLog::continues) the cursor.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadEvents {
    /// The place to begin at.
    pub after: EventCursor,
    /// The kinds.
    pub kinds: EventKinds,
    /// Maximum number of events; [`MAX_PAGE`] at most.
    pub limit: u32,
}

/// The answer to [`ReadEvents`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventPage {
    /// The events, sorted by number.
    pub events: Vec<LoggedEvent>,
    /// The page covers all numbers up to this one.
    pub through: u64,
    /// The totals of the log.
    pub log: EventLog,
}

impl Lookup for ReadEvents {
    type Answer = EventPage;

    fn read(&self, rows: &Rows) -> Result<EventPage, Fault> {
        let limit = (self.limit as usize).clamp(1, MAX_PAGE);
        rows.between_batches(|tree| {
            let log = EventLog::read(tree)?;
            let mut page = EventPage { events: Vec::new(), through: log.last, log };
            if self.after.number == page.through || !page.log.continues(self.after, self.kinds) {
                return Ok(page);
            }
            for lane in lanes_of(self.kinds) {
                self.read_lane(tree, lane, limit, &mut page)?;
            }
            page.events.retain(|event| event.id.number <= page.through);
            page.events.sort_by_key(|event| event.id.number);
            if page.events.len() > limit {
                page.events.truncate(limit);
                page.through = page.events.last().map_or(page.through, |event| event.id.number);
            }
            Ok(page)
        })
    }
}

impl ReadEvents {
    /// Adds the events of a lane to the page, and lowers its end if the lane may have more.
    fn read_lane(&self, tree: &Tree, lane: u8, limit: usize, page: &mut EventPage) -> Result<(), Fault> {
        let start = chunk_key(lane, self.after.number);
        let before = page.events.len();
        let mut bytes = 0;
        for (count, row) in (1..).zip(tree.rest_of_prefix(&lane_prefix(lane), Excluded(&start))) {
            let (key, value) = row?;
            let chunk: Chunk = decode(&key, &value)?;
            for (number, entry) in chunk.entries {
                if number > self.after.number && self.kinds.has_number(entry.kind) {
                    page.events.push(LoggedEvent {
                        id: EventCursor { epoch: chunk.epoch, number },
                        time: entry.time.unwrap_or(chunk.time),
                        cause: entry.cause,
                        fact: decode(&key, &entry.fact)?,
                    });
                }
            }

            let last = number_in(&key)?;
            bytes += value.len();
            let is_full =
                count == MAX_CHUNKS || bytes >= MAX_PAGE_BYTES || page.events.len() - before >= limit;
            if is_full || last >= page.through {
                page.through = page.through.min(last);
                break;
            }
        }
        Ok(())
    }
}

/// The stored message that an event refers to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventText {
    /// Its id.
    pub id: StanzaId,
    /// Its room, unless it is a message of accounts.
    pub room: Option<BareJid>,
}

impl Fact {
    /// The message whose text belongs to the event.
    pub fn text(&self) -> Option<EventText> {
        match self {
            Fact::MessageStored { id, .. } => Some(EventText { id: *id, room: None }),
            Fact::MessageUndelivered { id, room, .. } => Some(EventText { id: *id, room: room.clone() }),
            Fact::RoomMessage { id, room, .. } => Some(EventText { id: *id, room: Some(room.clone()) }),
            _ => None,
        }
    }
}

/// The stanzas of the first of these messages: as many as fit into a page, and at least one. That of a deleted or retracted message
/// is `None`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadEventTexts {
    /// The messages; at most [`MAX_PAGE`].
    pub texts: Vec<EventText>,
}

impl Lookup for ReadEventTexts {
    type Answer = Vec<Option<Bytes>>;

    fn check(&self) -> Result<(), StorageError> {
        within("list of ids", self.texts.len(), MAX_PAGE)
    }

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        let mut stanzas = Vec::new();
        let mut fill = PageFill::default();
        for EventText { id, room } in &self.texts {
            let found = rows.between_batches(|tree| match room {
                Some(room) => rooms::room_text_of(tree, room, *id),
                None => text_of(tree, *id),
            })?;
            let xml = found.filter(|(_, is_retracted)| !is_retracted).map(|(xml, _)| xml);
            if !fill.takes(u32::MAX, xml.as_ref().map_or(0, Bytes::len)) {
                break;
            }
            stanzas.push(xml);
        }
        Ok(stanzas)
    }
}
