//! The ad-hoc command with which an administrator creates one link for a team, and becomes its members' contact.

use althing_engine::core::command::{Call, Command, NextStep, NoteKind, Step};
use althing_engine::core::context::NodeContext;
use althing_modules::commands::not_acceptable;
use althing_modules::groups::has_group;
use althing_modules::invitations::is_enabled_on;
use althing_modules::rooms::operator;
use althing_proto::form::{Answers, Field, FieldKind, Form};
use althing_proto::jid::{BareJid, Jid};
use althing_proto::stanza::StanzaError;
use althing_storage::GroupName;

use super::invitations::SharedLink;
use super::{caller, run};
use crate::operations::Error;
use crate::operations::groups::{CreateGroup, DeleteGroup};
use crate::operations::invitations::CreateInvitation;

/// Maximum number of rooms that the form offers.
const MAX_OFFERED_ROOMS: usize = 100;

pub(super) struct InviteTeam;

impl Command for InviteTeam {
    fn node(&self) -> &'static str {
        "urn:althing:commands:invite-team"
    }

    fn name(&self) -> &'static str {
        "Invite a Team"
    }

    fn may(&self, node: &NodeContext, asker: &Jid) -> bool {
        let domain = asker.domain().as_str();
        node.is_any_admin(asker)
            && is_enabled_on(node, domain)
            && !node.config().has_external_accounts(domain)
    }

    fn next(&self, mut call: Call) -> NextStep {
        Box::pin(async move {
            call.need_admin_of(call.domain.as_str())?;
            match call.answers.pop() {
                None => ask(&call).await,
                Some(answers) => invite(&call, &answers).await,
            }
        })
    }
}

async fn ask(call: &Call) -> Result<Step, StanzaError> {
    let group = Field::text("group").labelled("Team name (optional)").described(
        "The members of this shared group are each other's contacts. It is created if it is missing.",
    );
    let mut form = Form::ask("Inviting a Team")
        .with(Field::text("max_uses").labelled("Number of people").required())
        .with(group);

    let rooms = rooms_field(call).await?;
    if !rooms.options.is_empty() {
        form = form.with(rooms);
    }
    Ok(Step::ask(form))
}

/// Offers the persistent rooms of which the administrator is a member.
async fn rooms_field(call: &Call) -> Result<Field, Error> {
    let mut field = Field::new(FieldKind::ListMulti, "rooms").labelled("Rooms");
    let service = call.node.config().rooms_service(call.domain.as_str());
    let Some(Ok(service)) = service.as_deref().map(BareJid::new) else { return Ok(field) };

    let member = call.asker.to_bare();
    let page = operator::list_service(&call.node, Some(&member), &service, MAX_OFFERED_ROOMS).await?;
    if page.next.is_some() {
        field = field.described("The list is truncated. The console accepts the address of any room.");
    }
    for room in page.rooms.iter().filter(|room| room.persistent) {
        let label = if room.name.is_empty() { &room.room } else { &room.name };
        field = field.option(Some(label.as_str()), room.room.as_str());
    }
    Ok(field)
}

async fn invite(call: &Call, answers: &Answers) -> Result<Step, StanzaError> {
    let max_uses: u32 = answers
        .text("max_uses")
        .trim()
        .parse()
        .map_err(|_| not_acceptable("the number of people must be a whole number"))?;

    let name = answers.text("group").trim().to_owned();
    let mut groups = Vec::new();
    let mut new_group = None;
    if !name.is_empty() {
        new_group = provide_group(call, &name).await?;
        groups.push(name.clone());
    }

    let input = CreateInvitation {
        domain: Some(call.domain.as_str().to_owned()),
        contact: Some(call.asker.to_bare().into_inner()),
        groups,
        rooms: answers.all("rooms").to_vec(),
        max_uses: Some(max_uses),
        ..CreateInvitation::default()
    };
    let new = match run(call, input).await {
        Ok(new) => new,
        Err(refusal) => {
            if let Some(group) = new_group {
                remove_unused(call, group).await;
            }
            return Err(refusal.into());
        }
    };

    let link = SharedLink { page: new.url, uri: Some(new.uri), expires: new.invitation.expires };
    let mut step = link.into_step("Invitation");
    if new_group.is_some() {
        step = step.note(NoteKind::Info, format!("the shared group {name} was created"));
    }
    Ok(step)
}

/// Creates the shared group unless the invitation would find it. For a new group, returns the operation that undoes this.
async fn provide_group(call: &Call, name: &str) -> Result<Option<DeleteGroup>, Error> {
    let domain = call.domain.as_str();
    let own = GroupName { domain: Some(domain), name }.key();
    if has_group(&call.node, &own).await? {
        return Ok(None);
    }

    // As with `althing group create`, the group is server-wide, if the administrator may use such groups.
    let caller = caller(call);
    let has_all_domains = call.node.config().xmpp.domains.iter().all(|domain| caller.has_domain(domain));
    let domain = if has_all_domains { None } else { Some(domain.to_owned()) };
    let created = run(call, CreateGroup { group: name.to_owned(), domain: domain.clone() }).await?;
    Ok(created.changed.then(|| DeleteGroup { group: name.to_owned(), domain }))
}

/// Deletes the group of a refused invitation. A failure is only logged, because the administrator needs the reason for the refusal.
async fn remove_unused(call: &Call, deletion: DeleteGroup) {
    let roster_group = deletion.group.clone();
    if let Err(error) = run(call, deletion).await {
        tracing::warn!(roster_group, %error, "cannot delete the empty group of a refused invitation: run `althing group delete`");
    }
}
