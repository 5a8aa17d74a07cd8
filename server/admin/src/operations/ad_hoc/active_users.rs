//! Counts (XEP-0133 §4.16, §4.17) or lists (§4.21, §4.22) the active or the idle users of a domain, on all nodes.
//!
//! Only connected users are considered. A user is active if one of the user's clients has logged in, or sent a message
//! or presence, in the last 10 minutes, and has not declared itself inactive (XEP-0352).

use std::collections::BTreeSet;

use althing_engine::core::command::{NextStep, NoteKind, SimpleCommand};
use althing_proto::form::{Answers, Field, Form};
use althing_proto::stanza::{StanzaCondition, StanzaError};

use super::{Call, Step, form, listed, max_items, result};
use crate::usage::usage;

pub(super) const ACTIVE_NUM: SimpleCommand = SimpleCommand {
    node: "http://jabber.org/protocol/admin#get-active-users-num",
    name: "Get Number of Active Users",
    form: None,
    act: |call, _| count(call, true, "activeusersnum", "The number of active users"),
};

pub(super) const IDLE_NUM: SimpleCommand = SimpleCommand {
    node: "http://jabber.org/protocol/admin#get-idle-users-num",
    name: "Get Number of Idle Users",
    form: None,
    act: |call, _| count(call, false, "idleusersnum", "The number of idle users"),
};

pub(super) const ACTIVE: SimpleCommand = SimpleCommand {
    node: "http://jabber.org/protocol/admin#get-active-users",
    name: "Get List of Active Users",
    form: Some(|| ask("Requesting List of Active Users", "active")),
    act: |call, answers| list(call, answers, true, "The list of active users"),
};

// XEP-0133 uses the same field name for active and idle users, in its registry and in its examples.
pub(super) const IDLE: SimpleCommand = SimpleCommand {
    node: "http://jabber.org/protocol/admin#get-idle-users",
    name: "Get List of Idle Users",
    form: Some(|| ask("Requesting List of Idle Users", "idle")),
    act: |call, answers| list(call, answers, false, "The list of idle users"),
};

fn ask(title: &str, which: &str) -> Form {
    form(title, &format!("Fill out this form to request the {which} users of this service."))
        .with(max_items())
}

fn count(call: Call, active: bool, var: &'static str, label: &'static str) -> NextStep {
    Box::pin(async move {
        let (users, silent) = users(&call, active).await?;
        let field = Field::text(var).labelled(label).value(users.len().to_string());
        Ok(with_silent_nodes_note(Step::done_with(result().with(field)), silent))
    })
}

fn list(call: Call, answers: Answers, active: bool, label: &'static str) -> NextStep {
    Box::pin(async move {
        let (users, silent) = users(&call, active).await?;
        Ok(with_silent_nodes_note(listed(&call.node, &answers, "activeuserjids", label, users), silent))
    })
}

/// Returns the active or the idle users, and the number of nodes that have not answered.
async fn users(call: &Call, active: bool) -> Result<(BTreeSet<String>, usize), StanzaError> {
    let usage = usage(&call.node, call.domain.as_str()).await;
    let usage = usage.map_err(|_| StanzaError::from(StanzaCondition::InternalServerError))?;
    let of_those = usage.users.into_iter().filter(|(_, used)| *used == active);
    Ok((of_those.map(|(user, _)| user).collect(), usage.silent))
}

fn with_silent_nodes_note(step: Step, silent: usize) -> Step {
    match silent {
        0 => step,
        nodes => {
            step.note(NoteKind::Warn, format!("{nodes} nodes did not respond; their users count as idle"))
        }
    }
}
