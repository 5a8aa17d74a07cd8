//! The messages that are to be checked for their delivery. They pass the queue like events, and then wait in a lane of their own, in
//! the order of time. So the delivery of a message changes no row here.

use std::ops::Bound::Included;
use std::ops::Range;

use althing_proto::jid::Jid;
use althing_proto::stanza_id::StanzaId;

use super::log::{CHUNK_ENTRIES, Chunk, EventLog, HEAD_KEY, WATCH_LANE, chunk_key, lane_prefix};
use super::{EventKind, Fact, enqueue, is_on, record};
use crate::concern::prelude::*;
use crate::concerns::accounts::DISABLED;
use crate::concerns::inbox::InboxRow;
use crate::concerns::messages::INBOXES;
use crate::{MAX_PAGE, MessageOwner, RoomMessage};

/// The kind of an entry that has a [`Watch`]. No [`EventKind`] has this number.
pub(super) const WATCH: u8 = u8::MAX;

#[derive(Serialize, Deserialize)]
struct Watch {
    id: StanzaId,
    from: Jid,
    /// The account or the room.
    to: BareJid,
    /// The number of the message in the inbox; `None` for a room.
    seq: Option<u64>,
}

/// Has a message checked that was just put into the inbox of `owner`, with the number `seq`.
pub(crate) fn watch_inbox(
    rows: &mut Tx<'_, '_>,
    id: StanzaId,
    owner: &MessageOwner,
    seq: u64,
) -> Result<(), Fault> {
    watch(rows, || Watch { id, from: owner.peer.clone(), to: owner.owner.clone(), seq: Some(seq) })
}

/// Has a message checked that a room has just stored.
pub(crate) fn watch_room(rows: &mut Tx<'_, '_>, room: &BareJid, message: &RoomMessage) -> Result<(), Fault> {
    let from = || message.author.as_ref().unwrap_or(room).clone().into();
    watch(rows, || Watch { id: message.archived.id, from: from(), to: room.clone(), seq: None })
}

fn watch(rows: &mut Tx<'_, '_>, watch: impl FnOnce() -> Watch) -> Result<(), Fault> {
    if is_on(rows, EventKind::MessageUndelivered)? { enqueue(rows, WATCH, None, &watch()) } else { Ok(()) }
}

/// A message that has not reached some users.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WaitingMessage {
    /// Its id.
    pub id: StanzaId,
    /// Its sender.
    pub from: Jid,
    /// Its room, if any.
    pub room: Option<BareJid>,
    /// The users. The store does not find those of a room.
    pub users: Vec<BareJid>,
    /// The name of the API key that has sent it.
    pub cause: Option<String>,
}

/// The oldest watched messages, if they were stored before a time and are still in their inboxes, or belong to a room.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FindWaitingMessages {
    /// The time.
    pub before: Timestamp,
}

/// The answer to [`FindWaitingMessages`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WaitingMessages {
    /// The chunks that were examined; empty if none is due.
    pub chunks: Range<u64>,
    /// The messages, oldest first; at most [`MAX_PAGE`].
    pub messages: Vec<WaitingMessage>,
}

impl Lookup for FindWaitingMessages {
    type Answer = WaitingMessages;

    fn read(&self, rows: &Rows) -> Result<WaitingMessages, Fault> {
        FindDueWatches { before: self.before, now: Timestamp::from_millis(u64::MAX) }.read(rows)
    }
}

/// As [`FindWaitingMessages`], but messages with a future time are due too. Otherwise they would block all later ones.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FindDueWatches {
    /// Messages that were stored before this time are due.
    pub before: Timestamp,
    /// The current time.
    pub now: Timestamp,
}

impl Lookup for FindDueWatches {
    type Answer = WaitingMessages;

    fn read(&self, rows: &Rows) -> Result<WaitingMessages, Fault> {
        let (chunks, watches) = rows.between_batches(|tree| {
            let first = EventLog::read(tree)?.watched.start;
            tree.stop_if_incomplete()?;
            let mut chunks = first..first;
            let mut watches = Vec::new();
            for row in tree.rest_of_prefix(&lane_prefix(WATCH_LANE), Included(chunk_key(WATCH_LANE, first))) {
                let (key, value) = row?;
                let chunk: Chunk = decode(&key, &value)?;
                let is_due = chunk.time < self.before || chunk.time.is_future(self.now);
                if !is_due || watches.len() + CHUNK_ENTRIES > MAX_PAGE {
                    break;
                }
                for (_, entry) in chunk.entries {
                    watches.push((decode::<Watch>(&key, &entry.fact)?, entry.cause));
                }
                chunks.end += 1;
            }
            Ok((chunks, watches))
        })?;

        let mut messages = Vec::new();
        for (Watch { id, from, to, seq }, cause) in watches {
            let Some(seq) = seq else {
                messages.push(WaitingMessage { id, from, room: Some(to), users: Vec::new(), cause });
                continue;
            };
            if rows.read::<InboxRow>(&INBOXES.numbered(&to, seq))?.is_some_and(|row| row.id == id)
                && rows.get(&DISABLED.of(&to))?.is_none()
            {
                messages.push(WaitingMessage { id, from, room: None, users: vec![to], cause });
            }
        }
        Ok(WaitingMessages { chunks, messages })
    }
}

/// Writes an event for each message, and deletes examined chunks. Returns `false` and changes nothing if these are not the first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordUndelivered {
    /// See [`WaitingMessages::chunks`]. Only their start, if more events follow for them.
    pub chunks: Range<u64>,
    /// The messages.
    pub messages: Vec<WaitingMessage>,
}

impl Apply for RecordUndelivered {
    type Outcome = bool;
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Routes;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<bool, Refusal> {
        let mut log = EventLog::read(&*rows)?;
        if self.chunks.start != log.watched.start || self.chunks.end > log.watched.end {
            return Ok(false);
        }
        for WaitingMessage { id, from, room, users, cause } in self.messages {
            rows.cause = cause;
            record(rows, || Fact::MessageUndelivered { id, from, room, users })?;
        }
        log.watched.start = log.watched.start.max(self.chunks.end);
        self.chunks.for_each(|number| rows.remove(chunk_key(WATCH_LANE, number)));
        rows.put(HEAD_KEY.to_vec(), &log)?;
        Ok(true)
    }
}
