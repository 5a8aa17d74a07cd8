//! Creates, lists and revokes invitations for an operator.

use serde::{Deserialize, Serialize};

use althing_storage::InvitationHash;

use crate::operations::invitations::{
    CreateInvitation, ListInvitations, RevokeInvitation, cursor_of, parse_cursor,
};
pub use crate::operations::invitations::{ListedInvitation, NewInvitation};
use crate::operations::values::Limit;
use crate::operations::{Caller, Error, Operations};

/// A request about invitations.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum InvitationRequest {
    /// Creates an invitation: [`InvitationAnswer::Created`].
    Create(InvitationOptions),
    /// Returns a page of all invitations: [`InvitationAnswer::Page`].
    List {
        /// The value of `next` in the previous answer.
        after: Option<InvitationHash>,
    },
    /// Deletes an invitation that is not used: [`InvitationAnswer::Revoked`].
    Revoke {
        /// Its id.
        id: String,
    },
}

/// The settings of a new invitation.
#[derive(Debug, Serialize, Deserialize)]
pub struct InvitationOptions {
    /// The name or the address of the new account.
    pub user: Option<String>,
    /// Its domain. The default is that of `user`, that of `contact`, or the first one.
    pub domain: Option<String>,
    /// The account whose contact the invitee becomes.
    pub contact: Option<String>,
    /// The shared roster groups of the new account.
    pub groups: Vec<String>,
    /// Seconds for which it is valid, instead of `invitations.valid_days`.
    pub valid_s: Option<u64>,
}

/// The answer to an [`InvitationRequest`].
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum InvitationAnswer {
    /// The new invitation.
    Created(NewInvitation),
    /// Some invitations.
    Page {
        /// The invitations.
        invitations: Vec<ListedInvitation>,
        /// Where the next page begins, if there is one.
        next: Option<InvitationHash>,
    },
    /// The invitation that was deleted.
    Revoked(ListedInvitation),
}

/// Performs a request.
pub(super) async fn perform(
    operations: &Operations,
    request: InvitationRequest,
) -> Result<InvitationAnswer, Error> {
    let caller = &Caller::operator();
    Ok(match request {
        InvitationRequest::Create(InvitationOptions { user, domain, contact, groups, valid_s }) => {
            let create = CreateInvitation { user, domain, contact, groups, valid_s };
            InvitationAnswer::Created(operations.run(caller, create).await?)
        }
        InvitationRequest::List { after } => {
            let list = ListInvitations {
                domain: None,
                after: after.as_ref().map(cursor_of),
                limit: Limit(Limit::MAX),
            };
            let page = operations.run(caller, list).await?;
            let next = page.next.as_deref().map(parse_cursor).transpose()?;
            InvitationAnswer::Page { invitations: page.items, next }
        }
        InvitationRequest::Revoke { id } => {
            InvitationAnswer::Revoked(operations.run(caller, RevokeInvitation { id, domain: None }).await?)
        }
    })
}
