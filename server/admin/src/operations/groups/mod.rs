//! Shared roster groups, whose members have each other as contacts.

mod add_member;
mod create;
mod delete;
mod get;
mod list;
mod remove_member;
mod visibility;

use althing_modules::groups::{GroupError, check_name, has_group};
use althing_storage::{GetGroupMembers, GroupMember, GroupName, ListDirectoryGroups};

use super::{Call, Entry, Error, ErrorKind, parse_address, parse_domain};

pub use add_member::{AddGroupMember, AddedGroupMember};
pub use create::CreateGroup;
pub use delete::DeleteGroup;
pub use get::{GetGroup, Group, ListedGroupMember};
pub use list::{ListGroups, ListedGroup};
pub use remove_member::RemoveGroupMember;
pub use visibility::{GetGroupVisibility, GroupVisibility, SetGroupVisibility};

pub(super) const TABLE: &[Entry] = &[
    Entry::of::<CreateGroup>(),
    Entry::of::<GetGroup>(),
    Entry::of::<ListGroups>(),
    Entry::of::<DeleteGroup>(),
    Entry::of::<AddGroupMember>(),
    Entry::of::<RemoveGroupMember>(),
    Entry::of::<GetGroupVisibility>(),
    Entry::of::<SetGroupVisibility>(),
];

impl From<GroupError> for Error {
    fn from(error: GroupError) -> Self {
        let kind = match error {
            GroupError::InvalidName | GroupError::OtherDomain(_) => ErrorKind::Invalid,
            GroupError::NoGroup(_) | GroupError::NoAccount(_) => ErrorKind::NotFound,
            GroupError::Separated(_) => ErrorKind::Invalid,
            GroupError::Full(_) | GroupError::TooMany => ErrorKind::Full,
            GroupError::Storage(error) => return error.into(),
        };
        Error::new(kind, error)
    }
}

/// The names that users see for the groups with these keys.
pub(crate) fn names_of(keys: &[String]) -> Vec<String> {
    keys.iter().map(|key| GroupName::from_key(key).name.to_owned()).collect()
}

/// Checks that the caller may use the groups of `domain`, or the server-wide ones, and normalizes the domain. It may have been removed.
fn permitted_domain(call: &Call<'_>, domain: Option<&str>) -> Result<Option<String>, Error> {
    if let Some(text) = domain {
        let domain = parse_address(text)?.domain().as_str().to_owned();
        call.caller.need_domain(&domain)?;
        parse_domain(text, std::slice::from_ref(&domain))?;
        call.name_target(&domain);
        return Ok(Some(domain));
    }
    if call.node.config().xmpp.domains.iter().all(|domain| call.caller.has_domain(domain)) {
        return Ok(None);
    }
    let detail = "a server-wide group needs a key for all domains; use a group that belongs to your `domain`";
    Err(Error::new(ErrorKind::Forbidden, detail))
}

/// The key of a group that the caller may use. The group need not exist.
fn exact_key(call: &Call<'_>, name: &str, domain: Option<&str>) -> Result<String, Error> {
    let domain = permitted_domain(call, domain)?;
    check_name(name)?;
    Ok(GroupName { domain: domain.as_deref(), name }.key())
}

/// As [`exact_key`], but a directory's group is also found by its name alone, which scripts for release 0.4 rely on.
async fn find(call: &Call<'_>, name: &str, domain: Option<&str>) -> Result<String, Error> {
    let node = call.node;
    let exact = exact_key(call, name, domain)?;
    let directories: Vec<String> =
        node.config().sources.synchronized().map(|(source, _)| source.domain.clone()).collect();
    if domain.is_some() || directories.is_empty() || has_group(node, &exact).await? {
        return Ok(exact);
    }
    let mut found = None;
    for domain in directories {
        let key = GroupName { domain: Some(&domain), name }.key();
        if node.storage.ask(ListDirectoryGroups { domain }).await?.contains(&key)
            && found.replace(key).is_some()
        {
            return Err(Error::invalid(format!(
                "several domains have a group \"{name}\": specify the domain"
            )));
        }
    }
    Ok(found.unwrap_or(exact))
}

/// The key of the group that an invitee of `domain` joins: the domain's own group with this name, or else the server-wide one.
pub(super) async fn find_for_invitee(call: &Call<'_>, name: &str, domain: &str) -> Result<String, Error> {
    let own = GroupName { domain: Some(domain), name }.key();
    let key = if has_group(call.node, &own).await? { own } else { exact_key(call, name, None)? };
    need_members(call, &key).await?;
    Ok(key)
}

/// The members of the group with this key.
async fn read_members(call: &Call<'_>, group: &str) -> Result<Vec<GroupMember>, Error> {
    let members = call.node.storage.ask(GetGroupMembers { name: group.to_owned() }).await?;
    Ok(members.ok_or_else(|| GroupError::NoGroup(group.to_owned()))?)
}

/// The members of a group, if the caller may change the contacts of them all.
async fn need_members(call: &Call<'_>, group: &str) -> Result<Vec<GroupMember>, Error> {
    let members = read_members(call, group).await?;
    members.iter().try_for_each(|member| call.need_account(&member.user))?;
    Ok(members)
}
