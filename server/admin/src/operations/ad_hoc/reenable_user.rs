//! Enables disabled accounts, so that their users can log in again (XEP-0133 §4.4).

use althing_engine::core::command::{NextStep, SimpleCommand};
use althing_proto::form::{Answers, Form};

use super::{Call, accounts_field, form, set_disabled};

pub(super) const COMMAND: SimpleCommand = SimpleCommand {
    node: "http://jabber.org/protocol/admin#reenable-user",
    name: "Re-Enable User",
    form: Some(ask),
    act,
};

fn ask() -> Form {
    form("Re-Enable a User", "Fill out this form to re-enable a user.")
        .with(accounts_field("The Jabber ID(s) to re-enable"))
}

fn act(call: Call, answers: Answers) -> NextStep {
    Box::pin(set_disabled(call, answers, false))
}
