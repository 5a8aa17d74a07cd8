//! Shared roster groups: the members of a group are in each other's rosters, with subscriptions in both directions.
//!
//! For each stored item, a [`Grant`] records what the groups have added, so that only this is removed. Stored items are changed in
//! steps, both items of two members in the same step. The row of a member says how far they are.
//!
//! Most items are not stored, see `derived.rs`. Only while a node of protocol version 4 is in the cluster, [`ChangeGroupMember`]
//! stores an item for each pair of members.

mod derived;
mod mark;
mod name;
mod ungrouped;
mod visible;

use std::ops::Bound::{Excluded, Included};

use althing_proto::roster::{MAX_GROUPS, RosterItem, RosterOutcome, Subscription};

use super::rosters::{self, RosterLimits};
use crate::concern::prelude::*;
use crate::concern::within;
use crate::keyspace::{Keyspace, RowContent, push_user};
use crate::outcomes::{Changed, GroupMemberOutcome, GroupRostersUpdated};

pub use derived::*;
pub use mark::{CreateMarkedGroup, ExpelGroupMembers};
pub(crate) use mark::{group_mark, group_mark_key};
pub use name::GroupName;
pub use ungrouped::{LoadUngroupedRoster, UngroupedRoster};
pub use visible::*;

/// `%` 0 name: the [`Group`]. `%` 1 name NUL user: the [`GroupMember`]. `%` 2 name: the version of a derived group.
/// `%` 3 name: its [mark].
const GROUPS: Keyspace = Keyspace::of_nobody(b'%', RowContent::Data);
/// `&` user 0 name: the name of a group of the user. `&` user 1 contact: the [`Grant`]. `&` user 2: the names of its derived groups.
pub(crate) const MEMBERSHIPS: Keyspace = Keyspace::of_users(b'&', RowContent::Data);
pub(crate) const ROWS: &[Keyspace] = &[GROUPS, MEMBERSHIPS, VISIBLE];

/// Maximum number of members of a group. Each of them gets all others in one stanza.
pub const MAX_GROUP_MEMBERS: usize = 10_000;
/// Maximum number of members of a group that is not derived. The number of its rows grows with the square.
const MAX_STORED_MEMBERS: usize = 500;
/// Maximum number of groups of a user.
pub const MAX_GROUPS_OF_USER: usize = 32;
/// Maximum length of the name of a group, in bytes.
pub const MAX_GROUP_NAME_BYTES: usize = 128;

/// Maximum number of other members whose rosters one [`UpdateGroupRosters`] changes.
const MEMBERS_PER_STEP: usize = 20;
/// Maximum number of groups on a page.
const GROUPS_PER_PAGE: usize = 1_000;

fn group_key(name: &str) -> Vec<u8> {
    [&[GROUPS.kind(), 0], name.as_bytes()].concat()
}

fn members_prefix(name: &str) -> Vec<u8> {
    [&[GROUPS.kind(), 1], name.as_bytes(), &[0]].concat()
}

fn member_key(name: &str, user: &BareJid) -> Vec<u8> {
    let mut key = members_prefix(name);
    push_user(&mut key, user);
    key
}

fn membership_key(user: &BareJid, name: &str) -> Vec<u8> {
    [MEMBERSHIPS.of(user).as_slice(), &[0], name.as_bytes()].concat()
}

fn grant_key(owner: &BareJid, contact: &BareJid) -> Vec<u8> {
    let mut key = MEMBERSHIPS.of(owner);
    key.push(1);
    push_user(&mut key, contact);
    key
}

/// A group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Group {
    /// The [key](GroupName::key) of its name.
    pub name: String,
    /// Number of members, including those that are leaving.
    pub members: u32,
}

/// A member of a group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupMember {
    /// The user.
    pub user: BareJid,
    /// Whether the user is removed as soon as the rosters are updated.
    pub is_leaving: bool,
    /// Whether all rosters are updated.
    pub is_complete: bool,
    /// The last member whose roster is updated, until all are.
    after: Option<BareJid>,
}

/// The additions of groups to the roster item for a contact.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Grant {
    contact: BareJid,
    /// The groups that the owner shares with the contact.
    shared: Vec<String>,
    /// Their names, without a domain, that were added to the groups of the item.
    labels: Vec<String>,
    /// Whether the item itself was added.
    item: bool,
    /// Whether the owner's subscription to the contact was added.
    to: bool,
    /// Whether the contact's subscription to the owner was added.
    from: bool,
}

impl Grant {
    fn empty(contact: &BareJid) -> Self {
        let contact = contact.clone();
        Grant { contact, shared: Vec::new(), labels: Vec::new(), item: false, to: false, from: false }
    }

    /// Adds to `item` what the group `name` gives.
    fn give(&mut self, name: &str, item: Option<RosterItem>) -> RosterItem {
        self.item |= !item.as_ref().is_some_and(|item| item.listed);
        let mut item = item.unwrap_or_else(|| RosterItem::new(self.contact.clone()));
        self.to |= !item.subscription.is_to();
        self.from |= !item.subscription.is_from();
        add_name(&mut self.shared, name);
        let label = GroupName::from_key(name).name;
        if item.groups.len() < MAX_GROUPS && add_name(&mut item.groups, label) {
            add_name(&mut self.labels, label);
        }
        RosterItem { subscription: Subscription::Both, ask: false, pending_in: None, listed: true, ..item }
    }

    /// Removes from `item` what only the group `name` has given. An item stays if its owner has added anything to it.
    fn take(&mut self, name: &str, item: Option<RosterItem>) -> Option<RosterItem> {
        remove_name(&mut self.shared, name);
        // A domain's group and a server-wide group can have the same name.
        let label = GroupName::from_key(name).name;
        let is_still_given = self.shared.iter().any(|other| GroupName::from_key(other).name == label);
        let has_label = !is_still_given && remove_name(&mut self.labels, label);
        let mut item = item?;
        if has_label {
            remove_name(&mut item.groups, label);
        }
        if !self.shared.is_empty() {
            return Some(item);
        }
        let now = item.subscription;
        item.subscription = Subscription::new(now.is_to() && !self.to, now.is_from() && !self.from);
        let is_unused = self.item && item == RosterItem::new(item.jid.clone());
        (!is_unused).then_some(item)
    }
}

/// Returns whether the name is new.
fn add_name(names: &mut Vec<String>, name: &str) -> bool {
    let is_new = !names.iter().any(|known| known == name);
    if is_new {
        names.push(name.to_owned());
    }
    is_new
}

/// Returns whether the name was in the list.
fn remove_name(names: &mut Vec<String>, name: &str) -> bool {
    let before = names.len();
    names.retain(|known| known != name);
    names.len() < before
}

/// Creates a server-wide group without members. Returns `false` if it exists.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateGroup {
    /// The name: at most [`MAX_GROUP_NAME_BYTES`], without NUL.
    pub name: String,
}

impl Apply for CreateGroup {
    type Outcome = bool;

    fn check(&self) -> Result<(), StorageError> {
        within("name", self.name.len(), MAX_GROUP_NAME_BYTES)
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<bool, Refusal> {
        let key = group_key(&self.name);
        let is_new = rows.get(&key)?.is_none();
        if is_new {
            rows.put(key, &Group { name: self.name, members: 0 })?;
        }
        Ok(is_new)
    }
}

/// Creates an empty group that belongs to a domain. Returns `false` if it exists. Earlier releases would put its whole key into rosters.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateDomainGroup {
    /// The domain.
    pub domain: String,
    /// The name: at most [`MAX_GROUP_NAME_BYTES`], without NUL.
    pub name: String,
}

impl Apply for CreateDomainGroup {
    type Outcome = bool;

    fn check(&self) -> Result<(), StorageError> {
        within("name", self.name.len(), MAX_GROUP_NAME_BYTES)
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<bool, Refusal> {
        CreateGroup { name: GroupName { domain: Some(&self.domain), name: &self.name }.key() }.apply(rows)
    }
}

/// Deletes a group. Returns `false` if it has members, and stays.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteGroup {
    /// The name.
    pub name: String,
}

impl Apply for DeleteGroup {
    type Outcome = bool;
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Nothing;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<bool, Refusal> {
        let key = group_key(&self.name);
        if rows.read::<Group>(&key)?.is_some_and(|group| group.members > 0) {
            return Ok(false);
        }
        SetGroupVisible { name: self.name.clone(), is_visible: false, nonce: 0 }.apply(rows)?;
        rows.take(key)?;
        rows.take(version_key(&self.name))?;
        rows.take(group_mark_key(&self.name))?;
        Ok(true)
    }
}

/// Adds a member or begins its removal. [`UpdateGroupRosters`] follows. A repetition begins with the first roster again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeGroupMember {
    /// The name of the group.
    pub name: String,
    /// The user.
    pub user: BareJid,
    /// Whether the user is to be a member.
    pub is_member: bool,
}

impl Apply for ChangeGroupMember {
    type Outcome = GroupMemberOutcome;

    fn needed_space(&self) -> SpaceLevel {
        if self.is_member { SpaceLevel::Enough } else { SpaceLevel::Routes }
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<GroupMemberOutcome, Refusal> {
        let ChangeGroupMember { name, user, is_member } = self;
        if rows.get(&version_key(&name))?.is_some() {
            let change = ChangeGroupMembers { name, users: vec![user], is_member, nonce: 0 };
            return Ok(change.apply(rows)?.outcomes.pop().unwrap_or(GroupMemberOutcome::NoGroup));
        }

        let Some(mut group) = rows.read::<Group>(&group_key(&name))? else {
            return Ok(GroupMemberOutcome::NoGroup);
        };

        let key = member_key(&name, &user);
        let outcome = match rows.read::<GroupMember>(&key)? {
            None if !is_member => return Ok(GroupMemberOutcome::Unchanged),
            Some(member) if is_member && !member.is_leaving => GroupMemberOutcome::Unchanged,
            Some(_) => GroupMemberOutcome::Changed,
            None => {
                rows.need_account(&user)?;
                if group.members as usize >= MAX_STORED_MEMBERS {
                    return Ok(GroupMemberOutcome::GroupFull);
                }
                if rows.keys(&membership_key(&user, ""), MAX_GROUPS_OF_USER)?.len() >= MAX_GROUPS_OF_USER {
                    return Ok(GroupMemberOutcome::TooManyGroups);
                }
                group.members += 1;
                rows.put(group_key(&name), &group)?;
                rows.put(membership_key(&user, &name), &name)?;
                GroupMemberOutcome::Changed
            }
        };

        rows.put(key, &GroupMember { user, is_leaving: !is_member, is_complete: false, after: None })?;
        Ok(outcome)
    }
}

/// The next step after [`ChangeGroupMember`] or [`ChangeGroupMembers`]: updates the stored items between the user and some other
/// members. The last step removes a member that is leaving. A step after the last one does nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpdateGroupRosters {
    /// The name of the group.
    pub name: String,
    /// The user.
    pub user: BareJid,
    /// The limits that are configured on the node that sends the command.
    pub limits: RosterLimits,
}

impl Apply for UpdateGroupRosters {
    type Outcome = GroupRostersUpdated;
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Routes;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<GroupRostersUpdated, Refusal> {
        let UpdateGroupRosters { name, user, limits } = self;
        let key = member_key(&name, &user);
        let mut updated = GroupRostersUpdated::default();
        let is_derived = rows.get(&version_key(&name))?.is_some();
        let Some(member) = rows.read::<GroupMember>(&key)?.filter(|member| !member.is_complete) else {
            return Ok(updated);
        };

        let mut others = match is_derived {
            true => update_settled(rows, &name, &member, &mut updated)?,
            false => update_all(rows, &name, &member, limits, &mut updated)?,
        };
        updated.more = others.len() == MEMBERS_PER_STEP;
        if member.is_leaving && !updated.more {
            remove_member(rows, &name, &user)?;
        } else {
            let after = if updated.more { others.pop() } else { None };
            rows.put(key, &GroupMember { is_complete: !updated.more, after, ..member })?;
        }
        Ok(updated)
    }
}

/// A step for a group that is not derived: updates the items between a member and the next members. Returns these.
fn update_all(
    rows: &mut Tx<'_, '_>,
    name: &str,
    member: &GroupMember,
    limits: RosterLimits,
    updated: &mut GroupRostersUpdated,
) -> Result<Vec<BareJid>, Fault> {
    let user = &member.user;
    let others = next_members(rows, name, member.after.as_ref())?;
    for other in others.iter().filter(|other| other.user != *user) {
        let contact = &other.user;
        let is_shared = !member.is_leaving && !other.is_leaving;
        if is_shared
            && !(rosters::can_add_item(rows, user, contact, limits)?
                && rosters::can_add_item(rows, contact, user, limits)?)
        {
            updated.skipped += 1;
            continue;
        }

        let own = update_item(rows, name, user, contact, is_shared)?;
        updated.own.extend(own.map(|changed| (contact.clone(), changed)));
        let theirs = update_item(rows, name, contact, user, is_shared)?;
        updated.others.extend(theirs.map(|changed| (contact.clone(), changed)));
    }
    Ok(others.into_iter().map(|other| other.user).collect())
}

fn next_members(rows: &Tx<'_, '_>, name: &str, after: Option<&BareJid>) -> Result<Vec<GroupMember>, Fault> {
    let prefix = members_prefix(name);
    let after = after.map(|after| member_key(name, after));
    let start = after.as_deref().map_or(Included(prefix.as_slice()), Excluded);
    let found = rows.scan(&prefix, start).take(MEMBERS_PER_STEP);
    found.map(|row| row.and_then(|(key, value)| decode(&key, &value))).collect()
}

/// Gives or takes the share of one group in the item of `owner` for `contact`.
fn update_item(
    rows: &mut Tx<'_, '_>,
    name: &str,
    owner: &BareJid,
    contact: &BareJid,
    is_shared: bool,
) -> Result<Option<Changed>, Fault> {
    let key = grant_key(owner, contact);
    let before: Option<Grant> = rows.read(&key)?;
    if before.is_none() && !is_shared {
        return Ok(None);
    }
    let mut grant = before.clone().unwrap_or_else(|| Grant::empty(contact));
    let changed = rosters::replace_item(rows, owner, contact, |item| match is_shared {
        true => Some(grant.give(name, item)),
        false => grant.take(name, item),
    })?;
    if grant.shared.is_empty() {
        rows.remove(key);
    } else if before.as_ref() != Some(&grant) {
        rows.put(key, &grant)?;
    }
    Ok(changed)
}

fn remove_member(rows: &mut Tx<'_, '_>, name: &str, user: &BareJid) -> Result<(), Fault> {
    end_derived(rows, name, user)?;
    rows.remove(membership_key(user, name));
    if rows.take(member_key(name, user))?
        && let Some(group) = rows.read::<Group>(&group_key(name))?
    {
        rows.put(group_key(name), &Group { members: group.members.saturating_sub(1), ..group })?;
    }
    Ok(())
}

/// Records that users have ended something that a group gave. If they begin it again, it is their own.
pub(crate) fn note_roster_change(
    rows: &mut Tx<'_, '_>,
    owner: &BareJid,
    contact: &BareJid,
    outcome: &RosterOutcome,
) -> Result<(), Fault> {
    let is_removed = outcome.push && outcome.item.is_none();
    let presence = outcome.presence;
    if !is_removed && !presence.owner_lost && !presence.contact_lost {
        return Ok(());
    }
    let key = grant_key(owner, contact);
    let Some(mut grant) = rows.read::<Grant>(&key)? else { return Ok(()) };
    grant.to &= !presence.owner_lost;
    grant.from &= !presence.contact_lost;
    if is_removed {
        grant.item = false;
        grant.labels.clear();
    }
    rows.put(key, &grant)
}

/// Changes the rows of others that belong to the row `key` of a deleted user. Returns whether the row is of this concern.
pub(crate) fn end_with(rows: &mut Tx<'_, '_>, user: &BareJid, key: &[u8]) -> Result<bool, Fault> {
    if !MEMBERSHIPS.has(key) {
        return Ok(false);
    }
    if key.starts_with(&membership_key(user, "")) {
        if let Some(name) = rows.read::<String>(key)? {
            remove_member(rows, &name, user)?;
        }
    } else if key != derived_groups_key(user)
        && let Some(Grant { contact, .. }) = rows.read(key)?
        && let Some(theirs) = rows.read::<Grant>(&grant_key(&contact, user))?
    {
        for name in &theirs.shared {
            update_item(rows, name, &contact, user, false)?;
        }
        rows.take(grant_key(&contact, user))?;
    }
    Ok(true)
}

/// The names of the groups of a user.
pub(crate) fn groups_of(rows: &Rows, user: &BareJid) -> Result<Vec<String>, Fault> {
    rows.scan(&membership_key(user, ""), None, MAX_GROUPS_OF_USER, |key, value| decode(&key, &value))
}

/// The groups, sorted by name (bytewise).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListGroups {
    /// The last group of the previous page; `None` for the first page.
    pub after: Option<String>,
    /// Maximum number of groups.
    pub limit: u64,
}

impl Lookup for ListGroups {
    type Answer = Page<Group>;

    fn read(&self, rows: &Rows) -> Result<Page<Group>, Fault> {
        let after = self.after.as_deref().map(group_key);
        Page::read(self.limit, GROUPS_PER_PAGE, |limit| {
            rows.scan(&group_key(""), after.as_deref(), limit, |key, value| decode(&key, &value))
        })
    }
}

impl Paginate for ListGroups {
    type Row = Group;

    fn after(self, last: Option<&Group>, limit: u64) -> Self {
        ListGroups { after: last.map(|group| group.name.clone()).or(self.after), limit }
    }

    fn limit(&self) -> u64 {
        self.limit
    }
}

/// The members of a group, sorted by domain and local part; `None` if there is no such group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetGroupMembers {
    /// The name of the group.
    pub name: String,
}

impl Lookup for GetGroupMembers {
    type Answer = Option<Vec<GroupMember>>;

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        if rows.get(&group_key(&self.name))?.is_none() {
            return Ok(None);
        }
        rows.scan(&members_prefix(&self.name), None, usize::MAX, |key, value| decode(&key, &value)).map(Some)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;

    use althing_proto::roster::RosterChange;

    use super::*;
    use crate::conformance::{account, jid, on_every_backend};
    use crate::tagged::assert_golden;
    use crate::{
        Answer, ChangeRoster, Command, CreateAccount, DeleteAccount, LoadRoster, MeasureAccount, Query,
        Reply, Storage, SummarizeAccounts,
    };

    on_every_backend!(
        a_group_takes_only_what_it_gave,
        an_interrupted_change_is_completed,
        a_deleted_account_leaves,
        a_full_roster_is_left_out,
        a_stored_group_is_converted,
        each_contact_is_counted_once,
        visible_groups_are_limited_and_store_no_pairs,
        a_deleted_account_leaves_a_derived_group,
    );

    fn user(number: usize) -> BareJid {
        jid(&format!("u{number:02}@example.com"))
    }

    async fn prepare(storage: &Storage, users: usize) {
        for number in 0..users {
            assert!(storage.run(CreateAccount { user: user(number), account: account(1) }).await.unwrap());
        }
        for name in ["A", "AB"] {
            assert!(storage.run(CreateGroup { name: name.to_owned() }).await.unwrap());
        }
    }

    async fn begin(storage: &Storage, name: &str, number: usize, is_member: bool) -> UpdateGroupRosters {
        storage
            .run(ChangeGroupMember { name: name.to_owned(), user: user(number), is_member })
            .await
            .unwrap();
        UpdateGroupRosters { name: name.to_owned(), user: user(number), limits: RosterLimits::default() }
    }

    async fn set(storage: &Storage, name: &str, number: usize, is_member: bool) {
        let step = begin(storage, name, number, is_member).await;
        while storage.run(step.clone()).await.unwrap().more {}
    }

    async fn edit(storage: &Storage, owner: usize, contact: usize, change: RosterChange) {
        let owner = user(owner);
        let contact = user(contact);
        let limits = RosterLimits::default();
        storage.run(ChangeRoster { owner, contact, change, limits }).await.unwrap().unwrap();
    }

    async fn contacts(storage: &Storage, numbers: &[usize]) -> Vec<usize> {
        let users = numbers.iter().copied().map(user).collect();
        let summaries = storage.ask(SummarizeAccounts { users }).await.unwrap();
        summaries.into_iter().map(|summary| summary.unwrap().contacts as usize).collect()
    }

    async fn roster(storage: &Storage, number: usize) -> Vec<String> {
        let items = storage.ask(LoadRoster { owner: user(number) }).await.unwrap().items;
        assert_eq!(contacts(storage, &[number]).await, [items.iter().filter(|item| item.listed).count()]);
        let text = |item: &RosterItem| {
            format!("{} {} {}", &item.jid.as_str()[..3], item.subscription.as_str(), item.groups.join(","))
        };
        items.iter().map(text).collect()
    }

    async fn a_group_takes_only_what_it_gave(storage: Storage) {
        prepare(&storage, 3).await;
        edit(&storage, 0, 1, RosterChange::Set { name: None, groups: vec!["A".to_owned()] }).await;
        for (name, number) in [("A", 0), ("A", 1), ("A", 2), ("AB", 0), ("AB", 2)] {
            set(&storage, name, number, true).await;
        }
        assert_eq!(roster(&storage, 0).await, ["u01 both A", "u02 both A,AB"]);
        set(&storage, "A", 0, false).await;
        assert_eq!(roster(&storage, 0).await, ["u01 none A", "u02 both AB"]);
        assert_eq!(roster(&storage, 1).await, ["u02 both A"]);

        edit(&storage, 2, 0, RosterChange::Remove).await;
        edit(&storage, 2, 0, RosterChange::Set { name: None, groups: Vec::new() }).await;
        set(&storage, "AB", 0, false).await;
        assert_eq!(roster(&storage, 0).await, ["u01 none A"]);
        assert_eq!(roster(&storage, 2).await, ["u00 none ", "u01 both A"]);
        assert_eq!(storage.run(DeleteGroup { name: "A".to_owned() }).await, Ok(false));
    }

    async fn an_interrupted_change_is_completed(storage: Storage) {
        const LAST: usize = MEMBERS_PER_STEP + 2;
        prepare(&storage, LAST + 1).await;
        for number in 0..=LAST {
            set(&storage, "A", number, true).await;
        }
        assert_eq!(roster(&storage, 0).await.len(), LAST);
        let step = begin(&storage, "A", 0, false).await;
        assert!(storage.run(step).await.unwrap().more);
        assert_eq!(roster(&storage, 0).await.len(), 3);
        set(&storage, "A", LAST, false).await;
        set(&storage, "A", 0, false).await;
        assert_eq!((roster(&storage, 0).await.len(), roster(&storage, LAST).await.len()), (0, 0));
        let groups = storage.list(ListGroups { after: None, limit: u64::MAX }).await.unwrap();
        assert_eq!(groups.iter().map(|group| group.members as usize).collect::<Vec<_>>(), [LAST - 1, 0]);
    }

    async fn a_deleted_account_leaves(storage: Storage) {
        prepare(&storage, 3).await;
        for (name, number) in [("A", 0), ("A", 1), ("A", 2), ("AB", 0), ("AB", 2)] {
            set(&storage, name, number, true).await;
        }
        assert_eq!(storage.run(DeleteAccount { user: user(0) }).await, Ok(true));
        assert_eq!(storage.delete_account(&user(1), account(1).created).await, Ok(true));
        assert_eq!(roster(&storage, 2).await.len(), 0);
        let members = storage.ask(GetGroupMembers { name: "A".to_owned() }).await.unwrap().unwrap();
        assert_eq!(members.into_iter().map(|member| member.user).collect::<Vec<_>>(), [user(2)]);
        let usage = storage.ask(MeasureAccount { user: user(2) }).await.unwrap();
        assert_eq!(usage.iter().find(|usage| usage.concern == "groups").map(|usage| usage.rows), Some(2));
    }

    async fn a_full_roster_is_left_out(storage: Storage) {
        prepare(&storage, 3).await;
        edit(&storage, 0, 2, RosterChange::Set { name: None, groups: Vec::new() }).await;
        set(&storage, "A", 0, true).await;
        let limits = RosterLimits { items: 1, requests: 1 };
        let step = UpdateGroupRosters { limits, ..begin(&storage, "A", 1, true).await };
        let expected = GroupRostersUpdated { skipped: 1, ..GroupRostersUpdated::default() };
        assert_eq!(storage.run(step).await, Ok(expected));
        set(&storage, "A", 1, true).await;
        assert_eq!(roster(&storage, 1).await, ["u00 both A"]);
    }

    async fn set_derived(storage: &Storage, name: &str, numbers: &[usize], is_member: bool) {
        let name = name.to_owned();
        let users = numbers.iter().copied().map(user).collect();
        let change = ChangeGroupMembers { name: name.clone(), users, is_member, nonce: 7 };
        for user in storage.run(change).await.unwrap().unfinished {
            let step = UpdateGroupRosters { name: name.clone(), user, limits: RosterLimits::default() };
            while storage.run(step.clone()).await.unwrap().more {}
        }
    }

    async fn rows_of(storage: &Storage, number: usize) -> Option<u64> {
        let usage = storage.ask(MeasureAccount { user: user(number) }).await.unwrap();
        usage.iter().find(|usage| usage.concern == "groups").map(|usage| usage.rows)
    }

    async fn a_stored_group_is_converted(storage: Storage) {
        prepare(&storage, 4).await;
        for number in 0..3 {
            set(&storage, "A", number, true).await;
        }
        edit(&storage, 0, 1, RosterChange::Remove).await;
        set_derived(&storage, "A", &[3], true).await;
        assert_eq!(roster(&storage, 0).await, ["u02 both A", "u03 both A"]);
        assert_eq!(roster(&storage, 3).await, ["u00 both A", "u01 both A", "u02 both A"]);
        assert_eq!(rows_of(&storage, 3).await, Some(2));

        set_derived(&storage, "AB", &[0, 2], true).await;
        set_derived(&storage, "A", &[0], false).await;
        assert_eq!(roster(&storage, 0).await, ["u02 both AB"]);
        assert_eq!(roster(&storage, 2).await, ["u00 both AB", "u01 both A", "u03 both A"]);
        // A node that has not seen the new protocol version yet.
        set(&storage, "A", 1, false).await;
        assert_eq!(roster(&storage, 3).await, ["u02 both A"]);
    }

    async fn each_contact_is_counted_once(storage: Storage) {
        prepare(&storage, 5).await;
        let counts = || contacts(&storage, &[0, 1, 2, 3, 4]);
        for (owner, contact) in [(0, 1), (0, 4), (2, 3), (4, 0)] {
            edit(&storage, owner, contact, RosterChange::Set { name: None, groups: Vec::new() }).await;
        }
        set_derived(&storage, "A", &[0, 1, 2], true).await;
        set_derived(&storage, "AB", &[0, 1, 3], true).await;
        assert_eq!(counts().await, [4, 3, 3, 2, 1]);
        edit(&storage, 0, 2, RosterChange::Remove).await;
        assert_eq!(counts().await, [3, 3, 3, 2, 1]);
        // Another group gives the removed contact again.
        set_derived(&storage, "AB", &[2], true).await;
        assert_eq!(counts().await, [4, 3, 3, 3, 1]);
        set_derived(&storage, "AB", &[3], false).await;
        assert_eq!(counts().await, [3, 2, 3, 0, 1]);
    }

    async fn a_deleted_account_leaves_a_derived_group(storage: Storage) {
        prepare(&storage, 3).await;
        set_derived(&storage, "A", &[0, 1, 2], true).await;
        edit(&storage, 2, 0, RosterChange::Set { name: None, groups: vec!["B".to_owned()] }).await;
        let list = || storage.ask(GetMemberList { name: "A".to_owned() });
        let before = list().await.unwrap();
        assert_eq!(storage.run(DeleteAccount { user: user(0) }).await, Ok(true));
        assert_eq!(roster(&storage, 2).await, ["u00 none B", "u01 both A"]);
        assert_eq!(rows_of(&storage, 2).await, Some(2));
        assert_ne!(list().await.unwrap().version, before.version);
    }

    async fn visible_groups_are_limited_and_store_no_pairs(storage: Storage) {
        let publish =
            |name: &str| storage.run(SetGroupVisible { name: name.to_owned(), is_visible: true, nonce: 7 });
        prepare(&storage, 2).await;
        set(&storage, "A", 0, true).await;
        assert_eq!(publish("A").await, Ok(GroupMemberOutcome::Changed));
        assert_eq!(roster(&storage, 1).await, ["u00 to A"]);
        assert_eq!(rows_of(&storage, 1).await.unwrap_or(0), 0);
        let names: Vec<_> = (0..MAX_VISIBLE_GROUPS).map(|number| number.to_string()).collect();
        join_all(names.iter().map(|name| storage.run(CreateGroup { name: name.clone() }))).await;
        let outcomes = join_all(names.iter().map(|name| publish(name))).await;
        assert_eq!(outcomes.iter().filter(|it| **it == Ok(GroupMemberOutcome::GroupFull)).count(), 1);
    }

    #[test]
    fn golden_bytes_of_visible_groups() {
        let change = SetGroupVisible { name: "g".to_owned(), is_visible: true, nonce: 7 };
        assert_golden!(Command, [("048801670107", Command::from(change))]);
        assert_golden!(Query, [("04880167", Query::from(IsGroupVisible { name: "g".to_owned() }))]);
    }

    #[test]
    fn golden_bytes_of_derived_groups() {
        let name = || "g".to_owned();
        let user = || jid("j@d");
        let change = ChangeGroupMembers { name: name(), users: vec![user()], is_member: true, nonce: 7 };
        let expulsion = ExpelGroupMembers(ChangeGroupMembers { is_member: false, ..change.clone() });
        assert_golden!(Command, [("0226016701036a40640107", Command::from(change))]);
        assert_golden!(Command, [("061c016701036a40640007", Command::from(expulsion))]);
        assert_golden!(Command, [("061b016707", Command::from(CreateMarkedGroup { name: name(), mark: 7 }))]);
        let queries: [(&str, Query); 2] = [
            ("0226036a4064", LoadOwnRoster { owner: user() }.into()),
            ("02270167", GetMemberList { name: name() }.into()),
        ];
        assert_golden!(Query, queries);
        let list = MemberList { name: name(), version: 7, members: [user()].into() };
        assert_golden!(Answer, [("022701670701036a4064", Answer::GetMemberList(list))]);
        let outcomes = vec![GroupMemberOutcome::NoAccount];
        let changed = crate::GroupMembersChanged { outcomes, unfinished: Vec::new(), before: 7, after: 8 };
        assert_golden!(Reply, [("02260105000708", Reply::GroupMembers(changed))]);
    }

    #[test]
    fn golden_bytes_of_domain_groups() {
        let create = CreateDomainGroup { domain: "d".to_owned(), name: "g".to_owned() };
        assert_golden!(Command, [("022701640167", Command::from(create))]);
        assert_eq!(GroupName { domain: Some("d"), name: "g" }.key(), "\u{1f}d\u{1f}g");
    }

    #[test]
    fn golden_bytes() {
        let name = || "g".to_owned();
        let user = || jid("j@d");
        let limits = RosterLimits { items: 9, requests: 8 };
        let commands: [(&str, Command); 4] = [
            ("01400167", CreateGroup { name: name() }.into()),
            ("01410167", DeleteGroup { name: name() }.into()),
            ("01420167036a406401", ChangeGroupMember { name: name(), user: user(), is_member: true }.into()),
            ("01430167036a40640908", UpdateGroupRosters { name: name(), user: user(), limits }.into()),
        ];
        assert_golden!(Command, commands);
        let queries: [(&str, Query); 2] = [
            ("01400009", ListGroups { after: None, limit: 9 }.into()),
            ("01410167", GetGroupMembers { name: name() }.into()),
        ];
        assert_golden!(Query, queries);
        let member = GroupMember { user: user(), is_leaving: false, is_complete: true, after: None };
        assert_golden!(Answer, [("01410101036a4064000100", Answer::GetGroupMembers(Some(vec![member])))]);
        let updated = GroupRostersUpdated { skipped: 2, more: true, ..GroupRostersUpdated::default() };
        let replies = [
            ("014202", Reply::GroupMember(GroupMemberOutcome::NoGroup)),
            ("014300000201", Reply::GroupRosters(updated)),
        ];
        assert_golden!(Reply, replies);
    }
}
