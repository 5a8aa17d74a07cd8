//! XEP-0401: Ad-hoc Account Invitation Generation. A link lets its holder create an account or become a contact.
//!
//! | file                | content                                                          |
//! |---------------------|------------------------------------------------------------------|
//! | `mod.rs`            | creates, finds and deletes invitations                           |
//! | `link.rs`           | tokens, and the links that contain them                          |
//! | `registration.rs`   | creates the account of an invitee (XEP-0445)                     |
//! | `subscription.rs`   | approves the subscription request of an invitee (XEP-0379)       |
//! | `team.rs`           | links that serve several people, or add them to rooms            |
//! | `offer.rs`          | the contact, groups and rooms that an invitation still offers    |
//! | `standing.rs`       | voids them after a removal, or the revocation of an API key      |
//! | `accept.rs`         | gives these to a user who already has an account                 |
//! | `reset.rs`          | links that reset the password of an existing account             |
//! | `http.rs`           | answers requests for the page of an invitation                   |
//! | `form.rs`           | processes the form of this page                                  |
//! | `password_forms.rs` | answers it, and the console's password forms, with a redirect    |
//! | `sealed.rs`         | encrypts the values that a browser keeps for the server          |
//! | `chat_login.rs`     | logs the browser in to the web chat after the form               |
//! | `page.rs`           | the HTML of this page; `page.css` is its style                   |
//! | `language.rs`       | chooses the language of the page; `texts.rs` has its texts       |

pub mod accept;
mod chat_login;
mod form;
mod http;
pub mod language;
mod link;
mod offer;
mod page;
pub mod password_forms;
pub(super) mod registration;
mod reset;
pub mod sealed;
pub mod standing;
pub(super) mod subscription;
pub mod team;
mod texts;

use std::time::Duration;

use althing_engine::auth::policy::{Privilege, privilege_of};
use althing_engine::core::context::NodeContext;
use althing_proto::jid::BareJid;
use althing_proto::time::Timestamp;
use althing_storage::{
    BindInvitation, CreateInvitation, CreateTeamInvitation, DeleteInvitation, GetInvitation, Invitation,
    InvitationHash, InvitationPurpose, InvitationRefusal, InvitationTeam, IsNameReserved, ListInvitations,
    PinInvitationRooms, StorageError,
};

use super::{Module, Spec};
use crate::reserved::is_reserved_address;
pub use http::answer;
pub use link::{ID_BYTES, Links, Token, id_of};
pub use offer::Offer;
pub use page::qr_code;
pub use registration::{Preauth, stanza_error};
pub use reset::create_reset_link;

/// The module.
pub(super) const MODULE: Invitations = Invitations;

const DAY: Duration = Duration::from_hours(24);

/// How long an invitation is kept after it has expired, so that its page and the operator's list say what became of it.
const KEPT_AFTER_EXPIRY: Duration = DAY.saturating_mul(30);

pub(super) struct Invitations;

impl Module for Invitations {
    fn spec(&self) -> Spec {
        Spec {
            name: "invitations",
            document: "XEP-0401",
            version: "0.6.0",
            title: "Ad-hoc Account Invitation Generation",
        }
    }
}

/// Why an invitation was not created or used.
#[derive(Debug, thiserror::Error)]
pub enum InvitationError {
    /// The invitation or the name does not permit it.
    #[error(transparent)]
    Refused(#[from] InvitationRefusal),
    /// The password of the new account is not acceptable.
    #[error(transparent)]
    Password(#[from] althing_proto::sasl::PasswordError),
    /// The invitation is for a new account, and the domain has a source of accounts.
    #[error("{}", althing_engine::auth::sources::MANAGED_ELSEWHERE)]
    HasSource,
    /// The store did not answer.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The system has no random bytes, or the server is stopping.
    #[error("the server cannot do this now")]
    Unavailable,
}

/// The settings of a new invitation. The fields are those of [`Invitation`].
#[derive(Debug)]
pub struct Draft {
    /// Its purpose.
    pub purpose: InvitationPurpose,
    /// The domain of the new account.
    pub domain: BareJid,
    /// The user who creates it; `None` for the operator.
    pub creator: Option<BareJid>,
    /// The user whose contact the invitee becomes.
    pub contact: Option<BareJid>,
    /// The address of the new account, unless the invitee chooses it.
    pub user: Option<BareJid>,
    /// The shared roster groups of the new account.
    pub groups: Vec<String>,
    /// How long it is valid, instead of `invitations.valid_days`.
    pub valid_for: Option<Duration>,
    /// The id of the API key that creates it. The invitation is valid only until that key is revoked.
    pub key: Option<u64>,
}

/// A new invitation. Its links cannot be computed later, because the token is not stored.
pub struct Created {
    /// The stored invitation.
    pub invitation: Invitation,
    /// Its links.
    pub links: Links,
}

/// Whether invitations can be created and used on any domain.
pub fn is_enabled(node: &NodeContext) -> bool {
    node.config().has_domain_with(|domain| domain.invitations)
}

/// Whether invitations to `domain` can be created and used.
pub fn is_enabled_on(node: &NodeContext, domain: &str) -> bool {
    node.config().settings_of(domain).invitations
}

/// Whether `creator` is the operator or an administrator.
fn has_authority(node: &NodeContext, creator: Option<&BareJid>) -> bool {
    creator.is_none_or(|creator| node.is_any_admin(creator))
}

/// Whether `creator` may give away the address `user`. A reserved one needs an administrator, and one that gives access to all domains
/// or to the console needs a server administrator.
fn may_give_away(node: &NodeContext, creator: Option<&BareJid>, user: &BareJid) -> bool {
    !is_reserved_address(node, user)
        || creator.is_none_or(|creator| {
            match privilege_of(node, user, &[]).is_some_and(Privilege::exceeds_domain) {
                true => node.is_admin(creator),
                false => node.is_admin_of(creator, user.domain().as_str()),
            }
        })
}

/// Whether the invitations of `creator` can create accounts.
pub fn may_create_accounts(node: &NodeContext, creator: Option<&BareJid>) -> bool {
    node.config().invitations.by_users || has_authority(node, creator)
}

/// Creates an invitation. The caller has checked that the creator may add members to the rooms of `team`.
///
/// # Errors
/// The name is taken, the creator has reached the limit, or the store does not answer.
pub async fn create(
    node: &NodeContext,
    draft: Draft,
    team: Option<InvitationTeam>,
) -> Result<Created, InvitationError> {
    let Draft { mut purpose, domain, creator, contact, user, groups, valid_for, key } = draft;
    if node.config().has_external_accounts(domain.as_str()) {
        if purpose == InvitationPurpose::Account {
            return Err(InvitationError::HasSource);
        }
        purpose = InvitationPurpose::Contact;
    }
    let has_authority = has_authority(node, creator.as_ref());
    if user.as_ref().is_some_and(|user| !may_give_away(node, creator.as_ref(), user)) {
        return Err(InvitationRefusal::NameTaken.into());
    }
    let token = Token::new(node.random().ok_or(InvitationError::Unavailable)?);
    let settings = node.config().invitations.clone();
    let created = node.now();
    let invitation = Invitation {
        hash: token.hash(),
        purpose,
        domain,
        creator,
        contact,
        user,
        groups,
        created,
        expires: created.after(valid_for.unwrap_or(DAY * settings.valid_days)),
        used_by: None,
    };
    if let Some(user) = &invitation.user
        && registration::is_retired(node, &invitation, user).await?
    {
        return Err(InvitationRefusal::NameTaken.into());
    }

    let limit = (!has_authority).then_some(settings.per_user);
    let creation = CreateInvitation { invitation: Box::new(invitation.clone()), limit };
    let mut rooms = Vec::new();
    if let Some(team) = team {
        rooms = team::identify_rooms(node, &team.rooms).await?;
        node.storage.run(CreateTeamInvitation { creation, team }).await??;
    } else {
        node.storage.run(creation).await??;
    }

    // The token has not been handed out yet, so these changes need not be atomic with the creation.
    let hash = invitation.hash;
    if !rooms.is_empty() {
        let ids = rooms.iter().map(|room| room.id).collect();
        node.storage.run(PinInvitationRooms { hash, rooms: ids }).await?;
    }
    let needs_binding = key.is_some() || !rooms.is_empty() || !invitation.groups.is_empty();
    if needs_binding && standing::is_supported(node) {
        let room_removals = rooms.iter().map(|room| room.last_removal).collect();
        node.storage.run(BindInvitation { hash, key, room_removals }).await?;
    }

    let links = Links::new(&node.config(), &invitation, &token);
    Ok(Created { invitation, links })
}

/// Returns an invitation that is open at `now`, with the purpose that the current configuration leaves it.
async fn find_open(
    node: &NodeContext,
    hash: InvitationHash,
    now: Timestamp,
) -> Result<Invitation, InvitationError> {
    if !is_enabled(node) {
        return Err(InvitationRefusal::Unknown.into());
    }
    let found = node.storage.ask(GetInvitation { hash }).await?;
    let is_usable = |domain: &str| node.serves(domain) && is_enabled_on(node, domain);
    let mut invitation =
        *found.filter(|found| is_usable(found.domain.as_str())).ok_or(InvitationRefusal::Unknown)?;
    invitation.check_open(now)?;
    if !may_create_accounts(node, invitation.creator.as_ref())
        || node.config().has_external_accounts(invitation.domain.as_str())
    {
        if invitation.purpose == InvitationPurpose::Account {
            return Err(InvitationRefusal::Unknown.into());
        }
        invitation.purpose = InvitationPurpose::Contact;
    }
    Ok(invitation)
}

/// §6.2: whether an invitation has reserved the name of `user`.
pub(super) async fn is_reserved(node: &NodeContext, user: &BareJid) -> Result<bool, StorageError> {
    if !is_enabled_on(node, user.domain().as_str()) {
        return Ok(false);
    }
    node.storage.ask(IsNameReserved { user: user.clone(), now: node.now() }).await
}

/// Deletes the invitations that have expired [`KEPT_AFTER_EXPIRY`] before `now`.
///
/// # Errors
/// The error of the store. The call can be repeated.
pub async fn delete_old(node: &NodeContext, now: Timestamp) -> Result<(), StorageError> {
    let mut after = None;
    loop {
        let page = node.storage.ask(ListInvitations { prefix: Vec::new(), after, limit: u64::MAX }).await?;
        for old in page.rows.iter().filter(|row| now.since(row.expires) >= KEPT_AFTER_EXPIRY) {
            node.storage.run(DeleteInvitation { hash: old.hash }).await?;
        }
        after = page.rows.last().map(|last| last.hash);
        if !page.more {
            break;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn invitations_are_deleted_a_month_after_they_expire() {
        let node = crate::testing::context();
        for days in std::iter::repeat_n(1, 150).chain([3]) {
            let draft = Draft {
                purpose: InvitationPurpose::Account,
                domain: BareJid::new("localhost").unwrap(),
                creator: None,
                contact: None,
                user: None,
                groups: Vec::new(),
                valid_for: Some(DAY * days),
                key: None,
            };
            create(&node, draft, None).await.unwrap();
        }
        for (days, left) in [(30, 151), (32, 1), (34, 0)] {
            delete_old(&node, node.now().after(DAY * days)).await.unwrap();
            let all = ListInvitations { prefix: Vec::new(), after: None, limit: u64::MAX };
            assert_eq!(node.storage.list(all).await.unwrap().len(), left, "after {days} days");
        }
    }
}
