//! Sends the queries of a [`Together`](crate::Together) to the replicas of other nodes in few requests of bounded size.

use bytes::Bytes;

use super::{Replicated, unsendable};
use crate::concerns::together::READ_BATCH_BYTES;
use crate::{Answer, Answers, Query, ReadBatch, StorageBackend as _, StorageError};

/// Maximum number of queries in a request. It bounds the time for which the request occupies a reader thread.
const MAX_QUERIES: usize = 256;

impl Replicated {
    /// Sends one batch at a time, so that no part sees an older state than the parts before it.
    pub(super) async fn ask_in_batches(&self, query: &Query) -> Result<Answer, StorageError> {
        let parts = flatten(query);
        let mut answers: Vec<Answer> = Vec::with_capacity(parts.len());
        while let Some(&first) = parts.get(answers.len()) {
            let batch = first_batch(&parts[answers.len()..])?;
            let encoded = if batch.queries.len() > 1 { self.ask_batch(batch).await? } else { Vec::new() };
            if encoded.is_empty() {
                answers.push(self.ask(first.clone()).await?);
            }
            for answer in encoded {
                answers.push(Answer::decode(&answer).map_err(|error| StorageError::Unavailable {
                    why: format!("a replica's response cannot be read: {error}"),
                })?);
            }
        }
        nest(query, &mut answers.into_iter()).ok_or(StorageError::Unknown)
    }

    async fn ask_batch(&self, batch: ReadBatch) -> Result<Vec<Bytes>, StorageError> {
        match self.ask(batch.into()).await? {
            Answer::ReadBatch(responses) => Ok(responses),
            _ => Err(StorageError::Unknown),
        }
    }
}

/// The single queries within `query`, in order.
pub(super) fn flatten(query: &Query) -> Vec<&Query> {
    match query {
        Query::Together(together) => together.queries.iter().flat_map(flatten).collect(),
        single => vec![single],
    }
}

/// Gives the responses to the result of [`flatten`] the shape of `query`.
pub(super) fn nest(query: &Query, answers: &mut std::vec::IntoIter<Answer>) -> Option<Answer> {
    let Query::Together(together) = query else { return answers.next() };
    let nested: Option<Vec<Answer>> = together.queries.iter().map(|part| nest(part, answers)).collect();
    Some(Answer::Together(Answers { answers: nested? }))
}

/// As many of the first `parts` as fit into a request.
fn first_batch(parts: &[&Query]) -> Result<ReadBatch, StorageError> {
    let mut queries = Vec::new();
    let mut bytes = 0;
    for part in parts.iter().take(MAX_QUERIES) {
        let query = part.encode().map_err(|error| unsendable(&error))?;
        bytes += query.len();
        if bytes > READ_BATCH_BYTES {
            break;
        }
        queries.push(query);
    }
    Ok(ReadBatch { queries })
}

#[cfg(test)]
mod tests {
    use super::super::fake::Cluster;
    use super::*;
    use crate::conformance::messages::{JULIET, message};
    use crate::conformance::{jid, with_users};
    use crate::tagged::assert_golden;
    use crate::{GetLastNumber, ReadNumbers, Storage, StoreMessage};

    #[tokio::test]
    async fn requests_are_few_and_bounded_and_give_the_responses_of_a_replica() {
        let cluster = Cluster::start(1);
        let replica = Storage::replicated(cluster.nodes[0].clone());
        let node = Storage::replicated(cluster.outsider.clone());
        with_users(&replica).await;
        // Four of these exceed a response.
        let xml = Bytes::from(vec![b'x'; READ_BATCH_BYTES / 4]);
        replica.store_message(StoreMessage { xml, ..message(1, 0) }).await.unwrap();
        let small = GetLastNumber { user: jid(JULIET) };
        let large = ReadNumbers { user: jid(JULIET), first: 1, last: 1 };
        for (smalls, larges, requests) in [(0, 0, 0), (50, 1, 1), (MAX_QUERIES + 1, 0, 2), (1, 7, 3)] {
            let query = (vec![small.clone(); smalls], vec![large.clone(); larges]);
            cluster.links.asked.lock().clear();
            assert_eq!(node.ask(query.clone()).await.unwrap(), replica.ask(query).await.unwrap());
            assert_eq!(cluster.links.asked.lock().len(), requests, "{smalls} and {larges} queries");
        }
    }

    #[tokio::test]
    async fn a_batch_ends_before_a_damaged_or_nested_query() {
        let good = Query::from(GetLastNumber { user: jid(JULIET) }).encode().unwrap();
        for bad in [Bytes::new(), Query::from(ReadBatch { queries: Vec::new() }).encode().unwrap()] {
            let batch = ReadBatch { queries: vec![good.clone(), bad, good.clone()] };
            assert_eq!(Storage::memory().ask(batch).await.unwrap().len(), 1);
        }
    }

    #[test]
    fn encodings_stay() {
        let parts = vec![Bytes::from_static(b"a")];
        assert_golden!(Query, [("0019010161", Query::from(ReadBatch { queries: parts.clone() }))]);
        assert_golden!(Answer, [("0019010161", Answer::ReadBatch(parts))]);
    }
}
