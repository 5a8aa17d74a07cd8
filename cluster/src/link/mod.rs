//! Connections between nodes: frames, lanes, acknowledgements and repetition.
//!
//! Each node opens one connection per lane to each other node. It sends its tasks and requests on them, and the other
//! node sends the answers.
//!
//! Tasks are sent in order, and acknowledged after they were executed. Tasks without an acknowledgement are sent
//! again on a new connection, and the receiver ignores those that it knows. So each task is executed once and in
//! order while both processes live.
//!
//! A restarted receiver may get tasks that its predecessor executed, but no requests that were sent before: nobody
//! knows whether they were executed, so their callers get `ReplyLost`.
//!
//! | queue                                | limit            | when full                                 |
//! |--------------------------------------|------------------|-------------------------------------------|
//! | tasks and requests to a peer         | [`LinkLimits`]   | refused: [`LinkError::Full`]              |
//! | tasks of a peer, in order            | 1,024            | reading from its connection pauses        |
//! | concurrent requests of a peer        | 256              | reading from its connection pauses        |
//! | replies that are kept for repetition | 8,192 and 16 MiB | the oldest is dropped: `ReplyLost`        |
//! | own tasks, in order                  | 1,024            | refused: [`LinkError::Full`]              |
//! | accepted connections                 | 4,096            | further ones wait in the kernel           |
//! | nodes whose tasks are recorded       | 1,024            | drops those without connection, else [`hello::Refusal::Busy`] |

mod callers;
mod counts;
mod dial;
pub mod discovery;
mod envelope;
pub mod error;
pub mod frame;
pub mod hello;
mod inbox;
mod io;
mod links;
mod liveness;
mod mismatch;
mod outbox;
mod peer;
mod server;
#[cfg_attr(feature = "simulated", path = "../../simulation/substitutes/tls.rs")]
pub mod tls;
mod traffic;
mod worker;
mod writer;

use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout_at};

pub use counts::TaskCount;
pub use error::{ConnectError, DiscoveryError, LinkError};
pub use links::Links;
pub use outbox::OutboxLimits;
pub use peer::LaneStatus;
pub use tls::LinkTls;
pub use traffic::LaneTraffic;

use crate::node_id::NodeId;
use callers::Callers;
use hello::{ClusterId, Hello};
use liveness::Contacts;
use mismatch::VersionMismatches;
use traffic::Traffic;

/// Time limits of links.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LinkTimes {
    /// Interval between two heartbeats of each side. Idle connections to a peer share them.
    pub heartbeat: Duration,
    /// A connection is closed if nothing arrives, or nothing can be sent, for this long. It is several times
    /// `heartbeat`.
    pub silence: Duration,
    /// Maximum time to connect: name resolution, TCP, TLS and hello.
    pub connect: Duration,
    /// Delay before the first attempt to connect again. Each further attempt doubles it.
    pub backoff_min: Duration,
    /// Maximum delay between two attempts.
    pub backoff_max: Duration,
    /// Maximum time to execute a task of another node.
    pub run: Duration,
}

impl Default for LinkTimes {
    fn default() -> Self {
        LinkTimes {
            heartbeat: Duration::from_millis(500),
            silence: Duration::from_secs(2),
            connect: Duration::from_secs(2),
            backoff_min: Duration::from_millis(50),
            backoff_max: Duration::from_secs(2),
            run: Duration::from_secs(30),
        }
    }
}

/// Limits for the tasks and requests that wait for one peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LinkLimits {
    /// On the lane `tasks`.
    pub tasks: OutboxLimits,
    /// On each of the other lanes.
    pub requests: OutboxLimits,
}

impl Default for LinkLimits {
    fn default() -> Self {
        LinkLimits {
            tasks: OutboxLimits { entries: 8192, bytes: 16 << 20 },
            requests: OutboxLimits { entries: 256, bytes: 64 << 20 },
        }
    }
}

/// The runtimes of the lanes whose work must not delay Raft.
#[derive(Clone)]
pub struct LaneRuntimes {
    /// Also runs the tasks themselves, and the callbacks for their replies.
    pub(crate) tasks: Handle,
    pub(crate) snapshots: Handle,
}

impl LaneRuntimes {
    /// The current runtime for all lanes.
    pub fn current() -> Self {
        LaneRuntimes { tasks: Handle::current(), snapshots: Handle::current() }
    }

    /// The runtime of a lane; `None` if it shares the one of Raft.
    fn of(&self, lane: frame::Lane) -> Option<&Handle> {
        match lane {
            frame::Lane::Tasks => Some(&self.tasks),
            frame::Lane::Snapshot => Some(&self.snapshots),
            _ => None,
        }
    }
}

/// The identity and the address of another node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Peer {
    /// Its ID. A node that answers with another ID is refused.
    pub node: NodeId,
    /// Its name, which its certificate must contain.
    pub name: String,
    /// `host:port`. The host name is resolved for each connection.
    pub address: String,
}

/// The data that all connections of a node share.
pub(crate) struct Context {
    /// The hello without the cluster ID, which may become known later.
    hello: Hello,
    cluster: watch::Sender<ClusterId>,
    pub(crate) tls: LinkTls,
    pub(crate) times: LinkTimes,
    pub(crate) callers: Callers,
    pub(crate) contacts: Contacts,
    pub(crate) traffic: Traffic,
    pub(crate) mismatches: VersionMismatches,
}

impl Context {
    pub(crate) fn new(hello: Hello, tls: LinkTls, times: LinkTimes) -> Self {
        let cluster = watch::Sender::new(hello.cluster);
        Context {
            hello,
            cluster,
            tls,
            times,
            callers: Callers::default(),
            contacts: Contacts::default(),
            traffic: Traffic::default(),
            mismatches: VersionMismatches::default(),
        }
    }

    /// The present hello of this node.
    pub(crate) fn hello(&self) -> Hello {
        Hello { cluster: *self.cluster.borrow(), ..self.hello.clone() }
    }

    /// Sets the cluster of the node.
    pub(crate) fn set_cluster(&self, cluster: ClusterId) {
        self.cluster.send_replace(cluster);
    }

    /// Returns when the cluster ID has changed since the call.
    pub(crate) async fn cluster_changes(&self) {
        // The sender belongs to `self`, so it cannot be dropped before.
        let _ = self.cluster.subscribe().changed().await;
    }
}

/// Waits for `notify`, but only up to `until`.
pub(crate) async fn wake(notify: &Notify, until: Instant) {
    // The caller continues in both cases.
    let _ = timeout_at(until, notify.notified()).await;
}
