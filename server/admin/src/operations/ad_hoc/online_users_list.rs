//! Lists the users of a domain that have sessions on any node, sorted by name (XEP-0133 §4.20).

use althing_engine::core::command::{NextStep, SimpleCommand};
use althing_proto::form::{Answers, Form};

use super::{Call, form, listed, max_items, online};

pub(super) const COMMAND: SimpleCommand = SimpleCommand {
    node: "http://jabber.org/protocol/admin#get-online-users-list",
    name: "Get List of Online Users",
    form: Some(ask),
    act,
};

fn ask() -> Form {
    form("Requesting List of Online Users", "Fill out this form to request the online users of this service.")
        .with(max_items())
}

fn act(call: Call, answers: Answers) -> NextStep {
    Box::pin(async move {
        let users = online(&call).await?;
        Ok(listed(&call.node, &answers, "onlineuserjids", "The list of all online users", users))
    })
}
