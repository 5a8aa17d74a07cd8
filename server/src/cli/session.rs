//! `althing session`: lists and ends the sessions of all nodes.

use std::collections::BTreeSet;

use anyhow::{bail, ensure};
use clap::{Args, Subcommand};
use serde::Serialize;

use althing_admin::operations::sessions::{EndSessions, ListSessions, Session, SessionTransport};
use althing_admin::operations::values::Limit;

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

/// A line of `session list --json`.
#[derive(Serialize)]
struct ListedSession {
    /// The full JID.
    jid: String,
    node: String,
    /// The presence priority. `None` if the session is not available.
    priority: Option<i8>,
    /// `None` if its node does not respond.
    #[serde(flatten)]
    details: Option<ListedDetails>,
}

/// Details of a session that only its node knows.
#[derive(Serialize)]
struct ListedDetails {
    /// When the session began (XEP-0082).
    since: String,
    /// Whether the session has lost its connection and waits to be resumed (XEP-0198).
    detached: bool,
    /// The IP address of the client. `None` without a connection, like the next two fields.
    address: Option<String>,
    transport: Option<String>,
    tls: Option<bool>,
}

impl From<Session> for ListedSession {
    fn from(session: Session) -> Self {
        let transport = session.transport.map(|transport| match transport {
            SessionTransport::Tcp => "tcp",
            SessionTransport::Websocket => "websocket",
            SessionTransport::Bosh => "bosh",
        });
        let details = session.since.zip(session.detached).map(|(since, detached)| ListedDetails {
            since: since.0.to_xep0082(),
            detached,
            address: session.ip,
            transport: transport.map(str::to_owned),
            tls: session.tls,
        });
        let jid = format!("{}/{}", session.user, session.resource);
        ListedSession { jid, node: session.node, priority: session.priority, details }
    }
}

/// The nodes that have described none of their `sessions`. A single session also lacks details if it has just ended.
fn silent_nodes(sessions: &[ListedSession]) -> BTreeSet<String> {
    let mut nodes: BTreeSet<_> = sessions.iter().map(|session| session.node.clone()).collect();
    for session in sessions.iter().filter(|session| session.details.is_some()) {
        nodes.remove(&session.node);
    }
    nodes
}

fn list(ListArgs { user, domain, common }: ListArgs) -> anyhow::Result<()> {
    let input = ListSessions { domain, user, after: None, limit: Limit(Limit::MAX) };
    let mut table = Table::new(&["SESSION", "NODE", "SINCE", "ADDRESS", "CONNECTION", "PRIORITY"]);
    let mut silent = BTreeSet::new();
    common.open()?.each_page(&input, |page| {
        let sessions: Vec<_> = page.into_iter().map(ListedSession::from).collect();
        silent.extend(silent_nodes(&sessions));
        if common.format.json {
            print_json_lines(&sessions)
        } else {
            print_next(table.part(sessions.iter().map(row)).trim_end())
        }
    })?;

    for member in silent {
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
    let ended = common.open()?.run(&EndSessions::at(&jid, reason))?;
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
        assert!(silent_nodes(std::slice::from_ref(&session)).is_empty());

        session.details = None;
        assert_eq!(Vec::from_iter(silent_nodes(std::slice::from_ref(&session))), ["node-0"]);
        session.priority = None;
        assert_eq!(row(&session)[2..], ["?", "?", "?", "-"]);
        assert_eq!(
            serde_json::to_string(&session).unwrap(),
            r#"{"jid":"alice@localhost/phone","node":"node-0","priority":null}"#
        );
    }
}
