//! Invitations: links with which one person creates an account (XEP-0401).

mod create;
mod list;
mod revoke;

use althing_modules::invitations::id_of;
use althing_proto::jid::BareJid;
use althing_proto::time::Timestamp;
use althing_storage::{Invitation, InvitationPurpose, InvitationRefusal};

use super::groups::names_of;
use crate::operations::prelude::*;

pub use create::{CreateInvitation, NewInvitation};
pub use list::ListInvitations;
pub(crate) use list::{cursor_of, parse_cursor};
pub use revoke::RevokeInvitation;

pub(super) const TABLE: &[Entry] =
    &[Entry::of::<CreateInvitation>(), Entry::of::<ListInvitations>(), Entry::of::<RevokeInvitation>()];

/// An invitation without its links.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Invitation")]
pub struct ListedInvitation {
    /// Its id in lists and logs. It does not reveal the links.
    pub id: String,
    /// Whether it can still be used.
    #[schemars(extend("enum" = ["open", "used", "expired"]))]
    pub state: String,
    /// Whether it is meant to create an account, and not only a contact.
    pub creates_account: bool,
    /// The domain of the new account.
    pub domain: String,
    /// The address of the new account. Null if the invitee chooses it.
    pub user: Option<String>,
    /// The user who created it. Null for an operator or an application.
    pub creator: Option<String>,
    /// The user to add as the invitee's contact, if any.
    pub contact: Option<String>,
    /// The shared groups of the new account.
    pub groups: Vec<String>,
    /// When it was created.
    #[schemars(with = "Time")]
    pub created: String,
    /// When it expires.
    #[schemars(with = "Time")]
    pub expires: String,
    /// The user who used it, if any.
    pub used_by: Option<String>,
}

fn listed(invitation: Invitation, now: Timestamp) -> ListedInvitation {
    let state = match invitation.check_open(now) {
        Ok(()) => "open",
        Err(InvitationRefusal::Used) => "used",
        Err(_) => "expired",
    };
    let Invitation { hash, purpose, domain, creator, contact, user, groups, created, expires, used_by } =
        invitation;
    ListedInvitation {
        id: id_of(&hash),
        state: state.to_owned(),
        creates_account: purpose != InvitationPurpose::Contact,
        domain: domain.into_inner(),
        user: user.map(BareJid::into_inner),
        creator: creator.map(BareJid::into_inner),
        contact: contact.map(BareJid::into_inner),
        groups: names_of(&groups),
        created: created.to_xep0082(),
        expires: expires.to_xep0082(),
        used_by: used_by.map(BareJid::into_inner),
    }
}

fn need_release(call: &Call<'_>) -> Result<(), Error> {
    match call.node.storage.has_invitations() {
        true => Ok(()),
        false => Err(Error::unavailable("invitations are available once all nodes run this release")),
    }
}

/// Whether an invitation is for the domain `only`, and names only domains of the caller.
fn is_visible(call: &Call<'_>, invitation: &Invitation, only: Option<&str>) -> bool {
    let Invitation { domain, creator, contact, .. } = invitation;
    only.is_none_or(|only| only == domain.as_str())
        && creator
            .iter()
            .chain(contact)
            .chain([domain])
            .all(|jid| call.caller.has_domain(jid.domain().as_str()))
}
