//! Shows the rosters of accounts (XEP-0133 §4.8). The answer contains one form for each account, with the roster
//! inside. If a roster does not fit into the answer, a note names the account instead.

use althing_engine::core::command::{NextStep, NoteKind, SimpleCommand};
use althing_engine::session::state::roster_pushes::item_element;
use althing_proto::form::{Answers, Field, Form};
use althing_proto::ns;
use althing_proto::xml::Element;
use althing_storage::LoadRoster;

use super::{
    Call, Step, accounts, accounts_field, failed, form, known, max_answer_bytes, not_acceptable, result,
    size_of,
};

/// Maximum number of rosters in one answer, because each can be large.
const MAX_ROSTERS: usize = 10;

pub(super) const COMMAND: SimpleCommand = SimpleCommand {
    node: "http://jabber.org/protocol/admin#get-user-roster",
    name: "Get User Roster",
    form: Some(ask),
    act,
};

fn ask() -> Form {
    form("Getting a User's Roster", "Fill out this form to get a user's roster.")
        .with(accounts_field("The Jabber ID(s) for which to retrieve the roster"))
}

fn act(call: Call, answers: Answers) -> NextStep {
    Box::pin(async move {
        let users = accounts(&call, &answers, "accountjids")?;
        if users.len() > MAX_ROSTERS {
            return Err(not_acceptable(format!("at most {MAX_ROSTERS} rosters at a time")));
        }

        let mut payload = Vec::new();
        let mut notes = Vec::new();
        let mut remaining_bytes = max_answer_bytes(&call.node);
        for user in users {
            known(&call.node, &user).await?;
            let roster = call
                .node
                .storage
                .ask(LoadRoster { owner: user.clone() })
                .await
                .map_err(|error| failed(&error))?;
            let items = roster.items.iter().filter(|item| item.listed).map(item_element);
            let mut form = result().with(Field::jids("accountjids").value(user.as_str())).to_element();
            form.append_child(Element::builder("query", ns::ROSTER).append_all(items).build());

            let size = size_of(&form);
            if size > remaining_bytes {
                let text = format!("the roster of {user} is not shown: the response would be too large");
                notes.push((NoteKind::Warn, text));
                continue;
            }
            remaining_bytes -= size;
            payload.push(form);
        }

        Ok(Step::Done { payload, notes })
    })
}
