//! Adds an account (XEP-0133 §4.1). The form asks only for the address and the password. The other fields of XEP-0133
//! are names, which belong to the vCard of the user.

use althing_engine::core::command::{NextStep, SimpleCommand};
use althing_proto::form::{Answers, Field, Form};
use althing_proto::sasl::Secret;
use althing_proto::stanza::{StanzaCondition, StanzaError};

use super::{Call, Step, account, account_field, form, not_acceptable, run};
use crate::operations::users::{PutUser, UserAction};
use crate::operations::values::Password;

pub(super) const COMMAND: SimpleCommand = SimpleCommand {
    node: "http://jabber.org/protocol/admin#add-user",
    name: "Add User",
    form: Some(ask),
    act,
};

fn ask() -> Form {
    form("Adding a User", "Fill out this form to add a user.")
        .with(account_field("The Jabber ID for the account to be added"))
        .with(Field::secret("password").labelled("The password for this account").required())
        .with(Field::secret("password-verify").labelled("Retype password").required())
}

fn act(call: Call, answers: Answers) -> NextStep {
    Box::pin(async move {
        let user = account(&call, &answers, "accountjid")?;
        let password = answers.get("password").unwrap_or_default();
        if answers.get("password-verify") != Some(password) {
            return Err(not_acceptable("the two passwords differ"));
        }
        let password = Some(Password(Secret::new(password)));
        let only = Some(UserAction::Create);
        let put = PutUser { user: user.to_string(), password, only, ..PutUser::default() };
        match run(&call, put).await?.created {
            true => Ok(Step::done()),
            false => {
                Err(StanzaError::new(StanzaCondition::Conflict, format!("{user} already has an account")))
            }
        }
    })
}
