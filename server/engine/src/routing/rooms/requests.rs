//! Takes requests to the node of their room.
//!
//! This node has a queue for each room that it has requests for. It sends one batch at a time, and repeats it until a node has
//! handled it. The requests are numbered, and the room stores the last number, so it handles each once and in order even if it
//! moves meanwhile.
//!
//! A client's stanzas to other addresses wait behind its requests for up to 2 s. Messages on a resumable stream wait up to
//! `cluster.down_ms` plus 10 s: if they were stored earlier, they would not count as handled, and the client could send them
//! twice.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, sleep, timeout};
use tracing::debug;

use althing_base::metrics::{ChatStage, ChatTimer};
use althing_base::rules::room_events::Attendance;
use althing_base::rules::shared_stanza::SharedStanza;
use althing_cluster::node_id::{Incarnation, NodeId};
use althing_cluster::routes::BindIndex;
use althing_cluster::task::AskRoom;
use althing_cluster::wire;
use althing_proto::jid::{BareJid, Jid};
use althing_proto::ns;
use althing_proto::stanza::{IqType, Kind, MessageType, PresenceType, Stanza, StanzaCondition, StanzaError};
use althing_proto::stanza_id::StanzaId;
use althing_proto::time::Timestamp;
use althing_proto::xml::writer::hashed_form;
use althing_storage::{MAX_LARGE_MESSAGE_BYTES, SendKey, current_cause};

use super::{failed_answer, host_of, record_lead};
use crate::core::context::NodeContext;
use crate::core::effect::Effect;
use crate::routing::failover;
use crate::routing::servers::refusals;
use crate::session::state::SessionState;
use crate::session::state::sent_messages::Occurrence;
use crate::session::stream::acknowledgements::{AckGuard, as_first_sent};

/// With more stanzas of one client that rooms have not handled, the server does not read its socket.
pub(crate) const MAX_UNHANDLED_PER_SESSION: usize = 64;
/// Maximum size of a stanza to a room, in bytes. A message may be as large as the store accepts.
const MAX_STANZA_BYTES: usize = 512 << 10;
/// Maximum size of the requests that wait for one room, and for all rooms together, in bytes.
const MAX_ROOM_BYTES: usize = 16 << 20;
const MAX_NODE_BYTES: usize = 128 << 20;
/// The memory that a request takes besides its stanza, in bytes.
pub(super) const REQUEST_OVERHEAD_BYTES: usize = 512;
/// A batch ends when it has this many bytes.
const BATCH_BYTES: usize = 128 << 10;
/// How long one attempt waits for the room's node.
pub const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(20);
/// After this time, a request is not sent again. It is much longer than it takes to declare a node down.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_mins(1);
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// A request to a room. Nodes of different releases exchange it: fields never change, and new cases are added at the end.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Request {
    /// A stanza to the room or to an occupant.
    Stanza {
        /// The stanza.
        stanza: SharedStanza,
        /// The session that has sent it, if any.
        session: Option<BindIndex>,
        /// Stays the same if the client sends the message again after it has lost its connection.
        fingerprint: Option<StanzaId>,
    },
    /// A session says whether it is in the room.
    Attendance {
        /// Its address.
        jid: Jid,
        /// Its bind index.
        session: BindIndex,
        /// Whether it is in the room.
        attendance: Attendance,
    },
    /// A change by an operator, in the encoding of the module.
    Operator(Bytes),
    /// The stored rows of the room may have changed.
    Refresh,
    /// The server of this domain is lost, so its users leave the room.
    DomainLost(String),
    /// The previous stanza was this user's own request to leave, and not the end of its session. Since version 5.
    Left(BareJid),
    /// A stanza of an application. The room commits a record of its result, or answers with a [`PostRefusal`]. Since version 5.
    Post {
        /// A message to all occupants, or a request to moderate one. Its sender need not be in the room.
        stanza: SharedStanza,
        /// The key of the record.
        key: SendKey,
    },
    /// A request of the API key with this name, which its events name. Since version 5.
    Caused(String, Box<Request>),
}

/// A request that travels inside a [`Request::Operator`].
/// Fields never change, and new cases are added at the end.
#[derive(Debug, Serialize, Deserialize)]
pub enum AddedRequest {
    /// Asks whether the room permits the sender to send such a message. It changes nothing.
    CheckSender {
        /// The message, without its content.
        message: SharedStanza,
        /// Whether it would be a [`Request::Post`].
        is_post: bool,
    },
    /// The reply to a slash command.
    Reply {
        /// A message of the room.
        message: SharedStanza,
        /// The client that has sent the command, if the reply is private.
        only_to: Option<Jid>,
    },
}

impl AddedRequest {
    /// The first byte of the encoding. No change by an operator has this number.
    const TAG: u8 = 250;

    /// `None` if the content of a [`Request::Operator`] is something else.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        wire::decode(bytes.strip_prefix(&[Self::TAG])?).ok()
    }
}

/// Sends an added request to `room`, and returns its refusal, if any.
///
/// # Errors
/// The reason why the room has not handled it.
pub async fn ask_added(
    node: &Arc<NodeContext>,
    room: &BareJid,
    request: &AddedRequest,
) -> Result<Option<StanzaError>, String> {
    let bytes = wire::encode(&(AddedRequest::TAG, request)).map_err(|error| error.to_string())?;
    let Err(reason) = ask(node, room, Request::Operator(bytes.into())).await else { return Ok(None) };
    match PostRefusal::decode(&reason) {
        Some(PostRefusal::Error(error)) => Ok(Some(error)),
        Some(PostRefusal::Repeated) | None => Err(reason),
    }
}

/// Why a room has not sent the message of a [`Request::Post`].
#[derive(Debug)]
pub enum PostRefusal {
    /// Its key has a record already.
    Repeated,
    /// A client would have got this error.
    Error(StanzaError),
}

impl PostRefusal {
    const REPEATED: &str = "repeated";

    /// The reason in [`Refusals`].
    pub fn encode(self) -> String {
        match self {
            PostRefusal::Repeated => Self::REPEATED.to_owned(),
            PostRefusal::Error(error) => {
                format!("{}\n{}", error.condition.name(), error.text.unwrap_or_default())
            }
        }
    }

    /// `None` if the reason does not come from the room.
    pub(crate) fn decode(reason: &str) -> Option<Self> {
        if reason == Self::REPEATED {
            return Some(PostRefusal::Repeated);
        }
        let (name, text) = reason.split_once('\n')?;
        Some(PostRefusal::Error(StanzaError::new(StanzaCondition::from_name(name)?, text)))
    }
}

/// How far the sender of a [`Request::Stanza`] is ahead of its rate. Nodes before version 6 ignore it.
#[derive(Debug)]
pub struct RateLead(pub Duration);

impl RateLead {
    const PREFIX: &str = "lead_ms=";

    /// The entry in [`Refusals`].
    pub fn encode(self) -> String {
        format!("{}{}", Self::PREFIX, self.0.as_millis())
    }

    fn decode(entry: &str) -> Option<Self> {
        Some(RateLead(Duration::from_millis(entry.strip_prefix(Self::PREFIX)?.parse().ok()?)))
    }
}

impl Request {
    /// The request inside [`Request::Caused`], or else this one.
    pub fn content(&self) -> &Request {
        if let Request::Caused(_, request) = self { request } else { self }
    }

    /// The name of the API key that has made the request.
    pub fn cause(&self) -> Option<&str> {
        if let Request::Caused(cause, _) = self { Some(cause) } else { None }
    }

    /// Whether this is a message, or a presence such as the join that later messages depend on. These outlast a failover.
    fn is_chat(&self) -> bool {
        let Request::Stanza { stanza, .. } = self else { return false };
        stanza.stanza().is_some_and(|stanza| !matches!(stanza.kind(), Kind::Iq(_)))
    }

    /// Whether this is a stanza of a user of another server.
    pub fn is_from_other_server(&self, node: &NodeContext) -> bool {
        let Request::Stanza { stanza, session: None, .. } = self else { return false };
        stanza.stanza().and_then(Stanza::from).is_some_and(|from| node.is_remote(from))
    }
}

/// Requests of one node to one room.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Batch {
    /// The room.
    pub room: BareJid,
    /// The sending node.
    pub node: NodeId,
    /// Its incarnation.
    pub incarnation: Incarnation,
    /// When its process started.
    pub started: Timestamp,
    /// The requests with their numbers, in order.
    pub requests: Vec<(u64, Request)>,
}

/// The numbers of the operators' requests in a batch that were refused, each with the reason. For a stanza, the entry is a
/// [`RateLead`].
pub type Refusals = Vec<(u64, String)>;

/// Hands a batch to its room on this node. The result is `None` if the batch has to be sent again. The module of the rooms adds
/// this function to the state of the node.
pub struct LocalRooms(pub fn(&Arc<NodeContext>, Batch) -> BoxFuture<'static, Option<Refusals>>);

/// The requests of this node that rooms have not handled yet.
#[derive(Default)]
pub struct RoomQueues(Mutex<Queues>);

#[derive(Default)]
struct Queues {
    rooms: HashMap<BareJid, Queue>,
    bytes: usize,
    last_number: u64,
}

#[derive(Default)]
struct Queue {
    waiting: VecDeque<Queued>,
    bytes: usize,
    /// The bytes and requests of the batch in progress. They are kept here, so that a restarted task releases them.
    batch_bytes: usize,
    batch_requests: i64,
}

struct Queued {
    number: u64,
    request: Request,
    bytes: usize,
    since: Instant,
    /// How often the node had lost its lease. After another loss, the request is void.
    losses: u64,
    waiters: Waiters,
}

/// The parties that wait until a request is handled.
#[derive(Default)]
struct Waiters {
    ack_guard: Option<AckGuard>,
    session: Option<watch::Sender<usize>>,
    caller: Option<oneshot::Sender<Result<(), String>>>,
    /// Times a message to all occupants until it is dropped.
    _timer: Option<ChatTimer>,
}

impl Drop for Waiters {
    fn drop(&mut self) {
        // First, so that the stanza counts as handled when the session continues.
        drop(self.ack_guard.take());
        if let Some(unhandled) = &self.session {
            unhandled.send_modify(|count| *count -= 1);
        }
    }
}

/// Sends a stanza to `room`. If it comes from a client, it is acknowledged (XEP-0198) when the room has committed its effects.
///
/// # Errors
/// The error for the sender.
pub fn send_stanza(
    node: &Arc<NodeContext>,
    room: BareJid,
    stanza: &Stanza,
    session: Option<&SessionState>,
    ack_guard: Option<&AckGuard>,
) -> Result<(), StanzaError> {
    let mut shared = SharedStanza::from(stanza.clone());
    let limit = match stanza.kind() {
        Kind::Message(_) => MAX_LARGE_MESSAGE_BYTES,
        Kind::Presence(_) | Kind::Iq(_) => MAX_STANZA_BYTES,
    };
    if shared.xml().len() > limit {
        let text = format!("a stanza to a room may have at most {limit} bytes");
        let error = StanzaError::new(StanzaCondition::PolicyViolation, text);
        match stanza.kind() {
            // An answer gets no error (RFC 6120 §8.2.3).
            Kind::Iq(IqType::Result | IqType::Error) => shared = failed_answer(stanza, &error).into(),
            _ => return Err(error),
        }
    }

    let counter = session.map(|session| session.room_stanza_counter().clone());
    let is_groupchat = stanza.kind() == Kind::Message(MessageType::Groupchat);
    let waiters = Waiters {
        ack_guard: ack_guard.cloned(),
        session: counter.inspect(|unhandled| unhandled.send_modify(|count| *count += 1)),
        caller: None,
        _timer: is_groupchat.then(|| node.metrics.chats.begin(stanza, ChatStage::Commit)),
    };
    let fingerprint = fingerprint(node, session, stanza, shared.xml());

    let is_unavailable = stanza.kind() == Kind::Presence(PresenceType::Unavailable);
    // A client that follows the activity of its rooms (XEP-0437) enters and leaves them as it needs.
    let follows =
        |session: &SessionState| session.is_directed_to(&BareJid::from_parts(None, room.domain()).into());
    let leaving =
        session.filter(|session| is_unavailable && session.directed_to(&room).is_some() && !follows(session));
    let left = leaving.map(|it| (room.clone(), it.account().clone()));

    let session = session.map(SessionState::index);
    enqueue(node, room, Request::Stanza { stanza: shared, session, fingerprint }, waiters)?;
    if let Some((room, user)) = left {
        post(node, room, Request::Left(user));
    }
    Ok(())
}

/// Identifies a message that its client or another server sends again: by its origin-id (XEP-0359), or else by its place in the
/// resumable stream of a client.
fn fingerprint(
    node: &NodeContext,
    session: Option<&SessionState>,
    message: &Stanza,
    xml: &[u8],
) -> Option<StanzaId> {
    if !matches!(
        message.kind(),
        Kind::Message(MessageType::Groupchat | MessageType::Chat | MessageType::Normal)
    ) {
        return None;
    }

    let place_in_stream = || session?.ack_guard()?.stanza_id(node.stream_secret.get()?, message, xml);
    if !message.element().has_child("origin-id", ns::STANZA_ID) {
        return place_in_stream();
    }

    // The new session can have another resource.
    let author = match session {
        Some(session) => session.account().clone(),
        None => message.from().filter(|from| node.is_remote(from))?.to_bare(),
    };
    let first = as_first_sent(message).as_ref().unwrap_or(message).with_from(author);
    let id = StanzaId::derived(b"origin-id", &[&hashed_form(&first.to_bytes())]);

    // The room knows only the bind of the first copy, which may be from before a move or from an earlier session.
    let is_repetition = session.is_some_and(|session| {
        let number = session.ack_guard().map(AckGuard::number);
        session.sent_messages.lock().record(id, number, node.now()) == Occurrence::Repeated
    });
    if is_repetition { place_in_stream() } else { Some(id) }
}

/// Tells `room` whether the session is in it.
pub(crate) fn report_attendance(node: &Arc<NodeContext>, room: &BareJid, session: &SessionState) {
    let jid = session.jid().clone().into();
    let attendance = session.attendance(room);
    let request = Request::Attendance { jid, session: session.index(), attendance };
    // If the queue is full, the room asks again.
    let _ = enqueue(node, room.clone(), request, Waiters::default());
}

/// Sends a request to `room`, unless too many are waiting for it.
pub fn post(node: &Arc<NodeContext>, room: BareJid, request: Request) {
    if let Err(error) = enqueue(node, room.clone(), request, Waiters::default()) {
        debug!(jid = %room, %error, "a request to a room was dropped");
    }
}

/// Sends a request to `room`, and waits until it is handled.
///
/// # Errors
/// The reason, for an operator.
pub async fn ask(node: &Arc<NodeContext>, room: &BareJid, request: Request) -> Result<(), String> {
    let (caller, result) = oneshot::channel();
    let waiters = Waiters { ack_guard: None, session: None, caller: Some(caller), _timer: None };
    let request = match current_cause() {
        Some(cause) => Request::Caused(cause, Box::new(request)),
        None => request,
    };
    enqueue(node, room.clone(), request, waiters).map_err(|error| error.to_string())?;
    result.await.unwrap_or_else(|_| Err("this node has lost contact with its cluster".to_owned()))
}

fn enqueue(
    node: &Arc<NodeContext>,
    room: BareJid,
    request: Request,
    waiters: Waiters,
) -> Result<(), StanzaError> {
    let bytes = REQUEST_OVERHEAD_BYTES
        + match request.content() {
            Request::Stanza { stanza, .. } | Request::Post { stanza, .. } => stanza.xml().len(),
            Request::Operator(change) => change.len(),
            Request::Attendance { .. }
            | Request::Refresh
            | Request::DomainLost(_)
            | Request::Left(_)
            | Request::Caused(..) => 0,
        };

    // Other servers can fill only half of each limit.
    let divisor = if request.is_from_other_server(node) { 2 } else { 1 };
    let queues = &mut *node.state::<RoomQueues>().0.lock();
    if queues.bytes > MAX_NODE_BYTES / divisor
        || queues.rooms.get(&room).is_some_and(|queue| queue.bytes > MAX_ROOM_BYTES / divisor)
    {
        let text = "too many stanzas are waiting for this room: try again later";
        return Err(StanzaError::new(StanzaCondition::ResourceConstraint, text));
    }

    let queue = match queues.rooms.entry(room) {
        Entry::Occupied(entry) => entry.into_mut(),
        Entry::Vacant(entry) => {
            let room = entry.key().clone();
            node.runtime.spawn(node.restarting("room_queue", move |node| empty_queue(node, room.clone())));
            entry.insert(Queue::default())
        }
    };

    queues.last_number += 1;
    queues.bytes += bytes;
    queue.bytes += bytes;
    let number = queues.last_number;
    let since = Instant::now();
    let losses = node.lease.losses();
    queue.waiting.push_back(Queued { number, request, bytes, since, losses, waiters });
    node.metrics.rooms.waiting.inc();
    Ok(())
}

impl Queues {
    /// Takes the next batch for `room`, and releases the previous one. Removes the queue if it is empty.
    fn take_batch(&mut self, node: &NodeContext, room: &BareJid) -> Option<Vec<Queued>> {
        let queue = self.rooms.get_mut(room)?;
        queue.bytes -= queue.batch_bytes;
        self.bytes -= queue.batch_bytes;
        node.metrics.rooms.waiting.sub(queue.batch_requests);
        let Some(losses) = queue.waiting.front().map(|first| first.losses) else {
            self.rooms.remove(room);
            return None;
        };
        let mut bytes = 0;
        let fits = |queued: &&Queued| {
            let has_capacity = bytes < BATCH_BYTES;
            bytes += queued.bytes;
            has_capacity && queued.losses == losses
        };
        let count = queue.waiting.iter().take_while(fits).count();
        queue.batch_bytes = queue.waiting.iter().take(count).map(|queued| queued.bytes).sum();
        queue.batch_requests = i64::try_from(count).unwrap_or(i64::MAX);
        Some(queue.waiting.drain(..count).collect())
    }
}

/// Sends the requests for `room` until none is left.
async fn empty_queue(node: Arc<NodeContext>, room: BareJid) {
    loop {
        let Some(batch) = node.state::<RoomQueues>().0.lock().take_batch(&node, &room) else { return };
        let needs_error = batch.iter().any(|it| it.waiters.ack_guard.is_none() && it.request.is_chat());
        let result = tokio::select! {
            biased;
            result = send_batch(&node, &room, &batch) => result,
            () = failover::interrupted(&node), if needs_error => {
                let text = "the database is unavailable: the stanza may still reach the room";
                Err(Failure::Refused(StanzaError::new(StanzaCondition::RemoteServerTimeout, text)))
            }
        };
        for queued in batch {
            finish(&node, &room, queued, &result).await;
        }
    }
}

/// Why a batch is not sent again.
enum Failure {
    /// The sessions of this node have ended. Their clients repeat the stanzas on another node.
    LeaseLost,
    /// The senders get this error.
    Refused(StanzaError),
}

async fn send_batch(node: &Arc<NodeContext>, room: &BareJid, queued: &[Queued]) -> Result<Refusals, Failure> {
    let Some(last) = queued.last() else { return Ok(Refusals::new()) };
    loop {
        if (!node.lease.holds() && !node.lease.serving().await) || node.lease.losses() != last.losses {
            return Err(Failure::LeaseLost);
        }
        let may_wait = || {
            queued.iter().any(|it| it.request.is_chat())
                && !failover::has_expired(node, last.since + REQUEST_TIMEOUT)
        };
        if last.since.elapsed() > REQUEST_TIMEOUT && !may_wait() {
            let text = "the room is not responding: try again later";
            return Err(Failure::Refused(StanzaError::new(StanzaCondition::RemoteServerTimeout, text)));
        }

        let batch = Batch {
            room: room.clone(),
            node: node.node_id,
            incarnation: node.links.incarnation(),
            started: node.started,
            requests: queued.iter().map(|queued| (queued.number, queued.request.clone())).collect(),
        };
        if let Some(refusals) = attempt(node, batch).await {
            return Ok(refusals);
        }
        sleep(RETRY_DELAY).await;
    }
}

async fn attempt(node: &Arc<NodeContext>, batch: Batch) -> Option<Refusals> {
    let host = host_of(node, &batch.room);
    if host == node.node_id {
        return timeout(ATTEMPT_TIMEOUT, node.state::<LocalRooms>().0(node, batch)).await.ok().flatten();
    }
    let task = AskRoom { requests: wire::encode(&batch).ok()?.into() };
    match node.links.request(host, task, ATTEMPT_TIMEOUT).await {
        Ok(refusals) => refusals,
        Err(error) => {
            debug!(
                jid = %batch.room, member = node.links.name(host), %error, "room's node is not responding"
            );
            None
        }
    }
}

/// Passes the result of its batch to all who wait for a request.
async fn finish(
    node: &Arc<NodeContext>,
    room: &BareJid,
    mut queued: Queued,
    result: &Result<Refusals, Failure>,
) {
    let refusal = match result {
        Ok(refusals) => {
            refusals.iter().find(|(number, _)| *number == queued.number).map(|(_, why)| why.clone())
        }
        Err(Failure::LeaseLost) => {
            if let Some(ack_guard) = queued.waiters.ack_guard.take() {
                ack_guard.never_acknowledge();
            }
            return;
        }
        Err(Failure::Refused(error)) => {
            if let Request::Stanza { stanza, .. } = &queued.request
                && let Some(stanza) = stanza.stanza()
            {
                let answer: Vec<_> = stanza.error(error.clone()).map(Effect::Route).into_iter().collect();
                refusals::refuse(node, stanza, answer, queued.waiters.ack_guard.as_ref()).await;
            }
            error.text.clone()
        }
    };

    if let Request::Stanza { stanza, .. } = &queued.request
        && let Some(RateLead(lead)) = refusal.as_deref().and_then(RateLead::decode)
        && let Some(stanza) = stanza.stanza()
        && let Some(from) = stanza.from()
    {
        record_lead(node, &from.to_bare(), room, stanza, lead);
    }

    if let Some(caller) = queued.waiters.caller.take() {
        // The caller may have stopped waiting.
        let _ = caller.send(refusal.map_or(Ok(()), Err));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_restarted_task_releases_the_batch_of_its_predecessor() {
        let mut node = crate::testing::context();
        node.add_state(RoomQueues::default());
        let node = Arc::new(node);
        let room: BareJid = "team@conference.localhost".parse().unwrap();
        let queues = &node.state::<RoomQueues>().0;
        // An existing queue gets no task.
        queues.lock().rooms.insert(room.clone(), Queue::default());
        enqueue(&node, room.clone(), Request::Refresh, Waiters::default()).unwrap();
        assert!(queues.lock().take_batch(&node, &room).is_some());
        empty_queue(Arc::clone(&node), room).await;
        assert_eq!((queues.lock().bytes, node.metrics.rooms.waiting.get()), (0, 0));
    }
}
