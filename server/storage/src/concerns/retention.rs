//! The deletion of expired messages, and of the messages of a deleted account.

mod strangers;

use std::time::Duration;

use super::archive::{ArchiveRow, FIRST_IMPORTED};
use super::inbox::{InboxCursor, InboxRow, waiting_after};
use super::messages::{ARCHIVES, INBOXES, MAILBOXES, MailboxTotals, Scope, text_key};
use crate::concern::prelude::*;
use crate::concern::within;
use crate::keyspace::Keyspace;
use crate::outcomes::Swept;
use strangers::{SHARES, Share};

/// `messages.rs` declares the other rows.
pub(crate) const ROWS: &[Keyspace] = &[SHARES];

/// The beginning of the hint of XEP-0334, as the server writes it. Text cannot contain it, because `<` is escaped there.
const NO_PERMANENT_STORE: &[u8] = b"<no-permanent-store";

/// An inbox with overdue messages that are kept is examined at least this often.
const MAX_REVIEW_DELAY: Duration = Duration::from_hours(7 * 24);

/// Maximum number of users that one query examines.
const MAX_LOOK: u32 = 1_000;

/// Maximum number of messages that one step deletes. Each of them has several rows.
pub(crate) const MESSAGES_PER_BATCH: usize = 200;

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

impl Lookup for FindDue {
    type Answer = Due;

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        let after = self.after.as_ref().filter(|after| after.domain().as_str() == self.domain);
        let after = after.map(|after| MAILBOXES.of(after));
        let look = self.look.min(MAX_LOOK) as usize;
        let heads = rows.scan(&MAILBOXES.of_domain(&self.domain), after.as_deref(), look, |key, value| {
            Ok((MAILBOXES.user(&key)?, decode::<MailboxTotals>(&key, &value)?))
        })?;
        let next = if heads.len() == look { heads.last().map(|(user, _)| user.clone()) } else { None };

        let mut users = Vec::new();
        for (user, head) in heads {
            if has_expired_messages(rows, &user, &head, &self.rules)? {
                users.push(user);
            }
        }
        Ok(Due { users, next })
    }
}

fn has_expired_messages(
    rows: &Rows,
    user: &BareJid,
    head: &MailboxTotals,
    rules: &SweepRules,
) -> Result<bool, Fault> {
    let limits_archives = rules.archive_before.is_some() || rules.archive_bytes.is_some();
    // One scan for each user, so that the writer waits for one at most.
    let limit = usize::from(limits_archives && head.archived > 0);
    let first = |after: u64| {
        let after = ARCHIVES.numbered(user, after);
        rows.scan(&ARCHIVES.of(user), Some(&after), limit, |key, value| decode::<ArchiveRow>(&key, &value))
    };
    let is_due = |after| Ok::<_, Fault>(head.is_due(rules, first(after)?.first().map(|row| row.stamp)));
    Ok(is_due(0)? || is_due(FIRST_IMPORTED - 1)?)
}

/// The next users of a domain that have ever had a message. Unlike [`FindDue`], it reads a single range.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListMailboxes {
    /// The domain.
    pub domain: String,
    /// The last user of the previous page; `None` for the first page.
    pub after: Option<BareJid>,
    /// The page size. It is capped at 1,000.
    pub limit: u32,
}

impl Lookup for ListMailboxes {
    type Answer = Page<BareJid>;

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        let after = self.after.as_ref().map(|after| MAILBOXES.of(after));
        Page::read(u64::MAX, self.limit.min(MAX_LOOK) as usize, |limit| {
            rows.scan(&MAILBOXES.of_domain(&self.domain), after.as_deref(), limit, |key, _| {
                MAILBOXES.user(&key)
            })
        })
    }
}

/// Selects the users that have expired messages.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FindDueAmong {
    /// At most one page of [`ListMailboxes`].
    pub users: Vec<BareJid>,
    /// The limits after which messages are deleted.
    pub rules: SweepRules,
}

impl Lookup for FindDueAmong {
    type Answer = Vec<BareJid>;

    fn check(&self) -> Result<(), StorageError> {
        within("list of ids", self.users.len(), MAX_LOOK as usize)
    }

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        let mut due = Vec::new();
        for user in &self.users {
            if let Some(head) = rows.read::<MailboxTotals>(&MAILBOXES.of(user))?
                && has_expired_messages(rows, user, &head, &self.rules)?
            {
                due.push(user.clone());
            }
        }
        Ok(due)
    }
}

/// Deletes expired messages, while a node does not know [`SweepMailbox`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SweepMessages {
    /// The user.
    pub user: BareJid,
    /// The limits after which messages are deleted.
    pub rules: SweepRules,
    /// Maximum number of messages to delete.
    pub limit: u32,
}

impl Apply for SweepMessages {
    type Outcome = Swept;
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Nothing;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<Swept, Refusal> {
        Scope::of(rows, |rows| {
            let mut swept = Swept::default();
            rows.sweep_inbox(&self, false, &mut swept)?;
            rows.sweep_archive(&self, &mut Share::default(), &mut swept)?;
            Ok(swept)
        })
    }
}

/// Deletes expired messages. In an archive that is too large, the excess of strangers goes first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SweepMailbox {
    /// The user and the limits.
    pub sweep: SweepMessages,
    /// Whether a pending message that the user's archive lacks stays for as long as an archived one would.
    pub keeps_only_copies: bool,
}

impl Apply for SweepMailbox {
    type Outcome = Swept;
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Nothing;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<Swept, Refusal> {
        let SweepMailbox { sweep, keeps_only_copies } = self;
        Scope::of(rows, |rows| {
            let mut swept = Swept::default();
            rows.sweep_inbox(&sweep, keeps_only_copies, &mut swept)?;

            // Expired messages go first, since that may be enough.
            let before = Share::read(rows, &sweep.user)?;
            let mut share = before;
            let by_age =
                SweepMessages { rules: SweepRules { archive_bytes: None, ..sweep.rules }, ..sweep.clone() };
            rows.sweep_archive(&by_age, &mut share, &mut swept)?;

            if let Some(limit_bytes) = sweep.rules.archive_bytes
                && !swept.more
                && rows.head(&sweep.user)?.is_some_and(|head| head.archived_bytes > limit_bytes)
            {
                share.delete_excess(rows, &sweep.user, limit_bytes, sweep.limit, &mut swept)?;
                if !swept.more {
                    rows.sweep_archive(&sweep, &mut share, &mut swept)?;
                }
            }

            if share != before {
                rows.put(SHARES.key(&sweep.user), &share)?;
            }
            Ok(swept)
        })
    }
}

impl Scope<'_, '_, '_> {
    /// Deletes the oldest messages. The strangers' `share` does not count towards the size limit.
    fn sweep_archive(
        &mut self,
        sweep: &SweepMessages,
        share: &mut Share,
        swept: &mut Swept,
    ) -> Result<(), Fault> {
        let SweepMessages { user, rules, limit } = sweep;
        // One more than may be deleted shows whether there are more.
        let most = limit.saturating_sub(swept.inbox + swept.archive) as usize + 1;
        let mut oldest = self.numbered::<ArchiveRow>((&ARCHIVES, user), FIRST_IMPORTED - 1, most)?;
        let own = self.numbered::<ArchiveRow>((&ARCHIVES, user), 0, most)?;
        oldest.extend(own.into_iter().filter(|(seq, _)| *seq < FIRST_IMPORTED));
        oldest.sort_by_key(|(_, row)| row.stamp);

        for (seq, row) in oldest {
            let archive_bytes = rules.archive_bytes.map(|bytes| bytes.saturating_add(share.bytes));
            let rules = SweepRules { archive_bytes, ..*rules };
            if !self.head(user)?.is_some_and(|head| head.is_archived_too_long(&rules, row.stamp)) {
                break;
            }
            if swept.inbox + swept.archive >= *limit {
                swept.more = true;
                break;
            }
            share.release(self, user, seq, &row)?;
            self.take_archived(user, seq, &row)?;
            swept.archive += 1;
        }
        Ok(())
    }

    /// Examines the whole inbox, whose size is limited.
    fn sweep_inbox(
        &mut self,
        sweep: &SweepMessages,
        keeps_only_copies: bool,
        swept: &mut Swept,
    ) -> Result<(), Fault> {
        let SweepMessages { user, rules, limit } = sweep;
        if !self.head(user)?.is_some_and(|head| head.waiting > 0 && head.expires <= rules.now) {
            return Ok(());
        }

        let mut inbox = InboxCursor::after(0);
        let mut earliest = Timestamp::from_millis(u64::MAX);
        while let Some((seq, row)) = inbox.next(self, user)? {
            if row.expires > rules.now {
                earliest = earliest.min(row.expires);
            } else if swept.inbox >= *limit {
                swept.more = true;
                return Ok(());
            } else if keeps_only_copies
                && let Some(due) = rules.next_review(row.stamp)
                && self.is_only_copy(user, seq, &row)?
            {
                earliest = earliest.min(due);
            } else {
                self.take_waiting(user, seq, &row)?;
                swept.inbox += 1;
            }
        }
        if let Some(head) = self.head(user)? {
            head.expires = earliest;
        }
        Ok(())
    }

    /// Whether the user could not get this message anywhere else, and its sender has not asked to keep it only briefly.
    fn is_only_copy(&self, user: &BareJid, seq: u64, row: &InboxRow) -> Result<bool, Fault> {
        if row.is_receipt() || row.is_event() || self.has(&ARCHIVES.numbered(user, seq))? {
            return Ok(false);
        }
        let Some(text) = self.get(&text_key(row.id))? else { return Ok(false) };
        Ok(!text.windows(NO_PERMANENT_STORE.len()).any(|window| window == NO_PERMANENT_STORE))
    }
}

impl SweepRules {
    /// When to look again at a message with this time, if it is within the retention. The retention may be lowered meanwhile.
    fn next_review(&self, stamp: Timestamp) -> Option<Timestamp> {
        let left = match self.archive_before {
            Some(before) if stamp < before => return None,
            Some(before) => stamp.since(before) + Duration::from_millis(1),
            None => MAX_REVIEW_DELAY,
        };
        Some(self.now.after(left.min(MAX_REVIEW_DELAY)))
    }
}

/// Deletes some of the messages of an account that is being deleted, and the texts that no other owner has. Returns
/// whether there may be more. Its totals and preferences are deleted elsewhere.
pub(crate) fn take_messages(rows: &mut Tx<'_, '_>, user: &BareJid) -> Result<bool, Fault> {
    Scope::of(rows, |scope| {
        let archived = scope.numbered::<ArchiveRow>((&ARCHIVES, user), 0, MESSAGES_PER_BATCH)?;
        let mut left = MESSAGES_PER_BATCH - archived.len();
        for (seq, row) in archived {
            let waiting: Option<InboxRow> = scope.read(&INBOXES.numbered(user, seq))?;
            scope.take_archived(user, seq, &row)?;
            if let Some(row) = waiting {
                scope.take_waiting(user, seq, &row)?;
            }
        }
        for (seq, row) in waiting_after(scope, user, 0, left)? {
            scope.take_waiting(user, seq, &row)?;
            left -= 1;
        }
        Ok(left == 0)
    })
}

#[cfg(test)]
mod tests;
