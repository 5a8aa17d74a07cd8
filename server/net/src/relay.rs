//! Carries a client's bytes between the node with its socket (the *relay*) and the node with its session (the *owner*).
//!
//! Only the owner parses, counts and acknowledges stanzas, so every failure of a tunnel is just a lost connection. Each direction has
//! a window, so a client that does not read blocks no link. All tunnels to one node share a budget, which leaves most of the link to
//! other tasks.
//!
//! Relayed bytes travel as tasks, which gives them ordering, retransmission and lease checks without another connection between
//! each pair of nodes.
//!
//! | event | effect |
//! |---|---|
//! | the relay fails or drains | the connection closes without a stream error; the session waits for its client, and sends push notifications |
//! | the owner drains | the session moves, and the client gets `system-shutdown` |
//! | the owner fails | the relay closes the connection once the owner is declared down, and the client logs in again |
//! | the two cannot reach each other | both give up the connection after `cluster.close_ms`, and the client can resume on another node |

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::{Notify, Semaphore};
use tokio::time::{Instant, sleep};
use tracing::debug;

use althing_base::runtime::wait;
use althing_cluster::executor::TaskSource;
use althing_cluster::link::{LinkError, LinkTimes};
use althing_cluster::node_id::{Incarnation, NodeId};
use althing_cluster::routes::NodeState;
use althing_cluster::task::{ClusterTask, ConfirmRelay, EndRelay, RelayBytes, Reply};
use althing_engine::core::context::NodeContext;
use althing_engine::session::transfer::resume::is_linked;

use crate::socket::{ByteStream, linger, read_with};

/// A tunnel stops reading its socket while this many bytes are unconfirmed.
const WINDOW_BYTES: u64 = 64 << 10;
/// Bytes are confirmed in steps of this size, so that the owner sees the progress of a slow client.
const CONFIRM_BYTES: usize = 16 << 10;

/// The bytes of all tunnels on the link to one node.
const LINK_BUDGET_BYTES: usize = 2 << 20;
/// Each task counts as at least this many bytes, which limits their number too.
const MIN_TASK_BYTES: usize = 1 << 10;

/// Once one direction has ended, the other has this long to finish.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Delay before a task is offered to a full link again.
const FULL_LINK_DELAY: Duration = Duration::from_millis(50);

/// Interval between two checks for lost nodes.
const PEER_CHECK_INTERVAL: Duration = Duration::from_millis(250);

type PeerId = (NodeId, Incarnation);

/// This node's end of a tunnel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    Relay,
    Owner,
}

/// PURE: the state of one end of a tunnel.
#[derive(Default)]
struct Flow {
    /// Bytes of the other node that wait for the socket.
    input: Vec<u8>,
    received: u64,
    /// How many of this node's bytes the other node has passed on.
    confirmed: u64,
    is_input_ended: bool,
    /// Whether the relay has closed the client's connection. A closing tag in response to that must not end the session.
    is_output_ended: bool,
    /// Whether [`CLOSE_TIMEOUT`] is running.
    is_closing: bool,
}

impl Flow {
    /// Returns `false` if the input has ended. A gap ends it: a node can refuse one task and run the next.
    fn receive(&mut self, offset: u64, bytes: &[u8]) -> bool {
        if self.is_input_ended || offset != self.received || self.input.len() as u64 > WINDOW_BYTES {
            self.end_input();
            return false;
        }
        self.input.extend_from_slice(bytes);
        self.received += bytes.len() as u64;
        true
    }

    fn end_input(&mut self) {
        self.is_input_ended = true;
        self.is_closing = true;
    }

    /// Removes the waiting bytes. They are empty at the end of the input.
    fn take_input(&mut self) -> Option<Vec<u8>> {
        (self.is_input_ended || !self.input.is_empty()).then(|| std::mem::take(&mut self.input))
    }
}

/// The part of a tunnel that tasks of the other node change.
struct Shared {
    role: Role,
    flow: Mutex<Flow>,
    changed: Notify,
}

impl Shared {
    fn change<T>(&self, how: impl FnOnce(&mut Flow) -> T) -> T {
        let result = how(&mut self.flow.lock());
        self.changed.notify_waiters();
        result
    }
}

/// The tunnels to one incarnation of a node.
struct Peer {
    /// How often this node had lost its lease before. Another loss ends the tunnels.
    losses: u64,
    /// Since when the link to the node has had no connection.
    unlinked_since: Option<Instant>,
    budget: Arc<Semaphore>,
    tunnels: HashMap<u64, Arc<Shared>>,
}

/// All tunnels of a node.
#[derive(Default)]
pub struct Relays(Mutex<HashMap<PeerId, Peer>>);

impl Relays {
    fn find(&self, source: TaskSource, id: u64) -> Option<Arc<Shared>> {
        self.0.lock().get(&(source.node, source.incarnation))?.tunnels.get(&id).cloned()
    }

    /// Executes [`RelayBytes`].
    pub fn receive(&self, source: TaskSource, task: &RelayBytes) -> bool {
        self.find(source, task.id).is_some_and(|it| it.change(|flow| flow.receive(task.offset, &task.bytes)))
    }

    /// Executes [`ConfirmRelay`].
    pub fn confirm(&self, source: TaskSource, task: &ConfirmRelay) {
        if let Some(tunnel) = self.find(source, task.id) {
            tunnel.change(|flow| flow.confirmed = task.offset);
        }
    }

    /// Executes [`EndRelay`].
    pub fn end(&self, source: TaskSource, task: &EndRelay) {
        if let Some(tunnel) = self.find(source, task.id) {
            tunnel.change(Flow::end_input);
        }
    }

    /// The number of tunnels, in both roles.
    pub fn open(&self) -> usize {
        self.0.lock().values().map(|peer| peer.tunnels.len()).sum()
    }

    /// Closes up to `most` connections that this node relays, and returns their number. They get no stream error, because a relay
    /// does not know where a stanza ends.
    pub fn close_clients(&self, most: usize) -> usize {
        let peers = self.0.lock();
        let mut closed = 0;
        let tunnels = peers.values().flat_map(|peer| peer.tunnels.values());
        for tunnel in tunnels.filter(|it| it.role == Role::Relay && !it.flow.lock().is_input_ended).take(most)
        {
            tunnel.change(Flow::end_input);
            closed += 1;
        }
        closed
    }
}

/// Ends the tunnels to nodes that are down or unreachable, and all of them if this node loses its lease. Never returns.
pub async fn watch_peers(node: Arc<NodeContext>) {
    loop {
        althing_cluster::tick::wait(PEER_CHECK_INTERVAL).await;
        // Relayed clients wait as long as those of a node that is cut off. The link has already waited for its own timeout.
        let patience = node.config().cluster.close().saturating_sub(LinkTimes::default().silence);
        let now = Instant::now();
        node.state::<Relays>().0.lock().retain(|(id, incarnation), peer| {
            let is_up = node.routes.node_state(*id) == Some(NodeState::Up(*incarnation));
            peer.unlinked_since = (!is_linked(&node, *id)).then(|| peer.unlinked_since.unwrap_or(now));
            let is_reachable = peer.unlinked_since.is_none_or(|since| now <= since + patience);
            let is_usable = is_up && is_reachable && peer.losses == node.lease.losses();
            if !is_usable {
                peer.tunnels.values().for_each(|tunnel| tunnel.change(Flow::end_input));
            }
            is_usable
        });
    }
}

/// One end of a relayed connection. Dropping it ends the other one too.
pub(crate) struct Tunnel {
    node: Arc<NodeContext>,
    peer: PeerId,
    id: u64,
    shared: Arc<Shared>,
    budget: Arc<Semaphore>,
    has_sent_end: AtomicBool,
}

impl Tunnel {
    /// Begins to accept the bytes of `peer` for the connection `id`.
    pub(crate) fn open(node: &Arc<NodeContext>, peer: PeerId, id: u64, role: Role) -> Self {
        let shared = Arc::new(Shared { role, flow: Mutex::default(), changed: Notify::new() });
        let mut peers = node.state::<Relays>().0.lock();
        let entry = peers.entry(peer).or_insert_with(|| Peer {
            losses: node.lease.losses(),
            unlinked_since: None,
            budget: Arc::new(Semaphore::new(LINK_BUDGET_BYTES)),
            tunnels: HashMap::new(),
        });
        entry.tunnels.insert(id, Arc::clone(&shared));
        let budget = Arc::clone(&entry.budget);
        node.metrics.streams.relayed().changed(0, usize::from(role == Role::Relay));
        Tunnel { node: Arc::clone(node), peer, id, shared, budget, has_sent_end: AtomicBool::new(false) }
    }

    /// Starts [`CLOSE_TIMEOUT`].
    pub(crate) fn begin_closing(&self) {
        self.shared.change(|flow| flow.is_closing = true);
    }

    /// Copies bytes in both directions until the connection has ended. `unread` precedes the bytes of `socket`.
    pub(crate) async fn carry(&self, socket: Box<dyn ByteStream>, unread: Vec<u8>) {
        let (mut reader, writer) = tokio::io::split(socket);
        let log = |result: io::Result<()>| {
            if let Err(error) = result {
                debug!(member = self.node.links.name(self.peer.0), %error, "relayed connection lost");
            }
        };

        let sending = async {
            tokio::select! {
                biased;
                () = wait::until(&self.shared.changed, || self.shared.flow.lock().is_output_ended) => {}
                sent = self.send_output(&mut reader, unread) => log(sent),
            }
            self.begin_closing();
            let ended = Box::pin(self.send(EndRelay { id: self.id }.into(), 0)).await;
            self.has_sent_end.store(ended.is_ok(), Ordering::Relaxed);
            Box::pin(linger(&mut reader)).await;
        };
        let receiving = async {
            log(self.write_input(writer).await);
            self.shared.change(Flow::end_input);
        };
        let overdue = async {
            wait::until(&self.shared.changed, || self.shared.flow.lock().is_closing).await;
            sleep(CLOSE_TIMEOUT).await;
        };

        tokio::select! {
            _ = futures_util::future::join(sending, receiving) => {}
            () = overdue => {}
        }
    }

    async fn send_output(&self, mut socket: impl AsyncRead + Unpin, mut next: Vec<u8>) -> io::Result<()> {
        let mut offset: u64 = 0;
        while !next.is_empty() || read_with(&mut socket, |read| next.extend_from_slice(read)).await? > 0 {
            self.check_lease().await?;
            let length = next.len();
            let bytes = Bytes::from(std::mem::take(&mut next));
            Box::pin(self.send(RelayBytes { id: self.id, offset, bytes }.into(), length)).await?;
            offset += length as u64;
            let has_credit = || offset.saturating_sub(self.shared.flow.lock().confirmed) < WINDOW_BYTES;
            wait::until(&self.shared.changed, has_credit).await;
        }
        Ok(())
    }

    async fn write_input(&self, mut socket: impl AsyncWrite + Unpin) -> io::Result<()> {
        let mut offset = 0_u64;
        let mut confirmed = 0_u64;
        loop {
            let bytes = wait::until_some(&self.shared.changed, || self.shared.flow.lock().take_input()).await;
            if bytes.is_empty() || self.check_lease().await.is_err() {
                self.shared.change(|flow| flow.is_output_ended = self.shared.role == Role::Relay);
                return socket.shutdown().await;
            }
            for part in bytes.chunks(CONFIRM_BYTES) {
                socket.write_all(part).await?;
                socket.flush().await?;
                offset += part.len() as u64;
                if offset - confirmed >= CONFIRM_BYTES as u64 {
                    Box::pin(self.send(ConfirmRelay { id: self.id, offset }.into(), 0)).await?;
                    confirmed = offset;
                }
            }
        }
    }

    /// Waits while the node is suspended, and fails if its lease is lost.
    async fn check_lease(&self) -> io::Result<()> {
        match self.node.lease.holds() || self.node.lease.serving().await {
            true => Ok(()),
            false => Err(io::Error::other("this node has lost its lease")),
        }
    }

    /// Queues a task with `bytes` of data as soon as the budget and the link have space. Tunnels take turns.
    async fn send(&self, task: ClusterTask, bytes: usize) -> io::Result<()> {
        let cost = u32::try_from(bytes.max(MIN_TASK_BYTES)).map_err(io::Error::other)?;
        loop {
            let permit = Arc::clone(&self.budget).acquire_many_owned(cost).await.map_err(io::Error::other)?;
            let shared = Arc::clone(&self.shared);
            let queued = self.node.links.request_then(self.peer.0, &task, move |reply| {
                drop(permit);
                if matches!(reply, Err(_) | Ok(Reply::RelayBytes(false))) {
                    // The other node's last bytes may still be on their way.
                    shared.change(|flow| flow.is_closing = true);
                }
            });
            match queued {
                Err(LinkError::Full) => sleep(FULL_LINK_DELAY).await,
                queued => return queued.map_err(io::Error::other),
            }
        }
    }
}

impl Drop for Tunnel {
    fn drop(&mut self) {
        self.node.metrics.streams.relayed().changed(usize::from(self.shared.role == Role::Relay), 0);
        if let Some(peer) = self.node.state::<Relays>().0.lock().get_mut(&self.peer) {
            peer.tunnels.remove(&self.id);
        }
        // After any other error the node is down, which ends its tunnels too.
        let node = Arc::clone(&self.node);
        let peer = self.peer.0;
        let task = ClusterTask::from(EndRelay { id: self.id });
        let post = move || node.links.send_to_peer(peer, &task);
        if !self.has_sent_end.load(Ordering::Relaxed) && post() == Err(LinkError::Full) {
            self.node.runtime.spawn(async move {
                while post() == Err(LinkError::Full) {
                    sleep(CLOSE_TIMEOUT).await;
                }
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gap_ends_the_input_after_the_bytes_before_it() {
        let mut flow = Flow::default();
        assert_eq!(flow.take_input(), None);
        assert!(flow.receive(0, b"ab") && flow.receive(2, b"c"));
        assert!(!flow.receive(4, b"e") && !flow.receive(3, b"d"));
        assert_eq!((flow.take_input(), flow.take_input()), (Some(b"abc".to_vec()), Some(Vec::new())));
    }

    #[test]
    fn input_beyond_the_window_is_not_buffered() {
        let mut flow = Flow::default();
        let accepted = (0..1_000).take_while(|number| flow.receive(number * 1_024, &[0; 1_024])).count();
        assert_eq!(accepted as u64, WINDOW_BYTES / 1_024 + 1);
    }
}
