//! Shared roster groups, whose members have each other as contacts.

mod add_member;
mod create;
mod delete;
mod get;
mod list;
mod remove_member;

use althing_modules::groups::{GroupError, check_name};
use althing_storage::{GetGroupMembers, GroupMember};

use super::{Call, Entry, Error, ErrorKind};

pub use add_member::{AddGroupMember, AddedGroupMember};
pub use create::CreateGroup;
pub use delete::DeleteGroup;
pub use get::{GetGroup, Group, ListedGroupMember};
pub use list::{ListGroups, ListedGroup};
pub use remove_member::RemoveGroupMember;

pub(super) const TABLE: &[Entry] = &[
    Entry::of::<CreateGroup>(),
    Entry::of::<GetGroup>(),
    Entry::of::<ListGroups>(),
    Entry::of::<DeleteGroup>(),
    Entry::of::<AddGroupMember>(),
    Entry::of::<RemoveGroupMember>(),
];

impl From<GroupError> for Error {
    fn from(error: GroupError) -> Self {
        let kind = match error {
            GroupError::InvalidName | GroupError::OtherDomain(_) => ErrorKind::Invalid,
            GroupError::NoGroup(_) | GroupError::NoAccount(_) => ErrorKind::NotFound,
            GroupError::Full(_) | GroupError::TooMany => ErrorKind::Full,
            GroupError::Storage(error) => return error.into(),
        };
        Error::new(kind, error)
    }
}

/// Checks that the caller may use groups. They belong to no domain, and can have members of all.
fn need_all_domains(call: &Call<'_>) -> Result<(), Error> {
    if call.node.config().xmpp.domains.iter().all(|domain| call.caller.has_domain(domain)) {
        return Ok(());
    }
    Err(Error::new(ErrorKind::Forbidden, "groups belong to no domain: this needs a key for all domains"))
}

/// The members of a group that the caller may use.
async fn read_members(call: &Call<'_>, group: &str) -> Result<Vec<GroupMember>, Error> {
    need_all_domains(call)?;
    check_name(group)?;
    let members = call.node.storage.ask(GetGroupMembers { name: group.to_owned() }).await?;
    Ok(members.ok_or_else(|| GroupError::NoGroup(group.to_owned()))?)
}

/// The members of a group, if the caller may change the contacts of them all.
pub(super) async fn need_members(call: &Call<'_>, group: &str) -> Result<Vec<GroupMember>, Error> {
    let members = read_members(call, group).await?;
    members.iter().try_for_each(|member| call.need_account(&member.user))?;
    Ok(members)
}
