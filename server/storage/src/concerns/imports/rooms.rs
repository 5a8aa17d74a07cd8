//! Imported rooms, and the index by which their messages are found under their earlier ids.
//!
//! The id of a message in a room begins with its number. For an imported message, the other half is a hash of its earlier id, and
//! the row `,` hash of the room, that half has the number.

use std::ops::Range;

use althing_proto::jid::BareJid;
use althing_proto::stanza_id::StanzaId;
use althing_proto::time::Timestamp;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{ImportPlace, ImportState, added, owner_key, updates};
use crate::concern::{Apply, Fault, ReadRows, Refusal, Tx};
use crate::concerns::rooms::{head_key, message_key};
use crate::outcomes::Imported;
use crate::{ArchivedMessage, CommitRoom, RoomChange, RoomHead, RoomMessage};

/// The data of an imported room, in the order in which it is sent. New cases are added at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the fields are those of a commit and of a message")]
pub enum RoomData {
    /// Creates the room. With `recreates`, also if it was destroyed after an earlier import.
    Room { head: RoomHead, changes: Vec<RoomChange>, recreates: bool },
    /// Further rows. After those that are the last ones, no import changes anything but the archive.
    Rows { changes: Vec<RoomChange>, is_last: bool },
    /// A message for the end of the archive. `id` is [`StanzaId::named`] for its earlier id.
    Message {
        id: StanzaId,
        stamp: Timestamp,
        xml: Bytes,
        author: Option<BareJid>,
        nick: String,
        is_history: bool,
    },
}

/// The imported part of a room.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct RoomMark {
    has_all_rows: bool,
    is_destroyed: bool,
    /// No message from this number on is imported.
    end: u64,
    /// The times of the first and of the last imported message.
    times: Option<(Timestamp, Timestamp)>,
}

fn mark_key(room: &BareJid) -> Vec<u8> {
    owner_key("room", room)
}

/// The beginning of the keys of the room's marks.
pub(super) fn marks_key(room: &BareJid) -> Vec<u8> {
    owner_key("marks of a room", room)
}

fn index_key(room: &BareJid, id: StanzaId) -> Vec<u8> {
    [mark_key(room).as_slice(), &id.tag().to_be_bytes()].concat()
}

pub(super) fn room_state(rows: &impl ReadRows, room: &BareJid) -> Result<ImportState, Fault> {
    Ok(match (rows.get(&head_key(room))?, rows.read::<RoomMark>(&mark_key(room))?) {
        (Some(_), Some(mark)) if !mark.is_destroyed => ImportState::Imported,
        (Some(_), _) => ImportState::Other,
        (None, Some(_)) => ImportState::Deleted,
        (None, None) => ImportState::Free,
    })
}

impl RoomData {
    pub(super) fn add(self, rows: &mut Tx<'_, '_>, room: &BareJid) -> Result<Imported, Refusal> {
        let mark = rows.read::<RoomMark>(&mark_key(room))?.filter(|mark| !mark.is_destroyed);
        let imported = rows.read::<RoomHead>(&head_key(room))?.zip(mark);
        let based_on = imported.as_ref().map(|(head, _)| head.revision);

        let (head, mark, changes) = match (self, imported) {
            (RoomData::Room { .. }, Some(_)) => return Ok(Imported::Known),
            (RoomData::Room { head, changes, recreates }, None) => match room_state(rows, room)? {
                ImportState::Free => (head, RoomMark::default(), changes),
                ImportState::Deleted if recreates => (head, RoomMark::default(), changes),
                _ => return Ok(Imported::Conflict),
            },
            (_, None) => return Ok(Imported::Conflict),
            (RoomData::Rows { .. }, Some((_, mark))) if mark.has_all_rows => return Ok(Imported::Known),
            (RoomData::Rows { changes, is_last }, Some((head, mark))) => {
                (head, RoomMark { has_all_rows: is_last, ..mark }, changes)
            }
            (RoomData::Message { id, stamp, xml, author, nick, is_history }, Some((mut head, mark))) => {
                let id = id.in_archive_of(room);
                let number = head.messages.end;
                // Messages between the first and the last imported one may have been deleted since.
                let is_earlier = mark.times.is_some_and(|(first, last)| (first..last).contains(&stamp));
                if is_earlier || rows.get(&index_key(room, id))?.is_some() {
                    return Ok(Imported::Known);
                }
                let last: Option<RoomMessage> = rows.read(&message_key(room, number.saturating_sub(1)))?;
                if last.is_some_and(|last| last.archived.stamp > stamp) {
                    return Ok(Imported::Conflict);
                }

                rows.put(index_key(room, id), &number)?;
                head.messages.end += 1;
                head.oldest_message.get_or_insert(stamp);
                let times = Some((mark.times.map_or(stamp, |(first, _)| first), stamp));
                let id =
                    StanzaId::from_bytes((u128::from(number) << 64 | u128::from(id.tag())).to_be_bytes());
                let archived = ArchivedMessage { id, stamp, xml, retracted: false };
                let message = RoomChange::Message(RoomMessage { archived, author, nick, is_history });
                (head, RoomMark { end: number + 1, times, ..mark }, vec![message])
            }
        };

        rows.put(mark_key(room), &mark)?;
        // If a node runs the room, its next commit fails, so it reads the rows again.
        let head = Some(RoomHead { revision: head.revision + 1, ..head });
        Ok(added(CommitRoom { room: room.clone(), based_on, head, changes }.apply(rows)?))
    }
}

/// Whether a message belongs between those that the archive has, but is not among them. It cannot be added.
pub(super) fn is_missed(
    rows: &impl ReadRows,
    room: &BareJid,
    id: StanzaId,
    stamp: Timestamp,
) -> Result<bool, Fault> {
    let last = rows.read::<RoomMark>(&mark_key(room))?.and_then(|mark| mark.times).map(|(_, last)| last);
    if last.is_none_or(|last| last <= stamp) || find_imported_message(rows, room, id)?.is_some() {
        return Ok(false);
    }
    let Some(head) = rows.read::<RoomHead>(&head_key(room))? else { return Ok(false) };
    let first: Option<RoomMessage> = rows.read(&message_key(room, head.messages.start))?;
    Ok(first.is_some_and(|first| first.archived.stamp < stamp))
}

/// Changes the rows of an imported room.
pub(super) fn change_rows(
    rows: &mut Tx<'_, '_>,
    room: &BareJid,
    changes: Vec<RoomChange>,
) -> Result<Imported, Refusal> {
    let is_imported = room_state(&*rows, room)? == ImportState::Imported;
    let head = match rows.read::<RoomHead>(&head_key(room))? {
        Some(head) if is_imported => head,
        _ => return Ok(Imported::Conflict),
    };

    let based_on = Some(head.revision);
    let head = Some(RoomHead { revision: head.revision + 1, ..head });
    Ok(added(CommitRoom { room: room.clone(), based_on, head, changes }.apply(rows)?))
}

/// The number of the imported message whose earlier id is [`StanzaId::named`] `id`.
pub(crate) fn find_imported_message(
    rows: &impl ReadRows,
    room: &BareJid,
    id: StanzaId,
) -> Result<Option<u64>, Fault> {
    rows.read(&index_key(room, id.in_archive_of(room)))
}

/// Removes messages from the index. Must be called before their rows are deleted.
pub(crate) fn forget_imported_messages(
    rows: &mut Tx<'_, '_>,
    room: &BareJid,
    numbers: &Range<u64>,
) -> Result<(), Fault> {
    let Some(mark) = rows.read::<RoomMark>(&mark_key(room))? else { return Ok(()) };
    for number in numbers.start..numbers.end.min(mark.end) {
        if let Some(message) = rows.read::<RoomMessage>(&message_key(room, number))? {
            rows.take(index_key(room, message.archived.id))?;
        }
    }
    Ok(())
}

/// Records that a room is destroyed, so that a later room with its address does not get its messages.
pub(crate) fn end_imported_room(rows: &mut Tx<'_, '_>, room: &BareJid) -> Result<(), Fault> {
    let Some(mark) = rows.read::<RoomMark>(&mark_key(room))? else { return Ok(()) };
    for place in [ImportPlace::Archive { limits: 0 }, ImportPlace::RoomSettings, ImportPlace::RoomMembers] {
        rows.take(updates::mark_key(room, true, &place))?;
    }
    rows.put(mark_key(room), &RoomMark { is_destroyed: true, ..mark })
}
