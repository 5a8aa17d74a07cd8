//! Resumption of a stream (XEP-0198 §5): finds the session to attach the new connection to, or moves the session to it.
//!
//! If several connections resume one stream, the latest wins, and the others are closed with `conflict`. An attempt that the client
//! has abandoned can arrive late. So while the stream has an open connection, a `<resume/>` from an older connection, or with a
//! lower `h` than the client has acknowledged since, is closed with `resource-constraint`.
//!
//! After a node failure, the stream is closed if the store does not respond, because `<failed/>` without `h` would make the client
//! resend everything.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, info, warn};

use althing_base::metrics::Resumed;
use althing_base::runtime::wait;
use althing_cluster::link::frame::Lane;
use althing_cluster::node_id::{Incarnation, NodeId};
use althing_cluster::routes::{BindIndex, Route};
use althing_cluster::task::{StreamTaken, TakeStream};
use althing_cluster::wire::{self, WireError};
use althing_proto::jid::{BareJid, FullJid};
use althing_proto::stream::ResumeError;
use althing_proto::stream::management::{Count, TooHigh};

use crate::core::context::NodeContext;
use crate::routing::deliver;
use crate::routing::messages::waiting_messages;
use crate::session::actor::Session;
use crate::session::admission::BindPermit;
use crate::session::bind::is_futile;
use crate::session::handle::{Attach, AttachRequest, ClientConnection, Serve, SessionHandle};
use crate::session::outbox::Outbox;
use crate::session::recheck;
use crate::session::stream::records;
use crate::session::transfer::handoff;
use crate::session::transfer::handover::{
    Claim, HANDOVER_TIMEOUT, TransferError, TransferredSession, hash, session_of,
};

/// How long to wait until this node's route table shows that the session has moved.
const ROUTE_UPDATE_TIMEOUT: Duration = Duration::from_secs(10);

/// How long to wait if another connection resumes the same session at the same time.
const CONCURRENT_RESUME_TIMEOUT: Duration = Duration::from_secs(20);

/// How often a waiting resumption checks whether the session's node can still be reached.
const LINK_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// How long the check of a token also counts for the resumption in the same request. A login that has waited longer, for example
/// because its account is throttled, is checked again.
const MAX_CHECK_AGE: Duration = Duration::from_secs(1);

/// How often the session is looked up if other connections resume it at the same time.
const ATTEMPTS: u32 = 4;

/// The largest encoded session that fits into a reply, beside the reply's own fields.
const MAX_SESSION_BYTES: usize = Lane::Tasks.max_body() - 64;

const UNKNOWN: ResumeError = ResumeError::Unknown { handled: None };

/// Whether tasks can be sent to a node now.
pub fn is_linked(node: &NodeContext, peer: NodeId) -> bool {
    node.links.is_connected_on(peer, Lane::Tasks)
}

/// A session that a connection may try to attach to.
#[derive(Debug)]
pub struct Claimed {
    /// The full JID.
    pub jid: FullJid,
    /// Its route.
    pub route: Route,
    /// The client's proof, which the session checks.
    pub claim: Claim,
}

/// Finds the session of the stream `previd`, and confirms that the login was not revoked. After `None`, [`resume`] decides.
///
/// `checked` is the time at which the login with a token has confirmed this, if it was part of the same request. That saves a read.
pub async fn locate(
    node: &Arc<NodeContext>,
    user: &BareJid,
    (previd, handled): (&str, Count),
    outbox: &Outbox,
    connection: ClientConnection,
    checked: Option<Instant>,
) -> Option<Claimed> {
    if node.config().limits.resume_s == 0 || !node.lease.holds() || *node.stopping.borrow() {
        return None;
    }
    let jid = session_of(previd, user).filter(|jid| node.routes.locate(jid).is_some())?;
    let _permit = node.admission().enter().await.ok()?;
    if is_futile(node, outbox) {
        return None;
    }
    let claim = Claim { hash: hash(previd, &jid), handled };
    // A node that could not reach the session may have closed the record. Only a move opens it again.
    let stream = records::key(&jid, claim.hash);
    let is_checked = checked.is_some_and(|checked| checked.elapsed() < MAX_CHECK_AGE);
    if !is_checked
        && recheck::is_revoked_or_closed(node, user, Some(connection), Some(stream)).await != Ok(false)
    {
        return None;
    }
    Some(Claimed { route: node.routes.locate(&jid)?, claim, jid })
}

/// Attaches a connection to a session of this node. Returns the number of the client's stanzas that are handled, or `None` if the
/// session has to be [moved](resume) instead.
///
/// The connection was `accepted_by` any node and `opened` at this time. It does not displace a newer one.
pub async fn attach(
    node: Arc<NodeContext>,
    jid: FullJid,
    owner: BindIndex,
    request: AttachRequest,
    accepted_by: NodeId,
    opened: Option<Instant>,
    serve: Serve,
) -> Option<Count> {
    let handle = deliver::wait_for_session(&node, &jid, owner).await.filter(|handle| handle.jid == jid)?;
    handle.attach(Attach { handle: Arc::clone(&handle), request, accepted_by, opened, serve }).await
}

/// Appends the age of the claiming connection to a claim. Unlike a time of day, an age needs no common clock.
///
/// # Errors
/// As [`wire::encode`].
pub fn with_age(mut claim: Vec<u8>, opened: Instant) -> Result<Bytes, WireError> {
    claim.extend(wire::encode(&opened.elapsed())?);
    Ok(claim.into())
}

/// When the claiming connection was opened, from the bytes that [`with_age`] has appended.
///
/// # Errors
/// As [`wire::decode`].
pub fn opened_at(age: &[u8]) -> Result<Option<Instant>, WireError> {
    if age.is_empty() { Ok(None) } else { Ok(Instant::now().checked_sub(wire::decode(age)?)) }
}

/// Resumes the stream `previd` by moving its session, for a client that has handled `handled` stanzas. Returns the session, and
/// how many stanzas of the client are handled.
///
/// # Errors
/// [`ResumeError`] for the client, which can bind a resource instead.
pub async fn resume(
    node: &Arc<NodeContext>,
    user: &BareJid,
    (previd, handled): (&str, Count),
    outbox: &Rc<Outbox>,
    connection: Option<ClientConnection>,
) -> Result<(Arc<SessionHandle>, Count), ResumeError> {
    if node.config().limits.resume_s == 0 {
        return Err(ResumeError::Unsupported);
    }
    if !node.lease.holds() || *node.stopping.borrow() {
        return Err(ResumeError::Unavailable);
    }
    let Some(jid) = session_of(previd, user) else {
        node.metrics.streams.resumed(Resumed::Failed);
        return Err(UNKNOWN);
    };

    let mut permit = Some(node.admission().enter().await.map_err(|_| ResumeError::Unavailable)?);
    if is_futile(node, outbox) {
        return Err(ResumeError::Unavailable);
    }
    // If the store fails, the session's own check decides.
    if recheck::is_revoked(node, user, connection).await == Ok(true) {
        node.metrics.streams.resumed(Resumed::Failed);
        return Err(UNKNOWN);
    }

    let claim = Claim { hash: hash(previd, &jid), handled };
    let fetched = tokio::select! {
        biased;
        fetched = find(node, &jid, claim, outbox.opened()) => fetched,
        never = release_if_unreachable(node, &jid, &mut permit) => never,
    };
    if permit.is_none() && fetched.is_err() {
        // All clients of a dead node continue at the same moment, and each needs a commit.
        permit.replace(node.admission().enter().await.map_err(|_| ResumeError::Unavailable)?);
    }

    node.metrics.streams.resumed(match &fetched {
        Ok(handed) if handed.from == node.node_id => Resumed::Here,
        Ok(_) => Resumed::Elsewhere,
        Err(_) => Resumed::Failed,
    });
    let handed = match fetched {
        // The client may have resumed the stream by another attempt, so its record must stay open.
        Err(UNKNOWN) if outbox.pressure().is_abandoned() => return Err(ResumeError::Unavailable),
        Err(UNKNOWN) => {
            // §5: the answer contains the number of handled stanzas from the store. Then the client can bind a resource.
            let closed = records::close(node, &jid, &claim.hash).await;
            // The next messages of the client must arrive after those that the lost node had stored. After the timeout, the
            // client gets its answer anyway.
            let _ = timeout(ROUTE_UPDATE_TIMEOUT, node.announced_losses().all(node)).await;
            return Err(closed.map_or(ResumeError::Unavailable, |handled| ResumeError::Unknown { handled }));
        }
        fetched => fetched?,
    };

    let handled = handed.handled;
    debug!(%jid, member = node.links.name(handed.from), "stream resumed");
    let session = Session::resume(node, jid, handed, outbox, connection);
    handoff::register(node, &session).await;
    Ok((session, handled))
}

/// Releases the permit once the session's node cannot be reached. The resumption then waits until that node is declared down,
/// so a few of its clients would block all logins for seconds.
async fn release_if_unreachable(node: &NodeContext, jid: &FullJid, permit: &mut Option<BindPermit>) -> ! {
    while node
        .routes
        .locate(jid)
        .is_none_or(|route| route.node == node.node_id || is_linked(node, route.node))
    {
        sleep(LINK_CHECK_INTERVAL).await;
    }
    *permit = None;
    std::future::pending().await
}

/// Fetches the session from its node. If another connection has resumed it in the meantime, the session is fetched from there:
/// the newest connection gets the stream (§5).
async fn find(
    node: &Arc<NodeContext>,
    jid: &FullJid,
    claim: Claim,
    opened: Instant,
) -> Result<TransferredSession, ResumeError> {
    let mut asked = None;
    for _ in 0..ATTEMPTS {
        let other = || node.routes.locate(jid).filter(|route| Some(route.index) != asked);
        let mut route = other();
        if route.is_none() && node.routes.barrier().await.is_ok() {
            // The session may have been bound on another node a moment ago.
            route = other();
        }
        let Some(route) = route else { return Err(UNKNOWN) };
        asked = Some(route.index);
        match fetch(node, jid, &route, claim, opened).await {
            Err(ResumeError::Unknown { .. }) => {}
            fetched => return fetched,
        }
    }
    Err(UNKNOWN)
}

async fn fetch(
    node: &Arc<NodeContext>,
    jid: &FullJid,
    route: &Route,
    claim: Claim,
    opened: Instant,
) -> Result<TransferredSession, ResumeError> {
    if route.node == node.node_id {
        let to = (node.node_id, node.links.incarnation());
        let handed = hand_over_local(node, jid, route.index, claim, Some(opened), to).await;
        if handed == Err(TransferError::Unavailable) {
            tokio::spawn(remove_lost_route(Arc::clone(node), jid.clone(), *route));
        }
        return handed.map_err(not_handed);
    }

    let token = with_age(claim.hash.into(), opened).map_err(|_| ResumeError::Unavailable)?;
    let task = TakeStream { jid: jid.clone(), owner: route.index, token, handled: claim.handled.0 };
    let bytes = match node.links.request(route.node, task, HANDOVER_TIMEOUT).await {
        Ok(StreamTaken::Taken(bytes)) => bytes,
        Ok(StreamTaken::TooHigh { handled, sent }) => {
            return Err(ResumeError::TooHigh(TooHigh { handled: Count(handled), sent: Count(sent) }));
        }
        Ok(StreamTaken::Unavailable) => {
            tokio::spawn(remove_lost_route(Arc::clone(node), jid.clone(), *route));
            return Err(ResumeError::Unavailable);
        }
        Ok(_) => return Err(UNKNOWN),
        Err(error) => {
            info!(
                %jid, member = node.links.name(route.node), %error,
                "cannot fetch a session from another node for resumption"
            );
            tokio::spawn(remove_lost_route(Arc::clone(node), jid.clone(), *route));
            return Err(UNKNOWN);
        }
    };

    let handed = TransferredSession::decode(&bytes).map_err(|error| {
        warn!(
            %jid, member = node.links.name(route.node), %error,
            "cannot decode a session from another node: resumption fails"
        );
        tokio::spawn(remove_lost_route(Arc::clone(node), jid.clone(), *route));
        UNKNOWN
    })?;

    // Wait until look-ups in this node's route table find the session here.
    let _ = timeout(ROUTE_UPDATE_TIMEOUT, node.routes.wait_for(handed.index.log_index())).await;
    Ok(handed)
}

fn not_handed(why: TransferError) -> ResumeError {
    match why {
        TransferError::Unknown | TransferError::Moving => UNKNOWN,
        TransferError::Unavailable => ResumeError::Unavailable,
        TransferError::TooHigh(too_high) => ResumeError::TooHigh(too_high),
    }
}

/// The session may have been moved to this node although its answer was lost. Then no node has the session, and its route is
/// removed.
async fn remove_lost_route(node: Arc<NodeContext>, jid: FullJid, old: Route) {
    let known = wait::until_routes(&*node.routes, || {
        node.routes.locate(&jid).is_none_or(|route| route.index != old.index)
    });
    // A move that has not arrived by then will not arrive.
    let _ = timeout(HANDOVER_TIMEOUT, known).await;
    let Some(route) = node.routes.locate(&jid).filter(|route| route.node == node.node_id) else { return };
    if route.index != old.index && deliver::wait_for_session(&node, &jid, route.index).await.is_none() {
        warn!(%jid, "a session was lost in transfer from another node: the client must start a new session");
        // An error means that the address has another owner.
        let _ = node.routes.unbind(&jid, route.index).await;
        // Other sessions of the account get the messages that were pending for this one.
        waiting_messages::notify_available_now(&node, &jid.to_bare());
    }
}

/// Hands a session of this node over to the connection that claims it. If another one does this at the same time, waits until
/// that has finished.
async fn hand_over_local(
    node: &NodeContext,
    jid: &FullJid,
    owner: BindIndex,
    claim: Claim,
    opened: Option<Instant>,
    to: (NodeId, Incarnation),
) -> Result<TransferredSession, TransferError> {
    let session = deliver::wait_for_session(node, jid, owner).await.filter(|session| session.jid == *jid);
    let handed = session.ok_or(TransferError::Unknown)?.hand_over(claim, opened, to).await;
    if handed == Err(TransferError::Moving) {
        let _ = timeout(CONCURRENT_RESUME_TIMEOUT, node.sessions.gone(owner)).await;
    }
    handed
}

/// Hands a session of this node over to another node.
pub async fn hand_over(node: &Arc<NodeContext>, to: (NodeId, Incarnation), task: &TakeStream) -> StreamTaken {
    let Some((&hash, age)) = task.token.split_first_chunk() else { return StreamTaken::Unknown };
    let Ok(opened) = opened_at(age) else { return StreamTaken::Unknown };
    let claim = Claim { hash, handled: Count(task.handled) };
    let check_size = |bytes: Bytes| match bytes.len() {
        0..=MAX_SESSION_BYTES => Ok(bytes),
        length => Err(WireError::TooLarge(length)),
    };
    match hand_over_local(node, &task.jid, task.owner, claim, opened, to).await {
        Ok(handed) => match handed.encode().and_then(check_size) {
            Ok(bytes) => StreamTaken::Taken(bytes),
            Err(error) => {
                warn!(jid = %task.jid, %error, "cannot encode a session for another node: resumption fails");
                // Its contacts and rooms have to learn that it has ended, and senders that their stanzas were not delivered.
                Box::pin(handoff::lost(node, task.jid.clone(), handed)).await;
                StreamTaken::Unknown
            }
        },
        Err(TransferError::Unknown | TransferError::Moving) => StreamTaken::Unknown,
        Err(TransferError::Unavailable) => StreamTaken::Unavailable,
        Err(TransferError::TooHigh(TooHigh { handled, sent })) => {
            StreamTaken::TooHigh { handled: handled.0, sent: sent.0 }
        }
    }
}
