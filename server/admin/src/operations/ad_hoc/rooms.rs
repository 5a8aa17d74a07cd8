//! Ad-hoc commands (XEP-0050) by which administrators list, inspect, configure and destroy rooms, and change affiliations.

use althing_engine::core::command::{
    Call, Command, ForDomainAdmins, NextStep, NoteKind, SimpleCommand, Step,
};
use althing_modules::commands::{max_answer_bytes, size_of};
use althing_modules::rooms::operator::{
    self, Change, Options, PASSWORD_OPTION, PREFIX, RoomError, RoomOption, RoomPage,
};
use althing_proto::form::{Answers, Field, FieldKind, Form};
use althing_proto::jid::{BareJid, Jid};
use althing_proto::muc::Affiliation;
use althing_proto::stanza::{StanzaCondition, StanzaError};

use super::caller;
use crate::operations::rooms;

/// The commands, in the order in which they are listed.
pub(super) const COMMANDS: &[&dyn Command] = &[
    &ForDomainAdmins(SimpleCommand {
        node: "urn:althing:commands:room-list",
        name: "List Rooms",
        form: Some(list_form),
        act: list,
    }),
    &ForDomainAdmins(SimpleCommand {
        node: "urn:althing:commands:room-show",
        name: "Show Room",
        form: Some(show_form),
        act: show,
    }),
    &ForDomainAdmins(Configure),
    &ForDomainAdmins(SimpleCommand {
        node: "urn:althing:commands:room-affiliate",
        name: "Change Room Affiliation",
        form: Some(affiliate_form),
        act: affiliate,
    }),
    &ForDomainAdmins(SimpleCommand {
        node: "urn:althing:commands:room-destroy",
        name: "Destroy Room",
        form: Some(destroy_form),
        act: destroy,
    }),
];

/// The room that a command is about.
struct ChosenRoom {
    jid: BareJid,
    options: Options,
}

impl ChosenRoom {
    /// A form that asks for the room.
    fn form(title: &str) -> Form {
        Form::ask(title).with(Field::jid("room").labelled("Address of the room").required())
    }

    /// Reads the room that the answers to this form name.
    async fn load(call: &Call, answers: &Answers) -> Result<Self, StanzaError> {
        let jid = address(answers, "room").ok_or(StanzaCondition::BadRequest)?;
        call.need_admin_of(jid.domain().as_str())?;
        let options = operator::overview(&call.node, &jid).await.map_err(stanza_error)?.options;
        Ok(ChosenRoom { jid, options })
    }

    async fn change(&self, call: &Call, change: Change) -> Result<Step, StanzaError> {
        rooms::change(&call.node, &caller(call), &self.jid, &change).await.map_err(stanza_error)?;
        Ok(Step::done().note(NoteKind::Info, format!("{}: {}", self.jid, change.result())))
    }
}

fn address(answers: &Answers, var: &str) -> Option<BareJid> {
    answers.jids(var).pop().map(Jid::into_bare)
}

fn reason_field() -> Field {
    Field::text("reason").labelled("Reason, which the occupants see")
}

fn stanza_error(error: RoomError) -> StanzaError {
    let condition = match error {
        RoomError::NoRoom(_) => StanzaCondition::ItemNotFound,
        RoomError::Damaged(_) | RoomError::Storage(_) => StanzaCondition::InternalServerError,
        _ => StanzaCondition::NotAcceptable,
    };
    StanzaError::new(condition, error.to_string())
}

/// A field with as many of the lines as fit into about `max_bytes`, and at least the first. More clients show lines than tables.
fn lines(var: &str, label: &str, lines: impl Iterator<Item = String>, max_bytes: usize) -> Field {
    let mut bytes = 0;
    let fitting = lines.map(|line| line.replace(['\r', '\n'], " ")).take_while(|line| {
        let has_space = bytes < max_bytes;
        bytes += size_of(&Form::result().with(Field::fixed(line)).to_element());
        has_space
    });
    Field::lines(var).labelled(label).all(fitting)
}

fn list_form() -> Form {
    Form::ask("List Rooms").with(Field::jid("after").labelled("Start after this room (optional)"))
}

/// A page of the rooms that the asker administers.
async fn list_page(call: &Call, after: Option<BareJid>) -> Result<RoomPage, StanzaError> {
    if call.node.is_admin(&call.asker) {
        return operator::list(&call.node, after).await.map_err(stanza_error);
    }
    let service = call.node.config().rooms_service(call.domain.as_str());
    let after = after.or_else(|| BareJid::new(&service?).ok()).ok_or(StanzaCondition::ItemNotFound)?;
    call.need_admin_of(after.domain().as_str())?;
    operator::list_service(&call.node, None, &after, usize::MAX).await.map_err(stanza_error)
}

fn list(call: Call, answers: Answers) -> NextStep {
    Box::pin(async move {
        let page = list_page(&call, address(&answers, "after")).await?;
        let rooms = page.rooms.iter().map(|room| {
            format!("{} (occupants: {}) {}", room.room, room.occupants, room.name).trim_end().to_owned()
        });
        let field = lines("rooms", "Rooms", rooms, max_answer_bytes(&call.node));
        let next = match field.values.len() {
            shown if shown == page.rooms.len() => page.next.as_ref().map(ToString::to_string),
            shown => page.rooms.get(shown.saturating_sub(1)).map(|last| last.room.clone()),
        };
        let mut form = Form::result().with(field);
        // A field, because some clients show no notes beside a form.
        form.fields
            .extend(next.map(|room| Field::jid("after").labelled("More rooms follow after").value(room)));
        Ok(Step::done_with(form))
    })
}

fn show_form() -> Form {
    ChosenRoom::form("Show Room")
}

fn show(call: Call, answers: Answers) -> NextStep {
    Box::pin(async move {
        let room = ChosenRoom::load(&call, &answers).await?;
        let details = operator::inspect(&call.node, &room.jid).await.map_err(stanza_error)?;

        let options = details.options.iter().map(|option| format!("{}={}", option.name, option.value));
        let members = details.affiliations.iter();
        let members = members.map(|member| format!("{} ({})", member.user, member.affiliation.name()));
        let occupants = details.occupants.iter().map(|occupant| {
            format!("{} ({}) {}", occupant.nick, occupant.role.name(), occupant.clients.join(", "))
        });

        let max_bytes = max_answer_bytes(&call.node) / 3;
        let members = lines("affiliations", "Affiliations", members, max_bytes);
        let occupants = lines("occupants", "Occupants", occupants, max_bytes);
        let is_shortened = members.values.len() < details.affiliations.len()
            || occupants.values.len() < details.occupants.len();

        let form = Form::result()
            .titled(room.jid.as_str())
            .with(Field::text("node").labelled("Node").value(&details.summary.node))
            .with(Field::text("subject").labelled("Subject").value(&details.subject))
            .with(Field::text("messages").labelled("Messages").value(details.summary.messages.to_string()))
            .with(lines("options", "Options", options, max_bytes))
            .with(members)
            .with(occupants);
        Ok(match is_shortened {
            true => Step::done_with(
                form.instruct("The lists are truncated: `althing room show` prints them in full."),
            ),
            false => Step::done_with(form),
        })
    })
}

/// Asks for a room, and then with its configuration form.
struct Configure;

impl Command for Configure {
    fn node(&self) -> &'static str {
        "urn:althing:commands:room-configure"
    }

    fn name(&self) -> &'static str {
        "Configure Room"
    }

    fn next(&self, call: Call) -> NextStep {
        let title = self.name();
        Box::pin(async move {
            let Some(choice) = call.answers.first() else {
                return Ok(Step::Ask { form: ChosenRoom::form(title), last: false });
            };
            let room = ChosenRoom::load(&call, choice).await?;
            let form = without_password(room.options.form()).titled(room.jid.as_str());
            match call.answers.get(1) {
                None => Ok(Step::ask(form)),
                Some(answers) => room.change(&call, Change::Configure(submitted(&form, answers))).await,
            }
        })
    }
}

fn without_password(mut form: Form) -> Form {
    for field in form.fields.iter_mut().filter(|field| field.kind == Some(FieldKind::TextPrivate)) {
        field.values.clear();
        field.label = Some("New password (optional)".to_owned());
    }
    form
}

/// The options in the answers to a configuration form. An empty password leaves the current one.
fn submitted(form: &Form, answers: &Answers) -> Vec<RoomOption> {
    let vars = form.fields.iter().filter_map(|field| field.var.as_deref()).filter(|var| answers.has(var));
    let options = vars.filter_map(|var| {
        Some(RoomOption { name: var.strip_prefix(PREFIX)?.to_owned(), value: answers.all(var).join(",") })
    });
    options.filter(|option| option.name != PASSWORD_OPTION || !option.value.is_empty()).collect()
}

fn affiliate_form() -> Form {
    let affiliations = Field::list("affiliation")
        .option(Some("Owner"), Affiliation::Owner.name())
        .option(Some("Admin"), Affiliation::Admin.name())
        .option(Some("Member"), Affiliation::Member.name())
        .option(Some("None"), Affiliation::None.name())
        .option(Some("Banned"), Affiliation::Outcast.name());
    ChosenRoom::form("Change Room Affiliation")
        .with(Field::jid("user").labelled("User, or a domain to ban").required())
        .with(affiliations.labelled("Affiliation").required())
        .with(reason_field())
}

fn affiliate(call: Call, answers: Answers) -> NextStep {
    Box::pin(async move {
        let affiliation = answers.get("affiliation").and_then(Affiliation::from_name);
        let change = Change::Affiliate {
            user: address(&answers, "user").ok_or(StanzaCondition::BadRequest)?,
            affiliation: affiliation.ok_or(StanzaCondition::BadRequest)?,
            reason: answers.get("reason").map(str::to_owned),
        };
        ChosenRoom::load(&call, &answers).await?.change(&call, change).await
    })
}

fn destroy_form() -> Form {
    ChosenRoom::form("Destroy Room")
        .instruct("The archive of the room is deleted too.")
        .with(Field::jid("alternative").labelled("Room that the occupants should use instead"))
        .with(reason_field())
}

fn destroy(call: Call, answers: Answers) -> NextStep {
    Box::pin(async move {
        let reason = answers.get("reason").map(str::to_owned);
        let change = Change::Destroy { alternative: address(&answers, "alternative"), reason };
        ChosenRoom::load(&call, &answers).await?.change(&call, change).await
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An answer that is too large would close the stream of the administrator.
    #[test]
    fn a_list_is_shortened_by_its_size_as_xml() {
        let field = lines("rooms", "Rooms", std::iter::repeat_n("&".repeat(200), 100), 10_000);
        assert!((9_000..11_000).contains(&size_of(&Form::result().with(field).to_element())));
    }
}
