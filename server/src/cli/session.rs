//! `althing session`: lists and ends the sessions of all nodes.

use anyhow::{bail, ensure};
use clap::{Args, Subcommand};
use serde::Serialize;

use althing_admin::control::protocol::{Answer, ListedSession, Request};

use super::CommonOptions;
use super::backup::note;
use super::console::{print_json_lines, print_next};
use super::table::Table;

#[derive(Debug, Subcommand)]
pub(super) enum SessionCommand {
    /// List the sessions of all nodes, sorted by address
    List(ListArgs),
    /// End a session, or all sessions of an account, on any node
    Kick(KickArgs),
}

#[derive(Debug, Args)]
pub(super) struct ListArgs {
    /// Only the sessions of this account: user@domain
    user: Option<String>,
    /// Only the sessions of this domain
    #[arg(long)]
    domain: Option<String>,
    #[command(flatten)]
    common: CommonOptions,
}

#[derive(Debug, Args)]
pub(super) struct KickArgs {
    /// user@domain for all sessions of an account, user@domain/resource for one
    jid: String,
    /// The reason sent to the client
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    #[command(flatten)]
    common: CommonOptions,
}

pub(super) fn session(command: SessionCommand) -> anyhow::Result<()> {
    match command {
        SessionCommand::List(args) => list(args),
        SessionCommand::Kick(args) => kick(args),
    }
}

/// Prints one page after the other, so neither side needs memory for more than one.
fn list(args: ListArgs) -> anyhow::Result<()> {
    let mut node = args.common.open()?;
    let mut table = Table::new(&["SESSION", "NODE", "SINCE", "ADDRESS", "CONNECTION", "PRIORITY"]);
    let (mut after, mut all_silent) = (None, Vec::new());
    loop {
        let request = Request::SessionList {
            user: args.user.clone(),
            domain: args.domain.clone(),
            after: after.take(),
        };
        expect_answer!(Answer::Sessions { sessions, more, silent } = node.ask(request)?);
        if args.common.format.json {
            print_json_lines(&sessions)?;
        } else {
            print_next(table.part(sessions.iter().map(row)).trim_end())?;
        }
        all_silent.extend(silent);
        if !more {
            break;
        }
        after = sessions.into_iter().next_back().map(|session| session.jid);
        ensure!(after.is_some(), "the node reported more results after an empty page");
    }
    all_silent.sort_unstable();
    all_silent.dedup();
    for member in all_silent {
        note(format_args!("{member} has not reported its sessions: it is not responding"));
    }
    Ok(())
}

/// Unknown values are shown as "?", missing ones as "-".
fn row(session: &ListedSession) -> Vec<String> {
    let unknown = || "?".to_owned();
    let details = session.details.as_ref();
    let connection = details.map_or_else(unknown, |details| match (&details.transport, details.tls) {
        _ if details.detached => "detached".to_owned(),
        (Some(transport), Some(true)) => format!("{transport}+tls"),
        (Some(transport), _) => transport.clone(),
        (None, _) => "-".to_owned(),
    });
    let address = |address: &Option<String>| address.clone().unwrap_or_else(|| "-".to_owned());
    vec![
        session.jid.clone(),
        session.node.clone(),
        details.map_or_else(unknown, |details| details.since.clone()),
        details.map_or_else(unknown, |details| address(&details.address)),
        connection,
        session.priority.map_or_else(|| "-".to_owned(), |priority| priority.to_string()),
    ]
}

/// The output with `--json` for sessions that were ended.
#[derive(Serialize)]
struct Kicked<'a> {
    jid: &'a str,
    sessions: u64,
}

fn kick(KickArgs { jid, reason, common }: KickArgs) -> anyhow::Result<()> {
    let ended = common.open()?.end_sessions(&jid, reason)?;
    if ended.unanswered > 0 {
        bail!(
            "{jid}: {} sessions ended, but the nodes of {} did not respond: these may have ended too",
            ended.sessions,
            ended.unanswered
        );
    }
    ensure!(ended.sessions > 0, "{jid}: no such session");
    common.format.print(&Kicked { jid: &jid, sessions: ended.sessions }, || {
        format!("{jid}: {} ended", counted(ended.sessions))
    })
}

/// A number of sessions as text.
pub(super) fn counted(sessions: u64) -> String {
    match sessions {
        1 => "1 session".to_owned(),
        _ => format!("{sessions} sessions"),
    }
}

#[cfg(test)]
mod tests {
    use althing_admin::control::protocol::ListedDetails;

    use super::*;

    #[test]
    fn a_session_is_shown_with_what_is_known_of_it() {
        let mut session = ListedSession {
            jid: "alice@localhost/phone".into(),
            node: "node-0".into(),
            priority: Some(5),
            details: Some(ListedDetails {
                since: "2026-01-01T00:00:00Z".into(),
                detached: false,
                address: Some("192.0.2.1".into()),
                transport: Some("websocket".into()),
                tls: Some(true),
            }),
        };
        assert_eq!(row(&session)[2..], ["2026-01-01T00:00:00Z", "192.0.2.1", "websocket+tls", "5"]);
        session.details = None;
        session.priority = None;
        assert_eq!(row(&session)[2..], ["?", "?", "?", "-"]);
        assert_eq!(
            serde_json::to_string(&session).unwrap(),
            r#"{"jid":"alice@localhost/phone","node":"node-0","priority":null}"#
        );
    }
}
