//! Visible groups: each member is in the rosters of all registered users of its own domain, who receive its presence.
//!
//! Only the names of these groups are stored. They are added to roster items on each read and never settled, so hiding a group leaves
//! nothing behind. Sessions get them as *views*: [`MemberList`]s with the members in one domain, under names that no group can have.

use std::collections::BTreeSet;

use althing_proto::roster::{MAX_GROUPS, RosterItem, Subscription};
use althing_proto::sasl::anonymous;

use super::derived::{derived_groups, next_version, version_key};
use super::{
    ChangeGroupMembers, GetMemberList, Group, GroupName, MAX_GROUP_MEMBERS, MemberList, add_name, group_key,
    remove_name,
};
use crate::concern::prelude::*;
use crate::keyspace::{Keyspace, LockScope, RowContent};
use crate::outcomes::GroupMemberOutcome;

/// 0xc9 domain: the keys of its visible groups, or of the server-wide ones if the domain is empty. An empty row stays, because
/// clients may have cached rosters with the groups. Storing a message can read these rows, so reads take no lock.
pub(super) const VISIBLE: Keyspace = Keyspace::of_nobody(0xc9, RowContent::Data).locked_by(LockScope::Store);

/// Maximum number of visible groups of a domain, and of server-wide ones. Together they have at most [`MAX_GROUP_MEMBERS`] members.
pub const MAX_VISIBLE_GROUPS: usize = 200;

/// Encloses the domain in the name of a view. The group's key follows, or nothing for the union of all visible groups.
const VIEW: char = '\u{1e}';

fn row_key(domain: &str) -> Vec<u8> {
    [&[VISIBLE.kind()], domain.as_bytes()].concat()
}

fn row_of_group(name: &str) -> Vec<u8> {
    row_key(GroupName::from_key(name).domain.unwrap_or_default())
}

/// The keys of the rows that name the groups which `domain` sees.
pub(crate) fn visible_keys(domain: &str) -> [Vec<u8>; 2] {
    [row_key(domain), row_key("")]
}

/// The groups that `domain` sees; `None` if it has never seen any.
fn visible_in(rows: &impl ReadRows, domain: &str) -> Result<Option<Vec<String>>, Fault> {
    let [own, server_wide] = visible_keys(domain).map(|key| rows.read::<Vec<String>>(&key));
    Ok(own?.into_iter().chain(server_wide?).reduce(|own, server_wide| [own, server_wide].concat()))
}

pub(super) fn is_registered(user: &BareJid) -> bool {
    user.node().is_some_and(|name| !anonymous::is_name(name.as_str()))
}

/// Whether visible groups apply between two users. They never cross domains, so they cannot break isolation.
pub fn is_domain_peer(one: &BareJid, other: &BareJid) -> bool {
    one != other && one.domain() == other.domain() && is_registered(one) && is_registered(other)
}

/// The domain and the group of a view.
pub(super) fn parse_view(name: &str) -> Option<(&str, &str)> {
    name.strip_prefix(VIEW)?.split_once(VIEW)
}

impl MemberList {
    /// Whether the list has members of visible groups. Such lists follow a user's own groups, and the last one is their union.
    pub fn is_view(&self) -> bool {
        self.name.starts_with(VIEW)
    }
}

/// The names and versions of a user's views; `None` if the user has never had any.
pub(super) fn views_of(rows: &Rows, user: &BareJid) -> Result<Option<Vec<(String, u64)>>, Fault> {
    let domain = user.domain().as_str();
    let names = rows.between_batches(|tree| visible_in(tree, domain))?;
    let Some(names) = names else { return Ok(None) };
    if !is_registered(user) {
        return Ok(None);
    }

    let mut views = Vec::new();
    let mut union = 0;
    for name in &names {
        let version = rows.read::<u64>(&version_key(name))?.unwrap_or_default();
        views.push((format!("{VIEW}{domain}{VIEW}{name}"), next_version(version, 0)));
        union = next_version(union ^ version, 0);
    }
    views.extend((!names.is_empty()).then(|| (format!("{VIEW}{domain}{VIEW}"), union)));
    Ok(Some(views))
}

/// Reads the view with this name, domain and group.
pub(super) fn read_view(rows: &Rows, name: &str, domain: &str, group: &str) -> Result<MemberList, Fault> {
    let names = match group {
        "" => rows.between_batches(|tree| visible_in(tree, domain))?.unwrap_or_default(),
        _ => vec![group.to_owned()],
    };
    // All are tried before the first error is returned, so that PostgreSQL fetches them in the same round trips.
    let lists: Vec<_> = names.into_iter().map(|name| GetMemberList { name }.read(rows)).collect();
    let mut view = MemberList { name: name.to_owned(), version: 0, members: BTreeSet::new() };
    for list in lists {
        let MemberList { version, members, .. } = list?;
        view.version = next_version(view.version ^ version, 0);
        view.members.extend(
            members.into_iter().filter(|user| user.domain().as_str() == domain && is_registered(user)),
        );
    }
    Ok(view)
}

/// Adds the contact's visible `groups` to an item, and the contact's subscription if the owner is visible.
pub(super) fn show(
    item: Option<RosterItem>,
    contact: &BareJid,
    groups: &[&str],
    is_owner_visible: bool,
) -> Option<RosterItem> {
    let is_visible = !groups.is_empty();
    if !is_visible && !is_owner_visible {
        return item;
    }
    let mut item = item.unwrap_or_else(|| RosterItem { listed: false, ..RosterItem::new(contact.clone()) });
    let own = item.subscription;
    item.subscription = Subscription::new(own.is_to() || is_visible, own.is_from() || is_owner_visible);
    item.listed |= is_visible;
    item.ask &= !is_visible;
    for group in groups {
        if !group.is_empty() && item.groups.len() < MAX_GROUPS {
            add_name(&mut item.groups, GroupName::from_key(group).name);
        }
    }
    Some(item)
}

/// As [`show`], with the groups in the store.
pub(super) fn show_stored(
    rows: &impl ReadRows,
    owner: &BareJid,
    contact: &BareJid,
    item: Option<RosterItem>,
) -> Result<Option<RosterItem>, Fault> {
    let names = visible_in(rows, owner.domain().as_str())?.unwrap_or_default();
    if names.is_empty() || !is_domain_peer(owner, contact) {
        return Ok(item);
    }
    let own = derived_groups(rows, owner)?;
    let theirs = derived_groups(rows, contact)?;
    let groups: Vec<_> = names.iter().filter(|name| theirs.contains(name)).map(String::as_str).collect();
    Ok(show(item, contact, &groups, own.iter().any(|name| names.contains(name))))
}

/// The number of members that the other visible groups leave for the group `name`.
fn capacity_among(rows: &Tx<'_, '_>, name: &str, visible: &[String]) -> Result<usize, Fault> {
    let mut capacity = MAX_GROUP_MEMBERS;
    for other in visible.iter().filter(|other| *other != name) {
        let members = rows.read::<Group>(&group_key(other))?.map_or(0, |group| group.members);
        capacity = capacity.saturating_sub(members as usize);
    }
    Ok(capacity)
}

/// The number of members that a group can have.
pub(super) fn capacity(rows: &Tx<'_, '_>, name: &str) -> Result<usize, Fault> {
    let visible: Vec<String> = rows.read(&row_of_group(name))?.unwrap_or_default();
    match visible.iter().any(|other| other == name) {
        true => capacity_among(rows, name, &visible),
        false => Ok(MAX_GROUP_MEMBERS),
    }
}

/// Makes a group visible or hides it. `GroupFull` means that the visible groups would exceed their limits.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetGroupVisible {
    /// The name of the group.
    pub name: String,
    /// Whether non-members see it.
    pub is_visible: bool,
    /// A random number for the first version of a group that is not derived yet.
    pub nonce: u64,
}

impl Apply for SetGroupVisible {
    type Outcome = GroupMemberOutcome;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<GroupMemberOutcome, Refusal> {
        let SetGroupVisible { name, is_visible, nonce } = self;
        let key = row_of_group(&name);
        let mut names: Vec<String> = rows.read(&key)?.unwrap_or_default();
        let Some(group) = rows.read::<Group>(&group_key(&name))? else {
            return Ok(GroupMemberOutcome::NoGroup);
        };
        let is_changed =
            if is_visible { add_name(&mut names, &name) } else { remove_name(&mut names, &name) };
        if !is_changed {
            return Ok(GroupMemberOutcome::Unchanged);
        }
        if is_visible {
            if names.len() > MAX_VISIBLE_GROUPS
                || group.members as usize > capacity_among(rows, &name, &names)?
            {
                return Ok(GroupMemberOutcome::GroupFull);
            }
            // Converts a group of an earlier release.
            ChangeGroupMembers { name, users: Vec::new(), is_member: true, nonce }.apply(rows)?;
        }
        rows.put(key, &names)?;
        Ok(GroupMemberOutcome::Changed)
    }
}

/// Whether non-members see a group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IsGroupVisible {
    /// The name of the group.
    pub name: String,
}

impl Lookup for IsGroupVisible {
    type Answer = bool;

    fn read(&self, rows: &Rows) -> Result<bool, Fault> {
        Ok(rows
            .read::<Vec<String>>(&row_of_group(&self.name))?
            .is_some_and(|names| names.contains(&self.name)))
    }
}
