//! Ends one session by its full JID, or all sessions of an account by its bare JID, on any node (XEP-0133 §4.5).

use althing_engine::core::command::{NextStep, NoteKind, SimpleCommand};
use althing_proto::form::{Answers, Form};

use super::{Call, MAX_ADDRESSES, Step, accounts_field, form, not_acceptable, run};
use crate::operations::sessions::{EndSessions, ReachedSessions};
use crate::operations::{Error, ErrorKind};

pub(super) const COMMAND: SimpleCommand = SimpleCommand {
    node: "http://jabber.org/protocol/admin#end-user-session",
    name: "End User Session",
    form: Some(ask),
    act,
};

fn ask() -> Form {
    form("Ending a User Session", "Fill out this form to end a user's session.")
        .with(accounts_field("The Jabber ID(s) for which to end sessions"))
}

fn act(call: Call, answers: Answers) -> NextStep {
    Box::pin(async move {
        let jids = answers.jids("accountjids");
        if jids.len() > MAX_ADDRESSES {
            return Err(not_acceptable(format!("at most {MAX_ADDRESSES} addresses at a time")));
        }
        let mut step = Step::done();
        for jid in jids {
            let ended = match run(&call, EndSessions::at(jid.as_str(), None)).await {
                // It is not the address of a user of this server.
                Err(Error { kind: ErrorKind::Invalid, .. }) => ReachedSessions::default(),
                ended => ended?,
            };
            if ended.unanswered > 0 {
                let text = format!("{jid}: the nodes of {} sessions did not respond", ended.unanswered);
                step = step.note(NoteKind::Warn, text);
            } else if ended.sessions == 0 {
                step = step.note(NoteKind::Warn, format!("{jid} had no session"));
            }
        }
        Ok(step)
    })
}
