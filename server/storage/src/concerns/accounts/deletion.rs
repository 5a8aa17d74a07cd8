//! The deletion of an account: deletes its rows, and ends its subscriptions and affiliations in rosters, pubsub nodes and rooms.

use althing_proto::jid::BareJid;
use althing_proto::roster::RosterItem;

use super::{ACCOUNTS, DELETIONS};
use crate::concern::{Fault, ReadRows, Rows, Tx};
use crate::concerns::documents;
use crate::concerns::keyspaces;
use crate::concerns::pubsub::memberships;
use crate::concerns::rooms;
use crate::concerns::rosters::{self, ROSTERS};
use crate::embedded::view::{Batch, View};
use crate::take_messages;

/// Maximum number of rows that are deleted in one batch. A larger batch would block readers for too long.
pub(crate) const DELETIONS_PER_BATCH: usize = 1_000;

/// Maximum number of contacts, pubsub nodes and rooms that are changed in one batch, since each of them changes several more rows.
const CONTACTS_PER_BATCH: usize = 200;

/// Deletes the rows in one batch if they fit. If not, the same batch marks the deletion as unfinished, and later
/// batches delete the rest ([`finish_deletion`]), if necessary after a crash.
pub(super) fn delete(rows: &mut Tx<'_, '_>, user: BareJid) -> Result<bool, Fault> {
    if !rows.take(ACCOUNTS.of(&user))? {
        return Ok(false);
    }
    documents::leave_directory(rows, &user)?;
    if !clear(rows, &user)? {
        rows.put_bytes(DELETIONS.of(&user), "");
        rows.leave_unfinished(user);
    }
    Ok(true)
}

/// Deletes rows of the account, up to the limits of a batch. Returns whether all are deleted. The roster item for a
/// contact is deleted in the same batch in which the contact's roster is changed, so this happens exactly once.
fn clear(rows: &mut Tx<'_, '_>, user: &BareJid) -> Result<bool, Fault> {
    let (roster, mut contacts) = (ROSTERS.of(user), 0);
    // Reads one more than is deleted, to know whether rows are left.
    let keys = belongings(rows, user, DELETIONS_PER_BATCH + 1)?;
    let is_all = keys.len() <= DELETIONS_PER_BATCH;
    for key in keys.into_iter().take(DELETIONS_PER_BATCH) {
        if contacts == CONTACTS_PER_BATCH {
            return Ok(false);
        }
        if key.starts_with(&roster)
            && key != roster
            && let Some(item) = rows.read::<RosterItem>(&key)?
        {
            contacts += 1;
            rosters::end_with(rows, user, &item)?;
        } else if memberships::end_with(rows, user, &key)? || rooms::end_membership(rows, user, &key)? {
            contacts += 1;
        }
        rows.remove(key);
    }
    Ok(is_all && !take_messages(rows, user)?)
}

/// Up to `limit` keys of rows that are deleted with the account.
fn belongings(rows: &Tx<'_, '_>, user: &BareJid, limit: usize) -> Result<Vec<Vec<u8>>, Fault> {
    let mut keys = Vec::new();
    for kind in keyspaces().filter(|kind| kind.goes_with_account) {
        keys.extend(rows.keys(&kind.of(user), limit - keys.len())?);
    }
    Ok(keys)
}

/// The next batch of an unfinished deletion, and whether it is the last one. The last one also removes the mark.
pub(crate) fn finish_deletion(rows: &Rows, user: &BareJid) -> Result<(Batch, bool), Fault> {
    let mut view = View::new(rows);
    let mut rows = Tx::new(&mut view);
    let is_last = clear(&mut rows, user)?;
    if is_last {
        rows.remove(DELETIONS.of(user));
    }
    Ok((view.into_batch().0, is_last))
}
