//! Binds a resource (RFC 6120 §7): makes this node the owner of a full JID, and starts its session.
//!
//! If two sessions bind the same full JID, the later bind wins. Before the new client gets its result, the displaced session is
//! closed with `conflict` and its outgoing stanzas are delivered. If both are on the same node, the new session waits up to 5 s
//! for this. Otherwise it waits until the old node responds to the `ReplaceSession` task or is declared down. If the old session
//! could not notify its contacts, the new one does. The old node also sees the new bind in the log, in case the new node fails
//! before sending the task.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use minidom::Element;
use tokio::time::timeout;
use tracing::{debug, info};

use althing_base::metrics::BindRefused;
use althing_cluster::lease::LeaseState;
use althing_cluster::routes::{BindIndex, NodeState, Route};
use althing_cluster::task::ReplaceSession;
use althing_proto::jid::{BareJid, FullJid, ResourcePart};
use althing_proto::stanza::StanzaCondition;
use althing_proto::stream::error::StreamCondition;
use althing_proto::stream::{BindError, SessionFeatures};

use super::actor::Session;
use super::outbox::Outbox;
use super::{ending, eviction, recheck};
use crate::auth::policy::{Ability, allows};
use crate::core::context::NodeContext;
use crate::core::effect::{Effect, SessionChange};
use crate::core::why::{Event, Reason};
use crate::routing::filters::plugins::{self, Action, Decision};
use crate::session::handle::{ClientConnection, EndReason, Progress, SessionHandle, Work};

/// How long a replaced session may take to end before the new bind is answered anyway. Its route is already removed, so no stanza
/// reaches it.
const END_REPLACED_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a login waits until the sessions of the node have processed the losses of other nodes.
const NODE_LOSSES_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a bind waits if the node is suspended.
const LEASE_TIMEOUT: Duration = Duration::from_secs(5);

/// Timeout for the answer of a replaced session's node. After it, the request is sent again.
const REPLACE_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Delay before the request is sent again.
const REPLACE_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Makes this node the owner of the full JID and starts its session. When this returns, an older session of the same full JID has
/// ended with `<conflict/>`, or its node is down (promise 1 of `docs/contributors/promises.md`; RFC 6120 §7.7.2.2).
///
/// The session begins with `features` (XEP-0386). Also returns the `<enabled/>` element of stream management.
///
/// # Errors
/// [`BindError`] for the client. A node without a lease binds no resources.
pub async fn bind(
    node: &Arc<NodeContext>,
    user: &BareJid,
    resource: &ResourcePart,
    outbox: &Rc<Outbox>,
    connection: Option<ClientConnection>,
    features: SessionFeatures,
) -> Result<(Arc<SessionHandle>, Option<Element>), BindError> {
    // RFC 6120 §7.7.1: the server may change the resource.
    let portable = if node.config().federation.enabled { resource.to_portable() } else { None };
    let jid = user.with_resource(portable.as_deref().unwrap_or(resource));
    let record = |reason, detail| {
        let event = Event::of(reason, &jid).detail(detail);
        node.record(connection.map_or(event, |connection| event.address(connection.address)));
    };

    if !node.lease.holds() && !matches!(timeout(LEASE_TIMEOUT, node.lease.serving()).await, Ok(true)) {
        node.metrics.turns.bind_refused(BindRefused::Unavailable);
        info!(%jid, "resource not bound: this node has lost contact with the cluster");
        record(Reason::LoginUnavailable, "the node has lost contact with the cluster");
        return Err(BindError::Unavailable);
    }
    // Before other sessions make room for this one.
    let login = Action::Login { jid: jid.clone(), address: connection.map(|connection| connection.address) };
    let is_bot_session = connection.is_none() && allows(node, user, Ability::RunByPlugin);
    if !is_bot_session && let Decision::Refuse(error) = Box::pin(plugins::decide(node, login)).await {
        info!(%jid, reason = error.text.as_deref(), "resource not bound: refused by a plug-in");
        record(Reason::LoginForbidden, "a plug-in has refused it");
        let is_temporary = error.condition == StanzaCondition::ResourceConstraint;
        return Err(if is_temporary { BindError::ResourceConstraint } else { BindError::NotAllowed });
    }
    // Not earlier: a starting node knows its bots only once the plug-ins have decided.
    if !is_bot_session && !allows(node, user, Ability::LogIn) {
        info!(%jid, "resource not bound: the account belongs to a bot, or is in auth.blocked_accounts");
        record(Reason::LoginForbidden, "it belongs to a bot, or is in auth.blocked_accounts");
        return Err(BindError::NotAllowed);
    }

    let ends_another = node.routes.locate(&jid).is_some() || eviction::excess_sessions(node, user, &jid) > 0;
    // If the store fails, the session's own check decides.
    if ends_another && recheck::is_revoked(node, user, connection).await == Ok(true) {
        info!(%jid, "resource not bound: the login was revoked");
        record(Reason::CredentialsExpired, "");
        return Err(BindError::NotAllowed);
    }
    if eviction::excess_sessions(node, user, &jid) > 0
        && !Box::pin(eviction::make_space(node, user, &jid)).await
    {
        let others = node.routes.locate_account(user).len();
        node.metrics.turns.bind_refused(BindRefused::Sessions);
        info!(%jid, others, "resource not bound: limits.sessions_per_account");
        record(Reason::TooManySessions, "");
        return Err(BindError::ResourceConstraint);
    }

    // The permit is held until the session has started, but not while an older session ends: that may take until its node is
    // declared down.
    let permit = node.admission().enter().await.map_err(|_| {
        node.metrics.turns.bind_refused(BindRefused::Waiting);
        info!(%jid, "resource not bound: limits.binds_waiting");
        record(Reason::LoginUnavailable, "more logins were waiting than limits.binds_waiting allows");
        BindError::ResourceConstraint
    })?;
    if is_futile(node, outbox) {
        node.metrics.turns.bind_refused(BindRefused::Unavailable);
        debug!(%jid, "resource not bound: its client or the lease is gone");
        return Err(BindError::Unavailable);
    }
    let bound = node.routes.bind(&jid).await.map_err(|error| {
        node.metrics.turns.bind_refused(BindRefused::Unavailable);
        info!(%jid, %error, "resource not bound");
        record(Reason::LoginUnavailable, "the cluster did not register the session in time");
        BindError::Unavailable
    })?;

    let (session, enabled) = Session::begin(node, jid.clone(), bound.index, outbox, connection, features);
    node.sessions.insert(Arc::clone(&session));
    let mut first = Work::default();
    let permit = bound.displaced.is_none().then_some(permit);
    if let Some(old) = bound.displaced
        && end_displaced(node, &jid, bound.index, &old).await != ReplacedSession::Ended
    {
        first.effects.push_back(Effect::Session(SessionChange::TookOver));
    }

    // A later bind on another arbiter, or the stop of the node, may have looked for this session before it was registered. This
    // check comes after the registration, so one of them always notices the other. To the client, it looks as if the session
    // ended a moment later.
    if let Some(reason) = ending::overtaken(node, &session) {
        session.end(reason).await;
        return Ok((session, enabled));
    }

    // New messages of this user must arrive after those that a lost node had stored. After the timeout, the login continues
    // anyway.
    let _ = timeout(NODE_LOSSES_TIMEOUT, node.announced_losses().wait_until_processed(node)).await;
    let begun = session.advance(first).await;
    drop(permit);
    match begun {
        Ok(Progress::Done) => {
            debug!(%jid, "resource bound");
            Ok((session, enabled))
        }
        // The session could not load the roster. It has ended itself with a stream error.
        _ => Ok((session, enabled)),
    }
}

/// Whether a bind or a resumption has lost its purpose while it waited for its permit. It would cost an overloaded cluster further
/// commits, and end the session that the client has got by another attempt.
pub(super) fn is_futile(node: &NodeContext, outbox: &Outbox) -> bool {
    outbox.pressure().is_abandoned() || node.lease.state() == LeaseState::Lost
}

/// The result of ending a replaced session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ReplacedSession {
    /// The session has ended and sent its unavailable presence.
    Ended,
    /// The session has not ended yet. It will not send presence to its contacts any more.
    Slow,
    /// The node of the session is down, so the session has sent no unavailable presence.
    Lost,
}

/// Ends the session that the bind `by` has replaced. Returns when the session has ended, or when its node is declared down,
/// because that node may not act any more. Gives up if this bind is replaced too, or if this node may not act.
async fn end_displaced(node: &NodeContext, jid: &FullJid, by: BindIndex, old: &Route) -> ReplacedSession {
    if old.node == node.node_id {
        if let Some(session) = node.sessions.get(old.index) {
            let reason = EndReason::Error(StreamCondition::Conflict.into());
            if timeout(END_REPLACED_TIMEOUT, session.end(reason)).await.is_err() {
                info!(%jid, "the replaced session is slow to end");
                session.pressure().set_displaced();
                return ReplacedSession::Slow;
            }
        }
        return ReplacedSession::Ended;
    }

    let task = ReplaceSession { jid: jid.clone(), owner: old.index, by };
    let is_up = || node.routes.node_state(old.node) == Some(NodeState::Up(old.incarnation));
    let is_owner = || node.routes.locate(jid).is_some_and(|route| route.index == by);
    while is_up() && is_owner() && !*node.stopping.borrow() && node.lease.state() != LeaseState::Lost {
        match node.links.request(old.node, task.clone(), REPLACE_REQUEST_TIMEOUT).await {
            Ok(_) => return ReplacedSession::Ended,
            Err(error) => {
                debug!(
                    %jid, member = node.links.name(old.node), %error,
                    "cannot confirm that the replaced session has ended"
                )
            }
        }
        tokio::time::sleep(REPLACE_RETRY_DELAY).await;
    }
    ReplacedSession::Lost
}
