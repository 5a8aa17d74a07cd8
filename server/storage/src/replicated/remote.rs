//! Reads from the replicas of other nodes, for a node whose own rows cannot answer. The links between nodes implement this with
//! the task `ReadStore`.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use althing_cluster::node_id::NodeId;
use althing_cluster::wire::WireError;
use async_trait::async_trait;
use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout, timeout_at};

use super::{Replicated, unsendable};
use crate::{Answer, Query, StorageError};

/// Maximum number of reads at other nodes at the same time. They share a link with stanzas, and a node stops reading from a link
/// on which twice as many requests are in progress.
const MAX_READS: usize = 128;

/// Interval in which one read tries a slow replica again.
const TRIAL_INTERVAL: Duration = Duration::from_secs(5);

/// The stores of other nodes.
#[async_trait]
pub trait RemoteStore: Send + Sync {
    /// Sends a query to [`Replicated::answer_read`] on `node`. The future may be dropped before it has completed.
    ///
    /// # Errors
    /// The reason why there is no answer, as text.
    async fn read(&self, node: NodeId, query: Bytes) -> Result<Bytes, String>;

    /// Counts a request. `kind` is the name of its first query.
    fn record_read(&self, _kind: &'static str) {}
}

/// Why a replica has not answered a query.
#[derive(Debug, thiserror::Error)]
enum ReadError {
    #[error("node {0} did not answer in time")]
    Timeout(NodeId),
    #[error("node {node}: {why}")]
    Refused { node: NodeId, why: String },
    #[error("the response from node {node} cannot be read: {source}")]
    Unreadable { node: NodeId, source: WireError },
}

/// The state of the reads at other nodes.
pub(super) struct RemoteReads {
    store: Arc<dyn RemoteStore>,
    permits: Semaphore,
    turn: AtomicUsize,
    slow: Mutex<SlowReplicas>,
}

impl RemoteReads {
    pub(super) fn new(store: Arc<dyn RemoteStore>) -> Self {
        let permits = Semaphore::new(MAX_READS);
        RemoteReads { store, permits, turn: AtomicUsize::new(0), slow: Mutex::default() }
    }
}

/// PURE: the replicas that have not answered in time, each with the time of its next trial.
#[derive(Default)]
struct SlowReplicas(HashMap<NodeId, Instant>);

impl SlowReplicas {
    /// Moves the slow replicas to the end. One that is first when its trial is due stays there.
    fn sort(&mut self, replicas: &mut [NodeId], now: Instant) {
        self.0.retain(|node, _| replicas.contains(node));
        match replicas.first().and_then(|first| self.0.get_mut(first)) {
            Some(trial) if *trial <= now => *trial = now + TRIAL_INTERVAL,
            _ => replicas.sort_by_key(|node| self.0.contains_key(node)),
        }
    }

    fn insert(&mut self, node: NodeId, now: Instant) {
        self.0.insert(node, now + TRIAL_INTERVAL);
    }

    fn remove(&mut self, node: NodeId) {
        self.0.remove(&node);
    }
}

/// The name of a query, or of the first one in a batch, which tells more about the batch's purpose.
fn kind_of(query: &Query) -> &'static str {
    if let Query::ReadBatch(batch) = query
        && let Some(Ok(first)) = batch.queries.first().map(|first| Query::decode(first))
    {
        return first.name();
    }
    query.name()
}

impl Replicated {
    /// Asks each replica once, until one answers. The next one is asked when one has refused or is slow.
    pub(super) async fn read_there(&self, query: &Query, deadline: Instant) -> Result<Answer, StorageError> {
        let remote = &self.remote;
        remote.store.record_read(kind_of(query));
        let query = query.encode().map_err(|error| unsendable(&error))?;
        let Ok(_permit) = timeout_at(deadline, remote.permits.acquire()).await else {
            return Err(StorageError::Unavailable {
                why: "too many reads are waiting for other nodes".to_owned(),
            });
        };

        let mut replicas = self.log.readable_replicas(remote.turn.fetch_add(1, Ordering::Relaxed));
        remote.slow.lock().sort(&mut replicas, Instant::now());
        let mut replicas = replicas.into_iter();
        let mut asked = FuturesUnordered::new();
        let mut why = "no node with a replica can be reached".to_owned();

        loop {
            let newest = replicas.next();
            if let Some(node) = newest {
                asked.push(self.read_from(node, query.clone(), deadline));
            }
            match timeout(self.deadlines.lag, asked.next()).await {
                Ok(Some(Ok(answer))) => return Ok(answer),
                // A refusal is only a text. All replicas would give this one.
                Ok(Some(Err(ReadError::Refused { why, .. })))
                    if why.contains(&StorageError::Restoring.to_string()) =>
                {
                    return Err(StorageError::Restoring);
                }
                Ok(Some(Err(error))) => why = error.to_string(),
                Ok(None) => return Err(StorageError::Unavailable { why }),
                Err(_) => newest.into_iter().for_each(|node| remote.slow.lock().insert(node, Instant::now())),
            }
        }
    }

    async fn read_from(&self, node: NodeId, query: Bytes, deadline: Instant) -> Result<Answer, ReadError> {
        let deadline = deadline.min(Instant::now() + self.deadlines.read);
        let answer = timeout_at(deadline, self.remote.store.read(node, query)).await;
        let answer = answer.map_err(|_| ReadError::Timeout(node))?;
        let answer = answer.map_err(|why| ReadError::Refused { node, why })?;
        self.remote.slow.lock().remove(node);
        Answer::decode(&answer).map_err(|source| ReadError::Unreadable { node, source })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_replica_comes_last_except_for_one_trial_in_each_interval() {
        let ([one, two], start) = ([1, 2].map(NodeId::new), Instant::now());
        let mut slow = SlowReplicas::default();
        let first = |slow: &mut SlowReplicas, now| {
            let mut replicas = [one, two];
            slow.sort(&mut replicas, now);
            replicas[0]
        };
        slow.insert(one, start);
        assert_eq!(first(&mut slow, start), two);
        assert_eq!(first(&mut slow, start + TRIAL_INTERVAL), one);
        assert_eq!(first(&mut slow, start + TRIAL_INTERVAL), two);
        slow.remove(one);
        assert_eq!(first(&mut slow, start + TRIAL_INTERVAL), one);
    }
}
