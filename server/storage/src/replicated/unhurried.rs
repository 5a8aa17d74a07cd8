//! Lets a read that no client is waiting for join this node's next request to a replica, so that both share a task and a read barrier.
//! On a node with a replica, they share only the barrier.
//!
//! Such a read is still linearizable, because the request is sent after the read began. If it gets no complete response, for whatever
//! reason, it is sent as an ordinary read.

use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use super::batches::{flatten, nest};
use super::{Replicated, unsendable};
use crate::{Answer, Query, ReadBatch, StorageBackend as _, StorageError};

/// The longest time for which a read waits for the response to another one's request.
const MAX_WAIT: Duration = Duration::from_millis(100);
/// Maximum number of waiting reads. The next one is sent immediately, and takes them along.
const MAX_WAITING: usize = 8;
/// Maximum number of queries in a waiting read, so that it hardly delays the read that it joins.
const MAX_PARTS: usize = 8;

struct WaitingRead {
    parts: Vec<Bytes>,
    reply: oneshot::Sender<Vec<Bytes>>,
}

/// The reads that are waiting for this node's next request.
#[derive(Default)]
pub(super) struct WaitingReads(Mutex<Vec<WaitingRead>>);

impl WaitingReads {
    /// Returns the receiver of the encoded responses, or `None` if too many reads are waiting.
    fn add(&self, parts: Vec<Bytes>) -> Option<oneshot::Receiver<Vec<Bytes>>> {
        let mut waiting = self.0.lock();
        waiting.retain(|read| !read.reply.is_closed());
        if waiting.len() >= MAX_WAITING {
            return None;
        }

        let (reply, responses) = oneshot::channel();
        waiting.push(WaitingRead { parts, reply });
        Some(responses)
    }

    fn take(&self) -> Vec<WaitingRead> {
        let mut waiting = std::mem::take(&mut *self.0.lock());
        waiting.retain(|read| !read.reply.is_closed());
        waiting
    }
}

impl Replicated {
    /// See [`Storage::ask_unhurried`](crate::Storage::ask_unhurried).
    pub(crate) async fn ask_unhurried(&self, query: Query) -> Result<Answer, StorageError> {
        self.check_open()?;
        query.check()?;
        match self.join_next_request(&query).await {
            Some(answer) => Ok(answer),
            None => self.ask(query).await,
        }
    }

    /// Waits to share another read's barrier. Returns `false` if the caller has to pass one itself.
    pub(crate) async fn join_next_barrier(&self) -> bool {
        self.log.join_next_barrier(MAX_WAIT).await
    }

    /// Reads this node's rows after [`join_next_barrier`](Self::join_next_barrier) has succeeded.
    pub(crate) async fn ask_after_barrier(&self, query: Query) -> Result<Answer, StorageError> {
        self.check_open()?;
        query.check()?;
        let Some(rows) = self.current_replica() else { return self.ask(query).await };
        match rows.ask(query.clone()).await {
            Err(StorageError::Unavailable { .. }) => self.ask(query).await,
            answer => answer,
        }
    }

    /// Waits for another read's request to answer `query`. Returns `None` if the caller has to ask itself.
    async fn join_next_request(&self, query: &Query) -> Option<Answer> {
        let parts = flatten(query);
        if self.unknown_part(query).is_some() || parts.is_empty() || parts.len() > MAX_PARTS {
            return None;
        }

        // The ordinary read reports any error.
        let encoded: Result<Vec<Bytes>, _> = parts.iter().map(|part| part.encode()).collect();
        let responses = self.waiting.add(encoded.ok()?)?;
        let responses = timeout(MAX_WAIT, responses).await.ok()?.ok()?;
        let answers: Result<Vec<Answer>, _> = responses.iter().map(|it| Answer::decode(it)).collect();
        nest(query, &mut answers.ok()?.into_iter())
    }

    /// As [`read_there`](Self::read_there), together with the waiting reads. They take part in only this attempt, so that a damaged
    /// row of theirs does not fail `query`.
    pub(super) async fn read_with_waiting(
        &self,
        query: &Query,
        deadline: Instant,
    ) -> Result<Answer, StorageError> {
        let waiting = self.waiting.take();
        if waiting.is_empty() {
            return self.read_there(query, deadline).await;
        }

        let batch = match query {
            Query::ReadBatch(batch) => Some(batch),
            _ => None,
        };
        let mut parts = match batch {
            Some(batch) => batch.queries.clone(),
            None => vec![query.encode().map_err(|error| unsendable(&error))?],
        };
        let own_parts = parts.len();
        parts.extend(waiting.iter().flat_map(|read| read.parts.iter().cloned()));
        let Answer::ReadBatch(responses) =
            self.read_there(&ReadBatch { queries: parts }.into(), deadline).await?
        else {
            return self.read_there(query, deadline).await;
        };

        // The replica responds to as many of the first parts as fit.
        let mut responses = responses.into_iter();
        let own = Vec::from_iter(responses.by_ref().take(own_parts));
        for read in waiting {
            // An error means that the read has stopped waiting.
            let _ = read.reply.send(responses.by_ref().take(read.parts.len()).collect());
        }

        if batch.is_some() {
            return Ok(Answer::ReadBatch(own));
        }
        match own.first().map(|response| Answer::decode(response)) {
            Some(Ok(answer)) => Ok(answer),
            // Sent alone, the query gets its error.
            _ => self.read_there(query, deadline).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;

    use super::super::fake::Cluster;
    use super::*;
    use crate::concerns::together::READ_BATCH_BYTES;
    use crate::conformance::messages::{JULIET, message};
    use crate::conformance::{jid, with_users};
    use crate::{GetLastNumber, ReadNumbers, Storage, StoreMessage};

    fn last(user: &str) -> GetLastNumber {
        GetLastNumber { user: jid(user) }
    }

    /// A cluster in which Juliet has one large message, and the store of its node without a replica.
    async fn cluster() -> (Cluster, Storage) {
        let cluster = Cluster::start(1);
        let node = Storage::replicated(cluster.outsider.clone());
        with_users(&node).await;
        let xml = Bytes::from(vec![b'x'; READ_BATCH_BYTES / 4]);
        node.store_message(StoreMessage { xml, ..message(1, 0) }).await.unwrap();
        cluster.links.asked.lock().clear();
        (cluster, node)
    }

    /// Keeps waiting reads from timing out on a busy machine. A paused clock does not advance while a blocking task runs.
    fn stop_clock() -> std::sync::mpsc::Sender<()> {
        let (guard, dropped) = std::sync::mpsc::channel();
        tokio::time::pause();
        tokio::task::spawn_blocking(move || dropped.recv());
        guard
    }

    #[tokio::test]
    async fn waiting_reads_share_the_next_request_and_get_their_own_responses() {
        let (cluster, node) = cluster().await;
        let _clock = stop_clock();
        let nobody = || last("nobody@example.com");

        let answers = tokio::join!(
            biased;
            node.ask_unhurried((nobody(), last(JULIET))),
            node.ask_unhurried(nobody()),
            node.ask(last(JULIET)),
        );
        assert_eq!(answers, (Ok((0, 1)), Ok(0), Ok(1)));

        let answers = tokio::join!(biased; node.ask_unhurried(last(JULIET)), node.ask((nobody(), nobody())));
        assert_eq!(answers, (Ok(1), Ok((0, 0))));
        assert_eq!(cluster.links.asked.lock().len(), 2);
    }

    #[tokio::test]
    async fn a_burst_of_unhurried_reads_is_sent_in_groups() {
        let (cluster, node) = cluster().await;
        let _clock = stop_clock();
        let reads = 4 * (MAX_WAITING + 1);
        let answers = join_all((0..reads).map(|_| node.ask_unhurried(last(JULIET)))).await;
        assert_eq!(answers, vec![Ok(1); reads]);
        assert_eq!(cluster.links.asked.lock().len(), 4);
    }

    #[tokio::test]
    async fn a_waiting_read_is_answered_if_no_request_follows_or_that_fails_or_is_full() {
        let (cluster, node) = cluster().await;
        assert_eq!(node.ask_unhurried(last(JULIET)).await, Ok(1));

        cluster.links.faults.lock().push_back("the link is broken".to_owned());
        let answers = tokio::join!(biased; node.ask_unhurried(last(JULIET)), node.ask(last(JULIET)));
        assert_eq!(answers, (Ok(1), Ok(1)));

        let large = |count| vec![ReadNumbers { user: jid(JULIET), first: 1, last: 1 }; count];
        let (waiting, first) = tokio::join!(biased; node.ask_unhurried(large(3)), node.ask(large(2)));
        assert_eq!((waiting.unwrap().len(), first.unwrap().len()), (3, 2));
    }
}
