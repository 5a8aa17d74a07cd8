//! The strangers' share of a full archive. Their excess is deleted, instead of the user's oldest messages.
//!
//! Storing a message costs nothing for this. Messages are classified by the sweep, only while the archive is over its limit, and
//! each of them once.

use std::collections::HashMap;

use crate::concern::prelude::*;
use crate::concerns::archive::{ArchiveRow, FIRST_IMPORTED};
use crate::concerns::messages::{ARCHIVES, ARCHIVES_WITH, Scope};
use crate::concerns::shares;
use crate::keyspace::{Keyspace, RowContent, number_in};
use crate::outcomes::Swept;

/// `0xe8` user: the [`Share`]. `0xe8` user number: empty; the archived message with this number counts towards the share.
pub(super) const SHARES: Keyspace = Keyspace::of_users(0xe8, RowContent::Data).left_out();

/// The part of an archive's limit that strangers can fill, as for the inbox by default.
const SHARE_PERCENT: u64 = 40;

/// Number of messages that one change classifies.
const MESSAGES_PER_STEP: usize = 200;

/// How many of a conversation's oldest messages are searched for one by the user.
const SEARCHED_MESSAGES: usize = 256;

/// A change searches no additional conversation after it has read this many messages.
const MAX_SEARCHED_PER_STEP: usize = 1_000;

/// The strangers' messages that an archive keeps.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Share {
    /// The number of the last classified message.
    through: u64,
    /// The size of the messages that count towards the share.
    pub(super) bytes: u64,
}

/// The senders that one change has looked up.
#[derive(Default)]
struct Senders {
    is_stranger: HashMap<BareJid, bool>,
    searched_messages: usize,
}

impl Senders {
    fn is_stranger(&mut self, rows: &Tx<'_, '_>, user: &BareJid, sender: BareJid) -> Result<bool, Fault> {
        if let Some(is_stranger) = self.is_stranger.get(&sender) {
            return Ok(*is_stranger);
        }
        let is_stranger =
            shares::is_stranger(rows, user, &sender)? && !self.has_written(rows, user, &sender)?;
        self.is_stranger.insert(sender, is_stranger);
        Ok(is_stranger)
    }

    fn has_written(&mut self, rows: &Tx<'_, '_>, user: &BareJid, peer: &BareJid) -> Result<bool, Fault> {
        for key in rows.keys(&ARCHIVES_WITH.key(user).with_user(peer), SEARCHED_MESSAGES)? {
            self.searched_messages += 1;
            let row: Option<ArchiveRow> = rows.read(&ARCHIVES.numbered(user, number_in(&key)?))?;
            if row.is_some_and(|row| row.outgoing) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

impl Share {
    pub(super) fn read(rows: &Tx<'_, '_>, user: &BareJid) -> Result<Share, Fault> {
        Ok(rows.read(&SHARES.key(user))?.unwrap_or_default())
    }

    /// Deletes strangers' messages beyond the share, until the archive has at most `limit_bytes`. Sets [`Swept::more`] if that
    /// needs another change.
    pub(super) fn delete_excess(
        &mut self,
        rows: &mut Scope<'_, '_, '_>,
        user: &BareJid,
        limit_bytes: u64,
        max_deleted: u32,
        swept: &mut Swept,
    ) -> Result<(), Fault> {
        if !is_over(rows, user, limit_bytes)? {
            return Ok(());
        }

        let share_bytes = limit_bytes.saturating_mul(SHARE_PERCENT) / 100;
        let mut senders = Senders::default();
        let mut page = rows.numbered::<ArchiveRow>((&ARCHIVES, user), self.through, MESSAGES_PER_STEP)?;
        page.retain(|(seq, _)| *seq < FIRST_IMPORTED);
        let has_more = page.len() == MESSAGES_PER_STEP;

        for (seq, row) in page {
            if swept.inbox + swept.archive >= max_deleted
                || senders.searched_messages >= MAX_SEARCHED_PER_STEP
            {
                swept.more = true;
                return Ok(());
            }
            self.through = seq;
            if row.outgoing || !senders.is_stranger(rows, user, row.with.to_bare())? {
                continue;
            }

            if self.bytes + u64::from(row.size) <= share_bytes {
                self.bytes += u64::from(row.size);
                rows.put_bytes(SHARES.numbered(user, seq), "");
            } else {
                rows.take_archived(user, seq, &row)?;
                swept.archive += 1;
                if !is_over(rows, user, limit_bytes)? {
                    return Ok(());
                }
            }
        }
        swept.more |= has_more;
        Ok(())
    }

    /// Subtracts a message that is being deleted, if it counts towards the share.
    pub(super) fn release(
        &mut self,
        rows: &mut Tx<'_, '_>,
        user: &BareJid,
        seq: u64,
        row: &ArchiveRow,
    ) -> Result<(), Fault> {
        if self.bytes > 0 && rows.take(SHARES.numbered(user, seq))? {
            self.bytes = self.bytes.saturating_sub(row.size.into());
        }
        Ok(())
    }
}

fn is_over(rows: &mut Scope<'_, '_, '_>, user: &BareJid, limit_bytes: u64) -> Result<bool, Fault> {
    Ok(rows.head(user)?.is_some_and(|head| head.archived_bytes > limit_bytes))
}
