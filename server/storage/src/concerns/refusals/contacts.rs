//! PURE: the refusals that end a user's view of another: removals from shared groups, and cancelled subscriptions.

use std::collections::HashSet;

use althing_proto::roster::{Direction, RosterChange, RosterItem, SubscriptionEvent, SubscriptionKind};

use super::{Points, RefusalKind, Refusals};
use crate::concern::prelude::*;
use crate::concerns::groups::{
    ChangeGroupMember, GetGroupMembers, GroupName, ListGroups, UpdateGroupRosters, group_mark_key, groups_of,
};
use crate::concerns::rosters::{ChangeRoster, ROSTERS, RosterLimits};

pub(super) fn carry_forward(
    points: &Points,
    rows: &mut Tx<'_, '_>,
    found: &mut Refusals,
) -> Result<(), Refusal> {
    let mut after = None;
    loop {
        let page = ListGroups { after, limit: u64::MAX }.read(&points.earlier)?;
        for group in &page.rows {
            keep_removals(points, rows, &group.name, found)?;
        }
        if !page.more {
            break;
        }
        after = page.rows.last().map(|group| group.name.clone());
    }

    for user in points.lasting_accounts()? {
        if keep_cancellations(points, rows, &user)? {
            found.add(RefusalKind::Contacts, &user);
        }
    }
    Ok(())
}

fn keep_removals(
    points: &Points,
    rows: &mut Tx<'_, '_>,
    name: &str,
    found: &mut Refusals,
) -> Result<(), Refusal> {
    let query = GetGroupMembers { name: name.to_owned() };
    // The members of a deleted group were not removed.
    let Some(later) = query.read(&points.later)? else { return Ok(()) };
    let remaining: HashSet<BareJid> =
        later.into_iter().filter(|member| !member.is_leaving).map(|member| member.user).collect();

    for member in query.read(&points.earlier)?.unwrap_or_default() {
        let user = member.user;
        if member.is_leaving || remaining.contains(&user) || points.is_replaced(&user)? {
            continue;
        }

        ChangeGroupMember { name: name.to_owned(), user: user.clone(), is_member: false }.apply(rows)?;
        let step =
            UpdateGroupRosters { name: name.to_owned(), user: user.clone(), limits: RosterLimits::default() };
        while step.clone().apply(rows)?.more {}
        found.add(RefusalKind::GroupRemovals, format_args!("{user} from {}", GroupName::from_key(name)));
    }

    // The mark voids the group in older invitations, also if the removed member had joined after the restored point.
    let key = group_mark_key(name);
    if let Some(mark) = points.later.tree().get(&key)?
        && rows.get(&key)?.as_ref() != Some(&mark)
    {
        rows.put_bytes(key, mark);
    }
    Ok(())
}

/// Ends the subscriptions to the presence of `user` that are gone at the later point. The contacts stay in the roster.
fn keep_cancellations(points: &Points, rows: &mut Tx<'_, '_>, user: &BareJid) -> Result<bool, Refusal> {
    let prefix = ROSTERS.of(user);
    let own_groups = groups_of(&points.earlier, user)?;

    let mut has_cancelled = false;
    for (key, value) in points.earlier.tree().rows(&prefix)? {
        // The head of the roster has the prefix as its key.
        if key == prefix {
            continue;
        }
        let RosterItem { jid: contact, subscription, .. } = decode(&key, &value)?;
        let later: Option<RosterItem> = points.later.tree().read(&key)?;
        let is_cancelled = subscription.is_from() && !later.is_some_and(|item| item.subscription.is_from());
        if !is_cancelled || points.is_replaced(&contact)? {
            continue;
        }
        // A subscription that a group gives has ended with the group, or with the membership.
        if groups_of(&points.earlier, &contact)?.iter().any(|name| own_groups.contains(name)) {
            continue;
        }

        cancel(rows, user, &contact, Direction::Outbound)?;
        if rows.has_account(&contact)? {
            cancel(rows, &contact, user, Direction::Inbound)?;
        }
        has_cancelled = true;
    }
    Ok(has_cancelled)
}

/// RFC 6121 §3.2.
fn cancel(
    rows: &mut Tx<'_, '_>,
    owner: &BareJid,
    contact: &BareJid,
    direction: Direction,
) -> Result<(), Refusal> {
    let event = SubscriptionEvent { direction, kind: SubscriptionKind::Unsubscribed, request: None };
    let change = ChangeRoster {
        owner: owner.clone(),
        contact: contact.clone(),
        change: RosterChange::Subscription(event),
        limits: RosterLimits::default(),
    };
    // Only a change that adds an item can be rejected.
    change.apply(rows).map(drop)
}
