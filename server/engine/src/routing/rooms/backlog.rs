//! Buffers the stanzas of components and remote servers that exceed the rate of a room.
//!
//! A client is paced by not reading its socket. A shared stream has to keep moving, so its stanzas wait here instead, in one queue
//! for each user and room.
//!
//! A component gets no acknowledgements, so its queues can be long. A remote server gets one only after the room's commit, and
//! acknowledgements are cumulative. Its queue is therefore flushed before it would stall the stream, and the room then rejects
//! whatever exceeds its [tolerance](super::rates::PACED_TOLERANCE).

use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use tracing::warn;

use althing_base::metrics::Dropped;
use althing_proto::jid::BareJid;
use althing_proto::stanza::{Stanza, StanzaCondition, StanzaError};

use super::requests::{self, REQUEST_OVERHEAD_BYTES, Request};
use super::{MAX_PAUSE, is_paced, pace};
use crate::core::context::NodeContext;
use crate::core::effect::Effect;
use crate::core::why::{Event, Reason};
use crate::routing::servers::refusals;
use crate::session::stream::acknowledgements::AckGuard;

/// Maximum size of one queue, of all queues of a component, and of all queues of the node, in bytes.
const MAX_QUEUE_BYTES: usize = 4 << 20;
const MAX_COMPONENT_BYTES: usize = 16 << 20;
const MAX_NODE_BYTES: usize = 64 << 20;
/// Maximum size of all queues of a remote domain, in bytes. It is below what servers send without an acknowledgement.
const MAX_REMOTE_BYTES: usize = 256 << 10;
/// Maximum delay of a remote server's stanza. It is below the usual timeouts for an acknowledgement.
const MAX_REMOTE_DELAY: Duration = Duration::from_secs(20);

/// The stanzas on this node that wait for the rate of a room.
#[derive(Default)]
pub struct Backlog(Mutex<Queues>);

#[derive(Default)]
struct Queues {
    /// Each queue has a task, which alone removes it.
    by_sender: HashMap<Sender, Queue>,
    domain_bytes: HashMap<String, usize>,
    bytes: usize,
}

#[derive(Clone, PartialEq, Eq, Hash)]
struct Sender {
    user: BareJid,
    room: BareJid,
}

#[derive(Default)]
struct Queue {
    delayed: VecDeque<Delayed>,
    bytes: usize,
}

struct Delayed {
    stanza: Stanza,
    bytes: usize,
    since: Instant,
    /// How often the node had lost its lease. After another loss, the stanza is void.
    losses: u64,
    /// `None` for a component.
    ack_guard: Option<AckGuard>,
}

impl Delayed {
    fn is_stalling_stream(&self) -> bool {
        let is_overdue = self.since.elapsed() >= MAX_REMOTE_DELAY;
        self.ack_guard.as_ref().is_some_and(|guard| is_overdue || guard.is_stream_full())
    }
}

/// Sends a stanza of a component or a remote server to `room`, as soon as its sender's rate permits.
///
/// # Errors
/// The error for the sender.
pub(crate) fn submit(
    node: &Arc<NodeContext>,
    room: BareJid,
    stanza: &Stanza,
    ack_guard: &AckGuard,
) -> Result<(), StanzaError> {
    let send_now = |room| requests::send_stanza(node, room, stanza, None, Some(ack_guard));
    let Some(from) = stanza.from() else { return send_now(room) };
    let sender = Sender { user: from.to_bare(), room };
    let is_remote = node.is_remote(from);
    let bytes = REQUEST_OVERHEAD_BYTES + stanza.to_bytes().len();

    let mut queues = node.state::<Backlog>().0.lock();
    if queues.first(&sender).is_none() && pace(node, &sender.user, &sender.room, stanza).is_none() {
        drop(queues);
        return send_now(sender.room);
    }

    let is_full = !queues.has_capacity(&sender, bytes, is_remote);
    if is_full && !is_remote && is_paced(stanza) {
        let text = "too many of your stanzas are waiting for this room's rate limit: send more slowly";
        return Err(StanzaError::new(StanzaCondition::ResourceConstraint, text));
    }
    if is_full || *node.stopping.borrow() {
        queues.flush(node, &sender);
        return send_now(sender.room);
    }

    let since = Instant::now();
    let losses = node.lease.losses();
    let ack_guard = is_remote.then(|| ack_guard.clone());
    queues.push(node, sender, Delayed { stanza: stanza.clone(), bytes, since, losses, ack_guard });
    Ok(())
}

/// Whether stanzas of `user` are buffered for `room`.
pub(super) fn has_stanzas(node: &NodeContext, user: BareJid, room: BareJid) -> bool {
    node.state::<Backlog>().0.lock().first(&Sender { user, room }).is_some()
}

/// Sends all buffered stanzas because the node is stopping, and waits until their rooms have handled them.
pub async fn flush_all(node: &Arc<NodeContext>) {
    let mut rooms = HashSet::new();
    {
        let mut queues = node.state::<Backlog>().0.lock();
        for sender in Vec::from_iter(queues.by_sender.keys().cloned()) {
            queues.flush(node, &sender);
            rooms.insert(sender.room);
        }
    }
    let wait_for = |room: BareJid| async move {
        // A room handles the requests of a node in order.
        if let Err(error) = requests::ask(node, &room, Request::Refresh).await {
            warn!(jid = %room, %error, "buffered stanzas may not have reached their room");
        }
    };
    join_all(rooms.into_iter().map(wait_for)).await;
}

/// Sends the queue of `sender` at its rate, until it is empty.
async fn drain(node: Arc<NodeContext>, sender: Sender) {
    loop {
        let Some(pause) = node.state::<Backlog>().0.lock().send_due(&node, &sender) else { return };
        sleep(pause.min(MAX_PAUSE)).await;
    }
}

impl Queues {
    fn first(&self, sender: &Sender) -> Option<&Delayed> {
        self.by_sender.get(sender)?.delayed.front()
    }

    fn has_capacity(&self, sender: &Sender, bytes: usize, is_remote: bool) -> bool {
        let (domain_limit, node_limit) = match is_remote {
            true => (MAX_REMOTE_BYTES, MAX_NODE_BYTES / 2),
            false => (MAX_COMPONENT_BYTES, MAX_NODE_BYTES),
        };
        let of_queue = self.by_sender.get(sender).map_or(0, |queue| queue.bytes);
        let of_domain = self.domain_bytes.get(sender.user.domain().as_str()).copied().unwrap_or(0);
        of_queue + bytes <= MAX_QUEUE_BYTES
            && of_domain + bytes <= domain_limit
            && self.bytes + bytes <= node_limit
    }

    fn push(&mut self, node: &Arc<NodeContext>, sender: Sender, delayed: Delayed) {
        self.bytes += delayed.bytes;
        *self.domain_bytes.entry(sender.user.domain().as_str().to_owned()).or_default() += delayed.bytes;
        let queue = match self.by_sender.entry(sender) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                let sender = entry.key().clone();
                node.runtime.spawn(node.restarting("room_backlog", move |node| drain(node, sender.clone())));
                entry.insert(Queue::default())
            }
        };
        queue.bytes += delayed.bytes;
        queue.delayed.push_back(delayed);
    }

    fn pop(&mut self, sender: &Sender) -> Option<Delayed> {
        let queue = self.by_sender.get_mut(sender)?;
        let domain = sender.user.domain().as_str();
        let delayed = queue.delayed.pop_front()?;
        queue.bytes -= delayed.bytes;
        self.bytes -= delayed.bytes;
        match self.domain_bytes.get_mut(domain) {
            Some(bytes) if *bytes > delayed.bytes => *bytes -= delayed.bytes,
            _ => _ = self.domain_bytes.remove(domain),
        }
        Some(delayed)
    }

    /// Sends the stanzas that are due. Returns the time until the next one, or removes the queue if it is empty.
    fn send_due(&mut self, node: &Arc<NodeContext>, sender: &Sender) -> Option<Duration> {
        while let Some(first) = self.first(sender) {
            if first.is_stalling_stream() || first.losses != node.lease.losses() || *node.stopping.borrow() {
                self.flush(node, sender);
            } else if let Some(pause) = pace(node, &sender.user, &sender.room, &first.stanza) {
                return Some(pause);
            } else if let Some(delayed) = self.pop(sender) {
                send(node, &sender.room, delayed);
            }
        }
        self.by_sender.remove(sender);
        None
    }

    /// Sends the whole queue regardless of the rate.
    fn flush(&mut self, node: &Arc<NodeContext>, sender: &Sender) {
        while let Some(delayed) = self.pop(sender) {
            send(node, &sender.room, delayed);
        }
    }
}

fn send(node: &Arc<NodeContext>, room: &BareJid, Delayed { stanza, losses, ack_guard, .. }: Delayed) {
    if losses != node.lease.losses() || ack_guard.as_ref().is_some_and(AckGuard::is_stream_abandoned) {
        return match ack_guard {
            // The remote server resends the stanza on another stream.
            Some(ack_guard) => ack_guard.never_acknowledge(),
            None => {
                node.record(Event::stanza(Reason::HeldByLostNode, &stanza).counted(Dropped::Undeliverable))
            }
        };
    }
    if let Err(error) = requests::send_stanza(node, room.clone(), &stanza, None, ack_guard.as_ref()) {
        let own = Arc::clone(node);
        let response = Vec::from_iter(stanza.error(error).map(Effect::Route));
        node.runtime
            .spawn(async move { refusals::refuse(&own, &stanza, response, ack_guard.as_ref()).await });
    }
}
