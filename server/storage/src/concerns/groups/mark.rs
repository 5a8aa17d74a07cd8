//! The mark of a group: a random number that is replaced when the group is created, and whenever a member is removed.
//!
//! An invitation records the marks of its groups, and admits to a group only while the mark is the same. A group without the
//! row has the mark 0, which invitations of earlier releases are taken to have recorded.

use super::{ChangeGroupMembers, CreateGroup, GROUPS, GroupName, MAX_GROUP_NAME_BYTES, group_key};
use crate::concern::prelude::*;
use crate::concern::within;
use crate::outcomes::{GroupMemberOutcome, GroupMembersChanged};

pub(crate) fn group_mark_key(name: &str) -> Vec<u8> {
    [&[GROUPS.kind(), 3], name.as_bytes()].concat()
}

/// `None` if there is no such group.
pub(crate) fn group_mark(
    name: &str,
    get: impl Fn(&[u8]) -> Result<Option<bytes::Bytes>, Fault>,
) -> Result<Option<u64>, Fault> {
    let key = group_mark_key(name);
    let group = get(&group_key(name))?;
    let mark: Option<u64> = get(&key)?.map(|value| decode(&key, &value)).transpose()?;
    Ok(group.map(|_| mark.unwrap_or_default()))
}

/// Creates an empty group, to which the invitations for an earlier group with its name do not admit. Returns `false` if it exists.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateMarkedGroup {
    /// The [key](GroupName::key) of its name.
    pub name: String,
    /// A random number.
    pub mark: u64,
}

impl Apply for CreateMarkedGroup {
    type Outcome = bool;

    fn check(&self) -> Result<(), StorageError> {
        within("name", GroupName::from_key(&self.name).name.len(), MAX_GROUP_NAME_BYTES)
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<bool, Refusal> {
        let key = group_mark_key(&self.name);
        let is_new = CreateGroup { name: self.name }.apply(rows)?;
        if is_new {
            rows.put(key, &self.mark)?;
        }
        Ok(is_new)
    }
}

/// Removes members as [`ChangeGroupMembers`] does. If one of the users was a member, the change's nonce becomes the group's mark.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExpelGroupMembers(pub ChangeGroupMembers);

impl Apply for ExpelGroupMembers {
    type Outcome = GroupMembersChanged;
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Routes;

    fn check(&self) -> Result<(), StorageError> {
        Apply::check(&self.0)
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<GroupMembersChanged, Refusal> {
        let key = group_mark_key(&self.0.name);
        let mark = self.0.nonce;
        let changed = self.0.apply(rows)?;
        if changed.outcomes.contains(&GroupMemberOutcome::Changed) {
            rows.put(key, &mark)?;
        }
        Ok(changed)
    }
}
