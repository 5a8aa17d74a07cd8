//! Holds: the sources that refuse an account. Each source sets and clears only its own, and the account is disabled while any remains.
//!
//! Holds have no row of their own. Each source marks its own record with a time, and the account's time of disabling is that of the
//! operator's hold, or else repeats a mark. So rows, backups and exports of all releases have their holds without a migration.

use super::accounts::{BEING_DELETED, DISABLED, SetDisabled};
use super::directories::{CopiedProfile, EntryLink, LINKS, LinkAccount};
use super::sign_on::{Binding, Suspension, SuspensionReason, read_binding, write_binding};
use crate::concern::prelude::*;
use crate::keyspace::{self, Keyspace};
use crate::reply::{Outcome, Reply};

/// `0xca` user: when provisioning deactivated an account that has no [`Binding`] to record that in. If provisioning itself
/// enables the account again, the row stays until the next change of the holds, so that a successor's id can still be recognized.
pub(super) const DEACTIVATIONS: Keyspace = Keyspace::of_users(0xca, keyspace::RowContent::Data);
pub(crate) const ROWS: &[Keyspace] = &[DEACTIVATIONS];

/// A source that refuses an account.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Hold {
    /// An operator, an administrator or an application has disabled it.
    Operator,
    /// Its LDAP entry is deleted or locked.
    Directory,
    /// Provisioning has deactivated its person.
    Scim,
    /// It is suspended, which keeps its devices.
    Provider,
}

impl Hold {
    /// The holds that disable an account.
    pub const DISABLING: [Hold; 3] = [Hold::Operator, Hold::Directory, Hold::Scim];

    /// The name in the API and the audit log.
    pub const fn name(self) -> &'static str {
        match self {
            Hold::Operator => "operator",
            Hold::Directory => "directory",
            Hold::Scim => "scim",
            Hold::Provider => "provider",
        }
    }
}

/// The holds of an account, each with the time at which it was set.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holds([Option<Timestamp>; 4]);

impl Holds {
    /// PURE. The holds of an account with these rows. `deactivated` is the answer to [`GetDeactivation`].
    pub fn of(
        disabled: Option<Timestamp>,
        link: Option<&EntryLink>,
        binding: Option<&Binding>,
        deactivated: Option<Timestamp>,
    ) -> Self {
        // Earlier releases leave the marks in place when an operator enables the account.
        let directory = disabled.and(link.and_then(|link| link.left));
        let scim = disabled.and(binding.and_then(|binding| binding.deactivated).or(deactivated));
        let operator = disabled.filter(|since| ![directory, scim].contains(&Some(*since)));
        let provider = binding.and_then(|binding| binding.suspension).map(|suspension| suspension.since);
        Holds([operator, directory, scim, provider])
    }

    /// When `hold` was set, if it is.
    pub fn since(self, hold: Hold) -> Option<Timestamp> {
        self.0[hold as usize]
    }

    /// Whether `hold` is set.
    pub fn has(self, hold: Hold) -> bool {
        self.since(hold).is_some()
    }

    /// The holds that are set.
    pub fn iter(self) -> impl Iterator<Item = (Hold, Timestamp)> {
        let all = Hold::DISABLING.into_iter().chain([Hold::Provider]);
        all.filter_map(move |hold| Some((hold, self.since(hold)?)))
    }

    /// Whether the account is disabled.
    pub fn is_disabling(self) -> bool {
        Hold::DISABLING.into_iter().any(|hold| self.has(hold))
    }

    /// The time of disabling from which [`of`](Self::of) derives these holds again.
    fn time_of_disabling(self) -> Option<Timestamp> {
        let marks = [self.since(Hold::Scim), self.since(Hold::Directory)];
        let Some(mut since) = self.since(Hold::Operator) else {
            return marks.into_iter().flatten().next();
        };
        while marks.contains(&Some(since)) {
            since = Timestamp::from_millis(since.as_millis().wrapping_add(1));
        }
        Some(since)
    }
}

fn read_holds(rows: &Tx<'_, '_>, user: &BareJid) -> Result<Holds, Fault> {
    let link: Option<EntryLink> = rows.read(&LINKS.of(user))?;
    let binding = read_binding(rows, user)?;
    let deactivated = rows.read(&DEACTIVATIONS.of(user))?;
    Ok(Holds::of(rows.read(&DISABLED.of(user))?, link.as_ref(), binding.as_ref(), deactivated))
}

fn write_holds(rows: &mut Tx<'_, '_>, user: &BareJid, holds: Holds) -> Result<(), Refusal> {
    let link: EntryLink = rows.read(&LINKS.of(user))?.unwrap_or_default();
    match holds.since(Hold::Directory) {
        left if left == link.left => {}
        // The row has only the mark. Without it, it would claim that the directory has listed the user.
        None if link.entry.is_empty() && link.profile == CopiedProfile::default() => {
            rows.remove(LINKS.of(user))
        }
        left => rows.put(LINKS.of(user), &EntryLink { left, ..link })?,
    }

    let deactivated = holds.since(Hold::Scim);
    let binding = read_binding(&*rows, user)?;
    match deactivated {
        Some(since) if binding.is_none() => rows.put(DEACTIVATIONS.of(user), &since)?,
        _ => drop(rows.take(DEACTIVATIONS.of(user))?),
    }
    if let Some(before) = binding {
        let new_suspension = |since| Suspension { since, reason: SuspensionReason::LoginDue };
        let suspension = holds
            .since(Hold::Provider)
            .map(|since| before.suspension.unwrap_or_else(|| new_suspension(since)));
        if before.deactivated != deactivated || before.suspension != suspension {
            write_binding(rows, user, Binding { deactivated, suspension, ..before })?;
        }
    }
    SetDisabled { user: user.clone(), since: holds.time_of_disabling() }.apply(rows)?;
    Ok(())
}

/// Sets or clears holds, and disables or enables the account accordingly. Only a bound account can have the provider's hold, which
/// then asks for a login.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetHolds {
    /// The account.
    pub user: BareJid,
    /// The holds to set or clear.
    pub holds: Vec<Hold>,
    /// `None` clears them. A hold that is already set keeps its time.
    pub since: Option<Timestamp>,
}

/// The holds after [`SetHolds`]. `None` if there is no such account, or if the change would enable one that is being deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemainingHolds(pub Option<Holds>);

impl Outcome for RemainingHolds {
    fn into_reply(self) -> Reply {
        Reply::pack(&self)
    }

    fn of_reply(reply: Reply) -> Result<Self, StorageError> {
        reply.unpack()
    }
}

impl Apply for SetHolds {
    type Outcome = RemainingHolds;
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Routes;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<RemainingHolds, Refusal> {
        if !rows.has_account(&self.user)? {
            return Ok(RemainingHolds(None));
        }
        let mut holds = read_holds(rows, &self.user)?;
        if rows.get(&BEING_DELETED.of(&self.user))?.is_some() {
            return Ok(RemainingHolds(self.since.map(|_| holds)));
        }

        let is_reactivation = self.since.is_none() && self.holds == [Hold::Scim];
        let deactivated: Option<Timestamp> = rows.read(&DEACTIVATIONS.of(&self.user))?;
        for hold in self.holds {
            holds.0[hold as usize] = self.since.map(|now| holds.since(hold).unwrap_or(now));
        }
        write_holds(rows, &self.user, holds)?;

        if is_reactivation
            && !holds.is_disabling()
            && let Some(since) = deactivated
        {
            rows.put(DEACTIVATIONS.of(&self.user), &since)?;
        }
        Ok(RemainingHolds(Some(read_holds(rows, &self.user)?)))
    }
}

/// As [`LinkAccount`], but it enables the account only if the directory's hold was the last one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkEntry(pub LinkAccount);

impl Apply for LinkEntry {
    type Outcome = bool;
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Routes;

    fn check(&self) -> Result<(), StorageError> {
        self.0.check()
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<bool, Refusal> {
        let LinkAccount { user, entry, replaces, .. } = &self.0;
        let link: EntryLink = rows.read(&LINKS.of(user))?.unwrap_or_default();
        let mut holds = read_holds(rows, user)?;
        if holds.has(Hold::Directory) && (*replaces || !link.excludes(entry)) {
            holds.0[Hold::Directory as usize] = None;
            write_holds(rows, user, holds)?;
        }
        self.0.apply(rows)
    }
}

/// When provisioning deactivated an account that had no binding. For an enabled account, a time means that provisioning has
/// reactivated it, and that no other source has changed its holds since.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetDeactivation {
    /// The account.
    pub user: BareJid,
}

impl Lookup for GetDeactivation {
    type Answer = Option<Timestamp>;

    fn read(&self, rows: &Rows) -> Result<Option<Timestamp>, Fault> {
        rows.read(&DEACTIVATIONS.of(&self.user))
    }
}

#[cfg(test)]
mod tests;
