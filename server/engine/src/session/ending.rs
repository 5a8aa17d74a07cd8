//! Ends sessions on any node, for reasons that do not come from their clients.

use std::time::Duration;

use althing_cluster::lease::LeaseState;
use althing_cluster::routes::Route;
use althing_cluster::task::{
    ClusterTask, EndSession, EndSessionWithReason, Reply, SessionEnding, SessionFound,
};
use althing_proto::jid::{BareJid, FullJid};
use althing_proto::stream::error::{StreamCondition, StreamError};

use crate::core::context::NodeContext;
use crate::session::handle::{EndReason, SessionHandle};

/// How long a node has to end one of its sessions.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

/// The stream error that the client gets.
pub fn error(ending: SessionEnding) -> StreamError {
    match ending {
        SessionEnding::Administrator => {
            StreamError::new(StreamCondition::PolicyViolation, "ended by an administrator")
        }
        // As for an account that was removed: the client is no longer authorized.
        SessionEnding::Disabled => {
            StreamError::new(StreamCondition::NotAuthorized, "the account is disabled")
        }
    }
}

/// The stream error for a session that an administrator ends with a reason.
pub fn with_reason(reason: String) -> StreamError {
    StreamError::new(StreamCondition::PolicyViolation, reason)
}

/// The stream error for a session whose device was revoked.
pub fn revoked() -> StreamError {
    StreamError::new(StreamCondition::NotAuthorized, "the login of this device was revoked")
}

/// How many sessions have ended.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Ended {
    /// Sessions that have ended.
    pub sessions: usize,
    /// Sessions whose node did not answer: they may have ended.
    pub unanswered: usize,
}

/// Ends the session with this address, if there is one. The stream error contains `reason`, or else a text for `ending`.
pub async fn end_session(
    node: &NodeContext,
    jid: &FullJid,
    ending: SessionEnding,
    reason: Option<&str>,
) -> Ended {
    let route = node.routes.locate(jid);
    end_all(node, route.map(|route| (jid.clone(), route)), ending, reason).await
}

/// Ends all sessions that the account has now, as [`end_session`].
pub async fn end_account(
    node: &NodeContext,
    account: &BareJid,
    ending: SessionEnding,
    reason: Option<&str>,
) -> Ended {
    let mut sessions = Vec::new();
    node.routes.visit_account(account, &mut |jid, route| sessions.push((jid.clone(), *route)));
    end_all(node, sessions, ending, reason).await
}

pub(super) async fn end_all(
    node: &NodeContext,
    sessions: impl IntoIterator<Item = (FullJid, Route)>,
    ending: SessionEnding,
    reason: Option<&str>,
) -> Ended {
    let ended = sessions.into_iter().map(|(jid, route)| end(node, jid, route, ending, reason));
    let mut all = Ended::default();
    for found in futures_util::future::join_all(ended).await {
        match found {
            Some(found) => all.sessions += usize::from(found == SessionFound::Done),
            None => all.unanswered += 1,
        }
    }
    all
}

/// Returns `None` if the node did not answer.
async fn end(
    node: &NodeContext,
    jid: FullJid,
    route: Route,
    ending: SessionEnding,
    reason: Option<&str>,
) -> Option<SessionFound> {
    let owner = route.index;
    let task = match reason {
        None => EndSession { jid: jid.clone(), owner, ending }.into(),
        Some(reason) => {
            ClusterTask::from(EndSessionWithReason { jid: jid.clone(), owner, reason: reason.to_owned() })
        }
    };

    let reply = node.links.request(route.node, task, ANSWER_TIMEOUT).await;
    match reply {
        Ok(Reply::EndSession(found) | Reply::EndSessionWithReason(found)) => Some(found),
        Ok(_) => None,
        Err(error) => {
            tracing::warn!(
                %jid, member = node.links.name(route.node), %error,
                "a session is not known to have ended: it may still be active"
            );
            None
        }
    }
}

/// Why a new session has to end at once, if so: it was not in the registry yet when the node lost its lease or began to stop, or
/// when a later bind took the address.
pub fn overtaken(node: &NodeContext, session: &SessionHandle) -> Option<EndReason> {
    let shutdown = || EndReason::Error(StreamCondition::SystemShutdown.into());
    without_route(node, session).or_else(|| node.stopping.borrow().then(shutdown))
}

/// As [`overtaken`], for a session that can move on if the node stops.
pub(super) fn without_route(node: &NodeContext, session: &SessionHandle) -> Option<EndReason> {
    if node.lease.state() == LeaseState::Lost {
        return Some(EndReason::LeaseLost);
    }
    let owner = node.routes.locate(&session.jid).is_some_and(|route| route.index == session.index);
    (!owner).then(|| EndReason::Error(StreamCondition::Conflict.into()))
}
