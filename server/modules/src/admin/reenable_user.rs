//! Enables disabled accounts, so that their users can log in again (XEP-0133 §4.4).

use althing_engine::auth::enable_account;
use althing_engine::core::command::{NextStep, NoteKind, SimpleCommand};
use althing_proto::form::{Answers, Form};

use super::{Call, Step, accounts, accounts_field, failed, form};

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
    Box::pin(async move {
        let mut step = Step::done();
        for user in accounts(&call, &answers, "accountjids")? {
            match enable_account(&call.node, &user).await.map_err(|error| failed(&error))? {
                true => tracing::info!(jid = %user, "account enabled by an administrator"),
                false => step = step.note(NoteKind::Warn, format!("{user} has no account")),
            }
        }
        Ok(step)
    })
}
