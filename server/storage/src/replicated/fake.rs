//! A Raft group in one process, for tests: one list of commands, and replicas that apply it at their own pace.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use althing_cluster::node_id::NodeId;
use althing_cluster::store_log::{Replica as _, StoreLog, StoreLogError};
use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use super::super::embedded::{Embedded, EmbeddedReplica};
use super::super::{EmbeddedOptions, Storage};
use super::{Deadlines, RemoteStore, Replicated};

/// The committed commands.
#[derive(Default)]
pub(crate) struct Committed {
    entries: Mutex<Vec<Bytes>>,
    grew: watch::Sender<usize>,
}

/// The group as seen by a node with a replica.
pub(crate) struct Member {
    committed: Arc<Committed>,
    pub(crate) rows: Arc<Embedded>,
    applied: watch::Sender<usize>,
    replies: Mutex<Vec<Bytes>>,
    /// While this is `false`, the replica applies nothing.
    pub(crate) runs: watch::Sender<bool>,
    /// Whether the node has a replica.
    pub(crate) has_replica: AtomicBool,
    /// Errors that the next writes return.
    pub(crate) faults: Mutex<VecDeque<StoreLogError>>,
    /// Number of attempted writes.
    pub(crate) tried: AtomicUsize,
    /// The nodes that this one may ask.
    pub(crate) replicas: Mutex<Vec<NodeId>>,
}

impl Member {
    /// Starts a replica that applies the committed commands.
    pub(crate) fn start(committed: &Arc<Committed>, dir: &std::path::Path) -> Arc<Member> {
        let options = EmbeddedOptions { cache_bytes: 8 << 20, ..EmbeddedOptions::default() };
        let member = Arc::new(Member {
            committed: committed.clone(),
            rows: Arc::new(Embedded::open(dir, options).unwrap()),
            applied: watch::Sender::new(0),
            replies: Mutex::default(),
            runs: watch::Sender::new(true),
            has_replica: AtomicBool::new(true),
            faults: Mutex::default(),
            tried: AtomicUsize::new(0),
            replicas: Mutex::default(),
        });
        tokio::spawn(member.clone().apply());
        member
    }

    async fn apply(self: Arc<Self>) {
        let replica = EmbeddedReplica::new(self.rows.clone());
        let (mut grew, mut runs) = (self.committed.grew.subscribe(), self.runs.subscribe());
        loop {
            let applied = *self.applied.borrow();
            grew.wait_for(|length| *length > applied).await.unwrap();
            runs.wait_for(|runs| *runs).await.unwrap();
            let commands: Vec<Bytes> =
                self.committed.entries.lock().iter().skip(applied).take(100).cloned().collect();
            let reached = applied + commands.len();
            // The replica ends when its store is closed.
            let Ok(replies) = replica.apply(commands, Box::new(move |_| reached.to_string().into())).await
            else {
                return;
            };
            self.replies.lock().extend(replies);
            self.applied.send_replace(reached);
        }
    }

    async fn reach(&self, index: usize) {
        self.applied.subscribe().wait_for(|applied| *applied >= index).await.unwrap();
    }
}

#[async_trait]
impl StoreLog for Member {
    fn is_replica(&self) -> bool {
        self.has_replica.load(Ordering::SeqCst)
    }

    fn replicas(&self) -> Vec<NodeId> {
        self.replicas.lock().clone()
    }

    fn is_behind(&self) -> bool {
        *self.applied.borrow() < self.committed.entries.lock().len()
    }

    async fn write(&self, command: Bytes) -> Result<Bytes, StoreLogError> {
        self.tried.fetch_add(1, Ordering::SeqCst);
        if let Some(fault) = self.faults.lock().pop_front() {
            return Err(fault);
        }
        let index = {
            let mut entries = self.committed.entries.lock();
            entries.push(command);
            self.committed.grew.send_replace(entries.len());
            entries.len()
        };
        self.reach(index).await;
        Ok(self.replies.lock()[index - 1].clone())
    }

    async fn write_in_order(&self, command: Bytes, _: Instant) -> Result<Bytes, StoreLogError> {
        self.write(command).await
    }

    async fn barrier(&self) -> Result<(), StoreLogError> {
        let index = self.committed.entries.lock().len();
        self.reach(index).await;
        Ok(())
    }
}

/// The group as seen by a node without a replica.
pub(crate) struct Outside {
    pub(crate) replicas: u64,
    /// The member that gets the commands.
    pub(crate) leader: Arc<Member>,
    /// The protocol version of the oldest node.
    pub(crate) version: u16,
}

#[async_trait]
impl StoreLog for Outside {
    fn version(&self) -> u16 {
        self.version
    }

    fn is_replica(&self) -> bool {
        false
    }

    fn replicas(&self) -> Vec<NodeId> {
        (0..self.replicas).map(NodeId::new).collect()
    }

    async fn write(&self, command: Bytes) -> Result<Bytes, StoreLogError> {
        self.leader.write(command).await
    }

    async fn write_in_order(&self, command: Bytes, _: Instant) -> Result<Bytes, StoreLogError> {
        self.write(command).await
    }

    async fn barrier(&self) -> Result<(), StoreLogError> {
        Err(StoreLogError::Unavailable("not a replica".to_owned()))
    }
}

/// Links to other nodes. The id of a node is its index in `nodes`.
#[derive(Default)]
pub(crate) struct Links {
    pub(crate) nodes: Vec<Arc<Replicated>>,
    /// Errors that the next requests return.
    pub(crate) faults: Mutex<VecDeque<String>>,
    /// The nodes that were asked.
    pub(crate) asked: Mutex<Vec<u64>>,
}

#[async_trait]
impl RemoteStore for Links {
    async fn read(&self, node: NodeId, query: Bytes) -> Result<Bytes, String> {
        self.asked.lock().push(node.get());
        let fault = self.faults.lock().pop_front();
        match fault {
            Some(fault) => Err(fault),
            None => self.nodes[usize::try_from(node.get()).unwrap()].answer_read(query).await,
        }
    }
}

/// A store with long time limits, so that tests also pass on a busy machine.
fn with_long_timeouts(node: Replicated) -> Replicated {
    let long = Duration::from_secs(120);
    Replicated { deadlines: Deadlines { request: 2 * long, read: long, lag: long }, ..node }
}

/// Some replicas, and a node without one.
pub(crate) struct Cluster {
    pub(crate) members: Vec<Arc<Member>>,
    pub(crate) nodes: Vec<Arc<Replicated>>,
    pub(crate) links: Arc<Links>,
    pub(crate) outsider: Arc<Replicated>,
    pub(crate) dirs: Vec<tempfile::TempDir>,
}

impl Cluster {
    pub(crate) fn start(replicas: usize) -> Cluster {
        let committed = Arc::new(Committed::default());
        let dirs: Vec<_> = (0..replicas).map(|_| tempfile::tempdir().unwrap()).collect();
        let members: Vec<_> = dirs.iter().map(|dir| Member::start(&committed, dir.path())).collect();
        let nowhere: Arc<Links> = Arc::default();
        let nodes: Vec<_> = members
            .iter()
            .map(|member| {
                let rows = Some(member.rows.clone());
                Arc::new(with_long_timeouts(Replicated::new(member.clone(), rows, nowhere.clone())))
            })
            .collect();
        let links = Arc::new(Links { nodes: nodes.clone(), ..Links::default() });
        let outside = Outside { replicas: nodes.len() as u64, leader: members[0].clone(), version: u16::MAX };
        let outsider = Arc::new(with_long_timeouts(Replicated::new(Arc::new(outside), None, links.clone())));
        Cluster { members, nodes, links, outsider, dirs }
    }

    /// The group as seen by a further node without a replica.
    pub(crate) fn outside(&self) -> Outside {
        Outside { replicas: self.nodes.len() as u64, leader: self.members[0].clone(), version: u16::MAX }
    }
}

/// A node with the only replica.
pub(crate) fn one_replica() -> (Storage, Vec<tempfile::TempDir>) {
    let cluster = Cluster::start(1);
    (Storage::replicated(cluster.nodes[0].clone()), cluster.dirs)
}

/// A node without a replica, which asks three replicas in turn.
pub(crate) fn without_a_replica() -> (Storage, Vec<tempfile::TempDir>) {
    let cluster = Cluster::start(3);
    (Storage::replicated(cluster.outsider.clone()), cluster.dirs)
}
