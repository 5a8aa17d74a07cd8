//! Disables accounts (XEP-0133 §4.3): their sessions end on all nodes, and nobody can log in until they are enabled
//! again. Their data stays.

use althing_engine::core::command::{NextStep, SimpleCommand};
use althing_proto::form::{Answers, Form};

use super::{Call, accounts_field, form, set_disabled};

pub(super) const COMMAND: SimpleCommand = SimpleCommand {
    node: "http://jabber.org/protocol/admin#disable-user",
    name: "Disable User",
    form: Some(ask),
    act,
};

fn ask() -> Form {
    form("Disabling a User", "Fill out this form to disable a user.")
        .with(accounts_field("The Jabber ID(s) to disable"))
}

fn act(call: Call, answers: Answers) -> NextStep {
    Box::pin(set_disabled(call, answers, true))
}
