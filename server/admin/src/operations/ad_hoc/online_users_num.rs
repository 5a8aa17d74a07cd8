//! Counts the users of a domain that have sessions on any node (XEP-0133 §4.15).

use althing_engine::core::command::{NextStep, SimpleCommand};
use althing_proto::form::{Answers, Field};

use super::{Call, Step, online, result};

pub(super) const COMMAND: SimpleCommand = SimpleCommand {
    node: "http://jabber.org/protocol/admin#get-online-users-num",
    name: "Get Number of Online Users",
    form: None,
    act,
};

fn act(call: Call, _: Answers) -> NextStep {
    Box::pin(async move {
        let count = online(&call).await?.len();
        let field = Field::text("onlineusersnum").labelled("The number of online users");
        Ok(Step::done_with(result().with(field.value(count.to_string()))))
    })
}
