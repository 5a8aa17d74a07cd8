//! Shows the IP addresses, the roster size and the resources of a user (XEP-0133 §4.10).

use althing_engine::core::command::{NextStep, NoteKind, SimpleCommand};
use althing_proto::form::{Answers, Field, FieldKind, Form};
use althing_storage::LoadRoster;

use super::{Call, Step, account, account_field, failed, form, known, result, sessions};

pub(super) const COMMAND: SimpleCommand = SimpleCommand {
    node: "http://jabber.org/protocol/admin#user-stats",
    name: "Get User Statistics",
    form: Some(ask),
    act,
};

fn ask() -> Form {
    form("Get User Statistics", "Fill out this form to gather user statistics.")
        .with(account_field("The Jabber ID for statistics"))
}

fn act(call: Call, answers: Answers) -> NextStep {
    Box::pin(async move {
        let user = account(&call, &answers, "accountjid")?;
        known(&call.node, &user).await?;

        let roster = call
            .node
            .storage
            .ask(LoadRoster { owner: user.clone() })
            .await
            .map_err(|error| failed(&error))?;
        let size = roster.items.iter().filter(|item| item.listed).count();
        let sessions = sessions(&call.node, &user).await;
        let addresses = sessions.iter().filter_map(|(_, info)| info.as_ref()?.address.clone());
        let resources: Vec<&str> = sessions.iter().map(|(jid, _)| jid.resource().as_str()).collect();
        // The registry makes `onlineresources` a single line, which has one value at most (XEP-0004 §3.2).
        let resources = (!resources.is_empty()).then(|| resources.join(", "));

        let form = result()
            .with(Field::new(FieldKind::ListMulti, "ipaddresses").labelled("IP addresses").all(addresses))
            .with(Field::text("rostersize").labelled("Roster size").value(size.to_string()))
            .with(Field::text("onlineresources").labelled("Online resources").all(resources));
        let silent = sessions.iter().filter(|(_, info)| info.is_none()).count();
        let step = Step::done_with(form);
        Ok(match silent {
            0 => step,
            _ => step.note(NoteKind::Warn, format!("{silent} sessions did not respond")),
        })
    })
}
