//! How far each user has read each conversation. A position only moves forward.
//!
//! A chat's position is deleted when its message expires, and a room's when the membership ends. So the rows need no limit.
//!
//! Replies, and most markers of online clients, need no row: they stay in the archive as long as the messages before them, and
//! counting stops there. Positions from before 0.5.0 or from an import exist only as XEP-0490 items, until their conversation is
//! next marked.

use althing_cluster::routes::BindIndex;
use althing_proto::stanza_id::StanzaId;

use super::archive::{FIRST_IMPORTED, find_archived};
use super::conversations::ConversationKind;
use super::inbox::{check_ids, waiting_after};
use super::messages::{ARCHIVES, Scope, read_position_key};
use super::retention::MESSAGES_PER_BATCH;
use super::rooms::{membership_key, room_message_number};
use crate::concern::prelude::*;
use crate::keyspace::Keyspace;
use crate::outcomes::Purged;

/// `messages.rs` declares the rows.
pub(crate) const ROWS: &[Keyspace] = &[];

/// Moves a read position forward. Returns `false` if it is already there or beyond, if the chat has no such message, or if the
/// user is not a member of the room.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdvanceReadPosition {
    /// The reader.
    pub user: BareJid,
    /// The contact or the room.
    pub with: BareJid,
    /// Which archive has the message.
    pub kind: ConversationKind,
    /// The last read message. For a room, the caller checks that it exists, so that readers do not lock the room.
    pub id: StanzaId,
}

impl AdvanceReadPosition {
    fn is_forward(&self, rows: &impl ReadRows) -> Result<bool, Fault> {
        let current = match rows.read::<StanzaId>(&read_position_key(&self.user, &self.with))? {
            Some(id) => self.rank(rows, id)?,
            None => None,
        };
        Ok(self.rank(rows, self.id)? > current)
    }

    /// A number that sorts the messages of the conversation. `None` if `id` is not one of them.
    fn rank(&self, rows: &impl ReadRows, id: StanzaId) -> Result<Option<u64>, Fault> {
        Ok(match self.kind {
            ConversationKind::Chat => find_archived(rows, &self.user, id)?
                .filter(|(_, row)| row.with.to_bare() == self.with)
                .map(|(number, _)| number ^ FIRST_IMPORTED),
            ConversationKind::Room => {
                rows.get(&membership_key(&self.user, &self.with))?.map(|_| room_message_number(id))
            }
        })
    }
}

impl Apply for AdvanceReadPosition {
    type Outcome = bool;
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Routes;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<bool, Refusal> {
        let is_forward = self.is_forward(&*rows)?;
        rows.need_account(&self.user)?;
        if is_forward {
            rows.put(read_position_key(&self.user, &self.with), &self.id)?;
        }
        Ok(is_forward)
    }
}

/// Whether a change would move the position. Asking first saves a commit for a repeated mark, and for each mark of a room's guest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckReadPosition {
    /// The change.
    pub change: AdvanceReadPosition,
}

impl Lookup for CheckReadPosition {
    type Answer = bool;

    fn read(&self, rows: &Rows) -> Result<bool, Fault> {
        rows.between_batches(|tree| self.change.is_forward(tree))
    }
}

/// One step of removing the read messages of a chat from the inbox. A message stays if it is not archived, if a session is
/// receiving it, or if it waits for specific devices.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleaseReadMessages {
    /// The reader.
    pub user: BareJid,
    /// The last read message.
    pub id: StanzaId,
    /// The user's sessions.
    pub live: Vec<BindIndex>,
    /// The number of the last message that an earlier step has examined.
    pub after: u64,
}

impl Apply for ReleaseReadMessages {
    type Outcome = Purged;
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Nothing;

    fn check(&self) -> Result<(), StorageError> {
        check_ids(self.live.len())
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<Purged, Refusal> {
        let ReleaseReadMessages { user, id, live, after } = &self;
        let mut pending = waiting_after(rows, user, *after, MESSAGES_PER_BATCH)?;
        let read = find_archived(&*rows, user, *id)?.filter(|(number, _)| *number < FIRST_IMPORTED);
        let Some((last, message)) = read else { return Ok(Purged { count: 0, next: None }) };
        pending.retain(|(number, _)| *number <= last);
        let next = pending.get(MESSAGES_PER_BATCH - 1).map(|(number, _)| *number);
        let with = message.with.to_bare();
        Scope::of(rows, |rows| {
            let mut count = 0;
            for (number, row) in pending {
                if row.from.to_bare() == with
                    && row.devices.is_empty()
                    && !row.is_pending(None, live)
                    && rows.get(&ARCHIVES.numbered(user, number))?.is_some()
                {
                    rows.take_waiting(user, number, &row)?;
                    count += 1;
                }
            }
            Ok(Purged { count, next })
        })
    }
}

/// Whether a read position in a room is at or after the message `id` of that room.
pub fn has_read_in_room(position: StanzaId, id: StanzaId) -> bool {
    room_message_number(position) >= room_message_number(id)
}

/// The last message of a conversation that a user has marked as read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetReadPosition {
    /// The reader.
    pub user: BareJid,
    /// The contact or the room.
    pub with: BareJid,
}

impl Lookup for GetReadPosition {
    type Answer = Option<StanzaId>;

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        rows.read(&read_position_key(&self.user, &self.with))
    }
}

#[cfg(test)]
mod tests {
    use althing_proto::time::Timestamp;

    use super::*;
    use crate::conformance::messages::{JULIET, ROMEO, id, keep, message};
    use crate::conformance::{jid, on_every_backend, with_users};
    use crate::tagged::assert_golden;
    use crate::{
        Command, DeliverySession, DeviceId, ListInbox, Query, RecordDevice, Storage, SweepMessages,
        SweepRules,
    };

    on_every_backend!(a_position_moves_forward_and_expires_with_its_message, only_spare_copies_are_released);

    async fn a_position_moves_forward_and_expires_with_its_message(storage: Storage) {
        with_users(&storage).await;
        keep(&storage, 1..=3).await;
        for (with, number, moves) in
            [(ROMEO, 2, true), (ROMEO, 2, false), (ROMEO, 1, false), (ROMEO, 9, false), ("other@d", 3, false)]
        {
            let kind = ConversationKind::Chat;
            let change = AdvanceReadPosition { user: jid(JULIET), with: jid(with), kind, id: id(number) };
            assert_eq!(storage.ask(CheckReadPosition { change: change.clone() }).await, Ok(moves));
            assert_eq!(storage.run(change).await, Ok(moves), "{with} {number}");
        }
        for (millis, position) in [(2, Some(id(2))), (3, None)] {
            let now = Timestamp::from_millis(millis);
            let rules = SweepRules { now, archive_before: Some(now), archive_bytes: None };
            storage.run(SweepMessages { user: jid(JULIET), rules, limit: 9 }).await.unwrap();
            assert_eq!(
                storage.ask(GetReadPosition { user: jid(JULIET), with: jid(ROMEO) }).await,
                Ok(position)
            );
        }
    }

    async fn only_spare_copies_are_released(storage: Storage) {
        with_users(&storage).await;
        let seen = Timestamp::from_millis(0);
        storage
            .run(RecordDevice { user: jid(JULIET), device: DeviceId(1), seen, forget: seen })
            .await
            .unwrap();
        for number in 1..=7 {
            let mut message = message(number, 0);
            let owner = message.owners.last_mut().unwrap();
            let inbox = owner.inbox.as_mut().unwrap();
            match number {
                1 => owner.archive = None,
                2 => owner.peer = jid("other@d").into(),
                3 => inbox.each_device = true,
                4 | 5 => inbox.sessions.push(DeliverySession { bind: BindIndex(number), device: None }),
                _ => {}
            }
            storage.store_message(message).await.unwrap();
        }
        let release =
            ReleaseReadMessages { user: jid(JULIET), id: id(6), live: vec![BindIndex(4)], after: 0 };
        assert_eq!(storage.run(release).await, Ok(Purged { count: 2, next: None }));
        let left =
            storage.ask(ListInbox { user: jid(JULIET), device: None, after: None, limit: 9 }).await.unwrap();
        assert_eq!(left.iter().map(|entry| entry.id).collect::<Vec<_>>(), [1, 2, 3, 4, 7].map(id));
    }

    #[test]
    fn golden_bytes() {
        let id = StanzaId::from_bytes([7; 16]);
        let kind = ConversationKind::Room;
        let commands: [(&str, Command); 2] = [
            (
                "0334036a4064037240630107070707070707070707070707070707",
                AdvanceReadPosition { user: jid("j@d"), with: jid("r@c"), kind, id }.into(),
            ),
            (
                "0335036a406407070707070707070707070707070707010203",
                ReleaseReadMessages { user: jid("j@d"), id, live: vec![BindIndex(2)], after: 3 }.into(),
            ),
        ];
        assert_golden!(Command, commands);
        let change = AdvanceReadPosition { user: jid("j@d"), with: jid("r@c"), kind, id };
        let queries: [(&str, Query); 2] = [
            ("0334036a406403724063", GetReadPosition { user: jid("j@d"), with: jid("r@c") }.into()),
            ("0337036a4064037240630107070707070707070707070707070707", CheckReadPosition { change }.into()),
        ];
        assert_golden!(Query, queries);
    }
}
