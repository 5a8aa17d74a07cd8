//! Requests about invitations.

use serde::{Deserialize, Serialize};

use althing_storage::InvitationHash;

use crate::operations::invitations::{CreateInvitation, Invitation, NewInvitation};

/// A request about invitations.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum InvitationRequest {
    /// Creates an invitation: [`InvitationAnswer::Created`].
    Create(CreateInvitation),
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

/// The answer to an [`InvitationRequest`].
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum InvitationAnswer {
    /// The new invitation.
    Created(NewInvitation),
    /// Some invitations.
    Page {
        /// The invitations.
        invitations: Vec<Invitation>,
        /// Where the next page begins, if there is one.
        next: Option<InvitationHash>,
    },
    /// The invitation that was deleted.
    Revoked(Invitation),
}
