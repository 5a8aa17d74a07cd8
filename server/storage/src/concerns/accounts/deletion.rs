//! The deletion of an account: deletes its rows, and ends its subscriptions and affiliations in rosters, pubsub nodes and rooms.
//!
//! Whatever can be large is deleted first, in steps that are changes of their own, so that other changes run between
//! them. The account exists and is disabled until the last step, and its rows are consistent after each one.

use althing_proto::roster::RosterItem;

use super::{ACCOUNTS, BEING_DELETED, DELETIONS, DISABLED};
use crate::concern::prelude::*;
use crate::concerns::documents;
use crate::concerns::events::{self, Fact};
use crate::concerns::groups;
use crate::concerns::invitations::end_invitation;
use crate::concerns::keyspaces;
use crate::concerns::pubsub::{DeletePubsubNode, NODES, memberships};
use crate::concerns::push::bucketed_mark_key;
use crate::concerns::reset_links::end_reset_link;
use crate::concerns::rooms;
use crate::concerns::rosters::{self, ROSTERS};
use crate::concerns::uploads::UPLOADS;
use crate::embedded::batch::Batch;
use crate::embedded::view::View;
use crate::{LifeCycle, take_messages};

/// Maximum number of rows that are deleted in one batch. A larger batch would block readers for too long.
pub(crate) const DELETIONS_PER_BATCH: usize = 1_000;

/// Maximum number of contacts, pubsub nodes and rooms that are changed in one batch, since each of them changes several more rows.
const CONTACTS_PER_BATCH: usize = 200;

/// Maximum number of accounts in the answer to [`ListDeletions`].
const LISTED_DELETIONS: usize = 1_000;

/// Deletes an account with all data of the user, and ends its subscriptions in the rosters of other users, as the
/// corresponding stanzas would. After a crash the deletion is completed. Returns `false` if there is no such account.
///
/// All other changes wait until it is done. A running server uses [`Storage::delete_account`](crate::Storage::delete_account).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteAccount {
    /// The user.
    pub user: BareJid,
}

impl Apply for DeleteAccount {
    type Outcome = bool;
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Nothing;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<bool, Refusal> {
        Ok(delete(rows, self.user)?)
    }
}

/// Disables an account, and marks it as being deleted. Returns `false` if there is no such account.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BeginDeletion {
    /// The user.
    pub user: BareJid,
    /// The current time.
    pub now: Timestamp,
}

impl Apply for BeginDeletion {
    type Outcome = bool;
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Nothing;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<bool, Refusal> {
        if !rows.has_account(&self.user)? {
            return Ok(false);
        }
        rows.put(DISABLED.of(&self.user), &self.now)?;
        rows.put(BEING_DELETED.of(&self.user), &self.now)?;
        rows.note_change(&self.user, LifeCycle::Deleted);
        Ok(true)
    }
}

/// One step of a deletion that has begun. Returns whether another step is needed. A step that arrives late does nothing,
/// even if the name has a new owner.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContinueDeletion {
    /// The user.
    pub user: BareJid,
}

impl Apply for ContinueDeletion {
    type Outcome = bool;
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Nothing;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<bool, Refusal> {
        let user = self.user;
        if rows.get(&BEING_DELETED.of(&user))?.is_none() {
            return Ok(false);
        }
        if take_messages(rows, &user)? || delete_nodes(rows, &user)? || end_relations(rows, &user)? {
            return Ok(true);
        }
        delete(rows, user)?;
        Ok(false)
    }
}

/// Deletes some of the roster items, memberships and uploads of a user. Returns whether there may be more.
fn end_relations(rows: &mut Tx<'_, '_>, user: &BareJid) -> Result<bool, Fault> {
    let mut ended = 0;
    for kind in [&ROSTERS, &groups::MEMBERSHIPS, &rooms::MEMBERSHIPS, &memberships::MEMBERSHIPS, &UPLOADS] {
        let prefix = kind.of(user);
        // The head of a roster has the prefix as its key, and stays.
        for key in rows.keys(&prefix, CONTACTS_PER_BATCH + 2)?.into_iter().filter(|key| *key != prefix) {
            if ended == CONTACTS_PER_BATCH || rows.writes() >= DELETIONS_PER_BATCH {
                return Ok(true);
            }
            end_relation(rows, user, &key)?;
            rows.remove(key);
            ended += 1;
        }
    }
    Ok(false)
}

/// Deletes some of the pubsub nodes of a user. Returns whether there may be more.
fn delete_nodes(rows: &mut Tx<'_, '_>, user: &BareJid) -> Result<bool, Refusal> {
    let prefix = NODES.of(user);
    let keys = rows.keys(&prefix, CONTACTS_PER_BATCH)?;
    for key in &keys {
        if rows.writes() >= DELETIONS_PER_BATCH {
            return Ok(true);
        }
        let node = String::from_utf8_lossy(key.get(prefix.len()..).unwrap_or_default()).into_owned();
        DeletePubsubNode { owner: user.clone(), node }.apply(rows)?;
    }
    Ok(keys.len() == CONTACTS_PER_BATCH)
}

/// Accounts whose deletion has begun and is not finished.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListDeletions;

impl Lookup for ListDeletions {
    type Answer = Vec<BareJid>;

    fn read(&self, rows: &Rows) -> Result<Vec<BareJid>, Fault> {
        rows.scan(&[BEING_DELETED.kind()], None, LISTED_DELETIONS, |key, _| BEING_DELETED.user(&key))
    }
}

/// Deletes the rows in one batch if they fit. If not, the same batch marks the deletion as unfinished, and later
/// batches delete the rest ([`finish_deletion`]), if necessary after a crash.
fn delete(rows: &mut Tx<'_, '_>, user: BareJid) -> Result<bool, Fault> {
    if !rows.take(ACCOUNTS.of(&user))? {
        return Ok(false);
    }
    documents::leave_directory(rows, &user)?;
    rows.take(bucketed_mark_key(&user))?;
    events::record(rows, || Fact::AccountDeleted(user.clone()))?;
    if rows.is_remote() {
        // Other nodes could change the user's rows between two transactions.
        while !clear(rows, &user)? {}
    } else if !clear(rows, &user)? {
        rows.put_bytes(DELETIONS.of(&user), "");
        rows.leave_unfinished(user);
    }
    Ok(true)
}

/// Deletes rows of the account, up to the limits of a batch. Returns whether all are deleted. The roster item for a
/// contact is deleted in the same batch in which the contact's roster is changed, so this happens exactly once.
fn clear(rows: &mut Tx<'_, '_>, user: &BareJid) -> Result<bool, Fault> {
    let mut contacts = 0;
    // Reads one more than is deleted, to know whether rows are left.
    let keys = keys_of_account(rows, user, DELETIONS_PER_BATCH + 1)?;
    let is_all = keys.len() <= DELETIONS_PER_BATCH;
    for key in keys.into_iter().take(DELETIONS_PER_BATCH) {
        if contacts == CONTACTS_PER_BATCH {
            return Ok(false);
        }
        contacts += usize::from(end_relation(rows, user, &key)?);
        rows.remove(key);
    }
    Ok(is_all && !take_messages(rows, user)?)
}

/// Changes the rows of others that belong to a row of `user`. Returns whether the row is of a kind that has such rows.
pub(crate) fn end_relation(rows: &mut Tx<'_, '_>, user: &BareJid, key: &[u8]) -> Result<bool, Fault> {
    if ROSTERS.has(key)
        && key != ROSTERS.of(user)
        && let Some(item) = rows.read::<RosterItem>(key)?
    {
        rosters::end_with(rows, user, &item)?;
        return Ok(true);
    }
    Ok(end_invitation(rows, key)?
        || end_reset_link(rows, key)?
        || crate::concerns::sign_on::end_binding(rows, user, key)?
        || groups::end_with(rows, user, key)?
        || memberships::end_with(rows, user, key)?
        || rooms::end_membership(rows, user, key)?)
}

/// Up to `limit` keys of rows that are deleted with the account.
fn keys_of_account(rows: &Tx<'_, '_>, user: &BareJid, limit: usize) -> Result<Vec<Vec<u8>>, Fault> {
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
