//! PURE: carries the refusals of a later point of a server forward into an earlier one that is being restored (promise 15).
//!
//! The comparison gets the rows that differ at the later point, and then sees all rows of the restored one. It keeps only those of
//! the users and rooms that have changed, so its memory follows the changes. It then repeats each refusal on these rows, with the
//! store's own changes, which keep indexes and counts right. The result replaces rows while they are loaded: a store serves nobody
//! until its restore is complete, so the old access is never open, not even after a crash.

mod accounts;
mod contacts;
mod erasures;
mod nodes;
mod rooms;
mod server;

use std::collections::{BTreeMap, BTreeSet, HashSet};

use bytes::Bytes;

use super::accounts::{ACCOUNTS, BEING_DELETED, GetAccess};
use super::private::{PUSH_REGISTRATIONS, namespace_key};
use super::rosters::ROSTERS;
use super::{groups, imports, sign_on};
use crate::concern::prelude::*;
use crate::embedded::backup::changes::{TruncatedRows, decode_rows, encode_row};
use crate::embedded::batch::Batch;
use crate::embedded::view::View;
use crate::keyspace::{self, Keyspace, LockScope, user_prefix};
use erasures::Erasures;
pub use rooms::{CompareRoom, RoomRefusals, RoomState};

/// The rows that differ at a later point, each with its value there.
pub type LaterRows = BTreeMap<Bytes, Option<Bytes>>;

/// A way in which access was withdrawn.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum RefusalKind {
    /// An account has another password.
    Passwords,
    /// An account was disabled or suspended.
    Holds,
    /// An account was given to another person of its provider or directory.
    Reassignments,
    /// A device password or a push registration has ended.
    Devices,
    /// A user has blocked somebody.
    Blocks,
    /// A user no longer shares their presence with a contact.
    Contacts,
    /// An API key was revoked.
    ApiKeys,
    /// An invitation was revoked or used up.
    Invitations,
    /// A room has removed or demoted a member.
    RoomRemovals,
    /// A room has banned a user or a domain.
    RoomBans,
    /// A room has muted a user.
    RoomMutes,
    /// A room has a new password, or has become private.
    RoomOptions,
    /// A shared group has lost a member.
    GroupRemovals,
    /// A pubsub node admits fewer users.
    Nodes,
    /// A domain has lost an administrator, or was isolated.
    Domains,
    /// An IP address or a network was banned.
    NetworkBans,
    /// A remote server was blocked.
    ServerBlocks,
    /// A user was erased.
    Erasures,
}

/// Refusals, each as a short text that names its account, room or key.
#[derive(Debug, Default, Serialize)]
pub struct Refusals(pub BTreeMap<RefusalKind, BTreeSet<String>>);

impl Refusals {
    /// Records a refusal.
    pub fn add(&mut self, kind: RefusalKind, subject: impl ToString) {
        self.0.entry(kind).or_default().insert(subject.to_string());
    }

    /// The refusals of one kind.
    pub fn of(&self, kind: RefusalKind) -> impl Iterator<Item = &str> {
        self.0.get(&kind).into_iter().flatten().map(String::as_str)
    }
}

/// The operator's departures from the rule that all refusals stay.
#[derive(Debug, Clone, Copy, Default)]
pub struct AccessChoices {
    /// Whether the access of the restored point comes back.
    pub restores_old_access: bool,
    /// Whether an account whose password has changed gets neither of the two.
    pub voids_passwords: bool,
    /// Whether erased users come back.
    pub undoes_erasures: bool,
}

/// The result of a comparison.
#[derive(Debug, Default)]
pub struct Amendments {
    /// The refusals that stay in force.
    pub kept: Refusals,
    /// Those that the operator has chosen to undo.
    pub undone: Refusals,
    /// The accounts that get no password.
    pub voided_passwords: BTreeSet<BareJid>,
    /// The accounts that come back, as they were. The address may belong to a new account at the later point.
    pub deleted: BTreeSet<BareJid>,
    rows: Batch,
}

impl Amendments {
    /// Drops the rows of the restored point that are replaced or deleted.
    ///
    /// # Errors
    /// The rows are damaged.
    pub fn drop_replaced(&self, rows: Bytes) -> Result<Bytes, TruncatedRows> {
        if self.rows.is_empty() {
            return Ok(rows);
        }

        let mut kept = Vec::with_capacity(rows.len());
        for (key, value) in decode_rows(&rows)? {
            if !self.rows.contains_key(&key[..]) {
                encode_row(&mut kept, &key, &value);
            }
        }
        Ok(kept.into())
    }

    /// The rows that are loaded in their place, in parts of about `part_bytes`.
    pub fn replacements(&self, part_bytes: usize) -> Vec<Bytes> {
        let mut parts = Vec::new();
        let mut part = Vec::new();
        for (key, value) in &self.rows {
            let Some(value) = value else { continue };
            if !part.is_empty() && part.len() + key.len() + value.len() + 2 * size_of::<u32>() > part_bytes {
                parts.push(std::mem::take(&mut part).into());
            }
            encode_row(&mut part, key, value);
        }
        parts.extend((!part.is_empty()).then(|| part.into()));
        parts
    }
}

/// The reason why two points cannot be compared.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct ComparisonError(String);

impl From<Fault> for ComparisonError {
    fn from(fault: Fault) -> Self {
        ComparisonError(format!("a row is damaged: {fault:?}"))
    }
}

impl From<Refusal> for ComparisonError {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::Fault(fault) => fault.into(),
            Refusal::Reply(_) => {
                ComparisonError("the store has rejected a change, which is a bug".to_owned())
            }
        }
    }
}

impl From<TruncatedRows> for ComparisonError {
    fn from(error: TruncatedRows) -> Self {
        ComparisonError(error.to_string())
    }
}

/// The rows in which a refusal shows.
const COMPARED: &[&[Keyspace]] = &[
    super::accounts::ROWS,
    super::api_keys::ROWS,
    super::bans::ROWS,
    super::domains::ROWS,
    groups::ROWS,
    super::holds::ROWS,
    super::invitations::ROWS,
    super::privacy::ROWS,
    super::server_blocks::ROWS,
    sign_on::ROWS,
    super::subscriptions::ROWS,
    &[super::directories::LINKS, super::pubsub::NODES],
    &[super::rooms::AFFILIATIONS, super::rooms::MUTES, super::rooms::SETTINGS],
];

/// The additional rows that are read when a refusal is repeated. A row that is not kept would read as absent.
const CONSULTED: &[&[Keyspace]] = &[imports::ROWS, super::rooms::ROWS, &[ROSTERS, super::pubsub::USED]];

fn find_kind(table: &[&'static [Keyspace]], key: &[u8]) -> Option<&'static Keyspace> {
    table.iter().copied().flatten().find(|kind| kind.has(key) && !kind.is_cold)
}

/// Whether a later change of this row can be a refusal.
pub fn is_compared(key: &[u8]) -> bool {
    if ROSTERS.has(key) {
        // Each restore changes the heads of all rosters.
        return user_prefix(key) != Some(key);
    }
    find_kind(COMPARED, key).is_some() || is_push_registration(key) || outlasts_account(key)
}

/// Whether the row may record the erasure or the deletion of an account.
fn outlasts_account(key: &[u8]) -> bool {
    imports::may_be_erasure(key) || imports::name_in(key).is_some()
}

fn is_push_registration(key: &[u8]) -> bool {
    super::private::ROWS.iter().any(|kind| kind.has(key))
        && owner_of(key).is_some_and(|user| key.starts_with(&namespace_key(&user, PUSH_REGISTRATIONS)))
}

/// Splits a key into the address after its kind, as keys contain it, and the rest.
fn split_address(key: &[u8]) -> Option<(&[u8], &[u8])> {
    let (prefix, rest) = key.split_at(user_prefix(key)?.len());
    Some((&prefix[1..], rest))
}

fn owner_of(key: &[u8]) -> Option<BareJid> {
    keyspace::user(user_prefix(key)?)
}

/// The second address in a key that has two.
fn peer_of(key: &[u8]) -> Option<BareJid> {
    // The NUL that ends the first address takes the place of the kind.
    owner_of(&key[user_prefix(key)?.len() - 1..])
}

/// A comparison that is seeing the rows of the restored point.
pub struct AccessComparison {
    changes: LaterRows,
    /// The users, rooms and services whose rows are kept, as keys contain them.
    addresses: HashSet<Vec<u8>>,
    /// The kinds whose rows are all kept.
    whole_kinds: HashSet<u8>,
    /// The users whose groups have changed.
    regrouped: HashSet<Vec<u8>>,
    erasures: Erasures,
    points: Points,
}

/// The kept rows, at the restored point and at the later one.
struct Points {
    earlier: Rows,
    later: Rows,
    /// The time of the later point.
    time: Timestamp,
}

impl AccessComparison {
    /// A comparison with the point of this time, in which these rows differ. They are those that [`is_compared`] accepts.
    pub fn new(changes: LaterRows, time: Timestamp) -> Self {
        let mut addresses = HashSet::new();
        let mut whole_kinds = HashSet::new();
        let mut regrouped = HashSet::new();
        for key in changes.keys().filter(|key| !outlasts_account(key)) {
            let kind = find_kind(COMPARED, key).filter(|kind| kind.scope != LockScope::Fields(2));
            if let Some(kind) = kind {
                // The index of people has a row for each account, and only the changed ones matter.
                if find_kind(&[sign_on::ROWS], key).is_none() {
                    whole_kinds.insert(kind.kind());
                }
            } else if let Some((owner, rest)) = split_address(key) {
                addresses.insert(owner.to_vec());
                if ROSTERS.has(key) {
                    addresses.insert(rest.to_vec());
                } else if groups::MEMBERSHIPS.has(key) {
                    regrouped.insert(owner.to_vec());
                    whole_kinds.extend(groups::ROWS.iter().map(Keyspace::kind));
                }
            }
        }

        let points = Points { earlier: Rows::in_memory(), later: Rows::in_memory(), time };
        AccessComparison {
            erasures: Erasures::among(&changes),
            changes,
            addresses,
            whole_kinds,
            regrouped,
            points,
        }
    }

    /// Sees the next rows of the restored point. They must come in key order.
    ///
    /// # Errors
    /// The rows are damaged.
    pub fn add_rows(&mut self, rows: &Bytes) -> Result<(), ComparisonError> {
        for (key, value) in decode_rows(rows)? {
            self.erasures.look_for_users(&key, &value);
            if !self.is_needed(&key) {
                continue;
            }

            // Leaving a group changes the rosters of the contacts in these rows, which precede all accounts and rosters.
            if groups::MEMBERSHIPS.has(&key)
                && let Some((owner, [1, contact @ ..])) = split_address(&key)
                && self.regrouped.contains(owner)
            {
                self.addresses.insert(contact.to_vec());
            }

            // A slice would keep the whole part in memory.
            let key = Bytes::copy_from_slice(&key);
            let value = Bytes::copy_from_slice(&value);
            self.points.later.tree().insert(key.clone(), value.clone())?;
            self.points.earlier.tree().insert(key, value)?;
        }
        Ok(())
    }

    fn is_needed(&self, key: &[u8]) -> bool {
        let has_changed_owner =
            || split_address(key).is_some_and(|(owner, _)| self.addresses.contains(owner));
        key.first().is_some_and(|kind| self.whole_kinds.contains(kind))
            || self.changes.contains_key(key)
            || (has_changed_owner() && (is_compared(key) || find_kind(CONSULTED, key).is_some()))
    }

    /// The result, after the last rows. The store does not interpret the rows of rooms, so `compare_room` does.
    ///
    /// # Errors
    /// A row is damaged.
    pub fn finish(
        self,
        choices: AccessChoices,
        compare_room: CompareRoom,
    ) -> Result<Amendments, ComparisonError> {
        let AccessComparison { changes, erasures, points, .. } = self;
        for (key, value) in changes {
            match value {
                Some(value) => points.later.tree().insert(key, value)?,
                None => points.later.tree().remove(key)?,
            }
        }

        let mut amendments = Amendments::default();
        let mut view = View::new(&points.earlier);
        let mut rows = Tx::new(&mut view);
        let found = &mut amendments.kept;
        accounts::carry_forward(&points, &mut rows, found)?;
        contacts::carry_forward(&points, &mut rows, found)?;
        nodes::carry_forward(&points, &mut rows, found)?;
        rooms::carry_forward(&points, &mut rows, found, compare_room)?;
        server::carry_forward(&points, &mut rows, found)?;
        if choices.restores_old_access {
            rows.undo();
            amendments.undone = std::mem::take(&mut amendments.kept);
        } else {
            drop(rows);
        }

        let mut rows = Tx::new(&mut view);
        if choices.voids_passwords {
            amendments.voided_passwords = accounts::void_passwords(&points, &mut rows)?;
            amendments.kept.0.remove(&RefusalKind::Passwords);
            amendments.undone.0.remove(&RefusalKind::Passwords);
        }
        for user in points.accounts()? {
            if points.is_replaced(&user)? {
                amendments.deleted.insert(user);
            }
        }
        erasures.carry_forward(&points, &mut rows, choices, &mut amendments)?;
        drop(rows);

        amendments.rows = view.into_batch().0;
        Ok(amendments)
    }
}

impl Points {
    /// The kept accounts of the restored point, without those whose deletion had begun.
    fn accounts(&self) -> Result<Vec<BareJid>, Fault> {
        let mut users = Vec::new();
        for user in self.earlier.scan(&[ACCOUNTS.kind()], None, usize::MAX, |key, _| ACCOUNTS.user(&key))? {
            if !self.earlier.tree().has(&BEING_DELETED.of(&user))? {
                users.push(user);
            }
        }
        Ok(users)
    }

    /// Those of them that still exist at the later point.
    fn lasting_accounts(&self) -> Result<Vec<BareJid>, Fault> {
        let mut users = Vec::new();
        for user in self.accounts()? {
            if !self.is_replaced(&user)? {
                users.push(user);
            }
        }
        Ok(users)
    }

    /// The addresses whose account exists at only one of the points, or that have two different ones.
    fn accounts_of_one_point(&self) -> Result<HashSet<BareJid>, Fault> {
        let later = self.later.scan(&[ACCOUNTS.kind()], None, usize::MAX, |key, _| ACCOUNTS.user(&key))?;
        let mut users = HashSet::from_iter(later.into_iter().chain(self.accounts()?));
        for user in self.lasting_accounts()? {
            users.remove(&user);
        }
        Ok(users)
    }

    /// Whether the account that has this address at the restored point is gone at the later one. What has ended with it was not
    /// refused, and the rows of its successor are another person's.
    fn is_replaced(&self, user: &BareJid) -> Result<bool, Fault> {
        let query = GetAccess { user: user.clone() };
        let Some(earlier) = query.read(&self.earlier)? else { return Ok(false) };
        let Some(later) = query.read(&self.later)? else { return Ok(true) };

        // All imported accounts, and those of early releases, have the id 0.
        let is_same = earlier.identity.id == later.identity.id
            && (earlier.identity.id.0 != 0 || earlier.account.created == later.account.created);
        Ok(!is_same || self.later.tree().has(&BEING_DELETED.of(user))?)
    }
}
