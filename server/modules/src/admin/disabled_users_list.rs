//! Lists the disabled accounts of a domain, sorted by name (XEP-0133 §4.19).

use althing_engine::core::command::{NextStep, SimpleCommand};
use althing_proto::form::{Answers, Form};
use althing_storage::{ListAccounts, ListDisabled};

use super::{Call, failed, form, listed, max_items, requested_list_length};

pub(super) const COMMAND: SimpleCommand = SimpleCommand {
    node: "http://jabber.org/protocol/admin#get-disabled-users-list",
    name: "Get List of Disabled Users",
    form: Some(ask),
    act,
};

fn ask() -> Form {
    form(
        "Requesting List of Disabled Users",
        "Fill out this form to request the disabled users of this service.",
    )
    .with(max_items())
}

fn act(call: Call, answers: Answers) -> NextStep {
    Box::pin(async move {
        // Read one account more than is shown, to find out whether there are more.
        let most = requested_list_length(&answers) + 1;
        let users = call
            .node
            .storage
            .list(ListDisabled { list: ListAccounts::of(call.domain.as_str(), None, most) })
            .await;
        let users = users.map_err(|error| failed(&error))?.iter().map(ToString::to_string).collect();
        Ok(listed(&call.node, &answers, "disableduserjids", "The list of all disabled users", users))
    })
}
