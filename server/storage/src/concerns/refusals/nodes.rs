//! PURE: the refusals of pubsub nodes: lowered affiliations, stricter access models, and the subscriptions that these have ended.

use althing_proto::pubsub::{AccessModel, Affiliation};

use super::{Points, RefusalKind, Refusals, owner_of};
use crate::concern::prelude::*;
use crate::concerns::pubsub::memberships::Membership;
use crate::concerns::pubsub::{NODES, PubsubNode, Used, write_node};
use crate::concerns::subscriptions::{self, ListSubscriptions};

pub(super) fn carry_forward(
    points: &Points,
    rows: &mut Tx<'_, '_>,
    found: &mut Refusals,
) -> Result<(), Refusal> {
    for (key, value) in points.earlier.tree().rows(&[NODES.kind()])? {
        let earlier: PubsubNode = decode(&key, &value)?;
        let Some(later) = points.later.tree().read::<PubsubNode>(&key)? else { continue };
        let Some(owner) = owner_of(&key) else { continue };
        // A node has no id, but each reconfiguration raises its revision.
        if later.creator != earlier.creator
            || later.revision < earlier.revision
            || points.is_replaced(&owner)?
        {
            continue;
        }

        let name = String::from_utf8_lossy(&key[NODES.of(&owner).len()..]).into_owned();
        let mut node = earlier.clone();
        keep_access_model(&mut node, &later);
        keep_affiliations(points, rows, (&owner, &name), &mut node, &later)?;
        // Elsewhere, a subscription is no permission, and only its subscriber ends it.
        if node != earlier || later.config.access == AccessModel::Authorize {
            end_subscriptions(points, rows, (&owner, &name), &mut node)?;
        }

        if node != earlier {
            node.revision += 1;
            write_node(rows, (&owner, &name), node.creator.as_ref(), Used::by(Some(&earlier)), Some(&node))?;
            found.add(RefusalKind::Nodes, format_args!("{name} at {owner}"));
        }
    }
    Ok(())
}

fn strictness(model: AccessModel) -> u8 {
    match model {
        AccessModel::Open => 0,
        AccessModel::Presence => 1,
        AccessModel::Roster => 2,
        AccessModel::Authorize => 3,
        AccessModel::Whitelist => 4,
    }
}

fn keep_access_model(node: &mut PubsubNode, later: &PubsubNode) {
    if strictness(later.config.access) > strictness(node.config.access) {
        node.config.access = later.config.access;
        node.config.groups.clone_from(&later.config.groups);
    } else if later.config.access == AccessModel::Roster {
        node.config.groups.retain(|group| later.config.groups.contains(group));
    }
}

/// Whether `later` permits something less than `earlier` does (XEP-0060 §4.1).
fn is_lowered(earlier: Option<Affiliation>, later: Option<Affiliation>) -> bool {
    use Affiliation::{Member, Outcast, Owner, PublishOnly, Publisher};
    match (earlier, later) {
        _ if earlier == later => false,
        (_, Some(Outcast)) => true,
        (None | Some(Outcast), _) | (_, Some(Owner)) | (Some(Member | PublishOnly), Some(Publisher)) => false,
        (Some(_), _) => true,
    }
}

fn affiliation_of(node: &PubsubNode, user: &BareJid) -> Option<Affiliation> {
    node.affiliations.iter().find(|(other, _)| other == user).map(|(_, affiliation)| *affiliation)
}

fn keep_affiliations(
    points: &Points,
    rows: &mut Tx<'_, '_>,
    (owner, name): (&BareJid, &str),
    node: &mut PubsubNode,
    later: &PubsubNode,
) -> Result<(), Fault> {
    let membership = Membership { owner: owner.clone(), node: name.to_owned(), subscriber: None };
    let users =
        Vec::from_iter(node.affiliations.iter().chain(&later.affiliations).map(|(user, _)| user.clone()));
    for user in users {
        let affiliation = affiliation_of(later, &user);
        if !is_lowered(affiliation_of(node, &user), affiliation) || points.is_replaced(&user)? {
            continue;
        }

        node.affiliations.retain(|(other, _)| *other != user);
        match affiliation {
            Some(affiliation) => {
                membership.begin(rows, &user)?;
                node.affiliations.push((user, affiliation));
            }
            None => membership.end(rows, &user),
        }
    }
    Ok(())
}

fn end_subscriptions(
    points: &Points,
    rows: &mut Tx<'_, '_>,
    (owner, name): (&BareJid, &str),
    node: &mut PubsubNode,
) -> Result<(), Fault> {
    let mut query = ListSubscriptions::of(owner, name);
    loop {
        let page = query.read(&points.earlier)?;
        for (subscriber, _) in &page.rows {
            let key = subscriptions::key(owner, name, &subscriber.stored());
            if !points.later.tree().has(&key)? && !points.is_replaced(&subscriber.to_bare())? {
                subscriptions::remove(rows, (owner, name), node, subscriber)?;
            }
        }
        if !page.more {
            return Ok(());
        }
        query = query.after(page.rows.last(), u64::MAX);
    }
}
