//! The ad-hoc commands with which users invite (XEP-0401 §5.1, §5.4).

use althing_engine::auth::policy::{Ability, allows};
use althing_engine::core::command::{Call, Command, NextStep, Step};
use althing_engine::core::context::NodeContext;
use althing_modules::invitations::{
    Created, Draft, create, id_of, is_enabled_on, may_create_accounts, stanza_error,
};
use althing_modules::new_address;
use althing_proto::form::{Field, Form};
use althing_proto::jid::{BareJid, Jid};
use althing_proto::stanza::{StanzaCondition, StanzaError};
use althing_storage::InvitationPurpose;

use crate::operations::Operation;
use crate::operations::invitations::CreateInvitation;

/// §5.1: invites a contact, who can also create an account if the configuration permits it.
pub(super) struct Invite;

impl Command for Invite {
    fn node(&self) -> &'static str {
        "urn:xmpp:invite#invite"
    }

    fn name(&self) -> &'static str {
        "Invite a Contact"
    }

    fn may(&self, node: &NodeContext, asker: &Jid) -> bool {
        is_enabled_on(node, asker.domain().as_str())
            && asker.node().is_some()
            && node.serves(asker.domain().as_str())
            && allows(node, asker, Ability::Invite)
            && (node.config().invitations.per_user > 0 || node.is_any_admin(asker))
    }

    fn next(&self, call: Call) -> NextStep {
        let purpose = match may_create_accounts(&call.node, Some(&call.asker.to_bare())) {
            true => InvitationPurpose::ContactOrAccount,
            false => InvitationPurpose::Contact,
        };
        Box::pin(async move { invite(&call, draft(&call.asker, purpose)).await })
    }
}

/// §5.4: invites somebody to create an account.
pub(super) struct CreateAccount;

impl Command for CreateAccount {
    fn node(&self) -> &'static str {
        "urn:xmpp:invite#create-account"
    }

    fn name(&self) -> &'static str {
        "Invite a New User"
    }

    fn may(&self, node: &NodeContext, asker: &Jid) -> bool {
        Invite.may(node, asker) && may_create_accounts(node, Some(&asker.to_bare()))
    }

    fn next(&self, mut call: Call) -> NextStep {
        let Some(answers) = call.answers.pop() else {
            let form = Form::ask("Inviting a New User")
                .with(Field::text("username").labelled("User name (leave it empty to let the person choose)"))
                .with(Field::flag("roster-subscription", true).labelled("Add the person to my contacts"));
            return Step::ask(form).ready();
        };
        Box::pin(async move {
            let mut draft = draft(&call.asker, InvitationPurpose::Account);
            // The administrators of the server manage all domains.
            if call.node.is_admin(&call.asker) {
                draft.domain = BareJid::from_parts(None, &call.domain);
            }
            draft.user = answers
                .get("username")
                .map(|name| new_address(name, draft.domain.domain()))
                .transpose()
                .map_err(|text| StanzaError::new(StanzaCondition::JidMalformed, text))?;
            if answers.has("roster-subscription") && !answers.flag("roster-subscription") {
                draft.contact = None;
            }
            invite(&call, draft).await
        })
    }
}

/// An invitation to the domain of `asker`, who becomes a contact.
fn draft(asker: &Jid, purpose: InvitationPurpose) -> Draft {
    Draft {
        purpose,
        domain: BareJid::from_parts(None, asker.domain()),
        creator: Some(asker.to_bare()),
        contact: Some(asker.to_bare()),
        user: None,
        groups: Vec::new(),
        valid_for: None,
        key: None,
    }
}

async fn invite(call: &Call, draft: Draft) -> Result<Step, StanzaError> {
    let target = draft.user.as_ref().unwrap_or(&draft.domain).clone();
    let is_admin = call.node.is_any_admin(&call.asker);
    super::audited(call, is_admin, CreateInvitation::SPEC.name, target.as_str(), issue(&call.node, draft))
        .await
}

async fn issue(node: &NodeContext, draft: Draft) -> Result<Step, StanzaError> {
    if !is_enabled_on(node, draft.domain.as_str()) {
        let text = format!("invitations are off for {}", draft.domain);
        return Err(StanzaError::new(StanzaCondition::NotAllowed, text));
    }
    let Created { invitation, links } =
        create(node, draft, None).await.map_err(|error| stanza_error(&error))?;
    let jid = invitation.creator.as_ref().map(|creator| creator.as_str());
    tracing::info!(jid, invitation = id_of(&invitation.hash), "invitation created by a user");
    let link =
        SharedLink { page: links.page, uri: Some(links.uri), expires: invitation.expires.to_xep0082() };
    Ok(link.into_step("Invitation"))
}

/// A new invitation or password reset link.
pub(super) struct SharedLink {
    pub(super) page: Option<String>,
    pub(super) uri: Option<String>,
    pub(super) expires: String,
}

impl SharedLink {
    /// §5.1: the result of a command that has created it.
    pub(super) fn into_step(self, title: &str) -> Step {
        let mut form = Form::result().typed("urn:xmpp:invite#invitation").titled(title);
        if let Some(page) = self.page {
            form = form.with(Field::text("landing-url").labelled("Link to share").value(page));
        }
        if let Some(uri) = self.uri {
            form = form.with(Field::text("uri").labelled("Link for XMPP clients").value(uri));
        }
        Step::done_with(form.with(Field::text("expire").labelled("Valid until").value(self.expires)))
    }
}
