//! Deletes accounts with all their data, and ends their sessions (XEP-0133 §4.2).

use althing_engine::core::command::{NextStep, NoteKind, SimpleCommand};
use althing_proto::form::{Answers, Form};

use super::{Call, Step, accounts, accounts_field, form, run};
use crate::operations::users::DeleteUser;

pub(super) const COMMAND: SimpleCommand = SimpleCommand {
    node: "http://jabber.org/protocol/admin#delete-user",
    name: "Delete User",
    form: Some(ask),
    act,
};

fn ask() -> Form {
    form("Deleting a User", "Fill out this form to delete a user.")
        .with(accounts_field("The Jabber ID(s) to delete"))
}

fn act(call: Call, answers: Answers) -> NextStep {
    Box::pin(async move {
        let mut step = Step::done();
        for user in accounts(&call, &answers, "accountjids")? {
            if !run(&call, DeleteUser { user: user.to_string() }).await?.changed {
                step = step.note(NoteKind::Warn, format!("{user} had no account"));
            }
        }
        Ok(step)
    })
}
