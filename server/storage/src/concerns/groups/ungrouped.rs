//! A roster as it would be if its owner left all groups, for exports.

use std::collections::BTreeMap;

use althing_proto::roster::{RosterItem, Subscription};

use super::Grant;
use super::derived::grants_prefix;
use crate::concern::prelude::*;
use crate::concerns::rosters::stored_roster;

/// The part of a roster that no group has added.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UngroupedRoster {
    /// The items by contact, listed or not.
    pub items: BTreeMap<BareJid, RosterItem>,
    /// The members of the owner's groups who no longer get the owner's presence. Joining the group again would undo that.
    pub unsubscribed: Vec<BareJid>,
}

/// The [`UngroupedRoster`] of a user.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoadUngroupedRoster {
    /// The owner of the roster.
    pub owner: BareJid,
}

impl Lookup for LoadUngroupedRoster {
    type Answer = UngroupedRoster;

    fn read(&self, rows: &Rows) -> Result<UngroupedRoster, Fault> {
        let stored = stored_roster(rows, &self.owner)?.items;
        let grants: Vec<Grant> =
            rows.scan(&grants_prefix(&self.owner), None, usize::MAX, |key, value| decode(&key, &value))?;
        let mut items: BTreeMap<_, _> = stored.into_iter().map(|item| (item.jid.clone(), item)).collect();
        let mut unsubscribed = Vec::new();
        for mut grant in grants.into_iter().filter(|grant| !grant.shared.is_empty()) {
            let mut item = items.remove(&grant.contact);
            if !item.as_ref().map_or(Subscription::None, |item| item.subscription).is_from() {
                unsubscribed.push(grant.contact.clone());
            }
            for name in grant.shared.clone() {
                item = grant.take(&name, item);
            }
            items.extend(item.map(|item| (grant.contact, item)));
        }
        Ok(UngroupedRoster { items, unsubscribed })
    }
}
