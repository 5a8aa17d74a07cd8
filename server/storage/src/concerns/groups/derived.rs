//! Groups whose roster items are derived from their members, so that a member costs three rows whatever the size of the group.
//!
//! The item for a contact is the stored one, plus what the groups of both users give and its [`Grant`] does not list yet. It is
//! *settled*, that is stored with its grant, only when a user changes it. Then the contact gets a grant too, which may be empty: so
//! the grants of a member name all pairs that have to be updated when it leaves.
//!
//! A group of an earlier release has all its items settled, and is converted by its first [`ChangeGroupMembers`].

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Bound::{Excluded, Included};
use std::sync::Arc;

use althing_proto::roster::RosterItem;

use super::{
    GROUPS, Grant, Group, GroupMember, MAX_GROUPS_OF_USER, MEMBERS_PER_STEP, MEMBERSHIPS, add_name,
    grant_key, group_key, member_key, members_prefix, membership_key, remove_member, remove_name,
    update_item, visible,
};
use crate::concern::prelude::*;
use crate::concern::within;
use crate::concerns::rosters::{self, ROSTERS, item_key};
use crate::keyspace::ACCOUNTS;
use crate::outcomes::{GroupMemberOutcome, GroupMembersChanged, GroupRostersUpdated};

/// Maximum number of users in one [`ChangeGroupMembers`].
pub const MAX_CHANGED_MEMBERS: usize = 100;

pub(super) fn version_key(name: &str) -> Vec<u8> {
    [&[GROUPS.kind(), 2], name.as_bytes()].concat()
}

/// The key of the names of a user's derived groups. The row stays after the last one, see [`LoadOwnRoster`].
pub(crate) fn derived_groups_key(user: &BareJid) -> Vec<u8> {
    [MEMBERSHIPS.of(user).as_slice(), &[2]].concat()
}

pub(super) fn grants_prefix(user: &BareJid) -> Vec<u8> {
    [MEMBERSHIPS.of(user).as_slice(), &[1]].concat()
}

pub(super) fn derived_groups(rows: &impl ReadRows, user: &BareJid) -> Result<Vec<String>, Fault> {
    Ok(rows.read(&derived_groups_key(user))?.unwrap_or_default())
}

/// The version after a change. It is no counter, because a restore or a new group with the old name would repeat its values.
pub(super) fn next_version(version: u64, nonce: u64) -> u64 {
    version.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(nonce | 1)
}

/// An item to which groups give something that is not stored.
pub(crate) struct Unsettled {
    pub(crate) item: RosterItem,
    grant: Grant,
}

impl Unsettled {
    /// Returns `None` if the stored item of `owner` for `contact` is complete.
    pub(crate) fn find(
        rows: &impl ReadRows,
        owner: &BareJid,
        contact: &BareJid,
    ) -> Result<Option<Self>, Fault> {
        let mut missing = derived_groups(rows, owner)?;
        if missing.is_empty() || owner == contact {
            return Ok(None);
        }
        let theirs = derived_groups(rows, contact)?;
        let mut grant = rows.read(&grant_key(owner, contact))?.unwrap_or_else(|| Grant::empty(contact));
        missing.retain(|name| theirs.contains(name) && !grant.shared.contains(name));
        if missing.is_empty() {
            return Ok(None);
        }
        let stored: Option<RosterItem> = rows.read(&item_key(owner, contact))?;
        let item = missing.iter().fold(stored, |item, name| Some(grant.give(name, item)));
        Ok(item.map(|item| Unsettled { item, grant }))
    }

    /// Stores the item. Clients see no difference, so the roster keeps its version.
    pub(crate) fn settle(self, rows: &mut Tx<'_, '_>, owner: &BareJid) -> Result<(), Fault> {
        rosters::put_unannounced(rows, owner, &self.item)?;
        rows.put(grant_key(owner, &self.item.jid), &self.grant)?;
        pair_grants(rows, owner, &self.item.jid)
    }
}

/// Stores what groups give to the item of `owner` for `contact`, before it is changed.
pub(crate) fn settle_item(rows: &mut Tx<'_, '_>, owner: &BareJid, contact: &BareJid) -> Result<(), Fault> {
    Unsettled::find(rows, owner, contact)?.map_or(Ok(()), |unsettled| unsettled.settle(rows, owner))
}

/// The item of `owner` for `contact`, with what groups give.
pub(crate) fn roster_item(
    rows: &impl ReadRows,
    owner: &BareJid,
    contact: &BareJid,
) -> Result<Option<RosterItem>, Fault> {
    let item = match Unsettled::find(rows, owner, contact)? {
        Some(unsettled) => Some(unsettled.item),
        None => rows.read(&item_key(owner, contact))?,
    };
    visible::show_stored(rows, owner, contact, item)
}

/// Lets both users have a grant for each other if one of the two lists a group, and otherwise neither.
fn pair_grants(rows: &mut Tx<'_, '_>, one: &BareJid, other: &BareJid) -> Result<(), Fault> {
    let forth: Option<Grant> = rows.read(&grant_key(one, other))?;
    let back: Option<Grant> = rows.read(&grant_key(other, one))?;
    let is_needed = forth.iter().chain(&back).any(|grant| !grant.shared.is_empty());
    for (owner, contact, grant) in [(one, other, forth), (other, one, back)] {
        match (grant, is_needed) {
            (None, true) => rows.put(grant_key(owner, contact), &Grant::empty(contact))?,
            (Some(_), false) => rows.remove(grant_key(owner, contact)),
            _ => {}
        }
    }
    Ok(())
}

/// Begins or ends the derivation of items for one member. Returns whether this is a change.
fn set_derived(rows: &mut Tx<'_, '_>, name: &str, user: &BareJid, is_member: bool) -> Result<bool, Fault> {
    let mut names = derived_groups(rows, user)?;
    let is_changed = if is_member { add_name(&mut names, name) } else { remove_name(&mut names, name) };
    if is_changed {
        rows.put(derived_groups_key(user), &names)?;
    }
    Ok(is_changed)
}

/// Ends the derivation of items for a member whose rows are being removed.
pub(super) fn end_derived(rows: &mut Tx<'_, '_>, name: &str, user: &BareJid) -> Result<(), Fault> {
    if let Some(version) = rows.read::<u64>(&version_key(name))?
        && set_derived(rows, name, user, false)?
    {
        rows.put(version_key(name), &next_version(version, 0))?;
    }
    Ok(())
}

/// Adds or removes members. They are contacts of the others at once, or no longer. For those with settled items,
/// [`UpdateGroupRosters`](crate::UpdateGroupRosters) follows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeGroupMembers {
    /// The name of the group.
    pub name: String,
    /// At most [`MAX_CHANGED_MEMBERS`] users.
    pub users: Vec<BareJid>,
    /// Whether they are to be members.
    pub is_member: bool,
    /// A random number for the next version of the group.
    pub nonce: u64,
}

impl ChangeGroupMembers {
    /// Changes the rows of one user. Also returns whether settled items have to be updated.
    fn change(
        &self,
        rows: &mut Tx<'_, '_>,
        user: &BareJid,
        capacity: usize,
    ) -> Result<(GroupMemberOutcome, bool), Fault> {
        let name = self.name.as_str();
        let is_member = self.is_member;
        // All is read before the first decision, so that PostgreSQL needs one round trip for all users.
        let group: Option<Group> = rows.read(&group_key(name))?;
        let before: Option<GroupMember> = rows.read(&member_key(name, user))?;
        let has_account = rows.has_account(user)?;
        let groups_of_user = rows.keys(&membership_key(user, ""), MAX_GROUPS_OF_USER)?.len();
        let has_grants = !rows.keys(&grants_prefix(user), 1)?.is_empty();
        rows.prefetch(|| derived_groups_key(user))?;

        let Some(group) = group else { return Ok((GroupMemberOutcome::NoGroup, false)) };
        let outcome = match &before {
            Some(member) if is_member && !member.is_leaving => GroupMemberOutcome::Unchanged,
            Some(_) => GroupMemberOutcome::Changed,
            None if !is_member => return Ok((GroupMemberOutcome::Unchanged, false)),
            None if !has_account => return Ok((GroupMemberOutcome::NoAccount, false)),
            None if group.members as usize >= capacity => {
                return Ok((GroupMemberOutcome::GroupFull, false));
            }
            None if groups_of_user >= MAX_GROUPS_OF_USER => {
                return Ok((GroupMemberOutcome::TooManyGroups, false));
            }
            None => {
                rows.put(group_key(name), &Group { members: group.members + 1, ..group })?;
                rows.put(membership_key(user, name), &self.name)?;
                GroupMemberOutcome::Changed
            }
        };
        set_derived(rows, name, user, is_member)?;
        let needs_steps = has_grants && before.is_some();
        if is_member || needs_steps {
            let member = GroupMember {
                user: user.clone(),
                is_leaving: !is_member,
                is_complete: !needs_steps,
                after: None,
            };
            rows.put(member_key(name, user), &member)?;
        } else {
            remove_member(rows, name, user)?;
        }
        Ok((outcome, needs_steps))
    }

    /// The version of the group, after its conversion if it has none yet; `None` if there is no such group.
    fn version(&self, rows: &mut Tx<'_, '_>) -> Result<Option<u64>, Fault> {
        let version = rows.read::<u64>(&version_key(&self.name))?;
        if rows.get(&group_key(&self.name))?.is_none() || version.is_some() {
            return Ok(version);
        }
        for (key, value) in rows.rows(&members_prefix(&self.name))? {
            let member: GroupMember = decode(&key, &value)?;
            set_derived(rows, &self.name, &member.user, !member.is_leaving)?;
        }
        rows.put(version_key(&self.name), &self.nonce)?;
        Ok(Some(self.nonce))
    }
}

impl Apply for ChangeGroupMembers {
    type Outcome = GroupMembersChanged;

    fn check(&self) -> Result<(), StorageError> {
        within("list of owners", self.users.len(), MAX_CHANGED_MEMBERS)
    }

    fn needed_space(&self) -> SpaceLevel {
        if self.is_member { SpaceLevel::Enough } else { SpaceLevel::Routes }
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<GroupMembersChanged, Refusal> {
        let before = self.version(rows)?.unwrap_or_default();
        let mut changed = GroupMembersChanged { before, after: before, ..GroupMembersChanged::default() };
        let capacity = visible::capacity(rows, &self.name)?;
        for user in &self.users {
            let (outcome, needs_steps) = self.change(rows, user, capacity)?;
            changed.outcomes.push(outcome);
            changed.unfinished.extend(needs_steps.then(|| user.clone()));
        }
        if changed.outcomes.contains(&GroupMemberOutcome::Changed) {
            changed.after = next_version(before, self.nonce);
            rows.put(version_key(&self.name), &changed.after)?;
        }
        Ok(changed)
    }
}

/// A step of [`UpdateGroupRosters`](crate::UpdateGroupRosters): updates the next settled pairs of a member. Returns their contacts.
pub(super) fn update_settled(
    rows: &mut Tx<'_, '_>,
    name: &str,
    member: &GroupMember,
    updated: &mut GroupRostersUpdated,
) -> Result<Vec<BareJid>, Fault> {
    let user = &member.user;
    let prefix = grants_prefix(user);
    let after = member.after.as_ref().map(|after| grant_key(user, after));
    let start = after.as_deref().map_or(Included(prefix.as_slice()), Excluded);
    let mut contacts = Vec::new();
    for row in rows.scan(&prefix, start).take(MEMBERS_PER_STEP) {
        let (key, value) = row?;
        contacts.push(decode::<Grant>(&key, &value)?.contact);
    }

    for (owner, contact) in contacts.iter().flat_map(|contact| [(user, contact), (contact, user)]) {
        rows.prefetch(|| ACCOUNTS.of(owner))?;
        rows.prefetch(|| ROSTERS.of(owner))?;
        rows.prefetch(|| item_key(owner, contact))?;
        rows.prefetch(|| grant_key(owner, contact))?;
        rows.prefetch(|| derived_groups_key(owner))?;
    }

    for contact in &contacts {
        let is_shared = !member.is_leaving && derived_groups(rows, contact)?.iter().any(|own| own == name);
        for (owner, other, changes) in
            [(user, contact, &mut updated.own), (contact, user, &mut updated.others)]
        {
            if rows.read::<Grant>(&grant_key(owner, other))?.is_some_and(|grant| !grant.shared.is_empty()) {
                settle_item(rows, owner, other)?;
                let changed = update_item(rows, name, owner, other, is_shared)?;
                changes.extend(changed.map(|changed| (contact.clone(), changed)));
            }
        }
        pair_grants(rows, user, contact)?;
    }
    Ok(contacts)
}

/// The members of a derived group, without those that are leaving.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberList {
    /// The name of the group.
    pub name: String,
    /// Differs after each change of the members.
    pub version: u64,
    /// The members.
    pub members: BTreeSet<BareJid>,
}

/// The [`MemberList`] of a group. It is empty if there is no such group, or if it is not derived.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetMemberList {
    /// The name of the group.
    pub name: String,
}

impl Lookup for GetMemberList {
    type Answer = MemberList;

    fn read(&self, rows: &Rows) -> Result<MemberList, Fault> {
        if let Some((domain, group)) = visible::parse_view(&self.name) {
            return visible::read_view(rows, &self.name, domain, group);
        }
        let name = self.name.clone();
        let (version, found) = rows.between_batches(|tree| {
            Ok((tree.read::<u64>(&version_key(&name))?, tree.rows(&members_prefix(&name))?))
        })?;
        rows.tree().stop_if_incomplete()?;

        let mut members = BTreeSet::new();
        if version.is_some() {
            for (key, value) in &found {
                let member: GroupMember = decode(key, value)?;
                members.extend((!member.is_leaving).then_some(member.user));
            }
        }
        Ok(MemberList { name, version: version.unwrap_or_default(), members })
    }
}

/// The rows of a roster that belong to its owner. With the [`MemberList`] of each group, they make the whole roster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnRoster {
    /// See [`Roster::version`](crate::Roster::version). It does not count changes of derived items.
    pub version: u64,
    /// The name and the [version](MemberList::version) of each group, followed by those of the views of visible groups.
    pub groups: Vec<(String, u64)>,
    owner: BareJid,
    items: BTreeMap<BareJid, RosterItem>,
    /// The groups that are settled in the item for a contact.
    settled: BTreeMap<BareJid, Vec<String>>,
}

impl OwnRoster {
    /// The contacts whose items may differ from what the groups give. Some are named twice.
    pub fn stored_contacts(&self) -> impl Iterator<Item = &BareJid> {
        self.items.keys().chain(self.settled.keys())
    }

    /// The item for a contact, listed or not.
    pub fn item(&self, contact: &BareJid, lists: &[Arc<MemberList>]) -> Option<RosterItem> {
        let settled = self.settled.get(contact).map_or(&[][..], Vec::as_slice);
        let (own, views) = lists.split_at(lists.partition_point(|list| !list.is_view()));
        let missing = own.iter().filter(|list| {
            *contact != self.owner && !settled.contains(&list.name) && list.members.contains(contact)
        });
        let stored = self.items.get(contact).cloned();
        let item = missing.fold(stored, |item, list| Some(Grant::empty(contact).give(&list.name, item)));

        let Some(union) = views.last() else { return item };
        if !visible::is_domain_peer(&self.owner, contact) {
            return item;
        }

        let views = views.iter().filter(|view| view.members.contains(contact));
        let groups: Vec<_> = views.filter_map(|view| Some(visible::parse_view(&view.name)?.1)).collect();
        visible::show(item, contact, &groups, union.members.contains(&self.owner))
    }

    /// All items, in the order of [`Roster::items`](crate::Roster::items).
    pub fn items(&self, lists: &[Arc<MemberList>]) -> Vec<RosterItem> {
        let members = lists.iter().flat_map(|list| &list.members);
        let contacts: BTreeSet<&BareJid> = members.chain(self.items.keys()).collect();
        let mut items: Vec<_> =
            contacts.into_iter().filter_map(|contact| self.item(contact, lists)).collect();
        items.sort_by_cached_key(|item| ROSTERS.of(&item.jid));
        items
    }
}

/// The [`OwnRoster`] of a user; `None` if the user has never seen a derived group. Only then does the version of the roster
/// identify its content.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoadOwnRoster {
    /// The owner of the roster.
    pub owner: BareJid,
}

impl Lookup for LoadOwnRoster {
    type Answer = Option<OwnRoster>;

    fn read(&self, rows: &Rows) -> Result<Option<OwnRoster>, Fault> {
        let owner = self.owner.clone();
        let names = rows.read::<Vec<String>>(&derived_groups_key(&owner))?;
        let views = visible::views_of(rows, &owner)?;
        if names.is_none() && views.is_none() {
            return Ok(None);
        }

        // The version is read before the grants, so a session does not skip the event of a change that comes between them.
        let roster = rosters::stored_roster(rows, &owner)?;
        let settled = rows.scan(&grants_prefix(&owner), None, usize::MAX, |key, value| {
            decode::<Grant>(&key, &value).map(|grant| (grant.contact, grant.shared))
        })?;
        let mut groups = Vec::new();
        for name in names.into_iter().flatten() {
            let version = rows.read::<u64>(&version_key(&name))?;
            groups.push((name, version.unwrap_or_default()));
        }

        // The account does not exist.
        if roster.version == 0 && groups.is_empty() {
            return Ok(None);
        }

        groups.extend(views.into_iter().flatten());
        let items = roster.items.into_iter().map(|item| (item.jid.clone(), item)).collect();
        Ok(Some(OwnRoster {
            version: roster.version,
            groups,
            owner,
            items,
            settled: settled.into_iter().collect(),
        }))
    }
}

/// The whole roster of a user who is or was in a derived group.
pub(crate) fn derived_roster(rows: &Rows, owner: &BareJid) -> Result<Option<rosters::Roster>, Fault> {
    let Some(own) = (LoadOwnRoster { owner: owner.clone() }).read(rows)? else { return Ok(None) };
    let mut lists = Vec::new();
    for (name, _) in &own.groups {
        lists.push(Arc::new(GetMemberList { name: name.clone() }.read(rows)?));
    }
    Ok(Some(rosters::Roster { version: own.version, items: own.items(&lists) }))
}

/// Up to `limit` items of [`derived_roster`] that come after the contact `after`. Of the user's own groups, it reads only the
/// members that can be on this page.
pub(crate) fn derived_page(
    rows: &Rows,
    owner: &BareJid,
    after: Option<&BareJid>,
    limit: usize,
) -> Result<Option<Vec<RosterItem>>, Fault> {
    let Some(own) = (LoadOwnRoster { owner: owner.clone() }).read(rows)? else { return Ok(None) };

    // Each member yields an item, except for the owner and for settled items that the owner has removed.
    let count = limit + 1 + own.settled.len();
    let mut lists = Vec::new();
    for (name, _) in &own.groups {
        let list = if visible::parse_view(name).is_some() {
            GetMemberList { name: name.clone() }.read(rows)?
        } else {
            read_next_members(rows, name, after, count)?
        };
        lists.push(Arc::new(list));
    }

    // The items before and after the page may lack groups.
    let mut items = own.items(&lists);
    if let Some(after) = after {
        let last_key = item_key(owner, after);
        items.retain(|item| item_key(owner, &item.jid) > last_key);
    }
    items.truncate(limit);
    Ok(Some(items))
}

/// A part of a group's [`MemberList`]: the first `count` members whose keys come after the key of `after`.
fn read_next_members(
    rows: &Rows,
    name: &str,
    after: Option<&BareJid>,
    count: usize,
) -> Result<MemberList, Fault> {
    let prefix = members_prefix(name);
    let start = match after {
        Some(user) => Excluded(member_key(name, user)),
        None => Included(prefix.clone()),
    };

    rows.between_batches(|tree| {
        let version = tree.read::<u64>(&version_key(name))?;
        let mut members = BTreeSet::new();
        for row in tree.rest_of_prefix(&prefix, start).expecting(count) {
            let (key, value) = row?;
            let member: GroupMember = decode(&key, &value)?;
            if !member.is_leaving {
                members.insert(member.user);
            }
            if members.len() == count {
                break;
            }
        }

        if version.is_none() {
            members.clear();
        }
        Ok(MemberList { name: name.to_owned(), version: version.unwrap_or_default(), members })
    })
}

/// Counts the contacts of several users without building their rosters. Each group is read once for all of them.
pub(crate) struct ContactCounter {
    /// A number for each member of any group, counted from 0, so that joining groups compares no addresses.
    numbers: HashMap<BareJid, usize>,
    /// The numbers of the members of each group, sorted.
    groups: HashMap<String, Vec<usize>>,
    has_views: bool,
}

impl ContactCounter {
    /// Reads the derived groups of `users`.
    pub(crate) fn read(rows: &Rows, users: &[BareJid]) -> Result<Self, Fault> {
        let mut names = BTreeSet::new();
        for user in users {
            names.extend(rows.read::<Vec<String>>(&derived_groups_key(user))?.unwrap_or_default());
        }
        let one_per_domain: HashMap<_, _> = users
            .iter()
            .filter(|user| visible::is_registered(user))
            .map(|user| (user.domain().as_str(), user))
            .collect();
        for user in one_per_domain.values() {
            names.extend(visible::views_of(rows, user)?.and_then(|mut views| Some(views.pop()?.0)));
        }
        let has_views = names.iter().any(|name| visible::parse_view(name).is_some());

        // All are tried before the first error is returned, so that PostgreSQL fetches them in the same round trips.
        let lists: Vec<_> = names.into_iter().map(|name| GetMemberList { name }.read(rows)).collect();

        let mut numbers = HashMap::new();
        let mut groups = HashMap::new();
        for list in lists {
            let list = list?;
            let mut members = Vec::new();
            for member in list.members {
                let next = numbers.len();
                members.push(*numbers.entry(member).or_insert(next));
            }
            members.sort_unstable();
            groups.insert(list.name, members);
        }
        Ok(ContactCounter { numbers, groups, has_views })
    }

    /// The number of listed items among the [`OwnRoster::items`] of one of the users.
    pub(crate) fn count(&self, rows: &Rows, owner: &BareJid) -> Result<u32, Fault> {
        if !self.has_views && !self.numbers.contains_key(owner) {
            return rosters::count_contacts(rows, owner);
        }
        let Some(roster) = (LoadOwnRoster { owner: owner.clone() }).read(rows)? else {
            return rosters::count_contacts(rows, owner);
        };

        let groups: Vec<_> =
            roster.groups.iter().filter_map(|(name, _)| self.groups.get_key_value(name)).collect();
        let mut is_derived = vec![false; self.numbers.len()];
        for &number in groups.iter().flat_map(|(_, members)| *members) {
            is_derived[number] = true;
        }
        for (contact, settled) in &roster.settled {
            if let Some(number) = self.numbers.get(contact) {
                let mut unsettled = groups.iter().filter(|(name, _)| !settled.contains(name));
                is_derived[*number] = unsettled.any(|(_, members)| members.binary_search(number).is_ok());
            }
        }
        if let Some(&own_number) = self.numbers.get(owner) {
            is_derived[own_number] = false;
        }

        let only_stored = roster.items.values().filter(|item| {
            item.listed && self.numbers.get(&item.jid).is_none_or(|number| !is_derived[*number])
        });
        let count = only_stored.count() + is_derived.iter().filter(|is_derived| **is_derived).count();
        Ok(u32::try_from(count).unwrap_or(u32::MAX))
    }
}

#[cfg(test)]
mod tests {
    use althing_proto::jid::BareJid;
    use althing_proto::roster::RosterItem;

    use super::ChangeGroupMembers;
    use crate::conformance::{account, jid, on_every_backend};
    use crate::{CreateAccount, CreateGroup, ListRosterItems, LoadRoster, Storage};

    on_every_backend!(the_pages_of_contacts_from_groups_make_the_whole_roster);

    async fn the_pages_of_contacts_from_groups_make_the_whole_roster(storage: Storage) {
        let users: Vec<BareJid> = (0..24).map(|n| jid(&format!("u{n}@d{}", n % 2))).collect();
        for user in &users {
            assert!(storage.run(CreateAccount { user: user.clone(), account: account(1) }).await.unwrap());
        }
        for (name, step) in [("thirds", 3), ("halves", 2)] {
            assert!(storage.run(CreateGroup { name: name.to_owned() }).await.unwrap());
            let members = users.iter().step_by(step).cloned().collect();
            let change =
                ChangeGroupMembers { name: name.to_owned(), users: members, is_member: true, nonce: 1 };
            storage.run(change).await.unwrap();
        }

        let owner = &users[12];
        let whole = storage.ask(LoadRoster { owner: owner.clone() }).await.unwrap().items;
        assert_eq!(whole.len(), 15);
        for limit in [1_u16, 2, 5, 100] {
            let mut listed: Vec<RosterItem> = Vec::new();
            for expected in whole.chunks(usize::from(limit)) {
                let after = listed.last().map(|item| item.jid.clone());
                let page = storage.ask(ListRosterItems { owner: owner.clone(), after, limit }).await.unwrap();
                assert_eq!(page, expected);
                listed.extend(page);
            }
        }
    }
}
