//! The streams from other servers that end on this node: their list, their order, and the rate at which they are read.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::{join, join_all};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, sleep, timeout};
use tracing::debug;

use althing_base::runtime::connections::Connections;
use althing_base::runtime::rate_limit::{Limiter, Rate};
use althing_cluster::task::FlushServerStreams;
use althing_proto::jid::BareJid;
use althing_proto::stream::server::{Authentication, Pair};
use althing_proto::time::Timestamp;

use super::strangers::site_of;
use crate::core::context::NodeContext;
use crate::session::stream::acknowledgements::ReceivedStanzas;

/// Maximum number of dialback keys that a node verifies at the same time.
const MAX_VERIFICATIONS: usize = 1_024;

/// How long a new stream waits for the older ones of its pair. Peers that are clusters keep several open, which may never pause.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);
const FLUSH_INTERVAL: Duration = Duration::from_millis(10);

/// A domain can send the bytes of this time at once.
const BURST_DURATION: Duration = Duration::from_secs(2);

/// All domains of a [site](site_of) together get this many times the rate of one.
const RATES_PER_SITE: u64 = 4;

/// The streams from other servers on this node.
#[derive(Debug)]
pub struct IncomingStreams {
    /// The open connections, authenticated or not.
    pub connections: Arc<Connections>,
    /// One permit for each dialback key that is being verified.
    pub verifications: Arc<Semaphore>,
    /// Changes when the configuration was reloaded.
    pub reloads: watch::Sender<()>,
    streams: Mutex<HashMap<u64, Arc<OpenStream>>>,
    last_number: AtomicU64,
    /// The bytes that each domain and each site has sent.
    domains: Limiter,
    sites: Limiter,
}

impl Default for IncomingStreams {
    fn default() -> Self {
        IncomingStreams {
            connections: Arc::default(),
            verifications: Arc::new(Semaphore::new(MAX_VERIFICATIONS)),
            reloads: watch::Sender::new(()),
            streams: Mutex::default(),
            last_number: AtomicU64::new(0),
            domains: Limiter::default(),
            sites: Limiter::default(),
        }
    }
}

/// An authenticated pair on a stream from another server, for operators.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IncomingPair {
    /// The domains.
    pub pair: Pair,
    /// The address and the port of the other server.
    pub peer: SocketAddr,
    /// How the other server has proven its domain.
    pub authentication: Authentication,
    /// When it has done so.
    pub since: Timestamp,
}

#[derive(Debug)]
struct OpenStream {
    pairs: Mutex<Vec<IncomingPair>>,
    received: Arc<ReceivedStanzas>,
    /// Whether the connection waits for bytes from its socket.
    is_reading: AtomicBool,
}

/// Keeps a stream in the list of its node until it is dropped.
pub struct Registration {
    node: Arc<NodeContext>,
    number: u64,
    stream: Arc<OpenStream>,
}

impl Registration {
    /// Adds a stream, whose stanzas `received` counts.
    pub fn new(node: &Arc<NodeContext>, received: &Arc<ReceivedStanzas>) -> Self {
        let all = node.state::<IncomingStreams>();
        let received = Arc::clone(received);
        let is_reading = AtomicBool::new(false);
        let stream = Arc::new(OpenStream { pairs: Mutex::default(), received, is_reading });
        let number = all.last_number.fetch_add(1, Ordering::Relaxed);
        all.streams.lock().insert(number, Arc::clone(&stream));
        Registration { node: Arc::clone(node), number, stream }
    }

    /// Records an authenticated pair.
    pub fn add_pair(&self, pair: IncomingPair) {
        let mut pairs = self.stream.pairs.lock();
        if pairs.is_empty() {
            self.node.metrics.servers.streams.with_label_values(&["in"]).inc();
        }
        pairs.push(pair);
    }

    /// Records whether the connection waits for bytes from its socket.
    pub fn set_reading(&self, is_reading: bool) {
        self.stream.is_reading.store(is_reading, Ordering::Release);
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.node.state::<IncomingStreams>().streams.lock().remove(&self.number);
        if !self.stream.pairs.lock().is_empty() {
            self.node.metrics.servers.streams.with_label_values(&["in"]).dec();
        }
    }
}

/// The authenticated pairs of all streams that end on this node, sorted.
pub fn list(node: &NodeContext) -> Vec<IncomingPair> {
    let streams = node.state::<IncomingStreams>().streams.lock();
    let mut pairs: Vec<_> = streams.values().flat_map(|stream| stream.pairs.lock().clone()).collect();
    pairs.sort_by(|one, other| one.pair.cmp(&other.pair));
    pairs
}

/// Waits until the streams of `pair` on all nodes have handled what has arrived on them, [`FLUSH_TIMEOUT`] at most. A new stream
/// then overtakes nothing (RFC 6120 §10.1).
pub async fn flush(node: &NodeContext, pair: &Pair) {
    let [local, remote] = [pair.local(), pair.remote()].map(|domain| BareJid::from_parts(None, domain));
    let others = node.nodes_up().into_iter().filter(|other| *other != node.node_id).map(|other| {
        let task = FlushServerStreams { local: local.clone(), remote: remote.clone() };
        node.links.request(other, task, FLUSH_TIMEOUT)
    });
    // A node that does not answer has no streams that still deliver.
    join(flush_here(node, pair), join_all(others)).await;
}

/// As [`flush`], for the streams of this node.
pub async fn flush_here(node: &NodeContext, pair: &Pair) {
    let has_pair = |stream: &&Arc<OpenStream>| stream.pairs.lock().iter().any(|known| known.pair == *pair);
    let mut busy: Vec<_> = node
        .state::<IncomingStreams>()
        .streams
        .lock()
        .values()
        .filter(has_pair)
        .map(Arc::downgrade)
        .collect();
    let is_idle =
        |stream: &OpenStream| stream.is_reading.load(Ordering::Acquire) && stream.received.is_all_handled();
    let flushed = async {
        while !busy.is_empty() {
            // The pause comes first, so that a connection notices the bytes that have just arrived.
            sleep(FLUSH_INTERVAL).await;
            busy.retain(|stream| stream.upgrade().is_some_and(|stream| !is_idle(&stream)));
        }
    };
    if timeout(FLUSH_TIMEOUT, flushed).await.is_err() {
        debug!(from = pair.remote().as_str(), "an older stream from the remote server is still in use");
    }
}

/// Counts `bytes` that `sender`, a domain or an address, has sent. Returns the time from which its streams may be read again, if it
/// is above `federation.bytes_per_second`, or its site above a multiple of it.
pub fn pace(node: &NodeContext, sender: &str, bytes: usize) -> Option<Instant> {
    let per_second = u64::from(node.config().federation.bytes_per_second);
    let all = node.state::<IncomingStreams>();
    let rate = |tokens| Rate::per_second(tokens, BURST_DURATION);
    let mut delay = all.domains.take(sender, rate(per_second), bytes as u64);
    if sender.parse::<IpAddr>().is_err() {
        delay = delay.max(all.sites.take(site_of(sender), rate(per_second * RATES_PER_SITE), bytes as u64));
    }
    (!delay.is_zero()).then(|| Instant::now() + delay)
}
