//! The requests about sessions, as adapters to their operations.

use std::collections::BTreeSet;

use super::protocol::{Answer, ListedDetails, ListedSession, Reached};
use crate::operations::sessions::{ListSessions, ReachedSessions, Session, SessionTransport};
use crate::operations::{Caller, Error, Operation, Operations};

/// Returns one page of the session list.
pub(super) async fn list(operations: &Operations, list: ListSessions) -> Result<Answer, Error> {
    let page = operations.run(&Caller::operator(), list).await?;
    let sessions: Vec<_> = page.items.into_iter().map(listed).collect();
    let nodes = |has_details: bool| -> BTreeSet<_> {
        sessions.iter().filter(|it| it.details.is_some() == has_details).map(|it| it.node.clone()).collect()
    };
    // A single session has no details if it has just ended.
    let silent = nodes(false).difference(&nodes(true)).cloned().collect();
    Ok(Answer::Sessions { sessions, more: page.next.is_some(), silent })
}

fn listed(session: Session) -> ListedSession {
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

/// Ends sessions, or sends them an announcement.
pub(super) async fn reach(
    operations: &Operations,
    operation: impl Operation<Output = ReachedSessions>,
) -> Result<Answer, Error> {
    let ReachedSessions { sessions, unanswered } = operations.run(&Caller::operator(), operation).await?;
    Ok(Answer::Reached(Reached { sessions, unanswered }))
}
