//! Requests about invitations.

use serde::{Deserialize, Serialize};

use althing_storage::InvitationHash;

pub use crate::operations::invitations::{
    CreateInvitation as InvitationOptions, ListedInvitation, NewInvitation,
};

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
