//! Shows when users have logged in last (XEP-0133 §4.9).

use althing_engine::core::command::{NextStep, NoteKind, SimpleCommand};
use althing_proto::form::{Answers, Field, Form};
use althing_proto::jid::BareJid;
use althing_proto::stanza::StanzaError;
use althing_proto::time::Timestamp;
use althing_storage::SummarizeAccounts;

use super::{Call, Step, accounts, accounts_field, failed, form, known, result, sessions};

pub(super) const COMMAND: SimpleCommand = SimpleCommand {
    node: "http://jabber.org/protocol/admin#get-user-lastlogin",
    name: "Get User Last Login Time",
    form: Some(ask),
    act,
};

fn ask() -> Form {
    form("Getting a User's Last Login Time", "Fill out this form to get a user's last login time.")
        .with(accounts_field("The Jabber ID(s) for which to retrieve the last login time"))
}

fn act(call: Call, answers: Answers) -> NextStep {
    Box::pin(async move {
        let mut payload = Vec::new();
        let mut away = Vec::new();
        for user in accounts(&call, &answers, "accountjids")? {
            known(&call.node, &user).await?;
            let begun =
                sessions(&call.node, &user).await.into_iter().filter_map(|(_, info)| Some(info?.since));
            let begun = begun.max();
            let Some(last) = begun.max(stored(&call, &user).await?) else {
                away.push(format!("{user} is not online"));
                continue;
            };
            let form = result()
                .with(Field::jids("accountjids").value(user.as_str()))
                .with(Field::text("lastlogin").value(last.to_xep0082()));
            payload.push(form.to_element());
        }
        let notes = away.into_iter().map(|text| (NoteKind::Info, text)).collect();
        Ok(Step::Done { payload, notes })
    })
}

/// The last login that the store knows.
async fn stored(call: &Call, user: &BareJid) -> Result<Option<Timestamp>, StanzaError> {
    let question = SummarizeAccounts { users: vec![user.clone()] };
    let summary = call.node.storage.ask(question).await.map_err(|error| failed(&error))?.pop().flatten();
    Ok(summary.and_then(|summary| summary.last_login))
}
