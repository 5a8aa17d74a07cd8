//! Changes the password of an account (XEP-0133 §4.7).

use althing_engine::core::command::{NextStep, SimpleCommand};
use althing_proto::form::{Answers, Field, Form};
use althing_proto::sasl::Secret;

use super::{Call, Step, account, account_field, form, run};
use crate::operations::users::{PutUser, UserAction};
use crate::operations::values::Password;

pub(super) const COMMAND: SimpleCommand = SimpleCommand {
    node: "http://jabber.org/protocol/admin#change-user-password",
    name: "Change User Password",
    form: Some(ask),
    act,
};

fn ask() -> Form {
    form("Changing a User Password", "Fill out this form to change a user's password.")
        .with(account_field("The Jabber ID for this account"))
        .with(Field::secret("password").labelled("The new password for this account").required())
}

fn act(call: Call, answers: Answers) -> NextStep {
    Box::pin(async move {
        let put = PutUser {
            user: account(&call, &answers, "accountjid")?.to_string(),
            password: Some(Password(Secret::new(answers.get("password").unwrap_or_default()))),
            only: Some(UserAction::Change),
            own_session: call.asker.try_as_full().ok().cloned(),
            ..PutUser::default()
        };
        run(&call, put).await?;
        Ok(Step::done())
    })
}
