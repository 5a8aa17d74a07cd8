//! Counts the accounts of a domain (XEP-0133 §4.13), or those that are disabled (§4.14).

use althing_engine::core::command::{NextStep, SimpleCommand};
use althing_proto::form::{Answers, Field};
use althing_proto::stanza::StanzaError;

use super::{Call, Step, result, users};

/// Number of accounts that are read from the store at a time.
const ACCOUNTS_PER_PAGE: usize = 1_000;

pub(super) const REGISTERED: SimpleCommand = SimpleCommand {
    node: "http://jabber.org/protocol/admin#get-registered-users-num",
    name: "Get Number of Registered Users",
    form: None,
    act: registered,
};

pub(super) const DISABLED: SimpleCommand = SimpleCommand {
    node: "http://jabber.org/protocol/admin#get-disabled-users-num",
    name: "Get Number of Disabled Users",
    form: None,
    act: disabled,
};

fn registered(call: Call, _: Answers) -> NextStep {
    let field = Field::text("registeredusersnum").labelled("The number of registered users");
    Box::pin(count(call, false, field))
}

fn disabled(call: Call, _: Answers) -> NextStep {
    let field = Field::text("disabledusersnum").labelled("The number of disabled users");
    Box::pin(count(call, true, field))
}

async fn count(call: Call, disabled: bool, field: Field) -> Result<Step, StanzaError> {
    let mut count = 0;
    let mut after = None;
    loop {
        let page = users(&call, disabled, after, ACCOUNTS_PER_PAGE).await?;
        count += page.items.len();
        if page.next.is_none() {
            return Ok(Step::done_with(result().with(field.value(count.to_string()))));
        }
        after = page.next;
    }
}
