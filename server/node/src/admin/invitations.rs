//! Creates, lists and revokes invitations for an operator.

use std::time::Duration;

use anyhow::{Context, bail, ensure};
use serde::{Deserialize, Serialize};

use althing_engine::auth::anonymous::is_anonymous;
use althing_engine::core::context::NodeContext;
use althing_modules::groups::{GroupError, has_group};
use althing_modules::invitations::{Created, Draft, ID_BYTES, InvitationError, create, id_of};
use althing_modules::new_address;
use althing_proto::jid::BareJid;
use althing_storage::{
    DeleteInvitation, GetAccountStatus, Invitation, InvitationHash, InvitationPurpose, InvitationRefusal,
    ListInvitations,
};

use super::backend::{account_address, served_domain};

/// The longest time for which an invitation can be valid, in seconds.
const MAX_VALID_S: u64 = 365 * 24 * 60 * 60;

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

/// A new invitation with its links.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewInvitation {
    /// The URL of its page, if browsers can reach the server.
    pub url: Option<String>,
    /// Its `xmpp:` URI.
    pub uri: String,
    /// The other properties.
    #[serde(flatten)]
    pub invitation: ListedInvitation,
}

/// An invitation without its links.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedInvitation {
    /// Its name in lists and logs.
    pub id: String,
    /// `open`, `used` or `expired`.
    pub state: String,
    /// Whether it is meant to create an account, and not only a contact.
    pub creates_account: bool,
    /// The domain of the new account.
    pub domain: String,
    /// The address of the new account, unless the invitee chooses it.
    pub user: Option<String>,
    /// The user who has created it; `None` for the operator.
    pub creator: Option<String>,
    /// The user whose contact the invitee becomes.
    pub contact: Option<String>,
    /// The shared roster groups of the new account.
    pub groups: Vec<String>,
    /// The time of creation (XEP-0082).
    pub created: String,
    /// The time at which it expires (XEP-0082).
    pub expires: String,
    /// The user who has used it.
    pub used_by: Option<String>,
}

/// Performs a request.
pub(super) async fn perform(
    node: &NodeContext,
    request: InvitationRequest,
) -> anyhow::Result<InvitationAnswer> {
    ensure!(node.storage.has_invitations(), "invitations begin when all nodes run this release");
    match request {
        InvitationRequest::Create(options) => invite(node, options).await.map(InvitationAnswer::Created),
        InvitationRequest::List { after } => {
            let page =
                node.storage.ask(ListInvitations { prefix: Vec::new(), after, limit: u64::MAX }).await?;
            let next = page.rows.last().map(|last| last.hash).filter(|_| page.more);
            let invitations = page.rows.into_iter().map(|invitation| listed(node, invitation)).collect();
            Ok(InvitationAnswer::Page { invitations, next })
        }
        InvitationRequest::Revoke { id } => revoke(node, &id).await.map(InvitationAnswer::Revoked),
    }
}

async fn invite(node: &NodeContext, options: InvitationOptions) -> anyhow::Result<NewInvitation> {
    ensure!(
        node.config().invitations.enabled,
        "invitations are off: set enabled = true in the section [invitations], and run `althing reload`"
    );
    let draft = draft(&node.config().xmpp.domains, options)?;
    if let Some(contact) = &draft.contact {
        let standing = node.storage.ask(GetAccountStatus { user: contact.clone() }).await?;
        let standing = standing.with_context(|| format!("{contact} has no account"))?;
        ensure!(standing.disabled.is_none(), "the account {contact} is disabled");
    }
    for group in &draft.groups {
        ensure!(has_group(node, group).await?, GroupError::NoGroup(group.clone()));
    }
    let user = draft.user.clone();
    let Created { invitation, links } = match (create(node, draft).await, user) {
        (Err(InvitationError::Refused(InvitationRefusal::NameTaken)), Some(user)) => {
            bail!("{user} has an account or an open invitation; see `althing invite list`")
        }
        (created, _) => created?,
    };
    let jid = invitation.user.as_ref().map(|user| user.as_str());
    tracing::info!(jid, invitation = id_of(&invitation.hash), "invitation created by an operator");
    Ok(NewInvitation { url: links.page, uri: links.uri, invitation: listed(node, invitation) })
}

/// Checks the options against the domains of the server.
fn draft(domains: &[String], options: InvitationOptions) -> anyhow::Result<Draft> {
    let InvitationOptions { user, domain, contact, groups, valid_s } = options;
    ensure!(
        valid_s.is_none_or(|seconds| (1..=MAX_VALID_S).contains(&seconds)),
        "--valid-for is from 1s to 365d"
    );
    let contact = contact.map(|contact| account_address(&contact, domains)).transpose()?;
    let (name, of_user) = match user.as_deref().and_then(|user| user.split_once('@')) {
        Some((name, domain)) => (Some(name), Some(domain)),
        None => (user.as_deref(), None),
    };
    ensure!(of_user.is_none() || domain.is_none(), "--user has a domain, so --domain cannot be used");
    let of_contact = contact.as_ref().map(|contact| contact.domain().as_str());
    let domain = of_user.or(domain.as_deref()).or(of_contact).or(domains.first().map(String::as_str));
    let domain = served_domain(domain.unwrap_or_default(), domains)?;
    let user =
        name.map(|name| new_address(name, &domain).map_err(|text| anyhow::anyhow!("\"{name}\": {text}")));
    let user = user.transpose()?;
    ensure!(!user.as_ref().is_some_and(is_anonymous), "this name is reserved for logins without an account");
    Ok(Draft {
        purpose: InvitationPurpose::Account,
        domain: BareJid::from_parts(None, &domain),
        creator: None,
        contact,
        user,
        groups,
        valid_for: valid_s.map(Duration::from_secs),
    })
}

async fn revoke(node: &NodeContext, id: &str) -> anyhow::Result<ListedInvitation> {
    let unknown = "there is no such invitation; `althing invite list` shows the ids";
    let number = u64::from_str_radix(id, 16).ok().filter(|_| id.len() == 2 * ID_BYTES).context(unknown)?;
    let prefix = number.to_be_bytes().into_iter().skip(size_of::<u64>() - ID_BYTES).collect();
    let found = node.storage.list(ListInvitations { prefix, after: None, limit: 1 }).await?;
    let invitation = found.into_iter().next().context(unknown)?;
    if let Some(user) = &invitation.used_by {
        bail!("the invitation was already used by {user}");
    }
    ensure!(node.storage.run(DeleteInvitation { hash: invitation.hash }).await?, unknown);
    tracing::info!(invitation = id_of(&invitation.hash), "invitation revoked by an operator");
    Ok(listed(node, invitation))
}

fn listed(node: &NodeContext, invitation: Invitation) -> ListedInvitation {
    let state = match invitation.check_open(node.now()) {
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
        groups,
        created: created.to_xep0082(),
        expires: expires.to_xep0082(),
        used_by: used_by.map(BareJid::into_inner),
    }
}
