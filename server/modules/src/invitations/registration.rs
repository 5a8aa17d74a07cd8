//! XEP-0445: Pre-Authenticated In-Band Registration. Creates the account of an invitee, for a client or for the web form.

use std::net::IpAddr;
use std::sync::Arc;

use althing_base::metrics::Registration;
use althing_cluster::boxed;
use althing_engine::auth::deleted_names::{self, Applicant};
use althing_engine::auth::policy::{Ability, allows};
use althing_engine::auth::{CreateError, derive_with_salt};
use althing_engine::core::context::NodeContext;
use althing_engine::routing;
use althing_engine::routing::filters::plugins::{Action, Decision, decide};
use althing_proto::jid::{BareJid, DomainRef};
use althing_proto::ns;
use althing_proto::sasl::{Credentials, Secret};
use althing_proto::stanza::{StanzaCondition, StanzaError};
use althing_proto::time::Timestamp;
use althing_proto::xml::Element;
use althing_storage::{
    Account, GetAccount, Invitation, InvitationHash, InvitationPurpose, InvitationRefusal,
    RegisterDisabledInvitee, RegisterInvitee, ResetLink, StorageError,
};

use super::{InvitationError, Token, find_open, id_of, is_reserved, may_give_away, reset, standing, team};
use crate::register::account_limit::{AccountLimitError, domain_is_full, permit_account};
use crate::reserved::is_reserved_address;
use crate::roster::changed_effects;
use crate::vcard;

/// A token that a client has presented, and that was open then.
#[derive(Debug, Clone, Copy)]
pub struct Preauth {
    pub(super) hash: InvitationHash,
    pub(super) presented: Timestamp,
    /// Whether it resets a password, and creates no account.
    pub(crate) is_reset: bool,
    /// The salt of the new password, if it has to identify a [form](super::form). Otherwise it is random.
    pub(super) salt: Option<[u8; 16]>,
}

/// What an open token permits.
pub(super) enum Permit {
    Invitation(Box<Invitation>),
    Reset(ResetLink),
}

impl Permit {
    pub(super) fn domain(&self) -> &str {
        match self {
            Permit::Invitation(invitation) => invitation.domain.as_str(),
            Permit::Reset(link) => link.user.domain().as_str(),
        }
    }

    /// Whether its holder chooses a password, for a new account or an existing one.
    pub(super) fn sets_password(&self) -> bool {
        match self {
            Permit::Invitation(invitation) => invitation.purpose != InvitationPurpose::Contact,
            Permit::Reset(_) => true,
        }
    }
}

/// Finds the open invitation or reset link that has `token`. This does not use it.
pub(super) async fn find_permit(
    node: &NodeContext,
    token: &Token,
) -> Result<(Permit, Preauth), InvitationError> {
    let hash = token.hash();
    let presented = node.now();
    let permit = match find_open(node, hash, presented).await {
        Err(InvitationError::Refused(InvitationRefusal::Unknown)) => {
            Permit::Reset(reset::find_open(node, hash, presented).await?)
        }
        found => Permit::Invitation(Box::new(found?)),
    };
    if !node.serves(permit.domain()) {
        return Err(InvitationRefusal::Unknown.into());
    }
    let is_reset = matches!(permit, Permit::Reset(_));
    Ok((permit, Preauth { hash, presented, is_reset, salt: None }))
}

/// §4: checks that `token` permits a registration on `domain`.
pub(crate) async fn present(
    node: &NodeContext,
    token: &str,
    domain: &DomainRef,
) -> Result<Preauth, InvitationError> {
    let token = Token::parse(token).ok_or(InvitationRefusal::Unknown)?;
    let (permit, preauth) = find_permit(node, &token).await?;
    if !permit.sets_password() || permit.domain() != domain.as_str() {
        return Err(InvitationRefusal::Unsuitable.into());
    }
    Ok(preauth)
}

/// Creates the account `user` or resets its password, and uses the token if this succeeds. Returns the decision of the plug-ins,
/// or a refusal if the domain is full. After a refusal, nothing has changed.
pub(crate) async fn register(
    node: &Arc<NodeContext>,
    preauth: Preauth,
    user: &BareJid,
    password: Secret,
    display_name: Option<String>,
    peer: IpAddr,
) -> Result<Decision, InvitationError> {
    let Preauth { hash, presented, is_reset, salt } = preauth;
    if is_reset {
        return reset::set_password(node, preauth, user, password, peer).await.map(|()| Decision::Allow);
    }

    let invitation = find_open(node, hash, presented).await?;
    invitation.check_account(user, presented)?;
    // Before the expensive part, so that one invitation cannot make the server derive keys again and again.
    if is_taken(node, &invitation, user).await? {
        return Err(InvitationRefusal::NameTaken.into());
    }
    let rooms = team::rooms_of(node, &invitation).await?;

    let action = Action::Register { user: user.clone(), address: peer, is_invited: true };
    let decision = Box::pin(decide(node, action)).await;
    if matches!(decision, Decision::Refuse(_)) {
        return Ok(decision);
    }
    let permit = match Box::pin(permit_account(node, user)).await {
        Ok(permit) => permit,
        Err(AccountLimitError::Reached(_)) => return Ok(Decision::Refuse(domain_is_full())),
        Err(AccountLimitError::Storage(error)) => return Err(error.into()),
    };

    let is_disabled = matches!(decision, Decision::AllowDisabled);
    let account = Account { credentials: derive_keys(node, password, salt).await?, created: node.now() };
    let change =
        RegisterInvitee { hash, presented, user: user.clone(), account, limits: node.roster_limits() };

    let node = Arc::clone(node);
    // The task continues if a browser closes its connection.
    let task = boxed::spawn(async move {
        let user = change.user.clone();
        let result = commit(&node, change, &invitation, display_name.as_deref(), peer, is_disabled).await;
        drop(permit);
        if result.is_ok() {
            team::join_rooms(&node, &user, &rooms).await;
        }
        result
    });
    task.await.unwrap_or(Err(InvitationError::Unavailable)).map(|()| decision)
}

pub(super) async fn derive_keys(
    node: &Arc<NodeContext>,
    password: Secret,
    salt: Option<[u8; 16]>,
) -> Result<Credentials, InvitationError> {
    let salt = salt.or_else(|| node.random()).ok_or(InvitationError::Unavailable)?;
    derive_with_salt(node, password, salt).await.map_err(|error| match error {
        CreateError::Password(error) => InvitationError::Password(error),
        _ => InvitationError::Unavailable,
    })
}

/// Whether the invitee cannot have this name. A reserved address needs an invitation that an operator or administrator has
/// created for it.
async fn is_taken(
    node: &NodeContext,
    invitation: &Invitation,
    user: &BareJid,
) -> Result<bool, InvitationError> {
    let is_prescribed = invitation.user.is_some();
    let may_be_reserved = is_prescribed && may_give_away(node, invitation.creator.as_ref(), user);
    Ok(!allows(node, user, Ability::CreateByName)
        || (is_reserved_address(node, user) && !may_be_reserved)
        || node.storage.ask(GetAccount { user: user.clone() }).await?.is_some()
        || is_retired(node, invitation, user).await?
        || (!is_prescribed && is_reserved(node, user).await?))
}

/// Whether `user` is the name of a deleted account, which `invitation` cannot pass on. That needs an operator or administrator who has
/// put the name into the invitation after the deletion.
pub(super) async fn is_retired(
    node: &NodeContext,
    invitation: &Invitation,
    user: &BareJid,
) -> Result<bool, StorageError> {
    let may_assign =
        invitation.creator.as_ref().is_none_or(|creator| node.is_admin_of(creator, user.domain().as_str()));
    let applicant = if may_assign && invitation.user.is_some() {
        Applicant::Assigned(invitation.created)
    } else {
        Applicant::Anyone
    };
    deleted_names::is_retired(node, user, applicant).await
}

/// Stores the account, notifies the inviter (XEP-0401 §5.5), and adds the user to the groups.
async fn commit(
    node: &Arc<NodeContext>,
    change: RegisterInvitee,
    invitation: &Invitation,
    display_name: Option<&str>,
    peer: IpAddr,
    is_disabled: bool,
) -> Result<(), InvitationError> {
    let user = change.user.clone();
    let changed = match is_disabled {
        true => node.storage.run(RegisterDisabledInvitee(change)).await??,
        false => node.storage.run(change).await??,
    };
    tracing::info!(jid = %user, %peer, invitation = id_of(&invitation.hash), "account registered by invitation");

    // Clients read the name as soon as they learn of a new contact.
    if let Some(name) = display_name {
        store_name(node, &user, name).await;
    }
    match (&invitation.contact, changed) {
        (Some(contact), Some(changed)) => {
            routing::drive(node, changed_effects(contact, &user, &changed)).await
        }
        (Some(contact), None) => {
            tracing::warn!(
                jid = %contact,
                "invitee not added to the inviter's roster, which is full: limits.roster_items"
            )
        }
        (None, _) => {}
    }

    for roster_group in &invitation.groups {
        // The account exists, so the registration has succeeded. `althing group add` completes the rest.
        if let Err(error) = Box::pin(standing::join_group(node, invitation, roster_group, &user)).await {
            tracing::warn!(
                jid = %user,
                roster_group,
                %error,
                "cannot add an invitee to a group: run `althing group add`"
            );
        }
    }
    Ok(())
}

async fn store_name(node: &Arc<NodeContext>, user: &BareJid, name: &str) {
    let add_name = |card: &mut Element| {
        for field in ["FN", "NICKNAME"] {
            card.append_child(Element::builder(field, ns::VCARD).append(name).build());
        }
    };
    if let Err(error) = Box::pin(vcard::edit(node, user, add_name)).await {
        tracing::warn!(jid = %user, %error, "cannot store an invitee's name: the user can set it in their profile");
    }
}

/// The value of `althing_registrations_total` for a failed attempt.
pub(crate) fn counted_as(error: &InvitationError) -> Registration {
    match error {
        InvitationError::Refused(InvitationRefusal::NameTaken) => Registration::Conflict,
        _ => Registration::Refused,
    }
}

/// The answer to a client. A failure of the server is only logged.
pub fn stanza_error(error: &InvitationError) -> StanzaError {
    use InvitationRefusal::{Expired, NameTaken, OtherName, RosterFull, TooMany, Unknown, Unsuitable, Used};

    let condition = match error {
        InvitationError::Refused(Unknown | Expired | Used | Unsuitable) => StanzaCondition::ItemNotFound,
        InvitationError::Refused(NameTaken) => StanzaCondition::Conflict,
        InvitationError::Refused(TooMany | RosterFull) => StanzaCondition::ResourceConstraint,
        InvitationError::Refused(OtherName) | InvitationError::Password(_) => StanzaCondition::NotAcceptable,
        InvitationError::HasSource => StanzaCondition::NotAllowed,
        InvitationError::Storage(_) | InvitationError::Unavailable => {
            tracing::warn!(%error, "cannot process an invitation: the client is asked to try again later");
            return StanzaError::new(StanzaCondition::InternalServerError, "try again later");
        }
    };
    StanzaError::new(condition, error.to_string())
}
