//! The connections of this node that wait for an activation, and the transfers between activated ones.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::io::AsyncWrite;
use tokio::sync::oneshot;
use tokio::time::Instant;

use althing_base::metrics::Waiting;
use althing_base::runtime::connections::Connections;
use althing_cluster::task::{ActivateBytestream, Activation};
use althing_engine::core::context::NodeContext;
use althing_proto::jid::BareJid;
use althing_proto::socks5::StreamHash;

/// The number of active transfers of each user that has one.
type TransferCounts = Arc<Mutex<HashMap<BareJid, usize>>>;

/// The bytestreams of this node.
#[derive(Default)]
pub struct Streams {
    /// Counts the connections that are not activated yet. Its limit also bounds `parties`.
    pub waiting: Arc<Connections>,
    /// One or two connections for each bytestream.
    parties: Mutex<HashMap<StreamHash, Vec<oneshot::Sender<Link>>>>,
    transfers: TransferCounts,
}

impl Streams {
    /// Adds a connection to the bytestream `hash`. `None` if it has two already.
    pub fn join(&self, hash: StreamHash) -> Option<Party<'_>> {
        let mut all = self.parties.lock();
        let parties = all.entry(hash).or_default();
        if parties.len() >= 2 {
            return None;
        }
        let (sender, activation) = oneshot::channel();
        parties.push(sender);
        Some(Party { streams: self, hash, activation })
    }
}

/// A connection that waits for its activation. Dropping it removes the connection from its bytestream.
pub struct Party<'a> {
    streams: &'a Streams,
    hash: StreamHash,
    activation: oneshot::Receiver<Link>,
}

impl Party<'_> {
    /// Waits for the activation.
    pub async fn activated(&mut self) -> Option<Link> {
        (&mut self.activation).await.ok()
    }
}

impl Drop for Party<'_> {
    fn drop(&mut self) {
        let mut all = self.streams.parties.lock();
        self.activation.close();
        if let Some(parties) = all.get_mut(&self.hash) {
            parties.retain(|party| !party.is_closed());
            if parties.is_empty() {
                all.remove(&self.hash);
            }
        }
    }
}

/// The sending half of a connection.
pub type Output = Box<dyn AsyncWrite + Send + Unpin>;

/// The result of an activation for one connection. Each connection reads its own socket and writes to the other one.
pub struct Link {
    /// Hands the sending half of this connection to the other one.
    pub own: oneshot::Sender<Output>,
    /// Receives the sending half of the other connection.
    pub other: oneshot::Receiver<Output>,
    /// The state of both directions.
    pub transfer: Arc<Transfer>,
}

/// An activated bytestream. It counts for its user until both directions have ended.
pub struct Transfer {
    /// When data was last relayed in either direction.
    pub last_activity: Mutex<Instant>,
    user: BareJid,
    counts: TransferCounts,
    gauge: Waiting,
}

impl Drop for Transfer {
    fn drop(&mut self) {
        self.gauge.changed(1, 0);
        let mut counts = self.counts.lock();
        if let Some(count) = counts.get_mut(&self.user) {
            *count -= 1;
            if *count == 0 {
                counts.remove(&self.user);
            }
        }
    }
}

/// Joins the two connections of a bytestream if this node has them.
pub fn activate_here(node: &NodeContext, task: &ActivateBytestream) -> Activation {
    let streams = node.state::<Streams>();
    let hash = StreamHash(task.hash);
    let mut all = streams.parties.lock();
    match all.get(&hash).map(Vec::len) {
        None => return Activation::Unknown,
        Some(1) => return Activation::OneParty,
        Some(_) => {}
    }

    let mut counts = streams.transfers.lock();
    let count = counts.entry(task.user.clone()).or_default();
    if *count >= node.config().proxy65.transfers_per_user.max(1) {
        return Activation::TooMany;
    }
    *count += 1;
    drop(counts);

    let gauge = node.metrics.proxy65.transfers();
    gauge.changed(0, 1);
    let transfer = Arc::new(Transfer {
        last_activity: Mutex::new(Instant::now()),
        user: task.user.clone(),
        counts: Arc::clone(&streams.transfers),
        gauge,
    });

    let (first, from_first) = oneshot::channel();
    let (second, from_second) = oneshot::channel();
    let links = [
        Link { own: first, other: from_second, transfer: Arc::clone(&transfer) },
        Link { own: second, other: from_first, transfer },
    ];
    for (party, link) in all.remove(&hash).into_iter().flatten().zip(links) {
        // If this connection ends now, the other one gets no sending half and ends too.
        let _ = party.send(link);
    }
    Activation::Activated
}
