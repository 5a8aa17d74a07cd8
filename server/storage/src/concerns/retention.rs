//! The deletion of expired messages, and of the messages of a deleted account.

use std::ops::Bound::{Excluded, Included};

use althing_cluster::disk::Room;
use althing_proto::jid::BareJid;
use althing_proto::time::Timestamp;
use serde::{Deserialize, Serialize};

use super::archive::ArchiveRow;
use super::inbox::InboxRow;
use super::messages::{ARCHIVES, INBOXES, MAILBOXES, MailboxTotals, Scope};
use crate::concern::{Change, Fault, Question, ReadRows, Refusal, Rows, Tx, decode};
use crate::keyspace::{Keyspace, number_in};

/// `messages.rs` declares the rows.
pub(crate) const ROWS: &[Keyspace] = &[];

/// Maximum number of users that one query examines.
const MAX_LOOK: u32 = 1_000;

/// Maximum number of messages that one batch deletes with an account. Each of them has several rows.
const MESSAGES_PER_BATCH: usize = 200;

/// The limits after which messages are deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SweepRules {
    /// The current time. Messages of the inbox that have expired by now are deleted.
    pub now: Timestamp,
    /// Archived messages older than this are deleted.
    pub archive_before: Option<Timestamp>,
    /// Maximum size of the XML of an archive, in bytes. If it is larger, the oldest messages are deleted.
    pub archive_bytes: Option<u64>,
}

/// Users with expired messages.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Due {
    /// The users.
    pub users: Vec<BareJid>,
    /// The last user that was examined, from which the next page continues; `None` after the last page.
    pub next: Option<BareJid>,
}

/// How many messages were deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Swept {
    /// Messages of the inbox.
    pub inbox: u32,
    /// Archived messages.
    pub archive: u32,
    /// Whether the user has more expired messages.
    pub more: bool,
}
/// The users of a domain with expired messages.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FindDue {
    /// The domain.
    pub domain: String,
    /// The last user of the previous page; `None` for the first page.
    pub after: Option<BareJid>,
    /// The limits after which messages are deleted.
    pub rules: SweepRules,
    /// Maximum number of users to examine.
    pub look: u32,
}

impl Question for FindDue {
    type Answer = Due;

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        rows.between_batches(|tree| {
            let prefix = MAILBOXES.of_domain(&self.domain);
            let start = match &self.after {
                Some(after) if after.domain().as_str() == self.domain => Excluded(MAILBOXES.of(after)),
                _ => Included(prefix.clone()),
            };
            let look = self.look.min(MAX_LOOK);
            let (mut due, mut looked) = (Due::default(), 0);
            for entry in tree.rest_of_prefix(&prefix, start).take(look as usize) {
                let (key, value) = entry?;

                looked += 1;
                let user = MAILBOXES.user(&key)?;
                let head: MailboxTotals = decode(&key, &value)?;
                let oldest = match tree.scan_prefix(ARCHIVES.of(&user)).next().transpose()? {
                    Some((key, value)) if head.archived > 0 => {
                        Some(decode::<ArchiveRow>(&key, &value)?.stamp)
                    }
                    _ => None,
                };
                if head.is_due(&self.rules, oldest) {
                    due.users.push(user.clone());
                }
                due.next = Some(user);
            }
            Ok(Due { next: due.next.filter(|_| looked == look), ..due })
        })
    }
}

/// Deletes expired messages.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SweepMessages {
    /// The user.
    pub user: BareJid,
    /// The limits after which messages are deleted.
    pub rules: SweepRules,
    /// Maximum number of messages to delete.
    pub limit: u32,
}

impl Change for SweepMessages {
    type Outcome = Swept;

    fn room(&self) -> Room {
        Room::Nothing
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<Swept, Refusal> {
        Scope::of(rows, |rows| {
            let SweepMessages { user, rules, limit } = &self;
            let mut swept = Swept::default();
            if rows.head(user)?.is_some_and(|head| head.waiting > 0 && head.expires <= rules.now) {
                rows.sweep_inbox(user, rules.now, *limit, &mut swept)?;
            }
            while let Some((seq, row)) = rows.oldest(user)? {
                if !rows.head(user)?.is_some_and(|head| head.is_archived_too_long(rules, row.stamp)) {
                    break;
                }
                if swept.inbox + swept.archive >= *limit {
                    swept.more = true;
                    break;
                }
                rows.take_archived(user, seq, &row)?;
                swept.archive += 1;
            }
            Ok(swept)
        })
    }
}

impl Scope<'_, '_, '_> {
    /// The first archived message of `user`.
    fn oldest(&self, user: &BareJid) -> Result<Option<(u64, ArchiveRow)>, Fault> {
        let prefix = ARCHIVES.of(user);
        let Some((key, value)) = self.next(&prefix, &prefix)? else { return Ok(None) };
        Ok(Some((number_in(&key)?, decode(&key, &value)?)))
    }

    /// Examines the whole inbox, whose size is limited.
    fn sweep_inbox(
        &mut self,
        user: &BareJid,
        now: Timestamp,
        limit: u32,
        swept: &mut Swept,
    ) -> Result<(), Fault> {
        let (mut last, mut earliest) = (0, Timestamp::from_millis(u64::MAX));
        while let Some((seq, row)) = self.waiting_after(user, last)? {
            last = seq;
            if row.expires > now {
                earliest = earliest.min(row.expires);
            } else if swept.inbox < limit {
                self.take_waiting(user, seq, &row)?;
                swept.inbox += 1;
            } else {
                swept.more = true;
                return Ok(());
            }
        }
        if let Some(head) = self.head(user)? {
            head.expires = earliest;
        }
        Ok(())
    }
}

/// Deletes some of the messages of a deleted account, and the texts that no other owner has. Returns whether there are
/// more. Its totals and preferences are deleted elsewhere.
pub(crate) fn take_messages(rows: &mut Tx<'_, '_>, user: &BareJid) -> Result<bool, Fault> {
    Scope::of(rows, |scope| {
        scope.forget_head(user);
        for _ in 0..MESSAGES_PER_BATCH {
            if let Some((seq, row)) = scope.oldest(user)? {
                let waiting: Option<InboxRow> = scope.read(&INBOXES.numbered(user, seq))?;
                scope.take_archived(user, seq, &row)?;
                if let Some(row) = waiting {
                    scope.take_waiting(user, seq, &row)?;
                }
            } else if let Some((seq, row)) = scope.waiting_after(user, 0)? {
                scope.take_waiting(user, seq, &row)?;
            } else {
                return Ok(false);
            }
        }
        Ok(true)
    })
}
