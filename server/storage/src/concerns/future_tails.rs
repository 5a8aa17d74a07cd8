//! Repairs archives whose newest messages have future times.
//!
//! Times in an archive never decrease, so one message from a wrong clock passes its time on to all later ones. Such a tail is
//! lowered from its oldest message on, which keeps the archive sorted after each step.

use super::archive::{self, ArchiveQuery, ArchiveRow, FIRST_IMPORTED};
use super::inbox::InboxRow;
use super::messages::{ARCHIVES, INBOXES, MAILBOXES, MailboxTotals};
use super::rooms::{ListRooms, ReadRoomArchive, RoomHead, RoomMessage, head_key, message_key};
use crate::concern::prelude::*;
use crate::keyspace::Keyspace;

/// `messages.rs` and `rooms.rs` declare the rows.
pub(crate) const ROWS: &[Keyspace] = &[];

/// The number of accounts that one query examines.
const ACCOUNTS_PER_PAGE: usize = 1_000;
/// The number of messages that one change lowers. It is small, because a room's rows include the stanzas. All replicas must use
/// the same number, so it never changes.
const STEP_MESSAGES: usize = 64;

/// The type of an archive's owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ArchiveKind {
    /// An account.
    Account,
    /// A room.
    Room,
}

/// Examines a page of archives for ones that end [in the future](Timestamp::is_future).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FindFutureArchives {
    /// The archives to examine.
    pub kind: ArchiveKind,
    /// [`FutureArchives::next`] of the previous page.
    pub after: Option<BareJid>,
    /// The current time.
    pub now: Timestamp,
}

/// The response to [`FindFutureArchives`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FutureArchives {
    /// The accounts or rooms that were found.
    pub owners: Vec<BareJid>,
    /// The last one that was examined; `None` after the last page.
    pub next: Option<BareJid>,
}

impl Lookup for FindFutureArchives {
    type Answer = FutureArchives;

    fn read(&self, rows: &Rows) -> Result<FutureArchives, Fault> {
        let mut found = FutureArchives::default();

        match self.kind {
            ArchiveKind::Account => {
                let after = self.after.as_ref().map(|user| MAILBOXES.of(user));
                let ends =
                    rows.scan(&[MAILBOXES.kind()], after.as_deref(), ACCOUNTS_PER_PAGE, |key, value| {
                        Ok((MAILBOXES.user(&key)?, decode::<MailboxTotals>(&key, &value)?.stamp))
                    })?;
                found.next = ends.get(ACCOUNTS_PER_PAGE - 1).map(|(user, _)| user.clone());
                let future = ends.into_iter().filter(|(_, end)| end.is_future(self.now));
                found.owners.extend(future.map(|(user, _)| user));
            }
            ArchiveKind::Room => {
                let page = ListRooms { after: self.after.clone() }.read(rows)?;
                if page.more {
                    found.next = page.rows.last().map(|(room, _)| room.clone());
                }
                for (room, head) in page.rows {
                    if rows.between_batches(|tree| ends_in_future(tree, &room, &head, self.now))? {
                        found.owners.push(room);
                    }
                }
            }
        }

        Ok(found)
    }
}

fn ends_in_future(
    rows: &impl ReadRows,
    room: &BareJid,
    head: &RoomHead,
    now: Timestamp,
) -> Result<bool, Fault> {
    if head.messages.is_empty() {
        return Ok(false);
    }
    let last: Option<RoomMessage> = rows.read(&message_key(room, head.messages.end - 1))?;
    Ok(last.is_some_and(|last| last.archived.stamp.is_future(now)))
}

/// The number from which the messages of an archive are later than `now`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FindFutureTail {
    /// The type of the owner.
    pub kind: ArchiveKind,
    /// The account or room.
    pub owner: BareJid,
    /// The current time.
    pub now: Timestamp,
}

impl Lookup for FindFutureTail {
    type Answer = u64;

    fn read(&self, rows: &Rows) -> Result<u64, Fault> {
        match self.kind {
            ArchiveKind::Account => rows.between_batches(|tree| {
                let head: MailboxTotals = tree.read(&MAILBOXES.of(&self.owner))?.unwrap_or_default();
                archive::first(tree, &self.owner, 1, head.next - 1, |stamp| stamp > self.now)
            }),
            ArchiveKind::Room => {
                let head: RoomHead = rows.read(&head_key(&self.owner))?.unwrap_or_default();
                let search = ReadRoomArchive { room: self.owner.clone(), query: ArchiveQuery::default() };
                search.partition_point(rows, head.messages, |stamp| stamp <= self.now)
            }
        }
    }
}

/// Lowers the times of some messages to `now`, and returns whether more may follow. It does nothing unless the archive ends in the
/// future, so a retry leaves newer messages alone.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LowerArchiveTail {
    /// The type of the owner.
    pub kind: ArchiveKind,
    /// The account or room.
    pub owner: BareJid,
    /// The response to [`FindFutureTail`] for the same `now`.
    pub first: u64,
    /// The current time.
    pub now: Timestamp,
}

impl Apply for LowerArchiveTail {
    type Outcome = bool;
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Routes;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<bool, Refusal> {
        Ok(match self.kind {
            ArchiveKind::Account => self.lower_account(rows)?,
            ArchiveKind::Room => self.lower_room(rows)?,
        })
    }
}

impl LowerArchiveTail {
    fn lower_account(&self, rows: &mut Tx<'_, '_>) -> Result<bool, Fault> {
        let user = &self.owner;
        let now = self.now;
        let head: Option<MailboxTotals> = rows.read(&MAILBOXES.of(user))?;
        let Some(head) = head.filter(|head| head.stamp.is_future(now)) else { return Ok(false) };
        let mut tail =
            rows.numbered::<ArchiveRow>((&ARCHIVES, user), self.first.saturating_sub(1), STEP_MESSAGES)?;
        tail.retain(|(seq, _)| *seq < FIRST_IMPORTED);
        let has_more = tail.len() == STEP_MESSAGES;
        for (seq, mut row) in tail {
            row.stamp = row.stamp.min(now);
            rows.put(ARCHIVES.numbered(user, seq), &row)?;
            if let Some(mut pending) = rows.read::<InboxRow>(&INBOXES.numbered(user, seq))? {
                pending.stamp = pending.stamp.min(now);
                rows.put(INBOXES.numbered(user, seq), &pending)?;
            }
        }
        if !has_more {
            rows.put(MAILBOXES.of(user), &MailboxTotals { stamp: now, ..head })?;
        }
        Ok(has_more)
    }

    fn lower_room(&self, rows: &mut Tx<'_, '_>) -> Result<bool, Fault> {
        let room = &self.owner;
        let now = self.now;
        let Some(mut head) = rows.read::<RoomHead>(&head_key(room))? else { return Ok(false) };
        if !ends_in_future(&*rows, room, &head, now)? {
            return Ok(false);
        }
        let mut numbers = self.first.max(head.messages.start)..head.messages.end;
        for key in numbers.by_ref().take(STEP_MESSAGES).map(|number| message_key(room, number)) {
            if let Some(mut message) = rows.read::<RoomMessage>(&key)? {
                message.archived.stamp = message.archived.stamp.min(now);
                rows.put(key, &message)?;
            }
        }
        head.oldest_message = head.oldest_message.min(Some(now));
        // The next commit of the room's node fails, so it reads the rows again.
        head.revision += 1;
        rows.put(head_key(room), &head)?;
        Ok(!numbers.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::conformance::messages::{JULIET, keep};
    use crate::conformance::{jid, on_every_backend, with_users};
    use crate::tagged::assert_golden;
    use crate::{ArchivePage, ArchivedMessage, Command, CommitRoom, Query, ReadArchive, RoomChange, Storage};

    const NOW: Timestamp = Timestamp::from_millis(500);
    const FUTURE: u64 = 1 << 40;
    const TAIL: u64 = STEP_MESSAGES as u64 + 2;

    on_every_backend!(an_account_returns_to_the_present, a_room_returns_to_the_present);

    async fn stamps(storage: &Storage, kind: ArchiveKind, owner: &str) -> Vec<u64> {
        let query = ArchiveQuery { limit: 100, ..ArchiveQuery::default() };
        let page: ArchivePage = match kind {
            ArchiveKind::Account => {
                storage.ask(ReadArchive { user: jid(owner), query }).await.unwrap().unwrap()
            }
            ArchiveKind::Room => {
                storage.ask(ReadRoomArchive { room: jid(owner), query }).await.unwrap().unwrap().into()
            }
        };
        page.messages.iter().map(|message| message.stamp.as_millis()).collect()
    }

    /// Repairs an archive that has one message at time 7 before its tail. Returns the last change.
    async fn repair(storage: &Storage, kind: ArchiveKind, owner: &str) -> LowerArchiveTail {
        let search = FindFutureArchives { kind, after: None, now: NOW };
        let mut step = LowerArchiveTail { kind, owner: jid(owner), first: 0, now: NOW };
        for has_more in [true, false] {
            assert!(storage.ask(search.clone()).await.unwrap().owners.contains(&jid(owner)));
            step.first = storage.ask(FindFutureTail { kind, owner: jid(owner), now: NOW }).await.unwrap();
            assert_eq!(storage.run(step.clone()).await, Ok(has_more));
            assert!(stamps(storage, kind, owner).await.is_sorted());
        }
        assert!(!storage.ask(search).await.unwrap().owners.contains(&jid(owner)));
        assert_eq!(stamps(storage, kind, owner).await, [vec![7_u64], vec![500; TAIL as usize]].concat());
        step
    }

    async fn an_account_returns_to_the_present(storage: Storage) {
        with_users(&storage).await;
        keep(&storage, [7, FUTURE].into_iter().chain(101..100 + TAIL)).await;
        let last = repair(&storage, ArchiveKind::Account, JULIET).await;
        keep(&storage, [600]).await;
        assert_eq!(storage.run(last).await, Ok(false));
        assert_eq!(stamps(&storage, ArchiveKind::Account, JULIET).await.last(), Some(&600));
    }

    async fn a_room_returns_to_the_present(storage: Storage) {
        let message = |number: u64| {
            let stamp = Timestamp::from_millis(if number == 0 { 7 } else { FUTURE });
            let id = RoomMessage::id_for(number, b"secret");
            let archived = ArchivedMessage { id, stamp, xml: "x".into(), retracted: false };
            RoomChange::Message(RoomMessage { archived, author: None, nick: String::new(), is_history: true })
        };
        let head = Some(RoomHead { messages: 0..TAIL + 1, ..RoomHead::default() });
        let commit =
            CommitRoom { room: jid("r@c"), based_on: None, head, changes: (0..=TAIL).map(message).collect() };
        assert_eq!(storage.run(commit.clone()).await, Ok(true));
        repair(&storage, ArchiveKind::Room, "r@c").await;
        assert_eq!(storage.run(CommitRoom { based_on: Some(0), ..commit }).await, Ok(false));
    }

    #[test]
    fn encodings_stay() {
        let kind = ArchiveKind::Room;
        let now = Timestamp::from_millis(7);
        let change = LowerArchiveTail { kind, owner: jid("j@d"), first: 2, now };
        assert_golden!(Command, [("035c01036a40640207", Command::from(change))]);
        let queries: [(&str, Query); 2] = [
            ("035c010007", FindFutureArchives { kind, after: None, now }.into()),
            ("035d01036a406407", FindFutureTail { kind, owner: jid("j@d"), now }.into()),
        ];
        assert_golden!(Query, queries);
    }
}
