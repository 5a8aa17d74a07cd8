//! The operations that the stream state machine requests before a resource is bound: TLS, the bind itself, and reporting the
//! result of a login.

use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use minidom::Element;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tracing::{debug, info};

use althing_cluster::lease::LeaseState;
use althing_cluster::routes::{BindIndex, NodeState, Route};
use althing_cluster::task::ReplaceSession;
use althing_proto::jid::{BareJid, FullJid, ResourcePart};
use althing_proto::sasl::{Mechanism, SaslCondition, TlsInfo};
use althing_proto::stream::error::StreamCondition;
use althing_proto::stream::{BindError, SessionFeatures};

use super::tls::channel_bindings;
use crate::core::context::NodeContext;
use crate::core::effect::{Effect, SessionChange};
use crate::core::session_handle::{ClientConnection, EndReason, Progress, SessionHandle, Work};
use crate::metrics::{BindRefused, Handshake, Listener};
use crate::session::actor::Session;
use crate::session::outbox::Outbox;
use crate::session::{ending, last_logins};

/// How long a replaced session may take to end before the new bind is answered anyway. Its route is already removed, so no stanza
/// reaches it.
const END_REPLACED_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a login waits until the sessions of the node are notified of all lost nodes.
const LOSSES: Duration = Duration::from_secs(5);

/// How long a bind waits if the node is suspended.
const LEASE: Duration = Duration::from_secs(5);

/// Timeout for the answer of a replaced session's node. After it, the request is sent again.
const REPLACE_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Delay before the request is sent again.
const ASK_AGAIN: Duration = Duration::from_millis(100);

/// Performs the TLS handshake as the server. `patience` is the rest of `limits.login_timeout_s`.
///
/// # Errors
/// The handshake has failed. This cannot be reported to the client.
pub async fn accept_tls(
    node: &NodeContext,
    tcp: TcpStream,
    listener: Listener,
    patience: Duration,
) -> std::io::Result<(Box<TlsStream<TcpStream>>, TlsInfo)> {
    let context = node.tls().ok_or_else(|| std::io::Error::other("no certificate is configured"))?;
    let config = match listener {
        Listener::C2sTls => &context.direct,
        Listener::C2s
        | Listener::Component
        | Listener::ComponentTls
        | Listener::Server
        | Listener::ServerTls => &context.starttls,
        Listener::Web | Listener::WebTls | Listener::Acme | Listener::Proxy65 => &context.web,
    };
    let began = Instant::now();
    let accepted = timeout(patience, TlsAcceptor::from(Arc::clone(config)).accept(tcp)).await;
    let stream = match accepted.map_err(std::io::Error::from).and_then(|result| result) {
        Ok(stream) => stream,
        Err(error) => {
            node.metrics.handshake(Handshake::Failed, began.elapsed().as_secs_f64());
            return Err(error);
        }
    };
    let connection = stream.get_ref().1;
    let version = match connection.protocol_version() {
        Some(rustls::ProtocolVersion::TLSv1_3) => Handshake::Tls13,
        _ => Handshake::Tls12,
    };
    node.metrics.handshake(version, began.elapsed().as_secs_f64());
    let (exporter, server_end_point) = channel_bindings(connection, &context);
    Ok((Box::new(stream), TlsInfo { exporter, server_end_point }))
}

/// The user who logs in, as far as the log may contain it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum LoginUser {
    /// The client has not named a user yet.
    #[default]
    Nobody,
    /// No account has this name. The name is not stored, because it may be a password in the wrong field.
    Unknown,
    /// This account.
    Account(BareJid),
}

impl LoginUser {
    /// Contains `user` only if the account exists.
    pub fn new(user: BareJid, is_known: bool) -> Self {
        if is_known { LoginUser::Account(user) } else { LoginUser::Unknown }
    }
}

/// Counts and logs the result of a login.
pub fn ended(
    node: &NodeContext,
    peer: IpAddr,
    who: &LoginUser,
    mechanism: Option<Mechanism>,
    failure: Option<SaslCondition>,
) {
    node.metrics.login(mechanism, failure);
    if let (LoginUser::Account(user), None) = (who, failure) {
        last_logins::record(node, user);
        crate::auth::slowdown::record_login(node, user, peer);
    }
    let is_token = matches!(mechanism, Some(Mechanism::Token(_)));
    let mechanism = mechanism.map(Mechanism::name);
    let jid = match who {
        LoginUser::Account(jid) => Some(jid.as_str()),
        LoginUser::Nobody | LoginUser::Unknown => None,
    };
    let Some(condition) = failure else { return info!(jid, %peer, mechanism, "login succeeded") };
    let reason = match (who, condition) {
        (LoginUser::Unknown, SaslCondition::NotAuthorized) => Some("no such account"),
        (LoginUser::Account(_), SaslCondition::NotAuthorized) if is_token => Some("wrong token"),
        (LoginUser::Account(_), SaslCondition::NotAuthorized) => Some("wrong password"),
        _ => None,
    };
    info!(jid, reason, %peer, mechanism, condition = condition.name(), "login failed");
}

/// Counts and logs a stream error of the stream machine.
pub fn failed(node: &NodeContext, peer: IpAddr, condition: StreamCondition) {
    node.metrics.stream_error(condition);
    debug!(%peer, condition = condition.name(), "stream ended with an error");
}

/// Makes this node the owner of the full JID and starts its session. When this returns, an older session of the same full JID has
/// ended with `<conflict/>`, or its node is down (promise 1; RFC 6120 §7.7.2.2).
///
/// # Errors
/// [`BindError`] for the client. A node without a lease binds no resources.
pub async fn bind(
    node: &Arc<NodeContext>,
    user: &BareJid,
    resource: &ResourcePart,
    outbox: &Rc<Outbox>,
    connection: Option<ClientConnection>,
) -> Result<Arc<SessionHandle>, BindError> {
    Ok(bind_with(node, user, resource, outbox, connection, SessionFeatures::default()).await?.0)
}

/// As [`bind`], for a session that begins with these features (XEP-0386). Also returns the `<enabled/>` element of stream
/// management.
///
/// # Errors
/// As [`bind`].
pub async fn bind_with(
    node: &Arc<NodeContext>,
    user: &BareJid,
    resource: &ResourcePart,
    outbox: &Rc<Outbox>,
    connection: Option<ClientConnection>,
    features: SessionFeatures,
) -> Result<(Arc<SessionHandle>, Option<Element>), BindError> {
    let jid = user.with_resource(resource);
    if !node.lease.holds() && !matches!(timeout(LEASE, node.lease.serving()).await, Ok(true)) {
        node.metrics.turns.bind_refused(BindRefused::Unavailable);
        info!(%jid, "resource not bound: this node has lost contact with the cluster");
        return Err(BindError::Unavailable);
    }
    let others = node.routes.locate_account(user).len();
    if others >= node.config().limits.sessions_per_account && node.routes.locate(&jid).is_none() {
        node.metrics.turns.bind_refused(BindRefused::Sessions);
        info!(%jid, others, "resource not bound: limits.sessions_per_account");
        return Err(BindError::ResourceConstraint);
    }
    // The permit is held until the session has started, but not while an older session ends: that may take until its node is
    // declared down.
    let place = node.admission().enter().await.map_err(|_| {
        node.metrics.turns.bind_refused(BindRefused::Waiting);
        info!(%jid, "resource not bound: limits.binds_waiting");
        BindError::ResourceConstraint
    })?;
    let bound = node.routes.bind(&jid).await.map_err(|error| {
        node.metrics.turns.bind_refused(BindRefused::Unavailable);
        info!(%jid, %error, "resource not bound");
        BindError::Unavailable
    })?;
    let (session, enabled) =
        Session::begin_with(node, jid.clone(), bound.index, outbox, connection, features);
    node.sessions.insert(Arc::clone(&session));
    let mut first = Work::default();
    let place = bound.displaced.is_none().then_some(place);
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
    let _ = timeout(LOSSES, node.announced_losses().all(node)).await;
    let begun = session.advance(first).await;
    drop(place);
    match begun {
        Ok(Progress::Done) => {
            debug!(%jid, "resource bound");
            Ok((session, enabled))
        }
        // The session could not load the roster. It has ended itself with a stream error.
        _ => Ok((session, enabled)),
    }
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
                info!(%jid, "the displaced session is slow to end");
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
        match node.links.ask(old.node, task.clone().into(), REPLACE_REQUEST_TIMEOUT).await {
            Ok(_) => return ReplacedSession::Ended,
            Err(error) => {
                debug!(%jid, member = node.links.name(old.node), %error, "the displaced session is not known to end")
            }
        }
        tokio::time::sleep(ASK_AGAIN).await;
    }
    ReplacedSession::Lost
}
