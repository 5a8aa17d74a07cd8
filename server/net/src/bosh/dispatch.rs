//! Brings BOSH requests to their sessions, and answers back to their HTTP connections, on this node or another one.
//!
//! A request and its answer are two tasks that finish at once. So a request that is held occupies nothing on the link.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use data_encoding::HEXLOWER;
use parking_lot::Mutex;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::{sleep, timeout};
use tracing::debug;

use althing_base::metrics::WebAnswer;
use althing_base::runtime::clock;
use althing_base::runtime::web_body::{NODE_SEND_BYTES, SendBudget};
use althing_cluster::link::error::LinkError;
use althing_cluster::node_id::NodeId;
use althing_cluster::routes::NodeState;
use althing_cluster::task::{AbandonBoshRequest, AnswerBoshRequest, ClusterTask, ForwardBoshRequest};
use althing_engine::core::context::NodeContext;
use althing_proto::bosh::{Answer, Condition, Head, MAX_WAIT, Refusal};

use super::session;
use crate::web::request::Client;

/// The longest time that a request waits for its answer. Clients give up after 1.1 times [`MAX_WAIT`].
pub(crate) const ANSWER_TIMEOUT: Duration = Duration::from_secs(MAX_WAIT.as_secs() + 3);

/// Interval between two checks whether the owner of a session is still up.
const OWNER_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How many bytes of requests and answers may be on their way to other nodes: half of what fits into the queue of a link. Each
/// task counts as at least [`MIN_TASK_BYTES`], which limits their number too.
const MAX_LINK_BYTES: usize = 8 << 20;
const MIN_TASK_BYTES: usize = 2048;

/// A `sid` has the id of the owner and then 128 random bits, all in hexadecimal digits.
const OWNER_DIGITS: usize = 16;
const SID_DIGITS: usize = OWNER_DIGITS + 32;

/// An HTTP request that waits for its answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Requester {
    /// The node that has its connection.
    node: NodeId,
    /// Its number on that node.
    id: u64,
}

/// An event for a session.
pub(super) enum Event {
    /// A request with its body.
    Request(Requester, Bytes),
    /// The HTTP connection of a request is lost.
    Abandoned(Requester),
}

/// The way to a session of this node.
#[derive(Clone)]
struct Inbox {
    events: mpsc::Sender<Event>,
    is_encrypted: bool,
}

/// The BOSH sessions of a node, and the requests that wait on its HTTP connections.
pub struct Bosh {
    sessions: Mutex<HashMap<String, Inbox>>,
    waiting: Mutex<HashMap<u64, oneshot::Sender<Answer>>>,
    next_id: AtomicU64,
    on_links: Arc<Semaphore>,
    /// The memory for large requests on HTTP connections.
    pub(super) requests: SendBudget,
    /// The memory for large answers. It is separate, because anybody can begin a request.
    pub(super) answers: SendBudget,
}

impl Default for Bosh {
    fn default() -> Self {
        Bosh {
            sessions: Mutex::default(),
            waiting: Mutex::default(),
            // Another node may still answer a request that an earlier process has numbered.
            next_id: AtomicU64::new(clock::now().as_millis() << 20),
            on_links: Arc::new(Semaphore::new(MAX_LINK_BYTES)),
            requests: SendBudget::new(NODE_SEND_BYTES),
            answers: SendBudget::new(NODE_SEND_BYTES),
        }
    }
}

impl Bosh {
    pub(super) fn add_session(&self, sid: &str, events: mpsc::Sender<Event>, is_encrypted: bool) {
        self.sessions.lock().insert(sid.to_owned(), Inbox { events, is_encrypted });
    }

    pub(super) fn remove_session(&self, sid: &str) {
        self.sessions.lock().remove(sid);
    }

    fn inbox(&self, sid: &str) -> Option<Inbox> {
        self.sessions.lock().get(sid).cloned()
    }

    /// Passes a request to a session of this node. The error is the answer if the session does not take it.
    fn submit(&self, sid: &str, requester: Requester, is_encrypted: bool, body: Bytes) -> Result<(), Answer> {
        let inbox = self.inbox(sid).ok_or_else(unknown_session)?;
        if inbox.is_encrypted && !is_encrypted {
            // XEP-0124 §19.1: the session goes on.
            return Err(terminal(Condition::PolicyViolation, "this session needs TLS"));
        }
        inbox.events.try_send(Event::Request(requester, body)).map_err(|error| match error {
            TrySendError::Full(_) => Answer::busy(),
            TrySendError::Closed(_) => unknown_session(),
        })
    }

    fn abandon(&self, sid: &str, requester: Requester) {
        if let Some(inbox) = self.inbox(sid) {
            // If the queue is full, the request may get data, which is kept for its repetition.
            let _ = inbox.events.try_send(Event::Abandoned(requester));
        }
    }

    fn complete(&self, id: u64, answer: Answer) {
        let waiter = self.waiting.lock().remove(&id);
        if let Some(waiter) = waiter {
            // An error means that the HTTP connection was lost a moment ago.
            let _ = waiter.send(answer);
        }
    }
}

/// Registers a request until it is answered. If it is dropped earlier, the session learns that.
struct Waiting<'a> {
    node: &'a NodeContext,
    owner: NodeId,
    sid: &'a str,
    requester: Requester,
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        let bosh = self.node.state::<Bosh>();
        let id = self.requester.id;
        if bosh.waiting.lock().remove(&id).is_none() {
            return;
        }
        if self.owner == self.node.node_id {
            bosh.abandon(self.sid, self.requester);
        } else {
            post(self.node, self.owner, &AbandonBoshRequest { id, sid: self.sid.to_owned() }.into());
        }
    }
}

/// Returns the answer to a request, which may take until [`ANSWER_TIMEOUT`]. `client.secured` tells whether it came with TLS.
/// Dropping the future tells the session that the HTTP connection is lost.
pub(super) async fn exchange(
    node: &Arc<NodeContext>,
    client: Client,
    head: Head,
    body: Bytes,
) -> (WebAnswer, Answer) {
    let is_new = head.sid.is_none();
    let Some(sid) = head.sid.clone().or_else(|| new_sid(node)) else {
        return (WebAnswer::BoshBusy, Answer::busy());
    };
    let Some(owner) = owner_of(&sid) else { return (WebAnswer::Refused, unknown_session()) };

    let bosh = node.state::<Bosh>();
    let requester = Requester { node: node.node_id, id: bosh.next_id.fetch_add(1, Ordering::Relaxed) };
    let (waiter, answered) = oneshot::channel();
    bosh.waiting.lock().insert(requester.id, waiter);
    let _waiting = Waiting { node, owner, sid: &sid, requester };

    let is_remote = owner != node.node_id;
    let submitted = if is_new {
        session::start(node, &sid, client, (requester, head, &body[..])).map(|()| drop(body))
    } else if is_remote {
        let task =
            ForwardBoshRequest { id: requester.id, sid: sid.clone(), is_encrypted: client.secured, body };
        forward(node, owner, task)
    } else {
        bosh.submit(&sid, requester, client.secured, body)
    };
    if let Err(answer) = submitted {
        bosh.complete(requester.id, answer);
    }

    let answer = tokio::select! {
        biased;
        answer = timeout(ANSWER_TIMEOUT, answered) => answer.ok().and_then(Result::ok).unwrap_or_else(Answer::busy),
        answer = watch_owner(node, owner), if is_remote => answer,
    };
    let kind = match (answer.is_busy(), is_remote) {
        (true, _) => WebAnswer::BoshBusy,
        (false, true) => WebAnswer::BoshForwarded,
        (false, false) => WebAnswer::Bosh,
    };
    (kind, answer)
}

fn new_sid(node: &NodeContext) -> Option<String> {
    Some(format!("{}{}", node.node_id, HEXLOWER.encode_display(&node.random::<16>()?)))
}

fn owner_of(sid: &str) -> Option<NodeId> {
    if sid.len() != SID_DIGITS {
        return None;
    }
    let digits = sid.get(..OWNER_DIGITS)?;
    u64::from_str_radix(digits, 16).ok().map(NodeId::new)
}

/// Sends a request to the owner of its session. The error is the answer if it was not sent.
fn forward(node: &Arc<NodeContext>, owner: NodeId, task: ForwardBoshRequest) -> Result<(), Answer> {
    if !node.lease.holds() || *node.stopping.borrow() {
        // The client can retry through another node.
        return Err(Answer::busy());
    }
    let before = node.routes.node_state(owner);
    if !matches!(before, Some(NodeState::Up(_))) {
        return Err(unknown_session());
    }

    let refusal = |error: LinkError| match error {
        LinkError::TooLarge(_) => {
            terminal(Condition::PolicyViolation, "the request is too large for a cluster")
        }
        LinkError::NotMember(_) => unknown_session(),
        _ => Answer::busy(),
    };

    let weak = Arc::downgrade(node);
    let id = task.id;
    let bytes = task.body.len();
    let failed = move |error: LinkError| {
        if let Some(node) = weak.upgrade() {
            // The owner may have held the request, and crashed before it has confirmed the task.
            let answer = if node.routes.node_state(owner) == before { refusal(error) } else { owner_down() };
            node.state::<Bosh>().complete(id, answer);
        }
    };
    send(node, owner, &task.into(), bytes, failed).map_err(refusal)
}

fn owner_down() -> Answer {
    terminal(Condition::RemoteConnectionFailed, "the node of this session is down")
}

/// Returns an answer when the one of `owner` is not going to reach the client by this node.
async fn watch_owner(node: &NodeContext, owner: NodeId) -> Answer {
    let before = node.routes.node_state(owner);
    loop {
        sleep(OWNER_CHECK_INTERVAL).await;
        let state = node.routes.node_state(owner);
        if state != before || !matches!(state, Some(NodeState::Up(_))) {
            return owner_down();
        }
        if !node.lease.holds() || *node.stopping.borrow() {
            return Answer::busy();
        }
    }
}

/// Sends an answer to the HTTP connection of its request.
pub(super) fn reply(node: &NodeContext, to: Requester, answer: Answer) {
    if to.node == node.node_id {
        return node.state::<Bosh>().complete(to.id, answer);
    }
    let task =
        |Answer { status, body }: Answer| ClusterTask::from(AnswerBoshRequest { id: to.id, status, body });
    let bytes = answer.body.len();
    // If the other node refuses the task, the client repeats its request there or elsewhere.
    let substitute = match send(node, to.node, &task(answer), bytes, drop) {
        Ok(()) => return,
        Err(LinkError::TooLarge(_)) => {
            terminal(Condition::InternalServerError, "a stanza is too large for a cluster")
        }
        Err(_) => Answer::busy(),
    };
    post(node, to.node, &task(substitute));
}

/// Sends a task with a body of `bytes` bytes. Calls `failed` if the other node does not execute it.
fn send(
    node: &NodeContext,
    to: NodeId,
    task: &ClusterTask,
    bytes: usize,
    failed: impl FnOnce(LinkError) + Send + 'static,
) -> Result<(), LinkError> {
    let cost = u32::try_from(bytes.clamp(MIN_TASK_BYTES, MAX_LINK_BYTES)).unwrap_or(u32::MAX);
    let permit = Arc::clone(&node.state::<Bosh>().on_links).try_acquire_many_owned(cost);
    let permit = permit.map_err(|_| LinkError::Full)?;
    node.links.request_then(to, task, move |reply| {
        drop(permit);
        if let Err(error) = reply {
            failed(error);
        }
    })
}

/// Sends a small task. If it is lost, a timeout does its work.
fn post(node: &NodeContext, to: NodeId, task: &ClusterTask) {
    if let Err(error) = node.links.send_to_peer(to, task) {
        debug!(
            member = node.links.name(to),
            task = task.row().label,
            %error,
            "cannot send a bosh task to another node"
        );
    }
}

/// Takes a request that the node `from` has forwarded.
pub fn receive_request(node: &NodeContext, from: NodeId, task: ForwardBoshRequest) {
    let requester = Requester { node: from, id: task.id };
    if let Err(answer) = node.state::<Bosh>().submit(&task.sid, requester, task.is_encrypted, task.body) {
        reply(node, requester, answer);
    }
}

/// Takes the answer to a request that this node has forwarded.
pub fn receive_answer(node: &NodeContext, AnswerBoshRequest { id, status, body }: AnswerBoshRequest) {
    node.state::<Bosh>().complete(id, Answer { status, body });
}

/// Notes that the node `from` has lost the HTTP connection of a request.
pub fn receive_abandonment(node: &NodeContext, from: NodeId, task: &AbandonBoshRequest) {
    node.state::<Bosh>().abandon(&task.sid, Requester { node: from, id: task.id });
}

/// XEP-0124 §17.2.
pub(super) fn unknown_session() -> Answer {
    terminal(Condition::ItemNotFound, "there is no such session")
}

fn terminal(condition: Condition, text: &str) -> Answer {
    Refusal::new(condition, text).answer(false)
}
