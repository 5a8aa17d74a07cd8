//! Binds an invitation to the API key that created it, and to the state of its groups and rooms at that time. Each use compares
//! these with the present, so a revocation or a removal does not have to search for invitations.

use bytes::Bytes;

use super::{INVITATIONS, Invitation, InvitationHash, invitation_key};
use crate::concern::prelude::*;
use crate::concerns::api_keys::is_key_revoked;
use crate::concerns::groups::group_mark;

/// An invitation of an earlier release has none, and counts as one from before any removal.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Binding {
    key: Option<u64>,
    /// The mark of each group of the invitation, in the same order.
    group_marks: Vec<u64>,
    room_removals: Vec<Option<Timestamp>>,
}

pub(super) fn binding_key(hash: &InvitationHash) -> Vec<u8> {
    [&[INVITATIONS.kind(), b'b'][..], &hash[..]].concat()
}

/// Whether the API key that created the invitation has been revoked.
pub(super) fn has_revoked_key(
    hash: &InvitationHash,
    get: impl Fn(&[u8]) -> Result<Option<Bytes>, Fault>,
) -> Result<bool, Fault> {
    let row = binding_key(hash);
    let Some(value) = get(&row)? else { return Ok(false) };
    let Binding { key, .. } = decode(&row, &value)?;
    key.map_or(Ok(false), |id| is_key_revoked(id, get))
}

/// Binds a new invitation, before its token is handed out. Returns `false` if there is no such invitation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BindInvitation {
    /// The hash of the token.
    pub hash: InvitationHash,
    /// The id of the API key that has created it, if any.
    pub key: Option<u64>,
    /// For each room of its [`InvitationTeam`](super::InvitationTeam), in the same order: when it last removed or banned somebody.
    pub room_removals: Vec<Option<Timestamp>>,
}

impl Apply for BindInvitation {
    type Outcome = bool;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<bool, Refusal> {
        let BindInvitation { hash, key, room_removals } = self;
        let Some(invitation) = rows.read::<Invitation>(&invitation_key(&hash))? else { return Ok(false) };

        let mut group_marks = Vec::new();
        for name in &invitation.groups {
            group_marks.push(group_mark(name, |key| rows.get(key))?.unwrap_or_default());
        }
        rows.put(binding_key(&hash), &Binding { key, group_marks, room_removals })?;
        Ok(true)
    }
}

/// What has become of an invitation since its creation.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct InvitationStanding {
    /// Whether the invitation, or the API key that created it, has been revoked.
    pub is_revoked: bool,
    /// The groups to which it still admits.
    pub groups: Vec<String>,
    /// As in [`BindInvitation`]; empty for an invitation of an earlier release. The store does not interpret the rows of rooms, so
    /// the caller compares these.
    pub room_removals: Vec<Option<Timestamp>>,
}

/// The [`InvitationStanding`] of an invitation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetInvitationStanding {
    /// The hash of the token.
    pub hash: InvitationHash,
}

impl Lookup for GetInvitationStanding {
    type Answer = InvitationStanding;

    fn read(&self, rows: &Rows) -> Result<InvitationStanding, Fault> {
        let invitation: Option<Invitation> = rows.read(&invitation_key(&self.hash))?;
        let binding: Binding = rows.read(&binding_key(&self.hash))?.unwrap_or_default();
        let Some(invitation) = invitation else {
            return Ok(InvitationStanding { is_revoked: true, ..InvitationStanding::default() });
        };

        let mut groups = Vec::new();
        for (index, name) in invitation.groups.into_iter().enumerate() {
            let recorded = binding.group_marks.get(index).copied().unwrap_or_default();
            if group_mark(&name, |key| rows.get(key))? == Some(recorded) {
                groups.push(name);
            }
        }

        let is_revoked = has_revoked_key(&self.hash, |key| rows.get(key))?;
        Ok(InvitationStanding { is_revoked, groups, room_removals: binding.room_removals })
    }
}
