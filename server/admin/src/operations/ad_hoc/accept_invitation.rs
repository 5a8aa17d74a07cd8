//! The ad-hoc command with which a user who already has an account accepts an invitation.

use althing_engine::auth::policy::{Ability, allows};
use althing_engine::core::command::{Call, Command, NextStep, NoteKind, Step};
use althing_engine::core::context::NodeContext;
use althing_modules::invitations::accept::{Acceptable, Accepted};
use althing_modules::invitations::{Offer, is_enabled_on};
use althing_proto::form::{Field, Form};
use althing_proto::jid::{BareJid, Jid};
use althing_proto::stanza::StanzaError;

const TITLE: &str = "Accepting an Invitation";

/// Asks for the link, and then for consent, because the user's presence becomes visible to others.
pub(super) struct AcceptInvitation;

impl Command for AcceptInvitation {
    fn node(&self) -> &'static str {
        "urn:althing:commands:invite-accept"
    }

    fn name(&self) -> &'static str {
        "Accept an Invitation"
    }

    fn may(&self, node: &NodeContext, asker: &Jid) -> bool {
        asker.node().is_some()
            && node.serves(asker.domain().as_str())
            && is_enabled_on(node, asker.domain().as_str())
            && allows(node, asker, Ability::Invite)
    }

    fn next(&self, call: Call) -> NextStep {
        Box::pin(next_step(call))
    }
}

async fn next_step(call: Call) -> Result<Step, StanzaError> {
    let Some(first) = call.answers.first() else {
        let link = Field::text("link").labelled("The invitation link").required();
        return Ok(Step::Ask { form: Form::ask(TITLE).with(link), last: false });
    };

    let invitation = Acceptable::find(&call.node, &first.text("link"), call.asker.to_bare()).await?;
    if call.answers.len() == 1 {
        return Ok(Step::ask(describe(&invitation.offer)));
    }

    let Accepted { rooms, problems } = invitation.accept(&call.node).await?;
    let rooms = Field::jids("rooms").labelled("Your rooms").all(rooms.into_iter().map(BareJid::into_inner));
    let mut step = Step::done_with(Form::result().titled("Invitation Accepted").with(rooms));
    for problem in problems {
        step = step.note(NoteKind::Warn, problem);
    }
    Ok(step)
}

/// The fields only inform: their submitted values are not read.
fn describe(offer: &Offer) -> Form {
    let mut form =
        Form::ask(TITLE).instruct("The contact and the members of the groups will see when you are online.");
    let fields = [
        Field::text("contact").labelled("Contact").all(offer.contact.clone().map(BareJid::into_inner)),
        Field::lines("groups").labelled("Groups").all(offer.group_names()),
        Field::lines("rooms").labelled("Rooms").all(offer.room_titles()),
    ];
    form.fields.extend(fields.into_iter().filter(|field| !field.values.is_empty()));
    form
}
