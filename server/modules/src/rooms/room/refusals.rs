//! PURE: what a room has refused between a point that is being restored and a later one, and the changes that repeat it.

use std::collections::BTreeMap;

use althing_proto::jid::BareJid;
use althing_proto::muc::Affiliation;
use althing_storage::RoomChange;
use althing_storage::refusals::{RoomRefusals, RoomState};

use super::{Membership, Mute, Settings};
use crate::rooms::options::Options;
use crate::rooms::stored::Interruption;

type Members = BTreeMap<BareJid, Membership>;

/// See [`CompareRoom`](althing_storage::refusals::CompareRoom).
///
/// # Errors
/// A row is damaged.
pub fn compare_for_restore(
    earlier: &RoomState,
    later: &RoomState,
    is_same_user: &dyn Fn(&BareJid) -> bool,
) -> Result<RoomRefusals, String> {
    compare(earlier, later, is_same_user).map_err(|error| error.to_string())
}

fn compare(
    earlier: &RoomState,
    later: &RoomState,
    is_same_user: &dyn Fn(&BareJid) -> bool,
) -> Result<RoomRefusals, Interruption> {
    let mut refusals = RoomRefusals::default();
    let old_settings: Settings = serde_json::from_slice(&earlier.settings)?;
    let later_settings: Settings = serde_json::from_slice(&later.settings)?;
    // The members of a destroyed room were not removed.
    if !old_settings.is_in_use()
        || !later_settings.is_in_use()
        || old_settings.secret != later_settings.secret
    {
        return Ok(refusals);
    }

    let old_members = read_members(earlier)?;
    let later_members = read_members(later)?;
    let mut members = old_members.clone();
    lower_affiliations(&mut members, &later_members, is_same_user, &mut refusals);
    if has_owner(&old_members) && !has_owner(&members) {
        appoint_later_owners(&mut members, &later_members, is_same_user);
    }

    let mut settings = old_settings.clone();
    settings.options = restrict_options(&old_settings.options, &later_settings.options);
    refusals.is_closed = settings.options != old_settings.options;
    // This voids the room in older invitations, also if the removed member had joined after the restored point.
    settings.last_removal = settings.last_removal.max(later_settings.last_removal);

    // The remaining members may all have joined later. The room would then be deleted with its archive, as an abandoned one.
    let has_lost_members = refusals.is_closed || members != old_members;
    let is_abandoned =
        has_lost_members && settings.needs_members() && members.values().all(Membership::is_banned);
    settings.is_managed |= is_abandoned;

    if refusals.is_closed || is_abandoned || settings.last_removal != old_settings.last_removal {
        refusals.changes.push(RoomChange::Settings(Some(serde_json::to_vec(&settings)?.into())));
    }
    if old_settings.options.is_public && !settings.options.is_public {
        refusals.changes.push(RoomChange::Listing(None));
    }
    refusals.changes.extend(changed_rows(&old_members, &members)?);
    repeat_mutes(earlier, later, &mut refusals)?;
    Ok(refusals)
}

fn read_members(state: &RoomState) -> Result<Members, Interruption> {
    let mut members = Members::new();
    for row in &state.affiliations {
        let member = Membership::from_row(row)?;
        members.insert(member.user.clone(), member);
    }
    Ok(members)
}

fn repeat_mutes(
    earlier: &RoomState,
    later: &RoomState,
    refusals: &mut RoomRefusals,
) -> Result<(), Interruption> {
    let read =
        |state: &RoomState| state.mutes.iter().map(|row| Mute::from_row(row)).collect::<Result<Vec<_>, _>>();
    for mute in Mute::missing_from(&read(earlier)?, &read(later)?) {
        refusals.changes.push(mute.to_change()?);
        refusals.muted.push(mute.user.clone());
    }
    Ok(())
}

fn has_owner(members: &Members) -> bool {
    members.values().any(|member| member.affiliation == Affiliation::Owner)
}

fn lower_affiliations(
    members: &mut Members,
    later: &Members,
    is_same_user: &dyn Fn(&BareJid) -> bool,
    refusals: &mut RoomRefusals,
) {
    // A ban names an address, and outlasts its account.
    for ban in later.values().filter(|member| member.is_banned()) {
        if !members.get(&ban.user).is_some_and(Membership::is_banned) {
            members.insert(ban.user.clone(), ban.clone());
            refusals.banned.push(ban.user.clone());
        }
    }

    members.retain(|user, member| {
        let affiliation = later.get(user).map_or(Affiliation::None, |later| later.affiliation);
        if affiliation >= member.affiliation || !is_same_user(user) {
            return true;
        }
        refusals.removed.push(user.clone());
        member.affiliation = affiliation;
        affiliation > Affiliation::None
    });
}

/// A room that was handed over would otherwise be left without an owner.
fn appoint_later_owners(members: &mut Members, later: &Members, is_same_user: &dyn Fn(&BareJid) -> bool) {
    for owner in later.values().filter(|member| member.affiliation == Affiliation::Owner) {
        if is_same_user(&owner.user) {
            let user = owner.user.clone();
            let member =
                members.entry(user.clone()).or_insert_with(|| Membership::new(user, Affiliation::Owner));
            member.affiliation = Affiliation::Owner;
        }
    }
}

fn restrict_options(earlier: &Options, later: &Options) -> Options {
    Options {
        password: later.password.clone().or_else(|| earlier.password.clone()),
        // The archive may be what the restore is for.
        is_archived: earlier.is_archived,
        ..earlier.restricted_by(later)
    }
}

fn changed_rows(old: &Members, new: &Members) -> Result<Vec<RoomChange>, Interruption> {
    let mut changes = Vec::new();
    for user in old.keys().filter(|user| !new.contains_key(*user)) {
        changes.push(RoomChange::Affiliation { user: user.clone(), value: None, outlasts_account: false });
    }
    for (user, member) in new.iter().filter(|(user, member)| old.get(*user) != Some(*member)) {
        let value = Some(member.to_row()?.into());
        changes.push(RoomChange::Affiliation {
            user: user.clone(),
            value,
            outlasts_account: member.is_banned(),
        });
    }
    Ok(changes)
}
