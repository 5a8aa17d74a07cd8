//! The deletion of expired messages, and of the messages of a deleted account.

use super::archive::{ArchiveRow, FIRST_IMPORTED};
use super::inbox::{InboxCursor, InboxRow, waiting_after};
use super::messages::{ARCHIVES, INBOXES, MAILBOXES, MailboxTotals, Scope};
use crate::concern::prelude::*;
use crate::concern::within;
use crate::keyspace::Keyspace;
use crate::outcomes::Swept;

/// `messages.rs` declares the rows.
pub(crate) const ROWS: &[Keyspace] = &[];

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
        let (after, look) = (after.map(|after| MAILBOXES.of(after)), self.look.min(MAX_LOOK) as usize);
        let heads = rows.scan(&MAILBOXES.of_domain(&self.domain), after.as_deref(), look, |key, value| {
            Ok((MAILBOXES.user(&key)?, decode::<MailboxTotals>(&key, &value)?))
        })?;
        let next = heads.last().filter(|_| heads.len() == look).map(|(user, _)| user.clone());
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

impl Apply for SweepMessages {
    type Outcome = Swept;
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Nothing;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<Swept, Refusal> {
        Scope::of(rows, |rows| {
            let SweepMessages { user, rules, limit } = &self;
            let mut swept = Swept::default();
            if rows.head(user)?.is_some_and(|head| head.waiting > 0 && head.expires <= rules.now) {
                rows.sweep_inbox(user, rules.now, *limit, &mut swept)?;
            }
            // One more than may be deleted shows whether there are more.
            let most = limit.saturating_sub(swept.inbox) as usize + 1;
            let mut oldest = rows.numbered::<ArchiveRow>((&ARCHIVES, user), FIRST_IMPORTED - 1, most)?;
            let own = rows.numbered::<ArchiveRow>((&ARCHIVES, user), 0, most)?;
            oldest.extend(own.into_iter().filter(|(seq, _)| *seq < FIRST_IMPORTED));
            oldest.sort_by_key(|(_, row)| row.stamp);
            for (seq, row) in oldest {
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
    /// Examines the whole inbox, whose size is limited.
    fn sweep_inbox(
        &mut self,
        user: &BareJid,
        now: Timestamp,
        limit: u32,
        swept: &mut Swept,
    ) -> Result<(), Fault> {
        let (mut inbox, mut earliest) = (InboxCursor::after(0), Timestamp::from_millis(u64::MAX));
        while let Some((seq, row)) = inbox.next(self, user)? {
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
mod tests {
    use super::*;
    use crate::conformance::messages::{JULIET, ROMEO, message};
    use crate::conformance::{jid, on_every_backend, with_users};
    use crate::tagged::assert_golden;
    use crate::{Query, Storage};

    fn rules(archive_bytes: Option<u64>) -> SweepRules {
        SweepRules { now: Timestamp::from_millis(0), archive_before: None, archive_bytes }
    }

    on_every_backend!(mailboxes_are_listed_and_examined_separately,);

    async fn mailboxes_are_listed_and_examined_separately(storage: Storage) {
        with_users(&storage).await;
        storage.store_message(message(1, 0)).await.unwrap();
        let list =
            |after, limit| storage.ask(ListMailboxes { domain: "example.com".to_owned(), after, limit });
        assert_eq!(list(None, 1).await, Ok(Page { rows: vec![jid(JULIET)], more: true }));
        assert_eq!(list(Some(jid(JULIET)), 9).await, Ok(Page { rows: vec![jid(ROMEO)], more: false }));
        for (limit, due) in [(None, Vec::new()), (Some(1), vec![jid(ROMEO)])] {
            let users = vec![jid("nobody@example.com"), jid(ROMEO)];
            assert_eq!(storage.ask(FindDueAmong { users, rules: rules(limit) }).await, Ok(due));
        }
    }

    #[test]
    fn encodings_stay() {
        let queries: [(&str, Query); 2] = [
            ("003a01640009", ListMailboxes { domain: "d".to_owned(), after: None, limit: 9 }.into()),
            ("003b01036a4064000000", FindDueAmong { users: vec![jid("j@d")], rules: rules(None) }.into()),
        ];
        assert_golden!(Query, queries);
    }
}
