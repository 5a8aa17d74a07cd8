//! The messages of a room, and queries for them (XEP-0313).
//!
//! The id of a message contains its number, the numbers have no gaps, and the times never decrease. So queries by id and by time
//! need no index.

use std::ops::Range;

use althing_proto::jid::Jid;
use althing_proto::stanza_id::StanzaId;
use bytes::Bytes;

use super::{HEADS, MAX_PAGE_BYTES, MESSAGES, RoomHead, numbered_key};
use crate::concern::Tree;
use crate::concern::prelude::*;
use crate::concerns::events::{self, Fact};
use crate::concerns::imports::{ListPastRestores, find_imported_message};
use crate::{ArchivePage, ArchiveQuery, ArchivedMessage, MAX_PAGE, UnknownStanzaId, check_query};

/// Maximum number of messages that one query examines.
const MAX_EXAMINED: usize = 2_000;

/// Messages are fetched from PostgreSQL a page at a time, and at least this many.
const MIN_FETCHED: usize = 32;

/// No restore loses more messages of one room. A higher number is the random beginning of an id from elsewhere.
const MAX_LOST_MESSAGES: u64 = 1 << 32;

/// A message in a room.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoomMessage {
    /// The message, with an id from [`RoomMessage::id_for`].
    pub archived: ArchivedMessage,
    /// The user who has sent it; `None` for the room itself.
    pub author: Option<BareJid>,
    /// The nickname of the author.
    pub nick: String,
    /// Whether new occupants get it as history.
    pub is_history: bool,
}

impl RoomMessage {
    /// The id of the message with this number: the number, and a tag that cannot be guessed without `secret`.
    pub fn id_for(number: u64, secret: &[u8]) -> StanzaId {
        let mut id = *StanzaId::derived(secret, &[b"message", &number.to_be_bytes()]).as_bytes();
        id[..8].copy_from_slice(&number.to_be_bytes());
        StanzaId::from_bytes(id)
    }

    /// The number of the message in its room.
    pub fn number(&self) -> u64 {
        number_in(self.archived.id)
    }

    /// Whether `with` is the occupant's address or the author's account.
    fn is_from(&self, room: &BareJid, with: &Jid) -> bool {
        match with.to_bare() {
            bare if bare == *room => with.resource().is_none_or(|nick| nick.as_str() == self.nick),
            bare => self.author == Some(bare),
        }
    }
}

/// The number of the message with this id.
pub(crate) fn number_in(id: StanzaId) -> u64 {
    (u128::from_be_bytes(*id.as_bytes()) >> 64) as u64
}

/// Adds a message, or replaces it by its tombstone.
pub(super) fn put_message(rows: &mut Tx<'_, '_>, room: &BareJid, message: RoomMessage) -> Result<(), Fault> {
    rows.put(numbered_key(&MESSAGES, room, message.number()), &message)?;
    let ArchivedMessage { id, stamp, retracted, .. } = message.archived;
    if retracted {
        return events::record(rows, || Fact::RoomRetracted {
            room: room.clone(),
            id,
            author: message.author,
        });
    }
    events::watch_room(rows, room, &message)?;
    let RoomMessage { author, nick, .. } = message;
    events::record_at(rows, Some(stamp), || Fact::RoomMessage { room: room.clone(), id, author, nick })
}

/// The text of a message, and whether it is a tombstone.
pub(crate) fn room_text_of(
    tree: &Tree,
    room: &BareJid,
    id: StanzaId,
) -> Result<Option<(Bytes, bool)>, Fault> {
    let message = tree.read::<RoomMessage>(&numbered_key(&MESSAGES, room, number_in(id)))?;
    let archived = message.map(|message| message.archived).filter(|archived| archived.id == id);
    Ok(archived.map(|archived| (archived.xml, archived.retracted)))
}

/// A page of the archive of a room.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadRoomArchive {
    /// The room.
    pub room: BareJid,
    /// The conditions.
    pub query: ArchiveQuery,
}

/// The answer to [`ReadRoomArchive`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoomMessages {
    /// The messages, oldest first.
    pub messages: Vec<RoomMessage>,
    /// See [`ArchivePage::complete`].
    pub complete: bool,
    /// The number of messages between the times of the query, if it asks neither for an author nor for ids.
    pub count: Option<u64>,
    /// See [`ArchivePage::looked`].
    pub looked: Option<StanzaId>,
}

impl From<RoomMessages> for ArchivePage {
    fn from(RoomMessages { messages, complete, count, looked }: RoomMessages) -> Self {
        let messages = messages.into_iter().map(|message| message.archived).collect();
        ArchivePage { messages, complete, count, looked }
    }
}

impl ReadRoomArchive {
    fn message(&self, rows: &Rows, number: u64) -> Result<Option<RoomMessage>, Fault> {
        rows.read(&numbered_key(&MESSAGES, &self.room, number))
    }

    /// The number of the message with this id, or of the imported one that had it.
    fn find(&self, rows: &Rows, id: StanzaId) -> Result<Option<u64>, Fault> {
        match self.message(rows, number_in(id))? {
            Some(message) if message.archived.id == id => Ok(Some(number_in(id))),
            _ => find_imported_message(rows.tree(), &self.room, id),
        }
    }

    /// The number at which a query after `id` begins; `None` if the id is unknown.
    fn find_next(&self, rows: &Rows, head: &RoomHead, id: StanzaId) -> Result<Option<u64>, Fault> {
        match self.find(rows, id)? {
            Some(number) => Ok(head.messages.contains(&number).then_some(number + 1)),
            None => self.find_restored_end(rows, head, number_in(id)),
        }
    }

    /// The end of the archive in the backup whose restore has lost the message with this number; `None` if no restore has.
    ///
    /// XEP-0313 §4.3.2 prescribes `item-not-found` for an unknown id. But Conversations gives up after that error, and would never show
    /// the messages since the restore. Any other unknown id may have expired, and the client must learn of that gap.
    fn find_restored_end(&self, rows: &Rows, head: &RoomHead, number: u64) -> Result<Option<u64>, Fault> {
        if number < head.messages.start || number >= head.messages.end.saturating_add(MAX_LOST_MESSAGES) {
            return Ok(None);
        }

        // Another message may have got the number since. If that one was in a backup, this restore has not lost the number.
        let reused_at = self.message(rows, number)?.map(|message| message.archived.stamp);
        let has_lost =
            |time: &Timestamp| head.created() <= *time && reused_at.is_none_or(|stamp| *time < stamp);
        let restores = ListPastRestores.read(rows)?;
        let Some(backup_time) = restores.iter().map(|restore| restore.backup_time).find(has_lost) else {
            return Ok(None);
        };
        self.partition_point(rows, head.messages.clone(), |stamp| stamp <= backup_time).map(Some)
    }

    /// The first of `numbers` whose message is not early, by binary search.
    pub(crate) fn partition_point(
        &self,
        rows: &Rows,
        mut numbers: Range<u64>,
        is_early: impl Fn(Timestamp) -> bool,
    ) -> Result<u64, Fault> {
        while !numbers.is_empty() {
            rows.tree().stop_if_incomplete()?;
            let middle = numbers.start.midpoint(numbers.end);
            // The oldest messages can be deleted while the query runs.
            match self.message(rows, middle)?.is_none_or(|message| is_early(message.archived.stamp)) {
                true => numbers.start = middle + 1,
                false => numbers.end = middle,
            }
        }
        Ok(numbers.start)
    }

    /// Fills a page with one range scan, which costs an embedded store much less than a lookup for each message.
    fn scan_page(&self, rows: &Rows, numbers: Range<u64>) -> Result<RoomMessages, Fault> {
        // PostgreSQL batches lookups, and limits their bytes, but not those of a scan.
        if numbers.is_empty() || rows.tree().remote().is_some() {
            return self.fill_page(rows, numbers.map(|number| self.message(rows, number)));
        }
        let key = |number| numbered_key(&MESSAGES, &self.room, number);
        let messages = rows.tree().range(key(numbers.start)..key(numbers.end)).map(|row| {
            let (key, value) = row?;
            decode(&key, &value).map(Some)
        });
        self.fill_page(rows, messages)
    }

    /// Reads matching messages from one end of `messages`, until the page is full.
    fn fill_page(
        &self,
        rows: &Rows,
        mut messages: impl DoubleEndedIterator<Item = Result<Option<RoomMessage>, Fault>>,
    ) -> Result<RoomMessages, Fault> {
        let query = &self.query;
        let mut page = RoomMessages::default();
        let mut bytes = 0;

        for examined in 1..=MAX_EXAMINED {
            if (examined - 1).is_multiple_of((query.limit as usize + 1).max(MIN_FETCHED)) {
                rows.tree().stop_if_incomplete()?;
            }
            let Some(message) = (if query.backwards { messages.next_back() } else { messages.next() }) else {
                page.complete = true;
                break;
            };
            let Some(message) = message? else { continue };

            let id = message.archived.id;
            if query.with.as_ref().is_none_or(|with| message.is_from(&self.room, with)) {
                if page.messages.len() >= MAX_PAGE.min(query.limit as usize) || bytes >= MAX_PAGE_BYTES {
                    break;
                }
                bytes += message.archived.xml.len();
                page.messages.push(message);
            }
            page.looked = (examined == MAX_EXAMINED).then_some(id);
        }

        if query.backwards {
            page.messages.reverse();
        }
        Ok(page)
    }
}

impl Lookup for ReadRoomArchive {
    type Answer = Result<RoomMessages, UnknownStanzaId>;

    fn check(&self) -> Result<(), StorageError> {
        check_query(&self.query)
    }

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        let query = &self.query;
        let head = rows.read::<RoomHead>(&HEADS.of(&self.room))?;
        let is_room = head.is_some();
        let head = head.unwrap_or_default();
        let mut numbers = head.messages.clone();

        let mut first = numbers.start;
        for &id in &query.after {
            match self.find_next(rows, &head, id)? {
                Some(next) if is_room => first = first.max(next),
                _ => return Ok(Err(UnknownStanzaId(id))),
            }
        }
        let mut found = Vec::new();
        for &id in query.before.iter().chain(&query.ids) {
            match self.find(rows, id)?.filter(|number| numbers.contains(number)) {
                Some(number) => found.push(number),
                None => return Ok(Err(UnknownStanzaId(id))),
            }
        }

        let mut found = found.into_iter();
        if let Some(start) = query.start {
            numbers.start = self.partition_point(rows, numbers.clone(), |stamp| stamp < start)?;
        }
        if let Some(end) = query.end {
            numbers.end = self.partition_point(rows, numbers.clone(), |stamp| stamp <= end)?;
        }
        let count = (query.with.is_none() && query.ids.is_empty()).then(|| numbers.end - numbers.start);
        numbers.start = numbers.start.max(first);
        numbers.end = found.by_ref().take(query.before.len()).fold(numbers.end, u64::min);

        let page = if query.ids.is_empty() {
            self.scan_page(rows, numbers)?
        } else {
            let named: std::collections::BTreeSet<u64> = found.collect();
            let named = named.into_iter().filter(|number| numbers.contains(number));
            self.fill_page(rows, named.map(|number| self.message(rows, number)))?
        };
        Ok(Ok(RoomMessages { count, ..page }))
    }
}
