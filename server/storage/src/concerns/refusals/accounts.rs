//! PURE: the refusals that concern one account: its password, person, holds, devices and blocks.

use std::collections::BTreeSet;

use althing_proto::privacy::{List, PrivacyChange};
use althing_proto::sasl::Credentials;

use super::{Points, RefusalKind, Refusals};
use crate::concern::prelude::*;
use crate::concerns::accounts::{ACCOUNTS, Account, DISABLED, IDENTITIES, SetCredentials, identity_of};
use crate::concerns::directories::{EntryLink, LINKS};
use crate::concerns::holds::{DEACTIVATIONS, Hold, Holds, SetHolds};
use crate::concerns::privacy::{ChangePrivacy, LoadPrivacy, PrivacyLimits, WhichList, replace_default_rules};
use crate::concerns::private::{DeletePrivate, PUSH_REGISTRATIONS, namespace_key};
use crate::concerns::sign_on::{
    BindAccount, BindOutcome, Bindings, GetBindings, ReleaseAccount, SetProvisioning, SetTokenHolder,
    device_password_key, read_binding, read_device_passwords,
};

/// The lists of both points have passed the limits, and their union may exceed them.
const NO_LIMITS: PrivacyLimits =
    PrivacyLimits { entries: u32::MAX, entry_bytes: u32::MAX, lists: u32::MAX, items: u32::MAX };

pub(super) fn carry_forward(
    points: &Points,
    rows: &mut Tx<'_, '_>,
    found: &mut Refusals,
) -> Result<(), Refusal> {
    for user in points.lasting_accounts()? {
        // The person comes first, because a reassignment removes the password and a hold.
        let steps = [
            (RefusalKind::Reassignments, keep_person(points, rows, &user)?),
            (RefusalKind::Passwords, keep_password(points, rows, &user)?),
            (RefusalKind::Holds, keep_holds(points, rows, &user)?),
            (RefusalKind::Devices, end_devices(points, rows, &user)?),
            (RefusalKind::Blocks, keep_blocks(points, rows, &user)?),
        ];
        for (kind, is_refused) in steps {
            if is_refused {
                found.add(kind, &user);
            }
        }

        // Credentials that are not stored, such as login tokens, name the generation in which they were issued.
        let identity = identity_of(points.later.tree(), &user)?;
        if identity != identity_of(&*rows, &user)? {
            rows.put(IDENTITIES.of(&user), &identity)?;
        }
    }
    Ok(())
}

/// Takes the password from each account whose password has changed, and returns these accounts.
pub(super) fn void_passwords(points: &Points, rows: &mut Tx<'_, '_>) -> Result<BTreeSet<BareJid>, Refusal> {
    let mut users = BTreeSet::new();
    for user in points.lasting_accounts()? {
        if new_password(points, &user)?.is_some() {
            SetCredentials { user: user.clone(), credentials: Credentials::default() }.replace_keys(rows)?;
            users.insert(user);
        }
    }
    Ok(users)
}

/// The keys at the later point, unless they stem from the same password. A login can add keys to those of an import.
fn new_password(points: &Points, user: &BareJid) -> Result<Option<Credentials>, Fault> {
    let read = |rows: &Rows| -> Result<Credentials, Fault> {
        let account: Option<Account> = rows.tree().read(&ACCOUNTS.of(user))?;
        Ok(account.map(|account| account.credentials).unwrap_or_default())
    };
    let later = read(&points.later)?;
    let is_same = read(&points.earlier)?.stamp().map_or(later.is_empty(), |stamp| later.has_stamp(stamp));
    Ok((!is_same).then_some(later))
}

fn keep_password(points: &Points, rows: &mut Tx<'_, '_>, user: &BareJid) -> Result<bool, Refusal> {
    let Some(credentials) = new_password(points, user)? else { return Ok(false) };
    SetCredentials { user: user.clone(), credentials }.replace_keys(rows)
}

/// Ties the account to the person who has it at the later point. Returns whether another person loses it.
fn keep_person(points: &Points, rows: &mut Tx<'_, '_>, user: &BareJid) -> Result<bool, Refusal> {
    let query = GetBindings { user: user.clone() };
    let earlier: Bindings = *query.read(&points.earlier)?;
    let later: Bindings = *query.read(&points.later)?;
    let mut is_reassigned = false;

    if let Some(binding) = later.oidc
        && earlier.oidc.as_ref().is_none_or(|earlier| earlier.person != binding.person)
    {
        is_reassigned = earlier.oidc.is_some_and(|earlier| !earlier.is_open);
        if is_reassigned {
            ReleaseAccount { user: user.clone(), opens_binding: true, now: points.time }.apply(rows)?;
        }
        if let Some(provisioning) = later.provisioning {
            SetProvisioning { user: user.clone(), provisioning: Box::new(provisioning) }.apply(rows)?;
        }

        let outcome = BindAccount {
            user: user.clone(),
            person: binding.person,
            existing: Some(identity_of(&*rows, user)?),
            is_open: binding.is_open,
            now: points.time,
        }
        .apply(rows)?;
        // The new person has another account at the restored point, and the released one must not wait for any namesake.
        if is_reassigned && outcome != BindOutcome::Bound(user.clone()) {
            SetHolds { user: user.clone(), holds: vec![Hold::Operator], since: Some(points.time) }
                .apply(rows)?;
        }
    }

    if later.jwt.is_some() && later.jwt != earlier.jwt {
        is_reassigned |= earlier.jwt.is_some();
        SetTokenHolder { user: user.clone(), person: None }.apply(rows)?;
        SetTokenHolder { user: user.clone(), person: later.jwt }.apply(rows)?;
    }

    if let Some(link) = rows.read::<EntryLink>(&LINKS.of(user))?
        && let Some(EntryLink { entry, .. }) = points.later.tree().read(&LINKS.of(user))?
        && !link.entry.is_empty()
        && link.excludes(&entry)
    {
        is_reassigned = true;
        rows.put(LINKS.of(user), &EntryLink { entry, ..link })?;
    }
    Ok(is_reassigned)
}

fn read_holds(rows: &impl ReadRows, user: &BareJid) -> Result<Holds, Fault> {
    let link: Option<EntryLink> = rows.read(&LINKS.of(user))?;
    let binding = read_binding(rows, user)?;
    let deactivated = rows.read(&DEACTIVATIONS.of(user))?;
    Ok(Holds::of(rows.read(&DISABLED.of(user))?, link.as_ref(), binding.as_ref(), deactivated))
}

fn keep_holds(points: &Points, rows: &mut Tx<'_, '_>, user: &BareJid) -> Result<bool, Refusal> {
    let earlier = read_holds(&*rows, user)?;
    let mut has_new_hold = false;
    for (hold, since) in read_holds(points.later.tree(), user)?.iter() {
        if !earlier.has(hold) {
            SetHolds { user: user.clone(), holds: vec![hold], since: Some(since) }.apply(rows)?;
            has_new_hold = true;
        }
    }
    Ok(has_new_hold)
}

/// Backups have no device tokens, so a device's access consists of its password and its push registrations.
fn end_devices(points: &Points, rows: &mut Tx<'_, '_>, user: &BareJid) -> Result<bool, Refusal> {
    let mut has_ended = false;
    for password in read_device_passwords(&*rows, user)? {
        let key = device_password_key(user, password.agent.id);
        if points.later.tree().get(&key)? != rows.get(&key)? {
            rows.remove(key);
            has_ended = true;
        }
    }

    let prefix = namespace_key(user, PUSH_REGISTRATIONS);
    for row in rows.keys(&prefix, usize::MAX)? {
        if !points.later.tree().has(&row)? {
            let key = String::from_utf8_lossy(&row[prefix.len()..]).into_owned();
            DeletePrivate { user: user.clone(), namespace: PUSH_REGISTRATIONS.to_owned(), key }
                .apply(rows)?;
            has_ended = true;
        }
    }
    Ok(has_ended)
}

fn keep_blocks(points: &Points, rows: &mut Tx<'_, '_>, user: &BareJid) -> Result<bool, Refusal> {
    let query = LoadPrivacy { owner: user.clone(), which: WhichList::Default };
    let earlier: List = query.read(&points.earlier)?.list.unwrap_or_default();
    let later: List = query.read(&points.later)?.list.unwrap_or_default();

    let blocked = later.entries.into_iter().map(|entry| entry.jid).collect();
    let change =
        ChangePrivacy { owner: user.clone(), change: PrivacyChange::Block(blocked), limits: NO_LIMITS };
    let has_new_block = change.apply(rows)?.is_ok_and(|done| done.changed);

    // The effect of these rules depends on their order, so they cannot be merged.
    let has_new_rule = later.items.iter().any(|rule| !rule.allow && !earlier.items.contains(rule));
    if has_new_rule {
        replace_default_rules(rows, user, &later.items)?;
    }
    Ok(has_new_block || has_new_rule)
}
