//! Revokes an invitation.

use althing_modules::invitations::{ID_BYTES, id_of, team};
use althing_storage::{DeleteInvitation, ListInvitations};

use super::{Invitation, is_visible};
use crate::operations::prelude::*;

/// Revoke an invitation
///
/// Its links stop working, and its name is free again. The accounts that it has created stay. One that is used up cannot be
/// revoked.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RevokeInvitation {
    /// The id of the invitation.
    pub id: String,
    /// Revoke it only if it is for this domain.
    pub domain: Option<String>,
}

impl Operation for RevokeInvitation {
    type Output = Invitation;

    const SPEC: Spec = Spec::delete("revoke_invitation", "/v1/invitations/{id}", Scope::UsersWrite)
        .errors(&[ErrorKind::Conflict])
        .example(r#"{"id": "3f9a0c51e7", "domain": "example.org"}"#);

    async fn run(self, call: &Call<'_>) -> Result<Invitation, Error> {
        let node = call.node;
        let only = self.domain.map(|domain| call.domain(&domain)).transpose()?;
        let unknown = || Error::not_found("there is no such invitation; `althing invite list` shows the ids");
        if self.id.len() != 2 * ID_BYTES {
            return Err(unknown());
        }
        let number = u64::from_str_radix(&self.id, 16).map_err(|_| unknown())?;
        let prefix = number.to_be_bytes().into_iter().skip(size_of::<u64>() - ID_BYTES);

        let found =
            node.storage.list(ListInvitations { prefix: prefix.collect(), after: None, limit: 1 }).await?;
        let only = only.as_ref().map(|only| only.as_str());
        let teams = team::find_all(node, found.iter().map(|found| found.hash).collect()).await?;
        let (invitation, team) = found
            .into_iter()
            .zip(teams)
            .find(|(found, team)| is_visible(call, found, team.as_ref(), only))
            .ok_or_else(unknown)?;

        invitation.user.iter().chain(&invitation.creator).try_for_each(|user| call.need_account(user))?;
        if let Some(user) = &invitation.used_by {
            return Err(Error::conflict(format!("the invitation was already used by {user}")));
        }

        if !node.storage.run(DeleteInvitation { hash: invitation.hash }).await? {
            return Err(unknown());
        }
        call.name_target(id_of(&invitation.hash));
        tracing::info!(invitation = id_of(&invitation.hash), "invitation revoked by {}", call.caller.role);
        Ok(Invitation::new(invitation, team, node.now()))
    }
}
