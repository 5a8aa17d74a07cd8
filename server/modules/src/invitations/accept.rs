//! A user who already has an account accepts an invitation, and gets its contact, groups and rooms.

use std::sync::Arc;

use althing_engine::core::context::NodeContext;
use althing_proto::jid::BareJid;
use althing_proto::muc::Affiliation;
use althing_proto::roster::Subscription;
use althing_proto::stanza::{StanzaCondition, StanzaError};
use althing_storage::{
    AcceptInvitation, ContactFields, GetRosterItem, GroupName, Invitation, InvitationRefusal, StorageError,
};

use super::offer::Offer;
use super::{InvitationError, Token, find_open, id_of, standing, stanza_error};
use crate::rooms::operator::RoomError;
use crate::roster::contacts::{self, Sides};

/// Why an existing user cannot accept an invitation.
#[derive(Debug, thiserror::Error)]
pub enum AcceptError {
    /// The user's account is on another domain than this one.
    #[error("the invitation is for the users of {0}")]
    OtherDomain(BareJid),
    /// The invitation reserves a name, or has no contact, and no group or room to which it still admits.
    #[error("the invitation only creates a new account")]
    OnlyForNewAccount,
    /// The invitation is not open, or the server has failed.
    #[error(transparent)]
    Invitation(#[from] InvitationError),
}

impl From<InvitationRefusal> for AcceptError {
    fn from(refusal: InvitationRefusal) -> Self {
        AcceptError::Invitation(refusal.into())
    }
}

impl From<StorageError> for AcceptError {
    fn from(error: StorageError) -> Self {
        AcceptError::Invitation(error.into())
    }
}

impl From<AcceptError> for StanzaError {
    fn from(error: AcceptError) -> Self {
        match &error {
            AcceptError::Invitation(cause) => stanza_error(cause),
            _ => StanzaError::new(StanzaCondition::NotAcceptable, error.to_string()),
        }
    }
}

/// An open invitation that a user can accept.
pub struct Acceptable {
    invitation: Invitation,
    user: BareJid,
    /// Its parts. The user is never its contact.
    pub offer: Offer,
}

/// The result of accepting an invitation.
#[derive(Debug, Default)]
pub struct Accepted {
    /// The invitation's rooms of which the user is now a member.
    pub rooms: Vec<BareJid>,
    /// A sentence for each part that has failed.
    pub problems: Vec<String>,
}

impl Acceptable {
    /// Finds the invitation of a link or token, for `user`. This does not use it.
    ///
    /// # Errors
    /// The user cannot accept it.
    pub async fn find(node: &NodeContext, link: &str, user: BareJid) -> Result<Self, AcceptError> {
        let hash = Token::in_link(link).ok_or(InvitationRefusal::Unknown)?.hash();
        let now = node.now();
        let invitation = find_open(node, hash, now).await?;
        match invitation.check_existing_user(&user, now) {
            Err(InvitationRefusal::Unsuitable) => return Err(AcceptError::OtherDomain(invitation.domain)),
            Err(InvitationRefusal::OtherName) => return Err(AcceptError::OnlyForNewAccount),
            checked => checked?,
        }

        let mut offer = Offer::read(node, &invitation).await?;
        if offer.is_empty() {
            return Err(AcceptError::OnlyForNewAccount);
        }
        if offer.contact.as_ref() == Some(&user) {
            offer.contact = None;
        }
        Ok(Acceptable { invitation, user, offer })
    }

    /// Uses the invitation, and gives the user its parts.
    ///
    /// # Errors
    /// Others have used it up meanwhile, or the store does not respond. The user has gained nothing then.
    pub async fn accept(&self, node: &Arc<NodeContext>) -> Result<Accepted, AcceptError> {
        // A second click must not take the place of another invitee.
        if self.adds_anything(node).await? {
            let hash = self.invitation.hash;
            let change = AcceptInvitation { hash, user: self.user.clone(), now: node.now() };
            node.storage.run(change).await??;
            tracing::info!(jid = %self.user, invitation = id_of(&hash), "invitation accepted by an existing user");
        }

        let accepted = self.grant(node).await;
        for error in &accepted.problems {
            tracing::warn!(
                jid = %self.user,
                %error,
                "cannot give a user a part of an invitation: add it in the console"
            );
        }
        Ok(accepted)
    }

    /// Whether the user lacks the contact, a group, or a room that has not banned the user.
    async fn adds_anything(&self, node: &NodeContext) -> Result<bool, InvitationError> {
        if let Some(contact) = &self.offer.contact {
            let query = GetRosterItem { owner: self.user.clone(), contact: contact.clone() };
            if node.storage.ask(query).await?.is_none_or(|item| item.subscription != Subscription::Both) {
                return Ok(true);
            }
        }

        for group in &self.offer.groups {
            if !standing::is_in_group(node, group, &self.user).await? {
                return Ok(true);
            }
        }

        for offered in &self.offer.rooms {
            match offered.room.affiliation_of(node, &self.user).await {
                Ok(Affiliation::None) => return Ok(true),
                Ok(_) => {}
                Err(RoomError::Storage(error)) => return Err(error.into()),
                Err(_) => return Err(InvitationError::Unavailable),
            }
        }
        Ok(false)
    }

    /// Adds each part. One that fails does not keep the user from the others.
    async fn grant(&self, node: &Arc<NodeContext>) -> Accepted {
        let mut accepted = Accepted::default();
        if let Some(contact) = &self.offer.contact {
            let fields = ContactFields { subscription: Some(Subscription::Both), ..ContactFields::default() };
            if let Err(error) = Box::pin(contacts::put(node, &self.user, contact, fields, Sides::Both)).await
            {
                accepted.problems.push(format!("{contact} was not added as a contact: {error}"));
            }
        }

        for group in &self.offer.groups {
            if let Err(error) =
                Box::pin(standing::join_group(node, &self.invitation, group, &self.user)).await
            {
                let name = GroupName::from_key(group).name;
                accepted.problems.push(format!("the group {name} was not joined: {error}"));
            }
        }

        for offered in &self.offer.rooms {
            let address = &offered.room.address;
            match Box::pin(offered.room.join(node, &self.user)).await {
                Ok(()) => accepted.rooms.push(address.clone()),
                Err(error) => accepted.problems.push(format!("{address} was not joined: {error}")),
            }
        }
        accepted
    }
}
