//! Sends a message once to each session of a domain, on all nodes (XEP-0133 §4.23; C10).

use althing_engine::core::command::{NextStep, NoteKind, SimpleCommand};
use althing_proto::form::{Answers, Field, Form};
use althing_proto::stanza::{StanzaCondition, StanzaError};

use super::{Call, Step, form, run};
use crate::operations::sessions::{Announce, ReachedSessions};

pub(super) const COMMAND: SimpleCommand = SimpleCommand {
    node: "http://jabber.org/protocol/admin#announce",
    name: "Send Announcement to Online Users",
    form: Some(ask),
    act,
};

fn ask() -> Form {
    form(
        "Making an Announcement",
        "Fill out this form to make an announcement to all active users of this service.",
    )
    .with(Field::lines("announcement").labelled("Announcement").required())
}

fn act(call: Call, answers: Answers) -> NextStep {
    Box::pin(async move {
        let text = answers.text("announcement");
        let domain = Some(call.domain.as_str().to_owned());
        let ReachedSessions { sessions, unanswered: silent } =
            run(&call, Announce { text, domain, user: None }).await?;
        if sessions == 0 && silent > 0 {
            return Err(StanzaError::new(StanzaCondition::InternalServerError, "no node responded"));
        }
        let step = Step::done().note(NoteKind::Info, format!("sent to {sessions} sessions"));
        Ok(match silent {
            0 => step,
            _ => step.note(NoteKind::Warn, format!("{silent} nodes did not respond")),
        })
    })
}
